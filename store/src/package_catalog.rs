//! An index in memory that maps each distinct package, and each distinct update, to the minions
//! that have it.
//!
//! The catalog is neither stored nor replicated, and applying the log does not touch it. It knows
//! the hash of the list that it holds for each host, and is compared with the hosts' rows before a
//! search. So it also follows a snapshot or a repair.
//!
//! **Invariant.** A host's list is in the catalog entirely or not at all. A search reads the lists
//! that have not fitted, so a full catalog makes it slower but never wrong.

use crate::error::StoreError;
use roaring::RoaringBitmap;
use saltern_wire::packages::{ListHash, ListText};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

/// The size from which an index takes no more lists, in bytes. It holds about 300,000 distinct
/// packages, which is several times what a fleet of many distributions has.
const BYTES_MAX: usize = 96 << 20;

/// The number of new lines that a list may add to an index that is half full. An ordinary list has
/// most of its lines in common with others, so a few hostile minions cannot take its place.
const NEW_LINES_MAX: usize = 200;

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
    /// The lists that had too many new lines, so that they are not read at every update.
    unusual: BTreeSet<ListHash>,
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
            unusual: BTreeSet::new(),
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
        let outdated = self.listed.extract_if(.., |minion, hash| current.get(minion) != Some(hash));
        let outdated: RoaringBitmap = outdated.map(|(minion, _)| minion).collect();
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

        self.unusual.retain(|hash| missing.contains_key(hash));
        for (hash, minions) in missing {
            let is_half_full = self.bytes >= self.bytes_max / 2;
            if self.bytes >= self.bytes_max || (is_half_full && self.unusual.contains(&hash)) {
                continue;
            }
            let Some(text) = load(hash)? else { continue };
            let new_lines = text.as_str().lines().filter(|line| !self.lines.contains_key(*line));
            if is_half_full && new_lines.count() > NEW_LINES_MAX {
                self.unusual.insert(hash);
                continue;
            }

            self.add(&text, &minions);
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

    fn remove(&mut self, minions: &RoaringBitmap) {
        self.lines.retain(|_, listed| {
            *listed -= minions;
            !listed.is_empty()
        });
        self.bytes = self.lines.iter().map(|(line, listed)| memory_of(line, listed)).sum();
    }
}

fn memory_of(line: &str, minions: &RoaringBitmap) -> usize {
    LINE_OVERHEAD_BYTES + line.len() + minions.serialized_size()
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::packages::PackageUpdate;

    #[test]
    fn long_lists_of_made_up_names_leave_room_for_an_ordinary_one() {
        const ORDINARY: u8 = 20;
        let load = |ListHash([minion, ..]): ListHash| {
            let names =
                (0..if minion == ORDINARY { 10 } else { 1000 }).map(|n| format!("{minion}-{n}"));
            let items = names.map(|name| PackageUpdate { name, ..PackageUpdate::default() });
            Ok(ListText::of(&Vec::from_iter(items)).ok())
        };
        let current = (0..=ORDINARY).map(|minion| (minion.into(), ListHash([minion; 32])));
        let mut index = ListIndex::new(1 << 20);

        index.update(&current.collect(), load).unwrap();

        assert!(index.bytes < 1 << 20);
        assert!(!index.unlisted.contains(ORDINARY.into()));
    }
}
