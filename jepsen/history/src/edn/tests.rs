//! Tests that every kind of operation survives a round trip through EDN, and that a third-party
//! Jepsen checker can read the output.

use super::{read, write};
use crate::overlap::Execution;
use crate::{ExpectedJob, NEVER, ObservedJob, Op, Operation, ReadMode};
use adya::{History, Opts, Valid, Workload};
use std::collections::{BTreeMap, BTreeSet};

fn operation(process: &str, op: Op, begun_ns: u64, ended_ns: i64) -> Operation {
    Operation {
        process: process.into(),
        op,
        ok: ended_ns != NEVER,
        revision: begun_ns + 7,
        begun_ns,
        ended_ns,
    }
}

fn string_set(names: &[&str]) -> BTreeSet<String> {
    names.iter().map(|name| (*name).to_owned()).collect()
}

/// Returns a history with a sample of nearly every kind of operation, including strings that need
/// escaping.
fn sample_history() -> Vec<Operation> {
    let observed_job = ObservedJob {
        token: "t\"1\\".into(),
        minions: string_set(&["a", ":b", "7"]),
        done: true,
        returns: BTreeMap::from([(
            "minion-1.x".to_owned(),
            ("returned".to_owned(), "ü\n".to_owned()),
        )]),
        missing: vec![("b".into(), "expired".into())],
    };

    let job =
        ExpectedJob { pure: true, minions: string_set(&["a"]), expect: "00".into(), ttl_ms: 1 };
    let text = String::from;
    let kinds = [
        Op::Submit { token: text("t"), job, jid: None },
        Op::Decide { minion: text("m"), decision: text("accept"), changed: true },
        Op::MineSend { minion: text("m"), counter: 3 },
        Op::ReadJob { jid: text("1"), job: Some(observed_job.clone()) },
        Op::ReadKeys { keys: BTreeMap::from([(text("m"), text("pending"))]) },
        Op::ReadMine { minion: text("m"), consistent: false, counter: Some(u64::MAX) },
        Op::Enrol { minion: text("m"), master: text("m1") },
        Op::Authenticate { minion: text("m"), master: text("m1"), apart: true, accepted: false },
        Op::SetRegister { register: text("r"), value: 9 },
        Op::ReadRegisters {
            mode: ReadMode::Session,
            at_least: 4,
            stale: true,
            values: BTreeMap::from([(text("r"), 9)]),
        },
        Op::FinalRegisters { values: BTreeMap::new() },
        Op::Append { round: 1, element: 5, lists: string_set(&["a", "b"]), jid: Some(text("2")) },
        Op::ReadLists { round: 1, lists: BTreeMap::from([(text("a"), vec![5])]) },
        Op::FinalLists { round: 1, lists: BTreeMap::from([(text("a"), vec![5])]) },
        Op::Stream { master: text("m1"), lagged: false, jobs: vec![(3, text("2"))] },
        Op::Works { minion: text("m"), master: None },
        Op::Leads { master: text("m1"), term: 2 },
        Op::Strike { strike: text("kill {m1} [now]"), victims: string_set(&["m1"]) },
        Op::Restart { member: text("m1"), cause: None },
        Op::Phase { phase: text("faults") },
        Op::Started { token: text("t"), minion: text("m"), times: 1 },
        Op::BatchRan {
            token: text("t"),
            size: 1,
            executions: vec![Execution { minion: text("m"), start: 0, end: 1 }],
        },
        Op::FinalJob { jid: text("1"), job: Some(observed_job) },
        Op::FinalKeys { keys: BTreeMap::new() },
        Op::FinalMine { counters: BTreeMap::from([(text("m"), 3)]) },
    ];

    let mut history = Vec::new();
    for (number, op) in kinds.into_iter().enumerate() {
        let at = number as u64 * 10;
        let process =
            if matches!(op, Op::Strike { .. } | Op::Phase { .. }) { "nemesis" } else { "someone" };

        // Operation 1 is refused, operation 8 gets no response, and each overlaps its neighbours.
        let mut operation =
            operation(process, op, at, if number == 8 { NEVER } else { at as i64 + 15 });
        operation.ok &= number != 1;
        history.push(operation);
    }

    history
}

#[test]
fn every_kind_of_operation_round_trips() {
    let history = sample_history();
    let text = write(&history).expect("written");
    assert_eq!(read(&text).expect("read"), history);
}

#[test]
fn a_process_does_one_thing_at_a_time_and_none_after_an_unknown_outcome() {
    let text = write(&sample_history()).expect("written");
    let mut busy: BTreeSet<&str> = BTreeSet::new();
    let mut retired: BTreeSet<&str> = BTreeSet::new();
    for line in text.lines().filter(|line| !line.contains(":process :nemesis")) {
        let process = line
            .split(":process ")
            .nth(1)
            .and_then(|rest| rest.split(',').next())
            .expect("a process");

        if line.contains(":type :invoke") {
            assert!(!retired.contains(process), "{process} is reused after an unknown outcome");
            assert!(busy.insert(process), "{process} does two things at a time");
        } else {
            assert!(busy.remove(process), "{process} has a completion without an invocation");
            if line.contains(":type :info") {
                retired.insert(process);
            }
        }
    }

    let counts =
        [":type :invoke", ":type :fail", ":type :info"].map(|kind| text.matches(kind).count());

    // Both nemesis operations are `:info` at invocation and at completion. The fifth `:info` is the
    // unknown outcome.
    assert_eq!(counts, [23, 1, 5]);
}

/// Checks that `adya`, an independent checker of Jepsen histories, can read our EDN output and
/// detect a lost append in it.
///
/// `operation` takes the client's name, the operation, and its start and end times.
#[test]
fn a_third_party_jepsen_checker_can_judge_list_appends() {
    let lists = |a: &[u64], b: &[u64]| {
        BTreeMap::from([("a".to_owned(), a.to_vec()), ("b".to_owned(), b.to_vec())])
    };
    let append = |element, at| {
        let op = Op::Append { round: 1, element, lists: string_set(&["a", "b"]), jid: None };
        operation("lists", op, at, at as i64 + 5)
    };
    let mut history = vec![append(1, 10), append(2, 20)];
    let check_with_adya = |history: &[Operation]| {
        let text = write(history).expect("written");
        let parsed = History::from_edn(&text).expect("EDN as Jepsen writes it");
        adya::check(&parsed, Workload::ListAppend, &Opts::default())
    };

    // A read that sees both appends in both lists is valid.
    history.push(operation(
        "reads",
        Op::ReadLists { round: 1, lists: lists(&[1, 2], &[1, 2]) },
        30,
        35,
    ));

    assert_eq!(check_with_adya(&history).valid, Valid::True);

    // A later read in which list b has lost an element is not.
    history.push(operation(
        "reads",
        Op::ReadLists { round: 1, lists: lists(&[1, 2], &[1]) },
        40,
        45,
    ));

    assert_eq!(check_with_adya(&history).valid, Valid::False);
}

#[test]
fn malformed_edn_is_rejected_with_a_hint() {
    for text in ["{", "{:a", "[1 2", "\"", "{1 2}", "}", "nul", "{:deed {}}", &"[".repeat(100)] {
        let message = read(text).expect_err(text).to_string();
        assert!(message.contains("saltern-jepsen"), "{message}");
    }
}
