//! Wraps the mesh for drills: messages wait on a cut link, arrive late on a slow one, and otherwise
//! pass at once.
//!
//! Dialling needs both directions of a link, as a TCP handshake does. Messages stay in order: no
//! message overtakes one that is held back. No message is lost as long as its connection lives.

use super::Drill;
use bytes::Bytes;
use saltern_consensus::mesh::{MeshListener, MeshTransport};
use saltern_wire::MasterId;
use saltern_wire::io::{Address, Link, LinkReceiver, LinkSender, TransportError};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

/// The maximum number of messages in flight on a link between masters that an injected fault has
/// slowed down. This is about one second of busy log replication. Beyond it, the sender blocks.
const IN_FLIGHT_MAX: usize = 4096;

/// A transport to other masters whose links a fault-injection drill can cut or slow down.
pub struct DrillMesh {
    inner: Arc<dyn MeshTransport>,
    drill: Drill,
}

impl DrillMesh {
    /// Wraps `inner` so that the link faults of `drill` apply to all of its connections.
    pub fn new(inner: Arc<dyn MeshTransport>, drill: Drill) -> Self {
        Self { inner, drill }
    }
}

#[async_trait::async_trait]
impl MeshTransport for DrillMesh {
    async fn dial(&self, master: MasterId, address: &Address) -> Result<Link, TransportError> {
        let is_cut = |effects: &super::FaultEffects| {
            effects
                .links
                .get(&master)
                .is_some_and(|fault| fault.blocks_incoming || fault.blocks_outgoing)
        };

        // This wait needs no timeout, because the caller has its own deadline.
        self.drill.wait_while(is_cut).await;
        let link = self.inner.dial(master, address).await?;
        Ok(wrap_link(link, master, &self.drill))
    }

    async fn listen(&self, bind: &Address) -> Result<Box<dyn MeshListener>, TransportError> {
        let inner = self.inner.listen(bind).await?;
        Ok(Box::new(DrillMeshListener { inner, drill: self.drill.clone() }))
    }
}

struct DrillMeshListener {
    inner: Box<dyn MeshListener>,
    drill: Drill,
}

#[async_trait::async_trait]
impl MeshListener for DrillMeshListener {
    async fn accept(&mut self) -> Result<(MasterId, Link), TransportError> {
        let (master, link) = self.inner.accept().await?;
        Ok((master, wrap_link(link, master, &self.drill)))
    }
}

/// Wraps a link to the master `peer`, so that the faults of `drill` apply to it in both directions.
fn wrap_link(link: Link, peer: MasterId, drill: &Drill) -> Link {
    let Link { sender, receiver, peer: address } = link;
    let receiver = MeshLinkReceiver { inner: receiver, held: None, peer, drill: drill.clone() };

    let sender = MeshLinkSender {
        forwarding: Forwarding::Direct(sender),
        peer,
        address: address.clone(),
        drill: drill.clone(),
    };
    Link { sender: Box::new(sender), receiver: Box::new(receiver), peer: address }
}

/// The receiving half of a link between masters. It holds messages back while an injected fault
/// cuts the incoming direction.
struct MeshLinkReceiver {
    inner: Box<dyn LinkReceiver>,
    /// A message that has arrived but is not delivered yet. It is stored here so that cancelling
    /// `recv` does not lose it.
    held: Option<Bytes>,
    peer: MasterId,
    drill: Drill,
}

#[async_trait::async_trait]
impl LinkReceiver for MeshLinkReceiver {
    async fn recv(&mut self) -> Result<Bytes, TransportError> {
        if self.held.is_none() {
            self.held = Some(self.inner.recv().await?);
        }

        let peer = self.peer;
        self.drill
            .wait_while(|effects| {
                effects.links.get(&peer).is_some_and(|fault| fault.blocks_incoming)
            })
            .await;
        match self.held.take() {
            Some(message) => Ok(message),
            None => self.inner.recv().await,
        }
    }
}

/// A message on a slow link, preceded by the monotonic time at which to send it.
type DelayedMessage = (Duration, Bytes);

/// The way in which a link between masters sends its messages, depending on whether an injected
/// fault has ever delayed it.
enum Forwarding {
    /// Messages are sent immediately. The link has never been slowed down.
    Direct(Box<dyn LinkSender>),
    /// Messages are queued for a task that sends each one when it is due. The task ends with the
    /// link.
    Delayed(mpsc::Sender<DelayedMessage>),
    /// Sending fails because the link is broken.
    Closed,
}

/// The sending half of a link between masters. It blocks while an injected fault cuts the outgoing
/// direction, and delays messages while a fault slows the link down.
struct MeshLinkSender {
    forwarding: Forwarding,
    peer: MasterId,
    address: String,
    drill: Drill,
}

#[async_trait::async_trait]
impl LinkSender for MeshLinkSender {
    /// Sends `message` to the peer, subject to the faults that a drill (a fault-injection exercise)
    /// has injected. Waits while the outgoing link is cut, and delays the message while the link is
    /// slow.
    async fn send(&mut self, message: Bytes) -> Result<(), TransportError> {
        let peer = self.peer;
        self.drill
            .wait_while(|effects| {
                effects.links.get(&peer).is_some_and(|fault| fault.blocks_outgoing)
            })
            .await;

        // The first time that the link is slowed down, move the inner sender into a task that
        // delays the messages.
        let delay = self.drill.delay_to(peer);
        if delay > Duration::ZERO
            && let Forwarding::Direct(_) = self.forwarding
            && let Forwarding::Direct(inner) =
                std::mem::replace(&mut self.forwarding, Forwarding::Closed)
        {
            let (queue, delayed) = mpsc::channel(IN_FLIGHT_MAX);
            // The task ends when the link breaks, or when this sender has been dropped and all
            // queued messages are sent.
            tokio::spawn(send_delayed(inner, delayed, self.drill.clone()));
            self.forwarding = Forwarding::Delayed(queue);
        }

        let closed = |peer: &str| TransportError::Closed {
            peer: peer.into(),
            cause: "the connection, which a drill was slowing down, has closed".into(),
        };

        match &mut self.forwarding {
            Forwarding::Direct(inner) => inner.send(message).await,
            // Keep using the queue after the fault has ended, so that messages stay in order.
            Forwarding::Delayed(queue) => queue
                .send((self.drill.now() + delay, message))
                .await
                .map_err(|_| closed(&self.address)),
            Forwarding::Closed => Err(closed(&self.address)),
        }
    }
}

/// Sends each message from `queue` on `inner` when it is due. Returns when the queue closes or a
/// send fails.
async fn send_delayed(
    mut inner: Box<dyn LinkSender>,
    mut queue: mpsc::Receiver<DelayedMessage>,
    drill: Drill,
) {
    while let Some((due, message)) = queue.recv().await {
        tokio::time::sleep(due.saturating_sub(drill.now())).await;
        if inner.send(message).await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests;
