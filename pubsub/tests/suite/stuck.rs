//! Tests with peers that stop reading, send large frames too early, or end abruptly. Each offender
//! is disconnected in time, and no other peer is affected.

use crate::attacks::{TestMaster, count, greeting, long_frame_header, ready};
use crate::support::{
    TEST_TIMEOUT, connect_pair, fast_forward, lenient_limits, test_bytes, within_timeout,
};
use bytes::Bytes;
use saltern_pubsub::zmq::ConnectionLimits;
use saltern_wait::Wait;
use saltern_wire::io::{Address, Capability, TransportError};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};

/// Connects to `to` with the smallest possible receive buffer, so that the connection stalls
/// quickly when the test does not read from it.
async fn connect_with_tiny_buffer(to: &Address) -> TcpStream {
    let socket = TcpSocket::new_v4().expect("socket");
    socket.set_recv_buffer_size(1).expect("the smallest receive buffer");
    let to = format!("{}:{}", to.host(), to.port()).parse().expect("an address");
    within_timeout("connect", socket.connect(to)).await.expect("connect")
}

/// Checks that the stall timeout evicts a subscriber of the broadcast port (the fan-out) that
/// accepts no bytes. The test master has one subscriber of its own, which keeps reading.
#[tokio::test]
async fn a_stalled_subscriber_is_disconnected_even_if_its_queue_is_short() {
    let limits = ConnectionLimits { stall_timeout: Duration::from_millis(300), ..lenient_limits() };
    let mut master = TestMaster::start(limits).await;
    let [_, fanout] = master.ports();

    // Add a subscriber that never reads.
    let capability = Capability([7; 16]);
    master.fanout.admit(capability);
    let mut stream = connect_with_tiny_buffer(&fanout).await;

    // The ZMTP handshake, then a subscription frame: no flags, a length of 17, the code 1 for
    // "subscribe", and the 16-byte one-time token.
    let hello = [
        greeting(),
        ready(&[("Socket-Type", b"SUB")]),
        b"\x00\x11\x01".to_vec(),
        capability.0.to_vec(),
    ];

    stream.write_all(&hello.concat()).await.expect("write");
    Wait::new("the subscriber is admitted")
        .within(TEST_TIMEOUT)
        .assert(|| master.fanout.subscribers() == 2)
        .await;

    // Publish more than the two TCP sockets can buffer, but far less than the queue's limit.
    let mut published = 0;
    while count(&master.counters.evicted) == 0 && published < 100 {
        master.fanout.publish(test_bytes(published, 16 * 1024));
        assert!(within_timeout("frame", master.subscription.recv()).await.is_ok());
        published += 1;
        tokio::time::sleep(Duration::from_millis(20)).await;
    }

    Wait::new("the peer is disconnected")
        .within(TEST_TIMEOUT)
        .assert(|| count(&master.counters.evicted) == 1)
        .await;
    assert_eq!(master.fanout.subscribers(), 1);
    master.assert_still_serves().await;
}

#[tokio::test]
async fn a_minion_that_stops_reading_is_disconnected_and_its_backlog_is_bounded() {
    let limits = ConnectionLimits { stall_timeout: Duration::from_millis(500), ..lenient_limits() };
    let mut master = TestMaster::start(limits).await;
    let [session, _] = master.ports();
    let mut stream = connect_with_tiny_buffer(&session).await;
    let hello = [greeting(), ready(&[("Socket-Type", b"DEALER")]), b"\x00\x02hi".to_vec()].concat();
    stream.write_all(&hello).await.expect("write");
    let mut link = within_timeout("accept", master.listener.accept()).await.expect("accept");
    assert_eq!(within_timeout("hello", link.receiver.recv()).await.expect("recv"), "hi");

    // Keep sending to the minion, which never reads, until the link fails.
    let mut sent = 0;
    let ended = within_timeout("the peer is disconnected", async {
        loop {
            if let Err(error) = link.sender.send(test_bytes(sent, 60_000)).await {
                return error;
            }
            sent += 1;
        }
    })
    .await;
    assert!(matches!(ended, TransportError::Closed { .. }), "{ended}");
    assert!(sent < 100, "{sent} messages of 60 kB were buffered for a peer that never reads");
    assert_eq!(count(&master.counters.evicted), 1);
    master.assert_still_serves().await;
}

/// Checks that a frame of 5,000 bytes ends the connection of a new peer, whose limit is 4,096
/// bytes, and that the limit is lifted later.
#[tokio::test]
async fn a_large_frame_from_an_unauthenticated_peer_is_refused() {
    let mut master = TestMaster::start(ConnectionLimits {
        unauthenticated_frame_bytes_max: 4096,
        ..lenient_limits()
    })
    .await;
    let [session, _] = master.ports();
    let dealer = [greeting(), ready(&[("Socket-Type", b"DEALER")])].concat();
    let mut stream = TcpStream::connect((session.host(), session.port())).await.expect("connect");
    stream
        .write_all(&[dealer, long_frame_header(5000), vec![0; 5000]].concat())
        .await
        .expect("write");
    let _link = within_timeout("accept", master.listener.accept()).await.expect("accept");
    fast_forward("the peer is disconnected", || count(&master.counters.oversized) == 1).await;

    // Once the master has sent a peer two messages, the peer counts as authenticated and may send
    // frames of full size.
    let (mut minion, mut served) = connect_pair(&master.transport, &mut *master.listener).await;
    for number in 0..2 {
        served.sender.send(test_bytes(number, 100)).await.expect("send");
        within_timeout("down", minion.receiver.recv()).await.expect("recv");
    }

    minion.sender.send(test_bytes(5, 65_000)).await.expect("send");
    assert_eq!(
        within_timeout("up", served.receiver.recv()).await.expect("recv"),
        test_bytes(5, 65_000)
    );
    master.assert_still_serves().await;
}

/// A minion with a large undelivered job return sends it as soon as its own part of the handshake
/// is done. That is before the master's transport treats it as authenticated.
#[tokio::test]
async fn a_large_frame_sent_before_authentication_is_delivered_after_it() {
    let limits = ConnectionLimits { unauthenticated_frame_bytes_max: 4096, ..lenient_limits() };
    let mut master = TestMaster::start(limits).await;
    let (mut minion, mut served) = connect_pair(&master.transport, &mut *master.listener).await;
    for number in 0..4 {
        minion.sender.send(test_bytes(number, 60_000)).await.expect("send");
    }

    // Let the frames reach the proxy while the minion is still unauthenticated. The master's second
    // message then marks it as authenticated.
    tokio::time::sleep(Duration::from_millis(100)).await;
    for number in 0..2 {
        served.sender.send(test_bytes(number, 100)).await.expect("send");
        within_timeout("down", minion.receiver.recv()).await.expect("recv");
    }

    for number in 0..4 {
        assert_eq!(
            within_timeout("up", served.receiver.recv()).await.expect("recv"),
            test_bytes(number, 60_000)
        );
    }

    assert_eq!(count(&master.counters.oversized), 0);
    master.assert_still_serves().await;
}

#[tokio::test]
async fn a_stranger_cannot_send_large_frames_until_its_key_is_accepted() {
    let limits = ConnectionLimits {
        unauthenticated_frame_bytes_max: 4096,
        handshake_timeout: Duration::from_secs(2),
        ..lenient_limits()
    };
    let mut master = TestMaster::start(limits).await;

    for is_accepted in [false, true] {
        let (mut minion, mut served) = connect_pair(&master.transport, &mut *master.listener).await;
        for is_stranger in [true, true, !is_accepted] {
            served.receiver.set_stranger(is_stranger);
            served.sender.send(test_bytes(0, 100)).await.expect("send");
            within_timeout("down", minion.receiver.recv()).await.expect("recv");
        }

        minion.sender.send(test_bytes(0, 5000)).await.expect("send");

        assert_eq!(within_timeout("up", served.receiver.recv()).await.is_ok(), is_accepted);
    }
    assert_eq!(count(&master.counters.oversized), 1);
}

/// Checks that a master answers a ZMTP `PING` with a `PONG`, and keeps serving during a flood of
/// them.
#[tokio::test]
async fn heartbeats_are_answered_and_a_flood_of_them_hurts_no_other_peer() {
    let mut master = TestMaster::start(lenient_limits()).await;
    let [session, _] = master.ports();

    // Send one heartbeat after the handshake, and expect its context `abcd` back. The bytes are the
    // command flag, the frame's length, the name's length, `PING`, a two-byte time to live and the
    // context.
    let mut stream = TcpStream::connect((session.host(), session.port())).await.expect("connect");
    let dealer = [greeting(), ready(&[("Socket-Type", b"DEALER")])].concat();
    stream
        .write_all(&[dealer, b"\x04\x0b\x04PING\x00\x64abcd".to_vec()].concat())
        .await
        .expect("write");

    let mut received = Vec::new();
    let pong = b"\x04\x09\x04PONGabcd";
    within_timeout("pong", async {
        while !received.windows(pong.len()).any(|window| window == pong) {
            assert_ne!(
                stream.read_buf(&mut received).await.expect("read"),
                0,
                "the connection was closed"
            );
        }
    })
    .await;
    let _link = within_timeout("accept", master.listener.accept()).await.expect("accept");

    // Flood the master with heartbeats without reading the replies.
    let flood = b"\x04\x0b\x04PING\x00\x64abcd".repeat(1000);
    for _ in 0..200 {
        if tokio::time::timeout(Duration::from_millis(200), stream.write_all(&flood)).await.is_err()
        {
            break;
        }
    }

    master.assert_still_serves().await;
    assert!(count(&master.counters.heartbeats) >= 1);
    drop(stream);
}

/// Checks that a TCP reset ends only the link of that connection.
#[tokio::test]
async fn resetting_an_old_connection_does_not_affect_a_newer_one() {
    let mut master = TestMaster::start(lenient_limits()).await;
    let [session, _] = master.ports();
    for round in 0..10 {
        let mut old = TcpStream::connect((session.host(), session.port())).await.expect("connect");
        let dealer =
            [greeting(), ready(&[("Socket-Type", b"DEALER")]), b"\x00\x03old".to_vec()].concat();
        old.write_all(&dealer).await.expect("write");
        let mut stale = within_timeout("accept", master.listener.accept()).await.expect("accept");
        assert_eq!(within_timeout("old", stale.receiver.recv()).await.expect("recv"), "old");

        // Open a second link, then reset the first connection. Closing with a linger time of zero
        // sends a TCP reset.
        let (mut minion, mut served) = connect_pair(&master.transport, &mut *master.listener).await;
        old.set_zero_linger().expect("linger");
        drop(old);
        let ended = within_timeout("the old one ends", stale.receiver.recv()).await;
        assert!(matches!(ended, Err(TransportError::Closed { .. })), "{ended:?}");

        minion.sender.send(Bytes::from_static(b"new")).await.expect("send");
        assert_eq!(
            within_timeout("up", served.receiver.recv()).await.expect("recv"),
            "new",
            "round {round}"
        );
        served.sender.send(Bytes::from_static(b"down")).await.expect("send");
        assert_eq!(within_timeout("down", minion.receiver.recv()).await.expect("recv"), "down");
    }

    master.assert_still_serves().await;
}
