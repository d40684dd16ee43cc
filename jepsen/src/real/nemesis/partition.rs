//! Partitions: packets between hosts are dropped, lost by chance or answered with resets, until
//! healed.

use super::{Made, Nemesis};
use crate::real::net::grudge::{Grudge, Shape};
use crate::real::testbed::Testbed;
use async_trait::async_trait;
use std::ops::Range;

/// Partitions of some shapes, in turn.
pub struct Partition {
    shapes: Vec<Shape>,
    next: usize,
    dropped_before: u64,
    hold_ms: Range<u64>,
}

impl Partition {
    /// Partitions of these shapes, one after the other, each held this long.
    pub fn new(shapes: &[Shape], hold_ms: Range<u64>) -> Self {
        Self { shapes: shapes.to_vec(), next: 0, dropped_before: 0, hold_ms }
    }

    /// Every shape.
    pub fn every() -> Self {
        Self::new(&Shape::ALL, 1_500..6_000)
    }
}

#[async_trait]
impl Nemesis for Partition {
    fn name(&self) -> &'static str {
        "partition"
    }

    fn hold_ms(&self) -> Range<u64> {
        self.hold_ms.clone()
    }

    async fn make(&mut self, testbed: &mut Testbed) -> anyhow::Result<Made> {
        // The first of the seed is drawn, so that short runs of different seeds begin differently.
        if self.next == 0 {
            self.next = testbed.pick(0..self.shapes.len());
        }

        let shape = self.shapes[self.next % self.shapes.len()];
        self.next += 1;
        let leader = testbed.leader_soon().await?;
        let masters: Vec<usize> = (0..testbed.masters()).collect();
        let others = testbed.net.others();
        let mut grudge = shape.grudge(&masters, leader, &others, &mut testbed.rng);
        if grudge.is_none() {
            // Three masters have no ring.
            grudge = Shape::Alone.grudge(&masters, leader, &others, &mut testbed.rng);
        }

        self.dropped_before = testbed.net.dropped()?;
        let lonely = apply(testbed, &grudge)?;
        let words = format!(
            "partition {}: {} leads, kept from a majority {:?}",
            shape.word(),
            testbed.name(leader),
            testbed.names(&lonely)
        );

        Ok(Made::new(words, testbed.names(&lonely)))
    }

    async fn observed(&mut self, testbed: &mut Testbed) -> anyhow::Result<Option<String>> {
        let dropped = testbed.net.dropped()?.saturating_sub(self.dropped_before);
        Ok((dropped > 0).then(|| format!("{dropped} packets were kept from their receivers")))
    }

    async fn heal(&mut self, testbed: &mut Testbed) -> anyhow::Result<()> {
        Ok(testbed.net.heal()?)
    }
}

/// Makes a grudge the only one; gives the masters that it may keep from a leader with a
/// majority, who are marked first.
pub fn apply(testbed: &mut Testbed, grudge: &Grudge) -> anyhow::Result<Vec<usize>> {
    let lonely: Vec<usize> = testbed.net.doubtful(grudge).into_iter().collect();
    testbed.apart.mark(lonely.iter().copied());
    testbed.harm();
    testbed.net.apply(grudge)?;
    Ok(lonely)
}
