//! The run itself: whether it showed what it had to, and whether every process came up again.

use super::{Facts, Violation};
use saltern_history::{Op, Operation};
use std::collections::{BTreeMap, BTreeSet};

/// Part of the operations of each phase, and of each kind, in percent, that must have been carried
/// out for the run to say anything.
const CARRIED_OUT_PERCENT_MIN: usize = 30;

/// What a run asks for before it ends a phase: a little more, because operations that are still
/// under way may fail.
const CARRIED_OUT_PERCENT_AIM: usize = CARRIED_OUT_PERCENT_MIN + 3;

/// Operations of one kind from which on their part says something: of fewer, one fault may have hit
/// most.
const KIND_MIN: usize = 20;

pub(super) fn check(facts: &Facts<'_>, found: &mut BTreeSet<Violation>) {
    check_phases(facts.operations, CARRIED_OUT_PERCENT_MIN, found);
    check_kinds(facts.operations, CARRIED_OUT_PERCENT_MIN, found);

    let mut strikes = 0;
    for operation in facts.operations {
        if let Op::Restart { member, cause: Some(cause) } = &operation.op {
            found.insert(Violation::NotUp { member: member.clone(), cause: cause.clone() });
        } else if let Op::Strike { strike, .. } = &operation.op {
            strikes += 1;
            if !operation.ok {
                found.insert(Violation::Empty(format!(
                    "the fault {strike:?} was asked for and never happened"
                )));
            }
        }
    }

    if strikes == 0 {
        found.insert(Violation::Empty("nothing was struck".into()));
    }

    if facts.masters.len() < 2 {
        found.insert(Violation::Empty(format!(
            "{} masters were read at the end",
            facts.masters.len()
        )));
    }
}

/// Clients' operations by phase: the phase's name, those carried out, all.
pub fn phases(operations: &[Operation]) -> Vec<(String, usize, usize)> {
    let mut phases: Vec<(u64, String, usize, usize)> = Vec::new();
    for operation in operations {
        if let Op::Phase { phase } = &operation.op {
            phases.push((operation.begun_ns, phase.clone(), 0, 0));
        }
    }

    for operation in operations.iter().filter(|operation| operation.op.is_of_a_client()) {
        if let Some((_, _, done, all)) =
            phases.iter_mut().rev().find(|(begun, ..)| *begun <= operation.begun_ns)
        {
            *done += usize::from(operation.ok);
            *all += 1;
        }
    }

    phases.into_iter().map(|(_, phase, done, all)| (phase, done, all)).collect()
}

/// Whether enough of the operations so far were carried out, in each phase and of each kind.
pub fn shows_enough(operations: &[Operation]) -> bool {
    let mut found = BTreeSet::new();
    check_phases(operations, CARRIED_OUT_PERCENT_AIM, &mut found);
    check_kinds(operations, CARRIED_OUT_PERCENT_AIM, &mut found);
    found.is_empty()
}

fn check_phases(operations: &[Operation], percent_min: usize, found: &mut BTreeSet<Violation>) {
    let phases = phases(operations);
    if phases.is_empty() {
        found.insert(Violation::Empty("there is no phase".into()));
    }

    for (phase, done, all) in phases {
        if done * 100 < all * percent_min || all == 0 {
            found.insert(Violation::Empty(format!(
                "{done} of {all} operations were carried out in the phase {phase}"
            )));
        }
    }
}

/// Each kind for itself: the clients that are busiest would hide that another kind was never
/// carried out.
fn check_kinds(operations: &[Operation], percent_min: usize, found: &mut BTreeSet<Violation>) {
    let mut kinds: BTreeMap<String, (usize, usize)> = BTreeMap::new();
    for operation in operations.iter().filter(|operation| operation.op.is_of_a_client()) {
        let (done, all) = kinds.entry(operation.op.name()).or_default();
        (*done, *all) = (*done + usize::from(operation.ok), *all + 1);
    }

    for (kind, (done, all)) in kinds {
        if all >= KIND_MIN && done * 100 < all * percent_min {
            found.insert(Violation::Empty(format!(
                "{done} of {all} operations of the kind {kind} were carried out"
            )));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Verdict, Violation, check};
    use saltern_history::{Op, Operation};
    use std::collections::{BTreeMap, BTreeSet};

    fn at(process: &str, op: Op, ok: bool, begun_ns: u64) -> Operation {
        Operation {
            process: process.into(),
            op,
            ok,
            revision: begun_ns,
            begun_ns,
            ended_ns: begun_ns as i64 + 1,
        }
    }

    /// A thousand registers were written, and of thirty reads of keys so many were answered.
    fn history(answered: u64) -> Vec<Operation> {
        let strike =
            Op::Strike { strike: "kill m1".into(), victims: BTreeSet::from(["m1".into()]) };
        let mut history = vec![at("nemesis", Op::Phase { phase: "faults".into() }, true, 0)];
        history.push(at("nemesis", strike, true, 1));
        let set =
            |value| at("writer", Op::SetRegister { register: "r".into(), value }, true, 10 * value);
        history.extend((1..=1_000).map(set));
        let read = |number| {
            at("reads", Op::ReadKeys { keys: BTreeMap::new() }, number < answered, 10 * number)
        };
        history.extend((0..30).map(read));
        history.extend(
            ["m1", "m2"]
                .map(|master| at(master, Op::FinalKeys { keys: BTreeMap::new() }, true, 20_000)),
        );
        history
    }

    #[test]
    fn a_kind_of_operation_that_was_hardly_ever_carried_out_is_no_pass() {
        assert_eq!(check(&history(20)), []);
        let found = check(&history(3));
        assert_eq!(
            found,
            [Violation::Empty("3 of 30 operations of the kind read_keys were carried out".into())]
        );
        assert_eq!(Verdict::of(&found), Verdict::Unknown);
    }
}
