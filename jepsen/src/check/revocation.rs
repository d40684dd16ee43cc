//! P1, P10: authentication follows decisions. A master with contact to a majority takes a minion
//! for accepted if, and only if, its key is accepted in an order that fits every acknowledged
//! decision: no session after an acknowledged reject or delete, and a session after an acknowledged
//! accept.
//!
//! A master that was cut off may let in the minions that it last knew as accepted, and says so;
//! those answers are not held against decisions, but a minion whose key no client ever tried to
//! accept gets in nowhere.

use super::keys::{Stand, decisions_of};
use super::linear::{Action, Call, judge};
use super::{Facts, Violation};
use saltern_history::{Op, Operation};
use std::collections::{BTreeMap, BTreeSet};

pub(super) fn check(facts: &Facts<'_>, found: &mut BTreeSet<Violation>) {
    // What is unresolved about decisions is said once, where they are judged themselves.
    let decisions = decisions_of(facts, &mut BTreeSet::new());
    let mut asked: BTreeMap<&str, Vec<(&Operation, bool, bool)>> = BTreeMap::new();
    for operation in facts.operations.iter().filter(|operation| operation.ok) {
        if let Op::Authenticate { minion, apart, accepted, .. } = &operation.op {
            asked.entry(minion).or_default().push((operation, *apart, *accepted));
        }
    }

    for (minion, asked) in asked {
        let mut calls: Vec<Call<Stand>> = decisions.get(minion).cloned().unwrap_or_default();
        let ever = calls.iter().any(|call| call.action == Action::Write(Stand::Accepted));
        let writes = calls.len();
        for (operation, ..) in asked.iter().filter(|(_, _, accepted)| *accepted && !ever) {
            let cause = "was let in, but its key was never accepted".to_owned();
            found.insert(violation(minion, operation, cause));
        }

        let fresh: Vec<_> = asked.into_iter().filter(|(_, apart, _)| !apart).collect();
        for (operation, _, accepted) in &fresh {
            let found =
                if *accepted { vec![Stand::Accepted] } else { vec![Stand::Open, Stand::Rejected] };

            // The master tells no revision with it.
            calls.push(Call {
                above: 0,
                upto: u64::MAX,
                ..facts.call(operation, Action::Read(found))
            });
        }

        let judged = judge(&calls, Stand::Open);
        if let Some(cause) = judged.unknown {
            found.insert(Violation::Unresolved(format!(
                "the order of authentications of {minion}: {cause}"
            )));
        }

        for misfit in judged.misfits {
            let Some((operation, _, accepted)) =
                misfit.call.checked_sub(writes).and_then(|read| fresh.get(read))
            else {
                continue;
            };

            let was = if *accepted { "was let in" } else { "was turned away" };
            found.insert(violation(
                minion,
                operation,
                format!("{was}, and its key may be {:?} only", misfit.may_be),
            ));
        }
    }
}

fn violation(minion: &str, operation: &Operation, cause: String) -> Violation {
    Violation::Authenticated { minion: minion.to_owned(), at: super::place(operation), cause }
}
