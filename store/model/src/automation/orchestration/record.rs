//! An orchestration as the replicated state stores it, and the changes that the leader proposes.
//!
//! The state machine does not run states. It stores the compiled states and the *journal*, which
//! holds the outcome of every call that they have made. Only the leader reads the two.

use super::{OrchestrationStep, OrchestrationSummary};
use crate::automation::step::Action;
use crate::message::Message;
use crate::rollout::record::{RolloutSpec, Wave};
use saltern_wire::crypto::PublicKey;
use saltern_wire::event::Cursor;
use saltern_wire::fetch::Revisions;
use saltern_wire::opaque::Opaque;
use saltern_wire::runner::{Control, Form, RunnerCall};
use saltern_wire::{JobId, LogicalTime, Value};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The state ID that stands for every state in [`OrchestrationRecord::marks`], as in Salt.
pub const ALL_STATES: &str = "__all__";

/// The facts about a new orchestration that the state machine cannot read from its runner call.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct OrchestrationStart {
    /// The way in which the call gives the states.
    pub form: Form,
    /// The name under which operators see the orchestration.
    pub name: String,
    /// Whether the orchestration is a dry run.
    pub test: bool,
    /// The revisions of files and pillar with which the orchestration starts.
    pub revisions: Revisions,
}

/// The input of an orchestration. It is stored until the orchestration ends.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct OrchestrationRequest {
    /// The runner call that started the orchestration.
    pub call: RunnerCall,
    /// The revisions of files and pillar for the next jobs and children. They are those of the
    /// start, until a step calls `fileserver.update`.
    pub revisions: Revisions,
}

/// The progress of an orchestration, without its steps.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct OrchestrationRecord {
    /// The part that operators see.
    pub summary: OrchestrationSummary,
    /// The way in which the states were given, which decides the shape of the result.
    pub form: Form,
    /// The length of the chain of orchestrations that ends with this one.
    pub depth: u32,
    /// The position in the events at which the orchestration started.
    pub began: Cursor,
    /// The errors that kept the orchestration from starting.
    pub errors: Vec<String>,
    /// The [`OrchestrationChange::stamp`] of the latest change, or the index of a later log entry
    /// that has changed the revisions.
    pub stamp: u64,
    /// The id of the data key that encrypts the compiled states.
    pub key: Option<PublicKey>,
    /// The number of stored parts of the compiled states.
    pub parts: u32,
    /// Whether all parts are stored. From then on, the files are never rendered again.
    pub is_compiled: bool,
    /// The number of entries in the journal.
    pub journal_len: u32,
    /// The number of stored results of states.
    pub results: u32,
    /// The total size of those results, in bytes.
    pub result_bytes: u64,
    /// The positions of the running steps.
    pub running: BTreeSet<u32>,
    /// The batch jobs and orchestrations that were paused together with this orchestration.
    pub paused_with: Vec<JobId>,
    /// The states before which the run waits or ends, by their ID or [`ALL_STATES`].
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub marks: BTreeMap<String, Mark>,
}

/// A call of `state.pause`, `state.resume` or `state.soft_kill`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ControlRequest {
    /// The id of the orchestration.
    pub jid: JobId,
    /// The instruction.
    pub control: Control,
    /// The ID of the state that the instruction is about, or [`ALL_STATES`].
    pub state_id: String,
    /// The length of a pause, or `None` if it lasts until it is taken back.
    pub duration_seconds: Option<u32>,
}

/// A pause or a soft kill that takes effect when the run reaches a state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mark {
    /// Whether the run ends. Otherwise it waits.
    pub is_kill: bool,
    /// The length of the wait, or `None` if it lasts until the mark is removed.
    pub duration_seconds: Option<u32>,
    /// The number of states that had finished when the mark was set. It does not apply to them.
    pub results_before: u32,
}

/// The stored form of one step.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct StepRecord {
    /// The part that operators see. Its `waits_for` is filled in when the step is read.
    pub step: OrchestrationStep,
    /// The position in the events at which the step started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub began: Option<Cursor>,
    /// The call that the step has started, until its outcome is in the journal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wait: Option<Wait>,
    /// The jobs and runner calls of `wait` that the state machine has refused, with the reasons.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub refusals: Vec<(JobId, Message)>,
}

/// A call that a step has started.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Wait {
    /// A job is open.
    Job {
        /// The id of the job.
        jid: JobId,
        /// The cluster time at which the step stops waiting.
        deadline: Option<LogicalTime>,
    },
    /// Runner calls or a rollout are in progress. Each item has the id and the function of one.
    Runners(Vec<(JobId, String)>),
    /// The step reads events.
    Event {
        /// The glob that the tag must match.
        tag: String,
        /// The position up to which `seen` covers the events.
        cursor: Cursor,
        /// The ids whose event has arrived.
        seen: Vec<Value>,
        /// Whether events were deleted before the step had read them.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        has_gap: bool,
        /// The first few ids whose event is missing.
        missing: Vec<String>,
        /// The number of ids whose event is missing.
        missing_count: u32,
        /// The cluster time at which the wait began.
        since: LogicalTime,
        /// The cluster time at which the step fails.
        until: LogicalTime,
    },
    /// The step waits for its next attempt.
    Retry {
        /// The cluster time of the attempt.
        until: LogicalTime,
    },
}

/// The progress that an orchestration makes in one log entry.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct OrchestrationChange {
    /// A random number, by which the leader recognises that this change was applied.
    pub stamp: u64,
    /// The id of the data key of `parts`, if they are the first ones. They replace whatever an
    /// earlier leader had begun to store.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<PublicKey>,
    /// The next parts of the compiled states.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub parts: Vec<SealedPart>,
    /// Whether the compiled states are complete after this change.
    pub is_compiled: bool,
    /// The next entries of the journal.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub journal: Vec<String>,
    /// The steps that change.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub steps: Vec<StepUpdate>,
    /// The results of the states that have finished, in order.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub results: Vec<StateEntry>,
    /// The jobs whose deadline has passed. No further minion may start them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub abandoned: Vec<JobId>,
    /// The reason why the leader cannot continue.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub blocked: Option<String>,
    /// The end of the orchestration, if this is its last change.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ending: Option<Ending>,
    /// The rollout that the last of `steps` starts, as a child of the orchestration.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rollout: Option<Box<RolloutStart>>,
}

/// A rollout that a step starts.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RolloutStart {
    /// The plan and the options.
    pub spec: RolloutSpec,
    /// The waves.
    pub waves: Vec<Wave>,
}

/// A piece of the encrypted compiled states.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SealedPart(#[serde(with = "serde_bytes")] pub Vec<u8>);

/// The new state of one step, and the actions with which its next call starts.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct StepUpdate {
    /// The position of the step, counted from 0.
    pub position: u32,
    /// The step after this change.
    pub record: StepRecord,
    /// The actions, each with the id under which `record.wait` lists it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub actions: Vec<(JobId, Action)>,
}

/// The result of one state.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct StateEntry {
    /// The state's key in Salt's return value.
    pub tag: String,
    /// The state's entry in Salt's return value.
    pub entry: Opaque,
    /// The event that the state's `fire_event` asks for. It is sent, but not stored here.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub event: Option<StateEvent>,
}

/// The event that reports the result of one state.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct StateEvent {
    /// The event's tag.
    pub tag: String,
    /// The event's data.
    pub data: Opaque,
    /// The ID of the state, for the event's cause.
    pub step: String,
}

/// The way in which the leader ends an orchestration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Ending {
    /// The run is over, and no state has failed.
    Succeeded,
    /// The run is over, and the message names the first state that failed.
    Failed(String),
    /// No state has run, because of these errors.
    Invalid(Vec<String>),
    /// The leader cannot continue the run, for this reason.
    Stopped(String),
}
