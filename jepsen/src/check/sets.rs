//! P1, P8: the set of keys. A minion that was told its key's status finds the key in every
//! consistent read that begins later, and on every master at the end; all reads and enrolments fit
//! one order. What is missing at the end is named by its shape, because the causes differ: a lost
//! prefix (an old copy came back), a lost middle, a lost end, or a loss on one node only.

use super::{Facts, Violation};
use saltern_history::{Op, Operation};
use std::collections::{BTreeMap, BTreeSet};

/// Missing elements that are named; the rest are counted.
const NAMED_MAX: usize = 5;

/// When something was added.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Added {
    /// The beginning.
    pub begun_ns: u64,
    /// The end; nothing if the outcome is unknown.
    pub ended_ns: Option<u64>,
}

/// What a read of a set that only grows found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Found {
    /// The beginning.
    pub begun_ns: u64,
    /// The end.
    pub ended_ns: u64,
    /// For each element whether it was there.
    pub has: Vec<bool>,
}

/// What is wrong with a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Flaw {
    /// It lacks an element that was acknowledged before it began.
    Lost(usize),
    /// It shows an element that no client had begun to add.
    Early(usize),
    /// It lacks an element that an earlier read showed.
    Gone(usize),
    /// It shows the second element and not the first, which was acknowledged before the second was
    /// begun.
    Skipped(usize, usize),
    /// It lacks an element that another read shows, which lacks one that this read shows.
    Crossed(usize),
}

impl Flaw {
    fn element(self) -> usize {
        match self {
            Self::Lost(element)
            | Self::Early(element)
            | Self::Gone(element)
            | Self::Skipped(element, _)
            | Self::Crossed(element) => element,
        }
    }

    fn words(self) -> &'static str {
        match self {
            Self::Lost(_) => "acknowledged before",
            Self::Early(_) => "shown before any client began it:",
            Self::Gone(_) => "shown by an earlier read",
            Self::Skipped(..) => "acknowledged before one that is shown was begun",
            Self::Crossed(_) => "shown by another read, which lacks one that is shown here",
        }
    }
}

/// Everything that is wrong with reads of a set that only grows and begins empty: with the number
/// of the read. Nothing is wrong if, and only if, additions and reads fit one order that agrees
/// with real time.
pub fn judge(added: &[Added], reads: &[Found]) -> BTreeSet<(usize, Flaw)> {
    let mut flaws = BTreeSet::new();
    for (number, read) in reads.iter().enumerate() {
        let has = |element: &usize| read.has[*element];
        for (element, added) in added.iter().enumerate() {
            if !read.has[element] && added.ended_ns.is_some_and(|end| end < read.begun_ns) {
                flaws.insert((number, Flaw::Lost(element)));
            }
            if read.has[element] && added.begun_ns > read.ended_ns {
                flaws.insert((number, Flaw::Early(element)));
            }
        }

        let end = |element: &usize| added[*element].ended_ns.unwrap_or(u64::MAX);
        let lacking = (0..added.len()).filter(|element| !has(element)).min_by_key(end);
        let newest = (0..added.len()).filter(has).max_by_key(|element| added[*element].begun_ns);
        if let (Some(lacking), Some(newest)) = (lacking, newest)
            && end(&lacking) < added[newest].begun_ns
        {
            flaws.insert((number, Flaw::Skipped(lacking, newest)));
        }
    }

    check_chain(reads, &mut flaws);
    check_time(reads, &mut flaws);
    flaws
}

/// Of any two reads one shows all that the other one shows.
fn check_chain(reads: &[Found], flaws: &mut BTreeSet<(usize, Flaw)>) {
    let mut by_size: Vec<usize> = (0..reads.len()).collect();
    by_size.sort_by_key(|read| reads[*read].has.iter().filter(|has| **has).count());

    for pair in by_size.windows(2) {
        let small = &reads[pair[0]];
        let large = &reads[pair[1]];
        if let Some(element) =
            (0..small.has.len()).find(|element| small.has[*element] && !large.has[*element])
        {
            flaws.insert((pair[1], Flaw::Crossed(element)));
        }
    }
}

/// A read that begins after another one ended shows all that it showed.
fn check_time(reads: &[Found], flaws: &mut BTreeSet<(usize, Flaw)>) {
    let mut begun: Vec<usize> = (0..reads.len()).collect();
    let mut ended: Vec<usize> = (0..reads.len()).collect();
    begun.sort_by_key(|read| reads[*read].begun_ns);
    ended.sort_by_key(|read| reads[*read].ended_ns);

    let mut ended = ended.into_iter().peekable();
    let mut shown: BTreeSet<usize> = BTreeSet::new();
    for number in begun {
        let read = &reads[number];
        while let Some(over) = ended.next_if(|over| reads[*over].ended_ns < read.begun_ns) {
            let all = reads[over].has.iter().enumerate();
            shown.extend(all.filter(|(_, has)| **has).map(|(element, _)| element));
        }

        if let Some(gone) = shown.iter().find(|element| !read.has[**element]) {
            flaws.insert((number, Flaw::Gone(*gone)));
        }
    }
}

pub(super) fn check(facts: &Facts<'_>, found: &mut BTreeSet<Violation>) {
    let members = members_of(facts);
    if members.is_empty() {
        return;
    }

    let added: Vec<Added> = members.iter().map(|(_, added)| *added).collect();
    let mut read: Vec<&Operation> = Vec::new();
    let mut reads: Vec<Found> = Vec::new();
    let mut last: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
    for operation in facts.operations.iter().filter(|operation| operation.ok) {
        let (Op::ReadKeys { keys } | Op::FinalKeys { keys }) = &operation.op else { continue };
        let has: Vec<bool> = members.iter().map(|(name, _)| keys.contains_key(*name)).collect();
        if operation.op.is_of_a_client() {
            let begun_ns = operation.begun_ns;
            let ended_ns = operation.ended().unwrap_or(u64::MAX);
            reads.push(Found { begun_ns, ended_ns, has });
            read.push(operation);
        } else {
            let told = |place: &usize| added[*place].ended_ns.is_some() && !has[*place];
            last.insert(&operation.process, (0..members.len()).filter(told).collect());
        }
    }

    let mut by_read: BTreeMap<(usize, &str), Vec<&str>> = BTreeMap::new();
    for (number, flaw) in judge(&added, &reads) {
        by_read.entry((number, flaw.words())).or_default().push(members[flaw.element()].0);
    }

    for ((number, words), names) in by_read {
        let what = format!("the enrolment of {}, {words} the read,", named(&names));
        found.insert(Violation::Lost { what, at: super::place(read[number]) });
    }

    check_last(&members, &last, found);
}

/// Minions that enrolled and whose keys no client can have deleted, in the order of their
/// acknowledgements.
fn members_of<'a>(facts: &Facts<'a>) -> Vec<(&'a str, Added)> {
    let mut deleted: BTreeSet<&str> = BTreeSet::new();
    let mut enrolled: BTreeMap<&str, Added> = BTreeMap::new();
    for operation in facts.operations {
        if let Op::Decide { minion, decision, .. } = &operation.op
            && !matches!(decision.as_str(), "accept" | "reject")
        {
            deleted.insert(minion);
        } else if let Op::Enrol { minion, .. } = &operation.op {
            // A minion that got no answer may be enrolled nevertheless. A retried enrolment begins
            // with its first attempt.
            let ended_ns = operation.ended().filter(|_| operation.ok);
            let begun_ns = operation.begun_ns;
            let added = enrolled.entry(minion).or_insert(Added { begun_ns, ended_ns });
            added.begun_ns = added.begun_ns.min(begun_ns);
            added.ended_ns = added.ended_ns.into_iter().chain(ended_ns).min();
        }
    }

    let mut members: Vec<(&str, Added)> =
        enrolled.into_iter().filter(|(name, _)| !deleted.contains(name)).collect();
    members.sort_by_key(|(_, added)| added.ended_ns.unwrap_or(u64::MAX));
    members
}

fn check_last(
    members: &[(&str, Added)],
    last: &BTreeMap<&str, Vec<usize>>,
    found: &mut BTreeSet<Violation>,
) {
    let told = members.iter().filter(|(_, added)| added.ended_ns.is_some()).count();
    for (master, missing) in last.iter().filter(|(_, missing)| !missing.is_empty()) {
        let masters = last.values().filter(|other| *other == missing).count();
        let names: Vec<&str> = missing.iter().map(|place| members[*place].0).collect();
        let shape = shape(missing, told);
        let names = named(&names);
        let all = last.len();
        let what = format!("the enrolment of {names} ({shape}, on {masters} of {all} masters)");
        found.insert(Violation::Lost { what, at: format!("{master}, at the end") });
    }
}

/// How the missing places lie among all that were acknowledged, which stand in the order of their
/// acknowledgements.
pub fn shape(missing: &[usize], all: usize) -> &'static str {
    let (Some(first), Some(end)) = (missing.first(), missing.last()) else {
        return "nothing is lost";
    };

    match (*first == 0, end + 1 == all, end - first + 1 == missing.len()) {
        (true, true, true) => "everything is lost",
        (true, _, true) => "a lost prefix",
        (_, true, true) => "a lost end",
        (_, _, true) => "a lost middle",
        _ => "lost here and there",
    }
}

fn named(names: &[&str]) -> String {
    let first = names.iter().take(NAMED_MAX).copied().collect::<Vec<_>>().join(", ");
    match names.len().saturating_sub(NAMED_MAX) {
        0 => first,
        more => format!("{first} and {more} more"),
    }
}
