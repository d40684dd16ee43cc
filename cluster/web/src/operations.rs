//! The rows that stand for an operation in a list of jobs. An operation is a rollout, an
//! orchestration, an operation on machines or an adoption.
//!
//! Its jobs are listed beneath its row. Those that have failed or are still open are shown, and the
//! others are folded.

use crate::components::{Tone, badge, job_path, machine_operation_path, workflow_path};
use crate::conditions::age;
use crate::html::Path;
use crate::job_badge::job_badge;
use crate::titles::{PlanOutline, capitalised, job_title, rollout_name};
use crate::{machines, orchestrations, rollouts};
use axum::Extension;
use axum::extract::State;
use maud::{Html, html};
use saltern_api::http::{HttpError, Operator, PathPart, Query};
use saltern_api::routes::extract::Fresh;
use saltern_api::routes::{Api, machine, orchestration, rollout};
use saltern_api_types::operations::{JobGroup, OperationKey, OperationKind};
use saltern_api_types::query::{OperationQuery, OrchestrationQuery, RolloutListQuery};
use saltern_api_types::{JobOutcome, JobState, JobSummary};
use saltern_model::automation::orchestration::OrchestrationSummary;
use saltern_model::automation::workflow::WorkflowKind;
use saltern_model::cloud::Operation;
use saltern_model::rollout::RolloutSummary;
use saltern_wire::text::{plural, truncate};
use saltern_wire::{JobId, LogicalTime};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The most characters of the names of an adoption's minions.
const TARGETS_CHARS_MAX: usize = 48;

/// The contents of the row of one operation.
#[derive(Debug, Clone)]
pub(super) struct OperationRow {
    /// The words that say what the operation does.
    pub(super) name: String,
    /// The subject of a rollout's commit.
    pub(super) subject: Option<String>,
    /// The page of the operation. An adoption has none.
    pub(super) path: Option<Path>,
    /// The badges for its state.
    pub(super) status: Html,
    /// Its progress, which may be empty.
    pub(super) progress: Html,
    /// The user who started it.
    pub(super) user: String,
    /// The time at which it started.
    pub(super) started: LogicalTime,
}

/// The rows of the operations that the user may read, by id.
#[derive(Debug, Default)]
pub(super) struct Operations(BTreeMap<JobId, OperationRow>);

impl Operations {
    /// Adds the operations that have opened `jobs`.
    ///
    /// One that cannot be read is left out, and [`Self::row_of`] then describes it by its jobs.
    pub(super) async fn add_for(
        &mut self,
        api: &Arc<Api>,
        operator: &Operator,
        jobs: &[JobSummary],
    ) {
        let mut missing = BTreeSet::new();
        for job in jobs {
            if let Some(OperationKey::Driven(kind, id)) = OperationKey::of(job)
                && !self.0.contains_key(&id)
            {
                missing.insert((kind, id));
            }
        }

        // The list of rollouts is cheaper than one rollout, whose view has a row for each minion.
        if missing.iter().any(|(kind, _)| *kind == OperationKind::Rollout) {
            let state = State(Arc::clone(api));
            let caller = Extension(operator.clone());
            let query = Query(RolloutListQuery::default());
            let answer = rollout::list(state, caller, query, Fresh::already_checked()).await;
            for rollout in answer.map(|answer| answer.0.value).unwrap_or_default() {
                if missing.remove(&(OperationKind::Rollout, rollout.id)) {
                    self.add_rollout(api, &rollout);
                }
            }
        }

        for (kind, id) in missing {
            if let Ok(Some(row)) = read_row(api, operator, kind, id).await {
                self.0.insert(id, row);
            }
        }
    }

    /// Adds a rollout that the user may read.
    pub(super) fn add_rollout(&mut self, api: &Api, rollout: &RolloutSummary) {
        self.0.insert(rollout.id, OperationRow::of_rollout(api, rollout));
    }

    /// Adds an orchestration that the user may read.
    pub(super) fn add_orchestration(&mut self, summary: &OrchestrationSummary) {
        self.0.insert(summary.jid, OperationRow::of_orchestration(summary));
    }

    /// Returns the row of the operation `id`, or `None` if it has not been added.
    pub(super) fn get(&self, id: JobId) -> Option<&OperationRow> {
        self.0.get(&id)
    }

    /// Returns the row for the operation of `group`.
    pub(super) fn row_of(&self, group: &JobGroup<'_>) -> OperationRow {
        let known = group.id.and_then(|id| self.get(id));
        known.cloned().unwrap_or_else(|| OperationRow::of_jobs(group))
    }
}

impl OperationRow {
    /// Renders the name, as a link if the operation has a page.
    pub(super) fn link(&self) -> Html {
        html! {
            @if let Some(path) = &self.path { a href=(path) { (self.name) } } @else { (self.name) }
        }
    }

    fn of_rollout(api: &Api, rollout: &RolloutSummary) -> Self {
        let plan = PlanOutline::read(api, rollout.plan.jid);
        Self {
            name: rollout_name(rollout, plan.as_ref()),
            subject: plan.and_then(|plan| plan.subject),
            path: Some(workflow_path(WorkflowKind::Rollout, rollout.id)),
            status: rollouts::status_badge(rollout),
            progress: rollouts::progress_bar(rollout),
            user: rollout.user.clone(),
            started: rollout.started,
        }
    }

    fn of_orchestration(summary: &OrchestrationSummary) -> Self {
        Self {
            name: orchestrations::title(summary),
            subject: None,
            path: Some(workflow_path(WorkflowKind::Orchestration, summary.jid)),
            status: orchestrations::status_badges(summary),
            progress: orchestrations::progress_bar(summary),
            user: summary.user.clone(),
            started: summary.started,
        }
    }

    fn of_machines(operation: &Operation) -> Self {
        Self {
            name: machines::operation::title(operation),
            subject: None,
            path: Some(machine_operation_path(operation.jid)),
            status: machines::operation::stage_badge(operation),
            progress: Html::default(),
            user: operation.user.clone(),
            started: operation.started,
        }
    }

    /// Describes an operation of which only some jobs are known. Their success does not show that
    /// the operation has succeeded, so the status only counts them.
    fn of_jobs(group: &JobGroup<'_>) -> Self {
        let targets: BTreeSet<&str> =
            group.jobs.iter().map(|job| job.target.expression.as_str()).collect();
        let targets = truncate(&Vec::from_iter(targets).join(", "), TARGETS_CHARS_MAX);

        let failed = group.failed_jobs();
        let status = if failed > 0 {
            badge(Tone::Bad, format!("{} failed", plural(failed, "job")))
        } else if group.jobs.iter().any(|job| job.state == JobState::Open) {
            badge(Tone::Busy, "open")
        } else {
            badge(Tone::Plain, plural(group.jobs.len(), "job"))
        };

        let oldest = group.jobs.iter().min_by_key(|job| job.opened);
        Self {
            name: format!("{} on {targets}", capitalised(group.kind.noun())),
            subject: None,
            path: None,
            status,
            progress: Html::default(),
            user: oldest.map(|job| job.user.clone()).unwrap_or_default(),
            started: oldest.map_or(LogicalTime::ZERO, |job| job.opened),
        }
    }
}

/// Renders the row that lists `jobs` beneath their operation, in a table of `columns` columns.
/// Renders nothing if there are no jobs.
pub(super) fn jobs_beneath(jobs: &[&JobSummary], columns: usize, now: LogicalTime) -> Html {
    let (folded, shown): (Vec<&JobSummary>, Vec<&JobSummary>) =
        jobs.iter().copied().partition(|job| job.outcome == JobOutcome::Succeeded);
    let noun = if shown.is_empty() { "job" } else { "more job" };

    html! {
        @if let Some(oldest) = jobs.last() {
            tr class="beneath" {
                td colspan=(columns) {
                    @if !shown.is_empty() { (job_lines(&shown, now)) }
                    @if !folded.is_empty() {
                        // The key keeps the list open when a refresh moves the row down.
                        details data-key=(oldest.jid) {
                            summary { (plural(folded.len(), noun)) }
                            (job_lines(&folded, now))
                        }
                    }
                }
            }
        }
    }
}

fn job_lines(jobs: &[&JobSummary], now: LogicalTime) -> Html {
    html! {
        ul {
            @for &job in jobs {
                li {
                    (job_badge(job)) " "
                    a href=(job_path(job.jid)) { (job_title(job)) } " "
                    span class="soft" {
                        (job.returned) " of " (job.targeted) " returned, " (age(job.opened, now))
                    }
                }
            }
        }
    }
}

/// Reads one operation through the API. Returns `None` for the kinds that are not read one by one.
async fn read_row(
    api: &Arc<Api>,
    operator: &Operator,
    kind: OperationKind,
    id: JobId,
) -> Result<Option<OperationRow>, HttpError> {
    let state = State(Arc::clone(api));
    let caller = Extension(operator.clone());
    let part = PathPart(id.to_string());
    let fresh = Fresh::already_checked();

    match kind {
        OperationKind::Orchestration => {
            let query = Query(OrchestrationQuery::default());
            let view = orchestration::show(state, caller, part, query, fresh).await?.0.value;
            Ok(Some(OperationRow::of_orchestration(&view.summary)))
        }
        OperationKind::Machines => {
            let query = Query(OperationQuery::default());
            let operation = machine::operation(state, caller, part, query, fresh).await?.0.value;
            Ok(Some(OperationRow::of_machines(&operation)))
        }
        OperationKind::Rollout | OperationKind::Adoption => Ok(None),
    }
}
