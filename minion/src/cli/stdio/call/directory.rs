//! The directory in which calls without a cluster keep their cache of files and their records.
//!
//! It is apart from the data directory of an installed agent, which may serve another id and
//! another state tree. Only the lock of state runs is shared, so that two runs never overlap.

use crate::config::DATA_DIR_DEFAULT;
use crate::config::source::Configured;
use crate::dir::{MinionDataDir, RUN_LOCK_FILE};
use saltern_system::disk::SystemDisk;
use std::fs::{self, DirBuilder};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The name of the data directory of calls, beside the program.
const DATA_DIR: &str = "call";

/// The beginnings of the names of the programs and of unfinished uploads.
const PROGRAM_PREFIXES: [&str; 2] = ["saltern-minion-", "upload."];

/// The private directory into which the caller has copied this program.
pub(super) struct CallDirectory {
    parent: PathBuf,
    data: MinionDataDir,
}

impl CallDirectory {
    /// Returns the directory of the running program.
    ///
    /// Fails with a message for the operator if the program's path is unknown.
    pub(super) fn beside_program() -> Result<Self, String> {
        let program = std::env::current_exe().map_err(|error| {
            format!("cannot find the directory of the program: {error}; mount /proc on the host")
        })?;
        Ok(Self::at(program.parent().unwrap_or(&program)))
    }

    /// Returns the data directory.
    pub(super) fn data(&self) -> &MinionDataDir {
        &self.data
    }

    /// Removes the programs and the data of calls, and their directory unless it holds more.
    ///
    /// Fails with a message for the operator if a file cannot be removed.
    pub(super) fn wipe(&self) -> Result<(), String> {
        let remove = || -> io::Result<()> {
            if self.data.root().try_exists()? {
                fs::remove_dir_all(self.data.root())?;
            }
            for entry in fs::read_dir(&self.parent)? {
                let entry = entry?;
                let name = entry.file_name().to_string_lossy().into_owned();
                if PROGRAM_PREFIXES.iter().any(|prefix| name.starts_with(prefix)) {
                    fs::remove_file(entry.path())?;
                }
            }
            Ok(())
        };

        remove().map_err(|error| {
            format!("cannot wipe {}: {error}; remove it by hand", self.parent.display())
        })?;
        let _ = fs::remove_dir(&self.parent);
        Ok(())
    }

    /// Creates the data directory if it is missing. `agent_dir` is where an agent would keep its
    /// data.
    ///
    /// Fails with a message for the operator if it cannot be created.
    pub(super) fn create(&self, agent_dir: &Path) -> Result<(), String> {
        let root = self.data.root();
        let created = DirBuilder::new().recursive(true).mode(0o700).create(root);
        created.and_then(|()| share_run_lock(root, agent_dir)).map_err(|error| {
            format!(
                "cannot prepare the data directory {}: {error}; free some space, or set thin_dir",
                root.display()
            )
        })
    }

    fn at(parent: &Path) -> Self {
        let data = MinionDataDir::at(Arc::new(SystemDisk), parent.join(DATA_DIR));
        Self { parent: parent.into(), data }
    }
}

/// Returns the data directory of the agent on this host, whether or not there is one.
pub(super) fn agent_data_dir() -> PathBuf {
    let configured = Configured::read(None, None).keys.data_dir;
    configured.as_deref().unwrap_or(DATA_DIR_DEFAULT).into()
}

/// Makes the run lock in `root` a link to that in `agent_dir`, if this user owns such a directory.
fn share_run_lock(root: &Path, agent_dir: &Path) -> io::Result<()> {
    let user = rustix::process::geteuid().as_raw();
    let has_agent = agent_dir.metadata().is_ok_and(|dir| dir.is_dir() && dir.uid() == user);
    let wanted = has_agent.then(|| agent_dir.join(RUN_LOCK_FILE));
    let lock = root.join(RUN_LOCK_FILE);
    if fs::read_link(&lock).ok() == wanted {
        return Ok(());
    }

    // Another call may be making the same change.
    let _ = fs::remove_file(&lock);
    match wanted.map(|target| symlink(target, &lock)) {
        Some(Err(error)) if error.kind() != ErrorKind::AlreadyExists => Err(error),
        Some(_) | None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_run_lock_is_shared_only_while_an_agent_has_a_directory() {
        let parent = tempfile::tempdir().unwrap();
        let agent = parent.path().join("agent");
        let target_of_lock = || {
            let directory = CallDirectory::at(parent.path());
            directory.create(&agent).unwrap();
            fs::read_link(directory.data().root().join(RUN_LOCK_FILE)).ok()
        };

        fs::create_dir(&agent).unwrap();
        assert_eq!(target_of_lock(), Some(agent.join(RUN_LOCK_FILE)));

        fs::remove_dir(&agent).unwrap();
        assert_eq!(target_of_lock(), None);
    }

    #[test]
    fn a_wipe_keeps_the_files_of_others() {
        let parent = tempfile::tempdir().unwrap();
        for name in ["saltern-minion-x86_64-1", "notes"] {
            fs::write(parent.path().join(name), "").unwrap();
        }
        let directory = CallDirectory::at(parent.path());
        directory.create(Path::new("/missing")).unwrap();

        directory.wipe().unwrap();

        let names = fs::read_dir(parent.path()).unwrap().map(|entry| entry.unwrap().file_name());
        assert_eq!(Vec::from_iter(names), ["notes"]);
    }

    #[test]
    fn a_directory_that_cannot_be_created_or_wiped_is_named() {
        let directory = CallDirectory::at(Path::new("/dev/null"));

        let error = directory.create(Path::new("/missing")).err();

        let expected = "cannot prepare the data directory /dev/null/call";
        assert!(error.unwrap().starts_with(expected));
        assert!(directory.wipe().unwrap_err().starts_with("cannot wipe /dev/null"));
    }
}
