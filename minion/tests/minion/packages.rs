//! Tests of when the agent collects and reports its packages, on a paused clock.

use crate::common::{FakeCluster, PausedClock};
use parking_lot::Mutex;
use saltern_minion::config::Config;
use saltern_minion::dir::RUN_LOCK_FILE;
use saltern_minion::executor::JobSpec;
use saltern_minion::modules::Context;
use saltern_minion::packages::PackageSource;
use saltern_minion::{Agent, AgentHandle, Executor};
use saltern_wire::io::Io;
use saltern_wire::packages::{InventoryProblem, PackageReport, SentReport};
use saltern_wire::{JobId, Map};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc::UnboundedSender;

/// A host that records its collections, and whose jobs never end.
#[derive(Clone, Default)]
struct TestHost(Arc<Mutex<HostState>>);

#[derive(Default)]
struct HostState {
    /// The release of the kernel, which is also the fingerprint.
    kernel: u64,
    does_mirror_hang: bool,
    /// The argument `refresh` of each collection.
    collections: Vec<bool>,
}

#[async_trait::async_trait]
impl PackageSource for TestHost {
    fn fingerprint(&self, _: &Map) -> Option<u64> {
        Some(self.0.lock().kernel)
    }

    async fn inventory(
        &self,
        _: Context,
        refresh: bool,
    ) -> Result<PackageReport, InventoryProblem> {
        self.0.lock().collections.push(refresh);
        if refresh && self.0.lock().does_mirror_hang {
            std::future::pending::<()>().await;
        }
        let running_kernel = self.0.lock().kernel.to_string();
        Ok(PackageReport { running_kernel, updates: Some(Vec::new()), ..PackageReport::default() })
    }
}

impl Executor for TestHost {
    fn facts(&self) -> Map {
        Map::new()
    }

    fn packages(&self, _: &Config) -> Option<Arc<dyn PackageSource>> {
        Some(Arc::new(self.clone()))
    }

    fn start(&self, _: JobSpec, _: Context, _: UnboundedSender<JobId>) -> std::io::Result<()> {
        Ok(())
    }

    fn is_running(&self, _: JobId) -> std::io::Result<bool> {
        Ok(true)
    }

    fn started_job(&self, _: JobId) -> Option<JobSpec> {
        None
    }

    fn kill(&self, _: JobId) -> std::io::Result<bool> {
        Ok(false)
    }
}

impl TestHost {
    fn start_agent(&self, cluster: &FakeCluster, config: Config) -> AgentHandle {
        let io = Io { clock: Arc::new(PausedClock::default()), ..cluster.io() };
        Agent::start(config, io, Arc::new(self.clone())).expect("starts")
    }

    /// Lets `minutes` pass, and returns the argument `refresh` of each collection in that time.
    async fn collections_in(&self, minutes: u64) -> Vec<bool> {
        tokio::time::sleep(Duration::from_secs(minutes * 60)).await;
        std::mem::take(&mut self.0.lock().collections)
    }
}

fn config(cluster: &FakeCluster, dir: &tempfile::TempDir, masters: &[u64]) -> Config {
    Config { package_inventory: true, ..cluster.config(dir.path(), masters) }
}

fn last_report(cluster: &FakeCluster) -> Result<SentReport, InventoryProblem> {
    cluster.state().package_calls.last().expect("a call").report.clone()
}

#[tokio::test(start_paused = true)]
async fn an_idle_host_collects_and_sends_nothing_even_in_a_failover() {
    let cluster = FakeCluster::new(&[1, 2]);
    let masters = [cluster.master(1).await, cluster.master(2).await];
    let dir = tempfile::tempdir().unwrap();
    let host = TestHost::default();
    let agent = host.start_agent(
        &cluster,
        Config { package_refresh: false, ..config(&cluster, &dir, &[1, 2]) },
    );
    assert_eq!(host.collections_in(1).await, [false]);

    let first = agent.status().attached.unwrap().master;
    masters.iter().find(|master| master.id == first).unwrap().kill();
    assert!(host.collections_in(60).await.is_empty());
    assert_ne!(agent.status().attached.unwrap().master, first);
    assert_eq!(cluster.state().package_calls.len(), 1);

    host.0.lock().kernel = 2;
    assert_eq!(host.collections_in(1).await, [false]);
    assert_eq!(last_report(&cluster).unwrap().details.running_kernel, "2");
}

#[tokio::test(start_paused = true)]
async fn a_new_minion_refreshes_its_index_unless_it_is_in_shadow_mode() {
    for is_shadow in [false, true] {
        let cluster = FakeCluster::new(&[1]);
        let _master = cluster.master(1).await;
        let dir = tempfile::tempdir().unwrap();
        let mut config = config(&cluster, &dir, &[1]);
        config.states.salt.shadow = is_shadow;
        let host = TestHost::default();

        let agent = host.start_agent(&cluster, config);

        assert_eq!(host.collections_in(12).await.contains(&true), !is_shadow);
        assert!(last_report(&cluster).is_ok());
        agent.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_mirror_that_hangs_is_reported_together_with_the_packages() {
    let cluster = FakeCluster::new(&[1]);
    let _master = cluster.master(1).await;
    let dir = tempfile::tempdir().unwrap();
    let host = TestHost::default();
    host.0.lock().does_mirror_hang = true;

    let _agent = host.start_agent(&cluster, config(&cluster, &dir, &[1]));

    assert_eq!(host.collections_in(25).await, [false, true, false]);
    assert!(last_report(&cluster).unwrap().error.unwrap().contains("did not end within"));
}

#[tokio::test(start_paused = true)]
async fn a_refresh_that_hangs_gives_way_to_a_state_run() {
    let cluster = FakeCluster::new(&[1]);
    let _master = cluster.master(1).await;
    let dir = tempfile::tempdir().unwrap();
    let host = TestHost::default();
    host.0.lock().does_mirror_hang = true;
    let _agent = host.start_agent(&cluster, config(&cluster, &dir, &[1]));
    for _ in 0..12 {
        if host.collections_in(1).await.contains(&true) {
            break;
        }
    }

    let run_lock = std::fs::File::create(dir.path().join(RUN_LOCK_FILE)).unwrap();
    run_lock.lock().unwrap();
    assert!(host.collections_in(2).await.is_empty());
    drop(run_lock);

    assert_eq!(host.collections_in(1).await, [false]);
}

#[tokio::test(start_paused = true)]
async fn nothing_is_collected_during_a_state_run() {
    let mut cluster = FakeCluster::new(&[1]);
    let master = cluster.master(1).await;
    let dir = tempfile::tempdir().unwrap();
    let host = TestHost::default();
    let agent = host.start_agent(&cluster, config(&cluster, &dir, &[1]));
    assert!(!host.collections_in(1).await.is_empty());

    master.offer(&cluster.job("state.apply", Vec::new()), &master.identity);
    agent.wait_for(|status| status.running == 1).await;
    host.0.lock().kernel = 2;

    assert!(host.collections_in(15).await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_minion_without_the_inventory_only_withdraws_an_earlier_report() {
    let cluster = FakeCluster::new(&[1]);
    let _master = cluster.master(1).await;
    let dir = tempfile::tempdir().unwrap();
    let host = TestHost::default();

    for (package_inventory, calls) in [(false, 0), (true, 1), (false, 2)] {
        let base = config(&cluster, &dir, &[1]);
        let config = Config { package_inventory, package_refresh: false, ..base };
        let agent = host.start_agent(&cluster, config);

        assert_eq!(host.collections_in(1).await.len(), usize::from(package_inventory));
        assert_eq!(cluster.state().package_calls.len(), calls);
        agent.stop().await;
    }
    assert_eq!(last_report(&cluster), Err(InventoryProblem::Disabled));
}
