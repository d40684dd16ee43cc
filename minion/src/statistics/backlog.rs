//! Decides which rows of statistics the minion sends, and how long it keeps them.
//!
//! A master acknowledges a row before it has synced it or passed it on. The minion therefore keeps
//! each row for ten minutes after its first acknowledgement, and sends those rows again whenever a
//! session has ended. Masters ignore a row that they already have.
//!
//! A row that has waited for half a minute moves from memory into the spool. From then on, the
//! same rules apply to its segment as a whole.

use super::columns::PackedSchema;
use super::spool::Spool;
use saltern_wire::io::{Clock, Disk};
use saltern_wire::limits::STATISTICS_ROWS_PER_REPORT_MAX;
use saltern_wire::statistics::{Row, Schema, SchemaId};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// The time for which an acknowledged row is kept, in case its master loses it.
const RESEND_PERIOD: Duration = Duration::from_secs(10 * 60);

/// The time for which a row may wait in memory before it is written to the spool. A change of
/// master takes less, so it causes no write.
const SPOOL_DELAY: Duration = Duration::from_secs(30);

/// The maximum number of rows in memory. It is reached only if the spool cannot be written.
const MEMORY_ROWS_MAX: usize = 720;

/// The readings of both clocks at one moment.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Moment {
    pub(crate) monotonic: Duration,
    /// The wall clock time in Unix milliseconds.
    pub(crate) wall_ms: u64,
}

/// The rows that the minion still has to send, or may have to send again.
pub(crate) struct Backlog {
    /// The rows in memory, by a number that gives their order.
    rows: BTreeMap<u64, HeldRow>,
    next_number: u64,
    spool: Spool,
    /// The progress of the segments that have been acknowledged, by number. All others wait.
    segments: BTreeMap<u64, Progress>,
    in_flight: Option<InFlight>,
    /// The schema that the master of the current session is known to have, if any.
    known_schema: Option<SchemaId>,
    /// Whether the last write to the spool failed, which has then been logged.
    is_spool_failing: bool,
}

/// The rows for one report, which all have the same schema.
pub(crate) struct Batch {
    /// The schema of the rows, or `None` if the master has it already.
    pub(crate) schema: Option<Schema>,
    pub(crate) rows: Vec<Row>,
}

/// A row in memory.
struct HeldRow {
    row: Row,
    schema: PackedSchema,
    progress: Progress,
}

/// The progress of the delivery of a row or a segment, in monotonic time.
#[derive(Clone, Copy, Default)]
struct Progress {
    /// The time since which it has to be sent. `None` if the current master has acknowledged it.
    waiting_since: Option<Duration>,
    /// The time at which any master first acknowledged it.
    first_acknowledged: Option<Duration>,
}

/// The batch that awaits the master's response.
struct InFlight {
    schema: SchemaId,
    contents: Contents,
}

/// The origin of a batch's rows.
enum Contents {
    /// The rows in memory that have these numbers.
    Rows(Vec<u64>),
    /// The segment that has this number.
    Segment(u64),
}

impl Moment {
    /// Reads both clocks.
    pub(crate) fn of(clock: &dyn Clock) -> Self {
        Self { monotonic: clock.monotonic(), wall_ms: clock.wall_unix_micros() / 1000 }
    }
}

impl Progress {
    fn is_waiting(&self) -> bool {
        self.waiting_since.is_some()
    }

    fn handle_acknowledged(&mut self, now: Duration) {
        self.waiting_since = None;
        self.first_acknowledged.get_or_insert(now);
    }

    /// Returns whether the row or the segment will never have to be sent again.
    fn is_finished(&self, now: Duration) -> bool {
        !self.is_waiting() && self.first_acknowledged.is_some_and(|at| now >= at + RESEND_PERIOD)
    }
}

impl Backlog {
    /// Opens the backlog whose spool is in `dir`. The rows that an earlier agent left there wait to
    /// be sent.
    pub(crate) fn open(disk: Arc<dyn Disk>, dir: PathBuf) -> Self {
        Self {
            rows: BTreeMap::new(),
            next_number: 0,
            spool: Spool::open(disk, dir),
            segments: BTreeMap::new(),
            in_flight: None,
            known_schema: None,
            is_spool_failing: false,
        }
    }

    /// Adds a new row. Also writes the rows that have waited too long to the spool, and drops those
    /// that are no longer needed. May block for a sync.
    pub(crate) fn push(&mut self, row: Row, schema: PackedSchema, now: Moment) {
        let progress = Progress { waiting_since: Some(now.monotonic), first_acknowledged: None };
        self.rows.insert(self.next_number, HeldRow { row, schema, progress });
        self.next_number += 1;

        self.prune(now);
        if let Some(cutoff) = now.monotonic.checked_sub(SPOOL_DELAY) {
            self.write_waiting_rows(cutoff);
        }
        while self.rows.len() > MEMORY_ROWS_MAX {
            self.rows.pop_first();
        }
    }

    /// Returns the oldest rows that wait, and marks them as in flight. Returns `None` if no row
    /// waits, or if a batch is already in flight.
    pub(crate) fn next_batch(&mut self) -> Option<Batch> {
        if self.in_flight.is_some() {
            return None;
        }
        self.next_segment().or_else(|| self.next_rows())
    }

    /// Records that the master has stored the batch in flight.
    pub(crate) fn handle_acknowledged(&mut self, now: Duration) {
        let Some(InFlight { schema, contents }) = self.in_flight.take() else { return };
        self.known_schema = Some(schema);
        match contents {
            Contents::Segment(number) => {
                self.segments.entry(number).or_default().handle_acknowledged(now);
            }
            Contents::Rows(numbers) => {
                for number in numbers {
                    if let Some(held) = self.rows.get_mut(&number) {
                        held.progress.handle_acknowledged(now);
                    }
                }
            }
        }
    }

    /// Records that the master has not taken the batch in flight, which therefore waits again.
    pub(crate) fn handle_failed(&mut self) {
        self.in_flight = None;
    }

    /// Records that the master lacks the schema of the batch in flight. Returns whether the batch
    /// was sent without its schema, so that sending it again will help.
    pub(crate) fn handle_unknown_schema(&mut self) -> bool {
        let known_schema = self.known_schema.take();
        self.in_flight.take().is_some_and(|batch| known_schema == Some(batch.schema))
    }

    /// Drops the batch in flight, because the master has rejected it for good.
    pub(crate) fn handle_rejected(&mut self) {
        match self.in_flight.take().map(|batch| batch.contents) {
            Some(Contents::Segment(number)) => self.remove_segment(number),
            Some(Contents::Rows(numbers)) => self.rows.retain(|key, _| !numbers.contains(key)),
            None => {}
        }
    }

    /// Makes all rows that are still kept wait again, because their master may have lost them.
    pub(crate) fn handle_session_over(&mut self, now: Duration) {
        self.in_flight = None;
        self.known_schema = None;

        let rows = self.rows.values_mut().map(|held| &mut held.progress);
        for progress in rows.chain(self.segments.values_mut()) {
            progress.waiting_since.get_or_insert(now);
        }
    }

    /// Writes all rows that wait to the spool, where the next agent finds them.
    pub(crate) fn handle_stop(&mut self) {
        self.in_flight = None;
        self.write_waiting_rows(Duration::MAX);
    }

    /// Returns the oldest segment that waits as a batch. Deletes damaged segments on the way.
    fn next_segment(&mut self) -> Option<Batch> {
        loop {
            let is_waiting = |number: &u64| self.is_segment_waiting(*number);
            let number = self.spool.numbers().find(is_waiting)?;
            let Some((schema, rows)) = self.spool.read(number) else {
                tracing::warn!(
                    "a file of statistics that waited for a master is damaged, so the host's \
                     graphs will have a gap; check the disk of the data directory"
                );
                self.remove_segment(number);
                continue;
            };

            let id = schema.id();
            self.in_flight = Some(InFlight { schema: id, contents: Contents::Segment(number) });
            return Some(Batch { schema: (self.known_schema != Some(id)).then_some(schema), rows });
        }
    }

    /// Returns the oldest rows in memory that wait as a batch.
    fn next_rows(&mut self) -> Option<Batch> {
        let waiting = self.rows.iter().filter(|(_, held)| held.progress.is_waiting());
        let schema = waiting.clone().next()?.1.schema.clone();
        let (numbers, rows): (Vec<u64>, Vec<Row>) = waiting
            .take_while(|(_, held)| held.schema.id == schema.id)
            .take(STATISTICS_ROWS_PER_REPORT_MAX)
            .map(|(number, held)| (*number, held.row.clone()))
            .unzip();

        self.in_flight = Some(InFlight { schema: schema.id, contents: Contents::Rows(numbers) });
        let is_known = self.known_schema == Some(schema.id);
        Some(Batch { schema: (!is_known).then(|| schema.unpack()), rows })
    }

    /// Drops the rows and segments that are finished, and the segments that are too old.
    fn prune(&mut self, now: Moment) {
        self.rows.retain(|_, held| !held.progress.is_finished(now.monotonic));

        let expired = self.spool.expired(now.wall_ms);
        if expired.iter().any(|number| self.is_segment_waiting(*number)) {
            tracing::warn!(
                "no master has taken this host's statistics for a day, so the oldest are \
                 discarded; check that the minion is connected and its key is accepted"
            );
        }

        let finished = self.segments.iter().filter(|(_, sent)| sent.is_finished(now.monotonic));
        let finished: Vec<u64> = finished.map(|(number, _)| *number).collect();
        for number in expired.into_iter().chain(finished) {
            self.remove_segment(number);
        }
    }

    /// Moves the rows that have waited since `cutoff` or longer from memory to the spool. The rows
    /// in flight stay, and so do those that cannot be written.
    fn write_waiting_rows(&mut self, cutoff: Duration) {
        let in_flight: &[u64] = match &self.in_flight {
            Some(InFlight { contents: Contents::Rows(numbers), .. }) => numbers,
            Some(InFlight { contents: Contents::Segment(_), .. }) | None => &[],
        };
        let due = self.rows.iter().filter(|(number, held)| {
            held.progress.waiting_since.is_some_and(|since| since <= cutoff)
                && !in_flight.contains(*number)
        });
        let due: Vec<(&u64, &HeldRow)> = due.collect();
        let rows: Vec<&Row> = due.iter().map(|(_, held)| &held.row).collect();

        // Each append ends at the end of a segment, and so at a change of the schema.
        let mut written = 0;
        while let Some((_, first)) = due.get(written) {
            match self.spool.append(&first.schema, &rows[written..]) {
                Ok(count) => {
                    written += count;
                    self.is_spool_failing = false;
                }
                Err(error) => {
                    if !std::mem::replace(&mut self.is_spool_failing, true) {
                        tracing::warn!(%error, "cannot save the statistics that wait for a \
                                                master, so only the newest are kept; check that \
                                                the data directory has free space");
                    }
                    break;
                }
            }
        }

        let written: Vec<u64> = due[..written].iter().map(|(number, _)| **number).collect();
        for number in written {
            self.rows.remove(&number);
        }
    }

    fn is_segment_waiting(&self, number: u64) -> bool {
        self.segments.get(&number).is_none_or(Progress::is_waiting)
    }

    fn remove_segment(&mut self, number: u64) {
        self.spool.remove(number);
        self.segments.remove(&number);
    }
}
