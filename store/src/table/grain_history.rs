//! The last changes to a minion's grains, from which its grains at an earlier time are worked out.
//!
//! The history is a part of the minion's row of facts, and is bounded because every target by
//! grains reads that row.

use saltern_wire::{LogicalTime, Map};
use serde::{Deserialize, Serialize};

/// Changes that are kept. A run changes grains a few times at most.
const CHANGES_MAX: usize = 32;

/// Bytes of former values and names that are kept: about twice the usual grains.
const BYTES_MAX: usize = 8 << 10;

/// What is known of a minion's former grains.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct GrainHistory {
    /// From this time on, every change is in `changes`.
    since: LogicalTime,
    /// The oldest first.
    changes: Vec<Change>,
}

/// One report that changed grains, in the form in which it is undone.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Change {
    at: LogicalTime,
    /// The former values of the grains that it changed or removed.
    former: Map,
    /// The names of the grains that it added.
    added: Vec<String>,
}

impl GrainHistory {
    /// Creates the history of grains that have been the same since `since`.
    pub(crate) fn unchanged_since(since: LogicalTime) -> Self {
        Self { since, changes: Vec::new() }
    }

    /// Records that the grains `old` became `new`, and forgets the oldest changes beyond the
    /// bounds.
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
    fn bytes(&self) -> usize {
        let former = self.former.iter().map(|(name, value)| name.len() + value.to_string().len());
        former.chain(self.added.iter().map(String::len)).sum()
    }
}
