//! The testbed of one Jepsen run: its network hosts and disks, and the masters, minions and swarm
//! (many simulated minions in one process) that run on them. It also has the basic operations from
//! which nemeses build faults, such as killing or pausing a master.
//!
//! ```text
//!   Testbed { net, disks, cluster, swarm, context }   nemeses change it, one at a time;
//!                                                     workload clients share only its `context`
//! ```
//!
//! The testbed keeps three invariants:
//!
//! - A killed process is waited for, so a kill counts only once the exit has been seen.
//! - A started process must come up and serve. If it does not, the history records the failure
//!   together with the end of the process's log.
//! - Masters that may lose their majority are marked in [`IsolatedMasters`] before they are cut
//!   off. They stay marked until every master serves again.

use super::namespaces::MissingPrerequisite;
use super::net::{self, LinkKind, Net};
use super::transports::Transports;
use crate::real::client_context::{ClientContext, OpOutcome};
use crate::real::disks::Disks;
use anyhow::Context;
use futures::future::join_all;
use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use saltern_api_types::endpoints::{AcceptKeys, ChangeSetting, Endpoint, ShowClusterStatus};
use saltern_api_types::{ClusterStatus, KeyDecision, KeySelection};
use saltern_client::Client;
use saltern_fleet::binaries::Binaries;
use saltern_fleet::bring_up::Cluster;
use saltern_fleet::process::Process;
use saltern_fleet::swarm::{Swarm, SwarmPlan};
use saltern_fleet::{DIR_PLACEHOLDER, FleetPlan, Master};
use saltern_history::Op;
use saltern_wait::Wait;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The maximum time from a master's start to its first consistent read, and for all simulated
/// minions to become ready. It allows for a busy machine.
pub const UP_TIMEOUT: Duration = Duration::from_secs(45);

/// The maximum time for all threads of a process to stop after SIGSTOP. No thread stays in the
/// kernel for longer than one disk write.
const FREEZE_TIMEOUT: Duration = Duration::from_secs(5);

/// The timeout for a cluster status request to one master.
const STATUS_TIMEOUT: Duration = Duration::from_millis(1_500);

/// The timeout for a request that changes the cluster, such as a membership change.
pub const CHANGE_TIMEOUT: Duration = Duration::from_secs(15);

/// The number of simulated minions that are started per second.
const SWARM_PER_SECOND: usize = 40;

/// The configuration line that sets the disk space that masters keep free. The reserve is low
/// because the loop-device disks that tests give to masters are small, and the machine itself may
/// have little space left.
const DISK_RESERVE_CONFIG: &str = "disk_reserve_mib: 32\n";

/// The environment variable that switches on a planted bug, a deliberate mistake that the checkers
/// must catch.
pub const PLANTED_BUG_VARIABLE: &str = "SALTERN_PLANTED";

/// A master or minion process that a nemesis can target.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Member {
    /// The master with this zero-based index.
    Master(usize),
    /// The minion with this zero-based index.
    Minion(usize),
}

impl fmt::Display for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Master(number) => write!(f, "master-{}", number + 1),
            Self::Minion(number) => write!(f, "minion-{}", number + 1),
        }
    }
}

/// The size and features of the testbed that a run needs.
#[derive(Debug, Clone)]
pub struct Layout {
    /// The number of masters.
    pub masters: usize,
    /// The number of minion processes that run jobs.
    pub workers: usize,
    /// The number of additional minion processes whose keys are accepted and revoked during the
    /// run.
    pub guests: usize,
    /// The number of simulated minions, which all run in one process (the swarm). With 0, that
    /// process is not started.
    pub swarm: usize,
    /// The number of masters, and of minions, that are never stopped. They have the lowest indexes.
    /// Only the nemeses of the soak test obey it.
    pub spared: usize,
    /// The kind of network link between the hosts.
    pub wires: LinkKind,
    /// The transports of the minions.
    pub transports: Transports,
    /// Whether every master and the first minion get their own loop-device disk.
    pub disks: bool,
    /// Whether the masters run under libfaketime, so that their wall clocks can be skewed.
    pub clocks: bool,
    /// Extra YAML lines for every master's configuration.
    pub master_extra: String,
    /// The name of the deliberate bug to switch on in the programs, if any.
    pub planted: Option<String>,
    /// The seed for all random choices of the run.
    pub seed: u64,
}

/// The masters that may currently be cut off from a majority, as a bit set. Nemeses mark masters,
/// and workload clients read the marks through their clones.
#[derive(Debug, Clone, Default)]
pub struct IsolatedMasters(Arc<AtomicU64>);

impl IsolatedMasters {
    /// Adds the masters with these indexes to the set.
    pub fn mark(&self, masters: impl IntoIterator<Item = usize>) {
        let bits = masters.into_iter().fold(0, |bits, number| bits | 1 << number);
        self.0.fetch_or(bits, Ordering::SeqCst);
    }

    /// Empties the set. Call this once every master can reach a majority again.
    pub fn clear(&self) {
        self.0.store(0, Ordering::SeqCst);
    }

    /// Returns whether the master with this index may be cut off from a majority.
    pub fn contains(&self, master: usize) -> bool {
        self.0.load(Ordering::SeqCst) & (1 << master) != 0
    }
}

/// The error for a master that did not serve even after a second start. It ends the run as failed.
/// The field is the master's name.
#[derive(Debug, thiserror::Error)]
#[error("{0} does not serve, and did not when it was started once more")]
pub struct MasterDown(pub String);

/// The running cluster of one Jepsen run, with the network and disks in which nemeses cause faults.
pub struct Testbed {
    /// The master and minion processes. This field is declared first so that the processes end
    /// before their disks and hosts are removed.
    pub cluster: Cluster,
    /// The process that simulates many minions, if the layout has one.
    pub swarm: Option<Swarm>,
    /// The loop-device disks that can lose power, fill up or be throttled, if the layout has them.
    pub disks: Option<Disks>,
    /// The network hosts and the links between them.
    pub net: Net,
    /// The state shared with workload clients: the masters' sockets, the run's clock and the
    /// history.
    pub context: ClientContext,
    /// The masters that may currently be cut off from a majority.
    pub isolated: IsolatedMasters,
    /// The seeded random number generator that nemeses use.
    pub rng: ChaCha8Rng,
    /// The layout from which this testbed was built.
    pub layout: Layout,
    /// The directory that holds all files of the run.
    pub dir: PathBuf,
    /// The number of times that a disk has lost power in this run.
    pub power_cycles: u32,
    /// The time since the start of the run at which the current fault first took effect, if it has.
    pub fault_started_at: Option<Duration>,
    /// The start times of masters whose restart is not recorded in the history yet, by master
    /// index.
    pending_restarts: BTreeMap<usize, Duration>,
}

impl Testbed {
    /// Creates the network and disks of `layout`, then starts its masters, its minions and its
    /// swarm (one process that simulates many minions). All files go into `dir`.
    ///
    /// Fails if this machine lacks something that the layout needs (network namespaces, loop
    /// devices, libfaketime, the binaries), or if a process does not come up.
    pub async fn start_all(layout: Layout, dir: &Path) -> anyhow::Result<Self> {
        // Workers run jobs, and guests have their keys changed. Only the masters and the first
        // minion get disks of their own.
        let minions = layout.workers + layout.guests;
        let net = Net::create(layout.masters, minions, layout.wires, layout.seed)
            .map_err(|error| MissingPrerequisite(error.to_string()))?;
        let with_disks = (0..layout.masters).map(Member::Master).chain([Member::Minion(0)]);
        let disks = if layout.disks { Some(Disks::create(dir, with_disks)?) } else { None };

        // Run the daemons through wrapper scripts that start each on its own network host.
        let binaries = Binaries::find()?;
        let launcher_dir = dir.join("starters");
        let programs = Binaries {
            cli: binaries.cli.clone(),
            master: net::write_launcher(&launcher_dir, &binaries.master)?,
            minion: net::write_launcher(&launcher_dir, &binaries.minion)?,
            swarm: net::write_launcher(&launcher_dir, &binaries.swarm)?,
        };

        let mut environment = super::faults::environment();

        // Enable a deliberate bug, which the checkers must then find.
        if let Some(planted) = &layout.planted {
            environment.insert(PLANTED_BUG_VARIABLE.into(), planted.clone());
        }

        // Run the masters with libfaketime, so that their clocks can be skewed later.
        if layout.clocks {
            environment.extend(super::nemesis::clock::environment(DIR_PLACEHOLDER)?);
            for number in 1..=layout.masters {
                let master_dir = dir.join(format!("master-{number}"));
                std::fs::create_dir_all(&master_dir)?;
                super::nemesis::clock::set_skew(&master_dir, super::nemesis::clock::NO_SKEW)?;
            }
        }

        let plan = FleetPlan {
            masters: layout.masters,
            minions,
            dir: dir.to_path_buf(),
            addresses: net.masters(),
            master_extra: format!(
                "log_level: info\nconnections_per_address_max: 2000\nquic: {}\n\
                 {DISK_RESERVE_CONFIG}{}",
                layout.transports != Transports::Zeromq,
                layout.master_extra
            ),
            minion_extra: "log_level: warn\n".into(),
            environment,
            programs: Some(programs),
            ..FleetPlan::default()
        };

        let mut cluster =
            Cluster::bring_up_masters(plan, &mut |step| tracing::info!("{step}")).await?;

        // Only the masters' clocks are skewed, so the minions run without libfaketime.
        for minion in &mut cluster.fleet.minions {
            super::nemesis::clock::remove_faketime(&mut minion.environment);
        }

        for (number, minion) in cluster.fleet.minions.iter_mut().enumerate() {
            minion.transport = layout.transports.of_minion(number);
        }

        // The jobs of the workloads record their runs in these directories.
        std::fs::create_dir_all(dir.join("marks"))?;
        std::fs::create_dir_all(dir.join(super::workload::starts::BATCH_LOGS))?;

        let sockets = cluster.fleet.masters.iter().map(Master::socket).collect();
        let context = ClientContext::new(sockets, dir, layout.seed);
        let rng = context.rng(1);
        let mut testbed = Self {
            cluster,
            swarm: None,
            disks,
            net,
            context,
            isolated: IsolatedMasters::default(),
            rng,
            layout,
            dir: dir.to_path_buf(),
            power_cycles: 0,
            fault_started_at: None,
            pending_restarts: BTreeMap::new(),
        };

        // Make a draining master move its minions away quickly.
        testbed.set_config("drain_spread_ms", 400).await?;
        testbed.cluster.add_minions(&mut |step| tracing::info!("{step}")).await?;
        testbed.start_swarm().await?;
        Ok(testbed)
    }

    /// Changes the cluster setting `name` through the first master.
    async fn set_config(&self, name: &str, value: u64) -> anyhow::Result<()> {
        let mut client = self.cluster.client(0);
        client
            .send(ChangeSetting { name: name.to_string() }.body(&value.into()))
            .await
            .with_context(|| name.to_owned())?;
        Ok(())
    }

    /// Starts the swarm (one process that simulates many minions), accepts the minions' keys and
    /// waits until all are ready. Does nothing if this run has no swarm.
    async fn start_swarm(&mut self) -> anyhow::Result<()> {
        if self.layout.swarm == 0 {
            return Ok(());
        }

        let fleet = &self.cluster.fleet;
        let port = fleet.ports().session;
        let plan = SwarmPlan {
            program: fleet.binaries().swarm.clone(),
            count: self.layout.swarm,
            workers: Some(1),
            dir: self.dir.join("swarm"),
            masters: fleet
                .masters
                .iter()
                .map(|master| format!("{}:{port}", master.address))
                .collect(),
            ca_fingerprint: self.cluster.ca_fingerprint.clone(),
            extra: format!("transport: {}\n", self.layout.transports.of_swarm().name()),
            per_second: SWARM_PER_SECOND,
        };

        let count = self.layout.swarm;
        let mut swarm = Swarm::start(&plan)?;
        swarm.wait("every key to be pending", UP_TIMEOUT, |stats| stats.pending == count).await?;

        // Accept the keys through the first master.
        self.cluster.accept_all(0).await?;
        swarm.wait("the swarm to work", UP_TIMEOUT, |stats| stats.ready == count).await?;
        self.swarm = Some(swarm);
        Ok(())
    }

    /// Returns the number of masters.
    pub fn masters(&self) -> usize {
        self.layout.masters
    }

    /// Returns the name of the master with index `number`.
    pub fn name(&self, number: usize) -> String {
        self.cluster.fleet.masters[number].name.clone()
    }

    /// Returns the indexes of the masters that were started and have not been stopped by the test.
    /// Such a master may still have exited by itself.
    pub fn running(&self) -> Vec<usize> {
        let masters = self.cluster.fleet.masters.iter().enumerate();
        masters.filter(|(_, master)| master.process.is_some()).map(|(number, _)| number).collect()
    }

    /// Returns the cluster status as master `number` reports it, or `None` if the request fails or
    /// times out.
    pub async fn status(&self, number: usize) -> Option<ClusterStatus> {
        status_of(&self.context, number).await
    }

    /// Returns the index of the leader, as reported by the masters with the highest term. Returns
    /// `None` if none of them knows a leader.
    pub async fn leader(&self) -> Option<usize> {
        let name = leader_of(&self.context).await?.0;
        self.cluster.fleet.masters.iter().position(|master| master.name == name)
    }

    /// Waits until there is a leader and returns its index.
    ///
    /// Fails if there is none after [`UP_TIMEOUT`].
    pub async fn wait_for_leader(&self) -> anyhow::Result<usize> {
        let mut wait = Wait::new("a leader").within(UP_TIMEOUT).every(Duration::from_millis(50));
        loop {
            if let Some(leader) = self.leader().await {
                return Ok(leader);
            }
            wait.pause("no master leads").await?;
        }
    }

    /// Returns the indexes of `count` different masters, chosen at random.
    ///
    /// With `with_leader`, the current leader comes first. Otherwise it is chosen only if there are
    /// too few followers.
    pub async fn choose_masters(&mut self, count: usize, with_leader: bool) -> Vec<usize> {
        let leader = self.leader().await;
        self.choose_masters_given_leader(leader, count, with_leader)
    }

    /// Returns the indexes of `count` different random masters, for a caller that has already
    /// looked up the `leader`.
    ///
    /// With `with_leader`, the leader comes first. Otherwise it is chosen only if there are too few
    /// followers.
    pub fn choose_masters_given_leader(
        &mut self,
        leader: Option<usize>,
        count: usize,
        with_leader: bool,
    ) -> Vec<usize> {
        use rand::seq::SliceRandom;

        let mut all: Vec<usize> =
            (0..self.masters()).filter(|number| Some(*number) != leader).collect();
        all.shuffle(&mut self.rng);
        match leader {
            Some(leader) if with_leader => all.insert(0, leader),
            Some(leader) => all.push(leader),
            None => {}
        }

        all.truncate(count);
        all
    }

    /// Does the same as [`Self::choose_masters_given_leader`], but leaves out the masters that must
    /// keep running for the whole test.
    pub fn choose_masters_to_stop(
        &mut self,
        leader: Option<usize>,
        count: usize,
        with_leader: bool,
    ) -> Vec<usize> {
        let mut masters = self.choose_masters_given_leader(leader, self.masters(), with_leader);
        masters.retain(|number| *number >= self.layout.spared);
        masters.truncate(count);
        masters
    }

    /// Returns the index of a random master that is not the leader.
    pub async fn choose_follower(&mut self) -> usize {
        self.choose_masters(1, false).await.first().copied().unwrap_or_default()
    }

    /// Returns a random number in `range`, from the seeded generator.
    pub fn pick(&mut self, range: std::ops::Range<usize>) -> usize {
        self.rng.random_range(range)
    }

    /// Returns an API client for all masters that the test has not stopped.
    pub fn client(&self) -> Client {
        self.cluster.client_of(&self.running())
    }

    /// Returns an API client for the running masters except those in `excluded`.
    pub fn client_without(&self, excluded: &[usize]) -> Client {
        let others: Vec<usize> =
            self.running().into_iter().filter(|number| !excluded.contains(number)).collect();
        self.cluster.client_of(&others)
    }

    /// Records that the current fault takes effect now. Later calls for the same fault do nothing.
    ///
    /// Gaps in availability are measured from this moment, so they do not include the time that the
    /// nemesis spent choosing its victims.
    pub fn mark_fault_start(&mut self) {
        let now = self.context.now();
        self.fault_started_at.get_or_insert(now);
    }

    /// Kills a master with SIGKILL and waits for its exit. Returns `false` if it was already
    /// stopped.
    pub fn kill(&mut self, number: usize) -> bool {
        self.mark_fault_start();
        self.cluster.fleet.masters[number].process.take().map(Process::kill).is_some()
    }

    /// Starts a master without waiting for it to serve.
    ///
    /// Fails if the process cannot be spawned.
    pub fn start(&mut self, number: usize) -> anyhow::Result<()> {
        self.pending_restarts.insert(number, self.context.now());
        Ok(self.cluster.fleet.start_master(number)?)
    }

    /// Returns the process of a master or minion, which is `None` while the test has it stopped.
    pub fn process(&mut self, member: Member) -> &mut Option<Process> {
        match member {
            Member::Master(number) => &mut self.cluster.fleet.masters[number].process,
            Member::Minion(number) => &mut self.cluster.fleet.minions[number].process,
        }
    }

    /// Starts a master or a minion without waiting for it to come up.
    ///
    /// Fails if the process cannot be spawned.
    pub fn start_member(&mut self, member: Member) -> anyhow::Result<()> {
        match member {
            Member::Master(number) => self.start(number),
            Member::Minion(number) => Ok(self.cluster.fleet.start_minion(number)?),
        }
    }

    /// Pauses a master with SIGSTOP and waits for all of its threads to stop. Returns whether they
    /// stopped in time.
    ///
    /// Fails if the master is not running.
    pub async fn freeze(&mut self, number: usize) -> anyhow::Result<bool> {
        self.mark_fault_start();
        let process = self.cluster.fleet.masters[number].process.as_ref();
        Ok(process
            .with_context(|| format!("{} does not run", self.name(number)))?
            .freeze_and_wait(FREEZE_TIMEOUT)
            .await)
    }

    /// Resumes a paused master. Does nothing if the master is not running.
    pub fn thaw(&self, number: usize) {
        if let Some(process) = &self.cluster.fleet.masters[number].process {
            process.thaw();
        }
    }

    /// Runs `saltern-master ARGS…` with the configuration of the stopped master with index
    /// `number`, on that master's host, and returns the output.
    ///
    /// Fails if the command cannot be spawned. The caller checks the exit status.
    pub fn run_master_command(&self, number: usize, args: &[&str]) -> anyhow::Result<Output> {
        let mut command = Command::new(&self.cluster.fleet.binaries().master);
        command.args(args).arg("-c").arg(self.cluster.fleet.masters[number].config());
        if let Some(planted) = &self.layout.planted {
            command.env(PLANTED_BUG_VARIABLE, planted);
        }
        Ok(command.output()?)
    }

    /// Records in the history that a master or minion did not come up or exited unexpectedly.
    pub fn record_process_failure(&self, member: &str, reason: String) {
        let op = Op::Restart { member: member.to_owned(), cause: Some(reason) };
        self.context.record("nemesis", op, OpOutcome::Refused, self.context.now());
    }

    /// Ends a fault: starts every stopped master, waits until all masters serve, and then starts
    /// every stopped minion.
    ///
    /// A process that exited by itself and a master that does not serve are recorded in the history
    /// as failures. Such a master is restarted once more.
    ///
    /// Fails with [`MasterDown`] if the master still does not serve, and fails if a process cannot
    /// be spawned.
    pub async fn recover_all(&mut self) -> anyhow::Result<()> {
        // Start the masters that were stopped or have exited.
        for number in 0..self.masters() {
            let name = self.name(number);
            if let Some(ended) =
                self.cluster.fleet.masters[number].process.as_mut().and_then(Process::exit_message)
            {
                self.record_process_failure(&name, format!("it ended by itself: {ended}"));
                self.cluster.fleet.masters[number].process = None;
            }

            if self.cluster.fleet.masters[number].process.is_none() {
                self.start(number)?;
            }
        }

        // Wait for each master, and give one that does not serve a second chance.
        for number in 0..self.masters() {
            if let Err(error) = self.cluster.wait_for_serving(number, UP_TIMEOUT).await {
                let name = self.name(number);
                self.record_process_failure(&name, error.to_string());
                self.kill(number);
                self.start(number)?;
                if let Err(error) = self.cluster.wait_for_serving(number, UP_TIMEOUT).await {
                    self.record_process_failure(&name, format!("a second time: {error}"));
                    return Err(MasterDown(name).into());
                }
            }

            // Record a restart only now that the master serves, dated from the start of its
            // process.
            if let Some(started) = self.pending_restarts.remove(&number) {
                let op = Op::Restart { member: self.name(number), cause: None };
                self.context.record("nemesis", op, OpOutcome::Done(0), started);
            }
        }

        // No master is cut off from a majority any more.
        self.isolated.clear();

        // Start the minions that were stopped or have exited.
        for number in 0..self.cluster.fleet.minions.len() {
            let minion = &mut self.cluster.fleet.minions[number];
            let id = minion.id.clone();
            let ended = minion.process.as_mut().and_then(Process::exit_message);
            if let Some(ended) = ended {
                self.record_process_failure(&id, format!("it ended by itself: {ended}"));
                self.cluster.fleet.minions[number].process = None;
            }
            if self.cluster.fleet.minions[number].process.is_none() {
                self.cluster.fleet.start_minion(number)?;
            }
        }

        Ok(())
    }

    /// Waits until every master is a voter and is reachable from all others.
    ///
    /// Fails if that does not happen in time.
    pub async fn wait_for_voters(&mut self) -> anyhow::Result<()> {
        let count = self.masters();
        self.cluster.wait_for_voters(count).await?;
        Ok(())
    }

    /// Accepts the key of `minion`, even if it was rejected earlier.
    ///
    /// Fails if the API request fails.
    pub async fn accept(&self, minion: &str) -> anyhow::Result<()> {
        let decision =
            KeyDecision { select: KeySelection::Glob(minion.into()), include_decided: true };
        self.client().send(AcceptKeys.body(&decision)).await?;
        Ok(())
    }

    /// Returns the names of the masters with these indexes.
    pub fn names(&self, numbers: &[usize]) -> BTreeSet<String> {
        numbers.iter().map(|number| self.name(*number)).collect()
    }
}

/// Returns the cluster status as master `number` reports it, or `None` if the request fails or
/// times out.
pub async fn status_of(context: &ClientContext, number: usize) -> Option<ClusterStatus> {
    let mut client = context.client_of(number);
    let request = client.send(ShowClusterStatus);

    // A run with slow clients measures no short gaps, so it can wait longer for a busy master.
    let timeout = STATUS_TIMEOUT + context.extra_pause;
    tokio::time::timeout(timeout, request).await.ok()?.ok().map(|response| response.value)
}

/// Returns the leader's name and term, as reported by the masters with the highest term. Returns
/// `None` if none of them knows a leader.
pub async fn leader_of(context: &ClientContext) -> Option<(String, u64)> {
    let statuses = join_all((0..context.masters()).map(|number| status_of(context, number))).await;
    let highest_term = statuses.iter().flatten().map(|status| status.term).max()?;
    let up_to_date = statuses.into_iter().flatten().filter(|status| status.term == highest_term);
    up_to_date.filter_map(|status| Some((status.leader?, highest_term))).next()
}
