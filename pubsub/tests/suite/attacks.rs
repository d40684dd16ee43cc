//! Tests that the ZMTP proxy disconnects peers that send hostile bytes, without affecting other
//! peers.

use crate::support::{
    TEST_TIMEOUT, any_port, connect_pair, lenient_limits, test_bytes, within_timeout, zmq_transport,
};
use bytes::Bytes;
use saltern_pubsub::zmq::{ConnectionLimits, ProxyCounters, ZmqTransport};
use saltern_wait::Wait;
use saltern_wire::io::{Address, Capability, Fanout, Link, LinkReceiver, Listener, Transport};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// A master's two ports, with one well-behaved minion connected to both. Attacks must not affect
/// that minion.
pub struct TestMaster {
    pub transport: ZmqTransport,
    pub listener: Box<dyn Listener>,
    pub fanout: Arc<dyn Fanout>,
    /// The minion's end and the master's end of the well-behaved minion's session link.
    pub session: (Link, Link),
    pub subscription: Box<dyn LinkReceiver>,
    pub counters: Arc<ProxyCounters>,
}

impl TestMaster {
    /// Opens both ports with `limits`, and connects the well-behaved minion to them.
    pub async fn start(limits: ConnectionLimits) -> Self {
        let transport = zmq_transport(limits);
        let mut listener = transport.listen(&any_port()).await.expect("listen");
        let fanout = transport.fanout(&any_port()).await.expect("fanout");
        let session = connect_pair(&transport, &mut *listener).await;
        let capability = Capability([200; 16]);
        fanout.admit(capability);
        let subscription =
            within_timeout("subscribe", transport.subscribe(&fanout.address(), capability)).await;
        let subscription = subscription.expect("subscribe");
        let counters = transport.counters();
        Self { transport, listener, fanout, session, subscription, counters }
    }

    /// Returns the addresses of the session port and the fan-out port, in that order.
    pub fn ports(&self) -> [Address; 2] {
        [self.listener.address(), self.fanout.address()]
    }

    /// Asserts that the existing minion's session and subscription still work, and that a new
    /// minion can connect.
    pub async fn assert_still_serves(&mut self) {
        let (minion, master) = &mut self.session;
        minion.sender.send(test_bytes(1, 1000)).await.expect("send");
        assert_eq!(
            within_timeout("up", master.receiver.recv()).await.expect("recv"),
            test_bytes(1, 1000)
        );

        master.sender.send(test_bytes(2, 1000)).await.expect("send");
        assert_eq!(
            within_timeout("down", minion.receiver.recv()).await.expect("recv"),
            test_bytes(2, 1000)
        );

        let (mut minion, mut master) = connect_pair(&self.transport, &mut *self.listener).await;
        minion.sender.send(test_bytes(3, 1000)).await.expect("send");
        assert_eq!(
            within_timeout("new", master.receiver.recv()).await.expect("recv"),
            test_bytes(3, 1000)
        );

        self.fanout.publish(Bytes::from_static(b"still here"));
        assert_eq!(
            within_timeout("fan-out", self.subscription.recv()).await.expect("recv"),
            "still here"
        );
    }
}

/// Returns a valid ZMTP 3.0 greeting.
pub fn greeting() -> Vec<u8> {
    let mut bytes = vec![0; 64];
    (bytes[0], bytes[9], bytes[10]) = (0xff, 0x7f, 3);
    bytes[12..16].copy_from_slice(b"NULL");
    bytes
}

/// Encodes a ZMTP READY command with the given properties.
pub fn ready(properties: &[(&str, &[u8])]) -> Vec<u8> {
    let mut body = b"\x05READY".to_vec();
    for (name, value) in properties {
        body.push(u8::try_from(name.len()).expect("short"));
        body.extend_from_slice(name.as_bytes());
        body.extend_from_slice(&u32::try_from(value.len()).expect("short").to_be_bytes());
        body.extend_from_slice(value);
    }

    let mut frame = vec![4, u8::try_from(body.len()).expect("short")];
    frame.append(&mut body);
    frame
}

/// Returns the header of a long ZMTP frame that announces a body of `len` bytes.
pub fn long_frame_header(len: u64) -> Vec<u8> {
    let mut bytes = vec![2];
    bytes.extend_from_slice(&len.to_be_bytes());
    bytes
}

/// Connects to `address`, sends `bytes`, and waits until the master closes the connection.
pub async fn send_and_await_close(address: &Address, bytes: &[u8]) {
    let mut stream = TcpStream::connect((address.host(), address.port())).await.expect("connect");
    // The proxy may close the connection before the last byte is written.
    let _ = stream.write_all(bytes).await;
    within_timeout("the ZMTP proxy closes it", async {
        let mut discarded = [0; 4096];
        while let Ok(1..) = stream.read(&mut discarded).await {}
    })
    .await;
}

pub fn count(counter: &AtomicU64) -> u64 {
    counter.load(Relaxed)
}

#[tokio::test]
async fn a_huge_announced_frame_length_does_no_harm() {
    let mut master = TestMaster::start(lenient_limits()).await;
    for address in master.ports() {
        for shift in [20, 35, 40, 62, 63] {
            let mut bytes = greeting();
            bytes.extend_from_slice(&long_frame_header(1 << shift));
            assert_eq!(bytes.len(), 73);
            send_and_await_close(&address, &bytes).await;
        }
    }

    assert_eq!(count(&master.counters.oversized), 10);
    master.assert_still_serves().await;
}

#[tokio::test]
async fn an_oversized_or_invalid_frame_after_the_handshake_closes_the_connection() {
    let mut master = TestMaster::start(lenient_limits()).await;
    let [session, fanout] = master.ports();
    let dealer = [greeting(), ready(&[("Socket-Type", b"DEALER"), ("Identity", b"")])].concat();
    let subscriber = [greeting(), ready(&[("Socket-Type", b"SUB")])].concat();
    for frame in [long_frame_header(65_536), long_frame_header(1 << 40)] {
        send_and_await_close(&session, &[dealer.clone(), frame.clone()].concat()).await;
        send_and_await_close(&fanout, &[subscriber.clone(), frame].concat()).await;
    }

    Wait::new("oversized")
        .within(TEST_TIMEOUT)
        .assert(|| count(&master.counters.oversized) == 4)
        .await;

    // Send a truncated heartbeat, a multi-frame message, reserved flags and an unknown command.
    for frame in
        [b"\x04\x05\x04PING".as_slice(), b"\x01\x00\x00\x00", b"\x80\x00", b"\x04\x06\x05ERROR"]
    {
        send_and_await_close(&session, &[dealer.as_slice(), frame].concat()).await;
    }

    Wait::new("bad frames")
        .within(TEST_TIMEOUT)
        .assert(|| count(&master.counters.bad_frame) == 4)
        .await;
    master.assert_still_serves().await;
}

#[tokio::test]
async fn a_peer_identity_and_a_wrong_socket_type_are_refused() {
    let mut master = TestMaster::start(lenient_limits()).await;
    let [session, fanout] = master.ports();
    let with_identity = |kind: &[u8]| {
        [greeting(), ready(&[("Identity", b"\x01\0\0\0\0\0\0\0\0"), ("Socket-Type", kind)])]
            .concat()
    };
    send_and_await_close(&session, &with_identity(b"DEALER")).await;
    send_and_await_close(&fanout, &with_identity(b"SUB")).await;
    Wait::new("identities")
        .within(TEST_TIMEOUT)
        .assert(|| count(&master.counters.bad_identity) == 2)
        .await;

    send_and_await_close(&session, &[greeting(), ready(&[("Socket-Type", b"SUB")])].concat()).await;
    send_and_await_close(&fanout, &[greeting(), ready(&[("Socket-Type", b"XSUB")])].concat()).await;
    send_and_await_close(&session, &[greeting(), ready(&[])].concat()).await;
    send_and_await_close(&fanout, &[greeting(), b"\x04\x05\x04PING".to_vec()].concat()).await;
    Wait::new("sockets")
        .within(TEST_TIMEOUT)
        .assert(|| count(&master.counters.bad_frame) == 4)
        .await;
    master.assert_still_serves().await;
}

/// Sends random bytes to both ports of a master, instead of the ZMTP greeting and after it. The
/// master must close and count each connection, and keep serving.
#[tokio::test]
async fn garbage_before_or_after_the_greeting_closes_the_connection() {
    let mut master = TestMaster::start(lenient_limits()).await;

    // Generate reproducible random bytes with xorshift.
    let mut state = 0x9e37_79b9_7f4a_7c15_u64;
    let mut garbage = |len: usize| -> Vec<u8> {
        let mut next = || {
            state ^= state << 13;
            state ^= state >> 7;
            state ^= state << 17;
            u8::try_from(state >> 56).expect("a byte")
        };
        (0..len).map(|_| next()).collect()
    };

    let mut attacks = 0;
    for address in master.ports() {
        for round in 0..20 {
            // Force the first byte, so that the garbage cannot be valid by chance. A greeting
            // starts with 255, and valid frame flags never have the high bit set.
            let mut instead_of_greeting = garbage(200 + round);
            instead_of_greeting[0] = 1;
            send_and_await_close(&address, &instead_of_greeting).await;
            let mut after_greeting = garbage(200 + round);
            after_greeting[0] |= 0x80;
            send_and_await_close(&address, &[greeting(), after_greeting].concat()).await;
            attacks += 1;
        }

        send_and_await_close(
            &address,
            b"GET / HTTP/1.1\r\nHost: x\r\n\r\n                                                 ",
        )
        .await;
    }

    // Every attempt is counted. The two HTTP requests count as bad greetings.
    let counters = &master.counters;
    Wait::new("greetings")
        .within(TEST_TIMEOUT)
        .assert(|| count(&counters.bad_greeting) == attacks + 2)
        .await;
    Wait::new("frames").within(TEST_TIMEOUT).assert(|| count(&counters.bad_frame) == attacks).await;
    master.assert_still_serves().await;
}

/// Checks that a master closes connections that stall in the ZMTP handshake, both on its session
/// port and on its broadcast port (the fan-out).
#[tokio::test]
async fn an_unfinished_handshake_times_out() {
    // This test takes real seconds, because the fan-out has its own runtime, whose clock a test
    // cannot pause.
    let mut master = TestMaster::start(ConnectionLimits {
        handshake_timeout: Duration::from_secs(6),
        ..lenient_limits()
    })
    .await;
    let [session, fanout] = master.ports();

    // Open six connections that stop at different points of the handshake. A complete greeting has
    // 64 bytes.
    let subscriber = [greeting(), ready(&[("Socket-Type", b"SUB")])].concat();
    let dealer = greeting();
    let mut held = Vec::new();
    for (address, bytes) in [
        (&session, b"".as_slice()),
        (&fanout, b""),
        (&session, &dealer[..63]),
        (&session, &dealer),
        (&fanout, &subscriber),
        // The last one stops in the middle of its subscription frame.
        (&fanout, &[subscriber.as_slice(), b"\x00\x11\x01"].concat()),
    ] {
        let mut stream =
            TcpStream::connect((address.host(), address.port())).await.expect("connect");
        stream.write_all(bytes).await.expect("write");
        held.push(stream);
    }

    // All six time out and are closed.
    Wait::new("time-outs")
        .within(TEST_TIMEOUT)
        .assert(|| count(&master.counters.timed_out) == 6)
        .await;
    for mut stream in held {
        let _ =
            within_timeout("the ZMTP proxy closes it", stream.read_to_end(&mut Vec::new())).await;
    }

    master.assert_still_serves().await;
}

#[tokio::test]
async fn a_subscriber_without_a_valid_capability_is_disconnected() {
    let mut master = TestMaster::start(lenient_limits()).await;
    let [_, fanout] = master.ports();
    let subscriber = [greeting(), ready(&[("Socket-Type", b"SUB")])].concat();

    // Subscribe with no token, with a malformed one, with "unsubscribe" as the code, and with a
    // token that is one byte too long.
    for subscription in [
        b"\x00\x01\x01".as_slice(),
        b"\x00\x11\x01abcdefghijklmnop",
        b"\x00\x11\x00abcdefghijklmnop",
        b"\x00\x12\x01abcdefghijklmnopq",
    ] {
        send_and_await_close(&fanout, &[subscriber.as_slice(), subscription].concat()).await;
    }

    Wait::new("capabilities")
        .within(TEST_TIMEOUT)
        .assert(|| count(&master.counters.bad_capability) == 4)
        .await;
    master.assert_still_serves().await;
}

#[tokio::test]
async fn a_capability_of_another_master_is_refused_and_its_sender_is_not_named_as_an_offender() {
    let mut master = TestMaster::start(lenient_limits()).await;
    let capability = Capability::issue(&saltern_system::clock::SystemEntropy);

    let subscribed = within_timeout(
        "the refusal",
        master.transport.subscribe(&master.fanout.address(), capability),
    )
    .await;

    assert!(subscribed.is_err());
    Wait::new("the count")
        .within(TEST_TIMEOUT)
        .assert(|| count(&master.counters.misrouted) == 1)
        .await;
    assert_eq!(master.transport.violations().top(), []);
    master.assert_still_serves().await;
}

#[tokio::test]
async fn a_subscriber_that_sends_data_after_admission_is_disconnected() {
    let mut master = TestMaster::start(lenient_limits()).await;
    let [_, fanout] = master.ports();
    let capability = Capability([7; 16]);
    master.fanout.admit(capability);
    let mut hello = [greeting(), ready(&[("Socket-Type", b"SUB")])].concat();
    hello.extend_from_slice(b"\x00\x11\x01");
    hello.extend_from_slice(&capability.0);
    let mut stream = TcpStream::connect((fanout.host(), fanout.port())).await.expect("connect");
    stream.write_all(&hello).await.expect("write");
    Wait::new("the subscriber is admitted")
        .within(TEST_TIMEOUT)
        .assert(|| master.fanout.subscribers() == 2)
        .await;

    stream.write_all(b"\x00\x01\x01").await.expect("write");
    Wait::new("the subscriber is disconnected")
        .within(TEST_TIMEOUT)
        .assert(|| master.fanout.subscribers() == 1)
        .await;
    assert_eq!(count(&master.counters.bad_frame), 1);
    master.assert_still_serves().await;
}

#[tokio::test]
async fn excess_unauthenticated_connections_are_refused_and_the_rest_are_served() {
    let limits = ConnectionLimits { unauthenticated_max: 8, ..lenient_limits() };
    let mut master = TestMaster::start(limits).await;
    let [session, _] = master.ports();

    // Send the existing minion two messages, after which the proxy treats it as authenticated.
    let (_, served) = &mut master.session;
    for number in 0..2 {
        served.sender.send(test_bytes(number, 10)).await.expect("send");
    }

    for number in 0..2 {
        let received = within_timeout("proof", master.session.0.receiver.recv()).await;
        assert_eq!(received.expect("recv"), test_bytes(number, 10));
    }

    // Of 20 silent connections, 8 fit the limit and 12 are refused.
    let mut flood = Vec::new();
    for _ in 0..20 {
        flood.push(TcpStream::connect((session.host(), session.port())).await.expect("connect"));
    }

    Wait::new("the flood is refused")
        .within(TEST_TIMEOUT)
        .assert(|| count(&master.counters.refused_unproven) == 12)
        .await;
    drop(flood);
    Wait::new("the flood is gone")
        .within(TEST_TIMEOUT)
        .assert(|| count(&master.counters.closed) >= 8)
        .await;
    master.assert_still_serves().await;
}
