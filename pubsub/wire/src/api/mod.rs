//! The operator's API: JSON over HTTPS (port 4511) and over the unix socket, the same on both.
//!
//! The routes stand in `cluster/api/src/routes/table.rs`; a master describes them at
//! `/v1/openapi.json`.
//!
//! Every query takes `revision=N` (read at least that far) and every answer carries one. Errors are
//! `{"error": Failure}` with the HTTP status of [`ApiErrorCode::status`]. Writes take the header
//! `saltern-request` (a [`crate::RequestId`]): a retry by the same caller under the same id finds
//! the first answer, and another request under that id is refused. Any request takes the header
//! `saltern-deadline-ms`: for how long the client waits.

mod audit;
pub mod changes;
pub mod drill;
pub mod drills;
mod error;
pub mod files;
mod history;
mod hold;
mod join;
pub mod member;
pub mod moves;
mod region;
mod snapshot;
mod token;

pub use audit::AuditPage;
pub use error::{ApiError, ApiErrorBody, ApiErrorCode};
pub use history::{HistoryStep, HistoryStepKind, JobHistory};
pub use hold::Killed;
pub use join::{
    JoinGrant, JoinRequest, JoinSecret, JoinToken, JoinTokenRequest, JoinTokenView, Joiner,
};
pub use region::{Candidate, Forecast, Outlook, RoundTrip, TimingStatus};
pub use snapshot::BackupStatus;
pub use token::{ClientToken, NewToken, TokenRequest, WhoAmI};

use crate::batch::{Batch, BatchView};
use crate::crypto::Fingerprint;
use crate::id::{ClusterId, JobId, LogIndex, MasterId, MinionId, Ordinal};
use crate::job::Progress;
use crate::key::KeyState;
use crate::master::{Endpoints, MasterState};
use crate::target::Target;
use crate::time::LogicalTime;
use crate::{Map, Value};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Header that names a write; 32 hexadecimal digits.
pub const REQUEST_HEADER: &str = "saltern-request";

/// Header that names the cluster for which a request is meant: the fingerprints of one or more CAs,
/// separated by commas. A master with another CA refuses the request. Clients send it on the unix
/// socket, where no certificate identifies the cluster.
pub const CA_HEADER: &str = "saltern-ca";

/// Header that says for how many milliseconds the client waits: what is not begun by then is not
/// done any more.
pub const DEADLINE_HEADER: &str = "saltern-deadline-ms";

/// A stream of server-sent events carries something at least this often, a comment if nothing else,
/// in milliseconds: a client takes three times this long of silence for a frozen master and goes on
/// at another.
pub const EVENTS_KEEPALIVE_MS: u64 = 3_000;

/// Any answer: what was asked for, and how fresh it is.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Answer_{T}")]
pub struct Answer<T> {
    /// What the answering master had applied.
    pub revision: LogIndex,
    /// The truth's time at that revision.
    pub as_of: LogicalTime,
    /// Milliseconds since the master last had quorum contact, if its lease has passed: the answer
    /// may be old.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stale_ms: Option<u64>,
    /// The name of the answering master.
    pub master: String,
    /// What was asked for.
    pub value: T,
}

/// One key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct KeyView {
    /// Whose it says it is.
    pub minion: MinionId,
    /// What was decided.
    pub state: KeyState,
    /// SHA-256 of the public key.
    pub fingerprint: Fingerprint,
    /// The minion's number, once accepted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ordinal: Option<Ordinal>,
    /// First seen.
    pub submitted: LogicalTime,
    /// The address that it came from, or the /64 network of an IPv6 one, if the master knew.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<String>,
    /// Last decision.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub decided: Option<LogicalTime>,
    /// Who decided.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub decided_by: Option<String>,
}

/// Which keys a decision is about.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum KeySelection {
    /// Every key to which the decision applies.
    All,
    /// Ids that match this glob.
    Glob(String),
    /// The key with this fingerprint (a prefix of at least 8 digits that names one key only).
    Fingerprint(String),
    /// The same among the keys of one id: machines that were copied with their data directory share
    /// a key.
    Key {
        /// Whose key.
        minion: MinionId,
        /// Its fingerprint, or a prefix of it.
        fingerprint: String,
    },
}

/// The body of accept, reject and delete.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct KeyDecision {
    /// Which keys.
    pub select: KeySelection,
    /// Also take keys out of `rejected` or `denied` (accept), or `accepted` (reject). Without it,
    /// accept and reject take pending keys only.
    #[serde(default)]
    pub include_decided: bool,
}

/// Which keys changed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct KeyChanges {
    /// The keys as they are now (as they were, for delete).
    pub changed: Vec<KeyView>,
    /// Minions that were selected by name and have several keys: nothing was accepted for them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub contested: Vec<MinionId>,
}

/// The body of a submission.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Submit {
    /// For whom.
    pub target: Target,
    /// `module.function`.
    pub function: String,
    /// Positional arguments.
    #[serde(default)]
    pub arguments: Vec<Value>,
    /// Keyword arguments.
    #[serde(default)]
    pub keywords: Map,
    /// The arguments as typed, in place of `arguments` and `keywords`: the master splits them
    /// ([`crate::function::Invocation::from_raw_arguments`]).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub raw_arguments: Vec<String>,
    /// How long minions may accept it, in milliseconds; the setting `job_ttl_ms` if absent. In a
    /// batch, from their turn on.
    #[serde(default)]
    pub ttl_ms: Option<u64>,
    /// How it goes to so many minions at a time; to all at once if absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub batch: Option<Batch>,
    /// For so many of those that the target matches, drawn at random; for all of them if absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subset: Option<u32>,
}

/// A submitted job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Submitted {
    /// Its name.
    pub jid: JobId,
    /// For whom it is, sorted.
    pub targeted: Vec<MinionId>,
    /// Ids that its target lists and that no accepted minion had: it is not for them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unmatched: Vec<Missing>,
}

/// A page of jobs, newest first.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct JobPage {
    /// The jobs.
    pub jobs: Vec<JobSummary>,
    /// Hand back as `before` for the next page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<JobId>,
}

/// Whether a job still waits for a minion.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum JobState {
    /// At least one minion owes an answer.
    Open,
    /// Every targeted minion is settled.
    Done,
}

/// One job in a list.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct JobSummary {
    /// Its name.
    pub jid: JobId,
    /// `module.function`.
    #[serde(rename = "fun")]
    pub function: String,
    /// Positional arguments.
    pub arguments: Vec<Value>,
    /// Keyword arguments.
    #[serde(default, skip_serializing_if = "Map::is_empty")]
    pub keywords: Map,
    /// What the operator wrote.
    pub target: Target,
    /// Who asked.
    pub user: String,
    /// When it was taken.
    pub opened: LogicalTime,
    /// Whether a minion still owes an answer.
    pub state: JobState,
    /// How many minions it is for.
    pub targeted: u32,
    /// How many have returned (a result, good or bad).
    pub returned: u32,
    /// Where it stands, if it goes to so many minions at a time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub batch: Option<BatchView>,
}

/// One minion's return.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ReturnView {
    /// What the function returned.
    #[serde(rename = "return")]
    pub value: Value,
    /// Exit code.
    pub retcode: i32,
    /// Whether it worked.
    pub success: bool,
    /// Where the minion stands: returned, failed or interrupted.
    pub state: Progress,
    /// The master that carried it into the log.
    pub master: String,
    /// How long it ran, in milliseconds.
    pub duration_ms: u64,
}

/// Why a targeted minion has not answered.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Missing {
    /// Which minion.
    pub minion: MinionId,
    /// Where it stands: held, waiting, accepted, expired, unreachable, cancelled, skipped or
    /// killed.
    pub state: Progress,
    /// A sentence: `disconnected since …`, `delivered, still running`, `expired`,
    /// `key not accepted`, `its master is unreachable`.
    pub reason: String,
    /// Whether the minion is connected. Absent if its connection has no bearing on the reason.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub presence: Option<Presence>,
    /// What the minion is doing, such as `running, at state 2 of 5: cmd.run`. Absent unless the
    /// minion is known to be running the job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub activity: Option<String>,
}

impl Missing {
    /// Creates the entry for a minion whose presence and activity are not known.
    pub fn new(minion: MinionId, state: Progress, reason: impl Into<String>) -> Self {
        Self { minion, state, reason: reason.into(), presence: None, activity: None }
    }

    /// An id that was named and is no accepted minion's; `key` is the state of its key by now, if
    /// it has one.
    pub fn unmatched(minion: MinionId, key: Option<KeyState>) -> Self {
        let reason = match key {
            None | Some(KeyState::Denied) => "no minion has this id",
            Some(KeyState::Pending) => "its key is not accepted yet",
            Some(KeyState::Rejected) => "its key is rejected",
            Some(KeyState::Accepted) => "its key was accepted after the job was opened",
        };
        Self::new(minion, Progress::Unreachable, reason)
    }
}

/// One job, whole.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct JobView {
    /// What a list shows.
    #[serde(flatten)]
    pub summary: JobSummary,
    /// The master that accepted it.
    pub master: String,
    /// The ids it is for, sorted.
    pub minions: Vec<MinionId>,
    /// Who returned what.
    pub returns: BTreeMap<MinionId, ReturnView>,
    /// Who has not, and why.
    pub missing: Vec<Missing>,
    /// Ids that its target lists and that no accepted minion had: it is not for them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unmatched: Vec<Missing>,
    /// If `returns` is one page and more may follow: hand this back as `after`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<Ordinal>,
    /// How many masters the reasons go by; absent from masters that do not say.
    #[serde(flatten)]
    pub coverage: Option<Coverage>,
}

/// One step of a running job, as a server-sent event. The event's name is the variant in snake
/// case.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "event")]
pub enum JobEvent {
    /// A minion returned.
    Return {
        /// Which.
        minion: MinionId,
        /// What.
        #[serde(flatten)]
        view: ReturnView,
    },
    /// A minion will not return any more: expired, unreachable.
    Missing(Missing),
    /// The turn of some minions has come, or the job was paused, resumed or ended: how it stands
    /// now.
    Batch(BatchView),
    /// Every targeted minion is settled. Last event of the stream.
    Done {
        /// What the master had applied.
        revision: LogIndex,
    },
}

/// How many masters told of their sessions. What an answer says of who is connected covers no more
/// than these.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Coverage {
    /// Masters whose sessions are counted.
    pub masters_heard: u32,
    /// Masters there are.
    pub masters_all: u32,
}

impl Coverage {
    /// Whether every master was heard.
    pub fn is_whole(&self) -> bool {
        self.masters_heard >= self.masters_all
    }
}

impl std::fmt::Display for Coverage {
    /// `2/3 masters`.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{} masters", self.masters_heard, self.masters_all)
    }
}

/// Minions and how much of the cluster the list covers.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct MinionList {
    /// Accepted minions by id.
    pub minions: Vec<MinionView>,
    /// Masters whose sessions are counted.
    pub masters_heard: u32,
    /// Masters there are.
    pub masters_all: u32,
}

/// Whether a minion has a session somewhere.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Presence {
    /// Attached to a master that answers.
    Connected,
    /// Attached to no master that answers, and every master answers.
    Disconnected,
    /// Its master, or some master, does not answer.
    Unknown,
}

/// One minion.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct MinionView {
    /// Its name.
    pub id: MinionId,
    /// Its number.
    pub ordinal: Ordinal,
    /// Whether it has a session.
    pub presence: Presence,
    /// The name of the master it is (or was last) attached to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub master: Option<String>,
    /// When that began (or ended, if disconnected), wall clock of that master.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<LogicalTime>,
    /// Program version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// The shortest of the last few round trips of a ping to its master, in microseconds, as the
    /// minion measured them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub round_trip_us: Option<u64>,
    /// The newest job that is for it, among the newest ones that the truth holds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_job: Option<JobId>,
    /// When two agents were found at work under its key. Its jobs wait until an operator accepts
    /// that key again, or deletes it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cloned: Option<LogicalTime>,
    /// What is wrong with its data directory, as it says itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub storage_error: Option<String>,
    /// Why it cannot reach its master's fan-out, as it says itself. It gets every job through its
    /// session instead.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fanout_error: Option<String>,
    /// Why its kernel refuses the configured `tcp_congestion`, if it does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub congestion_refusal: Option<String>,
    /// Its grains; only in `/v1/minions/{id}`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub grains: Option<Map>,
    /// How many masters told of their sessions; only in `/v1/minions/{id}`, a list says it once.
    #[serde(flatten)]
    pub coverage: Option<Coverage>,
}

/// The cluster as one master sees it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ClusterStatus {
    /// Which cluster.
    pub cluster: ClusterId,
    /// SHA-256 of the CA's key, which minions pin.
    pub ca_fingerprint: Fingerprint,
    /// Whether a majority answers.
    pub quorum: bool,
    /// How many more voters may die before writes stop.
    pub failure_tolerance: u32,
    /// The leader, if known.
    pub leader: Option<String>,
    /// Raft term.
    pub term: u64,
    /// The members.
    pub members: Vec<MemberStatus>,
    /// Accepted minions.
    pub minions_accepted: u64,
    /// Minions with a session on a master that answers.
    pub minions_connected: u64,
    /// How many masters told of their sessions; absent from masters that do not say.
    #[serde(flatten)]
    pub coverage: Option<Coverage>,
    /// Open jobs.
    pub jobs_open: u64,
    /// Orders masters' master lists.
    pub master_list: (u64, u64),
    /// The cluster's feature level: it rises once every voter runs a version that knows the next
    /// one.
    pub level: u32,
    /// What the scheduled backups of the answering master came to, if it makes any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<BackupStatus>,
    /// The group's timing; absent from masters that do not say.
    #[serde(default)]
    pub timing: Option<TimingStatus>,
    /// Problems with settings and with sources of files.
    #[serde(default)]
    pub warnings: Vec<ClusterWarning>,
}

/// A problem of the cluster, with its remedy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ClusterWarning {
    /// The check of `saltern doctor` that reports it: `settings` or `sources`.
    pub check: String,
    /// The name of the master concerned, or `cluster`.
    pub subject: String,
    /// What is wrong.
    pub text: String,
    /// What to do about it.
    pub remedy: String,
    /// True if something does not work as configured; false if it works but is risky.
    pub is_error: bool,
}

/// One member.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct MemberStatus {
    /// Its number.
    pub id: MasterId,
    /// Its name.
    pub name: String,
    /// `leader`, `follower`, `learner`, `joining` or `quarantined`.
    pub role: String,
    /// Where it stands in its life.
    pub state: MasterState,
    /// Where it is reached.
    pub endpoints: Endpoints,
    /// Region label.
    pub region: String,
    /// Zone label.
    pub zone: String,
    /// Whether the answering master hears from it.
    pub reachable: bool,
    /// What made it take part no more, if it said so before it ended: its data cannot be trusted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub quarantined: Option<String>,
    /// Last log index it is known to have, if the answering master knows.
    #[serde(default)]
    pub last_log: Option<u64>,
    /// Entries it lacks, if known.
    #[serde(default)]
    pub lag: Option<u64>,
    /// How it stands with revisions of files and pillar, if it answers and the cluster has any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub files: Option<crate::environment::FilesStatus>,
    /// Round trip from the answering master, in microseconds, if measured.
    #[serde(default)]
    pub round_trip_us: Option<u64>,
    /// What is measured of the way from the answering master, over the last minutes.
    #[serde(default)]
    pub round_trip: Option<RoundTrip>,
    /// Sessions it holds, if it answers.
    #[serde(default)]
    pub minions: Option<u64>,
    /// Program version, if it answers.
    #[serde(default)]
    pub version: Option<String>,
    /// The newest feature level that its program knows, if it answers.
    #[serde(default)]
    pub level: Option<u32>,
    /// Why its kernel refuses the configured `tcp_congestion`, if it does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub congestion_refusal: Option<String>,
}
