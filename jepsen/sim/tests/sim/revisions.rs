//! Simulates pushes, rollouts, schedules and a restore, with the real state engine on the minions.

use crate::support::run_seeds;
use saltern_sim::check::revisions::Situation;
use saltern_sim::parallel::check_determinism;
use saltern_sim::{Nemesis, Options};

#[test]
fn every_host_gets_the_revisions_that_the_operator_meant() {
    let volume = run_seeds(Nemesis::Revisions, 1..=2, 9);
    assert_eq!(volume.revisions.count(Situation::ReleasedWithPause), 2, "{volume}");
    assert!(volume.revisions.count(Situation::LeftOutAfterRestore) > 0, "{volume}");
}

#[test]
fn the_same_seed_gives_the_same_state_runs_and_restore() {
    let options = Options { faults: 3, ..Options::new(Nemesis::Revisions, 1) };
    let differences = check_determinism(&[options]);
    assert!(differences.is_empty(), "{differences:#?}");
}
