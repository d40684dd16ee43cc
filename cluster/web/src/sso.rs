//! Single sign-on to the web UI, by the code flow of OpenID Connect.
//!
//! ```text
//!   GET /ui/login/oidc            sets the sign-in cookie, and redirects to the provider
//!   GET /ui/login/oidc/callback   exchanges the code, and sets the session cookie
//! ```
//!
//! The secrets of a flow travel in an encrypted cookie, so any master under the same host name can
//! finish it. A callback needs the cookie whose `state` it carries. Another site therefore cannot
//! sign a browser in to an attacker's account.
//!
//! Two rules of browsers shape these routes. The policy `form-action 'self'` also covers the
//! redirects after a form, so the flow begins with a link. And the session cookie is
//! `SameSite=Strict`, so it would be withheld from a redirect that began at the provider. The
//! callback therefore answers with a page, which then opens the destination itself.

use crate::cookie::Cookie;
use crate::layout::{Page, Tab};
use crate::login::{self, Form, safe_destination};
use axum::Extension;
use axum::extract::State;
use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse, Redirect, Response};
use maud::html;
use saltern_api::http::{Caller, HttpError, Query};
use saltern_api::routes::Api;
use saltern_api::routes::login::log_in;
use saltern_api::routes::oidc::{admit, report};
use saltern_api_types::ApiErrorCode;
use saltern_identity::oidc::CodeFlow;
use saltern_wire::LogicalTime;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

/// The cookie that holds a [`PendingSignIn`]. It is `Lax`, because the browser has to send it when
/// it returns from the provider. Its lifetime is enough for a password and a second factor.
const SIGN_IN_COOKIE: Cookie = Cookie {
    name: "saltern-sign-in",
    context: "saltern page sign-in",
    same_site: "Lax",
    lifetime: Duration::from_secs(600),
};

/// The longest destination that is remembered. Browsers drop a cookie above 4 KiB.
const DESTINATION_BYTES_MAX: usize = 1024;

/// A sign-in for which the browser has been sent to the provider.
#[derive(Serialize, Deserialize)]
struct PendingSignIn {
    flow: CodeFlow,
    /// The page to open after signing in.
    destination: String,
    /// The cluster time at which the sign-in can no longer be finished.
    until: LogicalTime,
}

/// The query parameters with which the provider sends the browser back.
#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Callback {
    state: String,
    code: String,
    error: Option<String>,
}

/// Serves `GET /ui/login/oidc` by sending the browser to the provider. If that is not possible, it
/// shows the sign-in page with the reason.
pub async fn begin(
    State(api): State<Arc<Api>>,
    caller: Option<Extension<Caller>>,
    Query(parameters): Query<login::Parameters>,
    headers: HeaderMap,
) -> Response {
    let caller = caller.map(|Extension(caller)| caller);
    let fits = parameters.to.len() <= DESTINATION_BYTES_MAX;
    let destination = if fits { safe_destination(&parameters.to) } else { "/ui/" };

    let result = redirect_to_provider(&api, caller, &headers, destination).await;
    result.unwrap_or_else(|error| login::ask_again(&api, destination, Form::SingleSignOn, &error))
}

/// Serves `GET /ui/login/oidc/callback` by starting a session. If that is not possible, it shows
/// the sign-in page with the reason.
pub async fn finish(
    State(api): State<Arc<Api>>,
    caller: Option<Extension<Caller>>,
    Query(callback): Query<Callback>,
    headers: HeaderMap,
) -> Response {
    let caller = caller.map(|Extension(caller)| caller);
    let pending = SIGN_IN_COOKIE.read::<PendingSignIn>(&api, caller, &headers);
    let Some(pending) = pending.filter(|pending| api.consensus.now() < pending.until) else {
        let message = "this sign-in has expired, or was begun in another browser; sign in again";
        let error = HttpError::new(ApiErrorCode::Denied, message);
        return login::ask_again(&api, "/ui/", Form::SingleSignOn, &error);
    };

    // A failure leaves the cookie in place, so that a forged callback cannot cancel the real one.
    let result = exchange_code(&api, caller, &pending, &callback).await;
    result.unwrap_or_else(|error| {
        login::ask_again(&api, &pending.destination, Form::SingleSignOn, &error)
    })
}

/// Begins a code flow, and returns the redirect that also stores its secrets in the browser.
async fn redirect_to_provider(
    api: &Api,
    caller: Option<Caller>,
    headers: &HeaderMap,
    destination: &str,
) -> Result<Response, HttpError> {
    let provider = admit(api, caller)?;

    // The browser has to return to the host name that has the cookie. A client can forge `Host`,
    // but the provider redirects only to the URLs that are registered with it.
    let host = headers.get(header::HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
    let redirect_uri = format!("https://{host}/ui/login/oidc/callback");
    let (url, flow) = report(api, caller, provider.begin_code_flow(redirect_uri).await).await?;

    let until = api.consensus.now().plus(SIGN_IN_COOKIE.lifetime);
    let pending = PendingSignIn { flow, destination: destination.to_owned(), until };
    let mut response = Redirect::to(&url).into_response();
    SIGN_IN_COOKIE.set(api, caller, &pending, &mut response)?;
    Ok(response)
}

/// Finishes the code flow, and returns the page that starts the session and opens the destination.
async fn exchange_code(
    api: &Api,
    caller: Option<Caller>,
    pending: &PendingSignIn,
    callback: &Callback,
) -> Result<Response, HttpError> {
    let provider = admit(api, caller)?;
    let outcome = callback.error.as_deref().map_or(Ok(callback.code.as_str()), Err);
    let identity = provider.finish_code_flow(&pending.flow, &callback.state, outcome).await;
    let new_login = log_in(api, report(api, caller, identity).await?).await?;

    let body = html! {
        p { "You are signed in as " b { (new_login.name) } "." }
        p class="actions" { a class="button" href=(pending.destination) { "Continue" } }
    };
    let page = Page { title: "Signed in", tab: Tab::None, freshness: None, stream: None, body };
    let refresh = [(header::REFRESH, format!("0; url={}", pending.destination))];

    let mut response = (refresh, page.render(None, &[])).into_response();
    login::start_session(api, caller, &new_login.token, &mut response)?;
    SIGN_IN_COOKIE.remove(caller, &mut response);
    Ok(response)
}
