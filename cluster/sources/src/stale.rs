//! Records in the replicated state which sources of an environment are stale.
//!
//! An entry is written when a source becomes stale, when the reason changes, and when the source
//! recovers. An attempt that fails in the same way as the last one writes nothing.

use crate::isolate::SourceFailure;
use crate::publish::Sources;
use saltern_api_types::{ApiError, ApiErrorCode};
use saltern_model::environment::{SOURCE_NAME_BYTES_MAX, SOURCES_MAX};
use saltern_wire::files::{Environment, SourceKind, TreeKind};
use saltern_wire::stale::{MissingSource, REASON_CHARS_MAX, StaleSource};
use std::collections::BTreeMap;

impl Sources {
    /// Makes `failures` the stale sources of `kind` in an environment, unless they already are.
    /// Does nothing if the environment is frozen. If the environment does not exist yet, only the
    /// pillar sources that have never been published are recorded.
    ///
    /// Fails if the change cannot be committed.
    pub(crate) async fn record_stale(
        &self,
        tree: TreeKind,
        environment: &Environment,
        kind: SourceKind,
        failures: &[SourceFailure],
    ) -> Result<(), ApiError> {
        let missing = self.never_published(tree, environment, kind);
        self.replace_stale(tree, environment, kind, failures, missing).await
    }

    /// Does the work of [`Self::record_stale`]. `missing` has the sources that count as missing if
    /// they are among the `failures`.
    async fn replace_stale(
        &self,
        tree: TreeKind,
        environment: &Environment,
        kind: SourceKind,
        failures: &[SourceFailure],
        mut missing: BTreeMap<String, MissingSource>,
    ) -> Result<(), ApiError> {
        if self.is_frozen(tree, environment) || self.awaits_other_master(tree, environment, kind) {
            return Ok(());
        }

        // Shorten the texts as the state machine does, or they would never compare equal.
        let mut reasons = BTreeMap::new();
        for SourceFailure { name, error } in failures.iter().take(SOURCES_MAX) {
            let reason = error.message.replace('\n', "; ");
            reasons
                .entry(format!("{name:.SOURCE_NAME_BYTES_MAX$}"))
                .or_insert_with(|| format!("{reason:.REASON_CHARS_MAX$}"));
        }

        missing.retain(|name, _| reasons.contains_key(name));
        if self.newest(tree, environment).is_none() {
            reasons.retain(|name, _| missing.contains_key(name));
        }

        let recorded = self.recorded_stale(tree, environment, kind);
        let is_unchanged = recorded.len() == reasons.len()
            && recorded.iter().all(|stale| {
                reasons.get(&stale.source).is_some_and(|reason| is_same(reason, &stale.reason))
                    && missing.get(&stale.source) == stale.missing.as_ref()
            });
        if !is_unchanged {
            self.files.set_stale(tree, environment.clone(), kind, reasons, missing).await?;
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
        if matches!(error.code, ApiErrorCode::Conflict | ApiErrorCode::Unknown)
            || !self.consensus().quorum().fresh
        {
            return;
        }

        // The next attempt repeats a record that was not committed.
        let _ = self.record_common_failure(tree, environment, kind, vec![key.into()], error).await;
    }

    /// Records the sources `names` as stale because of `error`, which keeps all sources of `kind`
    /// from being published. A source that is recorded as missing stays missing, with the same
    /// error.
    pub(crate) async fn record_common_failure(
        &self,
        tree: TreeKind,
        environment: &Environment,
        kind: SourceKind,
        mut names: Vec<String>,
        error: &ApiError,
    ) -> Result<(), ApiError> {
        let missing = self.recorded_missing(tree, environment, kind);
        names.extend(missing.keys().cloned());
        let failures: Vec<_> =
            names.into_iter().map(|name| SourceFailure { name, error: error.clone() }).collect();
        self.replace_stale(tree, environment, kind, &failures, missing).await
    }

    /// Returns the sources of `kind` that are recorded as stale in an environment.
    pub(crate) fn recorded_stale(
        &self,
        tree: TreeKind,
        environment: &Environment,
        kind: SourceKind,
    ) -> Vec<StaleSource> {
        let mut recorded = self.consensus().tables().stale_sources(tree, environment);
        recorded.retain(|stale| stale.kind == kind);
        recorded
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
