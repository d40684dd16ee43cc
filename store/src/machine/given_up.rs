//! Keeps track of the runs that may still be going on after an operator has given up on them.
//!
//! Such a run keeps its job and its revisions, although the job may close. It is forgotten when the
//! minion returns or can no longer return, and otherwise after `keep_jobs_seconds`.
//!
//! The state run of a stock minion has no such limit. Its requests name no job, so they would be
//! answered from other revisions instead of failing. For the same reason, no other state run can be
//! claimed for that minion in the meantime (ADR 133).
//!
//! **Invariant.** Each run in `Index::given_up` has exactly one timer, from which it is loaded.

use super::Transaction;
use super::gateway::is_stock;
use crate::error::StoreError;
use crate::index::{GivenUpRun, Index};
use crate::table::job;
use crate::table::overlay::Read;
use crate::table::timeline::{self, TimerKind};
use saltern_wire::stock::is_state_run;
use saltern_wire::{JobId, Ordinal};
use std::collections::BTreeSet;

/// Remembers that the minion `ordinal` may be running the open job `jid`. Call it before the minion
/// is settled. Does nothing for a stock minion that has not been sent the job.
///
/// Fails if the rows of the job cannot be read.
pub(super) fn remember(
    tx: &mut Transaction<'_>,
    jid: JobId,
    ordinal: Ordinal,
) -> Result<(), StoreError> {
    let has_accepted =
        tx.index.open.get(&jid).is_some_and(|open| open.accepted.contains(ordinal.0));
    if !has_accepted && is_stock(tx.index, ordinal) {
        return Ok(());
    }

    let Some(row) = job::get(&tx.overlay, jid)? else { return Ok(()) };
    let started = job::progress(&tx.overlay, jid, ordinal)?.map_or(row.opened, |row| row.since);
    let run = GivenUpRun::new(&job::decode_job(jid, &row.job)?, started, tx.time);
    put(tx, jid, ordinal, run);
    Ok(())
}

/// Stores `run` with its timer.
fn put(tx: &mut Transaction<'_>, jid: JobId, ordinal: Ordinal, run: GivenUpRun) {
    let subject = job::given_up_subject(jid, ordinal, run.started);
    timeline::put(&mut tx.overlay, TimerKind::GivenUpRun, run.kept_since, &subject);
    tx.index.given_up.entry(ordinal).or_default().insert(jid, run);
}

/// Forgets the run of the job `jid` on the minion `ordinal`, and returns it if there was one.
pub(super) fn forget(tx: &mut Transaction<'_>, jid: JobId, ordinal: Ordinal) -> Option<GivenUpRun> {
    let runs = tx.index.given_up.get_mut(&ordinal)?;
    let run = runs.remove(&jid)?;
    if runs.is_empty() {
        tx.index.given_up.remove(&ordinal);
    }

    let subject = job::given_up_subject(jid, ordinal, run.started);
    timeline::delete(&mut tx.overlay, TimerKind::GivenUpRun, run.kept_since, &subject);
    Some(run)
}

/// Forgets all runs of the minion `ordinal`, which can no longer return.
pub(super) fn forget_minion(tx: &mut Transaction<'_>, ordinal: Ordinal) {
    let runs = tx.index.given_up.get(&ordinal).into_iter();
    let jids: Vec<JobId> = runs.flat_map(|runs| runs.keys().copied()).collect();
    for jid in jids {
        forget(tx, jid, ordinal);
    }
}

/// Forgets the run whose timer is due, or starts another period for a stock minion's state run.
///
/// Fails if `subject` is malformed.
pub(super) fn expire(tx: &mut Transaction<'_>, subject: &[u8]) -> Result<(), StoreError> {
    let (jid, ordinal, _) = job::parse_given_up_subject(subject)?;
    if let Some(run) = forget(tx, jid, ordinal)
        && run.is_state_run
        && is_stock(tx.index, ordinal)
    {
        let run = GivenUpRun { kept_since: tx.time, ..run };
        put(tx, jid, ordinal, run);
    }
    Ok(())
}

/// Removes the jobs that still have a run from `due`, the jobs whose retention period is over, and
/// starts another period for them.
pub(super) fn retain_jobs(tx: &mut Transaction<'_>, due: Vec<JobId>) -> Vec<JobId> {
    let runs = tx.index.given_up.values();
    let needed: BTreeSet<JobId> = runs.flat_map(|runs| runs.keys().copied()).collect();

    let (retained, expired): (Vec<_>, Vec<_>) =
        due.into_iter().partition(|jid| needed.contains(jid));
    for jid in retained {
        timeline::put(&mut tx.overlay, TimerKind::Retention, tx.time, &jid.to_bytes());
    }
    expired
}

/// Returns the given-up state run that prevents a claim of the job `jid` for the stock minion
/// `ordinal`. Returns `None` unless `jid` is a state run. The progress of `jid` is not considered.
///
/// Fails if the job's row cannot be read.
pub(crate) fn blocking_run(
    read: &impl Read,
    index: &Index,
    jid: JobId,
    ordinal: Ordinal,
) -> Result<Option<JobId>, StoreError> {
    let mut runs = index.given_up.get(&ordinal).into_iter().flatten();
    let Some((earlier, _)) = runs.find(|(_, run)| run.is_state_run) else { return Ok(None) };
    if !is_stock(index, ordinal) {
        return Ok(None);
    }

    let Some(row) = job::get(read, jid)? else { return Ok(None) };
    Ok(is_state_run(&job::decode_job(jid, &row.job)?.function).then_some(*earlier))
}
