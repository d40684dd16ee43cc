//! Collects the minions that a keepalive names because they have not accepted a job in time. This
//! module does no I/O.
//!
//! An idle minion rarely pings, so it does not notice if its session fails silently while its
//! fan-out connection works. The job that it misses is the first sign, and only the master has
//! that. A minion that is named pings, and changes its master if there is no answer.

use roaring::RoaringBitmap;
use saltern_wire::Ordinal;
use std::time::Duration;

/// The most minions that a keepalive names. If more are overdue, the cause is not their sessions.
const NAMED_MAX: u64 = 64;

/// The time for which a minion that was named causes no early keepalive. One that hangs would
/// otherwise make every job cost an extra broadcast.
const NAMED_MEMORY: Duration = Duration::from_secs(60);

/// The minions that have been offered a job again since the last keepalive.
#[derive(Debug, Default)]
pub(super) struct OverdueMinions {
    unnamed: RoaringBitmap,
    recently_named: RoaringBitmap,
    /// The monotonic time at which `recently_named` is next cleared.
    forget_at: Duration,
}

impl OverdueMinions {
    /// Records that the minions with these `ordinals` are offered a job again.
    pub(super) fn add(&mut self, ordinals: RoaringBitmap) {
        self.unnamed |= ordinals;
    }

    /// Returns whether a keepalive would name a minion that has not been named recently.
    pub(super) fn is_urgent(&self) -> bool {
        self.unnamed.len() <= NAMED_MAX && !self.unnamed.is_subset(&self.recently_named)
    }

    /// Returns the minions for the keepalive at the monotonic time `now`.
    pub(super) fn take(&mut self, now: Duration) -> Vec<Ordinal> {
        if now >= self.forget_at {
            self.recently_named.clear();
            self.forget_at = now + NAMED_MEMORY;
        }

        let named = std::mem::take(&mut self.unnamed);
        if named.len() > NAMED_MAX {
            return Vec::new();
        }
        self.recently_named |= &named;
        named.iter().map(Ordinal).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_minion_that_stays_overdue_is_named_each_time_but_is_urgent_only_once_a_minute() {
        let mut overdue = OverdueMinions::default();
        let mut is_urgent_at = |seconds| {
            overdue.add([7].into());
            let is_urgent = overdue.is_urgent();
            assert_eq!(overdue.take(Duration::from_secs(seconds)), [Ordinal(7)]);
            is_urgent
        };
        assert!(is_urgent_at(0));
        assert!(!is_urgent_at(30));

        assert_eq!(overdue.take(NAMED_MEMORY), []);
        overdue.add([7].into());
        assert!(overdue.is_urgent());
    }

    #[test]
    fn a_crowd_of_overdue_minions_is_not_named() {
        let mut overdue = OverdueMinions::default();
        overdue.add((0..65).collect());

        assert!(!overdue.is_urgent());
        assert_eq!(overdue.take(Duration::ZERO), []);
    }
}
