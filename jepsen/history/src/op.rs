//! The kinds of operation in a history: one variant for each action of a client, each fault event,
//! and each final read of a run.
//!
//! A variant's fields are serialized as `k` (the subject), `v` and `v2` (the arguments) and `r`
//! (the observed result). A third-party checker can therefore read a history without knowing
//! Saltern.

use crate::occurrences::Fact;
use crate::overlap::Execution;
use crate::reactions::Reaction;
use saltern_wire::Value;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The kind of an operation in a test history, with its arguments and its observed result.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "f", rename_all = "snake_case")]
pub enum Op {
    /// A client submitted a job. All retries use the same request id and count as one operation.
    Submit {
        /// The unique name of the submission. The job writes it to the disk of every minion that
        /// starts the job.
        #[serde(rename = "k")]
        token: String,
        /// The job that was submitted.
        #[serde(rename = "v")]
        job: ExpectedJob,
        /// The job id, or `None` if no attempt returned one.
        #[serde(rename = "r")]
        jid: Option<String>,
    },
    /// A client accepted, rejected or deleted a minion's key.
    Decide {
        /// The id of the minion that owns the key.
        #[serde(rename = "k")]
        minion: String,
        /// The decision: `accept`, `reject` or `delete`.
        #[serde(rename = "v")]
        decision: String,
        /// Whether the key's state changed. False if there was no key to which the decision
        /// applied.
        #[serde(rename = "r")]
        changed: bool,
    },
    /// A client made a minion send a value to the mine. The operation succeeded if a master
    /// confirmed that the value is committed.
    MineSend {
        /// The id of the minion that sent the value.
        #[serde(rename = "k")]
        minion: String,
        /// The value sent. It increases with every send.
        #[serde(rename = "v")]
        counter: u64,
    },
    /// A consistent (linearizable) read of one job.
    ReadJob {
        /// The id of the job that was read.
        #[serde(rename = "k")]
        jid: String,
        /// The job as the master returned it, or `None` if the master has no such job.
        #[serde(rename = "r")]
        job: Option<ObservedJob>,
    },
    /// A consistent (linearizable) read of the states of all minion keys.
    ReadKeys {
        /// The state of each key, by minion id.
        #[serde(rename = "r")]
        keys: BTreeMap<String, String>,
    },
    /// A read of one minion's value in the mine.
    ReadMine {
        /// The id of the minion whose value was read.
        #[serde(rename = "k")]
        minion: String,
        /// Whether a majority confirmed the read. If not, the value is only guaranteed to be at
        /// least as new as this client's earlier reads.
        #[serde(rename = "v")]
        consistent: bool,
        /// The value read, or `None` if the mine had none.
        #[serde(rename = "r")]
        counter: Option<u64>,
    },
    /// A new minion presented its key to a master for the first time, which adds the key to the set
    /// of keys.
    ///
    /// The operation succeeded if the master replied with the key's state. A master only does so
    /// once the key is committed.
    Enrol {
        /// The id of the new minion.
        #[serde(rename = "k")]
        minion: String,
        /// The master that the minion connected to.
        #[serde(rename = "v")]
        master: String,
    },
    /// A minion proved its key to a master, and the master replied whether the key is accepted.
    Authenticate {
        /// The id of the minion that authenticated.
        #[serde(rename = "k")]
        minion: String,
        /// The master that the minion connected to.
        #[serde(rename = "v")]
        master: String,
        /// Whether the master was cut off from the majority during the operation. Such a master may
        /// admit minions based on its last known key states.
        #[serde(rename = "v2")]
        apart: bool,
        /// Whether the master treated the key as accepted.
        #[serde(rename = "r")]
        accepted: bool,
    },
    /// A client wrote a register. Each register has a single writer, and its value increases with
    /// every write.
    SetRegister {
        /// The name of the register.
        #[serde(rename = "k")]
        register: String,
        /// The value written.
        #[serde(rename = "v")]
        value: u64,
    },
    /// A read of all registers (named test counters) at a single Raft log index.
    ReadRegisters {
        /// The consistency level that the client requested.
        #[serde(rename = "v")]
        mode: ReadMode,
        /// The minimum revision (Raft log index) that the client required the master to have
        /// applied, or 0 for none.
        #[serde(rename = "v2")]
        at_least: u64,
        /// Whether the master marked its response as possibly stale.
        stale: bool,
        /// The values read, by register name.
        #[serde(rename = "r")]
        values: BTreeMap<String, u64>,
    },
    /// A read of all registers (named test counters) from one master at the end of the run.
    FinalRegisters {
        /// The master's values, by register name.
        #[serde(rename = "r")]
        values: BTreeMap<String, u64>,
    },
    /// A client appended one element to several lists atomically.
    ///
    /// A list is the sequence of jobs of one minion, and an append is one job that targets several
    /// minions. All lists are empty at the start of a round.
    Append {
        /// The number of the round. Lists of different rounds are independent.
        #[serde(rename = "k")]
        round: u64,
        /// The element appended. It is unique within the round.
        #[serde(rename = "v")]
        element: u64,
        /// The names of the lists that were appended to.
        #[serde(rename = "v2")]
        lists: BTreeSet<String>,
        /// The id of the appending job, or `None` if no attempt returned one.
        #[serde(rename = "r")]
        jid: Option<String>,
    },
    /// A consistent read, at a single Raft log index, of all lists of one round of the list-append
    /// test. A list is the sequence of jobs of one minion. A list that is absent from the result is
    /// empty.
    ReadLists {
        /// The number of the round whose lists were read.
        #[serde(rename = "k")]
        round: u64,
        /// The elements of each list, oldest first, by list name.
        #[serde(rename = "r")]
        lists: BTreeMap<String, Vec<u64>>,
    },
    /// A read, from one master at the end of the run, of all lists of one round of the list-append
    /// test.
    FinalLists {
        /// The number of the round whose lists were read.
        #[serde(rename = "k")]
        round: u64,
        /// The elements of each list, oldest first, by list name.
        #[serde(rename = "r")]
        lists: BTreeMap<String, Vec<u64>>,
    },
    /// The new-job events that one event stream delivered between opening and closing.
    Stream {
        /// The master that served the stream.
        #[serde(rename = "k")]
        master: String,
        /// Whether the stream reported that it had dropped events.
        #[serde(rename = "v")]
        lagged: bool,
        /// The Raft log index and jid of each new job, in the order of delivery.
        #[serde(rename = "r")]
        jobs: Vec<(u64, String)>,
    },
    /// A minion of the simulated fleet connected to a master, or lost its master.
    Works {
        /// The id of the minion.
        #[serde(rename = "k")]
        minion: String,
        /// The minion's current master, or `None` if it has none.
        #[serde(rename = "r")]
        master: Option<String>,
    },
    /// The client that monitors the masters saw a master acting as leader.
    Leads {
        /// The name of the leader.
        #[serde(rename = "k")]
        master: String,
        /// The Raft term in which the master leads.
        #[serde(rename = "v")]
        term: u64,
    },
    /// The nemesis injected a fault.
    Strike {
        /// A description of the fault.
        #[serde(rename = "k")]
        strike: String,
        /// The processes that the fault killed or gave an error. Their work in progress may have
        /// been interrupted.
        #[serde(rename = "v")]
        victims: BTreeSet<String>,
    },
    /// A process was restarted. The operation failed if the process did not come up.
    Restart {
        /// The name of the restarted master or minion.
        #[serde(rename = "k")]
        member: String,
        /// The output and exit status of the process, if it did not come up.
        #[serde(rename = "r")]
        cause: Option<String>,
    },
    /// A master kept running although it had to read data that `saltern-master check` reports as
    /// corrupt.
    RanCorrupt {
        /// The name of the master.
        #[serde(rename = "k")]
        master: String,
        /// A description of the damage to the master's data, and the output of
        /// `saltern-master check`.
        #[serde(rename = "r")]
        cause: String,
    },
    /// A phase of the run began.
    Phase {
        /// The name of the phase.
        #[serde(rename = "k")]
        phase: String,
    },
    /// The number of times that a minion started a job, read from the minion's disk at the end of
    /// the run.
    Started {
        /// The unique name of the submission that created the job.
        #[serde(rename = "k")]
        token: String,
        /// The id of the minion.
        #[serde(rename = "v")]
        minion: String,
        /// The number of times that the minion started the job.
        #[serde(rename = "r")]
        times: u64,
    },
    /// The periods in which minions ran a batched job, collected from their records at the end of
    /// the run.
    BatchRan {
        /// The unique name of the submission that created the job.
        #[serde(rename = "k")]
        token: String,
        /// The size of the batch, in minions.
        #[serde(rename = "v")]
        size: u64,
        /// One entry for each time that a minion started the job.
        #[serde(rename = "r")]
        executions: Vec<Execution>,
    },
    /// An operator or a minion sent an event.
    SendEvent {
        /// The unique name of the event.
        #[serde(rename = "k")]
        event: String,
        /// The reactions that the event must cause.
        #[serde(rename = "v")]
        expected: BTreeSet<Reaction>,
    },
    /// The number of times that a minion started a reaction, read from the minion's disk at the end
    /// of the run.
    Reacted {
        /// The rule, the event and the minion.
        #[serde(rename = "v")]
        reaction: Reaction,
        /// The number of starts.
        #[serde(rename = "r")]
        times: u64,
    },
    /// At the end of the run, a master reported that the job of a reaction had been opened, but was
    /// interrupted or had expired.
    ReactionCutShort {
        /// The rule, the event and the minion.
        #[serde(rename = "v")]
        reaction: Reaction,
        /// The job's state on the minion.
        #[serde(rename = "r")]
        state: String,
    },
    /// An expectation or an observation about a schedule, recorded at the end of the run.
    Schedule {
        /// The timetable, the start or the skip.
        #[serde(rename = "v")]
        fact: Fact,
    },
    /// One use of a feature in the soak test. It succeeds only if its effect was observed.
    UseFeature {
        /// The name of the feature.
        #[serde(rename = "k")]
        feature: String,
        /// A description of the result, if Saltern reported success and the result was wrong.
        #[serde(rename = "r")]
        wrong: Option<String>,
    },
    /// A measurement of what the operation's process uses.
    Usage {
        /// The sizes of its memory and of the parts of its data, in KiB, by name.
        #[serde(rename = "v")]
        sizes_kib: BTreeMap<String, u64>,
        /// The numbers of its descriptors, threads and so on, by name.
        #[serde(rename = "v2")]
        counts: BTreeMap<String, u64>,
    },
    /// A read of one job from one master at the end of the run.
    FinalJob {
        /// The id of the job that was read.
        #[serde(rename = "k")]
        jid: String,
        /// The job as the master stores it, or `None` if the master has no such job.
        #[serde(rename = "r")]
        job: Option<ObservedJob>,
    },
    /// A client pushed a directory in which every file contains the same number.
    Push {
        /// The number in the files, which identifies the push.
        #[serde(rename = "k")]
        number: u64,
        /// The git commit of the push, or `None` if the push was not acknowledged.
        #[serde(rename = "r")]
        commit: Option<String>,
    },
    /// A read of the files of one push from a master. The operation's process is a client during
    /// the run, and the master's own name for a final read.
    ReadRevision {
        /// The number that identifies the push.
        #[serde(rename = "k")]
        number: u64,
        /// The content of each file.
        #[serde(rename = "r")]
        found: Vec<String>,
    },
    /// A read of the states of all minion keys from one master at the end of the run.
    FinalKeys {
        /// The state of each key, by minion id.
        #[serde(rename = "r")]
        keys: BTreeMap<String, String>,
    },
    /// A read of the mine from one master at the end of the run.
    FinalMine {
        /// The mine's values, by minion id.
        #[serde(rename = "r")]
        counters: BTreeMap<String, u64>,
    },
}

impl Op {
    /// Returns the name of the operation's kind, which is the `f` field of its JSON line.
    pub fn name(&self) -> String {
        let line = serde_json::to_value(self).unwrap_or_default();
        line.get("f").and_then(Value::as_str).unwrap_or_default().to_owned()
    }

    /// Returns whether the operation is a client write that proposes an entry to the Raft log.
    pub fn is_write(&self) -> bool {
        matches!(
            self,
            Self::Submit { .. }
                | Self::Decide { .. }
                | Self::MineSend { .. }
                | Self::Enrol { .. }
                | Self::SetRegister { .. }
                | Self::Append { .. }
        )
    }

    /// Returns whether the operation is a request whose response a workload client waits for.
    /// Faults, observations, final reads, events and file operations are not.
    pub fn is_client_request(&self) -> bool {
        match self {
            Self::Submit { .. }
            | Self::Decide { .. }
            | Self::MineSend { .. }
            | Self::ReadJob { .. }
            | Self::ReadKeys { .. }
            | Self::ReadMine { .. }
            | Self::Enrol { .. }
            | Self::Authenticate { .. }
            | Self::SetRegister { .. }
            | Self::ReadRegisters { .. }
            | Self::Append { .. }
            | Self::ReadLists { .. } => true,
            Self::Strike { .. }
            | Self::Restart { .. }
            | Self::RanCorrupt { .. }
            | Self::Phase { .. }
            | Self::Started { .. }
            | Self::BatchRan { .. }
            | Self::SendEvent { .. }
            | Self::Reacted { .. }
            | Self::ReactionCutShort { .. }
            | Self::Schedule { .. }
            | Self::UseFeature { .. }
            | Self::Usage { .. }
            | Self::FinalJob { .. }
            | Self::Push { .. }
            | Self::ReadRevision { .. }
            | Self::FinalKeys { .. }
            | Self::FinalMine { .. }
            | Self::FinalRegisters { .. }
            | Self::FinalLists { .. }
            | Self::Stream { .. }
            | Self::Works { .. }
            | Self::Leads { .. } => false,
        }
    }
}

/// The consistency level of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReadMode {
    /// A majority confirmed that the read includes every write acknowledged before it began.
    Consistent,
    /// The read is at least as new as the revision (Raft log index) that the client passed in. That
    /// revision covers the client's earlier reads and writes at any master.
    Session,
    /// The read returns the state that the master has applied, however old.
    Local,
}

/// A job as a client submitted it, with the result that the client expects.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExpectedJob {
    /// Whether minions may run the job again after a crash. Such a job leaves no record on their
    /// disks.
    pub pure: bool,
    /// The ids of the targeted minions.
    pub minions: BTreeSet<String>,
    /// The digest of the value that every minion must return.
    pub expect: String,
    /// The time for which minions may accept the job, in milliseconds.
    pub ttl_ms: u64,
}

/// A job as a client read it from one master.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObservedJob {
    /// The unique name of the submission, taken from the job's arguments.
    pub token: String,
    /// The ids of the targeted minions.
    pub minions: BTreeSet<String>,
    /// Whether the job is marked as done in the replicated state.
    pub done: bool,
    /// The status of each return and the digest of its value, by minion id.
    pub returns: BTreeMap<String, (String, String)>,
    /// The id and the delivery status of each minion that has not returned.
    pub missing: Vec<(String, String)>,
}

/// Returns a short hash (16 hex digits) of a value that a minion returned.
pub fn digest(value: &Value) -> String {
    // All keys of a JSON value are strings, so this cannot fail. The fallback would match no real
    // value anyway.
    let bytes = serde_json::to_vec(value).unwrap_or_default();
    hex::encode(&blake3::hash(&bytes).as_bytes()[..8])
}
