//! Tracks which minions have yet to accept which open jobs, and decides when to offer a job again.
//! This part of publishing does no I/O.
//!
//! ```text
//!   opened job ─▶ schedule ── poll_overdue ─▶ offered again, less and less often, to the
//!                                             attached minions that have not accepted it
//!   new minion ─▶ newcomers ─ poll_newcomers ─▶ offered its unaccepted jobs, oldest first
//! ```
//!
//! The ledger is a copy of data in the tables, so that a sweep needs only bitmap operations and no
//! table scans. The effects of applied entries keep it current, and it is rebuilt if effects were
//! missed. Finished jobs are removed, so they add nothing to the cost of a round.
//!
//! A minion that has accepted a job or returned is never offered that job again from here. An
//! expired job is not offered. It stays in the ledger until the replicated state closes it, because
//! this master's estimate of the time may be briefly wrong. One round examines at most
//! [`OfferRound::jobs_max`] jobs and makes at most [`OfferRound::offers_max`] offers. The remaining
//! work comes first in the next round.

use roaring::RoaringBitmap;
use saltern_wire::cast;
use saltern_wire::{JobId, LogicalTime, Ordinal};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::time::Duration;

/// The maximum number of times that the delay between repeated offers of a job doubles. With
/// default settings, an unresponsive minion ends up with one offer every sixteen seconds.
const DOUBLINGS_MAX: u32 = 3;

/// The divisor that gives a job's quiet period: if no minion accepts the job for the re-offer delay
/// divided by this, the job is offered again to the remaining minions.
const QUIET_PERIOD_DIVISOR: u32 = 2;

/// The longest time, in multiples of the re-offer delay, for which repeating an offer is postponed
/// while other minions are still accepting the job.
const POSTPONE_MAX: u32 = 3;

/// The maximum number of jobs that a newly attached minion is offered in one round. This many fit
/// into its session's queue, and the rest follow in later rounds.
const JOBS_AT_ONCE_MAX: usize = 128;

/// An open job that some minions have not accepted yet, with its schedule for repeated offers.
#[derive(Debug, Clone)]
struct UnacceptedJob {
    /// The ordinals of the minions that have not accepted the job.
    waiting: RoaringBitmap,
    opened: LogicalTime,
    expires: LogicalTime,
    /// The monotonic time at which the job is next examined. It is the job's key in the schedule.
    due: Duration,
    /// The number of times that the job was offered again to all attached minions that wait for it.
    rounds: u32,
    /// The number of the minion at which to resume, if the last pass reached its limit of offers
    /// midway through this job. Otherwise 0.
    resume_from: u32,
    /// The monotonic time at which a minion last accepted or finished the job.
    last_settled_at: Option<Duration>,
    /// The monotonic time at which the next offer was due before it was postponed.
    originally_due: Duration,
}

impl UnacceptedJob {
    /// Returns the monotonic time until which the next offer is postponed, or `None` if it is not.
    ///
    /// An offer is postponed while minions are still accepting the job, because more offers would
    /// only add to their load. The delay is limited, because a minion that missed the job waits
    /// meanwhile.
    fn postponed_until(&self, round: &OfferRound) -> Option<Duration> {
        let quiet_from = self.last_settled_at? + round.reoffer_delay / QUIET_PERIOD_DIVISOR;
        let latest = self.originally_due + round.reoffer_delay.saturating_mul(POSTPONE_MAX);
        (round.now < quiet_from.min(latest)).then_some(quiet_from.min(latest))
    }
}

/// A job that is due to be offered, with the minions that should get the offer.
#[derive(Debug, Clone, PartialEq)]
pub struct DueOffer {
    /// The id of the job.
    pub jid: JobId,
    /// The cluster time at which the job was opened.
    pub opened: LogicalTime,
    /// The ordinals of the minions to offer the job to. None of them has accepted it yet.
    pub minions: RoaringBitmap,
}

/// The current time and the work limits for one pass over the ledger of unaccepted jobs.
#[derive(Debug, Clone, Copy)]
pub struct OfferRound {
    /// The cluster's logical time, against which the expiry of jobs is checked.
    pub time: LogicalTime,
    /// The time on this master's monotonic clock.
    pub now: Duration,
    /// The time that a job may stay unaccepted before it is first offered again.
    pub reoffer_delay: Duration,
    /// The maximum number of offers in this round, counting one per job and minion.
    pub offers_max: u64,
    /// The maximum number of jobs that this round examines.
    pub jobs_max: usize,
    /// A random number that jitters the delays, so that masters and jobs do not repeat offers in
    /// step.
    pub random: u64,
}

impl OfferRound {
    /// Returns the delay before the job `jid` is examined again, after `rounds` repeated offers.
    /// The delay doubles with each round up to a limit, and has up to 25 % of jitter added.
    fn backoff(&self, jid: JobId, rounds: u32) -> Duration {
        let base = self.reoffer_delay.saturating_mul(1 << rounds.min(DOUBLINGS_MAX));

        // Hash the jid and the random number into a share of 0 to 255, out of 1024.
        let [.., low] = jid.to_bytes();
        let mixed = (self.random ^ u64::from(low)).wrapping_mul(0x9E37_79B9_7F4A_7C15);
        let share = u32::try_from(mixed >> 56).unwrap_or(0);
        base + base.saturating_mul(share) / 1024
    }
}

/// The open jobs that some minions have not accepted yet, and the schedule for offering them again.
#[derive(Debug, Default)]
pub struct Ledger {
    jobs: BTreeMap<JobId, UnacceptedJob>,
    /// The jobs in the order of the monotonic time at which they are next examined.
    schedule: BTreeSet<(Duration, JobId)>,
    /// The newly attached minions that still have to be offered the open jobs. They are grouped by
    /// the last job that was examined for them, which is `None` at first.
    newcomers: BTreeMap<Option<JobId>, RoaringBitmap>,
}

impl Ledger {
    /// Adds an open job that the minions in `waiting` have not accepted, replacing any earlier
    /// record of it. The caller makes the first offer. The ledger repeats it at the monotonic time
    /// `due`.
    pub fn open(
        &mut self,
        jid: JobId,
        waiting: RoaringBitmap,
        opened: LogicalTime,
        expires: LogicalTime,
        due: Duration,
    ) {
        self.close(jid);
        if !waiting.is_empty() {
            let job = UnacceptedJob {
                waiting,
                opened,
                expires,
                due,
                rounds: 0,
                resume_from: 0,
                last_settled_at: None,
                originally_due: due,
            };

            self.jobs.insert(jid, job);
            self.schedule.insert((due, jid));
        }
    }

    /// Adds `minions`, whose turn in a batch job has just come, to those that must accept the job.
    /// The caller makes the first offer, and a repeat is scheduled no later than the monotonic time
    /// `due`. `opened` and `expires` are the job's start and expiry.
    pub fn release(
        &mut self,
        jid: JobId,
        minions: &RoaringBitmap,
        opened: LogicalTime,
        expires: LogicalTime,
        due: Duration,
    ) {
        let Some(job) = self.jobs.get_mut(&jid) else {
            self.open(jid, minions.clone(), opened, expires, due);
            return;
        };

        job.waiting |= minions;
        self.schedule.remove(&(job.due, jid));

        // Do not reset the limit on postponing. Releases may follow each other indefinitely, and a
        // minion that missed its offer would never get another.
        job.due = job.due.min(due);
        job.rounds = 0;
        self.schedule.insert((job.due, jid));
    }

    /// Records that the minion `ordinal` needs no more offers of the job, because it has accepted
    /// or is done with it. `now` is the monotonic time. Removes the job once no minion is left.
    pub fn settle(&mut self, jid: JobId, ordinal: Ordinal, now: Duration) {
        let Some(job) = self.jobs.get_mut(&jid) else { return };
        if job.waiting.remove(ordinal.0) {
            job.last_settled_at = Some(now);
        }
        if job.waiting.is_empty() {
            self.close(jid);
        }
    }

    /// Removes a job that no longer needs to be offered to any minion.
    pub fn close(&mut self, jid: JobId) {
        if let Some(open) = self.jobs.remove(&jid) {
            self.schedule.remove(&(open.due, jid));
        }
    }

    /// Returns the jobs that some of the `attached` minions have left unaccepted for too long, most
    /// overdue first, and schedules their next offers. An offer sends a job to a minion.
    ///
    /// `round` holds the limits for this call, the monotonic time (`now`) and the cluster's time
    /// (`time`). A job's `resume_from` is the first minion that an earlier call could not serve, or
    /// 0.
    pub fn poll_overdue(&mut self, attached: &RoaringBitmap, round: &OfferRound) -> Vec<DueOffer> {
        let mut due = Vec::new();
        let mut offers_left = round.offers_max;
        for _ in 0..round.jobs_max {
            let Some((due_at, jid)) = self.schedule.first().copied() else { break };
            if due_at > round.now || offers_left == 0 {
                break;
            }

            self.schedule.pop_first();
            let Some(job) = self.jobs.get_mut(&jid) else { continue };

            // Postpone the job while minions are still accepting it, unless an earlier round has
            // already begun to offer it.
            if let Some(later) = job.postponed_until(round)
                && job.resume_from == 0
            {
                job.due = later;
                self.schedule.insert((later, jid));
                continue;
            }

            // Select the attached minions that still need an offer. An expired job gets none.
            let mut minions = RoaringBitmap::new();
            if job.expires > round.time {
                minions = &job.waiting & attached;
                minions.remove_range(..job.resume_from);
            }

            if minions.len() > offers_left {
                // The round has too few offers left. Keep the job due, so that the next round
                // resumes with the remaining minions.
                let taken: RoaringBitmap =
                    minions.iter().take(cast::saturating::<usize>(offers_left)).collect();
                job.resume_from = taken.max().map_or(0, |last| last.saturating_add(1));
                job.due = due_at;
                minions = taken;
            } else {
                // Every minion gets its offer, so back off before the next one.
                job.resume_from = 0;
                job.due = round.now + round.backoff(jid, job.rounds);
                job.rounds = job.rounds.saturating_add(1);
                job.originally_due = job.due;
            }

            self.schedule.insert((job.due, jid));
            offers_left -= minions.len();
            if !minions.is_empty() {
                due.push(DueOffer { jid, opened: job.opened, minions });
            }
        }

        due
    }

    /// Registers a newly attached minion, so that it is offered every open job that it has not
    /// accepted.
    pub fn add_newcomer(&mut self, ordinal: Ordinal) {
        for group in self.newcomers.values_mut() {
            group.remove(ordinal.0);
        }
        self.newcomers.entry(None).or_default().insert(ordinal.0);
    }

    /// Returns the next offers for the newly attached minions that are still in `attached`, oldest
    /// job first. Minions that are closest to the end of the job list are served first. Work beyond
    /// the limits of `round` is left for the next call.
    pub fn poll_newcomers(
        &mut self,
        attached: &RoaringBitmap,
        round: &OfferRound,
    ) -> Vec<DueOffer> {
        let mut due = Vec::new();
        let mut unfinished: BTreeMap<Option<JobId>, RoaringBitmap> = BTreeMap::new();
        let mut offers_left = round.offers_max;
        let mut jobs_left = round.jobs_max;

        // `newcomers` groups the minions by the last job that was examined for them. `None` means
        // that they start at the first job.
        while let Some((resume_after, group)) = self.newcomers.pop_last() {
            let group = group & attached;
            if group.is_empty() {
                continue;
            }

            // Continue through the jobs from where this group stopped, until a limit is hit.
            let mut last_examined = resume_after;
            let mut jobs_offered = 0;
            let mut is_finished = true;
            let after = resume_after.map_or(Bound::Unbounded, Bound::Excluded);
            for (jid, job) in self.jobs.range((after, Bound::Unbounded)) {
                if offers_left == 0 || jobs_left == 0 || jobs_offered == JOBS_AT_ONCE_MAX {
                    is_finished = false;
                    break;
                }

                last_examined = Some(*jid);
                jobs_left -= 1;

                let minions = if job.expires > round.time {
                    &job.waiting & &group
                } else {
                    RoaringBitmap::new()
                };
                if !minions.is_empty() {
                    offers_left = offers_left.saturating_sub(minions.len());
                    jobs_offered += 1;
                    due.push(DueOffer { jid: *jid, opened: job.opened, minions });
                }
            }

            if !is_finished {
                *unfinished.entry(last_examined).or_default() |= group;
            }
        }

        self.newcomers = unfinished;
        due
    }

    /// Takes over the newly attached minions from `previous`, the ledger that this one replaces.
    /// They start again from the oldest job.
    pub fn inherit_newcomers(&mut self, previous: Self) {
        let all =
            previous.newcomers.into_values().reduce(|all, group| all | group).unwrap_or_default();
        if !all.is_empty() {
            *self.newcomers.entry(None).or_default() |= all;
        }
    }

    /// Returns the number of jobs that at least one minion has yet to accept.
    pub fn len(&self) -> usize {
        self.jobs.len()
    }

    /// Returns whether no job is waiting to be accepted.
    pub fn is_empty(&self) -> bool {
        self.jobs.is_empty()
    }
}

/// The way in which a job is sent to the minions attached to this master.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Route {
    /// One encrypted frame is broadcast to all minions.
    Fanout,
    /// Each targeted minion gets the job through its own session.
    Direct,
}

/// The number of targeted minions up to which a job is never broadcast, because sessions are
/// cheaper.
const FANOUT_MIN: u64 = 16;

/// The reciprocal of the share of attached minions that a job must exceed to be broadcast: 5 means
/// more than a fifth. Measurements show that sending through each session is cheaper below that
/// share.
const FANOUT_SHARE: u64 = 5;

/// Chooses whether to broadcast a job that targets `targeted` of the `attached` accepted minions on
/// this master.
pub fn route(targeted: u64, attached: u64) -> Route {
    if targeted > FANOUT_MIN && targeted.saturating_mul(FANOUT_SHARE) > attached {
        Route::Fanout
    } else {
        Route::Direct
    }
}

#[cfg(test)]
mod tests;
