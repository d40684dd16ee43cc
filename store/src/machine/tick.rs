//! The tick command, which handles everything that expires: deadlines for accepting jobs, job
//! results, pending and denied keys, request ids, orphaned returns and tokens.
//!
//! The leader proposes ticks, and nothing is expired except by a tick. The timers are rows in the
//! timeline table. Each tick handles a bounded number of them, and the rest are still due at the
//! next tick.

use super::{
    ApplyError, REQUEST_RETENTION, Transaction, access, audit, batch, deployment, enrolment, job,
    key, master, order, orphan, retention, scrub,
};
use crate::command::Reply;
use crate::error::StoreError;
use crate::index::Index;
use crate::table;
use crate::table::overlay::Read;
use crate::table::timeline::{self, TimerKind};
use saltern_wire::job::Progress;
use saltern_wire::{LogicalTime, Ordinal};
use std::time::Duration;

/// The default maximum number of timers of one kind that one periodic `Tick` command handles. This
/// takes a few milliseconds at most.
const DUE_PER_TICK_MAX: usize = 512;
/// The maximum number of expired request ids (stored to recognize retries) that one periodic `Tick`
/// command deletes. This keeps up with the deletion of jobs, and is just as cheap.
const REQUESTS_PER_TICK_MAX: usize = 4096;
/// The maximum number of records of reactions that one periodic `Tick` command deletes. This keeps
/// up with the deletion of their jobs.
const REACTIONS_PER_TICK_MAX: usize = 2048;
/// The maximum number of timers of batched jobs that one periodic `Tick` command handles. It
/// applies separately to minions' deadlines for accepting a job and to `batch_wait` delays. Each
/// costs a row or two and a notification.
const SLOTS_PER_TICK_MAX: usize = 4096;
/// The number of affected minions after which one periodic `Tick` command stops continuing the
/// deferred work of further jobs. The last job that it continues may take the total above this
/// number.
const DEFERRED_MINIONS_PER_TICK_MAX: usize = 4096;
/// The maximum number of minions, across all jobs, that one periodic `Tick` command marks as
/// expired because they did not accept a job in time. Each costs a row and a notification.
const EXPIRED_PER_TICK_MAX: usize = 4096;
/// The time after which a job's deadline is handled again, if handling it has needed a bad row. A
/// timer that stayed due would slow down every tick, and could keep other timers from their turn.
const BAD_DEADLINE_RETRY: Duration = Duration::from_secs(600);

/// Applies the `Tick` command, which the leader proposes periodically. Handles a bounded number of
/// due timers of each kind, and then does routine maintenance.
///
/// Fails only on a storage error.
pub(super) fn tick(tx: &mut Transaction<'_>) -> Result<Reply, ApplyError> {
    let mut expired_minions = 0;
    let mut deferred_minions = 0;
    for kind in TimerKind::ALL {
        // Finished jobs are deleted in ranges instead of one timer at a time.
        if kind == TimerKind::Retention {
            tx.part(|tx| retention::delete_expired_jobs(tx, expiry_delay(tx.index, kind)))?;
            continue;
        }

        // A timer is due once the delay of its kind has passed since its time. Its `subject`
        // identifies what it is for, such as a job.
        let Some(cutoff) = retention_cutoff(tx, expiry_delay(tx.index, kind)) else { continue };
        let due = timeline::upto(&tx.overlay, &tx.overlay.horizons, kind, cutoff, due_max(kind))?;
        for (time, subject) in super::automation::workflow::retain_awaited(tx, kind, due)? {
            if tx.must_defer_parts() {
                break;
            }

            // A job's acceptance timer stays until all its late minions have been expired.
            if kind == TimerKind::AcceptDeadline {
                let budget = EXPIRED_PER_TICK_MAX.saturating_sub(expired_minions);
                match tx.part(|tx| expire_late_minions(tx, time, &subject, budget))? {
                    Some(expired) => expired_minions += expired,
                    None => {
                        let retry_at = tx.time.plus(BAD_DEADLINE_RETRY);
                        timeline::delete(&mut tx.overlay, kind, time, &subject);
                        timeline::put(&mut tx.overlay, kind, retry_at, &subject);
                    }
                }
                continue;
            }

            // All jobs with deferred work share one limit on the number of minions affected.
            if kind == TimerKind::DeferredStep {
                if deferred_minions >= DEFERRED_MINIONS_PER_TICK_MAX {
                    break;
                }
                deferred_minions +=
                    tx.part(|tx| batch::deferred_step_cost(tx, &subject))?.unwrap_or(0);
            }

            timeline::delete(&mut tx.overlay, kind, time, &subject);
            tx.part(|tx| fire_timer(tx, kind, time, &subject))?;
        }
    }

    // While a jump of the clocks is unconfirmed, a job can become suspended at any time.
    if tx.index.clock.jump().is_some() {
        deployment::offer_next_deployments(tx);
        order::pass_suspended_jobs(tx);
    }

    // Do the routine maintenance: note where scans for timers may start (the horizons), delete old
    // audit entries, events and file revisions, and add some rows to the hash that replicas compare
    // (the scrub).
    tx.part(super::automation::rollout::tick)?;
    update_horizons(tx)?;
    tx.part(audit::delete_expired)?;
    tx.part(super::event::delete_expired)?;
    tx.part(super::quota::release_expired)?;
    tx.part(super::files::prune)?;
    scrub::scrub_next_rows(tx)?;
    Ok(Reply::Done)
}

/// Records the time of the earliest timer of each kind, so that the next scan of the table of
/// timers can start there. Adding an earlier timer later moves that starting point back.
fn update_horizons(tx: &mut Transaction<'_>) -> Result<(), StoreError> {
    for kind in TimerKind::ALL {
        let first = timeline::first(&tx.overlay, &tx.overlay.horizons, kind, 1)?;
        tx.overlay.horizons.set_lower_bound(
            kind,
            first.first().map_or(LogicalTime::from_unix_micros(u64::MAX - 1), |(time, _)| *time),
        );
    }
    Ok(())
}

/// Returns the maximum number of timers of this kind that one tick handles.
fn due_max(kind: TimerKind) -> usize {
    match kind {
        TimerKind::Request => REQUESTS_PER_TICK_MAX,
        TimerKind::Reaction => REACTIONS_PER_TICK_MAX,
        TimerKind::SlotTimeout | TimerKind::SlotCooldown => SLOTS_PER_TICK_MAX,
        TimerKind::PendingKey
        | TimerKind::DeniedKey
        | TimerKind::AcceptDeadline
        | TimerKind::Retention
        | TimerKind::GivenUpRun
        | TimerKind::Orphan
        | TimerKind::JoinToken
        | TimerKind::DeferredStep
        | TimerKind::ApiToken
        | TimerKind::Login
        | TimerKind::Enrolment
        | TimerKind::Freeze
        | TimerKind::Workflow
        | TimerKind::DestroyedMachine
        | TimerKind::PackageChanges
        | TimerKind::Session => DUE_PER_TICK_MAX,
    }
}

/// Returns the delay between the time stored with a timer of this kind and the time at which the
/// timer is due.
fn expiry_delay(index: &Index, kind: TimerKind) -> Duration {
    let seconds = |seconds: u64| Duration::from_secs(seconds);
    match kind {
        TimerKind::PendingKey | TimerKind::DeniedKey => {
            seconds(index.settings.pending_keys_seconds)
        }
        TimerKind::AcceptDeadline
        | TimerKind::JoinToken
        | TimerKind::ApiToken
        | TimerKind::Login
        | TimerKind::DestroyedMachine
        | TimerKind::Session
        | TimerKind::SlotTimeout
        | TimerKind::SlotCooldown
        | TimerKind::DeferredStep => Duration::ZERO,
        TimerKind::Retention | TimerKind::GivenUpRun | TimerKind::Orphan | TimerKind::Workflow => {
            seconds(index.settings.keep_jobs_seconds)
        }
        TimerKind::Enrolment | TimerKind::Freeze => Duration::ZERO,
        TimerKind::Request => REQUEST_RETENTION,
        TimerKind::PackageChanges => saltern_model::packages::HISTORY_RETENTION,
        TimerKind::Reaction => super::event::lifetime_max(index),
    }
}

/// Returns the latest timestamp that is at least `age` old, or `None` if there is none. Whatever
/// was recorded during a confirmed jump of the clocks is younger than its timestamp says.
pub(super) fn retention_cutoff(tx: &Transaction<'_>, age: Duration) -> Option<LogicalTime> {
    time_before(tx.time, age).map(|real| tx.index.clock.latest_stamp(real))
}

/// Returns `now` minus `duration`, or `None` if that would be before the Unix epoch.
pub(super) fn time_before(now: LogicalTime, duration: Duration) -> Option<LogicalTime> {
    let duration = u64::try_from(duration.as_micros()).ok()?;
    now.unix_micros().checked_sub(duration).map(LogicalTime::from_unix_micros)
}

/// Performs the action of one due timer, which the caller has already deleted. `time` is the time
/// stored with the timer, and `subject` is the encoded id of the thing that it is for, such as a
/// minion or a token.
fn fire_timer(
    tx: &mut Transaction<'_>,
    kind: TimerKind,
    time: LogicalTime,
    subject: &[u8],
) -> Result<(), StoreError> {
    match kind {
        TimerKind::PendingKey => key::expire_pending(tx, subject),
        TimerKind::DeniedKey => key::expire_denied(tx, subject)?,
        // `tick` handles acceptance timers itself. The other two have no data besides their timers.
        TimerKind::AcceptDeadline | TimerKind::Session | TimerKind::DestroyedMachine => {}
        // `retention` deletes finished jobs in ranges.
        TimerKind::Retention => {}
        TimerKind::GivenUpRun => super::given_up::expire(tx, subject)?,
        TimerKind::Request => table::request::delete(&mut tx.overlay, subject),
        TimerKind::Orphan => orphan::delete_orphan(tx, time, subject)?,
        TimerKind::JoinToken => master::delete_join_token(tx, time, subject),
        TimerKind::ApiToken => access::expire(tx, subject)?,
        TimerKind::Login => {
            tx.index.logins.delete(&mut tx.overlay, table::access::parse_id(subject)?)
        }
        TimerKind::Enrolment => {
            drop(enrolment::delete_enrolment(tx, table::access::parse_id(subject)?)?)
        }
        TimerKind::PackageChanges => super::packages::expire_changes(tx, subject)?,
        TimerKind::Freeze => super::freeze::expire(tx, subject)?,
        TimerKind::Reaction => super::automation::expire_history(tx, subject)?,
        TimerKind::Workflow => super::automation::workflow::expire(tx, subject)?,
        TimerKind::SlotTimeout => batch::expire_slot(tx, time, subject)?,
        TimerKind::SlotCooldown => batch::end_cooldown(tx, time, subject)?,
        TimerKind::DeferredStep => batch::run_deferred_step(tx, subject)?,
    }

    Ok(())
}

/// Marks up to `budget` minions as expired because they did not accept a job by its deadline.
/// Returns the number of minions marked.
///
/// `expires` is the time of the deadline's timer, and `subject` is the encoded jid. The timer is
/// deleted only when no late minion remains, so the next `Tick` command continues the work.
fn expire_late_minions(
    tx: &mut Transaction<'_>,
    expires: LogicalTime,
    subject: &[u8],
    budget: usize,
) -> Result<usize, StoreError> {
    let jid = table::job::parse_jid(subject)?;
    let Some(open) = tx.index.open.get(&jid) else {
        timeline::delete(&mut tx.overlay, TimerKind::AcceptDeadline, expires, subject);
        return Ok(0);
    };

    let not_accepted = &open.waiting | &open.queued;
    let late: Vec<u32> = not_accepted.iter().take(budget).collect();
    let expires_all = late.len() as u64 == not_accepted.len();
    for ordinal in &late {
        job::settle(tx, jid, Ordinal(*ordinal), Progress::Expired)?;
    }

    if expires_all {
        timeline::delete(&mut tx.overlay, TimerKind::AcceptDeadline, expires, subject);
    }

    job::close_if_done(tx, jid)?;
    Ok(late.len())
}

/// Returns the earliest time at which a timer in the replicated state is due, or `None` if there
/// are no timers.
///
/// Fails if the table of timers cannot be read.
pub(crate) fn next_due(read: &impl Read, index: &Index) -> Result<Option<LogicalTime>, StoreError> {
    let mut next: Option<LogicalTime> = None;
    for kind in TimerKind::ALL {
        for (time, _) in timeline::first(read, &index.horizons, kind, 1)? {
            let delay = expiry_delay(index, kind);

            // A timer without a delay holds a deadline, and any other one a timestamp.
            let time = if delay.is_zero() { time } else { index.clock.real_time(time) };
            let due = if kind == TimerKind::Retention {
                retention::deletion_time(time, delay)
            } else {
                time.plus(delay)
            };
            next = Some(next.map_or(due, |next| next.min(due)));
        }
    }
    Ok(next)
}
