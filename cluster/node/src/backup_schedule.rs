//! Periodic backups. A master writes them into its own backup directory and retains only the newest
//! few.
//!
//! ```text
//!   saltern-<cluster>-<revision, 20 digits>.archive   a complete backup; names sort by age
//!   saltern-<cluster>-<revision>-lacks-<N>.archive    the same, minus the files of N environments
//!   .saltern-….part                                   being written, or left by a crash
//! ```
//!
//! A backup gets its final name only when it is complete and synced. An older backup is removed
//! only after a newer one has its final name, and files with other names are never removed. A
//! master writes no backup unless it can confirm that it is current, so a backup contains
//! everything that was acknowledged when it began.
//!
//! Every master that has a `backup_dir` writes its own backups, whether it is the leader or not.
//! Backups that are configured on a single master therefore continue across elections.

use crate::node::Node;
use saltern_api_types::BackupStatus;
use saltern_config::BackupPlan;
use saltern_consensus::pki::Credentials;
use saltern_consensus::space::explain_write_error;
use saltern_fileserver::Files;
use saltern_members::backup::archive::{ArchiveSummary, ArchiveWriteError, write};
use saltern_system::atomic_file::{AtomicFile, PRIVATE_MODE, ReplaceError};
use saltern_system::lock::Mutex;
use saltern_wire::io::Clock;
use saltern_wire::{ClusterId, LogIndex};
use std::ops::ControlFlow;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// The maximum time to wait for a majority to confirm that this master is current before a backup.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(5);

/// The pause before a failed backup is retried, unless the regular interval is shorter.
const RETRY_AFTER: Duration = Duration::from_secs(60);

/// The file name suffix of finished backups.
const SUFFIX: &str = ".archive";

/// The marker in a backup's file name that precedes the number of Salt environments whose files are
/// missing from the backup.
const INCOMPLETE_MARKER: &str = "-lacks-";

/// The status message for a backup that lacks the files of an environment.
const INCOMPLETE_MESSAGE: &str = "the backup is incomplete, because the files of an environment \
                                  are lost or corrupt; run `saltern doctor`";

/// The reason why a scheduled backup failed.
#[derive(Debug, thiserror::Error)]
enum BackupError {
    #[error("{path}: {source}")]
    File { path: PathBuf, source: std::io::Error },
    #[error(transparent)]
    Archive(#[from] ArchiveWriteError),
    #[error(
        "cannot confirm that this master's data is up to date: {0}; check `saltern cluster status`"
    )]
    Stale(saltern_consensus::handle::ProposeError),
    #[error("{0}")]
    DiskTask(std::io::Error),
}

impl BackupError {
    /// Returns the message for operators. `directory` is the configured `backup_dir`.
    fn explain(&self, directory: &Path) -> String {
        match self {
            Self::File { path, source } => {
                format!("{}: {}", path.display(), explain_write_error(directory, source))
            }
            Self::Archive(_) | Self::Stale(_) | Self::DiskTask(_) => self.to_string(),
        }
    }
}

/// A handle to this master's periodic backups. Clones share the same record of results.
#[derive(Clone)]
pub struct BackupSchedule {
    plan: BackupPlan,
    clock: Arc<dyn Clock>,
    results: Arc<Mutex<BackupResults>>,
}

/// The results of the scheduled backups since this process started.
#[derive(Debug, Default)]
struct BackupResults {
    /// The last backup that was written.
    newest: Option<ArchiveSummary>,
    /// The monotonic time at which the last backup was finished.
    finished: Option<Duration>,
    /// The error of the last attempt, or a warning that the last backup is incomplete.
    failure: Option<String>,
    made: u64,
    failed: u64,
}

impl BackupSchedule {
    /// Spawns a task that makes backups according to `plan` until `node` stops. Returns a handle
    /// for reading the results.
    pub fn start(plan: BackupPlan, node: &Node) -> Self {
        let schedule = Self { plan, clock: Arc::clone(&node.io.clock), results: Arc::default() };
        let worker = schedule.clone();

        let stop = node.stopping().clone();
        let files = node.files.clone();
        let credentials = Arc::clone(&node.credentials);
        node.tasks().spawn(async move {
            tokio::select! {
                () = worker.run(files, credentials) => {}
                () = stop.cancelled() => {}
            }
        });
        schedule
    }

    /// Makes a backup at every interval of the plan and records each result. Retries sooner after a
    /// failure. Never returns.
    async fn run(&self, files: Files, credentials: Arc<Credentials>) {
        // Count the interval from the newest existing backup, so that frequent restarts do not
        // cause more frequent backups. If there is none, begin at once.
        let age = newest_backup(&self.plan.dir, credentials.cluster)
            .ok()
            .flatten()
            .map(|backup| self.age(backup.modified));
        tokio::time::sleep(self.plan.every.saturating_sub(age.unwrap_or(Duration::MAX))).await;

        loop {
            let pause = match self.make_backup(&files, &credentials).await {
                Ok(written) => {
                    let log_index = written.revision;
                    tracing::info!(%log_index, bytes = written.bytes, "wrote a scheduled backup");

                    // Record the result. A backup is incomplete if it lacks the current files of
                    // some environments.
                    let mut results = self.results.lock();
                    let previously_missing = results
                        .newest
                        .replace(written)
                        .map_or(0, |previous| previous.incomplete_environments);
                    results.finished = Some(self.clock.monotonic());
                    results.failure =
                        (written.incomplete_environments > 0).then(|| INCOMPLETE_MESSAGE.into());
                    results.made += 1;

                    // If more environments are missing than last time, retry soon. A corrupt
                    // repository has usually been fetched again by then.
                    if written.incomplete_environments > previously_missing {
                        self.plan.every.min(RETRY_AFTER)
                    } else {
                        self.plan.every
                    }
                }
                Err(error) => {
                    let error = error.explain(&self.plan.dir);
                    tracing::error!(%error, dir = %self.plan.dir.display(), "the scheduled backup failed; retrying, fix the reported error if \
                                 this persists");
                    let mut results = self.results.lock();
                    results.failure = Some(error);
                    results.failed += 1;
                    self.plan.every.min(RETRY_AFTER)
                }
            };

            tokio::time::sleep(pause).await;
        }
    }

    /// Confirms that this master is current, and then writes one backup on a disk thread.
    async fn make_backup(
        &self,
        files: &Files,
        credentials: &Arc<Credentials>,
    ) -> Result<ArchiveSummary, BackupError> {
        files.consensus().confirm(CONFIRM_TIMEOUT).await.map_err(BackupError::Stale)?;
        let files = files.clone();
        let credentials = Arc::clone(credentials);
        let plan = self.plan.clone();
        let disk_work = files.consensus().group().machine().disk_work().clone();
        disk_work
            .run(move || write_and_prune(&plan, &files, &credentials))
            .await
            .map_err(BackupError::DiskTask)?
    }

    /// Returns the status of the backups of `cluster` for operators. It combines the contents of
    /// the backup directory with the results of this process.
    pub fn status(&self, cluster: ClusterId) -> BackupStatus {
        let (backup, backup_count) = match list_backups(&self.plan.dir, cluster) {
            Ok(names) => {
                (newest_backup(&self.plan.dir, cluster).ok().flatten(), names.len() as u64)
            }
            Err(_) => (None, 0),
        };

        let results = self.results.lock();
        let age = results.finished.map(|at| self.clock.monotonic().saturating_sub(at));
        let age = age.or_else(|| backup.as_ref().map(|backup| self.age(backup.modified)));
        BackupStatus {
            dir: self.plan.dir.display().to_string(),
            newest: backup.as_ref().map(|backup| backup.name.clone()),
            log_index: results.newest.map(|written| written.revision),
            time: results.newest.map(|written| written.time),
            bytes: backup.map_or(0, |backup| backup.bytes),
            age_seconds: age.map(|age| age.as_secs()),
            kept: backup_count,
            failure: results.failure.clone(),
        }
    }

    /// Returns the number of successful backups and the number of failed ones since this process
    /// started.
    pub fn outcomes(&self) -> (u64, u64) {
        let results = self.results.lock();
        (results.made, results.failed)
    }

    /// Returns the age of a file with the given modification time, by this machine's wall clock.
    fn age(&self, modified_unix_seconds: i64) -> Duration {
        let now = Duration::from_micros(self.clock.wall_unix_micros());
        now.saturating_sub(Duration::from_secs(u64::try_from(modified_unix_seconds).unwrap_or(0)))
    }
}

impl From<ReplaceError> for BackupError {
    fn from(error: ReplaceError) -> Self {
        Self::File { path: error.path, source: error.cause }
    }
}

/// Writes one backup to a temporary file, syncs it, and renames it to its final name. Then removes
/// the old backups that `plan` does not retain.
fn write_and_prune(
    plan: &BackupPlan,
    files: &Files,
    credentials: &Credentials,
) -> Result<ArchiveSummary, BackupError> {
    let file_error = |path: &Path| {
        let path = path.to_path_buf();
        move |source| BackupError::File { path, source }
    };

    // Write the archive to a temporary file that only the owner can read.
    std::fs::create_dir_all(&plan.dir).map_err(file_error(&plan.dir))?;
    let temp_path = plan.dir.join(format!(".saltern-{}.part", credentials.name));
    let mut file = AtomicFile::named(&temp_path, PRIVATE_MODE)?;
    let mut write_error = None;
    let written = write(files, credentials, &mut |chunk| match file.write_all(&chunk) {
        Ok(()) => ControlFlow::Continue(()),
        Err(error) => {
            write_error = Some(error);
            ControlFlow::Break(())
        }
    });

    if let Some(error) = write_error {
        return Err(error.into());
    }
    let written = written?;

    let path = plan.dir.join(backup_file_name(
        credentials.cluster,
        written.revision,
        written.incomplete_environments,
    ));
    file.commit(&path)?;

    // Only now is it safe to remove older backups.
    let names = list_backups(&plan.dir, credentials.cluster).map_err(file_error(&plan.dir))?;
    for name in outdated(&names, plan.keep) {
        let old = plan.dir.join(name);
        std::fs::remove_file(&old).map_err(file_error(&old))?;
    }

    Ok(written)
}

/// Returns the backups to remove, given `names` sorted from oldest to newest. These are all but the
/// newest `keep`.
///
/// An old backup is retained if it lacks fewer environments than every newer one, because it may
/// hold the last copy of some files.
fn outdated(names: &[String], keep: usize) -> impl Iterator<Item = &String> {
    let missing_count = |name: &str| parse_file_name(name).map(|(_, missing_count)| missing_count);
    let old = names.iter().enumerate().take(names.len().saturating_sub(keep));
    old.filter(move |(index, name)| {
        names[index + 1..].iter().any(|newer| missing_count(newer) <= missing_count(name))
    })
    .map(|(_, name)| name)
}

/// Returns the file name for a backup at `revision` that lacks the files of `missing_environments`
/// environments.
fn backup_file_name(cluster: ClusterId, revision: LogIndex, missing_environments: u64) -> String {
    let marker = if missing_environments > 0 {
        format!("{INCOMPLETE_MARKER}{missing_environments}")
    } else {
        String::new()
    };
    format!("saltern-{cluster}-{:020}{marker}{SUFFIX}", revision.0)
}

/// Splits a backup's file name into the part up to and including the revision, and the number of
/// environments that the backup lacks. Returns `None` for a name of another form.
fn parse_file_name(name: &str) -> Option<(&str, u64)> {
    let stem = name.strip_suffix(SUFFIX)?;
    let (stem, missing_count) = stem.split_once(INCOMPLETE_MARKER).unwrap_or((stem, "0"));
    Some((stem, missing_count.parse().ok()?))
}

/// Returns the file names of the backups of `cluster` in `dir`, oldest first.
fn list_backups(dir: &Path, cluster: ClusterId) -> std::io::Result<Vec<String>> {
    let prefix = format!("saltern-{cluster}-");
    let mut names = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        let digits = parse_file_name(&name).and_then(|(stem, _)| stem.strip_prefix(&prefix));
        if digits.is_some_and(|digits| {
            digits.len() == 20 && digits.bytes().all(|byte| byte.is_ascii_digit())
        }) {
            names.push(name);
        }
    }

    names.sort_unstable();
    Ok(names)
}

/// The name and metadata of a backup file in the backup directory.
struct BackupFile {
    name: String,
    bytes: u64,
    /// The modification time, in Unix seconds.
    modified: i64,
}

/// Returns the newest backup of `cluster` in `dir`, or `None` if there is none.
fn newest_backup(dir: &Path, cluster: ClusterId) -> std::io::Result<Option<BackupFile>> {
    let Some(name) = list_backups(dir, cluster)?.pop() else { return Ok(None) };
    let metadata = std::fs::metadata(dir.join(&name))?;
    Ok(Some(BackupFile { name, bytes: metadata.len(), modified: metadata.mtime() }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_finished_backups_of_this_cluster_are_listed_in_order_of_revision() {
        let home = tempfile::tempdir().expect("a directory");
        let ours = ClusterId::from_bytes([1; 16]);
        let other = ClusterId::from_bytes([2; 16]);
        assert!(newest_backup(home.path(), ours).expect("read").is_none());

        let name = |cluster, revision| backup_file_name(cluster, revision, 0);
        for name in [
            name(ours, LogIndex(9)),
            name(ours, LogIndex(100)),
            name(other, LogIndex(200)),
            format!("saltern-{ours}-300.archive"),
            format!("saltern-{ours}-x.archive"),
            ".saltern-m1.part".into(),
            "notes.txt".into(),
        ] {
            std::fs::write(home.path().join(name), "x").expect("written");
        }

        assert_eq!(
            list_backups(home.path(), ours).expect("read"),
            [name(ours, LogIndex(9)), name(ours, LogIndex(100))]
        );
        assert_eq!(
            newest_backup(home.path(), ours).expect("read").map(|backup| backup.name),
            Some(name(ours, LogIndex(100)))
        );
    }
}
