//! Tests that connections release their file descriptors, and that a master survives running out of
//! them. These tests have their own binary because they count the descriptors of the whole process.

use saltern_pubsub::zmq::{ConnectionLimits, ZmqTransport};
use saltern_wait::Wait;
use saltern_wire::io::{Address, Capability, Fanout, Listener, Transport};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

fn open_descriptors() -> usize {
    std::fs::read_dir("/proc/self/fd").expect("proc").count()
}

/// Waits until the number of open file descriptors has been the same for ten polls, and returns it.
async fn stable_descriptor_count() -> usize {
    let mut previous = open_descriptors();
    let mut unchanged_polls = 0;
    Wait::new("descriptors settle")
        .assert(|| {
            let current = open_descriptors();
            unchanged_polls = if current == previous { unchanged_polls + 1 } else { 0 };
            previous = current;
            unchanged_polls == 10
        })
        .await;
    previous
}

/// Opens a master's session port and fan-out port, and returns them with their transport.
async fn open_ports(
    limits: ConnectionLimits,
) -> (ZmqTransport, Box<dyn Listener>, Arc<dyn Fanout>) {
    let transport = ZmqTransport::new(limits).expect("a private directory");
    let anywhere = Address::new("127.0.0.1", 0);
    let listener = transport.listen(&anywhere).await.expect("listen");
    let fanout = transport.fanout(&anywhere).await.expect("fanout");
    (transport, listener, fanout)
}

/// Opens a link to `listener` and checks that one message gets through.
async fn assert_link_works(transport: &ZmqTransport, listener: &mut dyn Listener) {
    let address = listener.address();
    let (ours, theirs) = tokio::join!(transport.dial(&address), listener.accept());
    let mut ours = ours.expect("dial");
    let mut theirs = theirs.expect("accept");
    ours.sender.send("hello".into()).await.expect("send");
    assert_eq!(theirs.receiver.recv().await.expect("recv"), "hello");
}

/// Returns the ZMTP greeting and READY command that a peer of type `socket_type` sends first.
fn handshake_bytes(socket_type: &str) -> Vec<u8> {
    let mut bytes = vec![0; 64];
    (bytes[0], bytes[9], bytes[10]) = (0xff, 0x7f, 3);
    bytes[12..16].copy_from_slice(b"NULL");
    let mut ready = b"\x05READY\x0bSocket-Type".to_vec();
    ready.extend_from_slice(&(socket_type.len() as u32).to_be_bytes());
    ready.extend_from_slice(socket_type.as_bytes());
    bytes.extend_from_slice(&[4, ready.len() as u8]);
    bytes.extend_from_slice(&ready);
    bytes
}

/// Opens a raw TCP connection to `address` and writes `bytes` to it.
async fn connect(address: &Address, bytes: &[u8]) -> TcpStream {
    let mut stream = TcpStream::connect((address.host(), address.port())).await.expect("connect");
    stream.write_all(bytes).await.expect("write");
    stream
}

/// Checks the number of descriptors per connection that [`saltern_pubsub::zmq::RequiredResources`]
/// assumes when it computes how many minions a master can serve.
#[tokio::test]
async fn a_connection_costs_a_master_one_descriptor() {
    const EACH: usize = 40;
    let (_transport, mut listener, fanout) = open_ports(ConnectionLimits::default()).await;
    let before = stable_descriptor_count().await;

    // Open raw connections to both ports, and keep them open.
    let mut held = Vec::new();
    for number in 0..EACH {
        held.push((
            connect(&listener.address(), &handshake_bytes("DEALER")).await,
            Some(listener.accept().await.expect("a link")),
        ));
        let capability = Capability([number as u8; 16]);
        fanout.admit(capability);

        // A ZMTP frame: no flags, a length of 17, the code 1 for "subscribe", and the 16-byte
        // token.
        let subscription = [&[0, 17, 1], &capability.0[..]].concat();
        held.push((
            connect(&fanout.address(), &[handshake_bytes("SUB"), subscription].concat()).await,
            None,
        ));
    }

    Wait::new("all subscribers are admitted").assert(|| fanout.subscribers() == EACH).await;
    let connections = 2 * EACH;
    let added = stable_descriptor_count().await - before;

    // Each connection counts twice, because the clients are in this process too.
    assert_eq!(added, 2 * connections, "{connections} connections");
}

/// Checks the number of descriptors per connection from which a swarm of simulated minions computes
/// how many processes it needs.
#[tokio::test]
async fn a_connection_costs_a_minion_one_descriptor() {
    const EACH: usize = 40;
    let (transport, mut listener, fanout) = open_ports(ConnectionLimits::default()).await;
    let mut links = Vec::new();
    let mut subscriptions = Vec::new();
    let mut before = 0;

    // The first round opens the sockets that all connections share, so start counting after it.
    for number in 0..=EACH {
        let address = listener.address();
        let (ours, theirs) = tokio::join!(transport.dial(&address), listener.accept());
        links.push((ours.expect("dial"), theirs.expect("accept")));
        let capability = Capability([number as u8; 16]);
        fanout.admit(capability);
        subscriptions
            .push(transport.subscribe(&fanout.address(), capability).await.expect("subscribe"));
        if number == 0 {
            before = stable_descriptor_count().await;
        }
    }

    let connections = 2 * EACH;
    let added = stable_descriptor_count().await - before;

    // Each connection counts twice, because the master is in this process too.
    assert_eq!(added, 2 * connections, "{connections} connections");
}

/// Sends a valid greeting and a frame header that announces a terabyte, then waits until the master
/// closes the connection.
async fn send_oversized_frame(address: &Address) {
    let mut bytes = vec![0; 64];
    (bytes[0], bytes[9], bytes[10]) = (0xff, 0x7f, 3);
    bytes[12..16].copy_from_slice(b"NULL");

    // The flag 2 announces an 8-byte length.
    bytes.push(2);
    bytes.extend_from_slice(&(1_u64 << 40).to_be_bytes());
    let mut stream = TcpStream::connect((address.host(), address.port())).await.expect("connect");
    stream.write_all(&bytes).await.expect("write");
    let mut discarded = [0; 256];
    while let Ok(1..) = stream.read(&mut discarded).await {}
}

/// Checks that closed connections leave no file descriptor open, and that a master recovers after
/// it has run out of descriptors.
///
/// A master has two ports: `listener` for sessions, and `fanout` for broadcasts. A subscriber
/// presents a capability, which is a one-time token.
#[tokio::test]
async fn descriptors_are_released_and_running_out_is_survived() {
    let limits = ConnectionLimits {
        handshake_timeout: Duration::from_secs(2),
        ..ConnectionLimits::default()
    };

    let (transport, mut listener, fanout) = open_ports(limits).await;

    // Open and close many good and hostile connections, twice. The second round must not leave
    // more descriptors open than the first.
    let mut before = 0;
    for round in 0..2 {
        for number in 0..30 {
            assert_link_works(&transport, &mut *listener).await;
            let capability = Capability([number; 16]);
            fanout.admit(capability);
            drop(transport.subscribe(&fanout.address(), capability).await.expect("subscribe"));
            send_oversized_frame(&listener.address()).await;
            send_oversized_frame(&fanout.address()).await;
        }

        Wait::new("subscribers leave").assert(|| fanout.subscribers() == 0).await;
        let now = stable_descriptor_count().await;
        if round == 1 {
            assert!(
                now <= before,
                "{before} descriptors after the first round, {now} after the second"
            );
        }

        before = now;
    }

    // Prepare a limit that is too low for a flood of 60 connections, whose client ends count too.
    let original_limit = rustix::process::getrlimit(rustix::process::Resource::Nofile);
    let low_limit = rustix::process::Rlimit { current: Some(before as u64 + 40), ..original_limit };
    let mut flood = Vec::new();

    // Create the sockets before lowering the limit, and connect them afterwards.
    for _ in 0..60 {
        let socket = tokio::net::TcpSocket::new_v4().expect("socket");
        flood.push(socket);
    }

    rustix::process::setrlimit(rustix::process::Resource::Nofile, low_limit)
        .expect("a lower limit");
    let address = format!("127.0.0.1:{}", listener.address().port()).parse().expect("address");
    let mut connected = Vec::new();
    for socket in flood {
        connected.push(socket.connect(address).await.expect("the kernel completes the connection"));
    }

    // Accepting fails, but backs off instead of spinning.
    let counters = transport.counters();
    Wait::new("accepting fails").assert(|| counters.accept_failed.load(Relaxed) > 0).await;
    assert!(counters.accept_failed.load(Relaxed) < 100, "accepting pauses between failures");

    // Once descriptors are available again, the master serves links and has leaked nothing.
    drop(connected);
    rustix::process::setrlimit(rustix::process::Resource::Nofile, original_limit)
        .expect("the old limit");
    assert_link_works(&transport, &mut *listener).await;
    assert!(stable_descriptor_count().await <= before, "the flood left descriptors behind");
}
