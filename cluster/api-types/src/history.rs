//! The history of one job on one minion.

use saltern_wire::id::{JobId, MinionId};
use saltern_wire::job::Progress;
use saltern_wire::time::LogicalTime;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The history of one job on one minion, from the job's submission to its end or to the step that
/// it is waiting for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct JobHistory {
    /// The job id.
    pub jid: JobId,
    /// The minion id.
    pub minion: MinionId,
    /// The job's current status on the minion.
    pub state: Progress,
    /// The steps in chronological order. The last steps may describe what the job is still waiting
    /// for.
    pub steps: Vec<HistoryStep>,
    /// A suggested action for the operator, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remedy: Option<String>,
}

/// One step in the history of a job on a minion.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HistoryStep {
    /// The cluster time of the step. Absent if the step describes the current situation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at: Option<LogicalTime>,
    /// The kind of step.
    pub step: HistoryStepKind,
    /// A human-readable description of the step.
    pub text: String,
}

/// The kind of a step in the history of a job on a minion.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum HistoryStepKind {
    /// A master accepted the job, and a majority of the masters wrote it to disk.
    Opened,
    /// The status of the minion's slot in a batch.
    Slot,
    /// The minion's connection status.
    Presence,
    /// The status of delivering the job to the minion.
    Delivery,
    /// The minion accepted the job and wrote it to disk.
    Accepted,
    /// The minion's result was stored by a majority of the masters.
    Committed,
    /// The job ended on the minion without a result.
    Ended,
    /// The minion sent a return that differs from the stored one. Both are retained.
    Conflict,
    /// A reason why the function failed, such as a failed state or a line of its output.
    Reason,
}

impl HistoryStepKind {
    /// Returns whether such a step describes the present. It has no time, and is shown as "now".
    pub fn is_current(self) -> bool {
        matches!(self, Self::Presence | Self::Delivery)
    }

    /// Returns the lower-case name of this kind of step, as the API spells it.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Opened => "opened",
            Self::Slot => "slot",
            Self::Presence => "presence",
            Self::Delivery => "delivery",
            Self::Accepted => "accepted",
            Self::Committed => "committed",
            Self::Ended => "ended",
            Self::Conflict => "conflict",
            Self::Reason => "reason",
        }
    }
}
