//! The requests and responses of the routes for automations and reactions, and the wording that the
//! command line and the web UI share for them.

use super::automation::{AutomationStatus, Explanation};
use saltern_model::automation::reaction::{
    ActionOutcome, ActionRecord, ActionSource, JobEffect, SkipReason,
};
use saltern_model::automation::{Automation, AutomationId, DefinitionKind, LastError, PauseReason};
use saltern_model::event::Event;
use saltern_wire::event::Cursor;
use saltern_wire::text::plural;
use saltern_wire::time::human_millis;
use saltern_wire::{JobId, LogicalTime, Value};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use saltern_model::automation::FAILING_PERIOD;

/// The lag in milliseconds from which a rule counts as behind. A rule normally takes milliseconds,
/// and a change of leader takes seconds.
pub const BEHIND_MS: u64 = 60_000;

/// The maximum number of reactions on one page of a rule's history.
pub const REACTIONS_PAGE_MAX: usize = 1_000;

/// A request to replace all definitions of automations.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PushAutomationsRequest {
    /// The definitions, as an object with keys such as `reactor`, `schedule`, `event_return` and
    /// `peer`. Definitions that it does not contain are deleted.
    pub config: Value,
    /// Whether to return the changes without making them.
    #[serde(default)]
    pub dry_run: bool,
    /// The `version` of an earlier response. The push fails if the definitions have changed since.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub based_on: Option<u64>,
    /// Whether to push even if a reaction file is missing, a template has a syntax error, or a
    /// rule's window stays closed for longer than events are kept.
    #[serde(default)]
    pub force: bool,
}

/// The changes that a push makes to the definitions of automations.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct AutomationChanges {
    /// The version of the definitions before the push.
    pub version: u64,
    /// The definitions that are added, changed or deleted, sorted by name.
    pub changes: Vec<AutomationChange>,
    /// The number of definitions that stay as they are.
    pub unchanged: usize,
    /// The problems with reaction files, conditions and windows that `force` has overridden, and
    /// likely mistakes in schedules.
    pub problems: Vec<String>,
}

/// The change of one definition.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct AutomationChange {
    /// The name of the automation.
    pub id: AutomationId,
    /// The old definition, in the format of a push. Absent if the automation is new.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub before: Option<Value>,
    /// The new definition, in the format of a push. Absent if the automation is deleted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after: Option<Value>,
}

/// All automations of the cluster.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct AutomationList {
    /// The version of the definitions, which changes with every push.
    pub version: u64,
    /// The automations, sorted by name.
    pub automations: Vec<AutomationView>,
}

/// One automation and its progress.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct AutomationView {
    /// The automation's definition, cursor and totals. A runner call is shown without arguments.
    pub automation: Automation,
    /// The automation's progress.
    pub status: AutomationStatus,
}

/// A request to repeat the failed actions of one reaction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RetryReactionRequest {
    /// The id of the event, such as `4711.0`.
    pub event: Cursor,
}

/// A request to try a rule against past events without running anything.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TryRuleRequest {
    /// The name of the rule. It may be omitted if there is only one rule.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rule: Option<AutomationId>,
    /// The definitions in which to find the rule, in the format of a push. The default is the
    /// cluster's definitions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub config: Option<Value>,
    /// The id of the event after which to begin. The default is to use the newest events.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after: Option<Cursor>,
    /// The maximum number of matching events to try, from 1 to 1000. The default is 20.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit: Option<usize>,
}

/// One event, and what each rule did about it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct EventReport {
    /// The event.
    pub event: Event,
    /// The reason why each rule did or did not react. Absent if the caller may not read all
    /// minions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rules: Option<Vec<Explanation>>,
}

impl AutomationView {
    /// Returns the automation's name.
    pub fn id(&self) -> &AutomationId {
        &self.automation.definition.id
    }

    /// Returns whether a push defined the automation, which is false for a runner call.
    pub fn is_pushed(&self) -> bool {
        !matches!(self.automation.definition.kind, DefinitionKind::Runner(_))
    }

    /// Returns the age of the oldest unhandled event in milliseconds, or for a schedule the time by
    /// which its next run is overdue.
    pub fn lag_ms(&self) -> u64 {
        self.status.schedule.as_ref().map_or(self.status.lag_ms, |schedule| schedule.late_ms)
    }

    /// Returns whether the automation is active, but has left an event or an occurrence unhandled
    /// for too long.
    pub fn is_behind(&self) -> bool {
        let waits_for_window = is_rule(&self.automation.definition.kind) && self.is_window_closed();
        let is_stopped = self.automation.paused.is_some() || self.status.is_frozen;
        !is_stopped && self.lag_ms() >= BEHIND_MS && !waits_for_window
    }

    /// Returns whether the automation has, or is, a maintenance window that is closed.
    pub fn is_window_closed(&self) -> bool {
        self.status.window.as_ref().is_some_and(|window| !window.open)
    }

    /// Describes the automation's state in a few words, such as `active` or `paused by alice`.
    pub fn state_text(&self) -> String {
        if let Some(pause) = &self.automation.paused {
            return pause_text(&pause.reason);
        }
        if self.status.is_frozen {
            return "frozen by a restore or recovery".to_owned();
        }

        if let Some(window) = self.as_window() {
            return window.state_word().to_owned();
        }

        let progress = self.status.schedule.as_ref();
        let state = if self.schedule().is_some_and(|schedule| !schedule.enabled) {
            "disabled"
        } else if progress.is_some_and(|progress| progress.has_ended) {
            "ended"
        } else if progress.is_some_and(|progress| progress.is_ahead) {
            "ahead of the clock"
        } else if self.status.is_stalled {
            "stalled"
        } else if self.is_window_closed() {
            "outside its window"
        } else if self.status.waiting_for.is_some() {
            "waiting"
        } else {
            "active"
        };
        state.to_owned()
    }

    /// Describes the events that the automation has not handled yet, such as `3 events, 2 min`, or
    /// how late a schedule is.
    pub fn lag_text(&self) -> String {
        let status = &self.status;
        if status.schedule.is_some() && self.is_behind() {
            return human_millis(self.lag_ms());
        }
        if status.lag_events == 0 {
            // An active rule stores its cursor as soon as an event has to wait, so it has no lag
            // beyond the events that were read. A paused rule may have.
            let is_unknown = status.is_lag_partial && self.automation.paused.is_some();
            return if is_unknown { "unknown" } else { "none" }.to_owned();
        }

        let bound = if status.is_lag_partial { "at least " } else { "" };
        format!("{bound}{}, {}", plural(status.lag_events, "event"), human_millis(status.lag_ms))
    }
}

/// Returns whether `kind` is a reactor rule, with or without phases.
pub fn is_rule(kind: &DefinitionKind) -> bool {
    match kind {
        DefinitionKind::Rule(_) | DefinitionKind::Phases(_) => true,
        DefinitionKind::Schedule(_)
        | DefinitionKind::Window(_)
        | DefinitionKind::Presence
        | DefinitionKind::Peers(_)
        | DefinitionKind::Returner(_)
        | DefinitionKind::Runner(_)
        | DefinitionKind::Workflow(_) => false,
    }
}

/// Returns whether `automation` has failed within the [`FAILING_PERIOD`] before `now`, and its jobs
/// have not succeeded again since.
pub fn is_failing(automation: &Automation, now: LogicalTime) -> bool {
    automation.last_error.as_ref().is_some_and(|error| error.is_current(now))
}

/// Returns one word for the kind of an automation.
pub fn kind_word(kind: &DefinitionKind) -> &'static str {
    match kind {
        DefinitionKind::Rule(_) => "rule",
        DefinitionKind::Phases(_) => "phases",
        DefinitionKind::Schedule(_) => "schedule",
        DefinitionKind::Window(_) => "window",
        DefinitionKind::Presence => "presence",
        DefinitionKind::Peers(_) => "peers",
        DefinitionKind::Returner(_) => "returner",
        DefinitionKind::Runner(_) => "runner",
        DefinitionKind::Workflow(workflow) => workflow.kind.noun(),
    }
}

/// Describes a pause, such as `paused by alice`.
pub fn pause_text(reason: &PauseReason) -> String {
    match reason {
        PauseReason::Operator(name) => format!("paused by {name}"),
        PauseReason::Loop => "paused because of a loop".to_owned(),
    }
}

/// Describes why an event was skipped, in a few words.
pub fn skip_text(reason: SkipReason) -> &'static str {
    match reason {
        SkipReason::Sender => "sender not in `from`",
        SkipReason::OnceWithin => "within `once_within`",
        SkipReason::MaxAge => "older than `max_age`",
        SkipReason::OwnCause => "call would repeat itself, and is not `recursive`",
        SkipReason::ChainTooLong => "chain of rules too long",
        SkipReason::Gap => "events deleted or lost before they were read",
        SkipReason::Missed => "missed",
        SkipReason::MaxRunning => "`maxrunning` reached",
        SkipReason::WindowClosed => "window closed",
        SkipReason::UnfinishedRollout => "earlier rollout still open or frozen",
        SkipReason::OverQuota => "sender over its quota",
        SkipReason::KeyNotAccepted => "sender's key no longer accepted",
    }
}

/// Describes where an action comes from, such as `restart: local.service.restart (salt://a.sls)`.
pub fn source_text(source: &ActionSource) -> String {
    let names: Vec<&str> = source.id.iter().chain(&source.function).map(String::as_str).collect();
    match (names.join(": "), source.file.as_str()) {
        (call, "") if call.is_empty() => "the rule".to_owned(),
        (call, "") => call,
        (call, file) if call.is_empty() => file.to_owned(),
        (call, file) => format!("{call} ({file})"),
    }
}

/// Describes the outcome of an action, such as `opened job 20261123000630290107`.
pub fn outcome_text(outcome: &ActionOutcome) -> String {
    match outcome {
        ActionOutcome::Opened(jid) => format!("opened job {jid}"),
        ActionOutcome::Started(jid) => format!("started call {jid}"),
        ActionOutcome::Returned { jid, value, .. } => {
            let ids = plan_and_rollout(&value.decode_opaque_or_note()).unwrap_or_default();
            format!("call {jid} returned{ids}")
        }
        ActionOutcome::Sent => "sent an event".to_owned(),
        ActionOutcome::Failed(message) => format!("failed: {message}"),
    }
}

/// Names the plan and the rollout in `returned`, if it is a value of `patch.run` or `rollout.run`.
fn plan_and_rollout(returned: &Value) -> Option<String> {
    let id = |key: &str| returned[key].as_str()?.parse::<JobId>().ok();
    let rollout = id("rollout").map_or_else(|| "no rollout".into(), |id| format!("rollout {id}"));
    Some(format!(" (plan {}, {rollout})", id("plan")?))
}

/// Describes the outcome of `action` and of its job, such as
/// `opened job 20261123000630290107, which failed on web-1`.
pub fn action_text(action: &ActionRecord) -> String {
    let outcome = outcome_text(&action.outcome);
    match &action.job {
        Some(effect) => format!("{outcome}, which {}", effect_text(effect)),
        None => outcome,
    }
}

/// Describes the outcome of a job. The text completes a sentence that begins with "the job", as
/// `succeeded` and `failed on web-1` do.
pub fn effect_text(effect: &JobEffect) -> String {
    match effect {
        JobEffect::Running => "is running".to_owned(),
        JobEffect::Succeeded => "succeeded".to_owned(),
        JobEffect::Withdrawn => "was stopped".to_owned(),
        JobEffect::Incomplete => "did not run on all its minions".to_owned(),
        JobEffect::Failed(failure) => failure.to_string(),
        JobEffect::Retried(failure) => format!("{failure} and was retried"),
    }
}

/// Describes when a failure of the automation of this `kind` happened, and for which event if it
/// had one.
pub fn failure_text(kind: &DefinitionKind, error: &LastError) -> String {
    if error.event == Cursor::default() || matches!(kind, DefinitionKind::Schedule(_)) {
        return format!("at {}", error.time.to_the_second());
    }
    format!("at {}, for event {}", error.time.to_the_second(), error.event)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_source_of_an_action_is_described_by_the_parts_that_are_known() {
        let describe = |file: &str, id: Option<&str>, function: Option<&str>| {
            let id = id.map(str::to_owned);
            let function = function.map(str::to_owned);
            source_text(&ActionSource { file: file.to_owned(), id, line: None, function })
        };

        assert_eq!(describe("a.sls", Some("x"), Some("local.f")), "x: local.f (a.sls)");
        assert_eq!(describe("a.sls", None, None), "a.sls");
        assert_eq!(describe("", None, None), "the rule");
    }
}
