//! Permanent quorum loss and recovery. The disks of all masters but one are wiped, the survivor
//! recovers the cluster alone, and the other masters join it as new members.
//!
//! Entries that only the wiped disks held are lost, as `recover plan` warns. Clients therefore
//! pause before the wipe until the survivor has every entry. With that precaution, every
//! acknowledged write must survive.

use super::member::{delete_contents, wipe_and_join};
use super::{InjectedFault, Nemesis};
use crate::real::describe_output;
use crate::real::testbed::{Testbed, UP_TIMEOUT};
use anyhow::{Context, ensure};
use async_trait::async_trait;
use saltern_api_types::endpoints::{Endpoint, ListSettings, UnfreezeCluster};
use saltern_wait::Wait;
use saltern_wire::Value;
use std::ops::Range;
use std::time::Duration;

/// The maximum time for clients to finish their current operations, and for the survivor to catch
/// up.
const QUIESCE_TIMEOUT: Duration = Duration::from_secs(20);

/// A nemesis that wipes all masters but one and recovers the cluster from that survivor.
#[derive(Default)]
pub struct QuorumLoss {
    /// The index of the master that keeps its data.
    survivor: Option<usize>,
    /// The evidence that the survivor recovered the cluster, if it did.
    evidence: Option<String>,
}

#[async_trait]
impl Nemesis for QuorumLoss {
    fn name(&self) -> &'static str {
        "quorum"
    }

    fn hold_ms(&self) -> Range<u64> {
        50..200
    }

    /// Destroys the data of all masters but one follower, and recovers the cluster from that
    /// survivor with `saltern-master recover`. No master has a quorum meanwhile, so all are marked
    /// as isolated.
    async fn inject(&mut self, testbed: &mut Testbed) -> anyhow::Result<InjectedFault> {
        let survivor = testbed.choose_follower().await;
        self.survivor = Some(survivor);
        testbed.isolated.mark(0..testbed.masters());

        // Pause the clients, and let the survivor catch up so that no acknowledged write is lost.
        let clients_paused = testbed.context.pause_clients(QUIESCE_TIMEOUT).await;
        ensure!(clients_paused.is_some(), "the clients did not pause in time");
        wait_until_caught_up(testbed, survivor).await?;

        // Kill all masters, and wipe all but the survivor.
        let wiped: Vec<usize> =
            (0..testbed.masters()).filter(|number| *number != survivor).collect();
        for number in 0..testbed.masters() {
            testbed.kill(number);
        }

        for number in &wiped {
            delete_contents(&testbed.cluster.fleet.masters[*number].data())?;
        }

        // Recover as an operator would. `recover apply` needs the cluster id that the plan reports.
        let planned = testbed.run_master_command(survivor, &["recover", "plan"])?;
        ensure!(planned.status.success(), "{}", describe_output(&planned));
        let plan = String::from_utf8_lossy(&planned.stdout).into_owned();
        let report = plan
            .lines()
            .find_map(|line| line.strip_prefix("report "))
            .context("`recover plan` printed no report")?;
        let report: Value = serde_json::from_str(report)?;
        let cluster =
            report["cluster"].as_str().context("the report has no cluster id")?.to_owned();
        let root_key = testbed.cluster.fleet.root_key_arguments();
        let mut args = vec!["recover", "apply", "--confirm", cluster.as_str()];
        args.extend(root_key.iter().map(String::as_str));
        let applied = testbed.run_master_command(survivor, &args)?;
        ensure!(applied.status.success(), "{}", describe_output(&applied));

        // The survivor must now serve alone. Recovery raises the generation number of the master
        // list, which proves that it happened. Then the clients may resume.
        testbed.start(survivor)?;
        let status = testbed.cluster.wait_for_serving(survivor, UP_TIMEOUT).await?;
        let generation = status.master_list.0;
        self.evidence = (generation > 1)
            .then(|| format!("{} serves alone in generation {generation}", testbed.name(survivor)));
        let mut client = testbed.cluster.client(survivor);
        client.send(UnfreezeCluster).await.context("cannot unfreeze the recovered cluster")?;
        drop(clients_paused);

        let description = format!(
            "quorum lost: {} disks are gone, {} recovers",
            wiped.len(),
            testbed.name(survivor)
        );
        Ok(InjectedFault::new(
            description,
            testbed.names(&(0..testbed.masters()).collect::<Vec<_>>()),
        ))
    }

    async fn evidence(&mut self, _testbed: &mut Testbed) -> anyhow::Result<Option<String>> {
        Ok(self.evidence.clone())
    }

    async fn heal(&mut self, testbed: &mut Testbed) -> anyhow::Result<()> {
        let Some(survivor) = self.survivor.take() else { return Ok(()) };
        for number in (0..testbed.masters()).filter(|number| *number != survivor) {
            if testbed.cluster.fleet.masters[number].process.is_none() {
                wipe_and_join(testbed, number).await.with_context(|| testbed.name(number))?;
                testbed.cluster.wait_for_serving(number, UP_TIMEOUT).await?;
            }
        }
        testbed.wait_for_voters().await
    }
}

/// Waits until `survivor` has applied every log entry that a consistent read on any master
/// reflects.
///
/// Fails if that takes longer than [`QUIESCE_TIMEOUT`].
async fn wait_until_caught_up(testbed: &Testbed, survivor: usize) -> anyhow::Result<()> {
    let mut wait = Wait::new("the survivor catches up")
        .within(QUIESCE_TIMEOUT)
        .every(Duration::from_millis(50));
    loop {
        let mut newest = 0;
        for number in testbed.running() {
            let mut client = testbed.cluster.client(number);
            let response = client.send(ListSettings.consistent().undecoded()).await;
            newest = response.map_or(newest, |response| response.log_index.0.max(newest));
        }

        let mut client = testbed.cluster.client(survivor);
        let applied =
            client.send(ListSettings.undecoded()).await.map_or(0, |response| response.log_index.0);
        if newest > 0 && applied >= newest {
            return Ok(());
        }

        let name = testbed.name(survivor);
        wait.pause(format!("{name} holds {applied} of {newest} entries")).await?;
    }
}
