//! Checks that every item that a sender has stored arrives exactly once. The items are the runs and
//! results of minions' schedules, beacon events, and the rows of a returner.

use super::Violation;
use crate::history::{Op, Operation, Stream};
use std::collections::{BTreeMap, BTreeSet};

/// The items of one stream.
#[derive(Default)]
struct Items<'a> {
    /// The items that a sender has tried to store.
    attempted: BTreeSet<&'a str>,
    /// The items that a sender is known to have stored.
    stored: BTreeSet<&'a str>,
    /// The number of times that each item arrived.
    arrived: BTreeMap<&'a str, usize>,
    /// The number of items that the senders report as dropped.
    dropped: usize,
}

impl Items<'_> {
    /// Returns a description of each violation.
    fn problems(&self) -> Vec<String> {
        let doubled = self.arrived.iter().filter(|(_, times)| **times > 1);
        let mut problems: Vec<String> =
            doubled.map(|(item, times)| format!("{item} arrived {times} times")).collect();

        let is_missing = |item: &&&str| !self.arrived.contains_key(**item);
        let missing: Vec<&&str> = self.stored.iter().filter(is_missing).collect();
        let dropped = self.dropped;
        if let Some(first) = missing.first().filter(|_| missing.len() > dropped) {
            let count = missing.len();
            problems.push(format!(
                "{count} never arrived, such as {first}, and {dropped} are reported as dropped"
            ));
        }

        let absent = self.attempted.iter().filter(is_missing).count();
        if dropped > absent {
            problems.push(format!("{dropped} are reported as dropped, but {absent} are missing"));
        }
        problems
    }
}

/// Returns a violation for each item that arrived twice. Also returns one for each stream in which
/// the number of missing items differs from the number that its senders report as dropped.
pub fn check(history: &[Operation]) -> Vec<Violation> {
    let mut streams: BTreeMap<Stream, Items<'_>> = BTreeMap::new();
    for operation in history {
        if let Op::Store { stream, item } = &operation.op {
            let items = streams.entry(*stream).or_default();
            items.attempted.insert(item);
            if operation.ok {
                items.stored.insert(item);
            }
        } else if let Op::Arrive { stream, item } = &operation.op {
            *streams.entry(*stream).or_default().arrived.entry(item).or_default() += 1;
        } else if let Op::Dropped { stream, count } = &operation.op {
            streams.entry(*stream).or_default().dropped += count;
        }
    }

    let mut violations = Vec::new();
    for (stream, items) in streams {
        let problems = items.problems().into_iter();
        violations.extend(problems.map(|cause| Violation::Delivery { stream, cause }));
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::History;
    use std::time::Duration;

    /// Checks a history in which the beacon events `a` and `b` were stored, and `c` may have been.
    fn judge(arrived: &[&str], dropped: usize) -> Vec<String> {
        let stream = Stream::Beacons;
        let history = History::default();
        for (item, is_stored) in [("a", true), ("b", true), ("c", false)] {
            let op = Op::Store { stream, item: item.into() };
            history.mark("minion-1", op, is_stored, Duration::ZERO);
        }
        for item in arrived {
            history.note("m1", Op::Arrive { stream, item: (*item).into() }, 0, Duration::ZERO);
        }
        history.note("m1", Op::Dropped { stream, count: dropped }, 0, Duration::ZERO);

        check(&history.operations()).iter().map(ToString::to_string).collect()
    }

    #[test]
    fn a_stored_item_must_arrive_once() {
        assert!(judge(&["a", "b"], 0).is_empty() && judge(&["a", "b", "c"], 0).is_empty());
        assert_eq!(judge(&["a", "b", "a"], 0), ["beacon events: a arrived 2 times"]);
        assert_eq!(
            judge(&["a", "c"], 0),
            ["beacon events: 1 never arrived, such as b, and 0 are reported as dropped"]
        );
    }

    #[test]
    fn the_number_of_dropped_items_must_be_true() {
        assert!(judge(&["b"], 1).is_empty() && judge(&["b"], 2).is_empty());
        assert_eq!(
            judge(&["b"], 3),
            ["beacon events: 3 are reported as dropped, but 2 are missing"]
        );
    }
}
