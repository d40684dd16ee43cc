//! Responses and server-sent events whose content is JSON.
//!
//! axum has these too, but its feature `json` makes serde_json treat one key of a map as special,
//! in the whole program (ADR 108).

use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::sse::Event;
use axum::response::{IntoResponse, Response};
use serde::Serialize;

/// A response whose body is the value as JSON.
#[derive(Debug, Clone, Copy)]
pub struct Json<T>(pub T);

impl<T: Serialize> IntoResponse for Json<T> {
    fn into_response(self) -> Response {
        match serde_json::to_vec(&self.0) {
            Ok(body) => ([(CONTENT_TYPE, "application/json")], body).into_response(),
            Err(error) => {
                tracing::error!(%error, "cannot write a response as JSON; this is a bug");
                StatusCode::INTERNAL_SERVER_ERROR.into_response()
            }
        }
    }
}

/// Returns `event` with `data` as its JSON data.
///
/// Fails if `data` cannot be represented in JSON.
pub(crate) fn with_json_data(event: Event, data: &impl Serialize) -> Result<Event, axum::Error> {
    let text = serde_json::to_string(data).map_err(axum::Error::new)?;
    Ok(event.data(text))
}
