//! Events with Salt's tags, as streamed to operators.
//!
//! An event is derived from an applied Raft log entry. Its cursor consists of the log index and the
//! event's position among the events of that entry.

use crate::Value;
use crate::id::LogIndex;
use crate::time::LogicalTime;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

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
}
