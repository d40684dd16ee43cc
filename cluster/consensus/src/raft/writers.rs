//! Lets the next batch of proposals wait for the writers that the previous batch has answered.
//!
//! A batch costs the masters far more than one more entry in it. Raft's threads have priority, so
//! on a busy machine they would commit the first few proposals while the other requests still wait
//! for a processor. Batches would stay small however many clients there are (ADR 102).
//!
//! This resembles `commit_delay` and `commit_siblings` in PostgreSQL, but the wait ends as soon as
//! the writers are back or stop arriving. A few writers never wait.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::Notify;

/// The number of concurrent writers from which a batch waits. Fewer may be a coincidence.
const WRITERS_MIN: usize = 4;

/// The largest number of proposals that a batch waits for. More would save almost nothing.
const WRITERS_MAX: usize = 128;

/// The wait ends if no writer comes or goes for this long. It is the resolution of the timers.
const PAUSE: Duration = Duration::from_millis(1);

/// The longest wait, as a multiple of [`PAUSE`].
const PAUSES_MAX: u32 = 8;

/// The count of the writers that wait for a result. It affects only when a batch begins.
#[derive(Default)]
pub(super) struct Writers {
    current: AtomicUsize,
    /// The highest value of `current` since the last call of [`Self::gather`].
    peak: AtomicUsize,
    /// The number of queued proposals at which the batcher is woken.
    expected: AtomicUsize,
    gathered: Notify,
}

/// A writer, which counts until this value is dropped.
pub(super) struct Writer<'a>(&'a Writers);

impl Writers {
    /// Counts a writer that has just queued its proposal, so that `queued` proposals are waiting.
    pub(super) fn enter(&self, queued: usize) -> Writer<'_> {
        let current = self.current.fetch_add(1, Ordering::Relaxed) + 1;
        self.peak.fetch_max(current, Ordering::Relaxed);

        // Waking the batcher's thread for each proposal would cost more than the proposal.
        if queued >= self.expected.load(Ordering::Relaxed) {
            self.gathered.notify_waiters();
        }
        Writer(self)
    }

    /// Waits briefly until as many proposals are queued as there were concurrent writers since the
    /// last call. `queued` returns their number, or `None` if the batch must not wait any longer.
    pub(super) async fn gather(&self, queued: impl Fn() -> Option<usize>) {
        let expected = self.peak.swap(0, Ordering::Relaxed).min(WRITERS_MAX);
        if expected < WRITERS_MIN {
            return;
        }
        self.expected.store(expected, Ordering::Relaxed);

        let mut previous = None;
        for _ in 0..PAUSES_MAX {
            let gathered = self.gathered.notified();
            let Some(count) = queued().filter(|count| *count < expected) else { return };

            // A busy master sends all of its responses before it reads the next requests, so
            // writers that leave are progress too.
            let progress = (count, self.current.load(Ordering::Relaxed));
            if previous.replace(progress) == Some(progress) {
                return;
            }

            let _ = tokio::time::timeout(PAUSE, gathered).await;
        }
    }
}

impl Drop for Writer<'_> {
    fn drop(&mut self) {
        self.0.current.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use std::cell::Cell;
    use std::pin::pin;

    /// Returns the state after a batch has answered `count` concurrent writers.
    fn after_batch_of(count: usize) -> Writers {
        let writers = Writers::default();
        drop(Vec::from_iter((1..=count).map(|queued| writers.enter(queued))));
        writers
    }

    #[tokio::test(start_paused = true)]
    async fn a_few_writers_never_wait_however_often_they_write() {
        let writers = after_batch_of(WRITERS_MIN - 1);
        for _ in 0..100 {
            drop(writers.enter(1));
        }

        assert!(writers.gather(|| Some(1)).now_or_never().is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn a_batch_begins_when_the_last_writer_is_back() {
        let writers = after_batch_of(10);
        let queued = Cell::new(0);
        let mut gathering = pin!(writers.gather(|| Some(queued.get())));

        for count in 1..=10 {
            assert!(gathering.as_mut().now_or_never().is_none(), "before writer {count}");
            queued.set(count);
            drop(writers.enter(count));
        }

        assert!(gathering.now_or_never().is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn a_batch_waits_while_the_previous_writers_take_their_results() {
        let writers = Writers::default();
        let answered = Vec::from_iter((1..=WRITERS_MIN).map(|queued| writers.enter(queued)));
        let mut gathering = pin!(writers.gather(|| Some(0)));

        for writer in answered {
            assert!(gathering.as_mut().now_or_never().is_none());
            drop(writer);
            tokio::time::sleep(PAUSE).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn writers_that_stay_away_delay_only_one_batch_and_only_briefly() {
        for (arrivals_per_pause, expected_checks) in [(0, 2), (1, PAUSES_MAX as usize)] {
            let writers = after_batch_of(100);
            let checks = Cell::new(0);

            writers.gather(|| Some(checks.replace(checks.get() + 1) * arrivals_per_pause)).await;

            assert_eq!(checks.get(), expected_checks);
            assert!(writers.gather(|| Some(1)).now_or_never().is_some());
        }
    }
}
