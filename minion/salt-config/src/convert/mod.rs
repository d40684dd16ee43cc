//! Converts Salt's configuration to Saltern's, key by key.
//!
//! The table of Salt's keys decides what becomes of a key. A [`Converter`] follows that table, and
//! collects the new keys and the findings. The rules of one program drive it in four steps:
//!
//! 1. Pass each of Salt's keys to [`Converter::convert_key`], and rewrite the values that it
//!    returns.
//! 2. Add the keys that give Saltern one of Salt's defaults, with [`Converter::add`].
//! 3. Convert the roots of files and pillar, with [`Converter::convert_roots`].
//! 4. Call [`Converter::finish`], which leaves out the keys that the program refuses.
//!
//! [`convert_minion`] has the rules of a minion. Those of a master are in `saltern-import`.

mod minion;
mod roots;

pub use minion::convert_minion;
pub use roots::{FILE_TREE, PILLAR_TREE, Tree};

use crate::read::{SaltConfig, items};
use saltern_config_loader::salt::{self, Handling, Role};
use saltern_wire::migration::{self, FindingKind};
use saltern_wire::{Map, Value};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::path::PathBuf;

/// The unsupported keys with which Salt forbids something.
const RESTRICTIONS: &str = "
    autoload_dynamic_modules autoreject_file disable_modules disable_states extmod_blacklist
    extmod_whitelist file_ignore_glob file_ignore_regex fileserver_followsymlinks
    fileserver_ignoresymlinks fips_mode gitfs_saltenv_blacklist gitfs_saltenv_whitelist
    grains_blacklist lock_saltenv max_minions mine_get publisher_acl_blacklist renderer_blacklist
    renderer_whitelist sudo_acl sudo_user user whitelist_modules whitelist_state_modules";

/// The error for a configuration that the master or the minion would not load, with its message.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct RefusedConfig(pub String);

/// A function that loads the text of a configuration file as the master or the minion would, and
/// fails if they would refuse it.
pub type Check<'a> = &'a dyn Fn(&str) -> Result<(), RefusedConfig>;

/// The result of converting a configuration.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Conversion {
    /// The keys of Saltern's configuration.
    pub keys: Map,
    /// What became of each of Salt's keys, sorted by class and name.
    pub findings: Vec<Finding>,
    /// The ways in which `keys` are less safe than Salt's configuration or Saltern's defaults.
    pub security_warnings: Vec<String>,
}

/// What became of one key of Salt's configuration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "KeyFinding")]
pub struct Finding {
    /// The name of the key.
    pub key: String,
    /// Whether the key keeps its effect.
    pub class: Class,
    /// The consequence for the operator.
    pub consequence: String,
    /// The last of Salt's files that sets the key, if any does.
    pub file: Option<PathBuf>,
}

/// Whether a key of Salt's configuration keeps its effect.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "KeyClass")]
pub enum Class {
    /// The key has the same effect in the new configuration.
    Converted,
    /// The key was added, so that Saltern behaves as Salt does by default.
    Added,
    /// The key was left out, and hosts get the same without it.
    NotNeeded,
    /// The key's effect is lost.
    Unsupported,
}

/// A conversion in progress.
pub struct Converter<'a> {
    salt: &'a SaltConfig,
    check: Check<'a>,
    entries: Vec<Entry>,
    findings: Vec<Finding>,
}

/// The smallest part of the new configuration that can be refused on its own.
struct Entry {
    /// The key under which a refusal is reported.
    origin: String,
    /// The mapping that holds the entry, or `None` for the top level.
    section: Option<&'static str>,
    name: String,
    value: Value,
}

impl Conversion {
    /// Returns the keys whose effect is lost.
    pub fn unsupported(&self) -> impl Iterator<Item = &Finding> {
        self.findings.iter().filter(|finding| finding.class == Class::Unsupported)
    }

    /// Returns the keys whose effect is lost, as findings that count against a switch to Saltern.
    pub fn obstacles(&self) -> Vec<migration::Finding> {
        self.unsupported().map(|finding| finding.in_assessment(FindingKind::Refused)).collect()
    }

    /// Returns the text of Saltern's configuration file.
    pub fn to_yaml(&self) -> String {
        to_yaml(&self.keys)
    }
}

impl Finding {
    /// Returns this finding as one of an assessment, at the line that sets the key.
    pub fn in_assessment(&self, kind: FindingKind) -> migration::Finding {
        let path = self.file.clone().unwrap_or_default();
        let start = format!("{}:", self.key.split(':').next().unwrap_or_default());
        let text = std::fs::read_to_string(&path).unwrap_or_default();
        let index = text.lines().position(|line| line.starts_with(&start)).unwrap_or(0);

        let file = path.display().to_string();
        migration::Finding { kind, file, line: index + 1, message: self.to_string() }
    }
}

impl Class {
    /// Returns the heading under which keys of this class are listed.
    pub fn heading(self) -> &'static str {
        match self {
            Self::Converted => "Converted",
            Self::Added => "Added",
            Self::NotNeeded => "Not needed",
            Self::Unsupported => "Unsupported",
        }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "`{}`: {}", self.key.escape_debug(), self.consequence)
    }
}

impl<'a> Converter<'a> {
    /// Begins a conversion of `salt`, which keeps only what `check` accepts.
    pub fn new(salt: &'a SaltConfig, check: Check<'a>) -> Self {
        Self { salt, check, entries: Vec::new(), findings: Vec::new() }
    }

    /// Converts one key that Salt's files set, as far as the rules are the same for all programs.
    ///
    /// Returns the value if the key is one that the program has too. The key is then reported as
    /// converted. The caller [sets](Self::set) it, and may replace that finding.
    #[must_use]
    pub fn convert_key(&mut self, key: &str, value: &Value) -> Option<Value> {
        let role = self.salt.role;
        let row = salt::classify(role, key);
        let handling = row.map_or(Handling::SaltOption, |row| row.handling);
        let consequence = match (row, role) {
            (Some(row), _) => row.consequence,
            (None, Role::Minion) => {
                "it is kept under `salt_options`, where modules and templates read it"
            }
            (None, Role::Master) => {
                "it is kept under `salt_options`; pillar templates need `pillar_host_access` to \
                 read it"
            }
        };

        // Salt writes a job for the mine into every minion's schedule. The minion does that job.
        let mut value = value.clone();
        if key == "schedule"
            && let Some(jobs) = value.as_object_mut()
        {
            jobs.retain(|name, job| !name.starts_with("__") && (name != "enabled" || *job != true));

            // Salt saves its scheduler's working data too: `run`, and lists that may be empty.
            for job in jobs.values_mut().filter_map(|job| job.as_object_mut()) {
                job.retain(|field, data| match field.as_str() {
                    "run" => false,
                    "run_explicit" | "skip_explicit" => salt::is_true(data),
                    _ => true,
                });
            }
        }

        let is_default = row.is_some() && salt::is_default(role, key, &value);
        let is_empty = !value.is_boolean() && !value.is_number() && !salt::is_true(&value);
        if is_default && (is_empty || handling == Handling::Unsupported) {
            self.report(key, Class::NotNeeded, "it has Salt's default value");
            return None;
        }

        match handling {
            Handling::NotNeeded => self.report(key, Class::NotNeeded, consequence),
            Handling::Unsupported => self.report(key, Class::Unsupported, consequence),
            Handling::Same | Handling::SaltOption | Handling::Rewritten
                if refers_to_database(&value) =>
            {
                let consequence = "`sdb://` values are not looked up; write the value itself";
                self.report(key, Class::Unsupported, consequence);
            }
            Handling::SaltOption => {
                self.report(key, Class::Converted, consequence);
                self.set_in("salt_options", key, key, value);
            }
            Handling::Same | Handling::Rewritten => {
                // The rewriting may replace this finding with a more specific one.
                self.report(key, Class::Converted, consequence);
                return self.rewrite(key, value);
            }
        }
        None
    }

    /// Rewrites a key that is treated alike for all programs, and then returns `None`. Returns the
    /// value of any other key.
    fn rewrite(&mut self, key: &str, value: Value) -> Option<Value> {
        match key {
            "include" | "default_include" => {
                self.report(key, Class::Converted, "the included files are merged into one");
            }
            "state_aggregate" if value.is_array() => {
                let consequence = "states are not aggregated; the key can only be true or false";
                self.report(key, Class::Unsupported, consequence);
            }
            "file_roots" | "pillar_roots" | "reactor" | "presence_events" => {}
            "log_level" => self.set(key, key, log_level(&value, self.salt.role)),
            "nodegroups" => self.set(key, key, to_mapping(&value).into()),
            _ => return Some(value),
        }
        None
    }

    /// Records what became of `key`, replacing an earlier finding about it.
    pub fn report(&mut self, key: &str, class: Class, consequence: impl Into<String>) {
        let top_level_key = key.split(':').next().unwrap_or(key);
        let file = self.salt.origins.get(top_level_key).cloned();
        self.findings.retain(|finding| finding.key != key);
        self.findings.push(Finding {
            key: key.into(),
            class,
            consequence: consequence.into(),
            file,
        });
    }

    /// Sets Saltern's key `name`, on behalf of Salt's key `origin`.
    pub fn set(&mut self, origin: &str, name: &str, value: Value) {
        self.entries.push(Entry { origin: origin.into(), section: None, name: name.into(), value });
    }

    /// Sets `name` in Saltern's mapping `section`, on behalf of Salt's key `origin`.
    fn set_in(&mut self, section: &'static str, origin: &str, name: &str, value: Value) {
        let section = Some(section);
        self.entries.push(Entry { origin: origin.into(), section, name: name.into(), value });
    }

    /// Sets a key that Salt's files do not set, unless the conversion has set it already.
    pub fn add(&mut self, name: &str, value: Value, reason: &str) {
        if !self.is_set(name) {
            self.set(name, name, value);
            self.report(name, Class::Added, reason);
        }
    }

    /// Returns whether the conversion has set the top-level key `name`.
    pub fn is_set(&self, name: &str) -> bool {
        self.entries.iter().any(|entry| entry.section.is_none() && entry.name == name)
    }

    /// Returns the values that the conversion has set under `name`, at the top level or in a
    /// mapping.
    pub fn values_of(&self, name: &str) -> impl Iterator<Item = &Value> {
        self.entries.iter().filter(move |entry| entry.name == name).map(|entry| &entry.value)
    }

    /// Returns the names that the conversion has set in Saltern's mapping `section`.
    pub fn names_in(&self, section: &str) -> Vec<&str> {
        let entries = self.entries.iter().filter(|entry| entry.section == Some(section));
        entries.map(|entry| entry.name.as_str()).collect()
    }

    /// Returns the class of the finding about `key`, if there is one.
    pub fn class_of(&self, key: &str) -> Option<Class> {
        self.findings.iter().find(|finding| finding.key == key).map(|finding| finding.class)
    }

    /// Takes back what was set on behalf of Salt's key `origin`, and the finding about that key.
    pub fn withdraw(&mut self, origin: &str) {
        self.entries.retain(|entry| entry.origin != origin);
        self.findings.retain(|finding| finding.key != origin);
    }

    /// Ends the conversion. Keys that the program refuses are left out and reported. The result has
    /// a security warning for each of Salt's restrictions that is lost.
    pub fn finish(mut self) -> Conversion {
        let keys = self.accepted_keys();
        let mut findings = self.findings;

        let mut security_warnings = Vec::new();
        for Finding { key, class, .. } in &findings {
            let is_restriction = RESTRICTIONS.split_whitespace().any(|name| name == key);
            if is_restriction && *class == Class::Unsupported {
                security_warnings.push(format!("The restriction `{key}` no longer applies."));
            }
        }

        findings.sort_by(|a, b| (a.class, &a.key).cmp(&(b.class, &b.key)));
        Conversion { keys, findings, security_warnings }
    }

    /// Returns the keys that `check` accepts, and reports the others as unsupported.
    fn accepted_keys(&mut self) -> Map {
        let check = self.check;
        let mut pending = std::mem::take(&mut self.entries);
        let all = pending.iter().fold(Map::new(), with_entry);
        if check(&to_yaml(&all)).is_ok() {
            return all;
        }

        // Add the entries one by one. An entry may need a later one, so repeat while that helps.
        let mut keys = Map::new();
        loop {
            let count = pending.len();
            let mut refused = Vec::new();
            for entry in pending {
                let extended = with_entry(keys.clone(), &entry);
                match check(&to_yaml(&extended)) {
                    Ok(()) => keys = extended,
                    Err(cause) => refused.push((entry, cause)),
                }
            }

            if refused.len() == count {
                for (entry, cause) in refused {
                    let consequence = format!("it was left out of the new configuration: {cause}");
                    self.report(&entry.origin, Class::Unsupported, consequence);
                }
                return keys;
            }
            pending = refused.into_iter().map(|(entry, _)| entry).collect();
        }
    }
}

/// Returns `keys` with `entry` added.
fn with_entry(mut keys: Map, entry: &Entry) -> Map {
    let value = entry.value.clone();
    match entry.section {
        Some(section) => keys.entry(section).or_insert(Value::Null)[&entry.name] = value,
        None => drop(keys.insert(entry.name.clone(), value)),
    }
    keys
}

/// Formats `keys` as YAML in which every value keeps its type.
pub fn to_yaml(keys: &Map) -> String {
    let document = Value::Object(keys.clone());
    let is_faithful = |text: &String| {
        serde_saphyr::from_str::<Value>(text).is_ok_and(|parsed| parsed == document)
    };

    // JSON is YAML too, and quotes every string.
    let yaml = serde_saphyr::to_string(&document).ok().filter(is_faithful);
    yaml.unwrap_or_else(|| format!("{document:#}\n"))
}

/// Returns whether `value` contains a reference that Salt looks up when it starts.
pub fn refers_to_database(value: &Value) -> bool {
    match value {
        Value::String(text) => text.starts_with("sdb://"),
        Value::Array(items) => items.iter().any(refers_to_database),
        Value::Object(entries) => entries.values().any(refers_to_database),
        Value::Null | Value::Bool(_) | Value::Number(_) => false,
    }
}

/// Returns the entries of a mapping, or of a list of mappings.
pub fn to_mapping(value: &Value) -> Map {
    let mappings = items(value).iter().filter_map(Value::as_object);
    mappings.flat_map(Map::clone).collect()
}

/// Returns a string itself, and any other value as it is written in JSON.
pub fn to_text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

/// Returns the log level of `role` that is closest to Salt's `level`.
fn log_level(level: &Value, role: Role) -> Value {
    let name = match (to_text(level).to_lowercase().as_str(), role) {
        ("quiet" | "critical" | "error", _) => "error",
        ("info" | "profile", _) => "info",
        ("debug", _) => "debug",
        ("trace" | "garbage" | "all", _) => "trace",
        (_, Role::Master) => "warning",
        (_, Role::Minion) => "warn",
    };
    name.into()
}
