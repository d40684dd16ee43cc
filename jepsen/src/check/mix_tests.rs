//! Tests the checkers for registers, authentication, enrolments, lists and event streams. A correct
//! history must pass, and each tampered history must be caught.

use super::sets::loss_pattern;
use super::{FRESH_WITHIN, Violation, check};
use saltern_history::{NEVER, Op, Operation, ReadMode};
use std::collections::{BTreeMap, BTreeSet};

const MASTERS: [&str; 3] = ["m1", "m2", "m3"];

/// One second in nanoseconds. These histories count in seconds, so that reads can exceed the
/// freshness limit.
const SECOND: u64 = 1_000_000_000;

/// Returns a successful operation of `process` whose response reports the Raft log index
/// `revision`. Times are in seconds.
fn operation(process: &str, op: Op, revision: u64, begun_s: u64, ended_s: u64) -> Operation {
    let begun_ns = begun_s * SECOND;
    let ended_ns = (ended_s * SECOND) as i64;
    Operation { process: process.into(), op, ok: true, revision, begun_ns, ended_ns }
}

/// Returns a write of the register `r` that takes one second.
fn set(value: u64, revision: u64, begun_s: u64) -> Operation {
    operation(
        "writer",
        Op::SetRegister { register: "r".into(), value },
        revision,
        begun_s,
        begun_s + 1,
    )
}

/// Returns a read of the register `r` that takes one second and finds `value` at `revision`.
/// `at_least` is the minimum revision that the client requested.
fn read(
    process: &str,
    mode: ReadMode,
    at_least: u64,
    value: u64,
    revision: u64,
    begun_s: u64,
) -> Operation {
    let values = BTreeMap::from([("r".to_owned(), value)]);
    let op = Op::ReadRegisters { mode, at_least, stale: false, values };
    operation(process, op, revision, begun_s, begun_s + 1)
}

fn decide(minion: &str, decision: &str, revision: u64, begun_s: u64) -> Operation {
    let op = Op::Decide { minion: minion.into(), decision: decision.into(), changed: true };
    operation("keys", op, revision, begun_s, begun_s + 1)
}

/// Returns an authentication of `minion` at `master` that takes one second. `apart` is whether the
/// master was cut off from the majority, and `accepted` is whether it admitted the minion.
fn authenticate(
    minion: &str,
    master: &str,
    apart: bool,
    accepted: bool,
    begun_s: u64,
) -> Operation {
    let op = Op::Authenticate { minion: minion.into(), master: master.into(), apart, accepted };
    operation("prover", op, 0, begun_s, begun_s + 1)
}

fn enrol(minion: &str, begun_s: u64) -> Operation {
    let op = Op::Enrol { minion: minion.into(), master: "m1".into() };
    operation("enroller", op, 0, begun_s, begun_s + 1)
}

fn stream(master: &str, jobs: &[(u64, &str)]) -> Operation {
    let jobs = jobs.iter().map(|(revision, jid)| (*revision, (*jid).to_owned())).collect();
    operation("watcher", Op::Stream { master: master.into(), lagged: false, jobs }, 0, 1, 90)
}

fn appended(jid: &str, revision: u64, begun_s: u64) -> Operation {
    let op = Op::Append {
        round: 9,
        element: revision,
        lists: BTreeSet::from(["a".into()]),
        jid: Some(jid.to_owned()),
    };
    operation("lists", op, revision, begun_s, begun_s + 1)
}

/// Returns a history without violations. The tests tamper with it or add to it.
fn good_history() -> Vec<Operation> {
    // `operation` takes the process, the operation, its revision (Raft log index), and its start
    // and end in seconds. A strike is an injected fault.
    let victims = BTreeSet::from(["m3".to_owned()]);
    let strike = Op::Strike { strike: "isolate m3".into(), victims };
    let mut history = vec![
        // Master m3 is isolated from second 8 to second 40.
        operation("nemesis", Op::Phase { phase: "faults".into() }, 0, 0, 0),
        operation("nemesis", strike, 0, 8, 40),
        // The arguments of `set` are (value, revision, start second). Those of `read` end with
        // (requested revision, value, revision, start second). A register is written twice and read
        // at every consistency level.
        set(1, 10, 2),
        read("checked", ReadMode::Consistent, 0, 1, 11, 4),
        set(2, 20, 6),
        read("session", ReadMode::Session, 20, 2, 20, 8),
        read("local", ReadMode::Local, 0, 1, 15, 8),
        read("checked", ReadMode::Consistent, 0, 2, 22, 10),
        read("session", ReadMode::Session, 20, 2, 21, 12),
        // The key of x is accepted and then rejected. Only the isolated m3 still admits x. The two
        // flags say whether the master is cut off, and whether it admits the minion.
        decide("x", "accept", 30, 20),
        authenticate("x", "m1", false, true, 22),
        decide("x", "reject", 40, 24),
        authenticate("x", "m2", false, false, 26),
        authenticate("x", "m3", true, true, 26),
        authenticate("ghost", "m3", true, false, 26),
        // Three minions enrol while the keys are being read.
        enrol("e1", 30),
        enrol("e2", 32),
        enrol("e3", 34),
        operation("reads", Op::ReadKeys { keys: keys(&["x", "e1"]) }, 50, 32, 33),
        operation("reads", Op::ReadKeys { keys: keys(&["x", "e1", "e2", "e3"]) }, 51, 36, 37),
        // Three jobs are appended to a list and delivered by two event streams.
        appended("j1", 60, 50),
        appended("j2", 62, 52),
        appended("j3", 64, 54),
        stream("m1", &[(60, "j1"), (62, "j2"), (64, "j3")]),
        stream("m2", &[(62, "j2"), (64, "j3")]),
    ];

    // All masters end with the same keys, registers and lists.
    for master in MASTERS {
        history.push(operation(
            master,
            Op::FinalKeys { keys: keys(&["x", "e1", "e2", "e3"]) },
            0,
            100,
            100,
        ));

        let values = BTreeMap::from([("r".to_owned(), 2)]);
        history.push(operation(master, Op::FinalRegisters { values }, 0, 100, 100));
        let lists = BTreeMap::from([("a".to_owned(), vec![60, 62, 64])]);
        history.push(operation(master, Op::FinalLists { round: 9, lists }, 0, 100, 100));
    }

    history
}

/// Returns key states in which `x` is rejected and all other `minions` are pending.
fn keys(minions: &[&str]) -> BTreeMap<String, String> {
    let state = |minion: &str| if minion == "x" { "rejected" } else { "pending" };
    let read = minions.iter().map(|minion| ((*minion).to_owned(), state(minion).to_owned()));
    read.collect()
}

/// Returns the violations of the good history with `more` operations added.
fn check_with_added(more: impl IntoIterator<Item = Operation>) -> Vec<Violation> {
    let mut history = good_history();
    history.extend(more);
    check(&history)
}

/// Returns the violations of the good history after applying `tamper` to every operation.
fn check_tampered(tamper: impl Fn(&mut Operation)) -> Vec<Violation> {
    let mut history = good_history();
    history.iter_mut().for_each(tamper);
    assert_ne!(history, good_history(), "the tampering changed nothing");
    check(&history)
}

fn assert_found(violations: &[Violation], predicate: impl Fn(&Violation) -> bool) {
    assert!(violations.iter().any(predicate), "{violations:?}");
}

/// Returns a predicate for register violations whose description contains `text`.
fn register_violation_with(text: &str) -> impl Fn(&Violation) -> bool {
    move |violation| matches!(violation, Violation::Register { cause, .. } if cause.contains(text))
}

#[test]
fn a_good_history_passes() {
    assert_eq!(check(&good_history()), []);
}

#[test]
fn a_consistent_read_of_an_old_value_is_found() {
    let violations = check_with_added([read("checked", ReadMode::Consistent, 0, 1, 23, 14)]);
    assert_found(&violations, register_violation_with("may be {2} only"));

    let mut marked_stale = read("checked", ReadMode::Consistent, 0, 2, 23, 14);
    if let Op::ReadRegisters { stale, .. } = &mut marked_stale.op {
        *stale = true;
    }
    assert_found(&check_with_added([marked_stale]), register_violation_with("was called old"));
}

#[test]
fn a_value_that_precedes_the_first_write_must_be_zero() {
    let first_read = |value| [read("checked", ReadMode::Consistent, 0, value, 5, 0)];

    assert_eq!(check_with_added(first_read(0)), []);
    assert_found(&check_with_added(first_read(7)), register_violation_with("may be {0} only"));
}

#[test]
fn a_write_with_an_unknown_outcome_may_take_effect_but_not_be_undone() {
    let mut unknown_write = set(3, 0, 60);
    unknown_write.ok = false;
    unknown_write.ended_ns = NEVER;

    let ending_with = |value: u64| {
        let mut history = good_history();
        for operation in &mut history {
            if let Op::FinalRegisters { values } = &mut operation.op {
                values.insert("r".into(), value);
            }
        }

        history.push(unknown_write.clone());
        history
    };

    // The register may end with or without the write's value.
    assert_eq!(check(&ending_with(3)), []);
    assert_eq!(check(&ending_with(2)), []);

    // Once a read has shown the value, the register must not go back.
    let mut reverted = ending_with(2);
    reverted.push(read("checked", ReadMode::Consistent, 0, 3, 70, 70));
    assert_found(&check(&reverted), register_violation_with("may be {3} only"));
}

/// Checks that the two relaxed kinds of read are reported when they are too old. A session read
/// names the lowest revision (Raft log index) that it accepts. A local read takes whatever one
/// master has.
///
/// `check_with_added` checks a good history with the given operations added.
#[test]
fn a_relaxed_read_that_is_older_than_it_may_be_is_found() {
    // A session read must respect the requested revision and the session's earlier reads. The
    // numbers of each `read` are the requested revision, the value, the reported revision and the
    // start second. The good history writes 1 at revision 10, and 2 at revision 20.
    let session = check_with_added([read("session", ReadMode::Session, 21, 1, 22, 14)]);
    assert_found(&session, register_violation_with("which it handed in, has 2"));
    assert_found(&session, register_violation_with("its session had read 2"));
    assert_found(
        &check_with_added([read("other", ReadMode::Session, 22, 2, 21, 14)]),
        register_violation_with("revision 21, and 22 was handed in"),
    );

    // A local read may only lag by less than the freshness limit.
    let late = 8 + FRESH_WITHIN.as_secs();
    assert_found(
        &check_with_added([read("local", ReadMode::Local, 0, 1, 15, late)]),
        register_violation_with("it is not called old"),
    );
    assert_eq!(
        check_with_added([read("local", ReadMode::Local, 0, 1, 15, late - 2)]),
        [],
        "a lag within the freshness limit is allowed"
    );

    // It may lag further if the master marks it as stale.
    let mut marked_stale = read("local", ReadMode::Local, 0, 1, 15, late);
    if let Op::ReadRegisters { stale, .. } = &mut marked_stale.op {
        *stale = true;
    }

    assert_eq!(check_with_added([marked_stale]), [], "a read marked as stale may lag");
}

#[test]
fn a_relaxed_read_must_match_the_state_at_its_revision() {
    assert_found(
        &check_with_added([read("local", ReadMode::Local, 0, 1, 20, 8)]),
        register_violation_with("20, which it names, has 2"),
    );
    assert_found(
        &check_with_added([read("local", ReadMode::Local, 0, 2, 15, 8)]),
        register_violation_with("15, which it names, has 2"),
    );

    for mode in [ReadMode::Local, ReadMode::Session] {
        assert_found(
            &check_with_added([read("other", mode, 0, 7, 70, 70)]),
            register_violation_with("which no client wrote"),
        );
    }
}

#[test]
fn a_read_of_the_mine_must_match_the_state_at_its_revision() {
    let send = operation("mine", Op::MineSend { minion: "x".into(), counter: 1 }, 0, 70, 71);
    let read = |process, counter, revision| {
        operation(
            process,
            Op::ReadMine { minion: "x".into(), consistent: false, counter },
            revision,
            72,
            73,
        )
    };

    assert_eq!(
        check_with_added([send.clone(), read("one", Some(1), 70), read("other", None, 69)]),
        []
    );
    let violations = check_with_added([send, read("one", Some(1), 70), read("other", None, 70)]);
    assert_found(&violations, |violation| matches!(violation, Violation::Mine { .. }));
}

#[test]
fn a_list_read_must_match_the_state_at_its_revision() {
    let op = Op::ReadLists { round: 9, lists: BTreeMap::from([("a".to_owned(), vec![60])]) };
    assert_eq!(check_with_added([operation("reads", op.clone(), 61, 52, 53)]), []);
    assert_found(&check_with_added([operation("reads", op, 62, 52, 53)]), |violation| {
        matches!(violation, Violation::Lost { .. })
    });
}

#[test]
fn a_value_from_the_future_is_found() {
    assert_found(
        &check_with_added([read("local", ReadMode::Local, 0, 2, 9, 3)]),
        register_violation_with("whose write began later"),
    );
    assert_found(
        &check_with_added([read("local", ReadMode::Local, 0, 2, 11, 8)]),
        register_violation_with("its write began when 11 was known"),
    );
}

#[test]
fn admission_after_a_reject_and_refusal_after_an_accept_are_found() {
    let mentions = |text: &'static str| move |violation: &Violation| matches!(violation, Violation::Authenticated { cause, .. } if cause.contains(text));
    assert_found(
        &check_with_added([authenticate("x", "m1", false, true, 28)]),
        mentions("was let in"),
    );
    assert_found(
        &check_with_added([authenticate("x", "m1", false, false, 22)]),
        mentions("was turned away"),
    );
    assert_found(
        &check_with_added([authenticate("ghost", "m3", true, true, 28)]),
        mentions("was never accepted"),
    );
    assert_eq!(
        check_with_added([authenticate("x", "m1", false, true, 24)]),
        [],
        "an authentication concurrent with the decision may have either result"
    );
}

#[test]
fn a_lost_enrolment_is_found_and_its_pattern_is_named() {
    let check_without = |minion: &'static str, master: &'static str| {
        check_tampered(move |operation| {
            if let Op::FinalKeys { keys } = &mut operation.op
                && (master == "all" || operation.process == master)
            {
                keys.remove(minion);
            }
        })
    };

    let mentions = |text: &'static str| move |violation: &Violation| matches!(violation, Violation::Lost { what, .. } if what.contains(text));
    assert_found(&check_without("e1", "all"), mentions("a lost prefix, on 3 of 3"));
    assert_found(&check_without("e2", "m2"), mentions("a lost middle, on 1 of 3"));
    assert_found(&check_without("e3", "m2"), mentions("a lost end, on 1 of 3"));

    let read = operation("reads", Op::ReadKeys { keys: keys(&["x", "e2", "e3"]) }, 52, 38, 39);
    assert_found(&check_with_added([read]), mentions("the enrolment of e1, acknowledged before"));
    assert_eq!(
        [loss_pattern(&[0, 2], 3), loss_pattern(&[0, 1, 2], 3), loss_pattern(&[], 3)],
        ["lost here and there", "everything is lost", "nothing is lost"]
    );
}

/// Checks that an event stream must deliver each job once, in order and without gaps.
///
/// Each pair is (Raft log index, jid). The good history, to which `check_with_added` adds the
/// stream, has j1 at 60, j2 at 62 and j3 at 64.
#[test]
fn a_stream_with_a_gap_a_repetition_or_a_wrong_order_is_found() {
    let check_with_stream =
        |jobs: &'static [(u64, &'static str)]| check_with_added([stream("m3", jobs)]);
    let mentions = |text: &'static str| move |violation: &Violation| matches!(violation, Violation::Event { cause, .. } if cause.contains(text));
    assert_found(
        &check_with_stream(&[(60, "j1"), (64, "j3")]),
        mentions("it is missing between 60 and 64"),
    );
    assert_found(&check_with_stream(&[(60, "j1"), (60, "j1")]), mentions("told twice"));
    assert_found(
        &check_with_stream(&[(62, "j2"), (60, "j1")]),
        mentions("revision 60 is told after 62"),
    );
    assert_found(
        &check_with_stream(&[(60, "j1"), (63, "j2")]),
        mentions("told at revision 63, and at 62"),
    );

    let mut lagging = stream("m3", &[(60, "j1"), (64, "j3")]);
    if let Op::Stream { lagged, .. } = &mut lagging.op {
        *lagged = true;
    }

    assert_eq!(check_with_added([lagging]), [], "a stream that reports its lag may have gaps");

    // A gap is also found if no other stream delivered the job, because a client got its
    // acknowledgement.
    let history: Vec<Operation> = good_history()
        .into_iter()
        .filter(|operation| !matches!(operation.op, Op::Stream { .. }))
        .collect();
    let gap =
        history.into_iter().chain([stream("m1", &[(60, "j1"), (64, "j3")])]).collect::<Vec<_>>();
    assert_found(&check(&gap), mentions("it was acknowledged at revision 62"));
}

#[test]
fn masters_that_end_with_different_registers_or_lists_are_found() {
    let violations = check_tampered(|operation| {
        if operation.process != "m3" {
            return;
        }
        if let Op::FinalRegisters { values } = &mut operation.op {
            values.insert("r".into(), 1);
        } else if let Op::FinalLists { lists, .. } = &mut operation.op {
            lists.remove("a");
        }
    });

    assert_found(
        &violations,
        |violation| matches!(violation, Violation::Differs { what, .. } if what == "the registers"),
    );
    assert_found(
        &violations,
        |violation| matches!(violation, Violation::Differs { what, .. } if what.contains("round 9")),
    );
    assert_found(
        &violations,
        |violation| matches!(violation, Violation::Lost { what, .. } if what.contains("element 60")),
    );
}
