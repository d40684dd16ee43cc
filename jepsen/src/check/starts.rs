//! Checks promise P3 against the start records on the minions' disks. No minion may start a job
//! more than once, or start a job that was not meant for it.

use super::{Facts, Violation};
use saltern_history::{JobAsked, Op};
use std::collections::{BTreeMap, BTreeSet};

/// The number of times that each minion started each job, by the submission's unique name and the
/// minion id.
pub(super) type Starts<'a> = BTreeMap<(&'a str, &'a str), u64>;

pub(super) fn starts_of<'a>(history: &Facts<'a>) -> Starts<'a> {
    let mut starts = Starts::new();
    for operation in history.operations {
        if let Op::Started { token, minion, times } = &operation.op {
            *starts.entry((token, minion)).or_insert(0) += times;
        }
    }
    starts
}

/// Checks that each job was started at most once on each minion, and only on the minions that it
/// targets.
pub(super) fn check(history: &Facts<'_>, violations: &mut BTreeSet<Violation>) {
    let mut submitted: BTreeMap<&str, &JobAsked> = BTreeMap::new();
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
