//! What minions say about themselves: grains, version, incarnation. By ordinal, so that a minion
//! that enrols anew starts empty.

use crate::error::StoreError;
use crate::kv::{Key, Table};
use crate::table::grain_history::GrainHistory;
use crate::table::overlay::{Overlay, Read};
use saltern_wire::codec::Encoded;
use saltern_wire::{LogicalTime, Map, Ordinal};
use serde::{Deserialize, Serialize};

/// One minion's last report.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct FactsRow {
    pub(crate) incarnation: u64,
    /// When this incarnation was first heard of; for the first one, when the key was accepted.
    pub(crate) enrolled: LogicalTime,
    pub(crate) reported: LogicalTime,
    pub(crate) version: String,
    pub(crate) facts: Map,
    /// `None` if this is the incarnation's first report of grains.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) history: Option<GrainHistory>,
}

impl FactsRow {
    /// Returns what is known of the grains before this report.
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

pub(crate) fn get(read: &impl Read, ordinal: Ordinal) -> Result<Option<FactsRow>, StoreError> {
    super::get(read, Table::Facts, &key(ordinal))
}

pub(crate) fn put(over: &mut Overlay, ordinal: Ordinal, row: &FactsRow) {
    over.put(Table::Facts, key(ordinal), saltern_wire::encode(row));
}

pub(crate) fn delete(over: &mut Overlay, ordinal: Ordinal) {
    over.delete(Table::Facts, key(ordinal));
}
