//! The routes `/login`, `/token` and `/logout`.
//!
//! Salt has sessions and eauth tokens. Here, both are the secret of a login of the cluster.

use crate::exchange::{Exchange, TOKEN_HEADER};
use crate::reply::{Reply, header_text};
use axum::body::Body;
use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse, Response};
use saltern_api_types::endpoints::LogOut;
use saltern_model::access::{CallPattern, Grant, Role};
use saltern_wire::{LogicalTime, Map, Value};
use serde_json::json;
use std::collections::BTreeSet;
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

    let extra = exchange.config.extra_perms(request.provider.as_str());
    let reply = exchange.reply(&json!({"return": [{
        "token": login.token,
        "expire": unix_seconds(login.expires),
        "start": unix_seconds(login.created),
        "user": login.user,
        "eauth": request.provider,
        "perms": permissions(&login.grant, extra),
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

/// Summarises `grant` in the notation and the order of Salt's `external_auth`, from which clients
/// build their menus. The entries of `extra` are listed too, unless the user is an admin.
///
/// The list is never empty, because SaltGUI would refuse the login.
pub(crate) fn permissions(grant: &Grant, extra: &[Value]) -> Value {
    if grant.role == Role::Admin {
        return json!([".*", "@jobs", "@runner", "@wheel"]);
    }

    let mut texts = BTreeSet::new();
    let mut mappings = Vec::new();
    for entry in extra {
        if let Some(text) = entry.as_str() {
            texts.insert(text.to_owned());
        } else {
            mappings.push(entry.clone());
        }
    }

    let mut has_read_access = grant.role == Role::Viewer;
    for set in grant.job_permissions() {
        has_read_access |= set.functions.is_empty() && set.calls.is_empty();
        let names = regexes_of(&set.functions);
        let calls = sorted(set.calls.iter().map(call_entry).collect());

        // A function that stands alone in the list applies to all minions.
        for target in &set.targets {
            let mut entries = Vec::new();
            if target == "*" {
                texts.extend(names.iter().cloned());
            } else {
                entries.extend(names.iter().map(|name| json!(name)));
            }
            entries.extend(calls.iter().cloned());
            if !entries.is_empty() {
                mappings.push(json!({ target: entries }));
            }
        }
    }

    let has_all_runners = grant.runners.iter().any(|glob| glob == "*");
    if has_all_runners {
        texts.insert("@runner".to_owned());
    } else if !grant.runners.is_empty() {
        mappings.push(json!({"@runner": regexes_of(&grant.runners)}));
    }
    if grant.keys.iter().any(|glob| glob == "*") {
        texts.insert("@wheel".to_owned());
    }
    if (has_read_access && !has_all_runners) || (texts.is_empty() && mappings.is_empty()) {
        texts.insert("@jobs".to_owned());
    }
    texts.into_iter().map(Value::String).chain(sorted(mappings)).collect()
}

/// Returns Salt's entry for a function that may run only with certain arguments.
fn call_entry(call: &CallPattern) -> Value {
    let mut conditions = Map::new();
    if !call.args.is_empty() {
        conditions.insert("args".into(), call.args.iter().map(|each| in_salt(each)).collect());
    }
    if !call.kwargs.is_empty() {
        let kwargs = call.kwargs.iter().map(|(name, pattern)| (name.clone(), in_salt(pattern)));
        conditions.insert("kwargs".into(), kwargs.collect());
    }
    Value::from_iter([(regex_of(&call.function), conditions)])
}

/// Returns the `pattern` of an argument in Salt's spelling. Salt requires an argument to be present
/// with `.*`, whereas a grant does that with `(?s).+`.
fn in_salt(pattern: &str) -> &str {
    if pattern == "(?s).+" { ".*" } else { pattern }
}

fn regexes_of(globs: &[String]) -> BTreeSet<String> {
    globs.iter().map(|glob| regex_of(glob)).collect()
}

/// Converts the function pattern `glob` to a regular expression as in Salt's `external_auth`. This
/// reverses the conversion that `saltern migrate import` makes.
fn regex_of(glob: &str) -> String {
    // Salt matches only the beginning of a name, so the import has added `*` to a full name.
    let name = glob.strip_suffix('*').filter(|name| name.contains('.') && !name.ends_with('.'));
    name.unwrap_or(glob).replace(".*", "*").replace('*', ".*").replace('?', ".")
}

/// Returns the distinct `entries`, sorted by their JSON.
fn sorted(mut entries: Vec<Value>) -> Vec<Value> {
    entries.sort_by_cached_key(Value::to_string);
    entries.dedup();
    entries
}

fn unix_seconds(time: LogicalTime) -> f64 {
    Duration::from_micros(time.unix_micros()).as_secs_f64()
}
