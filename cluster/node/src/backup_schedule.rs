//! Backups that a master makes by itself, into a directory of its own, of which the newest few
//! stay.
//!
//! ```text
//!   <backup_dir>/saltern-<cluster>-<revision, 20 digits>.archive      whole ones, by age
//!   <backup_dir>/saltern-<cluster>-<revision>-lacks-<N>.archive       the same without the files of N environments
//!   <backup_dir>/.saltern-….part                                      one under way, or left by a crash
//! ```
//!
//! **Invariants.** A file has its name only once it is whole and on the disk. An older one is
//! removed only after a newer one has its name, and only files that are named like ours. A master
//! that cannot confirm that it is current writes nothing: a backup never holds less than what was
//! acknowledged when it began.
//!
//! Every master that has a `backup_dir` writes its own: nothing here depends on who leads, so that
//! one which is named in one configuration goes on through every election.

use crate::node::Node;
use parking_lot::Mutex;
use saltern_config::BackupPlan;
use saltern_consensus::pki::Credentials;
use saltern_consensus::space::explain_write_error;
use saltern_fileserver::Files;
use saltern_members::backup::archive::{ArchiveWriteError, Written, write};
use saltern_wire::api::BackupStatus;
use saltern_wire::io::Clock;
use saltern_wire::{ClusterId, LogIndex};
use std::fs::{File, OpenOptions};
use std::io::Write;
use std::ops::ControlFlow;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// How long it may take to make sure that this master is current.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(5);

/// Pause before a backup that failed is tried again, if the plan does not say sooner.
const RETRY_AFTER: Duration = Duration::from_secs(60);

/// What names of whole ones end with.
const SUFFIX: &str = ".archive";

/// What stands in a name before the number of environments whose files are not in the backup.
const LACKS: &str = "-lacks-";

/// What operators are told of such a one.
const LACKS_FILES: &str = "it was written without the files of an environment, \
                           which are lost or corrupt: see `saltern doctor`";

/// Why a scheduled backup was not made.
#[derive(Debug, thiserror::Error)]
enum BackupError {
    #[error("{path}: {source}")]
    File { path: PathBuf, source: std::io::Error },
    #[error(transparent)]
    Archive(#[from] ArchiveWriteError),
    #[error("this master cannot confirm that it is current: {0}")]
    Stale(saltern_consensus::handle::ProposeError),
    #[error("{0}")]
    Ended(std::io::Error),
}

impl BackupError {
    /// Returns the message for operators. `directory` is the configured `backup_dir`.
    fn explain(&self, directory: &Path) -> String {
        match self {
            Self::File { path, source } => {
                format!("{}: {}", path.display(), explain_write_error(directory, source))
            }
            Self::Archive(_) | Self::Stale(_) | Self::Ended(_) => self.to_string(),
        }
    }
}

/// The backups of this master. Clones share what they came to.
#[derive(Clone)]
pub struct BackupSchedule {
    plan: BackupPlan,
    clock: Arc<dyn Clock>,
    came_to: Arc<Mutex<CameTo>>,
}

/// What the backups of this process came to.
#[derive(Debug, Default)]
struct CameTo {
    newest: Option<Written>,
    finished: Option<Duration>,
    failure: Option<String>,
    made: u64,
    failed: u64,
}

impl BackupSchedule {
    /// Makes backups as `plan` says until the node stops.
    pub fn start(plan: BackupPlan, node: &Node) -> Self {
        let schedule = Self { plan, clock: Arc::clone(&node.io.clock), came_to: Arc::default() };
        let working = schedule.clone();

        let stop = node.stopping().clone();
        let files = node.files.clone();
        let credentials = Arc::clone(&node.credentials);
        node.tasks().spawn(async move {
            tokio::select! {
                () = working.make_all(files, credentials) => {}
                () = stop.cancelled() => {}
            }
        });
        schedule
    }

    async fn make_all(&self, files: Files, credentials: Arc<Credentials>) {
        // One that an earlier process wrote counts: a master that restarts often does not write
        // more often.
        let age = newest(&self.plan.dir, credentials.cluster)
            .ok()
            .flatten()
            .map(|found| self.age(found.modified));
        tokio::time::sleep(self.plan.every.saturating_sub(age.unwrap_or(Duration::MAX))).await;

        loop {
            let pause = match self.make(&files, &credentials).await {
                Ok(written) => {
                    tracing::info!(revision = %written.revision, bytes = written.bytes, "made a backup");
                    let mut came_to = self.came_to.lock();
                    let lacked = came_to
                        .newest
                        .replace(written)
                        .map_or(0, |before| before.environments_lacking);
                    came_to.finished = Some(self.clock.monotonic());
                    came_to.failure =
                        (written.environments_lacking > 0).then(|| LACKS_FILES.into());
                    came_to.made += 1;

                    // A corrupt repository is usually fetched anew by then.
                    if written.environments_lacking > lacked {
                        self.plan.every.min(RETRY_AFTER)
                    } else {
                        self.plan.every
                    }
                }
                Err(error) => {
                    let error = error.explain(&self.plan.dir);
                    tracing::error!(%error, dir = %self.plan.dir.display(), "a backup was not made; trying again");
                    let mut came_to = self.came_to.lock();
                    came_to.failure = Some(error);
                    came_to.failed += 1;
                    self.plan.every.min(RETRY_AFTER)
                }
            };

            tokio::time::sleep(pause).await;
        }
    }

    async fn make(
        &self,
        files: &Files,
        credentials: &Arc<Credentials>,
    ) -> Result<Written, BackupError> {
        files.consensus().confirm(CONFIRM_TIMEOUT).await.map_err(BackupError::Stale)?;
        let files = files.clone();
        let credentials = Arc::clone(credentials);
        let plan = self.plan.clone();
        let disk_work = files.consensus().group().machine().disk_work().clone();
        disk_work
            .run(move || make_one(&plan, &files, &credentials))
            .await
            .map_err(BackupError::Ended)?
    }

    /// What the backups came to, for operators.
    pub fn status(&self, cluster: ClusterId) -> BackupStatus {
        let (found, kept) = match kept(&self.plan.dir, cluster) {
            Ok(names) => (newest(&self.plan.dir, cluster).ok().flatten(), names.len() as u64),
            Err(_) => (None, 0),
        };

        let came_to = self.came_to.lock();
        let age = came_to.finished.map(|at| self.clock.monotonic().saturating_sub(at));
        let age = age.or_else(|| found.as_ref().map(|found| self.age(found.modified)));
        BackupStatus {
            dir: self.plan.dir.display().to_string(),
            newest: found.as_ref().map(|found| found.name.clone()),
            revision: came_to.newest.map(|written| written.revision),
            time: came_to.newest.map(|written| written.time),
            bytes: found.map_or(0, |found| found.bytes),
            age_seconds: age.map(|age| age.as_secs()),
            kept,
            failure: came_to.failure.clone(),
        }
    }

    /// How many were made and how many failed, since this process started.
    pub fn outcomes(&self) -> (u64, u64) {
        let came_to = self.came_to.lock();
        (came_to.made, came_to.failed)
    }

    /// How old a file is by this machine's clock.
    fn age(&self, modified_unix_seconds: i64) -> Duration {
        let now = Duration::from_micros(self.clock.wall_unix_micros());
        now.saturating_sub(Duration::from_secs(u64::try_from(modified_unix_seconds).unwrap_or(0)))
    }
}

/// Writes one backup, gives it its name, and removes the oldest ones that are too many.
fn make_one(
    plan: &BackupPlan,
    files: &Files,
    credentials: &Credentials,
) -> Result<Written, BackupError> {
    let at = |path: &Path| {
        let path = path.to_path_buf();
        move |source| BackupError::File { path, source }
    };
    std::fs::create_dir_all(&plan.dir).map_err(at(&plan.dir))?;
    let part = plan.dir.join(format!(".saltern-{}.part", credentials.name));
    let mut options = OpenOptions::new();
    options.write(true).create(true).truncate(true).mode(0o600);

    let mut file = options.open(&part).map_err(at(&part))?;
    let mut failed = None;
    let written = write(files, credentials, &mut |piece| match file.write_all(&piece) {
        Ok(()) => ControlFlow::Continue(()),
        Err(error) => {
            failed = Some(error);
            ControlFlow::Break(())
        }
    });

    if let Some(error) = failed {
        // What is there of it is of no use; the next one overwrites it if it stays.
        let _ = std::fs::remove_file(&part);
        return Err(at(&part)(error));
    }

    let written = written.inspect_err(|_| drop(std::fs::remove_file(&part)))?;
    file.sync_all().map_err(at(&part))?;
    let path =
        plan.dir.join(name(credentials.cluster, written.revision, written.environments_lacking));
    std::fs::rename(&part, &path).map_err(at(&path))?;
    File::open(&plan.dir).and_then(|dir| dir.sync_all()).map_err(at(&plan.dir))?;
    let names = kept(&plan.dir, credentials.cluster).map_err(at(&plan.dir))?;
    for name in outdated(&names, plan.keep) {
        let old = plan.dir.join(name);
        std::fs::remove_file(&old).map_err(at(&old))?;
    }

    Ok(written)
}

/// Those of `names` before the newest `keep`. One that lacks less than every newer one stays: it
/// may have a last copy.
fn outdated(names: &[String], keep: usize) -> impl Iterator<Item = &String> {
    let lacking = |name: &str| parse(name).map(|(_, lacking)| lacking);
    let old = names.iter().enumerate().take(names.len().saturating_sub(keep));
    old.filter(move |(at, name)| {
        names[at + 1..].iter().any(|newer| lacking(newer) <= lacking(name))
    })
    .map(|(_, name)| name)
}

fn name(cluster: ClusterId, revision: LogIndex, lacking: u64) -> String {
    let lacks = if lacking > 0 { format!("{LACKS}{lacking}") } else { String::new() };
    format!("saltern-{cluster}-{:020}{lacks}{SUFFIX}", revision.0)
}

/// A name up to its revision, and how many environments the backup lacks.
fn parse(name: &str) -> Option<(&str, u64)> {
    let stem = name.strip_suffix(SUFFIX)?;
    let (stem, lacking) = stem.split_once(LACKS).unwrap_or((stem, "0"));
    Some((stem, lacking.parse().ok()?))
}

/// Names of the backups of `cluster` in `dir`, oldest first.
fn kept(dir: &Path, cluster: ClusterId) -> std::io::Result<Vec<String>> {
    let prefix = format!("saltern-{cluster}-");
    let mut names = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        let digits = parse(&name).and_then(|(stem, _)| stem.strip_prefix(&prefix));
        if digits.is_some_and(|digits| {
            digits.len() == 20 && digits.bytes().all(|byte| byte.is_ascii_digit())
        }) {
            names.push(name);
        }
    }

    names.sort_unstable();
    Ok(names)
}

/// A backup in the directory.
struct Found {
    name: String,
    bytes: u64,
    /// Unix time.
    modified: i64,
}

fn newest(dir: &Path, cluster: ClusterId) -> std::io::Result<Option<Found>> {
    let Some(name) = kept(dir, cluster)?.pop() else { return Ok(None) };
    let metadata = std::fs::metadata(dir.join(&name))?;
    Ok(Some(Found { name, bytes: metadata.len(), modified: metadata.mtime() }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_backups_of_this_cluster_count_and_age_by_their_revision() {
        let home = tempfile::tempdir().expect("a directory");
        let ours = ClusterId::from_bytes([1; 16]);
        let other = ClusterId::from_bytes([2; 16]);
        assert!(newest(home.path(), ours).expect("read").is_none());

        let name = |cluster, revision| name(cluster, revision, 0);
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
            kept(home.path(), ours).expect("read"),
            [name(ours, LogIndex(9)), name(ours, LogIndex(100))]
        );
        assert_eq!(
            newest(home.path(), ours).expect("read").map(|found| found.name),
            Some(name(ours, LogIndex(100)))
        );
    }
}
