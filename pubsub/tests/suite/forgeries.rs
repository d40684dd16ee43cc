//! Tests that replayed, reordered, modified or forged messages are rejected and counted by reason.

use crate::support::{any_port, connect_pair, transports, within_timeout};
use bytes::Bytes;
use roaring::RoaringBitmap;
use saltern_pubsub::call::{MinionCredentials, Session};
use saltern_pubsub::channel::SessionError;
use saltern_pubsub::memory::MemoryNetwork;
use saltern_pubsub::refusal::Refusals;
use saltern_pubsub::serve::{MasterCredentials, ServedSession};
use saltern_pubsub::subscriber::{RefusedFrames, Subscriber};
use saltern_system::clock::{SystemClock, SystemEntropy};
use saltern_wire::crypto::{Identity, Signed};
use saltern_wire::excerpt::Excerpt;
use saltern_wire::fanout::frame::FrameSealer;
use saltern_wire::fanout::{Broadcast, FanoutKey, Keepalive, Offer};
use saltern_wire::handshake::MasterRequirements;
use saltern_wire::io::{Capability, Clock, Fanout, Link, Transport};
use saltern_wire::job::Job;
use saltern_wire::master::Certificate;
use saltern_wire::session::{FanoutGrant, ToMaster, ToMinion};
use saltern_wire::target::Target;
use saltern_wire::{ClusterId, JobId, LogicalTime, Map, MasterId, MinionId, Value};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(10);

fn identity(seed: u8) -> Identity {
    Identity::from_seed([seed; 32])
}

/// Returns a broadcast encryption key of `master`, whose bytes are derived from `epoch`, the key's
/// version.
fn fanout_key(master: u64, epoch: u32) -> FanoutKey {
    FanoutKey {
        master: MasterId(master),
        epoch,
        stream: 9,
        key: [u8::try_from(epoch).expect("small"); 32],
    }
}

fn keepalive(sequence: u64) -> Broadcast {
    Broadcast::Keepalive(Keepalive {
        cluster: ClusterId::from_bytes([5; 16]),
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

/// A clock whose time, in seconds, the test sets.
#[derive(Default)]
struct SettableClock(AtomicU64);

impl Clock for SettableClock {
    fn monotonic(&self) -> Duration {
        Duration::from_secs(self.0.load(Relaxed))
    }
    fn wall_unix_micros(&self) -> u64 {
        0
    }
}

/// Subscribes a minion to a new broadcast socket of master 1. Returns that socket, on which the
/// test can publish any bytes, and the minion's subscriber.
async fn subscribed_minion(
    transport: &dyn Transport,
    clock: Arc<dyn Clock>,
) -> (Arc<dyn Fanout>, Subscriber) {
    let fanout = transport.fanout(&any_port()).await.expect("fanout");
    let capability = Capability([1; 16]);
    fanout.admit(capability);
    let grant = FanoutGrant { address: fanout.address(), capability, key: fanout_key(1, 1) };
    let subscriber = Subscriber::open(transport, &grant, identity(2).public_key(), clock)
        .await
        .expect("subscribe");
    (fanout, subscriber)
}

/// Returns the next broadcast that `subscriber` accepts as genuine.
async fn next_broadcast(subscriber: &mut Subscriber) -> Broadcast {
    within_timeout("a genuine frame", subscriber.recv()).await.expect("recv")
}

/// Checks that a minion accepts only fresh broadcasts of its own master, and counts the others by
/// reason.
///
/// To seal a broadcast is to encrypt it with a key that the minions share, and to sign it.
/// `fanout_key(master, epoch)` is such a key, and `identity(seed)` is a signing key. The genuine
/// master has the id 1 and the seed 2.
#[tokio::test]
async fn replayed_reordered_and_forged_frames_are_counted_and_skipped() {
    for (name, transport) in transports() {
        let (fanout, mut minion) =
            subscribed_minion(&*transport, Arc::new(SystemClock::new())).await;
        let mut master = FrameSealer::new(fanout_key(1, 1), identity(2));
        let [first, second, third, fourth] =
            [1, 2, 3, 4].map(|number| master.seal(&keepalive(number)).expect("short"));
        fanout.publish(first.clone());
        assert_eq!(next_broadcast(&mut minion).await, keepalive(1), "{name}");

        // Replay the first frame, then deliver the third before the second.
        fanout.publish(first);
        fanout.publish(third);
        fanout.publish(second);
        assert_eq!(next_broadcast(&mut minion).await, keepalive(3), "{name}");

        // Publish as three impostors: another master of this cluster that has the key, a master of
        // another cluster, and a removed master under its own id.
        for (seed, claimed_master) in [(3, 1), (66, 1), (4, 9)] {
            let mut impostor = FrameSealer::new(fanout_key(claimed_master, 1), identity(seed));
            fanout.publish(impostor.seal(&keepalive(666)).expect("short"));
        }

        // Publish a frame under a key from another start of the master, which the minion never
        // received, a frame with one bit flipped, and garbage. Only the genuine fourth frame gets
        // through.
        let mut earlier =
            FrameSealer::new(FanoutKey { stream: 8, ..fanout_key(1, 1) }, identity(2));
        fanout.publish(earlier.seal(&keepalive(667)).expect("short"));
        let mut tampered = fourth.to_vec();
        tampered[60] ^= 1;
        fanout.publish(tampered.into());
        fanout.publish(Bytes::from_static(b"rubbish"));
        fanout.publish(fourth);
        assert_eq!(next_broadcast(&mut minion).await, keepalive(4), "{name}");

        let expected = RefusedFrames {
            malformed: 1,
            wrong_master: 1,
            forged: 3,
            unknown_epoch: 1,
            replayed: 2,
        };

        assert_eq!(minion.refused(), expected, "{name}");
    }
}

#[tokio::test]
async fn an_old_epoch_is_good_for_thirty_seconds_and_then_refused() {
    let transport = MemoryNetwork::new().host("127.0.0.1");
    let clock = Arc::new(SettableClock::default());
    let (fanout, mut minion) = subscribed_minion(&transport, clock.clone()).await;
    let mut old = FrameSealer::new(fanout_key(1, 1), identity(2));
    let mut new = FrameSealer::new(fanout_key(1, 2), identity(2));
    minion.rekey(fanout_key(1, 2));

    // The previous key is still accepted 29 seconds after the rekey, but not after 30.
    clock.0.store(29, Relaxed);
    fanout.publish(old.seal(&keepalive(1)).expect("short"));
    assert_eq!(next_broadcast(&mut minion).await, keepalive(1));

    clock.0.store(30, Relaxed);
    fanout.publish(old.seal(&keepalive(2)).expect("short"));
    fanout.publish(new.seal(&keepalive(3)).expect("short"));
    assert_eq!(next_broadcast(&mut minion).await, keepalive(3));
    assert_eq!(minion.refused(), RefusedFrames { unknown_epoch: 1, ..RefusedFrames::default() });

    // Offering the previous key again does not make it valid again.
    minion.rekey(fanout_key(1, 1));
    fanout.publish(old.seal(&keepalive(4)).expect("short"));
    fanout.publish(new.seal(&keepalive(5)).expect("short"));
    assert_eq!(next_broadcast(&mut minion).await, keepalive(5));
    assert_eq!(minion.refused().unknown_epoch, 2);
}

/// Checks that the signature of a job protects it even inside a validly encrypted and signed
/// (sealed) broadcast. `identity(2)` is the signing key of the job's master, and `identity(3)` is
/// another key.
#[tokio::test]
async fn a_job_whose_arguments_were_changed_does_not_verify_from_any_publisher() {
    let transport = MemoryNetwork::new().host("127.0.0.1");
    let (fanout, mut minion) = subscribed_minion(&transport, Arc::new(SystemClock::new())).await;

    let job = Job {
        cluster: ClusterId::from_bytes([5; 16]),
        generation: 1,
        jid: JobId::mint(LogicalTime::from_unix_micros(1_700_000_000_000_000), 1),
        master: MasterId(1),
        function: "cmd.run".into(),
        arguments: vec![Value::String("true".into())],
        keywords: Map::new(),
        target: Target::glob("*"),
        targets: RoaringBitmap::from_iter([1]),
        user: "root".into(),
        opened: LogicalTime::ZERO,
        ttl_ms: 60_000,
        batched: false,
        cause: None,
        pillar_version: None,
        trace: None,
        nested: Vec::new(),
        excerpt: Excerpt::default(),
        by_admin: false,
        may_run_anything: false,
        revisions: None,
        unmatched: Vec::new(),
        follow: false,
        returners: Vec::new(),
        peer: None,
        scheduled: None,
    };

    // Sign the job, then tamper with its serialized form.
    let genuine = Signed::new(&job, &identity(2));
    let json = serde_json::to_string(&genuine).expect("json");

    // Replace the bytes of "true" in the signed body with those of "kill".
    let tampered = json.replace("116,114,117,101", "107,105,108,108");
    assert_ne!(tampered, json);

    let tampered: Signed<Job> = serde_json::from_str(&tampered).expect("json");
    assert_eq!(
        tampered.decode_unverified().expect("it decodes").arguments,
        [Value::String("kill".into())]
    );

    // A master that publishes a job from another master can neither change it nor sign it in that
    // master's name. Only the last of these three offers is genuine.
    let mut publisher = FrameSealer::new(fanout_key(1, 1), identity(2));
    for offered in [tampered, Signed::new(&job, &identity(3)), genuine] {
        fanout.publish(
            publisher
                .seal(&Broadcast::Job(Offer { job: offered, remaining_ms: 5 }))
                .expect("short"),
        );
    }

    let mut verified = Vec::new();
    for _ in 0..3 {
        let Broadcast::Job(offer) = next_broadcast(&mut minion).await else {
            panic!("a job was published")
        };
        verified.push(offer.job.verify(&identity(2).public_key()).is_ok());
    }

    assert_eq!(verified, [false, false, true]);
}

/// Returns the credentials of master 1, certified for the cluster's `generation`. `ca` is the seed
/// of the CA's key, and the cluster id is the byte `cluster` repeated.
fn master_credentials(ca: u8, cluster: u8, generation: u64) -> MasterCredentials {
    let certificate = Certificate {
        cluster: ClusterId::from_bytes([cluster; 16]),
        master: MasterId(1),
        name: "m1".into(),
        public_key: identity(2).public_key(),
        generation,
    };

    let certificate = Signed::new(&certificate, &identity(ca));
    MasterCredentials { certificate, ca: identity(ca).public_key(), identity: identity(2) }
}

/// Returns the credentials of the minion `name`, with a key derived from `seed`. It trusts only
/// masters that have the CA with seed 1, cluster 5, and at least generation 3.
fn minion_credentials(name: &str, seed: u8) -> MinionCredentials {
    let ca = identity(1).public_key().fingerprint();
    let expectation =
        MasterRequirements { ca, cluster: Some(ClusterId::from_bytes([5; 16])), generation_min: 3 };
    MinionCredentials {
        identity: identity(seed),
        minion: MinionId::new(name).expect("valid"),
        expectation,
    }
}

/// A change that a man in the middle makes to the minion's messages after the handshake.
type Tampering = fn(&mut Vec<Bytes>);

/// Forwards messages between two links as a man in the middle.
///
/// The minion's first two messages, which are the handshake, pass unchanged. Its later messages are
/// collected in groups of three, which go through `tamper` before they are forwarded. The master's
/// messages are never changed.
fn spawn_man_in_the_middle(minion: Link, master: Link, tamper: Tampering) {
    let mut from_minion = minion.receiver;
    let mut to_minion = minion.sender;
    let mut from_master = master.receiver;
    let mut to_master = master.sender;

    // Forward from the minion to the master, with tampering.
    tokio::spawn(async move {
        let mut received = 0;
        let mut held = Vec::new();
        while let Ok(message) = from_minion.recv().await {
            held.push(message);
            received += 1;
            if received > 2 && held.len() < 3 {
                continue;
            }
            if received > 2 {
                tamper(&mut held);
            }

            for message in held.drain(..) {
                if to_master.send(message).await.is_err() {
                    return;
                }
            }
        }
    });

    // Forward from the master to the minion unchanged.
    tokio::spawn(async move {
        while let Ok(message) = from_master.recv().await {
            if to_minion.send(message).await.is_err() {
                return;
            }
        }
    });
}

/// Checks that a master accepts a session's messages up to the first one that was tampered with,
/// and then reports a cipher error.
#[tokio::test]
async fn replayed_reordered_or_modified_messages_end_a_session_and_are_counted() {
    let refusals = Refusals::default();

    // Each case has a name, a way to tamper with three pings, and the number of pings that the
    // master still accepts.
    let cases: [(&str, Tampering, u64); 4] = [
        ("untouched", |_| {}, 3),
        ("repeated", |held| held.insert(1, held[0].clone()), 1),
        ("moved", |held| held.swap(1, 2), 1),
        (
            "changed",
            |held| {
                let mut tampered = held[2].to_vec();
                tampered[3] ^= 1;
                held[2] = tampered.into();
            },
            2,
        ),
    ];

    for (case, tamper, accepted_pings) in cases {
        // Open a session through the man in the middle.
        let transport = MemoryNetwork::new().host("127.0.0.1");
        let mut tap_listener = transport.listen(&any_port()).await.expect("listen");
        let mut master_listener = transport.listen(&any_port()).await.expect("listen");
        let (minion, tap_to_minion) = connect_pair(&transport, &mut *tap_listener).await;
        let (tap_to_master, master) = connect_pair(&transport, &mut *master_listener).await;
        spawn_man_in_the_middle(tap_to_minion, tap_to_master, tamper);

        // Both sides are in generation 3. The master has CA 1 and cluster 5, as the minion expects.
        let minion_side = minion_credentials("web-1", 3);
        let master_side = master_credentials(1, 5, 3);
        let (session, served) = within_timeout(case, async {
            tokio::join!(
                Session::open(minion, &minion_side, &SystemEntropy, TIMEOUT),
                ServedSession::accept(master, &master_side, &SystemEntropy, TIMEOUT)
            )
        })
        .await;
        let mut session = session.expect(case);
        let mut served = served.expect(case);

        // Send three pings. The master accepts them up to the first one that was tampered with.
        for sequence in 0..3 {
            session
                .sender
                .send(&ToMaster::Ping { sequence, round_trip_us: None })
                .await
                .expect(case);
        }

        for sequence in 0..accepted_pings {
            let message = within_timeout(case, served.receiver.recv()).await.expect(case);
            assert_eq!(message, ToMaster::Ping { sequence, round_trip_us: None }, "{case}");
        }

        if accepted_pings < 3 {
            let error = within_timeout(case, served.receiver.recv()).await.expect_err(case);
            assert!(matches!(error, SessionError::Cipher { .. }), "{case}: {error}");
            refusals.record(&error);
        }

        // Messages from the master to the minion were not touched, so they still arrive.
        served.sender.send(&ToMinion::Pong { sequence: 7, quorum: true }).await.expect(case);
        assert!(within_timeout(case, session.receiver.recv()).await.is_ok(), "{case}");
    }

    assert_eq!(refusals.snapshot(), [("message_tampered", 3)]);
}

/// Checks that a minion refuses each kind of false master during the handshake. A cluster's
/// generation is a counter in its certificates, and a minion refuses generations older than the one
/// that it knows.
#[tokio::test(start_paused = true)]
async fn impostor_masters_are_refused_and_counted_by_reason() {
    let refusals = Refusals::default();

    // The minion expects CA 1, cluster 5 and generation 3, which are the arguments of
    // `master_credentials`.
    let thief = MasterCredentials { identity: identity(66), ..master_credentials(1, 5, 3) };
    let wrongly_signed =
        MasterCredentials { ca: identity(1).public_key(), ..master_credentials(9, 5, 3) };

    // The minion must reject each impostor before it reveals its own name.
    for (case, master) in [
        ("another cluster's CA", master_credentials(9, 5, 3)),
        ("a certificate that the CA did not sign", wrongly_signed),
        ("another cluster under the same CA", master_credentials(1, 6, 3)),
        ("a certificate of an older generation", master_credentials(1, 5, 2)),
        ("a stolen certificate", thief),
    ] {
        let transport = MemoryNetwork::new().host("127.0.0.1");
        let mut listener = transport.listen(&any_port()).await.expect("listen");
        let (ours, theirs) = connect_pair(&transport, &mut *listener).await;
        let minion = minion_credentials("web-1", 3);
        let (session, served) = within_timeout(case, async {
            tokio::join!(
                Session::open(ours, &minion, &SystemEntropy, TIMEOUT),
                ServedSession::accept(theirs, &master, &SystemEntropy, Duration::from_millis(200))
            )
        })
        .await;
        refusals.record(&session.err().expect(case));
        assert!(served.is_err(), "{case}: it learnt the minion's name");
    }

    // Each impostor was rejected for a different reason.
    let expected = ["forged", "not_certified", "old_generation", "wrong_ca", "wrong_cluster"]
        .map(|reason| (reason, 1));
    assert_eq!(refusals.snapshot(), expected);
}

#[tokio::test]
async fn a_session_under_another_minions_name_reports_the_key_that_was_proved() {
    let transport = MemoryNetwork::new().host("127.0.0.1");
    let mut listener = transport.listen(&any_port()).await.expect("listen");
    let (ours, theirs) = connect_pair(&transport, &mut *listener).await;
    let mallory = minion_credentials("web-1", 66);
    let master = master_credentials(1, 5, 3);
    let (session, served) = tokio::join!(
        Session::open(ours, &mallory, &SystemEntropy, TIMEOUT),
        ServedSession::accept(theirs, &master, &SystemEntropy, TIMEOUT)
    );
    let _session = session.expect("an unknown key completes the handshake");
    let served = served.expect("the master completes the handshake too");

    // The peer claims to be web-1, but the session reports mallory's key. The replicated state has
    // a different key for web-1, and no later message repeats the name.
    assert_eq!((served.minion.as_str(), served.public_key), ("web-1", identity(66).public_key()));
    assert_ne!(served.public_key, identity(3).public_key());
}
