//! The rules that orchestrations and rollouts share (ADR 83).
//!
//! ```text
//!   open ─▶ step ─▶ step ─▶ … ─▶ close ── keep_jobs_seconds ──▶ expire
//!             └─ killed, starter gone, restored ─▶ interrupt ─▶ close
//! ```
//!
//! # Invariants
//!
//! - Every action is checked against the permissions that the starter has at that log entry.
//! - While a workflow is open, its jobs, its plan and its revisions are retained. So are the
//!   results and records of the calls for which its steps wait.
//! - A workflow's row is woken whenever a minion finishes one of its jobs.

use super::{history, orchestration, rollout, runner, shares, step};
use crate::command::{CommandError, Effect, Reply};
use crate::error::StoreError;
use crate::index::Index;
use crate::machine::{ApplyError, Transaction, access, audit, batch};
use crate::table::timeline::{self, TimerKind};
use crate::table::{self, job};
use saltern_model::access::{Actor, Denied, Grant};
use saltern_model::audit::{AuditOutcome, AuditTarget};
use saltern_model::automation::reaction::{ActionOutcome, ActionSource};
use saltern_model::automation::step::Action;
use saltern_model::automation::workflow::{Starter, Workflow, WorkflowChange, WorkflowKind};
use saltern_model::automation::{AutomationId, Definition, DefinitionKind, Step};
use saltern_model::reason::Interruption;
use saltern_model::refusal::AutomationRefusal;
use saltern_model::rollout::RolloutControl;
use saltern_wire::id::TokenId;
use saltern_wire::job::Job;
use saltern_wire::{JobId, LogicalTime};
use std::collections::BTreeMap;

pub(crate) use crate::machine::names::CLUSTER_USER;

/// Creates the row of `workflow`.
///
/// Fails with `Denied` if the starter has no permissions, and with `Limit` if the jid is taken or
/// the starter has too many open workflows.
pub(in crate::machine) fn open(
    tx: &mut Transaction<'_>,
    workflow: Workflow,
) -> Result<(), ApplyError> {
    let grant = current_grant(tx.index, tx.time, &workflow)?;
    if has_record(tx, workflow.jid)? {
        return Err(runner::jid_taken(workflow.jid).into());
    }
    if shares::free_workflow_slots(tx.index, &workflow.starter) == 0 {
        return Err(too_many(&workflow.starter.subject()).into());
    }

    let id = workflow.id();
    let kind = DefinitionKind::Workflow(Box::new(workflow));
    let row = super::new_row(tx, Definition { id, kind, grant });
    super::store_new_version(tx, row);
    Ok(())
}

/// Returns the refusal of a workflow for which the starter called `name` has no slot.
pub(super) fn too_many(name: &str) -> CommandError {
    CommandError::Automation(AutomationRefusal::WorkflowShareUsed { who: name.to_owned() })
}

/// Returns all open workflows.
pub(crate) fn all(index: &Index) -> impl Iterator<Item = &Workflow> {
    index.automations.rows.values().filter_map(|row| row.automation.definition.workflow())
}

/// Returns the open workflow `jid`, if there is one.
pub(crate) fn find(index: &Index, jid: JobId) -> Option<&Workflow> {
    let row = WorkflowKind::ALL.iter().find_map(|kind| index.automations.rows.get(&kind.id(jid)));
    row?.automation.definition.workflow()
}

/// Returns whether `jid` is the id of a workflow that is open, or whose record is still retained.
pub(in crate::machine) fn has_record(tx: &Transaction<'_>, jid: JobId) -> Result<bool, StoreError> {
    Ok(find(tx.index, jid).is_some()
        || tx.index.automations.rollouts.contains_key(&jid)
        || table::orchestration::record(&tx.overlay, jid)?.is_some())
}

/// Gives the row of `workflow` a new version, which voids any step that is on its way and wakes the
/// row. Does nothing if the workflow is closed.
pub(in crate::machine) fn touch(tx: &mut Transaction<'_>, workflow: &Workflow) {
    if let Some(row) = tx.index.automations.rows.get(&workflow.id()).cloned() {
        super::store_new_version(tx, row);
    }
}

/// Stores a changed `workflow` in its row, under a new version. Does nothing if it is closed.
pub(super) fn replace(tx: &mut Transaction<'_>, workflow: Workflow) {
    if let Some(mut row) = tx.index.automations.rows.get(&workflow.id()).cloned() {
        row.automation.definition.kind = DefinitionKind::Workflow(Box::new(workflow));
        super::store_new_version(tx, row);
    }
}

/// Deletes the row of `workflow`, schedules the deletion of its record, and wakes its parent.
pub(in crate::machine) fn close(
    tx: &mut Transaction<'_>,
    workflow: &Workflow,
) -> Result<(), StoreError> {
    timeline::put(&mut tx.overlay, TimerKind::Workflow, tx.time, &workflow.jid.to_bytes());
    tx.woken.extend(workflow.parent.map(|parent| WorkflowKind::Orchestration.id(parent)));
    super::delete(tx, &workflow.id())
}

/// Deletes the record of the closed workflow whose timer has fired. `subject` is its encoded jid.
pub(in crate::machine) fn expire(
    tx: &mut Transaction<'_>,
    subject: &[u8],
) -> Result<(), StoreError> {
    let jid = job::parse_jid(subject)?;
    if let Some(record) = table::orchestration::record(&tx.overlay, jid)? {
        table::orchestration::delete(&mut tx.overlay, &record);
    }
    Ok(())
}

/// Applies a step that has passed the fence, or stops the workflow if its starter is gone.
///
/// Fails with `Limit` if the step may succeed later, and with `Denied` while the starter's token is
/// suspended.
pub(super) fn step(
    tx: &mut Transaction<'_>,
    workflow: &Workflow,
    step: &Step,
) -> Result<(), ApplyError> {
    if let Starter::Operator(actor) = &workflow.starter {
        access::require_not_suspended(tx.index, tx.time, actor)?;
    }
    if let Err(reason) = current_grant(tx.index, tx.time, workflow) {
        return Ok(interrupt(tx, workflow, &Interruption::Denied(reason.into()))?);
    }

    match step.workflow.as_deref() {
        Some(WorkflowChange::Orchestration(change)) => orchestration::step(tx, workflow, change)?,
        Some(WorkflowChange::Rollout(action)) => rollout::step(tx, workflow, action)?,
        Some(WorkflowChange::MachineJob(_) | WorkflowChange::Window(_)) | None => {}
    }
    touch(tx, workflow);
    Ok(())
}

/// Pauses or resumes the workflow `jid` on behalf of the operator `by`.
///
/// Fails with `Conflict` if the workflow has ended.
pub(in crate::machine) fn set_paused(
    tx: &mut Transaction<'_>,
    jid: JobId,
    paused: bool,
    by: &str,
) -> Result<Reply, ApplyError> {
    let workflow = require_open(tx.index, jid)?;
    match workflow.kind {
        WorkflowKind::Orchestration if !paused => orchestration::resume(tx, &workflow, by)?,
        WorkflowKind::Orchestration => orchestration::set_paused(tx, &workflow, paused, by)?,
        WorkflowKind::Rollout => {
            let control = if paused { RolloutControl::Pause } else { RolloutControl::Resume };
            rollout::apply_control(tx, jid, control, by)?;
        }
    }
    Ok(Reply::Done)
}

/// Kills the workflow `jid` on behalf of the operator `by`.
///
/// Fails with `Conflict` if the workflow has ended.
pub(in crate::machine) fn kill(
    tx: &mut Transaction<'_>,
    jid: JobId,
    by: &str,
) -> Result<Reply, ApplyError> {
    let workflow = require_open(tx.index, jid)?;
    interrupt(tx, &workflow, &Interruption::Killed { by: by.to_owned() })?;
    Ok(Reply::Done)
}

fn require_open(index: &Index, jid: JobId) -> Result<Workflow, CommandError> {
    find(index, jid)
        .cloned()
        .ok_or(CommandError::Automation(AutomationRefusal::WorkflowEnded { jid }))
}

/// Ends `workflow` before it has done its work. Does nothing if it is already closed.
pub(in crate::machine) fn interrupt(
    tx: &mut Transaction<'_>,
    workflow: &Workflow,
    interruption: &Interruption,
) -> Result<(), StoreError> {
    if find(tx.index, workflow.jid).is_none() {
        return Ok(());
    }

    let interrupted = tx.part(|tx| match workflow.kind {
        WorkflowKind::Orchestration => orchestration::interrupt(tx, workflow, interruption),
        WorkflowKind::Rollout => rollout::interrupt(tx, workflow.jid, interruption),
    })?;

    // A bad row must not prevent a revocation or a restore. The workflow then only takes no further
    // steps, and its record stays as it is.
    interrupted.map_or_else(|| close(tx, workflow), Ok)
}

/// Stops the workflows whose token has ended, or whose rule or schedule has been deleted.
pub(in crate::machine) fn interrupt_denied(tx: &mut Transaction<'_>) -> Result<(), StoreError> {
    let denied: Vec<(Workflow, CommandError)> = all(tx.index)
        .filter_map(|workflow| {
            let reason = current_grant(tx.index, tx.time, workflow).err()?;
            Some((workflow.clone(), reason))
        })
        .collect();

    for (workflow, reason) in denied {
        interrupt(tx, &workflow, &Interruption::Denied(reason.into()))?;
    }
    Ok(())
}

/// Stops the workflows that their starters could not start with `grants`, the new permissions of
/// some tokens. The other workflows go on, and each of their steps is checked as usual.
pub(in crate::machine) fn interrupt_disallowed(
    tx: &mut Transaction<'_>,
    grants: &BTreeMap<TokenId, Grant>,
) -> Result<(), StoreError> {
    let open: Vec<Workflow> = all(tx.index).cloned().collect();
    for workflow in &open {
        let Starter::Operator(actor) = &workflow.starter else { continue };
        let Some(grant) = actor.token.and_then(|id| grants.get(&id)) else { continue };

        let is_allowed = match workflow.kind {
            WorkflowKind::Rollout => {
                rollout::may_control(tx.index, grant, actor, workflow.jid).is_ok()
            }
            WorkflowKind::Orchestration => table::orchestration::record(&tx.overlay, workflow.jid)?
                .is_some_and(|record| {
                    let function = &record.summary.function;
                    runner::may_orchestrate(grant, &actor.name, record.form, function).is_ok()
                }),
        };
        if !is_allowed {
            let reason = CommandError::Automation(AutomationRefusal::PermissionsLost {
                who: actor.name.clone(),
            });
            interrupt(tx, workflow, &Interruption::Denied(reason.into()))?;
        }
    }
    Ok(())
}

/// Stops all workflows after a restore or a recovery. The former masters may have run any step.
pub(super) fn interrupt_all(tx: &mut Transaction<'_>) -> Result<(), StoreError> {
    let open: Vec<Workflow> = all(tx.index).cloned().collect();
    open.iter().try_for_each(|workflow| interrupt(tx, workflow, &Interruption::Restored))
}

/// Returns the permissions that the starter of `workflow` has at `time`, or why it has none.
pub(crate) fn current_grant(
    index: &Index,
    time: LogicalTime,
    workflow: &Workflow,
) -> Result<Grant, CommandError> {
    grant_of(index, time, &workflow.starter)
}

/// Returns the permissions that `starter` has at `time`, or why it has none.
pub(crate) fn grant_of(
    index: &Index,
    time: LogicalTime,
    starter: &Starter,
) -> Result<Grant, CommandError> {
    match starter {
        Starter::Operator(actor) => access::current_grant(index, time, actor),
        Starter::Automation(cause) => match index.automations.rows.get(&cause.rule) {
            Some(row) => Ok(row.automation.definition.grant.clone()),
            None => Err(AutomationRefusal::StarterDeleted { starter: cause.subject() }.into()),
        },
    }
}

/// Returns the refusal for a permission that `starter` lacks, with a remedy that fits the starter.
pub(super) fn denial(starter: &Starter, denied: Denied) -> CommandError {
    match starter {
        Starter::Operator(_) => CommandError::Denied(denied),
        Starter::Automation(cause) => {
            let denied = Box::new(denied);
            AutomationRefusal::StepDenied { denied, starter: cause.subject() }.into()
        }
    }
}

/// Checks that `actor`, who has the permissions `granted`, may pause, resume and kill `workflow`.
/// The steps are not known in advance, so a caller other than the starter must be allowed to run
/// any job.
pub(crate) fn may_control(
    granted: &Grant,
    actor: &Actor,
    workflow: &Workflow,
) -> Result<(), CommandError> {
    let is_starter = actor.token.is_some() && actor.token == workflow.starter.token();
    if is_starter || granted.allows_any_job() {
        return Ok(());
    }

    Err(AutomationRefusal::ControlDenied {
        who: actor.name.clone(),
        kind: workflow.kind,
        jid: workflow.jid,
    }
    .into())
}

/// Checks everything that could keep `actions` from running now, but not later. Call this before
/// anything is written.
///
/// Fails with `Limit` if the actions may succeed later.
pub(in crate::machine) fn check_resources(
    tx: &Transaction<'_>,
    workflow: &Workflow,
    actions: &[&Action],
) -> Result<(), ApplyError> {
    let owned: Vec<[(ActionSource, Action); 1]> =
        actions.iter().map(|action| [(ActionSource::default(), Action::clone(action))]).collect();
    let each: Vec<&[(ActionSource, Action)]> = owned.iter().map(|one| one.as_slice()).collect();
    step::check_resources(tx, &workflow.id(), &each)
}

/// Performs `action` for the state or wave `step_name`, under the starter's current permissions.
/// The outcome is `Failed` if the action was refused.
pub(in crate::machine) fn perform(
    tx: &mut Transaction<'_>,
    workflow: &Workflow,
    step_name: &str,
    action: &Action,
) -> Result<ActionOutcome, StoreError> {
    let grant = match current_grant(tx.index, tx.time, workflow) {
        Ok(grant) => grant,
        Err(reason) => return Ok(ActionOutcome::Failed(reason.into())),
    };
    let kind = DefinitionKind::Workflow(Box::new(workflow.clone()));
    let definition = Definition { id: workflow.id(), kind, grant };

    let cause = workflow.cause(step_name);
    let performed = match step::perform(tx, &definition, &cause, action, true) {
        Ok(outcome) => Ok(outcome),
        Err(ApplyError::Refused(refused)) => Err(refused),
        Err(ApplyError::Store(error)) => return Err(error),
    };

    audit_action(tx, workflow, action, &AuditOutcome::of(&performed))?;
    Ok(history::outcome_of(performed))
}

/// Writes the audit entry that `action` would have got if the starter had asked for it directly.
fn audit_action(
    tx: &mut Transaction<'_>,
    workflow: &Workflow,
    action: &Action,
    outcome: &AuditOutcome,
) -> Result<(), StoreError> {
    let (name, target) = match (action, &workflow.starter) {
        (Action::Runner(call), _) => runner::describe(call),
        (Action::OpenJob { job, .. }, Starter::Operator(_)) => {
            ("job.start", audit::describe_job(job))
        }
        (Action::OpenJob { .. }, Starter::Automation(_))
        | (
            Action::FinishRunner(_)
            | Action::FinishRead { .. }
            | Action::SendEvent { .. }
            | Action::Fail(_),
            _,
        ) => {
            return Ok(());
        }
    };
    audit_for(tx, workflow, (name, target), outcome)
}

/// Writes an audit entry in the starter's name, with an action of `workflow` and its target.
pub(super) fn audit_for(
    tx: &mut Transaction<'_>,
    workflow: &Workflow,
    (name, target): (&str, AuditTarget),
    outcome: &AuditOutcome,
) -> Result<(), StoreError> {
    let target = AuditTarget::ForWorkflow {
        target: Box::new(target),
        kind: workflow.kind,
        jid: workflow.jid,
    };
    match &workflow.starter {
        Starter::Operator(actor) => audit::record_action(tx, actor, name, &target, outcome),
        Starter::Automation(cause) => {
            audit::record_rule_action(tx, &cause.rule, name, &target, outcome)
        }
    }
}

/// Returns the open jobs of `workflow`, oldest first.
pub(crate) fn open_jobs(index: &Index, workflow: &Workflow) -> Vec<JobId> {
    let id = workflow.id();
    if index.open_jobs_by_rule.held_by(&id) == 0 {
        return Vec::new();
    }
    let own = index.open.iter().filter(|(_, open)| open.rule.as_ref() == Some(&id));
    own.map(|(jid, _)| *jid).collect()
}

/// Keeps further minions from starting the open jobs of `workflow`. `by` names the user who ends
/// them. Minions that are running a job go on.
pub(in crate::machine) fn kill_jobs(tx: &mut Transaction<'_>, workflow: &Workflow, by: &str) {
    for jid in open_jobs(tx.index, workflow) {
        if tx.index.open.get(&jid).is_some_and(|open| !open.is_killed()) {
            batch::kill_deferred(tx, jid, by);
        }
    }
}

/// Wakes the workflow or the operation on machines, if any, that has opened the job `jid`. The job
/// must still be open.
pub(in crate::machine) fn wake_owner(tx: &mut Transaction<'_>, jid: JobId) {
    if let Some(id) = tx.index.open.get(&jid).and_then(|open| open.rule.as_ref())
        && !tx.woken.contains(id)
        && (id.workflow().is_some() || id.runner().is_some())
    {
        tx.woken.insert(id.clone());
    }
}

/// Adds an effect for each workflow that the current command has woken.
pub(in crate::machine) fn announce_woken(tx: &mut Transaction<'_>) {
    let woken = std::mem::take(&mut tx.woken);
    tx.effects.extend(woken.into_iter().map(|id: AutomationId| Effect::Automation { id }));
}

/// Removes the jobs that open workflows still need from `due`, the jobs whose retention period is
/// over, and starts another period for them.
pub(in crate::machine) fn retain_jobs(
    tx: &mut Transaction<'_>,
    due: Vec<JobId>,
) -> Result<Vec<JobId>, StoreError> {
    if all(tx.index).next().is_none() {
        return Ok(due);
    }

    let plans: Vec<JobId> = all(tx.index).filter_map(|workflow| workflow.plan).collect();
    let mut expired = Vec::with_capacity(due.len());
    for jid in due {
        // The signature does not matter here, because the job comes from the replicated state.
        // A job whose row is bad is of no use to any workflow.
        let row = table::absent_if_bad(job::get(&tx.overlay, jid))?;
        let stored = row.and_then(|row| row.job.decode_unverified().ok());
        let owner = stored.and_then(|job| job.cause?.workflow());
        if plans.contains(&jid) || owner.is_some_and(|(_, owner)| find(tx.index, owner).is_some()) {
            timeline::put(&mut tx.overlay, TimerKind::Retention, tx.time, &jid.to_bytes());
        } else {
            expired.push(jid);
        }
    }
    Ok(expired)
}

/// Removes the timers from `due`, which are of this `kind`, that would delete the result or the
/// record of a call for which a step still waits, and starts another period for them.
pub(in crate::machine) fn retain_awaited(
    tx: &mut Transaction<'_>,
    kind: TimerKind,
    mut due: Vec<(LogicalTime, Vec<u8>)>,
) -> Result<Vec<(LogicalTime, Vec<u8>)>, StoreError> {
    let call_of = |subject: &[u8]| {
        let jid = if kind == TimerKind::Reaction {
            table::automation::call_of_result(subject)
        } else {
            (kind == TimerKind::Workflow).then_some(subject)
        };
        job::parse_jid(jid?).ok()
    };
    if due.iter().all(|(_, subject)| call_of(subject).is_none()) {
        return Ok(due);
    }

    let awaited = orchestration::awaited_calls(tx)?;
    let is_awaited = |subject: &[u8]| call_of(subject).is_some_and(|jid| awaited.contains(&jid));
    for (time, subject) in due.extract_if(.., |(_, subject)| is_awaited(subject)) {
        timeline::delete(&mut tx.overlay, kind, time, &subject);
        timeline::put(&mut tx.overlay, kind, tx.time, &subject);
    }
    Ok(due)
}

/// Refuses a job that asks minions to kill a workflow. No minion knows that id, so the job would
/// report success and stop nothing.
pub(crate) fn refuse_kill_on_minions(index: &Index, job: &Job) -> Result<(), CommandError> {
    match job.excerpt.killed_job.and_then(|jid| find(index, jid)) {
        Some(workflow) => {
            Err(AutomationRefusal::KilledOnMinions { kind: workflow.kind, jid: workflow.jid }
                .into())
        }
        None => Ok(()),
    }
}

/// Returns the token against whose share the jobs of the automation `id` count, if there is one.
pub(crate) fn token_of(index: &Index, id: &AutomationId) -> Option<TokenId> {
    index.automations.rows.get(id)?.automation.definition.workflow()?.starter.token()
}
