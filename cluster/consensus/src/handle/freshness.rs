//! Decides whether this master's tables are *fresh*, which means that they were up to date less
//! than a lease ago. The decision is pure, and a background task supplies its input.
//!
//! ```text
//!   in contact ── gap ── in contact again ── ReadIndex sent ── ReadIndex applied
//!   fresh         stale  stale               stale             fresh
//! ```
//!
//! A follower is fresh only if it has applied what its leader had committed within the lease. After
//! a gap in contact, it must also complete a ReadIndex that began after the gap. The reason is that
//! the first messages after a gap may have been queued for the entire gap.
//!
//! A leader relies on the acknowledgements of its own messages, but only once it has applied an
//! entry of its own term. Until then, its predecessor may have acknowledged writes that it has not
//! applied.

use super::{Consensus, LEADER_POLL};
use saltern_system::lock::MutexGuard;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// The state for deciding whether this master's tables are fresh, which means that they were
/// recently known to be up to date. All times are monotonic.
#[derive(Debug, Clone, Copy)]
pub(super) struct FreshnessTracker {
    /// The time at which the newest successful ReadIndex was requested, or zero if there was none.
    confirmed_at: Duration,
    /// The latest time at which the tables are known to have been up to date.
    up_to_date_at: Duration,
}

/// The evidence from Raft that this master's tables are up to date. All times are monotonic.
#[derive(Debug, Clone, Copy)]
pub(super) enum FreshnessEvidence {
    /// This master is the leader.
    Leader {
        /// Whether the leader has applied an entry of its own term, and so everything that its
        /// predecessors acknowledged.
        settled: bool,
        /// The time at which a majority last acknowledged this master as the leader.
        acknowledged: Duration,
    },
    /// This master is a follower.
    Follower {
        /// The start of the current uninterrupted contact with a leader, or zero if there has never
        /// been any.
        since: Duration,
        /// The last time at which this master had applied everything that the leader reported as
        /// committed.
        caught_up_at: Option<Duration>,
    },
}

impl FreshnessTracker {
    /// Creates the tracker for a master that starts at `now` and has had no contact with a peer
    /// yet.
    pub(super) fn new(now: Duration) -> Self {
        Self { confirmed_at: Duration::ZERO, up_to_date_at: now }
    }

    /// Records a successful ReadIndex. Every write acknowledged anywhere before `requested_at` is
    /// now applied here.
    pub(super) fn handle_confirmed(&mut self, requested_at: Duration) {
        self.confirmed_at = self.confirmed_at.max(requested_at);
        self.up_to_date_at = self.up_to_date_at.max(requested_at);
    }

    /// Returns whether a ReadIndex has confirmed this master's tables since its contact with a
    /// leader resumed at the monotonic time `since`. Also returns `true` if `since` is zero, which
    /// means that there has never been contact.
    pub(super) fn is_confirmed(&self, since: Duration) -> bool {
        since.is_zero() || self.confirmed_at >= since
    }

    /// Updates the tracker with `evidence` and returns how stale this master's tables may be at
    /// `now`. An age below `lease` means fresh.
    ///
    /// The age is at least `lease` if the evidence cannot be trusted yet, because a leader has
    /// applied nothing in its term or a follower has not completed a ReadIndex since its last gap
    /// in contact.
    pub(super) fn age(
        &mut self,
        now: Duration,
        evidence: FreshnessEvidence,
        lease: Duration,
    ) -> Duration {
        let (is_trusted, up_to_date_at) = match evidence {
            FreshnessEvidence::Leader { settled, acknowledged } => (settled, Some(acknowledged)),
            FreshnessEvidence::Follower { since, caught_up_at } => {
                (!since.is_zero() && self.is_confirmed(since), caught_up_at)
            }
        };

        if is_trusted && let Some(up_to_date_at) = up_to_date_at {
            self.up_to_date_at = self.up_to_date_at.max(up_to_date_at);
        }

        let age = now.saturating_sub(self.up_to_date_at);

        // Even a short gap in contact may have hidden writes, so never report fresh after one.
        if is_trusted { age } else { age.max(lease) }
    }
}

impl Consensus {
    /// Runs the background task that performs a ReadIndex whenever contact with a leader resumes
    /// after a gap. This master's tables count as stale until that ReadIndex succeeds. Runs until
    /// `stop` is cancelled.
    pub async fn run_freshness_checks(self, stop: CancellationToken) {
        let mut since = self.0.group.watch_contact_since();
        let confirm_after_gaps = async {
            while let Ok(regained_at) =
                since.wait_for(|since| !self.freshness().is_confirmed(*since)).await.map(|at| *at)
            {
                let requested_at = self.0.clock.monotonic();
                match self.confirm(self.quorum_grace_period()).await {
                    Ok(_) => self.freshness().handle_confirmed(requested_at.max(regained_at)),
                    // The leader is gone again, or this master is far behind. Stay stale and retry.
                    Err(error) => {
                        tracing::debug!(%error, "cannot confirm yet that this master has regained \
                                                 contact with a quorum; retrying");
                        tokio::time::sleep(LEADER_POLL).await;
                    }
                }
            }
        };

        tokio::select! {
            () = stop.cancelled() => {}
            () = confirm_after_gaps => {}
        }
    }

    /// Locks and returns the freshness tracker.
    pub(super) fn freshness(&self) -> MutexGuard<'_, FreshnessTracker> {
        self.0.contact.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEASE: Duration = Duration::from_millis(500);

    fn at(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    /// Returns the evidence of a follower that has had leader contact since `since_ms` and was last
    /// caught up at `caught_up_ms`.
    fn follower(since_ms: u64, caught_up_ms: u64) -> FreshnessEvidence {
        FreshnessEvidence::Follower { since: at(since_ms), caught_up_at: Some(at(caught_up_ms)) }
    }

    #[test]
    fn contact_after_a_gap_counts_only_after_a_read_index() {
        let mut tracker = FreshnessTracker::new(at(0));
        tracker.handle_confirmed(at(100));
        assert_eq!(
            tracker.age(at(1_000), follower(90, 990), LEASE),
            at(10),
            "no gap since it was confirmed"
        );

        // The master was frozen for eight seconds, and now reads messages that the leader sent
        // earlier.
        assert_eq!(
            tracker.age(at(9_001), follower(9_000, 9_000), LEASE),
            at(9_001 - 990),
            "the age counts from the last confirmed contact"
        );

        tracker.handle_confirmed(at(9_005));
        assert_eq!(tracker.age(at(9_010), follower(9_000, 9_009), LEASE), at(1));
    }

    #[test]
    fn a_master_that_just_started_is_not_fresh() {
        let mut tracker = FreshnessTracker::new(at(1_000));
        assert_eq!(
            tracker.age(
                at(1_001),
                FreshnessEvidence::Follower { since: at(0), caught_up_at: None },
                LEASE
            ),
            LEASE
        );
    }

    #[test]
    fn a_follower_is_stale_even_after_a_short_gap() {
        let mut tracker = FreshnessTracker::new(at(0));
        tracker.handle_confirmed(at(10));
        assert_eq!(tracker.age(at(100), follower(100, 100), LEASE), LEASE);
    }

    #[test]
    fn a_follower_in_contact_that_applies_nothing_becomes_stale() {
        let mut tracker = FreshnessTracker::new(at(0));
        tracker.handle_confirmed(at(100));
        let not_caught_up = FreshnessEvidence::Follower { since: at(90), caught_up_at: None };
        assert_eq!(tracker.age(at(3_000), not_caught_up, LEASE), at(2_900));
        assert_eq!(
            tracker.age(at(9_000), follower(90, 200), LEASE),
            at(8_800),
            "it has applied what was committed at 200 ms"
        );
        assert_eq!(
            tracker.age(at(9_001), not_caught_up, LEASE),
            at(8_801),
            "the last catch-up time is retained"
        );
    }

    #[test]
    fn a_leader_counts_its_own_acknowledgements() {
        let mut tracker = FreshnessTracker::new(at(0));
        let leads = |acknowledged| FreshnessEvidence::Leader {
            settled: true,
            acknowledged: at(acknowledged),
        };
        assert_eq!(tracker.age(at(9_000), leads(8_980), LEASE), at(20));
        assert_eq!(
            tracker.age(at(9_100), follower(9_100, 9_100), LEASE),
            LEASE,
            "a former leader is stale until it confirms the new leader"
        );
        assert_eq!(tracker.age(at(10_000), follower(9_100, 9_900), LEASE), at(10_000 - 8_980));
    }

    #[test]
    fn a_new_leader_is_stale_until_it_applies_an_entry_of_its_term() {
        let mut tracker = FreshnessTracker::new(at(0));
        tracker.handle_confirmed(at(100));
        assert_eq!(tracker.age(at(200), follower(90, 190), LEASE), at(10));
        let unsettled = FreshnessEvidence::Leader { settled: false, acknowledged: at(9_000) };
        assert_eq!(tracker.age(at(300), unsettled, LEASE), LEASE);
        assert_eq!(tracker.age(at(9_001), unsettled, LEASE), at(9_001 - 190));
    }
}
