//! Batched Raft ReadIndex, which confirms for many callers at once that this master's tables are up
//! to date.
//!
//! Each request is served by a ReadIndex that began after the request was made. Requests that queue
//! up in the meantime share the next ReadIndex, so a burst of callers costs only a few round trips.
//! Each request has its own deadline.

use super::{Consensus, LEADER_POLL, ProposeError};
use crate::mesh::message::{Channel, Request, Response};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use saltern_system::lock::Mutex;
use saltern_wire::LogIndex;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

/// The maximum number of callers that wait for a ReadIndex. More are refused, because a longer
/// queue would not be served any faster.
const WAITING_MAX: usize = 8192;

/// The maximum number of callers that share one ReadIndex.
const BATCH_MAX: usize = 1024;

/// The maximum number of ReadIndex rounds in flight. This is enough to start one every few
/// milliseconds, even with the longest round trips.
const IN_FLIGHT_MAX: usize = 8;

/// One caller's request to confirm that this master's tables are up to date.
struct ConfirmRequest {
    /// The time at which the caller gives up, by this master's monotonic clock.
    deadline: Duration,
    reply: oneshot::Sender<Result<LogIndex, ProposeError>>,
}

/// The queue of requests for the background task that performs batched ReadIndex rounds.
pub(super) struct Confirmations {
    sender: mpsc::Sender<ConfirmRequest>,
    /// The receiving end, until the background task takes it.
    receiver: Mutex<Option<mpsc::Receiver<ConfirmRequest>>>,
}

impl Default for Confirmations {
    fn default() -> Self {
        let (sender, receiver) = mpsc::channel(WAITING_MAX);
        Self { sender, receiver: Mutex::new(Some(receiver)) }
    }
}

impl Consensus {
    /// Waits until this master has applied every write that any master acknowledged before this
    /// call (Raft's ReadIndex). Returns the confirmed log index. Reads after this call are
    /// linearizable.
    ///
    /// Fails with `NoQuorum` if `timeout` passes first, with `Busy` if too many callers are
    /// waiting, and with `Stopped` if the master is stopping. Fails with `NoDiskSpace` if a full
    /// disk is the reason for the timeout.
    pub async fn confirm(&self, timeout: Duration) -> Result<LogIndex, ProposeError> {
        let (reply, response) = oneshot::channel();
        let requested_at = self.clock().monotonic();
        let deadline = requested_at + timeout;
        let request = ConfirmRequest { deadline, reply };
        self.0.confirmations.sender.try_send(request).map_err(|_| ProposeError::Busy)?;

        match tokio::time::timeout(timeout, response).await {
            Ok(Ok(outcome)) => {
                if outcome.is_ok() {
                    // The confirmation holds for every reader on this master, not only for this
                    // caller.
                    self.freshness().handle_confirmed(requested_at);
                }
                outcome.map_err(|error| self.blame_exhausted_disk(error))
            }
            Ok(Err(_)) => Err(ProposeError::Stopped),
            Err(_) => Err(self.blame_exhausted_disk(ProposeError::NoQuorum)),
        }
    }

    /// Runs the background task that serves [`Self::confirm`] calls in batches. Start it only once.
    /// A second call logs an error and returns.
    pub async fn run_confirmations(self) {
        let queue = self.0.confirmations.receiver.lock().take();
        let Some(mut queue) = queue else {
            tracing::error!(
                "the task that confirms reads with a quorum was started twice; this is a harmless \
                 bug, please report it"
            );
            return;
        };

        // Drive the rounds in flight. While there is capacity, start a new round for all
        // requests that have queued up.
        let mut in_flight = FuturesUnordered::new();
        let mut batch = Vec::new();
        loop {
            let has_capacity = in_flight.len() < IN_FLIGHT_MAX;
            tokio::select! {
                biased;
                Some(()) = in_flight.next() => {}
                count = queue.recv_many(&mut batch, BATCH_MAX), if has_capacity => {
                    if count == 0 {
                        return;
                    }
                    in_flight.push(self.confirm_batch(std::mem::take(&mut batch)));
                }
            }
        }
    }

    /// Performs one ReadIndex for all `requests` and sends each caller the result. Keeps trying
    /// until the latest of their deadlines. Callers with earlier deadlines time out on their own.
    async fn confirm_batch(&self, requests: Vec<ConfirmRequest>) {
        let now = self.clock().monotonic();
        let deadline = requests.iter().map(|request| request.deadline).max().unwrap_or(now);
        let outcome = self.confirm_until(deadline).await;
        for request in requests {
            // A waiter that is gone has already reported its timeout.
            let _ = request.reply.send(outcome.clone());
        }
    }

    /// Obtains a read index from the leader, retrying as needed, and waits until it is applied
    /// here. Fails with `NoQuorum` at `deadline`.
    async fn confirm_until(&self, deadline: Duration) -> Result<LogIndex, ProposeError> {
        loop {
            if let Some(revision) = self.read_index().await {
                let remaining = deadline.saturating_sub(self.clock().monotonic());
                self.wait_until_applied(revision, remaining)
                    .await
                    .map_err(|_| ProposeError::NoQuorum)?;
                return Ok(revision);
            }
            if self.clock().monotonic() >= deadline {
                return Err(ProposeError::NoQuorum);
            }
            self.0.group.changed(LEADER_POLL).await;
        }
    }

    /// Makes one attempt to get a read index from the leader. Returns `None` if there is no leader
    /// or the attempt fails.
    async fn read_index(&self) -> Option<LogIndex> {
        let leadership = self.0.group.leading();
        if leadership.is_self {
            return self.read_index_as_leader().await;
        }

        let reply = self
            .0
            .mesh
            .call(leadership.leader?, Channel::Work, &Request::ReadIndex, self.lease())
            .await;
        match reply {
            Ok(Response::ReadIndex(revision)) => revision,
            _ => None,
        }
    }

    /// Confirms with a majority that this master is still the leader, and returns its read index.
    /// Serves [`Request::ReadIndex`].
    ///
    /// Returns `None` if this master is not the leader, or if no majority confirms within two
    /// election timeouts.
    pub async fn read_index_as_leader(&self) -> Option<LogIndex> {
        tokio::time::timeout(self.lease(), self.0.group.read_index()).await.ok()?.ok()
    }
}
