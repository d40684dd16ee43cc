//! What several commands look up: a job with its returns, jobs by what they were, and ids that no
//! minion has.
//!
//! What grows with the fleet is read in pages, so that no single answer has to beat the client's
//! deadline.

use super::tally::Tally;
use super::{CliError, EXIT_MISSING, Session, duration};
use jiff::civil::DateTime;
use saltern_client::query;
use saltern_pubsub::clock::SystemClock;
use saltern_wire::api::{JobPage, JobSummary, JobView, KeyView, Missing};
use saltern_wire::cast;
use saltern_wire::io::Clock;
use saltern_wire::key::KeyState;
use saltern_wire::target::{Budget, Target, TargetError};
use saltern_wire::{JobId, LogicalTime, MinionId, Ordinal};

/// Most jobs that a master gives in one page.
const PAGE_MAX: usize = 1000;

/// Which jobs are listed.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct JobFilter {
    /// Only jobs older than this one: the next page
    #[arg(long, value_name = "JID")]
    pub before: Option<JobId>,
    /// Only jobs for a minion whose id matches
    #[arg(long, value_name = "GLOB")]
    pub minion: Option<String>,
    /// Only jobs whose function matches
    #[arg(long, value_name = "GLOB")]
    pub function: Option<String>,
    /// Only jobs of this user or token
    #[arg(long, value_name = "NAME")]
    pub user: Option<String>,
    /// Only jobs since then: 12h (ago), 2026-11-23 or '2026-11-23 18:00' in UTC, or with an offset
    #[arg(long, value_name = "TIME", value_parser = time)]
    pub since: Option<LogicalTime>,
    /// Only jobs until then, written likewise
    #[arg(long, value_name = "TIME", value_parser = time)]
    pub until: Option<LogicalTime>,
}

/// Reads a moment: a span before now, ISO 8601, or as Salt prints `StartTime`. Without an offset it
/// is UTC, as jids are.
pub fn time(text: &str) -> Result<LogicalTime, String> {
    if let Ok(span) = duration::parse(text) {
        let ago = cast::millis(span).saturating_mul(1000);
        return Ok(LogicalTime::from_unix_micros(
            SystemClock::new().wall_unix_micros().saturating_sub(ago),
        ));
    }

    let salts = || {
        ["%Y, %b %d %H:%M:%S%.f", "%Y, %b %d %H:%M", "%Y, %b %d"]
            .iter()
            .find_map(|form| DateTime::strptime(form, text).ok())
    };
    let in_utc = || jiff::tz::Offset::UTC.to_timestamp(text.parse().ok().or_else(salts)?).ok();
    let micros = text
        .parse::<jiff::Timestamp>()
        .ok()
        .or_else(in_utc)
        .and_then(|time| u64::try_from(time.as_microsecond()).ok());
    micros.map(LogicalTime::from_unix_micros).ok_or_else(|| {
        format!("{text:?} is not a time: write 12h, 2026-11-23 or '2026-11-23 18:00'")
    })
}

/// The newest `count` jobs that pass `filter`, which the master applies, and are `wanted`.
pub async fn jobs(
    filter: &JobFilter,
    wanted: impl Fn(&JobSummary) -> bool,
    count: usize,
    session: &mut Session,
) -> Result<JobPage, CliError> {
    let mut found = JobPage { jobs: Vec::new(), next: filter.before };
    while found.jobs.len() < count {
        let parameters = [
            ("limit", Some((count - found.jobs.len()).min(PAGE_MAX).to_string())),
            ("before", found.next.map(|jid| jid.to_string())),
            ("minion", filter.minion.clone()),
            ("function", filter.function.clone()),
            ("user", filter.user.clone()),
            ("since", filter.since.map(|time| time.unix_micros().to_string())),
            ("until", filter.until.map(|time| time.unix_micros().to_string())),
        ];

        let given: Vec<_> = parameters
            .iter()
            .filter_map(|(name, value)| Some((*name, value.as_deref()?)))
            .collect();
        let answer = session.client.get("/v1/jobs", &query(&given)).await?;
        let page: JobPage = session.fresh(answer)?;
        found.jobs.extend(page.jobs.into_iter().filter(&wanted));
        found.next = page.next;
        if page.next.is_none() {
            break;
        }
    }

    Ok(found)
}

/// A job with all of its returns.
pub async fn job(jid: JobId, session: &mut Session) -> Result<JobView, CliError> {
    let mut view = job_page(jid, Ordinal(0), session).await?;
    while let Some(after) = view.next {
        let page = job_page(jid, after, session).await?;
        view.returns.extend(page.returns);
        view.next = page.next;
    }

    view.missing.retain(|missing| !view.returns.contains_key(&missing.minion));
    view.summary.returned = cast::saturating::<u32>(view.returns.len());
    Ok(view)
}

/// A job without its returns.
pub async fn outline(jid: JobId, session: &mut Session) -> Result<JobView, CliError> {
    job_page(jid, Ordinal(u32::MAX), session).await
}

async fn job_page(jid: JobId, after: Ordinal, session: &mut Session) -> Result<JobView, CliError> {
    let answer =
        session.client.get(&format!("/v1/jobs/{jid}"), &format!("after={}", after.0)).await?;
    session.fresh(answer)
}

/// Takes into `tally` what no event has told it; the minions whose returns are new.
pub async fn catch_up(tally: &mut Tally, session: &mut Session) -> Result<Vec<MinionId>, CliError> {
    let mut view = outline(tally.jid, session).await?;
    if view.summary.returned as usize > tally.returns().len() {
        view = job(tally.jid, session).await?;
    }
    Ok(tally.handle_view(view))
}

/// The ids that `target` lists and that no accepted minion has.
pub async fn unmatched(target: &Target, session: &mut Session) -> Result<Vec<Missing>, CliError> {
    let unmatched =
        |is_accepted: &dyn Fn(&MinionId) -> bool| -> Result<Vec<MinionId>, TargetError> {
            let mut budget = Budget::full();
            Ok(target.job_matcher(&mut budget)?.unmatched(is_accepted, &mut budget)?)
        };
    let invalid = |error: TargetError| CliError::Usage(error.to_string());

    if unmatched(&|_| false).map_err(invalid)?.is_empty() {
        return Ok(Vec::new());
    }

    let answer = session.client.get("/v1/keys", "").await?;
    let keys: Vec<KeyView> = session.fresh(answer)?;
    let state = |id: &MinionId| {
        keys.iter()
            .find(|key| key.minion == *id && key.state != KeyState::Denied)
            .map(|key| key.state)
    };
    let ids = unmatched(&|id| state(id) == Some(KeyState::Accepted)).map_err(invalid)?;
    Ok(ids.iter().map(|id| Missing::unmatched(id.clone(), state(id))).collect())
}

/// Names such ids on standard error; the exit code of a command that went well otherwise.
pub fn report_unmatched(unmatched: &[Missing], session: &mut Session) -> Result<u8, CliError> {
    for Missing { minion, reason, .. } in unmatched {
        session.screen.error(&format!("{minion} was named and is left out: {reason}"))?;
    }
    Ok(if unmatched.is_empty() { 0 } else { EXIT_MISSING })
}

/// Names the job when following it failed: an operator who only read the error would run it a
/// second time.
pub fn name_job(jid: JobId, command: &str, session: &mut Session) {
    // The error that follows says it if the terminal is gone.
    let _ = session.screen.note(&format!(
        "The job {jid} was submitted and goes on. Do not repeat it; look it up: {command} {jid}"
    ));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_moment_is_read_in_every_form_that_is_printed() {
        for text in [
            "2026-11-23",
            "2026-11-23 00:00",
            "2026-11-23T01:00:00+01:00",
            "2026, Nov 23 00:00",
            "2026, Nov 23 00:00:00.000000",
        ] {
            assert_eq!(
                time(text),
                Ok(LogicalTime::from_unix_micros(1_795_392_000_000_000)),
                "{text}"
            );
        }

        assert!(time("2h").expect("a span") < time("1h").expect("a span"));
        assert!(time("last night").is_err_and(|error| error.contains("is not a time")));
    }
}
