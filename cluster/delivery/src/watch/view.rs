//! The complete view of one job: the returns so far and, for every other minion, its progress and
//! the reason why it has not returned.

use crate::presence::{MinionPresence, Presence};
use crate::target::unmatched_of_job;
use saltern_api_types::{
    ApiError, ApiErrorCode, JobOutcome, JobState, JobSummary, JobView, MissingMinion,
    Presence as Presentness, ReturnView,
};
use saltern_model::batch::EndReason;
use saltern_store::view::JobSummary as JobSummaryRecord;
use saltern_store::{StoreError, Tables};
use saltern_wire::agent::CLONED;
use saltern_wire::cast;
use saltern_wire::decoder::{MEMORY_PER_BYTE, memory_of};
use saltern_wire::job::{Outcome, OutcomeKind, Progress, ReturnRecord};
use saltern_wire::master::MasterList;
use saltern_wire::sensitive;
use saltern_wire::{JobId, LogicalTime, MasterId, MinionId, Ordinal};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::time::Duration;

/// An error while building the view of a job.
#[derive(Debug, thiserror::Error)]
pub enum ViewError {
    /// The tables cannot be read.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The job's returns are too large for one response.
    #[error(
        "the returns of job {jid} exceed the limit of {bytes_max} bytes for one response; read \
         them page by page from /v1/jobs/{jid}?after=0"
    )]
    Large {
        /// The job's id.
        jid: JobId,
        /// The size limit in bytes.
        bytes_max: usize,
    },
}

/// The total size of returns, in bytes, after which a page ends. A busy master produces such a page
/// in a fraction of a second.
const PAGE_BYTES: usize = 2 * 1024 * 1024;

/// The number of characters that remain of a shortened return. This is more than the web UI shows
/// of a return in a list.
const SHORTENED_CHARS: usize = 8 * 1024;

/// The choice of returns to include in the view of a job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Returns {
    /// All returns. Building the view fails if their total size exceeds this number of bytes.
    All(usize),
    /// One page of returns, from the minions whose numbers in the tables are higher than this one.
    After(Ordinal),
    /// All returns, with long ones truncated to the start of their text. The given minion's return
    /// is not truncated.
    Shortened(Option<MinionId>),
}

/// Builds the view of the job `jid` from this master's tables, with the returns chosen by
/// `selection`. Returns `None` if the job does not exist.
///
/// Fails with `Large` if the returns exceed the limit of [`Returns::All`], and with `Store` if the
/// tables cannot be read.
pub fn job_view(
    tables: &Tables,
    presence: &Presence,
    jid: JobId,
    selection: &Returns,
) -> Result<Option<JobView>, ViewError> {
    let Some(stored) = tables.job(&jid)? else { return Ok(None) };
    let failed = tables.failed_minions(&jid)?;
    let master_list = tables.decoded_master_list();

    // Read the progress before the returns. A minion that returns in between is then still found
    // among the returns.
    let progress = tables.progress(&jid)?;

    let (returns, next) =
        read_returns(tables, jid, &stored.job.function, selection, master_list.as_ref())?;

    // A minion is missing if it has no return, either here or on another page. `Returns::After`
    // selects only one page of returns.
    let mut minions = Vec::new();
    let mut missing_minions = Vec::new();
    let mut left_out = 0;
    for (_, minion, progress) in progress {
        let is_on_some_page = progress.has_return() && matches!(selection, Returns::After(_));
        if !is_on_some_page && !returns.contains_key(&minion) {
            missing_minions.push(missing(
                tables,
                presence,
                minion.clone(),
                progress,
                jid,
                stored.opened,
            ));
        } else if returns.get(&minion).map_or(progress, |view| view.state) == Progress::LeftOut {
            left_out += 1;
        }
        minions.push(minion);
    }

    // Explain the names in the job's target that matched no minion.
    let unmatched = unmatched_of_job(tables, &stored.job);
    let targeted = stored.expected.len() + stored.job.missed_planned_count() as u64;
    minions.sort();
    missing_minions.sort_by(|one, other| one.minion.cmp(&other.minion));

    let (summary, master_id) = summary(&JobSummaryRecord {
        jid,
        opened: stored.opened,
        targeted: cast::saturating::<u32>(targeted),
        returned: cast::saturating::<u32>(minions.len() - missing_minions.len() - left_out),
        failed,
        done: stored.done,
        batch: stored.batch,
        job: stored.job,
    });

    let master = master_name(master_id, master_list.as_ref());
    let coverage = Some(presence.coverage().into());
    Ok(Some(JobView {
        summary,
        master,
        minions,
        returns,
        missing: missing_minions,
        unmatched,
        next,
        coverage,
    }))
}

/// Reads the returns of `jid` that `selection` chooses. Also returns the ordinal (minion number)
/// after which the next page begins, if there may be one.
///
/// `All` reads every return, and fails above its size limit. `After` reads one page. `Shortened`
/// reads every return and truncates the long ones, except that of the minion that it names.
fn read_returns(
    tables: &Tables,
    jid: JobId,
    function: &str,
    selection: &Returns,
    master_list: Option<&MasterList>,
) -> Result<(BTreeMap<MinionId, ReturnView>, Option<Ordinal>), ViewError> {
    let mut returns = BTreeMap::new();
    let mut bytes = 0;
    let mut after = if let Returns::After(ordinal) = selection { Some(*ordinal) } else { None };

    // Read one return at a time, because each may be large.
    while let Some(record) = tables.returns_after(&jid, after, 1)?.pop() {
        after = Some(record.ordinal);
        let (minion, mut view) = return_view(record, function, master_list);

        // Measure the return as text, and truncate it if requested.
        let text = view.value.as_str().map_or_else(|| view.value.to_string().into(), Cow::Borrowed);
        bytes += text.len().max(memory_of(&view.value) / MEMORY_PER_BYTE);
        if matches!(selection, Returns::Shortened(except) if except.as_ref() != Some(&minion))
            && text.len() > SHORTENED_CHARS
        {
            view.value = text.chars().take(SHORTENED_CHARS).collect::<String>().into();
        }

        returns.insert(minion, view);
        match *selection {
            Returns::All(bytes_max) if bytes > bytes_max => {
                return Err(ViewError::Large { jid, bytes_max });
            }
            Returns::After(_) if bytes > PAGE_BYTES => return Ok((returns, after)),
            Returns::All(_) | Returns::After(_) | Returns::Shortened(_) => {}
        }
    }

    Ok((returns, None))
}

/// Builds the `NotFound` error for a job that was never opened or has been purged.
pub fn no_such_job(jid: JobId) -> ApiError {
    let message = format!(
        "job {jid} not found on this master; check the id with `saltern job list` (jobs are \
         deleted after keep_jobs_seconds)"
    );
    ApiError::new(ApiErrorCode::NotFound, message)
}

/// Builds the summary of a job for a list, and returns it with the id of the master at which the
/// job was submitted.
pub fn summary(record: &JobSummaryRecord) -> (JobSummary, MasterId) {
    let JobSummaryRecord { jid, job, opened, targeted, returned, failed, done, batch } = record;
    let mut summary = JobSummary {
        jid: *jid,
        function: job.function.clone(),
        arguments: job.arguments.clone(),
        keywords: job.keywords.clone(),
        target: job.target.clone(),
        user: job.user.clone(),
        opened: *opened,
        state: if done.is_some() { JobState::Done } else { JobState::Open },
        outcome: JobOutcome::default(),
        targeted: *targeted,
        returned: *returned,
        failed: cast::saturating::<u32>(failed.len()),
        batch: *batch,
        cause: job.cause.clone(),
        scheduled: job.scheduled.clone(),
        returners: job.returners.clone(),
        trace: job.trace.as_ref().map(ToString::to_string),
    };
    sensitive::mask(&mut summary.arguments, &mut summary.keywords);
    summary.update_outcome();
    (summary, job.master)
}

/// Returns a short explanation of why a minion has not returned, given its `progress` in the job
/// and its presence.
pub fn reason(progress: Progress, whereabouts: &MinionPresence) -> String {
    // Describes a problem with the minion's connection, if there is one.
    let problem = || match (whereabouts.presence, whereabouts.since) {
        (Presentness::Connected, _) => whereabouts.trouble.clone(),
        (Presentness::Unknown, _) => Some("its master is unreachable".to_owned()),
        (Presentness::Disconnected, Some(since)) => {
            Some(format!("disconnected since {}", since.to_the_second()))
        }
        (Presentness::Disconnected, None) => {
            Some("disconnected: not seen since this master started".to_owned())
        }
    };

    match progress {
        Progress::Waiting => problem().unwrap_or_else(|| "not delivered yet".into()),
        Progress::Accepted => match problem() {
            None => "delivered, still running".into(),
            Some(problem) => format!("delivered, {problem}"),
        },
        Progress::Expired => match problem() {
            None => "expired".into(),
            Some(problem) => format!("expired, {problem}"),
        },
        Progress::Unreachable => "key not accepted".into(),
        Progress::GivenUp => "given up by an operator".into(),
        Progress::Held => "waiting for a slot".into(),
        Progress::Superseded => "superseded by a newer job".into(),
        Progress::LeftOut => "left out".into(),
        Progress::Skipped => "skipped: failhard".into(),
        Progress::Killed => "killed before the minion accepted the job".into(),
        Progress::Cancelled => "cancelled: the cluster was restored or recovered while the job \
                                was open"
            .into(),
        Progress::Returned | Progress::Failed | Progress::Interrupted => "returned".into(),
    }
}

/// Converts a stored return of `function` into its minion and its API representation.
pub fn return_view(
    record: ReturnRecord,
    function: &str,
    master_list: Option<&MasterList>,
) -> (MinionId, ReturnView) {
    let is_left_out = record.outcome.is_left_out(function);
    let Outcome { kind, success, retcode, value, duration_ms } = record.outcome;
    let state = match kind {
        OutcomeKind::Finished if is_left_out => Progress::LeftOut,
        OutcomeKind::Interrupted => Progress::Interrupted,
        OutcomeKind::Finished | OutcomeKind::OutputDropped if success => Progress::Returned,
        OutcomeKind::Finished | OutcomeKind::OutputDropped | OutcomeKind::Refused => {
            Progress::Failed
        }
    };

    let view = ReturnView {
        value,
        retcode,
        success,
        state,
        master: master_name(record.via, master_list),
        duration_ms,
        output_dropped: kind == OutcomeKind::OutputDropped,
    };
    (record.minion, view)
}

/// Builds the API entry for a minion that has not returned for the job `jid`, with the reason.
/// `opened` is the time at which the job was opened.
pub fn missing(
    tables: &Tables,
    presence: &Presence,
    minion: MinionId,
    progress: Progress,
    jid: JobId,
    opened: LogicalTime,
) -> MissingMinion {
    // A minion that was reinstalled after the job opened has no record of whether it ran the job.
    if progress == Progress::Unreachable
        && let Ok(Some(facts)) = tables.facts(&minion)
        && facts.enrolled > opened
    {
        return MissingMinion::new(minion, progress, "reinstalled: unknown whether the job ran");
    }

    // The job of a scheduled run also gives way to later runs of a minion that still has its key.
    if progress == Progress::Unreachable
        && matches!(tables.facts(&minion), Ok(Some(_)))
        && let Ok(Some(job)) = tables.decoded_job(&jid)
        && job.scheduled.is_some()
    {
        return MissingMinion::new(minion, progress, "the result of this run never arrived");
    }

    // A minion is marked as cloned if several machines use its identity. Report it as disconnected.
    let depends_on_presence =
        matches!(progress, Progress::Waiting | Progress::Accepted | Progress::Expired);
    if depends_on_presence && tables.cloned_since(&minion).is_some() {
        let missing = MissingMinion::new(minion, progress, format!("disconnected, {CLONED}"));
        return MissingMinion { presence: Some(Presentness::Disconnected), ..missing };
    }

    // If the minion reports what it is doing for this job, that activity is the reason.
    let whereabouts = presence.where_is(&minion);
    let now = tables.time();
    let back_by = reboot_deadline(progress, &whereabouts, jid, now);
    let reboot_remaining_ms = back_by.map(|time| cast::millis(time.since(now)));
    let activity = match back_by {
        Some(time) => Some(format!("rebooting, expected back by {}", time.to_the_second())),
        None => activity(progress, &whereabouts, jid),
    };
    let is_unstarted = matches!(progress, Progress::Waiting | Progress::Held);
    let ignored = whereabouts.ignore_cause(jid);
    let ignored = ignored.filter(|_| matches!(progress, Progress::Waiting | Progress::Expired));
    let was_skipped_for = |cause: EndReason| {
        progress == Progress::Skipped && tables.end_reason(&jid).is_ok_and(|end| end == Some(cause))
    };
    let reason = match (&activity, ignored) {
        (Some(activity), _) => format!("delivered, still {activity}"),
        (None, Some(cause)) if progress == Progress::Waiting && !cause.is_final() => {
            format!("ignored, because {}; it can still start at a later offer", cause.text())
        }
        (None, Some(cause)) => format!("ignored, because {}", cause.text()),
        (None, None) if is_unstarted && tables.is_suspended(&jid) => {
            "suspended: the masters' clocks have jumped".into()
        }
        (None, None) if progress == Progress::Held && tables.is_held_by_pause(&jid) => {
            "held: the job's rule is paused".into()
        }
        (None, None) if was_skipped_for(EndReason::Unordered) => {
            "skipped: the job's rule is no longer ordered".into()
        }
        (None, None) if was_skipped_for(EndReason::Frozen) => {
            "skipped: the environment was frozen or rolled back".into()
        }
        (None, None) => reason(progress, &whereabouts),
    };
    let presence =
        (depends_on_presence || progress == Progress::Held).then_some(whereabouts.presence);
    MissingMinion { minion, state: progress, reason, presence, activity, reboot_remaining_ms }
}

/// Describes how far a minion has come with the job `jid`.
///
/// Returns `None` unless the minion has accepted the job, is connected, and either reports its
/// progress or reports no trouble.
fn activity(progress: Progress, whereabouts: &MinionPresence, jid: JobId) -> Option<String> {
    if progress != Progress::Accepted || whereabouts.presence != Presentness::Connected {
        return None;
    }

    match &whereabouts.progress {
        Some((running, state)) if *running == jid => Some(format!("running, at {state}")),
        Some((other, _)) if whereabouts.trouble.is_none() => {
            Some(format!("running, while job {other} holds the lock for state runs"))
        }
        Some(_) | None => whereabouts.trouble.is_none().then(|| "running".to_owned()),
    }
}

/// Returns the time by which a minion that reboots for the job `jid` should be back.
///
/// Returns `None` if the minion has announced no such reboot, or is overdue at `now`.
fn reboot_deadline(
    progress: Progress,
    whereabouts: &MinionPresence,
    jid: JobId,
    now: LogicalTime,
) -> Option<LogicalTime> {
    let (job, timeout_ms) = whereabouts.reboot?;
    let departed = match whereabouts.presence {
        // The time of the log can lag behind that of a departure.
        Presentness::Disconnected => whereabouts.since?.min(now),
        Presentness::Connected | Presentness::Unknown => now,
    };

    let deadline = departed.plus(Duration::from_millis(timeout_ms));
    (progress == Progress::Accepted && job == jid && now < deadline).then_some(deadline)
}

/// Returns the name of the master `id`, or `master-<id>` if the master list no longer contains it.
pub fn master_name(id: MasterId, master_list: Option<&MasterList>) -> String {
    let record = master_list.and_then(|master_list| master_list.master(id));
    record.map_or_else(|| format!("master-{id}"), |master| master.name.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks the text that explains a missing return, for combinations of the minion's progress in
    /// the job, its connection state, and the time since which it has been in that state.
    #[test]
    fn every_missing_minion_has_a_reason() {
        use Presentness::{Connected, Disconnected, Unknown};

        let since = LogicalTime::from_unix_micros(1_795_392_390_290_128);
        for (progress, presence, since, expected_reason) in [
            (Progress::Waiting, Connected, None, "not delivered yet"),
            (
                Progress::Waiting,
                Disconnected,
                Some(since),
                "disconnected since 2026-11-23T00:06:30Z",
            ),
            (
                Progress::Waiting,
                Disconnected,
                None,
                "disconnected: not seen since this master started",
            ),
            (Progress::Waiting, Unknown, None, "its master is unreachable"),
            (Progress::Accepted, Connected, None, "delivered, still running"),
            (Progress::Accepted, Unknown, Some(since), "delivered, its master is unreachable"),
            (Progress::Expired, Connected, None, "expired"),
            (
                Progress::Expired,
                Disconnected,
                Some(since),
                "expired, disconnected since 2026-11-23T00:06:30Z",
            ),
            (Progress::Unreachable, Connected, None, "key not accepted"),
            (Progress::Held, Disconnected, Some(since), "waiting for a slot"),
            (Progress::Skipped, Connected, None, "skipped: failhard"),
        ] {
            let whereabouts = MinionPresence {
                presence,
                master: None,
                since,
                version: None,
                round_trip_us: None,
                trouble: None,
                fanout_error: None,
                transport: None,
                problems: saltern_wire::agent::MinionProblems::default(),
                congestion_refusal: None,
                progress: None,
                reboot: None,
                ignored: Vec::new(),
            };
            assert_eq!(reason(progress, &whereabouts), expected_reason);
        }
    }
}
