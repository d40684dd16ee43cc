//! Each difference from Salt's behaviour that is documented comes with a line of the shell, and
//! that line succeeds.

use crate::support::shell::Shell;
use anyhow::Context;
use saltern_jepsen::attack::rights::between;
use saltern_jepsen::real::{Wish, World};

const DIFFERENCES: &str = include_str!("../../../../ops/docs/reference/differences-from-salt.md");

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_documented_difference_is_one() -> anyhow::Result<()> {
    let minion_extra = "mine_functions: [no.such]\n".into();
    let mut world =
        World::of(Wish { masters: 1, minions: 3, minion_extra, ..Wish::default() }).await?;
    let shell = Shell::of(&world)?;
    let fleet = &mut world.cluster.fleet;
    fleet.minions[2].process.take().context("it runs")?.kill();
    std::fs::remove_dir_all(fleet.minions[2].data())?;
    fleet.start_minion(2)?;
    shell.until("salt-key -l denied | grep minion-3")?;

    let (_, list) = between(DIFFERENCES, "## In how they behave", "\n## ")?
        .split_once("\n- ")
        .context("a list")?;
    for difference in list.split("\n- ") {
        let (_, line) = difference
            .split_once("\n\n      ")
            .with_context(|| format!("no line shows this: {difference}"))?;
        shell.run(line)?;
    }

    Ok(())
}
