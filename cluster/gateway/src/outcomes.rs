//! Builds the outcomes that the gateway records in place of a stock minion's return.

use saltern_wire::Value;
use saltern_wire::job::{Outcome, OutcomeKind};
use saltern_wire::state_run::REFUSED_PREFIX;

/// Returns the outcome of a job that the minion does not get for `reason`.
pub(crate) fn refusal(reason: &str) -> Outcome {
    outcome(format!("{REFUSED_PREFIX}{reason}").into(), false)
}

pub(crate) fn outcome(value: Value, success: bool) -> Outcome {
    let retcode = i32::from(!success);
    Outcome { kind: OutcomeKind::Finished, success, retcode, value, duration_ms: 0 }
}
