//! Reads the keys of a pillar or of the grains that control the minion itself.
//!
//! Masters and minions share this code, so that both understand a blackout in the same way.

use crate::data::{Value, from_json, get, items, lookup_path, pairs, python_str, to_json};
use saltern_wire::Map;
use saltern_wire::pillar::{CommandGlobs, PillarControls, PillarDefinitions};

/// The key in the pillar or the grains that puts a minion into blackout.
pub const BLACKOUT_KEY: &str = "minion_blackout";

/// The key that lists the functions that a minion in blackout still runs.
pub const BLACKOUT_WHITELIST_KEY: &str = "minion_blackout_whitelist";

/// The grain that `state.disable` and `state.enable` change.
pub const DISABLED_RUNS_GRAIN: &str = "state_runs_disabled";

/// Returns the whitelist of the blackout that `grains` set, or `None` if they set none.
pub fn blackout_in(grains: &Map) -> Option<Vec<String>> {
    grains.get(BLACKOUT_KEY)?;
    controls(&from_json(&grains.clone().into(), false)).blackout
}

/// Returns the entries of [`DISABLED_RUNS_GRAIN`] in `grains`. A value that is not a list has none.
pub fn disabled_runs_in(grains: &Map) -> Vec<String> {
    let entries = grains.get(DISABLED_RUNS_GRAIN).and_then(|grain| grain.as_array());
    entries.into_iter().flatten().filter_map(|entry| entry.as_str()).map(Into::into).collect()
}

/// Returns whether `grains` put the minion into test mode, or `None` if they leave that to the
/// pillar. The grain counts only if it is the boolean `true`.
pub fn test_mode_in(grains: &Map) -> Option<bool> {
    grains.get("test").map(|grain| *grain == true)
}

/// Returns the controls that `data`, a pillar or the grains, sets.
pub fn controls(data: &Value) -> PillarControls {
    let is_set = |key: &str| get(data, key).is_some_and(|value| value.is_true());

    // As for `config.get`, the key `master` holds the defaults for some keys.
    let setting = |key: &str| {
        let value = get(data, key)
            .or_else(|| lookup_path(data, &Value::from(format!("master:{key}")), ":"));
        value.map(|value| to_json(&value)).unwrap_or_default()
    };

    let entries = |key: &str| {
        let value = get(data, key).filter(|value| value.is_true());
        value.map(|value| to_json(&value)).unwrap_or_default()
    };

    // Salt tests the whitelist with Python's `in`, which also finds the keys of a mapping.
    let whitelist = || {
        let listed = get(data, BLACKOUT_WHITELIST_KEY).unwrap_or_default();
        let keys = pairs(&listed).into_iter().map(|(key, _)| key);
        let names = items(&listed).into_iter().chain(keys);
        names.filter(|name| name.as_str().is_some()).map(|name| python_str(&name)).collect()
    };

    PillarControls {
        blackout: is_set(BLACKOUT_KEY).then(whitelist),
        test: setting("test") == true,
        mine_functions: setting("mine_functions"),
        commands: CommandGlobs {
            blacklist: setting("cmd_blacklist_glob"),
            whitelist: setting("cmd_whitelist_glob"),
        },
        definitions: PillarDefinitions {
            schedule: entries("schedule"),
            beacons: entries("beacons"),
            secrets: Vec::new(),
        },
    }
}
