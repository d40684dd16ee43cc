//! The cluster's event stream for `saltern event follow` and `salt-run state.event`.
//!
//! If the stream breaks, it is resumed at the next master, after the last event received. Events
//! that come from the Raft log have the same order on all masters, so each is returned only once.
//! If the cluster has already deleted the following events, `salt/gap` describes what is missing.
//!
//! Events that are not in the log, such as presence events, may be repeated or missed.

use super::{CliError, Session};
use saltern_api_types::ApiErrorCode;
use saltern_api_types::endpoints::StreamEvents;
use saltern_client::ClientError;
use saltern_client::sse::EventStream;
use saltern_model::event::Event;
use saltern_wire::event::Cursor;
use std::time::Duration;
use tokio::time::sleep;

/// The pause before a broken event stream is opened again.
const RECONNECT_PAUSE: Duration = Duration::from_millis(500);

/// The number of consecutive failures to open the event stream after which the command gives up.
/// This covers about half a minute in which the entire cluster is offline.
const ATTEMPTS_MAX: u32 = 60;

/// An event stream that outlives the failure of masters.
#[derive(Default)]
pub(crate) struct EventFeed {
    stream: Option<EventStream<Event>>,
    was_opened: bool,
    /// The id after which the next stream starts.
    from: Option<String>,
    /// The id of the newest event that was received from the Raft log.
    last: Option<Cursor>,
}

impl EventFeed {
    /// Creates a feed of the events after the id `from`, or of all new events.
    pub(crate) fn new(from: Option<String>) -> Self {
        Self { from, ..Self::default() }
    }

    /// Waits for the next event, and warns of streams that break and events that are unreadable.
    ///
    /// Fails if no master opens the stream, or if a warning cannot be written.
    pub(crate) async fn next(&mut self, session: &mut Session) -> Result<Event, CliError> {
        loop {
            let mut stream = match self.stream.take() {
                Some(stream) => stream,
                None => self.open(session).await?,
            };

            let received = stream.next().await;
            if self.from.is_none() {
                self.from = stream.start_id().map(str::to_owned);
            }
            let message = match received {
                Ok(message) => message,
                Err(cause) => {
                    self.leave_master(&cause.to_string(), session)?;
                    sleep(RECONNECT_PAUSE).await;
                    continue;
                }
            };

            self.stream = Some(stream);
            if message.id.is_some() {
                self.from.clone_from(&message.id);
            }
            match message.decode() {
                Ok(event) => {
                    if self.is_new(&event) {
                        return Ok(event);
                    }
                }
                // Skip an unreadable event, because every master would send the same one.
                Err(error) => {
                    let id = message.id.as_deref().unwrap_or("without an id");
                    session.screen.warn(&format!(
                        "skipping event {id}, which cannot be parsed: {error}; check that this \
                         program has the same version as the masters"
                    ))?;
                }
            }
        }
    }

    /// Opens a stream. Only a feed that has been open before tries again, so that a wrong address
    /// fails at once.
    async fn open(&mut self, session: &mut Session) -> Result<EventStream<Event>, CliError> {
        let mut failures = 0;
        loop {
            let error = match session.client.events(StreamEvents, self.from.clone()).await {
                Ok(stream) => {
                    self.was_opened = true;
                    return Ok(stream);
                }
                Err(error) => error,
            };

            // A master that refuses may be lagging behind the last event. Try the next one.
            let is_lagging =
                matches!(&error, ClientError::Refused { failure } if is_transient(failure.code));
            let may_pass = is_lagging || matches!(error, ClientError::Unreachable { .. });
            failures += 1;
            if !may_pass || !self.was_opened || failures == ATTEMPTS_MAX {
                return Err(error.into());
            }
            if is_lagging {
                session.client.skip_current_server();
            }
            sleep(RECONNECT_PAUSE).await;
        }
    }

    /// Warns that the stream has broken, and turns to the next master.
    fn leave_master(&self, cause: &str, session: &mut Session) -> Result<(), CliError> {
        let server = session.client.server();
        let resume_point = self.last.map_or_else(String::new, |id| format!(" after event {id}"));
        session.screen.warn(&format!(
            "cannot read more events from {server}: {cause}; resuming on the next \
             master{resume_point}"
        ))?;
        session.client.skip_current_server();
        Ok(())
    }

    /// Returns whether `event` was not received before, and records its position in the Raft log.
    /// Events that do not come from the log have log index 0 and always count as new.
    fn is_new(&mut self, event: &Event) -> bool {
        if event.revision.0 == 0 {
            return true;
        }
        let id = Some(event.cursor());
        let is_new = id > self.last;
        self.last = self.last.max(id);
        is_new
    }
}

/// Returns whether the API error `code` is temporary, so that a retry at the same or another master
/// may succeed.
fn is_transient(code: ApiErrorCode) -> bool {
    match code {
        ApiErrorCode::NoQuorum
        | ApiErrorCode::Busy
        | ApiErrorCode::Unknown
        | ApiErrorCode::Unavailable
        | ApiErrorCode::Internal => true,
        ApiErrorCode::Invalid
        | ApiErrorCode::NotFound
        | ApiErrorCode::NoMatch
        | ApiErrorCode::Denied
        | ApiErrorCode::Forbidden
        | ApiErrorCode::Conflict => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::{LogIndex, LogicalTime, Value};

    #[test]
    fn events_of_the_log_are_shown_once() {
        let mut feed = EventFeed::new(None);
        let received = [(5, 0), (5, 1), (5, 0), (6, 0), (5, 2), (0, 0), (0, 0), (7, 0)];

        let new = received.map(|(revision, position)| {
            let event = Event::unlogged("a", Value::Null, LogicalTime::ZERO);
            feed.is_new(&Event { revision: LogIndex(revision), position, ..event })
        });

        assert_eq!(new, [true, true, false, true, false, true, true, true]);
    }
}
