//! A host's report of its installed packages, its pending updates and its need for a reboot.
//!
//! The minion writes the report, so a reader must not trust its content. It describes only that
//! minion, and never decides what a host installs (ADR 149).

mod call;
mod list;

pub use call::{
    HostDetails, InventoryProblem, PackageCall, PackageVerdict, PreparedReport, SentList,
    SentReport,
};
pub use list::{InvalidReport, ListHash, ListItem, ListText, PackedList};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The function that returns the [`PackageReport`] of a host.
pub const INVENTORY: &str = "pkg.inventory";

/// The packages of one host.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PackageReport {
    /// The installed packages, sorted. Each installed version of a package has its own entry.
    pub installed: Vec<InstalledPackage>,
    /// The pending updates, sorted, or `None` if the package manager could not list them.
    pub updates: Option<Vec<PackageUpdate>>,
    /// The time since the indexes of all repositories were last refreshed without an error, in
    /// seconds. `None` if that is unknown, or if the host has no repository.
    pub index_age_seconds: Option<u64>,
    /// The reason why the last refresh failed, or why the updates could not be listed.
    pub error: Option<String>,
    /// The release of the running kernel, as `uname -r` prints it.
    pub running_kernel: String,
    /// The reasons why the host needs a reboot. The list is empty if it needs none.
    pub reboot_reasons: Vec<String>,
    /// The services that still use replaced libraries, if `needrestart` is installed.
    pub outdated_services: Vec<String>,
}

/// One installed version of a package.
#[derive(
    Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
pub struct InstalledPackage {
    /// The name, without an architecture.
    pub name: String,
    /// The architecture as the package manager names it, such as `amd64` or `noarch`.
    pub architecture: String,
    /// The version, as `[epoch:]version[-release]`.
    pub version: String,
    /// The name of the source package, by which advisories refer to the package.
    pub source: String,
    /// The version of the source package.
    pub source_version: String,
    /// Whether the package is on hold.
    pub is_held: bool,
}

/// A newer version of an installed package. A package on hold has its update too.
#[derive(
    Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
pub struct PackageUpdate {
    /// The name of the installed package.
    pub name: String,
    /// The architecture of the installed package.
    pub architecture: String,
    /// The newest version that the host's repositories and pins allow. With apt, a security update
    /// that a pin outranks is listed too, unless its priority is negative.
    pub version: String,
    /// Whether this version or an older one that it includes is a security update. Null if the
    /// package manager cannot tell.
    pub is_security: Option<bool>,
    /// The package that obsoletes the installed one, as `pkg.list_pkgs` would name it. `version` is
    /// then a version of that package. Null if the update keeps the name.
    pub successor: Option<String>,
}
