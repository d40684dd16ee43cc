//! `saltern-master recover`: restores a working cluster after a majority of the masters is
//! permanently lost.
//!
//! ```text
//!   on each survivor:   recover plan
//!       prints what the survivor holds, as text and as a one-line report
//!   anywhere:           recover plan --report LINE …
//!       compares the reports: which survivor to choose, what is kept, what may be lost
//!   on the chosen one:  recover apply --confirm CLUSTER --root-key FILE
//!       makes it the only voter of the cluster, under a higher generation
//! ```
//!
//! Planning changes nothing on disk that a normal start would not change. Nothing that the chosen
//! master holds is lost. Even entries that it does not know to be committed are kept, because some
//! of them may have been acknowledged.
//!
//! Entries that were only on the lost disks cannot be recovered, and no survivor can tell how many
//! there were. The plan states the entry and the time after which they would have been written.
//!
//! Recovery does not run on a master that is running. It is also not for a cluster that still has a
//! majority, because then there is nothing to recover.

pub mod apply;
pub mod plan;
mod replay;
pub mod revisions;
pub mod skip;

pub use apply::{Recovered, apply, apply_with};
pub use plan::{RecoveryPlan, SurvivorReport, report};

use saltern_consensus::pki::PkiError;
use saltern_consensus::pki::credentials::CredentialsError;
use saltern_consensus::raft::force_new_cluster::ForceNewClusterError;
use saltern_consensus::raft::skip::SkipError;
use saltern_store::StoreError;
use saltern_wire::ClusterId;
use std::path::PathBuf;

/// The reason why planning or applying a recovery failed.
#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    /// The data directory holds no usable credentials of a master.
    #[error(transparent)]
    Credentials(#[from] CredentialsError),
    /// The master is quarantined, so its data cannot be trusted.
    #[error(
        "cannot recover from this master because it is quarantined ({cause}); recover on another \
         surviving master, or restore a backup if there is none"
    )]
    Quarantined {
        /// The reason for the quarantine.
        cause: String,
    },
    /// The tables or the log cannot be opened.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// Revisions of files cannot be read or written.
    #[error(transparent)]
    Files(#[from] saltern_repository::RepositoryError),
    /// The log cannot be read, or the recovery's entries cannot be appended to it.
    #[error(transparent)]
    ForceNewCluster(#[from] ForceNewClusterError),
    /// The CA's key cannot be used, or a certificate could not be issued.
    #[error(transparent)]
    Pki(#[from] PkiError),
    /// This master has no replicated data because it never caught up, or no report was given.
    #[error(
        "cannot recover from this master: it never caught up, so it has no cluster state; choose \
         another surviving master"
    )]
    Empty,
    /// The master or a report belongs to a different cluster than the one that was given.
    #[error(
        "this master belongs to cluster {held}, not {given}; pass --confirm {held} if this is the \
         cluster that you want to recover"
    )]
    OtherCluster {
        /// The id of the cluster that the master belongs to.
        held: ClusterId,
        /// The cluster id that was given.
        given: ClusterId,
    },
    /// The root key is that of another cluster.
    #[error(
        "the root key belongs to the CA {given}, but this cluster's CA is {held}; pass the root \
         key that `saltern-master init` wrote for this cluster; nothing was changed"
    )]
    OtherKey {
        /// The fingerprint of the cluster's CA.
        held: String,
        /// The fingerprint of the given root key.
        given: String,
    },
    /// This master is the only voter, so it can start without a recovery.
    #[error(
        "no recovery is needed, because this master is the only voter; start it with \
         `saltern-master run`"
    )]
    OnlyVoter,
    /// A `--report` argument is not a valid report of a survivor.
    #[error(
        "invalid --report {text:?}: {cause}; pass the whole report line that `saltern-master \
         recover plan` printed on the other master"
    )]
    InvalidReport {
        /// The start of the rejected text.
        text: String,
        /// The error from parsing the text.
        cause: String,
    },
    /// A log entry cannot be skipped.
    #[error(transparent)]
    Skip(#[from] SkipError),
    /// A file cannot be read or written.
    #[error("cannot recover: {path}: {source}; fix the cause, then run the same command again")]
    File {
        /// The path of the file.
        path: PathBuf,
        /// The underlying I/O error.
        source: std::io::Error,
    },
}

impl RecoverError {
    /// Returns the process exit code for this error, following `sysexits.h`: 64 for wrong usage, 65
    /// for data that cannot be trusted, 70 for an internal fault, 74 for a disk error, 75 for a
    /// data directory that is in use, 77 for a wrong root key, and 78 for a directory that holds no
    /// master.
    pub fn exit_code(&self) -> u8 {
        match self {
            Self::OtherCluster { .. } | Self::OnlyVoter | Self::InvalidReport { .. } => 64,
            Self::Quarantined { .. } | Self::Empty | Self::Store(StoreError::Corrupt { .. }) => 65,
            Self::ForceNewCluster(
                ForceNewClusterError::Store(_) | ForceNewClusterError::Unreadable { .. },
            ) => 65,
            Self::Skip(SkipError::Differs { .. } | SkipError::Applied { .. }) => 64,
            Self::Skip(SkipError::Store(_) | SkipError::Write(_) | SkipError::Unreadable(_)) => 74,
            Self::Pki(_) => 70,
            Self::OtherKey { .. } => 77,
            Self::Store(StoreError::Locked { .. }) => 75,
            Self::Store(_)
            | Self::Files(_)
            | Self::File { .. }
            | Self::ForceNewCluster(ForceNewClusterError::Write(_)) => 74,
            Self::Credentials(_) => 78,
        }
    }
}

#[cfg(test)]
mod tests;
