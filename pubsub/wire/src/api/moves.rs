//! Minions that an operator sends to another master.
//!
//! ```text
//!   POST /v1/moves   MoveRequest → Answer<MoveAnswer>     asks them, or (without `ask`) only says how far they are
//! ```
//!
//! A request names for each minion the master that it is to leave: a minion that is not there any
//! more has moved, so a request may be repeated. It is answered at once; the client polls until
//! every minion has moved or the time is over.

use crate::id::MinionId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Most minions in one request: what a master attaches in about half a second, so that one page of
/// a long list does not overload a master that receives them all.
pub const MOVES_MAX: usize = 500;

/// How long a minion that was asked may take, in milliseconds: it dials, shakes hands and
/// subscribes in a fraction of a second, and waits its turn where there is a queue. Past it, it
/// stays where it is.
pub const MOVE_WITHIN_MS: u64 = 10_000;

/// The body of a request to move minions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct MoveRequest {
    /// Which minions, and the name of the master that each is to leave; at most [`MOVES_MAX`].
    pub minions: BTreeMap<MinionId, String>,
    /// The master that they are to work through: a name, or a number. Without one each minion
    /// chooses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
    /// Whether they are to be asked; otherwise it is only said where they are.
    pub ask: bool,
}

/// How far minions are that were asked to move.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MoveAnswer {
    /// They work through another master now, by its name: the one that was named, or any but the
    /// one before.
    pub moved: BTreeMap<MinionId, String>,
    /// They were asked, and are on their way.
    pub asked: Vec<MinionId>,
    /// They do not move.
    pub stayed: Vec<Stayed>,
}

/// A minion that does not move.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Stayed {
    /// Which.
    pub minion: MinionId,
    /// Why, for people.
    pub reason: String,
}
