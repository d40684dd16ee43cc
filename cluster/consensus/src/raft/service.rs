//! Handles the Raft messages that other masters send to this one: heartbeats, votes, streams of log
//! entries and snapshots.

use crate::mesh::message::{RaftCall, Response};
use crate::raft::leader_contact::LeaderContact;
use crate::raft::machine::{DiskWork, Machine};
use crate::raft::meters::Meters;
use crate::raft::metrics_view::MetricsView;
use crate::raft::restart::RestartGuard;
use crate::raft::types::{Raft, SnapshotMeta, Types, Vote, pack, unpack};
use crate::space::{SpaceLevel, SpaceMonitor};
use bytes::Bytes;
use futures::{FutureExt, StreamExt};
use openraft::error::Fatal;
use openraft::raft::{
    AppendEntriesRequest, AppendResult, StreamAppendResult, TransferLeaderRequest, VoteRequest,
    VoteResponse,
};
use openraft::storage::Snapshot;
use saltern_store::{IncomingSnapshot, Manifest, Snapshots, StoreError};
use saltern_system::lock::Mutex;
use saltern_wire::MasterId;
use saltern_wire::io::{Link, LinkReceiver};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

/// The maximum number of requests of one append stream that wait for the Raft core. openraft
/// buffers the same number again.
const APPENDS_QUEUED_MAX: usize = 64;

/// The delay before a master whose disk is full closes an append stream. The leader reconnects at
/// once, so this sets its retry interval.
const DISK_FULL_PAUSE: Duration = Duration::from_secs(1);

/// The handler of Raft messages from other masters.
pub struct RaftService {
    raft: Raft,
    metrics_view: MetricsView,
    snapshots: Arc<Snapshots>,
    disk_work: DiskWork,
    space: SpaceMonitor,
    meters: Arc<Meters>,
    /// The snapshots that are being received, by sending master. A leader sends one at a time.
    receiving: Mutex<BTreeMap<MasterId, Arc<IncomingSnapshot>>>,
    /// The record of contact with the leader, updated for every accepted leader message.
    leader_contact: Arc<LeaderContact>,
    guard: Arc<RestartGuard>,
}

impl RaftService {
    /// Creates the handler for a running Raft core.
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

    /// Fails with a description of the free space if this master's disk is full. Only streams of
    /// log entries are subject to this check, so heartbeats still get through.
    fn require_free_space(&self) -> Result<(), String> {
        let usage = self.space.disk_space();
        if usage.level() == SpaceLevel::Exhausted { Err(usage.to_string()) } else { Ok(()) }
    }

    /// Returns whether `master` is in the Raft membership according to this master's log. The log
    /// has the membership before the tables do, because entries are applied later.
    pub fn is_member(&self, master: MasterId) -> bool {
        self.metrics_view.metrics().membership_config.membership().get_node(&master.0).is_some()
    }

    /// Handles one Raft message from the master `from`. An error becomes `Response::Failed`.
    pub async fn handle(&self, from: MasterId, call: RaftCall) -> Response {
        match self.try_handle(from, call).await {
            Ok(response) => response,
            Err(reason) => Response::Failed(reason),
        }
    }

    /// Decodes a Raft message and passes it to the Raft core or to the snapshot receiver. Shortly
    /// after a restart, a leader or candidate whose log may be outdated is rejected first.
    async fn try_handle(&self, from: MasterId, call: RaftCall) -> Result<Response, String> {
        match call {
            RaftCall::Append(bytes) => {
                // A single append must be a heartbeat, because entries arrive through `replicate`.
                let rpc: AppendEntriesRequest<Types> = unpack(&bytes)?;
                if !rpc.entries.is_empty() {
                    return Err("refused a Raft heartbeat that contains log entries; this is a \
                                bug, or the masters run different versions; compare their \
                                versions, and please report it if they are the same"
                        .into());
                }

                self.guard.admit_leader(&rpc.vote, rpc.leader_commit.as_ref())?;

                // Note the leader's commit index and the time of its arrival. If the heartbeat is
                // accepted, this report is the evidence of how fresh this master's state is.
                let report = self.leader_contact.stamp_report(own_term_commit_index(&rpc));
                let result = self.handle_heartbeat(rpc).await?;
                if result.is_ok() {
                    self.leader_contact.record(report);
                }
                reply::<StreamAppendResult<Types>>(&result.map_err(Into::into))
            }
            RaftCall::Vote(bytes) => {
                let rpc: VoteRequest<Types> = unpack(&bytes)?;
                if !self.guard.may_elect(rpc.last_log_id.as_ref()) {
                    return self.deny_vote(rpc).await;
                }
                reply(&self.raft.vote(rpc).await.map_err(error_text)?)
            }
            RaftCall::PreVote(bytes) => {
                let rpc: VoteRequest<Types> = unpack(&bytes)?;
                if !self.guard.may_elect(rpc.last_log_id.as_ref()) {
                    return self.deny_vote(rpc).await;
                }
                reply(&self.raft.pre_vote(rpc).await.map_err(error_text)?)
            }
            RaftCall::TransferLeader(bytes) => {
                let rpc: TransferLeaderRequest<Types> = unpack(&bytes)?;
                self.guard.admit_leader(rpc.from_leader(), None)?;
                reply(&self.raft.handle_transfer_leader(rpc).await.map_err(error_text)?)
            }
            RaftCall::SnapshotBegin(manifest) => self.begin_snapshot(from, manifest).await,
            RaftCall::SnapshotChunk { file, offset, data } => {
                self.write_snapshot_chunk(from, file, offset, data).await
            }
            RaftCall::SnapshotFinish { vote, meta } => {
                self.finish_snapshot(from, &vote, &meta).await
            }
        }
    }

    /// Denies a vote request. The response carries this master's vote and last log id, which a
    /// pre-vote reads without changing anything.
    async fn deny_vote(&self, rpc: VoteRequest<Types>) -> Result<Response, String> {
        reply(&VoteResponse {
            vote_granted: false,
            ..self.raft.pre_vote(rpc).await.map_err(error_text)?
        })
    }

    /// Passes a heartbeat to the Raft core, and responds as soon as the core has accepted its
    /// sender as the leader.
    ///
    /// The core's own response can wait behind work on the disk, such as the installation of a
    /// snapshot. If heartbeats waited for that, a healthy leader could lose its quorum.
    async fn handle_heartbeat(
        &self,
        rpc: AppendEntriesRequest<Types>,
    ) -> Result<AppendResult<Types>, String> {
        let (vote, matching) = (rpc.vote, rpc.prev_log_id);
        let response = self.raft.append_entries(rpc);
        let (vote_sender, vote_matches) = oneshot::channel();

        // Check whether the core holds the sender's vote after the heartbeat. The receiver is gone
        // if the core's own response arrived first.
        let vote_check = self.raft.external_request(move |state| {
            let _ = vote_sender.send(*state.vote_ref() == vote);
        });
        tokio::pin!(response);

        // The core handles the heartbeat before the check. The vote need not be durable yet,
        // because the response says only that this master has seen no newer one.
        let follows = tokio::select! {
            biased;
            response = &mut response => return response.map_err(error_text),
            follows = async {
                vote_check.await.map_err(error_text)?;
                vote_matches.await.map_err(error_text)
            } => follows?,
        };

        // Prefer the core's own response, which may report a conflict.
        match response.as_mut().now_or_never() {
            Some(response) => response.map_err(error_text),
            None if follows => Ok(Ok(matching)),
            None => response.await.map_err(error_text),
        }
    }

    /// Starts to receive the snapshot that `manifest` describes from the master `from`. Responds
    /// with the files that are missing here, and the offset from which each is needed.
    ///
    /// Fails if the snapshot would leave free less than half of the disk space that is kept in
    /// reserve.
    async fn begin_snapshot(&self, from: MasterId, manifest: Vec<u8>) -> Result<Response, String> {
        let manifest = Manifest::decode(&manifest).map_err(error_text)?;
        let disk_space = self.space.disk_space();
        let bytes = manifest.files.iter().map(|file| file.len).sum::<u64>();
        if disk_space.free_bytes.saturating_sub(bytes) < disk_space.reserve_bytes / 2 {
            return Err(format!(
                "not enough disk space to receive a Raft snapshot of {bytes} bytes: {disk_space}; \
                 that master cannot catch up until you free some space on it"
            ));
        }

        // Find the missing parts. Some data may be here from an earlier transfer.
        let id = manifest.id.clone();
        let total_bytes = manifest.bytes();
        let snapshots = Arc::clone(&self.snapshots);
        let begin = move || {
            let receiving = snapshots.receive(manifest)?;
            let missing = receiving.missing()?;
            Ok::<_, StoreError>((receiving, missing))
        };
        let (receiving, missing) =
            self.disk_work.run(begin).await.map_err(error_text)?.map_err(error_text)?;

        let missing_bytes = missing.iter().map(|piece| piece.len).sum::<u64>();
        let present_bytes = total_bytes.saturating_sub(missing_bytes);
        self.meters.count_snapshot_reused(present_bytes);
        tracing::info!(
            %from,
            id,
            bytes = total_bytes,
            here_already = present_bytes,
            files_missing = missing.len(),
            "receiving a Raft snapshot from the leader to catch up"
        );

        self.receiving.lock().insert(from, Arc::new(receiving));
        Ok(Response::SnapshotMissing(
            missing.into_iter().map(|piece| (piece.file, piece.offset)).collect(),
        ))
    }

    /// Writes one chunk of the snapshot that `from` is sending. This counts as contact with the
    /// leader.
    async fn write_snapshot_chunk(
        &self,
        from: MasterId,
        file: String,
        offset: u64,
        data: Vec<u8>,
    ) -> Result<Response, String> {
        let receiving = self.receiving.lock().get(&from).cloned().ok_or(
            "received Raft snapshot data, but no transfer is in progress; the leader will start \
             again",
        )?;
        let len = data.len() as u64;
        let write = move || receiving.write_chunk(&file, offset, &data);
        self.disk_work.run(write).await.map_err(error_text)?.map_err(error_text)?;
        self.meters.count_snapshot_received(len);
        self.leader_contact.record(self.leader_contact.stamp_report(None));
        Ok(Response::Done)
    }

    /// Completes the snapshot received from `from`, installs it, and responds with this master's
    /// vote.
    async fn finish_snapshot(
        &self,
        from: MasterId,
        vote: &[u8],
        meta: &[u8],
    ) -> Result<Response, String> {
        let vote: Vote = unpack(vote)?;
        self.guard.admit_leader(&vote, None)?;
        let meta: SnapshotMeta = unpack(meta)?;

        let receiving = self.receiving.lock().remove(&from).ok_or(
            "cannot finish a Raft snapshot transfer, because none is in progress; the leader will \
             start again",
        )?;
        let _pin = self.snapshots.pin(&receiving.manifest().id);
        let snapshot = self
            .disk_work
            .run(move || receiving.finish())
            .await
            .map_err(error_text)?
            .map_err(error_text)?;

        let response = self
            .raft
            .install_full_snapshot(vote, Snapshot { meta, snapshot })
            .await
            .map_err(error_text)?;

        self.leader_contact.record(self.leader_contact.stamp_report(None));
        reply(&response.vote)
    }

    /// Receives a stream of appends from the leader `from` and sends back their results, until the
    /// connection closes.
    ///
    /// After a rejected append, both sides start a new stream on the same connection, with no
    /// requests in flight. If this master's disk is full, the connection is closed after a pause.
    pub async fn replicate(&self, from: MasterId, link: Link) {
        let Link { mut sender, mut receiver, .. } = link;
        loop {
            if let Err(reason) = self.require_free_space() {
                // The leader reconnects at once, so pause before closing the connection.
                tracing::debug!(%from, cause = reason, "refusing log entries from the leader until \
                                                        there is free disk space");
                tokio::time::sleep(DISK_FULL_PAUSE).await;
                return;
            }

            // Open a new stream of appends to the Raft core.
            let (queue, requests) = mpsc::channel(APPENDS_QUEUED_MAX);
            let requests = into_stream(requests);
            let results = self.raft.stream_append(requests);
            tokio::pin!(results);

            // Remember the commit index of each request until the core accepts the request. The
            // core returns one result per request, in order.
            let mut commit_reports = VecDeque::new();
            loop {
                tokio::select! {
                    result = results.next() => match result {
                        Some(Ok(result)) => {
                            let rejected = result.is_err();
                            if let Some(report) = commit_reports.pop_front()
                                && !rejected
                            {
                                self.leader_contact.record(report);
                            }

                            let result: StreamAppendResult<Types> = result.map_err(Into::into);
                            let message = Bytes::from(pack(&result));
                            if sender.send(message).await.is_err() {
                                return;
                            }
                            if rejected {
                                break;
                            }
                        }
                        // This master is shutting down while the leader still sends entries.
                        Some(Err(Fatal::Stopped)) => return,
                        Some(Err(error)) => {
                            tracing::error!(%error, "Raft stopped on this master while it was \
                                                     appending entries from the leader; check the \
                                                     disk and the errors logged before this one");
                            return;
                        }
                        None => return,
                    },
                    // `next_request` passes a request on to the core, and returns its commit index.
                    request = next_request(&mut receiver, &queue, &self.guard) => match request {
                        Ok(_) if self.space.level() == SpaceLevel::Exhausted => {
                            tokio::time::sleep(DISK_FULL_PAUSE).await;
                            return;
                        }
                        Ok(committed) => commit_reports.push_back(self.leader_contact.stamp_report(committed)),
                        Err(reason) => {
                            tracing::debug!(%from, cause = reason, "the stream of log entries from the leader ended; the leader will \
                                 reconnect");
                            return;
                        }
                    }
                }
            }
        }
    }
}

/// Moves one append request from the connection to `queue`. Returns the leader's commit index, or
/// `None` if the leader has committed nothing in its own term.
///
/// A slot in the queue is reserved first, so cancelling this future loses no request. Fails if the
/// connection or the queue is closed, the request is malformed, or `guard` rejects its sender.
async fn next_request(
    receiver: &mut Box<dyn LinkReceiver>,
    queue: &mpsc::Sender<AppendEntriesRequest<Types>>,
    guard: &RestartGuard,
) -> Result<Option<u64>, String> {
    let permit = queue.reserve().await.map_err(error_text)?;
    let message = receiver.recv().await.map_err(error_text)?;
    let rpc: AppendEntriesRequest<Types> = unpack(&message)?;
    guard.admit_leader(&rpc.vote, rpc.leader_commit.as_ref())?;
    let committed = own_term_commit_index(&rpc);
    permit.send(rpc);
    Ok(committed)
}

fn into_stream<T: Send + 'static>(
    receiver: mpsc::Receiver<T>,
) -> impl futures::Stream<Item = T> + Send + 'static {
    futures::stream::unfold(receiver, |mut receiver| async move {
        Some((receiver.recv().await?, receiver))
    })
}

/// Returns the commit index in an append request, or `None` if the sending leader has not yet
/// committed an entry of its own term.
fn own_term_commit_index(rpc: &AppendEntriesRequest<Types>) -> Option<u64> {
    let committed = rpc.leader_commit.as_ref()?;
    (committed.committed_leader_id().term == rpc.vote.leader_id().term).then(|| committed.index())
}

fn reply<T: Serialize + DeserializeOwned + Clone>(value: &T) -> Result<Response, String> {
    Ok(Response::Raft(pack(value)))
}

fn error_text(error: impl std::fmt::Display) -> String {
    error.to_string()
}
