//! Checks promises P2 and P8 on commands that append to several lists at once. The appends and the
//! reads must be strictly serializable, that is, fit one order that agrees with real time. The
//! `adya` crate checks this by searching Adya's dependency graph for cycles, as Elle does.
//!
//! Three simpler checks need no graph. An acknowledged element must be in every list that it was
//! appended to, in every later read and on every master at the end. A refused element must be in no
//! list. All masters must hold the same lists.

use super::{IndexedHistory, Violation};
use adya::history::{Interner, Mop, Op as AdyaOp, OpType, ReadValue, Scalar};
use adya::{History, Opts, Valid, Workload};
use saltern_history::{Op, Operation};
use saltern_wire::cast;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The time limit for the search for cycles in one strongly connected group of transactions. A
/// search normally takes milliseconds. One that times out is reported as unknown.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(20);

/// The maximum number of anomalies that are reported for each kind.
const REPORTED_MAX: usize = 3;

/// Checks the appends to lists and the reads of them, one round at a time.
pub(super) fn check(history: &IndexedHistory<'_>, violations: &mut BTreeSet<Violation>) {
    let mut rounds: BTreeMap<u64, Vec<&Operation>> = BTreeMap::new();
    for operation in history.operations {
        if let Op::Append { round, .. }
        | Op::ReadLists { round, .. }
        | Op::FinalLists { round, .. } = &operation.op
        {
            rounds.entry(*round).or_default().push(operation);
        }
    }

    for (round, operations) in rounds {
        check_final_lists(round, &operations, violations);
        check_reads(round, &operations, violations);
        check_order(round, &operations, violations);
    }
}

/// Checks the lists of `round` that the masters hold at the end of the run. Each append must be in
/// all of its lists or in none, as its outcome requires, and all masters must agree.
fn check_final_lists(round: u64, operations: &[&Operation], violations: &mut BTreeSet<Violation>) {
    let mut final_lists: BTreeMap<&str, &BTreeMap<String, Vec<u64>>> = BTreeMap::new();
    for operation in operations {
        if let Op::FinalLists { lists, .. } = &operation.op {
            final_lists.insert(&operation.process, lists);
        }
    }

    // Compare each append with the lists that contain its element on each master.
    for operation in operations {
        let Op::Append { element, lists, .. } = &operation.op else { continue };
        for (master, master_lists) in &final_lists {
            let containing = master_lists
                .iter()
                .filter(|(_, elements)| elements.contains(element))
                .map(|(list, _)| list.clone());

            let containing: BTreeSet<String> = containing.collect();
            let at = || format!("{master}, at the end");

            // An acknowledged append must be in all its lists, and a refused one in none. An append
            // with an unknown outcome may be in all or none, but not in only some (torn).
            if operation.ok && containing != *lists {
                let what = format!(
                    "the element {element} of round {round}, appended to {lists:?} and held in \
                     {containing:?},"
                );
                violations.insert(Violation::Lost { what, at: at() });
            } else if operation.is_refused() && !containing.is_empty() {
                violations.insert(Violation::RefusedRan {
                    token: format!("element {element} of round {round}"),
                    at: at(),
                });
            } else if !containing.is_empty() && containing != *lists {
                let cause = format!("the element {element} is in {containing:?} of {lists:?}");
                violations.insert(Violation::Lists {
                    round,
                    anomaly: "torn".into(),
                    cause: format!("{cause} at {}", at()),
                });
            }
        }
    }

    super::check_masters_agree(&format!("the lists of round {round}"), &final_lists, violations);
}

/// Checks that each read of the lists of `round` contains every element that was acknowledged
/// before the read began, or at a Raft log index up to the read's own.
fn check_reads(round: u64, operations: &[&Operation], violations: &mut BTreeSet<Violation>) {
    for read in operations.iter().filter(|operation| operation.ok) {
        let Op::ReadLists { lists: shown, .. } = &read.op else { continue };
        for append in operations.iter().filter(|operation| operation.ok) {
            let Op::Append { element, lists, .. } = &append.op else { continue };
            let must_be_visible = append.ended().is_some_and(|end| end < read.begun_ns)
                || (1..=read.revision).contains(&append.revision);
            let is_missing = |list: &&String| {
                !shown.get(*list).is_some_and(|elements| elements.contains(element))
            };
            if must_be_visible && let Some(list) = lists.iter().find(is_missing) {
                let what = format!("the element {element} of the list {list} of round {round}");
                violations.insert(Violation::Lost { what, at: super::describe_read(read) });
            }
        }
    }
}

/// Checks that the operations of `round` are strictly serializable, with `adya`, a checker that
/// searches for dependency cycles between transactions. Skips a round that lacks appends or
/// successful reads.
fn check_order(round: u64, operations: &[&Operation], violations: &mut BTreeSet<Violation>) {
    let has_reads = operations
        .iter()
        .any(|operation| operation.ok && !matches!(operation.op, Op::Append { .. }));
    let has_appends = operations.iter().any(|operation| matches!(operation.op, Op::Append { .. }));
    if !(has_reads && has_appends) {
        return;
    }

    let options = Opts {
        models: vec!["strict-serializable".into()],
        timeout: SEARCH_TIMEOUT,
        ..Opts::default()
    };
    let report = adya::check(&to_adya_history(operations), Workload::ListAppend, &options);
    for (kind, anomalies) in &report.anomalies {
        // Skip the findings that are no anomalies under strict serializability. An empty graph only
        // means that no transaction depends on another.
        if !report.anomaly_types.contains(kind) || kind == "empty-transaction-graph" {
            continue;
        }

        for anomaly in anomalies.iter().take(REPORTED_MAX) {
            let cause = anomaly.explanation.clone();
            let violation = match report.valid {
                Valid::False => Violation::Lists { round, anomaly: kind.clone(), cause },
                Valid::Unknown | Valid::True => {
                    Violation::Unresolved(format!("the order of round {round}: {cause}"))
                }
            };
            violations.insert(violation);
        }
    }
}

/// The start or the end of an operation: its time, whether it is the end, and the operation's
/// index. At equal times starts sort first, so that operations of unknown order overlap.
type Endpoint = (u64, bool, usize);

/// Converts the list operations into a history of transactions for `adya`.
fn to_adya_history(operations: &[&Operation]) -> History {
    let lists = lists_of(operations);

    // Collect the start and the end of each operation as (time, whether it is the end, index of the
    // operation). Failed reads carry no information.
    let mut endpoints: Vec<Endpoint> = Vec::new();
    for (number, operation) in operations.iter().enumerate() {
        if !operation.ok && !matches!(operation.op, Op::Append { .. }) {
            continue;
        }
        endpoints.push((operation.begun_ns, false, number));
        // An operation with an unknown outcome may take effect until the end.
        endpoints.push((
            operation.ended().unwrap_or(u64::MAX).max(operation.begun_ns),
            true,
            number,
        ));
    }

    // Emit an invocation for each start and a completion for each end, in order of time.
    endpoints.sort_unstable();
    let mut interner = Interner::default();
    let mut ops = Vec::with_capacity(endpoints.len());
    for (index, (at, is_end, number)) in endpoints.into_iter().enumerate() {
        let operation = operations[number];

        // As in Jepsen, `Info` marks an unknown outcome and `Fail` a definite failure.
        let kind = match (is_end, operation.ok, operation.is_unknown()) {
            // The operation starts.
            (false, ..) => OpType::Invoke,
            // The operation ends in success.
            (true, true, _) => OpType::Ok,
            // The operation ends with an unknown outcome.
            (true, false, true) => OpType::Info,
            // The operation ends in a definite failure.
            (true, false, false) => OpType::Fail,
        };

        // Give every operation a process of its own. Real time already orders the operations of one
        // client.
        let process = i64::try_from(number).ok();
        let value = micro_ops(operation, &lists, is_end, &mut interner);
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

/// Returns the names of all lists that any of the operations mentions.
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

/// Returns the micro-operations of the transaction for `operation`: one append per target list, or
/// one read for each of `all_lists`. Reads include their result only if `is_end` is set.
fn micro_ops(
    operation: &Operation,
    all_lists: &BTreeSet<&str>,
    is_end: bool,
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
            let elements = lists
                .get(*list)
                .into_iter()
                .flatten()
                .map(|element| interner.intern(number(*element)));
            let value = if is_end { ReadValue::List(elements.collect()) } else { ReadValue::Nil };
            Mop::Read { key: interner.intern(Scalar::Str((*list).to_owned())), value }
        };
        all_lists.iter().map(&mut read).collect()
    } else {
        Vec::new()
    }
}
