//! Keeps two jobs from working on one machine at the same time.
//!
//! The masters repeat a job whose result they have not received, while the first may still run.
//! Without the lock, both would find no instance, and both would create one.

use saltern_modules::host::cannot;
use saltern_modules::{FunctionError, Host};
use saltern_wire::cloud::MachineId;
use std::collections::BTreeSet;
use std::fs::{self, File, TryLockError};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The time between two attempts to take a lock. A blocking call could not be stopped.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// The lock of one machine. It is released on drop, or when the process dies.
pub(crate) struct MachineLock {
    path: PathBuf,
    _file: File,
}

impl MachineLock {
    /// Waits for the locks of `machines` in `dir`. All jobs take them in the order of the set, so
    /// they cannot deadlock.
    ///
    /// Fails if a file cannot be locked, or if the job is stopped.
    pub fn acquire_all(
        host: &Host,
        dir: &Path,
        machines: &BTreeSet<MachineId>,
    ) -> Result<Vec<Self>, FunctionError> {
        fs::create_dir_all(dir).map_err(cannot("create", dir))?;

        let mut locks = Vec::new();
        for machine in machines {
            let path = dir.join(machine.to_string());
            locks.push(loop {
                match Self::try_acquire(&path).map_err(cannot("lock", &path))? {
                    Some(lock) => break lock,
                    None => host.sleep(RETRY_INTERVAL)?,
                }
            });
        }
        Ok(locks)
    }

    /// Locks `path`. Returns `None` if another job holds the lock.
    fn try_acquire(path: &Path) -> io::Result<Option<Self>> {
        let file = File::create(path)?;
        match file.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Ok(None),
            Err(TryLockError::Error(error)) => return Err(error),
        }

        // The previous holder may have removed the file since it was opened.
        let inode = file.metadata()?.ino();
        let is_current = fs::metadata(path).is_ok_and(|current| current.ino() == inode);
        Ok(is_current.then(|| Self { path: path.into(), _file: file }))
    }
}

impl Drop for MachineLock {
    fn drop(&mut self) {
        // A file that stays does no harm, because the next job locks it again.
        let _ = fs::remove_file(&self.path);
    }
}
