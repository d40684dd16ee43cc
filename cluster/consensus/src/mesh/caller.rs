//! The client for requests to one master over one channel. Concurrent requests share one
//! connection. The connection is opened on first use, and is dropped if requests keep timing out
//! without any response.

use crate::mesh::message::{Channel, Numbered, Request, Response};
use crate::mesh::{DIAL_TIMEOUT, Mesh, MeshError};
use bytes::Bytes;
use saltern_system::lock::Mutex;
use saltern_wire::MasterId;
use saltern_wire::cast;
use saltern_wire::io::{Link, LinkReceiver, LinkSender};
use saltern_wire::limits::PEER_MESSAGE_BYTES_MAX;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio_util::sync::{CancellationToken, DropGuard};

/// The maximum number of requests queued for sending on one connection. A full queue means that the
/// peer is not reading.
const QUEUE_MAX: usize = 4096;

/// The total time of consecutive unanswered requests after which a connection is dropped, in
/// milliseconds. It allows two round trips at the highest supported latency, plus a margin.
const SILENT_MS_MAX: u64 = 600;

/// A client that sends requests to one master over one channel, and reconnects when needed.
pub struct Caller {
    to: MasterId,
    channel: Channel,
    slot: tokio::sync::Mutex<ConnectionSlot>,
}

/// The current connection to another master, or the attempt in progress to open one.
///
/// The attempt continues even when no request waits for it. On a slow link, connecting takes longer
/// than a heartbeat's timeout, so it would never finish if each heartbeat restarted it.
#[derive(Default)]
struct ConnectionSlot {
    connection: Option<Arc<Connection>>,
    dialling: Option<JoinHandle<Result<Link, MeshError>>>,
}

/// An open connection to a peer, which matches responses to requests by their number.
struct Connection {
    outgoing: mpsc::Sender<Bytes>,
    /// The requests that wait for a response.
    waiting: Mutex<PendingRequests>,
    /// The number of the next request.
    next_number: AtomicU64,
    /// The number of responses received so far.
    responses_received: AtomicU64,
    /// The sum of the timeouts of the requests that have expired since the last response, in
    /// milliseconds.
    silent_ms: AtomicU64,
    closed: CancellationToken,
    /// A guard that cancels `closed` when the connection is dropped.
    _close_on_drop: DropGuard,
}

/// The requests on one connection that wait for a response, by request number.
#[derive(Default)]
struct PendingRequests {
    replies: BTreeMap<u64, oneshot::Sender<Response>>,
    closed: bool,
}

impl Caller {
    /// Creates a client for master `to`. Does not connect yet.
    pub fn new(to: MasterId, channel: Channel) -> Self {
        Self { to, channel, slot: tokio::sync::Mutex::default() }
    }

    /// Sends `request` and waits for the response. `timeout` covers both connecting and waiting.
    ///
    /// Fails with `Unreachable` or `UnknownMaster` if the request was not sent. Fails with
    /// `Unanswered` if it was queued for sending, but the connection closed or the timeout passed.
    pub async fn call(
        &self,
        mesh: &Arc<Mesh>,
        request: &Request,
        timeout: Duration,
    ) -> Result<Response, MeshError> {
        let deadline = tokio::time::sleep(timeout);
        tokio::pin!(deadline);
        let connection = tokio::select! {
            connection = self.get_or_connect(mesh, timeout) => connection?,
            () = &mut deadline => return Err(self.unreachable("timed out while connecting")),
        };

        // Register for the response before queuing the request, so that it cannot be missed.
        let number = connection.next_number.fetch_add(1, Ordering::Relaxed);
        let deadline_ms = u64::try_from(timeout.as_millis()).ok();
        let body = saltern_wire::encode(&Numbered { number, deadline_ms, body: request.clone() });
        let reply = connection
            .register(number)
            .ok_or_else(|| self.unreachable("the connection was just closed"))?;
        let responses_before = connection.responses_received.load(Ordering::Relaxed);

        // A full send queue means that the peer is not reading.
        if connection.outgoing.try_send(body.into()).is_err() {
            connection.unregister(number);
            return Err(self.unreachable(
                "the send queue is full because that master is not reading from the connection",
            ));
        }

        let unanswered = |cause: String| MeshError::Unanswered { to: self.to, cause };
        tokio::select! {
            reply = reply => reply.map_err(|_| unanswered("the connection closed".into())),
            () = &mut deadline => {
                connection.unregister(number);
                // If nothing at all arrived during this request, the peer may be frozen or cut off
                // without a reset. TCP would retry for minutes, whereas a new connection notices at
                // once when the peer is back. One short request proves nothing, since a round trip
                // may take longer, so add up the silent time before closing.
                if connection.responses_received.load(Ordering::Relaxed) == responses_before {
                    let waited_ms = cast::millis(timeout);
                    let earlier_ms = connection.silent_ms.fetch_add(waited_ms, Ordering::Relaxed);
                    if earlier_ms.saturating_add(waited_ms) >= SILENT_MS_MAX {
                        connection.closed.cancel();
                    }
                }
                Err(unanswered(format!("timed out after {}", saltern_wire::time::human(timeout))))
            }
        }
    }

    /// Returns the open connection to the peer. If there is none, starts connecting or joins the
    /// attempt in progress.
    async fn get_or_connect(
        &self,
        mesh: &Arc<Mesh>,
        timeout: Duration,
    ) -> Result<Arc<Connection>, MeshError> {
        // The slot is valid after every step. An `Exclusive` guard would stop the master whenever a
        // session panics for another reason while one of its calls waits here.
        let mut slot = self.slot.lock().await;
        if let Some(connection) =
            slot.connection.as_ref().filter(|connection| !connection.closed.is_cancelled())
        {
            return Ok(Arc::clone(connection));
        }

        // Connect in a separate task, so that the attempt survives if this request times out.
        slot.connection = None;
        let runtime = mesh.runtime_for(self.channel);
        let dialling = slot.dialling.get_or_insert_with(|| {
            let mesh = Arc::clone(mesh);
            let to = self.to;
            let channel = self.channel;
            // The task has its own timeout, so it ends even if no caller waits for it.
            runtime.spawn(async move { mesh.open(to, channel, timeout.max(DIAL_TIMEOUT)).await })
        });

        let dialled = dialling.await;
        slot.dialling = None;

        // The outer error is that of the task, and the inner one that of connecting.
        let link = dialled.unwrap_or_else(|error| {
            Err(self.unreachable(&format!("the connection attempt was interrupted: {error}")))
        })?;
        let connection = Connection::start(link, &runtime);
        slot.connection = Some(Arc::clone(&connection));
        Ok(connection)
    }

    fn unreachable(&self, cause: &str) -> MeshError {
        MeshError::Unreachable { to: self.to, cause: cause.into() }
    }
}

impl Connection {
    /// Spawns the send and receive tasks for `link` on `runtime`. The tasks end when the connection
    /// closes, which happens at the latest when its last handle is dropped.
    fn start(link: Link, runtime: &Handle) -> Arc<Self> {
        let (outgoing, queue) = mpsc::channel(QUEUE_MAX);
        let closed = CancellationToken::new();
        let connection = Arc::new(Self {
            outgoing,
            waiting: Mutex::default(),
            next_number: AtomicU64::new(1),
            responses_received: AtomicU64::new(0),
            silent_ms: AtomicU64::new(0),
            closed: closed.clone(),
            _close_on_drop: closed.clone().drop_guard(),
        });

        runtime.spawn(send_loop(link.sender, queue, closed.clone()));
        runtime.spawn(receive_loop(link.receiver, Arc::downgrade(&connection), closed));
        connection
    }

    /// Registers request `number` and returns the receiver for its response, or `None` if the
    /// connection is closed.
    fn register(&self, number: u64) -> Option<oneshot::Receiver<Response>> {
        let mut waiting = self.waiting.lock();
        if waiting.closed {
            return None;
        }
        let (sender, receiver) = oneshot::channel();
        waiting.replies.insert(number, sender);
        Some(receiver)
    }

    /// Stops waiting for the response to request `number`.
    fn unregister(&self, number: u64) {
        self.waiting.lock().replies.remove(&number);
    }

    /// Passes `reply` to the caller that waits for it, if any, and resets the timer after which an
    /// unresponsive connection is dropped.
    fn deliver(&self, reply: Numbered<Response>) {
        self.responses_received.fetch_add(1, Ordering::Relaxed);
        self.silent_ms.store(0, Ordering::Relaxed);
        let waiter = self.waiting.lock().replies.remove(&reply.number);
        if let Some(waiter) = waiter {
            let _ = waiter.send(reply.body);
        }
    }

    /// Wakes all waiting callers and refuses new ones.
    fn close(&self) {
        let mut waiting = self.waiting.lock();
        waiting.closed = true;
        waiting.replies.clear();
    }
}

/// Writes queued requests to the connection until it closes. Closes the connection if a write
/// fails.
async fn send_loop(
    mut sender: Box<dyn LinkSender>,
    mut queue: mpsc::Receiver<Bytes>,
    closed: CancellationToken,
) {
    let work = async {
        while let Some(message) = queue.recv().await {
            if sender.send(message).await.is_err() {
                break;
            }
        }
    };

    tokio::select! {
        () = work => closed.cancel(),
        () = closed.cancelled() => {}
    }
}

/// Reads responses from the connection and delivers them to the waiting callers. If the connection
/// closes or a response cannot be decoded, fails all waiting requests and returns.
async fn receive_loop(
    mut receiver: Box<dyn LinkReceiver>,
    connection: std::sync::Weak<Connection>,
    closed: CancellationToken,
) {
    loop {
        let message = tokio::select! {
            message = receiver.recv() => message,
            () = closed.cancelled() => break,
        };

        let Ok(message) = message else { break };
        let Some(connection) = connection.upgrade() else { return };
        match saltern_wire::codec::decode_bounded::<Numbered<Response>>(
            &message,
            PEER_MESSAGE_BYTES_MAX,
        ) {
            Ok(reply) => connection.deliver(reply),
            Err(error) => {
                tracing::warn!(
                    %error,
                    "cannot decode a response from another master, so the connection is closed; \
                     check that all masters run the same version"
                );
                break;
            }
        }
    }

    closed.cancel();
    if let Some(connection) = connection.upgrade() {
        connection.close();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mesh::{MeshListener, MeshTransport};
    use futures::FutureExt;
    use saltern_wire::io::{Address, TransportError};
    use std::panic::AssertUnwindSafe;
    use std::sync::atomic::AtomicBool;

    /// A network in which no master answers.
    struct SilentNetwork;

    #[async_trait::async_trait]
    impl MeshTransport for SilentNetwork {
        async fn dial(&self, _: MasterId, _: &Address) -> Result<Link, TransportError> {
            std::future::pending().await
        }

        async fn listen(&self, _: &Address) -> Result<Box<dyn MeshListener>, TransportError> {
            std::future::pending().await
        }
    }

    #[tokio::test]
    async fn a_session_that_panics_while_it_waits_for_a_dead_master_does_not_stop_this_one() {
        static WOULD_STOP: AtomicBool = AtomicBool::new(false);
        saltern_system::lock::set_panic_handler(|| WOULD_STOP.store(true, Ordering::Relaxed));
        let mesh = Mesh::new(Arc::new(SilentNetwork));
        mesh.add_member_address(MasterId(2), Address::new("m2", 4510));
        let caller = Caller::new(MasterId(2), Channel::Control);

        let session = async {
            let mut call = Box::pin(caller.get_or_connect(&mesh, DIAL_TIMEOUT));
            assert!(futures::poll!(call.as_mut()).is_pending());
            panic!("on purpose");
        };
        let ended: Result<(), _> = AssertUnwindSafe(session).catch_unwind().await;

        assert!(ended.is_err());
        assert!(!WOULD_STOP.load(Ordering::Relaxed));
        assert!(caller.slot.lock().await.dialling.is_some(), "the attempt continues");
    }
}
