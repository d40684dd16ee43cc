//! `salt.runner`, `salt.wheel` and `salt.parallel_runners`, which call functions on the masters.

use super::job::with_keywords;
use super::size::{changes_or_note, fits, list};
use super::{Task, would};
use saltern_sls::compile::State;
use saltern_sls::run::StateCall;
use saltern_wire::args::{Args, ArgumentError};
use saltern_wire::catalog::Parameter;
use saltern_wire::function::Invocation;
use saltern_wire::runner::catalog::{Callee, Runner, Work, classify};
use saltern_wire::runner::{Client, RunnerCall};
use saltern_wire::text::truncate_bytes;
use saltern_wire::{JobId, Map, OMITTED, StateResult, Value, parameters};
use serde_json::json;

/// The options of one entry of `runners`.
const ENTRY_PARAMETERS: &[Parameter] = parameters!("name=None, arg=None, kwarg=None");

/// The maximum number of calls in one `salt.parallel_runners`. They start in one log entry.
const PARALLEL_CALLS_MAX: usize = 64;

/// The maximum length of a runner's error message in a comment, in bytes.
const ERROR_BYTES_MAX: usize = 4000;

/// Parses the arguments of `salt.runner` or `salt.wheel`.
pub(super) fn parse(client: Client, args: &Args, call: &StateCall) -> Result<Task, ArgumentError> {
    let function = args.required_text("name")?;
    let runner_call = runner_call(client, function, args, args.saltenv(), &call.state)?;
    if call.test {
        return Ok(would(format!("{} would be executed.", subject(&runner_call))));
    }
    Ok(Task::Runner(runner_call))
}

/// Parses the arguments of `salt.parallel_runners`.
pub(super) fn parse_parallel(args: &Args, call: &StateCall) -> Result<Task, ArgumentError> {
    let entries = match args.get("runners") {
        Some(Value::String(function)) => Map::from_iter([(function.clone(), Value::Null)]),
        Some(Value::Object(entries)) if entries.len() <= PARALLEL_CALLS_MAX => entries.clone(),
        _ => {
            return Err(ArgumentError(format!(
                "argument runners must be the name of a runner, or a mapping of at most \
                 {PARALLEL_CALLS_MAX} IDs to lists with `name` and `kwarg`"
            )));
        }
    };

    let mut calls = Vec::new();
    for (id, options) in entries {
        let parse_entry = || {
            let options = Args::default().with(&id, options).mapping(&id)?;
            let options = Args::bind(ENTRY_PARAMETERS, &[], &options).map_err(|problem| {
                ArgumentError(format!("{problem}; put the runner's own arguments under `kwarg`"))
            })?;
            let function = options.text("name")?.unwrap_or_else(|| id.clone());
            runner_call(Client::Runner, function, &options, args.saltenv(), &call.state)
        };
        let parsed =
            parse_entry().map_err(|problem| ArgumentError(format!("runner {id}: {problem}")))?;
        calls.push((id, parsed));
    }

    if calls.is_empty() {
        return Ok(Task::Done(conclude_parallel(calls, Vec::new())));
    }
    if call.test {
        let ids: Vec<&str> = calls.iter().map(|(id, _)| id.as_str()).collect();
        return Ok(would(format!("Runners {} would be executed.", list(&ids))));
    }
    Ok(Task::Parallel(calls))
}

/// Builds the call of `function` from its `options`. `saltenv` is the environment of `state`.
///
/// Fails if the function is refused, or if the arguments do not fit a built-in function.
fn runner_call(
    client: Client,
    function: String,
    options: &Args,
    saltenv: &str,
    state: &State,
) -> Result<RunnerCall, ArgumentError> {
    let mut keywords = options.mapping("kwarg")?;
    for (name, value) in options.keywords() {
        if keywords.insert(name.clone(), value.clone()).is_some() {
            return Err(ArgumentError(format!(
                "argument {name} is also under `kwarg`; remove one of the two"
            )));
        }
    }

    // The empty name keeps an execution function of the same name from deciding how words are read.
    let Invocation { arguments, mut keywords, .. } =
        with_keywords(String::new(), options.list("arg").to_vec(), keywords)?;

    let has_inline_map =
        function == "cloud.map_run" && keywords.get("map_data").is_some_and(|map| !map.is_null());

    // A function with the parameter `saltenv` gets the state's environment. The parameters of a
    // function in Python are unknown, so it gets only an environment that the state names.
    let takes_environment = match Runner::find(&function) {
        // `cloud.map_run` refuses an environment if it reads no file.
        Some(_) if has_inline_map => state.chunk.contains_key("saltenv"),
        Some(runner) => {
            let position = runner.parameters.iter().position(|known| known.name == "saltenv");
            position.is_some_and(|position| position >= arguments.len())
        }
        None => state.chunk.contains_key("saltenv"),
    };
    if takes_environment {
        keywords.entry("saltenv").or_insert_with(|| saltenv.into());
    }

    let call = RunnerCall { client, function, arguments, keywords };
    match classify(&call) {
        Ok(Callee::Builtin(runner, _)) if runner.work == Work::Stream => {
            Err(ArgumentError(format!(
                "{} only prints events on a terminal; use salt.wait_for_event instead",
                runner.name
            )))
        }
        Ok(_) => Ok(call),
        Err(error) => Err(ArgumentError(error.to_string())),
    }
}

/// Returns the result of `salt.runner` or `salt.wheel`.
pub(super) fn conclude(
    call: &RunnerCall,
    (jid, result): (JobId, Result<Value, String>),
) -> StateResult {
    let subject = subject(call);
    let value = match result {
        Ok(value) => value,
        Err(error) => {
            let error = truncate_bytes(&error, ERROR_BYTES_MAX);
            return StateResult::failure(format!("{subject} failed.\n{error}"));
        }
    };

    let has_failed = reports_failure(&value);
    let changes = changes_or_note(json!({ "return": value }), jid);
    if has_failed {
        StateResult::new(format!("{subject} failed."), changes).failed()
    } else {
        StateResult::new(format!("{subject} executed."), changes)
    }
}

/// Returns the result of `salt.parallel_runners`. `results` are in the order of `calls`.
pub(super) fn conclude_parallel(
    calls: Vec<(String, RunnerCall)>,
    results: Vec<(JobId, Result<Value, String>)>,
) -> StateResult {
    let are_orchestrations =
        results.iter().all(|(_, result)| result.as_ref().is_ok_and(is_orchestration));

    let mut failed = Vec::new();
    let mut parts = Vec::new();
    for ((id, _), (jid, result)) in calls.into_iter().zip(results) {
        let has_failed = result
            .as_ref()
            .ok()
            .is_none_or(|value| reports_failure(value) || is_nonzero(&value["exit_code"]));
        if has_failed {
            failed.push(id.clone());
        }

        let value = result.unwrap_or_else(|error| truncate_bytes(&error, ERROR_BYTES_MAX).into());
        let part = if are_orchestrations { changes_in(&value["data"]) } else { Some(value) };
        parts.extend(part.map(|part| (id, jid, part)));
    }

    let wrap = |parts: Value| if are_orchestrations { parts } else { json!({ "ret": parts }) };
    let mut changes = wrap(parts.iter().map(|(id, _, part)| (id.clone(), part.clone())).collect());
    if !fits(&changes) {
        let note = |jid: &JobId| format!("See `salt-run jobs.lookup_jid {jid}`");
        changes = wrap(parts.iter().map(|(id, jid, _)| (id.clone(), note(jid))).collect());
    }

    match failed.as_slice() {
        [] => StateResult::new("All runner functions executed successfully.", changes),
        [id] => StateResult::new(format!("Runner {id} failed."), changes).failed(),
        ids => StateResult::new(format!("Runners {} failed.", list(ids)), changes).failed(),
    }
}

/// Returns the words with which Salt's comments about `call` begin.
fn subject(call: &RunnerCall) -> String {
    match call.client {
        Client::Runner => format!("Runner function '{}'", call.function),
        Client::Wheel => format!("Wheel function '{}'", call.function),
    }
}

/// Returns whether a runner's return `value` is that of an orchestration.
fn is_orchestration(value: &Value) -> bool {
    value["outputter"] == "highstate" && value.get("data").is_some()
}

/// Returns whether a runner's return `value` says that it has failed.
fn reports_failure(value: &Value) -> bool {
    value.get("Error").is_some() || (is_orchestration(value) && is_nonzero(&value["retcode"]))
}

fn is_nonzero(code: &Value) -> bool {
    !code.is_null() && *code != 0
}

/// Returns the tree `results` of an orchestration with each state replaced by its changes, and
/// without the states that have none. Returns `None` if nothing remains.
fn changes_in(results: &Value) -> Option<Value> {
    let entries = results.as_object()?;
    let found: Value = match entries.get("changes") {
        Some(changes) if changes["out"] == "highstate" && changes.get(OMITTED).is_none() => {
            changes["ret"].clone()
        }
        Some(changes) => changes.clone(),
        None => entries
            .iter()
            .filter_map(|(key, value)| Some((key.clone(), changes_in(value)?)))
            .collect(),
    };
    found.as_object().is_some_and(|found| !found.is_empty()).then_some(found)
}
