//! The pages that start a job: a form, then a preview of the matching minions, then the submission.
//!
//! An earlier job or a saved job can fill in the form. It then passes the same preview.

use crate::components::{Tone, badge, fact, job_path};
use crate::forms::{
    TargetFields, change_fields, correctable, hidden_fields, invalid, new_request_id,
    problem_alert, with_problem_status,
};
use crate::html::Path;
use crate::job_form::JobForm;
use crate::layout::{Freshness, Page, Tab};
use crate::long_lists::minion_list;
use crate::session::{PostedForm, Viewer, redirect};
use crate::{function_help, saved_jobs};
use axum::Extension;
use axum::extract::State;
use axum::http::HeaderMap;
use axum::response::Response;
use maud::{Html, html};
use saltern_api::http::{HttpError, JsonBody, Operator, PathPart, Query};
use saltern_api::routes::extract::{ClientRequestId, Fresh};
use saltern_api::routes::{Api, job, saved_command};
use saltern_api_types::query::SubmitQuery;
use saltern_api_types::{JobState, JobSummary, SubmitJobRequest};
use saltern_delivery::watch::Returns;
use saltern_model::access::Role;
use saltern_wire::batch::Batch;
use saltern_wire::plan::{APPLY_PLAN, PLAN};
use saltern_wire::target::{Target, TargetKind};
use saltern_wire::text::plural;
use saltern_wire::{JobId, MinionId, Ordinal, RequestId};
use serde::Deserialize;
use std::sync::Arc;

/// The query parameters that are not fields of the form.
#[derive(Debug, Default, Deserialize)]
pub struct Parameters {
    /// Whether to show the form even if it is filled in.
    #[serde(default)]
    edit: bool,
    /// The job from which to fill in the form.
    again: Option<JobId>,
    /// Whether to target only the minions on which the job `again` failed.
    #[serde(default)]
    failed: bool,
    /// The name of the saved job from which to fill in the form.
    saved: Option<String>,
}

/// The job that a filled-in form would start.
pub(super) struct Preview {
    /// The matching minions that the user may read, sorted.
    pub(super) minions: Vec<MinionId>,
    /// The batch options.
    pub(super) batch: Option<Batch>,
}

/// Serves `GET /ui/run`. Shows the form, or the preview once target and function are filled in. An
/// invalid form is shown again with the reason.
///
/// Fails if the job or the saved job that is to be repeated cannot be read.
pub async fn show(
    State(api): State<Arc<Api>>,
    viewer: Viewer,
    Extension(operator): Extension<Operator>,
    Query(parameters): Query<Parameters>,
    Query(typed): Query<JobForm>,
    fresh: Fresh,
) -> Result<Response, HttpError> {
    let form = fill_in(&api, &operator, &parameters, typed).await?;

    let mut problem = None;
    if form.is_filled_in() && !parameters.edit {
        match preview(&api, &operator, &form).await {
            Ok((freshness, preview)) => {
                let request_ids = [new_request_id(&api), new_request_id(&api)];
                let body = html! {
                    (confirm_body(&viewer, &form, &preview, request_ids))
                    (function_help::help(&form.function))
                };
                let freshness = Some(freshness);
                let page =
                    Page { title: "Run this job?", tab: Tab::Run, freshness, stream: None, body };
                return Ok(page.respond(&api, &viewer));
            }
            Err(error) => problem = Some(correctable(error)?),
        }
    }

    let answer = saved_command::list(State(Arc::clone(&api)), Extension(operator), fresh).await?;
    let (freshness, saved) = Freshness::split(answer);
    let body = html! {
        (problem_alert(problem.as_ref()))
        div class="beside" {
            (form_body(&form))
            (function_help::help(&form.function))
        }
        (function_help::suggestions())
        (saved_jobs::list_body(&viewer, &saved))
    };

    let page = Page { title: "Run", tab: Tab::Run, freshness: Some(freshness), stream: None, body };
    Ok(with_problem_status(page.respond(&api, &viewer), problem.as_ref()))
}

/// Serves `POST /ui/run` by submitting the job and redirecting to its page.
///
/// Fails if the form is invalid, or if the API rejects the job.
pub async fn submit(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    Extension(form): Extension<PostedForm>,
) -> Result<Response, HttpError> {
    let mut job = form.parse::<JobForm>()?.normalized().to_request()?;

    // The user goes to the job's page, which shows the live output.
    job.follow = !saltern_wire::live::sources_of(&job.function).is_empty();
    start_job(&api, operator, &form, job).await
}

/// Submits `job` under the request id in `form`, and redirects to the job's page.
///
/// Fails if the request id is malformed, or if the API rejects the job.
pub(super) async fn start_job(
    api: &Arc<Api>,
    operator: Operator,
    form: &PostedForm,
    job: SubmitJobRequest,
) -> Result<Response, HttpError> {
    let request = ClientRequestId::new(form.field("request").parse::<RequestId>()?);
    let state = State(Arc::clone(api));
    let query = Query(SubmitQuery::default());
    let answer =
        job::submit(state, Extension(operator), request, HeaderMap::new(), query, JsonBody(job))
            .await?;
    let (freshness, submitted) = Freshness::split(answer);

    // With `log_index`, the next page waits until its master knows the job.
    Ok(redirect(&job_path(submitted.jid).query("log_index", freshness.log_index)))
}

/// Renders the links that repeat `job`, if it has ended. A plan is applied from its own page.
pub(super) fn repeat_links(job: &JobSummary) -> Html {
    let path = Path::new("/ui/run").query("again", job.jid);
    let verb = if job.function == PLAN { "Plan" } else { "Run" };

    html! {
        @if job.state == JobState::Done && job.function != APPLY_PLAN {
            a id="again" class="button quiet" href=(path) { (verb) " again…" }
            @if job.failed > 0 && job.failed < job.targeted {
                " "
                a id="again-failed" class="button quiet" href=(path.query("failed", true)) {
                    (verb) " again where it failed…"
                }
            }
        }
    }
}

/// Returns the form for the page: that of the job or the saved job in `parameters`, or else
/// the one that the user has `typed`.
async fn fill_in(
    api: &Arc<Api>,
    operator: &Operator,
    parameters: &Parameters,
    typed: JobForm,
) -> Result<JobForm, HttpError> {
    let fresh = Fresh::already_checked();

    if let Some(jid) = parameters.again {
        let jid = jid.to_string();
        let answer =
            job::view(api, operator.clone(), &jid, Returns::Shortened(None), fresh).await?;
        let (_, view) = Freshness::split(answer);

        let mut form = JobForm::of_job(&view.summary)?;
        if parameters.failed {
            let failed = view.returns.iter().filter(|(_, result)| result.is_failure());
            let ids: Vec<&str> = failed.map(|(minion, _)| minion.as_str()).collect();
            form.target = TargetFields::of(&Target::new(TargetKind::List, ids.join(",")));
        }
        return Ok(form);
    }

    if let Some(name) = &parameters.saved {
        let state = State(Arc::clone(api));
        let name = PathPart(name.clone());
        let answer = saved_command::show(state, Extension(operator.clone()), name, fresh).await?;
        return JobForm::of_request(&answer.0.value.job);
    }

    Ok(typed.normalized())
}

/// Checks `form` and resolves its target. Fails if either is invalid.
async fn preview(
    api: &Arc<Api>,
    operator: &Operator,
    form: &JobForm,
) -> Result<(Freshness, Preview), HttpError> {
    let job = form.to_request()?;
    saltern_wire::function::check_name(&job.function).map_err(invalid)?;
    let (ordinals, _) = api.jobs.resolve(Some(&operator.actor()), &job.target).await?;

    let operator = operator.clone();
    let answer = api
        .read(move |_, tables| {
            let mut minions: Vec<MinionId> = ordinals
                .iter()
                .filter_map(|ordinal| tables.minion_by_ordinal(Ordinal(ordinal)))
                .collect();
            minions.sort();

            // The preview must not reveal minions outside the scope of the user's token.
            minions.retain(|minion| operator.can_read(minion));
            Ok(minions)
        })
        .await?;
    let (freshness, minions) = Freshness::split(answer);
    Ok((freshness, Preview { minions, batch: job.batch }))
}

/// Renders the form with its buttons.
pub(super) fn form_body(form: &JobForm) -> Html {
    html! {
        form class="column" method="get" action="/ui/run" {
            (form.controls())
            p class="actions" {
                button id="preview" { "Show the minions" }
                " "
                button id="help" class="quiet" name="edit" value="true" formnovalidate {
                    "Show help"
                }
            }
        }
    }
}

/// Renders the preview: the job, the minions that it would run on, the form that submits it and,
/// for an admin, the form that saves it. Each form has its own request id.
pub(super) fn confirm_body(
    viewer: &Viewer,
    form: &JobForm,
    preview: &Preview,
    [run_id, save_id]: [RequestId; 2],
) -> Html {
    let minions = &preview.minions;
    let edit_link = html! { a id="edit" class="button quiet" href=(form.edit_path()) { "Edit" } };
    let verb = if form.is_dry_run() { "Dry run" } else { "Run" };

    html! {
        p class="call" {
            code { (form.function) }
            @if form.is_dry_run() { " " (badge(Tone::Busy, "dry run")) }
        }
        dl class="facts" {
            (form.target.fact())
            (fact("Minions", minions.len()))
            @if let Some(batch) = preview.batch { (fact("Batch", batch.to_string())) }
            @if !form.returners.is_empty() { (fact("Returners", &form.returners)) }
            @if !form.arguments.trim().is_empty() {
                // HTML drops the first newline in a `pre`, so add one to preserve the user's own.
                (fact("Arguments", html! { pre { "\n" (form.arguments) } }))
            }
        }
        @if minions.is_empty() {
            p class="alert warn" {
                "No minions match the target, so the job cannot run. Edit the target and try again."
            }
            p class="actions" { (edit_link) }
        } @else {
            div class="names" { (minion_list(minions)) }
            form method="post" action="/ui/run" {
                (change_fields(viewer, run_id))
                (hidden_fields(&form.fields()))
                p class="actions" {
                    button id="do" { (verb) " on " (plural(minions.len(), "minion")) }
                    " "
                    (edit_link)
                }
            }
        }
        @if viewer.has_role(Role::Admin) { (saved_jobs::save_form(viewer, form, save_id)) }
    }
}
