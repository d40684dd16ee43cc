//! Batch jobs over three hundred minions, through the deaths of the leader and of the terminal that
//! started them.
//!
//! How many ran a job at one time is counted by the minions themselves, where they run it: all of
//! them are in one process, which notes a beginning before the job begins and an end before any
//! master hears of it. What masters say of turns is not believed.

use anyhow::{Context, ensure};
use saltern_jepsen::real::{SETTLE, Wish, World, said, swarm};
use saltern_lab::fleet::jobs;
use saltern_lab::fleet::swarm::Swarm;
use saltern_wire::JobId;
use saltern_wire::api::{JobPage, JobView};
use saltern_wire::batch::{Batch, BatchView, EndReason};
use saltern_wire::job::Progress;
use saltern_wire::testing::swarm::Mark;
use std::process::{Command, Stdio};
use std::time::Duration;

/// Minions: a tenth of them is thirty.
const MINIONS: usize = 300;

/// How many may run a job at one time.
const WIDTH: u64 = MINIONS as u64 / 10;

/// A cluster whose leaders die, with its fleet.
struct Stage {
    world: World,
    swarm: Swarm,
}

impl Stage {
    /// What the minions did for a job.
    async fn mark(&mut self, jid: JobId) -> anyhow::Result<Mark> {
        self.swarm.order(&format!("job {jid}")).await?.mark.context("it counts them")
    }

    /// Waits until `count` minions have begun the job.
    async fn begun(&mut self, jid: JobId, count: u64) -> anyhow::Result<()> {
        let look = async {
            while self.mark(jid).await?.count < count {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            anyhow::Ok(())
        };

        tokio::time::timeout(SETTLE, look)
            .await
            .with_context(|| format!("waited for {count} to begin {jid}"))?
    }

    /// Kills the leader, as soon as `met` by the job at every master that is left; starts it again
    /// and waits until it serves.
    async fn kill_leader(&mut self) -> anyhow::Result<usize> {
        let leader = self.world.leader(0).await?;
        self.world.kill_master(leader)?;
        Ok(leader)
    }

    async fn start(&mut self, number: usize) -> anyhow::Result<()> {
        self.world.start_master(number)?;
        self.world.cluster.wait_for_serving(number, SETTLE).await?;
        Ok(())
    }

    /// The job as a master shows it that was not killed.
    async fn view(&self, killed: usize, jid: JobId) -> anyhow::Result<JobView> {
        let survivors: Vec<usize> = (0..3).filter(|number| *number != killed).collect();
        Ok(jobs::look_up(&mut self.world.cluster.client_of(&survivors), jid).await?)
    }

    /// Waits until the job stands as wanted.
    async fn stands(
        &self,
        killed: usize,
        jid: JobId,
        what: &str,
        met: impl Fn(&BatchView) -> bool,
    ) -> anyhow::Result<BatchView> {
        let look = async {
            loop {
                // Between two leaders the request may fail.
                if let Ok(view) = self.view(killed, jid).await
                    && let Some(batch) = view.summary.batch.filter(|batch| met(batch))
                {
                    return batch;
                }
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };

        tokio::time::timeout(SETTLE, look)
            .await
            .with_context(|| format!("waited for {jid} to be {what}"))
    }

    /// Waits until every minion is settled at a master that was not killed.
    async fn done(&self, killed: usize, jid: JobId) -> anyhow::Result<JobView> {
        let survivor = (killed + 1) % 3;
        Ok(jobs::wait(&mut self.world.cluster.client(survivor), jid, SETTLE).await?)
    }

    fn saltern(&self, killed: usize, words: &[&str]) -> anyhow::Result<()> {
        let survivors: Vec<usize> = (0..3).filter(|number| *number != killed).collect();
        let output = self.world.saltern(&survivors, words)?;
        ensure!(output.status.success(), "saltern {words:?}: {}", said(&output));
        Ok(())
    }
}

/// No master is killed.
const NONE_KILLED: usize = usize::MAX - 1;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn batches_over_three_hundred_minions_outlive_leaders_and_terminals() -> anyhow::Result<()> {
    let world = World::masters_of(Wish { masters: 3, ..Wish::default() }).await?;
    let swarm = swarm::attach(&world, MINIONS, "").await?;
    let mut stage = Stage { world, swarm };
    a_tenth_at_a_time_to_the_end(&mut stage).await?;
    places_rest_and_a_failure_ends_it(&mut stage).await?;
    what_operators_decide_outlives_the_leader(&mut stage).await?;
    let figures = stage.swarm.figures().await?;
    ensure!(figures.doubled == 0, "{} jobs began twice on a minion", figures.doubled);

    stage.swarm.quit().await?;
    Ok(())
}

/// Through the death of the terminal and of the leader, a tenth at a time.
async fn a_tenth_at_a_time_to_the_end(stage: &mut Stage) -> anyhow::Result<()> {
    let mut terminal = Command::new(&stage.world.cluster.fleet.binaries().cli)
        .args(["run", "*", "-b", "10%", "test.sleep", "0.3"])
        .env("SALTERN_SERVER", stage.world.cluster.fleet.server_list())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()?;

    let opened = async {
        loop {
            let page = stage
                .world
                .cluster
                .client(0)
                .get::<JobPage>("/v1/jobs", "active=true")
                .await?
                .value;
            if let Some(job) = page.jobs.first() {
                return anyhow::Ok(job.jid);
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };

    let jid =
        tokio::time::timeout(SETTLE, opened).await.context("waited for the job to be opened")??;
    stage.begun(jid, 2 * WIDTH).await?;
    terminal.kill()?;
    terminal.wait()?;
    let killed = stage.kill_leader().await?;

    // On a very busy machine that may be all of them; batch.rs holds its minions back.
    let begun = stage.mark(jid).await?.count;
    let view = stage.done(killed, jid).await?;
    ensure!(view.returns.len() == MINIONS && view.missing.is_empty(), "{:?}", view.missing);
    ensure!(view.returns.values().all(|returned| returned.success));

    let mark = stage.mark(jid).await?;
    println!(
        "{} of {MINIONS} ran it in {:.1} s, {} at one time at most; \
         {begun} had begun when the leader died",
        mark.count,
        (mark.last_us - mark.first_us) as f64 / 1e6,
        mark.most
    );

    ensure!(mark.count == MINIONS as u64, "it began {} times on {MINIONS} minions", mark.count);
    ensure!(mark.most <= WIDTH, "{} ran it at one time, {WIDTH} may", mark.most);
    stage.start(killed).await
}

/// `--batch-wait` holds places back through the death of the leader, and `--failhard` ends a job at
/// its first failure.
async fn places_rest_and_a_failure_ends_it(stage: &mut Stage) -> anyhow::Result<()> {
    const FEW: u32 = 60;
    const REST: Duration = Duration::from_millis(1500);
    let size = "15".parse()?;
    let batch = Batch { size, wait_ms: u64::try_from(REST.as_millis())?, failhard: true };
    let mut job = jobs::for_all("test.sleep", &[serde_json::json!(0.1)]);
    (job.batch, job.subset) = (Some(batch), Some(FEW));
    let jid = jobs::submit(&mut stage.world.cluster.client(0), &job).await?.jid;
    stage.begun(jid, 16).await?;
    let killed = stage.kill_leader().await?;
    let view = stage.done(killed, jid).await?;
    ensure!(view.returns.len() == FEW as usize && view.missing.is_empty(), "{:?}", view.missing);

    let mark = stage.mark(jid).await?;
    let took = Duration::from_micros(mark.last_us - mark.first_us);
    println!(
        "{FEW} in fours of 15, resting {REST:?} between them: {took:?}, {} at one time at most",
        mark.most
    );
    ensure!(mark.count == u64::from(FEW) && mark.most <= 15, "{mark:?}");
    ensure!(took >= 3 * REST, "places did not rest: {took:?}");
    stage.start(killed).await?;

    let mut job = jobs::for_all("test.fail", &[]);
    job.batch = Some(Batch { size, wait_ms: 0, failhard: true });
    let view = jobs::run(&mut stage.world.cluster.client(0), &job, SETTLE).await?;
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

/// Pause, resume and kill, each acknowledged and each through the death of the leader.
async fn what_operators_decide_outlives_the_leader(stage: &mut Stage) -> anyhow::Result<()> {
    let mut job = jobs::for_all("test.sleep", &[serde_json::json!(0.4)]);
    job.batch = Some(Batch { size: "10%".parse()?, wait_ms: 0, failhard: false });
    let jid = jobs::submit(&mut stage.world.cluster.client(0), &job).await?.jid;
    let name = jid.to_string();
    stage.begun(jid, WIDTH + 1).await?;
    stage.saltern(NONE_KILLED, &["job", "pause", &name])?;
    let killed = stage.kill_leader().await?;
    let batch = stage
        .stands(killed, jid, "paused and at rest", |batch| {
            batch.status.paused && batch.running == 0
        })
        .await?;
    ensure!(batch.status.paused && batch.held > 0, "it was over before it was paused: {batch:?}");

    let begun = stage.mark(jid).await?.count;
    ensure!(begun + u64::from(batch.held) == MINIONS as u64, "{begun} began, {batch:?}");
    stage.start(killed).await?;
    ensure!(stage.mark(jid).await?.count == begun, "a minion's turn came in a pause");

    stage.saltern(NONE_KILLED, &["job", "resume", &name])?;
    let killed = stage.kill_leader().await?;
    stage.begun(jid, begun + 1).await?;
    stage.saltern(killed, &["job", "kill", &name])?;
    stage.start(killed).await?;
    let killed = stage.kill_leader().await?;
    let view = stage.done(killed, jid).await?;
    let spared = view.missing.iter().filter(|missing| missing.state == Progress::Killed).count();
    ensure!(
        spared == view.missing.len() && spared + view.returns.len() == MINIONS,
        "{:?}",
        view.missing.first()
    );
    ensure!(
        view.summary.batch.and_then(|batch| batch.status.end_reason) == Some(EndReason::Killed)
    );

    let mark = stage.mark(jid).await?;
    println!("ended after {} of {MINIONS}, {} at one time at most", mark.count, mark.most);
    ensure!(
        spared > 0 && mark.count <= (MINIONS - spared) as u64 + WIDTH,
        "{mark:?}, {spared} were spared"
    );
    ensure!(mark.most <= WIDTH, "{mark:?}");
    stage.start(killed).await
}
