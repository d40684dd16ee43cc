//! Moves each task of a running operation on, from its first attempt to its result.
//!
//! ```text
//!   waiting ─▶ requesting ─▶ enrolling ─▶ changed
//!      ▲           │ └───────────────────────▲
//!      └── retry ──┴─▶ failed
//! ```
//!
//! A task is identified by its position in the operation.

use super::{inspect, jobs, next, rows};
use crate::error::StoreError;
use crate::machine::{Transaction, key};
use crate::table::cloud::{Attempts, DriverJob, OpenOperation, PendingChange};
use saltern_model::cloud::operation::{MachineTask, OperationStage, TaskStatus};
use saltern_model::cloud::{Machine, MachinePhase};
use saltern_model::key::KeyState;
use saltern_model::reason::{CloudReason, Message, Reason};
use saltern_wire::cloud::Instance;
use saltern_wire::cloud::driver::{Change, ChangeReply, Outcome};
use std::time::Duration;

/// The number of attempts after which a task fails. The pauses between them add up to a minute and
/// a half. While the cloud minion is offline, each attempt also takes a minute.
const ATTEMPTS_MAX: u32 = 10;

/// The pause between two listings that look for an instance whose existence is in doubt.
const LISTING_INTERVAL: Duration = Duration::from_secs(10);

impl OpenOperation {
    /// Gives the task at `position` its final `status`.
    pub(super) fn end_task(
        &mut self,
        position: usize,
        status: TaskStatus,
        comment: Option<Reason>,
    ) {
        self.changes.remove(&position);
        self.operation.tasks[position].status = status;
        self.operation.tasks[position].comment = comment.map(Message::from);
    }

    /// Ends the operation with `error`, before it has changed anything.
    pub(super) fn refuse(&mut self, error: Reason) {
        self.operation.errors.push(error.into());
        self.skip_remaining_tasks();
    }

    /// Ends the operation without attempting the tasks that have no result yet.
    pub(super) fn skip_remaining_tasks(&mut self) {
        for task in self.operation.tasks.iter_mut().filter(|task| !task.status.is_final()) {
            task.status = TaskStatus::Skipped;
        }
        self.operation.stage = OperationStage::Finished;
    }

    /// Returns whether the operation waits for new machines to enrol.
    pub(super) fn waits_for_enrolment(&self) -> bool {
        self.operation.request.as_apply().is_some_and(|apply| apply.wait_ms > 0 && !apply.test)
    }
}

/// Returns a waiting task for an existing `machine`.
pub(super) fn task_for(machine: &Machine) -> MachineTask {
    MachineTask {
        provider: Some(machine.provider.clone()),
        instances: machine.instances.clone(),
        ..super::new_task(machine.name.clone(), machine.id)
    }
}

/// Makes the task at `position` ask its provider for `change`.
pub(super) fn request(open: &mut OpenOperation, position: usize, change: Change) {
    let pending = PendingChange { change, attempts: Attempts::default(), expects_instance: false };
    open.changes.insert(position, pending);
}

/// Makes every task ask for `change` to the machine that has its name now.
pub(super) fn request_for_all(tx: &Transaction<'_>, open: &mut OpenOperation, change: &Change) {
    for position in 0..open.operation.tasks.len() {
        let task = &mut open.operation.tasks[position];
        match tx.index.automations.cloud.machines.get(&task.name) {
            Some(row) => {
                *task = task_for(&row.machine);
                let pending = PendingChange {
                    change: change.clone(),
                    attempts: Attempts::default(),
                    expects_instance: rows::should_exist(&row.machine),
                };
                open.changes.insert(position, pending);
            }
            // The task has a provider only if its machine existed when the operation started.
            None if *change == Change::Destroy && task.provider.is_some() => {
                let comment = CloudReason::RemovedEarlier.into();
                open.end_task(position, TaskStatus::Unchanged, Some(comment));
            }
            None => {
                open.end_task(position, TaskStatus::Failed, Some(CloudReason::NoSuchMachine.into()))
            }
        }
    }
}

/// Deletes the rows of the machines of all tasks, without asking a provider.
pub(super) fn forget_all(
    tx: &mut Transaction<'_>,
    open: &mut OpenOperation,
) -> Result<(), StoreError> {
    for position in 0..open.operation.tasks.len() {
        let name = &open.operation.tasks[position].name;
        if tx.index.automations.cloud.machines.contains_key(name) {
            rows::forget(tx, name)?;
            open.end_task(position, TaskStatus::Changed, None);
        } else {
            open.end_task(position, TaskStatus::Failed, Some(CloudReason::NoSuchMachine.into()));
        }
    }
    Ok(())
}

/// Records that a job for the change of the task at `position` has been opened.
pub(super) fn begin_attempt(tx: &mut Transaction<'_>, open: &mut OpenOperation, position: usize) {
    let task = &mut open.operation.tasks[position];
    task.status = TaskStatus::Requesting;

    // Only the first attempt sends an event.
    let first = open.changes.get(&position).filter(|pending| pending.attempts.next.is_none());
    let Some((pending, row)) = first.zip(rows::of_task(tx.index, task).cloned()) else { return };
    match pending.change {
        Change::Create { .. } => {
            rows::send_event(tx, &row.machine, "requesting", open.cause.clone());
        }
        Change::Destroy => {
            rows::send_event(tx, &row.machine, "destroying", open.cause.clone());
            rows::set_phase(tx, row, MachinePhase::Destroying, None);
        }
        Change::DestroyDuplicates(_) | Change::Start | Change::Stop => {}
    }
}

/// Reads the results of the jobs that have ended, ends the tasks that need no further job, and
/// finishes the operation if no task is left.
pub(super) fn advance(
    tx: &mut Transaction<'_>,
    open: &mut OpenOperation,
) -> Result<(), StoreError> {
    for job in std::mem::take(&mut open.jobs) {
        if open.cancelled.is_some() {
            jobs::withdraw(tx, &job);
        }
        if next::has_ended(tx.index, &job, tx.time) {
            read_outcomes(tx, open, &job)?;
        } else {
            open.jobs.push(job);
        }
    }

    for (position, result) in next::ended_tasks(tx.index, open, tx.time) {
        match result {
            Ok(()) => open.end_task(position, TaskStatus::Changed, None),
            Err(error) => fail(tx, open, position, error),
        }
    }

    if open.operation.tasks.iter().all(|task| task.status.is_final()) {
        open.operation.stage = OperationStage::Finished;
    }
    Ok(())
}

/// Gives each task of an ended `job` its outcome.
fn read_outcomes(
    tx: &mut Transaction<'_>,
    open: &mut OpenOperation,
    job: &DriverJob,
) -> Result<(), StoreError> {
    let first_task = job.tasks.first().map(|position| &open.operation.tasks[*position]);
    let Some(provider) = first_task.and_then(|task| task.provider.as_ref()) else { return Ok(()) };
    let mut reply = jobs::reply::<ChangeReply>(tx, job, &provider.target)?;

    let mut destroyed: Vec<Instance> = Vec::new();
    for position in job.tasks.iter().copied() {
        let id = open.operation.tasks[position].id;

        // Even a job that seems to have expired may have run, because a minion starts a job before
        // the masters learn that it has accepted it.
        let outcome = match &mut reply {
            Ok(outcomes) => {
                outcomes.remove(&id).ok_or_else(|| CloudReason::NoResult { jid: job.jid }.into())
            }
            Err(no_reply) => Err(no_reply.reason.clone()),
        };

        let Some(PendingChange { change, expects_instance, .. }) =
            open.changes.get(&position).cloned()
        else {
            continue;
        };
        if matches!(change, Change::Create { .. })
            && matches!(outcome, Ok(Outcome::Done(_) | Outcome::Unknown(_)) | Err(_))
            && let Some(mut row) = rows::of_task(tx.index, &open.operation.tasks[position]).cloned()
        {
            rows::begin_doubt(tx, &mut row);
            rows::put(tx, row);
        }

        // Without an outcome, the request may or may not have taken effect.
        let outcome = match outcome {
            Ok(outcome) => outcome,
            Err(reason) => {
                retry(tx, open, position, reason);
                continue;
            }
        };

        match outcome {
            // A provider that now points at another account or region also lists nothing.
            Outcome::Done(found)
                if change == Change::Destroy && expects_instance && found.is_empty() =>
            {
                fail(tx, open, position, CloudReason::NothingToDestroy.into());
            }
            Outcome::Done(found) if change == Change::Destroy => {
                if keep_missed_instances(tx, open, position, &found) {
                    wait_for_listing(tx, open, position, job);
                } else {
                    // An orphan's instances were listed before this job, so they are gone by now.
                    let task = &open.operation.tasks[position];
                    if rows::of_task(tx.index, task).is_none() {
                        destroyed.extend_from_slice(&task.instances);
                    }
                    complete_destruction(tx, open, position, &found)?;
                }
                destroyed.extend(found);
            }
            Outcome::Done(instances)
                if !matches!(change, Change::Create { .. })
                    && may_have_missed_instance(tx, open, position, job, &instances) =>
            {
                wait_for_listing(tx, open, position, job);
            }
            Outcome::Done(instances) => complete(tx, open, position, instances),
            Outcome::NotListedYet => wait_for_listing(tx, open, position, job),
            Outcome::Unavailable(error) | Outcome::Unknown(error) => {
                retry(tx, open, position, Reason::Text(jobs::shorten(&error)));
            }
            Outcome::Refused(error) => {
                fail(tx, open, position, Reason::Text(jobs::shorten(&error)))
            }
        }
    }

    inspect::remove_from_listings(tx, &destroyed);
    Ok(())
}

/// Returns whether the provider may have hidden a known instance of the task at `position` from
/// `job`. A driver changes only what the provider lists. `instances` are those of the job's reply.
///
/// A pruned duplicate is absent too, so its destruction is certain only once the doubt has ended.
fn may_have_missed_instance(
    tx: &Transaction<'_>,
    open: &OpenOperation,
    position: usize,
    job: &DriverJob,
    instances: &[Instance],
) -> bool {
    rows::of_task(tx.index, &open.operation.tasks[position]).is_some_and(|row| {
        job.opened < row.in_doubt_until
            && !rows::except(&row.machine.instances, instances).is_empty()
    })
}

/// Records that a change other than a destruction is complete, and has left these `instances`.
fn complete(
    tx: &mut Transaction<'_>,
    open: &mut OpenOperation,
    position: usize,
    mut instances: Vec<Instance>,
) {
    // Another listing may have found a late duplicate while the job was running.
    let task = &open.operation.tasks[position];
    if let Some(row) = rows::of_task(tx.index, task) {
        let found_meanwhile = rows::except(&row.machine.instances, &task.instances);
        instances.extend(rows::except(&found_meanwhile, &instances));
    }

    let duplicates =
        (instances.len() > 1).then(|| CloudReason::Duplicates { count: instances.len() }.into());
    open.end_task(position, TaskStatus::Changed, duplicates);

    let waits = open.waits_for_enrolment();
    let task = &mut open.operation.tasks[position];
    task.instances.clone_from(&instances);
    let Some(mut row) = rows::of_task(tx.index, task).cloned() else { return };
    row.machine.instances = instances;
    row.observed = tx.time;

    if row.machine.phase != MachinePhase::Creating {
        return rows::put(tx, row);
    }
    rows::confirm(tx, row);
    if waits {
        task.status = TaskStatus::Enrolling;
    }
}

/// Returns whether the destruction of the task at `position` needs another attempt, because the
/// machine has an instance besides those that the driver has `found` and destroyed. The provider
/// may not have listed that instance yet. It then becomes the machine's only instance.
fn keep_missed_instances(
    tx: &mut Transaction<'_>,
    open: &mut OpenOperation,
    position: usize,
    found: &[Instance],
) -> bool {
    let task = &mut open.operation.tasks[position];
    let Some(mut row) = rows::of_task(tx.index, task).filter(|row| row.listings_lag).cloned()
    else {
        return false;
    };

    // A driver reports that it has found nothing only after the doubt has ended. That settles the
    // instances which were known before its job.
    let settled = if found.is_empty() { &task.instances } else { found };
    let missed = rows::except(&row.machine.instances, settled);
    if missed.is_empty() {
        return false;
    }

    task.instances.clone_from(&missed);
    row.machine.instances = missed;
    row.observed = tx.time;
    rows::put(tx, row);
    if let Some(pending) = open.changes.get_mut(&position) {
        pending.expects_instance = false;
    }
    true
}

/// Records that the provider has destroyed the instances `found` of the task at `position`, and has
/// none left.
fn complete_destruction(
    tx: &mut Transaction<'_>,
    open: &mut OpenOperation,
    position: usize,
    found: &[Instance],
) -> Result<(), StoreError> {
    let task = &open.operation.tasks[position];
    match tx.index.automations.cloud.machines.get(&task.name).cloned() {
        Some(mut row) if row.machine.id == task.id => {
            row.had_instance |= !found.is_empty();
            rows::delete(tx, &row, open.cause.clone())?;
        }
        // The instance was an orphan, and the keys belong to the machine that has its name now.
        Some(_) => {
            open.end_task(position, TaskStatus::Changed, None);
            return Ok(());
        }
        // The instance was an orphan. A key that an operator has decided on may be another host's.
        None => {
            rows::refuse_late_keys(tx, &task.name);
            key::delete_keys_of(tx, &task.name, |state| state == KeyState::Pending)?;
        }
    }

    let comment = if tx.index.keys.contains_key(&task.name) {
        Some(CloudReason::KeyKept)
    } else if found.is_empty() && !task.instances.is_empty() {
        Some(CloudReason::NoLongerListed)
    } else if found.is_empty() {
        Some(CloudReason::OnlyRecordRemoved)
    } else {
        None
    };
    open.end_task(position, TaskStatus::Changed, comment.map(Into::into));
    Ok(())
}

/// Makes the task at `position` list its provider again later, because `job` may have missed
/// an instance. This counts as a failed attempt only once the doubt has ended, so the task cannot
/// wait forever.
fn wait_for_listing(
    tx: &mut Transaction<'_>,
    open: &mut OpenOperation,
    position: usize,
    job: &DriverJob,
) {
    let row = rows::of_task(tx.index, &open.operation.tasks[position]);
    if row.is_none_or(|row| job.opened >= row.in_doubt_until) {
        return retry(tx, open, position, CloudReason::NotListed.into());
    }

    if let Some(pending) = open.changes.get_mut(&position) {
        pending.attempts.next = Some(tx.time.plus(LISTING_INTERVAL));
    }

    let task = &mut open.operation.tasks[position];
    task.status = TaskStatus::Waiting;
    task.comment = Some(CloudReason::WaitingForListing.into());
}

/// Makes the task at `position` try again after `error`, unless that was its last attempt.
fn retry(tx: &mut Transaction<'_>, open: &mut OpenOperation, position: usize, error: Reason) {
    let Some(pending) = open.changes.get_mut(&position) else { return };
    jobs::back_off(&mut pending.attempts, tx.time);
    pending.expects_instance = false;

    let failed = pending.attempts.failed;
    if failed >= ATTEMPTS_MAX {
        return fail(
            tx,
            open,
            position,
            CloudReason::GaveUp { attempts: failed, reason: Box::new(error) }.into(),
        );
    }
    let task = &mut open.operation.tasks[position];
    task.status = TaskStatus::Waiting;
    task.comment = Some(
        CloudReason::AttemptFailed { attempt: failed, max: ATTEMPTS_MAX, reason: Box::new(error) }
            .into(),
    );
}

/// Ends the task at `position` with `error`. The machine's row stays, because an instance may
/// exist.
fn fail(tx: &mut Transaction<'_>, open: &mut OpenOperation, position: usize, error: Reason) {
    // A task without a pending change no longer controls its machine.
    if open.changes.contains_key(&position)
        && let Some(row) = rows::of_task(tx.index, &open.operation.tasks[position]).cloned()
    {
        if row.machine.phase == MachinePhase::Creating {
            rows::set_phase(tx, row, MachinePhase::CreateFailed, Some(error.clone()));
        } else if row.machine.phase == MachinePhase::Destroying {
            rows::set_phase(tx, row, MachinePhase::DestroyFailed, Some(error.clone()));
        }
    }
    open.end_task(position, TaskStatus::Failed, Some(error));
}
