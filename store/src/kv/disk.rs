//! Operations on plain files, such as those of snapshots, on a real file system.
//!
//! Everything that must survive a crash is fsynced here: first the file, then its directory.

use super::FixedFile;
use crate::error::StoreError;
use rustix::fs::{FlockOperation, fcntl_lock};
use rustix::io::Errno;
use saltern_system::atomic_file::{AtomicFile, PRIVATE_MODE, ReplaceError, Step};
use saltern_wire::testing::planted::{self, Planted};
use std::fs::{self, File, OpenOptions};
use std::io::{ErrorKind, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

/// The maximum size of a file that is overwritten in place, in bytes. The file that records how far
/// the Raft log was synced is such a file, and has 8192 bytes.
const FIXED_BYTES_MAX: usize = 64 * 1024;

/// Creates `dir` and its parents with mode 0700, and checks that `dir` is writable and readable.
///
/// Fails with [`StoreError::Directory`] if the path is unusable, or with a more specific error if
/// the disk is full or faulty.
pub(crate) fn make_dir(dir: &Path) -> Result<(), StoreError> {
    // A full or faulty disk keeps its specific error. Only other errors suggest that the path
    // itself was badly chosen.
    let to_store_error = |source: std::io::Error| {
        let classified = StoreError::file("creating a file", dir, &source);
        let is_bad_path = matches!(classified, StoreError::Engine { .. });
        if is_bad_path {
            StoreError::Directory { path: dir.to_path_buf(), source }
        } else {
            classified
        }
    };

    let mut builder = fs::DirBuilder::new();
    builder.recursive(true);
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
    builder.create(dir).map_err(to_store_error)?;

    let probe = dir.join(".writable");
    File::create(&probe).and_then(|_| fs::remove_file(&probe)).map_err(to_store_error)?;
    fs::read_dir(dir).map_err(to_store_error)?;
    Ok(())
}

/// Returns the sorted names in `dir`, or an empty list if `dir` does not exist.
///
/// Fails on any other I/O error.
pub(crate) fn list(dir: &Path) -> Result<Vec<String>, StoreError> {
    let fail = |error: &std::io::Error| StoreError::file("listing a directory", dir, error);
    let entries = match fs::read_dir(dir) {
        Ok(entries) => entries,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(fail(&error)),
    };
    let mut names = Vec::new();
    for entry in entries {
        let entry = entry.map_err(|error| fail(&error))?;
        names.push(entry.file_name().to_string_lossy().into_owned());
    }

    names.sort_unstable();
    Ok(names)
}

/// Returns the length of a file in bytes, or `None` if `path` is missing or not a regular file.
///
/// Fails on any other I/O error.
pub(crate) fn file_len(path: &Path) -> Result<Option<u64>, StoreError> {
    match fs::metadata(path) {
        Ok(metadata) if metadata.is_file() => Ok(Some(metadata.len())),
        Ok(_) => Ok(None),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(StoreError::file("reading a file's length", path, &error)),
    }
}

/// Reads up to `len` bytes of a file, starting at `offset`.
///
/// Fails if the file is missing or unreadable.
pub(crate) fn read_file(path: &Path, offset: u64, len: usize) -> Result<Vec<u8>, StoreError> {
    let read = || {
        let mut file = File::open(path)?;
        file.seek(SeekFrom::Start(offset))?;
        let mut bytes = Vec::with_capacity(len.min(1 << 20));
        file.take(len as u64).read_to_end(&mut bytes)?;
        Ok(bytes)
    };
    read().map_err(|error: std::io::Error| StoreError::file("reading a file", path, &error))
}

/// Appends `bytes` to a file, creating it with mode 0600 if necessary. Does not sync.
///
/// Fails on an I/O error.
pub(crate) fn append_file(path: &Path, bytes: &[u8]) -> Result<(), StoreError> {
    let mut options = OpenOptions::new();
    options.create(true).append(true);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    let write = || options.open(path)?.write_all(bytes);
    write().map_err(|error| StoreError::file("writing a file", path, &error))
}

/// Calls fsync on a file or a directory.
///
/// Fails if `path` cannot be opened or synced.
pub(crate) fn sync(path: &Path) -> Result<(), StoreError> {
    File::open(path)
        .and_then(|file| file.sync_all())
        .map_err(|error| StoreError::file("syncing", path, &error))
}

/// Replaces a file atomically and durably. Writes and syncs a temporary file, renames it to `path`,
/// and then syncs the directory.
///
/// Fails on an I/O error.
pub(crate) fn replace_file(path: &Path, bytes: &[u8]) -> Result<(), StoreError> {
    let mut temp_path = path.as_os_str().to_owned();
    temp_path.push(".new");
    let temp_path = Path::new(&temp_path);

    let replace = || {
        let mut new = AtomicFile::named(temp_path, PRIVATE_MODE)?;
        new.write_all(bytes)?;
        new.commit(path)
    };
    replace().map(drop).map_err(|ReplaceError { step, path, cause }| match step {
        Step::Write => StoreError::file("writing a file", &path, &cause),
        Step::SyncFile | Step::SyncDirectory => StoreError::file("syncing", &path, &cause),
        Step::Rename => StoreError::file("renaming", temp_path, &cause),
    })
}

/// Takes the lock on `path`, the lock file that RocksDB holds while it has `dir` open. Dropping the
/// returned file releases the lock.
///
/// Returns `None` if the file does not exist or is on a read-only file system, where no process can
/// have locked it.
///
/// The lock belongs to the whole process. If this process also has `dir` open, dropping the file
/// releases RocksDB's lock too.
///
/// Fails with [`StoreError::Locked`] if another process holds the lock.
pub(crate) fn lock_instance(dir: &Path, path: &Path) -> Result<Option<File>, StoreError> {
    let file = match OpenOptions::new().write(true).open(path) {
        Ok(file) => file,
        Err(error)
            if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::ReadOnlyFilesystem) =>
        {
            return Ok(None);
        }
        Err(error) => return Err(StoreError::file("opening a file", path, &error)),
    };

    match fcntl_lock(&file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(Some(file)),
        Err(Errno::ACCESS | Errno::AGAIN) => Err(StoreError::Locked { path: dir.to_path_buf() }),
        Err(error) => Err(StoreError::file("locking a file", path, &error.into())),
    }
}

/// A [`FixedFile`] on the real file system: an open file that is overwritten in place.
pub(crate) struct DiskFixedFile {
    file: File,
    path: PathBuf,
}

impl DiskFixedFile {
    /// Opens a file for reading and writing. Returns `None` if it does not exist.
    ///
    /// Fails on any other I/O error.
    pub(crate) fn open(path: &Path) -> Result<Option<Self>, StoreError> {
        match OpenOptions::new().read(true).write(true).open(path) {
            Ok(file) => Ok(Some(Self { file, path: path.to_path_buf() })),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(StoreError::file("opening a file", path, &error)),
        }
    }
}

impl FixedFile for DiskFixedFile {
    fn read(&self) -> Result<Vec<u8>, StoreError> {
        read_file(&self.path, 0, FIXED_BYTES_MAX)
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> Result<(), StoreError> {
        let written = self.file.write_all_at(bytes, offset);
        written.map_err(|error| StoreError::file("overwriting a file", &self.path, &error))
    }

    fn sync(&self) -> Result<(), StoreError> {
        self.file.sync_data().map_err(|error| StoreError::file("syncing", &self.path, &error))
    }
}

/// Renames `from` to `to`, and syncs the parent directory of `to` to make that durable.
///
/// Fails on an I/O error.
#[expect(clippy::disallowed_methods, reason = "this moves the files and directories of snapshots")]
pub(crate) fn rename(from: &Path, to: &Path) -> Result<(), StoreError> {
    fs::rename(from, to).map_err(|error| StoreError::file("renaming", from, &error))?;

    // A test may enable a deliberate bug that skips the sync.
    if planted::is(Planted::RenameWithoutDirsync) {
        return Ok(());
    }
    to.parent().map_or(Ok(()), sync)
}

/// Copies a file without syncing it. RocksDB's table files (`.sst`) are immutable, so they are
/// hard-linked where possible.
///
/// Fails on an I/O error.
pub(crate) fn clone_file(from: &Path, to: &Path) -> Result<(), StoreError> {
    if from.extension().is_some_and(|extension| extension == "sst")
        && fs::hard_link(from, to).is_ok()
    {
        return Ok(());
    }
    fs::copy(from, to).map(drop).map_err(|error| StoreError::file("copying", from, &error))
}

/// Replaces `to` with a durable copy of `from`, a directory that has only regular files. RocksDB's
/// table files (`.sst`) are immutable, so they are hard-linked where possible.
///
/// Fails on an I/O error.
pub(crate) fn clone_dir(from: &Path, to: &Path) -> Result<(), StoreError> {
    remove(to)?;
    make_dir(to)?;

    for name in list(from)? {
        let source = from.join(&name);
        let copy = to.join(&name);
        clone_file(&source, &copy)?;
        sync(&copy)?;
    }

    sync(to)?;
    to.parent().map_or(Ok(()), sync)
}

/// Durably removes a file, or a directory with all its content. Succeeds if `path` is missing.
///
/// Fails on any other I/O error.
pub(crate) fn remove(path: &Path) -> Result<(), StoreError> {
    let removal = match fs::symlink_metadata(path) {
        Ok(metadata) if metadata.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(error) => Err(error),
    };
    match removal {
        Ok(()) => path.parent().map_or(Ok(()), sync),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) => Err(StoreError::file("removing", path, &error)),
    }
}
