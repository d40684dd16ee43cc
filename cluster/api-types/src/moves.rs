//! The API types for moving minions to another master.
//!
//! ```text
//!   POST /v1/moves   MoveRequest → Answer<MoveResponse>
//! ```
//!
//! A request lists the master that each minion should leave. A minion that is no longer at that
//! master counts as moved, so a request is safe to repeat. The master responds immediately. The
//! client then polls (without `ask`) until every minion has moved or the time is up.

use saltern_wire::id::MinionId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The maximum number of minions in one request to move minions to another master. A master can
/// accept this many new sessions in about half a second, so one request cannot overload a master
/// that receives them all.
pub const MOVES_MAX: usize = 500;

/// The time allowed for a minion to move to another master, in milliseconds. After that, the minion
/// stays with its current master.
///
/// Connecting, the handshake and subscribing take a fraction of a second. The rest of the time
/// allows for waiting in the new master's queue.
pub const MOVE_WITHIN_MS: u64 = 10_000;

/// The reason why a stock minion is not moved.
pub const STOCK_CANNOT_MOVE: &str =
    "a stock minion cannot be told to move; change `master` in its configuration";

/// A request to move minions to another master, or to check on their progress.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct MoveRequest {
    /// The minions to move, each with the name of the master that it should leave. At most 500.
    pub minions: BTreeMap<MinionId, String>,
    /// The name or numeric id of the master to move to. If absent, each minion chooses a master.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
    /// Whether to request that the minions move. If false, the response only reports their
    /// progress.
    pub ask: bool,
}

/// The progress of minions that were asked to move to another master.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MoveResponse {
    /// The minions that have moved, each with the name of its new master. That is the requested
    /// master or, if none was requested, any master other than the previous one.
    pub moved: BTreeMap<MinionId, String>,
    /// The minions that have been asked to move and have not arrived yet.
    pub asked: Vec<MinionId>,
    /// The minions that will not move, each with the reason.
    pub stayed: Vec<UnmovedMinion>,
}

/// A minion that will not move to another master, with the reason.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UnmovedMinion {
    /// The id of the minion.
    pub minion: MinionId,
    /// A human-readable reason.
    pub reason: String,
}
