//! Starts and stops the master under test, and checks the data that it leaves.
//!
//! The log, the tables and the repositories are in memory. The few small files, such as the keys,
//! are in a temporary directory. Runners and returners cannot reach anything outside the process.

use anyhow::{Context, bail, ensure};
use parking_lot::Mutex;
use saltern_automation::returners::{Batch, Destination, Setup, WriteError};
use saltern_automation::runners::{Outside, OutsideFailure};
use saltern_config::{Config, MasterKeys};
use saltern_consensus::ca::root_key::RootKey;
use saltern_consensus::handle::ProposeRequest;
use saltern_consensus::mesh::{MeshListener, MeshTransport};
use saltern_consensus::pki::Credentials;
use saltern_consensus::raft::force_new_cluster::replay;
use saltern_consensus::raft::machine::DiskWork;
use saltern_consensus::raft::{GroupConfig, StoredEntry};
use saltern_fileserver::Repositories;
use saltern_members::bootstrap;
use saltern_model::environment::Advance;
use saltern_node::{Dependencies, GatewayConfig, Node, NodeConfig};
use saltern_pubsub::memory::MemoryNetwork;
use saltern_repository::{MemoryRepository, layer};
use saltern_store::command::Command;
use saltern_store::kv::memory::MemoryEngine;
use saltern_store::{CheckVerdict, FlushBy, Stores, Tables};
use saltern_system::clock::SystemClock;
use saltern_system::disk::SystemDisk;
use saltern_wire::files::{Environment, Source, SourceKind, TreeKind};
use saltern_wire::io::{Address, Clock, Entropy, Io, Link, TransportError};
use saltern_wire::runner::RunnerCall;
use saltern_wire::{JobId, MasterId, cast};
use std::fs::{self, DirBuilder, Permissions};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// The master's name, and that of its host.
const NAME: &str = "m1";

/// The time at which the cluster is created: 2027-01-04, 12:00 UTC.
const CREATED: Duration = Duration::from_secs(1_799_064_000);

/// The time within which a master must have elected itself.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(30);

/// Everything that outlives a master's process.
pub(crate) struct Disk {
    config: Config,
    engine: MemoryEngine,
    /// The repositories of files, pillar, reactions and binaries.
    repositories: [Arc<MemoryRepository>; 4],
    small_files: Vec<(PathBuf, Vec<u8>)>,
    /// Whether no master has run on this disk, so that it has no tables.
    is_new: bool,
    /// The time since the Unix epoch at which the master starts next.
    pub(crate) now: Duration,
}

/// A running master.
pub(crate) struct Master {
    pub(crate) node: Node,
    pub(crate) config: Config,
    pub(crate) network: MemoryNetwork,
    engine: MemoryEngine,
    repositories: [Arc<MemoryRepository>; 4],
}

/// A master that has stopped, and whose data has not been checked yet.
pub(crate) struct StoppedMaster {
    tables: Arc<Tables>,
    disk: Disk,
}

impl Disk {
    /// Creates a cluster, as `saltern-master init` does.
    pub(crate) fn init() -> anyhow::Result<Self> {
        // Only the name is needed. The directory exists just while a master runs.
        let data_dir = tempfile::tempdir()?.path().to_owned();
        let mut config = Config::from_keys(MasterKeys::default(), NAME)?;
        config.api_token_file = data_dir.join("api.token");
        config.data_dir = data_dir;

        let entropy = SeededEntropy::new(Duration::ZERO);
        let clock = PausedClock::new(CREATED);
        bootstrap::init(&config, RootKey::generate(&entropy), &SystemDisk, &entropy, &clock)?;

        Ok(Self {
            small_files: take_small_files(&config)?,
            config,
            engine: MemoryEngine::new(),
            repositories: Default::default(),
            is_new: true,
            now: CREATED,
        })
    }

    /// Starts a master on a copy of this disk, and waits until it leads.
    pub(crate) async fn start(&self, gateway: Option<GatewayConfig>) -> anyhow::Result<Master> {
        let config = self.config.clone();
        let dir = &config.data_dir;
        self.write_small_files()?;

        let network = MemoryNetwork::new();
        let engine = self.engine.copy();
        let repositories = self.repositories.each_ref().map(|from| Arc::new(from.copy()));
        let [files, pillar, reactor, binaries] = repositories.clone();
        let dependencies = Dependencies {
            io: Io {
                transport: Arc::new(network.host(NAME)),
                clock: Arc::new(PausedClock::new(self.now)),
                entropy: Arc::new(SeededEntropy::new(self.now)),
                disk: Arc::new(SystemDisk),
            },
            mesh: Arc::new(NoPeers),
            engine: Arc::new(engine.clone()),
            repositories: Repositories { files, pillar, reactor, binaries },
            flush: FlushBy::Caller,
            disk_work: DiskWork::InPlace,
            raft_runtime: None,
            sessions_runtime: None,
            connections_max: u64::MAX,
            gateway,
        };
        let node_config = NodeConfig {
            data_dir: dir.clone(),
            bind: config.endpoints(),
            group: GroupConfig::default(),
            follows_profile: false,
            configured_settings: Default::default(),
            disk_watch: None,
            drill: None,
            level: saltern_wire::feature_level::LEVEL,
            pillar: Default::default(),
            statistics: None,
        };

        let credentials = Arc::new(Credentials::load(&SystemDisk, dir)?);
        let proposal = bootstrap::read_pending_proposal(&SystemDisk, dir)?;
        let node = Box::pin(Node::start(node_config, dependencies, credentials, proposal)).await?;
        if self.is_new {
            bootstrap::remove_pending_proposal(&SystemDisk, dir)?;

            // A replay leaves out the log's first entry, so a second replica starts from here.
            node.consensus.tables().flush()?;
        }

        node.runners.replace_outside(Arc::new(Nowhere));
        let open = |_: &Setup| Box::new(Nowhere) as Box<dyn Destination>;
        node.automations.replace_destinations(Arc::new(open));

        let election = async {
            while node.consensus.confirm(ELECTION_TIMEOUT).await.is_err() {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        tokio::time::timeout(ELECTION_TIMEOUT, election).await.context("it does not lead")?;
        Ok(Master { node, config, network, engine, repositories })
    }

    fn write_small_files(&self) -> std::io::Result<()> {
        // A case with a finding may have left the directory.
        let _ = fs::remove_dir_all(&self.config.data_dir);
        DirBuilder::new().mode(0o700).create(&self.config.data_dir)?;

        for (path, content) in &self.small_files {
            fs::write(path, content)?;
            fs::set_permissions(path, Permissions::from_mode(0o600))?;
        }
        Ok(())
    }
}

impl Master {
    /// Publishes `files`, which are paths with their contents, as the environment `base` of `tree`.
    pub(crate) async fn push(&self, tree: TreeKind, files: &[(&str, &[u8])]) -> anyhow::Result<()> {
        let [states, pillar, reactor, binaries] = &self.repositories;
        let repository = match tree {
            TreeKind::Files => states,
            TreeKind::Pillar => pillar,
            TreeKind::Reactor => reactor,
            TreeKind::Binaries => binaries,
        };
        let commit = layer::from_files(&**repository, files)?;

        let environment = Environment::base();
        let current = self.node.consensus.tables().environment(tree, &environment);
        let source = Source {
            kind: SourceKind::Push,
            name: environment.to_string(),
            rank: 0,
            layer: commit,
            commit: None,
            master: None,
            top_file: None,
        };
        let advance = Advance {
            tree,
            environment,
            previous: current.map(|record| record.current.version),
            commit,
            sources: vec![source],
            subject: "seeds".into(),
            forced: false,
            hidden: Vec::new(),
            warnings: Vec::new(),
            restores: None,
            replaces: None,
        };
        self.node.files.advance(None, advance, None).await?;
        Ok(())
    }

    /// Stops the master. Fails if it has already failed by itself, or can no longer write.
    pub(crate) async fn stop(self) -> anyhow::Result<StoppedMaster> {
        let Self { node, config, engine, repositories, .. } = self;
        let tick = node.consensus.propose(ProposeRequest::control(Command::Tick)).await;
        let failure = tokio::time::timeout(Duration::ZERO, node.failed()).await.ok();

        let tables = Arc::clone(node.consensus.group().machine().tables());
        let clock = Arc::clone(&node.io.clock);
        node.stop().await;
        let small_files = take_small_files(&config)?;
        if let Some(failure) = failure {
            bail!("the master has stopped: {failure}");
        }
        tick.context("the master commits no tick")?.applied.context("a tick is refused")?;

        let now = Duration::from_micros(clock.wall_unix_micros());
        let disk =
            Disk { config, engine: engine.copy(), repositories, small_files, is_new: false, now };
        Ok(StoppedMaster { tables, disk })
    }
}

impl StoppedMaster {
    /// Builds a second replica from this master's log and the tables of `earlier`, the disk on
    /// which the master has started. Returns the disk of that replica.
    ///
    /// Fails if the two replicas differ, or if the offline check complains.
    pub(crate) fn check(self, earlier: &Disk) -> anyhow::Result<Disk> {
        let Self { tables, disk } = self;
        let dir = &disk.config.data_dir;
        if !earlier.is_new {
            disk.engine.restore_from(&dir.join(saltern_store::dir::STATE), &earlier.engine);
        }

        // A leader applies the commands that it has proposed, whereas this replica decodes them.
        let engine = Arc::new(disk.engine.clone());
        let replica = Stores::<StoredEntry>::open(engine, dir, FlushBy::Caller)?;
        replay(&replica.log, &replica.tables).context("a second replica cannot apply the log")?;

        // The master may have stopped between storing an entry and applying it.
        replay(&replica.log, &tables)?;
        ensure!(
            tables.digest()? == replica.tables.digest()?,
            "a second replica has other rows after applying the same log"
        );
        replica.tables.flush()?;
        drop(replica);

        for item in saltern_store::check::<StoredEntry>(&disk.engine, dir)?.items {
            ensure!(
                matches!(item.verdict, CheckVerdict::Intact | CheckVerdict::Absent),
                "the offline check finds {} {}: {}",
                item.name,
                item.verdict.as_str(),
                item.detail
            );
        }
        Ok(disk)
    }
}

/// Reads the files at the top of the data directory, and removes the directory.
fn take_small_files(config: &Config) -> std::io::Result<Vec<(PathBuf, Vec<u8>)>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(&config.data_dir)? {
        let path = entry?.path();
        if path.is_file() {
            files.push((path.clone(), fs::read(path)?));
        }
    }

    fs::remove_dir_all(&config.data_dir)?;
    Ok(files)
}

/// A clock that begins at a chosen time, and follows the runtime's paused clock.
struct PausedClock {
    start: Duration,
    elapsed: SystemClock,
}

impl PausedClock {
    fn new(start: Duration) -> Self {
        Self { start, elapsed: SystemClock::new() }
    }
}

impl Clock for PausedClock {
    fn monotonic(&self) -> Duration {
        self.elapsed.monotonic()
    }

    fn wall_unix_micros(&self) -> u64 {
        cast::micros(self.start + self.monotonic())
    }
}

/// Random bytes that depend only on the time of a start, so that a case can be repeated.
struct SeededEntropy(Mutex<blake3::OutputReader>);

impl SeededEntropy {
    fn new(start: Duration) -> Self {
        let seed = start.as_micros().to_le_bytes();
        Self(Mutex::new(blake3::Hasher::new().update(&seed).finalize_xof()))
    }
}

impl Entropy for SeededEntropy {
    fn fill(&self, out: &mut [u8]) {
        self.0.lock().fill(out);
    }
}

/// A network without other masters.
struct NoPeers;

#[async_trait::async_trait]
impl MeshTransport for NoPeers {
    async fn dial(&self, _master: MasterId, address: &Address) -> Result<Link, TransportError> {
        Err(TransportError::Closed { peer: address.to_string(), cause: "no network".into() })
    }

    async fn listen(&self, _bind: &Address) -> Result<Box<dyn MeshListener>, TransportError> {
        Ok(Box::new(Self))
    }
}

#[async_trait::async_trait]
impl MeshListener for NoPeers {
    async fn accept(&mut self) -> Result<(MasterId, Link), TransportError> {
        std::future::pending().await
    }
}

/// The receiver of outside calls and of returners' batches. A fuzzer acts as an admin, and could
/// otherwise write any file and request any URL.
struct Nowhere;

#[async_trait::async_trait]
impl Outside for Nowhere {
    async fn call(
        &self,
        _jid: JobId,
        _call: &RunnerCall,
    ) -> Result<saltern_wire::Value, OutsideFailure> {
        Ok(true.into())
    }
}

#[async_trait::async_trait]
impl Destination for Nowhere {
    async fn write(&mut self, _batch: &Batch<'_>) -> Result<(), WriteError> {
        Ok(())
    }
}
