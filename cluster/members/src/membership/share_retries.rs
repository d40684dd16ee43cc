//! Spaces out the leader's attempts to give a share of the CA's key to a voter that cannot take
//! one, for example because its disk is full. The module is pure: the current time is an argument.
//!
//! Each attempt replaces the shares of all masters, and writes to the log and the audit log. Other
//! reasons to redistribute the key, such as the removal of a holder, are never delayed.

use saltern_wire::MasterId;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The pause after the first failed attempt. It doubles with each further one.
const PAUSE_MIN: Duration = Duration::from_millis(250);

/// The longest pause. A repaired voter cannot help to sign until its pause has ended.
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// The voters that the latest attempts have left without a share.
#[derive(Debug, Default)]
pub(super) struct ShareRetries(BTreeMap<MasterId, Pause>);

#[derive(Debug)]
struct Pause {
    length: Duration,
    /// The monotonic time at which the next attempt is due.
    until: Duration,
}

impl ShareRetries {
    /// Returns the voters whose next attempt is not due at the monotonic time `now`. Forgets those
    /// that are not `reachable`, because a restart may repair them.
    pub(super) fn postponed(
        &mut self,
        reachable: &BTreeSet<MasterId>,
        now: Duration,
    ) -> BTreeSet<MasterId> {
        self.0.retain(|voter, _| reachable.contains(voter));
        self.0.iter().filter(|(_, pause)| now < pause.until).map(|(voter, _)| *voter).collect()
    }

    /// Records that the sweep which began at `now` has failed to give a share to `left_out`. Any
    /// other voter whose attempt was due has a share by now.
    pub(super) fn record(&mut self, left_out: &BTreeSet<MasterId>, now: Duration) {
        self.0.retain(|voter, pause| left_out.contains(voter) || now < pause.until);
        for voter in left_out {
            let length = self.0.get(voter).map_or(PAUSE_MIN, |last| PAUSE_MAX.min(last.length * 2));
            self.0.insert(*voter, Pause { length, until: now + length });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_voter_that_cannot_take_a_share_is_tried_once_a_minute_until_it_restarts() {
        let voter = BTreeSet::from([MasterId(3)]);
        let none = BTreeSet::new();
        let mut retries = ShareRetries::default();

        let mut attempts = Vec::new();
        for second in 0..200 {
            let now = Duration::from_secs(second);
            let is_due = retries.postponed(&voter, now).is_empty();
            attempts.extend(is_due.then_some(second));
            retries.record(if is_due { &voter } else { &none }, now);
        }
        assert_eq!(attempts, [0, 1, 2, 3, 5, 9, 17, 33, 65, 125, 185]);

        let now = Duration::from_secs(200);
        assert_eq!(retries.postponed(&voter, now), voter);
        retries.postponed(&none, now);
        assert_eq!(retries.postponed(&voter, now), none);
    }
}
