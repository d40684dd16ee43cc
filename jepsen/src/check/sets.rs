//! Checks promises P1 and P8 on the set of minion keys, which enrolments add to.
//!
//! Once a minion has been told its key's status, the key must appear in every consistent read that
//! begins later, and on every master at the end. All reads and enrolments must be linearizable.
//!
//! Keys that are missing at the end are reported with their pattern, because the patterns have
//! different causes: a lost prefix (an old copy came back), a lost middle, a lost end, or a loss on
//! only one master.

use super::{IndexedHistory, Violation};
use saltern_history::{Op, Operation};
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of missing elements that a violation names. The rest are only counted.
const NAMED_MAX: usize = 5;

/// The time span of an operation that added one element to a set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SetAddition {
    /// The start time, in nanoseconds.
    pub begun_ns: u64,
    /// The end time in nanoseconds, or `None` if the outcome is unknown.
    pub ended_ns: Option<u64>,
}

/// One read of a grow-only set, with its time span and its result.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SetRead {
    /// The start time, in nanoseconds.
    pub begun_ns: u64,
    /// The end time, in nanoseconds.
    pub ended_ns: u64,
    /// Whether the read contained each element, by the element's index.
    pub has: Vec<bool>,
}

/// A way in which a read of a grow-only set violates linearizability. The fields are indexes of
/// elements.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum SetAnomaly {
    /// The read lacks an element that was acknowledged before the read began.
    Lost(usize),
    /// The read contains an element that no client had begun to add.
    Early(usize),
    /// The read lacks an element that an earlier read contained.
    Gone(usize),
    /// The read contains the second element but not the first, although the first was acknowledged
    /// before the addition of the second began.
    Skipped(usize, usize),
    /// The read lacks this element, which another read contains, while that other read lacks an
    /// element of this one.
    Crossed(usize),
}

impl SetAnomaly {
    /// Returns the index of the element that is wrongly missing or present.
    fn element(self) -> usize {
        match self {
            Self::Lost(element)
            | Self::Early(element)
            | Self::Gone(element)
            | Self::Skipped(element, _)
            | Self::Crossed(element) => element,
        }
    }

    /// Returns the phrase that describes this anomaly in a violation message.
    fn description(self) -> &'static str {
        match self {
            Self::Lost(_) => "acknowledged before",
            Self::Early(_) => "shown before any client began it:",
            Self::Gone(_) => "shown by an earlier read",
            Self::Skipped(..) => "acknowledged before one that is shown was begun",
            Self::Crossed(_) => "shown by another read, which lacks one that is shown here",
        }
    }
}

/// Checks the reads of a grow-only set that starts empty, and returns each anomaly with the index
/// of its read. The result is empty if and only if the additions and reads are linearizable.
pub fn judge(added: &[SetAddition], reads: &[SetRead]) -> BTreeSet<(usize, SetAnomaly)> {
    let mut anomalies = BTreeSet::new();
    for (number, read) in reads.iter().enumerate() {
        let has = |element: &usize| read.has[*element];

        // Compare the read with the time span of each addition.
        for (element, added) in added.iter().enumerate() {
            if !read.has[element] && added.ended_ns.is_some_and(|end| end < read.begun_ns) {
                anomalies.insert((number, SetAnomaly::Lost(element)));
            }
            if read.has[element] && added.begun_ns > read.ended_ns {
                anomalies.insert((number, SetAnomaly::Early(element)));
            }
        }

        // If the read has an element, it must have every element that was acknowledged before the
        // addition of that one began. It is enough to compare the earliest acknowledged element
        // that is missing with the latest begun element that is present.
        let end = |element: &usize| added[*element].ended_ns.unwrap_or(u64::MAX);
        let missing = (0..added.len()).filter(|element| !has(element)).min_by_key(end);
        let newest = (0..added.len()).filter(has).max_by_key(|element| added[*element].begun_ns);
        if let (Some(missing), Some(newest)) = (missing, newest)
            && end(&missing) < added[newest].begun_ns
        {
            anomalies.insert((number, SetAnomaly::Skipped(missing, newest)));
        }
    }

    check_reads_are_nested(reads, &mut anomalies);
    check_reads_never_shrink(reads, &mut anomalies);
    anomalies
}

/// Checks that of any two reads, one contains all elements of the other. Comparing neighbours in
/// order of size is enough.
fn check_reads_are_nested(reads: &[SetRead], anomalies: &mut BTreeSet<(usize, SetAnomaly)>) {
    let mut by_size: Vec<usize> = (0..reads.len()).collect();
    by_size.sort_by_key(|read| reads[*read].has.iter().filter(|has| **has).count());

    for pair in by_size.windows(2) {
        let small = &reads[pair[0]];
        let large = &reads[pair[1]];
        if let Some(element) =
            (0..small.has.len()).find(|element| small.has[*element] && !large.has[*element])
        {
            anomalies.insert((pair[1], SetAnomaly::Crossed(element)));
        }
    }
}

/// Checks that a read contains every element of the reads that ended before it began.
fn check_reads_never_shrink(reads: &[SetRead], anomalies: &mut BTreeSet<(usize, SetAnomaly)>) {
    let mut begun: Vec<usize> = (0..reads.len()).collect();
    let mut ended: Vec<usize> = (0..reads.len()).collect();
    begun.sort_by_key(|read| reads[*read].begun_ns);
    ended.sort_by_key(|read| reads[*read].ended_ns);

    let mut ended = ended.into_iter().peekable();
    let mut shown: BTreeSet<usize> = BTreeSet::new();
    for number in begun {
        let read = &reads[number];
        while let Some(earlier) = ended.next_if(|earlier| reads[*earlier].ended_ns < read.begun_ns)
        {
            let flags = reads[earlier].has.iter().enumerate();
            shown.extend(flags.filter(|(_, has)| **has).map(|(element, _)| element));
        }

        if let Some(gone) = shown.iter().find(|element| !read.has[**element]) {
            anomalies.insert((number, SetAnomaly::Gone(*gone)));
        }
    }
}

/// Checks that no enrolled minion is missing from a consistent read of the keys, or from a master
/// at the end of the run. The minion keys are treated as a grow-only set, to which each enrolment
/// adds one element.
pub(super) fn check(history: &IndexedHistory<'_>, violations: &mut BTreeSet<Violation>) {
    let members = members_of(history);
    if members.is_empty() {
        return;
    }

    // Turn each client's read into a read of the set. For each master's final read, list the
    // acknowledged enrolments that it lacks.
    let added: Vec<SetAddition> = members.iter().map(|(_, added)| *added).collect();
    let mut read_operations: Vec<&Operation> = Vec::new();
    let mut reads: Vec<SetRead> = Vec::new();
    let mut missing_by_master: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
    for operation in history.operations.iter().filter(|operation| operation.ok) {
        let (Op::ReadKeys { keys } | Op::FinalKeys { keys }) = &operation.op else { continue };
        let has: Vec<bool> = members.iter().map(|(name, _)| keys.contains_key(*name)).collect();
        if operation.op.is_client_request() {
            let begun_ns = operation.begun_ns;
            let ended_ns = operation.ended().unwrap_or(u64::MAX);
            reads.push(SetRead { begun_ns, ended_ns, has });
            read_operations.push(operation);
        } else {
            let is_lost = |index: &usize| added[*index].ended_ns.is_some() && !has[*index];
            missing_by_master
                .insert(&operation.process, (0..members.len()).filter(is_lost).collect());
        }
    }

    // Report one violation for each read and kind of anomaly, naming the minions involved.
    let mut by_read: BTreeMap<(usize, &str), Vec<&str>> = BTreeMap::new();
    for (number, anomaly) in judge(&added, &reads) {
        by_read
            .entry((number, anomaly.description()))
            .or_default()
            .push(members[anomaly.element()].0);
    }

    for ((number, description), names) in by_read {
        let what = format!("the enrolment of {}, {description} the read,", list_names(&names));
        violations
            .insert(Violation::Lost { what, at: super::describe_read(read_operations[number]) });
    }

    check_final_keys(&members, &missing_by_master, violations);
}

/// Returns the minions that enrolled and whose keys no client tried to delete, with the time span
/// of each enrolment. They are sorted by the time of acknowledgement.
fn members_of<'a>(history: &IndexedHistory<'a>) -> Vec<(&'a str, SetAddition)> {
    let mut deleted: BTreeSet<&str> = BTreeSet::new();
    let mut enrolled: BTreeMap<&str, SetAddition> = BTreeMap::new();
    for operation in history.operations {
        if let Op::Decide { minion, decision, .. } = &operation.op
            && !matches!(decision.as_str(), "accept" | "reject")
        {
            deleted.insert(minion);
        } else if let Op::Enrol { minion, .. } = &operation.op {
            // An enrolment without a response may still have taken effect. With retries, use the
            // earliest start and the earliest acknowledgement.
            let ended_ns = operation.ended().filter(|_| operation.ok);
            let begun_ns = operation.begun_ns;
            let added = enrolled.entry(minion).or_insert(SetAddition { begun_ns, ended_ns });
            added.begun_ns = added.begun_ns.min(begun_ns);
            added.ended_ns = added.ended_ns.into_iter().chain(ended_ns).min();
        }
    }

    let mut members: Vec<(&str, SetAddition)> =
        enrolled.into_iter().filter(|(name, _)| !deleted.contains(name)).collect();
    members.sort_by_key(|(_, added)| added.ended_ns.unwrap_or(u64::MAX));
    members
}

/// Adds a violation for each master that lacks acknowledged enrolments at the end of the run.
/// `missing_by_master` holds indexes into `members`.
fn check_final_keys(
    members: &[(&str, SetAddition)],
    missing_by_master: &BTreeMap<&str, Vec<usize>>,
    violations: &mut BTreeSet<Violation>,
) {
    let acknowledged = members.iter().filter(|(_, added)| added.ended_ns.is_some()).count();
    for (master, missing) in missing_by_master.iter().filter(|(_, missing)| !missing.is_empty()) {
        let affected_masters = missing_by_master.values().filter(|other| *other == missing).count();
        let names: Vec<&str> = missing.iter().map(|index| members[*index].0).collect();
        let shape = loss_pattern(missing, acknowledged);
        let names = list_names(&names);
        let master_count = missing_by_master.len();
        let what = format!(
            "the enrolment of {names} ({shape}, on {affected_masters} of {master_count} masters)"
        );
        violations.insert(Violation::Lost { what, at: format!("{master}, at the end") });
    }
}

/// Describes the pattern of lost elements, such as "a lost prefix". `missing` holds their ascending
/// indexes among the `total` acknowledged elements, which are numbered in order of acknowledgement.
pub fn loss_pattern(missing: &[usize], total: usize) -> &'static str {
    let (Some(first), Some(last)) = (missing.first(), missing.last()) else {
        return "nothing is lost";
    };

    let includes_first = *first == 0;
    let includes_last = last + 1 == total;
    let is_contiguous = last - first + 1 == missing.len();
    match (includes_first, includes_last, is_contiguous) {
        // One unbroken run, from the first element to the last.
        (true, true, true) => "everything is lost",
        // One run that includes the first element but not the last.
        (true, _, true) => "a lost prefix",
        // One run that includes the last element but not the first.
        (_, true, true) => "a lost end",
        // One run that includes neither.
        (_, _, true) => "a lost middle",
        _ => "lost here and there",
    }
}

/// Joins the first few `names` with commas and appends the number of remaining ones.
fn list_names(names: &[&str]) -> String {
    let first = names.iter().take(NAMED_MAX).copied().collect::<Vec<_>>().join(", ");
    match names.len().saturating_sub(NAMED_MAX) {
        0 => first,
        more => format!("{first} and {more} more"),
    }
}
