//! The files of one revision, by path.

use crate::engine::{Repository, RepositoryError};
use crate::limits::Tally;
use saltern_wire::files::{Commit, Entry, EntryKind, FormatError, Modes, ObjectId, ObjectKind, Root, Tree, split_path};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

/// Files and folders by their whole path.
pub type Listing = BTreeMap<String, Entry>;

/// A revision or a layer, opened for reading. It remembers the folders that it has read.
pub struct View {
    repository: Arc<dyn Repository>,
    root: Root,
    folders: Mutex<BTreeMap<ObjectId, Arc<Tree>>>,
}

impl View {
    /// Opens `revision`.
    pub fn open(repository: Arc<dyn Repository>, revision: ObjectId) -> Result<Self, RepositoryError> {
        let root = read_root(&*repository, revision)?;
        Ok(Self::of(repository, root))
    }

    pub(crate) fn of(repository: Arc<dyn Repository>, root: Root) -> Self {
        Self { repository, root, folders: Mutex::default() }
    }

    /// The repository that it reads.
    pub fn repository(&self) -> &dyn Repository {
        &*self.repository
    }

    /// Its tree and its list of modes.
    pub fn root(&self) -> Root {
        self.root
    }

    /// What stands at `path`. The empty path is the top folder.
    pub fn entry(&self, path: &str) -> Result<Option<Entry>, RepositoryError> {
        let mut entry = Entry { kind: EntryKind::Folder, id: self.root.files };
        for name in split_path(path)? {
            if entry.kind != EntryKind::Folder {
                return Ok(None);
            }
            let Some(next) = self.folder(entry.id)?.entries.get(name).copied() else { return Ok(None) };
            entry = next;
        }
        Ok(Some(entry))
    }

    /// The content of the file at `path`, if there is one.
    pub fn read(&self, path: &str) -> Result<Option<Vec<u8>>, RepositoryError> {
        let file = self.entry(path)?.filter(|entry| entry.kind.is_file());
        file.map(|file| read_as(self.repository(), file.id, ObjectKind::Blob)).transpose()
    }

    /// All files and folders below the folder `prefix`.
    pub fn list(&self, prefix: &str) -> Result<Listing, RepositoryError> {
        let top = self.entry(prefix)?.filter(|entry| entry.kind == EntryKind::Folder);
        let prefix = split_path(prefix)?.join("/");
        let mut open = Vec::from_iter(top.map(|top| (prefix, top.id)));
        let (mut found, mut tally) = (Vec::new(), Tally::default());
        while let Some((folder, id)) = open.pop() {
            for (name, entry) in &self.folder(id).map_err(|error| error.at(&folder))?.entries {
                let path = join(&folder, name);
                tally.count(&path, entry.kind == EntryKind::Folder)?;
                if entry.kind == EntryKind::Folder {
                    open.push((path.clone(), entry.id));
                }
                found.push((path, *entry));
            }
        }
        Ok(found.into_iter().collect())
    }

    /// The modes that git does not keep.
    pub fn modes(&self) -> Result<Modes, RepositoryError> {
        read_modes(self.repository(), self.root)
    }

    pub(crate) fn folder(&self, id: ObjectId) -> Result<Arc<Tree>, RepositoryError> {
        let folders = || self.folders.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(tree) = folders().get(&id) {
            return Ok(Arc::clone(tree));
        }
        let tree = Arc::new(read_tree(self.repository(), id)?);
        folders().insert(id, Arc::clone(&tree));
        Ok(tree)
    }
}

/// The commit `id`.
pub fn read_commit(repository: &dyn Repository, id: ObjectId) -> Result<Commit, RepositoryError> {
    Ok(Commit::parse(&read_as(repository, id, ObjectKind::Commit)?)?)
}

pub(crate) fn read_root(repository: &dyn Repository, revision: ObjectId) -> Result<Root, RepositoryError> {
    Ok(Root::parse(&read_as(repository, read_commit(repository, revision)?.tree, ObjectKind::Tree)?)?)
}

pub(crate) fn read_tree(repository: &dyn Repository, id: ObjectId) -> Result<Tree, RepositoryError> {
    Ok(Tree::parse(&read_as(repository, id, ObjectKind::Tree)?)?)
}

pub(crate) fn read_modes(repository: &dyn Repository, root: Root) -> Result<Modes, RepositoryError> {
    let Some(id) = root.modes else { return Ok(Modes::default()) };
    Ok(Modes::parse(&read_as(repository, id, ObjectKind::Blob)?)?)
}

fn read_as(repository: &dyn Repository, id: ObjectId, kind: ObjectKind) -> Result<Vec<u8>, RepositoryError> {
    let object = repository.read(id)?;
    if object.kind == kind { Ok(object.content) } else { Err(FormatError::Malformed(kind.as_str()).into()) }
}

pub(crate) fn join(folder: &str, name: &str) -> String {
    if folder.is_empty() { name.to_owned() } else { [folder, "/", name].concat() }
}
