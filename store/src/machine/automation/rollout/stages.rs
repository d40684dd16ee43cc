//! Moves a rollout from one stage to the next.
//!
//! ```text
//!   Due(Apply) ─▶ Running ─▶ Due(Check) ─▶ Running ─▶ CheckingUrl ─▶ Ended(Succeeded)
//!       ▲            │ minions are left                    │
//!       ├────────────┘                                     │
//!       └──────────────── AwaitingApproval ◀───────────────┘
//!
//!   stopped ─▶ the current job ends ─▶ Due(Rollback) ─▶ Running ─▶ Ended
//! ```
//!
//! The functions here change a copy of the record, which their caller stores. They may settle
//! minions of the current job, so the caller then lets that job advance and close.

use super::{announce, budget, store};
use crate::command::Effect;
use crate::error::StoreError;
use crate::machine::automation::window;
use crate::machine::automation::workflow::{self, CLUSTER_USER};
use crate::machine::{Transaction, batch, hold, job};
use crate::table;
use roaring::RoaringBitmap;
use saltern_wire::automation::rollout::record::Stage;
use saltern_wire::automation::rollout::view::JobPurpose;
use saltern_wire::automation::rollout::{Rollout, RolloutStatus, Stop, StopReason};
use saltern_wire::job::Progress;
use saltern_wire::{JobId, Ordinal, cast};

/// The maximum number of jobs of one rollout. A wave needs a further job only if minions had to
/// give their turn back, or if all of the first wave was absent.
const JOBS_MAX: usize = 200;

/// Brings the rollout that has opened the job `jid` up to date with that job. Call this whenever a
/// minion of an open job has finished, and before the job offers a slot or closes. Does nothing for
/// any other job.
///
/// Fails only on a storage error.
pub(in crate::machine) fn review(tx: &mut Transaction<'_>, jid: JobId) -> Result<(), StoreError> {
    let is_newest = |rollout: &&Rollout| rollout.jobs.last().is_some_and(|job| job.jid == jid);
    let Some(mut rollout) = budget::owner(tx.index, jid).filter(is_newest).cloned() else {
        return Ok(());
    };

    if rollout.stage == Stage::Running {
        update(tx, &mut rollout)?;
    } else if rollout.has_ended() && tx.index.open.get(&jid).is_some_and(|open| open.is_done()) {
        // The minions that were running when the rollout was killed have now returned.
        table::rollout::absorb(&tx.overlay, &mut rollout)?;
    }
    store(tx, rollout);
    Ok(())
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

    let is_running = tx.index.open.get(&jid).is_some_and(|open| open.has_confirmed_slot(ordinal));
    if is_running || current.purpose == JobPurpose::Check {
        lose(tx, &mut rollout, &RoaringBitmap::from_iter([ordinal.0]));
        store(tx, rollout);
    }
    true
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

    newest.started |= open.map(|open| &open.accepted & &minions).unwrap_or_default();
    newest.failed |= &minions;
    if newest.purpose != JobPurpose::Rollback {
        rollout.lost |= minions;
    }
    announce(tx, rollout, "minion_lost", None);
}

/// Stops `rollout` if its budget is used up, and begins its next stage if the current one is over.
pub(super) fn update(tx: &mut Transaction<'_>, rollout: &mut Rollout) -> Result<(), StoreError> {
    stop_at_budget(tx, rollout);
    let Some((jid, purpose)) = rollout.current_job().map(|job| (job.jid, job.purpose)) else {
        if rollout.stop.is_some() && !rollout.has_ended() && !rollout.is_rolling_back() {
            return wind_up(tx, rollout);
        }
        return Ok(());
    };

    // The rollout ends its own jobs only when it leaves them, so an operator has killed this one.
    if tx.index.open.get(&jid).is_some_and(|open| open.is_killed()) {
        let by = killer_of(tx, jid).unwrap_or_else(|| "an operator".to_owned());
        return abort(tx, rollout, StopReason::Killed(by));
    }

    if purpose != JobPurpose::Check {
        limit_batch(tx, rollout, jid, purpose)?;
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
        job.failed |= &open.expected - &job.passed;
    }

    // A lost minion that has not begun must not begin when it comes back.
    if open.is_some_and(|open| open.running() > 0) {
        batch::kill_deferred(tx, jid, CLUSTER_USER);
    }
    stop_at_budget(tx, rollout);
    finish(tx, rollout, purpose)
}

/// Returns the operator who has killed the job `jid` in the current log entry.
fn killer_of(tx: &Transaction<'_>, jid: JobId) -> Option<String> {
    tx.effects.iter().rev().find_map(|effect| {
        let Effect::JobStatusChanged { jid: changed, by, .. } = effect else { return None };
        by.clone().filter(|_| *changed == jid)
    })
}

fn stop_at_budget(tx: &mut Transaction<'_>, rollout: &mut Rollout) {
    if budget::failed(tx.index, rollout).len() >= rollout.spec.budget {
        stop(tx, rollout, StopReason::Budget);
    }
}

/// Records that no further minion may apply the plan, unless that is recorded already.
pub(super) fn stop(tx: &mut Transaction<'_>, rollout: &mut Rollout, reason: StopReason) {
    if rollout.stop.is_none() && !rollout.has_ended() {
        rollout.stop = Some(Stop { time: tx.time, reason });
        announce(tx, rollout, "stopping", None);
    }
}

/// Keeps the minions that must not start the current batch job `jid` from doing so.
fn limit_batch(
    tx: &mut Transaction<'_>,
    rollout: &mut Rollout,
    jid: JobId,
    purpose: JobPurpose,
) -> Result<(), StoreError> {
    let Some(open) = tx.index.open.get(&jid) else { return Ok(()) };
    let is_stopped = if purpose == JobPurpose::Rollback {
        budget::broken_by_rollback(rollout, open).len() >= rollout.spec.budget
    } else {
        rollout.stop.is_some()
    };
    if is_stopped {
        return batch::stop_after_failure(tx, jid);
    }

    // A failure in an earlier wave can take a place that has been offered already. That minion
    // stays in its wave, and gets another job.
    let excess = budget::places_taken(tx.index, rollout, open).saturating_sub(rollout.spec.budget);
    let withdrawn: Vec<u32> = open.waiting.iter().take(cast::saturating::<usize>(excess)).collect();

    // Frozen minions wait until the others have had their turn, in case they are unfrozen by then.
    let is_open = |name| window::is_open(tx.index, name, tx.time);
    let may_start = rollout.paused_by.is_none()
        && !open.status.paused
        && (purpose == JobPurpose::Rollback || rollout.spec.request.window.iter().all(is_open));
    let frozen = budget::frozen(tx.index);
    let mut skipped = &open.waiting & &frozen;
    if may_start && open.queued.is_subset(&frozen) {
        skipped.extend(open.queued.iter().take(batch::MINIONS_PER_STEP_MAX));
    }

    if purpose == JobPurpose::Apply {
        rollout.frozen |= &skipped;
    }
    skipped.extend(withdrawn);
    skipped.iter().try_for_each(|minion| job::settle(tx, jid, Ordinal(minion), Progress::Skipped))
}

/// Returns whether `rollout` has no more reason to wait for its current job `jid`.
fn is_job_over(tx: &Transaction<'_>, rollout: &Rollout, jid: JobId, purpose: JobPurpose) -> bool {
    let (Some(open), Some(job)) = (tx.index.open.get(&jid), rollout.current_job()) else {
        return true;
    };

    let is_moot = purpose == JobPurpose::Check && rollout.stop.is_some();
    let has_queue = !open.queued.is_empty() && open.status.end_reason.is_none();
    is_moot || (!has_queue && (&open.waiting | &open.accepted).is_subset(&job.failed))
}

/// Begins the stage that follows a job with this `purpose`. The job is over, or was not needed.
pub(super) fn finish(
    tx: &mut Transaction<'_>,
    rollout: &mut Rollout,
    purpose: JobPurpose,
) -> Result<(), StoreError> {
    match purpose {
        JobPurpose::Rollback => {
            let passed = rollout.rollback_job().map(|job| &job.passed - &job.failed);
            if rollout.changed().is_subset(&passed.unwrap_or_default()) {
                end(tx, rollout, RolloutStatus::RolledBack)
            } else {
                end(tx, rollout, RolloutStatus::RollbackFailed)
            }
        }
        JobPurpose::Apply | JobPurpose::Check if rollout.stop.is_some() => wind_up(tx, rollout),
        JobPurpose::Apply => finish_applying(tx, rollout),
        JobPurpose::Check if rollout.spec.request.check_url.is_some() => {
            rollout.enter(Stage::CheckingUrl, tx.time);
            Ok(())
        }
        JobPurpose::Check => pass_wave(tx, rollout),
    }
}

/// Begins the soak time, or asks for another job if the current wave is not complete.
fn finish_applying(tx: &mut Transaction<'_>, rollout: &mut Rollout) -> Result<(), StoreError> {
    let without_key = rollout.remaining_in_wave() - &tx.index.accepted;
    rollout.absent |= without_key;

    // A first wave that has changed nothing proves nothing, so other minions take its place.
    let changed = rollout.changed();
    if changed.is_empty() && rollout.remaining_in_wave().is_empty() {
        rollout.refill_wave(&(&tx.index.accepted - budget::frozen(tx.index)));
    }

    let is_complete = rollout.remaining_in_wave().is_empty();
    if (is_complete && changed.is_empty()) || (!is_complete && rollout.jobs.len() >= JOBS_MAX) {
        let message = "too many of its minions are offline or frozen; dismiss it, and start \
                       another rollout when they are available";
        return abort(tx, rollout, StopReason::Error(message.into()));
    }

    let wave = rollout.waves.get(rollout.wave);
    if !is_complete {
        rollout.enter(Stage::Due(JobPurpose::Apply), tx.time);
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
        hold::release(tx, rollout.spec.id);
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
    if !rollout.needs_rollback() {
        return end(tx, rollout, RolloutStatus::Stopped);
    }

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
        StopReason::Budget | StopReason::Check(_) | StopReason::Error(_) | StopReason::Restored => {
            (RolloutStatus::Stopped, CLUSTER_USER)
        }
    };
    if let Some(open) = workflow::find(tx.index, rollout.spec.id).cloned() {
        workflow::kill_jobs(tx, &open, by);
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
