//! The record of the revisions at which each SLS last succeeded on a host.

use super::StateLab;
use super::kept::push_version;
use crate::support::backup_steps::{restore_backup, save_backup};
use anyhow::ensure;
use saltern_jepsen::disk::move_path;
use saltern_jepsen::real::SETTLE_TIMEOUT;

/// The command that runs a function on minion-1 through its masters.
const SALT_CALL: &str = "SALTERN_MINION_CONFIG=$LAB/minion-1/minion.yaml $LAB/bin/salt-call";

/// The command that lists the hosts without the current revision.
const LACKING: &str = "saltern minion revisions minion-1 --lacking";

#[tokio::test(flavor = "multi_thread")]
async fn only_a_good_run_of_an_sls_gives_a_host_its_fix() -> anyhow::Result<()> {
    let lab = StateLab::up(1, 1).await?;
    lab.write("salt/motd.sls", "motd: test.nop")?;
    push_version(&lab, 1)?;
    lab.shell.check_output(LACKING, 1, &["not recorded", "lacking on 1 of 1 minion"])?;
    lab.shell.run(&format!("salt minion-1 state.apply app && {LACKING}"))?;

    // Neither another SLS, nor a dry run, nor a part of the SLS counts.
    push_version(&lab, 2)?;
    for call in ["state.apply motd", "state.apply app test=True", "state.sls_id $LAB/app app"] {
        lab.shell.run(&format!("salt minion-1 {call}"))?;
        lab.shell.check_output(LACKING, 1, &["minion-1  app\n"])?;
    }
    lab.shell.run(&format!("{LACKING} --sls motd"))?;
    lab.shell.run(&format!("{SALT_CALL} state.apply app && {LACKING}"))?;

    // A failed run leaves the last good revision as it is.
    let good = newest_revision(&lab, "")?;
    lab.write("salt/app.sls", "broken: test.fail_without_changes")?;
    lab.push()?;
    lab.shell.run("! salt minion-1 state.apply app")?;
    lab.shell.check_output(LACKING, 1, &["minion-1  app, motd\n"])?;
    lab.shell.run(&format!("{LACKING} {good} && saltern minion show minion-1 | grep {good}"))?;

    // The revision outlasts the usual number of pushes.
    lab.shell
        .run("for n in $(seq 21); do echo $n > $LAB/salt/n; saltern files push $LAB/salt; done")?;
    lab.shell.run(&format!("saltern files log -o ndjson | grep {good} | grep '\"minions\":1'"))?;
    lab.shell.run("saltern files log | awk 'NR == 2 { print $NF }' | grep -x n").map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn an_sls_that_has_never_succeeded_lacks_every_revision() -> anyhow::Result<()> {
    let lab = StateLab::up(1, 1).await?;
    lab.write("salt/motd.sls", "motd: test.nop")?;
    lab.write("salt/app.sls", "ready: {cmd.run: [name: 'test -e $LAB/ready']}")?;
    lab.push()?;

    lab.shell.run("! salt minion-1 state.apply app")?;
    lab.shell.run("salt minion-1 state.apply motd")?;

    lab.shell.check_output(LACKING, 1, &["minion-1  app\n"])?;
    lab.shell
        .run(&format!("touch $LAB/ready && salt minion-1 state.apply app && {LACKING}"))
        .map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_pillar_is_recorded_and_a_token_sees_only_its_own_hosts() -> anyhow::Result<()> {
    let lab = StateLab::up(1, 2).await?;
    lab.write("salt/motd.sls", "motd: test.nop")?;
    lab.push()?;
    lab.write("pillar/top.sls", "base: {'*': [payroll]}")?;
    lab.write("pillar/payroll.sls", "version: 1")?;
    lab.shell.run("saltern files push $LAB/pillar --pillar && salt '*' state.apply motd")?;
    let first = newest_revision(&lab, "--pillar")?;

    lab.write("pillar/payroll.sls", "version: 2")?;
    lab.shell.run("saltern files push $LAB/pillar --pillar && salt minion-1 state.apply motd")?;
    let lacking = "saltern minion revisions --pillarenv base --lacking";
    lab.shell.check_output(lacking, 1, &["minion-2  motd", "lacking on 1 of 2 minions"])?;
    lab.shell.run(&format!("{lacking} {first} && saltern minion revisions --lacking"))?;
    lab.shell.run("saltern files log --pillar | grep payroll.sls")?;

    let token = lab.shell.run("saltern token create eve --role viewer --target minion-1")?;
    let as_eve = |command: &str| lab.shell.run(&format!("SALTERN_TOKEN={token} saltern {command}"));
    let hosts = as_eve("minion revisions 'minion-*'")?;
    ensure!(hosts.contains("minion-1") && !hosts.contains("minion-2"), "{hosts}");
    let log = as_eve("files log --pillar -o ndjson")?;
    ensure!(!log.contains("payroll") && log.matches("\"minions\":1").count() == 1, "{log}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_cluster_learns_what_its_hosts_have_applied_since() -> anyhow::Result<()> {
    let mut lab = StateLab::up(1, 1).await?;
    push_version(&lab, 1)?;
    lab.shell.run("salt minion-1 state.apply app")?;
    let archive = lab.path("backup.archive");
    save_backup(&lab.test_cluster, &[0], &archive)?;
    push_version(&lab, 2)?;
    lab.shell.run("salt minion-1 state.apply app")?;
    let lost = newest_revision(&lab, "")?;

    lab.test_cluster.kill_master(0)?;
    let data = lab.test_cluster.cluster.fleet.masters[0].data();
    move_path(&data, data.with_file_name("former"))?;
    restore_backup(&lab.test_cluster, 0, &archive)?;
    lab.test_cluster.start_master(0)?;
    lab.test_cluster.cluster.wait_for_serving(0, SETTLE_TIMEOUT).await?;

    lab.shell.retry(&format!("saltern minion revisions | grep '{lost} (no longer known)'"))?;
    lab.shell.check_output(LACKING, 1, &["minion-1  app\n"]).map(drop)
}

/// Returns the short id of the newest revision of the environment that `options` select.
fn newest_revision(lab: &StateLab, options: &str) -> anyhow::Result<String> {
    lab.shell.run(&format!("saltern files log {options} | awk 'NR == 2 {{ print $1 }}'"))
}
