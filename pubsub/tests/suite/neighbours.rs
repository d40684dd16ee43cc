//! Tests that well-behaved peers are served under load. The hostile peers in them open a thousand
//! connections, send garbage, flood a link, or never read. The violation log must list the
//! offenders' addresses.

use crate::attacks::{TestMaster, count, greeting, ready};
use crate::support::{TEST_TIMEOUT, connect_pair, lenient_limits, within_timeout};
use saltern_pubsub::zmq::ConnectionLimits;
use saltern_wait::Wait;
use saltern_wire::io::{Address, Link, Transport};
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpSocket, TcpStream};
use tokio::task::JoinSet;

/// The number of requests that the well-behaved peer sends.
const REQUESTS: usize = 400;

/// Connects to `to` from the address 127.0.0.`last_octet`. Returns `None` if that fails or takes
/// more than five seconds.
async fn connect_from(last_octet: u8, to: &Address) -> Option<TcpStream> {
    let socket = TcpSocket::new_v4().ok()?;
    socket.bind((Ipv4Addr::new(127, 0, 0, last_octet), 0).into()).ok()?;
    let to = format!("{}:{}", to.host(), to.port()).parse().ok()?;
    tokio::time::timeout(Duration::from_secs(5), socket.connect(to)).await.ok()?.ok()
}

/// Sends every message on `link` back to its sender, until the link closes.
async fn echo(mut link: Link) {
    while let Ok(message) = link.receiver.recv().await {
        if link.sender.send(message).await.is_err() {
            return;
        }
    }
}

/// Sends a series of requests on `link`, and asserts that each gets a reply.
async fn assert_gets_replies(link: &mut Link) {
    for _ in 0..REQUESTS {
        within_timeout("send", link.sender.send("are you there".into()))
            .await
            .expect("the link stays open");
        within_timeout("answer", link.receiver.recv()).await.expect("the link stays open");
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

/// Attacks a master's session port in four ways at once. A well-behaved peer must still get its
/// replies, and the master must list the offending addresses.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_well_behaved_peer_is_served_during_attacks() {
    let limits = ConnectionLimits {
        connections_max: 3000,
        connections_per_address_max: 300,
        arrivals_per_address_burst: 500,
        arrivals_per_address_per_second: 50,
        stall_timeout: Duration::from_secs(2),
        ..lenient_limits()
    };

    // Start a master that echoes the messages of one well-behaved peer.
    let mut master = TestMaster::start(limits).await;
    let [session, _] = master.ports();
    let (mut good_peer, served) = connect_pair(&master.transport, &mut *master.listener).await;
    let mut serving = JoinSet::new();
    serving.spawn(echo(served));

    // Add a peer at 127.0.0.71 that never reads what the master sends it.
    let mut non_reader = connect_from(71, &session).await.expect("a connection");
    let hello = [greeting(), ready(&[("Socket-Type", b"DEALER")])].concat();
    non_reader.write_all(&hello).await.expect("write");
    let served = within_timeout("accept", master.listener.accept())
        .await
        .expect("a link to the peer that never reads");
    let mut to_non_reader = served.sender;
    serving.spawn(async move {
        let _held = served.receiver;
        while to_non_reader.send(vec![7; 60_000].into()).await.is_ok() {}
    });

    // Add a peer that sends without end.
    let mut flooding = JoinSet::new();
    let (mut flood, served) = connect_pair(&master.transport, &mut *master.listener).await;
    serving.spawn(echo(served));
    flooding.spawn(async move { while flood.sender.send(vec![7; 1000].into()).await.is_ok() {} });

    // Add a peer at 127.0.0.72 that opens a thousand connections.
    let to = session.clone();
    flooding.spawn(async move {
        let mut held = Vec::new();
        for _ in 0..1000 {
            held.extend(connect_from(72, &to).await);
        }
        std::future::pending::<()>().await;
    });

    // Add a peer at 127.0.0.73 that keeps sending garbage.
    let to = session.clone();
    flooding.spawn(async move {
        loop {
            if let Some(mut stream) = connect_from(73, &to).await {
                let _ = stream.write_all(&[0x55; 300]).await;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    });

    // Once the attacks are under way, the well-behaved peer still gets every reply.
    let counters = master.counters.clone();
    Wait::new("violations began")
        .within(TEST_TIMEOUT)
        .assert(|| count(&counters.refused_rate) > 0 && count(&counters.bad_greeting) > 20)
        .await;
    assert_gets_replies(&mut good_peer).await;
    Wait::new("the peer that never reads is evicted")
        .within(TEST_TIMEOUT)
        .assert(|| count(&counters.evicted) > 0)
        .await;

    // The offenders are listed with their addresses and reasons.
    let violations = master.transport.violations().top();
    for (last_octet, reasons) in [
        (71, vec!["evicted"]),
        (72, vec!["refused_rate", "refused_address"]),
        (73, vec!["bad_greeting"]),
    ] {
        let address = IpAddr::from([127, 0, 0, last_octet]);
        let is_listed = violations
            .iter()
            .any(|violation| violation.address == address && reasons.contains(&violation.reason));
        assert!(is_listed, "{address} for {reasons:?}: {violations:?}");
    }
}

/// Hundreds of minions connect at once, and the master turns each away immediately. Every one of
/// them must receive that reply.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_minion_of_a_connection_storm_gets_a_reply() {
    const FLEET: usize = 600;
    let mut master = TestMaster::start(ConnectionLimits {
        connections_max: 3000,
        connections_per_address_max: 3000,
        ..lenient_limits()
    })
    .await;

    // All minions connect concurrently, send one message and wait for the reply.
    let [session, _] = master.ports();
    let transport = master.transport.clone();
    let mut fleet = JoinSet::new();
    for _ in 0..FLEET {
        let transport = transport.clone();
        let session = session.clone();
        fleet.spawn(async move {
            let mut link = transport.dial(&session).await?;
            link.sender.send("hello".into()).await?;
            link.receiver.recv().await
        });
    }

    // The master replies "later" to each of them.
    let turning_away = async {
        let mut serving = JoinSet::new();
        for _ in 0..FLEET {
            let mut link = master.listener.accept().await.expect("a link");
            serving.spawn(async move {
                link.receiver.recv().await.expect("the minion's hello");
                link.sender.send("later".into()).await.expect("the reply is sent");
            });
        }
        serving.join_all().await;
    };

    let count_replies = async {
        let mut replies = 0;
        while let Some(reply) = fleet.join_next().await {
            replies += usize::from(reply.expect("no panic").is_ok_and(|reply| reply == "later"));
        }
        replies
    };

    let ((), replies) =
        within_timeout("all of them", async { tokio::join!(turning_away, count_replies) }).await;
    assert_eq!(replies, FLEET);
}
