//! What the replicated state remembers about a host: its state runs, its drift, and the changes to
//! its grains.

use saltern_wire::text::plural;
use saltern_wire::{JobId, LogicalTime, Value};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The summary of one state run on one minion. It outlives the job in the job cache.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StateRun {
    /// The id of the job.
    pub jid: JobId,
    /// The cluster time at which the minion returned.
    pub time: LogicalTime,
    /// The function, such as `state.apply`.
    pub function: String,
    /// Whether the run succeeded.
    pub success: bool,
    /// The number of states in the run. It is 0 if the run failed before its first state.
    pub states: u32,
    /// The number of states that made a change and succeeded.
    pub changed: u32,
    /// The number of states that failed or were refused.
    pub failed: u32,
    /// The beginning of the first error, if the run failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// An undo of a state run on one minion.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UndoSummary {
    /// The job whose result describes the undo: the undone run itself, or the operator's undo.
    pub jid: JobId,
    /// The time at which the minion returned that result.
    pub time: LogicalTime,
    /// Whether an operator has asked for the undo. Otherwise the host has made it by itself.
    pub by_operator: bool,
}

impl std::fmt::Display for UndoSummary {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if self.by_operator {
            write!(out, "an operator undid a run with job {}", self.jid)
        } else {
            write!(out, "the host undid job {}", self.jid)
        }
    }
}

/// The extent of the drift on one minion.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DriftSummary {
    /// The id of the newest plan that found some of the drift.
    pub jid: JobId,
    /// The cluster time at which the minion returned its result for that plan.
    pub checked: LogicalTime,
    /// The number of states that have drifted.
    pub states: u32,
}

/// A change to one grain of a minion.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct GrainChange {
    /// The cluster time at which the minion reported the change.
    pub time: LogicalTime,
    /// The name of the grain.
    pub grain: String,
    /// The former value, or `null` if the grain was added. A long value is shortened to a string.
    pub old: Value,
    /// The new value, or `null` if the grain was removed. A long value is shortened to a string.
    pub new: Value,
}

impl StateRun {
    /// Describes the result in a few words, such as `2 of 14 states failed` or `3 changed`.
    pub fn result(&self) -> String {
        if self.failed > 0 {
            format!("{} of {} failed", self.failed, plural(u64::from(self.states), "state"))
        } else if !self.success {
            "failed".into()
        } else if self.changed > 0 {
            format!("{} changed", self.changed)
        } else {
            "no changes".into()
        }
    }
}
