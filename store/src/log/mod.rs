//! This master's copy of the Raft log.
//!
//! The newest entries are cached in memory, in the *tail*. A change updates the tail immediately
//! and is queued for a single writer, which writes everything in the queue as one *group* with one
//! sync.
//!
//! ```text
//!   append · truncate · purge · vote · committed          read
//!        │  updates the tail and joins the queue            ▲ from the tail, or else from disk
//!        ▼                                                  │
//!   one writer: drains the queue ─▶ one batch ─▶ one sync ─▶ callbacks, in order
//!                                                     └────▶ the durable mark
//! ```
//!
//! # Invariants
//!
//! - Indexes are contiguous from just after the purged position to [`Log::last`].
//! - A queued change is visible to readers immediately. It is durable once its callback has been
//!   called with `Ok`.
//! - Entries are evicted from the tail only after they have been written.
//! - Callbacks run in the order in which the changes were queued.
//! - Every entry, the vote and the positions carry a version and a CRC32C ([`crate::frame`]). A
//!   mismatch is reported as [`StoreError::Corrupt`] when the log is opened.
//!
//! # The durable mark
//!
//! A small file next to the log, the durable mark ([`crate::mark`]), records how far the log has
//! been synced. Every synced group has a sequence number, called its generation. A log that is
//! behind its mark when it is opened has lost writes and counts as corrupt. The mark is written
//! after each group, and synced when the log is idle or after a few groups.
//!
//! # Failures
//!
//! The log stops accepting changes after a failed write or sync, because the disk's content is then
//! unknown. It also stops once any part of this master's store is suspected to be corrupt
//! ([`StoreHealth`]). From then on every callback gets an error, and the master shuts down. If the
//! process is still running a few seconds after a failed write, it is aborted.

mod size;
mod writer;

use crate::error::StoreError;
use crate::health::StoreHealth;
use crate::kv::{Direction, Engine, KeyRange, Kv, Table, WritePressure};
use crate::mark::{self, Mark, MarkRow};
use crate::table::{log_index, log_key};
use crate::{frame, table};
use saltern_wire::cast;
use saltern_wire::feature_level::NewerVersionError;
use saltern_wire::testing::planted::{self, Planted};
use size::SizeTracker;
use std::collections::VecDeque;
use std::io;
use std::ops::{Bound, ControlFlow, RangeBounds};
use std::path::Path;
use std::sync::Arc;
use writer::{LogOp, Writer};

pub(crate) use writer::parse_generation;

/// The maximum encoded size of the log entries cached in memory, in bytes. This is many times more
/// than followers need as long as they keep up.
const TAIL_BYTES_MAX: usize = 8 * 1024 * 1024;

/// The maximum number of log entries cached in memory.
///
/// A byte limit is not enough, because a small entry takes several times its encoded size in
/// memory. A small cache also reuses its memory, which avoids page faults.
const TAIL_ENTRIES_MAX: usize = 8192;

/// The error for bytes that are not an encoded [`LogEntry`]. It describes the problem.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct MalformedEntry(pub String);

/// An entry that can be stored in the Raft [`Log`].
pub trait LogEntry: Clone + Send + Sync + 'static {
    /// Returns the entry's log index.
    fn index(&self) -> u64;
    /// Encodes the entry. The log adds the checksum.
    fn encode(&self) -> Vec<u8>;
    /// Decodes the output of [`LogEntry::encode`].
    ///
    /// Fails with a description of the problem if `bytes` is malformed.
    fn decode(bytes: &[u8]) -> Result<Self, MalformedEntry>;
    /// Checks whether `bytes` is in a format that only a newer build can read.
    ///
    /// If so, returns the format version of `bytes` and the newest version that this build reads.
    fn newer_format(bytes: &[u8]) -> Option<(u8, u8)>;
}

/// The choice of thread that writes and syncs the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FlushBy {
    /// A dedicated thread, which writes all queued changes as one group.
    Thread,
    /// The calling thread, before the call returns. The simulation uses this mode to stay
    /// deterministic.
    Caller,
}

/// A callback that is called once, when a log write has become durable or has failed. It runs on
/// the log's writer thread, so it must not block.
pub type WriteCallback = Box<dyn FnOnce(io::Result<()>) + Send>;

/// The last entry that was purged from the log. The log begins just after this entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PurgePoint {
    /// The index of the last purged entry.
    pub index: u64,
    /// The Raft position of the last purged entry, as the caller encoded it.
    pub position: Vec<u8>,
}

/// A handle to the Raft log on disk. Clones share the same log.
///
/// When the last handle is dropped, the writer thread writes the queued changes and exits.
pub struct Log<E: LogEntry> {
    writer: Arc<Writer<E>>,
}

impl<E: LogEntry> Clone for Log<E> {
    fn clone(&self) -> Self {
        Self { writer: self.writer.clone() }
    }
}

/// The in-memory part of the log: its bounds, the vote and a cache of the newest entries. It
/// already reflects the changes that are still queued for writing.
pub(crate) struct Tail<E> {
    /// The cached entries, which are contiguous up to the last entry of the log. Each comes with
    /// its encoded length and the sequence number of the queued operation that appended it.
    entries: VecDeque<(E, usize, u64)>,
    /// The total encoded length of the cached entries, in bytes.
    bytes: usize,
    sizes: SizeTracker,
    /// The index of the first entry that has not been purged. Only meaningful if `last` is set.
    first_index: u64,
    /// The index of the last entry, or `None` if the log is empty.
    last: Option<u64>,
    purged: Option<PurgePoint>,
    /// The number of truncations so far. A reader compares it to detect a concurrent truncation.
    truncations: u64,
    vote: Option<Vec<u8>>,
    committed: Option<Vec<u8>>,
}

impl<E: LogEntry> Log<E> {
    /// Opens the log in `dir`, creating it if necessary. Verifies every entry, and checks that no
    /// synced write has been lost, using a separate file that records how far the log was synced
    /// (the durable mark). Any corruption that is found, now or later, is recorded in `health`.
    ///
    /// Fails with [`StoreError::Corrupt`] if a check fails. Also fails if the log is already open
    /// or was written by a newer build, or on an I/O error.
    pub fn open(
        engine: &dyn Engine,
        dir: &Path,
        flush: FlushBy,
        health: StoreHealth,
    ) -> Result<Self, StoreError> {
        let opened = Self::open_checked(engine, dir, flush, &health);
        health.inspect_result(opened)
    }

    /// Opens and verifies the log in `dir`, and starts its writer. Unlike [`Log::open`], does not
    /// record a failure in `health`.
    fn open_checked(
        engine: &dyn Engine,
        dir: &Path,
        flush: FlushBy,
        health: &StoreHealth,
    ) -> Result<Self, StoreError> {
        let kv = engine.open_log(dir)?;
        let (tail, log_summary) = Tail::load(kv.as_ref())?;

        // The durable mark records how far the log was synced. A log that is behind it has lost
        // writes.
        let path = dir.with_file_name(mark::FILE);
        let mark = match Mark::open(engine, &path)? {
            Some((mut mark, stored_mark)) => {
                if !planted::is(Planted::DefaultWalRecovery) {
                    stored_mark.row.check(&log_summary)?;
                }

                // Repair a mark that was half written or that lags behind the log.
                if stored_mark.torn_slot.is_some()
                    || stored_mark.row.generation < log_summary.generation
                {
                    mark.write(&log_summary)?;
                    mark.sync()?;
                }
                mark
            }
            None if log_summary.is_empty() => Mark::create(engine, &path)?,
            None => return Err(mark::missing_error(&path)),
        };

        Ok(Self { writer: Writer::start(kv, dir, tail, (mark, log_summary), flush, health)? })
    }

    /// Appends `entries` to the log. They are readable immediately, and `done` is called when they
    /// are durable.
    ///
    /// `done` receives an error if the entries do not directly follow the last entry, or the purged
    /// position if the log is empty.
    pub fn append(&self, entries: Vec<E>, done: WriteCallback) {
        let mut rows = Vec::with_capacity(entries.len());
        for entry in &entries {
            rows.push((entry.index(), frame::seal(&entry.encode())));
        }

        // Reject the whole call if it would leave a gap or overwrite an entry.
        let mut queue = self.writer.lock();
        let mut last = queue.tail.last_or_purged_index();
        for (index, _) in &rows {
            if last.is_some_and(|last| *index != last + 1) {
                drop(queue);
                let last = last.unwrap_or_default();
                done(Err(StoreError::Order { last, found: *index }.into()));
                return;
            }
            last = Some(*index);
        }

        // Cache the entries under the number of this write, which keeps them in memory until it is
        // done.
        let number = queue.next_number();
        for (entry, (_, row)) in entries.into_iter().zip(&rows) {
            queue.tail.push(entry, row.len(), number);
        }

        // A deliberate bug, which tests switch on to prove that they detect it, acknowledges some
        // appends without writing them.
        let dropped = planted::is(Planted::FollowerAcksDroppedAppend) && number.is_multiple_of(16);
        let op = if dropped { LogOp::Nothing } else { LogOp::Append(rows) };
        let needs_sync = true;
        self.writer.enqueue(queue, op, needs_sync, Some(done));
    }

    /// Replaces the stored entry that has the index of `entry`, and calls `done` when that is
    /// durable. Raft never does this, so the master must be stopped.
    ///
    /// `done` receives an error if the log has no entry with that index.
    pub fn replace(&self, entry: E, done: WriteCallback) {
        let index = entry.index();
        let row = frame::seal(&entry.encode());

        let mut queue = self.writer.lock();
        let last = queue.tail.last.filter(|last| (queue.tail.first_index..=*last).contains(&index));
        if last.is_none() {
            drop(queue);
            let cause = format!("the Raft log has no entry {index}");
            done(Err(io::Error::new(io::ErrorKind::NotFound, cause)));
            return;
        }

        let number = queue.next_number();
        let cached = queue.tail.entries.iter_mut().find(|(cached, ..)| cached.index() == index);
        if let Some((cached, _, written_by)) = cached {
            *cached = entry;
            *written_by = number;
        }
        self.writer.enqueue(queue, LogOp::Replace { index, row }, true, Some(done));
    }

    /// Returns the existing entries in `range`, in order.
    ///
    /// Stops before the encoded entries exceed `bytes_max`, but always returns the first entry. A
    /// concurrent purge or truncation may also shorten the result.
    ///
    /// Fails on an I/O error, or with [`StoreError::Corrupt`] if an entry is damaged or missing.
    pub fn read(
        &self,
        range: impl RangeBounds<u64>,
        bytes_max: Option<usize>,
    ) -> Result<Vec<E>, StoreError> {
        self.writer.health().inspect_result(self.read_checked(range, bytes_max))
    }

    /// Returns whether the entries from `index` on can be read from memory, without disk access.
    pub fn is_cached(&self, index: u64) -> bool {
        self.writer.lock().tail.first_cached_index().is_some_and(|first| first <= index)
    }

    /// Reads the entries in `range` from disk and from the cache, up to about `bytes_max` bytes.
    /// Unlike [`Log::read`], does not record a failure in the store's health.
    fn read_checked(
        &self,
        range: impl RangeBounds<u64>,
        bytes_max: Option<usize>,
    ) -> Result<Vec<E>, StoreError> {
        let start = match range.start_bound() {
            Bound::Included(start) => *start,
            Bound::Excluded(start) => start.saturating_add(1),
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(end) => end.saturating_add(1),
            Bound::Excluded(end) => *end,
            Bound::Unbounded => u64::MAX,
        };

        let mut collected = CollectedEntries {
            entries: Vec::new(),
            bytes: 0,
            bytes_max: bytes_max.unwrap_or(usize::MAX),
        };
        let truncations = self.writer.lock().tail.truncations;
        let (start, first_cached, cached) = self.split_at_cache(start, end, collected.bytes_max);

        // Read the older entries from disk. If that stops early, the cached entries cannot be added
        // without leaving a gap.
        if start < first_cached {
            self.read_disk(start, first_cached, truncations, &mut collected)?;
            if (collected.entries.len() as u64) < first_cached - start {
                return Ok(collected.entries);
            }
        }

        for (entry, len) in cached {
            if collected.add(entry, len).is_break() {
                break;
            }
        }

        Ok(collected.entries)
    }

    /// Clips the index range `[start, end)` to the existing entries, and splits it into a part on
    /// disk and a cached part.
    ///
    /// Returns the first index to read, the index at which the cached part begins, and the cached
    /// entries with their encoded lengths, up to `bytes_max` bytes.
    fn split_at_cache(
        &self,
        start: u64,
        end: u64,
        bytes_max: usize,
    ) -> (u64, u64, Vec<(E, usize)>) {
        let queue = self.writer.lock();
        let tail = &queue.tail;
        let Some(last) = tail.last else { return (0, 0, Vec::new()) };
        let start = start.max(tail.first_index);
        let end = end.min(last.saturating_add(1));
        if start >= end {
            return (0, 0, Vec::new());
        }

        // `skipped` counts the cached entries that come before the range.
        let first = tail.first_cached_index().unwrap_or(end);
        let split = first.clamp(start, end);
        let skipped = cast::saturating::<usize>(split - first.min(split));

        // Copy cached entries up to the byte limit. The first entry is copied even if it is larger.
        let mut cached = Vec::new();
        let mut bytes = 0_usize;
        for (entry, len, _) in tail.entries.iter().skip(skipped) {
            let fits = bytes == 0 || bytes.saturating_add(*len) <= bytes_max;
            if !fits || entry.index() >= end {
                break;
            }
            bytes = bytes.saturating_add(*len);
            cached.push((entry.clone(), *len));
        }

        (start, split, cached)
    }

    /// Reads the entries `[start, end)` from disk into `collected`, until its byte limit is
    /// reached.
    ///
    /// `truncations` is the log's truncation count from before the range was chosen. A missing
    /// entry is reported as corruption, unless a concurrent truncation or purge explains it.
    fn read_disk(
        &self,
        start: u64,
        end: u64,
        truncations: u64,
        collected: &mut CollectedEntries<E>,
    ) -> Result<(), StoreError> {
        let key_range = KeyRange::between(log_key(start), log_key(end));
        let mut next = start;
        let mut failure = None;
        let mut is_full = false;

        // A concurrent purge or truncation may remove entries during this read. That is not
        // corruption.
        let was_removed = |index: u64| {
            let queue = self.writer.lock();
            queue.tail.truncations != truncations
                || queue.tail.purged.as_ref().is_some_and(|purged| purged.index >= index)
        };

        // In the visitor, `read` is the next entry with its encoded length, or `None` if that entry
        // was removed concurrently.
        self.writer.kv().visit(Table::Log, &key_range, Direction::Forward, &mut |key, row| {
            let read = log_index(key).and_then(|index| {
                if index != next {
                    return if was_removed(next) {
                        Ok(None)
                    } else {
                        Err(missing_entry_error(next, index))
                    };
                }
                Ok(Some((decode::<E>(index, row)?, row.len())))
            });

            match read {
                Ok(Some((entry, len))) => {
                    next += 1;
                    let flow = collected.add(entry, len);
                    is_full = flow.is_break();
                    flow
                }
                Ok(None) => ControlFlow::Break(()),
                Err(error) => {
                    failure = Some(error);
                    ControlFlow::Break(())
                }
            }
        })?;

        // The scan must not run out of rows before the end of the range.
        if failure.is_none() && next < end && !is_full && !was_removed(next) {
            failure = Some(missing_entry_error(next, end));
        }

        failure.map_or(Ok(()), Err)
    }

    /// Returns the last entry, or `None` if there is no entry after the purged position.
    ///
    /// Fails if the entry cannot be read from disk or is corrupt.
    pub fn last(&self) -> Result<Option<E>, StoreError> {
        let last = self.writer.lock().tail.last;
        let Some(last) = last else { return Ok(None) };
        Ok(self.read(last..=last, None)?.pop())
    }

    /// Returns the index of the last entry, or `None` if there is no entry after the purged
    /// position.
    pub fn last_index(&self) -> Option<u64> {
        self.writer.lock().tail.last
    }

    /// Removes every entry after `index`, or all entries if `index` is `None`. The removal is
    /// written in order with the appends, and `done` is called when it is durable.
    pub fn truncate_after(&self, index: Option<u64>, done: WriteCallback) {
        let from = index.map_or(0, |index| index.saturating_add(1));
        let mut queue = self.writer.lock();
        queue.tail.truncate(from);
        self.writer.enqueue(queue, LogOp::Truncate { from }, true, Some(done));
    }

    /// Removes every entry up to and including `upto`, and stores `position` as the last purged
    /// position. `done` is called when the purge is durable.
    ///
    /// The caller must have a durable snapshot that covers these entries. If `upto` is beyond the
    /// last entry, the log becomes empty and continues at `upto + 1`.
    pub fn purge(&self, upto: u64, position: Vec<u8>, done: WriteCallback) {
        let mut queue = self.writer.lock();
        if queue.tail.purged.as_ref().is_some_and(|purged| purged.index >= upto) {
            self.writer.enqueue(queue, LogOp::Nothing, false, Some(done));
            return;
        }
        queue.tail.purge(upto, position.clone());
        self.writer.enqueue(queue, LogOp::Purge { upto, position }, true, Some(done));
    }

    /// Returns the last purged position, or `None` if the log has never been purged.
    pub fn purged(&self) -> Option<PurgePoint> {
        self.writer.lock().tail.purged.clone()
    }

    /// Stores the encoded Raft vote, and calls `done` when it is durable.
    ///
    /// `done` receives an error if the vote is longer than 1024 bytes, because its copy would not
    /// fit into the file that records how far the log was synced (the durable mark).
    pub fn save_vote(&self, vote: Vec<u8>, done: WriteCallback) {
        if vote.len() > mark::VALUE_BYTES_MAX {
            let cause = format!(
                "cannot save a Raft vote of {} bytes: it exceeds the size limit, which is a bug; \
                 please report it",
                vote.len()
            );
            done(Err(io::Error::new(io::ErrorKind::InvalidInput, cause)));
            return;
        }
        let mut queue = self.writer.lock();
        queue.tail.vote = Some(vote.clone());
        self.writer.enqueue(queue, LogOp::Vote(vote), true, Some(done));
    }

    /// Returns the most recently saved Raft vote, if any.
    pub fn vote(&self) -> Option<Vec<u8>> {
        self.writer.lock().tail.vote.clone()
    }

    /// Stores the encoded committed position without syncing it.
    ///
    /// The position becomes durable with the next synced write. Finding an older position after a
    /// crash is harmless.
    pub fn save_committed(&self, committed: Vec<u8>) {
        let mut queue = self.writer.lock();
        queue.tail.committed = Some(committed.clone());
        self.writer.enqueue(queue, LogOp::Committed(committed), false, None);
    }

    /// Returns the most recently saved committed position, if any.
    pub fn committed(&self) -> Option<Vec<u8>> {
        self.writer.lock().tail.committed.clone()
    }

    /// Returns how far the log's storage engine is lagging behind its writes.
    pub fn pressure(&self) -> WritePressure {
        self.writer.kv().pressure()
    }

    /// Returns the number of disk syncs so far. One sync covers all queued writes, so comparing
    /// this with the number of appends shows how well they are being batched.
    pub fn syncs(&self) -> u64 {
        self.writer.lock().syncs
    }
}

/// Decodes the stored row of log entry `index`, verifying its checksum, format and index.
fn decode<E: LogEntry>(index: u64, row: &[u8]) -> Result<E, StoreError> {
    let corrupt = |cause: String| StoreError::corrupt(format!("Raft log entry {index}"), cause);
    let body = frame::open_named(format!("Raft log entry {index}"), row)?;
    if let Some(newer) = E::newer_format(body) {
        return Err(
            NewerVersionError::format(format!("Raft log entry {index}"), newer.0, newer.1).into()
        );
    }

    let entry = E::decode(body).map_err(|error| corrupt(error.0))?;
    if entry.index() != index {
        return Err(corrupt(format!("it contains the data of entry {}", entry.index())));
    }
    Ok(entry)
}

/// Returns the corruption error for a gap in the log, where entry `next` was found instead of
/// `index`.
fn missing_entry_error(index: u64, next: u64) -> StoreError {
    StoreError::corrupt(
        format!("Raft log entry {index}"),
        format!("it is missing, and the next stored entry is {next}"),
    )
}

/// The entries that a log read has collected so far, with the read's limit in bytes.
struct CollectedEntries<E> {
    entries: Vec<E>,
    bytes: usize,
    bytes_max: usize,
}

impl<E> CollectedEntries<E> {
    /// Adds `entry`, whose encoded length is `len`. Returns `Break` without adding it if it would
    /// exceed the byte limit. The first entry is always added.
    fn add(&mut self, entry: E, len: usize) -> ControlFlow<()> {
        if !self.entries.is_empty() && self.bytes.saturating_add(len) > self.bytes_max {
            return ControlFlow::Break(());
        }
        self.bytes = self.bytes.saturating_add(len);
        self.entries.push(entry);
        ControlFlow::Continue(())
    }
}

impl<E: LogEntry> Tail<E> {
    /// Loads the in-memory part of the log from disk. Also returns a summary of the log, for
    /// comparison with the file that records how far the log was synced (the durable mark).
    ///
    /// Fails with [`StoreError::Corrupt`] if any entry has a bad checksum, cannot be decoded or is
    /// missing. Also fails on an I/O error or if a newer build wrote the log.
    pub(crate) fn load(kv: &dyn Kv) -> Result<(Self, MarkRow), StoreError> {
        let read_meta = |name: &str| -> Result<Option<Vec<u8>>, StoreError> {
            let row = kv.get(Table::LogMeta, &table::key(&[name.as_bytes()]))?;
            let what = || format!("the Raft log's {name:?} record");
            row.map(|row| frame::open_named(what(), &row).map(<[u8]>::to_vec)).transpose()
        };

        let purged = read_meta(writer::PURGED)?.map(|row| decode_purge_point(&row)).transpose()?;
        let mut tail = Self {
            entries: VecDeque::new(),
            bytes: 0,
            sizes: SizeTracker::default(),
            first_index: 0,
            last: None,
            truncations: 0,
            vote: read_meta(writer::VOTE)?,
            committed: read_meta(writer::COMMITTED)?,
            purged,
        };

        let generation =
            read_meta(writer::GENERATION)?.map(|row| parse_generation(&row)).transpose()?;
        let mut log_summary = MarkRow {
            generation: generation.unwrap_or(0),
            vote: tail.vote.clone(),
            last: None,
            purged: tail.purged.as_ref().map(|purged| purged.index),
            committed: tail.committed.clone(),
        };

        // Verify every entry and check that there are no gaps. Only the newest entries stay cached.
        let mut failure = None;
        kv.visit(Table::Log, &KeyRange::all(), Direction::Forward, &mut |key, row| {
            let read = log_index(key).and_then(|index| Ok((index, decode::<E>(index, row)?)));
            let checked = read.and_then(|(index, entry)| match tail.last_or_purged_index() {
                Some(end) if index != end + 1 => Err(missing_entry_error(end + 1, index)),
                Some(_) | None => Ok(entry),
            });

            match checked {
                Ok(entry) => {
                    log_summary.last = Some((entry.index(), frame::stored_checksum(row)));
                    // Loaded entries are already on disk, so they wait for no queued write.
                    let write_number = 0;
                    tail.push(entry, row.len(), write_number);
                    tail.evict(write_number);
                    ControlFlow::Continue(())
                }
                Err(error) => {
                    failure = Some(error);
                    ControlFlow::Break(())
                }
            }
        })?;

        failure.map_or(Ok((tail, log_summary)), Err)
    }

    /// Returns the index of the log's first entry, or `None` if the log is empty.
    pub(crate) fn first_index(&self) -> Option<u64> {
        self.last.map(|_| self.first_index)
    }

    /// Returns the index of the last entry, or the last purged index if the log is empty.
    fn last_or_purged_index(&self) -> Option<u64> {
        self.last.or(self.purged.as_ref().map(|purged| purged.index))
    }

    /// Returns the index of the oldest cached entry.
    fn first_cached_index(&self) -> Option<u64> {
        self.entries.front().map(|(entry, ..)| entry.index())
    }

    /// Appends `entry` to the cache. `len` is its encoded length, and `number` is the sequence
    /// number of the queued operation that writes it.
    fn push(&mut self, entry: E, len: usize, number: u64) {
        if self.last.is_none() {
            self.first_index = entry.index();
        }
        self.last = Some(entry.index());
        self.sizes.push(entry.index(), len);
        self.bytes += len;
        self.entries.push_back((entry, len, number));
    }

    /// Evicts the oldest entries until the cache is within its limits.
    ///
    /// `written` is the sequence number of the last operation that has been written to disk.
    /// Entries from later operations are never evicted.
    fn evict(&mut self, written: u64) {
        while self.entries.len() > TAIL_ENTRIES_MAX
            || (self.bytes > TAIL_BYTES_MAX && self.entries.len() > 1)
        {
            let Some((_, len, _)) = self.entries.pop_front_if(|(_, _, number)| *number <= written)
            else {
                return;
            };
            self.bytes -= len;
        }
    }

    /// Removes the entries with index `from` and higher.
    fn truncate(&mut self, from: u64) {
        self.truncations += 1;
        self.sizes.truncate(from);
        while let Some((_, len, _)) = self.entries.pop_back_if(|(entry, ..)| entry.index() >= from)
        {
            self.bytes -= len;
        }
        self.last = self.last.filter(|_| from > self.first_index).map(|last| last.min(from - 1));
    }

    /// Removes the entries up to and including `upto`, and records the purged position.
    fn purge(&mut self, upto: u64, position: Vec<u8>) {
        while let Some((_, len, _)) = self.entries.pop_front_if(|(entry, ..)| entry.index() <= upto)
        {
            self.bytes -= len;
        }

        self.last = self.last.filter(|last| *last > upto);
        self.first_index = self.first_index.max(upto.saturating_add(1));
        self.sizes.purge(upto, self.last.is_none());
        self.purged = Some(PurgePoint { index: upto, position });
    }
}

/// Decodes the stored purged position, which is an 8-byte index followed by the Raft position.
///
/// Fails with [`StoreError::Corrupt`] if the row is too short.
pub(crate) fn decode_purge_point(row: &[u8]) -> Result<PurgePoint, StoreError> {
    let (index, position) = row.split_first_chunk::<8>().ok_or_else(|| {
        StoreError::corrupt(
            "the record of the Raft log's first entry",
            "it is too short to contain a log index",
        )
    })?;
    Ok(PurgePoint { index: u64::from_be_bytes(*index), position: position.to_vec() })
}
