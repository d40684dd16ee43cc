//! Runs of states while files and pillar move on, and masters are killed, frozen, cut off and
//! replaced.

use saltern_repository::MemoryRepository;
use saltern_sim::many::{differing, run_all};
use saltern_sim::{Nemesis, Options, runs};
use saltern_wire::fetch::Revisions;
use saltern_wire::files::{Environment, TreeKind};

fn of_seed(seed: u64) -> Options {
    Options { faults: 5, ..Options::new(Nemesis::Runs, seed) }
}

#[test]
fn every_run_has_the_revision_and_the_pillar_of_its_job() {
    for outcome in run_all(&[1, 2].map(of_seed), |_| ()) {
        assert!(outcome.broken.is_empty(), "{outcome}");
    }
}

#[test]
fn the_same_seed_gives_the_same_runs() {
    let wrong = differing(&[Options { faults: 1, ..of_seed(1) }]);
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn a_run_that_mixes_revisions_is_noticed() {
    let first = |tree| {
        [(
            Environment::base(),
            runs::write(&MemoryRepository::default(), tree, "1").expect("written"),
        )]
    };

    let named =
        Revisions { files: first(TreeKind::Files).into(), pillar: first(TreeKind::Pillar).into() };
    let judge = |last: &str| {
        let diff = format!("- files=1 pillar=1\n+ files=1 {last}");
        runs::judge(
            &named,
            &serde_json::json!({"file_|-second_|-/out_|-managed": {"changes": {"diff": diff}}}),
        )
    };

    assert_eq!(judge("files=1 pillar=1"), Ok(()));
    for (last, says) in
        [("files=2 pillar=1", "files 2"), ("files=1 pillar=3", "pillar 3"), ("", "not whole")]
    {
        assert!(judge(last).expect_err(last).contains(says));
    }
}
