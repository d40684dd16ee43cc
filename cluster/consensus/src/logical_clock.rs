//! Estimates logical time, the timestamp that the leader puts on each log entry. This module does
//! no I/O.
//!
//! The estimate starts at the newest applied entry and advances with this machine's monotonic
//! clock. It is slewed by at most one percent toward the median wall clock of the reachable
//! masters. Only after a plausible downtime does it jump forward to that median. It does not move
//! toward a median that is further ahead, which the leader records in the log instead
//! ([`saltern_store::clock`]).
//!
//! A single wrong clock therefore has no effect. The clocks of two machines are never compared to
//! order events. A lease uses one monotonic clock, and a time to live is sent as the remaining
//! duration.

use saltern_wire::LogicalTime;
use saltern_wire::cast;
use std::time::Duration;

/// The divisor that limits a correction of this master's estimate of cluster time to one percent of
/// the elapsed time.
const SLEW_DIVISOR: u64 = 100;

/// The lag behind the median of the masters' wall clocks, in microseconds, above which a newly
/// started master makes its time estimate jump forward instead of adjusting it gradually.
const JUMP_MICROS: u64 = 1_000_000;

/// A master's estimate of logical time, the cluster-wide timestamp that the leader puts on log
/// entries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stamper {
    /// The logical time at the monotonic time `updated_at`.
    time: LogicalTime,
    /// The monotonic time at which the estimate was last updated.
    updated_at: Duration,
    /// Whether a leader, possibly this master, has set the time since this process started. After
    /// that, the estimate no longer jumps to the median clock.
    synchronized: bool,
    /// The total distance by which the estimate has jumped to the median clock.
    caught_up: Duration,
    /// Whether the estimate would have jumped to the latest median, had that been plausible.
    has_declined_jump: bool,
    /// The latest median, and the monotonic time at which it was read.
    median: Option<(LogicalTime, Duration)>,
}

impl Stamper {
    /// Creates an estimate that equals `on_disk`, the newest stored timestamp, at monotonic time
    /// `now`.
    pub fn new(on_disk: LogicalTime, now: Duration) -> Self {
        Self {
            time: on_disk,
            updated_at: now,
            synchronized: false,
            caught_up: Duration::ZERO,
            has_declined_jump: false,
            median: None,
        }
    }

    /// Advances the estimate to `time`, the timestamp of an entry that was just applied, so that
    /// the estimate is never behind the log.
    pub fn handle_applied(&mut self, time: LogicalTime, now: Duration) {
        if time > self.estimate(now) {
            self.time = time;
            self.updated_at = now;
        }
    }

    /// Adopts the `time` that the current leader reported, at monotonic time `now`.
    pub fn handle_leader(&mut self, time: LogicalTime, now: Duration) {
        self.time = time;
        self.updated_at = now;
        self.synchronized = true;
        self.has_declined_jump = false;
    }

    /// Moves the estimate toward `median`, the median of the masters' wall clocks, by at most one
    /// percent of the elapsed time.
    ///
    /// Jumps forward to `median` instead if it is more than a second ahead and no leader has set
    /// the time yet. Does neither if `median` is ahead by more than `downtime_max`.
    pub fn handle_median(&mut self, median: LogicalTime, downtime_max: Duration, now: Duration) {
        let estimate = self.estimate(now);
        let median_ahead = median.unix_micros().saturating_sub(estimate.unix_micros());
        let median_behind = estimate.unix_micros().saturating_sub(median.unix_micros());
        self.median = Some((median, now));

        // Earlier jumps are not in the log yet, so `downtime_max` does not account for them.
        let ahead = median.since(estimate);
        let wants_jump = !self.synchronized && median_ahead > JUMP_MICROS;
        let skipped = if wants_jump { self.caught_up.saturating_add(ahead) } else { ahead };

        if skipped > downtime_max {
            self.time = estimate;
            self.has_declined_jump |= wants_jump;
        } else if wants_jump {
            self.time = median;
            self.caught_up = skipped;
        } else {
            let elapsed = now.saturating_sub(self.updated_at);
            let max_correction = cast::micros(elapsed) / SLEW_DIVISOR;
            let slewed = estimate.unix_micros() + median_ahead.min(max_correction)
                - median_behind.min(max_correction);
            self.time = LogicalTime::from_unix_micros(slewed);
        }
        self.updated_at = now;
    }

    /// Returns the median of the masters' wall clocks at monotonic time `now`, by the latest
    /// reading. Returns `None` before the first one.
    pub fn median(&self, now: Duration) -> Option<LogicalTime> {
        self.median.map(|(median, read_at)| median.plus(now.saturating_sub(read_at)))
    }

    /// Returns whether the estimate has declined a jump on which the log has not decided yet.
    ///
    /// The estimate may have started from tables that lagged behind the log, so the state machine
    /// can still find the jump plausible.
    pub fn has_declined_jump(&self) -> bool {
        self.has_declined_jump
    }

    /// Records that the state machine has compared the median with the time of the log.
    pub fn handle_compared(&mut self) {
        self.has_declined_jump = false;
    }

    /// Marks the estimate as authoritative, because this master now stamps entries as the leader.
    /// From then on the estimate no longer jumps to the median clock.
    pub fn mark_synchronized(&mut self) {
        self.synchronized = true;
    }

    /// Returns whether a leader, possibly this master, has set the time since this process started.
    pub fn is_synchronized(&self) -> bool {
        self.synchronized
    }

    /// Returns the estimated logical time at monotonic time `now`.
    pub fn estimate(&self, now: Duration) -> LogicalTime {
        self.time.plus(now.saturating_sub(self.updated_at))
    }
}

/// Returns the median of wall clock readings in Unix microseconds, or `None` if there are none.
///
/// For an even count, the lower middle value is used. So two masters, of which one has a clock far
/// ahead, follow the other clock.
pub fn median(mut clocks: Vec<u64>) -> Option<LogicalTime> {
    clocks.sort_unstable();
    let middle = clocks.len().checked_sub(1)? / 2;
    clocks.get(middle).copied().map(LogicalTime::from_unix_micros)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const DOWNTIME_MAX: Duration = Duration::from_secs(10_000);

    fn at(seconds: u64) -> LogicalTime {
        LogicalTime::from_unix_micros(seconds * 1_000_000)
    }

    #[test]
    fn a_fresh_process_jumps_to_the_median_and_a_synchronized_one_slews() {
        let mut fresh = Stamper::new(at(1_000), Duration::ZERO);
        fresh.handle_median(at(5_000), DOWNTIME_MAX, SECOND);
        assert_eq!(fresh.estimate(SECOND), at(5_000));

        let mut synchronized = Stamper::new(at(1_000), Duration::ZERO);
        synchronized.handle_leader(at(1_000), Duration::ZERO);
        synchronized.handle_median(at(5_000), DOWNTIME_MAX, SECOND);
        assert_eq!(synchronized.estimate(SECOND), at(1_001).plus(Duration::from_millis(10)));
    }

    #[test]
    fn the_estimate_neither_jumps_nor_slews_toward_an_implausible_median() {
        let mut stamper = Stamper::new(at(1_000), Duration::ZERO);
        stamper.handle_median(at(50_000), DOWNTIME_MAX, SECOND);
        stamper.mark_synchronized();
        stamper.handle_median(at(50_100), DOWNTIME_MAX, SECOND * 101);

        assert_eq!(stamper.estimate(SECOND * 101), at(1_101));
        assert_eq!(stamper.median(SECOND * 102), Some(at(50_101)));
        assert!(stamper.has_declined_jump());
    }

    #[test]
    fn several_jumps_before_the_first_entry_share_one_limit() {
        let mut stamper = Stamper::new(at(1_000), Duration::ZERO);
        stamper.handle_median(at(8_000), DOWNTIME_MAX, Duration::ZERO);
        stamper.handle_median(at(15_000), DOWNTIME_MAX, Duration::ZERO);

        assert_eq!(stamper.estimate(Duration::ZERO), at(8_000));
    }

    #[test]
    fn time_never_runs_backwards_while_it_is_slewed() {
        let mut stamper = Stamper::new(at(9_000), Duration::ZERO);
        stamper.handle_leader(at(9_000), Duration::ZERO);

        let mut last = at(0);
        for second in 1..100 {
            stamper.handle_median(at(10), DOWNTIME_MAX, SECOND * second);
            let now = stamper.estimate(SECOND * second);
            assert!(now > last, "{now} after {last}");
            last = now;
        }
    }

    #[test]
    fn one_wrong_clock_does_not_move_the_median() {
        assert_eq!(median(vec![100, 101, 9_999_999_999]), Some(LogicalTime::from_unix_micros(101)));
        assert_eq!(median(vec![0, 101]), Some(LogicalTime::from_unix_micros(0)));
        assert_eq!(median(vec![]), None);
    }
}
