//! A stock minion whose host is ahead of a restored cluster.

use crate::fleet::{StockFleet, TIMEOUT, salt_call};
use anyhow::ensure;
use saltern_jepsen::disk::move_path;
use saltern_jepsen::real::SETTLE_TIMEOUT;
use saltern_lab::stock::Release;
use saltern_wait::Wait;
use serde_json::json;
use std::process::Command;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_a_restore_only_jobs_get_the_files_of_the_backup() -> anyhow::Result<()> {
    let mut fleet = StockFleet::start(1).await?;
    let mut minion = fleet.add_minion("web", Release::V3008, json!({})).await?;
    push_version(&fleet, 1)?;
    fleet.shell.run("saltern backup save $LAB/backup.archive")?;
    push_version(&fleet, 2)?;
    fleet.call("web", "state.apply app")?;
    minion.kill();
    restore(&mut fleet).await?;

    // The minion starts, and its `startup_states` fail. They would repair the file from any
    // source, including the minion's cache.
    fleet.shell.run("echo untouched >$LAB/app")?;
    minion.configure(json!({"startup_states": "sls", "sls_list": ["app"]}))?;
    minion.start()?;
    let has_ended = async || {
        ensure!(
            minion.log().contains("Returning information for job: req"),
            "the run has not ended"
        );
        Ok(())
    };
    Wait::here().within(TIMEOUT).until_ok(has_ended).await?;
    Wait::here().within(TIMEOUT).until_ok(async || fleet.call("web", "test.ping")).await?;

    // Nor does `salt-call` take the refusal for an empty tree.
    for arguments in [["state.apply", "app"], ["cp.list_master", "base"]] {
        let returned = salt_call(&minion, &arguments);
        ensure!(returned.is_err(), "{arguments:?} gives {returned:?}");
    }
    fleet.shell.run("grep -x untouched $LAB/app")?;

    // An operator's jobs work.
    fleet.shell.check_output("salt web cp.get_file_str salt://app.sls", 0, &["managed"])?;
    fleet.shell.run("salt web state.apply app queue=True && grep -x 1 $LAB/app")?;

    push_version(&fleet, 3)?;
    fleet.shell.run("saltern unfreeze --restore")?;
    salt_call(&minion, &["state.apply", "app", "queue=True"])?;
    fleet.shell.run("grep -x 3 $LAB/app").map(drop)
}

/// Pushes the SLS `app`, which writes `version` to `$LAB/app`.
fn push_version(fleet: &StockFleet, version: u32) -> anyhow::Result<()> {
    let sls = format!("$LAB/app: {{file.managed: [contents: '{version}']}}");
    fleet.shell.run(&format!("mkdir -p $LAB/salt && echo \"{sls}\" >$LAB/salt/app.sls"))?;
    fleet.shell.retry("saltern files push $LAB/salt").map(drop)
}

/// Replaces the master with one that is restored from `$LAB/backup.archive`.
pub async fn restore(fleet: &mut StockFleet) -> anyhow::Result<()> {
    fleet.real.kill_master(0)?;
    let lab = &fleet.real.cluster.fleet;
    let data = lab.masters[0].data();
    move_path(&data, data.with_file_name("former"))?;

    let mut restore = Command::new(&lab.binaries().master);
    restore.arg("restore").arg(fleet.dir().join("backup.archive")).args(lab.root_key_arguments());
    let restored = restore.arg("-c").arg(lab.masters[0].config()).output()?;
    ensure!(restored.status.success(), "{restored:?}");

    fleet.real.start_master(0)?;
    fleet.real.cluster.wait_for_serving(0, SETTLE_TIMEOUT).await?;
    fleet.wait_for_ports(0, true).await
}
