//! Holds a tree to its limits while it is walked: a few small objects can describe billions of paths.

use crate::engine::RepositoryError;
use saltern_wire::limits::{FILE_BYTES_MAX, PATH_BYTES_MAX, TREE_BYTES_MAX, TREE_DEPTH_MAX, TREE_FILES_MAX};

/// What a walk has met so far.
#[derive(Default)]
pub(crate) struct Tally {
    files: usize,
    folders: usize,
    bytes: u64,
}

impl Tally {
    pub(crate) fn count(&mut self, path: &str, is_folder: bool) -> Result<(), RepositoryError> {
        let (count, what) = if is_folder { (&mut self.folders, "folders") } else { (&mut self.files, "files") };
        *count += 1;
        let refusal = if *count > TREE_FILES_MAX {
            format!("the tree has more than {TREE_FILES_MAX} {what}: put some into an archive or another environment")
        } else if path.len() > PATH_BYTES_MAX || path.matches('/').count() >= TREE_DEPTH_MAX {
            format!("{path}: a path may have {TREE_DEPTH_MAX} names and {PATH_BYTES_MAX} bytes: shorten it")
        } else {
            return Ok(());
        };
        Err(RepositoryError::Refused(refusal))
    }

    pub(crate) fn add_bytes(&mut self, path: &str, size: u64) -> Result<(), RepositoryError> {
        self.bytes = self.bytes.saturating_add(size);
        let excess = if size > FILE_BYTES_MAX {
            format!("{path} has {size} bytes, and a file may have {} GiB", FILE_BYTES_MAX >> 30)
        } else if self.bytes > TREE_BYTES_MAX {
            format!("the tree has more than {} GiB", TREE_BYTES_MAX >> 30)
        } else {
            return Ok(());
        };
        Err(RepositoryError::Refused(format!("{excess}: serve large files over HTTPS, with source_hash")))
    }
}
