//! The master's web UI. Each page has a module of its own, and the crate exports only [`PAGES`].
//!
//! ```text
//!   GET  /ui/…         session cookie ▶ authorisation ▶ deadline ▶ API handler ▶ HTML
//!   POST /ui/…         the same, plus a CSRF check               ▶ API handler ▶ 303 redirect
//!   GET  /ui/stream/…  the API's event streams, authenticated by the session cookie
//!   /ui/login, /ui/login/… and /ui/asset/… need no session
//! ```
//!
//! Pages call the API's own handlers, so a user can do no more here than through the API. A GET
//! changes nothing, except that one finishes single sign-on. Before a job or a key is changed, a
//! confirmation page says what will happen.
//!
//! Every page is complete without its script. Pages contain no inline scripts, styles or event
//! handlers, load nothing from other sites, and cannot be framed; `CONTENT_SECURITY_POLICY`
//! enforces this. Text from minions and users is escaped as `html.rs` describes.
//!
//! The master keeps no list of sessions; see `session.rs`.

mod asset;
mod audit;
mod automations;
mod chart;
mod components;
mod conditions;
mod cookie;
mod drills;
mod events;
mod files;
mod forms;
mod freezes;
mod function_help;
mod home;
mod html;
mod job_action;
mod job_badge;
mod job_filter;
mod job_form;
mod jobs;
mod json;
mod keys;
mod layout;
mod login;
mod long_lists;
mod machines;
mod masters;
mod mine;
mod minion;
mod minions;
mod navigation;
mod notices;
mod operations;
mod orchestrations;
mod packages;
mod plans;
mod rankings;
mod reactor;
mod revision;
mod rollout_start;
mod rollouts;
mod run;
mod saved_jobs;
mod secrets;
mod session;
mod settings;
mod sso;
mod states;
mod statistics;
mod text;
mod time_range;
mod titles;
mod tokens;
mod undo;
mod work;

use axum::Router;
use axum::body::to_bytes;
use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderName, HeaderValue, StatusCode, header};
use axum::middleware::{Next, from_fn, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use futures::future::BoxFuture;
use html::Path;
use layout::{Page, Tab};
use maud::{Html, html};
use saltern_api::http::authorise::{authorise, require_role};
use saltern_api::http::panic::isolate_request;
use saltern_api::http::request_context::enforce_deadline;
use saltern_api::http::{DeadlineState, HttpError};
use saltern_api::routes::erased::{get, post};
use saltern_api::routes::{Api, Pages, event, job, output};
use saltern_api_types::{ApiError, ApiErrorBody, ApiErrorCode};
use saltern_model::access::Role;
use saltern_wire::Decoder;
use session::Viewer;
use std::sync::Arc;

/// The web UI, in the form in which [`saltern_api::server::serve`] takes it.
pub const PAGES: Pages = Pages { routes: router, error_page };

/// The policy that restricts a page to this master's own assets, connections and forms.
///
/// Requiring Trusted Types while allowing none means that not even our own script can turn a string
/// into markup.
const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; style-src 'self'; script-src 'self'; \
                                       connect-src 'self'; img-src 'self'; form-action 'self'; \
                                       base-uri 'none'; frame-ancestors 'none'; \
                                       require-trusted-types-for 'script'; trusted-types 'none'";

/// The headers that are set on every response of the web UI.
const SECURITY_HEADERS: [(HeaderName, HeaderValue); 7] = [
    (header::CONTENT_SECURITY_POLICY, HeaderValue::from_static(CONTENT_SECURITY_POLICY)),
    (header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff")),
    (header::X_FRAME_OPTIONS, HeaderValue::from_static("DENY")),
    // With `no-referrer`, browsers would omit the origin that the CSRF check needs.
    (header::REFERRER_POLICY, HeaderValue::from_static("same-origin")),
    (
        HeaderName::from_static("cross-origin-opener-policy"),
        HeaderValue::from_static("same-origin"),
    ),
    (
        HeaderName::from_static("cross-origin-resource-policy"),
        HeaderValue::from_static("same-origin"),
    ),
    (
        HeaderName::from_static("permissions-policy"),
        HeaderValue::from_static("camera=(), geolocation=(), microphone=(), payment=(), usb=()"),
    ),
];

/// The largest JSON error that is read in order to show it as a page.
const ERROR_BYTES_MAX: usize = 64 * 1024;

/// Builds the routes of the web UI. `deadline` limits how long a request may take. Of the
/// middleware layers on a route, the one added last runs first.
fn router(api: &Arc<Api>, deadline: DeadlineState) -> Router<Arc<Api>> {
    let viewer_pages = Router::new()
        .route("/ui/", get(home::show))
        .route("/ui/minions", get(minions::list))
        .route("/ui/minions/{id}", get(minion::graphs::show))
        .route("/ui/minions/{id}/states", get(minion::state_runs::show))
        .route("/ui/minions/{id}/jobs", get(minion::history::show))
        .route("/ui/minions/{id}/packages", get(minion::packages::show))
        .route("/ui/minions/{id}/grains", get(minion::data::grains))
        .route("/ui/minions/{id}/mine", get(minion::data::mine))
        .route("/ui/minions/{id}/schedules", get(minion::schedules::show))
        .route("/ui/minions/{id}/connection", get(minion::connection::show))
        .route("/ui/inventory", get(minions::export))
        .route("/ui/statistics", get(statistics::show))
        .route("/ui/packages", get(packages::show))
        .route("/ui/packages/export", get(packages::export))
        .route("/ui/freezes", get(freezes::show))
        .route("/ui/keys", get(keys::list))
        .route("/ui/machines", get(machines::list))
        .route("/ui/machines/operations/{jid}", get(machines::operation::show))
        .route("/ui/jobs", get(jobs::list))
        .route("/ui/jobs/{jid}", get(jobs::show))
        .route("/ui/jobs/{jid}/{minion}", get(jobs::show_result))
        .route("/ui/orchestrations", get(orchestrations::list))
        .route("/ui/orchestrations/{jid}", get(orchestrations::show))
        .route("/ui/drift", get(states::drift))
        .route("/ui/rollouts", get(rollouts::list))
        .route("/ui/rollouts/{jid}", get(rollouts::show))
        .route("/ui/files", get(files::show))
        .route("/ui/files/revision", get(revision::show))
        .route("/ui/mine", get(mine::show))
        .route("/ui/events", get(events::show))
        .route("/ui/events/{id}", get(reactor::show_event))
        .route("/ui/reactor", get(reactor::list))
        .route("/ui/schedules", get(automations::schedules))
        .route("/ui/windows", get(automations::windows))
        .route("/ui/returners", get(automations::returners))
        .route("/ui/peers", get(automations::peers))
        .route("/ui/automations/{id}", get(reactor::show))
        .route("/ui/audit", get(audit::list))
        .route("/ui/masters", get(masters::show))
        .route("/ui/settings", get(settings::show))
        .route("/ui/drills", get(drills::list))
        .route("/ui/drills/{name}", get(drills::show));

    // A confirmation page needs the same role as the action that it confirms.
    let operator_pages = Router::new()
        .route("/ui/run", get(run::show).merge(post(run::submit)))
        .route("/ui/plan", get(plans::show).merge(post(plans::make)))
        .route("/ui/plans/{jid}/apply", get(plans::confirm).merge(post(plans::apply)))
        .route(
            "/ui/plans/{jid}/rollout",
            get(rollout_start::show).merge(post(rollout_start::advance)),
        )
        .route(
            "/ui/orchestrations/{jid}/change",
            get(orchestrations::confirm).merge(post(orchestrations::change)),
        )
        .route("/ui/rollouts/{jid}/change", get(rollouts::confirm).merge(post(rollouts::change)))
        .route("/ui/undo/{jid}", get(undo::show).merge(post(undo::plan)))
        .route("/ui/freezes/change", post(freezes::change))
        .route(
            "/ui/freezes/environment/lift",
            get(freezes::confirm_environment).merge(post(freezes::lift_environment)),
        )
        .route(
            "/ui/machines/change",
            get(machines::change::confirm).merge(post(machines::change::start)),
        )
        .route("/ui/jobs/{jid}/give-up", get(jobs::confirm_give_up).merge(post(jobs::give_up)))
        .route("/ui/jobs/{jid}/change", get(jobs::confirm).merge(post(jobs::change)));
    let admin_pages = Router::new()
        .route("/ui/minions/{id}/pillar", get(minion::data::pillar))
        .route("/ui/saved-jobs", post(saved_jobs::save))
        .route(
            "/ui/saved-jobs/{name}/delete",
            get(saved_jobs::confirm_deletion).merge(post(saved_jobs::delete)),
        )
        .route("/ui/tokens", get(tokens::list).merge(post(tokens::create)))
        .route(
            "/ui/tokens/{id}/revoke",
            get(tokens::confirm_revocation).merge(post(tokens::revoke)),
        )
        .route(
            "/ui/freezes/restore/lift",
            get(freezes::confirm_restore).merge(post(freezes::lift_restore)),
        )
        .route("/ui/secrets", get(secrets::list))
        .route("/ui/keys/decide", get(keys::confirm).merge(post(keys::decide)))
        .route("/ui/automations/{id}/change", post(reactor::change));

    let require_role = |role: Role| from_fn_with_state((role, api.consensus.clone()), require_role);
    let pages = viewer_pages
        .route_layer(require_role(Role::Viewer))
        .merge(operator_pages.route_layer(require_role(Role::Operator)))
        .merge(admin_pages.route_layer(require_role(Role::Admin)))
        .route_layer(from_fn_with_state(deadline.clone(), enforce_deadline))
        .route_layer(from_fn_with_state(Arc::clone(api), render_errors));

    // Streams have no deadline. They end when the session does.
    let streams = Router::new()
        .route("/ui/stream/events", get(event::events))
        .route("/ui/stream/jobs/{jid}", get(job::events))
        .route("/ui/stream/jobs/{jid}/output", get(output::stream))
        .route_layer(from_fn_with_state(Arc::clone(api), session::end_with_session));

    let signed_in = pages
        .merge(streams)
        .route("/ui/logout", post(login::sign_out))
        .route_layer(from_fn_with_state(api.authenticator().clone(), authorise))
        .route_layer(from_fn_with_state(Arc::clone(api), session::require_session));

    // Signing in needs no session. The token from the form is authenticated instead.
    let signing_in = Router::new()
        .route("/ui/login", post(login::sign_in_with_token))
        .route_layer(from_fn_with_state(deadline.clone(), enforce_deadline))
        .route_layer(from_fn_with_state(api.authenticator().clone(), authorise))
        .route_layer(from_fn_with_state(Arc::clone(api), login::read_token_form));

    // On these routes, an identity provider authenticates the user.
    let through_provider = Router::new()
        .route("/ui/login/password", post(login::sign_in_with_password))
        .route("/ui/login/oidc", get(sso::begin))
        .route("/ui/login/oidc/callback", get(sso::finish))
        .route_layer(from_fn_with_state(deadline, enforce_deadline));

    let public = Router::new()
        .route("/ui/login", get(login::show))
        .route("/ui/asset/{name}", get(asset::show));

    signed_in
        .merge(signing_in)
        .merge(through_provider)
        .merge(public)
        .route("/", get(redirect_to_home))
        .route("/ui", get(redirect_to_home))
        .layer(from_fn(isolate_request))
        .layer(from_fn_with_state(Arc::clone(api), render_errors_anonymously))
        .layer(from_fn(add_security_headers))
}

/// Shows `error` as a page, for a `request` that was refused before it reached [`router`].
fn error_page(api: &Api, request: Parts, error: HttpError) -> BoxFuture<'_, Response> {
    Box::pin(async move {
        let viewer = session::viewer_of(api, &request).await;
        with_security_headers(replace_json_error(api, viewer.as_ref(), error.into_response()).await)
    })
}

/// Serves `GET /` and `GET /ui` by redirecting to the home page.
async fn redirect_to_home() -> Response {
    session::redirect(&Path::new("/ui/"))
}

/// Applies [`with_security_headers`] to every response, as axum middleware.
async fn add_security_headers(request: Request, next: Next) -> Response {
    with_security_headers(next.run(request).await)
}

/// Adds the security headers to `response`, and forbids caching unless the handler allowed it.
fn with_security_headers(mut response: Response) -> Response {
    let headers = response.headers_mut();
    for (name, value) in SECURITY_HEADERS {
        headers.insert(name, value);
    }

    // A cached page would still be readable in the browser after the user has signed out.
    if !headers.contains_key(header::CACHE_CONTROL) {
        headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    }
    response
}

/// Turns JSON errors into pages for a signed-in user.
async fn render_errors(
    State(api): State<Arc<Api>>,
    viewer: Viewer,
    request: Request,
    next: Next,
) -> Response {
    let response = next.run(request).await;
    replace_json_error(&api, Some(&viewer), response).await
}

/// Turns JSON errors into pages for a client that has not been authenticated.
async fn render_errors_anonymously(
    State(api): State<Arc<Api>>,
    request: Request,
    next: Next,
) -> Response {
    let response = next.run(request).await;
    replace_json_error(&api, None, response).await
}

/// Returns an error page if `response` is a JSON error, and `response` itself otherwise.
async fn replace_json_error(api: &Api, viewer: Option<&Viewer>, response: Response) -> Response {
    let content_type = response.headers().get(header::CONTENT_TYPE);
    let is_json = content_type.is_some_and(|content_type| content_type == "application/json");
    if response.status().is_success() || !is_json {
        return response;
    }

    // On a 401, the browser would open its own password dialog.
    let status = match response.status() {
        StatusCode::UNAUTHORIZED => StatusCode::FORBIDDEN,
        other => other,
    };

    let json = to_bytes(response.into_body(), ERROR_BYTES_MAX).await.unwrap_or_default();
    let error = match Decoder::RECORD.json::<ApiErrorBody>(&json) {
        Ok(body) => body.error,
        Err(_) => ApiError::new(
            ApiErrorCode::Internal,
            "internal error, and its details cannot be read; check this master's log",
        ),
    };

    let page = Page {
        title: error_title(error.code),
        tab: Tab::None,
        freshness: None,
        stream: None,
        body: error_body(&error),
    };

    // Only a signed-in user may learn the addresses of the other masters.
    let others = viewer.map(|_| layout::other_masters(api)).unwrap_or_default();
    (status, page.render(viewer, &others)).into_response()
}

fn error_title(code: ApiErrorCode) -> &'static str {
    match code {
        ApiErrorCode::NotFound | ApiErrorCode::NoMatch => "Not found",
        ApiErrorCode::Denied | ApiErrorCode::Forbidden => "Permission denied",
        ApiErrorCode::Unknown => "Outcome unknown",
        ApiErrorCode::NoQuorum => "No quorum",
        ApiErrorCode::Busy => "Master busy",
        ApiErrorCode::Invalid | ApiErrorCode::Conflict => "Request rejected",
        ApiErrorCode::Internal => "Internal error",
        ApiErrorCode::Unavailable => "Identity provider unavailable",
    }
}

/// Renders the API's error message and, where a retry makes sense, whether the request took effect.
fn error_body(error: &ApiError) -> Html {
    let retry_hint = match error.code {
        ApiErrorCode::Unknown => Some(
            "The request may have taken effect. You can safely reload this page to retry it: it \
             will not be carried out twice.",
        ),
        ApiErrorCode::NoQuorum | ApiErrorCode::Busy => Some("Nothing was changed."),
        ApiErrorCode::Invalid
        | ApiErrorCode::NotFound
        | ApiErrorCode::NoMatch
        | ApiErrorCode::Denied
        | ApiErrorCode::Forbidden
        | ApiErrorCode::Conflict
        | ApiErrorCode::Unavailable
        | ApiErrorCode::Internal => None,
    };

    html! {
        p class="alert bad" role="alert" { (notices::prose(&error.message)) }
        @if let Some(retry_hint) = retry_hint {
            p { (retry_hint) }
        }
        p class="actions" { a class="button quiet" href="/ui/" { "Back to the home page" } }
    }
}

#[cfg(test)]
mod action_tests;
#[cfg(test)]
mod minion_tests;
#[cfg(test)]
mod tests;
