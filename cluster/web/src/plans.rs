//! The pages that make a plan and apply it. A plan is a job, so its job's page is its review.
//!
//! **Invariant.** The form that applies a plan carries the plan id of the results on its own page.
//! A minion that returns later is not part of that id, so no change is applied unseen.

use crate::components::{fact, job_path, select_field};
use crate::forms::{
    BatchFields, TargetFields, change_fields, checkbox, correctable, invalid, new_request_id,
    non_empty, parse_checkbox, parse_millis, problem_alert, text_field, with_problem_status,
};
use crate::html::Path;
use crate::layout::{Freshness, Page, Tab};
use crate::long_lists::minion_list;
use crate::run::start_job;
use crate::session::{PostedForm, Viewer};
use crate::states;
use axum::Extension;
use axum::extract::State;
use axum::response::Response;
use maud::{Html, html};
use saltern_api::http::{HttpError, Operator, PathPart, Query};
use saltern_api::routes::extract::Fresh;
use saltern_api::routes::{Api, changes};
use saltern_api_types::SubmitJobRequest;
use saltern_api_types::changes::JobChanges;
use saltern_api_types::undo::{guard_arguments, parse_period};
use saltern_wire::function::split_command_line;
use saltern_wire::patch::{PACKAGES_KEYWORD, PATCH_KEYWORD, REBOOT_KEYWORD};
use saltern_wire::plan::PlanId;
use saltern_wire::target::Target;
use saltern_wire::text::plural;
use saltern_wire::undo::PERIOD_DEFAULT;
use saltern_wire::{MinionId, RequestId};
use serde::Deserialize;
use std::sync::Arc;

/// The fields of the form that makes a plan.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct PlanForm {
    /// The minions to make the plan for.
    #[serde(flatten)]
    target: TargetFields,
    /// The SLS names and options, as on the command line. Without names, the top file applies.
    sls: String,
    /// An earlier revision of the state tree.
    at: String,
    /// The checkbox that also lists leftovers.
    leftovers: String,
    /// The checkbox that leaves out staged revisions.
    current: String,
    /// The kind of updates to install. It makes the plan that of a patch run.
    patch: String,
    /// The globs of the packages to patch, separated by commas.
    packages: String,
    /// The condition under which a patch run reboots a host.
    reboot: String,
}

/// The fields of the form that applies a plan.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct ApplyForm {
    /// The minions of the plan to apply it to.
    #[serde(flatten)]
    target: TargetFields,
    /// The batch options.
    #[serde(flatten)]
    batch: BatchFields,
    /// The time for which the job waits for offline minions, as a duration.
    queue: String,
    /// The period of a guarded run, as a duration.
    confirm_within: String,
    /// The checkbox that makes a minion undo its run if a state fails.
    undo_on_failure: String,
}

impl PlanForm {
    /// Builds the request. Fails with `Invalid` if a field is malformed.
    fn to_request(&self) -> Result<SubmitJobRequest, HttpError> {
        let words = split_command_line(&self.sls).ok_or_else(|| {
            invalid("the list of states has an unclosed quote; close it as you would in a shell")
        })?;
        let leftovers = parse_checkbox("leftovers", &self.leftovers)?;
        let at = non_empty(&self.at);
        let uses_staged = !parse_checkbox("current", &self.current)? && at.is_none();
        let mut request = SubmitJobRequest::plan(self.target.parse()?, words, leftovers, at);

        for (name, value) in [
            (PATCH_KEYWORD, &self.patch),
            (PACKAGES_KEYWORD, &self.packages),
            (REBOOT_KEYWORD, &self.reboot),
        ] {
            request.raw_arguments.extend(non_empty(value).map(|value| format!("{name}={value}")));
        }
        Ok(request.with_staged(uses_staged, &[]))
    }
}

impl ApplyForm {
    /// Returns the form that applies the plan in `report` to all of its minions at once. An undo
    /// is guarded.
    pub(super) fn for_all(report: &JobChanges) -> Self {
        let period = report.is_undo().then(|| format!("{}s", PERIOD_DEFAULT.as_secs()));
        Self {
            target: TargetFields::of(&Target::glob("*")),
            confirm_within: period.unwrap_or_default(),
            ..Self::default()
        }
    }

    /// Builds the request that applies `plan`. Fails with `Invalid` if a field is malformed.
    fn to_request(&self, plan: PlanId) -> Result<SubmitJobRequest, HttpError> {
        let mut request = SubmitJobRequest {
            batch: self.batch.parse()?,
            ttl_ms: parse_millis(&self.queue)?,
            ..SubmitJobRequest::apply_plan(self.target.parse()?, plan)
        };

        let period =
            non_empty(&self.confirm_within).map(parse_period).transpose().map_err(invalid)?;
        let undo_on_failure = parse_checkbox("undo_on_failure", &self.undo_on_failure)?;
        request.raw_arguments.extend(guard_arguments(period, undo_on_failure));
        Ok(request)
    }
}

/// Serves `GET /ui/plan`, which shows the form that makes a plan.
pub async fn show(
    State(api): State<Arc<Api>>,
    viewer: Viewer,
    Query(form): Query<PlanForm>,
) -> Response {
    form_page(&api, &viewer, &form, None)
}

/// Serves `POST /ui/plan` by starting the plan and redirecting to its job. A rejected form is shown
/// again with the reason.
///
/// Fails if the cluster cannot take the job now.
pub async fn make(
    State(api): State<Arc<Api>>,
    viewer: Viewer,
    Extension(operator): Extension<Operator>,
    Extension(posted): Extension<PostedForm>,
) -> Result<Response, HttpError> {
    let form = posted.parse::<PlanForm>()?;
    let started = match form.to_request() {
        Ok(job) => start_job(&api, operator, &posted, job).await,
        Err(error) => Err(error),
    };
    started.or_else(|error| Ok(form_page(&api, &viewer, &form, Some(&correctable(error)?))))
}

/// Serves `GET /ui/plans/{jid}/apply`, which shows the plan and asks for confirmation.
///
/// Fails if there is no such plan that the user may read, or if it would change nothing.
pub async fn confirm(
    State(api): State<Arc<Api>>,
    viewer: Viewer,
    operator: Extension<Operator>,
    id: PathPart,
    fresh: Fresh,
) -> Result<Response, HttpError> {
    let answer = changes::show(State(Arc::clone(&api)), operator, id, fresh).await?;
    let (freshness, report) = Freshness::split(answer);
    let body = confirm_body(&viewer, &report, &ApplyForm::for_all(&report), new_request_id(&api))?;

    let freshness = Some(freshness);
    let page = Page { title: "Apply this plan?", tab: Tab::Plan, freshness, stream: None, body };
    Ok(page.respond(&api, &viewer))
}

/// Serves `POST /ui/plans/{jid}/apply` by applying the plan and redirecting to that job.
///
/// Fails if the form is invalid, or if the API rejects the job.
pub async fn apply(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    PathPart(id): PathPart,
    Extension(posted): Extension<PostedForm>,
) -> Result<Response, HttpError> {
    let plan = id.parse::<PlanId>().map_err(invalid)?;
    let job = posted.parse::<ApplyForm>()?.to_request(plan)?;
    start_job(&api, operator, &posted, job).await
}

/// Returns the path of the page for `action`, which is `apply` or `rollout`, on `plan`.
pub(super) fn plan_path(plan: PlanId, action: &'static str) -> Path {
    Path::new("/ui/plans").segment(plan).segment(action)
}

/// Renders the links that apply a plan or roll it out, if `report` is a plan with changes.
pub(super) fn action_links(report: &JobChanges) -> Html {
    html! {
        @if let Some(plan) = report.plan_with_changes() {
            @if !report.is_patch {
                a id="apply" class="button" href=(plan_path(plan, "apply")) { "Apply…" }
                " "
            }
            @if !report.is_undo() {
                @let class = if report.is_patch { "button" } else { "button quiet" };
                a id="roll-out" class=(class) href=(plan_path(plan, "rollout")) { "Roll out…" }
                " "
            }
        }
    }
}

/// Renders the form that makes a plan.
pub(super) fn form_body(viewer: &Viewer, form: &PlanForm, request_id: RequestId) -> Html {
    html! {
        p {
            @if form.patch.is_empty() {
                "A plan is a dry run that shows what the states would change. "
                "You can review it, and then apply it or roll it out in waves. You can also "
                a href="/ui/plan?patch=security" { "plan a patch run" } "."
            } @else {
                "The plan of a patch run shows the versions that each host would install. "
                "You can review it, and then roll it out in waves."
            }
        }
        form class="column" method="post" action="/ui/plan" {
            (change_fields(viewer, request_id))
            (form.target.controls())
            @if form.patch.is_empty() { (state_controls(form)) } @else { (patch_controls(form)) }
            p class="actions" { button id="do" { "Make a plan" } }
        }
    }
}

fn state_controls(form: &PlanForm) -> Html {
    html! {
        (text_field("sls", "States", &form.sls, "all states in the top file"))
        p class="hint" {
            "Separate SLS names and options with spaces, as in " code { "nginx saltenv=dev" } "."
        }
        (text_field("at", "Revision of the state tree", &form.at, "the newest one"))
        (checkbox("current", "Leave out staged revisions", &form.current))
        (checkbox("leftovers", "Also list what the states no longer mention", &form.leftovers))
    }
}

fn patch_controls(form: &PlanForm) -> Html {
    let scopes = [("security", "Security updates"), ("all", "All updates")];
    let policies = [("never", "Never"), ("if-needed", "If needed"), ("always", "Always")];
    html! {
        (select_field("patch", "Updates", &scopes, &form.patch))
        (text_field("packages", "Packages, such as openssl,linux-*", &form.packages, "all"))
        (select_field("reboot", "Reboot", &policies, &form.reboot))
    }
}

/// Renders the form that applies the plan in `report`, followed by the plan's changes.
///
/// Fails with `Invalid` unless `report` is a plan with changes.
pub(super) fn confirm_body(
    viewer: &Viewer,
    report: &JobChanges,
    form: &ApplyForm,
    request_id: RequestId,
) -> Result<Html, HttpError> {
    let plan = report.plan_with_changes().ok_or_else(|| {
        invalid(format!("job {} is not a plan with changes; make a new plan first", report.jid))
    })?;
    let missing: Vec<MinionId> =
        report.missing.iter().map(|missing| missing.minion.clone()).collect();
    let has_failures = !report.errors.is_empty()
        || report.changes.iter().any(|change| change.state.status.is_failure());

    Ok(html! {
        dl class="facts" {
            (fact("Plan", html! { a href=(job_path(plan.jid)) { (plan) } }))
            (fact("With changes", plural(report.changed_minions().len(), "minion")))
            (fact("Without changes", plural(report.unchanged.len(), "minion")))
        }
        @if has_failures {
            p class="alert bad" { "The plan has failures. Read them below before you apply it." }
        }
        @if !missing.is_empty() {
            div class="alert warn" {
                "These minions have not returned for the plan, and will not be changed: "
                (minion_list(&missing))
            }
        }
        p { "A minion refuses to apply a state that has changed since the plan was made." }
        form class="column" method="post" action=(plan_path(plan, "apply")) {
            (change_fields(viewer, request_id))
            details class="more" {
                summary id="options" { "Apply to some minions only, or in batches" }
                (form.target.controls())
                (form.batch.controls())
                (text_field("queue", "Wait for offline minions, such as 7d", &form.queue, "no"))
            }
            details class="more" open[!form.confirm_within.is_empty()] {
                summary id="guard" { "Let minions undo the changes by themselves" }
                @let label = "Undo if no master can be reached for this long, such as 60s";
                (text_field("confirm_within", label, &form.confirm_within, "none"))
                (checkbox("undo_on_failure", "Undo if a state fails", &form.undo_on_failure))
            }
            p class="actions" {
                button id="do" { "Apply plan" }
                " "
                a class="button quiet" href=(job_path(plan.jid)) { "Cancel" }
            }
        }
        (states::distinct_changes(report))
    })
}

fn form_page(api: &Api, viewer: &Viewer, form: &PlanForm, problem: Option<&HttpError>) -> Response {
    let body = html! {
        (problem_alert(problem))
        (form_body(viewer, form, new_request_id(api)))
    };
    let page = Page { title: "Plan", tab: Tab::Plan, freshness: None, stream: None, body };
    with_problem_status(page.respond(api, viewer), problem)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn the_states_of_a_plan_are_split_as_in_a_shell() {
        let form = |sls: &str| -> PlanForm {
            let fields = json!({"target": "web-*", "sls": sls, "at": " 3 ", "leftovers": "true"});
            serde_json::from_value(fields).expect("a form")
        };

        let request = form("nginx 'pillar={a: b}' vpn").to_request().expect("a request");
        assert_eq!(request.raw_arguments, ["pillar={a: b}", "nginx,vpn", "leftovers=True", "at=3"]);

        let HttpError(error) = form("'nginx").to_request().expect_err("an open quote");
        assert!(error.message.contains("the list of states has an unclosed quote"), "{error:?}");
    }

    #[test]
    fn a_plan_is_applied_with_its_cutoff_and_the_options_of_the_form() {
        let plan = "20261123000630290107-1500";
        let fields = json!({
            "target": "web-1", "batch": "2", "queue": "1h", "confirm_within": "2m",
            "undo_on_failure": "true",
        });
        let form: ApplyForm = serde_json::from_value(fields).expect("a form");

        let request = form.to_request(plan.parse().expect("a plan")).expect("a request");

        assert_eq!(request.raw_arguments, [plan, "confirm_within=120", "undo_on_failure=True"]);
        assert_eq!(request.target, Target::glob("web-1"));
        assert_eq!(request.batch.map(|batch| batch.to_string()), Some("2 at a time".into()));
        assert_eq!(request.ttl_ms, Some(3_600_000));
    }
}
