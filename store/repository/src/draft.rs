//! Builds git objects in memory, and stores them in one write.

use crate::budget::check_modes_size;
use crate::engine::{Repository, RepositoryError};
use crate::stream::write_object;
use saltern_wire::files::{Commit, Entry, EntryKind, Modes, Object, ObjectId, Root, Tree};
use std::collections::BTreeMap;

/// A set of new git objects that have not been stored yet.
#[derive(Default)]
pub(crate) struct Draft {
    pub(crate) objects: BTreeMap<ObjectId, Object>,
}

impl Draft {
    pub(crate) fn add(&mut self, object: Object) -> Result<ObjectId, RepositoryError> {
        let id = object.id()?;
        self.objects.insert(id, object);
        Ok(id)
    }

    /// Adds `tree` and returns the directory entry that refers to it.
    pub(crate) fn add_dir(&mut self, tree: &Tree) -> Result<Entry, RepositoryError> {
        Ok(Entry { kind: EntryKind::Directory, id: self.add(tree.to_object())? })
    }

    /// Adds the blob that lists `modes` and returns its id, or `None` if there is nothing to list.
    pub(crate) fn add_modes(&mut self, modes: &Modes) -> Result<Option<ObjectId>, RepositoryError> {
        if modes.is_empty() {
            return Ok(None);
        }
        let blob = modes.to_object();
        check_modes_size(&blob.content)?;
        self.add(blob).map(Some)
    }

    /// Adds a git commit with the git tree `files`, the file `modes` and the given `parents`, and
    /// returns its id.
    pub(crate) fn add_commit(
        &mut self,
        files: ObjectId,
        modes: &Modes,
        parents: Vec<ObjectId>,
    ) -> Result<ObjectId, RepositoryError> {
        let modes = self.add_modes(modes)?;
        let tree = self.add(Root { files, modes }.to_object())?;
        self.add(Commit { tree, parents, subject: "Revision".into() }.to_object())
    }

    /// Stores the objects that `repository` does not have yet, and returns their size in bytes.
    pub(crate) fn store(&self, repository: &dyn Repository) -> Result<u64, RepositoryError> {
        let missing = repository.missing(&self.objects.keys().copied().collect::<Vec<_>>())?;
        let mut stream = Vec::new();
        for id in &missing {
            write_object(&self.objects[id], &mut stream)?;
        }
        repository.write(missing.len() as u32, &mut stream.as_slice())?;
        Ok(stream.len() as u64)
    }
}
