//! Wraps the transport to minions and the wall clock, so that drills can inject faults into them.
//!
//! While a drill cuts the minions off, the master keeps publishing. The frames are buffered, as a
//! network would buffer them. If the buffer fills up, every subscriber's capability is revoked,
//! just as a real connection that does not drain is closed.

use super::Drill;
use bytes::Bytes;
use saltern_system::lock::Mutex;
use saltern_wire::io::{
    Address, Capability, Clock, Fanout, Link, LinkReceiver, LinkSender, Listener, Transport,
    TransportError,
};
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The maximum number of published messages that are buffered while an injected fault cuts the
/// minions off. This covers several minutes of keepalives, or a burst of jobs.
const FRAMES_HELD_MAX: usize = 1024;

/// A clock whose wall time a fault-injection drill can shift. Its monotonic time is not affected.
pub struct DrillClock {
    inner: Arc<dyn Clock>,
    drill: Drill,
}

impl DrillClock {
    /// Wraps `inner` so that the clock faults of `drill` apply to it.
    pub fn new(inner: Arc<dyn Clock>, drill: Drill) -> Self {
        Self { inner, drill }
    }
}

impl Clock for DrillClock {
    fn monotonic(&self) -> Duration {
        self.inner.monotonic()
    }

    fn wall_unix_micros(&self) -> u64 {
        self.inner
            .wall_unix_micros()
            .saturating_add_signed(self.drill.0.clock_offset_us.load(Ordering::Relaxed))
    }
}

/// A transport to minions on which a fault-injection drill can block both the accepted connections
/// and the fan-out (the broadcast of jobs).
pub struct DrillTransport {
    inner: Arc<dyn Transport>,
    drill: Drill,
}

impl DrillTransport {
    /// Wraps `inner` so that `drill` can cut the minions off.
    pub fn new(inner: Arc<dyn Transport>, drill: Drill) -> Self {
        Self { inner, drill }
    }
}

#[async_trait::async_trait]
impl Transport for DrillTransport {
    async fn dial(&self, address: &Address) -> Result<Link, TransportError> {
        self.inner.dial(address).await
    }

    async fn listen(&self, bind: &Address) -> Result<Box<dyn Listener>, TransportError> {
        let inner = self.inner.listen(bind).await?;
        Ok(Box::new(DrillListener { inner, drill: self.drill.clone() }))
    }

    async fn subscribe(
        &self,
        address: &Address,
        capability: Capability,
    ) -> Result<Box<dyn LinkReceiver>, TransportError> {
        self.inner.subscribe(address, capability).await
    }

    async fn fanout(&self, bind: &Address) -> Result<Arc<dyn Fanout>, TransportError> {
        let inner = self.inner.fanout(bind).await?;
        Ok(Arc::new(DrillFanout { inner, drill: self.drill.clone(), buffer: Mutex::default() }))
    }

    fn congestion_refusal(&self) -> Option<String> {
        self.inner.congestion_refusal()
    }
}

/// A listener whose accepted minion connections a fault-injection drill can cut.
struct DrillListener {
    inner: Box<dyn Listener>,
    drill: Drill,
}

#[async_trait::async_trait]
impl Listener for DrillListener {
    async fn accept(&mut self) -> Result<Link, TransportError> {
        let Link { sender, receiver, peer } = self.inner.accept().await?;
        let receiver =
            MinionLinkReceiver { inner: receiver, held: None, drill: self.drill.clone() };
        let sender = MinionLinkSender { inner: sender, drill: self.drill.clone() };
        Ok(Link { sender: Box::new(sender), receiver: Box::new(receiver), peer })
    }

    fn address(&self) -> Address {
        self.inner.address()
    }
}

/// The receiving half of a minion connection. It holds messages back while the minions are cut off.
struct MinionLinkReceiver {
    inner: Box<dyn LinkReceiver>,
    /// A message that has arrived but is not delivered yet. It is stored here so that cancelling
    /// `recv` does not lose it.
    held: Option<Bytes>,
    drill: Drill,
}

#[async_trait::async_trait]
impl LinkReceiver for MinionLinkReceiver {
    async fn recv(&mut self) -> Result<Bytes, TransportError> {
        if self.held.is_none() {
            self.held = Some(self.inner.recv().await?);
        }

        self.drill.wait_while(|effects| effects.cuts_minions).await;
        match self.held.take() {
            Some(message) => Ok(message),
            None => self.inner.recv().await,
        }
    }

    fn set_stranger(&mut self, is_stranger: bool) {
        self.inner.set_stranger(is_stranger);
    }
}

/// The sending half of a minion connection. It blocks while the minions are cut off.
struct MinionLinkSender {
    inner: Box<dyn LinkSender>,
    drill: Drill,
}

#[async_trait::async_trait]
impl LinkSender for MinionLinkSender {
    async fn send(&mut self, message: Bytes) -> Result<(), TransportError> {
        self.drill.wait_while(|effects| effects.cuts_minions).await;
        self.inner.send(message).await
    }
}

/// The published messages that are buffered while an injected fault cuts the minions off, and the
/// capabilities (access tokens) of the subscribers that wait for them.
#[derive(Default)]
struct FanoutBuffer {
    frames: VecDeque<Bytes>,
    admitted: BTreeSet<Capability>,
}

/// A fan-out (the broadcast channel to minions) that buffers its messages while an injected fault
/// cuts the minions off.
struct DrillFanout {
    inner: Arc<dyn Fanout>,
    drill: Drill,
    buffer: Mutex<FanoutBuffer>,
}

impl Fanout for DrillFanout {
    fn publish(&self, frame: Bytes) {
        let mut buffer = self.buffer.lock();
        if self.drill.cuts_minions() {
            if buffer.frames.len() >= FRAMES_HELD_MAX {
                buffer.frames.clear();
                for capability in std::mem::take(&mut buffer.admitted) {
                    self.inner.revoke(capability);
                }
            }

            buffer.frames.push_back(frame);
            return;
        }

        for earlier in buffer.frames.drain(..) {
            self.inner.publish(earlier);
        }

        self.inner.publish(frame);
    }

    fn admit(&self, capability: Capability) {
        self.buffer.lock().admitted.insert(capability);
        self.inner.admit(capability);
    }

    fn revoke(&self, capability: Capability) {
        self.buffer.lock().admitted.remove(&capability);
        self.inner.revoke(capability);
    }

    fn subscribers(&self) -> usize {
        self.inner.subscribers()
    }

    fn address(&self) -> Address {
        self.inner.address()
    }
}
