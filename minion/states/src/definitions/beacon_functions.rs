//! The functions `beacons.*` that read or change the definitions of beacons.
//!
//! As in Salt, a change lasts until the minion restarts, unless `beacons.save` follows it. Without
//! a running agent every change is saved, because it would otherwise have no effect at all.

use super::reply::{Reply, as_yaml, changed, done, needs_agent, refused, switch_words};
use super::resolve::is_setting;
use super::sources::{ENABLED, Kind};
use super::store::DefinitionStore;
use saltern_modules::Args;
use saltern_sls::data::{from_json, python_str};
use saltern_wire::{Map, Value};
use serde_json::json;

const KIND: Kind = Kind::Beacon;

/// The beacons that require an option, that option, and Salt's comment if it is missing.
const MISSING_COMMENTS: [(&str, &str, &str); 9] = [
    ("cert_info", "files", "Configuration for cert_info beacon must contain files option."),
    ("inotify", "files", "Configuration for inotify beacon must include files."),
    ("load", "averages", "Averages configuration is required for load beacon."),
    ("log", "file", "Configuration for log beacon must contain file option."),
    ("memusage", "percent", "Configuration for memusage beacon requires percent."),
    ("pkg", "pkgs", "Configuration for pkg beacon requires list of pkgs."),
    ("ps", "processes", "Configuration for ps beacon requires processes."),
    ("service", "services", "Configuration for service beacon requires services."),
    ("swapusage", "percent", "Configuration for swapusage beacon requires percent."),
];

/// The beacons whose required option is a mapping, and Salt's comment if it has another type.
const NOT_MAPPING_COMMENTS: [(&str, &str); 3] = [
    ("inotify", "Configuration for inotify beacon invalid, files must be a dict."),
    ("ps", "Processes for ps beacon must be a dictionary."),
    ("service", "Services configuration item for service beacon must be a dictionary."),
];

/// Runs `beacons.<verb>`. `has_agent` is whether the store belongs to a running agent.
pub(super) fn call(store: &mut DefinitionStore, verb: &str, args: &Args, has_agent: bool) -> Reply {
    let is_test = args.flag("test", false)?;
    let name = || args.required_text("name");
    let config = args.get("beacon_data").cloned().unwrap_or_default();

    let mut editor = Editor { store, is_test, persists: !has_agent };
    match verb {
        "list" => list(editor.store, args),
        "status" if has_agent => Ok(invalid_beacons(editor.store).into()),
        "add" => editor.add(&name()?, config),
        "modify" => editor.modify(&name()?, config),
        "delete" => editor.delete(&name()?),
        "enable_beacon" | "disable_beacon" => editor.switch_one(&name()?, verb == "enable_beacon"),
        "enable" | "disable" => editor.switch_all(verb == "enable"),
        "reset" => editor.reset(),
        "save" => editor.save(),
        _ => Err(needs_agent(&format!("beacons.{verb}"))),
    }
}

/// Returns the result of `beacons.list_available` for the beacons with these `names`.
///
/// Fails if the argument `return_yaml` is not a boolean.
pub fn available_beacons_reply(names: Vec<String>, args: &Args) -> Reply {
    if args.flag("return_yaml", true)? { as_yaml(KIND, names.into()) } else { Ok(names.into()) }
}

/// Returns the result of `beacons.add` or `beacons.modify` for a `config` of the beacon `name` that
/// is invalid for `reason`. Salt's words replace the reason for the commonest mistakes.
///
/// Never fails.
pub fn invalid_beacon_reply(name: &str, config: &Value, reason: &str) -> Reply {
    let reason = salt_comment(name, config).unwrap_or_else(|| reason.to_owned());
    refused(format!("Beacon {name} configuration invalid, so nothing was changed.\n{reason}"))
}

/// Returns Salt's comment on the invalid `config` of a built-in beacon, if it is not a list or if
/// its required option is missing or not a mapping.
fn salt_comment(name: &str, config: &Value) -> Option<String> {
    let Some(items) = config.as_array() else {
        let is_built_in = saltern_modules::beacons::available().contains(&name);
        return is_built_in.then(|| format!("Configuration for {name} beacon must be a list."));
    };

    let option = |key: &str| items.iter().rev().find_map(|item| item.get(key));
    let module = option("beacon_module").and_then(Value::as_str).unwrap_or(name);
    let (_, key, missing) = MISSING_COMMENTS.into_iter().find(|row| row.0 == module)?;
    let Some(value) = option(key) else { return Some(missing.to_owned()) };

    let (_, not_mapping) = NOT_MAPPING_COMMENTS.into_iter().find(|row| row.0 == module)?;
    (!value.is_object()).then(|| not_mapping.to_owned())
}

fn list(store: &DefinitionStore, args: &Args) -> Reply {
    let sources = store.sources(KIND);
    let mut entries = Map::new();
    if args.flag("include_pillar", true)? {
        entries.extend(sources.pillar_entries());
    }
    if args.flag("include_opts", true)? {
        entries.extend(sources.own.clone());
    }
    if args.flag("return_yaml", true)? { as_yaml(KIND, entries.into()) } else { Ok(entries.into()) }
}

/// Returns the part of `beacons.status` that describes the invalid beacons, by name.
fn invalid_beacons(store: &DefinitionStore) -> Map {
    let problems = store.problems().iter().filter(|problem| problem.kind == KIND);
    problems
        .map(|problem| (problem.name.clone(), json!({"state": "invalid", "error": problem.reason})))
        .collect()
}

/// Writes a beacon's configuration with one line for each option, for a diff.
fn as_lines(config: &Value) -> String {
    let mut text = String::new();
    for item in config.as_array().into_iter().flatten() {
        for (key, value) in item.as_object().into_iter().flatten() {
            text += &format!("{key}:{}\n", python_str(&from_json(value, false)));
        }
    }
    text
}

/// The store, together with the options of one call that changes it.
struct Editor<'a> {
    store: &'a mut DefinitionStore,
    /// Whether the call only reports what it would change.
    is_test: bool,
    /// Whether the change outlasts a restart of the minion.
    persists: bool,
}

impl Editor<'_> {
    fn add(&mut self, name: &str, config: Value) -> Reply {
        if self.current(name).is_some() {
            return done(format!("Beacon {name} is already configured."));
        }
        if let Err(reason) = self.store.check(KIND, name, &config) {
            return invalid_beacon_reply(name, &config, &reason);
        }

        if self.is_test {
            return done(format!("Beacon: {name} would be added."));
        }
        self.store.set(KIND, name, Some(config), self.persists)?;
        done(format!("Added beacon: {name}."))
    }

    fn modify(&mut self, name: &str, config: Value) -> Reply {
        let old = self.current(name);
        if old.as_ref() == Some(&config) {
            return done(format!("Job {name} in correct state"));
        }
        if let Some(comment) = self.refusal(name) {
            return refused(comment);
        }
        if let Err(reason) = self.store.check(KIND, name, &config) {
            return invalid_beacon_reply(name, &config, &reason);
        }

        let old_lines = as_lines(&old.unwrap_or_default());
        let changes =
            json!({"diff": saltern_modules::unified_diff(&old_lines, &as_lines(&config))});
        if self.is_test {
            return changed(format!("Beacon: {name} would be modified."), changes);
        }
        self.store.set(KIND, name, Some(config), self.persists)?;
        changed(format!("Modified beacon: {name}."), changes)
    }

    /// Deletes the beacon `name`. As in Salt, it is no error if there is none.
    fn delete(&mut self, name: &str) -> Reply {
        let exists = self.current(name).is_some();
        if let Some(comment) = self.refusal(name).filter(|_| exists) {
            return refused(comment);
        }

        if self.is_test {
            return done(format!("Beacon: {name} would be deleted."));
        }
        if exists {
            self.store.set(KIND, name, None, self.persists)?;
        }
        done(format!("Deleted beacon: {name}."))
    }

    fn switch_one(&mut self, name: &str, enables: bool) -> Reply {
        if let Some(comment) = self.refusal(name) {
            return refused(comment);
        }

        let (word, capitalised) = switch_words(enables);
        if self.is_test {
            return done(format!("Beacon {name} would be {word}."));
        }

        let mut items =
            self.current(name).unwrap_or_default().as_array().cloned().unwrap_or_default();
        match items.iter_mut().rev().find_map(|item| item.get_mut(ENABLED)) {
            Some(flag) => *flag = enables.into(),
            None => items.push(json!({ENABLED: enables})),
        }
        self.store.set(KIND, name, Some(items.into()), self.persists)?;
        done(format!("{capitalised} beacon {name} on minion."))
    }

    fn switch_all(&mut self, enables: bool) -> Reply {
        let (word, capitalised) = switch_words(enables);
        if self.is_test {
            return done(format!("Beacons would be {word}."));
        }
        self.store.set(KIND, ENABLED, Some(enables.into()), self.persists)?;
        done(format!("{capitalised} beacons on minion."))
    }

    /// Deletes all of the minion's own beacons.
    fn reset(&mut self) -> Reply {
        if self.is_test {
            return done("Beacons would be reset.");
        }
        for name in self.store.sources(KIND).own.clone().keys() {
            self.store.set(KIND, name, None, self.persists)?;
        }
        done("Beacon configuration reset.")
    }

    /// Saves the minion's own beacons. The changes name those that were not saved yet.
    fn save(&mut self) -> Reply {
        let sources = self.store.sources(KIND);
        let names = sources.own.keys().chain(sources.saved.keys());
        let unsaved = names.filter(|name| sources.own.get(*name) != sources.saved.get(*name));
        let changes: Map = unsaved.map(|name| (name.clone(), "saved".into())).collect();

        if self.is_test {
            return changed("Beacons would be saved.", changes.into());
        }
        self.store.save(KIND)?;
        changed(format!("Beacons saved to {}.", self.store.path().display()), changes.into())
    }

    /// Returns the configuration of the beacon `name`, from whichever source applies.
    fn current(&self, name: &str) -> Option<Value> {
        self.store.sources(KIND).merged().shift_remove(name).filter(|_| !is_setting(KIND, name))
    }

    /// Returns the reason why a function cannot change the beacon `name`, if there is one.
    fn refusal(&self, name: &str) -> Option<String> {
        if self.current(name).is_none() {
            return Some(format!("Beacon {name} is not currently configured."));
        }
        (!self.store.sources(KIND).own.contains_key(name))
            .then(|| format!("Beacon {name} comes from the pillar; change or remove it there."))
    }
}
