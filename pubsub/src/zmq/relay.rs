//! The relay task, which forwards one session's messages in both directions between its TCP or
//! QUIC connection and the zeromq socket behind the ZMTP proxy.
//!
//! ```text
//!   LinkSender ─ window ─▶ zeromq ─▶ unix ─▶ relay ─▶ TCP
//!   LinkReceiver ◀ window ─ zeromq ◀─ unix ◀─ relay ◀─ TCP
//! ```
//!
//! All sessions share the unix stream ([`super::mux`]). Each session has a flow-control window per
//! direction, counted in bytes. The outbound window is replenished when bytes are written to TCP,
//! and the inbound window when the application receives a message.
//!
//! A window covers the whole path between the link and TCP, so zeromq's unbounded queues never hold
//! more than one window per session. When the connection ends, the relay sends the zeromq socket a
//! control message after the last data message.

use super::disconnect::DisconnectReason;
use super::frame::{FrameError, control_message, heartbeat_reply};
use super::mux::{MuxChannel, MuxSender, OutgoingFrame};
use super::socket::PeerSocket;
use super::stream::{FrameReader, StreamError, write_all};
use crate::admission::limiter::Permit;
use crate::admission::limits::ConnectionLimits;
use crate::admission::violation::{ViolationLog, increment};
use bytes::{Bytes, BytesMut};
use saltern_wire::io::{LinkReceiver, TransportError};
use saltern_wire::limits::NOISE_MESSAGE_BYTES_MAX;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::{Semaphore, mpsc};
use tokio_util::sync::CancellationToken;

/// The flow-control window: the maximum number of bytes buffered between a link and its TCP socket,
/// in one direction.
///
/// It fits four of the largest messages, and is small enough for thousands of sessions. Bytes in
/// flight on the network do not count, so it does not slow down a high-latency link.
const WINDOW_BYTES: u32 = 256 * 1024;

/// The number of the largest frames of an unauthenticated peer that may be buffered on the way to
/// the application.
const UNAUTHENTICATED_WINDOW_FRAMES: u32 = 4;

/// The number of bytes charged for each message in addition to its length, so that the number of
/// empty messages is bounded too.
const OVERHEAD_BYTES: u32 = 64;

/// The time allowed for writing the remaining messages to TCP after a link is dropped.
const LINGER: Duration = Duration::from_secs(2);

/// The number of messages that a master sends to a minion that has not authenticated yet. The only
/// such message is the master's handshake response.
const MESSAGES_BEFORE_AUTHENTICATION: u32 = 1;

/// The maximum number of heartbeat replies that wait to be written. If a peer sends more heartbeats
/// without reading, the rest get no reply.
const HEARTBEATS_WAITING_MAX: usize = 4;

/// The code of the internal control message which tells the zeromq socket that a connection has
/// opened.
pub(super) const OPENED: u8 = 1;

/// The code of the internal control message which tells the zeromq socket that a connection
/// will deliver no more messages.
pub(super) const CLOSED: u8 = 2;

/// The flow-control windows and the status of one connection. The application's sender and receiver
/// share it with the task that relays the connection's messages to and from TCP.
pub(super) struct LinkState {
    /// The peer's address, for logs and error messages.
    pub(super) peer: String,
    /// The number of bytes that may still be buffered on the way to the peer.
    outbound: Semaphore,
    /// The number of bytes that may still be buffered on the way from the peer to the application.
    inbound: Semaphore,
    /// Cancelled once the peer has authenticated, or from the start if this side dialled the peer.
    authenticated: CancellationToken,
    /// Whether the application has found that the peer's key is not accepted. That delays
    /// `authenticated`, and with it the larger buffers.
    is_stranger: AtomicBool,
    /// Cancelled when the connection has ended.
    ended: CancellationToken,
    /// The reason why the connection ended.
    cause: OnceLock<String>,
    /// Cancelled when both halves of the link have been dropped.
    dropped: CancellationToken,
    /// The number of bytes of a subscription's next frame that have arrived so far.
    partial_bytes: AtomicUsize,
}

/// Returns the number of bytes that a message of `len` bytes is charged against its connection's
/// flow-control window.
fn window_cost(len: usize) -> u32 {
    u32::try_from(len).unwrap_or(WINDOW_BYTES).saturating_add(OVERHEAD_BYTES).min(WINDOW_BYTES)
}

impl LinkState {
    pub(super) fn new(peer: String) -> Arc<Self> {
        let window = || Semaphore::new(WINDOW_BYTES as usize);
        Arc::new(Self {
            peer,
            outbound: window(),
            inbound: window(),
            authenticated: CancellationToken::new(),
            is_stranger: AtomicBool::new(false),
            ended: CancellationToken::new(),
            cause: OnceLock::new(),
            dropped: CancellationToken::new(),
            partial_bytes: AtomicUsize::new(0),
        })
    }

    /// Records how many bytes of a subscription's next frame have arrived.
    pub(super) fn set_partial_bytes(&self, bytes: usize) {
        self.partial_bytes.store(bytes, Relaxed);
    }

    /// Waits for space for a message of `len` bytes in the outbound window, and reserves it.
    ///
    /// Fails if the message exceeds the size limit or the connection has ended.
    pub(super) async fn reserve_outbound(&self, len: usize) -> Result<(), TransportError> {
        if len > NOISE_MESSAGE_BYTES_MAX {
            let cause = format!(
                "a message of {len} bytes exceeds the limit of {NOISE_MESSAGE_BYTES_MAX} bytes, \
                 so it was not sent"
            );
            return Err(TransportError::Protocol { peer: self.peer.clone(), cause });
        }

        tokio::select! {
            biased;
            () = self.ended.cancelled() => Err(self.closed_error()),
            permit = self.outbound.acquire_many(window_cost(len)) => {
                permit.map_err(|_| self.closed_error())?.forget();
                Ok(())
            }
        }
    }

    /// Frees the inbound window space of a message of `len` bytes that the application has
    /// received.
    pub(super) fn release_inbound(&self, len: usize) {
        self.inbound.add_permits(window_cost(len) as usize);
    }

    /// Waits for space for an incoming message of `len` bytes in the inbound window, and reserves
    /// it.
    pub(super) async fn reserve_inbound(&self, len: usize) -> Result<(), DisconnectReason> {
        self.inbound
            .acquire_many(window_cost(len))
            .await
            .map_err(|_| DisconnectReason::Dropped)?
            .forget();
        Ok(())
    }

    /// Waits until both halves of the link have been dropped.
    pub(super) async fn dropped(&self) {
        self.dropped.cancelled().await;
    }

    /// Marks the connection as ended. Records `reason` unless an earlier reason is already
    /// recorded.
    pub(super) fn end(&self, reason: &DisconnectReason) {
        self.cause.get_or_init(|| reason.to_string());
        self.ended.cancel();
    }

    /// Returns the error that operations on this link report after the connection has ended.
    pub(super) fn closed_error(&self) -> TransportError {
        let cause = self.cause.get().cloned().unwrap_or_else(|| "the connection was lost".into());
        TransportError::Closed { peer: self.peer.clone(), cause }
    }
}

/// A guard that the sender and the receiver of a link share. When both are dropped, it makes the
/// connection's task close the connection.
pub(super) struct LinkGuard(pub(super) Arc<LinkState>);

impl Drop for LinkGuard {
    fn drop(&mut self) {
        self.0.dropped.cancel();
    }
}

/// The guard that reports the end of a connection to its link and to the zeromq socket if the relay
/// panics.
struct EndOnPanic<'a> {
    link_state: &'a LinkState,
    to_socket: MuxSender<'a>,
}

impl Drop for EndOnPanic<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.link_state.ended.cancel();
            // Sending fails only if the socket is gone, and its links with it.
            let _ = self.to_socket.send(control_message(CLOSED));
        }
    }
}

/// The receiving half of a link or subscription. It yields the messages that the relay forwarded
/// through the zeromq socket.
///
/// The channel itself is unbounded, but the connection's inbound window limits the bytes in it.
pub(super) struct ZmqLinkReceiver {
    pub(super) link_state: Arc<LinkState>,
    pub(super) queue: mpsc::UnboundedReceiver<Bytes>,
    pub(super) _guard: Arc<LinkGuard>,
}

#[async_trait::async_trait]
impl LinkReceiver for ZmqLinkReceiver {
    async fn recv(&mut self) -> Result<Bytes, TransportError> {
        let message = self.queue.recv().await.ok_or_else(|| self.link_state.closed_error())?;
        self.link_state.release_inbound(message.len());
        Ok(message)
    }

    fn partial_bytes(&self) -> usize {
        self.link_state.partial_bytes.load(Relaxed)
    }

    fn set_stranger(&mut self, is_stranger: bool) {
        self.link_state.is_stranger.store(is_stranger, Relaxed);
    }
}

/// The two streams between which a relay forwards messages.
pub(super) struct RelayStreams {
    /// The connection to the peer.
    pub(super) peer_socket: PeerSocket,
    /// The bytes that were read from the peer beyond the ZMTP handshake.
    pub(super) read_ahead: BytesMut,
    /// The channel to the zeromq socket that all sessions share.
    pub(super) mux_channel: MuxChannel,
}

/// The state and settings of the connection that a relay serves.
pub(super) struct RelayConnection {
    pub(super) link_state: Arc<LinkState>,
    /// The permit that counts this connection against a master's connection limits. It is `None` on
    /// a minion, which dialled the peer.
    pub(super) permit: Option<Arc<Permit>>,
    /// The peer's address.
    pub(super) peer: SocketAddr,
    /// The port on the master's side of the connection.
    pub(super) port: u16,
    pub(super) limits: ConnectionLimits,
}

/// Forwards one session's messages between its connection and the zeromq socket until either
/// side closes. Then records the reason and notifies the zeromq socket.
pub(super) async fn relay(
    streams: RelayStreams,
    connection: RelayConnection,
    violation_log: ViolationLog,
) {
    let RelayStreams { peer_socket, read_ahead, mut mux_channel } = streams;
    let (to_socket, from_socket) = mux_channel.split();
    let RelayConnection { link_state: flow, permit, peer, port, limits } = connection;
    let _end_on_panic = EndOnPanic { link_state: &flow, to_socket };
    let (reply_sender, reply_receiver) = mpsc::channel(HEARTBEATS_WAITING_MAX);
    let eviction = permit.as_deref().map(Permit::eviction_token);

    // A master, which holds a `permit` from its connection limiter, accepts only small frames until
    // the peer has authenticated. A minion has no permit, and allows full-size frames from the
    // start.
    let initial_frame_limit = if permit.is_some() {
        limits.unauthenticated_frame_bytes_max
    } else {
        NOISE_MESSAGE_BYTES_MAX
    };

    // Cancelling the `authenticated` token signals that the peer counts as authenticated.
    if permit.is_none() {
        flow.authenticated.cancel();
    }

    // Run both directions until one fails, the link is dropped, or the limiter evicts the
    // connection.
    let reason = {
        let reader = FrameReader::resume(&peer_socket, read_ahead, initial_frame_limit);
        let stall_timeout = limits.stall_timeout;
        let writer = OutboundWriter {
            peer_socket: &peer_socket,
            permit,
            link_state: &flow,
            stall_timeout,
            violation_log: &violation_log,
        };

        tokio::select! {
            reason = forward_inbound(
                reader,
                to_socket,
                &flow,
                initial_frame_limit,
                limits.handshake_timeout,
                reply_sender,
            ) => reason,
            reason = forward_outbound(from_socket, writer, reply_receiver) => reason,
            reason = linger_after_drop(&flow) => reason,
            reason = wait_for_eviction(eviction.clone()) => reason,
        }
    };

    // An eviction also ends a QUIC stream, whose error may have come first.
    let is_evicted = eviction.is_some_and(|eviction| eviction.is_cancelled());
    let reason = if is_evicted { DisconnectReason::TooManyUnauthenticated } else { reason };

    // Close the connection, and report its end to the link and to the zeromq socket.
    drop(peer_socket);
    violation_log.record_disconnect(peer.ip(), port, &reason);
    tracing::debug!(peer = %flow.peer, %reason, "session connection closed");
    flow.end(&reason);
    if to_socket.send(control_message(CLOSED)).is_err() && !flow.dropped.is_cancelled() {
        increment(&violation_log.counters.failed);
    }
}

/// Forwards messages from the connection to the zeromq socket, and queues replies to
/// heartbeats. Returns the reason why the connection ended.
///
/// A minion may send a large message right after its part of the handshake, before the master's
/// reply marks it as authenticated. Such a frame is left unread for up to `authentication_timeout`.
/// If the peer is still unauthenticated then, the frame is rejected for its size.
async fn forward_inbound(
    mut reader: FrameReader<'_, PeerSocket>,
    to_socket: MuxSender<'_>,
    flow: &LinkState,
    initial_frame_limit: usize,
    authentication_timeout: Duration,
    heartbeat_replies: mpsc::Sender<Bytes>,
) -> DisconnectReason {
    // Most of the inbound window is withheld until the peer has authenticated.
    let initial_window = UNAUTHENTICATED_WINDOW_FRAMES * window_cost(initial_frame_limit);
    let mut withheld =
        flow.inbound.try_acquire_many(WINDOW_BYTES.saturating_sub(initial_window)).ok();

    let mut is_authenticated = false;
    if let Err(error) = to_socket.send(control_message(OPENED)) {
        return DisconnectReason::Failed(error);
    }

    loop {
        // Read the next frame. Raise the size limit as soon as the peer has authenticated.
        let frame = loop {
            tokio::select! {
                biased;

                // The `authenticated` token is cancelled to signal success, not failure.
                () = flow.authenticated.cancelled(), if !is_authenticated => {
                    is_authenticated = true;
                    drop(withheld.take());
                    reader.set_body_bytes_max(NOISE_MESSAGE_BYTES_MAX);
                }
                frame = reader.next() => match frame {
                    Err(StreamError::Frame(FrameError::Large { len, .. }))
                        if !is_authenticated && len <= NOISE_MESSAGE_BYTES_MAX as u64 =>
                    {
                        // The frame is still unread. Wait for the peer to authenticate, and then
                        // parse it again with the higher limit.
                        let authenticated = flow.authenticated.cancelled();
                        let wait = tokio::time::timeout(authentication_timeout, authenticated);
                        if wait.await.is_err() {
                            break frame;
                        }
                    }
                    frame => break frame,
                },
            }
        };

        let frame = match frame {
            Ok(frame) => frame,
            Err(error) => return error.into(),
        };
        if let Some(reply) = heartbeat_reply(&frame) {
            // If too many replies are queued, the peer is not reading, and this one is dropped.
            let _ = heartbeat_replies.try_send(reply);
            continue;
        }

        // Forward the message once it fits into the inbound window.
        let frame = match frame.require_single_frame_message() {
            Ok(frame) => frame,
            Err(error) => return StreamError::from(error).into(),
        };
        if let Err(reason) = flow.reserve_inbound(frame.body().len()).await {
            return reason;
        }
        if let Err(error) = to_socket.send(frame.raw) {
            return DisconnectReason::Failed(error);
        }
    }
}

/// The state needed to write a session's messages to its connection.
struct OutboundWriter<'a> {
    peer_socket: &'a PeerSocket,
    permit: Option<Arc<Permit>>,
    link_state: &'a LinkState,
    stall_timeout: Duration,
    violation_log: &'a ViolationLog,
}

/// Forwards messages from the zeromq socket to the connection, and writes heartbeat replies
/// between them. Returns the reason why the connection ended.
async fn forward_outbound(
    from_socket: &mut mpsc::UnboundedReceiver<OutgoingFrame>,
    writer: OutboundWriter<'_>,
    mut heartbeat_replies: mpsc::Receiver<Bytes>,
) -> DisconnectReason {
    let mut sent = 0;
    loop {
        let (mut raw, len) = tokio::select! {
            message = from_socket.recv() => match message {
                Some(message) => message,
                None => return DisconnectReason::Dropped,
            },
            Some(mut reply) = heartbeat_replies.recv() => {
                if let Err(reason) = writer.write(&mut reply).await {
                    return reason;
                }
                increment(&writer.violation_log.counters.heartbeats);
                continue;
            }
        };

        if let Err(reason) = writer.write(&mut raw).await {
            return reason;
        }

        // The message has left, so return its bytes to the flow-control window.
        writer.link_state.outbound.add_permits(window_cost(len) as usize);

        // A master sends a second message only after a successful handshake, so that message marks
        // the peer as authenticated. Only masters hold a `permit`. Cancelling the token signals the
        // authentication to the inbound direction. Anyone can make a key and complete a handshake,
        // so the buffers stay small until a message follows the acceptance of that key.
        if sent < MESSAGES_BEFORE_AUTHENTICATION {
            sent += 1;
        } else if let Some(permit) = &writer.permit {
            permit.mark_authenticated();
            if !writer.link_state.is_stranger.load(Relaxed) {
                permit.allow_moves();
                permit.allow_full_window();
                writer.link_state.authenticated.cancel();
            }
        }
    }
}

impl OutboundWriter<'_> {
    /// Writes all of `bytes` to the connection. Fails with `Evicted` if that takes longer than
    /// the stall timeout.
    async fn write(&self, bytes: &mut Bytes) -> Result<(), DisconnectReason> {
        match tokio::time::timeout(self.stall_timeout, write_all(self.peer_socket, bytes)).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(error)) => Err(error.into()),
            Err(_) => Err(DisconnectReason::Evicted),
        }
    }
}

/// Waits until the connection limiter evicts this connection. Never completes if `eviction` is
/// `None`.
async fn wait_for_eviction(eviction: Option<CancellationToken>) -> DisconnectReason {
    match eviction {
        Some(eviction) => eviction.cancelled().await,
        None => std::future::pending().await,
    }
    DisconnectReason::TooManyUnauthenticated
}

/// Waits until the application drops the link, and then until its pending messages are written or
/// `LINGER` has passed.
async fn linger_after_drop(flow: &LinkState) -> DisconnectReason {
    flow.dropped.cancelled().await;
    // The whole window becomes free once no message is pending.
    let _ = tokio::time::timeout(LINGER, flow.outbound.acquire_many(WINDOW_BYTES)).await;
    DisconnectReason::Dropped
}
