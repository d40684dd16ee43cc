//! The log entry in which an automation acts.

use super::AutomationId;
use super::schedule::Occurrences;
use super::workflow::WorkflowChange;
use crate::automation::reaction::{ActionSource, SkipReason};
use crate::automation::runner::{ReadStatus, RunnerAction};
use crate::batch::BatchPolicy;
use saltern_wire::crypto::Signed;
use saltern_wire::event::{Cause, Cursor};
use saltern_wire::job::Job;
use saltern_wire::opaque::Opaque;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The maximum number of actions in one step, and of its decisions. It bounds the time for which
/// one log entry occupies the state machine.
pub const STEP_ACTIONS_MAX: usize = 256;

/// The next piece of an automation's work, as the leader computed it. The state machine applies all
/// of it or nothing.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Step {
    /// The automation that takes the step.
    pub id: AutomationId,
    /// The version of the row from which the step was computed. The step is refused if the row has
    /// changed since.
    pub version: u64,
    /// The position up to which the automation has handled all events after this step.
    pub cursor: Cursor,
    /// The changes to the automation's memory. `None` deletes a key.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub memory: BTreeMap<String, Option<Opaque>>,
    /// The decisions about the matching events up to `cursor`, in order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub decisions: Vec<Decision>,
    /// The progress that the step makes, if the state machine has to understand it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub workflow: Option<Box<WorkflowChange>>,
}

/// An automation's decision about one event, or about a condition that became true.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Decision {
    /// The event and the chain of rules that led to it. Everything that the actions cause carries
    /// this value.
    pub cause: Cause,
    /// The reason why the event is skipped. A skipped event has no actions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub skipped: Option<SkipReason>,
    /// The actions to carry out, in order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub actions: Vec<(ActionSource, Action)>,
    /// The occurrences that the decision is about, if the automation is a schedule.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub occurrences: Option<Occurrences>,
}

/// One thing that a step does.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Action {
    /// Opens a job.
    OpenJob {
        /// The job, signed by the leader.
        job: Signed<Job>,
        /// The rules for a batch job.
        batch: Option<BatchPolicy>,
    },
    /// Runs or starts a runner or wheel function.
    Runner(Box<RunnerAction>),
    /// Reports the result of the automation's own runner call, and deletes the automation.
    FinishRunner(Result<Opaque, String>),
    /// Sends one of the cluster's own events, such as `salt/presence/change`.
    SendEvent {
        /// The event's tag.
        tag: String,
        /// The event's data.
        data: Opaque,
    },
    /// Records that a file or an action failed before it could be proposed, with the error message.
    Fail(String),
    /// Like [`Self::FinishRunner`], for a read that has an exit code or messages.
    FinishRead {
        /// The function's return value.
        value: Opaque,
        /// The exit code and the messages.
        status: Box<ReadStatus>,
    },
}
