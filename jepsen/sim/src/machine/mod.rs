//! The simulated machines, which run the real master and minion code on simulated clocks, disks and
//! network.
//!
//! **Invariants.** Everything that survives a crash, such as the disk and the boot count, is stored
//! in [`Master`] or [`Minion`]. All other state belongs to one boot and is dropped with it.
//! [`Master::crash`] is called after the machine's runtime is gone, and discards unsynced writes.

mod beacons;
mod events;
mod executions;
pub(crate) mod membership_client;

use crate::cloud::{self, Cloud};
use crate::history::History;
use crate::machine::executions::Executions;
use crate::machine::membership_client::GrantedIdentity;
use crate::net::SimTransport;
use crate::plan::Host;
use crate::plan::shape::{ClusterShape, Season};
use crate::reactor::{self, OutsideServer, rules};
use crate::requests::{OperatorRequest, RequestQueue, serve};
use crate::revisions::{self, host::StateHost};
use crate::schedules::database::Database;
use crate::schedules::{self, definitions};
use crate::sim_io::{SimClock, SimDisk, SimEntropy, WallClock};
use crate::socket::Connections;
use crate::workflow_jobs::{orchestrations, rollouts};
use futures::future::BoxFuture;
use saltern_api_types::member::LevelRequest;
use saltern_api_types::{JoinRequest, JoinSecret};
use saltern_automation::Automations;
use saltern_automation::returners::{Destination, Setup};
use saltern_config::{Config, MasterKeys};
use saltern_consensus::ca::root_key::RootKey;
use saltern_consensus::feature_level;
use saltern_consensus::handle::Consensus;
use saltern_consensus::mesh::message::RejoinRequest;
use saltern_consensus::pki::Credentials;
use saltern_consensus::pki::credentials::CredentialsError;
use saltern_consensus::raft::GroupConfig;
use saltern_consensus::raft::machine::DiskWork;
use saltern_delivery::sessions::Sessions;
use saltern_fileserver::Repositories;
use saltern_fileserver::salvage::ExpectedRevisions;
use saltern_members::bootstrap::{self, BootstrapError};
use saltern_members::recover;
use saltern_minion::executor::JobSpec;
use saltern_minion::modules::{self, Context, Invocation};
use saltern_minion::{Agent, AgentHandle, Executor, InProcess};
use saltern_node::{Dependencies, Node, NodeConfig, NodeError};
use saltern_repository::{MemoryRepository, Repository};
use saltern_store::command::{Command, MasterCommand, Proposal};
use saltern_store::kv::Engine;
use saltern_store::kv::memory::MemoryEngine;
use saltern_store::{FlushBy, StoreError};
use saltern_wire::crypto::{Fingerprint, Identity};
use saltern_wire::io::{Address, Clock, Disk, Entropy, Io};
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

/// The interval at which a master that has not joined yet checks its disk for credentials.
const CREDENTIALS_POLL: Duration = Duration::from_millis(50);

/// The delay before a minion that failed to start is started again.
const MINION_RESTART: Duration = Duration::from_millis(250);

/// The data directory of a minion on its simulated disk.
const MINION_DIR: &str = "/simulated/minion";

/// The result with which a machine's software exits.
pub type SoftwareResult = turmoil::Result;

/// The settings and the history that all machines of one simulation share.
#[derive(Debug, Clone)]
pub struct SimContext {
    /// The seed from which all randomness is derived.
    pub seed: u64,
    /// The size and configuration of the cluster.
    pub shape: Rc<ClusterShape>,
    /// The history of the run.
    pub history: History,
    /// Whether the run is in a phase in which clients submit jobs and send events.
    pub clients_are_active: Rc<Cell<bool>>,
    /// The time at which the minions' own schedules end, in Unix milliseconds.
    pub minion_schedules_end_ms: u64,
    /// The database to which the returner writes.
    pub database: Database,
    /// The providers at which machines are created.
    pub cloud: Cloud,
}

/// A handle with which the simulation kills the process of one machine, valid for one boot.
#[derive(Default)]
pub struct KillSwitch {
    off: Notify,
    connections: Connections,
}

impl KillSwitch {
    /// Makes the machine close its connections in the next simulation step, as a kernel does for a
    /// killed process. The caller must crash the machine after that step.
    pub fn turn_off(&self) {
        self.off.notify_one();
    }

    /// Runs `software` until it exits or the switch is turned off. In the latter case, closes all
    /// connections and waits for the simulation to crash the machine.
    async fn run(&self, software: impl Future<Output = SoftwareResult>) -> SoftwareResult {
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

/// Creates the simulated transport, clock, random source and disk for one boot of `host`.
fn simulated_io(
    sim_context: &SimContext,
    host: Host,
    boot: u64,
    wall: &WallClock,
    disk: &SimDisk,
    switch: &KillSwitch,
) -> Io {
    let master = match host {
        Host::Master(number) => Some(MasterId(u64::from(number))),
        Host::Minion(_) => None,
    };

    Io {
        transport: Arc::new(SimTransport::new(master, switch.connections.clone())),
        clock: Arc::new(SimClock::new(wall.clone())),
        entropy: Arc::new(SimEntropy::new(sim_context.seed, host.number(), boot)),
        disk: Arc::new(disk.clone()),
    }
}

/// The reason why a simulated master exited by itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MasterExit {
    /// The master found its data corrupted, and must not take part in the cluster any more.
    Corrupt(String),
    /// The master hit another fatal error.
    Failed(String),
    /// The master was removed from its cluster.
    Removed(String),
}

impl fmt::Display for MasterExit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self::Corrupt(cause) | Self::Failed(cause) | Self::Removed(cause)) = self;
        f.write_str(cause)
    }
}

/// A simulated machine that runs a master.
pub struct Master {
    /// The machine's name in the simulation.
    pub host: Host,
    /// The disk for small files, such as the credentials.
    pub disk: SimDisk,
    /// The master's configuration.
    pub config: Config,
    /// The number of times that the machine has booted.
    pub boots: Cell<u64>,
    /// The highest feature level that the installed version supports.
    pub level: Cell<u32>,
    /// The id with which the master last started, or 0 if it never has.
    pub id: Cell<MasterId>,
    /// The operators' request queue and the consensus handle. `None` unless the master is running.
    pub running: RefCell<Option<(Rc<RequestQueue>, Consensus)>>,
    /// The minion sessions. `None` unless the master is running.
    pub sessions: RefCell<Option<Sessions>>,
    /// The automations. `None` unless the master is running.
    pub automations: RefCell<Option<Automations>>,
    /// The kill switch of the current boot.
    pub switch: RefCell<Rc<KillSwitch>>,
    /// The machine's wall clock.
    pub wall: WallClock,
    /// The reason why the master exited by itself, until the simulation has handled the exit.
    pub exit: RefCell<Option<MasterExit>>,
    /// The storage engine for the tables and the Raft log.
    pub engine: MemoryEngine,
    /// The git repository of the file server.
    pub files: Arc<MemoryRepository>,
    /// The git repository of the pillar.
    pub pillar: Arc<MemoryRepository>,
    /// The git repository of the reactor tree.
    pub reactor: Arc<MemoryRepository>,
    /// Whether a fault has destroyed this master's pushed files. The client that checks pushes
    /// resets it once it has noticed.
    pub lost_files: Cell<bool>,
    /// An older copy of the tables and the log, for a later rollback.
    copy: RefCell<Option<MemoryEngine>>,
    sim_context: SimContext,
}

impl Master {
    /// Creates a master machine that has never booted, with a wall clock that is `wall_skew_micros`
    /// ahead.
    ///
    /// Fails if no valid configuration can be built from the host's name.
    pub fn new(host: Host, wall_skew_micros: i64, sim_context: SimContext) -> Result<Self, String> {
        let config = Config::from_keys(MasterKeys::default(), &host.name())
            .map_err(|error| error.to_string())?;
        Ok(Self {
            host,
            disk: SimDisk::default(),
            config: Config { data_dir: "/simulated/master".into(), ..config },
            boots: Cell::new(0),
            level: Cell::new(sim_context.shape.level),
            id: Cell::new(MasterId(0)),
            running: RefCell::new(None),
            sessions: RefCell::new(None),
            automations: RefCell::new(None),
            switch: RefCell::default(),
            exit: RefCell::new(None),
            engine: MemoryEngine::new(),
            files: Arc::default(),
            pillar: Arc::default(),
            reactor: Arc::default(),
            lost_files: Cell::new(false),
            copy: RefCell::new(None),
            wall: WallClock::ahead(wall_skew_micros),
            sim_context,
        })
    }

    /// Makes this machine the first master of a new cluster, as `saltern-master init` does. Returns
    /// the fingerprint of the cluster's CA.
    ///
    /// Fails if the cluster's credentials cannot be created or stored.
    pub fn bootstrap(&self) -> Result<Fingerprint, String> {
        let entropy = self.founding_entropy();
        let mut config = self.config.clone();
        config.api_token_file = config.data_dir.join("api.token");

        let bootstrapped = bootstrap::init(
            &config,
            RootKey::generate(&entropy),
            &self.disk,
            &entropy,
            &SimClock::new(self.wall.clone()),
        )
        .map_err(|error| error.to_string())?;
        Ok(bootstrapped.ca_fingerprint)
    }

    /// Returns the source from which the first master draws the cluster's root key.
    fn founding_entropy(&self) -> SimEntropy {
        SimEntropy::new(self.sim_context.seed, self.host.number(), u64::MAX)
    }

    /// Makes the first master, which must be down, the only voter of a new generation, as
    /// `saltern-master recover apply` does at the simulated time `now`.
    ///
    /// Fails if the recovery fails.
    pub fn recover(&self, now: Duration) -> Result<(), String> {
        let entropy = SimEntropy::new(self.sim_context.seed, self.host.number(), u64::MAX - 1);
        let clock = SimClock::between_steps(self.wall.clone(), now);
        let RootKey { cluster, key } = RootKey::generate(&self.founding_entropy());
        let engine: Arc<dyn Engine> = Arc::new(self.engine.clone());
        let salvage = |expected: ExpectedRevisions| expected.find_in(&self.repositories());
        let io = (&self.disk as &dyn Disk, &entropy as &dyn Entropy, &clock as &dyn Clock);
        let recovered = recover::apply_with(&self.config, cluster, key, salvage, &engine, io);
        recovered.map(drop).map_err(|error| error.to_string())
    }

    fn repositories(&self) -> Repositories {
        Repositories {
            files: self.files.clone(),
            pillar: self.pillar.clone(),
            reactor: self.reactor.clone(),
            // No simulated operator uploads a binary, so none has to survive a restart.
            binaries: Arc::new(MemoryRepository::default()),
        }
    }

    /// Discards the unsynced writes of a crashed master. Call it after the machine's runtime is
    /// gone.
    ///
    /// `keep` receives the amount of unsynced data and returns how much of it survives, as a
    /// prefix.
    pub fn crash(&self, keep: &mut dyn FnMut(usize) -> usize) {
        self.drop_handles();
        *self.exit.borrow_mut() = None;
        self.engine.crash_torn(keep);
        self.files.lose_power();
        self.pillar.lose_power();
        self.reactor.lose_power();
    }

    /// Drops the handles to the running master, which must not outlive its boot.
    pub fn drop_handles(&self) {
        *self.running.borrow_mut() = None;
        *self.sessions.borrow_mut() = None;
        *self.automations.borrow_mut() = None;
    }

    /// Builds the request for a new id that this master sends after losing its data, as
    /// `saltern-master rejoin` does.
    pub fn rejoin_request(&self, former_id: MasterId, identity: &Identity) -> OperatorRequest {
        let joiner = bootstrap::joiner(&self.config, identity, self.level.get());
        OperatorRequest::Rejoin {
            former_id,
            rejoin: Box::new(RejoinRequest::new(former_id, joiner, identity)),
        }
    }

    /// Builds the request with which this master joins as a new member with the token `secret`, as
    /// `saltern-master join` does.
    pub fn join_request(
        &self,
        identity: &Identity,
        secret: JoinSecret,
        request: RequestId,
    ) -> OperatorRequest {
        let joiner = bootstrap::joiner(&self.config, identity, self.level.get());
        OperatorRequest::Join {
            join: Box::new(JoinRequest::new(secret, joiner, identity)),
            request,
        }
    }

    /// Replaces this master's credentials with newly granted ones, and erases its log and tables.
    /// If it joins as a new member, its other files are erased too.
    ///
    /// Fails if the old credentials cannot be read, if the grant does not match their CA, or if the
    /// disk fails.
    pub fn install_identity(&self, granted: GrantedIdentity) -> Result<(), String> {
        let to_text = |error: &dyn fmt::Display| error.to_string();
        let pinned = self.credentials().map_err(|error| to_text(&error))?.ca.fingerprint();
        let credentials = bootstrap::credentials_from_grant(
            &self.config,
            *granted.identity,
            *granted.grant,
            pinned,
        )
        .map_err(|error| to_text(&error))?;
        self.wipe().map_err(|error| to_text(&error))?;
        if granted.is_new_member {
            self.disk.format();
        }
        credentials.store(&self.disk, &self.config.data_dir).map_err(|error| to_text(&error))
    }

    /// Erases all data of the master's store (Raft log, tables, snapshots and the store's marker
    /// file) and its git repositories. The credentials remain.
    ///
    /// Fails if the storage engine cannot remove the data.
    pub fn wipe(&self) -> Result<(), StoreError> {
        self.lose_files();
        self.engine.remove(&self.config.data_dir)
    }

    /// Erases the master's repositories of files and pillar.
    pub fn lose_files(&self) {
        // Resetting an in-memory repository cannot fail.
        let _ = (self.files.reset(), self.pillar.reset(), self.reactor.reset());
        self.lost_files.set(true);
    }

    /// Saves a copy of the synced part of the master's storage (Raft log, tables and snapshots), so
    /// that a later fault can roll the master back to it.
    pub fn copy_disk(&self) {
        *self.copy.borrow_mut() = Some(self.engine.copy());
    }

    /// Rolls the master's storage back to the copy from [`Master::copy_disk`]. Does nothing if
    /// there is no copy.
    pub fn restore_disk_copy(&self) {
        if let Some(copy) = self.copy.take() {
            self.engine.restore_from(&self.config.data_dir, &copy);
        }
    }

    /// Flips a bit in the log entry that is `back` entries before the last. Returns `false` if
    /// nothing was corrupted.
    pub fn corrupt_log(&self, back: usize) -> bool {
        let log = self.config.data_dir.join(saltern_store::dir::LOG);
        self.engine.rot(&log, back)
    }

    /// Loads the master's credentials from its disk.
    ///
    /// Fails if they are missing or cannot be read.
    pub fn credentials(&self) -> Result<Credentials, CredentialsError> {
        Credentials::load(&self.disk, &self.config.data_dir)
    }

    /// Runs one boot of the master, until the simulation crashes the machine.
    ///
    /// Fails if the master's credentials or bootstrap files cannot be read or updated.
    pub async fn run(self: Rc<Self>) -> SoftwareResult {
        let switch = Rc::new(KillSwitch::default());
        *self.switch.borrow_mut() = Rc::clone(&switch);
        switch.run(self.serve(&switch)).await
    }

    /// Starts the master's node on simulated I/O, and serves operator requests until the node
    /// fails.
    #[expect(clippy::wildcard_enum_match_arm, reason = "all other errors are failures")]
    async fn serve(&self, switch: &KillSwitch) -> SoftwareResult {
        let boot = self.boots.get() + 1;
        self.boots.set(boot);

        // A master that has not joined yet waits until the simulation stores its credentials.
        let credentials = loop {
            match Credentials::load(&self.disk, &self.config.data_dir) {
                Ok(credentials) => break Arc::new(credentials),
                Err(CredentialsError::Absent { .. }) => tokio::time::sleep(CREDENTIALS_POLL).await,
                Err(error) => return Err(error.into()),
            }
        };

        // Assemble the node's simulated dependencies and its configuration.
        self.id.set(credentials.master);
        let io = simulated_io(&self.sim_context, self.host, boot, &self.wall, &self.disk, switch);
        let dependencies = Dependencies {
            mesh: Arc::new(SimTransport::new(Some(credentials.master), switch.connections.clone())),
            io,
            engine: Arc::new(self.engine.clone()),
            repositories: self.repositories(),
            flush: FlushBy::Caller,
            disk_work: DiskWork::InPlace,
            raft_runtime: None,
            sessions_runtime: None,
            connections_max: u64::MAX,
            gateway: None,
        };

        let node_config = NodeConfig {
            pillar: Default::default(),
            data_dir: self.config.data_dir.clone(),
            bind: on_all_addresses(&self.config.endpoints()),
            follows_profile: false,
            configured_settings: Default::default(),
            group: GroupConfig {
                snapshot_entries: self.sim_context.shape.snapshot_entries,
                log_keep_entries: self.sim_context.shape.log_keep_entries,
                ..self.timing()
            },
            disk_watch: None,
            statistics: None,
            drill: None,
            level: self.level.get(),
        };

        // Start the node. A failure is reported as an exit of the master.
        let bootstrap = self.bootstrap_proposal()?;
        let node = match Node::start(node_config, dependencies, credentials, bootstrap).await {
            Ok(node) => Rc::new(node),
            Err(error) => {
                let exit = error
                    .corruption()
                    .map_or_else(|| MasterExit::Failed(error.to_string()), MasterExit::Corrupt);
                return self.exit_with(exit).await;
            }
        };

        let shape = &self.sim_context.shape;
        if shape.reactor || shape.automation.is_some() || shape.scripts.is_some() {
            let history = self.sim_context.history.clone();
            node.runners.replace_outside(Arc::new(OutsideServer { history: history.clone() }));
            let database = self.sim_context.database.clone();
            let open = move |_: &Setup| Box::new(database.clone()) as Box<dyn Destination>;
            node.automations.replace_destinations(Arc::new(open));
            let recorder = reactor::record_snapshots(history, self.host, node.consensus.clone());
            tokio::task::spawn_local(recorder);
        }

        let activating = activate_levels(node.consensus.clone());
        node.tasks().spawn(node.stopping().clone().run_until_cancelled_owned(activating));

        // Make the running master available to the operators and the checkers.
        bootstrap::remove_pending_proposal(&self.disk, &self.config.data_dir)?;
        let requests = Rc::new(RequestQueue::default());
        *self.running.borrow_mut() = Some((Rc::clone(&requests), node.consensus.clone()));
        *self.sessions.borrow_mut() = Some(node.sessions.clone());
        *self.automations.borrow_mut() = Some(node.automations.clone());

        // This `serve` is the free function that answers the queued operator requests.
        tokio::select! {
            () = serve(requests, Rc::clone(&node)) => Ok(()),
            failure = node.failed() => self.exit_with(match failure {
                NodeError::Corrupt(reason) => MasterExit::Corrupt(reason),
                NodeError::Removed(reason) => MasterExit::Removed(reason),
                other => MasterExit::Failed(other.to_string()),
            }).await,
        }
    }

    /// Returns the proposal that bootstraps the cluster, if this master has yet to make it. The
    /// proposal's feature level is set to the simulated one, so that a cluster can start as an
    /// older version.
    fn bootstrap_proposal(&self) -> Result<Option<Proposal>, BootstrapError> {
        let mut bootstrap = bootstrap::read_pending_proposal(&self.disk, &self.config.data_dir)?;
        if let Some(Proposal {
            command: Command::Master(MasterCommand::Bootstrap { level, .. }),
            ..
        }) = &mut bootstrap
        {
            *level = self.sim_context.shape.level;
        }
        Ok(bootstrap)
    }

    /// Records that the master has exited by itself, and never returns. The simulation crashes the
    /// machine after the current step.
    async fn exit_with(&self, exit: MasterExit) -> SoftwareResult {
        self.drop_handles();
        *self.exit.borrow_mut() = Some(exit);
        std::future::pending().await
    }

    /// Returns the Raft configuration for the cluster's timing profile.
    fn timing(&self) -> GroupConfig {
        let mut group = GroupConfig::default();
        group.set_timing(self.sim_context.shape.profile.timing());
        group
    }
}

/// Returns `endpoints` with each host replaced by `0.0.0.0`, for binding.
fn on_all_addresses(endpoints: &Endpoints) -> Endpoints {
    let any = |address: &Address| Address::new("0.0.0.0", address.port());
    Endpoints {
        fanout: any(&endpoints.fanout),
        session: any(&endpoints.session),
        mesh: any(&endpoints.mesh),
        api: any(&endpoints.api),
    }
}

/// A simulated machine that runs a minion.
pub struct Minion {
    /// The machine's name in the simulation.
    pub host: Host,
    /// The minion's id.
    pub id: MinionId,
    /// The number of times that the agent has been started, including failed attempts.
    pub boots: Cell<u64>,
    /// The agent. `None` unless the minion is running.
    pub agent: RefCell<Option<Rc<AgentHandle>>>,
    /// The kill switch of the current boot.
    pub switch: RefCell<Rc<KillSwitch>>,
    /// The machine's wall clock.
    pub wall: WallClock,
    /// The disk with the minion's key, journal and outbox.
    pub disk: SimDisk,
    /// The number of events that the plan has asked for, and that are not in the outbox yet.
    pub events_due: Cell<usize>,
    executions: Executions,
    /// The host on which states are applied, if it has to last from one run to the next.
    state_host: Option<StateHost>,
    ca_fingerprint: Fingerprint,
    sim_context: SimContext,
}

impl Minion {
    /// Creates a minion machine that has never booted, with a wall clock that is `wall_skew_micros`
    /// ahead.
    ///
    /// Fails if the host's name is not a valid minion id, or if its directory cannot be created.
    pub fn new(
        host: Host,
        ca_fingerprint: Fingerprint,
        wall_skew_micros: i64,
        sim_context: SimContext,
    ) -> Result<Self, String> {
        let create_host = || StateHost::new(host.name(), sim_context.history.clone());
        let state_host = sim_context.shape.has_revisions().then(create_host).transpose();
        Ok(Self {
            host,
            state_host: state_host.map_err(|error| error.to_string())?,
            id: MinionId::new(host.name()).map_err(|error| error.to_string())?,
            boots: Cell::new(0),
            agent: RefCell::new(None),
            switch: RefCell::default(),
            disk: SimDisk::default(),
            events_due: Cell::new(0),
            executions: Executions::new(host.name(), sim_context.history.clone()),
            ca_fingerprint,
            wall: WallClock::ahead(wall_skew_micros),
            sim_context,
        })
    }

    /// Drops the agent of a crashed minion, and records the end of its running jobs. Call it after
    /// the machine's runtime is gone.
    pub fn crash(&self, now: Duration) {
        *self.agent.borrow_mut() = None;
        self.executions.end_all(now);
    }

    /// Discards the minion's unsynced writes, as a power loss at time `now` does.
    pub fn power_off(&self, now: Duration) {
        self.disk.power_off(now);
    }

    /// Flips a bit in the minion's journal or in an outcome in its outbox. `file` and `bit` are
    /// taken modulo the number of files and of bits. Returns `false` if the chosen file is missing
    /// or empty.
    pub fn corrupt_file(&self, file: usize, bit: usize) -> bool {
        let dir = Path::new(MINION_DIR);
        let outcomes = self.disk.list(&outbox(dir)).unwrap_or_default();
        let outcomes = outcomes.iter().map(|name| outbox(dir).join(name));
        let files: Vec<PathBuf> = std::iter::once(dir.join("journal")).chain(outcomes).collect();
        self.disk.flip_bit(&files[file % files.len()], bit)
    }

    /// Runs one boot of the minion, until the simulation crashes the machine.
    ///
    /// Fails if the agent does not start although its disk works.
    pub async fn run(self: Rc<Self>) -> SoftwareResult {
        let switch = Rc::new(KillSwitch::default());
        *self.switch.borrow_mut() = Rc::clone(&switch);
        switch.run(self.serve(&switch)).await
    }

    /// Starts the minion's agent on simulated I/O, and keeps it running forever.
    async fn serve(&self, switch: &KillSwitch) -> SoftwareResult {
        let SimContext { shape, minion_schedules_end_ms, .. } = &self.sim_context;
        let schedule = if shape.has_revisions() {
            Some(revisions::minion_schedule(*minion_schedules_end_ms))
        } else {
            shape.automation.map(|_| definitions::minion_config(shape, *minion_schedules_end_ms))
        };
        let config = saltern_minion::Config {
            schedule: schedule.unwrap_or_default(),
            ..minion_config(shape, self.id.clone(), self.ca_fingerprint)
        };

        let facts = Map::from_iter([("id".to_owned(), Value::from(self.id.as_str()))]);

        // Start the agent. The executor gets its relay to the master only once the agent runs.
        let relay = Arc::new(OnceLock::new());
        let agent = loop {
            let boot = self.boots.get() + 1;
            self.boots.set(boot);
            let disk: Arc<dyn Disk> = Arc::new(self.disk.clone());
            let executor = RecordingExecutor {
                inner: InProcess::new(disk, outbox(&config.data_dir), facts.clone()),
                relay: Arc::clone(&relay),
                executions: self.executions.clone(),
                state_host: self.state_host.clone(),
                history: self.sim_context.history.clone(),
                season: shape.season(),
                cloud: self.sim_context.cloud.clone(),
            };

            let io =
                simulated_io(&self.sim_context, self.host, boot, &self.wall, &self.disk, switch);
            match Agent::start(config.clone(), io, Arc::new(executor)) {
                Ok(agent) => break agent,
                // Retry until the disk works again, as a service manager would.
                Err(error) if self.disk.is_failing() => {
                    tracing::info!(minion = %self.id, %error, "a minion does not start");
                    tokio::time::sleep(MINION_RESTART).await;
                }
                Err(error) => return Err(error.into()),
            }
        };

        relay.get_or_init(|| agent.relay());
        let agent = Rc::new(agent);
        *self.agent.borrow_mut() = Some(Rc::clone(&agent));

        if shape.reactor {
            let boot = self.boots.get();
            events::send_events(&self.sim_context, self.host, boot, &agent, &self.events_due).await;
        } else if shape.automation.is_some() {
            beacons::send_events(&self.sim_context, self.host, self.boots.get(), &agent).await;
        }
        std::future::pending().await
    }
}

/// Returns the configuration with which the minion `id` reaches the masters.
pub(crate) fn minion_config(
    shape: &ClusterShape,
    id: MinionId,
    ca_fingerprint: Fingerprint,
) -> saltern_minion::Config {
    saltern_minion::Config {
        masters: shape.masters().map(|host| Address::new(host.name(), 4506)).collect(),
        ca_fingerprint: Some(ca_fingerprint),
        data_dir: MINION_DIR.into(),
        ..saltern_minion::Config::new(id)
    }
}

/// Runs the agents of all instances that the simulated providers create.
pub(crate) async fn run_instances(
    context: SimContext,
    ca_fingerprint: Fingerprint,
) -> SoftwareResult {
    let configure = |id| {
        let config = minion_config(&context.shape, id, ca_fingerprint);
        let outbox = outbox(&config.data_dir);
        (config, outbox)
    };
    cloud::instances::run(context.cloud.clone(), context.seed, configure).await
}

/// Returns the directory in which a minion stores outcomes that are not committed yet.
pub(crate) fn outbox(data_dir: &Path) -> PathBuf {
    data_dir.join("outbox")
}

/// An executor that runs jobs in the minion's process and records each start and end in the
/// history, which survives crashes.
struct RecordingExecutor {
    inner: InProcess,
    relay: Arc<OnceLock<saltern_states::masters::Relay>>,
    executions: Executions,
    state_host: Option<StateHost>,
    history: History,
    season: Season,
    cloud: Cloud,
}

impl Executor for RecordingExecutor {
    fn facts(&self) -> Map {
        self.inner.facts()
    }

    fn call(&self, context: Context, call: Invocation) -> BoxFuture<'static, Outcome> {
        self.inner.call(context, call)
    }

    fn start(
        &self,
        work: JobSpec,
        context: Context,
        ended: UnboundedSender<JobId>,
    ) -> std::io::Result<()> {
        if let (Some(host), Some(relay)) = (&self.state_host, self.relay.get())
            && work.function.starts_with("state.")
        {
            let run = host.run(work.clone(), context, relay.clone());
            self.inner.start_with(work, run, ended);
            return Ok(());
        }

        let run: BoxFuture<'static, Outcome> = if let Some(reaction) = rules::reaction_of_job(&work)
        {
            self.executions.record_reaction(reaction);
            let outcome = modules::outcome(&work.function, Ok(Value::Bool(true).into()), 0);
            Box::pin(async move {
                tokio::time::sleep(reactor::JOB_DURATION).await;
                outcome
            })
        } else if let Some(run) = orchestrations::start_job(&self.history, &work) {
            run
        } else if let Some(run) = rollouts::start_job(&self.history, &work) {
            run
        } else if let Some(run) = cloud::jobs::start_job(&self.cloud, &work) {
            run
        } else if let Some(relay) = self.relay.get().filter(|_| work.revisions.is_some()) {
            // A job that names revisions needs the real state engine.
            Box::pin(crate::lockstep::run(work.clone(), context, relay.clone()))
        } else {
            self.inner.call(context, work.invocation())
        };

        // A run of the minion's own schedule has no job at the masters yet.
        let recorded = match &work.scheduled {
            Some(scheduled) => {
                schedules::record_run(&self.history, self.season, &work.minion, scheduled, run)
            }
            None => self.executions.record(work.jid, run),
        };
        self.inner.start_with(work, recorded, ended);
        Ok(())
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

/// Acts as an admin who activates each feature level at the leader as soon as it is available.
/// Never returns.
async fn activate_levels(consensus: Consensus) {
    loop {
        consensus.next_period(Duration::from_millis(500)).await;
        if consensus.quorum().leader == Some(consensus.id())
            && let Some(level) = feature_level::available(&consensus)
        {
            // A failed attempt is repeated in the next round.
            let request = LevelRequest { level, dry_run: false };
            let _ = feature_level::activate(&consensus, &request, None).await;
        }
    }
}
