//! Whether the reads and writes of one register fit one order: a just-in-time linearizability
//! checker that knows revisions.
//!
//! Time runs from call to return. Between two returns nothing is decided; when an operation returns
//! it must have taken effect, so each configuration (which of the open operations have taken
//! effect, and the value that came of it) is carried on by every order of open writes that brings
//! it in just then (Lowe's just-in-time linearization). Reads change nothing, so one that fits is
//! brought in at once. A write whose outcome is unknown stays open for ever.
//!
//! It is brought in only where a read needs it, because it may as well come later; and of two
//! configurations that differ in such a write only, the one that has it still to come is kept.
//!
//! Revisions shorten the search: an operation's entry stands above everything that was acknowledged
//! before it began and not above the revision of its own answer. Where these bounds order two
//! operations, no other order is tried. Without revisions (`above` 0, `upto` the largest number)
//! the verdict is that of plain linearizability.
//!
//! **It refuses** to guess: with more configurations than [`CONFIGURATIONS_MAX`] the answer is
//! [`Judged::unknown`].

use std::collections::BTreeSet;

/// Configurations at one moment. A dozen clients on one register make hundreds; far above that the
/// search takes too long.
pub const CONFIGURATIONS_MAX: usize = 20_000;

/// Operations that are open at one time: one bit each.
pub const OPEN_MAX: usize = 128;

/// What an operation does to the register.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Action<V> {
    /// Sets it.
    Write(V),
    /// Found one of these. Most reads found one value; some tell only what it was not.
    Read(Vec<V>),
}

/// One operation on the register.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Call<V> {
    /// What it does.
    pub action: Action<V>,
    /// When it began.
    pub begun_ns: u64,
    /// When it ended; nothing for a write whose outcome is unknown.
    pub ended_ns: Option<u64>,
    /// Its entry, or the state that it read, is at least this: for a write, above it.
    pub above: u64,
    /// Its entry, or the state that it read, is not above this.
    pub upto: u64,
}

/// An operation that fits no order with what ended before it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Misfit<V> {
    /// Its place in the calls.
    pub call: usize,
    /// The values that the register may have had when it ended.
    pub may_be: BTreeSet<V>,
}

/// The judgement over one register.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Judged<V> {
    /// Reads that fit nowhere, each judged as if the earlier ones had not been.
    pub misfits: Vec<Misfit<V>>,
    /// Why the search was given up, if it was.
    pub unknown: Option<String>,
}

/// One way in which everything up to now may have happened: the open operations that have taken
/// effect, as bits, and the value.
type Configuration<V> = (u128, V);

/// An open operation: its bit, and its place in the calls.
type Open = (u128, usize);

struct Search<'a, V> {
    calls: &'a [Call<V>],
    /// Bits that are free.
    free: u128,
    reads: Vec<Open>,
    /// Writes with an end.
    writes: Vec<Open>,
    /// Writes without one.
    unheard: Vec<Open>,
    configurations: BTreeSet<Configuration<V>>,
}

/// Judges the calls of one register that begins with `initial`.
pub fn judge<V: Clone + Ord>(calls: &[Call<V>], initial: V) -> Judged<V> {
    let mut search = Search {
        calls,
        free: u128::MAX,
        reads: Vec::new(),
        writes: Vec::new(),
        unheard: Vec::new(),
        configurations: BTreeSet::from([(0, initial)]),
    };

    let mut judged = Judged { misfits: Vec::new(), unknown: None };
    for (_, returns, call) in moments(calls) {
        let outcome = if returns { search.end(call) } else { search.begin(call).map(|()| None) };
        match outcome {
            Ok(Some(may_be)) => judged.misfits.push(Misfit { call, may_be }),
            Ok(None) => {}
            Err(cause) => {
                judged.unknown = Some(cause);
                return judged;
            }
        }
    }

    judged
}

/// Begins and ends in the order of time. Where both fall on one moment the begin comes first: their
/// order is unknown, so the two overlap.
fn moments<V>(calls: &[Call<V>]) -> Vec<(u64, bool, usize)> {
    let mut moments = Vec::with_capacity(2 * calls.len());
    for (number, call) in calls.iter().enumerate() {
        // A read without an end says nothing.
        if call.ended_ns.is_none() && matches!(call.action, Action::Read(_)) {
            continue;
        }
        moments.push((call.begun_ns, false, number));
        moments.extend(call.ended_ns.map(|end| (end.max(call.begun_ns), true, number)));
    }

    moments.sort_unstable();
    moments
}

impl<V: Clone + Ord> Search<'_, V> {
    fn begin(&mut self, call: usize) -> Result<(), String> {
        let bit = self.free & self.free.wrapping_neg();
        if bit == 0 {
            return Err(format!("{OPEN_MAX} operations were open at one time"));
        }

        self.free &= !bit;
        let open = match (&self.calls[call].action, self.calls[call].ended_ns) {
            (Action::Read(_), _) => &mut self.reads,
            (Action::Write(_), Some(_)) => &mut self.writes,
            (Action::Write(_), None) => &mut self.unheard,
        };
        open.push((bit, call));
        Ok(())
    }

    /// Brings `call` in everywhere. Gives the values that the register may have had, if it fits
    /// nowhere. A write fits whatever was there; if a bad read beside it keeps it out by its
    /// revision, that read is what is found.
    fn end(&mut self, call: usize) -> Result<Option<BTreeSet<V>>, String> {
        let is_write = matches!(self.calls[call].action, Action::Write(_));
        let open = if is_write { &self.writes } else { &self.reads };
        let Some(place) = open.iter().position(|(_, open)| *open == call) else { return Ok(None) };
        let bit = open[place].0;
        let mut next = self.carried_on(call, bit, true)?;
        if next.is_empty() && is_write {
            next = self.carried_on(call, bit, false)?;
        }

        let open = if is_write { &mut self.writes } else { &mut self.reads };
        open.swap_remove(place);
        self.free |= bit;
        if next.is_empty() {
            // The next call is judged as if this one had not been.
            return Ok(Some(self.configurations.iter().map(|(_, value)| value.clone()).collect()));
        }

        self.configurations = self.without_the_worse(next);
        Ok(None)
    }

    /// Leaves out every configuration that has used up a write without an end, where another one
    /// has the same without it.
    fn without_the_worse(&self, all: BTreeSet<Configuration<V>>) -> BTreeSet<Configuration<V>> {
        let used = |done: u128| {
            self.unheard.iter().map(|(bit, _)| *bit).filter(move |bit| done & bit != 0)
        };
        let is_worse = |(done, value): &Configuration<V>| {
            used(*done).any(|bit| all.contains(&(done & !bit, value.clone())))
        };
        let worse: Vec<Configuration<V>> =
            all.iter().filter(|one| is_worse(one)).cloned().collect();
        let mut left = all;
        for one in &worse {
            left.remove(one);
        }
        left
    }

    /// Every configuration in which `call` has just come in, its bit given back.
    fn carried_on(
        &self,
        call: usize,
        bit: u128,
        bounded: bool,
    ) -> Result<BTreeSet<Configuration<V>>, String> {
        let mut seen = BTreeSet::new();
        let mut next = BTreeSet::new();
        let mut left: Vec<Configuration<V>> = self.configurations.iter().cloned().collect();
        let useful = self.useful();
        while let Some((done, value)) = left.pop() {
            let done = self.with_reads(done, &value);
            if done & bit != 0 {
                next.insert((done & !bit, value));
            } else if seen.insert((done, value)) {
                self.step(done, bounded, &useful, &mut left);
            }

            if seen.len() + next.len() > CONFIGURATIONS_MAX {
                return Err(format!(
                    "more than {CONFIGURATIONS_MAX} orders are possible beside call {call}"
                ));
            }
        }

        Ok(next)
    }

    /// Writes without an end that wrote what an open read found. No other one has to come now.
    fn useful(&self) -> Vec<Open> {
        let is_found = |value: &V| {
            let found = |call: usize| matches!(&self.calls[call].action, Action::Read(found) if found.contains(value));
            self.reads.iter().any(|(_, call)| found(*call))
        };
        let is_useful = |call: usize| matches!(&self.calls[call].action, Action::Write(value) if is_found(value));
        self.unheard.iter().copied().filter(|(_, call)| is_useful(*call)).collect()
    }

    /// Brings in every open read that found `value`: one may have waited for another.
    fn with_reads(&self, mut done: u128, value: &V) -> u128 {
        loop {
            let before = done;

            // Most have none: the bounds are taken when there is one.
            let mut earliest = None;
            for (bit, call) in &self.reads {
                if before & bit == 0
                    && let Action::Read(found) = &self.calls[*call].action
                    && found.contains(value)
                    && self.may_come(*earliest.get_or_insert_with(|| self.earliest(before)), *call)
                {
                    done |= bit;
                }
            }

            if done == before {
                return done;
            }
        }
    }

    /// Brings in one open write, each in turn; one without an end only where it lets a read in.
    fn step(&self, done: u128, bounded: bool, useful: &[Open], left: &mut Vec<Configuration<V>>) {
        let earliest = self.earliest(done);
        for (place, (bit, call)) in self.writes.iter().chain(useful).enumerate() {
            let Action::Write(value) = &self.calls[*call].action else { continue };
            let next = done | bit;
            if next == done || (bounded && !self.may_come(earliest, *call)) {
                continue;
            }
            if place < self.writes.len() || self.with_reads(next, value) != next {
                left.push((next, value.clone()));
            }
        }
    }

    /// What `call` must wait for by its revision: anything that waits and stands at or below what
    /// `call` stands above. Two reads of one revision have no order.
    fn may_come(&self, earliest: Earliest, call: usize) -> bool {
        let above = self.calls[call].above;
        match self.calls[call].action {
            Action::Write(_) => earliest.write > above && earliest.read > above,
            Action::Read(_) => earliest.write > above && earliest.read >= above,
        }
    }

    /// The bounds of everything that waits and has an end.
    fn earliest(&self, done: u128) -> Earliest {
        let lowest = |open: &[Open]| {
            let mut lowest = u64::MAX;
            for (bit, call) in open {
                if done & bit == 0 {
                    lowest = lowest.min(self.calls[*call].upto);
                }
            }
            lowest
        };
        Earliest { write: lowest(&self.writes), read: lowest(&self.reads) }
    }
}

/// The lowest revision that a write, and a read, that waits must not be above.
#[derive(Clone, Copy)]
struct Earliest {
    write: u64,
    read: u64,
}
