//! The workloads of a drill: a rule, a schedule, an orchestration or a rollout that the drill
//! starts before a fault, in order to check that it acts exactly once.
//!
//! A workload does nothing on the canaries but append lines to the drill's log there, and sleep.
//! Following it yields its tasks, each with the line that it must have written. The judge compares
//! the tasks with the logs.
//!
//! A workload's definition, its SLS file and the environment for that file all have one name, which
//! contains the drill's random id. Nothing of the operator's is replaced, and the masters can
//! remove the workload by that name alone.

mod definitions;
mod orchestration;
mod rollout;

use crate::clients::with_request_timeout;
use crate::note::Note;
use crate::probe::{ProbeContext, execution_log_path};
use crate::scenario::WorkloadKind;
use saltern_api_types::Answer;
use saltern_api_types::endpoints::{Call, Endpoint, OfferFiles, PushFiles};
use saltern_api_types::files::{PushNeeds, PushOffer};
use saltern_api_types::query::PushQuery;
use saltern_client::ClientError;
use saltern_repository::boundary::LinkPolicy;
use saltern_repository::dir::Directory;
use saltern_wire::JobId;
use saltern_wire::cast;
use saltern_wire::files::{Environment, TreeKind};
use serde::de::DeserializeOwned;
use std::time::Duration;

/// The timeout for one request. It includes the client's retries during an election.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// The time that a workload may take beyond its planned duration. It covers an election, and the
/// reconnection of the canaries.
const GRACE_PERIOD: Duration = Duration::from_secs(60);

/// The pause between two polls of a workload.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A rule, schedule, orchestration or rollout that a drill runs on its canaries.
pub(crate) struct Workload {
    /// The name of the workload's definition, SLS file and environment.
    pub(crate) name: Environment,
    context: ProbeContext,
    kind: WorkloadKind,
    /// The minions that run the workload, sorted by id. There are enough of them for `kind`.
    canaries: Vec<String>,
    /// The planned duration, in milliseconds.
    for_ms: u64,
}

/// A workload that has been started, with the id under which it can be followed.
pub(crate) enum Started {
    /// A rule, which is known by its name.
    Rule,
    /// A schedule, which is known by its name.
    Schedule,
    /// An orchestration.
    Orchestration(JobId),
    /// A rollout.
    Rollout(JobId),
}

impl Workload {
    /// Describes a workload that runs for about `for_ms` milliseconds. Nothing is started yet.
    ///
    /// Fails if there are too few `canaries`, or if the drill's id is not valid in a name.
    pub(crate) fn new(
        context: ProbeContext,
        kind: WorkloadKind,
        canaries: Vec<String>,
        for_ms: u64,
    ) -> Result<Self, String> {
        if canaries.len() < kind.canaries_min() {
            return Err("too few canaries; name more of them with --canaries".into());
        }
        let name = Environment::new(format!("saltern-drill-{}-{}", context.drill, kind.name()))
            .map_err(|error| error.to_string())?;
        Ok(Self { name, context, kind, canaries, for_ms })
    }

    /// Publishes and starts the workload. The masters must already know that they have to remove it
    /// if this program dies.
    ///
    /// Fails with a message for the operator if the cluster refuses a part of it.
    pub(crate) async fn start(&self) -> Result<Started, String> {
        match self.kind {
            WorkloadKind::Reaction => self.define_rule().await.map(|()| Started::Rule),
            WorkloadKind::Schedule => self.define_schedule().await.map(|()| Started::Schedule),
            WorkloadKind::Orchestration => self.orchestrate().await.map(Started::Orchestration),
            WorkloadKind::Rollout => self.roll_out().await.map(Started::Rollout),
        }
    }

    /// Follows the workload to its end, and records a [`Note::Workload`]. `began_ms` is the time at
    /// which it was started, in milliseconds since the drill began.
    pub(crate) async fn follow(self, started: Started, began_ms: u64) {
        let outcome = match started {
            Started::Rule => self.follow_rule().await,
            Started::Schedule => self.follow_schedule().await,
            Started::Orchestration(jid) => self.follow_orchestration(jid).await,
            Started::Rollout(jid) => self.follow_rollout(jid).await,
        };

        let kind = self.kind;
        let ended_ms = self.context.elapsed_ms();
        self.context.remark(format!("the drill's {} has ended", kind.name())).await;
        self.context.record(Note::Workload { kind, began_ms, ended_ms, outcome }).await;
    }

    /// Returns the line that the task called `task` writes into a minion's log. The judge
    /// recognises the lines of a workload by their first word.
    fn mark(&self, task: impl std::fmt::Display) -> String {
        format!("{}-{task}", self.kind.name())
    }

    /// Returns a shell command that appends `mark` to the drill's log on `minion`, and then sleeps
    /// for `sleep_ms` milliseconds.
    fn command(&self, minion: &str, mark: &str, sleep_ms: u64) -> String {
        let log = execution_log_path(&self.context.drill, minion);
        format!("echo {mark} >> '{log}' && sleep {}", sleep_ms as f64 / 1_000.0)
    }

    /// Publishes `text` as the workload's SLS file, in an environment of its own.
    ///
    /// The environment's top file is empty, so no highstate applies anything from it. That file
    /// also hides the top file of a git remote that serves every environment.
    async fn publish(&self, text: &str) -> Result<(), String> {
        let scratch = tempfile::tempdir().map_err(|error| error.to_string())?;
        let path = scratch.path().to_owned();
        std::fs::write(path.join(format!("{}.sls", self.name)), text)
            .and_then(|()| std::fs::write(path.join("top.sls"), "# No minion has states here.\n"))
            .map_err(|error| format!("cannot write into {}: {error}", path.display()))?;

        let links = LinkPolicy { roots: vec![path.clone()], ..LinkPolicy::default() };
        let directory = Directory { path, ignored: Vec::new(), links, private: Vec::new() };
        let hashed = (directory.scan())
            .and_then(|scan| directory.hash(&scan, None))
            .map_err(|error| error.to_string())?;

        let tree = TreeKind::Files;
        let offer = PushOffer { tree, environment: self.name.clone(), ids: hashed.ids() };
        let mut client = self.context.clients.any();
        let needs: PushNeeds = value_of(client.query(OfferFiles.body(&offer))).await?;
        let mut objects: Vec<u8> = Vec::new();
        directory
            .write_objects(&hashed, &needs.missing, &mut objects)
            .map_err(|error| error.to_string())?;

        let query = PushQuery {
            tree,
            environment: self.name.clone(),
            files: hashed.root.files,
            modes: hashed.root.modes,
            count: cast::saturating(needs.missing.len()),
            replaces: None,
            subject: "temporary files of saltern drill".into(),
        };
        value_of(client.upload(PushFiles.query(&query), std::io::Cursor::new(objects)))
            .await
            .map(drop)
    }

    /// Repeats `call` until `is_done` holds for the response, or until the workload is overdue.
    /// Returns the last response in both cases.
    ///
    /// Fails if no master has responded at the end.
    async fn poll<T: DeserializeOwned>(
        &self,
        call: Call<Answer<T>>,
        is_done: impl Fn(&T) -> bool,
    ) -> Result<T, String> {
        let began_ms = self.context.elapsed_ms();
        let patience = Duration::from_millis(self.for_ms) + GRACE_PERIOD;
        loop {
            let mut client = self.context.clients.any();
            let response: Result<T, String> = value_of(client.send(call.clone())).await;
            let waited = Duration::from_millis(self.context.elapsed_ms().saturating_sub(began_ms));
            if response.as_ref().is_ok_and(&is_done) || waited > patience {
                return response;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Awaits an API `request`, and returns the value of its response or its error message.
async fn value_of<T>(
    request: impl Future<Output = Result<Answer<T>, ClientError>>,
) -> Result<T, String> {
    let response = with_request_timeout(REQUEST_TIMEOUT, request).await;
    response.map(|answer| answer.value).map_err(|error| error.to_string())
}
