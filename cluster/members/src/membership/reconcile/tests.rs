//! Tests of the leader's choice of the next membership step. It takes one step at a time, and never
//! removes a voter that the quorum needs.

use super::super::tests::{edit_master, group, ids, master_list};
use super::*;

/// Returns the next membership step that the leader, master 1, would take if only the masters with
/// the `reachable` ids respond.
fn decide(
    master_list: &MasterList,
    group: &LeaderState,
    reachable: &[u64],
) -> Result<Option<ReconcileStep>, String> {
    decide_with_ineligible(master_list, group, reachable, &[])
}

/// Returns the next step that the leader, master 1, would take if the `ineligible` learners must
/// not be promoted.
fn decide_with_ineligible(
    master_list: &MasterList,
    group: &LeaderState,
    reachable: &[u64],
    ineligible: &[u64],
) -> Result<Option<ReconcileStep>, String> {
    next_step(&MembershipView {
        own: MasterId(1),
        master_list,
        group,
        reachable: &ids(reachable),
        ineligible: &ids(ineligible),
    })
}

/// Returns the ids of the new voters in `step`. Panics if it is not a change of voters.
fn voters(step: Result<Option<ReconcileStep>, String>) -> Vec<u64> {
    match step {
        Ok(Some(ReconcileStep::SetVoters { voters, .. })) => {
            voters.into_iter().map(|id| id.0).collect()
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_joiner_becomes_a_learner_then_a_voter_then_active() {
    let mut desired = master_list(&[1, 2], &[]);
    edit_master(&mut desired, 2, |master| master.state = MasterState::Joining);
    assert_eq!(
        decide(&desired, &group(&[1], &[]), &[1]),
        Ok(Some(ReconcileStep::AddLearner(MasterId(2))))
    );

    let mut lagging = group(&[1], &[2]);
    lagging.matched.insert(MasterId(2), Some(10_000 - LAG_MAX - 1));
    assert_eq!(decide(&desired, &lagging, &[1, 2]), Ok(None), "a lagging learner is not promoted");

    // A learner that has caught up is promoted, unless it is ineligible.
    assert_eq!(
        decide_with_ineligible(&desired, &group(&[1], &[2]), &[1, 2], &[2])
            .map(|step| matches!(step, Some(ReconcileStep::SetVoters { .. }))),
        Ok(false)
    );
    assert_eq!(voters(decide(&desired, &group(&[1], &[2]), &[1, 2])), [1, 2]);
    assert_eq!(
        decide(&desired, &group(&[1, 2], &[]), &[1, 2]),
        Ok(Some(ReconcileStep::Activate(MasterId(2))))
    );
}

#[test]
fn a_demoted_master_is_not_promoted_again_by_itself() {
    assert_eq!(decide(&master_list(&[1, 2], &[3]), &group(&[1, 2], &[3]), &[1, 2, 3]), Ok(None));
    assert_eq!(
        voters(decide(&master_list(&[1, 2], &[3]), &group(&[1, 2, 3], &[]), &[1, 2, 3])),
        [1, 2]
    );
}

#[test]
fn a_sixth_master_waits_for_a_voter_slot_and_swaps_with_a_demoted_voter_in_one_step() {
    let six = master_list(&[1, 2, 3, 4, 5, 6], &[]);
    assert_eq!(decide(&six, &group(&[1, 2, 3, 4, 5], &[6]), &[1, 2, 3, 4, 5, 6]), Ok(None));
    let swapped = master_list(&[1, 2, 3, 4, 6], &[5]);
    assert_eq!(
        voters(decide(&swapped, &group(&[1, 2, 3, 4, 5], &[6]), &[1, 2, 3, 4, 5, 6])),
        [1, 2, 3, 4, 6]
    );
}

#[test]
fn a_leaving_leader_hands_over_to_a_caught_up_voter_that_is_not_draining() {
    let all_three = [1, 2, 3];
    let successor_id =
        |desired: &MasterList, group: &LeaderState| match decide(desired, group, &all_three) {
            Ok(Some(ReconcileStep::HandOver { successor, .. })) => successor.0,
            other => panic!("{other:?}"),
        };

    // The leader can leave in three ways: it is removed, demoted or drained.
    let mut removed = master_list(&[1, 2, 3], &[]);
    let mut demoted = master_list(&[2, 3], &[1]);
    removed.masters.remove(0);
    let mut draining = master_list(&[1, 2, 3], &[]);
    edit_master(&mut draining, 1, |master| master.state = MasterState::Draining);

    let mut lagging = group(&[1, 2, 3], &[]);
    lagging.matched.insert(MasterId(2), Some(1));
    for desired in [&removed, &demoted, &draining] {
        assert_eq!(successor_id(desired, &group(&[1, 2, 3], &[])), 2);
        assert_eq!(successor_id(desired, &lagging), 3, "m2 lags, so m3 is chosen");
    }

    edit_master(&mut demoted, 2, |master| master.state = MasterState::Draining);
    assert_eq!(
        successor_id(&demoted, &group(&[1, 2, 3], &[])),
        3,
        "m2 is draining, so m3 is chosen"
    );
}

#[test]
fn a_needed_voter_stays_and_a_dead_one_may_go() {
    let mut desired = master_list(&[1, 2, 3], &[]);
    desired.masters.pop();
    let three = group(&[1, 2, 3], &[]);
    let reason = decide(&desired, &three, &[1, 3]).expect_err("m2 is dead");
    assert!(
        reason.contains("only 1 of the resulting voters") && reason.contains("needs 2"),
        "{reason}"
    );
    assert_eq!(
        decide(&desired, &three, &[1, 2]),
        Ok(Some(ReconcileStep::Remove(MasterId(3)))),
        "m3 itself is dead"
    );

    let reason = decide(&master_list(&[1, 2], &[3]), &three, &[1, 3]).expect_err("m2 is dead");
    assert!(reason.contains("cannot change the voters yet"), "{reason}");
}

#[test]
fn a_change_that_was_left_half_done_is_finished_before_anything_else() {
    let mut joint = group(&[1, 2, 3], &[]);
    joint.joint = true;
    assert_eq!(
        decide(&master_list(&[1, 2], &[]), &joint, &[1]),
        Ok(Some(ReconcileStep::LeaveJointConsensus))
    );
}

#[test]
fn a_step_reports_its_resulting_voters_so_that_they_can_be_probed_first() {
    let three = ids(&[1, 2, 3]);
    let two = ids(&[1, 2]);
    let demoted = ReconcileStep::SetVoters { voters: two.clone(), why: String::new() };
    assert_eq!(demoted.voters_after(&three), Some(two.clone()));
    assert_eq!(ReconcileStep::Remove(MasterId(3)).voters_after(&three), Some(two.clone()));
    assert_eq!(
        ReconcileStep::Remove(MasterId(4)).voters_after(&three),
        None,
        "removing a learner does not change the voters"
    );
    assert_eq!(ReconcileStep::LeaveJointConsensus.voters_after(&three), None);

    // One of the two remaining voters has died since the last probe.
    let refused =
        require_reachable_majority(&two, &ids(&[1])).expect_err("one of two is no majority");
    assert_eq!(
        refused,
        "only 1 of the resulting voters would be reachable (total: 2), and a quorum needs 2"
    );
    assert_eq!(require_reachable_majority(&three, &two), Ok(()));
    assert!(require_reachable_majority(&ids(&[]), &three).is_err(), "no voters, no quorum");
}

#[test]
fn the_ca_key_is_shared_before_its_only_holder_leaves() {
    let key = saltern_wire::crypto::Identity::from_seed([7; 32]).public_key();
    let founder_alone = Holders::single(1, MasterId(1), key);

    assert!(reshares_after_change(&founder_alone, &ids(&[1, 2, 3])));
    assert!(!reshares_after_change(&founder_alone, &ids(&[2, 3])));
    assert!(!reshares_after_change(&founder_alone, &ids(&[2])));
}
