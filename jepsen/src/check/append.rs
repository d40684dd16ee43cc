//! P2, P8: commands that append to several lists at once. All of them and all reads fit one order
//! that agrees with real time (strict serializability), as Adya's graph of dependencies has it:
//! searched by the crate `adya`, as Elle would search it.
//!
//! Also checked, without a graph: an acknowledged element is in every list that it was appended to,
//! at every read that began later and on every master at the end; a refused one is in none; and all
//! masters hold the same lists.

use super::{Facts, Violation};
use adya::history::{Interner, Mop, Op as AdyaOp, OpType, ReadValue, Scalar};
use adya::{History, Opts, Valid, Workload};
use saltern_history::{Op, Operation};
use saltern_wire::cast;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long cycles are searched for in one knot of transactions. They are found in milliseconds; a
/// search that takes longer is told as unknown.
const SEARCH_MAX: Duration = Duration::from_secs(20);

/// Anomalies that are told of one kind.
const TOLD_MAX: usize = 3;

pub(super) fn check(facts: &Facts<'_>, found: &mut BTreeSet<Violation>) {
    let mut rounds: BTreeMap<u64, Vec<&Operation>> = BTreeMap::new();
    for operation in facts.operations {
        if let Op::Append { round, .. }
        | Op::ReadLists { round, .. }
        | Op::FinalLists { round, .. } = &operation.op
        {
            rounds.entry(*round).or_default().push(operation);
        }
    }

    for (round, operations) in rounds {
        check_last(round, &operations, found);
        check_reads(round, &operations, found);
        check_order(round, &operations, found);
    }
}

/// What every master holds at the end.
fn check_last(round: u64, operations: &[&Operation], found: &mut BTreeSet<Violation>) {
    let mut held: BTreeMap<&str, &BTreeMap<String, Vec<u64>>> = BTreeMap::new();
    for operation in operations {
        if let Op::FinalLists { lists, .. } = &operation.op {
            held.insert(&operation.process, lists);
        }
    }

    for operation in operations {
        let Op::Append { element, lists, .. } = &operation.op else { continue };
        for (master, all) in &held {
            let shown = all
                .iter()
                .filter(|(_, elements)| elements.contains(element))
                .map(|(list, _)| list.clone());

            let shown: BTreeSet<String> = shown.collect();
            let at = || format!("{master}, at the end");
            if operation.ok && shown != *lists {
                let what = format!(
                    "the element {element} of round {round}, appended to {lists:?} and held in \
                     {shown:?},"
                );
                found.insert(Violation::Lost { what, at: at() });
            } else if operation.is_refused() && !shown.is_empty() {
                found.insert(Violation::RefusedRan {
                    token: format!("element {element} of round {round}"),
                    at: at(),
                });
            } else if !shown.is_empty() && shown != *lists {
                let cause = format!("the element {element} is in {shown:?} of {lists:?}");
                found.insert(Violation::Lists {
                    round,
                    anomaly: "torn".into(),
                    cause: format!("{cause} at {}", at()),
                });
            }
        }
    }

    super::agree(&format!("the lists of round {round}"), &held, found);
}

/// A read shows every element that was acknowledged before it began, or at the revision that it
/// names or an earlier one.
fn check_reads(round: u64, operations: &[&Operation], found: &mut BTreeSet<Violation>) {
    for read in operations.iter().filter(|operation| operation.ok) {
        let Op::ReadLists { lists: shown, .. } = &read.op else { continue };
        for append in operations.iter().filter(|operation| operation.ok) {
            let Op::Append { element, lists, .. } = &append.op else { continue };
            let over = append.ended().is_some_and(|end| end < read.begun_ns)
                || (1..=read.revision).contains(&append.revision);
            let is_missing = |list: &&String| {
                !shown.get(*list).is_some_and(|elements| elements.contains(element))
            };
            if over && let Some(list) = lists.iter().find(is_missing) {
                let what = format!("the element {element} of the list {list} of round {round}");
                found.insert(Violation::Lost { what, at: super::place(read) });
            }
        }
    }
}

fn check_order(round: u64, operations: &[&Operation], found: &mut BTreeSet<Violation>) {
    let reads = operations
        .iter()
        .any(|operation| operation.ok && !matches!(operation.op, Op::Append { .. }));
    let appends = operations.iter().any(|operation| matches!(operation.op, Op::Append { .. }));
    if !(reads && appends) {
        return;
    }

    let options =
        Opts { models: vec!["strict-serializable".into()], timeout: SEARCH_MAX, ..Opts::default() };
    let report = adya::check(&history_of(operations), Workload::ListAppend, &options);
    for (kind, anomalies) in &report.anomalies {
        // What is no anomaly under this model is reported as well, and does no harm. A round in
        // which nothing depends on anything is in order.
        if !report.anomaly_types.contains(kind) || kind == "empty-transaction-graph" {
            continue;
        }

        for anomaly in anomalies.iter().take(TOLD_MAX) {
            let cause = anomaly.explanation.clone();
            let violation = match report.valid {
                Valid::False => Violation::Lists { round, anomaly: kind.clone(), cause },
                Valid::Unknown | Valid::True => {
                    Violation::Unresolved(format!("the order of round {round}: {cause}"))
                }
            };
            found.insert(violation);
        }
    }
}

/// A begin or an end, in the order of time. Begins come before ends of the same moment: their order
/// is unknown, so they overlap.
type Moment = (u64, bool, usize);

/// The operations as transactions.
fn history_of(operations: &[&Operation]) -> History {
    let lists = lists_of(operations);
    let mut moments: Vec<Moment> = Vec::new();
    for (number, operation) in operations.iter().enumerate() {
        if !operation.ok && !matches!(operation.op, Op::Append { .. }) {
            continue;
        }
        moments.push((operation.begun_ns, false, number));
        // An operation with an unknown outcome may take effect until the end.
        moments.push((operation.ended().unwrap_or(u64::MAX).max(operation.begun_ns), true, number));
    }

    moments.sort_unstable();
    let mut interner = Interner::default();
    let mut ops = Vec::with_capacity(moments.len());
    for (index, (at, end, number)) in moments.into_iter().enumerate() {
        let operation = operations[number];
        let kind = match (end, operation.ok, operation.is_unknown()) {
            (false, ..) => OpType::Invoke,
            (true, true, _) => OpType::Ok,
            (true, false, true) => OpType::Info,
            (true, false, false) => OpType::Fail,
        };

        // Every operation is a process of its own: the order of a client's operations is that of
        // real time anyway.
        let process = i64::try_from(number).ok();
        let value = steps(operation, &lists, end, &mut interner);
        ops.push(AdyaOp {
            index: index as u64,
            kind,
            process,
            value,
            time: i64::try_from(at).ok(),
        });
    }

    History::from_ops(ops, interner)
}

/// Every list that any operation named.
fn lists_of<'a>(operations: &[&'a Operation]) -> BTreeSet<&'a str> {
    let mut all: BTreeSet<&str> = BTreeSet::new();
    for operation in operations {
        if let Op::Append { lists, .. } = &operation.op {
            all.extend(lists.iter().map(String::as_str));
        } else if let Op::ReadLists { lists, .. } | Op::FinalLists { lists, .. } = &operation.op {
            all.extend(lists.keys().map(String::as_str));
        }
    }
    all
}

fn steps(
    operation: &Operation,
    all: &BTreeSet<&str>,
    end: bool,
    interner: &mut Interner,
) -> Vec<Mop> {
    let number = |element: u64| Scalar::Int(cast::saturating::<i64>(element));
    if let Op::Append { element, lists, .. } = &operation.op {
        let mut append = |list: &String| Mop::Append {
            key: interner.intern(Scalar::Str(list.clone())),
            value: interner.intern(number(*element)),
        };
        lists.iter().map(&mut append).collect()
    } else if let Op::ReadLists { lists, .. } | Op::FinalLists { lists, .. } = &operation.op {
        let mut read = |list: &&str| {
            let found = lists
                .get(*list)
                .into_iter()
                .flatten()
                .map(|element| interner.intern(number(*element)));
            let value = if end { ReadValue::List(found.collect()) } else { ReadValue::Nil };
            Mop::Read { key: interner.intern(Scalar::Str((*list).to_owned())), value }
        };
        all.iter().map(&mut read).collect()
    } else {
        Vec::new()
    }
}
