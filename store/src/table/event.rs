//! The rows of events. Each log entry that has events has one row, under its log index.
//!
//! A row names jobs and returns instead of copying them, because they never change. It has a copy
//! of everything that can change later. A row's value begins with a [`Header`] of fixed size, so
//! that retention and searches by time need not decode it.

use super::meta;
use crate::error::StoreError;
use crate::kv::{Direction, Key, KeyRange, Table};
use crate::table::overlay::{Overlay, Read};
use saltern_model::event::SentEvent;
use saltern_wire::codec::Encoded;
use saltern_wire::crypto::PublicKey;
use saltern_wire::event::{Cause, Cursor};
use saltern_wire::{JobId, LogicalTime, MinionId, Ordinal};
use serde::{Deserialize, Serialize};
use std::ops::ControlFlow;

/// The estimated space that a row takes in addition to its value, in bytes.
const ROW_OVERHEAD: u64 = 32;

/// One event of a row. Nearly every log entry has a row, so the serialized names are short, and the
/// tags and the data of frequent events are only built when they are read.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) enum StoredEvent {
    /// The job was opened.
    #[serde(rename = "n")]
    Opened(#[serde(with = "jid_bytes")] JobId),
    /// The minion's return for the job was recorded.
    #[serde(rename = "r")]
    Returned(#[serde(with = "jid_bytes")] JobId, Ordinal),
    /// The job has ended.
    #[serde(rename = "d")]
    Done(#[serde(with = "jid_bytes")] JobId),
    /// The minion refused the job. The refusal is copied, because a result can replace it.
    #[serde(rename = "x")]
    Refused(Box<crate::returns::OpaqueReturn>),
    /// Any other event about the job. It has the job's cause.
    #[serde(rename = "j")]
    OfJob(#[serde(with = "jid_bytes")] JobId, Box<SentEvent>),
    /// The minion's grains or labels have changed.
    #[serde(rename = "g")]
    Refreshed(MinionId),
    /// The minion's mine values for these functions have changed.
    #[serde(rename = "m")]
    Mine(MinionId, Vec<String>),
    /// A minion's key has changed.
    #[serde(rename = "k")]
    Key(Box<KeyEvent>),
    /// These cluster settings have changed.
    #[serde(rename = "c")]
    Settings(saltern_model::settings::ChangedSettings),
    /// An event that is stored in full.
    #[serde(rename = "e")]
    Full(Box<SentEvent>),
}

/// An event about a minion's key. One log entry can have thousands of them.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct KeyEvent {
    /// Whether the tag is `salt/auth`. Otherwise it is `salt/key`.
    pub(crate) auth: bool,
    /// Salt's word for the change, such as `accept`.
    pub(crate) act: String,
    pub(crate) id: MinionId,
    pub(crate) key: PublicKey,
    /// The operator or the policy that decided.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) user: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) cause: Option<Cause>,
}

/// The events of one log entry, in order. A stored row has at least one.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct EventsRow(pub(crate) Vec<StoredEvent>);

impl Encoded for EventsRow {
    const KIND: u8 = 140;
}

/// The first 16 bytes of a row. Both fields rise from each row to the next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Header {
    /// The time of the log entry.
    pub(crate) time: LogicalTime,
    /// The total size of all rows that were ever written, including this one, in bytes.
    pub(crate) written: u64,
}

/// The record of the events that retention has deleted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PurgedEvents {
    /// The id of the newest deleted event, or `0.0` if none was deleted.
    pub(crate) last: Cursor,
    /// The total size of the deleted rows, in bytes.
    pub(crate) bytes: u64,
}

impl Encoded for PurgedEvents {
    const KIND: u8 = 141;
}

/// The bounds of the stored events, which the index holds in memory.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct EventBounds {
    pub(crate) purged: PurgedEvents,
    /// The index of the newest log entry that had events, even if they were deleted since.
    pub(crate) newest: u64,
    /// The total size of all rows that were ever written, in bytes.
    pub(crate) written: u64,
}

impl EventBounds {
    /// Reads the bounds from the tables.
    ///
    /// Fails if a row cannot be read or decoded.
    pub(crate) fn load(read: &impl Read) -> Result<Self, StoreError> {
        let purged = meta::purged_events(read)?;
        let last = first_header(read, &span(purged.last.revision, u64::MAX), Direction::Backward)?;
        Ok(match last {
            Some((newest, header)) => Self { purged, newest, written: header.written },
            None => Self { purged, newest: purged.last.revision, written: purged.bytes },
        })
    }

    /// Returns the size of the stored rows, in bytes.
    pub(crate) fn stored_bytes(&self) -> u64 {
        self.written.saturating_sub(self.purged.bytes)
    }
}

/// Stores the events of the log entry `log_index`, and extends `bounds`.
pub(crate) fn put(
    overlay: &mut Overlay,
    bounds: &mut EventBounds,
    log_index: u64,
    time: LogicalTime,
    row: &EventsRow,
) {
    let body = saltern_wire::encode(row);
    bounds.newest = log_index;
    bounds.written += body.len() as u64 + ROW_OVERHEAD;

    let time = time.unix_micros().to_be_bytes();
    let written = bounds.written.to_be_bytes();
    overlay.put(Table::Events, key(log_index), [time.as_slice(), &written, &body].concat());
}

/// Returns the row of the log entry `log_index`, or `None` if it has none.
///
/// Fails if the row cannot be read or decoded.
pub(crate) fn get(
    read: &impl Read,
    log_index: u64,
) -> Result<Option<(Header, EventsRow)>, StoreError> {
    read.get(Table::Events, &key(log_index))?
        .map(|value| parse(&key(log_index), &value))
        .transpose()
}

/// Deletes the rows up to and including that of the log entry `last`, and updates `bounds`.
///
/// Fails if that row is missing or has no header.
pub(crate) fn purge_upto(
    overlay: &mut Overlay,
    bounds: &mut EventBounds,
    last: u64,
) -> Result<(), StoreError> {
    let row_key = key(last);
    let value = overlay.get(Table::Events, &row_key)?;
    let value = value.ok_or_else(|| super::bad_row(Table::Events, &row_key, "it is missing"))?;
    let (header, _) = split_header(&row_key, &value)?;
    overlay.delete_range(Table::Events, span(bounds.purged.last.revision, last));

    // A bad row expires like any other, although the number of its events is unknown.
    let position = parse(&row_key, &value).map_or(u32::MAX, |(_, row)| {
        saltern_wire::cast::saturating::<u32>(row.0.len().saturating_sub(1))
    });
    bounds.purged =
        PurgedEvents { last: Cursor { revision: last, position }, bytes: header.written };
    meta::put_purged_events(overlay, &bounds.purged);
    Ok(())
}

/// Returns the log index of the newest row whose header satisfies `is_old`, or `None` if no row
/// does. If `is_old` holds for a row, it must also hold for all earlier rows.
///
/// This is a binary search, so it reads few rows however many there are. Fails if a row cannot be
/// read.
pub(crate) fn last_matching(
    read: &impl Read,
    bounds: &EventBounds,
    is_old: impl Fn(Header) -> bool,
) -> Result<Option<u64>, StoreError> {
    let mut found = None;
    let mut low = bounds.purged.last.revision;
    let mut high = bounds.newest;

    // The first probe is the oldest row, which usually ends the search.
    let mut middle = low;
    while low <= high {
        match first_header(read, &span(middle, high), Direction::Forward)? {
            Some((log_index, header)) if is_old(header) => {
                found = Some(log_index);
                low = log_index + 1;
            }
            Some(_) | None if middle == low => break,
            Some(_) | None => high = middle - 1,
        }
        middle = low.midpoint(high).max(low);
    }
    Ok(found)
}

/// Returns the log index and the header of the first row of `span` in the order `direction`. Skips
/// bad rows that have no header.
///
/// Fails if the table cannot be read.
pub(crate) fn first_header(
    read: &impl Read,
    span: &KeyRange,
    direction: Direction,
) -> Result<Option<(u64, Header)>, StoreError> {
    let mut first = None;
    read.visit(Table::Events, span, direction, &mut |key, value| {
        let header = split_header(key, value).ok().map(|(header, _)| header);
        first = log_index_of(key).ok().zip(header);
        if first.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    })?;
    Ok(first)
}

/// Returns the range of row keys for the log entries `first` to `last` inclusive.
pub(crate) fn span(first: u64, last: u64) -> KeyRange {
    KeyRange::between(key(first), [&*key(last), &[0]].concat())
}

/// Returns the log index in a row key. Fails if the key is malformed.
pub(crate) fn log_index_of(key: &[u8]) -> Result<u64, StoreError> {
    let bytes = super::subject(key).try_into().map_err(|_| super::bad_key(Table::Events))?;
    Ok(u64::from_be_bytes(bytes))
}

/// Decodes the value of the row `row_key`. Fails if it is malformed or a newer build wrote it.
pub(crate) fn parse(row_key: &[u8], value: &[u8]) -> Result<(Header, EventsRow), StoreError> {
    let (header, body) = split_header(row_key, value)?;
    Ok((header, super::decode(Table::Events, row_key, body)?))
}

fn split_header<'a>(row_key: &[u8], value: &'a [u8]) -> Result<(Header, &'a [u8]), StoreError> {
    let too_short = || super::bad_row(Table::Events, row_key, "it is too short");
    let (time, rest) = value.split_first_chunk::<8>().ok_or_else(too_short)?;
    let (written, body) = rest.split_first_chunk::<8>().ok_or_else(too_short)?;

    let time = LogicalTime::from_unix_micros(u64::from_be_bytes(*time));
    Ok((Header { time, written: u64::from_be_bytes(*written) }, body))
}

fn key(log_index: u64) -> Key {
    super::key(&[&log_index.to_be_bytes()])
}

/// Encodes a jid as its 16 bytes, which is faster than formatting its digits.
mod jid_bytes {
    use saltern_wire::JobId;
    use serde::{Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(jid: &JobId, out: S) -> Result<S::Ok, S::Error> {
        out.serialize_bytes(&jid.to_bytes())
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(input: D) -> Result<JobId, D::Error> {
        let bytes: [u8; 16] = serde_bytes::deserialize(input)?;
        JobId::from_bytes(bytes).map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
saltern_formats::fixtures!(
    saltern_wire::codec,
    "store-events-row" => EventsRow,
    "store-purged-events" => PurgedEvents,
);
