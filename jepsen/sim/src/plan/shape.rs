//! The shape of a simulated cluster: its size, latency, log retention and workload. This module is
//! pure.
//!
//! **Invariants.** The same seed gives the same shape. Small clusters are far more common than
//! large ones, because most bugs need only three masters and a few minions, and such a run takes a
//! tenth of the time.

use crate::plan::{Host, Nemesis};
use crate::sim_io::START_UNIX_MICROS;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use saltern_model::profile::Profile;
use saltern_wire::feature_level::LEVEL;
use std::fmt;
use std::time::Duration;

/// The number of the ChaCha random stream from which a cluster's size and configuration are drawn.
/// A stream of its own makes them independent of other uses of the seed.
const STREAM: u64 = 1_000;

/// The ChaCha stream for the settings that only [`Nemesis::Full`] has. It is separate so that
/// drawing them does not change the other settings.
const STREAM_OF_FULL: u64 = 1_001;

/// The simulated duration of one step in a small cluster. turmoil counts in milliseconds.
const STEP: Duration = Duration::from_millis(1);

/// The number of machines per [`STEP`] of a simulation step's duration, so 32 machines take steps
/// twice as long as 16. Each step visits every pair of machines, so a large cluster would take
/// minutes with short steps.
const STEP_MACHINES: usize = 16;

/// The duration of one step in the plans whose runs last minutes.
const LONG_STEP: Duration = Duration::from_millis(4);

/// The duration of one step in a run that lasts an hour.
const OUTAGE_STEP: Duration = Duration::from_millis(20);

/// The date on which a run takes place.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Season {
    /// The run starts on 2026-11-23 at 00:00 UTC.
    Ordinary,
    /// The run starts on 2027-03-27 at 23:50 UTC, 70 minutes before Europe's summer time begins.
    Spring,
    /// The run starts on 2026-10-24 at 23:50 UTC, 70 minutes before Europe's summer time ends.
    Autumn,
}

impl Season {
    /// Returns the number of seconds from the start of an ordinary run to the start of this one.
    pub fn offset_seconds(self) -> i64 {
        match self {
            Self::Ordinary => 0,
            Self::Spring => 125 * 86_400 - 600,
            Self::Autumn => -29 * 86_400 - 600,
        }
    }

    /// Returns the correct time at the start of the run, in Unix milliseconds.
    pub fn start_unix_ms(self) -> u64 {
        (START_UNIX_MICROS / 1_000).saturating_add_signed(self.offset_seconds() * 1_000)
    }
}

/// The kind of a workload with schedules, beacons and a returner.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Automation {
    /// The cluster and the minions have schedules with intervals of seconds.
    Schedules(Season),
    /// The run lasts an hour, and only the minions have schedules.
    Outage {
        /// Whether the cut-off minion's beacon events exceed the space that it has for them.
        overflows: bool,
    },
}

/// The kind of work that the operators' scripts do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ScriptKind {
    /// The scripts run orchestrations. They need three minions.
    Orchestrations,
    /// A script rolls out changes.
    Rollouts,
    /// The scripts create and destroy machines. They need two minions.
    Machines,
    /// The scripts change the states and the pillar, which the real state engine applies.
    Revisions,
}

/// The size, configuration and workload of a simulated cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterShape {
    /// The number of masters. At most five vote, and the others are learners.
    pub masters: u8,
    /// The number of minions that get jobs.
    pub minions: u8,
    /// Whether there is one extra minion whose key is rejected. That happens at the start, unless
    /// the plan schedules it for later.
    pub has_rejected_minion: bool,
    /// The profile of Raft's timeouts.
    pub profile: Profile,
    /// The maximum latency of a message, in milliseconds. Most messages take far less.
    pub latency_ms_max: u64,
    /// The number of log entries between two snapshots.
    pub snapshot_entries: u64,
    /// The number of entries that stay in the log after a snapshot covers them.
    pub log_keep_entries: u64,
    /// The number of operators that submit jobs concurrently.
    pub operators: u8,
    /// Whether some jobs are batches.
    pub batches: bool,
    /// Whether most jobs are batches in which a minion's slot (its permission to run) times out
    /// before some of the jobs finish.
    pub short_slots: bool,
    /// Whether mine values are written and read.
    pub mine: bool,
    /// Whether a crash may keep a prefix of a master's unsynced writes, instead of losing them all.
    pub torn_writes: bool,
    /// The number of messages in 10,000 that briefly break their link, during the phase of faults.
    pub losses_per_10_000: u16,
    /// The highest feature level that the masters support at the start. If it is below [`LEVEL`],
    /// they are upgraded during the run.
    pub level: u32,
    /// Whether operators occasionally send a request to two masters at once.
    pub duplicates_requests: bool,
    /// Whether operators push files concurrently.
    pub pushes: bool,
    /// Whether jobs with side effects run `state.apply`.
    pub applies_states: bool,
    /// Whether minions and an operator send events, to which rules react.
    pub reactor: bool,
    /// Whether the minions send events only when the plan says so, and no job of a rule may expire
    /// or be interrupted.
    pub backlog: bool,
    /// The workload with schedules, beacons and a returner, if the run has one.
    pub automation: Option<Automation>,
    /// The work of the operators' scripts, if the run has any.
    pub scripts: Option<ScriptKind>,
}

impl ClusterShape {
    /// Returns the basic shape, with three masters and four minions. Snapshots are frequent, so
    /// that every run takes and sends some.
    pub fn classic() -> Self {
        Self {
            masters: 3,
            minions: 4,
            has_rejected_minion: false,
            profile: Profile::Lan,
            latency_ms_max: 15,
            snapshot_entries: 100,
            log_keep_entries: 20,
            operators: 3,
            batches: false,
            short_slots: false,
            mine: false,
            torn_writes: false,
            losses_per_10_000: 0,
            level: LEVEL,
            duplicates_requests: false,
            pushes: false,
            applies_states: false,
            reactor: false,
            backlog: false,
            automation: None,
            scripts: None,
        }
    }

    /// Returns the simulated cluster's shape (its size, settings and workloads) that suits the
    /// family of faults `nemesis`. Some families vary the shape with `seed`.
    pub fn of(nemesis: Nemesis, seed: u64) -> Self {
        let small = Self { minions: 3, torn_writes: true, ..Self::classic() };
        let scripted =
            Self { operators: 1, snapshot_entries: 40, log_keep_entries: 5, ..small.clone() };
        match nemesis {
            Nemesis::Classic => Self::classic(),
            Nemesis::Wide => Self::wide(seed),
            Nemesis::Full => Self::full(seed),
            Nemesis::Clocks => Self { mine: true, ..small },
            // Snapshot often and keep little of the log, so that a lagging master needs a snapshot.
            Nemesis::Snapshots => Self {
                has_rejected_minion: true,
                snapshot_entries: 40,
                log_keep_entries: 5,
                ..small
            },
            // With even seeds the rolled-back master catches up from the log, and with odd ones
            // from a snapshot.
            Nemesis::Rollback if seed.is_multiple_of(2) => {
                Self { log_keep_entries: 10_000, ..small }
            }
            Nemesis::Files => {
                let masters = if seed.is_multiple_of(5) { 5 } else { 3 };
                Self { masters, minions: 2, operators: 1, pushes: true, ..small }
            }
            Nemesis::Runs => Self {
                masters: 3,
                minions: 3,
                operators: 1,
                batches: true,
                applies_states: true,
                ..small
            },
            Nemesis::Batches => Self { operators: 1, batches: true, short_slots: true, ..small },
            Nemesis::Reactor => Self {
                operators: 1,
                snapshot_entries: 40,
                log_keep_entries: 5,
                reactor: true,
                ..small
            },
            Nemesis::Backlog => Self {
                minions: 10,
                operators: 1,
                snapshot_entries: 500,
                reactor: true,
                backlog: true,
                ..small
            },
            Nemesis::Schedules => {
                let season = match seed % 3 {
                    1 => Season::Ordinary,
                    2 => Season::Spring,
                    _ => Season::Autumn,
                };
                Self {
                    minions: 2,
                    operators: 1,
                    snapshot_entries: 40,
                    log_keep_entries: 5,
                    automation: Some(Automation::Schedules(season)),
                    ..small
                }
            }
            // The slow timing of `Geo` allows the long steps that make an hour affordable.
            Nemesis::Outage => Self {
                minions: 2,
                operators: 1,
                profile: Profile::Geo,
                latency_ms_max: 40,
                snapshot_entries: 1_000,
                automation: Some(Automation::Outage { overflows: seed.is_multiple_of(2) }),
                ..small
            },
            Nemesis::Orchestration => {
                Self { scripts: Some(ScriptKind::Orchestrations), ..scripted }
            }
            Nemesis::Rollouts => {
                Self { minions: 6, scripts: Some(ScriptKind::Rollouts), ..scripted }
            }
            Nemesis::Machines => {
                Self { minions: 2, scripts: Some(ScriptKind::Machines), ..scripted }
            }
            Nemesis::Revisions => Self { scripts: Some(ScriptKind::Revisions), ..scripted },
            Nemesis::Revocations => Self { has_rejected_minion: true, ..small },
            Nemesis::Power
            | Nemesis::Elections
            | Nemesis::Votes
            | Nemesis::Leaders
            | Nemesis::Minions
            | Nemesis::Rollback
            | Nemesis::Rot
            | Nemesis::Wipe => small,
        }
    }

    /// Draws a random shape from `seed`, favouring small clusters with low latency.
    fn wide(seed: u64) -> Self {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        rng.set_stream(STREAM);

        // Draw the size of the cluster, and then a timing profile with a matching latency.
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
            has_rejected_minion: rng.random_bool(0.3),
            profile,
            latency_ms_max,
            snapshot_entries: rng.random_range(30..=300),
            log_keep_entries: rng.random_range(0..=40),
            operators: rng.random_range(1..=3),
            batches: rng.random_bool(0.5),
            short_slots: false,
            mine: rng.random_bool(0.5),
            torn_writes: rng.random_bool(0.7),
            losses_per_10_000: if rng.random_bool(0.3) { rng.random_range(1..=10) } else { 0 },
            level: LEVEL,
            duplicates_requests: false,
            pushes: false,
            applies_states: false,
            reactor: false,
            backlog: false,
            automation: None,
            scripts: None,
        }
    }

    /// Draws a cluster of random size and configuration from `seed`, as [`Self::wide`] does. In
    /// addition, half of the clusters start at an old feature level, and in half of them operators
    /// send some requests to two masters at once.
    fn full(seed: u64) -> Self {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        rng.set_stream(STREAM_OF_FULL);
        let level = if rng.random_bool(0.5) { rng.random_range(0..LEVEL) } else { LEVEL };
        Self { level, duplicates_requests: rng.random_bool(0.5), ..Self::wide(seed) }
    }

    /// Returns the date on which the run takes place.
    pub fn season(&self) -> Season {
        match self.automation {
            Some(Automation::Schedules(season)) => season,
            Some(Automation::Outage { .. }) | None => Season::Ordinary,
        }
    }

    /// Returns whether the run includes an outage of an hour.
    pub fn has_outage(&self) -> bool {
        matches!(self.automation, Some(Automation::Outage { .. }))
    }

    /// Returns whether the minions keep what their state runs have applied.
    pub fn has_revisions(&self) -> bool {
        self.scripts == Some(ScriptKind::Revisions)
    }

    /// Returns the master hosts, in order.
    pub fn masters(&self) -> impl Iterator<Item = Host> + use<> {
        (1..=self.masters).map(Host::Master)
    }

    /// Returns the minion hosts that get jobs, in order. The minion whose key is rejected is not
    /// among them.
    pub fn minions(&self) -> impl Iterator<Item = Host> + use<> {
        (1..=self.minions).map(Host::Minion)
    }

    /// Returns the extra minion whose key is rejected, if the cluster has one.
    pub fn rejected_minion(&self) -> Option<Host> {
        self.has_rejected_minion.then_some(Host::Minion(self.minions + 1))
    }

    /// Returns the host on which the providers' instances run, if the run creates machines.
    pub fn instance_host(&self) -> Option<Host> {
        (self.scripts == Some(ScriptKind::Machines)).then_some(Host::Minion(self.minions + 1))
    }

    /// Returns the simulated duration of one step, which is also the minimum latency of a message.
    /// It is 1 ms for every 16 machines, rounded up, and longer in runs that last minutes.
    pub fn step(&self) -> Duration {
        match self.automation {
            Some(Automation::Schedules(_)) => LONG_STEP,
            Some(Automation::Outage { .. }) => OUTAGE_STEP,
            None if self.scripts.is_some() || self.backlog => LONG_STEP,
            None => self.hosts().step_by(STEP_MACHINES).map(|_| STEP).sum(),
        }
    }

    /// Returns the maximum latency of a message on a healthy link.
    pub fn latency_max(&self) -> Duration {
        self.step().max(Duration::from_millis(self.latency_ms_max))
    }

    /// Returns all machines, in order: the masters, the minions, the minion whose key is rejected,
    /// and the host of the instances.
    pub fn hosts(&self) -> impl Iterator<Item = Host> + use<> {
        self.masters()
            .chain(self.minions())
            .chain(self.rejected_minion())
            .chain(self.instance_host())
    }
}

impl fmt::Display for ClusterShape {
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

        for (is_enabled, feature) in [
            (self.has_rejected_minion, "a stranger"),
            (self.batches, "batches"),
            (self.short_slots, "short slots"),
            (self.mine, "mine"),
            (self.torn_writes, "torn tails"),
            (self.losses_per_10_000 > 0, "losses"),
            (self.duplicates_requests, "asked twice"),
            (self.pushes, "pushes"),
            (self.applies_states, "states"),
            (self.reactor, "reactor"),
            (self.backlog, "backlog"),
            (self.automation.is_some(), "schedules"),
            (self.scripts == Some(ScriptKind::Orchestrations), "orchestrations"),
            (self.scripts == Some(ScriptKind::Rollouts), "rollouts"),
            (self.scripts == Some(ScriptKind::Machines), "machines"),
            (self.has_revisions(), "revisions"),
            (self.season() == Season::Spring, "summer time begins"),
            (self.season() == Season::Autumn, "summer time ends"),
        ] {
            if is_enabled {
                write!(f, ", {feature}")?;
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
        let shapes: Vec<ClusterShape> =
            (0..400).map(|seed| ClusterShape::of(Nemesis::Wide, seed)).collect();
        let masters: BTreeSet<u8> = shapes.iter().map(|shape| shape.masters).collect();
        assert_eq!(masters, [1, 2, 3, 4, 5, 7].into());
        assert!(
            shapes.iter().any(|shape| shape.minions >= 40)
                && shapes.iter().any(|shape| shape.minions == 2)
        );

        let small = shapes.iter().filter(|shape| shape.masters <= 3 && shape.minions < 10).count();
        assert!(small > 200, "{small} of 400");
        assert_eq!(ClusterShape::of(Nemesis::Wide, 9), ClusterShape::of(Nemesis::Wide, 9));
    }
}
