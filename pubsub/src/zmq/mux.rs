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

use super::frame::{FrameError, number_frame};
use super::stream::{FrameReader, StreamError, write_some};
use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use saltern_wire::limits::NOISE_MESSAGE_BYTES_MAX;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use tokio::net::UnixStream;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

/// The id of a connection on a multiplexer. Ids are never reused.
pub(super) type Number = u64;

/// The maximum number of queued messages that are written to the stream as one batch.
const MESSAGES_AT_ONCE: usize = 64;

/// The size in bytes below which a message is copied out of the read buffer. Otherwise a small
/// message would keep the entire buffer allocated.
const MESSAGE_COPIED_BYTES: usize = 2048;

/// A message on its way to a TCP connection: the encoded frame, and the length of its body in
/// bytes.
pub(super) type Outgoing = (Bytes, usize);

/// The ZMTP proxy's handle to the multiplexed stream that leads to a zeromq socket. It is cheap to
/// clone.
#[derive(Clone)]
pub(super) struct Mux(Arc<Shared>);

/// The state that a multiplexer's handles share with its background task.
struct Shared {
    /// The messages from all connections that wait to be written to the zeromq socket.
    queue: mpsc::UnboundedSender<(Number, Bytes)>,
    /// The queues for messages from the zeromq socket, by connection.
    channels: Mutex<BTreeMap<Number, mpsc::UnboundedSender<Outgoing>>>,
    over: CancellationToken,
}

/// A guard that marks the multiplexer as closed when its task ends, even if the task is dropped
/// with its runtime.
struct Carried(Arc<Shared>);

impl Drop for Carried {
    fn drop(&mut self) {
        self.0.over.cancel();
        self.0.channels.lock().clear();
    }
}

impl Mux {
    /// Spawns a task that multiplexes messages over `stream` until the zeromq socket at its other
    /// end closes. `read_ahead` holds the bytes that were already read from `stream`.
    pub(super) fn new(stream: UnixStream, read_ahead: BytesMut) -> Self {
        let (queue, queued) = mpsc::unbounded_channel();
        let shared =
            Arc::new(Shared { queue, channels: Mutex::default(), over: CancellationToken::new() });
        let close_guard = Carried(shared.clone());
        tokio::spawn(async move {
            let reason = tokio::select! {
                reason = inward(&stream, queued) => reason,
                reason = outward(
                    FrameReader::resume(&stream, read_ahead, NOISE_MESSAGE_BYTES_MAX).greedy(),
                    &close_guard.0,
                ) => reason,
            };
            tracing::debug!(%reason, "the stream to a zeromq socket ended");
        });
        Self(shared)
    }

    /// Returns a token that is cancelled when the multiplexer has closed.
    pub(super) fn over(&self) -> &CancellationToken {
        &self.0.over
    }

    /// Opens a two-way channel to the zeromq socket for one connection. Dropping the channel
    /// unregisters the connection.
    pub(super) fn channel(&self, connection_id: Number) -> MuxChannel {
        let (sender, messages) = mpsc::unbounded_channel();
        let mut channels = self.0.channels.lock();

        // If the mux has already closed, the sender is dropped, which closes the new channel.
        if !self.0.over.is_cancelled() {
            channels.insert(connection_id, sender);
        }

        drop(channels);
        MuxChannel { mux: self.clone(), number: connection_id, messages }
    }

    /// Returns a send-only handle for a connection that expects no messages from the zeromq socket.
    pub(super) fn sender(&self, connection_id: Number) -> MuxSender<'_> {
        MuxSender { mux: self, number: connection_id }
    }
}

/// One connection's two-way channel to the zeromq socket, through the multiplexer.
pub(super) struct MuxChannel {
    mux: Mux,
    number: Number,
    messages: mpsc::UnboundedReceiver<Outgoing>,
}

impl MuxChannel {
    /// Splits the channel into its sending and receiving halves, so that both can be used
    /// concurrently.
    pub(super) fn split(&mut self) -> (MuxSender<'_>, &mut mpsc::UnboundedReceiver<Outgoing>) {
        (self.mux.sender(self.number), &mut self.messages)
    }
}

impl Drop for MuxChannel {
    fn drop(&mut self) {
        self.mux.0.channels.lock().remove(&self.number);
    }
}

/// A handle through which one connection sends messages to the zeromq socket behind the ZMTP proxy.
#[derive(Clone, Copy)]
pub(super) struct MuxSender<'a> {
    mux: &'a Mux,
    number: Number,
}

impl MuxSender<'_> {
    /// Queues `message`, which consists of one or more encoded frames. Fails if the multiplexer has
    /// closed.
    pub(super) fn send(&self, message: Bytes) -> Result<(), StreamError> {
        let is_closed = self.mux.0.over.is_cancelled();
        let sent = self.mux.0.queue.send((self.number, message));
        if is_closed || sent.is_err() { Err(StreamError::Closed) } else { Ok(()) }
    }
}

/// Writes the queued messages of all connections to the zeromq socket, each preceded by its
/// connection's id. Returns the error that ends the loop.
async fn inward(
    stream: &UnixStream,
    mut queued: mpsc::UnboundedReceiver<(Number, Bytes)>,
) -> StreamError {
    let mut messages = Vec::with_capacity(MESSAGES_AT_ONCE);
    let mut pieces = VecDeque::new();
    while queued.recv_many(&mut messages, MESSAGES_AT_ONCE).await > 0 {
        for (connection_id, message) in messages.drain(..) {
            pieces.push_back(number_frame(connection_id));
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
async fn outward(mut reader: FrameReader<'_, UnixStream>, shared: &Shared) -> StreamError {
    loop {
        let (connection_id, message) = match addressed(&mut reader).await {
            Ok(addressed) => addressed,
            Err(error) => return error,
        };

        // Messages for a connection that has ended are dropped.
        if let Some(channel) = shared.channels.lock().get(&connection_id) {
            let _ = channel.send(message);
        }
    }
}

/// Reads one message from the zeromq socket, together with the connection id that precedes it.
async fn addressed(
    reader: &mut FrameReader<'_, UnixStream>,
) -> Result<(Number, Outgoing), StreamError> {
    let id_frame = reader.next().await?;
    let connection_id =
        id_frame.body().try_into().map(u64::from_be_bytes).map_err(|_| FrameError::Multipart)?;
    if !id_frame.more {
        return Err(FrameError::Multipart.into());
    }

    let message = reader.next().await?.whole_message()?;
    Ok((connection_id, (own(&message.raw), message.body().len())))
}

/// Returns `message` in a form that is cheap to retain. A short message is copied, so that it does
/// not keep the shared read buffer allocated.
pub(super) fn own(message: &Bytes) -> Bytes {
    if message.len() < MESSAGE_COPIED_BYTES {
        Bytes::copy_from_slice(message)
    } else {
        message.clone()
    }
}
