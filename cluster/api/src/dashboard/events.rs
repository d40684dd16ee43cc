//! The page that shows events as they happen.
//!
//! The master sends an empty table, and the script adds a row for each event. Without scripts, the
//! page names the command that does the same in a terminal.

use super::components::labelled;
use super::layout::{Page, Tab, all_events};
use super::session::Viewer;
use crate::routes::Api;
use axum::extract::State;
use axum::response::Response;
use maud::{Markup, html};
use std::sync::Arc;

/// Serves `GET /ui/events`.
pub async fn show(State(api): State<Arc<Api>>, viewer: Viewer) -> Response {
    let page = Page {
        title: "Events",
        tab: Tab::Events,
        freshness: None,
        stream: Some(all_events()),
        body: body(),
    };
    page.respond(&api, &viewer)
}

/// Renders the events page: a filter for tags and an empty table, which the browser's script fills
/// from the event stream.
fn body() -> Markup {
    let tag_filter = html! {
        input id="tag" placeholder="salt/job" spellcheck="false" autocapitalize="off";
    };

    html! {
        noscript {
            p {
                "Live events require JavaScript. To watch events in a terminal, run "
                code { "saltern event watch" }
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
