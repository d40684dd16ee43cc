//! The errors of this machine's storage. Most of them mean that this master has to stop.
//!
//! A refused command is not among them. That is a [`crate::command::CommandError`], which is the
//! same on every replica.

use crate::bad_row::BadRow;
use saltern_model::api_error::{ApiError, ApiErrorCode};
use saltern_wire::codec::CodecError;
use saltern_wire::feature_level::NewerVersionError;
use std::io;
use std::path::{Path, PathBuf};

/// A failure of this machine's storage.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// A directory cannot be created, read or written.
    #[error(
        "cannot use the directory {}: {source}; it must be a directory that the user running \
         this program can read and write",
        path.display()
    )]
    Directory {
        /// The path of the directory.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// Another process has the directory open.
    #[error(
        "the directory {} is in use by another process; stop that process, or choose another data \
         directory",
        path.display()
    )]
    Locked {
        /// The path of the locked directory.
        path: PathBuf,
    },
    /// Stored bytes differ from the bytes that were written. None of this master's data may be
    /// served, voted on or replicated any more.
    #[error("{what} is corrupt: {cause}")]
    Corrupt {
        /// A description of the corrupt data, including its log index or row key.
        what: String,
        /// A description of the defect.
        cause: String,
    },
    /// A row has the right checksum, but cannot be used. The disk is not damaged, so only the
    /// operation that needs the row fails.
    #[error(transparent)]
    BadRow(Box<BadRow>),
    /// A newer build wrote the stored data. The data is not corrupt, but this build must not use or
    /// change it.
    #[error(transparent)]
    Newer(#[from] NewerVersionError),
    /// The disk is full, or a quota is exhausted.
    #[error(
        "the disk is full: {doing} in {} failed ({cause}); free some space or raise the quota, \
         then restart this master; no acknowledged write is lost",
        path.display()
    )]
    Full {
        /// The operation that failed, as a phrase such as "restoring a state".
        doing: &'static str,
        /// The file or directory on which the operation failed.
        path: PathBuf,
        /// The error message from the operating system or the storage engine.
        cause: String,
    },
    /// The file system is read-only.
    #[error(
        "the file system is read-only: {doing} in {} failed ({cause}); check the kernel log for \
         disk errors, make the file system writable, then restart this master; no acknowledged \
         write is lost",
        path.display()
    )]
    ReadOnly {
        /// The operation that failed, as a phrase such as "restoring a state".
        doing: &'static str,
        /// The file or directory on which the operation failed.
        path: PathBuf,
        /// The error message from the operating system or the storage engine.
        cause: String,
    },
    /// The process or the system has no file descriptor left.
    #[error(
        "too many open files: {doing} in {} failed ({cause}); raise LimitNOFILE= in the systemd \
         unit, then restart this master; no acknowledged write is lost",
        path.display()
    )]
    Descriptors {
        /// The operation that failed, as a phrase such as "restoring a state".
        doing: &'static str,
        /// The file or directory on which the operation failed.
        path: PathBuf,
        /// The error message from the operating system or the storage engine.
        cause: String,
    },
    /// The storage engine or the file system failed in another way.
    #[error("storage error while {doing} in {}: {cause}", path.display())]
    Engine {
        /// The operation that failed, as a phrase such as "restoring a state".
        doing: &'static str,
        /// The file or directory on which the operation failed.
        path: PathBuf,
        /// The error message from the operating system or the storage engine.
        cause: String,
    },
    /// A log entry's index does not directly follow that of the previous entry.
    #[error(
        "Raft log entry {found} does not directly follow entry {last}; this is a bug or corrupt \
         data, please report it"
    )]
    Order {
        /// The index of the previous entry.
        last: u64,
        /// The index of the entry that was out of order.
        found: u64,
    },
    /// A snapshot's manifest, or a piece of its data, is invalid or inconsistent.
    #[error("cannot use Raft snapshot {id:?}: {cause}")]
    Snapshot {
        /// The snapshot's id.
        id: String,
        /// The reason why the snapshot cannot be used.
        cause: String,
    },
    /// An earlier write failed, so the data in memory may be ahead of the disk. The master must be
    /// restarted.
    #[error(
        "this master cannot write because an earlier write to its disk failed; check the disk, \
         then restart this master"
    )]
    Broken,
}

impl StoreError {
    /// Returns whether the error message `cause` reports a full disk or an exhausted quota. The
    /// storage engine and Raft pass on the system's error only as text.
    pub fn is_full_message(cause: &str) -> bool {
        cause.contains("No space left on device") || cause.contains("Disk quota exceeded")
    }

    /// Returns whether `error` is that of a full disk or an exhausted quota.
    pub fn is_full_io(error: &io::Error) -> bool {
        matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
    }

    /// Returns whether a full disk or an exhausted quota caused this error.
    pub fn is_disk_full(&self) -> bool {
        match self {
            Self::Full { .. } => true,
            Self::Directory { source, .. } => Self::is_full_io(source),
            // The cause is the engine's message, which quotes the system's error.
            Self::Corrupt { cause, .. } | Self::Snapshot { cause, .. } => {
                Self::is_full_message(cause)
            }
            Self::Locked { .. }
            | Self::BadRow(_)
            | Self::Newer(_)
            | Self::ReadOnly { .. }
            | Self::Descriptors { .. }
            | Self::Engine { .. }
            | Self::Order { .. }
            | Self::Broken => false,
        }
    }

    /// Converts the file system error `source`, which occurred during the operation `doing` on
    /// `path`.
    pub(crate) fn file(doing: &'static str, path: &Path, source: &io::Error) -> Self {
        Self::engine(doing, path, source.to_string())
    }

    /// Converts the error message `cause`, from the storage engine or the system, into an error.
    ///
    /// Problems that an operator can fix get their own variants. They are recognized by the C
    /// library's wording, which both sources use.
    pub(crate) fn engine(doing: &'static str, path: &Path, cause: String) -> Self {
        let path = path.to_path_buf();
        let mentions = |phrases: [&str; 2]| phrases.iter().any(|phrase| cause.contains(phrase));
        if Self::is_full_message(&cause) {
            Self::Full { doing, path, cause }
        } else if mentions(["Read-only file system", "read-only file system"]) {
            Self::ReadOnly { doing, path, cause }
        } else if mentions(["Too many open files", "Too many open files in system"]) {
            Self::Descriptors { doing, path, cause }
        } else {
            Self::Engine { doing, path, cause }
        }
    }

    /// Returns whether this error is a failure of the local disk or storage engine, as opposed to a
    /// problem with the data itself.
    pub(crate) fn is_local_io_failure(&self) -> bool {
        match self {
            Self::Full { .. }
            | Self::ReadOnly { .. }
            | Self::Descriptors { .. }
            | Self::Engine { .. } => true,
            Self::Directory { .. }
            | Self::Locked { .. }
            | Self::Corrupt { .. }
            | Self::BadRow(_)
            | Self::Newer(_)
            | Self::Order { .. }
            | Self::Snapshot { .. }
            | Self::Broken => false,
        }
    }

    /// Returns a short description of the problem, for use in a list of findings.
    pub(crate) fn finding(&self) -> String {
        if let Self::Corrupt { what, cause } = self {
            format!("{what}: {cause}")
        } else {
            self.to_string()
        }
    }

    /// Converts the decoding error of the stored record `what`. The result is `Newer` if a newer
    /// build wrote the record, and `Corrupt` otherwise.
    pub(crate) fn from_decode_error(what: impl Into<String>, error: &CodecError) -> Self {
        match error {
            CodecError::Newer { found, known } => {
                NewerVersionError::format(what, *found, *known).into()
            }
            CodecError::Short
            | CodecError::Kind { .. }
            | CodecError::Body { .. }
            | CodecError::Large { .. } => Self::corrupt(what, error),
        }
    }

    /// Returns a `Corrupt` error for the stored data `what`, with `cause` as the defect.
    pub(crate) fn corrupt(what: impl Into<String>, cause: impl ToString) -> Self {
        Self::Corrupt { what: what.into(), cause: cause.to_string() }
    }
}

impl From<StoreError> for io::Error {
    fn from(error: StoreError) -> Self {
        Self::other(error)
    }
}

impl From<StoreError> for ApiError {
    fn from(error: StoreError) -> Self {
        // The defect can quote the row, which the caller may not be allowed to read.
        if let StoreError::BadRow(bad) = &error {
            let message = format!(
                "this request needs a stored row of the table {} that cannot be used; ask an admin \
                 to run `saltern doctor`, which names the row",
                bad.row.table
            );
            return Self::new(ApiErrorCode::Internal, message);
        }

        tracing::error!(%error, "cannot read the cluster state for an API request; check this \
                                 master's disk");
        Self::new(
            ApiErrorCode::Internal,
            format!(
                "this master cannot read its data: {error}; use another master, and check this \
                 one's log"
            ),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::Engine;
    use crate::kv::rocks::RocksEngine;

    #[test]
    fn errors_that_an_operator_can_fix_include_the_remedy() {
        for (cause, expected) in [
            (
                "IO error: No space left on device: While appending to file: /d/000004.log",
                "the disk is full",
            ),
            ("Disk quota exceeded (os error 122)", "raise the quota"),
            (
                "IO error: Read-only file system: While open a file for appending",
                "make the file system writable",
            ),
            ("IO error: Too many open files: While open a file for random read", "LimitNOFILE"),
            ("IO error: Input/output error", "storage error while writing"),
        ] {
            let text = StoreError::engine("writing", Path::new("/d"), cause.into()).to_string();
            assert!(
                text.contains(expected) && text.contains(cause) && text.contains("/d"),
                "{text}"
            );
        }
    }

    #[test]
    fn writing_to_a_full_device_gives_a_full_error() {
        let refused = RocksEngine
            .append_file(Path::new("/dev/full"), b"x")
            .expect_err("/dev/full rejects every write");
        assert!(matches!(refused, StoreError::Full { .. }), "{refused}");
    }
}
