//! The file in which admins define automations. It has Salt's master keys `reactor` and
//! `presence_events`, and the key `reactor_phases`.
//!
//! ```yaml
//! reactor:
//!   - salt/minion/*/start: [salt://reactor/start.sls]    # Salt's form
//!   - shop/retire:                                       # the long form
//!       files: [/srv/reactor/retire.sls]
//!       allow: {keys: ['web-*']}
//! ```
//!
//! [`parse`] and [`to_config`] are inverses. The rules that hold for any definition, however it was
//! written, are in [`super::check`].

use super::check::{DefinitionError, check_definitions, check_tags};
use super::definition::{Phase, PhasedRule, Rule, Transition, Trigger, ValueSource};
use super::schedule::{self, Schedule};
use super::window::{Window, parse_name};
use super::{AutomationId, Definition, DefinitionKind};
use crate::access::{CallPattern, Grant, Role};
use saltern_wire::target::{Target, TargetKind};
use saltern_wire::{Map, Value, cast, duration};
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::json;
use std::collections::BTreeMap;

/// The name of the automation that `presence_events` defines.
pub const PRESENCE: &str = "presence";

/// The top-level keys of the file.
pub const CONFIG_KEYS: [&str; 7] =
    ["schedule", "reactor", "reactor_phases", "presence_events", "peer", "peer_run", "windows"];

/// Parses the content of a definitions file. An empty file (`null`) defines nothing.
///
/// Fails at the first unknown key or invalid value, with its place in the file.
pub fn parse(config: &Value) -> Result<Vec<Definition>, DefinitionError> {
    let mut keys: Option<Map> = read("the definitions", config)?;
    let returners = keys.as_mut().map(super::returner::parse).transpose()?;

    let mut definitions = Vec::new();
    for (key, value) in keys.iter().flatten() {
        match key.as_str() {
            "reactor" => definitions.extend(parse_reactor(value)?),
            "schedule" => definitions.extend(parse_schedules(value)?),
            "windows" => definitions.extend(parse_windows(value)?),
            "reactor_phases" => {
                for (name, rule) in read::<Option<Map>>(key, value)?.iter().flatten() {
                    definitions.push(parse_phased_rule(name, rule)?);
                }
            }
            "presence_events" if read::<bool>(key, value)? => definitions.push(Definition {
                id: AutomationId(PRESENCE.into()),
                kind: DefinitionKind::Presence,
                grant: Grant::viewer(),
            }),
            "presence_events" | "peer" | "peer_run" => {}
            other => return Err(DefinitionError::new(format!("key {other:?}"), refusal(other))),
        }
    }

    if let Some(keys) = &keys {
        definitions.extend(super::peers::parse(keys)?);
    }

    definitions.extend(returners.unwrap_or_default());

    check_definitions(&definitions)?;
    check_tags(&definitions)?;
    Ok(definitions)
}

/// Returns the content of a file that defines `definitions`. Default values, and runner calls in
/// progress, are left out.
pub fn to_config(definitions: &[Definition]) -> Value {
    let mut reactor = Vec::new();
    let mut phased = Map::new();
    let mut schedules = Map::new();
    let mut windows = Map::new();
    let mut has_presence = false;
    let mut returner_keys = Map::new();
    let mut peer_keys = Map::new();
    for Definition { id, kind, grant } in definitions {
        match kind {
            DefinitionKind::Rule(rule) => reactor.push(write_rule(id, rule, grant)),
            DefinitionKind::Phases(rule) => {
                phased.insert(id.0.clone(), write_phased_rule(rule, grant));
            }
            DefinitionKind::Schedule(schedule) => {
                let mut entry = schedule.write();
                if !is_default(&Allow::of(grant)) {
                    entry.insert("allow".into(), json!(Allow::of(grant)));
                }
                schedules.insert(id.0.clone(), entry.into());
            }
            DefinitionKind::Window(window) => {
                windows.insert(id.0.clone(), window.write().into());
            }
            DefinitionKind::Presence => has_presence = true,
            DefinitionKind::Peers(peers) => peer_keys = peers.to_config(),
            DefinitionKind::Returner(returner) => {
                super::returner::write(&mut returner_keys, &id.0, returner);
            }
            DefinitionKind::Runner(_) | DefinitionKind::Workflow(_) => {}
        }
    }

    let mut config = Map::new();
    if !reactor.is_empty() {
        config.insert("reactor".into(), reactor.into());
    }
    if !phased.is_empty() {
        config.insert("reactor_phases".into(), phased.into());
    }
    if !schedules.is_empty() {
        config.insert("schedule".into(), schedules.into());
    }
    if !windows.is_empty() {
        config.insert("windows".into(), windows.into());
    }
    if has_presence {
        config.insert("presence_events".into(), true.into());
    }
    config.extend(peer_keys);
    config.extend(returner_keys);
    config.into()
}

/// Returns the permissions of a rule without `allow`: any job, event and runner, but no minion
/// keys, URLs or machines.
pub fn default_grant() -> Grant {
    Allow::default().into_grant()
}

/// Returns why the file cannot have the top-level `key`, and what to do instead.
fn refusal(key: &str) -> &'static str {
    match key {
        "nodegroups" => "node groups are a cluster setting; use `saltern config set nodegroups`",
        "orchestration_minion" => {
            "this key is a cluster setting; use `saltern config set orchestration_minion ID`"
        }
        "reactor_roots" => "this key belongs to a master's configuration; move it to master.yaml",
        _ if key.starts_with("thorium") => {
            "Thorium is not supported; write a rule with phases under `reactor_phases`"
        }
        _ if key.starts_with("reactor_") => {
            "the reactor has no worker threads or caches to tune; remove the key"
        }
        "event_return_queue" | "event_return_queue_max_seconds" => {
            "a returner collects events into batches by itself, and writes each within a second; \
             remove the key"
        }
        "beacons" => "beacons run on minions; move the key to their pillar or configuration",
        _ => {
            "the key is unknown; use schedule, reactor, reactor_phases, presence_events, windows, \
             peer, peer_run, master_job_cache, event_return or returner.NAME"
        }
    }
}

/// Parses Salt's map of schedules.
fn parse_schedules(value: &Value) -> Result<Vec<Definition>, DefinitionError> {
    let place = "key \"schedule\"";
    let entries = schedule::entries(read::<Option<Map>>(place, value)?.unwrap_or_default());

    let mut definitions = Vec::new();
    for (name, mut entry) in entries.map_err(|problem| DefinitionError::new(place, problem))? {
        let place = format!("schedule {name:?}");
        let allow = entry.shift_remove("allow").map(|allow| read::<Allow>(&place, &allow));
        let schedule =
            Schedule::parse(entry).map_err(|error| DefinitionError::new(&place, error))?;
        definitions.push(Definition {
            id: AutomationId(name),
            kind: DefinitionKind::Schedule(Box::new(schedule)),
            grant: allow.transpose()?.unwrap_or_default().into_grant(),
        });
    }
    Ok(definitions)
}

/// Parses the map of maintenance windows.
fn parse_windows(value: &Value) -> Result<Vec<Definition>, DefinitionError> {
    let mut definitions = Vec::new();
    for (name, entry) in read::<Option<Map>>("key \"windows\"", value)?.unwrap_or_default() {
        let place = format!("window {name:?}");
        let window = Window::parse(&read::<Map>(&place, &entry)?)
            .map_err(|problem| DefinitionError::new(&place, problem))?;
        definitions.push(Definition {
            id: AutomationId(name),
            kind: DefinitionKind::Window(Box::new(window)),
            grant: Grant::viewer(),
        });
    }
    Ok(definitions)
}

/// Parses Salt's list of tags with their reaction files.
fn parse_reactor(value: &Value) -> Result<Vec<Definition>, DefinitionError> {
    let wrong_shape = || {
        let remedy = "it must be a list whose entries each have one tag; write an entry like \
                      `- salt/minion/*/start: [salt://start.sls]`";
        DefinitionError::new("key \"reactor\"", remedy)
    };
    if value.is_null() {
        return Ok(Vec::new());
    }
    let entries = value.as_array().ok_or_else(wrong_shape)?;

    let mut rules: Vec<(&String, RuleEntry)> = Vec::new();
    for entry in entries {
        let entry = entry.as_object().filter(|entry| entry.len() == 1);
        let (tag, body) = entry.and_then(|entry| entry.iter().next()).ok_or_else(wrong_shape)?;
        let place = format!("rule {tag:?}");
        let rule = if body.is_object() {
            read(&place, body)?
        } else {
            RuleEntry { files: read(&place, body)?, ..RuleEntry::default() }
        };

        // Salt allows a tag twice. Both entries would get the same name, so they become one rule.
        let earlier = rules.iter_mut().find(|(known, earlier)| {
            *known == tag && earlier.has_only_files() && rule.has_only_files()
        });
        match earlier {
            Some((_, earlier)) => earlier.files.0.extend(rule.files.0),
            None => rules.push((tag, rule)),
        }
    }

    Ok(rules.into_iter().map(|(tag, rule)| rule.into_definition(tag)).collect())
}

fn write_rule(id: &AutomationId, rule: &Rule, grant: &Grant) -> Value {
    let entry = RuleEntry {
        name: (id.0 != rule.tag).then(|| id.0.clone()),
        files: List(rule.files.clone()),
        from: rule.from.clone().map(Senders),
        once_within: rule.once_within_ms.map(Millis),
        max_age: rule.max_age_ms.map(Millis),
        recursive: rule.recursive,
        trust_data: rule.trust_data,
        ordered: rule.unordered.then_some(false),
        window: rule.window.clone(),
        allow: Allow::of(grant),
    };
    let body = if entry.has_only_files() { json!(entry.files) } else { json!(entry) };
    Map::from_iter([(rule.tag.clone(), body)]).into()
}

fn parse_phased_rule(name: &str, value: &Value) -> Result<Definition, DefinitionError> {
    let entry: PhasedEntry = read(&format!("rule {name:?}"), value)?;

    let mut phases = Vec::new();
    for (phase, list) in &entry.phases {
        let place = format!("phase {phase:?} of rule {name:?}");
        let mut transitions = Vec::new();
        for transition in read::<Option<Vec<TransitionEntry>>>(&place, list)?.unwrap_or_default() {
            transitions.push(transition.into_transition().ok_or_else(|| {
                let remedy = "a transition needs exactly one trigger; write `when` (with an \
                              optional `for`), `event` (with an optional `from`) or `after`";
                DefinitionError::new(&place, remedy)
            })?);
        }
        phases.push(Phase { name: phase.clone(), transitions });
    }

    let values = entry.values.into_iter().map(|(name, value)| {
        let source = ValueSource {
            tag: value.tag,
            from: value.from.map(|senders| senders.0),
            key: value.key,
            fresh_ms: value.fresh.0,
            at_least: value.at_least.unwrap_or(1),
        };
        (name, source)
    });
    let rule = PhasedRule {
        values: values.collect(),
        phases,
        trust_data: entry.trust_data,
        unordered: entry.ordered == Some(false),
        window: entry.window,
    };
    Ok(Definition {
        id: AutomationId(name.into()),
        kind: DefinitionKind::Phases(rule),
        grant: entry.allow.into_grant(),
    })
}

fn write_phased_rule(rule: &PhasedRule, grant: &Grant) -> Value {
    let values = rule.values.iter().map(|(name, source)| {
        let value = ValueEntry {
            tag: source.tag.clone(),
            from: source.from.clone().map(Senders),
            key: source.key.clone(),
            fresh: Millis(source.fresh_ms),
            at_least: Some(source.at_least).filter(|at_least| *at_least != 1),
        };
        (name.clone(), value)
    });
    let phases = rule.phases.iter().map(|phase| {
        let transitions = phase.transitions.iter().map(|each| json!(TransitionEntry::of(each)));
        (phase.name.clone(), transitions.collect::<Value>())
    });

    json!(PhasedEntry {
        values: values.collect(),
        phases: phases.collect(),
        trust_data: rule.trust_data,
        ordered: rule.unordered.then_some(false),
        window: rule.window.clone(),
        allow: Allow::of(grant),
    })
}

/// Reads `value`, which is at `place` in the file, as a `T`.
fn read<T: DeserializeOwned>(place: &str, value: &Value) -> Result<T, DefinitionError> {
    T::deserialize(value).map_err(|error| {
        let has_remedy = error.to_string().contains("; ");
        let remedy = if has_remedy { "" } else { "; see the reference of automation definitions" };
        DefinitionError::new(place, format!("{error}{remedy}"))
    })
}

/// Reads a key that restricts a rule. Without its value, it must not silently allow everything.
fn not_null<'de, D: Deserializer<'de>, T: DeserializeOwned>(
    deserializer: D,
) -> Result<Option<T>, D::Error> {
    let value = Value::deserialize(deserializer)?;
    if value.is_null() {
        return Err(D::Error::custom(
            "`from` or a key of `allow` has no value; give it one, or remove the key",
        ));
    }
    T::deserialize(&value).map(Some).map_err(D::Error::custom)
}

/// Reads the key `window` of a rule.
fn window_name<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<AutomationId>, D::Error> {
    let value = Value::deserialize(deserializer)?;
    parse_name(&value).map(Some).map_err(D::Error::custom)
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// The long form of an entry of `reactor`.
#[derive(Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct RuleEntry {
    #[serde(skip_serializing_if = "is_default")]
    name: Option<String>,
    files: List,
    #[serde(deserialize_with = "not_null", skip_serializing_if = "is_default")]
    from: Option<Senders>,
    #[serde(skip_serializing_if = "is_default")]
    once_within: Option<Millis>,
    #[serde(skip_serializing_if = "is_default")]
    max_age: Option<Millis>,
    #[serde(skip_serializing_if = "is_default")]
    recursive: bool,
    #[serde(skip_serializing_if = "is_default")]
    trust_data: bool,
    #[serde(skip_serializing_if = "is_default")]
    ordered: Option<bool>,
    #[serde(deserialize_with = "window_name", skip_serializing_if = "is_default")]
    window: Option<AutomationId>,
    #[serde(skip_serializing_if = "is_default")]
    allow: Allow,
}

impl RuleEntry {
    /// Returns whether Salt's short form can express the entry.
    fn has_only_files(&self) -> bool {
        *self == Self { files: self.files.clone(), ..Self::default() }
    }

    fn into_definition(self, tag: &str) -> Definition {
        let rule = Rule {
            tag: tag.into(),
            files: self.files.0,
            from: self.from.map(|senders| senders.0),
            once_within_ms: self.once_within.map(|millis| millis.0),
            max_age_ms: self.max_age.map(|millis| millis.0),
            recursive: self.recursive,
            trust_data: self.trust_data,
            unordered: self.ordered == Some(false),
            window: self.window,
        };
        Definition {
            id: AutomationId(self.name.unwrap_or_else(|| tag.into())),
            kind: DefinitionKind::Rule(rule),
            grant: self.allow.into_grant(),
        }
    }
}

/// An entry of `reactor_phases`.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct PhasedEntry {
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    values: BTreeMap<String, ValueEntry>,
    /// The transitions of each phase. The map keeps the written order.
    phases: Map,
    #[serde(default, skip_serializing_if = "is_default")]
    trust_data: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    ordered: Option<bool>,
    #[serde(default, deserialize_with = "window_name", skip_serializing_if = "is_default")]
    window: Option<AutomationId>,
    #[serde(default, skip_serializing_if = "is_default")]
    allow: Allow,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct ValueEntry {
    tag: String,
    #[serde(default, deserialize_with = "not_null", skip_serializing_if = "is_default")]
    from: Option<Senders>,
    key: String,
    fresh: Millis,
    #[serde(default, skip_serializing_if = "is_default")]
    at_least: Option<u32>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct TransitionEntry {
    #[serde(default, skip_serializing_if = "is_default")]
    when: Option<String>,
    #[serde(default, rename = "for", skip_serializing_if = "is_default")]
    held_for: Option<Millis>,
    #[serde(default, skip_serializing_if = "is_default")]
    event: Option<String>,
    #[serde(default, deserialize_with = "not_null", skip_serializing_if = "is_default")]
    from: Option<Senders>,
    #[serde(default, skip_serializing_if = "is_default")]
    after: Option<Millis>,
    #[serde(default, rename = "do", skip_serializing_if = "is_default")]
    files: List,
    to: String,
}

impl TransitionEntry {
    fn of(transition: &Transition) -> Self {
        let files = List(transition.files.clone());
        let mut entry = Self { files, to: transition.to.clone(), ..Self::default() };
        match &transition.trigger {
            Trigger::When { expression, for_ms } => {
                entry.when = Some(expression.clone());
                entry.held_for = (*for_ms > 0).then_some(Millis(*for_ms));
            }
            Trigger::Event { tag, from } => {
                entry.event = Some(tag.clone());
                entry.from = from.clone().map(Senders);
            }
            Trigger::After { duration_ms } => entry.after = Some(Millis(*duration_ms)),
        }
        entry
    }

    /// Returns the transition, or `None` unless the keys describe exactly one trigger.
    fn into_transition(self) -> Option<Transition> {
        let trigger = match (self.when, self.held_for, self.event, self.from, self.after) {
            (Some(expression), held_for, None, None, None) => {
                Trigger::When { expression, for_ms: held_for.map_or(0, |millis| millis.0) }
            }
            (None, None, Some(tag), from, None) => {
                Trigger::Event { tag, from: from.map(|senders| senders.0) }
            }
            (None, None, None, None, Some(Millis(duration_ms))) => Trigger::After { duration_ms },
            _ => return None,
        };
        Some(Transition { trigger, files: self.files.0, to: self.to })
    }
}

/// The permissions of a rule. A key that is left out keeps its default.
#[derive(Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct Allow {
    #[serde(deserialize_with = "not_null", skip_serializing_if = "is_default")]
    functions: Option<List>,
    #[serde(skip_serializing_if = "is_default")]
    calls: Vec<CallPattern>,
    #[serde(deserialize_with = "not_null", skip_serializing_if = "is_default")]
    targets: Option<List>,
    #[serde(deserialize_with = "not_null", skip_serializing_if = "is_default")]
    events: Option<List>,
    #[serde(skip_serializing_if = "is_default")]
    keys: List,
    #[serde(skip_serializing_if = "is_default")]
    urls: List,
    #[serde(deserialize_with = "not_null", skip_serializing_if = "is_default")]
    runners: Option<List>,
    #[serde(skip_serializing_if = "is_default")]
    create_machines: List,
    #[serde(skip_serializing_if = "is_default")]
    destroy_machines: List,
}

impl Allow {
    fn of(grant: &Grant) -> Self {
        let unless_default = |patterns: &Vec<String>, is_wide: bool| {
            (*patterns != default_patterns(is_wide)).then(|| List(patterns.clone()))
        };
        Self {
            functions: unless_default(&grant.functions, grant.calls.is_empty()),
            calls: grant.calls.clone(),
            targets: unless_default(&grant.targets, !grant.allowed_functions().is_empty()),
            events: unless_default(&grant.events, true),
            keys: List(grant.keys.clone()),
            urls: List(grant.urls.clone()),
            runners: unless_default(&grant.runners, true),
            create_machines: List(grant.create_machines.clone()),
            destroy_machines: List(grant.destroy_machines.clone()),
        }
    }

    fn into_grant(self) -> Grant {
        let or_default = |patterns: Option<List>, is_wide: bool| {
            patterns.map_or_else(|| default_patterns(is_wide), |list| list.0)
        };

        // A list of calls is meant to restrict the rule, and a rule without jobs needs no targets.
        let functions = or_default(self.functions, self.calls.is_empty());
        let targets = or_default(self.targets, !functions.is_empty() || !self.calls.is_empty());
        Grant {
            functions,
            calls: self.calls,
            targets,
            events: or_default(self.events, true),
            keys: self.keys.0,
            urls: self.urls.0,
            runners: or_default(self.runners, true),
            create_machines: self.create_machines.0,
            destroy_machines: self.destroy_machines.0,
            ..Grant::from_role(Role::Operator)
        }
    }
}

/// Returns the patterns that allow everything if `is_wide` is set, and otherwise none.
fn default_patterns(is_wide: bool) -> Vec<String> {
    if is_wide { vec!["*".into()] } else { Vec::new() }
}

/// A list of strings. A single string stands for a list of one.
#[derive(Clone, Default, PartialEq, Serialize)]
struct List(Vec<String>);

impl<'de> Deserialize<'de> for List {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let value = Value::deserialize(deserializer)?;
        match value.as_str() {
            Some(one) => Ok(Self(vec![one.to_owned()])),
            None => Vec::deserialize(&value).map(Self).map_err(D::Error::custom),
        }
    }
}

/// A duration in milliseconds, written like `5m` or as a number of seconds.
#[derive(PartialEq)]
struct Millis(u64);

impl<'de> Deserialize<'de> for Millis {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let value = Value::deserialize(deserializer)?;
        let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        duration::parse(&text).map(|parsed| Self(cast::millis(parsed))).map_err(D::Error::custom)
    }
}

impl Serialize for Millis {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&duration::write_millis(self.0))
    }
}

/// The value of `from`: a glob, a list of minion ids, or a compound expression.
#[derive(PartialEq)]
struct Senders(Target);

impl<'de> Deserialize<'de> for Senders {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let value = Value::deserialize(deserializer)?;
        let target = match value.as_str() {
            Some(text) if text.contains(['@', ' ']) => Target::new(TargetKind::Compound, text),
            Some(glob) => Target::glob(glob),
            None => {
                let ids =
                    Vec::<saltern_wire::MinionId>::deserialize(&value).map_err(D::Error::custom)?;
                let ids: Vec<&str> = ids.iter().map(saltern_wire::MinionId::as_str).collect();
                Target::new(TargetKind::List, ids.join(","))
            }
        };
        Ok(Self(target))
    }
}

impl Serialize for Senders {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if self.0.kind == TargetKind::List {
            return serializer.collect_seq(self.0.expression.split_terminator(','));
        }
        serializer.serialize_str(&self.0.expression)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rule(body: &Value) -> Value {
        json!({ "reactor": [{ "a": body }] })
    }

    fn phases(phases: &Value) -> Value {
        json!({ "reactor_phases": { "grow": { "phases": phases } } })
    }

    #[test]
    fn salts_map_becomes_rules_that_are_named_after_their_tags() {
        let config = json!({ "reactor": [
            { "shop/*": ["salt://a.sls"] },
            { "salt/auth": "/srv/reactor/b.sls" },
            { "shop/*": ["salt://c.sls"] },
        ]});

        let definitions = parse(&config).expect("valid");

        assert_eq!(definitions[0].id.0, "shop/*");
        assert_eq!(definitions[0].grant, default_grant());
        assert!(default_grant().keys.is_empty() && default_grant().urls.is_empty());
        assert_eq!(
            to_config(&definitions),
            json!({ "reactor": [
                { "shop/*": ["salt://a.sls", "salt://c.sls"] },
                { "salt/auth": ["/srv/reactor/b.sls"] },
            ]})
        );
    }

    #[test]
    fn every_option_survives_an_export() {
        let config = json!({
            "reactor": [
                { "a": {
                    "name": "first", "files": ["a.sls"], "from": "web-* and G@labels:role:web",
                    "once_within": "5m", "max_age": "1500ms", "recursive": true, "trust_data": true,
                    "ordered": false,
                    "allow": { "functions": [], "events": [], "keys": ["web-*"] },
                }},
                { "a": { "files": ["b.sls"], "from": ["web-1", "web-2"], "allow": {
                    "calls": [{ "function": "state.apply", "args": ["web"], "kwargs": {} }],
                    "targets": ["web-*"], "urls": ["https://example.com/"], "runners": [],
                }}},
            ],
            "reactor_phases": { "grow": {
                "values": { "load": { "tag": "l", "from": "web-*", "key": "1m", "fresh": "1m" } },
                "phases": {
                    "quiet": [{ "when": "load|sum > 4", "for": "2m", "do": ["g"], "to": "busy" }],
                    "busy": [
                        { "event": "up", "from": [], "to": "quiet" },
                        { "after": "1h", "to": "quiet" },
                    ],
                },
            }},
            "presence_events": true,
        });

        let definitions = parse(&config).expect("valid");

        assert_eq!(to_config(&definitions), config);
        assert!(definitions[1].grant.functions.is_empty(), "calls restrict the rule");
        let DefinitionKind::Phases(grow) = &definitions[2].kind else { panic!("no phases") };
        assert_eq!(grow.phases[0].name, "quiet", "the first written phase is the start");
    }

    #[test]
    fn mistakes_are_refused_by_name() {
        let many: Vec<Value> = (0..1001).map(|n| json!({ (format!("t{n}")): "a.sls" })).collect();
        let value = |name: &str, at_least: u32| {
            let source = json!({ "tag": "t", "key": "k", "fresh": 1, "at_least": at_least });
            let rule = json!({ "values": { name: source }, "phases": { "p": null } });
            json!({ "reactor_phases": { "grow": rule } })
        };
        let from = |from: &str| rule(&json!({ "files": "a.sls", "from": from }));
        for (config, expected) in [
            (json!({ "beacons": {} }), "beacons run on minions; move the key to their pillar"),
            (json!({ "thorium_roots": {} }), "Thorium is not supported"),
            (json!({ "nodegroups": {} }), "node groups are a cluster setting"),
            (json!({ "reactor_roots": {} }), "belongs to a master's configuration"),
            (json!({ "reactor_worker_hwm": 1 }), "no worker threads or caches to tune"),
            (json!({ "reaktor": [] }), "cannot use key \"reaktor\": the key is unknown"),
            (json!({ "reactor": "salt://map" }), "a list whose entries each have one tag"),
            (json!({ "reactor": many }), "1001 definitions exceed the limit of 1000"),
            (rule(&json!({ "file": "a.sls" })), "unknown field `file`"),
            (rule(&json!([])), "it has no reaction file"),
            (rule(&json!("https://example.com/a.sls")), "is not a valid reaction file"),
            (rule(&json!(vec!["a.sls"; 65])), "it has more than 64 reaction files"),
            (rule(&json!({ "files": "a", "max_age": "soon" })), "invalid duration \"soon\""),
            (rule(&json!({ "files": "a", "once_within": 0 })), "once_within is zero"),
            (rule(&json!({ "files": "a", "name": "runner/1" })), "the name is invalid"),
            (rule(&json!({ "files": "a", "allow": { "urls": "a" } })), "invalid URL prefix"),
            (rule(&json!({ "files": "a", "from": null })), "a key of `allow` has no value"),
            (rule(&json!({ "files": "a", "allow": { "targets": null } })), "has no value"),
            (
                rule(&json!({ "files": "a", "allow": { "targets": [] } })),
                "`allow` permits no job, because it has no targets; list some",
            ),
            (from("G@os:Debian"), "may use only minion ids and labels"),
            (from("N@web"), "may use only minion ids and labels"),
            (from("( web"), "is not closed"),
            (json!({ "reactor": [{ "a b\n": { "files": "a", "name": "a" } }] }), "invalid tag"),
            (
                json!({ "reactor": [{ "a": "a" }, { "a": { "files": "b", "recursive": true } }] }),
                "another definition has the same name",
            ),
            (json!({ "reactor": [{ "saltern/notice/*": "a" }] }), "are not in the Raft log"),
            (json!({ "reactor": [{ "salt/presence/change": "a" }] }), "add `presence_events"),
            (phases(&json!({})), "it has no phase"),
            (phases(&json!({ "p": [{ "to": "p" }] })), "a transition needs exactly one trigger"),
            (phases(&json!({ "p": [{ "after": 1, "to": "q" }] })), "leads to the unknown phase"),
            (phases(&json!({ "p": [{ "after": 0, "to": "p" }] })), "after is zero"),
            (value("1st", 1), "is not a valid name for a variable"),
            (value("load", 0), "at_least is zero"),
        ] {
            let message = parse(&config).expect_err(expected).to_string();
            assert!(message.contains(expected), "{message}");
        }
    }

    #[test]
    fn a_rule_may_not_create_or_destroy_machines_by_default() {
        let web = saltern_wire::MinionId::new("web-1").expect("an id");

        assert!(default_grant().may_create_machine("rule", &web).is_err());
        assert!(default_grant().may_destroy_machine("rule", &web).is_err());
    }
}
