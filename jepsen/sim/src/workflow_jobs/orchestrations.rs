//! The steps of orchestrations on simulated hosts.
//!
//! The command of each job and the URL of each outside call contain a label of the form
//! `step/ORCHESTRATION/STEP/VERSION`, so that a host can record what it starts.

use crate::history::orchestrations::Fact;
use crate::history::{History, Op, simulated_now};
use futures::future::BoxFuture;
use saltern_minion::executor::JobSpec;
use saltern_minion::modules::{self, FunctionError};
use saltern_wire::Value;
use saltern_wire::job::Outcome;
use saltern_wire::runner::RunnerCall;
use std::time::Duration;

/// The function of the steps' jobs. It has side effects, so a minion starts it at most once.
const FUNCTION: &str = "cmd.run";

/// The time for which a step runs on a minion. It is long enough for faults to hit running steps.
const STEP_DURATION: Duration = Duration::from_millis(150);

/// The end of the name of each orchestration in which the step `risky` fails.
pub const FAILS: &str = "-fails";

/// The text by which a host recognises one step of one orchestration.
pub struct Label {
    /// The name of the orchestration.
    orchestration: String,
    /// The step's ID.
    pub step: String,
    /// The version of the files from which the step was rendered.
    version: String,
}

impl Label {
    fn parse(text: &str) -> Option<Self> {
        let ["step", orchestration, step, version] = text.split('/').collect::<Vec<_>>()[..] else {
            return None;
        };
        Some(Self {
            orchestration: orchestration.into(),
            step: step.into(),
            version: version.into(),
        })
    }

    /// Returns the label in a job's `arguments`, or `None` if the job is not a step.
    pub fn of_job(arguments: &[Value]) -> Option<Self> {
        Self::parse(arguments.first()?.as_str()?)
    }

    /// Returns the label in the URL of an outside `call`, or `None` if the call is not a step.
    pub fn of_call(call: &RunnerCall) -> Option<Self> {
        let url = call.keywords.get("url")?.as_str()?;
        Self::parse(url.splitn(4, '/').nth(3)?)
    }

    /// Records that `host` starts the step now. The returned future runs the step, records its end,
    /// and returns whether it succeeded.
    pub fn run(self, history: &History, host: &str) -> BoxFuture<'static, bool> {
        let Self { orchestration, step, version } = self;
        let succeeded = !(step == "risky" && orchestration.ends_with(FAILS));
        let history = history.clone();
        let host = host.to_owned();
        let record = move |fact| {
            let op = Op::Orchestration { name: orchestration.clone(), fact };
            history.note(host.as_str(), op, 0, simulated_now());
        };

        record(Fact::Started { step: step.clone(), version });
        Box::pin(async move {
            tokio::time::sleep(STEP_DURATION).await;
            record(Fact::Finished { step, succeeded });
            succeeded
        })
    }
}

/// Starts `job` on a simulated minion, or returns `None` if it is not a step of an orchestration.
pub fn start_job(history: &History, job: &JobSpec) -> Option<BoxFuture<'static, Outcome>> {
    let step = Label::of_job(&job.arguments)?.run(history, job.minion.as_str());
    Some(Box::pin(async move {
        let result = if step.await {
            Ok(Value::Bool(true).into())
        } else {
            Err(FunctionError::Failed("this step is meant to fail".into()))
        };
        modules::outcome(FUNCTION, result, 0)
    }))
}
