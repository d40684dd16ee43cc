//! P3: what minions' disks show. No minion starts a job more than once, and none starts a job that
//! was not meant for it.

use super::{Facts, Violation};
use saltern_history::{JobAsked, Op};
use std::collections::{BTreeMap, BTreeSet};

/// How often each minion started each submission's job.
pub(super) type Starts<'a> = BTreeMap<(&'a str, &'a str), u64>;

pub(super) fn starts_of<'a>(facts: &Facts<'a>) -> Starts<'a> {
    let mut starts = Starts::new();
    for operation in facts.operations {
        if let Op::Started { token, minion, times } = &operation.op {
            *starts.entry((token, minion)).or_insert(0) += times;
        }
    }
    starts
}

pub(super) fn check(facts: &Facts<'_>, found: &mut BTreeSet<Violation>) {
    let mut asked: BTreeMap<&str, &JobAsked> = BTreeMap::new();
    for operation in facts.operations {
        if let Op::Submit { token, job, .. } = &operation.op {
            asked.insert(token, job);
        }
    }

    for ((token, minion), times) in starts_of(facts) {
        let wanted = asked.get(token).is_some_and(|job| job.minions.contains(minion));
        let token = token.to_owned();
        let minion = minion.to_owned();
        if times > 1 {
            found.insert(Violation::StartedTwice {
                token: token.clone(),
                minion: minion.clone(),
                times,
            });
        }

        if !wanted {
            found.insert(Violation::StartedUnasked { token, minion });
        }
    }
}
