//! Frees the disk space of purged jobs and events.
//!
//! Retention ([`crate::machine`]) deletes a range of jobs by writing a tombstone. The bytes stay in
//! the engine's files until those files are compacted. Compaction is a separate call because it is
//! not part of the replicated state: each replica runs it when it has time, and readers see no
//! change.

use crate::error::StoreError;
use crate::kv::{Direction, KeyRange, Kv, Table};
use crate::table::job::{self, PurgedJobRange, TABLES_BY_JID, widen};
use crate::table::{self, event, timeline};
use crate::tables::Tables;
use std::ops::ControlFlow;
use std::sync::Arc;

/// The purged jobs whose disk space in the live database has not been reclaimed yet.
#[derive(Debug, Default)]
pub(crate) struct PendingReclaim {
    /// The range of jobs that were purged since space was last reclaimed.
    freed: PurgedJobRange,
    /// Whether space has been reclaimed at least once since the database was opened.
    has_run: bool,
    /// The log index up to which the space of purged events has been reclaimed.
    events_upto: u64,
}

impl PendingReclaim {
    /// Adds the range of jobs that one call of `apply` has purged.
    pub(crate) fn add(&mut self, freed: PurgedJobRange) {
        if let Some(range) = freed {
            widen(&mut self.freed, range);
        }
    }

    /// Takes the key range to compact next, or returns `None` if no job was purged since the last
    /// call.
    ///
    /// The first call returns all keys below the oldest stored job, because an earlier process may
    /// have purged jobs without compacting.
    fn take(&mut self, kv: &Arc<dyn Kv>) -> Result<Option<KeyRange>, StoreError> {
        if !self.has_run {
            self.has_run = true;
            return range_before_oldest_job(kv).map(Some);
        }
        let freed = self.freed.take();
        Ok(freed.map(|(first, last)| job::span(first, last)))
    }

    /// Takes the key range of the events up to the log index `purged`, or returns `None` if the
    /// last call has already covered them.
    fn take_events(&mut self, purged: u64) -> Option<KeyRange> {
        let reclaimed = std::mem::replace(&mut self.events_upto, purged);
        (reclaimed < purged).then(|| event::span(reclaimed, purged))
    }
}

impl Tables {
    /// Compacts the tables to free the disk space of the jobs and events that were purged since the
    /// last call. The first call after a start also covers those that an earlier process purged.
    /// Every call also merges small files.
    ///
    /// Returns whether there was a range to compact. This can block for seconds.
    ///
    /// Fails if the engine cannot read or compact the tables.
    pub fn reclaim(&self) -> Result<bool, StoreError> {
        let (kv, jobs, events) = {
            let live = self.live();
            let mut pending = live.pending_reclaim.lock();
            let jobs = pending.take(&live.kv)?;
            let events = pending.take_events(live.index.events.purged.last.revision);
            (live.kv.clone(), jobs, events)
        };

        kv.merge_small_files()?;
        if let Some(span) = &events {
            kv.compact(Table::Events, span)?;
        }

        let Some(span) = jobs else { return Ok(events.is_some()) };
        for table in TABLES_BY_JID {
            kv.compact(table, &span)?;
        }

        kv.compact(Table::Timeline, &timeline::span_of_retention())?;
        Ok(true)
    }

    /// Returns the size of the tables on disk in bytes, without rows that are only in memory so
    /// far.
    ///
    /// Fails if the engine cannot report the size.
    pub fn disk_bytes(&self) -> Result<u64, StoreError> {
        self.live().kv.disk_bytes()
    }
}

/// Returns the range of all row keys below the oldest stored job, or of all row keys if no job is
/// stored.
fn range_before_oldest_job(kv: &Arc<dyn Kv>) -> Result<KeyRange, StoreError> {
    let mut first = None;
    kv.visit(Table::Jobs, &KeyRange::all(), Direction::Forward, &mut |key, _| {
        first = Some(key.to_vec());
        ControlFlow::Break(())
    })?;
    let all = KeyRange::prefix(table::key(&[]));
    Ok(match first {
        Some(first) => KeyRange::between(all.start, first),
        None => all,
    })
}
