//! A minion's statistics through the loss of masters, partitions and restarts, on a paused clock.

use crate::common::{FakeCluster, PausedClock};
use saltern_minion::config::Config;
use saltern_minion::executor::JobSpec;
use saltern_minion::modules::Context;
use saltern_minion::statistics::{Sample, Sampler};
use saltern_minion::{Agent, AgentHandle, Executor, InProcess};
use saltern_system::disk::SystemDisk;
use saltern_wire::io::{Clock, Io};
use saltern_wire::session::CallError;
use saltern_wire::statistics::{CollectorProblem, Series, SeriesKind};
use saltern_wire::{JobId, Map, MasterId, Value};
use serde_json::json;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;
use tempfile::TempDir;
use tokio::sync::mpsc::UnboundedSender;

/// A sampler whose only series counts its samples, and whose plugin prints a secret.
struct CountingSampler(Arc<AtomicU32>);

/// An executor whose host has a [`CountingSampler`].
struct SampledExecutor {
    inner: InProcess,
    samples: Arc<AtomicU32>,
}

/// A host whose clock and count of samples survive a restart of its agent.
struct TestHost {
    config: Config,
    io: Io,
    executor: Arc<SampledExecutor>,
    dir: TempDir,
}

#[async_trait::async_trait]
impl Sampler for CountingSampler {
    async fn sample(&mut self) -> Sample {
        let number = self.0.fetch_add(1, Ordering::Relaxed);
        let series = Series::new("sample_number", &[], SeriesKind::Gauge);
        let problem = CollectorProblem { source: "plugin".into(), message: "hunter22".into() };
        Sample { values: vec![(series, number.into())], problems: vec![problem] }
    }
}

impl Executor for SampledExecutor {
    fn facts(&self) -> Map {
        self.inner.facts()
    }

    fn sampler(&self, _: &Config, _: Arc<dyn Clock>) -> Option<Box<dyn Sampler>> {
        Some(Box::new(CountingSampler(self.samples.clone())))
    }

    fn mask(&self, value: &mut Value) {
        let masked = value.to_string().replace("hunter22", "masked");
        *value = serde_json::from_str(&masked).expect("JSON");
    }

    fn start(
        &self,
        spec: JobSpec,
        context: Context,
        ended: UnboundedSender<JobId>,
    ) -> std::io::Result<()> {
        self.inner.start(spec, context, ended)
    }

    fn is_running(&self, jid: JobId) -> std::io::Result<bool> {
        self.inner.is_running(jid)
    }

    fn started_job(&self, jid: JobId) -> Option<JobSpec> {
        self.inner.started_job(jid)
    }

    fn kill(&self, jid: JobId) -> std::io::Result<bool> {
        self.inner.kill(jid)
    }
}

impl TestHost {
    fn new(cluster: &FakeCluster, masters: &[u64]) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let inner = InProcess::new(Arc::new(SystemDisk), dir.path().join("outbox"), Map::new());
        Self {
            config: cluster.config(dir.path(), masters),
            io: Io { clock: Arc::new(PausedClock::default()), ..cluster.io() },
            executor: Arc::new(SampledExecutor { inner, samples: Arc::default() }),
            dir,
        }
    }

    fn start_agent(&self) -> AgentHandle {
        Agent::start(self.config.clone(), self.io.clone(), self.executor.clone()).expect("starts")
    }

    /// Returns the number of samples that have been taken.
    fn samples(&self) -> u32 {
        self.executor.samples.load(Ordering::Relaxed)
    }

    fn spool(&self) -> Vec<String> {
        self.io.disk.list(&self.dir.path().join("statistics")).expect("readable")
    }
}

async fn sleep_minutes(minutes: u64) {
    tokio::time::sleep(Duration::from_secs(minutes * 60)).await;
}

/// Waits until `master` has all of the samples `numbers`, and returns the numbers that it has.
async fn wait_for_samples(
    cluster: &FakeCluster,
    master: MasterId,
    numbers: std::ops::Range<u32>,
) -> BTreeSet<u32> {
    cluster
        .wait_for("the rows", |state| {
            let reports = state.statistics.iter().filter(|(receiver, _)| *receiver == master);
            let rows = reports.flat_map(|(_, report)| &report.rows);
            let received: BTreeSet<u32> = rows.map(|row| row.values[0] as u32).collect();
            numbers.clone().all(|number| received.contains(&number)).then_some(received)
        })
        .await
}

#[tokio::test(start_paused = true)]
async fn an_hours_partition_with_a_restart_leaves_no_gap() {
    let cluster = FakeCluster::new(&[1]);
    let master = cluster.master(1).await;
    let host = TestHost::new(&cluster, &[1]);
    let agent = host.start_agent();
    sleep_minutes(5).await;
    assert!(host.spool().is_empty(), "a connected minion writes no statistics to its disk");

    cluster.network.partition("web-1", "m1");
    sleep_minutes(30).await;
    agent.stop().await;
    let agent = host.start_agent();
    sleep_minutes(30).await;
    let last_report = cluster.state().statistics.last().expect("a report").1.clone();
    assert!(last_report.rows[0].values[0] < 8.0, "no row has crossed the partition");

    cluster.network.heal_all();
    sleep_minutes(1).await;
    assert!(host.samples() > 65);
    wait_for_samples(&cluster, master.id, 0..host.samples()).await;

    // Each row keeps the time of its sample, however late or often it is sent.
    let reports = cluster.state().statistics.clone();
    let rows = reports.iter().flat_map(|(_, report)| &report.rows);
    let times: BTreeSet<(u32, u64)> =
        rows.map(|row| (row.values[0] as u32, row.sampled_ms)).collect();
    for (earlier, later) in times.iter().zip(times.iter().skip(1)) {
        assert_eq!(later.0, earlier.0 + 1);
        assert!(later.1 - earlier.1 <= 66_000, "{earlier:?} {later:?}");
    }

    sleep_minutes(12).await;
    assert!(host.spool().is_empty(), "the spool is deleted after its delivery");
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn the_next_master_gets_the_rows_that_a_dead_one_had_acknowledged() {
    let cluster = FakeCluster::new(&[1, 2]);
    let masters = [cluster.master(1).await, cluster.master(2).await];
    let host = TestHost::new(&cluster, &[1, 2]);
    let agent = host.start_agent();
    sleep_minutes(20).await;

    let dead = agent.status().attached.expect("attached").master;
    let taken = host.samples();
    masters.iter().find(|master| master.id == dead).expect("a master").kill();

    let survivor = masters.iter().find(|master| master.id != dead).expect("a master").id;
    wait_for_samples(&cluster, survivor, taken - 10..taken + 1).await;
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_master_that_sheds_statistics_keeps_its_minion_and_gets_the_rows_later() {
    let mut cluster = FakeCluster::new(&[1, 2]);
    let masters = [cluster.master(1).await, cluster.master(2).await];
    let host = TestHost::new(&cluster, &[1, 2]);
    let agent = host.start_agent();
    sleep_minutes(5).await;
    let before = agent.status().attached.expect("attached");
    let master = masters.iter().find(|master| master.id == before.master).expect("a master");
    let roles_before = cluster.state().roles.len();

    cluster.state().statistics_error = Some(CallError::Busy { retry_after_ms: 30_000 });
    sleep_minutes(10).await;
    let job = cluster.job("test.ping", vec![]);
    master.offer(&job, &masters[0].identity);
    assert!(cluster.outcome(job.jid).await.success);
    assert_eq!(agent.status().attached, Some(before));
    assert_eq!(cluster.state().roles.len(), roles_before, "the minion has not moved");
    let refused = cluster.state().refused_statistics;
    assert!((1..=11).contains(&refused), "{refused} reports are more than one a minute");

    cluster.state().statistics_error = None;
    wait_for_samples(&cluster, master.id, 6..host.samples()).await;
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_job_shows_the_newest_sample_and_problems_are_masked() {
    let mut cluster = FakeCluster::new(&[1]);
    let master = cluster.master(1).await;
    let host = TestHost::new(&cluster, &[1]);
    let agent = host.start_agent();
    wait_for_samples(&cluster, master.id, 0..2).await;
    assert_eq!(cluster.state().statistics[0].1.problems[0].message, "masked");

    let job = cluster.job("statistics.sample", vec![json!("sample_number")]);
    master.offer(&job, &master.identity);
    let value = cluster.outcome(job.jid).await.value;
    assert_eq!(value["series"], json!({"sample_number": 1.0}));
    assert_eq!(value["problems"], json!(["plugin: masked"]));

    let job = cluster.job("statistics.sample", vec![json!("node_load1")]);
    master.offer(&job, &master.identity);
    let outcome = cluster.outcome(job.jid).await;
    assert!(!outcome.success);
    assert!(outcome.value.to_string().contains("no series matches node_load1"), "{outcome:?}");
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_minion_with_statistics_off_takes_no_sample_and_says_so() {
    let mut cluster = FakeCluster::new(&[1]);
    let master = cluster.master(1).await;
    let mut host = TestHost::new(&cluster, &[1]);
    host.config.statistics_interval = None;
    let agent = host.start_agent();
    sleep_minutes(2).await;

    let job = cluster.job("statistics.sample", vec![]);
    master.offer(&job, &master.identity);
    let outcome = cluster.outcome(job.jid).await;

    assert!(outcome.value.to_string().contains("set `statistics: true`"), "{outcome:?}");
    assert_eq!(host.samples(), 0);
    agent.stop().await;
}
