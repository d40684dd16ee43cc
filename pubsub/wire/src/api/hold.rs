//! Pausing, resuming and ending jobs.

use crate::id::{JobId, MinionId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The result of killing a job: it is offered to no more minions, and those that may be running it
/// were asked to stop.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Killed {
    /// The job that was ended.
    pub killed: JobId,
    /// How many minions had not accepted it and are not offered it any more.
    pub not_started: u32,
    /// The job that asks the others to stop; its returns say whether they did. `None` if no minion
    /// has to be asked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub jid: Option<JobId>,
    /// Whom it asks, sorted. Each of them may be running the job until it has answered one of the
    /// two.
    pub targeted: Vec<MinionId>,
}
