//! The minion's side of QUIC. Each connection has its own UDP socket and its own task.
//!
//! The socket is connected, so the kernel reports a master whose port has closed, as it does for
//! TCP. A connected socket keeps its source address, though. While the master is silent, the task
//! therefore checks which address the kernel would choose now, and replaces the socket if needed.

use super::connection::{Connection, PANICKED};
use super::{QuicStream, config};
use quinn_proto::{ConnectionHandle, DatagramEvent, Endpoint};
use saltern_system::{clock, panic};
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::net::UdpSocket;

/// The master's silence after which the minion checks whether its own address has changed. The
/// check is made only when the connection has a turn anyway.
const ADDRESS_CHECK_AFTER: Duration = Duration::from_millis(500);

/// The size of the buffer for one packet. It is the largest UDP payload on Ethernet.
const PACKET_BYTES_MAX: usize = 1472;

/// Opens a QUIC connection to the port of a master at `peer`.
///
/// Fails if the master refuses the connection, or does not answer for 20 seconds.
pub(crate) async fn connect(peer: SocketAddr) -> io::Result<QuicStream> {
    let socket = UdpSocket::from_std(connected_socket(peer)?)?;
    let now = clock::instant();
    let mut endpoint = config::endpoint(None);
    let (handle, quic) = endpoint
        .connect(now, config::client()?, peer, config::SERVER_NAME)
        .map_err(io::Error::other)?;

    // The task ends soon after the stream is dropped.
    let connection = Arc::new(Connection::new(quic));
    let stream = QuicStream(connection.clone());
    tokio::spawn(Client { connection, endpoint, handle, socket, peer, address_known: now }.run());

    stream.established().await?;
    Ok(stream)
}

/// The task that sends and receives the packets of one connection.
struct Client {
    connection: Arc<Connection>,
    endpoint: Endpoint,
    handle: ConnectionHandle,
    socket: UdpSocket,
    peer: SocketAddr,
    /// The time at which a packet or a check last showed that the socket's address is current.
    address_known: Instant,
}

impl Client {
    async fn run(mut self) {
        if let Err(error) = self.exchange_packets().await {
            self.connection.abort(error.kind(), &error.to_string());
        }
    }

    /// Runs until the connection has ended. Fails if the master's port is closed, or if the library
    /// panics.
    async fn exchange_packets(&mut self) -> io::Result<()> {
        let mut buffer = [0; PACKET_BYTES_MAX];
        loop {
            // A host without any route tries again at its next turn.
            let _ = self.follow_address();

            let turn = self.connection.take_turn();
            for (_, packet) in &turn.packets {
                ignore_packet_loss(self.socket.send(packet).await)?;
            }
            for event in turn.events {
                let answer = panic::catch(|| self.endpoint.handle_event(self.handle, event));
                if let Some(answer) = answer.ok_or_else(|| io::Error::other(PANICKED))? {
                    self.connection.handle_event(answer);
                }
            }

            let Some(next) = turn.next else { return Ok(()) };
            tokio::select! {
                biased;
                received = self.socket.recv(&mut buffer) => {
                    if let Some(len) = ignore_packet_loss(received)? {
                        self.handle_packet(&buffer[..len])?;
                    }
                }
                () = self.connection.wait_for_work(next) => {}
            }
        }
    }

    fn handle_packet(&mut self, packet: &[u8]) -> io::Result<()> {
        let now = clock::instant();
        let mut unused_response = Vec::new();
        let event = panic::catch(|| {
            self.endpoint.handle(now, self.peer, None, None, packet.into(), &mut unused_response)
        });

        let event = event.ok_or_else(|| io::Error::other(PANICKED))?;
        if let Some(DatagramEvent::ConnectionEvent(_, event)) = event {
            self.address_known = now;
            self.connection.handle_event(event);
        }
        Ok(())
    }

    /// Moves the connection to a new socket if the host now reaches the master from another
    /// address. Fails if it has no route to the master.
    fn follow_address(&mut self) -> io::Result<()> {
        let now = clock::instant();
        if now < self.address_known + ADDRESS_CHECK_AFTER {
            return Ok(());
        }
        self.address_known = now;

        let socket = connected_socket(self.peer)?;
        let address = socket.local_addr()?.ip();
        if address != self.socket.local_addr()?.ip() {
            tracing::info!(%address, master = %self.peer, "continuing QUIC from a new address");
            self.socket = UdpSocket::from_std(socket)?;
            self.connection.change(|quic, _| {
                // The shortest round trip of the old path would keep a longer path's window small.
                quic.path_changed(now);
                quic.local_address_changed();
            });
        }
        Ok(())
    }
}

impl Drop for Client {
    /// Tells the master of the end even if the runtime is shutting down. With TCP, the kernel would
    /// do that.
    fn drop(&mut self) {
        for (_, packet) in self.connection.close_now() {
            let _ = socket2::SockRef::from(&self.socket).send(&packet);
        }
    }
}

/// Returns a socket that is connected to `peer`, from the address that the routing table selects.
fn connected_socket(peer: SocketAddr) -> io::Result<std::net::UdpSocket> {
    let any: IpAddr =
        if peer.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = std::net::UdpSocket::bind((any, 0))?;
    socket.connect(peer)?;
    socket.set_nonblocking(true)?;

    // Packets that overflow the buffer while the minion is busy would look like congestion.
    socket2::SockRef::from(&socket).set_recv_buffer_size(config::MINION_WINDOW_BYTES as usize)?;
    Ok(socket)
}

/// Returns the length of a packet that was sent or received, or `None` after an error that QUIC
/// treats as a lost packet, such as a missing route. Fails only if the master's port is closed.
fn ignore_packet_loss(result: io::Result<usize>) -> io::Result<Option<usize>> {
    match result {
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => Err(error),
        result => Ok(result.ok()),
    }
}
