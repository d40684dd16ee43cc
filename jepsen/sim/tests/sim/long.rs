//! Simulations at full size, which only `ops/test --all` runs.

use crate::support::run_seeds;
use saltern_sim::Nemesis;

#[test]
fn no_reaction_is_lost_or_doubled_in_a_thousand_faults() {
    let volume = run_seeds(Nemesis::Reactor, 1..=40, 25);
    let kinds = [volume.leader_changes, volume.partitions, volume.snapshots];
    assert!(kinds.iter().sum::<usize>() >= 1_000, "{volume}");
    assert!(kinds.iter().all(|count| *count >= 100), "{volume}");
}

#[test]
fn no_occurrence_is_lost_or_doubled_in_a_thousand_leader_failures() {
    let volume = run_seeds(Nemesis::Schedules, 1..=60, 25);
    assert!(volume.leader_changes >= 1_000, "{volume}");
    assert!(volume.clock_jumps >= 300 && volume.snapshots >= 100, "{volume}");
}

#[test]
fn nothing_is_lost_or_doubled_in_six_outages_of_an_hour() {
    let volume = run_seeds(Nemesis::Outage, 3..=8, 30);
    assert!(volume.occurrences >= 6 * 240, "{volume}");
}
