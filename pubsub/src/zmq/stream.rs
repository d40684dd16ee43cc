//! Reads and writes ZMTP frames on a TCP or unix stream. All operations take a shared reference to
//! the stream, so one task can read and write concurrently.

use super::frame::{
    Frame, FrameError, GREETING_BYTES, check_greeting, check_ready, encode_ready, greeting,
    missing_bytes, take_frame,
};
use bytes::{Buf, Bytes, BytesMut};
use std::collections::VecDeque;
use std::future::Future;
use std::io::{Error, ErrorKind, IoSlice};
use tokio::io::Interest;
use tokio::net::{TcpStream, UnixStream};

/// The minimum and maximum number of bytes reserved for one read.
///
/// The maximum makes the buffer grow only as data arrives, whatever length a peer announces. Most
/// frames fit into the minimum, which is small enough for the system allocator's fast cache.
const READ_BYTES: std::ops::Range<usize> = 1_000..32 * 1024;

/// The non-blocking I/O operations that TCP and unix streams have in common.
pub(super) trait Stream: Send + Sync {
    /// Waits until a read may succeed.
    fn readable(&self) -> impl Future<Output = std::io::Result<()>> + Send;
    /// Waits until a write may succeed.
    fn writable(&self) -> impl Future<Output = std::io::Result<()>> + Send;
    /// Appends the available bytes to `buffer` without blocking, and returns their number. Zero
    /// means that the peer has closed the stream.
    fn try_read(&self, buffer: &mut BytesMut) -> std::io::Result<usize>;
    /// Writes as much of `slices` as possible without blocking, and returns the number of bytes
    /// written.
    fn try_write(&self, slices: &[IoSlice<'_>]) -> std::io::Result<usize>;
}

/// Implements `Stream` for a tokio socket type. The TCP and unix types have the same methods, but
/// no common trait.
macro_rules! stream {
    ($socket:ty) => {
        impl Stream for $socket {
            async fn readable(&self) -> std::io::Result<()> {
                <$socket>::readable(self).await
            }
            async fn writable(&self) -> std::io::Result<()> {
                <$socket>::writable(self).await
            }
            fn try_read(&self, buffer: &mut BytesMut) -> std::io::Result<usize> {
                let spare_capacity = buffer.capacity() - buffer.len();
                let mut bytes_read = None;
                let outcome = self.try_io(Interest::READABLE, || {
                    let len = self.try_read_buf(buffer)?;
                    bytes_read = Some(len);

                    // A read that did not fill the buffer has drained the socket. Reporting
                    // `WouldBlock` clears tokio's readiness flag, which saves a system call.
                    if (1..spare_capacity).contains(&len) {
                        Err(ErrorKind::WouldBlock.into())
                    } else {
                        Ok(())
                    }
                });

                match bytes_read {
                    Some(len) => Ok(len),
                    None => Err(outcome.err().unwrap_or(ErrorKind::WouldBlock.into())),
                }
            }
            fn try_write(&self, slices: &[IoSlice<'_>]) -> std::io::Result<usize> {
                self.try_write_vectored(slices)
            }
        }
    };
}
stream!(TcpStream);
stream!(UnixStream);

/// The reason why a ZMTP stream ended.
#[derive(Debug, thiserror::Error)]
pub(super) enum StreamError {
    /// The peer closed the connection.
    #[error("the peer closed the connection")]
    Closed,
    /// The operating system reported an I/O error.
    #[error("{0}")]
    Io(#[from] Error),
    /// The peer violated the protocol.
    #[error("{0}")]
    Frame(#[from] FrameError),
}

/// A reader of ZMTP frames on a stream. It releases its buffer whenever it waits with no partial
/// frame in it.
pub(super) struct FrameReader<'a, S> {
    stream: &'a S,
    buffer: BytesMut,
    body_bytes_max: usize,
    read_bytes_min: usize,
}

impl<'a, S: Stream> FrameReader<'a, S> {
    /// Creates a reader that rejects frames with a body of more than `body_bytes_max` bytes.
    pub(super) fn new(stream: &'a S, body_bytes_max: usize) -> Self {
        Self::resume(stream, BytesMut::new(), body_bytes_max)
    }

    /// Consumes the reader and returns the bytes that it has read ahead. Pass them to
    /// [`Self::resume`] to continue reading the stream.
    pub(super) fn into_buffer(self) -> BytesMut {
        self.buffer
    }

    /// Creates a reader that first consumes `buffer`, the bytes that an earlier reader had read
    /// ahead.
    pub(super) fn resume(stream: &'a S, buffer: BytesMut, body_bytes_max: usize) -> Self {
        Self { stream, buffer, body_bytes_max, read_bytes_min: READ_BYTES.start }
    }

    /// Makes every read use the largest buffer size. This suits a stream that many connections
    /// share.
    pub(super) fn with_large_reads(self) -> Self {
        Self { read_bytes_min: READ_BYTES.end, ..self }
    }

    /// Sets the maximum size of a frame's body, starting with the next frame that is parsed.
    pub(super) fn set_body_bytes_max(&mut self, body_bytes_max: usize) {
        self.body_bytes_max = body_bytes_max;
    }

    /// Moves the bytes that were read ahead to a new buffer. They would otherwise keep the memory
    /// of the previous frame allocated.
    pub(super) fn shrink_buffer(&mut self) {
        self.buffer = BytesMut::from(&self.buffer[..]);
    }

    /// Returns the next frame. Fails if the stream ends or the frame is invalid or too large.
    /// Cancel safe.
    pub(super) async fn next(&mut self) -> Result<Frame, StreamError> {
        self.next_with_progress(|_| {}).await
    }

    /// Returns the next frame. Before each wait, calls `progress` with the number of the frame's
    /// bytes that have arrived. Cancel safe.
    ///
    /// Fails if the stream ends or the frame is invalid or too large.
    pub(super) async fn next_with_progress(
        &mut self,
        progress: impl Fn(usize),
    ) -> Result<Frame, StreamError> {
        loop {
            if let Some(frame) = take_frame(&mut self.buffer, self.body_bytes_max)? {
                return Ok(frame);
            }
            progress(self.buffer.len());
            let needed = missing_bytes(&self.buffer, self.body_bytes_max);
            self.read(needed).await?;
        }
    }

    /// Reads and checks the peer's ZMTP greeting. Cancel safe.
    async fn read_greeting(&mut self) -> Result<(), StreamError> {
        loop {
            if let Some(bytes) = self.buffer.first_chunk::<GREETING_BYTES>() {
                check_greeting(bytes)?;
                self.buffer.advance(GREETING_BYTES);
                return Ok(());
            }
            self.read(GREETING_BYTES).await?;
        }
    }

    /// Waits for at least one more byte and appends the available bytes to the buffer. `size_hint`
    /// is the number of bytes that the caller expects.
    async fn read(&mut self, size_hint: usize) -> Result<(), StreamError> {
        // Release an empty buffer, so that an idle connection holds no memory.
        if self.buffer.is_empty() {
            self.buffer = BytesMut::new();
        }

        loop {
            tokio::task::consume_budget().await;
            self.stream.readable().await?;
            self.buffer.reserve(size_hint.clamp(self.read_bytes_min, READ_BYTES.end));

            match self.stream.try_read(&mut self.buffer) {
                Ok(0) => return Err(StreamError::Closed),
                Ok(_) => return Ok(()),
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                Err(error) => return Err(error.into()),
            }
        }
    }
}

/// Writes all of `bytes` to `stream`.
///
/// Written bytes are removed from `bytes`, so a cancelled write can be resumed by calling this
/// function again.
pub(super) async fn write_all<S: Stream>(stream: &S, bytes: &mut Bytes) -> Result<(), StreamError> {
    while !bytes.is_empty() {
        tokio::task::consume_budget().await;
        stream.writable().await?;
        match stream.try_write(&[IoSlice::new(bytes)]) {
            Ok(written) => bytes.advance(written),
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

/// The maximum number of buffers that one vectored write sends.
const WRITE_SLICES: usize = 128;

/// Waits until `stream` is writable and performs one vectored write from the front of `pieces`.
/// Removes the written bytes from `pieces`.
pub(super) async fn write_some<S: Stream>(
    stream: &S,
    pieces: &mut VecDeque<Bytes>,
) -> Result<(), StreamError> {
    tokio::task::consume_budget().await;
    stream.writable().await?;
    let slices: Vec<_> =
        pieces.iter().take(WRITE_SLICES).map(|piece| IoSlice::new(piece)).collect();
    let mut written = match stream.try_write(&slices) {
        Ok(written) => written,
        Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
        Err(error) => return Err(error.into()),
    };

    // Remove the written bytes. The last piece may be only partly written.
    while let Some(piece) = pieces.front_mut() {
        if written < piece.len() {
            piece.advance(written);
            break;
        }
        written -= piece.len();
        pieces.pop_front();
    }

    Ok(())
}

/// Performs the ZMTP handshake by exchanging greetings and READY commands. This side announces the
/// socket type `our_type` and `identity`.
///
/// Fails unless the peer announces the socket type `their_type` and no identity.
pub(super) async fn zmtp_handshake<S: Stream>(
    reader: &mut FrameReader<'_, S>,
    our_type: &'static str,
    identity: &[u8],
    their_type: &'static str,
) -> Result<(), StreamError> {
    let peer_ready = exchange_greetings(reader, our_type, identity).await?;
    Ok(check_ready(&peer_ready, their_type)?)
}

/// Exchanges greetings and sends a READY command with the socket type `our_type` and `identity`.
/// Returns the peer's first frame, which the caller has to check.
pub(super) async fn exchange_greetings<S: Stream>(
    reader: &mut FrameReader<'_, S>,
    our_type: &'static str,
    identity: &[u8],
) -> Result<Frame, StreamError> {
    write_all(reader.stream, &mut Bytes::copy_from_slice(&greeting())).await?;
    reader.read_greeting().await?;
    write_all(reader.stream, &mut encode_ready(our_type, identity).into()).await?;
    reader.next().await
}
