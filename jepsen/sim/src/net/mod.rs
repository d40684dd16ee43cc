//! The transports of masters and minions, implemented as messages on simulated connections.
//!
//! ```text
//!   4505 fan-out  subscriber: capability ▶  ◀ empty welcome  ◀ frames … (bounded queue)
//!   4506 session  messages in both directions
//!   4510 mesh     dialler's id ▶  ◀ acceptor's id, then messages (the ids replace TLS)
//! ```
//!
//! **Invariants.** A subscriber is registered before it is welcomed. Every frame that is published
//! after that reaches it, or else its connection is closed. On the mesh, a dialler checks the
//! acceptor's id before it sends any other message.

use crate::socket::{
    Connections, MessageReader, MessageWriter, Socket, accept_all, bind_port, closed, connect,
    halves, link, timed_out,
};
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use saltern_consensus::mesh::{MeshListener, MeshTransport};
use saltern_wire::MasterId;
use saltern_wire::io::{
    Address, Capability, Fanout, Link, LinkReceiver, LinkSender, Listener, Transport,
    TransportError,
};
use saltern_wire::limits::{
    FANOUT_FRAME_BYTES_MAX, HANDSHAKE_TIMEOUT_MS, NOISE_MESSAGE_BYTES_MAX, PEER_MESSAGE_BYTES_MAX,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_util::sync::DropGuard;

/// The time that a peer has to send the first message of a connection.
const HELLO_TIMEOUT: Duration = Duration::from_millis(HANDSHAKE_TIMEOUT_MS);

/// The maximum number of published messages that are queued for one subscribed minion. A subscriber
/// with a full queue is disconnected.
const SUBSCRIBER_FRAMES_MAX: usize = 64;

/// The maximum number of connections that wait for a call to `accept`.
const BACKLOG_MAX: usize = 256;

/// One simulated host's transport, for minion sessions, the publishing of jobs (fan-out), and the
/// connections between masters (mesh).
#[derive(Clone)]
pub struct SimTransport {
    /// The id of the master on this host, which it presents when it connects to other masters.
    master: Option<MasterId>,
    connections: Connections,
}

impl SimTransport {
    /// Creates the transport of one host. `master` is the id of the master on that host, if there
    /// is one. All connections are tracked in `connections`.
    pub fn new(master: Option<MasterId>, connections: Connections) -> Self {
        Self { master, connections }
    }

    fn own_id(&self) -> u64 {
        self.master.map_or(0, |master| master.0)
    }
}

/// A listener that returns the connections which its background task has accepted.
struct SimListener<T> {
    accepted: mpsc::Receiver<T>,
    address: Address,
    _task: DropGuard,
}

#[async_trait::async_trait]
impl Listener for SimListener<Link> {
    async fn accept(&mut self) -> Result<Link, TransportError> {
        self.accepted
            .recv()
            .await
            .ok_or_else(|| closed(&self.address.to_string(), "the listener is gone"))
    }

    fn address(&self) -> Address {
        self.address.clone()
    }
}

#[async_trait::async_trait]
impl Transport for SimTransport {
    async fn dial(&self, address: &Address) -> Result<Link, TransportError> {
        Ok(link(
            &connect(&self.connections, address).await?,
            &address.to_string(),
            NOISE_MESSAGE_BYTES_MAX,
        ))
    }

    async fn listen(&self, bind: &Address) -> Result<Box<dyn Listener>, TransportError> {
        let listener = bind_port(bind).await?;
        let (sender, accepted) = mpsc::channel(BACKLOG_MAX);
        let task = accept_all(listener, self.connections.clone(), move |socket, from| {
            let sender = sender.clone();
            async move {
                // If the listener is gone, the link is dropped and the connection closes.
                let _ = sender.send(link(&socket, &from, NOISE_MESSAGE_BYTES_MAX)).await;
            }
        });
        Ok(Box::new(SimListener { accepted, address: bind.clone(), _task: task }))
    }

    async fn subscribe(
        &self,
        address: &Address,
        capability: Capability,
    ) -> Result<Box<dyn LinkReceiver>, TransportError> {
        let peer = address.to_string();
        let (mut writer, reader) =
            halves(&connect(&self.connections, address).await?, &peer, FANOUT_FRAME_BYTES_MAX);
        writer.send(Bytes::copy_from_slice(&capability.0)).await?;
        let mut subscription = Subscription { reader, _writer: writer };
        match tokio::time::timeout(HELLO_TIMEOUT, subscription.reader.recv()).await {
            Ok(welcome) => welcome.map(drop)?,
            Err(_) => return Err(timed_out(&peer, HELLO_TIMEOUT)),
        }
        Ok(Box::new(subscription))
    }

    async fn fanout(&self, bind: &Address) -> Result<Arc<dyn Fanout>, TransportError> {
        let listener = bind_port(bind).await?;
        let subscribers = Subscribers::default();
        let task_subscribers = subscribers.clone();
        let task = accept_all(listener, self.connections.clone(), move |socket, from| {
            serve_subscriber(socket, from, task_subscribers.clone())
        });
        Ok(Arc::new(SimFanout { subscribers, address: bind.clone(), _task: task }))
    }
}

/// A minion's end of the connection on which its master publishes jobs. It keeps the unused writer,
/// because dropping it would look like a close to the master.
struct Subscription {
    reader: MessageReader,
    _writer: MessageWriter,
}

#[async_trait::async_trait]
impl LinkReceiver for Subscription {
    async fn recv(&mut self) -> Result<Bytes, TransportError> {
        self.reader.recv().await
    }
}

/// A shared handle to the subscribers of one master's job publisher: those that may connect and
/// those that are connected.
#[derive(Clone, Default)]
struct Subscribers(Arc<Mutex<SubscriberTable>>);

#[derive(Default)]
struct SubscriberTable {
    /// The capabilities (one-time secrets that the master gave to minions) that may still be used
    /// to subscribe.
    admitted: BTreeSet<Capability>,
    /// The frame queue of each connected subscriber.
    subscribers: BTreeMap<Capability, mpsc::Sender<Bytes>>,
}

impl Subscribers {
    fn lock(&self) -> MutexGuard<'_, SubscriberTable> {
        self.0.lock()
    }

    /// Registers a subscriber and returns its queue of published messages. This consumes
    /// `capability`, the one-time secret with which it subscribes. Returns `None` if the master has
    /// not admitted that secret.
    fn register(&self, capability: Capability) -> Option<mpsc::Receiver<Bytes>> {
        let mut state = self.lock();
        if !state.admitted.remove(&capability) {
            return None;
        }
        let (sender, queue) = mpsc::channel(SUBSCRIBER_FRAMES_MAX);
        state.subscribers.insert(capability, sender);
        Some(queue)
    }

    fn unregister(&self, capability: Capability) {
        self.lock().subscribers.remove(&capability);
    }
}

/// A master's simulated PUB socket, which sends each published message to all subscribers.
struct SimFanout {
    subscribers: Subscribers,
    address: Address,
    _task: DropGuard,
}

impl Fanout for SimFanout {
    fn publish(&self, frame: Bytes) {
        // Remove any subscriber whose queue is full. That also ends its task and closes its
        // connection.
        self.subscribers
            .lock()
            .subscribers
            .retain(|_, queue| queue.try_send(frame.clone()).is_ok());
    }

    fn admit(&self, capability: Capability) {
        self.subscribers.lock().admitted.insert(capability);
    }

    fn revoke(&self, capability: Capability) {
        let mut state = self.subscribers.lock();
        state.admitted.remove(&capability);
        state.subscribers.remove(&capability);
    }

    fn subscribers(&self) -> usize {
        self.subscribers.lock().subscribers.len()
    }

    fn address(&self) -> Address {
        self.address.clone()
    }
}

/// Serves one subscriber: checks its one-time secret (capability), then sends it the published
/// messages until the connection closes or the subscriber is removed.
async fn serve_subscriber(socket: Arc<Socket>, from: String, subscribers: Subscribers) {
    let (mut writer, mut reader) = halves(&socket, &from, FANOUT_FRAME_BYTES_MAX);
    let Ok(Ok(hello)) = tokio::time::timeout(HELLO_TIMEOUT, reader.recv()).await else { return };

    let Ok(bytes) = <[u8; 16]>::try_from(hello.as_ref()) else { return };
    let capability = Capability(bytes);
    let Some(mut queue) = subscribers.register(capability) else { return };

    // The first frame is the empty welcome.
    let send = async {
        let mut next = Some(Bytes::new());
        while let Some(frame) = next {
            if writer.send(frame).await.is_err() {
                return;
            }
            next = queue.recv().await;
        }
    };

    tokio::select! {
        biased;
        () = send => {}
        // A subscriber sends nothing after its capability, so this completes when the connection
        // closes.
        _ = reader.recv() => {}
    }

    subscribers.unregister(capability);
}

#[async_trait::async_trait]
impl MeshTransport for SimTransport {
    async fn dial(&self, master: MasterId, address: &Address) -> Result<Link, TransportError> {
        let peer = address.to_string();
        let mut link =
            link(&connect(&self.connections, address).await?, &peer, PEER_MESSAGE_BYTES_MAX);

        // Exchange ids, which replaces the TLS handshake.
        link.sender.send(Bytes::copy_from_slice(&self.own_id().to_be_bytes())).await?;
        let peer_id = match tokio::time::timeout(HELLO_TIMEOUT, link.receiver.recv()).await {
            Ok(peer_id) => peer_id?,
            Err(_) => return Err(timed_out(&peer, HELLO_TIMEOUT)),
        };
        if peer_id.as_ref() != master.0.to_be_bytes() {
            let cause = format!("it is not master {master}");
            return Err(TransportError::Protocol { peer, cause });
        }
        Ok(link)
    }

    async fn listen(&self, bind: &Address) -> Result<Box<dyn MeshListener>, TransportError> {
        let listener = bind_port(bind).await?;
        let (sender, accepted) = mpsc::channel(BACKLOG_MAX);
        let own_id = self.own_id();
        let task = accept_all(listener, self.connections.clone(), move |socket, from| {
            let sender = sender.clone();
            async move {
                let mut link = link(&socket, &from, PEER_MESSAGE_BYTES_MAX);
                let Ok(Ok(hello)) = tokio::time::timeout(HELLO_TIMEOUT, link.receiver.recv()).await
                else {
                    return;
                };
                let Ok(bytes) = <[u8; 8]>::try_from(hello.as_ref()) else { return };
                if link.sender.send(Bytes::copy_from_slice(&own_id.to_be_bytes())).await.is_ok() {
                    // If the listener is gone, the link is dropped and the connection closes.
                    let _ = sender.send((MasterId(u64::from_be_bytes(bytes)), link)).await;
                }
            }
        });

        Ok(Box::new(SimListener { accepted, address: bind.clone(), _task: task }))
    }
}

#[async_trait::async_trait]
impl MeshListener for SimListener<(MasterId, Link)> {
    async fn accept(&mut self) -> Result<(MasterId, Link), TransportError> {
        self.accepted
            .recv()
            .await
            .ok_or_else(|| closed(&self.address.to_string(), "the listener is gone"))
    }
}

#[cfg(test)]
mod tests;
