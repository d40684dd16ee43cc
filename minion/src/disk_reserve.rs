//! Reserved disk space, which lets a cleanup job start and report its outcome when the disk is
//! full.
//!
//! The reserve is a directory of small files. If a write fails because blocks, inodes or quota have
//! run out, one of these files is deleted and the write is retried. The agent recreates the files
//! when it can.
//!
//! The reserve is not used for large results, which wait in their supervisor process until there is
//! free space. It cannot help on a read-only disk. There, the minion refuses jobs with side
//! effects, because without a journal it could start them twice.

use crate::dir::{EVENT_OUTBOX_FILE, MinionDataDir, RUN_LOCK_FILE, STATISTICS_DIR};
use rustix::fs::{Access, access, statvfs};
use saltern_system::disk::SystemDisk;
use saltern_wire::io::Disk;
use std::fs::File;
use std::io::{ErrorKind, Result};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

/// The number of placeholder files that reserve disk space for jobs on a full disk. A job uses
/// three inodes until its result is committed, and then frees them.
const FILES: usize = 32;

/// The size in bytes of each placeholder file that reserves disk space. All files together take 1
/// MiB.
const FILE_BYTES: usize = 32 * 1024;

/// The number of files that a new job may need: one each for its journal entry, its lock, its start
/// marker and its result.
const FILES_PER_JOB: usize = 4;

/// The number of placeholder files that events may use. A minion can then report its full disk, and
/// still run the job that cleans it up.
const FILES_FOR_EVENTS: usize = FILES / 4;

/// The size in bytes of the largest write for which reserved disk space is freed. It is a quarter
/// of that space.
const WRITE_BYTES_MAX: usize = FILES * FILE_BYTES / 4;

/// A problem that prevents the minion from writing to its data directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DataDirProblem {
    /// A description of the problem for operators.
    pub text: String,
    /// Whether the minion must refuse jobs with side effects, because it could record neither their
    /// start nor their outcome.
    pub refuses_jobs: bool,
}

/// A [`Disk`] that uses the real file system, and frees reserved space in the minion's data
/// directory when a write finds the disk full.
#[derive(Debug, Clone)]
pub struct Reserve {
    dir: PathBuf,
}

impl Reserve {
    /// Returns a handle to the reserved disk space in the data directory `root`, without accessing
    /// the disk.
    pub fn of(root: &Path) -> Self {
        Self { dir: root.join("reserve") }
    }

    /// Calls `write`, which writes `len` bytes. Each time the disk is full, deletes one of the
    /// placeholder files that reserve space, and retries.
    ///
    /// Fails with the last error of `write` if that error is not about a full disk, `len` is too
    /// large for the reserve, or the reserve is used up.
    pub fn write_using_reserve<T>(
        &self,
        len: usize,
        write: impl FnMut() -> Result<T>,
    ) -> Result<T> {
        self.write_using_files(FILES, len, write)
    }

    /// Calls `write` as [`Self::write_using_reserve`] does, with the share of the reserve that the
    /// file at `path` may use.
    fn write_file(&self, path: &Path, len: usize, write: impl FnMut() -> Result<()>) -> Result<()> {
        let count = if path.parent().is_some_and(|dir| dir == self.statistics_dir()) {
            0
        } else if path.ends_with(EVENT_OUTBOX_FILE) {
            FILES_FOR_EVENTS
        } else {
            FILES
        };
        self.write_using_files(count, len, write)
    }

    /// Calls `write`, and frees space for it from the first `count` placeholder files.
    fn write_using_files<T>(
        &self,
        count: usize,
        len: usize,
        mut write: impl FnMut() -> Result<T>,
    ) -> Result<T> {
        let mut files = self.files().take(count);
        loop {
            let result = write();
            let may_use_reserve = result.as_ref().is_err_and(is_full) && len <= WRITE_BYTES_MAX;
            if !may_use_reserve {
                return result;
            }

            let freed_space = files.any(|file| std::fs::remove_file(file).is_ok());
            if !freed_space {
                return result;
            }
        }
    }

    /// Recreates missing subdirectories of the data directory `dir` and refills the disk reserve.
    /// Returns the problem if the data directory is still not writable.
    ///
    /// Writes nothing if everything is in place.
    pub fn repair(&self, dir: &MinionDataDir) -> Option<DataDirProblem> {
        let error = self.refill(dir).err()?;
        let refuses_jobs =
            !is_full(&error) || self.files().filter(|file| file.exists()).count() < FILES_PER_JOB;
        let consequence = if refuses_jobs {
            "jobs that change the host are refused until you free up space or fix the directory"
        } else {
            "jobs with small results still run on reserved space, but free up space soon"
        };
        let text = format!(
            "cannot write to the minion's data directory {}: {error}; {consequence}",
            dir.root().display()
        );
        Some(DataDirProblem { text, refuses_jobs })
    }

    /// Recreates missing directories and reserve files. The reserve files hold disk space that the
    /// minion can release when the disk is full.
    ///
    /// Fails if any of them is not writable, or if the disk has no free space left for a job.
    fn refill(&self, dir: &MinionDataDir) -> Result<()> {
        // Do not recreate the data directory itself. If it is gone, so are the key and the journal.
        access(dir.root(), Access::WRITE_OK)?;

        for path in [dir.outbox(), dir.jobs(), self.dir.clone()] {
            if !path.is_dir() {
                self.make_dir(&path)?;
            }
            access(&path, Access::WRITE_OK)?;
        }

        // Create the lock of state runs now, so that the first run needs no inode for it.
        let run_lock = dir.root().join(RUN_LOCK_FILE);
        if !run_lock.exists() {
            File::options().append(true).create(true).mode(0o600).open(run_lock)?;
        }

        for file in self.files().filter(|file| !file.exists()) {
            // Use pseudo-random bytes, which no file system can compress or deduplicate.
            let mut bytes = vec![0; FILE_BYTES];
            blake3::Hasher::new()
                .update(file.as_os_str().as_encoded_bytes())
                .finalize_xof()
                .fill(&mut bytes);
            std::fs::write(&file, bytes).inspect_err(|_| drop(std::fs::remove_file(&file)))?;
        }

        // Check that there is free space beyond the reserve. Root may also use the blocks that the
        // file system holds back from other users.
        let disk = statvfs(dir.root())?;
        let blocks =
            if rustix::process::geteuid().is_root() { disk.f_bfree } else { disk.f_bavail };

        // A file system that does not count blocks or inodes reports a total of zero.
        if disk.f_files > 0 && disk.f_favail < FILES_PER_JOB as u64 {
            return Err(std::io::Error::new(ErrorKind::StorageFull, "No inodes left on device"));
        }
        if disk.f_blocks > 0 && blocks.saturating_mul(disk.f_frsize) < FILE_BYTES as u64 {
            return Err(rustix::io::Errno::NOSPC.into());
        }

        Ok(())
    }

    /// Returns the directory of the statistics, which may use none of the reserve.
    fn statistics_dir(&self) -> PathBuf {
        self.dir.with_file_name(STATISTICS_DIR)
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
        self.write_file(path, bytes.len(), || SystemDisk.replace(path, bytes))
    }

    fn replace_after(
        &self,
        path: &Path,
        bytes: &[u8],
        before_rename: &mut dyn FnMut() -> Result<()>,
    ) -> Result<()> {
        self.write_file(path, bytes.len(), || SystemDisk.replace_after(path, bytes, before_rename))
    }

    fn append(&self, path: &Path, bytes: &[u8]) -> Result<()> {
        let Ok(before) = std::fs::metadata(path) else { return SystemDisk.append(path, bytes) };
        self.write_file(path, bytes.len(), || match SystemDisk.append(path, bytes) {
            Err(error) if is_full(&error) => {
                // Truncate the partial write before the retry. If that fails, return a different
                // kind of error, which prevents the retry.
                let truncated = File::options()
                    .write(true)
                    .open(path)
                    .and_then(|file| file.set_len(before.len()));
                Err(if truncated.is_ok() { error } else { std::io::Error::other(error) })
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
        self.write_using_reserve(0, || SystemDisk.make_dir(dir))
    }
}

/// Returns whether a write failed because blocks, inodes or quota have run out.
pub(crate) fn is_full(error: &std::io::Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::io::Errno;
    use std::sync::Arc;

    #[test]
    fn the_lock_of_state_runs_exists_before_the_disk_is_full() {
        let root = tempfile::tempdir().expect("a directory");
        let dir = MinionDataDir::open(Arc::new(SystemDisk), root.path()).expect("opens");

        assert_eq!(Reserve::of(root.path()).repair(&dir), None);

        assert!(root.path().join(RUN_LOCK_FILE).is_file());
    }

    #[test]
    fn events_leave_most_of_the_reserve_to_jobs() {
        let root = tempfile::tempdir().expect("a directory");
        let reserve = Reserve::of(root.path());
        let dir = MinionDataDir::at(Arc::new(SystemDisk), root.path());
        assert_eq!(reserve.repair(&dir), None);

        for (path, left) in [(dir.event_outbox(), 24), (dir.event_outbox(), 24), (dir.journal(), 0)]
        {
            reserve.write_file(&path, 1, || Err(Errno::NOSPC.into())).expect_err("a full disk");
            assert_eq!(reserve.files().filter(|file| file.exists()).count(), left);
        }
    }

    #[test]
    fn the_reserve_is_used_only_for_small_writes_on_a_full_disk_and_is_refilled() {
        let root = tempfile::tempdir().expect("a directory");
        let reserve = Reserve::of(root.path());
        let dir = MinionDataDir::at(Arc::new(SystemDisk), root.path());
        let left = || reserve.files().filter(|file| file.exists()).count();

        // In each case, the write fails with `errno` until two reserve files are gone.
        for (errno, len, spent) in [
            (Errno::NOSPC, 1, 2),
            (Errno::DQUOT, 1, 2),
            (Errno::ROFS, 1, 0),
            (Errno::NOSPC, usize::MAX, 0),
        ] {
            assert_eq!((reserve.repair(&dir), left()), (None, FILES));
            let written = reserve.write_using_reserve(len, || {
                if left() > FILES - 2 { Err(errno.into()) } else { Ok(()) }
            });
            assert_eq!((written.is_ok(), FILES - left()), (spent > 0, spent), "{errno}");
        }
    }
}
