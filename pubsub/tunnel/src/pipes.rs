//! The pair of byte streams under a tunnel, joined into the one socket that yamux expects.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, BufReader, BufWriter, ReadBuf};

/// The size of each buffer. It holds a frame with its header, which then takes one system call.
const BUFFER_BYTES: usize = 32 * 1024;

/// A reader and a writer that act as one socket.
///
/// A failed write counts as a success. It means that the other end has exited, but the last
/// messages of that end may still wait in the reader, and yamux would discard them after an error.
/// The tunnel closes when the reader ends or stays silent.
pub(crate) struct Pipes {
    reader: BufReader<Box<dyn AsyncRead + Send + Unpin>>,
    /// The writer, or `None` after it has failed.
    writer: Option<BufWriter<Box<dyn AsyncWrite + Send + Unpin>>>,
    /// Whether bytes have arrived since the tunnel last cleared this flag.
    heard: Arc<AtomicBool>,
}

impl Pipes {
    /// Joins `reader` and `writer`. Each read sets `heard`.
    pub(crate) fn new(
        reader: Box<dyn AsyncRead + Send + Unpin>,
        writer: Box<dyn AsyncWrite + Send + Unpin>,
        heard: Arc<AtomicBool>,
    ) -> Self {
        Self {
            reader: BufReader::with_capacity(BUFFER_BYTES, reader),
            writer: Some(BufWriter::with_capacity(BUFFER_BYTES, writer)),
            heard,
        }
    }
}

impl AsyncRead for Pipes {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read = ready!(Pin::new(&mut self.reader).poll_read(context, buffer));
        self.heard.store(true, Ordering::Relaxed);
        Poll::Ready(read)
    }
}

impl AsyncWrite for Pipes {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if let Some(writer) = &mut self.writer
            && let Ok(count) = ready!(Pin::new(writer).poll_write(context, bytes))
        {
            return Poll::Ready(Ok(count));
        }
        self.writer = None;
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if let Some(writer) = &mut self.writer
            && ready!(Pin::new(writer).poll_flush(context)).is_err()
        {
            self.writer = None;
        }
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if let Some(writer) = &mut self.writer {
            let _ = ready!(Pin::new(writer).poll_shutdown(context));
        }

        // A pipe signals its end only when it is dropped.
        self.writer = None;
        Poll::Ready(Ok(()))
    }
}
