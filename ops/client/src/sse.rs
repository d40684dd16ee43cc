//! A stream of server-sent events that detects a silent server.

use crate::AttemptError;
use crate::connect::Reply;
use saltern_api_types::EVENTS_KEEPALIVE_MS;
use saltern_api_types::sse::{Decoder, Event, EventsError};
use std::collections::VecDeque;
use std::time::Duration;

/// The longest silence on an event stream before it counts as broken. It allows two keepalives to
/// be late. A frozen master sends none, and reconnecting to the next master is cheap.
pub const SILENCE_MAX: Duration = Duration::from_millis(3 * EVENTS_KEEPALIVE_MS);

/// A stream of server-sent events from one server.
pub struct Events {
    reply: Reply,
    decoder: Decoder,
    ready: VecDeque<Event>,
}

impl Events {
    /// Creates an event stream that reads the body of `reply`.
    pub fn new(reply: Reply) -> Self {
        Self { reply, decoder: Decoder::default(), ready: VecDeque::new() }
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
    pub async fn next(&mut self) -> Result<Event, EventsError> {
        loop {
            if let Some(event) = self.ready.pop_front() {
                return Ok(event);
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
