//! Watches the directories in `file_roots` and `pillar_roots`, and publishes their changes. Only
//! one master watches each environment, and the replicated state records which.
//!
//! The directories are polled, because inotify works neither through symbolic links nor on network
//! file systems. A change is published once two consecutive scans agree, so that a checkout in
//! progress is not mistaken for a finished tree.

use crate::publish::{SourceChange, Sources, blocking, invalid};
use crate::spool::SpaceAllowance;
use saltern_consensus::handle::Consensus;
use saltern_repository::dir::{Directory, Hashed, Scan};
use saltern_repository::{MemoryRepository, layer};
use saltern_wire::MasterId;
use saltern_wire::api::{ApiError, ApiErrorCode};
use saltern_wire::environment::{Source, SourceKind};
use saltern_wire::files::{Environment, TreeKind};
use std::sync::Arc;
use std::time::Duration;

/// The time for which the watched `file_roots` or `pillar_roots` must stay unchanged before a
/// change is published.
const SETTLE_TIME: Duration = Duration::from_millis(300);

/// The number of consecutive differing scans after which the watched directories are reported as
/// constantly changing.
const UNSETTLED_SCANS_MAX: usize = 30;

/// The minimum pause between two scans of the watched directories.
const PAUSE_MIN: Duration = Duration::from_millis(500);

/// The minimum pause after a scan, as a multiple of the time that the scan took. This limits a
/// large tree to 5 % of a CPU core.
const PAUSE_PER_SCAN: u32 = 20;

/// The time after which directories whose content was rejected are tried again, even if they have
/// not changed.
const RETRY_AFTER: Duration = Duration::from_secs(30);

/// The watcher of one environment's `file_roots` or `pillar_roots`.
pub(crate) struct RootsWatcher {
    pub(crate) tree: TreeKind,
    environment: Environment,
    /// The name of this master.
    master: String,
    dirs: Vec<Directory>,
    /// The file hashes of each directory from when it was last read, so that unchanged files need
    /// not be hashed again.
    hashed: Vec<Option<Arc<Hashed>>>,
    last: Option<PublishAttempt>,
    /// The duration of the last scan, which determines the pause until the next.
    scan_took: Duration,
}

/// The last attempt to publish the directories.
struct PublishAttempt {
    scans: Vec<Scan>,
    /// The time of the attempt, on the monotonic clock.
    at: Duration,
    /// The sources that were published, or the error.
    outcome: Result<Vec<Source>, ApiError>,
}

impl RootsWatcher {
    pub(crate) fn new(
        tree: TreeKind,
        environment: Environment,
        master: String,
        dirs: Vec<Directory>,
    ) -> Self {
        let hashed = vec![None; dirs.len()];
        Self { tree, environment, master, dirs, hashed, last: None, scan_took: Duration::ZERO }
    }

    /// Returns the label under which problems are reported, such as `file_roots of base`.
    pub(crate) fn key(&self) -> String {
        format!("{} of {}", configuration_key(self.tree), self.environment)
    }

    /// Returns the time to wait before the next scan, which grows with the duration of a scan.
    pub(crate) fn pause(&self) -> Duration {
        PAUSE_MIN.max(self.scan_took * PAUSE_PER_SCAN)
    }

    /// Scans the directories and publishes them, unless the current revision already has their
    /// content.
    ///
    /// Fails if another master watches the environment, if the directories cannot be read, keep
    /// changing or were emptied, or if publishing fails.
    pub(crate) async fn update(&mut self, sources: &Sources) -> Result<(), ApiError> {
        let current_sources =
            sources.sources_of_kind(self.tree, &self.environment, SourceKind::Roots);
        self.require_sole_watcher(sources, &current_sources)?;

        let scans = self.scan(sources).await?;
        let now = sources.consensus().clock().monotonic();

        // If the directories have not changed since the last attempt, its result may still be
        // valid.
        if let Some(last) = self.last.as_ref().filter(|last| last.scans == scans) {
            match &last.outcome {
                // The last attempt succeeded, and what it published is still current and available.
                Ok(published)
                    if *published == current_sources
                        && !sources.is_lost(self.tree, &self.environment).await =>
                {
                    return Ok(());
                }

                // The same content was rejected recently. Do not check it again yet.
                Err(failure)
                    if failure.code == ApiErrorCode::Invalid && now < last.at + RETRY_AFTER =>
                {
                    return Err(failure.clone());
                }
                Ok(_) | Err(_) => {}
            }
        }

        // Wait until the directories stop changing, then publish them.
        sources.confirm().await?;
        let scans = self.wait_until_stable(sources, scans).await?;
        let outcome = self.publish(sources, &scans, current_sources).await;
        self.last = Some(PublishAttempt { scans, at: now, outcome: outcome.clone() });
        outcome.map(drop)
    }

    /// Fails if another member of the cluster watches this environment. If the previous watcher has
    /// left the cluster, this master takes over.
    fn require_sole_watcher(
        &self,
        sources: &Sources,
        current_sources: &[Source],
    ) -> Result<(), ApiError> {
        let mut watchers = current_sources.iter().filter_map(|source| source.master.as_ref());
        let other = watchers
            .find(|name| **name != self.master && member_id(sources.consensus(), name).is_some());
        let Some(other) = other else { return Ok(()) };
        Err(invalid(format!(
            "master {other} already publishes its directories to this environment, and only one \
             master can; remove the environment from this master's configuration, or remove it \
             from that master's and run `{}`",
            removal_command(self.tree, &self.environment, SourceKind::Roots)
        )))
    }

    /// Fails if a directory that had files in the current revision is now empty. This keeps an
    /// unmounted volume from removing its files from the environment.
    fn require_mounted(&self, scans: &[Scan], current_sources: &[Source]) -> Result<(), ApiError> {
        let empty_layer = layer::from_files(&MemoryRepository::default(), &[]).map_err(invalid)?;
        let had_files = |name: &String| {
            current_sources.iter().any(|source| source.name == *name && source.layer != empty_layer)
        };
        let empty = self.dirs.iter().zip(scans).filter(|(_, scan)| scan.is_empty());
        empty
            .map(|(dir, _)| dir.path.display().to_string())
            .find(had_files)
            .map_or(Ok(()), |name| Err(emptied(&name)))
    }

    /// Scans all directories on a blocking thread, and records how long that took.
    async fn scan(&mut self, sources: &Sources) -> Result<Vec<Scan>, ApiError> {
        let clock = sources.consensus().clock();
        let dirs = self.dirs.clone();
        let began = clock.monotonic();
        let scans = blocking(move || dirs.iter().map(Directory::scan).collect()).await;

        // Let the pause at most double, so that one slow scan, as with a cold cache, has little
        // effect.
        self.scan_took =
            clock.monotonic().saturating_sub(began).min(self.pause() * 2 / PAUSE_PER_SCAN);
        scans
    }

    /// Scans repeatedly until two consecutive scans are equal, starting from `scans`, and returns
    /// the result. Fails if the files keep changing.
    async fn wait_until_stable(
        &mut self,
        sources: &Sources,
        mut scans: Vec<Scan>,
    ) -> Result<Vec<Scan>, ApiError> {
        for _ in 0..UNSETTLED_SCANS_MAX {
            tokio::time::sleep(SETTLE_TIME).await;
            let next = self.scan(sources).await?;
            if next == scans {
                return Ok(scans);
            }
            scans = next;
        }
        Err(invalid(
            "cannot publish the directories because their files keep changing; exclude logs and \
             similar files with file_ignore_glob",
        ))
    }

    /// Stores each scanned directory as a git commit (a layer) and publishes these in place of
    /// `current_sources`. Returns the new sources.
    async fn publish(
        &mut self,
        sources: &Sources,
        scans: &[Scan],
        current_sources: Vec<Source>,
    ) -> Result<Vec<Source>, ApiError> {
        let tree = self.tree;
        let kind = SourceKind::Roots;

        // Refuse to replace published files with nothing, because a file system may just be
        // unmounted.
        self.require_mounted(scans, &current_sources)?;
        if scans.iter().all(Scan::is_empty) {
            return if current_sources.is_empty() {
                Ok(current_sources)
            } else {
                Err(emptied("every configured directory"))
            };
        }

        // Block garbage collection until the new layers are part of a held revision.
        let _writing = sources.files.block_collection(tree).await;
        let mut layers = Vec::new();
        for (index, scan) in scans.iter().enumerate() {
            layers.push(self.store_layer(sources, index, scan.clone()).await?);
        }

        let change = SourceChange {
            tree,
            environment: self.environment.clone(),
            kind,
            expected: current_sources,
            sources: layers.clone(),
            subject: format!("{} on {}", self.key(), self.master),
            forced: false,
            actor: None,
            notes: scans.iter().flat_map(|scan| scan.notes.clone()).collect(),
        };

        for warning in sources.publish(change).await?.warnings {
            tracing::warn!("{}: {warning}", self.key());
        }

        Ok(layers)
    }

    /// Stores the files of `self.dirs[index]`, as listed in `scan`, in the repository as a git
    /// commit (a layer). Returns the source record that points to that commit.
    async fn store_layer(
        &mut self,
        sources: &Sources,
        index: usize,
        scan: Scan,
    ) -> Result<Source, ApiError> {
        let tree = self.tree;
        let kind = SourceKind::Roots;

        let mut dir = self.dirs[index].clone();
        if tree == TreeKind::Files {
            // Exclude the pillar directories, because every minion can read the file tree. Resolve
            // them each time, because a root may be a symbolic link whose target changes.
            dir.private.extend(
                sources
                    .config
                    .pillar_roots
                    .values()
                    .flatten()
                    .filter_map(|path| path.canonicalize().ok()),
            );
        }

        // Hash the files, reusing the hashes of those that have not changed.
        let reader = dir.clone();
        let before = self.hashed[index].clone();
        let hashed = Arc::new(blocking(move || reader.hash(&scan, before.as_deref())).await?);
        self.hashed[index] = Some(Arc::clone(&hashed));

        // Check that the repository has space for the new objects, then store them.
        let ids = hashed.ids();
        let missing =
            sources.with_repository(tree, move |repository| repository.missing(&ids)).await?;
        SpaceAllowance::of(sources, tree, None).await?.require(hashed.bytes_of(&missing))?;

        // The rank decides which source wins if several have the same path.
        let name = dir.path.display().to_string();
        let rank = sources.config.rank(tree, kind, index);
        let layer = sources
            .with_repository(tree, move |repository| dir.store(&hashed, &missing, &**repository))
            .await?;
        Ok(Source {
            kind,
            name,
            rank,
            layer,
            commit: None,
            master: Some(self.master.clone()),
            top_file: None,
        })
    }
}

/// Builds the error for a watched directory that has become empty.
fn emptied(what: &str) -> ApiError {
    invalid(format!(
        "{what} is empty, so the previous files are still served; restore the files, or create a \
         file such as .keep to publish an empty directory"
    ))
}

/// Returns the command line with which an operator removes the sources of `kind` from an
/// environment.
pub(crate) fn removal_command(
    tree: TreeKind,
    environment: &Environment,
    kind: SourceKind,
) -> String {
    let flag = if tree == TreeKind::Pillar { " --pillar" } else { "" };
    format!("saltern files remove --env {environment} --source {}{flag}", kind.as_str())
}

/// Returns the key of the master's configuration that lists the watched directories of `tree`.
pub(crate) fn configuration_key(tree: TreeKind) -> &'static str {
    match tree {
        TreeKind::Files => "file_roots",
        TreeKind::Pillar => "pillar_roots",
    }
}

/// Returns the id of the master called `name`, or `None` if the cluster has no such master.
pub(crate) fn member_id(consensus: &Consensus, name: &str) -> Option<MasterId> {
    // The state machine verified the list of masters when it stored it.
    let master_list = consensus.tables().master_list()?.decode_unverified().ok()?;
    master_list.masters.iter().filter(|master| master.name == name).map(|master| master.id).max()
}
