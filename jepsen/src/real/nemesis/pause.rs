//! Process pauses with SIGSTOP. A paused master neither exits nor responds, and it resumes with an
//! outdated view of the cluster.

use super::kill::Who;
use super::{Made, Nemesis};
use crate::real::testbed::Testbed;
use async_trait::async_trait;
use std::ops::Range;

/// A nemesis that pauses masters with SIGSTOP and resumes them when it heals.
pub struct Pause {
    /// The groups of masters to cycle through.
    whom: Vec<Who>,
    hold_ms: Range<u64>,
    /// The number of faults so far, which selects the next group.
    next: usize,
    /// The indexes of the masters that the current fault has paused.
    stopped: Vec<usize>,
    /// The number of paused masters whose threads all stopped in time.
    asleep: usize,
}

impl Pause {
    /// Creates a nemesis that pauses each of `groups` in turn, for a random time in `hold_ms`.
    pub fn new(groups: &[Who], hold_ms: Range<u64>) -> Self {
        Self { whom: groups.to_vec(), hold_ms, next: 0, stopped: Vec::new(), asleep: 0 }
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

    async fn make(&mut self, testbed: &mut Testbed) -> anyhow::Result<Made> {
        let group = self.whom[self.next % self.whom.len()];
        self.next += 1;
        let (count, with_leader) = group.of(testbed.masters());
        let victims = testbed.draw(count, with_leader).await;
        if 2 * victims.len() >= testbed.masters() {
            testbed.apart.mark(0..testbed.masters());
        }

        self.asleep = 0;
        self.stopped.clone_from(&victims);
        for number in &victims {
            self.asleep += usize::from(testbed.freeze(*number).await?);
        }

        let names = testbed.names(&victims);
        Ok(Made::new(format!("pause {}: {names:?}", group.word()), names))
    }

    async fn observed(&mut self, _testbed: &mut Testbed) -> anyhow::Result<Option<String>> {
        let all_stopped = self.asleep == self.stopped.len();
        Ok(all_stopped.then(|| format!("no thread of {} processes ran", self.asleep)))
    }

    async fn heal(&mut self, testbed: &mut Testbed) -> anyhow::Result<()> {
        for number in std::mem::take(&mut self.stopped) {
            testbed.thaw(number);
        }
        Ok(())
    }
}
