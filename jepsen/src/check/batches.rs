//! P17: no batched job ran on more minions at one time than its size allows, according to the
//! minions' own records.

use super::{Facts, Violation};
use saltern_history::{Op, overlap};
use std::collections::BTreeSet;

pub(super) fn check(facts: &Facts<'_>, found: &mut BTreeSet<Violation>) {
    for operation in facts.operations {
        if let Op::BatchRan { token, size, executions } = &operation.op
            && let Err(overlap) = overlap::check(token, *size, executions)
        {
            found.insert(Violation::Overlap(overlap));
        }
    }
}
