//! Simulates the reactor while leaders fail, links break and masters install snapshots.

use saltern_sim::parallel::{check_determinism, run_all};
use saltern_sim::volume::Volume;
use saltern_sim::{Nemesis, Options};

fn options(seed: u64, faults: usize) -> Options {
    Options { faults, ..Options::new(Nemesis::Reactor, seed) }
}

/// Runs the first `seeds` seeds with `faults` faults each, asserts that all of them pass, and
/// returns their total volume.
pub fn run_seeds(seeds: u64, faults: usize) -> Volume {
    let runs: Vec<Options> = (1..=seeds).map(|seed| options(seed, faults)).collect();
    let mut volume = Volume::default();
    for outcome in run_all(&runs, |_| ()) {
        assert!(outcome.violations.is_empty(), "{outcome}");
        volume += outcome.volume;
    }

    println!("{volume}");
    volume
}

#[test]
fn no_reaction_is_lost_or_doubled() {
    let volume = run_seeds(2, 8);
    assert!(
        volume.leader_changes > 0
            && volume.partitions > 0
            && volume.snapshots > 0
            && volume.reactions > 500,
        "{volume}"
    );
}

#[test]
fn the_same_seed_gives_the_same_reactions() {
    let differences = check_determinism(&[options(1, 2)]);
    assert!(differences.is_empty(), "{differences:#?}");
}
