//! Links the virtual hosts with a kernel bridge in its own namespace. A partition (grudge) is a set
//! of nftables rules on the bridge, which count the packets that they drop.
//!
//! ```text
//!   host's namespace   eth0 ══ p3 ─┐
//!   host's namespace   eth0 ══ p4 ─┴─ br0, table bridge grudge   (namespace "wires", no uplink)
//! ```
//!
//! A new partition is applied in a single `nft` transaction, so it is never half in force. Only IP
//! packets are dropped, so ARP keeps working. TCP resets are sent by the receiving host itself
//! (`table inet refuse`), because a bridge has no address to send them from.

use super::grudge::{Grudge, LOSS_PERCENT, Pair};
use super::{Host, NetError};
use crate::namespaces::tool;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::net::Ipv4Addr;

/// The name of the network namespace that contains the bridge.
const BRIDGE_NAMESPACE: &str = "wires";

/// Creates the bridge, connects every host to it with a veth pair, and installs the empty nftables
/// rules. A host without a namespace is the test process itself.
pub(super) fn create(hosts: &[Host]) -> Result<(), NetError> {
    // Create the bridge in its own namespace. Without spanning tree, its ports forward at once.
    let mut script = format!(
        "set -e\n\
         ip netns add {BRIDGE_NAMESPACE}\n\
         ip -n {BRIDGE_NAMESPACE} link set lo up\n\
         ip -n {BRIDGE_NAMESPACE} link add br0 type bridge stp_state 0 forward_delay 0\n\
         ip -n {BRIDGE_NAMESPACE} link set br0 up\n"
    );

    // Host N gets a veth pair: `pN` is a port of the bridge, and `vN` becomes the host's `eth0`.
    for (number, host) in hosts.iter().enumerate() {
        let address = host.address;
        let namespace_option =
            host.namespace.as_ref().map(|name| format!("-n {name}")).unwrap_or_default();
        let move_to =
            host.namespace.as_ref().map(|name| format!("netns {name}")).unwrap_or_default();
        let _ = writeln!(
            script,
            "ip link add v{number} type veth peer name p{number} netns {BRIDGE_NAMESPACE}\n\
             ip -n {BRIDGE_NAMESPACE} link set p{number} master br0 up"
        );
        if host.namespace.is_some() {
            let _ = writeln!(script, "ip link set v{number} {move_to}");
        }

        let _ = writeln!(
            script,
            "ip {namespace_option} link set v{number} name eth0\n\
             ip {namespace_option} addr add {address}/24 dev eth0\n\
             ip {namespace_option} link set eth0 up"
        );
    }

    tool("sh", &["-s"], &script).map_err(|error| NetError::Setup(error.to_string()))?;
    nft(BRIDGE_NAMESPACE, &table()).map_err(NetError::Setup)
}

/// Returns the nftables table that drops packets on the bridge, with empty sets of host pairs.
fn table() -> String {
    format!(
        "table bridge grudge {{\n counter dropped {{ }}\n counter lost {{ }}\n\
         set cut {{ type ifname . ifname; }}\n set lossy {{ type ifname . ifname; }}\n\
         chain between {{\n type filter hook forward priority -200; policy accept;\n\
         ether type ip iifname . oifname @cut counter name dropped drop\n\
         ether type ip iifname . oifname @lossy numgen random mod 100 < {LOSS_PERCENT} counter \
         name lost drop\n }}\n\
         }}\n"
    )
}

/// Returns the `nft` command that adds `pairs` of hosts to `set`, or an empty string if there are
/// none.
fn elements(set: &str, pairs: &BTreeSet<Pair>) -> String {
    if pairs.is_empty() {
        return String::new();
    }
    let named: Vec<String> =
        pairs.iter().map(|(from, to)| format!("\"p{from}\" . \"p{to}\"")).collect();
    format!("add element bridge grudge {set} {{ {} }}\n", named.join(", "))
}

/// Returns an `nft` transaction that replaces the bridge's cut and lossy host pairs with those of
/// the partition `grudge`.
fn transaction(grudge: &Grudge) -> String {
    let mut script = String::from("flush set bridge grudge cut\nflush set bridge grudge lossy\n");
    script.push_str(&elements("cut", &grudge.cut));
    script.push_str(&elements("lossy", &grudge.lossy));
    script
}

/// Returns the nftables rules with which a host answers all TCP packets from the addresses in
/// `from` with a reset, and their UDP packets with "port unreachable".
fn reset_rules(from: &[Ipv4Addr]) -> String {
    let from = from.iter().map(Ipv4Addr::to_string).collect::<Vec<_>>().join(", ");
    format!(
        "table inet refuse {{\n counter refused {{ }}\n chain arriving {{\n\
         type filter hook input priority -200; policy accept;\n\
         ip saddr {{ {from} }} meta l4proto tcp counter name refused reject with tcp reset\n\
         ip saddr {{ {from} }} meta l4proto udp counter name refused reject\n }}\n\
         }}\n"
    )
}

/// Replaces the partition `before`, which is currently in force, with the partition `grudge`.
pub(super) fn apply(hosts: &[Host], before: &Grudge, grudge: &Grudge) -> Result<(), NetError> {
    nft(BRIDGE_NAMESPACE, &transaction(grudge)).map_err(NetError::Change)?;

    // Resets are sent by the receiving hosts, so replace the rules on each of them.
    let receivers = |grudge: &Grudge| {
        let mut senders_by_receiver: BTreeMap<usize, Vec<Ipv4Addr>> = BTreeMap::new();
        for (from, to) in &grudge.refused {
            senders_by_receiver.entry(*to).or_default().push(hosts[*from].address);
        }
        senders_by_receiver
    };

    for to in receivers(before).keys() {
        nft(hosts[*to].name(), "delete table inet refuse\n").map_err(NetError::Change)?;
    }

    for (to, from) in receivers(grudge) {
        nft(hosts[to].name(), &reset_rules(&from)).map_err(NetError::Change)?;
    }

    Ok(())
}

/// Returns the number of packets that the bridge has dropped since it was created, plus those that
/// the current partition `grudge` has answered with a reset.
pub(super) fn dropped(hosts: &[Host], grudge: &Grudge) -> Result<u64, NetError> {
    let mut total = packets(
        &nft_output(BRIDGE_NAMESPACE, &["list", "counters", "table", "bridge", "grudge"])
            .map_err(NetError::Change)?,
    );
    let receivers: BTreeSet<usize> = grudge.refused.iter().map(|(_, to)| *to).collect();
    for to in receivers {
        let listed = nft_output(hosts[to].name(), &["list", "counters", "table", "inet", "refuse"]);
        total += packets(&listed.map_err(NetError::Change)?);
    }
    Ok(total)
}

/// Sums the packet counts of all counters in the output of `nft list counters`.
fn packets(listed: &str) -> u64 {
    let words: Vec<&str> = listed.split_whitespace().collect();
    words
        .windows(2)
        .filter(|pair| pair[0] == "packets")
        .filter_map(|pair| pair[1].parse::<u64>().ok())
        .sum()
}

/// Runs an `nft` script in the network namespace `namespace`.
fn nft(namespace: &str, script: &str) -> Result<(), String> {
    tool("nsenter", &[&format!("--net=/run/netns/{namespace}"), "nft", "-f", "-"], script)
        .map(drop)
        .map_err(|error| error.to_string())
}

/// Runs `nft` with `arguments` in the network namespace `namespace`, and returns its output.
fn nft_output(namespace: &str, arguments: &[&str]) -> Result<String, String> {
    let namespace = format!("--net=/run/netns/{namespace}");
    let command_line: Vec<&str> =
        [namespace.as_str(), "nft"].into_iter().chain(arguments.iter().copied()).collect();
    tool("nsenter", &command_line, "").map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partition_replaces_the_previous_one_in_a_single_transaction() {
        let cut = BTreeSet::from([(0, 1), (1, 0)]);
        let script = transaction(&Grudge { cut, ..Grudge::default() });
        assert_eq!(
            script,
            "flush set bridge grudge cut\n\
             flush set bridge grudge lossy\n\
             add element bridge grudge cut { \"p0\" . \"p1\", \"p1\" . \"p0\" }\n"
        );
        assert!(!transaction(&Grudge::default()).contains("add"), "healed");
    }

    #[test]
    fn counted_packets_are_summed_over_counters() {
        let listed = "table bridge grudge {\n counter dropped {\n packets 12 bytes 60\n }\n \
                      counter lost {\n packets 3 bytes 1\n }\n\
                      }";
        assert_eq!(packets(listed), 15);
        assert_eq!(packets(""), 0);
    }
}
