//! Checks promise P14: according to the minions' own records, every event triggered each of its
//! rules exactly once.

use super::{IndexedHistory, Violation};
use saltern_history::reactions::Ledger;
use saltern_history::{Op, Operation};
use std::collections::BTreeSet;

/// Collects the events and reactions of a history.
pub fn ledger_of(operations: &[Operation]) -> Ledger {
    let mut ledger = Ledger::default();
    for operation in operations {
        if let Op::SendEvent { expected, .. } = &operation.op {
            ledger.add_event(operation, expected);
        } else if let Op::Reacted { reaction, times } = &operation.op {
            ledger.add_starts(reaction, *times);
        } else if let Op::ReactionCutShort { reaction, .. } = &operation.op {
            ledger.excuse(reaction);
        }
    }
    ledger
}

/// Adds a violation for each reaction that was lost or doubled, or that no event caused.
pub(super) fn check(history: &IndexedHistory<'_>, violations: &mut BTreeSet<Violation>) {
    let ledger = ledger_of(history.operations);
    violations.extend(ledger.breaches().into_iter().map(Violation::Reaction));
    violations.extend(ledger.lack_of_evidence().map(Violation::Empty));
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_history::reactions::Reaction;

    #[test]
    fn a_lost_and_a_doubled_reaction_are_found() {
        let reaction = |rule| Reaction::new(rule, "e1", "minion-1");
        let judge = |second: Option<Op>| {
            let expected = BTreeSet::from([reaction("a"), reaction("b")]);
            let ops = [
                Op::SendEvent { event: "e1".into(), expected },
                Op::Reacted { reaction: reaction("a"), times: 1 },
            ];
            let to_operation = |op| Operation {
                process: "test".into(),
                op,
                ok: true,
                revision: 0,
                begun_ns: 1,
                ended_ns: 2,
            };
            let history: Vec<Operation> = ops.into_iter().chain(second).map(to_operation).collect();

            let mut violations = BTreeSet::new();
            check(&IndexedHistory::of(&history), &mut violations);
            violations.iter().map(ToString::to_string).collect::<String>()
        };

        let started = |times| Some(Op::Reacted { reaction: reaction("b"), times });
        let interrupted =
            Op::ReactionCutShort { reaction: reaction("b"), state: "interrupted".into() };
        assert_eq!(judge(started(1)), "");
        assert_eq!(judge(Some(interrupted)), "");
        assert_eq!(
            judge(None),
            "P14: the reaction of the rule b to the event e1 on minion-1 was lost"
        );
        assert!(judge(started(2)).ends_with("started 2 times"));
    }
}
