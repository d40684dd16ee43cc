//! Schedules of the cluster, which open a job or call a runner at set times, and their entries in
//! the key `schedule` of the definitions.
//!
//! ```yaml
//! schedule:
//!   update-files: {function: fileserver.update, minutes: 5}       # a runner
//!   nightly: {function: state.apply, tgt: '*', cron: '0 2 * * *'} # a job
//! ```

use super::AutomationId;
use super::window::parse_name;
use super::{Definition, DefinitionKind};
use crate::sealed_call::{refuse_masks, refuse_runner_masks, seal_job_call, seal_runner_call};
use saltern_wire::batch::{Batch, BatchSize};
use saltern_wire::function::Invocation;
use saltern_wire::reaction::Request;
use saltern_wire::returner::parse_names;
use saltern_wire::runner::catalog::{classify, starts_rollout};
use saltern_wire::runner::{Client, RunnerCall};
use saltern_wire::schedule::Timing;
use saltern_wire::sensitive::{SealingKeys, SensitiveError};
use saltern_wire::submission::SubmitJobRequest;
use saltern_wire::target::{Budget, Target, TargetKind};
use saltern_wire::value::check_depth;
use saltern_wire::{JobId, Map, Value};
use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;

/// The user name of the jobs and runner calls of the cluster's schedules.
pub const SCHEDULE_USER: &str = "Scheduler";

/// The start of an error about a schedule's runner, whose author may just have forgotten `tgt`.
pub const RUNNER_HINT: &str = "it has no `tgt`, so it calls a runner: ";

/// The keys that Salt allows beside the schedules, as defaults for all of them.
const SHARED_KEYS: [&str; 3] = ["enabled", "splay", "skip_during_range"];

/// The keys that apply only to a job.
const JOB_KEYS: [&str; 6] = ["tgt_type", "delimiter", "batch", "subset", "timeout", "returner"];

/// The maximum size of `metadata`, in bytes of JSON. Every return repeats it, and the event of a
/// runner's return has little room beside the arguments and the return value.
const METADATA_BYTES_MAX: usize = 2048;

/// A schedule of the cluster.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Schedule {
    /// The times at which the schedule runs.
    pub timing: Timing,
    /// The job or the runner call of each run.
    pub request: Request,
    /// Whether the schedule has occurrences. A disabled schedule runs only on request.
    pub enabled: bool,
    /// Whether the push that first defines the schedule also pauses it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub start_paused: bool,
    /// The maximum number of unfinished runs: on each minion for a job, and in total for a runner.
    pub max_running: u32,
    /// Values that the return events of each run repeat, such as the team that owns the schedule.
    #[serde(default, skip_serializing_if = "Map::is_empty")]
    pub metadata: Map,
    /// The maintenance window outside of which occurrences are skipped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub window: Option<AutomationId>,
}

/// The occurrences of a schedule that one record describes: one that ran, or some that were
/// skipped.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Occurrences {
    /// The due time of the first occurrence, in Unix milliseconds.
    pub due_ms: u64,
    /// The end of the span that the record covers, in Unix milliseconds. Every occurrence from
    /// `due_ms` up to and including this time belongs to the record.
    pub until_ms: u64,
    /// The number of occurrences. Above 2,000, it may be a lower bound.
    pub count: u64,
    /// The number of targeted minions that were left out, because they had reached `maxrunning`.
    #[serde(default)]
    pub busy_minions: u64,
    /// The number of targeted minions with automatic runs frozen, if the job runs states. They
    /// leave out the run, unless it is a dry run.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub frozen_minions: u64,
    /// The operator who asked for the run, if it was outside of the schedule's times.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requested_by: Option<String>,
    /// The unfinished rollout because of which the occurrence was skipped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unfinished_rollout: Option<JobId>,
}

fn is_zero<T: Default + PartialEq>(count: &T) -> bool {
    *count == T::default()
}

impl Occurrences {
    /// Describes the one occurrence that is due at `due_ms`.
    pub fn one(due_ms: u64) -> Self {
        Self { due_ms, until_ms: due_ms, count: 1, ..Self::default() }
    }
}

impl Schedule {
    /// Returns the function that the schedule runs, as `module.function`.
    pub fn function(&self) -> &str {
        match &self.request {
            Request::Job(job) => &job.function,
            Request::Runner(call) => &call.function,
        }
    }

    /// Returns the target of the schedule's jobs, or `None` if it calls a runner.
    pub fn target(&self) -> Option<&Target> {
        match &self.request {
            Request::Job(job) => Some(&job.target),
            Request::Runner(_) => None,
        }
    }

    /// Returns the maintenance window of the rollouts that the schedule starts, if it names one.
    pub(super) fn rollout_window(&self) -> Option<AutomationId> {
        let Request::Runner(call) = &self.request else { return None };
        let name = call.keywords.get("window").filter(|_| starts_rollout(&call.function))?;
        Some(AutomationId(name.as_str()?.into()))
    }

    /// Returns the positional and the keyword arguments of the schedule's job or runner call.
    pub fn arguments_mut(&mut self) -> (&mut [Value], &mut Map) {
        match &mut self.request {
            Request::Job(job) => (job.arguments.as_mut_slice(), &mut job.keywords),
            Request::Runner(call) => (call.arguments.as_mut_slice(), &mut call.keywords),
        }
    }

    /// Parses one entry of `schedule`, without its keys `allow` and `name`.
    pub(super) fn parse(mut entry: Map) -> Result<Self, String> {
        let values = ["args", "kwargs", "metadata"].into_iter().filter_map(|key| entry.get(key));
        check_depth(values).map_err(|error| error.to_string())?;

        let timing = Timing::parse(&entry).map_err(|error| error.to_string())?;
        entry.retain(|key, _| !Timing::KEYS.contains(&key.as_str()));

        let request = take_request(&mut entry)?;
        let enabled = take(&mut entry, "enabled", "true or false")?.unwrap_or(true);
        let start_paused = take(&mut entry, "start_paused", "true or false")?.unwrap_or(false);
        let max_running = take_count(&mut entry, "maxrunning")?.unwrap_or(1);
        let window = entry.shift_remove("window").map(|name| parse_name(&name)).transpose()?;
        let metadata: Map = take(&mut entry, "metadata", "a map")?.unwrap_or_default();
        if json!(metadata).to_string().len() > METADATA_BYTES_MAX {
            return Err(format!(
                "metadata has more than {METADATA_BYTES_MAX} bytes; shorten it, because every \
                 return repeats it"
            ));
        }

        for key in ["jid_include", "return_job"] {
            if take(&mut entry, key, "true")? == Some(false) {
                return Err(format!(
                    "{key} is false, but the cluster records every run; remove it"
                ));
            }
        }
        if let Some(key) = entry.keys().next() {
            return Err(Timing::refusal(key).map_or_else(
                || format!("the key {key:?} is not supported; see the reference of schedules"),
                str::to_owned,
            ));
        }
        Ok(Self { timing, request, enabled, start_paused, max_running, metadata, window })
    }

    /// Returns the entry from which [`Self::parse`] reads this schedule, without default values.
    pub(super) fn write(&self) -> Map {
        let mut entry = Map::new();
        let mut put = |key: &str, value: Value, default: Value| {
            if value != default {
                entry.insert(key.into(), value);
            }
        };

        let (arguments, keywords) = match &self.request {
            Request::Job(job) => (&job.arguments, &job.keywords),
            Request::Runner(call) => (&call.arguments, &call.keywords),
        };
        put("function", json!(self.function()), Value::Null);
        put("args", json!(arguments), json!([]));
        put("kwargs", json!(keywords), json!({}));

        if let Request::Job(job) = &self.request {
            put("tgt", json!(job.target.expression), Value::Null);
            put("tgt_type", json!(job.target.kind.as_str()), json!("glob"));
            put("delimiter", json!(job.target.delimiter), Value::Null);
            put("batch", json!(job.batch.map(|batch| batch.size)), Value::Null);
            put("subset", json!(job.subset), Value::Null);
            put("timeout", json!(job.ttl_ms.map(|ttl_ms| ttl_ms / 1000)), Value::Null);
            put("returner", json!(job.returners), json!([]));
        }
        put("enabled", json!(self.enabled), json!(true));
        put("start_paused", json!(self.start_paused), json!(false));
        put("maxrunning", json!(self.max_running), json!(1));
        put("metadata", json!(self.metadata), json!({}));
        put("window", json!(self.window), Value::Null);

        entry.extend(self.timing.write());
        entry
    }
}

/// Returns the name and the keys of each schedule in `schedules`, the value of the key `schedule`.
/// The keys that stand beside the schedules are added to each of them.
pub(super) fn entries(mut schedules: Map) -> Result<Vec<(String, Map)>, String> {
    let shared = SHARED_KEYS.map(|key| (key, schedules.shift_remove(key)));
    let mut entries = Vec::new();
    for (name, entry) in schedules {
        let Value::Object(mut entry) = entry else {
            return Err(Timing::refusal(&name).map_or_else(
                || format!("the schedule {name:?} is not a map; give it a function and a time"),
                str::to_owned,
            ));
        };

        for (key, value) in &shared {
            // As in Salt, a shared `enabled: false` overrides the schedule's own value.
            if let Some(value) = value
                && !value.is_null()
                && (!entry.contains_key(*key) || (*key == "enabled" && *value != true))
            {
                entry.insert((*key).into(), value.clone());
            }
        }
        let name = take(&mut entry, "name", "a string")?.unwrap_or(name);
        entries.push((name, entry));
    }
    Ok(entries)
}

/// Takes the keys that describe the job, or the runner call if there is no `tgt`.
fn take_request(entry: &mut Map) -> Result<Request, String> {
    let key = ["function", "func", "fun"].into_iter().find(|key| entry.contains_key(*key));
    let function: Option<String> = take(entry, key.unwrap_or_default(), "a string")?;
    let function = function.filter(|name| name.contains('.')).ok_or(
        "it names no function; add `function` in the form MODULE.FUNCTION, such as state.apply",
    )?;
    let arguments = take(entry, "args", "a list")?.unwrap_or_default();
    let keywords = take(entry, "kwargs", "a map")?.unwrap_or_default();

    if !entry.contains_key("tgt") {
        if let Some(key) = JOB_KEYS.iter().find(|key| entry.contains_key(**key)) {
            return Err(format!("{key} applies only to a job; add `tgt`, or remove {key}"));
        }

        let call = RunnerCall { client: Client::Runner, function, arguments, keywords };
        classify(&call).map_err(|error| format!("{RUNNER_HINT}{error}"))?;
        return Ok(Request::Runner(call));
    }

    if starts_rollout(&function) {
        return Err(format!("{function} is a runner; move `tgt` and its options into `kwargs`"));
    }

    let size = entry.shift_remove("batch").map(|size| {
        let text = size.as_str().map_or_else(|| size.to_string(), str::to_owned);
        text.parse::<BatchSize>().map_err(|error| error.to_string())
    });
    let batch = |size| Batch { size, wait_ms: 0, failhard: false, minions_min: 0 };
    Ok(Request::Job(Box::new(SubmitJobRequest {
        target: take_target(entry)?,
        function,
        arguments,
        keywords,
        raw_arguments: Vec::new(),
        ttl_ms: take_count(entry, "timeout")?.map(|seconds| u64::from(seconds) * 1000),
        batch: size.transpose()?.map(batch),
        subset: take_count(entry, "subset")?,
        follow: false,
        returners: parse_names(&entry.shift_remove("returner").unwrap_or_default())
            .map_err(|error| error.to_string())?,
    })))
}

fn take_target(entry: &mut Map) -> Result<Target, String> {
    let kind = match take::<String>(entry, "tgt_type", "a string")? {
        Some(name) => TargetKind::parse(&name).map_err(|error| error.to_string())?,
        None => TargetKind::Glob,
    };
    let expression = if kind == TargetKind::List {
        take_list(entry, "tgt")?.join(",")
    } else {
        take(entry, "tgt", "a string, or `tgt_type: list`")?.unwrap_or_default()
    };
    if expression.is_empty() {
        return Err("tgt is empty; name the minions, or remove tgt to call a runner".into());
    }

    let target = Target { kind, expression, delimiter: take(entry, "delimiter", "a string")? };
    target.precheck(&mut Budget::small()).map_err(|error| format!("in `tgt`: {error}"))?;
    Ok(target)
}

/// Takes a list of names, which may also be one string with commas between them.
fn take_list(entry: &mut Map, key: &str) -> Result<Vec<String>, String> {
    if let Some(Value::String(text)) = entry.get(key).cloned() {
        entry.shift_remove(key);
        return Ok(text.split(',').map(|name| name.trim().to_owned()).collect());
    }
    Ok(take(entry, key, "a name or a list of names")?.unwrap_or_default())
}

fn take_count(entry: &mut Map, key: &str) -> Result<Option<u32>, String> {
    let count = take::<std::num::NonZeroU32>(entry, key, "a whole number above zero")?;
    Ok(count.map(u32::from))
}

/// Takes the value of `key`, which should be `expected`. The error does not repeat the value,
/// because an argument may be a password.
fn take<T: DeserializeOwned>(
    entry: &mut Map,
    key: &str,
    expected: &str,
) -> Result<Option<T>, String> {
    let value = entry.shift_remove(key).unwrap_or_default();
    serde_json::from_value(value)
        .map_err(|_| format!("the value of {key} is invalid; use {expected}"))
}

/// Seals the sensitive arguments of `definition`, if it is a schedule.
///
/// Fails if an argument is already sealed or masked, or if there is no key.
pub fn seal_definition(
    definition: &mut Definition,
    keys: &dyn SealingKeys,
) -> Result<(), SensitiveError> {
    let DefinitionKind::Schedule(schedule) = &mut definition.kind else { return Ok(()) };

    match &mut schedule.request {
        Request::Runner(call) => {
            refuse_runner_masks(call)?;
            seal_runner_call(call, &definition.grant, keys)
        }
        Request::Job(job) => {
            let mut call = Invocation {
                function: job.function.clone(),
                arguments: job.arguments.clone(),
                keywords: job.keywords.clone(),
            };

            refuse_masks(&mut call)?;

            // Each run seals the arguments again, and only then are patterns matched.
            seal_job_call(&mut call, &[], keys)?;
            job.arguments = call.arguments;
            job.keywords = call.keywords;
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{parse, to_config};
    use super::*;

    #[test]
    fn every_key_of_a_schedule_survives_an_export() {
        let config = json!({ "schedule": {
            "files": { "function": "fileserver.update", "minutes": 5, "enabled": false },
            "nightly": {
                "function": "state.apply", "args": ["web"], "kwargs": { "test": true },
                "tgt": "os|Debian", "tgt_type": "grain", "delimiter": "|", "batch": "10%",
                "subset": 3, "timeout": 60, "maxrunning": 2, "metadata": { "team": "shop" },
                "cron": "0 2 * * *", "missed": "skip", "allow": { "targets": ["web-*"] },
            },
        }});

        assert_eq!(to_config(&parse(&config).unwrap()), config);
    }

    #[test]
    fn the_keys_beside_the_schedules_apply_to_each() {
        let config = json!({ "schedule": {
            "enabled": false,
            "splay": 10,
            "a": { "fun": "manage.up", "hours": 1, "enabled": true },
            "b": { "name": "c", "function": "manage.up", "hours": 1, "splay": 20 },
        }});

        let expected = json!({ "schedule": {
            "a": { "function": "manage.up", "hours": 1, "enabled": false, "splay": 10 },
            "c": { "function": "manage.up", "hours": 1, "enabled": false, "splay": 20 },
        }});
        assert_eq!(to_config(&parse(&config).unwrap()), expected);
    }

    #[test]
    fn mistakes_in_a_schedule_are_refused_by_name() {
        for (key, value, expected) in [
            ("function", json!("state.graph"), "state.graph is not supported"),
            ("function", json!("manage.upp"), "it has no `tgt`, so it calls a runner"),
            ("function", json!("ping"), "it names no function"),
            ("function", json!("reactor.python"), "change the rules with"),
            ("hours", json!(0), "cannot use schedule \"a\": the interval is zero"),
            ("batch", json!(2), "batch applies only to a job"),
            ("tgt", json!(""), "tgt is empty"),
            ("args", json!("secret"), "the value of args is invalid; use a list"),
            ("maxrunning", json!(0), "a whole number above zero"),
            ("metadata", json!({ "a": "x".repeat(2048) }), "shorten it, because every return"),
            ("args", (0..120).fold(json!(1), |inner, _| json!([inner])), "levels of nested lists"),
            ("return_job", json!(false), "the cluster records every run"),
            ("windows", json!("night"), "is not supported; see the reference of schedules"),
            ("run_explicit", json!([]), "run_explicit is not supported"),
            ("skip_explicit", json!([]), "skip_explicit is not supported"),
            ("skip_function", json!("a.b"), "skip_function is not supported"),
            ("run_after_skip_range", json!(true), "run_after_skip_range is not supported"),
        ] {
            let mut entry = json!({ "function": "manage.up", "hours": 1 });
            entry[key] = value;
            let error = parse(&json!({ "schedule": { "a": entry } })).expect_err(expected);
            assert!(error.to_string().contains(expected), "{error}");
        }

        let entry = json!({ "function": "test.ping", "tgt": "*", "hours": 1, "returner": "db" });
        let error = parse(&json!({ "schedule": { "a": entry } })).unwrap_err();
        assert!(error.problem.contains("which is not defined; add the key returner.db"), "{error}");

        let error = parse(&json!({ "schedule": { "a": 5 } })).unwrap_err();
        assert!(error.problem.contains("is not a map; give it a function and a time"), "{error}");
    }
}
