//! P8: revisions rise with real time. What begins after something was acknowledged stands behind it
//! in the log.

use super::{Facts, Violation};
use saltern_history::{Op, Operation, ReadMode};
use std::collections::BTreeSet;

/// The newest revision that any client had heard of, at each moment. Every answer's revision is
/// committed, and a later write's entry stands above everything that is.
#[derive(Debug, Default)]
pub(super) struct Known {
    /// Ends of operations, rising, with the newest revision up to then.
    ends: Vec<(u64, u64)>,
}

impl Known {
    pub(super) fn of(operations: &[Operation]) -> Self {
        let heard = operations.iter().filter(|operation| operation.ok && operation.revision > 0);
        let mut ends: Vec<(u64, u64)> =
            heard.filter_map(|heard| Some((heard.ended()?, heard.revision))).collect();
        ends.sort_unstable();
        let mut newest = 0;
        for (_, revision) in &mut ends {
            newest = newest.max(*revision);
            *revision = newest;
        }
        Self { ends }
    }

    /// The newest revision of what had ended before `at_ns`; 0 if nothing had.
    pub(super) fn before(&self, at_ns: u64) -> u64 {
        let over = self.ends.partition_point(|(end, _)| *end < at_ns);
        over.checked_sub(1).map_or(0, |last| self.ends[last].1)
    }
}

/// Writes and consistent reads answer with a revision that is not older than what was known when
/// they began.
pub(super) fn check(facts: &Facts<'_>, found: &mut BTreeSet<Violation>) {
    let told = |operation: &Operation| {
        let what = serde_json::to_string(&operation.op).unwrap_or_default();
        let what: String = what.chars().take(120).collect();
        format!("{what} at revision {}", operation.revision)
    };
    let counts = |operation: &&Operation| counts(operation);
    let mut begun: Vec<&Operation> = facts.operations.iter().filter(counts).collect();
    let mut ended = begun.clone();
    begun.sort_by_key(|operation| operation.begun_ns);
    ended.sort_by_key(|operation| operation.ended_ns);

    let mut ended = ended.into_iter().peekable();
    let mut newest: Option<&Operation> = None;
    for operation in begun {
        while let Some(over) =
            ended.next_if(|over| over.ended().is_some_and(|end| end < operation.begun_ns))
        {
            newest = newest.filter(|newest| newest.revision >= over.revision).or(Some(over));
        }

        if let Some(newest) = newest.filter(|newest| newest.revision > operation.revision) {
            found.insert(Violation::OutOfOrder { earlier: told(newest), later: told(operation) });
        }
    }
}

/// Whether an answer's revision has to be the newest. A relaxed read may show an older state.
fn counts(operation: &Operation) -> bool {
    let relaxed = match &operation.op {
        Op::ReadMine { consistent, .. } => !consistent,
        Op::ReadRegisters { mode, .. } => *mode != ReadMode::Consistent,
        Op::MineSend { .. } => true,
        op => !op.is_of_a_client(),
    };
    operation.ok && operation.revision > 0 && !relaxed
}
