//! Opens one job for each run that a minion reports of its own schedules (ADR 79).
//!
//! A minion repeats a report until a master responds, so the same report can reach the log several
//! times and through different masters. The minion numbers its reports and sends one at a time. The
//! state machine skips a report whose number is not above the highest so far. The reports of a
//! stock minion have no numbers, so its latest runs are remembered instead.
//!
//! **Invariants.** The job targets only the reporting minion, and is accepted from the start. It is
//! therefore never offered, and has no `new` event, as in Salt.

use super::{ApplyError, Transaction, files, job};
use crate::command::{Effect, Reply};
use crate::index::Index;
use crate::table::job::{ProgressRow, put_progress};
use crate::table::scheduled_runs::{self, ReporterRow};
use saltern_model::refusal::JobRefusal;
use saltern_wire::crypto::Signed;
use saltern_wire::fetch::Revisions;
use saltern_wire::job::{Job, Progress};
use saltern_wire::run_report::{RunVerdict, UNNUMBERED};
use saltern_wire::testing::planted::{self, Planted};
use saltern_wire::{JobId, LogicalTime, Ordinal};
use std::time::Duration;

/// The maximum number of open jobs for the scheduled runs of one minion.
const OPEN_PER_MINION_MAX: usize = 16;

/// The age at which a minion's oldest open job gives way to a new run, if the minion has no other
/// room. Its result may have been lost with a disk, and would otherwise block that room for ever.
const GIVE_WAY_AFTER: Duration = Duration::from_secs(3600);

/// The number of runs that are remembered for a stock minion. Salt gives up on the copy of a return
/// after half a minute, so this is enough for two runs a second.
const UNNUMBERED_RUNS_MAX: usize = 64;

/// Returns the response to the report `number` about `run`, or `None` if the report is new. `row`
/// is the minion's latest report.
pub(crate) fn verdict(row: &ReporterRow, number: u64, run: JobId) -> Option<RunVerdict> {
    if number == UNNUMBERED {
        let known = row.unnumbered.iter().find(|(known, _)| *known == run);
        known.map(|(_, jid)| RunVerdict::Opened(*jid))
    } else if row.run == run {
        Some(RunVerdict::Opened(row.jid))
    } else {
        (number <= row.number).then_some(RunVerdict::NumberUsed { last_number: row.number })
    }
}

/// Returns whether a job may be opened for another run of the minion whose latest report is `row`.
/// Scheduled runs leave half of `open_jobs_max` to operators and rules.
pub(crate) fn has_room(index: &Index, row: Option<&ReporterRow>, now: LogicalTime) -> bool {
    (open_jobs(index, row).count() < OPEN_PER_MINION_MAX
        || job_to_give_up(index, row, now).is_some())
        && index.open.len() < index.settings.open_jobs_max.div_ceil(2) as usize
}

/// Returns the job that has to give way to another run of the minion whose latest report is `row`.
fn job_to_give_up(index: &Index, row: Option<&ReporterRow>, now: LogicalTime) -> Option<JobId> {
    let oldest = open_jobs(index, row).next()?;
    let is_full = open_jobs(index, row).count() >= OPEN_PER_MINION_MAX;
    (is_full && now.since(index.open.get(&oldest)?.opened) >= GIVE_WAY_AFTER).then_some(oldest)
}

fn open_jobs(index: &Index, row: Option<&ReporterRow>) -> impl Iterator<Item = JobId> {
    let jobs = row.into_iter().flat_map(|row| row.open.iter().copied());
    jobs.filter(move |jid| index.open.contains_key(jid))
}

/// Returns whether a run at the `pinned` revisions renders like one at the current revisions,
/// and is as new.
fn is_current(index: &Index, pinned: &Revisions) -> bool {
    // Other log entries may have come since the revisions were chosen.
    let mut current = files::current_revisions(index);
    if let (Some(ages), Some(pinned)) = (&mut current.ages, &pinned.ages) {
        ages.chosen_after = pinned.chosen_after;
    }

    pinned.files == current.files
        && pinned.pillar == current.pillar
        && pinned.nodegroups == current.nodegroups
        && pinned.options == current.options
        && pinned.ages == current.ages
}

/// Opens `signed` as the job of the run that `minion` knows as `run`, unless the report with this
/// `number` has been applied before. The job counts as accepted `age_ms` milliseconds ago.
///
/// Fails if the minion is not accepted, if the job is invalid or pins outdated revisions, or if too
/// many jobs are open.
pub(super) fn apply(
    tx: &mut Transaction<'_>,
    minion: Ordinal,
    number: u64,
    run: JobId,
    signed: &Signed<Job>,
    age_ms: u64,
) -> Result<Reply, ApplyError> {
    let previous = scheduled_runs::get(&tx.overlay, minion)?;
    let is_repeated = previous.as_ref().is_some_and(|row| verdict(row, number, run).is_some());
    if is_repeated && !planted::is(Planted::RunNumberNotChecked) {
        return Ok(Reply::Done);
    }

    let job = job::validate_job(tx, signed)?;
    if job.scheduled.is_none() || !job.targets.iter().eq([minion.0]) {
        return Err(JobRefusal::ScheduledRunForOthers.into());
    }
    if !has_room(tx.index, previous.as_ref(), tx.time) {
        return Err(JobRefusal::NoRoomForScheduledRun.into());
    }

    // A state run must get every push that was acknowledged before it was due, even if the master
    // that signed its job was behind. That master has caught up once it learns of this refusal.
    if job.revisions.as_ref().is_some_and(|pinned| !is_current(tx.index, pinned)) {
        return Err(JobRefusal::ScheduledRunOutdated.into());
    }

    let jid = job.jid;
    job::open(tx, signed, None, None)?;
    tx.effects.retain(|effect| !matches!(effect, Effect::JobOpened { .. }));
    job::accept(tx, &[(jid, minion)])?;

    // The host's health orders its runs by this time.
    if age_ms > 0 {
        let micros = tx.time.unix_micros().saturating_sub(age_ms.saturating_mul(1000));
        let since = LogicalTime::from_unix_micros(micros);
        let row = ProgressRow { progress: Progress::Accepted, since };
        put_progress(&mut tx.overlay, jid, minion, row);
    }

    // A late return of that job is still recorded.
    if let Some(oldest) = job_to_give_up(tx.index, previous.as_ref(), tx.time) {
        job::settle(tx, oldest, minion, Progress::Unreachable)?;
        job::close_if_done(tx, oldest)?;
    }

    let open = open_jobs(tx.index, previous.as_ref()).chain([jid]).collect();
    let mut row = ReporterRow { number, run, jid, open, unnumbered: Vec::new() };
    if number == UNNUMBERED {
        // The host may go back to its native minion, whose numbers must then continue.
        row.number = previous.as_ref().map_or(0, |previous| previous.number);
        row.unnumbered = previous.map(|previous| previous.unnumbered).unwrap_or_default();
        row.unnumbered.push((run, jid));
        row.unnumbered.drain(..row.unnumbered.len().saturating_sub(UNNUMBERED_RUNS_MAX));
    }
    scheduled_runs::put(&mut tx.overlay, minion, &row);
    Ok(Reply::Done)
}
