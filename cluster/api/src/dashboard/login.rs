//! Signing in with a token of the API, and out again.

use super::html::{Html, Path, el};
use super::layout::{Others, Page, Tab, render, respond};
use super::minions::labelled;
use super::session::{Posted, Session, cookie_of, no_cookie, redirect};
use crate::http::{Caller, Operator, Query, HttpError};
use crate::routes::Api;
use axum::Extension;
use axum::extract::State as Shared;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use saltern_consensus::truth::ProposeRequest;
use saltern_wire::RequestId;
use saltern_wire::api::ApiErrorCode;
use saltern_wire::io::draw;
use serde::Deserialize;
use std::sync::Arc;
use std::time::Duration;

/// How long signing out waits for its commit.
const SIGN_OUT_WITHIN: Duration = Duration::from_secs(5);

/// Where to go on, and what went wrong before.
#[derive(Debug, Default, Deserialize)]
pub struct Parameters {
    #[serde(default)]
    to: String,
}

/// `GET /ui/login`
pub async fn show(Shared(api): Shared<Arc<Api>>, Query(wanted): Query<Parameters>) -> Response {
    respond(StatusCode::OK, page(&api, &wanted.to, None))
}

/// The page, with what was wrong the last time.
pub(super) fn page(api: &Api, to: &str, wrong: Option<&str>) -> Html {
    // The other masters are not revealed before sign-in.
    let others = Others::new();
    let shown = Page {
        title: "Sign in",
        place: Tab::None,
        fresh: None,
        stream: None,
        body: body(&api.credentials.name, to, wrong),
    };
    render(None, &others, shown)
}

/// What the page says.
pub(super) fn body(master: &str, to: &str, wrong: Option<&str>) -> Html {
    let token = el("input")
        .attr("type", "password")
        .attr("name", "token")
        .attr("id", "token")
        .attr("autocomplete", "current-password")
        .attr("spellcheck", "false")
        .attr_if("aria-describedby", wrong.map(|_| "wrong"))
        .attr_if("aria-invalid", wrong.map(|_| "true"))
        .flag("required", true)
        .flag("autofocus", true);
    let form = el("form")
        .class("column narrow")
        .attr("method", "post")
        .action(&Path::to("/ui/login"))
        .child(el("input").attr("type", "hidden").attr("name", "to").attr("value", local(to)))
        .child(labelled("token", "Token", token))
        .child(el("p").class("actions").child(el("button").text("Sign in")));
    let alert = wrong.map(|wrong| el("p").class("alert bad").attr("role", "alert").attr("id", "wrong").text(wrong));
    let whose = el("p").text("This is the master ").child(el("b").text(master)).text(".");
    let hint = el("p")
        .class("hint")
        .text("A token of the API: one of `saltern token create`, or the one in this master's api_token_file.");
    Html::from(whose).and(alert).and(form).and(hint)
}

/// A page of this master, or its first one: a link to the sign-in cannot redirect to another site.
fn local(to: &str) -> &str {
    let plain = to.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'\\');
    if to.starts_with("/ui/") && !to.starts_with("/ui//") && plain { to } else { "/ui/" }
}

/// `POST /ui/login`: reached only with a valid token.
pub async fn begin(
    Shared(api): Shared<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    caller: Option<Extension<Caller>>,
    Extension(posted): Extension<Posted>,
) -> Result<Response, HttpError> {
    let is_tls = matches!(caller, Some(Extension(Caller::Remote { .. })));
    let session = Session::begin(posted.field("token").trim(), draw(&*api.io.entropy), api.truth.now());
    let cookie = cookie_of(&api, &session, is_tls).ok_or_else(|| {
        let message = "this master has not caught up with its cluster yet: try again, or sign in at another one";
        HttpError::new(ApiErrorCode::NoQuorum, message)
    })?;
    tracing::info!(operator = operator.name, role = %operator.role, "an operator signed in at the page");
    let mut response = redirect(&Path::here(local(posted.field("to"))));
    response.headers_mut().insert(header::SET_COOKIE, cookie);
    Ok(response)
}

/// `POST /ui/logout`: ends the session at every master, for every copy of its cookie. The browser forgets it in any case.
pub async fn end(
    Shared(api): Shared<Arc<Api>>,
    Extension(session): Extension<Session>,
    caller: Option<Extension<Caller>>,
) -> Response {
    let is_tls = matches!(caller, Some(Extension(Caller::Remote { .. })));
    let name = RequestId::from_bytes(draw(&*api.io.entropy));
    let write = ProposeRequest::control(session.end()).with_id(name).within(SIGN_OUT_WITHIN);
    let ended = api.truth.propose(write).await;
    let cause = match ended.map(|committed| committed.applied) {
        Ok(Ok(_)) => None,
        Ok(Err(refused)) => Some(refused.to_string()),
        Err(error) => Some(error.to_string()),
    };
    let mut response = match cause {
        None => redirect(&Path::to("/ui/login")),
        Some(cause) => {
            let message = format!(
                "this browser is signed out, and the cluster could not note it ({cause}): a copy of the session, if there is \
                 one, is good for up to 12 hours, or until its token is revoked"
            );
            HttpError::new(ApiErrorCode::NoQuorum, message).into_response()
        }
    };
    if let Some(cookie) = no_cookie(is_tls) {
        response.headers_mut().insert(header::SET_COOKIE, cookie);
    }
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signing_in_leads_to_a_page_of_this_master() {
        for (to, expect) in [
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
            assert_eq!(local(to), expect, "{to:?}");
        }
    }
}
