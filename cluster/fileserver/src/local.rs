//! This master's repository of one tree, and the state that its background tasks share.

use saltern_consensus::handle::Consensus;
use saltern_consensus::mesh::files::Inventory;
use saltern_repository::{GitRepository, Repository, RepositoryError, TreeCache};
use saltern_wire::LogicalTime;
use saltern_wire::files::{ObjectId, TreeKind};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tempfile::SpooledTempFile;
use tokio::sync::{Mutex, Notify, RwLock, watch};

/// The logical time for which a master retains a new file revision that it was asked to store,
/// while waiting for it to be proposed. This is twice what asking all masters and proposing take.
pub(crate) const OFFER_LIFETIME: Duration = Duration::from_secs(30);

/// The size in bytes up to which a git pack is buffered in memory instead of a temporary file.
const SPOOL_MEMORY_BYTES: usize = 1024 * 1024;

/// The maximum number of problems with file sources that a master reports to other masters.
const PROBLEMS_MAX: usize = 20;

/// The git repositories of a master: one for each tree.
#[derive(Clone)]
pub struct Repositories {
    /// The repository of the file tree, which is served as `salt://`.
    pub files: Arc<dyn Repository>,
    /// The repository of the pillar tree.
    pub pillar: Arc<dyn Repository>,
    /// The repository of the reactor tree.
    pub reactor: Arc<dyn Repository>,
    /// The repository of the minion binaries.
    pub binaries: Arc<dyn Repository>,
}

impl Repositories {
    /// The subdirectory of the data directory that contains the git repositories.
    pub const DIR: &'static str = "repositories";

    /// Opens the repositories in `data_dir`. Nothing is created on disk before the first write.
    pub fn on_disk(data_dir: &Path) -> Self {
        let open = |tree| Arc::new(GitRepository::open(Self::path(data_dir, tree)));
        Self {
            files: open(TreeKind::Files),
            pillar: open(TreeKind::Pillar),
            reactor: open(TreeKind::Reactor),
            binaries: open(TreeKind::Binaries),
        }
    }

    /// Returns the path of the git repository of `tree` in `data_dir`.
    pub fn path(data_dir: &Path, tree: TreeKind) -> PathBuf {
        data_dir.join(Self::DIR).join(format!("{tree}.git"))
    }

    /// Returns the repository of `tree`.
    pub fn of(&self, tree: TreeKind) -> &Arc<dyn Repository> {
        match tree {
            TreeKind::Files => &self.files,
            TreeKind::Pillar => &self.pillar,
            TreeKind::Reactor => &self.reactor,
            TreeKind::Binaries => &self.binaries,
        }
    }
}

/// The statistics of one repository, for `/metrics`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RepositoryStats {
    /// The number of revisions that jobs may use: the recent ones of each environment, and those of
    /// open jobs.
    pub usable: u64,
    /// The number of usable revisions that this master does not hold. Old revisions that no master
    /// has and no job needs are not counted. While the repository is corrupt, all usable revisions
    /// count as missing.
    pub missing: u64,
    /// The total bytes of packs downloaded from other masters.
    pub fetched_bytes: u64,
    /// The number of times that the repository was discarded because it was corrupt.
    pub resets: u64,
}

/// The changing state of one repository, which its tasks share through a watch channel.
#[derive(Default)]
pub(crate) struct RepositoryState {
    /// The revisions that were complete and pinned in the repository when it was last read.
    pub(crate) held: BTreeSet<ObjectId>,
    /// The new revisions that this master was asked to store ahead of their proposal, each with the
    /// logical time until which it may still be proposed.
    pub(crate) offered: BTreeMap<ObjectId, LogicalTime>,
    /// The revisions that no responding master had at the last attempt to fetch them.
    pub(crate) lost: BTreeSet<ObjectId>,
    /// The number of failed downloads of each missing revision, not counting those that could be
    /// resumed.
    pub(crate) failures: BTreeMap<ObjectId, u32>,
    /// Whether a pack is being downloaded.
    pub(crate) fetching: bool,
    /// The error of the last attempt to fetch, or `None` if it succeeded.
    pub(crate) fetch_error: Option<String>,
    /// The problems that keep this master from following its file sources, by configuration key.
    pub(crate) problems: BTreeMap<String, Vec<String>>,
    /// A digest of the git remotes in this master's configuration.
    pub(crate) remotes: Option<ObjectId>,
    /// The description of the corruption that a verification found. It is cleared when the
    /// repository is discarded.
    pub(crate) corrupt: Option<String>,
    pub(crate) fetched_bytes: u64,
    pub(crate) resets: u64,
    /// The number of garbage collections since this master started.
    pub(crate) collections: u64,
    /// Whether a push is waiting for the disk space that a garbage collection may free.
    pub(crate) wants_collection: bool,
}

/// This master's git repository of the file tree or the pillar tree, with the state, locks and
/// signals that its tasks share.
pub(crate) struct LocalTree {
    pub(crate) tree: TreeKind,
    pub(crate) consensus: Consensus,
    pub(crate) repository: Arc<dyn Repository>,
    /// The cache of parsed directories, shared by all views that outlive a request.
    pub(crate) tree_cache: Arc<TreeCache>,
    pub(crate) data_dir: PathBuf,
    pub(crate) state: watch::Sender<RepositoryState>,
    /// The lock that is held for writing while unneeded revisions are unpinned for garbage
    /// collection. Backups, and requests to store a new revision, hold it for reading.
    pub(crate) releasing: RwLock<()>,
    /// The lock that is held for writing during garbage collection. It is held for reading while
    /// new objects are not yet part of a held revision. A writer never queues for this lock, so
    /// read locks may be nested.
    pub(crate) collecting: Arc<RwLock<()>>,
    /// The signal that wakes the fetch task.
    pub(crate) wake_fetcher: Notify,
    /// The signal that wakes the task for garbage collection and verification, which is idle while
    /// the repository is unused.
    pub(crate) in_use: Notify,
    /// The signal that requests a verification of the repository.
    pub(crate) verify_requested: Notify,
    /// The lock that serializes reading the held revisions from disk, so that an older result never
    /// overwrites a newer one.
    refresh_lock: Mutex<()>,
}

impl LocalTree {
    pub(crate) fn new(
        tree: TreeKind,
        consensus: Consensus,
        repository: Arc<dyn Repository>,
        data_dir: &Path,
    ) -> Self {
        Self {
            tree,
            consensus,
            repository,
            tree_cache: Arc::default(),
            data_dir: data_dir.into(),
            state: watch::Sender::default(),
            releasing: RwLock::default(),
            collecting: Arc::default(),
            wake_fetcher: Notify::new(),
            in_use: Notify::new(),
            verify_requested: Notify::new(),
            refresh_lock: Mutex::default(),
        }
    }

    /// Runs `work` on the repository, on a thread that may block. An error that was not caused by
    /// bad input triggers a verification of the repository.
    pub(crate) async fn with_repository<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Arc<dyn Repository>) -> Result<T, RepositoryError> + Send + 'static,
    ) -> Result<T, RepositoryError> {
        let repository = Arc::clone(&self.repository);
        let done =
            self.consensus.group().machine().disk_work().run(move || work(&repository)).await?;
        done.inspect_err(|error| self.report(error))
    }

    /// Requests a verification of the repository, unless `error` only means that some input was
    /// rejected.
    pub(crate) fn report(&self, error: &RepositoryError) {
        if !matches!(error, RepositoryError::Refused(_)) {
            self.verify_requested.notify_one();
        }
    }

    /// Reads from disk which revisions are pinned in the repository, and updates the shared state.
    /// The cached set is not enough, because the directory may have been deleted while the master
    /// is running.
    pub(crate) async fn refresh_held(&self) -> Result<BTreeSet<ObjectId>, RepositoryError> {
        let _guard = self.refresh_lock.lock().await;
        let held = self.with_repository(|repository| repository.held()).await;
        let on_disk = held.clone().unwrap_or_default();

        // Upkeep is needed unless the repository is empty. Fetching is needed if revisions
        // vanished.
        if held.is_err() || !on_disk.is_empty() {
            self.in_use.notify_one();
        }
        if !self.state.borrow().held.is_subset(&on_disk) {
            self.wake_fetcher.notify_one();
        }

        self.state.send_modify(|state| state.held = on_disk);
        held
    }

    /// Returns the inventory that this master reports to others: the revisions that it holds, and
    /// its problems. A corrupt or unreadable repository is reported as holding nothing.
    pub(crate) async fn inventory(&self) -> Inventory {
        let path = || Repositories::path(&self.data_dir, self.tree);
        let held =
            self.refresh_held().await.map_err(|error| format!("{}: {error}", path().display()));
        let remotes = self.state.borrow().remotes;
        let problems =
            self.state.borrow().problems.values().flatten().take(PROBLEMS_MAX).cloned().collect();

        match self.require_intact().and(held) {
            Ok(held) => Inventory {
                held,
                trouble: self.state.borrow().fetch_error.clone(),
                problems,
                remotes,
            },
            Err(cause) => {
                Inventory { held: BTreeSet::new(), trouble: Some(cause), problems, remotes }
            }
        }
    }

    /// Fails with a description of the corruption if the repository is marked as corrupt.
    pub(crate) fn require_intact(&self) -> Result<(), String> {
        self.state.borrow().corrupt.clone().map_or(Ok(()), Err)
    }

    /// Returns the revisions of this tree that the replicated state lists as usable.
    pub(crate) fn usable(&self) -> BTreeSet<ObjectId> {
        self.consensus.tables().usable_revisions(self.tree)
    }

    /// Returns the current revision of each environment in this tree.
    pub(crate) fn current(&self) -> BTreeSet<ObjectId> {
        self.consensus.tables().current_revisions(self.tree).into_values().collect()
    }

    /// Returns the revisions whose loss requires action by an operator: the current ones, and those
    /// that open jobs refer to.
    pub(crate) fn needed(&self) -> BTreeSet<ObjectId> {
        &self.current() | &self.consensus.tables().revisions_of_open_jobs()
    }

    /// Records that the new revision `commit` may still be proposed, so that it is not
    /// garbage-collected before the log's time has passed `until`.
    pub(crate) async fn retain_until(&self, commit: ObjectId, until: LogicalTime) {
        let _no_release = self.releasing.read().await;
        self.state.send_modify(|state| {
            let kept = state.offered.entry(commit).or_insert(until);
            *kept = until.max(*kept);
        });
        self.in_use.notify_one();
    }

    /// Waits at most `timeout` until the repository holds `commit`, and returns whether it does.
    pub(crate) async fn wait_until_held(&self, commit: ObjectId, timeout: Duration) -> bool {
        if self.state.borrow().held.contains(&commit) {
            return true;
        }
        let mut state = self.state.subscribe();
        let arrived = async { state.wait_for(|state| state.held.contains(&commit)).await.is_ok() };
        tokio::time::timeout(timeout, arrived).await.unwrap_or(false)
    }

    /// Returns the number of bytes that may be written without using the disk's reserve, which the
    /// Raft log needs.
    pub(crate) fn writable_bytes(&self) -> u64 {
        let disk = self.consensus.space().disk_space();
        disk.free_bytes.saturating_sub(disk.reserve_bytes)
    }

    /// Returns the statistics of this repository, for the metrics.
    pub(crate) fn stats(&self) -> RepositoryStats {
        let usable = self.usable();

        // A revision that no master has and that nothing needs does not count as missing.
        let lost = self.state.borrow().lost.clone();
        let given_up = if lost.is_empty() { lost } else { &lost - &self.needed() };
        let state = self.state.borrow();
        let expected = &usable - &given_up;
        let missing_count = if state.corrupt.is_some() {
            usable.len()
        } else {
            expected.difference(&state.held).count()
        };

        let RepositoryState { fetched_bytes, resets, .. } = *state;
        RepositoryStats {
            usable: usable.len() as u64,
            missing: missing_count as u64,
            fetched_bytes,
            resets,
        }
    }
}

/// Creates a temporary buffer for a pack, which spills from memory into a file in `data_dir`. The
/// file has no name, so a crash leaves nothing behind.
pub(crate) fn spool(data_dir: &Path) -> SpooledTempFile {
    tempfile::spooled_tempfile_in(SPOOL_MEMORY_BYTES, data_dir)
}
