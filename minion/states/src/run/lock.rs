//! One run at a time: a lock on a file of the data directory, whose first line says who runs and
//! how far the run has come.
//!
//! **Invariants.** The kernel frees the lock with its process, so a killed run blocks no later one.
//! The line is for people: a disk that does not take it stops nothing.

use saltern_modules::{FunctionError, Host};
use saltern_wire::JobId;
use std::fs::{DirBuilder, File, TryLockError};
use std::io::{self, BufRead, BufReader};
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

const FILE: &str = "states.lock";

/// How long a run waits before it tries the lock again.
const PAUSE: Duration = Duration::from_millis(50);

pub(super) struct RunLock {
    file: File,
    who: String,
}

impl RunLock {
    /// Takes the lock for `state.VERB`. If another run has it, waits with `queue` and fails
    /// without.
    pub(super) fn take(
        data_dir: &Path,
        host: &Host,
        verb: &str,
        queue: bool,
    ) -> Result<Self, FunctionError> {
        let path = data_dir.join(FILE);
        let unusable = |error: io::Error| {
            FunctionError::Failed(format!(
                "{} cannot be locked: {error}; run as root, or set data_dir",
                path.display()
            ))
        };

        DirBuilder::new().recursive(true).mode(0o700).create(data_dir).map_err(unusable)?;
        let file = File::options()
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600)
            .open(&path)
            .map_err(unusable)?;

        // A disk that takes no ticket stops no run.
        let ticket =
            host.context.job.filter(|_| queue).and_then(|jid| Ticket::draw(data_dir, jid).ok());
        while !ticket.as_ref().is_none_or(Ticket::is_first)
            || !is_granted(file.try_lock()).map_err(unusable)?
        {
            match Self::holder(data_dir).map_err(unusable)? {
                Some(holder) if !queue => {
                    return Err(FunctionError::Failed(format!(
                        "{holder}; pass queue=True to wait for it"
                    )));
                }
                Some(_) | None => host.sleep(PAUSE)?,
            }
        }

        let job = host.context.job.map(|jid| format!(" with jid {jid}")).unwrap_or_default();
        let lock = Self {
            file,
            who: format!(
                "The function \"state.{verb}\" is running as PID {}{job}",
                std::process::id()
            ),
        };

        lock.tell("rendering");
        Ok(lock)
    }

    /// What the run that holds the lock has told last; `None` if there is no run.
    pub(super) fn holder(data_dir: &Path) -> io::Result<Option<String>> {
        let file = match File::open(data_dir.join(FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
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
                .unwrap_or_else(|| "States are running".into()),
        ))
    }

    pub(super) fn tell(&self, progress: &str) {
        let _ = self.file.write_all_at(format!("{}, at {progress}\n", self.who).as_bytes(), 0);
    }
}

/// A job's place among those that wait. They run in the order of their jids, so that the newest
/// revision is applied last.
struct Ticket {
    path: PathBuf,
    /// Locked while the job waits: the ticket of a killed job does not count.
    _file: File,
}

impl Ticket {
    fn draw(data_dir: &Path, jid: JobId) -> io::Result<Self> {
        let dir = data_dir.join("states.queue");
        std::fs::create_dir_all(&dir)?;
        let path = dir.join(jid.to_string());
        let file = File::create(&path)?;
        file.lock()?;
        Ok(Self { path, _file: file })
    }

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

/// The state that the job `jid` has come to, if it holds the lock. The state's id is left out: a
/// template may have put a secret there.
pub fn progress(data_dir: &Path, jid: JobId) -> Option<String> {
    let holder = RunLock::holder(data_dir).ok()??;
    let (_, progress) = holder.split_once(&format!(" with jid {jid}, at "))?;
    progress.split(" '").next().map(Into::into)
}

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
    fn jobs_wait_for_earlier_ones_that_live() {
        let dir = tempfile::tempdir().unwrap();
        let draw = |last: u8| {
            Ticket::draw(dir.path(), format!("2026010100000000000{last}").parse().unwrap()).unwrap()
        };
        let later = draw(3);
        let earlier = draw(2);
        File::create(later.path.with_file_name("20260101000000000001")).unwrap();
        assert!(earlier.is_first() && !later.is_first());

        drop(earlier);
        assert!(later.is_first());
    }
}
