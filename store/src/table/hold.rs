//! The rows of the holds that rollouts have on minions. They share a table with freezes, and their
//! keys have their own tag byte.

use crate::error::StoreError;
use crate::kv::{Direction, Key, KeyRange, Table};
use crate::table::overlay::{Overlay, Read};
use roaring::RoaringBitmap;
use saltern_wire::JobId;
use saltern_wire::codec::Encoded;
use saltern_wire::hold::Hold;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The byte that follows the shard prefix in the row key of a hold.
const KEY_TAG: u8 = b'h';

/// The length of a jid in a row key, in bytes.
const JID_BYTES: usize = 16;

/// The in-memory copy of all holds, by the id of their rollout.
pub(crate) type Holds = BTreeMap<JobId, HoldRow>;

/// A hold and the minions that it covers.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct HoldRow {
    pub(crate) hold: Hold,
    /// The ordinals of the held minions. A stored row has at least one.
    #[serde(with = "saltern_wire::job::bitmap")]
    pub(crate) minions: RoaringBitmap,
}

impl Encoded for HoldRow {
    const KIND: u8 = 206;
}

/// Returns whether `subject`, a row key without its shard prefix, belongs to a hold.
pub(crate) fn is_subject(subject: &[u8]) -> bool {
    matches!(subject, [KEY_TAG, jid @ ..] if jid.len() == JID_BYTES)
}

/// Stores `row` in both the table and `all`, its in-memory copy. A row without minions is deleted
/// from both instead.
pub(crate) fn put(overlay: &mut Overlay, all: &mut Holds, mut row: HoldRow) {
    let rollout = row.hold.rollout;
    if row.minions.is_empty() {
        overlay.delete(Table::Pillar, key(rollout));
        all.remove(&rollout);
        return;
    }

    // A bitmap's encoding depends on its history, and all replicas must write the same bytes.
    row.minions = row.minions.iter().collect();
    overlay.put(Table::Pillar, key(rollout), saltern_wire::encode(&row));
    all.insert(rollout, row);
}

/// Loads all holds.
///
/// Fails if a row cannot be read or decoded.
pub(crate) fn all(read: &impl Read) -> Result<Holds, StoreError> {
    let range = KeyRange::prefix(super::key(&[&[KEY_TAG]]));
    let mut all = Holds::new();
    for (row_key, row) in read.scan(Table::Pillar, &range, Direction::Forward, usize::MAX)? {
        let row: HoldRow = super::decode(Table::Pillar, &row_key, &row)?;
        all.insert(row.hold.rollout, row);
    }
    Ok(all)
}

fn key(rollout: JobId) -> Key {
    super::key(&[&[KEY_TAG], &rollout.to_bytes()])
}

#[cfg(test)]
saltern_formats::fixtures!(saltern_wire::codec, "store-hold-row" => HoldRow);
