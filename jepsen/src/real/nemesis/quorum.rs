//! Quorum loss with recovery: the disks of a majority are gone for good, a survivor carries on
//! alone, and the other masters join anew.
//!
//! What only the lost disks held is lost with them, and `recover plan` says so. Before the disks
//! go, clients therefore pause until the survivor holds everything: then every acknowledged write
//! must survive.

use super::member::{empty, join_anew};
use super::{Made, Nemesis};
use crate::real::said;
use crate::real::testbed::{Testbed, UP_TIMEOUT};
use anyhow::{Context, ensure};
use async_trait::async_trait;
use saltern_wire::Value;
use std::ops::Range;
use std::time::Duration;

/// How long clients may take to finish what they are at, and the survivor to have everything.
const REST_TIMEOUT: Duration = Duration::from_secs(20);

/// A lost quorum.
#[derive(Default)]
pub struct Quorum {
    survivor: Option<usize>,
    seen: Option<String>,
}

#[async_trait]
impl Nemesis for Quorum {
    fn name(&self) -> &'static str {
        "quorum"
    }

    fn hold_ms(&self) -> Range<u64> {
        50..200
    }

    async fn make(&mut self, testbed: &mut Testbed) -> anyhow::Result<Made> {
        let survivor = testbed.follower().await;
        self.survivor = Some(survivor);
        testbed.apart.mark(0..testbed.masters());
        let rest = testbed.site.rest_all(REST_TIMEOUT).await;
        ensure!(rest.is_some(), "clients do not come to rest");

        holds_everything(testbed, survivor).await?;
        let lost: Vec<usize> =
            (0..testbed.masters()).filter(|number| *number != survivor).collect();
        for number in 0..testbed.masters() {
            testbed.kill(number);
        }

        for number in &lost {
            empty(&testbed.cluster.fleet.masters[*number].data())?;
        }

        let planned = testbed.command(survivor, &["recover", "plan"])?;
        ensure!(planned.status.success(), "{}", said(&planned));
        let plan = String::from_utf8_lossy(&planned.stdout).into_owned();
        let report = plan
            .lines()
            .find_map(|line| line.strip_prefix("report "))
            .context("there is a report")?;
        let report: Value = serde_json::from_str(report)?;
        let cluster = report["cluster"].as_str().context("it names the cluster")?.to_owned();
        let root_key = testbed.cluster.fleet.root_key();
        let words = ["recover", "apply", "--confirm", &cluster]
            .into_iter()
            .chain(root_key.iter().map(String::as_str));
        let applied = testbed.command(survivor, &words.collect::<Vec<_>>())?;
        ensure!(applied.status.success(), "{}", said(&applied));

        testbed.start(survivor)?;
        let status = testbed.cluster.wait_for_serving(survivor, UP_TIMEOUT).await?;
        let generation = status.master_list.0;
        self.seen = (generation > 1)
            .then(|| format!("{} serves alone in generation {generation}", testbed.name(survivor)));
        drop(rest);
        let words = format!(
            "quorum lost: {} disks are gone, {} recovers",
            lost.len(),
            testbed.name(survivor)
        );
        Ok(Made::new(words, testbed.names(&(0..testbed.masters()).collect::<Vec<_>>())))
    }

    async fn observed(&mut self, _testbed: &mut Testbed) -> anyhow::Result<Option<String>> {
        Ok(self.seen.clone())
    }

    async fn heal(&mut self, testbed: &mut Testbed) -> anyhow::Result<()> {
        let Some(survivor) = self.survivor.take() else { return Ok(()) };
        for number in (0..testbed.masters()).filter(|number| *number != survivor) {
            if testbed.cluster.fleet.masters[number].process.is_none() {
                join_anew(testbed, number).await.with_context(|| testbed.name(number))?;
                testbed.cluster.wait_for_serving(number, UP_TIMEOUT).await?;
            }
        }
        testbed.wait_for_voters().await
    }
}

/// Waits until one master has applied what all of them have.
async fn holds_everything(testbed: &Testbed, survivor: usize) -> anyhow::Result<()> {
    let end = testbed.site.now() + REST_TIMEOUT;
    loop {
        let mut newest = 0;
        for number in testbed.running() {
            let mut client = testbed.cluster.client(number);
            let answer = client.get::<Value>("/v1/config", "consistent=true").await;
            newest = answer.map_or(newest, |answer| answer.revision.0.max(newest));
        }

        let mut client = testbed.cluster.client(survivor);
        let held =
            client.get::<Value>("/v1/config", "").await.map_or(0, |answer| answer.revision.0);
        if newest > 0 && held >= newest {
            return Ok(());
        }

        ensure!(
            testbed.site.now() < end,
            "{} holds {held} of {newest} entries",
            testbed.name(survivor)
        );
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}
