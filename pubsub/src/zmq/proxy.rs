//! The network side of the ZMTP proxy: binding ports, accepting and opening connections, and
//! setting socket options.
//!
//! ```text
//!   TCP ── limiter ── greet, READY ── [capability] ── relay ── private unix socket ── zeromq
//!   QUIC ─────┘  └──────── TLS ────────┘
//! ```
//!
//! The zeromq crate trusts the lengths that it reads, and does not limit the bytes it queues. All
//! data therefore passes through the proxy before it reaches that crate.
//!
//! Running out of file descriptors only slows down accepting. It closes no port and no connection.

use super::disconnect::DisconnectReason;
use super::socket::PeerSocket;
use crate::admission::limiter::{ConnectionLimiter, Permit};
use crate::admission::limits::{ConnectionLimits, UNACKNOWLEDGED_MS_MAX};
use crate::admission::violation::{ViolationLog, increment};
use crate::congestion::Congestion;
use crate::quic::{self, ServerSettings};
use saltern_wire::cast;
use saltern_wire::io::{Address, TransportError};
use socket2::{Domain, Protocol, SockRef, Socket, TcpKeepalive, Type};
use std::net::{SocketAddr, UdpSocket};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::CancellationToken;

/// The listen backlog of each port. It is large enough for a fleet that reconnects within one
/// second.
pub(super) const BACKLOG: i32 = 4096;

/// The pause in accepting after the system ran out of file descriptors or memory for a new
/// connection.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// The maximum number of unsent bytes that the kernel buffers for a session. They take four seconds
/// to send at 128 kbit/s.
const UNSENT_BYTES_MAX: u32 = 64 * 1024;

/// The number of ports that are tried if any port will do, and it must also be free for UDP.
const FREE_PORT_ATTEMPTS: u32 = 16;

/// A port of a master that is bound, but accepts no connections yet.
pub(super) struct Port {
    /// The port's address. It has the actual port even if port 0 was requested.
    pub(super) address: Address,
    pub(super) tcp: std::net::TcpListener,
    quic: Option<(UdpSocket, ServerSettings)>,
}

impl Port {
    /// Binds `address` for TCP. With `quic` settings, binds the same port for UDP too.
    ///
    /// Fails with the system's error if the address cannot be resolved or bound.
    pub(super) async fn bind(
        address: &Address,
        quic: Option<ServerSettings>,
    ) -> Result<Self, TransportError> {
        let address_error = |source| TransportError::Address { address: address.clone(), source };
        let requested = resolve(address).await?[0];

        let mut attempts = 0;
        loop {
            attempts += 1;
            let tcp = bind_socket(requested).map_err(address_error)?;
            let bound = tcp.local_addr().map_err(address_error)?;
            match quic.is_some().then(|| UdpSocket::bind(bound)).transpose() {
                Ok(udp) => {
                    let address = Address::new(address.host(), bound.port());
                    return Ok(Self { address, tcp, quic: udp.zip(quic) });
                }
                Err(_) if requested.port() == 0 && attempts < FREE_PORT_ATTEMPTS => {}
                Err(error) => {
                    let message = format!("cannot bind the UDP port for QUIC: {error}");
                    return Err(address_error(std::io::Error::new(error.kind(), message)));
                }
            }
        }
    }

    /// Accepts connections until `closing` is cancelled, in tasks on the current runtime. Passes
    /// each connection that `limiter` admits to `serve`, together with a permit that counts against
    /// the limits until it is dropped.
    ///
    /// Fails if the sockets cannot be registered with the runtime.
    pub(super) fn start(
        self,
        limiter: Arc<ConnectionLimiter>,
        closing: CancellationToken,
        serve: impl Fn(PeerSocket, SocketAddr, Arc<Permit>) + Clone + Send + Sync + 'static,
    ) -> std::io::Result<()> {
        let listener = TcpListener::from_std(self.tcp)?;
        if let Some((udp, settings)) = self.quic {
            let serve = serve.clone();
            let serve = move |stream, peer, permit| serve(PeerSocket::Quic(stream), peer, permit);
            quic::serve(udp, settings, limiter.clone(), closing.clone(), serve)?;
        }

        tokio::spawn(accept(listener, limiter, closing, serve));
        Ok(())
    }
}

/// Returns the IP addresses of `address`, of which there is at least one.
///
/// Fails if the host name cannot be resolved.
pub(super) async fn resolve(address: &Address) -> Result<Vec<SocketAddr>, TransportError> {
    let address_error = |source| TransportError::Address { address: address.clone(), source };
    let resolved = tokio::net::lookup_host((address.host(), address.port())).await;
    let candidates: Vec<SocketAddr> = resolved.map_err(address_error)?.collect();
    if candidates.is_empty() {
        return Err(address_error(std::io::Error::new(
            std::io::ErrorKind::NotFound,
            "the host name does not resolve to any address",
        )));
    }
    Ok(candidates)
}

fn bind_socket(address: SocketAddr) -> std::io::Result<std::net::TcpListener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    socket.set_reuse_address(true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

/// Passes the TCP connections that `limiter` admits to `serve`, until `closing` is cancelled.
async fn accept(
    listener: TcpListener,
    limiter: Arc<ConnectionLimiter>,
    closing: CancellationToken,
    serve: impl Fn(PeerSocket, SocketAddr, Arc<Permit>),
) {
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = closing.cancelled() => return,
        };

        match accepted {
            Ok((stream, address)) => {
                increment(&limiter.violation_log.counters.accepted);
                if let Some(permit) = limiter.try_admit(address.ip()) {
                    serve(PeerSocket::Tcp(stream), address, Arc::new(permit));
                }
            }
            Err(error) if tokio::runtime::is_rt_shutdown_err(&error) => return,
            Err(error) if is_per_connection_error(&error) => {
                increment(&limiter.violation_log.counters.closed)
            }
            Err(error) => {
                increment(&limiter.violation_log.counters.accept_failed);
                tracing::warn!(
                    %error,
                    "cannot accept a connection; retrying in {} ms",
                    ACCEPT_BACKOFF.as_millis()
                );
                tokio::time::sleep(ACCEPT_BACKOFF).await;
            }
        }
    }
}

/// Returns whether an accept error affects only the one connection, so that accepting can continue
/// without a pause.
fn is_per_connection_error(error: &std::io::Error) -> bool {
    use std::io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset, Interrupted};
    matches!(error.kind(), ConnectionAborted | ConnectionRefused | ConnectionReset | Interrupted)
}

/// Closes a listening port immediately, even if its accept loop is still running.
pub(super) fn close_port(listener: &std::net::TcpListener) {
    // This fails only if the socket has already stopped listening.
    let _ = SockRef::from(listener).shutdown(std::net::Shutdown::Both);
}

/// Sets the socket options of a connection: the congestion control algorithm, `TCP_NODELAY`, and
/// the timeout with which the kernel detects a dead or unreachable peer.
pub(super) fn set_socket_options(
    stream: &TcpStream,
    congestion: &Congestion,
) -> std::io::Result<()> {
    congestion.select(stream);
    let socket = SockRef::from(stream);
    socket.set_tcp_nodelay(true)?;
    socket.set_tcp_user_timeout(Some(Duration::from_millis(UNACKNOWLEDGED_MS_MAX)))
}

/// Makes the kernel probe a connection that a master has accepted, whenever it is idle. That finds
/// a dead host without waking the master, and keeps the connection in the table of a NAT.
///
/// The kernel gives up [`UNACKNOWLEDGED_MS_MAX`] after the last answer, however few probes it has
/// sent. So they follow each other closely, and a lost one does not end the connection.
pub(super) fn probe_while_idle(stream: &TcpStream) -> std::io::Result<()> {
    let keepalive = TcpKeepalive::new()
        .with_time(Duration::from_millis(UNACKNOWLEDGED_MS_MAX / 2))
        .with_interval(Duration::from_secs(2));
    SockRef::from(stream).set_tcp_keepalive(&keepalive)
}

/// Limits the bytes that wait unsent in the kernel for a session's connection. Bytes in flight are
/// not limited.
///
/// A write then completes when the link makes progress, and not only when a third of a large send
/// buffer has drained.
pub(super) fn limit_unsent(stream: &TcpStream) -> std::io::Result<()> {
    SockRef::from(stream).set_tcp_notsent_lowat(UNSENT_BYTES_MAX)
}

/// Connects over TCP to the first of the `candidates`, the IP addresses of `address`, that accepts.
/// Each attempt gets an equal share of the handshake timeout.
///
/// Fails with the error of the last attempt.
pub(super) async fn connect(
    address: &Address,
    candidates: &[SocketAddr],
    limits: &ConnectionLimits,
) -> Result<TcpStream, TransportError> {
    let timeout = limits.handshake_timeout;
    let peer = address.to_string();
    let after_ms = cast::millis(timeout);
    let timed_out = || TransportError::TimedOut { peer: peer.clone(), after_ms };

    // Try each address in turn, and remember the most recent error.
    let attempt_timeout = timeout / cast::saturating::<u32>(candidates.len().max(1));
    let mut last_error = timed_out();
    for candidate in candidates {
        last_error =
            match tokio::time::timeout(attempt_timeout, TcpStream::connect(candidate)).await {
                Ok(Ok(stream)) => match set_socket_options(&stream, &limits.congestion) {
                    Ok(()) => return Ok(stream),
                    Err(error) => {
                        TransportError::Closed { peer: peer.clone(), cause: error.to_string() }
                    }
                },
                Ok(Err(error)) => {
                    TransportError::Closed { peer: peer.clone(), cause: error.to_string() }
                }
                Err(_) => timed_out(),
            };
    }

    Err(last_error)
}

/// The socket address to which an outgoing connection was established, once it has been. If the
/// handshake then times out, this is the address that is recorded as misbehaving.
#[derive(Default)]
pub(super) struct ReachedAddress(OnceLock<SocketAddr>);

impl ReachedAddress {
    /// Records and returns the peer address of `stream`. Fails if the connection is already closed.
    pub(super) fn record(&self, stream: &TcpStream) -> Result<SocketAddr, TransportError> {
        let closed = |error: std::io::Error| TransportError::Closed {
            peer: "a master".into(),
            cause: error.to_string(),
        };
        let peer = stream.peer_addr().map_err(closed)?;
        Ok(*self.0.get_or_init(|| peer))
    }
}

/// Awaits `dial`, a connection attempt to the master at `address`, for at most `timeout`.
///
/// On a timeout, fails with `TimedOut`. If `dial` had already connected and stored the peer in
/// `reached_address`, also records that peer's timeout in `violation_log`.
pub(super) async fn dial_with_timeout<T>(
    address: &Address,
    timeout: Duration,
    violation_log: &ViolationLog,
    reached_address: &ReachedAddress,
    dial: impl Future<Output = Result<T, TransportError>>,
) -> Result<T, TransportError> {
    if let Ok(outcome) = tokio::time::timeout(timeout, dial).await {
        return outcome;
    }
    if let Some(peer) = reached_address.0.get() {
        violation_log.record_disconnect(
            peer.ip(),
            peer.port(),
            &DisconnectReason::TimedOut(timeout.as_millis()),
        );
    }

    let after_ms = cast::millis(timeout);
    Err(TransportError::TimedOut { peer: address.to_string(), after_ms })
}
