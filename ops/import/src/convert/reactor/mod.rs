//! Converts a master's `reactor` and `presence_events` into definitions of automations.
//!
//! Salt's reactor may do everything, but a rule needs a permission for minion keys and for URLs.
//! The conversion therefore tries the reaction files on sample events, which also shows where they
//! behave differently than in Salt (ADR 138).
//!
//! Salt's reactor also trusts every minion. A rule that minions can trigger gets `from: '*'`, even
//! if its files seem to act only on the sender, because a template can compute any target.

mod files;
mod offline;
mod samples;
#[cfg(test)]
mod tests;
mod trial;

use super::MasterConverter;
use files::Rule;
use saltern_config_loader::salt::is_true;
use saltern_model::automation;
use saltern_model::automation::senders::minions_can_trigger;
use saltern_salt_config::convert::{Class, to_text};
use saltern_salt_config::{expand_glob, has_wildcard, items, read_yaml};
use saltern_wire::files::SaltUrl;
use saltern_wire::runner::{Client, RunnerCall};
use saltern_wire::{Map, Value};
use samples::Sample;
use serde_json::json;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// The directory that the root of the reactor tree stands for.
const REACTOR_DIR: &str = "/srv/reactor";

/// The functions that need the permission `keys`, without their client.
const KEY_FUNCTIONS: [&str; 3] = ["key.accept", "key.reject", "key.delete"];

/// The converted reactor of a master.
#[derive(Default)]
pub(super) struct ConvertedReactor {
    /// The content of the file for `saltern automation push`.
    pub(super) config: Map,
    /// The permissions that are wider than the rules probably need.
    pub(super) security_warnings: Vec<String>,
    /// The directories of the reactor tree.
    roots: Vec<PathBuf>,
    /// The names that rules use in that tree. They may contain wildcards.
    names: Vec<String>,
}

/// The permissions that the reaction files of one rule need.
#[derive(Default)]
struct Needs {
    changes_keys: bool,
    creates_machines: bool,
    destroys_machines: bool,
    url_prefixes: BTreeSet<String>,
}

impl MasterConverter<'_> {
    /// Converts a master's reactor, and sets the keys that it needs. Call this after the roots have
    /// been converted.
    pub(super) fn convert_reactor(&mut self) -> ConvertedReactor {
        let mut converted = ConvertedReactor::default();
        let has_presence = is_true(self.salt.get("presence_events"));

        let mut rules = Vec::new();
        let mut known_calls = Vec::new();
        for (tag, files) in self.reactor_map() {
            let mut rule =
                Rule { tag: &tag, samples: Sample::matching(&tag), needs: Needs::default() };
            let mut names = Vec::new();
            for file in items(&files).iter().map(to_text) {
                if self.examine_files(&file, &mut rule, &mut known_calls) {
                    // Salt merges the calls of a file that is listed twice.
                    let name = self.name_in_tree(file, &mut converted);
                    if !names.contains(&name) {
                        names.push(name);
                    }
                }
            }
            if names.is_empty() {
                continue;
            }
            self.examine_tag(&rule);

            let needs = rule.needs;
            let trusts_minions = minions_can_trigger(&tag, &[]);
            let rule = json!({ &tag: needs.to_rule(&names, trusts_minions) });
            let alone = json!({ "reactor": [&rule], "presence_events": has_presence });
            if let Err(error) = automation::parse(&alone) {
                let consequence = format!("the rule was left out: {}", error.problem);
                self.converter.report(&format!("reactor:{tag}"), Class::Unsupported, consequence);
                continue;
            }

            if trusts_minions {
                converted.security_warnings.push(format!(
                    "Any minion can trigger the rule for {tag:?}, and so act on other hosts, as \
                     in Salt. Narrow its `from` in automation.yaml, or remove that key if the \
                     rule acts only on the sender."
                ));
            }
            converted.security_warnings.extend(needs.warnings(&format!("rule for {tag:?}")));
            rules.push(rule);
        }

        if !rules.is_empty() {
            converted.config.insert("reactor".into(), rules.into());
            let reason = "Salt starts the jobs of a rule at once; remove `ordered: false` from a \
                          rule to run them one at a time on each minion";
            self.converter.report("reactor:ordered", Class::Added, reason);
        }
        if has_presence {
            converted.config.insert("presence_events".into(), true.into());
        }
        if !converted.roots.is_empty() {
            let dirs: Vec<_> = converted.roots.iter().map(|dir| dir.to_string_lossy()).collect();
            let reason = "the reaction files in these directories form the reactor tree";
            self.converter.add("reactor_roots", json!({ "base": dirs }), reason);
        }
        converted
    }

    /// Returns the list of reaction files for each tag, and reports a map that cannot be used.
    fn reactor_map(&mut self) -> Map {
        // The key may name a file that holds the map.
        let mut entries = self.salt.get("reactor").clone();
        if let Some(file) = entries.as_str().filter(|file| !file.is_empty()) {
            let path = self.local_paths(file).into_iter().next();
            entries = path.and_then(|path| read_yaml(&path).ok()).unwrap_or(Value::Bool(true));
        }
        if !is_true(&entries) {
            return Map::new();
        }

        let has_one_tag = |entry: &Value| entry.as_object().is_some_and(|entry| entry.len() == 1);
        if !entries.is_array() {
            let consequence = "it is neither a list with one tag in each entry, nor a readable \
                               file with such a list; write the rules into automation.yaml";
            self.converter.report("reactor", Class::Unsupported, consequence);
        }
        for (index, entry) in entries.as_array().into_iter().flatten().enumerate() {
            if !has_one_tag(entry) {
                let consequence = "Salt skips an entry that does not have exactly one tag";
                self.converter.report(
                    &format!("reactor:{}", index + 1),
                    Class::Ignored,
                    consequence,
                );
            }
        }

        // As in Salt, a tag may be repeated.
        let mut map = Map::new();
        let usable = entries.as_array().into_iter().flatten().filter(|entry| has_one_tag(entry));
        for (tag, files) in usable.filter_map(Value::as_object).flatten() {
            let known = map.entry(tag).or_insert(Value::Null);
            *known = [items(known), items(files)].concat().into();
        }
        map
    }

    /// Returns the directories that the converted `file_roots` has for `environment` (default
    /// `base`).
    fn file_roots(&self, environment: Option<&str>) -> Vec<PathBuf> {
        let environment = environment.unwrap_or("base");
        let roots = self.converter.values_of("file_roots");
        roots.flat_map(|roots| items(&roots[environment])).map(|dir| to_text(dir).into()).collect()
    }

    /// Returns the files on this host that `file`, a `salt://` URL or a path, stands for. Both may
    /// contain wildcards.
    fn local_paths(&self, file: &str) -> Vec<PathBuf> {
        let Some(url) = SaltUrl::parse(file) else {
            return expand_glob(Path::new("/"), file).unwrap_or_default();
        };
        let mut found = self
            .file_roots(url.saltenv)
            .into_iter()
            .filter_map(|root| expand_glob(&root, url.path).ok().filter(|paths| !paths.is_empty()));
        found.next().unwrap_or_default()
    }

    /// Returns the name that the reaction file `file` has in Saltern, and adds its directory to
    /// `converted` if it belongs to the reactor tree.
    fn name_in_tree(&mut self, file: String, converted: &mut ConvertedReactor) -> String {
        let ConvertedReactor { roots, names, .. } = converted;
        let path = Path::new(&file);
        if !path.is_absolute() {
            return file;
        }
        if let Some(name) =
            self.file_roots(None).iter().find_map(|root| path.strip_prefix(root).ok())
        {
            return format!("salt://{}", name.display());
        }

        // A rule can keep an absolute path below `/srv/reactor`, because Saltern resolves it.
        let is_usual = path.starts_with(REACTOR_DIR);
        let dir = reactor_root(path);
        let name = path.strip_prefix(dir).unwrap_or(path).to_string_lossy().into_owned();

        // The directories are merged, so each name must find files only in its own directory. The
        // tree must not take in Salt's keys either.
        let finds =
            |root: &Path, name: &str| expand_glob(root, name).is_ok_and(|paths| !paths.is_empty());
        let is_new = !roots.iter().any(|root| root == dir);
        let is_ambiguous = roots.iter().any(|root| root != dir && finds(root, &name))
            || (is_new && names.iter().any(|earlier| finds(dir, earlier)));
        if is_ambiguous || self.salt.dir.starts_with(dir) {
            let consequence = format!(
                "its directory cannot become a part of the reactor tree; move the file to \
                 {REACTOR_DIR}, under a name of its own"
            );
            self.converter.report(&format!("reactor:{file}"), Class::Unsupported, consequence);
            return file;
        }

        if is_new && dir.is_dir() {
            roots.push(dir.to_owned());
        }
        names.push(name.clone());
        if is_usual { file } else { name }
    }

    /// Sets the keys that a master needs for `name`, a function or module of this `kind`, such as
    /// `runners`. One of the installation's own needs no Salt.
    pub(super) fn enable_module(&mut self, kind: &str, name: &str, reason: &str) {
        let module = name.split('.').next().unwrap_or_default();
        let is_in_root = |root: &PathBuf| has_module(&root.join(format!("_{kind}")), module);
        if self.file_roots(None).iter().any(is_in_root) || self.is_extension(kind, module) {
            self.converter.add("pillar_host_access", true.into(), reason);
        } else {
            self.enable_python(reason);
        }
    }

    /// Returns whether `extension_modules` has `module` in its subdirectory `kind`.
    pub(super) fn is_extension(&self, kind: &str, module: &str) -> bool {
        let mut dirs = self.converter.values_of("extension_modules").filter_map(Value::as_str);
        dirs.any(|dir| has_module(&Path::new(dir).join(kind), module))
    }

    /// Sets the keys with which a master runs the modules of stock Salt.
    pub(super) fn enable_python(&mut self, reason: &str) {
        self.converter.add("salt_bridge", true.into(), reason);
        self.converter.add("pillar_host_access", true.into(), reason);
    }
}

/// Returns whether `dir` has the Python module or package `name`.
fn has_module(dir: &Path, name: &str) -> bool {
    dir.join(format!("{name}.py")).is_file() || dir.join(name).join("__init__.py").is_file()
}

impl Needs {
    /// Adds the permissions for a call of `function` in a file with the content `text`.
    fn add_call(&mut self, function: &str, text: &str) {
        self.changes_keys |= KEY_FUNCTIONS.iter().any(|known| function.starts_with(known));
        self.creates_machines |=
            matches!(function, "cloud.profile" | "cloud.map_run" | "cloud.action");
        self.destroys_machines |= matches!(function, "cloud.destroy" | "cloud.action");
        if function == "http.query" {
            self.url_prefixes.extend(written_sites(text));
        }
    }

    /// Returns the body of a rule with these permissions and the reaction files `names`. With
    /// `trusts_minions`, the event of any minion may make it act on other hosts.
    fn to_rule(&self, names: &[String], trusts_minions: bool) -> Value {
        let allow = self.to_allow();
        let mut rule = json!({ "files": names, "ordered": false });
        if trusts_minions {
            rule["from"] = "*".into();
        }
        if !allow.is_empty() {
            rule["allow"] = allow.into();
        }
        rule
    }

    /// Returns the value of `allow` that grants these permissions.
    fn to_allow(&self) -> Map {
        let mut allow = Map::new();
        if self.changes_keys {
            allow.insert("keys".into(), json!(["*"]));
        }
        if self.creates_machines {
            allow.insert("create_machines".into(), json!(["*"]));
        }
        if self.destroys_machines {
            allow.insert("destroy_machines".into(), json!(["*"]));
        }
        if !self.url_prefixes.is_empty() {
            allow.insert("urls".into(), json!(self.url_prefixes));
        }
        allow
    }

    /// Returns a warning for each permission without a limit. `holder` names the rule or schedule.
    fn warnings(&self, holder: &str) -> Vec<String> {
        let wide = [
            (self.changes_keys, "change the key of any minion", "keys"),
            (self.creates_machines, "create any machine", "create_machines"),
            (self.destroys_machines, "destroy any machine", "destroy_machines"),
            (self.url_prefixes.contains("*"), "request any URL", "urls"),
        ];
        let warn = |(_, action, key): (bool, &str, &str)| {
            format!(
                "The {holder} may {action}, as in Salt. Narrow its `{key}` in \
                 automation.yaml."
            )
        };
        wide.into_iter().filter(|(is_wide, _, _)| *is_wide).map(warn).collect()
    }
}

/// Returns the `allow` that the schedule `name` needs for its runner `function`, if it needs one,
/// and the security warnings about it. `entry` has the schedule's arguments.
pub(super) fn permissions_for(
    name: &str,
    function: &str,
    entry: &Value,
) -> (Option<Value>, Vec<String>) {
    let mut needs = Needs::default();
    needs.add_call(function, &entry.to_string());

    let allow = Some(needs.to_allow()).filter(|allow| !allow.is_empty());
    (allow.map(Value::from), needs.warnings(&format!("schedule {name:?}")))
}

/// Returns the directory to add to the reactor tree for the file or glob `path`. That is
/// `/srv/reactor` for a path below it, and otherwise the deepest parent without a wildcard, such as
/// `/opt/r` for `/opt/r/*/a.sls`.
fn reactor_root(path: &Path) -> &Path {
    let dir = path.ancestors().skip(1).find(|dir| !has_wildcard(&dir.to_string_lossy()));
    dir.filter(|_| !path.starts_with(REACTOR_DIR)).unwrap_or(Path::new(REACTOR_DIR))
}

/// Returns the line and the name of each reaction function that appears literally in `text`, such
/// as `local.cmd.run`. Skips comments, and lines with `==`, which usually test an event's `fun`.
fn written_functions(text: &str) -> Vec<(usize, &str)> {
    let is_name = |character: char| character.is_ascii_alphanumeric() || "._".contains(character);
    let is_function = |word: &&str| {
        let parts: Vec<&str> = word.split('.').collect();
        matches!(parts[..], ["local" | "runner" | "wheel", _, name] if !name.is_empty())
    };

    let mut functions = Vec::new();
    for (number, line) in (1..).zip(text.lines().map(str::trim_start)) {
        if !line.starts_with('#') && !line.starts_with("{#") && !line.contains("==") {
            let words = line.split(|character| !is_name(character));
            functions.extend(words.filter(is_function).map(|name| (number, name)));
        }
    }
    functions
}

/// Returns each of the [`written_functions`] that runs on the masters, as a call without arguments.
fn written_calls(text: &str) -> impl Iterator<Item = (usize, RunnerCall)> {
    written_functions(text).into_iter().filter_map(|(line, name)| {
        let (client, function) = match name.split_once('.')? {
            ("runner", function) => (Client::Runner, function),
            ("wheel", function) => (Client::Wheel, function),
            _ => return None,
        };
        Some((line, RunnerCall { client, function: function.into(), ..RunnerCall::default() }))
    })
}

/// Returns the start of each HTTP URL in `text`, up to the slash after its host. Returns `*` if a
/// template computes a host, or if no URL is written out.
fn written_sites(text: &str) -> Vec<String> {
    let is_host = |character: char| character.is_ascii_alphanumeric() || ".-:".contains(character);
    let mut sites = Vec::new();
    for scheme in ["http://", "https://"] {
        for rest in text.split(scheme).skip(1) {
            let end = rest.find(|character| !is_host(character)).unwrap_or(rest.len());
            let (host, after) = rest.split_at(end);
            if host.is_empty() || !after.starts_with('/') {
                return vec!["*".into()];
            }
            sites.push(format!("{scheme}{host}/"));
        }
    }
    if sites.is_empty() { vec!["*".into()] } else { sites }
}
