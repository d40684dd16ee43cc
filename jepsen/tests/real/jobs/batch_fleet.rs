//! Batches on 300 minions survive the death of the leader and of the CLI that started them.
//!
//! The minions themselves count how many of them run a job at the same time, so the tests do not
//! trust the masters' record of slots. All minions live in one process, the swarm. It records a
//! start before the job begins, and an end before any master learns of it.

use anyhow::{Context, ensure};
use saltern_api_types::JobView;
use saltern_api_types::endpoints::{Endpoint, ListJobs};
use saltern_api_types::query::JobListQuery;
use saltern_fleet::jobs;
use saltern_fleet::swarm::Swarm;
use saltern_jepsen::real::{
    RealCluster, RealClusterOptions, SETTLE_TIMEOUT, describe_output, swarm,
};
use saltern_model::batch::{BatchView, EndReason};
use saltern_wait::Wait;
use saltern_wire::JobId;
use saltern_wire::batch::Batch;
use saltern_wire::job::Progress;
use saltern_wire::testing::swarm::RunStats;
use std::process::{Command, Stdio};
use std::time::Duration;

/// The number of simulated minions, so that a batch of 10% has 30 slots.
const MINIONS: usize = 300;

/// The number of minions that may run a job with `-b 10%` at the same time.
const BATCH_SIZE: u64 = MINIONS as u64 / 10;

/// A test cluster of three masters with a swarm of simulated minions.
struct BatchFleet {
    test_cluster: RealCluster,
    swarm: Swarm,
}

impl BatchFleet {
    /// Returns the minions' own statistics for a job: how many started it, when, and the most that
    /// ran it at the same time.
    async fn job_stats(&mut self, jid: JobId) -> anyhow::Result<RunStats> {
        self.swarm
            .send_command(&format!("job {jid}"))
            .await?
            .mark
            .context("the swarm has no statistics for the job")
    }

    /// Waits until at least `count` minions have started the job.
    async fn wait_for_starts(&mut self, jid: JobId, count: u64) -> anyhow::Result<()> {
        let wait = Wait::new(format!("{count} begin {jid}")).within(SETTLE_TIMEOUT);
        wait.every(Duration::from_millis(20))
            .try_until(async || Ok(self.job_stats(jid).await?.count >= count))
            .await
    }

    /// Kills the current leader and returns its index.
    async fn kill_leader(&mut self) -> anyhow::Result<usize> {
        let leader = self.test_cluster.leader(0).await?;
        self.test_cluster.kill_master(leader)?;
        Ok(leader)
    }

    /// Starts the master with index `number` again and waits until it serves requests.
    async fn restart_master(&mut self, number: usize) -> anyhow::Result<()> {
        self.test_cluster.start_master(number)?;
        self.test_cluster.cluster.wait_for_serving(number, SETTLE_TIMEOUT).await?;
        Ok(())
    }

    /// Looks up the job at any master except the one with index `killed`.
    async fn look_up_job(&self, killed: usize, jid: JobId) -> anyhow::Result<JobView> {
        let survivors: Vec<usize> = (0..3).filter(|number| *number != killed).collect();
        Ok(jobs::look_up(&mut self.test_cluster.cluster.client_of(&survivors), jid).await?)
    }

    /// Polls the masters other than `killed` until the job's batch status satisfies `condition`,
    /// and returns that status. `what` describes the condition in the timeout error.
    async fn wait_for_batch(
        &self,
        killed: usize,
        jid: JobId,
        what: &str,
        condition: impl Fn(&BatchView) -> bool,
    ) -> anyhow::Result<BatchView> {
        let wait = Wait::new(format!("{jid} is {what}"))
            .within(SETTLE_TIMEOUT)
            .every(Duration::from_millis(20));

        // The request may fail during an election.
        wait.until_ok(async || {
            let batch = self.look_up_job(killed, jid).await?.summary.batch.context("no batch")?;
            ensure!(condition(&batch), "{batch:?}");
            Ok(batch)
        })
        .await
    }

    /// Waits until the job has a final result for every minion, and returns the job. Queries a
    /// master other than `killed`.
    async fn wait_for_job(&self, killed: usize, jid: JobId) -> anyhow::Result<JobView> {
        let survivor = (killed + 1) % 3;
        Ok(jobs::wait(&mut self.test_cluster.cluster.client(survivor), jid, SETTLE_TIMEOUT).await?)
    }

    /// Runs `saltern` with `arguments` against the masters other than `killed`, and checks that it
    /// succeeds.
    fn saltern(&self, killed: usize, arguments: &[&str]) -> anyhow::Result<()> {
        let survivors: Vec<usize> = (0..3).filter(|number| *number != killed).collect();
        let output = self.test_cluster.saltern(&survivors, arguments)?;
        ensure!(output.status.success(), "saltern {arguments:?}: {}", describe_output(&output));
        Ok(())
    }
}

/// The value to pass as the index of the killed master when all masters are running.
const NONE_KILLED: usize = usize::MAX - 1;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn batches_on_300_minions_survive_killed_leaders_and_clis() -> anyhow::Result<()> {
    let test_cluster = RealCluster::start_masters_only(RealClusterOptions {
        masters: 3,
        ..RealClusterOptions::default()
    })
    .await?;
    let swarm = swarm::attach(&test_cluster, MINIONS, "").await?;
    let mut fleet = BatchFleet { test_cluster, swarm };

    a_batch_keeps_its_size_and_completes(&mut fleet).await?;
    batch_wait_and_failhard_are_honoured(&mut fleet).await?;
    pause_resume_and_kill_survive_the_leader(&mut fleet).await?;

    let swarm_stats = fleet.swarm.figures().await?;
    ensure!(swarm_stats.doubled == 0, "{} jobs began twice on a minion", swarm_stats.doubled);

    fleet.swarm.quit().await?;
    Ok(())
}

/// Checks that a batch of 10% runs once on every minion and keeps to its size, although the CLI and
/// the leader are killed.
async fn a_batch_keeps_its_size_and_completes(fleet: &mut BatchFleet) -> anyhow::Result<()> {
    let mut cli = Command::new(&fleet.test_cluster.cluster.fleet.binaries().cli)
        .args(["run", "*", "-b", "10%", "test.sleep", "0.3"])
        .env("SALTERN_SERVER", fleet.test_cluster.cluster.fleet.server_list())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()?;

    // The CLI runs in the background, so get the job id from a master.
    let find_job = async {
        loop {
            let query = JobListQuery { active: true, ..JobListQuery::default() };
            let page =
                fleet.test_cluster.cluster.client(0).send(ListJobs.query(&query)).await?.value;
            if let Some(job) = page.jobs.first() {
                return anyhow::Ok(job.jid);
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };

    let jid = tokio::time::timeout(SETTLE_TIMEOUT, find_job)
        .await
        .context("waited for the job to be opened")??;

    // Kill the CLI and the leader once the batch is under way.
    fleet.wait_for_starts(jid, 2 * BATCH_SIZE).await?;
    cli.kill()?;
    cli.wait()?;
    let killed = fleet.kill_leader().await?;

    // On a very busy machine all minions may have started by now. The test in `batch.rs` rules that
    // out by holding its minions back.
    let begun = fleet.job_stats(jid).await?.count;
    let view = fleet.wait_for_job(killed, jid).await?;
    ensure!(view.returns.len() == MINIONS && view.missing.is_empty(), "{:?}", view.missing);
    ensure!(view.returns.values().all(|returned| returned.success));

    // `stats.count` is the number of starts, and `stats.most` the highest number of minions that
    // ran the job at once.
    let stats = fleet.job_stats(jid).await?;
    println!(
        "{} of {MINIONS} ran it in {:.1} s, {} at one time at most; \
         {begun} had begun when the leader died",
        stats.count,
        (stats.last_us - stats.first_us) as f64 / 1e6,
        stats.most
    );

    ensure!(stats.count == MINIONS as u64, "it began {} times on {MINIONS} minions", stats.count);
    ensure!(stats.most <= BATCH_SIZE, "{} ran it at one time, {BATCH_SIZE} may", stats.most);
    fleet.restart_master(killed).await
}

/// Checks that `--batch-wait` delays the reuse of slots even across a change of leader, and that
/// `--failhard` ends a job at its first failure.
async fn batch_wait_and_failhard_are_honoured(fleet: &mut BatchFleet) -> anyhow::Result<()> {
    const SUBSET_SIZE: u32 = 60;
    const BATCH_WAIT: Duration = Duration::from_millis(1500);

    // Run four rounds of 15 minions, and kill the leader once the second round has started.
    let size = "15".parse()?;
    let batch = Batch {
        size,
        wait_ms: u64::try_from(BATCH_WAIT.as_millis())?,
        failhard: true,
        minions_min: 0,
    };
    let mut job = jobs::for_all("test.sleep", &[serde_json::json!(0.1)]);
    job.batch = Some(batch);
    job.subset = Some(SUBSET_SIZE);
    let jid = jobs::submit(&mut fleet.test_cluster.cluster.client(0), &job).await?.jid;
    fleet.wait_for_starts(jid, 16).await?;
    let killed = fleet.kill_leader().await?;
    let view = fleet.wait_for_job(killed, jid).await?;
    ensure!(
        view.returns.len() == SUBSET_SIZE as usize && view.missing.is_empty(),
        "{:?}",
        view.missing
    );

    // Three waits lie between the four rounds. `stats.most` is the highest number of minions that
    // ran the job at once.
    let stats = fleet.job_stats(jid).await?;
    let took = Duration::from_micros(stats.last_us - stats.first_us);
    println!(
        "{SUBSET_SIZE} in rounds of 15, {BATCH_WAIT:?} apart: {took:?}, {} at one time at most",
        stats.most
    );
    ensure!(stats.count == u64::from(SUBSET_SIZE) && stats.most <= 15, "{stats:?}");
    ensure!(took >= 3 * BATCH_WAIT, "the batch wait was not honoured: {took:?}");
    fleet.restart_master(killed).await?;

    // With `failhard`, a failing job starts at most two rounds and skips all other minions.
    let mut job = jobs::for_all("test.fail", &[]);
    job.batch = Some(Batch { size, wait_ms: 0, failhard: true, minions_min: 0 });
    let view = jobs::run(&mut fleet.test_cluster.cluster.client(0), &job, SETTLE_TIMEOUT).await?;
    let skipped = view.missing.iter().filter(|missing| missing.state == Progress::Skipped).count();
    ensure!(
        skipped == view.missing.len() && skipped + view.returns.len() == MINIONS,
        "{:?}",
        view.missing.first()
    );
    ensure!(skipped >= MINIONS - 2 * 15, "{skipped} were skipped");
    ensure!(
        view.summary.batch.and_then(|batch| batch.status.end_reason) == Some(EndReason::Failhard)
    );
    Ok(())
}

/// Checks that an acknowledged pause, resume or kill of a batch stays in effect after the leader is
/// killed.
///
/// `killed` is the master that is down, which the helpers avoid. `batch.held` counts the minions
/// that wait for their turn. In the job's statistics, `count` is the number of starts and `most`
/// the peak concurrency.
async fn pause_resume_and_kill_survive_the_leader(fleet: &mut BatchFleet) -> anyhow::Result<()> {
    let mut job = jobs::for_all("test.sleep", &[serde_json::json!(0.4)]);
    job.batch = Some(Batch { size: "10%".parse()?, wait_ms: 0, failhard: false, minions_min: 0 });
    let jid = jobs::submit(&mut fleet.test_cluster.cluster.client(0), &job).await?.jid;
    let name = jid.to_string();
    fleet.wait_for_starts(jid, BATCH_SIZE + 1).await?;

    // Pause: under the new leader, running minions finish and no others start.
    fleet.saltern(NONE_KILLED, &["job", "pause", &name])?;
    let killed = fleet.kill_leader().await?;
    let batch = fleet
        .wait_for_batch(killed, jid, "paused and at rest", |batch| {
            batch.status.paused && batch.running == 0
        })
        .await?;
    ensure!(
        batch.status.paused && batch.held > 0,
        "the batch finished before the pause: {batch:?}"
    );

    let begun = fleet.job_stats(jid).await?.count;
    ensure!(begun + u64::from(batch.held) == MINIONS as u64, "{begun} began, {batch:?}");
    fleet.restart_master(killed).await?;
    ensure!(fleet.job_stats(jid).await?.count == begun, "a minion started during the pause");

    // Resume: under the new leader, more minions start.
    fleet.saltern(NONE_KILLED, &["job", "resume", &name])?;
    let killed = fleet.kill_leader().await?;
    fleet.wait_for_starts(jid, begun + 1).await?;

    // Kill: under the new leader, the queued minions never run the job.
    fleet.saltern(killed, &["job", "kill", &name])?;
    fleet.restart_master(killed).await?;
    let killed = fleet.kill_leader().await?;
    let view = fleet.wait_for_job(killed, jid).await?;
    let spared = view.missing.iter().filter(|missing| missing.state == Progress::Killed).count();
    ensure!(
        spared == view.missing.len() && spared + view.returns.len() == MINIONS,
        "{:?}",
        view.missing.first()
    );
    ensure!(
        view.summary.batch.and_then(|batch| batch.status.end_reason) == Some(EndReason::Killed)
    );

    let stats = fleet.job_stats(jid).await?;
    println!("ended after {} of {MINIONS}, {} at one time at most", stats.count, stats.most);
    ensure!(
        spared > 0 && stats.count <= (MINIONS - spared) as u64 + BATCH_SIZE,
        "{stats:?}, {spared} were spared"
    );
    ensure!(stats.most <= BATCH_SIZE, "{stats:?}");
    fleet.restart_master(killed).await
}
