//! The custom grains of a staged revision.

use super::StateLab;
use crate::support::shell::Shell;
use anyhow::ensure;
use saltern_jepsen::real::{RealCluster, RealClusterOptions};

#[tokio::test(flavor = "multi_thread")]
async fn only_its_plan_sees_a_staged_grain() -> anyhow::Result<()> {
    let setup = concat!(env!("CARGO_MANIFEST_DIR"), "/salt/setup");
    let installed = std::process::Command::new(setup).output()?;
    ensure!(installed.status.success(), "{installed:?}");
    let python = String::from_utf8(installed.stdout)?;
    let minion_extra = format!("salt_bridge: true\nsalt_python: {}\n", python.trim());
    let options = RealClusterOptions { masters: 1, minions: 1, minion_extra, ..Default::default() };
    let test_cluster = RealCluster::start_with(options).await?;
    let lab = StateLab { shell: Shell::of(&test_cluster)?, test_cluster };

    lab.write("salt/app.sls", "$LAB/app: {file.managed: [contents: 'in {{ grains.rack }}']}")?;
    lab.push()?;
    lab.shell.run("saltern files protect && echo nowhere >$LAB/app")?;
    lab.write("salt/_grains/rack.py", "def rack():\n    return {'rack': 'rack-7'}\n")?;
    lab.push()?;

    lab.shell.check_output("saltern plan minion-1 app -t 120; true", 0, &["in rack-7"])?;
    lab.shell.run("salt minion-1 grains.items >$LAB/grains && ! grep rack-7 $LAB/grains")?;

    lab.shell.run("saltern files promote --yes && salt minion-1 saltutil.sync_grains")?;
    lab.shell.retry("salt -G rack:rack-7 test.ping").map(drop)
}
