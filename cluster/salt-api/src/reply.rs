//! Builds responses as JSON or YAML, and gives errors the HTTP status that Salt's clients expect.

use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use saltern_api_types::web_request::media_type;
use saltern_api_types::{ApiError, ApiErrorCode};
use saltern_wire::Value;
use saltern_wire::lowstate::LowstateError;
use serde_json::json;

pub(crate) const JSON: &str = "application/json";
pub(crate) const YAML: &str = "application/x-yaml";

/// The maximum size of the results in one response, in bytes. They are held in memory twice.
const RESULT_BYTES_MAX: usize = 64 << 20;

/// The result of a route.
pub(crate) type Reply = Result<Response, Failure>;

/// A failed request. Its response is always JSON, which is also valid YAML.
#[derive(Debug)]
pub(crate) struct Failure {
    pub status: StatusCode,
    pub message: String,
}

impl Failure {
    pub fn new(status: StatusCode, message: impl ToString) -> Self {
        Self { status, message: message.to_string() }
    }

    pub fn invalid(message: impl ToString) -> Self {
        Self::new(StatusCode::BAD_REQUEST, message)
    }

    /// Adds the id of the work that the request has started, so that a client does not repeat it.
    pub fn after_start(self, jid: saltern_wire::JobId) -> Self {
        let Self { status, message } = self;
        Self::new(status, format!("job {jid} has started, but its result is unknown: {message}"))
    }
}

impl From<ApiError> for Failure {
    fn from(error: ApiError) -> Self {
        // Salt also responds with 401 to a missing permission.
        let code =
            if error.code == ApiErrorCode::Forbidden { ApiErrorCode::Denied } else { error.code };
        let status = StatusCode::from_u16(code.status());
        Self::new(status.unwrap_or(StatusCode::INTERNAL_SERVER_ERROR), error.message)
    }
}

impl From<LowstateError> for Failure {
    fn from(error: LowstateError) -> Self {
        Self::invalid(error)
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        let body = json!({"status": self.status.as_u16(), "return": self.message});
        let mut response = (self.status, json_response(&body)).into_response();
        if self.status == StatusCode::TOO_MANY_REQUESTS {
            response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from_static("1"));
        }
        response
    }
}

/// Builds salt-api's response for `error`.
pub fn error_response(error: ApiError) -> Response {
    Failure::from(error).into_response()
}

/// Fails if the request's `headers` accept neither of the formats that [`encode`] writes.
pub(crate) fn check_accept(headers: &HeaderMap) -> Result<(), Failure> {
    let mut accepted = header_text(headers, "accept").unwrap_or(JSON).split(',').map(media_type);
    if accepted.any(|each| [JSON, YAML, "application/*", "*/*"].contains(&each.as_str())) {
        return Ok(());
    }
    let message = format!("salt-api has no format that `Accept` lists; accept {JSON} or {YAML}");
    Err(Failure::new(StatusCode::NOT_ACCEPTABLE, message))
}

/// Encodes `value` in the format that the request's `headers` ask for. The default is JSON.
pub(crate) fn encode(headers: &HeaderMap, value: &Value) -> Response {
    if prefers(headers, YAML) {
        let text = saltern_salt_cli::yaml::text(value);
        return ([(header::CONTENT_TYPE, YAML)], text).into_response();
    }
    json_response(value)
}

/// Returns a response whose body is `value` as JSON.
pub(crate) fn json_response(value: &Value) -> Response {
    ([(header::CONTENT_TYPE, JSON)], value.to_string()).into_response()
}

/// Returns whether the `Accept` header lists the media type `wanted`, and does so before JSON.
pub(crate) fn prefers(headers: &HeaderMap, wanted: &str) -> bool {
    let accepted = header_text(headers, "accept").unwrap_or_default().split(',').map(media_type);
    accepted.take_while(|each| each != JSON).any(|each| each == wanted)
}

/// Returns the header `name`, or `None` if it is missing, empty or not ASCII.
pub(crate) fn header_text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok().filter(|text| !text.is_empty())
}

/// Fails if results of this many `bytes` do not fit into one response.
pub(crate) fn check_result_size(bytes: usize) -> Result<(), Failure> {
    if bytes <= RESULT_BYTES_MAX {
        return Ok(());
    }
    Err(Failure::invalid(format!(
        "the results exceed salt-api's limit of {RESULT_BYTES_MAX} bytes; read them with `saltern \
         job show`"
    )))
}
