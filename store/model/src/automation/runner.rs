//! Calls of runner and wheel functions, as the log and the replicated state hold them.

use super::orchestration::{ControlRequest, OrchestrationStart};
use crate::access::Actor;
use crate::cloud::MachineRequest;
use crate::stock::StockKey;
use saltern_wire::crypto::Fingerprint;
use saltern_wire::event::Cause;
use saltern_wire::opaque::Opaque;
use saltern_wire::runner::{KeyChange, RunnerCall};
use saltern_wire::{JobId, MinionId, Ordinal};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A runner call in a log entry. The state machine sends its `new` and `ret` events.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RunnerAction {
    /// The id of the call, which appears in the tags of its events.
    pub jid: JobId,
    /// The function and its arguments.
    pub call: RunnerCall,
    /// The change that the call makes.
    pub work: RunnerWork,
}

/// The change that a runner call makes to the replicated state.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum RunnerWork {
    /// Changes exactly the listed minion keys. A key that has since been replaced is skipped.
    Keys {
        /// The change to make.
        change: KeyChange,
        /// The minion id and fingerprint of each key.
        keys: Vec<(MinionId, Fingerprint)>,
    },
    /// Sends an event.
    SendEvent {
        /// The event's tag.
        tag: String,
        /// The event's data.
        data: Opaque,
    },
    /// Starts an automation that runs the function, so that the caller does not wait for it.
    Start,
    /// Like [`Self::Start`], for a function that only reads. It needs no permission of its own.
    Read,
    /// Like [`Self::Start`], for a function that reads the sources of files again. An orchestration
    /// that has called it continues with the new revisions.
    UpdateFiles,
    /// Starts an orchestration.
    Orchestrate(Box<OrchestrationStart>),
    /// Starts an operation that creates, changes or lists machines.
    Machines(Box<MachineRequest>),
    /// Accepts a key that a master has generated.
    AcceptNewKey(Box<NewKey>),
    /// Pauses, resumes or ends an orchestration.
    Control(Box<ControlRequest>),
    /// Deletes values of the mine.
    ClearMine {
        /// The minions whose values are deleted, or `None` if the call does not say what to delete.
        /// Salt then deletes nothing, and returns `false`.
        minions: Option<Vec<Ordinal>>,
        /// The only function whose values are deleted, or `None` for all functions.
        function: Option<String>,
    },
}

/// The public half of a key that `key.gen_accept` has generated.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewKey {
    /// The id of the minion.
    pub minion: MinionId,
    /// The public key.
    pub key: StockKey,
    /// The key that the id had when the call was made, which is deleted.
    pub replaces: Option<Fingerprint>,
}

impl RunnerWork {
    /// Returns whether the call counts against the limit on runner calls in progress.
    pub fn needs_slot(&self) -> bool {
        matches!(self, Self::Start | Self::Read | Self::UpdateFiles | Self::Machines(_))
    }
}

/// A runner call that has been started and has no result yet.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct StartedRunner {
    /// The id of the call.
    pub jid: JobId,
    /// The function and its arguments.
    pub call: RunnerCall,
    /// The operator who made the call, or `None` if a rule did.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(skip)]
    pub actor: Option<Actor>,
    /// The event and rule that caused the call, or `None` if an operator made it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<Cause>,
    /// Whether the call was started as [`RunnerWork::UpdateFiles`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[schemars(skip)]
    pub updates_files: bool,
}

/// The exit code and the messages of a recorded call of a function that only reads.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadStatus {
    /// The exit code of `salt-run`.
    pub retcode: u8,
    /// The reasons why the value may be incomplete.
    pub warnings: Vec<String>,
    /// The errors that the function has reported together with its value.
    pub errors: Vec<String>,
    /// The message for the rule or the orchestration that has made the call, or `None` if the call
    /// counts as a success.
    pub failure: Option<String>,
}

impl StartedRunner {
    /// Returns the name of the user for whom the call runs.
    pub fn user(&self) -> &str {
        let automatic = self.cause.as_ref().map_or(super::REACTOR_USER, super::user_of);
        self.actor.as_ref().map_or(automatic, |actor| actor.name.as_str())
    }
}
