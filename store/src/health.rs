//! Tracks whether this master's stored data can still be trusted, and whether its disk still
//! accepts writes. Code that finds corruption or a failed write records it here. The master watches
//! for either, and stops.
//!
//! Only the first error of each kind is retained, and it is recorded before it is returned to the
//! caller. From then on, the log accepts no vote and no entry, and the tables apply nothing.
//! Suspect data is thus never voted on, served or replicated while the process shuts down.
//!
//! Bad rows are remembered here too, for operators. They do not stop the master.

use crate::bad_row::{BadRow, RowId};
use crate::error::StoreError;
use saltern_system::lock::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

/// The maximum number of bad rows that are remembered. They are sent in every probe response, and
/// further ones are found again once these are gone.
const BAD_ROWS_MAX: usize = 16;

/// The maximum length of the remembered description of a bad row, in bytes.
const CAUSE_BYTES_MAX: usize = 400;

/// The record of fatal storage problems on this master: corruption, a failed write, or data from a
/// newer build. Clones share the same record.
#[derive(Debug, Clone, Default)]
pub struct StoreHealth {
    errors: Arc<FatalErrors>,
    /// The defect of each known bad row.
    bad_rows: Arc<Mutex<BTreeMap<RowId, String>>>,
}

/// The message of the first error of each fatal kind.
#[derive(Debug, Default)]
struct FatalErrors {
    corrupt: OnceLock<String>,
    failed: OnceLock<String>,
    newer: OnceLock<String>,
}

impl StoreHealth {
    /// Creates a record with no known problems.
    pub fn new() -> Self {
        Self::default()
    }

    /// Records `error` if it reports a bad row, corrupt data or data from a newer build, and
    /// ignores any other error. Only the first error of each fatal kind is retained.
    pub fn record_bad_data(&self, error: &StoreError) {
        if let StoreError::BadRow(bad) = error {
            self.record_bad_row(bad);
        }
        if matches!(error, StoreError::Newer(_)) && self.errors.newer.set(error.to_string()).is_ok()
        {
            tracing::error!(%error, "this master's version of Saltern is too old for the cluster, \
                                     so it is stopping; upgrade it and start it again");
        }
        if matches!(error, StoreError::Corrupt { .. })
            && self.errors.corrupt.set(error.to_string()).is_ok()
        {
            tracing::error!(
                %error,
                "this master's data is corrupt, so it stops serving, voting and replicating; \
                 replace its data with `saltern-master rejoin`"
            );
        }
    }

    /// Records that a write or sync failed, which leaves the disk's content unknown. Only the first
    /// failure is retained. If `error` reports corrupt data, it is recorded as corruption instead.
    pub fn record_write_failure(&self, error: &StoreError) {
        if matches!(error, StoreError::Corrupt { .. }) {
            self.record_bad_data(error);
            return;
        }
        if self.errors.failed.set(error.to_string()).is_ok() {
            tracing::error!(%error, "cannot write to this master's disk, so the master is \
                                     stopping; fix the disk or free some space, then restart the \
                                     master");
        }
    }

    /// Returns the first corruption error, or `None` if there was none. A master with corrupt data
    /// has to rejoin the cluster.
    pub fn corruption(&self) -> Option<String> {
        self.errors.corrupt.get().cloned()
    }

    /// Returns the error of the first failed write, or `None` if there was none. The master can be
    /// restarted once the reported problem is fixed.
    pub fn write_failure(&self) -> Option<String> {
        self.errors.failed.get().cloned()
    }

    /// Returns the first error about data that only a newer build understands, or `None` if there
    /// was none. After an upgrade, the master continues with all of its data.
    pub fn newer_build_error(&self) -> Option<String> {
        self.errors.newer.get().cloned()
    }

    /// Returns whether corruption, a failed write or data from a newer build has been recorded. The
    /// master must then stop.
    pub fn has_fatal_error(&self) -> bool {
        self.errors.newer.get().is_some()
            || self.errors.corrupt.get().is_some()
            || self.errors.failed.get().is_some()
    }

    /// Returns the bad rows that were found and have not changed since.
    pub(crate) fn bad_rows(&self) -> Vec<BadRow> {
        let rows = self.bad_rows.lock();
        rows.iter().map(|(row, cause)| BadRow { row: row.clone(), cause: cause.clone() }).collect()
    }

    /// Remembers `bad`, and logs it the first time.
    pub(crate) fn record_bad_row(&self, bad: &BadRow) {
        let mut rows = self.bad_rows.lock();
        if rows.len() >= BAD_ROWS_MAX || rows.contains_key(&bad.row) {
            return;
        }

        let mut cause = bad.cause.clone();
        cause.truncate(cause.floor_char_boundary(CAUSE_BYTES_MAX));
        tracing::error!(
            row = %bad.row,
            cause,
            "a stored row cannot be used, so whatever needs it fails; this is a bug and not a \
             damaged disk, see runbook/bad-record.md in the documentation"
        );
        rows.insert(bad.row.clone(), cause);
    }

    /// Forgets the bad rows for which `has_changed` returns `true`.
    pub(crate) fn forget_bad_rows(&self, has_changed: impl Fn(&RowId) -> bool) {
        self.bad_rows.lock().retain(|row, _| !has_changed(row));
    }

    /// Returns `result` unchanged, after recording its error with [`Self::record_bad_data`].
    pub(crate) fn inspect_result<T>(&self, result: Result<T, StoreError>) -> Result<T, StoreError> {
        result.inspect_err(|error| self.record_bad_data(error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_corruption_error_is_recorded_as_corruption() {
        let health = StoreHealth::new();
        health.record_bad_data(&StoreError::Broken);
        assert_eq!((health.corruption(), health.has_fatal_error()), (None, false));

        let noted: Result<(), _> =
            health.inspect_result(Err(StoreError::corrupt("log entry 7", "a bit")));
        assert!(noted.is_err());
        health.clone().record_bad_data(&StoreError::corrupt("log entry 8", "another bit"));
        assert!(
            health.corruption().is_some_and(|cause| cause.contains("log entry 7")),
            "{:?}",
            health.corruption()
        );
        assert_eq!(health.write_failure(), None);

        health.record_write_failure(&StoreError::Broken);
        assert!(health.write_failure().is_some() && health.has_fatal_error());
    }
}
