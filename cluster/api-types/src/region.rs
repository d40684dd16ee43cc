//! The API types for multi-region clusters: latencies, Raft timing, and forecasts of the effect of
//! losing masters.

use saltern_model::profile::{Profile, ProfileChoice};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The cluster's Raft timing profile, as seen by the responding master.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TimingStatus {
    /// The value of the `profile` setting.
    pub profile: ProfileChoice,
    /// The timing profile that every master should be running with.
    pub timing: Profile,
    /// The names of the masters that run with a different profile or with custom timeouts. Masters
    /// restart one at a time to adopt a new profile.
    #[serde(default)]
    pub mismatched_masters: Vec<String>,
    /// A warning that the timing does not fit the measured latency, with a suggested fix.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub latency_warning: Option<String>,
    /// The region that should hold the Raft leader. Empty for no preference.
    #[serde(default)]
    pub preferred_region: String,
}

/// Statistics of the round-trip times measured between two masters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RoundTrip {
    /// The median round-trip time, in microseconds.
    pub p50_us: u64,
    /// The 99th percentile of the round-trip time, in microseconds.
    pub p99_us: u64,
    /// The number of measurements.
    pub count: u32,
}

/// A forecast of the effect of losing some masters at the same time.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Forecast {
    /// The names of the masters that are assumed to be lost.
    pub lost: Vec<String>,
    /// The names of the masters that are already unreachable. They count as lost in both `before`
    /// and `after`.
    pub unreachable: Vec<String>,
    /// The number of voters.
    pub voters: u32,
    /// The number of voters needed for a quorum.
    pub majority: u32,
    /// The cluster's current condition.
    pub before: Outlook,
    /// The cluster's predicted condition after the loss.
    pub after: Outlook,
    /// The lower and upper estimate of the time for which writes would stall, in milliseconds. Null
    /// if writes would not resume.
    pub write_gap_ms: Option<(u64, u64)>,
    /// The number of minions that would have to connect to another master.
    pub minions_moved: u64,
    /// Human-readable notes on what the forecast could not determine.
    #[serde(default)]
    pub notes: Vec<String>,
}

/// The availability of the cluster with a given set of reachable masters.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Outlook {
    /// Whether a majority of the voters is reachable and has its disk reserve free.
    pub quorum: bool,
    /// The number of additional voters that may fail without stopping writes.
    pub failure_tolerance: u32,
    /// The name of the master that would eventually be the leader, if that can be predicted.
    pub leader: Option<String>,
    /// The masters that could become the leader, each with its estimated commit latency.
    pub candidates: Vec<LeaderCandidate>,
}

/// A master that could become the Raft leader, with its estimated commit latency.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct LeaderCandidate {
    /// The master's name.
    pub name: String,
    /// The master's region.
    pub region: String,
    /// The network time of a commit for a client next to this master, in microseconds, excluding
    /// disk syncs. Null if the latency to a required voter has never been measured.
    pub commit_us: Option<u64>,
}
