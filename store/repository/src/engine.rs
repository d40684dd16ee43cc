//! What a master asks of a repository. Git and the engine in memory implement it.

use saltern_wire::files::{FormatError, Object, ObjectId, ObjectKind};
use std::any::Any;
use std::collections::BTreeSet;
use std::io::{Read, Write};

/// A set of git objects, and the commits that are *held*: whole, on disk, and safe from clean-up.
///
/// Objects that no held commit reaches can be read, but a power loss or a clean-up may take them.
pub trait Repository: Any + Send + Sync {
    /// Whether calls wait for disks and processes, and so belong on a thread for blocking work.
    fn blocks(&self) -> bool;

    /// Kind and size of each of `ids`, in their order; `None` for an object that is not here.
    fn infos(&self, ids: &[ObjectId]) -> Result<Vec<Option<Info>>, RepositoryError>;

    /// Those of `ids` that are not here.
    fn missing(&self, ids: &[ObjectId]) -> Result<Vec<ObjectId>, RepositoryError> {
        Ok(ids
            .iter()
            .zip(self.infos(ids)?)
            .filter(|(_, info)| info.is_none())
            .map(|(id, _)| *id)
            .collect())
    }

    /// An object of at most `OBJECT_BYTES_MAX`, checked against its id.
    fn read(&self, id: ObjectId) -> Result<Object, RepositoryError>;

    /// Writes the content of a blob of any size to `out`. After an error, what was written is
    /// worthless.
    fn copy(&self, id: ObjectId, out: &mut dyn Write) -> Result<(), RepositoryError>;

    /// Stores the `count` objects in `stream`: each is [`ObjectKind::header`] followed by its
    /// content.
    fn write(&self, count: u32, stream: &mut dyn Read) -> Result<(), RepositoryError>;

    /// Writes a pack of all that the commits `want` reach, less what the commits `have` reach.
    /// Those of `have` that are not held here are ignored. Two packs of the same request may
    /// differ.
    fn pack(
        &self,
        want: &[ObjectId],
        have: &[ObjectId],
        out: &mut dyn Write,
    ) -> Result<(), RepositoryError>;

    /// Stores the objects of a pack that an engine of the same kind made.
    fn unpack(&self, pack: &mut dyn Read) -> Result<(), RepositoryError>;

    /// Checks that all that `commit` reaches is here, and returns once it would survive a power
    /// loss.
    fn hold(&self, commit: ObjectId) -> Result<(), RepositoryError>;

    /// Stops holding `commit`, if it was held.
    fn release(&self, commit: ObjectId) -> Result<(), RepositoryError>;

    /// The commits that are held. Starts no process.
    fn held(&self) -> Result<BTreeSet<ObjectId>, RepositoryError>;

    /// Deletes what no held commit reaches. It rewrites all that is held, and takes the objects of
    /// a push that is under way.
    fn collect(&self) -> Result<(), RepositoryError>;

    /// Reads and checks all that is held. Damage is [`RepositoryError::Corrupt`].
    fn verify(&self) -> Result<(), RepositoryError>;

    /// Throws everything away.
    fn reset(&self) -> Result<(), RepositoryError>;

    /// The room that it takes, in bytes.
    fn size_bytes(&self) -> Result<u64, RepositoryError>;
}

/// What is known of an object without reading it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Info {
    /// What it is.
    pub kind: ObjectKind,
    /// The size of its content, in bytes.
    pub size: u64,
}

/// Why a repository did not do what was asked.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RepositoryError {
    /// The object is not here; of [`Repository::hold`], the commit or something that it reaches.
    #[error(
        "the object {0} is missing or incomplete on this master: try again, or ask another master"
    )]
    Missing(ObjectId),
    /// What is on disk is damaged.
    #[error("the repository is corrupt ({0}): ask another master while this one fetches it anew")]
    Corrupt(String),
    /// The input is at fault. The text names the file or limit, and the remedy.
    #[error("{0}")]
    Refused(String),
    /// The disk, a pipe or the program `git` failed.
    #[error("{0}")]
    Io(String),
}

impl RepositoryError {
    /// Puts the path that a refusal is about before its text.
    pub fn at(self, path: &str) -> Self {
        if let Self::Refused(why) = &self
            && !path.is_empty()
        {
            return Self::Refused(format!("{path}: {why}"));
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
