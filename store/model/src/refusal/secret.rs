//! The refusals of commands on pillar secrets, the cluster encryption key or the CA's key.

use super::RefusalKind;
use crate::label::LabelsError;
use saltern_wire::MasterId;
use saltern_wire::limits::SECRETS_MAX;
use saltern_wire::word::WordError;
use serde::{Deserialize, Serialize};

/// The reason why a command on pillar secrets, the cluster encryption key or the CA's key is
/// refused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum SecretRefusal {
    #[error(transparent)]
    InvalidName(WordError),
    #[error(transparent)]
    InvalidReaders(LabelsError),
    #[error("secret {name} not found; see `saltern secret list`")]
    NotFound { name: String },
    #[error(
        "secret {name} was not stored, because the cluster encryption key was rotated at the same \
         time; set the secret again"
    )]
    Outdated { name: String },
    #[error(
        "the cluster has reached the limit of {SECRETS_MAX} secrets; delete unused ones with \
         `saltern secret delete`"
    )]
    TooMany,
    #[error(
        "cannot rotate the cluster encryption key: the current version is {current}, and version \
         {epoch} was not requested as the next one"
    )]
    KeyNotRequested { current: u64, epoch: u64 },
    #[error(
        "invalid new cluster encryption key: its check value has {bytes} bytes instead of 1 to \
         {max}; this is a bug"
    )]
    InvalidKeyCheck { bytes: usize, max: usize },
    #[error(
        "version {epoch} of the cluster encryption key is not signed by a current master; a new \
         key must be generated"
    )]
    KeyNotSigned { epoch: u64 },
    #[error(
        "version {epoch} of the cluster encryption key is not the key that was announced to the \
         cluster; a new key must be generated"
    )]
    KeyNotAnnounced { epoch: u64 },
    #[error(
        "cannot redistribute the CA key among the masters: exactly {threshold} of the masters that \
         currently hold a part of it must take part"
    )]
    WrongDealers { threshold: u16 },
    #[error(
        "cannot redistribute the CA key among the masters: every recipient must be a member of the \
         cluster, and be listed only once"
    )]
    WrongHolders,
    #[error(
        "cannot redistribute the CA key: a signing threshold of {threshold} is not a majority of \
         the {voters} voters that hold a part of it; remove or demote masters first"
    )]
    ThresholdTooLow { threshold: u16, voters: usize },
    #[error(
        "cannot redistribute the CA key: the request is for round {round}, but the next round is \
         {next}"
    )]
    WrongRound { round: u64, next: u64 },
    #[error(
        "cannot redistribute the CA key: the proof from master {master} is missing or does not \
         match that master's part of the key"
    )]
    InvalidProof { master: MasterId },
    #[error(
        "ignored a report that master {master} distributed an invalid part of the CA key, because \
         that master holds no part of it"
    )]
    AccusedHoldsNoShare { master: MasterId },
    #[error(
        "round {round} of redistributing the CA key among the masters has already finished, or was \
         replaced by a newer round"
    )]
    RoundOver { round: u64 },
    #[error(
        "cannot finish redistributing the CA key: the reported parts of the key do not match the \
         planned ones"
    )]
    WrongShares,
}

impl SecretRefusal {
    pub(super) fn kind(&self) -> RefusalKind {
        match self {
            Self::InvalidName(_)
            | Self::InvalidReaders(_)
            | Self::InvalidKeyCheck { .. }
            | Self::WrongHolders
            | Self::InvalidProof { .. }
            | Self::WrongShares => RefusalKind::Invalid,
            Self::NotFound { .. } => RefusalKind::NotFound,
            Self::Outdated { .. }
            | Self::KeyNotRequested { .. }
            | Self::KeyNotSigned { .. }
            | Self::KeyNotAnnounced { .. }
            | Self::WrongDealers { .. }
            | Self::ThresholdTooLow { .. }
            | Self::WrongRound { .. }
            | Self::AccusedHoldsNoShare { .. }
            | Self::RoundOver { .. } => RefusalKind::Conflict,
            Self::TooMany => RefusalKind::Limit,
        }
    }
}
