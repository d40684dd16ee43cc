//! The recent changes to a minion's grains, from which its grains at an earlier time can be
//! reconstructed.
//!
//! The history is part of the minion's row of facts. Its size is limited because every grain target
//! reads that row.

use crate::grains::OpaqueGrains;
use foldhash::fast::FixedState;
use indexmap::IndexMap;
use saltern_wire::LogicalTime;
use saltern_wire::opaque::Opaque;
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
    former: Vec<(String, Opaque)>,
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
    pub(crate) fn record(&mut self, at: LogicalTime, old: &OpaqueGrains, new: &OpaqueGrains) {
        let new_values = new.by_name();
        let is_changed =
            |(name, value): &&(String, Opaque)| new_values.get(name.as_str()) != Some(&value);
        let former: Vec<_> = old.values.iter().filter(is_changed).cloned().collect();

        let old_values = old.by_name();
        let names = new.values.iter().map(|(name, _)| name);
        let added: Vec<_> =
            names.filter(|name| !old_values.contains_key(name.as_str())).cloned().collect();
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
    pub(crate) fn at(
        self,
        time: LogicalTime,
        current: OpaqueGrains,
    ) -> Option<Vec<(String, Opaque)>> {
        if time < self.since {
            return None;
        }

        let mut grains: IndexMap<String, Opaque, FixedState> = current.values.into_iter().collect();
        for change in self.changes.into_iter().rev().take_while(|change| change.at > time) {
            for name in &change.added {
                grains.shift_remove(name);
            }
            grains.extend(change.former);
        }
        Some(grains.into_iter().collect())
    }
}

impl Change {
    /// Returns the approximate size of the change's names and values, in bytes.
    fn bytes(&self) -> usize {
        let former = self.former.iter().map(|(name, value)| name.len() + value.size());
        former.chain(self.added.iter().map(String::len)).sum()
    }
}
