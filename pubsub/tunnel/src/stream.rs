//! One stream of a tunnel, which carries whole messages in both directions.
//!
//! A message is its length, as four big-endian bytes, followed by its content. The receiver checks
//! the length before it stores any content. A stream is finished after its first error.

use crate::error::TunnelError;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use saltern_wire::codec::{self, CodecError, Encoded};
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::sync::{OwnedSemaphorePermit, watch};
use tokio_util::compat::{Compat, FuturesAsyncReadCompatExt};

/// The size of the length in front of each message.
const HEADER_BYTES: usize = size_of::<u32>();

/// The free space for one read. It equals the largest frame that yamux sends.
const READ_BYTES: usize = 16 * 1024;

/// A two-way stream of messages. Dropping it ends the stream, but the other end still receives the
/// messages that were already sent.
pub struct Stream {
    sender: StreamSender,
    receiver: StreamReceiver,
}

/// The sending half of a [`Stream`]. The stream ends when both halves are dropped.
pub struct StreamSender {
    writer: WriteHalf<Compat<yamux::Stream>>,
    fate: Fate,
    _slot: Arc<OwnedSemaphorePermit>,
}

/// The receiving half of a [`Stream`]. The stream ends when both halves are dropped.
pub struct StreamReceiver {
    reader: ReadHalf<Compat<yamux::Stream>>,
    /// The bytes that have arrived of the next messages.
    buffer: BytesMut,
    fate: Fate,
    _slot: Arc<OwnedSemaphorePermit>,
}

/// The reason why the tunnel has closed, or `None` while it is open.
#[derive(Clone)]
pub(crate) struct Fate(pub(crate) watch::Receiver<Option<TunnelError>>);

impl Fate {
    /// Waits until the tunnel has closed, and returns the reason.
    pub(crate) async fn closed(&self) -> TunnelError {
        let mut receiver = self.0.clone();
        let reason = receiver.wait_for(Option::is_some).await.ok();
        reason.and_then(|reason| (*reason).clone()).unwrap_or(TunnelError::Closed)
    }

    /// Returns the error for a stream that has ended, with or without its tunnel.
    fn stream_error(&self) -> TunnelError {
        self.0.borrow().clone().unwrap_or(TunnelError::Ended)
    }
}

impl Stream {
    /// Wraps a stream of yamux. `slot` counts the stream against its tunnel's limit.
    pub(crate) fn new(stream: yamux::Stream, fate: Fate, slot: OwnedSemaphorePermit) -> Self {
        let (reader, writer) = tokio::io::split(stream.compat());
        let slot = Arc::new(slot);
        Self {
            sender: StreamSender { writer, fate: fate.clone(), _slot: slot.clone() },
            receiver: StreamReceiver { reader, buffer: BytesMut::new(), fate, _slot: slot },
        }
    }

    /// Sends `message`. See [`StreamSender::send`].
    pub async fn send<T: Encoded>(&mut self, message: &T) -> Result<(), TunnelError> {
        self.sender.send(message).await
    }

    /// Sends `message` as it is. See [`StreamSender::send_bytes`].
    pub async fn send_bytes(&mut self, message: &[u8]) -> Result<(), TunnelError> {
        self.sender.send_bytes(message).await
    }

    /// Waits for the next message. See [`StreamReceiver::receive`].
    pub async fn receive<T: Encoded>(&mut self, bytes_max: usize) -> Result<T, TunnelError> {
        self.receiver.receive(bytes_max).await
    }

    /// Waits for the next message without decoding it. See [`StreamReceiver::receive_bytes`].
    pub async fn receive_bytes(&mut self, bytes_max: usize) -> Result<Bytes, TunnelError> {
        self.receiver.receive_bytes(bytes_max).await
    }

    /// Splits the stream, so that it can send and receive at the same time.
    pub fn split(self) -> (StreamSender, StreamReceiver) {
        (self.sender, self.receiver)
    }
}

impl StreamSender {
    /// Encodes and sends `message`. Behaves like [`StreamSender::send_bytes`].
    pub async fn send<T: Encoded>(&mut self, message: &T) -> Result<(), TunnelError> {
        self.send_bytes(&codec::encode(message)).await
    }

    /// Queues `message`, and waits while the other end has no room for it. This method is not
    /// cancel safe: after a cancelled call, drop the stream.
    ///
    /// Fails if the stream or the tunnel has ended, or if `message` has 4 GiB or more.
    pub async fn send_bytes(&mut self, message: &[u8]) -> Result<(), TunnelError> {
        let too_large = CodecError::Large { len: message.len(), max: u32::MAX as usize };
        let header = u32::try_from(message.len()).map_err(|_| too_large)?.to_be_bytes();

        // One write keeps a short message in one frame.
        let framed = [header.as_slice(), message].concat();
        tokio::select! {
            biased;
            reason = self.fate.closed() => Err(reason),
            written = self.writer.write_all(&framed) => {
                written.map_err(|_| self.fate.stream_error())
            }
        }
    }
}

impl StreamReceiver {
    /// Waits for the next message and decodes it. This method is cancel safe.
    ///
    /// Fails like [`StreamReceiver::receive_bytes`], or if the message is not a `T`.
    pub async fn receive<T: Encoded>(&mut self, bytes_max: usize) -> Result<T, TunnelError> {
        Ok(codec::decode(&self.receive_bytes(bytes_max).await?)?)
    }

    /// Waits for the next message. This method is cancel safe.
    ///
    /// Fails if the message is longer than `bytes_max`. Also fails if the stream or the tunnel has
    /// ended, but only after it has returned all messages that arrived before.
    pub async fn receive_bytes(&mut self, bytes_max: usize) -> Result<Bytes, TunnelError> {
        loop {
            if let Some(message) = self.take_message(bytes_max)? {
                return Ok(message);
            }

            // The buffer grows with the bytes that arrive, and not with the announced length.
            self.buffer.reserve(READ_BYTES);
            let mut space = (&mut self.buffer).limit(READ_BYTES);
            let read = tokio::select! {
                biased;
                read = self.reader.read_buf(&mut space) => read,
                reason = self.fate.closed() => return Err(reason),
            };
            if !read.is_ok_and(|count| count > 0) {
                return Err(self.fate.stream_error());
            }
        }
    }

    /// Returns how many bytes have arrived of messages that were not returned yet.
    pub fn partial_bytes(&self) -> usize {
        self.buffer.len()
    }

    /// Removes the first message from the buffer. Returns `None` if it is still incomplete.
    fn take_message(&mut self, bytes_max: usize) -> Result<Option<Bytes>, CodecError> {
        let Some(header) = self.buffer.first_chunk::<HEADER_BYTES>() else { return Ok(None) };
        let len = u32::from_be_bytes(*header) as usize;
        if len > bytes_max {
            return Err(CodecError::Large { len, max: bytes_max });
        }
        if self.buffer.len() - HEADER_BYTES < len {
            return Ok(None);
        }

        self.buffer.advance(HEADER_BYTES);
        Ok(Some(self.buffer.split_to(len).freeze()))
    }
}
