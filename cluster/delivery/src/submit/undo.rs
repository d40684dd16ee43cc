//! Checks the arguments of guarded runs and of undos, before any minion gets them (ADR 148).

use saltern_api_types::{ApiError, ApiErrorCode};
use saltern_wire::args::Args;
use saltern_wire::function::Invocation;
use saltern_wire::plan::{AT_KEYWORD, STAGED_KEYWORD};
use saltern_wire::state_call::is_undo;
use saltern_wire::undo::{CONFIRM_KEYWORD, check_period};
use saltern_wire::{Map, catalog, parameters};

/// Keeps an undo from selecting revisions, because it applies none. Clients ask for the staged
/// revisions by default, so that argument is only removed.
///
/// Fails with `Invalid` if `call` is an undo at an earlier revision.
pub(super) fn select_no_revisions(call: &mut Invocation) -> Result<(), ApiError> {
    if !is_undo(&call.function, &call.keywords) {
        return Ok(());
    }
    if call.keywords.contains_key(AT_KEYWORD) {
        return Err(invalid("an undo applies no revision; pass either undo= or at="));
    }

    call.keywords.shift_remove(STAGED_KEYWORD);
    Ok(())
}

/// Fails with `Invalid` if `call` is a guarded run whose period is malformed or out of range.
pub(super) fn refuse_bad_period(call: &Invocation) -> Result<(), ApiError> {
    let given = call.keywords.get(CONFIRM_KEYWORD);
    let Some(given) = given.filter(|_| catalog::is_in_state_module(&call.function)) else {
        return Ok(());
    };

    let keywords = Map::from_iter([(CONFIRM_KEYWORD.to_owned(), given.clone())]);
    let args = Args::bind(parameters!("confirm_within: any=None"), &[], &keywords);
    if let Some(period) = args.and_then(|args| args.seconds(CONFIRM_KEYWORD)).map_err(invalid)? {
        check_period(period).map_err(invalid)?;
    }
    Ok(())
}

fn invalid(error: impl std::fmt::Display) -> ApiError {
    ApiError::new(ApiErrorCode::Invalid, error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_state_run_with_a_bad_period_is_refused() {
        for (function, period, is_valid) in [
            ("state.apply", "10", true),
            ("state.apply", "None", true),
            ("state.apply", "9", false),
            ("state.apply_plan", "3601", false),
            ("state.sls", "soon", false),
            ("custom.deploy", "1", true),
        ] {
            let words = ["web".to_owned(), format!("confirm_within={period}")];
            let call = Invocation::from_words(function, &words).unwrap();

            assert_eq!(refuse_bad_period(&call).is_ok(), is_valid, "{function} {period}");
        }
    }
}
