//! What a fleet does while nothing breaks: it attaches, answers, and works.
//!
//! Each burst is reported with its effect on the Raft group: elections, and the longest heartbeat
//! of the last minute against three quarters of its interval; and what it cost the masters'
//! processors, which tells more than a time where the machine is busy with other things.

use super::Arguments;
use super::testbed::{MASTERS, PATIENCE, Testbed};
use anyhow::{Context, bail, ensure};
use saltern_client::Client;
use saltern_lab::fleet::bring_up::Cluster;
use saltern_lab::fleet::jobs;
use saltern_lab::measure::percentile;
use saltern_pubsub::clock::SystemClock;
use saltern_wire::JobId;
use saltern_wire::api::{JobPage, JobState, Submit};
use saltern_wire::io::Clock;
use saltern_wire::target::TargetKind;
use std::time::Duration;
use tokio::task::JoinSet;

/// Pause between two looks at a job, which is the resolution of its time. A look costs a master
/// some hundred microseconds.
const LOOK: Duration = Duration::from_millis(10);

/// How long the fleet rests before its memory is read.
const REST: Duration = Duration::from_secs(5);

/// Those who submit jobs at one time.
const SUBMITTERS: usize = 16;

/// Jobs to one minion.
const JOBS_TO_ONE: usize = 2_000;

/// Returns that jobs to all are worth.
const RETURNS: usize = 120_000;

/// Jobs to all at one time: so many wait for the same minions.
const JOBS_TO_ALL_MAX: usize = 400;

/// How the group fares while something is measured.
struct Calm {
    leader: usize,
    term: f64,
    entries: f64,
    used_us: f64,
    swarm_us: u64,
}

impl Calm {
    async fn begin(testbed: &mut Testbed) -> anyhow::Result<Self> {
        let leader = testbed.leader().await?;
        let term = testbed.metric(leader, "saltern_raft_term")?;
        let entries = testbed.metric(leader, "saltern_raft_applied_index")?;
        let swarm_us = testbed.swarm.figures().await?.processor_us;
        Ok(Self { leader, term, entries, used_us: testbed.processor_us(), swarm_us })
    }

    /// Elections since, the longest heartbeat, and what each of `count` things cost all masters'
    /// processors together.
    async fn end(
        self,
        arguments: &Arguments,
        testbed: &mut Testbed,
        burst: &str,
        count: usize,
    ) -> anyhow::Result<()> {
        let used_us = testbed.processor_us() - self.used_us;
        let swarm_us = testbed.swarm.figures().await?.processor_us.saturating_sub(self.swarm_us);
        arguments.put(
            format!("{burst}_swarm_cpu_us"),
            swarm_us as f64 / count.max(1) as f64,
            "µs",
            testbed.minions,
        );

        arguments.put(
            format!("{burst}_masters_cpu_us"),
            used_us / count.max(1) as f64,
            "µs",
            testbed.minions,
        );

        let entries = testbed.metric(self.leader, "saltern_raft_applied_index")? - self.entries;
        arguments.put(format!("{burst}_entries"), entries, "entries", testbed.minions);
        let elections = testbed.metric(self.leader, "saltern_raft_term")? - self.term;
        let longest = testbed.metric(self.leader, "saltern_heartbeat_max_seconds")?;
        let limit = testbed.metric(self.leader, "saltern_heartbeat_limit_seconds")?;
        arguments.put(format!("{burst}_elections"), elections, "elections", testbed.minions);
        arguments.put(format!("{burst}_heartbeat_ms_max"), longest * 1e3, "ms", testbed.minions);
        arguments.put(format!("{burst}_heartbeat_ms_limit"), limit * 1e3, "ms", testbed.minions);
        Ok(())
    }
}

/// What masters grew by for each minion since before they knew any of them: its key, its facts,
/// what its first coming left behind in caches, and its sessions. And what the swarm's own
/// processes hold.
pub async fn memory_of_new(arguments: &Arguments, testbed: &mut Testbed) -> anyhow::Result<()> {
    testbed.settle().await?;
    tokio::time::sleep(REST).await;

    let more = testbed.masters_kib().saturating_sub(testbed.masters_alone_kib);
    arguments.put(
        "kib_per_new_minion",
        more as f64 / testbed.minions as f64,
        "KiB",
        testbed.minions,
    );

    let figures = testbed.swarm.figures().await?;
    let each = figures.resident_kib as f64 / testbed.minions as f64;
    arguments.put("swarm_kib_per_minion", each, "KiB", testbed.minions);
    Ok(())
}

/// What masters hold for each minion that is attached and idle, its second session included: all
/// three masters together, with the fleet and without it. They start anew in between, and know the
/// fleet either way.
pub async fn memory(arguments: &Arguments, testbed: &mut Testbed) -> anyhow::Result<()> {
    eprintln!("… what masters hold for an idle minion");
    testbed.swarm.order("stop all").await?;
    for master in &mut testbed.cluster.fleet.masters {
        master.process.take().context("it runs")?.kill();
    }

    for number in 0..MASTERS {
        testbed.cluster.fleet.start_master(number)?;
    }

    testbed.cluster.wait_for_voters(MASTERS).await?;
    tokio::time::sleep(REST).await;
    let without = testbed.masters_kib();
    testbed.swarm.order("start").await?;
    testbed.wait_for_all("all minions to be attached").await?;
    testbed.settle().await?;
    tokio::time::sleep(REST).await;
    let more = testbed.masters_kib().saturating_sub(without);
    arguments.put("kib_per_minion", more as f64 / testbed.minions as f64, "KiB", testbed.minions);
    testbed.moved();
    Ok(())
}

/// The whole fleet comes at once to three masters that know it.
pub async fn attach(arguments: &Arguments, testbed: &mut Testbed) -> anyhow::Result<()> {
    eprintln!("… {} minions attach at once", testbed.minions);
    testbed.swarm.order("stop all").await?;
    testbed.moved();
    let calm = Calm::begin(testbed).await?;
    let before = testbed.swarm.figures().await?;
    let began_us = testbed.wall_us();
    testbed.swarm.order("start").await?;
    let figures = testbed.wait_for_all("all minions to be attached").await?;
    let took =
        last_us(testbed).context("no minion attached")?.saturating_sub(began_us) as f64 / 1e6;
    arguments.put("attach_per_s", testbed.minions as f64 / took, "minions/s", testbed.minions);
    arguments.put("attach_all_s", took, "s", testbed.minions);
    let failed = figures.dials_failed.saturating_sub(before.dials_failed);
    arguments.put("attach_dials_failed", failed as f64, "dials", testbed.minions);
    calm.end(arguments, testbed, "attach", testbed.minions).await
}

/// When the last minion began to work, among those that moved since the last look.
fn last_us(testbed: &mut Testbed) -> Option<u64> {
    testbed
        .moved()
        .into_iter()
        .filter(|moved| moved.master.is_some())
        .map(|moved| moved.at_us)
        .max()
}

/// `test.ping` to all: from the submission until every return is committed.
pub async fn ping(arguments: &Arguments, testbed: &mut Testbed) -> anyhow::Result<()> {
    eprintln!("… test.ping to {} minions", testbed.minions);
    testbed.settle().await?;
    let calm = Calm::begin(testbed).await?;

    let mut client = testbed.client();
    let mut walls = Vec::new();
    for _ in 0..arguments.repeats() {
        let began = testbed.clock.monotonic();
        let jid = jobs::submit(&mut client, &jobs::for_all("test.ping", &[])).await?.jid;
        until_done(&mut client, jid).await?;
        walls.push(testbed.clock.monotonic().saturating_sub(began).as_secs_f64());
    }

    tell_each(&walls);
    arguments.put("ping_fleet_s_p50", percentile(walls.clone(), 50), "s", testbed.minions);
    arguments.put("ping_fleet_s_p99", percentile(walls, 99), "s", testbed.minions);
    calm.end(arguments, testbed, "ping", testbed.minions * arguments.repeats() as usize).await
}

/// Every round in its order: a long one among short ones has another cause than a run that slows
/// down.
fn tell_each(walls: &[f64]) {
    let each: Vec<_> = walls.iter().map(|wall| format!("{wall:.2}")).collect();
    eprintln!("… seconds, one round after the other: {}", each.join(" "));
}

/// Waits until no minion owes an answer to `jid`. If one did not return, the error names the first,
/// and why.
async fn until_done(client: &mut Client, jid: JobId) -> anyhow::Result<()> {
    let look = async {
        loop {
            let page = client.get::<JobPage>("/v1/jobs", "limit=1").await?.value;
            let job = page.jobs.into_iter().find(|job| job.jid == jid);
            if let Some(job) = job.filter(|job| job.state == JobState::Done) {
                return anyhow::Ok(job);
            }
            tokio::time::sleep(LOOK).await;
        }
    };

    let job = tokio::time::timeout(PATIENCE, look)
        .await
        .with_context(|| format!("{jid} is not done"))??;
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

/// From the submission of a job for all until the last minion runs it.
pub async fn publish(arguments: &Arguments, testbed: &mut Testbed) -> anyhow::Result<()> {
    eprintln!("… publishing to {} minions", testbed.minions);
    let mut client = testbed.client();
    let mut walls = Vec::new();
    for round in 0..arguments.repeats() {
        let name = format!("publish-{round}");
        let job = jobs::for_all("test.echo", &[serde_json::json!(format!("mark:{name}"))]);
        let began_us = testbed.wall_us();
        let jid = jobs::submit(&mut client, &job).await?.jid;
        until_done(&mut client, jid).await?;
        let mark = testbed.swarm.order(&format!("mark {name}")).await?.mark.unwrap_or_default();
        ensure!(
            mark.count == testbed.minions as u64,
            "{jid}: it ran {} times on {}",
            mark.count,
            testbed.minions
        );
        walls.push(mark.last_us.saturating_sub(began_us) as f64 / 1e6);
    }

    tell_each(&walls);
    arguments.put("publish_fleet_s_p50", percentile(walls.clone(), 50), "s", testbed.minions);
    arguments.put("publish_fleet_s_p99", percentile(walls.clone(), 99), "s", testbed.minions);
    arguments.put("publish_fleet_s_max", percentile(walls, 100), "s", testbed.minions);
    Ok(())
}

/// Jobs to one minion, one after the other by several submitters, each until its return is
/// committed.
pub async fn jobs_to_one(arguments: &Arguments, testbed: &mut Testbed) -> anyhow::Result<()> {
    eprintln!("… jobs to one minion");
    let count = if arguments.quick { JOBS_TO_ONE / 10 } else { JOBS_TO_ONE };
    let job = jobs::job(TargetKind::List, "web-1", "test.ping", &[]);
    let calm = Calm::begin(testbed).await?;
    let took = submit_and_wait(&testbed.cluster, &testbed.clock, &job, count).await?;
    arguments.put("jobs_per_s_one", count as f64 / took, "jobs/s", testbed.minions);
    calm.end(arguments, testbed, "jobs_to_one", count).await
}

/// Jobs to all, many at one time: how many a second, and how many returns are committed a second.
pub async fn jobs_to_all(arguments: &Arguments, testbed: &mut Testbed) -> anyhow::Result<()> {
    let returns = if arguments.quick { RETURNS / 10 } else { RETURNS };
    let count = (returns / testbed.minions).clamp(2, JOBS_TO_ALL_MAX);
    eprintln!("… {count} jobs to all");
    let calm = Calm::begin(testbed).await?;
    let took =
        submit_and_wait(&testbed.cluster, &testbed.clock, &jobs::for_all("test.ping", &[]), count)
            .await?;
    arguments.put("jobs_per_s_all", count as f64 / took, "jobs/s", testbed.minions);

    arguments.put(
        "returns_acked_per_s",
        (count * testbed.minions) as f64 / took,
        "returns/s",
        testbed.minions,
    );
    calm.end(arguments, testbed, "jobs_to_all", count * testbed.minions).await
}

/// Submits `count` times and waits until all is committed; how many seconds that took.
pub async fn submit_and_wait(
    cluster: &Cluster,
    clock: &SystemClock,
    job: &Submit,
    count: usize,
) -> anyhow::Result<f64> {
    let began = clock.monotonic();
    let mut submitters = JoinSet::new();
    for number in 0..SUBMITTERS {
        let mut client = cluster.client(number % MASTERS);
        let job = job.clone();
        let own = (count + SUBMITTERS - 1 - number) / SUBMITTERS;
        submitters.spawn(async move {
            for _ in 0..own {
                jobs::submit(&mut client, &job).await?;
            }
            anyhow::Ok(())
        });
    }

    while let Some(submitted) = submitters.join_next().await {
        submitted??;
    }

    let mut client = cluster.client(0);
    let settled = async {
        while !client.get::<JobPage>("/v1/jobs", "limit=1&active=true").await?.value.jobs.is_empty()
        {
            tokio::time::sleep(LOOK).await;
        }
        anyhow::Ok(())
    };

    tokio::time::timeout(PATIENCE, settled).await.context("jobs stay open")??;
    let took = clock.monotonic().saturating_sub(began).as_secs_f64();

    let page = client.get::<JobPage>("/v1/jobs", &format!("limit={}", count.min(100))).await?.value;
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
