//! Raft snapshots. A snapshot is a checkpoint of the tables plus a *manifest* that lists its files.
//! It is sent to other masters file by file, and installed there with an atomic switch.
//!
//! ```text
//!   <dir>/making/                         a checkpoint in progress   removed on open
//!   <dir>/<id>/ <id>.manifest             a complete snapshot        the newest two are retained
//!   <dir>/recv-<id>/ recv-<id>.manifest   a partial download         retained on open, to resume
//! ```
//!
//! # Invariants
//!
//! - A manifest without the prefix `recv-` is written only after all its files are complete and
//!   durable.
//! - A snapshot's id is derived from its position and its files' digests. Equal ids therefore mean
//!   equal bytes, on any master.
//! - File names from another master are validated before they are used. A manifest is rejected if
//!   it has more files, longer names or other characters than a real checkpoint would.

mod manifest;
mod receive;

pub use manifest::{FileEntry, Manifest};
pub use receive::{IncomingSnapshot, MissingPiece};

use crate::archive::Export;
use crate::error::StoreError;
use crate::health::StoreHealth;
use crate::kv::{Engine, InstanceKind};
use crate::tables::{self, Position, Tables};
use saltern_system::lock::Mutex;
use saltern_wire::fault_point;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The directory in which a checkpoint is created before its snapshot id is known.
const STAGING_DIR: &str = "making";
/// The temporary directory that the storage engine fills and then renames to [`STAGING_DIR`]. It
/// must be left alone while a checkpoint is being created.
const ENGINE_STAGING_DIR: &str = "making.tmp";
/// The directory for the checkpoints that backups are read from. It is next to the snapshot
/// directory, and is removed when the data directory is opened.
const EXPORTS_DIR: &str = "exports";
/// The number of snapshots to retain. The previous snapshot is retained along with the current one,
/// because a slow follower may still be downloading it.
const SNAPSHOTS_RETAINED: usize = 2;
/// The name prefix of a partially received snapshot's directory and manifest.
const RECEIVING_PREFIX: &str = "recv-";
/// The file name suffix of a snapshot's manifest.
const MANIFEST_SUFFIX: &str = ".manifest";
/// The maximum size of a manifest, in bytes. This allows for 4096 files at about 100 bytes each.
const MANIFEST_BYTES_MAX: usize = 1024 * 1024;
/// The chunk size for reading a file to compute its digest, in bytes.
const READ_BYTES: usize = 1024 * 1024;

/// A complete snapshot that is stored durably on this master.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Snapshot {
    /// The snapshot's id, log position and list of files.
    pub manifest: Manifest,
}

/// A handle to this master's directory of snapshots. Clones share the same state.
#[derive(Clone)]
pub struct Snapshots {
    shared: Arc<SnapshotsState>,
}

/// The state that all clones of [`Snapshots`] share.
struct SnapshotsState {
    engine: Arc<dyn Engine>,
    dir: PathBuf,
    /// The retained snapshots, newest first. These are the newest [`SNAPSHOTS_RETAINED`] and any
    /// that are still being read.
    retained: Mutex<Vec<Snapshot>>,
    /// A lock that is held while a snapshot is created, because there is only one staging
    /// directory.
    create_lock: Mutex<()>,
    /// A lock that keeps cleanup from deleting a new snapshot. It is held during cleanup, and from
    /// the renaming of a snapshot's directory until that snapshot is listed as retained.
    rename_lock: Mutex<()>,
    /// A lock that is held while a received chunk is appended to a file.
    pub(super) write_lock: Mutex<()>,
    /// The number of readers that have pinned each snapshot, by snapshot id.
    pins: Mutex<BTreeMap<String, usize>>,
    /// The number of backup exports started so far, which gives each export a unique directory
    /// name.
    exports: AtomicU64,
    health: StoreHealth,
}

/// A guard that prevents a snapshot from being deleted while it is being read.
pub struct SnapshotPin {
    shared: Arc<SnapshotsState>,
    id: String,
}

impl Drop for SnapshotPin {
    fn drop(&mut self) {
        let mut pins = self.shared.pins.lock();
        if let Some(readers) = pins.get_mut(&self.id) {
            *readers -= 1;
            if *readers == 0 {
                pins.remove(&self.id);
            }
        }
    }
}

impl Snapshots {
    /// Opens the snapshot directory, creating it if necessary. Deletes everything in it except the
    /// newest complete snapshots and partially received ones. Any corruption that is found, now or
    /// later, is recorded in `health`.
    ///
    /// Fails with [`StoreError::Corrupt`] if a manifest is damaged or the newest snapshot is
    /// incomplete. That snapshot is needed because the log entries that it covers may have been
    /// purged. Also fails on an I/O error.
    pub fn open(
        engine: Arc<dyn Engine>,
        dir: &Path,
        health: StoreHealth,
    ) -> Result<Self, StoreError> {
        let opened = Self::open_checked(engine, dir, health.clone());
        health.inspect_result(opened)
    }

    /// Opens the snapshot directory, loads its manifests and deletes leftovers. Unlike
    /// [`Snapshots::open`], does not record a failure in `health`.
    fn open_checked(
        engine: Arc<dyn Engine>,
        dir: &Path,
        health: StoreHealth,
    ) -> Result<Self, StoreError> {
        engine.make_dir(dir)?;

        // Load all manifests, newest first.
        let mut stored = Vec::new();
        for name in engine.list(dir)? {
            let Some(id) = id_of(&name) else { continue };
            stored.push(Snapshot { manifest: load(engine.as_ref(), dir, id, &name)? });
        }

        stored.sort_by_key(|snapshot| std::cmp::Reverse(snapshot.manifest.applied));
        let state = SnapshotsState {
            engine,
            dir: dir.into(),
            retained: Mutex::default(),
            create_lock: Mutex::default(),
            rename_lock: Mutex::default(),
            write_lock: Mutex::default(),
            pins: Mutex::default(),
            exports: AtomicU64::new(0),
            health,
        };

        let snapshots = Self { shared: Arc::new(state) };
        snapshots.engine().remove(&dir.with_file_name(EXPORTS_DIR))?;

        // The newest snapshot must be complete. An incomplete older one is simply dropped.
        for (age, snapshot) in stored.into_iter().take(SNAPSHOTS_RETAINED).enumerate() {
            match snapshots.check_lengths(&snapshot.manifest) {
                Ok(()) => snapshots.shared.retained.lock().push(snapshot),
                Err(error) if age == 0 => return Err(error),
                Err(_) => {}
            }
        }

        // Remove what an interrupted run has left behind.
        for leftover in [STAGING_DIR, ENGINE_STAGING_DIR] {
            snapshots.engine().remove(&snapshots.path(leftover))?;
        }

        snapshots.remove_unused(None)?;
        Ok(snapshots)
    }

    /// Creates a snapshot of `tables`, which becomes the current snapshot unless a newer one has
    /// been received meanwhile. If the current snapshot is already at the same log position,
    /// returns that.
    ///
    /// Every row is read and decoded before the files are hashed, so that a digest never vouches
    /// for data that was already corrupt. This takes seconds for large tables.
    ///
    /// Fails on an I/O error, or with [`StoreError::Corrupt`] if the tables are damaged.
    pub fn create(&self, tables: &Tables) -> Result<Snapshot, StoreError> {
        let _create_guard = self.shared.create_lock.lock();
        if let Some(current) = self.current()
            && current.manifest.position == tables.position()
        {
            return Ok(current);
        }

        // Take a checkpoint and verify all its rows.
        let staging_dir = self.path(STAGING_DIR);
        self.engine().remove(&staging_dir)?;
        tables.checkpoint(&staging_dir)?;
        let verified =
            self.engine().open_read_only(&staging_dir, InstanceKind::State).and_then(|kv| {
                tables::verify(kv.as_ref(), |bad| self.shared.health.record_bad_row(&bad))?;
                tables::read_position(&kv)
            });
        let snapshot_position = self.shared.health.inspect_result(verified)?;

        // Describe each file by its length and digest.
        let mut files = Vec::new();
        for name in self.engine().list(&staging_dir)? {
            let (len, digest) = digest(self.engine(), &staging_dir.join(&name))?;
            files.push(FileEntry { name, len, digest });
        }

        let manifest = Manifest::new(snapshot_position, files);
        self.adopt(&staging_dir, manifest)
    }

    /// Starts an export of `tables` for a backup. The export is a point-in-time copy that can be
    /// read row by row while further log entries are applied.
    ///
    /// Fails if the copy cannot be created or opened.
    pub fn export(&self, tables: &Tables) -> Result<Export, StoreError> {
        let number = self.shared.exports.fetch_add(1, Ordering::Relaxed);
        let dir = self.shared.dir.with_file_name(EXPORTS_DIR).join(number.to_string());
        Export::begin(Arc::clone(&self.shared.engine), tables, &dir)
    }

    /// Returns the newest complete snapshot, or `None` if there is none yet.
    pub fn current(&self) -> Option<Snapshot> {
        self.shared.retained.lock().first().cloned()
    }

    /// Returns the total size of the retained snapshots, in bytes. A file is counted for every
    /// snapshot that has it, even if it is a hard link shared with another snapshot or the live
    /// tables.
    pub fn bytes(&self) -> u64 {
        self.shared.retained.lock().iter().map(|snapshot| snapshot.manifest.bytes()).sum()
    }

    /// Pins the snapshot `id`, so that newer snapshots do not cause its deletion until the returned
    /// guard is dropped. Has no effect if the snapshot is already gone.
    pub fn pin(&self, id: &str) -> SnapshotPin {
        *self.shared.pins.lock().entry(id.to_owned()).or_default() += 1;
        SnapshotPin { shared: Arc::clone(&self.shared), id: id.to_owned() }
    }

    /// Reads `len` bytes from `file` of the snapshot `id`, starting at `offset`. Returns fewer only
    /// at the end of the file.
    ///
    /// Fails with [`StoreError::Snapshot`] if the snapshot has no such file or has been deleted. In
    /// the latter case, the receiver should start over with the current snapshot. Also fails if the
    /// file is corrupt or unreadable.
    pub fn read_chunk(
        &self,
        id: &str,
        file: &str,
        offset: u64,
        len: usize,
    ) -> Result<Vec<u8>, StoreError> {
        let snapshot =
            self.shared.retained.lock().iter().find(|snapshot| snapshot.manifest.id == id).cloned();
        let refuse = |cause: String| StoreError::Snapshot { id: id.into(), cause };

        let snapshot = snapshot.ok_or_else(|| {
            refuse("this snapshot was replaced by a newer snapshot; no action is needed".into())
        })?;
        let entry = snapshot.manifest.files.iter().find(|entry| entry.name == file);
        let entry = entry.ok_or_else(|| refuse(format!("the snapshot has no file {file:?}")))?;
        if offset == 0 {
            // Verify the file once per receiver, so that a file that has become corrupt is not
            // sent. The receiver would reject it and request it again.
            let checked = check_file(self.engine(), &self.path(id), id, entry);
            self.shared.health.inspect_result(checked)?;
        }
        self.engine().read_file(&self.path(id).join(file), offset, len)
    }

    /// Starts receiving the snapshot that `manifest` describes, or resumes an earlier transfer of
    /// it. Partial transfers of other snapshots are deleted.
    ///
    /// Fails if the manifest is invalid, or on an I/O error.
    pub fn receive(&self, manifest: Manifest) -> Result<IncomingSnapshot, StoreError> {
        IncomingSnapshot::begin(self.clone(), manifest)
    }

    /// Replaces all data in `tables` with the content of `snapshot`. A crash at any point leaves
    /// either the old or the new data. No log entries may be applied meanwhile.
    ///
    /// Fails with [`StoreError::Snapshot`] if the snapshot is no longer retained. Also fails if the
    /// snapshot cannot be copied or opened.
    pub fn install(&self, tables: &Tables, snapshot: &Snapshot) -> Result<(), StoreError> {
        let Manifest { id, applied, position, membership, chain, .. } = &snapshot.manifest;
        let _pin = self.pin(id);

        if !self.shared.retained.lock().contains(snapshot) {
            return Err(StoreError::Snapshot {
                id: id.clone(),
                cause: "this snapshot was replaced by a newer snapshot; no action is needed".into(),
            });
        }

        let position = position.clone();
        let membership = membership.clone();
        let snapshot_position = Position { applied: *applied, position, membership, chain: *chain };
        tables.install(&self.path(id), &snapshot_position)
    }

    /// Turns `dir`, which holds all the files of `manifest`, into a retained snapshot. Renames the
    /// directory to the snapshot's id, writes the manifest, and deletes older snapshots.
    fn adopt(&self, dir: &Path, manifest: Manifest) -> Result<Snapshot, StoreError> {
        let rename_guard = self.shared.rename_lock.lock();
        let snapshot_dir = self.path(&manifest.id);

        // A leader sends a snapshot again if the response was lost. Keep the first copy if it is
        // intact, because it may be in use and its manifest must never be without files.
        let is_retained =
            self.shared.retained.lock().iter().any(|retained| retained.manifest == manifest);
        if is_retained
            && manifest
                .files
                .iter()
                .all(|entry| check_file(self.engine(), &snapshot_dir, &manifest.id, entry).is_ok())
        {
            self.engine().remove(dir)?;
            return Ok(Snapshot { manifest });
        }

        // Move the files into place before writing the manifest, which marks the snapshot as
        // complete.
        self.engine().remove(&snapshot_dir)?;
        fault_point!("snapshot.rename.before", cause => {
            return Err(StoreError::Engine { doing: "renaming a Raft snapshot", path: snapshot_dir, cause });
        });
        self.engine().rename(dir, &snapshot_dir)?;
        fault_point!("snapshot.rename.after");
        let bytes = manifest.encode();
        self.engine()
            .replace_file(&self.path(&format!("{}{MANIFEST_SUFFIX}", manifest.id)), &bytes)?;

        let snapshot = Snapshot { manifest };
        let mut retained = self.shared.retained.lock();
        retained.retain(|older| older.manifest.id != snapshot.manifest.id);

        // Insert by log position, because this master may finish its own snapshot after receiving a
        // newer one from the leader.
        let position =
            retained.partition_point(|newer| newer.manifest.applied > snapshot.manifest.applied);
        retained.insert(position, snapshot.clone());

        // Retain the newest snapshots and any that are pinned.
        let mut age = 0;
        retained.retain(|snapshot| {
            age += 1;
            age <= SNAPSHOTS_RETAINED || self.shared.pins.lock().contains_key(&snapshot.manifest.id)
        });
        drop((retained, rename_guard));
        self.remove_unused(None)?;
        Ok(snapshot)
    }

    /// Deletes everything in the snapshot directory except the retained snapshots, the staging
    /// directories and partial transfers. If `receiving` is given, only the partial transfer with
    /// that id is retained.
    fn remove_unused(&self, receiving: Option<&str>) -> Result<(), StoreError> {
        let _rename_guard = self.shared.rename_lock.lock();
        let retained: Vec<String> = self
            .shared
            .retained
            .lock()
            .iter()
            .map(|retained| retained.manifest.id.clone())
            .collect();
        for name in self.engine().list(&self.shared.dir)? {
            let id = name.strip_suffix(MANIFEST_SUFFIX).unwrap_or(&name);
            let keep = match id.strip_prefix(RECEIVING_PREFIX) {
                Some(id) => receiving.is_none_or(|receiving| receiving == id),
                None => {
                    [STAGING_DIR, ENGINE_STAGING_DIR].contains(&name.as_str())
                        || retained.iter().any(|retained| retained == id)
                }
            };

            if !keep {
                self.engine().remove(&self.path(&name))?;
            }
        }

        Ok(())
    }

    /// Checks that every file of a snapshot exists and has the right length.
    ///
    /// The content is not read. It was hashed before the snapshot was stored, and the storage
    /// engine verifies its own checksums on every read.
    fn check_lengths(&self, manifest: &Manifest) -> Result<(), StoreError> {
        for entry in &manifest.files {
            let len = self.engine().file_len(&self.path(&manifest.id).join(&entry.name))?;
            if len != Some(entry.len) {
                let found = len.map_or_else(|| "is missing".to_owned(), |len| format!("has {len}"));
                let what = format!("file {} of Raft snapshot {}", entry.name, manifest.id);
                return Err(StoreError::corrupt(
                    what,
                    format!("it should have {} bytes, but {found}", entry.len),
                ));
            }
        }
        Ok(())
    }

    fn engine(&self) -> &dyn Engine {
        self.shared.engine.as_ref()
    }

    fn path(&self, name: &str) -> PathBuf {
        self.shared.dir.join(name)
    }
}

/// Returns the snapshot id in the manifest file name `name`. Returns `None` for any other file,
/// including the manifest of a partial transfer.
pub(crate) fn id_of(name: &str) -> Option<&str> {
    name.strip_suffix(MANIFEST_SUFFIX).filter(|id| !id.starts_with(RECEIVING_PREFIX))
}

/// Reads the manifest file `name` in `dir`, and checks that it describes the snapshot `id`.
fn load(engine: &dyn Engine, dir: &Path, id: &str, name: &str) -> Result<Manifest, StoreError> {
    let manifest = manifest::load(engine, &dir.join(name))?;
    if manifest.id != id {
        let cause =
            format!("the manifest in the snapshot's directory belongs to snapshot {}", manifest.id);
        return Err(StoreError::corrupt(format!("Raft snapshot {id}"), cause));
    }
    Ok(manifest)
}

/// Checks all files of the snapshot `id` in `dir` against their digests, without changing anything.
/// `name` is the file name of the snapshot's manifest, which is returned.
///
/// Fails with [`StoreError::Corrupt`] if the manifest or a file is damaged, or on an I/O error.
pub(crate) fn verify(
    engine: &dyn Engine,
    dir: &Path,
    id: &str,
    name: &str,
) -> Result<Manifest, StoreError> {
    let manifest = load(engine, dir, id, name)?;
    manifest.files.iter().try_for_each(|entry| check_file(engine, &dir.join(id), id, entry))?;
    Ok(manifest)
}

/// Checks that a file of the snapshot in `dir` has the length and digest given by `entry`. Reads
/// the entire file.
fn check_file(
    engine: &dyn Engine,
    dir: &Path,
    id: &str,
    entry: &FileEntry,
) -> Result<(), StoreError> {
    let path = dir.join(&entry.name);
    let corrupt = |cause: &str| {
        StoreError::corrupt(format!("file {} of Raft snapshot {id}", entry.name), cause)
    };
    if engine.file_len(&path)?.is_none() {
        return Err(corrupt("it is missing"));
    }
    if digest(engine, &path)? != (entry.len, entry.digest) {
        return Err(corrupt("its checksum does not match its content"));
    }
    Ok(())
}

/// Returns the length of a file in bytes, and its BLAKE3 hash.
fn digest(engine: &dyn Engine, path: &Path) -> Result<(u64, [u8; 32]), StoreError> {
    let mut hasher = blake3::Hasher::new();
    let mut offset = 0;
    loop {
        let bytes = engine.read_file(path, offset, READ_BYTES)?;
        if bytes.is_empty() {
            return Ok((offset, *hasher.finalize().as_bytes()));
        }
        hasher.update(&bytes);
        offset += bytes.len() as u64;
    }
}
