//! The pages of the reactor: the list of rules, one rule with its reactions, and one event with
//! what each rule did about it. The page of one rule also serves every other kind of automation.

use crate::automations;
use crate::components::{
    Tone, automation_link, automation_path, badge, cause_links, code, event_link, fact,
    form_key_field, hidden_field, job_link, live_section, state_badges, table, timestamp_with_age,
};
use crate::json;
use crate::layout::{Freshness, Page, Tab, all_events};
use crate::notices::prose;
use crate::session::{PostedForm, Viewer, redirect};
use axum::Extension;
use axum::extract::State;
use axum::response::Response;
use maud::{Html, html};
use saltern_api::http::{HttpError, JsonBody, Operator, PathPart, Query};
use saltern_api::routes::extract::{ClientRequestId, Fresh};
use saltern_api::routes::{Api, automation};
use saltern_api_types::ApiErrorCode;
use saltern_api_types::automation::{Explanation, PhaseStatus, Verdict};
use saltern_api_types::query::ReactionsQuery;
use saltern_api_types::reactor::{
    AutomationView, EventReport, RetryReactionRequest, effect_text, kind_word, outcome_text,
    skip_text, source_text,
};
use saltern_model::access::Role;
use saltern_model::automation::reaction::{ActionOutcome, ActionRecord, JobEffect, ReactionRecord};
use saltern_model::automation::{AutomationId, DefinitionKind, to_config};
use saltern_wire::event::Cursor;
use saltern_wire::io::draw;
use saltern_wire::{LogicalTime, RequestId};
use serde::Deserialize;
use std::sync::Arc;

/// The number of reactions on one page of a rule.
const REACTIONS_PER_PAGE: usize = 50;

/// Serves `GET /ui/reactor`. Fails if the user may not read all minions.
pub async fn list(
    State(api): State<Arc<Api>>,
    viewer: Viewer,
    operator: Extension<Operator>,
    fresh: Fresh,
) -> Result<Response, HttpError> {
    automations::respond(api, &viewer, operator, fresh, "Reactor", Tab::Reactor, list_body).await
}

/// Returns the entry of the navigation whose list includes the automation `view`.
fn list_tab(view: &AutomationView) -> Tab {
    if view.schedule().is_some() {
        Tab::Schedules
    } else if view.returner().is_some() {
        Tab::Returners
    } else if view.peers().is_some() {
        Tab::Peers
    } else if view.as_window().is_some() {
        Tab::Windows
    } else {
        Tab::Reactor
    }
}

/// Renders the table of the rules, and of the other automations that have no list of their own.
pub(super) fn list_body(automations: &[AutomationView], now: LogicalTime) -> Html {
    let has_no_list = |view: &&AutomationView| list_tab(view) == Tab::Reactor;
    let views: Vec<&AutomationView> = automations.iter().filter(has_no_list).collect();
    if views.is_empty() {
        return automations::none_defined("There are no rules.");
    }

    let columns = ["Name", "~Kind", "State", "Lag", "Actions", "Failed", "~Skipped"];
    let rows = html! {
        @for view in views {
            @let counts = &view.automation.counts;
            tr {
                th scope="row" { (automation_link(view.id())) }
                td class="wide" { (kind_word(&view.automation.definition.kind)) }
                td { (state_badges(view, now)) }
                td { (view.lag_text()) }
                td { (counts.acted) }
                td { (counts.failed) }
                td class="wide" { (counts.skipped.values().sum::<u64>()) }
            }
        }
    };
    table("Rules and other automations", &columns, rows)
}

/// The query parameters of a rule's page.
#[derive(Debug, Default, Deserialize)]
pub struct RuleParameters {
    /// The event of the last reaction on the previous page.
    before: Option<Cursor>,
}

/// Serves `GET /ui/automations/{id}`. Fails if there is no such automation, or if the user may not
/// read all minions.
pub async fn show(
    State(api): State<Arc<Api>>,
    viewer: Viewer,
    operator: Extension<Operator>,
    PathPart(id): PathPart,
    Query(parameters): Query<RuleParameters>,
    fresh: Fresh,
) -> Result<Response, HttpError> {
    let state = || State(Arc::clone(&api));
    let answer = automation::show(state(), operator.clone(), PathPart(id.clone()), fresh).await?;
    let (freshness, view) = Freshness::split(answer);

    let query =
        Query(ReactionsQuery { before: parameters.before, limit: Some(REACTIONS_PER_PAGE) });
    let checked = Fresh::already_checked();
    let answer = automation::history(state(), operator, PathPart(id), query, checked).await?;
    let (_, records) = Freshness::split(answer);

    let request_id = || RequestId::from_bytes(draw(&*api.io.entropy));
    let body = show_body(&viewer, &view, &records, &request_id, freshness.now(&api));
    let (initial, rest) = view.automation.definition.noun().split_at(1);
    let title = format!("{}{rest} {}", initial.to_uppercase(), view.id());
    let page = Page {
        title: &title,
        tab: list_tab(&view),
        freshness: Some(freshness),
        stream: Some(all_events()),
        body,
    };
    Ok(page.respond(&api, &viewer))
}

/// Renders one automation: its state, its reactions or runs, and its definition. `request_id` makes
/// the request id of each form.
pub(super) fn show_body(
    viewer: &Viewer,
    view: &AutomationView,
    records: &[ReactionRecord],
    request_id: &dyn Fn() -> RequestId,
    now: LogicalTime,
) -> Html {
    let automation = &view.automation;

    let summary = html! {
        dl class="facts" {
            (fact("State", state_badges(view, now)))
            @if let Some(pause) = &automation.paused {
                (fact("Paused", timestamp_with_age(pause.since, now)))
            }
            @for (name, value) in view.facts() { (fact(name, prose(value))) }
        }
        @if let Some(waiting_for) = &view.status.waiting_for {
            p { "Reason: " (prose(waiting_for)) }
        }
        @if let Some(error) = &automation.last_error {
            p {
                "Last failure, " (timestamp_with_age(error.time, now))
                @if error.event != Cursor::default() && view.schedule().is_none() {
                    ", for event " (event_link(error.event))
                }
                ": " (prose(&error.message))
            }
        }
        @if let Some(phase) = &view.status.phase { (current_phase(phase, now)) }
    };

    html! {
        (live_section("rule-now", summary))
        @if viewer.has_role(Role::Admin) && view.is_pushed() {
            (pause_form(viewer, view, request_id()))
            @if view.schedule().is_some() { (run_form(viewer, view, request_id())) }
        }
        @if view.is_pushed() {
            @if view.returner().is_none() && view.peers().is_none() {
                h2 { "History" }
                (live_section("rule-reactions", history(view, records, now)))
            }
            h2 { "Definition" }
            (json::full(&to_config(std::slice::from_ref(&automation.definition))))
        }
    }
}

/// Serves `POST /ui/automations/{id}/change` by pausing or resuming an automation, retrying a
/// reaction or running a schedule, and redirecting to the automation's page.
///
/// Fails if the form is invalid, or if the API rejects the change.
pub async fn change(
    state: State<Arc<Api>>,
    operator: Extension<Operator>,
    PathPart(id): PathPart,
    Extension(form): Extension<PostedForm>,
) -> Result<Response, HttpError> {
    let request_id = ClientRequestId::new(form.field("request").parse::<RequestId>()?);
    let path = automation_path(&AutomationId(id.clone()));
    let id = PathPart(id);
    let invalid = |name: &str| {
        let message = format!("invalid {name} {:?} in the form; reload the page", form.field(name));
        HttpError::new(ApiErrorCode::Invalid, message)
    };

    let freshness = match form.field("operation") {
        "pause" => Freshness::split(automation::pause(state, operator, id, request_id).await?).0,
        "resume" => Freshness::split(automation::resume(state, operator, id, request_id).await?).0,
        "run" => {
            Freshness::split(automation::run_schedule(state, operator, id, request_id).await?).0
        }
        "retry" => {
            let event = form.field("event").parse().map_err(|_| invalid("event"))?;
            let request = JsonBody(RetryReactionRequest { event });
            Freshness::split(automation::retry(state, operator, id, request_id, request).await?).0
        }
        _ => return Err(invalid("operation")),
    };

    // With `log_index`, the next page waits until its master has applied this change.
    Ok(redirect(&path.query("log_index", freshness.log_index)))
}

/// Serves `GET /ui/events/{id}`. Fails if there is no such event, or if the user may not read it.
pub async fn show_event(
    State(api): State<Arc<Api>>,
    viewer: Viewer,
    operator: Extension<Operator>,
    id: PathPart,
    fresh: Fresh,
) -> Result<Response, HttpError> {
    let answer = automation::explain(State(Arc::clone(&api)), operator, id, fresh).await?;
    let (freshness, report) = Freshness::split(answer);
    let request_id = || RequestId::from_bytes(draw(&*api.io.entropy));
    let body = event_body(&viewer, &report, &request_id, freshness.now(&api));

    let title = format!("Event {}", report.event.tag);
    let page = Page {
        title: &title,
        tab: Tab::Events,
        freshness: Some(freshness),
        stream: Some(all_events()),
        body,
    };
    Ok(page.respond(&api, &viewer))
}

/// Renders one event, and why each rule did or did not react to it. `request_id` makes the request
/// id of each form.
pub(super) fn event_body(
    viewer: &Viewer,
    report: &EventReport,
    request_id: &dyn Fn() -> RequestId,
    now: LogicalTime,
) -> Html {
    let event = &report.event;
    let records = report.rules.iter().flatten().filter_map(|rule| rule.record.as_ref());
    let failed: Vec<&ReactionRecord> = records.filter(|record| has_failure(record)).collect();

    html! {
        dl class="facts" {
            (fact("Time", timestamp_with_age(event.time, now)))
            (fact("Sent by", event.sender()))
            @if let Some(cause) = &event.cause { (fact("Caused by", cause_links(cause))) }
            (fact("Event id", code(event.cursor())))
        }
        h2 { "Rules" }
        @if let Some(rules) = &report.rules {
            (live_section("event-rules", explanations(rules)))
        } @else {
            p class="empty" { "Only users who may read all minions can see the rules." }
        }
        @if viewer.has_role(Role::Admin) {
            @for record in failed { (retry_form(viewer, record, request_id())) }
        }
        h2 { "Data" }
        (json::full(&event.data))
    }
}

/// Renders the phase of a rule with phases, and the numbers that its conditions use.
fn current_phase(phase: &PhaseStatus, now: LogicalTime) -> Html {
    html! {
        dl class="facts" {
            (fact("Phase", &phase.name))
            (fact("Phase began", timestamp_with_age(phase.since, now)))
        }
        @for (name, numbers) in &phase.values {
            h2 { "Value " (name) }
            (json::preview(&serde_json::json!(numbers)))
        }
    }
}

/// Renders one page of a rule's reactions or of a schedule's runs, with a link to the next page if
/// this one is full.
fn history(view: &AutomationView, records: &[ReactionRecord], now: LogicalTime) -> Html {
    let noun = if view.schedule().is_some() { "runs" } else { "reactions" };
    let Some(last) = records.last() else {
        return html! { p class="empty" { "No " (noun) " found." } };
    };

    html! {
        @if view.schedule().is_some() {
            (automations::runs_table(records, now))
        } @else {
            (reactions_table(records, now))
        }
        @if records.len() == REACTIONS_PER_PAGE {
            @let older = automation_path(view.id()).query("before", last.event);
            p { a rel="next" href=(older) { "Older " (noun) } }
        }
    }
}

fn reactions_table(records: &[ReactionRecord], now: LogicalTime) -> Html {
    let rows = html! {
        @for record in records {
            tr {
                th scope="row" { (event_link(record.event)) }
                td class="tag" { (code(&record.tag)) }
                td class="wide" { (timestamp_with_age(record.time, now)) }
                td { (outcomes(record)) }
            }
        }
    };
    table("Reactions, newest first", &["Event", "Tag", "~Time", "Outcome"], rows)
}

/// Renders the table of what each rule did about one event.
fn explanations(rules: &[Explanation]) -> Html {
    if rules.is_empty() {
        return html! { p class="empty" { "There are no rules." } };
    }

    let rows = html! {
        @for rule in rules {
            tr {
                th scope="row" { (automation_link(&rule.rule)) }
                td { (prose(&rule.reason)) }
                td {
                    @if let Some(record) = &rule.record {
                        (outcomes(record))
                    } @else if matches!(rule.verdict, Verdict::Pending | Verdict::Paused) {
                        (badge(Tone::Busy, "not handled yet"))
                    } @else {
                        (badge(Tone::Plain, "no reaction"))
                    }
                }
            }
        }
    };
    table("What each rule did", &["Rule", "Reason", "Outcome"], rows)
}

/// Renders the outcome of each action of a reaction, or why it has no actions.
fn outcomes(record: &ReactionRecord) -> Html {
    html! {
        @if let Some(reason) = record.skipped {
            (badge(Tone::Plain, format!("skipped: {}", skip_text(reason))))
        } @else if record.actions.is_empty() {
            (badge(Tone::Plain, "no actions"))
        }
        @for action in &record.actions {
            div {
                (code(source_text(&action.source))) " " (outcome(&action.outcome))
                @if let Some(effect) = &action.job { " " (effect_badge(effect)) }
            }
        }
    }
}

/// Renders what has come of the job of an action.
fn effect_badge(effect: &JobEffect) -> Html {
    let tone = match effect {
        JobEffect::Running => Tone::Busy,
        JobEffect::Succeeded => Tone::Good,
        JobEffect::Withdrawn | JobEffect::Incomplete | JobEffect::Retried(_) => Tone::Plain,
        JobEffect::Failed(_) => Tone::Bad,
    };
    badge(tone, effect_text(effect))
}

fn outcome(outcome: &ActionOutcome) -> Html {
    match outcome {
        ActionOutcome::Opened(jid) => html! { "opened job " (job_link(*jid)) },
        ActionOutcome::Started(_) => badge(Tone::Busy, outcome_text(outcome)),
        ActionOutcome::Returned { .. } | ActionOutcome::Sent => {
            badge(Tone::Good, outcome_text(outcome))
        }
        ActionOutcome::Failed(message) => {
            html! { (badge(Tone::Bad, "failed")) " " (prose(message)) }
        }
    }
}

fn has_failure(record: &ReactionRecord) -> bool {
    record.actions.iter().any(ActionRecord::has_failed)
}

/// Renders the form that pauses an active automation or resumes a paused one, with what that will
/// do.
fn pause_form(viewer: &Viewer, view: &AutomationView, request_id: RequestId) -> Html {
    let (of_pause, of_resume) = match view.automation.definition.kind {
        DefinitionKind::Schedule(_) => (
            "The schedule does not run while it is paused. Its jobs continue.",
            "The schedule may run at once, if its policy makes up for missed runs.",
        ),
        DefinitionKind::Window(_) => (
            "The window stays closed while it is paused. Work that has begun continues.",
            "The window opens at its times again, and at once if this is one of them.",
        ),
        DefinitionKind::Returner(_) => (
            "Events wait while the returner is paused, until they expire.",
            "The returner will write the events that have waited.",
        ),
        DefinitionKind::Peers(_) => {
            ("Every peer call is refused during the pause.", "Minions can make peer calls again.")
        }
        DefinitionKind::Rule(_)
        | DefinitionKind::Phases(_)
        | DefinitionKind::Presence
        | DefinitionKind::Runner(_)
        | DefinitionKind::Workflow(_) => (
            "Events wait while the rule is paused. Its jobs continue.",
            "The rule will react to the events that have waited.",
        ),
    };
    let (operation, label, effect) = match view.automation.paused {
        None => ("pause", "Pause", of_pause),
        Some(_) => ("resume", "Resume", of_resume),
    };

    html! {
        form class="row" method="post" action=(automation_path(view.id()).segment("change")) {
            (form_key_field(viewer))
            (hidden_field("operation", operation))
            (hidden_field("request", request_id))
            button { (label) }
            p { (effect) }
        }
    }
}

/// Renders the form that runs a schedule now. The button is folded away, because it may change
/// every minion.
fn run_form(viewer: &Viewer, view: &AutomationView, request_id: RequestId) -> Html {
    html! {
        details {
            summary { "Run the schedule now" }
            form class="row" method="post" action=(automation_path(view.id()).segment("change")) {
                (form_key_field(viewer))
                (hidden_field("operation", "run"))
                (hidden_field("request", request_id))
                button class="danger" { "Run " (view.id()) }
                p { "It runs on its whole target. Its next due time does not change." }
            }
        }
    }
}

/// Renders the form that repeats the failed actions of `record`.
fn retry_form(viewer: &Viewer, record: &ReactionRecord, request_id: RequestId) -> Html {
    html! {
        form class="row" method="post" action=(automation_path(&record.rule).segment("change")) {
            (form_key_field(viewer))
            (hidden_field("operation", "retry"))
            (hidden_field("event", record.event))
            (hidden_field("request", request_id))
            button class="danger" { "Retry " (record.rule) }
            p {
                "Only the failed actions run, as the current reaction files describe them. "
                "A job runs only on the minions on which it did not succeed."
            }
        }
    }
}
