//! Reconnect storms. The simulated minions of the swarm are cut off or restarted all at once, so
//! that every master gets a flood of new sessions.

use super::{InjectedFault, Nemesis};
use crate::real::namespaces::MissingPrerequisite;
use crate::real::testbed::Testbed;
use anyhow::Context;
use async_trait::async_trait;
use saltern_wire::testing::swarm::SwarmStats;
use std::ops::Range;

/// The commands that the nemesis sends, in turn, to the process that simulates many minions.
const SWARM_COMMANDS: [&str; 3] = ["cut all", "restart 50%", "restart all"];

/// A nemesis that makes many simulated minions reconnect at the same time.
#[derive(Default)]
pub struct Storm {
    /// The number of faults so far, which selects the next command.
    next: usize,
    /// The swarm's counters just before the current fault.
    before: SwarmStats,
}

#[async_trait]
impl Nemesis for Storm {
    fn name(&self) -> &'static str {
        "storm"
    }

    fn check_supported(&self, testbed: &Testbed) -> Result<(), MissingPrerequisite> {
        if testbed.swarm.is_some() {
            Ok(())
        } else {
            Err(MissingPrerequisite("storm: no swarm in this run".into()))
        }
    }

    fn hold_ms(&self) -> Range<u64> {
        1_000..2_500
    }

    async fn inject(&mut self, testbed: &mut Testbed) -> anyhow::Result<InjectedFault> {
        let command = SWARM_COMMANDS[self.next % SWARM_COMMANDS.len()];
        self.next += 1;
        testbed.mark_fault_start();
        let swarm = testbed.swarm.as_mut().context("there is a swarm")?;
        self.before = swarm.figures().await?;
        let result = swarm.send_command(command).await?;
        Ok(InjectedFault::new(
            format!("storm: {command}, {} minions", result.minions),
            Default::default(),
        ))
    }

    async fn evidence(&mut self, testbed: &mut Testbed) -> anyhow::Result<Option<String>> {
        let now = testbed.swarm.as_mut().context("there is a swarm")?.figures().await?;
        let dialled = now.dials.saturating_sub(self.before.dials);
        Ok((dialled > 0).then(|| format!("{dialled} sessions were dialled anew")))
    }

    async fn heal(&mut self, _testbed: &mut Testbed) -> anyhow::Result<()> {
        Ok(())
    }
}
