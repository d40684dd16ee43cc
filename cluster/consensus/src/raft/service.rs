//! The receiving side of Raft's messages.

use crate::mesh::message::{RaftCall, Response};
use crate::raft::leader_contact::LeaderContact;
use crate::raft::machine::{DiskWork, Machine};
use crate::raft::meters::Meters;
use crate::raft::metrics_view::MetricsView;
use crate::raft::restart::RestartGuard;
use crate::raft::types::{Raft, SnapshotMeta, Types, Vote, pack, unpack};
use crate::space::{Level, Space};
use bytes::Bytes;
use futures::{FutureExt, StreamExt};
use openraft::error::Fatal;
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, StreamAppendResult, TransferLeaderRequest,
    VoteRequest, VoteResponse,
};
use openraft::storage::Snapshot;
use parking_lot::Mutex;
use saltern_store::{Manifest, Receiving, Snapshots, StoreError};
use saltern_wire::MasterId;
use saltern_wire::io::{Link, LinkReceiver};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

/// Requests of an append stream that wait for the core. openraft buffers as many again.
const APPENDS_QUEUED_MAX: usize = 64;

/// How long a leader waits for the refusal of a stream of entries by a disk that is exhausted.
const SPENT_PAUSE: Duration = Duration::from_secs(1);

/// Answers other masters' Raft messages.
pub struct RaftService {
    raft: Raft,
    metrics_view: MetricsView,
    snapshots: Arc<Snapshots>,
    disk_work: DiskWork,
    space: Space,
    meters: Arc<Meters>,
    /// Snapshots on their way here, by sender. A leader sends one at a time.
    receiving: Mutex<BTreeMap<MasterId, Arc<Receiving>>>,
    /// Told of every leader that is heard.
    leader_contact: Arc<LeaderContact>,
    guard: Arc<RestartGuard>,
}

impl RaftService {
    /// For a running core.
    pub(super) fn new(
        raft: Raft,
        metrics_view: MetricsView,
        machine: &Machine,
        meters: Arc<Meters>,
        leader_contact: Arc<LeaderContact>,
        guard: Arc<RestartGuard>,
    ) -> Self {
        let snapshots = Arc::clone(machine.snapshots());
        let disk_work = machine.disk_work().clone();
        let space = machine.space().clone();
        let receiving = Mutex::default();
        Self {
            raft,
            metrics_view,
            snapshots,
            disk_work,
            space,
            meters,
            receiving,
            leader_contact,
            guard,
        }
    }

    /// Refuses what would go onto a disk that is exhausted. Heartbeats are not concerned.
    fn require_room(&self) -> Result<(), String> {
        let room = self.space.room();
        if room.level() == Level::Exhausted { Err(room.to_string()) } else { Ok(()) }
    }

    /// Whether `master` is a member of the group, as far as this member's log says. The log knows
    /// its members from the first moment on, when the truth, which is applied later, may not know
    /// them yet.
    pub fn is_member(&self, master: MasterId) -> bool {
        self.metrics_view.metrics().membership_config.membership().get_node(&master.0).is_some()
    }

    /// Answers one message.
    pub async fn answer(&self, from: MasterId, call: RaftCall) -> Response {
        match self.try_answer(from, call).await {
            Ok(response) => response,
            Err(cause) => Response::Failed(cause),
        }
    }

    async fn try_answer(&self, from: MasterId, call: RaftCall) -> Result<Response, String> {
        match call {
            RaftCall::Append(bytes) => {
                let rpc: AppendEntriesRequest<Types> = unpack(&bytes)?;
                if !rpc.entries.is_empty() {
                    return Err("entries come in streams of their own".into());
                }

                self.guard.admit_leader(&rpc.vote, rpc.leader_commit.as_ref())?;
                let word = self.leader_contact.word(committed_of_its_own(&rpc));
                let answer = self.take_heartbeat(rpc).await?;
                if answer.is_success() {
                    self.leader_contact.hear(word);
                }
                reply(&answer)
            }
            RaftCall::Vote(bytes) => {
                let rpc: VoteRequest<Types> = unpack(&bytes)?;
                if !self.guard.may_elect(rpc.last_log_id.as_ref()) {
                    return self.deny_vote(rpc).await;
                }
                reply(&self.raft.vote(rpc).await.map_err(text)?)
            }
            RaftCall::PreVote(bytes) => {
                let rpc: VoteRequest<Types> = unpack(&bytes)?;
                if !self.guard.may_elect(rpc.last_log_id.as_ref()) {
                    return self.deny_vote(rpc).await;
                }
                reply(&self.raft.pre_vote(rpc).await.map_err(text)?)
            }
            RaftCall::TransferLeader(bytes) => {
                let rpc: TransferLeaderRequest<Types> = unpack(&bytes)?;
                self.guard.admit_leader(rpc.from_leader(), None)?;
                reply(&self.raft.handle_transfer_leader(rpc).await.map_err(text)?)
            }
            RaftCall::SnapshotBegin(manifest) => self.begin(from, manifest).await,
            RaftCall::SnapshotChunk { file, offset, data } => {
                self.chunk(from, file, offset, data).await
            }
            RaftCall::SnapshotFinish { vote, meta } => self.finish(from, &vote, &meta).await,
        }
    }

    /// Says no to a candidate, with this master's vote and the end of its log, which a pre-vote
    /// reads without changing them.
    async fn deny_vote(&self, rpc: VoteRequest<Types>) -> Result<Response, String> {
        reply(&VoteResponse { vote_granted: false, ..self.raft.pre_vote(rpc).await.map_err(text)? })
    }

    /// Answers a heartbeat once the core has taken it. The core's own answer comes when all entries
    /// before it are on this disk: while the disks of a majority are slow, no follower would seem
    /// to follow the leader any more, and it would be deposed for nothing.
    async fn take_heartbeat(
        &self,
        rpc: AppendEntriesRequest<Types>,
    ) -> Result<AppendEntriesResponse<Types>, String> {
        let vote = rpc.vote.clone();
        let answer = self.raft.append_entries(rpc);
        let (tell, told) = oneshot::channel();

        // If the disk was faster, the receiver is gone.
        let look = self.raft.external_request(move |state| {
            let _ = tell.send(*state.vote_ref() == vote);
        });
        tokio::pin!(answer);

        // The core takes both in this order, and a new vote is on the disk before it takes anything
        // else.
        let follows = tokio::select! {
            biased;
            answer = &mut answer => return answer.map_err(text),
            follows = async { look.await.map_err(text)?; told.await.map_err(text) } => follows?,
        };

        // A refusal waits for no disk, and is there by now.
        match answer.as_mut().now_or_never() {
            Some(answer) => answer.map_err(text),
            None if follows => Ok(AppendEntriesResponse::Success),
            None => answer.await.map_err(text),
        }
    }

    async fn begin(&self, from: MasterId, manifest: Vec<u8>) -> Result<Response, String> {
        let manifest = Manifest::decode(&manifest).map_err(text)?;
        let room = self.space.room();
        let bytes = manifest.files.iter().map(|file| file.len).sum::<u64>();
        if room.free_bytes.saturating_sub(bytes) < room.reserve_bytes / 2 {
            return Err(format!("a snapshot of {bytes} bytes does not fit: {room}"));
        }

        let id = manifest.id.clone();
        let all = manifest.bytes();
        let snapshots = Arc::clone(&self.snapshots);
        let begin = move || {
            let receiving = snapshots.receive(manifest)?;
            let missing = receiving.missing()?;
            Ok::<_, StoreError>((receiving, missing))
        };
        let (receiving, missing) = self.disk_work.run(begin).await.map_err(text)?.map_err(text)?;
        let lacking = missing.iter().map(|piece| piece.len).sum::<u64>();
        let kept = all.saturating_sub(lacking);
        self.meters.kept(kept);
        tracing::info!(%from, id, bytes = all, here_already = kept, files_missing = missing.len(), "receiving a snapshot");
        self.receiving.lock().insert(from, Arc::new(receiving));
        Ok(Response::SnapshotMissing(
            missing.into_iter().map(|piece| (piece.file, piece.offset)).collect(),
        ))
    }

    async fn chunk(
        &self,
        from: MasterId,
        file: String,
        offset: u64,
        data: Vec<u8>,
    ) -> Result<Response, String> {
        let receiving =
            self.receiving.lock().get(&from).cloned().ok_or("no snapshot was announced")?;
        let len = data.len() as u64;
        let write = move || receiving.write_chunk(&file, offset, &data);
        self.disk_work.run(write).await.map_err(text)?.map_err(text)?;
        self.meters.received(len);
        self.leader_contact.hear(self.leader_contact.word(None));
        Ok(Response::Done)
    }

    async fn finish(&self, from: MasterId, vote: &[u8], meta: &[u8]) -> Result<Response, String> {
        let vote: Vote = unpack(vote)?;
        self.guard.admit_leader(&vote, None)?;
        let meta: SnapshotMeta = unpack(meta)?;
        let receiving = self.receiving.lock().remove(&from).ok_or("no snapshot was announced")?;
        let _held = self.snapshots.hold(&receiving.manifest().id);
        let snapshot =
            self.disk_work.run(move || receiving.finish()).await.map_err(text)?.map_err(text)?;
        let answer = self
            .raft
            .install_full_snapshot(vote, Snapshot { meta, snapshot })
            .await
            .map_err(text)?;
        self.leader_contact.hear(self.leader_contact.word(None));
        reply(&answer.vote)
    }

    /// Serves an append stream until its connection closes. After a refused append the sender
    /// starts afresh on the same connection, with nothing on its way; so does this side.
    pub async fn replicate(&self, from: MasterId, link: Link) {
        let Link { mut sender, mut receiver, .. } = link;
        loop {
            if let Err(cause) = self.require_room() {
                // The leader tries again at once; this is how often.
                tracing::debug!(%from, cause, "entries are not taken");
                return tokio::time::sleep(SPENT_PAUSE).await;
            }

            let (queue, requests) = mpsc::channel(APPENDS_QUEUED_MAX);
            let requests = tokio_stream(requests);
            let results = self.raft.stream_append(requests);
            tokio::pin!(results);

            // What the requests said that the core has not taken yet. Results come in their order,
            // one for each.
            let mut words = VecDeque::new();
            loop {
                tokio::select! {
                    result = results.next() => match result {
                        Some(Ok(result)) => {
                            let refused = result.is_err();
                            if let Some(word) = words.pop_front()
                                && !refused
                            {
                                self.leader_contact.hear(word);
                            }
                            if sender.send(Bytes::from(pack::<StreamAppendResult<Types>>(&result))).await.is_err() {
                                return;
                            }
                            if refused {
                                break;
                            }
                        }
                        // This master was asked to stop while the leader was still sending entries.
                        Some(Err(Fatal::Stopped)) => return,
                        Some(Err(error)) => {
                            tracing::error!(%error, "the Raft core stopped while appending");
                            return;
                        }
                        None => return,
                    },
                    request = next_request(&mut receiver, &queue, &self.guard) => match request {
                        Ok(_) if self.space.level() == Level::Exhausted => return tokio::time::sleep(SPENT_PAUSE).await,
                        Ok(committed) => words.push_back(self.leader_contact.word(committed)),
                        Err(cause) => {
                            tracing::debug!(%from, cause, "an append stream ended");
                            return;
                        }
                    }
                }
            }
        }
    }
}

/// Takes one request from the wire to the queue, and tells how far its sender says that the truth
/// is. Room in the queue is awaited first, so that cancelling loses nothing.
async fn next_request(
    receiver: &mut Box<dyn LinkReceiver>,
    queue: &mpsc::Sender<AppendEntriesRequest<Types>>,
    guard: &RestartGuard,
) -> Result<Option<u64>, String> {
    let room = queue.reserve().await.map_err(text)?;
    let message = receiver.recv().await.map_err(text)?;
    let rpc: AppendEntriesRequest<Types> = unpack(&message)?;
    guard.admit_leader(&rpc.vote, rpc.leader_commit.as_ref())?;
    let committed = committed_of_its_own(&rpc);
    room.send(rpc);
    Ok(committed)
}

fn tokio_stream<T: Send + 'static>(
    receiver: mpsc::Receiver<T>,
) -> impl futures::Stream<Item = T> + Send + 'static {
    futures::stream::unfold(receiver, |mut receiver| async move {
        Some((receiver.recv().await?, receiver))
    })
}

/// How far the truth is, as the sender says; `None` if it has committed nothing in its own term
/// yet.
fn committed_of_its_own(rpc: &AppendEntriesRequest<Types>) -> Option<u64> {
    let committed = rpc.leader_commit.as_ref()?;
    (committed.committed_leader_id().term == rpc.vote.leader_id().term).then(|| committed.index())
}

fn reply<T: Serialize + DeserializeOwned + Clone>(value: &T) -> Result<Response, String> {
    Ok(Response::Raft(pack(value)))
}

fn text(error: impl std::fmt::Display) -> String {
    error.to_string()
}
