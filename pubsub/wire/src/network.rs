//! Classifies IP addresses as Python's module `ipaddress` does, for templates and for execution
//! functions.

use ipnet::IpNet;
use std::net::IpAddr;
use std::sync::LazyLock;

/// The networks that IANA's special-purpose registries list as not globally reachable.
static PRIVATE: LazyLock<Vec<IpNet>> = LazyLock::new(|| {
    networks(
        "0.0.0.0/8 10.0.0.0/8 127.0.0.0/8 169.254.0.0/16 172.16.0.0/12 192.0.0.0/24 192.0.2.0/24 \
         192.168.0.0/16 198.18.0.0/15 198.51.100.0/24 203.0.113.0/24 240.0.0.0/4 ::/127 \
         64:ff9b:1::/48 100::/64 2001::/23 2001:db8::/32 2002::/16 fc00::/7 fe80::/10",
    )
});

/// The globally reachable networks within [`PRIVATE`].
static PRIVATE_EXCEPTIONS: LazyLock<Vec<IpNet>> = LazyLock::new(|| {
    networks(
        "192.0.0.9/32 192.0.0.10/32 2001:1::1/128 2001:1::2/128 2001:3::/32 2001:4:112::/48 \
         2001:20::/28 2001:30::/28",
    )
});

/// Returns whether `address` is not globally reachable. An IPv4-mapped address counts as its IPv4
/// address.
pub fn is_private(address: IpAddr) -> bool {
    let address = address.to_canonical();
    let is_in = |networks: &[IpNet]| networks.iter().any(|net| net.contains(&address));
    is_in(&PRIVATE) && !is_in(&PRIVATE_EXCEPTIONS)
}

/// Parses a list of networks that are separated by spaces.
pub fn networks(list: &str) -> Vec<IpNet> {
    list.split(' ').filter_map(|net| net.parse().ok()).collect()
}
