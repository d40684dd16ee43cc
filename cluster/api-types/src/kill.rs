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
}
