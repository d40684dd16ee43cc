//! P1: decisions on keys. Each key is a register that decisions write and consistent reads read;
//! all of them, and what every master holds at the end, fit one order.
//!
//! A key that is not there and one that waits for a decision are one value: a minion whose key was
//! deleted may enrol again at any time. A decision that changed nothing was answered from what its
//! master had applied, and decides nothing.

use super::linear::{Action, Call, judge};
use super::{Facts, Violation};
use saltern_history::{Op, Operation};
use std::collections::{BTreeMap, BTreeSet};

/// How a key stands.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stand {
    Open,
    Accepted,
    Rejected,
}

impl Stand {
    fn of_decision(decision: &str) -> Self {
        match decision {
            "accept" => Self::Accepted,
            "reject" => Self::Rejected,
            _ => Self::Open,
        }
    }

    fn of_state(state: Option<&String>) -> Option<Self> {
        match state.map(String::as_str) {
            None | Some("pending") => Some(Self::Open),
            Some("accepted") => Some(Self::Accepted),
            Some("rejected") => Some(Self::Rejected),
            Some(_) => None,
        }
    }
}

pub(super) fn check(facts: &Facts<'_>, found: &mut BTreeSet<Violation>) {
    for (minion, mut decisions) in decisions_of(facts, found) {
        let writes = decisions.len();
        let mut reads: Vec<(&Operation, String)> = Vec::new();
        for (operation, keys) in reads_of(facts) {
            let state = keys.get(minion);
            match Stand::of_state(state) {
                Some(stand) => {
                    decisions.push(facts.call(operation, Action::Read(vec![stand])));
                    reads.push((operation, state.map_or("absent", String::as_str).to_owned()));
                }
                None => drop(found.insert(violation(
                    minion,
                    operation,
                    format!("{state:?}, which is no state"),
                ))),
            }
        }

        let judged = judge(&decisions, Stand::Open);
        if let Some(cause) = judged.unknown {
            found.insert(Violation::Unresolved(format!(
                "the order of decisions on {minion}: {cause}"
            )));
        }

        for misfit in judged.misfits {
            // A write always fits: whatever was there, it sets the register.
            let Some((operation, state)) =
                misfit.call.checked_sub(writes).and_then(|read| reads.get(read))
            else {
                continue;
            };

            let cause = format!("{state}, which may be {:?} only", misfit.may_be);
            found.insert(violation(minion, operation, cause));
        }
    }

    check_agreement(facts, found);
}

fn violation(minion: &str, operation: &Operation, cause: String) -> Violation {
    Violation::Key { minion: minion.to_owned(), at: super::place(operation), cause }
}

/// The decisions on each key, as calls.
pub(super) fn decisions_of<'a>(
    facts: &Facts<'a>,
    found: &mut BTreeSet<Violation>,
) -> BTreeMap<&'a str, Vec<Call<Stand>>> {
    let mut decisions: BTreeMap<&str, Vec<Call<Stand>>> = BTreeMap::new();
    for operation in facts.operations {
        let Op::Decide { minion, decision, changed } = &operation.op else { continue };
        if operation.is_unknown() {
            found.insert(Violation::Unresolved(format!("the decision to {decision} {minion}")));
        }

        let calls = decisions.entry(minion).or_default();
        if operation.is_unknown() || (operation.ok && *changed) {
            calls.push(facts.call(operation, Action::Write(Stand::of_decision(decision))));
        }
    }
    decisions
}

/// Consistent reads of the keys, and what masters hold at the end.
fn reads_of<'a>(
    facts: &Facts<'a>,
) -> impl Iterator<Item = (&'a Operation, &'a BTreeMap<String, String>)> {
    facts.operations.iter().filter(|operation| operation.ok).filter_map(|operation| {
        let (Op::ReadKeys { keys } | Op::FinalKeys { keys }) = &operation.op else { return None };
        Some((operation, keys))
    })
}

fn check_agreement(facts: &Facts<'_>, found: &mut BTreeSet<Violation>) {
    let mut held: BTreeMap<&str, &BTreeMap<String, String>> = BTreeMap::new();
    for operation in facts.operations {
        if let Op::FinalKeys { keys } = &operation.op {
            held.insert(&operation.process, keys);
        }
    }
    super::agree("the keys", &held, found);
}
