//! The ways in which an orchestration stops, and how operators control it from any master.

use super::{GATED, check_ran, check_reason, push, show, start_gated, statuses};
use crate::support::shell::Shell;
use anyhow::{Context, ensure};
use saltern_jepsen::real::RealCluster;
use saltern_model::automation::orchestration::StepStatus::{
    Failed, Interrupted, Pending, Running, Skipped, Succeeded,
};
use saltern_model::automation::orchestration::{OrchestrationStatus, OrchestrationView};
use saltern_wait::Wait;

/// An orchestration whose first step is valid, but whose included file does not render.
const BROKEN: &str = "\
include: [part]
first:
  salt.function: [name: cmd.run, tgt: minion-1, arg: ['touch LAB/broken']]
";

/// An orchestration whose first step has no minion.
const MISSING: &str = "\
databases:
  salt.state: [tgt: db-*, sls: postgres]
web servers:
  salt.function: [name: test.ping, tgt: minion-1, require: [databases]]
";

/// Two parallel steps, each of which ends only once the other has begun, and a step after both.
const PARALLEL: &str = "\
{% for own, other in [[1, 2], [2, 1]] %}
side {{ own }}:
  salt.function:
    - name: cmd.run
    - tgt: minion-{{ own }}
    - arg:
      - touch LAB/side-{{ own }}; until [ -e LAB/side-{{ other }} -a -e LAB/sides.go ];
        do sleep 0.1; done; echo side >> LAB/sides
    - parallel: True
{% endfor %}
both:
  salt.function:
    - name: cmd.run
    - tgt: minion-1
    - arg: ['echo both >> LAB/sides']
    - require: [side 1, side 2]
";

const FILES: [(&str, &str); 5] = [
    ("gated.sls", GATED),
    ("broken.sls", BROKEN),
    ("part.sls", "a: test.nop\n\nb: {{ pillar.absent.key }}\n"),
    ("missing.sls", MISSING),
    ("parallel.sls", PARALLEL),
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_stop_names_its_reason_and_its_place() -> anyhow::Result<()> {
    let mut test_cluster = RealCluster::start_with_slow_elections(3, 2).await?;
    let shell = Shell::of(&test_cluster)?;
    push(&shell, &FILES)?;

    a_broken_file_runs_no_step(&shell).context("broken file")?;
    a_missing_target_fails_its_step(&shell).context("missing target")?;
    a_revoked_token_starts_no_further_step(&shell).context("revoked token")?;
    any_master_pauses_resumes_and_kills(&test_cluster, &shell).await.context("control")?;
    parallel_steps_overlap_across_a_failover(&mut test_cluster, &shell).await.context("parallel")
}

/// Starts the orchestration `name`, and returns it once it has failed.
fn run_to_failure(shell: &Shell, name: &str) -> anyhow::Result<OrchestrationView> {
    let jid = shell.run(&format!("saltern orchestration start {name} --async"))?;
    shell.check_output(&format!("saltern orchestration follow {jid}"), 1, &[])?;

    let view = show(shell, &jid)?;
    ensure!(view.summary.status == OrchestrationStatus::Failed, "{view:#?}");
    Ok(view)
}

/// Waits until the command of the second step of [`GATED`] under `name` has ended on the minion.
fn wait_until_killed(shell: &Shell, name: &str) -> anyhow::Result<()> {
    shell.retry(&format!("! kill -0 $(cat $LAB/{name}.pid)")).map(drop)
}

fn a_broken_file_runs_no_step(shell: &Shell) -> anyhow::Result<()> {
    let parts = ["part.sls:3: ", "absent", "(from broken.sls:1)"];
    shell.check_output("salt-run state.orchestrate broken", 1, &parts)?;

    let view = run_to_failure(shell, "broken")?;
    check_reason(&view, &parts)?;
    ensure!(view.steps.is_empty() && view.errors.len() == 1, "{view:#?}");
    shell.run("test ! -e $LAB/broken")?;

    let no_file = "No matching sls found for 'absent' in env 'base'";
    shell.check_output("salt-run state.orchestrate absent", 1, &[no_file]).map(drop)
}

fn a_missing_target_fails_its_step(shell: &Shell) -> anyhow::Result<()> {
    let view = run_to_failure(shell, "missing")?;

    let reason = "no accepted minion matches the target \"db-*\"";
    check_reason(&view, &["step \"databases\" (missing.sls:2)", reason])?;
    ensure!(statuses(&view) == [Failed, Skipped], "{view:#?}");
    Ok(())
}

fn a_revoked_token_starts_no_further_step(shell: &Shell) -> anyhow::Result<()> {
    let grant = "--role operator --function cmd.run --target '*' --runner state.orchestrate";
    let token = shell.run(&format!("saltern token create deployer {grant}"))?;
    let jid = start_gated(shell, &format!("SALTERN_TOKEN={token}"), "revoked")?;

    shell.run("saltern token revoke deployer")?;
    shell.check_output(&format!("saltern orchestration follow {jid}"), 1, &[])?;

    let view = show(shell, &jid)?;
    ensure!(view.summary.status == OrchestrationStatus::Stopped, "{view:#?}");
    ensure!(statuses(&view) == [Succeeded, Interrupted, Pending], "{view:#?}");
    check_reason(
        &view,
        &["step \"second\" (gated.sls:5)", "(deployer) has expired or was revoked"],
    )?;

    shell.run("touch $LAB/revoked.go")?;
    wait_until_killed(shell, "revoked")?;
    check_ran(shell, "revoked", "1 2")
}

async fn any_master_pauses_resumes_and_kills(
    test_cluster: &RealCluster,
    shell: &Shell,
) -> anyhow::Result<()> {
    // Neither of the two followers drives the orchestration.
    let leader = test_cluster.leader(0).await?;
    let [one, other] = [1, 2].map(|offset| {
        let socket = test_cluster.cluster.fleet.masters[(leader + offset) % 3].socket();
        format!("SALTERN_SERVER=unix://{}", socket.display())
    });

    // The running step of a paused orchestration finishes, and the next one waits.
    let jid = start_gated(shell, &one, "paused")?;
    shell.run(&format!("{other} saltern orchestration pause {jid} && touch $LAB/paused.go"))?;
    Wait::here()
        .until_ok(async || {
            let view = show(shell, &jid)?;
            ensure!(statuses(&view) == [Succeeded, Succeeded, Pending], "{view:#?}");
            Ok(())
        })
        .await?;

    // A second orchestration runs meanwhile, which gives the first one time to make a mistake.
    let killed = start_gated(shell, &other, "killed")?;
    shell.run(&format!("{one} saltern orchestration kill {killed}"))?;
    wait_until_killed(shell, "killed")?;
    let view = show(shell, &killed)?;
    ensure!(view.summary.status == OrchestrationStatus::Killed, "{view:#?}");
    check_reason(&view, &["step \"second\" (gated.sls:5)", "killed it"])?;

    check_ran(shell, "paused", "1 2")?;
    shell.run(&format!("{one} saltern orchestration resume {jid}"))?;
    shell.run(&format!("{other} saltern orchestration follow {jid}"))?;
    check_ran(shell, "paused", "1 2 3")?;
    check_ran(shell, "killed", "1 2")
}

async fn parallel_steps_overlap_across_a_failover(
    test_cluster: &mut RealCluster,
    shell: &Shell,
) -> anyhow::Result<()> {
    let jid = shell.run("saltern orchestration start parallel --async")?;
    shell.retry("test -e $LAB/side-1 -a -e $LAB/side-2")?;
    let view = show(shell, &jid)?;
    ensure!(statuses(&view) == [Running, Running, Pending], "{view:#?}");

    let leader = test_cluster.leader(0).await?;
    test_cluster.kill_master(leader)?;
    shell.run(&format!("touch $LAB/sides.go; saltern orchestration follow {jid}"))?;
    check_ran(shell, "sides", "side side both")
}
