//! The files of one revision, by path.

use crate::budget::{self, Budget, read_as};
use crate::engine::{Repository, RepositoryError};
use crate::recent::Recent;
use parking_lot::Mutex;
use saltern_wire::files::{
    Commit, Entry, EntryKind, Modes, ObjectId, ObjectKind, Root, Tree, split_path,
};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Bytes of parsed directories in one [`TreeCache`]. The largest directory fits.
const CACHE_BYTES_MAX: u64 = 32 << 20;

/// What a cached directory, and each of its entries, takes in memory beside the names, in bytes.
const TREE_OVERHEAD_BYTES: u64 = 768;
const ENTRY_OVERHEAD_BYTES: u64 = 100;

/// Largest commit that is parsed, in bytes.
const COMMIT_BYTES_MAX: usize = 4 << 20;

/// Files and directories by their whole path.
pub type Listing = BTreeMap<String, Entry>;

/// The directories of one repository that were parsed lately. Views that live long share one, so
/// that their number does not matter.
pub struct TreeCache {
    trees: Recent<Arc<Tree>>,
    /// Held while a directory is read, so that only one at a time takes memory outside the cache.
    loading: Mutex<()>,
}

impl Default for TreeCache {
    fn default() -> Self {
        Self { trees: Recent::new(CACHE_BYTES_MAX), loading: Mutex::default() }
    }
}

/// A revision or a layer, opened for reading.
pub struct View {
    repository: Arc<dyn Repository>,
    root: Root,
    cache: Arc<TreeCache>,
}

impl View {
    /// Opens `revision` with a cache of its own.
    pub fn open(
        repository: Arc<dyn Repository>,
        revision: ObjectId,
    ) -> Result<Self, RepositoryError> {
        Self::open_with(repository, revision, Arc::default())
    }

    /// Opens `revision` with the shared `cache` of `repository`.
    pub fn open_with(
        repository: Arc<dyn Repository>,
        revision: ObjectId,
        cache: Arc<TreeCache>,
    ) -> Result<Self, RepositoryError> {
        let root = read_root(&*repository, revision)?;
        Ok(Self { repository, root, cache })
    }

    pub(crate) fn of(repository: Arc<dyn Repository>, root: Root) -> Self {
        Self { repository, root, cache: Arc::default() }
    }

    /// The repository that it reads.
    pub fn repository(&self) -> &dyn Repository {
        &*self.repository
    }

    /// Its tree and its list of modes.
    pub fn root(&self) -> Root {
        self.root
    }

    /// What stands at `path`. The empty path is the top directory.
    pub fn entry(&self, path: &str) -> Result<Option<Entry>, RepositoryError> {
        let mut entry = Entry { kind: EntryKind::Directory, id: self.root.files };
        let mut budget = Budget::default();
        for name in split_path(path)? {
            if entry.kind != EntryKind::Directory {
                return Ok(None);
            }
            let Some(next) = self.dir(entry.id, &mut budget)?.entries.get(name).copied() else {
                return Ok(None);
            };
            entry = next;
        }
        Ok(Some(entry))
    }

    /// The content of the file at `path`, if there is one.
    pub fn read(&self, path: &str) -> Result<Option<Vec<u8>>, RepositoryError> {
        let file = self.entry(path)?.filter(|entry| entry.kind.is_file());
        file.map(|file| read_as(self.repository(), file.id, ObjectKind::Blob)).transpose()
    }

    /// All files and directories below the directory `prefix`.
    pub fn list(&self, prefix: &str) -> Result<Listing, RepositoryError> {
        let found = self.entries_below(prefix, &mut Budget::for_repository(self.repository())?)?;
        Ok(found.into_iter().collect())
    }

    /// All files and directories, for a caller that needs nothing else of this view. The parsed
    /// directories are freed before the listing is built, which saves a third of the memory.
    pub fn list_uncached(&self) -> Result<Listing, RepositoryError> {
        self.list_within(&mut Budget::for_repository(self.repository())?)
    }

    /// [`View::list_uncached`] as a part of a longer walk.
    pub(crate) fn list_within(&self, budget: &mut Budget) -> Result<Listing, RepositoryError> {
        let found = Self::of(Arc::clone(&self.repository), self.root).entries_below("", budget)?;
        Ok(found.into_iter().collect())
    }

    fn entries_below(
        &self,
        prefix: &str,
        budget: &mut Budget,
    ) -> Result<Vec<(String, Entry)>, RepositoryError> {
        let top = self.entry(prefix)?.filter(|entry| entry.kind == EntryKind::Directory);
        let prefix = split_path(prefix)?.join("/");
        let mut open = Vec::from_iter(top.map(|top| (prefix, top.id)));
        let mut found = Vec::new();
        while let Some((dir, id)) = open.pop() {
            for (name, entry) in &self.dir(id, budget).map_err(|error| error.at(&dir))?.entries {
                let path = join(&dir, name);
                budget.count(&path, entry.kind == EntryKind::Directory)?;
                if entry.kind == EntryKind::Directory {
                    open.push((path.clone(), entry.id));
                }
                found.push((path, *entry));
            }
        }

        Ok(found)
    }

    /// The modes that git does not keep.
    pub fn modes(&self) -> Result<Modes, RepositoryError> {
        read_modes(self.repository(), self.root)
    }

    /// Returns the directory `id`. Reading it is charged to `budget`, unless it is cached.
    pub(crate) fn dir(
        &self,
        id: ObjectId,
        budget: &mut Budget,
    ) -> Result<Arc<Tree>, RepositoryError> {
        let TreeCache { trees, loading } = &*self.cache;
        if let Some(tree) = trees.get(id) {
            return Ok(tree);
        }

        // Another thread may load the same directory while this one waits.
        let _loading = loading.lock();
        if let Some(tree) = trees.get(id) {
            return Ok(tree);
        }

        let tree = budget.read_tree(self.repository(), id)?;
        let entries_bytes: u64 =
            tree.entries.keys().map(|name| name.len() as u64 + ENTRY_OVERHEAD_BYTES).sum();
        Ok(trees.insert(id, Arc::new(tree), TREE_OVERHEAD_BYTES + entries_bytes))
    }
}

/// The commit `id`.
pub fn read_commit(repository: &dyn Repository, id: ObjectId) -> Result<Commit, RepositoryError> {
    let content = read_as(repository, id, ObjectKind::Commit)?;
    if content.len() > COMMIT_BYTES_MAX {
        let limit = COMMIT_BYTES_MAX >> 20;
        return Err(RepositoryError::Refused(format!(
            "the commit {id} has more than {limit} MiB: shorten its message"
        )));
    }
    Ok(Commit::parse(&content)?)
}

pub(crate) fn read_root(
    repository: &dyn Repository,
    revision: ObjectId,
) -> Result<Root, RepositoryError> {
    Ok(Root::parse(&read_as(
        repository,
        read_commit(repository, revision)?.tree,
        ObjectKind::Tree,
    )?)?)
}

pub(crate) fn read_modes(
    repository: &dyn Repository,
    root: Root,
) -> Result<Modes, RepositoryError> {
    root.modes.map_or(Ok(Modes::default()), |id| budget::read_modes(repository, id))
}

pub(crate) fn join(dir: &str, name: &str) -> String {
    if dir.is_empty() { name.to_owned() } else { [dir, "/", name].concat() }
}
