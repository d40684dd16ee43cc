//! Reads the inventory of packages (ADR 149).
//!
//! This module reads one host, `history` its changes, and `search` the whole fleet. `report` turns
//! a minion's call into a verdict or a command.
//!
//! Lists are inflated only after the tables have been unlocked.

mod history;
mod report;
mod search;

pub use history::PackageHistory;
pub use report::StoredPackages;
pub use search::{PackageMatch, PackageMatches, PackageSearch, PackageSearchError};

use crate::error::StoreError;
use crate::kv::Table;
use crate::table;
use crate::table::overlay::Read;
use crate::table::packages::{self, UsedList};
use crate::tables::Tables;
use saltern_model::packages::PackageSummary;
use saltern_wire::Ordinal;
use saltern_wire::packages::{
    HostDetails, InstalledPackage, InvalidReport, ListItem, ListText, PackageUpdate, PackedList,
};
use std::collections::BTreeMap;

/// The summary of the last package report of each host. Hosts that have never reported are absent.
pub type PackageSummaries = BTreeMap<Ordinal, PackageSummary>;

/// The last usable report of one host. It is empty if there has been none.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HostPackages {
    /// The counts and times, from which the host's status follows.
    pub summary: PackageSummary,
    /// The installed packages, sorted.
    pub installed: Vec<InstalledPackage>,
    /// The updates that the host last listed, sorted.
    pub updates: Vec<PackageUpdate>,
    /// The running kernel, the reasons for a reboot and the outdated services.
    pub details: HostDetails,
}

impl Tables {
    /// Returns the summary of the packages of the minion `ordinal`, without reading a list.
    ///
    /// Fails if the tables cannot be read.
    pub fn package_summary(&self, ordinal: Ordinal) -> Result<PackageSummary, StoreError> {
        self.read_checked(|live| Ok(packages::host(&live.kv, ordinal)?.summary))
    }

    /// Returns the package summaries of all hosts, from one scan of the table.
    ///
    /// Fails if the tables cannot be read.
    pub fn package_summaries(&self) -> Result<PackageSummaries, StoreError> {
        let rows = self.read_checked(|live| packages::hosts(&live.kv))?;
        Ok(rows.map(|(ordinal, row)| (ordinal, row.summary)).collect())
    }

    /// Returns the details of the report of the minion `ordinal`, without reading a list.
    ///
    /// Fails if the tables cannot be read.
    pub fn package_details(&self, ordinal: Ordinal) -> Result<HostDetails, StoreError> {
        self.read_checked(|live| Ok(packages::details(&live.kv, ordinal)?.unwrap_or_default()))
    }

    /// Returns the packages of the minion `ordinal`.
    ///
    /// Fails if the tables cannot be read.
    pub fn host_packages(&self, ordinal: Ordinal) -> Result<HostPackages, StoreError> {
        let stored = self.read_checked(|live| {
            StoredPackages::read(&live.kv, ordinal, |used| read_list(&live.kv, used))
        })?;
        Ok(HostPackages {
            installed: items_of(stored.installed.as_ref())?,
            updates: items_of(stored.updates.as_ref())?,
            summary: stored.row.summary,
            details: stored.details.unwrap_or_default(),
        })
    }
}

fn read_list(read: &impl Read, used: Option<UsedList>) -> Result<Option<PackedList>, StoreError> {
    used.map_or(Ok(None), |used| packages::list(read, used.hash))
}

/// Inflates a stored list. The text is empty if there is no list.
fn text_of(list: Option<&PackedList>) -> Result<ListText, StoreError> {
    let text = list.map(PackedList::decode_opaque).transpose();
    Ok(text.map_err(|error| unreadable(&error))?.unwrap_or_default())
}

fn items_of<T: ListItem>(list: Option<&PackedList>) -> Result<Vec<T>, StoreError> {
    text_of(list)?.items().map_err(|error| unreadable(&error))
}

fn unreadable(error: &InvalidReport) -> StoreError {
    table::bad_row(Table::Facts, &[], format!("its packages cannot be read, because {error}"))
}
