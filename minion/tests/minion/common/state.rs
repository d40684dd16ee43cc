//! The state that the fake masters share: the data received from the minion, and the behaviour that
//! the test has set.

use saltern_wire::batch::SlotVerdict;
use saltern_wire::handshake::slot::Slot;
use saltern_wire::job::Outcome;
use saltern_wire::mine::MineStamp;
use saltern_wire::minion_event::NumberedEvent;
use saltern_wire::pillar::PillarControls;
use saltern_wire::session::{CallError, SessionRole, ToMinion};
use saltern_wire::statistics::StatisticsReport;
use saltern_wire::{JobId, Map, MasterId, Value};
use std::collections::{BTreeMap, BTreeSet};

/// The state that the fake masters share. Tests read it to see what the minion has sent, and change
/// it to script the masters.
pub struct FakeClusterState {
    /// The distinct outcomes of each job in order of arrival, each with the master that received
    /// it.
    pub returns: BTreeMap<JobId, Vec<(Outcome, MasterId)>>,
    /// Whether the newest part of each return has said that it is alone.
    pub is_alone: BTreeMap<JobId, bool>,
    /// The received parts of returns, by job id and digest, and then by part number.
    pub(super) parts: BTreeMap<(JobId, [u8; 32]), BTreeMap<u16, Vec<u8>>>,
    /// The jobs that the minion has reported as accepted.
    pub accepted: BTreeSet<JobId>,
    /// The number of times that the minion has requested permission to start each batched job.
    pub claims: BTreeMap<JobId, u32>,
    /// The batched jobs whose claims fail with `CallError::Invalid`.
    pub withdrawn: BTreeSet<JobId>,
    /// The reply to the minion's request to start each batched job. A request for a job without an
    /// entry fails with `CallError::Unknown`.
    pub slot_verdicts: BTreeMap<JobId, SlotVerdict>,
    /// The sequence numbers of the unanswered requests to start a batched job. While this is
    /// `Some`, such requests get no reply.
    pub unanswered_claims: Option<Vec<u64>>,
    /// The grains that the minion reported last.
    pub facts: Option<Map>,
    /// The number of times that the minion has reported its answers to templates.
    pub answer_reports: u32,
    /// The calls about the minion's packages. The masters claim to have stored each report.
    pub package_calls: Vec<saltern_wire::packages::PackageCall>,
    /// The number of times that the minion has asked to delete its key. The masters keep the key.
    pub key_deletions: u32,
    /// The error with which the masters fail a deletion of the key, if set.
    pub key_deletion_error: Option<CallError>,
    /// The ids of the calls that have failed with `key_deletion_error`.
    pub failed_key_deletions: BTreeSet<[u8; 16]>,
    /// The ignored jobs in the minion's latest report.
    pub ignored: Vec<(JobId, saltern_wire::agent::IgnoreCause)>,
    pub mine: BTreeMap<String, (MineStamp, Option<Value>)>,
    /// The committed events, without repetitions.
    pub events: Vec<NumberedEvent>,
    /// The error with which the masters respond to calls with events, after committing them.
    pub event_error: Option<CallError>,
    /// The reports of scheduled runs, each with its number and its job.
    pub runs: Vec<(u64, JobId, saltern_wire::run_report::RunReport)>,
    /// The error with which the masters respond to such reports, after committing them.
    pub run_error: Option<CallError>,
    /// The reports of statistics that were taken, each with the master that received it.
    pub statistics: Vec<(MasterId, StatisticsReport)>,
    /// The error with which the masters refuse such reports, if set.
    pub statistics_error: Option<CallError>,
    /// The number of reports of statistics that the masters have refused with `statistics_error`.
    pub refused_statistics: u32,
    /// The reply to a request for the controls in the minion's pillar.
    pub controls: Result<PillarControls, CallError>,
    /// The number of requests for the controls in the minion's pillar.
    pub control_requests: u32,
    /// The error with which the masters fail every call, if set.
    pub call_error: Option<CallError>,
    /// The number of sessions that the minion has opened, not counting standby sessions.
    pub attaches: u32,
    /// The number of bytes in each of the minion's requests for flow-control credit, which it needs
    /// to send large returns.
    pub credit_requests: Vec<u64>,
    /// The number of calls that broke flow control: their returns were too large to send without
    /// credit, and exceeded the remaining credit. Only sessions that were given credit are counted.
    pub overdrawn: u32,
    /// The roles (primary or standby) that the minion declared for its sessions, in order, each
    /// with the session's master.
    pub roles: Vec<(MasterId, SessionRole)>,
    /// The round-trip times that the minion reported in its pings. Each entry holds the receiving
    /// master, whether the session was the primary, and the time in microseconds.
    pub round_trips: Vec<(MasterId, bool, u64)>,
    /// The cluster's feature level.
    pub level: u32,
    /// The masters that stay connected but are unusable, each with its fault.
    pub faults: BTreeMap<MasterId, MasterFault>,
    /// The "come back later" replies with which masters turn away connecting minions. Each entry is
    /// used for one connection.
    pub slots: Vec<(MasterId, Slot)>,
    /// The messages that a master sends just before its proof that its master list is the newest.
    pub before_proof: Vec<ToMinion>,
    /// The reason why the minion cannot reach a master's broadcasts, according to its last report.
    pub fanout_error: Option<String>,
}

impl Default for FakeClusterState {
    fn default() -> Self {
        Self {
            returns: BTreeMap::new(),
            is_alone: BTreeMap::new(),
            parts: BTreeMap::new(),
            accepted: BTreeSet::new(),
            claims: BTreeMap::new(),
            withdrawn: BTreeSet::new(),
            slot_verdicts: BTreeMap::new(),
            unanswered_claims: None,
            facts: None,
            mine: BTreeMap::new(),
            events: Vec::new(),
            event_error: None,
            runs: Vec::new(),
            run_error: None,
            statistics: Vec::new(),
            statistics_error: None,
            refused_statistics: 0,
            controls: Ok(PillarControls::default()),
            control_requests: 0,
            answer_reports: 0,
            package_calls: Vec::new(),
            key_deletions: 0,
            key_deletion_error: None,
            failed_key_deletions: BTreeSet::new(),
            ignored: Vec::new(),
            call_error: None,
            attaches: 0,
            credit_requests: Vec::new(),
            overdrawn: 0,
            roles: Vec::new(),
            round_trips: Vec::new(),
            level: saltern_wire::feature_level::LEVEL,
            faults: BTreeMap::new(),
            slots: Vec::new(),
            before_proof: Vec::new(),
            fanout_error: None,
        }
    }
}

/// A fault of a fake master that still responds to every ping.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MasterFault {
    /// The master never sends the status of the minion's key.
    NoKeyStatus,
    /// The master never grants access to its broadcasts.
    NoGrant,
    /// The master reports that it has no quorum.
    NoQuorum,
    /// The master fails every call with `CallError::Busy`.
    Busy,
    /// The master never replies to a call.
    NoReplies,
    /// The master sends nothing in a session's first ten seconds, and its keepalives say that it is
    /// overloaded.
    Overloaded,
}
