//! Checks promises P1 and P8 on registers, which are replicated settings. For each register, the
//! writes, the consistent reads and the masters' final values must be linearizable. A master must
//! never mark a consistent read as stale.
//!
//! Relaxed reads are checked in [`super::reads`].

use super::linearizability::{Action, Call, judge};
use super::{IndexedHistory, Violation};
use saltern_history::{Op, Operation, ReadMode};
use std::collections::{BTreeMap, BTreeSet};

/// The value that the workload reports for a register before its first write.
const UNWRITTEN: u64 = 0;

/// Checks that the writes and consistent reads of each register are linearizable, and that all
/// masters hold the same values at the end.
pub(super) fn check(history: &IndexedHistory<'_>, violations: &mut BTreeSet<Violation>) {
    // Collect the writes that may have taken effect, by register.
    let mut registers: BTreeMap<&str, Vec<Call<u64>>> = BTreeMap::new();
    for operation in history.operations.iter().filter(|operation| !operation.is_refused()) {
        if let Op::SetRegister { register, value } = &operation.op {
            registers
                .entry(register)
                .or_default()
                .push(history.to_call(operation, Action::Write(*value)));
        }
    }

    // Collect the consistent reads and the masters' final reads.
    let mut final_values: BTreeMap<&str, &BTreeMap<String, u64>> = BTreeMap::new();
    let mut reads: Vec<(&Operation, &BTreeMap<String, u64>)> = Vec::new();
    for operation in history.operations.iter().filter(|operation| operation.ok) {
        if let Op::ReadRegisters { mode: ReadMode::Consistent, stale, values, .. } = &operation.op {
            reads.push((operation, values));

            // A master must never mark a consistent read as stale.
            if *stale {
                let cause = "a consistent read was called old".to_owned();
                violations.insert(Violation::Register {
                    register: "all".into(),
                    at: super::describe_read(operation),
                    cause,
                });
            }
        } else if let Op::FinalRegisters { values } = &operation.op {
            reads.push((operation, values));
            final_values.insert(&operation.process, values);
        }
    }

    for (register, calls) in registers {
        check_register(history, register, calls, &reads, violations);
    }

    super::check_masters_agree("the registers", &final_values, violations);
}

/// Checks that one register is linearizable. `calls` holds its writes, and `reads` holds the reads
/// of all registers.
fn check_register(
    history: &IndexedHistory<'_>,
    register: &str,
    mut calls: Vec<Call<u64>>,
    reads: &[(&Operation, &BTreeMap<String, u64>)],
    violations: &mut BTreeSet<Violation>,
) {
    let write_count = calls.len();
    for (operation, values) in reads {
        let value = values.get(register).copied().unwrap_or_default();
        calls.push(history.to_call(operation, Action::Read(vec![value])));
    }

    // Search for a valid order of the calls. The result is unknown if the search gave up.
    let result = judge(&calls, UNWRITTEN);
    if let Some(cause) = result.unknown {
        violations
            .insert(Violation::Unresolved(format!("the order of writes of {register}: {cause}")));
    }

    // The reads follow the writes in `calls`. Map each bad call back to its read.
    for bad_read in result.bad_reads {
        let Some((operation, values)) =
            bad_read.call.checked_sub(write_count).and_then(|read| reads.get(read))
        else {
            continue;
        };

        let cause =
            format!("{:?}, which may be {:?} only", values.get(register), bad_read.possible_values);
        violations.insert(Violation::Register {
            register: register.to_owned(),
            at: super::describe_read(operation),
            cause,
        });
    }
}
