//! Explains to an operator why a target failed, or why it did not match some of the ids that it
//! lists.

use saltern_api_types::{ApiError, ApiErrorCode, MissingMinion};
use saltern_store::Tables;
use saltern_store::view::SelectError;
use saltern_wire::MinionId;

/// Returns, for each minion id that a target lists but did not match, an explanation based on the
/// status of that minion's key.
pub fn explain_unmatched(tables: &Tables, ids: &[MinionId]) -> Vec<MissingMinion> {
    ids.iter()
        .map(|id| MissingMinion::unmatched(id.clone(), tables.key(id).map(|key| key.state)))
        .collect()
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
