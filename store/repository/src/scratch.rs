//! A repository for files that are only looked at, such as a previewed branch.

use crate::engine::{ObjectInfo, Repository, RepositoryError};
use crate::memory::MemoryRepository;
use saltern_wire::files::{Object, ObjectId};
use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::sync::Arc;

/// A repository that keeps new objects in memory, and reads all others from a base repository.
///
/// It never changes the base, and its commits cannot be held or packed. They can therefore never
/// become a revision, and they disappear when the repository is dropped.
pub struct ScratchRepository {
    base: Arc<dyn Repository>,
    added: MemoryRepository,
}

impl ScratchRepository {
    /// Creates a repository that has the objects of `base`.
    pub fn over(base: Arc<dyn Repository>) -> Self {
        Self { base, added: MemoryRepository::default() }
    }

    /// Returns the repository from which the object `id` is read.
    fn holder(&self, id: ObjectId) -> Result<&dyn Repository, RepositoryError> {
        if self.added.missing(&[id])?.is_empty() { Ok(&self.added) } else { Ok(&*self.base) }
    }
}

impl Repository for ScratchRepository {
    fn is_blocking(&self) -> bool {
        self.base.is_blocking()
    }

    fn infos(&self, ids: &[ObjectId]) -> Result<Vec<Option<ObjectInfo>>, RepositoryError> {
        let both = self.added.infos(ids)?.into_iter().zip(self.base.infos(ids)?);
        Ok(both.map(|(added, base)| added.or(base)).collect())
    }

    fn read(&self, id: ObjectId) -> Result<Object, RepositoryError> {
        self.holder(id)?.read(id)
    }

    fn copy(&self, id: ObjectId, out: &mut dyn Write) -> Result<(), RepositoryError> {
        self.holder(id)?.copy(id, out)
    }

    fn write(&self, count: u32, stream: &mut dyn Read) -> Result<(), RepositoryError> {
        self.added.write(count, stream)
    }

    fn pack(
        &self,
        _: &[ObjectId],
        _: &[ObjectId],
        _: &mut dyn Write,
    ) -> Result<(), RepositoryError> {
        Err(not_publishable())
    }

    fn unpack(&self, _: &mut dyn Read) -> Result<(), RepositoryError> {
        Err(not_publishable())
    }

    fn hold(&self, _: ObjectId) -> Result<(), RepositoryError> {
        Err(not_publishable())
    }

    fn release(&self, commit: ObjectId) -> Result<(), RepositoryError> {
        self.added.release(commit)
    }

    fn held(&self) -> Result<BTreeSet<ObjectId>, RepositoryError> {
        self.added.held()
    }

    fn collect_garbage(&self) -> Result<(), RepositoryError> {
        self.added.collect_garbage()
    }

    fn verify(&self) -> Result<(), RepositoryError> {
        self.added.verify()
    }

    fn reset(&self) -> Result<(), RepositoryError> {
        self.added.reset()
    }

    fn size_bytes(&self) -> Result<u64, RepositoryError> {
        self.added.size_bytes()
    }
}

fn not_publishable() -> RepositoryError {
    RepositoryError::Io(
        "previewed files cannot be published; this is a bug, please report it".into(),
    )
}
