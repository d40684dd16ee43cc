//! Checks promise P9: no master keeps running on corrupt data. The nemesis that damages a disk
//! watches whether the master notices in time, and records a failure in the history.

use super::{IndexedHistory, Violation};
use saltern_history::Op;
use std::collections::BTreeSet;

/// Adds a violation for each recorded case of a master that kept running on corrupt data.
pub(super) fn check(history: &IndexedHistory<'_>, violations: &mut BTreeSet<Violation>) {
    for operation in history.operations {
        if let Op::RanCorrupt { master, cause } = &operation.op {
            violations
                .insert(Violation::RanCorrupt { master: master.clone(), cause: cause.clone() });
        }
    }
}
