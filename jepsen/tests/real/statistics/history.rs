//! The history of a real minion through a move, the death of its master and a partition, and the
//! beacon and the function that read its samples.

use crate::support::shell::Shell;
use crate::support::{namespace, packet_filter};
use anyhow::{Context, ensure};
use saltern_api_types::endpoints::{Endpoint, ShowHostStatistics};
use saltern_api_types::query::HostGraphQuery;
use saltern_jepsen::real::{RealCluster, RealClusterOptions};
use saltern_system::clock::SystemClock;
use saltern_wait::Wait;
use saltern_wire::io::Clock;
use std::time::Duration;

const GAP_TEST: &str = "statistics::history::a_move_a_death_and_a_partition_leave_no_gap";

/// The time for which the minion is cut off before its restart, and again after it. Each period
/// has at least two samples.
const PARTITION_HALF: Duration = Duration::from_secs(30);

/// The command that runs a function on minion-1.
const SALT_CALL: &str = "SALTERN_MINION_CONFIG=$LAB/minion-1/minion.yaml salt-call";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_move_a_death_and_a_partition_leave_no_gap() -> anyhow::Result<()> {
    // The packet filter needs a network namespace, so the test runs itself again inside one.
    if !namespace::is_inside() {
        return packet_filter::run_inside(GAP_TEST);
    }

    packet_filter::bring_up()?;
    let mut test_cluster = start(3, "").await?;
    let shell = Shell::of(&test_cluster)?;
    let began_ms = wall_ms();
    wait_for_history(&test_cluster, &[0, 1, 2], began_ms).await?;

    // The minion moves to another master.
    let second = (test_cluster.master_of(0, "minion-1").await? + 1) % 3;
    let name = &test_cluster.cluster.fleet.masters[second].name;
    shell.retry(&format!("saltern minion move minion-1 --to {name}"))?;
    wait_for_history(&test_cluster, &[0, 1, 2], began_ms).await?;

    // That master dies, and misses the rows of the rest of the test.
    test_cluster.kill_master(second)?;
    let survivors = [(second + 1) % 3, (second + 2) % 3];
    wait_for_history(&test_cluster, &survivors, began_ms).await?;

    // The minion is cut off from all masters, and restarts in the meantime.
    let ports = test_cluster.cluster.fleet.ports();
    let ports = format!("{{ {}, {} }}", ports.publish, ports.session);
    packet_filter::drop_arriving(&format!(
        "tcp dport {ports} counter drop\ntcp sport {ports} counter drop"
    ))?;
    tokio::time::sleep(PARTITION_HALF).await;
    restart_minion(&mut test_cluster).await?;
    tokio::time::sleep(PARTITION_HALF).await;

    ensure!(packet_filter::dropped()? > 0, "the partition has dropped no packet");
    let spool = test_cluster.cluster.fleet.minions[0].data().join("statistics");
    ensure!(std::fs::read_dir(spool)?.next().is_some(), "no row waits on the minion's disk");

    packet_filter::heal()?;
    test_cluster.start_master(second)?;
    test_cluster.master_of(survivors[0], "minion-1").await?;
    wait_for_history(&test_cluster, &[0, 1, 2], began_ms).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_beacon_and_a_function_read_the_minions_own_samples() -> anyhow::Result<()> {
    let beacon = "beacons: {statistic: [{series: node_memory_MemTotal_bytes}, {above: 1}]}\n";
    let test_cluster = start(1, beacon).await?;
    let shell = Shell::of(&test_cluster)?;

    shell.retry(
        "saltern event list --tag 'salt/beacon/minion-1/statistic/firing' \
         | grep node_memory_MemTotal_bytes",
    )?;
    shell.retry("salt minion-1 statistics.sample node_load1 | grep node_load1")?;

    // With `--local`, the function takes a sample of its own.
    for call in [SALT_CALL.to_owned(), format!("{SALT_CALL} --local")] {
        let series = ["node_cpu_seconds_total{mode=\"idle\"}"];
        shell.check_output(&format!("{call} statistics.sample"), 0, &series)?;
        let refusal = ["is not a selector of series"];
        shell.check_output(&format!("{call} statistics.sample 'rate(a)'"), 1, &refusal)?;
    }
    Ok(())
}

/// Starts a cluster whose only minion samples every ten seconds, and has the further configuration
/// `minion_extra`.
async fn start(masters: usize, minion_extra: &str) -> anyhow::Result<RealCluster> {
    let minion_extra = format!("statistics_interval: 10\n{minion_extra}");
    let options =
        RealClusterOptions { masters, minions: 1, minion_extra, ..RealClusterOptions::default() };
    RealCluster::start_with(options).await
}

/// Stops the minion as its service manager would, and starts it again.
async fn restart_minion(test_cluster: &mut RealCluster) -> anyhow::Result<()> {
    let fleet = &mut test_cluster.cluster.fleet;
    let mut process = fleet.minions[0].process.take().context("the minion runs")?;
    process.terminate();
    process.wait(Duration::from_secs(60)).await.context("the minion has not stopped")?;
    Ok(fleet.start_minion(0)?)
}

/// Waits until each of `masters` has a graph of the minion without a gap, from `began_ms` to the
/// time of this call.
async fn wait_for_history(
    test_cluster: &RealCluster,
    masters: &[usize],
    began_ms: u64,
) -> anyhow::Result<()> {
    let until_ms = wall_ms();
    for master in masters {
        Wait::here()
            .until_ok(async || {
                let mut client = test_cluster.cluster.client(*master);
                let query = HostGraphQuery {
                    series: Some("node_load1".into()),
                    last: Some("15m".into()),
                    ..HostGraphQuery::default()
                };
                let host = client
                    .send(ShowHostStatistics { id: "minion-1".parse()? }.query(&query))
                    .await?;
                let graph = host.value.graphs.first().context("there is no graph")?;
                ensure!(graph.step_ms == 10_000, "each step has one sample: {graph:?}");

                // The step in which the period ends counts only once a later row has arrived.
                let start_ms = graph.start.unix_micros() / 1000;
                let step_of = |time_ms: u64| usize::try_from((time_ms - start_ms) / graph.step_ms);
                let values = &graph.lines[0].values;
                let (period, later) = values.split_at(values.len().min(step_of(until_ms)? + 1));
                ensure!(later.iter().any(Option::is_some), "master {master} has no new row");

                // A busy machine may delay a sample past one step.
                let period = &period[step_of(began_ms)?..];
                let has_gap = period.windows(2).any(|pair| pair.iter().all(Option::is_none));
                ensure!(!has_gap, "master {master} has a gap: {period:?}");
                anyhow::Ok(())
            })
            .await?;
    }
    Ok(())
}

fn wall_ms() -> u64 {
    SystemClock::new().wall_unix_micros() / 1000
}
