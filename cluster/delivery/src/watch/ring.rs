//! A ring buffer of the newest log entries that produce events. It lets clients resume an event
//! stream where they stopped.
//!
//! The buffer covers the log after the index `floor`, up to the index `newest`. A reader that
//! resumes at `floor` or later misses nothing. A reader from before `floor` gets a [`Gap`].
//!
//! Every master applies the same entries in the same order, so a [`Cursor`] (an entry and an event
//! in it) means the same at each master. A reader holds only its cursor, so a slow reader costs no
//! memory.
//!
//! **Invariants.** A reader that resumes at a cursor gets every later event once and in order, or a
//! [`Gap`]. The buffer is bounded in entries and in bytes. Events are rendered only when a client
//! reads them.

use saltern_store::AppliedEntry;
use saltern_store::command::Effect;
use saltern_wire::Value;
pub use saltern_wire::event::Cursor;
use std::collections::VecDeque;
use std::sync::Arc;

/// The maximum number of buffered log entries. This covers some minutes in a busy cluster, and days
/// in an idle one.
const ENTRIES_MAX: usize = 16 * 1024;

/// The maximum estimated size of the buffered log entries, in bytes. The code that applies entries
/// holds most of this memory for a while anyway.
const BYTES_MAX: usize = 32 * 1024 * 1024;

/// The estimated size in bytes of one effect (a change that a log entry made), without its
/// variable-length content.
const EFFECT_BYTES: usize = 256;

/// The error for a read of entries that are no longer buffered. The reader may resume after
/// `floor`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Gap {
    /// The index of the newest entry that is no longer buffered.
    pub floor: u64,
}

/// A bounded buffer of the newest log entries that produce events.
#[derive(Debug)]
pub struct Ring {
    /// The log index after which the buffer is complete.
    floor: u64,
    newest: u64,
    /// The entries in log order, each with its estimated size in bytes.
    entries: VecDeque<(Arc<AppliedEntry>, usize)>,
    bytes: usize,
    entries_max: usize,
    bytes_max: usize,
}

impl Ring {
    /// Creates an empty buffer for the entries after the log index `floor`.
    pub fn new(floor: u64) -> Self {
        Self::bounded(floor, ENTRIES_MAX, BYTES_MAX)
    }

    fn bounded(floor: u64, entries_max: usize, bytes_max: usize) -> Self {
        Self { floor, newest: floor, entries: VecDeque::new(), bytes: 0, entries_max, bytes_max }
    }

    /// Returns the index of the newest entry that was pushed.
    pub fn newest(&self) -> u64 {
        self.newest
    }

    /// Appends the next log entry, and evicts the oldest entries if the buffer is full.
    ///
    /// An entry that was already pushed or produces no events is not stored. An entry that installs
    /// a snapshot empties the buffer.
    pub fn push(&mut self, entry: Arc<AppliedEntry>) {
        if entry.index <= self.newest {
            return;
        }

        self.newest = entry.index;
        if entry.effects.iter().any(|effect| matches!(effect, Effect::SnapshotInstalled)) {
            self.reset(entry.index);
            return;
        }
        if !entry.effects.iter().any(produces_event) {
            return;
        }

        let size = entry.effects.iter().map(estimate_size).sum();
        self.bytes += size;
        self.entries.push_back((entry, size));

        while self.entries.len() > self.entries_max
            || (self.bytes > self.bytes_max && self.entries.len() > 1)
        {
            let Some((evicted, size)) = self.entries.pop_front() else { return };
            self.floor = evicted.index;
            self.bytes -= size;
        }
    }

    /// Empties the buffer and restarts it after the log index `floor`. This is needed when entries
    /// up to `floor` were missed.
    pub fn reset(&mut self, floor: u64) {
        self.entries.clear();
        self.bytes = 0;
        self.floor = floor;
        self.newest = floor.max(self.newest);
    }

    /// Returns up to `limit` entries that may contain events after `cursor`, oldest first.
    ///
    /// Fails with [`Gap`] if such entries have already been evicted.
    pub fn after(&self, cursor: Cursor, limit: usize) -> Result<Vec<Arc<AppliedEntry>>, Gap> {
        if cursor < Cursor::after_entry(self.floor) {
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

/// Returns whether `effect` can produce an event.
fn produces_event(effect: &Effect) -> bool {
    match effect {
        Effect::JobAccepted { .. } | Effect::Settled { .. } => false,
        Effect::Key { .. }
        | Effect::JobOpened { .. }
        | Effect::Returned { .. }
        | Effect::Released { .. }
        | Effect::JobStatusChanged { .. }
        | Effect::JobDone { .. }
        | Effect::Facts { .. }
        | Effect::Mine { .. }
        | Effect::MasterList { .. }
        | Effect::Files { .. }
        | Effect::Freeze { .. }
        | Effect::Settings { .. }
        | Effect::SnapshotInstalled => true,
    }
}

/// Estimates the memory that `effect` uses, in bytes.
fn estimate_size(effect: &Effect) -> usize {
    let content_bytes = match effect {
        Effect::JobOpened { job, .. } => job.len(),
        Effect::Returned { record } => estimate_value_size(&record.outcome.value),
        Effect::JobAccepted { accepted } => accepted.len() * 24,
        Effect::MasterList { master_list } => master_list.len(),
        Effect::Released { ordinals, .. } => ordinals.serialized_size(),
        Effect::Freeze { freeze, minions, .. } => freeze.reason.len() + minions.serialized_size(),
        Effect::Mine { functions, .. } => functions.iter().map(String::len).sum(),
        Effect::Key { .. }
        | Effect::Settled { .. }
        | Effect::JobStatusChanged { .. }
        | Effect::JobDone { .. }
        | Effect::Facts { .. }
        | Effect::Files { .. }
        | Effect::Settings { .. }
        | Effect::SnapshotInstalled => 0,
    };
    EFFECT_BYTES + content_bytes
}

/// Estimates the memory that `value` uses, in bytes. The recursion is bounded, because the parser
/// limits the depth of values.
fn estimate_value_size(value: &Value) -> usize {
    match value {
        Value::String(text) => text.len() + 32,
        Value::Array(values) => values.iter().map(estimate_value_size).sum::<usize>() + 32,
        Value::Object(fields) => {
            fields.iter().map(|(name, value)| name.len() + estimate_value_size(value) + 32).sum()
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => 32,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_store::command::Reply;
    use saltern_wire::{LogIndex, LogicalTime, MinionId};

    /// Builds a log entry that produces the given number of events.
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

    /// Returns a deterministic pseudo-random generator that yields numbers below its argument.
    fn seeded_random(seed: u64) -> impl FnMut(u64) -> u64 {
        let mut state = seed;
        move |below| {
            state = state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            (state >> 33) % below
        }
    }

    /// Reads `ring` from `cursor` to its end, advances `cursor`, and appends the position of each
    /// event to `seen`.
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
                *cursor = Cursor::after_entry(entry.index);
            }
        }
    }

    /// Runs random schedules against `Ring`, a master's bounded buffer of recently applied log
    /// entries.
    ///
    /// A reader follows the events with a cursor (a log index and a position in that entry) and
    /// switches between masters. It must see each event once and in order, unless the ring reports
    /// a gap because it no longer holds the next entries.
    #[test]
    fn a_reader_that_switches_masters_sees_each_event_once_in_order_or_a_gap() {
        let mut gaps = 0;
        let mut events_checked = 0;
        for seed in 0..300 {
            // Three masters apply the same log at different speeds. Each ring starts after index 0
            // and holds 12 entries, with no limit on bytes.
            let mut random_below = seeded_random(seed);
            let mut rings: Vec<Ring> = (0..3).map(|_| Ring::bounded(0, 12, usize::MAX)).collect();
            let mut log: Vec<Arc<AppliedEntry>> = Vec::new();
            let mut applied = [0_usize; 3];

            // The reader has seen the events in `seen` since its last gap, which ended at
            // `last_gap_end`.
            let mut reader_master = 0;
            let mut cursor = Cursor::after_entry(0);
            let mut seen = Vec::new();
            let mut last_gap_end = cursor;

            for _ in 0..120 {
                match random_below(8) {
                    // The log grows by one entry.
                    0..=2 => {
                        let events = u32::try_from(random_below(4)).expect("few");
                        log.push(entry(log.len() as u64 + 1, events));
                    }
                    // A master applies some entries.
                    3 | 4 => {
                        let master = random_below(3) as usize;
                        while applied[master] < log.len() && random_below(4) > 0 {
                            rings[master].push(Arc::clone(&log[applied[master]]));
                            // Pushing an entry twice must not duplicate its events.
                            rings[master].push(Arc::clone(&log[applied[master]]));
                            applied[master] += 1;
                        }
                    }
                    // A master restarts and loses its buffer.
                    5 if random_below(6) == 0 => {
                        let master = random_below(3) as usize;
                        rings[master] = Ring::bounded(applied[master] as u64, 12, usize::MAX);
                    }
                    // The reader switches to another master.
                    6 => reader_master = random_below(3) as usize,
                    // The reader reads, if its master has caught up with the cursor.
                    _ if applied[reader_master] as u64 >= cursor.revision => {
                        // Sometimes resume at the last event seen, as after a broken connection.
                        if let Some(last) = seen.last().copied()
                            && random_below(2) == 0
                        {
                            cursor = last;
                        }

                        let ring = &rings[reader_master];
                        if let Err(Gap { floor }) = read(ring, &mut cursor, &mut seen) {
                            gaps += 1;
                            assert!(
                                cursor < Cursor::after_entry(floor),
                                "a false gap was reported"
                            );
                            cursor = Cursor::after_entry(floor);
                            last_gap_end = cursor;
                            seen = Vec::new();
                        }
                    }
                    _ => {}
                }
            }

            // The events seen must be exactly the log's next events after the last gap.
            let all = log.iter().flat_map(|entry| {
                let events = u32::try_from(entry.effects.len()).expect("few");
                (0..events).map(|position| Cursor { revision: entry.index, position })
            });
            let expected: Vec<Cursor> =
                all.filter(|at| *at > last_gap_end).take(seen.len()).collect();
            assert_eq!(seen, expected, "seed {seed}");
            events_checked += seen.len();
        }

        assert!(
            gaps > 20 && events_checked > 2000,
            "{gaps} gaps, {events_checked} events: the test covered too little"
        );
    }

    #[test]
    fn the_buffer_is_bounded_and_a_snapshot_causes_a_gap() {
        let mut ring = Ring::bounded(0, usize::MAX, 10 * EFFECT_BYTES);
        (1..=100).for_each(|index| ring.push(entry(index, 1)));
        assert_eq!(ring.after(Cursor::after_entry(90), 99).map(|page| page.len()), Ok(10));
        assert_eq!(
            ring.after(Cursor { revision: 90, position: 0 }, 99).map(|page| page.len()),
            Err(Gap { floor: 90 })
        );
        assert_eq!(
            ring.after(Cursor::after_entry(500), 99).map(|page| page.len()),
            Ok(0),
            "not applied here yet"
        );

        // An entry without events evicts nothing.
        ring.push(entry(101, 0));
        assert_eq!((ring.newest(), ring.floor), (101, 90));

        // A snapshot empties the buffer.
        let mut replaced = AppliedEntry::clone(&entry(200, 0));
        replaced.effects = vec![Effect::SnapshotInstalled];
        ring.push(Arc::new(replaced));
        assert_eq!(
            ring.after(Cursor::after_entry(101), 99).map(|page| page.len()),
            Err(Gap { floor: 200 })
        );
        assert_eq!(ring.after(Cursor::after_entry(200), 99).map(|page| page.len()), Ok(0));
    }

    #[test]
    fn a_cursor_is_two_numbers() {
        for good in [
            Cursor { revision: 0, position: 0 },
            Cursor::after_entry(u64::MAX),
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
