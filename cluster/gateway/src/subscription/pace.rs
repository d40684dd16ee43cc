//! Adapts the queries for a stock minion to the time in which it answers.
//!
//! Each query is a job with a process of its own. A Windows minion starts an interpreter for it,
//! which can take half a minute. A query that is repeated too early only slows the minion further.

use std::time::Duration;

/// The least time for which a query is awaited before it counts as lost.
const TIMEOUT_MIN: Duration = Duration::from_secs(20);

/// The same before the minion's first answer, when it may still turn out to be slow.
const FIRST_TIMEOUT: Duration = Duration::from_secs(45);

/// The longest time for which a query is awaited.
const TIMEOUT_MAX: Duration = Duration::from_secs(300);

/// The longest time between two inquiries about a running job, for a minion that answers quickly.
const RUNNING_INTERVAL_MAX: Duration = Duration::from_secs(30);

/// The speed at which a minion has recently answered.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Pace {
    /// Whether the minion has answered on this connection.
    has_answered: bool,
    /// The time that the latest answer took.
    pub(super) answer_time: Duration,
    /// The number of queries that have timed out since then.
    timeouts: u32,
}

impl Pace {
    /// Returns the pace of a minion that has just answered a query after `answer_time`.
    pub(super) fn answered_in(answer_time: Duration) -> Self {
        Self { has_answered: true, answer_time, timeouts: 0 }
    }

    /// Returns the time for which the next query is awaited.
    pub(super) fn timeout(self) -> Duration {
        let least = if self.has_answered { TIMEOUT_MIN } else { FIRST_TIMEOUT };
        let first = least.max(self.answer_time * 3);
        first.saturating_mul(2_u32.saturating_pow(self.timeouts)).min(TIMEOUT_MAX)
    }

    /// Notes that a query has timed out, which doubles the timeout of the next one.
    pub(super) fn back_off(&mut self) {
        self.timeouts = self.timeouts.saturating_add(1);
    }

    /// Returns the time until the next inquiry about a job that has been running for `age`. In the
    /// long run, the minion spends at most a tenth of its time on the inquiries about one job.
    pub(super) fn running_interval(self, age: Duration) -> Duration {
        (age / 2).min(RUNNING_INTERVAL_MAX.max(self.answer_time * 10))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SLOW: Duration = Duration::from_secs(30);

    #[test]
    fn a_slow_minion_has_time_to_answer_even_before_it_is_known() {
        assert!(Pace::default().timeout() > SLOW);
        assert_eq!(Pace::answered_in(SLOW).timeout(), SLOW * 3);
    }

    #[test]
    fn a_lost_query_is_noticed_sooner_once_the_minion_has_answered_quickly() {
        assert_eq!(Pace::answered_in(Duration::from_secs(1)).timeout().as_secs(), 20);
    }

    #[test]
    fn the_timeout_doubles_up_to_a_limit() {
        let mut pace = Pace::default();
        let mut seconds = Vec::new();
        for _ in 0..100 {
            seconds.push(pace.timeout().as_secs());
            pace.back_off();
        }

        assert_eq!(seconds[..4], [45, 90, 180, 300]);
        assert_eq!(seconds[99], 300);
    }

    #[test]
    fn a_slow_minion_is_asked_less_often_about_a_long_job() {
        let age = Duration::from_secs(3600);

        assert_eq!(Pace::answered_in(Duration::from_secs(1)).running_interval(age).as_secs(), 30);
        assert_eq!(Pace::answered_in(SLOW).running_interval(age).as_secs(), 300);
    }
}
