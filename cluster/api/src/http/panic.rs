//! Answers a request whose handler has panicked, so that the master and the connection go on.
//!
//! The status is 500. A handler may panic after its command was committed, so the error's code is
//! `unknown` for every request that may write. The client then retries with the same request id.

use super::error::HttpError;
use axum::extract::Request;
use axum::http::{Method, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use saltern_api_types::{ApiError, ApiErrorCode};
use saltern_system::panic::{Scope, isolate};
use saltern_wire::text::truncate;

/// The maximum length of a path in the log. The client chooses the path.
const PATH_CHARS_MAX: usize = 200;

/// A function that builds the response for an error, in the format of one listener.
pub type ErrorFormat = fn(ApiError) -> Response;

/// Builds the API's JSON response for `error`.
pub(super) fn json_error(error: ApiError) -> Response {
    HttpError(error).into_response()
}

/// Returns the method and the path of `request`, for the log. The query may hold a secret.
pub(super) fn route_of(request: &Request) -> String {
    format!("{} {}", request.method(), truncate(request.uri().path(), PATH_CHARS_MAX))
}

/// Answers a request that panics with a JSON error, as axum middleware. Every connection does this
/// too, so the middleware is needed only inside another one that converts errors.
pub async fn isolate_request(request: Request, next: Next) -> Response {
    let method = request.method().clone();
    let response = isolate(Scope::Request, route_of(&request), next.run(request)).await;
    response.unwrap_or_else(|| panic_response(&method, json_error))
}

/// Builds the response for a request with `method` that has panicked.
pub(super) fn panic_response(method: &Method, format: ErrorFormat) -> Response {
    let error = if method.is_safe() {
        ApiError::new(
            ApiErrorCode::Internal,
            "the request failed because of a bug in this master; please report it, with the panic \
             in the master's log",
        )
    } else {
        ApiError::new(
            ApiErrorCode::Unknown,
            "the request failed because of a bug in this master, and its outcome is unknown; retry \
             with the same request id, and please report the panic in the master's log",
        )
    };

    let mut response = format(error);
    *response.status_mut() = StatusCode::INTERNAL_SERVER_ERROR;
    response
}
