//! Makes the installations on one host run one after the other.
//!
//! A roster may list a host under two ids. If both installations passed their checks at once, the
//! host would end up with the id of one and the key that was accepted for the other.

use super::error::InstallError;
use super::files;
use std::fs::{File, TryLockError};
use std::path::Path;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The time that an installation waits for another. One whose caller has vanished notices that
/// after a minute.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(120);

/// The pause between two attempts to take the lock.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Waits until no other installation holds the lock of `dir`, and holds it until the returned file
/// is dropped. `dir` has to be private, because any user who can open it can take the lock.
///
/// Fails after `limit`, or if `dir` cannot be locked.
pub(super) async fn lock(dir: &Path, limit: Duration) -> Result<File, InstallError> {
    let file = File::open(dir).map_err(files::write_error(dir))?;
    let waiting = async {
        loop {
            match file.try_lock() {
                Ok(()) => return Ok(()),
                Err(TryLockError::WouldBlock) => sleep(POLL_INTERVAL).await,
                Err(TryLockError::Error(error)) => return Err(files::write_error(dir)(error)),
            }
        }
    };

    timeout(limit, waiting).await.map_err(|_| InstallError::Concurrent)??;
    Ok(file)
}
