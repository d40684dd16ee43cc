//! `saltern stats` against a real master and minions that sample this machine.

use crate::cli::api::{saltern, text};
use anyhow::ensure;
use saltern_api_types::statistics::{GroupStatistics, HostStatistics, MarkKind, Ranking};
use saltern_jepsen::real::{RealCluster, RealClusterOptions, describe_output};
use saltern_wait::Wait;
use std::process::Output;

/// Parses the JSON output of a command. Fails if the command has failed.
fn parse<T: serde::de::DeserializeOwned>(output: &Output) -> anyhow::Result<T> {
    ensure!(output.status.success(), "{}", describe_output(output));
    Ok(serde_json::from_slice(&output.stdout)?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stats_shows_hosts_groups_and_rankings_within_the_scope_of_a_token() -> anyhow::Result<()> {
    let test_cluster = RealCluster::start_with(RealClusterOptions {
        masters: 1,
        minions: 2,
        minion_extra: "statistics: true\nstatistics_interval: 10\n".into(),
        ..RealClusterOptions::default()
    })
    .await?;
    let run = |line: &str| test_cluster.saltern(&[0], &line.split(' ').collect::<Vec<_>>());

    // The usage of the processors needs two samples of each host.
    Wait::here()
        .until_ok(async || {
            let ranking: Ranking = parse(&run("stats --top cpu -o json")?)?;
            ensure!(ranking.hosts.len() == 2, "{ranking:?}");
            Ok(())
        })
        .await?;

    // A host has graphs, on which a failed state run is marked.
    run("run minion-1 state.single test.fail_without_changes broken")?;
    Wait::here()
        .until_ok(async || {
            let host: HostStatistics = parse(&run("stats minion-1 --since 15m -o json")?)?;
            ensure!(host.graphs.iter().any(|graph| graph.name == "cpu"), "{host:?}");
            ensure!(
                host.marks.iter().any(|mark| mark.kind == MarkKind::FailedStateRun),
                "{host:?}"
            );
            Ok(())
        })
        .await?;

    for (line, exit, expected) in [
        ("stats minion-1", 0, "Load average"),
        ("stats minion-*", 0, "Average and maximum of 2 of 2 minions"),
        ("stats minion-1 --series node_load15 -o table", 0, "node_load15"),
        ("stats minion-1 --graph cpus", 2, "there is no graph"),
        ("stats minion-1 --until 3d", 1, "has no such samples in this period"),
        ("stats minion-* --until 3d", 1, "there are no such samples of the hosts that match"),
        ("stats minion-9", 2, "minion minion-9 not found"),
        ("stats web-*", 2, "no minion matches"),
        ("stats --since 36d", 64, "cannot show a period of 36d"),
    ] {
        let output = run(line)?;
        let printed = describe_output(&output);
        ensure!(output.status.code() == Some(exit), "{line}: {printed}");
        ensure!(printed.contains(expected), "{line}: {printed}");
    }

    // A token for one minion learns nothing about the other, not even that it exists.
    let token = text(&run("token create small --role viewer --target minion-1")?);
    let limited =
        |line: &str| saltern(&test_cluster, 0, &token, &line.split(' ').collect::<Vec<_>>());
    let group: GroupStatistics = parse(&limited("stats -o json")?)?;
    assert_eq!((group.matched, group.reporting), (1, 1));
    let ranking: Ranking = parse(&limited("stats --top memory -o json")?)?;
    assert_eq!((ranking.matched, ranking.hosts.len()), (1, 1));
    assert_eq!(limited("stats minion-2")?.status.code(), Some(77));
    Ok(())
}
