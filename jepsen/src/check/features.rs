//! Checks that every feature of the soak test kept working, and that none gave a wrong result.
//!
//! A fault may make a use fail. However, most uses of each feature must succeed, including one in
//! each third of the run, and the last one, which begins after all faults have healed.

use super::Violation;
use saltern_history::{Op, Operation};
use std::collections::{BTreeMap, BTreeSet};

/// Returns the number of successful uses and the total number, by feature.
pub fn tally(operations: &[Operation]) -> BTreeMap<String, (usize, usize)> {
    let features = uses_by_feature(operations).into_iter();
    features.map(|(feature, uses)| (feature.to_owned(), (successes(&uses), uses.len()))).collect()
}

/// Adds a violation for each wrong result, and for each feature that made too little progress.
pub(super) fn check(operations: &[Operation], violations: &mut BTreeSet<Violation>) {
    for operation in operations {
        if let Op::UseFeature { feature, wrong: Some(cause) } = &operation.op {
            let feature = feature.clone();
            violations.insert(Violation::WrongResult { feature, cause: cause.clone() });
        }
    }

    for (feature, uses) in uses_by_feature(operations) {
        let Some(last) = uses.last() else { continue };
        let successful = uses.iter().filter(|operation| operation.ok);
        let thirds: BTreeSet<u64> =
            successful.map(|operation| 3 * operation.begun_ns / (last.begun_ns + 1)).collect();

        let problem = if !last.ok {
            "failed after all faults had healed"
        } else if thirds.len() < 3 {
            "did not work for a third of the run"
        } else if 2 * successes(&uses) <= uses.len() {
            "failed in at least half of its uses"
        } else {
            continue;
        };
        violations.insert(Violation::Empty(format!("the feature {feature} {problem}")));
    }
}

fn uses_by_feature(operations: &[Operation]) -> BTreeMap<&str, Vec<&Operation>> {
    let mut uses: BTreeMap<&str, Vec<&Operation>> = BTreeMap::new();
    for operation in operations {
        if let Op::UseFeature { feature, .. } = &operation.op {
            uses.entry(feature).or_default().push(operation);
        }
    }
    uses
}

fn successes(uses: &[&Operation]) -> usize {
    uses.iter().filter(|operation| operation.ok).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks a series of uses, in which `+` succeeds, `-` fails and `!` has a wrong result.
    fn judge(uses: &str) -> String {
        let operations = (0..).zip(uses.chars()).map(|(begun_ns, outcome)| Operation {
            process: "features".into(),
            op: Op::UseFeature {
                feature: "git".into(),
                wrong: (outcome == '!').then(|| "an old file".into()),
            },
            ok: outcome == '+',
            revision: 0,
            begun_ns,
            ended_ns: 100,
        });

        let mut violations = BTreeSet::new();
        check(&operations.collect::<Vec<_>>(), &mut violations);
        violations.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn a_feature_that_stalls_or_gives_a_wrong_result_is_found() {
        assert_eq!(judge("+-++-++-+"), "");
        assert_eq!(judge("++++!++++"), "the feature git: an old file");
        assert!(judge("++++++++-").contains("after all faults"));
        assert!(judge("+++---+++").contains("a third"));
        assert!(judge("--+--+--+").contains("half"));
    }
}
