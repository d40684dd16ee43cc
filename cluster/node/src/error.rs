//! The errors that prevent a master from starting, or that stop a running one.

use saltern_consensus::handle::ProposeError;
use saltern_consensus::raft::GroupError;
use saltern_store::StoreError;
use saltern_wire::io::TransportError;

/// The reason why a master failed to start. Each message is a single line.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The data directory cannot be used.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The master cannot listen on one of its addresses.
    #[error("cannot listen on {0}; check whether another master or program is using the port")]
    Listen(#[from] TransportError),
    /// Raft found corrupt data while reading the stores.
    #[error("{0}")]
    Corrupt(String),
    /// The Raft group failed to start.
    #[error(transparent)]
    Group(#[from] GroupError),
    /// The bootstrap command was not committed, or a restored or recovered log was not applied in
    /// time.
    #[error("cannot initialise the cluster state: {0}; start this master again")]
    Bootstrap(ProposeError),
    /// The bootstrap command was refused.
    #[error("cannot initialise the cluster state: {0}")]
    Refused(String),
    /// The master list in the tables is not valid.
    #[error(
        "the stored master list is invalid: {0}; verify the data directory with `saltern-master \
         check`"
    )]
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
                StoreError::is_full_message(cause)
            }
            Self::Listen(_)
            | Self::Group(_)
            | Self::Bootstrap(_)
            | Self::Refused(_)
            | Self::MasterList(_) => false,
        }
    }

    /// Returns a description of the corruption if corrupt data prevented the start, and `None` for
    /// any other error.
    pub fn corruption(&self) -> Option<String> {
        match self {
            Self::Store(error @ StoreError::Corrupt { .. }) => Some(error.to_string()),
            Self::Corrupt(cause) => Some(cause.clone()),
            // The master list next to the credentials was verified when it was read, so the invalid
            // one must be in the tables.
            Self::MasterList(_) => Some(self.to_string()),
            Self::Store(_)
            | Self::Listen(_)
            | Self::Group(_)
            | Self::Bootstrap(_)
            | Self::Refused(_) => None,
        }
    }
}

/// The reason why a running master has to stop.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NodeError {
    /// The Raft core stopped.
    #[error("{0}")]
    Core(String),
    /// The stored data is corrupt.
    #[error("{0}")]
    Corrupt(String),
    /// The master received data that only a newer version understands.
    #[error("{0}")]
    Newer(String),
    /// A disk write failed, so the contents of the disk are uncertain.
    #[error("{0}")]
    Disk(String),
    /// The master was removed from its cluster.
    #[error("{0}")]
    Removed(String),
}
