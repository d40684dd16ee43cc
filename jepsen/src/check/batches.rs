//! Checks promise P17: according to the minions' own records, no batched job ran on more minions at
//! once than its batch size allows.

use super::{IndexedHistory, Violation};
use saltern_history::{Op, overlap};
use std::collections::BTreeSet;

/// Adds a violation for each batched job that ran on too many minions at once.
pub(super) fn check(history: &IndexedHistory<'_>, violations: &mut BTreeSet<Violation>) {
    for operation in history.operations {
        if let Op::BatchRan { token, size, executions } = &operation.op
            && let Err(overlap) = overlap::check(token, *size, executions)
        {
            violations.insert(Violation::Overlap(overlap));
        }
    }
}
