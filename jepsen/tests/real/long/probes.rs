//! The probes of a large fleet that confirms one guarded run.

use anyhow::ensure;
use saltern_api_types::JobState;
use saltern_fleet::jobs;
use saltern_fleet::swarm::Swarm;
use saltern_jepsen::real::{RealCluster, RealClusterOptions, SETTLE_TIMEOUT};
use serde_json::json;
use std::collections::BTreeMap;
use std::time::Duration;

const MINIONS: usize = 1000;

/// The time for all state runs, on two busy cores.
const RUNS_TIMEOUT: Duration = Duration::from_secs(600);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_thousand_minions_confirm_a_guarded_run_without_an_undo_or_a_clone() -> anyhow::Result<()>
{
    let options = RealClusterOptions { masters: 1, ..RealClusterOptions::default() };
    let test_cluster = RealCluster::start_masters_only(options).await?;
    let dir = tempfile::tempdir()?;
    let swarm = Swarm::attach(&test_cluster.cluster, dir.path().into(), MINIONS, "").await?;
    let mut client = test_cluster.cluster.client(0);

    let mut job = jobs::for_all("state.single", &[json!("file.managed"), json!("/guarded")]);
    job.keywords.insert("contents".into(), json!("confirmed"));
    job.keywords.insert("confirm_within".into(), json!(60));
    job.ttl_ms = Some(RUNS_TIMEOUT.as_secs() * 1000);
    let jid = jobs::submit(&mut client, &job).await?.jid;

    // Fast polling of a thousand returns would keep the master busier than the probes do.
    let poll = async {
        while !jobs::look_up(&mut client, jid)
            .await
            .is_ok_and(|view| view.summary.state == JobState::Done)
        {
            tokio::time::sleep(Duration::from_secs(2)).await;
        }
    };
    let _ = tokio::time::timeout(RUNS_TIMEOUT, poll).await;
    let view = jobs::look_up(&mut client, jid).await?;

    let mut failures = BTreeMap::<String, usize>::new();
    for returned in view.returns.values().filter(|returned| returned.retcode != 0) {
        *failures.entry(returned.value.to_string()).or_default() += 1;
    }
    for missing in &view.missing {
        *failures.entry(missing.reason.clone()).or_default() += 1;
    }
    let examples: Vec<_> = failures.iter().take(10).collect();
    ensure!(failures.is_empty(), "{} failed: {examples:#?}", failures.values().sum::<usize>());
    ensure!(view.returns.len() == MINIONS, "{} returns", view.returns.len());

    for minion in view.returns.keys() {
        let file = dir.path().join("roots").join(minion.as_str()).join("guarded");
        ensure!(file.exists(), "{minion} has lost its change");
    }

    // Each minion probes before and after its change.
    let probes = test_cluster.metric(0, "saltern_guard_probes_total")?;
    ensure!(probes >= (2 * MINIONS) as f64, "only {probes} probes");

    // The key of a clone would be blocked.
    let ping = jobs::run(&mut client, &jobs::for_all("test.ping", &[]), SETTLE_TIMEOUT).await?;
    let answers = ping.returns.values().filter(|returned| returned.success).count();
    ensure!(answers == MINIONS, "{answers} minions answer: {:?}", ping.missing.first());

    swarm.quit().await?;
    Ok(())
}
