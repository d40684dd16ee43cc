//! Checks promises P1, P6 and P8 on relaxed reads of registers, which no majority confirmed. Such a
//! read may show an older state, but only within these rules:
//!
//! * The read shows exactly the state at the revision in its response, with values that a client
//!   wrote.
//! * The read is not older than the revision that the client requested, whichever master answers.
//! * Within a session, the read is not older than the session's earlier reads.
//! * Unless the master marks the read as stale, it lags by at most [`FRESH_WITHIN`].
//! * The read never shows the future. A value only appears after its write began, and at a revision
//!   that its log entry can have.
//!
//! Every register has one writer whose values increase, so a larger value is always a newer one.

use super::{IndexedHistory, Violation};
use saltern_history::{Op, Operation, ReadMode};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The maximum lag of a read that the master does not mark as stale. Such a read must include every
/// write that was acknowledged this long before it began.
///
/// The value is the leader's lease with the slowest Raft timeouts (two election timeouts of 2.5 s),
/// plus one second that a busy machine may need between reading the data and checking the lease.
pub const FRESH_WITHIN: Duration = Duration::from_secs(6);

/// A successful read of all registers, with the fields of its `Op::ReadRegisters`.
struct RegisterRead<'a> {
    operation: &'a Operation,
    mode: ReadMode,
    at_least: u64,
    stale: bool,
    values: &'a BTreeMap<String, u64>,
}

/// Checks that no read of a register is older than its consistency level allows, or newer than is
/// possible.
///
/// The values written to a register rise, so a lower value is an older one, and 0 means unwritten.
/// A revision is a Raft log index.
pub(super) fn check(history: &IndexedHistory<'_>, violations: &mut BTreeSet<Violation>) {
    let writes = writes_of(history);
    let reads = reads_of(history);
    for (register, writes) in &writes {
        let by_revision = ValuesByRevision::of(register, writes, &reads);
        let acknowledged = ValuesByAckTime::of(writes);
        for read in &reads {
            let value = read.values.get(*register).copied().unwrap_or_default();
            let mut report = |cause: String| {
                let cause = format!("{value}, {cause}");
                let at = super::describe_read(read.operation);
                violations.insert(Violation::Register {
                    register: (*register).to_owned(),
                    at,
                    cause,
                });
            };

            // The read must be as new as the revision that the client requested.
            let value_at_requested = by_revision.value_at(read.at_least);
            if value < value_at_requested {
                report(format!(
                    "and revision {}, which it handed in, has {value_at_requested}",
                    read.at_least
                ));
            }

            // The read must match the revision that it reports, and show a value that was written.
            let revision = read.operation.revision;
            let value_at_revision = by_revision.value_at(read.operation.revision);
            if value < value_at_revision {
                report(format!("and revision {revision}, which it names, has {value_at_revision}"));
            }
            if value > 0 && !writes.contains_key(&value) {
                report("which no client wrote".into());
            }

            // Unless it is marked as stale, the read must include all writes that are old enough.
            if let Some(required) =
                acknowledged.required_value(read).filter(|required| value < *required)
            {
                let seconds = FRESH_WITHIN.as_secs();
                report(format!(
                    "and {required} was acknowledged {seconds} s before it; it is not called old"
                ));
            }

            // The read must not show a value from the future.
            if let Some(reason) = why_too_new(history, writes, read, value) {
                report(reason);
            }
        }
    }

    check_sessions(&reads, violations);
}

/// The writes of one register, by the value written. No two writes have the same value.
type Writes<'a> = BTreeMap<u64, &'a Operation>;

/// Returns all writes of registers, whatever their outcome, by register name.
fn writes_of<'a>(history: &IndexedHistory<'a>) -> BTreeMap<&'a str, Writes<'a>> {
    let mut writes: BTreeMap<&str, Writes<'_>> = BTreeMap::new();
    for operation in history.operations {
        if let Op::SetRegister { register, value } = &operation.op {
            writes.entry(register).or_default().insert(*value, operation);
        }
    }
    writes
}

fn reads_of<'a>(history: &IndexedHistory<'a>) -> Vec<RegisterRead<'a>> {
    let read = |operation: &'a Operation| {
        let Op::ReadRegisters { mode, at_least, stale, values } = &operation.op else {
            return None;
        };
        Some(RegisterRead { operation, mode: *mode, at_least: *at_least, stale: *stale, values })
    };
    history.operations.iter().filter(|operation| operation.ok).filter_map(read).collect()
}

/// Sorts `(key, value)` pairs by key and replaces each value with the maximum of all values up to
/// that pair.
fn running_max(mut pairs: Vec<(u64, u64)>) -> Vec<(u64, u64)> {
    pairs.sort_unstable();
    let mut largest = 0;
    for (_, value) in &mut pairs {
        largest = largest.max(*value);
        *value = largest;
    }
    pairs
}

/// Returns the largest value among the pairs whose key satisfies `is_in_range`, or `None` if no key
/// does. `pairs` must come from [`running_max`], and the matching keys must form a prefix.
fn max_in_range(pairs: &[(u64, u64)], is_in_range: impl Fn(u64) -> bool) -> Option<u64> {
    let count = pairs.partition_point(|(key, _)| is_in_range(*key));
    count.checked_sub(1).map(|last| pairs[last].1)
}

/// The newest value that a register is known to have had at each revision (Raft log index), as
/// sorted `(revision, value)` pairs. A response proves that its value was written at or before the
/// revision that it reports.
struct ValuesByRevision(Vec<(u64, u64)>);

impl ValuesByRevision {
    fn of(register: &str, writes: &Writes<'_>, reads: &[RegisterRead<'_>]) -> Self {
        let written = writes
            .iter()
            .filter(|(_, write)| write.ok)
            .map(|(value, write)| (write.revision, *value));
        let read = reads
            .iter()
            .filter_map(|read| Some((read.operation.revision, *read.values.get(register)?)));
        Self(running_max(written.chain(read).filter(|(revision, _)| *revision > 0).collect()))
    }

    /// Returns the newest value that is known to have been written at or before `revision`, or 0 if
    /// there is none.
    fn value_at(&self, revision: u64) -> u64 {
        max_in_range(&self.0, |shown| shown <= revision).unwrap_or_default()
    }
}

/// The newest acknowledged value of a register at each point in time, as sorted
/// `(nanoseconds, value)` pairs.
struct ValuesByAckTime(Vec<(u64, u64)>);

impl ValuesByAckTime {
    fn of(writes: &Writes<'_>) -> Self {
        let acknowledged = writes.iter().filter(|(_, write)| write.ok);
        Self(running_max(
            acknowledged.filter_map(|(value, write)| Some((write.ended()?, *value))).collect(),
        ))
    }

    /// Returns the minimum value that `read` must show, given the writes that were acknowledged
    /// long enough before it. Returns `None` if there were none or the read is marked as stale.
    fn required_value(&self, read: &RegisterRead<'_>) -> Option<u64> {
        let allowed_lag =
            if read.mode == ReadMode::Consistent { Duration::ZERO } else { FRESH_WITHIN };
        let cutoff = read.operation.begun_ns.checked_sub(saltern_history::nanos(allowed_lag))?;
        max_in_range(&self.0, |end| end < cutoff).filter(|_| !read.stale)
    }
}

/// Returns the reason why `read` cannot have seen `value` yet, or `None` if it can have.
fn why_too_new(
    history: &IndexedHistory<'_>,
    writes: &Writes<'_>,
    read: &RegisterRead<'_>,
    value: u64,
) -> Option<String> {
    let write = writes.get(&value)?;
    if write.is_refused() {
        return Some("whose write was refused".into());
    }
    if read.operation.ended().is_some_and(|end| write.begun_ns > end) {
        return Some("whose write began later".into());
    }

    // The write's log entry is newer than every revision that was known when the write began.
    let known_before_write = history.known_revisions.before(write.begun_ns);
    let revision = read.operation.revision;
    (revision > 0 && revision <= known_before_write).then(|| {
        format!("at revision {revision}, and its write began when {known_before_write} was known")
    })
}

/// Checks that session reads respect the lowest revision (Raft log index) that the client
/// requested, and that a client's session never sees a register go back, whichever masters it reads
/// from. The values written to a register rise.
fn check_sessions(reads: &[RegisterRead<'_>], violations: &mut BTreeSet<Violation>) {
    // Group the values that were read by client and register.
    let mut sessions: BTreeMap<(&str, &str), Vec<(&Operation, u64)>> = BTreeMap::new();
    for read in reads.iter().filter(|read| read.mode == ReadMode::Session) {
        if read.operation.revision < read.at_least {
            let at = super::describe_read(read.operation);
            let revision = read.operation.revision;
            let cause = format!("revision {revision}, and {} was handed in", read.at_least);
            violations.insert(Violation::Register { register: "all".into(), at, cause });
        }

        for (register, value) in read.values {
            sessions
                .entry((&read.operation.process, register))
                .or_default()
                .push((read.operation, *value));
        }
    }

    // Compare each read with the previous one, unless the two overlap.
    for ((_, register), mut reads) in sessions {
        reads.sort_by_key(|(operation, _)| operation.begun_ns);
        for pair in reads.windows(2) {
            let (earlier, before) = pair[0];
            let (later, after) = pair[1];
            if after < before && earlier.ended().is_some_and(|end| end <= later.begun_ns) {
                let cause = format!("{after}, and its session had read {before}");
                violations.insert(Violation::Register {
                    register: register.to_owned(),
                    at: super::describe_read(later),
                    cause,
                });
            }
        }
    }
}
