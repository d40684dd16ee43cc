//! Generates the schedule of faults from the seed, before the simulation starts. This module is
//! pure.
//!
//! - [`classic`] kills processes and cuts or stalls links, in a cluster of three masters and four
//!   minions.
//! - [`wide`] has more kinds of faults, in a cluster of any shape.
//! - [`full`] adds upgrades and replacements of masters, and failing minion disks.
//! - [`choreography`] repeats short fault sequences that have broken other systems.
//!
//! Seeds that found a bug are stored as regression tests, so they must keep producing the same
//! plan. Do not change which random numbers an existing kind of plan draws, or their order. Put new
//! faults into a new kind of plan, or into the newest kind while none of its seeds is stored.
//!
//! **Invariants.** At most one master is down at a time, except when all lose power or restart
//! together. A link has at most one fault at a time. Every fault is healed by the end of the plan.

mod batches;
mod choreography;
mod classic;
mod failovers;
mod files;
mod full;
mod machines;
mod reactor;
mod revisions;
pub mod schedules;
pub mod shape;
mod wide;

use crate::plan::shape::ClusterShape;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

/// The default number of faults in a plan.
pub const FAULTS_DEFAULT: usize = 16;

/// The number of the ChaCha random stream from which the fault plan is drawn. A stream of its own
/// makes the plan independent of other uses of the seed.
const STREAM: u64 = 1;

/// The name of a simulated machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Host {
    /// The master with this number, counted from 1.
    Master(u8),
    /// The minion with this number, counted from 1.
    Minion(u8),
}

impl Host {
    /// Returns the host name by which other machines dial this one.
    pub fn name(self) -> String {
        self.to_string()
    }

    /// Returns a number that is unique among masters and minions.
    pub fn number(self) -> u64 {
        match self {
            Self::Master(number) => u64::from(number),
            Self::Minion(number) => 100 + u64::from(number),
        }
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Master(number) => write!(f, "m{number}"),
            Self::Minion(number) => write!(f, "minion-{number}"),
        }
    }
}

/// The kind of fault plan. It also determines the shape of the cluster.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Nemesis {
    /// Kills, power cuts and broken links, on three masters and four minions.
    #[default]
    Classic,
    /// Most kinds of faults, in a cluster of random size and configuration.
    Wide,
    /// All masters lose power, repeatedly.
    Power,
    /// A master is killed right after it has voted. It restarts at once, and the other candidate
    /// then contacts it.
    Elections,
    /// A master loses power right after it has voted. After its restart it reaches the old leader
    /// before the new one.
    Votes,
    /// The leader is killed, or cut off from the other masters together with its minions.
    Leaders,
    /// Minions lose power.
    Minions,
    /// Wall clocks jump.
    Clocks,
    /// A master stays down until it needs a snapshot, and loses power soon after receiving it.
    Snapshots,
    /// A bit flips in the log of one master while a second one lags and the third dies.
    Rot,
    /// One master's disk is erased while a second one lags and the third dies.
    Wipe,
    /// An operator rejects the key of an accepted minion, and the leader is killed or cut off.
    Revocations,
    /// The faults of `Wide`, plus rolling upgrades, masters that leave and join, and failing minion
    /// disks.
    Full,
    /// A master is rolled back to an older copy of its disk, sometimes while another master is
    /// down.
    Rollback,
    /// Operators push files while masters fail, are replaced, and lose their repositories.
    Files,
    /// Minions run states under the faults of `Files`, while new files and pillar are pushed.
    Runs,
    /// Minions are cut off in one direction for so long that their permission to run a batched job
    /// times out, while leaders and minion processes are killed.
    Batches,
    /// Leaders fail, links break and masters need snapshots, while rules react to events.
    Reactor,
    /// Ten minions store events while all masters are down, and leaders fail while the rules catch
    /// up. The number of faults is the number of events on each minion.
    Backlog,
    /// The faults of `Reactor`, plus jumps of the clocks and changes of daylight saving time, while
    /// schedules, beacons and a returner work.
    Schedules,
    /// A minion with a schedule and a beacon is cut off for an hour, and a returner's database is
    /// down for as long.
    Outage,
    /// One leader after another fails while operators run orchestrations.
    Orchestration,
    /// One leader after another fails while an operator rolls out changes, of which some are bad.
    Rollouts,
    /// Leaders and cloud minions fail while operators create and destroy machines.
    Machines,
    /// Leaders fail and the cluster is restored, while operators and automations apply states.
    Revisions,
}

impl Nemesis {
    /// Every nemesis, with its name on the command line.
    pub const ALL: [(Self, &'static str); 25] = [
        (Self::Classic, "classic"),
        (Self::Wide, "wide"),
        (Self::Power, "power"),
        (Self::Elections, "elections"),
        (Self::Votes, "votes"),
        (Self::Leaders, "leaders"),
        (Self::Minions, "minions"),
        (Self::Clocks, "clocks"),
        (Self::Snapshots, "snapshots"),
        (Self::Rot, "rot"),
        (Self::Wipe, "wipe"),
        (Self::Revocations, "revocations"),
        (Self::Full, "full"),
        (Self::Rollback, "rollback"),
        (Self::Files, "files"),
        (Self::Runs, "runs"),
        (Self::Batches, "batches"),
        (Self::Reactor, "reactor"),
        (Self::Backlog, "backlog"),
        (Self::Schedules, "schedules"),
        (Self::Outage, "outage"),
        (Self::Orchestration, "orchestration"),
        (Self::Rollouts, "rollouts"),
        (Self::Machines, "machines"),
        (Self::Revisions, "revisions"),
    ];
}

impl fmt::Display for Nemesis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let found = Self::ALL.iter().find(|(nemesis, _)| nemesis == self);
        f.write_str(found.map_or("", |(_, name)| name))
    }
}

/// The error for a name that matches no nemesis.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0:?} is no nemesis: take one of {all}",
    all = Nemesis::ALL.map(|(_, name)| name).join(", ")
)]
pub struct UnknownNemesis(String);

impl FromStr for Nemesis {
    type Err = UnknownNemesis;

    fn from_str(text: &str) -> Result<Self, UnknownNemesis> {
        let found = Self::ALL.iter().find(|(_, name)| *name == text);
        found.map(|(nemesis, _)| *nemesis).ok_or_else(|| UnknownNemesis(text.into()))
    }
}

/// A moment in a reaction at which the leader has applied one log entry and is about to propose the
/// next.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Moment {
    /// The leader has applied an event. The steps of the rules are next.
    Event,
    /// The leader has applied a step that asks for an outside call. The call's claim is next.
    Call,
}

/// One action of the nemesis: a fault, the healing of a fault, or an operator's command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum NemesisAction {
    /// Kills the process. Unsynced writes are lost, and the kernel closes its connections.
    Kill(Host),
    /// Cuts the machine's power. Unsynced writes are lost, and its peers are not notified.
    PowerOff(Host),
    /// Starts a machine that is down.
    Start(Host),
    /// Drops all messages between the two hosts, in both directions.
    Cut(Host, Host),
    /// Holds back all messages between the two hosts, in both directions, until the link is healed.
    Stall(Host, Host),
    /// Drops all messages from the first host to the second.
    CutOneWay(Host, Host),
    /// Delays messages between the two hosts by up to this many milliseconds.
    Slow(Host, Host, u16),
    /// Heals the link between the two hosts. Messages that were held back are delivered.
    Heal(Host, Host),
    /// Kills the current leader, and restarts it after this many milliseconds.
    KillLeader(u16),
    /// For this many milliseconds, kills and at once restarts this master whenever it has voted and
    /// has no leader yet.
    KillVoter(Host, u16),
    /// Cuts the current leader off from the other masters, but not from its minions, for this many
    /// milliseconds.
    CutLeader(u16),
    /// Holds back all messages between the current leader and the other masters for this many
    /// milliseconds, and then delivers them.
    StallLeader(u16),
    /// Waits for this moment of a reaction, and then holds back the leader's messages until a
    /// successor has reacted. Later actions wait for that. See `crate::world::reaction_trap`.
    StallLeaderAt(Moment),
    /// Pauses a rule until it has fallen behind, restarts all masters, and resumes the rule. Later
    /// actions wait for that. See `crate::world::reaction_trap`.
    RestartWithBacklog,
    /// Makes each minion send this many events. Later actions wait until all are in the outboxes.
    SendEvents(usize),
    /// Cuts off the leader, and then cuts the power of the master that votes for a successor. See
    /// `crate::world::vote_trap`.
    VoteTrap,
    /// Flips a bit on the disk of a machine that is down. On a master it hits the log, and the
    /// master rejoins under a new id. On a minion it hits the journal or the outbox.
    Rot(Host),
    /// Erases the disk of a master that is down, except for its credentials. The master rejoins
    /// under a new id.
    Wipe(Host),
    /// Makes all writes and syncs fail with an I/O error. A master exits because of it, and its
    /// disk works again after the restart. A minion's disk fails until it is healed.
    FailDisk(Host),
    /// Makes all writes and syncs fail because the disk is full. It ends in the same way as
    /// `FailDisk`.
    FillDisk(Host),
    /// Makes the wall clock jump by this many milliseconds.
    StepClock(Host, i32),
    /// Makes the wall clock gain this many parts per thousand from now on.
    DriftClock(Host, i16),
    /// An operator transfers leadership to another master.
    HandOver,
    /// An operator rejects the key of a minion.
    Reject(Host),
    /// An operator drains a master.
    Drain(Host),
    /// An operator lets a drained master accept minions again.
    Undrain(Host),
    /// An operator demotes a voting master to a learner.
    Demote(Host),
    /// An operator promotes a learner to a voter.
    Promote(Host),
    /// Makes a minion's disk accept writes again.
    HealDisk(Host),
    /// Installs the newest version on a master that is down.
    Upgrade(Host),
    /// An operator removes a master. After it has exited, its machine joins as a new master.
    Remove(Host),
    /// An operator copies the durable part of a master's log, tables and snapshots.
    CopyDisk(Host),
    /// An operator restores the copy from `CopyDisk` while the master is down.
    RestoreDisk(Host),
    /// Erases the repositories of a running master.
    LoseFiles(Host),
    /// Corrupts an object in the repository of a master that is down.
    RotFiles(Host),
    /// Makes the wall clocks of all masters jump by this many milliseconds.
    StepMasterClocks(i32),
    /// Makes the returner's database unreachable for this many milliseconds.
    StopDatabase(u32),
    /// Cuts the power of all hosts for a little over five minutes, which the clocks skip.
    Blackout,
    /// Loses all masters, and recovers the cluster from the copy that `CopyDisk` has made of this
    /// one. Later actions wait until the others have joined again.
    RestoreCluster(Host),
}

impl fmt::Display for NemesisAction {
    /// Writes the action as it is recorded in a history. Checkers match on some of these texts.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Kill(host) => write!(f, "kill {host}"),
            Self::PowerOff(host) => write!(f, "power off {host}"),
            Self::Start(host) => write!(f, "start {host}"),
            Self::Cut(a, b) => write!(f, "cut {a} {b}"),
            Self::Stall(a, b) => write!(f, "stall {a} {b}"),
            Self::CutOneWay(a, b) => write!(f, "cut {a} > {b}"),
            Self::Slow(a, b, ms) => write!(f, "slow {a} {b} {ms} ms"),
            Self::Heal(a, b) => write!(f, "mend {a} {b}"),
            Self::KillLeader(ms) => write!(f, "kill-leader {ms} ms"),
            Self::KillVoter(host, ms) => write!(f, "kill-voter {host} {ms} ms"),
            Self::CutLeader(ms) => write!(f, "cut-leader {ms} ms"),
            Self::StallLeader(ms) => write!(f, "stall-leader {ms} ms"),
            Self::StallLeaderAt(Moment::Event) => write!(f, "stall-leader at an event"),
            Self::StallLeaderAt(Moment::Call) => write!(f, "stall-leader at a call"),
            Self::RestartWithBacklog => write!(f, "restart-masters with a backlog"),
            Self::SendEvents(count) => write!(f, "send-events {count}"),
            Self::VoteTrap => write!(f, "trigger"),
            Self::Rot(host) => write!(f, "rot {host}"),
            Self::Wipe(host) => write!(f, "wipe {host}"),
            Self::FailDisk(host) => write!(f, "fail-disk {host}"),
            Self::FillDisk(host) => write!(f, "fill-disk {host}"),
            Self::StepClock(host, ms) => write!(f, "step-clock {host} {ms} ms"),
            Self::DriftClock(host, permille) => write!(f, "drift-clock {host} {permille} permille"),
            Self::HandOver => write!(f, "hand-over"),
            Self::Reject(host) => write!(f, "reject {host}"),
            Self::Drain(host) => write!(f, "drain {host}"),
            Self::Undrain(host) => write!(f, "undrain {host}"),
            Self::Demote(host) => write!(f, "demote {host}"),
            Self::Promote(host) => write!(f, "promote {host}"),
            Self::HealDisk(host) => write!(f, "mend-disk {host}"),
            Self::Upgrade(host) => write!(f, "upgrade {host}"),
            Self::Remove(host) => write!(f, "remove {host}"),
            Self::CopyDisk(host) => write!(f, "copy-disk {host}"),
            Self::RestoreDisk(host) => write!(f, "put-back {host}"),
            Self::LoseFiles(host) => write!(f, "lose-files {host}"),
            Self::RotFiles(host) => write!(f, "rot-files {host}"),
            Self::StepMasterClocks(ms) => write!(f, "step-master-clocks {ms} ms"),
            Self::StopDatabase(ms) => write!(f, "stop-database {ms} ms"),
            Self::Blackout => write!(f, "blackout"),
            Self::RestoreCluster(host) => write!(f, "restore-cluster {host}"),
        }
    }
}

/// One scheduled action of a fault plan.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Step {
    /// The time of the action, counted from the start of the phase of faults.
    pub at: Duration,
    /// The action to perform.
    pub action: NemesisAction,
}

/// The faults of one simulation run, as determined by its seed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FaultPlan {
    /// The scheduled actions, sorted by time.
    pub steps: Vec<Step>,
    /// The initial offset of each machine's wall clock, in microseconds. Positive means ahead.
    pub wall_skew_micros: BTreeMap<Host, i64>,
}

impl FaultPlan {
    /// Generates the schedule of faults for `seed`, for a cluster of the given `shape`. `nemesis`
    /// selects the family of faults, and `faults` is their approximate number.
    pub fn new(nemesis: Nemesis, shape: &ClusterShape, seed: u64, faults: usize) -> Self {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        rng.set_stream(STREAM);
        let wall_skew_micros =
            shape.hosts().map(|host| (host, random_clock_skew(&mut rng, shape))).collect();

        let shape = shape.clone();
        let mut builder = PlanBuilder {
            rng,
            shape,
            now: Duration::ZERO,
            busy_until: BTreeMap::new(),
            steps: Vec::new(),
        };
        match nemesis {
            Nemesis::Classic => builder.classic(faults),
            Nemesis::Wide => builder.wide(faults),
            Nemesis::Power => builder.power(faults),
            Nemesis::Elections => builder.elections(faults),
            Nemesis::Votes => builder.votes(faults),
            Nemesis::Leaders => builder.leaders(faults),
            Nemesis::Minions => builder.minion_power(faults),
            Nemesis::Clocks => builder.clocks(faults),
            Nemesis::Snapshots => builder.snapshots(faults),
            // Damage the disks of masters, by flipping a bit (rot) or by erasing them (wipe).
            Nemesis::Rot => builder.damaged_majorities(faults, NemesisAction::Rot),
            Nemesis::Wipe => builder.damaged_majorities(faults, NemesisAction::Wipe),
            Nemesis::Revocations => builder.revocations(faults),
            Nemesis::Full => builder.full(faults),
            Nemesis::Rollback => builder.rollbacks(faults),
            Nemesis::Files | Nemesis::Runs => builder.files(faults),
            Nemesis::Batches => builder.batches(faults),
            Nemesis::Reactor => builder.reactor(faults),
            Nemesis::Backlog => builder.backlog(faults),
            Nemesis::Schedules => builder.schedules(faults),
            Nemesis::Outage => builder.outage(faults),
            Nemesis::Orchestration | Nemesis::Rollouts => builder.failovers(faults),
            Nemesis::Machines => builder.machines(faults),
            Nemesis::Revisions => builder.revisions(faults),
        }

        let mut steps = builder.steps;

        // The stable sort keeps simultaneous actions in the order in which they were generated.
        // Classic plans sort them by action instead, which their stored seeds depend on.
        if nemesis == Nemesis::Classic {
            steps.sort();
        } else {
            steps.sort_by_key(|step| step.at);
        }

        Self { steps, wall_skew_micros }
    }

    /// Returns whether the plan rejects the key of `minion` during the run. Such a minion is
    /// accepted until then.
    pub fn rejects(&self, minion: Host) -> bool {
        self.steps.iter().any(|step| step.action == NemesisAction::Reject(minion))
    }

    /// Returns the time of the last step, or zero if the plan is empty.
    pub fn end(&self) -> Duration {
        self.steps.last().map_or(Duration::ZERO, |step| step.at)
    }
}

/// Draws the initial offset of a wall clock, in microseconds. Most are within half a second, but
/// one in eight may be hours off.
///
/// With schedules or scripts, all clocks are within half a second of the start of the run's season.
fn random_clock_skew(rng: &mut ChaCha8Rng, shape: &ClusterShape) -> i64 {
    let micros: i64 = rng.random_range(-500_000..500_000);
    if shape.automation.is_some() || shape.scripts.is_some() {
        return shape.season().offset_seconds() * 1_000_000 + micros;
    }
    if rng.random_bool(0.125) { micros * 20_000 } else { micros }
}

/// A part of the cluster that may have only one fault at a time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum FaultTarget {
    /// All masters together, because only one of them may be down at a time.
    Masters,
    Minion(u8),
    Link(Host, Host),
    /// The roles of the masters, which operators change.
    Members,
}

/// The state of a fault plan while it is being generated.
struct PlanBuilder {
    rng: ChaCha8Rng,
    shape: ClusterShape,
    /// The time in the plan at which the next fault is scheduled.
    now: Duration,
    /// The time until which each target already has a fault.
    busy_until: BTreeMap<FaultTarget, Duration>,
    steps: Vec<Step>,
}

impl PlanBuilder {
    fn random_master(&mut self) -> Host {
        Host::Master(self.rng.random_range(1..=self.shape.masters))
    }

    /// Returns the number of a random minion, counted from 1.
    fn random_minion(&mut self) -> u8 {
        self.rng.random_range(1..=self.shape.minions)
    }

    fn random_millis(&mut self, range: std::ops::Range<u64>) -> Duration {
        Duration::from_millis(self.rng.random_range(range))
    }

    /// Advances the plan's time by a random number of milliseconds in `range`.
    fn wait(&mut self, range: std::ops::Range<u64>) {
        let time = self.random_millis(range);
        self.now += time;
    }

    /// Reserves `target` for a fault of a random length from 200 to `ms_max` milliseconds, starting
    /// as soon as the target is free. Returns the fault's start and end.
    fn reserve(&mut self, target: FaultTarget, ms_max: u64) -> (Duration, Duration) {
        let begin = self.now.max(self.busy_until.get(&target).copied().unwrap_or_default());
        let end = begin + Duration::from_millis(self.rng.random_range(200..ms_max));
        self.busy_until.insert(target, end + Duration::from_millis(1));
        (begin, end)
    }

    fn push(&mut self, at: Duration, action: NemesisAction) {
        self.steps.push(Step { at, action });
    }

    /// Returns an action that takes `host` down: a kill (60 %) or a power loss.
    fn kill_or_power_off(&mut self, host: Host) -> NemesisAction {
        if self.rng.random_bool(0.6) {
            NemesisAction::Kill(host)
        } else {
            NemesisAction::PowerOff(host)
        }
    }
}

#[cfg(test)]
mod tests;
