//! Simulations at full size, which plain `ops/test` leaves out.

use crate::support::run_seeds;
use saltern_sim::parallel::check_determinism;
use saltern_sim::volume::Volume;
use saltern_sim::{Nemesis, Options};

#[test]
fn no_reaction_is_lost_or_doubled_in_a_thousand_faults() {
    let volume = run_seeds(Nemesis::Reactor, 1..=40, 25);
    let kinds = [volume.leader_changes, volume.partitions, volume.snapshots];
    assert!(kinds.iter().sum::<usize>() >= 1_000, "{volume}");
    assert!(kinds.iter().all(|count| *count >= 100), "{volume}");
}

/// Each of the ten minions stores a hundred events, and each event asks for three jobs.
#[test]
fn a_thousand_events_that_wait_for_an_outage_take_effect_once_and_in_order() {
    let volume = run_seeds(Nemesis::Backlog, 1..=2, 100);
    assert!(volume.reactions >= 2 * 1_000 * 3 && volume.leader_changes >= 4, "{volume}");
}

/// Runs the plan `schedules` on the date that `first_seed` selects, until the leader has changed
/// 334 times. The three dates together make over 1,000 changes.
fn fail_leaders_under_schedules(first_seed: u64) {
    let mut volume = Volume::default();
    let mut seeds = (first_seed..100).step_by(3);
    while volume.leader_changes < 334 {
        let seed = seeds.next().expect("the faults of the plan depose leaders");
        volume += run_seeds(Nemesis::Schedules, seed..=seed, 25);
    }

    println!("in total: {volume}");
    assert!(volume.clock_jumps >= 50 && volume.snapshots >= 10 && volume.skips > 0, "{volume}");
}

#[test]
fn schedules_survive_failing_leaders_on_an_ordinary_day() {
    fail_leaders_under_schedules(1);
}

#[test]
fn schedules_survive_failing_leaders_while_summer_time_begins() {
    fail_leaders_under_schedules(2);
}

#[test]
fn schedules_survive_failing_leaders_while_summer_time_ends() {
    fail_leaders_under_schedules(3);
}

/// Runs one seed of the plan `nemesis` after another, until the leader has changed 1,000 times.
fn fail_a_thousand_leaders(nemesis: Nemesis) -> Volume {
    let mut volume = Volume::default();
    let mut seeds = 1..60;
    while volume.leader_changes < 1_000 {
        let seed = seeds.next().expect("the faults of the plan depose leaders");
        volume += run_seeds(nemesis, seed..=seed, 50);
    }

    println!("in total: {volume}");
    assert!(volume.partitions >= 100 && volume.snapshots >= 10, "{volume}");
    volume
}

#[test]
fn no_step_is_lost_or_doubled_in_a_thousand_leader_failures() {
    let volume = fail_a_thousand_leaders(Nemesis::Orchestration);
    assert!(volume.steps >= 1_000, "{volume}");
}

#[test]
fn rollouts_keep_their_budget_in_a_thousand_leader_failures() {
    let volume = fail_a_thousand_leaders(Nemesis::Rollouts);
    assert!(volume.rollouts_succeeded >= 30 && volume.rollouts_stopped >= 30, "{volume}");
    assert!(volume.minions_lost > 0 && volume.minions_absent > 0, "{volume}");
}

/// Runs 50 of the 200 seeds of the plan `revisions`, which have to bring up every situation that
/// its checker counts.
fn change_revisions_in_fifty_seeds(first_seed: u64) {
    let volume = run_seeds(Nemesis::Revisions, first_seed..=first_seed + 49, 9);
    let missing = volume.revisions.missing();
    assert!(missing.is_empty(), "no run had {missing:?}: {volume}");
    assert!(volume.leader_changes >= 200, "{volume}");
}

#[test]
fn hosts_get_the_right_revisions_in_seeds_1_to_50() {
    change_revisions_in_fifty_seeds(1);
}

#[test]
fn hosts_get_the_right_revisions_in_seeds_51_to_100() {
    change_revisions_in_fifty_seeds(51);
}

#[test]
fn hosts_get_the_right_revisions_in_seeds_101_to_150() {
    change_revisions_in_fifty_seeds(101);
}

#[test]
fn hosts_get_the_right_revisions_in_seeds_151_to_200() {
    change_revisions_in_fifty_seeds(151);
}

#[test]
fn no_machine_is_doubled_or_leaked_in_a_thousand_failures_of_leaders_and_cloud_minions() {
    let volume = run_seeds(Nemesis::Machines, 1..=13, 50);
    assert!(volume.leader_changes + volume.minion_crashes >= 1_000, "{volume}");
    assert!(volume.enrolled >= 100 && volume.duplicates >= 10, "{volume}");
}

#[test]
fn the_same_seed_gives_the_same_machines() {
    let options = Options { faults: 6, ..Options::new(Nemesis::Machines, 1) };
    let differences = check_determinism(&[options]);
    assert!(differences.is_empty(), "{differences:#?}");
}

#[test]
fn nothing_is_lost_or_doubled_in_an_outage_with_a_crash_every_two_minutes() {
    let volume = run_seeds(Nemesis::Outage, 3..=4, 30);
    assert!(volume.occurrences >= 2 * 240 && volume.dropped > 0, "{volume}");
}
