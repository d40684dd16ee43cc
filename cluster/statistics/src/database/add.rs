//! Decides whether a row is stored, and stores it.
//!
//! Rows from minions and from other masters take the same path, in any order. A row may arrive
//! several times, and two masters may have shifted it to slightly different times. So a repeated
//! row is recognized by its time on the minion's clock, among the rows near it.
//!
//! The same neighbours limit what a hostile minion can store: rows have a minimum distance, and
//! only a few schemas.

use super::{Database, HostRecord, IndexedHost, feed, header_of, keys, schemas};
use crate::cutoffs::Cutoffs;
use crate::feed::FeedPosition;
use crate::row::{Resolution, RowHeader, StoredRow};
use crate::status::Refusal;
use saltern_store::StoreError;
use saltern_store::kv::{Batch, Table};
use saltern_wire::codec::encode;
use saltern_wire::limits::SCHEMA_CHANGE_INTERVAL_MS_MIN;
use saltern_wire::statistics::{CollectorProblem, Schema};
use saltern_wire::{MasterId, MinionId, Ordinal, cast};
use std::collections::BTreeSet;

/// The distance within which rows are neighbours, in milliseconds.
const NEIGHBOUR_DISTANCE_MS_MAX: u64 = SCHEMA_CHANGE_INTERVAL_MS_MIN;

/// The minimum distance between two rows of a host, in milliseconds. A minion leaves five seconds,
/// and a delay in the network can shorten that.
const ROW_DISTANCE_MS_MIN: u64 = 2_000;

/// The maximum number of schemas among neighbouring rows. A running minion has at most three, but
/// each restart may bring another, as when an operator tries out plugins.
const NEIGHBOUR_SCHEMAS_MAX: usize = 6;

/// How far a row from another master may be ahead of this master's time, in milliseconds. Masters
/// that are cut off from the majority use their own clocks.
const AHEAD_MS_MAX: u64 = 60_000;

/// A row that is offered to the database.
pub(crate) struct NewRow<'a> {
    pub(crate) ordinal: Ordinal,
    pub(crate) minion: &'a MinionId,
    pub(crate) row: &'a StoredRow,
    /// The row's validated schema. It is needed only if it is not stored yet.
    pub(crate) schema: Option<&'a Schema>,
    /// The host's interval, which is kept if this is its newest row.
    pub(crate) interval_ms: u64,
    /// The host's problems, which are kept if this is its newest row.
    pub(crate) problems: &'a [CollectorProblem],
    pub(crate) arrival: Arrival,
}

/// The way by which a row has come, which determines its entry in the feed.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Arrival {
    /// From a minion of this master, whose id is given.
    Minion(MasterId),
    /// From another master's feed. The row first arrived at this position of this master's feed.
    Feed(MasterId, FeedPosition),
    /// From a copy of another master's history. The row gets no entry.
    Copy,
}

/// The result of offering a row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Added {
    Stored,
    /// The row was stored before.
    Repeated,
    Refused(Refusal),
}

impl Database {
    /// Stores `new` at each resolution that keeps it, unless it is repeated or refused.
    pub(crate) fn add(
        &self,
        new: &NewRow<'_>,
        now_ms: u64,
        cutoffs: Cutoffs,
    ) -> Result<Added, StoreError> {
        let writer = self.writer.lock();
        let NewRow { ordinal, minion, row, .. } = *new;

        let future_ms = now_ms.saturating_add(AHEAD_MS_MAX);
        if row.time_ms > future_ms {
            return Ok(Added::Refused(Refusal::Future));
        }
        if row.time_ms < cutoffs.oldest_ms(Resolution::Coarse).max(writer.evicted_before_ms) {
            return Ok(Added::Refused(Refusal::TooOld));
        }

        let mut batch = Batch::default();
        let usage = match (self.usage(row.schema)?, new.schema) {
            (Some(usage), _) => usage,
            (None, Some(schema)) => schemas::put(&mut batch, row.schema, schema),
            (None, None) => return Ok(Added::Refused(Refusal::Invalid)),
        };
        if usage.series != row.values.len() {
            return Ok(Added::Refused(Refusal::Invalid));
        }

        // A minion never inherits the rows of another minion that had its ordinal.
        let mut host = self.indexed_host(ordinal);
        if host.take_if(|host| host.minion != *minion).is_some() {
            self.delete_host_locked(ordinal, now_ms)?;
        }
        let newest_ms = host.as_ref().map(|host| host.time_ms);
        let sampled_ms_max = host.as_ref().map_or(0, |host| host.sampled_ms_max);

        // Nearly every row continues its host's history, and needs no look at its neighbours.
        let is_fine = row.time_ms >= cutoffs.oldest_ms(Resolution::Fine);
        let is_next = host.as_ref().is_none_or(|newest| {
            row.sampled_ms > sampled_ms_max
                && row.time_ms >= newest.time_ms.saturating_add(ROW_DISTANCE_MS_MIN)
                && row.schema == newest.schema
        });
        if is_fine && !is_next {
            let verdict = judge(row, &self.neighbours(ordinal, row.time_ms)?);
            if verdict != Added::Stored {
                return Ok(verdict);
            }
        }

        // A row may lie in the future if the clock has been set back. It does not stay the newest.
        let is_newest =
            newest_ms.is_none_or(|newest_ms| row.time_ms > newest_ms || newest_ms > future_ms);
        let is_coarse = self.is_earliest_in_slot(ordinal, row.time_ms, newest_ms)?;
        if !(is_fine || is_coarse || is_newest) {
            return Ok(Added::Repeated);
        }

        // Write the row, and keep its schema for as long.
        let encoded = row.encode();
        let mut needed_until_ms = row.time_ms;
        for (resolution, is_kept) in [(Resolution::Fine, is_fine), (Resolution::Coarse, is_coarse)]
        {
            if is_kept {
                let key = keys::row(resolution, ordinal, row.time_ms);
                batch.put(keys::table(resolution), key, encoded.clone());
                needed_until_ms = row.time_ms.saturating_add(cast::millis(resolution.retention()));
            }
        }
        let usage = schemas::extend(&mut batch, row.schema, usage, row.time_ms, needed_until_ms);

        let sampled_ms_max = sampled_ms_max.max(row.sampled_ms);
        let kept_record = if is_newest { None } else { self.host(ordinal)? };
        let record = match kept_record {
            Some(record) => HostRecord { sampled_ms_max, ..record },
            None => HostRecord {
                minion: minion.clone(),
                row: encoded,
                interval_ms: new.interval_ms,
                problems: new.problems.to_vec(),
                sampled_ms_max,
            },
        };
        batch.put(Table::StatisticsHosts, keys::host(ordinal), encode(&record));
        let indexed = IndexedHost::of(record)?;

        let position = self.positions.next();
        let is_listed = is_fine && feed::put(&mut batch, position, new);
        self.kv.write(batch)?;

        self.usages.insert(row.schema, usage);
        self.hosts.write().insert(ordinal, indexed);
        if is_listed {
            self.positions.advance(position);
        }
        Ok(Added::Stored)
    }

    /// Returns the headers of the fine rows of the host `ordinal` that are near `time_ms`.
    fn neighbours(&self, ordinal: Ordinal, time_ms: u64) -> Result<Vec<RowHeader>, StoreError> {
        let from_ms = time_ms.saturating_sub(NEIGHBOUR_DISTANCE_MS_MAX);
        let to_ms = time_ms.saturating_add(NEIGHBOUR_DISTANCE_MS_MAX);

        let mut neighbours = Vec::new();
        self.for_each_row(Resolution::Fine, ordinal, from_ms, to_ms, |header, _| {
            neighbours.push(header);
            Ok(())
        })?;
        Ok(neighbours)
    }

    /// Returns whether the host `ordinal` has no row at or before `time_ms` in the same coarse
    /// slot. Keeping the earliest row makes all masters agree, in whatever order the rows arrive.
    fn is_earliest_in_slot(
        &self,
        ordinal: Ordinal,
        time_ms: u64,
        newest_ms: Option<u64>,
    ) -> Result<bool, StoreError> {
        let slot = keys::slot(Resolution::Coarse, time_ms);
        if newest_ms.is_some_and(|newest_ms| (slot..=time_ms).contains(&newest_ms)) {
            return Ok(false);
        }

        let key = keys::row(Resolution::Coarse, ordinal, time_ms);
        match self.kv.get(Table::StatisticsCoarse, &key)? {
            Some(stored) => Ok(time_ms < header_of(&stored)?.time_ms),
            None => Ok(true),
        }
    }
}

/// Decides whether `row` may be stored among its `neighbours`.
fn judge(row: &StoredRow, neighbours: &[RowHeader]) -> Added {
    if neighbours.iter().any(|other| other.sampled_ms == row.sampled_ms) {
        return Added::Repeated;
    }
    if neighbours.iter().any(|other| other.time_ms.abs_diff(row.time_ms) < ROW_DISTANCE_MS_MIN) {
        return Added::Refused(Refusal::TooFrequent);
    }

    let schemas: BTreeSet<_> = neighbours.iter().map(|other| other.schema).collect();
    if !schemas.contains(&row.schema) && schemas.len() >= NEIGHBOUR_SCHEMAS_MAX {
        return Added::Refused(Refusal::TooManySchemas);
    }
    Added::Stored
}
