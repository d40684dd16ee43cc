//! The page that shows the cluster's settings. They are changed on the command line.

use crate::components::{code, live_section, table};
use crate::json;
use crate::layout::{Freshness, Page, Tab, all_events};
use crate::session::Viewer;
use axum::extract::State;
use axum::response::Response;
use maud::{Html, html};
use saltern_api::http::HttpError;
use saltern_api::routes::extract::Fresh;
use saltern_api::routes::{Api, config};
use saltern_model::settings::Settings;
use saltern_wire::Value;
use std::sync::Arc;

/// Serves `GET /ui/settings`. Fails if this master is too busy to read its tables.
pub async fn show(
    State(api): State<Arc<Api>>,
    viewer: Viewer,
    fresh: Fresh,
) -> Result<Response, HttpError> {
    let answer = config::list(State(Arc::clone(&api)), fresh).await?;
    let (freshness, settings) = Freshness::split(answer);

    let page = Page {
        title: "Settings",
        tab: Tab::Settings,
        freshness: Some(freshness),
        stream: Some(all_events()),
        body: body(&settings),
    };
    Ok(page.respond(&api, &viewer))
}

/// Renders the settings that differ from their defaults, and then the others.
pub(super) fn body(settings: &Settings) -> Html {
    let defaults = serde_json::json!(Settings::default());
    let values = serde_json::json!(settings);
    let mut entries: Vec<(&String, &Value)> = values.as_object().into_iter().flatten().collect();
    entries.sort_by_key(|&(name, _)| name);
    let (unchanged, changed): (Vec<_>, Vec<_>) =
        entries.into_iter().partition(|&(name, value)| defaults.get(name) == Some(value));

    let changed_rows = html! {
        @for &(name, value) in &changed {
            tr {
                th scope="row" { (code(name)) }
                td { (json::preview(value)) }
                td class="wide" { (json::preview(&defaults[name.as_str()])) }
            }
        }
    };
    let unchanged_rows = html! {
        @for &(name, value) in &unchanged {
            tr {
                th scope="row" { (code(name)) }
                td { (json::preview(value)) }
            }
        }
    };

    let tables = html! {
        @if !changed.is_empty() {
            h2 { "Changed" }
            @let columns = ["Setting", "Value", "~Default"];
            (table("Settings that differ from their defaults", &columns, changed_rows))
        }
        h2 { "Unchanged" }
        (table("Settings that have their defaults", &["Setting", "Value"], unchanged_rows))
    };
    html! {
        p {
            "All masters share these settings. An admin changes one with "
            (code("saltern config set")) "."
        }
        (live_section("settings", html! { div class="dense" { (tables) } }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changed_settings_come_first() {
        let html = body(&Settings { auto_accept: true, ..Settings::default() }).into_string();

        let (changed, unchanged) = html.split_once("Unchanged").expect("two tables");
        assert!(changed.contains("auto_accept") && !changed.contains("job_ttl_ms"), "{html}");
        assert!(unchanged.contains("job_ttl_ms") && !unchanged.contains("auto_accept"), "{html}");
    }
}
