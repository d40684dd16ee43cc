//! A rolling restart under load. One master after the other is drained, stopped, started and
//! undrained, while jobs are submitted continuously. No job may fail, no return may be lost, and no
//! job may start twice on a minion.
//!
//! Most minions are simulated in one process, the swarm, which counts their job starts. A few are
//! real processes, whose jobs record each start on disk.

use anyhow::{Context, ensure};
use saltern_api_types::endpoints::{ListMinions, ShowClusterStatus};
use saltern_api_types::{ClusterStatus, MinionList, Presence, SubmittedJob};
use saltern_fleet::burst::Burst;
use saltern_fleet::jobs;
use saltern_fleet::swarm::{Swarm, SwarmPlan};
use saltern_jepsen::real::{
    RealCluster, RealClusterOptions, SETTLE_TIMEOUT, assert_exact, describe_output,
};
use saltern_system::clock::SystemClock;
use saltern_wire::io::Clock;
use std::path::PathBuf;
use std::process::{Command, Output};
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// The number of simulated minions.
const SWARM_MINIONS: usize = 60;

/// The number of minions that are real processes.
const REAL_MINIONS: usize = 3;

/// The pause between two job submissions of a background client. One job is always in progress at
/// this rate, and a debug build on two cores keeps up.
const JOB_INTERVAL: Duration = Duration::from_secs(1);

/// Drains and restarts each master in turn while jobs are submitted, and checks that every job runs
/// exactly once.
///
/// Besides real minion processes, the test uses a swarm: many simulated minions in one process.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rolling_restart_disturbs_no_job_of_a_constant_stream() -> anyhow::Result<()> {
    // Have minions open their standby session, a spare connection to a second master, within a
    // second.
    let minion_extra = "standby_delay_ms_max: 1000\n".to_owned();
    let options = RealClusterOptions {
        masters: 3,
        minions: REAL_MINIONS,
        minion_extra: minion_extra.clone(),
        ..RealClusterOptions::default()
    };
    let mut test_cluster = RealCluster::start_with(options).await?;
    let mut swarm = start_swarm(&test_cluster, minion_extra).await?;

    // Start two streams of jobs: one for all minions, and one for the real minions.
    let stop = CancellationToken::new();
    let stream = tokio::spawn(submit_until_stopped(
        test_cluster.cluster.client_of(&[0, 1, 2]),
        stop.clone(),
    ));

    // Each of these jobs runs for 0.3 seconds and records its executions.
    let real_jobs = Burst::new(&test_cluster.dir.path().join("rolling"), 0.3)?;
    let real_stream = tokio::spawn(submit_for_real_minions(
        real_jobs,
        test_cluster.cluster.client_of(&[1, 2, 0]),
        stop.clone(),
    ));
    let lost_before = swarm.figures().await?.lost;

    let clock = SystemClock::new();
    for number in 0..3 {
        let took = drain_and_restart(&mut test_cluster, number, &clock)
            .await
            .with_context(|| format!("master {}", number + 1))?;
        println!("master {} drained and ended within {:.1} s", number + 1, took.as_secs_f64());
    }

    // Let a few more jobs run with all masters up.
    tokio::time::sleep(4 * JOB_INTERVAL).await;
    stop.cancel();
    let submitted = stream.await??;
    let real_jobs = real_stream.await??;
    println!(
        "{} jobs for all minions, {} for real minions",
        submitted.len(),
        real_jobs.submitted.len()
    );
    ensure!(submitted.len() >= 6 && real_jobs.submitted.len() >= 6, "there was no stream");

    check_jobs_ran_once(&test_cluster, &mut swarm, &submitted).await?;
    let stats = swarm.figures().await?;

    // A draining master hands its minions over, so they should never be without a master. The count
    // is printed but not checked.
    println!(
        "{} times a minion of {SWARM_MINIONS} was without a master; {} dials",
        stats.lost - lost_before,
        stats.attempts
    );

    // Each job of the real minions ran exactly once and succeeded.
    let tally = test_cluster.settle(&real_jobs, &[0, 1, 2]).await?;
    assert_exact(&tally, real_jobs.submitted.len() * REAL_MINIONS, "a rolling restart");
    ensure!(tally.interrupted == 0, "{} jobs were interrupted", tally.interrupted);

    let failed: Vec<_> = tally
        .views
        .iter()
        .flat_map(|view| view.returns.values())
        .filter(|returned| !returned.success)
        .collect();
    ensure!(failed.is_empty(), "{failed:?}");

    swarm.quit().await?;
    Ok(())
}

/// Starts the simulated minions with the additional settings `extra`, accepts their keys, and waits
/// until each is ready and has a standby session with a second master.
async fn start_swarm(test_cluster: &RealCluster, extra: String) -> anyhow::Result<Swarm> {
    let fleet = &test_cluster.cluster.fleet;
    let session = fleet.ports().session;
    let mut swarm = Swarm::start(&SwarmPlan {
        program: fleet.binaries().swarm.clone(),
        count: SWARM_MINIONS,
        workers: None,
        dir: test_cluster.dir.path().join("swarm"),
        masters: fleet
            .masters
            .iter()
            .map(|master| format!("{}:{session}", master.address))
            .collect(),
        ca_fingerprint: test_cluster.cluster.ca_fingerprint.clone(),
        extra,
        per_second: SWARM_MINIONS,
    })?;

    swarm
        .wait("every key to be pending", SETTLE_TIMEOUT, |stats| stats.pending == SWARM_MINIONS)
        .await?;
    test_cluster.cluster.accept_all(0).await?;
    let all_ready = |stats: &saltern_wire::testing::swarm::SwarmStats| {
        stats.ready == SWARM_MINIONS && stats.standby == SWARM_MINIONS
    };
    swarm.wait("every minion to work, with a second session", SETTLE_TIMEOUT, all_ready).await?;
    Ok(swarm)
}

/// Submits jobs for all minions until `stop` is cancelled, and returns them. Fails if any
/// submission fails, because the client already tries every master by itself.
async fn submit_until_stopped(
    mut client: saltern_client::Client,
    stop: CancellationToken,
) -> anyhow::Result<Vec<SubmittedJob>> {
    let mut submitted = Vec::new();
    while !stop.is_cancelled() {
        let sleep = jobs::for_all("test.sleep", &[serde_json::json!(0.2)]);
        let taken = jobs::submit(&mut client, &sleep).await;
        submitted.push(taken.with_context(|| format!("job {} of the stream", submitted.len()))?);
        tokio::time::sleep(JOB_INTERVAL).await;
    }
    Ok(submitted)
}

/// Submits jobs for the real minion processes through `burst` until `stop` is cancelled. Returns
/// `burst`, which tracks these jobs and the starts that they record on disk.
async fn submit_for_real_minions(
    mut burst: Burst,
    mut client: saltern_client::Client,
    stop: CancellationToken,
) -> anyhow::Result<Burst> {
    while !stop.is_cancelled() {
        let taken = burst.submit_for(&mut client, "minion-[1-3]").await;
        taken.with_context(|| format!("job {} for real minions", burst.submitted.len()))?;
        tokio::time::sleep(JOB_INTERVAL).await;
    }
    Ok(burst)
}

/// Drains, stops, starts and undrains the master with index `number`. Returns the time from the
/// start of the drain until the master had exited.
async fn drain_and_restart(
    test_cluster: &mut RealCluster,
    number: usize,
    clock: &SystemClock,
) -> anyhow::Result<Duration> {
    let others = [(number + 1) % 3, (number + 2) % 3];
    let name = test_cluster.cluster.fleet.masters[number].name.clone();
    let began = clock.monotonic();
    let drained = run_cli(test_cluster, &others, &["cluster", "drain", &name, "--yes"]).await?;
    ensure!(drained.status.code() == Some(0), "{}", describe_output(&drained));

    // Stop the master only after all of its minions have moved.
    let all_moved = |list: &MinionList| {
        let elsewhere = |view: &saltern_api_types::MinionView| {
            view.presence == Presence::Connected && view.master.as_deref() != Some(&name)
        };
        list.minions.iter().all(elsewhere)
    };

    test_cluster
        .cluster
        .wait(others[0], "every minion to be elsewhere", ListMinions, all_moved)
        .await?;
    let process = test_cluster.cluster.fleet.masters[number].process.as_mut().context("it runs")?;
    process.terminate();
    let exit = process.wait(SETTLE_TIMEOUT).await.context("it does not end")?;
    ensure!(exit.status.code() == Some(0), "{:?}: {}", exit.status, exit.last_lines.join("\n"));

    let took = clock.monotonic().saturating_sub(began);
    test_cluster.cluster.fleet.masters[number].process = None;
    test_cluster.start_master(number)?;
    test_cluster.cluster.wait_for_serving(number, SETTLE_TIMEOUT).await?;
    let undrained = run_cli(test_cluster, &others, &["cluster", "undrain", &name, "--yes"]).await?;
    ensure!(undrained.status.code() == Some(0), "{}", describe_output(&undrained));

    // The next master may be stopped only when the cluster can tolerate a failure again.
    let caught_up = |status: &ClusterStatus| {
        status.quorum
            && status.failure_tolerance >= 1
            && status.members.iter().all(|member| member.reachable)
    };
    test_cluster
        .cluster
        .wait(others[0], "three masters to be there", ShowClusterStatus, caught_up)
        .await?;
    Ok(took)
}

/// Runs `saltern` against the given masters on a blocking thread, so that the streams of jobs
/// continue meanwhile.
async fn run_cli(
    test_cluster: &RealCluster,
    masters: &[usize],
    arguments: &[&str],
) -> anyhow::Result<Output> {
    let sockets = masters.iter().map(|number| test_cluster.cluster.fleet.masters[*number].socket());
    let servers: Vec<String> =
        sockets.map(|socket| format!("unix://{}", socket.display())).collect();
    let program: PathBuf = test_cluster.cluster.fleet.binaries().cli.clone();
    let arguments: Arc<[String]> = arguments.iter().map(|word| (*word).to_owned()).collect();
    let output = tokio::task::spawn_blocking(move || {
        Command::new(program)
            .args(&*arguments)
            .env("SALTERN_SERVER", servers.join(","))
            .env("NO_COLOR", "1")
            .output()
    });
    Ok(output.await??)
}

/// Checks that every minion ran each submitted job exactly once and successfully, and that all
/// masters hold the same returns.
async fn check_jobs_ran_once(
    test_cluster: &RealCluster,
    swarm: &mut Swarm,
    submitted: &[SubmittedJob],
) -> anyhow::Result<()> {
    for job in submitted {
        let mut first = None;
        for number in 0..3 {
            let view =
                jobs::wait(&mut test_cluster.cluster.client(number), job.jid, SETTLE_TIMEOUT)
                    .await?;
            let missing: Vec<_> = view.missing.iter().take(3).collect();
            ensure!(
                view.returns.len() == SWARM_MINIONS + REAL_MINIONS && missing.is_empty(),
                "{}: {missing:?}",
                job.jid
            );

            let failed: Vec<_> =
                view.returns.iter().filter(|(_, returned)| !returned.success).take(3).collect();
            ensure!(failed.is_empty(), "{}: {failed:?}", job.jid);

            let first = first.get_or_insert_with(|| view.returns.clone());
            ensure!(*first == view.returns, "{}: two masters hold different returns", job.jid);
        }
    }

    // The swarm's own counters show whether any job started twice.
    let committed = |stats: &saltern_wire::testing::swarm::SwarmStats| stats.waiting == 0;
    let stats = swarm.wait("every outcome to be committed", SETTLE_TIMEOUT, committed).await?;
    ensure!(stats.doubled == 0, "{} jobs began twice on a minion", stats.doubled);

    let expected_starts = (submitted.len() * SWARM_MINIONS) as u64;
    ensure!(stats.jobs == expected_starts, "{} starts of {expected_starts}", stats.jobs);
    Ok(())
}
