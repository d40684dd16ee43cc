//! Sends the commit index together with the next entries during a burst of writes.
//!
//! openraft reports each commit to each follower with an append that has no entries. Such an append
//! costs both sides as much as one with entries. In a burst, the next entries carry the same index
//! a moment later, so the empty append waits for them, like TCP's delayed acknowledgement. Outside
//! a burst it is sent at once, because followers publish a job only after they learn of its commit.
//! During a burst, the commit index also advances several entries at a time, because applying them
//! together costs no more than applying one.
//!
//! Only empty appends are omitted, and only in favour of a later append of the same stream.
//! openraft accepts the response to the later append for both. The commit index is omitted only
//! from an append with uncommitted entries, so a later commit index is sure to follow.

use crate::raft::types::Types;
use futures::{Stream, StreamExt};
use openraft::raft::AppendEntriesRequest;
use saltern_wire::io::Clock;
use std::sync::Arc;
use std::time::Duration;

/// The longest time that an append which carries only a commit index is held back, so that the next
/// entries can carry the index instead. It must cover the time from a commit until an HTTPS
/// client's next write, which is about 1 ms on a slow machine.
const DELAY_MAX: Duration = Duration::from_millis(2);

/// The threshold for detecting a burst of writes: the number of consecutive empty appends that were
/// each followed by entries within [`DELAY_MAX`].
const BURST_THRESHOLD: u32 = 8;

/// The number of entries by which the commit index must advance before it is sent to a follower
/// again, during a burst of writes.
const COMMIT_STEP: u64 = 8;

/// The time after which a follower is sent the commit index again during a burst of writes, even if
/// the index has advanced by less than [`COMMIT_STEP`] entries.
const COMMIT_STEP_WITHIN: Duration = Duration::from_millis(5);

type Append = AppendEntriesRequest<Types>;

/// The state of the filter that removes redundant commit notifications from a stream of appends.
struct Piggyback<S> {
    appends: S,
    clock: Arc<dyn Clock>,
    /// The time at which the last empty append was sent, if no entries have followed it yet.
    empty_sent: Option<Duration>,
    /// The number of consecutive empty appends that entries followed within [`DELAY_MAX`].
    followed_closely: u32,
    /// The last commit index that was sent, and the time at which it was sent.
    commit_sent: (u64, Duration),
}

/// Filters a stream of appends to one follower. During a burst of writes, it omits empty appends
/// and sends the commit index less often.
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
    /// Returns the next append to send to the follower. During a burst of writes, its commit index
    /// is removed if one was sent recently and another is sure to follow.
    async fn next(&mut self) -> Option<Append> {
        let mut append = self.next_needed().await?;
        let Some(commit) = append.leader_commit.as_ref().map(|commit| commit.index()) else {
            return Some(append);
        };

        // If the append has uncommitted entries, their commit will bring another commit index.
        let another_follows =
            append.entries.last().is_some_and(|last| last.log_id.index() > commit);
        let (sent, sent_at) = self.commit_sent;
        let now = self.clock.monotonic();
        let is_due = commit >= sent + COMMIT_STEP || now >= sent_at + COMMIT_STEP_WITHIN;
        if self.followed_closely >= BURST_THRESHOLD && another_follows && !is_due {
            append.leader_commit = None;
        } else {
            self.commit_sent = (commit, now);
        }

        Some(append)
    }

    /// Returns the next append, and tracks whether writes arrive in a burst. During a burst, an
    /// empty append is skipped if another append follows within [`DELAY_MAX`].
    async fn next_needed(&mut self) -> Option<Append> {
        let append = self.appends.next().await?;
        let now = self.clock.monotonic();
        if !append.entries.is_empty() {
            if let Some(sent) = self.empty_sent.take() {
                self.followed_closely =
                    if now <= sent + DELAY_MAX { self.followed_closely + 1 } else { 0 };
            }
        } else if self.followed_closely < BURST_THRESHOLD {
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
    use saltern_system::clock::SystemClock;

    /// Simulates twenty writes with `pause` before each, and returns one letter per append that is
    /// sent. `E` is entries with a commit index, `e` is entries without, and `c` is a commit index
    /// alone.
    async fn sent_appends(pause: Duration) -> String {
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
    async fn empty_appends_are_omitted_only_during_a_burst() {
        assert_eq!(sent_appends(Duration::ZERO).await, "Ec".repeat(8) + "eeeeeeeeEeeec");
        assert_eq!(sent_appends(DELAY_MAX * 5).await, "Ec".repeat(20));
    }
}
