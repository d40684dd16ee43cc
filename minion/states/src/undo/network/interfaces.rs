//! Decides how to restore interfaces, with their addresses, neighbours and queueing disciplines.
//! Only interfaces that existed before and still exist are changed.

use super::step::{Listing, Step, list, word_after};
use saltern_modules::Host;
use saltern_wire::Decoder;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The programs that move addresses between hosts.
const FAILOVER_PROGRAMS: [&str; 2] = ["keepalived", "pacemakerd"];

/// The reason why an address that a failover program may manage is left as it is.
const MAY_FLOAT: &str = "it may have moved between hosts; check keepalived or Pacemaker";

/// An interface, as `ip -json address` lists it.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Interface {
    #[serde(rename = "ifname")]
    pub(super) name: String,
    ifindex: u32,
    flags: Vec<String>,
    mtu: u32,
    /// The kind of the root queueing discipline.
    qdisc: String,
    /// The bridge, bond or VRF to which the interface belongs.
    master: Option<String>,
    #[serde(rename = "address")]
    mac: String,
    /// The namespace of the other end, if the interface leads to a container.
    link_netnsid: Option<i32>,
    #[serde(rename = "addr_info")]
    addresses: Vec<Address>,
}

impl Interface {
    fn is_up(&self) -> bool {
        self.flags.iter().any(|flag| flag == "UP")
    }

    fn uses_arp(&self) -> bool {
        !self.flags.iter().any(|flag| flag == "NOARP")
    }

    /// Returns whether `address` could be one that a failover program has added here.
    fn is_additional(&self, address: &Address) -> bool {
        let is_single = address.prefixlen == if address.family == "inet" { 32 } else { 128 };
        let has_main_address = self.addresses.iter().any(|other| {
            other.family == address.family
                && other.scope == "global"
                && (other.dynamic || other.prefixlen < address.prefixlen)
        });
        !address.dynamic && (address.secondary || (is_single && has_main_address))
    }

    fn has(&self, address: &Address) -> bool {
        self.addresses.iter().any(|own| own.local == address.local && own.id() == address.id())
    }

    /// Returns the addresses of `family` that come from DHCP or from a router's advertisement.
    fn leases(&self, family: &str) -> impl Iterator<Item = &Address> {
        let leases = self.addresses.iter().filter(|address| address.dynamic && !address.temporary);
        leases.filter(move |address| address.family == family)
    }

    /// Returns whether this interface has leases of `family`, but none that `saved` had.
    fn has_only_new_leases(&self, saved: &Self, family: &str) -> bool {
        self.leases(family).next().is_some() && !self.leases(family).any(|lease| saved.has(lease))
    }
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Address {
    family: String,
    local: String,
    #[serde(rename = "address")]
    peer: Option<String>,
    prefixlen: u8,
    scope: String,
    broadcast: Option<String>,
    label: Option<String>,
    metric: Option<u32>,
    noprefixroute: bool,
    secondary: bool,
    dynamic: bool,
    temporary: bool,
    tentative: bool,
    dadfailed: bool,
    valid_life_time: u64,
    preferred_life_time: u64,
}

impl Address {
    /// Returns the words by which `ip` identifies the address on its interface.
    fn id(&self) -> String {
        match &self.peer {
            Some(peer) => format!("{} peer {peer}/{}", self.local, self.prefixlen),
            None => format!("{}/{}", self.local, self.prefixlen),
        }
    }

    fn is_ipv6_link_local(&self) -> bool {
        self.family == "inet6" && self.scope == "link"
    }

    /// Returns the options with which to add the address, `age_seconds` after it was listed.
    fn options(&self, age_seconds: u64) -> String {
        let mut options = vec![format!("scope {}", self.scope)];
        options.extend(self.broadcast.as_ref().map(|address| format!("broadcast {address}")));
        options.extend(self.label.as_ref().map(|label| format!("label {label}")));
        options.extend(self.metric.map(|metric| format!("metric {metric}")));
        options.extend(self.noprefixroute.then(|| "noprefixroute".into()));
        // No route can have the address as its source while the kernel looks for duplicates.
        options.extend((self.family == "inet6").then(|| "nodad".into()));

        if self.dynamic {
            let valid = self.valid_life_time.saturating_sub(age_seconds);
            let preferred = self.preferred_life_time.saturating_sub(age_seconds);
            options.push(format!("valid_lft {valid} preferred_lft {preferred}"));
        } else if self.preferred_life_time == 0 {
            options.push("preferred_lft 0".into());
        }
        options.join(" ")
    }
}

/// The interfaces then and now. They are matched by name, because a reboot changes the indexes.
#[derive(Clone, Copy)]
pub(super) struct Interfaces<'a> {
    pub(super) saved: &'a [Interface],
    pub(super) current: &'a [Interface],
}

impl<'a> Interfaces<'a> {
    pub(super) fn existed(self, name: &str) -> bool {
        find(self.saved, name).is_some()
    }

    pub(super) fn exists(self, name: &str) -> bool {
        find(self.current, name).is_some()
    }

    pub(super) fn leads_to_container(self, name: &str) -> bool {
        find(self.current, name).is_some_and(|link| link.link_netnsid.is_some())
    }

    /// Returns whether the host can use the address `local`.
    pub(super) fn has_address(self, local: &str) -> bool {
        self.current
            .iter()
            .flat_map(|link| &link.addresses)
            .any(|address| address.local == local && !address.tentative)
    }

    /// Returns whether the interface `name` has exchanged its leases of `family` for others.
    pub(super) fn has_changed_lease(self, name: &str, family: &str) -> bool {
        find(self.saved, name).zip(find(self.current, name)).is_some_and(|(saved, current)| {
            saved.leases(family).next().is_some() && current.has_only_new_leases(saved, family)
        })
    }

    /// Returns the interfaces that had a global address and are gone.
    pub(super) fn lost(self) -> impl Iterator<Item = &'a Interface> {
        self.saved.iter().filter(move |link| {
            link.addresses.iter().any(|address| address.scope == "global")
                && !self.exists(&link.name)
        })
    }

    /// Returns the saved and the current form of each interface that has both.
    fn pairs(self) -> impl Iterator<Item = (&'a Interface, &'a Interface)> {
        self.saved.iter().filter_map(move |saved| Some((saved, find(self.current, &saved.name)?)))
    }

    fn is_master(self, name: &str) -> bool {
        self.saved.iter().chain(self.current).any(|link| link.master.as_deref() == Some(name))
    }
}

fn find<'a>(links: &'a [Interface], name: &str) -> Option<&'a Interface> {
    links.iter().find(|link| link.name == name)
}

pub(super) fn read(host: &Host) -> Listing<Vec<Interface>> {
    Decoder::RETURN
        .json(&list(host, "ip -json address show")?)
        .map_err(|error| format!("the output of `ip -json address` is invalid: {error}"))
}

/// Returns whether `host` may share floating addresses with other hosts.
pub(super) fn has_failover(host: &Host) -> bool {
    FAILOVER_PROGRAMS.iter().any(|program| host.has_tool(program))
}

/// Gives renamed interfaces their former names, and leaves them down.
pub(super) fn restore_names(links: Interfaces<'_>) -> Vec<Step> {
    let gone = links.saved.iter().filter(|link| !link.mac.is_empty() && !links.exists(&link.name));
    gone.filter_map(|saved| {
        let renamed = links.current.iter().find(|link| {
            link.ifindex == saved.ifindex
                && link.mac == saved.mac
                // The interfaces of containers may all have the same MAC address.
                && (link.link_netnsid.is_none() || links.lost().any(|lost| lost.name == saved.name))
                && !links.existed(&link.name)
        })?;
        let step = Step::new("restored", format!("the name of {}", saved.name))
            .run("ip link set dev", format!("{} down", renamed.name))
            .run("ip link set dev", format!("{} name {}", renamed.name, saved.name));
        Some(step)
    })
    .collect()
}

/// Returns interfaces to their former bridges and bonds, which may leave them down.
pub(super) fn restore_masters(links: Interfaces<'_>) -> Vec<Step> {
    let moved = links.pairs().filter(|(saved, current)| saved.master != current.master);
    moved
        .filter_map(|(Interface { name, master, .. }, _)| {
            let step = Step::new("restored", format!("the bridge or bond membership of {name}"));
            match master {
                None => Some(step.run("ip link set dev", format!("{name} nomaster"))),
                // A bond accepts only an interface that is down.
                Some(master) if links.exists(master) => {
                    Some(step.run("ip link set dev", format!("{name} down master {master}")))
                }
                Some(_) => None,
            }
        })
        .collect()
}

/// Restores each interface's MTU and MAC address, and whether it uses ARP and is up.
pub(super) fn restore_links(links: Interfaces<'_>) -> Vec<Step> {
    let mut steps = Vec::new();
    for (saved, current) in links.pairs() {
        let name = &saved.name;
        let mut set = |setting: String| {
            let step = Step::new("restored", format!("the setting `{setting}` of {name}"));
            steps.push(step.run("ip link set dev", format!("{name} {setting}")));
        };

        if saved.mtu != current.mtu {
            set(format!("mtu {}", saved.mtu));
        }
        // A bridge takes its address from its ports, which come and go.
        if saved.mac != current.mac && !links.is_master(name) {
            set(format!("address {}", saved.mac));
        }
        if saved.uses_arp() != current.uses_arp() {
            set(if saved.uses_arp() { "arp on" } else { "arp off" }.into());
        }
        if saved.is_up() != current.is_up() {
            set(if saved.is_up() { "up" } else { "down" }.into());
        }
    }
    steps
}

/// Removes the static addresses that are new. With `has_failover`, additional ones are only named.
pub(super) fn remove_addresses(links: Interfaces<'_>, has_failover: bool) -> Vec<Step> {
    let mut steps = Vec::new();
    for (saved, current) in links.pairs() {
        // Secondary addresses are listed last, and would vanish with their primary one.
        for address in current.addresses.iter().rev() {
            if !saved.has(address) && !address.dynamic && !address.is_ipv6_link_local() {
                let id = format!("{} dev {}", address.id(), saved.name);
                let subject = format!("the address {id}");
                steps.push(if has_failover && current.is_additional(address) {
                    Step::impossible(subject, MAY_FLOAT)
                } else {
                    Step::new("removed", subject).run("ip address del", id)
                });
            }
        }
    }
    steps
}

/// Adds the missing addresses. A leased address returns only for the rest of its lifetime, and
/// only if no other has replaced it, because it might otherwise belong to another host. With
/// `has_failover`, so might an additional address, which is only named.
pub(super) fn add_addresses(
    links: Interfaces<'_>,
    age_seconds: u64,
    has_failover: bool,
) -> Vec<Step> {
    let mut steps = Vec::new();
    for (saved, current) in links.pairs() {
        for address in saved.addresses.iter().filter(|address| !current.has(address)) {
            let is_replaced = if address.is_ipv6_link_local() {
                current.addresses.iter().any(Address::is_ipv6_link_local)
            } else {
                address.dynamic && current.leases(&address.family).next().is_some()
            };
            if is_replaced || address.temporary || address.dadfailed {
                continue;
            }

            let id = format!("{} dev {}", address.id(), saved.name);
            let subject = format!("the address {id}");
            if has_failover && saved.is_additional(address) {
                steps.push(Step::impossible(subject, MAY_FLOAT));
                continue;
            }
            if address.dynamic && address.valid_life_time <= age_seconds {
                steps.push(Step::impossible(subject, "its lease has expired"));
                continue;
            }

            let advice = " for the rest of its lease; check that a DHCP client renews it";
            let is_leased = address.dynamic && address.family == "inet";
            let step = Step::new("added", subject + if is_leased { advice } else { "" });
            let arguments = format!("{id} {}", address.options(age_seconds));
            steps.push(step.run("ip address replace", arguments));
        }
    }
    steps
}

/// Restores the permanent ARP and NDP entries, given two outputs of `ip neighbour`.
pub(super) fn restore_neighbours(saved: &str, current: &str, links: Interfaces<'_>) -> Vec<Step> {
    let parse = |line: &str| {
        let address = line.split(' ').next()?;
        let name =
            word_after(line, "dev").filter(|name| links.existed(name) && links.exists(name))?;
        Some(format!("{address} dev {name} lladdr {}", word_after(line, "lladdr")?))
    };
    let saved: BTreeSet<String> = saved.lines().filter_map(parse).collect();
    let current: BTreeSet<String> = current.lines().filter_map(parse).collect();

    let step = |verb, tool, entry: &String| {
        Step::new(verb, format!("the neighbour {entry}")).run(tool, entry.clone())
    };
    let new = current.difference(&saved).map(|entry| step("removed", "ip neighbour del", entry));
    let old = saved.difference(&current).map(|entry| step("added", "ip neighbour replace", entry));
    new.chain(old).collect()
}

/// Removes the new root and ingress queueing disciplines, given two outputs of `tc qdisc`. Former
/// ones are only reported, because `tc` cannot read what it prints.
pub(super) fn remove_qdiscs(
    saved: Option<&str>,
    current: &str,
    links: Interfaces<'_>,
) -> Vec<Step> {
    let saved = saved.map(parse_qdiscs);
    let current = parse_qdiscs(current);
    let subject = |name, kind| format!("the queueing discipline {kind} of {name}");

    let mut steps = Vec::new();
    for &(name, kind) in &current {
        let Some(link) = find(links.saved, name) else { continue };
        let parent = if matches!(kind, "ingress" | "clsact") { kind } else { "root" };
        let is_new = match &saved {
            Some(saved) => !saved.contains(&(name, kind)),
            None => parent == "root" && link.qdisc != kind,
        };
        if is_new {
            let step = Step::new("removed", subject(name, kind));
            steps.push(step.run("tc qdisc del dev", format!("{name} {parent}")));
        }
    }

    for &(name, kind) in saved.unwrap_or_default().difference(&current) {
        if links.exists(name) {
            steps.push(Step::impossible(subject(name, kind), "its settings cannot be saved"));
        }
    }
    steps
}

/// Returns the interface and kind of each top-level discipline, except the kernel's defaults.
fn parse_qdiscs(listing: &str) -> BTreeSet<(&str, &str)> {
    let parse = |line| match str::split_whitespace(line).collect::<Vec<_>>()[..] {
        ["qdisc", _, "0:", ..] => None,
        ["qdisc", kind, _, "dev", name, "root", ..]
        | ["qdisc", kind @ ("ingress" | "clsact"), _, "dev", name, ..] => Some((name, kind)),
        _ => None,
    };
    listing.lines().filter_map(parse).collect()
}
