//! Ensures that only one state run is active at a time, with a lock on a file in the data
//! directory. The file's first line describes the run and its progress.
//!
//! The kernel releases the lock when its process exits, so a killed run never blocks a later one.
//! A run that reboots the host keeps its turn through a [`PendingReboot`] instead, and a
//! guarded run keeps it until its verdict.
//! The progress line is only informational, and a failure to write it does not stop the run.

use super::reboot::PendingReboot;
use crate::undo::unconfirmed_run;
use saltern_modules::dir::{self, RUN_LOCK_FILE};
use saltern_modules::{FunctionError, Host};
use saltern_wire::JobId;
use saltern_wire::state_run::BUSY_PREFIX;
use std::fs::{DirBuilder, File, TryLockError};
use std::io::{self, BufRead, BufReader, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The delay between attempts to take the lock.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// The directory, in the data directory, of the tickets of the jobs that wait for the lock.
const QUEUE_DIR: &str = "states.queue";

/// The exclusive lock that a state run holds on this minion. Dropping it releases the lock.
pub(super) struct RunLock {
    file: File,
    /// The description of the run, with its function, process ID and jid.
    description: String,
    /// Whether the run did not get the lock at its first attempt.
    pub has_waited: bool,
}

impl RunLock {
    /// Takes the run lock for the function `state.<verb>`. If another run holds it, waits if
    /// `queue` is true. Queued jobs get the lock in the order of their jids.
    ///
    /// Fails if the lock is held and `queue` is false, if the lock file cannot be used, or if the
    /// run is stopped while it waits.
    pub(super) fn acquire(
        data_dir: &Path,
        host: &Host,
        verb: &str,
        queue: bool,
    ) -> Result<Self, FunctionError> {
        let path = data_dir.join(RUN_LOCK_FILE);
        let lock_error = |error: io::Error| {
            let is_full = matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded);
            let remedy = if is_full {
                "free some space or inodes on that file system"
            } else {
                "run as root, or set data_dir to a writable directory"
            };
            FunctionError::Failed(format!(
                "cannot lock {} for the state run: {error}; {remedy}",
                path.display()
            ))
        };

        DirBuilder::new().recursive(true).mode(0o700).create(data_dir).map_err(lock_error)?;

        // The beacon `inotify` takes the closing of a writable handle for the end of a run, so the
        // file is not opened for writing while another run holds it.
        let try_lock = || -> io::Result<Option<File>> {
            if Self::holder(data_dir)?.is_some() {
                return Ok(None);
            }
            let file =
                File::options().write(true).create(true).truncate(false).mode(0o600).open(&path)?;
            Ok(is_granted(file.try_lock())?.then_some(file))
        };

        // A waiting job holds its position in the queue with a ticket file, and tries the lock only
        // when it is first. If the ticket cannot be written, the job continues without one.
        // A run that continues after its reboot goes first.
        let is_continued = |jid| PendingReboot::load(data_dir, jid).is_some();
        let ticket = match host.context.job {
            Some(jid) if queue && !is_continued(jid) => Ticket::create(data_dir, jid).ok(),
            Some(_) | None => None,
        };
        let job = host.context.job.map(|jid| format!(" with jid {jid}")).unwrap_or_default();
        let mut reported = String::new();
        let mut has_waited = false;
        let file = loop {
            if ticket.as_ref().is_none_or(Ticket::is_first)
                && obstacle(data_dir, host).is_none()
                && let Some(file) = try_lock().map_err(lock_error)?
            {
                break file;
            }

            let holder = Self::holder(data_dir).map_err(lock_error)?;
            match holder.or_else(|| obstacle(data_dir, host)) {
                Some(holder) if !queue => {
                    return Err(FunctionError::Failed(format!(
                        "{holder}; pass queue=True to wait for it"
                    )));
                }
                Some(holder) => {
                    let run = holder.split(", at ").next().unwrap_or_default();
                    if reported != run {
                        tracing::warn!("{run}; waiting for it to finish");
                        run.clone_into(&mut reported);
                    }
                }
                None => {}
            }

            has_waited = true;
            host.sleep(RETRY_DELAY)?;
        };

        let lock = Self {
            file,
            has_waited,
            description: format!(
                "{BUSY_PREFIX}{verb}\" is running as PID {}{job}",
                std::process::id()
            ),
        };

        lock.set_progress("rendering");
        Ok(lock)
    }

    /// Waits until all `jobs` have ended. Fails if the run is stopped while it waits.
    pub(super) fn wait_for_jobs(
        data_dir: &Path,
        host: &Host,
        jobs: &[JobId],
    ) -> Result<(), FunctionError> {
        for jid in jobs {
            while dir::is_job_unfinished(data_dir, *jid) {
                host.sleep(RETRY_DELAY)?;
            }
        }
        Ok(())
    }

    /// Returns the description and latest progress of the run that holds the lock, or `None` if no
    /// run is active.
    pub(super) fn holder(data_dir: &Path) -> io::Result<Option<String>> {
        let file = match File::open(data_dir.join(RUN_LOCK_FILE)) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            file => file?,
        };
        if is_granted(file.try_lock_shared())? {
            return Ok(None);
        }

        Ok(Some(
            BufReader::new(file)
                .lines()
                .next()
                .and_then(Result::ok)
                .unwrap_or_else(|| "Another state run is in progress".into()),
        ))
    }

    /// Returns whether a run of the job `jid` holds the lock.
    pub(super) fn is_held_by(data_dir: &Path, jid: JobId) -> bool {
        let holder = Self::holder(data_dir).ok().flatten();
        holder.is_some_and(|holder| holder.contains(&format!(" with jid {jid}, at ")))
    }

    /// Writes the run's `progress` to the first line of the lock file. Write errors are ignored.
    pub(super) fn set_progress(&self, progress: &str) {
        let _ =
            self.file.write_all_at(format!("{}, at {progress}\n", self.description).as_bytes(), 0);
    }
}

/// Sets the lock file's modification time to the end of the run. The beacon `inotify` compares that
/// time with the files that the run has replaced.
impl Drop for RunLock {
    fn drop(&mut self) {
        let _ = self.file.write_all_at(self.description.as_bytes(), 0);
    }
}

/// A job's position in the queue for the lock that allows one state run at a time. It is stored as
/// a file named by the jid. Jobs run in jid order, so that the newest version of the state tree is
/// applied last.
struct Ticket {
    path: PathBuf,
    /// The ticket file, locked while the job waits. The ticket of a killed job is unlocked, and so
    /// is ignored.
    _file: File,
}

impl Ticket {
    /// Adds the job `jid` to the queue by creating and locking its ticket file.
    fn create(data_dir: &Path, jid: JobId) -> io::Result<Self> {
        let dir = data_dir.join(QUEUE_DIR);
        std::fs::create_dir_all(&dir)?;
        let path = dir.join(jid.to_string());
        let file = File::create(&path)?;
        file.lock()?;
        Ok(Self { path, _file: file })
    }

    /// Returns whether no job with an earlier jid is still waiting.
    fn is_first(&self) -> bool {
        let tickets =
            self.path.parent().into_iter().flat_map(std::fs::read_dir).flatten().flatten();
        let mut earlier = tickets
            .map(|ticket| ticket.path())
            .filter(|path| *path < self.path)
            .flat_map(File::open);
        earlier.all(|ticket| is_granted(ticket.try_lock_shared()).unwrap_or(true))
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.path);
    }
}

/// Returns whether a job or `salt-call` is running states with the data directory `data_dir`.
pub fn is_state_run_in_progress(data_dir: &Path) -> bool {
    RunLock::holder(data_dir).is_ok_and(|holder| holder.is_some())
}

/// Returns the progress of the job `jid`, such as `state 3 of 9: file.managed`. Returns `None` if
/// that job neither runs states nor waits for a run of `salt-call`.
///
/// The state's ID is left out, because a template may have put a secret into it.
pub fn progress(data_dir: &Path, jid: JobId) -> Option<String> {
    let holder = RunLock::holder(data_dir).ok()??;
    if !holder.contains(" with jid ") && data_dir.join(QUEUE_DIR).join(jid.to_string()).exists() {
        return Some("the start, waiting for a state run of salt-call".into());
    }

    let (_, progress) = holder.split_once(&format!(" with jid {jid}, at "))?;
    progress.split(" '").next().map(Into::into)
}

/// Describes the run of another job that still has its turn, although it may have no process.
fn obstacle(data_dir: &Path, host: &Host) -> Option<String> {
    PendingReboot::obstacle(data_dir, &host.context).or_else(|| {
        let jid = unconfirmed_run(data_dir).filter(|jid| Some(*jid) != host.context.job)?;
        Some(format!("{BUSY_PREFIX}apply\" with jid {jid} is not confirmed or undone yet"))
    })
}

/// Converts the result of a lock attempt into whether the lock was acquired. Fails only on a real
/// I/O error.
fn is_granted(attempt: Result<(), TryLockError>) -> io::Result<bool> {
    match attempt {
        Ok(()) => Ok(true),
        Err(TryLockError::WouldBlock) => Ok(false),
        Err(TryLockError::Error(error)) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jobs_wait_only_for_earlier_jobs_that_are_alive() {
        let dir = tempfile::tempdir().unwrap();
        let create_ticket = |last: u8| {
            Ticket::create(dir.path(), format!("2026010100000000000{last}").parse().unwrap())
                .unwrap()
        };
        let later = create_ticket(3);
        let earlier = create_ticket(2);

        // This ticket is not locked, like that of a killed job.
        File::create(later.path.with_file_name("20260101000000000001")).unwrap();
        assert!(earlier.is_first() && !later.is_first());

        drop(earlier);
        assert!(later.is_first());
    }
}
