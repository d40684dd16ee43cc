//! Automations: work that the cluster does by itself, exactly once (promise P14).
//!
//! The state machine cannot render a template or sign a job. The leader therefore computes what an
//! automation does next, and the state machine decides whether that result still counts.
//!
//! ```text
//!   row     Automation { id, definition, version, cursor } and its memory
//!   leader  reads the row and the events after its cursor ─▶ Step
//!   apply   the version differs: refused, and nothing changes
//!           otherwise: all actions, the new cursor and the new memory, in this one log entry
//! ```
//!
//! The version is the only fence. Every step, pause and edit changes it, so of two steps that were
//! computed from the same row, at most one has any effect.

mod check;
mod config;
pub mod definition;
pub mod orchestration;
pub mod peers;
pub mod reaction;
pub mod returner;
pub mod runner;
pub mod runner_response;
pub mod schedule;
pub mod senders;
pub mod step;
pub mod window;
pub mod workflow;

pub use check::{DEFINITIONS_MAX, DefinitionError, check_definitions, is_outside_log};
pub use config::{CONFIG_KEYS, PRESENCE, default_grant, parse, to_config};
pub use definition::{Definition, DefinitionKind};
pub use saltern_wire::id::AutomationId;
pub use step::Step;

use crate::message::Message;
use reaction::SkipReason;
use saltern_wire::event::Cursor;
use saltern_wire::{JobId, LogicalTime};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// The time for which an automation counts as failing after its last failure, unless its jobs
/// succeed again before that. It is long enough for an alert to fire and for an operator to look.
pub const FAILING_PERIOD: Duration = Duration::from_secs(15 * 60);

/// The user name of the jobs and runner calls that rules cause, as in Salt.
pub const REACTOR_USER: &str = "Reactor";

/// Returns the user name of a job or runner call that has this `cause`.
pub fn user_of(cause: &saltern_wire::event::Cause) -> &str {
    match &cause.step {
        Some(step) => &step.user,
        None if cause.due_ms.is_some() => schedule::SCHEDULE_USER,
        None => REACTOR_USER,
    }
}

/// An automation as the replicated state stores it, without its memory.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Automation {
    /// The automation's name, task and permissions.
    pub definition: Definition,
    /// The log index of the row's last change. A step counts only if it names this version.
    pub version: u64,
    /// The position of the first event that the automation could handle. Earlier events happened
    /// before it was defined, or before the cluster was restored.
    pub began: Cursor,
    /// The position up to which the automation has handled all events.
    pub cursor: Cursor,
    /// The cursor that a returner had before a restore, until it has told its destination about
    /// the gap between that position and `began`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gap_after: Option<Cursor>,
    /// The pause, or `None` if the automation is active.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub paused: Option<Pause>,
    /// The totals of the automation's work since it was defined.
    pub counts: Counts,
    /// The automation's most recent failure.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_error: Option<LastError>,
}

/// The record of why an automation is paused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Pause {
    /// The cluster time at which the automation was paused.
    pub since: LogicalTime,
    /// The cause of the pause.
    pub reason: PauseReason,
}

/// The cause of a pause.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum PauseReason {
    /// The named operator paused the automation. It continues at its cursor when it is resumed.
    Operator(String),
    /// The automation reacted to too many events that rules had caused. It continues at its cursor
    /// when it is resumed.
    Loop,
}

/// The totals of an automation's work.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Counts {
    /// The number of actions that were carried out.
    pub acted: u64,
    /// The number of actions and reaction files that failed. A job that did not succeed on one or
    /// more of its minions counts once here, and also in `acted`.
    pub failed: u64,
    /// The number of matching events that were skipped, by reason.
    pub skipped: BTreeMap<SkipReason, u64>,
}

/// The most recent failure of an automation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LastError {
    /// The cluster time of the failure.
    pub time: LogicalTime,
    /// The event that the automation was handling.
    pub event: Cursor,
    /// The error message.
    pub message: Message,
    /// The id of the job, if the failure is that a job did not succeed on a minion.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job: Option<JobId>,
    /// Whether later jobs of the automation have succeeded on the minions on which its jobs had
    /// failed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_resolved: bool,
}

impl LastError {
    /// Creates the record of an unresolved failure that names no job.
    pub fn new(time: LogicalTime, event: Cursor, message: Message) -> Self {
        Self { time, event, message, job: None, is_resolved: false }
    }

    /// Returns whether the failure makes its automation count as failing at the time `now`.
    pub fn is_current(&self, now: LogicalTime) -> bool {
        !self.is_resolved && now.since(self.time) < FAILING_PERIOD
    }
}
