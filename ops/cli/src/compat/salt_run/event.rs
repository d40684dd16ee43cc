//! The `state.event` runner, which prints the cluster's events as they happen.
//!
//! Each event is one line of the form `TAG<tab>DATA`. With `pretty=True`, the data is indented over
//! several lines.

use crate::cli::event_feed::EventFeed;
use crate::cli::{CliError, Session};
use crate::compat::form::{SaltFormat, json};
use crate::output::style;
use crate::termination::termination_signal;
use saltern_model::event::Event;
use saltern_wire::target::glob::Glob;
use saltern_wire::{Map, Value};

/// Prints matching events until the runner's `count` argument is reached or the user presses
/// Ctrl-C. Returns the exit code.
///
/// Fails if the arguments are invalid, the event stream cannot be opened, or the output cannot be
/// written.
pub async fn run(arguments: &Map, form: SaltFormat, session: &mut Session) -> Result<u8, CliError> {
    // As in Salt, a count of -1 means no limit, and the glob defaults to everything.
    let count = argument(arguments, "count", "a whole number", Value::as_i64)?;
    let remaining = count.and_then(|count| u64::try_from(count).ok()).filter(|count| *count > 0);
    let pretty = argument(arguments, "pretty", "True or False", Value::as_bool)?.unwrap_or(false);
    let quiet = argument(arguments, "quiet", "True or False", Value::as_bool)?.unwrap_or(false);
    let tag = Glob::new(arguments.get("tagmatch").and_then(Value::as_str).unwrap_or("*"));

    let mut interrupt = termination_signal();
    let listener = EventListener { tag, remaining, pretty, quiet, form };
    tokio::select! {
        end = listener.run(session) => end,
        _ = &mut interrupt => Ok(0),
    }
}

/// Returns the argument `name` as `convert` reads it. Fails unless it is what `expected` describes.
fn argument<T>(
    arguments: &Map,
    name: &str,
    expected: &str,
    convert: fn(&Value) -> Option<T>,
) -> Result<Option<T>, CliError> {
    let Some(value) = arguments.get(name) else { return Ok(None) };
    let wrong = || format!("state.event: invalid argument {name}={value}; specify {expected}");
    convert(value).map(Some).ok_or_else(|| CliError::Usage(wrong()))
}

/// A subscriber to the event stream, with the filter and output options of `state.event`.
struct EventListener {
    tag: Glob,
    /// The number of events still to be printed, or `None` if there is no limit.
    remaining: Option<u64>,
    pretty: bool,
    /// Whether events are only counted, and not printed.
    quiet: bool,
    form: SaltFormat,
}

impl EventListener {
    /// Prints events until the requested number is reached, reconnecting whenever the stream
    /// breaks. Returns the exit code.
    async fn run(mut self, session: &mut Session) -> Result<u8, CliError> {
        let mut feed = EventFeed::new(None);
        loop {
            let event = feed.next(session).await?;
            if self.print_if_matching(&event, session)? {
                return Ok(0);
            }
        }
    }

    /// Prints `event` if its tag matches the filter. Returns `true` once the requested number of
    /// events has been printed.
    fn print_if_matching(
        &mut self,
        event: &Event,
        session: &mut Session,
    ) -> Result<bool, CliError> {
        if !self.tag.matches(&event.tag) {
            return Ok(false);
        }

        if !self.quiet {
            session.screen.write_data(&format_event(event, self.pretty, self.form))?;
        }
        self.remaining = self.remaining.map(|left| left - 1);
        if self.remaining == Some(0) {
            // Salt ends by printing the runner's own return value, which is Python's `None`.
            session.screen.write_data("None\n")?;
        }
        Ok(self.remaining == Some(0))
    }
}

/// Formats an event as Salt prints it: the tag, a tab, and the data as JSON with a `_stamp` field.
pub fn format_event(event: &Event, pretty: bool, form: SaltFormat) -> String {
    let mut data = event.data.clone();
    if let Value::Object(map) = &mut data {
        map.insert("_stamp".into(), event.time.salt_stamp().into());
    }
    let text = json(&data, if pretty { form.indent.unwrap_or(4) } else { -1 });
    format!("{}\t{text}", style::sanitize(&event.tag))
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::{LogIndex, LogicalTime};

    const GOLDEN: &str = include_str!("../../../tests/golden/events.txt");

    /// Parses a line of the transcript recorded from Salt into the event that a master would send.
    /// The data is kept unchanged, and its `_stamp` becomes the event's time.
    fn parse_recorded_event(line: &str) -> Event {
        let (tag, data) = line.split_once('\t').expect("a tag and its data");
        let data: Value = serde_json::from_str(data).expect("JSON");
        let text = data["_stamp"].as_str().expect("a stamp").replace("+00:00", "Z");
        let at: jiff::Timestamp = text.parse().expect("a time");
        let time =
            LogicalTime::from_unix_micros(u64::try_from(at.as_microsecond()).expect("after 1970"));
        Event { revision: LogIndex(1), data, ..Event::unlogged(tag, Value::Null, time) }
    }

    #[test]
    fn events_are_formatted_as_in_the_salt_transcript() {
        let lines: Vec<&str> = GOLDEN.lines().filter(|line| *line != "None").collect();
        assert_eq!(lines.len(), 6, "the transcript has changed");
        for text in lines {
            assert_eq!(
                format_event(&parse_recorded_event(text), false, SaltFormat::default()),
                format!("{text}\n")
            );
        }

        let pretty = format_event(
            &parse_recorded_event(GOLDEN.lines().next().expect("a line")),
            true,
            SaltFormat::default(),
        );
        assert!(pretty.contains("\t{\n    \"jid\": \"20261123000630290128\",\n"), "{pretty}");
    }
}
