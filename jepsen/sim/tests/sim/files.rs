//! Pushes while masters are killed, frozen, cut off and replaced, lose their power and lose their
//! repositories.

use saltern_sim::many::{differing, run_all};
use saltern_sim::pusher::Told;
use saltern_sim::{Nemesis, Options};

fn of_seed(seed: u64) -> Options {
    Options { faults: 6, ..Options::new(Nemesis::Files, seed) }
}

#[test]
fn no_acknowledged_revision_is_lost_and_none_is_half() {
    for outcome in run_all(&[1, 2, 3, 4].map(of_seed), |_| ()) {
        assert!(outcome.broken.is_empty(), "{outcome}");
    }
}

#[test]
fn the_same_seed_gives_the_same_pushes() {
    let wrong = differing(&[Options { faults: 2, ..of_seed(1) }]);
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn a_lost_push_and_a_refused_one_that_won_are_noticed() {
    let told = Told { acknowledged: [1, 3].into(), refused: [2].into() };
    let found =
        |list: &[u64]| told.judge("m1", list).iter().map(ToString::to_string).collect::<Vec<_>>();
    assert!(found(&[1, 3, 4]).is_empty(), "the outcome of 4 was unknown");
    assert_eq!(found(&[3]), ["push 1 was acknowledged and is missing on m1"]);
    assert_eq!(found(&[1, 2, 3]), ["P12: m1 has push 2, which was refused"]);
}
