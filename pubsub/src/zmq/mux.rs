//! The multiplexer ("mux") between the ZMTP proxy and a zeromq socket. It carries all connections
//! over one unix stream.
//!
//! ```text
//!   relay ─▶ ┐                                ┌─▶ link
//!   relay ─▶ ├─── id · message ───▶ unix ─────┤ ROUTER, DEALER or SUB
//!   relay ◀─ ┴─── id · message ◀─── unix ─────┴─◀ link
//! ```
//!
//! A separate stream for each connection would cost two file descriptors and a socket peer, and
//! messages could not be batched. Instead, every message in either direction is preceded by a frame
//! with its connection's id. The zeromq socket sees a single peer, and only the proxy tracks
//! connections.
//!
//! The messages of one connection keep their order. Each session's flow-control window
//! ([`super::relay`]) bounds the data that is queued here for it. Both ends of the stream are
//! always read into these queues, so a slow session does not delay the others. If the mux fails,
//! every session on it ends.

use super::frame::{FrameError, connection_id_frame};
use super::stream::{FrameReader, StreamError, write_some};
use bytes::{Bytes, BytesMut};
use saltern_system::lock::Mutex;
use saltern_wire::limits::NOISE_MESSAGE_BYTES_MAX;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use tokio::net::UnixStream;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

/// The id of one of the connections that share a stream to a zeromq socket. Ids are never reused.
pub(super) type MuxConnectionId = u64;

/// The maximum number of queued messages that are written to the stream as one batch.
const BATCH_MESSAGES_MAX: usize = 64;

/// The size in bytes below which a message is copied out of the read buffer. Otherwise a small
/// message would keep the entire buffer allocated.
const COPY_THRESHOLD_BYTES: usize = 2048;

/// A message on its way to a TCP connection: the encoded frame, and the length of its body in
/// bytes.
pub(super) type OutgoingFrame = (Bytes, usize);

/// A handle to the multiplexer: the one unix stream that carries the messages of all TCP
/// connections to and from a zeromq socket. It is cheap to clone.
#[derive(Clone)]
pub(super) struct Mux(Arc<MuxState>);

/// The state that a multiplexer's handles share with its background task.
struct MuxState {
    /// The messages from all connections that wait to be written to the zeromq socket.
    queue: mpsc::UnboundedSender<(MuxConnectionId, Bytes)>,
    /// The queues for messages from the zeromq socket, by connection.
    channels: Mutex<BTreeMap<MuxConnectionId, mpsc::UnboundedSender<OutgoingFrame>>>,
    closed: CancellationToken,
}

/// A guard that marks the multiplexer as closed when its task ends, even if the task is dropped
/// with its runtime.
struct CloseMuxOnDrop(Arc<MuxState>);

impl Drop for CloseMuxOnDrop {
    fn drop(&mut self) {
        self.0.closed.cancel();
        self.0.channels.lock().clear();
    }
}

impl Mux {
    /// Spawns a task that multiplexes messages over `stream` until the zeromq socket at its other
    /// end closes. `read_ahead` holds the bytes that were already read from `stream`.
    pub(super) fn new(stream: UnixStream, read_ahead: BytesMut) -> Self {
        let (queue, queued) = mpsc::unbounded_channel();
        let mux_state = Arc::new(MuxState {
            queue,
            channels: Mutex::default(),
            closed: CancellationToken::new(),
        });
        let close_guard = CloseMuxOnDrop(mux_state.clone());
        tokio::spawn(async move {
            let reason = tokio::select! {
                reason = write_to_socket(&stream, queued) => reason,
                reason = read_from_socket(
                    FrameReader::resume(&stream, read_ahead, NOISE_MESSAGE_BYTES_MAX).with_large_reads(),
                    &close_guard.0,
                ) => reason,
            };
            tracing::debug!(%reason, "connection to an internal ZeroMQ socket closed");
        });
        Self(mux_state)
    }

    /// Returns a token that is cancelled when the multiplexer has closed.
    pub(super) fn closed_token(&self) -> &CancellationToken {
        &self.0.closed
    }

    /// Opens a two-way channel to the zeromq socket for one connection. Dropping the channel
    /// unregisters the connection.
    pub(super) fn channel(&self, connection_id: MuxConnectionId) -> MuxChannel {
        let (sender, messages) = mpsc::unbounded_channel();
        let mut channels = self.0.channels.lock();

        // If the mux has already closed, the sender is dropped, which closes the new channel.
        if !self.0.closed.is_cancelled() {
            channels.insert(connection_id, sender);
        }

        drop(channels);
        MuxChannel { mux: self.clone(), connection_id, messages }
    }

    /// Returns a send-only handle for a connection that expects no messages from the zeromq socket.
    pub(super) fn sender(&self, connection_id: MuxConnectionId) -> MuxSender<'_> {
        MuxSender { mux: self, connection_id }
    }
}

/// One connection's two-way channel to the zeromq socket, through the multiplexer.
pub(super) struct MuxChannel {
    mux: Mux,
    connection_id: MuxConnectionId,
    messages: mpsc::UnboundedReceiver<OutgoingFrame>,
}

impl MuxChannel {
    /// Splits the channel into its sending and receiving halves, so that both can be used
    /// concurrently.
    pub(super) fn split(&mut self) -> (MuxSender<'_>, &mut mpsc::UnboundedReceiver<OutgoingFrame>) {
        (self.mux.sender(self.connection_id), &mut self.messages)
    }
}

impl Drop for MuxChannel {
    fn drop(&mut self) {
        self.mux.0.channels.lock().remove(&self.connection_id);
    }
}

/// A handle through which one connection sends messages to the zeromq socket that all connections
/// share.
#[derive(Clone, Copy)]
pub(super) struct MuxSender<'a> {
    mux: &'a Mux,
    connection_id: MuxConnectionId,
}

impl MuxSender<'_> {
    /// Queues `message`, which consists of one or more encoded frames. Fails if the multiplexer has
    /// closed.
    pub(super) fn send(&self, message: Bytes) -> Result<(), StreamError> {
        let is_closed = self.mux.0.closed.is_cancelled();
        let sent = self.mux.0.queue.send((self.connection_id, message));
        if is_closed || sent.is_err() { Err(StreamError::Closed) } else { Ok(()) }
    }
}

/// Writes the queued messages of all connections to the zeromq socket, each preceded by its
/// connection's id. Returns the error that ends the loop.
async fn write_to_socket(
    stream: &UnixStream,
    mut queued: mpsc::UnboundedReceiver<(MuxConnectionId, Bytes)>,
) -> StreamError {
    let mut messages = Vec::with_capacity(BATCH_MESSAGES_MAX);
    let mut pieces = VecDeque::new();
    while queued.recv_many(&mut messages, BATCH_MESSAGES_MAX).await > 0 {
        for (connection_id, message) in messages.drain(..) {
            pieces.push_back(connection_id_frame(connection_id));
            pieces.push_back(message);
        }

        while !pieces.is_empty() {
            if let Err(error) = write_some(stream, &mut pieces).await {
                return error;
            }
        }
    }

    StreamError::Closed
}

/// Reads messages from the zeromq socket and passes each to its connection's channel. Returns the
/// error that ends the loop.
async fn read_from_socket(
    mut reader: FrameReader<'_, UnixStream>,
    mux_state: &MuxState,
) -> StreamError {
    loop {
        let (connection_id, message) = match read_addressed_message(&mut reader).await {
            Ok(addressed) => addressed,
            Err(error) => return error,
        };

        // Messages for a connection that has ended are dropped.
        if let Some(channel) = mux_state.channels.lock().get(&connection_id) {
            let _ = channel.send(message);
        }
    }
}

/// Reads one message from the zeromq socket, together with the connection id that precedes it.
async fn read_addressed_message(
    reader: &mut FrameReader<'_, UnixStream>,
) -> Result<(MuxConnectionId, OutgoingFrame), StreamError> {
    let id_frame = reader.next().await?;
    let connection_id =
        id_frame.body().try_into().map(u64::from_be_bytes).map_err(|_| FrameError::Multipart)?;
    if !id_frame.has_more {
        return Err(FrameError::Multipart.into());
    }

    let message = reader.next().await?.require_single_frame_message()?;
    Ok((connection_id, (detach_from_buffer(&message.raw), message.body().len())))
}

/// Returns `message` in a form that is cheap to retain. A short message is copied, so that it does
/// not keep the shared read buffer allocated.
pub(super) fn detach_from_buffer(message: &Bytes) -> Bytes {
    if message.len() < COPY_THRESHOLD_BYTES {
        Bytes::copy_from_slice(message)
    } else {
        message.clone()
    }
}
