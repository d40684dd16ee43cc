//! Checks a schedule of the cluster before it is pushed, and runs one at an operator's request.

use crate::context::Context;
use crate::kinds::schedule::{now_ms, plan_run};
use crate::runners::{MapFileCall, RolloutCall, plan_call};
use saltern_api_types::{ApiError, ApiErrorCode};
use saltern_consensus::handle::ProposeRequest;
use saltern_delivery::submit;
use saltern_model::access::Actor;
use saltern_model::automation::reaction::ReactionRecord;
use saltern_model::automation::schedule::{RUNNER_HINT, SCHEDULE_USER};
use saltern_model::automation::{AutomationId, Definition, DefinitionKind};
use saltern_model::refusal::AutomationRefusal;
use saltern_store::command::{AutomationCommand, Command};
use saltern_wire::RequestId;
use saltern_wire::event::Cursor;
use saltern_wire::reaction::Request;
use saltern_wire::runner::RunnerCall;
use saltern_wire::runner::catalog::starts_rollout;

/// Checks the job or the runner call of `definition`, if it is a schedule.
pub(crate) fn check(context: &Context, definition: &Definition) -> Result<(), ApiError> {
    let DefinitionKind::Schedule(schedule) = &definition.kind else { return Ok(()) };
    let (checked, hint) = match &schedule.request {
        Request::Job(job) if job.ttl_ms > Some(submit::TTL_MS_MAX) => {
            let message = "timeout exceeds the limit of 7 days; give a smaller number of seconds";
            (Err(ApiError::new(ApiErrorCode::Invalid, message)), "")
        }
        Request::Job(job) => (submit::check(job, SCHEDULE_USER), ""),
        Request::Runner(call) if starts_rollout(&call.function) => {
            (check_rollout(definition, call), "")
        }
        Request::Runner(call) => (check_runner(context, call), RUNNER_HINT),
    };

    checked.map_err(|error| {
        let message = format!("cannot use schedule {:?}: {hint}{}", definition.id.0, error.message);
        ApiError::new(error.code, message)
    })
}

/// Checks the arguments of the rollout `call`. A schedule may request no URL by default, so that
/// permission is checked too.
fn check_rollout(definition: &Definition, call: &RunnerCall) -> Result<(), ApiError> {
    let Some(url) = RolloutCall::parse(call)?.options.check_url else { return Ok(()) };

    definition.grant.may_request_url(&definition.subject(), &url).map_err(|denied| {
        let refusal = AutomationRefusal::ScheduleDenied { denied: Box::new(denied) };
        ApiError::new(ApiErrorCode::Invalid, refusal.to_string())
    })
}

/// Checks that the runner of `call` is available, and that its arguments are valid.
fn check_runner(context: &Context, call: &RunnerCall) -> Result<(), ApiError> {
    context.runners.check_available(call)?;

    // A map file is rendered for each run, and may not be published yet.
    if MapFileCall::parse(call)?.is_some() {
        return Ok(());
    }

    // A conflict comes from the current state of the keys, and may be gone at the run.
    match plan_call(context.tables(), call, None) {
        Err(error) if error.code != ApiErrorCode::Conflict => Err(error),
        Ok(_) | Err(_) => Ok(()),
    }
}

/// Runs the schedule `id` now, and returns the record of the run.
pub(crate) async fn run_now(
    context: &Context,
    actor: Actor,
    id: &AutomationId,
    request: RequestId,
) -> Result<ReactionRecord, ApiError> {
    let tables = context.tables();
    let not_found = || {
        let message = format!(
            "no schedule is named {:?}; see `saltern automation list --kind schedule`",
            id.0
        );
        ApiError::new(ApiErrorCode::NotFound, message)
    };

    // A repeated request would find its own run unfinished, so it gets its first result.
    let (revision, applied) = match tables.stored_reply(request)? {
        Some(first) => first,
        None => {
            let definition = tables.automation(id).ok_or_else(not_found)?.definition;
            let DefinitionKind::Schedule(schedule) = &definition.kind else {
                return Err(not_found());
            };

            let now_ms = now_ms(context)?;
            let decision = plan_run(context, &definition, schedule, now_ms, false).await?;
            let occurrence = decision.occurrences.as_ref();
            if let Some(rollout) = occurrence.and_then(|skipped| skipped.unfinished_rollout) {
                let message = format!(
                    "rollout {rollout} of schedule {id} is still open or frozen; see `saltern \
                     rollout show {rollout}`"
                );
                return Err(ApiError::new(ApiErrorCode::Conflict, message));
            }
            if decision.skipped.is_some() {
                let message = AutomationRefusal::ScheduleBusy { name: id.0.clone() }.to_string();
                return Err(ApiError::new(ApiErrorCode::Conflict, message));
            }

            let command = Command::Automation(AutomationCommand::RunSchedule(Box::new(decision)));
            let proposal = ProposeRequest::control(command).with_id(request).on_behalf_of(actor);
            let committed = context.replica.propose(proposal).await?;
            (committed.revision, committed.applied)
        }
    };
    applied?;

    let newest = tables.reactions_of(id, Some(Cursor::after_entry(revision.0)), 1)?.pop();
    newest.filter(|record| record.event.revision == revision.0).ok_or_else(not_found)
}
