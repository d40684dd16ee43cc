//! The part of the home page that shows what is running now, and the jobs that ended last.

use crate::components::{job_path, table, workflow_path};
use crate::conditions::age;
use crate::job_badge::job_badge;
use crate::jobs;
use crate::layout::Freshness;
use crate::notices::prose;
use crate::operations::{OperationRow, Operations, jobs_beneath};
use crate::orchestrations;
use crate::titles::{job_title, rollout_name};
use axum::Extension;
use axum::extract::State;
use maud::{Html, html};
use saltern_api::http::{HttpError, Operator, Query};
use saltern_api::routes::extract::Fresh;
use saltern_api::routes::{Api, job, orchestration, rollout};
use saltern_api_types::operations::{JobEntry, OperationKey, group_jobs};
use saltern_api_types::query::{JobListQuery, OrchestrationListQuery, RolloutListQuery};
use saltern_api_types::{JobState, JobSummary};
use saltern_model::automation::orchestration::OrchestrationSummary;
use saltern_model::automation::workflow::WorkflowKind;
use saltern_model::rollout::{RolloutStatus, RolloutSummary};
use saltern_wire::text::plural;
use saltern_wire::{JobId, LogicalTime};
use std::sync::Arc;

/// The most entries of each kind that are shown. Their own lists have the others.
const ROWS_MAX: usize = 5;

/// The number of the newest jobs among which the rows are looked for. Some of them are still open,
/// and one operation can have dozens.
const JOBS_SEARCHED: usize = 50;

/// The headings of both tables.
const COLUMNS: [&str; 4] = ["Name", "~Started", "State", "Progress"];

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
    /// The rows of the rollouts and the orchestrations, and of the operations of the jobs.
    pub(super) operations: Operations,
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

        let limit = Some(JOBS_SEARCHED);
        let query = JobListQuery { limit, scheduled: Some(false), ..JobListQuery::default() };
        let answer = job::list(state(), caller(), Query(query), fresh()).await?;
        let (_, newest) = Freshness::split(answer);
        let recent_jobs = jobs_of_first_rows(newest.jobs);

        let mut operations = Operations::default();
        for rollout in &rollouts {
            operations.add_rollout(api, rollout);
        }
        for summary in &orchestrations.orchestrations {
            operations.add_orchestration(summary);
        }
        operations.add_for(api, operator, &open.jobs).await;
        operations.add_for(api, operator, &recent_jobs).await;

        Ok(Self {
            rollouts,
            has_more: open.next.is_some() || orchestrations.next.is_some(),
            orchestrations: orchestrations.orchestrations,
            open_jobs: open.jobs,
            recent_jobs,
            operations,
        })
    }

    /// Describes the rollouts and orchestrations that wait for an operator, each with its id.
    pub(super) fn warnings(&self) -> Vec<(String, Html)> {
        let mut warnings = Vec::new();

        for rollout in &self.rollouts {
            let path = workflow_path(WorkflowKind::Rollout, rollout.id);
            let link = match self.operations.get(rollout.id) {
                Some(operation) => operation.link(),
                None => html! { a href=(path) { (rollout_name(rollout, None)) } },
            };
            let id = rollout.id.to_string();
            if rollout.needs_unfreezing() {
                let frozen = plural(rollout.frozen, "minion");
                warnings.push((id, html! { (link) " has ended, and keeps " (frozen) " frozen." }));
            } else if rollout.status == RolloutStatus::AwaitingApproval {
                warnings.push((id, html! { (link) " is waiting for approval." }));
            }
        }

        for summary in &self.orchestrations {
            let Some(reason) = &summary.blocked else { continue };
            let path = workflow_path(WorkflowKind::Orchestration, summary.jid);
            let link = html! { a href=(path) { (orchestrations::title(summary)) } };
            let id = summary.jid.to_string();
            warnings.push((id, html! { (link) " is blocked: " (prose(reason)) }));
        }
        warnings
    }

    /// Renders what is running and what ended last, side by side.
    pub(super) fn render(&self, now: LogicalTime) -> Html {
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

    fn running(&self, now: LogicalTime) -> Html {
        let rollouts = self.rollouts.iter().filter(|rollout| rollout.ended.is_none());
        let mut ids: Vec<JobId> = rollouts.take(ROWS_MAX).map(|rollout| rollout.id).collect();
        ids.extend(self.orchestrations.iter().map(|summary| summary.jid));

        // An operation is listed even while none of its jobs is open.
        let mut rows = Vec::new();
        for &id in &ids {
            let Some(operation) = self.operations.get(id) else { continue };
            let own = self.open_jobs.iter().filter(|job| operation_id(job) == Some(id));
            rows.push(operation_rows(operation, &own.collect::<Vec<_>>(), now));
        }
        for entry in group_jobs(&self.open_jobs) {
            let is_listed = match &entry {
                JobEntry::Job(_) => false,
                JobEntry::Operation(group) => group.id.is_some_and(|id| ids.contains(&id)),
            };
            if !is_listed {
                rows.push(self.entry_rows(&entry, now));
            }
        }

        if rows.is_empty() {
            return html! { p class="empty" { "Nothing is running." } };
        }
        let caption = if self.has_more {
            "Only the newest rollouts, orchestrations and jobs"
        } else {
            "Rollouts, orchestrations and jobs"
        };
        table(caption, &COLUMNS, html! { @for row in rows { (row) } })
    }

    fn recent(&self, now: LogicalTime) -> Html {
        if self.recent_jobs.is_empty() {
            return html! { p class="empty" { "No job has ended recently." } };
        }

        let entries = group_jobs(&self.recent_jobs);
        let rows = html! { @for entry in &entries { (self.entry_rows(entry, now)) } };
        table("Jobs that have ended, newest first", &COLUMNS, rows)
    }

    fn entry_rows(&self, entry: &JobEntry<'_>, now: LogicalTime) -> Html {
        match entry {
            JobEntry::Job(job) => {
                let name = html! { a href=(job_path(job.jid)) { (job_title(job)) } };
                row(&name, &age(job.opened, now), &job_badge(job), &jobs::progress_bar(job))
            }
            JobEntry::Operation(group) => {
                operation_rows(&self.operations.row_of(group), &group.jobs, now)
            }
        }
    }
}

/// Returns those of the `newest` jobs that have ended and that make up the first [`ROWS_MAX`] rows.
fn jobs_of_first_rows(mut newest: Vec<JobSummary>) -> Vec<JobSummary> {
    newest.retain(|job| job.state == JobState::Done);

    let mut shown = Vec::new();
    for entry in group_jobs(&newest).into_iter().take(ROWS_MAX) {
        match entry {
            JobEntry::Job(job) => shown.push(job.clone()),
            JobEntry::Operation(group) => shown.extend(group.jobs.into_iter().cloned()),
        }
    }
    shown
}

/// Returns the id of the operation that has opened `job`, if that operation has an id.
fn operation_id(job: &JobSummary) -> Option<JobId> {
    match OperationKey::of(job)? {
        OperationKey::Driven(_, id) => Some(id),
        OperationKey::Adoption { .. } => None,
    }
}

fn operation_rows(operation: &OperationRow, jobs: &[&JobSummary], now: LogicalTime) -> Html {
    let started = age(operation.started, now);
    html! {
        (row(&operation.link(), &started, &operation.status, &operation.progress))
        (jobs_beneath(jobs, COLUMNS.len(), now))
    }
}

fn row(name: &Html, started: &Html, status: &Html, progress: &Html) -> Html {
    html! {
        tr {
            th scope="row" { (name) }
            td class="wide soft" { (started) }
            td { (status) }
            td class="nowrap" { (progress) }
        }
    }
}
