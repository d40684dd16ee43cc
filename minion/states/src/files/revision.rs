//! One revision of one environment: paths are looked up directory by directory, and each directory
//! is read once.

use super::cache::Cache;
use super::transfer::{Transfer, Wanted};
use super::window::Window;
use crate::masters::Masters;
use parking_lot::Mutex;
use saltern_modules::TreeEntry;
use saltern_pubsub::clock::SystemClock;
use saltern_wire::fetch::ObjectName;
use saltern_wire::files::{
    Commit, Entry, EntryKind, FormatError, Modes, ObjectId, ObjectKind, Root, Tree, split_path,
};
use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

/// The files of one commit.
pub struct Revision {
    /// Its name.
    pub commit: ObjectId,
    masters: Arc<dyn Masters>,
    cache: Arc<Cache>,
    window: Mutex<Window>,
    root: OnceLock<Root>,
    modes: OnceLock<Modes>,
    dirs: Mutex<BTreeMap<ObjectId, Arc<Tree>>>,
    /// Why a transfer failed. Later ones fail at once: each would wait for the masters as long
    /// again.
    pub(super) failure: OnceLock<String>,
}

impl Revision {
    pub(super) fn new(commit: ObjectId, masters: Arc<dyn Masters>, cache: Arc<Cache>) -> Self {
        let (root, modes, dirs, failure) = Default::default();
        Self { commit, masters, cache, window: Mutex::default(), root, modes, dirs, failure }
    }

    /// What is at `path`. A path that leads out of the tree finds nothing.
    pub fn entry(&self, path: &str) -> io::Result<Option<Entry>> {
        let Ok(names) = split_path(path) else { return Ok(None) };
        let mut found = Some(Entry { kind: EntryKind::Directory, id: self.root()?.files });
        for (depth, name) in names.iter().enumerate() {
            let Some(Entry { kind: EntryKind::Directory, id }) = found else { return Ok(None) };
            found = self.dir(&names[..depth].join("/"), id)?.entries.get(*name).copied();
        }
        Ok(found)
    }

    /// Where the content of a file lies on this host.
    pub fn file(&self, path: &str) -> io::Result<Option<PathBuf>> {
        let Some(entry) = self.entry(path)?.filter(|entry| entry.kind.is_file()) else {
            return Ok(None);
        };
        self.fetch(vec![wanted(path, entry)])?;
        Ok(Some(self.cache.path(entry.id)))
    }

    /// Fetches those of `paths` that are files, in as few messages as their size allows.
    pub fn fetch_files<'a>(&self, paths: impl IntoIterator<Item = &'a String>) -> io::Result<()> {
        self.fetch(self.files_at(paths)?)
    }

    /// The same for those of at most `bytes_max`. Larger ones are neither fetched nor hashed.
    pub fn fetch_small_files<'a>(
        &self,
        paths: impl IntoIterator<Item = &'a String>,
        bytes_max: u64,
    ) -> io::Result<()> {
        let small = self.transfer().at_most(self.files_at(paths)?, bytes_max);
        self.fetch(small.map_err(|error| io::Error::other(self.note_failure(&error).clone()))?)
    }

    fn files_at<'a>(&self, paths: impl IntoIterator<Item = &'a String>) -> io::Result<Vec<Wanted>> {
        let mut files = Vec::new();
        for path in paths {
            files.extend(
                self.entry(path)?
                    .filter(|entry| entry.kind.is_file())
                    .map(|entry| wanted(path, entry)),
            );
        }
        Ok(files)
    }

    /// Everything below a directory, sorted. The directories of one depth are fetched together.
    pub fn entries(&self, dir: &str) -> io::Result<Option<Vec<TreeEntry>>> {
        let Some(top) = self.entry(dir)?.filter(|entry| entry.kind == EntryKind::Directory) else {
            return Ok(None);
        };

        let mut entries = Vec::new();
        let mut level = vec![(String::new(), top)];
        while !level.is_empty() {
            self.fetch(
                level
                    .iter()
                    .map(|(prefix, entry)| wanted(&format!("{dir}/{prefix}"), *entry))
                    .collect(),
            )?;

            for (prefix, parent) in std::mem::take(&mut level) {
                for (name, entry) in &self.dir(&format!("{dir}/{prefix}"), parent.id)?.entries {
                    let path = format!("{prefix}{name}");
                    let is_dir = entry.kind == EntryKind::Directory;
                    level.extend(is_dir.then(|| (format!("{path}/"), *entry)));
                    entries.push(TreeEntry { path, is_dir, link: None });
                }
            }
        }

        entries.sort();
        Ok(Some(entries))
    }

    /// The permission bits that a file had where it was pushed.
    pub fn mode(&self, path: &str) -> io::Result<Option<u32>> {
        let (Some(entry), Ok(names)) = (self.entry(path)?, split_path(path)) else {
            return Ok(None);
        };
        Ok(Some(self.modes()?.of(&names.join("/"), entry.kind)))
    }

    /// The modes that git does not keep.
    pub fn modes(&self) -> io::Result<&Modes> {
        if let Some(modes) = self.modes.get() {
            return Ok(modes);
        }
        let read = |id| self.parse(ObjectName::Modes, ObjectKind::Blob, id, Modes::parse);
        let modes = self.root()?.modes.map(read).transpose()?.unwrap_or_default();
        Ok(self.modes.get_or_init(|| modes))
    }

    fn root(&self) -> io::Result<Root> {
        if let Some(root) = self.root.get() {
            return Ok(*root);
        }
        let commit =
            self.parse(ObjectName::Commit, ObjectKind::Commit, self.commit, Commit::parse)?;
        let root = self.parse(ObjectName::Root, ObjectKind::Tree, commit.tree, Root::parse)?;
        Ok(*self.root.get_or_init(|| root))
    }

    fn dir(&self, path: &str, id: ObjectId) -> io::Result<Arc<Tree>> {
        if let Some(dir) = self.dirs.lock().get(&id) {
            return Ok(dir.clone());
        }

        let dir = Arc::new(self.parse(
            ObjectName::Path(path.into()),
            ObjectKind::Tree,
            id,
            Tree::parse,
        )?);
        self.dirs.lock().insert(id, dir.clone());
        Ok(dir)
    }

    fn parse<T>(
        &self,
        name: ObjectName,
        kind: ObjectKind,
        id: ObjectId,
        parse: fn(&[u8]) -> Result<T, FormatError>,
    ) -> io::Result<T> {
        self.fetch(vec![Wanted { name, kind, id }])?;
        parse(&std::fs::read(self.cache.path(id))?).map_err(io::Error::other)
    }

    fn fetch(&self, wanted: Vec<Wanted>) -> io::Result<()> {
        let cause = match self.failure.get() {
            Some(_) if wanted.iter().all(|object| self.cache.has(object.kind, object.id)) => {
                return Ok(());
            }
            Some(cause) => cause,
            None => {
                let Err(error) = self.transfer().fetch(wanted) else { return Ok(()) };
                self.note_failure(&error)
            }
        };
        Err(io::Error::other(cause.clone()))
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

    fn note_failure(&self, error: &io::Error) -> &String {
        self.failure.get_or_init(|| {
            format!("files of revision {} cannot be fetched: {error}", self.commit.short())
        })
    }
}

fn wanted(path: &str, entry: Entry) -> Wanted {
    let kind = if entry.kind.is_file() { ObjectKind::Blob } else { ObjectKind::Tree };
    Wanted { name: ObjectName::Path(path.into()), kind, id: entry.id }
}
