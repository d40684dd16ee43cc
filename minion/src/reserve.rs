//! Disk space that a minion reserves, so that on a full disk a cleanup job can still start and
//! report its outcome.
//!
//! The reserve is a directory of small files. A write that fails for want of blocks, inodes or
//! quota removes one of them and tries again; the agent puts them back when it can.
//!
//! **It refuses** to spend itself on a large result, which waits in its supervisor until there is
//! room. It cannot help on a read-only disk: there the minion refuses jobs that change something,
//! because without a journal it could start them twice.

use crate::dir::Directory;
use rustix::fs::{Access, access, statvfs};
use saltern_pubsub::disk::SystemDisk;
use saltern_wire::io::Disk;
use std::io::{ErrorKind, Result};
use std::path::{Path, PathBuf};

/// Files of the reserve. A job needs three inodes until its result is committed, and gives them
/// back then.
const FILES: usize = 32;

/// Bytes of each; together 1 MiB.
const FILE_BYTES: usize = 32 * 1024;

/// Files that one more job may need: for its journal entry, its lock, its mark and its result.
const FILES_PER_JOB: usize = 4;

/// Largest write that may use the reserve, in bytes.
const WRITE_BYTES_MAX: usize = FILES * FILE_BYTES / 4;

/// What is wrong with a data directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Trouble {
    /// A sentence for operators.
    pub text: String,
    /// Whether a job could neither start nor say so.
    pub refuses_jobs: bool,
}

/// The machine's disk, with the reserve of one data directory to fall back on.
#[derive(Debug, Clone)]
pub struct Reserve {
    dir: PathBuf,
}

impl Reserve {
    /// The reserve of the data directory `root`.
    pub fn of(root: &Path) -> Self {
        Self { dir: root.join("reserve") }
    }

    /// Tries a write of `len` bytes until it finds room or the reserve is used up.
    pub fn spend_on<T>(&self, len: usize, mut write: impl FnMut() -> Result<T>) -> Result<T> {
        let mut files = self.files();
        loop {
            match write() {
                Err(error)
                    if is_full(&error)
                        && len <= WRITE_BYTES_MAX
                        && files.any(|file| std::fs::remove_file(file).is_ok()) => {}
                written => return written,
            }
        }
    }

    /// Makes anew what has vanished from `dir` or was spent of the reserve, and says what is wrong.
    /// Writes nothing on a sound disk.
    pub fn repair(&self, dir: &Directory) -> Option<Trouble> {
        let error = self.refill(dir).err()?;
        let refuses_jobs =
            !is_full(&error) || self.files().filter(|file| file.exists()).count() < FILES_PER_JOB;
        let so = if refuses_jobs {
            "it refuses jobs that change something"
        } else {
            "jobs with short results run on its reserve"
        };
        let text = format!(
            "its data directory {} cannot be written ({error}): {so}",
            dir.root().display()
        );
        Some(Trouble { text, refuses_jobs })
    }

    fn refill(&self, dir: &Directory) -> Result<()> {
        // The root is not made anew: key and journal went with it.
        access(dir.root(), Access::WRITE_OK)?;

        for path in [dir.outbox(), dir.jobs(), self.dir.clone()] {
            if !path.is_dir() {
                self.make_dir(&path)?;
            }
            access(&path, Access::WRITE_OK)?;
        }

        for file in self.files().filter(|file| !file.exists()) {
            // Bytes that no file system can compress or share.
            let mut bytes = vec![0; FILE_BYTES];
            blake3::Hasher::new()
                .update(file.as_os_str().as_encoded_bytes())
                .finalize_xof()
                .fill(&mut bytes);
            std::fs::write(&file, bytes).inspect_err(|_| drop(std::fs::remove_file(&file)))?;
        }

        let disk = statvfs(dir.root())?;
        let blocks =
            if rustix::process::geteuid().is_root() { disk.f_bfree } else { disk.f_bavail };

        // A file system that does not count blocks or inodes says that it has none at all.
        if disk.f_files > 0 && disk.f_favail < FILES_PER_JOB as u64 {
            return Err(std::io::Error::new(ErrorKind::StorageFull, "No inodes left on device"));
        }
        if disk.f_blocks > 0 && blocks.saturating_mul(disk.f_frsize) < FILE_BYTES as u64 {
            return Err(rustix::io::Errno::NOSPC.into());
        }

        Ok(())
    }

    fn files(&self) -> impl Iterator<Item = PathBuf> {
        (0..FILES).map(|number| self.dir.join(number.to_string()))
    }
}

impl Disk for Reserve {
    fn read(&self, path: &Path, bytes_max: u64) -> Result<Option<Vec<u8>>> {
        SystemDisk.read(path, bytes_max)
    }

    fn replace(&self, path: &Path, bytes: &[u8]) -> Result<()> {
        self.spend_on(bytes.len(), || SystemDisk.replace(path, bytes))
    }

    fn replace_after(
        &self,
        path: &Path,
        bytes: &[u8],
        before_rename: &mut dyn FnMut() -> Result<()>,
    ) -> Result<()> {
        self.spend_on(bytes.len(), || SystemDisk.replace_after(path, bytes, before_rename))
    }

    fn append(&self, path: &Path, bytes: &[u8]) -> Result<()> {
        let Ok(before) = std::fs::metadata(path) else { return SystemDisk.append(path, bytes) };
        self.spend_on(bytes.len(), || match SystemDisk.append(path, bytes) {
            Err(error) if is_full(&error) => {
                // What fitted is cut off before the next try. If that fails, there must be no next
                // try.
                let cut = std::fs::File::options()
                    .write(true)
                    .open(path)
                    .and_then(|file| file.set_len(before.len()));
                Err(if cut.is_ok() { error } else { std::io::Error::other(error) })
            }
            appended => appended,
        })
    }

    fn remove(&self, path: &Path) -> Result<()> {
        SystemDisk.remove(path)
    }

    fn list(&self, dir: &Path) -> Result<Vec<String>> {
        SystemDisk.list(dir)
    }

    fn make_dir(&self, dir: &Path) -> Result<()> {
        self.spend_on(0, || SystemDisk.make_dir(dir))
    }
}

/// Whether a write failed for want of blocks, inodes or quota.
pub(crate) fn is_full(error: &std::io::Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::io::Errno;
    use std::sync::Arc;

    #[test]
    fn the_reserve_goes_to_short_writes_that_lack_room_and_comes_back() {
        let root = tempfile::tempdir().expect("a directory");
        let reserve = Reserve::of(root.path());
        let dir = Directory::at(Arc::new(SystemDisk), root.path());
        let left = || reserve.files().filter(|file| file.exists()).count();
        for (errno, len, spent) in [
            (Errno::NOSPC, 1, 2),
            (Errno::DQUOT, 1, 2),
            (Errno::ROFS, 1, 0),
            (Errno::NOSPC, usize::MAX, 0),
        ] {
            assert_eq!((reserve.repair(&dir), left()), (None, FILES));
            let written = reserve
                .spend_on(len, || if left() > FILES - 2 { Err(errno.into()) } else { Ok(()) });
            assert_eq!((written.is_ok(), FILES - left()), (spent > 0, spent), "{errno}");
        }
    }
}
