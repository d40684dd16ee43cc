//! Nemeses that kill processes with SIGKILL: the leader, a follower, a minority or a majority of
//! the masters, all masters, or a minion.

use super::{InjectedFault, Nemesis};
use crate::real::testbed::{Member, Testbed};
use async_trait::async_trait;
use saltern_fleet::process::{Process, kill_all_of};
use std::ops::Range;

/// The group of masters that a fault targets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VictimGroup {
    /// The current leader.
    Leader,
    /// One master that is not the leader.
    Follower,
    /// The largest possible minority, including the leader.
    Minority,
    /// The smallest possible majority, including the leader.
    Majority,
    /// Every master.
    All,
}

impl VictimGroup {
    /// Returns the size of this group in a cluster of `masters` masters, and whether it includes
    /// the leader.
    pub fn size_and_leader(self, masters: usize) -> (usize, bool) {
        match self {
            Self::Leader => (1, true),
            Self::Follower => (1, false),
            Self::Minority => (((masters - 1) / 2).max(1), true),
            Self::Majority => (masters / 2 + 1, true),
            Self::All => (masters, true),
        }
    }

    /// Returns the name of this group for use in messages.
    pub fn description(self) -> &'static str {
        match self {
            Self::Leader => "the leader",
            Self::Follower => "a follower",
            Self::Minority => "a minority",
            Self::Majority => "a majority",
            Self::All => "all",
        }
    }
}

/// A nemesis that kills masters with SIGKILL and restarts them when it heals.
pub struct Kill {
    /// The groups of masters to cycle through.
    groups: Vec<VictimGroup>,
    hold_ms: Range<u64>,
    /// The number of faults so far, which selects the next group.
    next: usize,
    /// The indexes of the masters that the current fault has killed.
    dead: Vec<usize>,
}

impl Kill {
    /// Creates a nemesis that kills each of `groups` in turn, and leaves the masters down for a
    /// random time in `hold_ms`.
    pub fn new(groups: &[VictimGroup], hold_ms: Range<u64>) -> Self {
        Self { groups: groups.to_vec(), hold_ms, next: 0, dead: Vec::new() }
    }
}

#[async_trait]
impl Nemesis for Kill {
    fn name(&self) -> &'static str {
        "kill"
    }

    fn hold_ms(&self) -> Range<u64> {
        self.hold_ms.clone()
    }

    async fn inject(&mut self, testbed: &mut Testbed) -> anyhow::Result<InjectedFault> {
        let group = self.groups[self.next % self.groups.len()];
        self.next += 1;
        let (count, with_leader) = group.size_and_leader(testbed.masters());

        // Wait for a leader if it is to be killed. Availability gaps after a leader's death have
        // their own limits, so the victim must really be the leader.
        let leader = if with_leader {
            Some(testbed.wait_for_leader().await?)
        } else {
            testbed.leader().await
        };
        let victims = testbed.choose_masters_to_stop(leader, count, with_leader);
        if 2 * victims.len() >= testbed.masters() {
            testbed.isolated.mark(0..testbed.masters());
        }

        // A kill counts only if the process was running and its exit was awaited.
        self.dead.clear();
        for number in &victims {
            if testbed.kill(*number) {
                self.dead.push(*number);
            }
        }

        let names = testbed.names(&victims);
        let is_leader_spared = with_leader && victims.first() != leader.as_ref();
        let group = if is_leader_spared { "followers" } else { group.description() };
        Ok(InjectedFault::new(format!("kill {group}: {names:?}"), names))
    }

    async fn evidence(&mut self, _testbed: &mut Testbed) -> anyhow::Result<Option<String>> {
        Ok((!self.dead.is_empty()).then(|| format!("{} processes ended", self.dead.len())))
    }

    async fn heal(&mut self, testbed: &mut Testbed) -> anyhow::Result<()> {
        for number in std::mem::take(&mut self.dead) {
            testbed.start(number)?;
        }
        Ok(())
    }
}

/// A nemesis that kills a random job-running minion with SIGKILL.
pub struct KillMinion {
    /// Whether the minion's running jobs are killed too.
    with_jobs: bool,
    /// Whether the last fault killed a running process.
    died: bool,
}

impl KillMinion {
    /// Creates a nemesis that kills only the minion's agent process or, if `with_jobs` is set, also
    /// its jobs, as when the whole machine fails.
    pub fn new(with_jobs: bool) -> Self {
        Self { with_jobs, died: false }
    }
}

#[async_trait]
impl Nemesis for KillMinion {
    fn name(&self) -> &'static str {
        if self.with_jobs { "minion's machine" } else { "minion's agent" }
    }

    async fn inject(&mut self, testbed: &mut Testbed) -> anyhow::Result<InjectedFault> {
        let victim = Member::Minion(testbed.pick(testbed.layout.spared..testbed.layout.workers));
        self.died = testbed.process(victim).take().map(Process::kill).is_some();
        if self.with_jobs {
            kill_all_of(&testbed.dir.join(victim.to_string()));
        }
        Ok(InjectedFault::new(
            format!("death of a {}: {victim}", self.name()),
            [victim.to_string()].into(),
        ))
    }

    async fn evidence(&mut self, _testbed: &mut Testbed) -> anyhow::Result<Option<String>> {
        Ok(self.died.then(|| "its process ended".into()))
    }

    async fn heal(&mut self, _testbed: &mut Testbed) -> anyhow::Result<()> {
        Ok(())
    }
}
