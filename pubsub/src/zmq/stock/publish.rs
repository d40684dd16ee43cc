//! The publish port for stock minions. Each publication goes to one connection only.
//!
//! A minion subscribes to everything, and then expects messages of one frame. With `zmq_filtering`
//! it subscribes to the topic `broadcast` and to a hash of its id, and expects a topic frame before
//! each message. It accepts every job under `broadcast`, so the hash is not needed.

use super::StockConnection;
use super::connection::{Connection, Ended, Handle, Outgoing, PING, Queue};
use crate::admission::limiter::ConnectionLimiter;
use crate::zmq::disconnect::DisconnectReason;
use crate::zmq::frame::{Frame, FrameError, encode_header};
use crate::zmq::stream::{FrameReader, StreamError};
use bytes::Bytes;
use saltern_wire::cast;
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, mpsc};

/// The time within which a peer must subscribe. After a reconnect, libzmq subscribes only when the
/// minion's main thread next uses the socket, which can take long on a busy host.
const SUBSCRIBE_TIMEOUT: Duration = Duration::from_secs(60);

/// The topic frame for a minion with `zmq_filtering`.
const TOPIC_FRAME: Bytes = Bytes::from_static(b"\x01\x09broadcast");

/// The size from which a publication takes a second at 128 kbit/s, so that the time to live of the
/// previous ping could run out before it has arrived.
const SLOW_PUBLICATION_BYTES: usize = 16 * 1024;

/// A ping without a time to live, which stops the peer's timer.
const UNLIMITED_PING: Bytes = Bytes::from_static(b"\x04\x07\x04PING\x00\x00");

/// A connection on which a stock minion has subscribed to jobs. Dropping it closes the connection.
/// The peer is pinged in the background.
pub struct PublishConnection {
    handle: Handle,
    subscription: Subscription,
    /// The number of bytes that may still be queued.
    queue_space: Arc<Semaphore>,
    limiter: Arc<ConnectionLimiter>,
}

/// A subscription through which a minion receives jobs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Subscription {
    Everything,
    Broadcast,
}

impl PublishConnection {
    /// Returns the peer's address.
    pub fn peer(&self) -> SocketAddr {
        self.handle.peer
    }

    /// Queues `publication`, and returns whether it did. If not, the connection is closed: either
    /// it already was, or the peer has left too much unread.
    pub fn send(&self, publication: Vec<u8>) -> bool {
        let Handle { peer, queue, closed, .. } = &self.handle;
        if closed.is_cancelled() || queue.is_closed() {
            return false;
        }

        let len = publication.len();
        let mut pieces = VecDeque::new();
        if len >= SLOW_PUBLICATION_BYTES {
            pieces.push_back(UNLIMITED_PING);
        }
        if self.subscription == Subscription::Broadcast {
            pieces.push_back(TOPIC_FRAME);
        }
        pieces.extend([encode_header(len).into(), publication.into(), PING]);

        let queue_space = Arc::clone(&self.queue_space);
        if let Ok(permit) = queue_space.try_acquire_many_owned(cast::saturating::<u32>(len))
            && queue.try_send(Outgoing { pieces, _permit: Some(permit) }).is_ok()
        {
            return true;
        }

        let ConnectionLimiter { violation_log, port, .. } = &*self.limiter;
        violation_log.record_disconnect(peer.ip(), *port, &DisconnectReason::Evicted);
        closed.cancel();
        false
    }

    /// Records that an accepted minion is behind this connection. A full port then no longer closes
    /// it to admit another.
    pub fn authenticated(&self) {
        self.handle.permit.mark_authenticated();
    }

    /// Waits until the connection has closed. Cancel safe.
    pub async fn closed(&self) {
        self.handle.closed.cancelled().await;
    }
}

/// Serves a connection to the publish port until it ends. Hands it to the application through
/// `accepted` once it has subscribed.
pub(super) async fn serve(
    connection: Connection,
    accepted: mpsc::UnboundedSender<StockConnection>,
) {
    let read = |reader, queue| read_subscriptions(&connection, reader, queue, accepted);
    connection.run("PUB", "SUB", read).await;
}

async fn read_subscriptions(
    connection: &Connection,
    mut reader: FrameReader<'_, TcpStream>,
    queue: Queue,
    accepted: mpsc::UnboundedSender<StockConnection>,
) -> Ended {
    let subscribed = next_subscription(connection, &mut reader, &queue);
    let subscription = tokio::time::timeout(SUBSCRIBE_TIMEOUT, subscribed)
        .await
        .map_err(|_| DisconnectReason::TimedOut(SUBSCRIBE_TIMEOUT.as_millis()))??;

    let limiter = Arc::clone(&connection.limiter);
    let handed_out = StockConnection::Publish(PublishConnection {
        handle: connection.handle(queue.clone()),
        subscription,
        queue_space: Arc::new(Semaphore::new(limiter.limits.subscriber_queue_bytes_max)),
        limiter,
    });
    accepted.send(handed_out).map_err(|_| DisconnectReason::Dropped)?;

    // A minion never changes its subscription, but its pongs have to be read.
    loop {
        next_subscription(connection, &mut reader, &queue).await?;
    }
}

async fn next_subscription(
    connection: &Connection,
    reader: &mut FrameReader<'_, TcpStream>,
    queue: &Queue,
) -> Result<Subscription, StreamError> {
    loop {
        let frame = connection.next_frame(reader, queue).await?;
        if let Some(subscription) = parse_subscription(&frame)? {
            return Ok(subscription);
        }
    }
}

/// Parses a subscription, which is a message in ZMTP 3.0 and a command in ZMTP 3.1. Returns `None`
/// for another topic, and for a cancellation.
///
/// Fails for every other frame.
pub(super) fn parse_subscription(frame: &Frame) -> Result<Option<Subscription>, FrameError> {
    let subscribe: &[u8] = if frame.is_command { b"\x09SUBSCRIBE" } else { b"\x01" };
    let cancel: &[u8] = if frame.is_command { b"\x06CANCEL" } else { b"\x00" };
    if frame.has_more {
        return Err(FrameError::Multipart);
    }

    match frame.body().strip_prefix(subscribe) {
        Some(b"") => Ok(Some(Subscription::Everything)),
        Some(b"broadcast") => Ok(Some(Subscription::Broadcast)),
        Some(_) => Ok(None),
        None if frame.body().starts_with(cancel) => Ok(None),
        None => Err(FrameError::Unexpected("a subscription")),
    }
}
