//! Moves a rollout from one stage to the next.
//!
//! ```text
//!   Due(Apply) ─▶ Running ─▶ Due(Check) ─▶ Running ─▶ CheckingUrl ─▶ Ended(Succeeded)
//!       ▲            │ minions are left                    │
//!       ├────────────┘                                     │
//!       └──────────────── AwaitingApproval ◀───────────────┘
//!
//!   stopped ─▶ the current job ends ─▶ Due(Rollback) ─▶ Running ─▶ Ended
//!                                           ▲             │ steps are left
//!                                           └─────────────┘
//! ```
//!
//! The functions here change a copy of the record, which their caller stores. They may settle
//! minions of the current job, so the caller then lets that job advance and close.

use super::{announce, budget, store};
use crate::command::Effect;
use crate::error::StoreError;
use crate::index::OpenJob;
use crate::machine::automation::workflow::{self, CLUSTER_USER};
use crate::machine::{Transaction, batch, freeze, job, names};
use crate::returns::RunSummary;
use crate::table;
use roaring::RoaringBitmap;
use saltern_model::reason::Reason;
use saltern_model::rollout::record::{RolloutJob, Stage};
use saltern_model::rollout::view::JobPurpose;
use saltern_model::rollout::{Rollout, RolloutStatus, Stop, StopReason};
use saltern_wire::job::Progress;
use saltern_wire::testing::planted::{self, Planted};
use saltern_wire::{JobId, Ordinal, cast};

/// The maximum number of jobs of one rollout before its rollback. A wave needs a further job only
/// if minions had to give their turn back, or if all of the wave was absent.
const JOBS_MAX: usize = 200;

/// Brings the rollout that has opened the job `jid` up to date with that job. Call this whenever a
/// minion of an open job has finished, and before the job offers a slot or closes. Does nothing for
/// any other job.
///
/// Fails only on a storage error.
pub(in crate::machine) fn review(tx: &mut Transaction<'_>, jid: JobId) -> Result<(), StoreError> {
    let is_current = |rollout: &&Rollout| rollout.current_job().is_some_and(|job| job.jid == jid);
    let Some(stored) = budget::owner(tx.index, jid).filter(is_current) else { return Ok(()) };

    // Most results change nothing in the record, which is large if it has thousands of minions.
    if !needs_update(tx, stored) {
        return Ok(());
    }

    let mut rollout = stored.clone();
    update(tx, &mut rollout)?;
    store(tx, rollout);
    Ok(())
}

/// Returns whether [`update`] has anything to do for `rollout`, which waits for a job.
fn needs_update(tx: &Transaction<'_>, rollout: &Rollout) -> bool {
    let Some(job) = rollout.current_job() else { return true };
    let Some(open) = tx.index.open.get(&job.jid) else { return true };
    let limits_batch = job.purpose != JobPurpose::Check
        && (is_batch_stopped(tx, rollout, open) || !lost_turns(tx, rollout, open).is_empty());

    limits_batch
        || open.is_killed()
        || budget::reason_to_stop(tx.index, rollout).is_some()
        || is_job_over(tx, rollout, job.jid, job.purpose)
}

/// Copies the results of the job `jid`, which is about to close, into its rollout if that has ended
/// while minions were still running the job. Does nothing for any other job.
///
/// Fails only on a storage error.
pub(in crate::machine) fn record_last_results(
    tx: &mut Transaction<'_>,
    jid: JobId,
) -> Result<(), StoreError> {
    let has_ended_in_job = |rollout: &&Rollout| {
        rollout.has_ended() && rollout.jobs.last().is_some_and(|job| job.jid == jid)
    };
    if let Some(mut rollout) = budget::owner(tx.index, jid).filter(has_ended_in_job).cloned() {
        table::rollout::absorb(&tx.overlay, &mut rollout)?;
        store(tx, rollout);
    }
    Ok(())
}

/// Records that the minion `ordinal` has undone its `run` of the job `jid`, if that applies the
/// plan of a rollout. The job may have closed, because a minion that was cut off can return late.
pub(in crate::machine) fn record_undone(
    tx: &mut Transaction<'_>,
    jid: JobId,
    ordinal: Ordinal,
    run: &RunSummary,
) {
    let Some(mut rollout) = owner_of_wave(tx, jid) else { return };

    rollout.undone.insert(ordinal.0);
    if run.is_undo_partial {
        rollout.partly_undone.insert(ordinal.0);
    }
    store(tx, rollout);
}

/// Records whether the minion `ordinal` has refused the job `jid` without a change, if that applies
/// the plan of a rollout. A later return can replace a refusal.
pub(in crate::machine) fn record_refused(
    tx: &mut Transaction<'_>,
    jid: JobId,
    ordinal: Ordinal,
    is_refused: bool,
) {
    let Some(mut rollout) = owner_of_wave(tx, jid) else { return };

    if is_refused {
        rollout.refused.insert(ordinal.0);
    } else {
        rollout.refused.remove(ordinal.0);
    }
    store(tx, rollout);
}

/// Returns a copy of the rollout whose plan the job `jid` applies. The job may have closed.
fn owner_of_wave(tx: &Transaction<'_>, jid: JobId) -> Option<Rollout> {
    let has_job = |rollout: &&Rollout| {
        rollout.jobs.iter().any(|job| job.jid == jid && job.purpose == JobPurpose::Apply)
    };
    tx.index.automations.rollouts.values().find(has_job).cloned()
}

/// Counts a minion as lost if it may be running a rollout's current job `jid`, and will never
/// return because its key or its journal is gone. Returns whether the job belongs to a rollout.
pub(in crate::machine) fn lose_unreachable(
    tx: &mut Transaction<'_>,
    jid: JobId,
    ordinal: Ordinal,
) -> bool {
    let Some(mut rollout) = budget::owner(tx.index, jid).cloned() else { return false };
    let Some(current) = rollout.current_job().filter(|job| job.jid == jid) else { return true };

    if may_be_running(tx, current, ordinal) {
        lose(tx, &mut rollout, &RoaringBitmap::from_iter([ordinal.0]));
        store(tx, rollout);
    }
    true
}

/// Counts a minion as lost when an operator gives up on it, if it may be running a rollout's
/// current job `jid`. A minion that has not started is not counted, because nothing has changed on
/// it.
pub(in crate::machine) fn lose_given_up(tx: &mut Transaction<'_>, jid: JobId, ordinal: Ordinal) {
    let Some(mut rollout) = budget::owner(tx.index, jid).cloned() else { return };
    let Some(current) = rollout.current_job().filter(|job| job.jid == jid) else { return };

    // A minion that has failed only by exceeding the time limit must still be allowed to finish.
    let is_lost = current.failed.contains(ordinal.0) && !current.overdue.contains(ordinal.0);
    if is_lost || !may_be_running(tx, current, ordinal) {
        return;
    }

    if let Some(current) = rollout.jobs.last_mut() {
        current.given_up.insert(ordinal.0);
    }
    lose(tx, &mut rollout, &RoaringBitmap::from_iter([ordinal.0]));
    store(tx, rollout);
}

/// Returns whether the minion `ordinal`, whose return `job` awaits, may be running that job. In a
/// batch, that needs a confirmed slot. A health check is not a batch, so a minion may begin it
/// before the cluster knows.
fn may_be_running(tx: &Transaction<'_>, job: &RolloutJob, ordinal: Ordinal) -> bool {
    job.purpose == JobPurpose::Check
        || tx.index.open.get(&job.jid).is_some_and(|open| open.has_confirmed_slot(ordinal))
}

/// Counts those of `minions` as failed that are still running the current job. The job goes on
/// waiting for them, so that they can finish their runs.
pub(super) fn time_out(tx: &mut Transaction<'_>, rollout: &mut Rollout, minions: &RoaringBitmap) {
    let Some(current) = rollout.current_job() else { return };
    let Some(open) = tx.index.open.get(&current.jid) else { return };
    let overdue = (&open.accepted & minions) - &current.failed;

    if let Some(current) = rollout.jobs.last_mut() {
        current.overdue |= &overdue;
    }
    lose(tx, rollout, &overdue);
}

/// Counts `minions`, which have started the plan or the rollback, as failed.
pub(super) fn lose(tx: &mut Transaction<'_>, rollout: &mut Rollout, minions: &RoaringBitmap) {
    let Some(newest) = rollout.jobs.last_mut() else { return };
    let open = tx.index.open.get(&newest.jid);
    let minions =
        minions - &newest.failed - open.map(|open| open.failed.clone()).unwrap_or_default();
    if minions.is_empty() {
        return;
    }

    let running = open.map(|open| &open.accepted & &minions).unwrap_or_default();
    let has_passed_before = newest.purpose == JobPurpose::Apply && running.len() < minions.len();
    newest.started |= running;
    newest.failed |= &minions;
    if newest.purpose != JobPurpose::Rollback {
        rollout.lost |= minions;
    }
    announce(tx, rollout, "minion_lost", None);

    stop_if_failed(tx, rollout);
    if has_passed_before {
        stop(tx, rollout, StopReason::LateFailure);
    }
}

/// Stops `rollout` if it has failed, and begins its next stage if the current one is over.
pub(super) fn update(tx: &mut Transaction<'_>, rollout: &mut Rollout) -> Result<(), StoreError> {
    stop_if_failed(tx, rollout);
    let Some((jid, purpose)) = rollout.current_job().map(|job| (job.jid, job.purpose)) else {
        if rollout.stop.is_some() && !rollout.has_ended() && !rollout.is_rolling_back() {
            return wind_up(tx, rollout);
        }
        return Ok(());
    };

    // The rollout ends its own jobs only when it leaves them, so an operator has killed this one.
    if tx.index.open.get(&jid).is_some_and(|open| open.is_killed()) {
        let by = killer_of(tx, jid).unwrap_or_else(|| names::UNKNOWN_OPERATOR.to_owned());
        return abort(tx, rollout, StopReason::Killed(by));
    }

    if purpose != JobPurpose::Check {
        limit_batch(tx, rollout, jid)?;
    }
    if !is_job_over(tx, rollout, jid, purpose) {
        return Ok(());
    }

    table::rollout::absorb(&tx.overlay, rollout)?;
    let open = tx.index.open.get(&jid);
    if let Some((open, job)) = open.zip(rollout.jobs.last_mut())
        && purpose == JobPurpose::Check
        && rollout.stop.is_none()
    {
        // A check that could not be made has not passed.
        job.failed |= &open.expected - &job.passed - budget::frozen(tx.index);
    }

    leave_job(tx, rollout, jid)?;
    stop_if_failed(tx, rollout);
    finish(tx, rollout, purpose)
}

/// Makes sure that no lost minion begins the job `jid` when it reconnects, now that `rollout` is
/// moving on from that job.
///
/// Normally this kills the job. But minions that have exceeded the time limit, or on which an
/// operator has given up, may still be running it, and a kill would end their runs at their next
/// reboot. In that case only the unclaimed offers are cancelled, and [`budget::is_dropped`] stops
/// the minions that were lost for being offline.
fn leave_job(tx: &mut Transaction<'_>, rollout: &Rollout, jid: JobId) -> Result<(), StoreError> {
    let Some(open) = tx.index.open.get(&jid).filter(|open| open.running() > 0) else {
        return Ok(());
    };
    let has_live_runs = rollout.jobs.last().is_some_and(|job| {
        job.purpose != JobPurpose::Check
            && (!job.overdue.is_disjoint(&open.accepted) || !job.given_up.is_empty())
    });
    if !has_live_runs {
        batch::kill_deferred(tx, jid, CLUSTER_USER);
        return Ok(());
    }

    let offered = open.waiting.clone();
    for minion in &offered {
        job::settle(tx, jid, Ordinal(minion), Progress::Killed)?;
    }
    batch::advance_at_next_tick(tx, jid);
    Ok(())
}

/// Returns the operator who has killed the job `jid` in the current log entry.
fn killer_of(tx: &Transaction<'_>, jid: JobId) -> Option<String> {
    tx.effects.iter().rev().find_map(|effect| {
        let Effect::JobStatusChanged { jid: changed, by, .. } = effect else { return None };
        by.clone().filter(|_| *changed == jid)
    })
}

/// Stops `rollout` if its budget is used up, or if a minion has failed the check after a wave.
fn stop_if_failed(tx: &mut Transaction<'_>, rollout: &mut Rollout) {
    if let Some(reason) = budget::reason_to_stop(tx.index, rollout) {
        stop(tx, rollout, reason);
    }
}

/// Records that no further minion may apply the plan, unless that is recorded already.
pub(super) fn stop(tx: &mut Transaction<'_>, rollout: &mut Rollout, reason: StopReason) {
    if rollout.stop.is_none() && !rollout.has_ended() {
        rollout.stop = Some(Stop { time: tx.time, reason });

        // The plan cannot spread any more, and a freeze must not hold up the rollback.
        if std::mem::take(&mut rollout.is_paused_indirectly) {
            rollout.paused_by = None;
        }
        announce(tx, rollout, "stopping", None);
    }
}

/// Keeps the minions that must not start the current batch job `jid` from doing so.
fn limit_batch(
    tx: &mut Transaction<'_>,
    rollout: &mut Rollout,
    jid: JobId,
) -> Result<(), StoreError> {
    let Some(open) = tx.index.open.get(&jid) else { return Ok(()) };
    if is_batch_stopped(tx, rollout, open) {
        return batch::stop_after_failure(tx, jid);
    }

    let skipped = lost_turns(tx, rollout, open);
    let frozen = budget::held_back(tx.index, rollout.has_automatic_runs());
    rollout.frozen |= &skipped & frozen;
    skipped.iter().try_for_each(|minion| job::settle(tx, jid, Ordinal(minion), Progress::Skipped))
}

/// Returns whether no further minion may start `open`, the current batch job of `rollout`.
fn is_batch_stopped(tx: &Transaction<'_>, rollout: &Rollout, open: &OpenJob) -> bool {
    if !rollout.is_rolling_back() {
        return rollout.stop.is_some();
    }

    budget::exempt(rollout, open).is_some_and(|exempt| {
        let available = exempt - budget::held_back(tx.index, rollout.has_automatic_runs());
        available.is_disjoint(&open.queued) && available.is_disjoint(&open.waiting)
    })
}

/// Returns the minions that lose their turn in `open`, the current batch job of `rollout`, because
/// they are frozen or the budget has no place for them any more.
fn lost_turns(tx: &Transaction<'_>, rollout: &Rollout, open: &OpenJob) -> RoaringBitmap {
    let frozen = budget::held_back(tx.index, rollout.has_automatic_runs());
    let mut minions = &open.waiting & &frozen;
    if let Some(exempt) = budget::exempt(rollout, open) {
        minions |= &open.waiting - exempt;
    }

    // A refusal that arrives late can take a place that has been offered to another minion. That
    // one stays in its wave, and gets another job.
    let taken = budget::places_taken(tx.index, rollout, open).saturating_sub(minions.len());
    let excess = cast::saturating::<usize>(taken.saturating_sub(rollout.spec.at_risk_max()));
    minions.extend((&open.waiting - &frozen).iter().take(excess));

    // Frozen minions wait until the others have had their turn, in case they are unfrozen by then.
    let may_start = rollout.paused_by.is_none()
        && !open.status.paused
        && (rollout.is_rolling_back() || budget::is_in_window(tx.index, rollout, tx.time));
    if may_start && open.queued.is_subset(&frozen) {
        minions.extend(open.queued.iter().take(batch::MINIONS_PER_STEP_MAX));
    }
    minions
}

/// Returns whether `rollout` has no more reason to wait for its current job `jid`.
fn is_job_over(tx: &Transaction<'_>, rollout: &Rollout, jid: JobId, purpose: JobPurpose) -> bool {
    let (Some(open), Some(job)) = (tx.index.open.get(&jid), rollout.current_job()) else {
        return true;
    };

    let is_moot = purpose == JobPurpose::Check && rollout.stop.is_some();
    let has_queue = !open.queued.is_empty() && open.status.end_reason.is_none();
    is_moot || (!has_queue && budget::awaited(tx.index, job, open).is_empty())
}

/// Begins the stage that follows a job with this `purpose`. The job is over, or was not needed.
pub(super) fn finish(
    tx: &mut Transaction<'_>,
    rollout: &mut Rollout,
    purpose: JobPurpose,
) -> Result<(), StoreError> {
    match purpose {
        JobPurpose::Rollback => finish_step(tx, rollout),
        JobPurpose::Apply | JobPurpose::Check if rollout.stop.is_some() => wind_up(tx, rollout),
        JobPurpose::Apply => finish_applying(tx, rollout),
        JobPurpose::Check => finish_checking(tx, rollout),
    }
}

/// Goes on to the next step of the rollback, or ends `rollout`. A minion that has failed one step
/// still takes its others, because each of them restores other SLS.
fn finish_step(tx: &mut Transaction<'_>, rollout: &mut Rollout) -> Result<(), StoreError> {
    if let Some(step) = rollout.next_step(rollout.step + 1) {
        rollout.step = step;
        rollout.enter(Stage::Due(JobPurpose::Rollback), tx.time);
        return Ok(());
    }

    let taken_back = rollout.rolled_back() | rollout.undone_without_steps();
    if rollout.changed().is_subset(&taken_back) {
        end(tx, rollout, RolloutStatus::RolledBack)
    } else {
        end(tx, rollout, RolloutStatus::RollbackFailed)
    }
}

/// Notes the frozen minions that the check after a wave has left out, and goes on to the URL.
fn finish_checking(tx: &mut Transaction<'_>, rollout: &mut Rollout) -> Result<(), StoreError> {
    let mut unchecked = (rollout.changed() - rollout.failed()) & budget::frozen(tx.index);
    if let Some(check) = rollout.jobs.last().filter(|job| job.purpose == JobPurpose::Check) {
        unchecked -= &check.passed;
    }
    rollout.unchecked = unchecked;

    if rollout.spec.request.check_url.is_none() {
        return pass_wave(tx, rollout);
    }
    rollout.enter(Stage::CheckingUrl, tx.time);
    Ok(())
}

/// Begins the soak time, or asks for another job if the current wave is not complete. Stops
/// `rollout` if the wave is complete and has no healthy minion.
fn finish_applying(tx: &mut Transaction<'_>, rollout: &mut Rollout) -> Result<(), StoreError> {
    let without_key = rollout.remaining_in_wave() - &tx.index.accepted;
    rollout.absent |= without_key;

    // A wave that has changed nothing proves nothing, so minions of later waves take its place.
    let changed = rollout.changed();
    let is_untried =
        rollout.waves.get(rollout.wave).is_some_and(|wave| wave.minions.is_disjoint(&changed));
    if is_untried && rollout.remaining_in_wave().is_empty() {
        let frozen = budget::held_back(tx.index, rollout.has_automatic_runs());
        rollout.refill_wave(&(&tx.index.accepted - frozen));
    }

    let is_complete = rollout.remaining_in_wave().is_empty();
    if (is_complete && changed.is_empty()) || (!is_complete && rollout.jobs.len() >= JOBS_MAX) {
        return abort(tx, rollout, StopReason::Error(Reason::TooManyUnavailable.into()));
    }

    // Tests can switch on this deliberate bug to prove that they detect it.
    let wave = rollout.waves.get(rollout.wave);
    let is_unhealthy = wave.is_some_and(|wave| rollout.is_unhealthy(wave))
        && !planted::is(Planted::UnhealthyWavePassed);

    if !is_complete {
        rollout.enter(Stage::Due(JobPurpose::Apply), tx.time);
    } else if is_unhealthy {
        stop(tx, rollout, StopReason::UnhealthyWave);
        wind_up(tx, rollout)?;
    } else if wave.is_some_and(|wave| wave.minions.is_disjoint(&changed)) {
        pass_wave(tx, rollout)?;
    } else {
        rollout.enter(Stage::Due(JobPurpose::Check), tx.time);
    }
    Ok(())
}

/// Records that the current wave has passed its checks, and goes on to the next one.
pub(super) fn pass_wave(tx: &mut Transaction<'_>, rollout: &mut Rollout) -> Result<(), StoreError> {
    if let Some(wave) = rollout.waves.get_mut(rollout.wave) {
        wave.passed = Some(tx.time);
    }
    if rollout.wave + 1 >= rollout.waves.len() {
        freeze::lift_for_rollout(tx, rollout.spec.id);
        crate::machine::staging::promote_plan(tx, rollout)?;
        return end(tx, rollout, RolloutStatus::Succeeded);
    }

    rollout.wave += 1;
    if rollout.spec.request.approve {
        rollout.enter(Stage::AwaitingApproval, tx.time);
        announce(tx, rollout, "awaiting_approval", None);
    } else {
        rollout.enter(Stage::Due(JobPurpose::Apply), tx.time);
    }
    Ok(())
}

/// Rolls back or ends a stopped rollout that waits for no minion any more.
fn wind_up(tx: &mut Transaction<'_>, rollout: &mut Rollout) -> Result<(), StoreError> {
    let Some(step) = rollout.next_step(0).filter(|_| rollout.calls_for_rollback()) else {
        return end(tx, rollout, RolloutStatus::Stopped);
    };

    rollout.step = step;
    rollout.enter(Stage::Due(JobPurpose::Rollback), tx.time);
    announce(tx, rollout, "rolling_back", None);
    Ok(())
}

/// Ends `rollout` at once for `reason`, without rolling back. Minions that are running its job
/// finish, and no other one starts.
pub(super) fn abort(
    tx: &mut Transaction<'_>,
    rollout: &mut Rollout,
    reason: StopReason,
) -> Result<(), StoreError> {
    let (status, by) = match &reason {
        StopReason::Killed(by) => (RolloutStatus::Killed, by.as_str()),
        _ if rollout.is_rolling_back() => (RolloutStatus::RollbackFailed, CLUSTER_USER),
        StopReason::Budget
        | StopReason::UnhealthyWave
        | StopReason::LateFailure
        | StopReason::Check(_)
        | StopReason::Error(_)
        | StopReason::Restored => (RolloutStatus::Stopped, CLUSTER_USER),
    };
    if let Some(open) = workflow::find(tx.index, rollout.spec.id).cloned() {
        workflow::kill_jobs(tx, &open, by);
    }

    // A minion that has been offered its turn could otherwise take it until the next tick. A
    // restore cancels the job instead, because such a minion may have run it since the backup.
    let current = rollout.current_job().filter(|job| job.purpose != JobPurpose::Check);
    if let Some(jid) = current.map(|job| job.jid).filter(|_| reason != StopReason::Restored) {
        let offered = tx.index.open.get(&jid).map(|open| open.waiting.clone()).unwrap_or_default();
        for minion in &offered {
            job::settle(tx, jid, Ordinal(minion), Progress::Killed)?;
        }
    }
    table::rollout::absorb(&tx.overlay, rollout)?;

    if rollout.stop.is_some() {
        rollout.interrupted = Some(reason);
    } else {
        rollout.stop = Some(Stop { time: tx.time, reason });
    }
    end(tx, rollout, status)
}

/// Gives `rollout` its final `status`, and deletes its row.
fn end(
    tx: &mut Transaction<'_>,
    rollout: &mut Rollout,
    status: RolloutStatus,
) -> Result<(), StoreError> {
    rollout.paused_by = None;
    rollout.enter(Stage::Ended(status), tx.time);
    announce(tx, rollout, status.as_str(), None);

    match workflow::find(tx.index, rollout.spec.id).cloned() {
        Some(open) => workflow::close(tx, &open),
        None => Ok(()),
    }
}
