//! Events with Salt's tags, as streamed to operators.
//!
//! An event is derived from an applied Raft log entry. Its cursor consists of the log index and the
//! event's position among the events of that entry.

use crate::Value;
use crate::id::{AutomationId, LogIndex, MinionId};
use crate::time::LogicalTime;
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;
use std::str::FromStr;

/// An event on the cluster's event stream, with a tag in Salt's style.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Event {
    /// The type of the event. One of `salt/job/<jid>/new`, `salt/job/<jid>/ret/<id>`,
    /// `salt/job/<jid>/done`, `salt/key`, `salt/minion/<id>/start`, `salt/minion/<id>/refresh`,
    /// `salt/presence/change`, `salt/minion/connected|disconnected|moved`, `salt/mine/<id>`,
    /// `salt/master/<name>`, `salt/config`, `salt/gap` and `salt/lag`.
    ///
    /// `salt/gap` means that events from the Raft log were discarded before the client received
    /// them. `salt/lag` means that the client missed events that are never written to the log.
    pub tag: String,
    /// The index of the Raft log entry that caused the event. Zero for events that never enter the
    /// log, such as presence changes.
    pub revision: LogIndex,
    /// The zero-based position among the events of the same log entry. Together with `revision`, it
    /// orders all events of the log, identically on every master.
    #[serde(default)]
    pub position: u32,
    /// The cluster time of the event.
    pub time: LogicalTime,
    /// The details of the event, which depend on the tag.
    pub data: Value,
    /// The sender of the event. The cluster sets this field, so a sender cannot forge it.
    #[serde(default, skip_serializing_if = "Origin::is_cluster")]
    pub origin: Origin,
    /// The reaction that caused the event, if one did.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<Cause>,
}

impl Event {
    /// Returns the event's position in the log. Its revision is zero if the event is not in the
    /// log.
    pub fn cursor(&self) -> Cursor {
        Cursor { revision: self.revision.0, position: self.position }
    }
}

/// The sender of an event, who chose at least a part of its tag or data.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Origin {
    /// The cluster itself.
    #[default]
    Cluster,
    /// The minion with this id.
    Minion(MinionId),
    /// The operator or token with this name.
    User(String),
    /// The webhook with this name.
    Webhook(String),
    /// The automation with this name.
    Automation(AutomationId),
}

impl Origin {
    /// Returns whether the cluster itself is the sender.
    pub fn is_cluster(&self) -> bool {
        *self == Self::Cluster
    }
}

/// The reaction that caused a job, a runner call or an event.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Cause {
    /// The rule that reacted.
    pub rule: AutomationId,
    /// The id of the event to which the rule reacted.
    pub event: Cursor,
    /// The tag of that event.
    pub tag: String,
    /// The rules that in turn caused that event, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub earlier_rules: Vec<AutomationId>,
}

/// An event that a log entry carries in full, unlike one that describes a change to the tables.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SentEvent {
    /// The event's tag.
    pub tag: String,
    /// The event's data, without `_stamp`.
    pub data: Value,
    /// The sender.
    #[serde(default, skip_serializing_if = "Origin::is_cluster")]
    pub origin: Origin,
    /// The reaction that caused the event, if one did.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<Cause>,
    /// The time in milliseconds for which the event waited before its log entry. The event's time
    /// is that much earlier than the entry's.
    #[serde(default)]
    pub age_ms: u64,
}

/// The maximum length of a cursor as text: a `u64`, a dot and a `u32`.
const CURSOR_CHARS_MAX: usize = 20 + 1 + 10;

/// A position in the sequence of all log events, just after the given event of the given entry.
/// It is also that event's id, written like `4711.0`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, PartialOrd, Ord, JsonSchema)]
#[schemars(with = "String")]
pub struct Cursor {
    /// The index of the log entry.
    pub revision: u64,
    /// The index of the event within the entry, starting at 0.
    pub position: u32,
}

/// The error for text that is not a valid cursor.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid event id {0:?}; specify the id of an event, for example 4711.0, or omit it to \
     receive only new events"
)]
pub struct CursorError(String);

impl Cursor {
    /// Returns the cursor just after all events of the log entry `revision`.
    pub fn after_entry(revision: u64) -> Self {
        Self { revision, position: u32::MAX }
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}.{}", self.revision, self.position)
    }
}

impl FromStr for Cursor {
    type Err = CursorError;

    fn from_str(text: &str) -> Result<Self, CursorError> {
        let digits =
            |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
        let halves = text.split_once('.').filter(|(entry, event)| digits(entry) && digits(event));
        let parsed =
            halves.filter(|_| text.len() <= CURSOR_CHARS_MAX).and_then(|(entry, event)| {
                Some(Self { revision: entry.parse().ok()?, position: event.parse().ok()? })
            });
        parsed.ok_or_else(|| CursorError(text.chars().take(CURSOR_CHARS_MAX).collect()))
    }
}

impl Serialize for Cursor {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Cursor {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}
