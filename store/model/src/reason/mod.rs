//! The reasons that the state machine records: why an action failed, why an orchestration or a
//! rollout stopped, and what became of a cloud machine.
//!
//! Like a [refusal](crate::refusal), a [`Reason`] is a code with values, and its text is made only
//! when it is shown (ADR 111). The names of variants and fields are a stored format. Records that
//! the API also returns hold their reason as a [`Message`].

#![expect(missing_docs, reason = "the message of a variant documents it and its fields")]

mod cloud;
pub(crate) mod code;
mod message;
mod workflow;

pub use crate::message::Message;
pub use cloud::CloudReason;
pub use workflow::Interruption;

use crate::automation::orchestration::describe_step;
use crate::automation::reaction::JobFailure;
use crate::refusal::CommandError;
use saltern_wire::{JobId, MinionId};
use serde::{Deserialize, Serialize};

/// The reason why something failed, stopped or was left out, as the state machine records it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Reason {
    /// Text that has arrived in a command, such as the error of a template. It is part of the log.
    #[error("{0}")]
    Text(String),
    #[error(transparent)]
    Refused(CommandError),
    #[error(transparent)]
    Cloud(CloudReason),
    #[error(
        "events were deleted before the returner had written them, so the destination lacks them; \
         raise keep_events_seconds to outlast such an outage"
    )]
    ReturnerGap,
    #[error(
        "events were deleted before the rule had read them; do by hand what the rule would have \
         done"
    )]
    RuleGap,
    #[error(
        "the result is unknown, because the cluster was restored or recovered during the call; \
         check whether it took effect before you repeat it"
    )]
    UnknownAfterRestore,
    #[error("the runner was not called, because its token expired or was revoked; use a new token")]
    TokenEnded,
    #[error(
        "the runner was not called, because its user's permissions have changed; check them with \
         `saltern token whoami`"
    )]
    PermissionLost,
    #[error("the runner was not called, because its orchestration has ended")]
    OrchestrationEnded,
    #[error("orchestration {jid} did not succeed: {reason}")]
    OrchestrationFailed { jid: JobId, reason: Box<Reason> },
    #[error("stopped at {}: {reason}", describe_step(step, place))]
    StoppedAt { step: String, place: String, reason: Box<Reason> },
    #[error("stopped before {}: {reason}", describe_step(step, place))]
    StoppedBefore { step: String, place: String, reason: Box<Reason> },
    #[error("stopped before its first step: {reason}")]
    StoppedBeforeFirstStep { reason: Box<Reason> },
    #[error("{by} killed it")]
    Killed { by: String },
    #[error(
        "the cluster was restored or recovered, and cannot know what has run since; check the \
         minions before you start it again"
    )]
    OrchestrationRestored,
    #[error("its failure budget is used up")]
    BudgetUsed,
    #[error("a wave had no healthy minion")]
    UnhealthyWave,
    #[error("a minion failed after it had passed its checks")]
    LateFailure,
    #[error("the check of its URL failed: {error}")]
    UrlCheckFailed { error: String },
    #[error("it cannot continue: {reason}")]
    CannotContinue { reason: Box<Reason> },
    #[error("the cluster was restored or recovered")]
    RolloutRestored,
    #[error(
        "too many of its minions are offline or frozen; unfreeze it, and start another rollout \
         when they are available"
    )]
    TooManyUnavailable,
    #[error("job {jid} {failure}; see `saltern job why {jid}`")]
    JobFailed { jid: JobId, failure: JobFailure },
    #[error(
        "job {jid} applied no state on {minion}, because its highstate is disabled; run `salt \
         {minion} state.enable highstate`, and use `saltern freeze` to exempt a host on purpose"
    )]
    HighstateDisabled { jid: JobId, minion: MinionId },
}

impl<T: Into<CommandError>> From<T> for Reason {
    fn from(refusal: T) -> Self {
        Self::Refused(refusal.into())
    }
}

impl From<CloudReason> for Reason {
    fn from(reason: CloudReason) -> Self {
        Self::Cloud(reason)
    }
}

#[cfg(test)]
saltern_formats::fixtures!(code::bytes, "wire-reason" => Reason);
