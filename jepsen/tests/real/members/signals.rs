//! The reactions of running masters and minions to Unix signals.

use crate::support::shell::Shell;
use anyhow::{Context, ensure};
use saltern_api_types::endpoints::{ChangeSetting, Endpoint};
use saltern_fleet::process::Process;
use saltern_jepsen::real::{RealCluster, RealClusterOptions, SETTLE_TIMEOUT};
use saltern_wait::Wait;
use saltern_wire::Value;
use std::time::Duration;

/// The message that a master logs just before it restarts with another timing profile (a set of
/// Raft timeouts).
const RESTARTING: &str = "the cluster's timing profile has changed";

/// Returns the process of the running master with index `number`.
fn master(test_cluster: &mut RealCluster, number: usize) -> anyhow::Result<&mut Process> {
    test_cluster.cluster.fleet.masters[number].process.as_mut().context("the master is not running")
}

/// Waits until `process` has logged `text`. Polls without sleeping, so that the caller can react at
/// once.
async fn watch_log(process: &Process, text: &str) -> anyhow::Result<()> {
    let logged = async {
        while !process.read_log().contains(text) {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(SETTLE_TIMEOUT, logged)
        .await
        .with_context(|| format!("the log lacks {text:?}: {}", process.read_log()))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sigterm_stops_a_master_that_is_restarting_for_another_profile() -> anyhow::Result<()> {
    let mut test_cluster = RealCluster::start_masters_only(RealClusterOptions {
        masters: 1,
        ..RealClusterOptions::default()
    })
    .await?;
    Shell::of(&test_cluster)?.run("saltern config set profile metro")?;

    let master = master(&mut test_cluster, 0)?;
    watch_log(master, RESTARTING).await?;
    master.terminate();

    ensure!(
        master.wait(SETTLE_TIMEOUT).await.is_some(),
        "the master is still running: {}",
        master.read_log()
    );
    Ok(())
}

/// Checks that a master leaves the globals of RocksDB intact for the threads that still run when it
/// exits. With `LD_DEBUG`, the dynamic linker reports the constructors and destructors that it calls.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_master_exits_without_running_the_destructors_of_libraries() -> anyhow::Result<()> {
    let mut test_cluster = RealCluster::start_masters_only(RealClusterOptions {
        masters: 1,
        ..RealClusterOptions::default()
    })
    .await?;
    let program = test_cluster.cluster.fleet.binaries().master.display().to_string();
    let shell = Shell::of(&test_cluster)?;

    let master = master(&mut test_cluster, 0)?;
    master.terminate();
    let exit = master.wait(SETTLE_TIMEOUT).await.context("the master is still running")?;
    ensure!(exit.status.success(), "{:?}", exit.last_lines);

    let check = format!("LD_DEBUG=files {program} check -c $LAB/master-1/master.yaml 2>&1");
    let trace = shell.run(&check)?;
    ensure!(trace.contains("calling init") && !trace.contains("calling fini"), "{trace}");
    Ok(())
}

/// Checks that masters log no "raft stopped" error when they restart for a new timing profile, the
/// named set of Raft timeouts.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restarting_for_another_profile_logs_no_error() -> anyhow::Result<()> {
    let mut test_cluster = RealCluster::start_masters_only(RealClusterOptions {
        masters: 3,
        ..RealClusterOptions::default()
    })
    .await?;

    // Such errors used to come from requests that reached Raft after it had stopped, so send every
    // master a stream of requests.
    let mut writers = tokio::task::JoinSet::new();
    for number in (0..3).cycle().take(12) {
        let mut client = test_cluster.cluster.client(number);
        writers.spawn(async move {
            for value in 60_000..70_000 {
                let _ = client
                    .send(ChangeSetting { name: "job_ttl_ms".into() }.body(&Value::from(value)))
                    .await;
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        });
    }

    // Changing the profile makes every master restart.
    Shell::of(&test_cluster)?.retry("saltern config set profile geo")?;

    for number in 0..3 {
        let master = master(&mut test_cluster, number)?;
        let has_restarted = |log: &str| log.matches("this master is running").count() >= 2;
        Wait::here()
            .until_ok(async || {
                has_restarted(&master.read_log()).then_some(()).context("no restart yet")
            })
            .await?;

        let log = master.read_log();
        let is_raft_error = |line: &&str| line.contains("ERROR") && line.contains("raft stopped");
        let errors: Vec<&str> = log.lines().filter(is_raft_error).collect();
        ensure!(errors.is_empty(), "master {number} logged {errors:#?}");
    }

    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sigusr1_and_sigusr2_are_logged_and_stop_no_process() -> anyhow::Result<()> {
    let test_cluster = RealCluster::start(1, 1).await?;
    let shell = Shell::of(&test_cluster)?;
    let fleet = &test_cluster.cluster.fleet;

    for process in [&fleet.masters[0].process, &fleet.minions[0].process].into_iter().flatten() {
        shell.run(&format!("kill -USR1 {0} && kill -USR2 {0}", process.id()))?;

        let answers = ["received SIGUSR1", "name=\"saltern-signals\"", "received SIGUSR2"];
        let answered = async {
            while !answers.iter().all(|answer| process.read_log().contains(answer)) {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        tokio::time::timeout(SETTLE_TIMEOUT, answered).await.with_context(|| process.read_log())?;
    }

    // A job's supervisor, the parent of its shell, survives the signal too. The shell itself has
    // the default action, so the signal kills it.
    shell.check_output("salt minion-1 cmd.run 'kill -USR1 $PPID; echo alive'", 0, &["alive"])?;
    shell.check_output("salt minion-1 cmd.run 'kill -USR1 $$; echo alive' | grep alive", 1, &[])?;
    Ok(())
}
