//! The commands `saltern event send` and `saltern event list`.

use super::lookup::{TimeBound, parse_time};
use super::{CliError, Session};
use crate::output::table::Table;
use crate::output::{List, Printable, document};
use saltern_api_types::endpoints::{Endpoint, ListEvents, SendEvent};
use saltern_api_types::event::{EventHistory, EventReceipt, HISTORY_EVENTS_MAX, SendEventRequest};
use saltern_api_types::query::EventHistoryQuery;
use saltern_model::event::{Event, STAMP_FIELD};
use saltern_wire::event::Cursor;
use saltern_wire::function::Invocation;
use saltern_wire::{Map, Value};

/// The arguments of `saltern event send`.
#[derive(Debug, clap::Args)]
pub struct SendArguments {
    /// The event's tag, such as deploy/finished
    tag: String,
    /// The event's data, as KEY=VALUE pairs or as one mapping in JSON or YAML
    #[arg(value_name = "DATA")]
    data: Vec<String>,
}

/// The arguments of `saltern event list`.
#[derive(Debug, clap::Args)]
pub struct ListArguments {
    /// List only events whose tag matches this glob
    #[arg(long, value_name = "GLOB", default_value = "*")]
    tag: String,
    /// List the newest events before the event with this id
    #[arg(long, value_name = "ID", conflicts_with = "after")]
    before: Option<Cursor>,
    /// List the oldest events after the event with this id
    #[arg(long, value_name = "ID")]
    after: Option<Cursor>,
    /// List the oldest events since this time, such as 2h (ago), 2026-11-23 or '2026-11-23 18:00'
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    #[arg(conflicts_with_all = ["before", "after"])]
    since: Option<TimeBound>,
    /// The maximum number of events to list
    #[arg(long, value_name = "N", default_value_t = 50)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    limit: u32,
}

/// The receipt for a sent event, to print.
struct Sent(EventReceipt);

/// Sends an event, prints its id and returns the exit code 0.
///
/// Fails if the data is malformed, the request fails, or output cannot be written.
pub(super) async fn send(arguments: SendArguments, session: &mut Session) -> Result<u8, CliError> {
    let request = SendEventRequest { data: parse_data(&arguments.data)?, tag: arguments.tag };
    let response = session.client.send(SendEvent.body(&request)).await?;
    let receipt = session.unwrap_response(response)?;
    session.screen.show(&Sent(receipt))?;
    Ok(0)
}

/// Prints past events, oldest first, and returns the exit code 0.
///
/// Fails if a request fails or output cannot be written.
pub(super) async fn list(arguments: ListArguments, session: &mut Session) -> Result<u8, CliError> {
    let ListArguments { tag, before, after, mut since, limit } = arguments;
    let is_forward = after.is_some() || since.is_some();
    let mut cursor = after.or(before);
    let mut events = Vec::new();
    while events.len() < limit as usize {
        let query = EventHistoryQuery {
            tag: Some(tag.clone()),
            before: cursor.filter(|_| !is_forward),
            after: cursor.filter(|_| is_forward),
            since: since.and_then(TimeBound::at),
            since_ms: since.and_then(TimeBound::ago_ms),
            limit: Some((limit as usize - events.len()).min(HISTORY_EVENTS_MAX)),
        };

        let response = session.client.send(ListEvents.query(&query)).await?;
        let page: EventHistory = session.unwrap_response(response)?;
        if page.gap {
            session.screen.warn(
                "some of the requested events have already been deleted; to keep events for \
                 longer, raise the settings keep_events_seconds and keep_events_bytes",
            )?;
        }

        events.extend(page.events);
        since = None;
        cursor = page.next;
        if cursor.is_none() {
            break;
        }
    }

    events.sort_by_key(Event::cursor);
    let page = List::page(&events, events_table(&events));
    session.screen.show_list(&page, "No stored event matches.")?;
    if let Some(next) = cursor {
        session.screen.note(&if is_forward {
            format!("To list later events, use --after {next}")
        } else {
            format!("To list older events, add --before {next}")
        })?;
    }
    Ok(0)
}

/// Parses an event's data from `KEY=VALUE` pairs and mappings, which are read like the arguments of
/// a job.
fn parse_data(words: &[String]) -> Result<Map, CliError> {
    let call = Invocation::from_words("test.arg", words)
        .map_err(|error| CliError::Usage(error.to_string()))?;

    let mut data = Map::new();
    for argument in call.arguments {
        let Value::Object(fields) = argument else {
            return Err(CliError::Usage(format!(
                "invalid event data {argument}; write KEY=VALUE pairs, or one mapping in JSON"
            )));
        };
        data.extend(fields);
    }
    data.extend(call.keywords);
    Ok(data)
}

impl Printable for Sent {
    fn document(&self) -> Value {
        document(&self.0)
    }

    fn text(&self) -> String {
        format!("Sent event {}.\n", self.0.id)
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&["ID"]);
        table.row([self.0.id.to_string()]);
        table
    }
}

fn events_table(events: &[Event]) -> Table {
    let mut table =
        Table::new(&["ID", "TIME", "TAG", "SENDER", "CAUSE", "DATA"]).with_wide_column("DATA");
    for event in events {
        let cause = event.cause.as_ref().map(|cause| match cause.due_ms {
            Some(_) => cause.subject(),
            None if cause.workflow().is_some() => cause.subject(),
            None => format!("rule {} on {}", cause.rule, cause.event),
        });

        // The stamp repeats the event's time.
        let mut data = event.data.clone();
        if let Value::Object(fields) = &mut data {
            fields.shift_remove(STAMP_FIELD);
        }

        table.row([
            event.cursor().to_string(),
            event.time.to_the_second(),
            event.tag.clone(),
            event.sender(),
            cause.unwrap_or_default(),
            data.to_string(),
        ]);
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn data_is_pairs_or_a_mapping() {
        let data = parse_data(&[r#"{"a": [1]}"#.to_owned(), "b=2".to_owned()]).expect("valid");
        assert_eq!(Value::Object(data), json!({ "a": [1], "b": 2 }));

        let message = parse_data(&["word".to_owned()]).expect_err("no mapping").to_string();
        assert!(message.contains("; write KEY=VALUE pairs, or one mapping in JSON"), "{message}");
    }
}
