//! Network impairments: a packet is delayed, lost, duplicated or reordered. Pure: a seed decides.

use super::grudge::{Grudge, LOSS_PERCENT, Pair};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use std::time::Duration;

/// How the links between hosts are.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Weather {
    /// How long a packet travels, one way.
    pub delay: Duration,
    /// How much longer it may take, evenly drawn. More than the time between two packets lets them
    /// overtake each other.
    pub jitter: Duration,
    /// How many of ten thousand packets are lost.
    pub loss: u32,
    /// How many of ten thousand arrive twice.
    pub doubled: u32,
    /// How many of ten thousand take a detour of three times the delay, and come after what was
    /// sent later.
    pub detour: u32,
}

impl Weather {
    /// Clear: packets arrive at once.
    pub const CLEAR: Self =
        Self { delay: Duration::ZERO, jitter: Duration::ZERO, loss: 0, doubled: 0, detour: 0 };

    /// A bad day in one country: 4 to 6 ms, one packet in a hundred lost, some doubled, some late.
    pub const BAD: Self = Self {
        delay: Duration::from_millis(4),
        jitter: Duration::from_millis(2),
        loss: 100,
        doubled: 50,
        detour: 100,
    };

    /// Regions: 25 ms each way and a little loss.
    pub const FAR: Self = Self {
        delay: Duration::from_millis(25),
        jitter: Duration::from_millis(3),
        loss: 10,
        doubled: 5,
        detour: 10,
    };
}

/// What was done to packets so far.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Felt {
    /// Packets that were carried.
    pub carried: u64,
    /// Lost to the weather.
    pub lost: u64,
    /// Arrived twice.
    pub doubled: u64,
    /// Overtaken by a later one of the same pair.
    pub overtaken: u64,
    /// Kept from their receivers by grudges.
    pub dropped: u64,
}

/// The impairments of one run.
#[derive(Debug)]
pub struct Impairments {
    weather: Weather,
    grudge: Grudge,
    rng: ChaCha8Rng,
    felt: Felt,
    /// When the last packet of each pair arrives.
    last: std::collections::BTreeMap<Pair, Duration>,
}

impl Impairments {
    /// Impairments in this weather.
    pub fn new(weather: Weather, seed: u64) -> Self {
        let rng = ChaCha8Rng::seed_from_u64(seed);
        Self {
            weather,
            grudge: Grudge::default(),
            rng,
            felt: Felt::default(),
            last: std::collections::BTreeMap::new(),
        }
    }

    /// Makes `grudge` the only one.
    pub fn apply(&mut self, grudge: &Grudge) {
        self.grudge.clone_from(grudge);
    }

    /// What was done so far.
    pub fn felt(&self) -> Felt {
        self.felt
    }

    /// When a packet that is sent at `now` arrives: never, once or twice. A refused way is a cut
    /// one here: a switch has no address to answer from.
    pub fn send(&mut self, pair: Pair, now: Duration) -> Vec<Duration> {
        let chance = |rng: &mut ChaCha8Rng, of_ten_thousand: u32| {
            rng.random_range(0..10_000) < of_ten_thousand
        };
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
        let travel = |seed: u64| {
            let mut impairments = Impairments::new(Weather::BAD, seed);
            let at = |step: u64| Duration::from_micros(100 * step);
            let arrivals: Vec<_> =
                (0..20_000).map(|step| impairments.send((0, 1), at(step))).collect();
            (arrivals, impairments.felt())
        };

        let (arrivals, felt) = travel(3);
        assert_eq!(travel(3), (arrivals, felt));
        assert_ne!(travel(4).1, felt);
        assert!(
            (100..400).contains(&felt.lost)
                && (40..200).contains(&felt.doubled)
                && felt.overtaken > 100,
            "{felt:?}"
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
