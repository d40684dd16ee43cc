//! What a simulated cluster is like: how many machines, how far apart, what they keep, what is
//! asked of them. Pure.
//!
//! **Invariants.** The same seed gives the same shape. Small clusters come up far more often than
//! large ones: most faults need three masters and a handful of minions, and cost a tenth of the
//! time there.

use crate::plan::{Host, Nemesis};
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use saltern_wire::level::LEVEL;
use saltern_wire::profile::Profile;
use std::fmt;
use std::time::Duration;

/// Keeps the shape's random numbers apart from others of the same seed.
const STREAM: u64 = 1_000;

/// And those for what only [`Nemesis::Full`] has, which must not move the others.
const STREAM_OF_FULL: u64 = 1_001;

/// Simulated time of one step in a small cluster. turmoil counts in milliseconds.
const STEP: Duration = Duration::from_millis(1);

/// For every so many machines a step is that much longer: it looks at each pair of them, and a
/// large cluster would take minutes.
const STEP_MACHINES: usize = 16;

/// A simulated cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Shape {
    /// Masters; above five the others are learners.
    pub masters: u8,
    /// Minions that work.
    pub minions: u8,
    /// Whether there is one more, whose key is rejected: at the beginning, unless the plan does it
    /// later.
    pub stranger: bool,
    /// Raft's timing.
    pub profile: Profile,
    /// Longest time that a message takes, in milliseconds; most take far less.
    pub latency_ms_max: u64,
    /// Entries between two snapshots.
    pub snapshot_entries: u64,
    /// Entries that stay in the log below one.
    pub log_keep_entries: u64,
    /// Operators that submit at the same time.
    pub operators: u8,
    /// Whether some jobs go to so many minions at a time.
    pub batches: bool,
    /// Whether most jobs are batches whose slots expire sooner than some of the jobs finish.
    pub short_slots: bool,
    /// Whether mine values are written and read.
    pub mine: bool,
    /// Whether a disk that loses power may keep a beginning of what was not synced.
    pub torn: bool,
    /// Of ten thousand messages, how many have their link lost for a moment, while faults are made.
    pub losses_per_10_000: u16,
    /// The newest feature level that the masters know at the beginning: below [`LEVEL`] they are to
    /// be upgraded.
    pub level: u32,
    /// Whether operators ask two masters for the same at once, now and then.
    pub doubled: bool,
    /// Whether operators push files against each other.
    pub pushes: bool,
    /// Whether jobs are runs of states.
    pub runs: bool,
}

impl Shape {
    /// Three masters and four minions: few snapshots' entries, so that snapshots are taken and sent
    /// in every run.
    pub fn classic() -> Self {
        Self {
            masters: 3,
            minions: 4,
            stranger: false,
            profile: Profile::Lan,
            latency_ms_max: 15,
            snapshot_entries: 100,
            log_keep_entries: 20,
            operators: 3,
            batches: false,
            short_slots: false,
            mine: false,
            torn: false,
            losses_per_10_000: 0,
            level: LEVEL,
            doubled: false,
            pushes: false,
            runs: false,
        }
    }

    /// The shape for a seed under a nemesis.
    pub fn of(nemesis: Nemesis, seed: u64) -> Self {
        let narrow = Self { minions: 3, torn: true, ..Self::classic() };
        match nemesis {
            Nemesis::Classic => Self::classic(),
            Nemesis::Wide => Self::wide(seed),
            Nemesis::Full => Self::full(seed),
            Nemesis::Clocks => Self { mine: true, ..narrow },
            Nemesis::Snapshots => {
                Self { stranger: true, snapshot_entries: 40, log_keep_entries: 5, ..narrow }
            }
            // Half of the older copies catch up from the log, the others by a snapshot.
            Nemesis::Rollback if seed.is_multiple_of(2) => {
                Self { log_keep_entries: 10_000, ..narrow }
            }
            Nemesis::Files => {
                let masters = if seed.is_multiple_of(5) { 5 } else { 3 };
                Self { masters, minions: 2, operators: 1, pushes: true, ..narrow }
            }
            Nemesis::Runs => {
                Self { masters: 3, minions: 3, operators: 1, batches: true, runs: true, ..narrow }
            }
            Nemesis::Batches => Self { operators: 1, batches: true, short_slots: true, ..narrow },
            Nemesis::Revocations => Self { stranger: true, ..narrow },
            Nemesis::Power
            | Nemesis::Elections
            | Nemesis::Votes
            | Nemesis::Leaders
            | Nemesis::Minions
            | Nemesis::Rollback
            | Nemesis::Rot
            | Nemesis::Wipe => narrow,
        }
    }

    fn wide(seed: u64) -> Self {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        rng.set_stream(STREAM);
        let masters = *[1, 2, 3, 3, 3, 3, 3, 3, 3, 4, 5, 5, 7].choose(&mut rng).unwrap_or(&3);
        let minions = match rng.random_range(0..20_u8) {
            0 => rng.random_range(10..=50),
            1..=3 => rng.random_range(5..10),
            _ => rng.random_range(2..5),
        };
        let profile = match rng.random_range(0..10_u8) {
            0 => Profile::Geo,
            1..=2 => Profile::Metro,
            _ => Profile::Lan,
        };
        let latency_ms_max = match profile {
            Profile::Lan => rng.random_range(2..=15),
            Profile::Metro => rng.random_range(5..=25),
            Profile::Geo => rng.random_range(20..=110),
        };

        Self {
            masters,
            minions,
            stranger: rng.random_bool(0.3),
            profile,
            latency_ms_max,
            snapshot_entries: rng.random_range(30..=300),
            log_keep_entries: rng.random_range(0..=40),
            operators: rng.random_range(1..=3),
            batches: rng.random_bool(0.5),
            short_slots: false,
            mine: rng.random_bool(0.5),
            torn: rng.random_bool(0.7),
            losses_per_10_000: if rng.random_bool(0.3) { rng.random_range(1..=10) } else { 0 },
            level: LEVEL,
            doubled: false,
            pushes: false,
            runs: false,
        }
    }

    fn full(seed: u64) -> Self {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        rng.set_stream(STREAM_OF_FULL);
        let level = if rng.random_bool(0.5) { rng.random_range(0..LEVEL) } else { LEVEL };
        Self { level, doubled: rng.random_bool(0.5), ..Self::wide(seed) }
    }

    /// The masters, in order.
    pub fn masters(&self) -> impl Iterator<Item = Host> + use<> {
        (1..=self.masters).map(Host::Master)
    }

    /// The minions that work, in order.
    pub fn minions(&self) -> impl Iterator<Item = Host> + use<> {
        (1..=self.minions).map(Host::Minion)
    }

    /// The minion whose key is rejected.
    pub fn stranger(&self) -> Option<Host> {
        self.stranger.then_some(Host::Minion(self.minions + 1))
    }

    /// Simulated time of one step, which is what a message takes at least.
    pub fn step(&self) -> Duration {
        self.hosts().step_by(STEP_MACHINES).map(|_| STEP).sum()
    }

    /// The longest time that a message takes on a link that is as it should be.
    pub fn latency_max(&self) -> Duration {
        self.step().max(Duration::from_millis(self.latency_ms_max))
    }

    /// All machines, in order.
    pub fn hosts(&self) -> impl Iterator<Item = Host> + use<> {
        self.masters().chain(self.minions()).chain(self.stranger())
    }
}

impl fmt::Display for Shape {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { masters, minions, profile, latency_ms_max, snapshot_entries, .. } = self;
        write!(
            f,
            "{masters} masters, {minions} minions, {profile:?} up to {latency_ms_max} ms, \
             a snapshot each {snapshot_entries}"
        )?;
        if self.level < LEVEL {
            write!(f, ", from level {}", self.level)?;
        }

        for (is, what) in [
            (self.stranger, "a stranger"),
            (self.batches, "batches"),
            (self.short_slots, "short slots"),
            (self.mine, "mine"),
            (self.torn, "torn tails"),
            (self.losses_per_10_000 > 0, "losses"),
            (self.doubled, "asked twice"),
            (self.pushes, "pushes"),
            (self.runs, "states"),
        ] {
            if is {
                write!(f, ", {what}")?;
            }
        }

        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn small_shapes_are_common_and_large_ones_come_up() {
        let shapes: Vec<Shape> = (0..400).map(|seed| Shape::of(Nemesis::Wide, seed)).collect();
        let masters: BTreeSet<u8> = shapes.iter().map(|shape| shape.masters).collect();
        assert_eq!(masters, [1, 2, 3, 4, 5, 7].into());
        assert!(
            shapes.iter().any(|shape| shape.minions >= 40)
                && shapes.iter().any(|shape| shape.minions == 2)
        );

        let small = shapes.iter().filter(|shape| shape.masters <= 3 && shape.minions < 10).count();
        assert!(small > 200, "{small} of 400");
        assert_eq!(Shape::of(Nemesis::Wide, 9), Shape::of(Nemesis::Wide, 9));
    }
}
