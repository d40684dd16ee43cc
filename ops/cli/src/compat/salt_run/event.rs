//! `state.event`: events as they happen, one `TAG<tab>DATA` a line, or indented with `pretty=True`.

use super::Given;
use crate::cli::{CliError, Session};
use crate::compat::form::{Form, json};
use crate::ending::asked_to_end;
use crate::output::style;
use saltern_client::ClientError;
use saltern_wire::event::Event;
use saltern_wire::target::glob::Glob;
use saltern_wire::{LogicalTime, Value};
use std::time::Duration;
use tokio::time::sleep;

/// Pause before a stream is opened again.
const RECONNECT_PAUSE: Duration = Duration::from_millis(500);

/// How often every master may be unreachable in a row: about half a minute of a whole cluster being
/// away.
const ATTEMPTS_MAX: u32 = 60;

/// Prints events until `count` of them have been printed, or Ctrl-C.
pub async fn run(mut given: Given, form: Form, session: &mut Session) -> Result<u8, CliError> {
    let left = given.number("count")?.filter(|count| *count > 0);
    let pretty = given.named("pretty").is_some_and(|text| matches!(text.as_str(), "true" | "True"));
    drop(given.named("quiet"));

    // Salt's tagmatch is a glob that defaults to everything.
    let tag = Glob::new(given.take("tagmatch").as_deref().unwrap_or("*"));
    given.end()?;
    let mut interrupt = asked_to_end();
    let listening = Listening { tag, left, pretty, form };
    tokio::select! {
        end = listening.run(session) => end,
        _ = &mut interrupt => Ok(0),
    }
}

struct Listening {
    tag: Glob,
    /// Events that are still wanted, if there is an end.
    left: Option<u64>,
    pretty: bool,
    form: Form,
}

impl Listening {
    async fn run(mut self, session: &mut Session) -> Result<u8, CliError> {
        let mut failed = 0;
        let mut last = None::<String>;
        loop {
            let opened = session.client.events("/v1/events", "", last.clone()).await;
            let mut events = match opened {
                Ok(events) => events,
                Err(ClientError::Unreachable { .. }) if last.is_some() && failed < ATTEMPTS_MAX => {
                    failed += 1;
                    sleep(RECONNECT_PAUSE).await;
                    continue;
                }
                Err(error) => return Err(error.into()),
            };

            failed = 0;

            // Until the stream breaks: the next master goes on behind the last id.
            while let Ok(told) = events.next().await {
                last = told.id.or(last);
                let Ok(event) = serde_json::from_str::<Event>(&told.data) else {
                    session.screen.warn(&format!(
                        "passed over event {}, which cannot be read",
                        last.as_deref().unwrap_or("without an id")
                    ))?;
                    continue;
                };

                if self.show(&event, session)? {
                    return Ok(0);
                }
            }

            session.screen.warn(&format!(
                "{}: the stream broke off; asking the next master",
                session.client.server()
            ))?;
            session.client.move_on();
            sleep(RECONNECT_PAUSE).await;
        }
    }

    /// Shows a wanted event; whether it was the last one.
    fn show(&mut self, event: &Event, session: &mut Session) -> Result<bool, CliError> {
        if !self.tag.matches(&event.tag) {
            return Ok(false);
        }

        session.screen.data(&line(event, self.pretty, self.form))?;
        self.left = self.left.map(|left| left - 1);
        if self.left == Some(0) {
            // What Salt's runner itself returns.
            session.screen.data("None\n")?;
        }
        Ok(self.left == Some(0))
    }
}

/// One event as Salt prints it.
pub fn line(event: &Event, pretty: bool, form: Form) -> String {
    let mut data = event.data.clone();
    if let Value::Object(map) = &mut data {
        map.insert("_stamp".into(), stamp(event.time).into());
    }
    let text = json(&data, if pretty { form.indent.unwrap_or(4) } else { -1 });
    format!("{}\t{text}", style::clean(&event.tag))
}

/// `2026-11-23T00:06:30.290718+00:00`, as Python writes it.
fn stamp(time: LogicalTime) -> String {
    time.to_string().trim_end_matches('Z').to_owned() + "+00:00"
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::LogIndex;

    const GOLDEN: &str = include_str!("../../../tests/golden/events.txt");

    /// An event as a master tells it that is recorded in the transcript: Salt's own data, its stamp
    /// a number.
    fn recorded(line: &str) -> Event {
        let (tag, data) = line.split_once('\t').expect("a tag and its data");
        let data: Value = serde_json::from_str(data).expect("JSON");
        let text = data["_stamp"].as_str().expect("a stamp").replace("+00:00", "Z");
        let at: jiff::Timestamp = text.parse().expect("a time");
        let time =
            LogicalTime::from_unix_micros(u64::try_from(at.as_microsecond()).expect("after 1970"));
        Event { tag: tag.into(), revision: LogIndex(1), position: 0, time, data }
    }

    #[test]
    fn events_read_as_in_the_transcript() {
        let lines: Vec<&str> = GOLDEN.lines().filter(|line| *line != "None").collect();
        assert_eq!(lines.len(), 6, "the transcript has changed");
        for text in lines {
            assert_eq!(line(&recorded(text), false, Form::default()), format!("{text}\n"));
        }
        let pretty = line(&recorded(GOLDEN.lines().next().expect("a line")), true, Form::default());
        assert!(pretty.contains("\t{\n    \"jid\": \"20261123000630290128\",\n"), "{pretty}");
    }
}
