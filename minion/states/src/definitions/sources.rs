//! Merges the schedules or beacons of the configuration, of the functions and of the pillar. The
//! entries stay in Salt's form here.

use saltern_wire::{Map, Value};
use serde_json::json;

/// The key beside the entries that switches all schedules or all beacons on or off.
pub(super) const ENABLED: &str = "enabled";

/// The kind of a definition on a minion.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A schedule.
    Schedule,
    /// A beacon.
    Beacon,
}

impl Kind {
    /// Returns the key that holds the definitions of this kind in the configuration and the pillar.
    pub fn key(self) -> &'static str {
        match self {
            Self::Schedule => "schedule",
            Self::Beacon => "beacons",
        }
    }

    /// Returns the word for one definition of this kind.
    pub fn noun(self) -> &'static str {
        match self {
            Self::Schedule => "schedule",
            Self::Beacon => "beacon",
        }
    }
}

/// The schedules or the beacons of a minion, by name, from each of their sources.
#[derive(Clone, Default, PartialEq)]
pub(super) struct Sources {
    /// The entries of the configuration files.
    configured: Map,
    /// The minion's own entries: the configured ones with all changes that functions have made.
    pub own: Map,
    /// The entries that `own` will have after a restart.
    pub saved: Map,
    /// The value of the key in the pillar. It is a mapping, unless it is missing or invalid.
    pub pillar: Value,
}

impl Sources {
    /// Builds the sources from the `configured` entries and the `changes` that
    /// [`Sources::saved_changes`] returned earlier.
    ///
    /// A change is dropped if the configuration of its entry has been edited since, so that the
    /// later of the two edits applies.
    pub fn new(configured: Map, changes: &Value, pillar: Value) -> Self {
        let mut saved = configured.clone();
        for (name, change) in changes.as_object().into_iter().flatten() {
            if change["replaces"] == digest(configured.get(name)) {
                let value = Some(change["value"].clone()).filter(|value| !value.is_null());
                put(&mut saved, name, value);
            }
        }
        Self { configured, own: saved.clone(), saved, pillar }
    }

    /// Returns the saved entries that differ from the configuration, by name. Each has its `value`,
    /// which is null for a deleted entry, and the digest of the configured entry that it
    /// `replaces`.
    pub fn saved_changes(&self) -> Value {
        let mut changes = Map::new();
        for name in self.saved.keys().chain(self.configured.keys()) {
            let value = self.saved.get(name);
            let configured = self.configured.get(name);
            if value != configured {
                let change = json!({"value": value, "replaces": digest(configured)});
                changes.insert(name.clone(), change);
            }
        }
        changes.into()
    }

    /// Returns the entries of the pillar.
    pub fn pillar_entries(&self) -> Map {
        self.pillar.as_object().cloned().unwrap_or_default()
    }

    /// Returns the entries that apply: the pillar's, overridden by the minion's own.
    pub fn merged(&self) -> Map {
        let mut merged = self.pillar_entries();
        merged.extend(self.own.clone());
        merged
    }
}

/// Sets the entry `name` to `value`, or removes it if `value` is `None`.
pub(super) fn put(entries: &mut Map, name: &str, value: Option<Value>) {
    match value {
        Some(value) => entries.insert(name.into(), value),
        None => entries.shift_remove(name),
    };
}

/// Returns a digest of a configured entry, or null if there is none.
fn digest(configured: Option<&Value>) -> Value {
    let hash = configured.map(|entry| blake3::hash(entry.to_string().as_bytes()));
    json!(hash.map(|hash| hash.to_string()))
}
