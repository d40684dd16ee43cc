//! The part of the demo that rolls out a broken change. The leader is killed in the second wave,
//! and the rollout must still stop at its failure budget and restore the previous revision.
//!
//! The change raises the number of workers. Only the first minion has room for them, so the first
//! wave passes. The demo counts on the minions' disks which of them have had the change.

use super::DemoNarrator;
use super::states::{CONFIG_FILE, DESIRED_CONFIG, ROOT, Terminal, wait_and_print_output};
use anyhow::Context;
use saltern_api_types::endpoints::{Endpoint, ListRollouts};
use saltern_fleet::bring_up::Cluster;
use saltern_fleet::probe::leader_of;
use saltern_model::rollout::RolloutStatus;
use serde::Serialize;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The number of failed minions at which the demo's rollout stops.
const BUDGET: usize = 2;

/// The fewest minions that show a rollout: the first wave, the budget, and one that is spared.
const MINIONS_MIN: usize = BUDGET + 2;

/// The broken content of the managed file.
const BROKEN_CONFIG: &str = "port = 8080\nworkers = 64\n";

/// The file that keeps a minion's health check from finishing. It makes sure that the leader dies
/// in the middle of the second wave, however fast the machine is.
const STARTING: &str = "starting";

/// The script that the state's health check runs, in the place of a service's health endpoint. It
/// succeeds if the file `room` allows as many workers as the managed file asks for. It waits while
/// the file [`STARTING`] exists.
const HEALTH_SCRIPT: &str = r#"cd "$(dirname "$0")"
while test -e starting; do sleep 0.1; done
workers=$(sed -n 's/^workers = //p' etc/shop.conf)
test "$workers" -le "$(cat room)" || { echo "out of memory with $workers workers"; exit 1; }
"#;

/// The result of the demo's rollout.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct RolloutReport {
    /// The status with which the rollout ended.
    pub status: RolloutStatus,
    /// The number of failed minions at which the rollout had to stop.
    pub budget: usize,
    /// The number of minions that had the change although they have no room for it.
    pub broken: usize,
    /// The number of minions that never had the change.
    pub spared: usize,
    /// Whether every minion has the previous configuration in the end.
    pub restored: bool,
}

impl RolloutReport {
    /// Returns whether the rollout broke as many minions as its budget allows, and restored them.
    pub fn passed(&self) -> bool {
        self.status == RolloutStatus::RolledBack && self.broken == self.budget && self.restored
    }
}

/// Rolls out the broken change, and kills the leader during the second wave. Then reverts the
/// change and unfreezes the rollout. Returns `None` if the cluster has too few minions for this.
///
/// Fails if a master cannot be started again, or if a request or a `saltern` command fails.
pub(crate) async fn demonstrate(
    cluster: &mut Cluster,
    narrator: &mut DemoNarrator,
) -> anyhow::Result<Option<RolloutReport>> {
    let roots: Vec<PathBuf> =
        cluster.fleet.minions.iter().map(|minion| minion.dir.join(ROOT)).collect();
    if roots.len() < MINIONS_MIN {
        narrator.print_line(&format!("\nTo see a rollout too, pass --minions {MINIONS_MIN}."));
        return Ok(None);
    }

    restart_masters(cluster, narrator).await?;
    for (number, root) in roots.iter().enumerate() {
        std::fs::write(root.join("shop-health"), HEALTH_SCRIPT)?;
        std::fs::write(root.join("room"), if number == 0 { "64" } else { "8" })?;
    }
    let second_wave = &roots[1..];
    for root in second_wave {
        std::fs::write(root.join(STARTING), "")?;
    }
    let reloads_before: Vec<usize> = roots.iter().map(|root| count_reloads(root)).collect();

    // Publish the change, and start to roll it out.
    narrator.print_line("Next: a change to 64 workers, for which only minion-1 has the memory.");
    let terminal = Terminal::of(cluster)?;
    let source = cluster.fleet.masters[0].dir.with_file_name("salt").join("shop.conf");
    std::fs::write(&source, BROKEN_CONFIG)?;
    terminal.run("files push salt", 0, narrator).await?;
    let plan = terminal.run("plan '*'", 0, narrator).await?;
    let line = format!("apply {plan} --waves 1,100% --budget {BUDGET} --yes");
    let mut following = terminal.start(&line, narrator)?;

    // Kill the leader as soon as a minion of the second wave has the change.
    while !second_wave.iter().any(|root| read(root, CONFIG_FILE) == BROKEN_CONFIG)
        && following.try_wait()?.is_none()
    {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let leader = leader_of(cluster).await?;
    let master = &mut cluster.fleet.masters[leader];
    if let Some(process) = master.process.take() {
        narrator.print_line(&format!("kill -9 {} ({}, the leader)", process.id(), master.name));
        process.kill();
    }
    for root in second_wave {
        std::fs::remove_file(root.join(STARTING))?;
    }

    narrator.show_progress("waiting for the rollout to end");
    let exit_stopped = 1;
    wait_and_print_output(following, exit_stopped, narrator).await?;

    let masters: Vec<usize> = (0..cluster.fleet.masters.len()).collect();
    let mut client = cluster.client_of(&masters);
    let rollouts = client.send(ListRollouts.consistent()).await?;
    let summary = rollouts.value.first().context("the demo's rollout is gone; this is a bug")?;
    terminal.run(&format!("rollout show {}", summary.id), 0, narrator).await?;

    // A minion reloads whenever its configuration changes.
    let spared = roots.iter().zip(reloads_before);
    let spared = spared.filter(|(root, before)| count_reloads(root) == *before).count();
    let report = RolloutReport {
        status: summary.status,
        budget: BUDGET,
        broken: (roots.len() - 1).saturating_sub(spared),
        spared,
        restored: roots.iter().all(|root| read(root, CONFIG_FILE) == DESIRED_CONFIG),
    };

    narrator.print_line("\nThe change is reverted, so that the minions can be released.");
    std::fs::write(&source, DESIRED_CONFIG)?;
    terminal.run("files push salt", 0, narrator).await?;
    terminal.run(&format!("unfreeze --rollout {} --yes", summary.id), 0, narrator).await?;
    Ok(Some(report))
}

/// Starts the masters that the demo has killed, and waits until the cluster can lose one again.
async fn restart_masters(cluster: &mut Cluster, narrator: &mut DemoNarrator) -> anyhow::Result<()> {
    let count = cluster.fleet.masters.len();
    for number in 0..count {
        if cluster.fleet.masters[number].process.is_none() {
            let name = &cluster.fleet.masters[number].name;
            narrator.print_line(&format!("\n{name} is started again."));
            cluster.fleet.start_master(number)?;
        }
    }

    // A rollout puts the minions that its master believes to be offline into its last wave.
    cluster.wait_for_voters(count).await?;
    let minions = cluster.fleet.minions.len();
    for number in 0..count {
        cluster.wait_for_connected(number, minions).await?;
    }
    Ok(())
}

/// Returns the content of `file` in a minion's `root`, which is empty if the file is missing.
fn read(root: &Path, file: &str) -> String {
    std::fs::read_to_string(root.join(file)).unwrap_or_default()
}

/// Returns how often the state `reload` has run in a minion's `root`.
fn count_reloads(root: &Path) -> usize {
    read(root, "reloads").lines().count()
}
