//! The packages of minions as the API shows them, and the words that the command line and the web
//! UI have for them.

pub mod csv;

use saltern_model::packages::PackageChange;
use saltern_wire::packages::{InstalledPackage, PackageUpdate};
use saltern_wire::text::plural;
use saltern_wire::time::human;
use saltern_wire::{LogicalTime, MinionId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The sentence for a package index that was never refreshed by Saltern.
pub const UNKNOWN_AGE: &str = "The age of the data is unknown.";

/// The most urgent need of a minion's packages.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum PatchStatus {
    /// A security update is pending.
    SecurityUpdates,
    /// The host needs a reboot, so it may still run an older version.
    RebootNeeded,
    /// The masters have no current data, or cannot tell whether an update is a security update.
    #[default]
    Unknown,
    /// An update is pending, but no security update.
    OtherUpdates,
    /// Current data shows that nothing is pending.
    UpToDate,
}

/// The most urgent need of one package on a host.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum PackageStatus {
    /// A security update of the package is pending.
    SecurityUpdate,
    /// The host needs a reboot, so it may still run an older version.
    RebootNeeded,
    /// The masters have no current data, or cannot tell whether the update is a security update.
    Unknown,
    /// An update of the package is pending, which is no security update.
    OtherUpdate,
    /// No newer version has this name. A fix can still have another name, as a Debian kernel does.
    NoUpdate,
}

/// The numbers of minions by patch status, and the age of their data.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PatchOverview {
    /// The number of minions. Each has exactly one of the five statuses.
    pub all: u32,
    /// The number of minions with pending security updates.
    pub security_updates: u32,
    /// The number of minions that need a reboot, and no security update.
    pub reboot_needed: u32,
    /// The number of minions whose status is unknown.
    pub unknown: u32,
    /// The number of minions with only other updates.
    pub other_updates: u32,
    /// The number of minions on which nothing is pending.
    pub up_to_date: u32,
    /// The number of minions that may have packages or updates of which the masters do not know.
    pub without_current_data: u32,
    /// The number of minions that have reported, but do not know the age of their package index.
    pub undated: u32,
    /// The highest known age of a package index, in seconds. Null if none is known.
    pub age_seconds: Option<u64>,
}

/// The patch status of one minion, with its reasons.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MinionPatchStatus {
    /// The minion id.
    pub id: MinionId,
    /// The most urgent need of the minion.
    pub status: PatchStatus,
    /// The reason why the status is unknown, or why more updates may be pending.
    pub caveat: Option<String>,
    /// The time of the last usable report. Null if there has been none.
    pub reported: Option<LogicalTime>,
    /// The age of the host's package index, in seconds. Null if it is unknown.
    pub age_seconds: Option<u64>,
    /// The number of installed packages. Null if there has been no report.
    pub installed: Option<u32>,
    /// The number of pending updates. Null instead of a zero that current data does not confirm.
    pub updates: Option<u32>,
    /// The number of pending security updates. Null instead of a zero that is not certain.
    pub security_updates: Option<u32>,
    /// The release of the running kernel. It is empty if there has been no report.
    pub running_kernel: String,
    /// The reasons why the host needs a reboot.
    pub reboot_reasons: Vec<String>,
    /// The services that still use replaced libraries, if the host has `needrestart`.
    pub outdated_services: Vec<String>,
}

/// One page of the patch statuses of minions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PatchStatusPage {
    /// The minions, ordered by id.
    pub minions: Vec<MinionPatchStatus>,
    /// The counts of all minions that match the target, whatever their status.
    pub overview: PatchOverview,
    /// The value to pass as `after` to get the next page. Absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<MinionId>,
}

/// An installed package with its pending update.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PackageView {
    /// The installed version.
    #[serde(flatten)]
    pub installed: InstalledPackage,
    /// The pending update. Null if none is known.
    pub update: Option<PackageUpdate>,
    /// The most urgent need of the package.
    pub status: PackageStatus,
}

/// A package, with the minions on which it has the same version, update and status.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PackageGroup {
    /// The package.
    #[serde(flatten)]
    pub package: PackageView,
    /// The number of minions.
    pub count: u32,
    /// The age of the oldest package index of the minions, in seconds. Null if any is unknown.
    pub age_seconds: Option<u64>,
    /// The ids of the minions, sorted. Absent unless the query asks for them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub minions: Vec<MinionId>,
}

/// One page of the packages that a search has found.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PackageSearchPage {
    /// The packages, ordered by name.
    pub packages: Vec<PackageGroup>,
    /// The counts of all minions that were searched, whether or not they have such a package.
    pub overview: PatchOverview,
    /// The value to pass as `after` to get the next page. Absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

/// The packages of one minion.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MinionPackages {
    /// The minion's status, and the age of its data.
    pub minion: MinionPatchStatus,
    /// The packages, ordered by name. An update that replaces a package of another name or
    /// architecture has an entry with an empty version.
    pub packages: Vec<PackageView>,
}

/// One page of the changes to a minion's packages.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PackageHistoryPage {
    /// The minion's status, and the age of its data.
    pub minion: MinionPatchStatus,
    /// The changes, newest first.
    pub changes: Vec<PackageChange>,
    /// The value to pass as `before` to get the next page. Absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<u64>,
}

impl PatchStatus {
    /// All statuses, with the most urgent first.
    pub const ALL: [Self; 5] = [
        Self::SecurityUpdates,
        Self::RebootNeeded,
        Self::Unknown,
        Self::OtherUpdates,
        Self::UpToDate,
    ];

    /// Returns the name of the status, as the API spells it.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::SecurityUpdates => "security_updates",
            Self::RebootNeeded => "reboot_needed",
            Self::Unknown => "unknown",
            Self::OtherUpdates => "other_updates",
            Self::UpToDate => "up_to_date",
        }
    }

    /// Returns the words that follow a number of minions with this status.
    pub fn label(self) -> &'static str {
        match self {
            Self::SecurityUpdates => "with security updates",
            Self::RebootNeeded => "awaiting a reboot",
            Self::Unknown => "unknown",
            Self::OtherUpdates => "with other updates",
            Self::UpToDate => "up to date",
        }
    }

    /// Returns whether a host with this status may lack a security fix.
    pub fn needs_attention(self) -> bool {
        matches!(self, Self::SecurityUpdates | Self::RebootNeeded | Self::Unknown)
    }
}

impl From<&saltern_model::packages::PatchStatus> for PatchStatus {
    fn from(status: &saltern_model::packages::PatchStatus) -> Self {
        use saltern_model::packages::PatchStatus as WithReason;

        match status {
            WithReason::SecurityUpdates => Self::SecurityUpdates,
            WithReason::RebootNeeded => Self::RebootNeeded,
            WithReason::Unknown(_) => Self::Unknown,
            WithReason::OtherUpdates => Self::OtherUpdates,
            WithReason::UpToDate => Self::UpToDate,
        }
    }
}

impl PackageStatus {
    /// Returns the name of the status, as the API spells it.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::SecurityUpdate => "security_update",
            Self::RebootNeeded => "reboot_needed",
            Self::Unknown => "unknown",
            Self::OtherUpdate => "other_update",
            Self::NoUpdate => "no_update",
        }
    }
}

impl PatchOverview {
    /// Counts one more minion, which has `status`.
    pub fn add(&mut self, status: PatchStatus) {
        self.all += 1;
        *self.count_mut(status) += 1;
    }

    /// Returns the number of minions that have `status`.
    pub fn of(mut self, status: PatchStatus) -> u32 {
        *self.count_mut(status)
    }

    /// Returns a sentence about the age of the data.
    pub fn age_sentence(self) -> String {
        let known = format!("The data is up to {} old", age_text(self.age_seconds));
        match (self.age_seconds, self.undated) {
            (None, 0) => "No packages have been reported.".to_owned(),
            (None, _) => UNKNOWN_AGE.to_owned(),
            (Some(_), 0) => format!("{known}."),
            (Some(_), count) => {
                format!("{known}, and of unknown age on {}.", plural(count, "minion"))
            }
        }
    }

    /// Says how many minions have no current data. Returns `None` if all have.
    pub fn gap_text(self) -> Option<String> {
        let count = self.without_current_data;
        let verb = if count == 1 { "has" } else { "have" };
        let all = plural(self.all, "minion");
        (count > 0).then(|| format!("{count} of {all} {verb} no current data"))
    }

    fn count_mut(&mut self, status: PatchStatus) -> &mut u32 {
        match status {
            PatchStatus::SecurityUpdates => &mut self.security_updates,
            PatchStatus::RebootNeeded => &mut self.reboot_needed,
            PatchStatus::Unknown => &mut self.unknown,
            PatchStatus::OtherUpdates => &mut self.other_updates,
            PatchStatus::UpToDate => &mut self.up_to_date,
        }
    }
}

impl MinionPatchStatus {
    /// Describes the need for a reboot, and the services that need a restart.
    pub fn restarts(&self) -> Vec<String> {
        let lists = [("reboot", &self.reboot_reasons), ("restart", &self.outdated_services)];
        let lists = lists.into_iter().filter(|(_, items)| !items.is_empty());
        lists.map(|(action, items)| format!("needs a {action}: {}", items.join(", "))).collect()
    }

    /// Returns the caveat and the [restarts](Self::restarts) on one line, which may be empty.
    pub fn details(&self) -> String {
        self.caveat.iter().cloned().chain(self.restarts()).collect::<Vec<_>>().join("; ")
    }
}

impl PackageView {
    /// Returns whether the package had a security update when its host last reported.
    pub fn has_security_update(&self) -> bool {
        self.update.as_ref().is_some_and(|update| update.is_security == Some(true))
    }

    /// Describes the pending update and the hold. The text is empty if there is neither.
    pub fn update_text(&self) -> String {
        let update = self.update.as_ref().map(|update| match update.is_security {
            Some(true) => format!("security update to {}", new_version(update)),
            Some(false) => format!("update to {}", new_version(update)),
            None => format!("unclassified update to {}", new_version(update)),
        });
        let hold = self.installed.is_held.then(|| "on hold".to_owned());
        update.into_iter().chain(hold).collect::<Vec<_>>().join(", ")
    }

    /// Describes the pending update, and any reason to doubt that the installed version is all
    /// that the hosts need.
    pub fn status_text(&self) -> String {
        let remark = match self.status {
            PackageStatus::SecurityUpdate | PackageStatus::OtherUpdate => "",
            PackageStatus::RebootNeeded => "the host needs a reboot",
            PackageStatus::Unknown => "status unknown",
            PackageStatus::NoUpdate => "no update pending",
        };

        let mut parts = vec![self.update_text(), remark.to_owned()];
        parts.retain(|part| !part.is_empty());
        parts.join("; ")
    }
}

/// Returns the version of `update`, after the name of the successor if it has one.
fn new_version(update: &PackageUpdate) -> String {
    match &update.successor {
        Some(successor) => format!("{successor} {}", update.version),
        None => update.version.clone(),
    }
}

/// Formats an age in `seconds`, such as `2.5 h`. An unknown age is a question mark.
pub fn age_text(seconds: Option<u64>) -> String {
    seconds.map_or_else(|| "?".to_owned(), |seconds| human(Duration::from_secs(seconds.max(1))))
}

/// Describes `change` without the name of its package, as in `1.0 -> 1.1`.
pub fn change_text(change: &PackageChange) -> String {
    match (&change.old, &change.new) {
        (Some(old), Some(new)) => format!("{old} -> {new}"),
        (None, Some(new)) => format!("installed {new}"),
        (Some(old), None) => format!("removed {old}"),
        (None, None) => String::new(),
    }
}
