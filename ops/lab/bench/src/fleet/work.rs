//! Measures a large fleet without faults: memory, attaching, pings and job throughput.
//!
//! Each burst of load is reported with its effect on Raft: the number of elections, and the longest
//! heartbeat of the last minute next to its limit (three quarters of its interval). The masters'
//! CPU time is reported too, because it is more reliable than wall time on a busy machine.

use super::Arguments;
use super::testbed::{FLEET_TIMEOUT, MASTERS, Testbed};
use crate::meter;
use anyhow::{Context, bail, ensure};
use saltern_api_types::endpoints::{Endpoint, ListJobs};
use saltern_api_types::query::JobListQuery;
use saltern_api_types::{JobState, SubmitJobRequest};
use saltern_client::Client;
use saltern_fleet::bring_up::Cluster;
use saltern_fleet::jobs;
use saltern_fleet::measure::percentile;
use saltern_system::clock::SystemClock;
use saltern_wait::Wait;
use saltern_wire::JobId;
use saltern_wire::io::Clock;
use saltern_wire::target::TargetKind;
use std::time::Duration;
use tokio::task::JoinSet;

/// The pause between two polls of a job, and so the resolution of the job's measured time. Each
/// poll costs a master a few hundred microseconds.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The time for which the fleet is left idle before its memory is read.
const IDLE_TIME: Duration = Duration::from_secs(5);

/// The time after which a new fleet has reported its grains and packages, and has sent its first
/// pings and statistics, which are closer together than the later ones.
const IDLE_WARM_UP: Duration = Duration::from_secs(60);

/// The time for which an idle fleet is watched. It is twice the default interval of statistics.
const IDLE_WINDOW: Duration = Duration::from_secs(120);

/// The number of clients that submit jobs concurrently.
const SUBMITTERS: usize = 16;

/// The number of jobs in the measurement of jobs to a single minion.
const JOBS_TO_ONE: usize = 2_000;

/// The total number of returns that the measurement of jobs to all minions aims for.
const RETURNS: usize = 120_000;

/// The maximum number of jobs to all minions in one measurement. They are open at the same time and
/// all wait for the same minions.
const JOBS_TO_ALL_MAX: usize = 400;

/// The Raft and CPU counters at the start of a burst of load, from which its cost is computed.
struct BurstBaseline {
    /// The index of the master that was the leader.
    leader: usize,
    term: f64,
    /// The leader's applied log index.
    entries: f64,
    /// The masters' total CPU time, in microseconds.
    masters_cpu_us: f64,
    /// The total CPU time of the processes that simulate the minions, in microseconds.
    swarm_cpu_us: u64,
}

impl BurstBaseline {
    async fn begin(testbed: &mut Testbed) -> anyhow::Result<Self> {
        let leader = testbed.leader().await?;
        let term = testbed.metric(leader, "saltern_raft_term")?;
        let entries = testbed.metric(leader, "saltern_raft_applied_index")?;
        let swarm_us = testbed.swarm.figures().await?.processor_us;
        Ok(Self {
            leader,
            term,
            entries,
            masters_cpu_us: testbed.masters_cpu_us(),
            swarm_cpu_us: swarm_us,
        })
    }

    /// Prints the cost of the burst of load that began at this baseline, under names that start
    /// with `burst`.
    ///
    /// The cost is the swarm's and the masters' CPU time for each of the `count` operations, the
    /// number of log entries and elections, and the longest heartbeat.
    async fn print_cost(
        self,
        arguments: &Arguments,
        testbed: &mut Testbed,
        burst: &str,
        count: usize,
    ) -> anyhow::Result<()> {
        let masters_us = testbed.masters_cpu_us() - self.masters_cpu_us;
        let swarm_us =
            testbed.swarm.figures().await?.processor_us.saturating_sub(self.swarm_cpu_us);
        arguments.print_figure(
            format!("{burst}_swarm_cpu_us"),
            swarm_us as f64 / count.max(1) as f64,
            "µs",
            testbed.minions,
        );

        arguments.print_figure(
            format!("{burst}_masters_cpu_us"),
            masters_us / count.max(1) as f64,
            "µs",
            testbed.minions,
        );

        let entries = testbed.metric(self.leader, "saltern_raft_applied_index")? - self.entries;
        arguments.print_figure(format!("{burst}_entries"), entries, "entries", testbed.minions);
        let elections = testbed.metric(self.leader, "saltern_raft_term")? - self.term;
        let longest_heartbeat_s = testbed.metric(self.leader, "saltern_heartbeat_max_seconds")?;
        let heartbeat_limit_s = testbed.metric(self.leader, "saltern_heartbeat_limit_seconds")?;
        arguments.print_figure(
            format!("{burst}_elections"),
            elections,
            "elections",
            testbed.minions,
        );
        arguments.print_figure(
            format!("{burst}_heartbeat_ms_max"),
            longest_heartbeat_s * 1e3,
            "ms",
            testbed.minions,
        );
        arguments.print_figure(
            format!("{burst}_heartbeat_ms_limit"),
            heartbeat_limit_s * 1e3,
            "ms",
            testbed.minions,
        );
        Ok(())
    }
}

/// Prints how much the masters' memory grew per minion since before any minion existed. That
/// includes a minion's key, its facts, its sessions, and cache entries from its first connection.
/// Also prints the swarm's own memory per minion.
///
/// Fails if the swarm does not respond.
pub async fn memory_per_new_minion(
    arguments: &Arguments,
    testbed: &mut Testbed,
) -> anyhow::Result<()> {
    testbed.settle().await?;
    tokio::time::sleep(IDLE_TIME).await;

    let growth_kib = testbed.masters_kib().saturating_sub(testbed.masters_alone_kib);
    arguments.print_figure(
        "kib_per_new_minion",
        growth_kib as f64 / testbed.minions as f64,
        "KiB",
        testbed.minions,
    );

    let stats = testbed.swarm.figures().await?;
    let swarm_kib_each = stats.resident_kib as f64 / testbed.minions as f64;
    arguments.print_figure("swarm_kib_per_minion", swarm_kib_each, "KiB", testbed.minions);
    Ok(())
}

/// Prints what all three masters together use while no job runs, and how many minions change their
/// master meanwhile.
///
/// Fails if the swarm does not respond.
pub async fn idle(arguments: &Arguments, testbed: &mut Testbed) -> anyhow::Result<()> {
    eprintln!("… {} idle minions", testbed.minions);
    tokio::time::sleep(IDLE_WARM_UP).await;
    testbed.take_moves();

    let window = if arguments.quick { IDLE_WINDOW / 2 } else { IDLE_WINDOW };
    let swarm_us = testbed.swarm.figures().await?.processor_us;
    let wait = async {
        tokio::time::sleep(window).await;
        Ok(())
    };
    let ((), cost) = meter::measure(&testbed.cluster, wait).await?;
    let swarm_us = testbed.swarm.figures().await?.processor_us.saturating_sub(swarm_us);
    let moves = testbed.take_moves().iter().filter(|moved| moved.master.is_some()).count();

    let percent = |cpu_ms: f64| cpu_ms / cost.seconds / 10.0;
    let print = |name, value, unit| arguments.print_figure(name, value, unit, testbed.minions);
    print("idle_masters_cpu_percent", percent(cost.cpu_ms.max(cost.cpu_by_ticks_ms)), "%");
    print("idle_masters_written_kib_per_s", cost.written_kib / cost.seconds, "KiB/s");
    print("idle_master_mib", cost.peak_mib.iter().copied().fold(0.0, f64::max), "MiB");
    print("idle_swarm_cpu_percent", percent(swarm_us as f64 / 1e3), "%");
    print("idle_moves", moves as f64, "moves");
    Ok(())
}

/// Prints the memory that all three masters together use for each idle, attached minion. That
/// includes its standby session, an idle second session with another master.
///
/// The masters are restarted and measured first without and then with the minions attached. They
/// know the minions' keys in both cases.
///
/// Fails if the masters or minions do not come back in time.
pub async fn memory(arguments: &Arguments, testbed: &mut Testbed) -> anyhow::Result<()> {
    eprintln!("… what masters hold for an idle minion");

    // Restart the masters without minions, so that no memory is left over from earlier sessions.
    testbed.swarm.send_command("stop all").await?;
    for master in &mut testbed.cluster.fleet.masters {
        master.process.take().context("it runs")?.kill();
    }

    for number in 0..MASTERS {
        testbed.cluster.fleet.start_master(number)?;
    }

    testbed.cluster.wait_for_voters(MASTERS).await?;
    tokio::time::sleep(IDLE_TIME).await;
    let without_minions_kib = testbed.masters_kib();

    // Attach the minions and measure again.
    testbed.swarm.send_command("start").await?;
    testbed.wait_for_all("all minions to be attached").await?;
    testbed.settle().await?;
    tokio::time::sleep(IDLE_TIME).await;
    let growth_kib = testbed.masters_kib().saturating_sub(without_minions_kib);
    arguments.print_figure(
        "kib_per_minion",
        growth_kib as f64 / testbed.minions as f64,
        "KiB",
        testbed.minions,
    );

    // Discard the attach and detach events of this restart.
    testbed.take_moves();
    Ok(())
}

/// Starts all minions at once and prints how long they take to attach to masters that have already
/// accepted their keys.
///
/// Fails if the minions do not attach in time.
pub async fn attach(arguments: &Arguments, testbed: &mut Testbed) -> anyhow::Result<()> {
    eprintln!("… {} minions attach at once", testbed.minions);
    testbed.swarm.send_command("stop all").await?;
    testbed.take_moves();

    let baseline = BurstBaseline::begin(testbed).await?;
    let before = testbed.swarm.figures().await?;
    let began_us = testbed.wall_us();
    testbed.swarm.send_command("start").await?;
    let stats = testbed.wait_for_all("all minions to be attached").await?;

    let took = last_attach_us(testbed).context("no minion attached")?.saturating_sub(began_us)
        as f64
        / 1e6;
    arguments.print_figure(
        "attach_per_s",
        testbed.minions as f64 / took,
        "minions/s",
        testbed.minions,
    );
    arguments.print_figure("attach_all_s", took, "s", testbed.minions);
    let failed = stats.dials_failed.saturating_sub(before.dials_failed);
    arguments.print_figure("attach_dials_failed", failed as f64, "dials", testbed.minions);
    baseline.print_cost(arguments, testbed, "attach", testbed.minions).await
}

/// Returns the wall-clock time at which a minion last attached to a master, in microseconds.
///
/// Considers and consumes only the minion events that have not been read yet. Returns `None` if no
/// minion attached in them.
fn last_attach_us(testbed: &mut Testbed) -> Option<u64> {
    testbed
        .take_moves()
        .into_iter()
        .filter(|moved| moved.master.is_some())
        .map(|moved| moved.at_us)
        .max()
}

/// Prints the time from submitting a `test.ping` to all minions until every return is committed.
///
/// Fails if a minion does not return in time.
pub async fn ping(arguments: &Arguments, testbed: &mut Testbed) -> anyhow::Result<()> {
    eprintln!("… test.ping to {} minions", testbed.minions);
    testbed.settle().await?;
    let baseline = BurstBaseline::begin(testbed).await?;

    let mut client = testbed.client();
    let mut wall_times = Vec::new();
    for _ in 0..arguments.repeats() {
        let began = testbed.clock.monotonic();
        let jid = jobs::submit(&mut client, &jobs::for_all("test.ping", &[])).await?.jid;
        wait_until_done(&mut client, jid).await?;
        wall_times.push(testbed.clock.monotonic().saturating_sub(began).as_secs_f64());
    }

    print_round_times(&wall_times);
    arguments.print_figure(
        "ping_fleet_s_p50",
        percentile(wall_times.clone(), 50),
        "s",
        testbed.minions,
    );
    arguments.print_figure("ping_fleet_s_p99", percentile(wall_times, 99), "s", testbed.minions);
    baseline
        .print_cost(arguments, testbed, "ping", testbed.minions * arguments.repeats() as usize)
        .await
}

/// Prints the time of every round in order, to stderr. The order shows whether one round was an
/// outlier or the rounds slowed down steadily.
fn print_round_times(wall_times: &[f64]) {
    let each: Vec<_> = wall_times.iter().map(|wall| format!("{wall:.2}")).collect();
    eprintln!("… seconds, one round after the other: {}", each.join(" "));
}

/// Waits until the job `jid`, which must be the newest job, is done. Fails on a timeout, or if a
/// minion did not return. The error then names the first such minion and the reason.
pub(super) async fn wait_until_done(client: &mut Client, jid: JobId) -> anyhow::Result<()> {
    let mut wait = Wait::new(format!("{jid} is done")).within(FLEET_TIMEOUT).every(POLL_INTERVAL);
    let job = loop {
        let query = JobListQuery { limit: Some(1), ..JobListQuery::default() };
        let page = client.send(ListJobs.query(&query)).await?.value;
        let job = page.jobs.into_iter().find(|job| job.jid == jid);
        if let Some(job) = job.filter(|job| job.state == JobState::Done) {
            break job;
        }
        wait.pause("it is not done").await?;
    };

    if job.returned != job.targeted {
        let missing = jobs::look_up(client, jid).await?.missing;
        bail!(
            "{jid}: {} of {} minions returned, and not {:?}",
            job.returned,
            job.targeted,
            missing.first()
        );
    }

    Ok(())
}

/// Prints the time from submitting a job to all minions until the last minion runs it.
///
/// Fails if a minion does not run the job exactly once, or does not return in time.
pub async fn publish(arguments: &Arguments, testbed: &mut Testbed) -> anyhow::Result<()> {
    eprintln!("… publishing to {} minions", testbed.minions);
    let mut client = testbed.client();
    let mut wall_times = Vec::new();
    for round in 0..arguments.repeats() {
        let name = format!("publish-{round}");
        let job = jobs::for_all("test.echo", &[serde_json::json!(format!("mark:{name}"))]);
        let began_us = testbed.wall_us();
        let jid = jobs::submit(&mut client, &job).await?.jid;
        wait_until_done(&mut client, jid).await?;

        // The swarm records how often, and when last, its minions echoed this round's marker.
        let mark =
            testbed.swarm.send_command(&format!("mark {name}")).await?.mark.unwrap_or_default();
        ensure!(
            mark.count == testbed.minions as u64,
            "{jid}: it ran {} times on {}",
            mark.count,
            testbed.minions
        );
        wall_times.push(mark.last_us.saturating_sub(began_us) as f64 / 1e6);
    }

    print_round_times(&wall_times);
    arguments.print_figure(
        "publish_fleet_s_p50",
        percentile(wall_times.clone(), 50),
        "s",
        testbed.minions,
    );
    arguments.print_figure(
        "publish_fleet_s_p99",
        percentile(wall_times.clone(), 99),
        "s",
        testbed.minions,
    );
    arguments.print_figure(
        "publish_fleet_s_max",
        percentile(wall_times, 100),
        "s",
        testbed.minions,
    );
    Ok(())
}

/// Prints how many jobs per second the cluster completes when several clients submit them to a
/// single minion.
///
/// Fails if a job cannot be submitted or does not return in time.
pub async fn jobs_to_one(arguments: &Arguments, testbed: &mut Testbed) -> anyhow::Result<()> {
    eprintln!("… jobs to one minion");
    let count = if arguments.quick { JOBS_TO_ONE / 10 } else { JOBS_TO_ONE };
    let job = jobs::job(TargetKind::List, "web-1", "test.ping", &[]);
    let baseline = BurstBaseline::begin(testbed).await?;
    let took = submit_and_wait(&testbed.cluster, &testbed.clock, &vec![job; count]).await?;
    arguments.print_figure("jobs_per_s_one", count as f64 / took, "jobs/s", testbed.minions);
    baseline.print_cost(arguments, testbed, "jobs_to_one", count).await
}

/// Submits many concurrent jobs to all minions, and prints the jobs and the committed returns per
/// second.
///
/// Fails if a job cannot be submitted or a minion does not return in time.
pub async fn jobs_to_all(arguments: &Arguments, testbed: &mut Testbed) -> anyhow::Result<()> {
    let returns = if arguments.quick { RETURNS / 10 } else { RETURNS };
    let count = (returns / testbed.minions).clamp(2, JOBS_TO_ALL_MAX);
    eprintln!("… {count} jobs to all");
    let baseline = BurstBaseline::begin(testbed).await?;
    let pings = vec![jobs::for_all("test.ping", &[]); count];
    let took = submit_and_wait(&testbed.cluster, &testbed.clock, &pings).await?;
    arguments.print_figure("jobs_per_s_all", count as f64 / took, "jobs/s", testbed.minions);

    arguments.print_figure(
        "returns_acked_per_s",
        (count * testbed.minions) as f64 / took,
        "returns/s",
        testbed.minions,
    );
    baseline.print_cost(arguments, testbed, "jobs_to_all", count * testbed.minions).await
}

/// Submits all `requests` from concurrent clients, waits until no job is open, and returns the
/// elapsed time in seconds.
///
/// Fails if a submission fails, if jobs stay open too long, or if one of the last 100 jobs lacks a
/// return.
pub async fn submit_and_wait(
    cluster: &Cluster,
    clock: &SystemClock,
    requests: &[SubmitJobRequest],
) -> anyhow::Result<f64> {
    // Divide the jobs evenly among the clients, and the clients among the masters.
    let began = clock.monotonic();
    let mut submitters = JoinSet::new();
    for number in 0..SUBMITTERS {
        let mut client = cluster.client(number % cluster.fleet.masters.len());
        let share: Vec<_> = requests.iter().skip(number).step_by(SUBMITTERS).cloned().collect();
        submitters.spawn(async move {
            for job in share {
                jobs::submit(&mut client, &job).await?;
            }
            anyhow::Ok(())
        });
    }

    while let Some(submitted) = submitters.join_next().await {
        submitted??;
    }

    // Wait until no job is open any more.
    let mut client = cluster.client(0);
    let open = JobListQuery { limit: Some(1), active: true, ..JobListQuery::default() };
    let mut wait = Wait::new("no open job").within(FLEET_TIMEOUT).every(POLL_INTERVAL);
    while !client.send(ListJobs.query(&open)).await?.value.jobs.is_empty() {
        wait.pause("jobs stay open").await?;
    }
    let took = clock.monotonic().saturating_sub(began).as_secs_f64();

    // Check, outside the measured time, that the latest jobs have all their returns.
    let query = JobListQuery { limit: Some(requests.len().min(100)), ..JobListQuery::default() };
    let page = client.send(ListJobs.query(&query)).await?.value;
    for job in page.jobs {
        ensure!(
            job.returned == job.targeted,
            "{}: {} of {} returned",
            job.jid,
            job.returned,
            job.targeted
        );
    }

    Ok(took)
}
