//! Simulates the reactor while leaders fail, links break and masters install snapshots.

use crate::support::run_seeds;
use saltern_sim::parallel::check_determinism;
use saltern_sim::{Nemesis, Options};

#[test]
fn no_reaction_is_lost_or_doubled() {
    let volume = run_seeds(Nemesis::Reactor, 1..=2, 8);
    assert!(
        volume.leader_changes > 0
            && volume.partitions > 0
            && volume.snapshots > 0
            && volume.reactions > 500,
        "{volume}"
    );

    // A trap does nothing if its moment does not come, and the run then passes without it.
    assert!(volume.event_traps > 0, "no leader was deposed at an event: {volume}");
    assert!(volume.call_traps > 0, "no leader was deposed at a call: {volume}");
    assert!(volume.backlog_traps > 0, "the masters never restarted with a backlog: {volume}");
}

/// Each of the ten minions stores ten events, and each event asks for three jobs.
#[test]
fn events_that_wait_for_an_outage_take_effect_once_and_in_order() {
    let volume = run_seeds(Nemesis::Backlog, 1..=2, 10);
    assert!(volume.reactions >= 2 * 100 * 3, "{volume}");
}

#[test]
fn the_same_seed_gives_the_same_reactions() {
    let options = Options { faults: 2, ..Options::new(Nemesis::Reactor, 1) };
    let differences = check_determinism(&[options]);
    assert!(differences.is_empty(), "{differences:#?}");
}
