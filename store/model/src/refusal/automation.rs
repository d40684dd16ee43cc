//! The refusals of commands on rules, schedules, windows, runner calls or orchestrations.

use super::RefusalKind;
use crate::access::Denied;
use crate::automation::AutomationId;
use crate::automation::orchestration::DEPTH_MAX;
use crate::automation::step::STEP_ACTIONS_MAX;
use crate::automation::workflow::{WORKFLOWS_MAX, WorkflowKind};
use saltern_wire::JobId;
use saltern_wire::event::Cursor;
use serde::{Deserialize, Serialize};

/// The reason why a command on rules, schedules, windows, runner calls or orchestrations is
/// refused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum AutomationRefusal {
    #[error("the definitions are invalid; check them with `saltern automation push --dry-run`")]
    InvalidDefinitions,
    #[error("{}; change the step, or the `allow` of {starter}", denied.problem())]
    StepDenied { denied: Box<Denied>, starter: String },
    #[error("{}; change the schedule, or its `allow`", denied.problem())]
    ScheduleDenied { denied: Box<Denied> },
    #[error("{}; change the reaction file, or the rule's `allow`", denied.problem())]
    ReactionDenied { denied: Box<Denied> },
    #[error(
        "the reaction has more than the {max} jobs that one rule may have open; raise \
         open_jobs_max, or target several minions with one job"
    )]
    TooManyJobsAtOnce { max: u64 },
    #[error(
        "cannot delete the window {window}, because {automation} still uses it; keep the window \
         until that work has ended, or kill the work first"
    )]
    WindowInUse { window: AutomationId, automation: AutomationId },
    #[error(
        "cannot delete the window {window}, because job {jid} still uses it; keep the window until \
         that work has ended, or kill the work first"
    )]
    WindowAwaited { window: AutomationId, jid: JobId },
    #[error("{starter}, under whose permissions it ran, has been deleted; start it again by hand")]
    StarterDeleted { starter: String },
    #[error(
        "{who} has lost the permissions under which it ran; ask an admin to check the access rules"
    )]
    PermissionsLost { who: String },
    #[error(
        "{who} is not allowed to pause, resume or kill {} {jid}; use the token that started it, or \
         one that may run every function on every minion",
        kind.noun()
    )]
    ControlDenied { who: String, kind: WorkflowKind, jid: JobId },
    #[error(
        "{noun} {jid} runs on the masters, so no minion can kill it; run `saltern {noun} kill \
         {jid}`",
        noun = kind.noun()
    )]
    KilledOnMinions { kind: WorkflowKind, jid: JobId },
    #[error(
        "another push has changed the definitions from version {based_on} to {current}; push again \
         to see the new difference"
    )]
    DefinitionsChanged { based_on: u64, current: u64 },
    #[error("no automation is defined under the name {name:?}; see `saltern automation list`")]
    NotFound { name: String },
    #[error(
        "cannot start {name}, because orchestrations may be nested only {DEPTH_MAX} deep; check \
         whether one starts itself"
    )]
    NestedTooDeep { name: String },
    #[error("a command for orchestration {jid} is malformed; this is a bug")]
    MalformedOrchestration { jid: JobId },
    #[error("the job id {jid} is already in use; try again to get a new id")]
    JidTaken { jid: JobId },
    #[error(
        "{who} has used up its share of the {max} runner calls that may be in progress; wait for \
         some to finish"
    )]
    RunnerShareUsed { who: String, max: u64 },
    #[error("no schedule is named {name:?}; see `saltern automation list --kind schedule`")]
    ScheduleNotFound { name: String },
    #[error(
        "schedule {name} was not run, because its earlier runs have reached maxrunning; wait for \
         them to finish, see `saltern automation history {name}`"
    )]
    ScheduleBusy { name: String },
    #[error(
        "rule {automation} has no recorded reaction to event {event}; see \
         `saltern automation history`"
    )]
    ReactionNotFound { automation: AutomationId, event: Cursor },
    #[error(
        "cannot retry {action}, because it has not failed for event {event}, or another retry has \
         run it; see `saltern event why {event}`"
    )]
    NotFailed { action: String, event: Cursor },
    #[error(
        "automation {automation} is no longer active at version {version}, so its step was \
         discarded"
    )]
    StepOutdated { automation: AutomationId, version: u64 },
    #[error(
        "a step of automation {automation} has more than {STEP_ACTIONS_MAX} actions or events; \
         this is a bug"
    )]
    StepTooLarge { automation: AutomationId },
    #[error(
        "{who} has used up its share of open jobs (open_jobs_max is {max}); it continues when jobs \
         finish, see `saltern job list --active`"
    )]
    JobShareUsed { who: String, max: u32 },
    #[error(
        "automation {automation} remembers more than {max} values; shorten its once_within, or \
         push it under a new name"
    )]
    MemoryFull { automation: AutomationId, max: u64 },
    #[error("automation {automation} proposed a malformed action; this is a bug")]
    MalformedAction { automation: AutomationId },
    #[error(
        "no maintenance window is named {name:?}; see `saltern automation list --kind window`, or \
         define it under the key `windows` of `saltern automation push`"
    )]
    WindowNotFound { name: String },
    #[error("the window {window} has closed, so the step of {automation} was discarded")]
    WindowClosed { window: AutomationId, automation: AutomationId },
    #[error(
        "{who} has used up its share of the {WORKFLOWS_MAX} orchestrations and rollouts that may \
         be open; wait for some to end, or see `saltern orchestration list --active`"
    )]
    WorkflowShareUsed { who: String },
    #[error(
        "the orchestration or rollout {jid} has already ended, so it cannot be paused, resumed or \
         killed"
    )]
    WorkflowEnded { jid: JobId },
    #[error(
        "no orchestration with the id {jid} is open; start it first, or see `saltern orchestration \
         list --active`"
    )]
    OrchestrationNotOpen { jid: JobId },
    #[error(
        "a step cannot pause, resume or end orchestration {jid}, of which it is a part; use \
         requisites, `failhard` or salt.wait_for_event"
    )]
    ControlledByOwnStep { jid: JobId },
    #[error(
        "orchestration {jid} already has pauses or soft kills at {max} states, which is the limit; \
         remove some with state.resume"
    )]
    TooManyMarks { jid: JobId, max: usize },
}

impl AutomationRefusal {
    pub(super) fn kind(&self) -> RefusalKind {
        match self {
            Self::InvalidDefinitions
            | Self::TooManyJobsAtOnce { .. }
            | Self::KilledOnMinions { .. }
            | Self::NestedTooDeep { .. }
            | Self::MalformedOrchestration { .. }
            | Self::ControlledByOwnStep { .. }
            | Self::TooManyMarks { .. }
            | Self::StepTooLarge { .. }
            | Self::MalformedAction { .. } => RefusalKind::Invalid,
            Self::NotFound { .. }
            | Self::ScheduleNotFound { .. }
            | Self::ReactionNotFound { .. }
            | Self::WindowNotFound { .. } => RefusalKind::NotFound,
            Self::WindowInUse { .. }
            | Self::WindowAwaited { .. }
            | Self::DefinitionsChanged { .. }
            | Self::ScheduleBusy { .. }
            | Self::NotFailed { .. }
            | Self::StepOutdated { .. }
            | Self::WindowClosed { .. }
            | Self::OrchestrationNotOpen { .. }
            | Self::WorkflowEnded { .. } => RefusalKind::Conflict,
            Self::JidTaken { .. }
            | Self::RunnerShareUsed { .. }
            | Self::JobShareUsed { .. }
            | Self::MemoryFull { .. }
            | Self::WorkflowShareUsed { .. } => RefusalKind::Limit,
            Self::StepDenied { .. }
            | Self::ScheduleDenied { .. }
            | Self::ReactionDenied { .. }
            | Self::StarterDeleted { .. }
            | Self::PermissionsLost { .. }
            | Self::ControlDenied { .. } => RefusalKind::Denied,
        }
    }
}
