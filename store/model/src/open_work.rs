//! The open work that could still start minions with an environment that is frozen or rolled back
//! (ADR 130).

use saltern_wire::JobId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The kind of a piece of open work.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum WorkKind {
    /// A batch job.
    Batch,
    /// An orchestration.
    Orchestration,
    /// A rollout.
    Rollout,
    /// A job that cannot be paused, such as a deployment that waits for offline minions.
    WaitingJob,
    /// An ordered job of a reactor rule. A freeze ends it instead of pausing it, because a paused
    /// job would hold up the rule's later jobs.
    RuleJob,
}

impl WorkKind {
    /// Returns whether a freeze of an environment pauses work of this kind, or ends it.
    pub fn can_pause(self) -> bool {
        self != Self::WaitingJob
    }

    /// Returns the word by which messages and commands refer to this kind.
    pub fn noun(self) -> &'static str {
        match self {
            Self::Batch | Self::WaitingJob | Self::RuleJob => "job",
            Self::Orchestration => "orchestration",
            Self::Rollout => "rollout",
        }
    }
}

/// A job, an orchestration or a rollout that has minions left to start.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenWork {
    /// The id of the work.
    pub jid: JobId,
    /// The kind of the work.
    pub kind: WorkKind,
    /// Whether the freeze only names the work, although its kind can be paused.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_spared: bool,
}

/// A job, an orchestration or a rollout that has minions left to start, as operators see it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct OpenWorkView {
    /// The id of the work.
    pub jid: JobId,
    /// The kind of the work.
    pub kind: WorkKind,
    /// Whether the freeze only names the work, although its kind can be paused.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_spared: bool,
    /// The function of a job, the name of an orchestration, or the plan of a rollout.
    pub name: String,
    /// The user who has started the work.
    pub user: String,
}

impl OpenWorkView {
    /// Says what a freeze has done with the work, and which commands continue or end it.
    pub fn outcome_text(&self) -> String {
        let command = |verb: &str| format!("`saltern {} {verb} {}`", self.kind.noun(), self.jid);
        if self.is_spared {
            format!(
                "{self} was not paused, but may read this environment too; a user who may control \
                 it can pause it with {}",
                command("pause")
            )
        } else if self.kind == WorkKind::RuleJob {
            format!(
                "{self} is ended for the hosts that have not started it; repeat it with `saltern \
                 automation retry`"
            )
        } else if self.kind.can_pause() {
            format!(
                "{self} is paused; end it with {}, or let it continue at its own revision with {}",
                command("kill"),
                command("resume")
            )
        } else {
            format!(
                "{self} cannot be paused, and hosts that have not started it still get its \
                 revision; end it with {}",
                command("kill")
            )
        }
    }
}

impl fmt::Display for OpenWorkView {
    /// Writes the work as `job 20270301020000000001 (state.apply, by ann)`.
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} {} ({}, by {})", self.kind.noun(), self.jid, self.name, self.user)
    }
}

/// The open work that could start minions with an environment, as far as the caller may read it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct OpenWorkList {
    /// The orchestrations and rollouts, and then the jobs.
    pub items: Vec<OpenWorkView>,
    /// Whether the caller may read only some minions, so that there may be further work.
    pub is_limited: bool,
}
