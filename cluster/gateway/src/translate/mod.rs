//! Turns a job into the call that a stock minion gets, or into the answer that takes its place.
//!
//! A native minion enforces some of the cluster's rules itself. Salt knows none of them, so the
//! gateway applies them just before it claims the job:
//!
//! - [`plans`] turns the jobs of plans and rollouts into calls that Salt has.
//! - `unsupported` refuses the functions and arguments that Salt lacks or would ignore.
//! - The [`authoriser`] applies what the catalog declares differently for stock minions.
//! - `arguments` makes Salt bind the arguments in the way in which they were authorized.
//! - This module keeps state runs off a minion that is frozen.
//!
//! A blackout, the test mode and `cmd_blacklist_glob` are Salt's own features, and are left to it.

mod arguments;
#[cfg(test)]
mod tests;
mod unsupported;

use crate::context::{Context, Minion};
use crate::outcomes::{outcome, refusal};
use crate::plans;
use saltern_wire::authoriser;
use saltern_wire::catalog::{self, Flag};
use saltern_wire::freeze::RunSource;
use saltern_wire::function::Invocation;
use saltern_wire::job::{Job, Outcome};
use saltern_wire::patch::is_patch;
use saltern_wire::peer::{PeerCallId, REVOKE_AUTH};
use saltern_wire::plan::{DEPLOY, PLAN, needs_exact_revisions};
use saltern_wire::runner::catalog::{Runner, Work, opens_job};
use saltern_wire::sealed_call::nested_functions;
use saltern_wire::sensitive::SensitiveError;
use saltern_wire::session::{Call, CallError, CallResponse};
use saltern_wire::state_call::LOW;
use saltern_wire::state_run::{
    REFUSED_PREFIX, RETCODE_LEFT_OUT, StateOutline, StateRunVerdict, StateStatus, can_be_left_out,
    freeze_refusal, is_untagged_result, outline,
};
use saltern_wire::wrapping_functions::FunctionKind;
use saltern_wire::{JobId, LEFT_OUT, Map, MinionId, Value};

/// The functions without the flag `ReturnsStates` with which Salt applies states.
const OTHER_STATE_RUNS: [&str; 2] = ["state.orchestrate", "state.pkg"];

/// The way in which a job is carried out for one stock minion.
#[derive(Debug, PartialEq)]
pub(crate) enum Translation {
    /// The minion gets this call.
    Publish { function: String, arguments: Vec<Value>, keywords: Map },
    /// The minion gets nothing, and this outcome is recorded as its return.
    Answer(Outcome),
}

/// Decides what `minion` gets for `job`.
///
/// Fails if this master cannot tell whether the minion is frozen or may delete its key, or lacks
/// the key for the job's sealed arguments at the moment.
pub(crate) async fn translate(
    context: &Context,
    minion: &Minion,
    job: &Job,
) -> Result<Translation, CallError> {
    if is_patch(&job.function, &job.keywords) {
        let note = format!("{LEFT_OUT}a stock minion cannot be patched; {}", unsupported::ADOPT);
        return Ok(Translation::Answer(left_out(note.into())));
    }

    let opened = match context.opened_call(job) {
        Err(SensitiveError::NoKey(_)) => return Err(CallError::Unknown),
        opened => opened.map_err(|error| error.to_string()),
    };

    let call = match opened.and_then(|call| call_for_salt(call, job.may_run_anything)) {
        Ok(call) => call,
        Err(reason) => return Ok(Translation::Answer(refusal(&reason))),
    };

    if applies_states(&call) {
        let restrictions = context.call(minion, Call::Freeze { at_start: true }).await?;
        if let Some(outcome) = stopped_run(&minion.id, RunSource::of(job), restrictions) {
            return Ok(Translation::Answer(outcome));
        }
    }

    // Salt reports a success even if the masters refuse to delete the key, so ask them first.
    if call.function == REVOKE_AUTH {
        let check = Call::RevokeKey { id: PeerCallId([0; 16]), is_check: true };
        let checked = context.call(minion, check).await;
        if let Err(CallError::Invalid(reason)) = &checked {
            return Ok(Translation::Answer(refusal(reason)));
        }
        checked?;
    }

    if let Some(outcome) = plans::answer(context, minion, job)? {
        return Ok(Translation::Answer(outcome));
    }

    let Invocation { function, arguments, keywords } = with_job_variable(call, job.jid);
    Ok(Translation::Publish { function, arguments, keywords })
}

/// Sets the environment variable `SALTERN_JOB` for a plain shell command that reads it. A native
/// minion sets it for every job, and drills count the executions of their jobs with it.
fn with_job_variable(mut call: Invocation, jid: JobId) -> Invocation {
    if let ("cmd.run" | "cmd.shell", [Value::String(command)]) =
        (call.function.as_str(), call.arguments.as_slice())
        && command.contains("SALTERN_JOB")
    {
        call.keywords.entry("env").or_insert(serde_json::json!({"SALTERN_JOB": jid.to_string()}));
    }
    call
}

/// Returns the outcome to record for `job`, which is `None` if it is no longer stored. That is
/// `returned`, unless Salt reports a success for a state run that has failed, for a disabled
/// highstate, or for a deployment, an applied plan or a rollback that the minion's test mode has
/// turned into a dry run. The result of `state.low` decides whether it has succeeded.
pub(crate) fn check_outcome(job: Option<&Job>, returned: Outcome) -> Outcome {
    // Salt takes a result without a tag for a failed run, even if its state has succeeded.
    if job.is_some_and(|job| job.function == LOW) && is_untagged_result(&returned.value) {
        let success = returned.value["result"] != false;
        return Outcome { success, retcode: if success { 0 } else { 2 }, ..returned };
    }

    let verdict = returned.judge_state_run();
    if verdict == StateRunVerdict::LeftOut && job.is_none_or(|job| can_be_left_out(&job.function)) {
        return left_out(returned.value);
    }

    let Some(job) = job.filter(|_| returned.success) else { return returned };
    let is_exact = needs_exact_revisions(&job.function, &job.keywords);
    if verdict == StateRunVerdict::Failed && (is_exact || job.excerpt.state_call.is_some()) {
        return outcome(returned.value, false);
    }

    let must_apply = job.function == DEPLOY || (is_exact && job.function != PLAN);
    let states = outline(&returned.value).unwrap_or_default();
    let has_changed = states.iter().any(|state| state.status == StateStatus::Changed);
    if !must_apply || has_changed || states.iter().all(StateOutline::is_in_order) {
        return returned;
    }

    let refusal = format!(
        "{REFUSED_PREFIX}no state was applied, because the minion did only a dry run; remove \
         `test: true` from its configuration, grains, pillar or states, and try again"
    );
    outcome(vec![refusal].into(), false)
}

/// Returns the call with which Salt does what `call` asks for. `may_run_anything` is whether the
/// caller may run any command on the minion.
///
/// Fails with the reason for the operator if there is no such call, or the caller may not make it.
fn call_for_salt(call: Invocation, may_run_anything: bool) -> Result<Invocation, String> {
    let call = plans::rewrite(call)?;
    unsupported::check_function(&call)?;
    authoriser::check_for_stock(&call, may_run_anything).map_err(|denied| denied.to_string())?;

    let mut call = saltern_sls::unguarded_call(call).map_err(|error| {
        format!("on a stock minion, {error}, or for an event set `trust_data: true` on its rule")
    })?;
    arguments::make_unambiguous(&mut call)?;
    unsupported::check_arguments(&call)?;
    Ok(arguments::adapt(call))
}

/// Returns whether Salt may apply states for `call`, which is a result of [`call_for_salt`].
fn applies_states(call: &Invocation) -> bool {
    let runs_states = |function: &str| {
        let has_states =
            catalog::has(function, Flag::ReturnsStates) || OTHER_STATE_RUNS.contains(&function);
        has_states && !matches!(function, "state.test" | "state.request")
    };

    // A nested run counts even if it asks for a dry run, because its arguments are not normalized.
    let is_nested_run = |(kind, function): &(FunctionKind, String)| match kind {
        FunctionKind::Execution => runs_states(function),
        // Salt runs a runner on the minion that calls it.
        FunctionKind::Runner => {
            let work = Runner::find(function).map(|runner| runner.work);
            matches!(work, Some(Work::Orchestrate(_))) && !opens_job(function)
        }
        // The function that declares a state decides whether it is applied.
        FunctionKind::State => false,
    };
    if nested_functions(call).is_none_or(|nested| nested.iter().any(is_nested_run)) {
        return true;
    }

    // Salt ignores a keyword that the function does not know.
    let is_set = |name: &str| {
        catalog::find(&call.function).is_some_and(|entry| entry.has_parameter(name))
            && call.keywords.get(name) == Some(&Value::Bool(true))
    };
    runs_states(&call.function) && !is_set("test") && !is_set("mock")
}

/// Returns what a native minion answers if `restrictions`, the response to [`Call::Freeze`], stop a
/// state run from `source`. Returns `None` if the run may start.
fn stopped_run(
    minion: &MinionId,
    source: RunSource,
    restrictions: CallResponse,
) -> Option<Outcome> {
    let CallResponse::Freezes(answer) = restrictions else { return None };
    match freeze_refusal(minion, "no state was applied", &answer.freezes) {
        Some(refusal) => Some(outcome(vec![refusal].into(), false)),
        None => Some(left_out(answer.left_out_note(source)?.into())),
    }
}

/// Returns the outcome of a state run that was left out, with `value` as its reason.
fn left_out(value: Value) -> Outcome {
    Outcome { retcode: RETCODE_LEFT_OUT, ..outcome(value, false) }
}
