//! The refusals of commands on cloud machines.

use super::RefusalKind;
use crate::cloud::operation::RequestError;
use saltern_wire::cloud::MachineId;
use saltern_wire::{JobId, MinionId};
use serde::{Deserialize, Serialize};

/// The reason why a command on cloud machines is refused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum CloudRefusal {
    #[error(transparent)]
    InvalidRequest(RequestError),
    #[error("no unrecorded instance has the id {id}; see `saltern machine list`")]
    UnrecordedNotFound { id: MachineId },
    #[error("no orphan has the id {id}; see `saltern machine list`")]
    OrphanNotFound { id: MachineId },
    #[error(
        "the cluster has no cloud minion; name the minions that have your providers and profiles \
         with `saltern config set cloud_minions`"
    )]
    NoCloudMinion,
    #[error(
        "{minion}, which serves the provider, is no longer in the setting cloud_minions; add it \
         again, or give up the machine with `saltern machine forget`"
    )]
    NoLongerCloudMinion { minion: MinionId },
    #[error(
        "cloud minion {minion} has no accepted key; accept its key, or correct the setting \
         cloud_minions"
    )]
    CloudMinionNotAccepted { minion: MinionId },
    #[error("job {jid} is malformed; this is a bug")]
    MalformedJob { jid: JobId },
    #[error("no operation on machines with the id {jid} is running")]
    OperationNotRunning { jid: JobId },
    #[error("{who} is not allowed to cancel operation {jid}; ask its starter or an admin")]
    CancelDenied { who: String, jid: JobId },
    #[error(
        "{who} already has operations on {count} machines in progress; wait for them to finish"
    )]
    TooManyTasks { who: String, count: usize },
}

impl CloudRefusal {
    pub(super) fn kind(&self) -> RefusalKind {
        match self {
            Self::InvalidRequest(_)
            | Self::NoCloudMinion
            | Self::NoLongerCloudMinion { .. }
            | Self::CloudMinionNotAccepted { .. }
            | Self::MalformedJob { .. } => RefusalKind::Invalid,
            Self::UnrecordedNotFound { .. }
            | Self::OrphanNotFound { .. }
            | Self::OperationNotRunning { .. } => RefusalKind::NotFound,
            Self::TooManyTasks { .. } => RefusalKind::Limit,
            Self::CancelDenied { .. } => RefusalKind::Denied,
        }
    }
}
