//! Finds the options of schedules and beacons that Salt ignores. Such an entry runs without them.
//! Also finds the schedules without times, which Salt's scheduler passes over.

use super::resolve::is_setting;
use super::sealed::SEALED_KEY;
use super::sources::{Kind, Sources};
use saltern_modules::argument_names::is_safeguard_option;
use saltern_wire::Value;
use saltern_wire::minion_schedule::{MinionSchedule, ScheduleError};
use saltern_wire::schedule::Timing;

/// The keys that a minion's schedule does not support, but that must not be ignored: Salt obeys
/// them, or they restrict when a schedule of the cluster runs.
const MEANINGFUL_KEYS: [&str; 4] = ["dry_run", "return_config", "return_kwargs", "window"];

/// Returns the entry `name` without the options that Salt ignores, and the names of these.
pub(super) fn split(kind: Kind, name: &str, entry: &Value) -> (Value, Vec<String>) {
    let mut entry = entry.clone();
    let options = match kind {
        Kind::Schedule => drop_unread_keys(name, &mut entry),
        Kind::Beacon => saltern_modules::beacons::drop_unread_options(name, &mut entry),
    };
    (entry, options)
}

/// Returns a warning for each ignored option in `sources`, and for each schedule without times. It
/// does not show the option's value.
pub(super) fn warnings(kind: Kind, sources: &Sources) -> Vec<String> {
    let mut warnings = Vec::new();
    for (name, entry) in sources.merged() {
        if is_setting(kind, &name) || entry.get(SEALED_KEY).is_some() {
            continue;
        }
        if kind == Kind::Schedule && lacks_times(&name, &entry) {
            warnings.push(format!(
                "the schedule {name:?} does not say when it runs; add seconds, minutes, hours, \
                 days, when, cron or once"
            ));
        }
        for option in split(kind, &name, &entry).1 {
            warnings.push(format!(
                "the {} {name:?} has the unknown option {option}; correct its name or remove it",
                kind.noun()
            ));
        }
    }
    warnings
}

/// Returns whether `entry` is a valid schedule that is never due.
fn lacks_times(name: &str, entry: &Value) -> bool {
    MinionSchedule::parse(name, entry).is_ok_and(|schedule| !schedule.timing.has_times())
}

fn drop_unread_keys(name: &str, entry: &mut Value) -> Vec<String> {
    let original = entry.clone();
    let mut keys = Vec::new();
    while let Err(ScheduleError::UnsupportedKey { key, .. }) = MinionSchedule::parse(name, entry)
        && !MEANINGFUL_KEYS.contains(&key.as_str())
        && Timing::refusal(&key).is_none()
        && !is_safeguard_option(&key, &entry[&key])
        && let Some(fields) = entry.as_object_mut()
    {
        fields.shift_remove(&key);
        keys.push(key);
    }

    // If no time option is left, a removed key was probably a misspelt one. Restore the entry, so
    // that it stays invalid.
    if lacks_times(name, entry) {
        *entry = original;
    }
    keys
}
