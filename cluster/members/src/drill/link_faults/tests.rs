//! Tests of mesh links that a drill cuts in one direction, slows down and heals.

use super::super::Drill;
use super::wrap_link;
use bytes::Bytes;
use saltern_api_types::drill::{Direction, Fault};
use saltern_system::clock::SystemClock;
use saltern_wire::MasterId;
use saltern_wire::io::{Link, LinkReceiver, LinkSender, TransportError};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

const PEER: MasterId = MasterId(2);
/// The time after which a test gives up on a message that should arrive.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(30);
/// The time for which a test checks that a blocked message does not arrive.
const QUIET_PERIOD: Duration = Duration::from_millis(150);

struct ChannelReceiver(mpsc::Receiver<Bytes>);
struct ChannelSender(mpsc::Sender<Bytes>);

fn closed() -> TransportError {
    TransportError::Closed { peer: "m2".into(), cause: "closed".into() }
}

#[async_trait::async_trait]
impl LinkReceiver for ChannelReceiver {
    async fn recv(&mut self) -> Result<Bytes, TransportError> {
        self.0.recv().await.ok_or_else(closed)
    }
}

#[async_trait::async_trait]
impl LinkSender for ChannelSender {
    async fn send(&mut self, message: Bytes) -> Result<(), TransportError> {
        self.0.send(message).await.map_err(|_| closed())
    }
}

/// Starts a drill and creates an in-memory link to `PEER` that is subject to its faults.
///
/// Returns the drill, the link, and the peer's two ends: a receiver for the messages sent on the
/// link, and a sender for messages to the link.
fn drill_with_link() -> (Drill, Link, mpsc::Receiver<Bytes>, mpsc::Sender<Bytes>) {
    let drill = Drill::new(Arc::new(SystemClock::new()));
    let (outgoing, peer_receiver) = mpsc::channel(64);
    let (peer_sender, incoming) = mpsc::channel(64);
    let link = Link {
        sender: Box::new(ChannelSender(outgoing)),
        receiver: Box::new(ChannelReceiver(incoming)),
        peer: "m2".into(),
    };
    let link = wrap_link(link, PEER, &drill);
    drill
        .with_faults(|active_faults, now| active_faults.begin("d", "t", 60_000, now))
        .expect("no other drill holds the lease");
    (drill, link, peer_receiver, peer_sender)
}

/// Injects `fault` on the link to `PEER` for `duration_ms` milliseconds.
fn inject(drill: &Drill, fault: Fault, duration_ms: u64) {
    drill
        .with_faults(|active_faults, now| {
            active_faults.inject("d", fault, vec![PEER], duration_ms, now)
        })
        .expect("it has the lease");
}

fn cut(direction: Direction) -> Fault {
    Fault::Cut { peers: ["m2".to_owned()].into(), direction, minions: false }
}

/// Checks that a one-way cut, injected by a drill (a fault-injection exercise), holds outgoing
/// messages back instead of dropping them.
#[tokio::test]
async fn messages_held_back_by_a_cut_arrive_in_order_when_it_ends() {
    let (drill, mut link, mut peer_receiver, peer_sender) = drill_with_link();
    link.sender.send(Bytes::from_static(b"1")).await.expect("nothing is cut");
    assert_eq!(peer_receiver.recv().await.as_deref(), Some(&b"1"[..]));

    // Cutting the outgoing direction does not affect incoming messages.
    let duration_ms = 60_000;
    inject(&drill, cut(Direction::Out), duration_ms);
    peer_sender.send(Bytes::from_static(b"heard")).await.expect("open");
    let received = tokio::time::timeout(ARRIVAL_TIMEOUT, link.receiver.recv())
        .await
        .expect("incoming messages still arrive")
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
        tokio::time::timeout(QUIET_PERIOD, peer_receiver.recv()).await.is_err(),
        "nothing gets out"
    );
    drill
        .with_faults(|active_faults, now| active_faults.revert("d", now))
        .expect("the drill holds the lease");
    for message in ["2", "3"] {
        let arrived = tokio::time::timeout(ARRIVAL_TIMEOUT, peer_receiver.recv())
            .await
            .expect("the held message arrives");
        assert_eq!(arrived.as_deref(), Some(message.as_bytes()));
    }

    sending.await.expect("the sending task finishes");
}

#[tokio::test]
async fn a_held_message_survives_a_cancelled_recv_and_arrives_when_the_cut_expires() {
    let (drill, mut link, _peer_receiver, peer_sender) = drill_with_link();
    inject(&drill, cut(Direction::In), 400);
    peer_sender.send(Bytes::from_static(b"word")).await.expect("open");
    assert!(
        tokio::time::timeout(QUIET_PERIOD, link.receiver.recv()).await.is_err(),
        "incoming messages are held back"
    );

    let stop = tokio_util::sync::CancellationToken::new();
    let expiry_task = tokio::spawn(drill.clone().expire_faults(stop.clone()));
    let received = tokio::time::timeout(ARRIVAL_TIMEOUT, link.receiver.recv())
        .await
        .expect("reverted by itself")
        .expect("open");
    assert_eq!(&received[..], b"word");
    assert_eq!(drill.with_faults(|active_faults, _| active_faults.automatic_reverts()), 1);

    stop.cancel();
    expiry_task.await.expect("the expiry task finishes");
}

#[tokio::test]
async fn a_slow_link_delays_every_message_by_the_same_and_keeps_their_order() {
    let (drill, mut link, mut peer_receiver, _peer_sender) = drill_with_link();
    inject(&drill, Fault::Slow { peers: ["m2".to_owned()].into(), delay_ms: 200 }, 60_000);
    let started = drill.now();
    for number in 0..20_u8 {
        link.sender.send(Bytes::copy_from_slice(&[number])).await.expect("open");
    }

    assert!(
        drill.now() - started < Duration::from_secs(3),
        "they are in flight together, not one after the other"
    );

    drill
        .with_faults(|active_faults, now| active_faults.revert("d", now))
        .expect("it has the lease");
    link.sender.send(Bytes::copy_from_slice(&[20])).await.expect("open");
    for number in 0..21_u8 {
        let arrived =
            tokio::time::timeout(ARRIVAL_TIMEOUT, peer_receiver.recv()).await.expect("it arrives");
        assert_eq!(arrived.as_deref(), Some(&[number][..]));
        assert!(drill.now() - started >= Duration::from_millis(200), "{number} came early");
    }
}
