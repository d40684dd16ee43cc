//! Operations, in which the cluster creates, changes or lists machines.
//!
//! An operation is a runner call with one task for each machine. It continues when a master or the
//! client dies. Operations that name the same machine run one after the other.

use super::{Instance, MachineId, ProviderRef};
use crate::message::Message;
use saltern_wire::cloud::{MachineSpec, NAME_LEN_MAX, NameError, is_host_name, parse_name};
use saltern_wire::{JobId, LogicalTime, MinionId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The maximum number of machines in one request. Each step of an operation stores all its tasks.
pub const REQUEST_MACHINES_MAX: usize = 1000;

/// The number of new machines above which a map has to be confirmed.
pub const UNCONFIRMED_MACHINES_MAX: usize = 100;

/// The maximum size of a request, in bytes of JSON. Its machines and their ids must fit into a job.
const REQUEST_BYTES_MAX: usize = 192 * 1024;

/// The longest time for which an operation waits for a machine to enrol, in milliseconds. The
/// machine's enrolment secret expires after the same time.
pub const WAIT_MS_MAX: u64 = 24 * 3600 * 1000;

/// A request to create the machines that do not exist yet.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Apply {
    /// The machines.
    pub machines: Vec<MachineSpec>,
    /// The label of the machines. An existing machine must already have this label.
    #[serde(default)]
    pub island: Option<String>,
    /// Whether to report what would be created, and create nothing.
    #[serde(default)]
    pub test: bool,
    /// Whether to ask the providers for one machine at a time.
    #[serde(default)]
    pub serial: bool,
    /// The time for which to wait for each machine to enrol, in milliseconds. With 0, a machine
    /// counts as created as soon as its provider has confirmed it.
    #[serde(default)]
    pub wait_ms: u64,
    /// The number of new machines above which the operation fails before it creates any.
    #[serde(default)]
    pub new_machines_max: Option<usize>,
}

/// The work that an operation is asked to do.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum MachineRequest {
    /// Creates machines.
    Apply(Apply),
    /// Destroys these machines, and deletes their keys.
    Destroy(Vec<MinionId>),
    /// Starts these machines.
    Start(Vec<MinionId>),
    /// Shuts down these machines.
    Stop(Vec<MinionId>),
    /// Lists the instances of all providers, and updates the machines and the orphans.
    Query,
    /// Removes these orphans, if a new listing confirms them.
    Prune(Vec<MachineId>),
    /// Records these unrecorded instances as machines, if a new listing confirms them.
    Record(Vec<MachineId>),
    /// Removes these machines from the cluster's records without asking their providers. Their
    /// instances and their keys stay.
    Forget(Vec<MinionId>),
    /// Makes this running operation give up its tasks. Requests that are already on their way to a
    /// provider are completed. A second cancellation stops waiting for their results.
    Cancel(JobId),
}

/// The reason why a [`MachineRequest`] is invalid.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum RequestError {
    /// The request has this number of machines, which is none or too many.
    #[error("the request names {0} machines; name 1 to {REQUEST_MACHINES_MAX} at a time")]
    Count(usize),
    /// The request is too large or nested too deeply.
    #[error(
        "the request is larger than {REQUEST_BYTES_MAX} bytes or is nested too deeply; split the \
         map, or move common keys into a profile"
    )]
    Size,
    /// This name of a machine is not a host name.
    #[error(transparent)]
    Name(#[from] NameError),
    /// This name of an island is not valid.
    #[error(
        "invalid island {0:?}; use at most {NAME_LEN_MAX} letters, digits, hyphens and dots, as in \
         a host name"
    )]
    Island(String),
    /// This machine is named more than once, perhaps in different case.
    #[error("the machine {0} is named twice; remove or rename one of them")]
    Twice(String),
    /// The first machine requires the second, which is not in the request.
    #[error("{0} requires {1}, which is not in the map; add it, or remove it from `requires`")]
    UnknownRequirement(MinionId, MinionId),
    /// The requirements of this machine lead to a cycle.
    #[error("the `requires` of {0} lead to a cycle; remove one of them")]
    Cycle(MinionId),
    /// This time to wait, in milliseconds, is too long.
    #[error("cannot wait {0} ms for machines to enrol; wait for at most 24 hours")]
    Wait(u64),
}

impl MachineRequest {
    /// Returns the name of the request in the audit log. A request through the API also has it as
    /// its function in events.
    pub fn function(&self) -> &'static str {
        match self {
            Self::Apply(apply) if apply.test => "machine.plan",
            Self::Apply(_) => "machine.apply",
            Self::Destroy(_) => "machine.destroy",
            Self::Start(_) => "machine.start",
            Self::Stop(_) => "machine.stop",
            Self::Query => "machine.query",
            Self::Prune(_) => "machine.prune",
            Self::Record(_) => "machine.record",
            Self::Forget(_) => "machine.forget",
            Self::Cancel(_) => "machine.cancel",
        }
    }

    /// Returns the names or ids that the request lists, in its order.
    pub fn subjects(&self) -> Vec<String> {
        match self {
            Self::Apply(apply) => apply.machines.iter().map(|spec| spec.name.to_string()).collect(),
            Self::Destroy(names) | Self::Start(names) | Self::Stop(names) | Self::Forget(names) => {
                names.iter().map(MinionId::to_string).collect()
            }
            Self::Prune(ids) | Self::Record(ids) => ids.iter().map(MachineId::to_string).collect(),
            Self::Cancel(jid) => vec![jid.to_string()],
            Self::Query => Vec::new(),
        }
    }

    /// Returns the details of the request if it creates or plans machines.
    pub fn as_apply(&self) -> Option<&Apply> {
        if let Self::Apply(apply) = self { Some(apply) } else { None }
    }

    /// Makes all checks that need neither the cluster's state nor the profiles.
    ///
    /// Fails with the first problem that it finds.
    pub fn check(&self) -> Result<(), RequestError> {
        let subjects = self.subjects();
        if *self != Self::Query && !(1..=REQUEST_MACHINES_MAX).contains(&subjects.len()) {
            return Err(RequestError::Count(subjects.len()));
        }

        let mut seen = BTreeSet::new();
        for subject in subjects {
            if !seen.insert(subject.to_ascii_lowercase()) {
                return Err(RequestError::Twice(subject));
            }
        }
        self.as_apply().map_or(Ok(()), Apply::check)
    }
}

impl Apply {
    fn check(&self) -> Result<(), RequestError> {
        let json = serde_json::to_value(self).map_err(|_| RequestError::Size)?;
        if saltern_wire::value::check_depth([&json]).is_err()
            || json.to_string().len() > REQUEST_BYTES_MAX
        {
            return Err(RequestError::Size);
        }
        if self.wait_ms > WAIT_MS_MAX {
            return Err(RequestError::Wait(self.wait_ms));
        }
        if let Some(island) = self.island.as_ref().filter(|island| !is_host_name(island)) {
            return Err(RequestError::Island(excerpt(island)));
        }
        for spec in &self.machines {
            parse_name(spec.name.as_str())?;
        }
        self.check_requirements()
    }

    /// Checks that the machines can be created in some order.
    fn check_requirements(&self) -> Result<(), RequestError> {
        let names: BTreeSet<&MinionId> = self.machines.iter().map(|spec| &spec.name).collect();
        for spec in &self.machines {
            if let Some(unknown) = spec.requires.iter().find(|name| !names.contains(name)) {
                return Err(RequestError::UnknownRequirement(spec.name.clone(), unknown.clone()));
            }
        }

        // Each round removes the machines that require none of the remaining ones.
        let mut remaining = names;
        while let Some(first) = remaining.first().copied() {
            let count_before = remaining.len();
            for spec in &self.machines {
                if !spec.requires.iter().any(|name| remaining.contains(name)) {
                    remaining.remove(&spec.name);
                }
            }
            if remaining.len() == count_before {
                return Err(RequestError::Cycle(first.clone()));
            }
        }
        Ok(())
    }
}

fn excerpt(text: &str) -> String {
    text.chars().take(80).collect()
}

/// The progress or the result of an operation on machines.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Operation {
    /// The id of the operation, which is that of its runner call.
    pub jid: JobId,
    /// The name of the user who started the operation.
    pub user: String,
    /// The work that was requested.
    pub request: MachineRequest,
    /// The cluster time at which the operation started.
    pub started: LogicalTime,
    /// The stage that the operation has reached.
    pub stage: OperationStage,
    /// One task for each requested machine, in the order of the request. A finished query has one
    /// for each machine of the cluster.
    pub tasks: Vec<MachineTask>,
    /// The failures that belong to no single machine, such as a provider that could not be listed.
    pub errors: Vec<Message>,
    /// Remarks for the operator, such as keys of a profile that have no effect.
    pub notes: Vec<Message>,
}

impl Operation {
    /// Returns whether the operation has ended.
    pub fn is_finished(&self) -> bool {
        self.stage == OperationStage::Finished
    }

    /// Returns whether any part of the operation has failed so far.
    pub fn has_failed(&self) -> bool {
        !self.errors.is_empty() || self.tasks.iter().any(|task| task.status == TaskStatus::Failed)
    }
}

/// The stage of an operation on machines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum OperationStage {
    /// The operation waits for an earlier one that names the same machines.
    Queued,
    /// The cloud minions are validating profiles and listing providers.
    Inspecting,
    /// The tasks are being carried out.
    Running,
    /// The operation has ended.
    Finished,
}

/// The work of an operation on one machine.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct MachineTask {
    /// The name of the machine.
    pub name: MinionId,
    /// The id in the machine's tag.
    pub id: MachineId,
    /// The provider of the machine, once it is known.
    pub provider: Option<ProviderRef>,
    /// The progress or the result of the task.
    pub status: TaskStatus,
    /// The reason why the task has failed or is waiting.
    pub comment: Option<Message>,
    /// The machine's instances. For a destroyed machine, these are the ones that it had.
    pub instances: Vec<Instance>,
}

/// The progress or the result of an operation's work on one machine.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum TaskStatus {
    /// The task has not begun, or waits for its next attempt.
    Waiting,
    /// The cloud minion is asking the provider.
    Requesting,
    /// The instance exists, and the task waits for its minion to enrol.
    Enrolling,
    /// The requested change has been made. In a plan, it would be made.
    Changed,
    /// No change was needed.
    Unchanged,
    /// The task has failed.
    Failed,
    /// The task was not attempted, because another part of the request is invalid.
    Skipped,
}

impl TaskStatus {
    /// Returns whether the task has ended.
    pub fn is_final(self) -> bool {
        !matches!(self, Self::Waiting | Self::Requesting | Self::Enrolling)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// Checks a request for machines, each given as its name and the names that it requires.
    fn check(machines: &[(&str, &[&str])]) -> Result<(), RequestError> {
        let specs: Vec<_> = (machines.iter())
            .map(|(name, requires)| json!({"name": name, "profile": "web", "requires": requires}))
            .collect();
        let request = json!({"apply": {"machines": specs}});
        serde_json::from_value::<MachineRequest>(request).expect("a request").check()
    }

    #[test]
    fn names_that_differ_only_in_case_are_the_same_machine() {
        assert_eq!(check(&[("a", &[]), ("A", &[])]), Err(RequestError::Twice("A".into())));
    }

    #[test]
    fn requirements_must_be_in_the_map_and_have_no_cycle() {
        assert_eq!(check(&[("a", &["b"]), ("b", &["c"]), ("c", &[])]), Ok(()));
        assert!(matches!(check(&[("a", &["b"])]), Err(RequestError::UnknownRequirement(..))));
        assert!(matches!(check(&[("a", &["b"]), ("b", &["a"])]), Err(RequestError::Cycle(_))));
    }
}
