//! Events: everything that happens, as it happens. The script adds a row for each; without it the page says how else to watch.

use super::html::{Html, Path, el};
use super::layout::{Page, Tab, page};
use super::minions::labelled;
use super::session::Viewer;
use crate::routes::Api;
use axum::extract::State as Shared;
use axum::response::Response;
use std::sync::Arc;

/// `GET /ui/events`
pub async fn show(Shared(api): Shared<Arc<Api>>, viewer: Viewer) -> Response {
    let shown = Page {
        title: "Events",
        place: Tab::Events,
        fresh: None,
        stream: Some(Path::to("/ui/stream/events")),
        body: body(),
    };
    page(&api, &viewer, shown)
}

/// What the page says before anything has happened.
pub(super) fn body() -> Html {
    let field = el("input")
        .attr("id", "tag")
        .attr("placeholder", "salt/job")
        .attr("spellcheck", "false")
        .attr("autocapitalize", "off");
    let controls = el("div")
        .class("row script-only")
        .child(labelled("tag", "Tags that hold", field))
        .child(el("button").attr("id", "pause").attr("type", "button").attr("aria-pressed", "false").text("Pause"));
    let heads = ["Time", "Tag", "Data"].map(|name| el("th").attr("scope", "col").text(name));
    let table = el("table")
        .child(el("caption").text("Newest first, the last 200"))
        .child(el("thead").child(el("tr").children(heads)))
        .child(el("tbody").attr("id", "events"));
    let scroll = el("div")
        .class("scroll script-only")
        .attr("role", "region")
        .attr("aria-label", "Events")
        .attr("tabindex", "0")
        .child(table);
    let still = "Events come one by one, which takes scripts. On a terminal: ";
    let without = el("noscript").child(el("p").text(still).child(el("code").text("saltern event watch")));
    Html::from(without).and(controls).and(scroll)
}
