//! Opens a master's data directory, and checks that its log, tables and snapshots are consistent
//! with each other.
//!
//! ```text
//!   <data directory>/log/         the replicated log
//!   <data directory>/mark         how far the log was synced
//!   <data directory>/state/       the tables that result from applying the log
//!   <data directory>/snapshots/   the snapshots that replace purged log entries
//! ```
//!
//! Every purged log entry must be covered by the tables or by the newest snapshot. If neither
//! reaches the start of the log, the directory is corrupt, because acknowledged entries are
//! missing. The same holds for an empty log next to tables that have applied entries.
//!
//! Tables that are ahead of the log are valid. An entry is applied once a majority has it, even if
//! this machine's own write has not finished. If the machine dies at that moment, Raft restarts its
//! log after the last applied entry, and needs a snapshot that reaches that entry.

use crate::error::StoreError;
use crate::health::StoreHealth;
use crate::kv::Engine;
use crate::log::{FlushBy, Log, LogEntry};
use crate::snapshot::Snapshots;
use crate::tables::Tables;
use std::path::Path;
use std::sync::Arc;

/// The name of the subdirectory of the data directory that holds the log.
pub const LOG: &str = "log";
/// The name of the subdirectory of the data directory that holds the tables.
pub const STATE: &str = "state";
/// The name of the subdirectory of the data directory that holds the snapshots.
pub const SNAPSHOTS: &str = "snapshots";
/// The name of the subdirectory of the data directory that holds the statistics of hosts. They are
/// not part of the replicated state, and this module does not open them.
pub const STATISTICS: &str = "statistics";

/// The open log, tables and snapshots of a master's data directory.
pub struct Stores<E: LogEntry> {
    /// The replicated log.
    pub log: Log<E>,
    /// The tables that result from applying the log.
    pub tables: Arc<Tables>,
    /// The snapshots of the tables.
    pub snapshots: Snapshots,
    /// The record of corruption and failed writes, which all three stores share.
    pub health: StoreHealth,
}

impl<E: LogEntry> Stores<E> {
    /// Opens the log, tables and snapshots in `data_dir`, and creates any that are missing. Takes a
    /// snapshot if the tables contain entries that neither the log nor a snapshot has. `flush`
    /// selects who syncs the log's writes to disk.
    ///
    /// Fails if the directory is in use, inaccessible, corrupt or from a newer build. Entries that
    /// are missing between the stores count as corruption.
    pub fn open(
        engine: Arc<dyn Engine>,
        data_dir: &Path,
        flush: FlushBy,
    ) -> Result<Self, StoreError> {
        let health = StoreHealth::new();
        let log = Log::open(&*engine, &data_dir.join(LOG), flush, health.clone())?;
        let tables = Tables::open(Arc::clone(&engine), &data_dir.join(STATE), health.clone())?;
        let snapshots = Snapshots::open(engine, &data_dir.join(SNAPSHOTS), health.clone())?;

        // Check that no acknowledged entry is missing between the three stores.
        let positions = StorePositions {
            log_is_empty: log.last_index().is_none()
                && log.purged().is_none()
                && log.vote().is_none(),
            purged: log.purged().map_or(0, |purged| purged.index),
            applied: tables.applied_index(),
            snapshot: snapshots.current().map_or(0, |snapshot| snapshot.manifest.applied),
        };

        health.inspect_result(positions.check())?;

        // Raft needs a snapshot for the entries that only the tables contain.
        if positions.needs_snapshot(log.last_index()) {
            tracing::info!(
                applied = positions.applied,
                "the cluster state is ahead of the Raft log; creating a Raft snapshot, no action \
                 is needed"
            );
            snapshots.create(&tables)?;
        }

        Ok(Self { log, tables, snapshots, health })
    }
}

/// The log positions that the log, the tables and the newest snapshot have reached.
pub(crate) struct StorePositions {
    /// Whether nothing was ever written to the log, not even a vote.
    pub(crate) log_is_empty: bool,
    /// The index of the last entry that was purged from the log, or 0 if none was.
    pub(crate) purged: u64,
    /// The index of the last entry that was applied to the tables, or 0 if none was.
    pub(crate) applied: u64,
    /// The index of the last entry in the newest snapshot, or 0 if there is no snapshot.
    pub(crate) snapshot: u64,
}

impl StorePositions {
    /// Returns whether the tables contain entries that are neither in the log nor in a snapshot.
    /// `last_index` is the index of the log's last entry, or `None` if the log has no entries.
    fn needs_snapshot(&self, last_index: Option<u64>) -> bool {
        let log_end = last_index.unwrap_or(self.purged);

        // If the tables are ahead of the log, Raft restarts the log after the last applied entry.
        let snapshot_must_reach = if self.applied > log_end { self.applied } else { self.purged };
        self.snapshot < snapshot_must_reach
    }

    /// Checks that no log entries are missing.
    ///
    /// Fails with `Corrupt` if the log is empty although entries were applied, or if neither the
    /// tables nor the snapshot reach the last purged entry.
    pub(crate) fn check(&self) -> Result<(), StoreError> {
        let Self { log_is_empty, purged, applied, snapshot } = *self;
        if log_is_empty && applied > 0 {
            let cause = format!(
                "the log is completely empty, although the cluster state has applied log index \
                 {applied}"
            );
            return Err(StoreError::corrupt("the Raft log", cause));
        }

        if applied.max(snapshot) < purged {
            let newest = if snapshot == 0 {
                "there is no Raft snapshot".into()
            } else {
                format!("the newest Raft snapshot is at {snapshot}")
            };
            let cause = format!(
                "entries are missing: the state is at log index {applied} and {newest}, but the \
                 Raft log begins after index {purged}"
            );
            return Err(StoreError::corrupt("the cluster state", cause));
        }

        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_state_ahead_of_the_log_needs_a_snapshot() {
        let positions = |purged, applied, snapshot| StorePositions {
            log_is_empty: false,
            purged,
            applied,
            snapshot,
        };
        for (positions, last) in [
            (positions(0, 7, 0), Some(6)),
            (positions(8, 8, 5), None),
            (positions(8, 9, 5), Some(12)),
        ] {
            assert!(positions.needs_snapshot(last));
        }

        for (positions, last) in [
            (positions(0, 7, 0), Some(7)),
            (positions(8, 8, 8), None),
            (positions(0, 7, 7), Some(6)),
            (positions(0, 0, 0), None),
        ] {
            assert!(!positions.needs_snapshot(last));
        }
    }

    #[test]
    fn a_gap_before_the_log_is_refused() {
        let positions = |log_is_empty, purged, applied, snapshot| StorePositions {
            log_is_empty,
            purged,
            applied,
            snapshot,
        };

        for valid in [
            positions(true, 0, 0, 0),
            positions(false, 10, 10, 0),
            positions(false, 10, 3, 12),
            positions(false, 0, 0, 0),
        ] {
            assert!(valid.check().is_ok());
        }

        for (gap, expected) in [
            (positions(true, 0, 7, 0), "the log is completely empty"),
            (positions(false, 10, 9, 0), "no Raft snapshot"),
            (positions(false, 10, 0, 9), "Raft snapshot is at 9"),
        ] {
            let message = gap.check().expect_err(expected).to_string();
            assert!(message.contains(expected), "{message}");
        }
    }
}
