//! Message-based connections of a simulated machine, on top of turmoil's TCP.
//!
//! **Invariants.** Each message is one TCP segment, so a cancelled send never leaves a partial
//! message, and a cancelled receive loses nothing. All connections of a boot are tracked in the
//! order in which they were opened.
//!
//! **Caveats.** turmoil drops segments during a partition and never retransmits them. A connection
//! that lost a segment stays silent forever, like a half-open one. Writers give up after
//! [`SEND_TIMEOUT`], as with TCP_USER_TIMEOUT, but readers must detect the silence themselves.
//! Dialling a dead host fails only after [`CONNECT_TIMEOUT`].

use bytes::{Buf, BufMut, Bytes, BytesMut};
use parking_lot::Mutex;
use saltern_wire::cast;
use saltern_wire::io::{Address, Link, LinkReceiver, LinkSender, TransportError};
use std::io::{Error, ErrorKind};
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::Poll;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_util::sync::{CancellationToken, DropGuard};
use turmoil::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use turmoil::net::{TcpListener, TcpStream};

/// The timeout for opening a connection. It equals the sum of the kernel's first SYN retries.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// The delay before a lost SYN is sent again.
const SYN_RETRY: Duration = Duration::from_secs(1);

/// The time for which a write may wait for buffer space. It plays the role of TCP_USER_TIMEOUT.
const SEND_TIMEOUT: Duration = Duration::from_secs(10);

/// The size of the buffer for one read, in bytes.
const READ_BYTES: usize = 4 * 1024;

/// The size of the length prefix of each message, in bytes.
const HEADER_BYTES: usize = 4;

/// All open connections of one machine during one boot, in the order in which they were opened.
///
/// This list lets a crash close the connections in a deterministic order. Otherwise turmoil would
/// close them as their tasks are dropped, and tokio's drop order depends on how many tasks the
/// whole process has started.
#[derive(Clone, Default)]
pub struct Connections(Arc<Mutex<SocketList>>);

#[derive(Default)]
struct SocketList {
    sockets: Vec<Weak<Socket>>,
    /// Whether the machine is going down. New connections are then closed at once.
    is_closed: bool,
}

impl Connections {
    /// Closes all connections, oldest first. Call this from the machine's software, and crash the
    /// machine after the same step.
    pub fn close_all(&self) {
        let mut open = self.0.lock();
        open.is_closed = true;
        open.sockets
            .drain(..)
            .filter_map(|socket| socket.upgrade())
            .for_each(|socket| socket.close());
    }

    /// Tracks a new connection. It is closed at once if the machine is going down.
    fn add(&self, stream: TcpStream) -> Arc<Socket> {
        let (read, write) = stream.into_split();
        let socket =
            Arc::new(Socket { read: Mutex::new(Some(read)), write: Mutex::new(Some(write)) });
        let mut open = self.0.lock();
        if open.is_closed {
            socket.close();
            return socket;
        }

        // Forget dropped sockets before the list would have to grow.
        if open.sockets.len() == open.sockets.capacity() {
            open.sockets.retain(|socket| socket.strong_count() > 0);
        }

        open.sockets.push(Arc::downgrade(&socket));
        socket
    }
}

/// One TCP connection. Each half belongs to one reader or writer, and is `None` once it is closed.
pub(super) struct Socket {
    read: Mutex<Option<OwnedReadHalf>>,
    write: Mutex<Option<OwnedWriteHalf>>,
}

impl Socket {
    fn close(&self) {
        drop(self.write.lock().take());
        drop(self.read.lock().take());
    }
}

/// Returns the error for I/O on a socket that was closed because its machine is going down.
fn shutdown_error() -> Error {
    Error::new(ErrorKind::ConnectionAborted, "this machine is being taken down")
}

pub(super) fn closed(peer: &str, cause: impl ToString) -> TransportError {
    TransportError::Closed { peer: peer.into(), cause: cause.to_string() }
}

pub(super) fn timed_out(peer: &str, after: Duration) -> TransportError {
    TransportError::TimedOut { peer: peer.into(), after_ms: cast::millis(after) }
}

/// Opens a connection to `address`.
///
/// turmoil refuses a connection at once if a partition drops the SYN. A real client would get no
/// reply and retry, so this function retries too, until [`CONNECT_TIMEOUT`].
///
/// Fails if the host is unknown, if it refuses the connection, or on timeout.
pub(super) async fn connect(
    connections: &Connections,
    address: &Address,
) -> Result<Arc<Socket>, TransportError> {
    let target = (address.host(), address.port());
    let dial = async {
        loop {
            let before = turmoil::sim_elapsed();
            match TcpStream::connect(target).await {
                // A refusal that took no simulated time comes from a partition, not from the peer.
                Err(error)
                    if error.kind() == ErrorKind::ConnectionRefused
                        && turmoil::sim_elapsed() == before =>
                {
                    tokio::time::sleep(SYN_RETRY).await;
                }
                outcome => return outcome,
            }
        }
    };

    match tokio::time::timeout(CONNECT_TIMEOUT, dial).await {
        Ok(Ok(stream)) => Ok(connections.add(stream)),
        Ok(Err(error)) if error.kind() == ErrorKind::NotFound => {
            Err(TransportError::Address { address: address.clone(), source: error })
        }
        Ok(Err(error)) => Err(closed(&address.to_string(), error)),
        Err(_) => Err(timed_out(&address.to_string(), CONNECT_TIMEOUT)),
    }
}

/// Listens on the port of `bind` on all addresses of the host, which is all that turmoil supports.
///
/// Fails if the port cannot be bound.
pub(super) async fn bind_port(bind: &Address) -> Result<TcpListener, TransportError> {
    TcpListener::bind(("0.0.0.0", bind.port()))
        .await
        .map_err(|source| TransportError::Address { address: bind.clone(), source })
}

/// Splits a connection into a writer and a reader of messages of at most `bytes_max` bytes.
pub(super) fn halves(
    socket: &Arc<Socket>,
    peer: &str,
    bytes_max: usize,
) -> (MessageWriter, MessageReader) {
    let writer = MessageWriter { socket: Arc::clone(socket), peer: peer.into(), bytes_max };
    let reader = MessageReader {
        socket: Arc::clone(socket),
        peer: peer.into(),
        bytes_max,
        buffer: BytesMut::new(),
    };
    (writer, reader)
}

/// The sending half of a connection, which writes length-prefixed messages.
pub(super) struct MessageWriter {
    socket: Arc<Socket>,
    peer: String,
    bytes_max: usize,
}

impl MessageWriter {
    /// Writes one segment. turmoil accepts all of a segment or none of it.
    async fn write(&self, segment: &[u8]) -> std::io::Result<()> {
        let written = std::future::poll_fn(|cx| match self.socket.write.lock().as_mut() {
            Some(half) => Pin::new(half).poll_write(cx, segment),
            None => Poll::Ready(Err(shutdown_error())),
        });

        match written.await? {
            len if len == segment.len() => Ok(()),
            len => Err(Error::new(
                ErrorKind::WriteZero,
                format!("{len} of {} bytes were taken", segment.len()),
            )),
        }
    }
}

impl Drop for MessageWriter {
    fn drop(&mut self) {
        drop(self.socket.write.lock().take());
    }
}

#[async_trait::async_trait]
impl LinkSender for MessageWriter {
    async fn send(&mut self, message: Bytes) -> Result<(), TransportError> {
        if message.len() > self.bytes_max {
            let cause =
                format!("a message of {} bytes, the limit is {}", message.len(), self.bytes_max);
            return Err(TransportError::Protocol { peer: self.peer.clone(), cause });
        }

        let mut segment = BytesMut::with_capacity(HEADER_BYTES + message.len());
        segment.put_u32(cast::saturating::<u32>(message.len()));
        segment.put(message);
        match tokio::time::timeout(SEND_TIMEOUT, self.write(&segment)).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(error)) => Err(closed(&self.peer, error)),
            Err(_) => Err(timed_out(&self.peer, SEND_TIMEOUT)),
        }
    }
}

/// The receiving half of a connection, which reads length-prefixed messages.
pub(super) struct MessageReader {
    socket: Arc<Socket>,
    peer: String,
    bytes_max: usize,
    buffer: BytesMut,
}

impl Drop for MessageReader {
    fn drop(&mut self) {
        drop(self.socket.read.lock().take());
    }
}

impl MessageReader {
    /// Reads available bytes into the buffer and returns their number, which is 0 at the end of the
    /// stream.
    async fn fill(&mut self) -> std::io::Result<usize> {
        let mut chunk = vec![0; READ_BYTES];
        let mut chunk = ReadBuf::new(&mut chunk);
        std::future::poll_fn(|cx| match self.socket.read.lock().as_mut() {
            Some(half) => Pin::new(half).poll_read(cx, &mut chunk),
            None => Poll::Ready(Err(shutdown_error())),
        })
        .await?;
        self.buffer.extend_from_slice(chunk.filled());
        Ok(chunk.filled().len())
    }

    /// Removes the next message from the buffer, or returns `None` if it is not complete yet. Fails
    /// if the message exceeds the size limit.
    fn take_message(&mut self) -> Result<Option<Bytes>, TransportError> {
        let Some(header) = self.buffer.first_chunk::<HEADER_BYTES>() else { return Ok(None) };
        let len = cast::saturating::<usize>(u32::from_be_bytes(*header));
        if len > self.bytes_max {
            let cause = format!("a message of {len} bytes, the limit is {}", self.bytes_max);
            return Err(TransportError::Protocol { peer: self.peer.clone(), cause });
        }
        if self.buffer.len() < HEADER_BYTES + len {
            return Ok(None);
        }

        self.buffer.advance(HEADER_BYTES);
        Ok(Some(self.buffer.split_to(len).freeze()))
    }
}

#[async_trait::async_trait]
impl LinkReceiver for MessageReader {
    async fn recv(&mut self) -> Result<Bytes, TransportError> {
        loop {
            if let Some(message) = self.take_message()? {
                return Ok(message);
            }

            match self.fill().await {
                Ok(0) => return Err(closed(&self.peer, "the other end closed it")),
                Ok(_) => {}
                Err(error) => return Err(closed(&self.peer, error)),
            }
        }
    }
}

/// Wraps a connection as a [`Link`] for messages of at most `bytes_max` bytes.
pub(super) fn link(socket: &Arc<Socket>, peer: &str, bytes_max: usize) -> Link {
    let (writer, reader) = halves(socket, peer, bytes_max);
    Link { sender: Box::new(writer), receiver: Box::new(reader), peer: peer.into() }
}

/// Accepts connections on `listener` and runs `serve` for each in its own task, with the socket and
/// the peer's address. Dropping the returned guard stops the listener and all these tasks.
pub(super) fn accept_all<F>(
    listener: TcpListener,
    connections: Connections,
    serve: impl Fn(Arc<Socket>, String) -> F + Send + 'static,
) -> DropGuard
where
    F: Future<Output = ()> + Send + 'static,
{
    let stop = CancellationToken::new();
    let guard = stop.clone().drop_guard();

    tokio::spawn(async move {
        loop {
            let accepted = tokio::select! {
                biased;
                () = stop.cancelled() => return,
                accepted = listener.accept() => accepted,
            };

            let Ok((stream, from)) = accepted else { return };
            let served = serve(connections.add(stream), from.to_string());
            let stop = stop.clone();
            tokio::spawn(async move {
                tokio::select! {
                    biased;
                    () = stop.cancelled() => {}
                    () = served => {}
                }
            });
        }
    });

    guard
}
