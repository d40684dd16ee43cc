//! Tests of membership plans. A change that would lose the quorum is refused with the relevant
//! numbers, and a change that is already in effect does nothing.

use super::super::tests::{edit_master, ids, master_list};
use super::*;

/// Returns a cluster that master 1 leads, in which no member lags and master 2 has 40 minions.
fn situation<'a>(
    master_list: &'a MasterList,
    voters: &[u64],
    reachable: &[u64],
) -> ClusterSituation<'a> {
    ClusterSituation {
        master_list,
        voters: ids(voters),
        reachable: ids(reachable),
        lag: master_list.masters.iter().map(|master| (master.id, 0)).collect(),
        missing_files: BTreeSet::new(),
        short_of_space: BTreeSet::new(),
        leader: Some(MasterId(1)),
        minions: BTreeMap::from([(MasterId(2), 40)]),
    }
}

fn planned(
    situation: &ClusterSituation<'_>,
    change: MemberChange,
    name_or_id: &str,
) -> MembershipPlan {
    situation.plan(change, name_or_id).expect("the master exists")
}

/// Asserts that `plan` is refused and changes nothing, and returns the reason.
fn refusal_reason(plan: &MembershipPlan) -> &str {
    assert!(plan.next.is_none() && plan.view.steps.is_empty(), "{plan:?}");
    plan.view.refused.as_deref().expect("refused")
}

/// Checks that a demotion or removal is refused if too few reachable voters would remain.
///
/// `master_list` takes the ids of the voters and of the learners. `situation` takes that list, the
/// ids of the current voters, and the ids of the reachable masters.
#[test]
fn a_change_that_would_lose_the_quorum_is_refused_with_numbers_and_a_remedy() {
    // With m3 dead, the cluster cannot do without m2.
    let three = master_list(&[1, 2, 3], &[]);
    let one_dead = situation(&three, &[1, 2, 3], &[1, 2]);
    for change in [MemberChange::Demote, MemberChange::Remove] {
        let plan = planned(&one_dead, change, "m2");
        let reason = refusal_reason(&plan);
        assert!(
            reason.contains("1 of 2 voters would be reachable and a quorum needs 2")
                && reason.contains("bring m3 back"),
            "{reason}"
        );
    }

    // The dead master itself can be removed. The cluster tolerates no further failure, before or
    // after.
    let plan = planned(&one_dead, MemberChange::Remove, "m3");
    assert_eq!(plan.view.tolerance, (0, 0));
    assert_eq!(plan.next.expect("the dead master can be removed").masters.len(), 2);

    // The last voter can be neither demoted nor removed, even if a learner remains.
    let one = master_list(&[1], &[]);
    assert!(
        refusal_reason(&planned(&situation(&one, &[1], &[1]), MemberChange::Demote, "m1"))
            .contains("only voter")
    );
    assert!(
        refusal_reason(&planned(&situation(&one, &[1], &[1]), MemberChange::Remove, "m1"))
            .contains("only master")
    );

    let with_learner = master_list(&[1], &[2]);
    assert!(
        refusal_reason(&planned(
            &situation(&with_learner, &[1], &[1, 2]),
            MemberChange::Remove,
            "m1"
        ))
        .contains("only voter")
    );
}

#[test]
fn promotion_and_demotion_report_the_fault_tolerance() {
    let desired = master_list(&[1, 2, 3, 4], &[5]);
    let all = situation(&desired, &[1, 2, 3, 4], &[1, 2, 3, 4, 5]);
    let promotion = planned(&all, MemberChange::Promote, "m5");

    // The tolerated failures rise from 1 to 2, with five voters afterwards. The plan is based on
    // generation 1, version 7 of the master list.
    assert_eq!(
        (promotion.view.tolerance, promotion.view.voters.1.len(), promotion.view.master_list),
        ((1, 2), 5, (1, 7))
    );

    let next = promotion.next.expect("a new master list");
    assert_eq!(
        (next.version, next.master(MasterId(5)).map(|master| master.role)),
        (8, Some(Role::Voter))
    );

    let demotion = planned(&all, MemberChange::Demote, "m1");
    assert_eq!(demotion.view.tolerance, (1, 1));
    assert!(
        demotion.view.steps[0].contains("transfers leadership first"),
        "{:?}",
        demotion.view.steps
    );
}

#[test]
fn promoting_an_unreachable_master_or_a_sixth_voter_is_refused() {
    let desired = master_list(&[1, 2], &[3]);
    let plan = planned(&situation(&desired, &[1, 2], &[1, 2]), MemberChange::Promote, "3");
    assert!(refusal_reason(&plan).contains("m3 is unreachable"), "{plan:?}");

    let full = master_list(&[1, 2, 3, 4, 5], &[6]);
    let plan = planned(
        &situation(&full, &[1, 2, 3, 4, 5], &[1, 2, 3, 4, 5, 6]),
        MemberChange::Promote,
        "m6",
    );
    assert!(refusal_reason(&plan).contains("the limit is 5"), "{plan:?}");
}

#[test]
fn a_change_that_is_already_in_effect_has_an_empty_plan() {
    let mut desired = master_list(&[1, 2], &[3]);
    edit_master(&mut desired, 2, |master| master.state = MasterState::Draining);

    let all = situation(&desired, &[1, 2], &[1, 2, 3]);
    for (change, master) in [
        (MemberChange::Promote, "m1"),
        (MemberChange::Demote, "m3"),
        (MemberChange::Drain, "m2"),
        (MemberChange::Undrain, "m1"),
        (MemberChange::Remove, "m9"),
    ] {
        let plan = planned(&all, change, master);
        assert!(
            plan.next.is_none() && plan.view.refused.is_none() && plan.view.steps.is_empty(),
            "{change}: {plan:?}"
        );
    }

    let error = all.plan(MemberChange::Demote, "m9").expect_err("unknown").to_string();
    assert!(error.contains("m1, m2, m3"), "{error}");
}

#[test]
fn minions_of_a_draining_master_must_have_somewhere_to_go() {
    let desired = master_list(&[1, 2], &[]);
    let plan = planned(&situation(&desired, &[1, 2], &[1]), MemberChange::Drain, "m1");
    assert!(refusal_reason(&plan).contains("nowhere to go"), "{plan:?}");
    let plan = planned(&situation(&desired, &[1, 2], &[1, 2]), MemberChange::Drain, "m2");
    assert!(plan.view.steps[0].contains("40 minions"), "{plan:?}");
}

#[test]
fn the_cluster_cannot_do_without_a_healthy_voter_while_the_disk_of_another_is_full() {
    let three = master_list(&[1, 2, 3], &[]);
    let mut one_full = situation(&three, &[1, 2, 3], &[1, 2, 3]);
    one_full.short_of_space = ids(&[2]);

    for change in [MemberChange::Demote, MemberChange::Remove] {
        let plan = planned(&one_full, change, "m3");
        assert!(refusal_reason(&plan).contains("free up disk space on m2"), "{plan:?}");
    }
    let drain = planned(&one_full, MemberChange::Drain, "m3").view;
    assert!(drain.warnings[0].contains("free up disk space on m2"), "{drain:?}");

    // The master with the full disk may leave.
    assert!(planned(&one_full, MemberChange::Drain, "m2").view.warnings.is_empty());
    let removal = planned(&one_full, MemberChange::Remove, "m2").view;
    assert_eq!((removal.refused, removal.tolerance), (None, (0, 0)));

    // A repeated drain warns too.
    let draining = planned(&one_full, MemberChange::Drain, "m3").next.expect("a new list");
    one_full.master_list = &draining;
    assert_eq!(planned(&one_full, MemberChange::Drain, "m3").view.warnings, drain.warnings);
}
