//! The page of the jobs that targeted a minion, each with its result on that minion.

use super::{Frame, MinionRequest, View};
use crate::components::{
    Tone, badge, code, job_path, live_section, subject_link, table, timestamp_with_age,
};
use crate::html::Path;
use crate::jobs::{command_line, progress_badge};
use axum::response::Response;
use maud::{Html, html};
use saltern_api::http::{HttpError, Query};
use saltern_api_types::JobSummary;
use saltern_api_types::query::JobListQuery;
use saltern_wire::JobId;
use saltern_wire::job::Progress;
use saltern_wire::text::truncate;
use serde::Deserialize;

/// The number of jobs on one page.
const JOBS_PER_PAGE: usize = 25;

/// The most characters of a command line that a row shows.
const COMMAND_CHARS_MAX: usize = 80;

/// The query parameters of the page.
#[derive(Debug, Deserialize)]
pub struct Parameters {
    /// The last job of the previous page. Only older jobs are listed.
    before: Option<JobId>,
}

/// Serves `GET /ui/minions/{id}/jobs`. Fails if the master is too busy to search the jobs.
pub async fn show(
    Query(parameters): Query<Parameters>,
    request: MinionRequest,
) -> Result<Response, HttpError> {
    // The runs of the minion's own schedules have their own page.
    let query = JobListQuery {
        limit: Some(JOBS_PER_PAGE),
        before: parameters.before,
        scheduled: Some(false),
        ..JobListQuery::default()
    };
    let page = request.jobs(query).await?;

    let ordinal = request.frame.minion.ordinal;
    let jobs = request.api.read_unpinned(move |_, tables| {
        let mut jobs = Vec::new();
        for job in page.jobs {
            let progress = tables.progress_of(&job.jid, ordinal)?.map(|(progress, _)| progress);
            jobs.push((job, progress));
        }
        Ok(jobs)
    });
    let jobs = jobs.await?.0.value;

    let content = body(&request.frame, &jobs, page.next);
    Ok(request.respond(View::Jobs, content))
}

/// Renders `jobs`, each with its progress on the minion if that is known. `next` is the last job
/// that was searched, if there are older ones.
pub(crate) fn body(
    frame: &Frame,
    jobs: &[(JobSummary, Option<Progress>)],
    next: Option<JobId>,
) -> Html {
    let rows = html! {
        @for (job, progress) in jobs {
            tr {
                th scope="row" {
                    a href=(job_path(job.jid).segment(frame.id())) {
                        (code(truncate(&command_line(job), COMMAND_CHARS_MAX)))
                    }
                }
                td { (progress.map_or_else(|| badge(Tone::Plain, "unknown"), progress_badge)) }
                td class="wide" { (code(truncate(&job.target.expression, COMMAND_CHARS_MAX))) }
                td class="wide" {
                    (job.user)
                    @if let Some(cause) = &job.cause { " (" (subject_link(cause)) ")" }
                }
                td class="wide" { (timestamp_with_age(job.opened, frame.now)) }
            }
        }
    };

    let columns = ["Job", "On this minion", "~Target", "~User", "~Submitted"];
    let content = html! {
        @if !jobs.is_empty() {
            (table("Jobs that targeted this minion, newest first", &columns, rows))
        } @else if next.is_some() {
            p class="empty" { "No jobs found so far. Older jobs have not been searched yet." }
        } @else {
            p class="empty" { "No job in the job cache has targeted this minion." }
        }
        p class="paging" {
            @if let Some(jid) = next {
                @let older = View::Jobs.path(frame.id()).query("before", jid);
                a rel="next" href=(older) { "Older jobs" }
            }
            a href=(Path::new("/ui/jobs").query("minion", frame.id())) { "Filter these jobs" }
        }
    };
    live_section("minion-jobs", content)
}
