//! Routes for git's smart HTTP protocol (`/git/files` and `/git/pillar`), and for webhooks from git
//! hosting services (`/git/update`).
//!
//! Only these routes accept an API token as the password of Basic authentication. Browsers remember
//! such passwords, so a push must carry git's media type, which a page from another site cannot
//! send. Errors are plain text, which git prints as `remote:` lines.

use super::Api;
use super::files::{body_of, reader_of};
use crate::http::{HttpError, Operator, Query, authorise};
use axum::body::Body;
use axum::extract::{Path, Request, State};
use axum::http::header::{AUTHORIZATION, CACHE_CONTROL, CONTENT_TYPE, WWW_AUTHENTICATE};
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use axum::middleware::{Next, from_fn, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Extension, Router};
use base64::prelude::{BASE64_STANDARD, Engine};
use saltern_api_types::{ApiErrorBody, ApiErrorCode};
use saltern_sources::git_http::{self, Service};
use saltern_wire::Decoder;
use saltern_wire::files::TreeKind;
use saltern_wire::limits::API_BODY_BYTES_MAX;
use std::sync::Arc;

#[derive(serde::Deserialize)]
struct RefsQuery {
    service: Service,
}

/// Builds the router for the git routes, including their authentication.
pub(super) fn router(api: &Api) -> Router<Arc<Api>> {
    Router::new()
        .route("/git/{tree}/info/refs", get(refs))
        .route("/git/{tree}/{service}", post(serve))
        .route("/git/update", post(webhook))
        .route_layer(from_fn_with_state(api.authenticator().clone(), authorise::authorise))
        .route_layer(from_fn(adapt_for_git))
}

/// Handles `GET /git/{tree}/info/refs`: advertises the branches of a tree, which is the first step
/// of a git fetch or push.
async fn refs(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    Path(tree): Path<String>,
    Query(RefsQuery { service }): Query<RefsQuery>,
) -> Result<Response, HttpError> {
    let refs =
        git_http::advertise(api.sources(), &api.pusher(&operator), parse_tree(&tree)?, service)
            .await?;
    Ok(git_response(media_type(service, "advertisement"), refs.into()))
}

/// Handles the second step of git's smart HTTP protocol, which transfers the objects of a fetch
/// (`git-upload-pack`) or push (`git-receive-pack`). `tree` selects the repository of state files
/// or that of pillar.
async fn serve(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    Path((tree, service)): Path<(String, Service)>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, HttpError> {
    // Requiring git's media type prevents cross-site requests from a browser.
    let expected = media_type(service, "request");
    if headers.get(CONTENT_TYPE).is_none_or(|given| *given != expected) {
        return Err(HttpError::new(
            ApiErrorCode::Invalid,
            format!("invalid Content-Type: expected {expected}; use a git client for this URL"),
        ));
    }

    let sources = Arc::clone(api.sources());
    let pusher = api.pusher(&operator);
    let tree = parse_tree(&tree)?;
    let body = reader_of(body);
    let result = match service {
        Service::UploadPack => body_of(git_http::upload_pack(&sources, &pusher, tree, body).await?),
        // A push runs in its own task, so that it continues if the request is dropped. The first
        // `?` is for that task, and the second for the push.
        Service::ReceivePack => api
            .run_detached(
                async move { git_http::receive_pack(&sources, &pusher, tree, body).await },
            )
            .await??
            .into(),
    };

    Ok(git_response(media_type(service, "result"), result))
}

/// Handles `POST /git/update`: fetches the git remotes ahead of schedule.
///
/// Any valid token is sufficient and the body is ignored, because the periodic update would do the
/// same later. Fails with `NotFound` if this master has no remotes.
async fn webhook(State(api): State<Arc<Api>>) -> Result<StatusCode, HttpError> {
    if api.followers.handle_webhook() {
        return Ok(StatusCode::ACCEPTED);
    }
    Err(HttpError::new(
        ApiErrorCode::NotFound,
        "cannot handle the webhook: this master has no git remotes; configure gitfs_remotes or \
         git_pillar on every master",
    ))
}

/// Parses the repository name in a URL, with or without `.git`, as the file tree or the pillar
/// tree.
fn parse_tree(name: &str) -> Result<TreeKind, HttpError> {
    let tree = name.strip_suffix(".git").unwrap_or(name).parse::<TreeKind>();
    tree.map_err(|error| HttpError::new(ApiErrorCode::NotFound, error.to_string()))
}

fn media_type(service: Service, part: &str) -> String {
    format!("application/x-{}-{part}", service.as_str())
}

/// Builds an uncacheable response with the given content type.
fn git_response(media_type: String, body: Body) -> Response {
    ([(CONTENT_TYPE, media_type), (CACHE_CONTROL, "no-store".into())], body).into_response()
}

/// Adapts the API's conventions to git clients, as a middleware. Turns a Basic password into a
/// bearer token, and a JSON error response into plain text.
async fn adapt_for_git(mut request: Request, next: Next) -> Response {
    let Some(authorization) = request.headers().get(AUTHORIZATION) else {
        // Git always sends its first request without credentials, so this is neither logged nor
        // counted as a failed login.
        return plain_text_error(
            StatusCode::UNAUTHORIZED,
            "authentication required; use any user name, and an API token as the password",
        );
    };

    if let Some(bearer) = as_bearer(authorization) {
        request.headers_mut().insert(AUTHORIZATION, bearer);
    }

    let response = next.run(request).await;
    let status = response.status();
    if status.is_success() {
        return response;
    }

    let body =
        axum::body::to_bytes(response.into_body(), API_BODY_BYTES_MAX).await.unwrap_or_default();
    match Decoder::RECORD.json::<ApiErrorBody>(&body) {
        Ok(body) => plain_text_error(status, &body.error.message),
        Err(_) => plain_text_error(status, &String::from_utf8_lossy(&body)),
    }
}

/// Converts a Basic `Authorization` header into a Bearer header whose token is the password.
/// Returns `None` if the header is not valid Basic authentication.
fn as_bearer(basic: &HeaderValue) -> Option<HeaderValue> {
    let encoded = basic.as_bytes().strip_prefix(b"Basic ")?;
    let decoded = String::from_utf8(BASE64_STANDARD.decode(encoded).ok()?).ok()?;
    let (_user, password) = decoded.split_once(':')?;
    format!("Bearer {password}").try_into().ok()
}

/// Builds a plain-text error response. A 401 also gets the challenge that makes git prompt for
/// credentials.
fn plain_text_error(status: StatusCode, message: &str) -> Response {
    let challenge = (status == StatusCode::UNAUTHORIZED)
        .then_some([(WWW_AUTHENTICATE, "Basic realm=\"saltern\"")]);
    (status, challenge, format!("{message}\n")).into_response()
}
