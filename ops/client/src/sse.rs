//! A stream of server-sent events that detects a silent server.

use crate::AttemptError;
use crate::connect::Reply;
use saltern_api_types::EVENTS_KEEPALIVE_MS;
use saltern_api_types::sse::{Decoder, Event, EventsError};
use saltern_wire::DecodeError;
use serde::de::DeserializeOwned;
use std::collections::VecDeque;
use std::marker::PhantomData;
use std::time::Duration;

/// The longest silence on an event stream before it counts as broken. It allows two keepalives to
/// be late. A frozen master sends none, and reconnecting to the next master is cheap.
pub const SILENCE_MAX: Duration = Duration::from_millis(3 * EVENTS_KEEPALIVE_MS);

/// One event of an [`EventStream<T>`].
pub struct Message<T> {
    /// The event's data, which is JSON.
    pub data: String,
    /// The event's id, if the server sent one.
    pub id: Option<String>,
    decodes_to: PhantomData<fn() -> T>,
}

impl<T: DeserializeOwned> Message<T> {
    /// Decodes the event's data. This can fail with a newer master, which may have more kinds of
    /// events. The stream remains usable.
    pub fn decode(&self) -> Result<T, DecodeError> {
        saltern_wire::Decoder::ANSWER.json(&self.data)
    }
}

/// A stream of server-sent events from one server, each with a `T` as its data.
pub struct EventStream<T> {
    reply: Reply,
    decoder: Decoder,
    ready: VecDeque<Event>,
    decodes_to: PhantomData<fn() -> T>,
}

impl<T> EventStream<T> {
    /// Creates an event stream that reads the body of `reply`.
    pub(crate) fn new(reply: Reply) -> Self {
        Self { reply, decoder: Decoder::default(), ready: VecDeque::new(), decodes_to: PhantomData }
    }

    /// Returns the id after which the stream began, once [`Self::next`] has read it. A stream that
    /// breaks before its first event can be resumed with this id.
    pub fn start_id(&self) -> Option<&str> {
        self.decoder.start_id()
    }

    /// Waits for the next event. This method is cancel safe.
    ///
    /// Fails with `Broken` if the stream ends, breaks or is silent for [`SILENCE_MAX`], and with
    /// `Large` if an event is too large. After an error, the stream cannot be used any more.
    pub async fn next(&mut self) -> Result<Message<T>, EventsError> {
        loop {
            if let Some(Event { data, id }) = self.ready.pop_front() {
                return Ok(Message { data, id, decodes_to: PhantomData });
            }

            let chunk = match tokio::time::timeout(SILENCE_MAX, self.reply.chunk()).await {
                Ok(Some(Ok(chunk))) => chunk,
                Ok(Some(Err(error))) => return Err(EventsError::Broken(error_message(error))),
                Ok(None) => return Err(EventsError::Broken("the master closed it".into())),
                Err(_) => {
                    return Err(EventsError::Broken(format!(
                        "timed out after {} s without data",
                        SILENCE_MAX.as_secs()
                    )));
                }
            };
            self.ready.extend(self.decoder.push(&chunk)?);
        }
    }
}

fn error_message(error: AttemptError) -> String {
    match error {
        AttemptError::Unreachable { cause, .. } | AttemptError::Malformed(cause) => cause,
        AttemptError::Refused(failure) => failure.message,
    }
}
