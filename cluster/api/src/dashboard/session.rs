//! Who is signed in at the page: a token of the API inside a sealed cookie, and what every form carries so that no other site
//! can send it.
//!
//! ```text
//!   cookie ── opened with a key of the state secret ──▶ Session { token, form key, end }
//!      └─▶ `Authorization: Bearer token` is put into the request ──▶ http::authorise, as for any client of the API
//! ```
//!
//! **Invariants.** A session is worth what its token is worth now: it is looked at again for every page, so a token that was
//! revoked, has expired or lost a role ends or shrinks every session that stands on it, at every master. Any master opens the
//! cookie of any other one (behind one name they share it), and none stores it, so sessions survive a restart. A sign-out stays in the
//! truth until the session would have ended: a copy of its cookie opens nothing. The browser's `Authorization` header and the socket's
//! user are ignored, because any site can make a browser send a request: only the cookie counts.
//!
//! Whatever changes something is a form sent by POST. It comes from a page of this master, by the browser's word (`Origin`, which no
//! script can forge) and by the form key, which only a page of this session holds.
//!
//! **It refuses** cookies to scripts (`HttpOnly`), to other sites (`SameSite=Strict`) and, over TLS, to anything else (`Secure`).
//! Why a sealed cookie and no list of sessions: ADR 0032.

use super::html::Path;
use super::layout::respond;
use super::login;
use crate::http::{Caller, Operator, HttpError};
use crate::routes::Api;
use axum::Extension;
use axum::body::{Body, to_bytes};
use axum::extract::{FromRequest, FromRequestParts, Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use futures::StreamExt;
use saltern_store::command::{AccessCommand, Command};
use saltern_wire::LogicalTime;
use saltern_wire::access::Role;
use saltern_wire::api::ApiErrorCode;
use saltern_wire::crypto::seal::Sealer;
use saltern_wire::io::draw;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;
use subtle::ConstantTimeEq;
use zeroize::Zeroizing;

/// How long a session lasts, whatever its token allows: a shift, and the handing over.
const SESSION_LASTS: Duration = Duration::from_secs(12 * 3600);

/// How often a stream checks that its session lasts.
const CHECK_EVERY: Duration = Duration::from_millis(500);

/// What cookies are sealed for, and nothing else is.
const SEALED_FOR: &str = "saltern page session";

/// Longest form, in bytes: a job's arguments, or a hundred fingerprints.
const FORM_BYTES_MAX: usize = 256 * 1024;

/// Timeout for reading a form's body. No other deadline applies before the client is authenticated, and unfinished forms could
/// otherwise hold every connection.
const FORM_WITHIN: Duration = Duration::from_secs(15);

/// Fields of one form: a hundred fingerprints, and what goes with them.
const FIELDS_MAX: usize = 256;

/// Longest cookie of a session, in bytes; a token has a few dozen.
const COOKIE_BYTES_MAX: usize = 4096;

/// The field of a form that holds the form key.
pub const FORM_KEY: &str = "form_key";

/// The session of a signed-in operator. Never printed: it holds a token.
#[derive(Clone, Serialize, Deserialize)]
pub struct Session {
    token: String,
    form_key: String,
    until: LogicalTime,
}

impl Drop for Session {
    fn drop(&mut self) {
        zeroize::Zeroize::zeroize(&mut self.token);
    }
}

impl Session {
    /// Begins one for the client that showed `token`.
    pub fn begin(token: &str, form_key: [u8; 16], now: LogicalTime) -> Self {
        Self { token: token.to_owned(), form_key: hex::encode(form_key), until: now.plus(SESSION_LASTS) }
    }

    /// The id under which the truth records a sign-out. Derived from the session's unique form key, which it does not reveal.
    fn id(&self) -> [u8; 16] {
        let mut id = [0; 16];
        blake3::Hasher::new_derive_key("saltern 2026 ended session")
            .update(self.form_key.as_bytes())
            .finalize_xof()
            .fill(&mut id);
        id
    }

    /// The command that ends it for every copy of its cookie.
    pub fn end(&self) -> Command {
        Command::Access(AccessCommand::SignOut { session: self.id(), until: self.until })
    }

    /// Whether it has neither run out nor been signed out of. A master that cannot read its tables counts it as over.
    fn lasts(&self, api: &Api) -> bool {
        api.truth.now() < self.until && api.truth.tables().has_signed_out(&self.id(), self.until).is_ok_and(|out| !out)
    }

    /// What the cookie holds.
    fn seal(&self, sealer: &Sealer, nonce: [u8; 12]) -> Option<String> {
        let plain = Zeroizing::new(serde_json::to_vec(self).ok()?);
        Some(URL_SAFE_NO_PAD.encode(sealer.seal(SEALED_FOR, &plain, nonce)))
    }

    /// What is in a cookie, if a master of this cluster sealed it and its time has not passed.
    fn open(sealer: &Sealer, cookie: &str, now: LogicalTime) -> Option<Self> {
        if cookie.len() > COOKIE_BYTES_MAX {
            return None;
        }
        let plain = sealer.open(SEALED_FOR, &URL_SAFE_NO_PAD.decode(cookie).ok()?).ok()?;
        let session: Self = serde_json::from_slice(&plain).ok()?;
        (now < session.until).then_some(session)
    }
}

/// The fields of a form that was sent by a page of this session.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Posted(Vec<(String, String)>);

impl Posted {
    /// The first field of this name; empty if there is none.
    pub fn field(&self, name: &str) -> &str {
        self.0.iter().find(|(field, _)| field == name).map_or("", |(_, value)| value.as_str())
    }

    /// Every field of this name.
    pub fn fields<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.0.iter().filter(move |(field, _)| field == name).map(|(_, value)| value.as_str())
    }
}

/// Who looks at a page.
#[derive(Clone)]
pub struct Viewer {
    /// The name under which they act.
    pub name: String,
    /// What they may, in general.
    pub role: Role,
    /// What their forms carry.
    pub form_key: String,
}

impl Viewer {
    /// Whether they may do what needs this role: nothing else is offered.
    pub fn may(&self, needs: Role) -> bool {
        self.role >= needs
    }
}

impl<S: Send + Sync> FromRequestParts<S> for Viewer {
    type Rejection = HttpError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, HttpError> {
        let session = parts.extensions.get::<Session>();
        let operator = parts.extensions.get::<Operator>();
        match (session, operator) {
            (Some(session), Some(operator)) => {
                Ok(Self { name: operator.name.clone(), role: operator.role, form_key: session.form_key.clone() })
            }
            _ => Err(HttpError::new(ApiErrorCode::Denied, "you are not signed in: sign in at /ui/login")),
        }
    }
}

/// The key that seals cookies: of the state secret in force, which every master holds and a rotation changes.
fn sealer(api: &Api) -> Option<Sealer> {
    let secret = api.credentials.ring.in_force(&api.truth.tables().ca()?)?;
    Some(Sealer::new(blake3::derive_key("saltern 2026 page session", secret.as_slice())))
}

/// Admits signed-in clients under their token, and points the others to the sign-in. A form is read and its key checked here, before
/// any handler sees it.
pub async fn enter(State(api): State<Arc<Api>>, request: Request, next: Next) -> Response {
    let (mut parts, body) = request.into_parts();
    let is_tls = matches!(parts.extensions.get::<Caller>(), Some(Caller::Remote { .. }));
    let held = cookie(&parts.headers, is_tls).and_then(|text| Session::open(&sealer(&api)?, text, api.truth.now()));
    let Some(session) = held.filter(|held| held.lasts(&api)) else {
        let whole = parts.uri.path_and_query().map_or("/ui/", |path| path.as_str());
        // What a form was to do is not done after signing in: it is looked at again first.
        let back = if parts.method == Method::GET { whole } else { "/ui/" };
        return redirect(&Path::to("/ui/login").ask("to", back));
    };
    let body = if parts.method == Method::GET || parts.method == Method::HEAD {
        Body::empty()
    } else {
        match posted(&parts.headers, body, &session).await {
            Ok(posted) => parts.extensions.insert(posted),
            Err(refusal) => return refusal.into_response(),
        };
        Body::empty()
    };
    match bearer(&session.token) {
        Some(value) => parts.headers.insert(header::AUTHORIZATION, value),
        None => parts.headers.remove(header::AUTHORIZATION),
    };
    parts.extensions.insert(session);
    let response = next.run(Request::from_parts(parts, body)).await;
    if response.status() != StatusCode::UNAUTHORIZED {
        return response;
    }
    // The token is good no more, and with it the session.
    let mut leave = redirect(&Path::to("/ui/login"));
    if let Some(cookie) = no_cookie(is_tls) {
        leave.headers_mut().insert(header::SET_COOKIE, cookie);
    }
    leave
}

/// Ends a stream when the session that opened it ends.
pub async fn end_with_session(
    State(api): State<Arc<Api>>,
    Extension(session): Extension<Session>,
    request: Request,
    next: Next,
) -> Response {
    let ended = async move {
        while session.lasts(&api) {
            tokio::time::sleep(CHECK_EVERY).await;
        }
    };
    next.run(request).await.map(|body| Body::from_stream(body.into_data_stream().take_until(ended)))
}

/// Reads the sign-in form and passes its token on to the authenticator.
pub async fn present(State(api): State<Arc<Api>>, request: Request, next: Next) -> Response {
    let (mut parts, body) = request.into_parts();
    let posted = match same_origin(&parts.headers) {
        Ok(()) => form(body).await,
        Err(refusal) => Err(refusal),
    };
    let posted = match posted {
        Ok(posted) => posted,
        Err(refusal) => return refusal.into_response(),
    };
    let to = posted.field("to").to_owned();
    let again = |wrong| respond(StatusCode::FORBIDDEN, login::page(&api, &to, Some(wrong)));
    match bearer(posted.field("token").trim()) {
        Some(value) => parts.headers.insert(header::AUTHORIZATION, value),
        None => return again("The token is empty, or has invalid characters: paste it as it was given."),
    };
    parts.extensions.insert(posted);
    let response = next.run(Request::from_parts(parts, Body::empty())).await;
    match response.status() {
        StatusCode::UNAUTHORIZED => again("This token is not good here: it is mistyped, has expired or was revoked."),
        _ => response,
    }
}

/// The head that puts a new session's cookie into the browser; `None` while this master has no state secret.
pub fn cookie_of(api: &Api, session: &Session, is_tls: bool) -> Option<HeaderValue> {
    let sealed = session.seal(&sealer(api)?, draw(api.io.entropy.as_ref()))?;
    let text = format!("{}={sealed}; {}; Max-Age={}", name(is_tls), manner(is_tls), SESSION_LASTS.as_secs());
    HeaderValue::from_str(&text).ok()
}

/// The head that takes it away again.
pub fn no_cookie(is_tls: bool) -> Option<HeaderValue> {
    HeaderValue::from_str(&format!("{}=; {}; Max-Age=0", name(is_tls), manner(is_tls))).ok()
}

/// Shows the browser another page (303: by GET, whatever it asked with).
pub fn redirect(to: &Path) -> Response {
    match HeaderValue::from_str(to.as_str()) {
        Ok(location) => (StatusCode::SEE_OTHER, [(header::LOCATION, location)]).into_response(),
        Err(_) => StatusCode::BAD_REQUEST.into_response(),
    }
}

/// The prefix makes the browser hold a cookie to this host, to TLS and to the whole of it (RFC 6265bis, 4.1.3.2).
fn name(is_tls: bool) -> &'static str {
    if is_tls { "__Host-saltern" } else { "saltern" }
}

fn manner(is_tls: bool) -> &'static str {
    if is_tls { "Path=/; HttpOnly; SameSite=Strict; Secure" } else { "Path=/; HttpOnly; SameSite=Strict" }
}

fn cookie(headers: &HeaderMap, is_tls: bool) -> Option<&str> {
    let lines = headers.get_all(header::COOKIE).iter().filter_map(|line| line.to_str().ok());
    let mut cookies = lines.flat_map(|line| line.split(';')).filter_map(|pair| pair.trim().split_once('='));
    cookies.find(|(held, _)| *held == name(is_tls)).map(|(_, value)| value)
}

fn bearer(token: &str) -> Option<HeaderValue> {
    if token.is_empty() {
        return None;
    }
    let mut value = HeaderValue::from_str(&format!("Bearer {token}")).ok()?;
    value.set_sensitive(true);
    Some(value)
}

/// The form of a request, if a page of `session` sent it.
async fn posted(headers: &HeaderMap, body: Body, session: &Session) -> Result<Posted, HttpError> {
    same_origin(headers)?;
    let posted = form(body).await?;
    let shown = posted.field(FORM_KEY);
    if !bool::from(shown.as_bytes().ct_eq(session.form_key.as_bytes())) {
        let message = "this form belongs to another session, nothing was done: load the page again and repeat it";
        return Err(HttpError::new(ApiErrorCode::Denied, message));
    }
    Ok(posted)
}

/// Whether the browser says that a page of this host sent it. Every browser says so with a form (Fetch standard, 3.2).
fn same_origin(headers: &HeaderMap) -> Result<(), HttpError> {
    let text = |name| headers.get(name).and_then(|value: &HeaderValue| value.to_str().ok());
    let from = text(header::ORIGIN).and_then(|origin| origin.split_once("://")).map(|(_, host)| host);
    match (from, text(header::HOST)) {
        (Some(from), Some(host)) if from.eq_ignore_ascii_case(host) => Ok(()),
        (from, _) => {
            let from = from.unwrap_or("nowhere that it says");
            let message = format!("the form was sent from {from:?}, nothing was done: open this master's own page");
            Err(HttpError::new(ApiErrorCode::Denied, message))
        }
    }
}

async fn form(body: Body) -> Result<Posted, HttpError> {
    let invalid = |message: String| HttpError::new(ApiErrorCode::Invalid, message);
    let bytes = tokio::time::timeout(FORM_WITHIN, to_bytes(body, FORM_BYTES_MAX))
        .await
        .map_err(|_| {
            invalid(format!("the form did not come to its end within {} s: send it again", FORM_WITHIN.as_secs()))
        })?
        .map_err(|_| invalid(format!("the form is longer than {FORM_BYTES_MAX} bytes, or was cut short: send less")))?;
    let request = Request::builder()
        .method(Method::POST)
        .header(header::CONTENT_TYPE, "application/x-www-form-urlencoded")
        .body(Body::from(bytes))
        .map_err(|error| invalid(error.to_string()))?;
    let read = axum::Form::<Vec<(String, String)>>::from_request(request, &()).await;
    let axum::Form(fields) = read.map_err(|error| invalid(format!("the form cannot be read: {error}")))?;
    if fields.len() > FIELDS_MAX {
        return Err(invalid(format!("the form has {} fields, at most {FIELDS_MAX} are read", fields.len())));
    }
    Ok(Posted(fields))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(pairs: &[(&'static str, &str)]) -> HeaderMap {
        pairs.iter().map(|(name, value)| ((*name).parse().expect("a name"), value.parse().expect("a value"))).collect()
    }

    fn time(seconds: u64) -> LogicalTime {
        LogicalTime::from_unix_micros(seconds * 1_000_000)
    }

    #[test]
    fn a_cookie_is_read_by_masters_of_its_cluster_until_its_time_is_over() {
        let (own, other) = (Sealer::new([7; 32]), Sealer::new([8; 32]));
        let session = Session::begin("a-token", [1; 16], time(100));
        let cookie = session.seal(&own, [3; 12]).expect("sealed");
        assert!(!cookie.contains("token") && cookie.len() < COOKIE_BYTES_MAX, "{cookie}");
        let opened = Session::open(&own, &cookie, time(100)).expect("its own");
        assert_eq!((opened.token.as_str(), opened.form_key.as_str()), ("a-token", "01".repeat(16).as_str()));
        let end = 100 + SESSION_LASTS.as_secs();
        assert!(Session::open(&own, &cookie, time(end - 1)).is_some());
        assert!(Session::open(&own, &cookie, time(end)).is_none(), "it has ended");
        assert!(Session::open(&other, &cookie, time(100)).is_none(), "another cluster's");
        let mut bent = cookie.into_bytes();
        bent[40] ^= 1;
        assert!(Session::open(&own, &String::from_utf8_lossy(&bent), time(100)).is_none());
        assert!(Session::open(&own, "", time(100)).is_none());
    }

    #[tokio::test]
    async fn a_form_counts_only_from_a_page_of_its_session() {
        let session = Session::begin("a-token", [1; 16], time(100));
        let key = session.form_key.clone();
        let own = [("host", "10.0.0.1:4511"), ("origin", "https://10.0.0.1:4511")];
        for (said, body, code) in [
            (&own[..], format!("form_key={key}&key=a&key=b"), None),
            (&own, "key=a".to_owned(), Some(ApiErrorCode::Denied)),
            (&own, format!("form_key={key}0"), Some(ApiErrorCode::Denied)),
            (&own[..1], format!("form_key={key}"), Some(ApiErrorCode::Denied)),
            (&[own[0], ("origin", "https://evil.example")], format!("form_key={key}"), Some(ApiErrorCode::Denied)),
            (&[own[0], ("origin", "null")], format!("form_key={key}"), Some(ApiErrorCode::Denied)),
            (&own, "x=1&".repeat(FIELDS_MAX + 1), Some(ApiErrorCode::Invalid)),
            (&own, "x".repeat(FORM_BYTES_MAX + 1), Some(ApiErrorCode::Invalid)),
        ] {
            let read = posted(&headers(said), Body::from(body), &session).await;
            match (read, code) {
                (Ok(posted), None) => {
                    assert_eq!(posted.fields("key").collect::<Vec<_>>(), ["a", "b"]);
                    assert_eq!(posted.field("none"), "");
                }
                (Err(refusal), Some(code)) => assert_eq!(refusal.0.code, code, "{refusal:?}"),
                (read, code) => panic!("{said:?}: {read:?} instead of {code:?}"),
            }
        }
    }

    /// The client is not authenticated yet: without this timeout, an unfinished form would hold its connection for ever.
    #[tokio::test(start_paused = true)]
    async fn a_form_that_never_ends_is_given_up() {
        let begun = futures::stream::iter([Ok::<_, std::io::Error>("token=a")]);
        let endless = Body::from_stream(begun.chain(futures::stream::pending()));
        let read = tokio::time::timeout(FORM_WITHIN * 2, form(endless)).await.expect("it is not waited for any longer");
        let HttpError(failure) = read.expect_err("half of a form");
        assert!(failure.message.contains("the form did not come to its end within 15 s"), "{failure:?}");
        let HttpError(failure) = form(Body::from(vec![b'a'; FORM_BYTES_MAX + 1])).await.expect_err("too long");
        assert!(failure.message.contains("the form is longer than "), "{failure:?}");
    }

    #[test]
    fn the_cookie_of_another_scheme_is_not_taken() {
        let both = headers(&[("cookie", "a=1; saltern=plain; __Host-saltern=tls; b=2")]);
        assert_eq!((cookie(&both, true), cookie(&both, false)), (Some("tls"), Some("plain")));
        assert_eq!(cookie(&headers(&[("cookie", "xsaltern=1")]), false), None);
        assert!(manner(true).contains("Secure") && !manner(false).contains("Secure"));
    }
}
