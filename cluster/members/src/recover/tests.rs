//! Tests of recovery plans. A plan orders the survivors as Raft orders logs, names the missing
//! voters, and states what may be lost.

use super::*;
use saltern_wire::{LogicalTime, MasterId};

/// Returns the recovery report of the surviving master with the id `master`, in a cluster of five
/// voters at generation 3. The tuple gives the term and index of its last log entry, and its commit
/// index.
fn report_of(master: u64, (last_term, last, committed): (u64, u64, u64)) -> SurvivorReport {
    let named = |id: u64| (MasterId(id), format!("m{id}"));
    SurvivorReport {
        cluster: ClusterId::from_bytes([1; 16]),
        master: MasterId(master),
        name: format!("m{master}"),
        generation: 3,
        last,
        last_term,
        last_time: LogicalTime::from_unix_micros(1_795_392_390_000_000),
        committed,
        applied: committed,
        voters: (1..=5).map(named).collect(),
        learners: vec![],
        files: revisions::SurvivorRevisions::default(),
    }
}

#[test]
fn the_newest_log_is_chosen_and_what_is_missing_is_named() {
    let reports = vec![report_of(1, (7, 100, 90)), report_of(4, (8, 95, 95))];
    let plan = RecoveryPlan::from_reports(reports).expect("one cluster");
    assert_eq!(
        plan.survivors.iter().map(|report| report.master.0).collect::<Vec<_>>(),
        [4, 1],
        "the term comes first"
    );
    assert!(!plan.is_majority());

    let text = plan.to_string();
    for expected in [
        "2 of 5 voters reported; a majority is 3",
        "choose      m4",
        "all log entries up to 95",
        "m1 has entries after 95 that m4 lacks",
        "anything that m2 (2) and m3 (3) and m5 (5) committed after log entry 95",
        "generation 4",
        "recover apply --confirm 01010101",
    ] {
        assert!(text.contains(expected), "{expected:?} is not in:\n{text}");
    }

    assert!(!text.contains("also kept"), "everything is known to be committed:\n{text}");
}

#[test]
fn a_majority_needs_no_recovery_and_entries_not_known_to_be_committed_are_kept() {
    let two = || vec![report_of(1, (7, 100, 90)), report_of(2, (7, 100, 100))];
    let plan = RecoveryPlan::from_reports([two(), vec![report_of(3, (6, 80, 80))]].concat())
        .expect("one cluster");
    assert!(plan.is_majority() && plan.to_string().contains("not needed"), "{plan}");

    let twice = RecoveryPlan::from_reports([two(), two()].concat()).expect("one cluster");
    assert!(!twice.is_majority(), "one master counts once, however often its report is given");

    let text = RecoveryPlan::from_reports(vec![report_of(1, (7, 100, 90))])
        .expect("one cluster")
        .to_string();
    assert!(text.contains("entries 91 to 100"), "{text}");
}

#[test]
fn reports_round_trip_as_lines_and_invalid_or_foreign_ones_are_rejected() {
    let own = report_of(1, (7, 100, 90));
    assert_eq!(
        SurvivorReport::parse(&format!("report {}\n", own.to_line())).expect("a valid report"),
        own
    );
    assert_eq!(SurvivorReport::parse(&own.to_line()).expect("a valid report"), own);
    assert_eq!(SurvivorReport::parse("report nothing").expect_err("no report").exit_code(), 64);

    let other =
        SurvivorReport { cluster: ClusterId::from_bytes([2; 16]), ..report_of(2, (9, 9, 9)) };
    assert!(matches!(
        RecoveryPlan::from_reports(vec![own, other]),
        Err(RecoverError::OtherCluster { .. })
    ));
    assert!(matches!(RecoveryPlan::from_reports(vec![]), Err(RecoverError::Empty)));
}
