//! P1, P8: registers, which are replicated settings. Consistent reads, writes and what every master
//! holds at the end fit one order, register by register; a master never marks a consistent answer
//! as stale.
//!
//! What relaxed reads may show is in [`super::reads`].

use super::linear::{Action, Call, judge};
use super::{Facts, Violation};
use saltern_history::{Op, Operation, ReadMode};
use std::collections::{BTreeMap, BTreeSet};

pub(super) fn check(facts: &Facts<'_>, found: &mut BTreeSet<Violation>) {
    let mut registers: BTreeMap<&str, Vec<Call<u64>>> = BTreeMap::new();
    for operation in facts.operations.iter().filter(|operation| !operation.is_refused()) {
        if let Op::SetRegister { register, value } = &operation.op {
            registers
                .entry(register)
                .or_default()
                .push(facts.call(operation, Action::Write(*value)));
        }
    }

    let mut held: BTreeMap<&str, &BTreeMap<String, u64>> = BTreeMap::new();
    let mut reads: Vec<(&Operation, &BTreeMap<String, u64>)> = Vec::new();
    for operation in facts.operations.iter().filter(|operation| operation.ok) {
        if let Op::ReadRegisters { mode: ReadMode::Consistent, stale, values, .. } = &operation.op {
            reads.push((operation, values));
            if *stale {
                let cause = "a consistent read was called old".to_owned();
                found.insert(Violation::Register {
                    register: "all".into(),
                    at: super::place(operation),
                    cause,
                });
            }
        } else if let Op::FinalRegisters { values } = &operation.op {
            reads.push((operation, values));
            held.insert(&operation.process, values);
        }
    }

    for (register, calls) in registers {
        check_register(facts, register, calls, &reads, found);
    }

    super::agree("the registers", &held, found);
}

/// A register's value before the first write: the one value that was read and that no client wrote.
fn initial(
    register: &str,
    calls: &[Call<u64>],
    reads: &[(&Operation, &BTreeMap<String, u64>)],
) -> u64 {
    let written: BTreeSet<&Action<u64>> = calls.iter().map(|call| &call.action).collect();
    let mut values = reads.iter().filter_map(|(_, values)| values.get(register).copied());
    values.find(|value| !written.contains(&Action::Write(*value))).unwrap_or_default()
}

fn check_register(
    facts: &Facts<'_>,
    register: &str,
    mut calls: Vec<Call<u64>>,
    reads: &[(&Operation, &BTreeMap<String, u64>)],
    found: &mut BTreeSet<Violation>,
) {
    let writes = calls.len();
    let first = initial(register, &calls, reads);
    for (operation, values) in reads {
        let value = values.get(register).copied().unwrap_or_default();
        calls.push(facts.call(operation, Action::Read(vec![value])));
    }

    let judged = judge(&calls, first);
    if let Some(cause) = judged.unknown {
        found.insert(Violation::Unresolved(format!("the order of writes of {register}: {cause}")));
    }

    for misfit in judged.misfits {
        let Some((operation, values)) =
            misfit.call.checked_sub(writes).and_then(|read| reads.get(read))
        else {
            continue;
        };

        let cause = format!("{:?}, which may be {:?} only", values.get(register), misfit.may_be);
        found.insert(Violation::Register {
            register: register.to_owned(),
            at: super::place(operation),
            cause,
        });
    }
}
