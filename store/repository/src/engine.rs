//! The interface of a repository. It is implemented with git on disk, and in memory for the
//! simulation.

use saltern_wire::files::{FormatError, Object, ObjectId, ObjectKind};
use std::any::Any;
use std::collections::BTreeSet;
use std::io::{Read, Write};

/// A store of git objects in which commits can be *held*. A held commit is complete, durable and
/// safe from garbage collection.
///
/// Objects that are not reachable from a held commit can be read, but a power loss or a garbage
/// collection may remove them.
pub trait Repository: Any + Send + Sync {
    /// Returns whether calls wait for disks and processes, and so must run on a thread for blocking
    /// work.
    fn is_blocking(&self) -> bool;

    /// Returns the kind and size of each of `ids`, in order, with `None` for an object that is not
    /// stored.
    ///
    /// Fails if the repository cannot be read.
    fn infos(&self, ids: &[ObjectId]) -> Result<Vec<Option<ObjectInfo>>, RepositoryError>;

    /// Returns the `ids` that are not stored.
    ///
    /// Fails if the repository cannot be read.
    fn missing(&self, ids: &[ObjectId]) -> Result<Vec<ObjectId>, RepositoryError> {
        Ok(ids
            .iter()
            .zip(self.infos(ids)?)
            .filter(|(_, info)| info.is_none())
            .map(|(id, _)| *id)
            .collect())
    }

    /// Reads the object `id` and verifies it against its hash.
    ///
    /// Fails with `Missing` if it is not stored, with `Refused` if it exceeds `OBJECT_BYTES_MAX`,
    /// and with `Corrupt` if it is damaged.
    fn read(&self, id: ObjectId) -> Result<Object, RepositoryError>;

    /// Writes the content of the blob `id`, which may have any size, to `out`.
    ///
    /// Fails if the blob is missing or damaged, or if writing fails. The caller must then discard
    /// the output.
    fn copy(&self, id: ObjectId, out: &mut dyn Write) -> Result<(), RepositoryError>;

    /// Stores `count` objects from `stream`. Each is an [`ObjectKind::header`] followed by the
    /// object's content.
    ///
    /// Fails with `Refused` if the stream is malformed, and with `Io` if storing fails.
    fn write(&self, count: u32, stream: &mut dyn Read) -> Result<(), RepositoryError>;

    /// Writes a git pack of all objects that are reachable from the commits `want` but not from the
    /// commits `have`.
    ///
    /// Commits in `have` are ignored unless [`Repository::hold`] protects them in this repository.
    /// The same request may give different packs.
    ///
    /// Fails if a wanted object is missing or damaged, or if writing fails.
    fn pack(
        &self,
        want: &[ObjectId],
        have: &[ObjectId],
        out: &mut dyn Write,
    ) -> Result<(), RepositoryError>;

    /// Stores the objects of a pack that the same implementation of this trait has written.
    ///
    /// Fails with `Refused` if the pack is malformed, and with `Io` if storing fails.
    fn unpack(&self, pack: &mut dyn Read) -> Result<(), RepositoryError>;

    /// Protects `commit` from garbage collection, and returns once it would survive a power loss.
    ///
    /// Fails with `Missing` unless the commit and all objects that it reaches are stored.
    fn hold(&self, commit: ObjectId) -> Result<(), RepositoryError>;

    /// Lets garbage collection remove `commit` again. Does nothing if the commit is not held.
    ///
    /// Fails if the repository cannot be written.
    fn release(&self, commit: ObjectId) -> Result<(), RepositoryError>;

    /// Returns the commits that are held, and so are protected from garbage collection. Starts no
    /// process.
    ///
    /// Fails if the repository cannot be read.
    fn held(&self) -> Result<BTreeSet<ObjectId>, RepositoryError>;

    /// Deletes all objects that are not reachable from a commit protected by [`Repository::hold`],
    /// including those of a push in progress. All remaining objects are rewritten.
    ///
    /// Fails with `Corrupt` if a protected commit is damaged, and with `Io` if writing fails.
    fn collect_garbage(&self) -> Result<(), RepositoryError>;

    /// Reads and verifies all commits that [`Repository::hold`] protects from garbage collection.
    ///
    /// Fails with [`RepositoryError::Corrupt`] if an object is damaged or missing.
    fn verify(&self) -> Result<(), RepositoryError>;

    /// Deletes all objects and releases all commits.
    ///
    /// Fails if the files cannot be removed.
    fn reset(&self) -> Result<(), RepositoryError>;

    /// Returns the total size of the stored objects, in bytes.
    ///
    /// Fails if the repository cannot be read.
    fn size_bytes(&self) -> Result<u64, RepositoryError>;
}

/// The kind and size of a git object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ObjectInfo {
    /// The object's kind.
    pub kind: ObjectKind,
    /// The size of the object's content, in bytes.
    pub size: u64,
}

/// An error from a repository operation.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RepositoryError {
    /// The object is not stored. For [`Repository::hold`], either the commit or an object that it
    /// reaches is missing.
    #[error(
        "git object {0} is missing or incomplete on this master; try again, or use another master"
    )]
    Missing(ObjectId),
    /// The data on disk is damaged.
    #[error(
        "this master's git repository is corrupt ({0}); use another master while this one \
         downloads it again"
    )]
    Corrupt(String),
    /// The input is invalid or exceeds a limit. The message names the file or limit, and the
    /// remedy.
    #[error("{0}")]
    Refused(String),
    /// The disk, a pipe or the program `git` failed.
    #[error("{0}")]
    Io(String),
}

impl RepositoryError {
    /// Prefixes the message of a `Refused` error with `path`. Other errors are returned unchanged.
    pub fn with_path(self, path: &str) -> Self {
        if let Self::Refused(reason) = &self
            && !path.is_empty()
        {
            return Self::Refused(format!("{path}: {reason}"));
        }
        self
    }
}

impl From<FormatError> for RepositoryError {
    fn from(error: FormatError) -> Self {
        Self::Refused(error.to_string())
    }
}

impl From<std::io::Error> for RepositoryError {
    fn from(error: std::io::Error) -> Self {
        Self::Io(format!("cannot read or write git objects: {error}"))
    }
}
