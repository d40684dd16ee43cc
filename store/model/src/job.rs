//! The result of a job as a whole, by which the tables index jobs.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The result of a job as a whole.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum JobOutcome {
    /// The job is still waiting for a minion, and has not failed anywhere so far.
    #[default]
    Running,
    /// The job has succeeded on every minion.
    Succeeded,
    /// The job has failed on at least one minion. It may still be waiting for others.
    Failed,
    /// The job has ended without a failure, but at least one minion has not returned or was left
    /// out.
    Incomplete,
}

impl JobOutcome {
    /// All outcomes.
    pub const ALL: [Self; 4] = [Self::Running, Self::Succeeded, Self::Failed, Self::Incomplete];

    /// Returns the name of the outcome, as the API spells it.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Succeeded => "succeeded",
            Self::Failed => "failed",
            Self::Incomplete => "incomplete",
        }
    }
}
