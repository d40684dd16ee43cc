//! P9: no master runs on corrupt data. The nemesis that damages a disk checks that its master
//! notices in time.

use super::{Facts, Violation};
use saltern_history::Op;
use std::collections::BTreeSet;

pub(super) fn check(facts: &Facts<'_>, found: &mut BTreeSet<Violation>) {
    for operation in facts.operations {
        if let Op::RanCorrupt { master, cause } = &operation.op {
            found.insert(Violation::RanCorrupt { master: master.clone(), cause: cause.clone() });
        }
    }
}
