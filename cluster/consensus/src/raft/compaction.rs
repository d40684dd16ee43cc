//! Limits the size of the Raft log in bytes.
//!
//! openraft decides when to snapshot and purge by counting entries. An entry may be half a megabyte
//! long, so those counts do not bound disk usage. This module adds two limits in bytes. The first
//! applies to the entries since the last snapshot, and triggers the next snapshot. The second
//! applies to the entries that are retained although a snapshot covers them. Both limits shrink
//! with the space that is left on the disk, so that the log alone never fills it.

use super::group::{Group, GroupError};
use saltern_store::StoreError;

/// The share of the disk space above the reserve that each limit may reach, as a divisor. Purged
/// entries still take space until the next compaction.
const SPARE_DIVISOR: u64 = 4;

/// The size in bytes below which a lack of disk space does not lower the log's limits. A smaller
/// log would need a snapshot every few entries.
const LOWERED_LIMIT_BYTES_MIN: u64 = 16 * 1024 * 1024;

/// The compaction work that a check of the log's size found to be due.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Compaction {
    /// Whether a snapshot is due.
    pub snapshot: bool,
    /// The index up to which the log should be purged, or `None` if there is nothing to purge.
    pub purge: Option<u64>,
}

/// The log positions and sizes that determine whether compaction is due.
#[derive(Debug, Clone, Copy)]
struct LogSize {
    /// The index of the last entry in the newest snapshot, or 0 if there is no snapshot.
    snapshot: u64,
    /// The index of the last purged entry, or 0 if none was purged.
    purged: u64,
    /// The size in bytes of the entries after the newest snapshot.
    bytes_since_snapshot: u64,
    /// The index up to which the log must be purged to fit `log_keep_bytes`, or 0 if it already
    /// fits.
    purge_target: u64,
}

impl LogSize {
    /// Returns the work that is due. A snapshot is due after more than `compact_bytes` of new
    /// entries. A purge never goes beyond the newest snapshot.
    fn due(&self, compact_bytes: u64) -> Compaction {
        let purge = self.purge_target.min(self.snapshot);
        Compaction {
            snapshot: self.bytes_since_snapshot > compact_bytes,
            purge: (purge > self.purged).then_some(purge),
        }
    }
}

impl Group {
    /// Triggers a snapshot or a purge if the log's size calls for one, and returns what was
    /// triggered. The work itself continues in the background.
    ///
    /// Fails with `Stopped` if the Raft core has stopped.
    pub async fn compact(&self) -> Result<Compaction, GroupError> {
        let snapshot =
            self.machine.snapshots().current().map_or(0, |snapshot| snapshot.manifest.applied);
        let spare_bytes = self.machine.space().disk_space().spare_bytes();
        let affordable = (spare_bytes / SPARE_DIVISOR).max(LOWERED_LIMIT_BYTES_MIN);
        let size = LogSize {
            snapshot,
            purged: self.log.purged().map_or(0, |purged| purged.index),
            bytes_since_snapshot: self.log.bytes_after(snapshot),
            purge_target: self
                .log
                .purge_index_to_retain(self.config.log_keep_bytes.min(affordable)),
        };

        let due = size.due(self.config.log_compact_bytes.min(affordable));
        if due.snapshot {
            self.snapshot().await?;
        }

        if let Some(upto) = due.purge {
            self.raft
                .trigger()
                .purge_log(upto)
                .await
                .map_err(|error| GroupError::Stopped(error.to_string()))?;
        }

        Ok(due)
    }

    /// Returns the approximate size of the log in bytes.
    pub fn log_bytes(&self) -> u64 {
        self.log.bytes()
    }

    /// Frees the disk space of purged log entries if enough can be gained, and returns whether it
    /// did so. This is slow, so it runs on a thread for blocking disk work.
    ///
    /// Fails if the log's storage reports an error.
    pub async fn reclaim_log(&self) -> Result<bool, StoreError> {
        let log = self.log.clone();
        self.machine.disk_work().run(move || log.reclaim()).await.unwrap_or(Ok(false))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_entries_covered_by_a_snapshot_are_purged() {
        // Returns the due work for a log whose limit on new entries is 100 bytes.
        let size = |snapshot, purged, new_bytes, purge_up_to| {
            LogSize { snapshot, purged, bytes_since_snapshot: new_bytes, purge_target: purge_up_to }
                .due(100)
        };
        let nothing = Compaction { snapshot: false, purge: None };
        assert_eq!(size(50, 10, 100, 0), nothing);
        assert_eq!(size(50, 10, 101, 0), Compaction { snapshot: true, purge: None });
        assert_eq!(size(50, 10, 0, 30), Compaction { snapshot: false, purge: Some(30) });
        assert_eq!(
            size(50, 10, 0, 70),
            Compaction { snapshot: false, purge: Some(50) },
            "no further than the snapshot"
        );
        assert_eq!(size(50, 50, 0, 70), nothing, "already purged up to the snapshot");
        assert_eq!(size(0, 0, 0, 70), nothing, "nothing is purged without a snapshot");
    }
}
