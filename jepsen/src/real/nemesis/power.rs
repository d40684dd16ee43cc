//! Power loss: the disks of one master, of a majority, of all, or of a minion lose what was not
//! synced.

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

/// How long a process may take to stop.
const FREEZE_WITHIN: Duration = Duration::from_secs(5);

/// Power loss, in turn.
pub struct Power {
    whom: Vec<Option<Who>>,
    next: usize,
    lost: Vec<Member>,
}

impl Power {
    /// Of one master, of a majority, of all, and of a minion.
    pub fn every() -> Self {
        let whom =
            vec![Some(Who::Leader), Some(Who::Majority), Some(Who::All), Some(Who::Follower), None];
        Self { whom, next: 0, lost: Vec::new() }
    }

    /// Of the minion that has a disk of its own, over and over.
    pub fn of_a_minion() -> Self {
        Self { whom: vec![None], next: 0, lost: Vec::new() }
    }

    /// Of these.
    pub fn of(whom: &[Who]) -> Self {
        Self { whom: whom.iter().copied().map(Some).collect(), next: 0, lost: Vec::new() }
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
        if self.next == 0 {
            self.next = testbed.pick(0..self.whom.len());
        }

        let who = self.whom[self.next % self.whom.len()];
        self.next += 1;

        let victims: Vec<Member> = match who {
            Some(who) => {
                let (count, with_leader) = who.of(testbed.masters());
                testbed.draw(count, with_leader).await.into_iter().map(Member::Master).collect()
            }
            None => vec![Member::Minion(0)],
        };

        self.lost = lose(testbed, &victims).await?;
        let names: BTreeSet<String> = victims.iter().map(ToString::to_string).collect();
        Ok(Made::new(
            format!("power loss of {}: {names:?}", who.map_or("a minion", Who::word)),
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

/// The power of these fails, all at one moment. Gives those whose disks took no writes afterwards
/// and were mounted anew; they do not run.
pub async fn lose(testbed: &mut Testbed, victims: &[Member]) -> anyhow::Result<Vec<Member>> {
    let masters = victims.iter().filter(|member| matches!(member, Member::Master(_))).count();
    if 2 * masters >= testbed.masters() {
        testbed.apart.mark(0..testbed.masters());
    }

    testbed.harm();

    // A machine without power says nothing more. A process that outlives its file system by a
    // moment could.
    for member in victims {
        if let Some(process) = testbed.process(*member).as_ref() {
            ensure!(
                process.freeze_whole(FREEZE_WITHIN).await,
                "{member} did not stop within {FREEZE_WITHIN:?}"
            );
        }
    }

    let mut lost = Vec::new();
    for member in victims {
        testbed.disks.as_ref().context("no disks of their own")?.cut(*member)?;
        let data = testbed.dir.join(member.to_string()).join("data");
        // A file system that still takes a write has its power.
        if std::fs::write(data.join("power.tmp~"), "on").is_err() {
            lost.push(*member);
        }
    }

    for member in victims {
        if let Some(process) = testbed.process(*member).take() {
            process.kill();
        }
        if let Member::Minion(_) = member {
            kill_all_of(&testbed.dir.join(member.to_string()));
        }
        testbed.disks.as_ref().context("no disks of their own")?.mount_again(*member)?;
    }

    testbed.power_cycles += cast::saturating::<u32>(lost.len());
    ensure!(
        lost.len() == victims.len(),
        "the disks of {} of {victims:?} went on taking writes",
        victims.len() - lost.len()
    );
    Ok(lost)
}
