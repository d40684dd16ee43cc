//! One job, whole: the returns so far and, for every other minion, its progress and why it has not
//! answered.

use crate::presence::{Presence, Whereabouts};
use crate::target::explain_unmatched;
use saltern_store::view::JobSummary as JobSummaryRecord;
use saltern_store::{StoreError, Tables};
use saltern_wire::api::{
    JobState, JobSummary, JobView, Missing, Presence as Presentness, ReturnView,
};
use saltern_wire::cast;
use saltern_wire::job::{Outcome, OutcomeKind, Progress, ReturnRecord};
use saltern_wire::key::CLONED;
use saltern_wire::master::MasterList;
use saltern_wire::{JobId, LogicalTime, MasterId, MinionId, Ordinal};
use std::borrow::Cow;
use std::collections::BTreeMap;

/// Why a job is not shown whole.
#[derive(Debug, thiserror::Error)]
pub enum ViewError {
    /// The tables cannot be read.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// Its returns are too long for one answer.
    #[error(
        "the returns of {jid} are longer than {bytes_max} bytes together: read them in pages, \
         from /v1/jobs/{jid}?after=0"
    )]
    Large {
        /// Which job.
        jid: JobId,
        /// The limit.
        bytes_max: usize,
    },
}

/// Bytes of returns after which a page ends: a fraction of a second of a busy master.
const PAGE_BYTES: usize = 2 * 1024 * 1024;

/// Characters that are kept of a shortened return: more than the web page shows of one in a list.
const SHORTENED_CHARS: usize = 8 * 1024;

/// Which returns a view of a job holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Returns {
    /// All; it is an error if they have more bytes than this together.
    All(usize),
    /// One page, of the minions with higher numbers than this.
    After(Ordinal),
    /// All, with long ones cut to the beginning of their text, except that of this minion.
    Shortened(Option<MinionId>),
}

/// The job `jid` as the truth has it here; `None` if it has none.
pub fn job_view(
    state: &Tables,
    presence: &Presence,
    jid: JobId,
    wanted: &Returns,
) -> Result<Option<JobView>, ViewError> {
    let Some(held) = state.job(&jid)? else { return Ok(None) };
    let master_list = master_list_of(state);

    // Before the returns: a minion that answers in between is then found in both, never in neither.
    let progress = state.progress(&jid)?;

    let (returns, next) = read_returns(state, jid, wanted, master_list.as_ref())?;
    let mut minions = Vec::new();
    let mut absent = Vec::new();
    for (_, minion, progress) in progress {
        let has_returned =
            matches!(progress, Progress::Returned | Progress::Failed | Progress::Interrupted);
        let is_on_some_page = has_returned && matches!(wanted, Returns::After(_));
        if !is_on_some_page && !returns.contains_key(&minion) {
            absent.push(missing(state, presence, minion.clone(), progress, jid, held.opened));
        }
        minions.push(minion);
    }

    let unmatched = explain_unmatched(state, &held.job.unmatched);
    minions.sort();
    absent.sort_by(|one, other| one.minion.cmp(&other.minion));

    let summary = summary(&JobSummaryRecord {
        jid,
        opened: held.opened,
        targeted: cast::saturating::<u32>(held.expected.len()),
        returned: cast::saturating::<u32>(minions.len() - absent.len()),
        done: held.done,
        batch: held.batch,
        job: held.job,
    });

    let master = master_name(summary.1, master_list.as_ref());
    let coverage = Some(presence.coverage().into());
    Ok(Some(JobView {
        summary: summary.0,
        master,
        minions,
        returns,
        missing: absent,
        unmatched,
        next,
        coverage,
    }))
}

/// The returns that are wanted, and where the next page begins if there may be one.
fn read_returns(
    state: &Tables,
    jid: JobId,
    wanted: &Returns,
    master_list: Option<&MasterList>,
) -> Result<(BTreeMap<MinionId, ReturnView>, Option<Ordinal>), ViewError> {
    let mut returns = BTreeMap::new();
    let mut bytes = 0;
    let mut after = if let Returns::After(ordinal) = wanted { Some(*ordinal) } else { None };
    while let Some(record) = state.returns_after(&jid, after, 1)?.pop() {
        after = Some(record.ordinal);
        let mut view = return_view(&record, master_list);
        let text = record
            .outcome
            .value
            .as_str()
            .map_or_else(|| view.value.to_string().into(), Cow::Borrowed);
        bytes += text.len();
        if matches!(wanted, Returns::Shortened(except) if except.as_ref() != Some(&record.minion))
            && text.len() > SHORTENED_CHARS
        {
            view.value = text.chars().take(SHORTENED_CHARS).collect::<String>().into();
        }

        returns.insert(record.minion, view);
        match *wanted {
            Returns::All(bytes_max) if bytes > bytes_max => {
                return Err(ViewError::Large { jid, bytes_max });
            }
            Returns::After(_) if bytes > PAGE_BYTES => return Ok((returns, after)),
            Returns::All(_) | Returns::After(_) | Returns::Shortened(_) => {}
        }
    }

    Ok((returns, None))
}

/// One job of a list, and the master that accepted it.
pub fn summary(record: &JobSummaryRecord) -> (JobSummary, MasterId) {
    let JobSummaryRecord { jid, job, opened, targeted, returned, done, batch } = record;
    let summary = JobSummary {
        jid: *jid,
        function: job.function.clone(),
        arguments: job.arguments.clone(),
        keywords: job.keywords.clone(),
        target: job.target.clone(),
        user: job.user.clone(),
        opened: *opened,
        state: if done.is_some() { JobState::Done } else { JobState::Open },
        targeted: *targeted,
        returned: *returned,
        batch: *batch,
    };
    (summary, job.master)
}

/// The master list in place, opened; `None` before the cluster was bootstrapped.
pub fn master_list_of(state: &Tables) -> Option<MasterList> {
    state.master_list().and_then(|signed| signed.peek().ok())
}

/// Why a minion that stands at `progress` has not answered, in a sentence.
pub fn reason(progress: Progress, whereabouts: &Whereabouts) -> String {
    let away = || match (whereabouts.presence, whereabouts.since) {
        (Presentness::Connected, _) => whereabouts.trouble.clone(),
        (Presentness::Unknown, _) => Some("its master is unreachable".to_owned()),
        (Presentness::Disconnected, Some(since)) => Some(format!("disconnected since {since}")),
        (Presentness::Disconnected, None) => {
            Some("disconnected: not seen since this master started".to_owned())
        }
    };

    match progress {
        Progress::Waiting => away().unwrap_or_else(|| "not delivered yet".into()),
        Progress::Accepted => match away() {
            None => "delivered, still running".into(),
            Some(away) => format!("delivered, {away}"),
        },
        Progress::Expired => match away() {
            None => "expired".into(),
            Some(away) => format!("expired, {away}"),
        },
        Progress::Unreachable => "key not accepted".into(),
        Progress::Held => "its turn has not come".into(),
        Progress::Superseded => "superseded by a newer deployment".into(),
        Progress::Skipped => "skipped: failhard".into(),
        Progress::Killed => "killed before it had accepted it".into(),
        Progress::Cancelled => "cancelled: the cluster was restored or recovered meanwhile".into(),
        Progress::Returned | Progress::Failed | Progress::Interrupted => "returned".into(),
    }
}

/// A return as people see it.
pub fn return_view(record: &ReturnRecord, master_list: Option<&MasterList>) -> ReturnView {
    let Outcome { kind, success, retcode, value, duration_ms } = record.outcome.clone();
    let state = match kind {
        OutcomeKind::Interrupted => Progress::Interrupted,
        OutcomeKind::Finished if success => Progress::Returned,
        OutcomeKind::Finished | OutcomeKind::Refused => Progress::Failed,
    };

    ReturnView {
        value,
        retcode,
        success,
        state,
        master: master_name(record.via, master_list),
        duration_ms,
    }
}

/// A minion that has not answered the job opened at `opened`, as people see it.
pub fn missing(
    state: &Tables,
    presence: &Presence,
    minion: MinionId,
    progress: Progress,
    jid: JobId,
    opened: LogicalTime,
) -> Missing {
    let facts =
        (progress == Progress::Unreachable).then(|| state.facts(&minion).ok().flatten()).flatten();
    if facts.is_some_and(|facts| facts.enrolled > opened) {
        return Missing::new(minion, progress, "reinstalled: unknown whether it ran");
    }

    let depends_on_presence =
        matches!(progress, Progress::Waiting | Progress::Accepted | Progress::Expired);
    if depends_on_presence && state.cloned_since(&minion).is_some() {
        let missing = Missing::new(minion, progress, format!("disconnected, {CLONED}"));
        return Missing { presence: Some(Presentness::Disconnected), ..missing };
    }

    let whereabouts = presence.where_is(&minion);
    let activity = activity(progress, &whereabouts, jid);
    let reason = match &activity {
        Some(activity) => format!("delivered, still {activity}"),
        None => reason(progress, &whereabouts),
    };
    let presence = depends_on_presence.then_some(whereabouts.presence);
    Missing { minion, state: progress, reason, presence, activity }
}

/// Describes how far a minion has come with the job `jid`.
///
/// Returns `None` unless the minion has accepted the job, is connected, and either reports its
/// progress or reports no trouble.
fn activity(progress: Progress, whereabouts: &Whereabouts, jid: JobId) -> Option<String> {
    if progress != Progress::Accepted || whereabouts.presence != Presentness::Connected {
        return None;
    }

    match &whereabouts.progress {
        Some((running, state)) if *running == jid => Some(format!("running, at {state}")),
        Some(_) | None => whereabouts.trouble.is_none().then(|| "running".to_owned()),
    }
}

/// A master's name, or its number if the master list no longer has it.
pub fn master_name(id: MasterId, master_list: Option<&MasterList>) -> String {
    let record = master_list.and_then(|master_list| master_list.master(id));
    record.map_or_else(|| format!("master-{id}"), |master| master.name.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_missing_minion_has_a_reason() {
        use Presentness::{Connected, Disconnected, Unknown};

        let since = LogicalTime::from_unix_micros(1_795_392_390_290_128);
        for (progress, presence, since, expect) in [
            (Progress::Waiting, Connected, None, "not delivered yet"),
            (
                Progress::Waiting,
                Disconnected,
                Some(since),
                "disconnected since 2026-11-23T00:06:30.290128Z",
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
                "expired, disconnected since 2026-11-23T00:06:30.290128Z",
            ),
            (Progress::Unreachable, Connected, None, "key not accepted"),
            (Progress::Held, Disconnected, Some(since), "its turn has not come"),
            (Progress::Skipped, Connected, None, "skipped: failhard"),
        ] {
            let whereabouts = Whereabouts {
                presence,
                master: None,
                since,
                version: None,
                round_trip_us: None,
                trouble: None,
                fanout_error: None,
                congestion_refusal: None,
                progress: None,
            };
            assert_eq!(reason(progress, &whereabouts), expect);
        }
    }
}
