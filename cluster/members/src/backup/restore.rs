//! `saltern-master restore`, which creates a cluster from an archive and the root key. It works
//! only on the local disk.
//!
//! The steps are:
//! 1. Verify the whole archive and the root key.
//! 2. Create the marker file `restoring`.
//! 3. Write `state/`, then `log/` with this master as the only voter of the new generation.
//! 4. Write the credentials, with `master.json` last.
//! 5. Remove the marker.
//!
//! **Invariants.** Nothing is written until the archive is known to be intact and to match the root
//! key. A directory that has `restoring` but no `master.json` holds the leftovers of an interrupted
//! restore, and the next restore starts over. Another master's directory is never overwritten.
//!
//! The new cluster has a new random id, the former cluster's CA, and a far higher generation. Two
//! restores of one archive therefore create two clusters, and minions follow the first one that
//! they reach. A practice restore, made without the root key, has its own CA, so no minion follows
//! it.

use crate::bootstrap::{self, BootstrapError};
use crate::new_cluster::{EndedWork, NewCluster};
use saltern_config::Config;
use saltern_consensus::pki::credentials::{CredentialsError, MASTER_FILE};
use saltern_consensus::pki::{Authority, PkiError};
use saltern_consensus::raft::StoredEntry;
use saltern_consensus::raft::force_new_cluster::{self, ForceNewClusterError};
use saltern_fileserver::salvage::{ExpectedRevisions, Losses};
use saltern_fileserver::{Repositories, backup};
use saltern_model::backup_format::{ArchiveError, ArchiveSection, Reader, VerifiedArchive};
use saltern_repository::RepositoryError;
use saltern_store::archive::{Import, check_row};
use saltern_store::dir::{LOG, SNAPSHOTS, STATE};
use saltern_store::kv::Engine;
use saltern_store::{FlushBy, Log, StoreError, StoreHealth, Tables};
use saltern_wire::crypto::Identity;
use saltern_wire::crypto::threshold::Share;
use saltern_wire::io::{Clock, Disk, Entropy, draw};
use saltern_wire::{ClusterId, LogicalTime, MasterId};
use std::fmt;
use std::fs::File;
use std::io::{Read, Seek};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use zeroize::Zeroizing;

/// The marker file that exists in the data directory while a restore is writing.
const RESTORING_FILE: &str = "restoring";

/// The files and directories that an interrupted restore may have left, besides the credentials.
const LEFTOVERS: [&str; 5] = [STATE, LOG, SNAPSHOTS, Repositories::DIR, "mark"];

/// The amount by which a restore raises the cluster generation above the archive's.
///
/// Minions follow only a higher generation than they know, and each recovery since the backup has
/// raised it by one, so the margin is generous.
const GENERATIONS_SKIPPED: u64 = 1000;

/// The size of the chunks in which an archive is read, in bytes.
const READ_BYTES: usize = 1024 * 1024;

/// The inputs of a restore.
#[derive(Debug)]
pub struct RestoreRequest {
    /// The archive's path, used only in messages.
    pub archive: PathBuf,
    /// The open archive. This process may lack the permission to open it by path.
    pub file: File,
    /// The CA's complete private key, from offline storage. Without it, the restore creates a
    /// practice cluster with its own CA.
    pub root_key: Option<Share>,
    /// Additional clusters whose minions should follow the new one, besides the archived cluster
    /// and its predecessors.
    pub succeeds: Vec<ClusterId>,
    /// An explicit generation for the new cluster. By default, it is derived from the archive's
    /// generation.
    pub generation: Option<u64>,
}

/// The reason why a restore failed.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// A file cannot be read or written.
    #[error(
        "cannot restore the backup: {path}: {source}; fix the cause, then run the restore again"
    )]
    File {
        /// The file's path.
        path: PathBuf,
        /// The operating system's error.
        source: std::io::Error,
    },
    /// The archive is damaged or incomplete.
    #[error("cannot restore {path}: {source}; nothing was written")]
    Archive {
        /// The archive's path.
        path: PathBuf,
        /// The kind and location of the damage.
        source: ArchiveError,
    },
    /// The archive is intact, but contains data that this build cannot read.
    #[error(
        "cannot restore {path} with this version of Saltern: {cause}; nothing was written, so run \
         the restore with the version that made the backup, or a newer one"
    )]
    Unreadable {
        /// The archive's path.
        path: PathBuf,
        /// A description of the unreadable data.
        cause: String,
    },
    /// The root key belongs to another cluster.
    #[error(
        "the root key belongs to the CA {root_key}, but the backup belongs to the CA {archive}; \
         pass the root key of the cluster that was backed up; nothing was written"
    )]
    OtherKey {
        /// The fingerprint of the root key's CA.
        root_key: String,
        /// The fingerprint of the archive's CA.
        archive: String,
    },
    /// The requested generation is not above the archive's, so it would not fence off the former
    /// masters.
    #[error(
        "--generation {wanted} is too low: minions would ignore the restored cluster unless it is \
         above the backup's generation, {held}; pass a higher number"
    )]
    Generation {
        /// The requested generation.
        wanted: u64,
        /// The archive's generation.
        held: u64,
    },
    /// The data directory belongs to another master, or cannot be written.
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
    /// A certificate could not be created.
    #[error(transparent)]
    Pki(#[from] PkiError),
}

impl RestoreError {
    /// Returns the process exit code for this error, following sysexits.h.
    ///
    /// The codes are 64 for an invalid generation, 65 for an untrustworthy archive, 66 for an
    /// unreadable file, 70 for a certificate failure, 74 for a disk error, 77 for the wrong root
    /// key, and 78 for an unusable data directory.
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

/// The result of a successful restore. Its `Display` output is the report for the operator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Restored {
    /// The id of the new cluster.
    pub cluster: ClusterId,
    /// The id of the cluster that wrote the archive.
    pub former: ClusterId,
    /// The new cluster's generation.
    pub generation: u64,
    /// Whether this is a practice cluster, which has its own CA and which no minion follows.
    pub practice: bool,
    /// This master's id.
    pub master: MasterId,
    /// This master's name.
    pub name: String,
    /// The metadata of the verified archive.
    pub archive: VerifiedArchive,
    /// The revisions of files and pillar that could not be restored.
    pub files: Losses,
    /// The jobs, orchestrations and rollouts that the restore has ended.
    pub ended: EndedWork,
    /// The data directory.
    pub data_dir: PathBuf,
}

impl fmt::Display for Restored {
    /// Writes the report that the operator sees after a backup was restored into a new cluster. A
    /// practice cluster is one that was restored without the root key of the original CA.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let count = |name: &str| self.archive.end.counts.get(name).copied().unwrap_or(0);

        // Summarise the archive and the new cluster.
        writeln!(
            f,
            "restored        log index {} of {}",
            self.archive.head.revision,
            self.archive.head.time.to_the_second()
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
            "contains        accepted keys: {}, jobs: {}, returns: {}, mine values: {}",
            count("keys_accepted"),
            count("jobs"),
            count("returns"),
            count("mine_values")
        )?;

        write!(f, "{}", self.files)?;
        writeln!(f, "cancelled       unfinished jobs: {}", count("jobs_open"))?;
        write!(f, "{}", self.ended)?;
        writeln!(f, "data directory  {}", self.data_dir.display())?;
        writeln!(f)?;

        // Explain the consequences and the operator's next steps.
        if self.practice {
            writeln!(
                f,
                "This is a practice cluster. It has its own CA, so minions of the original \
                 cluster will not connect to it."
            )?;
        } else {
            writeln!(
                f,
                "Minions switch to this cluster as soon as they reach it, and then reject the \
                 masters of the old cluster."
            )?;
            writeln!(
                f,
                "Hosts may be ahead of the backup. Publish the newer files and pillar, and \
                 promote them if they are staged, before you unfreeze the cluster."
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
        writeln!(f, "Start this master with the same configuration:")?;
        writeln!(f, "{}", bootstrap::START_COMMANDS)?;
        writeln!(f, "Then join the other masters, each with an empty data directory:")?;
        writeln!(f, "    saltern cluster join-token      # on this master; prints a token")?;
        write!(f, "    saltern-master join             # on the new master; prompts for the token")
    }
}

/// Creates the data directory of a new single-master cluster from a backup archive.
///
/// The root key is the private key of the cluster's CA. Without it, the new cluster is only for
/// practice. The generation must exceed the archive's, because minions follow the cluster with the
/// higher generation.
///
/// Fails without writing anything if the directory is occupied, the archive is damaged, the root
/// key belongs to another CA, or the generation is too low. After a failure while writing, the
/// restore can be run again.
pub fn restore(
    config: &Config,
    request: &RestoreRequest,
    engine: &Arc<dyn Engine>,
    (disk, entropy, clock): (&dyn Disk, &dyn Entropy, &dyn Clock),
) -> Result<Restored, RestoreError> {
    // Check the directory, the archive, the root key and the generation before writing anything.
    let dir = &config.data_dir;
    let was_interrupted = require_vacant(disk, dir)?;
    let archive = verify(request)?;
    let foreign_key = request
        .root_key
        .as_ref()
        .map(Share::public_key)
        .filter(|public| *public != archive.head.ca);
    if let Some(foreign_key) = foreign_key {
        let root_key = foreign_key.fingerprint().to_string();
        let archive = archive.head.ca.fingerprint().to_string();
        return Err(RestoreError::OtherKey { root_key, archive });
    }

    let generation =
        request.generation.unwrap_or(archive.head.generation.saturating_add(GENERATIONS_SKIPPED));
    if generation <= archive.head.generation {
        return Err(RestoreError::Generation { wanted: generation, held: archive.head.generation });
    }

    // Import the tables and the file revisions, and create the new cluster's credentials.
    begin(disk, dir, was_interrupted)?;
    let tables = import(request, Arc::clone(engine), dir)?;
    let files = ExpectedRevisions::of(&tables).gather(dir, &[])?;
    let ended = EndedWork::of(&tables);
    let new_cluster =
        new_cluster(config, request, &tables, &archive, generation, (entropy, clock))?;
    let cluster = new_cluster.cluster;
    let master = new_cluster.master;
    let (credentials, force_new_cluster) = new_cluster.prepare(config, entropy)?;

    // Start a log in which this master is the only voter of the new generation.
    let log: Log<StoredEntry> =
        Log::open(engine.as_ref(), &dir.join(LOG), FlushBy::Thread, StoreHealth::new())?;
    force_new_cluster::start_log_after_tables(&log, &tables)?;

    force_new_cluster::continue_as_sole_voter(
        &log,
        &tables,
        master,
        &credentials.endpoints.mesh,
        files.entries(force_new_cluster),
    )?;

    tables.flush()?;
    drop((log, tables));

    // Write the credentials last, and then mark the restore as finished.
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
        ended,
        data_dir: dir.clone(),
    })
}

/// Assembles the definition of the restored cluster, with a new cluster id, a new key pair for this
/// master, and a new key for the secrets in the replicated state.
fn new_cluster(
    config: &Config,
    request: &RestoreRequest,
    tables: &Tables,
    archive: &VerifiedArchive,
    generation: u64,
    (entropy, clock): (&dyn Entropy, &dyn Clock),
) -> Result<NewCluster, RestoreError> {
    let cluster = ClusterId::from_bytes(draw(entropy));
    let unreadable =
        |cause: String| RestoreError::Unreadable { path: request.archive.clone(), cause };
    let master_list = tables
        .master_list()
        .ok_or_else(|| unreadable("the backup contains no master list".into()))?;
    let master_list = master_list
        .verify(&archive.head.ca)
        .map_err(|error| unreadable(error.to_string()))?
        .into_inner();

    // List the clusters that the new one succeeds, so that their minions follow it: any requested
    // cluster, the archived cluster, and its predecessors. The oldest one stays last, because the
    // tags of machines have its id.
    let mut succeeds = [&[archive.head.cluster], master_list.succeeds.as_slice()].concat();
    for predecessor in &request.succeeds {
        if !succeeds.contains(predecessor) {
            succeeds.insert(0, *predecessor);
        }
    }

    // Without the root key, the cluster gets a new CA and is only for practice.
    let generate_practice_key = || Share::from_seed(&Zeroizing::new(draw(entropy)));
    let authority =
        Authority::new(cluster, request.root_key.clone().unwrap_or_else(generate_practice_key));

    // Each distribution of the CA's key among the masters (a sharing) has a number. Continue the
    // archive's numbering.
    let sharing = tables.ca_custody()?.map_or(1, |custody| custody.next_number());
    Ok(NewCluster {
        cluster,
        succeeds,
        generation,
        master: tables.fresh_master_id(),
        name: config.id.clone(),
        identity: Arc::new(Identity::from_seed(*Zeroizing::new(draw(entropy)))),
        ca_certificate_pem: authority.certificate_pem()?,
        authority,
        sharing,
        state_secret: Zeroizing::new(draw(entropy)),
        secrets: tables.usable_sealed_secrets()?,
        former_check: tables.ca().map(|ca| ca.secret_check).unwrap_or_default(),
        now: LogicalTime::from_unix_micros(clock.wall_unix_micros()),
    })
}

/// Checks that `dir` may be restored into, and returns whether it contains an interrupted restore.
///
/// Fails if `dir` belongs to another master or contains unrelated files.
fn require_vacant(disk: &dyn Disk, dir: &Path) -> Result<bool, RestoreError> {
    let marker = dir.join(RESTORING_FILE);
    let marker_content = disk
        .read(&marker, READ_BYTES as u64)
        .map_err(|source| RestoreError::File { path: marker, source })?;
    let names =
        disk.list(dir).map_err(|source| BootstrapError::Directory { dir: dir.into(), source })?;
    if marker_content.is_none() || names.iter().any(|name| name == MASTER_FILE) {
        bootstrap::require_vacant(disk, dir)?;
    }
    Ok(marker_content.is_some())
}

/// Creates the data directory and the marker file for a restore. If an earlier restore
/// `was_interrupted`, first deletes its leftovers.
fn begin(disk: &dyn Disk, dir: &Path, was_interrupted: bool) -> Result<(), RestoreError> {
    let file_error = |path: PathBuf| move |source| RestoreError::File { path, source };
    disk.make_dir(dir).map_err(file_error(dir.into()))?;

    if was_interrupted {
        for name in LEFTOVERS {
            let path = dir.join(name);
            let removed =
                if path.is_dir() { std::fs::remove_dir_all(&path) } else { disk.remove(&path) };
            removed.map_err(file_error(path))?;
        }
    }

    let marker = dir.join(RESTORING_FILE);
    disk.replace(&marker, b"a restore is under way, or was interrupted: run it again\n")
        .map_err(file_error(marker))
}

/// Verifies the checksums of the whole archive, and checks that this build can decode every table
/// row.
fn verify(request: &RestoreRequest) -> Result<VerifiedArchive, RestoreError> {
    read(request, &mut |table, key, value| {
        if backup::tree_of(table).is_some() { Ok(()) } else { check_row(table, key, value) }
    })
}

/// Imports the archive's tables and file revisions into the data directory `dir`.
fn import(
    request: &RestoreRequest,
    engine: Arc<dyn Engine>,
    dir: &Path,
) -> Result<Arc<Tables>, RestoreError> {
    let mut import = Import::begin(engine, &dir.join(STATE))?;
    let mut packs = backup::Import::begin(dir);

    // Reading verifies the checksums again, because the file may have changed since the first pass.
    read(request, &mut |table, key, value| match backup::tree_of(table) {
        Some(tree) => packs
            .row(tree, value)
            .map_err(|source| StoreError::Directory { path: dir.into(), source }),
        None => import.add_row(table, key, value),
    })?;

    let tables = import.finish()?;
    packs.finish(|tree| tables.usable_revisions(tree))?;
    Ok(tables)
}

/// A function that receives the table name, key and value of one row of an archive.
type RowVisitor<'a> = dyn FnMut(&str, &[u8], &[u8]) -> Result<(), StoreError> + 'a;

/// Reads the archive from its start, verifies it, and calls `on_row` for each row.
fn read(
    request: &RestoreRequest,
    on_row: &mut RowVisitor<'_>,
) -> Result<VerifiedArchive, RestoreError> {
    let path = request.archive.as_path();
    let mut file = &request.file;
    let archive_error = |source| RestoreError::Archive { path: path.into(), source };
    let file_error = |source| RestoreError::File { path: path.into(), source };

    let unreadable = |error: StoreError| {
        if matches!(error, StoreError::Corrupt { .. }) {
            RestoreError::Unreadable { path: path.into(), cause: error.to_string() }
        } else {
            RestoreError::Store(error)
        }
    };

    file.rewind().map_err(file_error)?;
    let mut reader = Reader::new();
    let mut buffer = vec![0; READ_BYTES];
    loop {
        let len = file.read(&mut buffer).map_err(file_error)?;
        if len == 0 {
            return reader.finish().map_err(archive_error);
        }

        for part in reader.push(&buffer[..len]).map_err(archive_error)? {
            let ArchiveSection::Rows { table, rows } = part else { continue };
            rows.iter()
                .try_for_each(|(key, value)| on_row(&table, key, value))
                .map_err(unreadable)?;
        }
    }
}

impl From<CredentialsError> for RestoreError {
    fn from(error: CredentialsError) -> Self {
        Self::Bootstrap(error.into())
    }
}
