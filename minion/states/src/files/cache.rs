//! Objects on the minion's disk, one file each, named by id.
//!
//! **Invariants.** Nothing is synced and nothing is trusted: a call hashes each object before its
//! first use, and fetches a damaged one again. Calls share a lock on the directory, and only a call
//! that is alone removes objects, so none vanishes under a run.
//!
//! **Caveat.** The bound holds between calls. A run that needs more gets more.

use parking_lot::Mutex;
use rustix::fs::{AtFlags, CWD, Timespec, Timestamps, UTIME_NOW};
use saltern_wire::files::{ObjectHasher, ObjectId, ObjectKind};
use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File};
use std::io::{self, BufRead, BufReader};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

/// What the smallest file takes on a disk, in bytes.
const BLOCK_BYTES: u64 = 4096;

pub(super) struct Cache {
    dir: PathBuf,
    bytes_max: u64,
    /// The directory, locked from the first use on.
    in_use: OnceLock<File>,
    checked: Mutex<BTreeSet<ObjectId>>,
}

impl Cache {
    pub(super) fn new(dir: PathBuf, bytes_max: u64) -> Self {
        Self { dir, bytes_max, in_use: OnceLock::new(), checked: Mutex::default() }
    }

    /// Keeps other calls from removing objects. Comes before any other use.
    pub(super) fn open(&self) -> io::Result<()> {
        if self.in_use.get().is_none() {
            DirBuilder::new().recursive(true).mode(0o700).create(&self.dir)?;
            let dir = File::open(&self.dir)?;
            dir.lock_shared()?;
            self.in_use.get_or_init(|| dir);
        }
        Ok(())
    }

    pub(super) fn path(&self, id: ObjectId) -> PathBuf {
        self.dir.join(id.to_string())
    }

    /// Whether the object is there and sound.
    pub(super) fn has(&self, kind: ObjectKind, id: ObjectId) -> bool {
        let mut checked = self.checked.lock();
        if !checked.contains(&id) && has_id(&self.path(id), kind, id) {
            let now = Timespec { tv_sec: 0, tv_nsec: UTIME_NOW };
            let used = Timestamps { last_access: now, last_modification: now };
            // The time only decides what is removed first.
            let _ = rustix::fs::utimensat(CWD, self.path(id), &used, AtFlags::empty());
            checked.insert(id);
        }
        checked.contains(&id)
    }

    /// Adds an object. `complete` appends to what earlier attempts left, whose length it is told.
    pub(super) fn add(
        &self,
        kind: ObjectKind,
        id: ObjectId,
        mut complete: impl FnMut(&File, u64) -> io::Result<()>,
    ) -> io::Result<()> {
        File::options().append(true).create(true).open(self.grown_marker())?;
        let partial = self.path(id).with_extension("part");
        let file = File::options().append(true).create(true).mode(0o600).open(&partial)?;
        file.lock()?;

        // Another call may have finished it while this one waited for the lock.
        while !self.has(kind, id) {
            let left = file.metadata()?.len();
            complete(&file, left)?;
            if has_id(&partial, kind, id) {
                fs::rename(&partial, self.path(id))?;
                self.checked.lock().insert(id);
                break;
            }

            file.set_len(0)?;
            if left == 0 {
                return Err(io::Error::other(format!(
                    "the master sent other bytes than those of object {id}"
                )));
            }
        }

        Ok(())
    }

    /// A file that stands until the next trim: the call that added objects may be killed, or not be
    /// alone at its end.
    fn grown_marker(&self) -> PathBuf {
        self.dir.with_extension("grown")
    }

    /// Removes what was not used for longest, until the rest fits.
    fn trim(&self) -> io::Result<()> {
        let mut objects = Vec::new();
        for entry in fs::read_dir(&self.dir)? {
            let entry = entry?;
            let found = entry.metadata()?;
            objects.push((
                (found.mtime(), found.mtime_nsec()),
                found.len().max(BLOCK_BYTES),
                entry.path(),
            ));
        }

        objects.sort_unstable();
        let mut room = self.bytes_max;
        for (_, bytes, path) in objects.into_iter().rev() {
            match room.checked_sub(bytes) {
                Some(rest) => room = rest,
                None => fs::remove_file(path)?,
            }
        }

        fs::remove_file(self.grown_marker())
    }
}

impl Drop for Cache {
    fn drop(&mut self) {
        if self.in_use.get().is_some_and(|dir| dir.try_lock().is_ok())
            && self.grown_marker().exists()
            && let Err(error) = self.trim()
        {
            tracing::warn!(%error, "{} cannot be cleaned up", self.dir.display());
        }
    }
}

fn has_id(path: &Path, kind: ObjectKind, id: ObjectId) -> bool {
    File::open(path).and_then(|file| id_of(&file, kind)).is_ok_and(|found| found == id)
}

/// The id of a file that was just opened.
pub(super) fn id_of(file: &File, kind: ObjectKind) -> io::Result<ObjectId> {
    let mut hasher = ObjectHasher::new(kind, file.metadata()?.len());
    let mut reader = BufReader::with_capacity(64 * 1024, file);
    while !reader.fill_buf()?.is_empty() {
        hasher.update(reader.buffer());
        reader.consume(reader.buffer().len());
    }
    hasher.finish().map_err(io::Error::other)
}
