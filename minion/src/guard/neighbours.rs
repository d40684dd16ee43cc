//! Makes the kernel look up the hardware addresses on the way to the masters again.
//!
//! A cached address hides a change that breaks ARP or IPv6's neighbour discovery, such as a
//! firewall that drops all ICMPv6, or a bridge that takes over an interface. The host would be lost
//! a minute after its confirmation.

use super::process;
use saltern_wire::Decoder;
use serde::Deserialize;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::process::Command;

/// A route, as `ip -json route get` prints it.
#[derive(Deserialize)]
struct Route {
    dev: String,
    gateway: Option<IpAddr>,
}

/// Removes the learnt entries for the first hop toward each of `destinations`, and no others.
/// Does nothing without `ip` or without the privilege.
pub(super) async fn forget(destinations: &BTreeSet<IpAddr>) {
    let mut hops = BTreeSet::new();
    for destination in destinations.iter().filter(|address| !address.is_loopback()) {
        if let Some(Route { dev, gateway }) = route_to(*destination).await {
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
