//! This master's repository of one tree, and what its tasks know of it.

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

/// How long an offered revision is kept, in logical time: a round of offers and a proposal, twice.
pub(crate) const OFFER_LASTS: Duration = Duration::from_secs(30);

/// A pack up to this size stays in memory, in bytes.
const SPOOL_MEMORY_BYTES: usize = 1024 * 1024;

/// Most problems of sources in an inventory.
const PROBLEMS_MAX: usize = 20;

/// The two repositories of a master.
#[derive(Clone)]
pub struct Repositories {
    /// Of `salt://`.
    pub files: Arc<dyn Repository>,
    /// Of pillar.
    pub pillar: Arc<dyn Repository>,
}

impl Repositories {
    /// Where git's repositories lie in the data directory.
    pub const DIR: &'static str = "repositories";

    /// Those of a data directory. Nothing is created before the first write.
    pub fn on_disk(data_dir: &Path) -> Self {
        let open = |tree| Arc::new(GitRepository::open(Self::path(data_dir, tree)));
        Self { files: open(TreeKind::Files), pillar: open(TreeKind::Pillar) }
    }

    /// The directory of one of them.
    pub fn path(data_dir: &Path, tree: TreeKind) -> PathBuf {
        data_dir.join(Self::DIR).join(format!("{tree}.git"))
    }

    /// One of them.
    pub fn of(&self, tree: TreeKind) -> &Arc<dyn Repository> {
        match tree {
            TreeKind::Files => &self.files,
            TreeKind::Pillar => &self.pillar,
        }
    }
}

/// What `/metrics` tells of a repository.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Figures {
    /// Usable revisions.
    pub usable: u64,
    /// Those of them that are not here, but for earlier ones that no master has and no job needs;
    /// all, while it is corrupt.
    pub lacking: u64,
    /// Bytes of packs that came from other masters.
    pub fetched_bytes: u64,
    /// How often it was thrown away as corrupt.
    pub resets: u64,
}

#[derive(Default)]
pub(crate) struct State {
    /// What was held at the last look.
    pub(crate) held: BTreeSet<ObjectId>,
    /// Revisions that may be proposed, and until when.
    pub(crate) offered: BTreeMap<ObjectId, LogicalTime>,
    /// Revisions that no answering master had at the last attempt.
    pub(crate) lost: BTreeSet<ObjectId>,
    /// For each missing revision, how many packs with it have failed beyond resuming.
    pub(crate) failures: BTreeMap<ObjectId, u32>,
    /// Whether a pack is on its way in.
    pub(crate) fetching: bool,
    /// Why the last attempt to fetch failed.
    pub(crate) trouble: Option<String>,
    /// What keeps this master from following its sources, by their key in the configuration.
    pub(crate) problems: BTreeMap<String, Vec<String>>,
    /// A digest of its configured remotes.
    pub(crate) remotes: Option<ObjectId>,
    /// What a verification found, until the repository is thrown away.
    pub(crate) corrupt: Option<String>,
    pub(crate) fetched_bytes: u64,
    pub(crate) resets: u64,
    /// How often garbage was collected since this master started.
    pub(crate) collections: u64,
    /// Whether a pusher waits for the space that a collection may free.
    pub(crate) wants_collection: bool,
}

pub(crate) struct Local {
    pub(crate) tree: TreeKind,
    pub(crate) consensus: Consensus,
    pub(crate) repository: Arc<dyn Repository>,
    /// Shared by all views that outlive a request.
    pub(crate) tree_cache: Arc<TreeCache>,
    pub(crate) data_dir: PathBuf,
    pub(crate) state: watch::Sender<State>,
    /// Written while revisions are released, read by offers and backups.
    pub(crate) releasing: RwLock<()>,
    /// Written while garbage is collected, read while objects wait to be held. No writer ever
    /// queues, so reads may nest.
    pub(crate) collecting: Arc<RwLock<()>>,
    /// Wakes the task that fetches.
    pub(crate) wanted: Notify,
    /// Wakes the task that cleans up.
    pub(crate) in_use: Notify,
    /// Asks for a verification.
    pub(crate) suspect: Notify,
    /// One look at the disk at a time, so that an older one never overwrites a newer one.
    looking: Mutex<()>,
}

impl Local {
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
            wanted: Notify::new(),
            in_use: Notify::new(),
            suspect: Notify::new(),
            looking: Mutex::default(),
        }
    }

    /// Runs `work` where it may block. A failure that is not the input's fault has the repository
    /// verified.
    pub(crate) async fn with<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Arc<dyn Repository>) -> Result<T, RepositoryError> + Send + 'static,
    ) -> Result<T, RepositoryError> {
        let repository = Arc::clone(&self.repository);
        let done =
            self.consensus.group().machine().disk_work().run(move || work(&repository)).await?;
        done.inspect_err(|error| self.report(error))
    }

    pub(crate) fn report(&self, error: &RepositoryError) {
        if !matches!(error, RepositoryError::Refused(_)) {
            self.suspect.notify_one();
        }
    }

    /// What is held, read from the disk: the directory may have vanished under a running master.
    pub(crate) async fn held(&self) -> Result<BTreeSet<ObjectId>, RepositoryError> {
        let _turn = self.looking.lock().await;
        let held = self.with(|repository| repository.held()).await;
        let now = held.clone().unwrap_or_default();
        if held.is_err() || !now.is_empty() {
            self.in_use.notify_one();
        }
        if !self.state.borrow().held.is_subset(&now) {
            self.wanted.notify_one();
        }

        self.state.send_modify(|state| state.held = now);
        held
    }

    /// What other masters may count on.
    pub(crate) async fn inventory(&self) -> Inventory {
        let path = || Repositories::path(&self.data_dir, self.tree);
        let held = self.held().await.map_err(|error| format!("{}: {error}", path().display()));
        let remotes = self.state.borrow().remotes;
        let problems =
            self.state.borrow().problems.values().flatten().take(PROBLEMS_MAX).cloned().collect();
        match self.require_sound().and(held) {
            Ok(held) => {
                Inventory { held, trouble: self.state.borrow().trouble.clone(), problems, remotes }
            }
            Err(cause) => {
                Inventory { held: BTreeSet::new(), trouble: Some(cause), problems, remotes }
            }
        }
    }

    pub(crate) fn require_sound(&self) -> Result<(), String> {
        self.state.borrow().corrupt.clone().map_or(Ok(()), Err)
    }

    pub(crate) fn usable(&self) -> BTreeSet<ObjectId> {
        self.consensus.tables().usable(self.tree)
    }

    /// The current revisions of the tree's environments.
    pub(crate) fn current(&self) -> BTreeSet<ObjectId> {
        self.consensus.tables().revisions().of(self.tree).values().copied().collect()
    }

    /// The revisions whose loss an operator has to act on: the current ones, and those that open
    /// jobs name.
    pub(crate) fn needed(&self) -> BTreeSet<ObjectId> {
        &self.current() | &self.consensus.tables().revisions_of_open_jobs()
    }

    /// From now on `commit` is not released before the log has passed `until`.
    pub(crate) async fn keep(&self, commit: ObjectId, until: LogicalTime) {
        let _no_release = self.releasing.read().await;
        self.state.send_modify(|state| {
            let kept = state.offered.entry(commit).or_insert(until);
            *kept = until.max(*kept);
        });
        self.in_use.notify_one();
    }

    /// Whether `commit` is held, or comes to be `within` that time.
    pub(crate) async fn arrives(&self, commit: ObjectId, within: Duration) -> bool {
        if self.state.borrow().held.contains(&commit) {
            return true;
        }
        let mut state = self.state.subscribe();
        let arrived = async { state.wait_for(|state| state.held.contains(&commit)).await.is_ok() };
        tokio::time::timeout(within, arrived).await.unwrap_or(false)
    }

    /// Bytes that may be written without taking the disk's reserve, which the log needs.
    pub(crate) fn room_bytes(&self) -> u64 {
        let room = self.consensus.space().room();
        room.free_bytes.saturating_sub(room.reserve_bytes)
    }

    pub(crate) fn figures(&self) -> Figures {
        let usable = self.usable();
        let lost = self.state.borrow().lost.clone();
        let given_up = if lost.is_empty() { lost } else { &lost - &self.needed() };
        let state = self.state.borrow();
        let expected = &usable - &given_up;
        let lacking = if state.corrupt.is_some() {
            usable.len()
        } else {
            expected.difference(&state.held).count()
        };
        let State { fetched_bytes, resets, .. } = *state;
        Figures { usable: usable.len() as u64, lacking: lacking as u64, fetched_bytes, resets }
    }
}

/// Room for a pack. Its file has no name, so a crash leaves nothing behind.
pub(crate) fn spool(data_dir: &Path) -> SpooledTempFile {
    tempfile::spooled_tempfile_in(SPOOL_MEMORY_BYTES, data_dir)
}
