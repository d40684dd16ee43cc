//! Compares a minion's report with the stored one, and builds the command that replaces it.
//!
//! **Invariant.** A call is compared only with its own minion's lists. A new list is hashed and
//! packed here, so a minion can neither plant a list for others nor learn which ones they have.

use super::history::{ChangeLine, differences, pack_changes};
use crate::command::{Command, MinionCommand};
use crate::error::StoreError;
use crate::packages::{CheckedReport, HashedList};
use crate::table::absent_if_bad;
use crate::table::overlay::Read;
use crate::table::packages::{self, HostRow, UsedList};
use crate::tables::Tables;
use saltern_model::packages::UpdateCounts;
use saltern_wire::limits::PACKAGE_REPORT_INTERVAL_MS_MIN;
use saltern_wire::packages::{
    HostDetails, InstalledPackage, InvalidReport, InventoryProblem, ListHash, ListItem, ListText,
    PackageCall, PackageUpdate, PackageVerdict, PackedList, SentList, SentReport,
};
use saltern_wire::{LogicalTime, Ordinal, cast};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The time by which a stored timestamp may lag before it alone is worth a write. It is under a
/// day, so that each daily refresh is stored, but not every refresh of a busy host.
const TIMESTAMP_LAG_MAX: Duration = Duration::from_secs(20 * 3600);

/// The time by which the stored time of a refresh may be too late, because of delays and clocks.
const TIMESTAMP_LEAD_MAX: Duration = Duration::from_secs(3600);

/// The stored report of one host.
pub struct StoredPackages {
    ordinal: Ordinal,
    pub(super) row: HostRow,
    pub(super) details: Option<HostDetails>,
    pub(super) installed: Option<PackedList>,
    pub(super) updates: Option<PackedList>,
}

impl Tables {
    /// Returns the stored report of the minion `ordinal`. A list with a bad row counts as absent,
    /// so that the minion sends it again.
    ///
    /// Fails if the tables cannot be read.
    pub fn stored_packages(&self, ordinal: Ordinal) -> Result<StoredPackages, StoreError> {
        self.read_checked(|live| {
            let read_list = |used| absent_if_bad(super::read_list(&live.kv, used));
            StoredPackages::read(&live.kv, ordinal, read_list)
        })
    }
}

impl StoredPackages {
    /// Returns the version of the report, or 0 if there is none.
    pub fn version(&self) -> u64 {
        self.row.version
    }

    /// Returns the time for which a replacement still has to wait at `now`, if it has to.
    pub fn pause(&self, now: LogicalTime) -> Option<Duration> {
        // A row from the future, as after a restore, must not lock its minion out.
        let distance = now.since(self.row.written).max(self.row.written.since(now));
        let interval = Duration::from_millis(PACKAGE_REPORT_INTERVAL_MS_MIN);
        interval.checked_sub(distance).filter(|_| self.version() > 0)
    }

    /// Compares `call` with the stored report at the time `now`. This inflates no list.
    pub fn verdict_on(&self, call: &PackageCall, now: LogicalTime) -> PackageVerdict {
        let is_stored = match &call.report {
            Ok(report) => {
                !call.has_lists()
                    && self.compare(report).is_ok_and(|checked| !self.is_changed_by(&checked, now))
            }
            Err(problem) => self.row.summary.problem == Some(problem.sanitized()),
        };
        let [installed, updates] = self.hashes();
        PackageVerdict { is_stored, version: self.version(), installed, updates }
    }

    /// Returns the command that replaces the stored report with `call`. For an invalid report, the
    /// command stores the reason. The work grows with the lists, so do it on a blocking thread.
    pub fn command_for(&self, call: &PackageCall) -> Command {
        let report = match &call.report {
            Ok(report) => self.compare(report).map(Box::new).map_err(InventoryProblem::Invalid),
            Err(problem) => Err(problem.clone()),
        };
        Command::Minion(MinionCommand::Packages {
            minion: self.ordinal,
            replaces: self.version(),
            report: report.map_err(|problem| problem.sanitized()),
        })
    }

    pub(super) fn read(
        read: &impl Read,
        ordinal: Ordinal,
        read_list: impl Fn(Option<UsedList>) -> Result<Option<PackedList>, StoreError>,
    ) -> Result<Self, StoreError> {
        let row = packages::host(read, ordinal)?;
        Ok(Self {
            ordinal,
            // Details that have outlived a bad summary must be sent again, to fill in the new one.
            details: packages::details(read, ordinal)?.filter(|_| row.summary.reported.is_some()),
            installed: read_list(row.installed)?,
            updates: read_list(row.updates)?,
            row,
        })
    }

    /// Returns the hashes of the installed packages and of the updates, if those lists are stored.
    fn hashes(&self) -> [Option<ListHash>; 2] {
        [(self.row.installed, &self.installed), (self.row.updates, &self.updates)]
            .map(|(used, list)| used.filter(|_| list.is_some()).map(|used| used.hash))
    }

    /// Returns the difference between `report` and the stored one. Fails if `report` is invalid.
    fn compare(&self, report: &SentReport) -> Result<CheckedReport, InvalidReport> {
        report.check_messages()?;
        let [installed_hash, _] = self.hashes();
        let has_same_details = self.details.as_ref() == Some(&report.details);
        let mut checked = CheckedReport {
            index_age_seconds: report.index_age_seconds,
            error: report.error.clone(),
            details: (!has_same_details).then(|| report.details.clone()),
            ..CheckedReport::default()
        };

        let mut changes = Vec::new();
        if let Some((list, new)) = new_list::<InstalledPackage>(&report.installed, installed_hash)?
        {
            if let Some(old) = readable_items(self.installed.as_ref()) {
                changes = differences(&old, &new);
            }
            checked.installed = Some((list, cast::saturating(new.len())));
        }

        self.compare_updates(report, &changes, &mut checked)?;
        checked.changes = pack_changes(changes);
        Ok(checked)
    }

    /// Puts the updates of `report` into `checked`. Fails if they are invalid.
    ///
    /// A package manager may drop the index of a repository that it cannot reach. So while a host
    /// reports an error, a stored update stays unless its package is among the `changes`.
    fn compare_updates(
        &self,
        report: &SentReport,
        changes: &[ChangeLine],
        checked: &mut CheckedReport,
    ) -> Result<(), InvalidReport> {
        let [_, stored_hash] = self.hashes();
        let has_error = report.error.is_some();

        // Without new lists, the result of the last merge still holds.
        let partial = self.row.partial_updates.filter(|_| stored_hash.is_some());
        let has_no_news = report.updates.is_none() || report.updates == partial.map(SentList::Hash);
        if has_error && has_no_news && changes.is_empty() {
            checked.lacks_updates = true;
            checked.partial_updates = partial;
            return Ok(());
        }

        let mut new = match &report.updates {
            Some(sent) => match new_list(sent, stored_hash)? {
                None => return Ok(()),
                new => new,
            },
            None if has_error => None,
            None => return Err(InvalidReport::Malformed),
        };
        checked.lacks_updates = new.is_none();

        if has_error && let Some(stored) = readable_items(self.updates.as_ref()) {
            let (sent, listed) = new.unzip();
            let sent_hash = sent.map(|sent| sent.hash);
            let merged = ListText::of(&merge_updates(listed.unwrap_or_default(), stored, changes))?;

            checked.lacks_updates = sent_hash != Some(merged.hash());
            checked.partial_updates = sent_hash.filter(|_| checked.lacks_updates);
            new = new_list(&SentList::Text(merged), stored_hash)?;
        }
        checked.updates = new.map(|(list, updates)| (list, count_updates(&updates)));
        Ok(())
    }

    /// Returns whether `checked`, which has no new list, is worth a write at the time `now`.
    fn is_changed_by(&self, checked: &CheckedReport, now: LogicalTime) -> bool {
        let summary = &self.row.summary;
        let differ = |stored: Option<LogicalTime>, real: Option<LogicalTime>| match stored.zip(real)
        {
            Some((stored, real)) => {
                real.since(stored) > TIMESTAMP_LAG_MAX || stored.since(real) > TIMESTAMP_LEAD_MAX
            }
            None => stored != real,
        };

        checked.details.is_some()
            || checked.error != summary.error
            || summary.problem.is_some()
            || differ(summary.reported, Some(now))
            || (!checked.lacks_updates && differ(summary.refreshed, checked.refreshed(now)))
    }
}

/// Returns the list `sent` with its items, or `None` if it has the `stored` hash.
///
/// Fails if the list is invalid, or if it is only the hash of another list.
fn new_list<T: ListItem>(
    sent: &SentList,
    stored: Option<ListHash>,
) -> Result<Option<(HashedList, Vec<T>)>, InvalidReport> {
    let text = match sent {
        SentList::Hash(hash) if stored == Some(*hash) => return Ok(None),
        SentList::Hash(_) => return Err(InvalidReport::Malformed),
        SentList::Text(text) => text,
        SentList::Packed(packed) => &packed.decode_opaque()?,
    };

    // Writing the items again checks their fields, and that the text is the canonical one.
    let items = text.items()?;
    if ListText::of(&items)? != *text {
        return Err(InvalidReport::Malformed);
    }

    let hash = text.hash();
    if stored == Some(hash) {
        return Ok(None);
    }
    Ok(Some((HashedList { hash, packed: text.pack()? }, items)))
}

fn readable_items<T: ListItem>(list: Option<&PackedList>) -> Option<Vec<T>> {
    list?.decode_opaque().ok()?.items().ok()
}

/// Adds the `stored` updates of the packages without `changes` to those that a host has `listed`.
/// An ordinary update does not take the place of a security update.
fn merge_updates(
    listed: Vec<PackageUpdate>,
    mut stored: Vec<PackageUpdate>,
    changes: &[ChangeLine],
) -> Vec<PackageUpdate> {
    let changed: BTreeSet<_> = changes.iter().map(ChangeLine::package).collect();
    stored.retain(|update| !changed.contains(&(&update.name, &update.architecture)));

    let mut merged: BTreeMap<(String, String), PackageUpdate> = BTreeMap::new();
    for update in stored.into_iter().chain(listed) {
        let key = (update.name.clone(), update.architecture.clone());
        let had_security = merged.get(&key).is_some_and(|known| known.is_security == Some(true));
        if !had_security || update.is_security == Some(true) {
            merged.insert(key, update);
        }
    }
    merged.into_values().collect()
}

fn count_updates(updates: &[PackageUpdate]) -> UpdateCounts {
    let count = |class: Option<bool>| {
        cast::saturating(updates.iter().filter(|update| update.is_security == class).count())
    };
    UpdateCounts {
        total: cast::saturating(updates.len()),
        security: count(Some(true)),
        unclassified: count(None),
    }
}
