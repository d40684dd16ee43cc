//! Events with Salt's tags, as streamed to operators.
//!
//! An event is derived from an applied Raft log entry. Its cursor consists of the log index and the
//! event's position among the events of that entry.

use crate::message::Message;
use saltern_wire::event::{Cause, Cursor, Origin};
use saltern_wire::limits::EVENT_BYTES_MAX;
use saltern_wire::opaque::{Opaque, UNREADABLE};
use saltern_wire::text::truncate_bytes;
use saltern_wire::{LogIndex, LogicalTime, Value};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The field in which most events repeat their time, as text in Salt's format.
pub const STAMP_FIELD: &str = "_stamp";

/// An event on the cluster's event stream, with a tag in Salt's style.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Event {
    /// The type of the event, such as `salt/job/<jid>/new`. The reference of events lists the tags
    /// that the cluster sends. Minions, operators and webhooks can send others.
    ///
    /// `salt/gap` means that events from the Raft log were discarded before the client received
    /// them. `salt/lag` means that the client missed events that are never written to the log.
    pub tag: String,
    /// The index of the Raft log entry that caused the event. Zero for events that never enter the
    /// log, such as presence changes.
    #[serde(rename = "log_index")]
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
    /// Builds an event of one master, which is not in the log and therefore has no id.
    pub fn unlogged(tag: impl Into<String>, mut data: Value, time: LogicalTime) -> Self {
        if let Value::Object(fields) = &mut data {
            fields.insert(STAMP_FIELD.into(), time.salt_stamp().into());
        }

        Self {
            tag: tag.into(),
            revision: LogIndex(0),
            position: 0,
            time,
            data,
            origin: Origin::Cluster,
            cause: None,
        }
    }

    /// Returns the event's position in the log. Its revision is zero if the event is not in the
    /// log.
    pub fn cursor(&self) -> Cursor {
        Cursor { revision: self.revision.0, position: self.position }
    }

    /// Describes the event's sender, as in `minion web-1` or `schedule nightly`.
    pub fn sender(&self) -> String {
        let Origin::Automation(id) = &self.origin else { return self.origin.to_string() };
        if let Some((kind, jid)) = id.workflow() {
            return format!("{} {jid}", kind.noun());
        }
        format!("{} {id}", self.cause.as_ref().map_or("rule", Cause::noun))
    }
}

/// An event that a log entry carries in full, unlike one that describes a change to the tables.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SentEvent {
    /// The event's tag.
    pub tag: String,
    /// The event's data, without `_stamp`.
    pub data: Opaque,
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
    /// A reason that belongs into `data`, with the JSON pointer of the null that it replaces when
    /// the event is read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<(String, Message)>,
}

impl SentEvent {
    /// Creates an event that has not waited, and whose data is complete.
    pub fn new(tag: String, data: Opaque, origin: Origin, cause: Option<Cause>) -> Self {
        Self { tag, data, origin, cause, age_ms: 0, message: None }
    }

    /// Returns the data as readers get it, with the text of the event's reason. Readers expect a
    /// mapping, so unreadable data becomes one with the key `error`.
    pub fn decode_opaque_data(&self) -> Value {
        let data = self.data.decode_opaque().ok().filter(Value::is_object);
        let mut data = data.unwrap_or_else(|| serde_json::json!({ "error": UNREADABLE }));
        if let Some((pointer, message)) = &self.message
            && let Some(field) = data.pointer_mut(pointer)
        {
            // The other half of the limit is left for the rest of the data.
            *field = truncate_bytes(&message.to_string(), EVENT_BYTES_MAX / 2).into();
        }
        data
    }
}
