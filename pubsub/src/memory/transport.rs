//! The transport through which one host uses the in-memory network.

use super::pipe::{Pipe, TrySendOutcome};
use super::{
    BACKLOG_MAX, Endpoint, FanoutState, SharedNetwork, check_message_size, format_endpoint,
};
use bytes::Bytes;
use saltern_wire::io::{
    Address, Capability, Fanout, Link, LinkReceiver, LinkSender, Listener, Transport,
    TransportError,
};
use saltern_wire::limits::{FANOUT_FRAME_BYTES_MAX, HANDSHAKE_TIMEOUT_MS, NOISE_MESSAGE_BYTES_MAX};
use std::io::{Error, ErrorKind};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

/// The maximum number of bytes in transit in one direction of a link. Above it, the sender waits.
const LINK_WINDOW_BYTES: usize = 256 * 1024;

/// The maximum number of bytes queued for one subscriber. Above it, the subscriber is disconnected,
/// as it is in the ZeroMQ transport.
const SUBSCRIBER_QUEUE_BYTES_MAX: usize = 4 * FANOUT_FRAME_BYTES_MAX;

/// The transport of one host on an in-memory network.
#[derive(Clone)]
pub struct MemoryTransport {
    network: Arc<SharedNetwork>,
    name: String,
}

impl MemoryTransport {
    pub(super) fn new(network: Arc<SharedNetwork>, name: String) -> Self {
        Self { network, name }
    }

    /// Converts `address` to an endpoint. Loopback addresses refer to this host.
    fn resolve(&self, address: &Address) -> Endpoint {
        let host = match address.host() {
            "localhost" | "127.0.0.1" | "::1" => &self.name,
            other => other,
        };
        (host.to_owned(), address.port())
    }

    /// Returns the local endpoint for the address `bind`, and picks a free port if its port is 0.
    ///
    /// Fails if the address belongs to another host or is already in use.
    fn local_endpoint(&self, bind: &Address) -> Result<Endpoint, TransportError> {
        let bind_error =
            |kind| TransportError::Address { address: bind.clone(), source: Error::from(kind) };
        let is_wildcard_or_loopback =
            matches!(bind.host(), "0.0.0.0" | "::" | "localhost" | "127.0.0.1" | "::1");
        if !is_wildcard_or_loopback && bind.host() != self.name {
            return Err(bind_error(ErrorKind::AddrNotAvailable));
        }

        let mut state = self.network.state.lock();
        let port = if bind.port() == 0 { state.free_port(&self.name) } else { bind.port() };
        let endpoint = (self.name.clone(), port);
        if state.listeners.contains_key(&endpoint) || state.fanouts.contains_key(&endpoint) {
            return Err(bind_error(ErrorKind::AddrInUse));
        }
        Ok(endpoint)
    }

    /// Waits until traffic can flow to and from `endpoint`, as a TCP handshake would. Fails after
    /// the handshake timeout.
    async fn wait_until_reachable(&self, endpoint: &Endpoint) -> Result<(), TransportError> {
        let both_routes_open = async {
            loop {
                let changed = self.network.changed.notified();
                tokio::pin!(changed);
                changed.as_mut().enable();
                if self.network.is_route_open(&self.name, &endpoint.0)
                    && self.network.is_route_open(&endpoint.0, &self.name)
                {
                    return;
                }
                changed.await;
            }
        };

        let timeout = Duration::from_millis(HANDSHAKE_TIMEOUT_MS);
        let timed_out = |_| TransportError::TimedOut {
            peer: format_endpoint(endpoint),
            after_ms: HANDSHAKE_TIMEOUT_MS,
        };
        tokio::time::timeout(timeout, both_routes_open).await.map_err(timed_out)
    }

    /// Creates a connection to `endpoint` and returns its local end and its remote end.
    fn connect(&self, endpoint: &Endpoint) -> (Link, Link) {
        let to_remote = Pipe::new(self.network.clone(), &self.name, &endpoint.0, LINK_WINDOW_BYTES);
        let from_remote =
            Pipe::new(self.network.clone(), &endpoint.0, &self.name, LINK_WINDOW_BYTES);
        let local =
            link_from_pipes(to_remote.clone(), from_remote.clone(), format_endpoint(endpoint));
        let remote = link_from_pipes(from_remote, to_remote, self.name.clone());
        (local, remote)
    }
}

/// One end of an in-memory connection, shared by its sender and its receiver. Dropping both of them
/// closes the connection.
struct ConnectionEnd {
    outgoing: Arc<Pipe>,
    incoming: Arc<Pipe>,
    peer: String,
}

impl Drop for ConnectionEnd {
    fn drop(&mut self) {
        self.outgoing.close("the peer closed the connection");
        self.incoming.abandon("the peer closed the connection");
    }
}

impl ConnectionEnd {
    fn closed(&self, cause: String) -> TransportError {
        TransportError::Closed { peer: self.peer.clone(), cause }
    }
}

/// Builds a link that sends on `outgoing` and receives from `incoming`.
fn link_from_pipes(outgoing: Arc<Pipe>, incoming: Arc<Pipe>, peer: String) -> Link {
    let end = Arc::new(ConnectionEnd { outgoing, incoming, peer: peer.clone() });
    Link {
        sender: Box::new(MemorySender(end.clone())),
        receiver: Box::new(MemoryReceiver(end)),
        peer,
    }
}

struct MemorySender(Arc<ConnectionEnd>);

#[async_trait::async_trait]
impl LinkSender for MemorySender {
    async fn send(&mut self, message: Bytes) -> Result<(), TransportError> {
        check_message_size(&self.0.peer, message.len(), NOISE_MESSAGE_BYTES_MAX)?;
        self.0.outgoing.send(message).await.map_err(|cause| self.0.closed(cause))
    }
}

struct MemoryReceiver(Arc<ConnectionEnd>);

#[async_trait::async_trait]
impl LinkReceiver for MemoryReceiver {
    async fn recv(&mut self) -> Result<Bytes, TransportError> {
        self.0.incoming.recv().await.map_err(|cause| self.0.closed(cause))
    }
}

struct MemoryListener {
    network: Arc<SharedNetwork>,
    endpoint: Endpoint,
    links: mpsc::Receiver<Link>,
}

#[async_trait::async_trait]
impl Listener for MemoryListener {
    async fn accept(&mut self) -> Result<Link, TransportError> {
        let gone = || TransportError::Closed {
            peer: format_endpoint(&self.endpoint),
            cause: "the listener has shut down".into(),
        };
        self.links.recv().await.ok_or_else(gone)
    }

    fn address(&self) -> Address {
        Address::new(self.endpoint.0.clone(), self.endpoint.1)
    }
}

impl Drop for MemoryListener {
    fn drop(&mut self) {
        self.network.state.lock().listeners.remove(&self.endpoint);
        self.network.changed.notify_waiters();
    }
}

struct MemoryFanout {
    network: Arc<SharedNetwork>,
    endpoint: Endpoint,
}

impl MemoryFanout {
    /// Removes closed subscribers from this broadcast socket, and runs `change` on its state under
    /// the network's lock. `change` returns the connections to reset, which happens after
    /// unlocking, with `cause` as the reason.
    fn update(&self, change: impl FnOnce(&mut FanoutState) -> Vec<Arc<Pipe>>, cause: &str) {
        let closed: Vec<_> =
            self.subscriber_pipes().into_iter().filter(|pipe| pipe.is_closed()).collect();
        let to_reset = {
            let mut state = self.network.state.lock();
            let Some(fanout) = state.fanouts.get_mut(&self.endpoint) else { return };
            fanout
                .subscribers
                .retain(|(_, pipe)| !closed.iter().any(|other| Arc::ptr_eq(other, pipe)));
            change(fanout)
        };

        for pipe in to_reset {
            pipe.reset(cause);
        }
    }

    /// Returns the pipes to all subscribers of this fan-out.
    fn subscriber_pipes(&self) -> Vec<Arc<Pipe>> {
        let state = self.network.state.lock();
        let fanout = state.fanouts.get(&self.endpoint);
        fanout
            .map(|fanout| fanout.subscribers.iter().map(|(_, pipe)| pipe.clone()).collect())
            .unwrap_or_default()
    }
}

impl Fanout for MemoryFanout {
    fn publish(&self, frame: Bytes) {
        for pipe in self.subscriber_pipes() {
            match pipe.try_send(frame.clone()) {
                TrySendOutcome::Queued | TrySendOutcome::Closed(_) => {}
                TrySendOutcome::Full(_) => pipe.reset(
                    "the minion read the master's broadcasts too slowly and its queue filled up",
                ),
            }
        }
    }

    fn admit(&self, capability: Capability) {
        // No connection is reset, so the reason is empty.
        self.update(
            |fanout| {
                fanout.admitted.insert(capability);
                Vec::new()
            },
            "",
        );
    }

    fn revoke(&self, capability: Capability) {
        self.update(
            |fanout| {
                fanout.admitted.remove(&capability);
                let (revoked, remaining) =
                    fanout.subscribers.drain(..).partition(|(used, _)| *used == capability);
                fanout.subscribers = remaining;
                let revoked: Vec<(Capability, Arc<Pipe>)> = revoked;
                revoked.into_iter().map(|(_, pipe)| pipe).collect()
            },
            "the subscription was revoked",
        );
    }

    fn subscribers(&self) -> usize {
        self.subscriber_pipes().iter().filter(|pipe| !pipe.is_closed()).count()
    }

    fn address(&self) -> Address {
        Address::new(self.endpoint.0.clone(), self.endpoint.1)
    }
}

impl Drop for MemoryFanout {
    fn drop(&mut self) {
        let pipes = self.subscriber_pipes();
        self.network.state.lock().fanouts.remove(&self.endpoint);
        for pipe in pipes {
            pipe.close("the publisher has shut down");
        }
        self.network.changed.notify_waiters();
    }
}

/// The receiving end of a subscription.
struct MemorySubscription {
    pipe: Arc<Pipe>,
    peer: String,
}

#[async_trait::async_trait]
impl LinkReceiver for MemorySubscription {
    async fn recv(&mut self) -> Result<Bytes, TransportError> {
        let closed = |cause| TransportError::Closed { peer: self.peer.clone(), cause };
        self.pipe.recv().await.map_err(closed)
    }
}

impl Drop for MemorySubscription {
    fn drop(&mut self) {
        self.pipe.abandon("the subscriber disconnected");
    }
}

#[async_trait::async_trait]
impl Transport for MemoryTransport {
    async fn dial(&self, address: &Address) -> Result<Link, TransportError> {
        let endpoint = self.resolve(address);
        self.wait_until_reachable(&endpoint).await?;
        let closed =
            |cause: &str| TransportError::Closed { peer: address.to_string(), cause: cause.into() };
        let backlog = self.network.state.lock().listeners.get(&endpoint).cloned();
        let backlog = backlog.ok_or_else(|| closed("connection refused"))?;
        let (ours, theirs) = self.connect(&endpoint);
        backlog.try_send(theirs).map_err(|_| closed("connection refused"))?;
        Ok(ours)
    }

    async fn listen(&self, bind: &Address) -> Result<Box<dyn Listener>, TransportError> {
        let endpoint = self.local_endpoint(bind)?;
        let (sender, links) = mpsc::channel(BACKLOG_MAX);
        self.network.state.lock().listeners.insert(endpoint.clone(), sender);
        Ok(Box::new(MemoryListener { network: self.network.clone(), endpoint, links }))
    }

    async fn subscribe(
        &self,
        address: &Address,
        capability: Capability,
    ) -> Result<Box<dyn LinkReceiver>, TransportError> {
        let endpoint = self.resolve(address);
        self.wait_until_reachable(&endpoint).await?;
        let closed =
            |cause: &str| TransportError::Closed { peer: address.to_string(), cause: cause.into() };
        let pipe =
            Pipe::new(self.network.clone(), &endpoint.0, &self.name, SUBSCRIBER_QUEUE_BYTES_MAX);
        let mut state = self.network.state.lock();
        let fanout =
            state.fanouts.get_mut(&endpoint).ok_or_else(|| closed("connection refused"))?;
        if !fanout.admitted.remove(&capability) {
            return Err(closed("the one-time subscription token is unknown or already used"));
        }

        fanout.subscribers.push((capability, pipe.clone()));
        drop(state);
        Ok(Box::new(MemorySubscription { pipe, peer: address.to_string() }))
    }

    async fn fanout(&self, bind: &Address) -> Result<Arc<dyn Fanout>, TransportError> {
        let endpoint = self.local_endpoint(bind)?;
        self.network.state.lock().fanouts.insert(endpoint.clone(), FanoutState::default());
        Ok(Arc::new(MemoryFanout { network: self.network.clone(), endpoint }))
    }
}
