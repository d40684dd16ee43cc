//! Makes the host look up the names of the masters, and the hardware addresses on the way, again.
//!
//! A cached address hides a change that breaks ARP or IPv6's neighbour discovery, such as a
//! firewall that drops all ICMPv6, or a bridge that takes over an interface. The host would be lost
//! a minute after its confirmation. A cached name hides a firewall that blocks DNS.

use super::process;
use saltern_wire::Decoder;
use serde::Deserialize;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::Path;
use std::process::Command;

/// The daemons that cache names: a path that each creates when it starts, and the command that
/// clears its cache.
const NAME_CACHES: [(&str, &str, &str); 2] = [
    ("/run/systemd/resolve", "resolvectl", "flush-caches"),
    ("/run/nscd/socket", "nscd", "--invalidate=hosts"),
];

/// A route, as `ip -json route get` prints it.
#[derive(Deserialize)]
struct Route {
    dev: String,
    gateway: Option<IpAddr>,
    via: Option<Via>,
}

/// A gateway of another family than its route, such as an IPv6 router for IPv4.
#[derive(Deserialize)]
struct Via {
    host: IpAddr,
}

/// Clears the [`NAME_CACHES`]. Does nothing without the privilege.
pub(super) async fn forget_names() {
    for (path, program, argument) in NAME_CACHES {
        if Path::new(path).exists() {
            let mut command = Command::new(program);
            command.arg(argument);
            drop(process::stdout(command, b"").await);
        }
    }
}

/// Removes the learnt entries for the first hop toward each of `destinations`, and no others.
/// Does nothing without `ip` or without the privilege.
pub(super) async fn forget_neighbours(destinations: &BTreeSet<IpAddr>) {
    let mut hops = BTreeSet::new();
    for destination in destinations.iter().filter(|address| !address.is_loopback()) {
        if let Some(Route { dev, gateway, via }) = route_to(*destination).await {
            let gateway = gateway.or(via.map(|via| via.host));
            hops.insert((gateway.unwrap_or(*destination), dev));
        }
    }

    for (address, interface) in hops {
        drop(ip(&["neighbour", "flush", "to", &address.to_string(), "dev", &interface]).await);
    }
}

async fn route_to(destination: IpAddr) -> Option<Route> {
    let listing = ip(&["-json", "route", "get", &destination.to_string()]).await.ok()?;
    Decoder::RECORD.json::<Vec<Route>>(&listing).ok()?.pop()
}

async fn ip(arguments: &[&str]) -> Result<String, String> {
    let mut command = Command::new("ip");
    command.args(arguments);
    process::stdout(command, b"").await
}
