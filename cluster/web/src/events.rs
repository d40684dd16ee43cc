//! The page that shows events as they happen, and past events.
//!
//! For live events, the master sends an empty table, and the script adds a row for each event.
//! Without scripts, the page names the command that does the same in a terminal.

use crate::components::{event_link, glob_field, labelled, table, timestamp};
use crate::html::Path;
use crate::layout::{Freshness, Page, Tab, all_events};
use crate::session::Viewer;
use axum::Extension;
use axum::extract::State;
use axum::response::Response;
use maud::{Html, html};
use saltern_api::http::{HttpError, Operator, Query};
use saltern_api::routes::Api;
use saltern_api::routes::event_history;
use saltern_api::routes::extract::Fresh;
use saltern_api_types::event::EventHistory;
use saltern_api_types::query::EventHistoryQuery;
use saltern_wire::event::Cursor;
use saltern_wire::text::truncate;
use serde::Deserialize;
use std::sync::Arc;

/// The most past events on the page. A link leads to older ones.
const ROWS_MAX: usize = 50;

/// The most characters of a past event's data in its row. The event's own page has all of it.
const DATA_CHARS_MAX: usize = 160;

/// The query parameters of the page.
#[derive(Debug, Default, Deserialize)]
pub struct Parameters {
    /// A glob over the tags of past events. If it is empty, all tags match.
    #[serde(default)]
    tags: String,
    /// The id of the event before which the past events begin.
    before: Option<Cursor>,
}

/// Serves `GET /ui/events`. Fails if the API rejects the search.
pub async fn show(
    State(api): State<Arc<Api>>,
    viewer: Viewer,
    operator: Extension<Operator>,
    Query(Parameters { tags, before }): Query<Parameters>,
    fresh: Fresh,
) -> Result<Response, HttpError> {
    let tag = Some(tags.clone()).filter(|glob| !glob.is_empty());
    let is_search = tag.is_some() || before.is_some();
    let query =
        EventHistoryQuery { tag, before, limit: Some(ROWS_MAX), ..EventHistoryQuery::default() };
    let answer =
        event_history::list(State(Arc::clone(&api)), operator, Query(query), fresh).await?;
    let (freshness, history) = Freshness::split(answer);

    // Live events would push the results of a search down the page.
    let body = html! {
        @if !is_search {
            h2 { "Live events" }
            (live_events())
        }
        (past_events(&tags, &history))
    };

    let stream = (!is_search).then(all_events);
    let page = Page { title: "Events", tab: Tab::Events, freshness: Some(freshness), stream, body };
    Ok(page.respond(&api, &viewer))
}

/// Renders the form that searches past events by the glob `tags`, and one page of its results.
fn past_events(tags: &str, history: &EventHistory) -> Html {
    let rows = html! {
        @for event in &history.events {
            tr {
                td { (event_link(event.cursor())) }
                td { (timestamp(event.time)) }
                td class="tag" { (event.tag) }
                td class="wide" { (event.sender()) }
                td class="wide" { code { (truncate(&event.data.to_string(), DATA_CHARS_MAX)) } }
            }
        }
    };

    html! {
        h2 { "Past events" }
        form class="row" method="get" action="/ui/events" {
            (glob_field("tags", "Tag matches", tags, "salt/job/*/ret/*"))
            button type="submit" { "Search" }
        }
        @if history.events.is_empty() {
            p { "No event on this page matches." }
        } @else {
            (table("Past events, newest first", &["Id", "Time", "Tag", "~Sender", "~Data"], rows))
        }
        @if let Some(next) = history.next {
            @let older = Path::new("/ui/events").query("tags", tags).query("before", next);
            p { a href=(older) { "Older events" } }
        }
    }
}

/// Renders the live events: a filter for tags and an empty table, which the browser's script fills
/// from the event stream.
fn live_events() -> Html {
    let tag_filter = html! {
        input id="tag" placeholder="salt/job" spellcheck="false" autocapitalize="off";
    };

    html! {
        noscript {
            p {
                "Live events require JavaScript. To watch events in a terminal, run "
                code { "saltern event follow" }
            }
        }
        div class="row script-only" {
            (labelled("tag", "Tag contains", tag_filter))
            button id="pause" type="button" aria-pressed="false" { "Pause" }
        }
        div class="scroll script-only" role="region" aria-label="Events" tabindex="0" {
            table {
                caption { "The last 200 events, newest first" }
                thead {
                    tr {
                        th scope="col" { "Time (UTC)" }
                        th scope="col" { "Tag" }
                        th scope="col" { "Data" }
                    }
                }
                tbody id="events" {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_model::event::Event;
    use saltern_wire::{LogIndex, LogicalTime};
    use serde_json::json;

    #[test]
    fn a_past_event_is_one_short_row_with_links_to_itself_and_to_older_events() {
        let data = json!({ "text": format!("<script>{}", "x".repeat(10_000)) });
        let event = Event::unlogged("shop/order", data, LogicalTime::ZERO);
        let event = Event { revision: LogIndex(7), ..event };
        let history = EventHistory { next: Some(event.cursor()), events: vec![event], gap: false };

        let page = past_events("shop*", &history).into_string();

        for part in ["/ui/events/7.0", "before=7.0", "tags=shop", "&lt;script&gt;"] {
            assert!(page.contains(part), "{part}: {page}");
        }
        assert!(page.len() < 5000, "{page}");
    }
}
