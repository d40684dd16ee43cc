//! Simulates state runs while files and pillar change, and while masters are killed, frozen,
//! partitioned and replaced.

use saltern_repository::MemoryRepository;
use saltern_sim::parallel::{check_determinism, run_all};
use saltern_sim::{Nemesis, Options, state_runs};
use saltern_wire::fetch::Revisions;
use saltern_wire::files::{Environment, TreeKind};

/// Returns the options for a simulation of state runs with five faults.
fn options_for_seed(seed: u64) -> Options {
    Options { faults: 5, ..Options::new(Nemesis::Runs, seed) }
}

#[test]
fn every_run_has_the_revision_and_the_pillar_of_its_job() {
    for outcome in run_all(&[1, 2].map(options_for_seed), |_| ()) {
        assert!(outcome.violations.is_empty(), "{outcome}");
    }
}

#[test]
fn the_same_seed_gives_the_same_runs() {
    let differences = check_determinism(&[Options { faults: 1, ..options_for_seed(1) }]);
    assert!(differences.is_empty(), "{differences:#?}");
}

#[test]
fn a_run_that_mixes_revisions_is_noticed() {
    let first_revision = |tree| {
        [(
            Environment::base(),
            state_runs::write_numbered_tree(&MemoryRepository::default(), tree, "1")
                .expect("written"),
        )]
    };

    // The job is pinned to revision 1 of both the files and the pillar.
    let job_revisions = Revisions {
        files: first_revision(TreeKind::Files).into(),
        pillar: first_revision(TreeKind::Pillar).into(),
        ..Revisions::default()
    };
    let check_run = |last: &str| {
        let diff = format!("- files=1 pillar=1\n+ files=1 {last}");
        state_runs::check_state_run(
            &job_revisions,
            &serde_json::json!({"file_|-second_|-/out_|-managed": {"changes": {"diff": diff}}}),
        )
    };

    assert_eq!(check_run("files=1 pillar=1"), Ok(()));
    for (last, expected) in
        [("files=2 pillar=1", "files 2"), ("files=1 pillar=3", "pillar 3"), ("", "not whole")]
    {
        assert!(check_run(last).expect_err(last).contains(expected));
    }
}
