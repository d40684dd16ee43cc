//! Searches the packages of many hosts, with the help of [`crate::package_catalog`].
//!
//! A search does not block applying, so it may see different hosts at different log indexes.

use super::{PackageSummaries, StoredPackages, read_list, text_of};
use crate::error::StoreError;
use crate::package_catalog::{HashesByMinion, PackageCatalog};
use crate::table::{absent_if_bad, packages};
use crate::tables::Tables;
use roaring::RoaringBitmap;
use saltern_model::packages::PackageSummary;
use saltern_wire::Ordinal;
use saltern_wire::packages::{InstalledPackage, ListItem, PackageUpdate};
use saltern_wire::target::{Budget, Glob, OverBudget};
use std::collections::BTreeMap;

/// The position of the source package's name among the fields of an installed package.
const SOURCE_FIELD: usize = 3;

/// The number of bytes of a list outside the catalog that cost one step of a search's budget.
const UNLISTED_BYTES_PER_STEP: usize = 16;

/// A request for one page of the packages that some minions have.
#[derive(Debug, Clone, Copy)]
pub struct PackageSearch<'a> {
    /// The glob that the name of a package, or that of its source, must match.
    pub pattern: &'a Glob,
    /// The ordinals of the minions to search.
    pub minions: &'a RoaringBitmap,
    /// The value of `next` in the previous page.
    pub after: Option<&'a str>,
    /// The maximum number of distinct packages.
    pub limit: usize,
}

/// The minions that have the same version of a package, and the same update for it.
#[derive(Debug, Clone, PartialEq)]
pub struct PackageMatch {
    /// The installed package.
    pub package: InstalledPackage,
    /// The pending update, if there is one.
    pub update: Option<PackageUpdate>,
    /// The ordinals of the minions.
    pub minions: RoaringBitmap,
}

/// One page of the result of a search.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct PackageMatches {
    /// The matches, sorted by name, architecture and the text of the version.
    pub matches: Vec<PackageMatch>,
    /// The value of `after` for the next page, or `None` on the last one.
    pub next: Option<String>,
    /// The summaries of all hosts, including those that were not searched. A host's summary and its
    /// matches come from the same report, so a new kernel never appears without its pending reboot.
    pub summaries: PackageSummaries,
}

/// The reason why a search for packages has failed.
#[derive(Debug, thiserror::Error)]
pub enum PackageSearchError {
    /// The tables cannot be read.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The search is too expensive.
    #[error("the search needs {0}; use a simpler pattern, or search fewer minions")]
    Budget(#[from] OverBudget),
}

/// The minions that were found so far, by the line of their package and then by their update.
type Found = BTreeMap<String, BTreeMap<Option<PackageUpdate>, RoaringBitmap>>;

impl Tables {
    /// Returns one page of the packages that match `search`. Call it on a blocking thread.
    ///
    /// Fails if matching exceeds `budget`, or if the tables cannot be read.
    pub fn search_packages(
        &self,
        search: &PackageSearch<'_>,
        budget: &mut Budget,
    ) -> Result<PackageMatches, PackageSearchError> {
        let mut found = Found::new();

        let mut catalog = self.package_catalog.lock();
        let mut summaries = self.update_catalog(&mut catalog)?;
        let unlisted = (&catalog.installed.unlisted | &catalog.updates.unlisted) & search.minions;
        let minions = &(search.minions - &unlisted);
        find(&catalog, &PackageSearch { minions, ..*search }, budget, &mut found)?;
        drop(catalog);

        for ordinal in unlisted.into_iter().map(Ordinal) {
            let (catalog, summary) = self.catalog_of(ordinal, budget)?;
            summaries.insert(ordinal, summary);
            find(&catalog, search, budget, &mut found)?;
        }
        Ok(into_page(found, search.limit, summaries))
    }

    /// Reads the lists that have changed into the catalog of packages. Each search begins with
    /// this, so calling it in the background only makes the next search faster.
    ///
    /// Fails if the tables cannot be read.
    pub fn update_package_catalog(&self) -> Result<(), StoreError> {
        self.update_catalog(&mut self.package_catalog.lock()).map(drop)
    }

    /// Returns whether any host has reported its packages. Fails if the tables cannot be read.
    pub fn has_packages(&self) -> Result<bool, StoreError> {
        self.read_checked(|live| packages::has_hosts(&live.kv))
    }

    /// For tests: empties the catalog of packages, and limits each of its indexes to `bytes_max`.
    #[doc(hidden)]
    pub fn limit_package_catalog(&self, bytes_max: usize) {
        *self.package_catalog.lock() = PackageCatalog::with_limit(bytes_max);
    }

    /// Reads the lists that have changed into `catalog`. Returns the summary of each host, from the
    /// same report as its lists.
    fn update_catalog(&self, catalog: &mut PackageCatalog) -> Result<PackageSummaries, StoreError> {
        let mut installed = HashesByMinion::new();
        let mut updates = HashesByMinion::new();
        let mut summaries = PackageSummaries::new();
        for (ordinal, row) in self.read_checked(|live| packages::hosts(&live.kv))? {
            installed.extend(row.installed.map(|list| (ordinal.0, list.hash)));
            updates.extend(row.updates.map(|list| (ordinal.0, list.hash)));
            summaries.insert(ordinal, row.summary);
        }

        // A bad list stays out of the catalog, so it fails only the searches of its hosts.
        let load = |hash| {
            let list = absent_if_bad(self.read_checked(|live| packages::list(&live.kv, hash)))?;
            Ok(list.and_then(|list| list.decode_opaque().ok()))
        };
        catalog.installed.update(&installed, load)?;
        catalog.updates.update(&updates, load)?;
        Ok(summaries)
    }

    /// Builds a catalog of the minion `ordinal` alone, and charges `budget` for that. Also returns
    /// the summary of the same report.
    fn catalog_of(
        &self,
        ordinal: Ordinal,
        budget: &mut Budget,
    ) -> Result<(PackageCatalog, PackageSummary), PackageSearchError> {
        let stored = self.read_checked(|live| {
            StoredPackages::read(&live.kv, ordinal, |used| read_list(&live.kv, used))
        })?;
        let installed = text_of(stored.installed.as_ref())?;
        let updates = text_of(stored.updates.as_ref())?;
        let bytes = installed.as_str().len() + updates.as_str().len();
        budget.spend((bytes / UNLISTED_BYTES_PER_STEP) as u64)?;

        let minions = RoaringBitmap::from([ordinal.0]);
        let mut catalog = PackageCatalog::default();
        catalog.installed.add(&installed, &minions);
        catalog.updates.add(&updates, &minions);
        Ok((catalog, stored.row.summary))
    }
}

/// Adds the matches in `catalog` to `found`, which keeps one package more than fits into the page.
fn find(
    catalog: &PackageCatalog,
    search: &PackageSearch<'_>,
    budget: &mut Budget,
    found: &mut Found,
) -> Result<(), OverBudget> {
    for (line, listed) in catalog.installed.after(search.after.unwrap_or_default()) {
        let is_full = found.len() > search.limit;
        if is_full && found.last_key_value().is_some_and(|(last, _)| last.as_str() < line) {
            break;
        }
        if listed.is_disjoint(search.minions) || !has_name(line, search.pattern, budget)? {
            continue;
        }

        if is_full && !found.contains_key(line) {
            found.pop_last();
        }
        let by_update = found.entry(line.to_owned()).or_default();

        // The line of an update begins with the same name and architecture.
        let prefix: String = line.split_inclusive(' ').take(2).collect();
        let mut remaining = listed & search.minions;
        for (update, pending) in catalog.updates.after(&prefix) {
            if !update.starts_with(&prefix) || remaining.is_empty() {
                break;
            }
            budget.spend(1)?;
            if !remaining.is_disjoint(pending) {
                let minions = by_update.entry(PackageUpdate::from_line(update)).or_default();
                *minions |= &remaining & pending;
                remaining -= pending;
            }
        }
        if !remaining.is_empty() {
            *by_update.entry(None).or_default() |= remaining;
        }
    }
    Ok(())
}

/// Returns whether `pattern` matches the name or the source of the installed package in `line`.
fn has_name(line: &str, pattern: &Glob, budget: &mut Budget) -> Result<bool, OverBudget> {
    let [name, source] = [0, SOURCE_FIELD].map(|at| line.split(' ').nth(at).unwrap_or_default());
    Ok(pattern.matches_within(name, budget)? || pattern.matches_within(source, budget)?)
}

fn into_page(mut found: Found, limit: usize, summaries: PackageSummaries) -> PackageMatches {
    let mut page = PackageMatches { summaries, ..PackageMatches::default() };
    if found.len() > limit {
        found.pop_last();
        page.next = found.keys().next_back().cloned();
    }

    for (line, by_update) in found {
        let Some(package) = InstalledPackage::from_line(&line) else { continue };
        for (update, minions) in by_update {
            page.matches.push(PackageMatch { package: package.clone(), update, minions });
        }
    }
    page
}
