//! The ZMTP proxy's TCP: how ports are opened, connections accepted and made, and how their sockets
//! are set up.
//!
//! ```text
//!   TCP ── limiter ── greet, READY ── [capability] ── relay ── private unix socket ── zeromq
//! ```
//!
//! The zeromq crate believes lengths it reads, keeps unbounded queues and has no time-outs; nothing
//! reaches it that did not pass here.
//!
//! **Invariants.** Running out of file descriptors slows accepting down and ends nothing.

use super::limiter::{ConnectionLimiter, Permit};
use super::limits::{ConnectionLimits, UNACKNOWLEDGED_MS_MAX};
use super::violation::{CutReason, ViolationLog, count};
use crate::congestion::Congestion;
use saltern_wire::cast;
use saltern_wire::io::{Address, TransportError};
use socket2::{Domain, Protocol, SockRef, Socket, TcpKeepalive, Type};
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::CancellationToken;

/// Connections that wait to be accepted: a fleet that comes back within a second fits.
pub(super) const BACKLOG: i32 = 4096;

/// How long accepting rests when the system has no descriptor or memory for another connection.
const ACCEPT_REST: Duration = Duration::from_millis(100);

/// Most unsent bytes of a session in the kernel: four seconds at 128 kbit/s.
const UNSENT_BYTES_MAX: u32 = 64 * 1024;

/// Binds a port. The error is at once what the system says.
pub(super) async fn bind(
    address: &Address,
) -> Result<(std::net::TcpListener, Address), TransportError> {
    let refuse = |source| TransportError::Address { address: address.clone(), source };
    let mut candidates =
        tokio::net::lookup_host((address.host(), address.port())).await.map_err(refuse)?;
    let Some(socket_address) = candidates.next() else {
        return Err(refuse(std::io::Error::new(
            std::io::ErrorKind::NotFound,
            "the name has no address",
        )));
    };

    let listener = bind_socket(socket_address).map_err(refuse)?;
    let port = listener.local_addr().map_err(refuse)?.port();
    Ok((listener, Address::new(address.host(), port)))
}

fn bind_socket(address: SocketAddr) -> std::io::Result<std::net::TcpListener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    socket.set_reuse_address(true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

/// Accepts connections until `closing`, and hands each with its permit to `serve`.
pub(super) async fn accept(
    listener: TcpListener,
    limiter: Arc<ConnectionLimiter>,
    closing: CancellationToken,
    serve: impl Fn(TcpStream, SocketAddr, Permit),
) {
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = closing.cancelled() => return,
        };

        match accepted {
            Ok((stream, address)) => {
                count(&limiter.violation_log.counters.accepted);
                if let Some(place) = limiter.enter(address.ip()) {
                    serve(stream, address, place);
                }
            }
            Err(error) if is_of_one_connection(&error) => {
                count(&limiter.violation_log.counters.closed)
            }
            Err(error) => {
                count(&limiter.violation_log.counters.accept_failed);
                tracing::warn!(%error, "accepting connections is paused for {} ms", ACCEPT_REST.as_millis());
                tokio::time::sleep(ACCEPT_REST).await;
            }
        }
    }
}

/// Whether the fault is that connection's alone.
fn is_of_one_connection(error: &std::io::Error) -> bool {
    use std::io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset, Interrupted};
    matches!(error.kind(), ConnectionAborted | ConnectionRefused | ConnectionReset | Interrupted)
}

/// Closes a listening port at once, also while its accept loop still runs.
pub(super) fn close_port(listener: &std::net::TcpListener) {
    // It fails only for a socket that does not listen any more.
    let _ = SockRef::from(listener).shutdown(std::net::Shutdown::Both);
}

/// Sets up a connection: its congestion control, no delay, and a silent or unreachable peer is
/// noticed by the system.
pub(super) fn tune(stream: &TcpStream, congestion: &Congestion) -> std::io::Result<()> {
    congestion.select(stream);
    let keepalive = TcpKeepalive::new()
        .with_time(Duration::from_secs(15))
        .with_interval(Duration::from_secs(5))
        .with_retries(3);
    let socket = SockRef::from(stream);
    socket.set_tcp_nodelay(true)?;
    socket.set_tcp_keepalive(&keepalive)?;
    socket.set_tcp_user_timeout(Some(Duration::from_millis(UNACKNOWLEDGED_MS_MAX)))
}

/// Limits the bytes that wait unsent in the kernel for a session's connection. Bytes in flight are
/// not limited.
///
/// A write then completes when the link makes progress, and not only when a third of a large send
/// buffer has drained.
pub(super) fn limit_unsent(stream: &TcpStream) -> std::io::Result<()> {
    SockRef::from(stream).set_tcp_notsent_lowat(UNSENT_BYTES_MAX)
}

/// Connects to `address`, whose name is looked up anew each time. Each of its addresses gets an
/// equal part of the handshake's time.
pub(super) async fn connect(
    address: &Address,
    limits: &ConnectionLimits,
) -> Result<TcpStream, TransportError> {
    let within = limits.handshake_timeout;
    let peer = address.to_string();
    let after_ms = cast::millis(within);
    let timed_out = || TransportError::TimedOut { peer: peer.clone(), after_ms };
    let found =
        tokio::time::timeout(within, tokio::net::lookup_host((address.host(), address.port())))
            .await;
    let found = found.map_err(|_| timed_out())?;
    let refuse = |source| TransportError::Address { address: address.clone(), source };

    let candidates: Vec<_> = found.map_err(refuse)?.collect();
    let share = within / cast::saturating::<u32>(candidates.len().max(1));
    let mut failure =
        refuse(std::io::Error::new(std::io::ErrorKind::NotFound, "the name has no address"));
    for candidate in candidates {
        failure = match tokio::time::timeout(share, TcpStream::connect(candidate)).await {
            Ok(Ok(stream)) => match tune(&stream, &limits.congestion) {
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

    Err(failure)
}

/// The address that a dial reached, for the violation log if it then times out.
#[derive(Default)]
pub(super) struct Called(OnceLock<SocketAddr>);

impl Called {
    /// Notes the other end of `stream`.
    pub(super) fn reached(&self, stream: &TcpStream) -> Result<SocketAddr, TransportError> {
        let gone = |error: std::io::Error| TransportError::Closed {
            peer: "a master".into(),
            cause: error.to_string(),
        };
        let peer = stream.peer_addr().map_err(gone)?;
        Ok(*self.0.get_or_init(|| peer))
    }
}

/// Waits for a call to `address`, but not longer than `within`; a master that was reached and takes
/// longer is noted.
pub(super) async fn in_time<T>(
    address: &Address,
    within: Duration,
    violation_log: &ViolationLog,
    called: &Called,
    call: impl Future<Output = Result<T, TransportError>>,
) -> Result<T, TransportError> {
    if let Ok(outcome) = tokio::time::timeout(within, call).await {
        return outcome;
    }
    if let Some(peer) = called.0.get() {
        violation_log.ended(peer.ip(), peer.port(), &CutReason::TimedOut(within.as_millis()));
    }

    let after_ms = cast::millis(within);
    Err(TransportError::TimedOut { peer: address.to_string(), after_ms })
}
