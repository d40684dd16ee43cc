//! Tests the relay's data and delays over real connections on loopback.

use super::*;
use saltern_wire::io::Clock;
use std::net::Ipv4Addr;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};

/// Returns a loopback address that is specific to this process and to the test number `test`, so
/// that concurrent tests do not collide.
fn host(test: u8, number: u8) -> IpAddr {
    let [_, _, _, low] = std::process::id().to_be_bytes();
    IpAddr::V4(Ipv4Addr::new(127, 90 + test, low, number))
}

/// Starts a relay between two endpoints in the regions `eu` and `us`. `test` is a number that is
/// unique to the calling test and selects its loopback addresses.
///
/// Returns the relay, the listener of `us`, the relay's address for `us`, and the source address
/// from which `eu` connects.
async fn start_relay(
    test: u8,
    distances: Distances,
    jitter: Jitter,
) -> (Relay, TcpListener, SocketAddr, IpAddr) {
    let listener = TcpListener::bind((host(test, 2), 0)).await.expect("a free port");
    let listen_address = listener.local_addr().expect("bound");
    let free = |number| {
        let probe = std::net::TcpListener::bind((host(test, number), 0)).expect("a free port");
        probe.local_addr().expect("bound")
    };
    let relay_address = free(102);
    let endpoints = vec![
        RelayEndpoint {
            region: "eu".into(),
            source: host(test, 1),
            listen_address: free(1),
            relay_address: free(101),
        },
        RelayEndpoint { region: "us".into(), source: host(test, 2), listen_address, relay_address },
    ];
    let relay = Relay::start(endpoints, distances, jitter).expect("it starts");
    (relay, listener, relay_address, host(test, 1))
}

async fn dial(from: IpAddr, to: SocketAddr) -> TcpStream {
    let socket = TcpSocket::new_v4().expect("a socket");
    socket.bind((from, 0).into()).expect("an address of loopback");
    let stream = socket.connect(to).await.expect("the relay listens");
    stream.set_nodelay(true).expect("a TCP socket");
    stream
}

async fn echo(listener: TcpListener) {
    while let Ok((mut stream, _)) = listener.accept().await {
        tokio::spawn(async move {
            stream.set_nodelay(true).expect("a TCP socket");
            let (mut read, mut write) = stream.split();
            let _ = tokio::io::copy(&mut read, &mut write).await;
            let _ = write.shutdown().await;
        });
    }
}

fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

/// The relay is a TCP proxy that simulates the distance between regions. Checks that it delays both
/// the handshake and the data by the round-trip time of 80 ms, and follows a change of it.
#[tokio::test]
async fn a_round_trip_takes_at_least_the_configured_time() {
    let (relay, listener, relay_address, from) =
        start_relay(1, Distances::equal(ms(80)), Jitter::default()).await;
    let echo = tokio::spawn(echo(listener));
    let clock = SystemClock::new();

    // Time single bytes to the echo server and back. The first one also pays for the handshake.
    let began = clock.monotonic();
    let mut stream = dial(from, relay_address).await;
    let mut times = Vec::new();
    for byte in 0..9u8 {
        let sent = clock.monotonic();
        stream.write_all(&[byte]).await.expect("sent");
        assert_eq!(stream.read_u8().await.expect("echoed"), byte);

        times.push(clock.monotonic() - sent);
        if byte == 0 {
            let first = clock.monotonic() - began;
            assert!(first >= ms(160), "the handshake takes a round trip as well: {first:?}");
            times.clear();
        }
    }

    assert!(times.iter().all(|time| *time >= ms(80)), "never faster than the distance: {times:?}");

    // A longer distance applies at once to the open connection.
    relay.change(|distances| distances.set("eu", "us", ms(300)));
    let sent = clock.monotonic();
    stream.write_all(&[9]).await.expect("sent");
    assert_eq!(stream.read_u8().await.expect("echoed"), 9);

    let farther = clock.monotonic() - sent;
    assert!(farther >= ms(300), "the new round-trip time applies: {farther:?}");

    // One connection was relayed, none was refused, and ten bytes passed in each direction.
    assert_eq!(
        (relay.connections(), relay.unknown_source_connections(), relay.bytes()),
        (1, 0, 20)
    );
    echo.abort();
}

#[tokio::test]
async fn a_long_stream_arrives_complete_and_in_order_despite_jitter() {
    let jitter = Jitter { max: ms(15), seed: 11 };
    let (_relay, listener, relay_address, from) =
        start_relay(2, Distances::equal(ms(40)), jitter).await;
    let echo = tokio::spawn(echo(listener));
    let stream = dial(from, relay_address).await;
    let (mut read, mut write) = stream.into_split();

    // Send more than may be in flight at once, so that back-pressure is tested too.
    let count = IN_FLIGHT_BYTES_MAX as u64 / 8 + 100_000;
    let writer = tokio::spawn(async move {
        for start in (0..count).step_by(4096) {
            let block: Vec<u8> =
                (start..count.min(start + 4096)).flat_map(u64::to_be_bytes).collect();
            write.write_all(&block).await.expect("sent");
        }
        write.shutdown().await.expect("ended");
    });

    let mut reader = tokio::io::BufReader::with_capacity(1 << 20, &mut read);
    for number in 0..count {
        assert_eq!(reader.read_u64().await.expect("echoed"), number);
    }

    assert_eq!(reader.read(&mut [0]).await.expect("the end arrives"), 0);
    writer.await.expect("all was sent");
    echo.abort();
}

#[tokio::test]
async fn a_sender_blocks_when_too_much_is_in_flight() {
    let (relay, listener, relay_address, from) =
        start_relay(3, Distances::equal(ms(20)), Jitter::default()).await;
    let mut stream = dial(from, relay_address).await;
    let (_far, _) = listener.accept().await.expect("relayed");

    // The far end never reads, so writes must block once the relay and the kernel buffers are full.
    let block = vec![7u8; 1 << 20];
    let mut sent = 0usize;
    while let Ok(written) = tokio::time::timeout(ms(1500), stream.write(&block)).await {
        sent += written.expect("still open");
        assert!(sent < 8 * IN_FLIGHT_BYTES_MAX, "the relay buffers without limit");
    }

    let held = usize::try_from(relay.bytes()).expect("fits");
    assert!(
        held <= IN_FLIGHT_BYTES_MAX + (32 << 20),
        "held by the relay and the far kernel: {held}"
    );
}

#[tokio::test]
async fn closing_a_connection_is_delayed_like_its_data() {
    let (_relay, listener, relay_address, from) =
        start_relay(4, Distances::equal(ms(100)), Jitter::default()).await;
    let stream = dial(from, relay_address).await;
    let (mut server_stream, _) = listener.accept().await.expect("relayed");
    let clock = SystemClock::new();

    // The connection is closed during its simulated handshake, so the close still needs the full
    // one-way delay to arrive.
    let ended = clock.monotonic();
    drop(stream);
    let read = tokio::time::timeout(ms(10_000), server_stream.read(&mut [0]))
        .await
        .expect("the close arrives");
    assert!(matches!(read, Ok(0) | Err(_)), "the end, and nothing else: {read:?}");
    assert!(clock.monotonic() - ended >= ms(49), "half a round trip later");
}

#[tokio::test]
async fn unknown_sources_are_refused_and_a_cut_holds_data_back() {
    let (relay, listener, relay_address, from) =
        start_relay(5, Distances::equal(ms(10)), Jitter::default()).await;
    let echo = tokio::spawn(echo(listener));
    let mut stranger = dial(host(5, 77), relay_address).await;
    assert!(
        matches!(stranger.read(&mut [0]).await, Ok(0) | Err(_)),
        "a connection from an unknown source is closed"
    );
    assert_eq!((relay.connections(), relay.unknown_source_connections()), (0, 1));

    let mut stream = dial(from, relay_address).await;
    stream.write_all(&[1]).await.expect("sent");
    assert_eq!(stream.read_u8().await.expect("echoed"), 1);

    relay.change(|distances| distances.cut("eu", "us"));
    stream.write_all(&[2]).await.expect("the kernel takes it");
    assert!(tokio::time::timeout(ms(300), stream.read_u8()).await.is_err(), "nothing gets through");

    relay.change(|distances| distances.join("eu", "us"));
    assert_eq!(stream.read_u8().await.expect("the held-back byte arrives"), 2);
    echo.abort();
}

#[tokio::test]
async fn two_endpoints_with_the_same_source_address_are_refused() {
    let endpoint = |number| {
        let address = (host(6, number), 0).into();
        RelayEndpoint {
            region: format!("p{number}"),
            source: host(6, 1),
            listen_address: address,
            relay_address: address,
        }
    };
    let refused =
        Relay::start(vec![endpoint(1), endpoint(2)], Distances::default(), Jitter::default())
            .expect_err("ambiguous");
    assert!(refused.to_string().contains("assign a separate address to each"), "{refused}");
}
