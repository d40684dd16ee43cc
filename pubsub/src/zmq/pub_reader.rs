//! The one connection between PUB and the ZMTP proxy of the fan-out, and the queue of every
//! subscriber behind it.
//!
//! ```text
//!   PUB ─ unix ─▶ reader ─┬─▶ queue ─▶ subscriber task ─▶ TCP
//!                         ├─▶ queue ─▶ subscriber task ─▶ TCP        a frame is held once, however many queues it waits in
//!                         └─▶ …
//! ```
//!
//! **Invariants.** A registered subscriber gets every frame that the PUB reader reads from then on,
//! in order, or is disconnected. The reader never waits: a queue that is not drained reaches its
//! bound and is closed. The total of all queues is bounded, too.

use super::frame::message;
use super::inner;
use super::limits::ConnectionLimits;
use super::publish::{DATA, Hub, PROBE, read_header};
use super::stream::{FrameReader, StreamError, write_all};
use super::subscribe::SUBSCRIBE;
use bytes::{Buf, Bytes};
use parking_lot::Mutex;
use saltern_wire::limits::FANOUT_FRAME_BYTES_MAX;
use std::collections::{HashMap, VecDeque};
use std::io::{ErrorKind, IoSlice};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use tokio::net::TcpStream;
use tokio::sync::Notify;

/// Most bytes that wait for all subscribers together. Above it, a subscriber with more than an
/// equal share is cut: a thousand stuck subscribers must not take the memory of a master. Counted
/// as if each held its own copy, so it is never too little.
const WAITING_BYTES_MAX: usize = 512 * FANOUT_FRAME_BYTES_MAX;

/// Frames that one write takes from a queue.
const WRITE_SLICES: usize = 16;

/// Shorter frames are copied out of the buffer that they were read into, which they would keep
/// whole.
const FRAME_COPIED_BYTES: usize = 2048;

/// Why the PUB reader closed a queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum QueueEnd {
    /// It was not drained.
    Evicted,
    /// A frame is missing.
    Gapped,
}

/// What waits for one subscriber.
#[derive(Debug, Default)]
struct Queue {
    frames: VecDeque<Bytes>,
    bytes: usize,
    /// Bytes that the connection has taken so far.
    written: u64,
    end: Option<QueueEnd>,
}

/// One subscriber's queue, between the PUB reader and its subscriber task.
#[derive(Debug, Default)]
pub(super) struct SubscriberQueue {
    queue: Mutex<Queue>,
    /// Notified when a frame is queued or the queue is closed.
    bell: Notify,
}

/// The state of a queue after a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct WriteStatus {
    /// Whether anything waits.
    pub(super) waits: bool,
    /// Bytes that the connection has taken so far.
    pub(super) written: u64,
    /// Whether it is over.
    pub(super) end: Option<QueueEnd>,
}

impl SubscriberQueue {
    /// Waits until a frame is queued or the queue is closed.
    pub(super) async fn rung(&self) {
        self.bell.notified().await;
    }

    /// Its current state.
    pub(super) fn status(&self) -> WriteStatus {
        let queue = self.queue.lock();
        WriteStatus { waits: !queue.frames.is_empty(), written: queue.written, end: queue.end }
    }
}

/// The queues of all subscribers.
#[derive(Debug, Default)]
pub(super) struct Subscribers {
    queues: Mutex<HashMap<u64, Arc<SubscriberQueue>>>,
    next: AtomicU64,
    /// Bytes that wait in all of them.
    waiting_bytes: AtomicUsize,
}

impl Subscribers {
    /// How many there are.
    pub(super) fn count(&self) -> usize {
        self.queues.lock().len()
    }

    /// Registers a new queue that starts with an empty message: a subscriber that reads it has
    /// missed nothing since.
    pub(super) fn join(hub: &Arc<Hub>) -> Registration {
        let subscriber = Arc::new(SubscriberQueue::default());
        let welcome = message(&[]);
        hub.subscribers.waiting_bytes.fetch_add(welcome.len(), Relaxed);
        {
            let mut queue = subscriber.queue.lock();
            queue.bytes = welcome.len();
            queue.frames.push_back(welcome);
        }

        let number = hub.subscribers.next.fetch_add(1, Relaxed);
        hub.subscribers.queues.lock().insert(number, subscriber.clone());
        Registration { hub: hub.clone(), number, subscriber }
    }

    /// Queues a frame for every subscriber.
    fn distribute(&self, frame: &Bytes, limits: &ConnectionLimits) {
        let queues = self.queues.lock();
        let share = WAITING_BYTES_MAX / queues.len().max(1);
        for subscriber in queues.values() {
            let mut queue = subscriber.queue.lock();
            if queue.end.is_some() {
                continue;
            }

            queue.bytes += frame.len();
            queue.frames.push_back(frame.clone());
            let all = self.waiting_bytes.fetch_add(frame.len(), Relaxed) + frame.len();
            let crowded = all > WAITING_BYTES_MAX && queue.bytes > share;
            if crowded || queue.bytes > limits.subscriber_queue_bytes_max {
                self.end(&mut queue, QueueEnd::Evicted);
            }

            drop(queue);
            subscriber.bell.notify_one();
        }
    }

    /// A frame is or may be missing: disconnects all subscribers, so that they catch up over their
    /// sessions.
    fn cut_all(&self) {
        for subscriber in self.queues.lock().values() {
            let mut queue = subscriber.queue.lock();
            if queue.end.is_none() {
                self.end(&mut queue, QueueEnd::Gapped);
            }
            drop(queue);
            subscriber.bell.notify_one();
        }
    }

    /// Frees the queued frames at once, without waiting for the subscriber task.
    fn end(&self, queue: &mut Queue, end: QueueEnd) {
        self.waiting_bytes.fetch_sub(queue.bytes, Relaxed);
        (queue.frames, queue.bytes, queue.end) = (VecDeque::new(), 0, Some(end));
    }
}

/// A subscriber's registration; removed when dropped.
pub(super) struct Registration {
    hub: Arc<Hub>,
    number: u64,
    subscriber: Arc<SubscriberQueue>,
}

impl Registration {
    /// Its queue.
    pub(super) fn queue(&self) -> &SubscriberQueue {
        &self.subscriber
    }

    /// Writes what the connection takes now.
    pub(super) fn flush(&self, outer: &TcpStream) -> Result<WriteStatus, StreamError> {
        let mut queue = self.subscriber.queue.lock();
        if queue.frames.is_empty() {
            return Ok(WriteStatus { waits: false, written: queue.written, end: queue.end });
        }

        let slices: Vec<_> =
            queue.frames.iter().take(WRITE_SLICES).map(|frame| IoSlice::new(frame)).collect();
        let written = match outer.try_write_vectored(&slices) {
            Ok(written) => written,
            Err(error) if error.kind() == ErrorKind::WouldBlock => 0,
            Err(error) => return Err(error.into()),
        };
        self.hub.subscribers.waiting_bytes.fetch_sub(written, Relaxed);
        queue.bytes -= written;
        queue.written += written as u64;

        let mut left = written;
        while let Some(frame) = queue.frames.front_mut() {
            if left < frame.len() {
                frame.advance(left);
                break;
            }
            left -= frame.len();
            queue.frames.pop_front();
        }

        if queue.frames.is_empty() {
            queue.frames = VecDeque::new();
        }

        Ok(WriteStatus { waits: !queue.frames.is_empty(), written: queue.written, end: queue.end })
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.hub.subscribers.queues.lock().remove(&self.number);
        let bytes = self.subscriber.queue.lock().bytes;
        self.hub.subscribers.waiting_bytes.fetch_sub(bytes, Relaxed);
    }
}

/// Connects to PUB, and carries frames to the queues until that connection ends, which it does with
/// this process.
pub(super) async fn carry(hub: &Hub) -> StreamError {
    let error = match enter(hub).await {
        Ok((stream, ahead, newest)) => {
            let mut frames = FrameReader::resume(&stream, ahead, FANOUT_FRAME_BYTES_MAX).greedy();
            hub.handle_in_force();
            distribute(hub, &mut frames, newest).await
        }
        Err(error) => error,
    };

    hub.handle_pub_lost();
    hub.subscribers.cut_all();
    error
}

/// Subscribes to everything and waits for that to take effect: PUB handles subscriptions in order,
/// so after a probe the reader gets every frame. Returns the number of the newest frame before the
/// probe.
async fn enter(hub: &Hub) -> Result<(tokio::net::UnixStream, bytes::BytesMut, u64), StreamError> {
    let (stream, ahead) = inner::enter(&hub.publisher, "SUB", &[], "PUB").await?;
    for topic in [DATA, PROBE] {
        write_all(&stream, &mut message(&[SUBSCRIBE, topic])).await?;
    }

    let mut frames = FrameReader::resume(&stream, ahead, FANOUT_FRAME_BYTES_MAX);
    let newest = loop {
        let frame = frames.next().await?;
        if frame.more {
            let header = read_header(frame.body());
            let frame = frames.next().await?;
            if header.is_some_and(|(kind, _)| kind == DATA) {
                hub.handle_taken(frame.body().len());
            }
        } else if let Some((PROBE, number)) = read_header(frame.body()) {
            break number;
        }
    };

    let ahead = frames.into_buffer();
    Ok((stream, ahead, newest))
}

/// Carries frames until something ends it.
async fn distribute(
    hub: &Hub,
    frames: &mut FrameReader<'_, tokio::net::UnixStream>,
    mut newest: u64,
) -> StreamError {
    let mut header = None;
    loop {
        let frame = match frames.next().await {
            Ok(frame) => frame,
            Err(error) => return error,
        };
        if frame.more {
            header = read_header(frame.body());
            continue;
        }

        // A probe that was under way when it was no longer wanted has no header.
        let Some((DATA, number)) = header.take() else { continue };
        hub.handle_taken(frame.body().len());
        if number != newest + 1 {
            hub.subscribers.cut_all();
        }

        newest = number;
        let raw = if frame.raw.len() < FRAME_COPIED_BYTES {
            Bytes::copy_from_slice(&frame.raw)
        } else {
            frame.raw
        };
        hub.subscribers.distribute(&raw, &hub.limits);
    }
}
