//! The newest log entries that produce events, kept so that clients can resume a stream where they
//! stopped.
//!
//! ```text
//!        gone │ floor < … entries … ≤ newest │ not applied yet
//!             └── a reader from here on misses nothing; one from before is told of the gap
//! ```
//!
//! Every master applies the same entries in the same order, so that a place in the log ([`Cursor`]:
//! an entry, and an event in it) means the same at each of them. A reader holds only its cursor: a
//! slow one costs nothing, and is told when entries were dropped before it read them.
//!
//! **Invariants.** A reader that resumes at a cursor gets every event after it once and in order,
//! or a [`Gap`]. What is held is bounded in entries and in bytes. Nothing is rendered before a
//! client reads it.

use saltern_store::AppliedEntry;
use saltern_store::command::Effect;
use saltern_wire::Value;
use std::collections::VecDeque;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

/// Entries that are held: some minutes of a busy cluster, days of an idle one.
const ENTRIES_MAX: usize = 16 * 1024;

/// Bytes that they may weigh, about. Most of them the apply path holds for a while anyway.
const BYTES_MAX: usize = 32 * 1024 * 1024;

/// What an effect weighs besides what is in it.
const EFFECT_BYTES: usize = 256;

/// Longest text of a cursor: two numbers and a dot.
const CURSOR_CHARS_MAX: usize = 20 + 1 + 10;

/// A place in the order of all events of the log: behind this event of this entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Cursor {
    /// The entry.
    pub revision: u64,
    /// The event in it, from 0 on.
    pub position: u32,
}

/// A text that is no cursor.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0:?} is no place in the events: give the id of an event, for example 4711.0, \
     or leave it out to begin now"
)]
pub struct CursorError(String);

impl Cursor {
    /// Behind everything of this entry.
    pub fn behind(revision: u64) -> Self {
        Self { revision, position: u32::MAX }
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}.{}", self.revision, self.position)
    }
}

impl FromStr for Cursor {
    type Err = CursorError;

    fn from_str(text: &str) -> Result<Self, CursorError> {
        let digits =
            |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
        let halves = text.split_once('.').filter(|(entry, event)| digits(entry) && digits(event));
        let parsed =
            halves.filter(|_| text.len() <= CURSOR_CHARS_MAX).and_then(|(entry, event)| {
                Some(Self { revision: entry.parse().ok()?, position: event.parse().ok()? })
            });
        parsed.ok_or_else(|| CursorError(text.chars().take(CURSOR_CHARS_MAX).collect()))
    }
}

/// What a reader asked for has gone. It may go on behind `floor`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Gap {
    /// The newest entry that is not held.
    pub floor: u64,
}

/// The newest entries.
#[derive(Debug)]
pub struct Ring {
    floor: u64,
    newest: u64,
    entries: VecDeque<(Arc<AppliedEntry>, usize)>,
    bytes: usize,
    entries_max: usize,
    bytes_max: usize,
}

impl Ring {
    /// Holds what comes behind the entry `floor`.
    pub fn new(floor: u64) -> Self {
        Self::bounded(floor, ENTRIES_MAX, BYTES_MAX)
    }

    fn bounded(floor: u64, entries_max: usize, bytes_max: usize) -> Self {
        Self { floor, newest: floor, entries: VecDeque::new(), bytes: 0, entries_max, bytes_max }
    }

    /// The newest entry that was pushed.
    pub fn newest(&self) -> u64 {
        self.newest
    }

    /// Takes in the next entry. One that is held already changes nothing.
    pub fn push(&mut self, entry: Arc<AppliedEntry>) {
        if entry.index <= self.newest {
            return;
        }

        self.newest = entry.index;
        if entry.effects.iter().any(|effect| matches!(effect, Effect::Replaced)) {
            self.reset(entry.index);
            return;
        }
        if !entry.effects.iter().any(is_told) {
            return;
        }

        let weight = entry.effects.iter().map(weigh).sum();
        self.bytes += weight;
        self.entries.push_back((entry, weight));

        while self.entries.len() > self.entries_max
            || (self.bytes > self.bytes_max && self.entries.len() > 1)
        {
            let Some((gone, weight)) = self.entries.pop_front() else { return };
            self.floor = gone.index;
            self.bytes -= weight;
        }
    }

    /// Entries up to `floor` were missed: what is held does not follow on each other any more.
    pub fn reset(&mut self, floor: u64) {
        self.entries.clear();
        self.bytes = 0;
        (self.floor, self.newest) = (floor, floor.max(self.newest));
    }

    /// Up to `limit` entries in which events behind `cursor` may be, oldest first.
    pub fn after(&self, cursor: Cursor, limit: usize) -> Result<Vec<Arc<AppliedEntry>>, Gap> {
        if cursor < Cursor::behind(self.floor) {
            return Err(Gap { floor: self.floor });
        }

        let first = match cursor.position {
            u32::MAX => cursor.revision.saturating_add(1),
            _ => cursor.revision,
        };

        let start = self.entries.partition_point(|(entry, _)| entry.index < first);
        Ok(self
            .entries
            .iter()
            .skip(start)
            .take(limit)
            .map(|(entry, _)| Arc::clone(entry))
            .collect())
    }
}

/// Whether an effect may be told as an event.
fn is_told(effect: &Effect) -> bool {
    match effect {
        Effect::JobAccepted { .. } | Effect::Settled { .. } => false,
        Effect::Key { .. }
        | Effect::JobOpened { .. }
        | Effect::Returned { .. }
        | Effect::Released { .. }
        | Effect::JobStands { .. }
        | Effect::JobDone { .. }
        | Effect::Facts { .. }
        | Effect::Mine { .. }
        | Effect::MasterList { .. }
        | Effect::Files { .. }
        | Effect::Settings { .. }
        | Effect::Replaced => true,
    }
}

/// About how much memory an effect takes.
fn weigh(effect: &Effect) -> usize {
    let more = match effect {
        Effect::JobOpened { job, .. } => job.len(),
        Effect::Returned { record } => weigh_value(&record.outcome.value),
        Effect::JobAccepted { accepted } => accepted.len() * 24,
        Effect::MasterList { master_list } => master_list.len(),
        Effect::Released { ordinals, .. } => ordinals.serialized_size(),
        Effect::Mine { functions, .. } => functions.iter().map(String::len).sum(),
        Effect::Key { .. }
        | Effect::Settled { .. }
        | Effect::JobStands { .. }
        | Effect::JobDone { .. }
        | Effect::Facts { .. }
        | Effect::Files { .. }
        | Effect::Settings { .. }
        | Effect::Replaced => 0,
    };
    EFFECT_BYTES + more
}

/// Values are as deep as their parser let them be.
fn weigh_value(value: &Value) -> usize {
    match value {
        Value::String(text) => text.len() + 32,
        Value::Array(values) => values.iter().map(weigh_value).sum::<usize>() + 32,
        Value::Object(fields) => {
            fields.iter().map(|(name, value)| name.len() + weigh_value(value) + 32).sum()
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => 32,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_store::command::Reply;
    use saltern_wire::{LogIndex, LogicalTime, MinionId};

    /// An entry with so many events; none is an entry that tells nothing.
    fn entry(index: u64, events: u32) -> Arc<AppliedEntry> {
        let effect = |_| Effect::Facts { minion: MinionId::new("web-1").expect("an id") };
        let revision = LogIndex(index);
        let time = LogicalTime::from_unix_micros(index);
        Arc::new(AppliedEntry {
            index,
            revision,
            time,
            applied: Ok(Reply::Done),
            effects: (0..events).map(effect).collect(),
        })
    }

    /// A fixed sequence of numbers that looks like none.
    fn dice(seed: u64) -> impl FnMut(u64) -> u64 {
        let mut state = seed;
        move |below| {
            state = state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            (state >> 33) % below
        }
    }

    /// Reads `ring` to its end; what is read goes behind `seen`.
    fn read(ring: &Ring, cursor: &mut Cursor, seen: &mut Vec<Cursor>) -> Result<(), Gap> {
        loop {
            let page = ring.after(*cursor, 3)?;
            if page.is_empty() {
                return Ok(());
            }

            for entry in page {
                for position in 0..u32::try_from(entry.effects.len()).expect("few") {
                    let at = Cursor { revision: entry.index, position };
                    if at > *cursor {
                        seen.push(at);
                    }
                }
                *cursor = Cursor::behind(entry.index);
            }
        }
    }

    #[test]
    fn a_reader_that_goes_from_master_to_master_sees_every_event_once_and_in_order_or_hears_of_a_gap()
     {
        let mut gaps = 0;
        let mut whole = 0;
        for seed in 0..300 {
            let mut dice = dice(seed);
            let mut rings: Vec<Ring> = (0..3).map(|_| Ring::bounded(0, 12, usize::MAX)).collect();
            let mut log: Vec<Arc<AppliedEntry>> = Vec::new();
            let mut applied = [0_usize; 3];
            let mut at = 0;

            let mut cursor = Cursor::behind(0);
            let mut seen = Vec::new();
            let mut from = cursor;
            for _ in 0..120 {
                match dice(8) {
                    0..=2 => {
                        log.push(entry(log.len() as u64 + 1, u32::try_from(dice(4)).expect("few")))
                    }
                    3 | 4 => {
                        let master = dice(3) as usize;
                        while applied[master] < log.len() && dice(4) > 0 {
                            rings[master].push(Arc::clone(&log[applied[master]]));
                            // An effect that is told twice is told once.
                            rings[master].push(Arc::clone(&log[applied[master]]));
                            applied[master] += 1;
                        }
                    }
                    5 if dice(6) == 0 => {
                        let master = dice(3) as usize;
                        rings[master] = Ring::bounded(applied[master] as u64, 12, usize::MAX);
                    }
                    6 => at = dice(3) as usize,
                    _ if applied[at] as u64 >= cursor.revision => {
                        // The last event seen is somewhere in an entry, if the reader was cut off
                        // there.
                        if let Some(last) = seen.last().copied().filter(|_| dice(2) == 0) {
                            cursor = last;
                        }

                        if let Err(Gap { floor }) = read(&rings[at], &mut cursor, &mut seen) {
                            gaps += 1;
                            assert!(cursor < Cursor::behind(floor), "a gap that is none");
                            cursor = Cursor::behind(floor);
                            (from, seen) = (cursor, Vec::new());
                        }
                    }
                    _ => {}
                }
            }

            let all = log.iter().flat_map(|entry| {
                let events = u32::try_from(entry.effects.len()).expect("few");
                (0..events).map(|position| Cursor { revision: entry.index, position })
            });
            let expect: Vec<Cursor> = all.filter(|at| *at > from).take(seen.len()).collect();
            assert_eq!(seen, expect, "seed {seed}");
            whole += seen.len();
        }

        assert!(gaps > 20 && whole > 2000, "{gaps} gaps, {whole} events: nothing was tried");
    }

    #[test]
    fn what_is_held_is_bounded_and_a_snapshot_is_a_gap() {
        let mut ring = Ring::bounded(0, usize::MAX, 10 * EFFECT_BYTES);
        (1..=100).for_each(|index| ring.push(entry(index, 1)));
        assert_eq!(ring.after(Cursor::behind(90), 99).map(|page| page.len()), Ok(10));
        assert_eq!(
            ring.after(Cursor { revision: 90, position: 0 }, 99).map(|page| page.len()),
            Err(Gap { floor: 90 })
        );
        assert_eq!(
            ring.after(Cursor::behind(500), 99).map(|page| page.len()),
            Ok(0),
            "not applied here yet"
        );

        ring.push(entry(101, 0));
        assert_eq!((ring.newest(), ring.floor), (101, 90));
        let mut replaced = AppliedEntry::clone(&entry(200, 0));
        replaced.effects = vec![Effect::Replaced];
        ring.push(Arc::new(replaced));
        assert_eq!(
            ring.after(Cursor::behind(101), 99).map(|page| page.len()),
            Err(Gap { floor: 200 })
        );
        assert_eq!(ring.after(Cursor::behind(200), 99).map(|page| page.len()), Ok(0));
    }

    #[test]
    fn a_cursor_is_two_numbers() {
        for good in [
            Cursor { revision: 0, position: 0 },
            Cursor::behind(u64::MAX),
            Cursor { revision: 4711, position: 2 },
        ] {
            assert_eq!(good.to_string().parse(), Ok(good));
        }

        for wrong in [
            "",
            "5",
            ".",
            "5.",
            ".5",
            "+5.0",
            "-1.0",
            "5.0 ",
            "1.2.3",
            "18446744073709551616.0",
            "1.4294967296",
            "x.y",
        ] {
            let error = wrong.parse::<Cursor>().expect_err(wrong).to_string();
            assert!(error.contains("4711.0"), "{error}");
        }
    }
}
