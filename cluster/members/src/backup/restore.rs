//! `saltern-master restore`: a cluster out of an archive and the root key in the safe, on this
//! machine's disk only.
//!
//! ```text
//!   every byte of the archive, and the root key ─▶ checked ─▶ `restoring` ─▶ state/ ─▶ log/ (the only voter, the new generation)
//!       ─▶ credentials, `master.json` last ─▶ `restoring` removed
//! ```
//!
//! **Invariants.** Nothing is written before the archive is known to be whole and to belong to the
//! root key. A directory with the file `restoring` and without `master.json` holds what an
//! interrupted restore left: the next one begins anew. The new cluster has an id that was drawn
//! just now, the former one's CA, and a generation far above its own: two restores of one archive
//! make two clusters, and minions follow the first that they meet. One that is made for practice
//! has a CA of its own, and none follows it.
//!
//! **It refuses** another master's directory, an archive that is not whole, and the root key of
//! another CA.

use crate::bootstrap::{self, BootstrapError};
use crate::new_cluster::NewCluster;
use saltern_config::Config;
use saltern_consensus::pki::credentials::{CredentialsError, MASTER_FILE};
use saltern_consensus::pki::{Authority, PkiError};
use saltern_consensus::raft::StoredEntry;
use saltern_consensus::raft::force_new_cluster::{self, ForceNewClusterError};
use saltern_fileserver::salvage::{Losses, Wanted};
use saltern_fileserver::{Repositories, backup};
use saltern_repository::RepositoryError;
use saltern_store::archive::{Import, check_row};
use saltern_store::dir::{LOG, SNAPSHOTS, STATE};
use saltern_store::kv::Engine;
use saltern_store::{FlushBy, Log, StoreError, StoreHealth, Tables};
use saltern_wire::archive::{ArchiveError, Part, Reader, Verified};
use saltern_wire::crypto::Identity;
use saltern_wire::crypto::threshold::Share;
use saltern_wire::io::{Clock, Disk, Entropy, draw};
use saltern_wire::{ClusterId, LogicalTime, MasterId};
use std::collections::BTreeMap;
use std::fmt;
use std::fs::File;
use std::io::{Read, Seek};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use zeroize::Zeroizing;

/// There while a restore writes.
const RESTORING_FILE: &str = "restoring";

/// What an interrupted restore may have left, besides the credentials.
const REMAINS: [&str; 5] = [STATE, LOG, SNAPSHOTS, Repositories::DIR, "mark"];

/// Generations that are passed over: each recovery since the archive was written has raised it by
/// one, and minions follow higher ones only.
const GENERATIONS_SKIPPED: u64 = 1000;

/// Piece in which an archive is read, in bytes.
const READ_BYTES: usize = 1024 * 1024;

/// What is to be restored.
#[derive(Debug)]
pub struct RestoreRequest {
    /// The archive's name, for messages.
    pub archive: PathBuf,
    /// The archive. This process may lack the right to open it by its name.
    pub file: File,
    /// All of the CA's key, from the safe. Without it the cluster is for practice: it has a CA of
    /// its own.
    pub root_key: Option<Share>,
    /// Further clusters whose minions are to follow, beside the one in the archive and those it
    /// succeeds.
    pub succeeds: Vec<ClusterId>,
    /// The generation, if not the one that follows from the archive.
    pub generation: Option<u64>,
}

/// Why nothing was restored.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// A file cannot be read.
    #[error("{path}: {source}")]
    File {
        /// Which file.
        path: PathBuf,
        /// What the system said.
        source: std::io::Error,
    },
    /// The archive is not whole.
    #[error("{path}: {source}; nothing was written")]
    Archive {
        /// Which file.
        path: PathBuf,
        /// What is wrong with it, and where.
        source: ArchiveError,
    },
    /// It is whole, and holds something that this build cannot read.
    #[error("{path} cannot be restored by this version: {cause}; nothing was written")]
    Unreadable {
        /// Which file.
        path: PathBuf,
        /// What.
        cause: String,
    },
    /// The root key belongs to another cluster.
    #[error(
        "the root key is of the CA {root_key}, the archive is of the CA {archive}: \
         bring the root key of that cluster; nothing was written"
    )]
    OtherKey {
        /// The root key's CA.
        root_key: String,
        /// The archive's CA.
        archive: String,
    },
    /// A generation that fences no former master.
    #[error(
        "generation {wanted} is not above {held}, the one in the archive: minions would not follow"
    )]
    Generation {
        /// What was asked for.
        wanted: u64,
        /// What it has to be above.
        held: u64,
    },
    /// The directory is another master's, or cannot be written.
    #[error(transparent)]
    Bootstrap(#[from] BootstrapError),
    /// The tables cannot be written.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// Revisions of files cannot be written.
    #[error(transparent)]
    Files(#[from] RepositoryError),
    /// The log cannot be written.
    #[error(transparent)]
    ForceNewCluster(#[from] ForceNewClusterError),
    /// A certificate was not made.
    #[error(transparent)]
    Pki(#[from] PkiError),
}

impl RestoreError {
    /// sysexits.h: 65 for a file that cannot be trusted, 66 for one that cannot be read, 64 for a
    /// generation that cannot be, 74 for the disk, 77 for keys, 78 for the directory.
    pub fn exit_code(&self) -> u8 {
        match self {
            Self::File { .. } => 66,
            Self::Archive { .. } | Self::Unreadable { .. } => 65,
            Self::OtherKey { .. } => 77,
            Self::Generation { .. } => 64,
            Self::Bootstrap(_) => 78,
            Self::Store(_) | Self::Files(_) | Self::ForceNewCluster(_) => 74,
            Self::Pki(_) => 70,
        }
    }
}

/// What was restored. Its `Display` is what the operator reads.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Restored {
    /// The new cluster.
    pub cluster: ClusterId,
    /// The one that it was restored from.
    pub former: ClusterId,
    /// Its generation.
    pub generation: u64,
    /// Whether it is for practice: no minion follows it.
    pub practice: bool,
    /// This master.
    pub master: MasterId,
    /// Its name.
    pub name: String,
    /// What the archive is.
    pub archive: Verified,
    /// What became of files and pillar.
    pub files: Losses,
    /// The data directory.
    pub data_dir: PathBuf,
}

impl fmt::Display for Restored {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let count = |name: &str| self.archive.end.counts.get(name).copied().unwrap_or(0);
        writeln!(
            f,
            "restored        revision {} of {}",
            self.archive.head.revision, self.archive.head.time
        )?;
        writeln!(
            f,
            "from cluster    {} (generation {})",
            self.former, self.archive.head.generation
        )?;
        writeln!(f, "cluster         {} (generation {})", self.cluster, self.generation)?;
        writeln!(f, "master          {} ({})", self.name, self.master)?;

        writeln!(
            f,
            "holds           {} accepted keys, {} jobs, {} returns, {} mine values",
            count("keys_accepted"),
            count("jobs"),
            count("returns"),
            count("mine_values")
        )?;

        write!(f, "{}", self.files)?;
        writeln!(f, "cancelled       {} jobs that were open", count("jobs_open"))?;
        writeln!(f, "data directory  {}", self.data_dir.display())?;
        writeln!(f)?;

        if self.practice {
            writeln!(
                f,
                "It is for practice: it has a CA of its own, and no minion of the former cluster \
                 follows it."
            )?;
        } else {
            writeln!(
                f,
                "Minions follow once they reach it, and obey no master of the former cluster any \
                 more."
            )?;
        }

        writeln!(
            f,
            "All API tokens are revoked, because the backup may be older than a revocation."
        )?;
        writeln!(f, "Create new ones for people, CI and Prometheus with `saltern token create`.")?;
        writeln!(
            f,
            "Clients that have a copy of ca.pem need the new one from the data directory."
        )?;
        writeln!(f, "If another master watched file_roots or pillar_roots, set them on this one.")?;
        writeln!(f)?;
        writeln!(f, "Start it with the same configuration:")?;
        writeln!(f, "    saltern-master run")?;
        writeln!(f, "Then let other masters join, with empty data directories:")?;
        writeln!(f, "    saltern cluster join-token      # here; prints a token")?;
        write!(f, "    saltern-master join             # there; it asks for the token")
    }
}

/// Makes a data directory of a new cluster with one master out of an archive.
pub fn restore(
    config: &Config,
    request: &RestoreRequest,
    engine: &Arc<dyn Engine>,
    (disk, entropy, clock): (&dyn Disk, &dyn Entropy, &dyn Clock),
) -> Result<Restored, RestoreError> {
    let dir = &config.data_dir;
    let began = require_vacant(disk, dir)?;
    let archive = verify(request)?;
    let other = request
        .root_key
        .as_ref()
        .map(Share::public_key)
        .filter(|public| *public != archive.head.ca);
    if let Some(other) = other {
        let root_key = other.fingerprint().to_string();
        let archive = archive.head.ca.fingerprint().to_string();
        return Err(RestoreError::OtherKey { root_key, archive });
    }

    let generation =
        request.generation.unwrap_or(archive.head.generation.saturating_add(GENERATIONS_SKIPPED));
    if generation <= archive.head.generation {
        return Err(RestoreError::Generation { wanted: generation, held: archive.head.generation });
    }

    begin(disk, dir, began)?;
    let state = import(request, Arc::clone(engine), dir)?;
    let files = Wanted::of(&state).gather(dir, &[])?;
    let new_cluster = new_cluster(config, request, &state, &archive, generation, (entropy, clock))?;
    let cluster = new_cluster.cluster;
    let master = new_cluster.master;
    let (credentials, force_new_cluster) = new_cluster.prepare(config, entropy)?;
    let log: Log<StoredEntry> =
        Log::open(engine.as_ref(), &dir.join(LOG), FlushBy::Thread, StoreHealth::new())?;
    force_new_cluster::begin(&log, &state)?;

    force_new_cluster::carry_on(
        &log,
        &state,
        master,
        &credentials.endpoints.mesh,
        files.entries(force_new_cluster),
    )?;

    state.flush()?;
    drop((log, state));
    bootstrap::prepare(disk, entropy, config, &credentials, None)?;
    let marker = dir.join(RESTORING_FILE);
    disk.remove(&marker).map_err(|source| RestoreError::File { path: marker, source })?;

    Ok(Restored {
        cluster,
        former: archive.head.cluster,
        generation,
        practice: request.root_key.is_none(),
        master,
        name: credentials.name,
        archive,
        files,
        data_dir: dir.clone(),
    })
}

/// What the new cluster is.
fn new_cluster(
    config: &Config,
    request: &RestoreRequest,
    state: &Tables,
    archive: &Verified,
    generation: u64,
    (entropy, clock): (&dyn Entropy, &dyn Clock),
) -> Result<NewCluster, RestoreError> {
    let cluster = ClusterId::from_bytes(draw(entropy));
    let unreadable =
        |cause: String| RestoreError::Unreadable { path: request.archive.clone(), cause };
    let held = state.master_list().ok_or_else(|| unreadable("it holds no master list".into()))?;
    let held =
        held.verify(&archive.head.ca).map_err(|error| unreadable(error.to_string()))?.into_inner();
    let mut succeeds = vec![archive.head.cluster];
    for further in request.succeeds.iter().chain(&held.succeeds) {
        if !succeeds.contains(further) {
            succeeds.push(*further);
        }
    }

    let practice = || Share::whole(&Zeroizing::new(draw(entropy)));
    let authority = Authority::new(cluster, request.root_key.clone().unwrap_or_else(practice));
    let sharing = state.ca_custody()?.map_or(1, |held| held.next_number());
    Ok(NewCluster {
        cluster,
        succeeds,
        generation,
        master: state.fresh_master_id(),
        name: config.id.clone(),
        identity: Arc::new(Identity::from_seed(*Zeroizing::new(draw(entropy)))),
        ca_certificate_pem: authority.certificate_pem()?,
        authority,
        sharing,
        state_secret: Zeroizing::new(draw(entropy)),
        secrets: state.sealed_secrets()?,
        now: LogicalTime::from_unix_micros(clock.wall_unix_micros()),
    })
}

/// Refuses another master's directory; whether an interrupted restore began here.
fn require_vacant(disk: &dyn Disk, dir: &Path) -> Result<bool, RestoreError> {
    let marker = dir.join(RESTORING_FILE);
    let began = disk
        .read(&marker, READ_BYTES as u64)
        .map_err(|source| RestoreError::File { path: marker, source })?;
    let names =
        disk.list(dir).map_err(|source| BootstrapError::Directory { dir: dir.into(), source })?;
    if began.is_none() || names.iter().any(|name| name == MASTER_FILE) {
        bootstrap::require_vacant(disk, dir)?;
    }
    Ok(began.is_some())
}

/// Leaves nothing of an interrupted restore, and says that one is under way.
fn begin(disk: &dyn Disk, dir: &Path, began: bool) -> Result<(), RestoreError> {
    let at = |path: PathBuf| move |source| RestoreError::File { path, source };
    disk.make_dir(dir).map_err(at(dir.into()))?;

    if began {
        for name in REMAINS {
            let path = dir.join(name);
            let removed =
                if path.is_dir() { std::fs::remove_dir_all(&path) } else { disk.remove(&path) };
            removed.map_err(at(path))?;
        }
    }

    let marker = dir.join(RESTORING_FILE);
    disk.replace(&marker, b"a restore is under way, or was interrupted: run it again\n")
        .map_err(at(marker))
}

/// Reads every byte of an archive, and every row in it.
fn verify(request: &RestoreRequest) -> Result<Verified, RestoreError> {
    let mut rows: BTreeMap<String, u64> = BTreeMap::new();
    read(request, &mut |table, key, value| {
        *rows.entry(table.to_owned()).or_default() += 1;
        if backup::tree_of(table).is_some() { Ok(()) } else { check_row(table, key, value) }
    })
}

fn import(
    request: &RestoreRequest,
    engine: Arc<dyn Engine>,
    dir: &Path,
) -> Result<Arc<Tables>, RestoreError> {
    let mut import = Import::begin(engine, &dir.join(STATE))?;
    let mut packs = backup::Import::begin(dir);

    // Once more with its sums: it may be another file by now.
    read(request, &mut |table, key, value| match backup::tree_of(table) {
        Some(tree) => packs
            .row(tree, value)
            .map_err(|source| StoreError::Directory { path: dir.into(), source }),
        None => import.row(table, key, value),
    })?;

    let state = import.finish()?;
    packs.finish(|tree| state.usable(tree))?;
    Ok(state)
}

fn read(
    request: &RestoreRequest,
    row: &mut dyn FnMut(&str, &[u8], &[u8]) -> Result<(), StoreError>,
) -> Result<Verified, RestoreError> {
    let path = request.archive.as_path();
    let mut file = &request.file;
    let wrong = |source| RestoreError::Archive { path: path.into(), source };
    let failed = |source| RestoreError::File { path: path.into(), source };

    let unreadable = |error: StoreError| match error {
        StoreError::Corrupt { .. } => {
            RestoreError::Unreadable { path: path.into(), cause: error.to_string() }
        }
        other => RestoreError::Store(other),
    };

    file.rewind().map_err(failed)?;
    let mut reader = Reader::new();
    let mut piece = vec![0; READ_BYTES];
    loop {
        let len = file.read(&mut piece).map_err(failed)?;
        if len == 0 {
            return reader.finish().map_err(wrong);
        }

        for part in reader.push(&piece[..len]).map_err(wrong)? {
            let Part::Rows { table, rows } = part else { continue };
            rows.iter().try_for_each(|(key, value)| row(&table, key, value)).map_err(unreadable)?;
        }
    }
}

impl From<CredentialsError> for RestoreError {
    fn from(error: CredentialsError) -> Self {
        Self::Bootstrap(error.into())
    }
}
