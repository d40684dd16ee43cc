//! The reasons why an orchestration or a rollout ends early.

use super::Reason;
use crate::rollout::StopReason;
use std::fmt;

/// The reason why a workflow ends before it has done its work.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Interruption {
    /// An operator killed the workflow.
    Killed {
        /// The name of the operator.
        by: String,
    },
    /// The cluster may not or cannot go on, for example because the starter's token was revoked.
    /// The message gives the reason and the remedy.
    Denied(Reason),
    /// The cluster was restored or recovered.
    Restored,
}

impl Interruption {
    /// Returns the reason that an orchestration records for this interruption.
    pub fn reason(&self) -> Reason {
        match self {
            Self::Killed { by } => Reason::Killed { by: by.clone() },
            Self::Denied(reason) => reason.clone(),
            Self::Restored => Reason::OrchestrationRestored,
        }
    }
}

impl fmt::Display for StopReason {
    /// Formats the reason as a clause that can follow "stopped, because".
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}", Reason::from(self))
    }
}

impl From<&StopReason> for Reason {
    fn from(reason: &StopReason) -> Self {
        match reason {
            StopReason::Budget => Self::BudgetUsed,
            StopReason::UnhealthyWave => Self::UnhealthyWave,
            StopReason::LateFailure => Self::LateFailure,
            StopReason::Check(error) => Self::UrlCheckFailed { error: error.clone() },
            StopReason::Killed(by) => Self::Killed { by: by.clone() },
            StopReason::Error(message) => {
                Self::CannotContinue { reason: Box::new(message.reason()) }
            }
            StopReason::Restored => Self::RolloutRestored,
        }
    }
}
