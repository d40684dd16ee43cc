//! The grains about host names, IP addresses, gateways and name servers.
//!
//! A host that is listed in `/etc/hosts` makes no DNS query. Any other host asks the system's
//! resolver, as Salt does, because its `fqdn` would otherwise lack the domain.

use super::facts::{hostname, insert};
use super::probe::{Probe, read, read_or_empty};
use crate::interfaces::{Interface, default_routes, interfaces, sorted_addresses};
use saltern_wire::{Map, Value};
use serde_json::json;
use std::net::IpAddr;

/// Adds the grains about the network.
pub(super) fn add(facts: &mut Map) {
    let host = hostname();
    let (fqdn, fqdn_addresses) = canonical_name(&host);
    let (short, domain) = fqdn.split_once('.').unwrap_or((&fqdn, ""));
    insert(facts, "localhost", host);
    insert(facts, "host", short);
    insert(facts, "domain", domain);
    insert(facts, "fqdn", fqdn.as_str());

    // Salt fills this list only with the option `enable_fqdns_grains`.
    insert(facts, "fqdns", json!([]));

    let interfaces = interfaces();
    let addresses = sorted_addresses(&interfaces);
    let routes = default_routes();
    for (version, is_ipv4) in [(4, true), (6, false)] {
        let is_in_family = |ip: &IpAddr| ip.is_ipv4() == is_ipv4;
        let select = |all: &[IpAddr]| -> Vec<String> {
            all.iter().filter(|ip| is_in_family(ip)).map(IpAddr::to_string).collect()
        };

        let own = select(&addresses);
        let named = if own.is_empty() { Vec::new() } else { select(&fqdn_addresses) };
        insert(facts, &format!("ipv{version}"), own);
        insert(facts, &format!("fqdn_ip{version}"), named);
        insert(facts, &format!("ip{version}_interfaces"), by_interface(&interfaces, is_in_family));

        // The grain is the gateway's address, or else whether there is a default route.
        let route = routes.iter().find(|route| route.is_ipv4 == is_ipv4);
        let gateway = route.and_then(|route| route.gateway);
        let gateway = gateway.map_or(json!(route.is_some()), |ip| json!(ip));
        insert(facts, &format!("ip{version}_gw"), gateway);
    }
    insert(facts, "ip_gw", !routes.is_empty());
    insert(facts, "ip_interfaces", by_interface(&interfaces, |_| true));

    let hardware_addresses =
        interfaces.iter().filter_map(|one| Some((one.name.clone(), one.hardware_address.clone()?)));
    insert(facts, "hwaddr_interfaces", hardware_addresses.collect::<Value>());

    // With systemd-resolved, `/etc/resolv.conf` names only its local stub.
    let resolver = read("/run/systemd/resolve/resolv.conf").or_else(|| read("/etc/resolv.conf"));
    if let Some(configuration) = resolver {
        insert(facts, "dns", dns_grain(&configuration));
    }
}

/// Returns the fully qualified name of this host, from which Salt derives a minion's id. This is
/// the first name with a dot that the host's address resolves to, or else its first name.
///
/// Returns `None` if the resolver does not know the host, or knows it only as a loopback name such
/// as `localhost`. The address comes from the host's `facts`, so a name server that is down is not
/// waited for a second time. An address that is not in `/etc/hosts` costs one reverse lookup.
pub fn qualified_hostname(facts: &Map) -> Option<String> {
    let first_of = |grain: &str| facts.get(grain)?.get(0)?.as_str()?.parse::<IpAddr>().ok();
    let address = first_of("fqdn_ip4").or_else(|| first_of("fqdn_ip6"))?;

    let mut entries = read_or_empty("/etc/hosts");
    if name_of(address, &entries).is_none() {
        entries = Probe::start("getent", &["hosts", &address.to_string()]).output();
    }

    let name = name_of(address, &entries)?;
    let is_loopback = ["localhost", "ip6-", "ipv6-"].iter().any(|start| name.starts_with(start));
    (!is_loopback).then(|| name.to_owned())
}

/// Returns the first name with a dot, or else the first name, in the first entry for `address`.
/// `entries` has the format of `/etc/hosts`.
fn name_of(address: IpAddr, entries: &str) -> Option<&str> {
    let (_, names) = entries.lines().filter_map(parse_entry).find(|(ip, _)| *ip == address)?;
    names.iter().find(|name| name.contains('.')).or(names.first()).copied()
}

/// Returns a map from each interface's name to those of its addresses that satisfy `is_wanted`.
fn by_interface(interfaces: &[Interface], is_wanted: impl Fn(&IpAddr) -> bool) -> Value {
    let addresses_of = |interface: &Interface| -> Value {
        let all = interface.addresses.iter().map(|address| address.ip);
        all.filter(&is_wanted).map(|ip| ip.to_string()).collect()
    };
    interfaces.iter().map(|interface| (interface.name.clone(), addresses_of(interface))).collect()
}

/// Returns the canonical name of `host` and the sorted addresses of that name. A host that the
/// resolver does not know keeps its name and has no addresses.
fn canonical_name(host: &str) -> (String, Vec<IpAddr>) {
    let text = read_or_empty("/etc/hosts");
    let entries: Vec<(IpAddr, Vec<&str>)> = text.lines().filter_map(parse_entry).collect();
    let has_name = |names: &[&str], name: &str| names.iter().any(|n| n.eq_ignore_ascii_case(name));

    let (name, mut addresses): (String, Vec<IpAddr>) =
        if let Some((_, names)) = entries.iter().find(|(_, names)| has_name(names, host)) {
            let named = entries.iter().filter(|(_, others)| has_name(others, names[0]));
            (names[0].into(), named.map(|(ip, _)| *ip).collect())
        } else {
            // `getent` prints an address and a socket type on each line, and the canonical name on
            // the first.
            let output = Probe::start("getent", &["ahosts", "--", host]).output();
            let rows: Vec<(IpAddr, Vec<&str>)> = output.lines().filter_map(parse_entry).collect();
            let name = rows.first().and_then(|(_, words)| words.get(1).copied());
            (name.unwrap_or(host).into(), rows.iter().map(|(ip, _)| *ip).collect())
        };

    addresses.sort();
    addresses.dedup();
    (name, addresses)
}

/// Splits a line of `/etc/hosts` into the address and the words after it. Returns `None` if the
/// line does not begin with an address.
fn parse_entry(line: &str) -> Option<(IpAddr, Vec<&str>)> {
    let mut words = line.split('#').next()?.split_whitespace();
    let address = words.next()?.split('%').next()?.parse().ok()?;
    Some((address, words.collect()))
}

/// Builds the `dns` grain from the text of `resolv.conf`.
fn dns_grain(configuration: &str) -> Value {
    let mut nameservers = Vec::new();
    let mut options = Vec::new();
    let mut sortlist = Vec::new();
    let mut search = Vec::new();
    let mut domain = "";
    for line in configuration.lines() {
        let words = line.split_whitespace().take_while(|word| !word.starts_with(['#', ';']));
        match &words.collect::<Vec<_>>()[..] {
            ["nameserver", address, ..] if !nameservers.contains(address) => {
                nameservers.push(*address);
            }
            // Salt reports only the first option of each line.
            ["options", option, ..] if !options.contains(option) => options.push(*option),
            ["sortlist", networks @ ..] => sortlist.extend_from_slice(networks),
            ["search", domains @ ..] => search = domains.to_vec(),
            ["domain", name, ..] => domain = name,
            _ => {}
        }
    }

    let (v6, v4): (Vec<&str>, Vec<&str>) =
        nameservers.iter().partition(|address| address.contains(':'));
    json!({
        "nameservers": nameservers,
        "ip4_nameservers": v4,
        "ip6_nameservers": v6,
        "sortlist": sortlist,
        "domain": domain,
        "search": search,
        "options": options,
    })
}
