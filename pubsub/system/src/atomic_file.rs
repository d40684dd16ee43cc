//! Replaces a file atomically, so that a reader sees either the old content or all of the new.
//!
//! ```text
//!   create a temporary file ─▶ write ─▶ sync it ─▶ rename it ─▶ sync the directory
//! ```
//!
//! The temporary file must be on the file system of its destination. It is created without
//! following links, and is removed if any step before the rename fails. A link at the destination
//! is replaced, not followed. The owner and mode of the old file are not inherited.
//!
//! Links in the directories of a path are followed. A file at a path that a job has chosen is
//! therefore written through `saltern_host`, which works on directory descriptors.

use saltern_wire::testing::planted::{self, Planted};
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

/// The mode of a file that only its owner may read and write.
pub const PRIVATE_MODE: u32 = 0o600;

/// The mode of a file whose permissions only the umask restricts, as with [`File::create`].
pub const UMASK_MODE: u32 = 0o666;

/// A temporary file that replaces another file when it is committed. Dropping it removes it.
#[derive(Debug)]
#[must_use = "the file is removed unless it is committed"]
pub struct AtomicFile {
    file: File,
    name: TemporaryName,
}

/// An [`AtomicFile`] whose content is on the disk. Dropping it removes it.
#[derive(Debug)]
#[must_use = "the file is removed unless it is committed"]
pub struct SyncedFile(AtomicFile);

/// The step of a replacement that failed, and the path that it failed on.
#[derive(Debug, thiserror::Error)]
#[error("{}: {cause}", path.display())]
pub struct ReplaceError {
    /// The step that failed.
    pub step: Step,
    /// The path that `step` names.
    pub path: PathBuf,
    /// The error of the operating system.
    pub cause: io::Error,
}

/// A step of a replacement. The destination is unchanged unless the last one fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// Creating or writing the temporary file.
    Write,
    /// Syncing the temporary file.
    SyncFile,
    /// Renaming to the destination.
    Rename,
    /// Syncing the directory of the destination.
    SyncDirectory,
}

/// A guard that removes a temporary file unless it has been renamed.
#[derive(Debug)]
struct TemporaryName {
    path: PathBuf,
    is_renamed: bool,
}

impl AtomicFile {
    /// Creates a private temporary file with a random name in `dir`. Concurrent writers do not
    /// disturb each other, but a crash leaves the file behind.
    ///
    /// Fails if the file cannot be created.
    pub fn random_in(dir: &Path) -> io::Result<Self> {
        Self::random_with_prefix_in(".tmp", dir)
    }

    /// Does the same as [`Self::random_in`], with a name that begins with `prefix`.
    pub fn random_with_prefix_in(prefix: &str, dir: &Path) -> io::Result<Self> {
        let (file, path) = tempfile::NamedTempFile::with_prefix_in(prefix, dir)?.keep()?;
        Ok(Self::adopt(file, &path))
    }

    /// Creates the temporary file `temporary` with `mode`, less the umask. It replaces a file that
    /// a crash has left there, so only one writer may use that path at a time.
    ///
    /// Fails if the file cannot be created.
    pub fn named(temporary: &Path, mode: u32) -> Result<Self, ReplaceError> {
        // Remove any file that an interrupted write left, and then create a new one without
        // following links. The directory's owner may have fewer privileges than this process, and
        // must not be able to make it overwrite another file.
        match fs::remove_file(temporary) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                return Err(Step::Write.failed_on(temporary)(error));
            }
            Ok(()) | Err(_) => {}
        }

        let opened = File::options().write(true).create_new(true).mode(mode).open(temporary);
        Ok(Self::adopt(opened.map_err(Step::Write.failed_on(temporary))?, temporary))
    }

    /// Takes over `file`, which is open at `temporary`, such as a download that has been resumed.
    pub fn adopt(file: File, temporary: &Path) -> Self {
        Self { file, name: TemporaryName { path: temporary.to_owned(), is_renamed: false } }
    }

    /// Returns the open file, to stream into it, lock it or set its mode.
    pub fn file(&mut self) -> &mut File {
        &mut self.file
    }

    /// Returns the path that the file has until it is committed.
    pub fn temporary_path(&self) -> &Path {
        &self.name.path
    }

    /// Appends `bytes`. Fails on an I/O error.
    pub fn write_all(&mut self, bytes: &[u8]) -> Result<(), ReplaceError> {
        self.file.write_all(bytes).map_err(Step::Write.failed_on(&self.name.path))
    }

    /// Replaces `path` durably: once this has returned, the change survives a power cut. Returns
    /// the file, which is still open.
    ///
    /// Fails on an I/O error.
    pub fn commit(self, path: &Path) -> Result<File, ReplaceError> {
        self.sync()?.commit(path)
    }

    /// Does the first half of [`Self::commit`], for a caller that has work to do before the rename.
    pub fn sync(self) -> Result<SyncedFile, ReplaceError> {
        self.file.sync_all().map_err(Step::SyncFile.failed_on(&self.name.path))?;
        Ok(SyncedFile(self))
    }

    /// Replaces `path` without waiting for the disk. After a power cut, `path` may have the old
    /// content or a part of the new. Returns the file, which is still open.
    ///
    /// Fails if the file cannot be renamed.
    #[expect(clippy::disallowed_methods, reason = "this is the replacement that others use")]
    pub fn commit_unsynced(mut self, path: &Path) -> Result<File, ReplaceError> {
        fs::rename(&self.name.path, path).map_err(Step::Rename.failed_on(path))?;
        self.name.is_renamed = true;
        Ok(self.file)
    }
}

impl SyncedFile {
    /// Does the second half of [`AtomicFile::commit`].
    pub fn commit(self, path: &Path) -> Result<File, ReplaceError> {
        let file = self.0.commit_unsynced(path)?;

        // Sync the directory to make the rename durable, unless a test has enabled the deliberate
        // bug that skips this.
        if !planted::is(Planted::RenameWithoutDirsync) {
            let dir = dir_of(path);
            let synced = File::open(dir).and_then(|dir| dir.sync_all());
            synced.map_err(Step::SyncDirectory.failed_on(dir))?;
        }
        Ok(file)
    }
}

impl ReplaceError {
    /// Converts this into an I/O error whose message begins with the path.
    pub fn with_path(self) -> io::Error {
        io::Error::new(self.cause.kind(), self.to_string())
    }
}

/// Keeps only the cause, for callers whose own messages name the file.
impl From<ReplaceError> for io::Error {
    fn from(error: ReplaceError) -> Self {
        error.cause
    }
}

impl Step {
    /// Returns a function that reports an I/O error as a failure of this step on `path`.
    fn failed_on(self, path: &Path) -> impl FnOnce(io::Error) -> ReplaceError {
        move |cause| ReplaceError { step: self, path: path.to_owned(), cause }
    }
}

impl Drop for TemporaryName {
    fn drop(&mut self) {
        // A partial file could occupy the last free space. The error that interrupted the
        // replacement matters more than a failure to clean up.
        if !self.is_renamed {
            let _ = fs::remove_file(&self.path);
        }
    }
}

/// Returns the directory that contains `path`, which is `.` for a bare file name.
pub(crate) fn dir_of(path: &Path) -> &Path {
    path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::{PermissionsExt, symlink};

    fn count_files(dir: &Path) -> usize {
        fs::read_dir(dir).unwrap().count()
    }

    #[test]
    fn the_destination_changes_only_with_the_commit() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        fs::write(&path, "old").unwrap();

        let mut new = AtomicFile::random_in(dir.path()).unwrap();
        new.write_all(b"new").unwrap();
        let synced = new.sync().unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"old");
        synced.commit(&path).unwrap();

        assert_eq!(fs::read(&path).unwrap(), b"new");
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, PRIVATE_MODE);
        assert_eq!(count_files(dir.path()), 1);
    }

    #[test]
    fn a_file_that_is_not_committed_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        let unreachable = dir.path().join("missing/file");

        drop(AtomicFile::random_in(dir.path()).unwrap());
        let error = AtomicFile::random_in(dir.path()).unwrap().commit(&unreachable).unwrap_err();

        assert_eq!((error.step, error.path), (Step::Rename, unreachable));
        assert_eq!(count_files(dir.path()), 0);
    }

    #[test]
    fn links_at_both_names_are_replaced_and_not_followed() {
        let dir = tempfile::tempdir().unwrap();
        let [victim, temporary, path] =
            ["victim", "part", "file"].map(|name| dir.path().join(name));
        fs::write(&victim, "intact").unwrap();
        symlink(&victim, &temporary).unwrap();
        symlink(&victim, &path).unwrap();

        let mut new = AtomicFile::named(&temporary, PRIVATE_MODE).unwrap();
        new.write_all(b"new").unwrap();
        new.commit(&path).unwrap();

        assert_eq!(fs::read(&victim).unwrap(), b"intact");
        assert_eq!(fs::read(&path).unwrap(), b"new");
    }
}
