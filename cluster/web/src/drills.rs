//! The pages for fault-injection drills: the list of reports, and one report in full.
//!
//! A report is treated as plain JSON, so that one written by any version can be shown. Known fields
//! come first, and the others follow under their own names.

use crate::components::{Tone, WIDE_COLUMN, badge, fact, table};
use crate::html::Path;
use crate::json;
use crate::layout::{Freshness, Page, Tab};
use crate::notices::prose;
use crate::session::Viewer;
use crate::text::NO_VALUE;
use crate::titles::capitalised;
use axum::extract::State;
use axum::response::Response;
use maud::{Html, html};
use saltern_api::http::{HttpError, PathPart};
use saltern_api::routes::extract::Fresh;
use saltern_api::routes::{Api, drill_reports};
use saltern_api_types::drill_reports::ReportSummary;
use saltern_wire::{Map, Value};
use std::sync::Arc;

/// The fields of a drill's JSON report that are shown next to its pass or fail verdict, if they are
/// present and scalar.
const SUMMARY_FIELDS: [&str; 6] = ["scenario", "hypothesis", "started", "ended", "cluster", "seed"];

/// The deepest level of a drill's JSON report that is rendered as lists and tables. Deeper values
/// appear as JSON.
const DEPTH_MAX: usize = 3;

/// The most items that are shown of one array. This is enough for a timeline of several minutes.
const ROWS_MAX: usize = 500;

/// Serves `GET /ui/drills`, the list of reports of fault-injection drills. Fails if the API cannot
/// list them.
pub async fn list(
    State(api): State<Arc<Api>>,
    viewer: Viewer,
    fresh: Fresh,
) -> Result<Response, HttpError> {
    let answer = drill_reports::list(State(Arc::clone(&api)), fresh).await?;
    let (_, reports) = Freshness::split(answer);

    let body = list_body(&reports);
    let page = Page { title: "Drills", tab: Tab::Drills, freshness: None, stream: None, body };
    Ok(page.respond(&api, &viewer))
}

/// Renders the list of the reports of fault-injection drills that this master has received.
pub(super) fn list_body(reports: &[ReportSummary]) -> Html {
    let columns = ["Report", "Scenario", "Verdict", "Started"];

    html! {
        p {
            "Drills are started from the command line. To list the scenarios, run "
            code { "saltern drill list" } "."
        }
        @if reports.is_empty() {
            p class="empty" { "This master has no drill reports yet." }
        } @else {
            (table("Drill reports stored on this master, newest first", &columns, html! {
                @for report in reports { (report_row(report)) }
            }))
        }
    }
}

fn report_row(report: &ReportSummary) -> Html {
    let path = Path::new("/ui/drills").segment(&report.name);

    html! {
        tr {
            th scope="row" { a href=(path) { (report.name) } }
            td { (report.scenario.as_deref().unwrap_or(NO_VALUE)) }
            td { (verdict_badge(report.verdict.as_deref())) }
            td { (prose(report.started.as_deref().unwrap_or(NO_VALUE))) }
        }
    }
}

fn verdict_badge(verdict: Option<&str>) -> Html {
    let Some(verdict) = verdict else { return badge(Tone::Plain, "unknown") };

    let tone = match verdict.to_ascii_lowercase().replace('_', " ").as_str() {
        "pass" | "passed" => Tone::Good,
        "fail" | "failed" | "objective missed" | "missed" => Tone::Bad,
        "aborted" | "abort" => Tone::Warn,
        _ => Tone::Plain,
    };
    badge(tone, verdict)
}

/// Serves `GET /ui/drills/{name}`. Fails if this master has no such report.
pub async fn show(
    State(api): State<Arc<Api>>,
    viewer: Viewer,
    PathPart(name): PathPart,
    fresh: Fresh,
) -> Result<Response, HttpError> {
    let title = format!("Drill {name}");
    let answer = drill_reports::show(State(Arc::clone(&api)), PathPart(name), fresh).await?;
    let (_, report) = Freshness::split(answer);

    let body = show_body(&report);
    let page = Page { title: &title, tab: Tab::Drills, freshness: None, stream: None, body };
    Ok(page.respond(&api, &viewer))
}

/// Renders the JSON report of a drill (a fault-injection exercise): the summary, the remaining
/// scalars, and a section for each nested value.
pub(super) fn show_body(report: &Value) -> Html {
    let Value::Object(fields) = report else { return json::full(report) };

    // Sort out the fields that the summary does not show.
    let mut scalars = Map::new();
    let mut sections = Vec::new();
    for (name, value) in fields.iter().filter(|(name, _)| *name != "verdict") {
        if !is_scalar(value) {
            sections.push((name, value));
        } else if !SUMMARY_FIELDS.contains(&name.as_str()) {
            scalars.insert(name.clone(), value.clone());
        }
    }

    // The fields of the report itself are at the first level of nesting.
    let depth = 1;
    html! {
        dl class="facts" {
            (fact("Verdict", verdict_badge(report["verdict"].as_str())))
            @for name in SUMMARY_FIELDS {
                @if let Some(value) = fields.get(name).filter(|value| is_scalar(value)) {
                    (fact(&field_label(name), json::preview(value)))
                }
            }
        }
        @if !scalars.is_empty() { (render_object(&scalars, depth)) }
        @for (name, value) in sections {
            h2 { (field_label(name)) }
            (render_field(name, value, depth))
        }
    }
}

fn is_scalar(value: &Value) -> bool {
    !value.is_object() && !value.is_array()
}

/// Turns the name of a field into a label. For example, `write_gap_ms` becomes "Write gap ms".
fn field_label(name: &str) -> String {
    capitalised(&name.replace('_', " "))
}

/// Renders the value of the field `name`. A field of the report itself has `depth` 1.
fn render_field(name: &str, value: &Value, depth: usize) -> Html {
    if depth > DEPTH_MAX {
        return json::preview(value);
    }

    match value {
        Value::Object(fields) => render_object(fields, depth),
        Value::Array(items) => render_array(name, items),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => json::preview(value),
    }
}

/// Renders an object as a description list.
fn render_object(fields: &Map, depth: usize) -> Html {
    html! {
        dl class="facts small" {
            @for (name, value) in fields {
                (fact(&field_label(name), render_field(name, value, depth + 1)))
            }
        }
    }
}

/// Renders an array as a table if its first item is an object with fields, and otherwise as a list.
fn render_array(name: &str, items: &[Value]) -> Html {
    let shown = &items[..items.len().min(ROWS_MAX)];
    let omitted = items.len() - shown.len();
    let first_object = shown.first().and_then(Value::as_object).filter(|first| !first.is_empty());

    html! {
        @if let Some(first) = first_object {
            (object_table(name, first, shown))
        } @else {
            ul {
                @for item in shown { li { (json::preview(item)) } }
            }
        }
        @if omitted > 0 {
            p { "And " (omitted) " more." }
        }
    }
}

/// Renders `items` as a table that has a column for each field of `first`.
fn object_table(name: &str, first: &Map, items: &[Value]) -> Html {
    // A field's name must not be able to hide its column on narrow screens.
    let labels: Vec<String> =
        first.keys().map(|key| field_label(key.trim_start_matches(WIDE_COLUMN))).collect();
    let columns: Vec<&str> = labels.iter().map(String::as_str).collect();

    let rows = html! {
        @for item in items {
            tr {
                @for key in first.keys() { td { (json::preview(&item[key])) } }
            }
        }
    };
    table(&field_label(name), &columns, rows)
}
