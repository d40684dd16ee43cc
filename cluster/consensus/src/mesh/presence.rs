//! What masters tell each other about the minions that are attached to them.

use saltern_wire::agent::AgentReport;
use saltern_wire::{LogicalTime, MinionId, Ordinal};
use serde::{Deserialize, Serialize};

/// One attached minion, as its master tells the others.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seat {
    /// Who.
    pub minion: MinionId,
    /// Its number: only accepted minions have a seat.
    pub ordinal: Ordinal,
    /// Since when, in the truth's time.
    pub since: LogicalTime,
    /// Its program version.
    pub version: String,
    /// The shortest of its last few round trips to that master, in microseconds, once it has
    /// measured one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub round_trip_us: Option<u64>,
    /// What its agent says of itself.
    #[serde(default, skip_serializing_if = "AgentReport::is_empty")]
    pub agent: AgentReport,
}

/// A minion that is no longer attached.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Departure {
    /// Who.
    pub minion: MinionId,
    /// Since when, in the truth's time.
    pub at: LogicalTime,
}

/// What one master tells another about its sessions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PresenceUpdate {
    /// Drawn at the sender's start: sequences of two boots are never compared.
    pub boot: u64,
    /// Rises by one with each message of a boot to one receiver.
    pub sequence: u64,
    /// Whether `attached` is everything there is; otherwise it amends what was told before.
    pub whole: bool,
    /// Who is attached.
    pub attached: Vec<Seat>,
    /// Who left.
    pub departed: Vec<Departure>,
    /// How many minions the sender could take on.
    #[serde(default)]
    pub room: AttachRoom,
    /// Why the sender's kernel refuses the configured `tcp_congestion`, if it does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub congestion_refusal: Option<String>,
}

/// How many minions a master could take on, as it measures it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttachRoom {
    /// A second.
    pub rate: u32,
    /// At once.
    pub burst: u32,
}

/// The receiver's answer to [`PresenceUpdate`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Heard {
    /// Taken.
    Taken,
    /// Something in between was missed: send everything.
    Gap,
}

/// What became of the wish that a minion move.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Dispatch {
    /// It was asked.
    Asked,
    /// It is not attached here, or not accepted.
    Absent,
}
