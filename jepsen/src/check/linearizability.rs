//! A linearizability checker for one register, which uses revisions (Raft log indexes) to prune its
//! search.
//!
//! The checker uses Lowe's just-in-time linearization. It walks through the starts and ends of the
//! operations in order of time and maintains a set of configurations. A configuration records which
//! of the open operations have taken effect, and the resulting value.
//!
//! Nothing is decided until an operation ends. That operation must have taken effect by then, so
//! each configuration is extended by every sequence of open writes that lets it do so. Reads change
//! nothing, so a read that matches the value is applied immediately.
//!
//! A write with an unknown outcome stays open forever. It is only applied where a read needs it,
//! because it could just as well take effect later. If two configurations differ only in such a
//! write, the checker retains the one in which the write is still pending.
//!
//! Revisions shorten the search. An operation's log entry is newer than everything that was
//! acknowledged before it began, and no newer than the revision in its own response. If these
//! bounds order two operations, no other order is tried. With the widest bounds (0 and `u64::MAX`)
//! the checker tests plain linearizability.
//!
//! The checker does not guess. With more than [`CONFIGURATIONS_MAX`] configurations it gives up and
//! sets [`RegisterVerdict::unknown`].

use std::collections::BTreeSet;

/// The maximum number of configurations (possible states of the search) at one time. A dozen
/// clients on one register produce hundreds. Far more than that makes the search too slow.
pub const CONFIGURATIONS_MAX: usize = 20_000;

/// The maximum number of concurrent operations. Each one takes a bit of a `u128`.
pub const OPEN_MAX: usize = 128;

/// The effect or the result of an operation on a register.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Action<V> {
    /// A write of this value.
    Write(V),
    /// A read that saw one of these values. Most reads have exactly one, but some only rule out
    /// other values.
    Read(Vec<V>),
}

/// One read or write of a register, with its time span and the bounds on its revision (the Raft log
/// index at which it took effect).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Call<V> {
    /// The value written, or the values read.
    pub action: Action<V>,
    /// The start time, in nanoseconds.
    pub begun_ns: u64,
    /// The end time in nanoseconds, or `None` for a write whose outcome is unknown.
    pub ended_ns: Option<u64>,
    /// The lower bound on the operation's revision (Raft log index). A read saw at least this
    /// revision, and a write's log entry is strictly newer.
    pub revision_floor: u64,
    /// The inclusive upper bound on the revision (Raft log index) that a read saw or that a write
    /// created.
    pub revision_max: u64,
}

/// An operation that cannot be linearized with the operations that ended before it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NonLinearizableCall<V> {
    /// The index of the operation in the checked calls.
    pub call: usize,
    /// The values that the register may have had when the operation ended.
    pub possible_values: BTreeSet<V>,
}

/// The result of checking one register for linearizability.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegisterVerdict<V> {
    /// The reads that cannot be linearized. Each was checked as if the earlier bad reads had not
    /// happened.
    pub bad_reads: Vec<NonLinearizableCall<V>>,
    /// The reason why the search was abandoned, or `None` if it finished.
    pub unknown: Option<String>,
}

/// One possible state of the search: a bit mask of the open operations that have already taken
/// effect, and the resulting value of the register.
type Configuration<V> = (u128, V);

/// An operation that has started but not ended: the bit that stands for it in the search's bit
/// masks, and its index in `Search::calls`.
type OpenCall = (u128, usize);

/// The state of the linearizability search for one register.
struct Search<'a, V> {
    calls: &'a [Call<V>],
    /// The bits that are not assigned to any open operation.
    free_bits: u128,
    /// The open reads.
    reads: Vec<OpenCall>,
    /// The open writes that will get a response.
    writes: Vec<OpenCall>,
    /// The writes with an unknown outcome, which stay open forever.
    unknown_writes: Vec<OpenCall>,
    /// All states that are consistent with the history so far.
    configurations: BTreeSet<Configuration<V>>,
}

/// Checks whether `calls` are linearizable on a register whose first value is `initial`.
pub fn judge<V: Clone + Ord>(calls: &[Call<V>], initial: V) -> RegisterVerdict<V> {
    let mut search = Search {
        calls,
        free_bits: u128::MAX,
        reads: Vec::new(),
        writes: Vec::new(),
        unknown_writes: Vec::new(),
        configurations: BTreeSet::from([(0, initial)]),
    };

    let mut verdict = RegisterVerdict { bad_reads: Vec::new(), unknown: None };
    for (_, is_end, call) in endpoints(calls) {
        let outcome = if is_end { search.end(call) } else { search.begin(call).map(|()| None) };
        match outcome {
            Ok(Some(possible_values)) => {
                verdict.bad_reads.push(NonLinearizableCall { call, possible_values })
            }
            Ok(None) => {}
            Err(reason) => {
                verdict.unknown = Some(reason);
                return verdict;
            }
        }
    }

    verdict
}

/// Returns the starts and ends of the calls as (time, whether it is the end, index of the call),
/// sorted by time. At equal times starts come first, so that calls of unknown order overlap.
fn endpoints<V>(calls: &[Call<V>]) -> Vec<(u64, bool, usize)> {
    let mut endpoints = Vec::with_capacity(2 * calls.len());
    for (number, call) in calls.iter().enumerate() {
        // A read without a response carries no information.
        if call.ended_ns.is_none() && matches!(call.action, Action::Read(_)) {
            continue;
        }
        endpoints.push((call.begun_ns, false, number));
        endpoints.extend(call.ended_ns.map(|end| (end.max(call.begun_ns), true, number)));
    }

    endpoints.sort_unstable();
    endpoints
}

impl<V: Clone + Ord> Search<'_, V> {
    /// Marks the call with index `call` as open and assigns it the lowest free bit. Fails if no bit
    /// is free.
    fn begin(&mut self, call: usize) -> Result<(), String> {
        let bit = self.free_bits & self.free_bits.wrapping_neg();
        if bit == 0 {
            return Err(format!("{OPEN_MAX} operations were open at one time"));
        }

        self.free_bits &= !bit;
        let open = match (&self.calls[call].action, self.calls[call].ended_ns) {
            (Action::Read(_), _) => &mut self.reads,
            (Action::Write(_), Some(_)) => &mut self.writes,
            (Action::Write(_), None) => &mut self.unknown_writes,
        };
        open.push((bit, call));
        Ok(())
    }

    /// Handles the end of the operation with index `call`. Retains only the configurations
    /// (possible states of the search) in which it has taken effect.
    ///
    /// Returns `None` if the operation can be linearized. Otherwise returns the values that the
    /// register may have had. Fails if there are too many configurations.
    fn end(&mut self, call: usize) -> Result<Option<BTreeSet<V>>, String> {
        let is_write = matches!(self.calls[call].action, Action::Write(_));
        let open = if is_write { &self.writes } else { &self.reads };
        let Some(position) = open.iter().position(|(_, open)| *open == call) else {
            return Ok(None);
        };
        let bit = open[position].0;

        // A write fits any value. If only the revision of a concurrent bad read blocks it, ignore
        // the revisions, so that the read gets the blame.
        let mut next = self.extend_until_applied(call, bit, /* use_revisions */ true)?;
        if next.is_empty() && is_write {
            next = self.extend_until_applied(call, bit, /* use_revisions */ false)?;
        }

        let open = if is_write { &mut self.writes } else { &mut self.reads };
        open.swap_remove(position);
        self.free_bits |= bit;
        if next.is_empty() {
            // Leave the configurations unchanged, so that later calls are checked as if this one
            // had not happened.
            return Ok(Some(self.configurations.iter().map(|(_, value)| value.clone()).collect()));
        }

        self.configurations = self.without_redundant(next);
        Ok(None)
    }

    /// Removes redundant configurations. A configuration that has applied a write of unknown
    /// outcome is redundant if another one is the same but still has that write pending.
    fn without_redundant(&self, all: BTreeSet<Configuration<V>>) -> BTreeSet<Configuration<V>> {
        let applied_unknown_writes = |applied: u128| {
            self.unknown_writes.iter().map(|(bit, _)| *bit).filter(move |bit| applied & bit != 0)
        };
        let is_redundant = |(applied, value): &Configuration<V>| {
            applied_unknown_writes(*applied)
                .any(|bit| all.contains(&(applied & !bit, value.clone())))
        };
        let redundant: Vec<Configuration<V>> =
            all.iter().filter(|configuration| is_redundant(configuration)).cloned().collect();
        let mut remaining = all;
        for configuration in &redundant {
            remaining.remove(configuration);
        }
        remaining
    }

    /// Returns all configurations (possible states of the search) that follow from the current ones
    /// by applying unfinished operations until the one with index `call` has taken effect. Its
    /// `bit` in the mask of applied operations is cleared in the results. Bounds on Raft log
    /// indexes restrict the order of writes only if `use_revisions` is set.
    ///
    /// Fails if there are too many configurations.
    fn extend_until_applied(
        &self,
        call: usize,
        bit: u128,
        use_revisions: bool,
    ) -> Result<BTreeSet<Configuration<V>>, String> {
        let mut seen = BTreeSet::new();
        let mut next = BTreeSet::new();
        let mut stack: Vec<Configuration<V>> = self.configurations.iter().cloned().collect();
        let needed_writes = self.needed_unknown_writes();
        while let Some((applied, value)) = stack.pop() {
            let applied = self.apply_matching_reads(applied, &value);
            if applied & bit != 0 {
                next.insert((applied & !bit, value));
            } else if seen.insert((applied, value)) {
                self.push_successors(applied, use_revisions, &needed_writes, &mut stack);
            }

            if seen.len() + next.len() > CONFIGURATIONS_MAX {
                return Err(format!(
                    "more than {CONFIGURATIONS_MAX} orders are possible beside call {call}"
                ));
            }
        }

        Ok(next)
    }

    /// Returns the writes of unknown outcome whose value an open read saw. No other such write
    /// needs to take effect yet.
    fn needed_unknown_writes(&self) -> Vec<OpenCall> {
        let is_seen_by_open_read = |value: &V| {
            self.reads.iter().any(|(_, call)| match &self.calls[*call].action {
                Action::Read(values) => values.contains(value),
                Action::Write(_) => false,
            })
        };
        let is_needed = |call: usize| match &self.calls[call].action {
            Action::Write(value) => is_seen_by_open_read(value),
            Action::Read(_) => false,
        };
        self.unknown_writes.iter().copied().filter(|(_, call)| is_needed(*call)).collect()
    }

    /// Applies every unfinished read that saw `value` and whose bounds on the Raft log index allow
    /// it now. `applied` is the bit mask of the operations that have taken effect, and the extended
    /// mask is returned. Repeats until nothing changes, because applying one read may unblock
    /// another.
    fn apply_matching_reads(&self, mut applied: u128, value: &V) -> u128 {
        loop {
            let before = applied;

            // Compute the revision bounds lazily, since usually no read matches.
            let mut bounds = None;
            for (bit, call) in &self.reads {
                if before & bit == 0
                    && let Action::Read(values) = &self.calls[*call].action
                    && values.contains(value)
                    && self.may_apply_next(
                        *bounds.get_or_insert_with(|| self.pending_bounds(before)),
                        *call,
                    )
                {
                    applied |= bit;
                }
            }

            if applied == before {
                return applied;
            }
        }
    }

    /// Pushes onto `stack` each search state that results from applying one more unfinished write.
    /// `applied` is the bit mask of the operations that have already taken effect. A write of
    /// unknown outcome (from `needed_writes`) is applied only if that lets a read take effect. If
    /// `use_revisions` is set, orders that contradict the known Raft log indexes are skipped.
    fn push_successors(
        &self,
        applied: u128,
        use_revisions: bool,
        needed_writes: &[OpenCall],
        stack: &mut Vec<Configuration<V>>,
    ) {
        let bounds = self.pending_bounds(applied);
        for (index, (bit, call)) in self.writes.iter().chain(needed_writes).enumerate() {
            let Action::Write(value) = &self.calls[*call].action else { continue };
            let next = applied | bit;
            if next == applied || (use_revisions && !self.may_apply_next(bounds, *call)) {
                continue;
            }
            if index < self.writes.len() || self.apply_matching_reads(next, value) != next {
                stack.push((next, value.clone()));
            }
        }
    }

    /// Returns whether the bounds on Raft log indexes allow the operation with index `call` to take
    /// effect next. They do not if another operation that has yet to take effect must come first,
    /// because its upper bound (in `bounds`) is at or below the lower bound of `call`. Two reads at
    /// the same log index may come in either order.
    fn may_apply_next(&self, bounds: PendingBounds, call: usize) -> bool {
        let floor = self.calls[call].revision_floor;
        match self.calls[call].action {
            Action::Write(_) => bounds.write > floor && bounds.read > floor,
            Action::Read(_) => bounds.write > floor && bounds.read >= floor,
        }
    }

    /// Returns the lowest upper bounds on the revisions of the pending writes and reads. An open
    /// operation is pending if it is not in the mask `applied`. Writes of unknown outcome are
    /// ignored.
    fn pending_bounds(&self, applied: u128) -> PendingBounds {
        let lowest = |open: &[OpenCall]| {
            let mut lowest = u64::MAX;
            for (bit, call) in open {
                if applied & bit == 0 {
                    lowest = lowest.min(self.calls[*call].revision_max);
                }
            }
            lowest
        };
        PendingBounds { write: lowest(&self.writes), read: lowest(&self.reads) }
    }
}

/// The lowest upper bound on the Raft log index among the pending writes, and among the pending
/// reads. An operation is pending if it has started but has neither ended nor taken effect.
#[derive(Clone, Copy)]
struct PendingBounds {
    write: u64,
    read: u64,
}
