//! Orchestrations: state runs on the masters, whose states open jobs and call runners (ADR 83).
//!
//! This module has what operators see of an orchestration. The states of an orchestration are
//! called its *steps*. The types of the replicated state are in `record`.

mod record;
mod wording;

pub use record::{
    ALL_STATES, ControlRequest, Ending, Mark, OrchestrationChange, OrchestrationRecord,
    OrchestrationRequest, OrchestrationStart, RolloutStart, SealedPart, StateEntry, StateEvent,
    StepRecord, StepUpdate, Wait,
};

use crate::access::ReadScope;
use crate::message::Message;
use saltern_wire::event::Cause;
use saltern_wire::id::{MASTER_ID, TokenId};
use saltern_wire::{JobId, LogicalTime, MinionId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The runner that starts an orchestration from SLS files.
pub const ORCHESTRATE: &str = "state.orchestrate";

/// The maximum number of orchestrations in a chain in which each is a step of the one before.
pub const DEPTH_MAX: u32 = 8;

/// The maximum number of minions or ids that a [`WaitsFor`] lists.
pub const LISTED_MAX: usize = 20;

/// The phase of an orchestration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum OrchestrationStatus {
    /// The leader is rendering the files.
    Starting,
    /// The steps are running.
    Running,
    /// An operator has paused the orchestration, so running steps finish and no other step starts.
    /// The status is also shown if only the batch job of a step is paused. `paused_by` is then not
    /// set.
    Paused,
    /// All steps have finished, and none has failed.
    Succeeded,
    /// A step has failed, or the files could not be compiled.
    Failed,
    /// An operator has killed the orchestration.
    Killed,
    /// The cluster has stopped the orchestration, for example because its token was revoked.
    Stopped,
}

impl OrchestrationStatus {
    /// Returns the status as it is written in JSON.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Starting => "starting",
            Self::Running => "running",
            Self::Paused => "paused",
            Self::Succeeded => "succeeded",
            Self::Failed => "failed",
            Self::Killed => "killed",
            Self::Stopped => "stopped",
        }
    }

    /// Returns whether the orchestration will take no further step.
    pub fn has_ended(self) -> bool {
        !matches!(self, Self::Starting | Self::Running | Self::Paused)
    }
}

/// An orchestration without its steps.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct OrchestrationSummary {
    /// The id of the orchestration, which is that of its runner call.
    pub jid: JobId,
    /// The runner that started it, such as `state.orchestrate`.
    pub function: String,
    /// The names of its SLS files, or a description of the states that were passed directly.
    pub name: String,
    /// Whether the orchestration is a dry run.
    #[serde(default)]
    pub test: bool,
    /// The name of the operator who started it, or the user name of rules or of schedules.
    pub user: String,
    /// The id of the API token under whose permissions it runs, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<TokenId>,
    /// The reaction, scheduled run or step that started it, unless an operator did.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<Cause>,
    /// The orchestration of which this one is a step.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent: Option<JobId>,
    /// The current phase.
    pub status: OrchestrationStatus,
    /// The cluster time of the start.
    pub started: LogicalTime,
    /// The cluster time of the latest change.
    pub updated: LogicalTime,
    /// The cluster time of the end, if the orchestration has ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended: Option<LogicalTime>,
    /// The name of the operator who paused it, while it is paused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub paused_by: Option<String>,
    /// Why and where it ended, if it has ended without success.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<Message>,
    /// Why the leader cannot continue at the moment. The leader keeps trying.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub blocked: Option<String>,
    /// The number of steps. It is 0 until the files have been compiled.
    pub total_steps: u32,
    /// The number of steps that have succeeded, failed or been skipped.
    pub finished_steps: u32,
    /// The number of steps that have failed.
    pub failed_steps: u32,
    /// The IDs of the running steps, at most eight.
    #[serde(default)]
    pub current_steps: Vec<String>,
    /// The value of the setting `salt_master_id` at the start, unless it was the default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub master_id: Option<String>,
}

impl OrchestrationSummary {
    /// Returns the id under which the orchestration's result and events name the master.
    pub fn master_id(&self) -> &str {
        self.master_id.as_deref().unwrap_or(MASTER_ID)
    }

    /// Returns whether a caller may see the orchestration and its result. `scope` holds the minions
    /// that the caller may read, and `token` is the caller's token.
    ///
    /// An orchestration can concern any minion, so a caller who may read only some of them sees
    /// only the orchestrations of its own token.
    pub fn is_visible_to(&self, scope: &ReadScope, token: Option<TokenId>) -> bool {
        scope.is_unrestricted() || (token.is_some() && token == self.token)
    }
}

/// The numbers of orchestrations that have ended in a cluster, without dry runs, children and
/// single commands such as `salt.execute`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrchestrationTotals {
    /// The number of orchestrations that have succeeded.
    pub succeeded: u64,
    /// The number of orchestrations that have failed.
    pub failed: u64,
    /// The number of orchestrations that an operator has killed.
    pub killed: u64,
    /// The number of orchestrations that the cluster has stopped.
    pub stopped: u64,
}

/// An orchestration with its steps. It is the same on every master.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct OrchestrationView {
    /// The orchestration as a whole.
    #[serde(flatten)]
    pub summary: OrchestrationSummary,
    /// The errors that kept the orchestration from starting, each with its file and line.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub errors: Vec<String>,
    /// The steps, in the order in which they start unless they run in parallel.
    pub steps: Vec<OrchestrationStep>,
}

/// One state of an orchestration.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct OrchestrationStep {
    /// The ID of the state.
    pub id: String,
    /// The state's `name` argument.
    pub name: String,
    /// The state function, such as `salt.state`.
    pub function: String,
    /// The file and line that declare the state. It is empty for a state that is in no file.
    pub source: String,
    /// The current phase.
    pub status: StepStatus,
    /// Whether the finished step has reported changes.
    #[serde(default)]
    pub changed: bool,
    /// The cluster time at which the step started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started: Option<LogicalTime>,
    /// The cluster time at which the step finished or was interrupted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub finished: Option<LogicalTime>,
    /// The ids of the step's latest job, or of its latest runner calls and orchestrations.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub jids: Vec<JobId>,
    /// The beginning of the comment in the step's result.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub comment: String,
    /// The thing that the running step waits for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waits_for: Option<WaitsFor>,
}

impl OrchestrationStep {
    /// Names the step for a message, as in `step "deploy" (orch/web.sls:7)`.
    pub fn place(&self) -> String {
        describe_step(&self.id, &self.source)
    }
}

/// Names the step `id`, with the place of its declaration unless `source` is empty.
pub(crate) fn describe_step(id: &str, source: &str) -> String {
    if source.is_empty() { format!("step {id:?}") } else { format!("step {id:?} ({source})") }
}

/// The phase of a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum StepStatus {
    /// The step has not started. After the orchestration's end, it never will.
    Pending,
    /// The step has started and has no result yet.
    Running,
    /// The step has succeeded.
    Succeeded,
    /// The step has failed.
    Failed,
    /// The step's requisites did not allow it to run.
    Skipped,
    /// The orchestration ended while the step was running.
    Interrupted,
}

impl StepStatus {
    /// Returns the status as it is written in JSON.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Pending => "pending",
            Self::Running => "running",
            Self::Succeeded => "succeeded",
            Self::Failed => "failed",
            Self::Skipped => "skipped",
            Self::Interrupted => "interrupted",
        }
    }

    /// Returns whether the step has a result.
    pub fn has_result(self) -> bool {
        matches!(self, Self::Succeeded | Self::Failed | Self::Skipped)
    }
}

/// The thing that a running step waits for.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum WaitsFor {
    /// The returns of a job.
    Minions {
        /// The id of the job.
        jid: JobId,
        /// The first 20 minions that have not returned. Those that have the job come first.
        minions: Vec<MinionId>,
        /// The number of minions that have not returned.
        count: u32,
        /// The number of minions that the job is for.
        targeted: u32,
        /// Whether the job is a batch that is paused.
        paused: bool,
        /// The cluster time at which the step stops waiting, if it has a `deadline`.
        deadline: Option<LogicalTime>,
    },
    /// The results of runner calls, which may be other orchestrations.
    Runners {
        /// The function of each call that has no result yet.
        functions: Vec<String>,
        /// The id of each of these calls.
        jids: Vec<JobId>,
    },
    /// An event from each of several senders.
    Event {
        /// The glob that the tag must match.
        tag: String,
        /// The first 20 ids whose event is missing.
        ids: Vec<String>,
        /// The number of ids whose event is missing.
        count: u32,
        /// The cluster time at which the step fails.
        until: LogicalTime,
    },
    /// The next attempt of a step with `retry`.
    Retry {
        /// The cluster time of the attempt.
        until: LogicalTime,
    },
}

impl fmt::Display for WaitsFor {
    /// Writes a phrase that can follow "waiting for", such as `2 of 5 minions: web-1, web-2`.
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Minions { jid, minions, count, targeted, paused, deadline } => {
                let noun = if *targeted == 1 { "minion" } else { "minions" };
                write!(out, "{count} of {targeted} {noun}: {}", list(minions, *count))?;
                if let Some(deadline) = deadline {
                    write!(out, ", until {}", deadline.to_the_second())?;
                }
                if *paused {
                    write!(out, " (batch {jid} is paused)")?;
                }
                Ok(())
            }
            Self::Runners { functions, jids } => {
                let calls = functions.iter().zip(jids);
                let calls: Vec<String> =
                    calls.map(|(function, jid)| format!("{function} {jid}")).collect();
                out.write_str(&calls.join(", "))
            }
            Self::Event { tag, ids, count, until } => {
                let until = until.to_the_second();
                write!(out, "the event {tag} from {}, until {until}", list(ids, *count))
            }
            Self::Retry { until } => write!(out, "the next attempt, at {}", until.to_the_second()),
        }
    }
}

/// Joins `listed`, the first of `count` items, and says how many are not listed.
fn list(listed: &[impl ToString], count: u32) -> String {
    let names: Vec<String> = listed.iter().map(ToString::to_string).collect();
    match u64::from(count).saturating_sub(names.len() as u64) {
        0 => names.join(", "),
        more => format!("{} and {more} more", names.join(", ")),
    }
}
