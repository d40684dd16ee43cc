//! Parses the merged entries into schedules and beacons, and collects the invalid ones.

use super::sealed::SEALED_KEY;
use super::sources::{ENABLED, Kind, Sources};
use super::{Beacons, Schedules, ignored};
use saltern_wire::minion_schedule::MinionSchedule;
use saltern_wire::{Map, Value};
use std::collections::BTreeMap;
use std::fmt;

/// The maximum number of schedules of one minion, and also of its beacons.
const ENTRIES_MAX: usize = 256;

/// The keys beside the schedules that give a default to every schedule that lacks them.
const SCHEDULE_DEFAULTS: [&str; 2] = ["splay", "skip_during_range"];

/// An entry that is invalid, and therefore does not run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    /// Whether the entry is a schedule or a beacon.
    pub kind: Kind,
    /// The name of the entry.
    pub name: String,
    /// The reason why the entry is invalid. It may quote a secret from the pillar.
    pub reason: String,
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the {} {:?} does not run: {}", self.kind.noun(), self.name, self.reason)
    }
}

/// Checks the `entries` that the configuration has under the key `schedule` or `beacons`.
///
/// Fails with the first invalid entry.
pub fn check_configured(kind: Kind, entries: &Map, has_bridge: bool) -> Result<(), Problem> {
    let sources = Sources::new(entries.clone(), &Value::Null, Value::Null);
    problems(kind, &sources, has_bridge).into_iter().next().map_or(Ok(()), Err)
}

/// Returns the invalid entries in `sources`.
pub(super) fn problems(kind: Kind, sources: &Sources, has_bridge: bool) -> Vec<Problem> {
    match kind {
        Kind::Schedule => schedules(sources).1,
        Kind::Beacon => beacons(sources, has_bridge).1,
    }
}

/// Returns whether `name` is a setting for all entries of its kind, instead of an entry.
pub(super) fn is_setting(kind: Kind, name: &str) -> bool {
    let is_for_schedules = SCHEDULE_DEFAULTS.contains(&name) || name == "skip_function";
    name == ENABLED || (kind == Kind::Schedule && is_for_schedules)
}

/// Returns the valid schedules in `sources`, and the invalid ones.
pub(super) fn schedules(sources: &Sources) -> (Schedules, Vec<Problem>) {
    let merged = sources.merged();
    let parse = |name: &str, entry: &Value| {
        let mut entry = entry.clone();
        for key in SCHEDULE_DEFAULTS {
            if let (Some(fields), Some(default)) = (entry.as_object_mut(), merged.get(key)) {
                fields.entry(key).or_insert_with(|| default.clone());
            }
        }
        MinionSchedule::parse(name, &entry).map_err(|error| error.to_string())
    };

    let Parsed { enabled, entries, mut problems } = parse_all(Kind::Schedule, sources, parse);
    if merged.get("skip_function").is_some_and(|function| !function.is_null()) {
        problems.push(Problem {
            kind: Kind::Schedule,
            name: "skip_function".into(),
            reason: "no function is called in place of a skipped run; remove the key".into(),
        });
    }
    (Schedules { enabled, entries }, problems)
}

/// Returns the valid beacons in `sources`, and the invalid ones. A beacon that only Salt can run is
/// invalid unless the minion `has_bridge`. An unknown module may be in the tree's `_beacons`.
pub(super) fn beacons(sources: &Sources, has_bridge: bool) -> (Beacons, Vec<Problem>) {
    let parse = |name: &str, config: &Value| {
        let parsed =
            saltern_modules::beacons::parse(name, config).map_err(|invalid| invalid.problem)?;
        if parsed.has_options_of_salt() && !has_bridge {
            return Err(parsed.needs_bridge(name));
        }
        Ok(config.clone())
    };
    let Parsed { enabled, entries, problems } = parse_all(Kind::Beacon, sources, parse);
    (Beacons { enabled, entries }, problems)
}

/// The entries of one kind, divided into the valid and the invalid ones.
struct Parsed<T> {
    enabled: bool,
    entries: BTreeMap<String, T>,
    problems: Vec<Problem>,
}

/// Parses every entry in `sources` with `parse`, which gets the name and the value.
fn parse_all<T>(
    kind: Kind,
    sources: &Sources,
    parse: impl Fn(&str, &Value) -> Result<T, String>,
) -> Parsed<T> {
    let merged = sources.merged();
    let mut problems = Vec::new();
    let mut refuse =
        |name: &str, reason: String| problems.push(Problem { kind, name: name.into(), reason });

    if !sources.pillar.is_null() && !sources.pillar.is_object() {
        refuse(kind.key(), "this key of the pillar must be a mapping from names to entries".into());
    }

    // A switch that cannot be read was probably meant to switch everything off.
    let enabled = match merged.get(ENABLED) {
        None | Some(Value::Null) => true,
        Some(Value::Bool(enabled)) => *enabled,
        Some(other) => {
            refuse(ENABLED, format!("nothing runs until this is true or false, not {other}"));
            false
        }
    };

    let mut entries = BTreeMap::new();
    for (name, value) in merged.iter().filter(|(name, _)| !is_setting(kind, name)) {
        // Retry without the options that Salt ignores. If that fails too, report the first error,
        // because a misspelt option is the likely cause.
        let parsed = parse(name, value).or_else(|reason| {
            parse(name, &ignored::split(kind, name, value).0).map_err(|_| reason)
        });
        match parsed {
            _ if value.get(SEALED_KEY).is_some() => refuse(
                name,
                "it contains a secret, and was encrypted with a key that the minion no longer has; \
                 apply its state again, or delete it"
                    .into(),
            ),
            Ok(_) if entries.len() >= ENTRIES_MAX => refuse(
                name,
                format!("the minion already has {ENTRIES_MAX} of them, which is the limit"),
            ),
            Ok(entry) => drop(entries.insert(name.clone(), entry)),
            Err(reason) => refuse(name, reason),
        }
    }
    Parsed { enabled, entries, problems }
}
