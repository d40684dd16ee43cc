//! The private directory into which a login has copied this program.
//!
//! The login's script has checked the directory, but another command's `--wipe` can remove it
//! before this program runs. In a place like `/tmp`, any user can then take its name. The program
//! therefore checks the path again, and holds a shared lock on the directory that it has checked. A
//! wipe needs the exclusive lock, and no directory above one that exists can be removed.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

/// The maximum number of attempts to open the directory, which a concurrent `--wipe` can remove.
const ATTEMPTS_MAX: usize = 8;

/// The bits of a mode that let the group or other users write.
const WRITABLE_BY_OTHERS: u32 = 0o022;

/// The program's directory, which no other user can replace while this value exists.
pub(super) struct ProgramDir {
    path: PathBuf,
    /// The open directory. It has a shared lock, unless the file system has no locks.
    file: File,
}

impl ProgramDir {
    /// Opens and locks the directory of the running program.
    ///
    /// Fails with a message for the operator if its path is unknown, or as [`Self::hold`] does.
    pub(super) fn hold_own() -> Result<Self, String> {
        let program = std::env::current_exe().map_err(|error| {
            format!("cannot find the directory of the program: {error}; mount /proc on the host")
        })?;
        Self::hold(program.parent().unwrap_or(&program))
    }

    /// Opens the directory at `path`, and takes a shared lock on it. Creates the directory again if
    /// a wipe has removed it. `path` must be absolute and contain no symbolic links.
    ///
    /// Fails with a message for the operator if it cannot be opened, or is not private.
    pub(super) fn hold(path: &Path) -> Result<Self, String> {
        let mut result = Self::open(path);
        for _ in 1..ATTEMPTS_MAX {
            if result.as_ref().is_err_and(|error| error.kind() == ErrorKind::NotFound) {
                result = Self::open(path);
            }
        }
        result.map_err(|error| {
            format!("cannot use the directory {}: {error}; try again", path.display())
        })
    }

    /// Returns the path of the directory.
    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Trades the shared lock for the exclusive one. Returns `false`, and holds no lock, if another
    /// process uses the directory. Another wipe may remove the directory in between, so the caller
    /// has to check [`Self::is_in_place`].
    pub(super) fn lock_exclusively(&self) -> bool {
        // Each process gives up its shared lock first, so the last of several succeeds.
        let _ = self.file.unlock();
        !matches!(self.file.try_lock(), Err(TryLockError::WouldBlock))
    }

    /// Returns whether the path still leads to the open directory.
    pub(super) fn is_in_place(&self) -> bool {
        let identity = |metadata: fs::Metadata| (metadata.dev(), metadata.ino());
        let named = fs::symlink_metadata(&self.path).map(identity);
        self.file.metadata().map(identity).is_ok_and(|open| named.is_ok_and(|named| named == open))
    }

    /// Makes one attempt to hold `path`. Fails with `NotFound` if a wipe has interfered.
    fn open(path: &Path) -> io::Result<Self> {
        let user = rustix::process::geteuid().as_raw();
        let exposed = |dir: &Path| io::Error::other(format!("{} is not private", dir.display()));

        // Go downwards, so that nothing is created inside another user's directory.
        let ancestors: Vec<&Path> = path.ancestors().collect();
        for dir in ancestors.into_iter().rev() {
            if let Err(error) = DirBuilder::new().mode(0o700).create(dir)
                && error.kind() != ErrorKind::AlreadyExists
                && !dir.exists()
            {
                return Err(error);
            }

            let metadata = fs::symlink_metadata(dir)?;
            if !metadata.is_dir() || ![0, user].contains(&metadata.uid()) {
                return Err(exposed(dir));
            }
        }

        let held = Self { path: path.into(), file: File::open(path)? };
        let metadata = held.file.metadata()?;
        if metadata.uid() != user || metadata.mode() & WRITABLE_BY_OTHERS != 0 {
            return Err(exposed(path));
        }

        // Taking the shared lock waits for a wipe that is in progress.
        let _ = held.file.lock_shared();
        if held.is_in_place() { Ok(held) } else { Err(ErrorKind::NotFound.into()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::{PermissionsExt, chown, symlink};

    #[test]
    fn a_directory_that_a_wipe_has_removed_is_created_again() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("new/thin");

        let held = ProgramDir::hold(&path).unwrap();

        assert!(held.is_in_place());
        assert_eq!(path.metadata().unwrap().mode() & 0o777, 0o700);
    }

    #[test]
    fn a_name_that_another_user_has_taken_is_refused() {
        let root = tempfile::tempdir().unwrap();
        let path = |name: &str| root.path().join(name);
        for name in ["own", "open", "foreign"] {
            fs::create_dir(path(name)).unwrap();
        }
        symlink(path("own"), path("link")).unwrap();
        fs::set_permissions(path("open"), fs::Permissions::from_mode(0o777)).unwrap();

        // Only root can change the owner of a directory.
        let mut names = vec!["link", "link/thin", "open"];
        if chown(path("foreign"), Some(54_321), None).is_ok() {
            names.extend(["foreign", "foreign/thin"]);
        }

        for name in names {
            let error = ProgramDir::hold(&path(name)).err().unwrap();
            assert!(error.contains("is not private"), "{name}: {error}");
        }
        assert!(!path("own/thin").exists() && !path("foreign/thin").exists());
    }
}
