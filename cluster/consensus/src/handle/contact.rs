//! Whether this master's copy may be called fresh: a pure judgement, and the task that feeds it.
//!
//! ```text
//!   heard ──gap── heard again ── asks a majority how far the truth is ── applied that far: confirmed
//!   fresh          stale            stale                                  fresh
//! ```
//!
//! **Invariants.** Contact makes a follower fresh only if it has applied what its leader had
//! committed within the lease, and no gap lies between it and a confirmation that was asked for
//! after the last gap: the first words after a gap may have lain in a queue for as long as the gap
//! was. A leader counts acknowledgements of what it sent itself, and nothing before it has applied
//! an entry of its own term: until then its predecessor may have acknowledged more than it knows.

use super::{Consensus, LEADER_POLL};
use parking_lot::MutexGuard;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// What is known about this master's contact.
#[derive(Debug, Clone, Copy)]
pub(super) struct Contact {
    /// When the newest confirmation was asked for; zero if never.
    confirmed: Duration,
    /// Until when the copy was current at least.
    current: Duration,
}

/// What makes a copy current, in this process's monotonic time.
#[derive(Debug, Clone, Copy)]
pub(super) enum Sound {
    /// This master leads.
    Leads {
        /// Whether it has applied an entry of its term, and with it all that its predecessors
        /// acknowledged.
        settled: bool,
        /// When a majority last acknowledged that it leads.
        acknowledged: Duration,
    },
    /// This master follows.
    Follows {
        /// Since when a leader is heard without a gap; zero if none ever was.
        since: Duration,
        /// When the leader last said that it had committed no more than what is applied here.
        current: Option<Duration>,
    },
}

impl Contact {
    /// A master that starts at `now` and has heard no peer yet.
    pub(super) fn new(now: Duration) -> Self {
        Self { confirmed: Duration::ZERO, current: now }
    }

    /// Everything acknowledged anywhere before `asked` is applied here.
    pub(super) fn handle_confirmed(&mut self, asked: Duration) {
        self.confirmed = self.confirmed.max(asked);
        self.current = self.current.max(asked);
    }

    /// Whether what was heard without a gap `since` then needs no other confirmation.
    pub(super) fn is_confirmed(&self, since: Duration) -> bool {
        since.is_zero() || self.confirmed >= since
    }

    /// How old the copy may be at `now`. Below `lease` it is fresh.
    pub(super) fn age(&mut self, now: Duration, sound: Sound, lease: Duration) -> Duration {
        let (sound, current) = match sound {
            Sound::Leads { settled, acknowledged } => (settled, Some(acknowledged)),
            Sound::Follows { since, current } => {
                (!since.is_zero() && self.is_confirmed(since), current)
            }
        };

        if sound && let Some(current) = current {
            self.current = self.current.max(current);
        }

        let age = now.saturating_sub(self.current);

        // Not below the lease, however short the gap was: it is not known what it hid.
        if sound { age } else { age.max(lease) }
    }
}

impl Consensus {
    /// Each time a leader is heard again after a gap, asks a majority for how far the truth has
    /// come and waits until that is applied here. Until then nothing here is fresh. Runs until
    /// `stop`.
    pub async fn follow_contact(self, stop: CancellationToken) {
        let mut since = self.0.group.heard_since();
        let follow = async {
            while let Ok(regained) =
                since.wait_for(|since| !self.contact().is_confirmed(*since)).await.map(|at| *at)
            {
                let asked = self.0.clock.monotonic();
                match self.confirm(self.patience()).await {
                    Ok(_) => self.contact().handle_confirmed(asked.max(regained)),
                    // The leader is gone again, or this master is far behind: what was heard is
                    // believed no more than before.
                    Err(error) => {
                        tracing::debug!(%error, "contact to a majority is not confirmed yet");
                        tokio::time::sleep(LEADER_POLL).await;
                    }
                }
            }
        };

        tokio::select! {
            () = stop.cancelled() => {}
            () = follow => {}
        }
    }

    pub(super) fn contact(&self) -> MutexGuard<'_, Contact> {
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

    fn follows(since: u64, current: u64) -> Sound {
        Sound::Follows { since: at(since), current: Some(at(current)) }
    }

    #[test]
    fn what_is_heard_after_a_gap_counts_once_a_majority_was_asked() {
        let mut contact = Contact::new(at(0));
        contact.handle_confirmed(at(100));
        assert_eq!(
            contact.age(at(1_000), follows(90, 990), LEASE),
            at(10),
            "no gap since it was confirmed"
        );

        // Frozen for eight seconds; then it reads what the leader sent before.
        assert_eq!(
            contact.age(at(9_001), follows(9_000, 9_000), LEASE),
            at(9_001 - 990),
            "as old as its last sound contact"
        );

        contact.handle_confirmed(at(9_005));
        assert_eq!(contact.age(at(9_010), follows(9_000, 9_009), LEASE), at(1));
    }

    #[test]
    fn a_master_that_just_started_is_not_fresh() {
        let mut contact = Contact::new(at(1_000));
        assert_eq!(
            contact.age(at(1_001), Sound::Follows { since: at(0), current: None }, LEASE),
            LEASE
        );
    }

    #[test]
    fn a_short_gap_is_not_fresh_either() {
        let mut contact = Contact::new(at(0));
        contact.handle_confirmed(at(10));
        assert_eq!(contact.age(at(100), follows(100, 100), LEASE), LEASE);
    }

    #[test]
    fn a_follower_that_hears_its_leader_and_applies_nothing_grows_old() {
        let mut contact = Contact::new(at(0));
        contact.handle_confirmed(at(100));
        let silent = Sound::Follows { since: at(90), current: None };
        assert_eq!(contact.age(at(3_000), silent, LEASE), at(2_900));
        assert_eq!(
            contact.age(at(9_000), follows(90, 200), LEASE),
            at(8_800),
            "it has applied what was committed at 200 ms"
        );
        assert_eq!(contact.age(at(9_001), silent, LEASE), at(8_801), "and does not forget it");
    }

    #[test]
    fn a_leader_counts_its_own_acknowledgements() {
        let mut contact = Contact::new(at(0));
        let leads = |acknowledged| Sound::Leads { settled: true, acknowledged: at(acknowledged) };
        assert_eq!(contact.age(at(9_000), leads(8_980), LEASE), at(20));
        assert_eq!(
            contact.age(at(9_100), follows(9_100, 9_100), LEASE),
            LEASE,
            "it stepped down and heard a new one"
        );
        assert_eq!(contact.age(at(10_000), follows(9_100, 9_900), LEASE), at(10_000 - 8_980));
    }

    #[test]
    fn a_leader_that_has_settled_nothing_is_no_younger_than_it_was_as_a_follower() {
        let mut contact = Contact::new(at(0));
        contact.handle_confirmed(at(100));
        assert_eq!(contact.age(at(200), follows(90, 190), LEASE), at(10));
        let unsettled = Sound::Leads { settled: false, acknowledged: at(9_000) };
        assert_eq!(contact.age(at(300), unsettled, LEASE), LEASE);
        assert_eq!(contact.age(at(9_001), unsettled, LEASE), at(9_001 - 190));
    }
}
