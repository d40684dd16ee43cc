//! The list of minions, with the health and the connection of each.

use crate::packages::PatchStatus;
use crate::revisions::GoodRunView;
use crate::{Coverage, Presence};
use saltern_model::host::{DriftSummary, StateRun, UndoSummary};
use saltern_wire::agent::MinionProblems;
use saltern_wire::freeze::Freeze;
use saltern_wire::io::TransportStatus;
use saltern_wire::pillar::Labels;
use saltern_wire::stock::{MinionKind, StockReport};
use saltern_wire::{JobId, LogicalTime, Map, MinionId, Ordinal};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// The age up to which a minion's last state run counts as recent. Eight days cover a weekly
/// highstate that is up to one day late.
pub const RECENT_RUN_PERIOD: Duration = Duration::from_secs(8 * 24 * 3600);

/// A condition of a minion. A `healthy` minion has no other, except for the routine conditions
/// `security_updates` and `reboot_needed`.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum Condition {
    /// A state run was undone, and no later run has applied its states again.
    Undone,
    /// A state run has failed, and no later run has fixed what failed.
    Failed,
    /// The minion is not known to be connected to a master.
    Offline,
    /// A file system is nearly full, or is forecast to be full soon.
    LowDisk,
    /// A plan has found drift, and no later run has fixed it.
    Drifted,
    /// A freeze stops state runs on the minion.
    Frozen,
    /// The minion has applied no states in the last eight days, so little is known about it.
    NoRecentRun,
    /// The minion has none of the conditions above.
    Healthy,
    /// Security updates were pending when the host last listed its updates.
    SecurityUpdates,
    /// The host needed a reboot when it last reported its packages.
    RebootNeeded,
}

/// The numbers of minions in each condition. A minion with several conditions counts for each.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MinionCounts {
    /// The number of minions.
    pub all: u32,
    /// The number of minions without any other condition, apart from routine ones.
    pub healthy: u32,
    /// The number of minions with a failed state run.
    pub failed: u32,
    /// The number of minions with an undone state run.
    #[serde(default)]
    pub undone: u32,
    /// The number of minions with drift.
    pub drifted: u32,
    /// The number of minions that are not known to be connected.
    pub offline: u32,
    /// The number of frozen minions.
    pub frozen: u32,
    /// The number of minions that are running out of disk space.
    pub low_disk: u32,
    /// The number of minions that have applied no states in the last eight days.
    #[serde(default)]
    pub no_recent_run: u32,
    /// The number of minions with pending security updates.
    #[serde(default)]
    pub security_updates: u32,
    /// The number of minions that need a reboot.
    #[serde(default)]
    pub reboot_needed: u32,
}

/// The order of a list of minions. Minions that compare equal are ordered by id.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum MinionOrder {
    /// By minion id.
    #[default]
    Id,
    /// By the most serious condition, with healthy minions last.
    Condition,
    /// By operating system.
    Os,
    /// By IP address, in numerical order.
    Address,
    /// By the time of the last state run, with the oldest first.
    LastRun,
    /// By the current usage of the processors, with the highest first.
    Cpu,
    /// By the current usage of the memory, with the highest first.
    Memory,
    /// By the current usage of the fullest file system, with the highest first.
    Disk,
}

/// The accepted minions that match a query, or one page of them.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct MinionList {
    /// The minions, in the order that the query has asked for.
    pub minions: Vec<MinionView>,
    /// The counts of the minions that match all filters but `condition`, on all pages together.
    pub counts: MinionCounts,
    /// The number of minions that match all filters, on all pages together.
    pub matching: u32,
    /// The value to pass as `offset` to get the next page. Absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<u32>,
    /// The number of masters that reported their sessions.
    pub masters_heard: u32,
    /// The total number of masters.
    pub masters_all: u32,
}

/// An accepted minion, with its health and its connection.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct MinionView {
    /// The minion id.
    pub id: MinionId,
    /// The minion's sequential number in the cluster.
    pub ordinal: Ordinal,
    /// The program that the minion runs. Absent for a native minion.
    #[serde(default, skip_serializing_if = "MinionKind::is_native")]
    pub kind: MinionKind,
    /// The configuration that a stock minion reported when it connected. Absent for a native
    /// minion, and for one that is disconnected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stock: Option<StockReport>,
    /// The names of all masters that a stock minion is connected to. `master` is one of them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub masters: Vec<String>,
    /// Whether the minion is connected to a master.
    pub presence: Presence,
    /// The minion's conditions, with the most serious first. The list is never empty.
    #[serde(default)]
    pub conditions: Vec<Condition>,
    /// The most urgent need of the host's packages.
    #[serde(default)]
    pub patch_status: PatchStatus,
    /// The operating system and its release, such as `Debian 12`, from the grains.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub os: Option<String>,
    /// The host's first IP address that is not a loopback address, from the grains.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    /// The labels that operators have set.
    #[serde(default)]
    pub labels: Labels,
    /// The newest state run. Plans and other dry runs do not count.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_run: Option<StateRun>,
    /// The newest state run with a failure that no later run has fixed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failed_run: Option<StateRun>,
    /// The newest undo whose states no later run has applied again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub undone: Option<UndoSummary>,
    /// The drift that plans have found and that no later run has fixed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drift: Option<DriftSummary>,
    /// A description of the file system that is running out of space, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub low_disk: Option<String>,
    /// The name of the master that the minion is connected to, or was last connected to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub master: Option<String>,
    /// The time at which the minion connected (or disconnected, if it is offline), by that master's
    /// wall clock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<LogicalTime>,
    /// The version of the minion's program. A list without a `limit` may lack it for a minion that
    /// is offline.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// The shortest recent ping round-trip time to the master, in microseconds, as measured by the
    /// minion.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub round_trip_us: Option<u64>,
    /// The newest job that targets this minion. Only the cluster's most recent jobs are searched.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_job: Option<JobId>,
    /// The time at which two minion processes were found running with this minion's key. The
    /// minion's jobs wait until an operator accepts the key again or deletes it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cloned: Option<LogicalTime>,
    /// The freezes that stop all or only automatic state runs on the minion, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub freezes: Vec<Freeze>,
    /// The time at which the minion last exceeded the rate limit for events. Present only if that
    /// was within the last ten minutes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub events_throttled: Option<LogicalTime>,
    /// A problem with the minion's data directory, as reported by the minion.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub storage_error: Option<String>,
    /// The reason why the minion cannot subscribe to its master's broadcasts (the fan-out), as
    /// reported by the minion. The minion receives every job through its session instead.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fanout_error: Option<String>,
    /// The transport of the minion's session. Absent if the minion is not connected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub transport: Option<TransportStatus>,
    /// The numbers of the minion's own schedules and beacons that do not work. Absent if they all
    /// work, or if the minion is disconnected.
    #[serde(default, skip_serializing_if = "MinionProblems::is_empty")]
    pub problems: MinionProblems,
    /// The reason why the minion's kernel rejects the configured `tcp_congestion`, if it does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub congestion_refusal: Option<String>,
    /// The minion's last good runs, oldest first. Present only in `/v1/minions/{id}`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_good: Option<Vec<GoodRunView>>,
    /// The minion's grains. `/v1/minions/{id}` has all of them. A list has only those that the
    /// query names, with `null` for a grain that the minion lacks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub grains: Option<Map>,
    /// The number of masters that reported their minion sessions. Present only in
    /// `/v1/minions/{id}`, because the list of minions includes it once for all minions.
    #[serde(flatten)]
    pub coverage: Option<Coverage>,
}

impl MinionList {
    /// Returns the number of masters that reported their sessions, and the number of all masters.
    pub fn coverage(&self) -> Coverage {
        Coverage { masters_heard: self.masters_heard, masters_all: self.masters_all }
    }
}

impl MinionView {
    /// Returns the view of a native minion about which nothing else is known.
    pub fn new(id: MinionId, ordinal: Ordinal, presence: Presence) -> Self {
        Self {
            id,
            ordinal,
            kind: MinionKind::default(),
            stock: None,
            masters: Vec::new(),
            presence,
            conditions: Vec::new(),
            patch_status: PatchStatus::Unknown,
            os: None,
            address: None,
            labels: Labels::new(),
            last_run: None,
            failed_run: None,
            undone: None,
            drift: None,
            low_disk: None,
            master: None,
            since: None,
            version: None,
            round_trip_us: None,
            last_job: None,
            cloned: None,
            freezes: Vec::new(),
            events_throttled: None,
            storage_error: None,
            fanout_error: None,
            transport: None,
            problems: MinionProblems::default(),
            congestion_refusal: None,
            last_good: None,
            grains: None,
            coverage: None,
        }
    }

    /// Returns the name of the minion's master, or the names of all masters of a stock minion.
    pub fn masters_text(&self) -> Option<String> {
        if self.masters.is_empty() { self.master.clone() } else { Some(self.masters.join(", ")) }
    }
}

impl Condition {
    /// All conditions, in the order in which counts are shown.
    pub const ALL: [Self; 10] = [
        Self::Healthy,
        Self::Failed,
        Self::Undone,
        Self::Drifted,
        Self::Offline,
        Self::Frozen,
        Self::LowDisk,
        Self::NoRecentRun,
        Self::SecurityUpdates,
        Self::RebootNeeded,
    ];

    /// Returns whether healthy minions have the condition too. One advisory gives it to a whole
    /// fleet, which must not hide the few minions that have failed.
    pub fn is_routine(self) -> bool {
        matches!(self, Self::SecurityUpdates | Self::RebootNeeded)
    }

    /// Returns the name of the condition, as the API spells it.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Undone => "undone",
            Self::Failed => "failed",
            Self::Offline => "offline",
            Self::LowDisk => "low_disk",
            Self::Drifted => "drifted",
            Self::Frozen => "frozen",
            Self::NoRecentRun => "no_recent_run",
            Self::Healthy => "healthy",
            Self::SecurityUpdates => "security_updates",
            Self::RebootNeeded => "reboot_needed",
        }
    }

    /// Returns the words that describe the condition to operators.
    pub fn label(self) -> &'static str {
        match self {
            Self::LowDisk => "low on disk",
            Self::NoRecentRun => "without a recent run",
            Self::SecurityUpdates => PatchStatus::SecurityUpdates.label(),
            Self::RebootNeeded => PatchStatus::RebootNeeded.label(),
            Self::Undone
            | Self::Failed
            | Self::Offline
            | Self::Drifted
            | Self::Frozen
            | Self::Healthy => self.as_str(),
        }
    }
}

impl MinionCounts {
    /// Counts one more minion, which has `conditions`.
    pub fn add(&mut self, conditions: &[Condition]) {
        self.all += 1;
        for condition in conditions {
            *self.count_mut(*condition) += 1;
        }
    }

    /// Returns the number of minions that have `condition`.
    pub fn of(mut self, condition: Condition) -> u32 {
        *self.count_mut(condition)
    }

    fn count_mut(&mut self, condition: Condition) -> &mut u32 {
        match condition {
            Condition::Undone => &mut self.undone,
            Condition::Failed => &mut self.failed,
            Condition::Offline => &mut self.offline,
            Condition::LowDisk => &mut self.low_disk,
            Condition::Drifted => &mut self.drifted,
            Condition::Frozen => &mut self.frozen,
            Condition::NoRecentRun => &mut self.no_recent_run,
            Condition::Healthy => &mut self.healthy,
            Condition::SecurityUpdates => &mut self.security_updates,
            Condition::RebootNeeded => &mut self.reboot_needed,
        }
    }
}

impl MinionOrder {
    /// All orders.
    pub const ALL: [Self; 8] = [
        Self::Id,
        Self::Condition,
        Self::Os,
        Self::Address,
        Self::LastRun,
        Self::Cpu,
        Self::Memory,
        Self::Disk,
    ];

    /// Returns the name of the order, as the API spells it.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Id => "id",
            Self::Condition => "condition",
            Self::Os => "os",
            Self::Address => "address",
            Self::LastRun => "last_run",
            Self::Cpu => "cpu",
            Self::Memory => "memory",
            Self::Disk => "disk",
        }
    }

    /// Returns whether the order is by a usage in percent, and so begins with the highest value.
    pub fn is_by_usage(self) -> bool {
        matches!(self, Self::Cpu | Self::Memory | Self::Disk)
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
