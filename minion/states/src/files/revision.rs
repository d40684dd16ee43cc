//! Reads the files of one environment at one git commit. Paths are resolved one directory at a
//! time, and each directory is parsed only once.

use super::cache::ObjectCache;
use super::transfer::{Transfer, WantedObject};
use super::window::Window;
use crate::masters::Masters;
use parking_lot::Mutex;
use saltern_modules::TreeEntry;
use saltern_system::clock::SystemClock;
use saltern_wire::fetch::ObjectName;
use saltern_wire::files::{
    Commit, Entry, EntryKind, FormatError, Modes, ObjectId, ObjectKind, Root, Tree, entries_below,
    split_path,
};
use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

/// The files of one git commit of the masters' state tree, fetched on demand.
pub struct RemoteRevision {
    /// The id of the commit.
    pub commit: ObjectId,
    masters: Arc<dyn Masters>,
    cache: Arc<ObjectCache>,
    window: Mutex<Window>,
    root: OnceLock<Root>,
    modes: OnceLock<Modes>,
    /// The directories that were already parsed, by object id.
    dirs: Mutex<BTreeMap<ObjectId, Arc<Tree>>>,
    /// The error message of the first failed transfer. Later transfers fail immediately, because
    /// each would otherwise wait for the masters just as long.
    pub(super) failure: OnceLock<String>,
}

impl RemoteRevision {
    pub(super) fn new(
        commit: ObjectId,
        masters: Arc<dyn Masters>,
        cache: Arc<ObjectCache>,
    ) -> Self {
        let (root, modes, dirs, failure) = Default::default();
        Self { commit, masters, cache, window: Mutex::default(), root, modes, dirs, failure }
    }

    /// Returns the kind and object id of the entry at `path`. Returns `None` if there is no such
    /// entry or the path leads out of the tree.
    ///
    /// Fails if a directory on the path cannot be fetched or parsed.
    pub fn entry(&self, path: &str) -> io::Result<Option<Entry>> {
        let Ok(names) = split_path(path) else { return Ok(None) };
        let mut current = Some(Entry { kind: EntryKind::Directory, id: self.root()?.files });
        for (depth, name) in names.iter().enumerate() {
            let Some(Entry { kind: EntryKind::Directory, id }) = current else { return Ok(None) };
            current = self.dir(&names[..depth].join("/"), id)?.entries.get(*name).copied();
        }
        Ok(current)
    }

    /// Fetches the file at `path` if necessary, and returns the path of its content in the local
    /// cache. Returns `None` if `path` is not a file.
    ///
    /// Fails if the file cannot be fetched or cached, or if the masters have left it out.
    pub fn file(&self, path: &str) -> io::Result<Option<PathBuf>> {
        let Some(entry) = self.entry(path)?.filter(|entry| entry.kind.is_file()) else {
            self.modes()?.left_out.check(path)?;
            return Ok(None);
        };
        self.fetch(vec![object_at(path, entry)])?;
        Ok(Some(self.cache.path(entry.id)))
    }

    /// Fetches the files at `paths` into the cache, in as few messages as their sizes allow. Paths
    /// that are not files are ignored.
    ///
    /// Fails if a file cannot be fetched or cached.
    pub fn fetch_files<'a>(&self, paths: impl IntoIterator<Item = &'a String>) -> io::Result<()> {
        self.fetch(self.files_at(paths)?)
    }

    /// Fetches those files at `paths` that have at most `bytes_max` bytes into the cache. Larger
    /// files are neither fetched nor hashed.
    ///
    /// Fails if a size or a file cannot be fetched.
    pub fn fetch_small_files<'a>(
        &self,
        paths: impl IntoIterator<Item = &'a String>,
        bytes_max: u64,
    ) -> io::Result<()> {
        let small = self.transfer().filter_by_size(self.files_at(paths)?, bytes_max);
        self.fetch(small.map_err(|error| io::Error::other(self.note_failure(&error).clone()))?)
    }

    /// Resolves `paths` to the objects to fetch, skipping paths that are not files.
    fn files_at<'a>(
        &self,
        paths: impl IntoIterator<Item = &'a String>,
    ) -> io::Result<Vec<WantedObject>> {
        let mut files = Vec::new();
        for path in paths {
            files.extend(
                self.entry(path)?
                    .filter(|entry| entry.kind.is_file())
                    .map(|entry| object_at(path, entry)),
            );
        }
        Ok(files)
    }

    /// Lists all files and directories under `dir` recursively, sorted and with paths relative to
    /// `dir`. As in Salt, a broken symbolic link is listed like a file. Returns `None` if `dir` is
    /// not a directory.
    ///
    /// Fails if a directory cannot be fetched or parsed. Also fails if the masters have left out a
    /// part of `dir`, because the caller may delete what the list lacks.
    pub fn entries(&self, dir: &str) -> io::Result<Option<Vec<TreeEntry>>> {
        self.modes()?.left_out.check_directory(dir)?;
        self.published_entries(dir)
    }

    /// Lists a directory of custom modules, as [`Self::entries`] does. A file that the masters have
    /// left out of the revision causes an error only if it may be a module.
    pub(super) fn module_entries(&self, dir: &str) -> io::Result<Option<Vec<TreeEntry>>> {
        self.modes()?.left_out.check_modules(dir)?;
        self.published_entries(dir)
    }

    /// Returns all paths as [`saltern_sls::Tree::list`] does, with those that were left out.
    pub(super) fn paths(&self) -> io::Result<Vec<String>> {
        let entries = self.published_entries("")?.into_iter().flatten();
        let published = entries.map(|one| if one.is_dir { one.path + "/" } else { one.path });
        let mut paths: Vec<String> = published.chain(self.modes()?.left_out.listed()).collect();
        paths.sort_by(|left, right| left.trim_end_matches('/').cmp(right.trim_end_matches('/')));
        Ok(paths)
    }

    /// Does the work of [`Self::entries`], whether or not a part of `dir` was left out.
    fn published_entries(&self, dir: &str) -> io::Result<Option<Vec<TreeEntry>>> {
        let Some(top) = self.entry(dir)?.filter(|entry| entry.kind == EntryKind::Directory) else {
            return Ok(None);
        };

        // Walk breadth-first, so that all directories of one depth are fetched together.
        let mut entries = BTreeMap::new();
        let mut level = vec![(String::new(), top)];
        while !level.is_empty() {
            self.fetch(
                level
                    .iter()
                    .map(|(prefix, entry)| object_at(&format!("{dir}/{prefix}"), *entry))
                    .collect(),
            )?;

            for (prefix, parent) in std::mem::take(&mut level) {
                for (name, entry) in &self.dir(&format!("{dir}/{prefix}"), parent.id)?.entries {
                    let path = format!("{prefix}{name}");
                    let is_dir = entry.kind == EntryKind::Directory;
                    if is_dir {
                        level.push((format!("{path}/"), *entry));
                    }
                    entries.insert(path.clone(), TreeEntry { path, is_dir, link: None });
                }
            }
        }

        // Mark the symbolic links. The broken ones have no entry yet.
        let dir = split_path(dir).map_err(io::Error::other)?.join("/");
        for (link, target) in entries_below(&self.modes()?.links, &dir) {
            let path = link[dir.len()..].trim_start_matches('/').to_owned();
            let broken = TreeEntry { path: path.clone(), is_dir: false, link: None };
            entries.entry(path).or_insert(broken).link = Some(target.clone());
        }

        Ok(Some(entries.into_values().collect()))
    }

    /// Returns the permission bits that the file at `path` had when it was pushed to the masters,
    /// or `None` if there is no such entry.
    ///
    /// Fails if the revision's metadata cannot be fetched or parsed.
    pub fn mode(&self, path: &str) -> io::Result<Option<u32>> {
        let (Some(entry), Ok(names)) = (self.entry(path)?, split_path(path)) else {
            return Ok(None);
        };
        Ok(Some(self.modes()?.mode_of(&names.join("/"), entry.kind)))
    }

    /// Returns this commit's table of file permission bits and symbolic links.
    ///
    /// Fails if the table cannot be fetched or parsed.
    pub fn modes(&self) -> io::Result<&Modes> {
        if let Some(modes) = self.modes.get() {
            return Ok(modes);
        }
        let read = |id| self.fetch_and_parse(ObjectName::Modes, ObjectKind::Blob, id, Modes::parse);
        let modes = self.root()?.modes.map(read).transpose()?.unwrap_or_default();
        Ok(self.modes.get_or_init(|| modes))
    }

    /// Returns the commit's root tree, which points to the directory of files and to the table of
    /// their permission bits. It is fetched on first use.
    fn root(&self) -> io::Result<Root> {
        if let Some(root) = self.root.get() {
            return Ok(*root);
        }
        let commit = self.fetch_and_parse(
            ObjectName::Commit,
            ObjectKind::Commit,
            self.commit,
            Commit::parse,
        )?;
        let root =
            self.fetch_and_parse(ObjectName::Root, ObjectKind::Tree, commit.tree, Root::parse)?;
        Ok(*self.root.get_or_init(|| root))
    }

    /// Returns the parsed directory with the object `id`, fetching it by its `path` on first use.
    fn dir(&self, path: &str, id: ObjectId) -> io::Result<Arc<Tree>> {
        if let Some(dir) = self.dirs.lock().get(&id) {
            return Ok(dir.clone());
        }

        let dir = Arc::new(self.fetch_and_parse(
            ObjectName::Path(path.into()),
            ObjectKind::Tree,
            id,
            Tree::parse,
        )?);
        self.dirs.lock().insert(id, dir.clone());
        Ok(dir)
    }

    /// Fetches one object if it is not cached, and decodes its content with `parse`.
    fn fetch_and_parse<T>(
        &self,
        name: ObjectName,
        kind: ObjectKind,
        id: ObjectId,
        parse: fn(&[u8]) -> Result<T, FormatError>,
    ) -> io::Result<T> {
        self.fetch(vec![WantedObject { name, kind, id }])?;
        parse(&std::fs::read(self.cache.path(id))?).map_err(io::Error::other)
    }

    /// Ensures that all `wanted` git objects are in the cache, downloading them from a master if
    /// necessary. After a download has failed once, this succeeds only if they are already cached,
    /// and does not contact the masters again.
    fn fetch(&self, wanted: Vec<WantedObject>) -> io::Result<()> {
        let reason = match self.failure.get() {
            Some(_) if wanted.iter().all(|object| self.cache.has(object.kind, object.id)) => {
                return Ok(());
            }
            Some(reason) => reason,
            None => {
                let Err(error) = self.transfer().fetch(wanted) else { return Ok(()) };
                self.note_failure(&error)
            }
        };
        Err(io::Error::other(reason.clone()))
    }

    fn transfer(&self) -> Transfer<'_> {
        Transfer {
            masters: &*self.masters,
            cache: &self.cache,
            revision: self.commit,
            window: &self.window,
            clock: SystemClock::new(),
        }
    }

    /// Records `error` as this revision's transfer failure, unless one is already recorded. Returns
    /// the recorded message.
    fn note_failure(&self, error: &io::Error) -> &String {
        self.failure.get_or_init(|| {
            format!(
                "cannot fetch the files of revision {} from the masters: {error}",
                self.commit.short()
            )
        })
    }
}

/// Describes the object of the directory entry at `path`, so that it can be fetched.
fn object_at(path: &str, entry: Entry) -> WantedObject {
    let kind = if entry.kind.is_file() { ObjectKind::Blob } else { ObjectKind::Tree };
    WantedObject { name: ObjectName::Path(path.into()), kind, id: entry.id }
}
