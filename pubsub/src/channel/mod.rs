//! Typed, encrypted messages over a link. A session has a sending half and a receiving half, which
//! two different tasks may own.
//!
//! ```text
//!   message → encode → chunks of at most 8 KiB → (flag 1 · chunk) → Noise → link
//! ```
//!
//! The flag byte is 1 if more chunks of the same message follow, and 0 on the last chunk. It is
//! encrypted together with the chunk.
//!
//! Chunks are small so that both ends can follow the progress of a long message on a slow link.
//! Each chunk is authenticated, so only the peer itself can show progress.
//!
//! A reassembled message never exceeds `SESSION_MESSAGE_BYTES_MAX`, or `STRANGER_MESSAGE_BYTES_MAX`
//! if its sender has no accepted key. An error in either half ends the session. The exceptions are
//! [`SessionError::Large`] and [`SessionError::Complex`] on sending: nothing was sent, so the
//! session can continue.

use bytes::{Bytes, BytesMut};
use saltern_wire::codec::{CodecError, Encoded, check_limits, decode, encode};
use saltern_wire::handshake::slot::Slot;
use saltern_wire::handshake::{CipherError, HandshakeError, ReceiveCipher, SendCipher};
use saltern_wire::io::{LinkReceiver, LinkSender, TransportError};
use saltern_wire::limits::{SESSION_MESSAGE_BYTES_MAX, STRANGER_MESSAGE_BYTES_MAX};
use saltern_wire::session::{StrangerMessage, ToMaster};
use saltern_wire::{DecodeError, cast};
use std::marker::PhantomData;
use std::time::Duration;

/// The reason why a session between a minion and a master could not be opened, or has ended.
#[derive(Debug, thiserror::Error)]
pub enum SessionError {
    /// The underlying link failed.
    #[error(transparent)]
    Transport(#[from] TransportError),
    /// The master is busy and assigned the minion a later time slot. This is not a failure: the
    /// minion is served if it reconnects at that time.
    #[error("master {peer} is busy and queued this minion; reconnecting in {} ms", slot.wait_ms)]
    Slot {
        /// The peer's address.
        peer: String,
        /// The time to wait before reconnecting, and the ticket to present then.
        slot: Slot,
    },
    /// This side rejected the handshake.
    #[error("handshake with {peer} failed: {source}")]
    Handshake {
        /// The peer's address.
        peer: String,
        /// The reason for the rejection.
        source: HandshakeError,
    },
    /// Encryption or decryption failed, for example because a message was modified, replayed or
    /// reordered in transit.
    #[error("session with {peer} failed: {source}")]
    Cipher {
        /// The peer's address.
        peer: String,
        /// The underlying cipher error.
        source: CipherError,
    },
    /// The authenticated peer sent bytes that do not decode as a message.
    #[error("received an invalid message from {peer}: {source}")]
    Codec {
        /// The peer's address.
        peer: String,
        /// The underlying decoding error.
        source: CodecError,
    },
    /// The peer sent a malformed chunk of a message.
    #[error("received an invalid message from {peer}: {cause}")]
    Chunks {
        /// The peer's address.
        peer: String,
        /// A description of the defect.
        cause: &'static str,
    },
    /// The message exceeds the size limit of a session. If this happens on sending, nothing was
    /// sent.
    #[error(
        "a message of {len} bytes in the session with {peer} exceeds the limit of {max} bytes, so \
         it was not delivered"
    )]
    Large {
        /// The peer's address.
        peer: String,
        /// The length of the message, in bytes.
        len: usize,
        /// The limit, in bytes.
        max: usize,
    },
    /// The message was not sent, because the peer would not decode it.
    #[error("a message to {peer} was not sent: {source}")]
    Complex {
        /// The peer's address.
        peer: String,
        /// The limit that the message exceeds.
        source: DecodeError,
    },
    /// An earlier send was cancelled or failed partway through a message, so no further message can
    /// be sent.
    #[error(
        "the session with {peer} is no longer usable because an earlier message was only partly \
         sent; the minion reconnects by itself"
    )]
    SendInterrupted {
        /// The peer's address.
        peer: String,
    },
}

/// The result of waiting on a session: a message, or progress on a long message.
#[derive(Debug, PartialEq, Eq)]
pub enum Received<T> {
    /// A complete message.
    Message(T),
    /// Another [`CHUNK_BYTES`] of a message that is still incomplete.
    Progress,
}

/// The number of plaintext bytes that a sender puts in one chunk. A chunk takes half a second at
/// 128 kbit/s. A receiver accepts any chunk size that Noise allows.
pub const CHUNK_BYTES: usize = 8 * 1024;

/// The first byte of a chunk that ends its message.
const LAST: u8 = 0;

/// The first byte of a chunk that is followed by more chunks of the same message.
const MORE: u8 = 1;

/// The sending half of a session.
pub struct MessageSender<T> {
    link: Box<dyn LinkSender>,
    cipher: SendCipher,
    peer: String,
    /// Whether a send has started and not completed, so that the peer may hold a partial message.
    send_incomplete: bool,
    message_type: PhantomData<fn(&T)>,
}

impl<T: Encoded> MessageSender<T> {
    pub(crate) fn new(link: Box<dyn LinkSender>, cipher: SendCipher, peer: String) -> Self {
        Self { link, cipher, peer, send_incomplete: false, message_type: PhantomData }
    }

    /// Sends one message, waiting while the link's buffer is full.
    ///
    /// Not cancel safe: dropping the future before it completes ends the session.
    ///
    /// Fails with [`SessionError::Large`] if the encoded message is too long, and with
    /// [`SessionError::Complex`] if it exceeds the limits of its decoder. The session then stays
    /// usable. Also fails if the link or the cipher fails, or if an earlier send was interrupted.
    pub async fn send(&mut self, message: &T) -> Result<(), SessionError> {
        let body = self.encode(message)?;
        self.send_chunks(&body, None).await
    }

    /// Sends `bytes` as one message without checking them, as a hostile peer would. Not cancel
    /// safe.
    ///
    /// Fails if the link or the cipher fails, or if an earlier send was interrupted.
    pub async fn send_unchecked(&mut self, bytes: &[u8]) -> Result<(), SessionError> {
        self.send_chunks(bytes, None).await
    }

    /// Sends one message, but gives up if the link stalls. The total time is not limited. Not
    /// cancel safe.
    ///
    /// Fails with [`TransportError::TimedOut`] if the link does not accept the next chunk within
    /// `stall_timeout`. Also fails if the message is too long, the link or the cipher fails, or an
    /// earlier send was interrupted.
    pub async fn send_unless_stalled(
        &mut self,
        message: &T,
        stall_timeout: Duration,
    ) -> Result<(), SessionError> {
        let body = self.encode(message)?;
        self.send_chunks(&body, Some(stall_timeout)).await
    }

    /// Encodes `message`. Fails if it exceeds a limit, for which the peer would end the session.
    fn encode(&self, message: &T) -> Result<Vec<u8>, SessionError> {
        let body = encode(message);
        let len = body.len();
        let max = SESSION_MESSAGE_BYTES_MAX;
        if len > max {
            return Err(SessionError::Large { peer: self.peer.clone(), len, max });
        }

        check_limits::<T>(&body)
            .map_err(|source| SessionError::Complex { peer: self.peer.clone(), source })?;
        Ok(body)
    }

    /// Sends `body` as a series of encrypted chunks. `stall_timeout`, if given, limits the wait for
    /// each chunk.
    async fn send_chunks(
        &mut self,
        body: &[u8],
        stall_timeout: Option<Duration>,
    ) -> Result<(), SessionError> {
        if self.send_incomplete {
            return Err(SessionError::SendInterrupted { peer: self.peer.clone() });
        }

        // `send_incomplete` stays set if this future is dropped or fails before the last chunk is
        // sent.
        self.send_incomplete = true;
        let mut chunks = body.chunks(CHUNK_BYTES).peekable();
        let mut plaintext = Vec::with_capacity(1 + body.len().min(CHUNK_BYTES));
        while let Some(chunk) = chunks.next() {
            plaintext.clear();
            plaintext.push(if chunks.peek().is_some() { MORE } else { LAST });
            plaintext.extend_from_slice(chunk);

            let sealed = self.cipher.encrypt(&plaintext);
            let sealed = sealed
                .map_err(|source| SessionError::Cipher { peer: self.peer.clone(), source })?;

            let sending = self.link.send(Bytes::from(sealed));
            match stall_timeout {
                Some(timeout) => {
                    with_timeout(&self.peer, timeout, async { Ok(sending.await?) }).await?
                }
                None => sending.await?,
            }
        }

        self.send_incomplete = false;
        Ok(())
    }

    /// Returns the peer's address, for logs and error messages.
    pub fn peer(&self) -> &str {
        &self.peer
    }
}

/// The receiving half of a session.
pub struct MessageReceiver<T> {
    link: Box<dyn LinkReceiver>,
    cipher: ReceiveCipher,
    peer: String,
    /// The chunks received so far of a message that is still incomplete.
    partial_message: BytesMut,
    message_type: PhantomData<fn() -> T>,
}

impl<T: Encoded> MessageReceiver<T> {
    pub(crate) fn new(link: Box<dyn LinkReceiver>, cipher: ReceiveCipher, peer: String) -> Self {
        Self { link, cipher, peer, partial_message: BytesMut::new(), message_type: PhantomData }
    }

    /// Waits for the next complete message. Cancel safe.
    ///
    /// Fails if the link fails, or if the peer's data cannot be decrypted, is malformed or is too
    /// long. Any error ends the session.
    pub async fn recv(&mut self) -> Result<T, SessionError> {
        loop {
            if let Received::Message(message) = self.recv_or_progress().await? {
                return Ok(message);
            }
        }
    }

    /// Returns the next message, or reports that a long message has advanced by [`CHUNK_BYTES`].
    /// Cancel safe.
    ///
    /// Fails if the link fails, or if the peer's data cannot be decrypted, is malformed or is too
    /// long. Any error ends the session.
    pub async fn recv_or_progress(&mut self) -> Result<Received<T>, SessionError> {
        self.link.set_stranger(false);
        self.recv_as(SESSION_MESSAGE_BYTES_MAX).await
    }

    /// Receives like [`Self::recv_or_progress`], but a message of the type `M` with at most `max`
    /// bytes.
    async fn recv_as<M: Encoded>(&mut self, max: usize) -> Result<Received<M>, SessionError> {
        // Progress is counted in bytes, so that a peer cannot keep a session alive with tiny
        // chunks.
        let chunks_before = self.partial_message.len() / CHUNK_BYTES;
        loop {
            let sealed = self.link.recv().await?;
            let plaintext = self.cipher.decrypt(&sealed);
            let plaintext = plaintext
                .map_err(|source| SessionError::Cipher { peer: self.peer.clone(), source })?;
            if let Some(message) = self.handle_chunk(&plaintext, max)? {
                return Ok(Received::Message(message));
            }
            if self.partial_message.len() / CHUNK_BYTES > chunks_before {
                return Ok(Received::Progress);
            }
        }
    }

    /// Adds one decrypted chunk to the message being received. Returns the decoded message if this
    /// was its last chunk, and `None` if more chunks follow. The message may have `max` bytes.
    fn handle_chunk<M: Encoded>(
        &mut self,
        plaintext: &[u8],
        max: usize,
    ) -> Result<Option<M>, SessionError> {
        let malformed = |cause| SessionError::Chunks { peer: self.peer.clone(), cause };
        let (flag, chunk) = plaintext
            .split_first()
            .ok_or_else(|| malformed("a chunk of the message has no continuation flag"))?;
        let len = self.partial_message.len() + chunk.len();
        if len > max {
            return Err(SessionError::Large { peer: self.peer.clone(), len, max });
        }

        match *flag {
            MORE if chunk.is_empty() => {
                return Err(malformed("a chunk of the message other than the last is empty"));
            }
            MORE => {
                self.partial_message.extend_from_slice(chunk);
                return Ok(None);
            }
            LAST => {}
            _ => {
                return Err(malformed(
                    "the continuation flag of a chunk of the message is neither 0 nor 1",
                ));
            }
        }

        // A message that fits in one chunk is decoded without copying it.
        let message = if self.partial_message.is_empty() {
            decode(chunk)
        } else {
            self.partial_message.extend_from_slice(chunk);
            decode(&std::mem::take(&mut self.partial_message))
        };

        message.map(Some).map_err(|source| SessionError::Codec { peer: self.peer.clone(), source })
    }

    /// Returns the peer's address, for logs and error messages.
    pub fn peer(&self) -> &str {
        &self.peer
    }
}

impl MessageReceiver<ToMaster> {
    /// Tells the link that the minion's key is accepted. The link admits large frames once it has
    /// sent its next message, so call this before the minion is told of the acceptance.
    pub fn mark_accepted(&mut self) {
        self.link.set_stranger(false);
    }

    /// Waits for the next message of a minion whose key is not known to be accepted. Cancel safe.
    ///
    /// Fails like [`Self::recv`]. Also fails if the message is not a [`StrangerMessage`], or as
    /// soon as its chunks exceed [`STRANGER_MESSAGE_BYTES_MAX`].
    pub async fn recv_from_stranger(&mut self) -> Result<StrangerMessage, SessionError> {
        self.link.set_stranger(true);
        loop {
            if let Received::Message(message) = self.recv_as(STRANGER_MESSAGE_BYTES_MAX).await? {
                return Ok(message);
            }
        }
    }
}

/// Awaits `work` for at most `timeout`.
///
/// Fails with the error of `work`, or with a [`TransportError::TimedOut`] that names `peer`.
pub(crate) async fn with_timeout<T>(
    peer: &str,
    timeout: Duration,
    work: impl Future<Output = Result<T, SessionError>>,
) -> Result<T, SessionError> {
    match tokio::time::timeout(timeout, work).await {
        Ok(outcome) => outcome,
        Err(_) => {
            let after_ms = cast::millis(timeout);
            Err(TransportError::TimedOut { peer: peer.to_owned(), after_ms }.into())
        }
    }
}

#[cfg(test)]
mod fuzz;
