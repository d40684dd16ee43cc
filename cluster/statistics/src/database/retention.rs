//! Deletes rows: those that have expired, the oldest ones if room is short, and those of a host.

use super::{Database, keys};
use crate::cutoffs::Cutoffs;
use crate::row::{HOUR_MS, Resolution};
use saltern_store::StoreError;
use saltern_store::kv::{Batch, KeyRange, Table};
use saltern_wire::{MinionId, Ordinal, cast};

const RESOLUTIONS: [Resolution; 2] = [Resolution::Fine, Resolution::Coarse];

/// The ranges of keys that have been deleted, and whose disk space has yet to be freed.
type Deleted = Vec<(Table, KeyRange)>;

impl Database {
    /// Returns the size of the database in bytes, including the rows that are still in memory.
    pub(crate) fn bytes(&self) -> Result<u64, StoreError> {
        Ok(self.kv.disk_bytes()?.saturating_add(self.kv.pressure().unflushed_bytes))
    }

    /// Returns the start of the oldest period that has rows, or `None` if there are no rows.
    pub(crate) fn oldest_ms(&self) -> Result<Option<u64>, StoreError> {
        let fine = self.first_period(Resolution::Fine)?;
        let coarse = self.first_period(Resolution::Coarse)?;
        Ok(fine.into_iter().chain(coarse).min())
    }

    /// Deletes the rows, feed entries and schemas that have expired by `cutoffs`. Does nothing if
    /// it has done so in the hour of `now_ms`.
    pub(crate) fn expire(&self, now_ms: u64, cutoffs: Cutoffs) -> Result<(), StoreError> {
        let mut writer = self.writer.lock();
        let hour = now_ms / HOUR_MS;
        if writer.expired_in_hour.replace(hour) == Some(hour) {
            return Ok(());
        }

        let mut deleted = Deleted::new();
        for resolution in RESOLUTIONS {
            self.delete_periods(resolution, cutoffs.oldest_ms(resolution), &mut deleted)?;
        }
        let entries = self.trim_feed(cast::millis(Resolution::Fine.retention()))?;
        deleted.extend(entries.map(|range| (Table::StatisticsFeed, range)));
        if self.expire_schemas(cutoffs.earliest_expiry_ms())? {
            deleted.push((Table::StatisticsSchemas, KeyRange::all()));
        }

        drop(writer);
        self.reclaim(&deleted)
    }

    /// Deletes the period that ends first, whether it is an hour of fine rows or a day of coarse
    /// rows, with the schemas that only deleted rows had, and frees their disk space. Returns
    /// `false` if no period has ended by `now_ms`.
    pub(crate) fn evict_oldest(&self, now_ms: u64) -> Result<bool, StoreError> {
        let mut writer = self.writer.lock();
        let mut end_ms = u64::MAX;
        for resolution in RESOLUTIONS {
            if let Some(start_ms) = self.first_period(resolution)? {
                end_ms = end_ms.min(start_ms.saturating_add(keys::period_ms(resolution)));
            }
        }
        if end_ms > now_ms {
            return Ok(false);
        }

        writer.evicted_before_ms = writer.evicted_before_ms.max(end_ms);
        let mut deleted = Deleted::new();
        for resolution in RESOLUTIONS {
            self.delete_periods(resolution, end_ms, &mut deleted)?;
        }
        let entries = self.trim_feed(now_ms - end_ms)?;
        deleted.extend(entries.map(|range| (Table::StatisticsFeed, range)));
        if self.evict_schemas()? {
            deleted.push((Table::StatisticsSchemas, KeyRange::all()));
        }

        drop(writer);
        self.reclaim(&deleted)?;
        Ok(true)
    }

    /// Deletes the record and the rows of the host `ordinal`, if they are still those of `minion`.
    pub(crate) fn delete_host(
        &self,
        ordinal: Ordinal,
        minion: &MinionId,
        now_ms: u64,
    ) -> Result<(), StoreError> {
        let _writer = self.writer.lock();
        match self.indexed_host(ordinal) {
            Some(host) if host.minion == *minion => self.delete_host_locked(ordinal, now_ms),
            Some(_) | None => Ok(()),
        }
    }

    /// Deletes the record and the rows of the host `ordinal`. The caller holds the writer's lock.
    ///
    /// The rows are deleted one by one, because many small range deletions slow down every read.
    pub(super) fn delete_host_locked(
        &self,
        ordinal: Ordinal,
        now_ms: u64,
    ) -> Result<(), StoreError> {
        let mut batch = Batch::default();
        for resolution in RESOLUTIONS {
            let Some(from_ms) = self.first_period(resolution)? else { continue };
            let to_ms = now_ms.saturating_add(HOUR_MS);
            self.for_each_row(resolution, ordinal, from_ms, to_ms, |row, _| {
                batch.delete(keys::table(resolution), keys::row(resolution, ordinal, row.time_ms));
                Ok(())
            })?;
        }
        batch.delete(Table::StatisticsHosts, keys::host(ordinal));

        self.kv.write(batch)?;
        self.hosts.write().remove(&ordinal);
        Ok(())
    }

    /// Returns the start of the oldest period that has rows at `resolution`.
    fn first_period(&self, resolution: Resolution) -> Result<Option<u64>, StoreError> {
        self.first_period_from(resolution, 0)
    }

    /// Deletes the periods at `resolution` that have ended by `time_ms`, and notes it in `deleted`.
    fn delete_periods(
        &self,
        resolution: Resolution,
        time_ms: u64,
        deleted: &mut Deleted,
    ) -> Result<(), StoreError> {
        let first_kept = keys::period_start(resolution, time_ms);
        if self.first_period(resolution)?.is_none_or(|first| first >= first_kept) {
            return Ok(());
        }

        let table = keys::table(resolution);
        let mut batch = Batch::default();
        batch.delete_range(table, Vec::new(), first_kept.to_be_bytes());
        self.kv.write(batch)?;
        deleted.push((table, KeyRange::between(Vec::new(), first_kept.to_be_bytes())));
        Ok(())
    }

    /// Frees the disk space of the `deleted` ranges. Writers do not wait for this.
    fn reclaim(&self, deleted: &Deleted) -> Result<(), StoreError> {
        if !deleted.is_empty() {
            self.kv.flush()?;
        }
        deleted.iter().try_for_each(|(table, range)| self.kv.compact(*table, range))
    }
}
