//! Simulates clusters of every shape. The tests run sixty fixed seeds, twenty random ones, and the
//! seeds that once found a bug. They also run some seeds twice to check determinism.
//!
//! `SALTERN_SIM_SEEDS=N` runs N random seeds instead of twenty.
//! A random seed that fails is added to `jepsen/seeds.txt`. Commit that file with the fix.

use saltern_sim::parallel::{SimOutcome, check_determinism, run_all};
use saltern_sim::plan::shape::ClusterShape;
use saltern_sim::{Nemesis, Options, seeds};
use std::collections::hash_map::RandomState;
use std::hash::BuildHasher;
use std::path::Path;

/// The number of faults in each run. It is large enough to include a power cut of all masters, and
/// small enough that eighty runs stay fast.
const FAULTS: usize = 4;

/// The maximum number of machines in a simulated cluster. Larger clusters take several times as
/// long, so they are left to the long-running test script `jepsen/campaign`.
const HOSTS_MAX: usize = 7;

/// Returns options for `count` runs with all kinds of faults. The seeds count up from `first`,
/// skipping those whose cluster has more than `HOSTS_MAX` machines.
fn full_nemesis_runs(first: u64, count: usize) -> Vec<Options> {
    let small = |seed: &u64| ClusterShape::of(Nemesis::Full, *seed).hosts().count() <= HOSTS_MAX;
    let seeds = (first..).filter(small).take(count);
    seeds.map(|seed| Options { faults: FAULTS, ..Options::new(Nemesis::Full, seed) }).collect()
}

/// Asserts that no run had a violation and that every run performed more than 20 operations. The
/// panic message lists each failed run with the command that replays it.
fn assert_all_pass(outcomes: &[SimOutcome]) {
    let broken: Vec<String> = outcomes
        .iter()
        .filter(|outcome| !outcome.violations.is_empty())
        .map(ToString::to_string)
        .collect();
    assert!(
        broken.is_empty(),
        "{} of {} runs broke something:\n{}",
        broken.len(),
        outcomes.len(),
        broken.join("\n")
    );

    assert!(
        outcomes.iter().all(|outcome| outcome.operations > 20),
        "a run without operations shows nothing"
    );
}

/// Plain `ops/test` runs this test. It has few seeds, because that build is not optimised.
#[test]
fn four_seeds_keep_every_promise() {
    assert_all_pass(&run_all(&full_nemesis_runs(61, 4), |_| ()));
}

#[test]
fn sixty_seeds_keep_every_promise() {
    assert_all_pass(&run_all(&full_nemesis_runs(1, 60), |_| ()));
}

#[test]
fn fresh_seeds_keep_every_promise() {
    let count =
        std::env::var("SALTERN_SIM_SEEDS").ok().and_then(|count| count.parse().ok()).unwrap_or(20);
    let random = RandomState::new().hash_one(std::process::id());
    let first = random >> 16;
    println!("{count} seeds from {first} on");

    let outcomes = run_all(&full_nemesis_runs(first, count), |_| ());
    for outcome in &outcomes {
        if seeds::save_seed(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../seeds.txt"), outcome)
            .expect("jepsen/seeds.txt is writable")
        {
            println!("kept in jepsen/seeds.txt: {}", outcome.options);
        }
    }

    assert_all_pass(&outcomes);
}

#[test]
fn seeds_that_once_found_a_bug_keep_every_promise() {
    let runs = seeds::regression_seeds();
    assert!(runs.len() >= 7, "some seeds in jepsen/seeds.txt were not parsed: {runs:?}");
    assert_all_pass(&run_all(&runs, |_| ()));
}

#[test]
fn a_master_rolled_back_to_an_older_copy_breaks_no_promise() {
    let of_seed = |seed| Options { faults: FAULTS, ..Options::new(Nemesis::Rollback, seed) };
    assert_all_pass(&run_all(&(1..=8).map(of_seed).collect::<Vec<_>>(), |_| ()));
}

#[test]
fn no_batch_exceeds_its_size_while_claims_and_their_answers_are_lost() {
    let of_seed = |seed| Options { faults: 2 * FAULTS, ..Options::new(Nemesis::Batches, seed) };
    assert_all_pass(&run_all(&[1, 2, 3].map(of_seed), |_| ()));
}

#[test]
fn the_classic_plan_keeps_every_promise() {
    assert_all_pass(&run_all(&[2, 5, 7].map(|seed| Options::new(Nemesis::Classic, seed)), |_| ()));
}

#[test]
fn the_same_seed_gives_the_same_bytes() {
    let classic =
        (1..=2).map(|seed| Options { faults: FAULTS, ..Options::new(Nemesis::Classic, seed) });
    let all: Vec<Options> = classic.chain(full_nemesis_runs(1, 3)).collect();
    let differences = check_determinism(&all);
    assert!(differences.is_empty(), "{differences:#?}");
}
