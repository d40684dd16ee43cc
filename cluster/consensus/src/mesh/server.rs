//! The server side of the mesh. It accepts connections from other masters, checks that they are
//! still members, and passes their requests to a [`MeshService`].

use crate::mesh::message::{Channel, Numbered, Request, Response};
use crate::mesh::{MeshListener, MeshTransport};
use saltern_wire::MasterId;
use saltern_wire::io::{Address, Link, TransportError};
use saltern_wire::limits::{HANDSHAKE_TIMEOUT_MS, PEER_MESSAGE_BYTES_MAX};
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::{Notify, Semaphore, mpsc};
use tokio_util::sync::CancellationToken;
use tokio_util::task::{AbortOnDropHandle, TaskTracker};

/// The maximum number of requests from one connection that are served concurrently. Further
/// requests wait in the connection's buffers.
const IN_FLIGHT_MAX: usize = 256;

/// The interval between checks that the peer of each open connection is still a member of the
/// cluster. Membership is also checked for every request.
const MEMBERSHIP_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The maximum number of removed masters that are being notified of their removal at a time. Any
/// others are disconnected and will retry.
const REMOVAL_NOTICES_MAX: usize = 8;

/// The longest time that a peer's request may wait while its connection already has the maximum
/// number of requests in progress. It also applies to requests without a deadline.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// The reason why a connection or message from another master was refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PeerRejection {
    /// The peer is neither in the master list nor in the Raft group.
    NotMember,
    /// The peer sent a message that cannot be decoded.
    Malformed,
}

/// The handler for requests and replication streams from other masters.
#[async_trait::async_trait]
pub trait MeshService: Send + Sync + 'static {
    /// Returns whether `master` is a member of the cluster, whose connections are served.
    fn admits(&self, master: MasterId) -> bool;
    /// Returns whether `master`, although no longer a member, may still send a rejoin request. This
    /// lets it retry if the response to its earlier request was lost.
    fn may_retry_rejoin(&self, master: MasterId) -> bool;
    /// Returns the response for a `master` that is not a member, which is a signed master list that
    /// omits it. Returns `None` if there is no such list.
    fn removal_notice(&self, master: MasterId) -> Option<Response>;
    /// Handles one request from master `from` and returns the response.
    async fn handle_request(&self, from: MasterId, request: Request) -> Response;
    /// Serves a Raft replication stream from master `from` until the stream ends.
    async fn replicate(&self, from: MasterId, link: Link);
    /// Records that a request was dropped because it stayed queued for longer than its sender's
    /// timeout.
    fn note_expired(&self);
    /// Records that a connection or message from master `from` was refused.
    fn note_refused(&self, from: MasterId, reason: PeerRejection);
}

/// Binds to `bind` and spawns a task on `tasks` that serves other masters until `stop` is
/// cancelled.
///
/// Log replication, heartbeats and votes are served on the current runtime. Everything else runs on
/// `work_runtime`, if given, so that it cannot delay a heartbeat.
///
/// Fails if the address cannot be bound.
pub async fn serve(
    transport: &dyn MeshTransport,
    bind: &Address,
    service: Arc<dyn MeshService>,
    work_runtime: Option<Handle>,
    tasks: &TaskTracker,
    stop: CancellationToken,
) -> Result<(), TransportError> {
    let listener = transport.listen(bind).await?;
    tasks.spawn(accept_loop(listener, service, work_runtime, tasks.clone(), stop));
    Ok(())
}

/// Accepts connections from other masters and spawns a task for each, until `stop` is cancelled or
/// the listener fails.
async fn accept_loop(
    mut listener: Box<dyn MeshListener>,
    service: Arc<dyn MeshService>,
    work_runtime: Option<Handle>,
    tasks: TaskTracker,
    stop: CancellationToken,
) {
    let removal_notice_slots = Arc::new(Semaphore::new(REMOVAL_NOTICES_MAX));

    // One shared timer wakes all connections to check that their peer is still a member.
    let recheck = Arc::new(Notify::new());
    let _timer = AbortOnDropHandle::new(tasks.spawn(tick_membership_checks(Arc::clone(&recheck))));

    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = stop.cancelled() => return,
        };

        match accepted {
            // Serve a member until it disconnects or is removed from the cluster. A former member
            // is served too, if it may retry an interrupted rejoin.
            Ok((from, link)) if service.admits(from) || service.may_retry_rejoin(from) => {
                let service = Arc::clone(&service);
                let recheck = Arc::clone(&recheck);
                let stop = stop.clone();
                let offload = work_runtime
                    .clone()
                    .map(|runtime| OffloadRuntime { runtime, tasks: tasks.clone() });
                tasks.spawn(async move {
                    tokio::select! {
                        () = serve_link(from, link, Arc::clone(&service), offload) => {}
                        () = wait_until_removed(from, &*service, &recheck) => {
                            service.note_refused(from, PeerRejection::NotMember);
                            tracing::warn!(
                                %from,
                                "closed the connection from a master that was removed from the \
                                 cluster; no action is needed"
                            );
                        }
                        () = stop.cancelled() => {}
                    }
                });
            }
            Ok((from, link)) => {
                service.note_refused(from, PeerRejection::NotMember);
                tracing::warn!(
                    %from,
                    peer = link.peer,
                    "refused a connection from a master that is not in the master list; if it was \
                     removed, stop it"
                );

                // Send a removed master the proof of its removal, so that it can shut down.
                if let (Ok(permit), Some(notice)) = (
                    Arc::clone(&removal_notice_slots).try_acquire_owned(),
                    service.removal_notice(from),
                ) {
                    let stop = stop.clone();
                    tasks.spawn(async move {
                        tokio::select! {
                            () = send_removal_notice(link, notice) => {}
                            () = stop.cancelled() => {}
                        }
                        drop(permit);
                    });
                }
            }
            Err(error) => {
                tracing::error!(%error, "stopped accepting connections from other masters because \
                                         the listener failed; restart this master");
                return;
            }
        }
    }
}

/// Responds to the first request of a removed master with `notice`, the proof of its removal, so
/// that it can shut down. Replication streams get no response.
async fn send_removal_notice(mut link: Link, notice: Response) {
    let exchange = async {
        let hello = link.receiver.recv().await.ok()?;
        let channel = Channel::from_hello(&hello)?;
        if channel == Channel::Replicate {
            return None;
        }

        let message = link.receiver.recv().await.ok()?;
        let request = saltern_wire::codec::decode_bounded::<Numbered<Request>>(
            &message,
            PEER_MESSAGE_BYTES_MAX,
        )
        .ok()?;
        let reply = Numbered { number: request.number, deadline_ms: None, body: notice };
        link.sender.send(saltern_wire::encode(&reply).into()).await.ok()?;

        // Wait for the peer to close the connection. Closing it first might discard the response.
        link.receiver.recv().await.ok().map(drop)
    };

    // Delivery is best effort.
    let _ = tokio::time::timeout(Duration::from_millis(HANDSHAKE_TIMEOUT_MS), exchange).await;
}

/// A runtime other than Raft's for serving less urgent requests, with the tracker that awaits its
/// tasks at shutdown.
struct OffloadRuntime {
    runtime: Handle,
    tasks: TaskTracker,
}

/// Reads the first message of a connection from master `from`, and serves the channel that it
/// announces until the connection closes.
///
/// Replication and control connections stay on the current runtime. The others move to `offload`,
/// if given.
async fn serve_link(
    from: MasterId,
    mut link: Link,
    service: Arc<dyn MeshService>,
    offload: Option<OffloadRuntime>,
) {
    let hello_timeout = Duration::from_millis(HANDSHAKE_TIMEOUT_MS);
    let hello = tokio::time::timeout(hello_timeout, link.receiver.recv()).await;
    let Ok(Ok(hello)) = hello else { return };

    match Channel::from_hello(&hello) {
        // A former member may only retry its rejoin, not replicate.
        Some(Channel::Replicate) if !service.admits(from) => {}
        Some(Channel::Replicate) => service.replicate(from, link).await,
        Some(
            channel @ (Channel::Control
            | Channel::Snapshot
            | Channel::Work
            | Channel::Bulk
            | Channel::Output
            | Channel::Statistics),
        ) => {
            let work_runtime = offload.as_ref().map(|offload| offload.runtime.clone());
            let serving = serve_requests(from, link, Arc::clone(&service), work_runtime);
            match offload.filter(|_| channel != Channel::Control) {
                Some(OffloadRuntime { runtime, tasks }) => {
                    // Abort the spawned task if this future is dropped, so that it never outlives
                    // the connection.
                    drop(AbortOnDropHandle::new(tasks.spawn_on(serving, &runtime)).await);
                }
                None => serving.await,
            }
        }
        None => {
            tracing::warn!(
                %from,
                "another master uses an incompatible version of the protocol between masters; \
                 upgrade the older one"
            );
        }
    }
}

/// Wakes the waiters on `recheck` every second, so that all connections share one timer for their
/// membership checks.
async fn tick_membership_checks(recheck: Arc<Notify>) {
    loop {
        tokio::time::sleep(MEMBERSHIP_CHECK_INTERVAL).await;
        recheck.notify_waiters();
    }
}

/// Waits until master `from` is no longer allowed to be connected. Checks each time that `recheck`
/// is notified.
async fn wait_until_removed(from: MasterId, service: &dyn MeshService, recheck: &Notify) {
    while service.admits(from) || service.may_retry_rejoin(from) {
        recheck.notified().await;
    }
}

/// Serves the requests on one connection concurrently, until the connection closes, the peer is
/// removed, or a request cannot be decoded.
///
/// Requests other than Raft messages and probes are handled on `work_runtime`, if given.
async fn serve_requests(
    from: MasterId,
    link: Link,
    service: Arc<dyn MeshService>,
    work_runtime: Option<Handle>,
) {
    let Link { mut sender, mut receiver, .. } = link;

    // Handlers put their responses into a queue, which one future writes to the connection.
    let (replies, mut queue) = mpsc::channel::<bytes::Bytes>(IN_FLIGHT_MAX);
    let send = async move {
        while let Some(reply) = queue.recv().await {
            if sender.send(reply).await.is_err() {
                return;
            }
        }
    };

    // A second future reads requests and spawns a handler for each.
    let receive = async move {
        let permits = Arc::new(Semaphore::new(IN_FLIGHT_MAX));
        let handlers = TaskTracker::new();
        while let Ok(message) = receiver.recv().await {
            let request = saltern_wire::codec::decode_bounded::<Numbered<Request>>(
                &message,
                PEER_MESSAGE_BYTES_MAX,
            );

            let Numbered { number, deadline_ms, body } = match request {
                Ok(request) => request,
                Err(error) => {
                    service.note_refused(from, PeerRejection::Malformed);
                    tracing::warn!(
                        %from,
                        %error,
                        "cannot decode a request from another master, so the connection is \
                         closed; check that all masters run the same version"
                    );
                    return;
                }
            };

            // Close the connection if the peer has been removed from the cluster meanwhile.
            if !service.admits(from) && !service.may_retry_rejoin(from) {
                return;
            }

            // Wait for a free slot, but no longer than the peer waits for the response.
            let timeout = Duration::from_millis(deadline_ms.unwrap_or(u64::MAX)).min(WAIT_MAX);
            let permit =
                match tokio::time::timeout(timeout, Arc::clone(&permits).acquire_owned()).await {
                    Ok(Ok(permit)) => permit,
                    Ok(Err(_)) => return,
                    Err(_) => {
                        // The caller's deadline has passed and nothing was done, so the caller may
                        // report a definite failure.
                        service.note_expired();
                        let expired = Response::Failed(
                            "the request timed out while it was queued on the receiving master, \
                             which may be overloaded"
                                .into(),
                        );
                        let expired = Numbered { number, deadline_ms: None, body: expired };
                        let _ = replies.try_send(saltern_wire::encode(&expired).into());
                        continue;
                    }
                };

            let service = Arc::clone(&service);
            let replies = replies.clone();

            // Probes stay on the same runtime as Raft messages, because they are meant to measure
            // the latency of a heartbeat.
            let is_urgent = matches!(body, Request::Raft(_) | Request::Probe);

            let handle_and_reply = async move {
                let body: Response = service.handle_request(from, body).await;
                let response = Numbered { number, deadline_ms: None, body };
                let _ = replies.send(saltern_wire::encode(&response).into()).await;
                drop(permit);
            };

            match &work_runtime {
                Some(runtime) if !is_urgent => handlers.spawn_on(handle_and_reply, runtime),
                Some(_) | None => handlers.spawn(handle_and_reply),
            };
        }
    };

    tokio::select! {
        () = send => {}
        () = receive => {}
    }
}
