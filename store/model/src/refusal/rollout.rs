//! The refusals of commands on rollouts.

use super::RefusalKind;
use crate::freeze::name_first;
use crate::rollout::{RolloutControl, RolloutStatus};
use saltern_wire::freeze::Freeze;
use saltern_wire::{JobId, MinionId};
use serde::{Deserialize, Serialize};

/// The reason why a command on rollouts is refused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum RolloutRefusal {
    #[error("the options of rollout {rollout} are invalid; see `saltern apply --help`")]
    InvalidOptions { rollout: JobId },
    #[error(
        "cannot unfreeze rollout {rollout}, because its status is \"{status}\"; wait for it to \
         end, or first run `saltern rollout kill {rollout}`"
    )]
    NotEnded { rollout: JobId, status: RolloutStatus },
    #[error(
        "cannot {} rollout {rollout}, because its status is \"{status}\"; to go on, unfreeze it \
         and start another rollout",
        control.as_str()
    )]
    Ended { rollout: JobId, control: RolloutControl, status: RolloutStatus },
    #[error(
        "cannot approve rollout {rollout}, because its status is \"{status}\"; no wave needs an \
         approval now, see `saltern rollout show {rollout}`"
    )]
    NoApprovalNeeded { rollout: JobId, status: RolloutStatus },
    #[error(
        "cannot approve wave {wave} of rollout {rollout}, because the wave that needs an approval \
         is wave {waiting}; review the rollout with `saltern rollout show {rollout}`"
    )]
    OtherWave { rollout: JobId, wave: u32, waiting: usize },
    #[error(
        "cannot start the rollout, because {} {} {freeze}; {}",
        name_first(named, *count),
        if *count == 1 { "is" } else { "are" },
        freeze.owner.remedy()
    )]
    MinionsFrozen { freeze: Box<Freeze>, named: Vec<MinionId>, count: usize },
    #[error("the waves of rollout {rollout} are malformed; this is a bug")]
    MalformedWaves { rollout: JobId },
    #[error(
        "plan {plan} cannot be rolled out again, because rollout {rollout} has rolled it back; \
         make a new plan with `saltern plan`"
    )]
    PlanRolledBack { plan: JobId, rollout: JobId },
    #[error(
        "{max} rollouts are in progress or keep minions frozen; find them with `saltern rollout \
         list`, and unfreeze those that have stopped"
    )]
    TooMany { max: usize },
    #[error(
        "no rollout has the id {rollout}; it may have ended more than keep_jobs_seconds ago, see \
         `saltern rollout list`"
    )]
    NotFound { rollout: JobId },
    #[error("{left_ms} ms of the soak time are left")]
    Soaking { left_ms: u64 },
    #[error("a step does not fit the stage of rollout {rollout}; this is a bug")]
    UnexpectedStep { rollout: JobId },
    #[error(
        "{starter} cannot apply a staged revision, because no operator would review it; roll it \
         out yourself with `saltern apply --waves`"
    )]
    StagedForAutomation { starter: String },
}

impl RolloutRefusal {
    pub(super) fn kind(&self) -> RefusalKind {
        match self {
            Self::InvalidOptions { .. }
            | Self::MalformedWaves { .. }
            | Self::StagedForAutomation { .. }
            | Self::UnexpectedStep { .. } => RefusalKind::Invalid,
            Self::NotFound { .. } => RefusalKind::NotFound,
            Self::NotEnded { .. }
            | Self::Ended { .. }
            | Self::NoApprovalNeeded { .. }
            | Self::OtherWave { .. }
            | Self::MinionsFrozen { .. }
            | Self::PlanRolledBack { .. } => RefusalKind::Conflict,
            Self::TooMany { .. } | Self::Soaking { .. } => RefusalKind::Limit,
        }
    }
}
