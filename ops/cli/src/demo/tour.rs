//! The first part of the demo: a tour of everyday commands on a healthy cluster.

use super::DemoNarrator;
use anyhow::Context;
use saltern_api_types::endpoints::{Endpoint, ListKeys, ListMine};
use saltern_api_types::query::MineQuery;
use saltern_api_types::{JobView, KeyView};
use saltern_fleet::bring_up::Cluster;
use saltern_fleet::jobs;
use saltern_model::key::KeyState;
use saltern_wire::mine::MineEntry;
use saltern_wire::target::{Target, TargetKind};
use std::time::Duration;

/// The maximum time that one job of the tour may take.
const JOB_TIMEOUT: Duration = Duration::from_secs(15);

/// Shows accepted keys, `test.ping`, `cmd.run`, targeting by grain and the mine, using different
/// masters.
///
/// Fails if a request fails or a targeted minion does not return.
pub(crate) async fn run_tour(
    cluster: &mut Cluster,
    narrator: &mut DemoNarrator,
) -> anyhow::Result<()> {
    show_keys(cluster, narrator).await?;
    show_ping(cluster, narrator).await?;
    show_cmd_run(cluster, narrator).await?;
    show_grain_targeting(cluster, narrator).await?;
    show_mine(cluster, narrator).await
}

/// Waits until every master has all minion keys as accepted, and prints the count for each master.
async fn show_keys(cluster: &mut Cluster, narrator: &mut DemoNarrator) -> anyhow::Result<()> {
    narrator.print_line("");
    narrator
        .print_line("The minion keys were accepted on master-1 and replicated to every master:");

    let minions = cluster.fleet.minions.len();
    for master_index in 0..cluster.fleet.masters.len() {
        let name = cluster.fleet.masters[master_index].name.clone();
        let all_accepted = move |keys: &Vec<KeyView>| {
            keys.iter().filter(|key| key.state == KeyState::Accepted).count() == minions
        };
        let listed = cluster
            .wait(master_index, &format!("{name} to have every key"), ListKeys, all_accepted)
            .await?;
        narrator.print_line(&format!("  {name}: {} accepted", listed.len()));
    }
    Ok(())
}

async fn show_ping(cluster: &Cluster, narrator: &mut DemoNarrator) -> anyhow::Result<()> {
    narrator.print_line("");
    narrator.print_line("$ saltern run '*' test.ping          (through master-2)");
    let view = run_job(cluster, 1, TargetKind::Glob, "*", "test.ping", &[]).await?;
    print_returns(&view, narrator);
    Ok(())
}

async fn show_cmd_run(cluster: &Cluster, narrator: &mut DemoNarrator) -> anyhow::Result<()> {
    narrator.print_line("");
    narrator.print_line("$ saltern run minion-1 cmd.run 'uname -sr'");
    let view =
        run_job(cluster, 0, TargetKind::Glob, "minion-1", "cmd.run", &["uname -sr".into()]).await?;
    print_returns(&view, narrator);
    Ok(())
}

async fn show_grain_targeting(
    cluster: &Cluster,
    narrator: &mut DemoNarrator,
) -> anyhow::Result<()> {
    narrator.print_line("");
    narrator.print_line(
        "$ saltern run -G 'kernel:Linux' grains.get id          (through the last master)",
    );
    let last = cluster.fleet.masters.len() - 1;
    let view =
        run_job(cluster, last, TargetKind::Grain, "kernel:Linux", "grains.get", &["id".into()])
            .await?;
    print_returns(&view, narrator);
    Ok(())
}

/// Waits until one master has the mine data of every minion, and prints the first two entries.
async fn show_mine(cluster: &mut Cluster, narrator: &mut DemoNarrator) -> anyhow::Result<()> {
    narrator.print_line("");
    narrator.print_line(
        "$ saltern minion mine '*' network.ip_addrs       (through master-2; each minion reported \
         to its own master)",
    );

    let minions = cluster.fleet.minions.len();
    let master_index = second_master_index(cluster);
    let call = ListMine.query(&MineQuery::new(Target::glob("*"), "network.ip_addrs"));
    let is_complete = move |entries: &Vec<MineEntry>| entries.len() == minions;
    let entries =
        cluster.wait(master_index, "the mine data of every minion", call, is_complete).await?;

    for entry in entries.iter().take(2) {
        narrator.print_line(&format!("{}:\n    {}", entry.minion, entry.value));
    }

    if entries.len() > 2 {
        narrator.print_line(&format!("… and {} more", entries.len() - 2));
    }

    Ok(())
}

/// Returns the index of the second master, or 0 if there is only one master.
fn second_master_index(cluster: &Cluster) -> usize {
    usize::from(cluster.fleet.masters.len() > 1)
}

/// Runs a job through the master at `master_index` (or the last master, if there are fewer) and
/// waits for its returns. Fails if a targeted minion does not return.
async fn run_job(
    cluster: &Cluster,
    master_index: usize,
    kind: TargetKind,
    expression: &str,
    function: &str,
    arguments: &[saltern_wire::Value],
) -> anyhow::Result<JobView> {
    let mut client = cluster.client(master_index.min(cluster.fleet.masters.len() - 1));
    let job = jobs::job(kind, expression, function, arguments);
    let view = jobs::run(&mut client, &job, JOB_TIMEOUT)
        .await
        .with_context(|| format!("cannot run {function} on {expression} in the demo"))?;
    anyhow::ensure!(
        view.missing.is_empty(),
        "minion {} did not return the demo's {function} job for {expression}: {}",
        view.missing[0].minion,
        view.missing[0].reason
    );
    Ok(view)
}

/// Prints each minion's return value, roughly as Salt does.
fn print_returns(view: &JobView, narrator: &mut DemoNarrator) {
    for (minion, returned) in &view.returns {
        let value = match returned.value.as_str() {
            Some(text) => text.to_owned(),
            None if returned.value == serde_json::Value::Bool(true) => "True".to_owned(),
            None => returned.value.to_string(),
        };
        narrator.print_line(&format!("{minion}:\n    {value}"));
    }
}

/// Prints commands that the user can try while the demo's cluster keeps running.
pub fn print_next_steps(cluster: &Cluster, narrator: &mut DemoNarrator) {
    let cli = cluster.fleet.binaries().cli.display().to_string();
    narrator.print_line("");
    narrator.print_line(
        "The cluster is still running, with a new leader. Try these commands in another terminal:",
    );
    narrator.print_line(&format!("  export SALTERN_SERVER={}", cluster.fleet.server_list()));
    narrator.print_line(&format!("  {cli} cluster status"));
    narrator.print_line(&format!("  {cli} run '*' cmd.run uptime"));
    narrator.print_line(&format!("  {cli} job list"));
    narrator.print_line(&format!("  {cli} event list"));
    narrator.print_line(&format!("  {cli} stats minion-1"));

    let tree = cluster.fleet.masters[0].dir.with_file_name("salt");
    if tree.exists() {
        narrator.print_line(&format!(
            "  {cli} files push {} && {cli} plan '*'      (after editing the states)",
            tree.display()
        ));
    }

    narrator.print_line("Press Ctrl-C to stop the cluster and remove its directory.");
}
