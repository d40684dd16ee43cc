//! Reads the keys, ids and ordinals of minions.
//!
//! An ordinal is a dense number that a minion gets when its key is accepted. Ordinals are never
//! reused.

use crate::command::CommandError;
use crate::error::StoreError;
use crate::tables::Tables;
use crate::{machine, table};
use roaring::RoaringBitmap;
use saltern_model::key::KeyRecord;
use saltern_wire::{LogicalTime, MinionId, Ordinal};

impl Tables {
    /// Returns all accepted, pending and rejected minion keys, sorted by minion id. Denied keys are
    /// not included.
    pub fn keys(&self) -> Vec<KeyRecord> {
        self.live().index.keys.values().cloned().collect()
    }

    /// Returns the accepted, pending or rejected key of `minion`.
    pub fn key(&self, minion: &MinionId) -> Option<KeyRecord> {
        self.live().index.keys.get(minion).cloned()
    }

    /// Returns the time at which two machines were found to use the key of `minion`. Returns `None`
    /// if that never happened, or if an operator has resolved it.
    pub fn cloned_since(&self, minion: &MinionId) -> Option<LogicalTime> {
        self.live().index.keys.get(minion)?.cloned
    }

    /// Counts the minions whose key was found in use by two machines, and for which no operator has
    /// resolved that yet.
    pub fn count_cloned(&self) -> u64 {
        self.live().index.keys.values().filter(|key| key.cloned.is_some()).count() as u64
    }

    /// Checks whether there is capacity for one more pending key from the network address `source`.
    ///
    /// Fails with the error that applying the key's submission would give if a limit is reached.
    pub fn check_pending(&self, source: Option<&String>) -> Result<(), CommandError> {
        machine::key::check_pending(&self.live().index, source)
    }

    /// Returns all denied minion keys, sorted by minion id.
    ///
    /// Fails if the tables cannot be read.
    pub fn denied(&self) -> Result<Vec<KeyRecord>, StoreError> {
        self.read_checked(|live| table::key::denied_all(&live.kv))
    }

    /// Returns the denied keys of `minion`.
    ///
    /// Fails if the tables cannot be read.
    pub fn denied_of(&self, minion: &MinionId) -> Result<Vec<KeyRecord>, StoreError> {
        self.read_checked(|live| table::key::denied_of(&live.kv, minion))
    }

    /// Returns the id of the minion that has the number `ordinal`, if its key is currently
    /// accepted.
    pub fn minion_by_ordinal(&self, ordinal: Ordinal) -> Option<MinionId> {
        let live = self.live();
        if !live.index.accepted.contains(ordinal.0) {
            return None;
        }
        live.index.names.get(&ordinal).cloned()
    }

    /// Returns the id of the minion that was given the number `ordinal`, even if its key has been
    /// deleted.
    pub fn name_of(&self, ordinal: Ordinal) -> Option<MinionId> {
        self.live().index.names.get(&ordinal).cloned()
    }

    /// Returns all ordinals (numbers assigned when a key is accepted), current or former, of the
    /// minions whose id passes `filter`.
    ///
    /// Fails with the first error that `filter` returns.
    pub fn ordinals_ever<E>(
        &self,
        mut filter: impl FnMut(&MinionId) -> Result<bool, E>,
    ) -> Result<RoaringBitmap, E> {
        let names = self.live().index.names.clone();
        let mut ordinals = RoaringBitmap::new();
        for (ordinal, id) in names.iter() {
            if filter(id)? {
                ordinals.insert(ordinal.0);
            }
        }
        Ok(ordinals)
    }

    /// Returns the number that `minion` was given when its key was accepted, or `None` if its key
    /// is not accepted.
    pub fn ordinal_of(&self, minion: &MinionId) -> Option<Ordinal> {
        let live = self.live();
        let ordinal = live.index.keys.get(minion)?.ordinal?;
        live.index.accepted.contains(ordinal.0).then_some(ordinal)
    }

    /// Returns the ordinals (numbers assigned on acceptance) and ids of all accepted minions,
    /// sorted by ordinal.
    pub fn accepted(&self) -> Vec<(Ordinal, MinionId)> {
        let live = self.live();
        let named =
            |number| Some((Ordinal(number), live.index.names.get(&Ordinal(number))?.clone()));
        live.index.accepted.iter().filter_map(named).collect()
    }

    /// Returns the ordinals (numbers assigned on acceptance) of all accepted minions.
    pub fn accepted_ordinals(&self) -> RoaringBitmap {
        self.live().index.accepted.clone()
    }
}
