//! The table of the feed. An entry names a row, and does not repeat its values.

use super::{Arrival, Database, NewRow, damaged, decode_number};
use crate::feed::FeedPosition;
use crate::row::take_array;
use saltern_consensus::mesh::statistics::{ListedRow, Listing};
use saltern_store::StoreError;
use saltern_store::kv::{Batch, Direction, KeyRange, Kv, Table};
use saltern_wire::io::Clock;
use saltern_wire::{MasterId, Ordinal, cast};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The name of the record that holds the position of the newest deleted entry.
const DELETED_RECORD: &str = "feed/deleted";

/// The source of positions.
///
/// Positions begin at the time of opening, and then follow the monotonic clock. A database that has
/// lost its last writes, or all of them, therefore continues after the cursors of its readers.
pub(super) struct Positions {
    clock: Arc<dyn Clock>,
    /// The position at the time of opening.
    first: u64,
    /// The monotonic time of opening.
    opened: Duration,
    /// A position at or after the newest entry, and before all future entries.
    head: AtomicU64,
}

impl Positions {
    /// Continues after the newest entry in `kv`, or at the time `now_ms` if that is later.
    pub(super) fn open(
        kv: &dyn Kv,
        clock: Arc<dyn Clock>,
        now_ms: u64,
    ) -> Result<Self, StoreError> {
        let newest = last_position(kv, &KeyRange::all())?.unwrap_or(0);
        let first = newest.max(deleted_through(kv)?).max(now_ms.saturating_mul(1000));
        Ok(Self { opened: clock.monotonic(), clock, first, head: AtomicU64::new(first) })
    }

    /// Returns the position for the next entry. The caller holds the writer's lock.
    pub(super) fn next(&self) -> FeedPosition {
        let elapsed = self.clock.monotonic().saturating_sub(self.opened);
        let now = self.first.saturating_add(cast::micros(elapsed));
        FeedPosition(now.max(self.head.load(Ordering::Acquire).saturating_add(1)))
    }

    /// Records that the entry at `position` has been written.
    pub(super) fn advance(&self, position: FeedPosition) {
        self.head.store(position.0, Ordering::Release);
    }
}

impl Database {
    /// Returns the position after which all future entries will lie.
    pub(crate) fn feed_head(&self) -> FeedPosition {
        FeedPosition(self.positions.head.load(Ordering::Acquire))
    }

    /// Lists up to `limit` entries after the position `after`.
    pub(crate) fn list(&self, after: FeedPosition, limit: usize) -> Result<Listing, StoreError> {
        // Stop at the head, so that no reader's cursor gets ahead of it.
        let end = self.feed_head().0.saturating_add(1);
        let start = after.0.saturating_add(1).min(end);
        let range = KeyRange::between(start.to_be_bytes(), end.to_be_bytes());
        let limit_in_range = if start < end { limit } else { 0 };

        let mut rows = Vec::new();
        let table = Table::StatisticsFeed;
        for (key, value) in self.kv.scan(table, &range, Direction::Forward, limit_in_range)? {
            let entry = decode_entry(decode_number(&key)?, &value);
            rows.push(entry.ok_or_else(|| damaged("an entry of the feed"))?);
        }

        // Look for deletions last, so that one during the scan is noticed. A reader that has been
        // told of a gap continues behind it.
        let deleted = deleted_through(&*self.kv)?;
        let next = rows.last().map_or(after.0, |row| row.position).max(deleted);
        Ok(Listing { more: rows.len() == limit, gap: after.0 < deleted, next, rows })
    }

    /// Deletes the entries that are older than `age_ms`, and returns the range of their keys, or
    /// `None` if there are none. The caller holds the writer's lock.
    pub(super) fn trim_feed(&self, age_ms: u64) -> Result<Option<KeyRange>, StoreError> {
        let end = self.positions.next().0.saturating_sub(age_ms.saturating_mul(1000));
        let range = KeyRange::between(Vec::new(), end.to_be_bytes());
        let Some(deleted) = last_position(&*self.kv, &range)? else { return Ok(None) };

        let mut batch = Batch::default();
        batch.delete_range(Table::StatisticsFeed, Vec::new(), end.to_be_bytes());
        batch.put(Table::StatisticsMeta, DELETED_RECORD, deleted.to_be_bytes());
        self.kv.write(batch)?;
        Ok(Some(range))
    }
}

/// Adds the entry for `new` at `position` to `batch`. Returns whether the row gets an entry.
pub(super) fn put(batch: &mut Batch, position: FeedPosition, new: &NewRow<'_>) -> bool {
    let (received_by, received_at) = match new.arrival {
        Arrival::Minion(master) => (master, position),
        Arrival::Feed(master, received_at) => (master, received_at),
        Arrival::Copy => return false,
    };

    let mut value = new.ordinal.0.to_be_bytes().to_vec();
    for number in [new.row.time_ms, received_by.0, received_at.0] {
        value.extend_from_slice(&number.to_be_bytes());
    }
    batch.put(Table::StatisticsFeed, position.0.to_be_bytes(), value);
    true
}

fn decode_entry(position: u64, mut value: &[u8]) -> Option<ListedRow> {
    Some(ListedRow {
        position,
        ordinal: Ordinal(u32::from_be_bytes(take_array(&mut value)?)),
        time_ms: u64::from_be_bytes(take_array(&mut value)?),
        received_by: MasterId(u64::from_be_bytes(take_array(&mut value)?)),
        received_at: u64::from_be_bytes(take_array(&mut value)?),
    })
}

/// Returns the position of the last entry in `range`, if there is one.
fn last_position(kv: &dyn Kv, range: &KeyRange) -> Result<Option<u64>, StoreError> {
    let last = kv.scan(Table::StatisticsFeed, range, Direction::Backward, 1)?;
    last.first().map(|(key, _)| decode_number(key)).transpose()
}

/// Returns the position of the newest deleted entry, or 0 if none has been deleted.
fn deleted_through(kv: &dyn Kv) -> Result<u64, StoreError> {
    let value = kv.get(Table::StatisticsMeta, DELETED_RECORD.as_bytes())?;
    value.map_or(Ok(0), |value| decode_number(&value))
}
