//! The recent changes to a minion's grains, from which its grains at an earlier time can be
//! reconstructed.
//!
//! The history is part of the minion's row of facts. Its size is limited because every grain target
//! reads that row.

use saltern_wire::{LogicalTime, Map};
use serde::{Deserialize, Serialize};

/// The maximum number of grain changes retained per minion. A state run changes grains a few times
/// at most.
const CHANGES_MAX: usize = 32;

/// The maximum total size of the names and former values in a minion's grain history, in bytes.
/// This is about twice the size of typical grains.
const BYTES_MAX: usize = 8 << 10;

/// An undo log of the recent changes to a minion's grains.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct GrainHistory {
    /// The time from which the history is complete.
    since: LogicalTime,
    /// The changes, oldest first.
    changes: Vec<Change>,
}

/// The information needed to undo one report that changed a minion's grains.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Change {
    at: LogicalTime,
    /// The former values of the grains that the report changed or removed.
    former: Map,
    /// The names of the grains that the report added.
    added: Vec<String>,
}

impl GrainHistory {
    /// Creates a history for grains that have not changed since `since`.
    pub(crate) fn unchanged_since(since: LogicalTime) -> Self {
        Self { since, changes: Vec::new() }
    }

    /// Records that the grains changed from `old` to `new` at the time `at`. Drops the oldest
    /// changes if the history exceeds its limits.
    pub(crate) fn record(&mut self, at: LogicalTime, old: &Map, new: &Map) {
        let changed = old.iter().filter(|(name, value)| new.get(*name) != Some(*value));
        let former: Map = changed.map(|(name, value)| (name.clone(), value.clone())).collect();
        let added: Vec<String> =
            new.keys().filter(|name| !old.contains_key(*name)).cloned().collect();
        if former.is_empty() && added.is_empty() {
            return;
        }

        self.changes.push(Change { at, former, added });
        while self.changes.len() > CHANGES_MAX
            || self.changes.iter().map(Change::bytes).sum::<usize>() > BYTES_MAX
        {
            self.since = self.changes.remove(0).at;
        }
    }

    /// Returns the grains at `time`, given the `current` ones. Returns `None` if the history does
    /// not reach back that far.
    pub(crate) fn at(self, time: LogicalTime, current: Map) -> Option<Map> {
        if time < self.since {
            return None;
        }

        let mut grains = current;
        for change in self.changes.into_iter().rev().take_while(|change| change.at > time) {
            for name in &change.added {
                grains.shift_remove(name);
            }
            grains.extend(change.former);
        }
        Some(grains)
    }
}

impl Change {
    /// Returns the approximate size of the change's names and values, in bytes.
    fn bytes(&self) -> usize {
        let former = self.former.iter().map(|(name, value)| name.len() + value.to_string().len());
        former.chain(self.added.iter().map(String::len)).sum()
    }
}
