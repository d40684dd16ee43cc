//! Batches proposals on their way into the Raft core.
//!
//! ```text
//!   write ──▶ control ─┐  one batch: control first, up to a bound in bytes       landed, in order
//!   write ──▶ bulk ────┴─▶ batcher ───▶ openraft ──▶ log, peers ──▶ applied ──▶ each waiter its own answer
//!                             ▲            │ applied, or on this master's disk for a moment
//!                             └────────────┘ only then the next batch
//! ```
//!
//! The core takes what it is given at once: a thousand writers that come one by one are as many
//! appends, messages to each peer and wake-ups of the thread that syncs. While a batch is under way
//! others gather, and cost one of each. No proposal waits for others to come: on an idle master a
//! proposal goes at once. A commit is waited for briefly only, so a slow link to the majority still
//! carries many batches at a time.
//!
//! **Invariants.** Every proposal stays an entry of its own. Each waiter is answered once; one that
//! has gone before its proposal was handed to the core is not written. Control overtakes bulk that
//! is not handed over yet.

use crate::raft::group::GroupError;
use crate::raft::types::{Logged, Raft, Types, Writer, Written};
use futures::future::{Fuse, FusedFuture};
use futures::stream::{BoxStream, FuturesUnordered};
use futures::{FutureExt, StreamExt};
use openraft::error::{ClientWriteError, Fatal};
use openraft::raft::WriteResult;
use saltern_wire::MasterId;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

/// Proposals that may wait here, in each lane: more than the lanes of a leader let through.
const WAITING_MAX: usize = 4096;

/// Entries of one batch: what openraft merges by itself, at most.
const ENTRIES_MAX: usize = 4096;

/// A batch is full with so many bytes: with a slow disk, a few milliseconds that control may have
/// to wait for.
const BYTES_MAX: usize = 512 * 1024;

/// How long the next batch waits for the commit of one that is on this master's disk: several
/// commits in a local network.
const COMMIT_WAIT_MAX: Duration = Duration::from_millis(5);

/// The way into the core. Cheap to clone; the last one dropped ends its task.
#[derive(Clone)]
pub(super) struct ProposalBatcher {
    control: mpsc::Sender<Waiting>,
    bulk: mpsc::Sender<Waiting>,
}

/// A proposal and who waits for what comes of it.
struct Waiting {
    logged: Logged,
    answer: Writer,
}

impl ProposalBatcher {
    /// Starts the task that hands proposals to `raft`.
    pub(super) fn start(raft: Raft) -> Self {
        let (control, control_waiting) = mpsc::channel(WAITING_MAX);
        let (bulk, bulk_waiting) = mpsc::channel(WAITING_MAX);
        tokio::spawn(run(raft, Queues { control: control_waiting, bulk: bulk_waiting }));
        Self { control, bulk }
    }

    /// Hands `logged` over and waits for what comes of it.
    pub(super) async fn write(&self, logged: Logged, bulk: bool) -> Result<Written, GroupError> {
        let (answer, answered) = oneshot::channel();
        let queue = if bulk { &self.bulk } else { &self.control };
        let stopped = || GroupError::Stopped("the proposal batcher has stopped".into());
        queue.send(Waiting { logged, answer }).await.map_err(|_| stopped())?;
        answered.await.map_err(|_| stopped())?
    }
}

/// What waits.
struct Queues {
    control: mpsc::Receiver<Waiting>,
    bulk: mpsc::Receiver<Waiting>,
}

impl Queues {
    /// The next batch, as soon as there is anything; `None` once every sender is dropped.
    async fn next(&mut self) -> Option<Vec<Waiting>> {
        let mut batch = Vec::new();
        let mut rest = Vec::new();
        tokio::select! {
            biased;
            first = self.control.recv() => batch.push(first?),
            first = self.bulk.recv() => rest.push(first?),
        }

        let mut bytes: usize = batch.iter().chain(&rest).map(|waiting| waiting.logged.len()).sum();
        for (queue, into) in [(&mut self.control, &mut batch), (&mut self.bulk, &mut rest)] {
            while into.len() < ENTRIES_MAX / 2 && bytes < BYTES_MAX {
                let Ok(waiting) = queue.try_recv() else { break };
                bytes += waiting.logged.len();
                into.push(waiting);
            }
        }

        batch.append(&mut rest);

        // A caller that gave up was told that the outcome is unknown, so its proposal may be
        // dropped.
        batch.retain(|waiting| !waiting.answer.is_closed());
        Some(batch)
    }
}

/// Hands over one batch after the other, until every sender is dropped.
async fn run(raft: Raft, mut queues: Queues) {
    let mut landing = FuturesUnordered::new();
    let mut under_way = std::pin::pin!(Fuse::terminated());
    loop {
        let waits = !landing.is_empty() && !under_way.is_terminated();
        let batch = tokio::select! {
            biased;
            Some(()) = landing.next() => continue,
            () = &mut under_way, if waits => continue,
            batch = queues.next(), if !waits => batch,
        };

        let Some(batch) = batch else { break };
        let Some(last) = batch.last() else { continue };
        under_way.set(overdue(last.logged.mark()).fuse());

        let entries: Vec<_> =
            batch.into_iter().map(|waiting| waiting.logged.for_writer(waiting.answer)).collect();
        match raft.client_write_many(entries.clone()).await {
            Ok(results) => landing.push(land(results, entries)),
            Err(fatal) => entries
                .iter()
                .for_each(|entry| entry.answer(Err(GroupError::Stopped(fatal.to_string())))),
        }
    }

    while landing.next().await.is_some() {}
}

/// Ends when the next batch goes ahead, whether the one that carries `mark` is committed or not.
async fn overdue(mark: oneshot::Receiver<()>) {
    // An error means that the core has refused the batch.
    if mark.await.is_ok() {
        tokio::time::sleep(COMMIT_WAIT_MAX).await;
    }
}

/// Ends when a batch is applied or refused, and answers the writers that apply has not answered.
///
/// A core that stops says so once and ends the stream there, however many still wait: the rest hear
/// that nothing is known. The stream is fused, since openraft's panics when it is asked again after
/// its end.
async fn land(
    results: BoxStream<'static, Result<WriteResult<Types>, Fatal<Types>>>,
    entries: Vec<Logged>,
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
            // Preconditions belong to another kind of write, which is never asked for here.
            Some(Ok(Err(
                ClientWriteError::LogEntryDiscarded(_) | ClientWriteError::PreconditionFailed(_),
            )))
            | None => Err(GroupError::Unknown),
            Some(Err(fatal)) => Err(GroupError::Stopped(fatal.to_string())),
        };
        entry.answer(outcome);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// As openraft's: one that is answered with an error is the last one, and nothing may be asked
    /// after the end.
    fn stopping(good: usize) -> BoxStream<'static, Result<WriteResult<Types>, Fatal<Types>>> {
        Box::pin(futures::stream::unfold(Some(good), |left| async move {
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
    async fn everyone_of_a_batch_is_answered_when_the_core_stops_in_its_middle() {
        let (answers, waiting): (Vec<_>, Vec<_>) = (0..6).map(|_| oneshot::channel()).unzip();
        let entries =
            answers.into_iter().map(|writer| Logged::from_bytes(Vec::new()).for_writer(writer));
        land(stopping(2), entries.collect()).await;
        let mut heard = Vec::new();
        for answered in waiting {
            heard.push(answered.await.expect("an answer"));
        }

        assert!(
            heard[..2].iter().all(|heard| matches!(heard, Err(GroupError::NotLeader(None)))),
            "{heard:?}"
        );
        assert!(matches!(heard[2], Err(GroupError::Stopped(_))), "{heard:?}");
        assert!(
            heard[3..].iter().all(|heard| matches!(heard, Err(GroupError::Unknown))),
            "{heard:?}"
        );
    }
}
