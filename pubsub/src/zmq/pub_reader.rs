//! The PUB reader, which reads each broadcast frame from the master's PUB socket once and puts it
//! in the queue of every subscriber.
//!
//! ```text
//!   PUB ─ unix ─▶ reader ─┬─▶ queue ─▶ subscriber task ─▶ TCP
//!                         ├─▶ queue ─▶ subscriber task ─▶ TCP
//!                         └─▶ …
//! ```
//!
//! A frame is held in memory once, however many queues it is in.
//!
//! A registered subscriber either gets every later frame in order, or is disconnected. The reader
//! never waits for a subscriber. A queue that is not drained reaches its limit and is closed. The
//! total size of all queues is limited too.

use super::frame::encode_message;
use super::private_socket;
use super::publish::{DATA, FanoutHub, PROBE, read_header};
use super::socket::PeerSocket;
use super::stream::{FrameReader, Stream, StreamError, write_all};
use super::subscribe::SUBSCRIBE;
use crate::admission::limits::ConnectionLimits;
use bytes::{Buf, Bytes};
use saltern_system::lock::Mutex;
use saltern_wire::limits::FANOUT_FRAME_BYTES_MAX;
use std::collections::{HashMap, VecDeque};
use std::io::{ErrorKind, IoSlice};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use tokio::sync::Notify;

/// The limit on the bytes queued for all subscribers together, so that a thousand stuck subscribers
/// cannot exhaust a master's memory.
///
/// Above the limit, any subscriber with more than an equal share is disconnected. A shared frame is
/// counted once per queue, so the total never underestimates the memory used.
const TOTAL_QUEUED_BYTES_MAX: usize = 512 * FANOUT_FRAME_BYTES_MAX;

/// The maximum number of queued frames that one vectored write sends.
const WRITE_SLICES: usize = 16;

/// The size in bytes below which a frame is copied out of the read buffer. Otherwise a small frame
/// would keep the entire buffer allocated.
const COPY_THRESHOLD_BYTES: usize = 2048;

/// The reason why a subscriber's queue of broadcast frames was closed, which disconnects the
/// subscriber.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum QueueCloseReason {
    /// The subscriber did not read fast enough, and its queue exceeded a limit.
    Evicted,
    /// A broadcast frame was lost, or may have been.
    FrameLost,
}

/// The frames that wait to be written to one subscriber.
#[derive(Debug, Default)]
struct Queue {
    frames: VecDeque<Bytes>,
    bytes: usize,
    /// The total number of bytes written to the subscriber's connection so far.
    written: u64,
    close_reason: Option<QueueCloseReason>,
}

/// One subscriber's queue of broadcast frames. The task that reads the PUB socket fills it, and the
/// subscriber's own task writes it to the connection.
#[derive(Debug, Default)]
pub(super) struct SubscriberQueue {
    queue: Mutex<Queue>,
    /// Notified when a frame is queued or the queue is closed.
    changed: Notify,
}

/// A snapshot of a subscriber's queue, usually taken after a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct WriteStatus {
    /// Whether frames are still queued.
    pub(super) has_pending: bool,
    /// The total number of bytes written to the subscriber's connection so far.
    pub(super) written: u64,
    /// The reason why the queue was closed, or `None` if it is open.
    pub(super) close_reason: Option<QueueCloseReason>,
}

impl SubscriberQueue {
    /// Waits until a frame is queued or the queue is closed.
    pub(super) async fn changed(&self) {
        self.changed.notified().await;
    }

    /// Returns a snapshot of the queue's state.
    pub(super) fn status(&self) -> WriteStatus {
        let queue = self.queue.lock();
        WriteStatus {
            has_pending: !queue.frames.is_empty(),
            written: queue.written,
            close_reason: queue.close_reason,
        }
    }
}

/// The queues of all subscribers.
#[derive(Debug, Default)]
pub(super) struct Subscribers {
    queues: Mutex<HashMap<u64, Arc<SubscriberQueue>>>,
    next_number: AtomicU64,
    /// The total number of bytes in all queues.
    queued_bytes: AtomicUsize,
}

impl Subscribers {
    /// Returns the number of registered subscribers.
    pub(super) fn count(&self) -> usize {
        self.queues.lock().len()
    }

    /// Registers a new subscriber. Its queue starts with an empty welcome message, which signals to
    /// the subscriber that it will get every later frame.
    pub(super) fn register(hub: &Arc<FanoutHub>) -> Registration {
        let subscriber = Arc::new(SubscriberQueue::default());
        let welcome = encode_message(&[]);
        hub.subscribers.queued_bytes.fetch_add(welcome.len(), Relaxed);
        {
            let mut queue = subscriber.queue.lock();
            queue.bytes = welcome.len();
            queue.frames.push_back(welcome);
        }

        let number = hub.subscribers.next_number.fetch_add(1, Relaxed);
        hub.subscribers.queues.lock().insert(number, subscriber.clone());
        Registration { hub: hub.clone(), number, subscriber }
    }

    /// Queues a frame for every subscriber, and closes the queues that exceed a limit as a result.
    fn distribute(&self, frame: &Bytes, limits: &ConnectionLimits) {
        let queues = self.queues.lock();
        let fair_share = TOTAL_QUEUED_BYTES_MAX / queues.len().max(1);
        for subscriber in queues.values() {
            let mut queue = subscriber.queue.lock();
            if queue.close_reason.is_some() {
                continue;
            }

            queue.bytes += frame.len();
            queue.frames.push_back(frame.clone());
            let total_bytes = self.queued_bytes.fetch_add(frame.len(), Relaxed) + frame.len();
            let exceeds_share = total_bytes > TOTAL_QUEUED_BYTES_MAX && queue.bytes > fair_share;
            if exceeds_share || queue.bytes > limits.subscriber_queue_bytes_max {
                self.close_queue(&mut queue, QueueCloseReason::Evicted);
            }

            drop(queue);
            subscriber.changed.notify_one();
        }
    }

    /// Disconnects all subscribers because a broadcast was or may have been lost. Each minion then
    /// fetches what it missed over its two-way session.
    fn disconnect_all(&self) {
        for subscriber in self.queues.lock().values() {
            let mut queue = subscriber.queue.lock();
            if queue.close_reason.is_none() {
                self.close_queue(&mut queue, QueueCloseReason::FrameLost);
            }
            drop(queue);
            subscriber.changed.notify_one();
        }
    }

    /// Closes `queue` and frees its frames immediately, without waiting for the subscriber's task.
    fn close_queue(&self, queue: &mut Queue, reason: QueueCloseReason) {
        self.queued_bytes.fetch_sub(queue.bytes, Relaxed);
        queue.frames = VecDeque::new();
        queue.bytes = 0;
        queue.close_reason = Some(reason);
    }
}

/// A subscriber's entry in the list of queues. Dropping it unregisters the subscriber.
pub(super) struct Registration {
    hub: Arc<FanoutHub>,
    number: u64,
    subscriber: Arc<SubscriberQueue>,
}

impl Registration {
    /// Returns the subscriber's queue.
    pub(super) fn queue(&self) -> &SubscriberQueue {
        &self.subscriber
    }

    /// Writes as many queued bytes to `peer_socket` as it accepts without blocking, and returns
    /// the queue's new state. Fails if the write fails.
    pub(super) fn flush(&self, peer_socket: &PeerSocket) -> Result<WriteStatus, StreamError> {
        let mut queue = self.subscriber.queue.lock();
        if queue.frames.is_empty() {
            return Ok(WriteStatus {
                has_pending: false,
                written: queue.written,
                close_reason: queue.close_reason,
            });
        }

        let slices: Vec<_> =
            queue.frames.iter().take(WRITE_SLICES).map(|frame| IoSlice::new(frame)).collect();
        let written = match peer_socket.try_write(&slices) {
            Ok(written) => written,
            Err(error) if error.kind() == ErrorKind::WouldBlock => 0,
            Err(error) => return Err(error.into()),
        };
        self.hub.subscribers.queued_bytes.fetch_sub(written, Relaxed);
        queue.bytes -= written;
        queue.written += written as u64;

        // Remove the written bytes from the queue. The last frame may be only partly written.
        let mut remaining = written;
        while let Some(frame) = queue.frames.front_mut() {
            if remaining < frame.len() {
                frame.advance(remaining);
                break;
            }
            remaining -= frame.len();
            queue.frames.pop_front();
        }

        // Release the capacity of an empty queue.
        if queue.frames.is_empty() {
            queue.frames = VecDeque::new();
        }

        Ok(WriteStatus {
            has_pending: !queue.frames.is_empty(),
            written: queue.written,
            close_reason: queue.close_reason,
        })
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.hub.subscribers.queues.lock().remove(&self.number);
        let bytes = self.subscriber.queue.lock().bytes;
        self.hub.subscribers.queued_bytes.fetch_sub(bytes, Relaxed);
    }
}

/// Connects to the PUB socket and distributes its frames to the subscribers' queues. The connection
/// normally lasts as long as the process.
///
/// If it is lost, disconnects all subscribers and returns the error.
pub(super) async fn run(hub: &FanoutHub) -> StreamError {
    let error = match subscribe_to_pub(hub).await {
        Ok((stream, read_ahead, last_sequence)) => {
            let mut frames =
                FrameReader::resume(&stream, read_ahead, FANOUT_FRAME_BYTES_MAX).with_large_reads();
            hub.handle_reader_subscribed();
            distribute(hub, &mut frames, last_sequence).await
        }
        Err(error) => error,
    };

    hub.handle_reader_disconnected();
    hub.subscribers.disconnect_all();
    error
}

/// Connects to the PUB socket, subscribes to all frames, and waits for the subscription to take
/// effect.
///
/// PUB never confirms a subscription, so the publisher sends probe messages until one arrives here.
/// Subscriptions are handled in order, so every later frame will arrive too.
///
/// Returns the stream, the bytes read ahead on it, and the sequence number of the last frame
/// published before the probe.
async fn subscribe_to_pub(
    hub: &FanoutHub,
) -> Result<(tokio::net::UnixStream, bytes::BytesMut, u64), StreamError> {
    let (stream, read_ahead) =
        private_socket::connect(&hub.pub_socket_path, "SUB", &[], "PUB").await?;
    for topic in [DATA, PROBE] {
        write_all(&stream, &mut encode_message(&[SUBSCRIBE, topic])).await?;
    }

    // Discard data frames until the first probe arrives.
    let mut frames = FrameReader::resume(&stream, read_ahead, FANOUT_FRAME_BYTES_MAX);
    let last_sequence = loop {
        let frame = frames.next().await?;
        if frame.has_more {
            let header = read_header(frame.body());
            let frame = frames.next().await?;
            if header.is_some_and(|(kind, _)| kind == DATA) {
                hub.handle_frame_read(frame.body().len());
            }
        } else if let Some((PROBE, sequence)) = read_header(frame.body()) {
            break sequence;
        }
    };

    let read_ahead = frames.into_buffer();
    Ok((stream, read_ahead, last_sequence))
}

/// Reads numbered frames from the PUB socket and queues them for all subscribers. Returns the error
/// that ends the stream.
///
/// A gap in the sequence numbers, which continue from `last_sequence`, disconnects all subscribers.
async fn distribute(
    hub: &FanoutHub,
    frames: &mut FrameReader<'_, tokio::net::UnixStream>,
    mut last_sequence: u64,
) -> StreamError {
    let mut header = None;
    loop {
        let frame = match frames.next().await {
            Ok(frame) => frame,
            Err(error) => return error,
        };

        // Each data frame is preceded by a header frame with its sequence number.
        if frame.has_more {
            header = read_header(frame.body());
            continue;
        }

        // Skip frames without a header. They are probes that were still in flight when the
        // subscription took effect.
        let Some((DATA, sequence)) = header.take() else { continue };
        hub.handle_frame_read(frame.body().len());
        if sequence != last_sequence + 1 {
            hub.subscribers.disconnect_all();
        }

        last_sequence = sequence;

        // Copy a small frame, so that it does not keep the whole read buffer allocated.
        let raw = if frame.raw.len() < COPY_THRESHOLD_BYTES {
            Bytes::copy_from_slice(&frame.raw)
        } else {
            frame.raw
        };
        hub.subscribers.distribute(&raw, &hub.limits);
    }
}
