//! Tests the verdicts that hand-written drill notes produce.

use super::*;
use crate::note::{ObservedMember, OperationOutcome, Task, WorkloadOutcome};
use crate::scenario::WorkloadKind;

/// The time of the first fault in these tests, in milliseconds.
const FAULT_MS: u64 = 5_000;
/// The time at which the test drills end, in milliseconds.
const END_MS: u64 = 60_000;

/// Returns the record of a test write of `value` that began at `began` (in milliseconds since the
/// drill began), took `took` milliseconds and was acknowledged at log index `entry`.
fn write(master: &str, began: u64, took: u64, value: u64, entry: u64) -> Note {
    let began_ms = began;
    let ended_ms = began + took;
    Note::Write {
        master: master.into(),
        began_ms,
        ended_ms,
        value,
        end: OperationOutcome::Done,
        entry: Some(entry),
    }
}

fn read(at: u64, value: u64) -> Note {
    Note::Read {
        master: "m2".into(),
        began_ms: at,
        ended_ms: at + 5,
        value,
        end: OperationOutcome::Done,
    }
}

fn status(at_ms: u64, by: &str, leader: Option<&str>, term: u64, quorum: bool) -> Note {
    let members = BTreeMap::from([(
        "m1".to_owned(),
        ObservedMember { reachable: true, votes: true, lag: None, quarantined: false },
    )]);
    Note::Status { at_ms, by: by.into(), leader: leader.map(Into::into), term, quorum, members }
}

fn moved(at_ms: u64, minion: &str, master: &str, attached: bool) -> Note {
    Note::Moved { at_ms, minion: minion.into(), master: master.into(), attached }
}

/// Returns the note of an acknowledged job that logs its execution on `minion`.
fn job(jid: &str, minion: &str) -> Note {
    Note::Job {
        kind: JobKind::Mark,
        master: "m1".into(),
        began_ms: 6_000,
        acked_ms: 6_010,
        jid: Some(jid.into()),
        end: OperationOutcome::Done,
        targeted: vec![minion.into()],
        settled_ms: Some(6_050),
    }
}

/// Returns the note with `master`'s final record of the job `jid`. If `returned` is empty, `web-1`
/// is listed as missing.
fn job_record(jid: &str, master: &str, returned: &[&str]) -> Note {
    let missing = if returned.is_empty() {
        vec![("web-1".to_owned(), "nothing was heard".to_owned())]
    } else {
        vec![]
    };
    let returned = returned.iter().map(|name| (*name).to_owned()).collect();
    let (jid, master) = (jid.into(), master.into());
    Note::JobRecord {
        jid,
        master,
        known: true,
        returned,
        failed: vec![],
        missing,
        interrupted: vec![],
    }
}

/// Returns the note with `web-1`'s own log, which gives the number of executions for each jid.
fn execution_log(jobs: &[(&str, u64)]) -> Note {
    let jobs = jobs.iter().map(|(jid, times)| ((*jid).to_owned(), *times)).collect();
    Note::Ran { minion: "web-1".into(), jobs, failed: None }
}

/// Returns the notes of a successful drill. The leader m1 fails after 5 s, m2 takes over 1.2 s
/// later, and the minion `web-1` moves from m1 to m2.
fn successful_drill() -> Vec<Note> {
    // `moved` ends with whether the minion connected or disconnected. `status` takes the time, the
    // reporting master, the leader, the term and whether there is a quorum.
    let mut notes = vec![
        Note::Phase { at_ms: 0, phase: Phase::Steady },
        moved(10, "web-1", "m1", true),
        moved(10, "web-2", "m2", true),
        status(4_900, "m2", Some("m1"), 3, true),
        Note::Phase { at_ms: FAULT_MS, phase: Phase::Injection },
        status(5_700, "m2", None, 3, false),
        status(6_100, "m1", Some("m1"), 3, true),
        status(6_200, "m2", Some("m2"), 4, true),
        moved(5_900, "web-1", "m1", false),
        moved(7_400, "web-1", "m2", true),
        Note::Phase { at_ms: 30_000, phase: Phase::Recovery },
        Note::Phase { at_ms: END_MS, phase: Phase::Tally },
        job("j1", "web-1"),
        job_record("j1", "m1", &["web-1"]),
        job_record("j1", "m2", &["web-1"]),
        execution_log(&[("j1", 1)]),
    ];

    // Add a write every 100 ms that takes 10 ms, with rising values (from 1,000) and log indexes
    // (from 50). None is acknowledged between 4,910 and 6,500 ms.
    let times = (0..4_950).step_by(100).chain((6_490..END_MS).step_by(100));
    notes.extend(
        times
            .enumerate()
            .map(|(index, at)| write("m2", at, 10, 1_000 + index as u64, 50 + index as u64)),
    );
    notes
}

fn objectives() -> Objectives {
    Objectives {
        write_gap_ms: 2_000,
        minion_gap_p99_ms: Some(3_000),
        lost: 0,
        duplicated: 0,
        revoked_ms: None,
        undone_ms: None,
    }
}

/// Judges `notes` with the default objectives, for a drill in which m1 was the faulted master.
fn judge_with_defaults(notes: &[Note]) -> Findings {
    judge(&objectives(), notes, &BTreeSet::from(["m1".to_owned()]), None)
}

#[test]
fn successful_drill_passes_with_the_expected_measurements() {
    let findings = judge_with_defaults(&successful_drill());
    assert_eq!(
        (findings.verdict, findings.verdict.exit_code()),
        (Verdict::Pass, 0),
        "{findings:#?}"
    );
    assert_eq!(findings.write_gap_ms, 6_500 - 4_910);

    let expect = Recovery {
        detect_ms: Some(700),
        elect_ms: Some(1_200),
        first_write_ms: Some(1_500),
        minions_back_ms: Some(2_400),
    };

    assert_eq!(findings.recovery, expect);
    assert_eq!(
        findings.minion_gaps_ms,
        Some(Spread { count: 1, p50: 2_400, p90: 2_400, p99: 2_400, max: 2_400 })
    );
    assert_eq!(
        (findings.counts.jobs, findings.counts.returned, findings.counts.returns_due),
        (1, 1, 1)
    );
}

#[test]
fn a_gap_beyond_the_objective_is_a_missed_objective() {
    let missed = judge(
        &Objectives { write_gap_ms: 1_000, ..objectives() },
        &successful_drill(),
        &BTreeSet::new(),
        None,
    );
    assert_eq!((missed.verdict, missed.verdict.exit_code()), (Verdict::Missed, 1));

    let slow = Objectives { minion_gap_p99_ms: Some(2_000), ..objectives() };
    let missed = judge(&slow, &successful_drill(), &BTreeSet::from(["m1".to_owned()]), None);
    assert_eq!(
        missed.objectives.iter().map(|objective| objective.met).collect::<Vec<_>>(),
        [Some(true), Some(false), Some(true), Some(true)]
    );

    // If writes never resume, the gap lasts until the end of the drill.
    let mut silent = successful_drill();
    silent.retain(|note| !matches!(note, Note::Write { began_ms, .. } if *began_ms > FAULT_MS));
    assert_eq!(judge_with_defaults(&silent).write_gap_ms, END_MS - 4_910);
}

/// Asserts that `notes` together with `extra_notes` show exactly one loss, whose description
/// contains `expected`.
#[track_caller]
fn assert_one_loss(mut notes: Vec<Note>, extra_notes: Vec<Note>, expected: &str) {
    notes.extend(extra_notes);
    let findings = judge_with_defaults(&notes);
    assert_eq!((findings.verdict, findings.lost.0), (Verdict::Missed, 1), "{findings:#?}");
    assert!(findings.lost.1[0].contains(expected), "{:?}", findings.lost.1);
}

#[test]
fn two_writes_at_the_same_log_index_are_a_loss() {
    // The two writes overlap in time, so only their shared log index reveals the loss.
    assert_one_loss(
        successful_drill(),
        vec![write("m3", 4_840, 3_000, 9_999, 99)],
        "both acknowledged at log index 99",
    );
}

#[test]
fn later_write_with_a_lower_log_index_is_a_loss() {
    let mut notes = successful_drill();
    notes.push(write("m3", 4_870, 5, 8_888, 2_000_000));
    let findings = judge_with_defaults(&notes);
    assert!(
        findings.lost.0 > 0 && findings.lost.1[0].contains("log entries were lost"),
        "{:?}",
        findings.lost
    );
}

#[test]
fn stale_consistent_read_is_a_loss() {
    assert_one_loss(
        successful_drill(),
        vec![read(8_000, 1_003)],
        "returned 1003 for a consistent read",
    );

    // Reading a newer value is fine, and so is reading a write whose outcome is unknown.
    let mut notes = successful_drill();
    notes.push(read(8_000, 1_400));
    assert_eq!(judge_with_defaults(&notes).verdict, Verdict::Pass, "a newer value is not stale");

    notes.push(Note::Write {
        master: "m3".into(),
        began_ms: 5_100,
        ended_ms: 6_900,
        value: 7_777,
        end: OperationOutcome::Unknown("silent".into()),
        entry: None,
    });

    notes.push(read(8_500, 7_777));
    assert_eq!(
        judge_with_defaults(&notes).verdict,
        Verdict::Pass,
        "the value of an unacknowledged write is not stale"
    );
}

#[test]
fn write_forwarded_to_a_second_leader_is_not_lost_despite_its_later_index() {
    // Write 942 took effect at the first leader, before write 949. It was acknowledged with the
    // index of its second entry, at the new leader.
    let notes = [
        Note::Phase { at_ms: 1_100, phase: Phase::Injection },
        write("m2", 1_241, 550, 942, 86),
        write("m3", 1_749, 38, 949, 85),
        read(1_793, 949),
        Note::Phase { at_ms: 2_000, phase: Phase::Tally },
    ];
    assert_eq!(judge_with_defaults(&notes).lost.0, 0);
}

/// Checks when the evaluation of a drill (a planned fault test) counts a job as lost. Each case
/// adds a job `j2` to the observations of a successful drill.
///
/// `job_record` lists the minions whose returns a master has. `execution_log` gives how often the
/// minion ran each job.
#[test]
fn job_or_return_missing_on_a_master_is_lost_unless_the_job_never_ran() {
    // The minion ran the job, but no master has its return.
    let extra_notes = vec![
        job("j2", "web-1"),
        job_record("j2", "m1", &[]),
        job_record("j2", "m2", &[]),
        execution_log(&[("j1", 1), ("j2", 1)]),
    ];

    assert_one_loss(
        successful_drill(),
        extra_notes,
        "web-1 ran job j2, but no master has its return: nothing was heard",
    );

    // Only one of the two masters has the return.
    let extra_notes = vec![
        job("j2", "web-1"),
        job_record("j2", "m1", &["web-1"]),
        job_record("j2", "m2", &[]),
        execution_log(&[("j2", 1)]),
    ];

    assert_one_loss(successful_drill(), extra_notes, "only some masters have the return");

    // One master has no record of the job at all.
    let unknown = Note::JobRecord {
        jid: "j2".into(),
        master: "m2".into(),
        known: false,
        returned: vec![],
        failed: vec![],
        missing: vec![],
        interrupted: vec![],
    };

    assert_one_loss(
        successful_drill(),
        vec![
            job("j2", "web-1"),
            job_record("j2", "m1", &["web-1"]),
            unknown,
            execution_log(&[("j2", 1)]),
        ],
        "m2 has no record of it",
    );

    // The minion never ran the job, so no return is lost.
    let mut never_ran = successful_drill();
    never_ran.extend([
        job("j2", "web-1"),
        job_record("j2", "m1", &[]),
        job_record("j2", "m2", &[]),
    ]);
    let findings = judge_with_defaults(&never_ran);
    assert_eq!(
        (findings.verdict, findings.counts.not_run),
        (Verdict::Pass, 1),
        "a job that never ran has no return to lose"
    );
}

#[test]
fn a_return_that_the_minions_log_does_not_confirm_is_lost_unless_the_job_failed() {
    let mut record = job_record("j2", "m1", &["web-1"]);
    let extra_notes = vec![job("j2", "web-1"), record.clone()];
    assert_one_loss(successful_drill(), extra_notes, "has no record of running it");

    if let Note::JobRecord { failed, .. } = &mut record {
        failed.push(("web-1".into(), "disk full".into()));
    }
    let mut notes = successful_drill();
    notes.extend([job("j2", "web-1"), record]);
    let findings = judge_with_defaults(&notes);
    assert_eq!((findings.verdict, findings.lost.0), (Verdict::Unknown, 0), "{findings:#?}");
    assert!(findings.unknown[0].ends_with("j2 failed with: disk full"), "{:?}", findings.unknown);
}

#[test]
fn an_interrupted_job_is_not_lost_but_makes_the_verdict_unknown_if_it_started() {
    let mut record = job_record("j2", "m1", &[]);
    if let Note::JobRecord { interrupted, .. } = &mut record {
        interrupted.push("web-1".into());
    }
    let mut notes = successful_drill();
    notes.extend([job("j2", "web-1"), record]);
    assert_eq!(judge_with_defaults(&notes).verdict, Verdict::Pass);

    notes.push(execution_log(&[("j1", 1), ("j2", 1)]));
    let findings = judge_with_defaults(&notes);
    assert_eq!((findings.verdict, findings.lost.0), (Verdict::Unknown, 0), "{findings:#?}");
    assert!(findings.unknown[0].contains("was interrupted"), "{:?}", findings.unknown);
}

#[test]
fn a_log_that_was_deleted_during_the_drill_makes_the_verdict_unknown() {
    let mut notes = successful_drill();
    notes.retain(|note| !matches!(note, Note::Ran { .. }));
    notes.extend([
        job("j2", "web-1"),
        job_record("j2", "m1", &["web-1"]),
        execution_log(&[("j2", 1)]),
    ]);
    let findings = judge_with_defaults(&notes);
    assert_eq!((findings.verdict, findings.lost.0), (Verdict::Unknown, 0), "{findings:#?}");
    assert!(findings.unknown[0].contains("lacks the first job, j1"), "{:?}", findings.unknown);
}

#[test]
fn a_loss_within_the_objective_passes() {
    let mut notes = successful_drill();
    notes.extend([job("j2", "web-1"), job_record("j2", "m1", &["web-1"])]);
    let objectives = Objectives { lost: 1, ..objectives() };
    let findings = judge(&objectives, &notes, &BTreeSet::from(["m1".to_owned()]), None);
    assert_eq!((findings.verdict, findings.lost.0), (Verdict::Pass, 1), "{findings:#?}");
}

#[test]
fn a_job_that_ran_twice_is_duplicated() {
    let mut notes = successful_drill();
    notes.push(job("j2", "web-1"));
    notes.extend([
        job_record("j2", "m1", &["web-1"]),
        job_record("j2", "m2", &["web-1"]),
        execution_log(&[("j2", 2)]),
    ]);
    let findings = judge_with_defaults(&notes);
    assert_eq!((findings.verdict, findings.duplicated.0), (Verdict::Missed, 1), "{findings:#?}");
}

#[test]
fn missing_evidence_gives_an_unknown_verdict() {
    let mut notes = successful_drill();
    notes.push(job("j2", "web-1"));
    let findings = judge_with_defaults(&notes);
    assert_eq!((findings.verdict, findings.verdict.exit_code()), (Verdict::Unknown, 1));
    assert!(findings.unknown[0].contains("j2"), "{:?}", findings.unknown);

    let mut notes = successful_drill();
    notes.push(Note::Ran {
        minion: "web-2".into(),
        jobs: BTreeMap::new(),
        failed: Some("silent".into()),
    });
    assert_eq!(judge_with_defaults(&notes).verdict, Verdict::Unknown);

    let mut unfinished = successful_drill();
    unfinished.retain(|note| !matches!(note, Note::Phase { phase: Phase::Tally, .. }));
    assert_eq!(
        judge_with_defaults(&unfinished).verdict,
        Verdict::Unknown,
        "a drill that did not finish is inconclusive"
    );
}

#[test]
fn a_lock_out_passes_only_if_it_is_undone_in_time_and_completely() {
    let objectives = Objectives { undone_ms: Some(30_000), ..objectives() };
    let verdict_of = |notes: &[Note]| judge(&objectives, notes, &BTreeSet::new(), None).verdict;
    assert_eq!(verdict_of(&successful_drill()), Verdict::Unknown);

    for (undone_ms, problems, expected) in [
        (Some(30_000), vec![], Verdict::Pass),
        (Some(30_001), vec![], Verdict::Missed),
        (None, vec![], Verdict::Missed),
        (Some(30_000), vec!["the rules were left".to_owned()], Verdict::Missed),
    ] {
        let mut notes = successful_drill();
        notes.push(Note::LockedOut { at_ms: 40_000, minion: "web-1".into(), undone_ms, problems });
        assert_eq!(verdict_of(&notes), expected, "{:?}", notes.last());
    }
}

#[test]
fn aborted_drill_has_the_verdict_aborted_unless_a_job_ran_twice() {
    let reason = AbortReason::Operator;
    let aborted = judge(&objectives(), &successful_drill(), &BTreeSet::new(), Some(&reason));
    assert_eq!((aborted.verdict, aborted.verdict.exit_code()), (Verdict::Aborted, 2));

    let mut notes = successful_drill();
    notes.push(execution_log(&[("j1", 2)]));
    assert_eq!(
        judge(&objectives(), &notes, &BTreeSet::new(), Some(&reason)).verdict,
        Verdict::Missed
    );
}

/// Checks how a drill (a planned fault test) measures a key revocation: from the rejection until a
/// master was last seen to have a session with the minion.
#[test]
fn revocation_time_lasts_until_the_minion_was_last_seen_served() {
    // The key is rejected from 10 s to 20 s, and the minion may keep a session for at most 5 s.
    let revoked = Note::Revoked { at_ms: 10_000, minion: "web-1".into(), until_ms: Some(20_000) };
    let served = |at_ms| Note::Served { at_ms, master: "m3".into(), minion: "web-1".into() };
    let with_revocation = Objectives { revoked_ms: Some(5_000), ..objectives() };
    let judged = |extra_notes: Vec<Note>| {
        judge(&with_revocation, &[successful_drill(), extra_notes].concat(), &BTreeSet::new(), None)
    };

    // Only observations made while the key was rejected count.
    let in_time = judged(vec![revoked.clone(), served(9_000), served(12_500), served(21_000)]);
    assert_eq!((in_time.verdict, in_time.revoked_ms), (Verdict::Pass, Some(2_500)), "{in_time:#?}");

    let late = judged(vec![revoked.clone(), served(12_500), served(16_000)]);
    assert_eq!((late.verdict, late.revoked_ms), (Verdict::Missed, Some(6_000)));

    // A return from the revoked minion is a violation.
    let mut revoked_job = job("j9", "web-1");
    if let Note::Job { kind, .. } = &mut revoked_job {
        *kind = JobKind::Revoked;
    }

    let findings = judged(vec![revoked, revoked_job, job_record("j9", "m2", &["web-1"])]);
    assert_eq!(findings.verdict, Verdict::Missed);
    assert!(findings.violations[0].contains("j9"), "{:?}", findings.violations);

    assert_eq!(
        judged(vec![]).verdict,
        Verdict::Unknown,
        "the objective cannot be measured if no key was revoked"
    );
}

#[test]
fn a_minion_that_never_came_back_is_named() {
    let mut notes = successful_drill();
    notes.retain(|note| !matches!(note, Note::Moved { at_ms: 7_400, .. }));
    let findings = judge_with_defaults(&notes);
    assert_eq!(
        (findings.verdict, findings.minions_missing),
        (Verdict::Missed, vec!["web-1".to_owned()])
    );
}

#[test]
fn minion_that_stays_on_a_faulted_master_is_out_of_service_until_the_fault_ends() {
    let mut notes = successful_drill();
    notes.retain(|note| !matches!(note, Note::Moved { at_ms, .. } if *at_ms > FAULT_MS));

    notes.push(Note::Fault {
        from_ms: FAULT_MS,
        to_ms: Some(FAULT_MS + 9_000),
        kind: "cut".into(),
        masters: vec!["m1".into()],
        words: String::new(),
    });

    let findings = judge_with_defaults(&notes);
    assert_eq!(
        (findings.verdict, findings.minion_gaps_ms.map(|spread| spread.max)),
        (Verdict::Missed, Some(9_000))
    );
}

#[test]
fn differing_state_hashes_or_a_failed_recovery_miss_the_objectives() {
    let hash = |master: &str, hash: &str| Note::Hash {
        at_ms: 1,
        master: master.into(),
        entry: 7,
        hash: hash.into(),
    };

    let mut notes = successful_drill();
    notes.extend([hash("m1", "aa"), hash("m2", "ab")]);
    assert_eq!(judge_with_defaults(&notes).verdict, Verdict::Missed);

    let mut notes = successful_drill();
    notes.push(Note::Unwell { at_ms: END_MS, words: "m1 does not answer".into() });
    assert_eq!(judge_with_defaults(&notes).verdict, Verdict::Missed);
}

/// Returns the work of a rollout whose change must reach `db-1`, and one of `db-2` and `db-3`.
fn rollout_outcome() -> WorkloadOutcome {
    let task = |name: &str, minions: &[&str]| Task {
        name: name.into(),
        marks: minions.iter().map(|minion| ((*minion).into(), "rollout-change".into())).collect(),
        optional: false,
    };
    let tasks = vec![task("the good change", &["db-1"]), task("the bad change", &["db-2", "db-3"])];
    WorkloadOutcome { tasks, wrong_end: None }
}

/// Judges a drill with a rollout that ended at `ended_ms`. `runs` has a minion and the number of
/// times that it applied the change.
fn judge_rollout(
    outcome: Result<WorkloadOutcome, String>,
    ended_ms: u64,
    runs: &[(&str, u64)],
) -> Findings {
    let mut notes = successful_drill();
    notes.push(Note::Workload { kind: WorkloadKind::Rollout, began_ms: 4_000, ended_ms, outcome });
    notes.push(Note::Fault {
        from_ms: FAULT_MS,
        to_ms: Some(25_000),
        kind: "crash".into(),
        masters: vec!["m1".into()],
        words: "crash m1".into(),
    });
    notes.extend(runs.iter().map(|(minion, times)| Note::Ran {
        minion: (*minion).into(),
        jobs: BTreeMap::from([("rollout-change".to_owned(), *times)]),
        failed: None,
    }));
    judge_with_defaults(&notes)
}

#[test]
fn a_workload_passes_only_if_the_minions_ran_each_task_exactly_once() {
    let findings = judge_rollout(Ok(rollout_outcome()), 9_000, &[("db-1", 1), ("db-3", 1)]);
    assert_eq!(findings.verdict, Verdict::Pass, "{findings:?}");
    assert_eq!(findings.objectives.last().expect("the rollout").measured, "2 of 2 changes");

    for (runs, found) in [
        (vec![("db-2", 1)], "the good change never ran"),
        (vec![("db-1", 2), ("db-2", 1)], "minion db-1 ran job rollout-change 2 times"),
        (vec![("db-1", 1), ("db-2", 1), ("db-3", 1)], "2 times instead of once, on db-2, db-3"),
        (vec![("db-1", 1), ("db-2", 1), ("db-4", 1)], "rollout-change, which was never due"),
    ] {
        let findings = judge_rollout(Ok(rollout_outcome()), 9_000, &runs);
        assert_eq!(findings.verdict, Verdict::Missed, "{found}");
        assert_eq!(findings.objectives.last().expect("the rollout").met, Some(false), "{found}");

        let examples = [findings.lost.1, findings.duplicated.1].concat();
        assert!(examples.len() == 1 && examples[0].contains(found), "{found}: {examples:?}");
    }
}

#[test]
fn a_workload_does_not_pass_if_it_ends_wrongly_misses_the_fault_or_cannot_be_followed() {
    let runs = [("db-1", 1), ("db-2", 1)];
    let succeeded = WorkloadOutcome { wrong_end: Some("it succeeded".into()), ..rollout_outcome() };
    let findings = judge_rollout(Ok(succeeded), 9_000, &runs);
    assert_eq!(findings.verdict, Verdict::Missed);
    assert_eq!(findings.violations, ["it succeeded"]);

    for (outcome, ended_ms, reason) in [
        (Ok(rollout_outcome()), 4_500, "no fault began during the drill's rollout"),
        (Err("no answer".to_owned()), 9_000, "cannot check the drill's rollout: no answer"),
    ] {
        let findings = judge_rollout(outcome, ended_ms, &runs);
        assert_eq!(findings.verdict, Verdict::Unknown, "{reason}");
        assert!(findings.unknown[0].contains(reason), "{:?}", findings.unknown);
    }
}
