//! Implements openraft's log storage traits on top of [`saltern_store::Log`].

use crate::raft::machine::{DiskWork, proposal_of};
use crate::raft::types::{Entry, LogId, LogRecord, Types, Vote, pack, unpack};
use futures::{Stream, TryStreamExt};
use openraft::OptionalSend;
use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use saltern_store::Log;
use saltern_store::log::WriteCallback;
use saltern_wire::fault_point;
use saltern_wire::testing::planted::{self, Planted};
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};

/// The maximum number of bytes of log entries that are read for one append message. It is well
/// below the size limit of a message between masters.
const READ_BYTES_MAX: usize = 2 * 1024 * 1024;

/// This master's Raft log, in the form that openraft requires.
#[derive(Clone)]
pub struct RaftLog {
    log: Log<LogRecord>,
    disk_work: DiskWork,
}

impl RaftLog {
    /// Wraps an open log.
    pub fn new(log: Log<LogRecord>, disk_work: DiskWork) -> Self {
        Self { log, disk_work }
    }

    /// Reads as many entries of the range `start..end` as fit into `bytes_max` bytes, and the first
    /// one in any case. Returns no entries if the log ends before `start`.
    ///
    /// Entries that are not cached are read on another thread, so that the Raft thread remains free
    /// to send heartbeats.
    pub(super) async fn read_chunk(
        &self,
        start: u64,
        end: u64,
        bytes_max: usize,
    ) -> io::Result<Vec<Entry>> {
        let log = self.clone();
        let read = move || log.read(start..end, Some(bytes_max));
        if self.log.is_cached(start) { read() } else { self.disk_work.run(read).await? }
    }

    fn read(
        &self,
        range: impl RangeBounds<u64>,
        bytes_max: Option<usize>,
    ) -> io::Result<Vec<Entry>> {
        let (start, end) = half_open_bounds(&range);
        let records = self.log.read(start..end, bytes_max).map_err(fatal)?;
        Ok(records.into_iter().map(|record| record.0).collect())
    }
}

/// Replaces an entry that has a proposal with a blank one. A membership stays, because openraft
/// copies it into its response to the change.
fn without_proposal(entry: Entry) -> Entry {
    if proposal_of(&entry).is_some() { Entry::new_blank(entry.log_id) } else { entry }
}

/// Converts `range` into an inclusive start index and an exclusive end index.
fn half_open_bounds(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let start = match range.start_bound() {
        Bound::Included(at) => *at,
        Bound::Excluded(at) => at + 1,
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(at) => at + 1,
        Bound::Excluded(at) => *at,
        Bound::Unbounded => u64::MAX,
    };
    (start, end)
}

/// Converts a storage error into an `io::Error`, on which openraft stops its core.
fn fatal(error: impl std::fmt::Display) -> io::Error {
    io::Error::other(error.to_string())
}

fn read_packed<T: serde::Serialize + serde::de::DeserializeOwned>(
    bytes: Option<Vec<u8>>,
) -> io::Result<Option<T>> {
    bytes.map(|bytes| unpack(&bytes).map_err(fatal)).transpose()
}

/// Starts `write` with a completion callback, and waits until the write is durable.
async fn write_durably(write: impl FnOnce(WriteCallback)) -> io::Result<()> {
    let (sender, receiver) = tokio::sync::oneshot::channel();
    write(Box::new(move |result| {
        // The receiver is gone if the Raft core is stopping.
        let _ = sender.send(result);
    }));
    receiver.await.map_err(|_| fatal("the Raft log's writer stopped before the write finished"))?
}

impl RaftLogReader<Types> for RaftLog {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> Result<Vec<Entry>, io::Error>
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        self.read(range, None)
    }

    /// Streams the entries in `range` for the state machine, **without their proposals**.
    ///
    /// openraft holds the whole range in memory until it is applied, and a thousand entries of the
    /// next ranges too, whatever their size. So the state machine takes only the ids from here, and
    /// reads each batch just before it applies it.
    async fn entries_stream<RB>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = Result<Entry, io::Error>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (start, end) = half_open_bounds(&range);
        let chunks =
            futures::stream::try_unfold((self.clone(), start), move |(log, start)| async move {
                if start >= end {
                    return Ok(None);
                }

                let chunk = log.read_chunk(start, end, READ_BYTES_MAX).await?;

                // An empty chunk means that the log ends before `end`, so end the stream.
                let next = chunk.last().map_or(end, |entry| entry.log_id.index() + 1);
                let entries = chunk.into_iter().map(without_proposal).map(Ok);
                Ok::<_, io::Error>(Some((futures::stream::iter(entries), (log, next))))
            });
        Box::pin(chunks.try_flatten())
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<Entry>, io::Error> {
        self.read_chunk(start, end, READ_BYTES_MAX).await
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        read_packed(self.log.vote())
    }
}

impl RaftLogStorage<Types> for RaftLog {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<Types>, io::Error> {
        let last_purged_log_id: Option<LogId> =
            read_packed(self.log.purged().map(|purged| purged.position))?;
        let last = self.log.last().map_err(fatal)?.map(|record| record.0.log_id);
        Ok(LogState { last_log_id: last.or(last_purged_log_id), last_purged_log_id })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        fault_point!("vote.save.before");
        if planted::is(Planted::VoteNotPersisted) {
            return Ok(());
        }
        write_durably(|done| self.log.save_vote(pack(vote), done)).await?;
        fault_point!("vote.save.after");
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        if let Some(committed) = committed {
            self.log.save_committed(pack(&committed));
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        read_packed(self.log.committed())
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let records: Vec<LogRecord> = entries.into_iter().map(LogRecord).collect();
        let flush_signals: Vec<_> = records
            .iter()
            .filter_map(|record| proposal_of(&record.0)?.take_flush_signal())
            .collect();
        let done = move |result| {
            callback.io_completed(result);
            for signal in flush_signals {
                // The batcher may have stopped waiting. A failed write needs no report here,
                // because the callback above stops the core.
                let _ = signal.send(());
            }
        };

        self.log.append(records, Box::new(done));
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> Result<(), io::Error> {
        write_durably(|done| self.log.truncate_after(last.map(|last| last.index()), done)).await
    }

    async fn purge(&mut self, upto: LogId) -> Result<(), io::Error> {
        // Do not make the core wait. Later writes are ordered after the purge, and fail if it
        // failed.
        self.log.purge(upto.index(), pack(&upto), Box::new(|_| ()));
        Ok(())
    }
}
