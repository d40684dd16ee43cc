//! Tests that an absent voter is replaced only if that is enabled, only after the timeout, and only
//! by a suitable learner.

use super::super::tests::{group, ids, master_list, set};
use super::*;

const SECOND: Duration = Duration::from_secs(1);

fn settings() -> Settings {
    Settings { auto_replace: true, auto_replace_seconds: 60, ..Settings::default() }
}

/// Plans a replacement in a cluster of the voters 1, 2 and 3 and the learner 4, in which master 3
/// has been unreachable for `seconds`. Returns each master's new role, or `None` if there is no
/// replacement.
fn replaced(settings: &Settings, seconds: u32, desired: &MasterList) -> Option<Vec<(u64, Role)>> {
    let mut absences = Absences::default();
    let group = group(&[1, 2, 3], &[4]);
    let alive = ids(&[1, 2, 4]);
    for at in 0..=seconds {
        absences.handle_look(&group.voters, &alive, SECOND * at);
    }

    let view = View {
        own: MasterId(1),
        master_list: desired,
        group: &group,
        reachable: &alive,
        far: &ids(&[]),
    };

    let (next, _) = replacement(&view, settings, &absences, SECOND * seconds)?;
    assert_eq!(next.version, desired.version + 1);
    Some(next.masters.iter().map(|master| (master.id.0, master.role)).collect())
}

#[test]
fn a_dead_voter_gives_its_vote_to_a_learner_of_its_region_and_only_if_wanted() {
    let desired = master_list(&[1, 2, 3], &[4]);
    let expected = vec![(1, Role::Voter), (2, Role::Voter), (3, Role::Learner), (4, Role::Voter)];
    assert_eq!(replaced(&settings(), 60, &desired), Some(expected));
    assert_eq!(replaced(&settings(), 59, &desired), None, "it may come back");
    assert_eq!(replaced(&Settings { auto_replace: false, ..settings() }, 600, &desired), None);
    assert_eq!(
        replaced(&Settings { min_voters: 4, ..settings() }, 60, &desired),
        None,
        "three would answer"
    );

    let mut elsewhere = desired;
    set(&mut elsewhere, 4, |master| master.region = "us".into());
    assert_eq!(replaced(&settings(), 60, &elsewhere), None, "it is of another region");
}

#[test]
fn absence_counts_anew_after_one_answer_or_a_stall_of_the_leader() {
    let all = ids(&[1, 2]);
    let alive = ids(&[1]);
    let mut absences = Absences::default();
    (0..=30).for_each(|at| absences.handle_look(&all, &alive, SECOND * at));
    assert_eq!(absences.lasting(MasterId(2), SECOND * 30), Some(SECOND * 30));

    absences.handle_look(&all, &all, SECOND * 31);
    absences.handle_look(&all, &alive, SECOND * 32);
    assert_eq!(absences.lasting(MasterId(2), SECOND * 33), Some(SECOND));

    absences.handle_look(&all, &alive, SECOND * 600);
    assert_eq!(
        absences.lasting(MasterId(2), SECOND * 600),
        Some(Duration::ZERO),
        "it was the leader that was away"
    );
}
