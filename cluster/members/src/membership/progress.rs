//! Logs the progress of a newly joined master until it has caught up: how much of the log it has
//! applied, and an estimate of the remaining time.

use super::LAG_MAX;
use saltern_consensus::handle::Consensus;
use saltern_wire::cast;
use saltern_wire::master::Role;
use std::time::Duration;

/// The interval between two checks of the catch-up progress.
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// The number of progress checks per line that is logged.
const LOOKS_PER_LINE: u32 = 4;

/// An estimator of the time that a joining master needs to catch up with the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Progress {
    /// The applied log index and the monotonic time at the first measurement.
    from: (u64, Duration),
    /// The applied log index and the monotonic time at the latest measurement.
    at: (u64, Duration),
}

impl Progress {
    /// Starts measuring from the log index `applied`, at the monotonic time `now`.
    pub fn new(applied: u64, now: Duration) -> Self {
        Self { from: (applied, now), at: (applied, now) }
    }

    /// Records that the master has applied the log up to the index `applied` at `now`.
    pub fn handle(&mut self, applied: u64, now: Duration) {
        self.at = (applied, now);
    }

    /// Estimates the time until the master has applied the log index `target`, at its average speed
    /// so far. Returns `None` if no entry has been applied since the first measurement.
    pub fn left(&self, target: u64) -> Option<Duration> {
        let done = self.at.0.saturating_sub(self.from.0);
        let took = self.at.1.saturating_sub(self.from.1);
        if done == 0 {
            return None;
        }

        let missing = u128::from(target.saturating_sub(self.at.0));
        let nanos = took.as_nanos().saturating_mul(missing) / u128::from(done);
        Some(Duration::from_nanos(cast::saturating::<u64>(nanos)))
    }
}

/// Logs this master's progress in catching up with the log. Returns once the master is a voter, or
/// has caught up and is meant to remain a learner.
pub async fn tell(consensus: Consensus) {
    let mut progress: Option<Progress> = None;
    let mut polls = 0_u32;
    let mut logged_caught_up = false;
    loop {
        consensus.next_period(LOOK_EVERY).await;
        let group = consensus.group().leader_state();
        let now = consensus.clock().monotonic();
        if group.voters.contains(&consensus.id()) {
            if progress.is_some() {
                tracing::info!(applied = group.applied, "this master votes from now on");
            }
            return;
        }

        // The target is the newest log index that probes of the other masters have reported.
        let Some(target) = consensus.newest_probed() else { continue };
        let progress = progress.get_or_insert_with(|| Progress::new(group.applied, now));
        progress.handle(group.applied, now);
        let missing = target.saturating_sub(group.applied);
        if missing > LAG_MAX && polls.is_multiple_of(LOOKS_PER_LINE) {
            let percent = group.applied.saturating_mul(100) / target.max(1);
            let left_s = progress.left(target).map(|left| left.as_secs());
            tracing::info!(applied = group.applied, of = target, percent, left_s, "catching up");
        }

        if missing <= LAG_MAX && group.learners.contains(&consensus.id()) && !logged_caught_up {
            logged_caught_up = true;
            tracing::info!(
                applied = group.applied,
                of = target,
                "caught up; the leader gives a vote if there is room"
            );
        }

        if logged_caught_up && consensus.wanted_role() == Some(Role::Learner) {
            return;
        }

        polls = polls.wrapping_add(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rest_takes_as_long_as_the_pace_so_far_says() {
        let second = Duration::from_secs(1);
        let mut progress = Progress::new(100, second);
        assert_eq!(progress.left(500), None, "nothing was done yet");
        progress.handle(200, second * 3);
        assert_eq!(progress.left(500), Some(second * 6));
        assert_eq!(progress.left(150), Some(Duration::ZERO), "it is past that");
    }
}
