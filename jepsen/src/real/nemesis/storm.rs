//! Storms: all minions of the swarm at once, cut off or started anew, so that every master is
//! stormed.

use super::{Made, Nemesis};
use crate::real::inside::Absent;
use crate::real::testbed::Testbed;
use anyhow::Context;
use async_trait::async_trait;
use saltern_wire::testing::swarm::Figures;
use std::ops::Range;

/// What minions are told, in turn.
const ORDERS: [&str; 3] = ["cut all", "restart 50%", "restart all"];

/// Storms.
#[derive(Default)]
pub struct Storm {
    next: usize,
    before: Figures,
}

#[async_trait]
impl Nemesis for Storm {
    fn name(&self) -> &'static str {
        "storm"
    }

    fn possible(&self, testbed: &Testbed) -> Result<(), Absent> {
        if testbed.swarm.is_some() {
            Ok(())
        } else {
            Err(Absent("storm: no swarm in this run".into()))
        }
    }

    fn hold_ms(&self) -> Range<u64> {
        1_000..2_500
    }

    async fn make(&mut self, testbed: &mut Testbed) -> anyhow::Result<Made> {
        let order = ORDERS[self.next % ORDERS.len()];
        self.next += 1;
        testbed.harm();
        let swarm = testbed.swarm.as_mut().context("there is a swarm")?;
        self.before = swarm.figures().await?;
        let done = swarm.order(order).await?;
        Ok(Made::new(format!("storm: {order}, {} minions", done.minions), Default::default()))
    }

    async fn observed(&mut self, testbed: &mut Testbed) -> anyhow::Result<Option<String>> {
        let now = testbed.swarm.as_mut().context("there is a swarm")?.figures().await?;
        let dialled = now.dials.saturating_sub(self.before.dials);
        Ok((dialled > 0).then(|| format!("{dialled} sessions were dialled anew")))
    }

    async fn heal(&mut self, _testbed: &mut Testbed) -> anyhow::Result<()> {
        Ok(())
    }
}
