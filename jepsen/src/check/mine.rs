//! P6: the mine. Every minion's value is a number that one client lets rise, so older and newer
//! compare.

use super::{Facts, Violation};
use saltern_history::{Op, Operation};
use std::collections::{BTreeMap, BTreeSet};

pub(super) fn check(facts: &Facts<'_>, found: &mut BTreeSet<Violation>) {
    let sends = sends_of(facts);
    let mut sessions: BTreeMap<(&str, &str), u64> = BTreeMap::new();
    let mut held: BTreeMap<&str, &BTreeMap<String, u64>> = BTreeMap::new();
    for operation in facts.operations.iter().filter(|operation| operation.ok) {
        if let Op::ReadMine { minion, consistent, counter } = &operation.op {
            let at = super::place(operation);
            let (least, most) = bounds(sends.get(minion.as_str()), operation);
            let before = sessions.entry((&operation.process, minion)).or_default();
            let least = if *consistent { least } else { *before };
            check_value(minion, &at, counter.unwrap_or_default(), least, most, found);
            *before = (*before).max(counter.unwrap_or_default());
        } else if let Op::FinalMine { counters } = &operation.op {
            held.insert(&operation.process, counters);
            for (minion, sends) in &sends {
                let (least, most) = bounds(Some(sends), operation);
                let counter = counters.get(*minion).copied().unwrap_or_default();
                check_value(
                    minion,
                    &format!("{}, at the end", operation.process),
                    counter,
                    least,
                    most,
                    found,
                );
            }
        }
    }

    super::agree("the mine", &held, found);
    check_revisions(facts, found);
}

/// A revision has one state: no read shows less than another one did at the same revision or an
/// earlier one.
fn check_revisions(facts: &Facts<'_>, found: &mut BTreeSet<Violation>) {
    let mut reads = Vec::new();
    for operation in
        facts.operations.iter().filter(|operation| operation.ok && operation.revision > 0)
    {
        if let Op::ReadMine { minion, counter, .. } = &operation.op {
            reads.push((operation, minion, counter.unwrap_or_default()));
        }
    }

    reads.sort_by_key(|(read, _, value)| (read.revision, std::cmp::Reverse(*value)));
    let mut newest: BTreeMap<&str, u64> = BTreeMap::new();
    for (read, minion, value) in reads {
        let held = newest.entry(minion).or_default();
        if value < *held {
            let cause =
                format!("{value}, and revision {}, which it names, has {held}", read.revision);
            found.insert(Violation::Mine { minion: minion.clone(), at: super::place(read), cause });
        }
        *held = value.max(*held);
    }
}

type Sends<'a> = Vec<(&'a Operation, u64)>;

fn sends_of<'a>(facts: &Facts<'a>) -> BTreeMap<&'a str, Sends<'a>> {
    let mut sends: BTreeMap<&str, Sends<'_>> = BTreeMap::new();
    for operation in facts.operations {
        if let Op::MineSend { minion, counter } = &operation.op {
            sends.entry(minion).or_default().push((operation, *counter));
        }
    }
    sends
}

/// The smallest and the largest value that `read` may show: the newest that was committed before it
/// began, and the newest that the client had begun to send when it ended.
fn bounds(sends: Option<&Sends<'_>>, read: &Operation) -> (u64, u64) {
    let sends = || sends.into_iter().flatten();
    let over = |send: &Operation| send.ok && send.ended().is_some_and(|end| end <= read.begun_ns);
    let begun = |send: &Operation| read.ended().is_none_or(|end| send.begun_ns < end);
    let least = sends().filter(|(send, _)| over(send)).map(|(_, counter)| *counter).max();
    let most = sends().filter(|(send, _)| begun(send)).map(|(_, counter)| *counter).max();
    (least.unwrap_or_default(), most.unwrap_or_default())
}

fn check_value(
    minion: &str,
    at: &str,
    value: u64,
    least: u64,
    most: u64,
    found: &mut BTreeSet<Violation>,
) {
    if value < least || value > most {
        let cause = format!("{value}, which must be from {least} to {most}");
        found.insert(Violation::Mine { minion: minion.to_owned(), at: at.to_owned(), cause });
    }
}
