//! Clusters of real processes for tests. Each cluster lives in its own temporary directory.
//!
//! The processes are managed by [`Fleet`](saltern_fleet::Fleet) from `ops/lab`, and this
//! module adds helpers for tests. Every wait is for a condition and has a deadline. All processes
//! are killed when their [`RealCluster`] is dropped. Every process accepts injected faults (see
//! [`faults`]).

mod archive;
pub mod browser;
pub mod client_context;
pub mod disks;
pub mod execution_log;
pub mod faults;
mod metrics;
pub mod mix;
pub mod nemesis;
pub mod report;
pub mod run;
pub mod settle;
pub mod slapd;
mod soak;
pub mod swarm;
pub mod testbed;
pub mod transports;
pub mod workload;

pub use saltern_lab::{namespaces, net};

use anyhow::Context;
use faults::FaultControl;
use saltern_api_types::Presence;
use saltern_api_types::endpoints::{ListMinions, ShowClusterStatus};
use saltern_fleet::FleetPlan;
use saltern_fleet::binaries::Binaries;
use saltern_fleet::bring_up::Cluster;
use saltern_fleet::burst::{Burst, Tally};
use saltern_fleet::relay::Distances;
use saltern_wait::Wait;
use std::path::Path;
use std::process::{Command, Output};
use std::time::Duration;

/// The time that tests allow a cluster to settle after the last fault, for example until all
/// returns of a burst of jobs have arrived. It is many times what an election and a minion's
/// failover take on a busy machine.
pub const SETTLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Configuration lines for masters in tests that an unplanned election would break. With these slow
/// Raft timeouts, a busy machine causes no election.
pub const SLOW_ELECTIONS: &str =
    "heartbeat_ms: 200\nelection_ms_min: 1000\nelection_ms_max: 1500\n";

/// A test cluster of real master and minion processes in a temporary directory. Dropping it kills
/// the processes and removes the directory.
pub struct RealCluster {
    /// The running processes. This field is declared first, so that the processes are killed before
    /// the directory is removed.
    pub cluster: Cluster,
    /// The temporary directory that holds all files of the cluster.
    pub dir: tempfile::TempDir,
}

/// The options for starting a test cluster of real processes.
#[derive(Debug, Clone, Default)]
pub struct RealClusterOptions {
    /// The number of masters.
    pub masters: usize,
    /// The number of minions. They are accepted and connected once the cluster has started.
    pub minions: usize,
    /// The region labels, which are assigned to the masters round-robin.
    pub regions: Vec<String>,
    /// The simulated network distances between the regions, if any.
    pub distances: Option<Distances>,
    /// Whether the masters serve stock minions.
    pub salt_gateway: bool,
    /// Extra lines for every master's configuration file.
    pub master_extra: String,
    /// The limit of each master's memory (`RLIMIT_DATA`), in bytes.
    pub master_data_bytes_max: Option<u64>,
    /// Extra lines for every minion's configuration file.
    pub minion_extra: String,
    /// The masters' addresses, at which they use the default ports. Without any, the masters listen
    /// on loopback.
    pub addresses: Vec<std::net::Ipv4Addr>,
    /// The name of the deliberate bug that is switched on in all processes, if any.
    pub planted_bug: Option<String>,
    /// The programs to start, if they are not those of this build.
    pub programs: Option<Binaries>,
}

impl RealCluster {
    /// Starts a cluster with the given numbers of masters and minions, and waits until the minions
    /// are connected.
    ///
    /// Fails if the cluster does not come up.
    pub async fn start(masters: usize, minions: usize) -> anyhow::Result<Self> {
        Self::start_with(RealClusterOptions { masters, minions, ..RealClusterOptions::default() })
            .await
    }

    /// Starts a cluster whose masters have slow Raft timeouts ([`SLOW_ELECTIONS`]), so that a busy
    /// machine causes no election.
    ///
    /// Fails if the cluster does not come up.
    pub async fn start_with_slow_elections(masters: usize, minions: usize) -> anyhow::Result<Self> {
        Self::start_with(RealClusterOptions {
            masters,
            minions,
            master_extra: SLOW_ELECTIONS.into(),
            ..RealClusterOptions::default()
        })
        .await
    }

    /// Starts a cluster with the given options, and waits until its minions are connected.
    ///
    /// Fails if the temporary directory cannot be created or the cluster does not come up.
    pub async fn start_with(options: RealClusterOptions) -> anyhow::Result<Self> {
        let dir = tempfile::Builder::new().prefix("saltern-test-").tempdir()?;
        let plan = plan(&options, dir.path());
        let cluster = Cluster::bring_up(plan, &mut |_| {}).await?;
        Ok(Self { cluster, dir })
    }

    /// Starts only the masters of a cluster with the given options. The test starts the minions
    /// itself.
    ///
    /// Fails if the temporary directory cannot be created or the masters do not come up.
    pub async fn start_masters_only(options: RealClusterOptions) -> anyhow::Result<Self> {
        let dir = tempfile::Builder::new().prefix("saltern-test-").tempdir()?;
        let plan = plan(&options, dir.path());
        let cluster = Cluster::bring_up_masters(plan, &mut |_| {}).await?;
        Ok(Self { cluster, dir })
    }

    /// Returns the index of the leader, as soon as the master with index `via` reports one.
    ///
    /// Fails if that master reports no leader within [`SETTLE_TIMEOUT`].
    pub async fn leader(&self, via: usize) -> anyhow::Result<usize> {
        let leader = Wait::here()
            .within(SETTLE_TIMEOUT)
            .until_ok(async || {
                let status = self.cluster.client(via).send(ShowClusterStatus).await?;
                status.value.leader.context("no master leads")
            })
            .await?;
        let number = self.cluster.fleet.masters.iter().position(|master| master.name == leader);
        number.context("the reported leader is not a master of this cluster")
    }

    /// Returns the index of the master that `minion` is attached to, as soon as the master with
    /// index `via` reports the minion as connected.
    ///
    /// Fails if that does not happen within [`SETTLE_TIMEOUT`].
    pub async fn master_of(&self, via: usize, minion: &str) -> anyhow::Result<usize> {
        let name = Wait::here()
            .within(SETTLE_TIMEOUT)
            .until_ok(async || {
                let list = self.cluster.client(via).send(ListMinions).await?;
                let view = list.value.minions.into_iter().find(|view| view.id.as_str() == minion);
                let view = view.with_context(|| format!("{minion} is not in the list"))?;
                anyhow::ensure!(
                    view.presence == Presence::Connected,
                    "{minion} is {:?}",
                    view.presence
                );
                view.master.context("the connected minion has no master")
            })
            .await?;
        let number = self.cluster.fleet.masters.iter().position(|master| master.name == name);
        number.context("the minion's master is not a master of this cluster")
    }

    /// Kills the master with index `number` with SIGKILL.
    ///
    /// Fails if that master is not running.
    pub fn kill_master(&mut self, number: usize) -> anyhow::Result<()> {
        let process = self.cluster.fleet.masters[number].process.take();
        process.with_context(|| format!("master {} is not running", number + 1))?.kill();
        Ok(())
    }

    /// Restarts the master with index `number` after it was killed.
    ///
    /// Fails if the process cannot be started.
    pub fn start_master(&mut self, number: usize) -> anyhow::Result<()> {
        Ok(self.cluster.fleet.start_master(number)?)
    }

    /// Returns the handle for injecting faults into the running minion with index `number`, and
    /// into the supervisor processes that it starts to run jobs.
    pub fn faults_of_minion(&self, number: usize) -> FaultControl {
        FaultControl::of(&self.cluster.fleet.minions[number].dir)
    }

    /// Prepares a burst, which is a series of jobs that each run for `seconds` and leave a mark on
    /// disk. The marks go into the cluster's subdirectory `name`.
    ///
    /// Fails if that directory cannot be created.
    pub fn burst(&self, name: &str, seconds: f64) -> anyhow::Result<Burst> {
        Ok(Burst::new(&self.dir.path().join(name), seconds)?)
    }

    /// Waits until each of the `masters` (given by index) has all outcomes of the series of jobs in
    /// `burst`, and returns the tally of those outcomes.
    ///
    /// Fails if a master does not get there within [`SETTLE_TIMEOUT`], if the masters hold
    /// different returns, or if `masters` is empty.
    pub async fn settle(&self, burst: &Burst, masters: &[usize]) -> anyhow::Result<Tally> {
        let mut first: Option<Tally> = None;
        for number in masters {
            let mut client = self.cluster.client(*number);
            burst.settle(&mut client, SETTLE_TIMEOUT).await?;

            let tally = burst.tally(&mut client).await?;
            match &first {
                None => first = Some(tally),
                Some(first) => anyhow::ensure!(
                    first.agrees_with(&tally),
                    "masters {} and {} hold different returns",
                    masters[0] + 1,
                    number + 1
                ),
            }
        }

        first.context("`masters` is empty")
    }

    /// Runs the `saltern` CLI against the masters with the given indexes, and returns its output
    /// and exit status.
    ///
    /// Fails only if the program cannot be started.
    pub fn saltern(&self, masters: &[usize], arguments: &[&str]) -> anyhow::Result<Output> {
        let sockets = masters.iter().map(|number| self.cluster.fleet.masters[*number].socket());
        let servers: Vec<String> =
            sockets.map(|socket| format!("unix://{}", socket.display())).collect();
        let mut command = Command::new(&self.cluster.fleet.binaries().cli);
        command.args(arguments).env("SALTERN_SERVER", servers.join(",")).env("NO_COLOR", "1");
        Ok(command.output()?)
    }
}

/// Converts a test's options into the description from which `saltern_lab` starts a cluster in
/// `dir`, with fault injection enabled.
fn plan(options: &RealClusterOptions, dir: &Path) -> FleetPlan {
    let mut environment = faults::environment();
    if let Some(bug) = &options.planted_bug {
        environment.insert(testbed::PLANTED_BUG_VARIABLE.into(), bug.clone());
    }

    FleetPlan {
        masters: options.masters,
        minions: options.minions,
        regions: options.regions.clone(),
        distances: options.distances.clone(),
        dir: dir.to_path_buf(),
        salt_gateway: options.salt_gateway,
        master_extra: options.master_extra.clone(),
        master_data_bytes_max: options.master_data_bytes_max,
        minion_extra: options.minion_extra.clone(),
        addresses: options.addresses.clone(),
        programs: options.programs.clone(),
        environment,
    }
}

/// Formats a command's exit code, stdout and stderr for use in an assertion message.
pub fn describe_output(output: &Output) -> String {
    let out = String::from_utf8_lossy(&output.stdout);
    let err = String::from_utf8_lossy(&output.stderr);
    format!("exit {:?}\nstdout: {out}\nstderr: {err}", output.status.code())
}

/// Asserts that a job targeted `targeted` minions and that all of them returned, with no return
/// lost and no job started twice. `context` prefixes the panic message.
pub fn assert_exact(tally: &Tally, targeted: usize, context: &str) {
    assert_eq!(tally.targeted, targeted, "{context}: targeted");
    assert!(tally.lost.is_empty(), "{context}: lost {:?}", tally.lost);
    assert!(tally.doubled.is_empty(), "{context}: started twice {:?}", tally.doubled);
    assert_eq!((tally.returned, tally.open), (targeted, 0), "{context}: returned and open");
}
