//! Operations on machines (ADR 93).
//!
//! ```text
//!   start ─▶ queued ─▶ inspecting ─▶ running ─▶ finished
//!
//!   mod       the start, the steps and the end of an operation
//!   next      decides, without writing, whether an operation can take a step
//!   jobs      opens the jobs for cloud minions, and reads their returns
//!   limits    refuses replies that are too large to store
//!   inspect   stores the providers' listings
//!   apply     decides which machines of a map are created, and claims their names
//!   orphans   finds orphans, and decides how they are pruned or adopted
//!   tasks     moves each task on, from its first attempt to its result
//!   rows      the life of a machine's row, with its key, its enrolment secret and its events
//! ```
//!
//! An operation is a runner call, whose row fences its steps. The state machine makes all decisions
//! and reads the returns of the jobs itself. The leader only signs jobs and proposes the steps.
//!
//! # Invariants
//!
//! - A machine's row is written before a provider is asked to create it. The row is deleted only
//!   after the provider has confirmed the destruction, or when an operator forgets the machine.
//! - Every attempt to create a machine uses the same id, and therefore the same tag.
//! - Only one operation at a time asks a provider to change a machine.
//! - One log entry deletes a destroyed machine's row, keys and enrolment secret.
//! - A listing that has failed changes no machine and removes no orphan.

mod apply;
mod inspect;
mod jobs;
mod limits;
pub(crate) mod next;
pub(crate) mod orphans;
mod rows;
mod tasks;

pub(in crate::machine) use rows::{handle_accepted_key, was_just_destroyed};

use super::{history, runner, workflow};
use crate::command::CommandError;
use crate::error::StoreError;
use crate::index::Index;
use crate::machine::{ApplyError, Transaction, access};
use crate::table::automation::AutomationRow;
use crate::table::cloud::{Attempts, OpenOperation};
use saltern_model::access::{Denied, Grant, Role};
use saltern_model::automation::runner::StartedRunner;
use saltern_model::automation::step::Action;
use saltern_model::automation::workflow::WorkflowChange;
use saltern_model::automation::{AutomationId, DefinitionKind, Step};
use saltern_model::cloud::operation::{MachineTask, OperationStage, TaskStatus};
use saltern_model::cloud::{MACHINES_MAX, MachineRequest, Operation, OrphanKind};
use saltern_model::reason::{CloudReason, Reason};
use saltern_model::refusal::CloudRefusal;
use saltern_wire::cloud::MachineId;
use saltern_wire::cloud::driver::Change;
use saltern_wire::{JobId, MinionId};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The maximum number of tasks of one user's operations in progress. All are held in memory.
const OPEN_TASKS_MAX: usize = MACHINES_MAX;

/// Checks whether `granted`, the permissions of `caller`, allow `request` for the machines that it
/// names. [`start`] checks the machines of a request that has ids instead of names.
pub(super) fn authorize(
    granted: &Grant,
    caller: &str,
    request: &MachineRequest,
) -> Result<(), Denied> {
    names_in(request).into_iter().try_for_each(|name| may_request(granted, caller, request, name))
}

/// Creates the record of the operation `started`, whose caller has the permissions `granted`.
///
/// Fails, and changes nothing, if the request is invalid or not allowed, if the cluster has no
/// cloud minion, or if the caller has too many tasks in progress.
pub(super) fn start(
    tx: &mut Transaction<'_>,
    started: &StartedRunner,
    granted: &Grant,
    request: &MachineRequest,
) -> Result<(), ApplyError> {
    request.check().map_err(CloudRefusal::InvalidRequest)?;
    let user = started.user();
    let operation = Operation {
        jid: started.jid,
        user: user.to_owned(),
        request: request.clone(),
        started: tx.time,
        stage: OperationStage::Queued,
        tasks: Vec::new(),
        errors: Vec::new(),
        notes: Vec::new(),
    };
    let mut open = OpenOperation {
        operation,
        cause: started.cause.clone(),
        queued_behind: Vec::new(),
        inspection: Attempts::default(),
        orphan_kinds: BTreeMap::new(),
        changes: BTreeMap::new(),
        jobs: Vec::new(),
        destroyed_meanwhile: BTreeSet::new(),
        cancelled: None,
    };
    add_tasks(tx.index, &mut open)?;

    // A user who could have started an operation may also cancel it.
    let operations = &tx.index.automations.cloud.operations;
    let affected = if let MachineRequest::Cancel(jid) = request {
        operations.get(jid).ok_or(CloudRefusal::OperationNotRunning { jid: *jid })?
    } else {
        &open
    };
    may_continue(granted, user, &affected.operation).map_err(CommandError::Denied)?;

    // An operation without machines needs no permission, so nothing else would protect it.
    let Operation { jid, user: owner, tasks, .. } = &affected.operation;
    if tasks.is_empty() && owner != user && granted.role != Role::Admin {
        return Err(CloudRefusal::CancelDenied { who: user.to_owned(), jid: *jid }.into());
    }

    if needs_inspection(request) {
        jobs::cloud_minions(tx.index)?;
    }
    let own = operations.values().filter(|other| other.operation.user == user);
    let own_tasks: usize = own.map(|other| other.operation.tasks.len()).sum();
    if own_tasks + open.operation.tasks.len() > OPEN_TASKS_MAX {
        return Err(CloudRefusal::TooManyTasks { who: user.to_owned(), count: own_tasks }.into());
    }

    open.queued_behind = conflicting_operations(tx.index, &open.operation);
    tx.index.automations.cloud.put_operation(&mut tx.overlay, open);
    Ok(())
}

/// Applies a step of the operation `open` that has passed the fence of its `row`.
///
/// Fails, and changes nothing, if the step has a job that cannot be opened now.
pub(super) fn step(
    tx: &mut Transaction<'_>,
    row: &AutomationRow,
    mut open: OpenOperation,
    step: &Step,
) -> Result<(), ApplyError> {
    if open.cancelled.is_none() {
        open.cancelled = failure_in(step).or_else(|| check_starter(tx, row, &open.operation).err());
    }

    match step.workflow.as_deref() {
        Some(WorkflowChange::MachineJob(job)) if open.cancelled.is_none() => {
            jobs::open(tx, &mut open, job)?;
        }
        Some(_) | None => advance(tx, &mut open)?,
    }
    Ok(store(tx, open)?)
}

/// Returns the reason why the leader can never build the operation's next job, if `step` has one.
fn failure_in(step: &Step) -> Option<Reason> {
    let (_, action) = step.decisions.first()?.actions.first()?;
    if let Action::Fail(reason) = action { Some(Reason::Text(reason.clone())) } else { None }
}

/// Ends the operation `open` at once because of `reason`, without waiting for its jobs.
pub(super) fn abandon(
    tx: &mut Transaction<'_>,
    mut open: OpenOperation,
    reason: &Reason,
) -> Result<(), StoreError> {
    open.cancelled = Some(reason.clone());
    for job in &mut open.jobs {
        job.deadline = tx.time;
    }
    advance(tx, &mut open)?;
    store(tx, open)
}

/// Moves the deadlines of the operations' jobs, and the end of each doubt about an instance, by
/// `jump`, by which the cluster's time is about to advance.
pub(in crate::machine) fn postpone_waits(tx: &mut Transaction<'_>, jump: Duration) {
    for mut open in tx.index.automations.cloud.operations.clone().into_values() {
        for job in &mut open.jobs {
            job.deadline = job.deadline.plus(jump);
        }
        tx.index.automations.cloud.put_operation(&mut tx.overlay, open);
    }

    let machines = tx.index.automations.cloud.machines.values();
    let in_doubt = machines.filter(|row| tx.time < row.in_doubt_until);
    for mut row in in_doubt.cloned().collect::<Vec<_>>() {
        row.in_doubt_until = row.in_doubt_until.plus(jump);
        rows::put(tx, row);
    }
}

/// Does everything that the operation can do now without a new job.
fn advance(tx: &mut Transaction<'_>, open: &mut OpenOperation) -> Result<(), StoreError> {
    // An operation has changed nothing before it runs, so it can simply end.
    if open.operation.stage != OperationStage::Running
        && let Some(reason) = open.cancelled.clone()
    {
        open.refuse(reason);
        return Ok(());
    }

    if open.operation.stage == OperationStage::Queued && !next::is_queued(tx.index, open) {
        begin(tx, open)?;
    }
    if open.operation.stage == OperationStage::Inspecting {
        inspect::advance(tx, open)?;
    }
    if open.operation.stage == OperationStage::Running {
        tasks::advance(tx, open)?;
    }
    Ok(())
}

/// Takes an operation out of the queue. No other operation changes its machines from now on.
fn begin(tx: &mut Transaction<'_>, open: &mut OpenOperation) -> Result<(), StoreError> {
    open.operation.stage = if needs_inspection(&open.operation.request) {
        OperationStage::Inspecting
    } else {
        OperationStage::Running
    };

    match open.operation.request {
        MachineRequest::Apply(_) => apply::choose_ids(tx.index, open),
        MachineRequest::Destroy(_) => tasks::request_for_all(tx, open, &Change::Destroy),
        MachineRequest::Start(_) => tasks::request_for_all(tx, open, &Change::Start),
        MachineRequest::Stop(_) => tasks::request_for_all(tx, open, &Change::Stop),
        MachineRequest::Forget(_) => tasks::forget_all(tx, open)?,
        MachineRequest::Cancel(jid) => cancel(tx, jid, &mut open.operation)?,
        MachineRequest::Query | MachineRequest::Prune(_) | MachineRequest::Record(_) => {}
    }
    Ok(())
}

/// Cancels the operation `jid` on behalf of the operation `by`. A second cancellation also stops
/// waiting for the jobs that cloud minions have accepted.
fn cancel(tx: &mut Transaction<'_>, jid: JobId, by: &mut Operation) -> Result<(), StoreError> {
    let Some(mut open) = tx.index.automations.cloud.operations.get(&jid).cloned() else {
        by.errors.push(CloudReason::EndedBeforeCancel { jid }.into());
        return Ok(());
    };

    let reason = Reason::from(CloudReason::Cancelled { by: by.user.clone() });
    if open.cancelled.is_some() {
        return abandon(tx, open, &reason);
    }

    open.cancelled = Some(reason);
    advance(tx, &mut open)?;
    if !open.operation.is_finished() {
        by.notes.push(CloudReason::StillAnswering { jid }.into());
    }
    store(tx, open)
}

/// Stores a changed operation under a new version. If it has finished, ends its runner call.
fn store(tx: &mut Transaction<'_>, open: OpenOperation) -> Result<(), StoreError> {
    let jid = open.operation.jid;
    let Some(row) = tx.index.automations.rows.get(&AutomationId::of_runner(jid)).cloned() else {
        return Ok(());
    };

    if open.operation.is_finished()
        && let DefinitionKind::Runner(started) = &row.automation.definition.kind
    {
        tx.index.automations.cloud.delete_operation(&mut tx.overlay, jid);
        history::put_machine_operation(tx, &open.operation)?;
        return runner::finish(tx, started, open.operation.runner_result().map(Into::into));
    }

    tx.index.automations.cloud.put_operation(&mut tx.overlay, open);
    super::store_new_version(tx, row);
    Ok(())
}

/// Gives a new operation one task for each machine of its request.
///
/// Fails if the request has the id of something that is not a suitable orphan.
fn add_tasks(index: &Index, open: &mut OpenOperation) -> Result<(), CommandError> {
    let operation = &mut open.operation;
    for name in names_in(&operation.request) {
        let task = match index.automations.cloud.machines.get(name) {
            Some(row) => tasks::task_for(&row.machine),
            None => new_task(name.clone(), apply::new_id(operation.jid, name)),
        };
        operation.tasks.push(task);
    }

    let (MachineRequest::Prune(ids) | MachineRequest::Record(ids)) = &operation.request else {
        return Ok(());
    };
    let adopts = matches!(operation.request, MachineRequest::Record(_));
    let orphans = orphans::find(index, operation.started);
    for id in ids {
        let orphan = orphans.get(id).filter(|each| !adopts || each.kind == OrphanKind::Unrecorded);
        let orphan = orphan.ok_or(if adopts {
            CloudRefusal::UnrecordedNotFound { id: *id }
        } else {
            CloudRefusal::OrphanNotFound { id: *id }
        })?;

        let provider = Some(orphan.provider.clone());
        operation.tasks.push(MachineTask { provider, ..new_task(orphan.name.clone(), *id) });
        open.orphan_kinds.insert(*id, orphan.kind);
    }
    Ok(())
}

fn new_task(name: MinionId, id: MachineId) -> MachineTask {
    let status = TaskStatus::Waiting;
    MachineTask { name, id, provider: None, status, comment: None, instances: Vec::new() }
}

/// Returns the operations in progress that must be done with their providers before `operation`
/// begins. A user's queries also wait for each other, so that they cannot flood a provider.
fn conflicting_operations(index: &Index, operation: &Operation) -> Vec<JobId> {
    let names: BTreeSet<&MinionId> = operation.tasks.iter().map(|task| &task.name).collect();
    let is_query = |each: &Operation| each.request == MachineRequest::Query;
    let conflicts = |other: &&Operation| {
        (is_query(operation) && is_query(other) && other.user == operation.user)
            || other.tasks.iter().any(|task| names.contains(&task.name))
    };

    let others = index.automations.cloud.operations.values().map(|open| &open.operation);
    others.filter(conflicts).map(|other| other.jid).collect()
}

/// Checks that the operator, rule, schedule or orchestration that started `operation` still exists
/// and may still do its work. The error is the reason for cancelling the operation.
fn check_starter(
    tx: &Transaction<'_>,
    row: &AutomationRow,
    operation: &Operation,
) -> Result<(), Reason> {
    let DefinitionKind::Runner(started) = &row.automation.definition.kind else { return Ok(()) };
    let granted = match (&started.actor, &started.cause) {
        (Some(actor), _) => access::current_grant(tx.index, tx.time, actor)?,
        (None, Some(cause)) => {
            let starter = tx
                .index
                .automations
                .rows
                .get(&cause.rule)
                .ok_or_else(|| CloudReason::StarterDeleted { starter: cause.subject() })?;
            match starter.automation.definition.workflow() {
                Some(orchestration) => workflow::current_grant(tx.index, tx.time, orchestration)?,
                None => starter.automation.definition.grant.clone(),
            }
        }
        (None, None) => row.automation.definition.grant.clone(),
    };
    may_continue(&granted, &operation.user, operation).map_err(Reason::from)
}

/// Checks that `granted`, the permissions of `caller`, allow all tasks of `operation`.
fn may_continue(granted: &Grant, caller: &str, operation: &Operation) -> Result<(), Denied> {
    let mut names = operation.tasks.iter().map(|task| &task.name);
    names.try_for_each(|name| may_request(granted, caller, &operation.request, name))
}

/// Checks that `granted`, the permissions of `caller`, allow `request` for the machine `name`.
fn may_request(
    granted: &Grant,
    caller: &str,
    request: &MachineRequest,
    name: &MinionId,
) -> Result<(), Denied> {
    match request {
        MachineRequest::Apply(_) | MachineRequest::Record(_) | MachineRequest::Start(_) => {
            granted.may_create_machine(caller, name)
        }
        MachineRequest::Destroy(_)
        | MachineRequest::Prune(_)
        | MachineRequest::Forget(_)
        | MachineRequest::Stop(_) => granted.may_destroy_machine(caller, name),
        MachineRequest::Query | MachineRequest::Cancel(_) => Ok(()),
    }
}

/// Returns the machines that `request` lists by name.
fn names_in(request: &MachineRequest) -> Vec<&MinionId> {
    match request {
        MachineRequest::Apply(apply) => apply.machines.iter().map(|spec| &spec.name).collect(),
        MachineRequest::Destroy(names)
        | MachineRequest::Start(names)
        | MachineRequest::Stop(names)
        | MachineRequest::Forget(names) => names.iter().collect(),
        MachineRequest::Query
        | MachineRequest::Prune(_)
        | MachineRequest::Record(_)
        | MachineRequest::Cancel(_) => Vec::new(),
    }
}

/// Returns whether `request` needs the profiles or a new listing before it can change anything.
fn needs_inspection(request: &MachineRequest) -> bool {
    matches!(
        request,
        MachineRequest::Apply(_)
            | MachineRequest::Query
            | MachineRequest::Prune(_)
            | MachineRequest::Record(_)
    )
}
