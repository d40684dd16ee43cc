//! A fourth master joins a working cluster of three, and about a quarter of the minions move to it
//! by themselves. Jobs run on every minion throughout, and no return may be lost or duplicated.
//!
//! The minions are simulated in one process, the swarm, which counts how often each job started on
//! each minion. They are configured with three masters and learn of the fourth from the master
//! list.

use anyhow::{Context, ensure};
use saltern_fleet::bring_up::Cluster;
use saltern_fleet::{Fleet, FleetPlan, jobs};
use saltern_jepsen::real::{
    RealCluster, SETTLE_TIMEOUT, SLOW_ELECTIONS, describe_output, faults, swarm,
};
use saltern_system::clock::SystemClock;
use saltern_wire::io::Clock;
use std::time::Duration;

/// The number of minions. A quarter of them is 15.
const MINIONS: usize = 60;

/// The acceptable number of minions that move to the new master. The number depends on the minions'
/// names and the masters' addresses, which differ between runs. It falls outside this range about
/// once in 100,000 runs.
const EXPECTED_MOVES: std::ops::RangeInclusive<usize> = 3..=31;

/// The pause between two jobs.
const JOB_EVERY: Duration = Duration::from_millis(500);

/// The number of consecutive jobs during which no minion changes its master, after which
/// rebalancing counts as finished. Ten times a second, a master invites the minions that prefer it
/// to move over, so this is ample.
const QUIET_JOBS: usize = 6;

/// Adds a fourth master while jobs run on a swarm (many simulated minions in one process). About a
/// quarter of the minions must move to it by failback, a minion's voluntary move to the master that
/// it prefers.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn about_a_quarter_of_the_minions_move_to_a_new_master_without_losing_returns()
-> anyhow::Result<()> {
    let mut test_cluster = start_three_of_four_masters().await?;

    // Hide the fourth master while the swarm is configured, so that the minions know only three.
    let fourth = test_cluster.cluster.fleet.masters.pop().context("four are laid out")?;
    let name = fourth.name.clone();
    test_cluster.cluster.wait_for_voters(3).await?;
    let output = test_cluster.saltern(&[0], &["config", "set", "failback_seconds", "1"])?;
    ensure!(output.status.code() == Some(0), "{}", describe_output(&output));

    // A standby session is a minion's spare connection to a second master.
    let mut swarm = swarm::attach(&test_cluster, MINIONS, "standby_delay_ms_max: 500\n").await?;
    swarm.wait("all standby sessions", SETTLE_TIMEOUT, |stats| stats.standby == MINIONS).await?;

    test_cluster.cluster.fleet.masters.push(fourth);
    let token = test_cluster.cluster.join_token(1).await?;
    test_cluster.cluster.fleet.join(3, &token)?;
    let clock = SystemClock::new();
    test_cluster.start_master(3)?;
    let mut client = test_cluster.cluster.client_of(&[0, 1, 2]);

    // Run jobs until the number of minions at the new master stops changing.
    let mut jids = Vec::new();
    let mut moved = 0;
    let mut quiet_jobs = 0;
    while quiet_jobs < QUIET_JOBS {
        let sleep = jobs::for_all("test.sleep", &[serde_json::json!(0.2)]);
        jids.push(jobs::submit(&mut client, &sleep).await?.jid);
        tokio::time::sleep(JOB_EVERY).await;
        let stats = swarm.figures().await?;
        let moved_now = stats.masters.get(&name).copied().unwrap_or_default();

        // Quiet jobs count only after the first minions have moved.
        quiet_jobs = if moved_now == moved && moved_now >= *EXPECTED_MOVES.start() {
            quiet_jobs + 1
        } else {
            0
        };
        moved = moved_now;
        ensure!(
            clock.monotonic() < 2 * SETTLE_TIMEOUT,
            "{moved_now} of {MINIONS} minions came to {name}: {stats:?}"
        );
    }

    println!(
        "{moved} of {MINIONS} minions work through {name}, {:.1} s after its start",
        clock.monotonic().as_secs_f64()
    );
    ensure!(
        EXPECTED_MOVES.contains(&moved),
        "{moved} of {MINIONS} minions moved, which is not about a quarter"
    );
    let failbacks = test_cluster.metric(3, "saltern_minion_moves_total{reason=\"failback\"}")?;

    // On a busy machine some minions move because they lost their master, so require only that some
    // moved by failback.
    ensure!(failbacks > 0.0, "{moved} minions came to {name}, but none by failback");

    // Every job has all its returns, on an old master and on the new one, and started only once.
    for jid in &jids {
        let views = [
            jobs::wait(&mut test_cluster.cluster.client(0), *jid, SETTLE_TIMEOUT).await?,
            jobs::wait(&mut test_cluster.cluster.client(3), *jid, SETTLE_TIMEOUT).await?,
        ];
        for view in &views {
            let complete = view.returns.len() == MINIONS
                && view.returns.values().all(|returned| returned.success);
            ensure!(complete, "{jid}: {:?}", view.missing.iter().take(3).collect::<Vec<_>>());
        }
        ensure!(views[0].returns == views[1].returns, "{jid}: two masters hold different returns");
    }

    let stats = swarm.figures().await?;
    ensure!(stats.doubled == 0, "{} jobs began twice on a minion", stats.doubled);
    let starts = jids.len() * MINIONS;
    ensure!(
        stats.jobs == starts as u64,
        "{} starts of {} jobs on {MINIONS} minions",
        stats.jobs,
        jids.len()
    );

    ensure!(stats.ready == MINIONS, "{stats:?}");
    swarm.quit().await?;
    Ok(())
}

/// Prepares the directories of four masters, and starts a cluster with three of them.
async fn start_three_of_four_masters() -> anyhow::Result<RealCluster> {
    let dir = tempfile::Builder::new().prefix("saltern-test-").tempdir()?;
    let plan = FleetPlan {
        masters: 4,
        dir: dir.path().to_path_buf(),
        environment: faults::environment(),
        master_extra: SLOW_ELECTIONS.into(),
        ..FleetPlan::default()
    };

    let mut fleet = Fleet::lay_out(plan)?;
    let ca_fingerprint = fleet.init()?;
    fleet.start_master(0)?;
    let mut test_cluster = RealCluster { cluster: Cluster { fleet, ca_fingerprint }, dir };
    test_cluster.cluster.wait_for_voters(1).await?;
    let token = test_cluster.cluster.join_token(2).await?;
    for number in [1, 2] {
        test_cluster.cluster.fleet.join(number, &token)?;
        test_cluster.start_master(number)?;
    }

    Ok(test_cluster)
}
