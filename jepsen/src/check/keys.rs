//! Checks promise P1 on minion keys. Each key is treated as a register that decisions write. The
//! decisions, the consistent reads and the masters' final states must be linearizable.
//!
//! An absent key and a pending key count as the same value, because a minion whose key was deleted
//! may enrol again at any time. A decision that changed nothing is ignored, because its master
//! answered it from local state.

use super::linearizability::{Action, Call, judge};
use super::{IndexedHistory, Violation};
use saltern_history::{Op, Operation};
use std::collections::{BTreeMap, BTreeSet};

/// The state of a minion's key, as the linearizability checker models it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum KeyValue {
    /// The key is absent or pending.
    Open,
    Accepted,
    Rejected,
}

impl KeyValue {
    fn of_decision(decision: &str) -> Self {
        match decision {
            "accept" => Self::Accepted,
            "reject" => Self::Rejected,
            _ => Self::Open,
        }
    }

    /// Parses a key state from a read, where `None` means that the key is absent. Returns `None`
    /// for an unknown state.
    fn of_state(state: Option<&String>) -> Option<Self> {
        match state.map(String::as_str) {
            None | Some("pending") => Some(Self::Open),
            Some("accepted") => Some(Self::Accepted),
            Some("rejected") => Some(Self::Rejected),
            Some(_) => None,
        }
    }
}

/// Checks that the decisions on each minion key (accept, reject, delete) and the reads of its state
/// are linearizable, and that all masters hold the same keys at the end.
pub(super) fn check(history: &IndexedHistory<'_>, violations: &mut BTreeSet<Violation>) {
    for (minion, mut calls) in decisions_of(history, violations) {
        // The calls begin with the decisions. Append one call for each read, and retain the reads
        // so that a bad call can be traced back to its operation.
        let write_count = calls.len();
        let mut reads: Vec<(&Operation, String)> = Vec::new();
        for (operation, keys) in reads_of(history) {
            let state = keys.get(minion);
            match KeyValue::of_state(state) {
                Some(value) => {
                    calls.push(history.to_call(operation, Action::Read(vec![value])));
                    reads.push((operation, state.map_or("absent", String::as_str).to_owned()));
                }
                None => {
                    let reason = format!("{state:?}, which is no state");
                    violations.insert(violation(minion, operation, reason));
                }
            }
        }

        // Treat the key as a register that starts as `Open`, which means neither accepted nor
        // rejected. The result is unknown if the search gave up.
        let result = judge(&calls, KeyValue::Open);
        if let Some(reason) = result.unknown {
            violations.insert(Violation::Unresolved(format!(
                "the order of decisions on {minion}: {reason}"
            )));
        }

        for bad_read in result.bad_reads {
            // Only reads can fail to fit, because a write sets the register whatever its value was.
            let Some((operation, state)) =
                bad_read.call.checked_sub(write_count).and_then(|read| reads.get(read))
            else {
                continue;
            };

            let reason = format!("{state}, which may be {:?} only", bad_read.possible_values);
            violations.insert(violation(minion, operation, reason));
        }
    }

    check_agreement(history, violations);
}

fn violation(minion: &str, operation: &Operation, cause: String) -> Violation {
    Violation::Key { minion: minion.to_owned(), at: super::describe_read(operation), cause }
}

/// Returns the decisions that may have changed a key as writes for the linearizability checker, by
/// minion id. Adds a violation for each decision with an unknown outcome.
pub(super) fn decisions_of<'a>(
    history: &IndexedHistory<'a>,
    violations: &mut BTreeSet<Violation>,
) -> BTreeMap<&'a str, Vec<Call<KeyValue>>> {
    let mut decisions: BTreeMap<&str, Vec<Call<KeyValue>>> = BTreeMap::new();
    for operation in history.operations {
        let Op::Decide { minion, decision, changed } = &operation.op else { continue };
        if operation.is_unknown() {
            violations
                .insert(Violation::Unresolved(format!("the decision to {decision} {minion}")));
        }

        let calls = decisions.entry(minion).or_default();
        if operation.is_unknown() || (operation.ok && *changed) {
            calls.push(history.to_call(operation, Action::Write(KeyValue::of_decision(decision))));
        }
    }
    decisions
}

/// Returns the successful consistent reads and final reads of the keys, each with the key states
/// that it found.
fn reads_of<'a>(
    history: &IndexedHistory<'a>,
) -> impl Iterator<Item = (&'a Operation, &'a BTreeMap<String, String>)> {
    history.operations.iter().filter(|operation| operation.ok).filter_map(|operation| {
        let (Op::ReadKeys { keys } | Op::FinalKeys { keys }) = &operation.op else { return None };
        Some((operation, keys))
    })
}

/// Checks that all masters hold the same keys at the end of the run.
fn check_agreement(history: &IndexedHistory<'_>, violations: &mut BTreeSet<Violation>) {
    let mut held: BTreeMap<&str, &BTreeMap<String, String>> = BTreeMap::new();
    for operation in history.operations {
        if let Op::FinalKeys { keys } = &operation.op {
            held.insert(&operation.process, keys);
        }
    }
    super::check_masters_agree("the keys", &held, violations);
}
