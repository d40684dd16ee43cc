//! The first part of the demo: a tour of everyday commands on a healthy cluster.

use super::Voice;
use anyhow::Context;
use saltern_lab::fleet::bring_up::Cluster;
use saltern_lab::fleet::jobs;
use saltern_wire::api::{JobView, KeyView};
use saltern_wire::key::KeyState;
use saltern_wire::mine::MineEntry;
use saltern_wire::target::TargetKind;
use std::time::Duration;

/// The maximum time that one job of the tour may take.
const PATIENCE: Duration = Duration::from_secs(15);

/// Shows accepted keys, `test.ping`, `cmd.run`, targeting by grain and the mine, using different
/// masters.
///
/// Fails if a request fails or a targeted minion does not return.
pub async fn tell(cluster: &mut Cluster, narrator: &mut Voice) -> anyhow::Result<()> {
    keys(cluster, narrator).await?;
    ping(cluster, narrator).await?;
    command(cluster, narrator).await?;
    grain(cluster, narrator).await?;
    mine(cluster, narrator).await
}

/// Waits until every master has all minion keys as accepted, and prints the count for each master.
async fn keys(cluster: &mut Cluster, narrator: &mut Voice) -> anyhow::Result<()> {
    narrator.say("");
    narrator.say("The keys were accepted on master-1. Each master says what it holds:");

    let minions = cluster.fleet.minions.len();
    for master_index in 0..cluster.fleet.masters.len() {
        let name = cluster.fleet.masters[master_index].name.clone();
        let all_accepted = move |keys: &Vec<KeyView>| {
            keys.iter().filter(|key| key.state == KeyState::Accepted).count() == minions
        };
        let listed = cluster
            .wait(master_index, &format!("{name} to hold every key"), "/v1/keys", all_accepted)
            .await?;
        narrator.say(&format!("  {name}: {} accepted", listed.len()));
    }
    Ok(())
}

async fn ping(cluster: &Cluster, narrator: &mut Voice) -> anyhow::Result<()> {
    narrator.say("");
    narrator.say("$ saltern run '*' test.ping          (through master-2)");
    let view = run(cluster, 1, TargetKind::Glob, "*", "test.ping", &[]).await?;
    show(&view, narrator);
    Ok(())
}

async fn command(cluster: &Cluster, narrator: &mut Voice) -> anyhow::Result<()> {
    narrator.say("");
    narrator.say("$ saltern run minion-1 cmd.run 'uname -sr'");
    let view =
        run(cluster, 0, TargetKind::Glob, "minion-1", "cmd.run", &["uname -sr".into()]).await?;
    show(&view, narrator);
    Ok(())
}

async fn grain(cluster: &Cluster, narrator: &mut Voice) -> anyhow::Result<()> {
    narrator.say("");
    narrator
        .say("$ saltern run -G 'kernel:Linux' grains.get id          (through the last master)");
    let last = cluster.fleet.masters.len() - 1;
    let view =
        run(cluster, last, TargetKind::Grain, "kernel:Linux", "grains.get", &["id".into()]).await?;
    show(&view, narrator);
    Ok(())
}

/// Waits until one master has the mine data of every minion, and prints the first two entries.
async fn mine(cluster: &mut Cluster, narrator: &mut Voice) -> anyhow::Result<()> {
    narrator.say("");
    narrator.say(
        "$ saltern mine get '*' network.ip_addrs          (each minion reported to its own master; \
         asked of master-2)",
    );

    let minions = cluster.fleet.minions.len();
    let master_index = other(cluster);
    let path = "/v1/mine?kind=glob&target=%2A&function=network.ip_addrs";
    let is_complete = move |entries: &Vec<MineEntry>| entries.len() == minions;
    let entries =
        cluster.wait(master_index, "the mine data of every minion", path, is_complete).await?;

    for entry in entries.iter().take(2) {
        narrator.say(&format!("{}:\n    {}", entry.minion, entry.value));
    }

    if entries.len() > 2 {
        narrator.say(&format!("… and {} more", entries.len() - 2));
    }

    Ok(())
}

/// Returns the index of the second master, or 0 if there is only one master.
fn other(cluster: &Cluster) -> usize {
    usize::from(cluster.fleet.masters.len() > 1)
}

/// Runs a job through the master at `master_index` (or the last master, if there are fewer) and
/// waits for its returns. Fails if a targeted minion does not return.
async fn run(
    cluster: &Cluster,
    master_index: usize,
    kind: TargetKind,
    expression: &str,
    function: &str,
    arguments: &[saltern_wire::Value],
) -> anyhow::Result<JobView> {
    let mut client = cluster.client(master_index.min(cluster.fleet.masters.len() - 1));
    let job = jobs::job(kind, expression, function, arguments);
    let view = jobs::run(&mut client, &job, PATIENCE)
        .await
        .with_context(|| format!("{function} on {expression}"))?;
    anyhow::ensure!(
        view.missing.is_empty(),
        "{function} on {expression}: {} did not return: {}",
        view.missing[0].minion,
        view.missing[0].reason
    );
    Ok(view)
}

/// Prints each minion's return value, roughly as Salt does.
fn show(view: &JobView, narrator: &mut Voice) {
    for (minion, returned) in &view.returns {
        let value = match returned.value.as_str() {
            Some(text) => text.to_owned(),
            None if returned.value == serde_json::Value::Bool(true) => "True".to_owned(),
            None => returned.value.to_string(),
        };
        narrator.say(&format!("{minion}:\n    {value}"));
    }
}

/// Prints commands that the user can try while the demo's cluster keeps running.
pub fn how_to_go_on(cluster: &Cluster, narrator: &mut Voice) {
    let cli = cluster.fleet.binaries().cli.display().to_string();
    narrator.say("");
    narrator.say("The cluster goes on without its old leader. In another terminal:");
    narrator.say(&format!("  export SALTERN_SERVER={}", cluster.fleet.server_list()));
    narrator.say(&format!("  {cli} cluster status"));
    narrator.say(&format!("  {cli} run '*' cmd.run uptime"));
    narrator.say(&format!("  {cli} job list"));

    let tree = cluster.fleet.masters[0].dir.with_file_name("salt");
    if tree.exists() {
        narrator.say(&format!(
            "  {cli} files push {} && {cli} plan '*'      (after you have edited it)",
            tree.display()
        ));
    }

    narrator.say("Ctrl-C stops everything and removes the directory.");
}
