//! Checks that the simulation catches 33 of the planted bugs (mistakes that a test switches on)
//! within a few runs. `saltern-sim planted` tries all of them.
//!
//! The seed that catches a bug is run again without the bug, and must then show no violation.

use saltern_sim::hunt::Hunt;
use saltern_wire::testing::planted::Planted;
use std::path::Path;

/// The maximum number of seeds with which to try to catch one deliberately planted bug.
const SEEDS_MAX: u64 = 8;

/// The messages that indicate the loss of a committed entry. Depending on the seed, either one of
/// our checkers or Raft's own assertion detects the loss first.
const COMMITTED_IS_LOST: &[&str] = &[
    "applied different entries",
    "with a log that ends at",
    "self.committed()",
    "differs from that of the majority",
];

/// The message that indicates a doubled reaction.
const REACTION_IS_DOUBLED: &[&str] = &[" started 2 times"];

/// Switches on the deliberate `bug`, and asserts that the simulation catches it with a violation
/// that contains one of the `expected` texts.
fn assert_caught(bug: Planted, expected: &[&str]) {
    assert_caught_within(SEEDS_MAX, bug, expected);
}

/// Does the same as [`assert_caught`] for a bug at which the plan aims a fault. The first seed must
/// catch it, so that the test fails if the fault misses its aim.
fn assert_caught_at_once(bug: Planted, expected: &[&str]) {
    assert_caught_within(1, bug, expected);
}

fn assert_caught_within(seeds_max: u64, bug: Planted, expected: &[&str]) {
    let program = Path::new(env!("CARGO_BIN_EXE_saltern-sim"));
    let hunt = Hunt::for_bug(bug).run(program, 1, seeds_max).expect("every run has an outcome");
    assert!(hunt.is_caught(), "{hunt}");

    let is_expected = |violation: &String| expected.iter().any(|text| violation.contains(text));
    assert!(
        hunt.violations.iter().any(is_expected),
        "none of {expected:?} is among {:#?}",
        hunt.violations
    );
}

#[test]
fn a_log_that_acknowledges_before_it_syncs_is_caught() {
    assert_caught(Planted::AcknowledgeBeforeFsync, COMMITTED_IS_LOST);
}

#[test]
fn a_master_that_lets_minions_in_on_stale_keys_is_caught() {
    assert_caught(Planted::AuthenticateFromStaleFollower, &["heard no majority since its start"]);
}

#[test]
fn a_master_that_keeps_serving_a_rejected_key_is_caught() {
    assert_caught(Planted::RejectedKeyServed, &["its key is rejected"]);
}

#[test]
fn a_master_that_leaks_the_ca_key_is_caught() {
    assert_caught(Planted::WholeKeyEach, &["make up the key of the CA"]);
}

/// Raft's own assertion detects that a follower would truncate committed entries. It panics in the
/// middle of a run, and a second panic may then abort the whole process, so any panic counts.
#[test]
fn a_vote_that_is_not_on_disk_is_caught() {
    assert_caught(Planted::VoteNotPersisted, &["panic: "]);
}

#[test]
fn a_mine_that_trusts_wall_clocks_is_caught() {
    assert_caught(Planted::MineByWallClock, &["P6"]);
}

#[test]
fn a_rolled_back_master_that_votes_immediately_is_caught() {
    assert_caught(Planted::OldCopyVotes, COMMITTED_IS_LOST);
}

#[test]
fn a_revision_that_is_announced_before_a_majority_holds_it_is_caught() {
    assert_caught(Planted::AnnounceBeforeMajority, &["with 1 of 2 copies"]);
}

#[test]
fn a_minion_that_starts_before_its_slot_is_confirmed_is_caught() {
    assert_caught(Planted::StartBeforeSlotConfirmed, &["P17"]);
}

#[test]
fn a_step_from_an_outdated_row_is_caught() {
    assert_caught_at_once(Planted::StepVersionNotChecked, REACTION_IS_DOUBLED);
}

#[test]
fn a_cursor_that_moves_in_its_own_entry_is_caught() {
    assert_caught_at_once(Planted::CursorInOwnEntry, REACTION_IS_DOUBLED);
}

#[test]
fn a_rule_that_reads_events_from_memory_is_caught() {
    assert_caught_at_once(Planted::EventsFromMemory, &[" was lost"]);
}

#[test]
fn a_minion_event_that_is_accepted_twice_is_caught() {
    assert_caught(Planted::EventNumberNotChecked, REACTION_IS_DOUBLED);
}

#[test]
fn an_outside_call_before_its_claim_is_caught() {
    assert_caught_at_once(Planted::CallBeforeClaim, &["on server started"]);
}

#[test]
fn a_job_that_ignores_the_earlier_jobs_of_its_rule_is_caught() {
    assert_caught_at_once(Planted::EarlierJobsIgnored, &["was still running", "started after"]);
}

#[test]
fn a_new_leader_that_restarts_a_schedule_is_caught() {
    assert_caught(Planted::NewLeaderRestartsSchedule, &[" was lost"]);
}

#[test]
fn a_schedule_that_follows_one_wrong_clock_is_caught() {
    assert_caught(Planted::ScheduleByLeaderClock, &[" ms early"]);
}

#[test]
fn a_due_time_that_is_not_journalled_is_caught() {
    assert_caught(Planted::DueTimeNotJournalled, &[" started 2 times", "not in the timetable"]);
}

#[test]
fn a_scheduled_run_that_is_accepted_twice_is_caught() {
    assert_caught(Planted::RunNumberNotChecked, &[" arrived 2 times"]);
}

#[test]
fn a_returner_position_outside_of_the_transaction_is_caught() {
    assert_caught(Planted::PositionOutsideTransaction, &[" arrived 2 times"]);
}

#[test]
fn a_returner_that_skips_a_failed_batch_is_caught() {
    assert_caught(Planted::FailedBatchSkipped, &[" never arrived"]);
}

#[test]
fn an_orchestration_that_is_rendered_again_is_caught() {
    assert_caught(Planted::NewLeaderRendersOrchestration, &["its steps come from the versions"]);
}

#[test]
fn an_orchestration_step_that_is_restarted_is_caught() {
    assert_caught(Planted::NewLeaderRestartsStep, &[" started 2 times on "]);
}

#[test]
fn a_rollout_that_does_not_count_unfinished_minions_is_caught() {
    assert_caught(
        Planted::UnfinishedHostsNotCounted,
        &["started beyond the budget", "started beyond the concurrency"],
    );
}

#[test]
fn a_rollout_that_ignores_a_late_failure_is_caught() {
    assert_caught(Planted::LateFailureIgnored, &["after the late failure of"]);
}

#[test]
fn a_rollout_that_goes_on_after_a_wave_with_no_healthy_minion_is_caught() {
    assert_caught(Planted::UnhealthyWavePassed, &["which had no healthy minion"]);
}

#[test]
fn a_rollback_that_keeps_the_new_pillar_is_caught() {
    assert_caught(Planted::RollbackKeepsNewPillar, &["instead of its last good run"]);
}

#[test]
fn a_minion_that_applies_an_older_revision_is_caught() {
    assert_caught(Planted::OlderRevisionApplied, &["went back from"]);
}

#[test]
fn a_schedule_that_gets_a_staged_revision_is_caught() {
    assert_caught(Planted::StagedRevisionServed, &["applied the staged"]);
}

#[test]
fn a_restore_that_does_not_freeze_the_minions_is_caught() {
    assert_caught(Planted::RestoreFreezeSkipsMinions, &["unasked before the restore's release"]);
}

#[test]
fn a_machine_that_is_judged_by_a_lagging_listing_is_caught() {
    assert_caught(Planted::EmptyListingTrusted, &["was created twice", "is reported as destroyed"]);
}

#[test]
fn a_machine_that_leaves_its_key_behind_is_caught() {
    assert_caught(Planted::DestroyedMachineKeepsKey, &["the accepted key of"]);
}

#[test]
fn a_machine_whose_duplicate_is_not_reported_is_caught() {
    assert_caught(Planted::DuplicateNotReported, &["the duplicate "]);
}
