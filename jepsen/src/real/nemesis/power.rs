//! Power failures. The disks of one master, of a majority, of all masters or of a minion lose their
//! unsynced data.

use super::kill::Who;
use super::{Made, Nemesis};
use crate::real::inside::Absent;
use crate::real::testbed::{Member, Testbed};
use anyhow::{Context, ensure};
use async_trait::async_trait;
use saltern_lab::fleet::process::kill_all_of;
use saltern_wire::cast;
use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

/// The maximum time for all threads of a process to stop after SIGSTOP.
const FREEZE_WITHIN: Duration = Duration::from_secs(5);

/// A nemesis that cuts the power of different groups of masters, or of a minion, in turn.
pub struct Power {
    /// The groups of masters to cycle through. `None` means the minion that has its own disk.
    whom: Vec<Option<Who>>,
    /// The position of the next group in the cycle.
    next: usize,
    /// The masters or the minion that lost power and have not been restarted yet.
    lost: Vec<Member>,
}

impl Power {
    /// Creates a nemesis that cycles through the leader, a majority, all masters, a follower and a
    /// minion.
    pub fn every() -> Self {
        let groups =
            vec![Some(Who::Leader), Some(Who::Majority), Some(Who::All), Some(Who::Follower), None];
        Self { whom: groups, next: 0, lost: Vec::new() }
    }

    /// Creates a nemesis that always cuts the power of the minion that has its own disk.
    pub fn of_a_minion() -> Self {
        Self { whom: vec![None], next: 0, lost: Vec::new() }
    }

    /// Creates a nemesis that cuts the power of each of these groups of masters in turn.
    pub fn of(groups: &[Who]) -> Self {
        Self { whom: groups.iter().copied().map(Some).collect(), next: 0, lost: Vec::new() }
    }
}

#[async_trait]
impl Nemesis for Power {
    fn name(&self) -> &'static str {
        "power"
    }

    fn possible(&self, testbed: &Testbed) -> Result<(), Absent> {
        if testbed.disks.is_some() {
            Ok(())
        } else {
            Err(Absent("no disks of their own in this run".into()))
        }
    }

    fn hold_ms(&self) -> Range<u64> {
        50..900
    }

    async fn make(&mut self, testbed: &mut Testbed) -> anyhow::Result<Made> {
        // Start at a random group, so that short runs with different seeds differ.
        if self.next == 0 {
            self.next = testbed.pick(0..self.whom.len());
        }

        let group = self.whom[self.next % self.whom.len()];
        self.next += 1;

        let victims: Vec<Member> = match group {
            Some(group) => {
                let (count, with_leader) = group.of(testbed.masters());
                testbed.draw(count, with_leader).await.into_iter().map(Member::Master).collect()
            }
            None => vec![Member::Minion(0)],
        };

        self.lost = lose(testbed, &victims).await?;
        let names: BTreeSet<String> = victims.iter().map(ToString::to_string).collect();
        Ok(Made::new(
            format!("power loss of {}: {names:?}", group.map_or("a minion", Who::word)),
            names,
        ))
    }

    async fn observed(&mut self, _testbed: &mut Testbed) -> anyhow::Result<Option<String>> {
        let count = self.lost.len();
        Ok((count > 0)
            .then(|| format!("{count} file systems took no writes and were mounted anew")))
    }

    async fn heal(&mut self, testbed: &mut Testbed) -> anyhow::Result<()> {
        for member in std::mem::take(&mut self.lost) {
            testbed.start_member(member)?;
        }
        Ok(())
    }
}

/// Simulates a simultaneous power failure of all `victims`: stops their processes, discards their
/// unsynced data and remounts their disks. Returns the victims, which are left stopped.
///
/// Fails if the testbed has no disks, a process does not stop, a disk still accepts writes after
/// the failure, or a disk cannot be remounted.
pub async fn lose(testbed: &mut Testbed, victims: &[Member]) -> anyhow::Result<Vec<Member>> {
    let masters = victims.iter().filter(|member| matches!(member, Member::Master(_))).count();
    if 2 * masters >= testbed.masters() {
        testbed.apart.mark(0..testbed.masters());
    }

    testbed.harm();

    // Pause the processes first. A machine without power sends nothing more, but a process that
    // outlived its file system by a moment could.
    for member in victims {
        if let Some(process) = testbed.process(*member).as_ref() {
            ensure!(
                process.freeze_whole(FREEZE_WITHIN).await,
                "{member} did not stop within {FREEZE_WITHIN:?}"
            );
        }
    }

    // Cut the power of each disk.
    let mut powered_off = Vec::new();
    for member in victims {
        testbed.disks.as_ref().context("no disks of their own")?.cut(*member)?;
        let data = testbed.dir.join(member.to_string()).join("data");
        // Confirm the power failure: a test write must fail.
        if std::fs::write(data.join("power.tmp~"), "on").is_err() {
            powered_off.push(*member);
        }
    }

    // A disk can be remounted only after all processes that use it have exited.
    for member in victims {
        if let Some(process) = testbed.process(*member).take() {
            process.kill();
        }
        if let Member::Minion(_) = member {
            kill_all_of(&testbed.dir.join(member.to_string()));
        }
        testbed.disks.as_ref().context("no disks of their own")?.mount_again(*member)?;
    }

    testbed.power_cycles += cast::saturating::<u32>(powered_off.len());
    ensure!(
        powered_off.len() == victims.len(),
        "the disks of {} of {victims:?} went on taking writes",
        victims.len() - powered_off.len()
    );
    Ok(powered_off)
}
