//! The rows of freezes. They share a table with the labels of minions, and their keys have their
//! own tag byte.

use crate::error::StoreError;
use crate::kv::{Direction, Key, KeyRange, Table};
use crate::table::overlay::{Overlay, Read};
use roaring::RoaringBitmap;
use saltern_model::access::Actor;
use saltern_model::freeze::FreezeScope;
use saltern_wire::JobId;
use saltern_wire::codec::Encoded;
use saltern_wire::files::{Environment, TreeKind};
use saltern_wire::freeze::{Blocks, Freeze};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The byte that follows the shard prefix in the row key of a freeze.
const KEY_TAG: u8 = b'f';

/// The in-memory copy of all freezes, by id, and so from the oldest to the newest.
pub(crate) type Freezes = BTreeMap<u64, FreezeRow>;

/// A freeze and its scope.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct FreezeRow {
    pub(crate) freeze: Freeze,
    pub(crate) scope: FreezeScope,
    /// The ordinals of the frozen minions. A stored row has some exactly if its scope is `Minions`.
    #[serde(with = "saltern_wire::job::bitmap")]
    pub(crate) minions: RoaringBitmap,
    /// The operator who last froze or rolled back the environment, and whose permissions decide
    /// which late work is paused. `None` for other scopes, and if a master has done it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) actor: Option<Actor>,
}

impl Encoded for FreezeRow {
    const KIND: u8 = 116;
}

/// Returns whether `subject`, a row key without its shard prefix, belongs to a freeze.
pub(crate) fn is_subject(subject: &[u8]) -> bool {
    matches!(subject, [KEY_TAG, id @ ..] if id.len() == size_of::<u64>())
}

/// Stores `row` in both the table and `all`, its in-memory copy. A freeze that has lost its last
/// minion is deleted instead.
pub(crate) fn put(overlay: &mut Overlay, all: &mut Freezes, row: FreezeRow) {
    let id = row.freeze.id;
    if row.scope == FreezeScope::Minions && row.minions.is_empty() {
        delete(overlay, all, id);
        return;
    }

    overlay.put(Table::Pillar, key(id), saltern_wire::encode(&row));
    all.insert(id, row);
}

/// Deletes the freeze `id` from both the table and `all`, its in-memory copy.
pub(crate) fn delete(overlay: &mut Overlay, all: &mut Freezes, id: u64) {
    overlay.delete(Table::Pillar, key(id));
    all.remove(&id);
}

/// Returns the freeze that a restore or a recovery has put on the cluster, if it still stands.
pub(crate) fn of_cluster(all: &Freezes) -> Option<&FreezeRow> {
    all.values().find(|row| row.scope == FreezeScope::Cluster)
}

/// Returns the freeze of the environment `name` of `tree`, if it has one.
pub(crate) fn of_environment<'a>(
    all: &'a Freezes,
    tree: TreeKind,
    name: &Environment,
) -> Option<&'a FreezeRow> {
    let scope = FreezeScope::Environment { tree, name: name.clone() };
    all.values().find(|row| row.scope == scope)
}

/// Returns the freeze that the rollout `id` owns, if it has one.
pub(crate) fn of_rollout(all: &Freezes, id: JobId) -> Option<&FreezeRow> {
    all.values().find(|row| row.freeze.owner.rollout() == Some(id))
}

/// Returns the minions that are listed in the freezes with this value of `blocks`.
pub(crate) fn minions(all: &Freezes, blocks: Blocks) -> RoaringBitmap {
    let rows = all.values().filter(|row| row.freeze.blocks == blocks);
    rows.fold(RoaringBitmap::new(), |union, row| union | &row.minions)
}

/// Loads all freezes.
///
/// Fails if a row cannot be read or decoded.
pub(crate) fn all(read: &impl Read) -> Result<Freezes, StoreError> {
    let range = KeyRange::prefix(super::key(&[&[KEY_TAG]]));
    let mut all = Freezes::new();
    for (row_key, row) in read.scan(Table::Pillar, &range, Direction::Forward, usize::MAX)? {
        let row: FreezeRow = super::decode(Table::Pillar, &row_key, &row)?;
        all.insert(row.freeze.id, row);
    }
    Ok(all)
}

fn key(id: u64) -> Key {
    super::key(&[&[KEY_TAG], &id.to_be_bytes()])
}

#[cfg(test)]
saltern_formats::fixtures!(saltern_wire::codec, "store-freeze-row" => FreezeRow);
