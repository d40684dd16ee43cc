//! The API response for killing a job.

use saltern_wire::id::{JobId, MinionId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The result of killing a job. The job is offered to no more minions, and the minions that may be
/// running it have been asked to stop.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct KillResult {
    /// The id of the job that was killed.
    pub killed: JobId,
    /// The number of minions that had not accepted the job and will no longer be offered it.
    pub not_started: u32,
    /// The id of a second job that asks the remaining minions to stop. Its returns show whether
    /// they did. Absent if no minion needs to be stopped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub jid: Option<JobId>,
    /// The ids of the minions that are asked to stop, sorted. Each may still be running the killed
    /// job until it returns for either of the two jobs.
    pub targeted: Vec<MinionId>,
    /// The ids of the minions that have accepted the killed job and are not connected, sorted. The
    /// job stays open until they return, or until an operator gives up on them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub offline: Vec<MinionId>,
}

/// A request to stop waiting for some minions of a job. They may still be running it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GiveUpRequest {
    /// The ids of the minions, at most 1,000. The job must be waiting for each of them.
    pub minions: Vec<MinionId>,
}

/// The result of giving up on some minions of a job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct GiveUpResult {
    /// The id of the job.
    pub jid: JobId,
    /// The ids of the minions for which the job no longer waits, sorted.
    pub minions: Vec<MinionId>,
    /// Whether the job still waits for other minions.
    pub is_open: bool,
}
