//! The master's side of sessions (port 4506): one ROUTER socket behind the ZMTP proxy.
//!
//! The proxy gives every connection an id that is never reused. The id precedes each message
//! between the proxy and the ROUTER ([`super::mux`]), and corresponds to exactly one [`Link`].
//! Control messages from the proxy open and close that link.

use super::HttpConnection;
use super::disconnect::DisconnectReason;
use super::mux::{Mux, MuxConnectionId, detach_from_buffer};
use super::private_socket::{self, PrivateDirectory};
use super::proxy::{self, Port};
use super::relay::{
    CLOSED, LinkGuard, LinkState, OPENED, RelayConnection, RelayStreams, ZmqLinkReceiver, relay,
};
use super::socket::PeerSocket;
use crate::admission::limiter::{ConnectionLimiter, Permit};
use crate::admission::limits::ConnectionLimits;
use crate::admission::violation::ViolationLog;
use crate::quic::ServerSettings;
use bytes::Bytes;
use saltern_system::lock::Mutex;
use saltern_system::panic::{Scope, isolate};
use saltern_wire::io::{Address, Link, LinkSender, Listener, TransportError};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio_util::sync::{CancellationToken, DropGuard};
use zeromq::{
    RouterRecvHalf, RouterSendHalf, RouterSocket, Socket, SocketRecv, SocketSend, ZmqMessage,
};

/// The ZeroMQ peer identity of the proxy that forwards all minions' connections to the master's
/// ROUTER socket.
const PROXY_IDENTITY: &[u8] = b"gate";

/// The two frames that address one minion connection at the ROUTER socket: the identity of the
/// proxy that forwards all connections, and the connection's id.
#[derive(Clone)]
struct RoutingId {
    proxy: Bytes,
    connection_id: Bytes,
}

/// Parses a connection id from its 8-byte frame. Returns `None` if the length is wrong.
fn parse_connection_id(frame: &[u8]) -> Option<MuxConnectionId> {
    Some(u64::from_be_bytes(frame.try_into().ok()?))
}

/// The state of the proxy that validates the traffic on the master's session port and forwards it
/// to the ROUTER socket. All connections share it.
struct SessionProxy {
    /// The directory of the ROUTER's unix socket, which must exist as long as the ROUTER does.
    _dir: Arc<PrivateDirectory>,
    mux: Mux,
    limits: ConnectionLimits,
    violation_log: ViolationLog,
    /// The destination of connections that speak HTTP. Without one, they violate the protocol.
    http: Option<mpsc::Sender<HttpConnection>>,
    port: u16,
    next_connection_id: AtomicU64,
    /// The connections that completed the ZMTP handshake, and for which [`route`] has not created a
    /// [`Link`] yet.
    pending_links: Mutex<BTreeMap<MuxConnectionId, Arc<LinkState>>>,
}

impl SessionProxy {
    /// Serves one accepted connection. Performs the ZMTP handshake, then relays messages until the
    /// connection ends.
    async fn serve(self: Arc<Self>, socket: PeerSocket, peer: SocketAddr, permit: Arc<Permit>) {
        let connection_id = self.next_connection_id.fetch_add(1, Relaxed);

        // The handshake must finish in time, and before the limiter evicts the connection.
        let timeout = self.limits.handshake_timeout;
        let eviction = permit.eviction_token();
        let handshake = tokio::select! {
            result = tokio::time::timeout(timeout, self.handshake(socket, peer, connection_id)) => {
                result.unwrap_or(Err(DisconnectReason::TimedOut(timeout.as_millis())))
            }
            () = eviction.cancelled() => Err(DisconnectReason::TooManyUnauthenticated),
        };

        let streams = match handshake {
            Ok(Some(streams)) => streams,
            Ok(None) => return,
            Err(reason) => {
                self.violation_log.record_disconnect(peer.ip(), self.port, &reason);
                tracing::debug!(%peer, %reason, "rejected an incoming connection on the session \
                                                 port");
                return;
            }
        };

        // The ROUTER loop picks up this state when the relay reports the connection as opened.
        let link_state = LinkState::new(peer.to_string());
        self.pending_links.lock().insert(connection_id, link_state.clone());
        let port = self.port;
        let limits = self.limits.clone();
        let connection = RelayConnection { link_state, permit: Some(permit), peer, port, limits };

        // The entry has to be removed after a panic, too.
        isolate(Scope::Transport, peer, relay(streams, connection, self.violation_log.clone()))
            .await;
        self.pending_links.lock().remove(&connection_id);
    }

    /// Sets the socket options of a new connection, performs the ZMTP handshake with the peer, and
    /// opens the connection's channel to the ROUTER. Returns `None` if the peer speaks HTTP.
    async fn handshake(
        &self,
        socket: PeerSocket,
        peer: SocketAddr,
        connection_id: MuxConnectionId,
    ) -> Result<Option<RelayStreams>, DisconnectReason> {
        let failed = |error: std::io::Error| DisconnectReason::Failed(error.into());
        let mut speaks_http = false;
        if let PeerSocket::Tcp(tcp) = &socket {
            proxy::set_socket_options(tcp, &self.limits.congestion).map_err(failed)?;
            proxy::probe_while_idle(tcp).map_err(failed)?;
            proxy::limit_unsent(tcp).map_err(failed)?;
            speaks_http = self.http.is_some() && begins_like_http(tcp).await;
        }

        match (socket, &self.http) {
            (PeerSocket::Tcp(tcp), Some(http)) if speaks_http => {
                // If the queue is full, the connection closes and its client tries again.
                let _ = http.try_send((tcp.into_std().map_err(failed)?, peer));
                Ok(None)
            }
            (peer_socket, _) => {
                let read_ahead = peer_socket.greet("ROUTER", "DEALER").await?;
                let mux_channel = self.mux.channel(connection_id);
                Ok(Some(RelayStreams { peer_socket, read_ahead, mux_channel }))
            }
        }
    }
}

/// Waits for the first bytes of `tcp` without consuming them, and returns whether they begin a GET
/// request. A minion sends its greeting without waiting for ours, and that begins with 0xFF.
async fn begins_like_http(tcp: &TcpStream) -> bool {
    let mut first = [0; 4];
    let count = tcp.peek(&mut first).await.unwrap_or(0);
    count > 0 && b"GET ".starts_with(&first[..count])
}

/// The listener on the master's session port, which yields one link per minion connection.
struct SessionListener {
    address: Address,
    links: mpsc::Receiver<Link>,
    port: std::net::TcpListener,
    /// A guard that stops accepting when the listener is dropped. The tasks that serve open links
    /// keep running until those links close.
    _closing: DropGuard,
}

#[async_trait::async_trait]
impl Listener for SessionListener {
    async fn accept(&mut self) -> Result<Link, TransportError> {
        let gone = || TransportError::Closed {
            peer: self.address.to_string(),
            cause: "the listener has shut down".into(),
        };
        self.links.recv().await.ok_or_else(gone)
    }

    fn address(&self) -> Address {
        self.address.clone()
    }
}

impl Drop for SessionListener {
    fn drop(&mut self) {
        proxy::close_port(&self.port);
    }
}

/// Binds the master's session port and spawns the tasks that serve it on the caller's runtime. A
/// proxy accepts the connections, enforces `limits`, and relays their messages to a private
/// ZeroMQ ROUTER socket.
///
/// Fails if the port or the ROUTER socket cannot be bound, or if the proxy cannot connect to the
/// ROUTER.
pub(super) async fn listen(
    bind: &Address,
    limits: ConnectionLimits,
    violation_log: ViolationLog,
    dir: Arc<PrivateDirectory>,
    http: Option<mpsc::Sender<HttpConnection>>,
    quic: Option<ServerSettings>,
) -> Result<Box<dyn Listener>, TransportError> {
    let address_error = |source| TransportError::Address { address: bind.clone(), source };
    let listener = Port::bind(bind, quic).await?;
    let address = listener.address.clone();
    let port = listener.tcp.try_clone().map_err(address_error)?;

    // Bind the ROUTER to a private unix socket.
    let (private_listener, router_path) = dir.listen().map_err(address_error)?;
    let mut socket = RouterSocket::new();
    socket
        .bind_listener(private_listener)
        .await
        .map_err(|error| address_error(std::io::Error::other(error.to_string())))?;

    // Connect the proxy to the ROUTER. This stream closes with the ROUTER, which closes with its
    // last link.
    let connected = private_socket::connect(&router_path, "DEALER", PROXY_IDENTITY, "ROUTER").await;
    let (stream, read_ahead) =
        connected.map_err(|error| address_error(std::io::Error::other(error.to_string())))?;
    let mux = Mux::new(stream, read_ahead);

    let closing = CancellationToken::new();
    let (accepted, links) = mpsc::channel(limits.connections_max.clamp(1, 1 << 16));
    let limiter = ConnectionLimiter::new(limits.clone(), violation_log.clone(), address.port());

    let session_proxy = Arc::new(SessionProxy {
        _dir: dir,
        mux,
        limits,
        violation_log,
        http,
        port: address.port(),
        next_connection_id: AtomicU64::new(0),
        pending_links: Mutex::default(),
    });

    // Start the ROUTER loop and the accept loop.
    let (sender, receiver) = socket.split();
    tokio::spawn(route(sender, receiver, session_proxy.clone(), accepted, closing.clone()));
    let guard = closing.clone().drop_guard();
    let serve = move |socket, peer, permit| {
        tokio::spawn(isolate(
            Scope::Transport,
            peer,
            session_proxy.clone().serve(socket, peer, permit),
        ));
    };
    listener.start(limiter, closing, serve).map_err(address_error)?;
    Ok(Box::new(SessionListener { address, links, port, _closing: guard }))
}

/// Receives from the master's ROUTER socket, and passes each message to the [`Link`] of its minion
/// connection. Control messages report that a connection opened or closed, which creates or
/// removes its link. New links are sent to `accepted`.
///
/// Returns once `closing` is cancelled and the last link has closed, or if the socket fails.
async fn route(
    sender: RouterSendHalf,
    mut receiver: RouterRecvHalf,
    session_proxy: Arc<SessionProxy>,
    accepted: mpsc::Sender<Link>,
    closing: CancellationToken,
) {
    let mut links: BTreeMap<MuxConnectionId, mpsc::UnboundedSender<Bytes>> = BTreeMap::new();
    loop {
        if closing.is_cancelled() && links.is_empty() {
            return;
        }

        let message = tokio::select! {
            message = receiver.recv() => message,
            () = closing.cancelled(), if links.is_empty() => return,
        };

        let frames = match message {
            Ok(message) => message.into_vec(),
            Err(error) => {
                tracing::error!(%error, "the internal ZeroMQ socket for minion sessions failed; \
                                         restart this master");
                return;
            }
        };

        match frames.as_slice() {
            // A data message: the proxy's identity, the connection id and the payload.
            [_, id_frame, body] => {
                if let Some(link) = parse_connection_id(id_frame).and_then(|id| links.get(&id)) {
                    // If the link's receiver was dropped, the link is about to close, and the
                    // message is discarded.
                    let _ = link.send(detach_from_buffer(body));
                }
            }
            // A control message has an empty frame and a control code instead of the payload.
            [proxy, id_frame, _, code] => {
                let Some(id) = parse_connection_id(id_frame) else { continue };
                if **code == [OPENED] {
                    let Some(link_state) = session_proxy.pending_links.lock().remove(&id) else {
                        continue;
                    };
                    let (inbox, queue) = mpsc::unbounded_channel();
                    let routing_id =
                        RoutingId { proxy: proxy.clone(), connection_id: id_frame.clone() };
                    let link = routed_link(link_state, routing_id, sender.clone(), queue);
                    if accepted.try_send(link).is_ok() {
                        links.insert(id, inbox);
                    }
                } else if **code == [CLOSED] {
                    links.remove(&id);
                }
            }
            _ => tracing::error!(
                frames = frames.len(),
                "ignoring a malformed message from the internal ZeroMQ session socket; this is a \
                 bug, please report it"
            ),
        }
    }
}

/// Builds the master's end of a session link, which sends through `router` and receives from
/// `queue`.
fn routed_link(
    link_state: Arc<LinkState>,
    routing_id: RoutingId,
    router: RouterSendHalf,
    queue: mpsc::UnboundedReceiver<Bytes>,
) -> Link {
    let guard = Arc::new(LinkGuard(link_state.clone()));
    Link {
        sender: Box::new(RouterLinkSender {
            flow: link_state.clone(),
            routing_id,
            router,
            _guard: guard.clone(),
        }),
        receiver: Box::new(ZmqLinkReceiver {
            link_state: link_state.clone(),
            queue,
            _guard: guard,
        }),
        peer: link_state.peer.clone(),
    }
}

/// The sending half of a master's session link, which sends through the shared ROUTER socket.
struct RouterLinkSender {
    flow: Arc<LinkState>,
    routing_id: RoutingId,
    router: RouterSendHalf,
    _guard: Arc<LinkGuard>,
}

#[async_trait::async_trait]
impl LinkSender for RouterLinkSender {
    async fn send(&mut self, message: Bytes) -> Result<(), TransportError> {
        self.flow.reserve_outbound(message.len()).await?;
        let mut addressed = ZmqMessage::from(self.routing_id.proxy.clone());
        addressed.push_back(self.routing_id.connection_id.clone());
        addressed.push_back(message);
        self.router.send(addressed).await.map_err(|_| self.flow.closed_error())
    }
}
