//! Tests the simulated transports between two hosts, as masters and minions use them.

use super::*;
use std::future::pending;

const M1: MasterId = MasterId(1);

fn new_transport(master: Option<MasterId>) -> SimTransport {
    SimTransport::new(master, Connections::default())
}

fn server_address(port: u16) -> Address {
    Address::new("server", port)
}

fn bind_address(port: u16) -> Address {
    Address::new("0.0.0.0", port)
}

/// Runs `server` and `client` on two simulated hosts until the client finishes.
fn simulate<S, C>(server: impl Fn() -> S + 'static, client: C)
where
    S: Future<Output = ()> + 'static,
    C: Future<Output = ()> + 'static,
{
    let mut sim =
        turmoil::Builder::new().rng_seed(7).simulation_duration(Duration::from_secs(60)).build();
    sim.host("server", move || {
        let software = server();
        async move {
            software.await;
            pending().await
        }
    });

    sim.client("client", async move {
        client.await;
        Ok(())
    });
    sim.run().expect("the client finishes");
}

#[test]
fn whole_messages_go_both_ways_in_order() {
    let server = || async {
        let mut listener =
            Transport::listen(&new_transport(None), &bind_address(4506)).await.expect("listens");
        let mut link = listener.accept().await.expect("a link");
        for _ in 0..3 {
            let message = link.receiver.recv().await.expect("a message");
            link.sender.send(message).await.expect("sent");
        }
        assert!(link.receiver.recv().await.is_err(), "the client closed it");
    };

    simulate(server, async {
        let mut link =
            Transport::dial(&new_transport(None), &server_address(4506)).await.expect("a link");
        let large = Bytes::from(vec![7; NOISE_MESSAGE_BYTES_MAX]);
        for message in [Bytes::from_static(b"one"), Bytes::new(), large.clone()] {
            link.sender.send(message.clone()).await.expect("sent");
            assert_eq!(link.receiver.recv().await.expect("an echo"), message);
        }

        assert!(
            link.sender.send([large, Bytes::from_static(b"1")].concat().into()).await.is_err(),
            "too long"
        );
    });
}

#[test]
fn masters_prove_who_they_are() {
    let server = || async {
        let mut listener = MeshTransport::listen(&new_transport(Some(M1)), &bind_address(4510))
            .await
            .expect("listens");
        let (from, mut link) = listener.accept().await.expect("a link");
        assert_eq!(from, MasterId(2));
        link.sender.send(Bytes::from_static(b"hello")).await.expect("sent");
        pending::<()>().await;
    };

    simulate(server, async {
        let transport = new_transport(Some(MasterId(2)));
        let mut link =
            MeshTransport::dial(&transport, M1, &server_address(4510)).await.expect("a link");
        assert_eq!(link.receiver.recv().await.expect("a message"), "hello");

        let wrong = MeshTransport::dial(&transport, MasterId(3), &server_address(4510)).await;
        assert!(
            matches!(wrong.err(), Some(TransportError::Protocol { .. })),
            "a master with an unexpected id is refused"
        );
    });
}

/// Checks the simulated fan-out channel, on which a master broadcasts to its minions. A capability
/// is the single-use secret that a minion needs in order to subscribe.
#[test]
fn a_subscriber_receives_every_frame_until_it_is_revoked() {
    let capability = Capability([1; 16]);

    // The server admits one subscriber, publishes ten frames to it, and then revokes it.
    let server = move || async move {
        let fanout = new_transport(None).fanout(&bind_address(4505)).await.expect("listens");
        fanout.admit(capability);
        while fanout.subscribers() == 0 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }

        for number in 0..10 {
            fanout.publish(Bytes::from(vec![number]));
        }

        tokio::time::sleep(Duration::from_secs(1)).await;
        fanout.revoke(capability);
        assert_eq!(fanout.subscribers(), 0);
        pending::<()>().await;
    };

    // The client can use only the admitted capability, and only once.
    simulate(server, async move {
        let transport = new_transport(None);
        assert!(
            transport.subscribe(&server_address(4505), Capability([2; 16])).await.is_err(),
            "an unknown capability"
        );

        let mut frames =
            transport.subscribe(&server_address(4505), capability).await.expect("subscribed");
        assert!(
            transport.subscribe(&server_address(4505), capability).await.is_err(),
            "a capability can be used only once"
        );
        for number in 0..10 {
            assert_eq!(frames.recv().await.expect("a frame"), vec![number]);
        }

        assert!(frames.recv().await.is_err(), "revoked");
    });
}

/// Checks that the simulated fan-out (broadcast) channel drops a subscriber whose queue overflows.
/// The capability is the secret that admits the subscriber.
#[test]
fn a_subscriber_that_does_not_drain_is_cut_off() {
    let capability = Capability([1; 16]);
    let server = move || async move {
        let fanout = new_transport(None).fanout(&bind_address(4505)).await.expect("listens");
        fanout.admit(capability);
        while fanout.subscribers() == 0 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }

        // Publish more frames than the queue holds, without yielding to the subscriber's task.
        for _ in 0..1_000 {
            fanout.publish(Bytes::from_static(b"frame"));
        }

        assert_eq!(fanout.subscribers(), 0);
        pending::<()>().await;
    };

    simulate(server, async move {
        let mut frames = new_transport(None)
            .subscribe(&server_address(4505), capability)
            .await
            .expect("subscribed");
        let mut received = 0;
        while frames.recv().await.is_ok() {
            received += 1;
        }
        assert!(received < 1_000, "{received}");
    });
}

#[test]
fn dialling_into_a_partition_fails_in_time() {
    let server = || async {
        let mut listener =
            Transport::listen(&new_transport(None), &bind_address(4506)).await.expect("listens");
        while listener.accept().await.is_ok() {}
    };

    simulate(server, async {
        turmoil::partition("client", "server");
        let dialled = Transport::dial(&new_transport(None), &server_address(4506)).await;
        assert!(matches!(dialled.err(), Some(TransportError::TimedOut { .. })));
        turmoil::repair("client", "server");
        assert!(Transport::dial(&new_transport(None), &server_address(4506)).await.is_ok());
        assert!(
            Transport::dial(&new_transport(None), &server_address(9)).await.is_err(),
            "that port is closed"
        );
    });
}

/// Checks that `Connections::close_all`, which the simulator calls when it kills a machine, closes
/// both ends of each of that machine's connections.
#[test]
fn a_killed_machine_closes_every_connection() {
    let server = || async {
        let mut listener =
            Transport::listen(&new_transport(None), &bind_address(4506)).await.expect("listens");
        let mut links = Vec::new();
        let mut closed = Vec::new();
        for _ in 0..20 {
            links.push(listener.accept().await.expect("a link"));
        }

        // The server sees each of the 20 connections close.
        let mut first_reads: futures::stream::FuturesUnordered<_> = links
            .iter_mut()
            .enumerate()
            .map(|(index, link)| async move { (index, link.receiver.recv().await.is_err()) })
            .collect();
        while let Some((index, is_closed)) = futures::StreamExt::next(&mut first_reads).await {
            assert!(is_closed);
            closed.push(index);
        }

        assert_eq!(closed.len(), 20);
    };

    simulate(server, async {
        let connections = Connections::default();
        let transport = SimTransport::new(None, connections.clone());
        let mut links = Vec::new();
        for _ in 0..20 {
            links.push(Transport::dial(&transport, &server_address(4506)).await.expect("a link"));
        }

        // Closing all connections, as a kill does, also breaks the client's own links.
        connections.close_all();
        for link in &mut links {
            assert!(link.receiver.recv().await.is_err(), "a closed link must not receive");
            assert!(link.sender.send(Bytes::new()).await.is_err(), "a closed link must not send");
        }
    });
}
