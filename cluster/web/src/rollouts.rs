//! The pages for rollouts: the list, one rollout with its waves, and the confirmation of a command.

use crate::components::{
    Tone, badge, code, fact, form_key_field, hidden_field, job_link, job_path, live_section,
    minion_link, step_anchor, table, timestamp, timestamp_with_age, workflow_path,
};
use crate::html::Path;
use crate::layout::{Freshness, Page, Tab, all_events};
use crate::long_lists::{ITEMS_MAX, folded_table, minion_list, name_list, target_code};
use crate::notices::prose;
use crate::session::{PostedForm, Viewer, redirect};
use crate::states;
use crate::text::NO_VALUE;
use crate::titles::{PlanOutline, rollout_name, rollout_title};
use axum::Extension;
use axum::extract::State;
use axum::response::Response;
use maud::{Html, html};
use saltern_api::http::{HttpError, Operator, PathPart, Query};
use saltern_api::routes::extract::{ClientRequestId, Fresh};
use saltern_api::routes::rollout::{self, MayRollOut};
use saltern_api::routes::{Api, changes, undo};
use saltern_api_types::ApiErrorCode;
use saltern_api_types::changes::JobChanges;
use saltern_api_types::query::{RolloutListQuery, RolloutQuery};
use saltern_model::access::Role;
use saltern_model::automation::workflow::WorkflowKind;
use saltern_model::rollout::{
    MinionState, RolloutControl, RolloutMinion, RolloutStatus, RolloutSummary, RolloutView,
    WaveStatus, WaveView,
};
use saltern_wire::io::draw;
use saltern_wire::text::plural;
use saltern_wire::time::human_millis;
use saltern_wire::{JobId, LogicalTime, MinionId, RequestId};
use serde::Deserialize;
use std::sync::Arc;

/// Returns the commands to a rollout in wave number `wave`, with the labels of their buttons.
fn controls(wave: u32) -> [(RolloutControl, &'static str); 5] {
    [
        (RolloutControl::Approve { wave }, "Approve"),
        (RolloutControl::Pause, "Pause"),
        (RolloutControl::Resume, "Resume"),
        (RolloutControl::Kill, "Kill"),
        (RolloutControl::Unfreeze, "Unfreeze"),
    ]
}

/// Serves `GET /ui/rollouts`. Fails if the API cannot list the rollouts.
pub async fn list(
    State(api): State<Arc<Api>>,
    viewer: Viewer,
    operator: Extension<Operator>,
    fresh: Fresh,
) -> Result<Response, HttpError> {
    let query = Query(RolloutListQuery::default());
    let answer = rollout::list(State(Arc::clone(&api)), operator, query, fresh).await?;
    let (freshness, rollouts) = Freshness::split(answer);
    let plan_of = |rollout: &RolloutSummary| PlanOutline::read(&api, rollout.plan.jid);
    let body = live_section("rollouts", list_body(&rollouts, plan_of, freshness.now(&api)));

    let page = Page {
        title: "Rollouts",
        tab: Tab::Rollouts,
        freshness: Some(freshness),
        stream: Some(all_events()),
        body,
    };
    Ok(page.respond(&api, &viewer))
}

/// Serves `GET /ui/rollouts/{jid}`. Fails if there is no such rollout that the user may read.
pub async fn show(
    State(api): State<Arc<Api>>,
    viewer: Viewer,
    operator: Extension<Operator>,
    id: PathPart,
    fresh: Fresh,
) -> Result<Response, HttpError> {
    let query = Query(RolloutQuery::default());
    let answer = rollout::show(State(Arc::clone(&api)), operator.clone(), id, query, fresh).await?;
    let (freshness, view) = Freshness::split(answer);

    let entries = view.waves.iter().flat_map(|wave| &wave.minions);
    let minions: Vec<MinionId> = entries.map(|entry| entry.minion.clone()).collect();
    let outline = PlanOutline::read(&api, view.summary.plan.jid);
    let offers_undo = view.summary.status.has_ended()
        && !outline.as_ref().is_some_and(|plan| plan.is_patch)
        && view.summary.changed > 0
        && undo::is_permitted(&api, &operator, &minions);

    // The page is still useful if the plan has left the job cache, or is too large to be grouped.
    let plan = PathPart(view.summary.plan.to_string());
    let answer =
        changes::show(State(Arc::clone(&api)), operator, plan, Fresh::already_checked()).await;
    let changes = answer.map(|answer| answer.0.value);
    let body = show_body(&viewer, &view, changes.as_ref(), freshness.now(&api), offers_undo);

    let title = rollout_title(&view.summary, outline.as_ref());
    let page = Page {
        title: &title,
        tab: Tab::Rollouts,
        freshness: Some(freshness),
        stream: Some(all_events()),
        body,
    };
    Ok(page.respond(&api, &viewer))
}

/// The query parameters of the confirmation page.
#[derive(Debug, Deserialize)]
pub struct ConfirmParameters {
    /// The name of the command to confirm.
    operation: String,
    /// The number of the wave that the rollout was in when the operator chose the command.
    #[serde(default)]
    wave: u32,
}

/// Serves `GET /ui/rollouts/{jid}/change`, which describes a command and asks for confirmation.
///
/// Fails if the command is unknown, or if there is no such rollout that the user may read.
pub async fn confirm(
    State(api): State<Arc<Api>>,
    viewer: Viewer,
    operator: Extension<Operator>,
    id: PathPart,
    Query(parameters): Query<ConfirmParameters>,
    fresh: Fresh,
) -> Result<Response, HttpError> {
    let (control, label) = parse_control(&parameters.operation, parameters.wave)?;
    let query = Query(RolloutQuery::default());
    let answer = rollout::show(State(Arc::clone(&api)), operator, id, query, fresh).await?;
    let (freshness, RolloutView { summary, .. }) = Freshness::split(answer);

    // The form carries the request id, so submitting it twice acts only once.
    let request_id = RequestId::from_bytes(draw(&*api.io.entropy));
    let is_dangerous = matches!(control, RolloutControl::Kill | RolloutControl::Unfreeze);
    let outline = PlanOutline::read(&api, summary.plan.jid);
    let body = html! {
        p class="call" { (rollout_title(&summary, outline.as_ref())) }
        dl class="facts" {
            (fact("Rollout id", summary.id.to_string()))
            (fact("Status", status_badge(&summary)))
            (fact("Target", target_code(&summary.target)))
            (fact("Minions", summary.counts_text()))
        }
        p { (prose(summary.consequences(control))) }
        form method="post" action=(rollout_path(summary.id).segment("change")) {
            (form_key_field(&viewer))
            (hidden_field("operation", control.as_str()))
            (hidden_field("wave", parameters.wave))
            (hidden_field("request", request_id))
            p class="actions" {
                button id="do" class=[is_dangerous.then_some("danger")] { (label) " rollout" }
                " "
                a class="button quiet" href=(rollout_path(summary.id)) { "Cancel" }
            }
        }
    };

    let title = format!("{label} this rollout?");
    let page =
        Page { title: &title, tab: Tab::Rollouts, freshness: Some(freshness), stream: None, body };
    Ok(page.respond(&api, &viewer))
}

/// Serves `POST /ui/rollouts/{jid}/change` by carrying out the command and redirecting to the
/// rollout.
///
/// Fails if the form is invalid, or if the API rejects the command.
pub async fn change(
    State(api): State<Arc<Api>>,
    caller: MayRollOut,
    PathPart(id): PathPart,
    Extension(form): Extension<PostedForm>,
) -> Result<Response, HttpError> {
    let id: JobId = id.parse()?;
    let request_id = ClientRequestId::new(form.field("request").parse::<RequestId>()?);

    // No rollout has a wave 0, so an approval without a valid number is refused.
    let wave = form.field("wave").parse().unwrap_or(0);
    let (control, _) = parse_control(form.field("operation"), wave)?;
    let answer = rollout::control(&api, caller, id, control, request_id).await?;

    // With `log_index`, the next page waits until its master has applied this change.
    Ok(redirect(&rollout_path(id).query("log_index", answer.0.log_index.0)))
}

/// Returns the command that is called `name`, with its label. An approval is for `wave`.
///
/// Fails if there is no such command.
fn parse_control(name: &str, wave: u32) -> Result<(RolloutControl, &'static str), HttpError> {
    controls(wave).into_iter().find(|(control, _)| control.as_str() == name).ok_or_else(|| {
        let message = format!(
            "invalid rollout operation {name:?}; expected approve, pause, resume, kill or unfreeze"
        );
        HttpError::new(ApiErrorCode::Invalid, message)
    })
}

fn rollout_path(id: JobId) -> Path {
    workflow_path(WorkflowKind::Rollout, id)
}

/// Renders the page of one rollout at the cluster time `now`. `plan` has the changes of its plan,
/// or the reason why they cannot be shown.
pub(super) fn show_body(
    viewer: &Viewer,
    view: &RolloutView,
    plan: Result<&JobChanges, &HttpError>,
    now: LogicalTime,
    offers_undo: bool,
) -> Html {
    let has_stopped = view.summary.stop.is_some();
    html! {
        (live_section("rollout", html! {
            (overview(viewer, view, now))
            @if offers_undo { p class="actions" { (super::undo::link(view.summary.id)) } }
        }))
        h2 { "Changes" }
        @match plan {
            Ok(plan) => { (states::planned_changes(plan)) },
            Err(error) => {
                p class="empty" { "The plan cannot be shown: " (prose(&error.0.message)) }
            },
        }
        (live_section("waves", html! {
            @for wave in &view.waves { (wave_section(wave, has_stopped)) }
        }))
    }
}

/// Renders the list of `rollouts` at the cluster time `now`. `plan_of` reads the plan of one.
pub(super) fn list_body(
    rollouts: &[RolloutSummary],
    plan_of: impl Fn(&RolloutSummary) -> Option<PlanOutline>,
    now: LogicalTime,
) -> Html {
    if rollouts.is_empty() {
        return html! {
            p class="empty" {
                "There are no rollouts. Start one with " (code("saltern apply --waves"))
                ", or from the page of a plan."
            }
        };
    }

    let rows = html! {
        @for rollout in rollouts {
            @let plan = plan_of(rollout);
            tr {
                th scope="row" {
                    a href=(rollout_path(rollout.id)) { (rollout_name(rollout, plan.as_ref())) }
                    @if let Some(subject) = plan.as_ref().and_then(|plan| plan.subject.as_ref()) {
                        div class="soft" { (subject) }
                    }
                }
                td { (status_badge(rollout)) }
                td class="wide nowrap" { (rollout.wave) " of " (rollout.wave_count) }
                td class="wide" { (progress_bar(rollout)) }
                td { (rollout.failed) " " span class="nowrap" { "(budget " (rollout.budget) ")" } }
                td class="wide" { (rollout.user) }
                td class="wide" { (timestamp_with_age(rollout.started, now)) }
            }
        }
    };
    let columns = ["Rollout", "Status", "~Wave", "~Changed", "Failed", "~User", "~Started"];
    table("Rollouts, newest first", &columns, rows)
}

/// Renders the status of a rollout, its options, and the links to the commands that suit it.
fn overview(viewer: &Viewer, view: &RolloutView, now: LogicalTime) -> Html {
    let summary = &view.summary;
    let duration_or =
        |millis: u64, zero: &str| if millis == 0 { zero.to_owned() } else { human_millis(millis) };

    // The waves, which say more about each failure, are below the changes.
    let entries = view.waves.iter().flat_map(|wave| &wave.minions);
    let failed: Vec<MinionId> =
        entries.filter(|entry| is_failure(entry)).map(|entry| entry.minion.clone()).collect();

    html! {
        @if summary.stop.is_some() {
            p class="alert bad" { "This rollout " (prose(summary.status_text())) "." }
        }
        @if !failed.is_empty() {
            div class="alert bad" { "Failed: " (minion_list(&failed)) }
        }
        @if let Some(text) = summary.freeze_text() { p class="alert warn" { (prose(text)) } }
        @for notice in &view.notices { p class="alert warn" { (prose(notice)) } }

        dl class="facts" {
            (fact("Status", status_badge(summary)))
            @if let Some(wait) = &summary.waiting_for { (fact("Waiting for", prose(wait))) }
            (fact("Changed", progress_bar(summary)))
            (fact("Failed", html! { (summary.failed) " (budget " (summary.budget) ")" }))
            @if summary.skipped > 0 { (fact("Skipped", summary.skipped)) }
            @if !view.unplanned.is_empty() {
                (fact("No usable plan", minion_list(&view.unplanned)))
            }
            (fact("Target", target_code(&summary.target)))
            (fact("Started by", &summary.user))
            (fact("Started", timestamp_with_age(summary.started, now)))
            @if let Some(ended) = summary.ended { (fact("Ended", timestamp(ended))) }
        }
        dl class="facts small" {
            (fact("Batch size", plural(view.concurrency, "minion")))
            (fact("Healthy for", duration_or(view.healthy_for_ms, "one check")))
            (fact("Soak time", duration_or(view.soak_ms, "none")))
            (fact("Offline limit", human_millis(view.timeout_ms)))
            (fact("Time limit", duration_or(view.time_limit_ms, "none")))
            (fact("Confirm within", duration_or(view.confirm_within_ms, "unguarded")))
            (fact("Undo on failure", if view.undo_on_failure { "yes" } else { "no" }))
            (fact("Approval", if view.approve { "before each later wave" } else { "none" }))
            @if let Some(site) = &view.check_site { (fact("URL check", code(site))) }
            @if let Some(window) = &view.window { (fact("Maintenance window", code(window))) }
            @if view.back_to.is_empty() { (fact("Rollback", "none")) }
            @for step in &view.back_to {
                (fact("Rollback", html! {
                    (step.to_string())
                    @if let Some(jid) = step.jid { ", in job " (job_link(jid)) }
                }))
            }
            (fact("Plan", html! { a href=(job_path(summary.plan.jid)) { (summary.plan) } }))
            (fact("Rollout id", code(summary.id)))
        }
        @if viewer.has_role(Role::Operator) { (control_links(summary)) }
    }
}

/// Renders a link to the confirmation page of each command that suits the rollout's status.
fn control_links(summary: &RolloutSummary) -> Html {
    let needed = summary.needed_control();
    let is_offered = |control| match control {
        RolloutControl::Approve { .. } | RolloutControl::Resume | RolloutControl::Unfreeze => {
            needed == Some(control)
        }
        RolloutControl::Pause => {
            matches!(summary.status, RolloutStatus::Running | RolloutStatus::RollingBack)
        }
        RolloutControl::Kill => !summary.status.has_ended(),
    };

    html! {
        p class="actions" {
            @for (control, label) in controls(summary.wave) {
                @if is_offered(control) {
                    @let path = rollout_path(summary.id).segment("change");
                    @let path = path.query("wave", summary.wave);
                    @let class = if needed == Some(control) { "button" } else { "button quiet" };
                    a id=(control.as_str()) class=(class)
                        href=(path.query("operation", control.as_str())) { (label) "…" }
                    " "
                }
            }
        }
    }
}

/// Renders one wave of a rollout. Only a wave that has begun gets a table of its minions.
/// `has_stopped` says that no further minion will start.
fn wave_section(wave: &WaveView, has_stopped: bool) -> Html {
    let state = match wave.status {
        WaveStatus::Pending if has_stopped => badge(Tone::Plain, "not begun"),
        WaveStatus::Pending => badge(Tone::Plain, wave.status),
        WaveStatus::Applying | WaveStatus::Soaking | WaveStatus::Checking => {
            badge(Tone::Busy, wave.status)
        }
        WaveStatus::Skipped => badge(Tone::Warn, wave.status),
        WaveStatus::Done => badge(Tone::Good, wave.status),
        WaveStatus::Failed | WaveStatus::Stopped => badge(Tone::Bad, wave.status),
    };

    let mut minions: Vec<&RolloutMinion> = wave.minions.iter().collect();
    minions.sort_by_key(|entry| entry.rank());
    let count = plural(minions.len(), "minion");
    let failures = wave.minions.iter().filter(|entry| is_failure(entry)).count();

    html! {
        h2 id=(step_anchor(&format!("wave {}", wave.number))) { "Wave " (wave.number) " " (state) }
        @if wave.status == WaveStatus::Pending {
            div class="names" {
                (count) ": "
                (name_list(&wave.minions, ITEMS_MAX, |entry| minion_link(&entry.minion)))
            }
        } @else {
            p class="hint" id=(step_anchor(&format!("check {}", wave.number))) {
                @if let Some(started) = wave.started { "Began at " (timestamp(started)) ". " }
                @if let Some(user) = &wave.approved_by { "Approved by " (user) ". " }
                @if let Some(jid) = wave.check_jid { "Checked again in job " (job_link(jid)) "." }
            }
            (folded_table(
                &format!("{count} of wave {}, failures first", wave.number),
                &["Minion", "State", "Detail", "Job"],
                &minions,
                failures,
                |entry| minion_row(entry, has_stopped),
            ))
        }
    }
}

/// Returns whether the minion has failed, which gives it the first rank.
fn is_failure(entry: &RolloutMinion) -> bool {
    entry.rank() == 0
}

fn minion_row(entry: &RolloutMinion, has_stopped: bool) -> Html {
    let tone = match entry.state {
        MinionState::Pending => Tone::Plain,
        MinionState::Applying | MinionState::RollingBack => Tone::Busy,
        MinionState::Healthy => Tone::Good,
        MinionState::Absent | MinionState::Frozen | MinionState::RolledBack => Tone::Warn,
        MinionState::Failed | MinionState::Lost | MinionState::NotRolledBack => Tone::Bad,
    };

    html! {
        tr {
            th scope="row" { (minion_link(&entry.minion)) }
            td {
                @if entry.failed && tone != Tone::Bad { (badge(Tone::Bad, "failed")) " " }
                @if has_stopped && entry.state == MinionState::Pending {
                    (badge(tone, "not changed"))
                } @else {
                    (badge(tone, entry.state))
                }
            }
            td { (prose(entry.detail.as_deref().unwrap_or(NO_VALUE))) }
            td {
                @if let Some(jid) = entry.jid {
                    a href=(job_path(jid).segment(&entry.minion)) { (jid) }
                } @else {
                    (NO_VALUE)
                }
            }
        }
    }
}

/// Renders the status of a rollout, and whether it keeps minions frozen after its end.
pub(super) fn status_badge(rollout: &RolloutSummary) -> Html {
    let tone = match rollout.status {
        RolloutStatus::Running => Tone::Busy,
        RolloutStatus::Succeeded if rollout.skipped > 0 => Tone::Warn,
        RolloutStatus::Succeeded => Tone::Good,
        RolloutStatus::Paused | RolloutStatus::AwaitingApproval | RolloutStatus::Killed => {
            Tone::Warn
        }
        RolloutStatus::Stopping
        | RolloutStatus::RollingBack
        | RolloutStatus::Stopped
        | RolloutStatus::RolledBack
        | RolloutStatus::RollbackFailed => Tone::Bad,
    };

    html! {
        (badge(tone, rollout.status))
        @if rollout.status == RolloutStatus::Succeeded && rollout.skipped > 0 {
            " " (badge(Tone::Warn, format!("skipped {}", plural(rollout.skipped, "minion"))))
        }
        @if rollout.needs_unfreezing() {
            " " (badge(Tone::Warn, format!("{} frozen", plural(rollout.frozen, "minion"))))
        }
    }
}

/// Renders how many of the minions have started to apply the plan, as a bar and as text.
pub(super) fn progress_bar(rollout: &RolloutSummary) -> Html {
    let count = format!("{} of {}", rollout.changed, rollout.minions);
    html! {
        progress max=(rollout.minions.max(1)) value=(rollout.changed)
            aria-label={ "Changed: " (count) } {}
        " "
        span class="nowrap" { (count) }
    }
}
