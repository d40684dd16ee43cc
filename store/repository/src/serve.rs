//! The rules for answering a minion's request for objects, which masters and `salt-ssh` share.
//!
//! **Invariant.** A request names an object by its place in a revision, and never by its id. It
//! therefore reaches nothing outside that revision.

use crate::engine::{Repository, RepositoryError};
use crate::view::{TreeCache, View, read_commit};
use saltern_wire::fetch::{ObjectName, ObjectReadRequest};
use saltern_wire::files::ObjectId;
use saltern_wire::limits::{FETCH_PART_BYTES_MAX, OBJECTS_PER_READ_MAX};
use std::ops::Range;
use std::sync::Arc;

/// A revision in which minions look up objects.
pub struct ServedRevision {
    commit: ObjectId,
    /// The id of the commit's tree.
    root: ObjectId,
    view: View,
}

/// The ranges of bytes that the response to one request holds of its objects.
#[derive(Debug, Clone, Copy)]
pub struct ResponseRanges {
    /// The offset in the next object, which is zero after the first one.
    offset: u64,
    remaining_bytes: u64,
}

impl ServedRevision {
    /// Opens `commit` with the shared `cache` of `repository`.
    ///
    /// Fails if the commit is missing or is not a revision.
    pub fn open(
        repository: Arc<dyn Repository>,
        commit: ObjectId,
        cache: Arc<TreeCache>,
    ) -> Result<Self, RepositoryError> {
        let root = read_commit(&*repository, commit)?.tree;
        Ok(Self { commit, root, view: View::open_with(repository, commit, cache)? })
    }

    /// Returns the id of the object `name`.
    ///
    /// Fails with `Refused` if the name is invalid or the revision has no such object.
    pub fn resolve(&self, name: &ObjectName) -> Result<ObjectId, RepositoryError> {
        let id = match name {
            ObjectName::Commit => Some(self.commit),
            ObjectName::Root => Some(self.root),
            ObjectName::Modes => self.view.root().modes,
            ObjectName::Path(path) => self.view.entry(path)?.map(|entry| entry.id),
        };

        id.ok_or_else(|| {
            RepositoryError::Refused(format!("{name:?} not found in revision {}", self.commit))
        })
    }
}

impl ResponseRanges {
    /// Begins the response to `read`, with at most [`FETCH_PART_BYTES_MAX`] bytes.
    ///
    /// Fails with `Refused` if `read` names no object or too many.
    pub fn of(read: &ObjectReadRequest) -> Result<Self, RepositoryError> {
        let count = read.objects.len();
        if !(1..=OBJECTS_PER_READ_MAX).contains(&count) {
            return Err(RepositoryError::Refused(format!(
                "invalid file request for {count} objects: the number must be 1 to \
                 {OBJECTS_PER_READ_MAX}; this is a bug in the minion, please report it"
            )));
        }

        let remaining_bytes = read.length.min(FETCH_PART_BYTES_MAX) as u64;
        Ok(Self { offset: read.offset, remaining_bytes })
    }

    /// Returns the number of bytes that still fit into the response.
    pub fn remaining_bytes(&self) -> u64 {
        self.remaining_bytes
    }

    /// Returns the range to send of the next object, which has `size` bytes.
    pub fn take(&mut self, size: u64) -> Range<u64> {
        let start = std::mem::take(&mut self.offset).min(size);
        let end = size.min(start + self.remaining_bytes);
        self.remaining_bytes -= end - start;
        start..end
    }
}
