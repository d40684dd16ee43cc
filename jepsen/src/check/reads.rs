//! P1, P6, P8: reads that no majority confirmed. They may show an older state, and these states
//! only:
//!
//! * the one state of the revision that the answer names, with values that a client wrote;
//! * one that is not older than the revision that the client handed in, whichever master answers;
//! * within a session, none older than what the session has read;
//! * if the master does not call it old, none older than [`FRESH_WITHIN`];
//! * never one from the future: a value is shown after its write began, and at a revision that its
//!   entry can have.
//!
//! Every register has one writer whose values rise, so older and newer compare.

use super::{Facts, Violation};
use saltern_history::{Op, Operation, ReadMode};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// What was acknowledged this long before a read began is in every answer that is not called old:
/// the lease of the slowest timing (two elections of 2.5 s), and a second for a machine that is
/// busy between asking the truth and asking the lease.
pub const FRESH_WITHIN: Duration = Duration::from_secs(6);

struct Read<'a> {
    operation: &'a Operation,
    mode: ReadMode,
    at_least: u64,
    stale: bool,
    values: &'a BTreeMap<String, u64>,
}

pub(super) fn check(facts: &Facts<'_>, found: &mut BTreeSet<Violation>) {
    let writes = writes_of(facts);
    let reads = reads_of(facts);
    for (register, writes) in &writes {
        let shown = Shown::of(register, writes, &reads);
        let acknowledged = Acknowledged::of(writes);
        for read in &reads {
            let value = read.values.get(*register).copied().unwrap_or_default();
            let mut wrong = |cause: String| {
                let cause = format!("{value}, {cause}");
                let at = super::place(read.operation);
                found.insert(Violation::Register { register: (*register).to_owned(), at, cause });
            };

            let handed_in = shown.upto(read.at_least);
            if value < handed_in {
                wrong(format!(
                    "and revision {}, which it handed in, has {handed_in}",
                    read.at_least
                ));
            }

            let revision = read.operation.revision;
            let held = shown.upto(read.operation.revision);
            if value < held {
                wrong(format!("and revision {revision}, which it names, has {held}"));
            }
            if value > 0 && !writes.contains_key(&value) {
                wrong("which no client wrote".into());
            }

            if let Some(missed) = acknowledged.missed(read).filter(|missed| value < *missed) {
                let seconds = FRESH_WITHIN.as_secs();
                wrong(format!(
                    "and {missed} was acknowledged {seconds} s before it; it is not called old"
                ));
            }

            if let Some(early) = early(facts, writes, read, value) {
                wrong(early);
            }
        }
    }

    check_sessions(&reads, found);
}

/// The writes of one register, by value: no two set the same one.
type Writes<'a> = BTreeMap<u64, &'a Operation>;

fn writes_of<'a>(facts: &Facts<'a>) -> BTreeMap<&'a str, Writes<'a>> {
    let mut writes: BTreeMap<&str, Writes<'_>> = BTreeMap::new();
    for operation in facts.operations {
        if let Op::SetRegister { register, value } = &operation.op {
            writes.entry(register).or_default().insert(*value, operation);
        }
    }
    writes
}

fn reads_of<'a>(facts: &Facts<'a>) -> Vec<Read<'a>> {
    let read = |operation: &'a Operation| {
        let Op::ReadRegisters { mode, at_least, stale, values } = &operation.op else {
            return None;
        };
        Some(Read { operation, mode: *mode, at_least: *at_least, stale: *stale, values })
    };
    facts.operations.iter().filter(|operation| operation.ok).filter_map(read).collect()
}

/// Sorts by the first, and replaces the second by the largest up to there.
fn rising(mut pairs: Vec<(u64, u64)>) -> Vec<(u64, u64)> {
    pairs.sort_unstable();
    let mut largest = 0;
    for (_, value) in &mut pairs {
        largest = largest.max(*value);
        *value = largest;
    }
    pairs
}

/// The newest value among those whose first is in the part that the predicate holds for.
fn newest(rising: &[(u64, u64)], within: impl Fn(u64) -> bool) -> Option<u64> {
    let count = rising.partition_point(|(first, _)| within(*first));
    count.checked_sub(1).map(|last| rising[last].1)
}

/// What is known of a register at each revision: whatever was answered at it stands at or below it.
struct Shown(Vec<(u64, u64)>);

impl Shown {
    fn of(register: &str, writes: &Writes<'_>, reads: &[Read<'_>]) -> Self {
        let written = writes
            .iter()
            .filter(|(_, write)| write.ok)
            .map(|(value, write)| (write.revision, *value));
        let read = reads
            .iter()
            .filter_map(|read| Some((read.operation.revision, *read.values.get(register)?)));
        Self(rising(written.chain(read).filter(|(revision, _)| *revision > 0).collect()))
    }

    /// The newest value that is known to stand at `revision`; 0 if nothing is.
    fn upto(&self, revision: u64) -> u64 {
        newest(&self.0, |shown| shown <= revision).unwrap_or_default()
    }
}

/// When which value had been acknowledged.
struct Acknowledged(Vec<(u64, u64)>);

impl Acknowledged {
    fn of(writes: &Writes<'_>) -> Self {
        let told = writes.iter().filter(|(_, write)| write.ok);
        Self(rising(told.filter_map(|(value, write)| Some((write.ended()?, *value))).collect()))
    }

    /// The newest value that a fresh answer has to show.
    fn missed(&self, read: &Read<'_>) -> Option<u64> {
        let within = if read.mode == ReadMode::Consistent { Duration::ZERO } else { FRESH_WITHIN };
        let since = read.operation.begun_ns.checked_sub(saltern_history::nanos(within))?;
        newest(&self.0, |end| end < since).filter(|_| !read.stale)
    }
}

/// Why `value` cannot have been there yet.
fn early(facts: &Facts<'_>, writes: &Writes<'_>, read: &Read<'_>, value: u64) -> Option<String> {
    let write = writes.get(&value)?;
    if write.is_refused() {
        return Some("whose write was refused".into());
    }
    if read.operation.ended().is_some_and(|end| write.begun_ns > end) {
        return Some("whose write began later".into());
    }

    let above = facts.known.before(write.begun_ns);
    let revision = read.operation.revision;
    (revision > 0 && revision <= above)
        .then(|| format!("at revision {revision}, and its write began when {above} was known"))
}

/// A session never goes back, at whichever masters it reads.
fn check_sessions(reads: &[Read<'_>], found: &mut BTreeSet<Violation>) {
    let mut sessions: BTreeMap<(&str, &str), Vec<(&Operation, u64)>> = BTreeMap::new();
    for read in reads.iter().filter(|read| read.mode == ReadMode::Session) {
        if read.operation.revision < read.at_least {
            let at = super::place(read.operation);
            let revision = read.operation.revision;
            let cause = format!("revision {revision}, and {} was handed in", read.at_least);
            found.insert(Violation::Register { register: "all".into(), at, cause });
        }

        for (register, value) in read.values {
            sessions
                .entry((&read.operation.process, register))
                .or_default()
                .push((read.operation, *value));
        }
    }

    for ((_, register), mut reads) in sessions {
        reads.sort_by_key(|(operation, _)| operation.begun_ns);
        for pair in reads.windows(2) {
            let (earlier, before) = pair[0];
            let (later, after) = pair[1];
            if after < before && earlier.ended().is_some_and(|end| end <= later.begun_ns) {
                let cause = format!("{after}, and its session had read {before}");
                found.insert(Violation::Register {
                    register: register.to_owned(),
                    at: super::place(later),
                    cause,
                });
            }
        }
    }
}
