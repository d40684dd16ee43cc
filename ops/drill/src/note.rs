//! The notes that a drill records while it runs. Each note is one action or observation, and the
//! verdict is derived from the notes alone.
//!
//! Many notes describe canary operations, which are test writes, reads and jobs that the drill
//! sends continuously. The minions that run these jobs are called canaries.
//!
//! All times are milliseconds since the drill began, on the monotonic clock of the program that
//! runs it. The masters' clocks are not used.

use crate::scenario::WorkloadKind;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The outcome of a drill's test write, test read or job submission.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OperationOutcome {
    /// The operation succeeded.
    Done,
    /// The operation was refused for the given reason, and had no effect.
    Refused(String),
    /// The operation may or may not have taken effect. The string is the error that the client saw.
    Unknown(String),
}

impl OperationOutcome {
    /// Returns whether the operation succeeded.
    pub fn is_done(&self) -> bool {
        matches!(self, Self::Done)
    }
}

/// The purpose of a job that a drill submits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum JobKind {
    /// A `test.ping` to all minions that receive test jobs, which measures the round-trip time.
    Ping,
    /// A job that appends its jid to a file on the minion, so that executions can be counted.
    Mark,
    /// A `test.ping` to the minion whose key was revoked, which must not return.
    Revoked,
}

/// A phase of a drill. The phases run in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// The healthy cluster is observed before any fault.
    Steady,
    /// The scenario's faults are injected.
    Injection,
    /// The faults are reverted.
    Undo,
    /// The drill waits for the cluster to become healthy again.
    Recovery,
    /// The final state of every test job is collected from the masters and the minions.
    Tally,
}

impl Phase {
    /// Returns the phase's name for display.
    pub fn name(self) -> &'static str {
        match self {
            Self::Steady => "steady",
            Self::Injection => "injection",
            Self::Undo => "undo",
            Self::Recovery => "recovery",
            Self::Tally => "tally",
        }
    }
}

/// The status of one master, as another master (or the master itself) reported it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ObservedMember {
    /// Whether the reporting master can reach this master.
    pub reachable: bool,
    /// Whether this master is a Raft voter.
    pub votes: bool,
    /// The number of log entries by which this master is behind, if known.
    pub lag: Option<u64>,
    /// Whether this master has stopped participating because its data may be corrupt.
    pub quarantined: bool,
}

/// A piece of a workload that must run exactly once, such as the reaction to one event.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Task {
    /// The name of the task in the report, such as `step 2 of the orchestration`.
    pub name: String,
    /// The lines that would show that the task ran, each as a minion and a line of that minion's
    /// log. Exactly one of them must have been written.
    pub marks: Vec<(String, String)>,
    /// Whether the task may also not have run, because the event for it was never acknowledged.
    pub optional: bool,
}

/// The work that a rule, schedule, orchestration or rollout of a drill had to do.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkloadOutcome {
    /// The tasks, each of which must have run exactly once.
    pub tasks: Vec<Task>,
    /// A description of how the orchestration or rollout ended, if that is not how it had to end.
    pub wrong_end: Option<String>,
}

/// One action or observation of a drill. All times are milliseconds since the drill began.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "note", rename_all = "snake_case")]
pub enum Note {
    /// The start of a phase of the drill.
    Phase {
        /// The time at which the phase began.
        at_ms: u64,
        /// The phase that began.
        phase: Phase,
    },
    /// A fault or change that the drill caused. A lasting fault is noted at its start and again at
    /// its end.
    Fault {
        /// The time at which the fault was requested.
        from_ms: u64,
        /// The time at which the fault ended, or `None` if its end has not been observed.
        to_ms: Option<u64>,
        /// The kind of action, such as `crash`.
        kind: String,
        /// The masters that were affected.
        masters: Vec<String>,
        /// The description of the fault for the report.
        words: String,
    },
    /// A test write of a unique value to the replicated state.
    Write {
        /// The master that the write was sent to.
        master: String,
        /// The time at which the write was sent.
        began_ms: u64,
        /// The time at which the write completed or failed.
        ended_ms: u64,
        /// The written value. Values are unique, and later writes have greater values.
        value: u64,
        /// The outcome of the write.
        end: OperationOutcome,
        /// The index of the write's log entry, if the write was acknowledged.
        entry: Option<u64>,
    },
    /// A consistent test read of the value that the drill's test writes set.
    Read {
        /// The master that the read was sent to.
        master: String,
        /// The time at which the read was sent.
        began_ms: u64,
        /// The time at which the read completed or failed.
        ended_ms: u64,
        /// The value that was read, or 0 if the read failed.
        value: u64,
        /// The outcome of the read.
        end: OperationOutcome,
    },
    /// A job that the drill submitted.
    Job {
        /// The purpose of the job.
        kind: JobKind,
        /// The master that the job was submitted to.
        master: String,
        /// The time at which the job was submitted.
        began_ms: u64,
        /// The time at which the submission was acknowledged or failed.
        acked_ms: u64,
        /// The job's id, if the submission was acknowledged.
        jid: Option<String>,
        /// The outcome of the submission.
        end: OperationOutcome,
        /// The minions that the job targeted.
        targeted: Vec<String>,
        /// The time at which all returns had been seen, or `None` if some were still missing.
        settled_ms: Option<u64>,
    },
    /// One master's view of the cluster.
    Status {
        /// The time at which the status was received.
        at_ms: u64,
        /// The master that reported the status.
        by: String,
        /// The leader according to that master, if there is one.
        leader: Option<String>,
        /// The Raft term according to that master.
        term: u64,
        /// Whether the reporting master is in contact with a majority.
        quorum: bool,
        /// The status of each master, by name.
        members: BTreeMap<String, ObservedMember>,
    },
    /// A master's failure to respond to a request for the cluster status.
    Silent {
        /// The time at which the request failed.
        at_ms: u64,
        /// The master that did not respond.
        master: String,
    },
    /// A minion's connection to a master, or its disconnection from it.
    Moved {
        /// The time at which the change was observed.
        at_ms: u64,
        /// The minion that connected or disconnected.
        minion: String,
        /// The master at which the change was observed.
        master: String,
        /// Whether the minion is now connected to that master.
        attached: bool,
    },
    /// The hash of a master's replicated state at one log index. All masters must have the same
    /// hash there.
    Hash {
        /// The time at which the hash was received.
        at_ms: u64,
        /// The master that reported the hash.
        master: String,
        /// The log index that the hash belongs to.
        entry: u64,
        /// The 64-bit hash in hexadecimal.
        hash: String,
    },
    /// A measurement of the free space on a master's disk.
    FreeSpace {
        /// The time of the measurement.
        at_ms: u64,
        /// The master whose disk was measured.
        master: String,
        /// The free space as a percentage of the master's configured disk reserve. At 100, exactly
        /// the reserve is free.
        percent: u64,
    },
    /// The deliberate rejection of a minion's key.
    Revoked {
        /// The time at which the rejection was acknowledged.
        at_ms: u64,
        /// The minion whose key was rejected.
        minion: String,
        /// The time at which the drill began to accept the key again.
        until_ms: Option<u64>,
    },
    /// An observation that a master still had a session with a minion whose key was rejected.
    Served {
        /// The time of the observation.
        at_ms: u64,
        /// The master that had the session.
        master: String,
        /// The minion whose key was rejected.
        minion: String,
    },
    /// One master's record of a job at the end of the drill.
    JobRecord {
        /// The job's id.
        jid: String,
        /// The master whose record this is.
        master: String,
        /// Whether the master has a record of the job at all.
        known: bool,
        /// The minions that returned.
        returned: Vec<String>,
        /// The minions in `returned` on which the job failed, each with the job's output.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        failed: Vec<(String, String)>,
        /// The minions that did not return, each with the reason that the master has recorded.
        missing: Vec<(String, String)>,
        /// The minions in `missing` whose job has the status `interrupted`.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        interrupted: Vec<String>,
    },
    /// A minion's own record of how often it ran each of the drill's test jobs.
    Ran {
        /// The minion that ran the test jobs.
        minion: String,
        /// The number of executions, by jid or by the line that a task of a workload writes.
        jobs: BTreeMap<String, u64>,
        /// The error, if the minion's record could not be read.
        failed: Option<String>,
    },
    /// The end of a rule, schedule, orchestration or rollout that the drill started.
    Workload {
        /// The kind of automation.
        kind: WorkloadKind,
        /// The time at which it had been started.
        began_ms: u64,
        /// The time at which the drill stopped following it.
        ended_ms: u64,
        /// The work that it had to do, or the reason why it cannot be checked.
        outcome: Result<WorkloadOutcome, String>,
    },
    /// The end of a guarded run that blocked a host's new connections to the masters.
    LockedOut {
        /// The time at which the run returned, or at which the drill stopped waiting for it.
        at_ms: u64,
        /// The minion whose host was locked out.
        minion: String,
        /// The time from submitting the run until the host reported its undo, in milliseconds.
        /// `None` if the host reported no undo.
        undone_ms: Option<u64>,
        /// The descriptions of everything that falls short of a full recovery.
        problems: Vec<String>,
    },
    /// The result of restoring a backup into a scratch cluster and comparing it with the real one.
    Restored {
        /// The time at which the comparison finished.
        at_ms: u64,
        /// The duration of the backup, restore and comparison, in milliseconds.
        took_ms: u64,
        /// The amounts of data that were compared, such as `12 keys`.
        compared: Vec<String>,
        /// The descriptions of all differences.
        differs: Vec<String>,
    },
    /// The cluster's failure to become healthy again in time after the faults were undone.
    Unwell {
        /// The time at which the drill stopped waiting.
        at_ms: u64,
        /// The description of the remaining problem.
        words: String,
    },
    /// A remark for the reader of the report.
    Remark {
        /// The time of the remark.
        at_ms: u64,
        /// The text of the remark.
        words: String,
    },
}
