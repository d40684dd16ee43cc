//! The presence messages, with which each master reports its connected minions to the other
//! masters.

use saltern_wire::agent::AgentReport;
use saltern_wire::{JobId, LogicalTime, MinionId, Ordinal};
use serde::{Deserialize, Serialize};

/// A minion that is connected to a master, as that master reports it to its peers. Only minions
/// with accepted keys are reported.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttachedMinion {
    /// The minion's id.
    pub minion: MinionId,
    /// The minion's numeric id, which was assigned consecutively when its key was accepted.
    pub ordinal: Ordinal,
    /// The logical time at which the minion connected.
    pub since: LogicalTime,
    /// The minion's software version.
    pub version: String,
    /// The shortest of the minion's recent round trips to the master, in microseconds, or `None` if
    /// it has not measured one yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub round_trip_us: Option<u64>,
    /// The status that the minion's agent reports about itself.
    #[serde(default, skip_serializing_if = "AgentReport::is_empty")]
    pub agent: AgentReport,
}

/// A minion that has disconnected from a master.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Departure {
    /// The minion's id.
    pub minion: MinionId,
    /// The logical time at which the minion disconnected.
    pub at: LogicalTime,
    /// The reboot that the minion had announced, as in [`AgentReport::reboot`]. The announcement
    /// may have come too late for an earlier update.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reboot: Option<(JobId, u64)>,
}

/// One master's report to another about the minions that are connected to it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PresenceUpdate {
    /// A random number that the sender chose when it started. Sequence numbers are comparable only
    /// within the same boot.
    pub boot: u64,
    /// A counter that increases by one with each update to the same receiver during one boot.
    pub sequence: u64,
    /// Whether `attached` is the complete list. Otherwise this update is a delta to the earlier
    /// ones.
    pub is_full_list: bool,
    /// The minions that are connected to the sender.
    pub attached: Vec<AttachedMinion>,
    /// The minions that have disconnected from the sender.
    pub departed: Vec<Departure>,
    /// The sender's capacity for accepting more minion connections.
    pub attach_capacity: AttachCapacity,
    /// Why the sender's kernel refuses the configured `tcp_congestion`, if it does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub congestion_refusal: Option<String>,
}

/// A master's own measurement of how fast it could accept new minion connections.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttachCapacity {
    /// The number of minions that the master could accept per second.
    pub rate: u32,
    /// The number of minions that the master could accept at once.
    pub burst: u32,
    /// Whether the master makes minions wait to attach.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_queue: bool,
    /// Whether the master refuses new standby sessions for lack of room.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_full: bool,
}

/// The receiver's response to a [`PresenceUpdate`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum PresenceAck {
    /// The update was applied.
    Taken,
    /// The receiver missed an earlier update, so the sender must send the complete list.
    Gap,
}

/// The outcome of requesting that a minion move to another master.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DispatchOutcome {
    /// The request was passed on to the minion.
    Asked,
    /// The minion is not connected to this master, or its key is not accepted.
    Absent,
}
