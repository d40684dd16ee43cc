//! An in-memory repository for the simulation. It uses no threads and no clock, so the same calls
//! always give the same bytes.

use crate::engine::{ObjectInfo, Repository, RepositoryError};
use crate::stream::{check_readable, copy_hashed, malformed, read_header, write_object};
use saltern_system::lock::{Mutex, MutexGuard};
use saltern_wire::files::{Commit, EntryKind, Object, ObjectId, ObjectKind, Tree};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufReader, Read, Write};

/// A repository that keeps its objects in memory. Its pack format is an object count followed by
/// the objects.
#[derive(Debug, Default)]
pub struct MemoryRepository(Mutex<Content>);

#[derive(Debug, Clone, Default)]
struct Content {
    objects: BTreeMap<ObjectId, Object>,
    held: BTreeSet<ObjectId>,
}

impl MemoryRepository {
    /// Returns an independent repository with the same objects and protected commits.
    pub fn copy(&self) -> Self {
        Self(Mutex::new(self.content().clone()))
    }

    /// Simulates a power loss by dropping every object that is not reachable from a commit
    /// protected by [`Repository::hold`].
    pub fn lose_power(&self) {
        // If a held commit is already damaged, the collection fails and changes nothing.
        let _ = self.collect_garbage();
    }

    /// Deletes the object `id`, to simulate a bad disk.
    pub fn damage(&self, id: ObjectId) {
        self.content().objects.remove(&id);
    }

    fn content(&self) -> MutexGuard<'_, Content> {
        self.0.lock()
    }
}

impl Content {
    fn get(&self, id: ObjectId) -> Result<&Object, RepositoryError> {
        self.objects.get(&id).ok_or(RepositoryError::Missing(id))
    }

    /// Returns the ids of all objects that are reachable from `pending`. Fails if any is missing or
    /// malformed.
    fn reached_from(
        &self,
        mut pending: Vec<ObjectId>,
    ) -> Result<BTreeSet<ObjectId>, RepositoryError> {
        let mut reached = BTreeSet::new();
        while let Some(id) = pending.pop() {
            if !reached.insert(id) {
                continue;
            }

            let object = self.get(id)?;
            match object.kind {
                ObjectKind::Commit => {
                    let commit = Commit::parse(&object.content)?;
                    pending.push(commit.tree);
                    pending.extend(commit.parents);
                }
                ObjectKind::Tree => {
                    let entries = Tree::parse(&object.content)?.entries.into_values();
                    pending.extend(
                        entries
                            .filter(|entry| entry.kind != EntryKind::Submodule)
                            .map(|entry| entry.id),
                    );
                }
                ObjectKind::Blob => {}
            }
        }

        Ok(reached)
    }

    /// Returns the ids of all objects that are reachable from the commits protected from garbage
    /// collection. Fails with `Corrupt` if any is missing or malformed.
    fn held_objects(&self) -> Result<BTreeSet<ObjectId>, RepositoryError> {
        let reached = self.reached_from(self.held.iter().copied().collect());
        reached.map_err(|error| RepositoryError::Corrupt(error.to_string()))
    }
}

impl Repository for MemoryRepository {
    fn is_blocking(&self) -> bool {
        false
    }

    fn infos(&self, ids: &[ObjectId]) -> Result<Vec<Option<ObjectInfo>>, RepositoryError> {
        let content = self.content();
        let info =
            |object: &Object| ObjectInfo { kind: object.kind, size: object.content.len() as u64 };
        Ok(ids.iter().map(|id| content.objects.get(id).map(info)).collect())
    }

    fn read(&self, id: ObjectId) -> Result<Object, RepositoryError> {
        let content = self.content();
        let object = content.get(id)?;
        check_readable(id, object.content.len() as u64)?;
        Ok(object.clone())
    }

    fn copy(&self, id: ObjectId, out: &mut dyn Write) -> Result<(), RepositoryError> {
        Ok(out.write_all(&self.content().get(id)?.content)?)
    }

    fn write(&self, count: u32, stream: &mut dyn Read) -> Result<(), RepositoryError> {
        let mut stream = BufReader::new(stream);
        let mut objects = Vec::new();
        for _ in 0..count {
            let info = read_header(&mut stream)?;
            let mut content = Vec::new();
            let id = copy_hashed(info, &mut stream, &mut content)?.ok_or_else(malformed)?;
            objects.push((id, Object { kind: info.kind, content }));
        }

        self.content().objects.extend(objects);
        Ok(())
    }

    fn pack(
        &self,
        want: &[ObjectId],
        have: &[ObjectId],
        out: &mut dyn Write,
    ) -> Result<(), RepositoryError> {
        let content = self.content();
        let known = content
            .reached_from(have.iter().copied().filter(|id| content.held.contains(id)).collect())?;
        let to_send = &content.reached_from(want.to_vec())? - &known;
        out.write_all(&(to_send.len() as u32).to_be_bytes())?;
        to_send.into_iter().try_for_each(|id| Ok(write_object(content.get(id)?, out)?))
    }

    fn unpack(&self, pack: &mut dyn Read) -> Result<(), RepositoryError> {
        let mut count = [0; 4];
        pack.read_exact(&mut count).map_err(|_| malformed())?;
        self.write(u32::from_be_bytes(count), pack)
    }

    fn hold(&self, commit: ObjectId) -> Result<(), RepositoryError> {
        let mut content = self.content();
        if content.get(commit)?.kind != ObjectKind::Commit
            || content.reached_from(vec![commit]).is_err()
        {
            return Err(RepositoryError::Missing(commit));
        }

        content.held.insert(commit);
        Ok(())
    }

    fn release(&self, commit: ObjectId) -> Result<(), RepositoryError> {
        self.content().held.remove(&commit);
        Ok(())
    }

    fn held(&self) -> Result<BTreeSet<ObjectId>, RepositoryError> {
        Ok(self.content().held.clone())
    }

    fn collect_garbage(&self) -> Result<(), RepositoryError> {
        let mut content = self.content();
        let kept = content.held_objects()?;
        content.objects.retain(|id, _| kept.contains(id));
        Ok(())
    }

    fn verify(&self) -> Result<(), RepositoryError> {
        self.content().held_objects().map(drop)
    }

    fn reset(&self) -> Result<(), RepositoryError> {
        *self.content() = Content::default();
        Ok(())
    }

    fn size_bytes(&self) -> Result<u64, RepositoryError> {
        Ok(self.content().objects.values().map(|object| object.content.len() as u64).sum())
    }
}
