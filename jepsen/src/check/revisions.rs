//! Checks promise P8: revisions increase with real time. An operation that begins after another one
//! was acknowledged must come later in the log.

use super::{IndexedHistory, Violation};
use saltern_history::{Op, Operation, ReadMode};
use std::collections::BTreeSet;

/// The newest revision (Raft log index) that any client had seen, at each point in time. The
/// revision in a response is always committed, so the log entry of any later write must be newer.
#[derive(Debug, Default)]
pub(super) struct KnownRevisions {
    /// The end times of operations in ascending order, each with the newest revision seen up to
    /// then.
    ends: Vec<(u64, u64)>,
}

impl KnownRevisions {
    pub(super) fn of(operations: &[Operation]) -> Self {
        let answered = operations.iter().filter(|operation| operation.ok && operation.revision > 0);
        let mut ends: Vec<(u64, u64)> =
            answered.filter_map(|answered| Some((answered.ended()?, answered.revision))).collect();
        ends.sort_unstable();
        let mut newest = 0;
        for (_, revision) in &mut ends {
            newest = newest.max(*revision);
            *revision = newest;
        }
        Self { ends }
    }

    /// Returns the newest revision among the operations that ended before `at_ns`, or 0 if there
    /// were none.
    pub(super) fn before(&self, at_ns: u64) -> u64 {
        let ended_count = self.ends.partition_point(|(end, _)| *end < at_ns);
        ended_count.checked_sub(1).map_or(0, |last| self.ends[last].1)
    }
}

/// Checks that no write or consistent read reports a lower Raft log index than an operation that
/// ended before it began.
pub(super) fn check(history: &IndexedHistory<'_>, violations: &mut BTreeSet<Violation>) {
    let describe = |operation: &Operation| {
        let what = serde_json::to_string(&operation.op).unwrap_or_default();
        let what: String = what.chars().take(120).collect();
        format!("{what} at revision {}", operation.revision)
    };

    let mut begun: Vec<&Operation> =
        history.operations.iter().filter(|operation| must_be_current(operation)).collect();
    let mut ended = begun.clone();
    begun.sort_by_key(|operation| operation.begun_ns);
    ended.sort_by_key(|operation| operation.ended_ns);

    // Visit the operations by start time. Track the one with the newest revision among those that
    // have already ended.
    let mut ended = ended.into_iter().peekable();
    let mut newest: Option<&Operation> = None;
    for operation in begun {
        while let Some(finished) =
            ended.next_if(|next| next.ended().is_some_and(|end| end < operation.begun_ns))
        {
            if newest.is_none_or(|newest| newest.revision < finished.revision) {
                newest = Some(finished);
            }
        }

        if let Some(newest) = newest.filter(|newest| newest.revision > operation.revision) {
            violations.insert(Violation::OutOfOrder {
                earlier: describe(newest),
                later: describe(operation),
            });
        }
    }
}

/// Returns whether `operation` reported a Raft log index that must be up to date. This excludes
/// reads that no majority confirmed, which may be stale, as well as sends to the mine and
/// operations that are not client requests.
#[expect(clippy::wildcard_enum_match_arm, reason = "`Op` itself classifies all other operations")]
fn must_be_current(operation: &Operation) -> bool {
    let relaxed = match &operation.op {
        Op::ReadMine { consistent, .. } => !consistent,
        Op::ReadRegisters { mode, .. } => *mode != ReadMode::Consistent,
        Op::MineSend { .. } => true,
        op => !op.is_client_request(),
    };
    operation.ok && operation.revision > 0 && !relaxed
}
