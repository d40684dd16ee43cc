//! Watches the directories in `file_roots` and `pillar_roots`, and publishes their changes. Only
//! one master watches each environment, and the replicated state records which.
//!
//! The directories are polled, because inotify works neither through symbolic links nor on network
//! file systems. A change is published once two consecutive scans agree, so that a checkout in
//! progress is not mistaken for a finished tree. A directory that cannot be published keeps its
//! previous files, and does not hold back the others.
//!
//! A job that reads files does not wait for the next poll, but requests a scan (ADR 125).

use crate::isolate::{LayerUpdate, PartialOutcome};
use crate::publish::{SourceChange, Sources, blocking, invalid, repository_error_to_api};
use crate::spool::SpaceAllowance;
use saltern_api_types::ApiError;
use saltern_fileserver::{ScanRequests, member_id};
use saltern_repository::dir::{Hashed, Scan};
use saltern_repository::roots::Roots;
use saltern_repository::{MemoryRepository, layer};
use saltern_wire::files::{Environment, Source, SourceKind, TreeKind};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

const KIND: SourceKind = SourceKind::Roots;

/// The time for which the watched `file_roots` or `pillar_roots` must stay unchanged before a
/// change is published.
const SETTLE_TIME: Duration = Duration::from_millis(300);

/// The time that replaces [`SETTLE_TIME`] on a file system whose timestamps are whole seconds.
///
/// A file is read only after the tick of its timestamp has passed. Otherwise a second edit of the
/// same size could keep the timestamp, and neither a scan nor the reused hashes would show it.
const SETTLE_TIME_COARSE: Duration = Duration::from_millis(1_100);

/// The number of consecutive differing scans after which the watched directories are reported as
/// constantly changing.
const UNSETTLED_SCANS_MAX: usize = 30;

/// The minimum pause between two scans of the watched directories.
const PAUSE_MIN: Duration = Duration::from_millis(500);

/// The minimum pause after a scan, as a multiple of the time that the scan took. This limits a
/// large tree to 5 % of a CPU core.
const PAUSE_PER_SCAN: u32 = 20;

/// The pause before a scan that a minion or an automation has requested, as a multiple of the time
/// that the last scan took. This limits them to 20 % of a CPU core.
const REST_PER_SCAN: u32 = 4;

/// The shortest such pause.
const REST_MIN: Duration = Duration::from_millis(50);

/// The longest such pause, which leaves a job enough of its time for the scan.
const REST_MAX: Duration = Duration::from_secs(2);

/// The shortest pause before a scan that an operator has requested.
const URGENT_REST_MIN: Duration = Duration::from_millis(10);

/// The time after which directories whose content was rejected are tried again, even if they have
/// not changed.
const RETRY_AFTER: Duration = Duration::from_secs(30);

/// The result of scanning each directory.
type Scans = Vec<Result<Scan, ApiError>>;

/// The watcher of one environment's `file_roots` or `pillar_roots`.
pub(crate) struct RootsWatcher {
    pub(crate) tree: TreeKind,
    environment: Environment,
    /// The name of this master.
    master: String,
    roots: Arc<Roots>,
    dirs: Vec<PathBuf>,
    /// The file hashes of each directory from when it was last read, so that unchanged files need
    /// not be hashed again.
    hashed: Vec<Option<Arc<Hashed>>>,
    last: Option<PublishAttempt>,
    /// The indexes of the pillar's directories that do not exist and have never been published. As
    /// in Salt, the pillar does without them. They are only reported.
    absent: Vec<usize>,
    /// The duration of the last scan, which determines the pause until the next.
    scan_took: Duration,
    /// The number of scans so far.
    pub(crate) scan_count: u64,
    /// The requests of jobs to scan now.
    pub(crate) requests: ScanRequests,
}

/// The last attempt to publish the directories.
struct PublishAttempt {
    scans: Scans,
    /// The time of the attempt, on the monotonic clock.
    at: Duration,
    outcome: PartialOutcome,
}

impl RootsWatcher {
    pub(crate) fn new(
        tree: TreeKind,
        environment: Environment,
        master: String,
        roots: Arc<Roots>,
        dirs: Vec<PathBuf>,
        requests: ScanRequests,
    ) -> Self {
        let hashed = vec![None; dirs.len()];
        Self {
            tree,
            environment,
            master,
            roots,
            dirs,
            hashed,
            last: None,
            absent: Vec::new(),
            scan_took: Duration::ZERO,
            scan_count: 0,
            requests,
        }
    }

    /// Returns the label under which problems are reported, such as `file_roots of base`.
    pub(crate) fn key(&self) -> String {
        format!("{} of {}", configuration_key(self.tree), self.environment)
    }

    /// Returns the time to wait before the next scan, which grows with the duration of a scan.
    pub(crate) fn pause(&self) -> Duration {
        PAUSE_MIN.max(self.scan_took * PAUSE_PER_SCAN)
    }

    /// Returns the time to wait before any scan, which limits requests to half of a CPU core.
    pub(crate) fn least_rest(&self) -> Duration {
        self.scan_took.max(URGENT_REST_MIN)
    }

    /// Returns the time to wait before a scan that a minion or an automation has requested.
    pub(crate) fn rest(&self) -> Duration {
        (self.scan_took * REST_PER_SCAN).clamp(REST_MIN, REST_MAX)
    }

    /// Scans the directories and publishes them, unless the current revision already has their
    /// content. Returns the errors of the directories that are not up to date, and records these
    /// directories as stale. Does nothing while the environment is frozen.
    ///
    /// Fails if another master watches the environment, or if the cluster cannot commit the change.
    pub(crate) async fn update(&mut self, sources: &Sources) -> Result<Vec<ApiError>, ApiError> {
        if sources.is_frozen(self.tree, &self.environment) {
            return Ok(Vec::new());
        }

        let current_sources = sources.sources_of_kind(self.tree, &self.environment, KIND);
        self.require_sole_watcher(sources, &current_sources)?;

        let scans = self.scan(sources).await?;
        let now = sources.consensus().clock().monotonic();

        // The last attempt still stands if the directories have not changed, and what it published
        // is current and available. Rejected content is checked again only after a while.
        let last = self.last.as_ref().filter(|last| {
            last.scans == scans
                && last.outcome.sources == current_sources
                && (last.outcome.failures.is_empty() || now < last.at + RETRY_AFTER)
        });
        let last = last.map(|last| last.outcome.clone());
        let is_lost = sources.is_lost(self.tree, &self.environment).await;
        let outcome = match last {
            Some(outcome) if !is_lost || !outcome.failures.is_empty() => outcome,
            Some(_) | None => {
                // Wait until the directories stop changing, then publish them.
                sources.confirm().await?;
                self.announce(sources, &scans).await?;
                let scans = self.wait_until_stable(sources, scans).await?;
                let is_recorded = self.is_recorded(&current_sources);
                let outcome = self.publish(sources, &scans, current_sources, is_lost).await;
                if is_recorded && let Err(error) = &outcome {
                    let key = configuration_key(self.tree);
                    let environment = &self.environment;
                    sources.record_unpublished(self.tree, environment, KIND, key, error).await;
                }

                let outcome = outcome?;
                self.last = Some(PublishAttempt { scans, at: now, outcome: outcome.clone() });
                outcome
            }
        };

        if self.is_recorded(&outcome.sources) {
            sources.record_stale(self.tree, &self.environment, KIND, &outcome.failures).await?;
        }

        let mut errors: Vec<_> =
            outcome.failures.into_iter().map(|failure| failure.error).collect();
        if let Some(last) = &self.last {
            errors.extend(self.absent.iter().filter_map(|index| last.scans[*index].clone().err()));
        }
        Ok(errors)
    }

    /// Returns whether a failure is recorded as a stale source, given the environment's `published`
    /// directories. While there are none, only the pillar's failures are recorded. The record of a
    /// missing pillar source names its master, whereas no master would know to clear another one.
    fn is_recorded(&self, published: &[Source]) -> bool {
        self.tree == TreeKind::Pillar || !published.is_empty()
    }

    /// Examines the pillar directories that have never been published. Those that do not exist go
    /// into `self.absent`. The others, unless they are empty, are recorded as missing sources, so
    /// that pillars fail until they are published. Fails if that record cannot be committed.
    async fn announce(&mut self, sources: &Sources, scans: &Scans) -> Result<(), ApiError> {
        let unpublished = sources.never_published(self.tree, &self.environment, KIND);
        let mut absent = Vec::new();
        let mut names = Vec::new();
        for (index, scan) in scans.iter().enumerate() {
            let dir = self.dirs[index].clone();
            let name = dir.display().to_string();
            if !unpublished.contains_key(&name) || scan.as_ref().is_ok_and(Scan::is_empty) {
                continue;
            }

            if blocking(move || Ok(matches!(dir.try_exists(), Ok(false)))).await? {
                absent.push(index);
            } else {
                names.push(name);
            }
        }

        self.absent = absent;
        sources.announce(self.tree, &self.environment, KIND, names).await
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

    /// Scans all directories on a blocking thread, and records how long that took.
    async fn scan(&mut self, sources: &Sources) -> Result<Scans, ApiError> {
        self.scan_count += 1;
        let clock = sources.consensus().clock();
        let dirs = self.dirs.clone();
        let roots = Arc::clone(&self.roots);
        let tree = self.tree;
        let began = clock.monotonic();
        let scan = move |dir: &PathBuf| {
            roots.directory(tree, dir).scan_leaving_out().map_err(repository_error_to_api)
        };
        let scans = blocking(move || Ok(dirs.iter().map(scan).collect::<Scans>())).await;

        // Let the pause at most double, so that one slow scan, as with a cold cache, has little
        // effect.
        self.scan_took =
            clock.monotonic().saturating_sub(began).min(self.pause() * 2 / PAUSE_PER_SCAN);
        scans
    }

    /// Scans repeatedly until two consecutive scans are equal, starting from `scans`, and returns
    /// the result. A directory whose files keep changing gets an error.
    async fn wait_until_stable(
        &mut self,
        sources: &Sources,
        mut scans: Scans,
    ) -> Result<Scans, ApiError> {
        // Whether the last two scans of each directory agreed.
        let mut has_settled = vec![false; scans.len()];
        for _ in 0..UNSETTLED_SCANS_MAX {
            let is_coarse = scans.iter().flatten().any(Scan::has_coarse_timestamps);
            tokio::time::sleep(if is_coarse { SETTLE_TIME_COARSE } else { SETTLE_TIME }).await;
            let next = self.scan(sources).await?;
            if next == scans {
                self.requests.set_unsettled(false);
                return Ok(scans);
            }
            has_settled = next.iter().zip(&scans).map(|(next, last)| next == last).collect();
            scans = next;
        }

        self.requests.set_unsettled(true);
        for (scan, _) in scans.iter_mut().zip(has_settled).filter(|(_, is_stable)| !is_stable) {
            *scan = Err(invalid(
                "cannot publish the directories because their files keep changing; exclude logs \
                 and similar files with file_ignore_glob",
            ));
        }
        Ok(scans)
    }

    /// Stores each scanned directory as a git commit (a layer), and publishes the sound ones in
    /// place of `current_sources`. `is_lost` means that no master has the layers of those any more.
    async fn publish(
        &mut self,
        sources: &Sources,
        scans: &Scans,
        current_sources: Vec<Source>,
        is_lost: bool,
    ) -> Result<PartialOutcome, ApiError> {
        let tree = self.tree;

        // Refuse to replace published files with nothing, because a file system may just be
        // unmounted.
        let empty_layer = layer::from_files(&MemoryRepository::default(), &[]).map_err(invalid)?;
        let is_all_empty = scans.iter().enumerate().all(|(index, scan)| match scan {
            Ok(scan) => scan.is_empty(),
            Err(_) => self.absent.contains(&index),
        });
        if is_all_empty && current_sources.is_empty() {
            return Ok(PartialOutcome { sources: current_sources, failures: Vec::new() });
        }

        // Block garbage collection until the new layers are part of a held revision.
        let _writing = sources.files.block_collection(tree).await;
        let mut updates = Vec::new();
        for (index, scan) in scans.iter().enumerate() {
            let name = self.dirs[index].display().to_string();
            let rank = sources.config.rank(tree, KIND, index);
            let previous = current_sources.iter().find(|source| source.name == name).cloned();
            let had_files = previous.as_ref().is_some_and(|source| source.layer != empty_layer);
            let new = match scan {
                Ok(scan) if scan.is_empty() && had_files => Err(emptied(&name)),
                Ok(_) if is_all_empty => Err(emptied("every configured directory")),
                Ok(scan) => self.store_layer(sources, index, scan.clone()).await,
                Err(_) if self.absent.contains(&index) => continue,
                Err(error) => Err(error.clone()),
            };

            let previous = previous.filter(|_| !is_lost).map(|source| Source { rank, ..source });
            updates.push(LayerUpdate { name, previous, new });
        }

        let change = SourceChange {
            tree,
            environment: self.environment.clone(),
            kind: KIND,
            expected: current_sources,
            sources: Vec::new(),
            subject: format!("{} on {}", self.key(), self.master),
            forced: false,
            actor: None,
            notes: scans.iter().flatten().flat_map(|scan| scan.notes.clone()).collect(),
        };
        let republish = true;
        sources.publish_sound(change, updates, republish).await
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

        let dir = self.roots.directory(tree, &self.dirs[index]);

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
    let flag = if tree == TreeKind::Files { String::new() } else { format!(" --{tree}") };
    format!("saltern files remove --env {environment} --source {}{flag}", kind.as_str())
}

/// Returns the key of the master's configuration that lists the watched directories of `tree`.
pub(crate) fn configuration_key(tree: TreeKind) -> &'static str {
    match tree {
        // No directory of binaries is ever watched.
        TreeKind::Files | TreeKind::Binaries => "file_roots",
        TreeKind::Pillar => "pillar_roots",
        TreeKind::Reactor => "reactor_roots",
    }
}
