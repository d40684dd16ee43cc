//! What an operation may be: one variant for each thing that clients, faults and the final reads of
//! a run do.
//!
//! A variant's fields stand in the line under `k` (about what), `v` and `v2` (arguments) and `r`
//! (what was observed), so that a third-party checker can read it without knowing Saltern.

use crate::overlap::Execution;
use saltern_wire::Value;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// What an operation did.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "f", rename_all = "snake_case")]
pub enum Op {
    /// A client submitted a job, under one request id, with as many attempts as it took.
    Submit {
        /// Names the submission; the job leaves it on the disk of every minion that starts it.
        #[serde(rename = "k")]
        token: String,
        /// What the job is.
        #[serde(rename = "v")]
        job: JobAsked,
        /// The jid, if an attempt was answered.
        #[serde(rename = "r")]
        jid: Option<String>,
    },
    /// A client decided on a key.
    Decide {
        /// The minion.
        #[serde(rename = "k")]
        minion: String,
        /// `accept`, `reject` or `delete`.
        #[serde(rename = "v")]
        decision: String,
        /// Whether the key changed; false if the decision found nothing to decide.
        #[serde(rename = "r")]
        changed: bool,
    },
    /// A client made a minion report a value to the mine. Carried out: a master said that it is
    /// committed.
    MineSend {
        /// The minion.
        #[serde(rename = "k")]
        minion: String,
        /// The value; it rises with every send.
        #[serde(rename = "v")]
        counter: u64,
    },
    /// A consistent read of one job.
    ReadJob {
        /// The job.
        #[serde(rename = "k")]
        jid: String,
        /// What was there; nothing if the master does not know it.
        #[serde(rename = "r")]
        job: Option<JobSeen>,
    },
    /// A consistent read of the keys: minion to state.
    ReadKeys {
        /// What was there.
        #[serde(rename = "r")]
        keys: BTreeMap<String, String>,
    },
    /// A read of one minion's value in the mine.
    ReadMine {
        /// The minion.
        #[serde(rename = "k")]
        minion: String,
        /// Whether a majority confirmed it; otherwise it is as new as what this client has read
        /// before.
        #[serde(rename = "v")]
        consistent: bool,
        /// What was there.
        #[serde(rename = "r")]
        counter: Option<u64>,
    },
    /// A minion that never showed its key before showed it to a master. Carried out: it was told
    /// how its key stands, which a master says only of a key that is committed. The set of keys
    /// grows by it.
    Enrol {
        /// The minion.
        #[serde(rename = "k")]
        minion: String,
        /// The master that it asked.
        #[serde(rename = "v")]
        master: String,
    },
    /// A minion proved its key to a master and was told whether it may work.
    Authenticate {
        /// The minion.
        #[serde(rename = "k")]
        minion: String,
        /// The master that it asked.
        #[serde(rename = "v")]
        master: String,
        /// Whether the master was cut off from a majority meanwhile: it may then let in whom it
        /// knew last.
        #[serde(rename = "v2")]
        apart: bool,
        /// Whether the master took it for accepted.
        #[serde(rename = "r")]
        accepted: bool,
    },
    /// A client changed a register. Every register has one client that writes it, and its value
    /// rises with every write.
    SetRegister {
        /// Which.
        #[serde(rename = "k")]
        register: String,
        /// The value.
        #[serde(rename = "v")]
        value: u64,
    },
    /// A read of all registers at one revision.
    ReadRegisters {
        /// How.
        #[serde(rename = "v")]
        mode: ReadMode,
        /// The revision that the client handed in, 0 for none.
        #[serde(rename = "v2")]
        at_least: u64,
        /// Whether the master said that its answer may be old.
        stale: bool,
        /// Register to value.
        #[serde(rename = "r")]
        values: BTreeMap<String, u64>,
    },
    /// At the end: the registers as one master holds them.
    FinalRegisters {
        /// Register to value.
        #[serde(rename = "r")]
        values: BTreeMap<String, u64>,
    },
    /// A client appended one element to several lists by one command: a job for several minions,
    /// which takes its place among the jobs of each of them. All lists of a round begin empty.
    Append {
        /// The round: lists of different rounds have nothing to do with each other.
        #[serde(rename = "k")]
        round: u64,
        /// The element; no other command of the round appends it.
        #[serde(rename = "v")]
        element: u64,
        /// The lists.
        #[serde(rename = "v2")]
        lists: BTreeSet<String>,
        /// The jid, if an attempt was answered.
        #[serde(rename = "r")]
        jid: Option<String>,
    },
    /// A consistent read of all lists of a round at one revision. A list that is not named is
    /// empty.
    ReadLists {
        /// The round.
        #[serde(rename = "k")]
        round: u64,
        /// List to elements, oldest first.
        #[serde(rename = "r")]
        lists: BTreeMap<String, Vec<u64>>,
    },
    /// At the end: the lists of a round as one master holds them.
    FinalLists {
        /// The round.
        #[serde(rename = "k")]
        round: u64,
        /// List to elements, oldest first.
        #[serde(rename = "r")]
        lists: BTreeMap<String, Vec<u64>>,
    },
    /// What one stream of events told of new jobs, from its beginning to its end.
    Stream {
        /// The master that told it.
        #[serde(rename = "k")]
        master: String,
        /// Whether it said that it left some out.
        #[serde(rename = "v")]
        lagged: bool,
        /// Revision and jid of each new job, in the order in which they were told.
        #[serde(rename = "r")]
        jobs: Vec<(u64, String)>,
    },
    /// A minion of the swarm began to work through a master, or ceased to.
    Works {
        /// The minion.
        #[serde(rename = "k")]
        minion: String,
        /// The master; nothing if it works through none.
        #[serde(rename = "r")]
        master: Option<String>,
    },
    /// A master leads, as seen by the client that watches the masters.
    Leads {
        /// Who.
        #[serde(rename = "k")]
        master: String,
        /// In which term.
        #[serde(rename = "v")]
        term: u64,
    },
    /// A strike.
    Strike {
        /// The strike, in words.
        #[serde(rename = "k")]
        strike: String,
        /// Whose process died or was told of an error: what it had begun may be interrupted.
        #[serde(rename = "v")]
        victims: BTreeSet<String>,
    },
    /// A process was started again; not carried out if it did not come up.
    Restart {
        /// Which.
        #[serde(rename = "k")]
        member: String,
        /// What it said and how it ended, if it did not come up.
        #[serde(rename = "r")]
        cause: Option<String>,
    },
    /// A master went on running on data that `saltern-master check` calls corrupt, and that it had
    /// to read.
    RanCorrupt {
        /// Which.
        #[serde(rename = "k")]
        master: String,
        /// What was done to its data, and what `check` says.
        #[serde(rename = "r")]
        cause: String,
    },
    /// A phase of the run began.
    Phase {
        /// Which.
        #[serde(rename = "k")]
        phase: String,
    },
    /// At the end: how often a minion started a submission's job, as its disk shows.
    Started {
        /// The submission.
        #[serde(rename = "k")]
        token: String,
        /// The minion.
        #[serde(rename = "v")]
        minion: String,
        /// How often.
        #[serde(rename = "r")]
        times: u64,
    },
    /// At the end: when the minions ran a batched job, as they recorded it.
    BatchRan {
        /// The submission.
        #[serde(rename = "k")]
        token: String,
        /// The size of the batch, in minions.
        #[serde(rename = "v")]
        size: u64,
        /// One for each start.
        #[serde(rename = "r")]
        executions: Vec<Execution>,
    },
    /// At the end: one job as one master holds it.
    FinalJob {
        /// The job.
        #[serde(rename = "k")]
        jid: String,
        /// What the master holds; nothing if it does not know it.
        #[serde(rename = "r")]
        job: Option<JobSeen>,
    },
    /// A directory was pushed whose files all hold one number.
    Push {
        /// The number.
        #[serde(rename = "k")]
        number: u64,
        /// Its revision, if it was acknowledged.
        #[serde(rename = "r")]
        commit: Option<String>,
    },
    /// A master served the revision of a push: to a client, or under its own name at the end.
    ReadRevision {
        /// Which push.
        #[serde(rename = "k")]
        number: u64,
        /// What each file held.
        #[serde(rename = "r")]
        found: Vec<String>,
    },
    /// At the end: the keys as one master holds them.
    FinalKeys {
        /// Minion to state.
        #[serde(rename = "r")]
        keys: BTreeMap<String, String>,
    },
    /// At the end: the mine as one master holds it.
    FinalMine {
        /// Minion to value.
        #[serde(rename = "r")]
        counters: BTreeMap<String, u64>,
    },
}

impl Op {
    /// What stands under `f` in its line.
    pub fn name(&self) -> String {
        let line = serde_json::to_value(self).unwrap_or_default();
        line.get("f").and_then(Value::as_str).unwrap_or_default().to_owned()
    }

    /// Whether it asks for an entry of the log.
    pub fn is_a_write(&self) -> bool {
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

    /// Whether a client waits for it.
    pub fn is_of_a_client(&self) -> bool {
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

/// How a read was asked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReadMode {
    /// A majority confirmed that nothing newer was acknowledged when it began.
    Consistent,
    /// As new as the revision that the client handed in: what it wrote or saw before, at whichever
    /// master.
    Session,
    /// Whatever the master had applied.
    Local,
}

/// A job as it was asked for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobAsked {
    /// Whether minions may run it again after a crash. Such a job leaves nothing on their disks.
    pub pure: bool,
    /// Whom it is for.
    pub minions: BTreeSet<String>,
    /// The digest of what each of them has to return.
    pub expect: String,
    /// How long minions may accept it, in milliseconds.
    pub ttl_ms: u64,
}

/// A job as one master shows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobSeen {
    /// The submission that its arguments name.
    pub token: String,
    /// Whom it is for.
    pub minions: BTreeSet<String>,
    /// Whether the truth calls it done.
    pub done: bool,
    /// Who returned: how it ended, and the digest of what it returned.
    pub returns: BTreeMap<String, (String, String)>,
    /// Who has not, and where it stands.
    pub missing: Vec<(String, String)>,
}

/// A short digest of a returned value.
pub fn digest(value: &Value) -> String {
    // Every key of a JSON value is text, so this cannot fail; an empty digest would match nothing
    // anyway.
    let bytes = serde_json::to_vec(value).unwrap_or_default();
    hex::encode(&blake3::hash(&bytes).as_bytes()[..8])
}
