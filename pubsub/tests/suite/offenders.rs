//! Tests that the ZMTP proxy records violations by address, on both ports of a master and on a
//! minion.

use crate::attacks::{TestMaster, count, greeting, long_frame_header, ready, send_and_await_close};
use crate::support::{TEST_TIMEOUT, lenient_limits, within_timeout, zmq_transport};
use saltern_pubsub::zmq::{ConnectionLimits, Violation};
use saltern_wait::Wait;
use saltern_wire::io::{Address, Capability, Transport, TransportError};
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};

/// Connects to `to` from the loopback address 127.0.0.`last_octet`.
async fn connect_from(last_octet: u8, to: &Address) -> TcpStream {
    let socket = TcpSocket::new_v4().expect("socket");
    socket.bind((Ipv4Addr::new(127, 0, 0, last_octet), 0).into()).expect("127/8 is all ours");
    let to = format!("{}:{}", to.host(), to.port()).parse().expect("an address");
    within_timeout("connect", socket.connect(to)).await.expect("connect")
}

/// Checks the table of protocol violations that a master keeps for its session port and its
/// broadcast port (the fan-out).
#[tokio::test]
async fn offenders_are_named_with_address_port_and_reason() {
    let mut master = TestMaster::start(lenient_limits()).await;
    let [session, fanout] = master.ports();

    // From 127.0.0.1, announce an oversized frame three times on one port and once on the other.
    for (address, times) in [(&session, 3), (&fanout, 1)] {
        for _ in 0..times {
            send_and_await_close(address, &[greeting(), long_frame_header(1 << 40)].concat()).await;
        }
    }

    // From 127.0.0.77, send an invalid greeting.
    let mut other_peer = connect_from(77, &session).await;
    other_peer.write_all(&[0; 64]).await.expect("write");
    Wait::new("all are counted")
        .within(TEST_TIMEOUT)
        .assert(|| {
            count(&master.counters.bad_greeting) == 1 && count(&master.counters.oversized) == 4
        })
        .await;

    let violation = |last_octet, port, reason, count| Violation {
        address: IpAddr::V4(Ipv4Addr::new(127, 0, 0, last_octet)),
        port,
        reason,
        count,
    };

    // The table has one row for each address, port and reason, and reports each only once.
    let violations = master.transport.violations();
    let top = violations.top();
    assert_eq!(top[0], violation(1, session.port(), "oversized", 3));
    assert!(top.contains(&violation(1, fanout.port(), "oversized", 1)), "{top:?}");
    assert!(top.contains(&violation(77, session.port(), "bad_greeting", 1)), "{top:?}");
    assert_eq!(violations.take_new().violations, top, "all violations are new");
    assert_eq!(violations.take_new().violations, [], "each is reported only once");
    master.assert_still_serves().await;
}

/// Floods a master from 127.0.0.66. The limits on one address's open connections
/// (`refused_address`) and on its rate of new ones (`refused_rate`) must leave room for other
/// addresses.
#[tokio::test]
async fn one_address_does_not_take_what_others_need() {
    let limits = ConnectionLimits {
        connections_per_address_max: 30,
        arrivals_per_address_burst: 60,
        arrivals_per_address_per_second: 1,
        ..lenient_limits()
    };

    let mut master = TestMaster::start(limits).await;

    // Flood both ports from one address.
    for address in master.ports() {
        let mut flood = Vec::new();
        for _ in 0..80 {
            flood.push(connect_from(66, &address).await);
        }
    }

    // The flood hits both per-address limits, and other addresses are still served.
    let counters = master.counters.clone();
    Wait::new("excess connections are refused")
        .within(TEST_TIMEOUT)
        .assert(|| count(&counters.refused_address) > 0 && count(&counters.refused_rate) > 0)
        .await;
    let violations = master.transport.violations().top();
    let is_listed = |reason| {
        violations.iter().any(|violation| {
            violation.reason == reason && violation.address == IpAddr::from([127, 0, 0, 66])
        })
    };
    assert!(is_listed("refused_address") && is_listed("refused_rate"), "{violations:?}");
    master.assert_still_serves().await;
}

#[tokio::test]
async fn an_unauthenticated_flood_is_evicted_for_real_minions() {
    let limits = ConnectionLimits { unauthenticated_max: 8, ..lenient_limits() };
    let mut master = TestMaster::start(limits).await;
    let [session, fanout] = master.ports();
    let mut flood = Vec::new();
    for address in [&session, &fanout] {
        for _ in 0..30 {
            flood.push(connect_from(66, address).await);
        }
    }

    Wait::new("the flood is accepted")
        .within(TEST_TIMEOUT)
        .assert(|| count(&master.counters.accepted) >= 60)
        .await;

    // Real minions get in long before the flood's handshakes time out.
    master.assert_still_serves().await;
    let capability = Capability([9; 16]);
    master.fanout.admit(capability);
    within_timeout("subscribe", master.transport.subscribe(&fanout, capability))
        .await
        .expect("a subscription");
    assert_eq!(count(&master.counters.timed_out), 0);
    drop(flood);
}

/// Starts a fake master and returns its address. It sends every client the chunks of `script`, with
/// `pause` after each, and then reads until the client disconnects.
async fn start_fake_master(script: Vec<Vec<u8>>, pause: Duration) -> Address {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("bind");
    let address = Address::new("127.0.0.1", listener.local_addr().expect("address").port());

    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let script = script.clone();
            tokio::spawn(async move {
                for bytes in script.iter() {
                    if stream.write_all(bytes).await.is_err() {
                        return;
                    }
                    tokio::time::sleep(pause).await;
                }

                let mut discarded = [0; 4096];
                while let Ok(1..) = stream.read(&mut discarded).await {}
            });
        }
    });

    address
}

/// Connects a minion's transport to fake masters that violate ZMTP. `dial` opens a session link and
/// expects a ROUTER socket. `subscribe` opens a broadcast connection and expects a PUB socket.
#[tokio::test]
async fn a_minion_rejects_and_records_a_peer_that_is_not_a_master() {
    let router = [greeting(), ready(&[("Socket-Type", b"ROUTER")])].concat();
    let publisher = [greeting(), ready(&[("Socket-Type", b"PUB")])].concat();
    let with_identity =
        [greeting(), ready(&[("Socket-Type", b"ROUTER"), ("Identity", b"x")])].concat();
    let with_huge_frame = |hello: &[u8]| [hello, &long_frame_header(1 << 40)].concat();

    // The flags 6 mark a command with an 8-byte length.
    let long_ready = [greeting(), vec![6], (1_u64 << 35).to_be_bytes().to_vec()].concat();
    let slow: Vec<_> = greeting().iter().map(|byte| vec![*byte]).collect();
    let endless = vec![vec![0xff; 65_536]; 200];

    // Each case has a name, the bytes that a fake master sends as its handshake, and the violation
    // that the minion must record.
    let cases: [(&str, Vec<Vec<u8>>, &str); 8] = [
        ("silence", vec![], "timed_out"),
        ("one byte at a time", slow, "timed_out"),
        ("rubbish without end", endless, "bad_greeting"),
        ("half a greeting", vec![greeting()[..40].to_vec()], "timed_out"),
        ("no more than a greeting", vec![greeting()], "timed_out"),
        ("a READY of 32 GiB", vec![long_ready], "oversized"),
        ("a peer identity", vec![with_identity], "bad_identity"),
        (
            "a wrong socket type",
            vec![[greeting(), ready(&[("Socket-Type", b"REP")])].concat()],
            "bad_frame",
        ),
    ];

    // Both dialling and subscribing fail, so each violation is counted twice.
    let short_timeout_transport = zmq_transport(ConnectionLimits {
        handshake_timeout: Duration::from_millis(400),
        ..lenient_limits()
    });
    let transport = zmq_transport(lenient_limits());
    for (what, script, reason) in cases {
        let transport = if reason == "timed_out" { &short_timeout_transport } else { &transport };
        let address = start_fake_master(script, Duration::from_millis(100)).await;
        let dialled = within_timeout(what, transport.dial(&address)).await;
        let subscribed =
            within_timeout(what, transport.subscribe(&address, Capability([1; 16]))).await;
        assert!(dialled.is_err() && subscribed.is_err(), "{what}");

        let recorded = transport
            .violations()
            .top()
            .into_iter()
            .find(|violation| violation.port == address.port());
        let recorded = recorded.map(|violation| (violation.reason, violation.count));
        assert_eq!(recorded, Some((reason, 2)), "{what}");
    }

    // After a valid handshake, an invalid frame closes the session link and is recorded. No memory
    // is reserved for it.
    for (what, bytes_sent) in [
        ("a frame of a terabyte", with_huge_frame(&router)),
        ("a message of two frames", [&router[..], b"\x01\x00\x00\x00"].concat()),
        ("flags that mean nothing", [&router[..], b"\x80\x00"].concat()),
    ] {
        let address = start_fake_master(vec![bytes_sent], Duration::ZERO).await;
        match within_timeout(what, transport.dial(&address)).await {
            Ok(mut link) => {
                let ended = within_timeout(what, link.receiver.recv()).await;
                assert!(matches!(ended, Err(TransportError::Closed { .. })), "{what}: {ended:?}");
            }
            Err(error) => {
                assert!(matches!(error, TransportError::Closed { .. }), "{what}: {error}")
            }
        }

        Wait::new(what)
            .within(TEST_TIMEOUT)
            .assert(|| {
                transport
                    .violations()
                    .top()
                    .iter()
                    .any(|violation| violation.port == address.port())
            })
            .await;
    }

    // A subscription fails and is recorded if the fake master does not confirm it with an empty
    // frame (the welcome).
    for (what, bytes_sent) in [
        ("a frame of a terabyte", with_huge_frame(&publisher)),
        ("no welcome", [&publisher[..], b"\x00\x01x"].concat()),
        ("rubbish for a welcome", [&publisher[..], b"\xff\xff\xff"].concat()),
    ] {
        let address = start_fake_master(vec![bytes_sent], Duration::ZERO).await;
        assert!(
            within_timeout(what, transport.subscribe(&address, Capability([1; 16]))).await.is_err(),
            "{what}"
        );
        assert!(
            transport.violations().top().iter().any(|violation| violation.port == address.port()),
            "{what}"
        );
    }
}
