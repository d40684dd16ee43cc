//! Reads the content of files for stock minions: their hashes, and their downloads.
//!
//! A stock minion does not verify what it has downloaded. All parts of one download must therefore
//! come from one revision, even if the tree changes in the meantime.

use super::{ReadRequest, unanswered};
use crate::context::{Context, Minion};
use flate2::Compression;
use flate2::write::GzEncoder;
use lru::LruCache;
use saltern_repository::ObjectCache;
use saltern_salt_protocol::Packed;
use saltern_system::lock::Mutex;
use saltern_system::panic;
use saltern_wire::Ordinal;
use saltern_wire::fetch::{FileRequest, FileResponse, ObjectName, ObjectReadRequest};
use saltern_wire::files::{Environment, ObjectId};
use saltern_wire::limits::TREE_FILES_MAX;
use saltern_wire::session::{Call, CallError, CallResponse};
use sha2::{Digest as _, Sha256};
use std::io::{self, Write};
use std::sync::Arc;
use tokio::sync::OnceCell;

/// The size of each part of a download except the last, in bytes. It is Salt's `file_buffer_size`.
pub(super) const PART_BYTES: usize = 1 << 20;

/// The number of parts whose successors are remembered. It allows for a download by every minion
/// of a large fleet at once.
const POSITIONS_MAX: usize = 65_536;

/// A file in a revision of the state tree.
pub(super) struct File {
    pub revision: ObjectId,
    pub path: String,
    pub id: ObjectId,
    /// The permission bits.
    pub mode: u32,
}

/// The hash by which a stock minion recognises a file, and the file's size in bytes.
#[derive(Clone, Copy)]
pub(super) struct Digest {
    pub sha256: [u8; 32],
    pub size: u64,
}

/// The digests of the recently used files. Minions that ask at the same time share one reading.
pub(super) struct Hashes(ObjectCache<Arc<OnceCell<Digest>>>);

impl Default for Hashes {
    fn default() -> Self {
        Self(ObjectCache::new(TREE_FILES_MAX as u64))
    }
}

impl Hashes {
    /// Returns the digest of `file`. Fails if this master cannot read the file now.
    pub(super) async fn get(
        &self,
        context: &Context,
        minion: &Minion,
        file: &File,
    ) -> Result<Digest, CallError> {
        let compute = || async {
            let mut hasher = Sha256::new();
            let mut size = 0;
            loop {
                let part = read_part(context, minion, file.revision, &file.path, size).await?;
                hasher.update(&part);
                size += part.len() as u64;
                if part.len() < PART_BYTES {
                    return Ok(Digest { sha256: hasher.finalize().into(), size });
                }
            }
        };
        self.0.insert(file.id, Arc::default(), 1).get_or_try_init(compute).await.copied()
    }
}

/// The place that a minion has reached in the download of a file.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Position {
    minion: Ordinal,
    environment: Environment,
    path: String,
    offset: u64,
}

/// The revisions in which the downloads of several parts continue.
pub(super) struct Downloads(Mutex<LruCache<Position, ObjectId>>);

impl Default for Downloads {
    fn default() -> Self {
        Self(Mutex::new(LruCache::unbounded()))
    }
}

impl Downloads {
    /// Returns the requested part of a file. A new download reads `file`, and `is_pinned` says
    /// whether a job has chosen its revision.
    ///
    /// Fails if the part cannot be read from the revision in which the download began.
    pub(super) async fn serve(
        &self,
        context: &Context,
        minion: &Minion,
        request: &ReadRequest,
        file: Option<File>,
        is_pinned: bool,
    ) -> Result<Packed, CallError> {
        let Some((environment, path)) = request.location() else { return Ok(end_of("")) };
        let position = Position { minion: minion.ordinal, environment, path, offset: request.loc };
        let Position { path, offset, .. } = &position;

        let chosen = file.map(|file| file.revision);
        let Some(revision) = self.revision_at(&position, chosen, is_pinned)? else {
            return Ok(end_of(""));
        };
        let mut data = read_part(context, minion, revision, path, *offset).await?;
        if data.is_empty() {
            return Ok(end_of(path));
        }
        if data.len() == PART_BYTES {
            self.continue_after(position.clone(), revision);
        }

        let mut reply = vec![("dest".into(), path.as_str().into())];
        if let Some(level) = request.gzip.filter(|level| *level > 0) {
            let compressed = panic::spawn_blocking(move || compress(&data, level)).await;
            data = compressed.map_err(unanswered)?.map_err(unanswered)?;
            reply.push(("gzip".into(), level.into()));
        }
        reply.push(("data".into(), Packed::Binary(data)));
        Ok(Packed::Map(reply))
    }

    /// Returns the revision to read at `position`, or `None` if there is nothing to read. `chosen`
    /// is the revision that a new download would read.
    fn revision_at(
        &self,
        position: &Position,
        chosen: Option<ObjectId>,
        is_pinned: bool,
    ) -> Result<Option<ObjectId>, CallError> {
        if position.offset == 0 {
            return Ok(chosen);
        }

        // The previous part was short and thus the last one, however long the file is by now.
        if !position.offset.is_multiple_of(PART_BYTES as u64) {
            return Ok(None);
        }

        // Only a job tells in which revision a download began on another master.
        let revision = self.0.lock().get(position).copied().or(chosen.filter(|_| is_pinned));
        revision.map(Some).ok_or_else(|| {
            unanswered(format!("the download of {:?} began on another master", position.path))
        })
    }

    /// Notes that the part after the one at `position` has to come from `revision`.
    fn continue_after(&self, mut position: Position, revision: ObjectId) {
        position.offset += PART_BYTES as u64;
        let mut positions = self.0.lock();
        positions.put(position, revision);
        if positions.len() > POSITIONS_MAX {
            positions.pop_lru();
        }
    }
}

/// Returns the reply that ends a download. If no part came before it, the minion creates `path` as
/// an empty file, unless `path` is empty too.
fn end_of(path: &str) -> Packed {
    Packed::Map(vec![("dest".into(), path.into()), ("data".into(), Packed::Binary(Vec::new()))])
}

fn compress(data: &[u8], level: u32) -> io::Result<Vec<u8>> {
    let level = Compression::new(level.min(Compression::best().level()));
    let mut encoder = GzEncoder::new(Vec::new(), level);
    encoder.write_all(data)?;
    encoder.finish()
}

/// Reads [`PART_BYTES`] of a file from `offset` on, or less at the end of the file.
pub(super) async fn read_part(
    context: &Context,
    minion: &Minion,
    revision: ObjectId,
    path: &str,
    mut offset: u64,
) -> Result<Vec<u8>, CallError> {
    let mut data = Vec::new();
    while data.len() < PART_BYTES {
        let objects = vec![ObjectName::Path(path.into())];
        let read = ObjectReadRequest { revision, objects, offset, length: PART_BYTES - data.len() };
        let part = match context.call(minion, Call::Files(FileRequest::Read(read))).await {
            Ok(CallResponse::Files(FileResponse::Parts(mut parts))) => parts.pop(),
            Ok(_) => None,
            Err(CallError::Invalid(cause)) => return Err(unanswered(cause)),
            Err(temporary) => return Err(temporary),
        };

        let part = part.ok_or(CallError::Unknown)?;
        offset += part.body.len() as u64;
        data.extend(part.body);
        if offset >= part.size {
            break;
        }
    }
    Ok(data)
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: ObjectId = ObjectId([1; 20]);
    const NEW: ObjectId = ObjectId([2; 20]);

    fn at(offset: usize) -> Position {
        let environment = Environment::base();
        Position { minion: Ordinal(1), environment, path: "image".into(), offset: offset as u64 }
    }

    #[test]
    fn a_download_ends_in_the_revision_in_which_it_began() {
        let downloads = Downloads::default();

        downloads.continue_after(at(0), OLD);

        assert_eq!(downloads.revision_at(&at(PART_BYTES), Some(NEW), true), Ok(Some(OLD)));
        assert_eq!(downloads.revision_at(&at(PART_BYTES), None, false), Ok(Some(OLD)));
        assert_eq!(downloads.revision_at(&at(PART_BYTES + 7), Some(NEW), false), Ok(None));
        assert_eq!(downloads.revision_at(&at(0), Some(NEW), false), Ok(Some(NEW)));
    }

    #[test]
    fn another_master_continues_only_the_download_of_a_job() {
        let continued =
            |is_pinned| Downloads::default().revision_at(&at(PART_BYTES), Some(OLD), is_pinned);

        assert_eq!(continued(true), Ok(Some(OLD)));
        assert_eq!(continued(false), Err(CallError::Unknown));
    }
}
