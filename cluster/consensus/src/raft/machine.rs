//! Implements openraft's state machine on top of [`saltern_store::Tables`]. It applies committed
//! entries, and builds and installs snapshots.

use crate::raft::log::RaftLog;
use crate::raft::subscribers::{Filter, LAG_MAX, Observer, Subscribers};
use crate::raft::types::{
    EncodedProposal, Entry, LogId, Membership, SnapshotMeta, Types, Written, pack, unpack,
};
use crate::space::{SpaceLevel, SpaceMonitor};
use futures::{Stream, StreamExt};
use openraft::alias::SnapshotOf;
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine, Snapshot};
use openraft::{EntryPayload, OptionalSend};
use saltern_store::command::{Command, Effect, JobCommand, Proposal, Reply};
use saltern_store::{
    AppliedEntry, CommittedEntry, Payload, Snapshot as Files, Snapshots, StoreError, Tables,
};
use saltern_system::panic;
use saltern_wire::LogIndex;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::{broadcast, watch};

/// The maximum number of entries that are applied to the tables in one batch. A batch takes the
/// entries that are ready, and never waits for more.
const APPLY_BATCH_MAX: usize = 256;

/// The delay before retrying a snapshot that failed for lack of disk space or file descriptors.
/// Free disk space is measured at the same interval.
const SNAPSHOT_RETRY: Duration = Duration::from_secs(5);

/// The maximum number of bytes of entries that are applied in one batch. Readers of the tables wait
/// while a batch is applied, so it should take only milliseconds.
const APPLY_BYTES_MAX: usize = 1024 * 1024;

/// The size in bytes up to which applying a batch of entries takes less time than waking the
/// dedicated apply thread.
const SHORT_BYTES_MAX: usize = 4 * 1024;

/// The threads on which slow disk work runs, so that it does not block Raft.
#[derive(Debug, Clone)]
pub enum DiskWork {
    /// Blocking threads. This is used in production.
    Threads {
        /// The main runtime of the process.
        common: Handle,
        /// A runtime with a single blocking thread, which applies log entries. With several threads
        /// taking turns, each would free memory that another one allocated.
        apply: Handle,
    },
    /// The caller's own thread. This is used by the simulation, which is single-threaded.
    InPlace,
}

impl DiskWork {
    /// Returns the main runtime, whose threads run slow work, or `None` if work runs in place.
    pub fn runtime(&self) -> Option<&Handle> {
        match self {
            Self::Threads { common, .. } => Some(common),
            Self::InPlace => None,
        }
    }

    /// Runs the blocking function `work` and returns its result.
    ///
    /// Fails if the runtime is shutting down. A panic in `work` counts as one of the caller.
    pub async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        match self {
            Self::InPlace => Ok(work()),
            Self::Threads { common, .. } => {
                panic::spawn_blocking_on(common, work).await.map_err(io::Error::other)
            }
        }
    }

    /// Runs `work` on the thread that applies log entries, and returns its result.
    async fn run_apply<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        match self {
            Self::InPlace => Ok(work()),
            Self::Threads { apply, .. } => {
                apply.spawn_blocking(work).await.map_err(io::Error::other)
            }
        }
    }

    /// Runs brief `work` on a worker thread of the main runtime, and returns its result. Tasks that
    /// `work` wakes can then continue on the same thread.
    async fn run_short<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        match self {
            Self::InPlace => Ok(work()),
            Self::Threads { common, .. } => {
                common.spawn(async move { work() }).await.map_err(io::Error::other)
            }
        }
    }
}

/// This master's Raft state machine. It applies committed entries to the tables, notifies
/// subscribers and manages snapshots.
#[derive(Clone)]
pub struct Machine {
    tables: Arc<Tables>,
    snapshots: Arc<Snapshots>,
    disk_work: DiskWork,
    space: SpaceMonitor,
    subscribers: Arc<Subscribers>,
    /// The index of the last applied entry.
    applied: watch::Sender<u64>,
}

impl Machine {
    /// Creates a state machine on top of open tables.
    pub fn new(
        tables: Arc<Tables>,
        snapshots: Arc<Snapshots>,
        disk_work: DiskWork,
        space: SpaceMonitor,
    ) -> Self {
        let applied = watch::Sender::new(tables.applied_index());
        Self {
            tables,
            snapshots,
            disk_work,
            space,
            subscribers: Arc::new(Subscribers::new(LAG_MAX)),
            applied,
        }
    }

    /// Subscribes to every log entry that is applied from now on.
    pub fn effects(&self) -> broadcast::Receiver<Arc<AppliedEntry>> {
        self.subscribers.subscribe()
    }

    /// Subscribes to the applied entries that have an effect which passes `filter`. The receiver
    /// misses entries if it falls more than `lag_max` of them behind.
    pub fn filtered_effects(
        &self,
        filter: Filter,
        lag_max: usize,
    ) -> broadcast::Receiver<Arc<AppliedEntry>> {
        self.subscribers.subscribe_to(filter, lag_max)
    }

    /// Registers `observer` to be called with every log entry that is applied from now on.
    pub fn observe(&self, observer: Observer) {
        self.subscribers.observe(observer);
    }

    /// Returns a receiver for the index of the last applied entry.
    pub fn applied(&self) -> watch::Receiver<u64> {
        self.applied.subscribe()
    }

    /// Returns the replicated tables.
    pub fn tables(&self) -> &Arc<Tables> {
        &self.tables
    }

    /// Returns the store of snapshots on this master's disk.
    pub fn snapshots(&self) -> &Arc<Snapshots> {
        &self.snapshots
    }

    /// Returns the monitor of free space on this master's disk.
    pub fn space(&self) -> &SpaceMonitor {
        &self.space
    }

    /// Returns the executor for this master's slow disk work.
    pub fn disk_work(&self) -> &DiskWork {
        &self.disk_work
    }

    /// Applies `entries` to the tables, notifies writers and subscribers, and returns one result
    /// per entry for the Raft core.
    ///
    /// Even a tiny batch is never applied on the Raft thread. A reader that holds the tables' lock,
    /// or a storage engine that stalls writes, would delay every heartbeat.
    async fn apply_off_thread(&self, entries: Vec<Entry>) -> io::Result<Vec<Written>> {
        let machine = self.clone();

        // Decode a small batch here. If it is also quick to apply, skip the apply thread.
        let bytes: usize = entries.iter().filter_map(proposal_of).map(EncodedProposal::len).sum();
        if bytes <= SHORT_BYTES_MAX {
            let items = decode_entries(&self.tables, &entries)?;
            let is_short = self.tables.applies_promptly(&items);
            let work = move || Ok(machine.publish_results(&entries, &machine.apply_items(&items)?));
            return if is_short {
                self.disk_work.run_short(work).await?
            } else {
                self.disk_work.run_apply(work).await?
            };
        }

        // Decode and apply a large batch on the apply thread.
        let work = move || {
            io::Result::Ok((
                machine.apply_items(&decode_entries(&machine.tables, &entries)?)?,
                entries,
            ))
        };
        let (applied, entries) = self.disk_work.run_apply(work).await??;

        // Notify from this thread. The apply thread has a lower priority, and would be preempted by
        // each of the many tasks that it wakes.
        Ok(self.publish_results(&entries, &applied))
    }

    /// Applies decoded entries to the tables, and passes the results to the observers.
    fn apply_items(&self, items: &[CommittedEntry]) -> io::Result<Vec<Arc<AppliedEntry>>> {
        Ok(self.subscribers.notify_observers(self.tables.apply(items).map_err(io::Error::other)?))
    }

    /// Sends the results of the applied `entries` to their writers and to subscribers. Returns one
    /// response per entry for the Raft core.
    fn publish_results(&self, entries: &[Entry], applied: &[Arc<AppliedEntry>]) -> Vec<Written> {
        // Publish the applied index before any reply, so that a writer never has to wait for its
        // own write to become visible.
        self.applied.send_replace(self.tables.applied_index());
        self.subscribers.send(applied);

        let mut responses = Vec::with_capacity(entries.len());
        for (entry, applied) in entries.iter().zip(applied) {
            let outcome = proposal_of(entry).map(|_| applied.applied.clone());
            let mut written =
                Written { revision: LogIndex(applied.index), time: applied.time, applied: outcome };
            if let Some(writer) = proposal_of(entry).and_then(EncodedProposal::take_writer) {
                // Move the outcome to the writer. The send fails if the writer has given up.
                let _ = writer.send(Ok(Written { applied: written.applied.take(), ..written }));
            }
            responses.push(written);
        }

        responses
    }

    /// Reports to subscribers that the job in `proposal` was opened, before it is committed. Only
    /// tests use this, to inject the bug of publishing a job too early.
    pub(super) fn announce_uncommitted_job(&self, proposal: &Proposal) {
        let Command::Job(JobCommand::Open { job }) = &proposal.command else { return };
        let Ok(jid) = job.decode_unverified().map(|job| job.jid) else { return };
        let revision = self.tables.revision();
        let time = self.tables.time();
        let effects = vec![Effect::JobOpened { job: job.clone(), jid }];
        let entry =
            AppliedEntry { index: revision.0, revision, time, applied: Ok(Reply::Done), effects };
        self.subscribers.send(&[Arc::new(entry)]);
    }

    /// Replaces the tables with the snapshot in `files`, and notifies the observers. Returns a
    /// synthetic entry with `Effect::SnapshotInstalled`, for the caller to send to subscribers.
    fn install(&self, files: &Files) -> Result<Vec<Arc<AppliedEntry>>, StoreError> {
        self.snapshots.install(&self.tables, files)?;
        let revision = self.tables.revision();
        let time = self.tables.time();
        let effects = vec![Effect::SnapshotInstalled];
        let replaced =
            AppliedEntry { index: revision.0, revision, time, applied: Ok(Reply::Done), effects };
        Ok(self.subscribers.notify_observers(vec![replaced]))
    }

    /// Returns the id of the last applied entry and the membership, as stored in the tables.
    fn applied_position_and_membership(&self) -> io::Result<(Option<LogId>, Membership)> {
        let position = self
            .tables
            .position()
            .map(|bytes| unpack(&bytes))
            .transpose()
            .map_err(io::Error::other)?;

        let membership = self
            .tables
            .membership()
            .map(|bytes| unpack(&bytes))
            .transpose()
            .map_err(io::Error::other)?;
        Ok((position, membership.unwrap_or_default()))
    }

    /// Wraps snapshot files in openraft's snapshot type, with the metadata from their manifest.
    fn to_raft_snapshot(files: Files) -> io::Result<SnapshotOf<Types, Files>> {
        let position = files.manifest.position.as_deref().map(unpack).transpose();
        let last_log_id = position.map_err(io::Error::other)?;
        let membership = files.manifest.membership.as_deref().map(unpack).transpose();
        let last_membership = membership.map_err(io::Error::other)?.unwrap_or_default();
        Ok(Snapshot { meta: SnapshotMeta { last_log_id, last_membership }, snapshot: files })
    }
}

/// Returns the proposal in `entry`, or `None` for a blank or membership entry.
pub(super) fn proposal_of(entry: &Entry) -> Option<&EncodedProposal> {
    match &entry.payload {
        EntryPayload::Normal(logged) => Some(logged),
        EntryPayload::Blank | EntryPayload::Membership(_) => None,
    }
}

/// Decodes log entries into the items for one call of [`Tables::apply`].
pub(super) fn decode_entries(
    tables: &Tables,
    entries: &[Entry],
) -> io::Result<Vec<CommittedEntry>> {
    entries.iter().map(|entry| decode_entry(tables, entry)).collect()
}

/// Decodes a log entry into an item for the tables.
///
/// Fails if the entry's command cannot be decoded. The log has already verified the bytes, so such
/// a command comes from a newer build, and this master stops until it is upgraded.
fn decode_entry(tables: &Tables, entry: &Entry) -> io::Result<CommittedEntry> {
    let index = entry.log_id.index();
    let payload = match &entry.payload {
        EntryPayload::Blank => Payload::Blank,
        EntryPayload::Membership(membership) => {
            let stored = Membership::new(Some(entry.log_id), membership.clone());
            Payload::Membership(pack(&stored))
        }
        EntryPayload::Normal(logged) => {
            let proposal = logged.proposal();
            Payload::Proposal(proposal.map_err(|error| {
                io::Error::other(tables.report_undecodable_entry(index, &error))
            })?)
        }
    };
    let proposal_bytes = match &entry.payload {
        EntryPayload::Normal(logged) => logged.len(),
        EntryPayload::Blank | EntryPayload::Membership(_) => 0,
    };
    Ok(CommittedEntry { index, position: pack(&entry.log_id), payload, proposal_bytes })
}

/// This master's [`Machine`], in the form that openraft requires.
pub struct RaftMachine {
    machine: Machine,
    log: RaftLog,
}

impl RaftMachine {
    /// Wraps `machine`, which applies the committed entries of `log`.
    pub(super) fn new(machine: Machine, log: RaftLog) -> Self {
        Self { machine, log }
    }

    /// Reads the next batch to apply: the first of the `committed` entries, and as many more as fit
    /// into [`APPLY_BYTES_MAX`] bytes.
    ///
    /// Fails if the log cannot be read, or does not have these entries.
    async fn read_batch(&self, committed: &[EntryResponder<Types>]) -> io::Result<Vec<Entry>> {
        let Some((first, _)) = committed.first() else { return Ok(Vec::new()) };
        let start = first.log_id.index();
        let end = start + committed.len() as u64;
        let batch = self.log.read_chunk(start, end, APPLY_BYTES_MAX).await?;

        let ids_match =
            batch.iter().zip(committed).all(|(read, (entry, _))| read.log_id == entry.log_id);
        if batch.is_empty() || !ids_match {
            return Err(io::Error::other(format!(
                "the Raft log lacks committed entries from index {start} on; this is a bug, so \
                 please report it"
            )));
        }
        Ok(batch)
    }
}

impl RaftStateMachine<Types> for RaftMachine {
    type SnapshotData = Files;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, Membership), io::Error> {
        self.machine.applied_position_and_membership()
    }

    /// Applies the entries of the log that have the ids of `entries`. They are read again, because
    /// [`RaftLog`] leaves out the proposals of `entries` to save memory.
    async fn apply<Strm>(&mut self, entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<Types>, io::Error>> + Unpin + OptionalSend,
    {
        let mut chunks = entries.ready_chunks(APPLY_BATCH_MAX);
        while let Some(chunk) = chunks.next().await {
            let mut committed = chunk.into_iter().collect::<io::Result<Vec<_>>>()?;
            while !committed.is_empty() {
                let batch = self.read_batch(&committed).await?;
                let results = self.machine.apply_off_thread(batch).await?;

                for ((_, responder), written) in committed.drain(..results.len()).zip(results) {
                    if let Some(responder) = responder {
                        responder.send(written);
                    }
                }
            }
        }

        Ok(())
    }

    /// Returns a builder. openraft sets `force` if it cannot start without a new snapshot.
    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<SnapshotBuilder> {
        Some(SnapshotBuilder { machine: self.machine.clone(), may_use_reserve: force })
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        SnapshotBuilder { machine: self.machine.clone(), may_use_reserve: false }
    }

    async fn install_snapshot(
        &mut self,
        _meta: &SnapshotMeta,
        files: Files,
    ) -> Result<(), io::Error> {
        let Machine { tables, disk_work, subscribers, applied, .. } = &self.machine;
        let machine = self.machine.clone();
        let replaced =
            disk_work.run(move || machine.install(&files)).await?.map_err(io::Error::other)?;
        applied.send_replace(tables.applied_index());
        subscribers.send(&replaced);
        tracing::info!(index = tables.applied_index(), "installed a Raft snapshot from the leader");
        Ok(())
    }

    async fn get_current_snapshot(
        &mut self,
    ) -> Result<Option<SnapshotOf<Types, Files>>, io::Error> {
        self.machine.snapshots.current().map(Machine::to_raft_snapshot).transpose()
    }
}

/// The builder of one snapshot of a [`Machine`].
pub struct SnapshotBuilder {
    machine: Machine,
    /// Whether the snapshot may take the disk space that is kept in reserve.
    may_use_reserve: bool,
}

impl RaftSnapshotBuilder<Types> for SnapshotBuilder {
    type SnapshotData = Files;

    async fn build_snapshot(&mut self) -> Result<SnapshotOf<Types, Files>, io::Error> {
        let Machine { tables, snapshots, disk_work, space, .. } = &self.machine;
        loop {
            // Wait for free disk space. A snapshot needs space before purging the log frees any.
            if !self.may_use_reserve {
                space.wait_for(SpaceLevel::Low).await;
            }

            let tables = Arc::clone(tables);
            let snapshots = Arc::clone(snapshots);
            match disk_work.run(move || snapshots.create(&tables)).await? {
                Ok(files) => return Machine::to_raft_snapshot(files),
                // Retry, because returning an error would stop the Raft core. Nothing is lost
                // without this snapshot, as the log is retained meanwhile.
                Err(error @ (StoreError::Full { .. } | StoreError::Descriptors { .. })) => {
                    tracing::warn!(%error, "cannot create a Raft snapshot because disk space or \
                                            file descriptors ran out; retrying, but free some disk \
                                            space or raise the limit on open files, whichever \
                                            `error` names");
                    tokio::time::sleep(SNAPSHOT_RETRY).await;
                }
                Err(error) => return Err(io::Error::other(error)),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::types::LogRecord;
    use futures::TryStreamExt;
    use openraft::entry::RaftEntry;
    use openraft::storage::RaftLogReader;
    use openraft::testing::log_id;
    use saltern_store::command::EventCommand;
    use saltern_store::kv::memory::MemoryEngine;
    use saltern_store::{FlushBy, Log, StoreHealth};
    use saltern_wire::opaque::Opaque;
    use saltern_wire::{LogicalTime, MasterId};
    use std::path::Path;

    /// Returns a state machine with empty tables, whose log has `count` proposals of `bytes` each.
    /// They are from term 1, and begin at index 1.
    fn machine_with_log(count: u64, bytes: usize) -> RaftMachine {
        let engine = Arc::new(MemoryEngine::new());
        let health = StoreHealth::new;
        let log = Log::open(&*engine, Path::new("/log"), FlushBy::Caller, health()).unwrap();
        let tables = Tables::open(engine.clone(), Path::new("/state"), health()).unwrap();
        let snapshots = Snapshots::open(engine, Path::new("/snapshots"), health()).unwrap();

        let data = Opaque::from_bytes(vec![0; bytes]);
        let proposal = Proposal {
            request: None,
            by: MasterId(1),
            stamp: LogicalTime::ZERO,
            command: Command::Event(EventCommand::Send { tag: "a".into(), data }),
            actor: None,
            api_response: None,
        };
        for index in 1..=count {
            let payload = EntryPayload::Normal(EncodedProposal::new(&proposal).unwrap());
            let entry = Entry::new(log_id::<Types>(1, 1, index), payload);
            log.append(vec![LogRecord(entry)], Box::new(Result::unwrap));
        }

        let space = SpaceMonitor::unlimited(MasterId(1));
        let machine = Machine::new(tables, Arc::new(snapshots), DiskWork::InPlace, space);
        RaftMachine::new(machine, RaftLog::new(log, DiskWork::InPlace))
    }

    async fn apply(machine: &mut RaftMachine, entries: Vec<Entry>) -> io::Result<()> {
        let without_responders = entries.into_iter().map(|entry| Ok((entry, None)));
        machine.apply(futures::stream::iter(without_responders)).await
    }

    #[tokio::test]
    async fn entries_that_wait_to_be_applied_hold_no_proposals() {
        // The log caches less than half of these entries.
        let mut machine = machine_with_log(120, 150 * 1024);
        let mut effects = machine.machine.effects();

        // Collect the range before any of it is applied, as openraft does.
        let waiting: Vec<Entry> =
            machine.log.entries_stream(1..=120).await.try_collect().await.unwrap();
        assert_eq!(waiting.iter().filter_map(proposal_of).count(), 0);
        apply(&mut machine, waiting).await.unwrap();

        for index in 1..=120 {
            let entry = effects.try_recv().unwrap();
            assert_eq!(entry.index, index);
            assert!(matches!(entry.applied, Ok(Reply::Sent { .. })), "{:?}", entry.applied);
        }
    }

    #[tokio::test]
    async fn a_committed_entry_that_the_log_lacks_is_not_applied() {
        let of_another_term = log_id::<Types>(2, 1, 1);
        let beyond_the_end = log_id::<Types>(1, 1, 2);
        for id in [of_another_term, beyond_the_end] {
            let mut machine = machine_with_log(1, 10);

            let applied = apply(&mut machine, vec![Entry::new_blank(id)]).await;

            assert!(applied.is_err(), "{id}");
            assert_eq!(machine.machine.tables.applied_index(), 0);
        }
    }
}
