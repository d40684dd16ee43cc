//! Lets the commit index travel with the next entries while writes follow each other closely.
//!
//! openraft tells each follower of each commit by an append without entries, which costs both sides
//! as much as one with entries. In a burst the next entries carry the same index a moment later, so
//! the empty append waits for them, as TCP's delayed acknowledgement waits for data. Outside of a
//! burst it goes at once: followers publish a job when they hear of its commit. In a burst they
//! also hear of commits a few entries at a time, because applying those together costs as much as
//! applying one.
//!
//! **Invariant.** Only an append without entries is left out, and only for a later one of the same
//! stream. openraft takes the answer to that one for both. A commit index is left out only beside
//! entries that are not committed yet, so a later one follows.

use crate::raft::types::Types;
use futures::{Stream, StreamExt};
use openraft::raft::AppendEntriesRequest;
use saltern_wire::io::Clock;
use std::sync::Arc;
use std::time::Duration;

/// How long an empty append waits for entries: the resolution of the runtime's timers.
const DELAY_MAX: Duration = Duration::from_millis(1);

/// Empty appends in a row that entries followed within [`DELAY_MAX`], after which the writes count
/// as a burst.
const BURST: u32 = 8;

/// By how many entries the commit index advances, in a burst, before a follower hears of it.
const COMMIT_STEP: u64 = 8;

/// After how long it hears of it with the next append, however few they are.
const COMMIT_STEP_WITHIN: Duration = Duration::from_millis(5);

type Append = AppendEntriesRequest<Types>;

struct Piggyback<S> {
    appends: S,
    clock: Arc<dyn Clock>,
    /// When an empty append was sent that no entries have followed yet.
    empty_sent: Option<Duration>,
    followed_closely: u32,
    /// The commit index that was sent last, and when.
    commit_sent: (u64, Duration),
}

/// `appends` without the empty ones that a burst makes needless.
pub(super) fn piggyback(
    appends: impl Stream<Item = Append> + Unpin,
    clock: Arc<dyn Clock>,
) -> impl Stream<Item = Append> + Unpin {
    let state = Piggyback {
        appends: appends.fuse(),
        clock,
        empty_sent: None,
        followed_closely: 0,
        commit_sent: (0, Duration::ZERO),
    };

    Box::pin(futures::stream::unfold(state, |mut state| async move {
        Some((state.next().await?, state))
    }))
}

impl<S: Stream<Item = Append> + Unpin> Piggyback<S> {
    async fn next(&mut self) -> Option<Append> {
        let mut append = self.next_needed().await?;
        let Some(commit) = append.leader_commit.as_ref().map(|commit| commit.index()) else {
            return Some(append);
        };

        let another_follows =
            append.entries.last().is_some_and(|last| last.log_id.index() > commit);
        let (sent, sent_at) = self.commit_sent;
        let now = self.clock.monotonic();
        let is_due = commit >= sent + COMMIT_STEP || now >= sent_at + COMMIT_STEP_WITHIN;
        if self.followed_closely >= BURST && another_follows && !is_due {
            append.leader_commit = None;
        } else {
            self.commit_sent = (commit, now);
        }

        Some(append)
    }

    async fn next_needed(&mut self) -> Option<Append> {
        let append = self.appends.next().await?;
        let now = self.clock.monotonic();
        if !append.entries.is_empty() {
            if let Some(sent) = self.empty_sent.take() {
                self.followed_closely =
                    if now <= sent + DELAY_MAX { self.followed_closely + 1 } else { 0 };
            }
        } else if self.followed_closely < BURST {
            self.empty_sent = Some(now);
        } else if let Ok(Some(later)) = tokio::time::timeout(DELAY_MAX, self.appends.next()).await {
            return Some(later);
        } else {
            self.followed_closely = 0;
        }

        Some(append)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::types::{Entry, Vote};
    use openraft::EntryPayload;
    use saltern_pubsub::clock::SystemClock;

    /// What is sent for twenty writes with `pause` before each: `E` for entries with a commit
    /// index, `e` without, `c` for one alone.
    async fn sent(pause: Duration) -> String {
        let appends = futures::stream::iter(0..40_u64).then(move |number| async move {
            let mut entries = Vec::new();
            if number % 2 == 0 {
                tokio::time::advance(pause).await;
                entries.push(Entry {
                    log_id: openraft::testing::log_id::<Types>(1, 1, number / 2 + 1),
                    payload: EntryPayload::Blank,
                });
            }

            let leader_commit = Some(openraft::testing::log_id::<Types>(1, 1, number.div_ceil(2)));
            Append { vote: Vote::new(1, 1), prev_log_id: None, entries, leader_commit }
        });

        let open = Box::pin(appends.chain(futures::stream::pending()));
        let sent = piggyback(open, Arc::new(SystemClock::new()))
            .take_until(tokio::time::sleep(Duration::from_secs(1)));
        let letter = |append: Append| match (append.entries.len(), append.leader_commit) {
            (0, _) => 'c',
            (_, Some(_)) => 'E',
            (_, None) => 'e',
        };
        sent.map(letter).collect().await
    }

    #[tokio::test(start_paused = true)]
    async fn a_burst_sends_only_its_last_commit_alone_and_single_writes_send_each() {
        assert_eq!(sent(Duration::ZERO).await, "Ec".repeat(8) + "eeeeeeeeEeeec");
        assert_eq!(sent(DELAY_MAX * 5).await, "Ec".repeat(20));
    }
}
