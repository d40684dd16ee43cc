//! The staged revisions of protected environments, and their promotion by a rollout (ADR 129).
//!
//! This module has the records and their wording. The state machine decides what is promoted.

use crate::environment::FileRevision;
use crate::rollback::files_command;
use saltern_wire::JobId;
use saltern_wire::files::{Environment, ObjectId, TreeKind};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;

/// A staged revision of an environment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StagedRevision {
    /// The tree that the environment belongs to: files or pillar.
    pub tree: TreeKind,
    /// The name of the environment.
    pub environment: Environment,
    /// The id of the revision.
    pub commit: ObjectId,
    /// The number of the revision.
    pub version: u64,
}

/// The promotion of a plan's staged revisions by its rollout. They were tested together, so either
/// all of them become current or none does.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Promotion {
    /// The staged revisions of the plan.
    pub revisions: Vec<StagedRevision>,
    /// The reason why none of them is promoted. Null if all are.
    pub obstacle: Option<PromotionObstacle>,
}

/// The reason why a rollout promotes nothing, with the revision to which it applies.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum PromotionObstacle {
    /// The operator who started the rollout is not allowed to promote the revision.
    Denied(StagedRevision),
    /// The environment takes no new revisions.
    Stopped(StagedRevision),
    /// A newer revision is already current.
    Superseded(StagedRevision),
    /// Another rollout of the revision has not ended.
    StillTested {
        /// The revision.
        staged: StagedRevision,
        /// The id of the other rollout.
        rollout: JobId,
    },
    /// Another rollout of the revision has stopped on a failure, and the minions that failed there
    /// have not all passed this one.
    FailedElsewhere {
        /// The revision.
        staged: StagedRevision,
        /// The id of the other rollout.
        rollout: JobId,
    },
}

impl StagedRevision {
    /// Returns the reference to `revision` of an environment.
    pub fn of(tree: TreeKind, environment: &Environment, revision: &FileRevision) -> Self {
        Self {
            tree,
            environment: environment.clone(),
            commit: revision.commit,
            version: revision.version,
        }
    }

    /// Returns the command line that makes the revision current.
    pub fn promote_command(&self) -> String {
        files_command(&format!("promote {}", self.version), self.tree, &self.environment)
    }

    /// Says that the revision waits for its promotion, and how to promote it.
    pub fn waiting_text(&self) -> String {
        format!(
            "{self} is staged; make it current with `saltern plan` and a rollout, or with `{}`",
            self.promote_command()
        )
    }
}

impl Promotion {
    /// Describes what happens if the rollout succeeds.
    pub fn forecast_text(&self) -> String {
        let list = self.list();
        match &self.obstacle {
            None => format!("if the rollout succeeds, it promotes {list} for all minions"),
            Some(obstacle) => format!("the rollout will not promote {list}, because {obstacle}"),
        }
    }

    /// Describes what has happened when the rollout succeeded.
    pub fn result_text(&self) -> String {
        let list = self.list();
        match &self.obstacle {
            None => format!("the rollout has promoted {list} for all minions"),
            Some(obstacle) => format!("the rollout has not promoted {list}, because {obstacle}"),
        }
    }

    /// Says that the revisions stay staged, because the rollout has not succeeded.
    pub fn failure_text(&self) -> String {
        format!("the rollout has stopped, so it does not promote {}", self.list())
    }

    fn list(&self) -> String {
        let names: Vec<String> = self.revisions.iter().map(ToString::to_string).collect();
        names.join(" and ")
    }
}

impl fmt::Display for StagedRevision {
    /// Formats the revision as `revision 1a2b3c4d5e6f of files/base`.
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "revision {} of {}/{}", self.commit.short(), self.tree, self.environment)
    }
}

impl fmt::Display for PromotionObstacle {
    /// Formats the obstacle as a clause that can follow "because", with its remedy.
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Denied(staged) => write!(
                out,
                "its starter is not allowed to promote in {}/{}; after the rollout, ask an admin \
                 to run `{}`, and to promote any other revision of the plan",
                staged.tree,
                staged.environment,
                staged.promote_command()
            ),
            Self::Stopped(staged) => write!(
                out,
                "{}/{} takes no new revisions; see `saltern files environments`",
                staged.tree, staged.environment
            ),
            Self::Superseded(staged) => write!(
                out,
                "a newer revision of {}/{} is current; see `{}`",
                staged.tree,
                staged.environment,
                files_command("log", staged.tree, &staged.environment)
            ),
            Self::StillTested { staged, rollout } => write!(
                out,
                "rollout {rollout} is also testing {staged}; the last one to succeed promotes it, \
                 and so does `{}`",
                staged.promote_command()
            ),
            Self::FailedElsewhere { staged, rollout } => write!(
                out,
                "{staged} has failed in rollout {rollout}, on minions that have not passed this \
                 one; roll it out to them too, or run `{}`",
                staged.promote_command()
            ),
        }
    }
}
