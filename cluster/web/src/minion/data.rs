//! The pages of a minion's data: its grains with their changes, its pillar, and its mine.

use super::{Frame, MinionRequest, View};
use crate::components::{code, live_section, table, timestamp_with_age};
use crate::conditions::age;
use crate::json;
use crate::notices::prose;
use axum::response::Response;
use maud::{Html, html};
use saltern_api::http::HttpError;
use saltern_api::routes::extract::Fresh;
use saltern_api::routes::minion;
use saltern_api_types::ApiError;
use saltern_model::host::GrainChange;
use saltern_wire::Value;
use saltern_wire::mine::MineEntry;

/// The most top-level keys of a pillar that are shown. More would make the browser stall.
const PILLAR_KEYS_MAX: usize = 500;

/// Serves `GET /ui/minions/{id}/grains`. Fails if the changes of the grains cannot be read.
pub async fn grains(request: MinionRequest) -> Result<Response, HttpError> {
    let fresh = Fresh::already_checked();
    let changes =
        minion::grain_changes(request.state(), request.caller(), request.path_part(), fresh)
            .await?;

    let content = grains_body(&request.frame, &changes.0.value);
    Ok(request.respond(View::Grains, content))
}

/// Renders the `changes`, which are ordered newest first, and then the current grains of the
/// minion.
pub(crate) fn grains_body(frame: &Frame, changes: &[GrainChange]) -> Html {
    let Some(grains) = &frame.minion.grains else {
        let note = html! { p class="empty" { "This minion has not reported its grains yet." } };
        return live_section("minion-grains", note);
    };

    let change_rows = html! {
        @for change in changes {
            tr {
                th scope="row" { (change.grain) }
                td { (grain_value(&change.old)) }
                td { (grain_value(&change.new)) }
                td class="wide" { (timestamp_with_age(change.time, frame.now)) }
            }
        }
    };
    let grain_rows = html! {
        @for (name, value) in grains {
            tr {
                th scope="row" { (name) }
                td { (grain_preview(value)) }
                td class="soft" {
                    @if let Some(change) = changes.iter().find(|change| change.grain == *name) {
                        (age(change.time, frame.now))
                    }
                }
            }
        }
    };

    let content = html! {
        h2 { "Changes" }
        @if changes.is_empty() {
            p class="empty" { "No change of a grain has been recorded." }
        } @else {
            @let columns = ["Grain", "From", "To", "~Time"];
            (table("Changes of grains, newest first", &columns, change_rows))
        }
        h2 { "Grains" }
        (table("Grains reported by the minion", &["Grain", "Value", "Changed"], grain_rows))
    };
    live_section("minion-grains", html! { div class="dense" { (content) } })
}

/// Renders one side of a change, in which null stands for a grain that does not exist.
fn grain_value(value: &Value) -> Html {
    if value.is_null() {
        return html! { span class="soft" { "not set" } };
    }
    grain_preview(value)
}

/// Renders the value of a grain. A list of words runs on like text, because one with a line for
/// each item, such as `cpu_flags`, would fill the screen.
fn grain_preview(value: &Value) -> Html {
    let Some(items) = value.as_array().filter(|items| items.iter().all(Value::is_string)) else {
        return json::preview(value);
    };
    let words: Vec<String> = items.iter().map(ToString::to_string).collect();
    json::preview(&Value::String(format!("[{}]", words.join(", "))))
}

/// Serves `GET /ui/minions/{id}/pillar`, which only admins may open. If the pillar cannot be
/// rendered, the page shows the error and has its status.
pub async fn pillar(request: MinionRequest) -> Response {
    let pillar = request.api.pillar.view(request.frame.id(), None, None).await;

    let content = pillar_body(&request.frame, pillar.as_ref().map(|view| &view.value));
    let mut response = request.respond(View::Pillar, content);
    if let Err(error) = pillar {
        *response.status_mut() = HttpError(error).status();
    }
    response
}

/// Renders a pillar whose secrets are already masked, or the reason why there is none.
pub(crate) fn pillar_body(frame: &Frame, pillar: Result<&Value, &ApiError>) -> Html {
    let pillar = match pillar {
        Ok(pillar) => pillar,
        Err(error) => {
            return html! { p class="alert bad" role="alert" { (prose(&error.message)) } };
        }
    };
    let Some(keys) = pillar.as_object().filter(|keys| !keys.is_empty()) else {
        return html! { p class="empty" { "The pillar of this minion is empty." } };
    };

    let rows = html! {
        @for (key, value) in keys.iter().take(PILLAR_KEYS_MAX) {
            tr {
                th scope="row" { (key) }
                td { (json::preview(value)) }
            }
        }
    };
    let is_shortened =
        keys.len() > PILLAR_KEYS_MAX || keys.values().any(json::is_truncated_in_preview);

    html! {
        div class="dense" {
            (table("Pillar as it is rendered now, with secrets masked", &["Key", "Value"], rows))
        }
        @if is_shortened {
            p {
                "This pillar is too large to be shown in full. Run "
                (code(format!("saltern pillar show {}", frame.id()))) " to see all of it."
            }
        }
    }
}

/// Serves `GET /ui/minions/{id}/mine`. Fails if the mine cannot be read.
pub async fn mine(request: MinionRequest) -> Result<Response, HttpError> {
    let id = request.frame.id().clone();
    let content =
        request.api.read_unpinned(move |_, tables| Ok(mine_body(tables.mine_of(&id)?))).await?;

    Ok(request.respond(View::Mine, content.0.value))
}

/// Renders the values that a minion has published.
pub(crate) fn mine_body(entries: impl Iterator<Item = MineEntry>) -> Html {
    let mut entries = entries.peekable();
    let is_empty = entries.peek().is_none();
    let rows = html! {
        @for entry in entries {
            tr {
                th scope="row" { (entry.function) }
                td { (json::preview(&entry.value)) }
            }
        }
    };

    let content = html! {
        @if is_empty {
            p class="empty" { "This minion has not published any mine data." }
        } @else {
            (table("Mine data published by the minion", &["Function", "Value"], rows))
        }
    };
    live_section("minion-mine", content)
}
