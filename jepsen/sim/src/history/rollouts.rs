//! The lines of a history that concern a rollout.

use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The purpose of a job that a rollout runs on a minion.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Stage {
    /// The minion applies the plan.
    Apply,
    /// The minion runs its health checks after a wave's soak time.
    Check,
    /// The minion applies the previous revision.
    RollBack,
}

/// The way in which a rollout has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Ending {
    /// All waves are done.
    Succeeded,
    /// The rollout has stopped, and some minions may still have the change.
    Stopped,
    /// The rollout has stopped, and every changed minion has the previous revision.
    RolledBack,
}

/// The masters' account of a rollout that has ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The way in which the rollout has ended.
    pub ending: Ending,
    /// The minions of each wave.
    pub waves: Vec<Vec<String>>,
    /// The minions that count against the budget, including those that stopped answering.
    pub failed: BTreeSet<String>,
    /// The minions that were offline at their turn.
    pub absent: BTreeSet<String>,
}

impl Report {
    /// Returns whether `minion` is reported neither as failed nor as absent.
    pub fn claims_healthy(&self, minion: &str) -> bool {
        !self.failed.contains(minion) && !self.absent.contains(minion)
    }
}

/// An expectation or an observation about one rollout.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Fact {
    /// The operator is about to start the rollout.
    Expected {
        /// The failure budget, in minions.
        budget: usize,
        /// The number of minions that may be unfinished at the same time.
        concurrency: usize,
        /// Whether each wave after the first needs an approval.
        needs_approval: bool,
    },
    /// The operator is about to approve the next wave.
    Approved,
    /// The minion that recorded this has started a job.
    Started(Stage),
    /// The minion that recorded this has finished a job.
    Finished {
        /// The purpose of the job.
        stage: Stage,
        /// Whether the job succeeded.
        succeeded: bool,
    },
    /// The masters report the rollout as ended.
    Ended(Report),
}
