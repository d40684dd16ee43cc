//! Code that the tests of the simulation share.

use saltern_sim::parallel::run_all;
use saltern_sim::volume::Volume;
use saltern_sim::{Nemesis, Options};
use std::ops::RangeInclusive;

/// Runs `seeds` of the plan `nemesis` with `faults` faults each, asserts that all of them pass, and
/// returns their total volume.
pub fn run_seeds(nemesis: Nemesis, seeds: RangeInclusive<u64>, faults: usize) -> Volume {
    let runs: Vec<Options> =
        seeds.map(|seed| Options { faults, ..Options::new(nemesis, seed) }).collect();
    let mut volume = Volume::default();
    for outcome in run_all(&runs, |_| ()) {
        assert!(outcome.violations.is_empty(), "{outcome}");
        volume += outcome.volume;
    }

    println!("{volume}");
    volume
}
