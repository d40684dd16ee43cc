//! How far this master has come with each other master, and the rules by which that changes.
//!
//! The progress is stored with the rows. A new or replaced database has none, and so starts a copy.

use crate::database::{Database, decode_record};
use saltern_consensus::mesh::statistics::CopyPosition;
use saltern_store::StoreError;
use saltern_wire::MasterId;
use saltern_wire::codec::{Encoded, encode};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The name of the record that holds the progress.
const PROGRESS_RECORD: &str = "replication";

/// The progress of this master with all other masters.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Progress {
    /// Whether this database has had the cluster's whole history at some time.
    pub(super) is_seeded: bool,
    /// The position in each master's feed up to which this master has the rows.
    pub(super) cursors: BTreeMap<MasterId, u64>,
    /// The copies that are not finished, by the master whose history is copied.
    pub(super) copies: BTreeMap<MasterId, PendingCopy>,
}

impl Encoded for Progress {
    const KIND: u8 = 231;
}

/// An unfinished copy of one master's history.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PendingCopy {
    pub(super) position: CopyPosition,
    /// Whether that master has been seeded for every page so far, so that one copy is enough.
    pub(super) is_from_seeded: bool,
}

impl Progress {
    pub(super) fn load(database: &Database) -> Result<Self, StoreError> {
        let value = database.record(PROGRESS_RECORD)?;
        value.map_or_else(|| Ok(Self::default()), |value| decode_record(&value))
    }

    pub(super) fn save(&self, database: &Database) -> Result<(), StoreError> {
        database.save_record(PROGRESS_RECORD, encode(self))
    }

    /// Returns the position after which to read the feed of `peer`, or `None` to begin at its head.
    ///
    /// A database that is not seeded begins at the head, because it copies everything before it.
    pub(super) fn cursor(&self, peer: MasterId) -> Option<u64> {
        self.cursors.get(&peer).copied().or(self.is_seeded.then_some(0))
    }

    /// Records that the feed of `peer` has been read up to `next`. `gap` says whether entries were
    /// missed.
    pub(super) fn handle_listed(&mut self, peer: MasterId, next: u64, gap: bool) {
        if gap || self.cursor(peer).is_none() {
            self.copies.insert(peer, PendingCopy::default());
        }
        self.cursors.insert(peer, next);
    }

    /// Chooses the master whose history to copy next. `responding` says for each master that
    /// responds whether it is seeded. The choice is stable, so that copies do not take turns.
    pub(super) fn source(&self, responding: &BTreeMap<MasterId, bool>) -> Option<MasterId> {
        let candidates = responding.iter().filter(|(peer, _)| self.copies.contains_key(*peer));
        candidates.min_by_key(|(peer, is_seeded)| (!**is_seeded, **peer)).map(|(peer, _)| *peer)
    }

    /// Records that a page of the history of `peer` has been stored. `next` is the position of the
    /// next page, or `None` after the last one.
    pub(super) fn handle_copied(
        &mut self,
        peer: MasterId,
        next: Option<CopyPosition>,
        is_peer_seeded: bool,
    ) {
        let Some(copy) = self.copies.remove(&peer) else { return };
        let is_first_page = copy.position == CopyPosition::default();
        let is_from_seeded = is_peer_seeded && (is_first_page || copy.is_from_seeded);

        if let Some(position) = next {
            self.copies.insert(peer, PendingCopy { position, is_from_seeded });
        } else if is_from_seeded && !self.is_seeded {
            // That master follows all others, so their histories add nothing.
            self.is_seeded = true;
            self.copies.clear();
        }
    }

    /// Forgets the masters that are not among `peers`. If the history of all `peers` has been
    /// copied, the database is seeded even though none of them was, as in a new cluster.
    pub(super) fn handle_peers(&mut self, peers: &BTreeSet<MasterId>) {
        self.cursors.retain(|peer, _| peers.contains(peer));
        self.copies.retain(|peer, _| peers.contains(peer));
        if self.copies.is_empty() && self.cursors.len() == peers.len() {
            self.is_seeded = true;
        }
    }
}

#[cfg(test)]
saltern_formats::fixtures!(saltern_wire::codec, "statistics-progress" => Progress);
