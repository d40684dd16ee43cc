//! Records in the replicated state which sources of an environment are stale.
//!
//! An entry is written when a source becomes stale, when the reason changes, and when the source
//! recovers. An attempt that fails in the same way as the last one writes nothing.

use crate::isolate::SourceFailure;
use crate::publish::Sources;
use saltern_api_types::{ApiError, ApiErrorCode};
use saltern_model::environment::{SOURCE_NAME_BYTES_MAX, SOURCES_MAX};
use saltern_wire::files::{Environment, SourceKind, TreeKind};
use saltern_wire::stale::REASON_CHARS_MAX;
use std::collections::BTreeMap;

impl Sources {
    /// Makes `failures` the stale sources of `kind` in an environment, unless they already are.
    /// Does nothing if the environment does not exist or is frozen.
    ///
    /// Fails if the change cannot be committed.
    pub(crate) async fn record_stale(
        &self,
        tree: TreeKind,
        environment: &Environment,
        kind: SourceKind,
        failures: &[SourceFailure],
    ) -> Result<(), ApiError> {
        let record = self.consensus().tables().environment(tree, environment);
        let Some(record) = record.filter(|record| record.freeze.is_none()) else { return Ok(()) };

        // Shorten the texts as the state machine does, or they would never compare equal.
        let mut reasons = BTreeMap::new();
        for SourceFailure { name, error } in failures.iter().take(SOURCES_MAX) {
            let reason = error.message.replace('\n', "; ");
            reasons
                .entry(format!("{name:.SOURCE_NAME_BYTES_MAX$}"))
                .or_insert_with(|| format!("{reason:.REASON_CHARS_MAX$}"));
        }

        let recorded: Vec<_> = record.stale.iter().filter(|stale| stale.kind == kind).collect();
        let is_unchanged = recorded.len() == reasons.len()
            && recorded.iter().all(|stale| {
                reasons.get(&stale.source).is_some_and(|reason| is_same(reason, &stale.reason))
            });
        if !is_unchanged {
            self.files.set_stale(tree, environment.clone(), kind, reasons).await?;
        }
        Ok(())
    }

    /// Records that a change of the sources of `kind`, which the configuration lists under `key`,
    /// was not published because of the cluster's `error`, such as a full disk.
    ///
    /// Does nothing if another attempt may have published the change, or if the environment is
    /// frozen, which runs report separately.
    pub(crate) async fn record_unpublished(
        &self,
        tree: TreeKind,
        environment: &Environment,
        kind: SourceKind,
        key: &str,
        error: &ApiError,
    ) {
        let record = self.consensus().tables().environment(tree, environment);
        if matches!(error.code, ApiErrorCode::Conflict | ApiErrorCode::Unknown)
            || record.is_none_or(|record| record.freeze.is_some())
            || !self.consensus().quorum().fresh
        {
            return;
        }

        // The next attempt repeats a record that was not committed.
        let failure = SourceFailure { name: key.into(), error: error.clone() };
        let _ = self.record_stale(tree, environment, kind, &[failure]).await;
    }
}

/// Returns whether two reasons describe the same problem. Numbers are ignored, because git's
/// messages contain durations and addresses that differ in each attempt.
fn is_same(one: &str, other: &str) -> bool {
    // The end is left out, where a longer number would move the cut of a shortened reason.
    let words = |text: &str| -> String {
        text.chars().filter(|char| !char.is_ascii_digit()).take(REASON_CHARS_MAX / 2).collect()
    };
    words(one) == words(other)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reason_that_differs_only_in_numbers_is_the_same() {
        assert!(is_same("cannot connect after 3 ms", "cannot connect after 120 ms"));
        assert!(!is_same("cannot connect after 3 ms", "permission denied"));
    }
}
