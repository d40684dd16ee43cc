//! The fan-out (4505), the master's side: one PUB behind the ZMTP proxy, on a thread and a runtime
//! of its own, so that a burst to thousands of subscribers delays nothing else.
//!
//! ```text
//!   publish() ─ queue ─▶ conductor ─▶ PUB ─ unix ─▶ PUB reader ─▶ bounded queue ─▶ subscriber task ─▶ TCP   (last three per peer)
//! ```
//!
//! PUB has one subscriber, the PUB reader. Behind the ZMTP proxy every frame goes out as two: a
//! header of our own (`D` and the frame's number, or `P` for a probe), and the frame. The PUB
//! reader strips the header. The number tells it that nothing was missed; a probe tells it that its
//! subscription has come into force, because PUB itself never says so.
//!
//! **Invariants.** An admitted subscriber gets every frame from then on, in order, or is cut. The
//! conductor bounds the bytes in flight between PUB and the PUB reader, which always reads: so
//! PUB's own queue stays short, and a peer that does not drain fills only its own queue and is cut
//! at that queue's bound.

use super::inner::PrivateDirectory;
use super::limiter::ConnectionLimiter;
use super::limits::ConnectionLimits;
use super::pub_reader::{self, Subscribers};
use super::violation::{CutReason, ViolationLog, count};
use super::{proxy, subscriber_task};
use bytes::Bytes;
use parking_lot::Mutex;
use saltern_wire::io::{Address, Capability, Fanout, TransportError};
use saltern_wire::limits::FANOUT_FRAME_BYTES_MAX;
use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;
use zeromq::{PubSocket, Socket, SocketSend, ZmqMessage};

/// First byte of the header of a frame.
pub(super) const DATA: u8 = b'D';

/// First byte of a probe.
pub(super) const PROBE: u8 = b'P';

/// Most bytes of frames that wait to be published: a minute of the largest bursts. What does not
/// fit is not published, and every subscriber is cut, so that each asks its session what it missed.
const QUEUE_BYTES_MAX: usize = 128 * FANOUT_FRAME_BYTES_MAX;

/// Bytes under way between PUB and the PUB reader; a frame that is longer goes alone.
const UNDER_WAY_BYTES_MAX: usize = 4 * FANOUT_FRAME_BYTES_MAX;

/// Time between two probes while the PUB reader waits for one.
const PROBE_INTERVAL: Duration = Duration::from_millis(2);

/// How long the conductor waits for frames to be taken before it looks again.
const TAKEN_INTERVAL: Duration = Duration::from_millis(5);

/// Pause before the PUB reader reconnects.
const RECONNECT_AFTER: Duration = Duration::from_millis(100);

/// What a capability is good for.
enum Right {
    /// One subscription.
    Unused,
    /// Nothing more; the token cuts the connection that used it.
    Used(CancellationToken),
}

/// What the owner, the conductor and the subscriber tasks share.
pub(super) struct Hub {
    pub(super) limits: ConnectionLimits,
    pub(super) violation_log: ViolationLog,
    pub(super) port: u16,
    pub(super) publisher: PathBuf,
    rights: Mutex<HashMap<Capability, Right>>,
    /// Those that were welcomed, and what waits for them.
    pub(super) subscribers: Subscribers,
    /// Whether the PUB reader gets every frame that PUB is given.
    pub(super) in_force: watch::Sender<bool>,
    /// Bytes under way between PUB and the PUB reader.
    under_way_bytes: AtomicUsize,
    /// Rung when some were taken.
    taken: Notify,
    queued_bytes: AtomicUsize,
    /// Frames that were left out; each makes a hole in the numbers.
    left_out: AtomicU64,
}

impl Hub {
    /// Uses up a capability. The token is cancelled when it is revoked.
    pub(super) fn redeem(&self, capability: Capability) -> Result<CancellationToken, CutReason> {
        let mut rights = self.rights.lock();
        match rights.get_mut(&capability) {
            Some(right @ Right::Unused) => {
                let revoked = CancellationToken::new();
                *right = Right::Used(revoked.clone());
                Ok(revoked)
            }
            None if capability.is_well_formed() => Err(CutReason::Misrouted),
            Some(Right::Used(_)) | None => Err(CutReason::Capability),
        }
    }

    /// The PUB reader gets every frame from now on.
    pub(super) fn handle_in_force(&self) {
        self.in_force.send_replace(true);
    }

    /// The PUB reader is disconnected; nothing is under way.
    pub(super) fn handle_pub_lost(&self) {
        self.in_force.send_replace(false);
        self.under_way_bytes.store(0, Relaxed);
        self.taken.notify_one();
    }

    /// The PUB reader read a frame of so many bytes.
    pub(super) fn handle_taken(&self, bytes: usize) {
        let before = self.under_way_bytes.load(Relaxed);
        self.under_way_bytes.store(before.saturating_sub(bytes), Relaxed);
        self.taken.notify_one();
    }

    /// Forgets a capability whose connection has ended.
    pub(super) fn forget(&self, capability: Capability) {
        self.rights.lock().remove(&capability);
    }
}

/// The master's fan-out.
struct ZmqFanout {
    hub: Arc<Hub>,
    address: Address,
    queue: mpsc::UnboundedSender<Bytes>,
    port: std::net::TcpListener,
    stop: CancellationToken,
    thread: Option<JoinHandle<()>>,
}

impl Fanout for ZmqFanout {
    fn publish(&self, frame: Bytes) {
        let len = frame.len();
        if len > FANOUT_FRAME_BYTES_MAX || frame.is_empty() {
            count(&self.hub.violation_log.counters.unpublished);
            tracing::error!(
                bytes = len,
                "a frame was not published: allowed are 1 to {FANOUT_FRAME_BYTES_MAX} bytes"
            );
            return;
        }

        let queued = self.hub.queued_bytes.fetch_add(len, Relaxed) + len;
        if queued > QUEUE_BYTES_MAX || self.queue.send(frame).is_err() {
            self.hub.queued_bytes.fetch_sub(len, Relaxed);
            self.hub.left_out.fetch_add(1, Relaxed);
            count(&self.hub.violation_log.counters.unpublished);
            tracing::error!(bytes = len, "a frame was not published: too many are waiting");
        }
    }

    fn admit(&self, capability: Capability) {
        // Bounded by the owner: one capability a session, revoked with it.
        self.hub.rights.lock().insert(capability, Right::Unused);
    }

    fn revoke(&self, capability: Capability) {
        let right = self.hub.rights.lock().remove(&capability);
        if let Some(Right::Used(revoked)) = right {
            revoked.cancel();
        }
    }

    fn subscribers(&self) -> usize {
        self.hub.subscribers.count()
    }

    fn address(&self) -> Address {
        self.address.clone()
    }
}

impl Drop for ZmqFanout {
    /// Frees the port at once and ends the thread with everything on it.
    fn drop(&mut self) {
        proxy::close_port(&self.port);
        self.stop.cancel();

        if let Some(thread) = self.thread.take()
            && thread.thread().id() != std::thread::current().id()
            && thread.join().is_err()
        {
            tracing::error!("the fan-out's thread panicked");
        }
    }
}

/// Opens the port and starts the thread.
pub(super) async fn fanout(
    bind: &Address,
    limits: ConnectionLimits,
    violation_log: ViolationLog,
    dir: Arc<PrivateDirectory>,
) -> Result<Arc<dyn Fanout>, TransportError> {
    let refuse = |source| TransportError::Address { address: bind.clone(), source };
    let (port, address) = proxy::bind(bind).await?;
    let listener = port.try_clone().map_err(refuse)?;

    let (private, publisher) = dir.listen().map_err(refuse)?;
    let hub = Arc::new(Hub {
        limits,
        violation_log,
        port: address.port(),
        publisher,
        rights: Mutex::default(),
        subscribers: Subscribers::default(),
        in_force: watch::Sender::new(false),
        under_way_bytes: AtomicUsize::new(0),
        taken: Notify::new(),
        queued_bytes: AtomicUsize::new(0),
        left_out: AtomicU64::new(0),
    });

    let (queue, frames) = mpsc::unbounded_channel();
    let stop = CancellationToken::new();
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(refuse)?;
    let (started, starting) = oneshot::channel();
    let stage = Stage { hub: hub.clone(), listener, private, frames, stop: stop.clone() };
    let thread = std::thread::Builder::new().name("saltern-fanout".into()).spawn(move || {
        let _dir = dir;
        runtime.block_on(stage.run(started));
    });
    let thread = Some(thread.map_err(refuse)?);
    let fanout = Arc::new(ZmqFanout { hub, address, queue, port, stop, thread });
    match starting.await {
        Ok(Ok(())) => Ok(fanout),
        Ok(Err(error)) => Err(refuse(std::io::Error::other(error))),
        Err(_) => Err(refuse(std::io::Error::other("the fan-out's thread did not start"))),
    }
}

/// What lives on the fan-out's thread.
struct Stage {
    hub: Arc<Hub>,
    listener: std::net::TcpListener,
    private: std::os::unix::net::UnixListener,
    frames: mpsc::UnboundedReceiver<Bytes>,
    stop: CancellationToken,
}

impl Stage {
    /// Sets up, says so, and works until it is stopped.
    async fn run(self, started: oneshot::Sender<Result<(), String>>) {
        let Self { hub, listener, private, frames, stop } = self;
        let mut socket = PubSocket::new();
        let bound = socket.bind_listener(private).await.map_err(|error| error.to_string());
        let listener =
            bound.and_then(|_| TcpListener::from_std(listener).map_err(|error| error.to_string()));
        let listener = match listener {
            Ok(listener) => listener,
            Err(error) => {
                // The caller may have stopped waiting.
                let _ = started.send(Err(error));
                return;
            }
        };

        let _ = started.send(Ok(()));
        let limiter =
            ConnectionLimiter::new(hub.limits.clone(), hub.violation_log.clone(), hub.port);
        let entrance = hub.clone();
        let accepting =
            proxy::accept(listener, limiter, stop.clone(), move |outer, peer, place| {
                // Ends with its connection, or with the runtime.
                tokio::spawn(subscriber_task::serve(entrance.clone(), outer, peer, place));
            });

        tokio::select! {
            () = accepting => {}
            () = conduct(&hub, socket, frames) => {}
            () = keep_reading(&hub) => {}
            () = stop.cancelled() => {}
        }
    }
}

/// Runs the PUB reader, and reconnects it if its connection is lost.
async fn keep_reading(hub: &Hub) {
    loop {
        let error = pub_reader::carry(hub).await;
        tracing::error!(%error, "the fan-out lost its connection to its own socket: disconnecting all subscribers and reconnecting");
        tokio::time::sleep(RECONNECT_AFTER).await;
    }
}

/// Numbers frames and gives them to PUB, no faster than the PUB reader takes them; probes while the
/// PUB reader waits.
async fn conduct(hub: &Hub, mut socket: PubSocket, mut frames: mpsc::UnboundedReceiver<Bytes>) {
    let mut probing = tokio::time::interval(PROBE_INTERVAL);
    probing.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);

    let mut in_force = hub.in_force.subscribe();
    let mut newest = 0;
    loop {
        let is_in_force = *in_force.borrow_and_update();
        let sent = tokio::select! {
            frame = frames.recv() => {
                let Some(frame) = frame else { return };
                hub.queued_bytes.fetch_sub(frame.len(), Relaxed);
                newest += 1 + hub.left_out.swap(0, Relaxed);
                if is_in_force {
                    hub.under_way_bytes.fetch_add(frame.len(), Relaxed);
                }
                let mut numbered = ZmqMessage::from(header(DATA, newest));
                numbered.push_back(frame);
                socket.send(numbered).await
            }
            _ = probing.tick(), if !is_in_force => socket.send(header(PROBE, newest).into()).await,
            changed = in_force.changed() => match changed {
                Ok(()) => continue,
                Err(_) => return,
            },
        };

        if let Err(error) = sent {
            tracing::error!(%error, "the fan-out socket failed");
            return;
        }

        while hub.under_way_bytes.load(Relaxed) > UNDER_WAY_BYTES_MAX {
            // The bell may ring between the look and the wait, so the wait is short.
            let _ = tokio::time::timeout(TAKEN_INTERVAL, hub.taken.notified()).await;
        }
    }
}

/// The header of a frame behind the ZMTP proxy.
fn header(kind: u8, number: u64) -> Bytes {
    let mut bytes = vec![kind];
    bytes.extend_from_slice(&number.to_be_bytes());
    bytes.into()
}

/// Reads a header.
pub(super) fn read_header(bytes: &[u8]) -> Option<(u8, u64)> {
    let (kind, number) = bytes.split_first()?;
    Some((*kind, u64::from_be_bytes(number.try_into().ok()?)))
}
