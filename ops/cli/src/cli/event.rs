//! The subcommands of `saltern event`. `follow` prints the cluster's events as they happen.

use super::event_feed::EventFeed;
use super::{CliError, Session, event_history, webhook};
use crate::output::style::{self, KEY};
use crate::output::{Format, document, json as json_format, ndjson, yaml};
use crate::termination::termination_signal;
use saltern_model::event::Event;
use saltern_wire::target::glob::Glob;

/// The subcommands of `saltern event`.
#[derive(Debug, clap::Subcommand)]
pub enum EventCommand {
    /// Send an event, and print its id
    #[command(after_help = "Example:\n  saltern event send deploy/finished app=shop version=42")]
    Send(event_history::SendArguments),
    /// List past events, oldest first
    ///
    /// Without --after or --since, this lists the newest events.
    #[command(after_help = "Example:\n  saltern event list --tag 'salt/job/*/ret/*' --since 2h")]
    List(event_history::ListArguments),
    /// Show which rules ran for an event, and why the others did not
    #[command(after_help = "Example:\n  saltern event why 4711.0")]
    Why {
        /// The id of the event, as `saltern event list` shows it
        id: saltern_wire::event::Cursor,
    },
    /// Print the cluster's events as they happen, until you press Ctrl-C
    #[command(
        after_help = "Examples:\n  saltern event follow --tag 'salt/job/*/ret/*' -o ndjson\n  \
                            saltern event follow --after 4711.0"
    )]
    Follow {
        /// Start after the event with this id, for example 4711.0
        #[arg(long, value_name = "ID")]
        after: Option<String>,
        /// Print only events whose tag matches this glob
        #[arg(long, value_name = "GLOB", default_value = "*")]
        tag: String,
        /// Exit after printing this many events
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
        count: Option<u64>,
    },
    /// Manage the webhooks that turn HTTP requests into events
    #[command(subcommand)]
    Webhook(webhook::WebhookCommand),
}

impl EventCommand {
    /// Returns whether the command only reads, and exits by itself.
    pub fn is_read_only(&self) -> bool {
        matches!(
            self,
            Self::List(_) | Self::Why { .. } | Self::Webhook(webhook::WebhookCommand::List)
        )
    }
}

/// Runs a `saltern event` subcommand and returns the exit code. `follow` runs until a signal
/// arrives or `--count` events are printed.
///
/// Fails if the masters refuse the stream or if the output cannot be written.
pub async fn run(command: EventCommand, session: &mut Session) -> Result<u8, CliError> {
    let (after, tag, count) = match command {
        EventCommand::Send(arguments) => return event_history::send(arguments, session).await,
        EventCommand::List(arguments) => return event_history::list(arguments, session).await,
        EventCommand::Why { id } => return super::automation::explain_event(id, session).await,
        EventCommand::Webhook(command) => return webhook::run(command, session).await,
        EventCommand::Follow { after, tag, count } => (after, tag, count),
    };

    let mut interrupt = termination_signal();
    tokio::select! {
        end = follow(EventFeed::new(after), Glob::new(&tag), count, session) => end,
        _ = &mut interrupt => Ok(0),
    }
}

/// Prints the events whose tag matches `tag`, until `count` of them are printed.
async fn follow(
    mut feed: EventFeed,
    tag: Glob,
    count: Option<u64>,
    session: &mut Session,
) -> Result<u8, CliError> {
    let mut printed = 0;
    while count != Some(printed) {
        let event = feed.next(session).await?;
        if tag.matches(&event.tag) {
            let text = format_event(&event, session.screen.format());
            session.screen.write_data(&text)?;
            printed += 1;
        }
    }
    Ok(0)
}

/// Formats one event for output. The human-readable formats use `TAG<tab>DATA`, as
/// `salt-run state.event` does.
fn format_event(event: &Event, format: Format) -> String {
    match format {
        Format::Text | Format::Table => {
            format!(
                "{}\t{}\n",
                style::paint(KEY, &style::sanitize(&event.tag)),
                style::sanitize(&event.data.to_string())
            )
        }
        Format::Json => json_format::text(&document(event)),
        Format::Yaml => format!("---\n{}", yaml::text(&document(event))),
        Format::Ndjson => ndjson::line(&document(event)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::LogicalTime;
    use serde_json::json;

    #[test]
    fn an_event_is_formatted_as_in_salt() {
        let event = Event::unlogged(
            "salt/job/20261123000630290128/new",
            json!({"jid": "20261123000630290128"}),
            LogicalTime::from_unix_micros(1_795_392_390_290_718),
        );

        let shown = style::strip_colors(&format_event(&event, Format::Text));

        let expect = "salt/job/20261123000630290128/new\t{\"jid\":\"20261123000630290128\",\"\
                      _stamp\":\"2026-11-23T00:06:30.290718+00:00\"}\n";
        assert_eq!(shown, expect);
    }
}
