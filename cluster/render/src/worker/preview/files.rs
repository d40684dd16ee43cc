//! A worker's copy of the two state trees of a preview, and their differences.
//!
//! Files are compared by their ids, so the content of a file is fetched only to render or show it.

use super::task::{PreviewRequest, Side, Sides, Trees};
use crate::worker::protocol::{MasterAccess, WorkerRequest};
use saltern_bridge::CustomModules;
use saltern_bridge::recorded::code_digest;
use saltern_repository::Listing;
use saltern_sls::Tree;
use saltern_system::lock::Mutex;
use saltern_wire::Decoder;
use saltern_wire::files::{Modes, ObjectId, split_path};
use serde::{Deserialize, Serialize, Serializer};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, OnceLock};

/// The size in bytes of a regular file's entry in the JSON of an [`Index`], without its path.
const ENTRY_JSON_BYTES: usize = 66;

/// The entries of an environment by path. The path of a directory ends with `/`.
pub(crate) type Index = BTreeMap<String, IndexEntry>;

/// A file, a directory or a broken symbolic link.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct IndexEntry {
    /// The id of the content, if the entry is a file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<ObjectId>,
    pub mode: u32,
    /// The target, if the entry was published as a symbolic link.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub link: Option<String>,
}

/// The state tree of one side. Each part is requested from the master only once.
pub(super) struct StateFiles {
    master: Arc<dyn MasterAccess>,
    side: Side,
    environments: Vec<String>,
    indexes: Mutex<BTreeMap<String, Arc<Index>>>,
    contents: Mutex<BTreeMap<ObjectId, Vec<u8>>>,
    /// The custom modules of each environment. `None` if they cannot be read.
    modules: BTreeMap<String, OnceLock<Option<CustomModules>>>,
}

/// The differences between the two state trees.
pub(super) struct Differences {
    pub environment: String,
    /// The paths in `environment` whose entries differ.
    pub paths: BTreeSet<String>,
    pub adds_paths: bool,
    pub removes_paths: bool,
    pub adds_environment: bool,
}

/// Returns the JSON of the [`Index`] with the entries and the modes of an environment. The index
/// itself is not built, because it would take several times as much of the master's memory.
pub(crate) fn encode_index(listing: &Listing, modes: &Modes) -> serde_json::Result<Vec<u8>> {
    let broken_links = modes.links.iter().filter(|(path, _)| !listing.contains_key(*path));
    let broken_links = broken_links.map(|(path, target)| {
        (path.clone(), IndexEntry { link: Some(target.clone()), ..Default::default() })
    });

    let entries = listing.iter().map(|(path, entry)| {
        let id = entry.kind.is_file().then_some(entry.id);
        let mode = modes.mode_of(path, entry.kind);
        let link = modes.links.get(path).cloned();
        let key = if id.is_some() { path.clone() } else { format!("{path}/") };
        (key, IndexEntry { id, mode, link })
    });

    // A buffer that grows would need three times the size for a moment.
    let capacity = listing.keys().map(|path| path.len() + ENTRY_JSON_BYTES).sum();
    let mut json = Vec::with_capacity(capacity);
    serde_json::Serializer::new(&mut json).collect_map(broken_links.chain(entries))?;
    Ok(json)
}

/// Returns `path` as an [`Index`] spells it. An invalid path stays as it is, and is never found.
pub(super) fn normalize(path: &str) -> String {
    split_path(path).map_or_else(|_| path.into(), |names| names.join("/"))
}

impl StateFiles {
    pub(super) fn new(master: Arc<dyn MasterAccess>, side: Side, trees: &Trees) -> Self {
        let environments = trees.names.get(side).clone();
        let modules = environments.iter().map(|name| (name.clone(), OnceLock::new())).collect();
        Self {
            master,
            side,
            environments,
            indexes: Mutex::default(),
            contents: Mutex::default(),
            modules,
        }
    }

    /// Returns whether the custom modules of any environment satisfy `predicate`, or cannot be
    /// read.
    pub(super) fn any_modules(&self, predicate: impl Fn(&CustomModules) -> bool) -> bool {
        self.modules.iter().any(|(environment, modules)| {
            let read = || {
                let mut modules = CustomModules::default();
                let files = self.module_files(environment).ok()?;
                for (path, _) in files.iter().filter(|(path, _)| path.ends_with(".py")) {
                    modules.add(self, environment, path).ok()?;
                }
                Some(modules)
            };
            modules.get_or_init(read).as_ref().is_none_or(&predicate)
        })
    }

    /// Returns whether the custom modules of each environment in `digests` have that digest.
    pub(super) fn has_code(&self, digests: &BTreeMap<String, String>) -> bool {
        digests.iter().all(|(environment, digest)| {
            self.module_files(environment).is_ok_and(|files| {
                code_digest(files.iter().map(|(path, id)| (path.as_str(), *id))) == *digest
            })
        })
    }

    /// Returns the files of `environment` that may belong to custom modules, with their ids.
    fn module_files(&self, environment: &str) -> io::Result<Vec<(String, ObjectId)>> {
        let index = self.index(environment)?;
        let entries = index.range("_".to_owned()..).take_while(|(path, _)| path.starts_with('_'));
        Ok(entries.filter_map(|(path, entry)| Some((path.clone(), entry.id?))).collect())
    }

    /// Returns the entries of `environment`, of which there are none if it does not exist.
    pub(super) fn index(&self, environment: &str) -> io::Result<Arc<Index>> {
        let mut indexes = self.indexes.lock();
        if let Some(index) = indexes.get(environment) {
            return Ok(Arc::clone(index));
        }

        let request = PreviewRequest::Index { side: self.side, environment: environment.into() };
        let index: Arc<Index> = Arc::new(Decoder::ANSWER.json(&self.fetch(request)?)?);
        indexes.insert(environment.into(), Arc::clone(&index));
        Ok(index)
    }

    /// Returns the content `id` of the file at `path`. Fails if it is too large for a master.
    pub(super) fn content(&self, id: ObjectId, path: &str) -> io::Result<Vec<u8>> {
        let mut contents = self.contents.lock();
        if let Some(content) = contents.get(&id) {
            return Ok(content.clone());
        }

        let content = self.content_uncached(id, path)?;
        contents.insert(id, content.clone());
        Ok(content)
    }

    /// Works like [`Self::content`], for a file that is needed only once.
    pub(super) fn content_uncached(&self, id: ObjectId, path: &str) -> io::Result<Vec<u8>> {
        self.fetch(PreviewRequest::Content { side: self.side, id, path: path.into() })
    }

    fn fetch(&self, request: PreviewRequest) -> io::Result<Vec<u8>> {
        let response = self.master.handle(WorkerRequest::Preview(request));
        Ok(response.map_err(io::Error::other)?.into_bytes().unwrap_or_default())
    }
}

impl Tree for StateFiles {
    fn environments(&self) -> Vec<String> {
        self.environments.clone()
    }

    fn read(&self, environment: &str, path: &str) -> io::Result<Option<Vec<u8>>> {
        let id = self.index(environment)?.get(&normalize(path)).and_then(|entry| entry.id);
        id.map(|id| self.content(id, path)).transpose()
    }

    fn list(&self, environment: &str) -> io::Result<Vec<String>> {
        let index = self.index(environment)?;
        let listed = index.iter().filter(|(path, entry)| entry.id.is_some() || path.ends_with('/'));
        Ok(listed.map(|(path, _)| path.clone()).collect())
    }
}

impl Differences {
    pub(super) fn find(files: &Sides<Arc<StateFiles>>, trees: &Trees) -> io::Result<Self> {
        let current = files.current.index(&trees.environment)?;
        let branch = files.branch.index(&trees.environment)?;
        let all = current.keys().chain(branch.keys());
        let paths: BTreeSet<String> =
            all.filter(|path| current.get(*path) != branch.get(*path)).cloned().collect();

        // A directory or a broken link that differs counts on both sides.
        let lacks_file = |index: &Index| {
            paths.iter().any(|path| index.get(path).is_none_or(|entry| entry.id.is_none()))
        };
        Ok(Self {
            environment: trees.environment.clone(),
            adds_paths: lacks_file(&current),
            removes_paths: lacks_file(&branch),
            adds_environment: trees.names.current != trees.names.branch,
            paths,
        })
    }

    /// Returns whether a path that begins with `prefix` differs.
    pub(super) fn has_below(&self, prefix: &str) -> bool {
        self.paths.range(prefix.to_owned()..).next().is_some_and(|path| path.starts_with(prefix))
    }

    /// Returns a directory of custom Python code that differs, if there is one.
    pub(super) fn custom_code(&self) -> Option<&'static str> {
        CustomModules::DIRS.into_iter().find(|directory| self.has_below(&format!("{directory}/")))
    }
}
