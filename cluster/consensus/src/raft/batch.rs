//! Batches proposals on their way into the Raft core.
//!
//! ```text
//!   write ──▶ control ─┐  one batch: control first, up to a bound in bytes       landed, in order
//!   write ──▶ bulk ────┴─▶ batcher ───▶ openraft ──▶ log, peers ──▶ applied ──▶ each waiter
//!                             ▲            │ applied, or on this master's disk for a moment
//!                             └────────────┘ only then the next batch
//! ```
//!
//! The Raft core processes each write as soon as it arrives. A thousand writers that arrive one by
//! one therefore cost a thousand appends, a thousand messages to each peer and a thousand wake-ups
//! of the thread that syncs. Instead, new proposals collect here while a batch is in flight, and
//! together cost one of each. An idle master sends a proposal at once. Only among many concurrent
//! writers does a batch wait for more proposals ([`super::writers`]). The batcher waits only
//! briefly for a commit, so a slow link to the majority still carries many batches at a time.
//!
//! Every proposal remains a log entry of its own, and each writer gets exactly one reply. If a
//! writer gives up before its proposal is handed to the core, the proposal is not written. Control
//! proposals overtake bulk proposals that have not been handed over yet.

use crate::raft::group::GroupError;
use crate::raft::types::{EncodedProposal, Raft, Types, WriteReplySender, Written};
use crate::raft::writers::Writers;
use futures::future::{Fuse, FusedFuture};
use futures::stream::{BoxStream, FuturesUnordered};
use futures::{FutureExt, StreamExt};
use openraft::error::{ClientWriteError, Fatal};
use openraft::raft::{WriteOption, WriteResult};
use saltern_wire::MasterId;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

/// The capacity of each of the batcher's two proposal queues (urgent commands and bulk data). It
/// exceeds the number of proposals that a leader accepts at a time.
const WAITING_MAX: usize = 4096;

/// The maximum number of log entries that are handed to the Raft core in one batch. openraft itself
/// merges at most this many.
const ENTRIES_MAX: usize = 4096;

/// The size in bytes at which a batch of proposals for the Raft log is full. A slow disk writes
/// this much in a few milliseconds, for which an urgent command may have to wait.
const BYTES_MAX: usize = 512 * 1024;

/// The longest time that the next batch of proposals waits for the previous one to commit, once the
/// previous one is on this master's disk. It is enough for several commits in a local network.
const COMMIT_WAIT_MAX: Duration = Duration::from_millis(5);

/// A handle to the task that passes proposals to the Raft core in batches.
///
/// The handle is cheap to clone. The task ends when the last clone is dropped.
#[derive(Clone)]
pub(super) struct ProposalBatcher {
    control: mpsc::Sender<QueuedProposal>,
    bulk: mpsc::Sender<QueuedProposal>,
    /// The writers of control proposals.
    writers: Arc<Writers>,
}

/// A queued proposal, with the channel on which its writer waits for the result.
struct QueuedProposal {
    proposal: EncodedProposal,
    reply: WriteReplySender,
}

impl ProposalBatcher {
    /// Starts the task that hands proposals to `raft`.
    pub(super) fn start(raft: Raft) -> Self {
        let (control, control_waiting) = mpsc::channel(WAITING_MAX);
        let (bulk, bulk_waiting) = mpsc::channel(WAITING_MAX);
        let queues = Queues { control: control_waiting, bulk: bulk_waiting };
        let writers = Arc::default();
        tokio::spawn(run(raft, queues, Arc::clone(&writers)));
        Self { control, bulk, writers }
    }

    /// Queues a proposal and waits until it is applied or rejected. If `bulk` is set, as for job
    /// returns, more urgent proposals may overtake it.
    ///
    /// Fails with `NotLeader` if this master does not lead, with `Unknown` if the proposal may or
    /// may not be committed, and with `Stopped` if the batcher or the Raft core has stopped.
    pub(super) async fn write(
        &self,
        encoded: EncodedProposal,
        bulk: bool,
    ) -> Result<Written, GroupError> {
        let (reply_sender, reply_receiver) = oneshot::channel();
        let queue = if bulk { &self.bulk } else { &self.control };
        let stopped = || {
            GroupError::Stopped(
                "the task that writes to the Raft log has stopped; unless this master is shutting \
                 down, check its log and restart it"
                    .into(),
            )
        };
        queue
            .send(QueuedProposal { proposal: encoded, reply: reply_sender })
            .await
            .map_err(|_| stopped())?;

        let _writer = (!bulk).then(|| self.writers.enter(WAITING_MAX - queue.capacity()));
        reply_receiver.await.map_err(|_| stopped())?
    }
}

/// The receiving ends of the two proposal queues: control for urgent commands, and bulk for data
/// such as job returns.
struct Queues {
    control: mpsc::Receiver<QueuedProposal>,
    bulk: mpsc::Receiver<QueuedProposal>,
}

impl Queues {
    /// Waits for a proposal, then returns the queued proposals as one batch, with urgent (control)
    /// proposals first.
    ///
    /// Returns `None` once every sender is dropped.
    async fn next(&mut self) -> Option<Vec<QueuedProposal>> {
        let mut batch = Vec::new();
        let mut bulk = Vec::new();
        tokio::select! {
            biased;
            first = self.control.recv() => batch.push(first?),
            first = self.bulk.recv() => bulk.push(first?),
        }

        // Add the proposals that are already queued. Each queue may fill half of the entries.
        let mut bytes: usize =
            batch.iter().chain(&bulk).map(|waiting| waiting.proposal.len()).sum();
        for (queue, taken) in [(&mut self.control, &mut batch), (&mut self.bulk, &mut bulk)] {
            while taken.len() < ENTRIES_MAX / 2 && bytes < BYTES_MAX {
                let Ok(waiting) = queue.try_recv() else { break };
                bytes += waiting.proposal.len();
                taken.push(waiting);
            }
        }

        batch.append(&mut bulk);

        // A caller that gave up was told that the outcome is unknown, so its proposal may be
        // dropped.
        batch.retain(|waiting| !waiting.reply.is_closed());
        Some(batch)
    }
}

/// Passes the queued proposals to the Raft core, one batch after another, until every sender is
/// dropped.
async fn run(raft: Raft, mut queues: Queues, writers: Arc<Writers>) {
    let mut in_flight = FuturesUnordered::new();

    // `wait_limit` is a timer that bounds how long a batch is held back. It starts out elapsed, and
    // is set again for each batch.
    let mut wait_limit = std::pin::pin!(Fuse::terminated());
    loop {
        // Hold the next batch back until the earlier ones finish or the wait limit passes.
        let must_wait = !in_flight.is_empty() && !wait_limit.is_terminated();
        let batch = tokio::select! {
            biased;
            Some(()) = in_flight.next() => {
                // A bulk proposal is a batch already, so it ends the wait for writers.
                if in_flight.is_empty() {
                    writers.gather(|| queues.bulk.is_empty().then(|| queues.control.len())).await;
                }
                continue;
            }
            () = &mut wait_limit, if must_wait => continue,
            batch = queues.next(), if !must_wait => batch,
        };

        let Some(batch) = batch else { break };
        let Some(last) = batch.last() else { continue };
        wait_limit.set(commit_wait_elapsed(last.proposal.on_flushed()).fuse());

        // Attach to each proposal the channel on which its writer waits for the result.
        let entries: Vec<_> =
            batch.into_iter().map(|waiting| waiting.proposal.with_writer(waiting.reply)).collect();
        match raft.client_write_many(entries.clone(), WriteOption::default()).await {
            Ok(results) => in_flight.push(reply_to_writers(results, entries)),
            Err(fatal) => {
                for entry in &entries {
                    entry.reply(Err(GroupError::Stopped(fatal.to_string())));
                }
            }
        }
    }

    // Reply to the writers of the batches that are still in flight.
    while in_flight.next().await.is_some() {}
}

/// Waits until `flushed` signals that a batch is on this master's disk, and then for
/// [`COMMIT_WAIT_MAX`]. After that, the next batch may start even if this one is not committed.
async fn commit_wait_elapsed(flushed: oneshot::Receiver<()>) {
    // An error means that the core has refused the batch.
    if flushed.await.is_ok() {
        tokio::time::sleep(COMMIT_WAIT_MAX).await;
    }
}

/// Waits until a batch is applied or rejected, and replies to each writer that the state machine
/// has not already replied to.
///
/// If the Raft core stops, `results` yields one error and ends, however many writers still wait.
/// The remaining writers get `GroupError::Unknown`. The stream is fused because openraft's stream
/// panics if it is polled after its end.
async fn reply_to_writers(
    results: BoxStream<'static, Result<WriteResult<Types>, Fatal<Types>>>,
    entries: Vec<EncodedProposal>,
) {
    let mut results = results.fuse();
    for entry in entries {
        let outcome = match results.next().await {
            Some(Ok(Ok(written))) => Ok(written.response),
            Some(Ok(Err(ClientWriteError::ForwardToLeader(to)))) => {
                Err(GroupError::NotLeader(to.leader_id.map(MasterId)))
            }
            Some(Ok(Err(ClientWriteError::ChangeMembershipError(error)))) => {
                Err(GroupError::Membership(error.to_string()))
            }
            // `PreconditionFailed` applies only to conditional writes, which are not used here.
            Some(Ok(Err(
                ClientWriteError::LogEntryDiscarded(_) | ClientWriteError::PreconditionFailed(_),
            )))
            | None => Err(GroupError::Unknown),
            Some(Err(fatal)) => Err(GroupError::Stopped(fatal.to_string())),
        };
        entry.reply(outcome);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a result stream like that of a Raft core that stops. It yields `rejections` "not the
    /// leader" results and one fatal error. Like openraft's stream, it must not be polled after its
    /// end.
    fn results_of_stopping_core(
        rejections: usize,
    ) -> BoxStream<'static, Result<WriteResult<Types>, Fatal<Types>>> {
        Box::pin(futures::stream::unfold(Some(rejections), |left| async move {
            let left = left?;
            match left {
                0 => Some((Err(Fatal::Stopped), None)),
                _ => Some((
                    Ok(Err(ClientWriteError::ForwardToLeader(
                        openraft::error::ForwardToLeader::empty(),
                    ))),
                    Some(left - 1),
                )),
            }
        }))
    }

    #[tokio::test]
    async fn every_writer_gets_a_reply_when_the_core_stops_mid_batch() {
        let (senders, receivers): (Vec<_>, Vec<_>) = (0..6).map(|_| oneshot::channel()).unzip();
        let entries = senders
            .into_iter()
            .map(|writer| EncodedProposal::from_bytes(Vec::new()).with_writer(writer));

        reply_to_writers(results_of_stopping_core(2), entries.collect()).await;
        let mut replies = Vec::new();
        for receiver in receivers {
            replies.push(receiver.await.expect("an answer"));
        }

        assert!(
            replies[..2].iter().all(|replies| matches!(replies, Err(GroupError::NotLeader(None)))),
            "{replies:?}"
        );
        assert!(matches!(replies[2], Err(GroupError::Stopped(_))), "{replies:?}");
        assert!(
            replies[3..].iter().all(|replies| matches!(replies, Err(GroupError::Unknown))),
            "{replies:?}"
        );
    }
}
