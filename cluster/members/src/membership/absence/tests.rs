//! Tests that an absent voter is replaced only if that is enabled, only after the timeout, and only
//! by a suitable learner.

use super::super::tests::{edit_master, group, ids, master_list};
use super::*;

const SECOND: Duration = Duration::from_secs(1);

fn settings() -> Settings {
    Settings { auto_replace: true, auto_replace_seconds: 60, ..Settings::default() }
}

/// Plans a replacement in a cluster of the voters 1, 2 and 3 and the learner 4, in which master 3
/// has been unreachable for `seconds`. Returns each master's new role, or `None` if there is no
/// replacement.
fn roles_after_replacement(
    settings: &Settings,
    seconds: u32,
    desired: &MasterList,
) -> Option<Vec<(u64, Role)>> {
    let mut absences = Absences::default();
    let group = group(&[1, 2, 3], &[4]);
    let alive = ids(&[1, 2, 4]);
    for at in 0..=seconds {
        absences.observe(&group.voters, &alive, SECOND * at);
    }

    let view = MembershipView {
        own: MasterId(1),
        master_list: desired,
        group: &group,
        reachable: &alive,
        ineligible: &ids(&[]),
    };

    let (next, _) = plan_replacement(&view, settings, &absences, SECOND * seconds)?;
    assert_eq!(next.version, desired.version + 1);
    Some(next.masters.iter().map(|master| (master.id.0, master.role)).collect())
}

#[test]
fn a_dead_voter_is_replaced_by_a_learner_of_its_region_only_if_enabled() {
    let desired = master_list(&[1, 2, 3], &[4]);
    let expected = vec![(1, Role::Voter), (2, Role::Voter), (3, Role::Learner), (4, Role::Voter)];
    assert_eq!(roles_after_replacement(&settings(), 60, &desired), Some(expected));
    assert_eq!(
        roles_after_replacement(&settings(), 59, &desired),
        None,
        "the timeout has not passed"
    );
    assert_eq!(
        roles_after_replacement(&Settings { auto_replace: false, ..settings() }, 600, &desired),
        None
    );
    assert_eq!(
        roles_after_replacement(&Settings { min_voters: 4, ..settings() }, 60, &desired),
        None,
        "only three voters would be reachable"
    );

    let mut elsewhere = desired;
    edit_master(&mut elsewhere, 4, |master| master.region = "us".into());
    assert_eq!(
        roles_after_replacement(&settings(), 60, &elsewhere),
        None,
        "the learner is in another region"
    );
}

#[test]
fn absence_restarts_after_one_response_or_a_stall_of_the_leader() {
    let all = ids(&[1, 2]);
    let alive = ids(&[1]);
    let mut absences = Absences::default();
    (0..=30).for_each(|at| absences.observe(&all, &alive, SECOND * at));
    assert_eq!(absences.absent_for(MasterId(2), SECOND * 30), Some(SECOND * 30));

    absences.observe(&all, &all, SECOND * 31);
    absences.observe(&all, &alive, SECOND * 32);
    assert_eq!(absences.absent_for(MasterId(2), SECOND * 33), Some(SECOND));

    absences.observe(&all, &alive, SECOND * 600);
    assert_eq!(
        absences.absent_for(MasterId(2), SECOND * 600),
        Some(Duration::ZERO),
        "a stall of the leader resets the absence"
    );
}
