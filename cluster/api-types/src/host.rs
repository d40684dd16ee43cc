//! The health of hosts: their conditions, their state runs, and the changes to their grains.

use super::{Coverage, Presence};
use saltern_model::host::{HostDrift, StateRun};
use saltern_wire::pillar::Labels;
use saltern_wire::stock::MinionKind;
use saltern_wire::{LogicalTime, Map, MinionId, Ordinal};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// The age up to which a host's last state run counts as recent. Eight days cover a weekly
/// highstate that is up to one day late.
pub const RECENT_RUN_PERIOD: Duration = Duration::from_secs(8 * 24 * 3600);

/// A condition of a host. A host is either `healthy`, or has one or more of the other conditions.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum Condition {
    /// A state run has failed, and no later run has fixed what failed.
    Failed,
    /// The minion is not known to be connected to a master.
    Offline,
    /// A file system is nearly full, or is forecast to be full soon.
    LowDisk,
    /// A plan has found drift, and no later run has fixed it.
    Drifted,
    /// A freeze stops state runs on the host.
    Frozen,
    /// The host has applied no states in the last eight days, so little is known about it.
    NoRecentRun,
    /// The host has none of the other conditions.
    Healthy,
}

/// The numbers of hosts in each condition. A host with several conditions counts for each of them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HostCounts {
    /// The number of hosts.
    pub all: u32,
    /// The number of hosts without any other condition.
    pub healthy: u32,
    /// The number of hosts with a failed state run.
    pub failed: u32,
    /// The number of hosts with drift.
    pub drifted: u32,
    /// The number of hosts that are not known to be connected.
    pub offline: u32,
    /// The number of frozen hosts.
    pub frozen: u32,
    /// The number of hosts that are running out of disk space.
    pub low_disk: u32,
    /// The number of hosts that have applied no states in the last eight days.
    #[serde(default)]
    pub no_recent_run: u32,
}

/// The order of a list of hosts. Hosts that compare equal are ordered by id.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum HostOrder {
    /// By minion id.
    #[default]
    Id,
    /// By the most serious condition, with healthy hosts last.
    Condition,
    /// By operating system.
    Os,
    /// By the time of the last state run, with the oldest first.
    LastRun,
}

/// A page of hosts.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct HostPage {
    /// The hosts on this page.
    pub hosts: Vec<HostView>,
    /// The counts of the hosts that match `target` and `search`, whatever their conditions are.
    pub counts: HostCounts,
    /// The number of hosts that match all filters, on all pages together.
    pub matching: u32,
    /// The value to pass as `offset` to get the next page. Absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<u32>,
    /// The number of masters that reported their minion sessions.
    #[serde(flatten)]
    pub coverage: Coverage,
}

/// A host with its health and the facts that identify it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct HostView {
    /// The minion id.
    pub id: MinionId,
    /// The minion's sequential number in the cluster.
    pub ordinal: Ordinal,
    /// The host's conditions, with the most serious first. The list is never empty.
    pub conditions: Vec<Condition>,
    /// The program that the minion runs. Absent for a native minion.
    #[serde(default, skip_serializing_if = "MinionKind::is_native")]
    pub kind: MinionKind,
    /// Whether the minion is connected to a master.
    pub presence: Presence,
    /// The time at which the minion connected, or disconnected if it is offline.
    pub since: Option<LogicalTime>,
    /// The name of the master that the minion is connected to, or was last connected to.
    pub master: Option<String>,
    /// The version of the minion's program.
    pub version: Option<String>,
    /// The operating system and its release, such as `Debian 12`, from the grains.
    pub os: Option<String>,
    /// The host's first IP address that is not a loopback address, from the grains.
    pub address: Option<String>,
    /// The labels that operators have set.
    pub labels: Labels,
    /// The newest state run. Plans and other dry runs do not count.
    pub last_run: Option<StateRun>,
    /// The newest state run with a failure that no later run has fixed.
    pub failed_run: Option<StateRun>,
    /// The drift that plans have found and that no later run has fixed.
    pub drift: Option<HostDrift>,
    /// A description of the file system that is running out of space, if there is one.
    pub low_disk: Option<String>,
    /// The grains that the request has asked for. A grain that the host lacks is `null`.
    #[serde(default, skip_serializing_if = "Map::is_empty")]
    pub grains: Map,
}

impl Condition {
    /// All conditions, in the order in which counts are shown.
    pub const ALL: [Self; 7] = [
        Self::Healthy,
        Self::Failed,
        Self::Drifted,
        Self::Offline,
        Self::Frozen,
        Self::LowDisk,
        Self::NoRecentRun,
    ];

    /// Returns the name of the condition, as the API spells it.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Failed => "failed",
            Self::Offline => "offline",
            Self::LowDisk => "low_disk",
            Self::Drifted => "drifted",
            Self::Frozen => "frozen",
            Self::NoRecentRun => "no_recent_run",
            Self::Healthy => "healthy",
        }
    }

    /// Returns the words that describe the condition to operators.
    pub fn label(self) -> &'static str {
        match self {
            Self::LowDisk => "low on disk",
            Self::NoRecentRun => "without a recent run",
            Self::Failed | Self::Offline | Self::Drifted | Self::Frozen | Self::Healthy => {
                self.as_str()
            }
        }
    }
}

impl HostCounts {
    /// Counts one more host, which has `conditions`.
    pub fn add(&mut self, conditions: &[Condition]) {
        self.all += 1;
        for condition in conditions {
            *self.count_mut(*condition) += 1;
        }
    }

    /// Returns the number of hosts that have `condition`.
    pub fn of(mut self, condition: Condition) -> u32 {
        *self.count_mut(condition)
    }

    fn count_mut(&mut self, condition: Condition) -> &mut u32 {
        match condition {
            Condition::Failed => &mut self.failed,
            Condition::Offline => &mut self.offline,
            Condition::LowDisk => &mut self.low_disk,
            Condition::Drifted => &mut self.drifted,
            Condition::Frozen => &mut self.frozen,
            Condition::NoRecentRun => &mut self.no_recent_run,
            Condition::Healthy => &mut self.healthy,
        }
    }
}

impl HostOrder {
    /// Returns the name of the order, as the API spells it.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Id => "id",
            Self::Condition => "condition",
            Self::Os => "os",
            Self::LastRun => "last_run",
        }
    }
}

/// One host, as a target group of Prometheus's HTTP service discovery.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct TargetGroup {
    /// The address under which the client has reached this master.
    pub targets: Vec<String>,
    /// The minion's id as `instance`, its path as `__metrics_path__`, and each of its labels as
    /// `__meta_saltern_label_NAME`.
    pub labels: BTreeMap<String, String>,
}
