//! The refusals of commands on grains, labels, mine values or freezes of minions.

use super::RefusalKind;
use crate::freeze::REASON_BYTES_MAX;
use crate::label::LabelsError;
use saltern_wire::freeze::FreezeOwner;
use saltern_wire::limits::{FACTS_BYTES_MAX, FUNCTION_NAME_BYTES_MAX, MINE_VALUE_BYTES_MAX};
use saltern_wire::{MinionId, Ordinal};
use serde::{Deserialize, Serialize};

/// The reason why a command on grains, labels, mine values or freezes of minions is refused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum MinionRefusal {
    #[error(
        "the answers to templates from the minion with internal number {ordinal} are too large or \
         nested too deeply, so previews cannot use them"
    )]
    AnswersTooLarge { ordinal: Ordinal },
    #[error(
        "the last good revisions of the minion with internal number {ordinal} are malformed or too \
         large, so they were not stored"
    )]
    InvalidLastGood { ordinal: Ordinal },
    #[error(transparent)]
    InvalidLabels(LabelsError),
    #[error(
        "invalid reason {reason:?} for the freeze; give one line of 1 to {REASON_BYTES_MAX} bytes"
    )]
    InvalidFreezeReason { reason: String },
    #[error(
        "invalid duration of {duration_ms} ms for the freeze; specify between 1 second and 366 \
         days, or no duration"
    )]
    InvalidFreezeDuration { duration_ms: u64 },
    #[error(
        "cannot add another freeze: {who} has {owned}, and {free} of {max} are left; freeze many \
         minions with one command, or lift freezes with `saltern unfreeze`"
    )]
    TooManyFreezes { who: String, owned: usize, free: usize, max: usize },
    #[error(
        "nothing was unfrozen, because the freeze belongs to {who} ({reason}); ask them, or pass \
         --force"
    )]
    FrozenByOther { who: String, reason: String },
    #[error("none of the targeted minions is frozen; see `saltern status`")]
    NotFrozen,
    #[error(
        "nothing was unfrozen, because the freeze belongs to {owner}; {}",
        owner.remedy()
    )]
    NotFrozenByOperator { owner: FreezeOwner },
    #[error("no restore or recovery has frozen the cluster; see `saltern status`")]
    ClusterNotFrozen,
    #[error(
        "invalid mine function name {name:?}; use 1 to {FUNCTION_NAME_BYTES_MAX} bytes without NUL \
         characters"
    )]
    InvalidMineFunction { name: String },
    #[error(
        "mine value {name:?} of minion {minion} has {bytes} bytes, which exceeds the limit of \
         {MINE_VALUE_BYTES_MAX}; make the function return less data"
    )]
    MineValueTooLarge { name: String, minion: MinionId, bytes: usize },
    #[error(
        "minion {minion} would exceed the limit of {max} mine functions; remove some from its \
         mine_functions"
    )]
    TooManyMineFunctions { minion: MinionId, max: usize },
    #[error(
        "cannot store mine data: the minion with internal number {ordinal} no longer has an \
         accepted key"
    )]
    MineOfUnaccepted { ordinal: Ordinal },
    #[error("the minion with internal number {ordinal} no longer has an accepted key")]
    NoLongerAccepted { ordinal: Ordinal },
    #[error(
        "the grains of minion {minion} have {bytes} bytes, which exceeds the limit of \
         {FACTS_BYTES_MAX}; remove large custom grains"
    )]
    GrainsTooLarge { minion: MinionId, bytes: usize },
    #[error("minion {minion} has no accepted key; accept it with `saltern key accept {minion}`")]
    LabelsOfUnaccepted { minion: MinionId },
}

impl MinionRefusal {
    pub(super) fn kind(&self) -> RefusalKind {
        match self {
            Self::InvalidLabels(_)
            | Self::InvalidLastGood { .. }
            | Self::InvalidFreezeReason { .. }
            | Self::InvalidFreezeDuration { .. }
            | Self::InvalidMineFunction { .. } => RefusalKind::Invalid,
            Self::NotFrozen
            | Self::ClusterNotFrozen
            | Self::MineOfUnaccepted { .. }
            | Self::NoLongerAccepted { .. }
            | Self::LabelsOfUnaccepted { .. } => RefusalKind::NotFound,
            Self::TooManyFreezes { .. }
            | Self::FrozenByOther { .. }
            | Self::NotFrozenByOperator { .. } => RefusalKind::Conflict,
            Self::AnswersTooLarge { .. }
            | Self::MineValueTooLarge { .. }
            | Self::TooManyMineFunctions { .. }
            | Self::GrainsTooLarge { .. } => RefusalKind::Limit,
        }
    }
}
