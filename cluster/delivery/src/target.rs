//! Explains to an operator why a target failed, or why it did not match some of the ids that it
//! lists.

use saltern_api_types::{ApiError, ApiErrorCode, MissingMinion};
use saltern_store::Tables;
use saltern_store::view::SelectError;
use saltern_wire::job::Job;
use saltern_wire::plan::{APPLY_PLAN, KEY_CHANGED_SINCE_PLAN, PlanId};
use saltern_wire::{MinionId, Value};

/// Returns, for each minion id that a target lists but did not match, an explanation based on the
/// status of that minion's key.
pub fn explain_unmatched(tables: &Tables, ids: &[MinionId]) -> Vec<MissingMinion> {
    ids.iter()
        .map(|id| MissingMinion::unmatched(id.clone(), tables.key(id).map(|key| key.state)))
        .collect()
}

/// Explains each id in [`Job::unmatched`]. If `job` applies a plan, these include the plan's
/// minions that have lost their key since.
pub(crate) fn unmatched_of_job(tables: &Tables, job: &Job) -> Vec<MissingMinion> {
    let mut unmatched = explain_unmatched(tables, &job.unmatched);
    if unmatched.is_empty() || job.function != APPLY_PLAN {
        return unmatched;
    }

    let id = job.arguments.first().and_then(Value::as_str);
    let id = id.and_then(|text| text.parse::<PlanId>().ok());
    let plan = id.and_then(|id| tables.decoded_job(&id.jid).ok().flatten());
    let planned = plan.map(|plan| tables.sorted_names(&plan.targets)).unwrap_or_default();
    for missing in &mut unmatched {
        if planned.binary_search(&missing.minion).is_ok() {
            missing.reason = format!("left out, because {KEY_CHANGED_SINCE_PLAN}");
        }
    }
    unmatched
}

/// Converts a failure to resolve a target into an API error. A storage error is `Internal`, and all
/// others are `Invalid`.
pub fn selection_api_error(error: SelectError) -> ApiError {
    let code = match error {
        SelectError::Store(_) => ApiErrorCode::Internal,
        SelectError::Target(_)
        | SelectError::Grains { .. }
        | SelectError::Readers { .. }
        | SelectError::Large { .. } => ApiErrorCode::Invalid,
    };
    ApiError::new(code, error.to_string())
}
