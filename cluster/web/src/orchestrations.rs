//! The pages for orchestrations: the list, one orchestration with its steps, and the confirmation
//! before it is paused, resumed or killed.

use crate::components::{
    Tone, badge, cause_links, code, fact, form_key_field, hidden_field, job_link, live_section,
    step_anchor, subject_link, table, timestamp, timestamp_with_age, workflow_path,
};
use crate::html::Path;
use crate::job_action::{Action, ConfirmParameters};
use crate::layout::{Freshness, Page, Tab, all_events};
use crate::notices::prose;
use crate::session::{PostedForm, Viewer, redirect};
use axum::Extension;
use axum::extract::State;
use axum::response::Response;
use maud::{Html, html};
use saltern_api::http::{HttpError, Operator, PathPart, Query};
use saltern_api::routes::extract::{ClientRequestId, Fresh};
use saltern_api::routes::{Api, orchestration};
use saltern_api_types::ApiErrorCode;
use saltern_api_types::orchestration::OrchestrationPage;
use saltern_api_types::query::{OrchestrationListQuery, OrchestrationQuery};
use saltern_model::access::Role;
use saltern_model::automation::orchestration::{
    OrchestrationStatus, OrchestrationStep, OrchestrationSummary, OrchestrationView, StepStatus,
};
use saltern_model::automation::workflow::WorkflowKind;
use saltern_wire::io::draw;
use saltern_wire::text::{plural, truncate};
use saltern_wire::time::human;
use saltern_wire::{JobId, LogicalTime, RequestId};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The states whose ids belong to runner calls or to child orchestrations, and not to jobs.
const RUNNER_STATES: [&str; 3] = ["salt.runner", "salt.wheel", "salt.parallel_runners"];

/// The most characters of an orchestration's name in its title.
const NAME_CHARS_MAX: usize = 100;

/// Serves `GET /ui/orchestrations`. Fails if the API cannot list the orchestrations.
pub async fn list(
    State(api): State<Arc<Api>>,
    viewer: Viewer,
    operator: Extension<Operator>,
    query: Query<OrchestrationListQuery>,
    fresh: Fresh,
) -> Result<Response, HttpError> {
    let only_open = query.0.active;
    let answer = orchestration::list(State(Arc::clone(&api)), operator, query, fresh).await?;
    let (freshness, list) = Freshness::split(answer);
    let body = list_body(&list, only_open, freshness.now(&api));

    let page = Page {
        title: "Orchestrations",
        tab: Tab::Orchestrations,
        freshness: Some(freshness),
        stream: Some(all_events()),
        body,
    };
    Ok(page.respond(&api, &viewer))
}

/// Renders one page of the list of orchestrations, below the links that filter it.
pub(super) fn list_body(page: &OrchestrationPage, only_open: bool, now: LogicalTime) -> Html {
    let columns = ["Orchestration", "~Started by", "~Started", "State", "Steps", "Current step"];
    let rows = html! {
        @for summary in &page.orchestrations {
            tr {
                th scope="row" { a href=(path(summary.jid)) { (summary.name_text()) } }
                td class="wide" {
                    @if let Some(cause) = &summary.cause {
                        (subject_link(cause))
                    } @else {
                        (summary.user)
                    }
                }
                td class="wide" { (timestamp_with_age(summary.started, now)) }
                td { (status_badges(summary)) }
                td { (progress_bar(summary)) }
                td { (summary.current_steps.join(", ")) }
            }
        }
    };

    let list = html! {
        @if page.orchestrations.is_empty() {
            p class="empty" {
                "No orchestrations found. To start one, use "
                code { "saltern orchestration start" } "."
            }
        } @else {
            (table("Orchestrations, newest first", &columns, rows))
        }
        @if let Some(jid) = page.next {
            @let older = Path::new("/ui/orchestrations").query("before", jid);
            p { a rel="next" href=(older.query("active", only_open)) { "Older orchestrations" } }
        }
    };

    html! {
        ul class="choice" aria-label="Orchestration filter" {
            @for (label, is_open) in [("All", false), ("Open", true)] {
                @let link = Path::new("/ui/orchestrations").query("active", is_open);
                @let aria_current = (is_open == only_open).then_some("true");
                li { a href=(link) aria-current=[aria_current] { (label) } }
            }
        }
        (live_section("orchestrations", list))
    }
}

/// Serves `GET /ui/orchestrations/{jid}`.
///
/// Fails if there is no such orchestration, or if the user may not read it.
pub async fn show(
    State(api): State<Arc<Api>>,
    viewer: Viewer,
    operator: Extension<Operator>,
    jid: PathPart,
    fresh: Fresh,
) -> Result<Response, HttpError> {
    let (freshness, view) = fetch(&api, operator, jid, fresh).await?;

    let mut children = BTreeSet::new();
    for &jid in view.steps.iter().filter(|step| calls_runners(step)).flat_map(|step| &step.jids) {
        if api.consensus.tables().orchestration_summary(jid)?.is_some() {
            children.insert(jid);
        }
    }

    let title = title(&view.summary);
    let body = show_body(&viewer, &view, &children, freshness.now(&api));
    let page = Page {
        title: &title,
        tab: Tab::Orchestrations,
        freshness: Some(freshness),
        stream: (!view.summary.status.has_ended()).then(all_events),
        body,
    };
    Ok(page.respond(&api, &viewer))
}

/// Returns the title of an orchestration, which names its SLS.
pub(super) fn title(summary: &OrchestrationSummary) -> String {
    format!("Orchestration {}", truncate(&summary.name_text(), NAME_CHARS_MAX))
}

/// Renders one orchestration with its steps. `children` are the orchestrations that they started.
pub(super) fn show_body(
    viewer: &Viewer,
    view: &OrchestrationView,
    children: &BTreeSet<JobId>,
    now: LogicalTime,
) -> Html {
    let summary = &view.summary;
    let labels = view.step_labels();
    let overview = html! {
        // If the files have errors, the reason only repeats the first one.
        @if let Some(reason) = summary.reason.as_ref().filter(|_| view.errors.is_empty()) {
            p class="alert bad" { (prose(reason)) }
        }
        @if let Some(blocked) = &summary.blocked {
            p class="alert warn" { "Blocked: " (prose(blocked)) }
        }
        dl class="facts" {
            (fact("State", status_badges(summary)))
            (fact("Steps", progress_bar(summary)))
            (fact("Started by", summary.user.as_str()))
            (fact("Started", timestamp_with_age(summary.started, now)))
            @if let Some(cause) = &summary.cause { (fact("Caused by", cause_links(cause))) }
            @if let Some(user) = &summary.paused_by { (fact("Paused by", user.as_str())) }
            @if let Some(ended) = summary.ended { (fact("Ended", timestamp(ended))) }
            (fact("Duration", human(summary.elapsed(now))))
            (fact("Orchestration id", code(summary.jid)))
        }
        // The current steps may be far down in the table.
        @for (step, label) in view.steps.iter().zip(&labels) {
            @let is_current = summary.current_steps.contains(&step.id);
            @if let Some(waits_for) = step.waits_for.as_ref().filter(|_| is_current) {
                @let row = path(summary.jid).fragment(step_anchor(&step.id));
                p class="names" {
                    "Step " a href=(row) { (label) } " waits for " (prose(waits_for)) "."
                }
            }
        }
        @if !summary.status.has_ended() && viewer.has_role(Role::Operator) {
            (action_links(summary))
        }
    };

    let columns = ["Step", "~Function", "State", "Details", "~Duration", "Job"];
    let steps = html! {
        @if !view.errors.is_empty() {
            h2 { "Errors" }
            @for error in &view.errors { pre { (error) } }
        }
        @if !view.steps.is_empty() {
            (table(&plural(view.steps.len(), "step"), &columns, html! {
                @for (step, label) in view.steps.iter().zip(&labels) {
                    (step_row(step, label, children, now))
                }
            }))
        }
    };

    html! {
        (live_section("orchestration-now", overview))
        (live_section("orchestration-steps", steps))
    }
}

/// Renders one step. The row has the step's ID, so that the page of its job can link to it.
fn step_row(
    step: &OrchestrationStep,
    label: &str,
    children: &BTreeSet<JobId>,
    now: LogicalTime,
) -> Html {
    let tone = match step.status {
        StepStatus::Pending | StepStatus::Skipped => Tone::Plain,
        StepStatus::Running => Tone::Busy,
        StepStatus::Succeeded => Tone::Good,
        StepStatus::Failed => Tone::Bad,
        StepStatus::Interrupted => Tone::Warn,
    };

    html! {
        tr id=(step_anchor(&step.id)) {
            th scope="row" { (label) " " span class="ago" { (step.source) } }
            td class="wide nowrap" { (code(&step.function)) }
            td { (badge(tone, step.status.as_str())) }
            td class="sentence" { (prose(step.detail_text())) }
            td class="wide nowrap" {
                @if let Some(elapsed) = step.elapsed(now) { (human(elapsed)) }
            }
            td {
                @for &jid in &step.jids {
                    @if children.contains(&jid) {
                        a href=(path(jid)) { "orchestration " (jid) }
                    } @else if calls_runners(step) {
                        (jid)
                    } @else {
                        (job_link(jid))
                    }
                    " "
                }
            }
        }
    }
}

fn calls_runners(step: &OrchestrationStep) -> bool {
    RUNNER_STATES.contains(&step.function.as_str())
}

/// Renders the state of an orchestration as a whole, and whether it is blocked.
pub(super) fn status_badges(summary: &OrchestrationSummary) -> Html {
    let tone = match summary.status {
        OrchestrationStatus::Starting | OrchestrationStatus::Running => Tone::Busy,
        OrchestrationStatus::Paused | OrchestrationStatus::Killed => Tone::Warn,
        OrchestrationStatus::Succeeded => Tone::Good,
        OrchestrationStatus::Failed | OrchestrationStatus::Stopped => Tone::Bad,
    };

    html! {
        (badge(tone, summary.status.as_str()))
        @if summary.blocked.is_some() { " " (badge(Tone::Warn, "blocked")) }
    }
}

/// Renders how many steps have finished, as a bar and as text.
pub(super) fn progress_bar(summary: &OrchestrationSummary) -> Html {
    html! {
        progress max=(summary.total_steps.max(1)) value=(summary.finished_steps)
            aria-label={ "Steps: " (summary.steps_text()) } {}
        " "
        span class="nowrap" { (summary.steps_text()) }
    }
}

/// Renders the links that pause, resume or kill an open orchestration.
fn action_links(summary: &OrchestrationSummary) -> Html {
    let link = |action: Action, label: &str| {
        let target = path(summary.jid).segment("change").query("operation", action.as_str());
        html! { a class="button quiet" href=(target) { (label) } }
    };

    html! {
        p class="actions" {
            @if summary.status == OrchestrationStatus::Paused {
                (link(Action::Resume, "Resume…"))
            } @else {
                (link(Action::Pause, "Pause…"))
            }
            " "
            (link(Action::Kill, "Kill…"))
        }
    }
}

/// Serves `GET /ui/orchestrations/{jid}/change`, which describes an action and asks for
/// confirmation.
///
/// Fails if there is no such orchestration, or if the user may not read it.
pub async fn confirm(
    State(api): State<Arc<Api>>,
    viewer: Viewer,
    operator: Extension<Operator>,
    jid: PathPart,
    Query(ConfirmParameters { action }): Query<ConfirmParameters>,
    fresh: Fresh,
) -> Result<Response, HttpError> {
    let (freshness, OrchestrationView { summary, .. }) = fetch(&api, operator, jid, fresh).await?;
    let (verb, consequences) = match action {
        Action::Kill => (
            "Kill",
            "No further step will start, and the jobs of the running steps will be killed. Changes \
             that have been made are not undone, and onfail steps do not run.",
        ),
        Action::Pause => (
            "Pause",
            "No further step will start until you resume the orchestration. Minions that are \
             running a step continue.",
        ),
        Action::Resume => ("Resume", "The orchestration will continue with its next step."),
    };

    // The form carries the request id, so submitting it twice acts only once.
    let request_id = RequestId::from_bytes(draw(&*api.io.entropy));
    let button_class = (action == Action::Kill).then_some("danger");
    let body = html! {
        p class="call" { code { (summary.name_text()) } }
        dl class="facts" {
            (fact("Orchestration", summary.jid.to_string()))
            (fact("Steps", summary.steps_text()))
        }
        p { (consequences) }
        form method="post" action=(path(summary.jid).segment("change")) {
            (form_key_field(&viewer))
            (hidden_field("operation", action.as_str()))
            (hidden_field("request", request_id))
            p class="actions" {
                button id="do" class=[button_class] { (verb) " orchestration" }
                " "
                a class="button quiet" href=(path(summary.jid)) { "Cancel" }
            }
        }
    };

    let title = format!("{verb} this orchestration?");
    let freshness = Some(freshness);
    let page = Page { title: &title, tab: Tab::Orchestrations, freshness, stream: None, body };
    Ok(page.respond(&api, &viewer))
}

/// Serves `POST /ui/orchestrations/{jid}/change` by carrying out the action and redirecting to the
/// orchestration.
///
/// Fails if the form is invalid, or if the API rejects the action.
pub async fn change(
    state: State<Arc<Api>>,
    operator: Extension<Operator>,
    jid: PathPart,
    Extension(form): Extension<PostedForm>,
) -> Result<Response, HttpError> {
    let request = ClientRequestId::new(form.field("request").parse::<RequestId>()?);
    let answer = match form.field("operation") {
        "kill" => orchestration::kill(state, operator, jid, request).await?,
        "pause" => orchestration::pause(state, operator, jid, request).await?,
        "resume" => orchestration::resume(state, operator, jid, request).await?,
        other => {
            let message = format!("invalid operation {other:?}; expected kill, pause or resume");
            return Err(HttpError::new(ApiErrorCode::Invalid, message));
        }
    };

    // With `log_index`, the next page waits until its master has applied this change.
    let (freshness, summary) = Freshness::split(answer);
    Ok(redirect(&path(summary.jid).query("log_index", freshness.log_index)))
}

/// Gets an orchestration from the handler of the JSON API.
async fn fetch(
    api: &Arc<Api>,
    operator: Extension<Operator>,
    jid: PathPart,
    fresh: Fresh,
) -> Result<(Freshness, OrchestrationView), HttpError> {
    let query = Query(OrchestrationQuery::default());
    let answer = orchestration::show(State(Arc::clone(api)), operator, jid, query, fresh).await?;
    Ok(Freshness::split(answer))
}

fn path(jid: JobId) -> Path {
    workflow_path(WorkflowKind::Orchestration, jid)
}
