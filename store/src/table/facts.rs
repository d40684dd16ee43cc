//! The rows of minion facts, which are the grains, version and incarnation that a minion reports.
//!
//! The rows are keyed by ordinal instead of minion id, so a minion that enrols again with a new key
//! starts without facts.

use crate::error::StoreError;
use crate::grains::OpaqueGrains;
use crate::kv::{Key, Table};
use crate::table::grain_history::GrainHistory;
use crate::table::overlay::{Overlay, Read};
use saltern_wire::codec::Encoded;
use saltern_wire::{LogicalTime, Ordinal};
use serde::{Deserialize, Serialize};

/// The most recent grains, version and incarnation (a random id of the installation) that a minion
/// has reported.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct FactsRow {
    /// The random number that identifies the minion's installation.
    pub(crate) incarnation: u64,
    /// The time at which this installation of the minion was first reported. For the minion's first
    /// installation, this is the time at which its key was accepted.
    pub(crate) enrolled: LogicalTime,
    pub(crate) reported: LogicalTime,
    pub(crate) version: String,
    /// The minion's grains.
    pub(crate) facts: OpaqueGrains,
    /// The recent changes to the grains. `None` if this is the first report of grains since the
    /// minion was installed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) history: Option<GrainHistory>,
}

impl FactsRow {
    /// Returns the history of the grains up to this report. Without a stored history, the grains
    /// count as unchanged since this report.
    pub(crate) fn history(&self) -> GrainHistory {
        self.history.clone().unwrap_or_else(|| GrainHistory::unchanged_since(self.reported))
    }
}

impl Encoded for FactsRow {
    const KIND: u8 = 62;
}

fn key(ordinal: Ordinal) -> Key {
    super::key(&[&ordinal.0.to_be_bytes()])
}

/// Returns the grains and version of the minion numbered `ordinal`, or `None` if it has not
/// reported any.
///
/// Fails if the row cannot be read or decoded.
pub(crate) fn get(read: &impl Read, ordinal: Ordinal) -> Result<Option<FactsRow>, StoreError> {
    super::get(read, Table::Facts, &key(ordinal))
}

/// Returns the row of the minion numbered `ordinal` without decoding it.
///
/// Fails if the row cannot be read.
pub(crate) fn get_encoded(
    read: &impl Read,
    ordinal: Ordinal,
) -> Result<Option<Vec<u8>>, StoreError> {
    read.get(Table::Facts, &key(ordinal))
}

pub(crate) fn put(overlay: &mut Overlay, ordinal: Ordinal, row: &FactsRow) {
    overlay.put(Table::Facts, key(ordinal), saltern_wire::encode(row));
}

pub(crate) fn delete(overlay: &mut Overlay, ordinal: Ordinal) {
    overlay.delete(Table::Facts, key(ordinal));
}

#[cfg(test)]
saltern_formats::fixtures!(saltern_wire::codec, "store-facts-row" => FactsRow);
