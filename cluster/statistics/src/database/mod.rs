//! The layout of the statistics in their database, and the reads from it. All calls block.
//!
//! ```text
//!   fine rows     hour, ordinal, time        → row
//!   coarse rows   day, ordinal, half hour    → the earliest row of that half hour
//!   hosts         ordinal                    → minion id, newest row, interval, problems
//!   schemas       schema id                  → the series, and until when a row needs them
//!   feed          position                   → ordinal, time, and where the row first arrived
//!   meta          name                       → cursors and other small records
//! ```
//!
//! The key of a row begins with its *period*, an hour or a day. New rows therefore land at the end
//! of their table, where compaction has little to rewrite, and old rows are deleted as one range.
//! Within a period, the rows of a host are adjacent, and compress well.
//!
//! # Invariants
//!
//! - A row, its schema, its host's record and its feed entry are written in one batch.
//! - After a power cut, the database has a prefix of its writes. So a cursor is never ahead of the
//!   rows that were stored before it was saved.
//! - All writes of rows hold the lock of the [`Writer`]. Readers never wait for it.

mod add;
mod copy;
mod feed;
mod keys;
mod retention;
mod schemas;

pub(crate) use add::{Added, Arrival, NewRow};

use crate::row::{Resolution, RowHeader, StoredRow};
use saltern_store::StoreError;
use saltern_store::kv::{Batch, Direction, KeyRange, Kv, Table};
use saltern_system::lock::{Mutex, RwLock};
use saltern_wire::codec::{Encoded, decode};
use saltern_wire::io::Clock;
use saltern_wire::statistics::{CollectorProblem, SchemaId};
use saltern_wire::{MinionId, Ordinal};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

/// An open database of statistics.
pub(crate) struct Database {
    kv: Arc<dyn Kv>,
    /// The essentials of every host's record.
    hosts: RwLock<BTreeMap<Ordinal, IndexedHost>>,
    schemas: Mutex<schemas::SchemaCache>,
    usages: schemas::UsageCache,
    positions: feed::Positions,
    writer: Mutex<Writer>,
}

/// The state that only writers need.
#[derive(Default)]
struct Writer {
    /// The time before which rows were deleted to make room. Such rows are not stored again.
    evicted_before_ms: u64,
    /// The hour in which expired data was last deleted.
    expired_in_hour: Option<u64>,
}

/// The part of a host's record that stays in memory.
#[derive(Debug, Clone)]
pub(crate) struct IndexedHost {
    pub(crate) minion: MinionId,
    /// The time of the newest row.
    pub(crate) time_ms: u64,
    /// The schema of the newest row.
    schema: SchemaId,
    /// The highest time by the minion's clock among all of its rows.
    sampled_ms_max: u64,
}

impl IndexedHost {
    /// Returns the essentials of `record`. Fails if its row is damaged.
    fn of(record: HostRecord) -> Result<Self, StoreError> {
        let HostRecord { minion, row, sampled_ms_max, .. } = record;
        let RowHeader { time_ms, schema, .. } = header_of(&row)?;
        Ok(Self { minion, time_ms, schema, sampled_ms_max })
    }
}

/// The record of a host. It outlives the host's fine rows, so that a dead host shows its last row.
#[derive(Serialize, Deserialize)]
pub(crate) struct HostRecord {
    /// The minion whose rows are stored under the ordinal. After a recovery that lost log entries,
    /// the cluster may give the same ordinal to another minion.
    pub(crate) minion: MinionId,
    /// The encoded newest row.
    #[serde(with = "serde_bytes")]
    pub(crate) row: Vec<u8>,
    pub(crate) interval_ms: u64,
    pub(crate) problems: Vec<CollectorProblem>,
    /// The highest time by the minion's clock among all of its rows.
    sampled_ms_max: u64,
}

impl Encoded for HostRecord {
    const KIND: u8 = 228;
}

impl Database {
    /// Loads the hosts and the end of the feed from `kv`. `now_ms` is the time of the cluster.
    ///
    /// Fails if the database cannot be read or is damaged.
    pub(crate) fn open(
        kv: Arc<dyn Kv>,
        clock: Arc<dyn Clock>,
        now_ms: u64,
    ) -> Result<Self, StoreError> {
        let mut hosts = BTreeMap::new();
        for_each(&*kv, Table::StatisticsHosts, &KeyRange::all(), |key, value| {
            let ordinal = keys::parse_host(key).ok_or_else(|| damaged("the key of a host"))?;
            hosts.insert(ordinal, IndexedHost::of(decode_record(value)?)?);
            Ok(())
        })?;

        Ok(Self {
            positions: feed::Positions::open(&*kv, clock, now_ms)?,
            kv,
            hosts: RwLock::new(hosts),
            schemas: Mutex::default(),
            usages: schemas::UsageCache::default(),
            writer: Mutex::default(),
        })
    }

    /// Returns all hosts that have rows, sorted by ordinal.
    pub(crate) fn hosts(&self) -> Vec<(Ordinal, IndexedHost)> {
        self.hosts.read().iter().map(|(ordinal, host)| (*ordinal, host.clone())).collect()
    }

    /// Returns the essentials of the host `ordinal`, or `None` if it has no rows.
    pub(crate) fn indexed_host(&self, ordinal: Ordinal) -> Option<IndexedHost> {
        self.hosts.read().get(&ordinal).cloned()
    }

    /// Returns the record of the host `ordinal`, or `None` if it has no rows.
    pub(crate) fn host(&self, ordinal: Ordinal) -> Result<Option<HostRecord>, StoreError> {
        let value = self.kv.get(Table::StatisticsHosts, &keys::host(ordinal))?;
        value.map(|value| decode_record(&value)).transpose()
    }

    /// Returns whether the host `ordinal` has a row at exactly the time `time_ms`. Reads only
    /// memory unless the host has a later row.
    pub(crate) fn has_row(&self, ordinal: Ordinal, time_ms: u64) -> Result<bool, StoreError> {
        let newest_ms = self.hosts.read().get(&ordinal).map(|host| host.time_ms);
        if newest_ms.is_none_or(|newest_ms| newest_ms <= time_ms) {
            return Ok(newest_ms == Some(time_ms));
        }
        Ok(self.encoded_row(ordinal, time_ms)?.is_some())
    }

    /// Returns the encoded fine row of the host `ordinal` that has exactly the time `time_ms`.
    pub(crate) fn encoded_row(
        &self,
        ordinal: Ordinal,
        time_ms: u64,
    ) -> Result<Option<Vec<u8>>, StoreError> {
        self.kv.get(Table::StatisticsFine, &keys::row(Resolution::Fine, ordinal, time_ms))
    }

    /// Calls `visit` with each encoded row of the host `ordinal` from `from_ms` to `to_ms`, both
    /// inclusive, oldest first. Each period in that range that has rows costs one or two seeks.
    pub(crate) fn for_each_row(
        &self,
        resolution: Resolution,
        ordinal: Ordinal,
        from_ms: u64,
        to_ms: u64,
        mut visit: impl FnMut(RowHeader, &[u8]) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        if from_ms > to_ms {
            return Ok(());
        }

        let mut next_period = Some(keys::period_start(resolution, from_ms));
        while let Some(start_ms) = next_period.filter(|start_ms| *start_ms <= to_ms) {
            let range = keys::range(resolution, start_ms, ordinal, from_ms, to_ms);
            let mut has_rows = false;
            for_each(&*self.kv, keys::table(resolution), &range, |_, row| {
                has_rows = true;

                // A coarse row may lie anywhere in its slot.
                let header = header_of(row)?;
                if (from_ms..=to_ms).contains(&header.time_ms) {
                    visit(header, row)
                } else {
                    Ok(())
                }
            })?;

            // A confirmed jump of the clocks can leave years of empty periods between two rows.
            next_period = match start_ms.checked_add(keys::period_ms(resolution)) {
                Some(end_ms) if !has_rows && end_ms <= to_ms => {
                    self.first_period_from(resolution, end_ms)?
                }
                end_ms => end_ms,
            };
        }
        Ok(())
    }

    /// Returns the small record `name`, or `None` if it was never saved.
    pub(crate) fn record(&self, name: &str) -> Result<Option<Vec<u8>>, StoreError> {
        self.kv.get(Table::StatisticsMeta, name.as_bytes())
    }

    /// Saves the small record `name`.
    pub(crate) fn save_record(&self, name: &str, value: Vec<u8>) -> Result<(), StoreError> {
        let mut batch = Batch::default();
        batch.put(Table::StatisticsMeta, name, value);
        self.kv.write(batch)
    }

    /// Returns the start of the first period that has rows at `resolution`, among those that begin
    /// at or after `from_ms`.
    fn first_period_from(
        &self,
        resolution: Resolution,
        from_ms: u64,
    ) -> Result<Option<u64>, StoreError> {
        let range = KeyRange { start: from_ms.to_be_bytes().to_vec(), end: None };
        let first = self.kv.scan(keys::table(resolution), &range, Direction::Forward, 1)?;
        let Some((key, _)) = first.first() else { return Ok(None) };
        let (start_ms, _) = keys::parse_row(key).ok_or_else(|| damaged("the key of a row"))?;
        Ok(Some(start_ms))
    }
}

/// Decodes a stored row. Fails with `Corrupt` if it is malformed.
pub(crate) fn decode_row(bytes: &[u8]) -> Result<StoredRow, StoreError> {
    StoredRow::decode(bytes).ok_or_else(|| damaged("a row"))
}

/// Decodes a stored record. Fails with `Corrupt` if it is malformed or from a newer build, because
/// either is cured by a new copy from another master.
pub(crate) fn decode_record<T: Encoded>(bytes: &[u8]) -> Result<T, StoreError> {
    decode(bytes).map_err(|error| damaged(&format!("a record ({error})")))
}

/// Decodes a stored number. Fails with `Corrupt` if it does not have eight bytes.
pub(crate) fn decode_number(bytes: &[u8]) -> Result<u64, StoreError> {
    bytes.try_into().map(u64::from_be_bytes).map_err(|_| damaged("a number"))
}

fn header_of(row: &[u8]) -> Result<RowHeader, StoreError> {
    RowHeader::read(row).ok_or_else(|| damaged("a row"))
}

/// Returns the error for a stored `item` that cannot be decoded.
fn damaged(item: &str) -> StoreError {
    StoreError::Corrupt {
        what: "the database of statistics".into(),
        cause: format!("{item} cannot be decoded"),
    }
}

/// Calls `visit` with the key and the value of each row in `range`, and stops at its first error.
fn for_each(
    kv: &dyn Kv,
    table: Table,
    range: &KeyRange,
    mut visit: impl FnMut(&[u8], &[u8]) -> Result<(), StoreError>,
) -> Result<(), StoreError> {
    let mut result = Ok(());
    kv.visit(table, range, Direction::Forward, &mut |key, value| {
        result = visit(key, value);
        if result.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    result
}

#[cfg(test)]
saltern_formats::fixtures!(saltern_wire::codec, "statistics-host-record" => HostRecord);
