//! A rolling restart under load: every master is drained, ended, started again and given minions
//! again, one after the other, while jobs are submitted all the time. No job fails, no return is
//! lost, and nothing starts twice.
//!
//! Most minions are a swarm, which counts its own starts; a few are real processes, whose jobs
//! leave their marks on the disk.

use anyhow::{Context, ensure};
use saltern_jepsen::real::{SETTLE, Wish, World, assert_exact, said};
use saltern_lab::fleet::burst::Burst;
use saltern_lab::fleet::jobs;
use saltern_lab::fleet::swarm::{Swarm, SwarmPlan};
use saltern_pubsub::clock::SystemClock;
use saltern_wire::api::{ClusterStatus, MinionList, Presence, Submitted};
use saltern_wire::io::Clock;
use std::path::PathBuf;
use std::process::{Command, Output};
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Minions of the swarm.
const SWARM: usize = 60;

/// Real minions beside it.
const REAL: usize = 3;

/// Pause between two jobs of the stream: one is always under way, and a development build on two
/// cores keeps up with them.
const EVERY: Duration = Duration::from_secs(1);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_master_is_restarted_in_turn_and_no_job_of_a_constant_stream_notices()
-> anyhow::Result<()> {
    let minion_extra = "standby_delay_ms_max: 1000\n".to_owned();
    let wish =
        Wish { masters: 3, minions: REAL, minion_extra: minion_extra.clone(), ..Wish::default() };
    let mut world = World::of(wish).await?;
    let mut swarm = attach(&world, minion_extra).await?;
    let stop = CancellationToken::new();
    let stream = tokio::spawn(stream(world.cluster.client_of(&[0, 1, 2]), stop.clone()));
    let marks = Burst::new(&world.dir.path().join("rolling"), 0.3)?;
    let marking = tokio::spawn(mark(marks, world.cluster.client_of(&[1, 2, 0]), stop.clone()));
    let lost_before = swarm.figures().await?.lost;

    let clock = SystemClock::new();
    for number in 0..3 {
        let took = restart(&mut world, number, &clock)
            .await
            .with_context(|| format!("master {}", number + 1))?;
        println!("master {} drained and ended within {:.1} s", number + 1, took.as_secs_f64());
    }

    // Another moment of work with every master there.
    tokio::time::sleep(4 * EVERY).await;
    stop.cancel();
    let submitted = stream.await??;
    let marks = marking.await??;
    println!(
        "{} jobs for all minions, {} for real minions",
        submitted.len(),
        marks.submitted.len()
    );
    ensure!(submitted.len() >= 6 && marks.submitted.len() >= 6, "there was no stream");

    settle(&world, &mut swarm, &submitted).await?;
    let figures = swarm.figures().await?;

    // A minion whose master leaves is handed on: it is never away.
    println!(
        "{} times a minion of {SWARM} was without a master; {} dials",
        figures.lost - lost_before,
        figures.attempts
    );
    let tally = world.settle(&marks, &[0, 1, 2]).await?;
    assert_exact(&tally, marks.submitted.len() * REAL, "a rolling restart");
    ensure!(tally.interrupted == 0, "{} jobs were interrupted", tally.interrupted);

    let failed: Vec<_> = tally
        .views
        .iter()
        .flat_map(|view| view.returns.values())
        .filter(|one| !one.success)
        .collect();
    ensure!(failed.is_empty(), "{failed:?}");

    swarm.quit().await?;
    Ok(())
}

/// Starts the swarm, accepts its keys, and waits until each has a second session.
async fn attach(world: &World, extra: String) -> anyhow::Result<Swarm> {
    let fleet = &world.cluster.fleet;
    let session = fleet.ports().session;
    let mut swarm = Swarm::start(&SwarmPlan {
        program: fleet.binaries().swarm.clone(),
        count: SWARM,
        workers: None,
        dir: world.dir.path().join("swarm"),
        masters: fleet
            .masters
            .iter()
            .map(|master| format!("{}:{session}", master.address))
            .collect(),
        ca_fingerprint: world.cluster.ca_fingerprint.clone(),
        extra,
        per_second: SWARM,
    })?;

    swarm.wait("every key to be pending", SETTLE, |figures| figures.pending == SWARM).await?;
    world.cluster.accept_all(0).await?;
    let waits = |figures: &saltern_wire::testing::swarm::Figures| {
        figures.ready == SWARM && figures.standby == SWARM
    };
    swarm.wait("every minion to work, with a second session", SETTLE, waits).await?;
    Ok(swarm)
}

/// Jobs for all minions, until it is stopped. One that is not taken is a failure of the whole: the
/// client asks every master by itself.
async fn stream(
    mut client: saltern_client::Client,
    stop: CancellationToken,
) -> anyhow::Result<Vec<Submitted>> {
    let mut submitted = Vec::new();
    while !stop.is_cancelled() {
        let sleep = jobs::for_all("test.sleep", &[serde_json::json!(0.2)]);
        let taken = jobs::submit(&mut client, &sleep).await;
        submitted.push(taken.with_context(|| format!("job {} of the stream", submitted.len()))?);
        tokio::time::sleep(EVERY).await;
    }
    Ok(submitted)
}

/// Jobs for the real minions that count their starts, until it is stopped.
async fn mark(
    mut burst: Burst,
    mut client: saltern_client::Client,
    stop: CancellationToken,
) -> anyhow::Result<Burst> {
    while !stop.is_cancelled() {
        let taken = burst.submit_for(&mut client, "minion-[1-3]").await;
        taken.with_context(|| format!("job {} for real minions", burst.submitted.len()))?;
        tokio::time::sleep(EVERY).await;
    }
    Ok(burst)
}

/// Drains a master, ends it, and starts it again as one that takes minions. Gives how long it took
/// until it had ended.
async fn restart(
    world: &mut World,
    number: usize,
    clock: &SystemClock,
) -> anyhow::Result<Duration> {
    let others = [(number + 1) % 3, (number + 2) % 3];
    let name = world.cluster.fleet.masters[number].name.clone();
    let began = clock.monotonic();
    let drained = cli(world, &others, &["cluster", "drain", &name, "--yes"]).await?;
    ensure!(drained.status.code() == Some(0), "{}", said(&drained));

    let gone = |list: &MinionList| {
        let elsewhere = |view: &saltern_wire::api::MinionView| {
            view.presence == Presence::Connected && view.master.as_deref() != Some(&name)
        };
        list.minions.iter().all(elsewhere)
    };

    world.cluster.wait(others[0], "every minion to be elsewhere", "/v1/minions", gone).await?;
    let process = world.cluster.fleet.masters[number].process.as_mut().context("it runs")?;
    process.terminate();
    let ending = process.wait(SETTLE).await.context("it does not end")?;
    ensure!(ending.status.code() == Some(0), "{:?}: {}", ending.status, ending.said.join("\n"));

    let took = clock.monotonic().saturating_sub(began);
    world.cluster.fleet.masters[number].process = None;
    world.start_master(number)?;
    world.cluster.wait_for_serving(number, SETTLE).await?;
    let undrained = cli(world, &others, &["cluster", "undrain", &name, "--yes"]).await?;
    ensure!(undrained.status.code() == Some(0), "{}", said(&undrained));

    // The next one goes only when this one counts again.
    let caught_up = |status: &ClusterStatus| {
        status.quorum
            && status.failure_tolerance >= 1
            && status.members.iter().all(|member| member.reachable)
    };
    world
        .cluster
        .wait(others[0], "three masters to be there", "/v1/cluster/status", caught_up)
        .await?;
    Ok(took)
}

/// Runs `saltern` while the stream goes on.
async fn cli(world: &World, masters: &[usize], arguments: &[&str]) -> anyhow::Result<Output> {
    let sockets = masters.iter().map(|number| world.cluster.fleet.masters[*number].socket());
    let servers: Vec<String> =
        sockets.map(|socket| format!("unix://{}", socket.display())).collect();
    let program: PathBuf = world.cluster.fleet.binaries().cli.clone();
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

/// Every job of the stream is answered by every minion, with success, the same at every master; and
/// ran once.
async fn settle(world: &World, swarm: &mut Swarm, submitted: &[Submitted]) -> anyhow::Result<()> {
    for job in submitted {
        let mut first = None;
        for number in 0..3 {
            let view = jobs::wait(&mut world.cluster.client(number), job.jid, SETTLE).await?;
            let missing: Vec<_> = view.missing.iter().take(3).collect();
            ensure!(
                view.returns.len() == SWARM + REAL && missing.is_empty(),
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

    let committed = |figures: &saltern_wire::testing::swarm::Figures| figures.waiting == 0;
    let figures = swarm.wait("every outcome to be committed", SETTLE, committed).await?;
    ensure!(figures.doubled == 0, "{} jobs began twice on a minion", figures.doubled);

    let due = (submitted.len() * SWARM) as u64;
    ensure!(figures.jobs == due, "{} starts of {due}", figures.jobs);
    Ok(())
}
