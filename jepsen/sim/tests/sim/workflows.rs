//! Simulates orchestrations and rollouts while one leader after another fails.

use crate::support::run_seeds;
use saltern_sim::parallel::check_determinism;
use saltern_sim::{Nemesis, Options};

#[test]
fn no_step_of_an_orchestration_is_lost_or_doubled() {
    let volume = run_seeds(Nemesis::Orchestration, 1..=2, 10);
    assert!(volume.leader_changes >= 5 && volume.steps >= 40, "{volume}");
}

#[test]
fn a_rollout_starts_no_minion_beyond_its_budget() {
    let volume = run_seeds(Nemesis::Rollouts, 1..=2, 15);
    assert!(
        volume.leader_changes >= 5 && volume.rollouts_succeeded > 0 && volume.rollouts_stopped > 0,
        "{volume}"
    );
}

#[test]
fn the_same_seed_gives_the_same_steps_and_waves() {
    let options = [Nemesis::Orchestration, Nemesis::Rollouts]
        .map(|nemesis| Options { faults: 2, ..Options::new(nemesis, 1) });
    let differences = check_determinism(&options);
    assert!(differences.is_empty(), "{differences:#?}");
}
