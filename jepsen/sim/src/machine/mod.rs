//! The simulated machines and the software on them: the real masters and minions, on simulated
//! edges.
//!
//! **Invariants.** What a machine keeps over a crash stands in [`Master`] or [`Minion`]: its disk
//! and the number of its boots. Everything else belongs to one boot and goes with it.
//! [`Master::crash`] is called after the machine's runtime is gone: it loses what was not synced.

mod executions;
pub(crate) mod joining;

use crate::edges::{SimClock, SimDisk, SimEntropy, WallClock};
use crate::history::History;
use crate::machine::executions::Executions;
use crate::machine::joining::Fresh;
use crate::net::SimTransport;
use crate::plan::Host;
use crate::plan::shape::Shape;
use crate::requests::{Ask, Requests, serve};
use crate::socket::Connections;
use futures::future::BoxFuture;
use saltern_config::{Config, MasterKeys};
use saltern_consensus::ca::root_key::RootKey;
use saltern_consensus::handle::Consensus;
use saltern_consensus::mesh::message::RejoinRequest;
use saltern_consensus::pki::Credentials;
use saltern_consensus::pki::credentials::CredentialsError;
use saltern_consensus::raft::GroupConfig;
use saltern_consensus::raft::machine::DiskWork;
use saltern_delivery::sessions::Sessions;
use saltern_fileserver::Repositories;
use saltern_members::bootstrap::{self, BootstrapError};
use saltern_minion::executor::Work;
use saltern_minion::modules::{Context, Invocation};
use saltern_minion::{Agent, AgentHandle, Executor, InProcess};
use saltern_node::{Edges, Node, NodeConfig, NodeError};
use saltern_repository::{MemoryRepository, Repository};
use saltern_store::command::{Command, MasterCommand, Proposal};
use saltern_store::kv::Engine;
use saltern_store::kv::memory::MemoryEngine;
use saltern_store::{FlushBy, StoreError};
use saltern_wire::api::{JoinRequest, JoinSecret};
use saltern_wire::crypto::{Fingerprint, Identity};
use saltern_wire::io::{Address, Disk, Io};
use saltern_wire::job::Outcome;
use saltern_wire::master::Endpoints;
use saltern_wire::{JobId, Map, MasterId, MinionId, RequestId, Value};
use std::cell::{Cell, RefCell};
use std::fmt;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::sync::mpsc::UnboundedSender;

/// Pause between two looks for the credentials of a master that has not joined yet.
const CREDENTIALS_POLL: Duration = Duration::from_millis(50);

/// Pause before a minion that could not start is started again.
const MINION_RESTART: Duration = Duration::from_millis(250);

/// Where a minion keeps what it remembers.
const MINION_DIR: &str = "/simulated/minion";

/// What software ends with.
pub type Ended = turmoil::Result;

/// What the machines of one simulation have in common.
#[derive(Debug, Clone)]
pub struct Common {
    /// The seed of everything.
    pub seed: u64,
    /// What the cluster is like.
    pub shape: Rc<Shape>,
    /// What is written about the run.
    pub history: History,
}

/// Ends one boot of one machine from outside.
#[derive(Default)]
pub struct Switch {
    off: Notify,
    connections: Connections,
}

impl Switch {
    /// Has the machine close its connections, as a kernel does for a process that is killed, in the
    /// next step of time. Afterwards the machine is to be crashed.
    pub fn turn_off(&self) {
        self.off.notify_one();
    }

    /// Runs `software` until it ends, or the switch is turned off and the machine crashes.
    async fn run(&self, software: impl Future<Output = Ended>) -> Ended {
        tokio::pin!(software);
        tokio::select! {
            biased;
            () = self.off.notified() => {}
            ended = &mut software => return ended,
        }
        self.connections.close_all();
        std::future::pending().await
    }
}

/// The edges of one boot.
fn io(
    common: &Common,
    host: Host,
    boot: u64,
    wall: &WallClock,
    disk: &SimDisk,
    switch: &Switch,
) -> Io {
    let master = match host {
        Host::Master(number) => Some(MasterId(u64::from(number))),
        Host::Minion(_) => None,
    };

    Io {
        transport: Arc::new(SimTransport::new(master, switch.connections.clone())),
        clock: Arc::new(SimClock::new(wall.clone())),
        entropy: Arc::new(SimEntropy::new(common.seed, host.number(), boot)),
        disk: Arc::new(disk.clone()),
    }
}

/// How a master's software ends by itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Fate {
    /// Its data are not what was written: it takes no part any more.
    Corrupt(String),
    /// It could not go on.
    Failed(String),
    /// It is no member of its cluster any more.
    Removed(String),
}

impl fmt::Display for Fate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self::Corrupt(cause) | Self::Failed(cause) | Self::Removed(cause)) = self;
        f.write_str(cause)
    }
}

/// A machine with a master on it.
pub struct Master {
    /// Which.
    pub host: Host,
    /// Its small files.
    pub disk: SimDisk,
    /// Its configuration.
    pub config: Config,
    /// Its boots so far.
    pub boots: Cell<u64>,
    /// The newest feature level that the version on it knows.
    pub level: Cell<u32>,
    /// The id under which it started last; 0 if it never did.
    pub id: Cell<MasterId>,
    /// The request queue and the truth of the boot that runs, once it does.
    pub open: RefCell<Option<(Rc<Requests>, Consensus)>>,
    /// The sessions of the boot that runs, once it does.
    pub sessions: RefCell<Option<Sessions>>,
    /// The switch of the boot that runs.
    pub switch: RefCell<Rc<Switch>>,
    /// Its wall clock.
    pub wall: WallClock,
    /// How its software ended by itself, until the world has seen it.
    pub fate: RefCell<Option<Fate>>,
    /// Its tables and its log.
    pub engine: MemoryEngine,
    /// Its revisions of files.
    pub files: Arc<MemoryRepository>,
    /// Its revisions of pillar.
    pub pillar: Arc<MemoryRepository>,
    /// Whether it lost revisions to a fault, until the world has seen that.
    pub lost_files: Cell<bool>,
    /// An older copy of its tables and its log.
    copy: RefCell<Option<MemoryEngine>>,
    common: Common,
}

impl Master {
    /// A machine that was never switched on.
    pub fn new(host: Host, wall_skew_micros: i64, common: Common) -> Result<Self, String> {
        let config = Config::from_keys(MasterKeys::default(), &host.name())
            .map_err(|error| error.to_string())?;
        Ok(Self {
            host,
            disk: SimDisk::default(),
            config: Config { data_dir: "/simulated/master".into(), ..config },
            boots: Cell::new(0),
            level: Cell::new(common.shape.level),
            id: Cell::new(MasterId(0)),
            open: RefCell::new(None),
            sessions: RefCell::new(None),
            switch: RefCell::default(),
            fate: RefCell::new(None),
            engine: MemoryEngine::new(),
            files: Arc::default(),
            pillar: Arc::default(),
            lost_files: Cell::new(false),
            copy: RefCell::new(None),
            wall: WallClock::ahead(wall_skew_micros),
            common,
        })
    }

    /// Makes this machine the first master of a cluster, as `saltern-master init` does.
    pub fn bootstrap(&self) -> Result<Fingerprint, String> {
        let entropy = SimEntropy::new(self.common.seed, self.host.number(), u64::MAX);
        let mut config = self.config.clone();
        config.api_token_file = config.data_dir.join("api.token");

        let bootstrapped = bootstrap::init(
            &config,
            RootKey::draw(&entropy),
            &self.disk,
            &entropy,
            &SimClock::new(self.wall.clone()),
        )
        .map_err(|error| error.to_string())?;
        Ok(bootstrapped.ca_fingerprint)
    }

    /// The process is gone, and its runtime with it: now what was not synced goes, too, but for
    /// what `keep` says of it.
    pub fn crash(&self, keep: &mut dyn FnMut(usize) -> usize) {
        self.let_go();
        *self.fate.borrow_mut() = None;
        self.engine.crash_torn(keep);
        self.files.lose_power();
        self.pillar.lose_power();
    }

    /// Drops what is held here of the boot that runs: it must not outlive it.
    pub fn let_go(&self) {
        *self.open.borrow_mut() = None;
        *self.sessions.borrow_mut() = None;
    }

    /// What it asks the others for when it has lost its data, as `saltern-master rejoin` does.
    pub fn rejoin(&self, gone: MasterId, identity: &Identity) -> Ask {
        let joiner = bootstrap::joiner(&self.config, identity, self.level.get());
        Ask::Rejoin { gone, rejoin: Box::new(RejoinRequest::new(gone, joiner, identity)) }
    }

    /// What it asks the others for when it is new and has a token, as `saltern-master join` does.
    pub fn join(&self, identity: &Identity, secret: JoinSecret, request: RequestId) -> Ask {
        let joiner = bootstrap::joiner(&self.config, identity, self.level.get());
        Ask::Join { join: Box::new(JoinRequest::new(secret, joiner, identity)), request }
    }

    /// Puts what it was given in the place of what it was, with an empty log.
    pub fn come_back(&self, fresh: Fresh) -> Result<(), String> {
        let text = |error: &dyn fmt::Display| error.to_string();
        let pinned = self.credentials().map_err(|error| text(&error))?.ca.fingerprint();
        let credentials = bootstrap::accept(&self.config, *fresh.identity, *fresh.grant, pinned)?;
        self.wipe().map_err(|error| text(&error))?;
        if fresh.joins {
            self.disk.format();
        }
        credentials.store(&self.disk, &self.config.data_dir).map_err(|error| text(&error))
    }

    /// Log, state, snapshots, mark and repositories are gone.
    pub fn wipe(&self) -> Result<(), StoreError> {
        self.lose_files();
        self.engine.remove(&self.config.data_dir)
    }

    /// Its repositories are gone.
    pub fn lose_files(&self) {
        // Memory does not fail.
        let _ = (self.files.reset(), self.pillar.reset());
        self.lost_files.set(true);
    }

    /// Keeps a copy of what is durable of log, state, snapshots and mark.
    pub fn copy_disk(&self) {
        *self.copy.borrow_mut() = Some(self.engine.copy());
    }

    /// Puts that copy in their place.
    pub fn put_back(&self) {
        if let Some(copy) = self.copy.take() {
            self.engine.put_back(&self.config.data_dir, &copy);
        }
    }

    /// Flips a bit in one of the newest entries of its log.
    pub fn rot(&self, back: usize) -> bool {
        let log = self.config.data_dir.join(saltern_store::dir::LOG);
        self.engine.rot(&log, back)
    }

    /// Who it is, as its disk says.
    pub fn credentials(&self) -> Result<Credentials, CredentialsError> {
        Credentials::load(&self.disk, &self.config.data_dir)
    }

    /// One boot of the master, to its end.
    pub async fn run(self: Rc<Self>) -> Ended {
        let switch = Rc::new(Switch::default());
        *self.switch.borrow_mut() = Rc::clone(&switch);
        switch.run(self.serve(&switch)).await
    }

    async fn serve(&self, switch: &Switch) -> Ended {
        let boot = self.boots.get() + 1;
        self.boots.set(boot);

        let credentials = loop {
            match Credentials::load(&self.disk, &self.config.data_dir) {
                Ok(credentials) => break Arc::new(credentials),
                Err(CredentialsError::Absent { .. }) => tokio::time::sleep(CREDENTIALS_POLL).await,
                Err(error) => return Err(error.into()),
            }
        };

        self.id.set(credentials.master);
        let io = io(&self.common, self.host, boot, &self.wall, &self.disk, switch);
        let edges = Edges {
            mesh: Arc::new(SimTransport::new(Some(credentials.master), switch.connections.clone())),
            io,
            engine: Arc::new(self.engine.clone()),
            repositories: Repositories { files: self.files.clone(), pillar: self.pillar.clone() },
            flush: FlushBy::Caller,
            disk_work: DiskWork::InPlace,
            group_on: None,
            sessions_on: None,
            connections_max: u64::MAX,
        };

        let node_config = NodeConfig {
            pillar: Default::default(),
            data_dir: self.config.data_dir.clone(),
            bind: everywhere(&self.config.endpoints()),
            follows_profile: false,
            configured_settings: Default::default(),
            group: GroupConfig {
                snapshot_entries: self.common.shape.snapshot_entries,
                log_keep_entries: self.common.shape.log_keep_entries,
                ..self.timing()
            },
            disk_watch: None,
            drill: None,
            level: self.level.get(),
        };

        let bootstrap = self.bootstrap_proposal()?;
        let node = match Node::start(node_config, edges, credentials, bootstrap).await {
            Ok(node) => Rc::new(node),
            Err(error) => {
                let fate = error
                    .corruption()
                    .map_or_else(|| Fate::Failed(error.to_string()), Fate::Corrupt);
                return self.end(fate).await;
            }
        };

        bootstrap::settle(&self.disk, &self.config.data_dir)?;
        let requests = Rc::new(Requests::default());
        *self.open.borrow_mut() = Some((Rc::clone(&requests), node.consensus.clone()));
        *self.sessions.borrow_mut() = Some(node.sessions.clone());

        tokio::select! {
            () = serve(requests, Rc::clone(&node)) => Ok(()),
            cause = node.failed() => self.end(match cause {
                NodeError::Corrupt(cause) => Fate::Corrupt(cause),
                NodeError::Removed(cause) => Fate::Removed(cause),
                other => Fate::Failed(other.to_string()),
            }).await,
        }
    }

    /// What is left to do of a cluster's beginning. Its first master may be older than this build,
    /// and so may its cluster.
    fn bootstrap_proposal(&self) -> Result<Option<Proposal>, BootstrapError> {
        let mut bootstrap = bootstrap::pending(&self.disk, &self.config.data_dir)?;
        if let Some(Proposal {
            command: Command::Master(MasterCommand::Bootstrap { level, .. }),
            ..
        }) = &mut bootstrap
        {
            *level = self.common.shape.level;
        }
        Ok(bootstrap)
    }

    /// The end of the process; the world crashes the machine after the current step.
    async fn end(&self, fate: Fate) -> Ended {
        self.let_go();
        *self.fate.borrow_mut() = Some(fate);
        std::future::pending().await
    }

    fn timing(&self) -> GroupConfig {
        let mut group = GroupConfig::default();
        group.follow(self.common.shape.profile.timing());
        group
    }
}

/// The same ports on every address.
fn everywhere(endpoints: &Endpoints) -> Endpoints {
    let any = |address: &Address| Address::new("0.0.0.0", address.port());
    Endpoints {
        fanout: any(&endpoints.fanout),
        session: any(&endpoints.session),
        mesh: any(&endpoints.mesh),
        api: any(&endpoints.api),
    }
}

/// A machine with a minion on it.
pub struct Minion {
    /// Which.
    pub host: Host,
    /// Its name.
    pub id: MinionId,
    /// Its boots so far.
    pub boots: Cell<u64>,
    /// The agent of the boot that runs.
    pub agent: RefCell<Option<AgentHandle>>,
    /// The switch of the boot that runs.
    pub switch: RefCell<Rc<Switch>>,
    /// Its wall clock.
    pub wall: WallClock,
    /// What it remembers.
    pub disk: SimDisk,
    executions: Executions,
    ca_fingerprint: Fingerprint,
    common: Common,
}

impl Minion {
    /// A machine that was never switched on.
    pub fn new(
        host: Host,
        ca_fingerprint: Fingerprint,
        wall_skew_micros: i64,
        common: Common,
    ) -> Result<Self, String> {
        Ok(Self {
            host,
            id: MinionId::new(host.name()).map_err(|error| error.to_string())?,
            boots: Cell::new(0),
            agent: RefCell::new(None),
            switch: RefCell::default(),
            disk: SimDisk::default(),
            executions: Executions::new(host.name(), common.history.clone()),
            ca_fingerprint,
            wall: WallClock::ahead(wall_skew_micros),
            common,
        })
    }

    /// The process is gone, and its runtime with it.
    pub fn crash(&self, now: Duration) {
        *self.agent.borrow_mut() = None;
        self.executions.end_all(now);
    }

    /// So is its power.
    pub fn power_off(&self, now: Duration) {
        self.disk.power_off(now);
    }

    /// A bit flips in its journal, or in an outcome that is not committed yet.
    pub fn rot(&self, file: usize, bit: usize) -> bool {
        let dir = Path::new(MINION_DIR);
        let outcomes = self.disk.list(&outbox(dir)).unwrap_or_default();
        let outcomes = outcomes.iter().map(|name| outbox(dir).join(name));
        let files: Vec<PathBuf> = std::iter::once(dir.join("journal")).chain(outcomes).collect();
        self.disk.rot(&files[file % files.len()], bit)
    }

    /// One boot of the minion; it ends by a crash only.
    pub async fn run(self: Rc<Self>) -> Ended {
        let switch = Rc::new(Switch::default());
        *self.switch.borrow_mut() = Rc::clone(&switch);
        switch.run(self.serve(&switch)).await
    }

    async fn serve(&self, switch: &Switch) -> Ended {
        let config = saltern_minion::Config {
            masters: self
                .common
                .shape
                .masters()
                .map(|host| Address::new(host.name(), 4506))
                .collect(),
            ca_fingerprint: Some(self.ca_fingerprint),
            data_dir: MINION_DIR.into(),
            ..saltern_minion::Config::new(self.id.clone())
        };

        let facts = Map::from_iter([("id".to_owned(), Value::from(self.id.as_str()))]);
        let relay = Arc::new(OnceLock::new());
        let agent = loop {
            let boot = self.boots.get() + 1;
            self.boots.set(boot);
            let disk: Arc<dyn Disk> = Arc::new(self.disk.clone());
            let executor = Counting {
                inner: InProcess::new(disk, outbox(&config.data_dir), facts.clone()),
                relay: Arc::clone(&relay),
                executions: self.executions.clone(),
            };

            let io = io(&self.common, self.host, boot, &self.wall, &self.disk, switch);
            match Agent::start(config.clone(), io, Arc::new(executor)) {
                Ok(agent) => break agent,
                // Its service manager starts it again until its disk is well.
                Err(error) if self.disk.is_refusing() => {
                    tracing::info!(minion = %self.id, %error, "a minion does not start");
                    tokio::time::sleep(MINION_RESTART).await;
                }
                Err(error) => return Err(error.into()),
            }
        };

        relay.get_or_init(|| agent.relay());
        *self.agent.borrow_mut() = Some(agent);
        std::future::pending().await
    }
}

/// Where a minion keeps outcomes.
fn outbox(data_dir: &Path) -> PathBuf {
    data_dir.join("outbox")
}

/// Runs jobs in the process, and writes down every start and end where no crash of the minion
/// reaches it.
struct Counting {
    inner: InProcess,
    relay: Arc<OnceLock<saltern_states::masters::Relay>>,
    executions: Executions,
}

impl Executor for Counting {
    fn facts(&self) -> Map {
        self.inner.facts()
    }

    fn call(&self, context: Context, call: Invocation) -> BoxFuture<'static, Outcome> {
        self.inner.call(context, call)
    }

    fn start(
        &self,
        work: Work,
        context: Context,
        ended: UnboundedSender<JobId>,
    ) -> std::io::Result<()> {
        let run: BoxFuture<'static, Outcome> =
            match self.relay.get().filter(|_| work.revisions.is_some()) {
                Some(relay) => Box::pin(crate::lockstep::run(work.clone(), context, relay.clone())),
                None => self.inner.call(context, work.invocation()),
            };
        let recorded = self.executions.record(work.jid, run);
        self.inner.start_with(work, recorded, ended);
        Ok(())
    }

    fn is_living(&self, jid: JobId) -> std::io::Result<bool> {
        self.inner.is_living(jid)
    }

    fn started(&self, jid: JobId) -> Option<Work> {
        self.inner.started(jid)
    }

    fn end(&self, jid: JobId) -> std::io::Result<bool> {
        self.inner.end(jid)
    }
}
