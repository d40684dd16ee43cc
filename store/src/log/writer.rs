//! The writer of the Raft log, which implements group commit.
//!
//! The writer takes all queued operations as one *group* and writes them as one batch, with at most
//! one sync. It then runs the group's callbacks. Only after that does it update the durable mark,
//! the file that records how far the log has been synced.

use super::{FlushBy, LogEntry, Tail, WriteCallback};
use crate::error::StoreError;
use crate::health::StoreHealth;
use crate::kv::{Batch, Key, Kv, Table};
use crate::mark::{self, Mark, MarkRow};
use crate::priority::raise_priority;
use crate::table::{log_end, log_key};
use crate::{frame, table};
use saltern_system::lock::{Condvar, Mutex, MutexGuard};
use saltern_wire::fault_point;
use saltern_wire::testing::planted::{self, Planted};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

/// The time that the process has to exit after a log write has failed, before it is aborted. A
/// normal shutdown takes a second or two.
const ABORT_TIMEOUT: Duration = Duration::from_secs(10);

/// The number of log syncs after which the durable mark (the file that records how far the log was
/// synced) is synced too, even though the log is not idle. Syncing the mark costs as much as
/// syncing the log.
const UNSYNCED_MARKS_MAX: u32 = 16;

/// The idle time of the log after which the durable mark (the file that records how far the log was
/// synced) is synced. This is longer than the gaps between the log entries of one job.
const MARK_SYNC_AFTER: Duration = Duration::from_millis(5);

/// The name of the `LogMeta` row that holds the Raft vote.
pub(super) const VOTE: &str = "vote";
/// The name of the `LogMeta` row that holds the committed position.
pub(super) const COMMITTED: &str = "committed";
/// The name of the `LogMeta` row that holds the generation, which counts the log's synced writes.
pub(super) const GENERATION: &str = "generation";
/// The name of the `LogMeta` row that holds the last purged position.
pub(super) const PURGED: &str = "purged";

/// A change to the log that is queued for the writer.
pub(super) enum LogOp {
    /// Appends entries, each given as its index and its encoded row with checksum.
    Append(Vec<(u64, Vec<u8>)>),
    /// Replaces the existing entry `index` with another encoded row.
    Replace { index: u64, row: Vec<u8> },
    /// Removes the entries with index `from` and higher.
    Truncate { from: u64 },
    /// Removes the entries up to and including `upto`, and stores the purged `position`.
    Purge { upto: u64, position: Vec<u8> },
    /// Stores the Raft vote.
    Vote(Vec<u8>),
    /// Stores the committed position.
    Committed(Vec<u8>),
    /// Writes nothing, but keeps a callback in order with those of the other operations.
    Nothing,
}

/// A log operation that is waiting to be written.
struct QueuedOp {
    op: LogOp,
    /// The operation's sequence number.
    number: u64,
    /// Whether the operation must be synced before its callback runs.
    needs_sync: bool,
    done: Option<WriteCallback>,
}

impl QueuedOp {
    /// Returns whether a caller is waiting for this operation. Saving the committed position has no
    /// waiting caller, so it does not justify a write of its own.
    fn is_awaited(&self) -> bool {
        self.needs_sync || self.done.is_some()
    }
}

/// The log's mutable state, which callers and the writer thread share under one lock.
pub(super) struct Queue<E> {
    pub(super) tail: Tail<E>,
    /// The number of times that the log has been synced to disk so far.
    pub(super) syncs: u64,
    waiting: Vec<QueuedOp>,
    /// The sequence number of the most recently queued operation.
    last_number: u64,
    /// Whether the last handle was dropped, so that the thread should exit once the queue is empty.
    closing: bool,
    /// Whether the writer thread is idle and must be woken for new work.
    sleeping: bool,
    /// Whether a write has failed. If so, all further operations are rejected.
    broken: bool,
}

impl<E> Queue<E> {
    /// Returns the sequence number that the next queued operation will get.
    pub(super) fn next_number(&self) -> u64 {
        self.last_number + 1
    }

    /// Returns whether a caller is waiting for any queued operation.
    fn has_awaited_op(&self) -> bool {
        self.waiting.iter().any(QueuedOp::is_awaited)
    }
}

/// Everything that the writer thread needs to write the log. The log's handles share it.
struct WriterState<E> {
    kv: Arc<dyn Kv>,
    dir: PathBuf,
    health: StoreHealth,
    /// The summary of the log that is copied to the durable mark file after the next sync, so that
    /// lost writes can be detected. This lock is held while operations are being written.
    log_summary: Mutex<MarkRow>,
    mark: Mutex<Mark>,
    queue: Mutex<Queue<E>>,
    wake: Condvar,
}

/// The writer of the Raft log. It owns the writer thread, unless callers write synchronously.
pub(super) struct Writer<E: LogEntry> {
    shared: Arc<WriterState<E>>,
    thread: Option<JoinHandle<()>>,
}

impl<E: LogEntry> Writer<E> {
    /// Creates the writer, and spawns its thread if `flush` is [`FlushBy::Thread`].
    ///
    /// `tail` is the in-memory part of the log. `mark_and_summary` is the open file that records
    /// how far the log was synced, together with a summary of the log's current content.
    ///
    /// Fails if the thread cannot be spawned.
    pub(super) fn start(
        kv: Arc<dyn Kv>,
        dir: &Path,
        tail: Tail<E>,
        mark_and_summary: (Mark, MarkRow),
        flush: FlushBy,
        health: &StoreHealth,
    ) -> Result<Arc<Self>, StoreError> {
        let (mark, log_summary) = mark_and_summary;
        let queue = Queue {
            tail,
            syncs: 0,
            waiting: Vec::new(),
            last_number: 0,
            closing: false,
            sleeping: false,
            broken: false,
        };

        let writer_state = Arc::new(WriterState {
            kv,
            dir: dir.into(),
            health: health.clone(),
            mark: Mutex::new(mark),
            log_summary: Mutex::new(log_summary),
            queue: Mutex::new(queue),
            wake: Condvar::new(),
        });

        let thread = match flush {
            FlushBy::Caller => None,
            FlushBy::Thread => {
                let writer_state = writer_state.clone();
                let spawned =
                    std::thread::Builder::new().name("log-writer".into()).spawn(move || {
                        // Every Raft commit waits for this thread on a majority of masters.
                        raise_priority();
                        if let Err(error) = writer_state.run() {
                            writer_state.shut_down_after_failure(&error);
                        }
                    });

                Some(spawned.map_err(|error| {
                    StoreError::file("starting the Raft log's writer thread", dir, &error)
                })?)
            }
        };

        Ok(Arc::new(Self { shared: writer_state, thread }))
    }

    pub(super) fn kv(&self) -> &dyn Kv {
        self.shared.kv.as_ref()
    }

    pub(super) fn health(&self) -> &StoreHealth {
        &self.shared.health
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Queue<E>> {
        self.shared.queue.lock()
    }

    /// Queues `op` for writing, or writes it immediately if there is no writer thread.
    ///
    /// The caller must already have applied `op` to the in-memory part of the log, under the lock
    /// that it passes as `queue`. With `needs_sync`, the write is synced before `done` is called.
    /// If the log has failed, `done` receives an error immediately.
    pub(super) fn enqueue(
        &self,
        mut queue: MutexGuard<'_, Queue<E>>,
        op: LogOp,
        needs_sync: bool,
        done: Option<WriteCallback>,
    ) {
        if queue.broken || self.shared.health.has_fatal_error() {
            drop(queue);
            if let Some(done) = done {
                done(Err(StoreError::Broken.into()));
            }
            return;
        }

        queue.last_number += 1;
        let number = queue.last_number;
        let queued = QueuedOp { op, number, needs_sync, done };
        let is_awaited = queued.is_awaited();
        queue.waiting.push(queued);

        if self.thread.is_some() {
            // Wake the thread only if it is asleep and a caller is waiting. Other operations go
            // with the next group, and a busy thread checks the queue again by itself.
            let should_wake = is_awaited && std::mem::take(&mut queue.sleeping);
            drop(queue);
            if should_wake {
                self.shared.wake.notify_one();
            }
            return;
        }

        let group = std::mem::take(&mut queue.waiting);
        drop(queue);

        // A failure reaches the caller through its callback. Only the committed position has no
        // callback, and losing that is harmless.
        let _ = self.shared.write_group(group).and_then(|()| self.shared.with_mark(Mark::sync));
    }
}

impl<E: LogEntry> Drop for Writer<E> {
    fn drop(&mut self) {
        let Some(thread) = self.thread.take() else { return };
        self.lock().closing = true;
        self.shared.wake.notify_one();

        // The last handle may be dropped inside a callback, on the writer thread itself. That
        // thread cannot join itself, and exits on its own.
        if thread.thread().id() != std::thread::current().id() && thread.join().is_err() {
            tracing::error!(
                "the thread that writes the Raft log panicked; this is a bug, please report it"
            );
        }
    }
}

impl<E: LogEntry> WriterState<E> {
    /// Runs the writer thread, which repeatedly writes all queued operations as one group. Returns
    /// when the log is closing and the queue is empty.
    ///
    /// Fails as soon as a write or sync fails.
    fn run(&self) -> Result<(), StoreError> {
        let is_idle = |queue: &mut Queue<E>| {
            queue.sleeping = !queue.has_awaited_op() && !queue.closing;
            queue.sleeping
        };

        loop {
            let mut queue = self.queue.lock();
            self.wake.wait_while_for(&mut queue, is_idle, MARK_SYNC_AFTER);

            // Use a pause in the writes to sync the durable mark, then sleep until there is work.
            if is_idle(&mut queue) {
                drop(queue);
                self.with_mark(Mark::sync)?;
                queue = self.queue.lock();
                self.wake.wait_while(&mut queue, is_idle);
            }

            let group = std::mem::take(&mut queue.waiting);
            drop(queue);

            // The queue can only be empty here if the log is closing.
            if group.is_empty() {
                return self.with_mark(Mark::sync);
            }

            self.write_group(group)?;
        }
    }

    /// Shuts the writer thread down after a failed write.
    ///
    /// All waiting and later callers get an error. That stops the Raft core, and the process then
    /// exits normally with its message and exit code. If the log has not been closed within
    /// [`ABORT_TIMEOUT`], this function prints the reason and aborts the process. It cannot use
    /// `exit`, which would run the storage engine's destructors while other threads still use the
    /// engine.
    fn shut_down_after_failure(&self, error: &StoreError) {
        let mut queue = self.queue.lock();
        let unwritten = std::mem::take(&mut queue.waiting);
        drop(queue);
        for done in unwritten.into_iter().filter_map(|queued| queued.done) {
            done(Err(StoreError::Broken.into()));
        }

        let mut queue = self.queue.lock();
        self.wake.wait_while_for(&mut queue, |queue| !queue.closing, ABORT_TIMEOUT);

        if !queue.closing {
            let dir = self.dir.display();
            eprintln!(
                "cannot write the Raft log in {dir}: {error}; aborting, because the master did \
                 not stop within {ABORT_TIMEOUT:?}; check the disk, then restart the master"
            );
            std::process::abort();
        }
    }

    /// Writes a group of queued operations as one write batch, runs their callbacks in order, and
    /// then updates the durable mark, the file that records how far the log was synced.
    ///
    /// If the write fails, every callback gets the error and the log is marked as broken.
    fn write_group(&self, group: Vec<QueuedOp>) -> Result<(), StoreError> {
        let last_number = group.last().map_or(0, |queued| queued.number);
        let needs_sync = group.iter().any(|queued| queued.needs_sync);
        let mut ops = Vec::with_capacity(group.len());
        let mut callbacks = Vec::with_capacity(group.len());
        for queued in group {
            ops.push(queued.op);
            callbacks.extend(queued.done);
        }

        let new_mark_row = match self.write_ops(ops, needs_sync) {
            Ok(new_mark_row) => new_mark_row,
            Err(error) => {
                let message = self.fail(&error);
                for done in callbacks {
                    done(Err(std::io::Error::other(message.clone())));
                }
                return Err(error);
            }
        };

        // The group's entries are on disk now, so the cache may evict them.
        {
            let mut queue = self.queue.lock();
            queue.syncs += u64::from(needs_sync);
            queue.tail.evict(last_number);
        }

        for done in callbacks {
            done(Ok(()));
        }

        // Update the durable mark last, so that callers do not wait for it.
        let Some(row) = new_mark_row else { return Ok(()) };
        self.with_mark(|mark| {
            mark.write(&row)?;
            if mark.unsynced() < UNSYNCED_MARKS_MAX { Ok(()) } else { mark.sync() }
        })
    }

    /// Runs `change`, which writes or syncs the durable mark, the file that records how far the log
    /// was synced. If that fails, the log is flagged as broken too, because both are on the same
    /// disk.
    fn with_mark(
        &self,
        change: impl FnOnce(&mut Mark) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let changed = change(&mut self.mark.lock());
        changed.inspect_err(|error| {
            self.fail(error);
        })
    }

    /// Marks the log as broken, so that nothing more is written, and records `error` in the store's
    /// health. Returns the error's message.
    fn fail(&self, error: &StoreError) -> String {
        self.queue.lock().broken = true;
        self.health.record_write_failure(error);
        error.to_string()
    }

    /// Writes `ops` to the storage engine as one batch, and syncs it if `needs_sync` is set.
    ///
    /// Returns the summary of the synced log, which the caller must write to the durable mark file,
    /// or `None` if nothing was synced.
    fn write_ops(&self, ops: Vec<LogOp>, needs_sync: bool) -> Result<Option<MarkRow>, StoreError> {
        let mut log_summary = self.log_summary.lock();

        // A deliberate bug, which tests switch on to prove that they detect it, syncs before the
        // write instead of after it.
        let early_sync_row = (needs_sync && planted::is(Planted::AcknowledgeBeforeFsync))
            .then(|| log_summary.clone());
        if early_sync_row.is_some() {
            self.kv.sync()?;
        }

        // Build the batch, and update the log's summary to match.
        let mut last_entry = LastEntry::Known;
        let mut batch = Batch::default();
        for op in ops {
            last_entry.track(&mut log_summary, &op);
            add_to_batch(&mut batch, op);
        }

        // Count the synced groups, so that a log that has lost some is found to be behind its mark.
        if needs_sync {
            log_summary.generation += 1;
            let generation = frame::seal(&log_summary.generation.to_be_bytes());
            batch.put(Table::LogMeta, meta_key(GENERATION), generation);
        }

        // Write the batch. Tests can inject an error or a crash at each `fault_point!`.
        fault_point!("log.append.before", cause => {
            return Err(StoreError::Engine { doing: "writing", path: self.dir.clone(), cause });
        });
        self.kv.write(batch)?;
        fault_point!("log.append.after");

        // After a truncation, read the new last entry to get its checksum.
        if let LastEntry::TruncatedTo(index) = last_entry {
            let row = self.kv.get(Table::Log, &log_key(index))?;
            log_summary.last = row.map(|row| (index, frame::stored_checksum(&row)));
        }
        if early_sync_row.is_some() {
            return Ok(early_sync_row);
        }

        if needs_sync {
            fault_point!("log.sync.before", cause => {
                return Err(StoreError::Engine { doing: "syncing", path: self.dir.clone(), cause });
            });
            self.kv.sync()?;
            fault_point!("log.sync.after");
        }

        Ok(needs_sync.then(|| log_summary.clone()))
    }
}

/// Where to find the index and checksum of the log's last entry, after some log operations have
/// been written.
enum LastEntry {
    /// The log's summary already has the correct last entry.
    Known,
    /// The log was truncated. The entry at this index, if it exists, is now the last one, and its
    /// checksum must be read from disk.
    TruncatedTo(u64),
}

impl LastEntry {
    /// Updates `log_summary` (the log's last entry, vote and positions) to reflect `op`.
    ///
    /// A truncation can make an earlier entry the last one, and `op` does not carry that entry's
    /// checksum. This method then clears `log_summary.last` and sets `self` to `TruncatedTo`.
    /// If `self` is still `TruncatedTo` after the batch is written, the caller must read that entry
    /// from disk to complete the summary.
    fn track(&mut self, log_summary: &mut MarkRow, op: &LogOp) {
        match op {
            LogOp::Append(rows) => {
                if let Some((index, row)) = rows.last() {
                    log_summary.last = Some((*index, frame::stored_checksum(row)));
                    *self = Self::Known;
                }
            }
            LogOp::Replace { index, row } => {
                if log_summary.last.is_some_and(|(last, _)| last == *index) {
                    log_summary.last = Some((*index, frame::stored_checksum(row)));
                }
            }
            LogOp::Truncate { from } => {
                let last = match self {
                    Self::Known => log_summary.last.map(|(last, _)| last),
                    Self::TruncatedTo(last) => Some(*last),
                };

                // A truncation beyond the last entry changes nothing.
                if last.is_some_and(|last| last >= *from) {
                    log_summary.last = None;

                    // The new last entry is the one before `from`, and its checksum must be read
                    // from disk. If `from` is 0, the log is known to be empty.
                    *self = from.checked_sub(1).map_or(Self::Known, Self::TruncatedTo);
                }
            }
            LogOp::Purge { upto, .. } => {
                log_summary.purged = Some(*upto);
                log_summary.last = log_summary.last.filter(|(last, _)| last > upto);
            }
            LogOp::Vote(vote) => log_summary.vote = Some(vote.clone()),
            LogOp::Committed(committed) => {
                // Leave out a position that is too long for the mark.
                log_summary.committed =
                    Some(committed.clone()).filter(|row| row.len() <= mark::VALUE_BYTES_MAX);
            }
            LogOp::Nothing => {}
        }
    }
}

fn meta_key(name: &str) -> Key {
    table::key(&[name.as_bytes()])
}

/// Decodes the row that holds the log's generation, which counts its synced writes.
///
/// Fails with [`StoreError::Corrupt`] if the row is not 8 bytes long.
pub(crate) fn parse_generation(row: &[u8]) -> Result<u64, StoreError> {
    let wrong = |_| StoreError::corrupt("the Raft log's write counter", "it is not 8 bytes long");
    row.try_into().map(u64::from_be_bytes).map_err(wrong)
}

/// Adds the row changes for `op` to `batch`.
fn add_to_batch(batch: &mut Batch, op: LogOp) {
    match op {
        LogOp::Append(rows) => {
            for (index, row) in rows {
                batch.put(Table::Log, log_key(index), row);
            }
        }
        LogOp::Replace { index, row } => batch.put(Table::Log, log_key(index), row),
        LogOp::Truncate { from } => batch.delete_range(Table::Log, log_key(from), log_end()),
        LogOp::Purge { upto, position } => {
            let row = [&upto.to_be_bytes(), position.as_slice()].concat();
            batch.put(Table::LogMeta, meta_key(PURGED), frame::seal(&row));
            batch.delete_range(Table::Log, log_key(0), log_key(upto.saturating_add(1)));
        }
        LogOp::Vote(vote) => batch.put(Table::LogMeta, meta_key(VOTE), frame::seal(&vote)),
        LogOp::Committed(committed) => {
            batch.put(Table::LogMeta, meta_key(COMMITTED), frame::seal(&committed))
        }
        LogOp::Nothing => {}
    }
}
