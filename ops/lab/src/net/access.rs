//! Simulates the access link of one host: a limited rate with a bounded queue, a delay and random
//! loss. This module does no I/O, and a seed determines which packets are lost.
//!
//! All connections of the host share the link, as those of a machine behind a modem do. Each
//! direction has a queue of its own, which drops the packets that do not fit.

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use std::num::NonZeroU64;
use std::time::Duration;

/// The properties of an access link: the simulated connection, such as a modem line, between one
/// host and the rest of the network. They are the same in both directions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AccessLink {
    /// The link's rate, including IP headers.
    pub bits_per_second: NonZeroU64,
    /// The maximum number of bytes that can wait to be sent.
    pub queue_bytes: u64,
    /// The round-trip time of an idle link.
    pub round_trip: Duration,
    /// The percentage of packets that are lost after they have passed the queue.
    pub loss_percent: u32,
}

impl AccessLink {
    fn time_to_send(&self, bytes: u64) -> Duration {
        Duration::from_nanos(bytes.saturating_mul(8_000_000_000) / self.bits_per_second)
    }
}

/// One direction of a host's simulated rate-limited link, with its own queue.
#[derive(Debug)]
pub(super) struct Direction {
    link: AccessLink,
    /// The time at which the last queued packet will have been sent.
    idle_at: Duration,
    /// The number of bytes that the link has sent, including IP headers and lost packets.
    pub(super) sent_bytes: u64,
    rng: ChaCha8Rng,
}

impl Direction {
    pub(super) fn new(link: AccessLink, seed: u64) -> Self {
        Self { link, idle_at: Duration::ZERO, sent_bytes: 0, rng: ChaCha8Rng::seed_from_u64(seed) }
    }

    /// Returns the time at which a packet of `bytes` bytes that enters the link at `now` reaches
    /// the other end. Returns `None` if the queue is full or the packet is lost.
    pub(super) fn pass(&mut self, bytes: usize, now: Duration) -> Option<Duration> {
        let sent_at = self.idle_at.max(now) + self.link.time_to_send(bytes as u64);
        if sent_at - now > self.link.time_to_send(self.link.queue_bytes) {
            return None;
        }

        self.idle_at = sent_at;
        self.sent_bytes += bytes as u64;

        let is_lost = self.rng.random_range(0..100) < self.link.loss_percent;
        (!is_lost).then(|| sent_at + self.link.round_trip / 2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A link that sends 1,000 bytes in 10 ms.
    const LINK: AccessLink = AccessLink {
        bits_per_second: NonZeroU64::new(800_000).unwrap(),
        queue_bytes: 3_000,
        round_trip: Duration::from_millis(200),
        loss_percent: 0,
    };

    #[test]
    fn packets_leave_at_the_rate_and_a_full_queue_drops_them() {
        let mut direction = Direction::new(LINK, 1);
        let mut pass =
            |now_ms| direction.pass(1_000, Duration::from_millis(now_ms)).map(|at| at.as_millis());

        assert_eq!([0, 0, 0, 0].map(&mut pass), [Some(110), Some(120), Some(130), None]);
        assert_eq!([10, 1_000].map(&mut pass), [Some(140), Some(1_110)]);
    }

    #[test]
    fn the_given_share_of_packets_is_lost() {
        let mut direction = Direction::new(AccessLink { loss_percent: 5, ..LINK }, 1);
        let lost = (0..10_000)
            .filter(|second| direction.pass(1_000, Duration::from_secs(*second)).is_none())
            .count();

        assert!((400..600).contains(&lost), "{lost}");
    }
}
