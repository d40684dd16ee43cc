//! Computes when each chunk of a relayed stream arrives. This module does no I/O: the time is an
//! argument, and randomness comes from a seed.

use saltern_wire::cast;
use std::time::Duration;

/// The random extra delay that the relay adds to each chunk of data.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Jitter {
    /// The maximum extra delay. Each chunk's delay is drawn uniformly between zero and this value.
    pub max: Duration,
    /// The random seed. The same seed gives the same delays.
    pub seed: u64,
}

impl Jitter {
    /// Returns the same jitter with a different seed, derived from `salt`.
    pub fn seeded(self, salt: u64) -> Self {
        Self { seed: self.seed ^ salt.wrapping_mul(0x9e37_79b9_7f4a_7c15), ..self }
    }
}

/// The arrival times for one direction of a relayed connection.
///
/// Arrival times never decrease. A chunk never overtakes the previous one, whatever the jitter and
/// however the distance changes.
#[derive(Debug)]
pub struct DelayLine {
    jitter: Jitter,
    rng_state: u64,
    last_arrival: Duration,
}

impl DelayLine {
    /// Creates a delay line on which nothing has been sent yet.
    pub fn new(jitter: Jitter) -> Self {
        Self { jitter, rng_state: jitter.seed, last_arrival: Duration::ZERO }
    }

    /// Returns the monotonic time at which a chunk arrives that is sent at `now` with a delay of
    /// `one_way`. Adds jitter, and is never earlier than the previous chunk's arrival.
    pub fn arrival_time(&mut self, now: Duration, one_way: Duration) -> Duration {
        let extra = self.draw_jitter();
        self.last_arrival = self.last_arrival.max(now + one_way + extra);
        self.last_arrival
    }

    /// Draws the next extra delay, uniformly between zero and the jitter's maximum.
    fn draw_jitter(&mut self) -> Duration {
        if self.jitter.max.is_zero() {
            return Duration::ZERO;
        }
        let max_nanos = cast::nanos(self.jitter.max);
        self.rng_state = self.rng_state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let nanos = (u128::from(mix(self.rng_state)) * u128::from(max_nanos)) >> 64;
        Duration::from_nanos(u64::try_from(nanos).unwrap_or(max_nanos))
    }
}

/// Scrambles `state` with the output function of SplitMix64 (Steele, Lea and Flood, "Fast
/// splittable pseudorandom number generators", 2014).
fn mix(state: u64) -> u64 {
    let mut mixed = state;
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    #[test]
    fn a_chunk_arrives_after_its_delay_and_never_overtakes_the_previous_one() {
        let mut line = DelayLine::new(Jitter::default());
        assert_eq!(line.arrival_time(ms(10), ms(50)), ms(60));
        assert_eq!(line.arrival_time(ms(11), ms(50)), ms(61));
        assert_eq!(
            line.arrival_time(ms(12), ms(5)),
            ms(61),
            "a shorter delay does not reorder chunks"
        );
        assert_eq!(line.arrival_time(ms(80), ms(5)), ms(85));
    }

    #[test]
    fn jitter_is_bounded_and_the_same_seed_draws_the_same() {
        let jitter = Jitter { max: ms(20), seed: 7 };
        let run = |jitter| {
            let mut line = DelayLine::new(jitter);
            (0..1000)
                .map(|step| line.arrival_time(ms(step * 100), ms(50)) - ms(step * 100))
                .collect::<Vec<_>>()
        };

        let delays = run(jitter);
        assert!(delays.iter().all(|delay| (ms(50)..=ms(70)).contains(delay)));
        let shortest = delays.iter().min();
        let longest = delays.iter().max();
        assert!(
            shortest < Some(&ms(52)) && longest > Some(&ms(68)),
            "drawn evenly: {shortest:?} to {longest:?}"
        );
        assert_eq!(run(jitter), delays);
        assert_ne!(run(jitter.seeded(1)), delays);
    }
}
