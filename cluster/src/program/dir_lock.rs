//! Allows only one command at a time to use a data directory.
//!
//! The lock is an `flock` on the directory itself, so the kernel releases it when the process
//! exits.

use rustix::fs::{FlockOperation, flock};
use std::fs::File;
use std::io::{Error, ErrorKind};
use std::path::{Path, PathBuf};

/// An exclusive lock on a master's data directory, which is released on drop.
#[derive(Debug)]
pub struct DataDirLock(
    #[expect(dead_code, reason = "the lock lives as long as the descriptor")] Option<File>,
);

/// The reason why a data directory could not be locked.
#[derive(Debug, thiserror::Error)]
pub enum DataDirLockError {
    /// Another process holds the lock.
    #[error(
        "{dir} is in use by a running master or another saltern-master command; stop that process \
         first"
    )]
    InUse {
        /// The data directory.
        dir: PathBuf,
    },
    /// The directory cannot be opened or locked.
    #[error(
        "cannot lock the data directory {dir}: {source}; check that it exists and that this user \
         can read and write it"
    )]
    Directory {
        /// The data directory.
        dir: PathBuf,
        /// The error from the operating system.
        source: Error,
    },
}

impl DataDirLockError {
    /// Returns the exit code for this error: 75 if a retry may succeed, and 78 if the directory is
    /// unusable.
    pub fn exit_code(&self) -> u8 {
        match self {
            Self::InUse { .. } => 75,
            Self::Directory { .. } => 78,
        }
    }
}

impl DataDirLock {
    /// Locks the data directory `dir` without waiting. Succeeds without a lock if the directory
    /// does not exist or its file system does not support locks.
    ///
    /// Fails if another process holds the lock or the directory cannot be opened.
    pub fn acquire(dir: &Path) -> Result<Self, DataDirLockError> {
        let refuse = |source: Error| DataDirLockError::Directory { dir: dir.into(), source };
        let file = match File::open(dir) {
            Ok(file) => file,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Self(None)),
            Err(error) => return Err(refuse(error)),
        };

        match flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => Ok(Self(Some(file))),
            Err(rustix::io::Errno::WOULDBLOCK) => Err(DataDirLockError::InUse { dir: dir.into() }),
            // The file system does not support locks. The store's own lock, which is taken later,
            // has to suffice.
            Err(rustix::io::Errno::NOSYS | rustix::io::Errno::NOTSUP) => Ok(Self(None)),
            Err(error) => Err(refuse(error.into())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lock_is_exclusive_until_it_is_dropped() {
        let home = tempfile::tempdir().expect("a directory");
        let first = DataDirLock::acquire(home.path()).expect("free");
        let second = DataDirLock::acquire(home.path()).expect_err("taken");
        assert_eq!(second.exit_code(), 75);
        assert!(second.to_string().contains(&home.path().display().to_string()), "{second}");

        drop(first);
        DataDirLock::acquire(home.path()).expect("free again");
        DataDirLock::acquire(&home.path().join("absent")).expect("nothing to take");
    }
}
