//! The lines that `saltern ssh attach` prints.

use crate::output::style::sanitize;
use crate::output::table::Table;
use crate::output::{Format, Printable, Screen, document};
use saltern_wire::{MinionId, Value};
use schemars::JsonSchema;
use serde::Serialize;
use std::io;

/// A change in the attachment of one host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
pub(in crate::cli) struct AttachEvent {
    /// The host's id in the roster.
    pub(super) minion: MinionId,
    /// The new state of the attachment.
    pub(super) state: AttachState,
    /// A description of the state, with the remedy for a failure.
    pub(super) message: String,
}

/// The state of a host's attachment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub(super) enum AttachState {
    /// The host is a connected minion.
    Attached,
    /// The login works, but the host waits for a master, for the acceptance of its key, or for
    /// another attachment to end.
    Waiting,
    /// The login or the agent has failed. Without `--once`, the command logs in again, unless sudo
    /// has refused the password.
    Failed,
    /// The host needs no attachment, because another agent runs there.
    Skipped,
    /// No job is open for the host any more, so `--once` has logged out.
    Done,
}

/// One line of output.
pub(super) enum Output {
    /// An event, for standard output.
    Event(AttachEvent),
    /// A line from a host's log, or a warning about a host, for standard error.
    Note(MinionId, String),
}

impl Output {
    /// Prints the line without control characters. Fails if it cannot be written.
    pub(super) fn print(&self, screen: &mut Screen) -> io::Result<()> {
        match self {
            // Events arrive one at a time, so no table can align them.
            Self::Event(event) => match screen.format() {
                Format::Text | Format::Table => screen.write_data(&event.text()),
                Format::Yaml => screen.write_data("---\n").and_then(|()| screen.show(event)),
                Format::Json | Format::Ndjson => screen.show(event),
            },
            Self::Note(minion, text) => screen.note(&format!("{minion}: {}", sanitize(text))),
        }
    }
}

impl AttachState {
    fn as_str(self) -> &'static str {
        match self {
            Self::Attached => "attached",
            Self::Waiting => "waiting",
            Self::Failed => "failed",
            Self::Skipped => "skipped",
            Self::Done => "done",
        }
    }
}

impl AttachEvent {
    /// Creates an event. `message` may quote the host, so it loses its control characters here.
    pub(super) fn new(minion: &MinionId, state: AttachState, message: &str) -> Self {
        Self { minion: minion.clone(), state, message: sanitize(message) }
    }
}

impl Printable for AttachEvent {
    fn document(&self) -> Value {
        document(self)
    }

    fn text(&self) -> String {
        format!("{}: {}: {}\n", self.minion, self.state.as_str(), self.message)
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&["MINION", "STATE", "MESSAGE"]);
        table.row([self.minion.to_string(), self.state.as_str().into(), self.message.clone()]);
        table
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_can_neither_control_the_terminal_nor_forge_a_line() {
        let minion = MinionId::new("web1").unwrap();

        let event = AttachEvent::new(&minion, AttachState::Failed, "\x1b[2J\nweb2: done");

        assert_eq!(event.text(), "web1: failed: ?[2J?web2: done\n");
    }
}
