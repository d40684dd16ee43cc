//! Tests of mesh links that a drill cuts in one direction, slows down and heals.

use super::super::Drill;
use super::guard;
use bytes::Bytes;
use saltern_pubsub::clock::SystemClock;
use saltern_wire::MasterId;
use saltern_wire::api::drill::{Direction, Fault};
use saltern_wire::io::{Link, LinkReceiver, LinkSender, TransportError};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

const PEER: MasterId = MasterId(2);
/// The time after which a test gives up on a message that should arrive.
const SOON: Duration = Duration::from_secs(30);
/// The time for which a test checks that a blocked message does not arrive.
const MEANWHILE: Duration = Duration::from_millis(150);

struct LeaderContact(mpsc::Receiver<Bytes>);
struct Mouth(mpsc::Sender<Bytes>);

fn closed() -> TransportError {
    TransportError::Closed { peer: "m2".into(), cause: "closed".into() }
}

#[async_trait::async_trait]
impl LinkReceiver for LeaderContact {
    async fn recv(&mut self) -> Result<Bytes, TransportError> {
        self.0.recv().await.ok_or_else(closed)
    }
}

#[async_trait::async_trait]
impl LinkSender for Mouth {
    async fn send(&mut self, message: Bytes) -> Result<(), TransportError> {
        self.0.send(message).await.map_err(|_| closed())
    }
}

/// Starts a drill and creates an in-memory link to `PEER` that is subject to its faults.
///
/// Returns the drill, the link, and the peer's two ends: a receiver for the messages sent on the
/// link, and a sender for messages to the link.
fn link_faults() -> (Drill, Link, mpsc::Receiver<Bytes>, mpsc::Sender<Bytes>) {
    let drill = Drill::new(Arc::new(SystemClock::new()));
    let (outgoing, peer_receiver) = mpsc::channel(64);
    let (peer_sender, incoming) = mpsc::channel(64);
    let link = Link {
        sender: Box::new(Mouth(outgoing)),
        receiver: Box::new(LeaderContact(incoming)),
        peer: "m2".into(),
    };
    let link = guard(link, PEER, &drill);
    drill.with(|active_faults, now| active_faults.begin("d", "t", 60_000, now)).expect("free");
    (drill, link, peer_receiver, peer_sender)
}

/// Injects `fault` on the link to `PEER` for `duration_ms` milliseconds.
fn strike(drill: &Drill, fault: Fault, duration_ms: u64) {
    drill
        .with(|active_faults, now| active_faults.strike("d", fault, vec![PEER], duration_ms, now))
        .expect("it has the lease");
}

fn cut(direction: Direction) -> Fault {
    Fault::Cut { peers: ["m2".to_owned()].into(), direction, minions: false }
}

#[tokio::test]
async fn what_a_cut_holds_back_arrives_in_order_when_it_ends() {
    let (drill, mut link, mut peer_receiver, peer_sender) = link_faults();
    link.sender.send(Bytes::from_static(b"1")).await.expect("nothing is cut");
    assert_eq!(peer_receiver.recv().await.as_deref(), Some(&b"1"[..]));

    // Cutting the outgoing direction does not affect incoming messages.
    strike(&drill, cut(Direction::Out), 60_000);
    peer_sender.send(Bytes::from_static(b"heard")).await.expect("open");
    let received = tokio::time::timeout(SOON, link.receiver.recv())
        .await
        .expect("it still hears")
        .expect("open");
    assert_eq!(&received[..], b"heard");

    let sending = tokio::spawn(async move {
        for message in ["2", "3"] {
            link.sender.send(Bytes::from_static(message.as_bytes())).await.expect("open");
        }
        link
    });

    // Outgoing messages arrive only after the cut is reverted.
    assert!(
        tokio::time::timeout(MEANWHILE, peer_receiver.recv()).await.is_err(),
        "nothing gets out"
    );
    drill.with(|active_faults, now| active_faults.revert("d", now)).expect("it has the lease");
    for message in ["2", "3"] {
        let arrived = tokio::time::timeout(SOON, peer_receiver.recv()).await.expect("it goes on");
        assert_eq!(arrived.as_deref(), Some(message.as_bytes()));
    }

    sending.await.expect("said");
}

#[tokio::test]
async fn a_cancelled_wait_for_what_a_cut_holds_back_loses_nothing_and_the_dead_man_ends_it() {
    let (drill, mut link, _peer_receiver, peer_sender) = link_faults();
    strike(&drill, cut(Direction::In), 400);
    peer_sender.send(Bytes::from_static(b"word")).await.expect("open");
    assert!(
        tokio::time::timeout(MEANWHILE, link.receiver.recv()).await.is_err(),
        "it hears nothing"
    );

    let stop = tokio_util::sync::CancellationToken::new();
    let expiry_task = tokio::spawn(drill.clone().follow(stop.clone()));
    let received = tokio::time::timeout(SOON, link.receiver.recv())
        .await
        .expect("reverted by itself")
        .expect("open");
    assert_eq!(&received[..], b"word");
    assert_eq!(drill.with(|active_faults, _| active_faults.reverted_alone()), 1);

    stop.cancel();
    expiry_task.await.expect("it ends");
}

#[tokio::test]
async fn a_slow_link_delays_every_message_by_the_same_and_keeps_their_order() {
    let (drill, mut link, mut peer_receiver, _peer_sender) = link_faults();
    strike(&drill, Fault::Slow { peers: ["m2".to_owned()].into(), delay_ms: 200 }, 60_000);
    let started = drill.now();
    for number in 0..20_u8 {
        link.sender.send(Bytes::copy_from_slice(&[number])).await.expect("open");
    }

    assert!(
        drill.now() - started < Duration::from_secs(3),
        "they are in flight together, not one after the other"
    );

    drill.with(|active_faults, now| active_faults.revert("d", now)).expect("it has the lease");
    link.sender.send(Bytes::copy_from_slice(&[20])).await.expect("open");
    for number in 0..21_u8 {
        let arrived = tokio::time::timeout(SOON, peer_receiver.recv()).await.expect("it arrives");
        assert_eq!(arrived.as_deref(), Some(&[number][..]));
        assert!(drill.now() - started >= Duration::from_millis(200), "{number} came early");
    }
}
