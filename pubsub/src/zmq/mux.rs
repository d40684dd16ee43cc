//! The multiplexer between the ZMTP proxy and a zeromq socket: one unix stream for all connections.
//!
//! ```text
//!   relay ─▶ ┐                                ┌─▶ link
//!   relay ─▶ ├─ number · message ─▶ unix ─────┤ ROUTER, DEALER or SUB
//!   relay ◀─ ┴─ number · message ◀─ unix ─────┴─◀ link
//! ```
//!
//! A stream per connection would cost two descriptors and a socket peer each, and messages could
//! not be batched. Here a frame with the connection's number precedes every message, in both
//! directions. The socket sees one peer; only the ZMTP proxy tracks connections.
//!
//! **Invariants.** Messages of one connection keep their order. What waits here is bounded by the
//! windows of the sessions ([`super::relay`]), each for itself. A slow session holds up no other:
//! both ends of the stream are always read, into queues that their session's window bounds. A mux
//! that breaks ends every session on it.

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

/// A connection's number. None is used twice.
pub(super) type Number = u64;

/// Messages that one look takes from the queue.
const MESSAGES_AT_ONCE: usize = 64;

/// Shorter messages are copied: each would keep the whole buffer that it was read into.
const MESSAGE_COPIED_BYTES: usize = 2048;

/// A message to a connection: the frame as it goes out, and how many bytes its body has.
pub(super) type Outgoing = (Bytes, usize);

/// The ZMTP proxy's end. Cheap to clone.
#[derive(Clone)]
pub(super) struct Mux(Arc<Shared>);

struct Shared {
    queue: mpsc::UnboundedSender<(Number, Bytes)>,
    channels: Mutex<BTreeMap<Number, mpsc::UnboundedSender<Outgoing>>>,
    over: CancellationToken,
}

/// Says that it is over, also if the future that carries is dropped with its runtime.
struct Carried(Arc<Shared>);

impl Drop for Carried {
    fn drop(&mut self) {
        self.0.over.cancel();
        self.0.channels.lock().clear();
    }
}

impl Mux {
    /// Takes over a connection to the socket behind, and what was read ahead of it. A task carries
    /// messages until the socket is gone.
    pub(super) fn new(stream: UnixStream, ahead: BytesMut) -> Self {
        let (queue, waiting) = mpsc::unbounded_channel();
        let shared =
            Arc::new(Shared { queue, channels: Mutex::default(), over: CancellationToken::new() });
        let carried = Carried(shared.clone());
        tokio::spawn(async move {
            let reason = tokio::select! {
                reason = inward(&stream, waiting) => reason,
                reason = outward(FrameReader::resume(&stream, ahead, NOISE_MESSAGE_BYTES_MAX).greedy(), &carried.0) => reason,
            };
            tracing::debug!(%reason, "the stream to a zeromq socket ended");
        });
        Self(shared)
    }

    /// Cancelled when nothing is carried any more.
    pub(super) fn over(&self) -> &CancellationToken {
        &self.0.over
    }

    /// A channel for the connection `number`, until it is dropped.
    pub(super) fn channel(&self, number: Number) -> MuxChannel {
        let (tell, messages) = mpsc::unbounded_channel();
        let mut channels = self.0.channels.lock();

        // One that comes after the end is over at once.
        if !self.0.over.is_cancelled() {
            channels.insert(number, tell);
        }

        drop(channels);
        MuxChannel { mux: self.clone(), number, messages }
    }

    /// A sender for the connection `number`, to which the socket behind says nothing.
    pub(super) fn sender(&self, number: Number) -> MuxSender<'_> {
        MuxSender { mux: self, number }
    }
}

/// One connection's part of a mux.
pub(super) struct MuxChannel {
    mux: Mux,
    number: Number,
    messages: mpsc::UnboundedReceiver<Outgoing>,
}

impl MuxChannel {
    /// Both ways, for two who use them at one time.
    pub(super) fn split(&mut self) -> (MuxSender<'_>, &mut mpsc::UnboundedReceiver<Outgoing>) {
        (self.mux.sender(self.number), &mut self.messages)
    }
}

impl Drop for MuxChannel {
    fn drop(&mut self) {
        self.mux.0.channels.lock().remove(&self.number);
    }
}

/// The way to the socket behind.
#[derive(Clone, Copy)]
pub(super) struct MuxSender<'a> {
    mux: &'a Mux,
    number: Number,
}

impl MuxSender<'_> {
    /// Queues `message`, which is a frame or several.
    pub(super) fn send(&self, message: Bytes) -> Result<(), StreamError> {
        let is_over = self.mux.0.over.is_cancelled();
        let sent = self.mux.0.queue.send((self.number, message));
        if is_over || sent.is_err() { Err(StreamError::Closed) } else { Ok(()) }
    }
}

/// Writes what connections say, each message behind its number.
async fn inward(
    stream: &UnixStream,
    mut waiting: mpsc::UnboundedReceiver<(Number, Bytes)>,
) -> StreamError {
    let mut messages = Vec::with_capacity(MESSAGES_AT_ONCE);
    let mut pieces = VecDeque::new();
    while waiting.recv_many(&mut messages, MESSAGES_AT_ONCE).await > 0 {
        for (number, message) in messages.drain(..) {
            pieces.push_back(number_frame(number));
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

/// Reads what the socket says, and hands it to whom it is for.
async fn outward(mut reader: FrameReader<'_, UnixStream>, shared: &Shared) -> StreamError {
    loop {
        let (number, message) = match addressed(&mut reader).await {
            Ok(addressed) => addressed,
            Err(error) => return error,
        };

        // Messages for a connection that has ended are dropped.
        if let Some(channel) = shared.channels.lock().get(&number) {
            let _ = channel.send(message);
        }
    }
}

async fn addressed(
    reader: &mut FrameReader<'_, UnixStream>,
) -> Result<(Number, Outgoing), StreamError> {
    let front = reader.next().await?;
    let number =
        front.body().try_into().map(u64::from_be_bytes).map_err(|_| FrameError::Multipart)?;
    if !front.more {
        return Err(FrameError::Multipart.into());
    }

    let message = reader.next().await?.whole_message()?;
    Ok((number, (own(&message.raw), message.body().len())))
}

/// `message` for a receiver that may keep it for a while, detached from the shared read buffer.
pub(super) fn own(message: &Bytes) -> Bytes {
    if message.len() < MESSAGE_COPIED_BYTES {
        Bytes::copy_from_slice(message)
    } else {
        message.clone()
    }
}
