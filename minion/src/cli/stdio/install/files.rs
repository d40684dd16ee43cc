//! Writes the files of an installation atomically and durably, and only if they differ.

use super::error::InstallError;
use saltern_system::atomic_file::AtomicFile;
use std::fs::{self, Permissions};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

/// The mode of the directories that are created above a file.
const PARENT_MODE: u32 = 0o755;

/// Gives the file at `path` this `content`. Returns whether it was missing or different, in which
/// case it gets `mode`.
pub(super) fn put(path: &Path, content: &[u8], mode: u32) -> Result<bool, InstallError> {
    if fs::read(path).is_ok_and(|old| old == content) {
        return Ok(false);
    }

    replace(path, content, mode)?;
    Ok(true)
}

/// Replaces the file at `path` with one that has `content` and `mode`. A process that is running
/// the old file is not affected.
pub(super) fn replace(path: &Path, mut content: impl Read, mode: u32) -> Result<(), InstallError> {
    let dir = path.parent().unwrap_or(path);
    create_dir(dir, PARENT_MODE)?;

    let mut write = || -> io::Result<()> {
        let mut new = AtomicFile::random_in(dir)?;
        io::copy(&mut content, new.file())?;
        new.file().set_permissions(Permissions::from_mode(mode))?;
        new.commit(path)?;
        Ok(())
    };
    write().map_err(write_error(path))
}

/// Creates a symbolic link at `path` that leads to `target`, unless `path` exists.
pub(super) fn link_unless_present(path: &Path, target: &Path) -> Result<(), InstallError> {
    create_dir(path.parent().unwrap_or(path), PARENT_MODE)?;
    match std::os::unix::fs::symlink(target, path) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
        other => other.map_err(write_error(path)),
    }
}

/// Deletes the file at `path`. Returns whether it existed.
pub(super) fn remove(path: &Path) -> Result<bool, InstallError> {
    // On a read-only file system, even deleting a missing file fails.
    if path.symlink_metadata().is_err() {
        return Ok(false);
    }

    fs::remove_file(path).map_err(write_error(path))?;
    Ok(true)
}

/// Creates `dir` with `mode`, whatever the umask is, unless it exists. Every user may enter the
/// parents that this creates.
pub(super) fn create_dir(dir: &Path, mode: u32) -> Result<(), InstallError> {
    if dir.is_dir() {
        return Ok(());
    }
    if let Some(parent) = dir.parent() {
        create_dir(parent, PARENT_MODE)?;
    }

    fs::create_dir(dir)
        .and_then(|()| fs::set_permissions(dir, Permissions::from_mode(mode)))
        .map_err(write_error(dir))
}

/// Returns a function that turns an I/O error into the failure to write `path`.
pub(super) fn write_error(path: &Path) -> impl Fn(io::Error) -> InstallError {
    let path = path.to_owned();
    move |cause| InstallError::Write { path: path.clone(), cause }
}
