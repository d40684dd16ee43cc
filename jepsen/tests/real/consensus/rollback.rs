//! Tests that roll one of three masters back to an old copy of its data directory, under load. No
//! acknowledged job may be lost, no master may exit, and writes must continue.

use anyhow::{Context, ensure};
use saltern_api_types::endpoints::{Endpoint, ListSettings};
use saltern_fleet::jobs;
use saltern_jepsen::disk::move_path;
use saltern_jepsen::real::{RealCluster, SETTLE_TIMEOUT, describe_output};
use saltern_wire::JobId;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

/// The minimum age of the copied data directory when it is restored.
const COPY_AGE: Duration = Duration::from_secs(12);

/// The pause between two job submissions of a client.
const PAUSE: Duration = Duration::from_millis(100);

/// A cluster of three masters under load, with a saved copy of the second master's data directory.
struct Fixture {
    test_cluster: RealCluster,
    /// The acknowledged jobs that the test submitted directly.
    acknowledged: Vec<JobId>,
    /// A background task that keeps submitting jobs through any master. It returns the acknowledged
    /// jids.
    load: JoinHandle<Vec<JobId>>,
    stop: CancellationToken,
}

impl Fixture {
    /// Starts three masters and the background load, and copies the second master's data directory
    /// while that master is stopped.
    async fn new() -> anyhow::Result<Self> {
        let mut test_cluster = RealCluster::start(3, 1).await?;
        let mut client = test_cluster.cluster.client_of(&[0, 1, 2]);
        let stop = CancellationToken::new();
        let stopped = stop.clone();
        let load = tokio::spawn(async move {
            let mut acknowledged = Vec::new();
            while !stopped.is_cancelled() {
                let submitted = jobs::submit(&mut client, &jobs::for_all("test.ping", &[])).await;
                acknowledged.extend(submitted.map(|submitted| submitted.jid));
                tokio::time::sleep(PAUSE).await;
            }
            acknowledged
        });

        test_cluster.kill_master(1)?;
        let mut fixture = Self { test_cluster, acknowledged: Vec::new(), load, stop };
        let copied =
            Command::new("cp").arg("-a").arg(fixture.data()).arg(fixture.copy_path()).output()?;
        ensure!(copied.status.success(), "{}", describe_output(&copied));

        fixture.test_cluster.start_master(1)?;
        fixture.test_cluster.cluster.wait_for_voters(3).await?;
        Ok(fixture)
    }

    fn data(&self) -> PathBuf {
        self.test_cluster.cluster.fleet.masters[1].data()
    }

    fn copy_path(&self) -> PathBuf {
        self.test_cluster.dir.path().join("copy")
    }

    /// Waits for `age` and commits one more job. Then kills the second master and replaces its data
    /// with the old copy. The master stays stopped.
    async fn roll_back_after(&mut self, age: Duration) -> anyhow::Result<()> {
        tokio::time::sleep(age).await;
        self.write(1).await?;
        self.test_cluster.kill_master(1)?;
        std::fs::remove_dir_all(self.data())?;
        Ok(move_path(self.copy_path(), self.data())?)
    }

    /// Submits a job to `master`, retrying until it is acknowledged, which means that this master
    /// has applied it. Fails if any master or minion process exits meanwhile.
    async fn write(&mut self, master: usize) -> anyhow::Result<()> {
        let submit = async {
            loop {
                if let Some(ended) = self.test_cluster.cluster.fleet.first_dead() {
                    anyhow::bail!("{ended}");
                }

                match jobs::submit(
                    &mut self.test_cluster.cluster.client(master),
                    &jobs::for_all("test.ping", &[]),
                )
                .await
                {
                    Ok(submitted) => return Ok(submitted.jid),
                    Err(_) => tokio::time::sleep(PAUSE).await,
                }
            }
        };

        let written = tokio::time::timeout(SETTLE_TIMEOUT, submit).await;
        self.acknowledged
            .push(written.with_context(|| format!("master {} takes no job", master + 1))??);
        Ok(())
    }

    /// Stops the load, and checks that all three masters are voters and that each has every
    /// acknowledged job.
    async fn check_nothing_is_lost(mut self) -> anyhow::Result<()> {
        self.test_cluster.cluster.wait_for_voters(3).await?;
        self.stop.cancel();
        self.acknowledged.extend(self.load.await?);

        for master in 0..3 {
            self.test_cluster.cluster.wait_for_serving(master, SETTLE_TIMEOUT).await?;
            let mut client = self.test_cluster.cluster.client(master);
            for jid in &self.acknowledged {
                let held = jobs::look_up(&mut client, *jid).await;
                held.with_context(|| format!("master {} has lost the job {jid}", master + 1))?;
            }
        }

        println!("{} jobs were acknowledged", self.acknowledged.len());
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rolled_back_master_catches_up_while_the_others_continue() -> anyhow::Result<()> {
    let mut fixture = Fixture::new().await?;
    fixture.roll_back_after(COPY_AGE).await?;
    fixture.test_cluster.start_master(1)?;
    for master in 0..3 {
        fixture.write(master).await?;
    }
    fixture.check_nothing_is_lost().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rolled_back_master_and_a_healthy_one_accept_writes_without_the_third()
-> anyhow::Result<()> {
    let mut fixture = Fixture::new().await?;
    fixture.roll_back_after(COPY_AGE).await?;
    fixture.write(0).await?;
    fixture.test_cluster.kill_master(2)?;
    fixture.test_cluster.start_master(1)?;
    fixture.write(0).await?;
    fixture.write(1).await?;
    fixture.test_cluster.start_master(2)?;
    fixture.check_nothing_is_lost().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rolled_back_master_and_a_lagging_one_do_not_elect_each_other() -> anyhow::Result<()> {
    let mut fixture = Fixture::new().await?;
    fixture.test_cluster.kill_master(2)?;
    fixture.roll_back_after(COPY_AGE).await?;

    // Only the first master has all writes now. Restart it with a long election timeout, so that it
    // is no longer the leader and is the last to become a candidate.
    fixture.test_cluster.kill_master(0)?;
    let config = fixture.test_cluster.cluster.fleet.masters[0].config();
    std::fs::write(
        &config,
        std::fs::read_to_string(&config)? + "election_ms_min: 4000\nelection_ms_max: 4100\n",
    )?;
    fixture.test_cluster.start_master(0)?;
    fixture
        .test_cluster
        .cluster
        .wait(0, "an answer", ListSettings.undecoded(), |_: &saltern_wire::Value| true)
        .await?;

    // The two outdated masters form a majority, but they must not elect one of themselves.
    fixture.test_cluster.start_master(1)?;
    fixture.test_cluster.start_master(2)?;
    fixture.write(1).await?;
    fixture.check_nothing_is_lost().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_master_rolled_back_past_a_voter_change_gets_a_new_share_of_the_ca_key()
-> anyhow::Result<()> {
    let mut fixture = Fixture::new().await?;
    for (change, voters) in [("demote", 2), ("promote", 3)] {
        let changed =
            fixture.test_cluster.saltern(&[0, 1], &["cluster", change, "master-3", "--yes"])?;
        ensure!(changed.status.success(), "{}", describe_output(&changed));
        fixture.test_cluster.cluster.wait_for_voters(voters).await?;
    }

    fixture.roll_back_after(Duration::ZERO).await?;
    fixture.test_cluster.start_master(1)?;
    crate::security::ca_key_shares::wait_for_ca_key_shares(&fixture.test_cluster, &[0, 1]).await?;
    fixture.check_nothing_is_lost().await
}
