//! `jobs.*`: what the truth holds of jobs, under Salt's headings.

use super::Given;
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

/// Jobs that a list holds at most: what one screen's history bears. `count=N` asks for fewer,
/// `saltern job list` pages.
const JOBS_MAX: usize = 10_000;

/// Jobs that are asked for at one time.
const PAGE: &str = "1000";

/// Jobs that `jobs.active` looks into, each with everything that it returned.
const ACTIVE_MAX: usize = 200;

/// The value of a runner, and the exit code.
pub async fn run(
    verb: &str,
    mut given: Given,
    session: &mut Session,
) -> Result<(Value, u8), CliError> {
    match verb {
        "list_jobs" => Ok((list(given, session).await?, 0)),
        "active" => {
            given.end()?;
            Ok((active(session).await?, 0))
        }
        "last_run" => {
            let function = given.take("function");
            given.end()?;
            let filter = JobFilter { function, ..JobFilter::default() };
            match lookup::jobs(&filter, |_| true, 1, session).await?.jobs.first() {
                Some(job) => Ok((print(&lookup::job(job.jid, session).await?), 0)),
                None => Ok((json!({}), 0)),
            }
        }
        _ => {
            let jid = jid(&given.need("jid")?)?;
            given.end()?;

            let view = lookup::job(jid, session).await?;
            Ok(match verb {
                "lookup_jid" => (
                    returns(&view),
                    if view.returns.values().all(|view| view.success) { 0 } else { 1 },
                ),
                "exit_success" => (successes(&view), 0),
                "print_job" => (print(&view), 0),
                _ => (whole(&view), 0),
            })
        }
    }
}

fn jid(text: &str) -> Result<JobId, CliError> {
    text.parse().map_err(|error| CliError::Usage(format!("{error}")))
}

/// The globs of one `search_` argument, which Salt takes as a list or separated by commas; all
/// match if it is not given.
fn search(given: &mut Given, name: &str) -> impl Fn(&str) -> bool + use<> {
    let glob = |item: &str| Glob::new(item.trim_matches(['"', '\'']));
    let globs = given.named(name).map(|text| {
        let items = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(&text);
        list_items(items).map(glob).collect::<Vec<_>>()
    });
    move |text| globs.as_ref().is_none_or(|globs| globs.iter().any(|glob| glob.matches(text)))
}

async fn list(mut given: Given, session: &mut Session) -> Result<Value, CliError> {
    let count =
        given.number("count")?.and_then(|count| usize::try_from(count).ok()).unwrap_or(JOBS_MAX);
    let mut time = |name| {
        given.named(name).map(|text| lookup::time(&text)).transpose().map_err(CliError::Usage)
    };
    let filter =
        JobFilter { since: time("start_time")?, until: time("end_time")?, ..JobFilter::default() };
    let function = search(&mut given, "search_function");
    let target = search(&mut given, "search_target");
    given.end()?;
    let wanted = |job: &JobSummary| {
        function(&job.function) && list_items(&job.target.expression).any(&target)
    };
    let jobs = lookup::jobs(&filter, wanted, count.min(JOBS_MAX), session).await?.jobs;
    if jobs.len() == JOBS_MAX {
        session.screen.note(&format!(
            "the newest {JOBS_MAX} jobs; older ones: saltern job list --before JID"
        ))?;
    }

    let entry = |job: &JobSummary| (job.jid.to_string(), Value::Object(headings(job)));
    Ok(jobs.iter().rev().map(entry).collect::<Map>().into())
}

/// Salt's headings of a job.
fn headings(job: &JobSummary) -> Map {
    let mut words = job.arguments.clone();
    if !job.keywords.is_empty() {
        words.push(Value::Object(job.keywords.clone()));
    }

    let headings = json!({
        "Function": job.function,
        "Arguments": words,
        "Target": target::shown(&job.target),
        "Target-type": job.target.kind.as_str(),
        "User": job.user,
        "StartTime": start_time(job.opened),
    });
    if let Value::Object(map) = headings { map } else { Map::new() }
}

/// Open jobs: who has returned, and who is running it.
async fn active(session: &mut Session) -> Result<Value, CliError> {
    let answer =
        session.client.get("/v1/jobs", &query(&[("active", "true"), ("limit", PAGE)])).await?;
    let page: JobPage = session.fresh(answer)?;
    if page.jobs.len() > ACTIVE_MAX {
        session
            .screen
            .note(&format!("the newest {ACTIVE_MAX} of {} active jobs", page.jobs.len()))?;
    }

    let mut out = Map::new();
    for job in page.jobs.iter().take(ACTIVE_MAX).rev() {
        let view = lookup::job(job.jid, session).await?;
        let mut headings = headings(job);
        let running = view.missing.iter().filter(|missing| missing.state == Progress::Accepted);

        // Salt names the process beside the minion; which one that is only the minion knows.
        let running: Vec<Value> =
            running.map(|missing| json!({ (missing.minion.as_str()): null })).collect();
        headings.insert(
            "Returned".into(),
            view.returns.keys().map(|minion| Value::from(minion.as_str())).collect(),
        );
        headings.insert("Running".into(), running.into());
        out.insert(job.jid.to_string(), headings.into());
    }

    Ok(out.into())
}

/// `{minion: return}`.
fn returns(view: &JobView) -> Value {
    view.returns
        .iter()
        .map(|(minion, view)| (minion.to_string(), view.value.clone()))
        .collect::<Map>()
        .into()
}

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

/// One job with everything.
fn whole(view: &JobView) -> Value {
    let mut map = headings(&view.summary);
    map.insert("jid".into(), view.summary.jid.to_string().into());
    map.insert(
        "Minions".into(),
        view.minions.iter().map(|minion| Value::from(minion.as_str())).collect(),
    );
    let result = |view: &saltern_wire::api::ReturnView| json!({ "return": view.value, "retcode": view.retcode, "success": view.success });
    let results: Map =
        view.returns.iter().map(|(minion, view)| (minion.to_string(), result(view))).collect();
    map.insert("Result".into(), results.into());
    map.into()
}

fn print(view: &JobView) -> Value {
    json!({ (view.summary.jid.to_string()): whole(view) })
}
