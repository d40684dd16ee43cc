//! What the driver of automations reports: their progress, the reasons for their decisions, and the
//! results of dry runs. The approval of a wave of a rollout is here too.

use saltern_model::automation::AutomationId;
use saltern_model::automation::reaction::{
    ActionOutcome, ActionSource, ReactionRecord, SkipReason,
};
use saltern_model::automation::window::WindowView;
use saltern_model::event::Event;
use saltern_wire::reaction::Request;
use saltern_wire::runner::catalog::starts_rollout;
use saltern_wire::{JobId, LogicalTime, MinionId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The maximum number of events in one dry run of a rule.
pub const TRIAL_EVENTS_MAX: usize = 1_000;

/// The progress of an automation.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct AutomationStatus {
    /// Whether the automation waits for `saltern unfreeze --restore`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_frozen: bool,
    /// Whether the rule or schedule is stalled. The warnings of the cluster's status say why.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_stalled: bool,
    /// The number of matching events that the automation has not handled yet.
    pub lag_events: u64,
    /// Whether too many events follow the cursor to read them all. `lag_events` is then a lower
    /// bound.
    #[serde(default)]
    pub is_lag_partial: bool,
    /// The age in milliseconds of the first of these events, or 0 if there is none.
    pub lag_ms: u64,
    /// The reason why the automation cannot continue, such as `waiting for a free job slot`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waiting_for: Option<String>,
    /// The current phase, for a rule with phases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub phase: Option<PhaseStatus>,
    /// The totals and the health of a returner.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub returner: Option<ReturnerStatus>,
    /// The last and the next run, for a schedule.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schedule: Option<ScheduleStatus>,
    /// The state of the automation's maintenance window, or its own state if it is a window.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub window: Option<WindowView>,
}

/// The last and the next run of a schedule of the cluster. All times are in Unix milliseconds.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ScheduleStatus {
    /// The newest record of a run or of skipped occurrences. It outlasts the history.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last: Option<ReactionRecord>,
    /// The number of minions on which the job in `last` has failed so far. It is 0 once that job
    /// has expired, and if only a freeze or a kill has made it fail.
    #[serde(default)]
    pub failed_minions: u64,
    /// The due time of the next occurrence. Absent if the schedule is disabled or has ended, and
    /// until the leader has seen a new schedule.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_due_ms: Option<u64>,
    /// The time of the next run, which is its due time plus its splay.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_run_ms: Option<u64>,
    /// The time in milliseconds by which the next run is overdue, or 0.
    pub late_ms: u64,
    /// Whether the schedule has no further occurrence.
    pub has_ended: bool,
    /// Whether the masters' clocks have been set back since the schedule last moved on. It then
    /// does not run until they have caught up, or until `saltern automation reset`.
    pub is_ahead: bool,
}

impl ScheduleStatus {
    /// Returns whether the newest record is a failed call of `patch.run` or `rollout.run`.
    pub fn has_failed_rollout(&self) -> bool {
        self.last.iter().flat_map(|last| &last.actions).any(|action| {
            let function = action.source.function.as_deref().unwrap_or_default();
            function.strip_prefix("runner.").is_some_and(starts_rollout)
                && matches!(action.outcome, ActionOutcome::Failed(_))
        })
    }

    /// Returns the job that the newest record has opened, if it has opened one.
    pub fn last_job(&self) -> Option<JobId> {
        let outcome = &self.last.as_ref()?.actions.first()?.outcome;
        if let ActionOutcome::Opened(jid) = outcome { Some(*jid) } else { None }
    }
}

/// The totals and the health of a returner. The totals can lack a batch for each change of leader.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReturnerStatus {
    /// The number of events, jobs and returns that were written, including the stubs.
    pub written: u64,
    /// The number of those that the destination refused, and that were replaced by a stub.
    pub stubs: u64,
    /// The id of the last event that was written.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_written: Option<saltern_wire::event::Cursor>,
    /// The cluster time since which every attempt to write has failed. Absent if the last attempt
    /// succeeded. The automation's last error gives the reason.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failing_since: Option<LogicalTime>,
}

/// The current state of a rule with phases.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct PhaseStatus {
    /// The name of the phase.
    pub name: String,
    /// The cluster time at which the phase began.
    pub since: LogicalTime,
    /// The fresh numbers of each value, by sender. Only the request for one automation returns
    /// them.
    pub values: BTreeMap<String, BTreeMap<String, f64>>,
}

/// What a rule would have done about one past event.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Trial {
    /// The event. If a condition or a timeout would have ended a phase, this is the event that the
    /// rule would have sent itself, and its revision is 0.
    pub event: Event,
    /// The reason why the rule would have skipped the event, if it would have.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub skipped: Option<SkipReason>,
    /// The phase that a rule with phases would have entered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub phase: Option<String>,
    /// The actions, in order.
    pub actions: Vec<TrialAction>,
}

/// One action that a rule would have carried out.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TrialAction {
    /// The place that the action comes from.
    pub source: ActionSource,
    /// The job or runner call, unless the file or the call is invalid.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request: Option<Request>,
    /// The minions that a job's target matches now.
    pub minions: Vec<MinionId>,
    /// The reason why the action would have failed, if it would have.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// The answer to why one rule did or did not react to an event.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Explanation {
    /// The rule.
    pub rule: AutomationId,
    /// The kind of answer.
    pub verdict: Verdict,
    /// The answer in words, such as `the tag does not match shop/*`.
    pub reason: String,
    /// The rule's record of the event, if it reacted to the event or skipped it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub record: Option<ReactionRecord>,
}

/// The kind of answer to why a rule did or did not react to an event.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "ReactionVerdict")]
pub enum Verdict {
    /// The rule rendered its files for the event. The record has the outcomes.
    Reacted,
    /// The rule matches the tag, but skipped the event.
    Skipped,
    /// The rule has not reached the event yet.
    Pending,
    /// The rule is paused, and has not reached the event.
    Paused,
    /// The rule has passed the event without a reaction, for example in another phase.
    Passed,
    /// The rule was defined after the event.
    DefinedLater,
    /// The rule does not match the tag.
    NoMatch,
}

/// The approval of one wave of a rollout.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RolloutApproval {
    /// The number of the wave that needs an approval. The first wave is 1.
    pub wave: u32,
}
