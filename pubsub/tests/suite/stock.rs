//! Tests of the ports for stock minions, with a peer that writes libzmq's bytes by hand.

use futures::FutureExt;
use saltern_pubsub::zmq::stock::{
    PublishConnection, REQUEST_BYTES_MAX, RequestConnection, StockConnection, StockListener,
};
use saltern_pubsub::zmq::{ConnectionLimits, ZmqTransport};
use saltern_wire::io::Address;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const PING: &[u8] = b"\x04\x07\x04PING\x00\x1e";
const PONG: &[u8] = b"\x04\x05\x04PONG";
const DELIMITER: &[u8] = b"\x01\x00";
const SUBSCRIBE_TO_ALL: &[u8] = b"\x00\x01\x01";

/// Both ports of a master.
struct Ports {
    transport: ZmqTransport,
    listener: StockListener,
}

impl Ports {
    /// Opens ports that have space for two minions.
    async fn open() -> Self {
        let limits = ConnectionLimits {
            connections_max: 2,
            handshake_timeout: Duration::from_secs(90),
            ..ConnectionLimits::default()
        };
        let transport = ZmqTransport::new(limits).expect("a transport");
        let any = Address::new("127.0.0.1", 0);
        let listener = transport.stock().listen(&any, &any).await.expect("free ports");
        Self { transport, listener }
    }

    /// Returns both ends of a connection whose first request has been received.
    async fn requester(&mut self) -> (Peer, RequestConnection) {
        let mut peer = Peer::connect(&self.listener.request_address, b"REQ", b"ROUTER").await;
        peer.write(&[DELIMITER, b"\x00\x05hello"]).await;
        let Some(StockConnection::Request(mut connection)) = self.listener.accept().await else {
            panic!("no request connection was accepted");
        };
        assert_eq!(connection.recv().await.expect("a request"), "hello");
        (peer, connection)
    }

    async fn subscriber(&mut self, subscriptions: &[u8]) -> (Peer, PublishConnection) {
        let mut peer = Peer::connect(&self.listener.publish_address, b"SUB", b"PUB").await;
        peer.write(&[subscriptions]).await;
        let Some(StockConnection::Publish(connection)) = self.listener.accept().await else {
            panic!("no publish connection was accepted");
        };
        (peer, connection)
    }

    fn violations(&self) -> Vec<&'static str> {
        self.transport.violations().top().iter().map(|violation| violation.reason).collect()
    }
}

struct Peer(TcpStream);

impl Peer {
    /// Performs the handshake of ZMTP 3.1, with an identity as Salt 3006 sends one.
    async fn connect(address: &Address, own_type: &[u8; 3], master_type: &[u8]) -> Self {
        let mut peer = Self(TcpStream::connect(address.to_string()).await.expect("an open port"));
        peer.write(&[b"\xff\0\0\0\0\0\0\0\x01\x7f\x03\x01NULL", &[0; 48]]).await;
        let ready = b"\x04\x27\x05READY\x08Identity\0\0\0\x01x\x0bSocket-Type\0\0\0\x03";
        peer.write(&[ready, own_type]).await;

        peer.0.read_exact(&mut [0; 64]).await.expect("a greeting");
        assert!(peer.frame().await.expect("a READY command").ends_with(master_type));
        peer
    }

    async fn write(&mut self, pieces: &[&[u8]]) {
        self.0.write_all(&pieces.concat()).await.expect("an open connection");
    }

    /// Returns the next frame with its header, or `None` once the master has closed the connection.
    async fn frame(&mut self) -> Option<Vec<u8>> {
        let flags = self.0.read_u8().await.ok()?;
        let mut header = vec![flags; if flags & 2 == 0 { 2 } else { 9 }];
        self.0.read_exact(&mut header[1..]).await.ok()?;

        let mut body = vec![0; header[1..].iter().fold(0, |len, byte| len * 256 + *byte as usize)];
        self.0.read_exact(&mut body).await.ok()?;
        Some([header, body].concat())
    }

    async fn frame_after_pings(&mut self) -> Option<Vec<u8>> {
        loop {
            let frame = self.frame().await?;
            if frame != PING {
                return Some(frame);
            }
        }
    }
}

fn long_header(len: usize) -> Vec<u8> {
    [&[2][..], &(len as u64).to_be_bytes()].concat()
}

#[tokio::test]
async fn an_unauthenticated_connection_carries_large_requests_and_is_pinged_meanwhile() {
    let mut ports = Ports::open().await;
    let (mut peer, mut connection) = ports.requester().await;

    // The second request fits into its source's share only if the first has freed its memory.
    for len in [REQUEST_BYTES_MAX, 3 << 20] {
        let body = vec![7; len];
        peer.write(&[DELIMITER, PONG, &long_header(len), &body]).await;
        assert!(connection.recv().await.expect("a request") == body);
        assert_eq!(peer.frame().await.as_deref(), Some(PING));

        connection.reply(b"ok".to_vec()).await;
        assert_eq!(peer.frame_after_pings().await.as_deref(), Some(DELIMITER));
        assert_eq!(peer.frame().await.expect("a reply"), b"\x00\x02ok");
    }
}

#[tokio::test]
async fn only_one_small_reply_is_queued_without_waiting() {
    let mut ports = Ports::open().await;
    let (_first_peer, mut first) = ports.requester().await;
    let (_second_peer, mut second) = ports.requester().await;

    // Nothing is written meanwhile, because the connections' tasks share this thread.
    assert!(first.reply(vec![0; 100]).now_or_never().is_some());
    assert!(first.reply(vec![0; 100]).now_or_never().is_none());
    assert!(second.reply(vec![0; 100_000]).now_or_never().is_none());
}

#[tokio::test]
async fn a_malformed_request_closes_its_connection_and_is_recorded() {
    let oversized = [DELIMITER, &long_header(REQUEST_BYTES_MAX + 1)].concat();
    for (bytes, reason) in [
        (&oversized[..], "oversized"),
        (b"\x00\x01a", "bad_frame"),
        (b"\x01\x00\x01\x01a\x00\x01b", "bad_frame"),
    ] {
        let mut ports = Ports::open().await;
        let (mut peer, mut connection) = ports.requester().await;
        peer.write(&[bytes]).await;

        assert_eq!(connection.recv().await, None);
        assert_eq!(peer.frame_after_pings().await, None);
        assert_eq!(ports.violations(), [reason]);

        // If it is the first request, the application never sees the connection.
        let mut ports = Ports::open().await;
        let mut peer = Peer::connect(&ports.listener.request_address, b"REQ", b"ROUTER").await;
        peer.write(&[bytes]).await;

        assert_eq!(peer.frame_after_pings().await, None);
        assert_eq!(ports.violations(), [reason]);
        assert!(ports.listener.accept().now_or_never().is_none());
    }
}

#[tokio::test]
async fn a_publication_has_the_form_of_its_subscription_and_is_followed_by_a_ping() {
    for (subscriptions, is_filtered) in [
        (SUBSCRIBE_TO_ALL, false),
        (b"\x04\x0a\x09SUBSCRIBE", false),
        (b"\x00\x05\x010a1b\x00\x0a\x01broadcast", true),
        (b"\x04\x13\x09SUBSCRIBEbroadcast", true),
    ] {
        let mut ports = Ports::open().await;
        let (mut peer, connection) = ports.subscriber(subscriptions).await;
        assert!(connection.send(b"job".to_vec()) && connection.send(b"next".to_vec()));

        if is_filtered {
            assert_eq!(peer.frame_after_pings().await.expect("a topic"), b"\x01\x09broadcast");
        }
        assert_eq!(peer.frame_after_pings().await.expect("a job"), b"\x00\x03job");
        assert_eq!(peer.frame().await.as_deref(), Some(PING));
    }
}

#[tokio::test]
async fn a_full_queue_closes_the_connection_instead_of_losing_a_job() {
    let mut ports = Ports::open().await;
    let (_peer, connection) = ports.subscriber(SUBSCRIBE_TO_ALL).await;

    assert!(!(0..100).all(|_| connection.send(vec![0; 100_000])));
    assert!(!connection.send(vec![0]));
    assert_eq!(ports.violations(), ["evicted"]);
}

#[tokio::test]
async fn a_silent_peer_is_disconnected_and_one_that_answers_is_not() {
    let mut ports = Ports::open().await;
    let (_silent_peer, silent) = ports.subscriber(SUBSCRIBE_TO_ALL).await;
    let (mut peer, answering) = ports.subscriber(SUBSCRIBE_TO_ALL).await;

    for _ in 0..100 {
        tokio::time::pause();
        tokio::time::advance(Duration::from_secs(1)).await;
        tokio::time::resume();
        assert_eq!(peer.frame().await.as_deref(), Some(PING));
        peer.write(&[PONG]).await;
    }

    assert!(answering.send(Vec::new()));
    assert!(!silent.send(Vec::new()));
}

#[tokio::test]
async fn a_full_port_closes_only_an_unauthenticated_connection() {
    let mut ports = Ports::open().await;
    let (_minion, authenticated) = ports.subscriber(SUBSCRIBE_TO_ALL).await;
    authenticated.authenticated();
    let (mut stranger, _unauthenticated) = ports.subscriber(SUBSCRIBE_TO_ALL).await;

    // By the first ping, the stranger's grace period is over.
    stranger.frame().await.expect("a ping");
    let _newcomer = ports.subscriber(SUBSCRIBE_TO_ALL).await;

    assert_eq!(stranger.frame_after_pings().await, None);
    assert_eq!(ports.violations(), ["refused_unproven"]);
    assert!(authenticated.send(Vec::new()));
}

#[tokio::test]
async fn dropping_the_listener_closes_all_connections() {
    let mut ports = Ports::open().await;
    let (mut requester, requests) = ports.requester().await;
    let (mut subscriber, publications) = ports.subscriber(SUBSCRIBE_TO_ALL).await;

    drop(ports);

    assert!(requests.is_closed() && !publications.send(Vec::new()));
    assert_eq!(requester.frame_after_pings().await, None);
    assert_eq!(subscriber.frame_after_pings().await, None);
}
