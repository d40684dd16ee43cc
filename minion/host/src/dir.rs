//! The data directory: what a minion remembers, and where.
//!
//! ```text
//!   lock             held by the one process that works here
//!   minion.key       32 secret bytes: who it is
//!   minion_id        the id that it last ran under, as text
//!   born             its incarnation, drawn when the directory was made
//!   master list        the newest master list that it verified, with the CA key it verified it under
//!   routes           which masters answered at which address, if some address is not the master list's
//!   facts            which grains were reported to the truth last, and as whom
//!   mine             the counter of its mine reports and the names it reported
//!   grains           grains set by `grains.setval`
//!   journal          every job that it took: see `journal`
//!   outbox/JID       every outcome that is not committed yet: see `outbox`
//!   jobs/JID.{lock,started}   one supervised job each: see `supervisor`
//!   reserve/         room for jobs on a full disk: see `reserve`
//! ```
//!
//! Everything here goes through [`Disk`], so that the simulation keeps it in memory; only [`lock`]
//! needs a real file.

use saltern_wire::codec::{CodecError, Encoded, decode, encode};
use saltern_wire::crypto::{Identity, PublicKey, Signed};
use saltern_wire::id::Ordinal;
use saltern_wire::io::{Clock, Disk, Entropy, draw};
use saltern_wire::master::MasterList;
use saltern_wire::{JobId, Map, MinionId, Value};
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Largest of the small files, in bytes: a master list or the grains set by hand.
const FILE_BYTES_MAX: u64 = 4 * 1024 * 1024;

/// Why the data directory cannot be used. One line each.
#[derive(Debug, thiserror::Error)]
pub enum DirectoryError {
    /// The system refuses.
    #[error("{source}; the data directory {} has to be writable for the user that runs the minion", path.display())]
    Disk {
        /// Which file or directory.
        path: PathBuf,
        /// What it said.
        source: std::io::Error,
    },
    /// A file holds something else than it should.
    #[error("{}: {cause}; restore the file or move the directory away and have the minion accepted anew", path.display())]
    Damaged {
        /// Which file.
        path: PathBuf,
        /// What was found.
        cause: String,
    },
    /// Another process works here.
    #[error("{}: another minion (pid {pid}) works on this directory; give this one its own data_dir", path.display())]
    Taken {
        /// The directory.
        path: PathBuf,
        /// Who.
        pid: String,
    },
}

/// The data directory of one minion.
#[derive(Clone)]
pub struct Directory {
    disk: Arc<dyn Disk>,
    root: PathBuf,
}

/// What is drawn when the directory is made.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Born {
    /// A reinstalled minion, or one that lost its journal, has another and higher one.
    pub incarnation: u64,
}

impl Encoded for Born {
    const KIND: u8 = 200;
}

/// A master list as it is kept.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptMasterList {
    /// The cluster CA, whose fingerprint is pinned.
    pub ca: PublicKey,
    /// Signed by it.
    #[serde(rename = "directory")]
    pub master_list: Signed<MasterList>,
}

impl Encoded for KeptMasterList {
    const KIND: u8 = 201;
}

/// Which grains the truth has of this minion.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportedFacts {
    /// As whom they were reported; a key that was deleted and accepted again has another.
    pub ordinal: Ordinal,
    /// BLAKE3 of the encoded grains.
    #[serde(with = "serde_bytes")]
    pub digest: [u8; 32],
}

impl Encoded for ReportedFacts {
    const KIND: u8 = 202;
}

impl Directory {
    /// The directory at `root`, made if need be.
    pub fn open(disk: Arc<dyn Disk>, root: impl Into<PathBuf>) -> Result<Self, DirectoryError> {
        let dir = Self { disk, root: root.into() };
        for path in [dir.root.clone(), dir.outbox(), dir.jobs()] {
            dir.disk.make_dir(&path).map_err(|source| DirectoryError::Disk { path, source })?;
        }
        Ok(dir)
    }

    /// The directory at `root` as it is, without making anything: for reading.
    pub fn at(disk: Arc<dyn Disk>, root: impl Into<PathBuf>) -> Self {
        Self { disk, root: root.into() }
    }

    /// Where small files are kept.
    pub fn disk(&self) -> &Arc<dyn Disk> {
        &self.disk
    }

    /// The directory itself.
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Where outcomes wait.
    pub fn outbox(&self) -> PathBuf {
        self.root.join("outbox")
    }

    /// Where supervised jobs leave their marks.
    pub fn jobs(&self) -> PathBuf {
        self.root.join("jobs")
    }

    /// The journal.
    pub fn journal(&self) -> PathBuf {
        self.root.join("journal")
    }

    /// Locked by the living supervisor of `jid`.
    pub fn job_lock(&self, jid: JobId) -> PathBuf {
        self.jobs().join(format!("{jid}.lock"))
    }

    /// Exists once `jid` was started, or must not be any more.
    pub fn job_started(&self, jid: JobId) -> PathBuf {
        self.jobs().join(format!("{jid}.started"))
    }

    /// The id that the minion last ran under, if it ever ran.
    pub fn id(&self) -> Result<Option<MinionId>, DirectoryError> {
        let path = self.root.join("minion_id");
        let id = self
            .read(&path, FILE_BYTES_MAX)?
            .map(|bytes| MinionId::new(String::from_utf8_lossy(&bytes).trim()));
        id.transpose().map_err(|error| DirectoryError::Damaged { path, cause: error.to_string() })
    }

    /// Keeps the id beside the key, so that it outlives a change of the host's name.
    pub fn keep_id(&self, id: &MinionId) -> Result<(), DirectoryError> {
        if self.id().is_ok_and(|kept| kept.as_ref() == Some(id)) {
            return Ok(());
        }
        self.write(&self.root.join("minion_id"), format!("{id}\n").as_bytes())
    }

    /// Whether there is an identity key.
    pub fn has_identity(&self) -> Result<bool, DirectoryError> {
        Ok(self.read(&self.root.join("minion.key"), 32)?.is_some())
    }

    /// The identity key, made on first use.
    pub fn identity(&self, entropy: &dyn Entropy) -> Result<Identity, DirectoryError> {
        let path = self.root.join("minion.key");
        if let Some(bytes) = self.read(&path, 32)? {
            let seed: [u8; 32] =
                bytes.as_slice().try_into().map_err(|_| DirectoryError::Damaged {
                    path: path.clone(),
                    cause: format!("the key has {} bytes instead of 32", bytes.len()),
                })?;
            return Ok(Identity::from_seed(seed));
        }

        let seed = draw::<32>(entropy);
        self.write(&path, &seed)?;
        Ok(Identity::from_seed(seed))
    }

    /// The incarnation, drawn on first use; `true` if that is now.
    pub fn born(
        &self,
        clock: &dyn Clock,
        entropy: &dyn Entropy,
    ) -> Result<(Born, bool), DirectoryError> {
        match self.read_record::<Born>(&self.root.join("born"))? {
            Some(born) => Ok((born, false)),
            None => Ok((self.be_born(None, clock, entropy)?, true)),
        }
    }

    /// Draws a new incarnation, above `old`: seconds of the wall clock, so that a reinstalled
    /// minion's is higher, and random below, so that two of one second differ.
    pub fn be_born(
        &self,
        old: Option<Born>,
        clock: &dyn Clock,
        entropy: &dyn Entropy,
    ) -> Result<Born, DirectoryError> {
        let seconds = clock.wall_unix_micros() / 1_000_000;
        let drawn = (seconds << 24) | u64::from(u32::from_be_bytes(draw::<4>(entropy)) >> 8);
        let born = Born { incarnation: drawn.max(old.map_or(0, |old| old.incarnation + 1)) };
        self.write(&self.root.join("born"), &encode(&born))?;
        Ok(born)
    }

    /// The kept master list.
    pub fn master_list(&self) -> Result<Option<KeptMasterList>, DirectoryError> {
        self.read_record(&self.root.join("directory"))
    }

    /// Keeps a master list.
    pub fn keep_master_list(&self, kept: &KeptMasterList) -> Result<(), DirectoryError> {
        self.write(&self.root.join("directory"), &encode(kept))
    }

    /// Which grains were reported last.
    pub fn reported_facts(&self) -> Result<ReportedFacts, DirectoryError> {
        Ok(self.read_record(&self.root.join("facts"))?.unwrap_or_default())
    }

    /// Keeps which grains were reported.
    pub fn keep_reported_facts(&self, facts: &ReportedFacts) -> Result<(), DirectoryError> {
        self.write(&self.root.join("facts"), &encode(facts))
    }

    /// The grains set by `grains.setval`, as JSON, so that people can read and mend them.
    pub fn grains(&self) -> Result<Map, DirectoryError> {
        self.map("grains")
    }

    /// The JSON object in the file `name`; an empty one if there is none.
    pub fn map(&self, name: &str) -> Result<Map, DirectoryError> {
        let path = self.root.join(name);
        let Some(bytes) = self.read(&path, FILE_BYTES_MAX)? else { return Ok(Map::new()) };
        match serde_json::from_slice(&bytes) {
            Ok(Value::Object(map)) => Ok(map),
            Ok(_) => Err(DirectoryError::Damaged {
                path,
                cause: "it holds JSON that is no object".into(),
            }),
            Err(error) => Err(DirectoryError::Damaged { path, cause: error.to_string() }),
        }
    }

    /// Keeps grains set by hand.
    pub fn keep_grains(&self, grains: &Map) -> Result<(), DirectoryError> {
        self.keep_map("grains", grains)
    }

    /// Puts a JSON object in place of the file `name`.
    pub fn keep_map(&self, name: &str, map: &Map) -> Result<(), DirectoryError> {
        self.write(&self.root.join(name), Value::Object(map.clone()).to_string().as_bytes())
    }

    /// The record in the file `name`, `None` if there is none.
    pub fn record<T: Encoded>(&self, name: &str) -> Result<Option<T>, DirectoryError> {
        self.read_record(&self.root.join(name))
    }

    /// Puts a record in place of the file `name`.
    pub fn keep_record<T: Encoded>(&self, name: &str, record: &T) -> Result<(), DirectoryError> {
        self.write(&self.root.join(name), &encode(record))
    }

    /// Forgets the marks of a job that is settled.
    pub fn forget_job(&self, jid: JobId) -> Result<(), DirectoryError> {
        for path in [self.job_started(jid), self.job_lock(jid)] {
            self.disk.remove(&path).map_err(|source| DirectoryError::Disk { path, source })?;
        }
        Ok(())
    }

    fn read(&self, path: &Path, bytes_max: u64) -> Result<Option<Vec<u8>>, DirectoryError> {
        self.disk
            .read(path, bytes_max)
            .map_err(|source| DirectoryError::Disk { path: path.into(), source })
    }

    fn write(&self, path: &Path, bytes: &[u8]) -> Result<(), DirectoryError> {
        self.disk
            .replace(path, bytes)
            .map_err(|source| DirectoryError::Disk { path: path.into(), source })
    }

    fn read_record<T: Encoded>(&self, path: &Path) -> Result<Option<T>, DirectoryError> {
        let Some(bytes) = self.read(path, FILE_BYTES_MAX)? else { return Ok(None) };
        let damaged = |error: CodecError| DirectoryError::Damaged {
            path: path.into(),
            cause: error.to_string(),
        };
        decode(&bytes).map(Some).map_err(damaged)
    }
}

/// Holds the data directory for this process until it is dropped or the process ends.
#[derive(Debug)]
pub struct DirectoryLock(
    #[expect(dead_code, reason = "the lock is held by the open file")] std::fs::File,
);

/// Takes the directory for this process. Makes it if need be, on the real file system.
pub fn lock(root: &Path) -> Result<DirectoryLock, DirectoryError> {
    use rustix::fs::{FlockOperation, flock};
    use std::io::{Read, Write};
    use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};

    let disk = |path: &Path| {
        let shown = path.display().to_string();
        move |error: std::io::Error| DirectoryError::Disk {
            path: root.into(),
            source: std::io::Error::new(error.kind(), format!("{shown}: {error}")),
        }
    };

    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(root).map_err(disk(root))?;
    let path = root.join("lock");
    let mut options = std::fs::OpenOptions::new();
    let mut file = options
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .open(&path)
        .map_err(disk(&path))?;
    if flock(&file, FlockOperation::NonBlockingLockExclusive).is_err() {
        let mut pid = String::new();
        file.take(20).read_to_string(&mut pid).map_err(disk(&path))?;
        return Err(DirectoryError::Taken { path: root.into(), pid: pid.trim().to_owned() });
    }

    file.set_len(0).map_err(disk(&path))?;

    // The pid is only for the message above, and a minion has to start on a full disk.
    let _ = file.write_all(std::process::id().to_string().as_bytes());
    Ok(DirectoryLock(file))
}
