//! Pure rules for standby sessions.
//!
//! A minion keeps a standby session at a second master so that it can fail over quickly. This
//! module decides how much of a master's capacity such sessions may use, and when minions fail back
//! to their preferred master.
//!
//! ```text
//! minion ── Attach(standby of m1) ──▶ m2     only pings: no offers, no fan-out
//! minion ── Role(primary) ──────────▶ m2     m2 is now the minion's primary
//! ```
//!
//! **Invariants.** A standby session never displaces a primary one. It is admitted only while a
//! quarter of the session capacity is free, and is ended first when capacity runs short. It does
//! not appear in presence.

use crate::sessions::roster::{SendQueue, SessionCounts};
use saltern_wire::MasterId;
use saltern_wire::cast;
use saltern_wire::session::SessionRole;
use std::collections::BTreeMap;
use std::time::Duration;

/// The percentage of a master's session capacity up to which new standby sessions (minions' spare
/// connections for failover) are admitted.
const ADMIT_BELOW_PERCENT: u64 = 75;

/// The percentage of a master's session capacity above which standby sessions (minions' spare
/// connections for failover) are evicted.
const EVICT_ABOVE_PERCENT: u64 = 90;

/// The delay before a minion is asked again to move back to its preferred master. It is longer than
/// such a move may take.
pub(crate) const FAILBACK_RETRY_INTERVAL: Duration = Duration::from_secs(30);

/// A standby session: an idle connection that a minion keeps to this master in case its primary
/// master fails.
#[derive(Clone)]
pub struct Standby {
    /// The minion's current primary master.
    pub primary: MasterId,
    /// Whether the minion would prefer this master as its primary.
    pub preferred: bool,
    /// The monotonic time since which the session has been on standby.
    pub since: Duration,
    /// The queue for messages to the minion.
    pub send_queue: SendQueue,
}

impl Standby {
    /// Returns the record of a standby session that starts at `now`, or `None` if `role` is
    /// primary.
    pub(super) fn from_role(
        role: SessionRole,
        send_queue: &SendQueue,
        now: Duration,
    ) -> Option<Self> {
        match role {
            SessionRole::Primary { .. } => None,
            SessionRole::Standby { primary, preferred } => {
                Some(Self { primary, preferred, since: now, send_queue: send_queue.clone() })
            }
        }
    }
}

/// Returns whether a master that allows `capacity` sessions in total can admit another standby
/// session.
pub fn fits(counts: SessionCounts, capacity: u64) -> bool {
    counts.attached.saturating_mul(100) < capacity.saturating_mul(ADMIT_BELOW_PERCENT)
}

/// Returns the number of standby sessions to evict in order to keep free capacity for primary
/// sessions. `capacity` is the total number of sessions that the master allows.
pub fn excess(counts: SessionCounts, capacity: u64) -> u64 {
    let threshold = capacity.saturating_mul(EVICT_ABOVE_PERCENT) / 100;
    counts.attached.saturating_sub(threshold).min(counts.standby)
}

/// Returns the delay before the minion at `position` in the queue may fail over from a dead master.
/// The delays spread the failovers out to `per_second` minions per second.
pub fn failover_delay(position: usize, per_second: u64) -> Duration {
    let position = cast::saturating::<u64>(position);
    Duration::from_millis(position.saturating_mul(1000) / per_second.max(1))
}

/// Selects up to `budget` minions that should fail back to this master, the longest waiting first.
///
/// A minion qualifies if it prefers this master and has been on standby here for `after`, which
/// shows that this master has been healthy for that long. `requested_at` holds the time of the last
/// failback request to each minion. Minions with a recent request are skipped.
pub fn select_for_failback<K: Ord + Clone>(
    standbys: &[(K, Standby)],
    requested_at: &BTreeMap<K, Duration>,
    after: Duration,
    budget: usize,
    now: Duration,
) -> Vec<K> {
    let is_due = |(key, standby): &&(K, Standby)| {
        let recently_requested = requested_at
            .get(key)
            .is_some_and(|at| now.saturating_sub(*at) < FAILBACK_RETRY_INTERVAL);
        standby.preferred && now.saturating_sub(standby.since) >= after && !recently_requested
    };

    let mut due: Vec<&(K, Standby)> = standbys.iter().filter(is_due).collect();
    due.sort_by_key(|(_, standby)| standby.since);
    due.into_iter().take(budget).map(|(key, _)| key.clone()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio_util::sync::CancellationToken;

    fn counts(attached: u64, standby: u64) -> SessionCounts {
        SessionCounts { attached, accepted: attached - standby, standby }
    }

    #[test]
    fn standby_sessions_never_displace_primary_sessions() {
        // Each row holds the total and standby sessions, whether another standby fits, and how many
        // are evicted. The capacity is 100.
        for (attached, standby, admits, evicted) in [
            (0, 0, true, 0),
            (74, 20, true, 0),
            (75, 20, false, 0),
            (90, 20, false, 0),
            (95, 20, false, 5),
            (99, 3, false, 3),
        ] {
            let counts = counts(attached, standby);
            assert_eq!((fits(counts, 100), excess(counts, 100)), (admits, evicted), "{counts:?}");
        }
    }

    #[test]
    fn failovers_from_a_dead_master_are_spread_over_time() {
        let delays: Vec<u128> =
            [0, 1, 500, 2000].map(|position| failover_delay(position, 1000).as_millis()).into();
        assert_eq!(delays, [0, 1, 500, 2000]);
    }

    /// Checks which minions are asked to return (fail back) to this master. Each has a standby
    /// session here, a spare beside its primary session on another master.
    #[test]
    fn failback_respects_preference_delay_and_budget() {
        let second = Duration::from_secs(1);
        let standby = |since: u32, preferred| {
            let (send_queue, _) = SendQueue::new(CancellationToken::new());
            Standby { primary: MasterId(2), preferred, since: second * since, send_queue }
        };

        // Minion 3 does not prefer this master, and minion 4 only arrives after 90 s.
        let standbys: Vec<(u32, Standby)> = vec![
            (1, standby(5, true)),
            (2, standby(0, true)),
            (3, standby(0, false)),
            (4, standby(90, true)),
        ];

        // A minion qualifies after 120 s on standby. `select` takes the earlier requests, the
        // maximum number of minions, and the time in seconds.
        let mut requested_at = BTreeMap::new();
        let select = |requested_at: &BTreeMap<u32, Duration>, budget, now: u32| {
            select_for_failback(&standbys, requested_at, second * 120, budget, second * now)
        };
        assert_eq!(select(&requested_at, 9, 119), [0; 0]);
        assert_eq!(
            select(&requested_at, 9, 130),
            [2, 1],
            "the longest waiting comes first, and minion 3 prefers another master"
        );
        assert_eq!(select(&requested_at, 1, 130), [2], "no more than may go at once");

        requested_at.insert(2, second * 130);
        assert_eq!(select(&requested_at, 9, 131), [1], "asked a moment ago");
        assert_eq!(select(&requested_at, 9, 160), [2, 1], "and again if it did not come");
    }
}
