//! The records of a schedule's runs, and an operator's commands on a schedule.
//!
//! The leader keeps a schedule's next due time in its memory, and moves it with the fenced step
//! that opens the run. The state machine knows no calendar and no time zone.

use super::{history, step, workflow};
use crate::command::CommandError;
use crate::error::StoreError;
use crate::index::{Index, OpenJob};
use crate::machine::{ApplyError, Transaction, job};
use crate::table::automation::AutomationRow;
use roaring::RoaringBitmap;
use saltern_model::automation::reaction::ReactionRecord;
use saltern_model::automation::schedule::Occurrences;
use saltern_model::automation::step::{Action, Decision};
use saltern_model::automation::{AutomationId, DefinitionKind};
use saltern_model::refusal::AutomationRefusal;
use saltern_wire::JobId;
use saltern_wire::event::{Cause, Cursor};
use std::collections::BTreeMap;

/// Carries out and records a decision about `occurrences` of the schedule in `row`. `position` is
/// the number of earlier decisions in the same log entry.
pub(super) fn decide(
    tx: &mut Transaction<'_>,
    row: &mut AutomationRow,
    decision: &Decision,
    occurrences: Occurrences,
    position: u32,
) -> Result<(), StoreError> {
    // No event causes a run, so its record gets an id from the log entry. A runner call finds the
    // record again by its cause.
    let id = Cursor { revision: tx.log_index, position };
    let rule = row.automation.definition.id.clone();
    let due_ms = Some(occurrences.due_ms);
    let cause = Cause { rule, event: id, due_ms, ..decision.cause.clone() };

    let actions = match decision.skipped {
        Some(reason) => {
            let skipped = row.automation.counts.skipped.entry(reason).or_default();
            *skipped = skipped.saturating_add(occurrences.count);
            Vec::new()
        }
        None => step::perform_all(tx, row, &cause, &decision.actions)?,
    };

    let record = ReactionRecord {
        rule: cause.rule,
        event: id,
        tag: String::new(),
        time: tx.time,
        skipped: decision.skipped,
        actions,
        occurrences: Some(occurrences),
    };
    history::put_record(tx, &record)?;
    row.last_run = Some(Box::new(record));
    Ok(())
}

/// Carries out an extra run on behalf of the operator `by`, also if the schedule is paused.
///
/// Fails with `NotFound` if there is no such schedule, with `Conflict` if its earlier runs have
/// reached `maxrunning`, and with `Limit` if the run may succeed later.
pub(super) fn run(
    tx: &mut Transaction<'_>,
    decision: &Decision,
    by: &str,
) -> Result<(), ApplyError> {
    let id = &decision.cause.rule;
    let mut row = schedule_row(tx, id)?;

    // Check `maxrunning` again. Another run may have been committed while the proposing master was
    // planning this one.
    if decision.actions.iter().any(|(_, action)| exceeds_max_running(tx.index, id, action)) {
        return Err(AutomationRefusal::ScheduleBusy { name: id.0.clone() }.into());
    }
    step::check_resources(tx, id, &[decision.actions.as_slice()])?;

    let occurrences = decision.occurrences.clone().unwrap_or_default();
    let occurrences = Occurrences { requested_by: Some(by.to_owned()), ..occurrences };
    decide(tx, &mut row, decision, occurrences, 0)?;

    // A step that is on its way has not counted this run against `maxrunning`.
    super::store_new_version(tx, row);
    Ok(())
}

/// Returns whether `action` would give the schedule `id` more runs than its `maxrunning`.
fn exceeds_max_running(index: &Index, id: &AutomationId, action: &Action) -> bool {
    let Some(runs_max) = max_running(index, id) else { return false };
    match action {
        Action::OpenJob { job, .. } => {
            let busy = minions_at_limit(index, id, runs_max);
            has_unfinished_batches(index, id, runs_max)
                || job.decode_unverified().is_ok_and(|job| !job.targets.is_disjoint(&busy))
        }
        Action::Runner(_) => runner_calls_of(index, id) >= u64::from(runs_max),
        Action::FinishRunner(_)
        | Action::FinishRead { .. }
        | Action::SendEvent { .. }
        | Action::Fail(_) => false,
    }
}

/// Returns the `maxrunning` of the automation `id`, or `None` unless it is a schedule.
fn max_running(index: &Index, id: &AutomationId) -> Option<u32> {
    let kind = &index.automations.rows.get(id)?.automation.definition.kind;
    let DefinitionKind::Schedule(schedule) = kind else { return None };
    Some(schedule.max_running)
}

/// Returns the number of runner calls in progress that the automation `id` has started. They
/// include its orchestrations.
pub(crate) fn runner_calls_of(index: &Index, id: &AutomationId) -> u64 {
    let own = index.automations.rows.values().filter(|row| {
        matches!(&row.automation.definition.kind, DefinitionKind::Runner(started)
            if started.cause.as_ref().is_some_and(|cause| cause.rule == *id))
    });
    let orchestrations = workflow::all(index).filter(|each| {
        each.parent.is_none() && each.starter.cause().is_some_and(|cause| cause.rule == *id)
    });
    (own.count() + orchestrations.count()) as u64
}

/// Returns the minions that have at least `jobs_max` unfinished jobs of the automation `id`.
pub(crate) fn minions_at_limit(index: &Index, id: &AutomationId, jobs_max: u32) -> RoaringBitmap {
    let mut counts: BTreeMap<u32, u32> = BTreeMap::new();
    for job in index.open.values().filter(|job| job.rule.as_ref() == Some(id)) {
        // No further minion starts a suspended job, so the job must not hold up its schedule.
        let mut unfinished = job.accepted.clone();
        if !index.is_suspended(job) {
            unfinished |= &job.waiting | &job.queued;
        }
        for minion in unfinished {
            *counts.entry(minion).or_default() += 1;
        }
    }

    let at_limit = counts.into_iter().filter(|(_, count)| *count >= jobs_max);
    at_limit.map(|(minion, _)| minion).collect()
}

/// Returns whether at least `jobs_max` batches of the automation `id` still have queued minions.
pub(crate) fn has_unfinished_batches(index: &Index, id: &AutomationId, jobs_max: u32) -> bool {
    let batches = index.open.values().filter(|job| {
        job.rule.as_ref() == Some(id)
            && job.batch.is_some()
            && !job.queued.is_empty()
            && !index.is_suspended(job)
    });
    batches.count() as u64 >= u64::from(jobs_max)
}

/// Returns the other open jobs of the schedule that has opened the job `jid`, or nothing if no
/// schedule has opened it.
pub(in crate::machine) fn other_runs(
    index: &Index,
    jid: JobId,
) -> impl Iterator<Item = (&JobId, &OpenJob)> {
    let owner = index.open.get(&jid).and_then(|job| job.rule.as_ref());

    // The count spares nearly every run a pass over all open jobs.
    let schedule = owner
        .filter(|id| max_running(index, id).is_some() && index.open_jobs_by_rule.held_by(id) > 1);
    schedule.into_iter().flat_map(move |id| {
        index
            .open
            .iter()
            .filter(move |(other, job)| **other != jid && job.rule.as_ref() == Some(id))
    })
}

/// Returns the number of slots that the job `jid` cannot use, because the other batches of its
/// schedule have taken them. Returns 0 unless the job is a batch of a schedule.
pub(in crate::machine) fn slots_of_other_runs(index: &Index, jid: JobId) -> u64 {
    let Some(job) = index.open.get(&jid).filter(|job| !job.queued.is_empty()) else { return 0 };
    let Some(own) = &job.batch else { return 0 };
    let mut others = other_runs(index, jid).peekable();
    if others.peek().is_none() {
        return 0;
    }

    let mut taken: u64 = 0;
    let mut targets = job.expected.clone();
    for (_, other) in others {
        let Some(batch) = &other.batch else { continue };

        // In a suspended batch, only the running minions take slots, because no other minion can
        // claim one.
        targets |= &other.accepted;
        taken += if index.is_suspended(other) {
            other.accepted.len()
        } else {
            targets |= &other.waiting;
            other.running() + batch.cooldowns.len() as u64
        };
    }

    // A run does not target the minions that are busy with other runs. If the batch size is a
    // percentage, the run thus has fewer slots than the schedule as a whole. The other runs use up
    // that difference first.
    let shared = own.policy.size.slot_count(targets.len());
    taken.saturating_sub(shared.saturating_sub(own.size))
}

/// Makes a schedule continue from the current time, whatever its next due time was.
///
/// Fails with `NotFound` if there is no such schedule.
pub(super) fn reset(tx: &mut Transaction<'_>, id: &AutomationId) -> Result<(), CommandError> {
    let row = schedule_row(tx, id)?;
    begin_again(tx, row);
    Ok(())
}

/// Makes every schedule continue from the current time.
pub(in crate::machine) fn reset_all(tx: &mut Transaction<'_>) {
    let schedules = tx.index.automations.rows.values().filter(|row| is_schedule(row));
    for row in schedules.cloned().collect::<Vec<_>>() {
        begin_again(tx, row);
    }
}

/// Lets the newly opened job `newest`, if it is a run of a schedule, replace the runs that a jump
/// of the clocks has suspended. They do not count against `maxrunning`, so a minion would get too
/// many after a correction. A batch is not replaced: see [`waits_for_earlier_batches`].
///
/// Fails only on a storage error.
pub(in crate::machine) fn supersede_suspended_runs(
    tx: &mut Transaction<'_>,
    newest: JobId,
) -> Result<(), StoreError> {
    let index = &*tx.index;
    let Some(id) = index.open.get(&newest).and_then(|new| new.rule.as_ref()) else { return Ok(()) };
    if index.clock.jump().is_none() || !index.automations.rows.get(id).is_some_and(is_schedule) {
        return Ok(());
    }

    let suspended = index.open.iter().filter(|(_, run)| {
        run.rule.as_ref() == Some(id) && run.batch.is_none() && index.is_suspended(run)
    });
    let suspended: Vec<JobId> = suspended.map(|(jid, _)| *jid).collect();
    job::supersede(tx, &suspended, newest)
}

/// Returns whether the job `jid` is a run of a schedule that already has `maxrunning` earlier
/// batches with minions left.
///
/// A schedule opens no such run, unless a jump of the clocks has suspended the earlier batches.
/// They continue when the clocks are corrected.
pub(in crate::machine) fn waits_for_earlier_batches(index: &Index, jid: JobId) -> bool {
    let Some(job) = index.open.get(&jid) else { return false };
    let Some(id) = &job.rule else { return false };
    let Some(batches_max) = max_running(index, id).map(u64::from) else { return false };

    // This spares nearly every run a pass over all open jobs.
    if u64::from(index.open_jobs_by_rule.held_by(id)) <= batches_max {
        return false;
    }

    let earlier = index.open.values().filter(|other| {
        other.rule == job.rule
            && other.opened < job.opened
            && other.batch.is_some()
            && !other.queued.is_empty()
            && !index.is_suspended(other)
    });
    earlier.count() as u64 >= batches_max
}

fn begin_again(tx: &mut Transaction<'_>, mut row: AutomationRow) {
    row.automation.began = Cursor::after_entry(tx.log_index);
    row.automation.cursor = row.automation.began;
    super::store_new_version(tx, row);
}

fn is_schedule(row: &AutomationRow) -> bool {
    matches!(row.automation.definition.kind, DefinitionKind::Schedule(_))
}

fn schedule_row(tx: &Transaction<'_>, id: &AutomationId) -> Result<AutomationRow, CommandError> {
    tx.index.automations.rows.get(id).filter(|row| is_schedule(row)).cloned().ok_or_else(|| {
        CommandError::Automation(AutomationRefusal::ScheduleNotFound {
            name: format!("{:.255}", id.0),
        })
    })
}
