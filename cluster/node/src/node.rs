//! Assembles a master. Its parts start in the order of their dependencies and stop in reverse.
//!
//! ```text
//!   log, tables, snapshots ▶ mesh ▶ Raft group ▶ mesh server ▶ consensus ▶ background tasks
//!       ▶ presence, inbox, fan-out, sessions ▶ publishing ▶ submit ▶ gateway ▶ HTTP (in `main`)
//! ```
//!
//! Everything that differs between production, tests and the simulation is passed in as
//! [`Dependencies`].

use crate::background;
use crate::error::{NodeError, StartError};
use crate::raft_watch::watch_core;
use crate::service::MasterService;
use saltern_api_types::member::{MemberRequest, MemberResponse, TransferRequest, TransferResponse};
use saltern_automation::Automations;
use saltern_automation::runners::{Runners, Services};
use saltern_config::pillar::PillarConfig;
use saltern_consensus::handle::{Consensus, Expelled, ProposeError, ProposeRequest};
use saltern_consensus::mesh::server::{MeshService, serve};
use saltern_consensus::mesh::{Mesh, MeshRuntimes, MeshTransport};
use saltern_consensus::pki::Credentials;
use saltern_consensus::raft::machine::{DiskWork, Machine};
use saltern_consensus::raft::{Group, GroupConfig};
use saltern_consensus::replica::Replica;
use saltern_consensus::space::{SpaceMonitor, SpaceMonitorConfig};
use saltern_delivery::presence::{Presence, PresenceOverMesh};
use saltern_delivery::sessions::{Sessions, SessionsDependencies, SharedPublisher, promote};
use saltern_delivery::submit::Jobs;
use saltern_delivery::watch::Watch;
use saltern_delivery::{inbox, publish};
use saltern_fileserver::FileServer;
use saltern_fileserver::{Files, Repositories};
use saltern_gateway::{Gateway, GatewayConfig};
use saltern_members::drill::Drill;
use saltern_members::drill::undo::{self, Cleanup};
use saltern_members::membership::change::MemberAdmin;
use saltern_members::membership::drain;
use saltern_members::new_cluster;
use saltern_members::settings::Applier;
use saltern_model::settings::ConfiguredSettings;
use saltern_pubsub::publisher::Publisher;
use saltern_pubsub::serve::MasterCredentials;
use saltern_render::Pillars;
use saltern_statistics::remote_write::Progress;
use saltern_statistics::{Statistics, StoreConfig};
use saltern_store::command::{Effect, Proposal};
use saltern_store::kv::Engine;
use saltern_store::{FlushBy, StoreError, StoreHealth, Stores};
use saltern_wire::RequestId;
use saltern_wire::crypto::Signed;
use saltern_wire::io::{Address, Disk, Io};
use saltern_wire::master::{Endpoints, MasterList};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio_util::context::TokioContext;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// The maximum time to wait for a master's tasks to stop. Giving up is safe, because no
/// acknowledged data depends on a clean shutdown.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// The maximum time for committing the bootstrap command, which includes the only voter electing
/// itself. It also limits a stall while a recovered log is applied.
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(30);

/// The interval between checks for a fatal error. The delay is harmless, because a failed store
/// already rejects all votes and entries.
const FAILURE_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The configuration for starting a master.
#[derive(Debug, Clone)]
pub struct NodeConfig {
    /// The directory that contains the log, the tables and the snapshots.
    pub data_dir: PathBuf,
    /// The addresses to listen on. The node itself does not use the API's address.
    pub bind: Endpoints,
    /// Raft's timing and compaction.
    pub group: GroupConfig,
    /// Whether the cluster's timing profile overrides the timing in `group`, once this master has
    /// the cluster's settings.
    pub follows_profile: bool,
    /// The cluster-wide settings that this master's configuration file sets. Edited values are
    /// written to the cluster at start-up.
    pub configured_settings: ConfiguredSettings,
    /// The settings for monitoring free disk space. `None` disables the monitoring, for a disk
    /// without a size.
    pub disk_watch: Option<DiskWatch>,
    /// The handle through which an operator's drill injects faults into this master. The clock and
    /// the transports in the node's dependencies must be wrapped with the same handle. It is `None`
    /// in the simulation, which injects its own faults.
    pub drill: Option<Drill>,
    /// The newest feature level that this master claims to support. This is the level of the build,
    /// unless a test simulates an older version.
    pub level: u32,
    /// The settings for rendering pillar.
    pub pillar: PillarConfig,
    /// The settings for storing the statistics of hosts. With `None`, as in the simulation, they
    /// stay in this master's memory and no task looks after them.
    pub statistics: Option<StoreConfig>,
}

/// The settings for monitoring the free space on the disk of the data directory.
#[derive(Debug, Clone, Copy, Default)]
pub struct DiskWatch {
    /// The number of bytes to keep free. `None` selects the default of
    /// [`saltern_consensus::space`].
    pub reserve_bytes: Option<u64>,
}

/// The I/O implementations and runtimes of a master. They are all that differs between production,
/// tests and the simulation.
pub struct Dependencies {
    /// The transport to minions, the clock, the entropy source and access to small files.
    pub io: Io,
    /// The transport to other masters.
    pub mesh: Arc<dyn MeshTransport>,
    /// The storage engine for the tables and the log.
    pub engine: Arc<dyn Engine>,
    /// The storage for revisions of files and pillar.
    pub repositories: Repositories,
    /// The choice of how the log is flushed to disk.
    pub flush: FlushBy,
    /// The executor for blocking disk work.
    pub disk_work: DiskWork,
    /// A separate runtime for the Raft group, or `None` to use the current runtime.
    pub raft_runtime: Option<Handle>,
    /// A separate runtime for minion sessions and publishing, or `None` to use the current runtime.
    pub sessions_runtime: Option<Handle>,
    /// The maximum number of connections that the transport to minions accepts on one port. As this
    /// limit is approached, standby sessions (the spare connections of minions that use another
    /// master) are closed.
    pub connections_max: u64,
    /// The transport to stock minions and its ports, or `None` if this master does not serve them.
    pub gateway: Option<GatewayConfig>,
}

/// A running master. Stop it with [`Node::stop`]; dropping it leaves its tasks to the runtime.
pub struct Node {
    /// The handle to the replicated state.
    pub consensus: Consensus,
    /// The file server, which holds the revisions of files and pillar.
    pub files: Files,
    /// The service that renders the pillar of minions.
    pub pillar: Pillars,
    /// The record of which minion is attached to which master.
    pub presence: Presence,
    /// The sessions of the minions attached to this master.
    pub sessions: Sessions,
    /// The gateway for stock minions, if this master has one.
    pub gateway: Option<Gateway>,
    /// The statistics of all hosts.
    pub statistics: Statistics,
    /// The progress of remote write, which is empty unless this master uses it.
    pub remote_write: Progress,
    /// The service through which jobs are submitted.
    pub jobs: Arc<Jobs>,
    /// The reactor and the other automations, which run whenever this master leads.
    pub automations: Automations,
    /// The runner and wheel functions.
    pub runners: Runners,
    /// The source of job and event streams for clients.
    pub watch: Watch,
    /// This master's identity, certificates and secrets.
    pub credentials: Arc<Credentials>,
    /// The transport to minions, the clock, the entropy source and access to small files.
    pub io: Io,
    /// The handle through which an operator's drill injects faults, or `None` in the simulation.
    pub drill: Option<Drill>,
    /// The cluster settings that this master's configuration sets.
    pub configured_settings: ConfiguredSettings,
    data_dir: PathBuf,
    health: StoreHealth,
    tasks: TaskTracker,
    stop: CancellationToken,
    /// The token that stops the mesh server and the disk monitor. It is cancelled after the Raft
    /// group has stopped.
    core_stop: CancellationToken,
    shutdown_requested: CancellationToken,
}

impl Node {
    /// Starts all parts of a master, and returns once it accepts minions.
    ///
    /// `bootstrap` is the first command of a new cluster, if this master creates one. Passing it
    /// again on a later start is harmless.
    ///
    /// Fails if the data directory is unusable or corrupt, an address cannot be bound, Raft does
    /// not start, or the bootstrap command is not committed.
    pub async fn start(
        config: NodeConfig,
        dependencies: Dependencies,
        credentials: Arc<Credentials>,
        bootstrap: Option<Proposal>,
    ) -> Result<Self, StartError> {
        let tasks = TaskTracker::new();
        let stop = CancellationToken::new();

        // Raft and the mesh (the connections between masters) have their own token, so that they
        // can be stopped separately.
        let core_stop = CancellationToken::new();

        // Start the stores, the Raft group and the mesh server.
        let starting = start_group(&config, &dependencies, &credentials, &tasks, &core_stop);
        let (group, service, mesh, health) =
            in_runtime(dependencies.raft_runtime.as_ref(), starting).await?;
        let Dependencies {
            io,
            engine,
            repositories,
            sessions_runtime,
            connections_max,
            gateway,
            ..
        } = dependencies;
        let consensus = Consensus::new(
            credentials.master,
            Arc::clone(&credentials.shares),
            group.clone(),
            Arc::clone(&mesh),
            Arc::clone(&io.clock),
            Arc::clone(&io.entropy),
            config.level,
        );

        // Create the services that build on consensus, and let other masters use them.
        let replica: Arc<dyn Replica> = Arc::new(consensus.clone());
        let presence = Presence::new(Arc::clone(&replica), io.clone());
        credentials.persist_in(&io.disk, &config.data_dir);

        let files = Files::start(&consensus, &repositories, &config.data_dir, &tasks, &stop);
        let pillar = Pillars::new(
            config.pillar.clone(),
            files.clone(),
            Arc::clone(&credentials.ring),
            io.clone(),
        );

        let runners = Runners::new(Arc::clone(&replica), presence.clone(), io.clone());
        runners.attach(Services {
            files: files.clone(),
            pillar: pillar.clone(),
            config: config.pillar.clone(),
        });

        service.set_handlers(
            consensus.clone(),
            files.clone(),
            pillar.clone(),
            presence.clone(),
            Arc::clone(&credentials),
        );

        // Start the background tasks.
        let master_list_file =
            MasterListFile { disk: Arc::clone(&io.disk), dir: config.data_dir.clone() };
        let following = follow_master_list(
            consensus.clone(),
            Arc::clone(&service),
            Arc::clone(&credentials),
            master_list_file,
            stop.clone(),
        );

        tasks.spawn(following);
        tasks.spawn(watch_core(consensus.clone(), stop.clone()));
        tasks.spawn(consensus.clone().run_freshness_checks(stop.clone()));
        background::start(&consensus, &files, &credentials, &tasks, &stop);

        // A drill is a fault-injection exercise. Its tasks run only if this master permits drills.
        if let Some(drill) = config.drill.clone() {
            tasks.spawn(drill.expire_faults(stop.clone()));
        }

        // Bring the replicated state up to date after `init`, a restore or a recovery, before any
        // minion is served.
        if let Some(bootstrap) = bootstrap {
            bootstrap_cluster(&consensus, &credentials.endpoints.mesh, bootstrap).await?;
        }

        wait_for_recovered_state(&consensus, &credentials).await?;

        if let Some(drill) = config.drill.clone() {
            let consensus = consensus.clone();
            let presence = presence.clone();
            tasks.spawn(undo::undo_abandoned_changes(
                drill,
                Cleanup { consensus, presence, files: files.clone() },
                stop.clone(),
            ));
        }

        let statistics = start_statistics(&config, &consensus, engine, &tasks, &stop).await;
        service.set_statistics(statistics.clone());

        // Start tracking attached minions and collecting their returns.
        presence.start(Arc::new(PresenceOverMesh(Arc::clone(&mesh))), &tasks, stop.clone());
        let inbox = inbox::Inbox::start(
            Arc::clone(&replica),
            Arc::clone(&io.clock),
            Arc::clone(consensus.rejections()),
            &tasks,
            &stop,
        );

        // Open the two ports for minions: the fan-out (the broadcast channel) and the sessions.
        let fanout = io.transport.fanout(&config.bind.fanout).await?;
        let identity = (*credentials.identity).clone();
        let publisher =
            Publisher::new(fanout, credentials.master, identity, Arc::clone(&io.entropy));
        let publisher = SharedPublisher::new(publisher);
        let listener =
            in_runtime(sessions_runtime.as_ref(), io.transport.listen(&config.bind.session))
                .await?;

        // Write the cluster settings from the configuration file to the cluster. Minions are kept
        // out until a configured `auto_accept: false` is in effect.
        let applier = Applier::new(
            config.configured_settings.clone(),
            Arc::clone(&io.disk),
            &config.data_dir,
        );
        let listener = applier.guard(listener);
        let minions_allowed = applier.minions_allowed();
        tasks.spawn(stop.clone().run_until_cancelled_owned(applier.run(consensus.clone())));

        // Accept minion sessions and publish jobs to them.
        let sessions_dependencies = SessionsDependencies {
            replica: Arc::clone(&replica),
            io: io.clone(),
            publisher: publisher.clone(),
            credentials: MasterCredentials {
                identity: (*credentials.identity).clone(),
                certificate: credentials.certificate.clone(),
                ca: credentials.ca,
            },
            presence: presence.clone(),
            inbox,
            statistics: statistics.clone(),
            pillar: Some(pillar.clone()),
            file_server: Some(FileServer::new(
                files.clone(),
                &credentials.name,
                &config.data_dir,
                &tasks,
                &stop,
            )),
            rejections: Arc::clone(consensus.rejections()),
            connections_max,
        };

        let sessions = {
            // Enter the sessions' runtime, so that all tasks spawned from here run on it.
            let _runtime_guard = sessions_runtime.as_ref().map(Handle::enter);

            Sessions::start(sessions_dependencies, listener, &tasks, stop.clone())
        };

        // Publishing stays on this runtime, so that keepalives are on time however late sessions
        // are.
        publish::start(
            Arc::clone(&replica),
            io.clone(),
            publisher,
            sessions.clone(),
            &tasks,
            stop.clone(),
        );

        // Start the parts that need the sessions.
        service.set_sessions(sessions.clone());
        tasks.spawn(drain::move_minions_while_draining(
            consensus.clone(),
            sessions.clone(),
            stop.clone(),
        ));
        tasks.spawn(promote::run_failover(consensus.clone(), sessions.clone(), stop.clone()));
        let jobs = Arc::new(
            Jobs::new(Arc::clone(&replica), &credentials)
                .with_pillar(pillar.clone())
                .with_files(files.clone()),
        );
        runners.attach_jobs(Arc::clone(&jobs));
        sessions.enable_startup_states(Arc::clone(&jobs));
        sessions.enable_peer_calls(Arc::clone(&jobs), runners.read_access("the calling minion"));

        // Handle the requests of stock minions on the same runtime as those of native ones.
        let gateway = gateway.map(|gateway_config| {
            let _runtime_guard = sessions_runtime.as_ref().map(Handle::enter);
            let context = saltern_gateway::Context {
                consensus: consensus.clone(),
                io: io.clone(),
                sessions: sessions.clone(),
                presence: presence.clone(),
                files: files.clone(),
                pillar: pillar.clone(),
                ring: Arc::clone(&credentials.ring),
            };
            Gateway::start(gateway_config, context, minions_allowed, &tasks, &stop)
        });
        if let Some(gateway) = &gateway {
            service.set_gateway(gateway.clone());
        }

        // Drive the reactor whenever this master leads.
        let automation_context = saltern_automation::Context {
            replica: Arc::clone(&replica),
            io: io.clone(),
            jobs: Arc::clone(&jobs),
            reactions: Arc::new(pillar.reactions()),
            presence: presence.clone(),
            runners: runners.clone(),
            sealing: Arc::clone(&credentials.ring) as Arc<dyn saltern_automation::Sealing>,
            returners: saltern_automation::returners::Returners::new(
                credentials.name.clone(),
                Arc::clone(&credentials.ring),
            ),
        };
        let automations = Automations::start(automation_context, &tasks, &stop);

        let watch = Watch::new(replica, presence.clone(), Arc::clone(consensus.rejections()));
        tracing::info!(master = %credentials.master, name = credentials.name, "this master is running");

        Ok(Self {
            consensus,
            files,
            pillar,
            presence,
            sessions,
            gateway,
            statistics,
            remote_write: service.remote_write(),
            jobs,
            automations,
            runners,
            watch,
            credentials,
            io,
            drill: config.drill,
            configured_settings: config.configured_settings,
            data_dir: config.data_dir,
            health,
            tasks,
            stop,
            core_stop,
            shutdown_requested: CancellationToken::new(),
        })
    }

    /// Waits until this master can no longer run, and returns the reason. The reasons are corrupt
    /// data, data from a newer version, a failed write, a stopped Raft core, and removal from the
    /// cluster.
    ///
    /// Storage errors also stop the Raft core. They are reported first, because they are more
    /// specific.
    pub async fn failed(&self) -> NodeError {
        let mut leader_changes = self.consensus.group().leader_changes();
        loop {
            if let Some(reason) = self.health.corruption() {
                return NodeError::Corrupt(reason);
            }
            if let Some(reason) = self.health.newer_build_error() {
                return NodeError::Newer(reason);
            }
            if let Some(reason) = self.health.write_failure() {
                return NodeError::Disk(reason);
            }
            if let Some(reason) = self.consensus.group().stopped() {
                return NodeError::Core(reason);
            }
            if let Some(Expelled { generation, version }) = self.consensus.expelled() {
                return NodeError::Removed(removal_message(&self.credentials, generation, version));
            }

            tokio::select! {
                Ok(()) = leader_changes.changed() => {}
                () = self.consensus.next_period(FAILURE_POLL_INTERVAL) => {}
            }
        }
    }

    /// Executes a membership change on this master's own behalf, as the API does for an operator.
    /// `request_id` makes the write safe to retry.
    ///
    /// Fails if the master is unknown, the change is unsafe or conflicts with another one, or there
    /// is no quorum.
    pub async fn change_members(
        &self,
        request: &MemberRequest,
        request_id: RequestId,
    ) -> Result<MemberResponse, saltern_api_types::ApiError> {
        MemberAdmin {
            consensus: &self.consensus,
            files: &self.files,
            presence: &self.presence,
            actor: None,
        }
        .change(request, request_id)
        .await
    }

    /// Transfers leadership to any suitable voter, as the API does when an operator names no
    /// target.
    ///
    /// Fails if there is no quorum, no voter is suitable, or no new leader appears in time.
    pub async fn hand_over(&self) -> Result<TransferResponse, saltern_api_types::ApiError> {
        MemberAdmin {
            consensus: &self.consensus,
            files: &self.files,
            presence: &self.presence,
            actor: None,
        }
        .transfer(&TransferRequest { to: None, dry_run: false })
        .await
    }

    /// Returns the token that is cancelled to request a graceful shutdown of this master.
    pub fn shutdown_requested(&self) -> &CancellationToken {
        &self.shutdown_requested
    }

    /// Prepares for a graceful shutdown: hands over leadership, moves the minions to other masters,
    /// and waits for pending writes. Each step has a timeout.
    pub async fn prepare_shutdown(&self) {
        if let Some(gateway) = &self.gateway {
            gateway.close();
        }
        drain::prepare_shutdown(&self.consensus, &self.sessions).await;
    }

    /// Returns the path of the data directory.
    pub fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    /// Returns the tracker of this master's tasks. The API server spawns its tasks on it too.
    pub fn tasks(&self) -> &TaskTracker {
        &self.tasks
    }

    /// Returns the token that is cancelled when this master stops.
    pub fn stopping(&self) -> &CancellationToken {
        &self.stop
    }

    /// Stops all parts of the master in the reverse order of their start, and waits a bounded time
    /// for their tasks to finish.
    pub async fn stop(self) {
        self.stop.cancel();
        self.consensus.group().stop().await;
        self.core_stop.cancel();
        self.tasks.close();
        if tokio::time::timeout(STOP_TIMEOUT, self.tasks.wait()).await.is_err() {
            tracing::warn!(
                "some background tasks did not stop in time; shutting down anyway, no action is \
                 needed"
            );
        }
    }
}

/// Returns the message that a master prints when it exits because it was removed. `generation` and
/// `version` identify the master list that no longer contains it.
pub fn removal_message(credentials: &Credentials, generation: u64, version: u64) -> String {
    format!(
        "this master, {} ({}), was removed from its cluster and is no longer trusted (master list \
         generation {generation}, version {version}); to bring this machine back, empty its data \
         directory and run `saltern-master join` with a new token",
        credentials.name, credentials.master
    )
}

/// Awaits `work` in the context of `runtime`, so that the sockets and tasks which it creates belong
/// to that runtime. With `None`, uses the current runtime.
async fn in_runtime<T>(runtime: Option<&Handle>, work: impl Future<Output = T>) -> T {
    match runtime {
        Some(runtime) => TokioContext::new(work, runtime.clone()).await,
        None => work.await,
    }
}

/// Opens the stores, starts the Raft group, and starts listening for other masters.
///
/// Returns the group, the service that handles requests from other masters, the client for requests
/// to them, and the health status of the stores.
async fn start_group(
    config: &NodeConfig,
    dependencies: &Dependencies,
    credentials: &Credentials,
    tasks: &TaskTracker,
    stop: &CancellationToken,
) -> Result<(Group, Arc<MasterService>, Arc<Mesh>, StoreHealth), StartError> {
    let engine = Arc::clone(&dependencies.engine);
    let Stores { log, tables, snapshots, health } =
        Stores::open(engine, &config.data_dir, dependencies.flush)?;
    let snapshots = Arc::new(snapshots);
    let master_list = newest_master_list(tables.master_list(), credentials)?;

    // If Raft has its own runtime, urgent mesh traffic runs there and all other traffic elsewhere.
    let service_runtime = dependencies.disk_work.runtime().cloned();
    let runtimes = dependencies
        .raft_runtime
        .clone()
        .zip(service_runtime.clone())
        .map(|(urgent, others)| MeshRuntimes { urgent, others });
    let mesh = Mesh::with_runtimes(Arc::clone(&dependencies.mesh), runtimes);
    mesh.update_addresses(&master_list);

    let machine = Machine::new(
        tables,
        snapshots,
        dependencies.disk_work.clone(),
        start_disk_watch(config, credentials, tasks, stop)?,
    );

    // Once the tables contain a cluster, its timing profile overrides the configured timing.
    let clock = Arc::clone(&dependencies.io.clock);
    let mut group = config.group.clone();
    if config.follows_profile && machine.tables().cluster().is_some() {
        group.set_timing(machine.tables().settings().timing.timing());
    }

    // If Raft fails to start because of corrupt data, report the corruption as the cause.
    let started =
        Group::start(credentials.master, group, Arc::clone(&mesh), log, machine, clock).await;
    let (group, raft) = match (started, health.corruption()) {
        (Ok(started), _) => started,
        (Err(_), Some(cause)) => return Err(StartError::Corrupt(cause)),
        (Err(error), None) => return Err(error.into()),
    };

    // Serve the masters in the master list. Only Raft requests work until the service is completed.
    let service = Arc::new(MasterService::new(raft, config.configured_settings.clone()));
    service.admit(master_list.masters.iter().map(|master| master.id).collect());
    let mesh_service: Arc<dyn MeshService> = Arc::clone(&service) as Arc<dyn MeshService>;
    serve(
        &*dependencies.mesh,
        &config.bind.mesh,
        mesh_service,
        service_runtime,
        tasks,
        stop.clone(),
    )
    .await?;
    Ok((group, service, mesh, health))
}

/// Opens the statistics of hosts, and starts their upkeep and their replication.
async fn start_statistics(
    config: &NodeConfig,
    consensus: &Consensus,
    engine: Arc<dyn Engine>,
    tasks: &TaskTracker,
    stop: &CancellationToken,
) -> Statistics {
    let Some(store_config) = config.statistics else {
        return Statistics::in_memory(Arc::clone(consensus.clock()));
    };

    let statistics = Statistics::open(store_config, consensus, engine, &config.data_dir).await;
    let replication = statistics.clone().run_replication(Arc::clone(consensus.mesh()));
    tasks.spawn(stop.clone().run_until_cancelled_owned(replication));
    tasks.spawn(stop.clone().run_until_cancelled_owned(statistics.clone().run_upkeep()));
    statistics
}

/// Starts monitoring the free space on the data directory's disk, and returns the handle to read
/// it. If monitoring is disabled, the handle reports unlimited space.
fn start_disk_watch(
    config: &NodeConfig,
    credentials: &Credentials,
    tasks: &TaskTracker,
    stop: &CancellationToken,
) -> Result<SpaceMonitor, StartError> {
    let Some(DiskWatch { reserve_bytes }) = config.disk_watch else {
        return Ok(SpaceMonitor::unlimited(credentials.master));
    };

    let name = credentials.name.clone();
    let dir = config.data_dir.clone();
    let quota = config.drill.as_ref().map(Drill::quota);
    let monitor_config = SpaceMonitorConfig {
        master: credentials.master,
        name,
        dir: dir.clone(),
        reserve_bytes,
        quota,
    };
    let watching = SpaceMonitor::watch(monitor_config, stop.clone());
    let (space, monitor_task) =
        watching.map_err(|source| StoreError::Directory { path: dir, source })?;
    tasks.spawn(monitor_task);
    Ok(space)
}

/// Returns the newer of two master lists: the one `stored` in the tables, and the one in the
/// credentials. The latter is all that a master has while its tables are still empty.
///
/// Fails if a signature is invalid.
fn newest_master_list(
    stored: Option<Signed<MasterList>>,
    credentials: &Credentials,
) -> Result<MasterList, StartError> {
    let invalid = |error: &dyn std::fmt::Display| StartError::MasterList(error.to_string());
    let from_credentials = credentials
        .master_list
        .verify(&credentials.ca)
        .map_err(|error| invalid(&error))?
        .into_inner();

    // After a practice restore (one without the root key, which creates a new CA), the tables hold
    // the previous generation's master list, which the old CA signed. Ignore it instead of failing
    // to verify it.
    let is_older_generation = |stored: &Signed<MasterList>| {
        stored
            .decode_unverified()
            .is_ok_and(|stored| stored.generation < from_credentials.generation)
    };
    let Some(stored) = stored.filter(|stored| !is_older_generation(stored)) else {
        return Ok(from_credentials);
    };
    let stored = stored.verify(&credentials.ca).map_err(|error| invalid(&error))?.into_inner();
    Ok(if from_credentials.replaces(&stored) { from_credentials } else { stored })
}

/// Initialises the Raft group with this master as its only voter, and commits the bootstrap
/// command. Both steps are safe to repeat.
async fn bootstrap_cluster(
    consensus: &Consensus,
    mesh_address: &Address,
    bootstrap: Proposal,
) -> Result<(), StartError> {
    if consensus.tables().cluster().is_some() {
        return Ok(());
    }

    consensus.group().bootstrap(consensus.id(), mesh_address).await?;
    let request = bootstrap.request.unwrap_or(RequestId::from_bytes([0; 16]));
    let propose = consensus.propose(ProposeRequest::control(bootstrap.command).with_id(request));
    let committed = match tokio::time::timeout(BOOTSTRAP_TIMEOUT, propose).await {
        Ok(committed) => committed.map_err(StartError::Bootstrap)?,
        Err(_) => return Err(StartError::Bootstrap(ProposeError::Unknown)),
    };
    committed.applied.map(drop).map_err(|refused| StartError::Refused(refused.to_string()))
}

/// Waits, after a restore or a recovery, until the tables contain the master list that makes this
/// master the only one. Returns at once in all other cases.
///
/// The master must not serve clients earlier. Until then, the tables still contain open jobs that
/// must be cancelled and masters that must be fenced.
async fn wait_for_recovered_state(
    consensus: &Consensus,
    credentials: &Credentials,
) -> Result<(), StartError> {
    let Ok(expected) = credentials.master_list.verify(&credentials.ca) else { return Ok(()) };
    if !new_cluster::is_forced_master_list(&expected, credentials.master) {
        return Ok(());
    }

    let is_applied = || {
        let stored = consensus.tables().decoded_master_list();
        stored.is_some_and(|stored| !expected.replaces(&stored))
    };

    let mut applied = consensus.applied();
    while !is_applied() {
        // Electing itself and applying the log may take any amount of time. Only a lack of progress
        // counts as a failure.
        let progressed = tokio::time::timeout(BOOTSTRAP_TIMEOUT, applied.changed()).await;
        if !matches!(progressed, Ok(Ok(()))) {
            return Err(StartError::Bootstrap(ProposeError::Unknown));
        }
    }

    Ok(())
}

/// The file next to the credentials that holds a copy of the newest master list. A master whose
/// tables are unreadable uses it to find its peers.
struct MasterListFile {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
}

impl MasterListFile {
    /// Writes `master_list` to the file, on a disk thread. A failure is only logged.
    async fn save(&self, consensus: &Consensus, master_list: Signed<MasterList>) {
        let disk = Arc::clone(&self.disk);
        let dir = self.dir.clone();
        let write = move || Credentials::save_master_list(&*disk, &dir, &master_list);
        let written =
            consensus.group().machine().disk_work().run(write).await.and_then(|written| written);
        if let Err(error) = written {
            tracing::warn!(%error, "cannot save the newest master list in the data directory, so \
                                    this master may start with outdated addresses of the others; \
                                    check the disk and its permissions");
        }
    }
}

/// Watches the replicated state for new master lists. For each one, updates the addresses of the
/// other masters and the set of masters whose requests are accepted, and saves the list next to the
/// credentials. Runs until `stop` is cancelled.
///
/// A master list that is older than the known one is ignored. A master that replays a long log must
/// keep talking to the masters that send that log.
#[expect(clippy::wildcard_enum_match_arm, reason = "no other effect changes the master list")]
async fn follow_master_list(
    consensus: Consensus,
    service: Arc<MasterService>,
    credentials: Arc<Credentials>,
    master_list_file: MasterListFile,
    stop: CancellationToken,
) {
    let is_relevant =
        |effect: &Effect| matches!(effect, Effect::MasterList { .. } | Effect::SnapshotInstalled);
    let capacity = 16;
    let mut effects = consensus.group().machine().filtered_effects(is_relevant, capacity);

    // Start with the list in the tables. Entries replayed at start-up were applied before the
    // subscription, so they produce no effects here.
    let mut known: Option<MasterList> = None;
    let mut newest = consensus.tables().master_list();
    loop {
        let signed = newest.take();
        match newest_master_list(signed.clone(), &credentials) {
            Ok(master_list) if known.as_ref().is_none_or(|known| master_list.replaces(known)) => {
                service.admit(master_list.masters.iter().map(|master| master.id).collect());
                consensus.mesh().update_addresses(&master_list);
                consensus.handle_master_list(&master_list);

                // Save the list only if it came from the replicated state. Otherwise it came from
                // the credentials and is on disk already.
                if let Some(signed) = signed.filter(|signed| {
                    signed.decode_unverified().is_ok_and(|stored| stored == master_list)
                }) {
                    master_list_file.save(&consensus, signed).await;
                }
                known = Some(master_list);
            }

            // The list is not newer than the known one.
            Ok(_) => {}
            Err(error) => {
                tracing::error!(%error, "ignored an invalid master list in the cluster state and \
                                         kept the previous one; run `saltern doctor`")
            }
        }

        // Wait for the next master list. Read the tables if a snapshot replaced them or effects
        // were missed.
        while newest.is_none() {
            let entry = tokio::select! {
                entry = effects.recv() => entry,
                () = stop.cancelled() => return,
            };

            newest = match entry {
                Ok(entry) => entry.effects.iter().rev().find_map(|effect| match effect {
                    Effect::MasterList { master_list } => Some(master_list.clone()),
                    Effect::SnapshotInstalled => consensus.tables().master_list(),
                    _ => None,
                }),
                Err(tokio::sync::broadcast::error::RecvError::Lagged(_)) => {
                    consensus.tables().master_list()
                }
                Err(tokio::sync::broadcast::error::RecvError::Closed) => return,
            };
        }
    }
}

/// Returns the address at which to listen on `interface` and `port`.
pub fn bind_address(interface: std::net::IpAddr, port: u16) -> Address {
    Address::new(interface.to_string(), port)
}
