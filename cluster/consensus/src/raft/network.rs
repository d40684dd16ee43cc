//! Sends openraft's messages to the other masters.
//!
//! Each peer gets three connections: one for log entries, one for heartbeats and votes, and one for
//! snapshots.

use crate::mesh::message::{Channel, RaftCall, Request, Response};
use crate::mesh::{DIAL_TIMEOUT, Mesh, MeshError};
use crate::raft::machine::Machine;
use crate::raft::meters::Meters;
use crate::raft::piggyback::piggyback;
use crate::raft::snapshot_transfer::{SnapshotSendError, SnapshotTransfer};
use crate::raft::types::{Types, Vote, pack, unpack};
use bytes::Bytes;
use futures::{Stream, StreamExt};
use openraft::alias::SnapshotOf;
use openraft::base::{BoxFuture, BoxStream};
use openraft::error::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, StreamAppendResult,
    TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{AnyError, OptionalSend};
use saltern_store::Snapshot as Files;
use saltern_system::lock::Mutex;
use saltern_wire::MasterId;
use saltern_wire::io::{Clock, Link};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::future::Future;
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// The maximum number of unacknowledged appends to one peer. With full messages, this keeps a link
/// with a latency of 200 ms busy.
const APPENDS_IN_FLIGHT_MAX: usize = 64;

/// The delay before an unreachable master is tried again.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The longest wait for an acknowledgement while appends are in flight. After it, the append stream
/// is abandoned.
const STREAM_SILENCE_MAX: Duration = Duration::from_secs(3);

/// The timeout for a heartbeat's response, in heartbeat intervals. The heartbeat fails after one
/// interval, but waiting longer lets slow round trips be measured too.
const HEARTBEAT_TIMEOUT_INTERVALS: u32 = 4;

/// A factory that creates a [`Network`] client for each peer master.
#[derive(Clone)]
pub struct NetworkFactory {
    mesh: Arc<Mesh>,
    machine: Machine,
    clock: Arc<dyn Clock>,
    meters: Arc<Meters>,
}

impl NetworkFactory {
    /// Creates a factory whose clients reach the other masters through `mesh`, and send the
    /// snapshots of the state machine `machine`.
    pub fn new(
        mesh: Arc<Mesh>,
        machine: Machine,
        clock: Arc<dyn Clock>,
        meters: Arc<Meters>,
    ) -> Self {
        Self { mesh, machine, clock, meters }
    }
}

impl RaftNetworkFactory<Types> for NetworkFactory {
    type Network = Network;

    async fn new_client(&mut self, target: u64, node: &openraft::impls::BasicNode) -> Network {
        let to = MasterId(target);
        match node.addr.parse() {
            Ok(address) => self.mesh.add_member_address(to, address),
            Err(error) => {
                tracing::warn!(%to, %error, "the Raft membership has an invalid address for a \
                                             master, which may therefore be unreachable; check \
                                             `saltern cluster status`")
            }
        }
        let Self { mesh, machine, clock, meters } = self.clone();
        Network { to, mesh, machine, clock, meters, is_heartbeat: false, stream: Mutex::new(None) }
    }

    async fn new_heartbeat_client(
        &mut self,
        target: u64,
        node: &openraft::impls::BasicNode,
    ) -> Network {
        Network { is_heartbeat: true, ..self.new_client(target, node).await }
    }
}

/// The client that sends Raft messages to one other master.
pub struct Network {
    to: MasterId,
    mesh: Arc<Mesh>,
    machine: Machine,
    clock: Arc<dyn Clock>,
    meters: Arc<Meters>,
    /// Whether this client is used only for heartbeats.
    is_heartbeat: bool,
    /// The connection for log entries. It is reused across append streams, because openraft opens a
    /// new stream each time that it searches for the follower's matching log position. The mutex is
    /// never locked, and only makes the type `Sync`.
    stream: Mutex<Option<Link>>,
}

fn unreachable(error: &dyn std::error::Error) -> Unreachable<Types> {
    Unreachable::new(&AnyError::error(error.to_string()))
}

fn network_error(cause: impl std::fmt::Display) -> NetworkError<Types> {
    NetworkError::new(&AnyError::error(cause.to_string()))
}

/// Converts a mesh error into openraft's error, distinguishing an unreachable peer from a request
/// that got no response.
fn call_error(error: &MeshError) -> RPCError<Types> {
    match error {
        MeshError::UnknownMaster(_) | MeshError::Unreachable { .. } => {
            RPCError::Unreachable(unreachable(error))
        }
        MeshError::Unanswered { .. } => RPCError::Network(network_error(error)),
    }
}

fn stream_error(error: RPCError<Types>) -> StreamingError<Types> {
    match error {
        RPCError::Timeout(error) => error.into(),
        RPCError::Unreachable(error) => error.into(),
        RPCError::Network(error) => error.into(),
        RPCError::RemoteError(error) => network_error(error).into(),
    }
}

/// Sends a Raft request to the master `to` on the control connection, and decodes the response.
///
/// Fails if the master is unreachable, does not respond in time, or sends an unexpected response.
pub(super) async fn call<A: Serialize + DeserializeOwned>(
    mesh: &Arc<Mesh>,
    to: MasterId,
    call: RaftCall,
    within: Duration,
) -> Result<A, RPCError<Types>> {
    let response = mesh
        .call(to, Channel::Control, &Request::Raft(call), within)
        .await
        .map_err(|e| call_error(&e))?;
    let Response::Raft(bytes) = response else {
        return Err(network_error(format!(
            "unexpected response to a Raft request: {response:?}; check that all masters run the \
             same version"
        ))
        .into());
    };
    unpack(&bytes).map_err(|cause| network_error(cause).into())
}

impl Network {
    async fn call<Q, A>(
        &self,
        wrap: fn(Vec<u8>) -> RaftCall,
        rpc: &Q,
        within: Duration,
    ) -> Result<A, RPCError<Types>>
    where
        Q: Serialize + DeserializeOwned + Clone,
        A: Serialize + DeserializeOwned,
    {
        call(&self.mesh, self.to, wrap(pack(rpc)), within).await
    }

    /// Sends a heartbeat and records its round-trip time. A successful response only confirms that
    /// the peer accepts this master as its leader. It acknowledges no log entries.
    ///
    /// Fails after `interval`, because openraft sends the next heartbeat only when this one ends.
    async fn send_heartbeat(
        &self,
        rpc: AppendEntriesRequest<Types>,
        interval: Duration,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        let mesh = Arc::clone(&self.mesh);
        let to = self.to;
        let clock = Arc::clone(&self.clock);
        let meters = Arc::clone(&self.meters);

        // A task of its own, so that the heartbeat is still measured after it has failed.
        let task = tokio::spawn(async move {
            let sent_at = clock.monotonic();
            let response = call::<StreamAppendResult<Types>>(
                &mesh,
                to,
                RaftCall::Append(pack(&rpc)),
                interval * HEARTBEAT_TIMEOUT_INTERVALS,
            )
            .await;
            let now = clock.monotonic();
            let round_trip = now.saturating_sub(sent_at);
            if response.is_ok() {
                meters.record_heartbeat(now, round_trip);
            }

            // Count a heartbeat as unanswered if it took longer than the interval, unless it could
            // not be sent at all.
            if round_trip > interval && !matches!(response, Err(RPCError::Unreachable(_))) {
                meters.count_unanswered_heartbeat();
            }
            response
        });

        let finished = tokio::time::timeout(interval, task)
            .await
            .map_err(|_| network_error("timed out waiting for the response to a Raft heartbeat"))?;
        let result = finished.unwrap_or_else(|error| {
            Err(network_error(format!(
                "sending a Raft heartbeat was interrupted: {error}; no action is needed unless \
                 this repeats"
            ))
            .into())
        })?;
        Ok(result.map_err(Into::into))
    }

    /// Transfers `snapshot` to the peer and has the peer install it. Returns the peer's vote.
    async fn send_snapshot(
        &self,
        vote: &Vote,
        snapshot: SnapshotOf<Types, Files>,
    ) -> Result<Vote, StreamingError<Types>> {
        let finish = RaftCall::SnapshotFinish { vote: pack(vote), meta: pack(&snapshot.meta) };
        let Self { to, mesh, machine, clock, meters, .. } = self;

        let files = &snapshot.snapshot;
        let limiter = Mutex::default();
        let send_result = SnapshotTransfer {
            to: *to,
            mesh,
            machine,
            clock,
            meters,
            files,
            rate_limiter: limiter,
        }
        .send(finish)
        .await;
        let bytes = send_result.map_err(|error| match error {
            SnapshotSendError::Mesh(error) => stream_error(call_error(&error)),
            SnapshotSendError::Refused(_)
            | SnapshotSendError::Store(_)
            | SnapshotSendError::Thread(_) => network_error(error).into(),
        })?;
        unpack(&bytes).map_err(|cause| network_error(cause).into())
    }
}

impl RaftNetworkV2<Types> for Network {
    type SnapshotData = Files;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        self.send_heartbeat(rpc, option.hard_ttl()).await
    }

    /// Sends a stream of append requests to the peer, and returns the stream of their results.
    ///
    /// openraft uses separate instances of this type for heartbeats and for log entries. Log
    /// entries are pipelined over a dedicated connection: several requests may be in flight at
    /// once.
    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<
        's,
        Result<BoxStream<'s, Result<AppendResult<Types>, RPCError<Types>>>, RPCError<Types>>,
    >
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + OptionalSend + Unpin + 'static,
    {
        Box::pin(async move {
            // Heartbeats are individual requests, and need no connection for log entries.
            if self.is_heartbeat {
                let network = &*self;
                let interval = option.hard_ttl();
                let beats: BoxStream<'s, _> =
                    Box::pin(input.then(move |rpc| network.send_heartbeat(rpc, interval)));
                return Ok(beats);
            }

            // Reuse the connection of the previous append stream, if it is still open.
            let mut input = piggyback(input, Arc::clone(&self.clock));
            if self.stream.get_mut().is_some() {
                let slot = self.stream.get_mut();
                let stream: BoxStream<'s, _> = Box::pin(pipeline(slot, input));
                return Ok(stream);
            }

            // Connect only when there is a request to send.
            let Some(first) = input.next().await else {
                let nothing: BoxStream<'s, _> = Box::pin(futures::stream::empty());
                return Ok(nothing);
            };

            let dial_timeout = (option.hard_ttl() * 4).max(DIAL_TIMEOUT);
            let link = self
                .mesh
                .open(self.to, Channel::Replicate, dial_timeout)
                .await
                .map_err(|error| call_error(&error))?;
            let slot = self.stream.get_mut();
            *slot = Some(link);

            let stream: BoxStream<'s, _> =
                Box::pin(pipeline(slot, futures::stream::iter([first]).chain(input)));
            Ok(stream)
        })
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.call(RaftCall::Vote, &rpc, option.soft_ttl()).await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.call(RaftCall::PreVote, &rpc, option.soft_ttl()).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: SnapshotOf<Types, Files>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        tokio::select! {
            sent = self.send_snapshot(&vote, snapshot) => sent.map(SnapshotResponse::new),
            closed = cancel => Err(closed.into()),
        }
    }

    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<Types>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RPCError<Types>> {
        self.call(RaftCall::TransferLeader, &req, option.hard_ttl() * 4).await
    }

    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(std::iter::repeat(RETRY_PAUSE)))
    }
}

/// Sends the append requests from `input` over the connection in `slot`, with up to
/// [`APPENDS_IN_FLIGHT_MAX`] unacknowledged. Yields their results in order.
///
/// At the end, the connection is put back into `slot` for the next stream. It is closed instead if
/// it broke, if the stream is dropped early, or if a request was rejected while others were in
/// flight. The next stream would otherwise mistake the late results for its own.
fn pipeline<'s, S>(
    slot: &'s mut Option<Link>,
    input: S,
) -> impl Stream<Item = Result<AppendResult<Types>, RPCError<Types>>> + Send + 's
where
    S: Stream<Item = AppendEntriesRequest<Types>> + OptionalSend + Unpin + 'static,
{
    let link = slot.take();
    let state = Pipeline { slot, link, input: Some(input), in_flight: 0 };
    futures::stream::unfold(state, |mut state| async move {
        let result = state.next_result().await?;
        Some((result, state))
    })
}

/// The state of a stream of pipelined appends to one peer.
struct Pipeline<'s, S> {
    /// The place to which the connection is returned when the stream ends cleanly.
    slot: &'s mut Option<Link>,
    /// The connection, or `None` once it is unusable.
    link: Option<Link>,
    /// The requests that remain to be sent, or `None` once no more will be sent.
    input: Option<S>,
    /// The number of requests that were sent and have no response yet.
    in_flight: usize,
}

impl<S> Pipeline<'_, S>
where
    S: Stream<Item = AppendEntriesRequest<Types>> + OptionalSend + Unpin + 'static,
{
    /// Sends requests until a response arrives, and returns that response or the connection's
    /// error. Returns `None` when the stream has ended.
    async fn next_result(&mut self) -> Option<Result<AppendResult<Types>, RPCError<Types>>> {
        loop {
            let may_send = self.input.is_some() && self.in_flight < APPENDS_IN_FLIGHT_MAX;

            // Every request has its response, so the next stream can reuse the connection.
            if !may_send && self.in_flight == 0 {
                *self.slot = self.link.take();
                return None;
            }

            let link = self.link.as_mut()?;
            let awaits_response = self.in_flight > 0;
            tokio::select! {
                biased;
                response = receive(link), if awaits_response => {
                    self.in_flight -= 1;
                    return Some(self.handle_response(response));
                }
                request = next(&mut self.input), if may_send => match request {
                    None => self.input = None,
                    Some(request) => {
                        let message = Bytes::from(pack(&request));
                        if let Err(error) = link.sender.send(message).await {
                            self.link = None;
                            return Some(Err(RPCError::Unreachable(unreachable(&error))));
                        }
                        self.in_flight += 1;
                    }
                }
            }
        }
    }

    /// Converts the response to an append into its result. After a rejection, no more requests are
    /// sent. The connection is dropped if it failed, or if a rejection leaves requests in flight.
    fn handle_response(
        &mut self,
        response: io::Result<StreamAppendResult<Types>>,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        match response {
            Err(error) => {
                self.link = None;
                Err(RPCError::Unreachable(unreachable(&error)))
            }
            Ok(result) => {
                if result.is_err() {
                    self.input = None;
                    if self.in_flight > 0 {
                        self.link = None;
                    }
                }
                Ok(result.map_err(Into::into))
            }
        }
    }
}

/// Returns the next append request, or `None` if `input` is absent or has ended.
async fn next<S: Stream<Item = AppendEntriesRequest<Types>> + Unpin>(
    input: &mut Option<S>,
) -> Option<AppendEntriesRequest<Types>> {
    match input {
        Some(input) => input.next().await,
        None => None,
    }
}

/// Receives the response to the oldest append in flight, waiting at most [`STREAM_SILENCE_MAX`].
async fn receive(link: &mut Link) -> io::Result<StreamAppendResult<Types>> {
    match tokio::time::timeout(STREAM_SILENCE_MAX, link.receiver.recv()).await {
        Ok(Ok(message)) => unpack(&message).map_err(io::Error::other),
        Ok(Err(error)) => Err(io::Error::other(error)),
        Err(_) => Err(io::Error::other(
            "timed out waiting for the other master to acknowledge log entries",
        )),
    }
}
