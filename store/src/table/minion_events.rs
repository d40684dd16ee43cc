//! The rows that record how far each minion's events have been published.
//!
//! They share the table of facts, where their keys are one byte longer than those of the grains. A
//! row has the record kind 146, and is deleted together with its minion's key.

use crate::error::StoreError;
use crate::kv::{Key, Table};
use crate::table::overlay::{Overlay, Read};
use saltern_wire::codec::Encoded;
use saltern_wire::{LogicalTime, MasterId, Ordinal};
use serde::{Deserialize, Serialize};

/// The byte that follows the ordinal in a row's key.
const SUFFIX: u8 = b'e';

/// The cluster's knowledge of one minion as a sender of events.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SenderRow {
    /// The highest number among the minion's events.
    pub(crate) last_number: u64,
    /// The time at which the minion last exceeded its rate limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) throttled: Option<LogicalTime>,
    /// The latest processes of a stock minion whose start events were published, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) started: Vec<u64>,
    /// The requests of a stock minion of which more copies may arrive, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) requests: Vec<PublishedRequest>,
}

/// A request of a stock minion whose events were published.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PublishedRequest {
    /// The hash of the events.
    pub(crate) digest: u64,
    /// The time of the latest copy.
    pub(crate) time: LogicalTime,
    /// The master and the number of each copy so far.
    pub(crate) copies: Vec<(MasterId, u32)>,
}

impl Encoded for SenderRow {
    const KIND: u8 = 146;
}

/// Returns whether `subject`, a key of the table of facts, belongs to a [`SenderRow`].
pub(crate) fn is_subject(subject: &[u8]) -> bool {
    matches!(subject, [_, _, _, _, SUFFIX])
}

fn key(ordinal: Ordinal) -> Key {
    super::key(&[&ordinal.0.to_be_bytes(), &[SUFFIX]])
}

/// Returns the row of the minion numbered `ordinal`, or the default if it has sent no event.
///
/// Fails if the row cannot be read or decoded.
pub(crate) fn get(read: &impl Read, ordinal: Ordinal) -> Result<SenderRow, StoreError> {
    // Without the row, an event may be published twice. That is better than to lose all of them.
    let row = super::absent_if_bad(super::get(read, Table::Facts, &key(ordinal)))?;
    Ok(row.unwrap_or_default())
}

pub(crate) fn put(overlay: &mut Overlay, ordinal: Ordinal, row: &SenderRow) {
    overlay.put(Table::Facts, key(ordinal), saltern_wire::encode(row));
}

pub(crate) fn delete(overlay: &mut Overlay, ordinal: Ordinal) {
    overlay.delete(Table::Facts, key(ordinal));
}

#[cfg(test)]
saltern_formats::fixtures!(saltern_wire::codec, "store-sender-row" => SenderRow);
