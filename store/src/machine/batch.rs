//! Salt's batches: which minions may run a job next, and how jobs are paused and killed.
//!
//! A batch has a fixed number of *slots*. Its minions start in a queue, and the job is offered to
//! the next minion whenever a slot is free. The minion must accept the job before the slot times
//! out. When the minion has finished, its slot cools down for `wait_ms` before it is reused.
//! Timeouts and cooldowns are driven only by the ticks that the leader proposes. A batch therefore
//! outlives the master and the terminal that started it (ADR 54).
//!
//! ```text
//!   the batch is opened or resumed ──────────────────┐
//!   a minion with a slot finishes ─▶ cooldown ends ──┼─▶ free slots go to queued minions
//!   a slot times out ────────────────────────────────┘
//!
//!   a failure with failhard ─▶ queued minions are skipped
//!   the job is killed ───────▶ minions that have not accepted it are marked as killed
//! ```
//!
//! # Invariants
//!
//! - The minions that are waiting, have accepted or are cooling down never exceed the batch size.
//! - A minion starts the job only after its acceptance has been applied here (P17). The slot of a
//!   minion that has not accepted can therefore safely time out.
//! - A minion that has accepted keeps its slot until it returns, however long it is offline,
//!   because it may be running the job. If it loses its key or its journal, the batch pauses. Only
//!   an operator can give up on it.
//! - The batches of one schedule share their slots.
//! - Slots do not time out while the log is stalled, because no minion could claim its slot then.
//! - Minions with lower ordinals go first.
//! - The work per command is bounded. Any remaining work continues with the next tick.
//!
//! A job that was sent to all its minions at once cannot be paused, because no minions are queued.

use super::job::{self, Involvement};
use super::{ApplyError, Transaction};
use crate::command::{CommandError, Effect, Reply};
use crate::error::StoreError;
use crate::index::OpenJob;
use crate::table::job::{self as table, ProgressRow};
use crate::table::overlay::Overlay;
use crate::table::timeline::{self, TimerKind};
use roaring::RoaringBitmap;
use saltern_model::batch::{BATCH_DURATION_MS_MAX, BatchPolicy, EndReason, JobStatus, WAIT_MS_MAX};
use saltern_model::refusal::JobRefusal;
use saltern_wire::cast;
use saltern_wire::job::Progress;
use saltern_wire::testing::planted::{self, Planted};
use saltern_wire::{JobId, LogicalTime, Ordinal};
use std::time::Duration;

/// The maximum number of a job's minions that one command lets start, skips or marks as killed.
/// Each of them costs two row writes and an item in a notification.
pub(super) const MINIONS_PER_STEP_MAX: usize = 4096;

/// The minimum time between two log entries at which the log counts as having stalled. While a job
/// is open, the leader normally proposes a `Tick` entry every second.
const STALL_THRESHOLD: Duration = Duration::from_secs(5);

/// Gives minions more time to accept a batched job, if the log has stalled since `before`, the time
/// of the previous command.
///
/// A minion that is offered a slot in a batch must accept the job before a timeout. It cannot do so
/// while there is no leader or no quorum, so each such timeout starts again. This writes one
/// progress row per offered slot, once after an outage.
pub(super) fn restart_slot_timeouts_after_stall(tx: &mut Transaction<'_>, before: LogicalTime) {
    let time = tx.time;
    if time.since(before) < STALL_THRESHOLD {
        return;
    }

    for (jid, open_job) in &mut tx.index.open {
        restart_slot_timeouts(&mut tx.overlay, open_job, *jid, time);
    }
}

/// Starts the timeouts of all offered slots of the job `jid` again at `time`.
fn restart_slot_timeouts(
    overlay: &mut Overlay,
    open_job: &mut OpenJob,
    jid: JobId,
    time: LogicalTime,
) {
    let Some(batch) = &mut open_job.batch else { return };
    let new_deadline = batch.slot_deadline(time, open_job.expires);
    for (ordinal, deadline) in &mut batch.slot_deadlines {
        let subject = table::slot_subject(jid, Ordinal(*ordinal));
        timeline::delete(overlay, TimerKind::SlotTimeout, *deadline, &subject);
        timeline::put(overlay, TimerKind::SlotTimeout, new_deadline, &subject);
        let row = ProgressRow { progress: Progress::Waiting, since: time };
        table::put_progress(overlay, jid, Ordinal(*ordinal), row);
        *deadline = new_deadline;
    }
}

/// Moves the end of every `batch_wait` by `jump`, by which the cluster's time is about to advance.
pub(super) fn postpone_cooldowns(tx: &mut Transaction<'_>, jump: Duration) {
    for (jid, open_job) in &mut tx.index.open {
        let Some(batch) = &mut open_job.batch else { continue };
        for (ordinal, until) in &mut batch.cooldowns {
            let subject = table::slot_subject(*jid, Ordinal(*ordinal));
            timeline::delete(&mut tx.overlay, TimerKind::SlotCooldown, *until, &subject);
            *until = until.plus(jump);
            timeline::put(&mut tx.overlay, TimerKind::SlotCooldown, *until, &subject);
        }
    }
}

/// Returns whether the job `jid` is open, and suspended by a jump of the masters' clocks.
fn is_suspended(tx: &Transaction<'_>, jid: JobId) -> bool {
    tx.index.open.get(&jid).is_some_and(|open_job| tx.index.is_suspended(open_job))
}

/// Checks a batch policy against the limits.
///
/// Fails if the batch size, the wait between minions or a minion's time for accepting the job is
/// out of range.
pub(super) fn check_policy(policy: &BatchPolicy) -> Result<(), CommandError> {
    if !policy.size.is_valid() {
        return Err(JobRefusal::InvalidBatchSize { size: policy.size.to_string() }.into());
    }

    if policy.wait_ms > WAIT_MS_MAX {
        return Err(JobRefusal::BatchWaitTooLong { wait_ms: policy.wait_ms }.into());
    }

    if policy.slot_timeout_ms == 0 || policy.slot_timeout_ms > BATCH_DURATION_MS_MAX {
        return Err(JobRefusal::InvalidSlotTimeout { timeout_ms: policy.slot_timeout_ms }.into());
    }

    Ok(())
}

/// Advances an open job by one step. Offers free batch slots to queued minions or, if the job was
/// ended early, stops waiting for the minions that will never start it.
///
/// Does nothing if the job already has work deferred to the next tick.
///
/// Fails only on a storage error.
pub(super) fn advance(tx: &mut Transaction<'_>, jid: JobId) -> Result<(), StoreError> {
    let Some(open_job) = tx.index.open.get(&jid) else { return Ok(()) };
    match open_job.status.end_reason {
        _ if open_job.deferred_at.is_some() => Ok(()),
        Some(end_reason) => settle_unstarted_minions(tx, jid, end_reason),
        None => {
            offer_free_slots(tx, jid);
            Ok(())
        }
    }
}

/// Offers the free slots of the job `jid` like [`advance`]. Does nothing if the job was ended
/// early, or if its work has been deferred to the next tick.
pub(super) fn offer_if_running(tx: &mut Transaction<'_>, jid: JobId) {
    let open_job = tx.index.open.get(&jid);
    if open_job.is_some_and(|job| job.deferred_at.is_none() && job.status.end_reason.is_none()) {
        offer_free_slots(tx, jid);
    }
}

/// Returns the queued minions of the job `jid` that wait for no earlier job of its rule, at most as
/// many as there are free slots. Returns `None` if the job is not ordered.
fn minions_in_turn(tx: &Transaction<'_>, jid: JobId) -> Option<RoaringBitmap> {
    if planted::is(Planted::EarlierJobsIgnored) {
        return None;
    }

    let open_job = tx.index.open.get(&jid).filter(|job| job.ordering_rule().is_some())?;
    let free_slots = open_job.batch.as_ref()?.size.saturating_sub(open_job.running());

    // Ask for one minion more than a step can handle, so that the caller can tell whether any are
    // left for the next tick.
    let limit = cast::saturating::<usize>(free_slots).min(MINIONS_PER_STEP_MAX + 1);
    Some(tx.index.unblocked_minions(jid, limit))
}

/// Offers a batched job to the next queued minions, as many as the batch size has free slots for.
/// Does nothing if the job is not batched, is paused or suspended, waits for its window or has
/// expired, or if it is ordered and its rule is paused. Tries again at the next tick if the job
/// waits for earlier batches of its schedule.
fn offer_free_slots(tx: &mut Transaction<'_>, jid: JobId) {
    let is_held = tx.index.open.get(&jid).is_some_and(|job| tx.index.is_held_by_pause(job));
    if is_held || waits_for_window(tx, jid) || is_suspended(tx, jid) {
        return;
    }

    let time = tx.time;
    let admitted = super::automation::rollout::admit(tx.index, jid, time);
    let in_turn = minions_in_turn(tx, jid);
    let must_wait = super::automation::waits_for_earlier_batches(tx.index, jid);
    let taken_elsewhere = super::automation::slots_of_other_runs(tx.index, jid);
    let Some(open_job) = tx.index.open.get_mut(&jid) else { return };
    let expires = open_job.expires;
    let running = open_job.running();
    if open_job.status.paused || time >= expires {
        return;
    }
    let Some(batch) = &open_job.batch else { return };

    // A slot stays taken during its cooldown, after its minion has finished.
    let free_slots = batch.size.saturating_sub(running + batch.cooldowns.len() as u64);

    // In a rollout, the failure budget decides which minions may start, and how many.
    let (candidates, free_slots) = match &admitted {
        Some((candidates, free_places)) => (candidates, *free_places),
        None => (in_turn.as_ref().unwrap_or(&open_job.queued), free_slots),
    };
    let free_slots = cast::saturating::<usize>(free_slots);
    if free_slots == 0 || candidates.is_empty() {
        return;
    }

    // This job is not woken when another run of its schedule frees a slot. So if it can use no slot
    // now, it tries again at the next tick.
    let usable_slots = free_slots.saturating_sub(cast::saturating::<usize>(taken_elsewhere));
    let minions: RoaringBitmap =
        candidates.iter().take(usable_slots.min(MINIONS_PER_STEP_MAX)).collect();
    if must_wait || minions.is_empty() {
        defer_to_next_tick(&mut tx.overlay, open_job, jid, time);
        return;
    }

    // If the step limit or another run leaves slots unused, the next tick offers them.
    let has_unused_slots = free_slots > MINIONS_PER_STEP_MAX || taken_elsewhere > 0;
    let are_others_in_turn = in_turn.is_none_or(|in_turn| in_turn.len() > minions.len());
    if has_unused_slots && !open_job.queued.is_subset(&minions) && are_others_in_turn {
        defer_to_next_tick(&mut tx.overlay, open_job, jid, time);
    }

    let minions = super::order::overtake_suspended_jobs(tx, jid, minions);
    if !minions.is_empty() {
        give_slots(tx, jid, minions);
    }
}

/// Gives each of the queued `minions` a slot in the batch `jid`, with a deadline for accepting it.
pub(super) fn give_slots(tx: &mut Transaction<'_>, jid: JobId, minions: RoaringBitmap) {
    let time = tx.time;
    let Some(open_job) = tx.index.open.get_mut(&jid) else { return };
    let Some(batch) = &mut open_job.batch else { return };

    let deadline = batch.slot_deadline(time, open_job.expires);
    for ordinal in &minions {
        batch.slot_deadlines.insert(ordinal, deadline);
        timeline::put(
            &mut tx.overlay,
            TimerKind::SlotTimeout,
            deadline,
            &table::slot_subject(jid, Ordinal(ordinal)),
        );
        let row = ProgressRow { progress: Progress::Waiting, since: time };
        table::put_progress(&mut tx.overlay, jid, Ordinal(ordinal), row);
    }

    open_job.queued -= &minions;
    open_job.waiting |= &minions;
    tx.effects.push(Effect::Released { jid, ordinals: minions });
}

/// Stops waiting for the minions that will never start a job that was ended early. After a kill,
/// all minions that have not accepted it are marked as killed. Otherwise, the queued minions are
/// skipped.
///
/// Any minions beyond [`MINIONS_PER_STEP_MAX`] are left for the next `Tick` command.
fn settle_unstarted_minions(
    tx: &mut Transaction<'_>,
    jid: JobId,
    end_reason: EndReason,
) -> Result<(), StoreError> {
    let time = tx.time;
    let Some(open_job) = tx.index.open.get_mut(&jid) else { return Ok(()) };
    let (minions, progress) = match end_reason {
        EndReason::Failhard | EndReason::Frozen | EndReason::Unordered => {
            (open_job.queued.clone(), Progress::Skipped)
        }
        EndReason::Killed => (&open_job.queued | &open_job.waiting, Progress::Killed),
    };
    if minions.len() > MINIONS_PER_STEP_MAX as u64 {
        defer_to_next_tick(&mut tx.overlay, open_job, jid, time);
    }

    for ordinal in minions.iter().take(MINIONS_PER_STEP_MAX) {
        job::settle(tx, jid, Ordinal(ordinal), progress)?;
    }
    Ok(())
}

/// Returns whether the job is a batch whose maintenance window is closed.
fn waits_for_window(tx: &Transaction<'_>, jid: JobId) -> bool {
    let batch = tx.index.open.get(&jid).and_then(|open_job| open_job.batch.as_ref());
    let window = batch.and_then(|batch| batch.window.as_ref());
    window.is_some_and(|name| !super::automation::window::is_open(tx.index, name, tx.time))
}

/// Makes the next `Tick` command advance an open job.
pub(super) fn advance_at_next_tick(tx: &mut Transaction<'_>, jid: JobId) {
    let time = tx.time;
    if let Some(open_job) =
        tx.index.open.get_mut(&jid).filter(|open_job| open_job.deferred_at.is_none())
    {
        defer_to_next_tick(&mut tx.overlay, open_job, jid, time);
    }
}

/// Schedules the job's remaining work for the next periodic `Tick` command.
fn defer_to_next_tick(
    overlay: &mut Overlay,
    open_job: &mut OpenJob,
    jid: JobId,
    time: LogicalTime,
) {
    open_job.deferred_at = Some(time);
    timeline::put(overlay, TimerKind::DeferredStep, time, &jid.to_bytes());
}

/// Cancels a minion's deadline for accepting a batched job, because the minion has accepted it or
/// the job no longer waits for the minion.
pub(super) fn cancel_slot_timeout(
    overlay: &mut Overlay,
    open_job: &mut OpenJob,
    jid: JobId,
    ordinal: Ordinal,
) {
    if let Some(deadline) =
        open_job.batch.as_mut().and_then(|batch| batch.slot_deadlines.remove(&ordinal.0))
    {
        timeline::delete(
            overlay,
            TimerKind::SlotTimeout,
            deadline,
            &table::slot_subject(jid, ordinal),
        );
    }
}

/// Removes a minion from the job's queued, waiting and accepted sets, because the job no longer
/// waits for it. If the minion had a slot in a batch and others are still queued, the slot stays
/// taken for Salt's `batch_wait`.
pub(super) fn remove_minion(
    overlay: &mut Overlay,
    open_job: &mut OpenJob,
    jid: JobId,
    ordinal: Ordinal,
    time: LogicalTime,
) {
    let had_slot = open_job.waiting.remove(ordinal.0) | open_job.accepted.remove(ordinal.0);
    open_job.queued.remove(ordinal.0);
    cancel_slot_timeout(overlay, open_job, jid, ordinal);

    // A cooldown only matters if the minion had a slot that another minion is queued for.
    if !had_slot || open_job.queued.is_empty() {
        return;
    }
    let Some(batch) = &mut open_job.batch else { return };
    if batch.policy.wait_ms > 0 && open_job.status.end_reason.is_none() {
        let until = time.plus(Duration::from_millis(batch.policy.wait_ms));
        batch.cooldowns.insert(ordinal.0, until);
        timeline::put(overlay, TimerKind::SlotCooldown, until, &table::slot_subject(jid, ordinal));
    }
}

/// Deletes a finished job's timers: for deferred work, for minions' deadlines to accept it, and for
/// the waits between the minions of a batch.
pub(super) fn cancel_timers(overlay: &mut Overlay, open_job: &OpenJob, jid: JobId) {
    if let Some(deferred_at) = open_job.deferred_at {
        timeline::delete(overlay, TimerKind::DeferredStep, deferred_at, &jid.to_bytes());
    }
    let Some(batch) = &open_job.batch else { return };
    for (timer_kind, deadlines) in [
        (TimerKind::SlotTimeout, &batch.slot_deadlines),
        (TimerKind::SlotCooldown, &batch.cooldowns),
    ] {
        for (ordinal, time) in deadlines {
            timeline::delete(
                overlay,
                timer_kind,
                *time,
                &table::slot_subject(jid, Ordinal(*ordinal)),
            );
        }
    }
}

/// Handles a minion's failure. If the job is a batch with `failhard` and still has queued minions,
/// it is marked as ended, so that those minions are skipped.
pub(super) fn handle_minion_failure(tx: &mut Transaction<'_>, jid: JobId) {
    let Some(open_job) = tx.index.open.get(&jid) else { return };
    let failhard = open_job.batch.as_ref().is_some_and(|batch| batch.policy.failhard);
    if failhard && open_job.status.end_reason.is_none() && !open_job.queued.is_empty() {
        let status = JobStatus { end_reason: Some(EndReason::Failhard), ..open_job.status };
        set_status(tx, jid, status, None);
    }
}

/// Ends a rollout's batch because too many minions have failed. Unlike with `failhard`, the minions
/// that have been offered a slot but have not accepted the job are skipped too.
///
/// Fails only on a storage error.
pub(super) fn stop_after_failure(tx: &mut Transaction<'_>, jid: JobId) -> Result<(), StoreError> {
    let Some(open_job) = tx.index.open.get(&jid) else { return Ok(()) };
    let offered = open_job.waiting.clone();
    if open_job.status.end_reason.is_none() && !open_job.queued.is_empty() {
        let status = JobStatus::unpaused(Some(EndReason::Failhard));
        set_status(tx, jid, status, None);
    }
    offered.iter().try_for_each(|ordinal| job::settle(tx, jid, Ordinal(ordinal), Progress::Skipped))
}

/// Pauses a batched job if the minion `ordinal`, which is about to become unreachable, was allowed
/// to start it and so occupies one of the batch's slots.
///
/// That minion may still be running the job, but will never return. Only an operator can find out,
/// so the slot is not given to another minion until the operator resumes the batch. The other
/// batches of the job's schedule share that slot, so they are paused too. A batch that an operator
/// has paused is marked in the same way, so that the operator is told before resuming it.
pub(super) fn pause_if_running(tx: &mut Transaction<'_>, jid: JobId, ordinal: Ordinal) {
    if !tx.index.open.get(&jid).is_some_and(|open_job| open_job.has_confirmed_slot(ordinal)) {
        return;
    }

    let others = super::automation::other_runs(tx.index, jid).map(|(other, _)| *other);
    let sharing_the_slot: Vec<JobId> = others.chain([jid]).collect();
    for jid in sharing_the_slot {
        let Some(open_job) = tx.index.open.get(&jid) else { continue };
        let gives_out_slots = open_job.limits_concurrency()
            && !open_job.queued.is_empty()
            && open_job.status.paused_by_cluster_at.is_none()
            && open_job.status.end_reason.is_none();
        if gives_out_slots {
            let status =
                JobStatus { paused: true, paused_by_cluster_at: Some(tx.time), ..open_job.status };
            set_status(tx, jid, status, None);
        }
    }
}

/// Stores an open job's new status (paused or ended) and notifies the rest of the master. `by`
/// names the user who changed it, if any.
fn set_status(tx: &mut Transaction<'_>, jid: JobId, status: JobStatus, by: Option<&str>) {
    let Some(open_job) = tx.index.open.get_mut(&jid) else { return };
    open_job.status = status;
    table::put_status(&mut tx.overlay, jid, status);
    tx.effects.push(Effect::JobStatusChanged { jid, status, by: by.map(str::to_owned) });
}

/// Pauses or resumes a batch on behalf of the user `by`.
///
/// Fails with `NotFound` if the job does not exist, and with `Conflict` if it is not a batch or has
/// already ended.
pub(super) fn set_paused(
    tx: &mut Transaction<'_>,
    jid: JobId,
    paused: bool,
    by: &str,
) -> Result<Reply, ApplyError> {
    let open_job = require_open_job(tx, jid)?;
    if open_job.batch.is_none() {
        return Err(JobRefusal::NotBatched { jid }.into());
    }

    // The job is still open, but has been stopped, for example by a kill.
    if open_job.status.end_reason.is_some() {
        return Err(JobRefusal::Stopped { jid }.into());
    }

    // Store a changed status, and let a resumed batch fill its free slots.
    let paused_by_cluster_at = open_job.status.paused_by_cluster_at.filter(|_| paused);
    let status = JobStatus { paused, paused_by_cluster_at, ..open_job.status };
    if status != open_job.status {
        set_status(tx, jid, status, Some(by));
        advance(tx, jid)?;
    }

    Ok(Reply::Done)
}

/// Puts the minions that have been offered a slot in the batch `jid`, and have not claimed it, back
/// into the queue. They get another offer unless the caller has ruled that out, as with a pause.
pub(super) fn withdraw_offers(tx: &mut Transaction<'_>, jid: JobId) {
    let Some(open_job) = tx.index.open.get_mut(&jid) else { return };
    let offered = std::mem::take(&mut open_job.waiting);
    for ordinal in &offered {
        cancel_slot_timeout(&mut tx.overlay, open_job, jid, Ordinal(ordinal));
        table::delete_progress(&mut tx.overlay, jid, Ordinal(ordinal));
    }
    open_job.queued |= offered;
}

/// Ends the job `jid` of a rule for the minions that have not claimed their slot, because the user
/// `by` has frozen its environment. A pause would hold up all later jobs of the rule.
///
/// Later `Tick` commands mark those minions as skipped, because there may be thousands of such
/// jobs.
pub(super) fn end_for_freeze(tx: &mut Transaction<'_>, jid: JobId, by: &str) {
    withdraw_offers(tx, jid);
    end_deferred(tx, jid, EndReason::Frozen, by);
}

/// Ends the job `jid` on behalf of the user `by`. Later `Tick` commands mark the minions that have
/// not started it as killed or skipped.
pub(super) fn end_deferred(tx: &mut Transaction<'_>, jid: JobId, reason: EndReason, by: &str) {
    set_status(tx, jid, JobStatus::unpaused(Some(reason)), Some(by));
    advance_at_next_tick(tx, jid);
}

/// Kills an open job on behalf of the user `by`, so that no further minion starts it.
///
/// Fails with `NotFound` if the job does not exist, and with `Conflict` if it has finished.
pub(super) fn kill(tx: &mut Transaction<'_>, jid: JobId, by: &str) -> Result<Reply, ApplyError> {
    let open_job = require_open_job(tx, jid)?;
    let status = JobStatus::unpaused(Some(EndReason::Killed));
    if status != open_job.status {
        set_status(tx, jid, status, Some(by));
        job::close_if_done(tx, jid)?;
    }
    Ok(Reply::Done)
}

/// Kills an open job on behalf of the user `by`, as one of many: those of a revoked token, an
/// orchestration or a rollout. No further minion is offered the job.
///
/// Later `Tick` commands mark the remaining minions as killed, because there may be thousands of
/// such jobs.
pub(super) fn kill_deferred(tx: &mut Transaction<'_>, jid: JobId, by: &str) {
    end_deferred(tx, jid, EndReason::Killed, by);
}

/// Estimates the cost of the work on a job that was deferred to a `Tick` command. The result is an
/// upper bound, at least 1, on the number of minions that the work affects. `subject` is the
/// encoded jid.
///
/// Fails if `subject` is malformed.
pub(super) fn deferred_step_cost(
    tx: &Transaction<'_>,
    subject: &[u8],
) -> Result<usize, StoreError> {
    let open_job = tx.index.open.get(&table::parse_jid(subject)?);
    let left = open_job.map_or(0, |open_job| open_job.queued.len() + open_job.waiting.len());
    Ok(cast::saturating::<usize>(left).clamp(1, MINIONS_PER_STEP_MAX))
}

/// Returns the open job `jid`, for a command that changes it.
///
/// Fails with `NotFound` if the job does not exist, and with `Conflict` if it has finished.
pub(super) fn require_open_job<'a>(
    tx: &'a mut Transaction<'_>,
    jid: JobId,
) -> Result<&'a OpenJob, ApplyError> {
    if !tx.index.open.contains_key(&jid) {
        return Err(match job::involvement_of(tx, jid, Ordinal(0))? {
            Involvement::NoJob => CommandError::Job(JobRefusal::NotFound { jid }),
            Involvement::Untargeted | Involvement::Outstanding | Involvement::Settled => {
                CommandError::Job(JobRefusal::Finished { jid })
            }
        }
        .into());
    }

    tx.index.open.get(&jid).ok_or_else(|| JobRefusal::NotOpen { jid }.into())
}

/// Marks a minion as expired because it did not accept a batched job in time.
///
/// `subject` encodes the jid and the minion. The call does nothing unless `deadline` is still that
/// minion's deadline.
///
/// Fails on a storage error or if `subject` is malformed.
pub(super) fn expire_slot(
    tx: &mut Transaction<'_>,
    deadline: LogicalTime,
    subject: &[u8],
) -> Result<(), StoreError> {
    let (jid, ordinal) = table::parse_slot_subject(subject)?;
    let current_deadline = tx
        .index
        .open
        .get(&jid)
        .and_then(|open_job| open_job.batch.as_ref())
        .and_then(|batch| batch.slot_deadlines.get(&ordinal.0));
    if current_deadline != Some(&deadline) {
        return Ok(());
    }

    // A suspended job is not offered, so the minion has not missed its slot.
    if is_suspended(tx, jid)
        && let Some(open_job) = tx.index.open.get_mut(&jid)
    {
        restart_slot_timeouts(&mut tx.overlay, open_job, jid, tx.time);
        return Ok(());
    }

    job::settle(tx, jid, ordinal, Progress::Expired)?;
    job::close_if_done(tx, jid)
}

/// Frees a slot of a batched job whose `batch_wait` ended at `until`, and offers it to the next
/// minion. `subject` encodes the jid and the minion that had the slot.
///
/// Fails on a storage error or if `subject` is malformed.
pub(super) fn end_cooldown(
    tx: &mut Transaction<'_>,
    until: LogicalTime,
    subject: &[u8],
) -> Result<(), StoreError> {
    let (jid, ordinal) = table::parse_slot_subject(subject)?;
    let Some(batch) = tx.index.open.get_mut(&jid).and_then(|open_job| open_job.batch.as_mut())
    else {
        return Ok(());
    };
    if batch.cooldowns.get(&ordinal.0) == Some(&until) {
        batch.cooldowns.remove(&ordinal.0);
        advance(tx, jid)?;
    }
    Ok(())
}

/// Continues the work on a job that an earlier command deferred to a periodic `Tick` command.
/// `subject` is the encoded jid.
///
/// Fails on a storage error or if `subject` is malformed.
pub(super) fn run_deferred_step(
    tx: &mut Transaction<'_>,
    subject: &[u8],
) -> Result<(), StoreError> {
    let jid = table::parse_jid(subject)?;
    let Some(open_job) = tx.index.open.get_mut(&jid) else { return Ok(()) };
    open_job.deferred_at = None;
    job::close_if_done(tx, jid)
}
