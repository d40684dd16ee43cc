//! Checks the documented differences from Salt's behaviour. Each difference comes with a shell
//! command that demonstrates it, and that command must succeed.

use crate::support::shell::Shell;
use anyhow::Context;
use saltern_jepsen::attack::permissions::between;
use saltern_jepsen::real::{RealCluster, RealClusterOptions};

const DIFFERENCES: &str = include_str!("../../../../ops/docs/reference/differences-from-salt.md");

/// Runs the shell command that demonstrates each item in the documented list of differences from
/// Salt (`DIFFERENCES`). Every command must succeed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_documented_difference_from_salt_is_real() -> anyhow::Result<()> {
    let minion_extra = "mine_functions: [no.such]\n".into();
    let mut test_cluster = RealCluster::start_with(RealClusterOptions {
        masters: 1,
        minions: 3,
        minion_extra,
        ..RealClusterOptions::default()
    })
    .await?;
    let shell = Shell::of(&test_cluster)?;

    // Some commands need a denied key. Restart one minion with a new key under its old id.
    let fleet = &mut test_cluster.cluster.fleet;
    fleet.minions[2].process.take().context("it runs")?.kill();
    std::fs::remove_dir_all(fleet.minions[2].data())?;
    fleet.start_minion(2)?;
    shell.retry("salt-key -l denied | grep minion-3")?;

    // Run the command in the HTML comment under each item of the document's list.
    let (_, list) = between(DIFFERENCES, "## Different behaviour", "\n## ")?
        .split_once("\n- ")
        .context("a list")?;
    for difference in list.split("\n- ") {
        let (line, _) = difference
            .split_once("<!-- check: ")
            .and_then(|(_, rest)| rest.split_once(" -->"))
            .with_context(|| format!("no command demonstrates this difference: {difference}"))?;
        shell.run(line)?;
    }

    Ok(())
}
