//! Assesses orchestrations, which the masters render and run.
//!
//! An SLS counts as an orchestration if it has a `salt.*` state and no highstate includes it. The
//! names of its arguments are checked here. Their values are checked only by a master.

use super::findings::{Findings, STATE_TREE};
use super::scan::{self, JinjaTag};
use saltern_sls::SourceLocation;
use saltern_sls::compile::{State, is_global_argument};
use saltern_sls::pillar::RUNNER_FUNCTIONS;
use saltern_sls::run::{COMMAND_OPTIONS, called_functions};
use saltern_wire::args::{Args, ArgumentError};
use saltern_wire::migration::FindingKind::{Differs, Refused};
use saltern_wire::runner::catalog::{CallError, Callee, SALT_CMD, Work, classify, opens_job};
use saltern_wire::runner::{Client, RunnerCall};
use saltern_wire::salt_states::{self, MODULE};

/// The global arguments that make a run call a command or look at a file.
const CONDITIONS: [&str; 4] = ["onlyif", "unless", "check_cmd", "creates"];

/// The finding for a call of the runner `salt.cmd`.
const CMD_NEEDS_MINION: &str = "masters run no execution functions for salt.cmd; name the minion \
                                that does with `saltern config set orchestration_minion ID`";

/// Returns whether the text of an SLS appears to have a `salt.*` state.
pub(super) fn has_salt_states(source: &str) -> bool {
    let in_block_style = scan::state_functions(source).into_iter().map(|used| used.name);
    let in_flow_style = source.split('{').skip(1).filter_map(|rest| rest.split_once(':'));
    let without_arguments = source.lines().filter(|line| !line.starts_with([' ', '#']));
    in_block_style
        .chain(in_flow_style.map(|(key, _)| key.trim()))
        .chain(without_arguments.filter_map(|line| Some(line.split_once(':')?.1.trim())))
        .any(is_salt_state)
}

/// Returns whether `function` is one of the `salt.*` state functions, such as `salt.state`.
pub(super) fn is_salt_state(function: &str) -> bool {
    function
        .split_once('.')
        .is_some_and(|(module, name)| module == MODULE && salt_states::parameters_of(name).is_ok())
}

/// Reports `state` of an orchestration if it needs the setting `orchestration_minion`. Salt runs
/// states such as `cmd.run`, conditions and slots on its master's host, but Saltern's masters pass
/// them to a minion.
pub(super) fn report_delegation(state: &State, findings: &mut Findings) {
    let has_conditions = CONDITIONS.iter().any(|name| !state.list(name).is_empty());
    let runs_on_masters = [MODULE, "test"].contains(&state.module.as_str());
    let uses_ssh = state.module == MODULE
        && ["state", "function"].contains(&state.function.as_str())
        && state.arguments().get("ssh").is_some_and(|ssh| ssh.as_bool() == Some(true));
    if !runs_on_masters || has_conditions || uses_ssh || !called_functions(state).is_empty() {
        let message = "masters run no states or commands for an orchestration; name the minion \
                       that does with `saltern config set orchestration_minion ID`";
        findings.add(Differs, STATE_TREE, &state.location, message);
    }
}

/// Validates a `salt.*` state of an orchestration, and records the result in `findings`.
pub(super) fn assess_salt_state(state: &State, findings: &mut Findings) {
    let function = state.full_function();
    match python_runner_of(state) {
        Ok(None) => {}
        Ok(Some(name)) if name == SALT_CMD => {
            findings.add(Differs, STATE_TREE, &state.location, CMD_NEEDS_MINION);
        }
        Ok(Some(name)) => {
            let message = format!(
                "the runner {name} is not built in; masters run it in Python if they have \
                 pillar_host_access, and for one of Salt's also salt_bridge"
            );
            findings.add(Differs, STATE_TREE, &state.location, message);
        }
        Err(problem) => {
            let message = format!("state '{}' ({function}): {problem}", state.id);
            findings.add(Refused, STATE_TREE, &state.location, message);
        }
    }
}

/// Reports each runner that the Jinja `tag` of an orchestration names and may not call.
pub(super) fn scan_runner_calls(tag: &JinjaTag<'_>, file: &str, findings: &mut Findings) {
    let calls = RUNNER_FUNCTIONS.iter().flat_map(|function| tag.text.split(*function).skip(1));
    for after_function in calls {
        let arguments = after_function.split_once('(').map_or("", |(_, rest)| rest.trim_start());
        let literal = arguments.strip_prefix(['\'', '"']);
        let Some((name, rest)) = literal.and_then(|rest| rest.split_once(['\'', '"'])) else {
            continue;
        };

        // The other arguments are Jinja expressions, of which only this literal is recognized.
        let mut call = RunnerCall { function: name.into(), ..RunnerCall::default() };
        let others = rest.split(')').next().unwrap_or_default().replace(' ', "");
        if others.to_lowercase().contains("removekeys=true") {
            call.keywords.insert("removekeys".into(), true.into());
        }

        if name == SALT_CMD {
            let location = SourceLocation::new(file.into(), tag.line);
            findings.add(Differs, STATE_TREE, &location, CMD_NEEDS_MINION);
        } else if !Work::of(&call).is_some_and(Work::is_for_templates) && !opens_job(name) {
            let message = format!(
                "a template can call only the built-in runners that read or open a job, and not \
                 {name}; call it with salt.runner, or pass its result as pillar"
            );
            findings.add(Refused, STATE_TREE, &SourceLocation::new(file.into(), tag.line), message);
        }
    }
}

/// Checks the function and the argument names of a `salt.*` state. Returns the runner that it
/// calls, if only Python has that runner.
///
/// Fails if a master would refuse the state.
fn python_runner_of(state: &State) -> Result<Option<String>, ArgumentError> {
    let parameters = salt_states::parameters_of(&state.function)?;
    let has_conditions = CONDITIONS.iter().any(|name| !state.list(name).is_empty());
    let mut arguments = state.arguments();
    arguments.retain(|name, _| {
        let is_for_conditions = has_conditions && COMMAND_OPTIONS.contains(&name.as_str());
        !is_global_argument(name) && !is_for_conditions
    });
    let args = Args::bind(parameters, &[], &arguments)?;

    let client = match state.function.as_str() {
        "runner" => Client::Runner,
        "wheel" => Client::Wheel,
        _ => return salt_states::refuse_unsupported(&args).map(|()| None),
    };
    match classify(&RunnerCall { client, function: state.name.clone(), ..RunnerCall::default() }) {
        Ok(Callee::Python) => Ok(Some(state.name.clone())),
        Err(refused @ (CallError::Refused(..) | CallError::Unknown(_))) => {
            Err(ArgumentError(refused.to_string()))
        }
        // Any other error is about the runner's arguments, which the call here does not have.
        Ok(Callee::Builtin(..)) | Err(_) => Ok(None),
    }
}
