//! Receives and removes the minion binaries that `saltern minion upgrade` distributes.
//!
//! A master never runs a binary. It only checks that the content has the announced SHA-256 and
//! begins like an executable. Whether the binary works is decided by each minion that tries it.

use crate::publish::{Pusher, Sources, blocking};
use crate::spool::SpaceAllowance;
use saltern_api_types::{ApiError, ApiErrorCode};
use saltern_model::access::Actor;
use saltern_model::audit::truncate_audit_text;
use saltern_model::binary::BinaryRecord;
use saltern_model::binary::source_of;
use saltern_model::environment::Advance;
use saltern_model::refusal::FilesRefusal;
use saltern_repository::{Repository, RepositoryError, layer};
use saltern_wire::RequestId;
use saltern_wire::binary::{
    Architecture, BINARY_BYTES_MAX, BinaryError, BinaryId, ELF_HEADER_BYTES, FILE_NAME,
};
use saltern_wire::files::{
    Entry, EntryKind, ObjectHasher, ObjectId, ObjectKind, Root, Tree, TreeKind,
};
use std::fs::File;
use std::io::{self, Read, Seek};
use tokio::io::{AsyncRead, AsyncReadExt};

const TREE: TreeKind = TreeKind::Binaries;

/// The size of the buffer for hashing a binary, in bytes.
const BUFFER_BYTES: usize = 64 * 1024;

/// An uploaded file that has passed the checks for a minion binary.
struct CheckedBinary {
    file: File,
    size: u64,
    architecture: Architecture,
    /// The git object id of the content.
    blob: ObjectId,
}

/// Stores `body` as the minion binary `id` on a majority of the masters, and returns its record.
/// Repeating an upload is harmless, and makes the binary the newest one.
///
/// Fails with `Invalid` if the content is too large, has another SHA-256 or is not an executable,
/// and with `Forbidden` unless `pusher` is an admin. Also fails if the binary cannot be replicated
/// and committed.
pub async fn receive(
    sources: &Sources,
    pusher: &Pusher,
    id: BinaryId,
    description: &str,
    body: impl AsyncRead + Unpin,
) -> Result<BinaryRecord, ApiError> {
    let environment = id.environment().clone();
    sources.require_push_permission(pusher, TREE, &environment, false).await?;

    // Receive and check the entire body first, so that a slow client does not block garbage
    // collection. One byte beyond the limit shows that the body is too large.
    let _slot = sources.acquire_push_slot(pusher).await?;
    let allowance = SpaceAllowance::of(sources, TREE, Some(&pusher.actor)).await?;
    let file = allowance.spool(body.take(BINARY_BYTES_MAX + 1)).await?;
    let expected = id.clone();
    let binary = blocking(move || CheckedBinary::new(file, &expected)).await?;
    let architecture = binary.architecture;

    let _writing = sources.files.block_collection(TREE).await;
    let commit =
        sources.with_repository(TREE, move |repository| binary.store(&**repository)).await?;

    // Replicate the revision to a majority, and announce it.
    sources.confirm().await?;
    let advance = Advance {
        tree: TREE,
        previous: sources.newest(TREE, &environment).map(|current| current.version),
        environment,
        commit,
        sources: vec![source_of(architecture, commit)],
        subject: truncate_audit_text(description),
        forced: false,
        hidden: Vec::new(),
        warnings: Vec::new(),
        restores: None,
        replaces: None,
    };
    let advanced = sources.files.advance(Some(pusher.actor.clone()), advance, None).await;

    // A conflict with another upload of the same content is no failure.
    match (advanced, sources.consensus().tables().binary(&id)) {
        (Ok(_), Some(record)) => Ok(record),
        (Err(error), Some(record)) if error.code == ApiErrorCode::Conflict => Ok(record),
        (Ok(_), None) => Err(not_found(id)),
        (Err(error), _) => Err(error),
    }
}

/// Removes the minion binary `id`, so that no further job can name it. Open jobs still get it. A
/// retry with the same `request` id has the result of the first attempt.
///
/// Fails with `NotFound` if there is no such binary, and with `Forbidden` unless `actor` is an
/// admin. Also fails if the change cannot be committed.
pub async fn remove(
    sources: &Sources,
    actor: Actor,
    id: BinaryId,
    request: RequestId,
) -> Result<(), ApiError> {
    let name = id.environment().clone();
    let Some(current) = sources.newest(TREE, &name) else {
        let refusal = FilesRefusal::BinaryNotFound { name };
        let target = id.to_string();
        return sources.files.refuse(actor, "binary.remove", &target, refusal, request).await;
    };

    sources.files.remove(Some(actor), TREE, name, current.version, Some(request)).await?;
    Ok(())
}

impl CheckedBinary {
    /// Checks `file`, which is positioned at its start. Fails with `Refused` unless it is an
    /// executable of an allowed size with the SHA-256 `expected`.
    fn new(mut file: File, expected: &BinaryId) -> Result<Self, RepositoryError> {
        let refuse = |error: BinaryError| RepositoryError::Refused(error.to_string());
        let size = file.metadata()?.len();
        if size > BINARY_BYTES_MAX {
            return Err(refuse(BinaryError::TooLarge));
        }

        let actual = BinaryId::of(&file)?;
        if actual != *expected {
            return Err(RepositoryError::Refused(format!(
                "the uploaded file has the SHA-256 {actual} instead of {expected}; it was changed \
                 or cut off on the way, so upload it again"
            )));
        }

        file.rewind()?;
        let mut header = Vec::new();
        (&file).take(ELF_HEADER_BYTES as u64).read_to_end(&mut header)?;
        let architecture = Architecture::of_executable(&header).map_err(refuse)?;

        file.rewind()?;
        let mut hasher = ObjectHasher::new(ObjectKind::Blob, size);
        let mut buffer = vec![0; BUFFER_BYTES];
        loop {
            match file.read(&mut buffer)? {
                0 => break,
                count => hasher.update(&buffer[..count]),
            }
        }

        Ok(Self { file, size, architecture, blob: hasher.finish()? })
    }

    /// Writes a commit that has the binary as its only file, and returns the commit's id. The
    /// binary is streamed, and is never in memory as a whole.
    fn store(mut self, repository: &dyn Repository) -> Result<ObjectId, RepositoryError> {
        let entry = Entry { kind: EntryKind::Executable, id: self.blob };
        let directory = Tree { entries: [(FILE_NAME.to_owned(), entry)].into() }.to_object();

        // Each object in the stream is a header, followed by the content.
        let mut before_binary =
            ObjectKind::Tree.header(directory.content.len() as u64).into_bytes();
        before_binary.extend_from_slice(&directory.content);
        before_binary.extend_from_slice(ObjectKind::Blob.header(self.size).as_bytes());
        self.file.rewind()?;
        repository.write(2, &mut Read::chain(io::Cursor::new(before_binary), self.file))?;

        layer::from_root(repository, Root { files: directory.id()?, modes: None })
    }
}

fn not_found(id: BinaryId) -> ApiError {
    ApiError::new(ApiErrorCode::NotFound, BinaryError::NotFound(id).to_string())
}
