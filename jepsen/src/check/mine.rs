//! Checks promise P6 on the mine. Each minion's mine value is a counter that a single client
//! increases, so a larger value is always a newer one.

use super::{IndexedHistory, Violation};
use saltern_history::{Op, Operation};
use std::collections::{BTreeMap, BTreeSet};

/// Checks that every read of the mine returned a value that is neither too old nor from the future,
/// and that all masters hold the same values at the end.
///
/// The workload sends a rising counter for each minion, so a higher value is newer. A missing value
/// counts as 0.
pub(super) fn check(history: &IndexedHistory<'_>, violations: &mut BTreeSet<Violation>) {
    let sends = sends_of(history);

    // Track the newest value that each client has read for each minion.
    let mut newest_read: BTreeMap<(&str, &str), u64> = BTreeMap::new();
    let mut final_values: BTreeMap<&str, &BTreeMap<String, u64>> = BTreeMap::new();
    for operation in history.operations.iter().filter(|operation| operation.ok) {
        if let Op::ReadMine { minion, consistent, counter } = &operation.op {
            let at = super::describe_read(operation);
            let (min, max) = bounds(sends.get(minion.as_str()), operation);

            // A consistent read must show every acknowledged send. A relaxed read only has to be as
            // new as the client's earlier reads.
            let previous = newest_read.entry((&operation.process, minion)).or_default();
            let min = if *consistent { min } else { *previous };
            check_value(minion, &at, counter.unwrap_or_default(), min, max, violations);
            *previous = (*previous).max(counter.unwrap_or_default());
        } else if let Op::FinalMine { counters } = &operation.op {
            final_values.insert(&operation.process, counters);
            for (minion, sends) in &sends {
                let (min, max) = bounds(Some(sends), operation);
                let counter = counters.get(*minion).copied().unwrap_or_default();
                check_value(
                    minion,
                    &format!("{}, at the end", operation.process),
                    counter,
                    min,
                    max,
                    violations,
                );
            }
        }
    }

    super::check_masters_agree("the mine", &final_values, violations);
    check_revisions(history, violations);
}

/// Checks that no read of the mine shows a smaller value than another read did at the same or an
/// earlier Raft log index. Values only increase, and all masters hold the same data at the same
/// index.
fn check_revisions(history: &IndexedHistory<'_>, violations: &mut BTreeSet<Violation>) {
    let mut reads = Vec::new();
    for operation in
        history.operations.iter().filter(|operation| operation.ok && operation.revision > 0)
    {
        if let Op::ReadMine { minion, counter, .. } = &operation.op {
            reads.push((operation, minion, counter.unwrap_or_default()));
        }
    }

    // Within one revision, put the largest value first, so that any smaller one is detected.
    reads.sort_by_key(|(read, _, value)| (read.revision, std::cmp::Reverse(*value)));
    let mut newest: BTreeMap<&str, u64> = BTreeMap::new();
    for (read, minion, value) in reads {
        let known = newest.entry(minion).or_default();
        if value < *known {
            let cause =
                format!("{value}, and revision {}, which it names, has {known}", read.revision);
            violations.insert(Violation::Mine {
                minion: minion.clone(),
                at: super::describe_read(read),
                cause,
            });
        }
        *known = value.max(*known);
    }
}

/// The operations that sent one minion's mine value, each with the value sent.
type Sends<'a> = Vec<(&'a Operation, u64)>;

/// Returns all sends to the mine, by minion id.
fn sends_of<'a>(history: &IndexedHistory<'a>) -> BTreeMap<&'a str, Sends<'a>> {
    let mut sends: BTreeMap<&str, Sends<'_>> = BTreeMap::new();
    for operation in history.operations {
        if let Op::MineSend { minion, counter } = &operation.op {
            sends.entry(minion).or_default().push((operation, *counter));
        }
    }
    sends
}

/// Returns the smallest and the largest value that a consistent `read` may show. The smallest is
/// the newest value acknowledged before the read began. The largest is the newest value whose send
/// began before the read ended.
fn bounds(sends: Option<&Sends<'_>>, read: &Operation) -> (u64, u64) {
    let sends = || sends.into_iter().flatten();
    let acknowledged_before =
        |send: &Operation| send.ok && send.ended().is_some_and(|end| end <= read.begun_ns);
    let began_in_time = |send: &Operation| read.ended().is_none_or(|end| send.begun_ns < end);
    let min =
        sends().filter(|(send, _)| acknowledged_before(send)).map(|(_, counter)| *counter).max();
    let max = sends().filter(|(send, _)| began_in_time(send)).map(|(_, counter)| *counter).max();
    (min.unwrap_or_default(), max.unwrap_or_default())
}

/// Adds a violation unless the mine `value` of `minion` lies between `min` and `max`. `at`
/// describes the read that returned it.
fn check_value(
    minion: &str,
    at: &str,
    value: u64,
    min: u64,
    max: u64,
    violations: &mut BTreeSet<Violation>,
) {
    if value < min || value > max {
        let cause = format!("{value}, which must be from {min} to {max}");
        violations.insert(Violation::Mine { minion: minion.to_owned(), at: at.to_owned(), cause });
    }
}
