//! Attacks a master's session port over UDP, while an honest minion stays connected to it.

use crate::quic::connection::PATH_CHANGES_MAX;
use crate::quic::server::UNPROVEN_PER_SECOND;
use crate::quic::{config, connect};
use crate::zmq::{ConnectionLimits, ZmqTransport};
use bytes::Bytes;
use quinn_proto::crypto::{self, Session};
use quinn_proto::transport_parameters::TransportParameters;
use quinn_proto::{ClientConfig, Connection, DatagramEvent, Dir, Endpoint, Side};
use saltern_system::clock;
use saltern_wait::Wait;
use saltern_wire::io::{Address, Entropy, Link, Listener, Transport, TransportKind};
use std::io::IoSlice;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

/// The time after which a waiting test fails.
const DEADLINE: Duration = Duration::from_secs(60);

/// A master's session port.
struct Port {
    transport: ZmqTransport,
    listener: Box<dyn Listener>,
    address: SocketAddr,
}

impl Port {
    async fn open(limits: ConnectionLimits) -> Self {
        let mut transport = ZmqTransport::new(limits).unwrap();
        transport.accept_quic().unwrap();
        let listener = transport.listen(&Address::new("127.0.0.1", 0)).await.unwrap();
        let address = listener.address().to_string().parse().unwrap();
        Self { transport, listener, address }
    }

    /// Accepts the next link, and sends the two messages after which its peer is authenticated.
    async fn authenticate(&mut self) -> Link {
        let mut link = self.listener.accept().await.unwrap();
        for _ in 0..2 {
            link.sender.send(Bytes::new()).await.unwrap();
        }
        link
    }

    /// Connects an honest minion over QUIC, and returns its end and the master's.
    async fn attach(&mut self) -> (Link, Link) {
        let mut transport = ZmqTransport::new(patient()).unwrap();
        transport.prefer_quic();
        let mut minion = transport.dial(&self.listener.address()).await.unwrap();
        assert_eq!(transport.status(&self.listener.address()).kind, TransportKind::Quic);

        let master = self.authenticate().await;
        for _ in 0..2 {
            minion.receiver.recv().await.unwrap();
        }
        (minion, master)
    }

    fn count(&self, name: &str) -> u64 {
        let counters = self.transport.counters().snapshot();
        counters.into_iter().find(|(each, _)| *each == name).unwrap().1
    }
}

/// A QUIC client that the test drives by hand.
struct Peer {
    endpoint: Endpoint,
    quic: Connection,
    socket: UdpSocket,
}

impl Peer {
    fn new(config: ClientConfig, master: SocketAddr, source: &str) -> Self {
        let mut endpoint = config::endpoint(None);
        let (_, quic) = endpoint.connect(clock::instant(), config, master, "saltern").unwrap();
        Self { endpoint, quic, socket: socket_at(source) }
    }

    fn send(&mut self) {
        let mut packet = Vec::new();
        self.quic.handle_timeout(clock::instant());
        while let Some(transmit) = self.quic.poll_transmit(clock::instant(), 1, &mut packet) {
            self.socket.send_to(&std::mem::take(&mut packet), transmit.destination).unwrap();
        }
    }

    /// Exchanges packets with the master until `condition` holds.
    async fn run_until(&mut self, mut condition: impl FnMut(&mut Connection) -> bool) {
        Wait::here()
            .every(Duration::from_millis(2))
            .assert(|| {
                let mut buffer = [0; 1500];
                while let Ok((len, from)) = self.socket.recv_from(&mut buffer) {
                    let packet = buffer[..len].into();
                    let event = self.endpoint.handle(
                        clock::instant(),
                        from,
                        None,
                        None,
                        packet,
                        &mut Vec::new(),
                    );
                    if let Some(DatagramEvent::ConnectionEvent(_, event)) = event {
                        self.quic.handle_event(event);
                    }
                }
                self.send();
                condition(&mut self.quic)
            })
            .await;
    }
}

/// TLS settings, or a TLS session, whose client believes that the master allows many streams and
/// datagrams. The library would otherwise refuse to send them.
struct Overreaching<T>(T);

impl crypto::ClientConfig for Overreaching<Arc<dyn crypto::ClientConfig>> {
    fn start_session(
        self: Arc<Self>,
        version: u32,
        name: &str,
        parameters: &TransportParameters,
    ) -> Result<Box<dyn Session>, quinn_proto::ConnectError> {
        Ok(Box::new(Overreaching(self.0.clone().start_session(version, name, parameters)?)))
    }
}

impl Session for Overreaching<Box<dyn Session>> {
    fn transport_parameters(
        &self,
    ) -> Result<Option<TransportParameters>, quinn_proto::TransportError> {
        let Some(parameters) = self.0.transport_parameters()? else { return Ok(None) };
        let mut bytes = Vec::new();
        parameters.write(&mut bytes);

        // Each parameter is an id, a length and a value (RFC 9000, section 18). The id 9 limits
        // unidirectional streams, and 0x20 allows datagrams (RFC 9221).
        let limit = bytes.windows(3).position(|parameter| parameter == [9, 1, 1]).unwrap();
        bytes[limit + 2] = 50;
        bytes.extend([0x20, 1, 50]);
        Ok(Some(TransportParameters::read(Side::Client, &mut &bytes[..]).unwrap()))
    }
    fn initial_keys(&self, id: &quinn_proto::ConnectionId, side: Side) -> crypto::Keys {
        self.0.initial_keys(id, side)
    }
    fn is_handshaking(&self) -> bool {
        self.0.is_handshaking()
    }
    fn read_handshake(&mut self, bytes: &[u8]) -> Result<bool, quinn_proto::TransportError> {
        self.0.read_handshake(bytes)
    }
    fn write_handshake(&mut self, bytes: &mut Vec<u8>) -> Option<crypto::Keys> {
        self.0.write_handshake(bytes)
    }
    fn next_1rtt_keys(&mut self) -> Option<crypto::KeyPair<Box<dyn crypto::PacketKey>>> {
        self.0.next_1rtt_keys()
    }
    fn is_valid_retry(&self, id: &quinn_proto::ConnectionId, header: &[u8], body: &[u8]) -> bool {
        self.0.is_valid_retry(id, header, body)
    }
    fn handshake_data(&self) -> Option<Box<dyn std::any::Any>> {
        None
    }
    fn peer_identity(&self) -> Option<Box<dyn std::any::Any>> {
        None
    }
    fn early_crypto(&self) -> Option<(Box<dyn crypto::HeaderKey>, Box<dyn crypto::PacketKey>)> {
        None
    }
    fn early_data_accepted(&self) -> Option<bool> {
        None
    }
    fn export_keying_material(
        &self,
        _: &mut [u8],
        _: &[u8],
        _: &[u8],
    ) -> Result<(), crypto::ExportKeyingMaterialError> {
        Err(crypto::ExportKeyingMaterialError)
    }
}

fn patient() -> ConnectionLimits {
    ConnectionLimits { handshake_timeout: DEADLINE, ..ConnectionLimits::default() }
}

fn socket_at(host: &str) -> UdpSocket {
    let socket = UdpSocket::bind((host, 0)).unwrap();
    socket.set_nonblocking(true).unwrap();
    socket
}

async fn assert_works((minion, master): &mut (Link, Link)) {
    minion.sender.send("ping".into()).await.unwrap();
    assert_eq!(master.receiver.recv().await.unwrap(), "ping");
}

#[tokio::test]
async fn forged_first_packets_get_a_retry_and_only_a_few_get_any_state() {
    let started = clock::instant();
    let mut port = Port::open(patient()).await;
    let mut honest = port.attach().await;

    // A sender that never reads an answer is like one with a forged address.
    for number in 0..1000 {
        let source = format!("127.1.{}.{}", number / 200, 1 + number % 200);
        Peer::new(config::client().unwrap(), port.address, &source).send();
        assert_works(&mut honest).await;
    }

    let allowed = u64::from(UNPROVEN_PER_SECOND) * ((clock::instant() - started).as_secs() + 2);
    assert!(port.count("accepted") <= allowed, "{} have state", port.count("accepted"));
    assert!(port.count("accepted") + port.count("quic_retries") > 1000);
    assert_works(&mut port.attach().await).await;
}

#[tokio::test]
async fn forged_first_packets_neither_lock_out_nor_blame_the_owner_of_their_address() {
    let limits = ConnectionLimits { connections_per_address_max: 4, ..patient() };
    let mut port = Port::open(limits).await;
    for _ in 0..8 {
        Peer::new(config::client().unwrap(), port.address, "127.0.0.1").send();
    }

    assert_works(&mut port.attach().await).await;
    assert_eq!(port.transport.violations().top(), []);
}

#[tokio::test]
async fn random_packets_create_no_state_and_end_no_session() {
    let mut port = Port::open(patient()).await;
    let mut honest = port.attach().await;

    let socket = socket_at("127.0.0.1");
    let mut packet = [0; 1400];
    for number in 0..20_000 {
        clock::SystemEntropy.fill(&mut packet);

        // Every other packet begins like the first one of QUIC version 1, to get past the header.
        if number % 2 == 0 {
            packet[..6].copy_from_slice(&[0xc0, 0, 0, 0, 1, 8]);
            packet[14..18].copy_from_slice(&[0, 0, 0x44, 0]);
        }
        socket.send_to(&packet[..number % packet.len()], port.address).unwrap();
        if number % 50 == 0 {
            assert_works(&mut honest).await;
        }
    }
    assert_eq!(port.count("quic_panics"), 0);
    assert_eq!(port.count("accepted"), 1 + port.count("bad_greeting"));
    assert_eq!(port.transport.violations().top(), []);
}

#[tokio::test]
async fn a_second_stream_and_a_datagram_end_the_connection_and_are_counted() {
    let mut port = Port::open(patient()).await;
    let second_stream = |quic: &mut Connection| {
        quic.streams().open(Dir::Uni).unwrap();
        let id = quic.streams().open(Dir::Uni).unwrap();
        quic.send_stream(id).write(b"x").unwrap();
    };
    let datagram = |quic: &mut Connection| quic.datagrams().send("x".into(), true).unwrap();

    for (count, attack) in (1..).zip([second_stream, datagram]) {
        let config = ClientConfig::new(Arc::new(Overreaching(config::client_tls().unwrap())));
        let mut peer = Peer::new(config, port.address, "127.0.0.1");
        peer.run_until(|quic| quic.stats().frame_rx.handshake_done > 0).await;
        let mut link = port.listener.accept().await.unwrap();

        attack(&mut peer.quic);
        peer.run_until(|quic| quic.is_closed()).await;
        let error = link.receiver.recv().await.unwrap_err().to_string();
        assert!(error.contains("violated the QUIC protocol"), "{error}");
        assert_eq!(port.count("bad_frame"), count);
    }
}

#[tokio::test]
async fn a_length_above_the_limit_ends_the_connection_and_is_counted() {
    let mut port = Port::open(patient()).await;
    let stream = connect(port.address).await.unwrap();
    let mut link = port.listener.accept().await.unwrap();

    let long_frame = [[2].as_slice(), &u64::MAX.to_be_bytes()].concat();
    stream.try_write(&[IoSlice::new(&long_frame)]).unwrap();
    assert!(link.receiver.recv().await.is_err());
    assert_eq!(port.count("oversized"), 1);
}

#[tokio::test]
async fn a_stranger_keeps_the_small_window() {
    let limits = ConnectionLimits { handshake_timeout: Duration::from_secs(2), ..patient() };
    let mut port = Port::open(limits).await;
    let stream = connect(port.address).await.unwrap();
    let mut link = port.listener.accept().await.unwrap();
    link.receiver.set_stranger(true);
    for _ in 0..2 {
        link.sender.send(Bytes::new()).await.unwrap();
    }

    // The master leaves this frame unread, so only the window limits what the peer can write.
    let header = [[2].as_slice(), &60_000_u64.to_be_bytes()].concat();
    stream.try_write(&[IoSlice::new(&header)]).unwrap();
    let mut written = 0;
    Wait::here()
        .every(Duration::from_millis(2))
        .assert(|| {
            written += stream.try_write(&[IoSlice::new(&[0; 30_000])]).unwrap_or(0);
            port.count("oversized") == 1
        })
        .await;

    assert!(written < 64 * 1024, "{written}");
}

#[tokio::test]
async fn a_peer_that_does_not_read_is_evicted() {
    let limits = ConnectionLimits { stall_timeout: Duration::from_millis(300), ..patient() };
    let mut port = Port::open(limits).await;
    let _stream = connect(port.address).await.unwrap();
    let mut link = port.authenticate().await;

    let message = Bytes::from(vec![0; 60_000]);
    let mut sent = 0;
    while link.sender.send(message.clone()).await.is_ok() {
        sent += message.len();
        assert!(sent < 10_000_000, "the master keeps taking messages");
    }
    assert_eq!(port.count("evicted"), 1);
}

#[tokio::test]
async fn an_unfinished_handshake_times_out_and_its_unproven_address_is_not_blamed() {
    let limits = ConnectionLimits { handshake_timeout: Duration::from_millis(100), ..patient() };
    let port = Port::open(limits).await;
    Peer::new(config::client().unwrap(), port.address, "127.0.0.1").send();

    Wait::here().assert(|| port.count("timed_out") == 1).await;
    assert_eq!(port.transport.violations().top(), []);
}

#[tokio::test]
async fn unfinished_handshakes_are_evicted_for_an_honest_minion() {
    let mut port = Port::open(ConnectionLimits { unauthenticated_max: 2, ..patient() }).await;
    for _ in 0..2 {
        Peer::new(config::client().unwrap(), port.address, "127.0.0.9").send();
    }

    assert_works(&mut port.attach().await).await;
    Wait::here().assert(|| port.count("refused_unproven") == 1).await;
}

#[tokio::test]
async fn the_limit_of_an_address_covers_both_protocols_and_follows_a_peer_that_moves() {
    let limits = ConnectionLimits { connections_per_address_max: 1, ..patient() };
    let mut port = Port::open(limits).await;
    let mut peer = Peer::new(config::client().unwrap(), port.address, "127.0.0.1");
    peer.run_until(|quic| quic.stats().frame_rx.handshake_done > 0).await;
    let mut link = port.authenticate().await;

    // The master raises the peer's window once it counts as authenticated.
    peer.run_until(|quic| quic.stats().frame_rx.max_data > 0).await;
    let over_tcp = ZmqTransport::new(patient()).unwrap();
    assert!(over_tcp.dial(&port.listener.address()).await.is_err());

    // Moving away frees the slot, and the peer cannot come back while it is taken.
    peer.socket = socket_at("127.0.0.2");
    peer.quic.ping();
    peer.run_until(|_| port.count("quic_migrations") == 1).await;
    let _other = over_tcp.dial(&port.listener.address()).await.unwrap();

    peer.socket = socket_at("127.0.0.1");
    peer.quic.ping();
    peer.run_until(|_| port.count("refused_address") == 2).await;
    assert!(link.receiver.recv().await.is_err());
}

#[tokio::test]
async fn a_stranger_cannot_move_its_connection_to_another_address() {
    let mut port = Port::open(patient()).await;
    let mut peer = Peer::new(config::client().unwrap(), port.address, "127.0.0.1");
    peer.run_until(|quic| quic.stats().frame_rx.handshake_done > 0).await;
    let mut link = port.listener.accept().await.unwrap();
    link.receiver.set_stranger(true);
    for _ in 0..2 {
        link.sender.send(Bytes::new()).await.unwrap();
    }
    peer.run_until(|quic| quic.stats().frame_rx.stream > 0).await;
    let received_before = peer.quic.stats().udp_rx.datagrams;

    peer.socket = socket_at("127.0.0.2");
    peer.quic.ping();
    peer.run_until(|_| port.count("quic_dropped") >= 2).await;

    assert_eq!(port.count("quic_migrations"), 0);
    assert_eq!(peer.quic.stats().udp_rx.datagrams, received_before);
}

#[tokio::test]
async fn a_peer_cannot_change_its_port_without_end() {
    let mut port = Port::open(patient()).await;
    let mut peer = Peer::new(config::client().unwrap(), port.address, "127.0.0.1");
    peer.run_until(|quic| quic.stats().frame_rx.handshake_done > 0).await;
    let mut link = port.authenticate().await;

    // The master challenges each new port, which shows that it has seen the move.
    for _ in 0..=PATH_CHANGES_MAX {
        let challenges = peer.quic.stats().frame_rx.path_challenge;
        peer.socket = socket_at("127.0.0.1");
        peer.quic.ping();
        peer.run_until(|quic| {
            quic.is_closed() || quic.stats().frame_rx.path_challenge > challenges
        })
        .await;
    }

    peer.run_until(|quic| quic.is_closed()).await;
    let error = link.receiver.recv().await.unwrap_err().to_string();
    assert!(error.contains("too often"), "{error}");
}

#[tokio::test]
async fn a_peer_cannot_retire_connection_ids_without_end() {
    let mut port = Port::open(patient()).await;
    let mut peer = Peer::new(config::client().unwrap(), port.address, "127.0.0.1");
    peer.run_until(|quic| quic.stats().frame_rx.handshake_done > 0).await;
    let mut link = port.authenticate().await;

    // Each call retires an id, if the master has sent a spare one.
    peer.run_until(|quic| {
        quic.local_address_changed();
        quic.is_closed()
    })
    .await;

    let error = link.receiver.recv().await.unwrap_err().to_string();
    assert!(error.contains("too often"), "{error}");
}
