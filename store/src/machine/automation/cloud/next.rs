//! Decides whether an operation on machines can take a step. Nothing here writes.
//!
//! The leader asks [`next_step`] before it proposes anything, and the state machine acts on the
//! same conditions. An operation that only waits therefore writes no log entries.

use super::{jobs, rows};
use crate::index::Index;
use crate::table::cloud::{Attempts, DriverJob, OpenOperation, PendingChange};
use roaring::RoaringBitmap;
use saltern_model::cloud::operation::{MachineTask, OperationStage, TaskStatus};
use saltern_model::cloud::{MachinePhase, ProviderRef};
use saltern_model::reason::{CloudReason, Reason};
use saltern_wire::cloud::driver::{Change, ORDERS_MAX, Order};
use saltern_wire::{LogicalTime, MinionId, Ordinal};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The maximum number of jobs that one operation has open. Each job makes several requests at once,
/// and providers throttle a client that makes too many.
const JOBS_MAX: usize = 4;

/// The step that an operation can take.
pub(crate) enum NextStep<'a> {
    /// The state machine can move the operation on without a new job.
    Advance,
    /// The cloud minions with these ordinals have to run `machine.inspect`.
    Inspect(RoaringBitmap),
    /// The cloud minion `target` has to run `machine.change`.
    Change { target: Ordinal, provider: &'a ProviderRef, orders: Vec<Order> },
}

/// The status of each task of an operation, by the name of its machine.
type Statuses<'a> = BTreeMap<&'a MinionId, TaskStatus>;

/// Returns the step that `open` can take at the cluster time `now`, or `None` if it has to wait.
pub(crate) fn next_step<'a>(
    index: &Index,
    open: &'a OpenOperation,
    now: LogicalTime,
) -> Option<NextStep<'a>> {
    if open.jobs.iter().any(|job| has_ended(index, job, now)) {
        return Some(NextStep::Advance);
    }

    match open.operation.stage {
        OperationStage::Queued if is_queued(index, open) => None,
        OperationStage::Queued | OperationStage::Finished => Some(NextStep::Advance),
        OperationStage::Inspecting if open.jobs.is_empty() && is_due(open.inspection, now) => {
            Some(jobs::cloud_minions(index).map_or(NextStep::Advance, NextStep::Inspect))
        }
        OperationStage::Inspecting => None,
        OperationStage::Running if ended_tasks(index, open, now).is_empty() => {
            next_change(index, open, now)
        }
        OperationStage::Running => Some(NextStep::Advance),
    }
}

/// Returns whether an earlier operation may still ask a provider about a machine of `open`.
pub(super) fn is_queued(index: &Index, open: &OpenOperation) -> bool {
    let names: BTreeSet<&MinionId> = open.operation.tasks.iter().map(|task| &task.name).collect();
    let changes_any = |other: &OpenOperation| {
        other.changes.keys().any(|position| names.contains(&other.operation.tasks[*position].name))
    };

    let operations = &index.automations.cloud.operations;
    let mut earlier = open.queued_behind.iter().filter_map(|jid| operations.get(jid));
    earlier.any(|each| each.operation.stage != OperationStage::Running || changes_any(each))
}

/// Returns whether `job` has closed, or has taken so long that its operation gives up on it.
pub(super) fn has_ended(index: &Index, job: &DriverJob, now: LogicalTime) -> bool {
    now >= job.deadline || !index.open.contains_key(&job.jid)
}

/// Returns the position and the result of each task that ends now without a job: its machine has
/// enrolled, or it cannot go on. An error is the comment of the failed task.
pub(super) fn ended_tasks(
    index: &Index,
    open: &OpenOperation,
    now: LogicalTime,
) -> Vec<(usize, Result<(), Reason>)> {
    let statuses = statuses(open);
    let mut ended = Vec::new();
    for (position, task) in open.operation.tasks.iter().enumerate() {
        let result = match (task.status, open.changes.get(&position)) {
            (TaskStatus::Enrolling, _) => enrolment_result(index, open, task, now),
            (TaskStatus::Waiting, Some(pending)) => {
                let cancelled = open.cancelled.clone();
                cancelled.or_else(|| obstacle(index, &statuses, task, pending)).map(Err)
            }
            (_, _) => None,
        };
        ended.extend(result.map(|result| (position, result)));
    }
    ended
}

/// Returns the result of a task that waits for its machine to enrol, or `None` if it waits on.
fn enrolment_result(
    index: &Index,
    open: &OpenOperation,
    task: &MachineTask,
    now: LogicalTime,
) -> Option<Result<(), Reason>> {
    let machine = rows::of_task(index, task).map(|row| &row.machine);
    if machine.is_some_and(|machine| machine.phase == MachinePhase::Created) {
        return Some(Ok(()));
    }
    let Some(machine) = machine.filter(|machine| machine.phase == MachinePhase::Enrolling) else {
        return Some(Err(CloudReason::RemovedBeforeEnrolment.into()));
    };
    if let Some(reason) = &open.cancelled {
        return Some(Err(CloudReason::CancelledBeforeEnrolment {
            reason: Box::new(reason.clone()),
        }
        .into()));
    }

    let wait_ms = open.operation.request.as_apply()?.wait_ms;
    (index.clock.age(machine.since, now) >= Duration::from_millis(wait_ms))
        .then(|| Err(CloudReason::NotEnrolledInTime { wait_ms }.into()))
}

/// Returns the reason why the `pending` change of `task` can never be made, if there is one.
fn obstacle(
    index: &Index,
    statuses: &Statuses<'_>,
    task: &MachineTask,
    pending: &PendingChange,
) -> Option<Reason> {
    let has_failed = |name: &&MinionId| statuses.get(name) == Some(&TaskStatus::Failed);
    if let Some(failed) = requirements(pending).iter().find(has_failed) {
        return Some(CloudReason::RequirementFailed { name: failed.clone() }.into());
    }
    jobs::cloud_minion(index, &task.provider.as_ref()?.target).err().map(Reason::from)
}

/// Returns the next job for changes that are due. They all have the same provider.
fn next_change<'a>(
    index: &Index,
    open: &'a OpenOperation,
    now: LogicalTime,
) -> Option<NextStep<'a>> {
    let is_serial = open.operation.request.as_apply().is_some_and(|apply| apply.serial);
    let jobs_max = if is_serial { 1 } else { JOBS_MAX };
    let orders_max = if is_serial { 1 } else { ORDERS_MAX };
    if open.jobs.len() >= jobs_max {
        return None;
    }

    let statuses = statuses(open);
    let is_met = |name: &MinionId| statuses.get(name).is_some_and(|status| status.is_final());
    let mut due = (open.changes.iter())
        .map(|(position, pending)| (&open.operation.tasks[*position], pending))
        .filter(|(task, _)| task.status == TaskStatus::Waiting)
        .filter(|(_, pending)| is_due(pending.attempts, now))
        .filter(|(_, pending)| requirements(pending).iter().all(is_met))
        .peekable();

    let (first, _) = *due.peek()?;
    let provider = first.provider.as_ref()?;
    let orders = due
        .filter(|(task, _)| task.provider == first.provider)
        .take(orders_max)
        .map(|(task, pending)| Order {
            id: task.id,
            name: task.name.clone(),
            change: pending.change.clone(),
            in_doubt: rows::of_task(index, task).is_some_and(|row| now < row.in_doubt_until),
        })
        .collect();
    let target = jobs::cloud_minion(index, &provider.target).ok()?;
    Some(NextStep::Change { target, provider, orders })
}

fn statuses(open: &OpenOperation) -> Statuses<'_> {
    open.operation.tasks.iter().map(|task| (&task.name, task.status)).collect()
}

/// Returns the machines that must be created before the `pending` change is made.
fn requirements(pending: &PendingChange) -> &[MinionId] {
    if let Change::Create { spec, .. } = &pending.change { &spec.requires } else { &[] }
}

fn is_due(attempts: Attempts, now: LogicalTime) -> bool {
    attempts.next.is_none_or(|next| now >= next)
}
