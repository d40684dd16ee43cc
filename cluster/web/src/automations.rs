//! The lists of the cluster's schedules, of its returners and of the permissions of peers. Each
//! entry links to its own page, which the module `reactor` renders for every kind of automation.

use crate::components::{
    automation_link, automation_path, code, job_link, live_section, state_badges, table, timestamp,
    timestamp_with_age,
};
use crate::layout::{Freshness, Page, Tab, all_events};
use crate::notices::prose;
use crate::session::Viewer;
use axum::Extension;
use axum::extract::State;
use axum::response::Response;
use maud::{Html, html};
use saltern_api::http::{HttpError, Operator};
use saltern_api::routes::extract::Fresh;
use saltern_api::routes::{Api, automation};
use saltern_api_types::reactor::AutomationView;
use saltern_api_types::wording::{
    PeerPermissionView, due_text, run_outcome_text, selection_text, target_text,
};
use saltern_model::automation::reaction::{ActionOutcome, ReactionRecord};
use saltern_model::freeze::name_some;
use saltern_wire::LogicalTime;
use std::sync::Arc;

/// A function that renders the automations of one kind among all automations.
type Body = fn(&[AutomationView], LogicalTime) -> Html;

/// Serves `GET /ui/schedules`. Fails if the user may not read all minions.
pub async fn schedules(
    State(api): State<Arc<Api>>,
    viewer: Viewer,
    operator: Extension<Operator>,
    fresh: Fresh,
) -> Result<Response, HttpError> {
    respond(api, &viewer, operator, fresh, "Schedules", Tab::Schedules, schedules_body).await
}

/// Serves `GET /ui/windows`. Fails if the user may not read all minions.
pub async fn windows(
    State(api): State<Arc<Api>>,
    viewer: Viewer,
    operator: Extension<Operator>,
    fresh: Fresh,
) -> Result<Response, HttpError> {
    respond(api, &viewer, operator, fresh, "Windows", Tab::Windows, windows_body).await
}

/// Serves `GET /ui/returners`. Fails if the user may not read all minions.
pub async fn returners(
    State(api): State<Arc<Api>>,
    viewer: Viewer,
    operator: Extension<Operator>,
    fresh: Fresh,
) -> Result<Response, HttpError> {
    respond(api, &viewer, operator, fresh, "Returners", Tab::Returners, returners_body).await
}

/// Serves `GET /ui/peers`. Fails if the user may not read all minions.
pub async fn peers(
    State(api): State<Arc<Api>>,
    viewer: Viewer,
    operator: Extension<Operator>,
    fresh: Fresh,
) -> Result<Response, HttpError> {
    respond(api, &viewer, operator, fresh, "Peers", Tab::Peers, peers_body).await
}

/// Responds with the page `title`, on which `body` lists some of the automations.
pub(super) async fn respond(
    api: Arc<Api>,
    viewer: &Viewer,
    operator: Extension<Operator>,
    fresh: Fresh,
    title: &str,
    tab: Tab,
    body: Body,
) -> Result<Response, HttpError> {
    let answer = automation::list(State(Arc::clone(&api)), operator, fresh).await?;
    let (freshness, list) = Freshness::split(answer);
    let body = live_section("automations", body(&list.automations, freshness.now(&api)));

    let page = Page { title, tab, freshness: Some(freshness), stream: Some(all_events()), body };
    Ok(page.respond(&api, viewer))
}

/// Renders the table of the cluster's schedules.
pub(super) fn schedules_body(automations: &[AutomationView], now: LogicalTime) -> Html {
    if automations.iter().all(|view| view.schedule().is_none()) {
        return none_defined("The cluster has no schedules.");
    }

    let columns = ["Name", "~Function", "~Target", "When", "State", "Last run", "Next run"];
    let rows = html! {
        @for view in automations {
            @if let Some(schedule) = view.schedule() {
                tr {
                    th scope="row" { (automation_link(view.id())) }
                    td class="wide" { (code(schedule.function())) }
                    td class="wide" { (code(target_text(schedule))) }
                    td { (schedule.timing.to_string()) }
                    td { (state_badges(view, now)) }
                    td { (prose(view.last_run_text())) }
                    td { (prose(view.next_run_text())) }
                }
            }
        }
    };
    table("Schedules of the cluster", &columns, rows)
}

/// Renders the table of the maintenance windows.
fn windows_body(automations: &[AutomationView], _: LogicalTime) -> Html {
    let windows: Vec<_> = automations.iter().filter_map(AutomationView::as_window).collect();
    if windows.is_empty() {
        return none_defined("There are no maintenance windows.");
    }

    let rows = html! {
        @for window in windows {
            tr {
                th scope="row" { (automation_link(&window.name)) }
                td { (window.times) }
                td {
                    (window.state_word())
                    @if let Some(end) = window.next_change() { " until " (timestamp(end)) }
                }
                td class="wide" { (name_some(&window.used_by)) }
            }
        }
    };
    table("Maintenance windows", &["Name", "When", "State", "~Used by"], rows)
}

/// Renders the table of the returners.
pub(super) fn returners_body(automations: &[AutomationView], now: LogicalTime) -> Html {
    if automations.iter().all(|view| view.returner().is_none()) {
        return none_defined("There are no returners.");
    }

    let columns = ["Name", "~Module", "~Gets", "State", "Lag", "Written", "Stubs"];
    let rows = html! {
        @for view in automations {
            @if let Some(returner) = view.returner() {
                @let totals = view.status.returner.clone().unwrap_or_default();
                tr {
                    th scope="row" { (automation_link(view.id())) }
                    td class="wide" { (code(&returner.module)) }
                    td class="wide" { (selection_text(returner)) }
                    td { (state_badges(view, now)) }
                    td { (view.lag_text()) }
                    td { (totals.written) }
                    td { (totals.stubs) }
                }
            }
        }
    };
    table("Returners and their progress", &columns, rows)
}

/// Renders the table of the calls that minions may make.
pub(super) fn peers_body(automations: &[AutomationView], now: LogicalTime) -> Html {
    let found = automations.iter().find_map(|view| Some((view, view.peers()?)));
    let Some((view, peers)) = found else {
        return none_defined("No minion may make peer calls.");
    };

    let rows = html! {
        @for permission in PeerPermissionView::list(peers) {
            tr {
                th scope="row" { (code(&permission.callers)) }
                td { (code(&permission.call)) }
                td { (code(permission.target_text())) }
            }
        }
    };

    html! {
        p { (state_badges(view, now)) " " a href=(automation_path(view.id())) { "Details" } }
        (table("Calls that minions may make", &["Callers", "Functions", "Target"], rows))
    }
}

/// Renders the table of a schedule's runs and skipped occurrences.
pub(super) fn runs_table(records: &[ReactionRecord], now: LogicalTime) -> Html {
    let rows = html! {
        @for record in records {
            tr {
                th scope="row" { (prose(due_text(record))) }
                td class="wide" { (timestamp_with_age(record.time, now)) }
                td { (run_outcome(record)) }
            }
        }
    };
    table("Runs, newest first", &["Due", "~Time", "Outcome"], rows)
}

/// Renders the outcome of a schedule's run, in which the id of its job is a link.
fn run_outcome(record: &ReactionRecord) -> Html {
    let text = run_outcome_text(record);
    for action in &record.actions {
        if let ActionOutcome::Opened(jid) = &action.outcome
            && let Some((before, after)) = text.split_once(&jid.to_string())
        {
            return html! { (prose(before)) (job_link(*jid)) (prose(after)) };
        }
    }
    prose(text)
}

/// Renders `sentence`, which says that a list is empty, and how to add to the list.
pub(super) fn none_defined(sentence: &str) -> Html {
    html! {
        p class="empty" {
            (sentence) " To change that, use " code { "saltern automation push" } "."
        }
    }
}
