//! A real Raft group of one master, for the tests of crates that need a complete [`Consensus`].
//!
//! The log and the tables are in memory, and the master starts no thread. A test that uses
//! `#[tokio::test(start_paused = true)]` therefore never waits for real time.
//!
//! Code that needs only a [`crate::replica::Replica`] is simpler to test with
//! [`crate::replica::memory`], which can also play several masters.

use crate::handle::{Consensus, ProposeRequest};
use crate::mesh::{Mesh, MeshListener, MeshTransport};
use crate::pki::keyring::{Keyring, make_secret_check};
use crate::raft::machine::{DiskWork, Machine};
use crate::raft::{Group, GroupConfig};
use crate::replica::memory::{CLUSTER, ca, master_key, master_list};
use crate::space::SpaceMonitor;
use saltern_pubsub::memory::MemoryNetwork;
use saltern_store::command::{Command, JobCommand, KeyCommand, MasterCommand};
use saltern_store::kv::memory::MemoryEngine;
use saltern_store::{FlushBy, Log, Snapshots, StoreHealth, Tables};
use saltern_system::clock::{SystemClock, SystemEntropy};
use saltern_system::disk::SystemDisk;
use saltern_wire::crypto::Identity;
use saltern_wire::excerpt::Excerpt;
use saltern_wire::feature_level::LEVEL;
use saltern_wire::io::{Address, Clock, Io, Link, TransportError};
use saltern_wire::job::Job;
use saltern_wire::target::Target;
use saltern_wire::{JobId, Map, MasterId, MinionId, Ordinal};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use zeroize::Zeroizing;

const ID: MasterId = MasterId(1);

const STATE_SECRET: [u8; 32] = [5; 32];

/// The only master of a bootstrapped cluster. Its methods panic if they fail.
pub struct SingleMaster {
    /// The handle to the replicated state.
    pub consensus: Consensus,
    /// The keyring with the state secret, the encryption key that all masters of a cluster share.
    pub ring: Arc<Keyring>,
    /// The master's I/O, including a clock that follows the Tokio runtime's.
    pub io: Io,
}

impl SingleMaster {
    /// Starts a cluster of one master for tests, with a real Raft group and no peers. Its tasks end
    /// with the runtime.
    pub async fn start() -> Self {
        Self::start_with(Arc::new(SystemClock::new())).await
    }

    /// Like [`Self::start`], but the master reads `clock`.
    pub async fn start_with(clock: Arc<dyn Clock>) -> Self {
        let io = Io {
            transport: Arc::new(MemoryNetwork::new().host("m1")),
            clock,
            entropy: Arc::new(SystemEntropy),
            disk: Arc::new(SystemDisk),
        };

        // Start a Raft group whose only member is this master.
        let mesh = Mesh::new(Arc::new(NoPeers));
        let (version, master_count) = (1, 1);
        let master_list = master_list(version, master_count);
        mesh.update_addresses(
            &master_list.verify(&ca().public_key()).expect("the CA has signed it"),
        );

        let group = start_group(&mesh, &io).await;
        group.bootstrap(ID, &Address::new("m1", 4510)).await.expect("the group is new");

        let clock = Arc::clone(&io.clock);
        let entropy = Arc::clone(&io.entropy);
        let consensus =
            Consensus::new(ID, Keyring::of_shares(None), group, mesh, clock, entropy, LEVEL);
        tokio::spawn(consensus.clone().run_confirmations());

        // Commit the entry that bootstraps the cluster.
        let master = Self { consensus, ring: Keyring::new(&Zeroizing::new(STATE_SECRET)), io };
        let bootstrap = MasterCommand::Bootstrap {
            cluster: CLUSTER,
            ca: ca().public_key(),
            secret_check: make_secret_check(&STATE_SECRET, &SystemEntropy),
            ca_certificate_pem: "-".into(),
            master_list,
            settings: Box::default(),
            level: LEVEL,
        };

        master.apply(Command::Master(bootstrap)).await;
        master
    }

    /// Commits and applies `command`.
    pub async fn apply(&self, command: Command) {
        let committed = self.consensus.propose(ProposeRequest::control(command)).await;
        committed.expect("one master is a majority").applied.expect("the command is valid");
    }

    /// Submits and accepts a key for `minion`, and returns the minion's ordinal (its numeric id).
    pub async fn accept(&self, minion: &MinionId) -> Ordinal {
        let seed = blake3::hash(minion.as_str().as_bytes());
        let public_key = Identity::from_seed(seed.into()).public_key();
        let submit = KeyCommand::Submit { minion: minion.clone(), public_key, source: None };
        self.apply(Command::Key(submit)).await;

        let keys = vec![(minion.clone(), public_key.fingerprint())];
        self.apply(Command::Key(KeyCommand::Accept { keys, by: "root".into() })).await;
        self.consensus.tables().ordinal_of(minion).expect("the key was just accepted")
    }

    /// Returns an operator's `state.apply` job for one minion, at the current revisions of the file
    /// environments.
    ///
    /// The test may change the job before it passes it to [`Self::open`].
    pub fn job_for(&self, minion: Ordinal) -> Job {
        let now = self.consensus.now();
        Job {
            cluster: CLUSTER,
            generation: 1,
            jid: JobId::mint(now, self.consensus.revision().0),
            master: ID,
            function: "state.apply".into(),
            arguments: Vec::new(),
            keywords: Map::new(),
            nested: Vec::new(),
            excerpt: Excerpt::default(),
            revisions: Some(self.consensus.tables().revisions()),
            target: Target::glob("*"),
            targets: [minion.0].into_iter().collect(),
            unmatched: Vec::new(),
            user: "ada".into(),
            by_admin: false,
            may_run_anything: false,
            opened: now,
            ttl_ms: 3_600_000,
            batched: false,
            cause: None,
            pillar_version: None,
            trace: None,
            follow: false,
            returners: Vec::new(),
            peer: None,
            scheduled: None,
        }
    }

    /// Signs and opens `job`.
    pub async fn open(&self, job: &Job) {
        let job = job.clone().sign(&master_key(ID.0));
        self.apply(Command::Job(JobCommand::Open { job })).await;
    }
}

/// A clock whose wall time changes only when a test sets it. Its monotonic time is the runtime's.
#[derive(Default)]
pub struct SetClock {
    system: SystemClock,
    wall_unix_ms: AtomicU64,
}

impl SetClock {
    /// Sets the wall time, in milliseconds since the Unix epoch.
    pub fn set(&self, wall_unix_ms: u64) {
        self.wall_unix_ms.store(wall_unix_ms, Ordering::SeqCst);
    }
}

impl Clock for SetClock {
    fn monotonic(&self) -> Duration {
        self.system.monotonic()
    }

    fn wall_unix_micros(&self) -> u64 {
        self.wall_unix_ms.load(Ordering::SeqCst) * 1000
    }
}

/// Starts a Raft node whose log, tables and snapshots are in memory.
async fn start_group(mesh: &Arc<Mesh>, io: &Io) -> Group {
    let engine = Arc::new(MemoryEngine::new());
    let log = Log::open(&*engine, Path::new("/log"), FlushBy::Caller, StoreHealth::new());
    let log = log.expect("the log is new");
    let tables = Tables::open(engine.clone(), Path::new("/state"), StoreHealth::new());
    let tables = tables.expect("the tables are new");
    let snapshots = Snapshots::open(engine, Path::new("/snapshots"), StoreHealth::new());
    let snapshots = Arc::new(snapshots.expect("the snapshot directory is new"));

    let machine = Machine::new(tables, snapshots, DiskWork::InPlace, SpaceMonitor::unlimited(ID));
    let clock = Arc::clone(&io.clock);
    let started = Group::start(ID, GroupConfig::default(), Arc::clone(mesh), log, machine, clock);
    let (group, _service) = started.await.expect("the default timing is valid");
    group
}

/// A transport that reaches no other master.
struct NoPeers;

#[async_trait::async_trait]
impl MeshTransport for NoPeers {
    async fn dial(&self, _master: MasterId, address: &Address) -> Result<Link, TransportError> {
        Err(unreachable(address))
    }

    async fn listen(&self, bind: &Address) -> Result<Box<dyn MeshListener>, TransportError> {
        Err(unreachable(bind))
    }
}

fn unreachable(address: &Address) -> TransportError {
    TransportError::Closed { peer: address.to_string(), cause: "there is no network".into() }
}
