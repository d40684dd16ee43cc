//! Workflows, which are orchestrations and rollouts. Unlike other automations, a workflow is
//! started by an operator, a rule or a schedule, and it ends.
//!
//! A workflow has a row for as long as it is open, and takes fenced steps like any automation. It
//! has no permissions of its own. Each step acts under those that its starter has at that moment.

use super::orchestration::OrchestrationChange;
use super::{AutomationId, user_of};
use crate::access::Actor;
use crate::rollout::RolloutAction;
use saltern_wire::JobId;
use saltern_wire::crypto::Signed;
use saltern_wire::event::{Cause, WorkflowStep};
use saltern_wire::files::ObjectId;
use saltern_wire::id::TokenId;
pub use saltern_wire::id::WorkflowKind;
use saltern_wire::job::Job;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The maximum number of open workflows. All are held in memory, and the leader runs a task for
/// each.
pub const WORKFLOWS_MAX: u64 = 1000;

/// An open orchestration or rollout. Only the revisions in this value can change. Its progress is
/// in a record of its own, which outlives it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Workflow {
    /// The id of the orchestration or rollout.
    pub jid: JobId,
    /// Whether this is an orchestration or a rollout.
    pub kind: WorkflowKind,
    /// The operator, rule or schedule under whose permissions the workflow acts.
    #[schemars(skip)]
    pub starter: Starter,
    /// The orchestration that started this one as a step. Both have the same starter.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent: Option<JobId>,
    /// The commits of files and pillar that stay usable while the workflow is open.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(skip)]
    pub revisions: Vec<ObjectId>,
    /// The plan that is retained while the workflow is open, as its own jobs are.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub plan: Option<JobId>,
    /// The maintenance window outside of which the workflow waits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub window: Option<AutomationId>,
}

impl Workflow {
    /// Returns the name of the workflow's row.
    pub fn id(&self) -> AutomationId {
        self.kind.id(self.jid)
    }

    /// Returns the cause of everything that the workflow does for the state or wave `step`.
    pub fn cause(&self, step: &str) -> Cause {
        let rules = self.starter.cause().into_iter().flat_map(Cause::rules);
        let step = WorkflowStep { name: step.to_owned(), user: self.starter.user().to_owned() };
        Cause {
            earlier_rules: rules.cloned().collect(),
            calls: self.starter.cause().map(|cause| cause.calls.clone()).unwrap_or_default(),
            step: Some(Box::new(step)),
            payer: self.starter.cause().and_then(|cause| cause.payer.clone()),
            ..Cause::of(self.id())
        }
    }
}

impl fmt::Display for Workflow {
    /// Writes the kind and the id, as in `rollout 20270301020000000001`.
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} {}", self.kind.noun(), self.jid)
    }
}

/// The operator or automation that started a workflow.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Starter {
    /// An operator.
    Operator(Actor),
    /// The rule or schedule that the cause names.
    Automation(Box<Cause>),
}

impl Starter {
    /// Returns the user name of the workflow's jobs.
    pub fn user(&self) -> &str {
        match self {
            Self::Operator(actor) => &actor.name,
            Self::Automation(cause) => user_of(cause),
        }
    }

    /// Names the starter for a message, as in `ann` or `rule restart`.
    pub fn subject(&self) -> String {
        self.cause().map_or_else(|| self.user().to_owned(), Cause::subject)
    }

    /// Returns the API token with which an operator started the workflow, if there was one.
    pub fn token(&self) -> Option<TokenId> {
        match self {
            Self::Operator(actor) => actor.token,
            Self::Automation(_) => None,
        }
    }

    /// Returns the reaction or scheduled run that started the workflow, unless an operator did.
    pub fn cause(&self) -> Option<&Cause> {
        match self {
            Self::Operator(_) => None,
            Self::Automation(cause) => Some(cause),
        }
    }
}

/// The part of a fenced step that advances a workflow, an operation on machines or a window.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum WorkflowChange {
    /// The progress of an orchestration.
    Orchestration(OrchestrationChange),
    /// A step of a rollout.
    Rollout(RolloutAction),
    /// The next job of an operation on machines, signed by the leader.
    MachineJob(Signed<Job>),
    /// The new state of a maintenance window.
    Window(super::window::WindowState),
}
