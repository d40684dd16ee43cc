//! Drills: what was rehearsed, what it came to, and the whole report of each.
//!
//! A report of any version is shown in full: known fields first, the others under their own names.

use super::html::{Element, Html, Path, el};
use super::json;
use super::layout::{Fresh as Freshness, Mood, Page, Tab, badge, cell, fact, page, row_name, table};
use super::session::Viewer;
use crate::http::{PathPart, HttpError};
use crate::routes::extract::Fresh;
use crate::routes::{Api, drills};
use axum::extract::State as Shared;
use axum::response::Response;
use saltern_wire::api::drills::ReportSummary;
use saltern_wire::{Map, Value};
use std::sync::Arc;

/// What stands at the head of a report, if it says so.
const FIRST: [&str; 6] = ["scenario", "hypothesis", "started", "ended", "cluster", "seed"];

/// How deep a report is taken apart; what lies deeper is shown as it is.
const DEPTH_MAX: usize = 3;

/// Rows of one list: a time line of some minutes.
const ROWS_MAX: usize = 500;

/// `GET /ui/drills`
pub async fn list(Shared(api): Shared<Arc<Api>>, viewer: Viewer, fresh: Fresh) -> Result<Response, HttpError> {
    let (_, reports) = Freshness::of(drills::list(Shared(Arc::clone(&api)), fresh).await?);
    let shown = Page { title: "Drills", place: Tab::Drills, fresh: None, stream: None, body: list_body(&reports) };
    Ok(page(&api, &viewer, shown))
}

/// What the list says.
pub(super) fn list_body(reports: &[ReportSummary]) -> Html {
    let hint = el("p").text("Drills are run from a terminal: ").child(el("code").text("saltern drill list")).text(".");
    if reports.is_empty() {
        let none = "No report has been sent to this master yet.";
        return Html::from(hint).and(el("p").class("empty").text(none));
    }
    let row = |report: &ReportSummary| {
        let link = el("a").href(&Path::to("/ui/drills").part(&report.name)).text(&report.name);
        el("tr")
            .child(row_name(link))
            .child(cell(report.scenario.as_deref().unwrap_or("–")))
            .child(cell(verdict(report.verdict.as_deref())))
            .child(cell(report.started.as_deref().unwrap_or("–")))
    };
    let heads = ["Report", "Scenario", "Verdict", "Begun"];
    Html::from(hint).and(table("Reports that this master was sent, newest first", &heads, reports.iter().map(row)))
}

fn verdict(verdict: Option<&str>) -> Element {
    let Some(verdict) = verdict else { return badge(Mood::Plain, "unknown") };
    let mood = match verdict.to_ascii_lowercase().replace('_', " ").as_str() {
        "pass" | "passed" => Mood::Good,
        "fail" | "failed" | "objective missed" | "missed" => Mood::Bad,
        "aborted" | "abort" => Mood::Warn,
        _ => Mood::Plain,
    };
    badge(mood, verdict)
}

/// `GET /ui/drills/{name}`
pub async fn show(
    Shared(api): Shared<Arc<Api>>,
    viewer: Viewer,
    PathPart(name): PathPart,
    fresh: Fresh,
) -> Result<Response, HttpError> {
    let (_, report) = Freshness::of(drills::show(Shared(Arc::clone(&api)), PathPart(name.clone()), fresh).await?);
    let title = format!("Drill {name}");
    let shown = Page { title: &title, place: Tab::Drills, fresh: None, stream: None, body: show_body(&report) };
    Ok(page(&api, &viewer, shown))
}

/// What the page of one report says.
pub(super) fn show_body(report: &Value) -> Html {
    let Value::Object(fields) = report else { return json::whole(report) };
    let mut head = el("dl").class("facts").child(fact("Verdict", verdict(report["verdict"].as_str())));
    for name in FIRST {
        if let Some(value) = fields.get(name).filter(|value| is_plain(value)) {
            head = head.child(fact(&words(name), json::value(value)));
        }
    }
    let known = |name: &str| name == "verdict" || FIRST.contains(&name) && fields.get(name).is_some_and(is_plain);
    let (mut plain, mut rest) = (Map::new(), Html::none());
    for (name, value) in fields.iter().filter(|(name, _)| !known(name)) {
        if is_plain(value) {
            plain.insert(name.clone(), value.clone());
        } else {
            rest = rest.and(el("h2").text(words(name))).and(part(name, value, 1));
        }
    }
    let plain = (!plain.is_empty()).then(|| definitions(&plain, 1));
    Html::from(head).and(plain).and(rest)
}

fn is_plain(value: &Value) -> bool {
    !value.is_object() && !value.is_array()
}

/// A name as words: `write_gap_ms` is "Write gap ms".
fn words(name: &str) -> String {
    let text = name.replace('_', " ");
    let mut letters = text.chars();
    letters.next().map_or_else(String::new, |first| first.to_uppercase().chain(letters).collect())
}

fn part(name: &str, value: &Value, depth: usize) -> Html {
    match value {
        _ if depth > DEPTH_MAX => json::value(value),
        Value::Object(fields) => definitions(fields, depth).into(),
        Value::Array(rows) => rows_of(name, rows),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => json::value(value),
    }
}

fn definitions(fields: &Map, depth: usize) -> Element {
    let one = |(name, value): (&String, &Value)| fact(&words(name), part(name, value, depth + 1));
    el("dl").class("facts small").children(fields.iter().map(one))
}

/// A list: of objects as a table with the names that the first of them has, of anything else as a list.
fn rows_of(name: &str, rows: &[Value]) -> Html {
    let shown = &rows[..rows.len().min(ROWS_MAX)];
    let left = rows.len() - shown.len();
    let more = (left > 0).then(|| el("p").text(format!("And {left} more.")));
    let names: Vec<String> =
        shown.first().and_then(Value::as_object).map(|first| first.keys().cloned().collect()).unwrap_or_default();
    if names.is_empty() {
        return Html::from(el("ul").children(shown.iter().map(|value| el("li").child(json::value(value))))).and(more);
    }
    // A name that begins with the sign of wide columns is no order to leave it out.
    let heads: Vec<String> = names.iter().map(|name| words(name.trim_start_matches('~'))).collect();
    let heads: Vec<&str> = heads.iter().map(String::as_str).collect();
    let cells = |row: &Value| names.iter().map(|name| cell(json::value(&row[name]))).collect::<Vec<_>>();
    Html::from(table(&words(name), &heads, shown.iter().map(|row| el("tr").children(cells(row))))).and(more)
}
