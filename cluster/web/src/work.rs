//! The part of the home page that shows what is running now, and the jobs that ended last.

use crate::components::{code, job_path, table, workflow_path};
use crate::conditions::age;
use crate::html::Path;
use crate::layout::Freshness;
use crate::{jobs, orchestrations, rollouts};
use axum::Extension;
use axum::extract::State;
use maud::{Markup, html};
use saltern_api::http::{HttpError, Operator, Query};
use saltern_api::routes::extract::Fresh;
use saltern_api::routes::{Api, job, orchestration, rollout};
use saltern_api_types::query::{JobListQuery, OrchestrationListQuery, RolloutListQuery};
use saltern_api_types::{JobState, JobSummary};
use saltern_model::automation::orchestration::OrchestrationSummary;
use saltern_model::automation::workflow::WorkflowKind;
use saltern_model::rollout::{RolloutStatus, RolloutSummary};
use saltern_wire::LogicalTime;
use saltern_wire::text::{plural, truncate};
use std::sync::Arc;

/// The most entries of each kind that are shown. Their own lists have the others.
const ROWS_MAX: usize = 5;

/// The most characters of a name or a target that a row shows.
const CELL_CHARS_MAX: usize = 40;

/// The current and the recent work of the cluster, newest first.
#[derive(Default)]
pub(super) struct Work {
    /// The rollouts that are in progress or keep minions frozen.
    pub(super) rollouts: Vec<RolloutSummary>,
    /// The newest orchestrations that have not ended.
    pub(super) orchestrations: Vec<OrchestrationSummary>,
    /// The newest open jobs.
    pub(super) open_jobs: Vec<JobSummary>,
    /// Whether there are more open jobs or orchestrations than are listed.
    pub(super) has_more: bool,
    /// The newest jobs that have ended, without the runs of minions' own schedules.
    pub(super) recent_jobs: Vec<JobSummary>,
}

impl Work {
    /// Reads the work that `operator` may see. Fails if the master is too busy to search.
    pub(super) async fn read(api: &Arc<Api>, operator: &Operator) -> Result<Self, HttpError> {
        let state = || State(Arc::clone(api));
        let caller = || Extension(operator.clone());
        let fresh = Fresh::already_checked;

        let query = Query(RolloutListQuery { active: true });
        let (_, rollouts) =
            Freshness::split(rollout::list(state(), caller(), query, fresh()).await?);

        let limit = Some(ROWS_MAX);
        let query = Query(OrchestrationListQuery { limit, before: None, active: true });
        let answer = orchestration::list(state(), caller(), query, fresh()).await?;
        let (_, orchestrations) = Freshness::split(answer);

        let query = Query(JobListQuery { limit, active: true, ..JobListQuery::default() });
        let (_, open) = Freshness::split(job::list(state(), caller(), query, fresh()).await?);

        // Some of the newest jobs may still be open, so ask for more than are shown.
        let limit = Some(4 * ROWS_MAX);
        let query = JobListQuery { limit, scheduled: Some(false), ..JobListQuery::default() };
        let answer = job::list(state(), caller(), Query(query), fresh()).await?;
        let (_, newest) = Freshness::split(answer);
        let ended = newest.jobs.into_iter().filter(|job| job.state == JobState::Done);

        Ok(Self {
            rollouts,
            has_more: open.next.is_some() || orchestrations.next.is_some(),
            orchestrations: orchestrations.orchestrations,
            open_jobs: open.jobs,
            recent_jobs: ended.take(ROWS_MAX).collect(),
        })
    }

    /// Describes the rollouts and orchestrations that wait for an operator, each with its id.
    pub(super) fn warnings(&self) -> Vec<(String, Markup)> {
        let mut warnings = Vec::new();

        for rollout in &self.rollouts {
            let path = workflow_path(WorkflowKind::Rollout, rollout.id);
            let link = html! { "Rollout " a href=(path) { (rollout.id) } };
            let id = rollout.id.to_string();
            if rollout.needs_unfreezing() {
                let hosts = plural(rollout.frozen, "host");
                warnings.push((id, html! { (link) " has ended, and keeps " (hosts) " frozen." }));
            } else if rollout.status == RolloutStatus::AwaitingApproval {
                warnings.push((id, html! { (link) " is waiting for approval." }));
            }
        }

        for summary in self.orchestrations.iter().filter(|summary| summary.blocked.is_some()) {
            let path = workflow_path(WorkflowKind::Orchestration, summary.jid);
            let link = html! { a href=(path) { (summary.jid) } };
            let id = summary.jid.to_string();
            warnings.push((id, html! { "Orchestration " (link) " is blocked." }));
        }
        warnings
    }

    /// Renders what is running and what ended last, side by side.
    pub(super) fn render(&self, now: LogicalTime) -> Markup {
        html! {
            div class="pair dense" {
                div {
                    div class="heading" {
                        h2 { "Running now" }
                        a href="/ui/jobs?active=true" { "Open jobs" }
                    }
                    (self.running(now))
                }
                div {
                    div class="heading" {
                        h2 { "Recent jobs" }
                        a href="/ui/jobs" { "All jobs" }
                    }
                    (self.recent(now))
                }
            }
        }
    }

    fn running(&self, now: LogicalTime) -> Markup {
        let rollouts = self.rollouts.iter().filter(|rollout| rollout.ended.is_none());
        let mut rows = Vec::new();

        for rollout in rollouts.take(ROWS_MAX) {
            let path = workflow_path(WorkflowKind::Rollout, rollout.id);
            let subject = subject(&path, "Rollout", &rollout.target);
            let progress = rollouts::progress_bar(rollout);
            let status = rollouts::status_badge(rollout);
            rows.push(row(subject, age(rollout.started, now), status, progress));
        }
        for summary in &self.orchestrations {
            let path = workflow_path(WorkflowKind::Orchestration, summary.jid);
            let subject = subject(&path, "Orchestration", &summary.name_text());
            let progress = orchestrations::progress_bar(summary);
            let status = orchestrations::status_badges(summary);
            rows.push(row(subject, age(summary.started, now), status, progress));
        }
        rows.extend(self.open_jobs.iter().map(|job| job_row(job, now)));

        if rows.is_empty() {
            return html! { p class="empty" { "Nothing is running." } };
        }
        let caption = if self.has_more {
            "Only the newest rollouts, orchestrations and jobs"
        } else {
            "Rollouts, orchestrations and jobs"
        };
        let columns = ["Name", "~Started", "State", "Progress"];
        table(caption, &columns, html! { @for row in rows { (row) } })
    }

    fn recent(&self, now: LogicalTime) -> Markup {
        if self.recent_jobs.is_empty() {
            return html! { p class="empty" { "No job has ended recently." } };
        }

        let rows = html! { @for job in &self.recent_jobs { (job_row(job, now)) } };
        table(
            "Jobs that have ended, newest first",
            &["Job", "~Started", "Outcome", "Returned"],
            rows,
        )
    }
}

fn job_row(job: &JobSummary, now: LogicalTime) -> Markup {
    let subject = subject(&job_path(job.jid), &job.function, &job.target.expression);
    row(subject, age(job.opened, now), jobs::job_badge(job), jobs::progress_bar(job))
}

/// Renders `name` as a link to `path`, followed by what the work is aimed at.
fn subject(path: &Path, name: &str, target: &str) -> Markup {
    html! {
        a href=(path) { (truncate(name, CELL_CHARS_MAX)) } " "
        span class="soft" { (code(truncate(target, CELL_CHARS_MAX))) }
    }
}

fn row(subject: Markup, started: Markup, status: Markup, progress: Markup) -> Markup {
    html! {
        tr {
            th scope="row" { (subject) }
            td class="wide soft" { (started) }
            td { (status) }
            td class="nowrap" { (progress) }
        }
    }
}
