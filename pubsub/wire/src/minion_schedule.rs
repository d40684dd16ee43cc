//! A schedule that a minion keeps itself, as written under the key `schedule` of its configuration
//! or its pillar.

use crate::function::Invocation;
use crate::returner::{ReturnerNameError, parse_names};
use crate::run_report::InvalidReport;
use crate::schedule::{Timing, TimingError};
use crate::value::{check_depth, is_hidden};
use crate::{Map, Value};

/// The maximum length of the name of a minion's schedule, in bytes.
const NAME_BYTES_MAX: usize = 200;

/// The maximum size of one schedule as JSON, in bytes. The minion sends the arguments and the
/// metadata to the masters with every run.
const ENTRY_BYTES_MAX: usize = 32 * 1024;

/// The keys that can name the function, in the order in which Salt looks for them.
const FUNCTION_KEYS: [&str; 3] = ["function", "func", "fun"];

/// The keys of a schedule that neither name its function nor belong to its [`Timing`]. Salt's
/// `schedule.list` adds `saved`, so its output can be used as configuration. `persist` has no
/// effect, as in Salt.
const OTHER_KEYS: [&str; 11] = [
    "args",
    "kwargs",
    "enabled",
    "maxrunning",
    "jid_include",
    "return_job",
    "returner",
    "metadata",
    "name",
    "saved",
    "persist",
];

/// One schedule of a minion: a call of a function, and the times at which the minion makes it.
#[derive(Debug, Clone, PartialEq)]
pub struct MinionSchedule {
    /// The name, which is unique on the minion.
    pub name: String,
    /// The function that each run calls, with its arguments.
    pub call: Invocation,
    /// The times at which the schedule is due. Without any, only `schedule.run_job` runs it.
    pub timing: Timing,
    /// Whether the schedule runs when it is due.
    pub enabled: bool,
    /// The number of runs that may be in progress at the same time, at least 1.
    pub max_running: u32,
    /// Whether the minion reports each run to the masters as a job.
    pub return_job: bool,
    /// The names of the returners that get each run.
    pub returners: Vec<String>,
    /// Data that the return event of each run repeats.
    pub metadata: Map,
}

/// The reason why an entry is not a valid schedule of a minion. The message does not name the
/// schedule.
#[derive(Debug, thiserror::Error)]
pub enum ScheduleError {
    /// The name is empty or too long, or has a control character.
    #[error("the name must have 1 to {NAME_BYTES_MAX} bytes and no control characters")]
    Name,
    /// A value is nested too deeply.
    #[error("{0}")]
    TooDeep(String),
    /// The entry is too large.
    #[error(
        "the schedule exceeds the limit of {ENTRY_BYTES_MAX} bytes; move large arguments into a \
         state or a file"
    )]
    TooLarge,
    /// The entry is not a mapping.
    #[error("expected a mapping such as {{function: state.apply, hours: 1}}, not {entry}")]
    NotMapping {
        /// The entry, as JSON.
        entry: String,
    },
    /// A key is unknown, or has no meaning on a minion.
    #[error("the key `{key}` is not supported in a minion's schedule; {remedy}")]
    UnsupportedKey {
        /// The key.
        key: String,
        /// What the operator can do instead.
        remedy: &'static str,
    },
    /// The value of a key has the wrong type, or is out of range.
    #[error("`{key}` must be {expected}, not {found}")]
    Value {
        /// The key.
        key: String,
        /// A description of the valid values.
        expected: &'static str,
        /// The value, as JSON.
        found: String,
    },
    /// The entry names no function.
    #[error("`function` is missing; name a function such as state.apply")]
    NoFunction,
    /// A schedule cannot run the function.
    #[error(transparent)]
    Function(InvalidReport),
    /// The entry names a returner, but its runs are not reported.
    #[error(
        "a returner gets runs from the masters, so it cannot be combined with `return_job: false`; \
         remove one of the two"
    )]
    ReturnerWithoutReport,
    /// The names of the returners are invalid.
    #[error(transparent)]
    Returners(#[from] ReturnerNameError),
    /// The times of the runs are invalid.
    #[error(transparent)]
    Timing(#[from] TimingError),
}

impl ScheduleError {
    fn value(key: &str, expected: &'static str, found: &Value) -> Self {
        Self::Value { key: key.into(), expected, found: found.to_string() }
    }
}

impl MinionSchedule {
    /// Parses the schedule `name` from `entry`, a mapping with Salt's keys. A key whose value is
    /// null counts as absent.
    ///
    /// Fails with a message for the operator if the name or a value is invalid, or if a key is not
    /// supported. The message does not name the schedule.
    pub fn parse(name: &str, entry: &Value) -> Result<Self, ScheduleError> {
        if name.is_empty() || name.len() > NAME_BYTES_MAX || name.chars().any(is_hidden) {
            return Err(ScheduleError::Name);
        }
        check_depth([entry]).map_err(|error| ScheduleError::TooDeep(error.to_string()))?;
        if entry.to_string().len() > ENTRY_BYTES_MAX {
            return Err(ScheduleError::TooLarge);
        }

        let Some(mut entry) = entry.as_object().cloned() else {
            return Err(ScheduleError::NotMapping { entry: entry.to_string() });
        };
        entry.retain(|_, value| !value.is_null());
        entry.keys().try_for_each(|key| check_key(key))?;

        let returners = parse_names(entry.get("returner").unwrap_or(&Value::Null))?;
        let return_job = flag(&entry, "return_job")?;
        if !return_job && !returners.is_empty() {
            return Err(ScheduleError::ReturnerWithoutReport);
        }

        Ok(Self {
            name: name.into(),
            call: call(&entry)?,
            timing: Timing::parse_optional(&entry)?,
            enabled: flag(&entry, "enabled")?,
            max_running: max_running(&entry)?,
            return_job,
            returners,
            metadata: mapping(&entry, "metadata")?,
        })
    }
}

/// Fails unless a minion's schedule may have `key`.
fn check_key(key: &str) -> Result<(), ScheduleError> {
    if FUNCTION_KEYS.contains(&key) || OTHER_KEYS.contains(&key) || Timing::KEYS.contains(&key) {
        return Ok(());
    }

    let remedy = match key {
        "job_args" => "write `args` in a configuration file or the pillar",
        "job_kwargs" => "write `kwargs` in a configuration file or the pillar",
        "window" => "use `range`, or a schedule of the cluster, which can have a window",
        "return_config" | "return_kwargs" => {
            "the masters write to returners, so define another returner with \
             `saltern automation push` and name it in `returner`"
        }
        _ => Timing::refusal(key).unwrap_or("check its spelling, or remove it"),
    };
    Err(ScheduleError::UnsupportedKey { key: key.into(), remedy })
}

fn call(entry: &Map) -> Result<Invocation, ScheduleError> {
    let function = match FUNCTION_KEYS.iter().find_map(|key| entry.get(*key)) {
        Some(Value::String(function)) if function.contains('.') => function.clone(),
        Some(other) => {
            return Err(ScheduleError::value("function", "a name such as state.apply", other));
        }
        None => return Err(ScheduleError::NoFunction),
    };
    crate::run_report::check_function(&function).map_err(ScheduleError::Function)?;

    let arguments = match entry.get("args") {
        None => Vec::new(),
        Some(Value::Array(arguments)) => arguments.clone(),
        Some(other) => return Err(ScheduleError::value("args", "a list", other)),
    };
    Ok(Invocation { function, arguments, keywords: mapping(entry, "kwargs")? })
}

/// Returns the number of runs that may be in progress at once. As in Salt, `jid_include: false`
/// lifts the limit.
fn max_running(entry: &Map) -> Result<u32, ScheduleError> {
    let count = match entry.get("maxrunning") {
        None => 1,
        Some(value) => {
            let count = value.as_u64().and_then(|count| u32::try_from(count).ok());
            count.filter(|count| *count > 0).ok_or_else(|| {
                ScheduleError::value("maxrunning", "a whole number of at least 1", value)
            })?
        }
    };
    Ok(if flag(entry, "jid_include")? { count } else { u32::MAX })
}

/// Returns the boolean `key`, which is true unless it is set.
fn flag(entry: &Map, key: &str) -> Result<bool, ScheduleError> {
    match entry.get(key) {
        None => Ok(true),
        Some(Value::Bool(flag)) => Ok(*flag),
        Some(other) => Err(ScheduleError::value(key, "true or false", other)),
    }
}

fn mapping(entry: &Map, key: &str) -> Result<Map, ScheduleError> {
    match entry.get(key) {
        None => Ok(Map::new()),
        Some(Value::Object(mapping)) => Ok(mapping.clone()),
        Some(other) => Err(ScheduleError::value(key, "a mapping", other)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// Parses an hourly schedule of `test.ping` in which `key` has `value`.
    fn parse_with(key: &str, value: Value) -> Result<MinionSchedule, ScheduleError> {
        let mut entry = json!({"function": "test.ping", "hours": 1});
        entry[key] = value;
        MinionSchedule::parse("hourly", &entry)
    }

    #[test]
    fn a_schedule_has_salts_defaults() {
        let schedule = parse_with("splay", Value::Null).expect("valid");

        assert!(schedule.enabled && schedule.return_job && schedule.returners.is_empty());
        assert_eq!((schedule.call.function.as_str(), schedule.max_running), ("test.ping", 1));
    }

    #[test]
    fn the_key_persist_has_no_effect() {
        let plain = parse_with("splay", Value::Null).expect("valid");

        assert_eq!(parse_with("persist", json!(true)).expect("valid").call, plain.call);
    }

    #[test]
    fn returners_are_a_list_or_a_string() {
        for value in [json!("a, b"), json!(["a", "b"])] {
            assert_eq!(parse_with("returner", value).expect("valid").returners, ["a", "b"]);
        }
    }

    #[test]
    fn runs_without_a_jid_are_not_limited() {
        assert_eq!(parse_with("jid_include", json!(false)).expect("valid").max_running, u32::MAX);
    }

    #[test]
    fn a_mistake_is_refused_with_its_reason() {
        for (key, value, expected) in [
            ("function", json!(null), "`function` is missing; name a function such as state.apply"),
            ("function", json!("ping"), "`function` must be a name such as state.apply, not"),
            ("args", json!("web"), "`args` must be a list, not \"web\""),
            ("args", json!(["x".repeat(40_000)]), "bytes; move large arguments into a state or a"),
            ("kwargs", json!([1]), "`kwargs` must be a mapping, not [1]"),
            ("enabled", json!("no"), "`enabled` must be true or false, not"),
            ("maxrunning", json!(0), "`maxrunning` must be a whole number of at least 1, not 0"),
            ("returner", json!(7), "7 does not name a returner"),
            ("huors", json!(1), "is not supported in a minion's schedule; check its spelling"),
            ("job_args", json!([]), "write `args` in a configuration file or the pillar"),
            ("job_kwargs", json!({}), "write `kwargs` in a configuration file or the pillar"),
            ("window", json!("night"), "or a schedule of the cluster, which can have a window"),
            ("return_config", json!("b"), "the masters write to returners, so define another"),
        ] {
            let reason = parse_with(key, value).expect_err(key).to_string();
            assert!(reason.contains(expected), "{key}: {reason}");
        }

        let unreported = json!({"fun": "a.b", "days": 1, "return_job": false, "returner": "db"});
        for (name, entry, expected) in [
            ("a\nb", json!({}), "the name must have 1 to 200 bytes and no control characters"),
            ("a", json!([]), "expected a mapping such as {function: state.apply, hours: 1}, not"),
            ("a", unreported, "a returner gets runs from the masters, so it cannot be combined"),
        ] {
            let reason = MinionSchedule::parse(name, &entry).expect_err(name).to_string();
            assert!(reason.contains(expected), "{reason}");
        }
    }
}
