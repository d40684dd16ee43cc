//! The failure budget and the concurrency, which decide how many minions of a rollout may start.
//!
//! Every minion that is unfinished may yet fail, so it takes a place in the budget, as does every
//! minion that has failed. A minion that has cut itself off never returns, and keeps its place. A
//! minion starts only while a place is free. The log entry of the failure that uses up the budget
//! also stops the rollout (ADR 84).
//!
//! The concurrency limits the unfinished minions. If it is larger than the budget, it is also the
//! number of places, because the operator has accepted that so many minions can fail at once.
//!
//! A minion gives its place up when it has passed its health checks. The budget cannot limit a
//! fault that shows only after that, so the first such failure stops the rollout.
//!
//! In a patch run, a *master host* is a minion that also runs a master. Only the leader knows
//! whether the cluster can lose a voter, so such a host gets its turn only in a step of the leader.
//! That step gives the turn at once or not at all, and leaves no permission that could go stale.

use crate::index::{Index, OpenJob};
use crate::machine::automation::window;
use roaring::RoaringBitmap;
use saltern_model::automation::workflow::WorkflowKind;
use saltern_model::rollout::record::RolloutJob;
use saltern_model::rollout::view::JobPurpose;
use saltern_model::rollout::{Rollout, StopReason};
use saltern_wire::freeze::Blocks;
use saltern_wire::job::Job;
use saltern_wire::plan::APPLY_PLAN;
use saltern_wire::testing::planted::{self, Planted};
use saltern_wire::{JobId, LogicalTime};
use std::time::Duration;

/// The longest time before the end of its window in which a patch run starts no minion. A host
/// fails unless it begins to install and to reboot in the window, and most do both within this.
const PATCH_MARGIN_MAX: Duration = Duration::from_secs(15 * 60);

/// The next step for the master hosts of a rollout.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MasterTurn {
    /// The host with this ordinal may start if the cluster can lose a voter.
    Due(u32),
    /// A host has been given its turn, and has not taken it.
    Offered,
    /// The next host waits for a master host of any rollout.
    Behind {
        /// The job that the other host has not finished.
        jid: JobId,
        /// The ordinal of the other host.
        minion: u32,
    },
}

/// Returns the rollout that has opened the open job `jid`, if one has.
pub(super) fn owner(index: &Index, jid: JobId) -> Option<&Rollout> {
    let (_, id) = index.open.get(&jid)?.rule.as_ref()?.workflow()?;
    index.automations.rollouts.get(&id)
}

/// Returns the minions on which a freeze blocks all runs.
pub(crate) fn frozen(index: &Index) -> RoaringBitmap {
    crate::table::freeze::minions(&index.freezes, Blocks::AllRuns)
}

/// Returns the minions that get no turn in a rollout, because they are frozen. In a wave of
/// a rule or a schedule, the operators' freezes of automatic runs count too.
pub(crate) fn held_back(index: &Index, is_automatic: bool) -> RoaringBitmap {
    let rows = index.freezes.values().filter(|row| is_automatic && row.freeze.owner.is_operator());
    rows.fold(frozen(index), |all, row| all | &row.minions)
}

/// Returns the minions whose return a rollout awaits for its current `job`, which is `open`. A
/// check does not wait for frozen minions, because an operator may be working on them.
pub(crate) fn awaited(index: &Index, job: &RolloutJob, open: &OpenJob) -> RoaringBitmap {
    let awaited = (&open.waiting | &open.accepted) - &job.failed;
    if job.purpose == JobPurpose::Check { awaited - frozen(index) } else { awaited }
}

/// Returns whether a rollout has counted `minion` as failed in its open job `jid` for being
/// offline, and has since moved on from that job. The job then counts as killed for that minion,
/// which must neither begin nor continue its run.
pub(crate) fn is_dropped(index: &Index, jid: JobId, minion: u32) -> bool {
    let has_left = |rollout: &&Rollout| rollout.current_job().is_none_or(|job| job.jid != jid);
    let Some(rollout) = owner(index, jid).filter(has_left) else { return false };
    rollout.jobs.iter().any(|job| {
        job.jid == jid
            && job.failed.contains(minion)
            && !job.overdue.contains(minion)
            && !job.given_up.contains(minion)
    })
}

/// Returns whether `job` rolls a rollout back. A broken host must not wait for the next window.
pub(in crate::machine) fn ignores_window(job: &Job) -> bool {
    let owner = job.cause.as_ref().and_then(|cause| cause.workflow());
    owner.is_some_and(|(kind, _)| kind == WorkflowKind::Rollout) && job.function != APPLY_PLAN
}

/// Returns whether the window of `rollout`, if it has one, lets a minion start the plan at `now`.
/// A patch run leaves the last quarter unused, up to [`PATCH_MARGIN_MAX`].
pub(crate) fn is_in_window(index: &Index, rollout: &Rollout, now: LogicalTime) -> bool {
    let Some(name) = &rollout.spec.request.window else { return true };
    let length = window::length(index, name).filter(|_| rollout.spec.is_patch());
    let margin = (length.unwrap_or_default() / 4).min(PATCH_MARGIN_MAX);

    window::is_open(index, name, now.plus(margin))
}

/// Returns the queued minions of the batch job `jid` that may start at `now`, without the master
/// hosts, and the number of them that may. Returns `None` if the job does not belong to a rollout.
pub(in crate::machine) fn admit(
    index: &Index,
    jid: JobId,
    now: LogicalTime,
) -> Option<(RoaringBitmap, u64)> {
    let rollout = owner(index, jid)?;
    let (candidates, count) = within_budget(index, rollout, jid, now)?;
    Some((candidates - &rollout.spec.master_hosts, count))
}

/// Returns the next step for the master hosts of `rollout`, or `None` if none of them is next at
/// `now`. They follow all other minions of their wave.
pub(crate) fn master_turn(
    index: &Index,
    rollout: &Rollout,
    now: LogicalTime,
) -> Option<MasterTurn> {
    let hosts = &rollout.spec.master_hosts;
    let job = rollout.current_job().filter(|job| job.purpose == JobPurpose::Apply)?;
    let open = index.open.get(&job.jid)?;
    if !open.waiting.is_disjoint(hosts) {
        return Some(MasterTurn::Offered);
    }

    let is_giving_turns = !open.status.paused
        && open.status.end_reason.is_none()
        && now < open.expires
        && !index.is_suspended(open);
    let (candidates, count) = within_budget(index, rollout, job.jid, now)?;
    let are_others_done = (unfinished(rollout, open) | &candidates).is_subset(hosts);
    let next = candidates.min().filter(|_| is_giving_turns && are_others_done && count > 0)?;

    Some(match busy_master_host(index) {
        Some((jid, minion)) => MasterTurn::Behind { jid, minion },
        None => MasterTurn::Due(next),
    })
}

/// Returns a job and the ordinal of a master host that may be patching itself in it. That includes
/// a host that is lost or overdue, or whose rollout has ended, because it can still reboot.
fn busy_master_host(index: &Index) -> Option<(JobId, u32)> {
    index.automations.rollouts.values().find_map(|rollout| {
        let mut applying = rollout.jobs.iter().filter(|job| job.purpose == JobPurpose::Apply);
        applying.find_map(|job| {
            let open = index.open.get(&job.jid)?;
            let busy = (&open.waiting | &open.accepted) & &rollout.spec.master_hosts;
            Some((job.jid, busy.min()?))
        })
    })
}

/// Returns the queued minions of the job `jid` of `rollout` that are next at `now`, and the number
/// of them that the budget and the concurrency allow. Returns `None` if the job is not open.
fn within_budget(
    index: &Index,
    rollout: &Rollout,
    jid: JobId,
    now: LogicalTime,
) -> Option<(RoaringBitmap, u64)> {
    let open = index.open.get(&jid)?;
    let is_current = rollout.current_job().is_some_and(|job| job.jid == jid);
    let is_in_time = rollout.is_rolling_back() || is_in_window(index, rollout, now);
    if !is_current || !is_in_time || rollout.paused_by.is_some() {
        return Some((RoaringBitmap::new(), 0));
    }

    let mut candidates = &open.queued - held_back(index, rollout.has_automatic_runs());
    if let Some(exempt) = exempt(rollout, open) {
        candidates &= exempt;
    }

    // Minions that may still be running an earlier job go last. They could otherwise take the
    // slots, and keep the others from being rolled back.
    let ready = &candidates - rollout.abandoned();
    if !ready.is_empty() {
        candidates = ready;
    }

    // A rollback repairs the failed minions first.
    let failed = &candidates & rollout.failed();
    if !failed.is_empty() {
        candidates = failed;
    }

    let free_slots = rollout.spec.unfinished_max().saturating_sub(unfinished(rollout, open).len());
    let free_places = rollout.spec.at_risk_max().saturating_sub(places_taken(index, rollout, open));
    Some((candidates, free_slots.min(free_places)))
}

/// Returns the minions that may start `open`, the current job of `rollout`, or are running it.
///
/// A lost minion counts as failed instead. It may never return, and would keep the others waiting.
fn unfinished(rollout: &Rollout, open: &OpenJob) -> RoaringBitmap {
    // Tests can switch on this deliberate bug to prove that they detect it.
    if planted::is(Planted::UnfinishedHostsNotCounted) && rollout.rollback_job().is_none() {
        return RoaringBitmap::new();
    }

    let mut unfinished = &open.waiting | &open.accepted;
    if let Some(job) = rollout.jobs.last() {
        unfinished -= &job.failed;
    }
    unfinished
}

/// Returns the number of places in the budget that are taken while `open` is the current job.
pub(super) fn places_taken(index: &Index, rollout: &Rollout, open: &OpenJob) -> u64 {
    let broken = match rollout.rollback_job() {
        // Only the concurrency limits the minions that are exempt from the budget.
        Some(_) if exempt(rollout, open).is_some() => RoaringBitmap::new(),
        Some(_) => rollout.broken_by_rollback(&open.failed),
        None => failed(index, rollout),
    };
    (broken | unfinished(rollout, open)).len()
}

/// Returns the minions that count against the budget, including those of the current job.
pub(super) fn failed(index: &Index, rollout: &Rollout) -> RoaringBitmap {
    // Tests can switch on this deliberate bug to prove that they detect it.
    let counts = |purpose: JobPurpose| match purpose {
        JobPurpose::Apply => true,
        JobPurpose::Check => !planted::is(Planted::LateFailureIgnored),
        JobPurpose::Rollback => false,
    };

    let mut failed = RoaringBitmap::new();
    for job in rollout.jobs.iter().filter(|job| counts(job.purpose)) {
        failed |= &job.failed;
    }
    if let Some(job) = rollout.current_job().filter(|job| counts(job.purpose))
        && let Some(open) = index.open.get(&job.jid)
    {
        failed |= &open.failed;
    }
    failed
}

/// Returns the reason why the failures so far stop `rollout`, unless it has stopped already.
pub(super) fn reason_to_stop(index: &Index, rollout: &Rollout) -> Option<StopReason> {
    if rollout.stop.is_some() {
        return None;
    }

    let failed = failed(index, rollout);
    if failed.len() >= rollout.spec.budget {
        return Some(StopReason::Budget);
    }

    // Only minions that have passed so far are checked.
    let check = rollout.jobs.last().filter(|job| job.purpose == JobPurpose::Check)?;
    let has_failed = !failed.is_disjoint(&check.failed)
        || index.open.get(&check.jid).is_some_and(|open| !failed.is_disjoint(&open.failed));
    has_failed.then_some(StopReason::LateFailure)
}

/// Returns the only minions that may still start `open`, the current job of `rollout`, if that is a
/// step of a rollback whose own budget is used up. Returns `None` otherwise.
pub(super) fn exempt(rollout: &Rollout, open: &OpenJob) -> Option<RoaringBitmap> {
    rollout.rollback_job().and_then(|_| rollout.exempt_from_spent_budget(&open.failed))
}
