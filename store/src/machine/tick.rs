//! The tick command, which handles everything that expires: deadlines for accepting jobs, job
//! results, pending and denied keys, request ids, orphaned returns and tokens.
//!
//! The leader proposes ticks, and nothing is expired except by a tick. The timers are rows in the
//! timeline table. Each tick handles a bounded number of them, and the rest are still due at the
//! next tick.

use super::{
    REQUEST_KEPT, Stop, Tx, access, audit, batch, enrolment, job, key, master, orphan, retention,
    scrub,
};
use crate::command::Reply;
use crate::error::StoreError;
use crate::index::Index;
use crate::table;
use crate::table::overlay::Read;
use crate::table::timeline::{self, Due};
use saltern_wire::job::Progress;
use saltern_wire::{JobId, LogicalTime, Ordinal};
use std::time::Duration;

/// The default maximum number of timers of one kind that a tick handles. This takes a few
/// milliseconds at most.
const DUE_PER_TICK_MAX: usize = 512;
/// The maximum number of expired request ids that one tick deletes. This keeps up with the deletion
/// of jobs, and is just as cheap.
const REQUESTS_PER_TICK_MAX: usize = 4096;
/// The maximum number of batch slot timeouts, and of slot cooldowns, that one tick handles. Each
/// costs a row or two and an effect.
const PLACES_PER_TICK_MAX: usize = 4096;
/// The number of minions after which a tick starts no further deferred step of a job. The last step
/// that it starts may take the total above this number.
const STEPPED_PER_TICK_MAX: usize = 4096;
/// The maximum number of minions that one tick marks as expired, across all jobs. Each costs a row
/// and an effect.
const EXPIRED_PER_TICK_MAX: usize = 4096;

/// Applies a tick: handles a bounded number of due timers of each kind, and then does periodic
/// maintenance.
///
/// Fails only on a storage error.
pub(super) fn tick(tx: &mut Tx<'_>) -> Result<Reply, Stop> {
    let mut expired_minions = 0;
    let mut deferred_minions = 0;
    for kind in Due::ALL {
        // Finished jobs are deleted in ranges instead of one timer at a time.
        if kind == Due::Retention {
            retention::forget(tx, kept(tx.index, kind))?;
            continue;
        }

        let Some(cutoff) = before(tx.time, kept(tx.index, kind)) else { continue };
        for (time, subject) in
            timeline::upto(&tx.over, &tx.over.horizons, kind, cutoff, due_max(kind))?
        {
            // A job's acceptance timer stays until all its late minions have been expired.
            if kind == Due::Acceptance {
                expired_minions += expire(
                    tx,
                    time,
                    &subject,
                    EXPIRED_PER_TICK_MAX.saturating_sub(expired_minions),
                )?;
                continue;
            }

            // Deferred steps of jobs share one budget of minions.
            if kind == Due::More {
                if deferred_minions >= STEPPED_PER_TICK_MAX {
                    break;
                }
                deferred_minions += batch::owing(tx, &subject)?;
            }

            timeline::delete(&mut tx.over, kind, time, &subject);
            finish(tx, kind, time, &subject)?;
        }
    }

    look_ahead(tx)?;
    audit::forget(tx)?;
    super::files::prune(tx)?;
    scrub::walk(tx)?;
    Ok(Reply::Done)
}

/// Records the time of the earliest timer of each kind, so that the next scan of the timeline can
/// start there. Adding an earlier timer later moves that starting point back.
fn look_ahead(tx: &mut Tx<'_>) -> Result<(), StoreError> {
    for kind in Due::ALL {
        let first = timeline::first(&tx.over, &tx.over.horizons, kind, 1)?;
        tx.over.horizons.found(
            kind,
            first.first().map_or(LogicalTime::from_unix_micros(u64::MAX - 1), |(time, _)| *time),
        );
    }
    Ok(())
}

/// Returns the maximum number of timers of this kind that one tick handles.
fn due_max(kind: Due) -> usize {
    match kind {
        Due::Request => REQUESTS_PER_TICK_MAX,
        Due::Turn | Due::Rest => PLACES_PER_TICK_MAX,
        Due::PendingKey
        | Due::DeniedKey
        | Due::Acceptance
        | Due::Retention
        | Due::Orphan
        | Due::Token
        | Due::More
        | Due::Access
        | Due::Enrolment
        | Due::Session => DUE_PER_TICK_MAX,
    }
}

/// Returns the delay between a timer's time in the timeline and the time at which it is due.
fn kept(index: &Index, kind: Due) -> Duration {
    let seconds = |seconds: u64| Duration::from_secs(seconds);
    match kind {
        Due::PendingKey | Due::DeniedKey => seconds(index.settings.pending_keys_seconds),
        Due::Acceptance
        | Due::Token
        | Due::Access
        | Due::Session
        | Due::Turn
        | Due::Rest
        | Due::More => Duration::ZERO,
        Due::Retention | Due::Orphan => seconds(index.settings.keep_jobs_seconds),
        Due::Enrolment => Duration::ZERO,
        Due::Request => REQUEST_KEPT,
    }
}

/// Returns `now` minus `duration`, or `None` if that would be before the Unix epoch.
pub(super) fn before(now: LogicalTime, duration: Duration) -> Option<LogicalTime> {
    let duration = u64::try_from(duration.as_micros()).ok()?;
    now.unix_micros().checked_sub(duration).map(LogicalTime::from_unix_micros)
}

/// Performs the action of one due timer, which the caller has already removed from the timeline.
fn finish(tx: &mut Tx<'_>, kind: Due, time: LogicalTime, subject: &[u8]) -> Result<(), StoreError> {
    match kind {
        Due::PendingKey => key::expire_pending(tx, subject),
        Due::DeniedKey => key::expire_denied(tx, subject)?,
        // `tick` handles acceptance timers itself. A signed-out session has no data besides its
        // timer.
        Due::Acceptance | Due::Session => {}
        // `retention` deletes finished jobs in ranges.
        Due::Retention => {}
        Due::Request => table::request::delete(&mut tx.over, subject),
        Due::Orphan => orphan::forget(tx, time, subject)?,
        Due::Token => master::forget_token(tx, time, subject),
        Due::Access => access::expire(tx, subject)?,
        Due::Enrolment => drop(enrolment::forget(tx, table::access::parse_id(subject)?)?),
        Due::Turn => batch::pass(tx, time, subject)?,
        Due::Rest => batch::rested(tx, time, subject)?,
        Due::More => batch::more(tx, subject)?,
    }

    Ok(())
}

/// Marks up to `budget` minions as expired because they did not accept a job by its deadline,
/// `expires`. Returns the number of minions marked.
///
/// `subject` is the jid, as stored in the timeline. The timer is deleted only when no late minion
/// remains, so the next tick continues the work.
fn expire(
    tx: &mut Tx<'_>,
    expires: LogicalTime,
    subject: &[u8],
    budget: usize,
) -> Result<usize, StoreError> {
    let jid = jid(subject)?;
    let Some(open) = tx.index.open.get(&jid) else {
        timeline::delete(&mut tx.over, Due::Acceptance, expires, subject);
        return Ok(0);
    };

    let not_accepted = &open.waiting | &open.held;
    let late: Vec<u32> = not_accepted.iter().take(budget).collect();
    let expires_all = late.len() as u64 == not_accepted.len();
    for ordinal in &late {
        job::settle(tx, jid, Ordinal(*ordinal), Progress::Expired)?;
    }

    if expires_all {
        timeline::delete(&mut tx.over, Due::Acceptance, expires, subject);
    }

    job::close_if_done(tx, jid)?;
    Ok(late.len())
}

/// Parses the subject of a timeline row as a jid. Fails if it is malformed.
pub(super) fn jid(subject: &[u8]) -> Result<JobId, StoreError> {
    table::job::parse_jid(subject)
}

/// Returns the earliest time at which a timer in the timeline is due, or `None` if there are no
/// timers.
///
/// Fails if the timeline cannot be read.
pub(crate) fn next_due(read: &impl Read, index: &Index) -> Result<Option<LogicalTime>, StoreError> {
    let mut next: Option<LogicalTime> = None;
    for kind in Due::ALL {
        for (time, _) in timeline::first(read, &index.horizons, kind, 1)? {
            let delay = kept(index, kind);
            let due =
                if kind == Due::Retention { retention::due(time, delay) } else { time.plus(delay) };
            next = Some(next.map_or(due, |next| next.min(due)));
        }
    }
    Ok(next)
}
