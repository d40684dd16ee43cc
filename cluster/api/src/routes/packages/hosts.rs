//! Applies the rule for a patch status to minions, and to their single packages.
//!
//! **Invariant.** A package has the status that its host would have without any other update. So a
//! version never looks fixed on a host that needs a reboot or has no current data.

use crate::routes::Api;
use roaring::RoaringBitmap;
use saltern_api_types::Presence;
use saltern_api_types::packages::{
    MinionPatchStatus, PackageGroup, PackageStatus, PackageView, PatchOverview, PatchStatus,
};
use saltern_model::access::ReadScope;
use saltern_model::packages::PatchStatus::Unknown;
use saltern_model::packages::{PackageSummary, Reporter, STALE_AFTER, UnknownReason, UpdateCounts};
use saltern_store::view::{PackageMatch, PackageSummaries};
use saltern_store::{StoreError, Tables};
use saltern_wire::packages::{HostDetails, InstalledPackage, InventoryProblem, PackageUpdate};
use saltern_wire::{LogicalTime, MinionId, Ordinal, cast};
use std::collections::BTreeMap;

/// The facts that decide the patch status of one minion.
pub(crate) struct Host {
    pub(crate) id: MinionId,
    pub(crate) ordinal: Ordinal,
    pub(crate) summary: PackageSummary,
    reporter: Reporter,
    now: LogicalTime,
}

/// The minions that a request selects.
pub(crate) struct Fleet {
    /// The minions, ordered by id.
    pub(crate) hosts: Vec<Host>,
}

impl Host {
    /// Combines the `summary` of a minion with its present connection.
    pub(crate) fn new(api: &Api, ordinal: Ordinal, id: MinionId, summary: PackageSummary) -> Self {
        let is_connected = api.presence.where_is(&id).presence == Presence::Connected;
        let reporter = reporter_of(api, ordinal, is_connected);
        Self { id, ordinal, summary, reporter, now: api.consensus.now() }
    }

    /// Returns the most urgent need of all the minion's packages.
    pub(crate) fn status(&self) -> PatchStatus {
        PatchStatus::from(&self.summary.status(self.reporter, self.now))
    }

    /// Returns whether the minion is connected, but has stopped finding out about updates or has
    /// failed at every attempt. A host that has never tried, as in shadow mode, is not stale.
    pub(crate) fn is_stale(&self) -> bool {
        use InventoryProblem::{Disabled, Failed, Invalid, OverQuota, Unsupported};

        let is_failing = match self.summary.problem {
            Some(Disabled | Unsupported) => return false,
            Some(Failed(_) | Invalid(_) | OverQuota) => true,
            None => self.summary.error.is_some(),
        };
        let is_old = self.summary.age(self.now).map(|age| age >= STALE_AFTER);
        self.reporter == Reporter::Online && is_old.unwrap_or(is_failing)
    }

    /// Returns the minion's status with its reasons.
    pub(super) fn view(&self, details: HostDetails) -> MinionPatchStatus {
        let caveat = self.why_unknown(&self.summary).or_else(|| self.why_not_current());

        // A zero is shown only if it is certain.
        let is_current = caveat.is_none();
        let all = self.summary.updates.filter(|counts| counts.total > 0 || is_current);
        let security =
            all.filter(|counts| counts.security > 0 || (is_current && counts.unclassified == 0));

        MinionPatchStatus {
            id: self.id.clone(),
            status: self.status(),
            caveat: caveat.map(|reason| reason.to_string()),
            reported: self.summary.reported,
            age_seconds: self.age_seconds(),
            installed: self.summary.reported.map(|_| self.summary.installed),
            updates: all.map(|counts| counts.total),
            security_updates: security.map(|counts| counts.security),
            running_kernel: details.running_kernel,
            reboot_reasons: details.reboot_reasons,
            outdated_services: details.outdated_services,
        }
    }

    /// Pairs the `installed` packages with their `updates`. No update is left out.
    pub(super) fn packages(
        &self,
        installed: Vec<InstalledPackage>,
        updates: &[PackageUpdate],
    ) -> Vec<PackageView> {
        let view = |installed, update: Option<&PackageUpdate>| PackageView {
            installed,
            update: update.cloned(),
            status: self.status_of_package(update),
        };
        let key = |update: &PackageUpdate| (update.name.clone(), update.architecture.clone());
        let updates: BTreeMap<_, _> = updates.iter().map(|update| (key(update), update)).collect();

        let mut unpaired = updates.clone();
        let mut packages = Vec::new();
        for package in installed {
            let key = (package.name.clone(), package.architecture.clone());
            unpaired.remove(&key);
            packages.push(view(package, updates.get(&key).copied()));
        }

        // Such an update replaces a package that has another architecture.
        for ((name, architecture), update) in unpaired {
            let absent = InstalledPackage { name, architecture, ..InstalledPackage::default() };
            packages.push(view(absent, Some(update)));
        }
        packages.sort_by(|one, other| one.installed.cmp(&other.installed));
        packages
    }

    fn status_of_package(&self, update: Option<&PackageUpdate>) -> PackageStatus {
        match PatchStatus::from(&self.summary_with_only(update).status(self.reporter, self.now)) {
            PatchStatus::SecurityUpdates => PackageStatus::SecurityUpdate,
            PatchStatus::RebootNeeded => PackageStatus::RebootNeeded,
            PatchStatus::Unknown => PackageStatus::Unknown,
            PatchStatus::OtherUpdates => PackageStatus::OtherUpdate,
            PatchStatus::UpToDate => PackageStatus::NoUpdate,
        }
    }

    /// Returns the reason why the minion would not be up to date even if nothing were pending.
    fn why_not_current(&self) -> Option<UnknownReason> {
        self.why_unknown(&PackageSummary { needs_reboot: false, ..self.summary_with_only(None) })
    }

    fn why_unknown(&self, summary: &PackageSummary) -> Option<UnknownReason> {
        let Unknown(reason) = summary.status(self.reporter, self.now) else { return None };
        Some(reason)
    }

    fn summary_with_only(&self, update: Option<&PackageUpdate>) -> PackageSummary {
        let counts = update.map_or_else(UpdateCounts::default, |update| UpdateCounts {
            total: 1,
            security: u32::from(update.is_security == Some(true)),
            unclassified: u32::from(update.is_security.is_none()),
        });
        PackageSummary { updates: self.summary.updates.and(Some(counts)), ..self.summary.clone() }
    }

    fn age_seconds(&self) -> Option<u64> {
        self.summary.age(self.now).map(|age| age.as_secs())
    }
}

impl Fleet {
    /// Combines the `minions` with their `summaries` and their present connections. Those without a
    /// summary have never reported.
    pub(crate) fn new(
        api: &Api,
        minions: Vec<(Ordinal, MinionId)>,
        mut summaries: PackageSummaries,
    ) -> Self {
        let connected = api.presence.ordinals();
        let now = api.consensus.now();

        let mut hosts = Vec::new();
        for (ordinal, id) in minions {
            let summary = summaries.remove(&ordinal).unwrap_or_default();
            let reporter = reporter_of(api, ordinal, connected.contains(ordinal.0));
            hosts.push(Host { id, ordinal, summary, reporter, now });
        }

        hosts.sort_unstable_by(|one, other| one.id.cmp(&other.id));
        Self { hosts }
    }

    /// Reads the patch status of the accepted minions in `scope`, narrowed to `targeted` if given.
    ///
    /// Fails if the tables cannot be read.
    pub(crate) fn read(
        api: &Api,
        scope: &ReadScope,
        targeted: Option<&RoaringBitmap>,
    ) -> Result<Self, StoreError> {
        let tables = api.consensus.tables();
        Ok(Self::new(api, select(tables, scope, targeted), tables.package_summaries()?))
    }

    /// Counts the minions by status.
    pub(crate) fn overview(&self) -> PatchOverview {
        let mut overview = PatchOverview::default();
        for host in &self.hosts {
            overview.add(host.status());
            overview.without_current_data += u32::from(host.why_not_current().is_some());
            overview.undated +=
                u32::from(host.summary.reported.is_some() && host.summary.refreshed.is_none());
            overview.age_seconds = overview.age_seconds.max(host.age_seconds());
        }
        overview
    }

    /// Splits the minions of each of `matches` by the status that its package has on them.
    pub(super) fn group(&self, matches: Vec<PackageMatch>, with_ids: bool) -> Vec<PackageGroup> {
        // An unknown time sorts first.
        let mut oldest_first: Vec<&Host> = self.hosts.iter().collect();
        oldest_first.sort_by_key(|host| host.summary.refreshed);

        // Of a package, only the kind of its update matters, so there are at most four splits.
        let mut splits = BTreeMap::new();
        let mut groups = Vec::new();
        for PackageMatch { package, update, minions } in matches {
            let kind = update.as_ref().map(|update| update.is_security);
            let split = splits.entry(kind).or_insert_with(|| self.split_by_status(update.as_ref()));

            for (&status, candidates) in &*split {
                let members = &minions & candidates;
                if members.is_empty() {
                    continue;
                }

                let oldest = oldest_first.iter().find(|host| members.contains(host.ordinal.0));
                groups.push(PackageGroup {
                    package: PackageView {
                        installed: package.clone(),
                        update: update.clone(),
                        status,
                    },
                    count: cast::saturating::<u32>(members.len()),
                    age_seconds: oldest.and_then(|host| host.age_seconds()),
                    minions: if with_ids { self.ids(&members) } else { Vec::new() },
                });
            }
        }
        groups
    }

    /// Groups the ordinals of the minions by the status of a package whose pending update is
    /// `update`. That status also depends on the host, which may be offline or need a reboot.
    fn split_by_status(
        &self,
        update: Option<&PackageUpdate>,
    ) -> BTreeMap<PackageStatus, RoaringBitmap> {
        let mut split = BTreeMap::<PackageStatus, RoaringBitmap>::new();
        for host in &self.hosts {
            split.entry(host.status_of_package(update)).or_default().insert(host.ordinal.0);
        }
        split
    }

    fn ids(&self, members: &RoaringBitmap) -> Vec<MinionId> {
        let hosts = self.hosts.iter().filter(|host| members.contains(host.ordinal.0));
        hosts.map(|host| host.id.clone()).collect()
    }
}

/// Returns the accepted minions in `scope`, narrowed to the ordinals in `targeted` if given.
pub(super) fn select(
    tables: &Tables,
    scope: &ReadScope,
    targeted: Option<&RoaringBitmap>,
) -> Vec<(Ordinal, MinionId)> {
    let mut minions = tables.accepted();
    minions.retain(|(ordinal, id)| {
        targeted.is_none_or(|targeted| targeted.contains(ordinal.0)) && scope.contains(id)
    });
    minions
}

fn reporter_of(api: &Api, ordinal: Ordinal, is_connected: bool) -> Reporter {
    if api.consensus.tables().is_stock(ordinal) {
        Reporter::Stock
    } else if is_connected {
        Reporter::Online
    } else {
        Reporter::Offline
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    fn at_second(second: u32) -> LogicalTime {
        LogicalTime::ZERO.plus(Duration::from_secs(second.into()))
    }

    /// Returns a host with one security update, whose data is `number` seconds old.
    fn host(number: u32, reporter: Reporter) -> Host {
        let summary = PackageSummary {
            reported: Some(at_second(10)),
            refreshed: Some(at_second(10 - number)),
            updates: Some(UpdateCounts { total: 1, security: 1, unclassified: 0 }),
            ..PackageSummary::default()
        };
        let id = format!("web-{number}").parse().expect("an id");
        let now = at_second(10);
        Host { id, ordinal: Ordinal(number), summary, reporter, now }
    }

    fn package(name: &str, version: &str) -> InstalledPackage {
        InstalledPackage { name: name.into(), version: version.into(), ..Default::default() }
    }

    #[test]
    fn a_fixed_version_is_up_to_date_only_with_current_data_and_after_the_reboot() {
        let mut hosts = [1, 2, 3, 4].map(|number| host(number, Reporter::Online));
        hosts[2].summary.needs_reboot = true;
        hosts[3].reporter = Reporter::Offline;
        let fixed = PackageMatch {
            package: package("kernel", "2"),
            update: None,
            minions: (1..=4).collect(),
        };

        let groups = Fleet { hosts: hosts.into() }.group(vec![fixed], true);

        let outline = |group: &PackageGroup| {
            let ids: Vec<&str> = group.minions.iter().map(MinionId::as_str).collect();
            format!("{} {:?}: {}", ids.join(" "), group.age_seconds, group.package.status_text())
        };
        let expected = [
            "web-3 Some(3): the host needs a reboot",
            "web-4 Some(4): status unknown",
            "web-1 web-2 Some(2): no update pending",
        ];
        assert_eq!(groups.iter().map(outline).collect::<Vec<_>>(), expected);
    }

    #[test]
    fn an_offline_host_keeps_its_updates_but_has_no_current_data() {
        let fleet = Fleet { hosts: vec![host(1, Reporter::Offline), host(2, Reporter::Online)] };

        let overview = fleet.overview();

        assert_eq!((overview.security_updates, overview.without_current_data), (2, 1));
        assert_eq!(overview.age_seconds, Some(2));
        assert_eq!(fleet.hosts[0].view(HostDetails::default()).details(), "the minion is offline");
    }

    #[test]
    fn a_new_report_does_not_make_an_index_of_unknown_age_look_new() {
        let mut fleet = Fleet { hosts: vec![host(1, Reporter::Online), host(2, Reporter::Online)] };
        fleet.hosts[0].summary.refreshed = None;

        assert_eq!(fleet.hosts[0].view(HostDetails::default()).age_seconds, None);
        let expected = "The data is up to 2 s old, and of unknown age on 1 minion.";
        assert_eq!(fleet.overview().age_sentence(), expected);
    }

    #[test]
    fn a_host_that_cannot_check_never_shows_zero_updates() {
        let mut host = host(1, Reporter::Online);
        host.summary.updates = Some(UpdateCounts::default());
        let counts = |host: &Host| {
            let view = host.view(HostDetails::default());
            (view.updates, view.security_updates)
        };
        assert_eq!(counts(&host), (Some(0), Some(0)));

        host.summary.error = Some("the signature has expired".into());

        assert_eq!(counts(&host), (None, None));

        host.summary.updates = Some(UpdateCounts { total: 2, ..UpdateCounts::default() });
        assert_eq!(counts(&host), (Some(2), None));
    }

    #[test]
    fn only_a_connected_host_with_old_or_failed_checks_is_stale() {
        let old = |reporter| Host { now: at_second(10).plus(STALE_AFTER), ..host(1, reporter) };
        let new = |error| Host {
            summary: PackageSummary { error, ..PackageSummary::default() },
            ..host(1, Reporter::Online)
        };

        assert!(old(Reporter::Online).is_stale());
        assert!(new(Some("unreachable".into())).is_stale());
        assert!(!old(Reporter::Offline).is_stale());
        assert!(!new(None).is_stale());
        assert!(!host(1, Reporter::Online).is_stale());
    }

    #[test]
    fn a_list_has_every_update_even_if_its_package_is_not_installed() {
        let update = |name: &str| PackageUpdate { name: name.into(), ..Default::default() };
        let installed = vec![package("kernel", "1"), package("kernel", "2"), package("zsh", "1")];

        let listed = host(1, Reporter::Online).packages(installed, &["kernel", "new"].map(update));

        let outline: Vec<_> =
            listed.iter().map(|one| (one.installed.name.as_str(), one.update.is_some())).collect();
        assert_eq!(outline, [("kernel", true), ("kernel", true), ("new", true), ("zsh", false)]);
    }
}
