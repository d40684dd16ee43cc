//! Checks promises P1 and P10: authentication follows the decisions on keys.
//!
//! Authentications at a master that is in contact with a majority must be linearizable with the
//! decisions. The minion is refused after an acknowledged reject or delete, and admitted after an
//! acknowledged accept.
//!
//! A master that is cut off may admit the minions that it last knew as accepted, and it reports
//! that it is cut off. Its answers are not compared with the decisions. Even so, no master may
//! admit a minion whose key no client ever tried to accept.

use super::keys::{KeyValue, decisions_of};
use super::linearizability::{Action, Call, judge};
use super::{IndexedHistory, Violation};
use saltern_history::{Op, Operation};
use std::collections::{BTreeMap, BTreeSet};

/// Checks that masters admitted and refused minions in accordance with the decisions on their keys.
pub(super) fn check(history: &IndexedHistory<'_>, violations: &mut BTreeSet<Violation>) {
    // Discard the violations about unresolved decisions, because the `keys` checker reports them.
    let decisions = decisions_of(history, &mut BTreeSet::new());

    // Group the authentications by minion as (operation, master was cut off, minion was admitted).
    let mut attempts: BTreeMap<&str, Vec<(&Operation, bool, bool)>> = BTreeMap::new();
    for operation in history.operations.iter().filter(|operation| operation.ok) {
        if let Op::Authenticate { minion, apart: cut_off, accepted, .. } = &operation.op {
            attempts.entry(minion).or_default().push((operation, *cut_off, *accepted));
        }
    }

    for (minion, attempts) in attempts {
        let mut calls: Vec<Call<KeyValue>> = decisions.get(minion).cloned().unwrap_or_default();
        let was_ever_accepted =
            calls.iter().any(|call| call.action == Action::Write(KeyValue::Accepted));
        let write_count = calls.len();

        // No master, even a cut-off one, may admit a minion that was never accepted.
        for (operation, ..) in
            attempts.iter().filter(|(_, _, accepted)| *accepted && !was_ever_accepted)
        {
            let cause = "was let in, but its key was never accepted".to_owned();
            violations.insert(violation(minion, operation, cause));
        }

        // Treat each authentication at a master with a quorum as a read of the key's state.
        let with_quorum: Vec<_> = attempts.into_iter().filter(|(_, cut_off, _)| !cut_off).collect();
        for (operation, _, accepted) in &with_quorum {
            // `Open` is a key that is neither accepted nor rejected.
            let possible_states = if *accepted {
                vec![KeyValue::Accepted]
            } else {
                vec![KeyValue::Open, KeyValue::Rejected]
            };

            // An authentication reports no revision, so use the widest bounds.
            calls.push(Call {
                revision_floor: 0,
                revision_max: u64::MAX,
                ..history.to_call(operation, Action::Read(possible_states))
            });
        }

        // Check that the decisions and these reads are linearizable. The result is unknown if the
        // search gave up.
        let result = judge(&calls, KeyValue::Open);
        if let Some(cause) = result.unknown {
            violations.insert(Violation::Unresolved(format!(
                "the order of authentications of {minion}: {cause}"
            )));
        }

        // The reads follow the writes in `calls`. Map each bad call back to its authentication.
        for bad_read in result.bad_reads {
            let Some((operation, _, accepted)) =
                bad_read.call.checked_sub(write_count).and_then(|read| with_quorum.get(read))
            else {
                continue;
            };

            let action_text = if *accepted { "was let in" } else { "was turned away" };
            violations.insert(violation(
                minion,
                operation,
                format!("{action_text}, and its key may be {:?} only", bad_read.possible_values),
            ));
        }
    }
}

fn violation(minion: &str, operation: &Operation, cause: String) -> Violation {
    Violation::Authenticated {
        minion: minion.to_owned(),
        at: super::describe_read(operation),
        cause,
    }
}
