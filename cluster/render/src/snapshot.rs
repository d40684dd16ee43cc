//! A read-only view of a tree at one revision of each environment, which caches the files that were
//! read.

use saltern_config::pillar::PillarConfig;
use saltern_fileserver::Files;
use saltern_repository::manifest::{self, Part};
use saltern_repository::passes::Pass;
use saltern_repository::{Listing, Repository, RepositoryError, View};
use saltern_sls::Tree;
use saltern_system::lock::RwLock;
use saltern_wire::files::{
    EntryKind, Environment, Modes, ObjectId, ObjectKind, TreeKind, split_path,
};
use saltern_wire::limits::PILLAR_BYTES_MAX;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

/// The total size of the files that a snapshot caches, in bytes. Further files are read from the
/// repository each time.
const CACHED_BYTES_MAX: usize = 16 << 20;

/// The git commit of each pillar environment.
pub(crate) type Revisions = BTreeMap<Environment, ObjectId>;

/// The files of a tree at one revision of each environment. All methods may block.
pub(crate) struct Snapshot {
    pub revisions: Revisions,
    tree: TreeKind,
    repository: Arc<dyn Repository>,
    /// The file store that is told about damage. `None` for a previewed branch, whose errors say
    /// nothing about the master's copy.
    files: Option<Files>,
    views: BTreeMap<String, View>,
    /// The layers of the environments that have `git_pillar` repositories, and a view of each.
    layers: BTreeMap<String, (Vec<Part>, Vec<View>)>,
    contents: RwLock<BTreeMap<ObjectId, Vec<u8>>>,
    bytes_read: AtomicUsize,
    damaged: AtomicBool,
}

impl Snapshot {
    pub(crate) fn open(
        files: &Files,
        tree: TreeKind,
        revisions: &Revisions,
    ) -> Result<Self, RepositoryError> {
        Self::open_in(files.repository(tree), Some(files), tree, revisions)
    }

    /// Opens `revisions` in `repository`. `files` is the file store that owns the repository, if
    /// one does.
    pub(crate) fn open_in(
        repository: &Arc<dyn Repository>,
        files: Option<&Files>,
        tree: TreeKind,
        revisions: &Revisions,
    ) -> Result<Self, RepositoryError> {
        let report = |error: &RepositoryError| {
            if let Some(files) = files {
                files.report(tree, error);
            }
        };
        let cache = files.map(|files| files.tree_cache(tree)).unwrap_or_default();
        let open = |commit: ObjectId| {
            View::open_with(Arc::clone(repository), commit, Arc::clone(&cache)).inspect_err(report)
        };

        let mut views = BTreeMap::new();
        let mut layers = BTreeMap::new();
        for (environment, revision) in revisions {
            views.insert(environment.to_string(), open(*revision)?);
            let parts = manifest::read(&**repository, *revision).inspect_err(report)?;
            if !parts.is_empty() {
                let opened: Vec<_> =
                    parts.iter().map(|part| open(part.layer)).collect::<Result<_, _>>()?;
                layers.insert(environment.to_string(), (parts, opened));
            }
        }

        let revisions = revisions.clone();
        let files = files.cloned();
        Ok(Self {
            revisions,
            tree,
            repository: Arc::clone(repository),
            files,
            views,
            layers,
            contents: RwLock::default(),
            bytes_read: 0.into(),
            damaged: false.into(),
        })
    }

    /// Returns the git object id of the file at `path`, or `None` if there is no such file. Fails
    /// if it was left out.
    pub(crate) fn file_id(&self, environment: &str, path: &str) -> io::Result<Option<ObjectId>> {
        self.views.get(environment).map_or(Ok(None), |view| self.file_in(view, path))
    }

    /// Returns the layers of each environment that has `git_pillar` repositories.
    pub(crate) fn parts(&self) -> impl Iterator<Item = (&str, &[Part])> {
        self.layers.iter().map(|(environment, (parts, _))| (environment.as_str(), &parts[..]))
    }

    /// Returns the id of the file that `pass` finds at `path`, and the name of its source if the
    /// environment has repositories. `top_file` is the path of the top file.
    pub(crate) fn find(
        &self,
        (pass, config, top_file): (&Pass, &PillarConfig, &str),
        environment: &str,
        path: &str,
    ) -> io::Result<Option<(ObjectId, Option<&str>)>> {
        let is_top = path == top_file;
        let Some((parts, views)) = self.layers.get(environment) else {
            if is_top && *pass != Pass::Local {
                return Ok(None);
            }
            return Ok(self.file_id(environment, path)?.map(|id| (id, None)));
        };

        for index in pass.search_order(config.isolates_repositories, environment, parts, is_top) {
            if let Some(id) = self.file_in(&views[index], path)? {
                return Ok(Some((id, Some(parts[index].name.as_str()))));
            }
        }
        Ok(None)
    }

    /// Returns the sorted paths that `pass` finds in `environment`, as [`Tree::list`] does.
    pub(crate) fn list_for(
        &self,
        pass: &Pass,
        config: &PillarConfig,
        environment: &str,
    ) -> io::Result<Vec<String>> {
        let Some((parts, views)) = self.layers.get(environment) else {
            return self.list(environment);
        };

        let mut paths = BTreeSet::new();
        for index in pass.search_order(config.isolates_repositories, environment, parts, false) {
            paths.extend(self.paths_in(&views[index])?);
        }
        Ok(Vec::from_iter(paths))
    }

    /// Returns an id that changes whenever any pass would find another file at `path`.
    pub(crate) fn fingerprint(
        &self,
        environment: &str,
        path: &str,
    ) -> io::Result<Option<ObjectId>> {
        let Some((parts, views)) = self.layers.get(environment) else {
            let view = self.views.get(environment);
            return view.map_or(Ok(None), |view| self.fingerprint_in(view, path));
        };

        let mut text = String::new();
        for (part, view) in parts.iter().zip(views) {
            let id = self.fingerprint_in(view, path)?.map(|id| id.to_string());
            text += &format!("{:?} {} {id:?}\n", part.role, part.rank);
        }
        ObjectId::of(ObjectKind::Blob, text.as_bytes()).map(Some).map_err(io::Error::other)
    }

    /// Returns a list that changes whenever any pass would find other paths in `environment`.
    pub(crate) fn all_paths(&self, environment: &str) -> io::Result<Vec<String>> {
        let Some((_, views)) = self.layers.get(environment) else { return self.list(environment) };
        let mut paths = Vec::new();
        for view in views {
            paths.extend(self.paths_in(view)?);
            paths.push("/".into());
        }
        Ok(paths)
    }

    /// Returns all entries of `environment`, with their modes and links. An environment that does
    /// not exist has none.
    pub(crate) fn entries(&self, environment: &str) -> io::Result<(Listing, Modes)> {
        let Some(view) = self.views.get(environment) else { return Ok(Default::default()) };
        Ok((self.checked(view.list_uncached())?, self.checked(view.modes())?))
    }

    /// Returns the content of the file `id`. Errors name it by its `path`.
    pub(crate) fn content(&self, id: ObjectId, path: &str) -> io::Result<Vec<u8>> {
        if let Some(content) = self.contents.read().get(&id) {
            return Ok(content.clone());
        }

        // Check the size first, so that a huge file is never loaded.
        let repository = &self.repository;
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

        Ok(content)
    }

    /// Returns whether the commit `layer`, a part of this snapshot, has an entry at `path`.
    pub(crate) fn layer_has(&self, layer: ObjectId, path: &str) -> io::Result<bool> {
        split_path(path).map_err(io::Error::other)?;
        let view = self.checked(View::open(Arc::clone(&self.repository), layer))?;
        Ok(self.checked(view.entry(path))?.is_some())
    }

    fn file_in(&self, view: &View, path: &str) -> io::Result<Option<ObjectId>> {
        let id = self.published_file_in(view, path)?;
        if id.is_none() {
            self.checked(view.left_out())?.check(path)?;
        }
        Ok(id)
    }

    /// Returns an id by which to detect changes of the file at `path`. Unlike [`Self::file_in`],
    /// this does not fail for a file that was left out, but returns an id of all zeros.
    fn fingerprint_in(&self, view: &View, path: &str) -> io::Result<Option<ObjectId>> {
        match self.published_file_in(view, path)? {
            None => Ok(self.checked(view.left_out())?.find(path).map(|_| ObjectId([0; 20]))),
            found => Ok(found),
        }
    }

    fn published_file_in(&self, view: &View, path: &str) -> io::Result<Option<ObjectId>> {
        if split_path(path).is_err() {
            return Ok(None);
        }
        let file = self.checked(view.entry(path))?.filter(|entry| entry.kind.is_file());
        Ok(file.map(|entry| entry.id))
    }

    fn paths_in(&self, view: &View) -> io::Result<Vec<String>> {
        let entries = self.checked(view.list(""))?.into_iter();
        let mut paths: Vec<String> = entries
            .map(|(path, entry)| if entry.kind == EntryKind::Directory { path + "/" } else { path })
            .collect();
        paths.extend(self.checked(view.left_out())?.listed());
        paths.sort_unstable();
        Ok(paths)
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
            if let Some(files) = &self.files {
                files.report(self.tree, &error);
            }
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
        self.content(id, path).map(Some)
    }

    fn list(&self, environment: &str) -> io::Result<Vec<String>> {
        let Some(view) = self.views.get(environment) else { return Ok(Vec::new()) };
        self.paths_in(view)
    }
}
