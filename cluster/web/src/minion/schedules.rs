//! The page of a minion's own schedules and its beacons: how they are defined, their recent runs,
//! and their recent events.
//!
//! Only the minion knows the definitions. The page shows what the minion answered when an operator
//! last asked, and links to the job that asks again. An answer is not trusted: a missing or
//! mistyped field becomes an empty cell.

use super::{Frame, MinionRequest, View};
use crate::components::{
    Tone, badge, code, event_link, live_section, result_link, table, timestamp_of_millis,
    timestamp_with_age,
};
use crate::conditions::age;
use crate::html::Path;
use crate::job_badge::job_badge;
use crate::json;
use crate::session::Viewer;
use axum::response::Response;
use maud::{Html, html};
use saltern_api::http::{HttpError, Query};
use saltern_api::routes::event_history;
use saltern_api::routes::extract::Fresh;
use saltern_api_types::JobSummary;
use saltern_api_types::query::{EventHistoryQuery, JobListQuery};
use saltern_api_types::wording::{field_text, minion_schedule_state, minion_schedule_timing};
use saltern_model::access::Role;
use saltern_model::event::Event;
use saltern_wire::text::truncate;
use saltern_wire::{LogicalTime, Map, Value, run_report};

/// The function that returns a minion's schedules with their status.
const SCHEDULE_STATUS: &str = "schedule.job_status";

/// The function that returns a minion's beacons with their status.
const BEACON_STATUS: &str = "beacons.status";

/// The maximum number of runs, and of beacon events, on the page.
const ROWS_MAX: usize = 10;

/// The maximum number of schedules, and of beacons, on the page.
const DEFINITIONS_MAX: usize = 200;

/// The most characters of a field of an answer that a cell shows.
const CELL_CHARS_MAX: usize = 200;

/// The schedules and beacons of one minion.
pub(crate) struct Activity {
    /// The schedules, if the job cache has an answer of the minion.
    pub(crate) schedules: Option<Definitions>,
    /// The jobs that record runs of the schedules, newest first.
    pub(crate) runs: Vec<JobSummary>,
    /// The beacons, if the job cache has an answer of the minion.
    pub(crate) beacons: Option<Definitions>,
    /// The events of the beacons, newest first.
    pub(crate) events: Vec<Event>,
}

/// A minion's answer to the question which schedules or beacons it has.
pub(crate) struct Definitions {
    /// The time at which the minion was asked.
    pub(crate) asked: LogicalTime,
    /// The status of each schedule or beacon, by name.
    pub(crate) entries: Map,
}

/// Serves `GET /ui/minions/{id}/schedules`. Fails if the master is too busy to search.
pub async fn show(request: MinionRequest) -> Result<Response, HttpError> {
    let user = Some(run_report::USER.to_owned());
    let query = JobListQuery { limit: Some(ROWS_MAX), user, ..JobListQuery::default() };
    let runs = request.jobs(query).await?.jobs;

    let tag = Some(format!("salt/beacon/{}/*", request.frame.id()));
    let query =
        Query(EventHistoryQuery { tag, limit: Some(ROWS_MAX), ..EventHistoryQuery::default() });
    let fresh = Fresh::already_checked();
    let history = event_history::list(request.state(), request.caller(), query, fresh).await?;

    let activity = Activity {
        schedules: last_answer(&request, SCHEDULE_STATUS).await?,
        runs,
        beacons: last_answer(&request, BEACON_STATUS).await?,
        events: history.0.value.events,
    };
    let content = body(&request.viewer, &request.frame, &activity);
    Ok(request.respond(View::Schedules, content))
}

/// Returns the minion's newest successful return for `function` without arguments, or `None` if
/// the last few such jobs have none.
async fn last_answer(
    request: &MinionRequest,
    function: &str,
) -> Result<Option<Definitions>, HttpError> {
    let function = Some(function.to_owned());
    let query = JobListQuery { limit: Some(3), function, ..JobListQuery::default() };

    for job in request.jobs(query).await?.jobs {
        // With an argument, the function describes a single entry.
        if !job.arguments.is_empty() || !job.keywords.is_empty() {
            continue;
        }
        let returned =
            request.returned(job.jid).await?.filter(|returned| returned.is_complete_success());
        if let Some(Value::Object(entries)) = returned.map(|returned| returned.value) {
            return Ok(Some(Definitions { asked: job.opened, entries }));
        }
    }
    Ok(None)
}

/// Renders the schedules with their runs, and the beacons with their events.
pub(crate) fn body(viewer: &Viewer, frame: &Frame, activity: &Activity) -> Html {
    let ask = |function: &str, definitions: Option<&Definitions>| {
        if !frame.minion.kind.is_native() {
            let list = if function == SCHEDULE_STATUS { "schedule.list" } else { "beacons.list" };
            return html! { p class="hint" { "On a stock minion, run " (code(list)) "." } };
        }

        let path = Path::new("/ui/run").query("target", frame.id()).query("function", function);
        html! {
            p class="hint" {
                @match definitions {
                    Some(definitions) if definitions.entries.is_empty() => {
                        "The minion had none " (age(definitions.asked, frame.now)) ". "
                    },
                    Some(definitions) => {
                        "As the minion reported them " (age(definitions.asked, frame.now)) ". "
                    },
                    None => { "The minion has not been asked for its definitions recently. " },
                }
                @if viewer.has_role(Role::Operator) { a href=(path) { "Ask the minion…" } }
            }
        }
    };

    let content = html! {
        h2 { "Schedules" }
        (ask(SCHEDULE_STATUS, activity.schedules.as_ref()))
        @if let Some(schedules) = &activity.schedules { (schedules_table(&schedules.entries)) }
        h2 { "Scheduled runs" }
        (runs_table(frame, &activity.runs))

        h2 { "Beacons" }
        (ask(BEACON_STATUS, activity.beacons.as_ref()))
        @if let Some(beacons) = &activity.beacons { (beacons_table(&beacons.entries)) }
        h2 { "Beacon events" }
        (events_table(frame, &activity.events))
    };
    live_section("minion-schedules", content)
}

fn schedules_table(schedules: &Map) -> Html {
    if schedules.is_empty() {
        return Html::default();
    }

    let rows = html! {
        @for (name, status) in schedules.iter().take(DEFINITIONS_MAX) {
            tr {
                th scope="row" { (truncate(name, CELL_CHARS_MAX)) }
                td { (code(cell(&status["function"]))) }
                td class="wide" { (truncate(&minion_schedule_timing(status), CELL_CHARS_MAX)) }
                td { (state(minion_schedule_state(status), status)) }
                td class="wide" {
                    @if let Some(due_ms) = status["_next_fire_time_ms"].as_u64() {
                        (timestamp_of_millis(due_ms))
                    }
                }
            }
        }
    };
    let columns = ["Schedule", "Function", "~When", "State", "~Next run"];
    table("The minion's own schedules", &columns, rows)
}

fn beacons_table(beacons: &Map) -> Html {
    if beacons.is_empty() {
        return Html::default();
    }

    let rows = html! {
        @for (name, status) in beacons.iter().take(DEFINITIONS_MAX) {
            tr {
                th scope="row" { (truncate(name, CELL_CHARS_MAX)) }
                td { (state(&cell(&status["state"]), status)) }
                td { (cell(&status["events"])) }
            }
        }
    };
    table("The minion's beacons", &["Beacon", "State", "Events"], rows)
}

/// Renders the state of a schedule or beacon, with the error in its `status` if there is one.
fn state(word: &str, status: &Value) -> Html {
    html! {
        @if let Some(error) = status["error"].as_str() {
            (badge(Tone::Bad, word)) " " (truncate(error, CELL_CHARS_MAX))
        } @else {
            (word)
        }
    }
}

fn cell(value: &Value) -> String {
    truncate(&field_text(value), CELL_CHARS_MAX)
}

fn runs_table(frame: &Frame, runs: &[JobSummary]) -> Html {
    if runs.is_empty() {
        return html! { p class="empty" { "No recent runs were found." } };
    }

    let rows = html! {
        @for job in runs {
            @if let Some(run) = &job.scheduled {
                @let due = LogicalTime::from_unix_micros(run.due_ms.saturating_mul(1000));
                tr {
                    th scope="row" { (run.name) }
                    td class="wide" { (code(&job.function)) }
                    td { (timestamp_with_age(due, frame.now)) }
                    td { (job_badge(job)) }
                    td { (result_link(job.jid, frame.id())) }
                }
            }
        }
    };
    let columns = ["Schedule", "~Function", "Due", "State", "Result"];
    table("Runs of the minion's own schedules, newest first", &columns, rows)
}

fn events_table(frame: &Frame, events: &[Event]) -> Html {
    if events.is_empty() {
        return html! { p class="empty" { "No recent events were found." } };
    }

    let rows = html! {
        @for event in events {
            tr {
                th scope="row" { (event_link(event.cursor())) }
                td class="tag" { (code(&event.tag)) }
                td { (timestamp_with_age(event.time, frame.now)) }
                td class="wide" { (json::preview(&event.data)) }
            }
        }
    };
    let columns = ["Event", "Tag", "Time", "~Data"];
    table("Events of the minion's beacons, newest first", &columns, rows)
}
