//! Orchestrations whose masters are replaced or restored. The minions' own records show which steps
//! have run.

use super::{GATED, check_ran, check_reason, push, show, start_gated, statuses};
use crate::support::backup_steps::{restore_backup, save_backup};
use crate::support::shell::{Shell, check_command_output};
use anyhow::Context;
use saltern_jepsen::disk::move_path;
use saltern_jepsen::real::{RealCluster, SETTLE_TIMEOUT};
use saltern_model::automation::orchestration::{OrchestrationStatus, StepStatus};
use std::process::Stdio;

/// Twenty steps that take turns on two minions.
const TWENTY: &str = "\
{% for number in range(1, 21) %}
step {{ number }}:
  salt.state:
    - tgt: minion-{{ 1 + number % 2 }}
    - sls: note
    - pillar: {number: {{ number }}}
    - timeout: 600
    - failhard: True
{% endfor %}
";

/// A state that records its step, and then waits for as long as that step has a gate.
const NOTE: &str = "\
note:
  cmd.run:
    - name: echo {{ pillar.number }} >> LAB/ran; while [ -e LAB/gate-{{ pillar.number }} ];
        do sleep 0.1; done
";

/// The steps during which a master is lost.
const GATES: [usize; 3] = [5, 10, 15];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn twenty_steps_run_once_while_all_three_masters_are_replaced() -> anyhow::Result<()> {
    let mut test_cluster = RealCluster::start(3, 2).await?;
    let shell = Shell::of(&test_cluster)?;
    push(&shell, &[("twenty.sls", TWENTY), ("note.sls", NOTE)])?;
    for gate in GATES {
        shell.run(&format!("touch $LAB/gate-{gate}"))?;
    }

    let line = "salt-run state.orchestrate twenty";
    let salt_run = shell.command(line).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;

    // The new masters must use the revision of the start, which is no longer the current one.
    shell.retry("grep -x 1 $LAB/ran")?;
    push(&shell, &[("twenty.sls", ""), ("note.sls", "note: test.fail_without_changes")])?;

    let mut former = vec![0, 1, 2];
    for gate in GATES {
        shell.retry(&format!("grep -x {gate} $LAB/ran"))?;

        // Lose the leader, unless it has been replaced already.
        let leader = test_cluster.leader(0).await?;
        let victim = former.remove(former.iter().position(|each| *each == leader).unwrap_or(0));
        test_cluster.kill_master(victim)?;

        // The following steps run while the cluster changes its members.
        shell.run(&format!("rm $LAB/gate-{gate}"))?;
        let fleet = &test_cluster.cluster.fleet;
        shell.remove_master(&fleet.masters[victim].name)?;
        std::fs::remove_dir_all(fleet.masters[victim].data())?;
        fleet.join(victim, &shell.retry("saltern cluster join-token")?)?;
        test_cluster.start_master(victim)?;
        test_cluster.cluster.wait_for_voters(3).await?;
    }

    check_command_output(line, &salt_run.wait_with_output()?, 0, &["Succeeded: 20"])?;
    let in_order: Vec<String> = (1..=20).map(|number| number.to_string()).collect();
    check_ran(&shell, "ran", &in_order.join(" "))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_cluster_repeats_no_step() -> anyhow::Result<()> {
    let mut test_cluster = RealCluster::start(1, 1).await?;
    let shell = Shell::of(&test_cluster)?;
    push(&shell, &[("gated.sls", GATED)])?;

    // The backup is taken during the second step. The third one runs afterwards.
    let jid = start_gated(&shell, "", "lost")?;
    let archive = test_cluster.dir.path().join("backup.archive");
    save_backup(&test_cluster, &[0], &archive)?;
    shell.run(&format!("touch $LAB/lost.go; saltern orchestration follow {jid}"))?;
    check_ran(&shell, "lost", "1 2 3")?;

    test_cluster.kill_master(0)?;
    let data = test_cluster.cluster.fleet.masters[0].data();
    move_path(&data, data.with_file_name("former"))?;
    let restored = restore_backup(&test_cluster, 0, &archive)?;
    assert!(restored.contains(&format!("ended           orchestration {jid}")), "{restored}");
    test_cluster.start_master(0)?;
    test_cluster.cluster.wait_for_serving(0, SETTLE_TIMEOUT).await?;
    test_cluster.cluster.wait_for_connected(0, 1).await?;

    let view = show(&shell, &jid)?;
    assert_eq!(view.summary.status, OrchestrationStatus::Stopped);
    assert_eq!(
        statuses(&view),
        [StepStatus::Succeeded, StepStatus::Interrupted, StepStatus::Pending]
    );
    check_reason(&view, &["step \"second\" (gated.sls:5)", "the cluster was restored"])?;

    // Nothing brings it back, and a new one shows that the leader and the minion are at work.
    shell.run(&format!("saltern orchestration resume {jid}; saltern unfreeze --restore"))?;
    let again = "touch $LAB/new.go; saltern orchestration start gated --pillar '{name: new}'";
    shell.run(again).context("the restored cluster runs no orchestration")?;
    assert_eq!(show(&shell, &jid)?.summary.status, OrchestrationStatus::Stopped);
    check_ran(&shell, "lost", "1 2 3")
}
