//! Room for what is pushed. A body goes to a file first, so that a slow client holds up neither git nor a clean-up.

use crate::publish::{Sources, failure, invalid};
use saltern_wire::api::{Failure, FailureCode};
use saltern_wire::files::TreeKind;
use saltern_wire::limits::REPOSITORY_BYTES_MAX;
use std::fs::File;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncSeekExt, AsyncWriteExt};

/// How long a client may take for one part: git is silent while it compresses a large file.
pub(crate) const PART_WITHIN: Duration = Duration::from_secs(180);

const PART_BYTES: u64 = 256 * 1024;

/// What a full repository still takes: only new revisions push old ones out.
const SMALL_PUSH_BYTES: u64 = 1 << 20;

/// How much a repository may grow.
pub(crate) struct Room<'a> {
    sources: &'a Sources,
    tree: TreeKind,
    left_bytes: u64,
}

impl<'a> Room<'a> {
    pub(crate) async fn of(sources: &'a Sources, tree: TreeKind) -> Result<Self, Failure> {
        let size = sources.with(tree, |repository| repository.size_bytes()).await?;
        Ok(Self { sources, tree, left_bytes: REPOSITORY_BYTES_MAX.saturating_sub(size).max(SMALL_PUSH_BYTES) })
    }

    /// Refuses `bytes` more if the repository would pass its limit, or take the reserve of the disk, which the log needs.
    pub(crate) fn require(&self, bytes: u64) -> Result<(), Failure> {
        if bytes > self.left_bytes {
            return Err(invalid(format!(
                "the repository of {} would exceed {} GiB: take large files out of trees and their history, or remove environments",
                self.tree,
                REPOSITORY_BYTES_MAX >> 30
            )));
        }
        let disk = self.sources.truth().space().room();
        if bytes > disk.free_bytes.saturating_sub(disk.reserve_bytes) {
            let message = format!("this master has no room for {bytes} bytes of files: free space on its disk");
            return Err(Failure::new(FailureCode::Busy, message));
        }
        Ok(())
    }

    /// Copies `body` into a file without a name.
    pub(crate) async fn spool(&self, mut body: impl AsyncRead + Unpin) -> Result<File, Failure> {
        let mut file = tokio::fs::File::from_std(tempfile::tempfile_in(&self.sources.data_dir).map_err(failure)?);
        let mut size = 0;
        loop {
            let part = read_part(&mut body, PART_BYTES).await?;
            if part.is_empty() {
                break;
            }
            size += part.len() as u64;
            self.require(size)?;
            file.write_all(&part).await.map_err(failure)?;
        }
        file.flush().await.map_err(failure)?;
        file.rewind().await.map_err(failure)?;
        Ok(file.into_std().await)
    }
}

/// The next `bytes` of `body`; fewer at its end.
pub(crate) async fn read_part(body: impl AsyncRead + Unpin, bytes: u64) -> Result<Vec<u8>, Failure> {
    let mut part = Vec::new();
    match tokio::time::timeout(PART_WITHIN, body.take(bytes).read_to_end(&mut part)).await {
        Ok(Ok(_)) => Ok(part),
        Ok(Err(_)) | Err(_) => Err(invalid("the request broke off or stalled: try again")),
    }
}
