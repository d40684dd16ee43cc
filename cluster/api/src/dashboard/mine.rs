//! Mine data: what minions publish for each other.

use super::html::{Element, Html, Path, el};
use super::json;
use super::layout::{Fresh as Freshness, Page, Tab, cell, page, plural, row_name, table};
use super::minions::labelled;
use super::session::Viewer;
use crate::http::{Operator, Query, HttpError};
use crate::routes::extract::Fresh;
use crate::routes::{Api, mine};
use axum::Extension;
use axum::extract::State as Shared;
use axum::response::Response;
use saltern_wire::mine::MineEntry;
use saltern_wire::target::TargetKind;
use serde::Deserialize;
use std::sync::Arc;

/// Values on one page; who wants more narrows the target, or asks `saltern mine get`.
const ROWS_MAX: usize = 200;

/// What is looked for.
#[derive(Debug, Default, Deserialize)]
pub struct Parameters {
    #[serde(default)]
    target: String,
    #[serde(default)]
    function: String,
}

/// `GET /ui/mine`
pub async fn show(
    Shared(api): Shared<Arc<Api>>,
    viewer: Viewer,
    operator: Extension<Operator>,
    Query(wanted): Query<Parameters>,
    fresh: Fresh,
) -> Result<Response, HttpError> {
    let (freshness, entries) = if wanted.function.is_empty() {
        (None, None)
    } else {
        let target = if wanted.target.is_empty() { "*".to_owned() } else { wanted.target.clone() };
        let asked = mine::MineQuery { kind: TargetKind::Glob, target, function: wanted.function.clone() };
        let (freshness, entries) =
            Freshness::of(mine::list(Shared(Arc::clone(&api)), operator, Query(asked), fresh).await?);
        (Some(freshness), Some(entries))
    };
    let shown = Page {
        title: "Mine",
        place: Tab::Mine,
        fresh: freshness,
        stream: None,
        body: body(&wanted, entries.as_deref()),
    };
    Ok(page(&api, &viewer, shown))
}

/// What the page says.
pub(super) fn body(wanted: &Parameters, entries: Option<&[MineEntry]>) -> Html {
    let form = Html::from(search(wanted));
    match entries {
        None => form.and(el("p").text("The newest value that each minion published under a function's name.")),
        Some([]) => form.and(el("p").class("empty").text("No such minion publishes it.")),
        Some(entries) => {
            let left = entries.len().saturating_sub(ROWS_MAX);
            let more = (left > 0).then(|| {
                el("p").text(format!("And {}: narrow the target to see them.", plural(left as u64, "more value")))
            });
            let rows = entries.iter().take(ROWS_MAX).map(row);
            form.and(table(&plural(entries.len() as u64, "value"), &["Minion", "Value"], rows)).and(more)
        }
    }
}

fn row(entry: &MineEntry) -> Element {
    let link = el("a").href(&Path::to("/ui/minions").part(&entry.minion)).text(&entry.minion);
    el("tr").child(row_name(link)).child(cell(json::value(&entry.value)))
}

fn search(wanted: &Parameters) -> Element {
    let field = |id: &'static str, value: &str, hint: &str| {
        el("input")
            .attr("name", id)
            .attr("id", id)
            .attr("value", value)
            .attr("placeholder", hint)
            .attr("spellcheck", "false")
            .attr("autocapitalize", "off")
    };
    el("form")
        .class("row")
        .attr("method", "get")
        .attr("role", "search")
        .action(&Path::to("/ui/mine"))
        .child(labelled(
            "function",
            "Function",
            field("function", &wanted.function, "network.ip_addrs").flag("required", true),
        ))
        .child(labelled("target", "Ids", field("target", &wanted.target, "*")))
        .child(el("button").text("Show"))
}
