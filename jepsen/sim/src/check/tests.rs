//! Tests the checker on a valid history and on histories with one defect each. A checker that never
//! reports anything would prove nothing.

use super::*;
use crate::history::History;
use std::time::Duration;

const JID: &str = "20261123000000000101";

fn names(of: &[&str]) -> BTreeSet<String> {
    of.iter().map(|name| (*name).to_owned()).collect()
}

/// Returns a finished job of `request` that both minions ran successfully.
fn job(request: &str) -> ObservedJob {
    let state = |state: &str| {
        ["minion-1", "minion-2"].map(|minion| (minion.to_owned(), state.to_owned())).into()
    };
    ObservedJob {
        request: request.into(),
        pure: false,
        may_expire: false,
        may_end_early: false,
        batch_size: None,
        paused: false,
        expected: names(&["minion-1", "minion-2"]),
        progress: state("returned"),
        returns: state("finished true"),
        conflicts: 0,
        done: true,
    }
}

/// Returns the submission of a job for both minions. It counts as acknowledged if `jid` is given,
/// and `revision` is the log index at which it was committed.
fn submit(
    request: &str,
    jid: Option<&str>,
    revision: u64,
    begun_ns: u64,
    ended_ns: i64,
) -> Operation {
    let minions = names(&["minion-1", "minion-2"]);
    let op = Op::Submit { request: request.into(), minions, jid: jid.map(str::to_owned) };
    Operation { process: "operator-1".into(), op, ok: jid.is_some(), revision, begun_ns, ended_ns }
}

/// Returns a valid history in which two minions run one job and three masters are read at the end.
fn valid_history() -> Vec<Operation> {
    let history = History::default();
    let at = Duration::from_nanos;

    // The last two arguments of `note` are the log index and the time.
    history.note("simulation", Op::Begin { masters: names(&["m1", "m2", "m3"]) }, 0, at(0));
    history.note("m1", Op::Lead { master: "m1".into() }, 0, at(1));
    history.note("operator-1", Op::Accept { minion: "minion-1".into() }, 3, at(2));
    history.push(submit("r1", Some(JID), 5, 10, 20));
    history.note("nemesis", Op::Fault { fault: "crash m1".into() }, 0, at(21));
    for minion in ["minion-1", "minion-2"] {
        history.note(minion, Op::Start { jid: JID.into() }, 0, at(22));
    }

    for master in ["m1", "m2", "m3"].map(str::to_owned) {
        history.note(master.clone(), Op::ReadJob { jid: JID.into(), job: job("r1") }, 9, at(90));
        let keys = BTreeMap::from([("minion-1".to_owned(), "accepted".to_owned())]);
        history.note(master.clone(), Op::ReadKeys { keys }, 9, at(91));
        history.note(master, Op::ReadDigest { digest: "ab".into() }, 9, at(92));
    }

    history.operations()
}

/// Applies `change` to the valid history, and asserts that the checker reports a violation whose
/// text contains `expected`.
fn assert_violation(expected: &str, change: impl FnOnce(&mut Vec<Operation>)) {
    let mut history = valid_history();
    change(&mut history);
    let violations: Vec<String> = check(&history).iter().map(ToString::to_string).collect();
    assert!(
        violations.iter().any(|violation| violation.contains(expected)),
        "{expected:?} is not among {violations:#?}"
    );
}

/// Applies `change` to every master's final view of every job.
fn change_jobs(history: &mut [Operation], mut change: impl FnMut(&mut ObservedJob)) {
    for operation in history {
        if let Op::ReadJob { job, .. } = &mut operation.op {
            change(job);
        }
    }
}

/// Returns the index of the first operation that satisfies `predicate`.
fn position(history: &[Operation], predicate: impl Fn(&Op) -> bool) -> usize {
    history
        .iter()
        .position(|operation| predicate(&operation.op))
        .expect("the history has such an operation")
}

#[test]
fn a_good_history_passes() {
    assert_eq!(check(&valid_history()), []);
}

#[test]
fn a_lost_job_is_found() {
    assert_violation("is missing on m1", |history| {
        history.remove(position(history, |op| matches!(op, Op::ReadJob { .. })));
    });
    assert_violation("disagree about the job", |history| {
        history.remove(position(history, |op| matches!(op, Op::ReadJob { .. })));
    });
}

#[test]
fn a_lost_acceptance_is_found() {
    assert_violation(
        "the acceptance of minion-1 was acknowledged and is missing on m2",
        |history| {
            for operation in history.iter_mut().filter(|operation| operation.process == "m2") {
                if let Op::ReadKeys { keys } = &mut operation.op {
                    keys.insert("minion-1".into(), "pending".into());
                }
            }
        },
    );
}

#[test]
fn a_second_start_is_found() {
    assert_violation("minion-1 started 20261123000000000101 twice", |history| {
        history.push(history[position(history, |op| matches!(op, Op::Start { .. }))].clone());
    });

    assert_violation("which no master holds", |history| {
        let op = Op::Start { jid: "20261123000000000201".into() };
        history.push(Operation {
            op,
            ..history[position(history, |op| matches!(op, Op::Start { .. }))].clone()
        });
    });
}

#[test]
fn a_request_with_two_jobs_is_found() {
    assert_violation("the request r1 has the jobs", |history| {
        let second = "20261123000000000201";
        for operation in history.clone() {
            if let Op::ReadJob { job, .. } = &operation.op {
                let op = Op::ReadJob { jid: second.into(), job: job.clone() };
                history.push(Operation { op, ..operation });
            }
        }
    });

    assert_violation("the request r1 has the jobs", |history| {
        history.push(submit("r1", Some("20261123000000000301"), 6, 30, 40))
    });
}

#[test]
fn a_refused_job_that_ran_is_found_and_an_unknown_outcome_is_allowed() {
    assert_violation("was refused and has the job", |history| {
        let at = position(history, |op| matches!(op, Op::Submit { .. }));
        history[at].ok = false;
    });

    let mut history = valid_history();
    let unknown = submit("r9", None, 0, 30, NEVER);
    history.push(unknown);
    assert_eq!(check(&history), [], "its outcome is unknown, and that is allowed");
}

/// Checks that the history checker reports each way in which a job's final state can be wrong.
///
/// `assert_violation` applies its closure to a valid history, and expects a violation that contains
/// the given text. `change_jobs` alters the job in each read of it.
#[test]
fn an_inconsistent_outcome_is_found() {
    assert_violation("at the end it is waiting", |history| {
        change_jobs(history, |job| drop(job.progress.insert("minion-2".into(), "waiting".into())));
    });
    assert_violation("has no state", |history| {
        change_jobs(history, |job| drop(job.progress.remove("minion-2")))
    });
    assert_violation("without a return", |history| {
        change_jobs(history, |job| drop(job.returns.remove("minion-2")))
    });
    assert_violation("contradict", |history| change_jobs(history, |job| job.conflicts = 1));
    assert_violation("is not done", |history| change_jobs(history, |job| job.done = false));
    assert_violation("never started", |history| {
        history.retain(|operation| !matches!(operation.op, Op::Start { .. }))
    });

    // A job may expire on a minion only if it never started there and had a short time to live.
    let expire_minion_2 = |history: &mut Vec<Operation>, may_expire| {
        change_jobs(history, |job| {
            job.may_expire = may_expire;
            job.progress.insert("minion-2".into(), "expired".into());
            job.returns.remove("minion-2");
        });
    };

    assert_violation("at the end it is expired", |history| expire_minion_2(history, true));

    let mut unstarted = valid_history();
    unstarted.retain(|operation| operation.process != "minion-2");
    expire_minion_2(&mut unstarted, false);
    assert_eq!(check(&unstarted).len(), 1, "a job with a long time to live must not expire");

    expire_minion_2(&mut unstarted, true);
    assert_eq!(check(&unstarted), [], "an unstarted job with a short time to live may expire");

    // The job's targets must be those that were submitted.
    assert_violation("which has", |history| {
        change_jobs(history, |job| job.expected.retain(|minion| minion != "minion-2"))
    });
}

/// Checks that disk corruption (the fault "rot") excuses a lost return only on the minion that it
/// hit. A conflict is a second return that contradicts the recorded one.
#[test]
fn only_a_minion_with_a_corrupted_disk_may_lose_a_return() {
    let lose_return = |history: &mut Vec<Operation>| {
        change_jobs(history, |job| {
            job.progress.insert("minion-2".into(), "unreachable".into());
            job.returns.remove("minion-2");
            job.conflicts = 1;
        });
    };

    // Without corruption, minion-2's lost return and the conflict are both violations.
    assert_violation("minion-2 in 20261123000000000101: at the end it is unreachable", lose_return);
    assert_violation("contradict the recorded ones", lose_return);

    // Corruption on another minion excuses only the conflict.
    let mut corrupted = valid_history();
    lose_return(&mut corrupted);
    let fault = position(&corrupted, |op| matches!(op, Op::Fault { .. }));
    corrupted[fault].op = Op::Fault { fault: "rot minion-1".into() };
    assert!(matches!(
        check(&corrupted).as_slice(),
        [Violation::Outcome { minion, .. }] if minion == "minion-2"
    ));

    // Corruption on minion-2 excuses both.
    corrupted[fault].op = Op::Fault { fault: "rot minion-2".into() };
    assert_eq!(check(&corrupted), []);

    // Starting a job twice is never excused.
    let start = position(&corrupted, |op| matches!(op, Op::Start { .. }));
    corrupted.push(corrupted[start].clone());
    assert!(
        matches!(check(&corrupted).as_slice(), [Violation::StartedTwice { .. }]),
        "a corrupted journal does not excuse a second start"
    );
}

#[test]
fn masters_that_disagree_are_found() {
    assert_violation("disagree about the job", |history| {
        let at = position(history, |op| matches!(op, Op::ReadJob { .. }));
        if let Op::ReadJob { job, .. } = &mut history[at].op {
            job.returns.insert("minion-1".into(), "finished false".into());
        }
    });

    assert_violation("disagree about their rows", |history| {
        let at = position(history, |op| matches!(op, Op::ReadDigest { .. }));
        history[at].op = Op::ReadDigest { digest: "cd".into() };
    });
    assert_violation("disagree about keys", |history| {
        let at = position(history, |op| matches!(op, Op::ReadKeys { .. }));
        history[at].op = Op::ReadKeys { keys: BTreeMap::new() };
    });
}

/// Checks that a write must get a higher Raft log index (`revision`) than every write that was
/// acknowledged before it began.
#[test]
fn writes_out_of_order_are_found() {
    // Add a valid second job, submitted after the first (log index 5) was acknowledged.
    let mut history = valid_history();
    let second = "20261123000000000201";
    let (log_index, begun_ns, ended_ns) = (7, 30, 40);
    history.push(submit("r2", Some(second), log_index, begun_ns, ended_ns));

    // Add the second job to the reads of every master.
    for operation in history.clone() {
        if let Op::ReadJob { .. } = &operation.op {
            let op = Op::ReadJob { jid: second.into(), job: job("r2") };
            history.push(Operation { op, ..operation });
        }
    }

    // Both minions start the second job.
    for minion in ["minion-1", "minion-2"] {
        let started = position(&history, |op| matches!(op, Op::Start { .. }));
        let op = Op::Start { jid: second.into() };
        history.push(Operation { process: minion.into(), op, ..history[started].clone() });
    }

    assert_eq!(check(&history), []);

    // Giving the second job a lower log index is a violation.
    let at = history
        .iter()
        .position(|operation| operation.revision == 7)
        .expect("the history has such an operation");
    history[at].revision = 4;
    let violations = check(&history);
    assert!(matches!(violations.as_slice(), [Violation::OutOfOrder { .. }]), "{violations:?}");

    // The order is allowed if the two submissions overlapped in time.
    history[at].begun_ns = 15;
    assert_eq!(check(&history), [], "they overlapped");
}

#[test]
fn a_run_that_tests_nothing_fails() {
    assert!(check(&[]).len() >= 3);
    assert_violation("no fault was made", |history| {
        history.retain(|operation| !matches!(operation.op, Op::Fault { .. }))
    });

    assert_violation("of 2 submissions", |history| {
        let at = position(history, |op| matches!(op, Op::Submit { .. }));
        history.remove(at);
        history.push(submit("r2", None, 0, 30, NEVER));
        history.push(submit("r3", None, 0, 30, NEVER));
    });
}

#[test]
fn a_forgotten_rejection_is_found() {
    let reject = |history: &mut Vec<Operation>, state: Option<&str>| {
        let at = position(history, |op| matches!(op, Op::Accept { .. }));
        let mut rejected = history[at].clone();
        rejected.op = Op::Reject { minion: "stranger".into() };
        history.insert(at, rejected);
        for operation in history {
            if let (Op::ReadKeys { keys }, Some(state)) = (&mut operation.op, state) {
                keys.insert("stranger".into(), state.into());
            }
        }
    };

    assert_violation(
        "the rejection of stranger was acknowledged and is missing on m1",
        |history| reject(history, None),
    );
    assert_violation("the rejection of stranger was acknowledged", |history| {
        reject(history, Some("pending"))
    });

    let mut kept = valid_history();
    reject(&mut kept, Some("rejected"));
    assert_eq!(check(&kept), []);
}

#[test]
fn a_master_that_was_not_read_is_found() {
    assert_violation("the keys of 3 of 4 masters were read", |history| {
        let begin = position(history, |op| matches!(op, Op::Begin { .. }));
        history[begin].op = Op::Begin { masters: names(&["m1", "m2", "m3", "m4"]) };
    });
}

#[test]
fn a_batch_of_one_that_ran_on_two_minions_at_once_is_found() {
    // Both minions of the valid history start at 22 ns. Move the second start to 40 ns, and end the
    // first execution at `first_ends_ns`.
    let run_as_batch = |history: &mut Vec<Operation>, first_ends_ns: u64| {
        change_jobs(history, |job| job.batch_size = Some(1));
        let second = position(history, |op| matches!(op, Op::Start { .. })) + 1;
        history[second].begun_ns = 40;

        let end = Operation {
            op: Op::End { jid: JID.into() },
            begun_ns: first_ends_ns,
            ..history[second - 1].clone()
        };
        history.push(end);
    };

    let mut history = valid_history();
    run_as_batch(&mut history, 39);
    assert_eq!(check(&history), []);

    assert_violation("ran on minion-1, minion-2 at one time", |history| run_as_batch(history, 41));
}

#[test]
fn a_lost_and_a_doubled_reaction_are_detected() {
    let reaction = |rule| saltern_history::reactions::Reaction::new(rule, "e1", "minion-1");
    let started = |rule| Op::React { reaction: reaction(rule) };
    let judge = |ops: Vec<Op>| {
        let expected = BTreeSet::from([reaction("a"), reaction("b")]);
        let added = History::default();
        for op in [Op::SendEvent { event: "e1".into(), expected }].into_iter().chain(ops) {
            added.note("minion-1", op, 0, Duration::from_nanos(30));
        }
        check(&[valid_history(), added.operations()].concat())
    };

    assert_eq!(judge(vec![started("a"), started("b")]), []);
    assert_eq!(judge(vec![started("a")]), [Violation::Reaction(Breach::Lost(reaction("b")))]);
    assert_eq!(
        judge(vec![started("a"), started("b"), started("b")]),
        [Violation::Reaction(Breach::Doubled(reaction("b"), 2))]
    );

    let expired = Op::ReactionCutShort { reaction: reaction("b"), state: "expired".into() };
    assert_eq!(judge(vec![started("a"), expired]), []);
}

#[test]
fn jobs_of_a_rule_that_overlap_or_swap_are_detected() {
    let send = |event: &str| Op::SendEvent { event: event.into(), expected: BTreeSet::new() };
    let log = |events: [&str; 2]| Op::ReadEvents {
        rule: "a".into(),
        events: events.map(str::to_owned).into(),
    };
    let react = |rule: &str, event: &str| Op::React {
        reaction: saltern_history::reactions::Reaction::new(rule, event, "minion-1"),
    };
    let start = |event: &str| vec![react("a", event), Op::Start { jid: event.into() }];
    let end = |jid: &str| vec![Op::End { jid: jid.into() }];
    let judge = |parts: &[Vec<Op>]| {
        let history = History::default();
        for op in parts.concat() {
            history.note("minion-1", op, 0, Duration::ZERO);
        }
        let violations = reaction_order::check(&history.operations());
        violations.iter().map(ToString::to_string).collect::<String>()
    };

    let in_order = [start("e1"), vec![react("b", "e2")], end("e1"), start("e2")].concat();
    assert_eq!(judge(&[in_order.clone(), vec![log(["e1", "e2"])]]), "");
    assert!(judge(&[in_order.clone(), vec![log(["e2", "e1"])]]).contains("the later event e1"));

    // The sender's order counts even if the log agrees with the minion.
    let swapped = judge(&[vec![send("e2"), send("e1")], in_order, vec![log(["e1", "e2"])]]);
    assert!(swapped.contains("the later event e1"), "{swapped}");

    let overlap = judge(&[start("e1"), end("other"), start("e2"), vec![log(["e1", "e2"])]]);
    assert!(overlap.contains("e1 was still running"), "{overlap}");
}
