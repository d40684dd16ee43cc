//! openraft's view of [`saltern_store::Tables`]: applies what is committed, and builds and installs
//! snapshots.

use crate::raft::subscribers::{Filter, LAG_MAX, Observer, Subscribers};
use crate::raft::types::{
    Entry, LogId, Logged, Membership, SnapshotMeta, Types, Written, pack, unpack,
};
use crate::space::{Level, Space};
use futures::{Stream, StreamExt};
use openraft::alias::SnapshotOf;
use openraft::storage::{
    ApplyResponder, EntryResponder, RaftSnapshotBuilder, RaftStateMachine, Snapshot,
};
use openraft::{EntryPayload, OptionalSend};
use saltern_store::command::{Command, Effect, JobCommand, Proposal, Reply};
use saltern_store::{
    AppliedEntry, Item, Payload, Snapshot as Files, Snapshots, StoreError, Tables,
};
use saltern_wire::LogIndex;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::{broadcast, watch};

/// Entries that one batch carries into the state. What is ready goes together; nothing waits to
/// fill it.
const APPLY_BATCH_MAX: usize = 256;

/// Pause before a snapshot for which there was no room is tried again: room is looked at as often.
const SNAPSHOT_RETRY: Duration = Duration::from_secs(5);

/// Bytes of entries that one batch carries into the state: readers wait for a batch, so it takes
/// milliseconds.
const APPLY_BYTES_MAX: usize = 1024 * 1024;

/// Bytes of entries that are applied faster than a thread of their own is woken.
const SHORT_BYTES_MAX: usize = 4 * 1024;

/// Where long disk work runs.
#[derive(Debug, Clone)]
pub enum DiskWork {
    /// On blocking threads: production.
    Threads {
        /// The process's own runtime.
        common: Handle,
        /// A runtime with one blocking thread, which applies entries. Threads in turn would each
        /// free what the last one allocated.
        apply: Handle,
    },
    /// In place: the simulation, which has one thread.
    InPlace,
}

impl DiskWork {
    /// The runtime whose threads bear long work, if there is one beside the group's.
    pub fn runtime(&self) -> Option<&Handle> {
        match self {
            Self::Threads { common, .. } => Some(common),
            Self::InPlace => None,
        }
    }

    /// Runs `work` and waits for it.
    pub async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        match self {
            Self::InPlace => Ok(work()),
            Self::Threads { common, .. } => {
                common.spawn_blocking(work).await.map_err(io::Error::other)
            }
        }
    }

    /// Runs `work` on the thread that applies entries.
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

    /// Runs `work` that takes a moment on a worker of the common runtime, where the tasks that it
    /// wakes go on without a hand-over.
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

/// The state of this master, as openraft drives it.
#[derive(Clone)]
pub struct Machine {
    state: Arc<Tables>,
    snapshots: Arc<Snapshots>,
    disk_work: DiskWork,
    space: Space,
    subscribers: Arc<Subscribers>,
    /// Index of the newest applied entry.
    applied: watch::Sender<u64>,
}

impl Machine {
    /// Over an open state.
    pub fn new(
        state: Arc<Tables>,
        snapshots: Arc<Snapshots>,
        disk_work: DiskWork,
        space: Space,
    ) -> Self {
        let applied = watch::Sender::new(state.applied_index());
        Self {
            state,
            snapshots,
            disk_work,
            space,
            subscribers: Arc::new(Subscribers::new(LAG_MAX)),
            applied,
        }
    }

    /// Hears of every entry that is applied from now on.
    pub fn effects(&self) -> broadcast::Receiver<Arc<AppliedEntry>> {
        self.subscribers.subscribe()
    }

    /// Hears of those that have an effect which passes `filter`, and may lag behind by `lag_max` of
    /// them.
    pub fn filtered_effects(
        &self,
        filter: Filter,
        lag_max: usize,
    ) -> broadcast::Receiver<Arc<AppliedEntry>> {
        self.subscribers.subscribe_to(filter, lag_max)
    }

    /// Has `observer` called with every entry that is applied from now on.
    pub fn observe(&self, observer: Observer) {
        self.subscribers.observe(observer);
    }

    /// Follows the index of the newest applied entry.
    pub fn applied(&self) -> watch::Receiver<u64> {
        self.applied.subscribe()
    }

    /// The tables.
    pub fn tables(&self) -> &Arc<Tables> {
        &self.state
    }

    /// Snapshots on this master's disk.
    pub fn snapshots(&self) -> &Arc<Snapshots> {
        &self.snapshots
    }

    /// The room on this master's disk.
    pub fn space(&self) -> &Space {
        &self.space
    }

    /// Where this master's long disk work runs.
    pub fn disk_work(&self) -> &DiskWork {
        &self.disk_work
    }

    /// Applies `entries` and tells of them. Never on the group's thread, however short they are: a
    /// reader that holds the state, or an engine that holds writes, would hold up every heartbeat.
    async fn apply_elsewhere(&self, entries: Vec<Entry>) -> io::Result<Vec<Written>> {
        let machine = self.clone();
        if entries.iter().filter_map(logged).map(Logged::len).sum::<usize>() <= SHORT_BYTES_MAX {
            let items = items(&self.state, &entries)?;
            let is_short = self.state.applies_promptly(&items);
            let work = move || Ok(machine.tell(&entries, &machine.apply_items(&items)?));
            return if is_short {
                self.disk_work.run_short(work).await?
            } else {
                self.disk_work.run_apply(work).await?
            };
        }

        let work = move || {
            io::Result::Ok((machine.apply_items(&items(&machine.state, &entries)?)?, entries))
        };
        let (applied, entries) = self.disk_work.run_apply(work).await??;

        // From here: a thread of lower priority would give way to each of the many tasks that it
        // wakes.
        Ok(self.tell(&entries, &applied))
    }

    fn apply_items(&self, items: &[Item]) -> io::Result<Vec<Arc<AppliedEntry>>> {
        Ok(self.subscribers.notify_observers(self.state.apply(items).map_err(io::Error::other)?))
    }

    /// Tells writers and subscribers what `entries` did, and gives the answers for the core.
    fn tell(&self, entries: &[Entry], applied: &[Arc<AppliedEntry>]) -> Vec<Written> {
        // Before any answer is sent: a writer finds its write applied and need not wait for it.
        self.applied.send_replace(self.state.applied_index());
        self.subscribers.send(applied);

        let mut answers = Vec::with_capacity(entries.len());
        for (entry, applied) in entries.iter().zip(applied) {
            let answer = logged(entry).map(|_| applied.applied.clone());
            let mut written =
                Written { revision: LogIndex(applied.index), time: applied.time, applied: answer };
            if let Some(writer) = logged(entry).and_then(Logged::take_writer) {
                // It may have given up.
                let _ = writer.send(Ok(Written { applied: written.applied.take(), ..written }));
            }
            answers.push(written);
        }

        answers
    }

    /// Announces a job as open before it is committed. Only for the planted bug that publishes too
    /// early.
    pub(super) fn announce(&self, proposal: &Proposal) {
        let Command::Job(JobCommand::Open { job }) = &proposal.command else { return };
        let Ok(jid) = job.peek().map(|job| job.jid) else { return };
        let revision = self.state.revision();
        let time = self.state.time();
        let effects = vec![Effect::JobOpened { job: job.clone(), jid }];
        let entry =
            AppliedEntry { index: revision.0, revision, time, applied: Ok(Reply::Done), effects };
        self.subscribers.send(&[Arc::new(entry)]);
    }

    /// Replaces the state by a snapshot, and returns the entry that says so.
    fn install(&self, files: &Files) -> Result<Vec<Arc<AppliedEntry>>, StoreError> {
        self.snapshots.install(&self.state, files)?;
        let revision = self.state.revision();
        let time = self.state.time();
        let effects = vec![Effect::Replaced];
        let replaced =
            AppliedEntry { index: revision.0, revision, time, applied: Ok(Reply::Done), effects };
        Ok(self.subscribers.notify_observers(vec![replaced]))
    }

    fn meta(&self) -> io::Result<(Option<LogId>, Membership)> {
        let position = self
            .state
            .position()
            .map(|bytes| unpack(&bytes))
            .transpose()
            .map_err(io::Error::other)?;

        let membership = self
            .state
            .membership()
            .map(|bytes| unpack(&bytes))
            .transpose()
            .map_err(io::Error::other)?;
        Ok((position, membership.unwrap_or_default()))
    }

    fn offer(files: Files) -> io::Result<SnapshotOf<Types, Files>> {
        let position = files.manifest.position.as_deref().map(unpack).transpose();
        let last_log_id = position.map_err(io::Error::other)?;
        let membership = files.manifest.membership.as_deref().map(unpack).transpose();
        let last_membership = membership.map_err(io::Error::other)?.unwrap_or_default();
        Ok(Snapshot { meta: SnapshotMeta { last_log_id, last_membership }, snapshot: files })
    }
}

/// The proposal in an entry, if it holds one.
pub(super) fn logged(entry: &Entry) -> Option<&Logged> {
    match &entry.payload {
        EntryPayload::Normal(logged) => Some(logged),
        EntryPayload::Blank | EntryPayload::Membership(_) => None,
    }
}

/// Log entries for one call of [`Tables::apply`], which keeps the position of the last one only.
pub(super) fn items(state: &Tables, entries: &[Entry]) -> io::Result<Vec<Item>> {
    let mut items =
        entries.iter().map(|entry| item(state, entry)).collect::<io::Result<Vec<_>>>()?;
    if let Some((item, entry)) = items.last_mut().zip(entries.last()) {
        item.position = pack(&entry.log_id);
    }
    Ok(items)
}

/// One of them, without its position. Its bytes are what was written (the log checks that), so that
/// a command which does not decode is one of a newer build: this master stops until it is upgraded.
fn item(state: &Tables, entry: &Entry) -> io::Result<Item> {
    let index = entry.log_id.index();
    let payload = match &entry.payload {
        EntryPayload::Blank => Payload::Blank,
        EntryPayload::Membership(membership) => {
            let stored = Membership::new(Some(entry.log_id.clone()), membership.clone());
            Payload::Membership(pack(&stored))
        }
        EntryPayload::Normal(logged) => {
            let proposal = logged.proposal();
            Payload::Proposal(
                proposal.map_err(|error| io::Error::other(state.refuse_entry(index, &error)))?,
            )
        }
    };
    Ok(Item { index, position: Vec::new(), payload })
}

/// Cuts what is ready into batches of bounded size, at least one entry each.
fn pieces(ready: Vec<EntryResponder<Types>>) -> Vec<Vec<EntryResponder<Types>>> {
    let mut pieces = Vec::<Vec<_>>::new();
    let mut bytes = 0_usize;
    for (entry, responder) in ready {
        let len = logged(&entry).map_or(0, Logged::len);
        bytes += len;

        match pieces.last_mut().filter(|_| bytes <= APPLY_BYTES_MAX) {
            Some(piece) => piece.push((entry, responder)),
            None => {
                pieces.push(vec![(entry, responder)]);
                bytes = len;
            }
        }
    }

    pieces
}

impl RaftStateMachine<Types> for Machine {
    type SnapshotData = Files;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, Membership), io::Error> {
        self.meta()
    }

    async fn apply<Strm>(&mut self, entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<Types>, io::Error>> + Unpin + OptionalSend,
    {
        let mut batches = entries.ready_chunks(APPLY_BATCH_MAX);
        while let Some(batch) = batches.next().await {
            for piece in pieces(batch.into_iter().collect::<io::Result<_>>()?) {
                let (entries, responders): (_, Vec<Option<ApplyResponder<Types>>>) =
                    piece.into_iter().unzip();
                for (responder, written) in
                    responders.into_iter().zip(self.apply_elsewhere(entries).await?)
                {
                    if let Some(responder) = responder {
                        responder.send(written);
                    }
                }
            }
        }

        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(
        &mut self,
        _meta: &SnapshotMeta,
        files: Files,
    ) -> Result<(), io::Error> {
        let machine = self.clone();
        let replaced =
            self.disk_work.run(move || machine.install(&files)).await?.map_err(io::Error::other)?;
        self.applied.send_replace(self.state.applied_index());
        self.subscribers.send(&replaced);
        tracing::info!(index = self.state.applied_index(), "installed a snapshot");
        Ok(())
    }

    async fn get_current_snapshot(
        &mut self,
    ) -> Result<Option<SnapshotOf<Types, Files>>, io::Error> {
        self.snapshots.current().map(Self::offer).transpose()
    }
}

impl RaftSnapshotBuilder<Types> for Machine {
    type SnapshotData = Files;

    async fn build_snapshot(&mut self) -> Result<SnapshotOf<Types, Files>, io::Error> {
        loop {
            // It costs room before the log that it covers gives some back.
            self.space.wait_for(Level::Low).await;

            let state = Arc::clone(&self.state);
            let snapshots = Arc::clone(&self.snapshots);
            match self.disk_work.run(move || snapshots.create(&state)).await? {
                Ok(files) => return Self::offer(files),
                // An error would end the core, and nothing is lost without this snapshot: the log
                // is kept meanwhile.
                Err(error @ (StoreError::Full { .. } | StoreError::Descriptors { .. })) => {
                    tracing::warn!(%error, "no snapshot was made; trying again");
                    tokio::time::sleep(SNAPSHOT_RETRY).await;
                }
                Err(error) => return Err(io::Error::other(error)),
            }
        }
    }
}
