//! Signing in with an API token, and signing out.

use super::components::{hidden_field, labelled};
use super::html::{Document, Path};
use super::layout::{Page, Tab};
use super::session::{PostedForm, Session, expired_cookie, redirect, session_cookie};
use crate::http::{Caller, HttpError, Operator, Query};
use crate::routes::Api;
use axum::Extension;
use axum::extract::State;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use maud::{Markup, html};
use saltern_consensus::handle::ProposeRequest;
use saltern_wire::RequestId;
use saltern_wire::api::ApiErrorCode;
use saltern_wire::io::draw;
use serde::Deserialize;
use std::sync::Arc;
use std::time::Duration;

/// The time to wait for a sign-out to be committed.
const SIGN_OUT_TIMEOUT: Duration = Duration::from_secs(5);

/// The query parameters of the sign-in page.
#[derive(Debug, Default, Deserialize)]
pub struct Parameters {
    /// The page to open after signing in.
    #[serde(default)]
    to: String,
}

/// Serves `GET /ui/login`.
pub async fn show(State(api): State<Arc<Api>>, Query(parameters): Query<Parameters>) -> Document {
    page(&api, &parameters.to, None)
}

/// Renders the sign-in page. `destination` is the page to open afterwards, and `problem` explains
/// why the previous attempt failed.
pub(super) fn page(api: &Api, destination: &str, problem: Option<&str>) -> Document {
    let page = Page {
        title: "Sign in",
        tab: Tab::None,
        freshness: None,
        stream: None,
        body: body(&api.credentials.name, destination, problem),
    };

    // The other masters are not revealed before sign-in.
    page.render(None, &[])
}

/// Renders the sign-in form of the master called `master`. `destination` is the page to open
/// afterwards, and `problem` explains why the previous attempt failed.
pub(super) fn body(master: &str, destination: &str, problem: Option<&str>) -> Markup {
    let token_input = html! {
        input type="password" name="token" id="token"
            autocomplete="current-password" spellcheck="false"
            aria-describedby=[problem.map(|_| "wrong")] aria-invalid=[problem.map(|_| "true")]
            required autofocus;
    };

    html! {
        p { "You are signing in to master " b { (master) } "." }
        @if let Some(problem) = problem {
            p class="alert bad" role="alert" id="wrong" { (problem) }
        }
        form class="column narrow" method="post" action="/ui/login" {
            (hidden_field("to", safe_destination(destination)))
            (labelled("token", "Token", token_input))
            p class="actions" { button { "Sign in" } }
        }
        p class="hint" {
            "Enter an API token from `saltern token create`, "
            "or the token in this master's api_token_file."
        }
    }
}

/// Returns `destination` if it is a page of this web UI, and the start page otherwise.
///
/// This keeps a crafted link to the sign-in page from redirecting the user to another site.
fn safe_destination(destination: &str) -> &str {
    let is_local = destination.starts_with("/ui/") && !destination.starts_with("/ui//");
    let is_plain = destination.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'\\');
    if is_local && is_plain { destination } else { "/ui/" }
}

/// Serves `POST /ui/login` by starting a session. Middleware has already verified the token.
///
/// Fails with `NoQuorum` if this master does not yet have the cluster's secret from which the
/// cookie's encryption key is derived.
pub async fn sign_in(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    caller: Option<Extension<Caller>>,
    Extension(form): Extension<PostedForm>,
) -> Result<Response, HttpError> {
    let is_tls = matches!(caller, Some(Extension(Caller::Remote { .. })));
    let form_key = draw(&*api.io.entropy);
    let session = Session::new(form.field("token").trim(), form_key, api.consensus.now());

    let Some(cookie) = session_cookie(&api, &session, is_tls) else {
        let message = "cannot sign in: this master has not caught up with the cluster yet; try \
                       again, or sign in on another master";
        return Err(HttpError::new(ApiErrorCode::NoQuorum, message));
    };

    tracing::info!(
        operator = operator.name,
        role = %operator.role,
        "user signed in to the web UI"
    );

    let mut response = redirect(&Path::from_checked(safe_destination(form.field("to"))));
    response.headers_mut().insert(header::SET_COOKIE, cookie);
    Ok(response)
}

/// Serves `POST /ui/logout` by ending the session on every master, for every copy of its cookie.
///
/// Responds with `NoQuorum` if the sign-out cannot be committed. The browser's cookie is removed
/// in either case.
pub async fn sign_out(
    State(api): State<Arc<Api>>,
    Extension(session): Extension<Session>,
    caller: Option<Extension<Caller>>,
) -> Response {
    let request_id = RequestId::from_bytes(draw(&*api.io.entropy));
    let proposal = ProposeRequest::control(session.sign_out_command())
        .with_id(request_id)
        .within(SIGN_OUT_TIMEOUT);
    let result = api.consensus.propose(proposal).await;

    // The outer error means that no commit was confirmed. The inner error means that the state
    // machine rejected the command.
    let failure = match result.map(|committed| committed.applied) {
        Ok(Ok(_)) => None,
        Ok(Err(rejection)) => Some(rejection.to_string()),
        Err(error) => Some(error.to_string()),
    };

    let mut response = match failure {
        None => redirect(&Path::new("/ui/login")),
        Some(cause) => {
            let message = format!(
                "you are signed out in this browser, but the cluster could not record the \
                 sign-out ({cause}); a copy of the session cookie would stay valid for up to 12 \
                 hours, unless you revoke the token with `saltern token revoke`"
            );
            HttpError::new(ApiErrorCode::NoQuorum, message).into_response()
        }
    };

    // Remote callers always use TLS, and local ones use the Unix socket.
    let is_tls = matches!(caller, Some(Extension(Caller::Remote { .. })));
    if let Some(cookie) = expired_cookie(is_tls) {
        response.headers_mut().insert(header::SET_COOKIE, cookie);
    }

    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signing_in_leads_to_a_page_of_this_master() {
        for (destination, expected) in [
            ("/ui/keys?id=web-*", "/ui/keys?id=web-*"),
            ("/ui/", "/ui/"),
            ("", "/ui/"),
            ("https://evil.example/ui/", "/ui/"),
            ("//evil.example", "/ui/"),
            ("/ui//evil.example", "/ui/"),
            ("/ui/\\evil", "/ui/"),
            ("/ui/x\r\nset-cookie: a=b", "/ui/"),
            ("/v1/keys", "/ui/"),
        ] {
            assert_eq!(safe_destination(destination), expected, "{destination:?}");
        }
    }
}
