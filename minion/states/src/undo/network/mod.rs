//! Saves and restores the kernel's network configuration. This repairs what the journal cannot
//! see, such as a route that a command or a package's script has deleted.
//!
//! For each part, a pure function compares the saved listing with the current one, and returns the
//! steps that remove the difference. Steps have side effects: an interface that goes down loses
//! its routes, and a primary address takes the secondary ones with it. A restore therefore works
//! from the interfaces upwards, and lists each part just before it decides.
//!
//! **Caveats.** Interfaces are neither created nor deleted. A change that another program has made
//! in the meantime usually looks like one of the run, and is discarded too.

mod interfaces;
mod ipsec;
mod ipsets;
mod iptables;
pub(super) mod managers;
mod nftables;
mod routes;
mod step;
mod sysctl;
#[cfg(test)]
mod tests;

use super::prober::StepOutcome;
use interfaces::{Interface, Interfaces};
use saltern_modules::{Host, HostMut};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use step::{Listing, Step, list, perform};

const LIST_NEIGHBOURS: &str = "ip neighbour show nud permanent";
const LIST_QDISCS: &str = "tc qdisc show";

/// The network configuration at one moment. The default value restores nothing.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct SavedNetwork(Option<Snapshot>);

impl SavedNetwork {
    /// Reads the configuration. A part that cannot be read is reported by [`Self::restore`].
    pub(super) fn read(host: &Host) -> Self {
        Self(Some(Snapshot {
            unix_seconds: unix_seconds(host),
            interfaces: interfaces::read(host),
            sysctls: sysctl::read(host),
            routes: routes::FAMILIES.map(|family| family.list_routes(host)),
            rules: routes::FAMILIES.map(|family| family.list_rules(host)),
            neighbours: list(host, LIST_NEIGHBOURS),
            qdiscs: list(host, LIST_QDISCS),
            ipsec: ipsec::read(host),
            ipsets: ipsets::read(host),
            manager_times: managers::change_times(host),
            profiles: managers::active_profiles(host),
            nftables: nftables::read(host),
            is_nftables_unknown: nftables::is_unknown(host),
            iptables: iptables::VARIANTS.map(|variant| variant.read(host)),
        }))
    }

    /// Makes the programs that manage the network read their files again, if those have been
    /// changed and restored since [`Self::read`].
    pub(super) fn reload_managers(&self, host: &HostMut) -> Vec<StepOutcome> {
        let Some(saved) = &self.0 else { return Vec::new() };
        perform(host, managers::reload(host, &saved.manager_times, &saved.profiles))
    }

    /// Restores whatever differs from the saved configuration, and returns what it has done and
    /// what stays. It continues after a failed step, and can be repeated.
    pub(super) fn restore(&self, host: &HostMut) -> Vec<StepOutcome> {
        let Some(saved) = &self.0 else { return Vec::new() };

        let mut outcomes = saved.restore_interfaces(host, interfaces::restore_names);
        outcomes.extend(saved.restore_interfaces(host, interfaces::restore_masters));
        outcomes.extend(saved.restore_interfaces(host, interfaces::restore_links));

        // A new MTU resets some of these values, and `disable_ipv6` forbids addresses.
        outcomes.extend(sysctl::restore(host, &saved.sysctls));

        let age_seconds = unix_seconds(host).saturating_sub(saved.unix_seconds);
        let has_failover = interfaces::has_failover(host);
        outcomes.extend(
            saved.restore_interfaces(host, |links| {
                interfaces::remove_addresses(links, has_failover)
            }),
        );
        outcomes.extend(saved.restore_interfaces(host, |links| {
            interfaces::add_addresses(links, age_seconds, has_failover)
        }));

        match (&saved.interfaces, &interfaces::read(host)) {
            (Ok(before), Ok(current)) => {
                outcomes.extend(saved.restore_routing(host, Interfaces { saved: before, current }));
            }
            (Err(reason), _) | (_, Err(reason)) => {
                outcomes.push(Err(format!("the addresses and routes, because {reason}")));
            }
        }

        let listed = ipsec::read(host);
        outcomes.extend(restore_part(host, "IPsec", &saved.ipsec, &listed, ipsec::restore));

        // The rules of iptables cannot be loaded without their sets.
        let listed = ipsets::read(host);
        outcomes.extend(restore_part(host, "the IP sets", &saved.ipsets, &listed, ipsets::restore));
        outcomes.extend(saved.restore_firewall(host));
        outcomes
    }
}

#[derive(Serialize, Deserialize)]
struct Snapshot {
    unix_seconds: u64,
    interfaces: Listing<Vec<Interface>>,
    sysctls: BTreeMap<String, String>,
    /// One listing for each of [`routes::FAMILIES`].
    routes: [Listing; 2],
    /// One listing for each of [`routes::FAMILIES`].
    rules: [Listing; 2],
    neighbours: Listing,
    qdiscs: Listing,
    ipsec: Listing,
    ipsets: Listing,
    manager_times: managers::ChangeTimes,
    profiles: managers::Profiles,
    nftables: Listing,
    /// Whether there may have been tables that this listing lacks.
    is_nftables_unknown: bool,
    /// One listing for each of [`iptables::VARIANTS`].
    iptables: [Listing; 4],
}

impl Snapshot {
    /// Performs the steps that `decide` returns. Does nothing if the interfaces cannot be listed.
    fn restore_interfaces(
        &self,
        host: &HostMut,
        decide: impl FnOnce(Interfaces<'_>) -> Vec<Step>,
    ) -> Vec<StepOutcome> {
        match (&self.interfaces, &interfaces::read(host)) {
            (Ok(saved), Ok(current)) => perform(host, decide(Interfaces { saved, current })),
            _ => Vec::new(),
        }
    }

    fn restore_routing(&self, host: &HostMut, links: Interfaces<'_>) -> Vec<StepOutcome> {
        let mut outcomes = Vec::new();
        for link in links.lost() {
            outcomes.push(Err(format!("the interface {}, because it is gone", link.name)));
        }

        for (index, family) in routes::FAMILIES.iter().enumerate() {
            let part = format!("the {} routes", family.name);
            for decide in [routes::remove_routes, routes::add_routes] {
                let listed = family.list_routes(host);
                outcomes.extend(restore_part(
                    host,
                    &part,
                    &self.routes[index],
                    &listed,
                    |saved, current| decide(family, saved, current, links),
                ));
            }

            let part = format!("the {} routing rules", family.name);
            let listed = family.list_rules(host);
            outcomes.extend(restore_part(
                host,
                &part,
                &self.rules[index],
                &listed,
                |saved, current| routes::restore_rules(family, saved, current),
            ));
        }

        let listed = list(host, LIST_NEIGHBOURS);
        outcomes.extend(restore_part(
            host,
            "the neighbours",
            &self.neighbours,
            &listed,
            |saved, current| interfaces::restore_neighbours(saved, current, links),
        ));

        // Many hosts lack `tc`, and then the run has not used it either.
        if let Ok(current) = list(host, LIST_QDISCS) {
            let saved = self.qdiscs.as_deref().ok();
            outcomes.extend(perform(host, interfaces::remove_qdiscs(saved, &current, links)));
        }

        // Both passes over the routes report a listing that has failed.
        outcomes.dedup();
        outcomes
    }

    /// Restores iptables and then nftables. `nft` cannot load the extensions of iptables, so it
    /// only gets the tables that still differ afterwards.
    fn restore_firewall(&self, host: &HostMut) -> Vec<StepOutcome> {
        let mut outcomes = Vec::new();
        let listed = nftables::read(host);
        let rulesets = [&self.nftables, &listed].map(|rules| rules.as_deref().unwrap_or_default());
        let mut iptables_tables = Vec::new();

        for (variant, saved) in iptables::VARIANTS.iter().zip(&self.iptables) {
            iptables_tables.extend(variant.nftables_names(saved.as_deref().unwrap_or_default()));
            let part = format!("the rules of {}", variant.name);
            outcomes.extend(restore_part(
                host,
                &part,
                saved,
                &variant.read(host),
                |saved, current| {
                    variant.restore(variant.programs(host).restore, saved, current, rulesets)
                },
            ));
        }

        let listed = nftables::read(host);
        let replaced = restore_part(
            host,
            "the nftables ruleset",
            &self.nftables,
            &listed,
            |saved, current| nftables::restore(saved, current, &iptables_tables),
        );
        if self.is_nftables_unknown && replaced.iter().any(Result::is_ok) {
            outcomes.push(Err(nftables::UNKNOWN_TABLES.into()));
        }
        outcomes.extend(replaced);
        outcomes
    }
}

/// Performs the steps that `decide` derives from two listings, or reports why one is missing.
fn restore_part(
    host: &HostMut,
    part: &str,
    saved: &Listing,
    current: &Listing,
    decide: impl FnOnce(&str, &str) -> Vec<Step>,
) -> Vec<StepOutcome> {
    match (saved, current) {
        (Ok(saved), Ok(current)) => perform(host, decide(saved, current)),
        (Err(reason), _) | (_, Err(reason)) => vec![Err(format!("{part}, because {reason}"))],
    }
}

/// Returns the wall-clock time, which unlike the monotonic time continues across a reboot.
fn unix_seconds(host: &Host) -> u64 {
    host.context.clock.wall_unix_micros() / 1_000_000
}
