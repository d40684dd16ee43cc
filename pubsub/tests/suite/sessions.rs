//! Tests of encrypted sessions and sealed broadcasts, run over every transport.

use crate::support::{any_port, connect_pair, drain_until_error, transports, within_timeout};
use bytes::Bytes;
use saltern_pubsub::call::{MinionCredentials, Session};
use saltern_pubsub::channel::SessionError;
use saltern_pubsub::publisher::Publisher;
use saltern_pubsub::serve::{MasterCredentials, ServedSession, UnauthenticatedPeer};
use saltern_pubsub::subscriber::Subscriber;
use saltern_system::clock::{SystemClock, SystemEntropy};
use saltern_wire::crypto::{Identity, Signed};
use saltern_wire::fanout::{Broadcast, Keepalive};
use saltern_wire::handshake::slot::{Slot, Ticket};
use saltern_wire::handshake::{HandshakeError, MasterRequirements};
use saltern_wire::io::{Listener, Transport, TransportError};
use saltern_wire::limits::SESSION_MESSAGE_BYTES_MAX;
use saltern_wire::master::Certificate;
use saltern_wire::session::{Call, FanoutGrant, ToMaster, ToMinion};
use saltern_wire::{ClusterId, LogicalTime, Map, MasterId, MinionId, Value};
use std::sync::Arc;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(10);

fn identity(seed: u8) -> Identity {
    Identity::from_seed([seed; 32])
}

fn cluster() -> ClusterId {
    ClusterId::from_bytes([5; 16])
}

fn master_credentials(ca: &Identity, identity: Identity) -> MasterCredentials {
    let certificate = Certificate {
        cluster: cluster(),
        master: MasterId(1),
        name: "m1".into(),
        public_key: identity.public_key(),
        generation: 1,
    };
    MasterCredentials { certificate: Signed::new(&certificate, ca), ca: ca.public_key(), identity }
}

fn minion_credentials(ca: &Identity) -> MinionCredentials {
    MinionCredentials {
        identity: identity(3),
        minion: MinionId::new("web-1").expect("valid"),
        expectation: MasterRequirements {
            ca: ca.public_key().fingerprint(),
            cluster: Some(cluster()),
            generation_min: 1,
        },
    }
}

/// Runs the session handshake over a new link, and returns the minion's and the master's results.
async fn run_handshake(
    transport: &dyn Transport,
    listener: &mut dyn Listener,
    minion: &MinionCredentials,
    master: &MasterCredentials,
) -> (Result<Session, SessionError>, Result<ServedSession, SessionError>) {
    let (ours, theirs) = connect_pair(transport, listener).await;
    within_timeout("the handshake", async {
        tokio::join!(
            Session::open(ours, minion, &SystemEntropy, TIMEOUT),
            ServedSession::accept(theirs, master, &SystemEntropy, TIMEOUT)
        )
    })
    .await
}

/// Returns a message from a minion with a payload of `bytes` bytes.
fn message_of_size(bytes: usize) -> ToMaster {
    let mut facts = Map::new();
    facts.insert("text".into(), Value::String("x".repeat(bytes)));
    ToMaster::Call { sequence: 7, deadline_ms: 1000, call: Call::Facts(facts) }
}

/// Runs an encrypted session between a minion and a master over each transport. `identity(seed)` is
/// a signing key: seed 1 is the CA's, 2 the master's and 3 the minion's.
#[tokio::test]
async fn a_session_opens_and_carries_messages_of_every_size_both_ways() {
    let ca = identity(1);
    for (name, transport) in transports() {
        let mut listener = transport.listen(&any_port()).await.expect(name);
        let master = master_credentials(&ca, identity(2));
        let (minion, served) =
            run_handshake(&*transport, &mut *listener, &minion_credentials(&ca), &master).await;
        let minion = minion.expect(name);
        let served = served.expect(name);
        assert_eq!(
            (served.minion.as_str(), served.public_key),
            ("web-1", identity(3).public_key())
        );
        assert_eq!(minion.certificate.master, MasterId(1));

        // Send messages of many sizes to the master while it sends pongs to the minion.
        let mut to_master = minion.sender;
        let mut from_master = minion.receiver;
        let mut to_minion = served.sender;
        let mut from_minion = served.receiver;
        let sizes = [0, 10, 65_500, 65_600, 200_000, SESSION_MESSAGE_BYTES_MAX - 200];
        let minion_sends = async {
            for len in sizes {
                to_master.send(&message_of_size(len)).await.expect(name);
            }
        };
        let master_sends = async {
            for sequence in 0..100 {
                to_minion.send(&ToMinion::Pong { sequence, quorum: true }).await.expect(name);
            }
        };
        let master_receives = async {
            for len in sizes {
                assert!(
                    from_minion.recv().await.expect(name) == message_of_size(len),
                    "{name}: {len} bytes"
                );
            }
        };

        let minion_receives = async {
            for sequence in 0..100 {
                let expected = ToMinion::Pong { sequence, quorum: true };
                assert_eq!(from_master.recv().await.expect(name), expected, "{name}");
            }
        };

        within_timeout(name, async {
            tokio::join!(minion_sends, master_sends, master_receives, minion_receives)
        })
        .await;

        // An oversized message is rejected, but the session stays usable.
        let large = to_master.send(&message_of_size(SESSION_MESSAGE_BYTES_MAX)).await;
        assert!(matches!(large, Err(SessionError::Large { .. })), "{name}: {large:?}");

        to_master
            .send(&ToMaster::Ping { sequence: 1, round_trip_us: None })
            .await
            .expect("the session goes on");
        assert_eq!(
            within_timeout(name, from_minion.recv()).await.expect(name),
            ToMaster::Ping { sequence: 1, round_trip_us: None }
        );

        // A message that the master sends just before closing still arrives.
        let bye = ToMinion::Bye { reason: "drain".into(), retry_after_ms: 5 };
        to_minion.send(&bye).await.expect(name);
        drop((to_minion, from_minion));
        assert_eq!(within_timeout(name, from_master.recv()).await.expect(name), bye);

        let end = within_timeout(name, from_master.recv()).await;
        assert!(
            matches!(end, Err(SessionError::Transport(TransportError::Closed { .. }))),
            "{name}: {end:?}"
        );
    }
}

/// Checks that a minion aborts the handshake with a false master before it sends its own id.
/// `identity(seed)` is a signing key made from that seed.
#[tokio::test]
async fn an_unauthenticated_master_gets_no_session_and_never_learns_the_minion_id() {
    let ca = identity(1);
    let other = identity(9);
    for (name, transport) in transports() {
        let mut listener = transport.listen(&any_port()).await.expect(name);
        let minion = minion_credentials(&ca);

        // The master's certificate is from another CA.
        let foreign = master_credentials(&other, identity(2));
        let (refused, served) = run_handshake(&*transport, &mut *listener, &minion, &foreign).await;
        let refused = refused.err().expect(name);
        assert!(
            matches!(
                &refused,
                SessionError::Handshake { source: HandshakeError::WrongCa { .. }, .. }
            ),
            "{name}: {refused}"
        );

        assert!(
            served.is_err(),
            "{name}: the master learnt {:?}",
            served.map(|served| served.minion).ok()
        );

        // The master has a valid certificate, but not the matching private key.
        let thief =
            MasterCredentials { identity: identity(66), ..master_credentials(&ca, identity(2)) };
        let (refused, served) = run_handshake(&*transport, &mut *listener, &minion, &thief).await;
        let refused = refused.err().expect(name);
        assert!(
            matches!(
                &refused,
                SessionError::Handshake {
                    source: HandshakeError::Forged { role: "master", .. },
                    ..
                }
            ),
            "{name}: {refused}"
        );

        assert!(served.is_err(), "{name}");
    }
}

#[tokio::test]
async fn garbage_or_silence_fails_the_handshake() {
    let ca = identity(1);
    for (name, transport) in transports() {
        let mut listener = transport.listen(&any_port()).await.expect(name);
        let master = master_credentials(&ca, identity(2));
        let (mut stranger, link) = connect_pair(&*transport, &mut *listener).await;
        stranger.sender.send(Bytes::from(vec![7; 96])).await.expect(name);
        let refused =
            within_timeout(name, ServedSession::accept(link, &master, &SystemEntropy, TIMEOUT))
                .await;
        assert!(matches!(refused, Err(SessionError::Handshake { .. })), "{name}");
        drain_until_error(&mut *stranger.receiver).await;

        let (_silent, link) = connect_pair(&*transport, &mut *listener).await;
        let brief = Duration::from_millis(50);
        let refused =
            within_timeout(name, ServedSession::accept(link, &master, &SystemEntropy, brief))
                .await
                .err();
        let timed_out = matches!(
            &refused,
            Some(SessionError::Transport(TransportError::TimedOut { after_ms: 50, .. }))
        );
        assert!(timed_out, "{name}: {refused:?}");
    }
}

fn keepalive(sequence: u64) -> Broadcast {
    Broadcast::Keepalive(Keepalive {
        cluster: cluster(),
        sequence,
        newest_job: None,
        time: LogicalTime::ZERO,
        master_list: (1, 1),
        quorum: true,
        reconnect_window_ms: 1000,
        next_ms: 5000,
        unrestricted: Default::default(),
        is_overloaded: false,
        are_standbys_full: false,
        overdue: Vec::new(),
        level: saltern_wire::feature_level::LEVEL,
    })
}

/// Follows one subscription to a master's broadcast port (the fan-out) through forgeries, a key
/// change and revocation.
///
/// A sealed broadcast is encrypted and signed. The grant gives a minion the address, the decryption
/// key and a one-time token for subscribing (the capability).
#[tokio::test]
async fn broadcasts_are_sealed_rekeyed_and_refused_when_forged() {
    for (name, transport) in transports() {
        let fanout = transport.fanout(&any_port()).await.expect(name);
        let master = identity(2);
        let mut publisher =
            Publisher::new(fanout.clone(), MasterId(1), master.clone(), Arc::new(SystemEntropy));
        let grant = FanoutGrant {
            address: publisher.address(),
            capability: publisher.admit(),
            key: publisher.key(),
        };
        let clock = Arc::new(SystemClock::new());
        let opened =
            Subscriber::open(&*transport, &grant, master.public_key(), clock.clone()).await;
        let mut subscriber = opened.expect(name);
        publisher.publish(&keepalive(1)).expect(name);
        assert_eq!(within_timeout(name, subscriber.recv()).await.expect(name), keepalive(1));

        // Garbage and a frame signed with the wrong identity are skipped and counted.
        fanout.publish(Bytes::from_static(b"rubbish"));
        let mut impostor =
            Publisher::new(fanout.clone(), MasterId(1), identity(66), Arc::new(SystemEntropy));
        impostor.publish(&keepalive(666)).expect(name);
        publisher.publish(&keepalive(2)).expect(name);
        assert_eq!(within_timeout(name, subscriber.recv()).await.expect(name), keepalive(2));

        let refused = subscriber.refused();
        assert_eq!((refused.malformed, refused.forged, refused.total()), (1, 1, 2), "{name}");

        // Frames under a new key are held back until the subscriber has that key.
        let key = publisher.rekey();
        publisher.publish(&keepalive(3)).expect(name);
        publisher.publish(&keepalive(4)).expect(name);
        let early = tokio::time::timeout(Duration::from_millis(200), subscriber.recv()).await;
        assert!(early.is_err(), "{name}: {early:?} opened without its key");

        subscriber.rekey(key);
        assert_eq!(within_timeout(name, subscriber.recv()).await.expect(name), keepalive(3));
        assert_eq!(within_timeout(name, subscriber.recv()).await.expect(name), keepalive(4));
        assert_eq!(subscriber.refused().total(), 2, "{name}: frames that waited are not refused");

        // Revoking the capability ends the subscription.
        publisher.revoke(grant.capability);
        let end = within_timeout(name, subscriber.recv()).await;
        assert!(matches!(end, Err(TransportError::Closed { .. })), "{name}: {end:?}");
    }
}

/// Checks that a master can turn a minion away before the handshake, and sees the ticket that it
/// issued when the minion returns.
#[tokio::test]
async fn a_minion_that_is_sent_away_with_a_slot_comes_back_with_its_ticket() {
    let ca = identity(1);
    let ticket = Ticket { number: 9, secret: [4; 16] };
    for (name, transport) in transports() {
        let mut listener = transport.listen(&any_port()).await.expect(name);
        let master = master_credentials(&ca, identity(2));
        let minion = minion_credentials(&ca);

        // On the first attempt, the master tells the minion when to come back (a slot), with a
        // ticket to present then.
        let (link, served) = connect_pair(&*transport, &mut *listener).await;
        let slot = Slot { wait_ms: 120, ticket: Some(ticket) };
        let turning_away = async {
            let caller = UnauthenticatedPeer::listen(served, TIMEOUT).await.expect(name);
            assert_eq!(caller.ticket(), None, "{name}");
            caller.turn_away(slot, TIMEOUT).await.expect(name);
        };
        let opening = Session::open(link, &minion, &SystemEntropy, TIMEOUT);
        let (opened, ()) =
            within_timeout(name, async { tokio::join!(opening, turning_away) }).await;
        let Some(SessionError::Slot { slot: assigned, .. }) = opened.err() else {
            panic!("{name}: no slot")
        };

        assert_eq!(assigned, slot, "{name}");

        // On the second attempt, the minion presents the ticket and gets a working session.
        let (link, served) = connect_pair(&*transport, &mut *listener).await;
        let serving = async {
            let caller = UnauthenticatedPeer::listen(served, TIMEOUT).await.expect(name);
            assert_eq!(caller.ticket(), Some(ticket), "{name}");
            caller.serve(&master, &SystemEntropy, &SystemClock::new(), TIMEOUT).await.expect(name)
        };
        let opening =
            Session::open_at_slot(link, &minion, assigned.ticket, &SystemEntropy, TIMEOUT);
        let (mut session, served) =
            within_timeout(name, async { tokio::join!(opening, serving) }).await;
        let session = session.as_mut().expect(name);
        assert_eq!(served.minion, minion.minion, "{name}");

        session
            .sender
            .send(&ToMaster::Ping { sequence: 1, round_trip_us: None })
            .await
            .expect(name);
        let mut receiver = served.receiver;
        assert_eq!(
            within_timeout(name, receiver.recv()).await.expect(name),
            ToMaster::Ping { sequence: 1, round_trip_us: None }
        );
    }
}
