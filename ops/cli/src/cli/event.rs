//! `saltern event watch`: what happens, as it happens, from whichever master tells it.
//!
//! A stream that breaks is taken up at the next master, behind the last event that was seen: events
//! of the log have a place in one order that all masters share, and are shown once and without a
//! hole. Where a master no longer holds what followed, the others are asked first; if none does,
//! the event `salt/gap` says what is missing. What is in no log (presence) may come twice or be
//! missed.

use super::{CliError, EXIT_UNREACHABLE, Session};
use crate::ending::asked_to_end;
use crate::output::style::{self, KEY};
use crate::output::{Format, document, json as json_format, ndjson, yaml};
use saltern_client::ClientError;
use saltern_wire::api::ApiErrorCode;
use saltern_wire::event::Event;
use saltern_wire::target::glob::Glob;
use saltern_wire::{LogIndex, Value};
use std::time::Duration;
use tokio::time::sleep;

/// Pause before a stream is opened again.
const RECONNECT_PAUSE: Duration = Duration::from_millis(500);

/// How often every server may be unreachable in a row before the command gives up: about half a
/// minute of a whole cluster being away.
const ATTEMPTS_MAX: u32 = 60;

/// What a master says that no longer holds what followed an event.
const GAP: &str = "salt/gap";

/// Verbs over events.
#[derive(Debug, clap::Subcommand)]
pub enum EventCommand {
    /// Print events until Ctrl-C
    #[command(
        after_help = "Examples:\n  saltern event watch --tag 'salt/job/*/ret/*' -o ndjson\n  \
                            saltern event watch --from 4711.0"
    )]
    Watch {
        /// Begin behind this event, for example 4711.0: the id that the last one had
        #[arg(long, value_name = "ID")]
        from: Option<String>,
        /// Only events whose tag matches this glob
        #[arg(long, value_name = "GLOB", default_value = "*")]
        tag: String,
        /// End after so many events
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
        count: Option<u64>,
    },
}

/// Carries out a verb.
pub async fn run(command: EventCommand, session: &mut Session) -> Result<u8, CliError> {
    let EventCommand::Watch { from, tag, count } = command;
    let mut watch = Watch { tag: Glob::new(&tag), left: count, last: None, from };
    let mut interrupt = asked_to_end();
    tokio::select! {
        end = watch.run(session) => end,
        _ = &mut interrupt => Ok(0),
    }
}

struct Watch {
    tag: Glob,
    /// How many events are still wanted, if there is an end.
    left: Option<u64>,
    /// The last event of the log that was shown or passed over: its revision and position.
    last: Option<(LogIndex, u32)>,
    /// Where the next stream begins.
    from: Option<String>,
}

impl Watch {
    async fn run(&mut self, session: &mut Session) -> Result<u8, CliError> {
        let mut failed = 0;
        let mut gaps = 0;
        let mut opened = false;
        loop {
            let broken = match session.client.events("/v1/events", "", self.from.clone()).await {
                Err(error @ ClientError::Unreachable { .. }) => {
                    failed += 1;
                    if failed == ATTEMPTS_MAX || !opened {
                        session.screen.error(&error.to_string())?;
                        return Ok(EXIT_UNREACHABLE);
                    }
                    None
                }
                // A master that is behind the last event catches up, or another one is asked
                // meanwhile.
                Err(ClientError::Refused { failure }) if opened && is_passing(failure.code) => {
                    failed += 1;
                    if failed == ATTEMPTS_MAX {
                        return Err(ClientError::Refused { failure }.into());
                    }
                    session.client.move_on();
                    None
                }
                Err(error) => return Err(error.into()),
                Ok(mut events) => loop {
                    (failed, opened) = (0, true);
                    let event = match events.next().await {
                        Ok(event) => event,
                        Err(error) => break Some(error.to_string()),
                    };

                    match serde_json::from_str::<Event>(&event.data) {
                        Ok(told) if told.tag == GAP && gaps + 1 < session.client.servers() => {
                            gaps += 1;
                            break Some("it no longer holds what followed".into());
                        }
                        Ok(told) => {
                            gaps = 0;
                            self.from = event.id.or(self.from.take());
                            if self.show(told, session)? {
                                return Ok(0);
                            }
                        }
                        // Every master would send the same: it is passed over.
                        Err(error) => {
                            let id = event.id.as_deref().unwrap_or("without an id");
                            session.screen.warn(&format!(
                                "passed over event {id}, which cannot be read: {error}"
                            ))?;
                            self.from = event.id.or(self.from.take());
                        }
                    }
                },
            };

            if let Some(cause) = broken {
                let server = session.client.server();
                let behind =
                    self.from.as_ref().map_or_else(String::new, |id| format!(" behind event {id}"));
                session
                    .screen
                    .warn(&format!("{server}: {cause}; going on at the next master{behind}"))?;
                session.client.move_on();
            }

            sleep(RECONNECT_PAUSE).await;
        }
    }

    /// Shows an event that is new and wanted; whether it was the last one wanted.
    fn show(&mut self, event: Event, session: &mut Session) -> Result<bool, CliError> {
        if !self.is_new(&event) || !self.tag.matches(&event.tag) {
            return Ok(false);
        }
        let text = text(&event, session.screen.format());
        session.screen.data(&text)?;
        self.left = self.left.map(|left| left - 1);
        Ok(self.left == Some(0))
    }

    fn is_new(&mut self, event: &Event) -> bool {
        if event.revision == LogIndex(0) {
            return true;
        }
        let at = Some((event.revision, event.position));
        let new = at > self.last;
        self.last = self.last.max(at);
        new
    }
}

/// Whether the same master, or another one, may do it in a moment.
fn is_passing(code: ApiErrorCode) -> bool {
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

/// One event; `TAG<tab>DATA` for people, as `salt-run state.event` prints it.
fn text(event: &Event, format: Format) -> String {
    match format {
        Format::Nested | Format::Table => {
            format!(
                "{}\t{}\n",
                style::paint(KEY, &style::clean(&event.tag)),
                style::clean(&data(event).to_string())
            )
        }
        Format::Json => json_format::text(&document(event)),
        Format::Yaml => format!("---\n{}", yaml::text(&document(event))),
        Format::Ndjson => ndjson::line(&document(event)),
    }
}

/// The data with Salt's time stamp inside.
fn data(event: &Event) -> Value {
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
        }
    }

    #[test]
    fn events_of_the_log_are_shown_once() {
        let mut watch = Watch { tag: Glob::new("*"), left: None, last: None, from: None };
        let told = [(5, 0), (5, 1), (5, 0), (6, 0), (5, 2), (0, 0), (0, 0), (7, 0)];
        let new: Vec<bool> =
            told.iter().map(|(entry, place)| watch.is_new(&event(*entry, *place, "a"))).collect();
        assert_eq!(new, [true, true, false, true, false, true, true, true]);
    }

    #[test]
    fn an_event_reads_as_salts() {
        let shown =
            style::plain(&text(&event(5, 0, "salt/job/20261123000630290128/new"), Format::Nested));
        let expect = "salt/job/20261123000630290128/new\t{\"jid\":\"20261123000630290128\",\"\
                      _stamp\":\"2026-11-23T00:06:30.290718Z\"}\n";
        assert_eq!(shown, expect);
    }
}
