//! What goes wrong, and when: drawn from the seed before the simulation begins. Pure.
//!
//! * [`classic`] kills, cuts and stalls three masters and four minions; [`wide`] does more to a
//!   cluster of any shape; [`full`] does all of that, upgrades masters, replaces them, and has the
//!   disks of minions fail; [`choreography`] repeats one short sequence that broke other systems.
//!
//! Seeds that found something are kept for ever, and mean what they meant: what a sort of plan
//! draws, and in which order, stays as it is. New faults come with a new sort, or into the newest
//! one while no seed of it is kept.
//!
//! **Invariants.** At most one master is down at a time, except when all lose power together. A
//! link has at most one fault at a time. Everything is mended by the end of the plan.

mod batches;
mod choreography;
mod classic;
mod files;
mod full;
pub mod shape;
mod wide;

use crate::plan::shape::Shape;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

/// Faults of a plan unless the caller asks for another number.
pub const FAULTS_DEFAULT: usize = 16;

/// Keeps the plan's random numbers apart from others of the same seed.
const STREAM: u64 = 1;

/// One simulated machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Host {
    /// A master, from 1.
    Master(u8),
    /// A minion, from 1.
    Minion(u8),
}

impl Host {
    /// The name by which others dial it.
    pub fn name(self) -> String {
        self.to_string()
    }

    /// A number that no other machine has.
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

/// Which sort of plan.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Nemesis {
    /// Kills, power cuts and broken links, on three masters and four minions.
    #[default]
    Classic,
    /// Everything, on any shape.
    Wide,
    /// All masters lose power, over and over.
    Power,
    /// A master that votes is killed at once, comes back at once, and is asked by the other one.
    Elections,
    /// A master that has just voted loses power, and hears of the old leader before it hears of the
    /// new one.
    Votes,
    /// The leader is killed, or cut off with its minions.
    Leaders,
    /// Minions lose power.
    Minions,
    /// Clocks step.
    Clocks,
    /// Masters are away until they need a snapshot, and lose power when they have it.
    Snapshots,
    /// A bit flips in the log of one master while another one lags, and the third dies.
    Rot,
    /// The same, but the disk is empty.
    Wipe,
    /// An operator rejects the key of a minion that was welcome, and the leader is killed or cut
    /// off.
    Revocations,
    /// All that `wide` does, rolling upgrades, masters that leave and join, and disks of minions
    /// that fail.
    Full,
    /// A master is put back to an older copy of its disk, with and without another one away.
    Rollback,
    /// Operators push files while masters fail, are replaced, and lose their repositories.
    Files,
    /// Minions run states under the same faults, while files and pillar move on.
    Runs,
    /// Minions are cut off in one direction for longer than a slot in a batch is kept, while
    /// leaders and agents are killed.
    Batches,
}

impl Nemesis {
    /// All of them and their names.
    pub const ALL: [(Self, &'static str); 17] = [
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
    ];
}

impl fmt::Display for Nemesis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let found = Self::ALL.iter().find(|(nemesis, _)| nemesis == self);
        f.write_str(found.map_or("", |(_, name)| name))
    }
}

/// Why a text names no nemesis.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is no nemesis: take one of {all}", all = Nemesis::ALL.map(|(_, name)| name).join(", "))]
pub struct UnknownNemesis(String);

impl FromStr for Nemesis {
    type Err = UnknownNemesis;

    fn from_str(text: &str) -> Result<Self, UnknownNemesis> {
        let found = Self::ALL.iter().find(|(_, name)| *name == text);
        found.map(|(nemesis, _)| *nemesis).ok_or_else(|| UnknownNemesis(text.into()))
    }
}

/// One thing that the nemesis does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Act {
    /// The process is killed: what it had not synced is gone, and the kernel closes its
    /// connections.
    Kill(Host),
    /// The machine loses power: what was not synced is gone, and its peers are not told.
    PowerOff(Host),
    /// The software starts again.
    Start(Host),
    /// What is sent between the two is lost, both ways.
    Cut(Host, Host),
    /// What is sent between the two waits, both ways.
    Stall(Host, Host),
    /// What the first sends to the second is lost.
    CutOneWay(Host, Host),
    /// What is sent between the two takes up to so many milliseconds.
    Slow(Host, Host, u16),
    /// The link between the two is whole again; what waited goes on.
    Mend(Host, Host),
    /// The process of the current leader is killed, and starts again after so many milliseconds.
    KillLeader(u16),
    /// For so many milliseconds, this master is killed whenever it has voted and knows of no leader
    /// yet, and starts at once.
    KillVoter(Host, u16),
    /// The current leader is cut off from all other masters, not from its minions, for so many
    /// milliseconds.
    CutLeader(u16),
    /// The leader is cut off, and the master that votes for a successor loses power at once: see
    /// `crate::world::trigger`.
    Trigger,
    /// A bit flips on the disk of a machine that is down: in a master's log, which brings it back
    /// under a fresh id, or in what a minion remembers.
    Rot(Host),
    /// The disk of a machine that is down is empty, but for who it was. Its master comes back under
    /// a fresh id.
    Wipe(Host),
    /// The disk fails: no write and no sync works until the master, which ends of it, starts again;
    /// a minion's until it is mended.
    FailDisk(Host),
    /// The disk is full: the same.
    FillDisk(Host),
    /// The wall clock steps by so many milliseconds.
    StepClock(Host, i32),
    /// The wall clock gains so many parts per thousand from now on.
    DriftClock(Host, i16),
    /// An operator has another master lead.
    HandOver,
    /// An operator rejects the key of a minion.
    Reject(Host),
    /// An operator drains a master.
    Drain(Host),
    /// And has it take minions again.
    Undrain(Host),
    /// An operator has a master vote no more.
    Demote(Host),
    /// And vote again.
    Promote(Host),
    /// The disk of a minion takes writes again.
    MendDisk(Host),
    /// A machine that is down gets the newest version of the master.
    Upgrade(Host),
    /// An operator removes a master. When it has ended of it, it joins as a new one.
    Remove(Host),
    /// An operator copies what is durable of a master's log, tables and snapshots.
    CopyDisk(Host),
    /// An operator puts that copy back while the machine is down.
    PutBack(Host),
    /// A master's repositories vanish while it runs.
    LoseFiles(Host),
    /// An object in the repository of a master that is down is damaged.
    RotFiles(Host),
}

impl fmt::Display for Act {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Kill(host) => write!(f, "kill {host}"),
            Self::PowerOff(host) => write!(f, "power off {host}"),
            Self::Start(host) => write!(f, "start {host}"),
            Self::Cut(a, b) => write!(f, "cut {a} {b}"),
            Self::Stall(a, b) => write!(f, "stall {a} {b}"),
            Self::CutOneWay(a, b) => write!(f, "cut {a} > {b}"),
            Self::Slow(a, b, ms) => write!(f, "slow {a} {b} {ms} ms"),
            Self::Mend(a, b) => write!(f, "mend {a} {b}"),
            Self::KillLeader(ms) => write!(f, "kill-leader {ms} ms"),
            Self::KillVoter(host, ms) => write!(f, "kill-voter {host} {ms} ms"),
            Self::CutLeader(ms) => write!(f, "cut-leader {ms} ms"),
            Self::Trigger => write!(f, "trigger"),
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
            Self::MendDisk(host) => write!(f, "mend-disk {host}"),
            Self::Upgrade(host) => write!(f, "upgrade {host}"),
            Self::Remove(host) => write!(f, "remove {host}"),
            Self::CopyDisk(host) => write!(f, "copy-disk {host}"),
            Self::PutBack(host) => write!(f, "put-back {host}"),
            Self::LoseFiles(host) => write!(f, "lose-files {host}"),
            Self::RotFiles(host) => write!(f, "rot-files {host}"),
        }
    }
}

/// A fault and when it is made, counted from the beginning of the phase of faults.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Step {
    /// When.
    pub at: Duration,
    /// What.
    pub act: Act,
}

/// Everything that the seed decides about faults.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plan {
    /// What is done, by time.
    pub steps: Vec<Step>,
    /// How far each machine's wall clock is ahead at the beginning, in microseconds.
    pub wall_skew_micros: BTreeMap<Host, i64>,
}

impl Plan {
    /// The plan of a seed with so many faults.
    pub fn new(nemesis: Nemesis, shape: &Shape, seed: u64, faults: usize) -> Self {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        rng.set_stream(STREAM);
        let wall_skew_micros = shape.hosts().map(|host| (host, skew(&mut rng))).collect();

        let shape = shape.clone();
        let mut draft =
            Draft { rng, shape, now: Duration::ZERO, busy: BTreeMap::new(), steps: Vec::new() };
        match nemesis {
            Nemesis::Classic => draft.classic(faults),
            Nemesis::Wide => draft.wide(faults),
            Nemesis::Power => draft.power(faults),
            Nemesis::Elections => draft.elections(faults),
            Nemesis::Votes => draft.votes(faults),
            Nemesis::Leaders => draft.leaders(faults),
            Nemesis::Minions => draft.minion_power(faults),
            Nemesis::Clocks => draft.clocks(faults),
            Nemesis::Snapshots => draft.snapshots(faults),
            Nemesis::Rot => draft.usurpers(faults, Act::Rot),
            Nemesis::Wipe => draft.usurpers(faults, Act::Wipe),
            Nemesis::Revocations => draft.revocations(faults),
            Nemesis::Full => draft.full(faults),
            Nemesis::Rollback => draft.rollbacks(faults),
            Nemesis::Files | Nemesis::Runs => draft.files(faults),
            Nemesis::Batches => draft.batches(faults),
        }

        let mut steps = draft.steps;

        // Stable: what happens at one moment happens as it was drawn, but for the classic plans,
        // whose seeds are kept.
        match nemesis {
            Nemesis::Classic => steps.sort(),
            _ => steps.sort_by_key(|step| step.at),
        }

        Self { steps, wall_skew_micros }
    }

    /// Whether an operator rejects the key of this minion on the way: until then it is welcome.
    pub fn rejects(&self, minion: Host) -> bool {
        self.steps.iter().any(|step| step.act == Act::Reject(minion))
    }

    /// When the last step is done.
    pub fn end(&self) -> Duration {
        self.steps.last().map_or(Duration::ZERO, |step| step.at)
    }
}

/// Mostly within half a second; one machine in eight is hours off.
fn skew(rng: &mut ChaCha8Rng) -> i64 {
    let micros = rng.random_range(-500_000..500_000);
    if rng.random_bool(0.125) { micros * 20_000 } else { micros }
}

/// Something that has one fault at a time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Subject {
    Masters,
    Minion(u8),
    Link(Host, Host),
    Members,
}

struct Draft {
    rng: ChaCha8Rng,
    shape: Shape,
    now: Duration,
    /// Until when each subject has a fault.
    busy: BTreeMap<Subject, Duration>,
    steps: Vec<Step>,
}

impl Draft {
    fn master(&mut self) -> Host {
        Host::Master(self.rng.random_range(1..=self.shape.masters))
    }

    fn minion(&mut self) -> u8 {
        self.rng.random_range(1..=self.shape.minions)
    }

    fn millis(&mut self, range: std::ops::Range<u64>) -> Duration {
        Duration::from_millis(self.rng.random_range(range))
    }

    /// Lets so much time pass.
    fn wait(&mut self, range: std::ops::Range<u64>) {
        let time = self.millis(range);
        self.now += time;
    }

    /// Waits until `subject` has no fault, and gives it one for a while of up to `ms_max`. Says
    /// from when until when.
    fn hold(&mut self, subject: Subject, ms_max: u64) -> (Duration, Duration) {
        let begin = self.now.max(self.busy.get(&subject).copied().unwrap_or_default());
        let end = begin + Duration::from_millis(self.rng.random_range(200..ms_max));
        self.busy.insert(subject, end + Duration::from_millis(1));
        (begin, end)
    }

    fn push(&mut self, at: Duration, act: Act) {
        self.steps.push(Step { at, act });
    }

    fn down(&mut self, host: Host) -> Act {
        if self.rng.random_bool(0.6) { Act::Kill(host) } else { Act::PowerOff(host) }
    }
}

#[cfg(test)]
mod tests;
