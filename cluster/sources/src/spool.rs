//! Room for what is pushed. A body goes to a file first, so that a slow client holds up neither git
//! nor a clean-up.
//!
//! A token may grow a repository only while it leaves at least as much free as it uses, and the
//! last tenth is for admins. A token uses what only its own revisions reach, and what it has sent
//! to this master since garbage was last collected (ADR 50).

use crate::publish::{Sources, failure, git, invalid};
use saltern_wire::access::{Actor, Role};
use saltern_wire::api::{ApiError, ApiErrorCode};
use saltern_wire::files::TreeKind;
use std::fs::File;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncSeekExt, AsyncWriteExt};

/// How long a client may take for one part: git is silent while it compresses a large file.
pub(crate) const PART_WITHIN: Duration = Duration::from_secs(180);

const PART_BYTES: u64 = 256 * 1024;

/// What a full repository still takes: only new revisions push old ones out.
const SMALL_PUSH_BYTES: u64 = 1 << 20;

/// One part in so many of a repository is for admins and configured sources.
const RESERVED_PART: u64 = 10;

/// Small pushes may take a token beyond the largest share by one part in so many of the repository.
const OVERDRAFT_PART: u64 = 100;

/// While a repository fills less than one part in so many, a token is taken to use all of it, which
/// spares a walk of git.
const UNMEASURED_PART: u64 = 20;

/// How much a repository may grow.
pub(crate) struct Room<'a> {
    sources: &'a Sources,
    tree: TreeKind,
    left_bytes: u64,
    /// `None` for admins and configured sources.
    share: Option<Share>,
}

/// What one token may use.
struct Share {
    name: String,
    /// Shared with the token's other pushes.
    used_bytes: Arc<AtomicU64>,
    bytes_max: u64,
}

impl<'a> Room<'a> {
    /// Measures the room of `actor`. `None` stands for the configured sources.
    pub(crate) async fn of(
        sources: &'a Sources,
        tree: TreeKind,
        actor: Option<&Actor>,
    ) -> Result<Self, ApiError> {
        let capacity = sources.config.repository_bytes_max;
        let collections = sources.files.collections(tree);
        let size = sources.with(tree, |repository| repository.size_bytes()).await?;
        let Some(Actor { name, .. }) = actor.filter(|actor| actor.role != Role::Admin) else {
            let left_bytes = capacity.saturating_sub(size).max(SMALL_PUSH_BYTES);
            return Ok(Self { sources, tree, left_bytes, share: None });
        };

        let measured = if size < capacity / UNMEASURED_PART {
            size
        } else {
            measure(sources, tree, name).await?
        };
        let used_bytes = sources.accounts.used_bytes(tree, name, collections);
        let used = used_bytes.fetch_max(measured, Ordering::Relaxed).max(measured);

        let left_bytes = left_of_share(capacity, size, used);
        let share = Share { name: name.clone(), used_bytes, bytes_max: used + left_bytes };
        Ok(Self { sources, tree, left_bytes, share: Some(share) })
    }

    /// Charges `bytes` that are about to be stored to the token, or refuses them if they exceed its
    /// share.
    pub(crate) fn reserve(&self, bytes: u64) -> Result<(), ApiError> {
        let Some(share) = &self.share else { return Ok(()) };
        let add = |used: u64| used.checked_add(bytes).filter(|sum| *sum <= share.bytes_max);
        let reserved = share.used_bytes.fetch_update(Ordering::Relaxed, Ordering::Relaxed, add);
        reserved.map(drop).map_err(|_| self.refuse())
    }

    /// Charges `bytes` that are stored already to the token.
    pub(crate) fn record(&self, bytes: u64) {
        if let Some(share) = &self.share {
            share.used_bytes.fetch_add(bytes, Ordering::Relaxed);
        }
    }

    /// Refuses `bytes` more if they exceed the room, or take the reserve of the disk, which the log
    /// needs.
    pub(crate) fn require(&self, bytes: u64) -> Result<(), ApiError> {
        if bytes > self.left_bytes {
            return Err(self.refuse());
        }

        let disk = self.sources.consensus().space().room();
        if bytes > disk.free_bytes.saturating_sub(disk.reserve_bytes) {
            let message = format!(
                "this master has no room for {bytes} bytes of files: free space on its disk"
            );
            return Err(ApiError::new(ApiErrorCode::Busy, message));
        }
        Ok(())
    }

    /// Copies `body` into a file without a name.
    pub(crate) async fn spool(&self, mut body: impl AsyncRead + Unpin) -> Result<File, ApiError> {
        let mut file = tokio::fs::File::from_std(
            tempfile::tempfile_in(&self.sources.data_dir).map_err(failure)?,
        );
        let mut size = 0;
        loop {
            let part = read_part(&mut body, PART_BYTES).await?;
            if part.is_empty() {
                break;
            }

            size += part.len() as u64;
            if let Err(refusal) = self.require(size) {
                drop(file);
                self.discard(body).await;
                return Err(refusal);
            }
            file.write_all(&part).await.map_err(failure)?;
        }

        file.flush().await.map_err(failure)?;
        file.rewind().await.map_err(failure)?;
        Ok(file.into_std().await)
    }

    /// Reads the rest of a refused body, up to the size of a repository. A client that is cut off
    /// does not show the refusal.
    async fn discard(&self, body: impl AsyncRead + Unpin) {
        let mut body = body.take(self.sources.config.repository_bytes_max);
        while read_part(&mut body, PART_BYTES).await.is_ok_and(|part| !part.is_empty()) {}
    }

    /// Says what is full, and has garbage collected, which may be all that is in the way.
    fn refuse(&self) -> ApiError {
        let Self { sources, tree, .. } = *self;
        sources.files.request_collection(tree);

        let remedy = "take large files out of trees and their history, remove environments, \
                      or raise repository_mib";
        match &self.share {
            Some(Share { name, used_bytes, bytes_max }) => invalid(format!(
                "token {name:?} would exceed its share of {} MiB of the repository of {tree}, \
                 of which it uses {} MiB, with refused and removed pushes until the next clean-up: \
                 {remedy}",
                bytes_max >> 20,
                used_bytes.load(Ordering::Relaxed) >> 20
            )),
            None => invalid(format!(
                "the repository of {tree} would exceed {} MiB: {remedy}",
                sources.config.repository_bytes_max >> 20
            )),
        }
    }
}

/// The bytes that a token may add to a repository of `size` bytes, of which it has `used` some.
fn left_of_share(capacity: u64, size: u64, used: u64) -> u64 {
    let for_tokens = capacity - capacity / RESERVED_PART;
    let largest_share = for_tokens / 2;

    // `used` counts deltas as expanded, so it can be larger than `size`.
    let free = for_tokens.saturating_sub(size.max(used));
    let left = free.saturating_sub(used) / 2;
    if used < largest_share + capacity / OVERDRAFT_PART { left.max(SMALL_PUSH_BYTES) } else { left }
}

/// The bytes on this master's disk that only the revisions of the token `name` need.
async fn measure(sources: &Sources, tree: TreeKind, name: &str) -> Result<u64, ApiError> {
    let name = saltern_wire::audit::words(name);
    let mut own = Vec::new();
    let mut others = Vec::new();
    for record in
        sources.consensus().tables().environments().iter().filter(|record| record.tree == tree)
    {
        for revision in record.revisions() {
            let commits = if revision.by == name { &mut own } else { &mut others };
            commits.push(revision.commit);
        }
    }
    sources.with(tree, move |repository| git(repository)?.exclusive_bytes(&own, &others)).await
}

/// The next `bytes` of `body`; fewer at its end.
pub(crate) async fn read_part(
    body: impl AsyncRead + Unpin,
    bytes: u64,
) -> Result<Vec<u8>, ApiError> {
    let mut part = Vec::new();
    match tokio::time::timeout(PART_WITHIN, body.take(bytes).read_to_end(&mut part)).await {
        Ok(Ok(_)) => Ok(part),
        Ok(Err(_)) | Err(_) => Err(invalid("the request broke off or stalled: try again")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CAPACITY: u64 = 20 << 30;

    /// Pushes as much as is allowed until nothing is, and returns what the token uses then.
    fn fill(size_before: u64) -> u64 {
        let mut used = 0;
        loop {
            match left_of_share(CAPACITY, size_before + used, used) {
                0 => return used,
                left => used += left,
            }
        }
    }

    #[test]
    fn a_greedy_token_leaves_half_to_the_others() {
        let used = fill(0);

        assert_eq!(used >> 30, 9);
        assert_eq!(left_of_share(CAPACITY, used, 0) >> 30, 4);
    }

    #[test]
    fn a_full_repository_takes_small_pushes_of_a_modest_token() {
        assert_eq!(left_of_share(CAPACITY, CAPACITY, 1 << 30), SMALL_PUSH_BYTES);
    }
}
