//! The part of the demo that shows the statistics of a host, which the masters have collected while
//! the other parts ran.

use super::DemoNarrator;
use super::states::Terminal;
use anyhow::Context;
use saltern_api_types::endpoints::ShowHostStatistics;
use saltern_api_types::statistics::HostStatistics;
use saltern_fleet::bring_up::Cluster;

/// The configuration with which the demo's minions sample often enough to fill a graph quickly.
pub(super) const MINION_CONFIG: &str = "statistics_interval: 10\n";

/// Waits until a master has a graph of minion-1's processors, and draws it in the terminal.
///
/// Fails if the graph does not appear, or if `saltern stats` fails.
pub(super) async fn demonstrate(
    cluster: &mut Cluster,
    narrator: &mut DemoNarrator,
) -> anyhow::Result<()> {
    // The command may reach any master, and each needs two samples for a rate.
    narrator.show_progress("waiting for the statistics of minion-1");
    let masters = cluster.fleet.masters.iter().enumerate();
    let running: Vec<usize> =
        masters.filter(|(_, master)| master.process.is_some()).map(|(index, _)| index).collect();
    let has_graph = |host: &HostStatistics| host.graphs.iter().any(|graph| graph.name == "cpu");
    for index in running {
        let call = ShowHostStatistics { id: "minion-1".parse()? };
        cluster.wait(index, "the graphs of minion-1", call, has_graph).await?;
    }

    narrator.print_line("");
    narrator.print_line(
        "Meanwhile, the minions have sent their statistics. All of them measure this machine.",
    );
    let exit_success = 0;
    Terminal::of(cluster)?
        .run("stats minion-1 --graph cpu", exit_success, narrator)
        .await
        .context("cannot show the statistics of minion-1")?;
    Ok(())
}
