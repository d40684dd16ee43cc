//! An index in memory that maps each distinct package, and each distinct update, to the minions
//! that have it.
//!
//! The catalog is neither stored nor replicated, and applying the log does not touch it. It knows
//! the hash of the list that it holds for each host, and is compared with the hosts' rows before a
//! search. So it also follows a snapshot or a repair.
//!
//! In a full index, a list displaces much larger ones, whichever came first. So it takes hundreds
//! of hostile minions to keep the list of an ordinary server out.
//!
//! **Invariant.** A host's list is in the catalog entirely or not at all. A search reads the lists
//! that have not fitted, so a full catalog makes it slower but never wrong.

use crate::error::StoreError;
use roaring::RoaringBitmap;
use saltern_wire::packages::{ListHash, ListText};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

/// The size from which an index is full, in bytes. It holds about 300,000 distinct packages,
/// which is several times what a fleet of many distributions has.
const BYTES_MAX: usize = 96 << 20;

/// The factor by which a list must be larger than another to give way to it. Each removal visits
/// all lines, so similar lists must not displace each other.
const DISPLACEMENT_FACTOR: usize = 2;

/// The approximate memory that a line needs besides its text and its minions, in bytes.
const LINE_OVERHEAD_BYTES: usize = 220;

/// The hash of a list for each minion, by ordinal.
pub(crate) type HashesByMinion = BTreeMap<u32, ListHash>;

/// The indexes of the installed packages and of the pending updates.
#[derive(Default)]
pub(crate) struct PackageCatalog {
    pub(crate) installed: ListIndex,
    pub(crate) updates: ListIndex,
}

/// The lines of one kind of list, each with the minions whose list has it.
pub(crate) struct ListIndex {
    /// The lines. No set of minions is empty.
    lines: BTreeMap<Box<str>, RoaringBitmap>,
    /// The lists that are in `lines`.
    listed: HashesByMinion,
    /// The minions whose lists are missing from `lines`.
    pub(crate) unlisted: RoaringBitmap,
    /// The size of the list and the ordinal of each minion in `listed`.
    by_size: BTreeSet<(usize, u32)>,
    /// The sizes of the lists that have not fitted, so that they are not read at every update.
    refused: BTreeMap<ListHash, usize>,
    /// The approximate memory of `lines`.
    bytes: usize,
    bytes_max: usize,
}

impl PackageCatalog {
    /// Creates a catalog whose indexes are full at `bytes_max`.
    pub(crate) fn with_limit(bytes_max: usize) -> Self {
        Self { installed: ListIndex::new(bytes_max), updates: ListIndex::new(bytes_max) }
    }
}

impl Default for ListIndex {
    fn default() -> Self {
        Self::new(BYTES_MAX)
    }
}

impl ListIndex {
    fn new(bytes_max: usize) -> Self {
        Self {
            lines: BTreeMap::new(),
            listed: BTreeMap::new(),
            unlisted: RoaringBitmap::new(),
            by_size: BTreeSet::new(),
            refused: BTreeMap::new(),
            bytes: 0,
            bytes_max,
        }
    }

    /// Brings the index in line with the `current` lists of all minions. `load` returns the text of
    /// a list, or `None` if it is not available.
    ///
    /// Fails if `load` does.
    pub(crate) fn update(
        &mut self,
        current: &HashesByMinion,
        load: impl Fn(ListHash) -> Result<Option<ListText>, StoreError>,
    ) -> Result<(), StoreError> {
        let outdated =
            self.listed.iter().filter(|&(minion, hash)| current.get(minion) != Some(hash));
        let outdated: RoaringBitmap = outdated.map(|(minion, _)| *minion).collect();
        if !outdated.is_empty() {
            self.remove(&outdated);
        }

        // A list that many minions share is read once.
        let mut missing: BTreeMap<ListHash, RoaringBitmap> = BTreeMap::new();
        self.unlisted.clear();
        for (minion, hash) in current {
            if !self.listed.contains_key(minion) {
                missing.entry(*hash).or_default().insert(*minion);
                self.unlisted.insert(*minion);
            }
        }

        self.refused.retain(|hash, _| missing.contains_key(hash));
        for (hash, minions) in missing {
            let known_size = self.refused.get(&hash).copied();
            if known_size.is_some_and(|size| !self.make_room(size)) {
                continue;
            }

            let Some(text) = load(hash)? else { continue };
            let size = size_of_list(&text);
            if !self.make_room(size) {
                self.refused.insert(hash, size);
                continue;
            }

            self.add(&text, &minions);
            self.by_size.extend(minions.iter().map(|minion| (size, minion)));
            self.listed.extend(minions.iter().map(|minion| (minion, hash)));
            self.unlisted -= minions;
        }
        Ok(())
    }

    /// Adds `minions` to each line of `text`.
    pub(crate) fn add(&mut self, text: &ListText, minions: &RoaringBitmap) {
        for line in text.as_str().lines() {
            if let Some(listed) = self.lines.get_mut(line) {
                self.bytes -= memory_of(line, listed);
                listed.extend(minions);
                self.bytes += memory_of(line, listed);
            } else {
                self.bytes += memory_of(line, minions);
                self.lines.insert(line.into(), minions.clone());
            }
        }
    }

    /// Iterates in order over the lines that are greater than `start`, with their minions.
    pub(crate) fn after(&self, start: &str) -> impl Iterator<Item = (&str, &RoaringBitmap)> {
        let lines = self.lines.range::<str, _>((Bound::Excluded(start), Bound::Unbounded));
        lines.map(|(line, minions)| (&**line, minions))
    }

    /// Removes the largest lists while the index is full, if they give way to a list of `size`.
    /// Returns whether the index has room.
    fn make_room(&mut self, size: usize) -> bool {
        let mut count = 1;
        while self.bytes >= self.bytes_max {
            let larger = self.by_size.range((size * DISPLACEMENT_FACTOR + 1, 0)..);
            let largest: RoaringBitmap =
                larger.rev().take(count).map(|(_, minion)| *minion).collect();
            if largest.is_empty() {
                return false;
            }
            self.remove(&largest);
            self.unlisted |= largest;

            // A list whose lines others share frees little memory.
            count *= 2;
        }
        true
    }

    fn remove(&mut self, minions: &RoaringBitmap) {
        self.listed.retain(|minion, _| !minions.contains(*minion));
        self.by_size.retain(|(_, minion)| !minions.contains(*minion));
        self.lines.retain(|_, listed| {
            *listed -= minions;
            !listed.is_empty()
        });
        self.bytes = self.lines.iter().map(|(line, listed)| memory_of(line, listed)).sum();
    }
}

/// Returns the approximate memory that `text` needs if it shares no line, in bytes.
fn size_of_list(text: &ListText) -> usize {
    text.as_str().lines().map(|line| LINE_OVERHEAD_BYTES + line.len()).sum()
}

fn memory_of(line: &str, minions: &RoaringBitmap) -> usize {
    LINE_OVERHEAD_BYTES + line.len() + minions.serialized_size()
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::packages::PackageUpdate;

    /// The number of hostile minions. Their hashes sort first.
    const HOSTILE: u8 = 8;

    fn load(ListHash([minion, ..]): ListHash) -> Option<ListText> {
        let count = if minion < HOSTILE { 2000 } else { 700 };
        let names = (0..count).map(|number| format!("{minion}-{number}"));
        let items = names.map(|name| PackageUpdate { name, ..PackageUpdate::default() });
        ListText::of(&Vec::from_iter(items)).ok()
    }

    fn hashes(count: u8) -> HashesByMinion {
        (0..count).map(|minion| (minion.into(), ListHash([minion; 32]))).collect()
    }

    #[test]
    fn long_lists_of_made_up_names_give_way_to_ordinary_ones() {
        for earlier in [0, HOSTILE] {
            let mut index = ListIndex::new(1 << 20);
            index.update(&hashes(earlier), |hash| Ok(load(hash))).unwrap();

            index.update(&hashes(HOSTILE + 3), |hash| Ok(load(hash))).unwrap();

            assert!(index.bytes < 2 << 20);
            assert!(index.unlisted.iter().all(|minion| minion < u32::from(HOSTILE)));
            for minion in 0..u32::from(HOSTILE + 3) {
                let has_lines = index.after("").any(|(_, minions)| minions.contains(minion));
                assert_ne!(has_lines, index.unlisted.contains(minion));
            }
        }
    }

    #[test]
    fn a_list_that_has_not_fitted_is_not_read_again() {
        let mut index = ListIndex::new(1 << 20);
        index.update(&hashes(HOSTILE), |hash| Ok(load(hash))).unwrap();

        index.update(&hashes(HOSTILE), |_| panic!("a list was read again")).unwrap();

        assert!(!index.unlisted.is_empty());
    }
}
