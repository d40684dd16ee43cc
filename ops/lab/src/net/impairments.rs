//! Decides whether a packet is delayed, lost, duplicated or reordered. This module does no I/O, and
//! a seed determines every decision.

use super::grudge::{Grudge, LOSS_PERCENT, Pair};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use std::time::Duration;

/// The quality of the simulated links between hosts: their delay and their rates of errors.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Weather {
    /// The one-way delay of every packet.
    pub delay: Duration,
    /// The maximum additional delay, which is drawn uniformly for each packet. If it exceeds the
    /// time between two packets, they can be reordered.
    pub jitter: Duration,
    /// The number of packets in 10,000 that are lost.
    pub loss: u32,
    /// The number of packets in 10,000 that are delivered twice.
    pub doubled: u32,
    /// The number of packets in 10,000 that take three times the delay, and so arrive after packets
    /// that were sent later.
    pub detour: u32,
}

impl Weather {
    /// A perfect link, on which every packet arrives at once.
    pub const CLEAR: Self =
        Self { delay: Duration::ZERO, jitter: Duration::ZERO, loss: 0, doubled: 0, detour: 0 };

    /// A bad link within one country: 4 to 6 ms of delay, 1 % loss, and some duplicated and late
    /// packets.
    pub const BAD: Self = Self {
        delay: Duration::from_millis(4),
        jitter: Duration::from_millis(2),
        loss: 100,
        doubled: 50,
        detour: 100,
    };

    /// A link between regions: 25 ms each way and a little loss.
    pub const FAR: Self = Self {
        delay: Duration::from_millis(25),
        jitter: Duration::from_millis(3),
        loss: 10,
        doubled: 5,
        detour: 10,
    };
}

/// The counts of packets that the simulated network has delivered, lost, duplicated and reordered.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Felt {
    /// The number of packets that were passed on.
    pub carried: u64,
    /// The number of packets that were lost at random.
    pub lost: u64,
    /// The number of packets that were delivered twice.
    pub doubled: u64,
    /// The number of packets that arrived before an earlier packet between the same two hosts.
    pub overtaken: u64,
    /// The number of packets that a partition blocked.
    pub dropped: u64,
}

/// The model that decides the fate of each packet, from the link conditions and the current
/// partition.
#[derive(Debug)]
pub struct Impairments {
    weather: Weather,
    grudge: Grudge,
    rng: ChaCha8Rng,
    felt: Felt,
    /// The latest arrival time so far for each pair of sender and receiver, to detect reordering.
    last: std::collections::BTreeMap<Pair, Duration>,
}

impl Impairments {
    /// Creates a model with the given link conditions and no partition. `seed` determines all its
    /// random decisions.
    pub fn new(conditions: Weather, seed: u64) -> Self {
        let rng = ChaCha8Rng::seed_from_u64(seed);
        Self {
            weather: conditions,
            grudge: Grudge::default(),
            rng,
            felt: Felt::default(),
            last: std::collections::BTreeMap::new(),
        }
    }

    /// Replaces the current partition with `grudge`.
    pub fn apply(&mut self, grudge: &Grudge) {
        self.grudge.clone_from(grudge);
    }

    /// Returns the counts of packets that were delivered, lost, duplicated and reordered so far.
    pub fn felt(&self) -> Felt {
        self.felt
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

        // Drop the packet if the partition blocks it, or at random.
        let cut = self.grudge.cut.contains(&pair) || self.grudge.refused.contains(&pair);
        if cut || self.grudge.lossy.contains(&pair) && chance(&mut self.rng, LOSS_PERCENT * 100) {
            self.felt.dropped += 1;
            return Vec::new();
        }
        if chance(&mut self.rng, self.weather.loss) {
            self.felt.lost += 1;
            return Vec::new();
        }

        let copies = 1 + usize::from(chance(&mut self.rng, self.weather.doubled));
        self.felt.carried += 1;
        self.felt.doubled += u64::from(copies == 2);

        // Delay each copy independently.
        let mut arrivals = Vec::with_capacity(copies);
        for _ in 0..copies {
            let jitter = self.weather.jitter.mul_f64(self.rng.random::<f64>());
            let detour = if chance(&mut self.rng, self.weather.detour) {
                2 * self.weather.delay
            } else {
                Duration::ZERO
            };
            let at = now + self.weather.delay + jitter + detour;
            let last = self.last.entry(pair).or_default();
            self.felt.overtaken += u64::from(at < *last);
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
    fn the_same_seed_makes_the_same_impairments_and_bad_weather_is_felt() {
        let send_packets = |seed: u64| {
            let mut impairments = Impairments::new(Weather::BAD, seed);
            let at = |step: u64| Duration::from_micros(100 * step);
            let arrivals: Vec<_> =
                (0..20_000).map(|step| impairments.send((0, 1), at(step))).collect();
            (arrivals, impairments.felt())
        };

        let (arrivals, counts) = send_packets(3);
        assert_eq!(send_packets(3), (arrivals, counts));
        assert_ne!(send_packets(4).1, counts);
        assert!(
            (100..400).contains(&counts.lost)
                && (40..200).contains(&counts.doubled)
                && counts.overtaken > 100,
            "{counts:?}"
        );
    }

    #[test]
    fn clear_links_carry_everything_at_once_and_a_grudge_stops_it_one_way() {
        let mut impairments = Impairments::new(Weather::CLEAR, 1);
        let now = Duration::from_secs(1);
        assert_eq!(impairments.send((0, 1), now), [now]);

        impairments.apply(&Grudge { cut: [(0, 1)].into(), ..Grudge::default() });
        assert!(impairments.send((0, 1), now).is_empty());
        assert_eq!(impairments.send((1, 0), now), [now]);
        assert_eq!(impairments.felt().dropped, 1);

        impairments.apply(&Grudge::default());
        assert_eq!(impairments.send((0, 1), now), [now]);
    }
}
