//! Detects when the agent's process was stalled, because a signal stopped it or it was starved of
//! CPU. This module does no I/O.
//!
//! During a stall, the masters' messages wait in buffers. A job offer's time to live counts from
//! when it was sent, so an offer that is read after a stall may already have expired.
//!
//! **Invariant.** A message that is read within [`BUFFER_DRAIN_TIME`] after a stall is assumed to
//! have been sent before the stall. An offer that was really sent later loses that much of its time
//! too, and the master offers the job again.
//!
//! A stall goes undetected if it ends before the loop was due to wake anyway. Such a stall lasts at
//! most one interval of keepalives.

use saltern_wire::cast;
use std::time::Duration;

/// The shortest delay of the agent's loop that counts as a stall. Scheduling delays on a busy
/// machine are usually shorter.
const STALL_MIN: Duration = Duration::from_secs(2);

/// The time that the agent is assumed to need for reading the messages that were buffered while its
/// process was paused.
const BUFFER_DRAIN_TIME: Duration = Duration::from_secs(5);

/// The most recent stall of the agent's process, used to estimate the age of buffered messages.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct StallDetector {
    /// The length of the stall.
    lasted: Duration,
    /// The time until which incoming messages are assumed to predate the stall.
    until: Duration,
}

impl StallDetector {
    /// Records that the agent's loop woke at `now`, when it should have woken by `due`. Returns the
    /// delay if it is long enough to count as a stall.
    pub(super) fn handle_awake(&mut self, due: Duration, now: Duration) -> Option<Duration> {
        let late = now.saturating_sub(due);
        if late < STALL_MIN {
            return None;
        }

        // If the buffers from the previous stall have not been drained yet, the two stalls add up.
        let lasted = if now < self.until { self.lasted + late } else { late };
        *self = Self { lasted, until: now + BUFFER_DRAIN_TIME };
        Some(late)
    }

    /// Returns how long a message that is read at `now` may have waited in a buffer while the
    /// agent's process was paused, in milliseconds.
    pub(super) fn age_ms(&self, now: Duration) -> u64 {
        let age = if now < self.until { self.lasted } else { Duration::ZERO };
        cast::millis(age)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_read_soon_after_a_stall_count_as_old_as_the_stall() {
        let mut detector = StallDetector::default();
        let second = Duration::from_secs(1);
        assert_eq!(
            detector.handle_awake(second * 10, second * 11),
            None,
            "a short delay is no stall"
        );
        assert_eq!(detector.age_ms(second * 11), 0);

        assert_eq!(detector.handle_awake(second * 10, second * 40), Some(second * 30));
        assert_eq!(detector.age_ms(second * 44), 30_000);

        assert_eq!(detector.handle_awake(second * 41, second * 44), Some(second * 3));
        assert_eq!(detector.age_ms(second * 48), 33_000, "consecutive stalls add up");
        assert_eq!(detector.age_ms(second * 49), 0);

        assert_eq!(
            detector.handle_awake(second * 60, second * 50),
            None,
            "waking early is no stall"
        );
    }
}
