//! Checks the run itself. It must have exercised enough to be meaningful, and every process must
//! have come up again after its faults.

use super::{IndexedHistory, Violation};
use saltern_history::{Op, Operation};
use std::collections::{BTreeMap, BTreeSet};

/// The minimum percentage of successful operations in each phase and of each kind. Below it a run
/// proves too little.
const SUCCESS_PERCENT_MIN: usize = 30;

/// The percentage of successful operations that a run waits for before it ends a phase. It is
/// slightly above the minimum, because operations in flight may still fail.
const SUCCESS_PERCENT_TARGET: usize = SUCCESS_PERCENT_MIN + 3;

/// The minimum number of operations of one kind for their success rate to be checked. With fewer, a
/// single fault may have hit most of them.
const SAMPLE_SIZE_MIN: usize = 20;

/// Checks that enough operations succeeded, that faults were injected and took effect, that every
/// restarted process came up, and that at least two masters were read at the end.
pub(super) fn check(history: &IndexedHistory<'_>, violations: &mut BTreeSet<Violation>) {
    check_phases(history.operations, SUCCESS_PERCENT_MIN, violations);
    check_kinds(history.operations, SUCCESS_PERCENT_MIN, violations);

    let mut fault_count = 0;
    for operation in history.operations {
        if let Op::Restart { member, cause: Some(cause) } = &operation.op {
            violations.insert(Violation::NotUp { member: member.clone(), cause: cause.clone() });
        } else if let Op::Strike { strike, .. } = &operation.op {
            fault_count += 1;
            if !operation.ok {
                violations.insert(Violation::Empty(format!(
                    "the fault {strike:?} was asked for and never happened"
                )));
            }
        }
    }

    if fault_count == 0 {
        violations.insert(Violation::Empty("nothing was struck".into()));
    }

    if history.masters.len() < 2 {
        violations.insert(Violation::Empty(format!(
            "{} masters were read at the end",
            history.masters.len()
        )));
    }
}

/// Counts the client requests in each phase of the run. Returns tuples of the phase's name, the
/// number of successful requests and the total number.
pub fn phases(operations: &[Operation]) -> Vec<(String, usize, usize)> {
    let mut phases: Vec<(u64, String, usize, usize)> = Vec::new();
    for operation in operations {
        if let Op::Phase { phase } = &operation.op {
            phases.push((operation.begun_ns, phase.clone(), 0, 0));
        }
    }

    // A request belongs to the last phase that began before it.
    for operation in operations.iter().filter(|operation| operation.op.is_client_request()) {
        if let Some((_, _, succeeded, total)) =
            phases.iter_mut().rev().find(|(begun, ..)| *begun <= operation.begun_ns)
        {
            *succeeded += usize::from(operation.ok);
            *total += 1;
        }
    }

    phases.into_iter().map(|(_, phase, succeeded, total)| (phase, succeeded, total)).collect()
}

/// Returns whether enough of the client requests so far have succeeded, in each phase and of each
/// kind.
pub fn has_enough_successes(operations: &[Operation]) -> bool {
    let mut violations = BTreeSet::new();
    check_phases(operations, SUCCESS_PERCENT_TARGET, &mut violations);
    check_kinds(operations, SUCCESS_PERCENT_TARGET, &mut violations);
    violations.is_empty()
}

/// Checks that there is a phase, and that each phase has requests of which at least `percent_min`
/// percent succeeded.
fn check_phases(
    operations: &[Operation],
    percent_min: usize,
    violations: &mut BTreeSet<Violation>,
) {
    let phases = phases(operations);
    if phases.is_empty() {
        violations.insert(Violation::Empty("there is no phase".into()));
    }

    for (phase, succeeded, total) in phases {
        if succeeded * 100 < total * percent_min || total == 0 {
            violations.insert(Violation::Empty(format!(
                "{succeeded} of {total} operations were carried out in the phase {phase}"
            )));
        }
    }
}

/// Checks that at least `percent_min` percent of the requests of each kind succeeded. In a total,
/// the busiest clients would hide a kind that never succeeds.
fn check_kinds(operations: &[Operation], percent_min: usize, violations: &mut BTreeSet<Violation>) {
    let mut kinds: BTreeMap<String, (usize, usize)> = BTreeMap::new();
    for operation in operations.iter().filter(|operation| operation.op.is_client_request()) {
        let (succeeded, total) = kinds.entry(operation.op.name()).or_default();
        *succeeded += usize::from(operation.ok);
        *total += 1;
    }

    for (kind, (succeeded, total)) in kinds {
        if total >= SAMPLE_SIZE_MIN && succeeded * 100 < total * percent_min {
            violations.insert(Violation::Empty(format!(
                "{succeeded} of {total} operations of the kind {kind} were carried out"
            )));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Verdict, Violation, check};
    use saltern_history::{Op, Operation};
    use std::collections::{BTreeMap, BTreeSet};

    fn operation(process: &str, op: Op, ok: bool, begun_ns: u64) -> Operation {
        Operation {
            process: process.into(),
            op,
            ok,
            revision: begun_ns,
            begun_ns,
            ended_ns: begun_ns as i64 + 1,
        }
    }

    /// Returns a history with a thousand successful writes and thirty reads of the keys, of which
    /// `answered` succeed.
    fn history(answered: u64) -> Vec<Operation> {
        let strike =
            Op::Strike { strike: "kill m1".into(), victims: BTreeSet::from(["m1".into()]) };
        let mut history = vec![operation("nemesis", Op::Phase { phase: "faults".into() }, true, 0)];
        history.push(operation("nemesis", strike, true, 1));
        let set = |value| {
            operation("writer", Op::SetRegister { register: "r".into(), value }, true, 10 * value)
        };
        history.extend((1..=1_000).map(set));
        let read = |number| {
            operation(
                "reads",
                Op::ReadKeys { keys: BTreeMap::new() },
                number < answered,
                10 * number,
            )
        };
        history.extend((0..30).map(read));
        history.extend(["m1", "m2"].map(|master| {
            operation(master, Op::FinalKeys { keys: BTreeMap::new() }, true, 20_000)
        }));
        history
    }

    #[test]
    fn a_run_does_not_pass_if_one_kind_of_operation_rarely_succeeded() {
        assert_eq!(check(&history(20)), []);
        let violations = check(&history(3));
        assert_eq!(
            violations,
            [Violation::Empty("3 of 30 operations of the kind read_keys were carried out".into())]
        );
        assert_eq!(Verdict::of(&violations), Verdict::Unknown);
    }
}
