//! Decides whether a packet is delayed, lost, duplicated or reordered. This module does no I/O, and
//! a seed determines every decision.

use super::grudge::{Grudge, LOSS_PERCENT, Pair};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use std::time::Duration;

/// The quality of the simulated links between hosts: their delay and their rates of errors.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct LinkConditions {
    /// The one-way delay of every packet.
    pub delay: Duration,
    /// The maximum additional delay, which is drawn uniformly for each packet. If it exceeds the
    /// time between two packets, they can be reordered.
    pub jitter: Duration,
    /// The number of packets in 10,000 that are lost.
    pub loss: u32,
    /// The number of packets in 10,000 that are delivered twice.
    pub duplicated: u32,
    /// The number of packets in 10,000 that take three times the delay, and so arrive after packets
    /// that were sent later.
    pub detour: u32,
}

impl LinkConditions {
    /// A perfect link, on which every packet arrives at once.
    pub const CLEAR: Self =
        Self { delay: Duration::ZERO, jitter: Duration::ZERO, loss: 0, duplicated: 0, detour: 0 };

    /// A bad link within one country: 4 to 6 ms of delay, 1 % loss, and some duplicated and late
    /// packets.
    pub const BAD: Self = Self {
        delay: Duration::from_millis(4),
        jitter: Duration::from_millis(2),
        loss: 100,
        duplicated: 50,
        detour: 100,
    };

    /// A link between regions: 25 ms each way and a little loss.
    pub const FAR: Self = Self {
        delay: Duration::from_millis(25),
        jitter: Duration::from_millis(3),
        loss: 10,
        duplicated: 5,
        detour: 10,
    };
}

/// The counts of packets that the simulated network has delivered, lost, duplicated and reordered.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PacketCounts {
    /// The number of packets that were passed on.
    pub carried: u64,
    /// The number of packets that were lost at random.
    pub lost: u64,
    /// The number of packets that were delivered twice.
    pub duplicated: u64,
    /// The number of packets that arrived before an earlier packet between the same two hosts.
    pub overtaken: u64,
    /// The number of packets that a partition blocked.
    pub dropped: u64,
}

/// The model that decides the fate of each packet, from the link conditions and the current
/// partition.
#[derive(Debug)]
pub struct Impairments {
    conditions: LinkConditions,
    grudge: Grudge,
    rng: ChaCha8Rng,
    counts: PacketCounts,
    /// The latest arrival time so far for each pair of sender and receiver, to detect reordering.
    latest_arrival: std::collections::BTreeMap<Pair, Duration>,
}

impl Impairments {
    /// Creates a model with the given link conditions and no partition. `seed` determines all its
    /// random decisions.
    pub fn new(conditions: LinkConditions, seed: u64) -> Self {
        let rng = ChaCha8Rng::seed_from_u64(seed);
        Self {
            conditions,
            grudge: Grudge::default(),
            rng,
            counts: PacketCounts::default(),
            latest_arrival: std::collections::BTreeMap::new(),
        }
    }

    /// Replaces the current partition with `grudge`.
    pub fn apply(&mut self, grudge: &Grudge) {
        self.grudge.clone_from(grudge);
    }

    /// Returns the counts of packets that were delivered, lost, duplicated and reordered so far.
    pub fn packet_counts(&self) -> PacketCounts {
        self.counts
    }

    /// Returns the arrival times of a packet that is sent at `now` between the hosts in `pair`.
    /// There are none if the packet is lost, and two if it is duplicated.
    ///
    /// Packets that the partition would answer with a reset are dropped instead, because the switch
    /// has no address to answer from.
    pub fn send(&mut self, pair: Pair, now: Duration) -> Vec<Duration> {
        let chance = |rng: &mut ChaCha8Rng, of_ten_thousand: u32| {
            rng.random_range(0..10_000) < of_ten_thousand
        };

        // Drop the packet if the current partition (`grudge`) blocks it, or at random.
        let cut = self.grudge.cut.contains(&pair) || self.grudge.refused.contains(&pair);
        if cut || self.grudge.lossy.contains(&pair) && chance(&mut self.rng, LOSS_PERCENT * 100) {
            self.counts.dropped += 1;
            return Vec::new();
        }
        if chance(&mut self.rng, self.conditions.loss) {
            self.counts.lost += 1;
            return Vec::new();
        }

        let copies = 1 + usize::from(chance(&mut self.rng, self.conditions.duplicated));
        self.counts.carried += 1;
        self.counts.duplicated += u64::from(copies == 2);

        // Delay each copy independently. A detour triples the delay, so later packets can overtake
        // it.
        let mut arrivals = Vec::with_capacity(copies);
        for _ in 0..copies {
            let jitter = self.conditions.jitter.mul_f64(self.rng.random::<f64>());
            let detour = if chance(&mut self.rng, self.conditions.detour) {
                2 * self.conditions.delay
            } else {
                Duration::ZERO
            };
            let at = now + self.conditions.delay + jitter + detour;
            let last = self.latest_arrival.entry(pair).or_default();
            self.counts.overtaken += u64::from(at < *last);
            *last = (*last).max(at);
            arrivals.push(at);
        }

        arrivals
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bad_link_loses_duplicates_and_reorders_packets_reproducibly() {
        let send_packets = |seed: u64| {
            let mut impairments = Impairments::new(LinkConditions::BAD, seed);
            let at = |step: u64| Duration::from_micros(100 * step);
            let arrivals: Vec<_> =
                (0..20_000).map(|step| impairments.send((0, 1), at(step))).collect();
            (arrivals, impairments.packet_counts())
        };

        let (arrivals, counts) = send_packets(3);
        assert_eq!(send_packets(3), (arrivals, counts));
        assert_ne!(send_packets(4).1, counts);
        assert!(
            (100..400).contains(&counts.lost)
                && (40..200).contains(&counts.duplicated)
                && counts.overtaken > 100,
            "{counts:?}"
        );
    }

    #[test]
    fn a_perfect_link_delivers_at_once_and_a_cut_blocks_only_one_direction() {
        let mut impairments = Impairments::new(LinkConditions::CLEAR, 1);
        let now = Duration::from_secs(1);
        assert_eq!(impairments.send((0, 1), now), [now]);

        impairments.apply(&Grudge { cut: [(0, 1)].into(), ..Grudge::default() });
        assert!(impairments.send((0, 1), now).is_empty());
        assert_eq!(impairments.send((1, 0), now), [now]);
        assert_eq!(impairments.packet_counts().dropped, 1);

        impairments.apply(&Grudge::default());
        assert_eq!(impairments.send((0, 1), now), [now]);
    }
}
