//! Queries that several commands share: fetching a job with its returns, listing jobs by a filter,
//! and finding the ids in a target that belong to no accepted minion.
//!
//! Job lists and returns grow with the fleet. They are fetched in pages, so that each response
//! arrives within the client's deadline.

use super::tally::Tally;
use super::{CliError, EXIT_MISSING, Session};
use crate::output::Format;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use saltern_api_types::endpoints::{Call, Download, Endpoint, ListJobs, ListKeys, ShowJob};
use saltern_api_types::operations::OperationKey;
use saltern_api_types::query::{JobListQuery, ReturnsQuery};
use saltern_api_types::{
    ApiError, ApiErrorCode, JobOutcome, JobPage, JobView, KeyView, MissingMinion,
};
use saltern_client::ClientError;
use saltern_model::key::KeyState;
use saltern_wire::cast;
use saltern_wire::target::{Budget, Target, TargetError};
use saltern_wire::{JobId, LogicalTime, MinionId, Ordinal};
use std::collections::BTreeSet;
use std::time::Duration;

/// The maximum number of jobs that a master returns in one page.
const PAGE_MAX: usize = 1000;

/// The longest wait for the next chunk of a file download.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(60);

/// The number of jobs after which a list ends, even if few operations have opened all of them.
const LISTED_JOBS_MAX: usize = 10_000;

/// The options that select a page of a list of jobs, rollouts or orchestrations.
#[derive(Debug, Clone, Copy, clap::Args)]
pub struct PageOptions {
    /// List at most this many
    #[arg(long, value_name = "N", default_value_t = 50)]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=1000))]
    limit: u16,
    /// List only those that are older than the one with this full id; use it to get the next page
    #[arg(long, value_name = "ID")]
    pub before: Option<JobId>,
}

impl PageOptions {
    /// Returns the value of `--limit`.
    pub fn limit(self) -> usize {
        self.limit.into()
    }
}

/// The option `--csv` of a list.
#[derive(Debug, Clone, Copy, clap::Args)]
pub struct CsvOption {
    /// Print comma-separated values for a spreadsheet
    #[arg(long)]
    csv: bool,
}

impl CsvOption {
    /// Returns whether `--csv` was given. Fails with `Usage` if another format was chosen too.
    pub fn is_set(self, session: &Session) -> Result<bool, CliError> {
        if self.csv && session.screen.format() != Format::Text {
            let message = "--csv is an output format of its own; remove either it or --output";
            return Err(CliError::Usage(message.into()));
        }
        Ok(self.csv)
    }
}

/// Options that select which jobs are listed.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct JobFilter {
    /// List only jobs that are still waiting for minions to return
    #[arg(long)]
    pub active: bool,
    /// List only jobs that failed on at least one minion. With --minion, the job must have failed
    /// on a matching minion
    #[arg(long)]
    pub failed: bool,
    /// List only jobs with this outcome. A job is incomplete if it has ended without a failure, but
    /// some minions have not returned
    #[arg(
        long,
        value_name = "OUTCOME",
        conflicts_with = "failed",
        value_parser = one_of(&JobOutcome::ALL, JobOutcome::as_str)
    )]
    pub outcome: Option<JobOutcome>,
    /// List only jobs that target a minion whose id matches this glob
    #[arg(long, value_name = "GLOB")]
    pub minion: Option<String>,
    /// List only jobs whose function matches this glob
    #[arg(long, value_name = "GLOB")]
    pub function: Option<String>,
    /// List only jobs submitted by this user or token
    #[arg(long, value_name = "NAME")]
    pub user: Option<String>,
    /// List only the runs of minions' own schedules. They are left out unless you pass this option,
    /// --active, --failed, --minion or --user
    #[arg(long)]
    pub scheduled: bool,
    /// List only jobs submitted since this time, such as 12h (ago), 2026-11-23 or '2026-11-23
    /// 18:00'. Times are in UTC unless they have an offset
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    pub since: Option<TimeBound>,
    /// List only jobs submitted until this time, in the same formats as --since
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    pub until: Option<TimeBound>,
}

/// One end of a period, as the command line gives it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TimeBound {
    /// A date or a time.
    At(LogicalTime),
    /// A duration before the present. The master subtracts it from the cluster's time, which can be
    /// far from this machine's clock.
    Ago(Duration),
}

impl TimeBound {
    /// Returns the time, or `None` for a duration.
    pub(super) fn at(self) -> Option<LogicalTime> {
        let Self::At(time) = self else { return None };
        Some(time)
    }

    /// Returns the duration in milliseconds, or `None` for a date or a time.
    pub(super) fn ago_ms(self) -> Option<u64> {
        let Self::Ago(duration) = self else { return None };
        Some(cast::millis(duration))
    }
}

/// Returns the parser of an option that takes one of `values`, each spelled as `name` returns it.
pub fn one_of<T: Copy + Send + Sync + 'static>(
    values: &'static [T],
    name: fn(T) -> &'static str,
) -> impl TypedValueParser<Value = T> {
    let names = PossibleValuesParser::new(values.iter().map(|value| name(*value)));
    names.try_map(move |text: String| {
        values.iter().copied().find(|value| name(*value) == text).ok_or("unknown value")
    })
}

/// Parses a point in time from the command line, as [`LogicalTime::parse`] describes.
pub(crate) fn parse_time(text: &str) -> Result<TimeBound, String> {
    if let Ok(duration) = saltern_wire::duration::parse(text) {
        return Ok(TimeBound::Ago(duration));
    }
    let time = LogicalTime::parse(text, LogicalTime::ZERO).map_err(|error| error.to_string())?;
    Ok(TimeBound::At(time))
}

/// Fetches one page of the jobs that pass `filter`, newest first. All jobs of an operation count
/// as one towards the limit. The `next` field of the result is the cursor for older jobs.
///
/// Fails if a request fails.
pub async fn fetch_jobs(
    filter: &JobFilter,
    page: PageOptions,
    session: &mut Session,
) -> Result<JobPage, CliError> {
    // A fleet's scheduled runs would bury all other jobs, unless a filter narrows the list.
    let only_failed = filter.failed || filter.outcome == Some(JobOutcome::Failed);
    let is_narrow =
        filter.active || only_failed || filter.minion.is_some() || filter.user.is_some();
    let mut query = JobListQuery {
        limit: Some(page.limit()),
        before: page.before,
        active: filter.active,
        failed: filter.failed,
        outcome: filter.outcome,
        minion: filter.minion.clone(),
        function: filter.function.clone(),
        user: filter.user.clone(),
        scheduled: (filter.scheduled || !is_narrow).then_some(filter.scheduled),
        since: filter.since.and_then(TimeBound::at),
        until: filter.until.and_then(TimeBound::at),
        since_ms: filter.since.and_then(TimeBound::ago_ms),
        until_ms: filter.until.and_then(TimeBound::ago_ms),
    };

    let mut listed = JobPage { jobs: Vec::new(), next: None, omits_scheduled: false };
    let mut operations = BTreeSet::new();
    let mut rows = 0;
    loop {
        let response = session.client.send(ListJobs.query(&query)).await?;
        let fetched: JobPage = session.unwrap_response(response)?;
        listed.next = fetched.next;
        listed.omits_scheduled |= fetched.omits_scheduled;

        for job in fetched.jobs {
            let is_new_row = OperationKey::of(&job).is_none_or(|key| operations.insert(key));
            rows += usize::from(is_new_row);
            if rows > page.limit() {
                listed.next = listed.jobs.last().map(|last| last.jid);
                return Ok(listed);
            }
            listed.jobs.push(job);
        }

        // The next page may still have jobs of a listed operation.
        let is_full = rows == page.limit() && operations.is_empty();
        if listed.next.is_none() || is_full || listed.jobs.len() >= LISTED_JOBS_MAX {
            return Ok(listed);
        }
        query.before = listed.next;
        query.limit = Some(PAGE_MAX);
    }
}

/// Streams the file that answers `call` to standard output.
///
/// Fails if the request fails, and with `Busy` if the download breaks off or stalls.
pub async fn print_download<F>(
    call: Call<Download<F>>,
    session: &mut Session,
) -> Result<(), CliError> {
    let mut reply = session.client.download(call).await?;
    loop {
        match tokio::time::timeout(CHUNK_TIMEOUT, reply.chunk()).await {
            Ok(Some(Ok(chunk))) => session.screen.write_bytes(&chunk)?,
            Ok(None) => return Ok(()),
            Ok(Some(Err(_))) | Err(_) => {
                let failure = ApiError::new(
                    ApiErrorCode::Busy,
                    "the download of the file was interrupted, so the output is incomplete; try \
                     again",
                );
                return Err(ClientError::Refused { failure }.into());
            }
        }
    }
}

/// Fetches a job with all of its returns, page by page.
///
/// Fails if the job is unknown or a request fails.
pub async fn fetch_job(jid: JobId, session: &mut Session) -> Result<JobView, CliError> {
    let mut view = fetch_job_page(jid, Ordinal(0), session).await?;
    while let Some(after) = view.next {
        let page = fetch_job_page(jid, after, session).await?;
        view.returns.extend(page.returns);
        view.next = page.next;
    }

    // The first page may list a minion as missing whose return arrived in a later page.
    view.missing.retain(|missing| !view.returns.contains_key(&missing.minion));
    let returned = view.returns.values().filter(|result| result.success || result.is_failure());
    view.summary.returned = cast::saturating::<u32>(returned.count());
    let failures = view.returns.values().filter(|result| result.is_failure());
    view.summary.failed = cast::saturating::<u32>(failures.count());
    Ok(view)
}

/// Fetches a job's summary and its missing minions, without any returns.
///
/// Fails if the job is unknown or the request fails.
pub async fn fetch_job_outline(jid: JobId, session: &mut Session) -> Result<JobView, CliError> {
    fetch_job_page(jid, Ordinal(u32::MAX), session).await
}

/// Fetches a job with one page of its returns. Returns are sorted by the minion's number in the
/// cluster (its ordinal), and the page begins after the number `after`.
async fn fetch_job_page(
    jid: JobId,
    after: Ordinal,
    session: &mut Session,
) -> Result<JobView, CliError> {
    let query = ReturnsQuery { after: Some(after) };
    let response = session.client.send(ShowJob { jid }.query(&query)).await?;
    session.unwrap_response(response)
}

/// Fetches the job from a master and adds to `tally`, the client's record of the job's returns,
/// those that the event stream did not deliver. Returns the minions whose returns are new.
///
/// Fails if the job cannot be fetched.
pub async fn catch_up(tally: &mut Tally, session: &mut Session) -> Result<Vec<MinionId>, CliError> {
    let mut view = fetch_job_outline(tally.jid, session).await?;
    if view.summary.returned as usize > tally.returns().len() {
        view = fetch_job(tally.jid, session).await?;
    }
    Ok(tally.handle_view(view))
}

/// Returns the minion ids that `target` lists explicitly but that have no accepted key, each with
/// the reason.
///
/// Fails with `Usage` if the target is invalid, and also fails if the keys cannot be fetched.
pub async fn find_unmatched_ids(
    target: &Target,
    session: &mut Session,
) -> Result<Vec<MissingMinion>, CliError> {
    let unmatched_ids =
        |is_accepted: &dyn Fn(&MinionId) -> bool| -> Result<Vec<MinionId>, TargetError> {
            let mut budget = Budget::full();
            Ok(target.precheck(&mut budget)?.unmatched(is_accepted, &mut budget)?)
        };
    let invalid = |error: TargetError| CliError::Usage(error.to_string());

    // If no id is unmatched even with no key accepted, the target lists no ids. The request for the
    // keys is then unnecessary.
    if unmatched_ids(&|_| false).map_err(invalid)?.is_empty() {
        return Ok(Vec::new());
    }

    let response = session.client.send(ListKeys).await?;
    let keys: Vec<KeyView> = session.unwrap_response(response)?;

    let state = |id: &MinionId| {
        keys.iter()
            .find(|key| key.minion == *id && key.state != KeyState::Denied)
            .map(|key| key.state)
    };
    let ids = unmatched_ids(&|id| state(id) == Some(KeyState::Accepted)).map_err(invalid)?;
    Ok(ids.iter().map(|id| MissingMinion::unmatched(id.clone(), state(id))).collect())
}

/// Prints an error to standard error for each id in `unmatched`, which a target listed but no
/// accepted minion has.
///
/// Returns the exit code for a command that otherwise succeeded: 0 if `unmatched` is empty, else
/// `EXIT_MISSING`.
///
/// Fails if standard error cannot be written.
pub fn report_unmatched(
    unmatched: &[MissingMinion],
    session: &mut Session,
) -> Result<u8, CliError> {
    for missing in unmatched {
        session.screen.error(&missing.skipped_message())?;
    }
    Ok(if unmatched.is_empty() { 0 } else { EXIT_MISSING })
}

/// Prints a note that job `jid` was submitted and can be looked up with `command`.
///
/// Call this when following a job has failed. An operator who saw only the error would run the job
/// a second time.
pub fn note_job_was_submitted(jid: JobId, command: &str, session: &mut Session) {
    // A write error is ignored, because printing the caller's error will run into it too.
    let _ = session.screen.note(&format!(
        "Job {jid} was submitted and continues to run, so do not submit it again. To see its \
         results, run: {command} {jid}"
    ));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parse_time_accepts_every_printed_format() {
        for text in [
            "2026-11-23",
            "2026-11-23 00:00",
            "2026-11-23T01:00:00+01:00",
            "2026, Nov 23 00:00",
            "2026, Nov 23 00:00:00.000000",
        ] {
            assert_eq!(
                parse_time(text),
                Ok(TimeBound::At(LogicalTime::from_unix_micros(1_795_392_000_000_000))),
                "{text}"
            );
        }

        assert_eq!(parse_time("2h"), Ok(TimeBound::Ago(Duration::from_secs(7200))));
        assert!(parse_time("last night").is_err_and(|error| error.contains("invalid time")));
    }
}
