//! Reports when this master's limits are too low for its share of the accepted minions.
//!
//! The configured `minions_max` is checked before anything is opened
//! ([`saltern_pubsub::zmq::RequiredResources`]). Refusing to start is harmless then, because no
//! minion depends on a master that never ran. The real number of minions is known only from the
//! replicated state, and it grows over time.
//!
//! This module never stops a master. A master with low limits still serves as many minions as fit,
//! votes, and stores the replicated state. Refusing to start would lose all of that at some
//! unrelated restart, and after an upgrade perhaps on all masters at once.
//!
//! Instead, the master logs what to change, at startup and whenever the fleet outgrows it. It logs
//! an error, because the shortage would otherwise go unnoticed until another master dies.

use saltern_node::Node;
use saltern_pubsub::zmq::{AvailableResources, RequiredResources};
use saltern_wire::cast;
use saltern_wire::master::MasterState;
use std::time::Duration;

/// The interval between checks of whether there are more accepted minions than this master's limits
/// allow. It can be long, because minion keys are accepted by people.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// Periodically checks whether this master could serve its share of the minions if another master
/// failed. Logs an error with the limits to raise each time a shortage begins. Never returns.
pub(super) async fn monitor(node: &Node, minions_max: Option<u64>) -> ! {
    let consensus = &node.consensus;
    let has_gateway = node.gateway.is_some();
    let mut is_reported = false;
    loop {
        let master_list = consensus.tables().decoded_master_list();
        let active = master_list.map_or(0, |master_list| {
            master_list.masters.iter().filter(|master| master.state == MasterState::Active).count()
        });

        // A stock minion that uses all masters at once counts in full on each of them.
        let accepted = consensus.tables().counts().accepted;
        let shared = node.presence.shared_sessions_of(consensus.id());
        let part = shared
            + failover_share(accepted.saturating_sub(shared), cast::saturating::<u64>(active));
        let remedies = limits_to_raise(part, minions_max, has_gateway, &AvailableResources::read());
        if !remedies.is_empty() && !is_reported {
            tracing::error!(
                accepted,
                "this master's limits are too low for the minions that it would serve if another \
                 master failed ({part}); set {}, then restart it",
                remedies.join(", ")
            );
        }

        is_reported = !remedies.is_empty();
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// Returns how many of the `accepted` minions each master has to serve if one of the `masters`
/// fails.
fn failover_share(accepted: u64, masters: u64) -> u64 {
    accepted.div_ceil(masters.saturating_sub(1).max(1))
}

/// Returns advice on which limits to raise in order to serve `minions` minions, each with its new
/// value. Checks the configured `minions_max` and the operating system's limits. The list is empty
/// if all suffice.
fn limits_to_raise(
    minions: u64,
    minions_max: Option<u64>,
    has_gateway: bool,
    system_limits: &AvailableResources,
) -> Vec<String> {
    let needs = RequiredResources::for_minions(minions).with_gateway(has_gateway);
    let mut remedies = Vec::new();
    if minions_max.is_some_and(|max| max < minions) {
        remedies.push(format!("minions_max to {minions} in master.yaml"));
    }

    if needs.descriptors > system_limits.descriptors {
        remedies.push(format!(
            "LimitNOFILE={} in the systemd unit (now {})",
            needs.descriptors, system_limits.descriptors
        ));
    }

    if needs.backlog > system_limits.backlog {
        remedies
            .push(format!("net.core.somaxconn={} (now {})", needs.backlog, system_limits.backlog));
    }

    // `tcp_mem` limits the memory of all TCP sockets. Its third number is the maximum, counted in
    // pages.
    if needs.socket_bytes > system_limits.socket_bytes {
        let needed = needs.socket_bytes;
        let available = system_limits.socket_bytes;
        remedies.push(format!(
            "the third value of net.ipv4.tcp_mem to the number of pages in {needed} bytes (now \
             {available} bytes)"
        ));
    }

    remedies
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLENTY: AvailableResources =
        AvailableResources { descriptors: u64::MAX, backlog: u64::MAX, socket_bytes: u64::MAX };

    #[test]
    fn a_masters_share_assumes_that_another_master_fails() {
        for (masters, expect) in
            [(0, 6_000), (1, 6_000), (2, 6_000), (3, 3_000), (5, 1_500), (8, 858)]
        {
            assert_eq!(failover_share(6_000, masters), expect, "{masters} masters");
        }
    }

    #[test]
    fn each_insufficient_limit_is_reported_with_its_required_value() {
        assert!(limits_to_raise(10_000, None, false, &PLENTY).is_empty());
        assert!(limits_to_raise(10_000, Some(10_000), false, &PLENTY).is_empty());

        // The system's limits are checked even if `minions_max` is not set.
        let low_limits =
            AvailableResources { descriptors: 20_000, backlog: 128, socket_bytes: 1 << 20 };
        let advice = limits_to_raise(10_000, None, false, &low_limits).join(", ");
        for expected in [
            "LimitNOFILE=24048 in the systemd unit (now 20000)",
            "net.core.somaxconn=4096",
            "tcp_mem",
        ] {
            assert!(advice.contains(expected), "{expected}: {advice}");
        }

        assert!(!advice.contains("minions_max"), "{advice}");
        assert_eq!(
            limits_to_raise(3_000, Some(2_000), false, &PLENTY),
            ["minions_max to 3000 in master.yaml"]
        );
    }
}
