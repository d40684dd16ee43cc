//! The web page of a master: the same truth as the API, for people with a browser. One file a page.
//!
//! ```text
//!   GET  /ui/…  ─ session::enter (cookie ▶ token) ─ http::authorise ─ deadline ─ page ─▶ api handler ─▶ html ─▶ layout
//!   POST /ui/…  ─ the same, and the form key ───────────────────────────────── page ─▶ api handler ─▶ 303 to a page
//!   GET  /ui/stream/…  the API's own streams, by cookie                 /ui/login, /ui/asset/…  need no sign-in
//! ```
//!
//! **Invariants.** A page asks the API's own handlers and does nothing that they do not: an operator who may not do a thing by the API
//! may not do it here. Nothing changes by GET, and nothing at all without a question that names what will happen. Every page is
//! whole without its script, and none holds a script, a style or an event handler inside ([`POLICY`]). What minions and
//! operators say is text ([`html`]).
//!
//! **It refuses** to be framed, to load anything from elsewhere, and to remember who is signed in ([`session`]).
//! The streams are the only thing that outlasts its answer.

mod asset;
mod cluster;
mod drills;
mod events;
mod files;
pub mod html;
mod jobs;
mod json;
mod keys;
mod layout;
mod login;
mod mine;
mod minions;
mod run;
pub mod session;
mod states;

use crate::http::Patience;
use crate::http::authorise::{authorise, require};
use crate::routes::{Api, event, job};
use axum::Router;
use axum::body::to_bytes;
use axum::extract::{Request, State};
use axum::http::{HeaderName, HeaderValue, StatusCode, header};
use axum::middleware::{Next, from_fn, from_fn_with_state};
use axum::response::Response;
use axum::routing::{get, post};
use html::{Html, Path, el};
use layout::{Page, Tab};
use saltern_wire::access::Role;
use saltern_wire::api::{ApiError, ApiErrorBody, ApiErrorCode};
use session::Viewer;
use std::sync::Arc;

/// What a browser may do with a page: load this master's own style, script and icon, talk to this master, send forms to it. Text
/// never becomes markup, not even by the script.
const POLICY: &str = "default-src 'none'; style-src 'self'; script-src 'self'; connect-src 'self'; img-src 'self'; \
    form-action 'self'; base-uri 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'";

/// What goes with every answer under `/ui`.
const HEADERS: [(HeaderName, HeaderValue); 7] = [
    (header::CONTENT_SECURITY_POLICY, HeaderValue::from_static(POLICY)),
    (header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff")),
    (header::X_FRAME_OPTIONS, HeaderValue::from_static("DENY")),
    // Forms have to say where they come from; other sites get no referrer.
    (header::REFERRER_POLICY, HeaderValue::from_static("same-origin")),
    (HeaderName::from_static("cross-origin-opener-policy"), HeaderValue::from_static("same-origin")),
    (HeaderName::from_static("cross-origin-resource-policy"), HeaderValue::from_static("same-origin")),
    (
        HeaderName::from_static("permissions-policy"),
        HeaderValue::from_static("camera=(), geolocation=(), microphone=(), payment=(), usb=()"),
    ),
];

/// Longest failure that is put into words, in bytes.
const FAILURE_BYTES_MAX: usize = 64 * 1024;

/// Every page.
pub fn router(api: &Arc<Api>, patience: Patience) -> Router<Arc<Api>> {
    let needs = |role: Role| from_fn_with_state((role, api.truth.clone()), require);
    let viewing = Router::new()
        .route("/ui/", get(cluster::show))
        .route("/ui/minions", get(minions::list))
        .route("/ui/minions/{id}", get(minions::show))
        .route("/ui/keys", get(keys::list))
        .route("/ui/jobs", get(jobs::list))
        .route("/ui/jobs/{jid}", get(jobs::show))
        .route("/ui/jobs/{jid}/{minion}", get(jobs::part))
        .route("/ui/drift", get(states::drift))
        .route("/ui/files", get(files::show))
        .route("/ui/mine", get(mine::show))
        .route("/ui/events", get(events::show))
        .route("/ui/drills", get(drills::list))
        .route("/ui/drills/{name}", get(drills::show));
    // A confirmation page needs the same role as the action that it confirms.
    let operating = Router::new()
        .route("/ui/run", get(run::show).post(run::submit))
        .route("/ui/jobs/{jid}/change", get(jobs::confirm).post(jobs::change));
    let administering = Router::new().route("/ui/keys/decide", get(keys::confirm).post(keys::decide));
    let pages = viewing
        .route_layer(needs(Role::Viewer))
        .merge(operating.route_layer(needs(Role::Operator)))
        .merge(administering.route_layer(needs(Role::Admin)))
        .route_layer(from_fn_with_state(patience.clone(), crate::http::asking::deadline))
        .route_layer(from_fn_with_state(Arc::clone(api), explain));
    let streams = Router::new()
        .route("/ui/stream/events", get(event::events))
        .route("/ui/stream/jobs/{jid}", get(job::events))
        .route_layer(from_fn_with_state(Arc::clone(api), session::end_with_session));
    let inside = pages
        .merge(streams)
        .route("/ui/logout", post(login::end))
        .route_layer(from_fn_with_state(api.authenticator().clone(), authorise))
        .route_layer(from_fn_with_state(Arc::clone(api), session::enter));
    let signing_in = Router::new()
        .route("/ui/login", post(login::begin))
        .route_layer(from_fn_with_state(patience, crate::http::asking::deadline))
        .route_layer(from_fn_with_state(api.authenticator().clone(), authorise))
        .route_layer(from_fn_with_state(Arc::clone(api), session::present));
    let open = Router::new().route("/ui/login", get(login::show)).route("/ui/asset/{name}", get(asset::show));
    inside
        .merge(signing_in)
        .merge(open)
        .route("/", get(home))
        .route("/ui", get(home))
        .layer(from_fn_with_state(Arc::clone(api), explain_anonymous))
        .layer(from_fn(guard))
}

/// `GET /`
async fn home() -> Response {
    session::redirect(&Path::to("/ui/"))
}

/// Puts the policies on every answer. A page is never kept: what is behind the sign-in is gone from the browser after it.
async fn guard(request: Request, next: Next) -> Response {
    let mut response = next.run(request).await;
    let headers = response.headers_mut();
    for (name, value) in HEADERS {
        headers.insert(name, value);
    }
    if !headers.contains_key(header::CACHE_CONTROL) {
        headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    }
    response
}

/// Turns a failure of the API into a page for a signed-in operator.
async fn explain(State(api): State<Arc<Api>>, viewer: Viewer, request: Request, next: Next) -> Response {
    let response = next.run(request).await;
    put_in_words(&api, Some(&viewer), response).await
}

/// The same for a client that is not signed in, or not authenticated yet.
async fn explain_anonymous(State(api): State<Arc<Api>>, request: Request, next: Next) -> Response {
    let response = next.run(request).await;
    put_in_words(&api, None, response).await
}

async fn put_in_words(api: &Api, viewer: Option<&Viewer>, response: Response) -> Response {
    let kind = response.headers().get(header::CONTENT_TYPE).and_then(|kind| kind.to_str().ok());
    if response.status().is_success() || kind != Some("application/json") {
        return response;
    }
    let status = match response.status() {
        // A browser would ask for a password of its own.
        StatusCode::UNAUTHORIZED => StatusCode::FORBIDDEN,
        other => other,
    };
    let body = to_bytes(response.into_body(), FAILURE_BYTES_MAX).await.unwrap_or_default();
    let failure = serde_json::from_slice::<ApiErrorBody>(&body).map_or_else(
        |_| ApiError::new(ApiErrorCode::Internal, "this master has failed, and cannot say how: see its log"),
        |body| body.error,
    );
    let page = Page { title: title(failure.code), place: Tab::None, fresh: None, stream: None, body: words(&failure) };
    let others = viewer.map(|_| layout::others(api)).unwrap_or_default();
    layout::respond(status, layout::render(viewer, &others, page))
}

fn title(code: ApiErrorCode) -> &'static str {
    match code {
        ApiErrorCode::NotFound | ApiErrorCode::NoMatch => "There is no such thing",
        ApiErrorCode::Denied | ApiErrorCode::Forbidden => "You may not do that",
        ApiErrorCode::Unknown => "The outcome is not known",
        ApiErrorCode::NoQuorum => "No quorum",
        ApiErrorCode::Busy => "Too much at once",
        ApiErrorCode::Invalid | ApiErrorCode::Conflict => "That cannot be done",
        ApiErrorCode::Internal => "This master has failed",
    }
}

/// What went wrong, in the API's own sentence.
fn words(failure: &ApiError) -> Html {
    let again = match failure.code {
        ApiErrorCode::Unknown => {
            "It may have been done. Loading this page again repeats the same request, which is done once."
        }
        ApiErrorCode::NoQuorum | ApiErrorCode::Busy => "Nothing was changed.",
        ApiErrorCode::Invalid
        | ApiErrorCode::NotFound
        | ApiErrorCode::NoMatch
        | ApiErrorCode::Denied
        | ApiErrorCode::Forbidden
        | ApiErrorCode::Conflict
        | ApiErrorCode::Internal => "",
    };
    let said = el("p").class("alert bad").attr("role", "alert").text(&failure.message);
    let back = el("a").class("button quiet").href(&Path::to("/ui/")).text("To the cluster");
    Html::from(said).and((!again.is_empty()).then(|| el("p").text(again))).and(el("p").class("actions").child(back))
}

#[cfg(test)]
mod tests;
