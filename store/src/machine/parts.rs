//! The parts of a log entry, which keep a bad row from harming the rest of the entry.
//!
//! Many entries do independent things, such as recording the returns of several minions or firing
//! several timers. Each of those is a *part*. If a part needs a bad row, the tables undo the whole
//! entry and apply it again without that part. If the row is needed outside of any part, they apply
//! the entry again as a refusal.
//!
//! Each omitted part costs a load of the index, and an entry can have thousands of parts. A loop
//! over many parts therefore stops after a few omissions, and leaves the rest to a later entry.
//!
//! Parts are numbered in the order in which they start. That order depends only on the replicated
//! state, so replicas with the same rows omit the same parts. A replica that alone has a bad row
//! gets another hash than the others, and stops.

use super::Transaction;
use crate::bad_row::RowId;
use crate::error::StoreError;
use std::collections::BTreeSet;

/// The number of omitted parts after which an entry leaves its remaining work to a later one.
const OMITTED_BEFORE_DEFERRING: usize = 16;
/// The maximum number of parts that are omitted from one entry before it is refused as a whole. It
/// bounds the cost of work that cannot be deferred.
const OMITTED_MAX: usize = 4 * OMITTED_BEFORE_DEFERRING;

/// The record of the parts of one log entry, across the attempts to apply it.
#[derive(Debug, Default)]
pub(crate) struct Parts {
    /// The number of parts that have started in this attempt.
    started: usize,
    /// The innermost part that has failed in this attempt.
    failed: Option<usize>,
    /// The parts that have needed a bad row in earlier attempts.
    omitted: BTreeSet<usize>,
    /// The bad row for which the whole command is refused.
    pub(super) refused_for: Option<RowId>,
}

impl Parts {
    /// Prepares the next attempt, after the last one has failed because of the bad `row`.
    ///
    /// Returns `false` if no attempt is left, because even the refusal has needed a bad row.
    pub(crate) fn retry_without(&mut self, row: &RowId) -> bool {
        self.started = 0;
        let failed = self.failed.take();

        // A refusal has only a few parts, which are numbered anew.
        let Some(failed) = failed.filter(|_| self.omitted.len() < OMITTED_MAX) else {
            self.omitted.clear();
            return self.refused_for.replace(row.clone()).is_none();
        };

        // The later parts get other numbers if the failed part has contained parts of its own.
        self.omitted.retain(|number| *number < failed);
        self.omitted.insert(failed);
        true
    }
}

impl Transaction<'_> {
    /// Returns whether so many parts have been omitted that the caller has to leave its remaining
    /// parts to a later log entry.
    pub(super) fn must_defer_parts(&self) -> bool {
        self.parts.omitted.range(..self.parts.started).count() >= OMITTED_BEFORE_DEFERRING
    }

    /// Runs `work` as one part of the current log entry. Returns `None`, and changes nothing, if
    /// the part needs a bad row.
    ///
    /// The caller must pass every error on, because the entry then has to be undone.
    pub(super) fn part<T>(
        &mut self,
        work: impl FnOnce(&mut Self) -> Result<T, StoreError>,
    ) -> Result<Option<T>, StoreError> {
        // An earlier write must not be blamed on this part.
        self.overlay.check_writes()?;

        let number = self.parts.started;
        self.parts.started += 1;
        if self.parts.omitted.contains(&number) {
            return Ok(None);
        }

        let result = work(self).and_then(|value| self.overlay.check_writes().map(|()| value));
        if result.is_err() {
            self.parts.failed.get_or_insert(number);
        }
        result.map(Some)
    }
}
