//! What the connections of both ports for stock minions have in common: the handshake, the queue of
//! outgoing messages, the pings, and the reasons to close.
//!
//! A ping carries a time to live. libzmq closes the connection if nothing arrives in that time,
//! which is the only way for a stock minion to notice a frozen master. Every other frame stops
//! libzmq's timer until the next ping, so a ping follows each publication.

use super::IsCut;
use crate::admission::limiter::{ConnectionLimiter, Permit};
use crate::zmq::disconnect::DisconnectReason;
use crate::zmq::frame::{Frame, READY_BYTES_MAX, check_socket_type, heartbeat_reply};
use crate::zmq::proxy::set_socket_options;
use crate::zmq::stream::{FrameReader, StreamError, exchange_greetings, write_some};
use bytes::Bytes;
use saltern_system::clock::SystemClock;
use saltern_system::lock::Mutex;
use saltern_wire::io::Clock;
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio_util::sync::{CancellationToken, DropGuard};

/// The ZMTP command `PING` with a time to live of 30 tenths of a second (RFC 37).
pub(super) const PING: Bytes = Bytes::from_static(b"\x04\x07\x04PING\x00\x1e");

/// The interval between pings, which is a third of their time to live.
const PING_INTERVAL: Duration = Duration::from_secs(1);

/// The number of connections that are pinged at the same moment. One wake-up of the thread serves
/// all of them, and a large fleet still causes no long burst.
const PING_GROUP_MAX: usize = 64;

/// The number of pings after which a silent peer is disconnected. libzmq answers on a thread of its
/// own, however busy the minion is. Counting pings instead of time keeps a master that was frozen
/// from blaming its minions.
const UNANSWERED_PINGS_MAX: u32 = 30;

/// The maximum number of messages that wait to be written to one connection. It is far more jobs
/// than a stock minion can run at once.
const QUEUE_MAX: usize = 1024;

/// The time within which a peer must read one message. A stock minion gives up on a reply after 60
/// seconds by default.
const WRITE_TIMEOUT: Duration = Duration::from_secs(120);

/// The interval at which a connection that a drill has cut checks whether the cut is over.
const CUT_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The result of a loop that runs for as long as its connection.
pub(super) type Ended = Result<!, DisconnectReason>;

/// One TCP connection from a stock minion. It belongs to the task that serves it.
pub(super) struct Connection {
    pub(super) stream: TcpStream,
    pub(super) peer: SocketAddr,
    pub(super) permit: Arc<Permit>,
    pub(super) limiter: Arc<ConnectionLimiter>,
    pub(super) is_cut: IsCut,
    /// The token that is cancelled to close the connection, and once it has closed.
    pub(super) closed: CancellationToken,
    /// The number of pings that were due since the peer last sent anything.
    pub(super) unanswered_pings: AtomicU32,
    pub(super) ping_groups: Arc<PingGroups>,
}

/// The groups of connections that are pinged together. The members of a group share a clock, and
/// only the clock of the newest group is kept here.
#[derive(Default)]
pub(super) struct PingGroups(Mutex<Arc<SystemClock>>);

impl PingGroups {
    /// Returns the clock of a group that has room. Dropping it leaves the group.
    fn join(&self) -> Arc<SystemClock> {
        let mut newest = self.0.lock();
        if Arc::strong_count(&newest) > PING_GROUP_MAX {
            *newest = Arc::default();
        }
        Arc::clone(&newest)
    }
}

/// The application's hold on a [`Connection`]. Dropping it closes the connection.
pub(super) struct Handle {
    pub(super) peer: SocketAddr,
    pub(super) permit: Arc<Permit>,
    pub(super) queue: Queue,
    pub(super) closed: CancellationToken,
    _closing: DropGuard,
}

/// The sending end of a connection's queue of outgoing messages.
pub(super) type Queue = mpsc::Sender<Outgoing>;

/// Whole frames that are written together.
pub(super) struct Outgoing {
    pub(super) pieces: VecDeque<Bytes>,
    /// The sender's permission to queue these frames, which it gets back once they are written.
    pub(super) _permit: Option<OwnedSemaphorePermit>,
}

impl Connection {
    /// Introduces this side as the ZeroMQ socket `our_type` to a peer that must be a `their_type`.
    /// Then runs `read`, while it writes and pings, until the connection ends.
    pub(super) async fn run<'a, F: Future<Output = Ended>>(
        &'a self,
        our_type: &'static str,
        their_type: &'static str,
        read: impl FnOnce(FrameReader<'a, TcpStream>, Queue) -> F,
    ) {
        let serve = async {
            let reader = self.greet(our_type, their_type).await?;
            let (queue, outgoing) = mpsc::channel(QUEUE_MAX);
            tokio::select! {
                ended = self.write(outgoing) => ended,
                ended = read(reader, queue.clone()) => ended,
                ended = self.ping(&queue) => ended,
            }
        };

        let evicted = self.permit.eviction_token();
        let reason = tokio::select! {
            // A message that was queued just before the close still gets one attempt.
            biased;
            Err(reason) = serve => reason,
            () = self.closed.cancelled() => DisconnectReason::Dropped,
            () = evicted.cancelled() => DisconnectReason::TooManyUnauthenticated,
        };

        let port = self.limiter.port;
        self.limiter.violation_log.record_disconnect(self.peer.ip(), port, &reason);
        tracing::trace!(peer = %self.peer, port, %reason, "connection of a stock minion closed");
        self.closed.cancel();
    }

    /// Returns the application's hold on this connection.
    pub(super) fn handle(&self, queue: Queue) -> Handle {
        Handle {
            peer: self.peer,
            permit: Arc::clone(&self.permit),
            queue,
            closed: self.closed.clone(),
            _closing: self.closed.clone().drop_guard(),
        }
    }

    /// Returns the next frame that is neither a ping nor a pong, and answers the pings before it.
    /// libzmq may send those even between the frames of one message.
    ///
    /// Fails if the stream ends, or if a frame is invalid or too large.
    pub(super) async fn next_frame(
        &self,
        reader: &mut FrameReader<'_, TcpStream>,
        queue: &Queue,
    ) -> Result<Frame, StreamError> {
        loop {
            // A peer cannot answer pings in the middle of a frame, so every byte counts as a pong.
            let frame =
                reader.next_with_progress(|_| self.unanswered_pings.store(0, Relaxed)).await?;

            if let Some(pong) = heartbeat_reply(&frame) {
                queue_command(queue, pong);
            } else if !(frame.is_command && frame.body().starts_with(b"\x04PONG")) {
                self.wait_while_cut().await;
                return Ok(frame);
            }
        }
    }

    /// Performs ZeroMQ's handshake, and returns the reader for the frames after it.
    async fn greet(
        &self,
        our_type: &'static str,
        their_type: &'static str,
    ) -> Result<FrameReader<'_, TcpStream>, DisconnectReason> {
        let limits = &self.limiter.limits;
        set_socket_options(&self.stream, &limits.congestion).map_err(StreamError::from)?;
        self.wait_while_cut().await;

        let mut reader = FrameReader::new(&self.stream, READY_BYTES_MAX);
        let timeout = limits.handshake_timeout;
        let ready = tokio::time::timeout(timeout, exchange_greetings(&mut reader, our_type, &[]))
            .await
            .map_err(|_| DisconnectReason::TimedOut(timeout.as_millis()))??;
        check_socket_type(&ready, their_type).map_err(StreamError::from)?;
        Ok(reader)
    }

    /// Writes the queued messages in order.
    async fn write(&self, mut outgoing: mpsc::Receiver<Outgoing>) -> Ended {
        loop {
            let mut message = outgoing.recv().await.ok_or(DisconnectReason::Dropped)?;
            self.wait_while_cut().await;

            let write = async {
                while !message.pieces.is_empty() {
                    write_some(&self.stream, &mut message.pieces).await?;
                }
                Ok::<(), StreamError>(())
            };
            let written = tokio::time::timeout(WRITE_TIMEOUT, write).await;
            written.map_err(|_| DisconnectReason::Evicted)??;
        }
    }

    /// Pings the peer until it has been silent for too long. Most request connections end before
    /// their first ping.
    async fn ping(&self, queue: &Queue) -> Ended {
        tokio::time::sleep(PING_INTERVAL).await;
        let clock = self.ping_groups.join();
        loop {
            // A peer cannot answer while an earlier ping still waits behind a long message.
            let is_idle = queue.capacity() == QUEUE_MAX;
            if is_idle && self.unanswered_pings.fetch_add(1, Relaxed) >= UNANSWERED_PINGS_MAX {
                return Err(DisconnectReason::Silent);
            }
            queue_command(queue, PING);

            let elapsed = clock.monotonic().as_nanos() % PING_INTERVAL.as_nanos();
            tokio::time::sleep(PING_INTERVAL - Duration::from_nanos_u128(elapsed)).await;
        }
    }

    async fn wait_while_cut(&self) {
        while (self.is_cut)() {
            tokio::time::sleep(CUT_POLL_INTERVAL).await;
        }
    }
}

/// Queues a ping or a pong, unless a message is already waiting. That message shows the peer just
/// as well that this side is alive, and a flood of pings thus takes no memory.
fn queue_command(queue: &Queue, command: Bytes) {
    if queue.capacity() == QUEUE_MAX {
        // This fails only if the connection has ended.
        let _ = queue.try_send(Outgoing { pieces: [command].into(), _permit: None });
    }
}
