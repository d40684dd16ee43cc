//! The minion's data directory, which holds everything that a minion remembers across restarts.
//!
//! ```text
//!   lock         locked by the one process that uses this directory
//!   minion.key   the 32 secret bytes of the minion's identity key
//!   minion_id    the ID under which the minion last ran, as text
//!   incarnation  the incarnation, generated when the directory was created
//!   master_list  the newest verified master list, with the CA key that verified it
//!   masterless   a digest of the state and pillar settings, if the agent runs without masters
//!   revocation   the ordinal of a key whose deletion `saltutil.revoke_auth` has promised
//!   routes       which master answered at which address, if that differs from the master list
//!   facts        a digest of the grains last reported to the masters, and the ordinal used
//!   mine         the counter of mine reports, and the names that were reported
//!   grains       the grains set by `grains.setval`
//!   definitions  the saved changes to schedules and beacons (see `saltern_states::definitions`)
//!   pillar_definitions.sealed   the schedules and beacons of the last pillar
//!   platform     the cached output of systemd's programs, from which `salt-call` derives grains
//!   journal      every job that the minion accepted (see `journal`)
//!   events       the events that are not committed yet (see `event_outbox`)
//!   outbox/JID   every job outcome that is not committed yet (see `outbox`)
//!   jobs/JID.{lock,started}   the marker files of a supervised job (see `supervisor`)
//!   jobs/JID.{reboot,sealed}  a state run that continues after a reboot
//!   startup_reboot            when `startup_states` last rebooted the host
//!   package_refresh           when the package index is refreshed next (see `packages`)
//!   output/JID   the recent output of a followed job, with secrets masked (see `live`)
//!   programs/    the minion programs that masters have sent (see `saltern_states::upgrade`)
//!   undo/        the undo journal, and the unconfirmed run (see `saltern_states::undo`)
//!   statistics/  the rows of statistics that wait for a master (see `statistics`)
//!   reserve/     space reserved so that jobs can run on a full disk (see `reserve`)
//! ```
//!
//! All access goes through [`Disk`], so that the simulation can hold the directory in memory. Only
//! [`lock`] and the checks of the directory's owner need the real file system.
//!
//! The files are trusted, and are opened without a check for links. Root therefore uses only a
//! directory that no other user can change ([`claim_private`]).

use crate::paths::Resolver;
use saltern_wire::codec::{CodecError, Encoded, decode, encode};
use saltern_wire::crypto::{Identity, PublicKey, Signed};
use saltern_wire::id::Ordinal;
use saltern_wire::io::{Clock, Disk, Entropy, draw};
use saltern_wire::master::MasterList;
use saltern_wire::{Decoder, JobId, Map, MinionId, Value};
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The name of the file in the data directory that a state run locks.
pub const RUN_LOCK_FILE: &str = "states.lock";

/// The name of the event outbox in the data directory.
pub const EVENT_OUTBOX_FILE: &str = "events";

/// The name of the directory, within the data directory, in which rows of statistics wait.
pub const STATISTICS_DIR: &str = "statistics";

/// The maximum size, in bytes, of the small files in the data directory, such as the master list or
/// the grains set by `grains.setval`.
const FILE_BYTES_MAX: u64 = 4 * 1024 * 1024;

/// A name that no file in the data directory has. It stands for the files that are created later,
/// which even a sticky directory does not protect.
const UNUSED_NAME: &str = ".unused";

/// The advice in the error about a data directory that another user can change.
const MAKE_PRIVATE: &str = "That would give away root's permissions; run this command as the \
                            directory's owner, or make the directory and its parents writable only \
                            by root";

/// An error in using the minion's data directory. Each message is a single line.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    /// A file system operation failed.
    #[error("{source}; make sure that the minion's user can write to the data directory \
             {}", path.display())]
    Disk {
        /// The affected file or directory.
        path: PathBuf,
        /// The operating system's error.
        source: std::io::Error,
    },
    /// A file has invalid content.
    #[error("{} is corrupt: {cause}; restore the file, or move the minion's data directory aside \
             and accept its new key", path.display())]
    Damaged {
        /// The damaged file.
        path: PathBuf,
        /// A description of the damage.
        cause: String,
    },
    /// This process runs as root, and another user can change the directory.
    #[error("cannot use the data directory {} as root: {cause}", path.display())]
    NotPrivate {
        /// The data directory.
        path: PathBuf,
        /// The description of the unsafe part of its path.
        cause: std::io::Error,
    },
    /// Another process has locked the directory.
    #[error("data directory {} is in use by another minion (pid {pid}); stop that minion, or set \
             a different data_dir for this one", path.display())]
    Locked {
        /// The data directory.
        path: PathBuf,
        /// The other process's ID, as read from the lock file.
        pid: String,
    },
}

/// A handle to the data directory of one minion.
#[derive(Clone)]
pub struct MinionDataDir {
    disk: Arc<dyn Disk>,
    root: PathBuf,
}

/// The stored incarnation of a minion: a number that is generated when its data directory is
/// created.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct IncarnationRecord {
    /// The incarnation. A minion that was reinstalled or lost its journal gets a new, higher
    /// number.
    pub incarnation: u64,
}

impl Encoded for IncarnationRecord {
    const KIND: u8 = 200;
}

/// The master list as a minion stores it, together with the key that verifies it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredMasterList {
    /// The public key of the cluster's CA, whose fingerprint the minion has pinned.
    pub ca: PublicKey,
    /// The master list, signed by `ca`.
    pub master_list: Signed<MasterList>,
}

impl Encoded for StoredMasterList {
    const KIND: u8 = 201;
}

/// A record of the grains that this minion last reported to the masters.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportedFacts {
    /// The minion's ordinal (the number that the cluster gave it on acceptance) at the time of the
    /// report. A minion whose key was deleted and accepted again has a different ordinal.
    pub ordinal: Ordinal,
    /// The BLAKE3 digest of the encoded grains.
    #[serde(with = "serde_bytes")]
    pub digest: [u8; 32],
}

impl Encoded for ReportedFacts {
    const KIND: u8 = 202;
}

impl MinionDataDir {
    /// Opens the data directory at `root`, and creates it and its subdirectories if necessary.
    ///
    /// Fails with `Disk` if a directory cannot be created.
    pub fn open(disk: Arc<dyn Disk>, root: impl Into<PathBuf>) -> Result<Self, DataDirError> {
        let dir = Self { disk, root: root.into() };
        for path in [dir.root.clone(), dir.outbox(), dir.jobs()] {
            dir.disk.make_dir(&path).map_err(|source| DataDirError::Disk { path, source })?;
        }
        Ok(dir)
    }

    /// Returns a handle to the data directory at `root` without creating anything. Use this for
    /// reading.
    pub fn at(disk: Arc<dyn Disk>, root: impl Into<PathBuf>) -> Self {
        Self { disk, root: root.into() }
    }

    /// Returns the disk on which the directory is stored.
    pub fn disk(&self) -> &Arc<dyn Disk> {
        &self.disk
    }

    /// Returns the path of the data directory.
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Returns the path of the outbox, the directory of job outcomes that are not committed yet.
    pub fn outbox(&self) -> PathBuf {
        self.root.join("outbox")
    }

    /// Returns the path of the directory that holds the lock and start marker files of the jobs
    /// that run in their own supervisor process.
    pub fn jobs(&self) -> PathBuf {
        self.root.join("jobs")
    }

    /// Returns the path of the journal, the file that records the jobs that the minion accepted.
    pub fn journal(&self) -> PathBuf {
        self.root.join("journal")
    }

    /// Returns the path of the event outbox, the file with the events that the masters have not
    /// committed yet.
    pub fn event_outbox(&self) -> PathBuf {
        self.root.join(EVENT_OUTBOX_FILE)
    }

    /// Returns the path of the file that the supervisor process of job `jid` locks while it is
    /// alive.
    pub fn job_lock(&self, jid: JobId) -> PathBuf {
        self.jobs().join(format!("{jid}.lock"))
    }

    /// Returns the path of the marker file that exists once job `jid` has started, or must no
    /// longer be started.
    pub fn job_started(&self, jid: JobId) -> PathBuf {
        self.jobs().join(format!("{jid}.started"))
    }

    /// Returns the path of the file in which job `jid` saves the results of its states as it runs.
    pub fn job_results(&self, jid: JobId) -> PathBuf {
        self.jobs().join(format!("{jid}.results"))
    }

    /// Returns the path of the file that exists while job `jid` waits for the host to reboot.
    pub fn job_reboot(&self, jid: JobId) -> PathBuf {
        self.jobs().join(format!("{jid}.reboot"))
    }

    /// Returns the path of the file that holds the sealed state run of job `jid` during a reboot.
    pub fn job_sealed_run(&self, jid: JobId) -> PathBuf {
        self.jobs().join(format!("{jid}.sealed"))
    }

    /// Returns the ID under which the minion last ran, or `None` if it has never run.
    ///
    /// Fails if the file cannot be read or does not contain a valid ID.
    pub fn id(&self) -> Result<Option<MinionId>, DataDirError> {
        let path = self.root.join("minion_id");
        let id = self
            .read(&path, FILE_BYTES_MAX)?
            .map(|bytes| MinionId::new(String::from_utf8_lossy(&bytes).trim()));
        id.transpose().map_err(|error| DataDirError::Damaged { path, cause: error.to_string() })
    }

    /// Stores the minion's ID next to its key, so that the ID survives a change of the host name.
    ///
    /// Fails if the file cannot be written.
    pub fn store_id(&self, id: &MinionId) -> Result<(), DataDirError> {
        if self.id().is_ok_and(|stored| stored.as_ref() == Some(id)) {
            return Ok(());
        }
        self.write(&self.root.join("minion_id"), format!("{id}\n").as_bytes())
    }

    /// Returns whether the minion has an identity key.
    ///
    /// Fails if the key file exists but cannot be read.
    pub fn has_identity(&self) -> Result<bool, DataDirError> {
        Ok(self.read(&self.root.join("minion.key"), 32)?.is_some())
    }

    /// Returns the minion's identity key, which is generated and stored on first use.
    ///
    /// Fails if the key file cannot be read or written, or does not have 32 bytes.
    pub fn identity(&self, entropy: &dyn Entropy) -> Result<Identity, DataDirError> {
        if let Some(identity) = self.stored_identity()? {
            return Ok(identity);
        }

        let seed = draw::<32>(entropy);
        self.write(&self.root.join("minion.key"), &seed)?;
        Ok(Identity::from_seed(seed))
    }

    /// Returns the minion's identity key, or `None` if it has none.
    ///
    /// Fails if the key file cannot be read, or does not have 32 bytes.
    pub fn stored_identity(&self) -> Result<Option<Identity>, DataDirError> {
        let path = self.root.join("minion.key");
        let Some(bytes) = self.read(&path, 32)? else { return Ok(None) };
        let seed: [u8; 32] = bytes.as_slice().try_into().map_err(|_| DataDirError::Damaged {
            path,
            cause: format!("the key is not 32 bytes long (length: {})", bytes.len()),
        })?;
        Ok(Some(Identity::from_seed(seed)))
    }

    /// Returns the minion's incarnation, the number that identifies this installation of the
    /// minion, and whether this call created it. It is generated and stored on first use.
    ///
    /// Fails if the file cannot be read, decoded or written.
    pub fn load_or_create_incarnation(
        &self,
        clock: &dyn Clock,
        entropy: &dyn Entropy,
    ) -> Result<(IncarnationRecord, bool), DataDirError> {
        match self.read_record::<IncarnationRecord>(&self.root.join("incarnation"))? {
            Some(record) => Ok((record, false)),
            None => Ok((self.create_incarnation(None, clock, entropy)?, true)),
        }
    }

    /// Generates and stores a new incarnation (the number that identifies this installation of the
    /// minion) that is higher than `old`.
    ///
    /// The high bits are the wall clock's seconds, so that a reinstalled minion gets a higher
    /// number. The low 24 bits are random, so that two incarnations from the same second differ.
    ///
    /// Fails if the file cannot be written.
    pub fn create_incarnation(
        &self,
        old: Option<IncarnationRecord>,
        clock: &dyn Clock,
        entropy: &dyn Entropy,
    ) -> Result<IncarnationRecord, DataDirError> {
        let seconds = clock.wall_unix_micros() / 1_000_000;
        let candidate = (seconds << 24) | u64::from(u32::from_be_bytes(draw::<4>(entropy)) >> 8);
        let record = IncarnationRecord {
            incarnation: candidate.max(old.map_or(0, |old| old.incarnation + 1)),
        };
        self.write(&self.root.join("incarnation"), &encode(&record))?;
        Ok(record)
    }

    /// Returns the stored master list, or `None` if there is none.
    ///
    /// Fails if the file cannot be read or decoded.
    pub fn master_list(&self) -> Result<Option<StoredMasterList>, DataDirError> {
        self.read_record(&self.root.join("master_list"))
    }

    /// Stores a master list, replacing the previous one.
    ///
    /// Fails if the file cannot be written.
    pub fn store_master_list(&self, stored: &StoredMasterList) -> Result<(), DataDirError> {
        self.write(&self.root.join("master_list"), &encode(stored))
    }

    /// Returns the record of the grains that were last reported to the masters, or the default if
    /// none were reported.
    ///
    /// Fails if the file cannot be read or decoded.
    pub fn reported_facts(&self) -> Result<ReportedFacts, DataDirError> {
        Ok(self.read_record(&self.root.join("facts"))?.unwrap_or_default())
    }

    /// Records which grains were reported to the masters.
    ///
    /// Fails if the file cannot be written.
    pub fn store_reported_facts(&self, facts: &ReportedFacts) -> Result<(), DataDirError> {
        self.write(&self.root.join("facts"), &encode(facts))
    }

    /// Returns the grains set by `grains.setval`. They are stored as JSON, so that operators can
    /// read and fix them.
    ///
    /// Fails if the file cannot be read or does not contain a JSON object.
    pub fn grains(&self) -> Result<Map, DataDirError> {
        self.load_map("grains")
    }

    /// Returns the JSON object in the file `name`, or an empty object if the file does not exist.
    ///
    /// Fails if the file cannot be read or does not contain a JSON object.
    pub fn load_map(&self, name: &str) -> Result<Map, DataDirError> {
        let path = self.root.join(name);
        let Some(bytes) = self.read(&path, FILE_BYTES_MAX)? else { return Ok(Map::new()) };
        match Decoder::RECORD.json(&bytes) {
            Ok(Value::Object(map)) => Ok(map),
            Ok(_) => Err(DataDirError::Damaged { path, cause: "expected a JSON object".into() }),
            Err(error) => Err(DataDirError::Damaged { path, cause: error.to_string() }),
        }
    }

    /// Stores the grains set by `grains.setval`.
    ///
    /// Fails if the file cannot be written.
    pub fn store_grains(&self, grains: &Map) -> Result<(), DataDirError> {
        self.store_map("grains", grains)
    }

    /// Replaces the file `name` with `map`, as JSON.
    ///
    /// Fails if the file cannot be written.
    pub fn store_map(&self, name: &str, map: &Map) -> Result<(), DataDirError> {
        self.write(&self.root.join(name), Value::Object(map.clone()).to_string().as_bytes())
    }

    /// Returns the record in the file `name`, or `None` if the file does not exist.
    ///
    /// Fails if the file cannot be read or decoded.
    pub fn load_record<T: Encoded>(&self, name: &str) -> Result<Option<T>, DataDirError> {
        self.read_record(&self.root.join(name))
    }

    /// Replaces the file `name` with the encoded `record`.
    ///
    /// Fails if the file cannot be written.
    pub fn store_record<T: Encoded>(&self, name: &str, record: &T) -> Result<(), DataDirError> {
        self.write(&self.root.join(name), &encode(record))
    }

    /// Returns whether the agent that last used this directory ran without masters, and its state
    /// and pillar settings had the digest `trees`. Returns `false` if the marker cannot be read.
    pub fn is_masterless_with(&self, trees: &[u8; 32]) -> bool {
        let stored = self.read(&self.root.join("masterless"), FILE_BYTES_MAX);
        stored.ok().flatten().as_deref() == Some(trees.as_slice())
    }

    /// Records `trees`, the digest of the state and pillar settings of an agent without masters.
    /// `None` means that the agent has masters, and removes the marker file.
    ///
    /// Fails if the marker file cannot be written or removed.
    pub fn mark_masterless(&self, trees: Option<&[u8; 32]>) -> Result<(), DataDirError> {
        let path = self.root.join("masterless");
        match trees {
            Some(trees) if !self.is_masterless_with(trees) => self.write(&path, trees),
            None if !matches!(self.read(&path, FILE_BYTES_MAX), Ok(None)) => {
                self.disk.remove(&path).map_err(|source| DataDirError::Disk { path, source })?;
                Ok(())
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Returns whether `saltutil.revoke_auth` has requested the deletion of the key with `ordinal`,
    /// and the deletion is still pending. Returns `false` if the marker file cannot be read.
    pub fn owes_revocation(&self, ordinal: Ordinal) -> bool {
        let stored = self.read(&self.root.join("revocation"), FILE_BYTES_MAX);
        stored.ok().flatten() == Some(ordinal.to_string().into_bytes())
    }

    /// Records that the minion has to delete its key with `ordinal`. `None` removes the marker.
    ///
    /// Fails if the marker file cannot be written or removed.
    pub fn mark_revocation(&self, ordinal: Option<Ordinal>) -> Result<(), DataDirError> {
        let path = self.root.join("revocation");
        if let Some(ordinal) = ordinal {
            return self.write(&path, ordinal.to_string().as_bytes());
        }
        if !matches!(self.read(&path, FILE_BYTES_MAX), Ok(None)) {
            self.disk.remove(&path).map_err(|source| DataDirError::Disk { path, source })?;
        }
        Ok(())
    }

    /// Removes the marker files of a job that is finished.
    ///
    /// Fails if a file cannot be removed.
    pub fn remove_job_markers(&self, jid: JobId) -> Result<(), DataDirError> {
        for path in [
            self.job_reboot(jid),
            self.job_sealed_run(jid),
            self.job_results(jid),
            self.job_started(jid),
            self.job_lock(jid),
        ] {
            self.disk.remove(&path).map_err(|source| DataDirError::Disk { path, source })?;
        }
        Ok(())
    }

    fn read(&self, path: &Path, bytes_max: u64) -> Result<Option<Vec<u8>>, DataDirError> {
        self.disk
            .read(path, bytes_max)
            .map_err(|source| DataDirError::Disk { path: path.into(), source })
    }

    fn write(&self, path: &Path, bytes: &[u8]) -> Result<(), DataDirError> {
        self.disk
            .replace(path, bytes)
            .map_err(|source| DataDirError::Disk { path: path.into(), source })
    }

    fn read_record<T: Encoded>(&self, path: &Path) -> Result<Option<T>, DataDirError> {
        let Some(bytes) = self.read(path, FILE_BYTES_MAX)? else { return Ok(None) };
        let damaged = |error: CodecError| DataDirError::Damaged {
            path: path.into(),
            cause: error.to_string(),
        };
        decode(&bytes).map(Some).map_err(damaged)
    }
}

/// An exclusive lock on the data directory. It is released when it is dropped or the process exits.
#[derive(Debug)]
pub struct DataDirLock(
    #[expect(dead_code, reason = "the lock is held by the open file")] std::fs::File,
);

/// Returns whether the job `jid` has been handed to a supervisor process and has no outcome yet.
/// `root` is the data directory.
pub fn is_job_unfinished(root: &Path, jid: JobId) -> bool {
    // An outcome is deleted together with the job's lock file.
    !root.join(format!("outbox/{jid}")).exists() && root.join(format!("jobs/{jid}.lock")).exists()
}

/// Checks that no other user can change the data directory at `root`, if this process runs as root.
/// Of a missing directory, the parents are checked. Creates nothing.
///
/// Fails with `NotPrivate` otherwise.
pub fn check_private(root: &Path) -> Result<(), DataDirError> {
    let entry = root.join(UNUSED_NAME);
    let parent = root.ancestors().find(|path| path.exists()).unwrap_or(Path::new("."));
    require_private(root, if parent == root { &entry } else { parent })
}

/// Does the same as [`check_private`], for a process that is going to use the directory. A missing
/// directory is created if another user could otherwise create it first, as in `/tmp`.
///
/// Fails with `NotPrivate` if this process runs as root, and another user can change the directory.
pub fn claim_private(root: &Path) -> Result<(), DataDirError> {
    use std::os::unix::fs::DirBuilderExt;

    let entry = root.join(UNUSED_NAME);
    if require_private(root, &entry).is_ok() {
        return Ok(());
    }
    check_private(root)?;

    // The last check also fails if the directory cannot be created.
    let _ = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(root);
    require_private(root, &entry)
}

/// Fails if this process runs as root, and another user can change or create `path`, which is in or
/// above the data directory `root`.
fn require_private(root: &Path, path: &Path) -> Result<(), DataDirError> {
    if !rustix::process::geteuid().is_root() {
        return Ok(());
    }

    let checked = std::path::absolute(path)
        .and_then(|path| Resolver::machine().require_private(&path, MAKE_PRIVATE));
    checked.map_err(|cause| DataDirError::NotPrivate { path: root.into(), cause })
}

/// Locks the data directory at `root` for this process, and creates the directory if necessary.
/// This always uses the real file system.
///
/// Fails with `Locked` if another process holds the lock, and with `Disk` if the directory or the
/// lock file cannot be created or accessed.
pub fn lock(root: &Path) -> Result<DataDirLock, DataDirError> {
    use rustix::fs::{FlockOperation, flock};
    use std::io::{Read, Write};
    use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};

    // Returns a function that wraps an I/O error and adds `path` to its message.
    let disk_error = |path: &Path| {
        let path_text = path.display().to_string();
        move |error: std::io::Error| DataDirError::Disk {
            path: root.into(),
            source: std::io::Error::new(error.kind(), format!("{path_text}: {error}")),
        }
    };

    std::fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(root)
        .map_err(disk_error(root))?;
    let path = root.join("lock");
    let mut options = std::fs::OpenOptions::new();
    let mut file = options
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .open(&path)
        .map_err(disk_error(&path))?;

    // If another process holds the lock, report the PID that it wrote into the file.
    if flock(&file, FlockOperation::NonBlockingLockExclusive).is_err() {
        let mut pid = String::new();
        file.take(20).read_to_string(&mut pid).map_err(disk_error(&path))?;
        return Err(DataDirError::Locked { path: root.into(), pid: pid.trim().to_owned() });
    }

    file.set_len(0).map_err(disk_error(&path))?;

    // Ignore a failed write. The PID is only used in the error above, and a minion must be able to
    // start on a full disk.
    let _ = file.write_all(std::process::id().to_string().as_bytes());
    Ok(DataDirLock(file))
}

#[cfg(test)]
saltern_formats::fixtures!(
    saltern_wire::codec,
    "minion-incarnation-record" => IncarnationRecord,
    "minion-stored-master-list" => StoredMasterList,
    "minion-reported-facts" => ReportedFacts,
);
