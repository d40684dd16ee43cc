//! Decides how to restore routes and routing rules. Both are kept as the text that `ip` prints,
//! which it also accepts, apart from a few words of status. This preserves every attribute.
//!
//! A new interface, such as a VPN or a bridge, can capture the traffic to a master with any of its
//! routes. It therefore loses its routes, but keeps its addresses and stays up.

use super::interfaces::Interfaces;
use super::step::{Listing, Step, list, word_after};
use saltern_modules::Host;
use std::collections::{BTreeMap, BTreeSet};

/// The origins of the routes that are restored. Any other route belongs to a routing daemon.
const PROTOCOLS: [&str; 6] = ["boot", "static", "unspec", "kernel", "dhcp", "ra"];

/// The words that `ip` prints about the status of a route or rule.
const STATUS_WORDS: [&str; 9] = [
    "linkdown",
    "dead",
    "offload",
    "trap",
    "rt_offload",
    "rt_trap",
    "rt_offload_failed",
    "[detached]",
    "[unresolved]",
];

/// A version of IP, with its commands.
pub(super) struct Family {
    pub(super) name: &'static str,
    /// The family's name in the list of addresses.
    keyword: &'static str,
    ip: &'static str,
    show_routes: &'static str,
    show_rules: &'static str,
}

pub(super) const FAMILIES: [Family; 2] = [
    Family {
        name: "IPv4",
        keyword: "inet",
        ip: "ip -4",
        show_routes: "ip -4 -details -oneline route show table all",
        show_rules: "ip -4 -details rule show",
    },
    Family {
        name: "IPv6",
        keyword: "inet6",
        ip: "ip -6",
        show_routes: "ip -6 -details -oneline route show table all",
        show_rules: "ip -6 -details rule show",
    },
];

impl Family {
    pub(super) fn list_routes(&self, host: &Host) -> Listing {
        self.list(host, self.show_routes)
    }

    pub(super) fn list_rules(&self, host: &Host) -> Listing {
        self.list(host, self.show_rules)
    }

    fn list(&self, host: &Host, command: &'static str) -> Listing {
        let is_supported = host.is_dir(format!("/proc/sys/net/{}", self.name.to_lowercase()));
        if is_supported { list(host, command) } else { Ok(String::new()) }
    }
}

struct Route<'a> {
    /// The type, such as `unicast` or `blackhole`.
    kind: &'a str,
    destination: &'a str,
    /// The remaining words that `ip route add` needs.
    attributes: String,
    /// The line that `ip` has printed.
    line: &'a str,
}

impl<'a> Route<'a> {
    /// Parses a line of `ip route`. Returns `None` for a route that is never restored.
    fn parse(line: &'a str) -> Option<Self> {
        let mut words = words(line).take_while(|word| *word != "nh_info");
        let kind = words.next()?;
        let destination = words.next()?;
        let protocol = word_after(line, "proto").filter(|name| PROTOCOLS.contains(name))?;

        // Anycast routes follow the setting `forwarding`.
        if kind == "anycast" {
            return None;
        }
        // Only the kernel can give an IPv6 route the metric 0, which its local routes have.
        let ignores_metric = protocol == "kernel" && kind == "local";

        // A next-hop object vanishes when its interface goes down, so its content is used instead.
        let mut attributes = Vec::new();
        while let Some(word) = words.next() {
            if matches!(word, "expires" | "error" | "nhid") || (word == "metric" && ignores_metric)
            {
                words.next();
            } else {
                attributes.push(word);
            }
        }
        let attributes = attributes.join(" ").replace("rto_min lock", "rto_min");
        Some(Self { kind, destination, attributes, line })
    }

    fn id(&self) -> String {
        format!("{} {} {}", self.kind, self.destination, self.attributes)
    }

    fn get(&self, keyword: &str) -> Option<&'a str> {
        word_after(self.line, keyword)
    }

    fn interfaces(&self) -> impl Iterator<Item = &str> {
        self.line.split(" dev ").skip(1).filter_map(|rest| rest.split(' ').next())
    }

    /// Returns whether the route comes from DHCP or from a router's advertisement.
    fn is_learned(&self) -> bool {
        matches!(self.get("proto"), Some("dhcp" | "ra"))
    }

    /// Returns whether the route uses an interface whose new lease has brought its own routes.
    fn follows_lease(&self, family: &Family, links: Interfaces<'_>) -> bool {
        self.interfaces().any(|name| links.has_changed_lease(name, family.keyword))
    }

    /// Describes the route without the attributes that have their default values.
    fn subject(&self) -> String {
        let defaults = [" unicast", " table main", " proto boot", " scope global", " pref medium"];
        defaults.iter().fold(format!("the route {}", self.id()), |text, it| text.replace(it, ""))
    }
}

/// Splits a line of `ip` into words, and drops the [`STATUS_WORDS`].
fn words(line: &str) -> impl Iterator<Item = &str> {
    line.split([' ', '\t', '\\']).filter(|word| !word.is_empty() && !STATUS_WORDS.contains(word))
}

fn parse_routes(listing: &str) -> impl Iterator<Item = Route<'_>> {
    listing.lines().filter_map(Route::parse)
}

/// Returns the routes of `listing` that `other` lacks.
fn difference<'a>(listing: &'a str, other: &str) -> Vec<Route<'a>> {
    let other: BTreeSet<String> = parse_routes(other).map(|route| route.id()).collect();
    parse_routes(listing).filter(|route| !other.contains(&route.id())).collect()
}

/// Removes the routes that are new.
pub(super) fn remove_routes(
    family: &Family,
    saved: &str,
    current: &str,
    links: Interfaces<'_>,
) -> Vec<Step> {
    let learning_interfaces: BTreeSet<_> =
        parse_routes(saved).filter(Route::is_learned).map(|route| route.get("dev")).collect();
    let has_lost_interface = links.lost().next().is_some();

    let stays = |route: &Route<'_>| {
        let is_from_kernel = route.get("proto") == Some("kernel");
        let Some(new_interface) = route.interfaces().find(|name| !links.existed(name)) else {
            return is_from_kernel
                || route.follows_lease(family, links)
                || (route.is_learned() && learning_interfaces.contains(&route.get("dev")));
        };

        // The new interface may have replaced a lost one, and be the only way out.
        let is_for_one_host = route.destination != "default" && !route.destination.contains('/');
        has_lost_interface
            || (is_from_kernel && (route.kind != "unicast" || route.destination == "fe80::/64"))
            || (is_for_one_host && links.leads_to_container(new_interface))
    };

    let remove = |route: Route<'_>| {
        let id = match route.get("nhid") {
            Some(next_hop) => {
                let table = route.get("table").unwrap_or("main");
                format!("{} table {table} nhid {next_hop}", route.destination)
            }
            None => route.id(),
        };
        Step::new("removed", route.subject()).run(family.ip, format!("route del {id}"))
    };
    difference(current, saved).into_iter().filter(|route| !stays(route)).map(remove).collect()
}

/// Adds the missing routes whose interfaces and source addresses still exist.
pub(super) fn add_routes(
    family: &Family,
    saved: &str,
    current: &str,
    links: Interfaces<'_>,
) -> Vec<Step> {
    let learned: BTreeSet<_> = parse_routes(current)
        .filter(Route::is_learned)
        .map(|route| (route.destination, route.get("dev"), route.get("table")))
        .collect();

    let mut missing = difference(saved, current);
    missing.retain(|route| {
        let is_replaced = route.is_learned()
            && learned.contains(&(route.destination, route.get("dev"), route.get("table")));
        let is_for_address = route.kind == "local"
            && route.get("proto") == Some("kernel")
            && !route.destination.contains('/');
        !is_replaced
            && (!is_for_address || links.has_address(route.destination))
            && !route.follows_lease(family, links)
            && route.interfaces().all(|name| links.exists(name))
            && route.get("src").is_none_or(|source| links.has_address(source))
    });

    // A route needs the routes to its gateway and to its source address.
    missing.sort_by_key(|route| {
        (route.get("via").is_some(), route.get("src") != Some(route.destination))
    });

    let add = |route: &Route<'_>| {
        let Route { kind, destination, attributes, .. } = route;
        let seconds = route.get("expires").map(|time| time.trim_end_matches("sec"));
        let expiry = seconds.map(|seconds| format!(" expires {seconds}")).unwrap_or_default();
        let arguments = format!("route append {kind} {destination}{expiry} {attributes}");
        Step::new("added", route.subject()).run(family.ip, arguments)
    };
    missing.iter().map(add).collect()
}

/// Restores the routing rules. The rules of one priority are replaced together, because their
/// order matters, and because `ip rule del` takes the first rule that has the given attributes.
pub(super) fn restore_rules(family: &Family, saved: &str, current: &str) -> Vec<Step> {
    let saved = parse_rules(saved);
    let current = parse_rules(current);

    let mut steps = Vec::new();
    for (verb, command, own, other) in
        [("removed", "del", &current, &saved), ("added", "add", &saved, &current)]
    {
        for (priority, rules) in own.iter().filter(|(key, rules)| other.get(*key) != Some(rules)) {
            for rule in rules {
                let subject = format!("the {} routing rule {priority}: {rule}", family.name);
                let arguments = format!("rule {command} priority {priority} {rule}");
                steps.push(Step::new(verb, subject).run(family.ip, arguments));
            }
        }
    }
    steps
}

/// Returns the rules of each priority, in words that `ip rule add` accepts.
fn parse_rules(listing: &str) -> BTreeMap<&str, Vec<String>> {
    let mut rules = BTreeMap::<_, Vec<_>>::new();
    for (priority, rule) in listing.lines().filter_map(|line| line.split_once(':')) {
        let rule = words(rule).collect::<Vec<_>>().join(" ");
        let rule = rule.replace("lookup [l3mdev-table]", "l3mdev").replace(" proto unspec", "");
        rules.entry(priority).or_default().push(rule);
    }
    rules
}
