//! The lines of a history that concern the revisions of states and pillar.
//!
//! Every pushed tree has a number in its files, and a state run writes those numbers to its host.

use saltern_wire::files::TreeKind;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;

/// The numbers of a state tree and of a pillar.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Numbers {
    /// The number of the state tree.
    pub files: u64,
    /// The number of the pillar.
    pub pillar: u64,
}

impl Numbers {
    /// Returns each tree with its number.
    pub fn by_tree(self) -> [(TreeKind, u64); 2] {
        [(TreeKind::Files, self.files), (TreeKind::Pillar, self.pillar)]
    }
}

impl fmt::Display for Numbers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "files {} and pillar {}", self.files, self.pillar)
    }
}

/// The starter of a state run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Origin {
    /// An operator, through a job, a batch or an orchestration.
    Operator,
    /// A wave of a rollout.
    Rollout,
    /// The rollback of a rollout.
    Rollback,
    /// A rule or a schedule of the cluster.
    Automation,
    /// The minion's own schedule.
    OwnSchedule,
}

impl Origin {
    /// Returns whether no operator has asked for the run.
    pub fn is_automatic(self) -> bool {
        matches!(self, Self::Automation | Self::OwnSchedule)
    }
}

/// The way in which a state run has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RunEnd {
    /// The run has applied its states, and all of them have succeeded.
    Good {
        /// Whether the agent has told the run that the masters need no further report of it.
        is_reported: bool,
    },
    /// The run has written the numbers to the host, and has then failed.
    Bad,
    /// The minion has refused the run, because its revisions are older than the host's.
    RefusedAsOlder,
    /// The run has applied nothing, for any other reason.
    NotApplied,
}

/// An observation about revisions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Fact {
    /// The cluster has a new revision. The order of these lines is the order of the ages.
    Published {
        /// The tree of the revision.
        tree: TreeKind,
        /// The number in its files.
        number: u64,
        /// Whether `files rollback` has made it.
        is_rollback: bool,
        /// Whether the environment was protected.
        is_protected: bool,
        /// Whether the revision was staged.
        is_staged: bool,
    },
    /// A revision has become the current one.
    Current {
        /// The tree of the revision.
        tree: TreeKind,
        /// The number in its files.
        number: u64,
    },
    /// The minion that recorded this has finished a real state run. The line has the time at which
    /// the minion got the job.
    Ran {
        /// The starter of the run.
        origin: Origin,
        /// The way in which the run has ended.
        end: RunEnd,
        /// The numbers that the host has afterwards, if it has ever applied the states.
        has: Option<Numbers>,
    },
    /// The operator is about to start a rollout. Every earlier one has ended.
    RolloutStarting,
    /// The masters report that the rollout has ended, and had the minions of these waves.
    RolloutEnded(Vec<Vec<String>>),
    /// The masters report that the rollout has succeeded.
    RolloutSucceeded,
    /// The masters report that the rollout has ended, and is rolled back.
    RolloutRolledBack,
    /// The automation with this name was paused before the backup, and is never resumed.
    PausedForGood(String),
    /// All masters were lost, and one starts again from an earlier copy of its disk.
    Restored,
    /// The operator is about to lift the freeze of the restore, and these automations are paused.
    Releasing(BTreeSet<String>),
    /// The freeze of the restore is lifted, and these automations are paused.
    Released(BTreeSet<String>),
}
