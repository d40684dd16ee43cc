//! Injects faults into a single minion of a swarm, and limits how many minions connect at once.
//!
//! A frozen minion is not polled. Its sessions stay open, but it reads and sends nothing, like a
//! stopped process. A cut closes every link of a minion at both ends, like a network fault, and the
//! minion recovers by itself.
//!
//! Real minions each have a processor for the handshake, but the minions of a worker share one or
//! two. If they all connected at once, each would be so slow that its master would time it out, and
//! they would retry forever. So only [`DIAL_SLOTS`] minions of a worker connect at a time. The
//! others queue, and their waiting time does not count as a failure of the master.

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use saltern_wire::io::{
    Address, Capability, Fanout, Link, LinkReceiver, LinkSender, Listener, Transport,
    TransportError,
};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot, watch};

/// The number of minions of one worker that may connect at the same time. This is enough for a
/// latency of a third of a second, and a slow processor finishes that many handshakes within a
/// second.
const TURNS: usize = 64;

/// The longest time for which a minion may hold a permit to connect. The limit is needed because
/// the minion or its master may be frozen during the handshake.
const TURN_MAX: Duration = Duration::from_secs(10);

/// The longest time for which a minion may queue for a permit to connect. It is long because
/// thousands of other minions may be ahead.
pub const LINE_MAX: Duration = Duration::from_secs(120);

/// The number of messages that a minion receives while connecting: the master's part of the
/// handshake, and the status of the minion's key.
const FIRST_WORDS: u8 = 2;

/// The faults that the swarm has injected into one minion.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Held {
    /// Whether the minion is frozen, which means that it is not polled.
    pub frozen: bool,
    /// The number of times that the minion's connections have been cut.
    pub cuts: u64,
}

/// Runs a minion's future `inner` to completion, but does not poll it while the minion is frozen.
pub async fn polled_while_free(inner: BoxFuture<'static, ()>, mut faults: watch::Receiver<Held>) {
    let mut inner = inner.fuse();
    loop {
        if faults.borrow_and_update().frozen {
            if faults.changed().await.is_err() {
                return;
            }
            continue;
        }

        let frozen = async {
            // If the sender is gone, the minion can never be frozen again.
            if faults.wait_for(|faults| faults.frozen).await.is_err() {
                std::future::pending().await
            }
        };

        tokio::select! {
            biased;
            () = frozen => {}
            () = &mut inner => return,
        }
    }
}

/// The counters of the connection attempts of one worker's minions, and the semaphore that limits
/// concurrent attempts.
#[derive(Debug)]
pub struct Dials {
    /// The total number of connection attempts.
    pub tried: AtomicU64,
    /// The number of attempts that failed because no master listened or its handshake did not
    /// arrive.
    pub failed: AtomicU64,
    call_scheduler: Arc<Semaphore>,
}

impl Default for Dials {
    fn default() -> Self {
        Self {
            tried: AtomicU64::new(0),
            failed: AtomicU64::new(0),
            call_scheduler: Arc::new(Semaphore::new(TURNS)),
        }
    }
}

impl Dials {
    fn fail(&self) {
        self.failed.fetch_add(1, Relaxed);
    }

    /// Waits for a permit to connect. The permit expires after [`DIAL_PERMIT_TIMEOUT`].
    async fn turn(&self) -> Turn {
        let slots = self.call_scheduler.clone();
        let (sender, receiver) = oneshot::channel();

        // A separate task acquires and expires the permit. A minion that is frozen in the queue is
        // not polled, so it could neither take the permit nor release it.
        tokio::spawn(async move {
            // Acquiring fails only if the semaphore is closed, and this one never is.
            let permit = Arc::new(Mutex::new(slots.acquire_owned().await.ok()));
            let weak_permit = Arc::downgrade(&permit);
            if sender.send(Turn { _permit: Some(permit) }).is_err() {
                return;
            }

            tokio::time::sleep(TURN_MAX).await;
            if let Some(permit) = weak_permit.upgrade() {
                permit.lock().take();
            }
        });
        receiver.await.unwrap_or_default()
    }
}

/// A minion's permit to connect. It is released when dropped, or after [`DIAL_PERMIT_TIMEOUT`].
#[derive(Default)]
struct Turn {
    _permit: Option<Arc<Mutex<Option<OwnedSemaphorePermit>>>>,
}

/// A wrapper of the real transport that lets the swarm cut a minion's links and limits concurrent
/// connection attempts.
pub struct CutTransport {
    inner: Arc<dyn Transport>,
    held: watch::Receiver<Held>,
    dials: Arc<Dials>,
}

impl CutTransport {
    /// Wraps `inner` for one minion. `faults` announces cuts of that minion's links, and `dials` is
    /// shared by all minions of the worker.
    pub fn new(
        inner: Arc<dyn Transport>,
        faults: watch::Receiver<Held>,
        dials: Arc<Dials>,
    ) -> Self {
        Self { inner, held: faults, dials }
    }

    /// Returns a signal that fires at the next cut.
    fn cut(&self) -> Cut {
        let cuts = self.held.borrow().cuts;
        Cut { held: self.held.clone(), cuts }
    }
}

/// The signal that closes one link when the swarm cuts the minion's connections.
#[derive(Clone)]
struct Cut {
    held: watch::Receiver<Held>,
    /// The minion's count of cuts when the link was opened.
    cuts: u64,
}

impl Cut {
    /// Waits for the next cut and returns the error with which the link fails. Cancel safe.
    async fn wait(&mut self) -> TransportError {
        let cuts = self.cuts;
        if self.held.wait_for(|held| held.cuts != cuts).await.is_err() {
            std::future::pending::<()>().await;
        }

        TransportError::Closed {
            peer: "a master".into(),
            cause: "the swarm was told to cut it".into(),
        }
    }
}

/// The receiving half of a link that can be cut.
struct CutReceiver {
    inner: Box<dyn LinkReceiver>,
    cut: Cut,
    /// The permit to connect, and the number of handshake messages left before it is released.
    /// `None` after the handshake.
    turn: Option<(Turn, u8)>,
    dials: Arc<Dials>,
}

impl CutReceiver {
    /// Receives the next message, or fails if the link is cut. Cancel safe.
    async fn next(&mut self) -> Result<Bytes, TransportError> {
        tokio::select! {
            biased;
            error = self.cut.wait() => Err(error),
            message = self.inner.recv() => message,
        }
    }

    /// Counts a handshake message, and releases the permit to connect after the last one.
    fn note_message(&mut self) {
        self.turn =
            self.turn.take().filter(|(_, left)| *left > 1).map(|(turn, left)| (turn, left - 1));
    }
}

#[async_trait::async_trait]
impl LinkReceiver for CutReceiver {
    async fn recv(&mut self) -> Result<Bytes, TransportError> {
        let message = if self.turn.is_some() {
            let message =
                tokio::time::timeout(TURN_MAX, self.next()).await.unwrap_or_else(|_| Err(silent()));
            message.inspect_err(|_| self.dials.fail())
        } else {
            self.next().await
        };

        self.note_message();
        message
    }

    fn partial_bytes(&self) -> usize {
        self.inner.partial_bytes()
    }
}

/// Returns the error for a master that accepted the connection but did not send its handshake in
/// time.
fn silent() -> TransportError {
    TransportError::TimedOut { peer: "a master".into(), after_ms: TURN_MAX.as_secs() * 1_000 }
}

/// The sending half of a link that can be cut.
struct CutSender {
    inner: Box<dyn LinkSender>,
    cut: Cut,
}

#[async_trait::async_trait]
impl LinkSender for CutSender {
    async fn send(&mut self, message: Bytes) -> Result<(), TransportError> {
        tokio::select! {
            biased;
            error = self.cut.wait() => Err(error),
            sent = self.inner.send(message) => sent,
        }
    }
}

#[async_trait::async_trait]
impl Transport for CutTransport {
    async fn dial(&self, address: &Address) -> Result<Link, TransportError> {
        let permit = Some((self.dials.turn().await, FIRST_WORDS));
        self.dials.tried.fetch_add(1, Relaxed);

        let cut = self.cut();
        let link = self.inner.dial(address).await.inspect_err(|_| self.dials.fail())?;
        Ok(Link {
            sender: Box::new(CutSender { inner: link.sender, cut: cut.clone() }),
            receiver: Box::new(CutReceiver {
                inner: link.receiver,
                cut,
                turn: permit,
                dials: Arc::clone(&self.dials),
            }),
            peer: link.peer,
        })
    }

    async fn listen(&self, bind: &Address) -> Result<Box<dyn Listener>, TransportError> {
        self.inner.listen(bind).await
    }

    async fn subscribe(
        &self,
        address: &Address,
        capability: Capability,
    ) -> Result<Box<dyn LinkReceiver>, TransportError> {
        // Subscribing needs no permit. It completes a connection that already had one, and queueing
        // again would keep the master waiting.
        let cut = self.cut();
        let inner = self.inner.subscribe(address, capability).await?;
        Ok(Box::new(CutReceiver { inner, cut, turn: None, dials: Arc::clone(&self.dials) }))
    }

    async fn fanout(&self, bind: &Address) -> Result<Arc<dyn Fanout>, TransportError> {
        self.inner.fanout(bind).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_pubsub::memory::MemoryNetwork;

    #[tokio::test(start_paused = true)]
    async fn who_stands_still_does_nothing_until_thawed() {
        let (fault_sender, faults) = watch::channel(Held::default());
        let steps = Arc::new(AtomicU64::new(0));
        let counted = steps.clone();
        let work = async move {
            for _ in 0..100 {
                tokio::time::sleep(Duration::from_secs(1)).await;
                counted.fetch_add(1, Relaxed);
            }
        };

        let task = tokio::spawn(polled_while_free(work.boxed(), faults));
        tokio::time::sleep(Duration::from_millis(5_500)).await;
        fault_sender.send_modify(|faults| faults.frozen = true);
        tokio::time::sleep(Duration::from_secs(60)).await;
        assert_eq!(steps.load(Relaxed), 5, "it stood still for a minute");

        fault_sender.send_modify(|faults| faults.frozen = false);
        task.await.expect("it ends");
        assert_eq!(steps.load(Relaxed), 100);
    }

    #[tokio::test]
    async fn so_many_connect_at_one_time_and_a_connected_minion_makes_room() {
        let network = MemoryNetwork::new();
        let address = Address::new("master", 4506);
        let (_fault_sender, faults) = watch::channel(Held::default());
        let dials = Arc::new(Dials::default());
        let transport = CutTransport::new(Arc::new(network.host("minions")), faults, dials.clone());
        let mut listener = network.host("master").listen(&address).await.expect("it listens");

        // Take every slot with a link whose handshake is not finished.
        let mut links = Vec::new();
        for _ in 0..TURNS {
            links.push(transport.dial(&address).await.expect("its turn"));
        }

        // A further dial has to queue.
        let one_more = transport.dial(&address);
        assert!(
            tokio::time::timeout(Duration::from_millis(20), one_more).await.is_err(),
            "no turn is over"
        );
        assert_eq!(
            dials.tried.load(Relaxed),
            TURNS as u64,
            "a minion that gave up in line has tried nothing"
        );

        // Finishing the first link's handshake frees a slot, and so does dropping a link.
        let mut master = listener.accept().await.expect("the first");
        for _ in 0..FIRST_WORDS {
            master.sender.send(Bytes::from_static(b"word")).await.expect("it leaves");
            links[0].receiver.recv().await.expect("it comes");
        }

        links.push(transport.dial(&address).await.expect("the first one stands"));
        drop(links.swap_remove(1));
        transport.dial(&address).await.expect("the second one is gone");
    }

    #[tokio::test(start_paused = true)]
    async fn a_minion_frozen_in_the_queue_delays_others_by_one_turn_at_most() {
        let dials = Arc::new(Dials::default());
        let permits = futures::future::join_all((0..TURNS).map(|_| dials.turn())).await;
        let mut frozen: Vec<_> = (0..TURNS).map(|_| Box::pin(dials.turn())).collect();
        for waiting in &mut frozen {
            assert!(futures::poll!(waiting).is_pending(), "it is in line");
        }

        drop(permits);
        let try_acquire = || tokio::time::timeout(TURN_MAX * 2 / 3, dials.turn());
        assert!(try_acquire().await.is_err(), "they took their turns, and do nothing with them");
        assert!(try_acquire().await.is_ok(), "their turns are over");
    }

    #[tokio::test(start_paused = true)]
    async fn a_master_that_is_reached_and_says_nothing_counts_as_a_dial_that_failed() {
        let network = MemoryNetwork::new();
        let address = Address::new("master", 4506);
        let (_fault_sender, faults) = watch::channel(Held::default());
        let dials = Arc::new(Dials::default());
        let transport = CutTransport::new(Arc::new(network.host("minions")), faults, dials.clone());
        let _listener = network.host("master").listen(&address).await.expect("it listens");
        let mut link = transport.dial(&address).await.expect("it is there");
        assert_eq!(dials.failed.load(Relaxed), 0);

        link.receiver.recv().await.expect_err("the peer is silent");
        assert_eq!((dials.tried.load(Relaxed), dials.failed.load(Relaxed)), (1, 1));
    }
}
