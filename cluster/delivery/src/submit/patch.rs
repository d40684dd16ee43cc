//! Checks the arguments of patch runs, before any minion gets them (ADR 150).

use saltern_api_types::{ApiError, ApiErrorCode};
use saltern_wire::function::Invocation;
use saltern_wire::patch::{Patch, is_patch};
use saltern_wire::plan::STAGED_KEYWORD;

/// Keeps a patch plan from selecting staged revisions, for which clients ask by default. Its
/// rollout would promote them without having applied them.
///
/// Fails with `Invalid` if `call` is a patch plan with a wrong argument.
pub(super) fn prepare_plan(call: &mut Invocation) -> Result<(), ApiError> {
    let patch = Patch::of(call).map_err(|error| ApiError::new(ApiErrorCode::Invalid, error.0))?;
    if patch.is_some() {
        call.keywords.shift_remove(STAGED_KEYWORD);
    }
    Ok(())
}

/// Fails with `Invalid` if `call`, which applies a plan outside of a rollout, would patch hosts.
/// Nothing would keep it from rebooting all masters at once.
pub(super) fn refuse_without_rollout(call: &Invocation) -> Result<(), ApiError> {
    if !is_patch(&call.function, &call.keywords) {
        return Ok(());
    }

    let message = "only a rollout can apply a patch plan; add --waves, or `--batch 100% --waves \
                   100%` to patch the minions at once";
    Err(ApiError::new(ApiErrorCode::Invalid, message))
}
