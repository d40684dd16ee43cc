//! A master, put together: its parts are started in the order in which they stand on each other,
//! and stopped in reverse.
//!
//! ```text
//!   log, state, snapshots  ▶  mesh  ▶  raft group  ▶  mesh server  ▶  truth  ▶  duties
//!       ▶  presence, inbox, fan-out, sessions  ▶  publishing  ▶  watch, submit      (then, in `main`, HTTP)
//! ```
//!
//! Everything that differs between production, a test and the simulation comes in as [`Edges`].

use crate::core_watch::watch_core;
use crate::duties;
use crate::error::{NodeError, StartError};
use crate::service::MasterService;
use saltern_config::pillar::PillarConfig;
use saltern_consensus::handle::{Consensus, Expelled, ProposeError, ProposeRequest};
use saltern_consensus::mesh::server::{MeshService, serve};
use saltern_consensus::mesh::{Mesh, MeshTransport, Places};
use saltern_consensus::pki::Credentials;
use saltern_consensus::raft::machine::{DiskWork, Machine};
use saltern_consensus::raft::{Group, GroupConfig};
use saltern_consensus::replica::Replica;
use saltern_consensus::space::{Space, Watched};
use saltern_delivery::presence::{Presence, PresenceOverMesh};
use saltern_delivery::sessions::{Parts, Sessions, SharedPublisher, promote};
use saltern_delivery::submit::Jobs;
use saltern_delivery::watch::Watch;
use saltern_delivery::{inbox, publish};
use saltern_fileserver::FileServer;
use saltern_fileserver::{Files, Repositories};
use saltern_members::drill::Drill;
use saltern_members::drill::undo::{self, Cleanup};
use saltern_members::membership::change::MemberAdmin;
use saltern_members::membership::drain;
use saltern_members::new_cluster;
use saltern_members::settings::Applier;
use saltern_pillar::Pillars;
use saltern_pubsub::publisher::Publisher;
use saltern_pubsub::serve::MasterCredentials;
use saltern_store::command::{Effect, Proposal};
use saltern_store::kv::Engine;
use saltern_store::{FlushBy, StoreError, StoreHealth, Stores};
use saltern_wire::RequestId;
use saltern_wire::api::member::{MemberAnswer, MemberRequest, TransferAnswer, TransferRequest};
use saltern_wire::crypto::Signed;
use saltern_wire::io::{Address, Disk, Io};
use saltern_wire::master::{Endpoints, MasterList};
use saltern_wire::settings::ConfiguredSettings;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio_util::context::TokioContext;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// How long stopping may take before the process ends anyway: nothing acknowledged depends on an
/// orderly end.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// How long the bootstrap command may take: the only voter elects itself first.
const FOUND_TIMEOUT: Duration = Duration::from_secs(30);

/// How often it is looked at whether this master can go on. Meanwhile the store takes no vote and
/// no entry already.
const FAILURE_WATCH_EVERY: Duration = Duration::from_millis(500);

/// What a node needs to know.
#[derive(Debug, Clone)]
pub struct NodeConfig {
    /// Where log, state and snapshots live.
    pub data_dir: PathBuf,
    /// What it listens on. The API's address is not used here.
    pub bind: Endpoints,
    /// Raft's timing and compaction.
    pub group: GroupConfig,
    /// Whether the cluster's profile decides over the timing once this master knows it.
    pub follows_profile: bool,
    /// The cluster settings that the configuration sets. See [`saltern_members::settings`].
    pub configured_settings: ConfiguredSettings,
    /// How the room on the disk is watched; not at all on a disk that has no size.
    pub disk_watch: Option<DiskWatch>,
    /// Its part in drills; the edges are guarded by the same. None in the simulation, which has
    /// faults of its own.
    pub drill: Option<Drill>,
    /// The newest feature level that it says it knows: that of this build, but where an older one
    /// is played.
    pub level: u32,
    /// How it renders pillar.
    pub pillar: PillarConfig,
}

/// How the room on the disk is watched.
#[derive(Debug, Clone, Copy, Default)]
pub struct DiskWatch {
    /// What is to be kept free, in bytes; [`saltern_consensus::space`] says what it is by itself.
    pub reserve_bytes: Option<u64>,
}

/// Everything that differs between production, a test and the simulation.
pub struct Edges {
    /// Transport to minions, clock, entropy, small files.
    pub io: Io,
    /// Transport to other masters.
    pub mesh: Arc<dyn MeshTransport>,
    /// Where tables and log are kept.
    pub engine: Arc<dyn Engine>,
    /// Where revisions of files and pillar are kept.
    pub repositories: Repositories,
    /// Who flushes the log.
    pub flush: FlushBy,
    /// Where long disk work runs.
    pub disk_work: DiskWork,
    /// Where the Raft group runs, if not where everything else does.
    pub group_on: Option<Handle>,
    /// Where sessions and publishing run, if not where everything else does.
    pub sessions_on: Option<Handle>,
    /// Connections that the transport to minions lets in at one port. Sessions that wait leave by
    /// it.
    pub connections_max: u64,
}

/// A running master. Stop it with [`Node::stop`]; dropping it leaves its tasks to the runtime.
pub struct Node {
    /// The replicated truth.
    pub consensus: Consensus,
    /// Revisions of files and pillar.
    pub files: Files,
    /// The pillars of minions.
    pub pillar: Pillars,
    /// Who is attached where.
    pub presence: Presence,
    /// The sessions of this master.
    pub sessions: Sessions,
    /// Takes jobs.
    pub jobs: Arc<Jobs>,
    /// Streams of jobs and events.
    pub watch: Watch,
    /// Who this master is.
    pub credentials: Arc<Credentials>,
    /// The edges.
    pub io: Io,
    /// Its part in drills.
    pub drill: Option<Drill>,
    /// The cluster settings that this master's configuration sets.
    pub configured_settings: ConfiguredSettings,
    data_dir: PathBuf,
    health: StoreHealth,
    tasks: TaskTracker,
    stop: CancellationToken,
    core_stop: CancellationToken,
    leave: CancellationToken,
}

impl Node {
    /// Starts a master. `bootstrap` is the first command of a cluster that this master bootstraps;
    /// giving it again is harmless.
    pub async fn start(
        config: NodeConfig,
        edges: Edges,
        credentials: Arc<Credentials>,
        bootstrap: Option<Proposal>,
    ) -> Result<Self, StartError> {
        let tasks = TaskTracker::new();
        let stop = CancellationToken::new();
        let core_stop = CancellationToken::new();

        let starting = start_group(&config, &edges, &credentials, &tasks, &core_stop);
        let (group, service, mesh, health) = within(edges.group_on.as_ref(), starting).await?;
        let Edges { io, repositories, sessions_on, connections_max, .. } = edges;
        let consensus = Consensus::new(
            credentials.master,
            Arc::clone(&credentials.shares),
            group.clone(),
            Arc::clone(&mesh),
            Arc::clone(&io.clock),
            Arc::clone(&io.entropy),
            config.level,
        );

        let replica: Arc<dyn Replica> = Arc::new(consensus.clone());
        let presence = Presence::new(Arc::clone(&replica), io.clone());
        credentials.keep_in(&io.disk, &config.data_dir);

        let files = Files::start(&consensus, &repositories, &config.data_dir, &tasks, &stop);
        let pillar = Pillars::new(
            config.pillar.clone(),
            files.clone(),
            Arc::clone(&credentials.ring),
            io.clone(),
        );

        service.complete(
            consensus.clone(),
            files.clone(),
            pillar.clone(),
            presence.clone(),
            Arc::clone(&credentials),
        );

        let keeping = MasterListFile { disk: Arc::clone(&io.disk), dir: config.data_dir.clone() };
        let following = follow_master_list(
            consensus.clone(),
            Arc::clone(&service),
            Arc::clone(&credentials),
            keeping,
            stop.clone(),
        );

        tasks.spawn(following);
        tasks.spawn(watch_core(consensus.clone(), stop.clone()));
        tasks.spawn(consensus.clone().follow_contact(stop.clone()));
        duties::start(&consensus, &files, &credentials, &tasks, &stop);
        if let Some(drill) = config.drill.clone() {
            tasks.spawn(drill.follow(stop.clone()));
        }
        if let Some(bootstrap) = bootstrap {
            bootstrap_cluster(&consensus, &credentials.endpoints.mesh, bootstrap).await?;
        }

        carried_on(&consensus, &credentials).await?;
        if let Some(drill) = config.drill.clone() {
            let consensus = consensus.clone();
            let presence = presence.clone();
            tasks.spawn(undo::follow(
                drill,
                Cleanup { consensus, presence, files: files.clone() },
                stop.clone(),
            ));
        }

        presence.start(Arc::new(PresenceOverMesh(Arc::clone(&mesh))), &tasks, stop.clone());
        let inbox = inbox::Inbox::start(
            Arc::clone(&replica),
            Arc::clone(&io.clock),
            Arc::clone(consensus.rejections()),
            &tasks,
            &stop,
        );

        let fanout = io.transport.fanout(&config.bind.fanout).await?;
        let identity = (*credentials.identity).clone();
        let publisher =
            Publisher::new(fanout, credentials.master, identity, Arc::clone(&io.entropy));
        let publisher = SharedPublisher::new(publisher);
        let listener =
            within(sessions_on.as_ref(), io.transport.listen(&config.bind.session)).await?;
        let applier = Applier::new(
            config.configured_settings.clone(),
            Arc::clone(&io.disk),
            &config.data_dir,
        );
        let listener = applier.guard(listener);
        tasks.spawn(stop.clone().run_until_cancelled_owned(applier.run(consensus.clone())));

        let parts = Parts {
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
            // What these two spawn, and what that spawns, runs there.
            let _place = sessions_on.as_ref().map(Handle::enter);

            let sessions = Sessions::start(parts, listener, &tasks, stop.clone());
            publish::start(
                Arc::clone(&replica),
                io.clone(),
                publisher,
                sessions.clone(),
                &tasks,
                stop.clone(),
            );
            sessions
        };

        service.open(sessions.clone());
        tasks.spawn(drain::follow(consensus.clone(), sessions.clone(), stop.clone()));
        tasks.spawn(promote::follow(consensus.clone(), sessions.clone(), stop.clone()));
        let jobs =
            Arc::new(Jobs::new(Arc::clone(&replica), &credentials).with_pillar(pillar.clone()));
        sessions.submit_through(Arc::clone(&jobs));
        let watch = Watch::new(replica, presence.clone(), Arc::clone(consensus.rejections()));
        tracing::info!(master = %credentials.master, name = credentials.name, "this master is running");

        Ok(Self {
            consensus,
            files,
            pillar,
            presence,
            sessions,
            jobs,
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
            leave: CancellationToken::new(),
        })
    }

    /// Ends when this master can no longer run, with the reason: its data turned out to be corrupt,
    /// a write failed, or its Raft core stopped. The first two make the core stop as well and say
    /// more.
    pub async fn failed(&self) -> NodeError {
        let mut leader_changes = self.consensus.group().leader_changes();
        loop {
            if let Some(cause) = self.health.cause() {
                return NodeError::Corrupt(cause);
            }
            if let Some(cause) = self.health.newer() {
                return NodeError::Newer(cause);
            }
            if let Some(cause) = self.health.failure() {
                return NodeError::Disk(cause);
            }
            if let Some(cause) = self.consensus.group().stopped() {
                return NodeError::Core(cause);
            }
            if let Some(Expelled { generation, version }) = self.consensus.expelled() {
                return NodeError::Removed(removed_words(&self.credentials, generation, version));
            }

            tokio::select! {
                Ok(()) = leader_changes.changed() => {}
                () = self.consensus.next_period(FAILURE_WATCH_EVERY) => {}
            }
        }
    }

    /// Changes the members, as the API does for an operator. `name` names the write.
    pub async fn change_members(
        &self,
        request: &MemberRequest,
        name: RequestId,
    ) -> Result<MemberAnswer, saltern_wire::api::ApiError> {
        MemberAdmin {
            consensus: &self.consensus,
            files: &self.files,
            presence: &self.presence,
            actor: None,
        }
        .change(request, name)
        .await
    }

    /// Has another master lead, as the API does for an operator who does not say which.
    pub async fn hand_over(&self) -> Result<TransferAnswer, saltern_wire::api::ApiError> {
        MemberAdmin {
            consensus: &self.consensus,
            files: &self.files,
            presence: &self.presence,
            actor: None,
        }
        .transfer(&TransferRequest { to: None, dry_run: false })
        .await
    }

    /// A token that is cancelled when this master is asked to end in order.
    pub fn asked_to_leave(&self) -> &CancellationToken {
        &self.leave
    }

    /// Makes ready to end: another master leads, the minions are elsewhere, and every pending write
    /// has an answer. Bounded.
    pub async fn leave(&self) {
        drain::leave(&self.consensus, &self.sessions).await;
    }

    /// The data directory.
    pub fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    /// The tasks of this master; what serves its API joins them.
    pub fn tasks(&self) -> &TaskTracker {
        &self.tasks
    }

    /// A token that is cancelled when this master stops.
    pub fn stopping(&self) -> &CancellationToken {
        &self.stop
    }

    /// Stops everything, last started first.
    pub async fn stop(self) {
        self.stop.cancel();
        self.consensus.group().stop().await;
        self.core_stop.cancel();
        self.tasks.close();
        if tokio::time::timeout(STOP_TIMEOUT, self.tasks.wait()).await.is_err() {
            tracing::warn!("some tasks did not stop in time; ending anyway");
        }
    }
}

/// What a master says that was removed from its cluster.
pub fn removed_words(credentials: &Credentials, generation: u64, version: u64) -> String {
    format!(
        "this master, {} ({}), was removed from its cluster: \
         the master list (generation {generation}, version {version}) does not name it. \
         It is no longer trusted. To bring this machine back, \
         empty its data directory and join again with a token: saltern-master join",
        credentials.name, credentials.master
    )
}

/// Waits for `work`, whose sockets and tasks belong to the runtime `on`, or to this one.
async fn within<T>(on: Option<&Handle>, work: impl Future<Output = T>) -> T {
    match on {
        Some(on) => TokioContext::new(work, on.clone()).await,
        None => work.await,
    }
}

/// Opens the stores and starts Raft and the port for other masters.
async fn start_group(
    config: &NodeConfig,
    edges: &Edges,
    credentials: &Credentials,
    tasks: &TaskTracker,
    stop: &CancellationToken,
) -> Result<(Group, Arc<MasterService>, Arc<Mesh>, StoreHealth), StartError> {
    let engine = Arc::clone(&edges.engine);
    let Stores { log, state, snapshots, health } =
        Stores::open(engine, &config.data_dir, edges.flush)?;
    let snapshots = Arc::new(snapshots);
    let master_list = newest_master_list(state.master_list(), credentials)?;
    let answer_on = edges.disk_work.runtime().cloned();
    let places = edges
        .group_on
        .clone()
        .zip(answer_on.clone())
        .map(|(urgent, others)| Places { urgent, others });
    let mesh = Mesh::at(Arc::clone(&edges.mesh), places);
    mesh.learn(&master_list);

    let machine = Machine::new(
        state,
        snapshots,
        edges.disk_work.clone(),
        space(config, credentials, tasks, stop)?,
    );

    let clock = Arc::clone(&edges.io.clock);
    let mut group = config.group.clone();
    if config.follows_profile && machine.tables().cluster().is_some() {
        group.follow(machine.tables().settings().timing.timing());
    }

    let started =
        Group::start(credentials.master, group, Arc::clone(&mesh), log, machine, clock).await;
    let (group, raft) = match (started, health.cause()) {
        (Ok(started), _) => started,
        (Err(_), Some(cause)) => return Err(StartError::Corrupt(cause)),
        (Err(error), None) => return Err(error.into()),
    };
    let service = Arc::new(MasterService::new(raft, config.configured_settings.clone()));
    service.admit(master_list.masters.iter().map(|master| master.id).collect());
    let answering: Arc<dyn MeshService> = Arc::clone(&service) as Arc<dyn MeshService>;
    serve(&*edges.mesh, &config.bind.mesh, answering, answer_on, tasks, stop.clone()).await?;
    Ok((group, service, mesh, health))
}

/// Follows the room on the disk.
fn space(
    config: &NodeConfig,
    credentials: &Credentials,
    tasks: &TaskTracker,
    stop: &CancellationToken,
) -> Result<Space, StartError> {
    let Some(DiskWatch { reserve_bytes }) = config.disk_watch else {
        return Ok(Space::endless(credentials.master));
    };

    let name = credentials.name.clone();
    let dir = config.data_dir.clone();
    let quota = config.drill.as_ref().map(Drill::quota);
    let watched =
        Watched { master: credentials.master, name, dir: dir.clone(), reserve_bytes, quota };
    let watching = Space::watch(watched, stop.clone());
    let (space, following) =
        watching.map_err(|source| StoreError::Directory { path: dir, source })?;
    tasks.spawn(following);
    Ok(space)
}

/// The truth's master list, or the one this master was bootstrapped or joined with while the truth
/// is still empty.
fn newest_master_list(
    held: Option<Signed<MasterList>>,
    credentials: &Credentials,
) -> Result<MasterList, StartError> {
    let refuse = |error: &dyn std::fmt::Display| StartError::MasterList(error.to_string());
    let given = credentials
        .master_list
        .verify(&credentials.ca)
        .map_err(|error| refuse(&error))?
        .into_inner();

    // Tables that were just restored for practice hold the former generation's, which another CA
    // signed.
    let is_former = |held: &Signed<MasterList>| {
        held.peek().is_ok_and(|held| held.generation < given.generation)
    };
    let Some(held) = held.filter(|held| !is_former(held)) else { return Ok(given) };
    let held = held.verify(&credentials.ca).map_err(|error| refuse(&error))?.into_inner();
    Ok(if given.replaces(&held) { given } else { held })
}

/// Makes this master the first of its cluster and commits the bootstrap command. Both are harmless
/// to repeat.
async fn bootstrap_cluster(
    consensus: &Consensus,
    mesh: &Address,
    bootstrap: Proposal,
) -> Result<(), StartError> {
    if consensus.tables().cluster().is_some() {
        return Ok(());
    }

    consensus.group().bootstrap(consensus.id(), mesh).await?;
    let request = bootstrap.request.unwrap_or(RequestId::from_bytes([0; 16]));
    let propose = consensus.propose(ProposeRequest::control(bootstrap.command).with_id(request));
    let committed = match tokio::time::timeout(FOUND_TIMEOUT, propose).await {
        Ok(committed) => committed.map_err(StartError::Found)?,
        Err(_) => return Err(StartError::Found(ProposeError::Unknown)),
    };
    committed.applied.map(drop).map_err(|refused| StartError::Refused(refused.to_string()))
}

/// A master that carries a truth on alone (after a restore or a recovery) serves no client before
/// its log has said so: until then jobs that are to be cancelled are open, and the master list is
/// that of masters that are to be fenced.
async fn carried_on(consensus: &Consensus, credentials: &Credentials) -> Result<(), StartError> {
    let Ok(given) = credentials.master_list.verify(&credentials.ca) else { return Ok(()) };
    if !new_cluster::is_alone(&given, credentials.master) {
        return Ok(());
    }

    let reached = || {
        let held = consensus.tables().master_list().and_then(|signed| signed.peek().ok());
        held.is_some_and(|held| !given.replaces(&held))
    };

    let mut applied = consensus.applied();
    while !reached() {
        // It elects itself and applies what it held, however long that takes; only standing still
        // is a failure.
        let moved = tokio::time::timeout(FOUND_TIMEOUT, applied.changed()).await;
        if !matches!(moved, Ok(Ok(()))) {
            return Err(StartError::Found(ProposeError::Unknown));
        }
    }

    Ok(())
}

/// Where the newest master list is kept outside of the truth: a master whose tables cannot be read
/// finds its peers by it.
struct MasterListFile {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
}

impl MasterListFile {
    async fn keep(&self, consensus: &Consensus, master_list: Signed<MasterList>) {
        let disk = Arc::clone(&self.disk);
        let dir = self.dir.clone();
        let keep = move || Credentials::keep_master_list(&*disk, &dir, &master_list);
        let kept = consensus.group().machine().disk_work().run(keep).await.and_then(|kept| kept);
        if let Err(error) = kept {
            tracing::warn!(%error, "the newest master list is not kept beside the credentials");
        }
    }
}

/// Keeps the mesh's addresses and the set of admitted masters those of the newest master list. What
/// the log replays at the start was applied before this task subscribed, so the table is read
/// first. An older master list than the known one is passed over: a master that replays a long log
/// must go on speaking to the masters that send it.
async fn follow_master_list(
    consensus: Consensus,
    service: Arc<MasterService>,
    credentials: Arc<Credentials>,
    keeping: MasterListFile,
    stop: CancellationToken,
) {
    let concerns = |effect: &Effect| matches!(effect, Effect::MasterList { .. } | Effect::Replaced);
    let mut effects = consensus.group().machine().filtered_effects(concerns, 16);
    let mut known: Option<MasterList> = None;
    let mut newest = consensus.tables().master_list();
    loop {
        let signed = newest.take();
        match newest_master_list(signed.clone(), &credentials) {
            Ok(master_list) if known.as_ref().is_none_or(|known| master_list.replaces(known)) => {
                service.admit(master_list.masters.iter().map(|master| master.id).collect());
                consensus.mesh().learn(&master_list);
                consensus.handle_master_list(&master_list);

                // The one at hand is the one that was kept before, unless the truth's is the newer
                // one.
                if let Some(signed) =
                    signed.filter(|signed| signed.peek().is_ok_and(|held| held == master_list))
                {
                    keeping.keep(&consensus, signed).await;
                }
                known = Some(master_list);
            }
            Ok(_) => {}
            Err(error) => tracing::error!(%error, "a master list was ignored"),
        }

        while newest.is_none() {
            let entry = tokio::select! {
                entry = effects.recv() => entry,
                () = stop.cancelled() => return,
            };

            newest = match entry {
                Ok(entry) => entry.effects.iter().rev().find_map(|effect| match effect {
                    Effect::MasterList { master_list } => Some(master_list.clone()),
                    Effect::Replaced => consensus.tables().master_list(),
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

/// `address` with the port that was asked for, for configurations that bind an interface.
pub fn bind_address(interface: std::net::IpAddr, port: u16) -> Address {
    Address::new(interface.to_string(), port)
}
