//! Writes the returns, job acceptances, mine values and events from all minion sessions to the log,
//! in batches.
//!
//! ```text
//!   accept, record ──▶ budget ──▶ BatchQueue (fair by minion) ──▶ one proposal for hundreds
//!   publish ─────────▶ budget ──▶ a BatchQueue of its own, with one proposal at a time
//!   report ──────────▶ budget ─┬▶ unchanged value: only its stamp, batched in the same way
//!                              └▶ changed value: one proposal per minion
//! ```
//!
//! [`saltern_consensus::admission::budget`] limits the bytes held in memory, [`batch_queue`]
//! decides the order of the items, and [`kind`] defines the kinds of items that are batched.
//!
//! The inbox decodes each return, and proposes it with a summary, because the state machine decodes
//! none ([`saltern_store::returns`]).
//!
//! Items are proposed as soon as the log has room (ADR 5). Only the reports of a state run on many
//! minions *linger*: they wait briefly for each other, because they arrive one by one (ADR 100).
//!
//! Every caller gets exactly one reply: the result for its own items if they were applied, and an
//! error otherwise. If a call's deadline passes while all its items are still queued, they are
//! dropped and the call fails as busy. Once any of them may be in a log, the outcome is *unknown*
//! instead. Every call is safe to repeat. If the state machine rejects a batch of several items,
//! each is proposed alone, so that one invalid item does not fail the others.
//!
//! The inbox holds at most [`CAPACITY_BYTES`] of data and rejects calls beyond that. Minions keep
//! the data on their disks and retry.

pub mod batch_queue;
mod kind;

use batch_queue::{BatchLimits, BatchQueue};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use kind::{Affirms, BatchKind, Delivered, Deliveries, Delivery, Events};
use roaring::RoaringBitmap;
use saltern_consensus::admission::budget::{FairBudget, Reservation};
use saltern_consensus::admission::rejections::{Queue, Reason, RejectionLog};
use saltern_consensus::admission::workers::FairWorkers;
use saltern_consensus::handle::{Committed, ProposeError, ProposeRequest};
use saltern_consensus::period;
use saltern_consensus::replica::Replica;
use saltern_store::command::{
    Command, MineAffirmation, MineCommand, MinionEvents, RefusalKind, Reply,
};
use saltern_store::returns::ProposedReturn;
use saltern_store::{StoreError, Tables};
use saltern_wire::io::Clock;
use saltern_wire::job::{ReturnPart, ReturnVerdict};
use saltern_wire::limits::RETURN_BATCH_BYTES_MAX;
use saltern_wire::mine::MineReport;
use saltern_wire::session::CallError;
use saltern_wire::testing::planted::{self, Planted};
use saltern_wire::{JobId, LogIndex, Ordinal};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// The maximum total size in bytes of the returns, acceptances and mine values that are queued or
/// being written. It fits four of the largest returns, and is more than the log writes in a second.
pub const CAPACITY_BYTES: usize = 64 * 1024 * 1024;

/// The capacity, in items, of the channel to each batching task. The task queues every item that it
/// receives, because [`CAPACITY_BYTES`] already limits their total size.
const QUEUE_MAX: usize = 16 * 1024;

/// The maximum number of log entries that are being written at a time. It is high enough to keep
/// the log's fsyncs and the network busy, and low enough for batches to form.
const ENTRIES_IN_FLIGHT_MAX: usize = 4;

/// The number of log entries being written below which even a small batch of returns is proposed at
/// once. A trickle of items then waits for at most one entry to finish, and needs half as many
/// entries as if every free slot were used at once.
const EAGER_ENTRIES_MAX: usize = 2;

/// The bytes that each queued item counts against the inbox's memory limit in addition to its body,
/// for its names, its digest and its slot in a queue.
const ITEM_OVERHEAD_BYTES: usize = 128;

/// The time in milliseconds after which a minion should retry when the inbox is busy.
const RETRY_AFTER_MS: u64 = 250;

/// The time in milliseconds after which a minion should retry when the cluster is out of disk
/// space. It is long because an operator has to free some space first.
const DISK_FULL_RETRY_AFTER_MS: u64 = 5_000;
/// The maximum number of attempts to update only the stamp (version) of an unchanged mine value. An
/// attempt fails if another master writes the value meanwhile. After the last attempt, the full
/// value is written.
const AFFIRM_ATTEMPTS: u32 = 3;

/// The size in bytes up to which the returns of a call are decoded in the caller's task. That takes
/// about as long as handing them to another thread.
const INLINE_BYTES_MAX: usize = 8 * 1024;

/// A handle for writing minions' returns, job acceptances and mine values to the log in batches. It
/// is cheap to clone.
#[derive(Clone)]
pub struct Inbox {
    replica: Arc<dyn Replica>,
    clock: Arc<dyn Clock>,
    rejections: Arc<RejectionLog>,
    deliveries: mpsc::Sender<QueuedItem<Deliveries>>,
    affirms: mpsc::Sender<QueuedItem<Affirms>>,
    events: mpsc::Sender<QueuedItem<Events>>,
    /// The permits that limit concurrent proposals of changed mine values.
    reports: Arc<Semaphore>,
    /// The threads that decode large returns.
    workers: FairWorkers,
    /// The permit to decode a return of several parts. There is one, because that takes much
    /// memory.
    assembling: Arc<Semaphore>,
    /// The memory budget for queued items, shared fairly among minions, which are identified by
    /// number.
    budget: FairBudget<u32>,
}

/// The minion on whose behalf an inbox call is made, and the call's deadline.
#[derive(Debug, Clone, Copy)]
pub struct InboxCaller {
    /// The number that identifies the minion in the tables.
    pub ordinal: Ordinal,
    /// The time at which the minion stops waiting, on this master's monotonic clock.
    pub deadline: Duration,
}

impl Inbox {
    /// Creates the inbox and spawns its batching tasks, which run until `cancel` is triggered.
    pub fn start(
        replica: Arc<dyn Replica>,
        clock: Arc<dyn Clock>,
        rejections: Arc<RejectionLog>,
        tasks: &TaskTracker,
        cancel: &CancellationToken,
    ) -> Self {
        let (deliveries, deliveries_waiting) = mpsc::channel(QUEUE_MAX);
        let (affirms, affirms_waiting) = mpsc::channel(QUEUE_MAX);
        let (events, events_waiting) = mpsc::channel(QUEUE_MAX);
        let proposer = Proposer { replica: Arc::clone(&replica), clock: Arc::clone(&clock) };
        tasks.spawn(run::<Deliveries>(proposer.clone(), deliveries_waiting, cancel.clone()));
        tasks.spawn(run::<Events>(proposer.clone(), events_waiting, cancel.clone()));
        tasks.spawn(run::<Affirms>(proposer, affirms_waiting, cancel.clone()));

        let reports = Arc::new(Semaphore::new(ENTRIES_IN_FLIGHT_MAX));
        Self {
            workers: FairWorkers::new(replica.blocking_runtime()),
            assembling: Arc::new(Semaphore::new(1)),
            replica,
            clock,
            rejections,
            deliveries,
            affirms,
            events,
            reports,
            budget: FairBudget::new(CAPACITY_BYTES),
        }
    }

    /// Writes parts of a minion's returns to the log. Returns one result per part, in order, and a
    /// log index at which all of them are applied.
    ///
    /// Fails with `Busy` if the inbox is full or the deadline passes before anything is proposed,
    /// and with `Unknown` if parts may have been written. Also fails without a quorum or if the
    /// command is rejected.
    pub async fn record(
        &self,
        caller: InboxCaller,
        parts: Vec<ReturnPart>,
    ) -> Result<(Vec<ReturnVerdict>, LogIndex), CallError> {
        // A deliberate bug, which tests switch on to prove that their checkers notice it.
        if planted::is(Planted::ReturnAckedBeforeCommit) {
            let inbox = self.clone();
            let early = vec![ReturnVerdict::Committed; parts.len()];
            tokio::spawn(async move { inbox.commit(caller, parts).await });
            return Ok((early, self.replica.revision()));
        }
        self.commit(caller, parts).await
    }

    /// Records the returns that begin with `first_parts`, with `reason` in place of their output.
    /// Returns and fails like [`Self::record`].
    pub async fn record_without_output(
        &self,
        caller: InboxCaller,
        first_parts: Vec<ReturnPart>,
        reason: String,
    ) -> Result<(Vec<ReturnVerdict>, LogIndex), CallError> {
        let weight = first_parts.iter().map(|part| part.weight() + ITEM_OVERHEAD_BYTES).sum();
        let reservation = self.reserve(caller, weight)?;

        let items = self.on_worker(caller, move |tables| {
            tables.summarize_without_output(caller.ordinal, first_parts, &reason)
        });
        self.write_returns(caller, reservation, items.await?).await
    }

    /// Queues the parts of returns and waits until they are committed and applied.
    async fn commit(
        &self,
        caller: InboxCaller,
        parts: Vec<ReturnPart>,
    ) -> Result<(Vec<ReturnVerdict>, LogIndex), CallError> {
        let weight = parts.iter().map(|part| part.weight() + ITEM_OVERHEAD_BYTES).sum();
        let reservation = self.reserve(caller, weight)?;

        let ordinal = caller.ordinal;
        let returns: Vec<_> = parts.iter().map(|part| (part.jid, part.digest)).collect();
        let whole_returns = parts.iter().filter(|part| part.parts == 1);
        let items = if whole_returns.map(ReturnPart::expanded_bytes).sum::<usize>()
            > INLINE_BYTES_MAX
        {
            self.on_worker(caller, move |tables| tables.summarize_returns(ordinal, parts)).await?
        } else {
            self.replica.tables().summarize_returns(ordinal, parts)
        };
        let (mut verdicts, mut revision) =
            self.write_returns(caller, Arc::clone(&reservation), items).await?;

        // The last part of a return is acknowledged only when the return is recorded.
        let mut last_parts = BTreeMap::new();
        for (position, (jid, digest)) in returns.into_iter().enumerate() {
            if verdicts[position] == ReturnVerdict::Part {
                last_parts.insert(jid, (position, digest));
            }
        }
        for (jid, (position, digest)) in last_parts {
            let Some(summary) = self.summarize_parts(caller, jid).await? else {
                // Another call may have completed the return since this part was written.
                let is_recorded = self.replica.tables().has_recorded(jid, ordinal, &digest);
                if is_recorded.map_err(|error| unreadable_table_error(&error))? {
                    verdicts[position] = ReturnVerdict::Duplicate;
                    revision = revision.max(self.replica.revision());
                }
                continue;
            };
            let (verdict, recorded_at) =
                self.write_returns(caller, Arc::clone(&reservation), vec![summary]).await?;
            verdicts[position] = verdict.first().copied().ok_or(CallError::Unknown)?;
            revision = revision.max(recorded_at);
        }
        Ok((verdicts, revision))
    }

    /// Returns the item that completes the caller's return for the job `jid`, or `None` unless all
    /// of its parts are stored.
    async fn summarize_parts(
        &self,
        caller: InboxCaller,
        jid: JobId,
    ) -> Result<Option<ProposedReturn>, CallError> {
        let ordinal = caller.ordinal;
        let has_all_parts = self.replica.tables().has_all_parts(jid, ordinal);
        if !has_all_parts.map_err(|error| unreadable_table_error(&error))? {
            return Ok(None);
        }

        let permit = Arc::clone(&self.assembling).acquire_owned();
        let permit = tokio::time::timeout(self.time_left(caller), permit).await;
        let Ok(Ok(permit)) = permit else { return Err(CallError::Unknown) };
        let summary = self.on_worker(caller, move |tables| {
            let _permit = permit;
            tables.summarize_parts(jid, ordinal)
        });
        summary.await?.map_err(|error| unreadable_table_error(&error))
    }

    /// Runs `work` on a blocking thread, in the caller's turn.
    ///
    /// Fails with `Busy` if too much work is waiting or the caller's deadline passes.
    pub(crate) async fn on_worker<T: Send + 'static>(
        &self,
        caller: InboxCaller,
        work: impl FnOnce(&Tables) -> T + Send + 'static,
    ) -> Result<T, CallError> {
        let tables = Arc::clone(self.replica.tables());
        let name = caller.ordinal.to_string();
        let result = self.workers.run(&name, move || work(&tables));
        match tokio::time::timeout(self.time_left(caller), result).await {
            Ok(Ok(result)) => Ok(result),
            Ok(Err(_)) => Err(CallError::Busy { retry_after_ms: RETRY_AFTER_MS }),
            Err(_) => Err(deadline_expired(&self.rejections)),
        }
    }

    /// Queues `items`, and returns one verdict for each and a log index at which all are applied.
    async fn write_returns(
        &self,
        caller: InboxCaller,
        reservation: Arc<Reservation<u32>>,
        items: Vec<ProposedReturn>,
    ) -> Result<(Vec<ReturnVerdict>, LogIndex), CallError> {
        let items = items.into_iter().map(|item| Delivery::Part(caller.ordinal, item));
        let (verdicts, revision) =
            self.enqueue_and_wait(&self.deliveries, caller, reservation, items).await?;
        let recorded = verdicts.into_iter().filter_map(|verdict| match verdict {
            Delivered::Recorded(recorded) => Some(recorded),
            Delivered::Accepted => None,
        });
        Ok((recorded.collect(), revision))
    }

    /// Records in the log that a minion has stored `jobs` on its disk. Returns a log index at which
    /// the record is applied.
    ///
    /// Fails with `Busy` if the inbox is full or the deadline passes before anything is proposed,
    /// and with `Unknown` if the record may have been written. Also fails without a quorum or if
    /// the command is rejected.
    pub async fn accept(
        &self,
        caller: InboxCaller,
        jobs: Vec<JobId>,
    ) -> Result<LogIndex, CallError> {
        let reservation = self.reserve(caller, jobs.len() * ITEM_OVERHEAD_BYTES)?;
        let items = jobs.into_iter().map(|jid| Delivery::Accepted(jid, caller.ordinal));
        self.enqueue_and_wait(&self.deliveries, caller, reservation, items)
            .await
            .map(|(_, revision)| revision)
    }

    /// Writes a minion's events, whose size is `bytes`, to the log. Returns a log index at which
    /// they are applied.
    ///
    /// Fails with `Busy` if the inbox is full or the deadline passes before anything is proposed,
    /// and with `Unknown` if the events may have been written. Also fails without a quorum.
    pub async fn publish(
        &self,
        caller: InboxCaller,
        events: MinionEvents,
        bytes: usize,
    ) -> Result<LogIndex, CallError> {
        let bytes = bytes + ITEM_OVERHEAD_BYTES;
        let reservation = self.reserve(caller, bytes)?;
        self.enqueue_and_wait(&self.events, caller, reservation, std::iter::once((events, bytes)))
            .await
            .map(|(_, revision)| revision)
    }

    /// Writes a minion's mine values to the log, and returns a log index at which they are applied.
    ///
    /// If a value is unchanged, only its new stamp (its version) is written. Without the new stamp,
    /// an older value that is still in transit through another master could overwrite it.
    ///
    /// Fails with `Busy` if the inbox is full, the deadline passes or the mine cannot be read, and
    /// with `Unknown` if values may have been written. Also fails without a quorum or if the
    /// command is rejected.
    pub async fn report(
        &self,
        caller: InboxCaller,
        reports: Vec<MineReport>,
    ) -> Result<LogIndex, CallError> {
        let reservation = self.reserve(caller, reports.iter().map(weight_of).sum())?;
        let mut revision = self.replica.revision();
        let mut remaining = reports;
        for attempt in 0..=AFFIRM_ATTEMPTS {
            // Sort the reports by what must be written. An affirmation is the small record that
            // only raises a stamp. The last attempt writes full values.
            let mut unchanged = Vec::new();
            let mut changed = Vec::new();
            for report in remaining {
                match self.compare(caller.ordinal, &report)? {
                    MineComparison::Outdated => {}
                    MineComparison::Unchanged(affirmation) if attempt < AFFIRM_ATTEMPTS => {
                        unchanged.push((affirmation, report))
                    }
                    MineComparison::Unchanged(_) | MineComparison::Changed => changed.push(report),
                }
            }

            revision = revision.max(self.propose_changed(caller, changed).await?);
            if unchanged.is_empty() {
                break;
            }

            // Raise the stamps of the unchanged values, in a batch shared with other minions.
            let affirmations: Vec<_> = unchanged
                .iter()
                .map(|(affirmation, report)| (affirmation.clone(), weight_of(report)))
                .collect();
            let (_, affirmed_at) = self
                .enqueue_and_wait(
                    &self.affirms,
                    caller,
                    Arc::clone(&reservation),
                    affirmations.into_iter(),
                )
                .await?;
            revision = revision.max(affirmed_at);

            // Compare again, because another master may have changed a value before the stamp was
            // raised. Such a change is visible now that the entry is applied here.
            remaining = unchanged.into_iter().map(|(_, report)| report).collect();
        }

        Ok(revision)
    }

    /// Writes a minion's changed mine values to the log, split into entries of bounded size.
    /// Returns the index of the last entry, or 0 if `reports` is empty.
    async fn propose_changed(
        &self,
        caller: InboxCaller,
        reports: Vec<MineReport>,
    ) -> Result<LogIndex, CallError> {
        // The queue serves only to split the reports into entries by their size in bytes (weight).
        let mut batch_queue = BatchQueue::new(REPORT_BOUNDS);
        for report in reports {
            let weight = weight_of(&report);
            batch_queue.push(caller.ordinal.0, report, weight);
        }

        let mut revision = LogIndex(0);
        while let Some(reports) = batch_queue.poll_batch() {
            let Ok(permit) =
                tokio::time::timeout(self.time_left(caller), self.reports.acquire()).await
            else {
                return Err(deadline_expired(&self.rejections));
            };

            let _permit = permit.map_err(|_| CallError::Unknown)?;
            let reports = reports.into_iter().map(Into::into).collect();
            let command = Command::Mine(MineCommand::Report { minion: caller.ordinal, reports });
            let proposed = self
                .replica
                .propose(ProposeRequest::bulk(command).within(self.time_left(caller)))
                .await;
            revision = to_call_result(proposed)?.1;
            batch_queue.handle_completed();
        }

        Ok(revision)
    }

    /// Compares a minion's reported mine value with the one in this master's tables.
    fn compare(&self, ordinal: Ordinal, report: &MineReport) -> Result<MineComparison, CallError> {
        let minions = RoaringBitmap::from_iter([ordinal.0]);
        let stored = self
            .replica
            .tables()
            .mine(&minions, &report.function)
            .map_err(|error| unreadable_table_error(&error))?;

        // A deleted value is not listed, so deleting it again writes a harmless extra entry.
        let Some(stored) = stored.first() else { return Ok(MineComparison::Changed) };
        if stored.stamp >= report.stamp {
            return Ok(MineComparison::Outdated);
        }
        if Some(&stored.value) != report.value.as_ref() {
            return Ok(MineComparison::Changed);
        }

        Ok(MineComparison::Unchanged(MineAffirmation {
            minion: ordinal,
            function: report.function.clone(),
            held: stored.stamp,
            stamp: report.stamp,
        }))
    }

    /// Reserves `bytes` of the inbox's memory budget for a minion. Fails with `Busy` if the
    /// minion's share is used up.
    fn reserve(
        &self,
        caller: InboxCaller,
        bytes: usize,
    ) -> Result<Arc<Reservation<u32>>, CallError> {
        self.budget.take(caller.ordinal.0, bytes).map(Arc::new).ok_or_else(|| {
            self.rejections.count_rejection(Reason::InboxFull);
            CallError::Busy { retry_after_ms: RETRY_AFTER_MS }
        })
    }

    /// Returns the number of bytes that the inbox currently holds, out of its fixed capacity.
    pub fn held_bytes(&self) -> usize {
        CAPACITY_BYTES.saturating_sub(self.budget.free())
    }

    /// Returns the time that remains until the caller's deadline.
    fn time_left(&self, caller: InboxCaller) -> Duration {
        caller.deadline.saturating_sub(self.clock.monotonic())
    }

    /// Queues `items` for batching and waits for their results until the caller's deadline. Returns
    /// the results in order, and a log index at which all items are applied.
    ///
    /// At the deadline, fails with `Busy` if no item was proposed yet, and with `Unknown`
    /// otherwise.
    async fn enqueue_and_wait<K: BatchKind>(
        &self,
        queue: &mpsc::Sender<QueuedItem<K>>,
        caller: InboxCaller,
        reservation: Arc<Reservation<u32>>,
        items: impl Iterator<Item = K::Item>,
    ) -> Result<(Vec<K::Verdict>, LogIndex), CallError> {
        // The claim settles a race between the batching task, which proposes the items, and this
        // caller, which may give up. The reservation holds the items' space in the inbox.
        let claim = Claim::new();
        let verdicts = async {
            // Queue all items before waiting for any, so that they can share a batch.
            let mut receivers = Vec::new();
            for item in items {
                let (reply, receiver) = oneshot::channel();
                let queued = QueuedItem {
                    item,
                    caller,
                    claim: claim.share(),
                    _reservation: Arc::clone(&reservation),
                    reply,
                };

                queue.send(queued).await.map_err(|_| CallError::Unknown)?;
                receivers.push(receiver);
            }

            let mut verdicts = Vec::with_capacity(receivers.len());
            let mut revision = self.replica.revision();
            for receiver in receivers {
                // A reply channel is dropped only when this master is stopping.
                let (verdict, applied_at) = receiver.await.map_err(|_| CallError::Unknown)??;
                revision = revision.max(applied_at);
                verdicts.push(verdict);
            }

            Ok((verdicts, revision))
        };

        // After a timeout, withdraw the items if none of them was proposed yet.
        match tokio::time::timeout(self.time_left(caller), verdicts).await {
            Ok(outcome) => outcome,
            Err(_) if claim.give_up() => Err(deadline_expired(&self.rejections)),
            Err(_) => Err(CallError::Unknown),
        }
    }
}

/// Counts in `rejections` a minion's call whose deadline passed before anything was written.
/// Returns the `Busy` error that makes the minion retry.
pub fn deadline_expired(rejections: &RejectionLog) -> CallError {
    rejections.count_expired(Queue::Inbox);
    CallError::Busy { retry_after_ms: RETRY_AFTER_MS }
}

/// The result of comparing a reported mine value with the stored one.
enum MineComparison {
    /// The stored value has the same stamp (version) or a newer one, so nothing needs to be
    /// written.
    Outdated,
    /// The same value is stored with an older stamp (version), so only the stamp needs to be
    /// written.
    Unchanged(MineAffirmation),
    /// A different value is stored, or none.
    Changed,
}

/// The limits for splitting one minion's changed mine values into log entries.
const REPORT_BOUNDS: BatchLimits = BatchLimits {
    items_max: usize::MAX,
    bytes_max: RETURN_BATCH_BYTES_MAX,
    in_flight_max: 1,
    eager_max: 1,
};

/// Returns the approximate size of a mine report in bytes.
pub(crate) fn weight_of(report: &MineReport) -> usize {
    let value = report.value.as_ref().map_or(0, |value| value.to_string().len());
    report.function.len() + value + ITEM_OVERHEAD_BYTES
}

/// The caller's side of a flag that decides the race between a caller that gives up and the
/// batching task that proposes its items. Only one of them wins.
///
/// Dropping this value gives up, so the items of a session that has ended are not written.
struct Claim(Arc<AtomicU8>);

const WAITING: u8 = 0;
const TAKEN: u8 = 1;
const GIVEN_UP: u8 = 2;

impl Claim {
    fn new() -> Self {
        Self(Arc::new(AtomicU8::new(WAITING)))
    }

    fn share(&self) -> SharedClaim {
        SharedClaim(Arc::clone(&self.0))
    }

    /// Withdraws the call's queued items. Returns `false` if that is too late, because some may
    /// already be in a log.
    fn give_up(&self) -> bool {
        self.0.compare_exchange(WAITING, GIVEN_UP, Ordering::AcqRel, Ordering::Acquire).is_ok()
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        let _ = self.give_up();
    }
}

/// The batching task's side of a [`Claim`]. The task uses it to check that the caller still waits
/// before it proposes an item.
struct SharedClaim(Arc<AtomicU8>);

impl SharedClaim {
    /// Marks the call as proposed, so that it can no longer be withdrawn. Returns `false` if the
    /// caller has already given up.
    fn take(&self) -> bool {
        let taken = self.0.compare_exchange(WAITING, TAKEN, Ordering::AcqRel, Ordering::Acquire);
        taken.is_ok() || taken == Err(TAKEN)
    }
}

/// An item that waits to be written to the log, with the channel for its result.
struct QueuedItem<K: BatchKind> {
    item: K::Item,
    caller: InboxCaller,
    claim: SharedClaim,
    /// The call's share of the memory budget. It is held until the item is written or dropped, even
    /// if the caller has given up.
    _reservation: Arc<Reservation<u32>>,
    reply: oneshot::Sender<Result<(K::Verdict, LogIndex), CallError>>,
}

/// The handles that a batching task needs to propose its batches to the log.
#[derive(Clone)]
struct Proposer {
    replica: Arc<dyn Replica>,
    clock: Arc<dyn Clock>,
}

/// Runs the batching task for one kind of item. It collects items from `queue`, proposes them in
/// batches and replies to their callers, until it is cancelled or the channel closes.
async fn run<K: BatchKind>(
    proposer: Proposer,
    mut queue: mpsc::Receiver<QueuedItem<K>>,
    cancel: CancellationToken,
) {
    let mut batch_queue: BatchQueue<QueuedItem<K>> = BatchQueue::new(K::BOUNDS);
    let mut in_flight = FuturesUnordered::new();
    let mut received = Vec::new();
    // The monotonic time at which the most urgent queued item must be proposed. The other items
    // then go with it.
    let mut due: Option<Duration> = None;
    let mut wait = Duration::ZERO;
    loop {
        tokio::select! {
            biased;
            () = cancel.cancelled() => return,
            // Enqueue new items first, because only queued minions get their fair share. This
            // cannot starve the next branch: the budget limits arrivals until batches complete.
            count = queue.recv_many(&mut received, QUEUE_MAX) => {
                if count == 0 {
                    return;
                }
                for waiting in received.drain(..) {
                    let weight = K::weight(&waiting.item);
                    let item_due = proposer.due_time(&waiting);
                    due = Some(due.map_or(item_due, |due| due.min(item_due)));
                    batch_queue.push(waiting.caller.ordinal.0, waiting, weight);
                }
            }
            Some(()) = in_flight.next() => batch_queue.handle_completed(),
            () = tokio::time::sleep(wait), if !wait.is_zero() => {}
        }

        if batch_queue.is_half_full() {
            due = Some(Duration::ZERO);
        }
        wait = due.unwrap_or_default().saturating_sub(proposer.clock.monotonic());
        if !wait.is_zero() {
            continue;
        }

        // Propose the batches that are due, without the items whose callers gave up.
        while let Some(mut batch) = batch_queue.poll_batch() {
            batch.retain(|waiting| waiting.claim.take());
            if batch.is_empty() {
                batch_queue.handle_completed();
                continue;
            }
            in_flight.push(proposer.write_batch(batch));
        }
        if batch_queue.is_empty() {
            due = None;
        }
    }
}

impl Proposer {
    /// Returns the monotonic time at which `waiting` must be proposed.
    ///
    /// An item that may linger is due when the cluster's time reaches the next multiple of its
    /// linger. All masters then propose together, so that their entries can share a sync. The item
    /// spends at most half of its caller's remaining time in this way.
    fn due_time<K: BatchKind>(&self, waiting: &QueuedItem<K>) -> Duration {
        let Some(linger) = K::linger(&waiting.item, self.replica.tables()) else {
            return Duration::ZERO;
        };

        let now = self.clock.monotonic();
        let cluster_time = Duration::from_micros(self.replica.now().unix_micros());
        let time_left = waiting.caller.deadline.saturating_sub(now);
        now + period::until_multiple(cluster_time, linger).min(time_left / 2)
    }

    /// Writes one batch to the log and sends each caller its result. If a batch of several items is
    /// rejected as invalid, each item is retried on its own.
    async fn write_batch<K: BatchKind>(&self, batch: Vec<QueuedItem<K>>) {
        let items: Vec<K::Item> = batch.iter().map(|waiting| waiting.item.clone()).collect();
        let is_single_item = items.len() == 1;

        // Use the latest deadline in the batch, because all callers share the outcome.
        let deadline =
            batch.iter().map(|waiting| waiting.caller.deadline).max().unwrap_or_default();
        match self.propose::<K>(items, deadline).await {
            Ok((verdicts, revision)) => {
                for (waiting, verdict) in batch.into_iter().zip(verdicts) {
                    // A caller whose deadline has passed is gone, but its item stays written.
                    let _ = waiting.reply.send(Ok((verdict, revision)));
                }
            }
            Err(CallError::Invalid(cause)) if !is_single_item => {
                tracing::warn!(
                    %cause,
                    items = batch.len(),
                    "the cluster rejected a batch of data from minions; retrying each item \
                     separately, no action is needed"
                );

                for waiting in batch {
                    let proposed =
                        self.propose::<K>(vec![waiting.item], waiting.caller.deadline).await;
                    let result = proposed.and_then(|(verdicts, revision)| {
                        let verdict = verdicts.into_iter().next().ok_or(CallError::Unknown)?;
                        Ok((verdict, revision))
                    });
                    let _ = waiting.reply.send(result);
                }
            }
            Err(error) => {
                for waiting in batch {
                    let _ = waiting.reply.send(Err(error.clone()));
                }
            }
        }
    }

    /// Proposes `items` as one log entry, and returns one result per item and the entry's index.
    async fn propose<K: BatchKind>(
        &self,
        items: Vec<K::Item>,
        deadline: Duration,
    ) -> Result<(Vec<K::Verdict>, LogIndex), CallError> {
        let has_own_verdict: Vec<bool> = items.iter().map(K::has_own_verdict).collect();
        let within = deadline.saturating_sub(self.clock.monotonic());
        let proposed =
            self.replica.propose(ProposeRequest::bulk(K::command(items)).within(within)).await;
        let (reply, revision) = to_call_result(proposed)?;
        let Some(verdicts) = K::verdicts(reply, &has_own_verdict) else {
            tracing::error!(
                %revision,
                count = has_own_verdict.len(),
                "unexpected reply to a batch of data from minions, which is a bug; the minions \
                 will retry, but please report it"
            );
            return Err(CallError::Unknown);
        };
        Ok((verdicts, revision))
    }
}

/// Converts the outcome of a proposal made for a minion into the state machine's reply and its log
/// index.
///
/// Fails with `NotAccepted` if the minion's key was not found, and with `Invalid` if the command
/// was rejected for another reason. A failed proposal becomes `NoQuorum`, `Unknown` or `Busy`,
/// or `Invalid` if it cannot be read back.
pub fn to_call_result(
    outcome: Result<Committed, ProposeError>,
) -> Result<(Reply, LogIndex), CallError> {
    let committed = outcome.map_err(|error| to_call_error(&error))?;
    match committed.applied {
        Ok(reply) => Ok((reply, committed.revision)),
        // A minion's proposal refers only to its own key, so the key must be what is missing.
        Err(refused) if refused.kind() == RefusalKind::NotFound => Err(CallError::NotAccepted),
        Err(refused) => Err(CallError::Invalid(refused.to_string())),
    }
}

/// Logs that a table cannot be read, and returns `Busy`. The fault is this master's, so the minion
/// should keep its data and retry.
pub fn unreadable_table_error(error: &StoreError) -> CallError {
    tracing::error!(%error, "cannot read the cluster state to serve a minion, which will retry; \
                             check this master's disk");
    CallError::Busy { retry_after_ms: RETRY_AFTER_MS }
}

/// Converts a failed proposal into the error that is sent to the minion.
pub fn to_call_error(error: &ProposeError) -> CallError {
    match error {
        ProposeError::NoQuorum => CallError::NoQuorum,
        ProposeError::Unreadable(error) => CallError::Invalid(error.to_string()),
        ProposeError::Unknown | ProposeError::Stopped => CallError::Unknown,
        ProposeError::Busy => CallError::Busy { retry_after_ms: RETRY_AFTER_MS },
        ProposeError::NoDiskSpace(_) | ProposeError::OverQuota(_) => {
            CallError::Busy { retry_after_ms: DISK_FULL_RETRY_AFTER_MS }
        }
    }
}

#[cfg(test)]
mod tests;
