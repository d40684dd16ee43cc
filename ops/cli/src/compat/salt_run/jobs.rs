//! The `jobs.*` runners, which show the cluster's stored jobs with the field names that Salt uses.

use super::RunnerArguments;
use crate::cli::job::start_time;
use crate::cli::lookup::{self, JobFilter};
use crate::cli::{CliError, Session, target};
use saltern_client::query;
use saltern_wire::api::{JobPage, JobSummary, JobView};
use saltern_wire::config::list_items;
use saltern_wire::job::Progress;
use saltern_wire::target::glob::Glob;
use saltern_wire::{JobId, Map, Value};
use serde_json::json;

/// The maximum number of jobs that `jobs.list_jobs` returns, which is about what a terminal's
/// scrollback can hold. `count=N` lowers the limit, and `saltern job list` can page further.
const JOBS_MAX: usize = 10_000;

/// The number of jobs to fetch in one API request.
const PAGE_SIZE: &str = "1000";

/// The maximum number of jobs that `jobs.active` shows. Each is fetched with all of its returns.
const ACTIVE_MAX: usize = 200;

/// Executes the runner `jobs.<verb>` and returns its result and the exit code. `lookup_jid` exits
/// with 1 if any minion returned a failure.
///
/// Fails if the arguments are invalid or the jobs cannot be read.
pub async fn run(
    verb: &str,
    mut arguments: RunnerArguments,
    session: &mut Session,
) -> Result<(Value, u8), CliError> {
    match verb {
        "list_jobs" => Ok((list(arguments, session).await?, 0)),
        "active" => {
            arguments.reject_unused()?;
            Ok((active(session).await?, 0))
        }
        "last_run" => {
            let function = arguments.take("function");
            arguments.reject_unused()?;
            let filter = JobFilter { function, ..JobFilter::default() };

            // Jobs are listed newest first, so one is enough.
            let limit = 1;
            match lookup::fetch_jobs(&filter, |_| true, limit, session).await?.jobs.first() {
                Some(job) => {
                    Ok((job_details_by_jid(&lookup::fetch_job(job.jid, session).await?), 0))
                }
                None => Ok((json!({}), 0)),
            }
        }

        // All other runners show a single job, given by its jid.
        _ => {
            let jid = parse_jid(&arguments.take_required("jid")?)?;
            arguments.reject_unused()?;

            let view = lookup::fetch_job(jid, session).await?;
            Ok(match verb {
                "lookup_jid" => (
                    returns(&view),
                    if view.returns.values().all(|view| view.success) { 0 } else { 1 },
                ),
                "exit_success" => (successes(&view), 0),
                "print_job" => (job_details_by_jid(&view), 0),
                // The remaining runner is `list_job`.
                _ => (job_details(&view), 0),
            })
        }
    }
}

fn parse_jid(text: &str) -> Result<JobId, CliError> {
    text.parse().map_err(|error| CliError::Usage(format!("{error}")))
}

/// Removes the argument `name` (such as `search_function`) and returns a predicate that tests text
/// against its globs.
///
/// As in Salt, the globs are a list or are separated by commas. If the argument is absent,
/// everything matches.
fn take_search_filter(
    arguments: &mut RunnerArguments,
    name: &str,
) -> impl Fn(&str) -> bool + use<> {
    let glob = |item: &str| Glob::new(item.trim_matches(['"', '\'']));
    let globs = arguments.take_keyword(name).map(|text| {
        let items = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(&text);
        list_items(items).map(glob).collect::<Vec<_>>()
    });
    move |text| globs.as_ref().is_none_or(|globs| globs.iter().any(|glob| glob.matches(text)))
}

/// Builds the result of `jobs.list_jobs`: the newest matching jobs by jid, oldest first.
async fn list(mut arguments: RunnerArguments, session: &mut Session) -> Result<Value, CliError> {
    let count = arguments
        .take_number("count")?
        .and_then(|count| usize::try_from(count).ok())
        .unwrap_or(JOBS_MAX);
    let mut take_time = |name| {
        arguments
            .take_keyword(name)
            .map(|text| lookup::parse_time(&text))
            .transpose()
            .map_err(CliError::Usage)
    };
    let filter = JobFilter {
        since: take_time("start_time")?,
        until: take_time("end_time")?,
        ..JobFilter::default()
    };
    let matches_function = take_search_filter(&mut arguments, "search_function");
    let matches_target = take_search_filter(&mut arguments, "search_target");
    arguments.reject_unused()?;

    // A list target matches if any of its minion ids does.
    let is_match = |job: &JobSummary| {
        matches_function(&job.function) && list_items(&job.target.expression).any(&matches_target)
    };
    let jobs = lookup::fetch_jobs(&filter, is_match, count.min(JOBS_MAX), session).await?.jobs;
    if jobs.len() == JOBS_MAX {
        session.screen.note(&format!(
            "Showing only the newest {JOBS_MAX} jobs. To list older jobs, run: saltern job list \
             --before JID"
        ))?;
    }

    let entry = |job: &JobSummary| (job.jid.to_string(), Value::Object(summary_fields(job)));
    Ok(jobs.iter().rev().map(entry).collect::<Map>().into())
}

/// Returns the fields that Salt shows for every job, such as `Function`, `Target` and `StartTime`.
fn summary_fields(job: &JobSummary) -> Map {
    let mut arguments = job.arguments.clone();
    if !job.keywords.is_empty() {
        arguments.push(Value::Object(job.keywords.clone()));
    }

    let fields = json!({
        "Function": job.function,
        "Arguments": arguments,
        "Target": target::to_salt_value(&job.target),
        "Target-type": job.target.kind.as_str(),
        "User": job.user,
        "StartTime": start_time(job.opened),
    });
    if let Value::Object(map) = fields { map } else { Map::new() }
}

/// Builds the result of `jobs.active`: for each unfinished job, the minions that have returned and
/// those that are still running it.
async fn active(session: &mut Session) -> Result<Value, CliError> {
    let response =
        session.client.get("/v1/jobs", &query(&[("active", "true"), ("limit", PAGE_SIZE)])).await?;
    let page: JobPage = session.unwrap_response(response)?;
    if page.jobs.len() > ACTIVE_MAX {
        session.screen.note(&format!(
            "Showing only the newest {ACTIVE_MAX} of {} active jobs.",
            page.jobs.len()
        ))?;
    }

    let mut jobs_by_jid = Map::new();
    for job in page.jobs.iter().take(ACTIVE_MAX).rev() {
        let view = lookup::fetch_job(job.jid, session).await?;
        let mut fields = summary_fields(job);
        let running = view.missing.iter().filter(|missing| missing.state == Progress::Accepted);

        // Salt shows a process id for each minion. The masters do not have it, so it is null.
        let running: Vec<Value> =
            running.map(|missing| json!({ (missing.minion.as_str()): null })).collect();
        fields.insert(
            "Returned".into(),
            view.returns.keys().map(|minion| Value::from(minion.as_str())).collect(),
        );
        fields.insert("Running".into(), running.into());
        jobs_by_jid.insert(job.jid.to_string(), fields.into());
    }

    Ok(jobs_by_jid.into())
}

/// Builds the result of `jobs.lookup_jid`, a map from each minion to its return value.
fn returns(view: &JobView) -> Value {
    view.returns
        .iter()
        .map(|(minion, view)| (minion.to_string(), view.value.clone()))
        .collect::<Map>()
        .into()
}

/// Builds the result of `jobs.exit_success`, a map from each minion to whether it succeeded. A
/// minion that has not returned counts as failed.
fn successes(view: &JobView) -> Value {
    let returned =
        view.returns.iter().map(|(minion, view)| (minion.to_string(), Value::Bool(view.success)));
    let missing = view
        .missing
        .iter()
        .chain(&view.unmatched)
        .map(|missing| (missing.minion.to_string(), Value::Bool(false)));
    returned.chain(missing).collect::<Map>().into()
}

/// Builds the result of `jobs.list_job`: the job's summary, its minions and all their returns.
fn job_details(view: &JobView) -> Value {
    let mut map = summary_fields(&view.summary);
    map.insert("jid".into(), view.summary.jid.to_string().into());
    map.insert(
        "Minions".into(),
        view.minions.iter().map(|minion| Value::from(minion.as_str())).collect(),
    );

    let result = |view: &saltern_wire::api::ReturnView| {
        json!({
            "return": view.value,
            "retcode": view.retcode,
            "success": view.success,
        })
    };
    let results: Map =
        view.returns.iter().map(|(minion, view)| (minion.to_string(), result(view))).collect();
    map.insert("Result".into(), results.into());
    map.into()
}

/// Builds the result of `jobs.print_job`, a map from the job's jid to its details.
fn job_details_by_jid(view: &JobView) -> Value {
    json!({ (view.summary.jid.to_string()): job_details(view) })
}
