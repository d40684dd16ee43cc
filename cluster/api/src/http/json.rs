//! Responses and server-sent events whose content is JSON.
//!
//! axum has these too, but its feature `json` makes serde_json treat one key of a map as special,
//! in the whole program (ADR 108).

use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use futures::{Stream, TryStreamExt};
use saltern_api_types::{JobEvent, StreamedJobEvent};
use serde::Serialize;
use std::marker::PhantomData;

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

/// A response that streams server-sent events, each with a `T` as its JSON data.
pub struct EventStream<T>(Response, PhantomData<fn() -> T>);

impl<T: 'static> EventStream<T> {
    /// Returns the response that sends `messages`, and `keep_alive` while there are none.
    pub(crate) fn new(
        messages: impl Stream<Item = Result<Message<T>, axum::Error>> + Send + 'static,
        keep_alive: KeepAlive,
    ) -> Self {
        let events = messages.map_ok(|message| message.0);
        Self(Sse::new(events).keep_alive(keep_alive).into_response(), PhantomData)
    }
}

impl<T> IntoResponse for EventStream<T> {
    fn into_response(self) -> Response {
        self.0
    }
}

/// One server-sent event of an [`EventStream<T>`].
pub(crate) struct Message<T>(Event, PhantomData<fn() -> T>);

impl<T> Message<T> {
    /// Returns a message that has only an id.
    pub(crate) fn id(id: &str) -> Self {
        Self(Event::default().id(id), PhantomData)
    }
}

/// A value whose JSON is that of a `T`.
pub(crate) trait SerializesAs<T>: Serialize {}

impl<T: Serialize> SerializesAs<T> for T {}
impl SerializesAs<JobEvent> for StreamedJobEvent {}

/// Returns `event` with `data` as its JSON data.
///
/// Fails if `data` cannot be represented in JSON.
pub(crate) fn with_json_data<T>(
    event: Event,
    data: &impl SerializesAs<T>,
) -> Result<Message<T>, axum::Error> {
    let text = serde_json::to_string(data).map_err(axum::Error::new)?;
    Ok(Message(event.data(text), PhantomData))
}
