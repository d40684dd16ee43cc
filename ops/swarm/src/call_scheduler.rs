//! Holds calls back, so that all minions of a worker receive a job before they run it.
//!
//! Real minions all receive a job at the same moment. In a swarm they share a few threads, so the
//! first minions would run the job and send their returns while the job is still being delivered,
//! and each return would delay the delivery to the rest. The calls of such a burst therefore wait
//! until the burst is over.
//!
//! **Invariants.** The first call after a pause does not wait. Neither does a second call to the
//! same minion, because consecutive jobs are not a burst. No call waits longer than [`HOLD_MAX`].

use std::collections::HashSet;
use std::time::Duration;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;
use tokio_util::task::TaskTracker;

/// The time without a new function call after which a job counts as delivered to all minions, so
/// that the calls that were held back may start.
const QUIET_PERIOD: Duration = Duration::from_millis(20);

/// The longest time for which a minion's function call is held back while the other minions are
/// still receiving the job.
const HOLD_MAX: Duration = Duration::from_secs(2);

/// A waiting call: the number of its minion, and the channel that releases the call.
type WaitingCall = (usize, oneshot::Sender<()>);

/// The scheduler that holds back the calls of one worker's minions until all of them have received
/// the job.
pub struct CallScheduler(UnboundedSender<WaitingCall>);

impl CallScheduler {
    /// Creates a scheduler and spawns its loop on `tasks`. The loop ends when the scheduler is
    /// dropped.
    pub fn new(tasks: &TaskTracker) -> Self {
        let (sender, waiting) = unbounded_channel();
        tasks.spawn(release_calls(waiting));
        Self(sender)
    }

    /// Registers a call that `minion` has just received. The returned future completes when the
    /// call may start.
    pub fn wait(&self, minion: usize) -> impl Future<Output = ()> + Send + 'static {
        let (release, released) = oneshot::channel();
        // If the loop has ended, the worker is stopping and no call waits.
        let _ = self.0.send((minion, release));
        async move {
            let _ = released.await;
        }
    }
}

/// Releases the first function call after a pause at once. Holds back the calls that follow in
/// quick succession, and releases them together when no more arrive, or after [`HOLD_MAX`].
async fn release_calls(mut calls: UnboundedReceiver<WaitingCall>) {
    let mut called = HashSet::new();
    let mut ready = Vec::new();
    while let Some((minion, release)) = calls.recv().await {
        // Sending fails if the call was cancelled, which is fine.
        let _ = release.send(());
        called.insert(minion);

        // After the timeout the calls collected so far are released too.
        let _ = tokio::time::timeout(HOLD_MAX, collect_burst(&mut calls, &mut called, &mut ready))
            .await;
        for release in ready.drain(..) {
            let _ = release.send(());
        }
        called.clear();
    }
}

/// Collects calls into `ready` until none arrives for [`QUIET_PERIOD`], or until a minion in
/// `called` is called a second time.
async fn collect_burst(
    calls: &mut UnboundedReceiver<WaitingCall>,
    called: &mut HashSet<usize>,
    ready: &mut Vec<oneshot::Sender<()>>,
) {
    while let Ok(Some((minion, release))) = tokio::time::timeout(QUIET_PERIOD, calls.recv()).await {
        ready.push(release);
        if !called.insert(minion) {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_system::clock::SystemClock;
    use saltern_wire::io::Clock;

    #[tokio::test(start_paused = true)]
    async fn calls_of_a_burst_start_when_the_burst_is_over() {
        let call_scheduler = CallScheduler::new(&TaskTracker::new());
        let clock = SystemClock::new();
        call_scheduler.wait(1).await;
        assert_eq!(clock.monotonic(), Duration::ZERO, "the first call does not wait");

        let second = tokio::spawn(call_scheduler.wait(2));
        tokio::time::sleep(QUIET_PERIOD / 2).await;
        let third = tokio::spawn(call_scheduler.wait(3));
        tokio::time::sleep(QUIET_PERIOD * 3 / 4).await;
        assert!(!second.is_finished(), "the third call extended the wait");
        for call in [second, third] {
            call.await.expect("it does not panic");
        }

        assert_eq!(clock.monotonic(), QUIET_PERIOD * 3 / 2);
    }

    #[tokio::test(start_paused = true)]
    async fn consecutive_calls_to_one_minion_do_not_wait() {
        let call_scheduler = CallScheduler::new(&TaskTracker::new());
        let clock = SystemClock::new();
        for _ in 0..100 {
            call_scheduler.wait(1).await;
        }
        assert_eq!(clock.monotonic(), Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn no_call_waits_for_ever() {
        let call_scheduler = CallScheduler::new(&TaskTracker::new());
        let clock = SystemClock::new();

        let first = [call_scheduler.wait(1), call_scheduler.wait(2)].map(tokio::spawn);
        for minion in 3.. {
            if first.iter().all(tokio::task::JoinHandle::is_finished) {
                break;
            }
            drop(call_scheduler.wait(minion));
            tokio::time::sleep(QUIET_PERIOD / 2).await;
        }
        assert!(clock.monotonic() <= HOLD_MAX + QUIET_PERIOD, "{:?}", clock.monotonic());
    }
}
