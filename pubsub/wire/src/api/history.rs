//! What became of one job on one minion.

use crate::id::{JobId, MinionId};
use crate::job::Progress;
use crate::time::LogicalTime;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// One minion's part of a job, from its opening to its end or to what it waits for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct JobHistory {
    /// Which job.
    pub jid: JobId,
    /// Which minion.
    pub minion: MinionId,
    /// Where it stands.
    pub state: Progress,
    /// What happened, in order; the last steps may be what is waited for.
    pub steps: Vec<HistoryStep>,
    /// What an operator can do, if anything.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remedy: Option<String>,
}

/// One step of a history.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HistoryStep {
    /// When, in the truth's time; nothing for what is so now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at: Option<LogicalTime>,
    /// What kind of step.
    pub step: HistoryStepKind,
    /// A sentence.
    pub text: String,
}

/// What kind of step it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum HistoryStepKind {
    /// A master took the job and a majority had it on disk.
    Opened,
    /// Its turn in a batch.
    Slot,
    /// Where the minion is.
    Presence,
    /// The way to the minion.
    Delivery,
    /// The minion has it on disk.
    Accepted,
    /// The minion's result was committed.
    Committed,
    /// It came to an end without a result.
    Ended,
    /// An answer that contradicts the recorded one is kept beside it.
    Conflict,
}

impl HistoryStepKind {
    /// Its word.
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
        }
    }
}
