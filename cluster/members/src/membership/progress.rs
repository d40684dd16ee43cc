//! Logs the progress of a newly joined master until it has caught up: how much of the log it has
//! applied, and an estimate of the remaining time.

use super::LAG_MAX;
use saltern_consensus::handle::Consensus;
use saltern_wire::cast;
use saltern_wire::master::Role;
use std::time::Duration;

/// The interval between two checks of the catch-up progress.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The number of progress checks per line that is logged.
const POLLS_PER_LOG_LINE: u32 = 4;

/// An estimator of the time that a joining master needs to catch up with the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CatchUpProgress {
    /// The applied log index and the monotonic time at the first measurement.
    first: (u64, Duration),
    /// The applied log index and the monotonic time at the latest measurement.
    latest: (u64, Duration),
}

impl CatchUpProgress {
    /// Starts measuring from the log index `applied`, at the monotonic time `now`.
    pub fn new(applied: u64, now: Duration) -> Self {
        Self { first: (applied, now), latest: (applied, now) }
    }

    /// Records that the master has applied the log up to the index `applied` at `now`.
    pub fn record(&mut self, applied: u64, now: Duration) {
        self.latest = (applied, now);
    }

    /// Estimates the time until the master has applied the log index `target`, at its average speed
    /// so far. Returns `None` if no entry has been applied since the first measurement.
    pub fn time_remaining(&self, target: u64) -> Option<Duration> {
        let done = self.latest.0.saturating_sub(self.first.0);
        let took = self.latest.1.saturating_sub(self.first.1);
        if done == 0 {
            return None;
        }

        let missing = u128::from(target.saturating_sub(self.latest.0));
        let nanos = took.as_nanos().saturating_mul(missing) / u128::from(done);
        Some(Duration::from_nanos(cast::saturating::<u64>(nanos)))
    }
}

/// Logs this master's progress in catching up with the log. Returns once the master is a voter, or
/// has caught up and is meant to remain a learner.
pub async fn log_catch_up_progress(consensus: Consensus) {
    let mut progress: Option<CatchUpProgress> = None;
    let mut polls = 0_u32;
    let mut logged_caught_up = false;
    loop {
        consensus.next_period(POLL_INTERVAL).await;
        let group = consensus.group().leader_state();
        let now = consensus.clock().monotonic();
        if group.voters.contains(&consensus.id()) {
            if progress.is_some() {
                tracing::info!(
                    applied = group.applied,
                    "this master has caught up and is now a voter"
                );
            }
            return;
        }

        // The target is the newest log index that probes of the other masters have reported.
        let Some(target) = consensus.highest_peer_index() else { continue };
        let progress = progress.get_or_insert_with(|| CatchUpProgress::new(group.applied, now));
        progress.record(group.applied, now);
        let missing = target.saturating_sub(group.applied);
        if missing > LAG_MAX && polls.is_multiple_of(POLLS_PER_LOG_LINE) {
            let percent = group.applied.saturating_mul(100) / target.max(1);
            let left_s = progress.time_remaining(target).map(|left| left.as_secs());
            tracing::info!(
                applied = group.applied,
                of = target,
                percent,
                left_s,
                "this master is catching up with the cluster's log"
            );
        }

        if missing <= LAG_MAX && group.learners.contains(&consensus.id()) && !logged_caught_up {
            logged_caught_up = true;
            tracing::info!(
                applied = group.applied,
                of = target,
                "this master has caught up as a learner; the leader will promote it if it is \
                 meant to be a voter"
            );
        }

        if logged_caught_up && consensus.desired_role() == Some(Role::Learner) {
            return;
        }

        polls = polls.wrapping_add(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remaining_time_is_estimated_from_the_average_speed() {
        let second = Duration::from_secs(1);
        let mut progress = CatchUpProgress::new(100, second);
        assert_eq!(progress.time_remaining(500), None, "nothing was done yet");
        progress.record(200, second * 3);
        assert_eq!(progress.time_remaining(500), Some(second * 6));
        assert_eq!(
            progress.time_remaining(150),
            Some(Duration::ZERO),
            "the target is already applied"
        );
    }
}
