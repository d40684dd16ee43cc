//! The master's side of QUIC on one UDP port. One task receives all packets, and each connection
//! has a task that sends its own.
//!
//! ```text
//!   first packet ─▶ rate of handshakes ─▶ address proved? ─▶ the port's limiter ─▶ TLS
//!                                              └─ no, and many such ─▶ Retry, and no state
//! ```
//!
//! The source of a first packet may be forged. A few such packets each second are trusted anyway,
//! which saves an honest minion one round trip. All others get a Retry, which only the owner of the
//! address can answer.
//!
//! The source of a later packet may be forged too, and a connection follows it before the new
//! address is proved. Only the connection of an accepted minion therefore gets packets from any
//! other address than its first.

use super::QuicStream;
use super::config::{self, MASTER_WINDOW_BYTES, ServerSettings};
use super::connection::{Connection, PANICKED};
use crate::admission::limiter::{ConnectionLimiter, Permit};
use crate::admission::violation::{ProxyCounters, increment};
use quinn_proto::{ConnectionHandle, DatagramEvent, Endpoint, EndpointEvent, Incoming, Transmit};
use quinn_udp::{RecvMeta, UdpSocketState};
use saltern_system::lock::Mutex;
use saltern_system::token_bucket::Bucket;
use saltern_system::{clock, panic};
use std::collections::HashMap;
use std::io::{self, ErrorKind, IoSliceMut};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::io::Interest;
use tokio::net::UdpSocket;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// The number of connections each second that are accepted without a proof of their address. Forged
/// packets can hold this many for each second of the handshake timeout, which is a few MiB in all.
pub(super) const UNPROVEN_PER_SECOND: u32 = 20;

/// The number of handshake packets that a port reads each second. It drops further ones unread, so
/// that a flood leaves time for the open connections. A handshake with a Retry takes three.
const HANDSHAKE_PACKETS_PER_SECOND: u32 = 4000;

/// The size of the socket's buffers in the kernel. `net.core.rmem_max` and `wmem_max` can lower it.
const SOCKET_BUFFER_BYTES: usize = 4 * 1024 * 1024;

/// The bit in the first byte of a packet that only handshake packets have (RFC 9000, section 17.2).
const LONG_HEADER: u8 = 0x80;

/// Accepts QUIC connections on `socket` until `closing` is cancelled, in tasks on the current
/// runtime. The socket closes after the last connection.
///
/// Each connection that `limiter` admits is passed to `on_connection` after its handshake, with the
/// peer's first address and the permit.
///
/// Fails if the options of the socket cannot be set.
pub(crate) fn serve(
    socket: std::net::UdpSocket,
    settings: ServerSettings,
    limiter: Arc<ConnectionLimiter>,
    closing: CancellationToken,
    on_connection: impl Fn(QuicStream, SocketAddr, Arc<Permit>) + Send + Sync + 'static,
) -> io::Result<()> {
    let socket_state = UdpSocketState::new((&socket).into())?;
    socket_state.set_recv_buffer_size((&socket).into(), SOCKET_BUFFER_BYTES)?;
    socket_state.set_send_buffer_size((&socket).into(), SOCKET_BUFFER_BYTES)?;

    let server = Server {
        socket: UdpSocket::from_std(socket)?,
        socket_state,
        routes: Mutex::new(Routes::new(&settings)),
        settings,
        limiter,
        closing,
        tasks: TaskTracker::new(),
        on_connection: Box::new(on_connection),
    };
    tokio::spawn(Arc::new(server).run());
    Ok(())
}

/// The state that the tasks of one port share.
struct Server {
    socket: UdpSocket,
    /// The options with which an answer leaves from the address that the minion has dialled.
    socket_state: UdpSocketState,
    settings: ServerSettings,
    routes: Mutex<Routes>,
    limiter: Arc<ConnectionLimiter>,
    closing: CancellationToken,
    tasks: TaskTracker,
    on_connection: Box<dyn Fn(QuicStream, SocketAddr, Arc<Permit>) + Send + Sync>,
}

/// The state that assigns packets to connections. It is replaced after a panic.
struct Routes {
    endpoint: Endpoint,
    connections: HashMap<ConnectionHandle, Route>,
    /// The instant from which the token buckets count their time.
    created_at: Instant,
    handshake_packets: Bucket,
    unproven_connections: Bucket,
}

/// A connection, with the data that decides which packets reach it.
struct Route {
    connection: Arc<Connection>,
    permit: Arc<Permit>,
    /// The address from which the first packet came.
    first_address: IpAddr,
}

impl Routes {
    fn new(settings: &ServerSettings) -> Self {
        // Each limit allows one second's worth at once.
        let bucket = |per_second| Bucket::new(per_second, per_second, Duration::ZERO);
        Self {
            endpoint: config::endpoint(Some(settings)),
            connections: HashMap::new(),
            created_at: clock::instant(),
            handshake_packets: bucket(HANDSHAKE_PACKETS_PER_SECOND),
            unproven_connections: bucket(UNPROVEN_PER_SECOND),
        }
    }
}

impl Server {
    async fn run(self: Arc<Self>) {
        let closed = async {
            self.closing.cancelled().await;
            self.tasks.close();
            self.tasks.wait().await;
        };
        tokio::select! {
            biased;
            () = closed => {}
            () = self.receive_packets() => {}
        }
    }

    async fn receive_packets(self: &Arc<Self>) {
        let mut buffer = vec![0; usize::from(u16::MAX)];
        loop {
            tokio::task::consume_budget().await;
            let mut sources = [RecvMeta::default()];
            let received = self.socket.async_io(Interest::READABLE, || {
                let mut buffers = [IoSliceMut::new(&mut buffer)];
                self.socket_state.recv((&self.socket).into(), &mut buffers, &mut sources)
            });
            if received.await.is_err() {
                increment(&self.counters().accept_failed);
                continue;
            }

            // The kernel may have joined several packets from one sender.
            let [source] = sources;
            for packet in buffer[..source.len].chunks(source.stride.max(1)) {
                let accepted = self.with_routes(|routes| self.route(routes, packet, &source));
                if let Some(task) = accepted.flatten() {
                    self.tasks.spawn(panic::isolate(
                        panic::Scope::Transport,
                        task.peer,
                        task.run(),
                    ));
                }
            }
        }
    }

    /// Passes `packet` to its connection, or answers it. Returns the task of a new connection.
    fn route(
        self: &Arc<Self>,
        routes: &mut Routes,
        packet: &[u8],
        source: &RecvMeta,
    ) -> Option<ConnectionTask> {
        let now = clock::instant();
        let elapsed = now.duration_since(routes.created_at);
        if packet.first()? & LONG_HEADER != 0 && !routes.handshake_packets.take(elapsed) {
            increment(&self.counters().quic_dropped);
            return None;
        }

        let mut response = Vec::new();
        let endpoint = &mut routes.endpoint;
        match endpoint.handle(
            now,
            source.addr,
            source.dst_ip,
            None,
            packet.into(),
            &mut response,
        )? {
            DatagramEvent::ConnectionEvent(handle, event) => {
                let route = routes.connections.get(&handle)?;
                if source.addr.ip() == route.first_address || route.permit.may_move() {
                    route.connection.handle_event(event);
                } else {
                    increment(&self.counters().quic_dropped);
                }
            }
            DatagramEvent::Response(transmit) => self.send(&transmit, &response),
            DatagramEvent::NewConnection(incoming) => return self.admit(routes, incoming, now),
        }
        None
    }

    /// Decides on the first packet of a connection, before any expensive cryptography.
    fn admit(
        self: &Arc<Self>,
        routes: &mut Routes,
        incoming: Incoming,
        now: Instant,
    ) -> Option<ConnectionTask> {
        let mut response = Vec::new();
        let is_proven = incoming.remote_address_validated();
        let peer = incoming.remote_address();
        let elapsed = now.duration_since(routes.created_at);

        // A forged packet must not evict anyone, or lock out or blame the owner of its address.
        let is_trusted = is_proven
            || (routes.unproven_connections.take(elapsed)
                && self.limiter.has_spare_slot(peer.ip()));
        if !is_trusted {
            increment(&self.counters().quic_retries);
            match routes.endpoint.retry(incoming, &mut response) {
                Ok(transmit) => self.send(&transmit, &response),
                Err(error) => routes.endpoint.ignore(error.into_incoming()),
            }
            return None;
        }

        increment(&self.counters().accepted);
        let is_open = !self.closing.is_cancelled();
        let Some(permit) = is_open.then(|| self.limiter.try_admit(peer.ip())).flatten() else {
            let transmit = routes.endpoint.refuse(incoming, &mut response);
            self.send(&transmit, &response);
            return None;
        };

        let (handle, quic) = match routes.endpoint.accept(incoming, now, &mut response, None) {
            Ok(accepted) => accepted,
            Err(error) => {
                increment(&self.counters().bad_greeting);
                self.send(&error.response?, &response);
                return None;
            }
        };
        let connection = Arc::new(Connection::new(quic));
        let permit = Arc::new(permit);
        let route = Route {
            connection: connection.clone(),
            permit: permit.clone(),
            first_address: peer.ip(),
        };
        routes.connections.insert(handle, route);
        Some(ConnectionTask { server: self.clone(), connection, handle, permit, peer, is_proven })
    }

    /// Runs `call` on the routes. If the library panics, ends all connections of the port, starts a
    /// new endpoint and returns `None`.
    fn with_routes<T>(&self, call: impl FnOnce(&mut Routes) -> T) -> Option<T> {
        let mut routes = self.routes.lock();
        let result = panic::catch(|| call(&mut routes));
        if result.is_none() {
            increment(&self.counters().quic_panics);
            for route in routes.connections.values() {
                route.connection.abort(ErrorKind::Other, PANICKED);
            }
            *routes = Routes::new(&self.settings);
        }
        result
    }

    /// Sends `packet` without waiting. A packet that the kernel does not take counts as lost.
    fn send(&self, transmit: &Transmit, packet: &[u8]) {
        let _ = self.try_send(transmit, packet);
    }

    fn try_send(&self, transmit: &Transmit, packet: &[u8]) -> io::Result<()> {
        let datagram = quinn_udp::Transmit {
            destination: transmit.destination,
            ecn: None,
            contents: packet,
            segment_size: None,
            src_ip: transmit.src_ip,
        };
        self.socket_state.try_send((&self.socket).into(), &datagram)
    }

    fn counters(&self) -> &ProxyCounters {
        &self.limiter.violation_log.counters
    }
}

/// The task that sends the packets of one connection. It holds the permit until its last packet.
struct ConnectionTask {
    server: Arc<Server>,
    connection: Arc<Connection>,
    handle: ConnectionHandle,
    permit: Arc<Permit>,
    /// The address from which the first packet came.
    peer: SocketAddr,
    /// Whether the peer has answered a Retry, which proves that `peer` is its address.
    is_proven: bool,
}

impl ConnectionTask {
    async fn run(self) {
        let eviction = self.permit.eviction_token();
        tokio::join!(self.hand_over(), async {
            eviction.run_until_cancelled(self.send_packets()).await;
            self.connection.abort(ErrorKind::ConnectionAborted, "the connection was closed");
        });
    }

    /// Waits for the end of the handshake and passes the stream on, or counts the failure.
    async fn hand_over(&self) {
        let limiter = &self.server.limiter;
        let counters = self.server.counters();
        let stream = QuicStream(self.connection.clone());

        let handshake =
            tokio::time::timeout(limiter.limits.handshake_timeout, stream.established());
        let (counter, violation) = match handshake.await {
            Ok(Ok(())) => {
                return (self.server.on_connection)(stream, self.peer, self.permit.clone());
            }
            Err(_) => (&counters.timed_out, "timed_out"),
            Ok(Err(_)) if self.permit.eviction_token().is_cancelled() => {
                (&counters.refused_unproven, "refused_unproven")
            }
            Ok(Err(error)) if error.kind() == ErrorKind::InvalidData => {
                (&counters.bad_greeting, "bad_greeting")
            }
            Ok(Err(_)) => return increment(&counters.closed),
        };

        // A forged packet must not make the owner of its address an offender.
        increment(counter);
        if self.is_proven {
            limiter.violation_log.violations.record(self.peer.ip(), limiter.port, violation);
        }
    }

    /// Sends the connection's packets and runs its timers, until it has ended.
    async fn send_packets(&self) {
        let mut peer = self.peer;
        let mut has_full_window = false;
        loop {
            if let Some(moved) = self.connection.peer().filter(|current| *current != peer) {
                peer = moved;
                self.follow_peer(moved);
            }
            if !has_full_window && self.permit.has_full_window() {
                has_full_window = true;
                self.connection
                    .change(|quic, _| quic.set_receive_window(MASTER_WINDOW_BYTES.into()));
            }

            // A broadcast can fill the socket's buffer, so wait for space. Any other error is a
            // lost packet.
            let turn = self.connection.take_turn();
            for (transmit, packet) in &turn.packets {
                let send = || self.server.try_send(transmit, packet);
                let _ = self.server.socket.async_io(Interest::WRITABLE, send).await;
            }
            turn.events.into_iter().for_each(|event| self.tell_endpoint(event));

            let Some(next) = turn.next else { return };
            self.connection.wait_for_work(next).await;
        }
    }

    /// Counts the connection against the limit of the new `address` of its peer, or ends it.
    fn follow_peer(&self, address: SocketAddr) {
        if self.permit.try_move(address.ip()) {
            increment(&self.server.counters().quic_migrations);
            tracing::debug!(first = %self.peer, %address, "a QUIC connection has a new address");
        } else {
            let message = "the peer has moved to an address from which it is not admitted";
            self.connection.abort(ErrorKind::ConnectionAborted, message);
        }
    }

    fn tell_endpoint(&self, event: EndpointEvent) {
        self.server.with_routes(|routes| {
            // After a panic, the new endpoint may have given our handle to another connection.
            let route = routes.connections.get(&self.handle);
            if !route.is_some_and(|route| Arc::ptr_eq(&route.connection, &self.connection)) {
                return;
            }

            if event.is_drained() {
                routes.connections.remove(&self.handle);
            }
            if let Some(answer) = routes.endpoint.handle_event(self.handle, event) {
                self.connection.handle_event(answer);
            }
        });
    }
}

impl Drop for ConnectionTask {
    /// Tells the minion of the end even if the runtime is shutting down. If that packet is lost,
    /// the endpoint answers the minion's next one with a stateless reset.
    fn drop(&mut self) {
        for (transmit, packet) in self.connection.close_now() {
            self.server.send(&transmit, &packet);
        }

        if self.connection.peer().is_none() {
            increment(&self.server.counters().quic_panics);
        }
        self.tell_endpoint(EndpointEvent::drained());
    }
}
