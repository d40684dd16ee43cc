//! Power failures. The disks of one master, of a majority, of all masters or of a minion lose their
//! unsynced data.

use super::kill::VictimGroup;
use super::{InjectedFault, Nemesis};
use crate::real::namespaces::MissingPrerequisite;
use crate::real::testbed::{Member, Testbed};
use anyhow::{Context, ensure};
use async_trait::async_trait;
use saltern_fleet::process::kill_all_of;
use saltern_wire::cast;
use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

/// The maximum time for all threads of a process to stop after SIGSTOP.
const FREEZE_TIMEOUT: Duration = Duration::from_secs(5);

/// A nemesis that cuts the power of different groups of masters, or of a minion, in turn.
pub struct Power {
    /// The groups of masters to cycle through. `None` means the minion that has its own disk.
    groups: Vec<Option<VictimGroup>>,
    /// The position of the next group in the cycle.
    next: usize,
    /// The masters or the minion that lost power and have not been restarted yet.
    powered_off: Vec<Member>,
}

impl Power {
    /// Creates a nemesis that cycles through the leader, a majority, all masters, a follower and a
    /// minion.
    pub fn every() -> Self {
        let groups = vec![
            Some(VictimGroup::Leader),
            Some(VictimGroup::Majority),
            Some(VictimGroup::All),
            Some(VictimGroup::Follower),
            None,
        ];
        Self { groups, next: 0, powered_off: Vec::new() }
    }

    /// Creates a nemesis that always cuts the power of the minion that has its own disk.
    pub fn of_a_minion() -> Self {
        Self { groups: vec![None], next: 0, powered_off: Vec::new() }
    }

    /// Creates a nemesis that cuts the power of each of these groups of masters in turn.
    pub fn of(groups: &[VictimGroup]) -> Self {
        Self {
            groups: groups.iter().copied().map(Some).collect(),
            next: 0,
            powered_off: Vec::new(),
        }
    }
}

#[async_trait]
impl Nemesis for Power {
    fn name(&self) -> &'static str {
        "power"
    }

    fn check_supported(&self, testbed: &Testbed) -> Result<(), MissingPrerequisite> {
        if testbed.disks.is_some() {
            Ok(())
        } else {
            Err(MissingPrerequisite("no disks of their own in this run".into()))
        }
    }

    fn hold_ms(&self) -> Range<u64> {
        50..900
    }

    /// Cuts the power of the next group of victims, and leaves them stopped. A group is a choice of
    /// masters, or `None` for a minion.
    async fn inject(&mut self, testbed: &mut Testbed) -> anyhow::Result<InjectedFault> {
        // Start at a random group, so that short runs with different seeds differ.
        if self.next == 0 {
            self.next = testbed.pick(0..self.groups.len());
        }

        let group = self.groups[self.next % self.groups.len()];
        self.next += 1;

        let victims: Vec<Member> = match group {
            Some(group) => {
                let (count, with_leader) = group.size_and_leader(testbed.masters());
                testbed
                    .choose_masters(count, with_leader)
                    .await
                    .into_iter()
                    .map(Member::Master)
                    .collect()
            }

            // Only the first minion has a disk of its own whose power can be cut.
            None => vec![Member::Minion(0)],
        };

        self.powered_off = simulate_power_loss(testbed, &victims).await?;
        let names: BTreeSet<String> = victims.iter().map(ToString::to_string).collect();
        Ok(InjectedFault::new(
            format!(
                "power loss of {}: {names:?}",
                group.map_or("a minion", VictimGroup::description)
            ),
            names,
        ))
    }

    async fn evidence(&mut self, _testbed: &mut Testbed) -> anyhow::Result<Option<String>> {
        let count = self.powered_off.len();
        Ok((count > 0)
            .then(|| format!("{count} file systems took no writes and were mounted anew")))
    }

    async fn heal(&mut self, testbed: &mut Testbed) -> anyhow::Result<()> {
        for member in std::mem::take(&mut self.powered_off) {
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
pub async fn simulate_power_loss(
    testbed: &mut Testbed,
    victims: &[Member],
) -> anyhow::Result<Vec<Member>> {
    // If half of the masters or more go down, no master has a quorum. Mark them all as isolated.
    let masters = victims.iter().filter(|member| matches!(member, Member::Master(_))).count();
    if 2 * masters >= testbed.masters() {
        testbed.isolated.mark(0..testbed.masters());
    }

    testbed.mark_fault_start();

    // Pause the processes first. A machine without power sends nothing more, but a process that
    // outlived its file system by a moment could.
    for member in victims {
        if let Some(process) = testbed.process(*member).as_ref() {
            ensure!(
                process.freeze_and_wait(FREEZE_TIMEOUT).await,
                "{member} did not stop within {FREEZE_TIMEOUT:?}"
            );
        }
    }

    // Cut the power of each disk.
    let mut powered_off = Vec::new();
    for member in victims {
        testbed.disks.as_ref().context("no disks of their own")?.cut_power(*member)?;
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
        testbed.disks.as_ref().context("no disks of their own")?.remount(*member)?;
    }

    testbed.power_cycles += cast::saturating::<u32>(powered_off.len());
    ensure!(
        powered_off.len() == victims.len(),
        "the disks of {} of {victims:?} went on taking writes",
        victims.len() - powered_off.len()
    );
    Ok(powered_off)
}
