//! The tunnel itself: a task that runs yamux over a reader and a writer, and the handle of that
//! task.

use crate::error::TunnelError;
use crate::pipes::Pipes;
use crate::stream::{Fate, Stream};
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch};
use tokio_util::compat::{Compat, TokioAsyncReadCompatExt};
use tokio_util::sync::{CancellationToken, DropGuard};
use yamux::ConnectionError;

/// The maximum number of open streams that one end has opened. An agent needs two for each master
/// that it talks to, and a call needs one for each request in flight.
pub const STREAMS_MAX: usize = 32;

/// The maximum number of streams that one end holds for the other. Further streams are reset. The
/// margin is for streams that the other end has dropped, but this end has not yet.
const ACCEPTED_MAX: usize = 2 * STREAMS_MAX;

/// The number of streams at which yamux gives up. The margin is for dropped streams that it has not
/// removed yet.
const YAMUX_STREAMS_MAX: usize = 4 * STREAMS_MAX;

/// The memory by which the windows of all streams together may grow on a link with a long round
/// trip. Each stream begins with 256 KiB.
const WINDOW_GROWTH_BYTES_MAX: usize = 8 << 20;

/// The time between two checks for silence. Each check also polls yamux, which then sends a ping if
/// its last one is ten seconds old. A working link is therefore never silent for long.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The number of checks without any arrival after which the link counts as dead. Counting checks
/// instead of time keeps a process that was suspended from blaming the other end.
const SILENT_CHECKS_MAX: u64 = 12;

/// The maximum time for writing the queued messages when the tunnel closes.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(60);

/// One of the two ends of a tunnel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum End {
    /// The process that runs `ssh`.
    Caller,
    /// The process that `ssh` has started.
    Host,
}

/// A handle of one end of a tunnel. Both ends can open streams.
///
/// The tunnel closes when its last handle is dropped, even if streams are still open.
#[derive(Clone)]
pub struct Tunnel {
    open_requests: mpsc::Sender<OpenRequest>,
    open_slots: Arc<Semaphore>,
    accepted: Arc<Mutex<mpsc::Receiver<Stream>>>,
    fate: Fate,
    closing: CancellationToken,
    _close_on_drop: Arc<DropGuard>,
}

/// A request for a new stream.
struct OpenRequest {
    slot: OwnedSemaphorePermit,
    reply: oneshot::Sender<Stream>,
}

/// The state of the task that owns the connection.
struct Driver {
    connection: yamux::Connection<Compat<Pipes>>,
    open_requests: mpsc::Receiver<OpenRequest>,
    /// The request that waits for yamux.
    opening: Option<OpenRequest>,
    accepted: mpsc::Sender<Stream>,
    accepted_slots: Arc<Semaphore>,
    fate: Fate,
}

impl Tunnel {
    /// Starts a tunnel over `reader` and `writer`, in a task of the current runtime. The task ends
    /// when the tunnel closes, and then drops both.
    pub fn new(
        reader: impl AsyncRead + Send + Unpin + 'static,
        writer: impl AsyncWrite + Send + Unpin + 'static,
        end: End,
    ) -> Self {
        let mut config = yamux::Config::default();
        config.set_max_num_streams(YAMUX_STREAMS_MAX);
        let initial_windows = YAMUX_STREAMS_MAX * yamux::DEFAULT_CREDIT as usize;
        config.set_max_connection_receive_window(Some(initial_windows + WINDOW_GROWTH_BYTES_MAX));
        let mode = match end {
            End::Caller => yamux::Mode::Client,
            End::Host => yamux::Mode::Server,
        };

        let heard = Arc::new(AtomicBool::new(false));
        let pipes = Pipes::new(Box::new(reader), Box::new(writer), heard.clone());
        let (open_sender, open_receiver) = mpsc::channel(STREAMS_MAX);
        let (accepted_sender, accepted_receiver) = mpsc::channel(ACCEPTED_MAX);
        let (fate_sender, fate_receiver) = watch::channel(None);
        let closing = CancellationToken::new();

        let driver = Driver {
            connection: yamux::Connection::new(pipes.compat(), config, mode),
            open_requests: open_receiver,
            opening: None,
            accepted: accepted_sender,
            accepted_slots: Arc::new(Semaphore::new(ACCEPTED_MAX)),
            fate: Fate(fate_receiver.clone()),
        };
        tokio::spawn(driver.run(heard, closing.clone(), fate_sender));

        Self {
            open_requests: open_sender,
            open_slots: Arc::new(Semaphore::new(STREAMS_MAX)),
            accepted: Arc::new(Mutex::new(accepted_receiver)),
            fate: Fate(fate_receiver),
            _close_on_drop: Arc::new(closing.clone().drop_guard()),
            closing,
        }
    }

    /// Opens a stream, which takes no round trip. The other end learns of the stream with its first
    /// message, so this end has to send first. Waits while [`STREAMS_MAX`] streams are open.
    ///
    /// Fails if the tunnel has closed.
    pub async fn open(&self) -> Result<Stream, TunnelError> {
        let request = async {
            let slot = self.open_slots.clone().acquire_owned().await.ok()?;
            let (reply, stream) = oneshot::channel();
            self.open_requests.send(OpenRequest { slot, reply }).await.ok()?;
            stream.await.ok()
        };

        tokio::select! {
            Some(stream) = request => Ok(stream),
            reason = self.closed() => Err(reason),
        }
    }

    /// Waits for the next stream that the other end opens. This method is cancel safe.
    ///
    /// Fails if the tunnel has closed and no stream is waiting.
    pub async fn accept(&self) -> Result<Stream, TunnelError> {
        let stream = self.accepted.lock().await.recv().await;
        match stream {
            Some(stream) => Ok(stream),
            None => Err(self.closed().await),
        }
    }

    /// Waits until the tunnel has closed, and returns the reason. A dead link is noticed after a
    /// minute. This method is cancel safe.
    pub async fn closed(&self) -> TunnelError {
        self.fate.closed().await
    }

    /// Writes the messages that the streams have queued, and closes the tunnel. A process calls
    /// this before it exits, so that its last messages are not lost.
    pub async fn close(&self) {
        self.closing.cancel();
        self.closed().await;
    }
}

impl Driver {
    /// Runs the connection until it fails or `closing` is cancelled, and publishes the reason.
    async fn run(
        mut self,
        heard: Arc<AtomicBool>,
        closing: CancellationToken,
        fate: watch::Sender<Option<TunnelError>>,
    ) {
        let reason = tokio::select! {
            reason = poll_fn(|context| self.poll(context)) => Some(reason),
            reason = silence(&heard) => Some(reason),
            () = closing.cancelled() => None,
        };

        if reason.is_none() {
            let close = poll_fn(|context| self.connection.poll_close(context));
            let _ = tokio::time::timeout(CLOSE_TIMEOUT, close).await;
        }
        fate.send_replace(Some(reason.unwrap_or(TunnelError::Closed)));
    }

    /// Opens the requested streams, and moves frames in both directions. Returns the reason once
    /// the connection has ended.
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<TunnelError> {
        while let Poll::Ready(opened) = self.poll_open(context) {
            if let Err(error) = opened {
                return Poll::Ready(describe(&error));
            }
        }

        loop {
            let stream = match ready!(self.connection.poll_next_inbound(context)) {
                Some(Ok(stream)) => stream,
                Some(Err(error)) => return Poll::Ready(describe(&error)),
                None => return Poll::Ready(TunnelError::Closed),
            };

            // A stream that gets no slot is dropped, which resets it.
            if let Ok(slot) = self.accepted_slots.clone().try_acquire_owned() {
                let _ = self.accepted.try_send(Stream::new(stream, self.fate.clone(), slot));
            }
        }
    }

    /// Serves one request for a new stream.
    fn poll_open(&mut self, context: &mut Context<'_>) -> Poll<Result<(), ConnectionError>> {
        if self.opening.is_none() {
            self.opening = ready!(self.open_requests.poll_recv(context));
        }
        if self.opening.is_none() {
            // All handles are gone, so the tunnel is about to close.
            return Poll::Pending;
        }

        let stream = ready!(self.connection.poll_new_outbound(context))?;
        if let Some(request) = self.opening.take() {
            let _ = request.reply.send(Stream::new(stream, self.fate.clone(), request.slot));
        }
        Poll::Ready(Ok(()))
    }
}

/// Waits until nothing has set `heard` for [`SILENT_CHECKS_MAX`] checks, and returns the error.
async fn silence(heard: &AtomicBool) -> TunnelError {
    let mut silent_checks = 0;
    while silent_checks < SILENT_CHECKS_MAX {
        tokio::time::sleep(CHECK_INTERVAL).await;
        silent_checks = if heard.swap(false, Ordering::Relaxed) { 0 } else { silent_checks + 1 };
    }
    TunnelError::Silent { seconds: SILENT_CHECKS_MAX * CHECK_INTERVAL.as_secs() }
}

/// Converts an error of yamux. A connection that ends in the middle of a frame is merely closed.
fn describe(error: &ConnectionError) -> TunnelError {
    if matches!(
        error,
        ConnectionError::Closed
            | ConnectionError::Io(_)
            | ConnectionError::Decode(yamux::FrameDecodeError::Io(_))
    ) {
        TunnelError::Closed
    } else {
        TunnelError::Protocol(error.to_string())
    }
}
