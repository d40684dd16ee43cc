//! A stream wrapper that disconnects a client which does not read its response.
//!
//! A write fails if it makes no progress for [`STALL_MAX`]. So a client that does not read cannot
//! tie up a connection slot and memory with a response or an event stream. Reads are limited
//! elsewhere.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Sleep;

/// The maximum time that a write to an API client may make no progress. It tolerates packet loss on
/// a bad link, but not a stopped client process.
pub const STALL_MAX: Duration = Duration::from_secs(20);

/// A stream whose writes fail with `TimedOut` if they make no progress for [`STALL_MAX`].
pub struct WriteTimeoutStream<S> {
    inner: S,
    /// The timer that runs while a write is pending.
    stall_timer: Option<Pin<Box<Sleep>>>,
}

impl<S> WriteTimeoutStream<S> {
    /// Wraps `inner` with the write timeout.
    pub fn new(inner: S) -> Self {
        Self { inner, stall_timer: None }
    }

    /// Applies the timeout to the `result` of polling a write. A ready result is passed through and
    /// resets the timer. A pending one becomes a `TimedOut` error once the timer expires.
    fn apply_timeout<T>(
        &mut self,
        result: Poll<io::Result<T>>,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<T>> {
        if result.is_ready() {
            self.stall_timer = None;
            return result;
        }
        let timer = self.stall_timer.get_or_insert_with(|| Box::pin(tokio::time::sleep(STALL_MAX)));
        ready!(timer.as_mut().poll(context));
        Poll::Ready(Err(io::Error::new(
            io::ErrorKind::TimedOut,
            "the API client stopped reading the response",
        )))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for WriteTimeoutStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for WriteTimeoutStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let result = Pin::new(&mut self.inner).poll_write(context, bytes);
        self.apply_timeout(result, context)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.inner).poll_flush(context);
        self.apply_timeout(flushed, context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let closed = Pin::new(&mut self.inner).poll_shutdown(context);
        self.apply_timeout(closed, context)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let result = Pin::new(&mut self.inner).poll_write_vectored(context, slices);
        self.apply_timeout(result, context)
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    #[tokio::test(start_paused = true)]
    async fn a_stalled_reader_times_out_and_a_slow_one_does_not() {
        // The peer reads nothing, so a write beyond its buffer times out.
        let (local, mut peer) = tokio::io::duplex(1024);
        let mut stream = WriteTimeoutStream::new(local);
        stream.write_all(&[0; 1024]).await.expect("the write fits into the buffer");
        let result = stream.write_all(&[0; 1]).await.expect_err("the peer is stalled");
        assert_eq!(result.kind(), io::ErrorKind::TimedOut);

        drop(stream);
        let mut rest = Vec::new();
        peer.read_to_end(&mut rest).await.expect("closed");

        // This peer reads slowly, but always before the timeout.
        let (local, mut slow) = tokio::io::duplex(16);
        let reads = async {
            let mut taken = [0; 16];
            for _ in 0..10 {
                tokio::time::sleep(STALL_MAX * 3 / 4).await;
                slow.read_exact(&mut taken).await.expect("more");
            }
        };

        let mut stream = WriteTimeoutStream::new(local);
        let (result, ()) = tokio::join!(stream.write_all(&[0; 160]), reads);
        result.expect("a slow reader causes no timeout");
    }
}
