//! The testbed of one run: hosts, disks, masters, minions and a swarm on them, and what every
//! nemesis does to them.
//!
//! ```text
//!   Testbed { net, disks, cluster, swarm, site }     nemeses strike it, one after the other; clients hold its Site
//! ```
//!
//! **Invariants.** A killed process is waited for: a death that was not seen did not happen. A
//! started one must come up and serve; if it does not, the history says so, with the end of its
//! log. Masters that may be without a majority are marked ([`Apart`]) before they are cut off and
//! until every master serves again.

use super::inside::Absent;
use super::net::{self, Net, Wires};
use crate::real::disks::Disks;
use crate::real::site::{Outcome, Site};
use anyhow::{Context, ensure};
use futures::future::join_all;
use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use saltern_client::Client;
use saltern_history::Op;
use saltern_lab::fleet::binaries::Binaries;
use saltern_lab::fleet::bring_up::Cluster;
use saltern_lab::fleet::process::Process;
use saltern_lab::fleet::swarm::{Swarm, SwarmPlan};
use saltern_lab::fleet::{DIR_PLACEHOLDER, Master, Plan};
use saltern_wire::api::{ClusterStatus, KeyChanges, KeyDecision, KeySelection};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// How long a master may take from its start to a consistent read, and a swarm to work, on a busy
/// machine.
pub const UP_TIMEOUT: Duration = Duration::from_secs(45);

/// How long a process may take to stop: none of its threads waits for the kernel longer than a
/// write to its disk takes.
const FREEZE_WITHIN: Duration = Duration::from_secs(5);

/// How long a master may take to say how it sees the cluster.
const STATUS_TIMEOUT: Duration = Duration::from_millis(1_500);

/// How long a request that changes the cluster may take.
pub const CHANGE_TIMEOUT: Duration = Duration::from_secs(15);

/// Minions of the swarm are started so many a second.
const SWARM_PER_SECOND: usize = 40;

/// What masters keep free: their disks are small, and so may be what is left of the machine's.
const RESERVE: &str = "disk_reserve_mib: 32\n";

/// Environment variable that plants a bug.
pub const PLANTED: &str = "SALTERN_PLANTED";

/// A process that can be struck.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Member {
    /// A master, from 0.
    Master(usize),
    /// A minion, from 0.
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

/// What the testbed is to be.
#[derive(Debug, Clone)]
pub struct Layout {
    /// Masters.
    pub masters: usize,
    /// Minions that are processes of their own and work.
    pub workers: usize,
    /// Minions that are processes of their own, and whose keys come and go.
    pub guests: usize,
    /// Minions of the swarm.
    pub swarm: usize,
    /// What links the hosts.
    pub wires: Wires,
    /// Whether every master and the first minion have disks of their own.
    pub disks: bool,
    /// Whether the masters' clocks can be turned.
    pub clocks: bool,
    /// Lines of every master's configuration.
    pub master_extra: String,
    /// The planted bug, if any.
    pub planted: Option<String>,
    /// Decides what is drawn.
    pub seed: u64,
}

/// Masters that may be without a majority, as bits; shared with clients.
#[derive(Debug, Clone, Default)]
pub struct Apart(Arc<AtomicU64>);

impl Apart {
    /// Marks these as well.
    pub fn mark(&self, masters: impl IntoIterator<Item = usize>) {
        let bits = masters.into_iter().fold(0, |bits, number| bits | 1 << number);
        self.0.fetch_or(bits, Ordering::SeqCst);
    }

    /// Every master has a majority again.
    pub fn clear(&self) {
        self.0.store(0, Ordering::SeqCst);
    }

    /// Whether this one is marked.
    pub fn is(&self, master: usize) -> bool {
        self.0.load(Ordering::SeqCst) & (1 << master) != 0
    }
}

/// A master that does not serve, however often it is started. The run ends there, and has failed.
#[derive(Debug, thiserror::Error)]
#[error("{0} does not serve, and did not when it was started once more")]
pub struct Down(pub String);

/// The testbed.
pub struct Testbed {
    /// Masters and minions. Declared first, so that its processes end before their disks and hosts
    /// go.
    pub cluster: Cluster,
    /// The swarm.
    pub swarm: Option<Swarm>,
    /// Disks that can lose their power, be filled and be slow, if there are any.
    pub disks: Option<Disks>,
    /// Hosts.
    pub net: Net,
    /// What clients hold.
    pub site: Site,
    /// Who may be without a majority.
    pub apart: Apart,
    /// The dice of nemeses.
    pub rng: ChaCha8Rng,
    /// What was asked for.
    pub wanted: Layout,
    /// Where everything is.
    pub dir: PathBuf,
    /// Disks that lost their power so far.
    pub power_cycles: u32,
    /// When the fault that is being made began to hurt.
    pub harmed: Option<Duration>,
    /// When masters were started whose return is not in the history yet.
    started: BTreeMap<usize, Duration>,
}

impl Testbed {
    /// Brings everything up in `dir`.
    pub async fn lay(wanted: Layout, dir: &Path) -> anyhow::Result<Self> {
        let minions = wanted.workers + wanted.guests;
        let net = Net::lay(wanted.masters, minions, wanted.wires, wanted.seed)
            .map_err(|error| Absent(error.to_string()))?;
        let with_disks = (0..wanted.masters).map(Member::Master).chain([Member::Minion(0)]);
        let disks = if wanted.disks { Some(Disks::make(dir, with_disks)?) } else { None };

        let found = Binaries::find()?;
        let starters = dir.join("starters");
        let programs = Binaries {
            cli: found.cli.clone(),
            master: net::starter(&starters, &found.master)?,
            minion: net::starter(&starters, &found.minion)?,
            swarm: net::starter(&starters, &found.swarm)?,
        };

        let mut environment = super::faults::environment();
        if let Some(planted) = &wanted.planted {
            environment.insert(PLANTED.into(), planted.clone());
        }

        if wanted.clocks {
            environment.extend(super::nemesis::clock::environment(DIR_PLACEHOLDER)?);
            for number in 1..=wanted.masters {
                let own = dir.join(format!("master-{number}"));
                std::fs::create_dir_all(&own)?;
                super::nemesis::clock::set(&own, super::nemesis::clock::TRUE)?;
            }
        }

        let plan = Plan {
            masters: wanted.masters,
            minions,
            dir: dir.to_path_buf(),
            addresses: net.masters(),
            master_extra: format!(
                "log_level: info\nconnections_per_address_max: 2000\n{RESERVE}{}",
                wanted.master_extra
            ),
            minion_extra: "log_level: warn\n".into(),
            environment,
            programs: Some(programs),
            ..Plan::default()
        };

        let mut cluster =
            Cluster::bring_up_masters(plan, &mut |what| tracing::info!("{what}")).await?;
        for minion in &mut cluster.fleet.minions {
            super::nemesis::clock::forget(&mut minion.environment);
        }

        std::fs::create_dir_all(dir.join("marks"))?;
        std::fs::create_dir_all(dir.join(super::workload::starts::BATCH_LOGS))?;

        let sockets = cluster.fleet.masters.iter().map(Master::socket).collect();
        let site = Site::new(sockets, dir, wanted.seed);
        let rng = site.rng(1);
        let mut testbed = Self {
            cluster,
            swarm: None,
            disks,
            net,
            site,
            apart: Apart::default(),
            rng,
            wanted,
            dir: dir.to_path_buf(),
            power_cycles: 0,
            harmed: None,
            started: BTreeMap::new(),
        };

        testbed.set("drain_spread_ms", 400).await?;
        testbed.cluster.add_minions(&mut |what| tracing::info!("{what}")).await?;
        testbed.start_swarm().await?;
        Ok(testbed)
    }

    async fn set(&self, name: &str, value: u64) -> anyhow::Result<()> {
        let mut client = self.cluster.client(0);
        client
            .put::<_, saltern_wire::Value>(&format!("/v1/config/{name}"), &value)
            .await
            .with_context(|| name.to_owned())?;
        Ok(())
    }

    async fn start_swarm(&mut self) -> anyhow::Result<()> {
        if self.wanted.swarm == 0 {
            return Ok(());
        }

        let fleet = &self.cluster.fleet;
        let port = fleet.ports().session;
        let wanted = SwarmPlan {
            program: fleet.binaries().swarm.clone(),
            count: self.wanted.swarm,
            workers: Some(1),
            dir: self.dir.join("swarm"),
            masters: fleet
                .masters
                .iter()
                .map(|master| format!("{}:{port}", master.address))
                .collect(),
            ca_fingerprint: self.cluster.ca_fingerprint.clone(),
            extra: String::new(),
            per_second: SWARM_PER_SECOND,
        };

        let count = self.wanted.swarm;
        let mut swarm = Swarm::start(&wanted)?;
        swarm
            .wait("every key to be pending", UP_TIMEOUT, |figures| figures.pending == count)
            .await?;
        self.cluster.accept_all(0).await?;
        swarm.wait("the swarm to work", UP_TIMEOUT, |figures| figures.ready == count).await?;
        self.swarm = Some(swarm);
        Ok(())
    }

    /// How many masters there are.
    pub fn masters(&self) -> usize {
        self.wanted.masters
    }

    /// The name of a master.
    pub fn name(&self, number: usize) -> String {
        self.cluster.fleet.masters[number].name.clone()
    }

    /// Masters whose processes are meant to run.
    pub fn running(&self) -> Vec<usize> {
        let masters = self.cluster.fleet.masters.iter().enumerate();
        masters.filter(|(_, master)| master.process.is_some()).map(|(number, _)| number).collect()
    }

    /// The cluster as one master sees it.
    pub async fn status(&self, number: usize) -> Option<ClusterStatus> {
        status_of(&self.site, number).await
    }

    /// Who leads, as those with the newest term say.
    pub async fn leader(&self) -> Option<usize> {
        let name = leader_of(&self.site).await?.0;
        self.cluster.fleet.masters.iter().position(|master| master.name == name)
    }

    /// Who leads, waited for.
    pub async fn leader_soon(&self) -> anyhow::Result<usize> {
        let end = self.site.now() + UP_TIMEOUT;
        loop {
            if let Some(leader) = self.leader().await {
                return Ok(leader);
            }
            ensure!(self.site.now() < end, "no master leads for {} s", UP_TIMEOUT.as_secs());
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// So many different masters, drawn; the leader among them first if wanted.
    pub async fn draw(&mut self, count: usize, with_leader: bool) -> Vec<usize> {
        let leader = self.leader().await;
        self.draw_beside(leader, count, with_leader)
    }

    /// The same, for a caller that has looked up the leader already.
    pub fn draw_beside(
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

    /// One follower, drawn.
    pub async fn follower(&mut self) -> usize {
        self.draw(1, false).await.first().copied().unwrap_or_default()
    }

    /// A drawn number.
    pub fn pick(&mut self, range: std::ops::Range<usize>) -> usize {
        self.rng.random_range(range)
    }

    /// A client of the masters that are meant to run.
    pub fn client(&self) -> Client {
        self.cluster.client_of(&self.running())
    }

    /// A client of the masters but these.
    pub fn client_without(&self, without: &[usize]) -> Client {
        let others: Vec<usize> =
            self.running().into_iter().filter(|number| !without.contains(number)).collect();
        self.cluster.client_of(&others)
    }

    /// From here on the fault that is being made hurts: gaps count from its first harm, and not
    /// from the search for whom to harm.
    pub fn harm(&mut self) {
        let now = self.site.now();
        self.harmed.get_or_insert(now);
    }

    /// Kills a master with -9; gives whether it ran.
    pub fn kill(&mut self, number: usize) -> bool {
        self.harm();
        self.cluster.fleet.masters[number].process.take().map(Process::kill).is_some()
    }

    /// Starts a master.
    pub fn start(&mut self, number: usize) -> anyhow::Result<()> {
        self.started.insert(number, self.site.now());
        Ok(self.cluster.fleet.start_master(number)?)
    }

    /// The process of a member; `None` while it is meant to be down.
    pub fn process(&mut self, member: Member) -> &mut Option<Process> {
        match member {
            Member::Master(number) => &mut self.cluster.fleet.masters[number].process,
            Member::Minion(number) => &mut self.cluster.fleet.minions[number].process,
        }
    }

    /// Starts a master or a minion.
    pub fn start_member(&mut self, member: Member) -> anyhow::Result<()> {
        match member {
            Member::Master(number) => self.start(number),
            Member::Minion(number) => Ok(self.cluster.fleet.start_minion(number)?),
        }
    }

    /// Stops a master, and waits until no code of it runs any more.
    pub async fn freeze(&mut self, number: usize) -> anyhow::Result<bool> {
        self.harm();
        let process = self.cluster.fleet.masters[number].process.as_ref();
        Ok(process
            .with_context(|| format!("{} does not run", self.name(number)))?
            .freeze_whole(FREEZE_WITHIN)
            .await)
    }

    /// Lets a master go on.
    pub fn thaw(&self, number: usize) {
        if let Some(process) = &self.cluster.fleet.masters[number].process {
            process.thaw();
        }
    }

    /// Runs `saltern-master WORDS…` for a master that does not run, on its host.
    pub fn command(&self, number: usize, words: &[&str]) -> anyhow::Result<Output> {
        let mut command = Command::new(&self.cluster.fleet.binaries().master);
        command.args(words).arg("-c").arg(self.cluster.fleet.masters[number].config());
        if let Some(planted) = &self.wanted.planted {
            command.env(PLANTED, planted);
        }
        Ok(command.output()?)
    }

    /// Writes down that a member did not come up, or ended by itself.
    pub fn not_up(&self, member: &str, cause: String) {
        let op = Op::Restart { member: member.to_owned(), cause: Some(cause) };
        self.site.record("nemesis", op, Outcome::Refused, self.site.now());
    }

    /// Starts the masters that do not run and waits until every master serves: the end of a fault.
    /// One that ended by itself, or does not serve, is a finding.
    pub async fn make_whole(&mut self) -> anyhow::Result<()> {
        for number in 0..self.masters() {
            let name = self.name(number);
            if let Some(ended) =
                self.cluster.fleet.masters[number].process.as_mut().and_then(Process::ended)
            {
                self.not_up(&name, format!("it ended by itself: {ended}"));
                self.cluster.fleet.masters[number].process = None;
            }

            if self.cluster.fleet.masters[number].process.is_none() {
                self.start(number)?;
            }
        }

        for number in 0..self.masters() {
            if let Err(error) = self.cluster.wait_for_serving(number, UP_TIMEOUT).await {
                let name = self.name(number);
                self.not_up(&name, error.to_string());
                self.kill(number);
                self.start(number)?;
                if let Err(error) = self.cluster.wait_for_serving(number, UP_TIMEOUT).await {
                    self.not_up(&name, format!("a second time: {error}"));
                    return Err(Down(name).into());
                }
            }

            if let Some(started) = self.started.remove(&number) {
                let op = Op::Restart { member: self.name(number), cause: None };
                self.site.record("nemesis", op, Outcome::Done(0), started);
            }
        }

        self.apart.clear();
        for number in 0..self.cluster.fleet.minions.len() {
            let minion = &mut self.cluster.fleet.minions[number];
            let id = minion.id.clone();
            let ended = minion.process.as_mut().and_then(Process::ended);
            if let Some(ended) = ended {
                self.not_up(&id, format!("it ended by itself: {ended}"));
                self.cluster.fleet.minions[number].process = None;
            }
            if self.cluster.fleet.minions[number].process.is_none() {
                self.cluster.fleet.start_minion(number)?;
            }
        }

        Ok(())
    }

    /// Waits until every master votes and is reached by all.
    pub async fn wait_for_voters(&mut self) -> anyhow::Result<()> {
        let count = self.masters();
        self.cluster.wait_for_voters(count).await?;
        Ok(())
    }

    /// Accepts one key.
    pub async fn accept(&self, minion: &str) -> anyhow::Result<()> {
        let decision =
            KeyDecision { select: KeySelection::Glob(minion.into()), include_decided: true };
        self.client().post::<_, KeyChanges>("/v1/keys/accept", &decision).await?;
        Ok(())
    }

    /// The names of these masters.
    pub fn names(&self, numbers: &[usize]) -> BTreeSet<String> {
        numbers.iter().map(|number| self.name(*number)).collect()
    }
}

/// The cluster as one master sees it.
pub async fn status_of(site: &Site, number: usize) -> Option<ClusterStatus> {
    let mut client = site.client_of(number);
    let ask = client.get::<ClusterStatus>("/v1/cluster/status", "");
    tokio::time::timeout(STATUS_TIMEOUT, ask).await.ok()?.ok().map(|answer| answer.value)
}

/// The name of who leads and its term, as those with the newest term say.
pub async fn leader_of(site: &Site) -> Option<(String, u64)> {
    let all = join_all((0..site.masters()).map(|number| status_of(site, number))).await;
    let newest = all.iter().flatten().map(|status| status.term).max()?;
    let told = all.into_iter().flatten().filter(|status| status.term == newest);
    told.filter_map(|status| Some((status.leader?, newest))).next()
}
