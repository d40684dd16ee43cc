//! Failover of 300 minions. Every minion must return every job of a burst exactly once, although
//! the master with the most minions is killed halfway through. Finally all masters are killed and
//! restarted at once.
//!
//! The minions are a swarm (`saltern-swarm`): real sessions, keys and journals in one process. The
//! swarm counts how often each job started on each minion.

use anyhow::{Context, ensure};
use saltern_api_types::JobView;
use saltern_fleet::jobs;
use saltern_fleet::swarm::{Swarm, SwarmPlan};
use saltern_jepsen::real::{RealCluster, RealClusterOptions, SETTLE_TIMEOUT};
use saltern_system::clock::SystemClock;
use saltern_wire::io::Clock;
use std::time::Duration;

/// The number of minions: enough for a reconnection storm, and few enough for two cores that are
/// also compiling.
const MINIONS: usize = 300;

/// The number of attempts at pinging all minions without an unexplained election, which is one that
/// occurs although all heartbeats were on time. A busy machine may cause one such election.
const PING_ATTEMPTS_MAX: usize = 3;

/// The number of jobs that are submitted around the kill of a master. They are of a kind that
/// minions record on disk before starting them, and take long enough that some are running when the
/// master dies.
const JOBS: usize = 6;

/// Kills one master, and later all of them, while jobs run on a swarm (many simulated minions in
/// one process). Every job must start exactly once on each minion, and every return must arrive.
///
/// A standby session is a minion's spare connection to a second master. `steps` times the phases of
/// the test.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_hundred_minions_change_masters_and_nothing_is_lost_or_doubled() -> anyhow::Result<()>
{
    let mut test_cluster = RealCluster::start_masters_only(RealClusterOptions {
        masters: 3,
        ..RealClusterOptions::default()
    })
    .await?;
    let mut steps = StepTimer::begin();
    let mut swarm = start_swarm(&mut test_cluster, &mut steps).await?;
    check_ping_causes_no_election(&test_cluster, &mut steps).await?;

    let stats = swarm
        .wait("all standby sessions", SETTLE_TIMEOUT, |stats| stats.standby == MINIONS)
        .await?;
    steps.end("every minion has a standby session");
    let attempts = stats.attempts;

    // Choose the master with the most minions, and kill it in the middle of a burst of jobs.
    let (name, orphans) =
        stats.masters.iter().max_by_key(|(_, count)| **count).context("attached somewhere")?;
    let number = test_cluster
        .cluster
        .fleet
        .masters
        .iter()
        .position(|master| master.name == *name)
        .context("one of ours")?;
    let led = if test_cluster.leader(number).await? == number { ", which led," } else { "" };
    let survivors: Vec<usize> = (0..3).filter(|other| *other != number).collect();
    let mut client = test_cluster.cluster.client_of(&survivors);
    let mut jids = Vec::new();
    let mut killed_at_us = None;

    // Discard the events from before the kill.
    swarm.take_events();

    for job in 0..JOBS {
        if job == JOBS / 2 {
            killed_at_us = Some(steps.clock.wall_unix_micros());
            test_cluster.kill_master(number)?;
        }
        let sleep = jobs::for_all("test.sleep", &[serde_json::json!(0.3)]);
        jids.push(jobs::submit(&mut client, &sleep).await?.jid);
    }

    let killed_at_us = killed_at_us.context("it was killed")?;
    let moved = |stats: &saltern_wire::testing::swarm::SwarmStats| {
        stats.ready == MINIONS && !stats.masters.contains_key(name)
    };
    swarm.wait("every minion to work through a survivor", SETTLE_TIMEOUT, moved).await?;
    steps
        .end("a master is killed in the middle of jobs, and every minion works through a survivor");

    // The count of connection attempts covers all minions, because on a busy machine those of other
    // masters may reconnect too. More than one attempt per minion would be a storm.
    let attempts = swarm.figures().await?.attempts - attempts;
    ensure!(
        attempts <= MINIONS as u64,
        "{attempts} attempts after {orphans} minions lost their master"
    );

    // Print how long the minions took to work again.
    let mut reconnect_times: Vec<u64> = swarm
        .take_events()
        .into_iter()
        .filter(|event| event.master.is_some())
        .map(|event| event.at_us)
        .collect();
    reconnect_times.retain(|at_us| *at_us >= killed_at_us);
    reconnect_times.sort_unstable();
    let percentile_ms = |percent: usize| {
        reconnect_times
            .get(reconnect_times.len().saturating_sub(1) * percent / 100)
            .map_or(0, |at_us| (at_us - killed_at_us) / 1000)
    };

    println!(
        "{name}{led} killed with {orphans} minions: they work again after {} ms (half of them), \
         {} ms (nine in ten) and {} ms, {attempts} attempts",
        percentile_ms(50),
        percentile_ms(90),
        percentile_ms(100)
    );

    // Both survivors hold the same complete returns, and no job started twice.
    for jid in &jids {
        let mut views = Vec::new();
        for survivor in &survivors {
            views.push(
                jobs::wait(&mut test_cluster.cluster.client(*survivor), *jid, SETTLE_TIMEOUT)
                    .await?,
            );
        }

        ensure!(
            views.iter().all(all_succeeded),
            "{jid}: {:?}",
            views[0].missing.iter().take(3).collect::<Vec<_>>()
        );
        ensure!(views[0].returns == views[1].returns, "{jid}: two masters hold different returns");
    }

    steps.end("every job is answered by all");
    let stats = swarm.figures().await?;
    ensure!(stats.doubled == 0, "{} jobs began twice on a minion", stats.doubled);
    ensure!(
        stats.jobs == (JOBS * MINIONS) as u64,
        "{} starts of {JOBS} jobs on {MINIONS} minions",
        stats.jobs
    );

    swarm.wait("every outcome to be committed", SETTLE_TIMEOUT, |stats| stats.waiting == 0).await?;
    test_cluster.start_master(number)?;
    test_cluster.cluster.wait_for_serving(number, SETTLE_TIMEOUT).await?;
    steps.end("the killed master serves again");
    restart_all(&mut test_cluster, &mut swarm, &mut steps).await?;
    let stats = swarm.figures().await?;
    ensure!(stats.jobs == ((JOBS + 1) * MINIONS) as u64 && stats.doubled == 0, "{stats:?}");

    swarm.quit().await?;
    Ok(())
}

/// Kills and restarts all masters at once while a job runs on every minion, and checks that all
/// minions reconnect and return that job.
async fn restart_all(
    test_cluster: &mut RealCluster,
    swarm: &mut Swarm,
    steps: &mut StepTimer,
) -> anyhow::Result<()> {
    let sleep = jobs::for_all("test.sleep", &[serde_json::json!(0.5)]);
    let jid = jobs::submit(&mut test_cluster.cluster.client(0), &sleep).await?.jid;
    swarm
        .wait("every minion to begin it", SETTLE_TIMEOUT, |stats| {
            stats.jobs == ((JOBS + 1) * MINIONS) as u64
        })
        .await?;
    steps.end("a job runs on every minion");
    let lost = swarm.figures().await?.lost;
    for number in 0..3 {
        test_cluster.kill_master(number)?;
    }

    for number in 0..3 {
        test_cluster.start_master(number)?;
    }

    let all = MINIONS as u64;
    swarm
        .wait("every minion to have noticed", SETTLE_TIMEOUT, |stats| stats.lost >= lost + all)
        .await?;
    swarm.wait("every minion to be back", SETTLE_TIMEOUT, |stats| stats.ready == MINIONS).await?;
    steps.end("all masters are killed and started, and every minion is back");
    let view = jobs::wait(&mut test_cluster.cluster.client(0), jid, SETTLE_TIMEOUT).await?;
    steps.end("the job that ran meanwhile is answered by all");
    ensure!(all_succeeded(&view), "{jid}: {:?}", view.missing.iter().take(3).collect::<Vec<_>>());
    Ok(())
}

/// Returns whether every minion has returned the job successfully.
fn all_succeeded(view: &JobView) -> bool {
    view.returns.len() == MINIONS
        && view.missing.is_empty()
        && view.returns.values().all(|returned| returned.success)
}

/// Starts the simulated minions, accepts their keys, and waits until all are ready.
async fn start_swarm(
    test_cluster: &mut RealCluster,
    steps: &mut StepTimer,
) -> anyhow::Result<Swarm> {
    let fleet = &test_cluster.cluster.fleet;
    let session = fleet.ports().session;
    let mut swarm = Swarm::start(&SwarmPlan {
        program: fleet.binaries().swarm.clone(),
        count: MINIONS,
        workers: None,
        dir: test_cluster.dir.path().join("swarm"),
        masters: fleet
            .masters
            .iter()
            .map(|master| format!("{}:{session}", master.address))
            .collect(),
        ca_fingerprint: test_cluster.cluster.ca_fingerprint.clone(),
        extra: "standby_delay_ms_max: 1000\n".into(),
        per_second: MINIONS,
    })?;

    swarm.wait("every key to be pending", SETTLE_TIMEOUT, |stats| stats.pending == MINIONS).await?;
    steps.end("every key is pending");
    let accepted = test_cluster.cluster.accept_all(0).await?;
    ensure!(accepted.changed.len() == MINIONS, "{} keys were accepted", accepted.changed.len());

    swarm.wait("every minion to work", SETTLE_TIMEOUT, |stats| stats.ready == MINIONS).await?;
    steps.end("every minion works");
    Ok(swarm)
}

/// Pings all minions, and checks that this load causes no Raft election. An election is excused if
/// a heartbeat was late or unanswered, which points to a busy machine.
async fn check_ping_causes_no_election(
    test_cluster: &RealCluster,
    steps: &mut StepTimer,
) -> anyhow::Result<()> {
    for _ in 0..PING_ATTEMPTS_MAX {
        let before = RaftMetrics::sample(test_cluster)?;
        let view = jobs::run(
            &mut test_cluster.cluster.client(0),
            &jobs::for_all("test.ping", &[]),
            SETTLE_TIMEOUT,
        )
        .await?;
        ensure!(
            all_succeeded(&view),
            "missing: {:?}",
            view.missing.iter().take(3).collect::<Vec<_>>()
        );
        steps.end("every minion has answered a ping, and all of it is committed");

        let after = RaftMetrics::sample(test_cluster)?;
        let elections = after.term - before.term;
        let unanswered = after.unanswered - before.unanswered;
        println!(
            "… meanwhile {elections} elections; \
             {unanswered} heartbeats were not answered, the longest took {:.1} ms of {:.1} ms",
            after.longest * 1e3,
            after.limit * 1e3
        );

        if elections < 1.0 || unanswered > 0.0 || after.longest > after.limit {
            return Ok(());
        }
    }

    anyhow::bail!(
        "each of {PING_ATTEMPTS_MAX} pings brought an election, \
         although every heartbeat was answered in time"
    )
}

/// A sample of the masters' Raft metrics.
struct RaftMetrics {
    /// The highest Raft term.
    term: f64,
    /// The number of heartbeats that were not answered in time since the masters started.
    unanswered: f64,
    /// The longest heartbeat round trip of the last minute, in seconds.
    longest: f64,
    /// The time that a heartbeat may take, in seconds.
    limit: f64,
}

impl RaftMetrics {
    /// Reads and combines the metrics of all three masters, because the leader may have changed.
    fn sample(test_cluster: &RealCluster) -> anyhow::Result<Self> {
        let values_of = |name: &str| {
            (0..3)
                .map(|master| test_cluster.metric(master, name))
                .collect::<anyhow::Result<Vec<f64>>>()
        };
        let max_of = |name: &str| anyhow::Ok(values_of(name)?.into_iter().fold(0.0, f64::max));
        Ok(Self {
            term: max_of("saltern_raft_term")?,
            unanswered: values_of("saltern_heartbeats_unanswered_total")?.into_iter().sum(),
            longest: max_of("saltern_heartbeat_max_seconds")?,
            limit: max_of("saltern_heartbeat_limit_seconds")?,
        })
    }
}

/// A stopwatch that prints how long each step of the test took. The test's timeouts are generous
/// enough for a busy machine, so only these times show that a step has become slow.
struct StepTimer {
    clock: SystemClock,
    /// The time on `clock` at which the current step began.
    began: Duration,
}

impl StepTimer {
    fn begin() -> Self {
        let clock = SystemClock::new();
        Self { began: clock.monotonic(), clock }
    }

    /// Prints the duration of the current step with the description `what`, and starts the next
    /// step.
    fn end(&mut self, what: &str) {
        let now = self.clock.monotonic();
        println!("{:6.2} s: {what}", now.saturating_sub(self.began).as_secs_f64());
        self.began = now;
    }
}

/// Checks that the swarm (the process that simulates many minions) obeys its control commands, and
/// keeps its minion keys across a restart.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_swarm_obeys_its_commands_and_keeps_its_keys() -> anyhow::Result<()> {
    const FEW: usize = 24;
    let test_cluster = RealCluster::start_masters_only(RealClusterOptions {
        masters: 1,
        ..RealClusterOptions::default()
    })
    .await?;
    let fleet = &test_cluster.cluster.fleet;
    let plan = SwarmPlan {
        program: fleet.binaries().swarm.clone(),
        count: FEW,
        workers: Some(2),
        dir: test_cluster.dir.path().join("swarm"),
        masters: vec![format!("{}:{}", fleet.masters[0].address, fleet.ports().session)],
        ca_fingerprint: test_cluster.cluster.ca_fingerprint.clone(),
        extra: String::new(),
        per_second: FEW,
    };

    let mut swarm = Swarm::start(&plan)?;
    swarm.wait("every key to be pending", SETTLE_TIMEOUT, |stats| stats.pending == FEW).await?;
    test_cluster.cluster.accept_all(0).await?;
    swarm.wait("every minion to work", SETTLE_TIMEOUT, |stats| stats.ready == FEW).await?;

    // `stop` and `start` take minions offline and back, without counting as lost sessions.
    ensure!(swarm.send_command("stop 50%").await?.minions == FEW / 2);
    swarm
        .wait("half of them to be offline", SETTLE_TIMEOUT, |stats| {
            stats.ready == FEW / 2 && stats.away == FEW / 2
        })
        .await?;
    swarm.send_command("start").await?;
    swarm
        .wait("them to be back", SETTLE_TIMEOUT, |stats| stats.ready == FEW && stats.away == 0)
        .await?;
    ensure!(swarm.figures().await?.lost == 0, "a stopped minion counted as a lost session");

    // `cut` breaks sessions, and the minions reconnect.
    ensure!(swarm.send_command("cut 4").await?.minions == 4);
    swarm.wait("four sessions to be lost", SETTLE_TIMEOUT, |stats| stats.lost == 4).await?;
    swarm.wait("them to be back", SETTLE_TIMEOUT, |stats| stats.ready == FEW).await?;

    // Frozen minions return a job only after `thaw`.
    ensure!(swarm.send_command("freeze 3").await?.minions == 3);
    let mut client = test_cluster.cluster.client(0);
    let marked =
        jobs::submit(&mut client, &jobs::for_all("test.echo", &[serde_json::json!("mark:frozen")]))
            .await?;

    // The swarm counts the starts of a job whose argument is `mark:<name>`. The command
    // `mark <name>` returns that count.
    let started_count = |done: saltern_wire::testing::swarm::SwarmCommandResult| {
        done.mark.map_or(0, |started_count| started_count.count)
    };
    let ran = async {
        while started_count(swarm.send_command("mark frozen").await?) < FEW as u64 - 3 {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        anyhow::Ok(())
    };

    tokio::time::timeout(SETTLE_TIMEOUT, ran).await??;
    let view = jobs::look_up(&mut client, marked.jid).await?;
    ensure!(view.returns.len() <= FEW - 3, "a frozen minion returned the job");
    ensure!(swarm.send_command("thaw").await?.minions == 3);

    let view = jobs::wait(&mut client, marked.jid, SETTLE_TIMEOUT).await?;
    ensure!(view.returns.len() == FEW && view.missing.is_empty(), "{:?}", view.missing);

    let error = swarm.send_command("melt").await.expect_err("there is no such order").to_string();
    ensure!(error.contains("unknown command"), "{error}");
    swarm.quit().await?;

    // A swarm on the same directory has the same keys, so no minion has to be accepted again.
    let mut swarm = Swarm::start(&plan)?;
    let stats = swarm
        .wait("every minion to work again", SETTLE_TIMEOUT, |stats| stats.ready == FEW)
        .await?;
    ensure!(stats.pending == 0);

    swarm.quit().await?;
    Ok(())
}
