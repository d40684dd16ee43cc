//! A fourth master joins three that work, and about a quarter of the fleet comes to work through it
//! by itself, while one job after the other runs on every minion: none of their returns is lost,
//! and none comes twice.
//!
//! The minions are a swarm, which counts by itself how often each job began on each minion. They
//! are told of three masters; of the fourth one they hear from the master list.

use anyhow::{Context, ensure};
use saltern_jepsen::real::{CALM, SETTLE, World, faults, said, swarm};
use saltern_lab::fleet::bring_up::Cluster;
use saltern_lab::fleet::{Fleet, Plan, jobs};
use saltern_pubsub::clock::SystemClock;
use saltern_wire::io::Clock;
use std::time::Duration;

/// Minions: a quarter of them is fifteen.
const MINIONS: usize = 60;

/// The part that comes falls with the minions' names and the masters' addresses, which differ from
/// run to run. Fewer or more than these come about once in a hundred thousand runs.
const PART: std::ops::RangeInclusive<usize> = 3..=31;

/// Pause between two jobs.
const JOB_EVERY: Duration = Duration::from_millis(500);

/// No minion moved for so many jobs: it is over. A master calls its minions home ten times a
/// second.
const STILL_JOBS: usize = 6;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn about_a_quarter_of_the_minions_come_to_a_master_that_joins_and_nothing_is_lost_or_doubled()
-> anyhow::Result<()> {
    let mut world = three_of_four().await?;
    let fourth = world.cluster.fleet.masters.pop().context("four are laid out")?;
    let name = fourth.name.clone();
    world.cluster.wait_for_voters(3).await?;
    let output = world.saltern(&[0], &["config", "set", "failback_seconds", "1"])?;
    ensure!(output.status.code() == Some(0), "{}", said(&output));

    let mut swarm = swarm::attach(&world, MINIONS, "standby_delay_ms_max: 500\n").await?;
    swarm.wait("all standby sessions", SETTLE, |figures| figures.standby == MINIONS).await?;

    world.cluster.fleet.masters.push(fourth);
    let token = world.cluster.join_token(1).await?;
    world.cluster.fleet.join(3, &token)?;
    let clock = SystemClock::new();
    world.start_master(3)?;
    let mut client = world.cluster.client_of(&[0, 1, 2]);

    let mut jids = Vec::new();
    let mut here = 0;
    let mut still = 0;
    while still < STILL_JOBS {
        let sleep = jobs::for_all("test.sleep", &[serde_json::json!(0.2)]);
        jids.push(jobs::submit(&mut client, &sleep).await?.jid);
        tokio::time::sleep(JOB_EVERY).await;
        let figures = swarm.figures().await?;
        let now = figures.masters.get(&name).copied().unwrap_or_default();

        // Before the first one came there is nothing that could be over.
        still = if now == here && now >= *PART.start() { still + 1 } else { 0 };
        here = now;
        ensure!(
            clock.monotonic() < 2 * SETTLE,
            "{now} of {MINIONS} minions came to {name}: {figures:?}"
        );
    }

    println!(
        "{here} of {MINIONS} minions work through {name}, {:.1} s after its start",
        clock.monotonic().as_secs_f64()
    );
    ensure!(PART.contains(&here), "{here} of {MINIONS} minions are no quarter");
    let called = world.figure(3, "saltern_minion_moves_total{reason=\"failback\"}")?;

    // A minion may have come because its master was lost to it: that happens on a busy machine.
    ensure!(called > 0.0, "{here} minions came to {name}, and it called none of them");

    for jid in &jids {
        let views = [
            jobs::wait(&mut world.cluster.client(0), *jid, SETTLE).await?,
            jobs::wait(&mut world.cluster.client(3), *jid, SETTLE).await?,
        ];
        for view in &views {
            let whole = view.returns.len() == MINIONS
                && view.returns.values().all(|returned| returned.success);
            ensure!(whole, "{jid}: {:?}", view.missing.iter().take(3).collect::<Vec<_>>());
        }
        ensure!(views[0].returns == views[1].returns, "{jid}: two masters hold different returns");
    }

    let figures = swarm.figures().await?;
    ensure!(figures.doubled == 0, "{} jobs began twice on a minion", figures.doubled);
    let starts = jids.len() * MINIONS;
    ensure!(
        figures.jobs == starts as u64,
        "{} starts of {} jobs on {MINIONS} minions",
        figures.jobs,
        jids.len()
    );

    ensure!(figures.ready == MINIONS, "{figures:?}");
    swarm.quit().await?;
    Ok(())
}

/// Four masters are laid out, and three of them run.
async fn three_of_four() -> anyhow::Result<World> {
    let dir = tempfile::Builder::new().prefix("saltern-test-").tempdir()?;
    let plan = Plan {
        masters: 4,
        dir: dir.path().to_path_buf(),
        environment: faults::environment(),
        master_extra: CALM.into(),
        ..Plan::default()
    };

    let mut fleet = Fleet::lay_out(plan)?;
    let ca_fingerprint = fleet.init()?;
    fleet.start_master(0)?;
    let mut world = World { cluster: Cluster { fleet, ca_fingerprint }, dir };
    world.cluster.wait_for_voters(1).await?;
    let token = world.cluster.join_token(2).await?;
    for number in [1, 2] {
        world.cluster.fleet.join(number, &token)?;
        world.start_master(number)?;
    }

    Ok(world)
}
