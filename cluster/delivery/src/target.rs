//! Tells an operator why a target failed, or why it missed some of the ids that it lists.

use saltern_store::Tables;
use saltern_store::view::SelectError;
use saltern_wire::MinionId;
use saltern_wire::api::{ApiError, ApiErrorCode, Missing};

/// Why these ids, which a target lists, are not among its minions.
pub fn explain_unmatched(state: &Tables, ids: &[MinionId]) -> Vec<Missing> {
    ids.iter()
        .map(|id| Missing::unmatched(id.clone(), state.key(id).map(|key| key.state)))
        .collect()
}

/// Converts `error` to a failure of the API.
pub fn failure_of_selection(error: SelectError) -> ApiError {
    let code = match error {
        SelectError::Store(_) => ApiErrorCode::Internal,
        SelectError::Target(_)
        | SelectError::Grains { .. }
        | SelectError::Readers { .. }
        | SelectError::Large { .. } => ApiErrorCode::Invalid,
    };
    ApiError::new(code, error.to_string())
}
