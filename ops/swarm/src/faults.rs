//! Injects faults into a single minion of a swarm, and limits how many minions connect at once.
//!
//! A frozen minion is not polled. Its sessions stay open, but it reads and sends nothing, like a
//! stopped process. A cut closes every link of a minion at both ends, like a network fault, and the
//! minion recovers by itself.
//!
//! Real minions each have a processor for the handshake, but the minions of a worker share one or
//! two. If they all connected at once, each would be so slow that its master would time it out, and
//! they would retry forever. So only [`DIAL_SLOTS`] minions of a worker connect to one address at a
//! time. The others queue, and their waiting time does not count as a failure of the master.
//!
//! A silent master must cost a simulated minion no more time than a real one. So each address has
//! its own queue, and all who wait in it fail with the first handshake that times out.

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use saltern_wire::io::{
    Address, Capability, Fanout, Link, LinkReceiver, LinkSender, Listener, Transport,
    TransportError, TransportStatus,
};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot, watch};

/// The number of minions of one worker process that may connect to one address at the same time.
/// With three masters, this many keep the process busy even at a network latency of a third of a
/// second, and a slow processor still finishes their handshakes within about a second.
const DIAL_SLOTS: usize = 24;

/// The longest time for which a minion may hold one of the limited permits to connect to a master.
/// The limit is needed because the minion or its master may be frozen during the handshake.
const DIAL_PERMIT_TIMEOUT: Duration = Duration::from_secs(10);

/// The longest time for which a minion may queue for one of the limited permits to connect to a
/// master. It is long because thousands of other minions may be ahead.
pub const DIAL_QUEUE_TIMEOUT: Duration = Duration::from_secs(120);

/// The number of messages that a minion receives while connecting: the master's part of the
/// handshake, and the status of the minion's key.
const HANDSHAKE_MESSAGES: u8 = 2;

/// The faults that have been injected into one simulated minion.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct MinionFaults {
    /// Whether the minion is frozen, which means that it is not polled.
    pub frozen: bool,
    /// The number of times that the minion's connections have been cut.
    pub cuts: u64,
}

/// Runs a minion's future `inner` to completion, but does not poll it while the minion is frozen.
pub async fn poll_unless_frozen(
    inner: BoxFuture<'static, ()>,
    mut faults: watch::Receiver<MinionFaults>,
) {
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

/// The counters of the connection attempts of one worker's minions, and the queues that limit
/// concurrent attempts.
#[derive(Debug, Default)]
pub struct Dials {
    /// The total number of connection attempts.
    pub tried: AtomicU64,
    /// The number of attempts that failed because no master listened or its handshake did not
    /// arrive.
    pub failed: AtomicU64,
    queues: Mutex<BTreeMap<Address, Arc<Semaphore>>>,
}

impl Dials {
    /// Waits for one of the [`DIAL_SLOTS`] permits that limit how many minions connect to `address`
    /// at once. The permit expires after [`DIAL_PERMIT_TIMEOUT`].
    ///
    /// Returns `None` if another attempt to connect to `address` times out during the wait.
    async fn acquire_permit(&self, address: &Address) -> Option<DialPermit> {
        let queue = self.open_queue(address);
        let (sender, receiver) = oneshot::channel();

        // A separate task acquires and expires the permit. A minion that is frozen in the queue is
        // not polled, so it could neither take the permit nor release it.
        tokio::spawn(async move {
            let Ok(permit) = queue.clone().acquire_owned().await else { return };
            let permit = Arc::new(Mutex::new(Some(permit)));
            let weak_permit = Arc::downgrade(&permit);
            if sender.send(DialPermit { queue, _permit: permit }).is_err() {
                return;
            }

            tokio::time::sleep(DIAL_PERMIT_TIMEOUT).await;
            if let Some(permit) = weak_permit.upgrade() {
                permit.lock().take();
            }
        });
        receiver.await.ok()
    }

    /// Returns the queue for `address`, which is a new one if the last one has been closed.
    fn open_queue(&self, address: &Address) -> Arc<Semaphore> {
        let mut queues = self.queues.lock();
        queues.retain(|_, queue| !queue.is_closed());
        let new_queue = || Arc::new(Semaphore::new(DIAL_SLOTS));
        queues.entry(address.clone()).or_insert_with(new_queue).clone()
    }

    /// Counts a failed attempt to connect. If it has timed out, so do all attempts that wait in the
    /// `queue` from which it came.
    fn handle_failure(&self, queue: &Semaphore, error: &TransportError) {
        self.failed.fetch_add(1, Relaxed);
        if matches!(error, TransportError::TimedOut { .. }) {
            queue.close();
        }
    }
}

/// A minion's permit to connect. It is released when dropped, or after [`DIAL_PERMIT_TIMEOUT`].
struct DialPermit {
    queue: Arc<Semaphore>,
    _permit: Arc<Mutex<Option<OwnedSemaphorePermit>>>,
}

/// A wrapper of the real transport that lets the swarm cut a minion's links and limits concurrent
/// connection attempts.
pub struct CuttableTransport {
    inner: Arc<dyn Transport>,
    faults: watch::Receiver<MinionFaults>,
    dials: Arc<Dials>,
}

impl CuttableTransport {
    /// Wraps `inner` for one minion. `faults` announces cuts of that minion's links, and `dials` is
    /// shared by all minions of the worker.
    pub fn new(
        inner: Arc<dyn Transport>,
        faults: watch::Receiver<MinionFaults>,
        dials: Arc<Dials>,
    ) -> Self {
        Self { inner, faults, dials }
    }

    /// Returns a signal that fires the next time that an injected fault cuts this minion's
    /// connections.
    fn cut_signal(&self) -> CutSignal {
        let cuts = self.faults.borrow().cuts;
        CutSignal { faults: self.faults.clone(), cuts }
    }
}

/// The signal that closes one link when the swarm cuts the minion's connections.
#[derive(Clone)]
struct CutSignal {
    faults: watch::Receiver<MinionFaults>,
    /// The minion's count of cuts when the link was opened.
    cuts: u64,
}

impl CutSignal {
    /// Waits until an injected fault cuts the minion's connections, and returns the error with
    /// which the link then fails. Cancel safe.
    async fn wait(&mut self) -> TransportError {
        let cuts = self.cuts;
        if self.faults.wait_for(|faults| faults.cuts != cuts).await.is_err() {
            std::future::pending::<()>().await;
        }

        TransportError::Closed {
            peer: "a master".into(),
            cause: "saltern-swarm received the command `cut`".into(),
        }
    }
}

/// The receiving half of a minion's connection, which an injected fault can close.
struct CuttableReceiver {
    inner: Box<dyn LinkReceiver>,
    cut: CutSignal,
    /// The permit to connect, and the number of handshake messages left before it is released.
    /// `None` after the handshake.
    permit: Option<(DialPermit, u8)>,
    dials: Arc<Dials>,
}

impl CuttableReceiver {
    /// Receives the next message, or fails if the link is cut. Cancel safe.
    async fn next(&mut self) -> Result<Bytes, TransportError> {
        tokio::select! {
            biased;
            error = self.cut.wait() => Err(error),
            message = self.inner.recv() => message,
        }
    }

    /// Counts a handshake message, and releases the permit to connect after the last one.
    fn count_handshake_message(&mut self) {
        self.permit = self
            .permit
            .take()
            .filter(|(_, left)| *left > 1)
            .map(|(permit, left)| (permit, left - 1));
    }
}

#[async_trait::async_trait]
impl LinkReceiver for CuttableReceiver {
    async fn recv(&mut self) -> Result<Bytes, TransportError> {
        let Some(queue) = self.permit.as_ref().map(|(permit, _)| permit.queue.clone()) else {
            return self.next().await;
        };

        let message = tokio::time::timeout(DIAL_PERMIT_TIMEOUT, self.next())
            .await
            .unwrap_or_else(|_| Err(handshake_timeout()))
            .inspect_err(|error| self.dials.handle_failure(&queue, error));
        self.count_handshake_message();
        message
    }

    fn partial_bytes(&self) -> usize {
        self.inner.partial_bytes()
    }
}

/// Returns the error for a master that accepted the connection but did not send its handshake in
/// time.
fn handshake_timeout() -> TransportError {
    TransportError::TimedOut {
        peer: "a master".into(),
        after_ms: DIAL_PERMIT_TIMEOUT.as_secs() * 1_000,
    }
}

/// The sending half of a minion's connection, which an injected fault can close.
struct CuttableSender {
    inner: Box<dyn LinkSender>,
    cut: CutSignal,
}

#[async_trait::async_trait]
impl LinkSender for CuttableSender {
    async fn send(&mut self, message: Bytes) -> Result<(), TransportError> {
        tokio::select! {
            biased;
            error = self.cut.wait() => Err(error),
            sent = self.inner.send(message) => sent,
        }
    }
}

#[async_trait::async_trait]
impl Transport for CuttableTransport {
    async fn dial(&self, address: &Address) -> Result<Link, TransportError> {
        let permit = self.dials.acquire_permit(address).await;
        self.dials.tried.fetch_add(1, Relaxed);
        let Some(permit) = permit else {
            self.dials.failed.fetch_add(1, Relaxed);
            return Err(handshake_timeout());
        };

        let cut = self.cut_signal();
        let link = self.inner.dial(address).await;
        let link = link.inspect_err(|error| self.dials.handle_failure(&permit.queue, error))?;
        Ok(Link {
            sender: Box::new(CuttableSender { inner: link.sender, cut: cut.clone() }),
            receiver: Box::new(CuttableReceiver {
                inner: link.receiver,
                cut,
                permit: Some((permit, HANDSHAKE_MESSAGES)),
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
        let cut = self.cut_signal();
        let inner = self.inner.subscribe(address, capability).await?;
        Ok(Box::new(CuttableReceiver { inner, cut, permit: None, dials: Arc::clone(&self.dials) }))
    }

    async fn fanout(&self, bind: &Address) -> Result<Arc<dyn Fanout>, TransportError> {
        self.inner.fanout(bind).await
    }

    fn status(&self, address: &Address) -> TransportStatus {
        self.inner.status(address)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_pubsub::memory::MemoryNetwork;
    use saltern_system::clock::SystemClock;
    use saltern_wire::io::Clock;

    #[tokio::test(start_paused = true)]
    async fn a_frozen_minion_does_nothing_until_thawed() {
        let (fault_sender, faults) = watch::channel(MinionFaults::default());
        let steps = Arc::new(AtomicU64::new(0));
        let counted = steps.clone();
        let work = async move {
            for _ in 0..100 {
                tokio::time::sleep(Duration::from_secs(1)).await;
                counted.fetch_add(1, Relaxed);
            }
        };

        let task = tokio::spawn(poll_unless_frozen(work.boxed(), faults));
        tokio::time::sleep(Duration::from_millis(5_500)).await;
        fault_sender.send_modify(|faults| faults.frozen = true);
        tokio::time::sleep(Duration::from_secs(60)).await;
        assert_eq!(steps.load(Relaxed), 5, "it stood still for a minute");

        fault_sender.send_modify(|faults| faults.frozen = false);
        task.await.expect("it ends");
        assert_eq!(steps.load(Relaxed), 100);
    }

    /// Checks that simulated minions have at most `DIAL_SLOTS` handshakes in progress, and that a
    /// slot is freed when its handshake ends or its link is dropped.
    #[tokio::test]
    async fn concurrent_dials_are_limited_and_a_finished_handshake_frees_a_slot() {
        let network = MemoryNetwork::new();
        let address = Address::new("master", 4506);
        let (_fault_sender, faults) = watch::channel(MinionFaults::default());
        let dials = Arc::new(Dials::default());
        let transport =
            CuttableTransport::new(Arc::new(network.host("minions")), faults, dials.clone());
        let mut listener = network.host("master").listen(&address).await.expect("it listens");

        // Take every slot with a link whose handshake is not finished.
        let mut links = Vec::new();
        for _ in 0..DIAL_SLOTS {
            links.push(transport.dial(&address).await.expect("a permit is free"));
        }

        // A further dial has to queue.
        let one_more = transport.dial(&address);
        assert!(
            tokio::time::timeout(Duration::from_millis(20), one_more).await.is_err(),
            "all permits are still held"
        );
        assert_eq!(
            dials.tried.load(Relaxed),
            DIAL_SLOTS as u64,
            "a dial that gave up in the queue is not counted as an attempt"
        );

        // Finishing the first link's handshake frees a slot, and so does dropping a link.
        let mut master = listener.accept().await.expect("the first link is accepted");
        for _ in 0..HANDSHAKE_MESSAGES {
            master.sender.send(Bytes::from_static(b"word")).await.expect("the message is sent");
            links[0].receiver.recv().await.expect("the message arrives");
        }

        links.push(transport.dial(&address).await.expect("the finished handshake freed a permit"));
        drop(links.swap_remove(1));
        transport.dial(&address).await.expect("the dropped link freed a permit");
    }

    #[tokio::test(start_paused = true)]
    async fn a_minion_frozen_in_the_queue_delays_others_by_one_permit_timeout_at_most() {
        let dials = Arc::new(Dials::default());
        let address = Address::new("master", 4506);
        let permits =
            futures::future::join_all((0..DIAL_SLOTS).map(|_| dials.acquire_permit(&address)))
                .await;
        let mut frozen: Vec<_> =
            (0..DIAL_SLOTS).map(|_| Box::pin(dials.acquire_permit(&address))).collect();
        for waiting in &mut frozen {
            assert!(futures::poll!(waiting).is_pending(), "the minion is queued");
        }

        drop(permits);
        let try_acquire =
            || tokio::time::timeout(DIAL_PERMIT_TIMEOUT * 2 / 3, dials.acquire_permit(&address));
        assert!(try_acquire().await.is_err(), "the frozen minions hold all permits");
        assert!(try_acquire().await.is_ok(), "the frozen minions' permits have expired");
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_master_counts_as_a_failed_dial() {
        let network = MemoryNetwork::new();
        let address = Address::new("master", 4506);
        let (_fault_sender, faults) = watch::channel(MinionFaults::default());
        let dials = Arc::new(Dials::default());
        let transport =
            CuttableTransport::new(Arc::new(network.host("minions")), faults, dials.clone());
        let _listener = network.host("master").listen(&address).await.expect("it listens");
        let mut link = transport.dial(&address).await.expect("the master accepts the connection");
        assert_eq!(dials.failed.load(Relaxed), 0);

        link.receiver.recv().await.expect_err("the peer is silent");
        assert_eq!((dials.tried.load(Relaxed), dials.failed.load(Relaxed)), (1, 1));
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_master_delays_each_of_its_minions_once_and_no_others() {
        let network = MemoryNetwork::new();
        let [silent, healthy] = ["silent", "healthy"].map(|host| Address::new(host, 4506));
        let _silent = network.host("silent").listen(&silent).await.expect("it listens");
        let _healthy = network.host("healthy").listen(&healthy).await.expect("it listens");
        let (_fault_sender, faults) = watch::channel(MinionFaults::default());
        let transport =
            CuttableTransport::new(Arc::new(network.host("minions")), faults, Arc::default());
        let clock = SystemClock::new();

        let handshake = async |_| transport.dial(&silent).await?.receiver.recv().await;
        let crowd = futures::future::join_all((0..DIAL_SLOTS * 10).map(handshake));
        let other = async {
            tokio::time::sleep(Duration::from_secs(1)).await;
            transport.dial(&healthy).await.expect("the healthy master accepts the connection");
            clock.monotonic()
        };
        let (handshakes, other_connected_after) = tokio::join!(crowd, other);

        assert!(handshakes.iter().all(Result::is_err));
        assert!(other_connected_after < DIAL_PERMIT_TIMEOUT);
        assert!(clock.monotonic() < DIAL_PERMIT_TIMEOUT * 3);
    }
}
