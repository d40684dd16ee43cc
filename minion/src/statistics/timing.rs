//! Decides when a minion samples its statistics.
//!
//! Each host samples at its own offset within the interval, which follows from its id. The rows of
//! a fleet therefore reach the masters evenly, even if all minions started at the same moment.

use super::Moment;
use saltern_wire::{MinionId, cast};
use std::time::Duration;

/// The time between the first two samples. A rate needs two samples, so a new host has graphs
/// after this time.
const SECOND_SAMPLE_DELAY: Duration = Duration::from_secs(10);

/// The minimum time between two samples, in milliseconds. A rate over less time is mostly noise.
const SPACING_MS_MIN: u64 = 5_000;

/// The period over which minions spread the rows that they send again after a change of master, in
/// milliseconds. Their jobs and returns have the new master to themselves at first.
const RESEND_SPREAD_MS: u64 = 10_000;

/// The schedule of one host's samples.
pub(crate) struct Timing {
    interval_ms: u64,
    /// A hash of the minion's id.
    host_hash: u64,
    /// The number of samples that have begun.
    samples: u64,
    /// The monotonic time of the next sample.
    due: Duration,
}

impl Timing {
    /// Creates the schedule of the minion `id`, whose first sample is due at once.
    pub(crate) fn new(id: &MinionId, interval: Duration) -> Self {
        Self {
            interval_ms: cast::millis(interval).max(SPACING_MS_MIN),
            host_hash: host_hash(id),
            samples: 0,
            due: Duration::ZERO,
        }
    }

    /// Returns the monotonic time of the next sample.
    pub(crate) fn due(&self) -> Duration {
        self.due
    }

    /// Records that a sample begins `now`, and schedules the next one.
    pub(crate) fn handle_sample(&mut self, now: Moment) {
        self.samples += 1;
        if self.samples == 1 {
            self.due = now.monotonic + SECOND_SAMPLE_DELAY;
            return;
        }

        // The offset refers to the wall clock, so that it is the same after a restart. A step of
        // that clock shifts the samples by less than one interval.
        let offset_ms = self.host_hash % self.interval_ms;
        let earliest_ms = now.wall_ms + SPACING_MS_MIN;
        let wait_ms =
            (offset_ms + self.interval_ms - earliest_ms % self.interval_ms) % self.interval_ms;
        self.due = now.monotonic + Duration::from_millis(SPACING_MS_MIN + wait_ms);
    }

    /// Returns whether the latest sample came after the first two, which a new host's graphs wait
    /// for.
    pub(crate) fn is_routine(&self) -> bool {
        self.samples > 2
    }

    /// Returns the time for which this host holds its rows back after it has lost a session.
    pub(crate) fn resend_delay(&self) -> Duration {
        Duration::from_millis(self.host_hash % RESEND_SPREAD_MS)
    }
}

/// Returns a hash of `id`, by which a fleet spreads its periodic work.
pub(crate) fn host_hash(id: &MinionId) -> u64 {
    let mut hash = [0; 8];
    hash.copy_from_slice(&blake3::hash(id.as_str().as_bytes()).as_bytes()[..8]);
    u64::from_be_bytes(hash)
}
