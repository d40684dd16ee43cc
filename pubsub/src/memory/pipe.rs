//! One direction of an in-memory connection: a bounded queue of complete messages, on a route that
//! may be blocked.

use super::SharedNetwork;
use bytes::Bytes;
use saltern_system::lock::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use tokio::sync::Notify;

/// The number of bytes charged for each message in addition to its length, so that the number of
/// empty messages is bounded too.
const OVERHEAD_BYTES: usize = 64;

/// The messages in transit on a pipe, and the reason why the pipe closed, if it has.
struct Queue {
    messages: VecDeque<Bytes>,
    bytes: usize,
    /// The reason why the sender closed the pipe. Queued messages are still delivered.
    close_reason: Option<String>,
    /// The reason why the connection was reset. Queued messages are lost.
    reset_reason: Option<String>,
    /// The reason why the receiver left. As with a TCP reset, the sender only notices once the
    /// route back to it is open.
    abandoned: Option<String>,
}

/// One direction of a connection between two hosts.
pub(super) struct Pipe {
    network: Arc<SharedNetwork>,
    from: String,
    to: String,
    bytes_max: usize,
    queue: Mutex<Queue>,
    changed: Notify,
}

/// The result of trying to queue a message on a pipe.
pub(super) enum TrySendOutcome {
    /// The message was queued.
    Queued,
    /// The queue is full. The message is handed back.
    Full(Bytes),
    /// The connection is closed, for the given reason.
    Closed(String),
}

impl Pipe {
    pub(super) fn new(
        network: Arc<SharedNetwork>,
        from: &str,
        to: &str,
        bytes_max: usize,
    ) -> Arc<Self> {
        let queue = Queue {
            messages: VecDeque::new(),
            bytes: 0,
            close_reason: None,
            reset_reason: None,
            abandoned: None,
        };
        let from = from.to_owned();
        let to = to.to_owned();
        let pipe =
            Self { network, from, to, bytes_max, queue: Mutex::new(queue), changed: Notify::new() };
        let pipe = Arc::new(pipe);
        pipe.network.state.lock().register(&pipe);
        pipe
    }

    /// Returns whether this pipe connects hosts `a` and `b`, in either direction.
    pub(super) fn connects(&self, a: &str, b: &str) -> bool {
        (self.from == a && self.to == b) || (self.from == b && self.to == a)
    }

    /// Wakes the waiting sender and receiver so that they check the pipe again.
    pub(super) fn wake(&self) {
        self.changed.notify_waiters();
    }

    /// Queues a message if the queue has capacity for it. An empty queue accepts a message of any
    /// size.
    pub(super) fn try_send(&self, message: Bytes) -> TrySendOutcome {
        let return_route_open = self.network.is_route_open(&self.to, &self.from);
        let mut queue = self.queue.lock();
        let abandoned = if return_route_open { queue.abandoned.as_ref() } else { None };
        if let Some(cause) =
            queue.reset_reason.as_ref().or(queue.close_reason.as_ref()).or(abandoned)
        {
            return TrySendOutcome::Closed(cause.clone());
        }

        let cost = message.len() + OVERHEAD_BYTES;
        if queue.bytes > 0 && queue.bytes + cost > self.bytes_max {
            return TrySendOutcome::Full(message);
        }

        queue.bytes += cost;
        queue.messages.push_back(message);
        drop(queue);
        self.wake();
        TrySendOutcome::Queued
    }

    /// Queues a message, waiting while the queue is full. Fails with the reason if the pipe is
    /// closed.
    pub(super) async fn send(&self, mut message: Bytes) -> Result<(), String> {
        loop {
            let changed = self.changed.notified();
            tokio::pin!(changed);
            changed.as_mut().enable();
            match self.try_send(message) {
                TrySendOutcome::Queued => return Ok(()),
                TrySendOutcome::Closed(cause) => return Err(cause),
                TrySendOutcome::Full(returned) => message = returned,
            }
            changed.await;
        }
    }

    /// Waits until the route is open and a message is queued, and returns that message. Fails with
    /// the reason if the pipe is closed. Cancel safe.
    pub(super) async fn recv(&self) -> Result<Bytes, String> {
        loop {
            let changed = self.changed.notified();
            tokio::pin!(changed);
            changed.as_mut().enable();
            if let Some(outcome) = self.try_recv() {
                return outcome;
            }
            changed.await;
        }
    }

    /// Returns the next message, or the reason why the pipe is closed. Returns `None` if the
    /// receiver has to wait.
    fn try_recv(&self) -> Option<Result<Bytes, String>> {
        let route_open = self.network.is_route_open(&self.from, &self.to);
        let mut queue = self.queue.lock();
        if let Some(cause) = &queue.reset_reason {
            return Some(Err(cause.clone()));
        }
        if !route_open {
            return None;
        }
        let Some(message) = queue.messages.pop_front() else {
            return queue.close_reason.clone().map(Err);
        };

        queue.bytes -= message.len() + OVERHEAD_BYTES;
        drop(queue);
        self.wake();
        Some(Ok(message))
    }

    /// Closes the pipe gracefully. The receiver still gets the queued messages.
    pub(super) fn close(&self, cause: &str) {
        self.queue.lock().close_reason.get_or_insert_with(|| cause.to_owned());
        self.wake();
    }

    /// Closes the pipe immediately and discards the queued messages.
    pub(super) fn reset(&self, cause: &str) {
        {
            let mut queue = self.queue.lock();
            queue.reset_reason.get_or_insert_with(|| cause.to_owned());
            queue.messages.clear();
            queue.bytes = 0;
        }
        self.wake();
    }

    /// Records that the receiver was dropped.
    pub(super) fn abandon(&self, cause: &str) {
        self.queue.lock().abandoned.get_or_insert_with(|| cause.to_owned());
        self.wake();
    }

    /// Returns whether the pipe is closed from the sender's point of view.
    pub(super) fn is_closed(&self) -> bool {
        let return_route_open = self.network.is_route_open(&self.to, &self.from);
        let queue = self.queue.lock();
        queue.reset_reason.is_some()
            || queue.close_reason.is_some()
            || (queue.abandoned.is_some() && return_route_open)
    }
}
