//! Checks promise P14: according to the minions' own records, every occurrence of a schedule ran
//! once, unless the masters have recorded it as skipped.

use super::{IndexedHistory, Violation};
use saltern_history::occurrences::Ledger;
use saltern_history::{Op, Operation};
use std::collections::BTreeSet;

/// Collects the timetables, starts and skips of a history.
pub fn occurrences_of(operations: &[Operation]) -> Ledger {
    Ledger::of(operations.iter().filter_map(|operation| {
        if let Op::Schedule { fact } = &operation.op { Some(fact) } else { None }
    }))
}

/// Adds a violation for each occurrence that was lost or doubled, or ran when it should not have.
pub(super) fn check(history: &IndexedHistory<'_>, violations: &mut BTreeSet<Violation>) {
    let ledger = occurrences_of(history.operations);
    violations.extend(ledger.breaches().into_iter().map(Violation::Occurrence));
    violations.extend(ledger.lack_of_evidence().map(Violation::Empty));
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_history::History;
    use saltern_history::occurrences::{DueTimes, Fact, Occurrence, Skipping, Timetable};
    use std::time::Duration;

    /// Checks a saved history in which a schedule that is due at 10 started `times` times.
    fn judge(times: usize) -> String {
        let timetable = Timetable {
            schedule: "tick".into(),
            minion: "minion-1".into(),
            due: DueTimes::At([10].into()),
            active_ms: 0..=20,
            skipping: Skipping::Never,
        };
        let start =
            Fact::Started { occurrence: Occurrence::new("tick", "minion-1", 10), clock_ms: 10 };
        let history = History::default();
        for fact in std::iter::repeat_n(start, times).chain([Fact::Expected(timetable)]) {
            history.note("disk", Op::Schedule { fact }, 0, Duration::ZERO);
        }

        let saved = saltern_history::to_bytes(&history.operations());
        let read: Vec<Operation> =
            saltern_history::read(&String::from_utf8_lossy(&saved)).expect("a history");
        let mut violations = BTreeSet::new();
        check(&IndexedHistory::of(&read), &mut violations);
        violations.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn a_lost_and_a_doubled_occurrence_are_found() {
        assert_eq!(judge(1), "");
        assert_eq!(judge(0), "P14: the occurrence 10 of the schedule tick on minion-1 was lost");
        assert!(judge(2).ends_with("started 2 times"));
    }
}
