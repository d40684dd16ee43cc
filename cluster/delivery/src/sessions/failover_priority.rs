//! Failover priority: when another master dies, standby sessions here are promoted before more
//! returns are read.
//!
//! If a thousand minions fail over to this master during a fleet-wide job, each step of their
//! failover would wait for seconds behind the fleet's acceptances and returns. Those are not
//! urgent, because they stay in the minions' outboxes until they are committed. So while failover
//! has priority, a session that has sent one is not read any further.
//!
//! The priority ends once as many minions are admitted as were told to fail over, or after
//! [`PRIORITY_MAX`], which is less than a minion waits for a pong. It starts at most once per
//! [`COOLDOWN`]. A flapping link or a repeatedly suspected master therefore holds returns back for
//! at most a twentieth of the time.

use saltern_system::lock::Mutex;
use std::time::Duration;
use tokio::sync::watch;

/// The longest time for which returns are held back in favour of failovers. Like the pause of a
/// rate-limited session, it is shorter than a minion waits for a pong.
const PRIORITY_MAX: Duration = Duration::from_secs(2);

/// The minimum time between the starts of two periods in which returns are held back in favour of
/// minions that fail over.
const COOLDOWN: Duration = Duration::from_secs(40);

/// The minimum number of minions that must fail over for returns to be held back.
const MINIONS_MIN: usize = 50;

#[derive(Debug, Default)]
struct PriorityPeriod {
    /// The monotonic time at which the most recent period of priority began.
    began: Option<Duration>,
    /// The number of minions that were told to fail over and have not been admitted yet.
    missing: usize,
}

/// A switch, shared by all sessions, that holds back returns while many minions fail over to this
/// master.
#[derive(Debug)]
pub(crate) struct FailoverPriority {
    state: Mutex<PriorityPeriod>,
    on: watch::Sender<bool>,
}

impl Default for FailoverPriority {
    fn default() -> Self {
        Self { state: Mutex::default(), on: watch::Sender::new(false) }
    }
}

impl FailoverPriority {
    /// Starts holding back returns, after `notified` minions were told to fail over to this master.
    /// Does nothing if they are too few, or if the last such period began too recently.
    pub fn begin(&self, notified: usize, now: Duration) {
        let mut state = self.state.lock();
        if notified < MINIONS_MIN
            || state.began.is_some_and(|began| now.saturating_sub(began) < COOLDOWN)
        {
            return;
        }
        *state = PriorityPeriod { began: Some(now), missing: notified };
        self.on.send_replace(true);
    }

    /// Records that a minion has failed over to this master. Stops holding back returns after the
    /// last expected minion.
    pub(crate) fn handle_promoted(&self) {
        let mut state = self.state.lock();
        state.missing = state.missing.saturating_sub(1);
        if state.missing == 0 {
            self.on.send_if_modified(std::mem::take);
        }
    }

    /// Returns whether returns are being held back in favour of failovers at the monotonic time
    /// `now`.
    pub(crate) fn is_on(&self, now: Duration) -> bool {
        *self.on.borrow()
            && self.state.lock().began.is_some_and(|began| now.saturating_sub(began) < PRIORITY_MAX)
    }

    /// Waits until returns are no longer held back in favour of failovers. If they still are after
    /// [`PRIORITY_MAX`], ends that period.
    pub async fn wait_until_off(&self) {
        let mut on = self.on.subscribe();
        // `self` owns the sender, so it outlives every waiter.
        if tokio::time::timeout(PRIORITY_MAX, on.wait_for(|on| !on)).await.is_err() {
            self.on.send_if_modified(std::mem::take);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn priority_ends_with_the_last_minion_and_has_a_cooldown() {
        let failover_priority = FailoverPriority::default();
        let at = Duration::from_secs;
        failover_priority.begin(MINIONS_MIN - 1, at(1));
        assert!(!failover_priority.is_on(at(1)), "too few minions fail over");

        // The priority lasts until the last minion arrives or the time limit passes.
        failover_priority.begin(MINIONS_MIN, at(1));
        for _ in 1..MINIONS_MIN {
            failover_priority.handle_promoted();
            assert!(failover_priority.is_on(at(2)));
        }

        assert!(!failover_priority.is_on(at(1) + PRIORITY_MAX), "the time limit has passed");
        failover_priority.handle_promoted();
        assert!(!failover_priority.is_on(at(2)));

        // The priority cannot start again before the cooldown is over.
        failover_priority.handle_promoted();
        failover_priority.begin(1_000, at(1) + COOLDOWN - Duration::from_millis(1));
        assert!(!failover_priority.is_on(at(40)));

        failover_priority.begin(1_000, at(1) + COOLDOWN);
        assert!(failover_priority.is_on(at(1) + COOLDOWN));
    }

    #[tokio::test(start_paused = true)]
    async fn the_priority_ends_even_if_minions_never_come() {
        let failover_priority = FailoverPriority::default();
        failover_priority.wait_until_off().await;
        failover_priority.begin(1_000, Duration::ZERO);
        let a_little = Duration::from_millis(1);
        assert!(
            tokio::time::timeout(PRIORITY_MAX - a_little, failover_priority.wait_until_off())
                .await
                .is_err(),
            "it is on"
        );
        assert!(
            tokio::time::timeout(PRIORITY_MAX + a_little, failover_priority.wait_until_off())
                .await
                .is_ok(),
            "that is long enough"
        );
        assert!(!failover_priority.is_on(Duration::ZERO));
    }
}
