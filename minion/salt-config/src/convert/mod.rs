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

mod assessment;
mod minion;
mod remotes;
mod roots;
mod schedule;

pub use minion::convert_minion;
pub use roots::{FILE_TREE, PILLAR_TREE, Tree};

use crate::read::{SKIPPED, SaltConfig, items};
use crate::version::{Installed, Release};
use saltern_config_loader::salt::{self, Handling, Role};
use saltern_wire::master_options::{SaltVersion, jinja_default};
use saltern_wire::migration::{self, FindingKind};
use saltern_wire::{Map, Value, cli_defaults};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::path::{Path, PathBuf};

/// The unsupported keys with which Salt forbids something.
const RESTRICTIONS: &str = "
    autoload_dynamic_modules autoreject_file disable_beacons disable_grains disable_modules
    disable_pillars disable_runners disable_states disable_tops disable_wheels extmod_blacklist
    extmod_whitelist file_ignore_glob file_ignore_regex fileserver_followsymlinks
    fileserver_ignoresymlinks fips_mode gitfs_saltenv_blacklist gitfs_saltenv_whitelist
    grains_blacklist lock_saltenv max_minions mine_get publisher_acl_blacklist renderer_blacklist
    renderer_whitelist sudo_acl sudo_user user whitelist_modules whitelist_state_modules";

/// The keys whose entries are independent, so that an invalid entry can be left out and the others
/// kept. Never add a key that restricts access: without one of its entries, it could allow more.
const DIVISIBLE: [&str; 8] = [
    "ext_pillar",
    "file_roots",
    "git_pillar",
    "gitfs_remotes",
    "master_tops",
    "mine_functions",
    "nodegroups",
    "pillar_roots",
];

/// The keys that can be unsupported without silently changing the result of a call or a state run.
const APART_FROM_RUNS: [&str; 6] =
    ["beacons", "engines", "mine_functions", "nodegroups", "reactor", "schedule"];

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
    /// The file that the finding is about, if there is one.
    pub file: Option<PathBuf>,
    /// The line in that file, counted from 1, if it is known.
    pub line: Option<usize>,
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
    /// The key stays readable for templates and Python modules. Nothing else obeys it.
    Kept,
    /// The key was left out, and hosts get the same without it.
    NotNeeded,
    /// Salt ignores this part of its configuration, and so does Saltern.
    Ignored,
    /// The import could not find out whether the behaviour stays the same.
    Unchecked,
    /// The behaviour differs from Salt's in the cases that the finding describes.
    Differs,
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
    /// Whether `section` is a list, of which the entry is the next item.
    is_item: bool,
}

impl Conversion {
    /// Returns the keys whose effect is lost.
    pub fn unsupported(&self) -> impl Iterator<Item = &Finding> {
        self.findings.iter().filter(|finding| finding.class == Class::Unsupported)
    }

    /// Returns the other findings that an operator should read before a switch to Saltern.
    pub fn differences(&self) -> Vec<migration::Finding> {
        let assess = |finding: &Finding| match finding.class {
            Class::Ignored | Class::Differs => Some(finding.in_assessment(FindingKind::Differs)),
            Class::Unchecked => Some(finding.in_assessment(FindingKind::Unknown)),
            Class::Converted
            | Class::Added
            | Class::Kept
            | Class::NotNeeded
            | Class::Unsupported => None,
        };

        // Skip the finding about Salt's release, which is the only one without a file. An
        // assessment reports the release itself.
        self.findings.iter().filter(|finding| finding.file.is_some()).filter_map(assess).collect()
    }

    /// Returns the text of Saltern's configuration file.
    pub fn to_yaml(&self) -> String {
        to_yaml(&self.keys)
    }
}

impl Finding {
    /// Creates a finding at the line of `salt` that sets `key`.
    pub fn about(salt: &SaltConfig, key: &str, class: Class, consequence: String) -> Self {
        let (file, line) = salt.locate(key).unzip();
        Self { key: key.into(), class, consequence, file, line }
    }

    /// Returns the file and the line as `FILE:LINE`, as far as they are known.
    pub fn place(&self) -> Option<String> {
        let file = self.file.as_ref()?.display();
        Some(self.line.map_or_else(|| file.to_string(), |line| format!("{file}:{line}")))
    }

    /// Returns whether a call or a state run could silently have another result than in Salt.
    pub fn affects_runs(&self) -> bool {
        let key = self.key.split(':').next().unwrap_or_default();
        self.class == Class::Unsupported && !APART_FROM_RUNS.contains(&key)
    }

    /// Converts this finding to a finding of `saltern migrate assess` with the given `kind`.
    pub fn in_assessment(&self, kind: FindingKind) -> migration::Finding {
        let file = self.file.clone().unwrap_or_default().display().to_string();
        migration::Finding { kind, file, line: self.line.unwrap_or(1), message: self.to_string() }
    }
}

impl Class {
    /// Returns the heading under which keys of this class are listed.
    pub fn heading(self) -> &'static str {
        match self {
            Self::Converted => "Converted",
            Self::Added => "Added",
            Self::Kept => "Kept",
            Self::NotNeeded => "Not needed",
            Self::Ignored => "Ignored",
            Self::Unchecked => "Not checked",
            Self::Differs => "Differs",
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
        let handling = row.map_or(Handling::Kept, |row| row.handling);
        let consequence = match (row, role) {
            (Some(row), _) => row.consequence,
            (None, Role::Minion) => {
                "it is kept under `salt_options`, where modules and templates find it"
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
        let is_lost = matches!(handling, Handling::Differs | Handling::Unsupported);
        let is_off = handling == Handling::CliDefault && key != "output_indent" && value == 0;
        if is_default && (is_empty || is_lost || is_off) {
            self.report(key, Class::NotNeeded, "it has Salt's default value");
            return None;
        }

        match handling {
            Handling::NotNeeded => self.report(key, Class::NotNeeded, consequence),
            Handling::Unsupported => self.report(key, Class::Unsupported, consequence),
            Handling::Differs => self.report(key, Class::Differs, consequence),
            Handling::CliDefault => self.convert_cli_default(key, value, consequence),
            // The credential for Vault may come from the environment, and has its own rules.
            Handling::Rewritten if key == "vault" => return Some(value),
            // A module reads its settings, such as `mysql.pass`, without resolving them.
            Handling::Kept if refers_to_database(&value) && !key.contains('.') => {
                let consequence = format!(
                    "{consequence}; `config.get` and `config.option` look up its `sdb://` values, \
                     but `opts` and `__opts__` have the URLs"
                );
                self.report(key, Class::Differs, consequence);
                self.set_in("salt_options", key, key, value);
            }
            Handling::Same | Handling::SaltOption | Handling::Kept | Handling::Rewritten
                if refers_to_database(&value) =>
            {
                let consequence = "`sdb://` values are not looked up; write the value itself";
                self.report(key, Class::Unsupported, consequence);
            }
            Handling::Kept => {
                self.report(key, Class::Kept, consequence);
                self.set_in("salt_options", key, key, value);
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

    /// Moves the default of a command's flag to `cli_defaults`.
    fn convert_cli_default(&mut self, key: &str, value: Value, consequence: &str) {
        // Salt ignores the case of `state_output`.
        let value = value.as_str().map(|text| text.to_lowercase().into()).unwrap_or(value);
        if let Err(error) = cli_defaults::to_flag(key, &value) {
            let limits_jobs = key.starts_with("batch") || key == "subset";
            let class = if limits_jobs { Class::Unsupported } else { Class::Differs };
            return self.report(key, class, format!("it was left out: {error}"));
        }

        self.report(key, Class::Converted, format!("under `cli_defaults`, {consequence}"));
        self.set_in("cli_defaults", key, key, value);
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
            // Salt's `salt` also takes this key for its option `--failhard`.
            "failhard" if value == true && self.salt.role == Role::Master => {
                self.set_in("cli_defaults", key, key, value.clone());
                return Some(value);
            }
            "jinja_env" | "jinja_sls_env" if value.is_object() => {
                for (name, option) in to_mapping(&value) {
                    let origin = format!("{key}:{name}");
                    let section = if key == "jinja_env" { "jinja_env" } else { "jinja_sls_env" };
                    if jinja_default(&name).is_some() {
                        self.set_in(section, &origin, &name, option);
                    } else {
                        self.report(&origin, Class::Ignored, "Salt does not pass it to Jinja");
                    }
                }
            }
            "log_level" => self.set(key, key, log_level(&value, self.salt.role)),
            "nodegroups" if !items(&value).iter().all(Value::is_object) => {
                let consequence = "it was left out, because it is not a mapping";
                self.report(key, Class::Unsupported, consequence);
            }
            "nodegroups" => self.set(key, key, to_mapping(&value).into()),
            _ => return Some(value),
        }
        None
    }

    /// Records what became of `key`, replacing an earlier finding about it.
    pub fn report(&mut self, key: &str, class: Class, consequence: impl Into<String>) {
        self.findings.retain(|finding| finding.key != key);
        self.findings.push(Finding::about(self.salt, key, class, consequence.into()));
    }

    /// Records a finding about `key` at `line` of `file`, such as a reaction file that the key
    /// names. A key can have several such findings.
    pub fn report_at(
        &mut self,
        key: &str,
        class: Class,
        consequence: impl Into<String>,
        file: &Path,
        line: usize,
    ) {
        let finding = Finding {
            key: key.into(),
            class,
            consequence: consequence.into(),
            file: Some(file.into()),
            line: Some(line),
        };
        if !self.findings.contains(&finding) {
            self.findings.push(finding);
        }
    }

    /// Sets Saltern's key `name`, on behalf of Salt's key `origin`.
    pub fn set(&mut self, origin: &str, name: &str, value: Value) {
        self.entries.push(Entry {
            origin: origin.into(),
            section: None,
            name: name.into(),
            value,
            is_item: false,
        });
    }

    /// Sets `name` in Saltern's mapping `section`, on behalf of Salt's key `origin`.
    pub fn set_in(&mut self, section: &'static str, origin: &str, name: &str, value: Value) {
        let section = Some(section);
        self.entries.push(Entry {
            origin: origin.into(),
            section,
            name: name.into(),
            value,
            is_item: false,
        });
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
        self.add_compatibility();
        for (file, line) in &self.salt.skipped {
            let name = file.file_name().unwrap_or_default().to_string_lossy();
            self.report_at(&format!("{name} (file)"), Class::Ignored, SKIPPED, file, *line);
        }

        let keys = self.accepted_keys();
        let mut findings = self.findings;

        // If a part of a converted key has a problem, such as `nodegroups:web`, say so in the
        // finding about the whole key.
        let incomplete: Vec<String> = (findings.iter())
            .filter(|finding| finding.class >= Class::Unchecked)
            .filter_map(|finding| Some(finding.key.split_once(':')?.0.to_owned()))
            .collect();
        for finding in &mut findings {
            if finding.class == Class::Converted && incomplete.contains(&finding.key) {
                finding.consequence += " (except as listed below)";
            }
        }

        let mut security_warnings = Vec::new();
        for Finding { key, class, .. } in &findings {
            let is_restriction = RESTRICTIONS.split_whitespace().any(|name| name == key);
            if is_restriction && *class == Class::Unsupported {
                security_warnings.push(format!("The restriction `{key}` no longer applies."));
            }
        }

        findings.sort_by(|a, b| (a.class, &a.key, a.line).cmp(&(b.class, &b.key, b.line)));
        Conversion { keys, findings, security_warnings }
    }

    /// Sets `salt_compatibility` to match the release of Salt. Does nothing if the key is already
    /// set, or if [`SaltConfig::set_version`] was not called.
    fn add_compatibility(&mut self) {
        const KEY: &str = "salt_compatibility";

        let (release, reason) = match self.salt.release.as_ref().filter(|_| !self.is_set(KEY)) {
            None => return,
            Some(Release::Named(release)) => (*release, format!("you have named Salt {release}")),
            Some(Release::Installed(Installed { release, path })) => {
                (*release, format!("this host has Salt {release} ({})", path.display()))
            }
            Some(Release::Unknown) => {
                let consequence = "no Salt was found on this host, so Saltern follows Salt 3008; \
                                   name your release with --salt-version";
                return self.report(KEY, Class::Unchecked, consequence);
            }
        };

        let number = SaltVersion::nearest_to(release).number();
        self.add(KEY, number.into(), &format!("it is {number}, because {reason}"));
    }

    /// Returns the keys that `check` accepts, and reports the others as unsupported.
    fn accepted_keys(&mut self) -> Map {
        let check = self.check;
        let entries = std::mem::take(&mut self.entries);
        let all = entries.iter().fold(Map::new(), with_entry);
        let Err(first_refusal) = check(&to_yaml(&all)) else { return all };

        let entries: Vec<Entry> = entries.into_iter().flat_map(Entry::divide).collect();
        let mut results = vec![Err(first_refusal); entries.len()];
        let accepted = |results: &[Result<(), RefusedConfig>]| {
            let kept = entries.iter().zip(results).filter(|(_, result)| result.is_ok());
            kept.map(|(entry, _)| entry).fold(Map::new(), with_entry)
        };

        // Add the entries one by one. An entry may need a later one, so repeat while that helps.
        let mut has_grown = true;
        while std::mem::take(&mut has_grown) {
            for index in 0..entries.len() {
                if results[index].is_err() {
                    results[index] = Ok(());
                    results[index] = check(&to_yaml(&accepted(&results)));
                    has_grown |= results[index].is_ok();
                }
            }
        }

        for (entry, result) in entries.iter().zip(&results) {
            if let Err(cause) = result {
                let consequence = format!("it was left out of the new configuration: {cause}");
                self.report(&entry.origin, Class::Unsupported, consequence);
            }
        }
        accepted(&results)
    }
}

impl Entry {
    /// Splits the entry of a [`DIVISIBLE`] key into one entry for each of its items or keys.
    /// Returns any other entry unchanged.
    fn divide(self) -> Vec<Self> {
        let section = DIVISIBLE.into_iter().find(|key| self.section.is_none() && self.name == *key);
        let is_item = self.value.is_array();
        let parts: Map = match self.value.as_array() {
            Some(items) => {
                (1_usize..).map(|number| number.to_string()).zip(items.clone()).collect()
            }
            None => to_mapping(&self.value),
        };
        if section.is_none() || parts.is_empty() {
            return vec![self];
        }

        let to_entry = |(name, value)| Self {
            origin: format!("{}:{name}", self.origin),
            section,
            name,
            value,
            is_item,
        };
        parts.into_iter().map(to_entry).collect()
    }
}

/// Returns `keys` with `entry` added.
fn with_entry(mut keys: Map, entry: &Entry) -> Map {
    let value = entry.value.clone();
    match entry.section {
        Some(section) if entry.is_item => {
            let list = keys.entry(section).or_insert(Value::Null);
            *list = [items(list), &[value]].concat().into();
        }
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
