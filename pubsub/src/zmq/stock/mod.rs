//! The two ports on which a master serves stock minions, which are Salt's own `salt-minion`.
//!
//! ```text
//!   stock minion                     master
//!   REQ ══ TCP ══ limiter ── task ── RequestConnection    behaves like a ROUTER socket
//!   SUB ══ TCP ══ limiter ── task ── PublishConnection    behaves like a PUB socket
//! ```
//!
//! The application gets one object for each TCP connection. Nothing is routed or broadcast, so the
//! zeromq crate is not involved, and the identity that a peer announces is ignored.
//!
//! - `request.rs` and `publish.rs` hold what is particular to each port.
//! - `connection.rs` writes to a connection, pings its peer, and decides when it ends.
//! - `memory.rs` bounds the memory for requests.
//!
//! Messages are opaque here. The gateway decrypts and authenticates them.

mod connection;
#[cfg(test)]
mod fuzz;
mod memory;
mod publish;
mod request;

pub use memory::REQUEST_BYTES_MAX;
pub use publish::PublishConnection;
pub use request::RequestConnection;

use super::proxy::Port;
use super::socket::PeerSocket;
use crate::admission::limiter::ConnectionLimiter;
use crate::admission::limits::{ConnectionLimits, STOCK_REQUEST_CONNECTIONS};
use crate::admission::violation::ViolationLog;
use connection::{Connection, PingGroups};
use memory::RequestMemory;
use saltern_system::panic::{Scope, isolate};
use saltern_wire::cast;
use saltern_wire::io::{Address, TransportError};
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio_util::sync::{CancellationToken, DropGuard};

/// The maximum number of unauthenticated connections on each port. A whole fleet may wait for its
/// keys or its first job at once. Each such connection costs about 10 KiB.
const UNAUTHENTICATED_MAX: usize = 32_768;

/// A function that returns whether a drill has cut this master off from its minions.
type IsCut = Arc<dyn Fn() -> bool + Send + Sync>;

/// The transport to stock minions. It is cheap to clone, and shares the counters of the
/// [`ZmqTransport`](super::ZmqTransport) that created it.
#[derive(Clone)]
pub struct StockTransport {
    limits: ConnectionLimits,
    violation_log: ViolationLog,
    is_cut: IsCut,
    memory: Arc<RequestMemory>,
    ping_groups: Arc<PingGroups>,
}

/// The two open ports. Dropping the listener closes them and all their connections.
pub struct StockListener {
    /// The address of the request port. It has the actual port even if port 0 was requested.
    pub request_address: Address,
    /// The address of the publish port, likewise.
    pub publish_address: Address,
    /// The new connections. Each holds a permit of its port's limiter, which bounds this queue.
    accepted: mpsc::UnboundedReceiver<StockConnection>,
    _closing: DropGuard,
}

/// A new connection to one of the two ports.
pub enum StockConnection {
    /// A connection to the request port on which a request has arrived.
    Request(RequestConnection),
    /// A connection to the publish port that has subscribed.
    Publish(PublishConnection),
}

impl StockTransport {
    pub(super) fn new(limits: ConnectionLimits, violation_log: ViolationLog) -> Self {
        Self {
            limits,
            violation_log,
            is_cut: Arc::new(|| false),
            memory: Arc::default(),
            ping_groups: Arc::default(),
        }
    }

    /// Holds back all messages and pings while `is_cut` returns true, as a network partition would.
    #[must_use]
    pub fn cut_while(self, is_cut: impl Fn() -> bool + Send + Sync + 'static) -> Self {
        Self { is_cut: Arc::new(is_cut), ..self }
    }

    /// Opens both ports. Their connections are served by tasks on the current runtime.
    ///
    /// Fails if either address cannot be bound. Neither port is open then.
    pub async fn listen(
        &self,
        request_address: &Address,
        publish_address: &Address,
    ) -> Result<StockListener, TransportError> {
        let request_port = Port::bind(request_address, None).await?;
        let publish_port = Port::bind(publish_address, None).await?;

        let closing = CancellationToken::new();
        let (sender, accepted) = mpsc::unbounded_channel();
        let listener = StockListener {
            request_address: request_port.address.clone(),
            publish_address: publish_port.address.clone(),
            accepted,
            _closing: closing.clone().drop_guard(),
        };

        let memory = Arc::clone(&self.memory);
        let requests = sender.clone();
        self.start(request_port, STOCK_REQUEST_CONNECTIONS, &closing, move |connection| {
            spawn_isolated(connection, |connection| {
                request::serve(connection, Arc::clone(&memory), requests.clone())
            });
        })?;
        self.start(publish_port, 1, &closing, move |connection| {
            spawn_isolated(connection, |connection| publish::serve(connection, sender.clone()));
        })?;
        Ok(listener)
    }

    /// Passes the connections of `port` to `serve`, until `closing` is cancelled. The port admits
    /// `per_minion` times as many connections as a port for native minions.
    fn start(
        &self,
        port: Port,
        per_minion: u64,
        closing: &CancellationToken,
        serve: impl Fn(Connection) + Clone + Send + Sync + 'static,
    ) -> Result<(), TransportError> {
        let scale = |limit: usize| limit.saturating_mul(cast::saturating::<usize>(per_minion));
        let limits = ConnectionLimits {
            connections_max: scale(self.limits.connections_max),
            connections_per_address_max: scale(self.limits.connections_per_address_max),
            unauthenticated_max: UNAUTHENTICATED_MAX,
            ..self.limits.clone()
        };
        let address = port.address.clone();
        let limiter = ConnectionLimiter::new(limits, self.violation_log.clone(), address.port());

        let is_cut = Arc::clone(&self.is_cut);
        let ping_groups = Arc::clone(&self.ping_groups);
        let closing = closing.clone();
        let started = port.start(limiter.clone(), closing.clone(), move |socket, peer, permit| {
            // The port was bound without QUIC.
            let PeerSocket::Tcp(stream) = socket else { return };
            serve(Connection {
                stream,
                peer,
                permit,
                limiter: Arc::clone(&limiter),
                is_cut: Arc::clone(&is_cut),
                closed: closing.child_token(),
                unanswered_pings: 0.into(),
                ping_groups: Arc::clone(&ping_groups),
            });
        });
        started.map_err(|source| TransportError::Address { address, source })
    }
}

impl StockListener {
    /// Returns the next connection to either port, or `None` if the runtime that served the ports
    /// has shut down. Cancel safe.
    pub async fn accept(&mut self) -> Option<StockConnection> {
        self.accepted.recv().await
    }
}

/// Serves `connection` in a task of its own. A panic there only closes the connection.
fn spawn_isolated<F>(connection: Connection, serve: impl FnOnce(Connection) -> F)
where
    F: Future<Output = ()> + Send + 'static,
{
    let closed = connection.closed.clone();
    let serving = isolate(Scope::Transport, connection.peer, serve(connection));
    tokio::spawn(async move {
        if serving.await.is_none() {
            closed.cancel();
        }
    });
}
