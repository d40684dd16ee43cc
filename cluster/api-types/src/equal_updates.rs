//! Groups the updates of a patch run by the minions that get them.
//!
//! Few hosts have exactly the same updates. A list of the distinct results would therefore repeat
//! most packages many times, and would be too large for a fleet.

use super::changes::{GroupedChange, StateSummary};
use saltern_wire::{Map, MinionId, Value};
use serde_json::json;
use std::collections::BTreeMap;

/// The results of `pkg.patched`, taken apart into their packages.
#[derive(Debug, Default)]
pub(crate) struct EqualUpdates {
    /// Each minion, and its result without the changes.
    results: Vec<(MinionId, StateSummary)>,
    /// The distinct updates, by the label of the result, the package and its versions as JSON.
    updates: BTreeMap<(&'static str, String, String), Update>,
}

/// One change of one package.
#[derive(Debug)]
struct Update {
    versions: Value,
    /// The positions of its minions in [`EqualUpdates::results`].
    minions: Vec<usize>,
}

impl EqualUpdates {
    /// Adds the result `state` of `minion`. Returns the approximate number of bytes that this has
    /// taken.
    pub(crate) fn add(&mut self, minion: &MinionId, mut state: StateSummary) -> usize {
        let changes = std::mem::replace(&mut state.changes, Map::new().into());
        let mut bytes = json!(state).to_string().len();

        for (name, versions) in changes.as_object().into_iter().flatten() {
            let key = (state.label(), name.clone(), versions.to_string());
            let update = self.updates.entry(key).or_insert_with_key(|(_, name, text)| {
                bytes += name.len() + text.len();
                Update { versions: versions.clone(), minions: Vec::new() }
            });
            update.minions.push(self.results.len());
            bytes += size_of::<usize>();
        }

        self.results.push((minion.clone(), state));
        bytes
    }

    /// Returns one change for each set of minions, with the updates that exactly these get.
    pub(crate) fn finish(self) -> impl Iterator<Item = GroupedChange> {
        let mut by_minions = BTreeMap::<Vec<usize>, Map>::new();
        for ((_, name, _), update) in self.updates {
            by_minions.entry(update.minions).or_default().insert(name, update.versions);
        }

        by_minions.into_iter().filter_map(move |(positions, changes)| {
            let results = positions.iter().filter_map(|position| self.results.get(*position));
            let (_, first) = results.clone().next()?;
            let mut minions = Vec::from_iter(results.map(|(minion, _)| minion.clone()));
            minions.sort();

            let state = StateSummary { changes: changes.into(), ..first.clone() };
            Some(GroupedChange { state, minions })
        })
    }
}
