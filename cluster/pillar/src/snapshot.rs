//! A read-only view of the pillar tree at one revision of each environment, which caches the files
//! that were read.

use parking_lot::RwLock;
use saltern_fileserver::Files;
use saltern_repository::{RepositoryError, View};
use saltern_sls::Tree;
use saltern_wire::files::{EntryKind, Environment, ObjectId, TreeKind, split_path};
use saltern_wire::limits::PILLAR_BYTES_MAX;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

/// The total size of the files that a snapshot caches, in bytes. Further files are read from the
/// repository each time.
const CACHED_BYTES_MAX: usize = 16 << 20;

/// The git commit of each pillar environment.
pub(crate) type Revisions = BTreeMap<Environment, ObjectId>;

/// The files of the pillar tree at one revision of each environment. All methods may block.
pub(crate) struct Snapshot {
    pub revisions: Revisions,
    files: Files,
    views: BTreeMap<String, View>,
    contents: RwLock<BTreeMap<ObjectId, Vec<u8>>>,
    bytes_read: AtomicUsize,
    damaged: AtomicBool,
}

impl Snapshot {
    pub(crate) fn open(files: &Files, revisions: &Revisions) -> Result<Self, RepositoryError> {
        let mut views = BTreeMap::new();
        for (environment, revision) in revisions {
            let repository = Arc::clone(files.repository(TreeKind::Pillar));
            let view = View::open_with(repository, *revision, files.tree_cache(TreeKind::Pillar));
            views.insert(
                environment.to_string(),
                view.inspect_err(|error| files.report(TreeKind::Pillar, error))?,
            );
        }

        let revisions = revisions.clone();
        let files = files.clone();
        Ok(Self {
            revisions,
            files,
            views,
            contents: RwLock::default(),
            bytes_read: 0.into(),
            damaged: false.into(),
        })
    }

    /// Returns the git object id of the file at `path`, or `None` if there is no such file.
    pub(crate) fn file_id(&self, environment: &str, path: &str) -> io::Result<Option<ObjectId>> {
        let Some(view) = self.views.get(environment).filter(|_| split_path(path).is_ok()) else {
            return Ok(None);
        };
        Ok(self
            .checked(view.entry(path))?
            .filter(|entry| entry.kind.is_file())
            .map(|entry| entry.id))
    }

    /// Returns whether a read from the repository has failed. If so, a rendering error is this
    /// master's fault and not a mistake in the pillar tree.
    pub(crate) fn is_damaged(&self) -> bool {
        self.damaged.load(Ordering::Relaxed)
    }

    /// Converts the `result` of a repository read. An error marks this snapshot as damaged and is
    /// reported to the file store.
    fn checked<T>(&self, result: Result<T, RepositoryError>) -> io::Result<T> {
        result.map_err(|error| {
            self.damaged.store(true, Ordering::Relaxed);
            self.files.report(TreeKind::Pillar, &error);
            io::Error::other(error.to_string())
        })
    }
}

impl Tree for Snapshot {
    fn environments(&self) -> Vec<String> {
        self.views.keys().cloned().collect()
    }

    fn read(&self, environment: &str, path: &str) -> io::Result<Option<Vec<u8>>> {
        let Some(id) = self.file_id(environment, path)? else { return Ok(None) };
        if let Some(content) = self.contents.read().get(&id) {
            return Ok(Some(content.clone()));
        }

        // Check the size first, so that a huge file is never loaded.
        let repository = self.files.repository(TreeKind::Pillar);
        let infos = self.checked(repository.infos(&[id]))?;
        if infos.iter().flatten().any(|info| info.size > PILLAR_BYTES_MAX as u64) {
            return Err(io::Error::other(format!(
                "pillar file {path} exceeds the limit of {PILLAR_BYTES_MAX} bytes; serve large \
                 data as salt:// files instead"
            )));
        }

        let content = self.checked(repository.read(id))?.content;
        if self.bytes_read.fetch_add(content.len(), Ordering::Relaxed) < CACHED_BYTES_MAX {
            self.contents.write().insert(id, content.clone());
        }

        Ok(Some(content))
    }

    fn list(&self, environment: &str) -> io::Result<Vec<String>> {
        let Some(view) = self.views.get(environment) else { return Ok(Vec::new()) };
        let entries = self.checked(view.list(""))?.into_iter();
        let mut paths: Vec<String> = entries
            .map(|(path, entry)| if entry.kind == EntryKind::Directory { path + "/" } else { path })
            .collect();
        paths.sort_unstable();
        Ok(paths)
    }
}
