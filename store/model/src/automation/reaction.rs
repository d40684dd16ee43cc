//! The records of reactions: what came of the calls that a reaction file asked for.

use super::AutomationId;
use super::runner::ReadStatus;
use super::schedule::Occurrences;
use crate::message::Message;
use saltern_wire::event::{Cause, Cursor};
use saltern_wire::job::Progress;
use saltern_wire::opaque::Opaque;
use saltern_wire::{JobId, LogicalTime, MinionId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The place in a reaction file that an action comes from.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ActionSource {
    /// The reaction file. It is empty for an action that no file asked for.
    pub file: String,
    /// The ID of the call in the file, or `None` if the whole file failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// The line of that ID. Calls in different branches of a file may share an ID.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub line: Option<usize>,
    /// The function, such as `local.state.apply`, if it is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub function: Option<String>,
}

impl ActionSource {
    /// Returns whether `other` has the same reaction file and the same ID in it. The lines and
    /// functions are not compared, because a retry may follow a correction of the file.
    pub fn is_same_call(&self, other: &Self) -> bool {
        self.file == other.file && self.id == other.id
    }

    /// Adds this call to `cause`, which is the cause of the whole reaction. The call's jobs and
    /// events carry the result, so that [`Self::has_led_to`] can detect a loop.
    pub fn extend(&self, mut cause: Cause) -> Cause {
        cause.calls.extend(self.digest(&cause.rule));
        cause
    }

    /// Returns whether this call of `rule` has led to `cause`, directly or through other calls.
    pub fn has_led_to(&self, rule: &AutomationId, cause: &Cause) -> bool {
        self.digest(rule).is_some_and(|digest| cause.calls.contains(&digest))
    }

    /// Returns the digest of this call in `rule`, or `None` unless it is a valid call in a file.
    fn digest(&self, rule: &AutomationId) -> Option<u32> {
        let id = self.id.as_ref().filter(|_| !self.file.is_empty())?;
        let place = format!("{}:{}", self.file, self.line.unwrap_or_default());
        Some(Cause::digest_of_call(rule, &place, id, self.function.as_ref()?))
    }
}

/// The reason why a rule skipped an event whose tag it matches, or a schedule an occurrence.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum SkipReason {
    /// The sender does not match the rule's `from`.
    Sender,
    /// The rule has already reacted to this sender within `once_within`.
    OnceWithin,
    /// The event is older than `max_age`.
    MaxAge,
    /// A call was left out, because it had led to the event and its rule is not `recursive`.
    OwnCause,
    /// The chain of rules that caused the event has reached its maximum length.
    ChainTooLong,
    /// Events were deleted before the rule had read them, or a restore has passed over them. This
    /// counts once for the whole gap.
    Gap,
    /// An occurrence of a schedule could not run on time, and its policy `missed` dropped it.
    Missed,
    /// The earlier runs of a schedule had reached its `maxrunning`.
    MaxRunning,
    /// An occurrence of a schedule was due while its maintenance window was closed.
    WindowClosed,
    /// The minion, token or webhook behind the event had used up its quota of stored bytes.
    OverQuota,
    /// An earlier rollout of a schedule was still open, or had stopped and was not unfrozen.
    UnfinishedRollout,
    /// The key of the minion behind the event had been rejected or deleted since.
    KeyNotAccepted,
}

/// The stored record of what one rule did about one event.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ReactionRecord {
    /// The rule.
    pub rule: AutomationId,
    /// The id of the event.
    pub event: Cursor,
    /// The tag of the event.
    pub tag: String,
    /// The cluster time of the reaction.
    pub time: LogicalTime,
    /// The reason why the rule skipped the event, if it did.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub skipped: Option<SkipReason>,
    /// The actions and their outcomes. It is empty if the files rendered to nothing.
    #[serde(default)]
    pub actions: Vec<ActionRecord>,
    /// The occurrences that the record is about, if the automation is a schedule. `event` is then
    /// only the id of the record, and `tag` is empty.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub occurrences: Option<Occurrences>,
}

/// One action of a reaction, with its outcome.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ActionRecord {
    /// The place that the action comes from.
    pub source: ActionSource,
    /// The outcome of the action.
    pub outcome: ActionOutcome,
    /// The outcome so far of the job that the action opened. Absent if it opened none, or if the
    /// job is no longer kept. It is not stored with the record, but looked up when the record is
    /// read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job: Option<JobEffect>,
}

impl ActionRecord {
    /// Returns whether the action has failed, or its job has failed and has not been retried.
    pub fn has_failed(&self) -> bool {
        matches!(self.outcome, ActionOutcome::Failed(_))
            || matches!(self.job, Some(JobEffect::Failed(_)))
    }
}

/// The outcome so far of a job that a rule or a schedule has opened, over all of its minions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum JobEffect {
    /// The job has not failed so far, and still waits for some minions.
    Running,
    /// The job has succeeded on all its minions.
    Succeeded,
    /// The job was killed before it had succeeded on all its minions.
    Withdrawn,
    /// The job has ended without a failure, but did not run on all its minions. It was cancelled or
    /// superseded on some, or it belongs to a schedule and a freeze kept it from some.
    Incomplete,
    /// The job has failed. The value names the first minion on which it did not succeed. Other
    /// minions may still be running it.
    Failed(JobFailure),
    /// The job has failed, and an operator has retried it on every minion on which it failed. The
    /// value names the first minion on which it did not succeed.
    Retried(JobFailure),
}

/// A minion on which a job did not succeed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct JobFailure {
    /// The minion.
    pub minion: MinionId,
    /// The minion's progress in the job when the failure was counted, such as failed or expired.
    pub progress: Progress,
}

impl fmt::Display for JobFailure {
    /// Writes text that completes a sentence beginning with "the job", such as `expired for web-1`.
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let words = if self.progress == Progress::Cancelled {
            "was cancelled by a restore or recovery, but may have run on"
        } else {
            self.progress.effect().failure().unwrap_or("did not succeed on")
        };
        write!(out, "{words} {}", self.minion)
    }
}

/// The outcome of an action.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ActionOutcome {
    /// The job with this id was opened.
    Opened(JobId),
    /// The runner call with this id was started, and has no result yet.
    Started(JobId),
    /// A runner or wheel function has returned.
    Returned {
        /// The id of the call.
        jid: JobId,
        /// The function's return value.
        value: Opaque,
        /// The exit code and the messages of a read, if it has any. Only the call's own result
        /// keeps them, and the record of a rule does not.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        #[schemars(skip)]
        status: Option<Box<ReadStatus>>,
    },
    /// An event was sent.
    Sent,
    /// The action failed, with this error message.
    Failed(Message),
}

impl ActionOutcome {
    /// Returns the message of a read that has returned a value but counts as failed, or `None` for
    /// any other outcome.
    pub fn read_failure(&self) -> Option<&str> {
        let Self::Returned { status, .. } = self else { return None };
        status.as_ref()?.failure.as_deref()
    }
}
