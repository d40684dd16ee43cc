//! Reads the files of one revision by path.

use crate::budget::{self, Budget, read_as};
use crate::engine::{Repository, RepositoryError};
use crate::recent::ObjectCache;
use saltern_system::lock::PrivateMutex;
use saltern_wire::files::{
    Commit, Entry, EntryKind, LeftOut, Modes, ObjectId, ObjectKind, Root, Tree, split_path,
};
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

/// The maximum memory for parsed directories in one [`TreeCache`], in bytes. The largest allowed
/// directory fits.
const CACHE_BYTES_MAX: u64 = 32 << 20;

/// The memory that a cached directory takes besides its entries, in bytes.
const TREE_OVERHEAD_BYTES: u64 = 768;
/// The memory that an entry of a cached directory takes besides its name, in bytes.
const ENTRY_OVERHEAD_BYTES: u64 = 100;

/// The maximum size of a commit object that is parsed, in bytes.
const COMMIT_BYTES_MAX: usize = 4 << 20;

/// The files and directories of a tree, by full path.
pub type Listing = BTreeMap<String, Entry>;

/// A cache of the recently parsed directories of one repository. Long-lived views share one cache,
/// so that memory does not grow with the number of views.
pub struct TreeCache {
    trees: ObjectCache<Arc<Tree>>,
    /// A lock that is held while a directory is read, so that only one directory at a time takes
    /// memory outside the cache.
    ///
    /// It guards no data, so a panic in the parser need not stop the master.
    loading: PrivateMutex<()>,
}

impl Default for TreeCache {
    fn default() -> Self {
        Self { trees: ObjectCache::new(CACHE_BYTES_MAX), loading: PrivateMutex::default() }
    }
}

/// A read-only view of the files in one git commit, which holds either a whole Salt environment or
/// one source's part of it.
pub struct View {
    repository: Arc<dyn Repository>,
    root: Root,
    cache: Arc<TreeCache>,
    left_out: OnceLock<LeftOut>,
}

impl View {
    /// Opens the commit `revision` with a cache of its own.
    ///
    /// Fails if the commit is missing or does not have the layout that this crate writes (a file
    /// tree and optional file modes).
    pub fn open(
        repository: Arc<dyn Repository>,
        revision: ObjectId,
    ) -> Result<Self, RepositoryError> {
        Self::open_with(repository, revision, Arc::default())
    }

    /// Opens the commit `revision` with the shared `cache` of `repository`.
    ///
    /// Fails if the commit is missing or does not have the layout that this crate writes (a file
    /// tree and optional file modes).
    pub fn open_with(
        repository: Arc<dyn Repository>,
        revision: ObjectId,
        cache: Arc<TreeCache>,
    ) -> Result<Self, RepositoryError> {
        let root = read_root(&*repository, revision)?;
        Ok(Self { repository, root, cache, left_out: OnceLock::new() })
    }

    pub(crate) fn from_root(repository: Arc<dyn Repository>, root: Root) -> Self {
        Self { repository, root, cache: Arc::default(), left_out: OnceLock::new() }
    }

    /// Returns the repository that this view reads from.
    pub fn repository(&self) -> &dyn Repository {
        &*self.repository
    }

    /// Returns the ids of the revision's git tree and of its list of file modes.
    pub fn root(&self) -> Root {
        self.root
    }

    /// Returns the file or directory at `path`, or `None` if there is none. The empty path is the
    /// top directory.
    ///
    /// Fails if `path` is invalid or a directory on the way cannot be read.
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

    /// Returns the content of the file at `path`, or `None` if there is no such file.
    ///
    /// Fails if `path` is invalid, or if an object is missing, damaged or too large.
    pub fn read(&self, path: &str) -> Result<Option<Vec<u8>>, RepositoryError> {
        let file = self.entry(path)?.filter(|entry| entry.kind.is_file());
        file.map(|file| read_as(self.repository(), file.id, ObjectKind::Blob)).transpose()
    }

    /// Lists all files and directories below the directory `prefix`, recursively.
    ///
    /// Fails if `prefix` is invalid, a directory cannot be read, or the tree exceeds a limit.
    pub fn list(&self, prefix: &str) -> Result<Listing, RepositoryError> {
        let entries =
            self.entries_below(prefix, &mut Budget::for_repository(self.repository())?)?;
        Ok(entries.into_iter().collect())
    }

    /// Lists all files and directories without filling the view's cache. The parsed directories are
    /// freed before the listing is built, which saves a third of the memory.
    ///
    /// Fails if a directory cannot be read or the tree exceeds a limit.
    pub fn list_uncached(&self) -> Result<Listing, RepositoryError> {
        self.list_within(&mut Budget::for_repository(self.repository())?)
    }

    /// Lists all files and directories without filling the view's cache, and counts the work
    /// against `budget`.
    pub(crate) fn list_within(&self, budget: &mut Budget) -> Result<Listing, RepositoryError> {
        let entries =
            Self::from_root(Arc::clone(&self.repository), self.root).entries_below("", budget)?;
        Ok(entries.into_iter().collect())
    }

    /// Returns the paths and entries below the directory `prefix`, unsorted.
    fn entries_below(
        &self,
        prefix: &str,
        budget: &mut Budget,
    ) -> Result<Vec<(String, Entry)>, RepositoryError> {
        let top = self.entry(prefix)?.filter(|entry| entry.kind == EntryKind::Directory);
        let prefix = split_path(prefix)?.join("/");
        let mut pending = Vec::from_iter(top.map(|top| (prefix, top.id)));
        let mut entries = Vec::new();
        while let Some((dir, id)) = pending.pop() {
            for (name, entry) in
                &self.dir(id, budget).map_err(|error| error.with_path(&dir))?.entries
            {
                let path = join(&dir, name);
                budget.charge_entry(&path, entry.kind == EntryKind::Directory)?;
                if entry.kind == EntryKind::Directory {
                    pending.push((path.clone(), entry.id));
                }
                entries.push((path, *entry));
            }
        }

        Ok(entries)
    }

    /// Returns up to `limit` paths, sorted, of the files that `other` lacks, adds or has with other
    /// content. Without `other`, every file counts. Directories that are equal are not read.
    ///
    /// Fails if a directory cannot be read or the tree exceeds a limit.
    pub fn changed_paths(
        &self,
        other: Option<&Self>,
        limit: usize,
    ) -> Result<Vec<String>, RepositoryError> {
        let mut budget = Budget::for_repository(self.repository())?;
        let other_root = other.map(|other| other.root.files);
        let mut pending = vec![(String::new(), Some(self.root.files), other_root)];
        let mut paths = Vec::new();
        while let Some((dir, own_id, other_id)) = pending.pop() {
            let own = own_id.map(|id| self.dir(id, &mut budget)).transpose()?.unwrap_or_default();
            let others =
                other_id.map(|id| self.dir(id, &mut budget)).transpose()?.unwrap_or_default();

            let removed = others.entries.keys().filter(|name| !own.entries.contains_key(*name));
            for name in own.entries.keys().chain(removed) {
                let entries = [own.entries.get(name), others.entries.get(name)];
                if entries[0] == entries[1] {
                    continue;
                }

                let path = join(&dir, name);
                let [own_dir, other_dir] = entries.map(|entry| {
                    entry.filter(|entry| entry.kind == EntryKind::Directory).map(|entry| entry.id)
                });
                if own_dir.is_some() || other_dir.is_some() {
                    pending.push((path.clone(), own_dir, other_dir));
                }
                if entries.iter().flatten().any(|entry| entry.kind != EntryKind::Directory) {
                    paths.push(path);
                }
            }
            if paths.len() >= limit {
                break;
            }
        }

        paths.sort();
        paths.truncate(limit);
        Ok(paths)
    }

    /// Returns the file modes that a git tree cannot express.
    ///
    /// Fails if the list of modes is missing or malformed.
    pub fn modes(&self) -> Result<Modes, RepositoryError> {
        read_modes(self.repository(), self.root)
    }

    /// Returns the paths that could not be published. The other methods treat them as absent.
    ///
    /// Fails if the list of modes is missing or malformed.
    pub fn left_out(&self) -> Result<&LeftOut, RepositoryError> {
        if let Some(left_out) = self.left_out.get() {
            return Ok(left_out);
        }
        let modes = self.modes()?;
        Ok(self.left_out.get_or_init(|| modes.left_out))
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

/// Reads and parses the commit `id`.
///
/// Fails if the object is missing, is not a valid commit, or is larger than 4 MiB.
pub fn read_commit(repository: &dyn Repository, id: ObjectId) -> Result<Commit, RepositoryError> {
    let content = read_as(repository, id, ObjectKind::Commit)?;
    if content.len() > COMMIT_BYTES_MAX {
        let limit = COMMIT_BYTES_MAX >> 20;
        return Err(RepositoryError::Refused(format!(
            "commit {id} exceeds the limit of {limit} MiB; shorten its message"
        )));
    }
    Ok(Commit::parse(&content)?)
}

/// Reads the ids of the file tree and the list of modes from the commit `revision`.
pub(crate) fn read_root(
    repository: &dyn Repository,
    revision: ObjectId,
) -> Result<Root, RepositoryError> {
    let commit = read_commit(repository, revision)?;
    let content = read_as(repository, commit.tree, ObjectKind::Tree)?;
    Ok(Root::parse(&content)?)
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
