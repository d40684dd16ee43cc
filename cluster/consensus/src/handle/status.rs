//! What a master knows of its group: its quorum, the members, and what their probes brought.

use crate::mesh::latency::Latency;
use crate::space::DiskSpace;
use saltern_store::Check;
use saltern_wire::profile::Profile;
use saltern_wire::{LogicalTime, MasterId};

/// Contact to a majority, as this master knows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Quorum {
    /// Whether there was contact within the lease, and this master is known to have caught up since
    /// it began.
    pub fresh: bool,
    /// Whether there was contact within the lease.
    pub contact: bool,
    /// If not: milliseconds since the last contact (since the start, if there was none).
    pub stale_ms: Option<u64>,
    /// The leader, if known.
    pub leader: Option<MasterId>,
    /// Raft term.
    pub term: u64,
}

/// One member of the group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RaftMember {
    /// Who.
    pub id: MasterId,
    /// Whether it votes.
    pub voter: bool,
    /// Newest index it is known to have: exact at the leader, its applied index as last probed
    /// elsewhere.
    pub last_log: Option<u64>,
    /// Whether it answered the last probe.
    pub reachable: bool,
    /// Round trip of the last probe, in microseconds.
    pub round_trip_us: Option<u64>,
    /// Sessions it held at the last probe.
    pub sessions: Option<u64>,
    /// Its program version.
    pub version: Option<String>,
    /// The newest feature level that its build knows.
    pub level: Option<u32>,
}

/// The group, as this master sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RaftStatus {
    /// Contact to a majority.
    pub quorum: Quorum,
    /// The members, this one included.
    pub members: Vec<RaftMember>,
    /// Newest index in this master's log.
    pub last_log: u64,
    /// Newest index applied here.
    pub applied: u64,
}

/// What the last probe of a master brought.
#[derive(Debug, Clone, Default)]
pub struct Probed {
    /// Whether it answered.
    pub reachable: bool,
    /// How long the probe took, in microseconds.
    pub round_trip_us: Option<u64>,
    /// How many minions are attached to it.
    pub sessions: Option<u64>,
    /// Its program's version.
    pub version: Option<String>,
    /// The newest feature level that it knows.
    pub level: Option<u32>,
    /// The hash of its state at some of its newest entries.
    pub checks: Vec<Check>,
    /// The newest entry that it has applied.
    pub applied: Option<u64>,
    /// Its wall clock less our monotonic clock, in microseconds.
    pub wall_less_monotonic: Option<i128>,
    /// The truth's time, if it leads.
    pub time: Option<LogicalTime>,
    /// The room on its disk.
    pub room: Option<DiskSpace>,
    /// What it measured of its own links.
    pub latencies: Vec<Latency>,
    /// The profile that it runs with.
    pub runs: Option<Profile>,
    /// The number of the state secret in force, if it holds that one.
    pub secret: Option<u64>,
}
