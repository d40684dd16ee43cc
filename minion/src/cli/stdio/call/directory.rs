//! The directory in which calls without a cluster keep their cache of files and their records.
//!
//! It is apart from the data directory of an installed agent, which may serve another id and
//! another state tree. Only the lock of state runs is shared, so that two runs never overlap.

use crate::cli::stdio::program_dir::ProgramDir;
use crate::config::DATA_DIR_DEFAULT;
use crate::config::source::Configured;
use crate::dir::{MinionDataDir, RUN_LOCK_FILE};
use saltern_states::StateSettings;
use saltern_system::disk::SystemDisk;
use std::fs::{self, DirBuilder};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The name of the data directory of calls, which is next to the program. The name begins with
/// `saltern-`, because `thin_dir` may also hold unrelated files.
const DATA_DIR: &str = "saltern-call";

/// The minimum number of hexadecimal digits at the end of the name of an uploaded program.
const PROGRAM_ID_DIGITS_MIN: usize = 16;

/// The marker file that exists if an SSH login created the directory. Each such login appends a
/// line with the number of parent directories that it also created.
const CREATED_FILE: &str = "saltern-created";

/// The file to which standard error is redirected if the SSH login has a terminal.
const ERRORS_FILE: &str = "saltern-errors";

/// The private directory into which the caller has copied this program.
pub(super) struct CallDirectory {
    parent: ProgramDir,
    data: MinionDataDir,
}

impl CallDirectory {
    /// Returns the directory of the running program.
    ///
    /// Fails with a message for the operator if it is unknown, or no longer private.
    pub(super) fn beside_program() -> Result<Self, String> {
        ProgramDir::hold_own().map(Self::new)
    }

    /// Returns the data directory.
    pub(super) fn data(&self) -> &MinionDataDir {
        &self.data
    }

    /// Moves the cache into the data directory, so that a wipe removes it, and sets `thin_dir`.
    pub(super) fn configure(&self, settings: &mut StateSettings) {
        settings.cache_dir = Some(self.data.root().join("cache"));
        settings.options.insert("thin_dir".into(), self.parent.path().to_string_lossy().into());
    }

    /// Removes the uploaded programs and the data of calls. Also removes the directories that were
    /// created for them, unless those contain other files. Returns `false`, and removes nothing, if
    /// another call is running.
    ///
    /// Fails with a message for the operator if a file cannot be removed.
    pub(super) fn wipe(self) -> Result<bool, String> {
        if !self.parent.lock_exclusively() {
            return Ok(false);
        }

        // If another call has just removed the directory, its name may belong to another user.
        if !self.parent.is_in_place() {
            return Ok(true);
        }

        let parent = self.parent.path();
        let note = fs::read_to_string(parent.join(CREATED_FILE)).unwrap_or_default();
        let created_parents = note.lines().filter_map(|line| line.parse::<usize>().ok()).max();
        let created = created_parents.map_or(0, |parents| parents.saturating_add(1));

        // On a file system without locks, another call may be wiping at the same time.
        let unless_missing = |result: io::Result<()>| match result {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            other => other,
        };
        let remove = || -> io::Result<()> {
            unless_missing(fs::remove_dir_all(self.data.root()))?;
            for entry in fs::read_dir(parent)? {
                let entry = entry?;
                let name = entry.file_name().to_string_lossy().into_owned();
                if is_uploaded_program(&name) || name == CREATED_FILE || name == ERRORS_FILE {
                    unless_missing(fs::remove_file(entry.path()))?;
                }
            }
            Ok(())
        };
        unless_missing(remove()).map_err(|error| {
            format!("cannot wipe {}: {error}; remove it by hand", parent.display())
        })?;

        for directory in parent.ancestors().take(created) {
            if fs::remove_dir(directory).is_err() {
                break;
            }
        }
        Ok(true)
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

    fn new(parent: ProgramDir) -> Self {
        let data = MinionDataDir::at(Arc::new(SystemDisk), parent.path().join(DATA_DIR));
        Self { parent, data }
    }
}

/// Returns the data directory of the agent on this host, whether or not there is one.
pub(super) fn agent_data_dir() -> PathBuf {
    let configured = Configured::read(None, None).keys.data_dir;
    configured.as_deref().unwrap_or(DATA_DIR_DEFAULT).into()
}

/// Returns whether `name` has the form `saltern-minion-ARCHITECTURE-ID` of an uploaded program. A
/// package or program that an operator downloaded does not match, nor does an upload in progress.
fn is_uploaded_program(name: &str) -> bool {
    let parts = name.strip_prefix("saltern-minion-").and_then(|rest| rest.split_once('-'));
    parts.is_some_and(|(_, id)| {
        id.len() >= PROGRAM_ID_DIGITS_MIN && id.bytes().all(|byte| byte.is_ascii_hexdigit())
    })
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

    fn directory_at(path: &Path) -> CallDirectory {
        CallDirectory::new(ProgramDir::hold(path).unwrap())
    }

    #[test]
    fn the_run_lock_is_shared_only_while_an_agent_has_a_directory() {
        let parent = tempfile::tempdir().unwrap();
        let agent = parent.path().join("agent");
        let target_of_lock = || {
            let directory = directory_at(parent.path());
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
        let others = [
            "call/notes",
            "saltern-minion-0.1.0-1.x86_64.rpm",
            "saltern-minion-x86_64",
            "saltern-upload.a1B2c3",
        ];
        fs::create_dir(parent.path().join("call")).unwrap();
        for name in others.into_iter().chain(["saltern-minion-x86_64-ba7816bf8f01cfea"]) {
            fs::write(parent.path().join(name), "").unwrap();
        }
        let directory = directory_at(parent.path());
        directory.create(Path::new("/missing")).unwrap();

        assert_eq!(directory.wipe(), Ok(true));

        assert!(others.iter().all(|name| parent.path().join(name).exists()));
        assert_eq!(fs::read_dir(parent.path()).unwrap().count(), others.len());
    }

    #[test]
    fn only_the_last_call_wipes_and_keeps_a_directory_that_no_login_has_created() {
        let parent = tempfile::tempdir().unwrap();
        let running = directory_at(parent.path());
        running.create(Path::new("/missing")).unwrap();

        assert_eq!(directory_at(parent.path()).wipe(), Ok(false));
        assert!(running.data().root().exists());

        assert_eq!(running.wipe(), Ok(true));
        assert_eq!(fs::read_dir(parent.path()).unwrap().count(), 0);
    }

    #[test]
    fn a_wipe_removes_only_the_parents_that_the_login_has_created() {
        let root = tempfile::tempdir().unwrap();
        let thin_dir = root.path().join("old/new/thin");
        fs::create_dir_all(&thin_dir).unwrap();
        fs::write(thin_dir.join(CREATED_FILE), "1\n0\n").unwrap();

        directory_at(&thin_dir).wipe().unwrap();

        assert_eq!(fs::read_dir(root.path().join("old")).unwrap().count(), 0);
    }

    #[test]
    fn a_directory_that_cannot_be_created_or_wiped_is_named() {
        let parent = tempfile::tempdir().unwrap();
        fs::write(parent.path().join(DATA_DIR), "").unwrap();
        let directory = directory_at(parent.path());

        let error = directory.create(Path::new("/missing")).err();

        assert!(error.unwrap().starts_with("cannot prepare the data directory /"));
        assert!(directory.wipe().unwrap_err().starts_with("cannot wipe /"));
    }

    #[test]
    fn a_wipe_leaves_a_directory_alone_that_has_taken_the_name() {
        let root = tempfile::tempdir().unwrap();
        let thin_dir = root.path().join("thin");
        let directory = directory_at(&thin_dir);
        fs::remove_dir(&thin_dir).unwrap();
        fs::create_dir_all(thin_dir.join(DATA_DIR)).unwrap();

        assert_eq!(directory.wipe(), Ok(true));

        assert!(thin_dir.join(DATA_DIR).exists());
    }
}
