//! Reactions: what a reaction file asks for, and the record of what came of it.

use super::AutomationId;
use super::runner::RunnerCall;
use super::schedule::Occurrences;
use crate::event::Cursor;
use crate::message::Message;
use crate::opaque::Opaque;
use crate::submission::SubmitJobRequest;
use crate::{JobId, LogicalTime};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The maximum number of actions in the reaction to one event.
pub const REACTION_ACTIONS_MAX: usize = 64;

/// The function with which a reaction file in Salt checks the signature of a webhook's request.
pub const SIGNATURE_FUNCTION: &str = "hashutil.github_signature";

/// The message for a reaction file that calls [`SIGNATURE_FUNCTION`].
pub const REMOVE_SIGNATURE_CHECK: &str = "hashutil.github_signature cannot succeed, because the \
    event of a webhook has no signature; remove the check, which the master makes itself for a \
    webhook that you create with `saltern webhook create NAME --kind github`";

/// The result of rendering one reaction file for one event.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RenderedFile {
    /// The file, as a `salt://` URL or a path in the reactor tree.
    pub file: String,
    /// The file's calls in their written order, or an error message that names the line.
    pub calls: Result<Vec<RenderedCall>, String>,
}

/// One call in a rendered reaction file.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RenderedCall {
    /// The ID of the call in its file.
    pub id: String,
    /// The call, or the reason why it is invalid. An invalid call does not stop the others.
    pub request: Result<Request, String>,
}

/// The call that a reaction file asks for.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Request {
    /// A job on minions (`local` or `cmd`).
    Job(Box<SubmitJobRequest>),
    /// A function on the masters (`runner` or `wheel`).
    Runner(RunnerCall),
}

/// The place in a reaction file that an action comes from.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ActionSource {
    /// The reaction file. It is empty for an action that no file asked for.
    pub file: String,
    /// The ID of the call in the file, or `None` if the whole file failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// The function, such as `local.state.apply`, if it is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub function: Option<String>,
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
    /// The rule caused the event itself, and is not `recursive`.
    OwnCause,
    /// The chain of rules that caused the event has reached its maximum length.
    ChainTooLong,
    /// Events were deleted before the rule had read them. This counts once for the whole gap.
    Gap,
    /// An occurrence of a schedule could not run on time, and its policy `missed` dropped it.
    Missed,
    /// The earlier runs of a schedule had reached its `maxrunning`.
    MaxRunning,
    /// An occurrence of a schedule was due while its maintenance window was closed.
    WindowClosed,
    /// The minion, token or webhook behind the event had used up its quota of stored bytes.
    OverQuota,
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
    },
    /// An event was sent.
    Sent,
    /// The action failed, with this error message.
    Failed(Message),
}
