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

/// Returns the result of `beacons.add` or `beacons.modify` for a configuration of the beacon `name`
/// that is invalid for `reason`.
///
/// Never fails.
pub fn invalid_beacon_reply(name: &str, reason: &str) -> Reply {
    refused(format!("Beacon {name} configuration invalid, so nothing was changed.\n{reason}"))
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
            return invalid_beacon_reply(name, &reason);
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
            return invalid_beacon_reply(name, &reason);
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
