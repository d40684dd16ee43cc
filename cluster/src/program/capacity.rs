//! Whether this master has room for its part of the fleet that the truth has accepted.
//!
//! `minions_max` is what an operator promises, and is checked before anything is opened
//! ([`saltern_pubsub::zmq::Needs`]): no minion depends on a master that never ran. How many minions
//! there are is known only from the open state, and fleets grow.
//!
//! **It never refuses** to start. A master with too little room serves as many minions as fit, has
//! a vote and holds the truth; one that ended for it would take all of that away, at a restart that
//! had nothing to do with it, and after an upgrade perhaps all masters at once. So it says what to
//! change, at the start and when the fleet outgrows it, as an error: the shortage only shows when
//! another master dies.

use saltern_consensus::handle::Consensus;
use saltern_pubsub::zmq::{Needs, Room};
use saltern_wire::cast;
use saltern_wire::master::MasterState;
use std::convert::Infallible;
use std::time::Duration;

/// How often it is looked whether the fleet has outgrown this master. Keys are accepted by people.
const LOOK_EVERY: Duration = Duration::from_secs(60);

/// Says what to change whenever there has come to be too little room, for as long as this master
/// runs.
pub(super) async fn follow(consensus: &Consensus, minions_max: Option<u64>) -> Infallible {
    let mut said = false;
    loop {
        let master_list = consensus.tables().master_list().and_then(|signed| signed.peek().ok());
        let active = master_list.map_or(0, |master_list| {
            master_list.masters.iter().filter(|master| master.state == MasterState::Active).count()
        });

        let accepted = consensus.tables().counts().accepted;
        let part = part(accepted, cast::saturating::<u64>(active));
        let remedies = remedies(part, minions_max, &Room::read());
        if !remedies.is_empty() && !said {
            tracing::error!(
                accepted,
                "too little room here for the {part} minions that are this master's part when \
                 another one is lost; set {}, and start it again",
                remedies.join(", ")
            );
        }

        said = !remedies.is_empty();
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// How many of the `accepted` minions work through one of `masters` when another one is lost.
fn part(accepted: u64, masters: u64) -> u64 {
    accepted.div_ceil(masters.saturating_sub(1).max(1))
}

/// What is to be set, and to what, for so many minions; nothing if there is room for them.
fn remedies(minions: u64, minions_max: Option<u64>, room: &Room) -> Vec<String> {
    let needs = Needs::of(minions);
    let mut remedies = Vec::new();
    if minions_max.is_some_and(|most| most < minions) {
        remedies.push(format!("minions_max to {minions} in the configuration"));
    }

    if needs.descriptors > room.descriptors {
        remedies.push(format!(
            "LimitNOFILE={} in the unit (it is {})",
            needs.descriptors, room.descriptors
        ));
    }

    if needs.backlog > room.backlog {
        remedies.push(format!("net.core.somaxconn={} (it is {})", needs.backlog, room.backlog));
    }

    if needs.socket_bytes > room.socket_bytes {
        let needed = needs.socket_bytes;
        let given = room.socket_bytes;
        remedies.push(format!(
            "the third number of net.ipv4.tcp_mem to {needed} bytes in pages (it is {given} bytes)"
        ));
    }

    remedies
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLENTY: Room = Room { descriptors: u64::MAX, backlog: u64::MAX, socket_bytes: u64::MAX };

    #[test]
    fn a_master_has_to_have_room_for_what_the_loss_of_another_one_brings() {
        for (masters, expect) in
            [(0, 6_000), (1, 6_000), (2, 6_000), (3, 3_000), (5, 1_500), (8, 858)]
        {
            assert_eq!(part(6_000, masters), expect, "{masters} masters");
        }
    }

    #[test]
    fn whatever_is_too_small_for_the_fleet_is_named_with_what_it_has_to_be() {
        assert!(remedies(10_000, None, &PLENTY).is_empty());
        assert!(remedies(10_000, Some(10_000), &PLENTY).is_empty());

        // minions_max is not set: the limit of open files counts all the same.
        let narrow = Room { descriptors: 20_000, backlog: 128, socket_bytes: 1 << 20 };
        let named = remedies(10_000, None, &narrow).join(", ");
        for words in
            ["LimitNOFILE=24048 in the unit (it is 20000)", "net.core.somaxconn=4096", "tcp_mem"]
        {
            assert!(named.contains(words), "{words}: {named}");
        }

        assert!(!named.contains("minions_max"), "{named}");
        assert_eq!(
            remedies(3_000, Some(2_000), &PLENTY),
            ["minions_max to 3000 in the configuration"]
        );
    }
}
