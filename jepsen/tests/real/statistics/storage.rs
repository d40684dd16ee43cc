//! Tests of the statistics on the masters' disks: a crash, a damaged database and a deleted key.

use anyhow::{Context, ensure};
use saltern_jepsen::real::{RealCluster, describe_output};
use saltern_store::dir::STATISTICS;
use saltern_wait::Wait;

const HOSTS: &str = "saltern_statistics_hosts";

/// Waits until the metric `name` has the value `expected` on the master with index `master`.
async fn wait_for_metric(
    test_cluster: &RealCluster,
    master: usize,
    name: &str,
    expected: f64,
) -> anyhow::Result<()> {
    Wait::here()
        .until_ok(async || {
            let value = test_cluster.metric(master, name)?;
            ensure!(value == expected, "{name} is {value} on master {}", master + 1);
            Ok(())
        })
        .await
}

/// Waits until every master has rows of every minion, and then kills the minions, so that no row
/// can be sent again.
async fn kill_minions_after_their_first_rows(test_cluster: &mut RealCluster) -> anyhow::Result<()> {
    let hosts = test_cluster.cluster.fleet.minions.len() as f64;
    for master in 0..test_cluster.cluster.fleet.masters.len() {
        wait_for_metric(test_cluster, master, HOSTS, hosts).await?;
    }

    for minion in &mut test_cluster.cluster.fleet.minions {
        minion.process.take().context("the minion is not running")?.kill();
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lone_master_keeps_the_rows_of_dead_hosts_through_a_crash_until_their_keys_are_deleted()
-> anyhow::Result<()> {
    let mut test_cluster = RealCluster::start(1, 2).await?;
    kill_minions_after_their_first_rows(&mut test_cluster).await?;

    test_cluster.kill_master(0)?;
    test_cluster.start_master(0)?;
    wait_for_metric(&test_cluster, 0, HOSTS, 2.0).await?;

    test_cluster.leader(0).await?;
    let deleted = test_cluster.saltern(&[0], &["key", "delete", "minion-1", "-y"])?;
    ensure!(deleted.status.success(), "{}", describe_output(&deleted));
    wait_for_metric(&test_cluster, 0, HOSTS, 1.0).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_master_replaces_a_damaged_database_with_a_copy_from_another_master() -> anyhow::Result<()>
{
    let mut test_cluster = RealCluster::start(3, 2).await?;
    kill_minions_after_their_first_rows(&mut test_cluster).await?;

    test_cluster.kill_master(2)?;
    let dir = test_cluster.cluster.fleet.masters[2].data().join(STATISTICS);
    std::fs::write(dir.join("CURRENT"), "nonsense")?;
    test_cluster.start_master(2)?;

    wait_for_metric(&test_cluster, 2, "saltern_statistics_resets_total", 1.0).await?;
    wait_for_metric(&test_cluster, 2, HOSTS, 2.0).await?;
    wait_for_metric(&test_cluster, 2, "saltern_statistics_copying", 0.0).await?;
    wait_for_metric(&test_cluster, 2, "saltern_statistics_storing", 1.0).await
}
