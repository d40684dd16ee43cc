//! The classification of every key of Salt's configuration.
//!
//! One table says what becomes of each key in Saltern, and with what consequence.
//! `saltern migrate import`, the advice for unknown keys and the reference page all read it. To
//! support another key, move its name to a row with the [`Handling`] that it now has.
//!
//! `stock.json` records the keys of Salt 3008 with their defaults. A test compares it with an
//! installed Salt, and another fails if one of its keys has no row. The keys that only Salt 3006 or
//! 3007 has, and the options of command lines, have rows but are not in `stock.json`.

mod table;

pub use table::ROWS;

use saltern_wire::target::Glob;
use saltern_wire::{Decoder, Map, Value};
use serde::Deserialize;
use std::fmt;
use std::path::Path;
use std::sync::LazyLock;

/// The program that a configuration is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// Salt's master, or Saltern's.
    Master,
    /// Salt's minion, or Saltern's.
    Minion,
}

/// What becomes of one of Salt's keys in Saltern.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Handling {
    /// Saltern has the key under the same name.
    Same,
    /// The key keeps its effect under `salt_options`.
    SaltOption,
    /// The key stays readable under `salt_options`, but nothing that is built in obeys it.
    Kept,
    /// The key keeps its effect under `cli_defaults`.
    CliDefault,
    /// Saltern has the same capability under another name or in another form.
    Rewritten,
    /// The key configures a part of Salt that Saltern replaces. No value of it changes the ids,
    /// grains, pillar or states of hosts.
    NotNeeded,
    /// A value other than the default has no effect. Operators may notice that, but it does not
    /// change what hosts get.
    Differs,
    /// Saltern always behaves as Salt does with the key's default, so another value is lost.
    Unsupported,
}

/// A group of Salt's keys that have the same handling and the same consequence.
#[derive(Debug)]
pub struct Row {
    /// The programs in whose configuration the row applies.
    pub roles: &'static [Role],
    /// What becomes of the keys.
    pub handling: Handling,
    /// The names of the keys, separated by white space. A glob stands for the keys of stock Salt
    /// that it matches, and never for an operator's own key such as `cluster_name`.
    pub keys: &'static str,
    /// The consequence for the operator, as a clause in lower case.
    pub consequence: &'static str,
}

/// The keys of stock Salt.
#[derive(Debug, Default, Deserialize)]
pub struct StockKeys {
    /// The master's keys with their defaults. A default that is long, or that depends on the
    /// machine, is recorded as null.
    pub master: Map,
    /// The minion's keys with their defaults, recorded in the same way.
    pub minion: Map,
    /// The keys whose type Salt checks, but which have no default.
    pub other: Vec<String>,
}

impl Role {
    /// Returns `master` or `minion`, which is also the name of Salt's main configuration file.
    pub fn name(self) -> &'static str {
        match self {
            Self::Master => "master",
            Self::Minion => "minion",
        }
    }

    /// Returns the recorded keys of stock Salt for this role, with their defaults.
    pub fn defaults(self) -> &'static Map {
        match self {
            Self::Master => &stock_keys().master,
            Self::Minion => &stock_keys().minion,
        }
    }

    /// Returns whether Salt's configuration directory `dir` has files for this role.
    pub fn is_configured_in(self, dir: &Path) -> bool {
        let drop_ins = std::fs::read_dir(dir.join(format!("{self}.d")));
        let has_drop_ins = drop_ins.is_ok_and(|mut entries| entries.next().is_some());
        let has_identity = ["minion_id", "grains"].iter().any(|name| dir.join(name).is_file());
        dir.join(self.name()).is_file() || has_drop_ins || (self == Self::Minion && has_identity)
    }
}

impl fmt::Display for Role {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(self.name())
    }
}

impl Row {
    /// Returns the names and globs of the row's keys.
    pub fn names(&self) -> impl Iterator<Item = &'static str> {
        self.keys.split_whitespace()
    }
}

/// Returns the recorded keys of stock Salt.
pub fn stock_keys() -> &'static StockKeys {
    static KEYS: LazyLock<StockKeys> =
        LazyLock::new(|| Decoder::RECORD.json(include_str!("stock.json")).unwrap_or_default());
    &KEYS
}

/// Returns the row of `key` in the configuration of `role`. A row that names the key has priority
/// over one with a glob.
///
/// Returns `None` if Salt's `role` does not read the key itself. Modules and templates may.
pub fn classify(role: Role, key: &str) -> Option<&'static Row> {
    let rows = || ROWS.iter().filter(move |row| row.roles.contains(&role));
    let is_stock =
        role.defaults().contains_key(key) || stock_keys().other.iter().any(|own| own == key);
    let is_matching_glob =
        |name: &str| is_stock && name.contains('*') && Glob::new(name).matches(key);
    rows()
        .find(|row| row.names().any(|name| name == key))
        .or_else(|| rows().find(|row| row.names().any(is_matching_glob)))
}

/// Returns whether `value` has the same effect in Salt as leaving `key` out.
pub fn is_default(role: Role, key: &str, value: &Value) -> bool {
    // Salt's code supplies this default where it reads the key.
    if key == "enable_lspci" {
        return *value == true;
    }

    let default = role.defaults().get(key).unwrap_or(&Value::Null);
    let is_same_number = value.is_number() && value.as_f64() == default.as_f64();
    value == default || is_same_number || (!is_true(value) && !is_true(default))
}

/// Returns the truth of `value` in Python.
pub fn is_true(value: &Value) -> bool {
    match value {
        Value::Null => false,
        Value::Bool(boolean) => *boolean,
        Value::Number(number) => number.as_f64() != Some(0.0),
        Value::String(text) => !text.is_empty(),
        Value::Array(items) => !items.is_empty(),
        Value::Object(entries) => !entries.is_empty(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;
    use std::collections::BTreeSet;

    #[test]
    fn every_key_of_stock_salt_has_a_classification() {
        let stock = stock_keys();
        assert!(stock.master.len() > 300 && stock.minion.len() > 300, "the record is incomplete");

        let mut missing = Vec::new();
        for (role, keys) in [(Role::Master, &stock.master), (Role::Minion, &stock.minion)] {
            let unclassified = keys.keys().filter(|key| classify(role, key).is_none());
            missing.extend(unclassified.map(|key| format!("{role}: {key}")));
        }
        let has_row = |key: &str| classify(Role::Master, key).or(classify(Role::Minion, key));
        missing.extend(stock.other.iter().filter(|key| has_row(key).is_none()).cloned());

        assert!(missing.is_empty(), "add these keys to table.rs: {missing:#?}");
    }

    #[test]
    fn no_key_is_in_two_rows() {
        let mut seen = BTreeSet::new();
        for row in ROWS {
            for role in row.roles {
                for name in row.names() {
                    assert!(seen.insert((role.name(), name)), "{role}: {name}");
                }
            }
        }
    }

    #[test]
    fn every_default_of_a_command_has_a_flag() {
        let rows = ROWS.iter().filter(|row| row.handling == Handling::CliDefault);
        for name in rows.flat_map(Row::names) {
            let mut options = saltern_wire::cli_defaults::OPTIONS.iter();
            assert!(options.any(|(known, ..)| *known == name), "{name}");
        }
    }

    #[test]
    fn a_name_has_priority_over_a_glob() {
        let handling = |key| classify(Role::Master, key).map(|row| row.handling);

        assert_eq!(handling("hgfs_remotes"), Some(Handling::Unsupported));
        assert_eq!(handling("hgfs_update_interval"), Some(Handling::NotNeeded));
        assert_eq!(handling("cluster_name"), None);
    }

    #[test]
    fn switching_off_a_masters_cache_of_minion_data_is_unsupported() {
        let row = classify(Role::Master, "minion_data_cache");

        assert_eq!(row.map(|row| row.handling), Some(Handling::Unsupported));
        assert!(is_default(Role::Master, "minion_data_cache", &json!(true)));
        assert!(!is_default(Role::Master, "minion_data_cache", &json!(false)));
    }

    #[test]
    fn a_default_is_recognised_in_any_spelling() {
        let check = |key, value| is_default(Role::Minion, key, &value);

        assert!(check("schedule", json!(null)) && check("http_connect_timeout", json!(20)));
        assert!(check("mine_enabled", json!(true)) && check("enable_lspci", json!(true)));
        assert!(!check("mine_enabled", json!(false)) && !check("beacons", json!({"load": []})));
    }
}
