//! Tracks the approximate size of the log in bytes. The size determines when a snapshot is due and
//! how many old entries are retained.
//!
//! The tracker stores one sample per [`STEP_BYTES`] instead of one per entry, so its results are
//! only accurate to one such step.

use super::{Log, LogEntry};
use crate::error::StoreError;
use crate::kv::{KeyRange, Table};
use crate::table::log_key;
use std::collections::VecDeque;

/// The minimum distance between two size samples, in bytes of log entries.
const STEP_BYTES: u64 = 1024 * 1024;

/// The amount of purged log data at which a compaction becomes worthwhile, in bytes. The table
/// files on disk are a little larger than this, and the write-ahead log is twice as large.
const RECLAIM_BYTES: u64 = 64 * 1024 * 1024;

/// The approximate size of the log, tracked as a running total that is sampled every
/// [`STEP_BYTES`].
#[derive(Debug, Default)]
pub(super) struct SizeTracker {
    /// Samples of `total`, oldest first, each with the log index at which it was taken. Samples are
    /// at least [`STEP_BYTES`] apart.
    samples: VecDeque<(u64, u64)>,
    /// The total size of all appended entries, including purged ones, in bytes.
    total: u64,
    /// The part of `total` that has been purged, in bytes.
    purged: u64,
    /// The part of `purged` for which a compaction has been requested, in bytes.
    reclaimed: u64,
}

impl SizeTracker {
    /// Counts an appended entry of `len` bytes.
    pub(super) fn push(&mut self, index: u64, len: usize) {
        self.total += len as u64;
        let last = self.samples.back().map_or(self.purged, |(_, sum)| *sum);
        if self.total - last >= STEP_BYTES {
            self.samples.push_back((index, self.total));
        }
    }

    /// Subtracts the log entries with index `from` and higher from the tracked size.
    pub(super) fn truncate(&mut self, from: u64) {
        let mut removed_sample = false;
        while self.samples.pop_back_if(|(index, _)| *index >= from).is_some() {
            removed_sample = true;
        }
        if removed_sample {
            self.total = self.samples.back().map_or(self.purged, |(_, sum)| *sum);
        }
    }

    /// Subtracts the log entries up to and including index `upto` from the tracked size. `is_empty`
    /// means that no entry is left.
    pub(super) fn purge(&mut self, upto: u64, is_empty: bool) {
        while let Some((_, sum)) = self.samples.pop_front_if(|(index, _)| *index <= upto) {
            self.purged = sum;
        }
        if is_empty {
            self.samples.clear();
            self.purged = self.total;
        }
    }

    /// Returns the approximate size of the entries that have not been purged, in bytes.
    fn bytes(&self) -> u64 {
        self.total - self.purged
    }

    /// Returns the approximate size of the entries after `index`, in bytes.
    fn bytes_after(&self, index: u64) -> u64 {
        let before = self.samples.partition_point(|(sample_index, _)| *sample_index <= index);
        let sum = before
            .checked_sub(1)
            .and_then(|last| self.samples.get(last))
            .map_or(self.purged, |(_, sum)| *sum);
        self.total - sum
    }

    /// Returns the index up to which to purge so that about `bytes` remain, or 0 if the log is not
    /// larger than that.
    fn purge_index_to_retain(&self, bytes: u64) -> u64 {
        if self.bytes() <= bytes {
            return 0;
        }
        let enough = self.samples.iter().find(|(_, sum)| self.total - sum <= bytes);
        enough.or(self.samples.back()).map_or(0, |(index, _)| *index)
    }

    /// Returns whether enough data has been purged to justify a compaction. If so, that data counts
    /// as reclaimed from now on.
    fn take_reclaim(&mut self) -> bool {
        let is_due = self.purged - self.reclaimed >= RECLAIM_BYTES;
        if is_due {
            self.reclaimed = self.purged;
        }
        is_due
    }
}

impl<E: LogEntry> Log<E> {
    /// Returns the approximate size of the log's entries, in bytes.
    pub fn bytes(&self) -> u64 {
        self.writer.lock().tail.sizes.bytes()
    }

    /// Returns the approximate size of the entries after `index`, in bytes.
    pub fn bytes_after(&self, index: u64) -> u64 {
        self.writer.lock().tail.sizes.bytes_after(index)
    }

    /// Returns the index up to which the log can be purged so that about `bytes` remain. Returns 0
    /// if the log is not larger than that.
    pub fn purge_index_to_retain(&self, bytes: u64) -> u64 {
        self.writer.lock().tail.sizes.purge_index_to_retain(bytes)
    }

    /// Frees the disk space of purged entries by compacting the log, if enough has been purged to
    /// make that worthwhile. Returns whether a compaction ran.
    ///
    /// This call can block for a long time.
    ///
    /// Fails if the storage engine cannot compact the log.
    pub fn reclaim(&self) -> Result<bool, StoreError> {
        let span = {
            let mut queue = self.writer.lock();
            let Some(purged) = queue.tail.purged.as_ref().map(|purged| purged.index) else {
                return Ok(false);
            };
            if !queue.tail.sizes.take_reclaim() {
                return Ok(false);
            }
            KeyRange::between(log_key(0), log_key(purged.saturating_add(1)))
        };

        self.writer.kv().compact(Table::Log, &span)?;
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a tracker for the entries 1 to `last`, each a quarter of [`STEP_BYTES`] long.
    fn sizes(last: u64) -> SizeTracker {
        let mut sizes = SizeTracker::default();
        (1..=last).for_each(|index| sizes.push(index, 256 * 1024));
        sizes
    }

    #[test]
    fn sizes_are_accurate_to_one_step() {
        let mut sizes = sizes(40);
        assert_eq!(sizes.bytes(), 10 * STEP_BYTES);
        assert_eq!(sizes.bytes_after(0), 10 * STEP_BYTES);
        assert_eq!(sizes.bytes_after(20), 5 * STEP_BYTES);
        assert_eq!(
            sizes.bytes_after(22),
            5 * STEP_BYTES,
            "a sampling step that is partly after the index counts in full"
        );
        assert_eq!(sizes.bytes_after(40), 0);
        assert_eq!(sizes.purge_index_to_retain(2 * STEP_BYTES), 32);
        assert_eq!(sizes.purge_index_to_retain(10 * STEP_BYTES), 0, "there is no more than that");

        sizes.purge(30, false);
        assert_eq!(sizes.bytes(), 3 * STEP_BYTES, "entries 29 to 40");
        sizes.truncate(37);
        assert_eq!((sizes.bytes(), sizes.bytes_after(28)), (2 * STEP_BYTES, 2 * STEP_BYTES));

        sizes.purge(99, true);
        assert_eq!((sizes.bytes(), sizes.purge_index_to_retain(0)), (0, 0));
    }

    #[test]
    fn compaction_is_due_only_after_enough_was_purged() {
        let mut sizes = sizes(4 * 100);
        assert!(!sizes.take_reclaim());
        sizes.purge(4 * 64, false);
        assert!(sizes.take_reclaim() && !sizes.take_reclaim());
        sizes.purge(4 * 99, false);
        assert!(!sizes.take_reclaim(), "only 35 MiB were purged since the last compaction");
    }
}
