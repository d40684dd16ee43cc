//! Simulates pushes of files while masters are killed, frozen, partitioned and replaced, and while
//! they lose power or their git repositories.

use saltern_sim::parallel::{check_determinism, run_all};
use saltern_sim::pusher::PushResults;
use saltern_sim::{Nemesis, Options};

/// Returns the options for a simulation of file pushes with six faults.
fn options_for_seed(seed: u64) -> Options {
    Options { faults: 6, ..Options::new(Nemesis::Files, seed) }
}

#[test]
fn no_acknowledged_revision_is_lost_or_incomplete() {
    for outcome in run_all(&[1, 2, 3, 4].map(options_for_seed), |_| ()) {
        assert!(outcome.violations.is_empty(), "{outcome}");
    }
}

#[test]
fn the_same_seed_gives_the_same_pushes() {
    let differences = check_determinism(&[Options { faults: 2, ..options_for_seed(1) }]);
    assert!(differences.is_empty(), "{differences:#?}");
}

#[test]
fn a_lost_push_and_a_refused_push_that_took_effect_are_detected() {
    let pushes = PushResults { acknowledged: [1, 3].into(), refused: [2].into() };
    let violations = |list: &[u64]| {
        pushes.check_list("m1", list).iter().map(ToString::to_string).collect::<Vec<_>>()
    };
    assert!(violations(&[1, 3, 4]).is_empty(), "the outcome of 4 was unknown");
    assert_eq!(violations(&[3]), ["push 1 was acknowledged and is missing on m1"]);
    assert_eq!(violations(&[1, 2, 3]), ["P12: m1 has push 2, which was refused"]);
}
