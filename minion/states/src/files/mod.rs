//! Gives one call access to the masters' state tree. The call sees one revision (git commit) of
//! each environment, and fetches only the files that it reads, through the agent.
//!
//! ```text
//!   path ── commit ─▶ directory ─▶ … ─▶ object id ── cached? ── yes ─▶ a local file
//!                                                       └─ no: fetch from the current master
//! ```
//!
//! The revisions never change during a call (P11). Each object is verified against the id that its
//! parent names, up to the commit in the signed job. Reading a cached object sends no message.
//!
//! A file counts as absent only if its directory does not list it. If no master responds, the read
//! fails (P16).

mod cache;
mod revision;
mod transfer;
mod window;

pub use revision::RemoteRevision;
pub use transfer::push;

use crate::masters::Masters;
use cache::ObjectCache;
use parking_lot::Mutex;
use saltern_modules::TreeEntry;
use saltern_sls::BASE;
use saltern_wire::binary::{self, BinaryId};
use saltern_wire::fetch::{EnvironmentStop, FileRequest, FileResponse, Revisions};
use saltern_wire::files::TreeKind;
use saltern_wire::master_options::top_file_path;
use saltern_wire::stale::Staleness;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

/// The masters' state tree as one function call on the minion (such as `state.apply`) sees it.
/// Files are fetched on demand and cached on disk.
pub struct RemoteFiles {
    /// The connection through which files are requested from the masters.
    pub masters: Arc<dyn Masters>,
    /// The commit of each environment for this call, or the reason why the commits could not be
    /// fetched.
    revisions: OnceLock<Result<Revisions, String>>,
    cache: Arc<ObjectCache>,
    /// The git revisions of the state tree that this call has accessed, by Salt environment.
    opened: Mutex<BTreeMap<String, Arc<RemoteRevision>>>,
    /// The environments that have contributed to this call. See [`Self::mark_used`].
    used: Mutex<BTreeSet<String>>,
}

/// The name of the directory in the data directory that caches the masters' files.
const CACHE_DIR: &str = "objects";

/// Empties the cache of the masters' files in `data_dir`, unless a run is using it.
///
/// Fails if the cache cannot be locked or written.
pub(crate) fn clear_cache(data_dir: &Path) -> io::Result<()> {
    ObjectCache::clear(data_dir.join(CACHE_DIR))
}

impl RemoteFiles {
    /// Creates a view of the masters' files that is pinned to `revisions`, the git commit of each
    /// Salt environment. With `None`, it is pinned to the commits that are current when the first
    /// file is needed.
    ///
    /// Files are cached under `data_dir`. Between calls, the cache is trimmed to `cache_bytes_max`.
    pub fn new(
        masters: Arc<dyn Masters>,
        revisions: Option<Revisions>,
        data_dir: &Path,
        cache_bytes_max: u64,
    ) -> Self {
        Self {
            masters,
            revisions: revisions.map(Ok).map(OnceLock::from).unwrap_or_default(),
            cache: Arc::new(ObjectCache::new(data_dir.join(CACHE_DIR), cache_bytes_max)),
            opened: Mutex::default(),
            used: Mutex::default(),
        }
    }

    /// Returns the git commit that this call reads for each Salt environment. If none were given at
    /// creation, the current ones are requested from a master on first use.
    ///
    /// Fails if that request fails. Later calls then return the same error.
    pub fn revisions(&self) -> io::Result<&Revisions> {
        let current = || self.fetch_current().map_err(|error| error.to_string());
        let revisions = self.revisions.get_or_init(current);
        revisions.as_ref().map_err(|reason| io::Error::other(reason.clone()))
    }

    /// Asks a master for the environments that have been rolled back or frozen since the revisions
    /// of this call were chosen. There are none for a call that is itself a rollback.
    ///
    /// Fails if the request fails.
    pub(crate) fn later_stops(&self) -> io::Result<Vec<EnvironmentStop>> {
        let own = self.revisions()?.ages.as_deref().filter(|ages| ages.undoes.is_none());
        let Some(own) = own else { return Ok(Vec::new()) };

        let mut stops = self.fetch_current()?.ages.map(|ages| ages.stops).unwrap_or_default();
        stops.retain(|stop| Some(stop.age) > own.newest());
        Ok(stops)
    }

    /// Requests the current revisions from a master.
    fn fetch_current(&self) -> io::Result<Revisions> {
        let pending = transfer::send(&*self.masters, FileRequest::Revisions);
        match transfer::wait_for_file_response(pending)? {
            FileResponse::Revisions(revisions) => Ok(revisions),
            FileResponse::Parts(_) | FileResponse::Received { .. } => {
                Err(transfer::unexpected_response())
            }
        }
    }

    /// Returns the files of the Salt environment `environment` at the git commit that this call
    /// reads, or `None` if the masters have no such environment.
    ///
    /// Fails if the current revisions cannot be fetched from a master.
    pub fn revision(&self, environment: &str) -> io::Result<Option<Arc<RemoteRevision>>> {
        let environment_commit =
            self.revisions()?.files.iter().find(|(name, _)| name.as_str() == environment);
        Ok(environment_commit.map(|(_, commit)| {
            let open =
                || Arc::new(RemoteRevision::new(*commit, self.masters.clone(), self.cache.clone()));
            self.opened.lock().entry(environment.into()).or_insert_with(open).clone()
        }))
    }

    /// Records that the call has used a state or a file of `environment`.
    pub fn mark_used(&self, environment: &str) {
        self.used.lock().insert(environment.into());
    }

    /// Returns whether any environment is stale, even one that the call has not used.
    pub fn has_stale_environments(&self) -> bool {
        matches!(self.revisions.get(), Some(Ok(revisions)) if !revisions.stale.is_empty())
    }

    /// Returns the problems of the stale environments that the call has used. `pillar` names those
    /// that the call's pillar came from.
    pub fn staleness(&self, pillar: &[String]) -> Vec<Staleness> {
        let Some(Ok(revisions)) = self.revisions.get() else { return Vec::new() };
        let used = self.used.lock();
        Staleness::of_used(&revisions.stale, |tree, name| match tree {
            TreeKind::Files => used.contains(name.as_str()),
            TreeKind::Pillar => pillar.iter().any(|used| used == name.as_str()),
            TreeKind::Reactor | TreeKind::Binaries => false,
        })
    }

    /// Returns the error message of a failed file transfer in this call, or `None` if no transfer
    /// has failed.
    pub fn failure(&self) -> Option<String> {
        self.opened.lock().values().find_map(|revision| revision.failure.get().cloned())
    }

    /// Fetches a file if necessary, and returns the path of its content in the local cache. The
    /// path stays valid as long as `self` lives. Returns `None` if there is no such file.
    ///
    /// Fails if the file cannot be fetched or cached.
    pub fn file(&self, environment: &str, path: &str) -> io::Result<Option<PathBuf>> {
        // A highstate reads the top file of every environment, and must not report a broken branch
        // that gives this minion nothing. A top file counts only if it speaks for others too.
        let options = &self.revisions()?.options;
        let option = |name: &str| options.get(name).and_then(|value| value.as_str());
        if path != top_file_path(option("state_top"))
            || option("state_top_saltenv") == Some(environment)
            || option("top_file_merging_strategy") == Some("merge_all")
        {
            self.mark_used(environment);
        }
        self.revision(environment)?.map_or(Ok(None), |revision| revision.file(path))
    }

    /// Fetches the minion binary `id` if necessary, and returns the path of its content in the
    /// local cache. The path stays valid as long as `self` lives. Returns `None` unless the call
    /// is a job that the masters have opened for an upgrade to this binary.
    ///
    /// The content matches the commit in the job, but the caller must verify its SHA-256. Fails if
    /// the binary cannot be fetched or cached.
    pub fn binary(&self, id: &BinaryId) -> io::Result<Option<PathBuf>> {
        let Some(commit) = self.revisions()?.binaries.get(id.environment()) else {
            return Ok(None);
        };
        RemoteRevision::new(*commit, self.masters.clone(), self.cache.clone())
            .file(binary::FILE_NAME)
    }

    /// Ends this view, and removes the fetched file `cached` from the cache because the caller has
    /// made its own copy. If another call is using the cache, the file stays until it is evicted.
    pub(crate) fn discard(self, cached: &Path) {
        self.cache.remove_if_unused(cached);
    }

    /// Lists all files and directories under `dir`, recursively. Returns `None` if there is no such
    /// directory.
    ///
    /// Fails if a directory cannot be fetched or cached.
    pub fn entries(&self, environment: &str, dir: &str) -> io::Result<Option<Vec<TreeEntry>>> {
        self.mark_used(environment);
        self.revision(environment)?.map_or(Ok(None), |revision| revision.entries(dir))
    }

    /// Does what [`Self::entries`] does for a directory of custom modules, such as `_modules`.
    pub(crate) fn module_entries(
        &self,
        environment: &str,
        dir: &str,
    ) -> io::Result<Option<Vec<TreeEntry>>> {
        self.mark_used(environment);
        self.revision(environment)?.map_or(Ok(None), |revision| revision.module_entries(dir))
    }
}

impl saltern_sls::Tree for RemoteFiles {
    /// Returns the environment names, with `base` first. If no master responds, returns only
    /// `base`, so that the first read from it reports the error.
    fn environments(&self) -> Vec<String> {
        let Ok(revisions) = self.revisions() else { return vec![BASE.into()] };
        let mut names: Vec<String> = revisions.files.keys().map(ToString::to_string).collect();
        names.sort_by_key(|name| name != BASE);
        names
    }

    fn read(&self, environment: &str, path: &str) -> io::Result<Option<Vec<u8>>> {
        self.file(environment, path)?.map(std::fs::read).transpose()
    }

    fn list(&self, environment: &str) -> io::Result<Vec<String>> {
        self.revision(environment)?.map_or(Ok(Vec::new()), |revision| revision.paths())
    }
}
