//! Checks promise P3 against the start records on the minions' disks. No minion may start a job
//! more than once, or start a job that was not meant for it.

use super::{IndexedHistory, Violation};
use saltern_history::{ExpectedJob, Op};
use std::collections::{BTreeMap, BTreeSet};

/// The number of times that each minion started each job, by the submission's unique name and the
/// minion id.
pub(super) type StartCounts<'a> = BTreeMap<(&'a str, &'a str), u64>;

pub(super) fn starts_of<'a>(history: &IndexedHistory<'a>) -> StartCounts<'a> {
    let mut starts = StartCounts::new();
    for operation in history.operations {
        if let Op::Started { token, minion, times } = &operation.op {
            *starts.entry((token, minion)).or_insert(0) += times;
        }
    }
    starts
}

/// Checks that each job was started at most once on each minion, and only on the minions that it
/// targets.
pub(super) fn check(history: &IndexedHistory<'_>, violations: &mut BTreeSet<Violation>) {
    let mut submitted: BTreeMap<&str, &ExpectedJob> = BTreeMap::new();
    for operation in history.operations {
        if let Op::Submit { token, job, .. } = &operation.op {
            submitted.insert(token, job);
        }
    }

    for ((token, minion), times) in starts_of(history) {
        let is_targeted = submitted.get(token).is_some_and(|job| job.minions.contains(minion));
        let token = token.to_owned();
        let minion = minion.to_owned();
        if times > 1 {
            violations.insert(Violation::StartedTwice {
                token: token.clone(),
                minion: minion.clone(),
                times,
            });
        }

        if !is_targeted {
            violations.insert(Violation::StartedUnasked { token, minion });
        }
    }
}
