//! Tests the checkers for jobs, keys, the mine and the run itself. A correct history must pass, and
//! each tampered history must be caught.

use super::{Verdict, Violation, check};
use saltern_history::overlap::Execution;
use saltern_history::{ExpectedJob, NEVER, ObservedJob, Op, Operation, read, to_bytes};
use std::collections::{BTreeMap, BTreeSet};

const MASTERS: [&str; 3] = ["master-1", "master-2", "master-3"];

fn operation(process: &str, op: Op, begun_ns: u64, ended_ns: i64) -> Operation {
    Operation { process: process.into(), op, ok: true, revision: begun_ns, begun_ns, ended_ns }
}

fn submit(token: &str, jid: &str, at: u64) -> Operation {
    let minions = BTreeSet::from(["minion-1".to_owned(), "minion-2".to_owned()]);
    let job = ExpectedJob {
        pure: false,
        minions,
        expect: format!("what {token} returns"),
        ttl_ms: 60_000,
    };
    operation(
        "jobs-1",
        Op::Submit { token: token.into(), job, jid: Some(jid.into()) },
        at,
        at as i64 + 2,
    )
}

/// Returns the job of the submission `token` as it looks when both minions have returned correctly.
fn completed_job(token: &str) -> ObservedJob {
    let returned = ("returned".to_owned(), format!("what {token} returns"));
    let minions = ["minion-1".to_owned(), "minion-2".to_owned()];
    ObservedJob {
        token: token.into(),
        minions: minions.iter().cloned().collect(),
        done: true,
        returns: minions.into_iter().map(|minion| (minion, returned.clone())).collect(),
        missing: Vec::new(),
    }
}

fn decide(decision: &str, at: u64) -> Operation {
    let op = Op::Decide { minion: "minion-7".into(), decision: decision.into(), changed: true };
    operation("keys", op, at, at as i64 + 2)
}

fn keys(state: &str) -> BTreeMap<String, String> {
    BTreeMap::from([("minion-7".to_owned(), state.to_owned())])
}

fn read_mine(process: &str, consistent: bool, counter: u64, at: u64) -> Operation {
    let op = Op::ReadMine { minion: "minion-1".into(), consistent, counter: Some(counter) };
    operation(process, op, at, at as i64 + 1)
}

/// Returns a history without violations. The tests tamper with it or add to it.
fn good_history() -> Vec<Operation> {
    // A strike is an injected fault. This one aborts master-2 after it has synced its log.
    let strike = Op::Strike {
        strike: "log.sync.after=abort@1 Running".into(),
        victims: BTreeSet::from(["master-2".to_owned()]),
    };

    // The numbers are start and end times. The flag of `read_mine` is whether the read is
    // consistent, and the value read follows it.
    let mut history = vec![
        // Two jobs run around the crash of a master. Then a key is decided and the mine is updated.
        operation("nemesis", Op::Phase { phase: "faults".into() }, 1, 1),
        submit("jobs-1-1", "10", 10),
        operation("nemesis", strike, 12, 14),
        operation("nemesis", Op::Restart { member: "master-2".into(), cause: None }, 15, 16),
        submit("jobs-1-2", "20", 20),
        operation(
            "reads",
            Op::ReadJob { jid: "10".into(), job: Some(completed_job("jobs-1-1")) },
            25,
            26,
        ),
        decide("accept", 30),
        operation("reads", Op::ReadKeys { keys: keys("accepted") }, 33, 34),
        decide("reject", 36),
        operation("mine", Op::MineSend { minion: "minion-1".into(), counter: 1 }, 40, 42),
        operation("mine", Op::MineSend { minion: "minion-1".into(), counter: 2 }, 43, 45),
        read_mine("session", false, 1, 44),
        read_mine("session", false, 2, 46),
        read_mine("reads", true, 2, 47),
    ];

    // Each minion started each job once.
    for token in ["jobs-1-1", "jobs-1-2"] {
        for minion in ["minion-1", "minion-2"] {
            let op = Op::Started { token: token.into(), minion: minion.into(), times: 1 };
            history.push(operation("disk", op, 100, 100));
        }
    }

    // All masters end with the same keys, mine values and jobs.
    for master in MASTERS {
        history.push(operation(master, Op::FinalKeys { keys: keys("rejected") }, 100, 100));
        let counters = BTreeMap::from([("minion-1".to_owned(), 2)]);
        history.push(operation(master, Op::FinalMine { counters }, 100, 100));
        for (jid, token) in [("10", "jobs-1-1"), ("20", "jobs-1-2")] {
            let op = Op::FinalJob { jid: jid.into(), job: Some(completed_job(token)) };
            history.push(operation(master, op, 100, 100));
        }
    }

    history
}

/// Returns the violations of the good history after applying `tamper` to every operation.
fn check_tampered(tamper: impl Fn(&mut Operation)) -> Vec<Violation> {
    let mut history = good_history();
    history.iter_mut().for_each(tamper);
    assert_ne!(history, good_history(), "the tampering changed nothing");
    check(&history)
}

/// Asserts that one of the `violations` matches `predicate`, and that the run fails.
fn assert_found(violations: &[Violation], predicate: impl Fn(&Violation) -> bool) {
    assert!(violations.iter().any(predicate), "{violations:?}");
    assert_eq!(Verdict::of(violations), Verdict::Fail, "{violations:?}");
}

/// Returns the job in `operation`, if this is master-3's final read of the job `wanted_jid`.
fn final_job_on_master_3<'a>(
    operation: &'a mut Operation,
    wanted_jid: &str,
) -> Option<&'a mut Option<ObservedJob>> {
    let Op::FinalJob { jid, job } = &mut operation.op else { return None };
    (jid == wanted_jid && operation.process == "master-3").then_some(job)
}

/// Returns the job in `operation`, if this is any master's final read of the job `wanted_jid`.
fn final_job<'a>(operation: &'a mut Operation, wanted_jid: &str) -> Option<&'a mut ObservedJob> {
    let Op::FinalJob { jid, job } = &mut operation.op else { return None };
    if jid == wanted_jid { job.as_mut() } else { None }
}

/// Returns a predicate for violations about a job's outcome whose description contains `text`.
fn outcome_mentions(text: &str) -> impl Fn(&Violation) -> bool {
    move |violation| matches!(violation, Violation::Outcome { cause, .. } if cause.contains(text))
}

/// Returns a predicate for violations about a job's outcome whose description equals `text`.
fn outcome_is(text: &str) -> impl Fn(&Violation) -> bool {
    move |violation| matches!(violation, Violation::Outcome { cause, .. } if cause == text)
}

#[test]
fn a_good_history_passes_and_survives_serialization() {
    assert_eq!(check(&good_history()), []);
    let text = String::from_utf8(to_bytes(&good_history())).expect("text");
    assert_eq!(read::<Op>(&text).expect("read"), good_history());
    assert_eq!(Verdict::of(&[]), Verdict::Pass);
}

#[test]
fn a_job_lost_on_one_master_is_found() {
    let violations = check_tampered(|operation| {
        if let Some(view) = final_job_on_master_3(operation, "20") {
            *view = None;
        }
    });
    assert_found(
        &violations,
        |violation| matches!(violation, Violation::Lost { at, .. } if at == "master-3"),
    );
    assert_found(&violations, |violation| matches!(violation, Violation::Differs { .. }));
}

#[test]
fn a_job_missing_at_a_consistent_read_is_found() {
    let violations = check_tampered(|operation| {
        if let Op::ReadJob { job, .. } = &mut operation.op {
            *job = None;
        }
    });
    assert_found(
        &violations,
        |violation| matches!(violation, Violation::Lost { what, .. } if what.contains("10")),
    );
}

#[test]
fn a_batch_of_one_that_ran_on_two_minions_at_once_is_found() {
    let with_second_start = |start| {
        let first = Execution { minion: "minion-1".into(), start: 0, end: 2 };
        let second = Execution { minion: "minion-2".into(), start, end: 4 };
        let op =
            Op::BatchRan { token: "jobs-1-1".into(), size: 1, executions: vec![first, second] };
        check(&[good_history(), vec![operation("disk", op, 100, 100)]].concat())
    };

    assert_eq!(with_second_start(3), []);
    assert_found(&with_second_start(1), |violation| matches!(violation, Violation::Overlap(_)));
}

#[test]
fn a_doubled_start_and_a_start_that_no_client_asked_for_are_found() {
    let violations = check_tampered(|operation| {
        if let Op::Started { token, minion, times } = &mut operation.op
            && (token.as_str(), minion.as_str()) == ("jobs-1-2", "minion-1")
        {
            *times = 2;
        }
    });

    assert_found(&violations, |violation| {
        matches!(violation, Violation::StartedTwice { times: 2, .. })
    });

    let violations = check_tampered(|operation| {
        if let Op::Started { token, .. } = &mut operation.op {
            *token = "jobs-9-9".into();
        }
    });
    assert_found(&violations, |violation| matches!(violation, Violation::StartedUnasked { .. }));
}

#[test]
fn one_submission_with_two_jobs_is_found() {
    let mut history = good_history();
    for master in MASTERS {
        let op = Op::FinalJob { jid: "21".into(), job: Some(completed_job("jobs-1-2")) };
        history.push(operation(master, op, 100, 100));
    }

    assert_found(
        &check(&history),
        |violation| matches!(violation, Violation::SubmittedTwice { jids, .. } if jids.len() == 2),
    );
}

#[test]
fn a_refused_submission_that_ran_is_found() {
    let violations = check_tampered(|operation| {
        if let Op::Submit { token, jid, .. } = &mut operation.op
            && token == "jobs-1-2"
        {
            *jid = None;
            operation.ok = false;
        }
    });

    assert_found(
        &violations,
        |violation| matches!(violation, Violation::RefusedRan { at, .. } if at == "minion-1"),
    );
    assert_found(
        &violations,
        |violation| matches!(violation, Violation::RefusedRan { at, .. } if at.contains("20")),
    );
}

#[test]
fn a_run_with_an_unknown_outcome_does_not_pass() {
    let violations = check_tampered(|operation| {
        if let Op::Submit { token, jid, .. } = &mut operation.op
            && token == "jobs-1-2"
        {
            *jid = None;
            operation.ok = false;
            operation.ended_ns = NEVER;
        }
    });

    assert!(matches!(violations.as_slice(), [Violation::Unresolved(_)]), "{violations:?}");
    assert_eq!(Verdict::of(&violations), Verdict::Unknown);
}

#[test]
fn a_flipped_key_is_found_at_a_read_and_at_the_end() {
    let violations = check_tampered(|operation| {
        if let Op::ReadKeys { keys: read } = &mut operation.op {
            *read = keys("pending");
        }
    });
    assert_found(
        &violations,
        |violation| matches!(violation, Violation::Key { at, .. } if at.contains("reads")),
    );

    let violations = check_tampered(|operation| {
        if let Op::FinalKeys { keys: read } = &mut operation.op {
            *read = keys("accepted");
        }
    });
    assert_found(
        &violations,
        |violation| matches!(violation, Violation::Key { at, .. } if at.contains("master-2")),
    );
}

#[test]
fn a_read_concurrent_with_a_decision_may_show_either_state() {
    for state in ["accepted", "rejected"] {
        let mut history = good_history();
        history.push(operation("reads", Op::ReadKeys { keys: keys(state) }, 37, 39));
        assert_eq!(check(&history), [], "{state}");
    }

    let mut history = good_history();
    history.push(operation("reads", Op::ReadKeys { keys: keys("accepted") }, 39, 40));
    assert_found(&check(&history), |violation| matches!(violation, Violation::Key { .. }));
}

#[test]
fn a_lost_a_changed_and_a_wrong_return_are_found() {
    // A read showed the return, but at the end the job has expired for that minion.
    let violations = check_tampered(|operation| {
        if let Some(view) = final_job(operation, "10") {
            view.returns.remove("minion-2");
            view.missing.push(("minion-2".into(), "expired".into()));
        }
    });

    assert_found(&violations, outcome_mentions("at the end"));
    assert_found(&violations, outcome_mentions("expired"));

    // A return has a different value than the job prints.
    let violations = check_tampered(|operation| {
        if let Some(view) = final_job(operation, "20") {
            view.returns.insert("minion-1".into(), ("returned".into(), "something else".into()));
        }
    });
    assert_found(&violations, outcome_mentions("something else"));
}

#[test]
fn two_states_at_once_no_state_and_an_open_job_are_found() {
    // A minion has both returned and not returned.
    let violations = check_tampered(|operation| {
        if let Some(view) = final_job(operation, "20") {
            view.missing.push(("minion-1".into(), "accepted".into()));
        }
    });
    assert_found(&violations, outcome_is("it is in 2 states"));

    // A minion has no status at all, and the job is still open.
    let violations = check_tampered(|operation| {
        if let Some(view) = final_job(operation, "20") {
            view.returns.remove("minion-1");
            view.done = false;
        }
    });

    assert_found(&violations, outcome_is("it is in 0 states"));
    assert_found(&violations, outcome_mentions("open"));
}

#[test]
fn an_interrupted_job_is_only_valid_after_a_fault_on_its_minion() {
    let interrupt = |operation: &mut Operation| {
        if let Some(view) = final_job(operation, "20") {
            view.returns.insert("minion-1".into(), ("interrupted".into(), String::new()));
        }
    };
    assert_found(&check_tampered(interrupt), outcome_mentions("nothing struck it"));

    let mut history = good_history();
    history.iter_mut().for_each(interrupt);
    let victims = BTreeSet::from(["minion-1".to_owned()]);
    let strike = Op::Strike { strike: "machine of minion-1".into(), victims };
    history.push(operation("nemesis", strike, 21, 22));
    assert_eq!(check(&history), []);
}

#[test]
fn a_mine_that_goes_back_is_found() {
    for bad_read in [
        read_mine("session", false, 1, 50),
        read_mine("reads", true, 1, 50),
        read_mine("reads", true, 3, 50),
    ] {
        let mut history = good_history();
        history.push(bad_read);
        assert_found(&check(&history), |violation| matches!(violation, Violation::Mine { .. }));
    }

    let violations = check_tampered(|operation| {
        if let Op::FinalMine { counters } = &mut operation.op {
            counters.clear();
        }
    });
    assert_found(
        &violations,
        |violation| matches!(violation, Violation::Mine { at, .. } if at.contains("at the end")),
    );
}

#[test]
fn a_log_out_of_order_is_found() {
    let violations = check_tampered(|operation| {
        if let Op::Submit { token, .. } = &operation.op
            && token == "jobs-1-2"
        {
            operation.revision = 5;
        }
    });
    assert_found(&violations, |violation| matches!(violation, Violation::OutOfOrder { .. }));
}

#[test]
fn a_process_that_does_not_come_up_is_found() {
    let violations = check_tampered(|operation| {
        if let Op::Restart { cause, .. } = &mut operation.op {
            *cause = Some("exit status: 78: the log is torn".into());
        }
    });
    assert_found(
        &violations,
        |violation| matches!(violation, Violation::NotUp { member, .. } if member == "master-2"),
    );
}

#[test]
fn a_master_that_runs_on_corrupt_data_is_found() {
    let mut history = good_history();
    let master = "master-2".to_owned();
    let cause = "the durable mark is gone".to_owned();
    history.push(operation(
        "nemesis",
        Op::RanCorrupt { master: master.clone(), cause: cause.clone() },
        15,
        16,
    ));

    assert_eq!(check(&history), [Violation::RanCorrupt { master, cause }]);
    assert_eq!(Verdict::of(&check(&history)), Verdict::Fail);
}

/// Checks that a history without anomalies still does not pass if it tested too little. The checker
/// then reports `Violation::Empty`.
#[test]
fn a_run_that_exercises_too_little_does_not_pass() {
    for tamper in [
        // A fault was requested but never took effect.
        (|operation: &mut Operation| {
            if let Op::Strike { .. } = &operation.op {
                operation.ok = false;
            }
        }) as fn(&mut Operation),
        // Hardly any request succeeded.
        |operation| {
            if matches!(
                operation.op,
                Op::ReadMine { .. }
                    | Op::ReadKeys { .. }
                    | Op::ReadJob { .. }
                    | Op::MineSend { .. }
            ) {
                operation.ok = false;
                operation.ended_ns = NEVER;
            }
        },
    ] {
        let mut history = good_history();
        history.iter_mut().for_each(tamper);

        // Add refused reads to lower the success rate.
        history.extend((0..20).map(|at| {
            let mut refused =
                operation("reads", Op::ReadKeys { keys: keys("rejected") }, 60 + at, 61);
            refused.ok = false;
            refused
        }));

        let violations = check(&history);
        assert!(
            violations.iter().any(|violation| matches!(violation, Violation::Empty(_))),
            "{violations:?}"
        );
        assert_ne!(Verdict::of(&violations), Verdict::Pass);
    }

    assert_ne!(Verdict::of(&check(&[])), Verdict::Pass, "an empty history shows nothing");
}
