//! The shell commands that a lock-out runs on its host. This module does no I/O.
//!
//! The block is an nftables table of its own, so the host's other rules stay as they are.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

/// The shell that the scripts need. Root's login shell may have another syntax.
pub(super) const SHELL: &str = "/bin/sh";

/// The family and the name of the table.
const TABLE: &str = "inet saltern_drill";

/// Returns a script that changes nothing, and prints the input of [`parse_inspection`]. `masters`
/// are the hosts and ports to resolve.
pub(super) fn inspect(masters: &BTreeSet<(String, u16)>) -> String {
    let mut lines = vec![
        "grep -qsx saltern-master /proc/[0-9]*/comm && echo master".to_owned(),
        "nft list tables >/dev/null 2>&1 && echo nftables".to_owned(),
    ];
    for (host, port) in masters {
        let host = host.replace('\'', r"'\''");
        lines.push(format!("{{ echo '{host}'; getent ahosts '{host}'; }} | sed 's/^/{port} /'"));
    }
    lines.join("\n")
}

/// Returns the masters' addresses in the `output` of [`inspect`].
///
/// Fails with the reason if the host must not, or cannot, be locked out.
pub(super) fn parse_inspection(output: &str) -> Result<BTreeSet<SocketAddr>, String> {
    let parse = |line: &str| {
        let mut words = line.split_whitespace();
        let port: u16 = words.next()?.parse().ok()?;
        let address: IpAddr = words.next()?.parse().ok()?;
        Some(SocketAddr::new(address.to_canonical(), port))
    };
    let addresses: BTreeSet<SocketAddr> = output.lines().filter_map(parse).collect();
    let has_line = |wanted: &str| output.lines().any(|line| line == wanted);

    if let Some(address) = addresses.iter().find(|address| address.ip().is_loopback()) {
        return Err(format!("it reaches a master over loopback, at {address}"));
    }
    if has_line("master") {
        return Err("its host runs a master".into());
    }
    if !has_line("nftables") {
        return Err("its host has no `nft`, or the minion may not use it".into());
    }
    if addresses.is_empty() {
        return Err("`getent` finds no address of a master on its host".into());
    }
    Ok(addresses)
}

/// Returns the command that blocks new connections to `addresses` until `expiry` has passed. It
/// makes all of its changes or none, and replaces the table of an earlier drill.
pub(super) fn block(addresses: &BTreeSet<SocketAddr>, expiry: Duration) -> String {
    let seconds = expiry.as_secs();
    let mut steps = vec![
        format!("add table {TABLE}; delete table {TABLE}; add table {TABLE}"),
        format!("add chain {TABLE} output {{ type filter hook output priority -150; }}"),
    ];

    // The rules match TCP's SYN and QUIC's long header, which only handshakes have. Connection
    // tracking would take the open session for a new one, on a host that has not tracked it so far.
    for (protocol, version) in [("ip", 4), ("ip6", 6)] {
        let set = format!("masters{version}");
        let rule = format!("add rule {TABLE} output {protocol} daddr");
        steps.extend([
            format!(
                "add set {TABLE} {set} {{ type ipv{version}_addr . inet_service; flags timeout; }}"
            ),
            format!("{rule} . tcp dport @{set} tcp flags & (syn | ack) == syn drop"),
            format!("{rule} . udp dport @{set} @th,64,8 & 0x80 == 0x80 drop"),
        ]);
    }

    for address in addresses {
        let version = if address.is_ipv4() { 4 } else { 6 };
        let element = format!("{} . {} timeout {seconds}s", address.ip(), address.port());
        steps.push(format!("add element {TABLE} masters{version} {{ {element} }}"));
    }
    format!("nft '{}'", steps.join("; "))
}

/// Returns the command that removes the block. It also succeeds if there is none.
pub(super) fn unblock() -> String {
    format!("nft 'add table {TABLE}; delete table {TABLE}'")
}

/// Returns a script that removes the block, and prints something only if there was one.
pub(super) fn remove_leftovers() -> String {
    format!("nft list table {TABLE} 2>/dev/null; {}", unblock())
}

#[cfg(test)]
mod tests {
    use super::*;

    const SUITABLE: &str = "nftables\n4506 m1\n4506 192.0.2.1  STREAM m1\n443 fd00::1\n";

    #[test]
    fn every_resolved_address_is_blocked_with_a_timeout() {
        let addresses = parse_inspection(SUITABLE).expect("a suitable host");
        let command = block(&addresses, Duration::from_secs(140));

        assert_eq!(command.matches("add element").count(), 2, "{command}");
        assert!(command.contains("masters4 { 192.0.2.1 . 4506 timeout 140s }"), "{command}");
        assert!(command.contains("masters6 { fd00::1 . 443 timeout 140s }"), "{command}");
    }

    #[test]
    fn an_unsuitable_host_is_refused_with_the_reason() {
        for (output, expected) in [
            (format!("{SUITABLE}4506 127.0.0.2"), "loopback"),
            (format!("{SUITABLE}4506 ::ffff:127.0.0.1"), "loopback"),
            (format!("master\n{SUITABLE}"), "runs a master"),
            (SUITABLE.replace("nftables", ""), "no `nft`"),
            ("nftables\n4506 m1".to_owned(), "no address"),
        ] {
            let reason = parse_inspection(&output).expect_err("an unsuitable host");
            assert!(reason.contains(expected), "{reason}");
        }
    }
}
