//! The masters' state tree as one call sees it: one revision of each environment, fetched as far as
//! it is read.
//!
//! ```text
//!   path ── revision: commit ─▶ directory ─▶ … ─▶ id ── cache has it? ──▶ a file of this host
//!                                                        └─ no: transfer, from the master of the moment
//! ```
//!
//! **Invariants.** The revisions never change during a call (P11). Each object is checked against
//! the id that its parent names, up to the commit in the signed job. What is cached costs no
//! message. A file is absent only if its directory says so: a master that does not answer is an
//! error (P16).

mod cache;
mod revision;
mod transfer;
mod window;

pub use revision::Revision;
pub use transfer::push;

use crate::masters::Masters;
use cache::Cache;
use parking_lot::Mutex;
use saltern_modules::TreeEntry;
use saltern_sls::BASE;
use saltern_wire::fetch::{FileAnswer, FileCall, Revisions};
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

/// The files of the masters.
pub struct Remote {
    /// Whom to ask.
    pub masters: Arc<dyn Masters>,
    revisions: OnceLock<Result<Revisions, String>>,
    cache: Arc<Cache>,
    opened: Mutex<BTreeMap<String, Arc<Revision>>>,
}

impl Remote {
    /// Reads `revisions`, or else those that are current when the first file is needed.
    pub fn new(
        masters: Arc<dyn Masters>,
        revisions: Option<Revisions>,
        data_dir: &Path,
        cache_bytes_max: u64,
    ) -> Self {
        Self {
            masters,
            revisions: revisions.map(Ok).map(OnceLock::from).unwrap_or_default(),
            cache: Arc::new(Cache::new(data_dir.join("objects"), cache_bytes_max)),
            opened: Mutex::default(),
        }
    }

    /// The revisions of this call.
    pub fn revisions(&self) -> io::Result<&Revisions> {
        let current =
            || match transfer::file_answer(transfer::send(&*self.masters, FileCall::Revisions))? {
                FileAnswer::Revisions(revisions) => Ok(revisions),
                FileAnswer::Parts(_) | FileAnswer::Received { .. } => Err(transfer::unfitting()),
            };
        let revisions =
            self.revisions.get_or_init(|| current().map_err(|error: io::Error| error.to_string()));
        revisions.as_ref().map_err(|cause| io::Error::other(cause.clone()))
    }

    /// The revision of an environment; `None` if the masters have no such environment.
    pub fn revision(&self, environment: &str) -> io::Result<Option<Arc<Revision>>> {
        let found = self.revisions()?.files.iter().find(|(name, _)| name.as_str() == environment);
        Ok(found.map(|(_, commit)| {
            let open =
                || Arc::new(Revision::new(*commit, self.masters.clone(), self.cache.clone()));
            self.opened.lock().entry(environment.into()).or_insert_with(open).clone()
        }))
    }

    /// Why a transfer of this call has failed.
    pub fn failure(&self) -> Option<String> {
        self.opened.lock().values().find_map(|revision| revision.failure.get().cloned())
    }

    /// Where the content of a file lies, for as long as this value lives.
    pub fn file(&self, environment: &str, path: &str) -> io::Result<Option<PathBuf>> {
        self.revision(environment)?.map_or(Ok(None), |revision| revision.file(path))
    }

    /// Everything below a directory; `None` if there is no such directory.
    pub fn entries(&self, environment: &str, dir: &str) -> io::Result<Option<Vec<TreeEntry>>> {
        self.revision(environment)?.map_or(Ok(None), |revision| revision.entries(dir))
    }
}

impl saltern_sls::Tree for Remote {
    /// Without an answer it names `base`, whose first read then tells the cause.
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
        let entries = self.entries(environment, "")?.into_iter().flatten();
        Ok(entries.map(|entry| if entry.is_dir { entry.path + "/" } else { entry.path }).collect())
    }
}
