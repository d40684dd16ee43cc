//! Process pauses with SIGSTOP. A paused master neither exits nor responds, and it resumes with an
//! outdated view of the cluster.

use super::kill::VictimGroup;
use super::{InjectedFault, Nemesis};
use crate::real::testbed::Testbed;
use async_trait::async_trait;
use std::ops::Range;

/// A nemesis that pauses masters with SIGSTOP and resumes them when it heals.
pub struct Pause {
    /// The groups of masters to cycle through.
    groups: Vec<VictimGroup>,
    hold_ms: Range<u64>,
    /// The number of faults so far, which selects the next group.
    next: usize,
    /// The indexes of the masters that the current fault has paused.
    stopped: Vec<usize>,
    /// The number of paused masters whose threads all stopped in time.
    confirmed_stopped: usize,
}

impl Pause {
    /// Creates a nemesis that pauses each of `groups` in turn, for a random time in `hold_ms`.
    pub fn new(groups: &[VictimGroup], hold_ms: Range<u64>) -> Self {
        Self {
            groups: groups.to_vec(),
            hold_ms,
            next: 0,
            stopped: Vec::new(),
            confirmed_stopped: 0,
        }
    }
}

#[async_trait]
impl Nemesis for Pause {
    fn name(&self) -> &'static str {
        "pause"
    }

    fn hold_ms(&self) -> Range<u64> {
        self.hold_ms.clone()
    }

    async fn inject(&mut self, testbed: &mut Testbed) -> anyhow::Result<InjectedFault> {
        let group = self.groups[self.next % self.groups.len()];
        self.next += 1;
        let (count, with_leader) = group.size_and_leader(testbed.masters());
        let victims = testbed.choose_masters(count, with_leader).await;
        if 2 * victims.len() >= testbed.masters() {
            testbed.isolated.mark(0..testbed.masters());
        }

        self.confirmed_stopped = 0;
        self.stopped.clone_from(&victims);
        for number in &victims {
            self.confirmed_stopped += usize::from(testbed.freeze(*number).await?);
        }

        let names = testbed.names(&victims);
        Ok(InjectedFault::new(format!("pause {}: {names:?}", group.description()), names))
    }

    async fn evidence(&mut self, _testbed: &mut Testbed) -> anyhow::Result<Option<String>> {
        let all_stopped = self.confirmed_stopped == self.stopped.len();
        Ok(all_stopped.then(|| format!("no thread of {} processes ran", self.confirmed_stopped)))
    }

    async fn heal(&mut self, testbed: &mut Testbed) -> anyhow::Result<()> {
        for number in std::mem::take(&mut self.stopped) {
            testbed.thaw(number);
        }
        Ok(())
    }
}
