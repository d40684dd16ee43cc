//! Tests of the guarantees that links and fan-outs give, run over every transport.

use crate::support::{
    TEST_TIMEOUT, any_port, connect_pair, drain_until_error, lenient_limits, test_bytes,
    transports, within_timeout, zmq_transport,
};
use bytes::Bytes;
use saltern_pubsub::memory::MemoryNetwork;
use saltern_pubsub::zmq::ConnectionLimits;
use saltern_wait::Wait;
use saltern_wire::io::{Address, Capability, Transport, TransportError};
use saltern_wire::limits::{FANOUT_FRAME_BYTES_MAX, HANDSHAKE_TIMEOUT_MS, NOISE_MESSAGE_BYTES_MAX};
use std::time::Duration;

#[tokio::test]
async fn messages_arrive_in_order_both_ways_whatever_their_size() {
    for (name, transport) in transports() {
        let mut listener = transport.listen(&any_port()).await.expect(name);
        let (mut minion, mut master) = connect_pair(&*transport, &mut *listener).await;
        let sizes = [0, 1, 255, 256, 4096, NOISE_MESSAGE_BYTES_MAX, 7, NOISE_MESSAGE_BYTES_MAX, 0];

        // The minion sends messages of many sizes, the master echoes them, and the minion checks
        // them, all concurrently.
        let send_all = async {
            for round in 0..20 {
                for (index, len) in sizes.into_iter().enumerate() {
                    minion.sender.send(test_bytes(round + index, len)).await.expect(name);
                }
            }
        };

        let echo_all = async {
            for _ in 0..20 * sizes.len() {
                let message = master.receiver.recv().await.expect(name);
                master.sender.send(message).await.expect(name);
            }
        };

        let check_all = async {
            for round in 0..20 {
                for (index, len) in sizes.into_iter().enumerate() {
                    let message = minion.receiver.recv().await.expect(name);
                    assert!(
                        message == test_bytes(round + index, len),
                        "{name}: round {round}, {len} bytes"
                    );
                }
            }
        };

        within_timeout(name, async { tokio::join!(send_all, echo_all, check_all) }).await;

        // A message above the size limit is rejected.
        let large = minion.sender.send(Bytes::from(vec![0; NOISE_MESSAGE_BYTES_MAX + 1])).await;
        assert!(matches!(large, Err(TransportError::Protocol { .. })), "{name}: {large:?}");
    }
}

#[tokio::test]
async fn the_master_may_send_first() {
    for (name, transport) in transports() {
        let mut listener = transport.listen(&any_port()).await.expect(name);
        for round in 0..50 {
            let (mut minion, mut master) = connect_pair(&*transport, &mut *listener).await;
            master.sender.send(test_bytes(round, 10)).await.expect(name);
            assert_eq!(
                within_timeout(name, minion.receiver.recv()).await.expect(name),
                test_bytes(round, 10)
            );
        }
    }
}

#[tokio::test]
async fn messages_sent_before_closing_arrive_before_the_error() {
    for (name, transport) in transports() {
        let mut listener = transport.listen(&any_port()).await.expect(name);
        let (mut minion, mut master) = connect_pair(&*transport, &mut *listener).await;

        // The master sends a message and closes. The minion gets the message, then an error.
        master.sender.send(Bytes::from_static(b"bye")).await.expect(name);
        drop(master);
        assert_eq!(within_timeout(name, minion.receiver.recv()).await.expect(name), "bye");

        let end = drain_until_error(&mut *minion.receiver).await;
        assert!(matches!(end, TransportError::Closed { .. }), "{name}: {end}");
        assert!(minion.receiver.recv().await.is_err(), "{name}: a closed link stays closed");

        // Sending on the closed link eventually fails too.
        let refused = within_timeout(name, async {
            loop {
                if let Err(error) = minion.sender.send(Bytes::from_static(b"anyone?")).await {
                    return error;
                }
                tokio::task::yield_now().await;
            }
        });

        assert!(matches!(refused.await, TransportError::Closed { .. }), "{name}");

        // The same holds when the minion closes first.
        let (mut minion, mut master) = connect_pair(&*transport, &mut *listener).await;
        minion.sender.send(Bytes::from_static(b"bye")).await.expect(name);
        drop(minion);
        assert_eq!(within_timeout(name, master.receiver.recv()).await.expect(name), "bye");
        assert!(
            matches!(drain_until_error(&mut *master.receiver).await, TransportError::Closed { .. }),
            "{name}"
        );
    }
}

#[tokio::test]
async fn one_half_keeps_a_link_open() {
    for (name, transport) in transports() {
        let mut listener = transport.listen(&any_port()).await.expect(name);
        let (minion, mut master) = connect_pair(&*transport, &mut *listener).await;
        let mut receiver = minion.receiver;
        drop(minion.sender);
        master.sender.send(Bytes::from_static(b"still there")).await.expect(name);
        assert_eq!(within_timeout(name, receiver.recv()).await.expect(name), "still there");
    }
}

#[tokio::test]
async fn a_sender_blocks_while_the_receiver_does_not_read() {
    for (name, transport) in transports() {
        let mut listener = transport.listen(&any_port()).await.expect(name);
        let (mut minion, mut master) = connect_pair(&*transport, &mut *listener).await;

        // Try to send far more than both flow-control windows and the kernel's buffers can hold.
        let count = 1000;
        let len = NOISE_MESSAGE_BYTES_MAX;
        let mut sent = 0;
        let stuck = tokio::time::timeout(Duration::from_millis(500), async {
            while sent < count {
                minion.sender.send(test_bytes(sent, len)).await.expect(name);
                sent += 1;
            }
        });

        assert!(stuck.await.is_err(), "{name}: {sent} messages were taken but not read");
        for number in 0..sent {
            assert_eq!(
                within_timeout(name, master.receiver.recv()).await.expect(name),
                test_bytes(number, len),
                "{name}"
            );
        }
    }
}

#[tokio::test]
async fn two_hundred_sessions_at_once_do_not_mix() {
    for (name, transport) in transports() {
        let mut listener = transport.listen(&any_port()).await.expect(name);
        let address = listener.address();

        // The server echoes every message on every link.
        let serving = tokio::spawn(async move {
            while let Ok(mut link) = listener.accept().await {
                tokio::spawn(async move {
                    while let Ok(message) = link.receiver.recv().await {
                        if link.sender.send(message).await.is_err() {
                            return;
                        }
                    }
                });
            }
        });

        // Each of 200 clients must get exactly its own messages back.
        let mut sessions = tokio::task::JoinSet::new();
        for number in 0..200 {
            let transport = transport.clone();
            let address = address.clone();
            sessions.spawn(async move {
                let mut link = transport.dial(&address).await.expect("dial");
                for round in 0..10 {
                    let message = test_bytes(number * 10 + round, 100 + number);
                    link.sender.send(message.clone()).await.expect("send");
                    assert_eq!(link.receiver.recv().await.expect("recv"), message);
                }
            });
        }

        within_timeout(name, async {
            while let Some(session) = sessions.join_next().await {
                session.expect(name);
            }
        })
        .await;
        serving.abort();
    }
}

#[tokio::test]
async fn a_missing_listener_is_noticed_at_once_and_a_used_port_is_named() {
    for (name, transport) in transports() {
        let listener = transport.listen(&any_port()).await.expect(name);
        let address = listener.address();
        assert_ne!(address.port(), 0, "{name}");

        let used = transport.listen(&address).await.err().expect(name);
        assert!(matches!(used, TransportError::Address { .. }), "{name}: {used}");
        let used = transport.fanout(&address).await.err().expect(name);
        assert!(matches!(used, TransportError::Address { .. }), "{name}: {used}");

        drop(listener);
        let refused = transport.dial(&address).await.err().expect(name);
        assert!(matches!(refused, TransportError::Closed { .. }), "{name}: {refused}");

        let refused = transport.subscribe(&address, Capability([1; 16])).await.err().expect(name);
        assert!(matches!(refused, TransportError::Closed { .. }), "{name}: {refused}");
        let again = transport.listen(&address).await;
        assert!(again.is_ok(), "{name}: the port is free again: {:?}", again.err());

        // An address that belongs to another machine cannot be bound.
        let foreign = transport.listen(&Address::new("192.0.2.1", 0)).await.err().expect(name);
        assert!(matches!(foreign, TransportError::Address { .. }), "{name}: {foreign}");
    }
}

/// Checks each transport's fan-out, the port on which a master broadcasts. Each subscriber joins
/// with a capability, which is a one-time token. `test_bytes(seed, len)` makes a recognizable
/// frame.
#[tokio::test]
async fn a_fan_out_reaches_every_subscriber_with_every_frame() {
    for (name, transport) in transports() {
        let fanout = transport.fanout(&any_port()).await.expect(name);
        let address = fanout.address();
        fanout.publish(Bytes::from_static(b"before anyone listens"));

        // Add 30 subscribers, and publish one numbered frame after each has joined.
        let mut subscribers = Vec::new();
        for number in 0..30 {
            let capability = Capability([number; 16]);
            fanout.admit(capability);
            subscribers.push(
                within_timeout(name, transport.subscribe(&address, capability)).await.expect(name),
            );
            // This frame must reach every subscriber admitted so far, even while others are
            // joining.
            fanout.publish(test_bytes(usize::from(number), 50));
        }

        assert_eq!(fanout.subscribers(), 30, "{name}");

        // Publish frames of various sizes to all of them.
        let sizes = [1, 300, 70_000, FANOUT_FRAME_BYTES_MAX, 5];
        for (index, len) in sizes.into_iter().enumerate() {
            fanout.publish(test_bytes(index, len));
        }

        // Each subscriber gets every frame that was published after it joined, in order.
        for (number, subscriber) in subscribers.iter_mut().enumerate() {
            let mut frame = within_timeout(name, subscriber.recv()).await.expect(name);

            // Skip frames that were published just before it joined and were still in flight.
            for before in 0..number {
                if frame == test_bytes(before, 50) {
                    frame = within_timeout(name, subscriber.recv()).await.expect(name);
                }
            }

            assert_eq!(frame, test_bytes(number, 50), "{name}: subscriber {number}");
            for later in number + 1..30 {
                let frame = within_timeout(name, subscriber.recv()).await.expect(name);
                assert_eq!(frame, test_bytes(later, 50), "{name}: subscriber {number}");
            }

            for (index, len) in sizes.into_iter().enumerate() {
                let frame = within_timeout(name, subscriber.recv()).await.expect(name);
                assert!(
                    frame == test_bytes(index, len),
                    "{name}: subscriber {number}, {len} bytes"
                );
            }
        }

        // Dropping the fan-out ends the remaining subscription and frees the port.
        drop(subscribers);
        Wait::new(name).within(TEST_TIMEOUT).assert(|| fanout.subscribers() == 0).await;
        let capability = Capability([77; 16]);
        fanout.admit(capability);
        let mut last =
            within_timeout(name, transport.subscribe(&address, capability)).await.expect(name);
        drop(fanout);
        assert!(
            matches!(drain_until_error(&mut *last).await, TransportError::Closed { .. }),
            "{name}"
        );

        let again = transport.fanout(&address).await;
        assert!(again.is_ok(), "{name}: the port is free again: {:?}", again.err());
    }
}

/// Checks who may subscribe to a fan-out, the port on which a master broadcasts.
#[tokio::test]
async fn a_capability_is_valid_once_and_until_it_is_revoked() {
    for (name, transport) in transports() {
        let fanout = transport.fanout(&any_port()).await.expect(name);
        let address = fanout.address();
        let invited = Capability([1; 16]);
        let other = Capability([2; 16]);

        // A capability is a one-time token for subscribing. One that was never admitted is
        // rejected.
        let not_admitted =
            within_timeout(name, transport.subscribe(&address, invited)).await.err().expect(name);
        assert!(matches!(not_admitted, TransportError::Closed { .. }), "{name}: {not_admitted}");

        // An admitted capability works only once.
        fanout.admit(invited);
        fanout.admit(other);
        let mut first =
            within_timeout(name, transport.subscribe(&address, invited)).await.expect(name);
        let mut second =
            within_timeout(name, transport.subscribe(&address, other)).await.expect(name);
        let twice =
            within_timeout(name, transport.subscribe(&address, invited)).await.err().expect(name);
        assert!(matches!(twice, TransportError::Closed { .. }), "{name}: {twice}");

        // Revoking a capability disconnects only the subscriber that used it.
        fanout.revoke(invited);
        assert!(
            matches!(drain_until_error(&mut *first).await, TransportError::Closed { .. }),
            "{name}"
        );
        fanout.publish(Bytes::from_static(b"for the other"));
        assert_eq!(within_timeout(name, second.recv()).await.expect(name), "for the other");

        Wait::new(name).within(TEST_TIMEOUT).assert(|| fanout.subscribers() == 1).await;

        // A capability that is revoked before use is rejected.
        let unused = Capability([3; 16]);
        fanout.admit(unused);
        fanout.revoke(unused);
        assert!(
            within_timeout(name, transport.subscribe(&address, unused)).await.is_err(),
            "{name}: revoked before use"
        );
    }
}

/// Checks that a fan-out (a master's broadcast port) evicts a subscriber whose queue overflows.
/// Each subscriber joins with a capability, which is a one-time token.
#[tokio::test]
async fn a_subscriber_that_does_not_read_is_disconnected_and_others_continue() {
    for (name, transport) in transports() {
        let fanout = transport.fanout(&any_port()).await.expect(name);
        let address = fanout.address();
        let slow = Capability([1; 16]);
        let quick = Capability([2; 16]);
        fanout.admit(slow);
        fanout.admit(quick);
        let mut slow = within_timeout(name, transport.subscribe(&address, slow)).await.expect(name);

        let mut quick =
            within_timeout(name, transport.subscribe(&address, quick)).await.expect(name);

        // Publish until the subscriber that never reads is disconnected. The other reads every
        // frame.
        let len = FANOUT_FRAME_BYTES_MAX / 2;
        let mut published = 0;
        while fanout.subscribers() == 2 {
            assert!(published < 400, "{name}: 100 MB are queued for a subscriber that never reads");
            fanout.publish(test_bytes(published, len));
            assert!(
                within_timeout(name, quick.recv()).await.expect(name) == test_bytes(published, len),
                "{name}"
            );
            published += 1;
        }

        let end = drain_until_error(&mut *slow).await;
        assert!(matches!(end, TransportError::Closed { .. }), "{name}: {end}");
        fanout.publish(Bytes::from_static(b"go on"));
        assert_eq!(within_timeout(name, quick.recv()).await.expect(name), "go on");
    }
}

/// Publishes 2,000 frames in a burst on a fan-out (a master's broadcast port). Each subscriber
/// joins with a capability, which is a one-time token.
#[tokio::test]
async fn a_burst_reaches_many_subscribers_without_a_gap() {
    for (name, transport) in transports() {
        let fanout = transport.fanout(&any_port()).await.expect(name);
        let address = fanout.address();

        // Start 50 subscribers, each of which expects all 2000 frames in order.
        let mut readers = tokio::task::JoinSet::new();
        for number in 0..50 {
            let capability = Capability([number; 16]);
            fanout.admit(capability);
            let mut subscriber =
                within_timeout(name, transport.subscribe(&address, capability)).await.expect(name);
            readers.spawn(async move {
                for index in 0..2000 {
                    assert_eq!(subscriber.recv().await.expect("frame"), test_bytes(index, 200));
                }
            });
        }

        for index in 0..2000 {
            fanout.publish(test_bytes(index, 200));
            if index % 100 == 0 {
                tokio::task::yield_now().await;
            }
        }

        within_timeout(name, async {
            while let Some(reader) = readers.join_next().await {
                reader.expect(name);
            }
        })
        .await;
    }
}

/// Checks the faults that the simulated network can inject: partitions, frozen hosts and dropped
/// links. The clock is paused, so the timeouts take no real time.
#[tokio::test(start_paused = true)]
async fn a_partition_stalls_and_heals_and_a_dial_into_it_times_out() {
    let network = MemoryNetwork::new();
    let minion = network.host("minion");
    let master = network.host("m1");
    let mut listener = master.listen(&Address::new("0.0.0.0", 4506)).await.expect("listen");
    assert_eq!(listener.address(), Address::new("m1", 4506));

    // A partition holds messages back, and makes a new dial time out.
    let (mut minion_end, mut master_end) = connect_pair(&minion, &mut *listener).await;
    network.partition("minion", "m1");
    minion_end.sender.send(Bytes::from_static(b"held up")).await.expect("sent");
    let stalled = tokio::time::timeout(Duration::from_secs(60), master_end.receiver.recv()).await;
    assert!(stalled.is_err(), "a partition lets nothing through");

    let dialled = minion.dial(&listener.address()).await.err().expect("partitioned");
    assert!(
        matches!(dialled, TransportError::TimedOut { after_ms: HANDSHAKE_TIMEOUT_MS, .. }),
        "{dialled}"
    );

    // Healing delivers the held message. A one-way partition leaves the other direction open.
    network.heal("m1", "minion");
    assert_eq!(
        within_timeout("healed", master_end.receiver.recv()).await.expect("arrived"),
        "held up"
    );
    network.partition_one_way("m1", "minion");
    minion_end.sender.send(Bytes::from_static(b"one way")).await.expect("sent");
    assert_eq!(
        within_timeout("open way", master_end.receiver.recv()).await.expect("arrived"),
        "one way"
    );

    // The minion only learns that a frozen host closed the link after the host is thawed.
    network.heal_all();
    network.freeze("m1");
    drop(master_end);
    let silent = tokio::time::timeout(Duration::from_secs(60), minion_end.receiver.recv()).await;
    assert!(silent.is_err(), "a frozen host does not even close its links");

    network.thaw("m1");
    assert!(matches!(
        drain_until_error(&mut *minion_end.receiver).await,
        TransportError::Closed { .. }
    ));

    // Dropping links closes both ends, and a new link can be opened at once.
    let (mut minion_end, mut master_end) = connect_pair(&minion, &mut *listener).await;
    network.drop_links("m1", "minion");
    drain_until_error(&mut *minion_end.receiver).await;
    drain_until_error(&mut *master_end.receiver).await;
    connect_pair(&minion, &mut *listener).await;
}

#[tokio::test]
async fn connecting_to_a_silent_peer_times_out() {
    let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("bind");
    let address = Address::new("127.0.0.1", silent.local_addr().expect("address").port());
    let transport = zmq_transport(ConnectionLimits {
        handshake_timeout: Duration::from_millis(1500),
        ..lenient_limits()
    });
    let both = async {
        tokio::join!(transport.dial(&address), transport.subscribe(&address, Capability([1; 16])))
    };
    let (dialled, subscribed) = within_timeout("both give up", both).await;
    let dialled = dialled.err();
    let subscribed = subscribed.err();
    assert!(
        matches!(dialled, Some(TransportError::TimedOut { after_ms: 1500, .. })),
        "{dialled:?}"
    );
    assert!(
        matches!(subscribed, Some(TransportError::TimedOut { after_ms: 1500, .. })),
        "{subscribed:?}"
    );
}

#[tokio::test]
async fn host_names_are_resolved_and_unknown_ones_fail() {
    let transport = zmq_transport(lenient_limits());
    let listener = transport.listen(&Address::new("localhost", 0)).await.expect("listen");
    within_timeout("dial by name", transport.dial(&listener.address()))
        .await
        .expect("localhost is known");
    // A label of 64 characters is invalid, so the resolver fails without a network query.
    let nowhere = Address::new(format!("{}.invalid", "x".repeat(64)), 4506);
    let unknown = within_timeout("dial", transport.dial(&nowhere)).await.err();
    assert!(matches!(&unknown, Some(TransportError::Address { .. })), "{unknown:?}");
}
