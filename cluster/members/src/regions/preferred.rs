//! Decides when a leader should hand over to the preferred region. The module is pure: it takes
//! observations and the time, and returns a successor.
//!
//! The decision has hysteresis. A master in the preferred region must be continuously healthy for
//! the configured time. Each handover that does not last doubles the wait before the next one, up
//! to [`HAND_OVER_BACKOFF_MAX`]. The wait is reset once leadership has stayed in the region for
//! long enough. So a master that is healthy for only half a minute at a time causes fewer and fewer
//! elections.

use saltern_wire::MasterId;
use std::collections::BTreeMap;
use std::time::Duration;

/// The maximum wait between two handovers to a preferred region that keeps losing leadership.
pub const HAND_OVER_BACKOFF_MAX: Duration = Duration::from_secs(3600);

/// The maximum number of times that the wait between leadership handovers to the preferred region
/// doubles. Seven doublings of 30 seconds already exceed the limit of one hour.
const DOUBLINGS_MAX: u32 = 7;

/// A voter in the preferred region, assessed by the current leader as a possible successor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaderCandidate {
    /// The candidate's id.
    pub id: MasterId,
    /// Whether the candidate would be as good a leader as the current one. It must be reachable, be
    /// caught up, reach a majority of the voters, have enough disk space, run the cluster's timing
    /// profile, and be neither draining nor joining.
    pub is_healthy: bool,
    /// The estimated commit latency with this candidate as the leader, in microseconds, if known.
    /// The fastest candidate is preferred.
    pub commit_us: Option<u64>,
}

/// The history from which a leader decides when to hand over to the preferred region. Every master
/// maintains one, but only the leader acts on it.
#[derive(Debug, Clone, Default)]
pub struct RegionPreference {
    /// The monotonic time since which each candidate has been continuously healthy.
    healthy_since: BTreeMap<MasterId, Duration>,
    /// The monotonic time of the last handover, until that handover is known to have lasted.
    last_hand_over: Option<Duration>,
    /// The number of consecutive handovers that did not last.
    failed_hand_overs: u32,
}

impl RegionPreference {
    /// Records the health of the `voters` in the preferred region at `now`, as observed by a leader
    /// outside that region.
    ///
    /// Returns the fastest voter that has been healthy for `healthy_time`, and assumes that the
    /// caller hands over to it. Returns `None` if there is none, or if the last handover was too
    /// recent.
    pub fn choose_successor(
        &mut self,
        voters: &[LeaderCandidate],
        healthy_time: Duration,
        now: Duration,
    ) -> Option<MasterId> {
        self.healthy_since
            .retain(|id, _| voters.iter().any(|voter| voter.id == *id && voter.is_healthy));
        for voter in voters.iter().filter(|voter| voter.is_healthy) {
            self.healthy_since.entry(voter.id).or_insert(now);
        }

        // Back off exponentially after handovers that did not last.
        let wait = (healthy_time * 2u32.pow(self.failed_hand_overs.min(DOUBLINGS_MAX)))
            .min(HAND_OVER_BACKOFF_MAX.max(healthy_time));
        if self.last_hand_over.is_some_and(|at| now.saturating_sub(at) < wait) {
            return None;
        }

        let is_stable = |voter: &&LeaderCandidate| {
            self.healthy_since
                .get(&voter.id)
                .is_some_and(|since| now.saturating_sub(*since) >= healthy_time)
        };
        let fastest = voters
            .iter()
            .filter(is_stable)
            .min_by_key(|voter| (voter.commit_us.unwrap_or(u64::MAX), voter.id))?;

        // If an earlier handover is still recorded, leadership has come back, so it did not last.
        self.failed_hand_overs = if self.last_hand_over.is_some() {
            self.failed_hand_overs.saturating_add(1)
        } else {
            0
        };
        self.last_hand_over = Some(now);
        Some(fastest.id)
    }

    /// Records that no handover to the preferred region is needed at `now`, because this master is
    /// not the leader or may remain the leader.
    ///
    /// `healthy_time` is the initial wait between handovers. The backoff is reset once the last
    /// handover has lasted for twice the current wait, or for the maximum wait.
    pub fn record_no_hand_over_needed(&mut self, healthy_time: Duration, now: Duration) {
        self.healthy_since.clear();
        let reset_after = HAND_OVER_BACKOFF_MAX
            .min(healthy_time * 2u32.pow(self.failed_hand_overs.min(DOUBLINGS_MAX)) * 2);
        if self.last_hand_over.is_some_and(|at| now.saturating_sub(at) >= reset_after) {
            self.last_hand_over = None;
            self.failed_hand_overs = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STABLE: Duration = Duration::from_secs(30);

    fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    fn voter(id: u64, is_healthy: bool, commit_ms: u64) -> LeaderCandidate {
        LeaderCandidate { id: MasterId(id), is_healthy, commit_us: Some(commit_ms * 1_000) }
    }

    #[test]
    fn the_fastest_voter_that_was_healthy_for_long_enough_is_chosen() {
        let mut preference = RegionPreference::default();
        let voters = [voter(1, true, 220), voter(2, true, 80), voter(3, false, 1)];
        assert_eq!(preference.choose_successor(&voters, STABLE, at(100)), None);
        assert_eq!(preference.choose_successor(&voters, STABLE, at(129)), None);
        assert_eq!(preference.choose_successor(&voters, STABLE, at(130)), Some(MasterId(2)));
        assert_eq!(
            preference.choose_successor(&voters, STABLE, at(131)),
            None,
            "the last handover is too recent"
        );
    }

    #[test]
    fn an_unhealthy_moment_restarts_the_wait() {
        let mut preference = RegionPreference::default();
        for second in 0..300 {
            // The voter is healthy for 29 seconds, then unhealthy for one.
            let is_healthy = second % 30 != 29;
            assert_eq!(
                preference.choose_successor(&[voter(1, is_healthy, 1)], STABLE, at(second)),
                None,
                "second {second}"
            );
        }
    }

    #[test]
    fn handovers_that_do_not_last_become_rare() {
        let mut preference = RegionPreference::default();
        let mut handovers = Vec::new();
        for second in 0..20_000 {
            // The voter is always healthy, but loses leadership again immediately.
            if preference.choose_successor(&[voter(1, true, 1)], STABLE, at(second)).is_some() {
                handovers.push(second);
            }
        }

        let waits: Vec<u64> = handovers.windows(2).map(|two| two[1] - two[0]).collect();
        assert_eq!(waits[..4], [30, 60, 120, 240]);
        assert!(waits.iter().all(|wait| *wait <= HAND_OVER_BACKOFF_MAX.as_secs()), "{waits:?}");
        assert!(handovers.len() < 14, "{handovers:?}");
    }

    #[test]
    fn a_handover_that_lasts_resets_the_backoff() {
        let mut preference = RegionPreference::default();
        preference.choose_successor(&[voter(1, true, 1)], STABLE, at(0));
        assert!(preference.choose_successor(&[voter(1, true, 1)], STABLE, at(30)).is_some());
        assert!(preference.choose_successor(&[voter(1, true, 1)], STABLE, at(60)).is_some());

        (61..400).for_each(|second| preference.record_no_hand_over_needed(STABLE, at(second)));
        preference.choose_successor(&[voter(1, true, 1)], STABLE, at(500));
        assert!(
            preference.choose_successor(&[voter(1, true, 1)], STABLE, at(530)).is_some(),
            "the backoff is reset to the initial wait"
        );
    }
}
