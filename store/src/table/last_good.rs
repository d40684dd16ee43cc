//! The rows with the last good revisions of each host (ADR 127).
//!
//! They share the table of facts, where their keys are one byte longer than those of the grains. A
//! row has the record kind 236. It is deleted together with its minion's key, when the minion is
//! reinstalled, and when the host switches between its native and its stock minion.
//!
//! A bad row counts as absent, so that the minion's next report replaces it.

use crate::error::StoreError;
use crate::kv::{Key, Table};
use crate::table::overlay::{Overlay, Read};
use roaring::RoaringBitmap;
use saltern_wire::Ordinal;
use saltern_wire::codec::Encoded;
use saltern_wire::files::{Environment, ObjectId, TreeKind};
use saltern_wire::last_good::{GoodRun, LastGood};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The byte that follows the ordinal in a row's key.
const SUFFIX: u8 = b'v';

/// The record of one host. The default stands for a host without a row.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct LastGoodRow {
    /// The index of the log entry that wrote the row.
    pub(crate) version: u64,
    pub(crate) record: LastGood,
}

impl Encoded for LastGoodRow {
    const KIND: u8 = 236;
}

/// The ordinals of the hosts whose rows name each revision. No set is empty.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct HostsByRevision(BTreeMap<(TreeKind, Environment, ObjectId), RoaringBitmap>);

impl HostsByRevision {
    /// Reads the rows of the minions `ordinals`. Fails if the table cannot be read.
    pub(crate) fn load(
        read: &impl Read,
        ordinals: impl Iterator<Item = Ordinal>,
    ) -> Result<Self, StoreError> {
        let mut hosts = Self::default();
        for ordinal in ordinals {
            hosts.add(ordinal, &get(read, ordinal)?.record);
        }
        Ok(hosts)
    }

    /// Returns the hosts that are on `commit` of an environment, or `None` if there are none.
    pub(crate) fn get(
        &self,
        tree: TreeKind,
        environment: &Environment,
        commit: ObjectId,
    ) -> Option<&RoaringBitmap> {
        self.0.get(&(tree, environment.clone(), commit))
    }

    fn add(&mut self, ordinal: Ordinal, record: &LastGood) {
        for (tree, environment, commit) in record.runs.iter().flat_map(GoodRun::commits) {
            self.0.entry((tree, environment.clone(), commit)).or_default().insert(ordinal.0);
        }
    }

    fn remove(&mut self, ordinal: Ordinal) {
        self.0.retain(|_, hosts| {
            hosts.remove(ordinal.0);
            !hosts.is_empty()
        });
    }
}

/// Returns whether `subject`, a key of the table of facts, belongs to one of these rows.
pub(crate) fn is_subject(subject: &[u8]) -> bool {
    matches!(subject, [_, _, _, _, SUFFIX])
}

fn key(ordinal: Ordinal) -> Key {
    super::key(&[&ordinal.0.to_be_bytes(), &[SUFFIX]])
}

/// Returns the row of the minion `ordinal`. Fails if the table cannot be read.
pub(crate) fn get(read: &impl Read, ordinal: Ordinal) -> Result<LastGoodRow, StoreError> {
    let row = super::get::<LastGoodRow>(read, Table::Facts, &key(ordinal));
    Ok(super::absent_if_bad(row)?.unwrap_or_default())
}

/// Stores the row of the minion `ordinal`, and updates `hosts`.
pub(crate) fn put(
    overlay: &mut Overlay,
    hosts: &mut HostsByRevision,
    ordinal: Ordinal,
    row: &LastGoodRow,
) {
    overlay.put(Table::Facts, key(ordinal), saltern_wire::encode(row));
    hosts.remove(ordinal);
    hosts.add(ordinal, &row.record);
}

/// Deletes the row of the minion `ordinal`, if it has one, and updates `hosts`.
///
/// Fails if the table cannot be read.
pub(crate) fn delete(
    overlay: &mut Overlay,
    hosts: &mut HostsByRevision,
    ordinal: Ordinal,
) -> Result<(), StoreError> {
    if overlay.get(Table::Facts, &key(ordinal))?.is_some() {
        overlay.delete(Table::Facts, key(ordinal));
        hosts.remove(ordinal);
    }
    Ok(())
}

#[cfg(test)]
saltern_formats::fixtures!(saltern_wire::codec, "store-last-good-row" => LastGoodRow);
