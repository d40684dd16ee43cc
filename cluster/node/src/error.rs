//! Why a master does not start, or cannot go on.

use saltern_consensus::handle::ProposeError;
use saltern_consensus::raft::GroupError;
use saltern_store::StoreError;
use saltern_wire::io::TransportError;

/// Why a master does not start. One line each.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The data directory cannot be used.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// An address cannot be used.
    #[error(
        "cannot listen on {0}; is another master running, or the port used by another program?"
    )]
    Listen(#[from] TransportError),
    /// Stored bytes are not what was written, found while Raft read them.
    #[error("{0}")]
    Corrupt(String),
    /// Raft does not start.
    #[error(transparent)]
    Group(#[from] GroupError),
    /// The cluster could not be bootstrapped.
    #[error("the cluster could not be bootstrapped: {0}")]
    Found(ProposeError),
    /// The bootstrap command was refused.
    #[error("the cluster could not be bootstrapped: {0}")]
    Refused(String),
    /// The master list in the tables is not valid.
    #[error("the master list in the tables is not valid: {0}")]
    MasterList(String),
}

impl StartError {
    /// Returns whether a full disk or an exhausted quota prevented the start.
    pub fn is_disk_full(&self) -> bool {
        match self {
            Self::Store(error) => error.is_disk_full(),
            Self::Listen(TransportError::Address { source, .. }) => StoreError::is_full_io(source),
            // Raft passes the system's error on only as text.
            Self::Group(GroupError::Stopped(cause)) | Self::Corrupt(cause) => {
                StoreError::says_full(cause)
            }
            Self::Listen(_)
            | Self::Group(_)
            | Self::Found(_)
            | Self::Refused(_)
            | Self::MasterList(_) => false,
        }
    }

    /// What is corrupt, if that is why.
    pub fn corruption(&self) -> Option<String> {
        match self {
            Self::Store(error @ StoreError::Corrupt { .. }) => Some(error.to_string()),
            Self::Corrupt(cause) => Some(cause.clone()),
            // The one beside the credentials was verified when it was read: it is the tables' one
            // that is not valid.
            Self::MasterList(_) => Some(self.to_string()),
            Self::Store(_)
            | Self::Listen(_)
            | Self::Group(_)
            | Self::Found(_)
            | Self::Refused(_) => None,
        }
    }
}

/// Why a running master cannot go on.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NodeError {
    /// Its Raft core stopped.
    #[error("{0}")]
    Core(String),
    /// Stored bytes are not what was written.
    #[error("{0}")]
    Corrupt(String),
    /// Something came that only a newer build understands.
    #[error("{0}")]
    Newer(String),
    /// A write failed: it is unknown what is on the disk.
    #[error("{0}")]
    Disk(String),
    /// It was removed from its cluster.
    #[error("{0}")]
    Removed(String),
}
