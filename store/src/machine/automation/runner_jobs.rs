//! The jobs that a Python runner opens while it runs (ADR 146).
//!
//! Each job is a fenced step of the runner call, so it opens at most once, and only while the call
//! is in progress. The job belongs to the operator, rule, schedule or orchestration that has called
//! the runner. It needs the permissions that this caller has now, and counts against its share.
//! No job opens while the calling orchestration is paused.

use super::{history, step, workflow};
use crate::command::CommandError;
use crate::error::StoreError;
use crate::index::Index;
use crate::machine::{ApplyError, Transaction, access, audit, job};
use crate::table::orchestration;
use crate::table::overlay::Read;
use saltern_model::audit::{AuditOutcome, AuditTarget};
use saltern_model::automation::reaction::ActionOutcome;
use saltern_model::automation::runner::StartedRunner;
use saltern_model::automation::step::Action;
use saltern_model::automation::workflow::Starter;
use saltern_model::automation::{AutomationId, DefinitionKind, Step};
use saltern_model::batch::BatchPolicy;
use saltern_model::refusal::AutomationRefusal;
use saltern_wire::crypto::Signed;
use saltern_wire::job::Job;

/// Returns the job that `step` opens, with its batch policy, if it is such a step of a runner call.
pub(super) fn job_of(step: &Step) -> Option<(&Signed<Job>, Option<BatchPolicy>)> {
    let [decision] = step.decisions.as_slice() else { return None };
    let [(_, Action::OpenJob { job, batch })] = decision.actions.as_slice() else { return None };
    step.id.runner().map(|_| (job, *batch))
}

/// Opens the job `signed` of `step`, and writes an audit entry. The outcome is `Failed` if the job
/// is refused.
///
/// Fails with `Conflict` if the call has ended or has taken another step, and with `Limit` if the
/// job may open later.
pub(super) fn open(
    tx: &mut Transaction<'_>,
    step: &Step,
    signed: &Signed<Job>,
    batch: Option<BatchPolicy>,
) -> Result<ActionOutcome, ApplyError> {
    let row = step::fenced_row(tx, step)?;
    let DefinitionKind::Runner(started) = &row.automation.definition.kind else {
        return Err(malformed(&step.id).into());
    };
    let job = signed.decode_unverified().map_err(|_| malformed(&step.id))?;
    let owner = started.cause.as_ref().map(|cause| &cause.rule);
    if job.cause.as_ref().map(|cause| &cause.rule) != owner {
        return Err(malformed(&step.id).into());
    }

    // The master waits for the end of a pause, but one may have begun since it built this step.
    if is_paused(&tx.overlay, started)? {
        let automation = step.id.clone();
        let outdated = AutomationRefusal::StepOutdated { automation, version: step.version };
        return Err(CommandError::Postponed(Box::new(outdated.into())).into());
    }

    let starter = starter_of(tx.index, started)?;
    if let Some(owner) = owner {
        let actions = Vec::from_iter(step.decisions.iter().map(|each| each.actions.as_slice()));
        step::check_resources(tx, owner, &actions)?;
    }

    let jid = job.jid;
    let opened =
        authorize(tx, &starter, job).and_then(|()| job::open(tx, signed, batch, starter.token()));
    let performed = match opened {
        Ok(_) => Ok(ActionOutcome::Opened(jid)),
        Err(ApplyError::Refused(refused)) => Err(refused),
        Err(error @ ApplyError::Store(_)) => return Err(error),
    };

    let target = Box::new(audit::describe_job(signed));
    let target = AuditTarget::ForRunner { target, jid: started.jid };
    let outcome = AuditOutcome::of(&performed);
    match &starter {
        Starter::Operator(actor) => {
            audit::record_action(tx, actor, "job.start", &target, &outcome)?;
        }
        Starter::Automation(cause) => {
            audit::record_rule_action(tx, &cause.rule, "job.start", &target, &outcome)?;
        }
    }

    super::store_new_version(tx, row);
    Ok(history::outcome_of(performed))
}

/// Returns the operator, rule or schedule whose permissions the call `started` has. For a step of
/// an orchestration, that is the orchestration's starter.
///
/// Fails if that orchestration has ended.
pub(crate) fn starter_of(index: &Index, started: &StartedRunner) -> Result<Starter, CommandError> {
    let Some(cause) = &started.cause else {
        let operator = started.actor.clone().map(Starter::Operator);
        return operator.ok_or_else(|| malformed(&AutomationId::of_runner(started.jid)));
    };
    let Some((_, jid)) = cause.workflow() else {
        return Ok(Starter::Automation(Box::new(cause.clone())));
    };

    let starter = workflow::find(index, jid).map(|open| open.starter.clone());
    starter.ok_or(CommandError::Automation(AutomationRefusal::OrchestrationNotOpen { jid }))
}

/// Returns whether the call `started` is a step of a paused orchestration.
///
/// Fails if the record of that orchestration cannot be read.
pub(crate) fn is_paused(read: &impl Read, started: &StartedRunner) -> Result<bool, StoreError> {
    let Some((_, jid)) = started.cause.as_ref().and_then(|cause| cause.workflow()) else {
        return Ok(false);
    };
    Ok(orchestration::record(read, jid)?.is_some_and(|record| record.summary.paused_by.is_some()))
}

/// Checks that the current permissions of `starter` allow `job`.
fn authorize(tx: &Transaction<'_>, starter: &Starter, job: Job) -> Result<(), ApplyError> {
    if let Starter::Operator(actor) = starter {
        access::require_not_suspended(tx.index, tx.time, actor)?;
    }

    let grant = workflow::grant_of(tx.index, tx.time, starter)?;
    let allowed = access::may_open_job(&tx.overlay, tx.index, &grant, &starter.subject(), job)?;
    allowed.map_err(|denied| workflow::denial(starter, denied).into())
}

fn malformed(id: &AutomationId) -> CommandError {
    AutomationRefusal::MalformedAction { automation: id.clone() }.into()
}
