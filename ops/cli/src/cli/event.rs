//! The command `saltern event watch`, which prints the cluster's events as they happen.
//!
//! If the stream breaks, it is resumed at the next master, after the last event received. Events
//! that come from the Raft log have the same order on all masters, so each is printed exactly once.
//! If the cluster has already deleted the following events, `salt/gap` describes what is missing.
//!
//! Events that are not in the log, such as presence events, may be repeated or missed.

use super::{CliError, EXIT_UNREACHABLE, Session, event_history};
use crate::output::style::{self, KEY};
use crate::output::{Format, document, json as json_format, ndjson, yaml};
use crate::termination::termination_signal;
use saltern_client::ClientError;
use saltern_wire::api::ApiErrorCode;
use saltern_wire::event::Event;
use saltern_wire::target::glob::Glob;
use saltern_wire::{LogIndex, Value};
use std::time::Duration;
use tokio::time::sleep;

/// The pause before a broken event stream is opened again.
const RECONNECT_PAUSE: Duration = Duration::from_millis(500);

/// The number of consecutive failures to open the event stream after which the command gives up.
/// This covers about half a minute in which the entire cluster is offline.
const ATTEMPTS_MAX: u32 = 60;

/// The subcommands of `saltern event`.
#[derive(Debug, clap::Subcommand)]
pub enum EventCommand {
    /// Send an event, and print its id
    #[command(after_help = "Example:\n  saltern event send deploy/finished app=shop version=42")]
    Send(event_history::SendArguments),
    /// List past events, oldest first
    ///
    /// Without --after or --since, this lists the newest events.
    #[command(after_help = "Example:\n  saltern event list --tag 'salt/job/*/ret/*' -o table")]
    List(event_history::ListArguments),
    /// Show which reactor rules ran for an event, and why the others did not
    #[command(after_help = "Example:\n  saltern event why 4711.0")]
    Why {
        /// The id of the event, as `saltern event list` shows it
        id: saltern_wire::event::Cursor,
    },
    /// Print the cluster's events as they happen, until you press Ctrl-C
    #[command(
        after_help = "Examples:\n  saltern event watch --tag 'salt/job/*/ret/*' -o ndjson\n  \
                            saltern event watch --from 4711.0"
    )]
    Watch {
        /// Start after the event with this id, for example 4711.0
        #[arg(long, value_name = "ID")]
        from: Option<String>,
        /// Print only events whose tag matches this glob
        #[arg(long, value_name = "GLOB", default_value = "*")]
        tag: String,
        /// Exit after printing this many events
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
        count: Option<u64>,
    },
}

/// Runs a `saltern event` subcommand and returns the exit code. `watch` runs until a signal arrives
/// or `--count` events are printed.
///
/// Fails if the masters refuse the stream or if the output cannot be written.
pub async fn run(command: EventCommand, session: &mut Session) -> Result<u8, CliError> {
    let (from, tag, count) = match command {
        EventCommand::Send(arguments) => return event_history::send(arguments, session).await,
        EventCommand::List(arguments) => return event_history::list(arguments, session).await,
        EventCommand::Why { id } => return super::automation::explain_event(id, session).await,
        EventCommand::Watch { from, tag, count } => (from, tag, count),
    };

    let mut watch = EventWatcher { tag: Glob::new(&tag), remaining: count, last: None, from };
    let mut interrupt = termination_signal();
    tokio::select! {
        end = watch.run(session) => end,
        _ = &mut interrupt => Ok(0),
    }
}

/// The filter and the stream position of a running `saltern event watch`.
struct EventWatcher {
    tag: Glob,
    /// The number of events still to print, or `None` for no limit.
    remaining: Option<u64>,
    /// The position of the newest event received from the Raft log, whether printed or filtered
    /// out: the index of its log entry, and its number among that entry's events.
    last: Option<(LogIndex, u32)>,
    /// The id of the event after which the next stream starts.
    from: Option<String>,
}

impl EventWatcher {
    /// Prints events until the requested number is reached, reopening the stream at the next master
    /// whenever it breaks. Returns the exit code.
    async fn run(&mut self, session: &mut Session) -> Result<u8, CliError> {
        let mut failures = 0;
        let mut was_opened = false;

        // Each iteration opens one stream and reads it until it breaks. `self.from` is the id of
        // the last event, after which the next stream resumes. `break_reason` is `None` if no
        // stream opened.
        loop {
            let break_reason =
                match session.client.events("/v1/events", "", self.from.clone()).await {
                    Err(error @ ClientError::Unreachable { .. }) => {
                        // Give up at once if no stream ever opened, and otherwise after many
                        // attempts.
                        failures += 1;
                        if failures == ATTEMPTS_MAX || !was_opened {
                            session.screen.error(&error.to_string())?;
                            return Ok(EXIT_UNREACHABLE);
                        }
                        None
                    }
                    // The master may be lagging behind the last event. Try the next master while it
                    // catches up.
                    Err(ClientError::Refused { failure })
                        if was_opened && is_transient(failure.code) =>
                    {
                        failures += 1;
                        if failures == ATTEMPTS_MAX {
                            return Err(ClientError::Refused { failure }.into());
                        }
                        session.client.skip_current_server();
                        None
                    }
                    Err(error) => return Err(error.into()),
                    Ok(mut events) => loop {
                        failures = 0;
                        was_opened = true;
                        let event = match events.next().await {
                            Ok(event) => event,
                            Err(error) => break Some(error.to_string()),
                        };

                        match serde_json::from_str::<Event>(&event.data) {
                            Ok(decoded) => {
                                self.from = event.id.or(self.from.take());
                                let is_count_reached = self.show(decoded, session)?;
                                if is_count_reached {
                                    return Ok(0);
                                }
                            }
                            // Skip an unreadable event, because every master would send the same
                            // one.
                            Err(error) => {
                                let id = event.id.as_deref().unwrap_or("without an id");
                                session.screen.warn(&format!(
                                "skipping event {id}, which cannot be parsed: {error}; check that \
                                 `saltern` has the same version as the masters"
                            ))?;
                                self.from = event.id.or(self.from.take());
                            }
                        }
                    },
                };

            if let Some(cause) = break_reason {
                let server = session.client.server();
                let resume_point =
                    self.from.as_ref().map_or_else(String::new, |id| format!(" after event {id}"));
                session.screen.warn(&format!(
                    "cannot read more events from {server}: {cause}; resuming on the \
                     next master{resume_point}"
                ))?;
                session.client.skip_current_server();
            }

            sleep(RECONNECT_PAUSE).await;
        }
    }

    /// Prints `event` if it is new and matches the tag filter. Returns whether the requested number
    /// of events has now been printed.
    fn show(&mut self, event: Event, session: &mut Session) -> Result<bool, CliError> {
        if !self.is_new(&event) || !self.tag.matches(&event.tag) {
            return Ok(false);
        }
        let text = format_event(&event, session.screen.format());
        session.screen.write_data(&text)?;
        self.remaining = self.remaining.map(|left| left - 1);
        Ok(self.remaining == Some(0))
    }

    /// Returns whether `event` was not received before, and records its position in the Raft log.
    /// Events that do not come from the log have log index 0 and always count as new.
    fn is_new(&mut self, event: &Event) -> bool {
        if event.revision == LogIndex(0) {
            return true;
        }
        let position = Some((event.revision, event.position));
        let new = position > self.last;
        self.last = self.last.max(position);
        new
    }
}

/// Returns whether the API error `code` is temporary, so that a retry at the same or another master
/// may succeed.
fn is_transient(code: ApiErrorCode) -> bool {
    match code {
        ApiErrorCode::NoQuorum
        | ApiErrorCode::Busy
        | ApiErrorCode::Unknown
        | ApiErrorCode::Internal => true,
        ApiErrorCode::Invalid
        | ApiErrorCode::NotFound
        | ApiErrorCode::NoMatch
        | ApiErrorCode::Denied
        | ApiErrorCode::Forbidden
        | ApiErrorCode::Conflict => false,
    }
}

/// Formats one event for output. The human-readable formats use `TAG<tab>DATA`, as
/// `salt-run state.event` does.
fn format_event(event: &Event, format: Format) -> String {
    match format {
        Format::Nested | Format::Table => {
            format!(
                "{}\t{}\n",
                style::paint(KEY, &style::sanitize(&event.tag)),
                style::sanitize(&data_with_stamp(event).to_string())
            )
        }
        Format::Json => json_format::text(&document(event)),
        Format::Yaml => format!("---\n{}", yaml::text(&document(event))),
        Format::Ndjson => ndjson::line(&document(event)),
    }
}

/// Returns the event's data with Salt's `_stamp` timestamp field added.
fn data_with_stamp(event: &Event) -> Value {
    let mut data = event.data.clone();
    if let Value::Object(map) = &mut data {
        map.insert("_stamp".into(), event.time.to_string().into());
    }
    data
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::LogicalTime;
    use serde_json::json;

    fn event(revision: u64, position: u32, tag: &str) -> Event {
        Event {
            tag: tag.into(),
            revision: LogIndex(revision),
            position,
            time: LogicalTime::from_unix_micros(1_795_392_390_290_718),
            data: json!({"jid": "20261123000630290128"}),
            origin: saltern_wire::event::Origin::Cluster,
            cause: None,
        }
    }

    #[test]
    fn events_of_the_log_are_shown_once() {
        let mut watch =
            EventWatcher { tag: Glob::new("*"), remaining: None, last: None, from: None };
        let received = [(5, 0), (5, 1), (5, 0), (6, 0), (5, 2), (0, 0), (0, 0), (7, 0)];
        let new: Vec<bool> = received
            .iter()
            .map(|(revision, position)| watch.is_new(&event(*revision, *position, "a")))
            .collect();
        assert_eq!(new, [true, true, false, true, false, true, true, true]);
    }

    #[test]
    fn an_event_is_formatted_as_in_salt() {
        let shown = style::strip_colors(&format_event(
            &event(5, 0, "salt/job/20261123000630290128/new"),
            Format::Nested,
        ));
        let expect = "salt/job/20261123000630290128/new\t{\"jid\":\"20261123000630290128\",\"\
                      _stamp\":\"2026-11-23T00:06:30.290718Z\"}\n";
        assert_eq!(shown, expect);
    }
}
