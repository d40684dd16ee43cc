//! Records which top-level keys of a minion's grains, pillar and options templates use.
//!
//! Templates that have used only equal values render alike for two minions, provided that they have
//! not asked their [`Host`](super::Host) for anything.

use super::{Minion, Renderer};
use crate::data::values::KeysUsed;
use crate::data::{Map, Value, get, pack};
use saltern_wire::Value as Json;

/// The top-level keys of the grains, the pillar and the options that templates have used.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DataReads {
    /// The keys of the maps of [`Renderer::data`], in that order.
    keys: [KeysUsed; 4],
}

impl DataReads {
    /// Returns a text that is equal for two minions only if all used keys have equal values.
    pub fn values_in(&self, minion: &Minion) -> String {
        self.values([&minion.grains, &minion.pillar, &minion.pillar, &minion.options])
    }

    /// Returns whether templates have used the whole pillar, or a top-level key of it that
    /// satisfies `predicate`.
    pub fn has_pillar_key(&self, predicate: impl Fn(&str) -> bool) -> bool {
        self.keys[1..=2].iter().any(|used| match used {
            KeysUsed::Only(keys) => keys.iter().any(|key| predicate(key)),
            KeysUsed::All => true,
        })
    }

    fn values(&self, maps: [&Value; 4]) -> String {
        // A list of at most one item tells a missing key from a null value.
        let entry = |map: &Value, key: &str| Json::from_iter(get(map, key).as_ref().map(pack));
        let values = self.keys.iter().zip(maps).map(|(used, map)| match used {
            KeysUsed::Only(keys) => keys.iter().map(|key| entry(map, key)).collect(),
            KeysUsed::All => pack(map),
        });
        Json::from_iter(values).to_string()
    }
}

impl Renderer {
    /// Runs `work`, and returns its result with the keys that this renderer has used meanwhile.
    /// Calls must not be nested.
    pub fn watch_reads<T>(&self, work: impl FnOnce() -> T) -> (T, DataReads) {
        let maps = self.data().map(Value::downcast_object_ref::<Map>);
        maps.iter().flatten().for_each(|map| map.watch());
        let result = work();
        let keys = maps.map(|map| map.map_or(KeysUsed::All, Map::keys_used));
        (result, DataReads { keys })
    }

    /// Returns whether templates have modified one of the values in `reads`. `original` is the data
    /// with which this renderer was created.
    pub fn has_modified(&self, reads: &DataReads, original: &Minion) -> bool {
        reads.values(self.data()) != reads.values_in(original)
    }

    /// Returns the grains, both copies of the pillar, and the options.
    fn data(&self) -> [&Value; 4] {
        let Minion { grains, pillar, options } = &self.0.minion;
        [grains, pillar, &self.0.pillar_of_sls, options]
    }
}
