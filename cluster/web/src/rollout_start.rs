//! The pages that start a rollout: the preview of its waves, and the form with its options.
//!
//! The two are separate pages, so the waves that a user confirms always belong to the options that
//! are submitted. The options travel by POST, because the URL of a check may contain a password.

use crate::components::{code, fact, form_key_field, job_path, table, workflow_path};
use crate::forms::{
    Field, change_fields, checkbox, correctable, hidden_fields, invalid, new_request_id, non_empty,
    parse_checkbox, parse_millis, problem_alert, text_field, with_problem_status,
};
use crate::layout::{Freshness, Page, Tab};
use crate::long_lists::minion_list;
use crate::notices::prose;
use crate::plans::plan_path;
use crate::session::{PostedForm, Viewer, redirect};
use crate::titles::PlanOutline;
use axum::Extension;
use axum::extract::State;
use axum::response::Response;
use maud::{Html, html};
use saltern_api::http::{HttpError, JsonBody, PathPart};
use saltern_api::routes::Api;
use saltern_api::routes::extract::{ClientRequestId, Fresh};
use saltern_api::routes::rollout::{self, MayRollOut};
use saltern_api_types::undo::parse_period;
use saltern_model::access::site_of;
use saltern_model::automation::AutomationId;
use saltern_model::automation::workflow::WorkflowKind;
use saltern_model::rollout::{RolloutPreview, RolloutRequest, parse_time_limit};
use saltern_wire::batch::BatchSize;
use saltern_wire::config::list_items;
use saltern_wire::duration::write_millis;
use saltern_wire::plan::PlanId;
use saltern_wire::text::plural;
use saltern_wire::time::human_millis;
use saltern_wire::{RequestId, cast};
use serde::Deserialize;
use std::sync::Arc;

/// The fields of the form. They have the names of the options of `saltern apply --waves`, and an
/// empty one keeps the API's default.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct RolloutForm {
    waves: String,
    budget: String,
    batch: String,
    healthy_for: String,
    soak: String,
    offline_limit: String,
    time_limit: String,
    check: String,
    approve: String,
    window: String,
    back_to: String,
    no_rollback: String,
    confirm_within: String,
    undo_on_failure: String,
}

impl RolloutForm {
    /// Builds the request for `plan`. Fails with `Invalid` if an option is malformed.
    pub(super) fn to_request(&self, plan: PlanId) -> Result<RolloutRequest, HttpError> {
        let size = |text: &str| text.parse::<BatchSize>().map_err(invalid);
        let waves = list_items(&self.waves).map(size).collect::<Result<Vec<_>, _>>()?;
        let time_limit = non_empty(&self.time_limit).map(parse_time_limit).transpose();
        let period = non_empty(&self.confirm_within).map(parse_period).transpose();
        let period_ms = period.map_err(invalid)?.map(cast::millis);

        let default = RolloutRequest::new(plan);
        let request = RolloutRequest {
            plan,
            waves: if waves.is_empty() { default.waves } else { waves },
            budget: non_empty(&self.budget).map(size).transpose()?.unwrap_or(default.budget),
            concurrency: non_empty(&self.batch).map(size).transpose()?,
            healthy_for_ms: parse_millis(&self.healthy_for)?.unwrap_or(default.healthy_for_ms),
            soak_ms: parse_millis(&self.soak)?.unwrap_or(default.soak_ms),
            timeout_ms: parse_millis(&self.offline_limit)?.unwrap_or(default.timeout_ms),
            time_limit_ms: time_limit.map_err(invalid)?.map_or(default.time_limit_ms, cast::millis),
            check_url: non_empty(&self.check).map(str::to_owned),
            approve: parse_checkbox("approve", &self.approve)?,
            window: non_empty(&self.window).map(|name| AutomationId(name.to_owned())),
            back_to: non_empty(&self.back_to).map(str::to_owned),
            no_rollback: parse_checkbox("no_rollback", &self.no_rollback)?,
            confirm_within_ms: period_ms.unwrap_or(default.confirm_within_ms),
            undo_on_failure: parse_checkbox("undo_on_failure", &self.undo_on_failure)?,
        };
        request.check().map_err(invalid)?;
        Ok(request)
    }

    fn fields(&self) -> [Field<'_>; 14] {
        [
            ("waves", &self.waves),
            ("budget", &self.budget),
            ("batch", &self.batch),
            ("healthy_for", &self.healthy_for),
            ("soak", &self.soak),
            ("offline_limit", &self.offline_limit),
            ("time_limit", &self.time_limit),
            ("check", &self.check),
            ("approve", &self.approve),
            ("window", &self.window),
            ("back_to", &self.back_to),
            ("no_rollback", &self.no_rollback),
            ("confirm_within", &self.confirm_within),
            ("undo_on_failure", &self.undo_on_failure),
        ]
    }
}

/// Serves `GET /ui/plans/{jid}/rollout`, which previews a rollout with the default options.
///
/// Fails if the plan id is malformed, or if the cluster cannot answer now.
pub async fn show(
    State(api): State<Arc<Api>>,
    viewer: Viewer,
    caller: MayRollOut,
    PathPart(id): PathPart,
    fresh: Fresh,
) -> Result<Response, HttpError> {
    let plan = id.parse::<PlanId>().map_err(invalid)?;
    preview_page(&api, &viewer, caller, plan, &RolloutForm::default(), fresh).await
}

/// Serves `POST /ui/plans/{jid}/rollout`. The field `step` selects the form, the preview, or the
/// start of the rollout, which redirects to its page.
///
/// Fails if the step is unknown, or if the API refuses to start the rollout.
pub async fn advance(
    State(api): State<Arc<Api>>,
    viewer: Viewer,
    caller: MayRollOut,
    PathPart(id): PathPart,
    Extension(posted): Extension<PostedForm>,
    fresh: Fresh,
) -> Result<Response, HttpError> {
    let plan = id.parse::<PlanId>().map_err(invalid)?;
    let form = posted.parse::<RolloutForm>()?;

    match parse_step(posted.field("step"))? {
        Step::Edit => Ok(form_page(&api, &viewer, plan, &form, None)),
        Step::Preview => preview_page(&api, &viewer, caller, plan, &form, fresh).await,
        Step::Start => {
            let request_id = ClientRequestId::new(posted.field("request").parse::<RequestId>()?);
            let request = JsonBody(form.to_request(plan)?);
            let answer = rollout::start(State(api), caller, request_id, request).await?;
            let (freshness, view) = Freshness::split(answer);

            // With `log_index`, the next page waits until its master knows the rollout.
            let path = workflow_path(WorkflowKind::Rollout, view.summary.id);
            Ok(redirect(&path.query("log_index", freshness.log_index)))
        }
    }
}

/// The button that a user has pressed.
#[derive(Debug)]
enum Step {
    Edit,
    Preview,
    Start,
}

fn parse_step(name: &str) -> Result<Step, HttpError> {
    match name {
        "edit" => Ok(Step::Edit),
        "preview" => Ok(Step::Preview),
        "start" => Ok(Step::Start),
        _ => Err(invalid(format!("invalid step {name:?}; expected edit, preview or start"))),
    }
}

/// Shows the waves that `form` would have, or the form with the reason why it was rejected.
async fn preview_page(
    api: &Arc<Api>,
    viewer: &Viewer,
    caller: MayRollOut,
    plan: PlanId,
    form: &RolloutForm,
    fresh: Fresh,
) -> Result<Response, HttpError> {
    let reject = |error: HttpError| -> Result<Response, HttpError> {
        Ok(form_page(api, viewer, plan, form, Some(&correctable(error)?)))
    };

    let request = match form.to_request(plan) {
        Ok(request) => request,
        Err(error) => return reject(error),
    };
    let state = State(Arc::clone(api));
    let answer = rollout::preview(state, caller, fresh, JsonBody(request.clone())).await;
    let (freshness, preview) = match answer {
        Ok(answer) => Freshness::split(answer),
        Err(error) => return reject(error),
    };

    let page = Page {
        title: "Roll out this plan?",
        tab: Tab::Rollouts,
        freshness: Some(freshness),
        stream: None,
        body: preview_body(viewer, form, &request, &preview, new_request_id(api)),
    };
    Ok(page.respond(api, viewer))
}

fn form_page(
    api: &Api,
    viewer: &Viewer,
    plan: PlanId,
    form: &RolloutForm,
    problem: Option<&HttpError>,
) -> Response {
    let is_patch = PlanOutline::read(api, plan.jid).is_some_and(|plan| plan.is_patch);
    let body = html! {
        (problem_alert(problem))
        (form_body(viewer, plan, form, is_patch))
    };
    let title = "Options of the rollout";
    let page = Page { title, tab: Tab::Rollouts, freshness: None, stream: None, body };
    with_problem_status(page.respond(api, viewer), problem)
}

/// Renders the form with the options for a rollout of `plan`. A patch run has no rollback.
pub(super) fn form_body(viewer: &Viewer, plan: PlanId, form: &RolloutForm, is_patch: bool) -> Html {
    let default = RolloutRequest::new(plan);
    let waves: Vec<String> = default.waves.iter().map(ToString::to_string).collect();
    let budget = default.budget.to_string();
    let offline = write_millis(default.timeout_ms);
    let time_limit = write_millis(default.time_limit_ms);
    let period = write_millis(default.confirm_within_ms);

    html! {
        form class="column" method="post" action=(plan_path(plan, "rollout")) {
            (form_key_field(viewer))
            (text_field("waves", "Minions changed after each wave", &form.waves, &waves.join(",")))
            (text_field("budget", "Stop at this many failed minions", &form.budget, &budget))
            p class="hint" { "A wave with no healthy minion always stops the rollout." }
            (text_field("batch", "Minions changed at once", &form.batch, "the budget"))
            (text_field("healthy_for", "Health checks must pass for", &form.healthy_for, "0s"))
            (text_field("soak", "Soak time after each wave", &form.soak, "0s"))
            (text_field("offline_limit", "Longest time offline", &form.offline_limit, &offline))
            (text_field("time_limit", "Time limit of a state run", &form.time_limit, &time_limit))
            (text_field("confirm_within", "Confirm within", &form.confirm_within, &period))
            p class="hint" {
                "A minion that cannot reach a master for this long undoes the change. Enter "
                (code("none")) " to turn that off."
            }
            (text_field("check", "URL to request after each wave", &form.check, "none"))
            (text_field("window", "Maintenance window", &form.window, "none"))
            @if !is_patch {
                @let label = "States to roll back to";
                (text_field("back_to", label, &form.back_to, "the last good ones"))
                (checkbox("undo_on_failure", "Undo a run that fails", &form.undo_on_failure))
                (checkbox("no_rollback", "Do not roll back after a failure", &form.no_rollback))
            }
            (checkbox("approve", "Wait for approval before each later wave", &form.approve))
            p class="actions" {
                button id="preview" name="step" value="preview" { "Show the waves" }
                " "
                a class="button quiet" href=(job_path(plan.jid)) { "Cancel" }
            }
        }
    }
}

/// Renders the waves of `preview`, the options of `request`, and the form that starts it.
pub(super) fn preview_body(
    viewer: &Viewer,
    form: &RolloutForm,
    request: &RolloutRequest,
    preview: &RolloutPreview,
    request_id: RequestId,
) -> Html {
    // This id leaves out the minions that return for the plan while the user reads the preview.
    let plan = preview.plan;
    let minion_count: usize = preview.waves.iter().map(Vec::len).sum();
    let rows = html! {
        @for (index, minions) in preview.waves.iter().enumerate() {
            tr {
                th scope="row" { "Wave " (index + 1) }
                td { (minions.len()) }
                td class="names" { (minion_list(minions)) }
            }
        }
    };

    html! {
        @for notice in &preview.notices { p class="alert warn" { (prose(notice)) } }
        @if !preview.unplanned.is_empty() {
            div class="alert warn" {
                "In no wave, because they have no usable plan: "
                (minion_list(&preview.unplanned))
            }
        }
        dl class="facts" {
            (fact("Plan", html! { a href=(job_path(plan.jid)) { (plan) } }))
            (fact("Approval", if request.approve { "before each later wave" } else { "none" }))
            (fact("Offline limit", human_millis(request.timeout_ms)))
            @if request.time_limit_ms > 0 {
                (fact("Time limit", human_millis(request.time_limit_ms)))
            }
            @if request.healthy_for_ms > 0 {
                (fact("Healthy for", human_millis(request.healthy_for_ms)))
            }
            @if request.soak_ms > 0 { (fact("Soak time", human_millis(request.soak_ms))) }
            @if let Some(url) = &request.check_url { (fact("URL check", code(site_of(url)))) }
            @if let Some(window) = &request.window { (fact("Maintenance window", code(window))) }
        }
        (table(&plural(preview.waves.len(), "wave"), &["Wave", "Size", "Minions"], rows))
        p { (preview.stop_text()) " " (preview.guard_text()) }
        @for step in &preview.back_to { p { "Rollback: " (step.to_string()) } }
        form method="post" action=(plan_path(plan, "rollout")) {
            (change_fields(viewer, request_id))
            (hidden_fields(&form.fields()))
            p class="actions" {
                button id="do" name="step" value="start" {
                    "Roll out to " (plural(minion_count, "minion"))
                }
                " "
                button id="edit" class="quiet" name="step" value="edit" { "Change options" }
                " "
                a class="button quiet" href=(job_path(plan.jid)) { "Cancel" }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn plan() -> PlanId {
        "20261123000630290107".parse().expect("a plan")
    }

    #[test]
    fn an_empty_form_keeps_the_defaults_of_the_api() {
        assert_eq!(RolloutForm::default().to_request(plan()), Ok(RolloutRequest::new(plan())));
    }

    #[test]
    fn every_option_survives_the_preview_and_reaches_the_request() {
        let typed = json!({
            "waves": "2, 100%", "budget": "5%", "healthy_for": "1s", "soak": "2s",
            "check": "https://a.example/", "approve": "true", "window": "night", "back_to": "7",
            "batch": "10%", "offline_limit": "3s", "time_limit": "none",
            "confirm_within": "none", "undo_on_failure": "true",
        });
        let typed: RolloutForm = serde_json::from_value(typed).expect("a form");

        let hidden = typed.fields().map(|(name, value)| (name.to_owned(), json!(value)));
        let posted: RolloutForm =
            serde_json::from_value(hidden.into_iter().collect()).expect("a form");

        let expected = json!({
            "plan": plan(), "waves": ["2", "100%"], "budget": "5%", "healthy_for_ms": 1000,
            "soak_ms": 2000, "timeout_ms": 3000, "check_url": "https://a.example/",
            "approve": true, "window": "night", "back_to": "7", "concurrency": "10%",
            "time_limit_ms": 0, "confirm_within_ms": 0, "undo_on_failure": true,
        });
        assert_eq!(json!(posted.to_request(plan()).expect("a request")), expected);
    }

    #[test]
    fn an_unknown_step_starts_nothing() {
        let HttpError(error) = parse_step("").expect_err("no step");
        assert!(error.message.contains("expected edit, preview or start"), "{error:?}");
    }
}
