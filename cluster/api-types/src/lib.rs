//! The types of the operator API. The API serves the same JSON over HTTPS (port 4511) and over a
//! Unix socket.
//!
//! [`endpoints`] declares each endpoint, and a master describes them at `/v1/openapi.json`. The
//! master's router and all clients use these declarations.
//!
//! Every query accepts `log_index=N`, which requests a state at least as new as Raft log index N.
//! Every response includes the index that it reflects. Errors have the form `{"error": ApiError}`,
//! with the HTTP status given by [`ApiErrorCode::status`].
//!
//! Writes accept the header `saltern-request` (a [`saltern_wire::RequestId`]). A retry by the same
//! caller with the same id gets the first response, and a different request with that id is
//! rejected. Every request accepts the header `saltern-deadline-ms`, which states how long the
//! client will wait.
//!
//! The types of jobs, keys and the status of the cluster are at the top level. The modules are:
//!
//! ```text
//! Jobs
//!   history, kill       the history of a job on one minion, and the response to killing a job
//!   live                the stream of a job's output
//!   changes, grouping   the results of a plan or a state run, grouped across minions
//!   equal_changes       which of those results count as the same change
//!   operations          the jobs of a list, grouped by rollout, orchestration and so on
//!   undo                guarding a state run, and undoing one
//!   waiting             how long a command waits for a job
//!
//! Minions
//!   minion              the list of minions, with their health and their connections
//!   statistics          the graphs, summaries and forecasts of hosts
//!   freeze              freezing and unfreezing minions
//!   obstacle            everything that keeps minions from running states
//!   moves               moving minions to another master
//!   gateway             managing the gateway, which serves stock minions
//!   gateway_ports       the status of one master's ports for stock minions
//!   adoption            moving a host from its stock minion to a native one
//!
//! Files and pillar
//!   files               pushing and reading the state tree and the pillar tree
//!   revisions           the revisions that minions are on
//!   pillar              setting secrets, and showing and checking pillar
//!   branch, preview     bringing a branch to a master, and what it would change
//!
//! Events and automations
//!   event               sending and reading events, and managing webhooks
//!   web_request         the requests that other systems send to webhooks and to salt-api
//!   automation          the progress and the decisions of automations
//!   reactor             the requests and responses for automations and reactions
//!   orchestration       the list of orchestrations
//!   wording             the wording for schedules, returners and the permissions of peers
//!
//! Users
//!   login, device_login signing in and out, with or without a browser
//!   token               creating API tokens, and identifying the caller
//!   audit               reading the audit log
//!
//! The cluster
//!   join, member        adding a master, and changing the membership
//!   region, clock       latencies and Raft timing, and the masters' clocks
//!   resource            the things that warnings and obstacles are about
//!   backup              the status of scheduled backups
//!   drill               the requests with which a drill controls one master
//!   drill_reports       the reports of finished drills
//!
//! Queries and streams
//!   query               the query parameters of all endpoints
//!   sse                 a decoder for server-sent events
//! ```

pub mod adoption;
mod audit;
pub mod automation;
mod backup;
pub mod branch;
pub mod changes;
pub mod clock;
mod device_login;
pub mod drill;
pub mod drill_reports;
pub mod endpoints;
pub mod equal_changes;
mod equal_updates;
pub mod event;
pub mod files;
pub mod freeze;
pub mod gateway;
mod gateway_ports;
pub mod grouping;
mod history;
mod join;
mod kill;
pub mod live;
pub mod login;
pub mod member;
pub mod minion;
pub mod moves;
pub mod obstacle;
pub mod operations;
pub mod orchestration;
pub mod packages;
pub mod pillar;
pub mod preview;
pub mod query;
pub mod reactor;
mod region;
mod resource;
pub mod revisions;
pub mod spreadsheet;
pub mod sse;
pub mod stall;
pub mod statistics;
mod token;
pub mod undo;
pub mod waiting;
pub mod web_request;
pub mod wording;

pub use audit::AuditPage;
pub use backup::BackupStatus;
pub use device_login::{DeviceLogin, DevicePoll, DevicePollRequest};
pub use gateway_ports::{GatewayPorts, GatewayState};
pub use history::{HistoryStep, HistoryStepKind, JobHistory};
pub use join::{
    JoinGrant, JoinRequest, JoinSecret, JoinToken, JoinTokenRequest, JoinTokenView, Joiner,
};
pub use kill::{GiveUpRequest, GiveUpResult, KillResult};
pub use minion::{MinionList, MinionView};
pub use region::{Forecast, LeaderCandidate, Outlook, RoundTrip, TimingStatus};
pub use resource::Resource;
pub use saltern_model::api_error::{ApiError, ApiErrorBody, ApiErrorCode};
pub use saltern_model::job::JobOutcome;
pub use saltern_wire::submission::SubmitJobRequest;
pub use token::{ClientToken, NewToken, TokenRequest, WhoAmI};

use saltern_model::batch::BatchView;
use saltern_model::key::KeyState;
use saltern_wire::crypto::Fingerprint;
use saltern_wire::function::Invocation;
use saltern_wire::id::{ClusterId, JobId, LogIndex, MasterId, MinionId, Ordinal};
use saltern_wire::job::Progress;
use saltern_wire::master::{Endpoints, MasterState};
use saltern_wire::state_call::{RunMode, StateCall, is_undo};
use saltern_wire::state_table::StateTable;
use saltern_wire::stock::MinionKind;
use saltern_wire::target::Target;
use saltern_wire::time::LogicalTime;
use saltern_wire::{Map, Value};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The ALPN name with which a TLS client asks for the certificate from the cluster's CA, even if
/// the master has an operator's certificate. It is offered beside `http/1.1`, and never chosen.
pub const ALPN_CLUSTER_CA: &[u8] = b"saltern-cluster-ca";

/// The HTTP header that carries the idempotency key of a write, as 32 hexadecimal digits.
pub const REQUEST_HEADER: &str = "saltern-request";

/// The HTTP header that identifies the cluster that a request is meant for, as a comma-separated
/// list of CA fingerprints. A master with a different CA rejects the request. Clients send this
/// header on the Unix socket, where no certificate identifies the cluster.
pub const CA_HEADER: &str = "saltern-ca";

/// The HTTP header that states how long the client will wait, in milliseconds. The master drops
/// work that has not started by then.
pub const DEADLINE_HEADER: &str = "saltern-deadline-ms";

/// The maximum interval between two messages on a stream of server-sent events, in milliseconds.
///
/// The master sends a comment if it has no event. After three intervals of silence, a client
/// assumes that the master is frozen and switches to another master.
pub const EVENTS_KEEPALIVE_MS: u64 = 3_000;

/// The envelope of every successful API response. It holds the requested value and shows how up to
/// date that value is.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Answer_{T}")]
pub struct Answer<T> {
    /// The last Raft log index that the responding master had applied.
    pub log_index: LogIndex,
    /// The cluster time at that log index. The views of one orchestration and of one rollout have
    /// the current cluster time instead, unless they are stale.
    pub as_of: LogicalTime,
    /// The time since the master last had contact with a quorum, in milliseconds. Present only if
    /// the master has lost that contact, which means that the response may be out of date.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stale_ms: Option<u64>,
    /// The name of the responding master.
    pub master: String,
    /// The requested value.
    pub value: T,
}

/// A minion key and its acceptance status.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct KeyView {
    /// The minion id that the key was submitted for.
    pub minion: MinionId,
    /// The acceptance status of the key.
    pub state: KeyState,
    /// The SHA-256 hash of the public key. For a stock minion, these are the digits that Salt's
    /// `key.finger` shows.
    pub fingerprint: Fingerprint,
    /// The program that the minion runs. Absent for a native minion.
    #[serde(default, skip_serializing_if = "MinionKind::is_native")]
    pub kind: MinionKind,
    /// The fingerprint of the key of the host's other minion, which gets no jobs. Present only if
    /// `saltern migrate adopt` has installed a second minion on the host.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parked: Option<Fingerprint>,
    /// The minion's sequential number in the cluster. Absent until the key is first accepted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ordinal: Option<Ordinal>,
    /// The cluster time at which the key was first submitted.
    pub submitted: LogicalTime,
    /// The address that the key was submitted from (for IPv6, its /64 network), if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<String>,
    /// The cluster time of the latest decision about the key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub decided: Option<LogicalTime>,
    /// The operator who made the latest decision.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub decided_by: Option<String>,
}

impl KeyView {
    /// Returns the fingerprint as the minion's own program prints it.
    pub fn fingerprint_text(&self) -> String {
        match self.kind {
            MinionKind::Native => self.fingerprint.to_string(),
            MinionKind::Stock => self.fingerprint.with_colons(),
        }
    }
}

/// The minion keys to accept, reject or delete.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum KeySelection {
    /// All keys to which the operation applies.
    All,
    /// The keys of the minions whose ids match this glob.
    Glob(String),
    /// The key with this fingerprint. A prefix of at least 8 digits is enough if it matches only
    /// one key.
    Fingerprint(String),
    /// The key with this fingerprint among the keys of one minion id. The id is needed because
    /// machines that were cloned together with their data directory share a key.
    Key {
        /// The id of the minion.
        minion: MinionId,
        /// The key's fingerprint, or a prefix of it.
        fingerprint: String,
    },
}

/// A request to accept, reject or delete minion keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct KeyDecision {
    /// The keys to change.
    pub select: KeySelection,
    /// Whether to include keys that are no longer pending. If set, accepting also applies to
    /// `rejected` and `denied` keys, and rejecting also applies to `accepted` keys. Otherwise, both
    /// apply only to pending keys.
    #[serde(default)]
    pub include_decided: bool,
}

/// The result of accepting, rejecting or deleting minion keys.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct KeyChanges {
    /// The changed keys with their new status. Deleted keys are shown as they were before deletion.
    pub changed: Vec<KeyView>,
    /// The minions that were selected by id but have several keys. None of their keys was accepted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub contested: Vec<MinionId>,
}

/// The response to a job submission.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SubmittedJob {
    /// The id of the new job.
    pub jid: JobId,
    /// The ids of the targeted minions, sorted.
    pub targeted: Vec<MinionId>,
    /// The ids in a list target that did not belong to an accepted minion, and the minions of an
    /// applied plan that have lost their key since. The job does not run on them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unmatched: Vec<MissingMinion>,
    /// Conditions that affect the job, such as frozen minions or an environment that was rolled
    /// back.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notices: Vec<String>,
}

/// A page of jobs, newest first.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct JobPage {
    /// The jobs on this page.
    pub jobs: Vec<JobSummary>,
    /// The value to pass as `before` to get the next page. Absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<JobId>,
    /// Whether `scheduled=false` has left runs of minions' own schedules out of this page.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub omits_scheduled: bool,
}

/// The state of a job as a whole: whether it is still waiting for any minion.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum JobState {
    /// At least one minion has yet to return.
    Open,
    /// Every targeted minion has either returned or will no longer run the job.
    Done,
}

/// A summary of one job, as shown in a list of jobs.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct JobSummary {
    /// The job id.
    pub jid: JobId,
    /// The function that the job runs, as `module.function`.
    #[serde(rename = "fun")]
    pub function: String,
    /// Positional arguments.
    pub arguments: Vec<Value>,
    /// Keyword arguments.
    #[serde(default, skip_serializing_if = "Map::is_empty")]
    pub keywords: Map,
    /// The target expression as the operator wrote it.
    pub target: Target,
    /// The name of the user who submitted the job.
    pub user: String,
    /// The cluster time at which a master accepted the job.
    pub opened: LogicalTime,
    /// Whether the job is still waiting for any minion.
    pub state: JobState,
    /// The result of the job as a whole, on the minions that the caller may read.
    #[serde(default)]
    pub outcome: JobOutcome,
    /// The number of targeted minions.
    pub targeted: u32,
    /// The number of minions that have returned, successfully or not. A minion that was left out
    /// does not count.
    pub returned: u32,
    /// The number of minions that have returned a failure. This includes minions that refused the
    /// job or were interrupted, but not minions that have not returned.
    #[serde(default)]
    pub failed: u32,
    /// The options and progress of the batch. Absent unless the job runs in a batch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub batch: Option<BatchView>,
    /// The reactor rule that opened the job, and the event to which it reacted. The event's tag is
    /// empty if the caller may not read all minions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<saltern_wire::event::Cause>,
    /// The schedule and the due time, if the job records a run of a minion's own schedule.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scheduled: Option<saltern_wire::job::ScheduledRun>,
    /// The names of the returners that were chosen for this job, for example with `--return`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub returners: Vec<String>,
    /// The W3C `traceparent` with which the job was submitted, if it had one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trace: Option<String>,
}

impl JobSummary {
    /// Returns whether the job applies states. A dry run does not, and neither does an undo.
    pub fn applies_states(&self) -> bool {
        let call = Invocation {
            function: self.function.clone(),
            arguments: self.arguments.clone(),
            keywords: self.keywords.clone(),
        };
        !is_undo(&self.function, &self.keywords)
            && StateCall::of(&call).is_some_and(|run| run.mode == RunMode::Apply)
    }

    /// Derives `outcome` from the state and the counts. Call it after changing any of them.
    pub fn update_outcome(&mut self) {
        self.outcome = match self.state {
            JobState::Open | JobState::Done if self.failed > 0 => JobOutcome::Failed,
            JobState::Open => JobOutcome::Running,
            JobState::Done if self.returned < self.targeted => JobOutcome::Incomplete,
            JobState::Done => JobOutcome::Succeeded,
        };
    }
}

/// One minion's return for a job.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ReturnView {
    /// The function's return value.
    #[serde(rename = "return")]
    pub value: Value,
    /// The exit code, which is 0 on success.
    pub retcode: i32,
    /// Whether the function succeeded.
    pub success: bool,
    /// The job's final status on the minion: `returned`, `failed`, `interrupted` or `left_out`.
    pub state: Progress,
    /// The name of the master that received the return and wrote it to the Raft log.
    pub master: String,
    /// The run time of the function, in milliseconds.
    pub duration_ms: u64,
    /// Whether the cluster has dropped the function's return value, because the minion was over its
    /// quota of stored bytes. `return` then holds the reason. Absent if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub output_dropped: bool,
}

impl ReturnView {
    /// Returns whether the function has succeeded, and the value is its real result.
    pub fn is_complete_success(&self) -> bool {
        self.success && !self.output_dropped
    }

    /// Returns whether the function has failed. A run that was left out has not.
    pub fn is_failure(&self) -> bool {
        !self.success && self.state != Progress::LeftOut
    }
}

/// A minion that has not returned for a job, with the reason.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MissingMinion {
    /// The id of the minion.
    pub minion: MinionId,
    /// The job's status on the minion, such as `held`, `waiting`, `accepted`, `expired`,
    /// `unreachable`, `cancelled`, `skipped` or `killed`.
    pub state: Progress,
    /// A human-readable reason, such as `disconnected since …`, `delivered, still running`,
    /// `expired`, `key not accepted` or `its master is unreachable`.
    pub reason: String,
    /// Whether the minion is connected. Absent if its connection has no bearing on the reason.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub presence: Option<Presence>,
    /// The minion's current activity, such as `running, at state 2 of 5: cmd.run`. Absent unless
    /// the minion is known to be running the job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub activity: Option<String>,
    /// The time that the minion has left to come back from a reboot that this job requested, in
    /// milliseconds. Absent unless the job is rebooting the minion's host.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reboot_remaining_ms: Option<u64>,
}

impl MissingMinion {
    /// Returns the message for an id that a target lists, but that no accepted minion has.
    pub fn skipped_message(&self) -> String {
        format!("minion {} is listed in the target but was skipped: {}", self.minion, self.reason)
    }

    /// Creates the entry for a minion whose presence and activity are not known.
    pub fn new(minion: MinionId, state: Progress, reason: impl Into<String>) -> Self {
        Self {
            minion,
            state,
            reason: reason.into(),
            presence: None,
            activity: None,
            reboot_remaining_ms: None,
        }
    }

    /// Creates the entry for an id that a job's target listed, but that did not belong to an
    /// accepted minion when the job was opened.
    ///
    /// `key` is the current status of the key for that id, or `None` if there is no key. It
    /// determines the reason text.
    pub fn unmatched(minion: MinionId, key: Option<KeyState>) -> Self {
        let reason = match key {
            None | Some(KeyState::Denied) => "no minion has this id",
            Some(KeyState::Pending) => "its key is not accepted yet",
            Some(KeyState::Rejected) => "its key is rejected",
            Some(KeyState::Accepted) => "its key was accepted after the job was submitted",
        };
        Self::new(minion, Progress::Unreachable, reason)
    }
}

/// The details of a job, including its returns and the minions that have not returned.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct JobView {
    /// The fields that a list of jobs also shows.
    #[serde(flatten)]
    pub summary: JobSummary,
    /// The name of the master that accepted the job.
    pub master: String,
    /// The ids of the targeted minions, sorted.
    pub minions: Vec<MinionId>,
    /// The returns, by minion id.
    pub returns: BTreeMap<MinionId, ReturnView>,
    /// The targeted minions that have not returned, each with the reason.
    pub missing: Vec<MissingMinion>,
    /// The ids in a list target that did not belong to an accepted minion, and the minions of an
    /// applied plan that have lost their key since. The job does not run on them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unmatched: Vec<MissingMinion>,
    /// The value to pass as `after` to get the next page of `returns`. Absent if there are no more
    /// pages.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<Ordinal>,
    /// The number of masters whose connection data the reasons in `missing` are based on. Absent if
    /// the responding master does not report it.
    #[serde(flatten)]
    pub coverage: Option<Coverage>,
}

/// A server-sent event about the progress of a running job. The event's name is `return`,
/// `missing`, `batch` or `done`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "event")]
pub enum JobEvent {
    /// A minion returned.
    Return {
        /// The minion that returned.
        minion: MinionId,
        /// The minion's return.
        #[serde(flatten)]
        view: ReturnView,
    },
    /// A minion will no longer return, for example because the job expired or the minion is
    /// unreachable.
    Missing(MissingMinion),
    /// The new progress of a batch, after some minions got a slot or the job was paused, resumed or
    /// stopped.
    Batch(BatchView),
    /// Every targeted minion has either returned or will no longer run the job. This is the last
    /// event of the stream.
    Done {
        /// The last Raft log index that the master had applied.
        log_index: LogIndex,
    },
}

/// A [`JobEvent`] as a master streams it. Packed state results have not been expanded into a
/// [`Value`].
#[derive(Debug)]
pub struct StreamedJobEvent {
    /// The event. The value of its return is null if there are `states`.
    pub head: JobEvent,
    /// The results of a packed state run.
    pub states: Option<StateTable>,
}

/// Serializes the complete event, without building a value for its state results.
impl Serialize for StreamedJobEvent {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        use serde::ser::SerializeMap;

        let Some(states) = &self.states else { return self.head.serialize(serializer) };
        let head = serde_json::json!(self.head);
        let mut fields = serializer.serialize_map(None)?;
        for (key, value) in head.as_object().into_iter().flatten() {
            if key == "return" {
                fields.serialize_entry(key, states)?;
            } else {
                fields.serialize_entry(key, value)?;
            }
        }
        fields.end()
    }
}

/// The number of masters that reported their minion sessions. Information about connected minions
/// in a response covers only these masters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Coverage {
    /// The number of masters that reported their sessions.
    pub masters_heard: u32,
    /// The total number of masters.
    pub masters_all: u32,
}

impl Coverage {
    /// Returns whether every master reported its minion sessions.
    pub fn is_complete(&self) -> bool {
        self.masters_heard >= self.masters_all
    }
}

impl std::fmt::Display for Coverage {
    /// Formats the coverage like `2/3 masters`.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{} masters", self.masters_heard, self.masters_all)
    }
}

/// The connection status of a minion across all masters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Presence {
    /// The minion is connected to a reachable master.
    Connected,
    /// All masters are reachable, and the minion is connected to none of them.
    Disconnected,
    /// The status cannot be determined, because the minion's master or another master is
    /// unreachable.
    Unknown,
}

/// The status of the cluster, as seen by the responding master.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ClusterStatus {
    /// The id of the cluster.
    pub cluster: ClusterId,
    /// The SHA-256 hash of the CA's public key. Minions pin this fingerprint.
    pub ca_fingerprint: Fingerprint,
    /// Whether a majority of the voters is reachable.
    pub quorum: bool,
    /// The number of additional voters that may fail without stopping writes.
    pub failure_tolerance: u32,
    /// The name of the Raft leader, if known.
    pub leader: Option<String>,
    /// The current Raft term.
    pub term: u64,
    /// The masters of the cluster.
    pub members: Vec<MemberStatus>,
    /// The number of accepted minions.
    pub minions_accepted: u64,
    /// The number of minions that are connected to a reachable master.
    pub minions_connected: u64,
    /// The number of masters that reported their minion sessions. Absent if the responding master
    /// does not report it.
    #[serde(flatten)]
    pub coverage: Option<Coverage>,
    /// The number of jobs that are still waiting for a minion.
    pub jobs_open: u64,
    /// The generation and version of the responding master's master list. A higher pair means a
    /// newer list; the generation is compared first.
    pub master_list: (u64, u64),
    /// The cluster's feature level. After an upgrade of all masters, an admin raises it with
    /// `saltern cluster activate-level`.
    pub level: u32,
    /// The status of the responding master's scheduled backups. Absent if that master makes none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<BackupStatus>,
    /// The cluster's Raft timing profile. Absent if the responding master does not report it.
    #[serde(default)]
    pub timing: Option<TimingStatus>,
    /// The cluster's time, compared with the masters' clocks. Absent if the responding master does
    /// not report it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clock: Option<clock::ClockStatus>,
    /// Problems with the cluster's settings and file sources.
    #[serde(default)]
    pub warnings: Vec<ClusterWarning>,
}

impl ClusterStatus {
    /// Names the voters whose disks are full, as in `the disk of m2 is full`. Returns `None` if
    /// there are none.
    pub fn full_disks_text(&self) -> Option<String> {
        let full = self.members.iter().filter(|member| member.disk_full);
        let names: Vec<&str> = full.map(|member| member.name.as_str()).collect();
        match names.as_slice() {
            [] => None,
            [name] => Some(format!("the disk of {name} is full")),
            _ => Some(format!("the disks of {} are full", names.join(", "))),
        }
    }

    /// Returns whether the cluster has several masters, but could not survive the loss of one more.
    /// Returns `false` for a cluster of one master, which is never expected to survive that.
    pub fn lacks_tolerance(&self) -> bool {
        self.failure_tolerance == 0 && self.members.len() > 1
    }
}

/// A problem with the cluster, and a suggested fix.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ClusterWarning {
    /// The name of the `saltern doctor` check that reports the problem, such as `settings`.
    pub check: String,
    /// The name of the master or rule concerned, or `cluster`.
    pub subject: String,
    /// The thing at which to look for the cause. Absent if there is no single one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub about: Option<Resource>,
    /// A description of the problem.
    pub text: String,
    /// The suggested fix.
    pub remedy: String,
    /// Whether something does not work as configured. If false, it works but is risky.
    pub is_error: bool,
}

/// The status of one master of the cluster.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct MemberStatus {
    /// The master's Raft node id.
    pub id: MasterId,
    /// The master's name.
    pub name: String,
    /// The master's current role: `leader`, `follower`, `learner`, `joining` or `quarantined`.
    pub role: String,
    /// The master's lifecycle stage.
    pub state: MasterState,
    /// The master's network addresses.
    pub endpoints: Endpoints,
    /// The master's region.
    pub region: String,
    /// The master's zone within its region.
    pub zone: String,
    /// Whether the responding master can reach this master.
    pub reachable: bool,
    /// The reason why this master stopped participating because its data cannot be trusted. Present
    /// only if the master reported that reason before it stopped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub quarantined: Option<String>,
    /// Whether this master is a voter whose free disk space is below its reserve. It then does not
    /// count towards the failure tolerance.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub disk_full: bool,
    /// The last Raft log index that this master is known to have. Null if the responding master
    /// does not know it.
    #[serde(default)]
    pub last_log: Option<u64>,
    /// The number of log entries by which this master is behind, if known.
    #[serde(default)]
    pub lag: Option<u64>,
    /// Whether this master has all usable revisions of files and pillar. Absent if the master is
    /// unreachable or the cluster has no revisions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub files: Option<saltern_model::environment::FilesStatus>,
    /// The round-trip time from the responding master to this master, in microseconds, if measured.
    #[serde(default)]
    pub round_trip_us: Option<u64>,
    /// Statistics of the round-trip times from the responding master to this master over the last
    /// few minutes.
    #[serde(default)]
    pub round_trip: Option<RoundTrip>,
    /// The number of minion sessions on this master. Null if the master is unreachable.
    #[serde(default)]
    pub minions: Option<u64>,
    /// The version of this master's program. Null if the master is unreachable.
    #[serde(default)]
    pub version: Option<String>,
    /// The newest feature level that this master's program supports. Null if the master is
    /// unreachable.
    #[serde(default)]
    pub level: Option<u32>,
    /// The status of this master's ports for stock minions. Absent if the master is unreachable, or
    /// does not have `salt_gateway: true`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gateway: Option<GatewayPorts>,
    /// The reason why this master's kernel rejects the configured `tcp_congestion`, if it does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub congestion_refusal: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::job::{Outcome, OutcomeKind, Unexpanded};
    use serde_json::json;

    #[test]
    fn a_packed_return_is_streamed_like_an_expanded_one() {
        let state = json!({"result": true, "comment": "in the correct state", "changes": {}});
        let value = (0..200).map(|id| (format!("a_|-{id}_|-b_|-c"), state.clone())).collect();
        let outcome = Outcome {
            kind: OutcomeKind::Finished,
            success: true,
            retcode: 0,
            value,
            duration_ms: 1,
        };
        let states = Unexpanded::decode(&outcome.to_body().unwrap()).unwrap().states;
        assert!(states.is_some());

        let event = |value| JobEvent::Return {
            minion: "web".parse().expect("an id"),
            view: ReturnView {
                value,
                retcode: 0,
                success: true,
                state: Progress::Returned,
                master: "m1".into(),
                duration_ms: 1,
                output_dropped: false,
            },
        };
        let streamed = StreamedJobEvent { head: event(Value::Null), states };

        assert_eq!(
            serde_json::to_string(&streamed).expect("JSON"),
            serde_json::to_string(&event(outcome.value)).expect("JSON")
        );
    }
}
