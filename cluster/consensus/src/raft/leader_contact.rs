//! What this member hears of its leader: that it lives, and what it had committed when it said so.
//!
//! ```text
//!   heartbeat at t, "committed up to c" ──▶ (c, t) ──▶ applied ≥ c: this copy was current at t
//! ```
//!
//! **Invariants.** Only what a leader says of entries of its own term is noted: a leader that has
//! committed none yet may know less than its predecessor acknowledged. Notes are forgotten with
//! every gap in what is heard, because what is read after one may be old. Dropping a note makes the
//! copy look older, never younger.

use parking_lot::Mutex;
use saltern_wire::cast;
use saltern_wire::io::Clock;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::watch;

/// Notes that are kept of one lease.
const NOTES_A_LEASE: u32 = 16;

/// Notes that are kept. Older ones matter only to a member that has applied nothing new for all of
/// them.
const NOTES_MAX: usize = 64;

/// When a leader was heard, in this process's monotonic time; zero if never.
///
/// What is heard may be old: a frozen process reads what was sent to it before, and a link that was
/// cut delivers what it kept. Without a gap nothing is older than the silence that makes one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Heard {
    /// Last.
    pub at: Duration,
    /// First, after the last gap.
    pub since: Duration,
}

/// What a leader said, and when that came in. The core may take it much later, while it waits for a
/// disk.
#[derive(Debug, Clone, Copy)]
pub(super) struct Word {
    /// Up to where it had committed; `None` if it had committed nothing in its own term yet.
    committed: Option<u64>,
    at: Duration,
}

/// Tracks contact with the leader. Updated by the receiving side of Raft's messages, asked by every
/// session.
///
/// The writer never waits for readers, except at the end of a gap.
pub struct LeaderContact {
    /// [`Heard::at`], in nanoseconds.
    at: AtomicU64,
    /// [`Heard::since`].
    since: watch::Sender<Duration>,
    told: Mutex<CommitNotes>,
    /// How long a silence is no gap.
    silence_max: Duration,
    clock: Arc<dyn Clock>,
}

impl LeaderContact {
    /// No leader was heard yet.
    pub(super) fn new(silence_max: Duration, clock: Arc<dyn Clock>) -> Self {
        Self {
            at: AtomicU64::new(0),
            since: watch::Sender::default(),
            told: Mutex::default(),
            silence_max,
            clock,
        }
    }

    /// What a leader says that has just come in; it is heard once the core has taken it.
    pub(super) fn word(&self, committed: Option<u64>) -> Word {
        Word { committed, at: self.clock.monotonic() }
    }

    /// A leader is heard.
    pub(super) fn hear(&self, word: Word) {
        let now = self.clock.monotonic();

        // A note that is dropped because a reader holds the lock makes the copy look older for a
        // moment.
        let mut told = self.told.try_lock();
        if self.is_gap(now) {
            let told = told.get_or_insert_with(|| self.told.lock());
            // Another stream may have ended it meanwhile.
            if self.is_gap(now) {
                told.forget();
                // Before the time: a reader that sees the new time takes nothing for fresh that was
                // read before the gap.
                self.since.send_replace(now);
            }
        }

        self.at.fetch_max(cast::nanos(now), Ordering::AcqRel);
        if let (Some(mut told), Some(committed)) = (told, word.committed) {
            told.note(committed, word.at, self.silence_max / NOTES_A_LEASE);
        }
    }

    /// Whether a message from a leader at `now` ends too long a silence.
    fn is_gap(&self, now: Duration) -> bool {
        let at = self.at();
        at.is_zero() || now.saturating_sub(at) >= self.silence_max
    }

    fn at(&self) -> Duration {
        Duration::from_nanos(self.at.load(Ordering::Acquire))
    }

    /// When a leader was heard.
    pub(super) fn heard(&self) -> Heard {
        // In this order: the beginning may be newer than the time, which makes nothing younger.
        let at = self.at();
        Heard { at, since: *self.since.borrow() }
    }

    /// Follows [`Heard::since`].
    pub(super) fn since(&self) -> watch::Receiver<Duration> {
        self.since.subscribe()
    }

    /// Until when a copy that has applied up to `applied` was current at least, if that is known.
    pub(super) fn current(&self, applied: u64) -> Option<Duration> {
        self.told.lock().current(applied)
    }
}

/// A leader's words, oldest first: an index that it had committed, and when it was heard saying so.
#[derive(Debug, Default)]
struct CommitNotes {
    notes: VecDeque<(u64, Duration)>,
}

impl CommitNotes {
    /// At `at` a leader said that it had committed up to `committed`. Notes closer together than
    /// `apart` become one.
    fn note(&mut self, committed: u64, at: Duration, apart: Duration) {
        let before = self.notes.len().checked_sub(2).map(|place| self.notes[place]);
        match self.notes.back_mut() {
            // Heartbeats and entries have connections of their own, and may overtake each other.
            Some(last) if at < last.1 => {}
            Some(last) if committed <= last.0 => last.1 = at,
            Some(last) if before.is_some_and(|before| at.saturating_sub(before.1) < apart) => {
                *last = (committed, at)
            }
            _ => {
                if self.notes.len() == NOTES_MAX {
                    self.notes.pop_front();
                }
                self.notes.push_back((committed, at));
            }
        }
    }

    /// Forgets everything: what follows is heard after a gap.
    fn forget(&mut self) {
        self.notes.clear();
    }

    /// Until when a copy that has applied up to `applied` was current, if that is known.
    fn current(&mut self, applied: u64) -> Option<Duration> {
        // What a newer note says of this copy is said of it for ever.
        while self.notes.get(1).is_some_and(|(committed, _)| *committed <= applied) {
            self.notes.pop_front();
        }
        self.notes.front().filter(|(committed, _)| *committed <= applied).map(|(_, at)| *at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_pubsub::clock::SystemClock;

    const APART: Duration = Duration::from_millis(20);

    fn at(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn a_copy_is_as_young_as_the_newest_words_that_it_has_applied() {
        let mut told = CommitNotes::default();
        assert_eq!(told.current(7), None, "no leader was heard");
        told.note(10, at(100), APART);
        told.note(20, at(150), APART);
        told.note(30, at(200), APART);
        assert_eq!(told.current(9), None);
        assert_eq!(told.current(10), Some(at(100)));
        assert_eq!(told.current(29), Some(at(150)));

        told.note(30, at(250), APART);
        assert_eq!(told.current(30), Some(at(250)), "nothing was committed in between");
        told.forget();
        assert_eq!(told.current(30), None);
    }

    #[test]
    fn replication_that_stands_still_makes_the_copy_old_while_heartbeats_go_on() {
        let mut told = CommitNotes::default();
        told.note(10, at(0), APART);
        assert_eq!(told.current(10), Some(at(0)));

        for beat in 1..1_000 {
            told.note(10 + beat, at(beat * 50), APART);
            assert_eq!(told.current(10), (beat < 64).then_some(at(0)));
        }
        assert_eq!(told.current(1_009), Some(at(999 * 50)));
    }

    #[test]
    fn what_was_overtaken_makes_nothing_younger() {
        let mut told = CommitNotes::default();
        told.note(20, at(150), APART);
        told.note(10, at(200), APART);
        assert_eq!(told.current(10), None, "20 was committed before");
        told.note(30, at(120), APART);
        assert_eq!(told.current(20), Some(at(200)), "nothing newer was committed by then");
    }

    #[test]
    fn words_in_quick_succession_do_not_hide_how_far_it_is() {
        let mut told = CommitNotes::default();
        for (index, now) in (0..10_000_u64).enumerate() {
            told.note(index as u64, at(now), APART);
        }
        let behind = told.current(9_900).expect("it is within what is kept");
        assert!(behind >= at(9_860) && behind <= at(9_900), "{behind:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_silence_that_is_too_long_begins_anew_and_readers_do_not_block_the_writer() {
        let leader_contact = LeaderContact::new(at(100), Arc::new(SystemClock::new()));
        assert_eq!(leader_contact.heard(), Heard::default());
        tokio::time::sleep(at(10)).await;
        leader_contact.hear(leader_contact.word(Some(5)));
        tokio::time::sleep(at(60)).await;
        let reader = leader_contact.told.lock();
        leader_contact.hear(leader_contact.word(Some(5)));
        drop(reader);
        assert_eq!(leader_contact.heard(), Heard { at: at(70), since: at(10) });
        assert_eq!(leader_contact.current(5), Some(at(10)), "a dropped note makes nothing younger");

        tokio::time::sleep(at(100)).await;
        leader_contact.hear(leader_contact.word(None));
        assert_eq!(leader_contact.heard(), Heard { at: at(170), since: at(170) });
        assert_eq!(leader_contact.current(5), None, "forgotten with the gap");
    }
}
