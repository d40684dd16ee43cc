//! The minion's disk cache of git objects from the masters. Each object is one file, named by its
//! id.
//!
//! The cache is neither synced to disk nor trusted. A call hashes each object before its first use,
//! and fetches a damaged object again.
//!
//! All calls hold a shared lock on the cache directory. Objects are removed only by a call that
//! gets the lock exclusively, so no object disappears during a run.
//!
//! The size limit is enforced only between calls. A run that needs more space may exceed it.

use parking_lot::Mutex;
use rustix::fs::{AtFlags, CWD, Timespec, Timestamps, UTIME_NOW};
use saltern_system::atomic_file::AtomicFile;
use saltern_wire::files::{ObjectHasher, ObjectId, ObjectKind};
use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File};
use std::io::{self, BufRead, BufReader};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

/// The disk space that even the smallest file occupies, in bytes.
const BLOCK_BYTES: u64 = 4096;

/// A handle to the minion's on-disk cache of git objects. Each running function call has its own.
/// Dropping it trims the cache to `bytes_max` if no other call is using it.
pub(super) struct ObjectCache {
    dir: PathBuf,
    bytes_max: u64,
    /// The open cache directory, which holds the shared lock from the first use on.
    locked_dir: OnceLock<File>,
    /// The objects whose hash this call has already verified.
    verified: Mutex<BTreeSet<ObjectId>>,
}

impl ObjectCache {
    pub(super) fn new(dir: PathBuf, bytes_max: u64) -> Self {
        Self { dir, bytes_max, locked_dir: OnceLock::new(), verified: Mutex::default() }
    }

    /// Creates the cache directory if necessary and takes a shared lock on it, which prevents
    /// concurrent jobs from removing objects. Call this before using the cache.
    ///
    /// Fails if the directory cannot be created or locked.
    pub(super) fn open(&self) -> io::Result<()> {
        if self.locked_dir.get().is_none() {
            DirBuilder::new().recursive(true).mode(0o700).create(&self.dir)?;
            let dir = File::open(&self.dir)?;
            dir.lock_shared()?;
            self.locked_dir.get_or_init(|| dir);
        }
        Ok(())
    }

    pub(super) fn path(&self, id: ObjectId) -> PathBuf {
        self.dir.join(id.to_string())
    }

    /// Returns whether the object is in the cache and its content matches `id`. The first
    /// successful check also marks the object as recently used.
    pub(super) fn has(&self, kind: ObjectKind, id: ObjectId) -> bool {
        let mut verified = self.verified.lock();
        if !verified.contains(&id) && has_id(&self.path(id), kind, id) {
            let now = Timespec { tv_sec: 0, tv_nsec: UTIME_NOW };
            let used = Timestamps { last_access: now, last_modification: now };
            // Ignore errors, because the timestamp only determines the order of eviction.
            let _ = rustix::fs::utimensat(CWD, self.path(id), &used, AtFlags::empty());
            verified.insert(id);
        }
        verified.contains(&id)
    }

    /// Downloads an object into the cache, resuming any partial download.
    ///
    /// `download_rest` receives the partial file and its current length, and must append the
    /// remaining bytes. If a resumed download has the wrong hash, it is repeated from the start.
    ///
    /// Fails on an I/O error, or if a complete download does not match `id`.
    pub(super) fn add(
        &self,
        kind: ObjectKind,
        id: ObjectId,
        mut download_rest: impl FnMut(&File, u64) -> io::Result<()>,
    ) -> io::Result<()> {
        File::options().append(true).create(true).open(self.grown_marker())?;
        let partial = self.path(id).with_extension("part");
        let file = File::options().append(true).create(true).mode(0o600).open(&partial)?;
        file.lock()?;

        // Another call may have finished the download while this call waited for the lock.
        while !self.has(kind, id) {
            let resumed_bytes = file.metadata()?.len();
            download_rest(&file, resumed_bytes)?;
            if has_id(&partial, kind, id) {
                AtomicFile::adopt(file, &partial).commit_unsynced(&self.path(id))?;
                self.verified.lock().insert(id);
                break;
            }

            // The hash is wrong. If old partial content may be the cause, start again from zero.
            file.set_len(0)?;
            if resumed_bytes == 0 {
                return Err(io::Error::other(format!(
                    "the file downloaded from the master does not match its checksum (object \
                     {id}); try again, and check the master's disk if this persists"
                )));
            }
        }

        Ok(())
    }

    /// Removes all objects, unless another call is using the cache.
    ///
    /// Fails if the cache cannot be locked or written.
    pub(super) fn clear(dir: PathBuf) -> io::Result<()> {
        // Dropping a cache that has grown trims it to its limit.
        let cache = Self::new(dir, 0);
        cache.open()?;
        File::create(cache.grown_marker()).map(drop)
    }

    /// Removes the object at `path`, unless another call is using the cache. This gives up the
    /// shared lock, so the caller must not read any object afterwards.
    pub(super) fn remove_if_unused(&self, path: &Path) {
        if self.locked_dir.get().is_some_and(|dir| dir.try_lock().is_ok()) {
            // An object that stays only takes space until it is evicted.
            let _ = fs::remove_file(path);
        }
    }

    /// Returns the path of the marker file that records that objects were added since the last
    /// trim.
    ///
    /// The marker is on disk because the call that added the objects may be killed, or may be
    /// unable to trim while other calls run.
    fn grown_marker(&self) -> PathBuf {
        self.dir.with_extension("grown")
    }

    /// Removes the least recently used objects until the rest fits within `bytes_max`.
    fn trim(&self) -> io::Result<()> {
        let mut objects = Vec::new();
        for entry in fs::read_dir(&self.dir)? {
            let entry = entry?;
            let metadata = entry.metadata()?;
            objects.push((
                (metadata.mtime(), metadata.mtime_nsec()),
                metadata.len().max(BLOCK_BYTES),
                entry.path(),
            ));
        }

        // Keep objects from the newest to the oldest, as long as they fit.
        objects.sort_unstable();
        let mut free_bytes = self.bytes_max;
        for (_, bytes, path) in objects.into_iter().rev() {
            match free_bytes.checked_sub(bytes) {
                Some(rest) => free_bytes = rest,
                None => fs::remove_file(path)?,
            }
        }

        fs::remove_file(self.grown_marker())
    }
}

impl Drop for ObjectCache {
    fn drop(&mut self) {
        if self.locked_dir.get().is_some_and(|dir| dir.try_lock().is_ok())
            && self.grown_marker().exists()
            && let Err(error) = self.trim()
        {
            tracing::warn!(%error, "cannot remove old files from the file cache {}; check the \
                                    directory's permissions", self.dir.display());
        }
    }
}

/// Returns whether the file at `path` is readable and hashes to the object `id`.
fn has_id(path: &Path, kind: ObjectKind, id: ObjectId) -> bool {
    File::open(path).and_then(|file| hash_object_file(&file, kind)).is_ok_and(|actual| actual == id)
}

/// Computes the git object id of the content of `file`, whose read position must be at the start.
pub(super) fn hash_object_file(file: &File, kind: ObjectKind) -> io::Result<ObjectId> {
    let mut hasher = ObjectHasher::new(kind, file.metadata()?.len());
    let mut reader = BufReader::with_capacity(64 * 1024, file);
    while !reader.fill_buf()?.is_empty() {
        hasher.update(reader.buffer());
        reader.consume(reader.buffer().len());
    }
    hasher.finish().map_err(io::Error::other)
}
