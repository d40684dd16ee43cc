//! The lists of packages as CSV. Each function fails only as [`spreadsheet::encode`] does.
//!
//! A file has no room for a summary, so each row has the age of its data. An unknown value is an
//! empty cell.

use super::{
    MinionPackages, MinionPatchStatus, PackageGroup, PackageHistoryPage, PackageView, new_version,
};
use crate::spreadsheet;
use std::{io, iter};

/// The columns of a package, which follow its minion or its number of minions.
const PACKAGE_COLUMNS: [&str; 10] = [
    "name",
    "architecture",
    "version",
    "source",
    "source_version",
    "is_held",
    "update",
    "is_security",
    "status",
    "age_seconds",
];

/// Returns one row for each of `groups`.
pub fn of_groups(groups: &[PackageGroup]) -> io::Result<Vec<u8>> {
    let rows =
        groups.iter().map(|group| package_row(&group.count, &group.package, group.age_seconds));
    spreadsheet::encode(iter::once("count").chain(PACKAGE_COLUMNS), rows)
}

/// Returns one row for each minion in each of `groups`, with the age of the group's oldest data.
pub fn of_group_members(groups: &[PackageGroup]) -> io::Result<Vec<u8>> {
    let rows = groups.iter().flat_map(|group| {
        group.minions.iter().map(|id| package_row(id, &group.package, group.age_seconds))
    });
    spreadsheet::encode(iter::once("minion").chain(PACKAGE_COLUMNS), rows)
}

/// Returns one row for each package of a minion.
pub fn of_packages(MinionPackages { minion, packages }: &MinionPackages) -> io::Result<Vec<u8>> {
    let rows = packages.iter().map(|package| package_row(&minion.id, package, minion.age_seconds));
    spreadsheet::encode(iter::once("minion").chain(PACKAGE_COLUMNS), rows)
}

/// Returns one row for each of `minions`.
pub fn of_statuses(minions: &[MinionPatchStatus]) -> io::Result<Vec<u8>> {
    let headings = [
        "minion",
        "status",
        "installed",
        "updates",
        "security_updates",
        "running_kernel",
        "reboot_reasons",
        "outdated_services",
        "caveat",
        "reported",
        "age_seconds",
    ];
    let rows = minions.iter().map(|minion| {
        [
            minion.id.to_string(),
            minion.status.as_str().to_owned(),
            optional(minion.installed),
            optional(minion.updates),
            optional(minion.security_updates),
            minion.running_kernel.clone(),
            minion.reboot_reasons.join("; "),
            minion.outdated_services.join(" "),
            optional(minion.caveat.as_ref()),
            optional(minion.reported),
            optional(minion.age_seconds),
        ]
    });
    spreadsheet::encode(headings, rows)
}

/// Returns one row for each change in `page`.
pub fn of_history(page: &PackageHistoryPage) -> io::Result<Vec<u8>> {
    let rows = page.changes.iter().map(|change| {
        [
            page.minion.id.to_string(),
            change.time.to_string(),
            change.name.clone(),
            change.architecture.clone(),
            optional(change.old.as_ref()),
            optional(change.new.as_ref()),
        ]
    });
    spreadsheet::encode(["minion", "reported", "name", "architecture", "old", "new"], rows)
}

fn package_row(
    first_cell: &impl ToString,
    PackageView { installed, update, status }: &PackageView,
    age_seconds: Option<u64>,
) -> [String; 1 + PACKAGE_COLUMNS.len()] {
    [
        first_cell.to_string(),
        installed.name.clone(),
        installed.architecture.clone(),
        installed.version.clone(),
        installed.source.clone(),
        installed.source_version.clone(),
        installed.is_held.to_string(),
        optional(update.as_ref().map(new_version)),
        optional(update.as_ref().and_then(|update| update.is_security)),
        status.as_str().to_owned(),
        optional(age_seconds),
    ]
}

fn optional(value: Option<impl ToString>) -> String {
    value.map(|value| value.to_string()).unwrap_or_default()
}
