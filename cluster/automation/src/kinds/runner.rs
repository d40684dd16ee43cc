//! The automation that finishes one runner call.
//!
//! A function that is harmless to repeat simply runs, and one step reports its result. A call to
//! the outside takes two steps, so that it starts at most once:
//!
//! ```text
//!   claim (a random number and a deadline) ─▶ applied here ─▶ call ─▶ result
//!                    └─▶ no result in time, seen by any leader ─────▶ unknown
//! ```
//!
//! The row's version lets only one claim be applied. Only the task that drew its number makes the
//! call, and forgets the number first. After a restart the number is gone, so even the same master
//! does not call again.

use super::{Blocked, Kind, Next, WAITING_FOR_SLOTS, step_from};
use crate::context::Context;
use crate::reaction;
use crate::runners::{OutsideCall, Slot};
use crate::workflows;
use saltern_api_types::ApiErrorCode;
use saltern_consensus::handle::ProposeRequest;
use saltern_model::automation::reaction::ActionSource;
use saltern_model::automation::runner::{ReadStatus, StartedRunner};
use saltern_model::automation::runner_response::RunnerResponse;
use saltern_model::automation::step::{Action, Decision};
use saltern_model::automation::{Automation, DefinitionKind, Step};
use saltern_model::sealed_call::hidden_in_result;
use saltern_render::reactions::PYTHON_REACTION;
use saltern_sls::secrets::Secrets;
use saltern_store::command::{AutomationCommand, Command};
use saltern_wire::event::{Cause, Cursor};
use saltern_wire::io::draw;
use saltern_wire::runner::RunnerCall;
use saltern_wire::runner::catalog::{Runner, Work};
use saltern_wire::testing::planted::{self, Planted};
use saltern_wire::value::check_depth;
use saltern_wire::{LogicalTime, Value};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The key of the claim in the automation's memory.
const CLAIM_KEY: &str = "claim";

/// The time within which a claimed call must start. It allows for an election.
const START_WITHIN: Duration = Duration::from_secs(10);

/// The time beyond a call's own limit in which it must end and its result must be committed.
const GRACE: Duration = Duration::from_secs(5);

/// The pause between two attempts to commit a result.
const REPORT_PAUSE: Duration = Duration::from_millis(250);

/// The number of attempts to commit the result of a call to the outside, whether or not this master
/// still leads. They take a minute at least.
const REPORT_ATTEMPTS: u32 = 240;

/// The maximum size of a result, in bytes of JSON. Results are stored in the replicated state.
const RESULT_BYTES_MAX: usize = 256 * 1024;

/// The number of characters of an error message that are stored.
const ERROR_CHARS_MAX: usize = 4000;

/// The maximum number of warnings, and separately of errors, that are stored for a read-only call.
/// Such a call may warn about each minion in a list.
const MESSAGES_MAX: usize = 20;

/// The exit code with which a read-only call counts as failed. The codes 2 and 3 mean no match or a
/// partial match, which rules and orchestrations treat as a success, as in Salt.
const RETCODE_FAILED: u8 = 1;

/// The logic of a started runner call.
#[derive(Default)]
pub(crate) struct RunnerKind {
    /// The number of the claim that this task has proposed and not used yet, and its slot.
    unused_claim: Option<(u64, Option<Slot>)>,
    /// The call's result, until it is committed.
    result: Option<Result<Value, String>>,
    /// The exit code and the messages that go with `result`. It is `None` unless a read-only call
    /// has reported a message or a nonzero exit code.
    status: Option<ReadStatus>,
}

/// A master's claim to make a call to the outside.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
struct Claim {
    number: u64,
    /// The cluster time after which the call must not start.
    start_by: LogicalTime,
}

impl RunnerKind {
    /// Takes the next step of a call to the outside: claims it, makes it, or waits for the master
    /// that has claimed it.
    async fn next_outside(
        &mut self,
        context: &Context,
        row: &Automation,
        started: &StartedRunner,
        outside: &OutsideCall,
    ) -> Result<Next, Blocked> {
        let grant = &row.definition.grant;
        if stored_claim(context, row)?.is_none() {
            let step = self.claim(context, row, started, outside).await;
            if planted::is(Planted::CallBeforeClaim) {
                let called =
                    context.runners.call_outside(started.jid, &started.call, outside, grant);
                let result = called.await;
                propose(context, step).await?;
                return Ok(self.report(context, row, result).await);
            }

            // The claim is proposed here, so that the call follows even if the leader changes.
            propose(context, step).await?;
        }
        let Some(claim) = stored_claim(context, row)? else {
            return Ok(Next::Idle { wake_after: Some(REPORT_PAUSE) });
        };

        let now = context.replica.now();
        let own_claim = self.unused_claim.take().filter(|(number, _)| *number == claim.number);
        let Some((_, slot)) = own_claim else {
            let given_up = claim.start_by.plus(outside.timeout + GRACE);
            if now < given_up {
                return Ok(Next::Idle { wake_after: Some(given_up.since(now)) });
            }
            let unknown = "the result is unknown, because the master that made the call has not \
                           reported back; check whether the call took effect before you repeat it";
            return Ok(Next::Step(final_step(row, Vec::new(), Err(unknown.into()), None)));
        };

        let result = if now > claim.start_by {
            Err("the call was not made, because the cluster took too long to confirm it; it is \
                 safe to repeat"
                .into())
        } else {
            let called = context.runners.call_outside(started.jid, &started.call, outside, grant);
            tokio::time::timeout(outside.timeout + GRACE, called).await.unwrap_or_else(|_| {
                Err(format!(
                    "the call did not end within {} s; check whether it took effect before you \
                     repeat it",
                    outside.timeout.as_secs()
                ))
            })
        };
        drop(slot);
        Ok(self.report(context, row, result).await)
    }

    /// Returns the step that claims the call. Waits for a slot first, so that no claim expires in
    /// a queue.
    async fn claim(
        &mut self,
        context: &Context,
        row: &Automation,
        started: &StartedRunner,
        outside: &OutsideCall,
    ) -> Step {
        // An earlier proposal may still be applied, so a second one keeps the number.
        let number = match &self.unused_claim {
            Some((number, _)) => *number,
            None => {
                let slot = context.runners.reserve(started, outside).await;
                let number = u64::from_be_bytes(draw(&*context.io.entropy));
                self.unused_claim = Some((number, slot));
                number
            }
        };

        let claim = Claim { number, start_by: context.replica.now().plus(START_WITHIN) };
        let mut step = step_from(row);
        step.memory.insert(CLAIM_KEY.into(), serde_json::to_value(claim).ok().map(Into::into));
        step
    }

    /// Commits the result of a call to the outside. Only this master knows it, so it keeps trying
    /// even if it no longer leads.
    async fn report(
        &mut self,
        context: &Context,
        row: &Automation,
        result: Result<Value, String>,
    ) -> Next {
        for _ in 0..REPORT_ATTEMPTS {
            let Some(row) = context.tables().automation(&row.definition.id) else { break };
            if let Ok(step) = finish(context, &row, result.clone(), None).await
                && propose(context, step).await.is_ok()
            {
                break;
            }
            tokio::time::sleep(REPORT_PAUSE).await;
        }

        self.result = Some(result);
        Next::Idle { wake_after: Some(Duration::ZERO) }
    }
}

impl Kind for RunnerKind {
    async fn next(&mut self, context: &Context, row: &Automation) -> Result<Next, Blocked> {
        let DefinitionKind::Runner(started) = &row.definition.kind else {
            return Ok(Next::Idle { wake_after: None });
        };

        let mut started = started.clone();
        let opened =
            context.open_arguments(&mut started.call.arguments, &mut started.call.keywords);
        if let Err(unreadable) = opened? {
            self.result.get_or_insert(Err(unreadable));
        }

        let result = match (self.result.take(), OutsideCall::of(&started.call)) {
            (Some(result), _) => result,
            (None, Err(invalid)) => Err(invalid.message),
            (None, Ok(None)) if shows_orchestration(&started) => {
                let grant = &row.definition.grant;
                workflows::show(context, &started.call, grant, started.cause.as_ref()).await?
            }
            (None, Ok(None)) => {
                match context.runners.call_repeatable(&started.call, &row.definition.grant).await {
                    Err(busy) if busy.code == ApiErrorCode::Busy => {
                        return Err(Blocked(busy.message));
                    }
                    Err(error) => Err(error.message),
                    Ok(response) if response.value.is_null() && !response.errors.is_empty() => {
                        Err(response.errors.join("; "))
                    }
                    Ok(response) => {
                        self.status = status_of(&started, &response);
                        Ok(response.value)
                    }
                }
            }
            (None, Ok(Some(outside))) => {
                return self.next_outside(context, row, &started, &outside).await;
            }
        };
        self.result = Some(result.clone());
        finish(context, row, result, self.status.clone()).await.map(Next::Step)
    }
}

fn shows_orchestration(started: &StartedRunner) -> bool {
    Runner::find(&started.call.function).is_some_and(|each| each.work == Work::ShowOrchestration)
}

/// Returns the exit code and the messages of `response`, with the credentials of the call `started`
/// masked, and shortened to fit a log entry.
///
/// Returns `None` if the exit code is 0 and there are no messages.
fn status_of(started: &StartedRunner, response: &RunnerResponse) -> Option<ReadStatus> {
    let retcode = response.retcode;
    if retcode == 0 && response.warnings.is_empty() && response.errors.is_empty() {
        return None;
    }

    let credentials = Secrets::default();
    credentials.hide(hidden_in_result(&started.call));
    let shorten = |messages: &[String]| {
        let mut kept: Vec<String> = Vec::new();
        for message in messages.iter().take(MESSAGES_MAX) {
            kept.push(credentials.mask(message).chars().take(ERROR_CHARS_MAX).collect());
        }
        if messages.len() > MESSAGES_MAX {
            kept.push(format!("{} more are not stored", messages.len() - MESSAGES_MAX));
        }
        kept
    };
    let warnings = shorten(&response.warnings);
    let errors = shorten(&response.errors);

    let failure = (retcode == RETCODE_FAILED || !errors.is_empty()).then(|| {
        let cause = errors.first().map_or("the result reports a failure", String::as_str);
        format!("{cause}; to see the result, run: salt-run jobs.lookup_jid {}", started.jid)
    });
    Some(ReadStatus { retcode, warnings, errors, failure })
}

/// Returns the claim that this master has applied for the call in `row`, if there is one.
fn stored_claim(context: &Context, row: &Automation) -> Result<Option<Claim>, Blocked> {
    let stored = context.tables().automation_memory_value(&row.definition.id, CLAIM_KEY)?;
    stored
        .map(serde_json::from_value::<Claim>)
        .transpose()
        .map_err(|error| Blocked(error.to_string()))
}

async fn propose(context: &Context, step: Step) -> Result<(), Blocked> {
    let command = Command::Automation(AutomationCommand::Step(step));
    let committed = context.replica.propose(ProposeRequest::control(command)).await;
    let applied = committed.map_err(|error| Blocked(error.to_string()))?.applied;
    applied.map(drop).map_err(|error| Blocked(error.to_string()))
}

/// Returns the step that ends the call with `result`. The result of a reaction file in Python is
/// the calls that it asks for, and the same step carries them out.
async fn finish(
    context: &Context,
    row: &Automation,
    result: Result<Value, String>,
    status: Option<ReadStatus>,
) -> Result<Step, Blocked> {
    let DefinitionKind::Runner(started) = &row.definition.kind else {
        return Ok(final_step(row, Vec::new(), result, status));
    };

    // The guard finds an event's values in the returned calls only if it sees them in full.
    let mut started = started.clone();
    let opened = context.open_arguments(&mut started.call.arguments, &mut started.call.keywords)?;
    let result = opened.and(result);

    let result = match result {
        Ok(returned) if started.call.function == PYTHON_REACTION => {
            match reaction::plan_returned(context, &started, returned).await? {
                Ok(actions) => {
                    let cause = started.cause.as_ref();
                    if cause.is_some_and(|cause| lacks_slots(context, cause, &actions)) {
                        return Err(Blocked(WAITING_FOR_SLOTS.into()));
                    }
                    return Ok(final_step(row, actions, Ok(true.into()), None));
                }
                Err(message) => Err(message),
            }
        }
        result => result,
    };
    Ok(final_step(row, Vec::new(), masked(&started.call, result), status))
}

/// Returns the `result` of the opened `call`, with the credentials among its arguments masked.
fn masked(call: &RunnerCall, mut result: Result<Value, String>) -> Result<Value, String> {
    let credentials = Secrets::default();
    credentials.hide(hidden_in_result(call));

    if let Ok(value) = &mut result {
        credentials.mask_json(value);
    }
    result.map_err(|error| credentials.mask(&error))
}

/// Returns whether the jobs among `actions` must wait for the share of the rule in `cause`.
fn lacks_slots(context: &Context, cause: &Cause, actions: &[(ActionSource, Action)]) -> bool {
    let tables = context.tables();
    let jobs = actions.iter().filter(|(_, action)| matches!(action, Action::OpenJob { .. }));
    let jobs = jobs.count() as u64;
    jobs > tables.free_job_slots(&cause.rule) && jobs <= tables.job_slots_max()
}

/// Returns the step that carries out `actions`, reports `result` and ends the automation. Only a
/// read-only call has a `status`, and such a call has no `actions`.
fn final_step(
    row: &Automation,
    mut actions: Vec<(ActionSource, Action)>,
    result: Result<Value, String>,
    status: Option<ReadStatus>,
) -> Step {
    let cause = Cause {
        event: Cursor::default(),
        tag: String::new(),
        rule: row.definition.id.clone(),
        earlier_rules: Vec::new(),
        calls: Vec::new(),
        due_ms: None,
        metadata: None,
        step: None,
        payer: None,
    };
    let last = match (storable(result), status) {
        (Ok(value), Some(status)) => {
            Action::FinishRead { value: value.into(), status: Box::new(status) }
        }
        (result, _) => Action::FinishRunner(result.map(Into::into)),
    };
    actions.push((ActionSource::default(), last));
    let decision = Decision { cause, skipped: None, actions, occurrences: None };
    Step { decisions: vec![decision], ..step_from(row) }
}

/// Returns `result` in a size and depth that a log entry can hold.
fn storable(result: Result<Value, String>) -> Result<Value, String> {
    let value = result.map_err(|error| error.chars().take(ERROR_CHARS_MAX).collect::<String>())?;
    if check_depth([&value]).is_err() || value.to_string().len() > RESULT_BYTES_MAX {
        return Err(format!(
            "the call has been made, but its result is nested too deeply or is larger than \
             {RESULT_BYTES_MAX} bytes; make it return less"
        ));
    }
    Ok(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_result_that_does_not_fit_into_the_log_says_that_the_call_was_made() {
        let error = storable(Ok("a".repeat(RESULT_BYTES_MAX).into())).expect_err("it is too large");
        assert!(error.starts_with("the call has been made, but its result"), "{error}");
    }
}
