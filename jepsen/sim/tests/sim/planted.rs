//! Nine of the planted bugs are caught in a few runs of the simulation; all of them:
//! `saltern-sim planted`.
//!
//! Each hunt runs the seed that catches its bug once more without it, and nothing may be broken
//! then.

use saltern_sim::hunt::Hunt;
use saltern_wire::testing::planted::Planted;
use std::path::Path;

/// Runs that one hunt may take.
const SEEDS_MAX: u64 = 8;

/// How the loss of a committed entry shows. The seed decides whether a checker of ours or Raft's
/// own assertion sees it first.
const COMMITTED_IS_LOST: &[&str] =
    &["applied different entries", "with a log that ends at", "self.committed()"];

fn caught(bug: Planted, says: &[&str]) {
    let program = Path::new(env!("CARGO_BIN_EXE_saltern-sim"));
    let caught = Hunt::of(bug).run(program, 1, SEEDS_MAX).expect("every run has an outcome");
    assert!(caught.is_caught(), "{caught}");
    let is_said = |broken: &String| says.iter().any(|words| broken.contains(words));
    assert!(caught.broken.iter().any(is_said), "none of {says:?} is among {:#?}", caught.broken);
}

#[test]
fn a_log_that_acknowledges_before_it_syncs_is_caught() {
    caught(Planted::AcknowledgeBeforeFsync, COMMITTED_IS_LOST);
}

#[test]
fn a_master_that_lets_minions_in_on_stale_keys_is_caught() {
    caught(Planted::AuthenticateFromStaleFollower, &["heard no majority since its start"]);
}

#[test]
fn a_master_that_goes_on_serving_a_rejected_key_is_caught() {
    caught(Planted::RejectedKeyServed, &["its key is rejected"]);
}

#[test]
fn a_master_that_gives_the_ca_away_is_caught() {
    caught(Planted::WholeKeyEach, &["make up the key of the CA"]);
}

/// Raft's own check sees that a follower would cut off what is committed. Where it is found, in the
/// middle of a run, a second panic may end the whole process.
#[test]
fn a_vote_that_is_not_on_disk_is_caught() {
    caught(Planted::VoteNotPersisted, &["panic: "]);
}

#[test]
fn a_mine_that_believes_wall_clocks_is_caught() {
    caught(Planted::MineByWallClock, &["P6"]);
}

#[test]
fn an_older_copy_that_votes_at_once_is_caught() {
    caught(Planted::OldCopyVotes, COMMITTED_IS_LOST);
}

#[test]
fn a_revision_that_is_announced_before_a_majority_holds_it_is_caught() {
    caught(Planted::AnnounceBeforeMajority, &["with 1 of 2 copies"]);
}

#[test]
fn a_minion_that_starts_before_its_slot_is_confirmed_is_caught() {
    caught(Planted::StartBeforeSlotConfirmed, &["P17"]);
}
