//! Lists the host's network interfaces.

use std::net::IpAddr;

/// A network interface of the host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Interface {
    /// The interface's name, such as `eth0`.
    pub name: String,
    /// The MAC address, such as `02:42:ac:11:00:02`.
    pub hardware_address: String,
    /// Whether the interface is administratively up.
    pub up: bool,
    /// The sorted IP addresses, each with the length of its network prefix.
    pub addresses: Vec<(IpAddr, u8)>,
}

/// Returns all network interfaces, sorted by name. Logs a warning and returns an empty list if they
/// cannot be read.
pub fn interfaces() -> Vec<Interface> {
    let networks = match sysinfo::Networks::new_with_refreshed_list() {
        Ok(networks) => networks,
        Err(error) => {
            tracing::warn!(%error, "cannot read the network interfaces; reporting none, so network \
                                    grains and functions show no addresses; check whether a \
                                    sandbox restricts the minion");
            return Vec::new();
        }
    };

    let mut all: Vec<Interface> = networks
        .iter()
        .map(|(name, data)| {
            let mut addresses: Vec<(IpAddr, u8)> =
                data.ip_networks().iter().map(|network| (network.addr, network.prefix)).collect();
            addresses.sort();
            let name = name.to_string_lossy().into_owned();
            let up = is_up(&name);
            let hardware_address = data.mac_address().to_string();
            Interface { name, hardware_address, up, addresses }
        })
        .collect();
    all.sort_by(|a, b| a.name.cmp(&b.name));
    all
}

/// Returns whether the interface `name` has the flag `IFF_UP`, which is the lowest bit of its
/// flags.
fn is_up(name: &str) -> bool {
    let text = std::fs::read_to_string(format!("/sys/class/net/{name}/flags")).unwrap_or_default();
    u32::from_str_radix(text.trim().trim_start_matches("0x"), 16).is_ok_and(|flags| flags & 1 == 1)
}
