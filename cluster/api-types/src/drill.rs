//! The requests with which a drill (a fault-injection exercise) controls one master.
//!
//! The process that runs a drill is its coordinator. It takes a lease on a master with `Begin`, and
//! must keep extending it with `Renew`. If the lease expires, the master reverts the drill's
//! faults. `Inject` starts a fault, which lasts until `Revert` or until its duration is over. `End`
//! reverts everything and releases the lease.
//!
//! Some actions affect the whole cluster, such as rejecting a key or draining a master. Before such
//! an action, the coordinator sends every master the steps that undo it ([`UndoList`]). If the
//! masters lose the coordinator, they perform those steps themselves.
//!
//! A fault that `POST /v1/drill` injects affects only the master that receives the request. The
//! reports of finished drills are in [`super::drill_reports`].

use saltern_wire::crypto::Fingerprint;
use saltern_wire::files::Environment;
use saltern_wire::id::{LogIndex, MinionId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;

/// The maximum duration of the lease with which a drill (a fault-injection exercise) reserves a
/// master, in milliseconds. A master notices within this time that the process running the drill is
/// gone.
pub const LEASE_MS_MAX: u64 = 60_000;

/// The minimum duration of the lease with which a drill (a fault-injection exercise) reserves a
/// master, in milliseconds. It lets the process running the drill renew the lease in time, even on
/// a busy machine.
pub const LEASE_MS_MIN: u64 = 1_000;

/// The maximum duration of one fault in a drill (a fault-injection exercise), in milliseconds. A
/// drill takes up to about an hour, so a quarter of an hour is enough for one fault.
pub const FAULT_MS_MAX: u64 = 15 * 60_000;

/// The maximum time for which a drill (a fault-injection exercise) may crash or freeze a master, in
/// milliseconds. It is short because no request can bring the master back earlier.
pub const DOWN_MS_MAX: u64 = 5 * 60_000;

/// The maximum delay that a drill (a fault-injection exercise) may add to a message, in
/// milliseconds.
pub const DELAY_MS_MAX: u64 = 10_000;

/// The maximum length of the name of a drill (a fault-injection exercise), in bytes.
pub const NAME_BYTES_MAX: usize = 128;

/// The maximum number of pending steps that undo the cluster-wide actions of one drill (a
/// fault-injection exercise). Each action needs at most one, and a drill has fewer actions than
/// this.
pub const UNDOS_MAX: usize = 64;

/// The direction of the messages that a simulated network cut blocks, as seen from the affected
/// master.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Direction {
    /// Blocks outgoing and incoming messages.
    #[default]
    Both,
    /// Blocks outgoing messages only.
    Out,
    /// Blocks incoming messages only.
    In,
}

/// A simulated level of free disk space, relative to the space that a master keeps in reserve.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum DiskLevel {
    /// Free space is below the reserve. Job returns and mine values are rejected.
    Low,
    /// Half of the reserve is used up. New jobs are rejected as well.
    Critical,
    /// A quarter of the reserve is left. All writes are rejected, except those that revoke a key.
    Full,
    /// An eighth of the reserve is left. All writes are rejected.
    Exhausted,
}

/// A fault that a drill injects into a master.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "snake_case", deny_unknown_fields)]
pub enum Fault {
    /// The master's process stops abruptly, and starts again after `down_ms`.
    Crash {
        /// The downtime, in milliseconds.
        down_ms: u64,
    },
    /// The master's process is suspended, and resumes after `duration_ms`.
    Freeze {
        /// The duration of the freeze, in milliseconds.
        duration_ms: u64,
    },
    /// The master shuts down gracefully, as for an upgrade, and starts again.
    Restart {},
    /// Messages between the master and the given peers are blocked, as in a network partition.
    Cut {
        /// The names of the masters to cut off.
        peers: BTreeSet<String>,
        /// The direction of the messages to block.
        #[serde(default)]
        direction: Direction,
        /// Whether the master is also cut off from its minions.
        #[serde(default)]
        minions: bool,
    },
    /// The master's messages to the given peers are delayed.
    Slow {
        /// The names of the masters that receive the delayed messages.
        peers: BTreeSet<String>,
        /// The added delay, in milliseconds.
        delay_ms: u64,
    },
    /// The master behaves as if its disk were running out of space.
    Disk {
        /// The simulated level of free space.
        level: DiskLevel,
    },
    /// The master's wall clock is shifted.
    Clock {
        /// The offset, in milliseconds. A negative offset sets the clock back.
        offset_ms: i64,
    },
}

impl Fault {
    /// Returns the lower-case name of this kind of fault, such as `crash`.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Crash { .. } => "crash",
            Self::Freeze { .. } => "freeze",
            Self::Restart {} => "restart",
            Self::Cut { .. } => "cut",
            Self::Slow { .. } => "slow",
            Self::Disk { .. } => "disk",
            Self::Clock { .. } => "clock",
        }
    }

    /// Returns whether this fault stops the master from responding to requests. Such a fault cannot
    /// be reverted early, and ends only when its time is over.
    pub fn makes_unresponsive(&self) -> bool {
        matches!(self, Self::Crash { .. } | Self::Freeze { .. } | Self::Restart {})
    }
}

/// A step that undoes a cluster-wide action of a drill (a fault-injection exercise), such as
/// draining a master or rejecting a minion key.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "snake_case", deny_unknown_fields)]
pub enum UndoStep {
    /// Lets a drained master accept minions again.
    Undrain {
        /// The name of the master.
        master: String,
    },
    /// Accepts a minion's key again.
    Accept {
        /// The id of the minion.
        minion: MinionId,
        /// The fingerprint of the key.
        fingerprint: Fingerprint,
    },
    /// Removes the rule, schedule, orchestration or rollout that the drill has started, together
    /// with its files.
    RemoveWorkload {
        /// The name that the workload's definition, SLS file and environment share.
        name: Environment,
    },
}

/// Formats the step as an instruction for an operator, which is a command where one is enough.
impl fmt::Display for UndoStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Undrain { master } => write!(f, "saltern cluster undrain {master}"),
            Self::Accept { minion, .. } => {
                write!(f, "saltern key accept --include-decided {minion}")
            }
            Self::RemoveWorkload { name } => {
                write!(f, "remove the automation and the environment {name}")
            }
        }
    }
}

/// The steps that would undo the cluster-wide actions of a drill (a fault-injection exercise). The
/// process running the drill sends them to the masters, which perform them if that process
/// disappears.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct UndoList {
    /// A number that increases with every change of the list. It is needed because the
    /// coordinator's requests may arrive out of order.
    pub version: u64,
    /// The steps to perform, in order.
    pub undos: Vec<UndoStep>,
}

impl UndoList {
    /// Returns whether this is the initial, empty list, meaning that the fault-injection drill has
    /// never had an action to undo.
    pub fn is_none(&self) -> bool {
        *self == Self::default()
    }
}

/// A request to one master from the coordinator, the process that runs a drill (a fault-injection
/// exercise). A request identifies the drill by a random id that the coordinator chose.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "action", rename_all = "snake_case", deny_unknown_fields)]
pub enum DrillRequest {
    /// Starts the drill on this master. The drill reserves the master for a limited time (the
    /// lease), during which the master takes part in no other drill.
    Begin {
        /// The id of the drill.
        drill: String,
        /// A human-readable description of the drill.
        title: String,
        /// The duration of the lease, in milliseconds. If it is not renewed within this time, the
        /// master assumes that the coordinator is gone.
        lease_ms: u64,
    },
    /// Renews the drill's lease. If the master lost the lease in a restart, this takes the lease
    /// again.
    Renew {
        /// The id of the drill.
        drill: String,
        /// A human-readable description of the drill.
        title: String,
        /// The new duration of the lease, in milliseconds.
        lease_ms: u64,
        /// The steps that the master performs if it loses the coordinator.
        #[serde(default, skip_serializing_if = "UndoList::is_none")]
        undo_list: UndoList,
    },
    /// Injects a fault into this master.
    Inject {
        /// The id of the drill.
        drill: String,
        /// The fault to inject.
        fault: Fault,
        /// The maximum duration of the fault, in milliseconds. After that, the fault ends
        /// automatically.
        duration_ms: u64,
    },
    /// Reverts all active faults on this master.
    Revert {
        /// The id of the drill.
        drill: String,
    },
    /// Ends the drill, which reverts its faults and releases the lease.
    End {
        /// The id of the drill.
        drill: String,
    },
    /// Removes the rule, schedule, orchestration or rollout that the drill has started, together
    /// with its files. This affects the whole cluster. Repeating the request changes nothing.
    RemoveWorkload {
        /// The name that the workload's definition, SLS file and environment share.
        name: Environment,
    },
    /// Tests whether writes work, by committing a harmless change to the setting `drill_canary`.
    Canary {
        /// The id of the drill.
        drill: String,
        /// The new value of `drill_canary`.
        value: u64,
    },
}

/// The drill (fault-injection exercise) that a master is taking part in, and the time until the
/// master gives up on it unless its lease is renewed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LeaseView {
    /// The id of the drill.
    pub drill: String,
    /// A human-readable description of the drill.
    pub title: String,
    /// The time until the lease expires and the master assumes that the coordinator is gone, in
    /// milliseconds.
    pub remaining_ms: u64,
}

/// An injected fault that is still active.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FaultView {
    /// The injected fault.
    pub fault: Fault,
    /// The time until the fault ends automatically, in milliseconds.
    pub remaining_ms: u64,
}

/// A master's status in a drill (a fault-injection exercise), together with the health data that
/// the drill checks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DrillView {
    /// Whether the cluster's settings allow drills.
    pub allowed: bool,
    /// The time at which this master process started, in microseconds since the Unix epoch by its
    /// own clock. A different value means that the master has restarted.
    #[serde(default)]
    pub started_us: u64,
    /// The drill that this master is taking part in, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease: Option<LeaseView>,
    /// The faults that are active on this master.
    #[serde(default)]
    pub faults: Vec<FaultView>,
    /// The cluster-wide undo steps that this master would perform if the coordinator disappeared,
    /// or is about to perform because the coordinator has disappeared.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pending_undos: Vec<UndoStep>,
    /// The minions that are using this master although it knows that their keys are not accepted.
    /// This list should never be non-empty for more than a moment.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unaccepted_minions: Vec<MinionId>,
    /// The number of times since its start that this master reverted faults automatically, because
    /// the coordinator disappeared or the faults expired.
    #[serde(default)]
    pub auto_reverts: u64,
    /// Pairs of a recent Raft log index and the hash of this master's cluster state at that index,
    /// oldest first.
    #[serde(default)]
    pub checks: Vec<(u64, u64)>,
    /// The current value of the setting `drill_canary`.
    #[serde(default)]
    pub canary: u64,
    /// The Raft log index of the test write to the setting `drill_canary`. Present only in the
    /// response to a `canary` request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub committed: Option<LogIndex>,
    /// The free space on this master's disk, as a percentage of the space that it keeps in reserve.
    #[serde(default)]
    pub free_space_percent: u64,
    /// A digest of the master list's version and of all replicated settings except `drill_canary`.
    /// Two reports with the same digest were made with the same configuration.
    #[serde(default)]
    pub digest: String,
}
