//! The things that a warning or an obstacle can be about. A client uses them to lead to the cause
//! without reading the message.

use saltern_wire::files::{Environment, TreeKind};
use saltern_wire::id::AutomationId;
use saltern_wire::{JobId, MinionId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A part of the cluster, or a piece of its work, that a message is about.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Resource {
    /// The rule, schedule, returner, window or other automation with this name.
    Automation(AutomationId),
    /// The job with this id.
    Job(JobId),
    /// The rollout with this id.
    Rollout(JobId),
    /// The orchestration with this id.
    Orchestration(JobId),
    /// The minion with this id.
    Minion(MinionId),
    /// An environment of files.
    Environment {
        /// The tree that the environment belongs to.
        tree: TreeKind,
        /// The name of the environment.
        name: Environment,
    },
    /// The master with this name.
    Master(String),
    /// The masters as a whole.
    Masters,
    /// The cluster's settings.
    Settings,
    /// The freeze of the whole cluster after a restore or a recovery.
    ClusterFreeze,
}
