//! Converts Salt's configuration to Saltern's, key by key.
//!
//! The table of Salt's keys decides what becomes of a key. The submodules handle the keys whose
//! values need rewriting, and add the keys that give Saltern one of Salt's defaults.

mod access;
mod automation;
mod master;
mod minion;
mod reactor;
mod roots;
mod security;
mod sign_in;

pub(crate) use access::review_steps;
pub use roots::TREES;
pub(crate) use sign_in::{LDAP_PASSWORD_FILE, ldap_password};

use crate::read::SaltConfig;
use crate::takeover;
use saltern_config_loader::salt::{self, Handling, Role};
use saltern_wire::access::AccessRules;
use saltern_wire::migration::{self, FindingKind};
use saltern_wire::{Map, Value};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::path::PathBuf;

/// A function that loads the text of a configuration file as the master or the minion would, and
/// returns the error message if that fails.
pub type Check<'a> = &'a dyn Fn(&str) -> Result<(), String>;

/// The result of converting a configuration.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Conversion {
    /// The keys of Saltern's configuration.
    pub keys: Map,
    /// The definitions of a master's automations, as `saltern automation push` takes them.
    pub automation: Map,
    /// The permissions of a master's users, as `saltern access push` takes them.
    pub access: AccessRules,
    /// What became of each of Salt's keys, sorted by class and name.
    pub findings: Vec<Finding>,
    /// The secrets to which `keys` refer by name.
    pub secrets: Vec<Secret>,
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

/// A credential that the operator has to store with `saltern secret set`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Secret {
    /// The name under which the converted keys refer to the secret.
    pub name: String,
    /// The value, or its location.
    pub value: SecretValue,
}

/// The value of a [`Secret`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SecretValue {
    /// A password or token from Salt's configuration.
    Text(String),
    /// A file that holds the value, such as a private key.
    File(PathBuf),
}

/// A conversion in progress.
struct Converter<'a> {
    salt: &'a SaltConfig,
    check: Check<'a>,
    entries: Vec<Entry>,
    findings: Vec<Finding>,
    secrets: Vec<Secret>,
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

/// Converts `salt`, and keeps only what `check` accepts.
///
/// Reads the directories in `file_roots` and `pillar_roots`, to expand globs, to find the
/// targets of symbolic links, and to see whether pillar templates use the master's host. Also reads
/// the reaction files, to find the permissions that they need, and this host's time zone.
pub fn convert(salt: &SaltConfig, check: Check<'_>) -> Conversion {
    let mut converter =
        Converter { salt, check, entries: Vec::new(), findings: Vec::new(), secrets: Vec::new() };

    for (key, value) in &salt.options {
        converter.convert_key(key, value);
    }
    match salt.role {
        Role::Master => converter.complete_master(),
        Role::Minion => converter.complete_minion(),
    }
    converter.convert_roots();

    let mut reactor = reactor::ConvertedReactor::default();
    let mut access = AccessRules::default();
    if salt.role == Role::Master {
        reactor = converter.convert_reactor();
        let zone = automation::local_time_zone();
        let warnings = converter.convert_schedules(&mut reactor.config, zone.as_deref());
        reactor.security_warnings.extend(warnings);
        converter.convert_returners(&mut reactor.config);
        converter.convert_peers(&mut reactor.config);
        converter.convert_sign_in();
        converter.report_obstacles_to_stock_minions();
        access = converter.convert_access();
    }

    let keys = converter.accepted_keys();
    let mut security_warnings = converter.security_warnings(&keys);
    security_warnings.extend(reactor.security_warnings);
    security_warnings.extend(access::security_warnings(&access));
    let Converter { mut findings, secrets, .. } = converter;
    findings.sort_by(|a, b| (a.class, &a.key).cmp(&(b.class, &b.key)));
    Conversion { keys, automation: reactor.config, access, findings, secrets, security_warnings }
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

    /// Returns the text of the file for `saltern automation push`, or `None` if it would be empty.
    pub fn automation_yaml(&self) -> Option<String> {
        (!self.automation.is_empty()).then(|| to_yaml(&self.automation))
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

impl Converter<'_> {
    /// Converts one key that Salt's files set.
    fn convert_key(&mut self, key: &str, value: &Value) {
        let role = self.salt.role;
        let row = salt::classify(role, key);
        if role == Role::Minion && row.is_none() && self.convert_own_key(key, value) {
            return;
        }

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
            return self.report(key, Class::NotNeeded, "it has Salt's default value");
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
                if let Some(value) = self.rewrite(key, value) {
                    self.set(key, key, value);
                }
            }
        }
    }

    /// Keeps a minion's `key` if it is one of Saltern's own, such as `ca_fingerprint`.
    /// Provisioning tools can write such keys only into Salt's files.
    ///
    /// Returns whether the key is one of them. A name such as `region` may also be the operator's
    /// own key, so it stays readable for templates.
    fn convert_own_key(&mut self, key: &str, value: &Value) -> bool {
        // A single word is too common a name to report a value that does not fit our key.
        let probe = if key.contains('_') { Value::Null } else { value.clone() };
        if (self.check)(&to_yaml(&Map::from_iter([(key.to_owned(), probe)]))).is_err() {
            return false;
        }

        self.report(key, Class::Converted, "it is one of Saltern's own keys, and takes effect");
        if key == "salt_options" {
            for (name, value) in to_mapping(value) {
                self.set_in("salt_options", &format!("{key}:{name}"), &name, value);
            }
            return true;
        }

        self.set(key, key, value.clone());
        if key != "enrolment_token" {
            self.set_in("salt_options", key, key, value.clone());
        }
        true
    }

    /// Returns the value that `key` has in Saltern's configuration, or `None` if the key does not
    /// appear there under its own name.
    fn rewrite(&mut self, key: &str, value: Value) -> Option<Value> {
        match (key, self.salt.role) {
            ("include" | "default_include", _) => {
                self.report(key, Class::Converted, "the included files are merged into one");
                None
            }
            ("state_aggregate", _) if value.is_array() => {
                let consequence = "states are not aggregated; the key can only be true or false";
                self.report(key, Class::Unsupported, consequence);
                None
            }
            ("file_roots" | "pillar_roots" | "reactor" | "presence_events", _) => None,
            (_, Role::Master) if automation::KEYS.contains(&key) => None,
            (_, Role::Master) if access::KEYS.contains(&key) || sign_in::converts(key) => None,
            // Each entry is set by itself, so that an invalid one does not take the others with it.
            ("schedule" | "beacons", Role::Minion) if value.is_object() => {
                let section = if key == "schedule" { "schedule" } else { "beacons" };
                for (name, entry) in to_mapping(&value) {
                    self.set_in(section, &format!("{key}:{name}"), &name, entry);
                }
                None
            }
            ("log_level", role) => Some(log_level(&value, role)),
            ("nodegroups", _) => Some(to_mapping(&value).into()),
            (_, Role::Master) => self.rewrite_for_master(key, value),
            (_, Role::Minion) => self.rewrite_for_minion(key, value),
        }
    }

    /// Reports the keys that native minions do not need, but that the import of keys refuses.
    fn report_obstacles_to_stock_minions(&mut self) {
        for (key, advice) in takeover::obstacles(self.salt) {
            if self.findings.iter().any(|each| each.key == key && each.class == Class::NotNeeded) {
                let consequence = format!("this affects only stock minions: {advice}");
                self.report(key, Class::Unsupported, consequence);
            }
        }
    }

    /// Records what became of `key`, replacing an earlier finding about it.
    fn report(&mut self, key: &str, class: Class, consequence: impl Into<String>) {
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
    fn set(&mut self, origin: &str, name: &str, value: Value) {
        self.entries.push(Entry { origin: origin.into(), section: None, name: name.into(), value });
    }

    /// Sets `name` in Saltern's mapping `section`, on behalf of Salt's key `origin`.
    fn set_in(&mut self, section: &'static str, origin: &str, name: &str, value: Value) {
        let section = Some(section);
        self.entries.push(Entry { origin: origin.into(), section, name: name.into(), value });
    }

    /// Sets a key that Salt's files do not set, unless the conversion has set it already.
    fn add(&mut self, name: &str, value: Value, reason: &str) {
        if !self.is_set(name) {
            self.set(name, name, value);
            self.report(name, Class::Added, reason);
        }
    }

    /// Returns whether the conversion has set the top-level key `name`.
    fn is_set(&self, name: &str) -> bool {
        self.entries.iter().any(|entry| entry.section.is_none() && entry.name == name)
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
fn to_yaml(keys: &Map) -> String {
    let document = Value::Object(keys.clone());
    let is_faithful = |text: &String| {
        serde_saphyr::from_str::<Value>(text).is_ok_and(|parsed| parsed == document)
    };

    // JSON is YAML too, and quotes every string.
    let yaml = serde_saphyr::to_string(&document).ok().filter(is_faithful);
    yaml.unwrap_or_else(|| format!("{document:#}\n"))
}

/// Returns whether `value` contains a reference that Salt looks up when it starts.
fn refers_to_database(value: &Value) -> bool {
    match value {
        Value::String(text) => text.starts_with("sdb://"),
        Value::Array(items) => items.iter().any(refers_to_database),
        Value::Object(entries) => entries.values().any(refers_to_database),
        Value::Null | Value::Bool(_) | Value::Number(_) => false,
    }
}

/// Returns the entries of a mapping, or of a list of mappings.
fn to_mapping(value: &Value) -> Map {
    let mappings = crate::read::items(value).iter().filter_map(Value::as_object);
    mappings.flat_map(Map::clone).collect()
}

/// Returns a string itself, and any other value as it is written in JSON.
fn to_text(value: &Value) -> String {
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
