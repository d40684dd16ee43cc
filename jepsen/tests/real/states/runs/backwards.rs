//! Runs whose revisions are older than those that the host has.

use super::StateLab;
use super::kept::{BLOCK, push_version};
use crate::states::orchestration::show;
use crate::support::backup_steps::{restore_backup, save_backup};
use anyhow::Context;
use saltern_jepsen::disk::move_path;
use saltern_jepsen::real::SETTLE_TIMEOUT;
use std::path::Path;

/// A part of the reason that a minion gives if a run would take it back from a recorded revision.
const REFUSAL: &str = "back from revision";

/// The command that runs a function on minion-1 through its masters.
const SALT_CALL: &str = "SALTERN_MINION_CONFIG=$LAB/minion-1/minion.yaml $LAB/bin/salt-call";

/// An orchestration that applies `app` after an event.
const LATE: &str = "
began: {salt.function: [name: cmd.run, tgt: minion-1, arg: ['touch $LAB/began']]}
go: {salt.wait_for_event: [name: shop/go, id_list: [minion-1], timeout: 600, require: [began]]}
apply: {salt.state: [tgt: minion-1, sls: [app], queue: true, require: [go]]}
";

/// A schedule for that orchestration, whose time does not come during a test.
const SCHEDULE: &str =
    "schedule: {late: {function: state.orchestrate, args: [late], cron: '0 0 29 2 *'}}";

#[tokio::test(flavor = "multi_thread")]
async fn a_waiting_orchestration_does_not_undo_a_rollout() -> anyhow::Result<()> {
    let lab = StateLab::up(1, 1).await?;
    lab.write("salt/late.sls", LATE)?;
    push_version(&lab, 1)?;
    lab.write("automation.yaml", SCHEDULE)?;
    lab.shell.run("saltern automation push $LAB/automation.yaml --yes")?;
    lab.shell.run("saltern automation run late")?;
    lab.shell.retry("test -e $LAB/began")?;
    let jid =
        lab.shell.retry("saltern orchestration list -o table | grep -om1 '^[0-9]\\{20\\}'")?;

    push_version(&lab, 2)?;
    let fix = plan(&lab, "")?;
    let options = "--waves 100% --healthy-for 0s --soak 0s --yes";
    lab.shell.run(&format!("saltern apply {fix} {options} && grep -x 2 $LAB/app"))?;

    lab.shell.run("salt minion-1 event.send shop/go")?;
    lab.shell.check_output(&format!("saltern orchestration follow {jid}"), 1, &[])?;
    let view = show(&lab.shell, &jid)?;
    let step = view.steps.iter().flat_map(|step| &step.jids).max().context("no step has a job")?;
    lab.shell.run(&format!("saltern job show {step} -o json | grep '{REFUSAL}'"))?;
    lab.shell.run("grep -x 2 $LAB/app").map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_plan_is_refused_and_only_a_rollback_goes_back() -> anyhow::Result<()> {
    let lab = StateLab::up(1, 1).await?;
    push_version(&lab, 1)?;
    let first = lab.shell.run("saltern files log | awk 'NR == 2 { print $1 }'")?;
    let old = plan(&lab, "")?;

    // A run of `salt-call` is recorded like a job.
    push_version(&lab, 2)?;
    lab.shell.run(&format!("{SALT_CALL} state.apply app"))?;
    lab.shell.check_output(&format!("saltern apply {old}"), 1, &[REFUSAL, "make a new plan"])?;
    lab.shell.run("grep -x 2 $LAB/app")?;

    // The current revision is accepted again after a plan at an earlier one.
    let back = plan(&lab, &format!("--at {first}"))?;
    lab.shell.run(&format!("saltern apply {back} -t 120 && grep -x 1 $LAB/app"))?;
    lab.shell.run("salt minion-1 state.apply app && grep -x 2 $LAB/app")?;

    lab.shell.run("saltern files rollback --yes")?;
    lab.shell.run("salt minion-1 state.apply app && grep -x 1 $LAB/app").map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_deployment_is_refused_after_a_newer_revision_was_applied() -> anyhow::Result<()> {
    let mut lab = StateLab::up(1, 1).await?;
    lab.write("salt/block.sls", BLOCK)?;
    push_version(&lab, 1)?;

    // The deployment waits for the offline minion, and then behind another run.
    lab.test_cluster.cluster.fleet.minions[0].process = None;
    lab.shell.run("saltern run --queue 1h --async minion-1 state.apply block")?;
    let jid = lab.shell.start_job("minion-1 state.deploy app")?;
    push_version(&lab, 2)?;
    lab.test_cluster.cluster.fleet.start_minion(0)?;
    lab.shell.retry("test -e $LAB/began")?;

    lab.shell.run("salt minion-1 state.apply app concurrent=True && touch $LAB/gate")?;

    lab.shell.retry(&format!("saltern job show {jid} -o json | grep '{REFUSAL}'"))?;
    lab.shell.run("grep -x 2 $LAB/app").map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_plan_from_before_the_pillar_is_refused() -> anyhow::Result<()> {
    let lab = StateLab::up(1, 1).await?;
    push_version(&lab, 1)?;
    let old = plan(&lab, "")?;

    lab.write("first/top.sls", "base: {'*': [data]}")?;
    lab.write("first/data.sls", "port: 80")?;
    lab.shell.run("saltern files push $LAB/first --pillar && salt minion-1 state.apply app")?;

    let parts = [REFUSAL, "of pillar/base"];
    lab.shell.check_output(&format!("saltern apply {old}"), 1, &parts).map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_minions_schedule_does_not_revert_its_host_after_a_restore() -> anyhow::Result<()> {
    let mut lab = StateLab::up(1, 1).await?;
    push_version(&lab, 1)?;
    let own = "schedule.add enforce function=state.apply job_args=[app] seconds=2";
    lab.shell.run(&format!("saltern run minion-1 -t 120 {own}"))?;
    let archive = lab.path("backup.archive");
    save_backup(&lab.test_cluster, &[0], &archive)?;
    push_version(&lab, 2)?;
    lab.shell.retry("grep -x 2 $LAB/app")?;
    lab.shell.run("saltern freeze minion-1 --reason failover")?;

    restore(&mut lab, &archive).await?;

    // The restore's freeze leaves out the schedule's runs, and also those that cron could start.
    let left_out = "frozen for automatic runs by a restore or recovery";
    lab.shell.retry(&format!(
        "for jid in $(saltern job list --scheduled -o table | grep -o '[0-9]\\{{20\\}}'); do \
         saltern job show $jid -o json; done | grep 'Left out: .*{left_out}'"
    ))?;
    let local = format!("! {SALT_CALL} state.apply app queue=True");
    lab.shell.check_output(&local, 0, &[left_out])?;
    lab.shell.run("grep -x 2 $LAB/app && saltern unfreeze --restore")?;
    lab.shell.check_output(&local, 0, &[REFUSAL])?;

    lab.shell.retry(
        "for jid in $(saltern job list --scheduled -o table | grep -o '[0-9]\\{20\\}'); do \
         saltern job show $jid -o json; done | grep 'publish the newer revision again'",
    )?;
    lab.shell.run("grep -x 2 $LAB/app")?;

    // An operator may apply what the restored cluster has.
    lab.shell.run("salt minion-1 state.apply app queue=True && grep -x 1 $LAB/app").map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn scheduled_functions_and_startup_states_get_no_files_after_a_restore() -> anyhow::Result<()>
{
    let mut lab = StateLab::up(1, 1).await?;
    lab.write("salt/job.sh", "#!/bin/sh\ntouch $LAB/script-ran")?;
    push_version(&lab, 1)?;
    let archive = lab.path("backup.archive");
    save_backup(&lab.test_cluster, &[0], &archive)?;
    restore(&mut lab, &archive).await?;

    let minion = &mut lab.test_cluster.cluster.fleet.minions[0];
    minion.process.take().context("the minion is not running")?.kill();
    minion.environment.insert("SALTERN_MINION_STARTUP_STATES".into(), "sls".into());
    minion.environment.insert("SALTERN_MINION_SLS_LIST".into(), "app".into());
    lab.test_cluster.cluster.fleet.start_minion(0)?;
    lab.shell.retry("grep 'startup_states wait' $LAB/minion-1/log")?;

    // A function that needs no master still runs.
    for schedule in [
        "script function=cmd.script job_args=[salt://job.sh]",
        "local function=file.touch job_args=[$LAB/local-ran]",
    ] {
        lab.shell.run(&format!("saltern run minion-1 -t 120 schedule.add {schedule} seconds=2"))?;
    }
    lab.shell.retry(
        "for jid in $(saltern job list --scheduled -o table | grep -o '[0-9]\\{20\\}'); do \
         saltern job show $jid -o json; done | grep 'a scheduled run gets no files or pillar'",
    )?;
    lab.shell.retry("test -e $LAB/local-ran")?;
    lab.shell.run("test ! -e $LAB/script-ran && test ! -e $LAB/app")?;

    lab.shell.run("saltern unfreeze --restore")?;
    lab.shell.retry("test -e $LAB/script-ran")?;
    lab.shell.retry("grep -x 1 $LAB/app").map(drop)
}

/// Replaces the master with one that is restored from `archive`, and waits for the minion.
async fn restore(lab: &mut StateLab, archive: &Path) -> anyhow::Result<()> {
    lab.test_cluster.kill_master(0)?;
    let data = lab.test_cluster.cluster.fleet.masters[0].data();
    move_path(&data, data.with_file_name("former"))?;
    restore_backup(&lab.test_cluster, 0, archive)?;
    lab.test_cluster.start_master(0)?;
    lab.test_cluster.cluster.wait_for_serving(0, SETTLE_TIMEOUT).await?;
    lab.test_cluster.cluster.wait_for_connected(0, 1).await?;
    Ok(())
}

/// Makes a plan for the SLS `app` with further `options`, and returns its id.
fn plan(lab: &StateLab, options: &str) -> anyhow::Result<String> {
    lab.shell.run(&format!(
        "saltern plan minion-1 app -t 120 {options} 2>&1 | grep -oPm1 'saltern apply \\K\\S+'"
    ))
}
