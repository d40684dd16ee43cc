//! A stock minion whose master's clock jumps. The minion ignores publications whose serial numbers,
//! which follow the cluster's time, do not increase.

use crate::fleet::{StockFleet, TIMEOUT};
use saltern_jepsen::disk::move_path;
use saltern_jepsen::real::SETTLE_TIMEOUT;
use saltern_jepsen::real::nemesis::clock;
use saltern_lab::stock::Release;
use saltern_wait::Wait;
use serde_json::json;
use std::process::Command;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stock_minion_runs_jobs_during_a_jump_and_after_a_restore() -> anyhow::Result<()> {
    let mut fleet = StockFleet::start(1).await?;

    // With the recommended `recon_max`, the minion reconnects within 2 s instead of 11 s.
    let _minion = fleet.add_minion("web", Release::V3008, json!({"recon_max": 1000})).await?;
    fleet.shell.run("saltern backup save $LAB/backup.archive")?;

    // The minion's own clock stays right, and its events still count.
    fleet.real.kill_master(0)?;
    let master = &mut fleet.real.cluster.fleet.masters[0];
    master.environment.extend(clock::environment(&master.dir.to_string_lossy())?);
    clock::set_skew(&master.dir, "+365d")?;
    start_master(&mut fleet).await?;
    assert_eq!(fleet.call("web", "event.send during/jump")?, true);
    fleet.shell.run("saltern cluster confirm-clock --yes")?;
    assert_eq!(fleet.call("web", "test.ping")?, true);

    fleet.real.kill_master(0)?;
    let lab = &fleet.real.cluster.fleet;
    let data = lab.masters[0].data();
    move_path(&data, data.with_file_name("former"))?;
    let mut restore = Command::new(&lab.binaries().master);
    restore.arg("restore").arg(fleet.dir().join("backup.archive")).args(lab.root_key_arguments());
    let restored = restore.arg("-c").arg(lab.masters[0].config()).output()?;
    anyhow::ensure!(restored.status.success(), "{restored:?}");

    clock::set_skew(&lab.masters[0].dir, clock::NO_SKEW)?;
    start_master(&mut fleet).await
}

/// Starts the master, and waits until the minion runs a job.
async fn start_master(fleet: &mut StockFleet) -> anyhow::Result<()> {
    fleet.real.start_master(0)?;
    fleet.real.cluster.wait_for_serving(0, SETTLE_TIMEOUT).await?;
    Wait::here().within(TIMEOUT).until_ok(async || fleet.call("web", "test.ping")).await.map(drop)
}
