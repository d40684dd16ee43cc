//! Types that describe a master's view of its Raft group: the quorum, the members, and the results
//! of probing them.

use crate::mesh::latency::Latency;
use crate::space::DiskSpace;
use saltern_model::profile::Profile;
use saltern_store::HashSample;
use saltern_wire::{LogicalTime, MasterId};

/// A master's view of its contact with a majority of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Quorum {
    /// Whether this master had contact with a majority within the lease (two election timeouts),
    /// and is known to have caught up with the log since that contact began.
    pub fresh: bool,
    /// Whether this master had contact with a majority within the lease (two election timeouts).
    pub contact: bool,
    /// The time for which the tables may have been out of date, in milliseconds, or `None` if they
    /// are fresh. Counted from the master's start if it never had contact.
    pub stale_ms: Option<u64>,
    /// The current leader, or `None` if it is unknown or there is no contact with a majority.
    pub leader: Option<MasterId>,
    /// The current Raft term.
    pub term: u64,
}

/// The status of one member of the Raft group, as this master sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RaftMember {
    /// The member's id.
    pub id: MasterId,
    /// Whether the member is a voter, as opposed to a learner.
    pub voter: bool,
    /// The highest log index that the member is known to have. On the leader, this is the exact
    /// match index. Elsewhere, it is the applied index from the latest probe.
    pub last_log: Option<u64>,
    /// Whether the member responded to the latest probe.
    pub reachable: bool,
    /// The round-trip time of the latest probe, in microseconds.
    pub round_trip_us: Option<u64>,
    /// The number of minion sessions that the member had at the latest probe.
    pub sessions: Option<u64>,
    /// The member's software version.
    pub version: Option<String>,
    /// The highest feature level that the member's build supports.
    pub level: Option<u32>,
}

/// The status of the Raft group, as this master sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RaftStatus {
    /// This master's contact with a majority.
    pub quorum: Quorum,
    /// The members of the group, including this master.
    pub members: Vec<RaftMember>,
    /// The index of the newest entry in this master's log.
    pub last_log: u64,
    /// The index of the newest entry that this master has applied.
    pub applied: u64,
}

/// The result of the latest probe, the periodic status request to another master.
#[derive(Debug, Clone, Default)]
pub struct ProbeResult {
    /// Whether the peer responded.
    pub reachable: bool,
    /// The round-trip time of the probe, in microseconds.
    pub round_trip_us: Option<u64>,
    /// The number of minions connected to the peer.
    pub sessions: Option<u64>,
    /// The peer's software version.
    pub version: Option<String>,
    /// The highest feature level that the peer supports.
    pub level: Option<u32>,
    /// The hashes of the peer's tables at some of its newest log entries.
    pub checks: Vec<HashSample>,
    /// The index of the newest log entry that the peer has applied.
    pub applied: Option<u64>,
    /// The peer's wall clock minus this master's monotonic clock, in microseconds.
    pub clock_offset_us: Option<i128>,
    /// The logical (cluster-wide) time, if the peer is the leader.
    pub time: Option<LogicalTime>,
    /// The free space on the peer's disk.
    pub disk_space: Option<DiskSpace>,
    /// The latencies that the peer measured on its own links.
    pub latencies: Vec<Latency>,
    /// The Raft timing profile that the peer runs with.
    pub profile: Option<Profile>,
    /// The epoch (sequence number) of the current state secret, the key that the masters share, if
    /// the peer holds that secret.
    pub secret: Option<u64>,
}
