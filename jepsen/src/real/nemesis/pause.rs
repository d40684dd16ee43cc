//! SIGSTOP: a master that neither dies nor answers, and wakes up with what it knew.

use super::kill::Who;
use super::{Made, Nemesis};
use crate::real::testbed::Testbed;
use async_trait::async_trait;
use std::ops::Range;

/// SIGSTOP.
pub struct Pause {
    whom: Vec<Who>,
    hold_ms: Range<u64>,
    next: usize,
    stopped: Vec<usize>,
    asleep: usize,
}

impl Pause {
    /// Stops these, in turn, for so long.
    pub fn new(whom: &[Who], hold_ms: Range<u64>) -> Self {
        Self { whom: whom.to_vec(), hold_ms, next: 0, stopped: Vec::new(), asleep: 0 }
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
        let who = self.whom[self.next % self.whom.len()];
        self.next += 1;
        let (count, with_leader) = who.of(testbed.masters());
        let victims = testbed.draw(count, with_leader).await;
        if 2 * victims.len() >= testbed.masters() {
            testbed.apart.mark(0..testbed.masters());
        }

        (self.asleep, self.stopped) = (0, victims.clone());
        for number in &victims {
            self.asleep += usize::from(testbed.freeze(*number).await?);
        }

        let names = testbed.names(&victims);
        Ok(Made::new(format!("pause {}: {names:?}", who.word()), names))
    }

    async fn observed(&mut self, _testbed: &mut Testbed) -> anyhow::Result<Option<String>> {
        let all = self.asleep == self.stopped.len();
        Ok(all.then(|| format!("no thread of {} processes ran", self.asleep)))
    }

    async fn heal(&mut self, testbed: &mut Testbed) -> anyhow::Result<()> {
        for number in std::mem::take(&mut self.stopped) {
            testbed.thaw(number);
        }
        Ok(())
    }
}
