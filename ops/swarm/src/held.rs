//! What a swarm does to one of its minions from outside: freezes it, cuts its connections, and lets
//! it wait its turn.
//!
//! A frozen minion is not polled: its sessions stay open, nothing is read, said or noticed, as with
//! a process that was stopped. A cut ends every link of a minion at both ends, as a fault of the
//! network does; the minion decides by itself what then.
//!
//! The minions of a fleet have a processor each to connect with; those of a worker share one or
//! two. All of them at once would each be so slow that their masters give them up, and would try
//! again, for ever. So [`TURNS`] of a worker's minions connect at one time, and the others wait in
//! line, which no master is blamed for.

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

/// Minions of one worker that connect at one time: enough for a latency of a third of a second, and
/// done within a second by a slow processor.
const TURNS: usize = 64;

/// How long a turn lasts at most: its minion may be stood still in the middle of it, or its master.
const TURN_MAX: Duration = Duration::from_secs(10);

/// How long a minion may wait in line: thousands of others take their time.
pub const LINE_MAX: Duration = Duration::from_secs(120);

/// Messages that belong to connecting: the master's part of the handshake, and what it thinks of
/// the key.
const FIRST_WORDS: u8 = 2;

/// What is done to one minion.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Held {
    /// It stands still.
    pub frozen: bool,
    /// How often its connections were cut.
    pub cuts: u64,
}

/// Polls `inner` while the minion does not stand still.
pub async fn polled_while_free(inner: BoxFuture<'static, ()>, mut held: watch::Receiver<Held>) {
    let mut inner = inner.fuse();
    loop {
        if held.borrow_and_update().frozen {
            if held.changed().await.is_err() {
                return;
            }
            continue;
        }

        let frozen = async {
            // A swarm that is gone freezes no minion any more.
            if held.wait_for(|held| held.frozen).await.is_err() {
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

/// Sessions that the minions of one worker dialled, and whose turn it is.
#[derive(Debug)]
pub struct Dials {
    /// All.
    pub tried: AtomicU64,
    /// Failed attempts: no master listened, or its greeting did not come.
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

    /// Waits in line.
    async fn turn(&self) -> Turn {
        let call_scheduler = self.call_scheduler.clone();
        let (give, given) = oneshot::channel();

        // A minion frozen in the queue is not polled, and neither takes its turn nor gives it back.
        tokio::spawn(async move {
            // Refused only by a semaphore that is closed, which this one never is.
            let turn = Arc::new(Mutex::new(call_scheduler.acquire_owned().await.ok()));
            let held = Arc::downgrade(&turn);
            if give.send(Turn { _permit: Some(turn) }).is_err() {
                return;
            }

            tokio::time::sleep(TURN_MAX).await;
            if let Some(turn) = held.upgrade() {
                turn.lock().take();
            }
        });
        given.await.unwrap_or_default()
    }
}

/// A minion's turn to connect, until it is dropped or [`TURN_MAX`] old.
#[derive(Default)]
struct Turn {
    _permit: Option<Arc<Mutex<Option<OwnedSemaphorePermit>>>>,
}

/// The real transport, whose links a swarm can cut.
pub struct CutTransport {
    inner: Arc<dyn Transport>,
    held: watch::Receiver<Held>,
    dials: Arc<Dials>,
}

impl CutTransport {
    /// `inner`, for the minion to which `held` is done.
    pub fn new(inner: Arc<dyn Transport>, held: watch::Receiver<Held>, dials: Arc<Dials>) -> Self {
        Self { inner, held, dials }
    }

    fn cut(&self) -> Cut {
        let cuts = self.held.borrow().cuts;
        Cut { held: self.held.clone(), cuts }
    }
}

/// When one link is to end.
#[derive(Clone)]
struct Cut {
    held: watch::Receiver<Held>,
    cuts: u64,
}

impl Cut {
    /// Waits for a cut. Cancel safe.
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

struct CutReceiver {
    inner: Box<dyn LinkReceiver>,
    cut: Cut,
    /// Its turn, and how many messages it still lasts.
    turn: Option<(Turn, u8)>,
    dials: Arc<Dials>,
}

impl CutReceiver {
    /// The next message, or the cut. Cancel safe.
    async fn next(&mut self) -> Result<Bytes, TransportError> {
        tokio::select! {
            biased;
            error = self.cut.wait() => Err(error),
            message = self.inner.recv() => message,
        }
    }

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

/// What a master is accused of that was reached and did not say its first words.
fn silent() -> TransportError {
    TransportError::TimedOut { peer: "a master".into(), after_ms: TURN_MAX.as_secs() * 1_000 }
}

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
        let turn = Some((self.dials.turn().await, FIRST_WORDS));
        self.dials.tried.fetch_add(1, Relaxed);

        let cut = self.cut();
        let link = self.inner.dial(address).await.inspect_err(|_| self.dials.fail())?;
        Ok(Link {
            sender: Box::new(CutSender { inner: link.sender, cut: cut.clone() }),
            receiver: Box::new(CutReceiver {
                inner: link.receiver,
                cut,
                turn,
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
        // Takes no turn: this completes an attach that had one, and queueing again would keep its
        // master waiting.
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
        let (hold, held) = watch::channel(Held::default());
        let steps = Arc::new(AtomicU64::new(0));
        let counted = steps.clone();
        let work = async move {
            for _ in 0..100 {
                tokio::time::sleep(Duration::from_secs(1)).await;
                counted.fetch_add(1, Relaxed);
            }
        };

        let task = tokio::spawn(polled_while_free(work.boxed(), held));
        tokio::time::sleep(Duration::from_millis(5_500)).await;
        hold.send_modify(|held| held.frozen = true);
        tokio::time::sleep(Duration::from_secs(60)).await;
        assert_eq!(steps.load(Relaxed), 5, "it stood still for a minute");

        hold.send_modify(|held| held.frozen = false);
        task.await.expect("it ends");
        assert_eq!(steps.load(Relaxed), 100);
    }

    #[tokio::test]
    async fn so_many_connect_at_one_time_and_a_connected_minion_makes_room() {
        let network = MemoryNetwork::new();
        let address = Address::new("master", 4506);
        let (_hold, held) = watch::channel(Held::default());
        let dials = Arc::new(Dials::default());
        let transport = CutTransport::new(Arc::new(network.host("minions")), held, dials.clone());
        let mut listener = network.host("master").listen(&address).await.expect("it listens");
        let mut links = Vec::new();
        for _ in 0..TURNS {
            links.push(transport.dial(&address).await.expect("its turn"));
        }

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
        let call_scheduler = futures::future::join_all((0..TURNS).map(|_| dials.turn())).await;
        let mut frozen: Vec<_> = (0..TURNS).map(|_| Box::pin(dials.turn())).collect();
        for waiting in &mut frozen {
            assert!(futures::poll!(waiting).is_pending(), "it is in line");
        }

        drop(call_scheduler);
        let turn = || tokio::time::timeout(TURN_MAX * 2 / 3, dials.turn());
        assert!(turn().await.is_err(), "they took their turns, and do nothing with them");
        assert!(turn().await.is_ok(), "their turns are over");
    }

    #[tokio::test(start_paused = true)]
    async fn a_master_that_is_reached_and_says_nothing_counts_as_a_dial_that_failed() {
        let network = MemoryNetwork::new();
        let address = Address::new("master", 4506);
        let (_hold, held) = watch::channel(Held::default());
        let dials = Arc::new(Dials::default());
        let transport = CutTransport::new(Arc::new(network.host("minions")), held, dials.clone());
        let _listener = network.host("master").listen(&address).await.expect("it listens");
        let mut link = transport.dial(&address).await.expect("it is there");
        assert_eq!(dials.failed.load(Relaxed), 0);

        link.receiver.recv().await.expect_err("the peer is silent");
        assert_eq!((dials.tried.load(Relaxed), dials.failed.load(Relaxed)), (1, 1));
    }
}
