//! Holds calls back, so that all minions of a worker receive a job before they run it.
//!
//! On machines of their own all minions hear of a job at the same moment. Here they share a few
//! threads: the first ones would have run it and returned it, and each return would delay its
//! delivery to the last ones. So the calls of a burst wait until it is over.
//!
//! **Invariants.** The first call after a pause waits for nothing, nor does a minion that is called
//! again: jobs that follow each other are no burst. No call waits longer than [`PATIENCE`].

use std::collections::HashSet;
use std::time::Duration;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;
use tokio_util::task::TaskTracker;

/// How long nothing has to come before a burst is over.
const QUIET: Duration = Duration::from_millis(20);

/// How long a call waits at most.
const PATIENCE: Duration = Duration::from_secs(2);

/// A call that waits: whose it is, and how to let it go.
type Caller = (usize, oneshot::Sender<()>);

/// Lets the calls of one worker begin.
pub struct CallScheduler(UnboundedSender<Caller>);

impl CallScheduler {
    /// Its loop is one of `tasks`, and ends with it.
    pub fn new(tasks: &TaskTracker) -> Self {
        let (sender, waiting) = unbounded_channel();
        tasks.spawn(release_calls(waiting));
        Self(sender)
    }

    /// Waits for the turn of a call that came to `minion` now.
    pub fn wait(&self, minion: usize) -> impl Future<Output = ()> + Send + 'static {
        let (go, told) = oneshot::channel();
        // If the loop has ended, the worker is stopping and no call waits.
        let _ = self.0.send((minion, go));
        async move {
            let _ = told.await;
        }
    }
}

async fn release_calls(mut calls: UnboundedReceiver<Caller>) {
    let mut called = HashSet::new();
    let mut ready = Vec::new();
    while let Some((minion, go)) = calls.recv().await {
        // A call that was given up waits no more.
        let _ = go.send(());
        called.insert(minion);

        // After the timeout the calls collected so far are released too.
        let _ = tokio::time::timeout(PATIENCE, gather(&mut calls, &mut called, &mut ready)).await;
        for go in ready.drain(..) {
            let _ = go.send(());
        }
        called.clear();
    }
}

/// Collects calls until none comes for [`QUIET`], or a minion is called a second time.
async fn gather(
    calls: &mut UnboundedReceiver<Caller>,
    called: &mut HashSet<usize>,
    ready: &mut Vec<oneshot::Sender<()>>,
) {
    while let Ok(Some((minion, go))) = tokio::time::timeout(QUIET, calls.recv()).await {
        ready.push(go);
        if !called.insert(minion) {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_pubsub::clock::SystemClock;
    use saltern_wire::io::Clock;

    #[tokio::test(start_paused = true)]
    async fn a_burst_begins_when_it_is_over() {
        let call_scheduler = CallScheduler::new(&TaskTracker::new());
        let clock = SystemClock::new();
        call_scheduler.wait(1).await;
        assert_eq!(clock.monotonic(), Duration::ZERO, "the first one");

        let second = tokio::spawn(call_scheduler.wait(2));
        tokio::time::sleep(QUIET / 2).await;
        let third = tokio::spawn(call_scheduler.wait(3));
        tokio::time::sleep(QUIET * 3 / 4).await;
        assert!(!second.is_finished(), "one more came meanwhile");
        for turn in [second, third] {
            turn.await.expect("it does not panic");
        }

        assert_eq!(clock.monotonic(), QUIET * 3 / 2);
    }

    #[tokio::test(start_paused = true)]
    async fn jobs_that_follow_each_other_wait_for_nothing() {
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
            tokio::time::sleep(QUIET / 2).await;
        }
        assert!(clock.monotonic() <= PATIENCE + QUIET, "{:?}", clock.monotonic());
    }
}
