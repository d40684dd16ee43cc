//! Deletes the journals of old runs, and closes those of runs that were killed.

use super::journal::Journal;
use super::writer::Writer;
use super::{DIR, unconfirmed_run};
use crate::secrets::KnownSecrets;
use saltern_modules::dir::is_job_unfinished;
use std::io::ErrorKind;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

/// The number of runs that are kept. Later runs have usually changed the files of an older one.
const RUNS_MAX: usize = 10;

/// The time for which a run is kept. Content that a state has removed should not stay for ever.
const AGE_MAX: Duration = Duration::from_secs(7 * 24 * 3600);

/// The size of all journals together, in bytes.
const BYTES_MAX: u64 = 256 << 20;

/// The directory, beside those of the runs, for content that may have no other copy.
pub(super) const KEPT_DIR: &str = "kept";

/// The number of days for which a copy stays in [`KEPT_DIR`]. The loss of a file may be noticed
/// late, but the copies can hold secrets, and must not fill the disk.
pub(super) const KEPT_DAYS: u64 = 90;

/// The time for which a journal without records counts as one that is just being created.
const CREATION_TIME_MAX: Duration = Duration::from_secs(3600);

/// Applies the limits of the undo journal in `data_dir`. `now_micros` is the time on the wall
/// clock, in Unix microseconds. The journal of a run that has not ended stays. Errors are logged.
pub fn prune(data_dir: &Path, now_micros: u64) {
    let now = Duration::from_micros(now_micros);
    prune_kept_copies(data_dir, now);

    let mut bytes = 0;
    for (count, (jid, journal)) in Journal::load_all(data_dir).into_iter().enumerate() {
        bytes += size_of_tree(&journal.dir);
        let age = now.saturating_sub(Duration::from_micros(journal.run.started_micros));
        let is_expired = count >= RUNS_MAX || age > AGE_MAX || bytes > BYTES_MAX;

        if (journal.is_closed && !is_expired)
            || unconfirmed_run(data_dir) == Some(jid)
            || is_job_unfinished(data_dir, jid)
            || (journal.states.is_empty() && is_new(&journal.dir, now))
        {
            continue;
        }

        let result = match Writer::open(&journal.dir) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => continue,
            Ok(_) | Err(_) if is_expired => std::fs::remove_dir_all(&journal.dir),
            writer => writer.and_then(|writer| writer.close(&KnownSecrets::load(data_dir))),
        };
        if let Err(error) = result {
            tracing::warn!(%jid, %error, "cannot tidy up the undo journal of a run; check that the \
                                          data directory is writable");
        }
    }
}

/// Deletes the copies in [`KEPT_DIR`] that have expired at `now`, a time since the Unix epoch.
fn prune_kept_copies(data_dir: &Path, now: Duration) {
    // Another undo can add copies to the directory of a run for as long as its journal exists.
    let age_max = AGE_MAX + Duration::from_secs(KEPT_DAYS * 24 * 3600);

    let entries = std::fs::read_dir(data_dir.join(DIR).join(KEPT_DIR));
    for entry in entries.into_iter().flatten().flatten() {
        let modified = entry.metadata().and_then(|metadata| metadata.modified());
        if modified.is_ok_and(|modified| modified + age_max < UNIX_EPOCH + now)
            && let Err(error) = std::fs::remove_dir_all(entry.path())
        {
            tracing::warn!(%error, "cannot delete the expired copies of an undo; check that the \
                                    data directory is writable");
        }
    }
}

/// Returns whether `dir` was changed shortly before `now`, a time since the Unix epoch.
fn is_new(dir: &Path, now: Duration) -> bool {
    let modified = dir.metadata().and_then(|metadata| metadata.modified());
    modified.is_ok_and(|modified| modified + CREATION_TIME_MAX > UNIX_EPOCH + now)
}

/// Returns the size of the files below `dir`, in bytes.
pub(super) fn size_of_tree(dir: &Path) -> u64 {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let sizes = entries.filter_map(|entry| {
        let metadata = entry.metadata().ok()?;
        Some(if metadata.is_dir() { size_of_tree(&entry.path()) } else { metadata.len() })
    });
    sizes.sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::undo::journal::{Record, RunInfo, StateInfo};
    use crate::undo::run_dir;
    use saltern_sls::secrets::Secrets;
    use saltern_wire::{JobId, LogicalTime};

    /// Journals a run with a change at `day` on the wall clock, and applies the limits.
    fn run_on(data_dir: &Path, day: u64) -> JobId {
        let started_micros = day * 24 * 3600 * 1_000_000;
        let sequence = Journal::next_sequence(data_dir);
        let time = LogicalTime::from_unix_micros(started_micros + sequence * 1_000_000);
        let jid = JobId::local(time, None);

        let mut writer = Writer::new(&run_dir(data_dir, jid));
        writer.add(Record::Run(RunInfo { started_micros, sequence, ..RunInfo::default() }));
        writer.add(Record::State(StateInfo::default()));
        writer.close(&Secrets::default()).unwrap();
        prune(data_dir, started_micros);
        jid
    }

    #[test]
    fn the_last_run_is_kept_and_is_the_newest_after_the_clock_has_gone_back() {
        let dir = tempfile::tempdir().unwrap();
        for _ in 0..RUNS_MAX {
            run_on(dir.path(), 21_000);
        }

        let last = run_on(dir.path(), 20_000);

        let runs = Journal::load_all(dir.path());
        assert_eq!((runs.len(), runs[0].0), (RUNS_MAX, last));
    }
}
