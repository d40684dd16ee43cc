//! Tests the verdicts that hand-written drill notes produce.

use super::*;
use crate::note::{End, MemberSeen};

/// The time of the first fault in these tests, in milliseconds.
const STRIKE: u64 = 5_000;
/// The time at which the test drills end, in milliseconds.
const OVER: u64 = 60_000;

/// Returns the note of a write of `value` that began at `began`, took `took` milliseconds and was
/// acknowledged at log index `entry`.
fn write(master: &str, began: u64, took: u64, value: u64, entry: u64) -> Note {
    let began_ms = began;
    let ended_ms = began + took;
    Note::Write {
        master: master.into(),
        began_ms,
        ended_ms,
        value,
        end: End::Done,
        entry: Some(entry),
    }
}

fn read(at: u64, value: u64) -> Note {
    Note::Read { master: "m2".into(), began_ms: at, ended_ms: at + 5, value, end: End::Done }
}

fn status(at_ms: u64, by: &str, leader: Option<&str>, term: u64, quorum: bool) -> Note {
    let members = BTreeMap::from([(
        "m1".to_owned(),
        MemberSeen { reachable: true, votes: true, lag: None, quarantined: false },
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
        end: End::Done,
        targeted: vec![minion.into()],
        settled_ms: Some(6_050),
    }
}

/// Returns the note with `master`'s final record of the job `jid`. If `returned` is empty, `web-1`
/// is listed as missing.
fn truth(jid: &str, master: &str, returned: &[&str]) -> Note {
    let missing = if returned.is_empty() {
        vec![("web-1".to_owned(), "nothing was heard".to_owned())]
    } else {
        vec![]
    };
    let returned = returned.iter().map(|name| (*name).to_owned()).collect();
    Note::Truth { jid: jid.into(), master: master.into(), known: true, returned, missing }
}

/// Returns the note with `web-1`'s own log, which gives the number of executions for each jid.
fn ran(jobs: &[(&str, u64)]) -> Note {
    let jobs = jobs.iter().map(|(jid, times)| ((*jid).to_owned(), *times)).collect();
    Note::Ran { minion: "web-1".into(), jobs, failed: None }
}

/// Returns the notes of a successful drill. The leader m1 fails after 5 s, m2 takes over 1.2 s
/// later, and the minion `web-1` moves from m1 to m2.
fn good() -> Vec<Note> {
    let mut notes = vec![
        Note::Phase { at_ms: 0, phase: Phase::Steady },
        moved(10, "web-1", "m1", true),
        moved(10, "web-2", "m2", true),
        status(4_900, "m2", Some("m1"), 3, true),
        Note::Phase { at_ms: STRIKE, phase: Phase::Injection },
        status(5_700, "m2", None, 3, false),
        status(6_100, "m1", Some("m1"), 3, true),
        status(6_200, "m2", Some("m2"), 4, true),
        moved(5_900, "web-1", "m1", false),
        moved(7_400, "web-1", "m2", true),
        Note::Phase { at_ms: 30_000, phase: Phase::Recovery },
        Note::Phase { at_ms: OVER, phase: Phase::Tally },
        job("j1", "web-1"),
        truth("j1", "m1", &["web-1"]),
        truth("j1", "m2", &["web-1"]),
        ran(&[("j1", 1)]),
    ];

    // Add a write every 100 ms with rising log indexes. None is acknowledged between 4,910 and
    // 6,500 ms.
    let times = (0..4_950).step_by(100).chain((6_490..OVER).step_by(100));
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
    }
}

/// Judges `notes` with the default objectives, for a drill in which m1 was the faulted master.
fn judged(notes: &[Note]) -> Findings {
    judge(&objectives(), notes, &BTreeSet::from(["m1".to_owned()]), None)
}

#[test]
fn a_drill_that_went_well_passes_with_its_figures() {
    let findings = judged(&good());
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
    let missed =
        judge(&Objectives { write_gap_ms: 1_000, ..objectives() }, &good(), &BTreeSet::new(), None);
    assert_eq!((missed.verdict, missed.verdict.exit_code()), (Verdict::Missed, 1));

    let slow = Objectives { minion_gap_p99_ms: Some(2_000), ..objectives() };
    let missed = judge(&slow, &good(), &BTreeSet::from(["m1".to_owned()]), None);
    assert_eq!(
        missed.objectives.iter().map(|objective| objective.met).collect::<Vec<_>>(),
        [Some(true), Some(false), Some(true), Some(true)]
    );

    // If writes never resume, the gap lasts until the end of the drill.
    let mut silent = good();
    silent.retain(|note| !matches!(note, Note::Write { began_ms, .. } if *began_ms > STRIKE));
    assert_eq!(judged(&silent).write_gap_ms, OVER - 4_910);
}

/// Asserts that `notes` together with `extra_notes` show exactly one loss, whose description
/// contains `expected`.
#[track_caller]
fn lost(mut notes: Vec<Note>, extra_notes: Vec<Note>, expected: &str) {
    notes.extend(extra_notes);
    let findings = judged(&notes);
    assert_eq!((findings.verdict, findings.lost.0), (Verdict::Missed, 1), "{findings:#?}");
    assert!(findings.lost.1[0].contains(expected), "{:?}", findings.lost.1);
}

#[test]
fn a_write_whose_entry_another_one_has_is_lost() {
    // The two writes overlap in time, so only their shared log index reveals the loss.
    lost(good(), vec![write("m3", 4_840, 3_000, 9_999, 99)], "both acknowledged at entry 99");
}

#[test]
fn a_log_that_went_back_lost_what_was_behind() {
    let mut notes = good();
    notes.push(write("m3", 4_870, 5, 8_888, 2_000_000));
    let findings = judged(&notes);
    assert!(
        findings.lost.0 > 0 && findings.lost.1[0].contains("the log went back"),
        "{:?}",
        findings.lost
    );
}

#[test]
fn a_confirmed_read_that_is_old_shows_a_lost_write() {
    lost(good(), vec![read(8_000, 1_003)], "a confirmed read with 1003");

    // Reading a newer value is fine, and so is reading a write whose outcome is unknown.
    let mut notes = good();
    notes.push(read(8_000, 1_400));
    assert_eq!(judged(&notes).verdict, Verdict::Pass, "one that is newer is none");

    notes.push(Note::Write {
        master: "m3".into(),
        began_ms: 5_100,
        ended_ms: 6_900,
        value: 7_777,
        end: End::Unknown("silent".into()),
        entry: None,
    });

    notes.push(read(8_500, 7_777));
    assert_eq!(judged(&notes).verdict, Verdict::Pass, "nor is one whose writer was told nothing");
}

#[test]
fn a_write_that_was_carried_to_a_second_leader_is_not_lost_because_its_entry_is_late() {
    // Write 942 took effect at the first leader, before write 949. It was acknowledged with the
    // index of its second entry, at the new leader.
    let notes = [
        Note::Phase { at_ms: 1_100, phase: Phase::Injection },
        write("m2", 1_241, 550, 942, 86),
        write("m3", 1_749, 38, 949, 85),
        read(1_793, 949),
        Note::Phase { at_ms: 2_000, phase: Phase::Tally },
    ];
    assert_eq!(judged(&notes).lost.0, 0);
}

#[test]
fn a_job_that_a_minion_ran_and_the_truth_does_not_have_is_lost() {
    // The minion ran the job, but no master has its return.
    let extra_notes = vec![
        job("j2", "web-1"),
        truth("j2", "m1", &[]),
        truth("j2", "m2", &[]),
        ran(&[("j1", 1), ("j2", 1)]),
    ];

    lost(
        good(),
        extra_notes,
        "web-1 ran the job j2, and its return is not there: nothing was heard",
    );

    // Only one of the two masters has the return.
    let extra_notes = vec![
        job("j2", "web-1"),
        truth("j2", "m1", &["web-1"]),
        truth("j2", "m2", &[]),
        ran(&[("j2", 1)]),
    ];

    lost(good(), extra_notes, "at some masters only");

    // One master has no record of the job at all.
    let unknown = Note::Truth {
        jid: "j2".into(),
        master: "m2".into(),
        known: false,
        returned: vec![],
        missing: vec![],
    };

    lost(
        good(),
        vec![job("j2", "web-1"), truth("j2", "m1", &["web-1"]), unknown, ran(&[("j2", 1)])],
        "m2 does not know it",
    );

    // The minion never ran the job, so no return is lost.
    let mut never_ran = good();
    never_ran.extend([job("j2", "web-1"), truth("j2", "m1", &[]), truth("j2", "m2", &[])]);
    let findings = judged(&never_ran);
    assert_eq!(
        (findings.verdict, findings.counts.not_run),
        (Verdict::Pass, 1),
        "what never ran is not lost"
    );
}

#[test]
fn a_job_that_ran_twice_is_duplicated() {
    let mut notes = good();
    notes.push(job("j2", "web-1"));
    notes.extend([truth("j2", "m1", &["web-1"]), truth("j2", "m2", &["web-1"]), ran(&[("j2", 2)])]);
    let findings = judged(&notes);
    assert_eq!((findings.verdict, findings.duplicated.0), (Verdict::Missed, 1), "{findings:#?}");
}

#[test]
fn what_could_not_be_found_out_is_unknown_and_no_pass() {
    let mut notes = good();
    notes.push(job("j2", "web-1"));
    let findings = judged(&notes);
    assert_eq!((findings.verdict, findings.verdict.exit_code()), (Verdict::Unknown, 1));
    assert!(findings.unknown[0].contains("j2"), "{:?}", findings.unknown);

    let mut notes = good();
    notes.push(Note::Ran {
        minion: "web-2".into(),
        jobs: BTreeMap::new(),
        failed: Some("silent".into()),
    });
    assert_eq!(judged(&notes).verdict, Verdict::Unknown);

    let mut cut = good();
    cut.retain(|note| !matches!(note, Note::Phase { phase: Phase::Tally, .. }));
    assert_eq!(judged(&cut).verdict, Verdict::Unknown, "one that did not come to its end");
}

#[test]
fn a_drill_that_was_broken_off_is_aborted_unless_it_lost_something() {
    let reason = Reason::Operator;
    let aborted = judge(&objectives(), &good(), &BTreeSet::new(), Some(&reason));
    assert_eq!((aborted.verdict, aborted.verdict.exit_code()), (Verdict::Aborted, 2));

    let mut notes = good();
    notes.push(ran(&[("j1", 2)]));
    assert_eq!(
        judge(&objectives(), &notes, &BTreeSet::new(), Some(&reason)).verdict,
        Verdict::Missed
    );
}

#[test]
fn a_revoked_key_is_served_as_long_as_a_probe_saw_it() {
    let revoked = Note::Revoked { at_ms: 10_000, minion: "web-1".into(), until_ms: Some(20_000) };
    let served = |at_ms| Note::Served { at_ms, master: "m3".into(), minion: "web-1".into() };
    let with_revocation = Objectives { revoked_ms: Some(5_000), ..objectives() };
    let judged = |extra_notes: Vec<Note>| {
        judge(&with_revocation, &[good(), extra_notes].concat(), &BTreeSet::new(), None)
    };

    // Only observations made while the key was rejected count.
    let in_time = judged(vec![revoked.clone(), served(9_000), served(12_500), served(21_000)]);
    assert_eq!((in_time.verdict, in_time.revoked_ms), (Verdict::Pass, Some(2_500)), "{in_time:#?}");

    let late = judged(vec![revoked.clone(), served(12_500), served(16_000)]);
    assert_eq!((late.verdict, late.revoked_ms), (Verdict::Missed, Some(6_000)));

    // A return from the revoked minion is a violation.
    let mut obeyed = job("j9", "web-1");
    if let Note::Job { kind, .. } = &mut obeyed {
        *kind = JobKind::Revoked;
    }

    let obeyed = judged(vec![revoked, obeyed, truth("j9", "m2", &["web-1"])]);
    assert_eq!(obeyed.verdict, Verdict::Missed);
    assert!(obeyed.violations[0].contains("j9"), "{:?}", obeyed.violations);

    assert_eq!(
        judged(vec![]).verdict,
        Verdict::Unknown,
        "nothing was revoked, and it should have been"
    );
}

#[test]
fn a_minion_that_never_came_back_is_named() {
    let mut notes = good();
    notes.retain(|note| !matches!(note, Note::Moved { at_ms: 7_400, .. }));
    let findings = judged(&notes);
    assert_eq!(
        (findings.verdict, findings.minions_missing),
        (Verdict::Missed, vec!["web-1".to_owned()])
    );
}

#[test]
fn a_minion_that_stays_with_a_struck_master_has_none_until_the_fault_is_over() {
    let mut notes = good();
    notes.retain(|note| !matches!(note, Note::Moved { at_ms, .. } if *at_ms > STRIKE));

    notes.push(Note::Fault {
        from_ms: STRIKE,
        to_ms: Some(STRIKE + 9_000),
        kind: "cut".into(),
        masters: vec!["m1".into()],
        words: String::new(),
    });

    let findings = judged(&notes);
    assert_eq!(
        (findings.verdict, findings.minion_gaps_ms.map(|spread| spread.max)),
        (Verdict::Missed, Some(9_000))
    );
}

#[test]
fn states_that_differ_and_a_cluster_that_is_not_well_again_are_no_pass() {
    let hash = |master: &str, hash: &str| Note::Hash {
        at_ms: 1,
        master: master.into(),
        entry: 7,
        hash: hash.into(),
    };

    let mut notes = good();
    notes.extend([hash("m1", "aa"), hash("m2", "ab")]);
    assert_eq!(judged(&notes).verdict, Verdict::Missed);

    let mut notes = good();
    notes.push(Note::Unwell { at_ms: OVER, words: "m1 does not answer".into() });
    assert_eq!(judged(&notes).verdict, Verdict::Missed);
}
