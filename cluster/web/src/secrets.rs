//! The page that lists the secrets and their readers. It neither shows nor takes a value.

use crate::components::{code, table, timestamp_with_age};
use crate::layout::{Freshness, Page, Tab};
use crate::session::Viewer;
use axum::extract::State;
use axum::response::Response;
use maud::{Html, html};
use saltern_api::http::HttpError;
use saltern_api::routes::extract::Fresh;
use saltern_api::routes::{Api, pillar};
use saltern_model::secret::SecretRecord;
use saltern_wire::LogicalTime;
use saltern_wire::text::plural;
use std::sync::Arc;

/// Serves `GET /ui/secrets`. Fails if the API cannot list the secrets.
pub async fn list(
    State(api): State<Arc<Api>>,
    viewer: Viewer,
    fresh: Fresh,
) -> Result<Response, HttpError> {
    let answer = pillar::secrets(State(Arc::clone(&api)), fresh).await?;
    let (freshness, secrets) = Freshness::split(answer);
    let body = list_body(&secrets, freshness.now(&api));

    let freshness = Some(freshness);
    let page = Page { title: "Secrets", tab: Tab::Secrets, freshness, stream: None, body };
    Ok(page.respond(&api, &viewer))
}

/// Renders `secrets` at the cluster time `now`.
pub(super) fn list_body(secrets: &[SecretRecord], now: LogicalTime) -> Html {
    let rows = html! {
        @for secret in secrets {
            tr {
                th scope="row" { (secret.name) }
                td class="names" { (secret.readers.to_string()) }
                td class="wide" { (timestamp_with_age(secret.set, now)) }
                td class="wide" { (secret.by) }
            }
        }
    };

    html! {
        p {
            "Only the minions that may read a secret receive its value. To change a value or its "
            "readers, use " (code("saltern secret")) "."
        }
        @if secrets.is_empty() {
            p class="empty" { "There are no secrets." }
        } @else {
            (table(&plural(secrets.len(), "secret"), &["Name", "Readers", "~Set", "~Set by"], rows))
        }
    }
}
