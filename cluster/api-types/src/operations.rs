//! Groups a list of jobs by the operations that have opened them, so that a rollout or an adoption
//! takes one row in the command line and the web UI.
//!
//! The grouping is only for display. A caller chooses its own trace, and can therefore make its
//! jobs look like an adoption.

use super::{JobOutcome, JobSummary};
use saltern_wire::JobId;
use saltern_wire::id::WorkflowKind;
use saltern_wire::trace::TraceParent;
use std::collections::BTreeMap;

/// The parent id in the trace of an adoption's jobs, which is the word `adoption` in hexadecimal.
const ADOPTION_PARENT_ID: &str = "61646f7074696f6e";

/// A kind of work that consists of several jobs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum OperationKind {
    /// The application of a plan in waves.
    Rollout,
    /// A state run on the masters.
    Orchestration,
    /// The creation, listing or destruction of machines.
    Machines,
    /// One run of `saltern migrate adopt`.
    Adoption,
}

/// The value that the jobs of one operation have in common.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum OperationKey {
    /// Work that the masters drive, with its own id.
    Driven(OperationKind, JobId),
    /// An adoption, which only the command line drives.
    Adoption {
        /// The user who has run the command.
        user: String,
        /// The `traceparent` of its jobs.
        trace: String,
    },
}

/// An operation, with those of its jobs that a list contains.
#[derive(Debug, Clone, PartialEq)]
pub struct JobGroup<'a> {
    /// The kind of the operation.
    pub kind: OperationKind,
    /// The id of the operation. An adoption has none.
    pub id: Option<JobId>,
    /// The jobs, in the order of the list. There is at least one.
    pub jobs: Vec<&'a JobSummary>,
}

/// One row of a list of jobs.
#[derive(Debug, Clone, PartialEq)]
pub enum JobEntry<'a> {
    /// A job that belongs to no operation.
    Job(&'a JobSummary),
    /// An operation with its jobs.
    Operation(JobGroup<'a>),
}

impl OperationKind {
    /// Returns the words by which messages refer to this kind.
    pub fn noun(self) -> &'static str {
        match self {
            Self::Rollout => "rollout",
            Self::Orchestration => "orchestration",
            Self::Machines => "machine operation",
            Self::Adoption => "adoption",
        }
    }
}

impl OperationKey {
    /// Returns the key of the operation that has opened `job`, or `None` if none has.
    pub fn of(job: &JobSummary) -> Option<Self> {
        let Some(cause) = &job.cause else {
            let trace = job.trace.clone()?;
            let is_adoption = trace.split('-').nth(2) == Some(ADOPTION_PARENT_ID);
            return is_adoption.then(|| Self::Adoption { user: job.user.clone(), trace });
        };

        match cause.workflow() {
            Some((WorkflowKind::Rollout, id)) => Some(Self::Driven(OperationKind::Rollout, id)),
            Some((WorkflowKind::Orchestration, id)) => {
                Some(Self::Driven(OperationKind::Orchestration, id))
            }
            None => cause.rule.runner().map(|id| Self::Driven(OperationKind::Machines, id)),
        }
    }
}

impl JobGroup<'_> {
    /// Returns the number of the jobs that have failed on a minion.
    pub fn failed_jobs(&self) -> usize {
        self.jobs.iter().filter(|job| job.outcome == JobOutcome::Failed).count()
    }
}

/// Returns the trace that marks the jobs of one adoption. `random` tells it from other adoptions.
///
/// Returns `None` if `random` is all zeros.
pub fn adoption_trace(random: [u8; 16]) -> Option<TraceParent> {
    format!("00-{:032x}-{ADOPTION_PARENT_ID}-00", u128::from_be_bytes(random)).parse().ok()
}

/// Groups `jobs` by their operations. An operation takes the position of its first job.
pub fn group_jobs(jobs: &[JobSummary]) -> Vec<JobEntry<'_>> {
    let mut entries = Vec::new();
    let mut positions = BTreeMap::new();
    for job in jobs {
        let Some(key) = OperationKey::of(job) else {
            entries.push(JobEntry::Job(job));
            continue;
        };

        let position = *positions.entry(key).or_insert_with_key(|key| {
            let (kind, id) = match key {
                OperationKey::Driven(kind, id) => (*kind, Some(*id)),
                OperationKey::Adoption { .. } => (OperationKind::Adoption, None),
            };
            entries.push(JobEntry::Operation(JobGroup { kind, id, jobs: Vec::new() }));
            entries.len() - 1
        });
        if let Some(JobEntry::Operation(group)) = entries.get_mut(position) {
            group.jobs.push(job);
        }
    }
    entries
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::event::Cause;
    use saltern_wire::id::AutomationId;
    use saltern_wire::target::Target;
    use serde_json::json;

    fn job() -> JobSummary {
        serde_json::from_value(json!({
            "jid": "20261123000528429535", "fun": "test.ping", "arguments": [],
            "target": Target::glob("*"), "user": "root", "opened": 0, "state": "done",
            "targeted": 1, "returned": 1,
        }))
        .unwrap()
    }

    fn caused_by(rule: &str) -> JobSummary {
        JobSummary { cause: Some(Cause::of(AutomationId(rule.into()))), ..job() }
    }

    fn in_adoption(number: u8) -> JobSummary {
        JobSummary { trace: adoption_trace([number; 16]).map(|trace| trace.to_string()), ..job() }
    }

    #[test]
    fn each_operation_takes_one_entry_where_its_first_job_is() {
        let rollout = "rollout/20261123000712004501";
        let other_trace = format!("00-{}-{}-00", "1".repeat(32), "2".repeat(16));
        let jobs = [
            caused_by(rollout),
            in_adoption(1),
            caused_by("nightly"),
            caused_by(rollout),
            in_adoption(2),
            in_adoption(1),
            JobSummary { trace: Some(other_trace), ..job() },
        ];

        let describe = |entry: &JobEntry<'_>| match entry {
            JobEntry::Job(_) => "job".to_owned(),
            JobEntry::Operation(group) => format!("{} of {}", group.kind.noun(), group.jobs.len()),
        };
        let entries: Vec<String> = group_jobs(&jobs).iter().map(describe).collect();

        assert_eq!(entries, ["rollout of 2", "adoption of 2", "job", "adoption of 1", "job"]);
    }
}
