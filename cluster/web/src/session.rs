//! Sessions of the web UI, and protection against cross-site request forgery (CSRF).
//!
//! A session is a token inside an encrypted cookie: an API token, or the secret of the login that a
//! password or single sign-on has created. For each request, the middleware [`require_session`]
//! decrypts the cookie and puts the token into the `Authorization` header. From there on, the
//! request is authorised like that of any API client. If the token is revoked, expires or loses a
//! role, every session that uses it is affected at once, on every master.
//!
//! The cookie's key is derived from the cluster's state secret. Any master can therefore decrypt
//! the cookie, no master stores it, and sessions survive a restart. A sign-out is recorded in the
//! replicated state until the session would have expired, so a copy of the cookie is useless
//! afterwards. ADR 32 explains this design.
//!
//! Only the cookie authenticates a request. The browser's own `Authorization` header and the user
//! of the Unix socket are ignored, because any site can make a browser send a request. The cookie
//! is `HttpOnly`, `SameSite=Strict` and, over TLS, `Secure`.
//!
//! Every change is a form sent by POST, and has to pass two checks. Its `Origin` header, which
//! scripts cannot forge, must name this host. It must also contain the session's form key, a CSRF
//! token that appears only in the pages of that session.

use crate::cookie::Cookie;
use crate::html::Path;
use axum::Extension;
use axum::body::{Body, to_bytes};
use axum::extract::{FromRequest, FromRequestParts, Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use futures::StreamExt;
use saltern_api::http::origin::is_cross_site;
use saltern_api::http::{Caller, HttpError, Operator};
use saltern_api::routes::Api;
use saltern_api_types::ApiErrorCode;
use saltern_model::access::Role;
use saltern_store::command::{AccessCommand, Command};
use saltern_wire::LogicalTime;
use saltern_wire::cast;
use saltern_wire::id::TokenId;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;
use subtle::ConstantTimeEq;

/// The maximum lifetime of a web UI session, even if its API token lasts longer. It covers one work
/// shift and its handover.
const SESSION_LIFETIME: Duration = Duration::from_secs(12 * 3600);

/// The interval at which an event stream checks that its session is still active.
const STREAM_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The cookie that holds a [`Session`].
pub(super) const SESSION_COOKIE: Cookie = Cookie {
    name: "saltern",
    context: "saltern page session",
    same_site: "Strict",
    lifetime: SESSION_LIFETIME,
};

/// The largest form body. It has space for a job's arguments or a hundred fingerprints.
const FORM_BYTES_MAX: usize = 256 * 1024;

/// The timeout for reading a form's body. No other deadline applies before the client is
/// authenticated, so unfinished forms could otherwise occupy every connection.
const FORM_TIMEOUT: Duration = Duration::from_secs(15);

/// The most fields in one form. The largest form has a hundred fingerprints and a few other fields.
const FIELDS_MAX: usize = 256;

/// The name of the form field that holds the CSRF token.
pub const FORM_KEY: &str = "form_key";

/// The session of a signed-in user. It has no `Debug` implementation because it holds a token.
#[derive(Clone, Serialize, Deserialize)]
pub struct Session {
    /// The API token that the user signed in with, or the secret of the user's login.
    token: String,
    /// The CSRF token, in hexadecimal.
    form_key: String,
    /// The cluster time at which the session expires.
    until: LogicalTime,
}

impl Drop for Session {
    fn drop(&mut self) {
        zeroize::Zeroize::zeroize(&mut self.token);
    }
}

impl Session {
    /// Starts a web UI session for a client that presented the API `token`. `form_key` becomes the
    /// session's CSRF token, and must be random.
    pub fn new(token: &str, form_key: [u8; 16], now: LogicalTime) -> Self {
        Self {
            token: token.to_owned(),
            form_key: hex::encode(form_key),
            until: now.plus(SESSION_LIFETIME),
        }
    }

    /// Returns the id under which a sign-out is recorded. It is a hash of the session's CSRF token,
    /// so it is unique and does not reveal that token.
    fn id(&self) -> [u8; 16] {
        let mut id = [0; 16];
        blake3::Hasher::new_derive_key("saltern 2026 ended session")
            .update(self.form_key.as_bytes())
            .finalize_xof()
            .fill(&mut id);
        id
    }

    /// Returns the command that ends this session for every copy of its cookie. `token` is the id
    /// of the session's API token, which pays for it.
    pub fn sign_out_command(&self, token: Option<TokenId>) -> Command {
        Command::Access(AccessCommand::SignOut { session: self.id(), until: self.until, token })
    }

    /// Returns whether the session has neither expired nor been signed out. Returns `false` if
    /// this master cannot read its tables.
    fn is_active(&self, api: &Api) -> bool {
        let began = self.until.unix_micros().saturating_sub(cast::micros(SESSION_LIFETIME));
        if self.has_expired(api.consensus.time_for(LogicalTime::from_unix_micros(began))) {
            return false;
        }
        let signed_out = api.consensus.tables().has_signed_out(&self.id(), self.until);
        matches!(signed_out, Ok(false))
    }

    fn has_expired(&self, now: LogicalTime) -> bool {
        now >= self.until
    }
}

/// The fields of a posted form. A handler only sees forms that have passed the CSRF checks.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PostedForm(Vec<(String, String)>);

impl PostedForm {
    /// Returns the value of the first field called `name`, or an empty string if there is none.
    pub fn field(&self, name: &str) -> &str {
        self.0.iter().find(|(field, _)| field == name).map_or("", |(_, value)| value.as_str())
    }

    /// Reads the fields into `T`, a struct of strings. Fails with `Invalid` if they do not fit.
    pub fn parse<T: serde::de::DeserializeOwned>(&self) -> Result<T, HttpError> {
        // As in `field`, the first of several fields with one name counts.
        let fields = self.0.iter().rev().map(|(name, value)| (name.clone(), value.clone()));
        serde_json::from_value(fields.collect::<serde_json::Value>())
            .map_err(|error| HttpError::new(ApiErrorCode::Invalid, error.to_string()))
    }

    /// Returns the values of all fields called `name`.
    pub fn fields<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.0.iter().filter(move |(field, _)| field == name).map(|(_, value)| value.as_str())
    }
}

/// The signed-in user for whom a page is rendered.
#[derive(Clone)]
pub struct Viewer {
    /// The name under which the user acts.
    pub name: String,
    /// The role of the user's token.
    pub role: Role,
    /// The CSRF token that the user's forms must contain.
    pub form_key: String,
}

impl Viewer {
    /// Returns whether the user has `role` or a higher one. Pages use this to hide actions that
    /// would be rejected.
    pub fn has_role(&self, role: Role) -> bool {
        self.role >= role
    }
}

impl<S: Send + Sync> FromRequestParts<S> for Viewer {
    type Rejection = HttpError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, HttpError> {
        let session = parts.extensions.get::<Session>();
        let operator = parts.extensions.get::<Operator>();
        let (Some(session), Some(operator)) = (session, operator) else {
            let message = "you are not signed in; sign in at /ui/login";
            return Err(HttpError::new(ApiErrorCode::Denied, message));
        };

        Ok(Self {
            name: operator.name.clone(),
            role: operator.role,
            form_key: session.form_key.clone(),
        })
    }
}

/// Passes a request on under the token of its session, or redirects to the sign-in page if there
/// is no active session.
///
/// For methods other than GET and HEAD, this middleware also reads the form and makes the CSRF
/// checks. The handler finds the result as a [`PostedForm`] extension.
pub async fn require_session(
    State(api): State<Arc<Api>>,
    request: Request,
    next: Next,
) -> Response {
    let (mut parts, body) = request.into_parts();
    let caller = parts.extensions.get::<Caller>().copied();

    // The session is stored, encrypted, in the cookie itself. A cookie that cannot be decrypted
    // counts as no session.
    let session = SESSION_COOKIE
        .read::<Session>(&api, caller, &parts.headers)
        .filter(|session| session.is_active(&api));
    let Some(session) = session else {
        // Only a GET is resumed after signing in. A change has to be confirmed again.
        let requested = parts.uri.path_and_query().map_or("/ui/", |path| path.as_str());
        let destination = if parts.method == Method::GET { requested } else { "/ui/" };
        return redirect(&Path::new("/ui/login").query("to", destination));
    };

    if parts.method != Method::GET && parts.method != Method::HEAD {
        match read_checked_form(&parts.headers, body, &session).await {
            Ok(form) => parts.extensions.insert(form),
            Err(error) => return error.into_response(),
        };
    }

    // Whatever `Authorization` header the browser sent must not reach the authenticator.
    match bearer_header(&session.token) {
        Some(value) => parts.headers.insert(header::AUTHORIZATION, value),
        None => parts.headers.remove(header::AUTHORIZATION),
    };
    parts.extensions.insert(session);

    let response = next.run(Request::from_parts(parts, Body::empty())).await;
    if response.status() != StatusCode::UNAUTHORIZED {
        return response;
    }

    // The token has expired or was revoked, which ends the session.
    let mut response = redirect(&Path::new("/ui/login"));
    SESSION_COOKIE.remove(caller, &mut response);
    response
}

/// Returns the user whose session `request` belongs to, or `None` if it has no active session. The
/// CSRF checks are not made, so the result serves only to render a page.
pub(super) async fn viewer_of(api: &Api, request: &Parts) -> Option<Viewer> {
    let caller = request.extensions.get::<Caller>().copied();
    let session = SESSION_COOKIE.read::<Session>(api, caller, &request.headers);
    let session = session.filter(|session| session.is_active(api))?;

    let operator = api.authenticator().identify(session.token.as_bytes()).await.ok()?;
    Some(Viewer { name: operator.name, role: operator.role, form_key: session.form_key.clone() })
}

/// Ends a streaming response when the session that opened it ends.
pub async fn end_with_session(
    State(api): State<Arc<Api>>,
    Extension(session): Extension<Session>,
    request: Request,
    next: Next,
) -> Response {
    let session_ended = async move {
        while session.is_active(&api) {
            tokio::time::sleep(STREAM_CHECK_INTERVAL).await;
        }
    };

    let response = next.run(request).await;
    response.map(|body| Body::from_stream(body.into_data_stream().take_until(session_ended)))
}

/// Reads a form of the sign-in page. There is no session yet, and so no CSRF token.
///
/// Fails with `Denied` unless its origin is this host, and with `Invalid` if it is malformed.
pub(super) async fn read_sign_in_form(
    headers: &HeaderMap,
    body: Body,
) -> Result<PostedForm, HttpError> {
    check_origin(headers)?;
    read_form(body).await
}

/// Redirects with status 303, so the browser fetches `path` by GET even after a POST.
///
/// Responds with 400 if `path` is not a valid header value.
pub fn redirect(path: &Path) -> Response {
    match HeaderValue::from_str(path.as_str()) {
        Ok(location) => (StatusCode::SEE_OTHER, [(header::LOCATION, location)]).into_response(),
        Err(_) => StatusCode::BAD_REQUEST.into_response(),
    }
}

/// Returns the `Authorization` value for `token`, or `None` if the token is empty or contains
/// characters that a header cannot hold.
pub(super) fn bearer_header(token: &str) -> Option<HeaderValue> {
    if token.is_empty() {
        return None;
    }

    let mut value = HeaderValue::from_str(&format!("Bearer {token}")).ok()?;
    value.set_sensitive(true);
    Some(value)
}

/// Reads a posted form and checks it against cross-site request forgery. Fails with `Denied` unless
/// its origin is this host and it contains the CSRF token of `session`.
async fn read_checked_form(
    headers: &HeaderMap,
    body: Body,
    session: &Session,
) -> Result<PostedForm, HttpError> {
    check_origin(headers)?;
    let form = read_form(body).await?;

    let key_matches = form.field(FORM_KEY).as_bytes().ct_eq(session.form_key.as_bytes());
    if !bool::from(key_matches) {
        let message = "the form belongs to another session, so nothing was changed; reload the \
                       page and submit it again";
        return Err(HttpError::new(ApiErrorCode::Denied, message));
    }
    Ok(form)
}

/// Fails with `Denied` unless the `Origin` header names the host that the request was sent to.
///
/// Every browser sends this header with a POST (Fetch standard, section 3.2).
fn check_origin(headers: &HeaderMap) -> Result<(), HttpError> {
    let origin = headers.get(header::ORIGIN);
    if origin.is_some() && !is_cross_site(headers) {
        return Ok(());
    }

    let from = origin.and_then(|origin| origin.to_str().ok()?.split_once("://"));
    let from = from.map_or("unknown", |(_scheme, host)| host);
    let message = format!(
        "the form was submitted from another origin ({from:?}), so nothing was changed; open this \
         master's web UI directly and submit it there"
    );
    Err(HttpError::new(ApiErrorCode::Denied, message))
}

/// Reads and parses a URL-encoded form.
///
/// Fails with `Invalid` if the form arrives too slowly, is too large or cannot be parsed.
async fn read_form(body: Body) -> Result<PostedForm, HttpError> {
    let invalid = |message: String| HttpError::new(ApiErrorCode::Invalid, message);

    let Ok(read) = tokio::time::timeout(FORM_TIMEOUT, to_bytes(body, FORM_BYTES_MAX)).await else {
        return Err(invalid(format!(
            "timed out after {} s while receiving the form; submit it again",
            FORM_TIMEOUT.as_secs()
        )));
    };

    let Ok(bytes) = read else {
        return Err(invalid(format!(
            "the form is incomplete or exceeds the limit of {FORM_BYTES_MAX} bytes; submit it \
             again with less data"
        )));
    };

    // axum's form parser takes a whole request, so wrap the bytes in one.
    let request = Request::builder()
        .method(Method::POST)
        .header(header::CONTENT_TYPE, "application/x-www-form-urlencoded")
        .body(Body::from(bytes))
        .map_err(|error| invalid(error.to_string()))?;
    let axum::Form(fields) =
        axum::Form::<Vec<(String, String)>>::from_request(request, &()).await.map_err(|error| {
            invalid(format!(
                "invalid form data: {error}; reload the page and submit the form again"
            ))
        })?;

    if fields.len() > FIELDS_MAX {
        return Err(invalid(format!(
            "the form has {} fields, which exceeds the limit of {FIELDS_MAX}; select fewer items",
            fields.len()
        )));
    }

    Ok(PostedForm(fields))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(pairs: &[(&'static str, &str)]) -> HeaderMap {
        pairs
            .iter()
            .map(|(name, value)| {
                ((*name).parse().expect("a name"), value.parse().expect("a value"))
            })
            .collect()
    }

    fn time(seconds: u64) -> LogicalTime {
        LogicalTime::from_unix_micros(seconds * 1_000_000)
    }

    #[test]
    fn a_session_expires_at_the_end_of_its_lifetime() {
        let session = Session::new("a-token", [1; 16], time(100));
        let expiry = 100 + SESSION_LIFETIME.as_secs();

        assert!(!session.has_expired(time(expiry - 1)));
        assert!(session.has_expired(time(expiry)));
    }

    /// Checks the CSRF protection: a form needs the session's `form_key` (its CSRF token) and an
    /// `Origin` header that matches the host. Oversized forms are refused too.
    #[tokio::test]
    async fn a_form_is_accepted_only_from_a_page_of_its_session() {
        let session = Session::new("a-token", [1; 16], time(100));
        let key = session.form_key.clone();
        let host = ("host", "10.0.0.1:4511");
        let same_origin = [host, ("origin", "https://10.0.0.1:4511")];

        // Each case has the request's headers, its body, and the expected error code, or `None` if
        // the form must be accepted.
        for (sent_headers, body, expected_code) in [
            (&same_origin[..], format!("form_key={key}&key=a&key=b"), None),
            (&same_origin, "key=a".to_owned(), Some(ApiErrorCode::Denied)),
            (&same_origin, format!("form_key={key}0"), Some(ApiErrorCode::Denied)),
            (&[host], format!("form_key={key}"), Some(ApiErrorCode::Denied)),
            (
                &[host, ("origin", "https://evil.example")],
                format!("form_key={key}"),
                Some(ApiErrorCode::Denied),
            ),
            (&[host, ("origin", "null")], format!("form_key={key}"), Some(ApiErrorCode::Denied)),
            (&same_origin, "x=1&".repeat(FIELDS_MAX + 1), Some(ApiErrorCode::Invalid)),
            (&same_origin, "x".repeat(FORM_BYTES_MAX + 1), Some(ApiErrorCode::Invalid)),
        ] {
            let result =
                read_checked_form(&headers(sent_headers), Body::from(body), &session).await;

            match (result, expected_code) {
                (Ok(form), None) => {
                    assert_eq!(form.fields("key").collect::<Vec<_>>(), ["a", "b"]);
                    assert_eq!(form.field("none"), "");
                }
                (Err(error), Some(code)) => assert_eq!(error.0.code, code, "{error:?}"),
                (result, code) => panic!("{sent_headers:?}: {result:?} instead of {code:?}"),
            }
        }
    }

    /// Without this timeout, a client that is not authenticated could hold a connection for ever.
    #[tokio::test(start_paused = true)]
    async fn reading_a_form_that_never_ends_times_out() {
        let first_chunk = futures::stream::iter([Ok::<_, std::io::Error>("token=a")]);
        let endless = Body::from_stream(first_chunk.chain(futures::stream::pending()));

        let result = tokio::time::timeout(FORM_TIMEOUT * 2, read_form(endless)).await;

        let HttpError(error) = result.expect("the form's own timeout").expect_err("half of a form");
        assert!(
            error.message.contains("after 15 s while receiving the form; submit it again"),
            "{error:?}"
        );
    }

    #[tokio::test]
    async fn an_oversized_form_is_rejected() {
        let oversized = Body::from(vec![b'a'; FORM_BYTES_MAX + 1]);

        let HttpError(error) = read_form(oversized).await.expect_err("too long");

        assert!(
            error.message.contains("the form is incomplete or exceeds the limit of "),
            "{error:?}"
        );
    }
}
