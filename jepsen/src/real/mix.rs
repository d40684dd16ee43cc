//! The mixes. A mix is a named combination of workloads (clients) and nemeses (fault injectors)
//! that run together. `saltern-jepsen real --list` prints all mixes.

use super::nemesis::Nemesis;
use super::nemesis::choreography::{Etcd, Nats};
use super::nemesis::clock::ClockSkew;
use super::nemesis::corrupt::Corrupt;
use super::nemesis::crash::Crash;
use super::nemesis::disk::{FullDisk, SlowDisk};
use super::nemesis::kill::{Kill, KillMinion, VictimGroup};
use super::nemesis::lead::LeaderTransfer;
use super::nemesis::member::Membership;
use super::nemesis::partition::Partition;
use super::nemesis::pause::Pause;
use super::nemesis::power::Power;
use super::nemesis::quorum::QuorumLoss;
use super::nemesis::roll::RollingRestart;
use super::nemesis::snapshot::LaggingFollower;
use super::nemesis::storm::Storm;
use super::nemesis::usurp::Usurp;
use super::net::LinkKind;
use super::net::grudge::PartitionShape;
use super::net::impairments::LinkConditions;
use super::workload::Workload::{
    self, Append, Events, Jobs, Keys, Mine, Pushes, Reactor, Reads, Registers, Revoke, Schedules,
    Set, Soak, Starts, Storms,
};
use std::ops::Range;

/// The default number of log entries between two snapshots. It gives a few snapshots in each run.
const SNAPSHOT_ENTRIES: u64 = 2_000;

/// The number of log entries between two snapshots in test scenarios that stress snapshots. Under
/// load this gives a snapshot every second or two. A master that lags by two such intervals is sent
/// a snapshot, and the log entries that it lacks are purged shortly after.
const SNAPSHOT_ENTRIES_LOW: u64 = 120;

/// The number of log entries between two snapshots in the soak test, whose clients are slow.
const SNAPSHOT_ENTRIES_SOAK: u64 = 500;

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
    pub wires: LinkKind,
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

/// The default values for the fields of a mix (a named combination of workloads and faults).
const DEFAULT_MIX: Mix = Mix {
    name: "",
    about: "",
    workloads: &[],
    nemeses: Vec::new,
    wires: LinkKind::Bridge,
    snapshot_entries: SNAPSHOT_ENTRIES,
    disks: false,
    clocks: false,
    calm_ms: 300..1_200,
};

/// Returns all mixes (named test scenarios), each with its workloads and the faults that it
/// injects.
pub fn all() -> Vec<Mix> {
    // The nemeses are the fault injectors, and `calm_ms` is the pause between two faults. The range
    // passed to `Kill`, `Pause` or `Partition` is how long the fault lasts, in milliseconds.
    vec![
        Mix {
            name: "failover",
            about: "the leader is killed, again and again",
            workloads: &[Registers, Reads],
            nemeses: || vec![Box::new(Kill::new(&[VictimGroup::Leader], 150..500))],
            calm_ms: 50..300,
            ..DEFAULT_MIX
        },
        Mix {
            name: "partitions",
            about: "halves, one way, bridge, ring, flaky, the leader alone or refused",
            workloads: &[Registers, Reads, Jobs, Revoke, Events],
            nemeses: || vec![Box::new(Partition::every())],
            ..DEFAULT_MIX
        },
        Mix {
            name: "kills",
            about: "kill -9 of one, some, most and all masters, \
                    under jobs that are counted on disk",
            workloads: &[Registers, Jobs, Starts, Mine],
            nemeses: || {
                let victims = [
                    VictimGroup::Leader,
                    VictimGroup::Follower,
                    VictimGroup::Minority,
                    VictimGroup::Majority,
                    VictimGroup::All,
                ];
                vec![Box::new(Kill::new(&victims, 200..1_500))]
            },
            ..DEFAULT_MIX
        },
        Mix {
            name: "crashes",
            about: "masters, minions and supervisors die at every fault point of jobs and writes, \
                    and at random",
            workloads: &[Registers, Reads, Starts, Mine, Keys],
            nemeses: || {
                let mut nemeses: Vec<_> = Crash::for_job_points(4 * SNAPSHOT_ENTRIES_LOW).collect();
                nemeses.push(Box::new(KillMinion::new(/* with_jobs */ false)));
                nemeses.push(Box::new(KillMinion::new(/* with_jobs */ true)));
                nemeses.push(Box::new(Kill::new(
                    &[VictimGroup::All, VictimGroup::Leader, VictimGroup::Majority],
                    0..500,
                )));
                nemeses
            },
            snapshot_entries: SNAPSHOT_ENTRIES_LOW,
            calm_ms: 50..350,
            ..DEFAULT_MIX
        },
        Mix {
            name: "blackouts",
            about: "one master, a majority, all masters and a minion lose their power",
            workloads: &[Registers, Reads, Starts, Mine, Keys],
            nemeses: || {
                let power_loss = |who| Box::new(Power::of(&[who]));
                vec![
                    power_loss(VictimGroup::Leader),
                    power_loss(VictimGroup::Majority),
                    power_loss(VictimGroup::All),
                    Box::new(Power::of_a_minion()),
                ]
            },
            snapshot_entries: SNAPSHOT_ENTRIES_LOW,
            disks: true,
            ..DEFAULT_MIX
        },
        Mix {
            name: "pauses",
            about: "masters stand still and wake up with what they knew, while keys are revoked",
            workloads: &[Registers, Reads, Revoke, Jobs],
            nemeses: || {
                vec![Box::new(Pause::new(
                    &[
                        VictimGroup::Leader,
                        VictimGroup::Follower,
                        VictimGroup::Minority,
                        VictimGroup::Majority,
                    ],
                    800..4_000,
                ))]
            },
            ..DEFAULT_MIX
        },
        Mix {
            name: "keys",
            about: "the life of keys, and a set of them, under partitions and kills",
            workloads: &[Keys, Set, Revoke, Reads, Registers],
            nemeses: || {
                let shapes =
                    [PartitionShape::Alone, PartitionShape::Halves, PartitionShape::OneWay];
                vec![
                    Box::new(Partition::new(&shapes, 1_500..4_000)),
                    Box::new(Kill::new(&[VictimGroup::Leader, VictimGroup::Minority], 200..1_000)),
                    Box::new(Pause::new(&[VictimGroup::Follower], 1_000..3_000)),
                ]
            },
            ..DEFAULT_MIX
        },
        Mix {
            name: "clocks",
            about: "wall clocks step and run at other rates, and the leader dies",
            workloads: &[Registers, Mine, Jobs, Reads],
            nemeses: || {
                vec![
                    Box::new(ClockSkew::default()),
                    Box::new(Kill::new(&[VictimGroup::Leader], 200..800)),
                ]
            },
            clocks: true,
            ..DEFAULT_MIX
        },
        Mix {
            name: "disks",
            about: "full and slow disks",
            workloads: &[Registers, Reads, Starts],
            nemeses: || vec![Box::new(FullDisk::default()), Box::new(SlowDisk::default())],
            disks: true,
            ..DEFAULT_MIX
        },
        Mix {
            name: "corruption",
            about: "bit flips and truncation of log, tables, snapshots, \
                    MANIFEST and mark while a master is down",
            workloads: &[Registers, Reads, Jobs, Set],
            nemeses: || vec![Box::new(Corrupt::every())],
            snapshot_entries: SNAPSHOT_ENTRIES_LOW,
            ..DEFAULT_MIX
        },
        Mix {
            name: "members",
            about: "masters are demoted, promoted, removed and joined anew, \
                    also while the leader dies",
            workloads: &[Registers, Append, Reads],
            nemeses: || vec![Box::new(Membership::default()), Box::new(Etcd::default())],
            ..DEFAULT_MIX
        },
        Mix {
            name: "rolling",
            about: "rolling restarts with drain, and leadership handed over",
            workloads: &[Registers, Jobs, Starts, Events],
            nemeses: || {
                vec![Box::new(RollingRestart::default()), Box::new(LeaderTransfer::default())]
            },
            ..DEFAULT_MIX
        },
        Mix {
            name: "snapshots",
            about: "masters that only a snapshot brings back, under load, and kills",
            workloads: &[Registers, Append, Reads, Events],
            nemeses: || {
                vec![
                    Box::new(LaggingFollower::new(5 * SNAPSHOT_ENTRIES_LOW)),
                    Box::new(Kill::new(&[VictimGroup::Leader, VictimGroup::Minority], 100..600)),
                ]
            },
            snapshot_entries: SNAPSHOT_ENTRIES_LOW,
            ..DEFAULT_MIX
        },
        Mix {
            name: "quorum",
            about: "a majority of the disks is gone for good, and a survivor recovers",
            workloads: &[Registers, Reads, Keys],
            nemeses: || vec![Box::new(QuorumLoss::default())],
            calm_ms: 3_000..6_000,
            ..DEFAULT_MIX
        },
        Mix {
            name: "nats",
            about: "one cut off, one paused, and the leader loses its power or dies",
            workloads: &[Registers, Append, Reads],
            nemeses: || vec![Box::new(Nats::default())],
            ..DEFAULT_MIX
        },
        Mix {
            name: "storms",
            about: "all minions at once: reconnecting, and bursts of jobs, while leaders die",
            workloads: &[Registers, Storms, Jobs],
            nemeses: || {
                vec![
                    Box::new(Storm::default()),
                    Box::new(Kill::new(&[VictimGroup::Leader, VictimGroup::Follower], 500..1_500)),
                ]
            },
            ..DEFAULT_MIX
        },
        Mix {
            name: "usurpers",
            about: "the log of one that acknowledged is damaged, the others that did die, \
                    and the rest lag",
            workloads: &[Registers, Reads, Append],
            nemeses: || vec![Box::new(Usurp::default())],
            calm_ms: 1_000..2_000,
            ..DEFAULT_MIX
        },
        Mix {
            name: "outages",
            about: "a minion loses its power in the middle of its jobs, \
                    and the leader dies now and then",
            workloads: &[Registers, Starts, Jobs],
            nemeses: || {
                let outage = || Box::new(Power::of_a_minion());
                vec![
                    outage(),
                    outage(),
                    outage(),
                    Box::new(Kill::new(&[VictimGroup::Leader], 200..800)),
                ]
            },
            disks: true,
            ..DEFAULT_MIX
        },
        Mix {
            name: "files",
            about: "masters lose their power, die, freeze, are cut off and are replaced in the \
                    middle of pushes",
            workloads: &[Registers, Pushes],
            nemeses: || {
                vec![
                    Box::new(Power::of(&[VictimGroup::All])),
                    Box::new(Kill::new(&[VictimGroup::Leader, VictimGroup::Majority], 200..1_000)),
                    Box::new(Pause::new(&[VictimGroup::Leader, VictimGroup::Follower], 800..3_000)),
                    Box::new(Power::of(&[VictimGroup::Majority, VictimGroup::All])),
                    Box::new(Partition::new(
                        &[PartitionShape::Alone, PartitionShape::OneWay],
                        1_500..3_000,
                    )),
                    Box::new(Membership::default()),
                ]
            },
            disks: true,
            calm_ms: 1_000..2_000,
            ..DEFAULT_MIX
        },
        Mix {
            name: "reactor",
            about: "leaders die, freeze and are cut off, masters need snapshots and minions die, \
                    under reactions that are counted on disk",
            workloads: &[Registers, Reactor],
            nemeses: || {
                let mut nemeses: Vec<Box<dyn Nemesis>> = vec![
                    Box::new(Kill::new(&[VictimGroup::Leader], 150..800)),
                    Box::new(Pause::new(&[VictimGroup::Leader], 800..3_000)),
                    Box::new(Partition::new(
                        &[PartitionShape::Alone, PartitionShape::OneWay],
                        1_500..3_000,
                    )),
                    Box::new(LaggingFollower::new(5 * SNAPSHOT_ENTRIES_LOW)),
                    Box::new(Kill::new(&[VictimGroup::All, VictimGroup::Leader], 150..800)),
                    Box::new(KillMinion::new(/* with_jobs */ false)),
                ];
                nemeses.extend(Crash::for_reactor_points());
                nemeses
            },
            snapshot_entries: SNAPSHOT_ENTRIES_LOW,
            ..DEFAULT_MIX
        },
        Mix {
            name: "schedules",
            about: "masters die, freeze and are cut off, and minions die, \
                    under a scheduled job every second that is counted on disk",
            workloads: &[Registers, Schedules],
            nemeses: || {
                let leader_or_more = [VictimGroup::Leader, VictimGroup::Majority];
                let shapes = [PartitionShape::Alone, PartitionShape::OneWay];
                let mut nemeses: Vec<Box<dyn Nemesis>> = vec![
                    Box::new(Kill::new(&[VictimGroup::Leader], 150..1_500)),
                    Box::new(Pause::new(&leader_or_more, 1_500..4_000)),
                    Box::new(Partition::new(&shapes, 1_500..4_000)),
                    Box::new(Kill::new(&[VictimGroup::All, VictimGroup::Majority], 1_500..3_000)),
                    Box::new(KillMinion::new(/* with_jobs */ false)),
                ];
                nemeses.extend(Crash::for_schedule_points());
                nemeses
            },
            ..DEFAULT_MIX
        },
        Mix {
            name: "weather",
            about: "delay, loss, copies and packets out of order, with partitions and kills on top",
            workloads: &[Registers, Append, Reads, Revoke],
            nemeses: || {
                let shapes = [
                    PartitionShape::Alone,
                    PartitionShape::Halves,
                    PartitionShape::OneWay,
                    PartitionShape::Flaky,
                ];
                vec![
                    Box::new(Partition::new(&shapes, 1_500..4_000)),
                    Box::new(Kill::new(&[VictimGroup::Leader], 300..1_000)),
                ]
            },
            wires: LinkKind::Switch(LinkConditions::BAD),
            ..DEFAULT_MIX
        },
        Mix {
            name: "soak",
            about: "nearly every feature under random faults and a restore, until usage levels off",
            workloads: &[
                Registers, Reads, Keys, Revoke, Jobs, Starts, Mine, Events, Reactor, Schedules,
                Soak,
            ],
            nemeses: || {
                let groups = [VictimGroup::Leader, VictimGroup::Follower, VictimGroup::Majority];
                vec![
                    Box::new(Kill::new(&groups, 500..5_000)),
                    Box::new(Pause::new(&groups, 1_500..6_000)),
                    Box::new(Partition::every()),
                    Box::new(LeaderTransfer::default()),
                    Box::new(RollingRestart::default()),
                    Box::new(LaggingFollower::new(3 * SNAPSHOT_ENTRIES_SOAK)),
                    Box::new(KillMinion::new(/* with_jobs */ false)),
                    Box::new(Storm::default()),
                ]
            },
            snapshot_entries: SNAPSHOT_ENTRIES_SOAK,
            calm_ms: 5_000..20_000,
            ..DEFAULT_MIX
        },
    ]
}

/// Returns the mix (combination of workloads and faults) with the given name, or `None` if there is
/// none.
pub fn named(name: &str) -> Option<Mix> {
    all().into_iter().find(|mix| mix.name == name)
}

impl Mix {
    /// Returns whether this mix is the soak test.
    pub fn is_soak(&self) -> bool {
        self.workloads.contains(&Soak)
    }

    /// Creates the mix's nemeses (fault injectors). If `power` is set, adds one that simulates
    /// power loss.
    pub fn nemeses(&self, power: bool) -> Vec<Box<dyn Nemesis>> {
        let mut nemeses = (self.nemeses)();
        if power {
            nemeses.push(Box::new(Power::every()));
        }
        nemeses
    }

    /// Returns the lines that this test scenario adds to every master's configuration file, which
    /// set how often it takes snapshots.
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
    fn every_mix_has_a_unique_name_a_nemesis_and_the_register_workload() {
        let mixes = all();
        let names: BTreeSet<&str> = mixes.iter().map(|mix| mix.name).collect();
        assert!(names.len() == mixes.len() && mixes.len() >= 12, "{names:?}");

        for mix in &mixes {
            assert!(!mix.nemeses(false).is_empty() && !mix.workloads.is_empty(), "{}", mix.name);
            assert_eq!(mix.nemeses(true).len(), mix.nemeses(false).len() + 1, "{}", mix.name);
            assert!(
                mix.workloads.contains(&Registers),
                "{}: every mix needs register writes, which measure write outages",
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
            Append, Events, Jobs, Keys, Mine, Pushes, Reactor, Reads, Registers, Revoke, Schedules,
            Set, Soak, Starts, Storms,
        ] {
            assert!(used.contains(&workload), "{}", workload.name());
        }
    }
}
