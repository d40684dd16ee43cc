//! Computes the difference between two lists of installed packages, and reads a host's history of
//! such differences.

use crate::error::StoreError;
use crate::table::packages;
use crate::tables::Tables;
use saltern_model::packages::{HISTORY_CHANGES_MAX, PackageChange};
use saltern_wire::packages::{InstalledPackage, ListItem, ListText, PackedList};
use saltern_wire::{LogicalTime, Ordinal, cast};
use std::collections::{BTreeMap, BTreeSet};

/// One page of a host's history.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PackageHistory {
    /// The changes, newest first. Those of one report are sorted by name.
    pub changes: Vec<PackageChange>,
    /// The value of `before` for the next page, or `None` on the last one.
    pub next: Option<u64>,
}

/// A stored change: the name, the architecture, and the old and new version, which may be empty.
pub(super) struct ChangeLine([String; 4]);

impl ChangeLine {
    /// Returns the name and the architecture.
    pub(super) fn package(&self) -> (&str, &str) {
        (&self.0[0], &self.0[1])
    }
}

impl ListItem for ChangeLine {
    fn fields(&self) -> Vec<&str> {
        self.0.iter().map(String::as_str).collect()
    }

    fn from_fields(fields: &[&str]) -> Option<Self> {
        <[&str; 4]>::try_from(fields).ok().map(|fields| Self(fields.map(String::from)))
    }
}

impl Tables {
    /// Returns up to `limit` changes to the packages of the minion `ordinal`, that were reported at
    /// or after `since`. `before` continues an earlier page.
    ///
    /// Fails if the tables cannot be read.
    pub fn package_history(
        &self,
        ordinal: Ordinal,
        since: Option<LogicalTime>,
        before: Option<u64>,
        limit: usize,
    ) -> Result<PackageHistory, StoreError> {
        let end = before.unwrap_or(u64::MAX);
        let keys = self.read_checked(|live| packages::changes_before(&live.kv, ordinal, end))?;

        let mut changes = Vec::new();
        for key in keys.into_iter().filter(|key| since.is_none_or(|since| key.time >= since)) {
            let packed = self.read_checked(|live| packages::changes(&live.kv, key))?;
            let lines: Vec<ChangeLine> = super::items_of(packed.as_ref())?;

            // The first line of a report has its highest number, so that pages count down.
            let numbers = (key.number..key.number + lines.len() as u64).rev();
            for (number, line) in numbers.zip(lines).filter(|(number, _)| *number < end) {
                if changes.len() >= limit {
                    return Ok(PackageHistory { changes, next: Some(number + 1) });
                }
                let ChangeLine([name, architecture, old, new]) = line;
                let [old, new] = [old, new].map(|version| (!version.is_empty()).then_some(version));
                changes.push(PackageChange { time: key.time, name, architecture, old, new });
            }
        }
        Ok(PackageHistory { changes, next: None })
    }
}

/// Returns the packed `lines` and their number, or `None` if there are none. Lines that do not fit
/// into a history are left out.
pub(super) fn pack_changes(mut lines: Vec<ChangeLine>) -> Option<(PackedList, u32)> {
    lines.truncate(HISTORY_CHANGES_MAX);
    while !lines.is_empty() {
        if let Ok(packed) = ListText::of(&lines).and_then(|text| text.pack()) {
            return Some((packed, cast::saturating(lines.len())));
        }
        lines.truncate(lines.len() / 2);
    }
    None
}

/// Returns the changes from `old` to `new`.
pub(super) fn differences(old: &[InstalledPackage], new: &[InstalledPackage]) -> Vec<ChangeLine> {
    let mut versions: BTreeMap<(&str, &str), [BTreeSet<&str>; 2]> = BTreeMap::new();
    for (side, list) in [old, new].into_iter().enumerate() {
        for package in list {
            let sides = versions.entry((&package.name, &package.architecture)).or_default();
            sides[side].insert(&package.version);
        }
    }

    let mut lines = Vec::new();
    for ((name, architecture), [old, new]) in versions {
        let line =
            |old: &str, new: &str| ChangeLine([name, architecture, old, new].map(String::from));
        let removed = old.difference(&new);
        let added = new.difference(&old);

        // Where several versions are installed, as of a kernel, none takes the place of another.
        if old.len() == 1 && new.len() == 1 {
            lines.extend(removed.zip(added).map(|(old, new)| line(old, new)));
        } else {
            lines.extend(removed.map(|old| line(old, "")));
            lines.extend(added.map(|new| line("", new)));
        }
    }
    lines
}
