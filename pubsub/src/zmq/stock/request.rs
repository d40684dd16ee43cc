//! The request port for stock minions. A REQ socket sends an empty frame and then its request, and
//! expects the reply in the same form.

use super::StockConnection;
use super::connection::{Connection, Ended, Handle, Outgoing, Queue};
use super::memory::{REQUEST_BYTES_MAX, RequestMemory, Reservation};
use crate::zmq::disconnect::DisconnectReason;
use crate::zmq::frame::{Frame, FrameError, encode_header};
use crate::zmq::stream::{FrameReader, StreamError};
use bytes::Bytes;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, mpsc};

/// The empty frame before each request and each reply.
const DELIMITER: Bytes = Bytes::from_static(b"\x01\x00");

/// The largest reply, in bytes, that is queued without waiting for the write. Waking the
/// application's thread afterwards would cost as much as answering a small request.
const SMALL_REPLY_BYTES_MAX: usize = 4096;

/// A connection on which a stock minion sends requests, one at a time. Dropping it closes the
/// connection. The peer is pinged in the background, also while a request is being handled.
pub struct RequestConnection {
    handle: Handle,
    requests: mpsc::Receiver<Request>,
    /// The memory of the request that the application is handling.
    reservation: Option<Reservation>,
    /// A single permit, which is taken while a reply is being written.
    writing: Arc<Semaphore>,
}

/// A request, with the memory that is reserved for it unless it is small.
struct Request {
    body: Bytes,
    reservation: Option<Reservation>,
}

impl RequestConnection {
    /// Returns the peer's address.
    pub fn peer(&self) -> SocketAddr {
        self.handle.peer
    }

    /// Returns the next request, or `None` once the connection has closed. Cancel safe.
    ///
    /// The request counts against the port's memory until the next `reply` or `recv`.
    pub async fn recv(&mut self) -> Option<Bytes> {
        self.reservation = None;
        let request = self.requests.recv().await?;
        self.reservation = request.reservation;
        Some(request.body)
    }

    /// Sends the reply to the last request. Waits until the previous reply is written, and for a
    /// large reply also until this one is. Returns early if the connection closes, which the next
    /// `recv` reports.
    pub async fn reply(&mut self, body: Vec<u8>) {
        self.reservation = None;
        let is_large = body.len() > SMALL_REPLY_BYTES_MAX;
        let pieces = [DELIMITER, encode_header(body.len()).into(), body.into()].into();
        let write = async {
            let permit = Arc::clone(&self.writing).acquire_owned().await.ok();
            let queued = self.handle.queue.send(Outgoing { pieces, _permit: permit }).await;
            if queued.is_ok() && is_large {
                drop(self.writing.acquire().await);
            }
        };
        self.handle.closed.run_until_cancelled(write).await;
    }

    /// Records that an accepted minion has sent a request here. A full port then no longer closes
    /// this connection to admit another.
    pub fn authenticated(&self) {
        self.handle.permit.mark_authenticated();
    }

    /// Returns whether the connection has closed, so that a reply would reach no minion.
    pub fn is_closed(&self) -> bool {
        self.handle.closed.is_cancelled()
    }

    /// Waits until the connection has closed. Cancel safe.
    pub async fn closed(&self) {
        self.handle.closed.cancelled().await;
    }
}

/// Serves a connection to the request port until it ends, and hands it to the application through
/// `accepted` together with its first request. Most connections carry only one request, so the
/// application's thread is then woken only once.
pub(super) async fn serve(
    connection: Connection,
    memory: Arc<RequestMemory>,
    accepted: mpsc::UnboundedSender<StockConnection>,
) {
    let read = |reader, queue| read_requests(&connection, reader, queue, &memory, accepted);
    connection.run("ROUTER", "REQ", read).await;
}

async fn read_requests(
    connection: &Connection,
    mut reader: FrameReader<'_, TcpStream>,
    queue: Queue,
    memory: &RequestMemory,
    accepted: mpsc::UnboundedSender<StockConnection>,
) -> Ended {
    let (sender, requests) = mpsc::channel(1);
    let first = read_request(connection, &mut reader, &queue, memory).await?;
    sender.send(first).await.map_err(|_| DisconnectReason::Dropped)?;

    let handed_out = StockConnection::Request(RequestConnection {
        handle: connection.handle(queue.clone()),
        requests,
        reservation: None,
        writing: Arc::new(Semaphore::new(1)),
    });
    accepted.send(handed_out).map_err(|_| DisconnectReason::Dropped)?;

    loop {
        let request = read_request(connection, &mut reader, &queue, memory).await?;
        sender.send(request).await.map_err(|_| DisconnectReason::Dropped)?;
    }
}

/// Reads one request. A large one stays in the socket until there is memory for it.
async fn read_request(
    connection: &Connection,
    reader: &mut FrameReader<'_, TcpStream>,
    queue: &Queue,
    memory: &RequestMemory,
) -> Result<Request, DisconnectReason> {
    reader.set_body_bytes_max(connection.limiter.limits.unauthenticated_frame_bytes_max);
    let delimiter = connection.next_frame(reader, queue).await?;
    check_delimiter(&delimiter).map_err(StreamError::from)?;

    let (frame, reservation) = match connection.next_frame(reader, queue).await {
        Err(StreamError::Frame(FrameError::Large { len, .. })) => {
            let Some(reservation) = memory.reserve(connection.peer.ip(), len).await else {
                let too_large = FrameError::Large { len, max: REQUEST_BYTES_MAX };
                return Err(StreamError::from(too_large).into());
            };

            reader.set_body_bytes_max(reservation.bytes());
            let frame = tokio::select! {
                frame = connection.next_frame(reader, queue) => frame?,
                () = reservation.overdue() => return Err(DisconnectReason::SlowRequest),
            };
            reader.shrink_buffer();
            (frame, Some(reservation))
        }
        frame => (frame?, None),
    };

    let frame = frame.require_single_frame_message().map_err(StreamError::from)?;
    Ok(Request { body: frame.raw.slice_ref(frame.body()), reservation })
}

/// Checks that `frame` is the empty frame with which a request begins.
pub(super) fn check_delimiter(frame: &Frame) -> Result<(), FrameError> {
    if frame.has_more && frame.body().is_empty() {
        return Ok(());
    }
    Err(FrameError::Unexpected("the empty frame before a request"))
}
