//! The jobs of rollouts on simulated minions.
//!
//! The minions do not run the state engine. The name of the plan's SLS, such as `change-7-hbhlsh`,
//! has one letter for each minion, which says how that minion takes the change. The minions record
//! what they start and finish, and [`crate::check::rollouts`] judges those records.

use crate::history::rollouts::{Fact, Stage};
use crate::history::{History, Op, simulated_now};
use futures::future::BoxFuture;
use saltern_minion::executor::JobSpec;
use saltern_minion::modules::{self, FunctionError};
use saltern_wire::Value;
use saltern_wire::job::Outcome;
use saltern_wire::plan::APPLY_PLAN;
use serde_json::json;
use std::time::Duration;

/// The start of the name of every plan's SLS.
pub const PREFIX: &str = "change-";

/// The letter of a minion that applies the change and stays healthy.
const HEALTHY: char = 'h';

/// The letter of a minion that fails to apply the change.
pub const BROKEN: char = 'b';

/// The letter of a minion that applies the change, but fails every later health check.
const LATE: char = 'l';

/// The letter of a healthy minion that takes [`SLOW_DURATION`] to apply the change.
const SLOW: char = 's';

/// The letters from which each minion's is drawn. About half of the rollouts stop at their
/// budget or after a late failure.
pub const LETTERS: [char; 13] = [
    HEALTHY, HEALTHY, HEALTHY, HEALTHY, HEALTHY, HEALTHY, HEALTHY, HEALTHY, HEALTHY, BROKEN,
    BROKEN, LATE, SLOW,
];

/// The time for which most jobs run on a minion.
const DURATION: Duration = Duration::from_millis(200);

/// The time that a slow minion takes. Several others finish and start meanwhile.
const SLOW_DURATION: Duration = Duration::from_millis(1_200);

/// Starts `job` on a simulated minion, or returns `None` if it does not belong to a rollout or to
/// its plan.
pub fn start_job(history: &History, job: &JobSpec) -> Option<BoxFuture<'static, Outcome>> {
    let mut texts = job.arguments.iter().chain(job.keywords.values()).filter_map(Value::as_str);
    let name = texts.find(|text| text.starts_with(PREFIX))?.to_owned();
    let number: usize = job.minion.as_str().rsplit('-').next()?.parse().ok()?;
    let letter = name.rsplit('-').next()?.chars().nth(number.checked_sub(1)?)?;

    let stage = match job.function.as_str() {
        APPLY_PLAN => Stage::Apply,
        "state.check" => Stage::Check,
        "state.apply" => Stage::RollBack,
        _ => return Some(Box::pin(std::future::ready(outcome(&job.function, true)))),
    };
    let succeeded = !matches!((stage, letter), (Stage::Apply, BROKEN) | (Stage::Check, LATE));
    let duration = if (stage, letter) == (Stage::Apply, SLOW) { SLOW_DURATION } else { DURATION };

    let history = history.clone();
    let minion = job.minion.to_string();
    let record = move |fact| {
        history.note(minion.as_str(), Op::Rollout { name: name.clone(), fact }, 0, simulated_now());
    };
    let outcome = outcome(&job.function, succeeded);

    record(Fact::Started(stage));
    Some(Box::pin(async move {
        tokio::time::sleep(duration).await;
        record(Fact::Finished { stage, succeeded });
        outcome
    }))
}

/// Returns the outcome of a state run without states, or a failure.
fn outcome(function: &str, succeeded: bool) -> Outcome {
    let result = if succeeded {
        Ok(json!({}).into())
    } else {
        Err(FunctionError::Failed("the change breaks this minion".into()))
    };
    modules::outcome(function, result, 0)
}
