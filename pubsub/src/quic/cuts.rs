//! Recognises a path that passes the handshake of QUIC and then drops its packets.
//!
//! Some firewalls do that, for example once they have identified the protocol. QUIC then wins every
//! race against TCP, and the minion never gets a working session. A connection counts as *cut* if
//! the master stops acknowledging packets soon after the handshake, and the minion gives it up.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

/// The time after the handshake within which the last acknowledgement of a cut connection arrives.
const YOUNG_FOR: Duration = Duration::from_secs(10);

/// The shortest time without an acknowledgement at the end of a cut connection. An idle connection
/// gets one for each keepalive, every 1.5 s.
const SILENCE_MIN: Duration = Duration::from_millis(2500);

/// The number of consecutive cut connections after which TCP is used. A single one is also what a
/// master leaves behind when it freezes.
const CUTS_MAX: u32 = 2;

/// The number of consecutive connections to one address that were cut. Clones share the number.
#[derive(Debug, Clone, Default)]
pub(crate) struct Cuts(Arc<AtomicU32>);

impl Cuts {
    /// Returns whether the next connection should use TCP. The one after it tries QUIC again.
    pub(crate) fn take_fallback(&self) -> bool {
        let is_due = self.0.load(Ordering::Relaxed) >= CUTS_MAX;
        if is_due {
            self.0.store(CUTS_MAX - 1, Ordering::Relaxed);
        }
        is_due
    }
}

/// The observer of one connection, which adds it to [`Cuts`] at its end.
pub(super) struct CutDetector {
    cuts: Cuts,
    established: Instant,
    /// The number of acknowledgements that have arrived.
    acks: u64,
    last_ack: Instant,
}

impl CutDetector {
    pub(super) fn new(cuts: Cuts, now: Instant) -> Self {
        Self { cuts, established: now, acks: 0, last_ack: now }
    }

    /// Notes that `acks` acknowledgements have arrived in total. Other packets do not count,
    /// because a firewall may drop only those of the minion.
    pub(super) fn note_acks(&mut self, acks: u64, now: Instant) {
        if acks != self.acks {
            self.acks = acks;
            self.last_ack = now;
        }
    }

    /// Records that the minion has given up the connection.
    pub(super) fn finish(self, now: Instant) {
        if self.last_ack < self.established + YOUNG_FOR && now >= self.last_ack + SILENCE_MIN {
            self.cuts.0.fetch_add(1, Ordering::Relaxed);
        } else {
            self.cuts.0.store(0, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_system::clock;

    /// Adds a connection to `cuts` whose last acknowledgement and end came after these seconds.
    fn add_connection(cuts: &Cuts, last_ack: u64, end: u64) {
        let start = clock::instant();
        let mut detector = CutDetector::new(cuts.clone(), start);
        detector.note_acks(3, start + Duration::from_secs(last_ack));
        detector.note_acks(3, start + Duration::from_secs(end));
        detector.finish(start + Duration::from_secs(end));
    }

    #[test]
    fn two_cuts_in_a_row_lead_to_one_connection_over_tcp() {
        let cuts = Cuts::default();
        add_connection(&cuts, 0, 5);
        assert!(!cuts.take_fallback());

        add_connection(&cuts, 1, 9);

        assert!(cuts.take_fallback());
        assert!(!cuts.take_fallback());
    }

    #[test]
    fn a_connection_that_has_worked_or_was_closed_early_is_not_cut() {
        for (last_ack, end) in [(60, 70), (0, 1)] {
            let cuts = Cuts::default();

            add_connection(&cuts, 0, 5);
            add_connection(&cuts, last_ack, end);
            add_connection(&cuts, 0, 5);

            assert!(!cuts.take_fallback());
        }
    }
}
