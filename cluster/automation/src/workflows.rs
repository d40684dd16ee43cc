//! Starts orchestrations and operations on machines, previews orchestrations and kills workflows,
//! for operators on any master.

use crate::context::{Blocked, Context};
use crate::pillar_values::PillarValues;
use crate::runners::{OrchestrateCall, plan_call};
use roaring::RoaringBitmap;
use saltern_api_types::{ApiError, ApiErrorCode, KillResult};
use saltern_consensus::handle::ProposeRequest;
use saltern_fileserver::EditsWaiter;
use saltern_model::access::{Actor, Grant};
use saltern_model::automation::orchestration::StepStatus;
use saltern_model::automation::reaction::ActionOutcome;
use saltern_model::automation::runner::{RunnerAction, RunnerWork};
use saltern_model::automation::workflow::WorkflowKind;
use saltern_model::cloud::MachineRequest;
use saltern_model::sealed_call::{refuse_runner_masks, seal_runner_call};
use saltern_store::Tables;
use saltern_store::command::{AutomationCommand, Command, JobCommand, Reply};
use saltern_wire::event::Cause;
use saltern_wire::io::draw;
use saltern_wire::job::Progress;
use saltern_wire::runner::RunnerCall;
use saltern_wire::{JobId, Map, RequestId, Value};
use std::collections::BTreeSet;
use std::time::Duration;

/// Starts the orchestration that `call` asks for, once for each `request` id, and returns its id.
pub(crate) async fn start(
    context: &Context,
    call: RunnerCall,
    actor: Actor,
    request: RequestId,
) -> Result<JobId, ApiError> {
    OrchestrateCall::parse(&call)?;
    start_once(context, call, actor, request, |call| plan_call(context.tables(), call, None)).await
}

/// Starts the operation on machines that `request` asks for, once for each request `id`, and
/// returns its id.
pub(crate) async fn start_machine_operation(
    context: &Context,
    actor: Actor,
    request: MachineRequest,
    id: RequestId,
) -> Result<JobId, ApiError> {
    request.check().map_err(|error| ApiError::new(ApiErrorCode::Invalid, error.to_string()))?;

    let call = RunnerCall { function: request.function().into(), ..RunnerCall::default() };
    start_once(context, call, actor, id, |_| Ok(RunnerWork::Machines(Box::new(request)))).await
}

/// Starts `call` with the work that `plan` returns, unless the `request` id has started it before.
async fn start_once(
    context: &Context,
    mut call: RunnerCall,
    actor: Actor,
    request: RequestId,
    plan: impl FnOnce(&RunnerCall) -> Result<RunnerWork, ApiError>,
) -> Result<JobId, ApiError> {
    let applied = match context.tables().stored_reply(request)? {
        Some((_, applied)) => applied,
        None => {
            refuse_runner_masks(&mut call)?;
            let work = plan(&call)?;
            let work = context.with_latest_edits(work, EditsWaiter::Operator).await;
            seal_runner_call(&mut call, &context.jobs.grant_of(&actor), context.jobs.keys())?;

            let action = RunnerAction { jid: context.jobs.new_jid(), call, work };
            let command = Command::Automation(AutomationCommand::Run(action));
            let proposal = ProposeRequest::control(command).with_id(request).on_behalf_of(actor);
            context.replica.propose(proposal).await?.applied
        }
    };

    let Reply::Runner(ActionOutcome::Started(jid)) = applied? else {
        let message =
            "this request id was already used for a different write; retry with a new request id";
        return Err(ApiError::new(ApiErrorCode::Conflict, message));
    };
    Ok(jid)
}

/// Renders the orchestration in `call` without running it, and returns its declarations under the
/// id of the masters. `cause` is the reaction, scheduled run or step behind the call, if one is.
///
/// The inner error holds the errors of its files. Fails if this master cannot render it now.
pub(crate) async fn show(
    context: &Context,
    call: &RunnerCall,
    grant: &Grant,
    cause: Option<&Cause>,
) -> Result<Result<Value, String>, Blocked> {
    let call = match OrchestrateCall::parse(call) {
        Ok(call) => call,
        Err(error) => return Ok(Err(error.message)),
    };

    let by_operator = !cause.is_some_and(Cause::is_automatic);
    let waiter = if cause.is_some() { EditsWaiter::Automatic } else { EditsWaiter::Operator };
    let request = call.compile_request(context.latest_revisions(waiter).await, grant, by_operator);
    let shown = context.reactions.show_orchestration(request).await?;

    // The result for an automation is stored, while an operator only gets it as the response.
    let no_values = Map::new();
    let stored_pillar = if cause.is_some() { &call.pillar } else { &no_values };
    let values = PillarValues::new(context.tables(), stored_pillar, Vec::new());
    Ok(match shown {
        Ok(mut declarations) => {
            values.mask_json(&mut declarations);
            let master_id = context.tables().salt_master_id();
            Ok(serde_json::json!({ master_id: declarations }))
        }
        Err(errors) => Err(values.mask(&errors.join("\n"))),
    })
}

/// Kills the orchestration or rollout `jid`. The jobs of an orchestration and of its children are
/// then killed on the minions that may be running them.
pub(crate) async fn kill(
    context: &Context,
    jid: JobId,
    actor: Actor,
    request: RequestId,
    timeout: Duration,
) -> Result<KillResult, ApiError> {
    let command = Command::Job(JobCommand::End { jid, by: actor.name.clone() });
    let proposal = ProposeRequest::control(command).with_id(request).within(timeout);
    context.replica.propose(proposal.on_behalf_of(actor.clone())).await?.applied?;

    let tables = context.tables();
    let mut result = KillResult {
        killed: jid,
        not_started: 0,
        jid: None,
        targeted: Vec::new(),
        offline: Vec::new(),
    };
    for job in interrupted_jobs(tables, jid)? {
        // Outside of a batch, a minion may be running a job before its acceptance is committed.
        let is_batch = tables.job(&job)?.is_some_and(|record| record.job.batched);
        let mut running = RoaringBitmap::new();
        for (ordinal, _, progress) in tables.progress(&job)? {
            let is_unstarted =
                matches!(progress, Progress::Waiting | Progress::Held | Progress::Killed);
            result.not_started += u32::from(is_unstarted);
            let has_started = matches!(progress, Progress::Accepted | Progress::GivenUp);
            if has_started || (is_unstarted && !is_batch) {
                running.insert(ordinal.0);
            }
        }
        if running.is_empty() {
            continue;
        }

        // Killing a job twice does no harm, so a retry needs no fixed request id.
        let request = RequestId::from_bytes(draw(&*context.io.entropy));
        let (killer, _) = context.jobs.kill(job, running, actor.clone(), request, timeout).await?;
        result.jid = Some(killer.jid);
        result.targeted.extend(killer.targeted);
    }

    result.targeted.sort();
    result.targeted.dedup();
    Ok(result)
}

/// Returns the jobs that may still run for the ended orchestration `jid` and its children.
fn interrupted_jobs(tables: &Tables, jid: JobId) -> Result<BTreeSet<JobId>, ApiError> {
    let mut jobs = BTreeSet::new();
    let mut candidates = vec![jid];
    while let Some(candidate) = candidates.pop() {
        match tables.orchestration(candidate)? {
            Some(view) => {
                jobs.extend(tables.open_jobs_of(&WorkflowKind::Orchestration.id(candidate)));
                let steps = view.steps.into_iter();
                let interrupted = steps.filter(|step| step.status == StepStatus::Interrupted);
                candidates.extend(interrupted.flat_map(|step| step.jids));
            }
            None => jobs.extend(tables.job_opened_at(&candidate)?.map(|_| candidate)),
        }
    }
    Ok(jobs)
}
