//! What a drill asks of one master: to grant a lease, to inject a fault, to revert it.
//!
//! ```text
//!   begin ─▶ renew ─▶ renew ─▶ …                    a lease; if the drill lets it expire, its faults are reverted
//!              inject (fault, for so long) ─▶ revert    and a fault ends by itself at the time that came with it
//!   end                                              reverts everything and gives the lease back
//! ```
//!
//! A change to the whole cluster (a key rejected, a master drained) is not local to one master.
//! Before making it, the drill tells every master how to undo it ([`UndoList`]); masters that lose
//! their coordinator undo it themselves.
//!
//! Each request is for the master that is asked, and for no other: `POST /v1/drill`. Reports are
//! another matter: [`super::drills`].

use crate::crypto::Fingerprint;
use crate::id::{LogIndex, MinionId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;

/// Longest lease, in milliseconds: a coordinator that vanished is missed within it.
pub const LEASE_MS_MAX: u64 = 60_000;

/// Shortest lease, in milliseconds: a coordinator on a busy machine renews in time.
pub const LEASE_MS_MIN: u64 = 1_000;

/// Longest time that one fault may last, in milliseconds: a drill is an hour's matter, its faults
/// are a quarter's.
pub const FAULT_MS_MAX: u64 = 15 * 60_000;

/// Longest time for which a master is down or frozen, in milliseconds: no request can bring it back
/// earlier.
pub const DOWN_MS_MAX: u64 = 5 * 60_000;

/// Longest delay of a message, in milliseconds.
pub const DELAY_MS_MAX: u64 = 10_000;

/// Longest name of a drill, in bytes.
pub const NAME_BYTES_MAX: usize = 128;

/// Undo steps that one drill may have at one time: one an action, and a scenario has fewer actions.
pub const UNDOS_MAX: usize = 64;

/// Which messages a cut holds back, as the struck master sees it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Direction {
    /// Both.
    #[default]
    Both,
    /// What it says; it still hears.
    Out,
    /// What it hears; it still speaks.
    In,
}

/// How little room the disk is to seem to have.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum DiskLevel {
    /// The reserve is touched: returns and mine values are refused.
    #[serde(alias = "short")]
    Low,
    /// Half of the reserve is gone: jobs are refused as well.
    #[serde(alias = "scarce")]
    Critical,
    /// A quarter is left: all but the end of trust in a key.
    Full,
    /// An eighth is left: nothing is taken.
    #[serde(alias = "spent")]
    Exhausted,
}

/// What is done to a master.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "snake_case", deny_unknown_fields)]
pub enum Fault {
    /// Its process ends at once, in the middle of whatever it does, and comes back after `down_ms`.
    Crash {
        /// How long nothing runs, in milliseconds.
        down_ms: u64,
    },
    /// Its process stands still, and goes on after `duration_ms`.
    Freeze {
        /// How long, in milliseconds.
        #[serde(alias = "lasts_ms")]
        duration_ms: u64,
    },
    /// It ends in order, as before an upgrade, and starts again.
    Restart {},
    /// Messages between it and others are held back, as by a network that loses them.
    Cut {
        /// The masters, by name.
        peers: BTreeSet<String>,
        /// Which messages.
        #[serde(default)]
        direction: Direction,
        /// Whether its minions are cut off from it as well.
        #[serde(default)]
        minions: bool,
    },
    /// What it says to others arrives later.
    Slow {
        /// The masters, by name.
        peers: BTreeSet<String>,
        /// By how much, in milliseconds.
        delay_ms: u64,
    },
    /// Its disk seems to run out of room.
    Disk {
        /// How far.
        level: DiskLevel,
    },
    /// Its wall clock is wrong.
    Clock {
        /// By how much, in milliseconds; negative for behind.
        offset_ms: i64,
    },
}

impl Fault {
    /// A word for it.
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

    /// Whether the master answers no requests while the fault lasts, so that it can only expire.
    pub fn silences(&self) -> bool {
        matches!(self, Self::Crash { .. } | Self::Freeze { .. } | Self::Restart {})
    }
}

/// What brings something back that was done to the whole cluster.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "snake_case", deny_unknown_fields)]
pub enum Undo {
    /// A master takes minions again.
    Undrain {
        /// Its name.
        master: String,
    },
    /// A key is accepted again.
    Accept {
        /// Whose.
        minion: MinionId,
        /// Which.
        fingerprint: Fingerprint,
    },
}

/// As an operator would do it.
impl fmt::Display for Undo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Undrain { master } => write!(f, "saltern cluster undrain {master}"),
            Self::Accept { minion, .. } => {
                write!(f, "saltern key accept --include-decided {minion}")
            }
        }
    }
}

/// What a drill has to undo for the whole cluster, as its coordinator knows it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct UndoList {
    /// Rises with every change: words of a coordinator overtake each other.
    pub version: u64,
    /// What is to be undone, in order.
    pub undos: Vec<Undo>,
}

impl UndoList {
    /// Whether there never was any.
    pub fn is_none(&self) -> bool {
        *self == Self::default()
    }
}

/// What a drill asks. Every request names the drill by the id that its coordinator drew.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "action", rename_all = "snake_case", deny_unknown_fields)]
pub enum DrillRequest {
    /// Take part in this drill, and in no other.
    Begin {
        /// Its id.
        drill: String,
        /// What it is, for people.
        title: String,
        /// How long without a word until the master gives up on its coordinator, in milliseconds.
        lease_ms: u64,
    },
    /// The coordinator is still there. Takes the lease up again if the master lost it by a restart.
    Renew {
        /// Its id.
        drill: String,
        /// What it is, for people.
        title: String,
        /// As in [`DrillRequest::Begin`].
        lease_ms: u64,
        /// What the master undoes should it lose its coordinator.
        #[serde(default, skip_serializing_if = "UndoList::is_none")]
        undo_list: UndoList,
    },
    /// Suffer a fault.
    Inject {
        /// Its id.
        drill: String,
        /// What.
        fault: Fault,
        /// How long at most, in milliseconds; it ends by itself then.
        duration_ms: u64,
    },
    /// Suffer nothing any more.
    Revert {
        /// Its id.
        drill: String,
    },
    /// The drill is over.
    End {
        /// Its id.
        drill: String,
    },
    /// Commit a harmless entry: the setting `drill_canary`.
    Canary {
        /// Its id.
        drill: String,
        /// To what.
        value: u64,
    },
}

/// A drill that a master takes part in.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LeaseView {
    /// Its id.
    pub drill: String,
    /// What it is.
    pub title: String,
    /// When the master gives its coordinator up, in milliseconds from now.
    pub remaining_ms: u64,
}

/// A fault that lasts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FaultView {
    /// What.
    pub fault: Fault,
    /// When it ends by itself, in milliseconds from now.
    pub remaining_ms: u64,
}

/// What a master says of drills, and of itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DrillView {
    /// Whether the cluster allows drills at all.
    pub allowed: bool,
    /// When this process began to be a master, in microseconds since the epoch by its own clock:
    /// another figure, another life.
    #[serde(default)]
    pub started_us: u64,
    /// The drill that it takes part in.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease: Option<LeaseView>,
    /// What it suffers.
    #[serde(default)]
    pub faults: Vec<FaultView>,
    /// What it would undo for the whole cluster if its coordinator vanished, or is about to undo
    /// because that happened.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pending_undos: Vec<Undo>,
    /// Minions that work through it although it knows that their keys are not accepted (any more):
    /// none, for longer than a moment.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unaccepted_minions: Vec<MinionId>,
    /// How often it reverted faults by itself since it started: its coordinator had vanished, or
    /// their time was over.
    #[serde(default)]
    pub auto_reverts: u64,
    /// The hash of its state at some of its newest entries: entry and hash, oldest first.
    #[serde(default)]
    pub checks: Vec<(u64, u64)>,
    /// The canary's newest value.
    #[serde(default)]
    pub canary: u64,
    /// The canary write's own entry, if this answers one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub committed: Option<LogIndex>,
    /// Room on its disk, in hundredths of the reserve.
    #[serde(default)]
    pub free_space_percent: u64,
    /// A digest of all replicated settings but the canary, and of the master list's version: two
    /// reports with the same are of the same configuration.
    #[serde(default)]
    pub digest: String,
}
