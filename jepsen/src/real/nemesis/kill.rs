//! kill -9: the leader, a follower, as many as may die, or more; or a minion.

use super::{Made, Nemesis};
use crate::real::testbed::{Member, Testbed};
use async_trait::async_trait;
use saltern_lab::fleet::process::{Process, kill_all_of};
use std::ops::Range;

/// Who dies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Who {
    /// The one who leads.
    Leader,
    /// One who does not.
    Follower,
    /// The leader and others, a minority together.
    Minority,
    /// A majority, the leader among them.
    Majority,
    /// Every master.
    All,
}

impl Who {
    /// How many of `masters` that are, and whether the leader is one of them.
    pub fn of(self, masters: usize) -> (usize, bool) {
        match self {
            Self::Leader => (1, true),
            Self::Follower => (1, false),
            Self::Minority => (((masters - 1) / 2).max(1), true),
            Self::Majority => (masters / 2 + 1, true),
            Self::All => (masters, true),
        }
    }

    /// For people.
    pub fn word(self) -> &'static str {
        match self {
            Self::Leader => "the leader",
            Self::Follower => "a follower",
            Self::Minority => "a minority",
            Self::Majority => "a majority",
            Self::All => "all",
        }
    }
}

/// kill -9.
pub struct Kill {
    whom: Vec<Who>,
    hold_ms: Range<u64>,
    next: usize,
    dead: Vec<usize>,
}

impl Kill {
    /// Kills these, in turn, and leaves them dead for so long.
    pub fn new(whom: &[Who], hold_ms: Range<u64>) -> Self {
        Self { whom: whom.to_vec(), hold_ms, next: 0, dead: Vec::new() }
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

    async fn make(&mut self, testbed: &mut Testbed) -> anyhow::Result<Made> {
        let who = self.whom[self.next % self.whom.len()];
        self.next += 1;
        let (count, with_leader) = who.of(testbed.masters());

        // The victim must really be the leader: gaps after the death of leaders have limits of
        // their own.
        let leader =
            if with_leader { Some(testbed.leader_soon().await?) } else { testbed.leader().await };
        let victims = testbed.draw_beside(leader, count, with_leader);
        if 2 * victims.len() >= testbed.masters() {
            testbed.apart.mark(0..testbed.masters());
        }

        // A death counts when the process was there and was waited for.
        self.dead = victims.iter().copied().filter(|number| testbed.kill(*number)).collect();
        let names = testbed.names(&victims);
        Ok(Made::new(format!("kill {}: {names:?}", who.word()), names))
    }

    async fn observed(&mut self, _testbed: &mut Testbed) -> anyhow::Result<Option<String>> {
        Ok((!self.dead.is_empty()).then(|| format!("{} processes ended", self.dead.len())))
    }

    async fn heal(&mut self, testbed: &mut Testbed) -> anyhow::Result<()> {
        for number in std::mem::take(&mut self.dead) {
            testbed.start(number)?;
        }
        Ok(())
    }
}

/// kill -9 of a minion.
pub struct KillMinion {
    with_jobs: bool,
    died: bool,
}

impl KillMinion {
    /// Kills the agent alone or, as when its machine dies, `with_jobs`.
    pub fn new(with_jobs: bool) -> Self {
        Self { with_jobs, died: false }
    }
}

#[async_trait]
impl Nemesis for KillMinion {
    fn name(&self) -> &'static str {
        if self.with_jobs { "minion's machine" } else { "minion's agent" }
    }

    async fn make(&mut self, testbed: &mut Testbed) -> anyhow::Result<Made> {
        let victim = Member::Minion(testbed.pick(0..testbed.wanted.workers));
        self.died = testbed.process(victim).take().map(Process::kill).is_some();
        if self.with_jobs {
            kill_all_of(&testbed.dir.join(victim.to_string()));
        }
        Ok(Made::new(format!("death of a {}: {victim}", self.name()), [victim.to_string()].into()))
    }

    async fn observed(&mut self, _testbed: &mut Testbed) -> anyhow::Result<Option<String>> {
        Ok(self.died.then(|| "its process ended".into()))
    }

    async fn heal(&mut self, _testbed: &mut Testbed) -> anyhow::Result<()> {
        Ok(())
    }
}
