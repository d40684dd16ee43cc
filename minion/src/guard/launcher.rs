//! Starts `saltern-minion guard` from the agent's process, unless a guard is already running.
//!
//! Each guard holds a shared lock on the directory of the undo journal. An agent that is restarted
//! again and again therefore does not pile up guards.

use super::process::SYSTEMD_VARIABLES;
use crate::modules::job_processes::JOB_VARIABLE;
use parking_lot::Mutex;
use rustix::fs::{FlockOperation, flock};
use saltern_system::stdio::print_warning;
use std::fs::File;
use std::io;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::thread::{self, JoinHandle};
use std::time::Duration;

/// The time between the end of a guard and the start of the next one. It keeps a guard that always
/// fails from occupying the host.
const RESTART_PAUSE: Duration = Duration::from_secs(3);

/// The owner of the guard processes that one agent starts.
#[derive(Default)]
pub(crate) struct Launcher {
    /// The thread that waits for the latest guard, and then for [`RESTART_PAUSE`].
    watcher: Mutex<Option<JoinHandle<()>>>,
}

impl Launcher {
    /// Starts `program` as the guard of `data_dir`, unless a guard is running or has just ended.
    /// The caller repeats this call while the run is unconfirmed.
    pub(crate) fn ensure_guard(&self, program: &Path, data_dir: &Path) {
        let mut watcher = self.watcher.lock();
        if watcher.as_ref().is_some_and(|watcher| !watcher.is_finished()) || has_guard(data_dir) {
            return;
        }

        let mut command = Command::new(program);
        command.args(["guard", "--data-dir"]).arg(data_dir);
        command.stdin(Stdio::null()).stdout(Stdio::null()).env_remove(JOB_VARIABLE);
        for name in SYSTEMD_VARIABLES {
            command.env_remove(name);
        }

        let guard = command.spawn();
        *watcher = thread::Builder::new().name("guard".into()).spawn(move || watch(guard)).ok();
    }
}

/// Marks this process as a guard of `data_dir`, until the returned file is closed.
pub(crate) fn register_guard(data_dir: &Path) -> io::Result<File> {
    lock_journal_dir(data_dir, FlockOperation::LockShared)
}

fn has_guard(data_dir: &Path) -> bool {
    lock_journal_dir(data_dir, FlockOperation::NonBlockingLockExclusive)
        .is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
}

fn lock_journal_dir(data_dir: &Path, operation: FlockOperation) -> io::Result<File> {
    let dir = File::open(data_dir.join("undo"))?;
    flock(&dir, operation)?;
    Ok(dir)
}

/// Waits for `guard`, which logs its own errors, and then for [`RESTART_PAUSE`].
#[expect(clippy::disallowed_methods, reason = "this thread has nothing else to do")]
fn watch(guard: io::Result<Child>) {
    match guard {
        Ok(mut guard) => drop(guard.wait()),
        Err(error) => print_warning(format_args!(
            "saltern-minion: cannot start the guard of an unconfirmed state run: {error}; retrying"
        )),
    }
    thread::sleep(RESTART_PAUSE);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_guard_is_started_beside_a_running_one() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("undo")).unwrap();
        assert!(!has_guard(dir.path()));

        let _guard = register_guard(dir.path()).unwrap();
        let launcher = Launcher::default();
        launcher.ensure_guard(Path::new("/bin/true"), dir.path());
        assert!(launcher.watcher.lock().is_none());
    }
}
