//! The definitions of automations, which admins push to the cluster.

use super::AutomationId;
use super::schedule::Schedule;
use super::window::Window;
use super::workflow::Workflow;
use crate::access::Grant;
use crate::automation::runner::StartedRunner;
use saltern_wire::target::Target;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The name, task and permissions of an automation.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Definition {
    /// The automation's name. A definition that is pushed again under the same name keeps its
    /// cursor.
    pub id: AutomationId,
    /// The automation's task.
    pub kind: DefinitionKind,
    /// The permissions under which the automation acts. The state machine checks them like those of
    /// a token.
    pub grant: Grant,
}

impl Definition {
    /// Returns whether the freeze of a restore stops the automation. Windows keep working, because
    /// the rollouts of operators need them.
    pub fn is_stopped_by_restore(&self) -> bool {
        match &self.kind {
            DefinitionKind::Rule(_)
            | DefinitionKind::Phases(_)
            | DefinitionKind::Schedule(_)
            | DefinitionKind::Presence
            | DefinitionKind::Peers(_)
            | DefinitionKind::Returner(_) => true,
            DefinitionKind::Window(_) | DefinitionKind::Runner(_) | DefinitionKind::Workflow(_) => {
                false
            }
        }
    }

    /// Returns the name of the maintenance window outside of which the automation begins no work,
    /// if it has one.
    pub fn window(&self) -> Option<&AutomationId> {
        match &self.kind {
            DefinitionKind::Rule(rule) => rule.window.as_ref(),
            DefinitionKind::Phases(rule) => rule.window.as_ref(),
            DefinitionKind::Schedule(schedule) => schedule.window.as_ref(),
            DefinitionKind::Workflow(workflow) => workflow.window.as_ref(),
            DefinitionKind::Window(_)
            | DefinitionKind::Presence
            | DefinitionKind::Peers(_)
            | DefinitionKind::Returner(_)
            | DefinitionKind::Runner(_) => None,
        }
    }

    /// Returns whether the automation's events count as its author's own text.
    pub fn trusts_data(&self) -> bool {
        match &self.kind {
            DefinitionKind::Rule(rule) => rule.trust_data,
            DefinitionKind::Phases(rule) => rule.trust_data,
            DefinitionKind::Schedule(_)
            | DefinitionKind::Window(_)
            | DefinitionKind::Presence
            | DefinitionKind::Peers(_)
            | DefinitionKind::Returner(_)
            | DefinitionKind::Runner(_)
            | DefinitionKind::Workflow(_) => false,
        }
    }

    /// Returns whether each minion runs the automation's jobs one at a time, in the order in which
    /// they were opened.
    pub fn orders_jobs(&self) -> bool {
        match &self.kind {
            DefinitionKind::Rule(rule) => !rule.unordered,
            DefinitionKind::Phases(rule) => !rule.unordered,
            DefinitionKind::Schedule(_)
            | DefinitionKind::Window(_)
            | DefinitionKind::Presence
            | DefinitionKind::Peers(_)
            | DefinitionKind::Returner(_)
            | DefinitionKind::Runner(_)
            | DefinitionKind::Workflow(_) => false,
        }
    }

    /// Returns the orchestration or rollout that the automation drives, if it drives one.
    pub fn workflow(&self) -> Option<&Workflow> {
        if let DefinitionKind::Workflow(workflow) = &self.kind { Some(workflow) } else { None }
    }

    /// Names the automation for a message, as in `rule restart` or `orchestration <jid>`.
    pub fn subject(&self) -> String {
        self.workflow().map_or_else(|| format!("{} {}", self.noun(), self.id), Workflow::to_string)
    }

    /// Returns the word by which messages refer to the automation, such as `rule`.
    ///
    /// The state machine stores it in the names of actors, so changing it needs a feature level.
    pub fn noun(&self) -> &'static str {
        match &self.kind {
            DefinitionKind::Workflow(workflow) => workflow.kind.noun(),
            DefinitionKind::Schedule(_) => "schedule",
            DefinitionKind::Window(_) => "window",
            DefinitionKind::Returner(_) => "returner",
            DefinitionKind::Peers(_) => "automation",
            DefinitionKind::Rule(_)
            | DefinitionKind::Phases(_)
            | DefinitionKind::Presence
            | DefinitionKind::Runner(_) => "rule",
        }
    }
}

/// The task of an automation.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum DefinitionKind {
    /// Renders reaction files for each matching event.
    Rule(Rule),
    /// Moves between phases as events arrive and conditions hold.
    Phases(PhasedRule),
    /// Opens a job or calls a runner at set times.
    Schedule(Box<Schedule>),
    /// Opens and closes a maintenance window at set times.
    Window(Box<Window>),
    /// Sends `salt/presence/change` when minions have come or gone.
    Presence,
    /// Allows minions to call other minions and runners. The automation takes no steps.
    Peers(super::peers::Peers),
    /// Copies events, jobs and returns to a system outside the cluster.
    Returner(Box<super::returner::Returner>),
    /// Finishes one runner call. The automation is deleted with its result.
    Runner(Box<StartedRunner>),
    /// Drives one orchestration or rollout. The automation is deleted at its end.
    Workflow(Box<Workflow>),
}

/// One entry of Salt's `reactor` map.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Rule {
    /// The glob that the tag of an event must match. A `*` also matches `/`.
    pub tag: String,
    /// The reaction files: `salt://` URLs, or paths in the reactor tree.
    pub files: Vec<String>,
    /// The minions whose events the rule handles. The glob `*` also allows all other senders, and
    /// an empty list allows only those. Without it, the rule handles every sender, but a minion's
    /// event can cause only jobs for that minion.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<Target>,
    /// The time in milliseconds within which the rule reacts only once for each sender.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub once_within_ms: Option<u64>,
    /// The age in milliseconds beyond which an event is skipped. `None` means ten minutes for
    /// beacon events, and no limit for other events.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_age_ms: Option<u64>,
    /// Whether a call is made again for an event to which it has led itself.
    #[serde(default)]
    pub recursive: bool,
    /// Whether the events count as the author's own text, so that they can add YAML and commands.
    #[serde(default)]
    pub trust_data: bool,
    /// Whether a minion may run several of the rule's jobs at once, in any order.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unordered: bool,
    /// The maintenance window outside of which the rule's events wait.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub window: Option<AutomationId>,
}

/// A reactor rule with a state machine, which takes the place of Salt's Thorium.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct PhasedRule {
    /// The lists of numbers that conditions can use, by variable name.
    pub values: BTreeMap<String, ValueSource>,
    /// The phases. The rule starts in the first one.
    pub phases: Vec<Phase>,
    /// Whether the events count as the author's own text, so that they can add YAML and commands.
    #[serde(default)]
    pub trust_data: bool,
    /// Whether a minion may run several of the rule's jobs at once, in any order.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unordered: bool,
    /// The maintenance window outside of which the rule's events wait.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub window: Option<AutomationId>,
}

/// The source of a list that holds the newest number from each sender.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ValueSource {
    /// The glob that the tag of an event must match.
    pub tag: String,
    /// The senders whose events count, as in the `from` of a plain rule.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<Target>,
    /// The path to the number in the event's data, with `:` between keys.
    pub key: String,
    /// The age in milliseconds beyond which a number no longer counts.
    pub fresh_ms: u64,
    /// The number of fresh values without which no condition on this list is true.
    pub at_least: u32,
}

/// One phase of a rule with phases.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Phase {
    /// The name of the phase.
    pub name: String,
    /// The ways to leave the phase. If several are due, the first one is taken.
    pub transitions: Vec<Transition>,
}

/// A change of phase. The change and its actions are committed in one log entry.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Transition {
    /// The condition for the change.
    pub trigger: Trigger,
    /// The reaction files to render (`do`).
    #[serde(default)]
    pub files: Vec<String>,
    /// The name of the next phase.
    pub to: String,
}

/// The condition for a change of phase.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Trigger {
    /// A condition on the rule's values has held for some time.
    When {
        /// The condition, as a Jinja expression.
        expression: String,
        /// The time in milliseconds for which the condition must hold without a break.
        for_ms: u64,
    },
    /// A matching event has arrived.
    Event {
        /// The glob that the tag must match.
        tag: String,
        /// The senders whose events count, as in the `from` of a plain rule.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        from: Option<Target>,
    },
    /// The phase has lasted for some time.
    After {
        /// The time in milliseconds.
        duration_ms: u64,
    },
}
