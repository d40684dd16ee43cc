//! The rows that map ordinals to minion ids. They are never deleted, because returns refer to
//! minions by ordinal and outlive the minions' keys.

use crate::error::StoreError;
use crate::kv::{Direction, KeyRange, Table};
use crate::table::overlay::{Overlay, Read};
use saltern_wire::codec::Encoded;
use saltern_wire::{LogicalTime, MinionId, Ordinal};
use serde::{Deserialize, Serialize};

/// The minion to which an ordinal (a permanent numeric id) was assigned.
#[derive(Serialize, Deserialize)]
pub(crate) struct MinionRow {
    pub(crate) minion: MinionId,
    /// The logical time at which the ordinal was assigned.
    pub(crate) assigned: LogicalTime,
}

impl Encoded for MinionRow {
    const KIND: u8 = 75;
}

pub(crate) fn put(overlay: &mut Overlay, ordinal: Ordinal, row: &MinionRow) {
    overlay.put(Table::Minions, super::key(&[&ordinal.0.to_be_bytes()]), saltern_wire::encode(row));
}

/// Returns every minion ordinal (numeric id) that was ever assigned with its minion id, in
/// ascending order.
///
/// Fails if a row cannot be read or decoded.
pub(crate) fn all(read: &impl Read) -> Result<Vec<(Ordinal, MinionId)>, StoreError> {
    let rows = read.scan(Table::Minions, &KeyRange::all(), Direction::Forward, usize::MAX)?;
    let parse = |(key, row): &(Vec<u8>, Vec<u8>)| {
        let number = super::subject(key).try_into().map_err(|_| super::bad_key(Table::Minions))?;
        let row: MinionRow = super::decode(Table::Minions, key, row)?;
        Ok((Ordinal(u32::from_be_bytes(number)), row.minion))
    };
    rows.iter().map(parse).collect()
}

#[cfg(test)]
saltern_formats::fixtures!(saltern_wire::codec, "store-minion-row" => MinionRow);
