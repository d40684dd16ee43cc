//! The ZeroMQ transport, which connects real processes.
//!
//! ```text
//!   minion                                              master
//!   DEALER ─ unix ─ proxy ══ TCP 4506 ══ proxy ─ unix ─ ROUTER   sessions
//!   SUB    ─ unix ─ proxy ══ TCP 4505 ══ proxy ─ unix ─ PUB      fan-out
//! ```
//!
//! The zeromq crate is fast, but it is not safe to expose to a network. It trusts the lengths that
//! it reads, and limits neither the number of connections nor the bytes in their queues. Its
//! sockets are therefore bound to private unix sockets only. On both ends, our own ZMTP proxy owns
//! every TCP connection, speaks ZMTP (ZeroMQ's wire protocol) with the peer, and forwards only
//! validated frames.
//!
//! Between the two proxies, the same frames can also travel over QUIC ([`crate::quic`]), on the UDP
//! ports with the same numbers. `connect.rs` chooses the protocol, and `socket.rs` hides it.
//!
//! - Sessions: `dial.rs` is the minion's side and `listen.rs` the master's. Each connection has a
//!   relay task (`relay.rs`), and all connections share a multiplexer (`mux.rs`).
//! - Fan-out: `subscribe.rs` is the minion's side and `publish.rs` the master's. Each subscriber
//!   has a task (`subscriber_task.rs`), and all subscribers share a reader (`pub_reader.rs`).
//! - `proxy.rs` sets up TCP sockets, and `disconnect.rs` records why connections end.
//! - `stream.rs` and `frame.rs` implement ZMTP.
//! - [`stock`] serves Salt's own minions on two further ports.
//!
//! Only this directory uses the `zeromq` crate. One TCP connection carries one link or one
//! subscription, and this layer never reconnects. Every queue between two ends is bounded in bytes.
//! The fan-out runs on its own thread.
//!
//! The proxy costs one extra copy of a session's bytes in each direction. A connection needs only
//! one file descriptor, because all connections of a master's port, or of a minion, share one unix
//! stream behind the proxy.

mod client_sockets;
mod connect;
mod dial;
mod disconnect;
mod frame;
#[cfg(test)]
mod fuzz;
mod listen;
mod mux;
mod private_socket;
mod proxy;
mod pub_reader;
mod publish;
mod relay;
mod resources;
mod socket;
pub mod stock;
mod stream;
mod subscribe;
mod subscriber_task;

pub use crate::admission::limiter::source_network;
pub use crate::admission::limits::{ConnectionLimits, raise_descriptor_limit};
pub use crate::admission::violation::{
    NewViolations, OFFENDERS_MAX, ProxyCounters, Violation, Violations,
};
pub use resources::{AvailableResources, RequiredResources, ResourceShortage};

use crate::admission::violation::ViolationLog;
use crate::quic::ServerSettings;
use client_sockets::ClientSockets;
use connect::Connector;
use private_socket::PrivateDirectory;
use saltern_wire::io::{
    Address, Capability, Fanout, Link, LinkReceiver, Listener, Transport, TransportError,
    TransportStatus,
};
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::sync::mpsc;

/// The maximum number of HTTP connections that wait for their receiver. Further ones are closed.
const HTTP_QUEUE_MAX: usize = 128;

/// A connection to the session port that begins like an HTTP request, with the client's address.
/// Nothing has been read from it, and it belongs to no runtime.
pub type HttpConnection = (std::net::TcpStream, SocketAddr);

/// The transport over ZeroMQ. It is cheap to clone, and clones share their directory of private
/// sockets and their counters.
#[derive(Clone)]
pub struct ZmqTransport {
    connector: Connector,
    /// The settings with which the ports also accept QUIC, if they do.
    quic_server: Option<ServerSettings>,
    dir: Arc<PrivateDirectory>,
    sockets: Arc<ClientSockets>,
    http: Option<mpsc::Sender<HttpConnection>>,
}

impl ZmqTransport {
    /// Creates a transport that enforces `limits` on its connections.
    ///
    /// Fails if the directory for its private unix sockets cannot be created, either in `/dev/shm`
    /// or in the system's temporary directory.
    pub fn new(limits: ConnectionLimits) -> std::io::Result<Self> {
        limits.congestion.probe();
        let dir = Arc::new(PrivateDirectory::create()?);
        let sockets = Arc::new(ClientSockets::new(dir.clone()));
        let connector = Connector { limits, violation_log: ViolationLog::default(), quic: None };
        Ok(Self { connector, quic_server: None, dir, sockets, http: None })
    }

    /// Makes the ports that are opened from now on accept QUIC as well as TCP.
    ///
    /// Fails if no certificate can be generated.
    pub fn accept_quic(&mut self) -> std::io::Result<()> {
        self.quic_server = Some(ServerSettings::generate()?);
        Ok(())
    }

    /// Makes the links and subscriptions that are opened from now on use QUIC. They use TCP if the
    /// master cannot be reached over UDP, and [`Transport::status`] then gives the reason.
    pub fn prefer_quic(&mut self) {
        self.connector.quic = Some(Arc::default());
    }

    /// Returns the receiver of the HTTP connections on session ports that are opened from now on.
    /// New machines download their minion through them. The receiver has to limit them itself.
    pub fn divert_http(&mut self) -> mpsc::Receiver<HttpConnection> {
        let (sender, receiver) = mpsc::channel(HTTP_QUEUE_MAX);
        self.http = Some(sender);
        receiver
    }

    /// Returns a transport to stock minions. Its limits are derived from this transport's.
    pub fn stock(&self) -> stock::StockTransport {
        let Connector { limits, violation_log, .. } = self.connector.clone();
        stock::StockTransport::new(limits, violation_log)
    }

    /// Returns the counters of accepted, refused and closed connections, by reason.
    pub fn counters(&self) -> Arc<ProxyCounters> {
        self.connector.violation_log.counters.clone()
    }

    /// Returns the record of peers that were refused or disconnected, with the reasons. On a
    /// minion, it lists the master addresses whose peer did not behave like a master.
    pub fn violations(&self) -> Arc<Violations> {
        self.connector.violation_log.violations.clone()
    }
}

#[async_trait::async_trait]
impl Transport for ZmqTransport {
    async fn dial(&self, address: &Address) -> Result<Link, TransportError> {
        dial::dial(address, &self.connector, &self.sockets).await
    }

    async fn listen(&self, bind: &Address) -> Result<Box<dyn Listener>, TransportError> {
        let Self { connector, quic_server, dir, http, .. } = self.clone();
        listen::listen(bind, connector.limits, connector.violation_log, dir, http, quic_server)
            .await
    }

    async fn subscribe(
        &self,
        address: &Address,
        capability: Capability,
    ) -> Result<Box<dyn LinkReceiver>, TransportError> {
        subscribe::subscribe(address, capability, &self.connector, &self.sockets).await
    }

    async fn fanout(&self, bind: &Address) -> Result<Arc<dyn Fanout>, TransportError> {
        let Self { connector, quic_server, dir, .. } = self.clone();
        publish::fanout(bind, connector.limits, connector.violation_log, dir, quic_server).await
    }

    fn status(&self, address: &Address) -> TransportStatus {
        self.connector.status(address)
    }

    fn congestion_refusal(&self) -> Option<String> {
        self.connector.limits.congestion.refusal()
    }
}
