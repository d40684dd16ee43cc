//! Judges rules and schedules by the effect of their jobs on minions (ADR 132).
//!
//! A job counts as one failure of its rule or schedule, as soon as it does not succeed on some
//! minion. That does not wait for the job to close, because one offline minion can keep it open for
//! a long time. The job's row records the first failed minion, and the minions on which an operator
//! has retried the job.
//!
//! Counting a failure does not change the version of the automation's row. The leader's steps do
//! not depend on the counts, so a step that it has already proposed stays valid.

use crate::error::StoreError;
use crate::index::{Index, OpenJob};
use crate::machine::Transaction;
use crate::table::overlay::Read;
use crate::table::{automation, freeze, job};
use roaring::RoaringBitmap;
use saltern_model::automation::reaction::{
    ActionOutcome, ActionSource, JobEffect, JobFailure, ReactionRecord,
};
use saltern_model::automation::{DefinitionKind, LastError};
use saltern_model::batch::EndReason;
use saltern_model::reason::Reason;
use saltern_wire::freeze::Blocks;
use saltern_wire::job::{HostEffect, Progress};
use saltern_wire::state_call::RunMode;
use saltern_wire::{JobId, Ordinal};

/// Counts the open job `jid` as a failure of its rule or schedule, if `progress` makes the minion
/// `ordinal` the first on which the job has not succeeded. A job that was killed does not count,
/// and neither does a schedule's run that was kept from the minion on purpose.
///
/// Fails only on a storage error.
pub(in crate::machine) fn count_failure(
    tx: &mut Transaction<'_>,
    jid: JobId,
    ordinal: Ordinal,
    progress: Progress,
) -> Result<(), StoreError> {
    if progress.effect().failure().is_none() {
        return Ok(());
    }
    let is_disabled = false;
    record_failure(tx, jid, ordinal, progress, is_disabled)
}

/// Counts the open job `jid` as a failure of its rule or schedule, because the highstate is
/// disabled on the minion `ordinal`. Unlike a freeze, that has no end and is easily forgotten.
///
/// Fails only on a storage error.
pub(in crate::machine) fn count_disabled_highstate(
    tx: &mut Transaction<'_>,
    jid: JobId,
    ordinal: Ordinal,
) -> Result<(), StoreError> {
    let is_disabled = true;
    record_failure(tx, jid, ordinal, Progress::LeftOut, is_disabled)
}

/// Counts the open job `jid` as a failure of its rule, if a restore or a recovery is about to
/// cancel it for a minion that has not accepted it.
///
/// The job cannot be retried on that minion. The restored state may be out of date, so the minion
/// may in fact have run the job.
///
/// Fails only on a storage error.
pub(in crate::machine) fn count_cancellation(
    tx: &mut Transaction<'_>,
    jid: JobId,
) -> Result<(), StoreError> {
    let unstarted = tx.index.open.get(&jid).and_then(|open| (&open.queued | &open.waiting).min());
    let Some(minion) = unstarted else { return Ok(()) };
    let is_disabled = false;
    record_failure(tx, jid, Ordinal(minion), Progress::Cancelled, is_disabled)
}

/// Records that the open job `jid` has not succeeded on the minion `ordinal`, unless the job has
/// been counted already or does not count. `is_disabled` is whether the cause is a disabled
/// highstate.
fn record_failure(
    tx: &mut Transaction<'_>,
    jid: JobId,
    ordinal: Ordinal,
    progress: Progress,
    is_disabled: bool,
) -> Result<(), StoreError> {
    let Some(open) = tx.index.open.get(&jid) else { return Ok(()) };
    if open.is_counted_as_failed || open.status.end_reason == Some(EndReason::Killed) {
        return Ok(());
    }

    // A disabled highstate hides a freeze, because the minion checks it first.
    let is_excused = || {
        if is_disabled {
            [Blocks::AutomaticRuns, Blocks::AllRuns]
                .into_iter()
                .any(|blocks| freeze::minions(&tx.index.freezes, blocks).contains(ordinal.0))
        } else {
            is_kept_from(tx.index, open, ordinal, progress)
        }
    };

    // An orchestration judges the jobs of its steps itself, and reports to its rule when it ends.
    let row = open.rule.as_ref().and_then(|id| tx.index.automations.rows.get(id));
    let row = row.filter(|row| {
        let kind = &row.automation.definition.kind;

        // The next occurrence of a schedule repeats the work, but nothing repeats a reaction.
        matches!(kind, DefinitionKind::Rule(_) | DefinitionKind::Phases(_))
            || (matches!(kind, DefinitionKind::Schedule(_)) && !is_excused())
    });
    let Some(mut row) = row.cloned() else { return Ok(()) };
    let Some(minion) = tx.minion_id(ordinal) else { return Ok(()) };
    let failure = JobFailure { minion, progress };

    // Set the flag first, and write in a part of its own. If the job's row is corrupt, the caller
    // can then still record the minion's progress, and the count is not attempted again.
    if let Some(open) = tx.index.open.get_mut(&jid) {
        open.is_counted_as_failed = true;
    }
    let counted = tx.part(|tx| {
        let Some(mut job_row) = job::get(&tx.overlay, jid)? else { return Ok(()) };
        let cause = job::decode_job(jid, &job_row.job)?.cause;
        let event = cause.map(|cause| cause.triggering_event()).unwrap_or_default();

        job_row.first_failure = Some(failure.clone());
        job::replace(&mut tx.overlay, jid, &job_row);

        // Forget the minions of earlier failures that are no longer reported. This failure could
        // otherwise not be resolved until jobs had succeeded on those minions too.
        if !row.automation.last_error.as_ref().is_some_and(|error| error.is_current(tx.time)) {
            row.failing_minions.clear();
        }
        row.failing_minions.insert(ordinal.0);

        let reason = if is_disabled {
            Reason::HighstateDisabled { jid, minion: failure.minion }
        } else {
            Reason::JobFailed { jid, failure }
        };
        let error = LastError::new(tx.time, event, reason.into());
        row.automation.last_error = Some(LastError { job: Some(jid), ..error });
        row.automation.counts.failed += 1;
        automation::put(&mut tx.overlay, &mut tx.index.automations, row);
        Ok(())
    });
    counted.map(drop)
}

/// Returns whether the job `open` was kept from running on the minion `ordinal` on purpose.
///
/// That is so if the run was left out or cancelled. It is also so for any job that applies states
/// while a freeze blocks all runs on the host. Such a run is reported as failed instead of left
/// out, or it expires because the host is switched off for repair.
fn is_kept_from(index: &Index, open: &OpenJob, ordinal: Ordinal, progress: Progress) -> bool {
    let applies_states = open.state_call.as_ref().is_some_and(|call| call.mode == RunMode::Apply);
    matches!(progress, Progress::LeftOut | Progress::Cancelled)
        || (applies_states && freeze::minions(&index.freezes, Blocks::AllRuns).contains(ordinal.0))
}

/// Updates the `failing_minions` of a rule or schedule after its job `jid` has closed. `closed` is
/// the job's last entry in the index.
///
/// Removes the minions on which the job has succeeded since the automation's last failure, and
/// marks that failure as resolved if none remains. A job that has itself failed changes nothing.
///
/// Fails only on a storage error.
pub(in crate::machine) fn resolve_failures(
    tx: &mut Transaction<'_>,
    jid: JobId,
    closed: &OpenJob,
) -> Result<(), StoreError> {
    if closed.is_counted_as_failed {
        return Ok(());
    }
    let row = closed.rule.as_ref().and_then(|id| tx.index.automations.rows.get(id));
    let row = row.filter(|row| !row.failing_minions.is_disjoint(&closed.expected));
    let Some(mut row) = row.cloned() else { return Ok(()) };
    let Some(failed_at) = row.automation.last_error.as_ref().map(|error| error.time) else {
        return Ok(());
    };

    let resolved = tx.part(|tx| {
        // Only a success after the last failure counts. One slow minion can keep this job open
        // while later jobs fail on minions on which this one succeeded long ago.
        for number in &row.failing_minions & &closed.expected {
            let stored = job::progress(&tx.overlay, jid, Ordinal(number))?;
            if stored.is_some_and(|it| it.progress == Progress::Returned && it.since >= failed_at) {
                row.failing_minions.remove(number);
            }
        }

        if row.failing_minions.is_empty()
            && let Some(error) = &mut row.automation.last_error
            && error.job.is_some()
        {
            error.is_resolved = true;
        }
        automation::put(&mut tx.overlay, &mut tx.index.automations, row);
        Ok(())
    });
    resolved.map(drop)
}

/// Returns the outcome so far of the job `jid` of a rule or a schedule, or `None` if the job is not
/// stored.
///
/// Fails if the job's rows cannot be read.
pub(crate) fn of_job(read: &impl Read, jid: JobId) -> Result<Option<JobEffect>, StoreError> {
    let Some(row) = job::get(read, jid)? else { return Ok(None) };
    let end = job::get_end(read, jid)?;

    // A job that was counted as failed has succeeded after all if late returns say so. The
    // exception is an ordered job in which an operator gave up on a minion. Later jobs were then
    // allowed to start there, so they may have run in the wrong order.
    let is_overtaken = row.batch_policy.is_some_and(|policy| policy.ordered)
        && row.first_failure.as_ref().is_some_and(|first| first.progress == Progress::GivenUp);
    if !is_overtaken
        && end.as_ref().is_some_and(|end| has_succeeded(&row.expected, end.returned, &end.failed))
    {
        return Ok(Some(JobEffect::Succeeded));
    }
    Ok(Some(match row.first_failure {
        Some(failure) if !row.retried.is_empty() && minions_to_retry(read, jid)?.is_empty() => {
            JobEffect::Retried(failure)
        }
        Some(failure) => JobEffect::Failed(failure),
        None => match end {
            Some(end) if end.end_reason == Some(EndReason::Killed) => JobEffect::Withdrawn,
            Some(_) => JobEffect::Incomplete,
            None => JobEffect::Running,
        },
    }))
}

/// Returns the ordinals of the minions on which a retry may run the call `source` of `record`
/// again. Returns `None` if the call has never opened a job, in which case a retry may run it on
/// any minion.
///
/// Fails if the rows of a job cannot be read.
pub(crate) fn retry_targets(
    read: &impl Read,
    record: &ReactionRecord,
    source: &ActionSource,
) -> Result<Option<RoaringBitmap>, StoreError> {
    let mut targets: Option<RoaringBitmap> = None;
    for jid in jobs_of(record, source) {
        *targets.get_or_insert_default() |= minions_to_retry(read, jid)?;
    }
    Ok(targets)
}

/// Records that the job `retry` runs the call `source` of `record` again, so that no other retry
/// runs it on the same minions.
///
/// Fails if the rows of a job cannot be read.
pub(super) fn record_retry(
    tx: &mut Transaction<'_>,
    record: &ReactionRecord,
    source: &ActionSource,
    retry: JobId,
) -> Result<(), StoreError> {
    let Some(new) = job::get(&tx.overlay, retry)? else { return Ok(()) };
    for jid in jobs_of(record, source) {
        let retried = minions_to_retry(&tx.overlay, jid)? & &new.expected;
        if !retried.is_empty()
            && let Some(mut row) = job::get(&tx.overlay, jid)?
        {
            row.retried |= retried;
            job::replace(&mut tx.overlay, jid, &row);
        }
    }
    Ok(())
}

/// Returns the jobs that the call `source` of `record` has opened, including those of retries.
fn jobs_of(record: &ReactionRecord, source: &ActionSource) -> Vec<JobId> {
    let actions = record.actions.iter().filter(|action| action.source.is_same_call(source));
    let opened = actions.filter_map(|action| {
        if let ActionOutcome::Opened(jid) = &action.outcome { Some(*jid) } else { None }
    });
    opened.collect()
}

/// Returns the ordinals of the minions on which the job `jid` has failed, and was not retried.
fn minions_to_retry(read: &impl Read, jid: JobId) -> Result<RoaringBitmap, StoreError> {
    let row = job::get(read, jid)?.filter(|row| row.first_failure.is_some());
    let Some(row) = row else { return Ok(RoaringBitmap::new()) };

    let mut failed = RoaringBitmap::new();
    for (ordinal, stored) in job::progress_of(read, jid)? {
        if matches!(stored.progress.effect(), HostEffect::Failed(_)) {
            failed.insert(ordinal.0);
        }
    }
    Ok(failed - row.retried)
}

/// Returns whether all `expected` minions of a job have `returned`, and none has `failed`.
fn has_succeeded(expected: &RoaringBitmap, returned: u32, failed: &RoaringBitmap) -> bool {
    u64::from(returned) == expected.len() && failed.is_empty()
}
