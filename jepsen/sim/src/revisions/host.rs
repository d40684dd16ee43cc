//! A simulated minion's host, on which the real state engine runs with records that last.
//!
//! **Invariants.** A host has one run at a time, in the order in which it got the jobs, because an
//! engine that waited for the run lock would stop the simulation. Every real run that has begun is
//! in the history. After a crash it ends without the masters, as a job's own process would.

use crate::history::revisions::{Fact, Numbers, Origin, RunEnd};
use crate::history::{History, Op, simulated_now};
use crate::lockstep::EngineRun;
use futures::future::BoxFuture;
use saltern_minion::executor::JobSpec;
use saltern_minion::modules::Context;
use saltern_model::automation::REACTOR_USER;
use saltern_model::automation::schedule::SCHEDULE_USER;
use saltern_states::masters::Relay;
use saltern_wire::health_check::HEALTH_KEYWORD;
use saltern_wire::job::Outcome;
use saltern_wire::plan::{APPLY_PLAN, PLAN};
use std::sync::Arc;
use std::time::Duration;
use tempfile::TempDir;
use tokio::sync::Mutex;

/// The simulated delay before each request of a run. It is short, because the runs of a host wait
/// for each other.
const REQUEST_DELAY: Duration = Duration::from_millis(20);

/// The key of the result of the state that writes the numbers.
const VERSION_STATE: &str = "file_|-version_|-/version_|-managed";

/// The text with which a minion refuses a run at older revisions.
const OLDER_REFUSAL: &str = "this run would take SLS";

/// The root directory and the data directory of one minion's state runs. Clones share them, and
/// they outlive a crash.
#[derive(Clone)]
pub struct StateHost {
    minion: String,
    history: History,
    root: Arc<TempDir>,
    turn: Arc<Mutex<()>>,
}

impl StateHost {
    /// Creates the empty host of `minion`. Fails if no temporary directory can be created.
    pub fn new(minion: String, history: History) -> std::io::Result<Self> {
        Ok(Self { minion, history, root: Arc::new(tempfile::tempdir()?), turn: Arc::default() })
    }

    /// Returns a future that runs `work`, a function of the module `state`, when its turn has come.
    pub fn run(
        &self,
        work: JobSpec,
        context: Context,
        relay: Relay,
    ) -> BoxFuture<'static, Outcome> {
        let host = self.clone();
        let received = simulated_now();
        Box::pin(async move {
            let _turn = host.turn.lock().await;
            let origin = origin_of(&work);
            let engine = EngineRun::start(work, context, Some(host.root.path().into()));
            let mut run = RecordedRun { host: host.clone(), engine, origin, received };

            let outcome = run.engine.finish(&relay, REQUEST_DELAY).await;
            run.record(&outcome);
            outcome
        })
    }

    /// Reads the numbers that the last run has written, if any.
    fn numbers(&self) -> Option<Numbers> {
        let text = std::fs::read_to_string(self.root.path().join("version")).ok()?;
        let (files, pillar) = text.trim().split_once(' ')?;
        Some(Numbers { files: files.parse().ok()?, pillar: pillar.parse().ok()? })
    }
}

/// A run in progress. Dropping it ends the run and records it.
struct RecordedRun {
    host: StateHost,
    engine: EngineRun,
    /// The starter of the run, or `None` if the run is dry or has been recorded.
    origin: Option<Origin>,
    /// The time at which the minion got the job.
    received: Duration,
}

impl RecordedRun {
    fn record(&mut self, outcome: &Outcome) {
        let Some(origin) = self.origin.take() else { return };
        let has_applied = outcome.value[VERSION_STATE]["result"] == true;
        let end = if has_applied && outcome.retcode == 0 {
            RunEnd::Good { is_reported: self.engine.is_reported() }
        } else if has_applied {
            RunEnd::Bad
        } else if outcome.value.to_string().contains(OLDER_REFUSAL) {
            RunEnd::RefusedAsOlder
        } else {
            RunEnd::NotApplied
        };

        let StateHost { minion, history, .. } = &self.host;
        tracing::info!(%minion, ?origin, ?end, value = %outcome.value, "a state run has ended");
        let fact = Fact::Ran { origin, end, has: self.host.numbers() };
        history.note(minion.as_str(), Op::Revision { fact }, 0, self.received);
    }
}

impl Drop for RecordedRun {
    fn drop(&mut self) {
        if let Some(outcome) = self.engine.abandon() {
            self.record(&outcome);
        }
    }
}

/// Returns the starter of `work`, or `None` if it changes nothing. The job's own `source` is not
/// used, because it is one of the things under test.
fn origin_of(work: &JobSpec) -> Option<Origin> {
    if [PLAN, "state.check"].contains(&work.function.as_str()) {
        None
    } else if work.scheduled.is_some() {
        Some(Origin::OwnSchedule)
    } else if [SCHEDULE_USER, REACTOR_USER].contains(&work.user.as_str()) {
        Some(Origin::Automation)
    } else if work.function == APPLY_PLAN {
        Some(Origin::Rollout)
    } else if work.keywords.contains_key(HEALTH_KEYWORD) {
        Some(Origin::Rollback)
    } else {
        Some(Origin::Operator)
    }
}
