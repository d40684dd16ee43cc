//! Salt's map files, which list the machines of an environment under their profiles.
//!
//! ```yaml
//! small:
//!   - web-1
//!   - web-2:
//!       grains: {canary: true}
//!       requires: [db-1]
//! large:
//!   db-1: {size: m7i.large}
//! tiny: bastion
//! ```
//!
//! This module reads a map that has already been rendered. Only a cloud minion knows the profiles,
//! so it checks the keys that a machine overrides.

use super::MachineSpec;
use saltern_wire::cloud::parse_name;
use saltern_wire::{Map, MinionId, Value};
use std::collections::BTreeMap;

/// The keys that old maps write with the prefix `map_`, which Salt still accepts.
const PREFIXED_KEYS: [&str; 5] = ["grains", "master", "minion", "volumes", "requires"];

/// The reason why a map is invalid. The caller adds the name of the file.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{place}: {problem}")]
pub struct MapError {
    /// The part of the map that is wrong, such as `profile small, machine web-1`.
    pub place: String,
    /// The mistake and its remedy.
    pub problem: String,
}

/// Returns the machines of a rendered map, in the order of the file. An empty map has none.
///
/// Fails if the map is malformed, has an `include`, or names a machine twice or with something
/// other than a host name. [`super::MachineRequest::check`] checks that `requires` can be met.
pub fn parse_map(map: &Value) -> Result<Vec<MachineSpec>, MapError> {
    if map.is_null() {
        return Ok(Vec::new());
    }
    let Some(profiles) = map.as_object() else {
        let problem = "expected a mapping; write `PROFILE: [NAME, ...]` for each profile";
        return Err(error("top level", problem));
    };
    if profiles.contains_key("include") {
        let problem = "the key `include` is not supported; use Jinja's {% include 'FILE' %}";
        return Err(error("top level", problem));
    }

    let mut machines = Vec::new();
    let mut profile_by_name = BTreeMap::new();
    for (profile, listed) in profiles {
        let place = format!("profile {profile:.80}");
        for (name, overrides) in entries(listed).map_err(|problem| error(&place, problem))? {
            let name = parse_name(name).map_err(|problem| error(&place, problem))?;
            let place = format!("{place}, machine {name}");

            // Host names that differ only in case are the same.
            if let Some(first) = profile_by_name.insert(name.as_str().to_lowercase(), profile) {
                let problem = format!(
                    "the machine is named twice, first under the profile {first:.80}; remove or \
                     rename one of them"
                );
                return Err(error(&place, problem));
            }

            let machine = parse_machine(name, profile, overrides);
            machines.push(machine.map_err(|problem| error(&place, problem))?);
        }
    }
    Ok(machines)
}

/// Returns the name and the overrides of each machine that is `listed` under a profile.
fn entries(listed: &Value) -> Result<Vec<(&str, &Value)>, String> {
    let mut entries = Vec::new();
    for item in items(listed) {
        match item {
            Value::String(name) => entries.push((name.as_str(), &Value::Null)),
            Value::Object(machines) => {
                entries.extend(machines.iter().map(|(name, keys)| (name.as_str(), keys)));
            }
            Value::Null | Value::Bool(_) | Value::Number(_) | Value::Array(_) => {
                return Err(not_a_name(item));
            }
        }
    }
    Ok(entries)
}

/// Separates the keys that belong to the map from those that override the profile.
fn parse_machine(name: MinionId, profile: &str, keys: &Value) -> Result<MachineSpec, String> {
    let mut overrides = match keys {
        Value::Object(keys) => keys.clone(),
        Value::Null | Value::Bool(true) => Map::new(),
        Value::Bool(false) | Value::Number(_) | Value::String(_) | Value::Array(_) => {
            return Err("expected a mapping of the keys that differ from the profile; indent \
                        them further than the machine's name, without dashes"
                .into());
        }
    };

    for key in PREFIXED_KEYS {
        if let Some(value) = overrides.shift_remove(&format!("map_{key}"))
            && overrides.insert(key.into(), value).is_some()
        {
            return Err(format!("both `{key}` and `map_{key}` are set; keep only `{key}`"));
        }
    }
    if overrides.shift_remove("name").is_some_and(|other| other != name.as_str()) {
        return Err("the key `name` differs from the machine's name; remove the key".into());
    }

    let mut requires = Vec::new();
    for item in items(&overrides.shift_remove("requires").unwrap_or_default()) {
        let required = item.as_str().ok_or_else(|| format!("requires: {}", not_a_name(item)))?;
        requires.push(parse_name(required).map_err(|problem| format!("requires: {problem}"))?);
    }
    Ok(MachineSpec { name, profile: profile.into(), overrides, requires })
}

/// Returns the items of a list. A single value is a list of one. Null is an empty list, because a
/// Jinja loop without any round leaves it.
fn items(value: &Value) -> &[Value] {
    if value.is_null() {
        return &[];
    }
    value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice)
}

fn not_a_name(value: &Value) -> String {
    format!("{:.80} is not the name of a machine; write a host name in quotes", value.to_string())
}

fn error(place: &str, problem: impl ToString) -> MapError {
    MapError { place: place.into(), problem: problem.to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn every_form_of_a_map_is_read_in_order() {
        let map = json!({
            "small": ["web-2", {"web-1": null}, {"web-3": {"size": "s", "requires": ["db"]}}],
            "large": {"db": {"name": "db", "map_grains": {"a": 1}, "map_requires": "gate"}},
            "tiny": "gate",
            "unused": null,
        });

        assert_eq!(
            json!(parse_map(&map).expect("a valid map")),
            json!([
                {"name": "web-2", "profile": "small"},
                {"name": "web-1", "profile": "small"},
                {"name": "web-3", "profile": "small", "overrides": {"size": "s"},
                 "requires": ["db"]},
                {"name": "db", "profile": "large", "overrides": {"grains": {"a": 1}},
                 "requires": ["gate"]},
                {"name": "gate", "profile": "tiny"},
            ])
        );
    }

    #[test]
    fn a_mistake_is_reported_with_its_place() {
        for (map, expected) in [
            (json!(["a"]), "top level: expected a mapping"),
            (json!({"include": ["other.map"]}), "top level: the key `include` is not supported"),
            (json!({"p": [7]}), "profile p: 7 is not the name of a machine"),
            (json!({"p": ["../a"]}), "profile p: the machine name \"../a\" is not a host name"),
            (json!({"p": "a", "q": "A"}), "profile q, machine A: the machine is named twice"),
            (json!({"p": [{"a": null, "size": "s"}]}), "profile p, machine size: expected a map"),
            (json!({"p": {"a": {"name": "b"}}}), "profile p, machine a: the key `name` differs"),
            (json!({"p": {"a": {"requires": [{}]}}}), "profile p, machine a: requires: {} is not"),
            (json!({"p": {"a": {"grains": {}, "map_grains": {}}}}), "profile p, machine a: both"),
        ] {
            let message = parse_map(&map).expect_err(expected).to_string();
            assert!(message.starts_with(expected), "{message}");
        }
    }
}
