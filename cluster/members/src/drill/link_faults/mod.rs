//! Wraps the mesh for drills: messages wait on a cut link, arrive late on a slow one, and otherwise
//! pass at once.
//!
//! Dialling needs both directions, as a TCP handshake does. A held message keeps its place: none
//! overtakes it, and none is lost as long as its connection lives.

use super::Drill;
use bytes::Bytes;
use saltern_consensus::mesh::{MeshListener, MeshTransport};
use saltern_wire::MasterId;
use saltern_wire::io::{Address, Link, LinkReceiver, LinkSender, TransportError};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

/// Messages that are on a slow link at one time: a second of a busy append stream. Further ones
/// wait at its beginning.
const IN_FLIGHT_MAX: usize = 4096;

/// A transport to other masters that drills may cut.
pub struct GuardedMesh {
    inner: Arc<dyn MeshTransport>,
    drill: Drill,
}

impl GuardedMesh {
    /// Guards `inner`.
    pub fn new(inner: Arc<dyn MeshTransport>, drill: Drill) -> Self {
        Self { inner, drill }
    }
}

#[async_trait::async_trait]
impl MeshTransport for GuardedMesh {
    async fn dial(&self, master: MasterId, address: &Address) -> Result<Link, TransportError> {
        let held = |suffering: &super::Suffering| {
            suffering
                .links
                .get(&master)
                .is_some_and(|link_faults| link_faults.holds_in || link_faults.holds_out)
        };

        // The caller has a deadline of its own.
        self.drill.pass(held).await;
        let link = self.inner.dial(master, address).await?;
        Ok(guard(link, master, &self.drill))
    }

    async fn listen(&self, bind: &Address) -> Result<Box<dyn MeshListener>, TransportError> {
        let inner = self.inner.listen(bind).await?;
        Ok(Box::new(GuardedListener { inner, drill: self.drill.clone() }))
    }
}

struct GuardedListener {
    inner: Box<dyn MeshListener>,
    drill: Drill,
}

#[async_trait::async_trait]
impl MeshListener for GuardedListener {
    async fn accept(&mut self) -> Result<(MasterId, Link), TransportError> {
        let (master, link) = self.inner.accept().await?;
        Ok((master, guard(link, master, &self.drill)))
    }
}

fn guard(link: Link, peer: MasterId, drill: &Drill) -> Link {
    let Link { sender, receiver, peer: address } = link;
    let receiver = Receiver { inner: receiver, held: None, peer, drill: drill.clone() };

    let sender = Sender {
        link_faults: Forwarding::Short(sender),
        peer,
        address: address.clone(),
        drill: drill.clone(),
    };
    Link { sender: Box::new(sender), receiver: Box::new(receiver), peer: address }
}

struct Receiver {
    inner: Box<dyn LinkReceiver>,
    /// A message that came and may not be heard yet: cancelling a `recv` loses nothing.
    held: Option<Bytes>,
    peer: MasterId,
    drill: Drill,
}

#[async_trait::async_trait]
impl LinkReceiver for Receiver {
    async fn recv(&mut self) -> Result<Bytes, TransportError> {
        if self.held.is_none() {
            self.held = Some(self.inner.recv().await?);
        }

        let peer = self.peer;
        self.drill
            .pass(|suffering| {
                suffering.links.get(&peer).is_some_and(|link_faults| link_faults.holds_in)
            })
            .await;
        match self.held.take() {
            Some(message) => Ok(message),
            None => self.inner.recv().await,
        }
    }
}

/// A message and when it is due at the other end, monotonic.
type Due = (Duration, Bytes);

/// How messages go.
enum Forwarding {
    /// At once.
    Short(Box<dyn LinkSender>),
    /// By a task that sends each when it is due. It ends with its link.
    Long(mpsc::Sender<Due>),
    /// Nowhere: the link broke.
    Over,
}

struct Sender {
    link_faults: Forwarding,
    peer: MasterId,
    address: String,
    drill: Drill,
}

#[async_trait::async_trait]
impl LinkSender for Sender {
    async fn send(&mut self, message: Bytes) -> Result<(), TransportError> {
        let peer = self.peer;
        self.drill
            .pass(|suffering| {
                suffering.links.get(&peer).is_some_and(|link_faults| link_faults.holds_out)
            })
            .await;

        let delay = self.drill.delay_to(peer);
        if delay > Duration::ZERO
            && let Forwarding::Short(_) = self.link_faults
            && let Forwarding::Short(inner) =
                std::mem::replace(&mut self.link_faults, Forwarding::Over)
        {
            let (link_faults, due) = mpsc::channel(IN_FLIGHT_MAX);
            // It ends once this sender is dropped and what is in flight has arrived, or the link
            // breaks.
            tokio::spawn(carry(inner, due, self.drill.clone()));
            self.link_faults = Forwarding::Long(link_faults);
        }

        let closed = |peer: &str| TransportError::Closed {
            peer: peer.into(),
            cause: "the link broke".into(),
        };

        match &mut self.link_faults {
            Forwarding::Short(inner) => inner.send(message).await,
            // A link that was slow once stays in order: later messages go behind the earlier ones.
            Forwarding::Long(link_faults) => link_faults
                .send((self.drill.now() + delay, message))
                .await
                .map_err(|_| closed(&self.address)),
            Forwarding::Over => Err(closed(&self.address)),
        }
    }
}

async fn carry(mut inner: Box<dyn LinkSender>, mut link_faults: mpsc::Receiver<Due>, drill: Drill) {
    while let Some((due, message)) = link_faults.recv().await {
        tokio::time::sleep(due.saturating_sub(drill.now())).await;
        if inner.send(message).await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests;
