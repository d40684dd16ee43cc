//! The master's side of the fan-out (port 4505), which broadcasts frames to all of its minions.
//!
//! One PUB socket sits behind the ZMTP proxy. It has its own thread and runtime, so that a burst to
//! thousands of subscribers delays nothing else.
//!
//! ```text
//!   publish() ─ queue ─▶ publish loop ─▶ PUB ─ unix ─▶ PUB reader ─┐
//!         for each subscriber:  TCP ◀─ subscriber task ◀─ bounded queue
//! ```
//!
//! The PUB socket has a single subscriber, the PUB reader. Between the two, every frame is preceded
//! by our own header, which is `D` and the frame's sequence number. The reader strips the header
//! and uses the number to detect lost frames. PUB never confirms a subscription, so probes (a
//! header with `P`) are published until the reader receives one.
//!
//! An admitted subscriber either gets every later frame in order, or is disconnected. The publish
//! loop limits the bytes in flight between PUB and the reader, and the reader never stops reading.
//! PUB's own queue therefore stays short. A peer that does not read fills only its own queue, and
//! is disconnected when that queue reaches its limit.

use super::disconnect::DisconnectReason;
use super::private_socket::PrivateDirectory;
use super::proxy::Port;
use super::pub_reader::{self, Subscribers};
use super::{proxy, subscriber_task};
use crate::admission::limiter::ConnectionLimiter;
use crate::admission::limits::ConnectionLimits;
use crate::admission::violation::{ViolationLog, increment};
use crate::quic::ServerSettings;
use bytes::Bytes;
use saltern_system::lock::Mutex;
use saltern_system::panic::{Scope, isolate};
use saltern_wire::io::{Address, Capability, Fanout, TransportError};
use saltern_wire::limits::FANOUT_FRAME_BYTES_MAX;
use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;
use zeromq::{PubSocket, Socket, SocketSend, ZmqMessage};

/// The first byte of the header that precedes a data frame on the PUB socket.
pub(super) const DATA: u8 = b'D';

/// The first byte of a probe, a message that is published repeatedly until the PUB socket's only
/// subscriber receives one. ZeroMQ has no other way to confirm a subscription.
pub(super) const PROBE: u8 = b'P';

/// The maximum number of bytes that wait to be published, enough for a minute of the largest
/// bursts.
///
/// A frame that does not fit is dropped. All subscribers are then disconnected, so that each minion
/// fetches what it missed over its session.
const QUEUE_BYTES_MAX: usize = 128 * FANOUT_FRAME_BYTES_MAX;

/// The number of bytes that were sent to the PUB socket and not yet read from it, above which
/// publishing pauses. A single larger frame is still sent.
const IN_FLIGHT_BYTES_MAX: usize = 4 * FANOUT_FRAME_BYTES_MAX;

/// The time between two probe messages, which are published until one arrives and so confirms the
/// internal subscription to the PUB socket.
const PROBE_INTERVAL: Duration = Duration::from_millis(2);

/// The longest time that paused publishing waits before it checks again whether the PUB socket's
/// reader has caught up.
const IN_FLIGHT_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The pause before the task that copies broadcasts from the PUB socket to the subscribers
/// reconnects to that socket.
const RECONNECT_AFTER: Duration = Duration::from_millis(100);

/// The state of a capability, the single-use secret with which a minion subscribes.
enum CapabilityState {
    /// A subscription token that has not been used yet.
    Unused,
    /// A subscription token that has been used. Cancelling the `CancellationToken` closes the
    /// connection that used it.
    Used(CancellationToken),
}

/// The state shared by all parts of a master's broadcast port: its handle, the tasks that write to
/// and read from the PUB socket, and each subscriber's task.
pub(super) struct FanoutHub {
    pub(super) limits: ConnectionLimits,
    pub(super) violation_log: ViolationLog,
    pub(super) port: u16,
    /// The path of the unix socket to which the PUB socket is bound.
    pub(super) pub_socket_path: PathBuf,
    capabilities: Mutex<HashMap<Capability, CapabilityState>>,
    /// The queues of the admitted subscribers.
    pub(super) subscribers: Subscribers,
    /// Whether the task that reads the PUB socket is subscribed to it, and so gets every published
    /// frame.
    pub(super) reader_subscribed: watch::Sender<bool>,
    /// The number of bytes that were sent to the PUB socket and have not been read from it yet.
    in_flight_bytes: AtomicUsize,
    /// Notified when the number of bytes in flight decreases.
    in_flight_decreased: Notify,
    /// The number of bytes that are queued for publishing and have not been sent to the PUB socket
    /// yet.
    queued_bytes: AtomicUsize,
    /// The number of broadcast frames dropped because the queue was full, since the last one was
    /// published. Each leaves a gap in the sequence numbers, which reveals the loss.
    dropped_frames: AtomicU64,
}

impl FanoutHub {
    /// Marks a subscriber's capability (its one-time token) as used. Returns a `CancellationToken`
    /// that is cancelled if the capability is revoked later.
    ///
    /// Fails with `Misrouted` if the capability is well-formed but unknown to this master, and with
    /// `BadCapability` if it is malformed or already used.
    pub(super) fn redeem(
        &self,
        capability: Capability,
    ) -> Result<CancellationToken, DisconnectReason> {
        let mut capabilities = self.capabilities.lock();
        match capabilities.get_mut(&capability) {
            Some(state @ CapabilityState::Unused) => {
                let revoked = CancellationToken::new();
                *state = CapabilityState::Used(revoked.clone());
                Ok(revoked)
            }
            None if capability.is_well_formed() => Err(DisconnectReason::Misrouted),
            Some(CapabilityState::Used(_)) | None => Err(DisconnectReason::BadCapability),
        }
    }

    /// Records that the task that reads the PUB socket is now subscribed to it, and gets every
    /// later frame.
    pub(super) fn handle_reader_subscribed(&self) {
        self.reader_subscribed.send_replace(true);
    }

    /// Records that the task that reads the PUB socket lost its connection to it. Resets the count
    /// of unread bytes, so that publishing does not wait for them.
    pub(super) fn handle_reader_disconnected(&self) {
        self.reader_subscribed.send_replace(false);
        self.in_flight_bytes.store(0, Relaxed);
        self.in_flight_decreased.notify_one();
    }

    /// Records that a frame of `bytes` bytes has been read from the PUB socket, and wakes the
    /// publishing task, which may be waiting for that.
    pub(super) fn handle_frame_read(&self, bytes: usize) {
        let before = self.in_flight_bytes.load(Relaxed);
        self.in_flight_bytes.store(before.saturating_sub(bytes), Relaxed);
        self.in_flight_decreased.notify_one();
    }

    /// Forgets a subscriber's one-time token after its connection has ended.
    pub(super) fn forget(&self, capability: Capability) {
        self.capabilities.lock().remove(&capability);
    }
}

/// The handle to a master's fan-out, which broadcasts frames to its minions over ZeroMQ.
struct ZmqFanout {
    hub: Arc<FanoutHub>,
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
            increment(&self.hub.violation_log.counters.unpublished);
            tracing::error!(
                bytes = len,
                "cannot broadcast a message to minions: its size must be 1 to \
                 {FANOUT_FRAME_BYTES_MAX} bytes; this is a bug, please report it"
            );
            return;
        }

        let queued = self.hub.queued_bytes.fetch_add(len, Relaxed) + len;
        if queued > QUEUE_BYTES_MAX || self.queue.send(frame).is_err() {
            self.hub.queued_bytes.fetch_sub(len, Relaxed);
            self.hub.dropped_frames.fetch_add(1, Relaxed);
            increment(&self.hub.violation_log.counters.unpublished);
            tracing::error!(
                bytes = len,
                "dropped a broadcast message to minions because the send queue is full; jobs are \
                 resent to minions that miss them, but check the load on this master if this \
                 repeats"
            );
        }
    }

    fn admit(&self, capability: Capability) {
        // The caller bounds this map. It admits one capability per session and revokes it when the
        // session ends.
        self.hub.capabilities.lock().insert(capability, CapabilityState::Unused);
    }

    fn revoke(&self, capability: Capability) {
        let state = self.hub.capabilities.lock().remove(&capability);
        if let Some(CapabilityState::Used(revoked)) = state {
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
    /// Closes the port immediately, then stops the fan-out's thread and all tasks on it.
    fn drop(&mut self) {
        proxy::close_port(&self.port);
        self.stop.cancel();

        if let Some(thread) = self.thread.take()
            && thread.thread().id() != std::thread::current().id()
            && thread.join().is_err()
        {
            tracing::error!(
                "the thread that broadcasts jobs to minions panicked; this is a bug, please report \
                 it"
            );
        }
    }
}

/// Starts the fan-out, which sends the master's broadcasts to all subscribed minions. Binds its
/// port and runs it on a new thread.
///
/// Fails if the port or the private PUB socket cannot be bound, or if the thread cannot start.
pub(super) async fn fanout(
    bind: &Address,
    limits: ConnectionLimits,
    violation_log: ViolationLog,
    dir: Arc<PrivateDirectory>,
    quic: Option<ServerSettings>,
) -> Result<Arc<dyn Fanout>, TransportError> {
    let address_error = |source| TransportError::Address { address: bind.clone(), source };
    let listener = Port::bind(bind, quic).await?;
    let address = listener.address.clone();
    let port = listener.tcp.try_clone().map_err(address_error)?;

    let (private_listener, pub_socket_path) = dir.listen().map_err(address_error)?;
    let hub = Arc::new(FanoutHub {
        limits,
        violation_log,
        port: address.port(),
        pub_socket_path,
        capabilities: Mutex::default(),
        subscribers: Subscribers::default(),
        reader_subscribed: watch::Sender::new(false),
        in_flight_bytes: AtomicUsize::new(0),
        in_flight_decreased: Notify::new(),
        queued_bytes: AtomicUsize::new(0),
        dropped_frames: AtomicU64::new(0),
    });

    // Run the fan-out on its own thread, which also keeps the private directory alive.
    let (queue, frames) = mpsc::unbounded_channel();
    let stop = CancellationToken::new();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(address_error)?;
    let (started_sender, started_receiver) = oneshot::channel();
    let worker =
        FanoutWorker { hub: hub.clone(), listener, private_listener, frames, stop: stop.clone() };
    let thread = std::thread::Builder::new().name("saltern-fanout".into()).spawn(move || {
        let _dir = dir;
        runtime.block_on(worker.run(started_sender));
    });
    let thread = Some(thread.map_err(address_error)?);

    // Wait for the thread to finish its setup. On failure, dropping the handle stops it.
    let fanout = Arc::new(ZmqFanout { hub, address, queue, port, stop, thread });
    match started_receiver.await {
        Ok(Ok(())) => Ok(fanout),
        Ok(Err(error)) => Err(address_error(std::io::Error::other(error))),
        Err(_) => Err(address_error(std::io::Error::other(
            "cannot start the thread that broadcasts jobs to minions",
        ))),
    }
}

/// The sockets and queues that are moved to the thread that serves a master's broadcast port.
struct FanoutWorker {
    hub: Arc<FanoutHub>,
    listener: Port,
    private_listener: std::os::unix::net::UnixListener,
    frames: mpsc::UnboundedReceiver<Bytes>,
    stop: CancellationToken,
}

impl FanoutWorker {
    /// Binds the PUB socket and reports the result on `started`. Then accepts subscribers and
    /// publishes frames until the fan-out is stopped.
    async fn run(self, started: oneshot::Sender<Result<(), String>>) {
        let Self { hub, listener, private_listener, frames, stop } = self;
        let mut socket = PubSocket::new();
        let bound = socket.bind_listener(private_listener).await.map_err(|error| error.to_string());

        let limiter =
            ConnectionLimiter::new(hub.limits.clone(), hub.violation_log.clone(), hub.port);
        let accept_hub = hub.clone();
        let serve = move |peer_socket, peer, permit| {
            // The task ends with its connection, or with the runtime.
            let serving = subscriber_task::serve(accept_hub.clone(), peer_socket, peer, permit);
            tokio::spawn(isolate(Scope::Transport, peer, serving));
        };
        let accepting = bound.and_then(|_| {
            listener.start(limiter, stop.clone(), serve).map_err(|error| error.to_string())
        });

        // The caller may have stopped waiting.
        let _ = started.send(accepting.clone());
        if accepting.is_err() {
            return;
        }

        // Broadcasts pass from `publish_loop` through the PUB socket to `run_pub_reader`, which
        // queues them for the subscribers. Stop as soon as any part ends.
        tokio::select! {
            () = publish_loop(&hub, socket, frames) => {}
            () = run_pub_reader(&hub) => {}
            () = stop.cancelled() => {}
        }
    }
}

/// Copies broadcasts from the PUB socket to the subscribers' queues forever, reconnecting to the
/// socket if the connection is lost.
async fn run_pub_reader(hub: &FanoutHub) {
    loop {
        let error = pub_reader::run(hub).await;
        tracing::error!(
            %error,
            "lost the connection to the internal socket that broadcasts jobs; disconnecting all \
             subscribed minions and reconnecting, so no action is needed unless this repeats"
        );
        tokio::time::sleep(RECONNECT_AFTER).await;
    }
}

/// Numbers the queued broadcast frames and sends them to the PUB socket, no faster than its only
/// subscriber, the PUB reader task, reads them.
///
/// Until that task is subscribed, also sends probe messages, whose arrival confirms the
/// subscription.
async fn publish_loop(
    hub: &FanoutHub,
    mut socket: PubSocket,
    mut frames: mpsc::UnboundedReceiver<Bytes>,
) {
    let mut probe_timer = tokio::time::interval(PROBE_INTERVAL);
    probe_timer.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);

    let mut reader_subscribed = hub.reader_subscribed.subscribe();
    let mut last_sequence = 0;
    loop {
        let is_subscribed = *reader_subscribed.borrow_and_update();
        let sent = tokio::select! {
            frame = frames.recv() => {
                let Some(frame) = frame else { return };
                hub.queued_bytes.fetch_sub(frame.len(), Relaxed);

                // Skip one number per dropped frame, so that the PUB reader detects the loss.
                last_sequence += 1 + hub.dropped_frames.swap(0, Relaxed);
                if is_subscribed {
                    hub.in_flight_bytes.fetch_add(frame.len(), Relaxed);
                }
                let mut numbered = ZmqMessage::from(encode_header(DATA, last_sequence));
                numbered.push_back(frame);
                socket.send(numbered).await
            }
            _ = probe_timer.tick(), if !is_subscribed => {
                socket.send(encode_header(PROBE, last_sequence).into()).await
            }
            changed = reader_subscribed.changed() => match changed {
                Ok(()) => continue,
                Err(_) => return,
            },
        };

        if let Err(error) = sent {
            tracing::error!(%error, "the internal ZeroMQ socket that broadcasts jobs to minions \
                                     failed; restart this master");
            return;
        }

        // Pause until the PUB reader has caught up.
        while hub.in_flight_bytes.load(Relaxed) > IN_FLIGHT_BYTES_MAX {
            // The notification may come between the check and the wait, so wait only briefly.
            let _ =
                tokio::time::timeout(IN_FLIGHT_POLL_INTERVAL, hub.in_flight_decreased.notified())
                    .await;
        }
    }
}

/// Encodes the header that is sent on the private PUB socket: `kind` (`DATA` or `PROBE`) followed
/// by a sequence number.
fn encode_header(kind: u8, number: u64) -> Bytes {
    let mut bytes = vec![kind];
    bytes.extend_from_slice(&number.to_be_bytes());
    bytes.into()
}

/// Parses a header from the private PUB socket into its kind (`DATA` or `PROBE`) and its sequence
/// number. Returns `None` if the length is wrong.
pub(super) fn read_header(bytes: &[u8]) -> Option<(u8, u64)> {
    let (kind, number) = bytes.split_first()?;
    Some((*kind, u64::from_be_bytes(number.try_into().ok()?)))
}
