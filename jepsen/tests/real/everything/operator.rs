//! The client with which a workload uses the cluster.

use super::fleet::Fleet;
use super::hosts;
use anyhow::{Context, bail, ensure};
use rand_chacha::ChaCha8Rng;
use saltern_api_types::endpoints::{Call, Endpoint, ShowJob, SubmitJob};
use saltern_api_types::{Answer, JobState, JobView, SubmitJobRequest};
use saltern_fleet::jobs;
use saltern_jepsen::real::client_context::{ClientContext, WriteOutcome};
use saltern_system::clock::SystemClock;
use saltern_wait::Wait;
use saltern_wire::JobId;
use saltern_wire::io::Clock;
use saltern_wire::target::TargetKind;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::process::{Output, Stdio};
use std::time::Duration;

/// The time in which minions may accept a job, in seconds. No fault lasts that long, so a job that
/// expires is lost.
pub const TTL_SECONDS: u64 = 600;

/// The time after which a wait for the end of some work fails. Some timeouts of a stock minion last
/// a minute.
pub const END_TIMEOUT: Duration = Duration::from_secs(180);

/// The time for which a client waits for a job before it goes on without the result.
const PATIENCE: Duration = Duration::from_secs(5);

/// The pause between two reads while a client waits.
const POLL_INTERVAL: Duration = Duration::from_millis(400);

/// The random stream that chooses masters for those reads. Their number depends on timing, so they
/// must not use up a workload's stream.
const POLL_STREAM: u64 = 3;

/// What a client knows about one of its writes.
#[derive(Debug, Clone)]
pub enum Outcome<T> {
    /// The cluster has acknowledged the write, with this response.
    Acknowledged(T),
    /// The write has not happened, and never will.
    Refused,
    /// The write may have happened, or may happen later.
    Unknown,
}

impl<T> Outcome<T> {
    /// Returns how many times the write may take effect.
    pub fn times(&self) -> RangeInclusive<usize> {
        match self {
            Self::Acknowledged(_) => 1..=1,
            Self::Refused => 0..=0,
            Self::Unknown => 0..=1,
        }
    }

    /// Returns the same as [`Self::times`], given whether any minion `has_run` the work. A run
    /// proves that a write with an unknown outcome has happened, and so binds all its targets.
    pub fn times_given(&self, has_run: bool) -> RangeInclusive<usize> {
        if has_run && matches!(self, Self::Unknown) { 1..=1 } else { self.times() }
    }

    /// Converts the response, if there is one.
    pub fn map<U>(self, convert: impl FnOnce(T) -> U) -> Outcome<U> {
        match self {
            Self::Acknowledged(response) => Outcome::Acknowledged(convert(response)),
            Self::Refused => Outcome::Refused,
            Self::Unknown => Outcome::Unknown,
        }
    }
}

/// The client of one workload.
pub struct Operator {
    /// The masters' sockets, the test's directory and the signal to stop.
    pub context: ClientContext,
    /// The workload's own stream of random numbers.
    pub rng: ChaCha8Rng,
    /// The path of the script that all jobs run ([`hosts::mark`]).
    pub mark: String,
    cli: PathBuf,
    servers: String,
}

/// Returns the time of the machine, in Unix milliseconds.
pub fn now_ms() -> u64 {
    SystemClock::new().wall_unix_micros() / 1_000
}

/// Builds a request to call `function` with one argument on `minions`.
pub fn job(minions: &[&str], function: &str, argument: &str) -> SubmitJobRequest {
    let mut job = jobs::job(TargetKind::List, &minions.join(","), function, &[argument.into()]);
    job.ttl_ms = Some(TTL_SECONDS * 1_000);
    job
}

impl Operator {
    /// Creates a client of `fleet` that draws from the random stream `stream`.
    pub fn new(fleet: &Fleet, stream: u64) -> Self {
        let testbed = &fleet.testbed;
        Self {
            context: testbed.context.clone(),
            rng: testbed.context.rng(stream),
            mark: hosts::mark(&testbed.dir),
            cli: testbed.cluster.fleet.binaries().cli.clone(),
            servers: testbed.cluster.fleet.server_list(),
        }
    }

    /// Sends the write `call`, and repeats it under one request id to learn the outcome.
    pub async fn write<T: DeserializeOwned + Send>(&mut self, call: Call<Answer<T>>) -> Outcome<T> {
        match self.context.write(&mut self.rng, call.clone()).await {
            WriteOutcome::Done(response) => Outcome::Acknowledged(response.value),
            WriteOutcome::Refused => Outcome::Refused,
            WriteOutcome::Denied => {
                let body =
                    call.clone().encode().ok().and_then(|call| call.body).unwrap_or_default();
                tracing::warn!("denied: {call} {}", String::from_utf8_lossy(&body));
                Outcome::Refused
            }
            WriteOutcome::Unknown => Outcome::Unknown,
        }
    }

    /// Does the same as [`Self::write`], but tries again after a refusal, which has no effect, for
    /// up to [`END_TIMEOUT`].
    pub async fn insist<T: DeserializeOwned + Send>(
        &mut self,
        call: Call<Answer<T>>,
    ) -> Outcome<T> {
        let deadline = self.context.now() + END_TIMEOUT;
        loop {
            let outcome = self.write(call.clone()).await;
            if !matches!(outcome, Outcome::Refused) || self.context.now() > deadline {
                return outcome;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Does the same as [`Self::insist`], and returns the response. Fails if there is none, which
    /// no fault excuses, because none lasts that long.
    pub async fn demand<T: DeserializeOwned + Send>(
        &mut self,
        call: Call<Answer<T>>,
    ) -> anyhow::Result<T> {
        match self.insist(call.clone()).await {
            Outcome::Acknowledged(response) => Ok(response),
            Outcome::Refused => bail!("{call} was refused"),
            Outcome::Unknown => bail!("the outcome of {call} is unknown"),
        }
    }

    /// Calls `function` with `argument` and `keywords`. Fails unless it succeeds on all `minions`.
    pub async fn run_to_success(
        &mut self,
        minions: &[&str],
        function: &str,
        argument: &str,
        keywords: &Value,
    ) -> anyhow::Result<()> {
        let mut job = job(minions, function, argument);
        job.keywords = serde_json::from_value(keywords.clone())?;
        let submitted = self.demand(SubmitJob.body(&job)).await.context(function.to_owned())?;

        let view = self.wait_for_job(submitted.jid).await?;
        let succeeded = view.returns.values().filter(|returned| returned.success).count();
        ensure!(succeeded == minions.len(), "{function} has failed: {view:?}");
        Ok(())
    }

    /// Submits `job`.
    pub async fn submit(&mut self, job: &SubmitJobRequest) -> Outcome<JobId> {
        self.write(SubmitJob.body(job)).await.map(|submitted| submitted.jid)
    }

    /// Submits `job`, and waits briefly for its end, so that few jobs pile up during a fault.
    pub async fn submit_and_linger(&mut self, job: &SubmitJobRequest) -> Outcome<JobId> {
        let outcome = self.submit(job).await;
        if let Outcome::Acknowledged(jid) = outcome {
            // The checks find a job that never ends.
            let _ = tokio::time::timeout(PATIENCE, self.wait_for_job(jid)).await;
        }
        outcome
    }

    /// Waits until the job `jid` is done, and returns it.
    pub async fn wait_for_job(&mut self, jid: JobId) -> anyhow::Result<JobView> {
        let is_done = |view: &JobView| view.summary.state == JobState::Done;
        self.wait_for(ShowJob { jid }.into(), is_done).await
    }

    /// Sends `call` to any master until the response meets `condition`, and returns it.
    ///
    /// Fails with the last response after [`END_TIMEOUT`].
    pub async fn wait_for<T: DeserializeOwned + std::fmt::Debug>(
        &mut self,
        call: Call<Answer<T>>,
        condition: impl Fn(&T) -> bool,
    ) -> anyhow::Result<T> {
        let mut rng = self.context.rng(POLL_STREAM);
        let mut wait = Wait::new("the expected response").within(END_TIMEOUT).every(POLL_INTERVAL);
        tokio::time::sleep(POLL_INTERVAL).await;
        loop {
            let mut client = self.context.client(&mut rng, None);
            match self.context.read(client.send(call.clone())).await.map(|answer| answer.value) {
                Some(response) if condition(&response) => return Ok(response),
                last => wait.pause(format!("{call} is stuck: {last:?}")).await?,
            }
        }
    }

    /// Runs `saltern` with `arguments`, and returns its output whatever its exit code is.
    pub async fn saltern(&self, arguments: &[&str]) -> anyhow::Result<Output> {
        let mut command = tokio::process::Command::new(&self.cli);
        command.args(arguments).env("SALTERN_SERVER", &self.servers).stdin(Stdio::null());
        command.kill_on_drop(true).output().await.context("cannot run saltern")
    }
}
