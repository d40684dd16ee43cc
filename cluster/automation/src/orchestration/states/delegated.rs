//! The work that Salt does on the master's own host: states other than `salt.*` and `test.*`,
//! conditions and slots. A master runs none of it, so each call is a job for the minion that the
//! setting `orchestration_minion` names.

use super::job::plain_request;
use super::results::{Absence, MinionResult, Returned};
use super::size::{CHANGES_BYTES_MAX, changes_or_note};
use super::{Finished, OTHER_WORK, Surroundings, declared_function};
use saltern_api_types::SubmitJobRequest;
use saltern_model::access::Grant;
use saltern_sls::compile::is_requisite;
use saltern_sls::run::{Call, StateCall};
use saltern_wire::args::ArgumentError;
use saltern_wire::excerpt::DescribedCall;
use saltern_wire::failure::reasons;
use saltern_wire::function::Invocation;
use saltern_wire::target::{Target, TargetKind};
use saltern_wire::{JobId, Map, MinionId, StateResult, Value};
use serde_json::json;

/// The arguments of a state that the orchestration itself handles, besides the requisites.
const HANDLED_HERE: [&str; 12] = [
    "state",
    "fun",
    "order",
    "onlyif",
    "unless",
    "creates",
    "cmd_opts_exclude",
    "retry",
    "failhard",
    "parallel",
    "fire_event",
    "aggregate",
];

/// The number of leading positional parameters that are the same in `cmd.run_all` and in the
/// functions that [`with_full_result`] replaces. A call with more cannot be converted.
const SHARED_PARAMETERS: usize = 5;

/// The ID of the state whose pretended change makes the minion run a reaction to `watch`.
const TRIGGER_ID: &str = "the watched states of the orchestration";

/// Returns the id of the orchestration minion. Fails if none is set.
pub(super) fn minion<'a>(surroundings: &Surroundings<'a>) -> Result<&'a str, ArgumentError> {
    surroundings.minion.ok_or_else(|| {
        ArgumentError(
            "masters run only salt.* and test.* states, and no conditions or slots; name a minion \
             that runs the others with `saltern config set orchestration_minion ID`, or apply \
             them with salt.state"
                .into(),
        )
    })
}

/// Returns the job that makes `call` on the orchestration minion. Fails if none is set.
pub(super) fn request(
    call: Invocation,
    surroundings: &Surroundings<'_>,
) -> Result<Box<SubmitJobRequest>, ArgumentError> {
    let target = Target::new(TargetKind::List, minion(surroundings)?);
    Ok(Box::new(plain_request(target, call)))
}

/// Returns the call that runs the command `line` of a condition. An exit code other than 0 is an
/// answer, and does not fail the job.
pub(super) fn command(line: &str, options: &Map) -> Invocation {
    let mut keywords = options.clone();
    keywords.retain(|_, value| !value.is_null());
    keywords.insert("python_shell".into(), true.into());
    keywords.insert("ignore_retcode".into(), true.into());
    Invocation { function: "cmd.retcode".into(), arguments: vec![line.into()], keywords }
}

/// Returns the field in the result of `cmd.run_all` that corresponds to the return value of
/// `function`, such as `stdout` for `cmd.run`. These functions return their command's output as
/// text even if the command fails. Returns `None` for any other function.
fn output_field(function: &str) -> Option<&'static str> {
    match function {
        "cmd.exec_code" | "cmd.run" | "cmd.run_stdout" | "cmd.shell" => Some("stdout"),
        "cmd.run_stderr" => Some("stderr"),
        _ => None,
    }
}

/// Returns a replacement for a condition (`onlyif` or `unless`) that calls a function like
/// `cmd.run`.
///
/// Such a function returns text both for the output of a failed command and for an error, such as a
/// missing `cwd`. The replacement runs the same command with `cmd.run_all` or `cmd.exec_code_all`.
/// These return a mapping if the command has run, so any text is an error.
///
/// Returns `None` for any other call, if the arguments have no equivalent, or unless `grant` allows
/// both calls on the orchestration minion `minion`.
pub(crate) fn with_full_result(
    call: &Call,
    grant: &Grant,
    minion: Option<&MinionId>,
) -> Option<Call> {
    let Call::Condition(condition) = call else { return None };
    let function = condition.function.as_str();
    if output_field(function).is_none()
        || condition.arguments.len() > SHARED_PARAMETERS
        || condition.keywords.contains_key("raise_err")
    {
        return None;
    }

    let original = condition.clone().into_indirect();
    let mut full = original.clone();
    full.function =
        if function == "cmd.exec_code" { "cmd.exec_code_all" } else { "cmd.run_all" }.into();

    // These options are on by default in the original function, but not in `cmd.run_all`.
    if matches!(function, "cmd.run" | "cmd.shell") {
        for name in ["python_shell", "redirect_stderr"] {
            if full.keywords.get(name).is_none_or(Value::is_null) {
                full.keywords.insert(name.into(), true.into());
            }
        }
    }

    let is_allowed = |call: &Invocation| {
        grant.may_run("", &DescribedCall::look_up(call), std::iter::once(minion)).is_ok()
    };
    (is_allowed(&original) && is_allowed(&full)).then_some(Call::Condition(full))
}

/// Returns the call that checks whether `path` exists, for `creates`.
pub(super) fn exists(path: &str) -> Invocation {
    let literal = path.replace('[', "[[]").replace('*', "[*]").replace('?', "[?]");
    Invocation {
        function: "file.path_exists_glob".into(),
        arguments: vec![literal.into()],
        keywords: Map::new(),
    }
}

/// Returns the call that runs the state of `call` alone, or its reaction to `watch` or `listen`.
pub(super) fn state(call: &StateCall, surroundings: &Surroundings<'_>) -> Invocation {
    let state = &call.state;
    let mut items = vec![json!(declared_function(call))];
    for (name, value) in &call.arguments {
        let is_handled_here = name.starts_with("__")
            || is_requisite(name)
            || HANDLED_HERE.contains(&name.as_str())
            || (name == "check_cmd" && !state.runs_own_check_cmd());
        if !is_handled_here {
            items.push(json!({ name.as_str(): value }));
        }
    }

    let mut high = json!({});
    if call.changed.is_some() {
        high[TRIGGER_ID] = json!({"test": ["succeed_with_changes"]});
        items.push(json!({"watch": [{"test": TRIGGER_ID}]}));
    }
    high[state.id.as_str()] = json!({ state.module.as_str(): items });

    // The minion performs one run at a time, so a parallel state needs a concurrent run. Any other
    // state waits for a run that is in progress.
    let turn = if state.flag("parallel") == Some(true) { "concurrent" } else { "queue" };
    let pillar = Some(surroundings.pillar).filter(|pillar| !pillar.is_empty());
    let keywords = [
        (turn, Some(Value::Bool(true))),
        ("test", call.test.then_some(Value::Bool(true))),
        ("saltenv", call.arguments.get("__env__").cloned()),
        ("pillarenv", surroundings.pillarenv.map(Value::from)),
        ("pillar", pillar.cloned().map(Value::from)),
    ];
    let keywords = keywords.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?)));
    Invocation {
        function: "state.high".into(),
        arguments: vec![high],
        keywords: keywords.collect(),
    }
}

/// Returns the result that the orchestration minion has reported for its state.
///
/// Fails with the reason if the minion did not run the state.
pub(super) fn result_of(
    surroundings: &Surroundings<'_>,
    finished: Finished,
) -> Result<StateResult, String> {
    let (jid, _, value) = only_return(surroundings, finished)?;
    let entries = value.as_object().into_iter().flat_map(|entries| entries.values());

    // The state's ID may be masked. It is the last state of the job, after a possible trigger.
    let results = entries.filter(|entry| entry.get("result").is_some());
    let entry = results.max_by_key(|entry| entry["__run_num__"].as_u64());
    let entry = entry.ok_or_else(|| failure(jid, &value))?;

    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let texts = |value: &Value| -> Vec<String> {
        let items = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
        items.iter().filter(|item| !item.is_null()).map(text).collect()
    };
    let changes = entry["changes"].as_object().cloned().unwrap_or_default();
    let changes = changes_or_note(changes.into(), jid);
    Ok(StateResult {
        result: (!entry["result"].is_null()).then(|| entry["result"] == true),
        may_run: entry["__may_run__"] == true,
        skip_req: entry["skip_req"] == true,
        warnings: texts(&entry["warnings"]),
        ..StateResult::new(texts(&entry["comment"]).join("\n"), changes)
    })
}

/// Returns the value that a run expects for `call`, which is not the call of a state.
///
/// Fails with the reason if the orchestration minion gave no answer. A condition must not count as
/// false because it could not be evaluated.
pub(super) fn value_of(
    call: &Call,
    surroundings: &Surroundings<'_>,
    finished: Finished,
) -> Result<Value, String> {
    let (jid, returned, value) = only_return(surroundings, finished)?;
    if value.to_string().len() > CHANGES_BYTES_MAX {
        return Err(too_large(jid));
    }

    let answer = match call {
        _ if !returned.has_finished => None,
        Call::Command { .. } => value.as_i64().map(|code| Value::Bool(code == 0)),
        Call::Exists(_) => value.as_bool().map(Value::Bool),
        Call::Function(_) if returned.succeeded || value == false => Some(value.clone()),
        Call::Condition(call) if returned.succeeded || value == false => {
            let output = output_field(&call.function).and_then(|field| value.get(field));
            Some(output.unwrap_or(&value).clone())
        }
        Call::Condition(call) => {
            (!is_error(&call.function, returned.retcode, &value)).then_some(Value::Null)
        }
        Call::Function(_) | Call::State(_) | Call::Sleep { .. } => None,
    };
    answer.ok_or_else(|| failure(jid, &value))
}

/// Returns whether a condition could not be evaluated, as opposed to being false. Its call of
/// `function` has failed with `retcode`, and returned `value`. Text that could be either an error
/// message or a command's output counts as an error.
fn is_error(function: &str, retcode: i32, value: &Value) -> bool {
    let Some(text) = value.as_str() else { return false };

    // If `with_full_result` could not replace the call, the text may be the command's output. That
    // is certain only if the text is empty or the exit code is from 2 to 127. An error always has a
    // message, and its exit code is 1, or that of a missing function or a killed job.
    let is_output = text.is_empty() || (2..=127).contains(&retcode);
    output_field(function).is_none() || !is_output
}

/// Returns the id of the orchestration minion's job, with the minion's return and its value.
pub(super) fn only_return(
    surroundings: &Surroundings<'_>,
    finished: Finished,
) -> Result<(JobId, Returned, Value), String> {
    let results = match finished {
        Finished::Job(results) => results,
        Finished::NoMinions => {
            return Err(format!(
                "the orchestration minion {} has no accepted key; accept it, or name another \
                 minion with `saltern config set orchestration_minion ID`",
                surroundings.minion.unwrap_or_default()
            ));
        }
        Finished::Refused(reason) => return Err(reason),
        Finished::Runners(_) | Finished::Events { .. } | Finished::Slept => {
            return Err(OTHER_WORK.into());
        }
    };

    let jid = results.jid;
    match results.minions.into_iter().next() {
        Some((_, MinionResult::Returned(mut returned))) => {
            let value = returned.value.take().ok_or_else(|| too_large(jid))?;
            Ok((jid, returned, value))
        }
        Some((minion, MinionResult::Missing(Absence::Frozen))) => {
            Err(Absence::Frozen.explain(&minion, jid))
        }
        Some((minion, MinionResult::Missing(_))) => Err(format!(
            "the orchestration minion {minion} has not returned for the job {jid}; see why with \
             `saltern job why {jid}`"
        )),
        None => Err(failure(jid, &json!("the job is no longer stored"))),
    }
}

/// Describes the failure of the job `jid`, which has returned `value`.
pub(super) fn failure(jid: JobId, value: &Value) -> String {
    format!("the job {jid} on the orchestration minion has failed: {}", reasons(value).join("; "))
}

fn too_large(jid: JobId) -> String {
    format!(
        "the return of the job {jid} on the orchestration minion is nested too deeply or has more \
         than {CHANGES_BYTES_MAX} bytes; make the function return less"
    )
}
