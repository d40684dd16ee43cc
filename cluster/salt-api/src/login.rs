//! The routes `/login`, `/token` and `/logout`.
//!
//! Salt has sessions and eauth tokens. Here, both are the secret of a login of the cluster.

use crate::exchange::{Exchange, TOKEN_HEADER};
use crate::reply::{Reply, header_text};
use axum::body::Body;
use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse, Response};
use saltern_api_types::endpoints::LogOut;
use saltern_model::access::{Grant, Role};
use saltern_wire::{LogicalTime, Value};
use serde_json::json;
use std::time::Duration;

/// The text that precedes the token in Salt's session cookie.
const COOKIE_PREFIX: &str = "session_id=";

/// Handles `GET /login`.
pub(crate) async fn prompt(exchange: Exchange) -> Response {
    let reply = exchange.reply(&json!({"status": null, "return": "Please log in"}));
    ([(header::WWW_AUTHENTICATE, "Session")], reply).into_response()
}

/// Handles `POST /login`: returns a token in the body, in a header and in a cookie.
pub(crate) async fn log_in(mut exchange: Exchange, body: Body) -> Reply {
    let request = exchange.login_request(body).await?;
    let login = exchange.anonymous.log_in(&request).await?;

    let reply = exchange.reply(&json!({"return": [{
        "token": login.token,
        "expire": unix_seconds(login.expires),
        "start": unix_seconds(login.created),
        "user": login.user,
        "eauth": request.provider,
        "perms": permissions(&login.grant),
    }]}));
    let cookie = cookie(&exchange, &login.token, login.expires.since(login.created));
    Ok(([("set-cookie", cookie), (TOKEN_HEADER, login.token)], reply).into_response())
}

/// Handles `POST /token`: returns a token in the shape of Salt's `auth.mk_token`.
pub(crate) async fn token(mut exchange: Exchange, body: Body) -> Reply {
    let request = exchange.login_request(body).await?;
    let login = exchange.anonymous.log_in(&request).await?;

    Ok(exchange.reply(&json!([{
        "start": unix_seconds(login.created),
        "expire": unix_seconds(login.expires),
        "name": login.user,
        "eauth": request.provider,
        "token": login.token,
    }])))
}

/// Handles `/logout`: ends the login on all masters, and deletes the cookie.
pub(crate) async fn log_out(exchange: Exchange) -> Reply {
    exchange.caller()?.post(LogOut).await?;
    let reply = exchange.reply(&json!({"return": "Your token has been cleared"}));
    Ok(([(header::SET_COOKIE, cookie(&exchange, "", Duration::ZERO))], reply).into_response())
}

/// Returns the token in the request's cookie. Browsers send cookies by themselves, so it must not
/// authorize any change.
pub(crate) fn cookie_token(headers: &HeaderMap) -> Option<&str> {
    let mut cookies = header_text(headers, "cookie")?.split(';');
    cookies.find_map(|cookie| cookie.trim().strip_prefix(COOKIE_PREFIX))
}

/// Returns the value of the `Set-Cookie` header that stores `token` for `lifetime`.
fn cookie(exchange: &Exchange, token: &str, lifetime: Duration) -> String {
    let seconds = lifetime.as_secs();
    let secure = if exchange.config.disable_ssl { "" } else { "; Secure" };
    format!("{COOKIE_PREFIX}{token}; Max-Age={seconds}; Path=/; HttpOnly; SameSite=Strict{secure}")
}

/// Summarises `grant` in the style of Salt's `external_auth`, for display. The list is never empty,
/// because SaltGUI would refuse the login.
fn permissions(grant: &Grant) -> Value {
    if grant.role == Role::Admin {
        return json!([".*", "@jobs", "@runner", "@wheel"]);
    }

    let mut entries = Vec::new();
    for set in grant.job_permissions() {
        let calls = set.calls.iter().map(ToString::to_string);
        let functions: Vec<String> = set.functions.into_iter().chain(calls).collect();
        entries.extend(set.targets.iter().map(|target| json!({ target: functions })));
    }
    if !grant.runners.is_empty() {
        entries.push(json!({"@runner": grant.runners}));
    }
    if entries.is_empty() { json!(["@jobs"]) } else { entries.into() }
}

fn unix_seconds(time: LogicalTime) -> f64 {
    Duration::from_micros(time.unix_micros()).as_secs_f64()
}
