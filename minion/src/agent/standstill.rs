//! How long this process stood still: stopped by a signal, or starved of CPU. Pure.
//!
//! Meanwhile the masters' messages wait in buffers. An offer's time to live counts from when it was
//! sent, so an offer that is read after a standstill may already have expired.
//!
//! **Invariant.** What is read within [`DRAINED`] of a standstill counts as sent before it. An
//! offer that was sent afterwards loses as much of its time, and the master offers it again.
//!
//! **It does not see** a standstill that ends before the loop was to wake anyway: one ping's
//! interval at most.

use saltern_wire::cast;
use std::time::Duration;

/// The delay that counts as a standstill: scheduling delays on a busy machine are usually shorter.
const NOTICED: Duration = Duration::from_secs(2);

/// How long what lay in the buffers takes to be read.
const DRAINED: Duration = Duration::from_secs(5);

/// The last standstill.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Standstill {
    lasted: Duration,
    until: Duration,
}

impl Standstill {
    /// The loop goes on at `now`, and was to do so at `due` at the latest. How long it stood still,
    /// if that is worth a word.
    pub(super) fn handle_awake(&mut self, due: Duration, now: Duration) -> Option<Duration> {
        let late = now.saturating_sub(due);
        if late < NOTICED {
            return None;
        }

        // One behind the other: what lay there before lies there still.
        let lasted = if now < self.until { self.lasted + late } else { late };
        *self = Self { lasted, until: now + DRAINED };
        Some(late)
    }

    /// How old what is read at `now` may be, in milliseconds.
    pub(super) fn age_ms(&self, now: Duration) -> u64 {
        let age = if now < self.until { self.lasted } else { Duration::ZERO };
        cast::millis(age)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_read_after_a_standstill_is_as_old_as_that() {
        let mut stood = Standstill::default();
        let second = Duration::from_secs(1);
        assert_eq!(stood.handle_awake(second * 10, second * 11), None, "a busy machine");
        assert_eq!(stood.age_ms(second * 11), 0);
        assert_eq!(stood.handle_awake(second * 10, second * 40), Some(second * 30));
        assert_eq!(stood.age_ms(second * 44), 30_000);
        assert_eq!(stood.handle_awake(second * 41, second * 44), Some(second * 3));
        assert_eq!(stood.age_ms(second * 48), 33_000, "once more before all of it was read");
        assert_eq!(stood.age_ms(second * 49), 0);
        assert_eq!(stood.handle_awake(second * 60, second * 50), None, "early is not late");
    }
}
