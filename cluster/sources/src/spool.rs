//! Limits the space that pushes may use, and spools their request bodies to disk. A body is written
//! to a temporary file first, so that a slow client blocks neither git nor garbage collection.
//!
//! An API token may grow a repository only while it leaves at least as much space free as it uses.
//! The last tenth of the repository is reserved for admins. A token's usage consists of the objects
//! that only its own revisions need, and of what it has sent to this master since the last garbage
//! collection (ADR 50).

use crate::publish::{Sources, as_git_repository, invalid, repository_error_to_api};
use saltern_api_types::{ApiError, ApiErrorCode};
use saltern_model::access::{Actor, Role};
use saltern_wire::files::TreeKind;
use std::fs::File;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncSeekExt, AsyncWriteExt};

/// The longest time that a client may take to send one part of a request body. It is long because
/// git sends nothing while it compresses a large file.
pub(crate) const PART_TIMEOUT: Duration = Duration::from_secs(180);

/// The size of the parts in which a request body is read, in bytes.
const PART_BYTES: u64 = 256 * 1024;

/// The size in bytes of a push that even a full repository accepts. This is needed because old
/// revisions can only be garbage-collected after new ones are pushed.
const SMALL_PUSH_BYTES: u64 = 1 << 20;

/// The divisor of a repository's capacity that gives the space reserved for admins and for
/// configured directories and remotes. API tokens of other roles cannot use that space.
const RESERVED_DIVISOR: u64 = 10;

/// The divisor of a repository's capacity that gives the overdraft: the space by which small pushes
/// may take an API token beyond the largest share that a token may have.
const OVERDRAFT_DIVISOR: u64 = 100;

/// The divisor of a repository's capacity that gives the repository size below which an API token's
/// usage is not measured. The token is then assumed to use all that is stored, which saves a walk
/// through the git history.
const UNMEASURED_DIVISOR: u64 = 20;

/// The amount by which one push may grow a repository.
pub(crate) struct SpaceAllowance<'a> {
    sources: &'a Sources,
    tree: TreeKind,
    left_bytes: u64,
    /// The token's share of the repository, or `None` for admins and configured sources.
    share: Option<TokenShare>,
}

/// The part of a repository that one API token may use.
struct TokenShare {
    name: String,
    /// The token's usage counter, which all of its pushes share.
    used_bytes: Arc<AtomicU64>,
    bytes_max: u64,
}

impl<'a> SpaceAllowance<'a> {
    /// Measures how much `actor` may add to the repository of `tree`.
    ///
    /// `actor` is `None` when the master itself imports files, from a git remote or from a
    /// directory in `file_roots` or `pillar_roots`. Such imports, like an admin's pushes, may use
    /// the repository's entire capacity.
    ///
    /// Fails if the repository cannot be measured.
    pub(crate) async fn of(
        sources: &'a Sources,
        tree: TreeKind,
        actor: Option<&Actor>,
    ) -> Result<Self, ApiError> {
        // During a garbage collection, a repository has its objects twice. A push waits for the end
        // instead of being refused, whereas a configured source simply tries again.
        let _no_collection = match actor {
            Some(_) => Some(sources.files.block_collection(tree).await),
            None => None,
        };

        let capacity = sources.config.repository_bytes_max;
        let collections = sources.files.collections(tree);
        let size = sources.with_repository(tree, |repository| repository.size_bytes()).await?;

        // Admins and configured sources may use the entire capacity.
        let Some(Actor { name, .. }) = actor.filter(|actor| actor.role != Role::Admin) else {
            let left_bytes = capacity.saturating_sub(size).max(SMALL_PUSH_BYTES);
            return Ok(Self { sources, tree, left_bytes, share: None });
        };

        // A token's usage is the larger of the measurement and the counter of its recent pushes.
        let measured = if size < capacity / UNMEASURED_DIVISOR {
            size
        } else {
            measure_token_usage(sources, tree, name).await?
        };
        let used_bytes = sources.accounts.used_bytes(tree, name, collections);
        let used = used_bytes.fetch_max(measured, Ordering::Relaxed).max(measured);

        let left_bytes = left_of_share(capacity, size, used);
        let share = TokenShare { name: name.clone(), used_bytes, bytes_max: used + left_bytes };
        Ok(Self { sources, tree, left_bytes, share: Some(share) })
    }

    /// Charges `bytes` to the token before they are stored. Fails with `Invalid` if they exceed its
    /// share.
    pub(crate) fn reserve(&self, bytes: u64) -> Result<(), ApiError> {
        let Some(share) = &self.share else { return Ok(()) };
        let add = |used: u64| used.checked_add(bytes).filter(|sum| *sum <= share.bytes_max);
        let reserved = share.used_bytes.try_update(Ordering::Relaxed, Ordering::Relaxed, add);
        reserved.map(drop).map_err(|_| self.out_of_space_error())
    }

    /// Charges `bytes` that are already stored to the token, without checking its share.
    pub(crate) fn record(&self, bytes: u64) {
        if let Some(share) = &self.share {
            share.used_bytes.fetch_add(bytes, Ordering::Relaxed);
        }
    }

    /// Checks that `bytes` more can be stored.
    ///
    /// Fails with `Invalid` if they exceed the allowance, and with `Busy` if they would use the
    /// disk's reserve, which the Raft log needs.
    pub(crate) fn require(&self, bytes: u64) -> Result<(), ApiError> {
        if bytes > self.left_bytes {
            return Err(self.out_of_space_error());
        }

        let disk = self.sources.consensus().space().disk_space();
        if bytes > disk.free_bytes.saturating_sub(disk.reserve_bytes) {
            let message = format!(
                "this master does not have enough disk space for {bytes} bytes of files; free \
                 some space on its disk"
            );
            return Err(ApiError::new(ApiErrorCode::Busy, message));
        }
        Ok(())
    }

    /// Copies `body` into an unnamed temporary file, and returns the file positioned at its start.
    ///
    /// Fails if the body exceeds the allowance or the free disk space, if the client stalls, or if
    /// the file cannot be written.
    pub(crate) async fn spool(&self, mut body: impl AsyncRead + Unpin) -> Result<File, ApiError> {
        let mut file = tokio::fs::File::from_std(
            tempfile::tempfile_in(&self.sources.data_dir).map_err(repository_error_to_api)?,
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
            file.write_all(&part).await.map_err(repository_error_to_api)?;
        }

        file.flush().await.map_err(repository_error_to_api)?;
        file.rewind().await.map_err(repository_error_to_api)?;
        Ok(file.into_std().await)
    }

    /// Reads and discards the rest of a rejected body, up to the size limit of a repository. A
    /// client whose upload is cut off would not display the error message.
    async fn discard(&self, body: impl AsyncRead + Unpin) {
        let mut body = body.take(self.sources.config.repository_bytes_max);
        while read_part(&mut body, PART_BYTES).await.is_ok_and(|part| !part.is_empty()) {}
    }

    /// Builds the error for a push that exceeds the token's share or the repository's capacity.
    /// Also requests a garbage collection, which may free enough space.
    fn out_of_space_error(&self) -> ApiError {
        let Self { sources, tree, .. } = *self;
        sources.files.request_collection(tree);

        let remedy = "remove large files from the trees and their history, remove environments, \
                      or raise repository_mib";
        match &self.share {
            Some(TokenShare { name, used_bytes, bytes_max }) => invalid(format!(
                "token {name:?} would exceed its quota of {} MiB in the {tree} repository (it \
                 uses {} MiB, which includes refused and removed pushes until the next clean-up); \
                 {remedy}",
                bytes_max >> 20,
                used_bytes.load(Ordering::Relaxed) >> 20
            )),
            None => invalid(format!(
                "the {tree} repository would exceed the limit of {} MiB; {remedy}",
                sources.config.repository_bytes_max >> 20
            )),
        }
    }
}

/// Returns how many bytes a token may still add to a repository. `capacity` is the repository's
/// size limit, `size` its current size, and `used` the token's usage, all in bytes.
fn left_of_share(capacity: u64, size: u64, used: u64) -> u64 {
    let for_tokens = capacity - capacity / RESERVED_DIVISOR;
    let largest_share = for_tokens / 2;

    // `used` counts git deltas at their expanded size, so it can be larger than `size`.
    let free = for_tokens.saturating_sub(size.max(used));

    // After adding `left`, the token still leaves as much free as it uses.
    let left = free.saturating_sub(used) / 2;
    if used < largest_share + capacity / OVERDRAFT_DIVISOR {
        left.max(SMALL_PUSH_BYTES)
    } else {
        left
    }
}

/// Returns the bytes in this master's repository that only the revisions pushed by the token `name`
/// need.
async fn measure_token_usage(
    sources: &Sources,
    tree: TreeKind,
    name: &str,
) -> Result<u64, ApiError> {
    let name = saltern_model::audit::truncate_audit_text(name);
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
    sources
        .with_repository(tree, move |repository| {
            as_git_repository(repository)?.exclusive_bytes(&own, &others)
        })
        .await
}

/// Reads the next `bytes` bytes of `body`, or fewer at its end. Fails with `Invalid` if the
/// connection breaks or stalls.
pub(crate) async fn read_part(
    body: impl AsyncRead + Unpin,
    bytes: u64,
) -> Result<Vec<u8>, ApiError> {
    let mut part = Vec::new();
    match tokio::time::timeout(PART_TIMEOUT, body.take(bytes).read_to_end(&mut part)).await {
        Ok(Ok(_)) => Ok(part),
        Ok(Err(_)) | Err(_) => {
            Err(invalid("the upload to the master was interrupted or timed out; try again"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CAPACITY: u64 = 20 << 30;

    /// Simulates a token that pushes as much as it may until it is blocked, and returns its final
    /// usage in bytes.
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
