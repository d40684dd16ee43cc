//! Events, in Salt's tags, as operators watch them. Each is a view of one applied entry; its cursor
//! is the log index, and its position in the entry.

use crate::Value;
use crate::id::LogIndex;
use crate::time::LogicalTime;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// One event.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Event {
    /// `salt/job/<jid>/new`, `salt/job/<jid>/ret/<id>`, `salt/job/<jid>/done`, `salt/key`,
    /// `salt/minion/<id>/start`, `salt/minion/<id>/refresh`, `salt/presence/change`,
    /// `salt/minion/connected|disconnected|moved`, `salt/mine/<id>`, `salt/master/<name>`,
    /// `salt/config`, `salt/gap` where events of the log are no longer held that the watcher has
    /// not seen, and `salt/lag` where it missed some of those that are in no log.
    pub tag: String,
    /// The entry that caused it; zero for what never enters the log (presence).
    pub revision: LogIndex,
    /// Which of the events of that entry, from 0 on: with the revision, its place in the order of
    /// all events of the log, which is the same at every master.
    #[serde(default)]
    pub position: u32,
    /// When, in the truth's time.
    pub time: LogicalTime,
    /// What happened.
    pub data: Value,
}
