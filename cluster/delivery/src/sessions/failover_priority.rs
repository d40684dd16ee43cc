//! Failover priority: when another master dies, standby sessions here are promoted before more
//! returns are read.
//!
//! If a thousand minions fail over to this master during a job to all, each step of their failover
//! would wait for seconds behind the fleet's acceptances and returns. Those can wait: they stay in
//! the minions' outboxes until they are committed. So while the priority lasts, a session that has
//! sent one is not read further.
//!
//! **Invariants.** The priority ends when as many minions are seated as were told to fail over, and
//! after [`PRIORITY_MAX`] at the latest: less than a minion waits for a pong. It begins at most
//! once per [`CALM`], so a flapping link or a repeatedly suspected master holds returns back for at
//! most a twentieth of the time.

use parking_lot::Mutex;
use std::time::Duration;
use tokio::sync::watch;

/// How long the priority lasts at most. Like the pause of a session that asks too much, less than
/// its minion waits for a pong.
const PRIORITY_MAX: Duration = Duration::from_secs(2);

/// Least time between the starts of two periods of priority.
const CALM: Duration = Duration::from_secs(40);

/// With fewer moving minions than this, returns are not held back.
const WORTH: usize = 50;

#[derive(Debug, Default)]
struct State {
    /// When the last one began.
    began: Option<Duration>,
    /// Who was told and is not seated yet.
    missing: usize,
}

/// Whether there is one, as the sessions share it.
#[derive(Debug)]
pub(crate) struct FailoverPriority {
    state: Mutex<State>,
    on: watch::Sender<bool>,
}

impl Default for FailoverPriority {
    fn default() -> Self {
        Self { state: Mutex::default(), on: watch::Sender::new(false) }
    }
}

impl FailoverPriority {
    /// So many sessions were told that it is their turn.
    pub fn begin(&self, told: usize, now: Duration) {
        let mut state = self.state.lock();
        if told < WORTH || state.began.is_some_and(|began| now.saturating_sub(began) < CALM) {
            return;
        }
        *state = State { began: Some(now), missing: told };
        self.on.send_replace(true);
    }

    /// One that had waited here was seated.
    pub(crate) fn handle_seated(&self) {
        let mut state = self.state.lock();
        state.missing = state.missing.saturating_sub(1);
        if state.missing == 0 {
            self.on.send_if_modified(|on| std::mem::take(on));
        }
    }

    /// Whether there is one now.
    pub(crate) fn is_on(&self, now: Duration) -> bool {
        *self.on.borrow()
            && self.state.lock().began.is_some_and(|began| now.saturating_sub(began) < PRIORITY_MAX)
    }

    /// Waits for the end of it.
    pub async fn over(&self) {
        let mut on = self.on.subscribe();
        // `self` owns the sender, so it outlives every waiter.
        if tokio::time::timeout(PRIORITY_MAX, on.wait_for(|on| !on)).await.is_err() {
            self.on.send_if_modified(|on| std::mem::take(on));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_ends_with_the_last_that_was_told_and_does_not_come_again_at_once() {
        let failover_priority = FailoverPriority::default();
        let at = Duration::from_secs;
        failover_priority.begin(WORTH - 1, at(1));
        assert!(!failover_priority.is_on(at(1)), "a few need no room");

        failover_priority.begin(WORTH, at(1));
        for _ in 1..WORTH {
            failover_priority.handle_seated();
            assert!(failover_priority.is_on(at(2)));
        }

        assert!(!failover_priority.is_on(at(1) + PRIORITY_MAX), "some do not come");
        failover_priority.handle_seated();
        assert!(!failover_priority.is_on(at(2)));

        failover_priority.handle_seated();
        failover_priority.begin(1_000, at(1) + CALM - Duration::from_millis(1));
        assert!(!failover_priority.is_on(at(40)));

        failover_priority.begin(1_000, at(1) + CALM);
        assert!(failover_priority.is_on(at(1) + CALM));
    }

    #[tokio::test(start_paused = true)]
    async fn the_priority_ends_even_if_minions_never_come() {
        let failover_priority = FailoverPriority::default();
        failover_priority.over().await;
        failover_priority.begin(1_000, Duration::ZERO);
        let a_little = Duration::from_millis(1);
        assert!(
            tokio::time::timeout(PRIORITY_MAX - a_little, failover_priority.over()).await.is_err(),
            "it is on"
        );
        assert!(
            tokio::time::timeout(PRIORITY_MAX + a_little, failover_priority.over()).await.is_ok(),
            "that is long enough"
        );
        assert!(!failover_priority.is_on(Duration::ZERO));
    }
}
