//! The page for the mine, which holds the values that minions publish for each other.

use crate::components::{glob_field, labelled, minion_link, table};
use crate::json;
use crate::layout::{Freshness, Page, Tab};
use crate::session::Viewer;
use axum::Extension;
use axum::extract::State;
use axum::response::Response;
use maud::{Html, html};
use saltern_api::http::{HttpError, Operator, Query};
use saltern_api::routes::extract::Fresh;
use saltern_api::routes::{Api, mine};
use saltern_api_types::query::MineQuery;
use saltern_wire::mine::MineEntry;
use saltern_wire::target::TargetKind;
use saltern_wire::text::plural;
use serde::Deserialize;
use std::sync::Arc;

/// The most values on the page. To see others, narrow the target or use `saltern minion mine`.
const ROWS_MAX: usize = 200;

/// The query parameters of the page.
#[derive(Debug, Default, Deserialize)]
pub struct Parameters {
    /// A glob over minion ids. If it is empty, all minions match.
    #[serde(default)]
    target: String,
    /// The mine function to look up. If it is empty, the page shows only the search form.
    #[serde(default)]
    function: String,
}

/// Serves `GET /ui/mine`. Fails if the API rejects the search.
pub async fn show(
    State(api): State<Arc<Api>>,
    viewer: Viewer,
    operator: Extension<Operator>,
    Query(parameters): Query<Parameters>,
    fresh: Fresh,
) -> Result<Response, HttpError> {
    let search_result = if parameters.function.is_empty() {
        None
    } else {
        let target = if parameters.target.is_empty() { "*" } else { &parameters.target };
        let query = MineQuery {
            kind: TargetKind::Glob,
            delimiter: None,
            target: target.to_owned(),
            function: parameters.function.clone(),
        };
        let answer = mine::list(State(Arc::clone(&api)), operator, Query(query), fresh).await?;
        Some(Freshness::split(answer))
    };

    let (freshness, entries) = search_result.unzip();

    let body = body(&parameters, entries.as_deref());
    let page = Page { title: "Mine", tab: Tab::Mine, freshness, stream: None, body };
    Ok(page.respond(&api, &viewer))
}

/// Renders the search form and its results. `entries` is `None` before the first search.
pub(super) fn body(parameters: &Parameters, entries: Option<&[MineEntry]>) -> Html {
    html! {
        (search_form(parameters))
        @match entries {
            None => {
                p { "Enter a mine function to see the latest value that each minion has published \
                     for it." }
            },
            Some([]) => {
                p class="empty" { "No matching minion has published a value for this function." }
            },
            Some(entries) => { (results(entries)) },
        }
    }
}

fn search_form(parameters: &Parameters) -> Html {
    let function_input = html! {
        input name="function" id="function" value=(parameters.function)
            placeholder="network.ip_addrs" spellcheck="false" autocapitalize="off" required;
    };

    html! {
        form class="row" method="get" role="search" action="/ui/mine" {
            (labelled("function", "Function", function_input))
            (glob_field("target", "Minion id", &parameters.target, "*"))
            button { "Search" }
        }
    }
}

fn results(entries: &[MineEntry]) -> Html {
    let omitted = entries.len().saturating_sub(ROWS_MAX);

    html! {
        (table(&plural(entries.len(), "value"), &["Minion", "Value"], html! {
            @for entry in entries.iter().take(ROWS_MAX) {
                tr {
                    th scope="row" { (minion_link(&entry.minion)) }
                    td { (json::preview(&entry.value)) }
                }
            }
        }))
        @if omitted > 0 {
            p { "And " (plural(omitted, "more value")) ". Use a narrower minion id pattern to see \
                                                        them." }
        }
    }
}
