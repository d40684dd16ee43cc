//! Sends the statistics of all hosts to Prometheus, VictoriaMetrics or another receiver of remote
//! write (ADR 88).
//!
//! A master works in rounds. In each round it sends the rows that it has received from minions
//! itself. It also looks after its copies of the other masters' rows: if a master is gone, the
//! remaining one with the lowest id sends the rows that this master has left behind.
//!
//! The feed is the only queue, and each of the two steps has a cursor in it. A cursor moves only
//! after the receiver has taken or refused the rows, so a row is sent at least once.
//!
//! This module performs no network I/O. The caller supplies the [`Receiver`] and the status of the
//! other masters.

mod batch;
mod progress;
mod protocol;
mod takeover;
#[cfg(test)]
mod tests;

pub use batch::{PostError, Receiver};
pub use progress::{Counts, Progress};
pub use protocol::{HEADERS, Reply};

use crate::error::StatisticsError;
use crate::feed::{FeedEntry, FeedPage, FeedPosition, FeedScope};
use crate::handle::Statistics;
use batch::{DeliveryError, Outcome};
use protocol::HostRow;
use saltern_model::remote_write::{DropReason, RemoteWriteStatus};
use saltern_wire::MasterId;
use saltern_wire::io::Clock;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use takeover::Duty;

/// The maximum number of rows in one request. With the built-in series, that is about 3 MiB before
/// compression.
const BATCH_ROWS_MAX: usize = 300;

/// The number of entries of the feed that are examined at a time.
const PAGE_ENTRIES: usize = 100;

/// The maximum number of pages that are examined for one batch. Many entries may be out of scope.
const BATCH_PAGES_MAX: usize = 20;

/// The minimum time between two log lines about refused rows. One host can cause them forever.
const REFUSAL_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// The name of the cursor for the rows that this master has received from minions.
const OWN_CURSOR: &str = "remote_write/own";

/// The name of the cursor for the copies of other masters' rows.
const COPIES_CURSOR: &str = "remote_write/copies";

/// The state of remote write on one master.
pub struct Sender<R> {
    statistics: Statistics,
    receiver: R,
    /// The value of the label `job`.
    job: String,
    clock: Arc<dyn Clock>,
    progress: Progress,
    /// The end of the copies that the next round looks after, or `None` before the first round.
    checkpoint: Option<Checkpoint>,
    /// The monotonic time before which no refusal is logged.
    quiet_until: Duration,
    is_failing: bool,
}

/// The other masters that respond and use remote write.
#[derive(Debug, Clone)]
pub struct Peers {
    /// The monotonic time just before the masters were asked.
    pub asked_at: Duration,
    /// Their responses.
    pub statuses: BTreeMap<MasterId, RemoteWriteStatus>,
}

/// The end of the feed at a monotonic time.
#[derive(Debug, Clone, Copy)]
struct Checkpoint {
    head: FeedPosition,
    taken_at: Duration,
}

/// The reason why a round has ended early.
#[derive(Debug, thiserror::Error)]
enum RoundError {
    #[error(transparent)]
    Delivery(#[from] DeliveryError),
    #[error(transparent)]
    Store(#[from] StatisticsError),
}

impl<R: Receiver> Sender<R> {
    /// Creates a sender that gives all series the label `job`, and reports to `progress`.
    pub fn new(
        statistics: Statistics,
        receiver: R,
        job: String,
        clock: Arc<dyn Clock>,
        progress: Progress,
    ) -> Self {
        progress.start(clock.monotonic());
        Self {
            statistics,
            receiver,
            job,
            clock,
            progress,
            checkpoint: None,
            quiet_until: Duration::ZERO,
            is_failing: false,
        }
    }

    /// Sends all rows that are due. The first round ever sends no history, because Prometheus would
    /// refuse most of it. A failure is recorded in the progress, and the next round tries again.
    pub async fn run_round(&mut self, peers: &Peers) {
        let begun = self.clock.monotonic();
        let result = self.send_due_rows(peers).await;

        // Log only the first failure and the recovery, not every retry.
        match &result {
            Err(error) if !self.is_failing => {
                let response = match error {
                    RoundError::Delivery(DeliveryError::Status(reply)) => Some(excerpt(reply)),
                    RoundError::Delivery(_) | RoundError::Store(_) => None,
                };
                tracing::warn!(%error, ?response, "cannot send statistics by remote write; \
                    retrying, see runbook/remote-write.md in the documentation");
            }
            Ok(()) if self.is_failing => tracing::info!("remote write works again"),
            Ok(()) | Err(_) => {}
        }

        self.is_failing = result.is_err();
        match result {
            Ok(()) => self.progress.record_caught_up(begun),
            Err(error) => self.progress.record_failure(error.to_string()),
        }
    }

    async fn send_due_rows(&mut self, peers: &Peers) -> Result<(), RoundError> {
        let own = self.load_cursor(OWN_CURSOR).await?;
        let copies = self.load_cursor(COPIES_CURSOR).await?;

        // The rows of a master that is gone come first. Its minions may have moved here since, and
        // receivers prefer the samples of a series in order.
        let (duty, head) = match self.checkpoint {
            Some(Checkpoint { head, taken_at }) => {
                let age = peers.asked_at.saturating_sub(taken_at);
                (takeover::duty(self.statistics.id(), &peers.statuses, age), head)
            }
            None => (Duty::Skip, copies),
        };
        match duty {
            Duty::Wait => {}
            Duty::Skip => self.pass_checkpoint(head).await?,
            Duty::SendOrphans => {
                self.send_orphans(copies, head, peers).await?;
                self.pass_checkpoint(head).await?;
            }
        }

        self.send_own(own).await
    }

    /// Sends the rows after `cursor` that this master has received from minions.
    async fn send_own(&mut self, mut cursor: FeedPosition) -> Result<(), RoundError> {
        loop {
            let read =
                move |statistics: &Statistics| read_batch(statistics, cursor, FeedScope::Own);
            let page = self.statistics.run_blocking(read).await?;
            self.send(page.entries).await?;

            if page.gap {
                self.progress.record_dropped(DropReason::Expired, 1, self.clock.monotonic());
                tracing::warn!(
                    "statistics were deleted before the receiver of remote write took them, so it \
                     has a gap; see runbook/remote-write.md in the documentation"
                );
            }

            cursor = page.next;
            self.save_cursor(OWN_CURSOR, cursor).await?;
            if !page.more {
                return Ok(());
            }
        }
    }

    /// Sends the copies after `cursor` and up to `end` whose master is not among `peers`.
    async fn send_orphans(
        &mut self,
        mut cursor: FeedPosition,
        end: FeedPosition,
        peers: &Peers,
    ) -> Result<(), RoundError> {
        let own = self.statistics.id();
        while cursor < end {
            let read =
                move |statistics: &Statistics| read_batch(statistics, cursor, FeedScope::All);
            let mut page = self.statistics.run_blocking(read).await?;
            page.entries.retain(|entry| {
                let master = entry.received_by;
                entry.position <= end && master != own && !peers.statuses.contains_key(&master)
            });
            self.send(page.entries).await?;

            cursor = if page.more { page.next.min(end) } else { end };
            self.save_cursor(COPIES_CURSOR, cursor).await?;
        }
        Ok(())
    }

    /// Records that the copies up to `head` are done, and takes the next checkpoint.
    async fn pass_checkpoint(&mut self, head: FeedPosition) -> Result<(), StatisticsError> {
        self.save_cursor(COPIES_CURSOR, head).await?;

        let head = self.statistics.feed_head();
        self.checkpoint = Some(Checkpoint { head, taken_at: self.clock.monotonic() });
        Ok(())
    }

    /// Delivers `entries` as one batch, and records what became of them.
    async fn send(&mut self, entries: Vec<FeedEntry>) -> Result<(), RoundError> {
        if entries.is_empty() {
            return Ok(());
        }

        let count = entries.len();
        let read = move |statistics: &Statistics| with_schemas(statistics, entries);
        let rows = self.statistics.run_blocking(read).await?;
        let expired = (count - rows.len()) as u64;
        let Outcome { sent, dropped, last_refusal, .. } =
            batch::deliver(&self.receiver, rows, &self.job).await?;

        let now = self.clock.monotonic();
        self.progress.record_sent(sent);
        for (reason, rows) in dropped {
            self.progress.record_dropped(reason, rows, now);
        }
        if expired > 0 {
            self.progress.record_dropped(DropReason::Expired, expired, now);
        }

        if let Some((row, reply)) = last_refusal.filter(|_| now >= self.quiet_until) {
            self.quiet_until = now + REFUSAL_LOG_INTERVAL;
            tracing::warn!(
                minion = %row.minion,
                status = reply.status,
                response = ?excerpt(&reply),
                "the receiver of remote write has refused statistics, which are dropped; see \
                 runbook/remote-write.md in the documentation"
            );
        }
        Ok(())
    }

    /// Returns the cursor `name`. A new cursor begins at the end of the feed.
    async fn load_cursor(&self, name: &'static str) -> Result<FeedPosition, StatisticsError> {
        let load = move |statistics: &Statistics| {
            if let Some(cursor) = statistics.cursor(name)? {
                return Ok(cursor);
            }
            let head = statistics.feed_head();
            statistics.save_cursor(name, head).map(|()| head)
        };
        self.statistics.run_blocking(load).await
    }

    async fn save_cursor(
        &self,
        name: &'static str,
        cursor: FeedPosition,
    ) -> Result<(), StatisticsError> {
        self.statistics.run_blocking(move |statistics| statistics.save_cursor(name, cursor)).await
    }
}

/// Reads the feed after `cursor` until a batch is nearly full.
fn read_batch(
    statistics: &Statistics,
    cursor: FeedPosition,
    scope: FeedScope,
) -> Result<FeedPage, StatisticsError> {
    let mut batch = FeedPage { entries: Vec::new(), next: cursor, more: true, gap: false };
    for _ in 0..BATCH_PAGES_MAX {
        if !batch.more || batch.entries.len() + PAGE_ENTRIES > BATCH_ROWS_MAX {
            break;
        }

        let page = statistics.feed(batch.next, PAGE_ENTRIES, scope)?;
        batch.entries.extend(page.entries);
        batch.next = page.next;
        batch.more = page.more;
        batch.gap |= page.gap;
    }
    Ok(batch)
}

/// Returns the rows of `entries` with their schemas. A row whose schema has expired is left out.
fn with_schemas(
    statistics: &Statistics,
    entries: Vec<FeedEntry>,
) -> Result<Vec<HostRow>, StatisticsError> {
    let mut rows = Vec::with_capacity(entries.len());
    for FeedEntry { minion, row, .. } in entries {
        if let Some(schema) = statistics.schema(row.schema)? {
            rows.push(HostRow { minion, time_ms: row.time_ms, schema, values: row.values });
        }
    }
    Ok(rows)
}

/// Returns the beginning of the body of `reply`, for the log.
fn excerpt(reply: &Reply) -> String {
    format!("{:.300}", reply.body.trim())
}
