//! The mixes. A mix is a named combination of workloads (clients) and nemeses (fault injectors)
//! that run together. `saltern-jepsen real --list` prints all mixes.

use super::nemesis::Nemesis;
use super::nemesis::choreography::{Etcd, Nats};
use super::nemesis::clock::Clock;
use super::nemesis::corrupt::Corrupt;
use super::nemesis::crash::Crash;
use super::nemesis::disk::{Full, Slow};
use super::nemesis::kill::{Kill, KillMinion, Who};
use super::nemesis::lead::Lead;
use super::nemesis::member::Membership;
use super::nemesis::partition::Partition;
use super::nemesis::pause::Pause;
use super::nemesis::power::Power;
use super::nemesis::quorum::Quorum;
use super::nemesis::roll::Roll;
use super::nemesis::snapshot::Behind;
use super::nemesis::storm::Storm;
use super::nemesis::usurp::Usurp;
use super::net::Wires;
use super::net::grudge::Shape;
use super::net::impairments::Weather;
use super::workload::Workload::{
    self, Append, Events, Jobs, Keys, Mine, Pushes, Reads, Registers, Revoke, Set, Starts, Storms,
};
use std::ops::Range;

/// The default number of log entries between two snapshots. It gives a few snapshots in each run.
const SNAPSHOT_ENTRIES: u64 = 2_000;

/// The number of log entries between two snapshots in mixes that stress snapshots. Under load this
/// gives a snapshot every second or two. A master that lags by two such intervals is sent a
/// snapshot, and the log entries that it lacks are purged shortly after.
const SNAPSHOT_ENTRIES_LOW: u64 = 120;

/// A named test scenario: the workloads to run, the faults to inject meanwhile, and the set-up that
/// they need.
pub struct Mix {
    /// The name that selects the mix on the command line.
    pub name: &'static str,
    /// A one-line description of the mix.
    pub about: &'static str,
    /// The client workloads that run during the faults.
    pub workloads: &'static [Workload],
    /// A function that creates the mix's nemeses (fault injectors).
    pub nemeses: fn() -> Vec<Box<dyn Nemesis>>,
    /// The kind of network that connects the hosts.
    pub wires: Wires,
    /// The number of log entries between two snapshots. A quarter as many are retained before each
    /// snapshot.
    pub snapshot_entries: u64,
    /// Whether the hosts need their own virtual disks, even without the `--power` option.
    pub disks: bool,
    /// Whether the masters' wall clocks must be adjustable.
    pub clocks: bool,
    /// The range from which the pause between two faults is drawn, in milliseconds.
    pub calm_ms: Range<u64>,
}

/// The default values for the fields of a mix.
const PLAIN: Mix = Mix {
    name: "",
    about: "",
    workloads: &[],
    nemeses: Vec::new,
    wires: Wires::Bridge,
    snapshot_entries: SNAPSHOT_ENTRIES,
    disks: false,
    clocks: false,
    calm_ms: 300..1_200,
};

/// Returns all mixes, each with its name, its workloads and the faults that it injects.
pub fn all() -> Vec<Mix> {
    vec![
        Mix {
            name: "failover",
            about: "the leader is killed, again and again",
            workloads: &[Registers, Reads],
            nemeses: || vec![Box::new(Kill::new(&[Who::Leader], 150..500))],
            calm_ms: 50..300,
            ..PLAIN
        },
        Mix {
            name: "partitions",
            about: "halves, one way, bridge, ring, flaky, the leader alone or refused",
            workloads: &[Registers, Reads, Jobs, Revoke, Events],
            nemeses: || vec![Box::new(Partition::every())],
            ..PLAIN
        },
        Mix {
            name: "kills",
            about: "kill -9 of one, some, most and all masters, \
                    under jobs that are counted on disk",
            workloads: &[Registers, Jobs, Starts, Mine],
            nemeses: || {
                let victims = [Who::Leader, Who::Follower, Who::Minority, Who::Majority, Who::All];
                vec![Box::new(Kill::new(&victims, 200..1_500))]
            },
            ..PLAIN
        },
        Mix {
            name: "crashes",
            about: "masters, minions and supervisors die at every fault point of the code, \
                    and at random",
            workloads: &[Registers, Reads, Starts, Mine, Keys],
            nemeses: || {
                let mut nemeses: Vec<_> = Crash::everywhere(4 * SNAPSHOT_ENTRIES_LOW).collect();
                nemeses.push(Box::new(KillMinion::new(false)));
                nemeses.push(Box::new(KillMinion::new(true)));
                nemeses.push(Box::new(Kill::new(&[Who::All, Who::Leader, Who::Majority], 0..500)));
                nemeses
            },
            snapshot_entries: SNAPSHOT_ENTRIES_LOW,
            calm_ms: 50..350,
            ..PLAIN
        },
        Mix {
            name: "blackouts",
            about: "one master, a majority, all masters and a minion lose their power",
            workloads: &[Registers, Reads, Starts, Mine, Keys],
            nemeses: || {
                let power_loss = |who| Box::new(Power::of(&[who]));
                vec![
                    power_loss(Who::Leader),
                    power_loss(Who::Majority),
                    power_loss(Who::All),
                    Box::new(Power::of_a_minion()),
                ]
            },
            snapshot_entries: SNAPSHOT_ENTRIES_LOW,
            disks: true,
            ..PLAIN
        },
        Mix {
            name: "pauses",
            about: "masters stand still and wake up with what they knew, while keys are revoked",
            workloads: &[Registers, Reads, Revoke, Jobs],
            nemeses: || {
                vec![Box::new(Pause::new(
                    &[Who::Leader, Who::Follower, Who::Minority, Who::Majority],
                    800..4_000,
                ))]
            },
            ..PLAIN
        },
        Mix {
            name: "keys",
            about: "the life of keys, and a set of them, under partitions and kills",
            workloads: &[Keys, Set, Revoke, Reads, Registers],
            nemeses: || {
                let shapes = [Shape::Alone, Shape::Halves, Shape::OneWay];
                vec![
                    Box::new(Partition::new(&shapes, 1_500..4_000)),
                    Box::new(Kill::new(&[Who::Leader, Who::Minority], 200..1_000)),
                    Box::new(Pause::new(&[Who::Follower], 1_000..3_000)),
                ]
            },
            ..PLAIN
        },
        Mix {
            name: "clocks",
            about: "wall clocks step and run at other rates, and the leader dies",
            workloads: &[Registers, Mine, Jobs, Reads],
            nemeses: || {
                vec![Box::new(Clock::default()), Box::new(Kill::new(&[Who::Leader], 200..800))]
            },
            clocks: true,
            ..PLAIN
        },
        Mix {
            name: "disks",
            about: "full and slow disks",
            workloads: &[Registers, Reads, Starts],
            nemeses: || vec![Box::new(Full::default()), Box::new(Slow::default())],
            disks: true,
            ..PLAIN
        },
        Mix {
            name: "corruption",
            about: "bit flips and truncation of log, tables, snapshots, \
                    MANIFEST and mark while a master is down",
            workloads: &[Registers, Reads, Jobs, Set],
            nemeses: || vec![Box::new(Corrupt::every())],
            snapshot_entries: SNAPSHOT_ENTRIES_LOW,
            ..PLAIN
        },
        Mix {
            name: "members",
            about: "masters are demoted, promoted, removed and joined anew, \
                    also while the leader dies",
            workloads: &[Registers, Append, Reads],
            nemeses: || vec![Box::new(Membership::default()), Box::new(Etcd::default())],
            ..PLAIN
        },
        Mix {
            name: "rolling",
            about: "rolling restarts with drain, and leadership handed over",
            workloads: &[Registers, Jobs, Starts, Events],
            nemeses: || vec![Box::new(Roll::default()), Box::new(Lead::default())],
            ..PLAIN
        },
        Mix {
            name: "snapshots",
            about: "masters that only a snapshot brings back, under load, and kills",
            workloads: &[Registers, Append, Reads, Events],
            nemeses: || {
                vec![
                    Box::new(Behind::new(5 * SNAPSHOT_ENTRIES_LOW)),
                    Box::new(Kill::new(&[Who::Leader, Who::Minority], 100..600)),
                ]
            },
            snapshot_entries: SNAPSHOT_ENTRIES_LOW,
            ..PLAIN
        },
        Mix {
            name: "quorum",
            about: "a majority of the disks is gone for good, and a survivor recovers",
            workloads: &[Registers, Reads, Keys],
            nemeses: || vec![Box::new(Quorum::default())],
            calm_ms: 3_000..6_000,
            ..PLAIN
        },
        Mix {
            name: "nats",
            about: "one cut off, one paused, and the leader loses its power or dies",
            workloads: &[Registers, Append, Reads],
            nemeses: || vec![Box::new(Nats::default())],
            ..PLAIN
        },
        Mix {
            name: "storms",
            about: "all minions at once: reconnecting, and bursts of jobs, while leaders die",
            workloads: &[Registers, Storms, Jobs],
            nemeses: || {
                vec![
                    Box::new(Storm::default()),
                    Box::new(Kill::new(&[Who::Leader, Who::Follower], 500..1_500)),
                ]
            },
            ..PLAIN
        },
        Mix {
            name: "usurpers",
            about: "the log of one that acknowledged is damaged, the others that did die, \
                    and the rest lag",
            workloads: &[Registers, Reads, Append],
            nemeses: || vec![Box::new(Usurp::default())],
            calm_ms: 1_000..2_000,
            ..PLAIN
        },
        Mix {
            name: "outages",
            about: "a minion loses its power in the middle of its jobs, \
                    and the leader dies now and then",
            workloads: &[Registers, Starts, Jobs],
            nemeses: || {
                let outage = || Box::new(Power::of_a_minion());
                vec![outage(), outage(), outage(), Box::new(Kill::new(&[Who::Leader], 200..800))]
            },
            disks: true,
            ..PLAIN
        },
        Mix {
            name: "files",
            about: "masters lose their power, die, freeze, are cut off and are replaced in the \
                    middle of pushes",
            workloads: &[Registers, Pushes],
            nemeses: || {
                vec![
                    Box::new(Power::of(&[Who::All])),
                    Box::new(Kill::new(&[Who::Leader, Who::Majority], 200..1_000)),
                    Box::new(Pause::new(&[Who::Leader, Who::Follower], 800..3_000)),
                    Box::new(Power::of(&[Who::Majority, Who::All])),
                    Box::new(Partition::new(&[Shape::Alone, Shape::OneWay], 1_500..3_000)),
                    Box::new(Membership::default()),
                ]
            },
            disks: true,
            calm_ms: 1_000..2_000,
            ..PLAIN
        },
        Mix {
            name: "weather",
            about: "delay, loss, copies and packets out of order, with partitions and kills on top",
            workloads: &[Registers, Append, Reads, Revoke],
            nemeses: || {
                let shapes = [Shape::Alone, Shape::Halves, Shape::OneWay, Shape::Flaky];
                vec![
                    Box::new(Partition::new(&shapes, 1_500..4_000)),
                    Box::new(Kill::new(&[Who::Leader], 300..1_000)),
                ]
            },
            wires: Wires::Switch(Weather::BAD),
            ..PLAIN
        },
    ]
}

/// Returns the mix with the given name, or `None` if there is none.
pub fn named(name: &str) -> Option<Mix> {
    all().into_iter().find(|mix| mix.name == name)
}

impl Mix {
    /// Creates the mix's nemeses (fault injectors). If `power` is set, adds one that simulates
    /// power loss.
    pub fn nemeses(&self, power: bool) -> Vec<Box<dyn Nemesis>> {
        let mut nemeses = (self.nemeses)();
        if power {
            nemeses.push(Box::new(Power::every()));
        }
        nemeses
    }

    /// Returns the lines that this mix adds to every master's configuration file.
    pub fn master_extra(&self) -> String {
        let entries = self.snapshot_entries;
        let keep = self.snapshot_entries / 4;
        format!("snapshot_entries: {entries}\nlog_keep_entries: {keep}\n")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn there_are_twelve_mixes_and_more_under_names_of_their_own_and_each_strikes() {
        let mixes = all();
        let names: BTreeSet<&str> = mixes.iter().map(|mix| mix.name).collect();
        assert!(names.len() == mixes.len() && mixes.len() >= 12, "{names:?}");

        for mix in &mixes {
            assert!(!mix.nemeses(false).is_empty() && !mix.workloads.is_empty(), "{}", mix.name);
            assert_eq!(mix.nemeses(true).len(), mix.nemeses(false).len() + 1, "{}", mix.name);
            assert!(
                mix.workloads.contains(&Registers),
                "{}: write gaps are measured by them",
                mix.name
            );
        }
        assert!(named("failover").is_some() && named("no such mix").is_none());
    }

    #[test]
    fn every_workload_is_in_some_mix() {
        let used: BTreeSet<Workload> =
            all().iter().flat_map(|mix| mix.workloads.iter().copied()).collect();
        for workload in [
            Append, Events, Jobs, Keys, Mine, Pushes, Reads, Registers, Revoke, Set, Starts, Storms,
        ] {
            assert!(used.contains(&workload), "{}", workload.name());
        }
    }
}
