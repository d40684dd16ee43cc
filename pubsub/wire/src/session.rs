//! The messages that a minion and a master exchange in a session (port 4506), after the handshake
//! has authenticated both sides.
//!
//! | minion sends | master sends | purpose |
//! |---|---|---|
//! | `Attach` | | Opens the session. Sent once, as the first message. |
//! | `Probe` | `Probed` | Sent instead of `Attach`, to check that a session is possible. |
//! | `AskNewest` | `Newest` | A minion that has just started obeys no master before this. |
//! | | `KeyStatus`, `MasterList`, `FanoutGrant`, `Offer` … | Pushed whenever they change. |
//! | `Ping` | `Pong` | Both sides drop a session that is silent for too long. |
//! | `Role` | `Promote`, `Move` | Selects which of the minion's two sessions is the primary. |
//! | `Call` | `Reply` | A request, and exactly one reply with the same sequence number. |
//! | `Output` | `ReadOutput` | The master requests a page of a job's live output. |
//! | `Want` | `Credit` | Flow control for returns that exceed the window. |
//!
//! Until the master has reported the key as accepted in this session, the minion may send only a
//! [`StrangerMessage`]. Anything else ends the session.
//!
//! The handshake establishes the identity of both sides. No message repeats that identity, so no
//! message can forge it.

use crate::agent::AgentReport;
use crate::codec::Encoded;
use crate::crypto::Signed;
use crate::fanout::{FanoutKey, Keepalive, Offer};
use crate::fetch::{FileRequest, FileResponse};
use crate::freshness::{FreshnessProof, Nonce};
use crate::id::{JobId, LogIndex, MasterId, Ordinal};
use crate::io::{Address, Capability};
use crate::job::{ReturnPart, ReturnVerdict};
use crate::master::MasterList;
use crate::mine::{MineEntry, MineReport};
use crate::minion_event::NumberedEvent;
use crate::probe::{ProbeRequest, ProbeResponse};
use crate::target::Target;
use crate::{Decoder, Map};
use serde::{Deserialize, Serialize};

/// A message from a minion to a master within a session.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[expect(clippy::large_enum_variant, reason = "a session holds only a few messages at a time")]
pub enum ToMaster {
    /// The first message of a session, which describes the minion.
    Attach(Attach),
    /// A liveness probe. The master responds with a [`ToMinion::Pong`] that has the same sequence
    /// number.
    Ping {
        /// An increasing number chosen by the minion.
        sequence: u64,
        /// The shortest recent round-trip time, in microseconds. It is used only for display.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        round_trip_us: Option<u64>,
    },
    /// A request. The master responds with exactly one [`ToMinion::Reply`].
    Call {
        /// A number chosen by the minion, unique within the session.
        sequence: u64,
        /// The time that the minion waits for the reply, in milliseconds. The master drops the
        /// request after that.
        deadline_ms: u64,
        /// The request itself.
        call: Call,
    },
    /// A request for credit, which is permission to send job returns that exceed the flow-control
    /// window. The minion sends it only after receiving a [`ToMinion::Credit`], and at most once
    /// per credit.
    Want {
        /// The approximate size of the waiting returns, in bytes.
        bytes: u64,
    },
    /// A notice that this session is now the minion's primary or standby session.
    Role(SessionRole),
    /// An update of the minion's status, sent when it changes after [`ToMaster::Attach`].
    Report(AgentReport),
    /// A request to accept the minion's pending key, with proofs of enrolment secrets. It is sent
    /// once. If it succeeds, the master sends a new [`ToMinion::KeyStatus`].
    Enrol(Vec<crate::enrolment::EnrolmentProof>),
    /// A request for proof of which master list is the newest. The master responds with
    /// [`ToMinion::Newest`] once a majority of the masters has signed the proof.
    AskNewest {
        /// Random bytes that the minion drew for this request.
        #[serde(with = "serde_bytes")]
        nonce: Nonce,
    },
    /// The response to a [`ToMinion::ReadOutput`].
    Output(crate::live::OutputPage),
    /// The only message of a connection that a guarded run has opened. The master responds with
    /// [`ToMinion::Probed`], or with [`ToMinion::Bye`] if the key is not accepted.
    Probe(ProbeRequest),
}

impl Encoded for ToMaster {
    const KIND: u8 = 30;
    const DECODER: Decoder = Decoder::MESSAGE;
}

/// The messages that a master takes from a minion whose key it has not found accepted. None of them
/// has a free-form value, and each has at most [`crate::limits::STRANGER_MESSAGE_BYTES_MAX`] bytes.
///
/// Each is encoded like the [`ToMaster`] of the same name, because a key can be accepted while a
/// message is on its way. Any other message fails to decode at its name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::large_enum_variant, reason = "a session holds only a few messages at a time")]
pub enum StrangerMessage {
    /// The same as [`ToMaster::Attach`].
    Attach(Attach),
    /// The same as [`ToMaster::Ping`].
    Ping {
        /// An increasing number chosen by the minion.
        sequence: u64,
    },
    /// The same as [`ToMaster::Role`].
    Role(SessionRole),
    /// The same as [`ToMaster::Report`].
    Report(AgentReport),
    /// The same as [`ToMaster::Enrol`].
    Enrol(Vec<crate::enrolment::EnrolmentProof>),
    /// The same as [`ToMaster::AskNewest`].
    AskNewest {
        /// Random bytes that the minion drew for this request.
        #[serde(with = "serde_bytes")]
        nonce: Nonce,
    },
    /// The same as [`ToMaster::Probe`].
    Probe(ProbeRequest),
}

impl Encoded for StrangerMessage {
    const KIND: u8 = ToMaster::KIND;
    const VERSION: u8 = ToMaster::VERSION;
    const DECODER: Decoder = Decoder::STRANGER;
}

impl From<StrangerMessage> for ToMaster {
    fn from(message: StrangerMessage) -> Self {
        match message {
            StrangerMessage::Attach(attach) => Self::Attach(attach),
            StrangerMessage::Ping { sequence } => Self::Ping { sequence, round_trip_us: None },
            StrangerMessage::Role(role) => Self::Role(role),
            StrangerMessage::Report(report) => Self::Report(report),
            StrangerMessage::Enrol(proofs) => Self::Enrol(proofs),
            StrangerMessage::AskNewest { nonce } => Self::AskNewest { nonce },
            StrangerMessage::Probe(request) => Self::Probe(request),
        }
    }
}

/// The first message that a minion sends in a session.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attach {
    /// The minion's program version.
    pub version: String,
    /// A number generated when the minion's data directory was created. It changes if the minion is
    /// reinstalled.
    pub incarnation: u64,
    /// The generation and version of the newest master list that the minion has, if it has one.
    pub master_list: Option<(u64, u64)>,
    /// The BLAKE3 hash of the encoded grains that the minion last reported. It avoids sending
    /// unchanged grains again.
    #[serde(with = "serde_bytes")]
    pub facts_digest: [u8; 32],
    /// Whether the minion uses flow control for job returns. If so, it sends at most
    /// [`crate::limits::RETURN_WINDOW_BYTES`] of unacknowledged returns without credit from the
    /// master.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub credit: bool,
    /// Whether this is the minion's primary or standby session. Omitted for a primary session
    /// that has not moved from another master.
    #[serde(default, skip_serializing_if = "SessionRole::is_ordinary")]
    pub role: SessionRole,
    /// The newest feature level that the minion's build supports. It limits which messages the
    /// master may send.
    pub level: u32,
    /// The longest time between two of the minion's pings, in milliseconds. The master allows for
    /// at most [`crate::limits::PING_INTERVAL_MS_MAX`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ping_interval_ms: Option<u64>,
    /// The status of the running minion process.
    #[serde(default, skip_serializing_if = "AgentReport::is_empty")]
    pub agent: AgentReport,
    /// The proof of the minion's enrolment token, if it has one. The master uses it only if another
    /// key is pending under the minion's id.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token_proof: Option<crate::enrolment::EnrolmentProof>,
}

/// The role of a session for its minion. A minion has at most two sessions: a primary session that
/// it uses, and a standby session at another master for failover.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum SessionRole {
    /// The session in use. The minion receives job offers and the master's broadcasts, and makes
    /// calls.
    Primary {
        /// The reason why the minion moved here from another master, if it did.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        moved: Option<MoveReason>,
    },
    /// The spare session. It carries only pings and failover messages until it becomes the primary
    /// session.
    Standby {
        /// The master of the minion's primary session.
        primary: MasterId,
        /// Whether the minion prefers this session's master to its current primary master.
        #[serde(default)]
        preferred: bool,
    },
}

impl Default for SessionRole {
    fn default() -> Self {
        Self::Primary { moved: None }
    }
}

impl SessionRole {
    /// Returns whether this is the default role: a primary session that the minion did not switch
    /// to from another master. That role is omitted when serializing.
    pub fn is_ordinary(&self) -> bool {
        *self == Self::default()
    }

    /// Returns whether this is a standby session.
    pub fn is_standby(&self) -> bool {
        matches!(self, Self::Standby { .. })
    }
}

/// The reason why a minion moved its primary session to another master.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MoveReason {
    /// The previous session was lost, because its master crashed, froze or became unreachable.
    Lost,
    /// The previous master was reachable, but had no quorum or did not accept calls.
    Useless,
    /// The previous master is being drained.
    Drain,
    /// The minion prefers the new master, which has been healthy for long enough.
    Failback,
    /// An operator requested the move.
    Asked,
}

impl MoveReason {
    /// All reasons, in display order.
    pub const ALL: [Self; 5] =
        [Self::Lost, Self::Useless, Self::Drain, Self::Failback, Self::Asked];

    /// Returns the lower-case name of the reason, as shown to operators.
    pub fn name(self) -> &'static str {
        match self {
            Self::Lost => "lost",
            Self::Useless => "useless",
            Self::Drain => "drain",
            Self::Failback => "failback",
            Self::Asked => "asked",
        }
    }
}

/// A request from a minion to its master. The master responds with a [`CallResponse`] or a
/// [`CallError`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Call {
    /// Reports that the minion has accepted these jobs and written them to its on-disk journal. The
    /// response is [`CallResponse::Done`], once the acceptance is replicated.
    Accept(Vec<JobId>),
    /// Accepts a batched job, and asks whether the minion may start it. The response is
    /// [`CallResponse::Slot`], once the acceptance is committed and applied.
    ClaimSlot(JobId),
    /// Delivers parts of job returns. The response is [`CallResponse::Recorded`], once they are
    /// committed.
    Return(Vec<ReturnPart>),
    /// Reports the minion's grains. The response is [`CallResponse::Done`].
    Facts(Map),
    /// Reports the minion's mine values. The response is [`CallResponse::Done`].
    MineReport(Vec<MineReport>),
    /// Reads the mine values of other minions. The response is [`CallResponse::Mine`].
    MineGet {
        /// The minions whose values to read.
        target: Target,
        /// The mine function or alias to read.
        function: String,
    },
    /// Sends a request to the file server. The response is [`CallResponse::Files`].
    Files(FileRequest),
    /// Reads a part of the minion's own pillar. The response is [`CallResponse::Pillar`].
    Pillar(crate::pillar::PillarRequest),
    /// Reads the state hashes that this minion returned for a plan. The response is
    /// [`CallResponse::Plan`].
    Plan(crate::plan::PlanId),
    /// Reads this minion's part of the patch plan that a rollout applies in this job. The response
    /// is [`CallResponse::Patch`].
    Patch(JobId),
    /// Opens a job that applies the minion's `startup_states`. The number is the random start-up
    /// number of the minion process, and only one job is opened per number. The response is
    /// [`CallResponse::Done`].
    Startup(u64, crate::plan::StartupStates),
    /// Calls other minions or a runner, or reads the result of such a call. The response is
    /// [`CallResponse::Peer`].
    Peer(Box<crate::peer::PeerRequest>),
    /// Asks whether the minion is frozen. The response is [`CallResponse::Freezes`].
    Freeze {
        /// Whether a run is about to start. If so, a master that may be out of date first tries to
        /// catch up. If not, the minion waits only briefly for a master.
        at_start: bool,
    },
    /// Delivers events in the order of their numbers. The response is
    /// [`CallResponse::EventNumber`], once they are committed. A minion sends an empty list to
    /// learn that number before it numbers new events.
    Events(Vec<NumberedEvent>),
    /// Asks whether the minion may send events with this tag. The response is
    /// [`CallResponse::Done`], or [`CallError::Invalid`] if it may not.
    CheckEventTag(String),
    /// Reports a run of one of the minion's own schedules. The response is [`CallResponse::Run`],
    /// once the run's job is committed. A minion has only one such call in flight.
    ScheduledRun {
        /// The number of the report, which is higher than that of the minion's previous one.
        number: u64,
        /// The description of the run.
        report: Box<crate::run_report::RunReport>,
    },
    /// Delivers rows of the host's statistics. The response is [`CallResponse::Statistics`]. The
    /// master needs no majority for it. A minion has only one such call in flight.
    Statistics(Box<crate::statistics::StatisticsReport>),
    /// Replaces the host's recorded answers to its templates. The response is
    /// [`CallResponse::Done`], once they are committed.
    TemplateAnswers(Box<crate::template_answers::TemplateAnswers>),
    /// Replaces the host's last good revisions. The response is [`CallResponse::LastGood`]. A
    /// minion has only one such call in flight.
    LastGood(Box<crate::last_good::LastGoodReport>),
    /// Compares the host's packages with the stored ones, and gets [`CallResponse::Packages`]. Or
    /// replaces them, and gets [`CallResponse::Done`] once the named version is no longer stored.
    Packages(Box<crate::packages::PackageCall>),
    /// Deletes the minion's own key. The response is [`CallResponse::Done`], but the deletion may
    /// end the session before that.
    RevokeKey {
        /// The id of the call. A repetition does not delete a key that was accepted meanwhile.
        id: crate::peer::PeerCallId,
        /// Whether the minion only asks if it may delete its key.
        is_check: bool,
    },
}

/// A master's successful response to a minion's [`Call`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum CallResponse {
    /// The requested change is committed.
    Done,
    /// One verdict for each return part, in the order of the request.
    Recorded(Vec<ReturnVerdict>),
    /// The requested mine values, by minion.
    Mine(Vec<MineEntry>),
    /// The file server's response.
    Files(FileResponse),
    /// A part of the minion's pillar.
    Pillar(crate::pillar::PillarPart),
    /// The hash of each state in the minion's return for the plan.
    Plan(Vec<String>),
    /// The minion's part of a patch plan.
    Patch(crate::patch::PlannedPatch),
    /// The freezes that cover the minion.
    Freezes(crate::freeze::MinionFreezes),
    /// The response to one request of a peer call.
    Peer(crate::peer::PeerResponse),
    /// Whether the minion may start a batched job.
    Slot(crate::batch::SlotVerdict),
    /// The highest number among the minion's committed events, or 0 if there are none.
    EventNumber(u64),
    /// The job of a reported run, or the reason why the report needs another number.
    Run(crate::run_report::RunVerdict),
    /// Whether the master has taken the rows of statistics.
    Statistics(crate::statistics::StatisticsVerdict),
    /// Whether the cluster has stored the host's last good revisions.
    LastGood(crate::last_good::LastGoodVerdict),
    /// Whether the cluster has stored the host's packages.
    Packages(crate::packages::PackageVerdict),
}

/// The reason why a master did not carry out a minion's [`Call`]. Nothing was written, except
/// possibly with `Unknown`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum CallError {
    /// The master cannot reach a majority. The minion should retry later or at another master.
    #[error("no quorum")]
    NoQuorum,
    /// The change may or may not have been committed. The minion should retry, which is safe
    /// because every call is idempotent.
    #[error(
        "the outcome is unknown because the master cannot confirm the request; it is safe to retry"
    )]
    Unknown,
    /// The master is overloaded. The minion should retry after a delay.
    #[error("the master is busy; retry in {retry_after_ms} ms")]
    Busy {
        /// The delay before retrying, in milliseconds.
        retry_after_ms: u64,
    },
    /// The minion's key is not accepted, or is no longer accepted.
    #[error("the minion's key is not accepted; check it with `saltern key list`")]
    NotAccepted,
    /// The call is invalid, so retrying will not help.
    #[error("{0}")]
    Invalid(String),
}

/// A message from a master to a minion within a session.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum ToMinion {
    /// The status of the minion's key. It is sent first, and again whenever it changes.
    KeyStatus(KeyStatus),
    /// The newest master list. It is sent if the minion's list is older.
    MasterList(Signed<MasterList>),
    /// The proof of which master list is the newest, signed by a majority of the masters. The list
    /// itself is sent first.
    Newest(FreshnessProof),
    /// The minion's labels, for the `grains.*` functions. They are sent when the session is
    /// admitted and whenever they change, unless the minion has never had labels.
    Labels(crate::pillar::Labels),
    /// The credentials for subscribing to the master's fan-out (its broadcast channel).
    Grant(FanoutGrant),
    /// A new encryption key for the fan-out. The old key stays valid for another 30 s.
    Rekey(FanoutKey),
    /// A job for which the minion has not sent a return yet.
    Offer(Offer),
    /// A keepalive for a minion that has reported [`AgentReport::fanout_error`]. The first one
    /// confirms that the master now sends every job through the session.
    Keepalive(Keepalive),
    /// The response to a [`ToMaster::Ping`].
    Pong {
        /// The sequence number of the ping.
        sequence: u64,
        /// Whether the master has had contact with a majority within its lease.
        quorum: bool,
    },
    /// The response to a [`ToMaster::Call`].
    Reply {
        /// The sequence number of the call.
        sequence: u64,
        /// The last Raft log index that the master had applied when it responded.
        revision: LogIndex,
        /// The response, or the reason why the call failed.
        result: Result<CallResponse, CallError>,
    },
    /// Permission to send job returns beyond the flow-control window. It replaces any unused
    /// earlier credit. The first credit of a session is 0 bytes, and only announces that the master
    /// takes requests for more.
    Credit {
        /// The number of bytes that the minion may send.
        bytes: u64,
    },
    /// A notice that another minion process has, or had, a session with the same key. The minion
    /// includes that process's number in its [`AgentReport`], which lets masters detect clones.
    OtherAgent {
        /// The random start-up number of the other process.
        number: u64,
    },
    /// A notice that the master is closing the session.
    Bye {
        /// A human-readable reason.
        reason: String,
        /// The time to wait before reconnecting to this master, in milliseconds.
        retry_after_ms: u64,
    },
    /// A suggestion, sent on a standby session, to make that session the primary. It means that the
    /// primary session's master has stopped responding to the other masters. The minion probes that
    /// master once more before it switches.
    Promote {
        /// The master that is not responding.
        peer: MasterId,
        /// The delay before this minion should switch, in milliseconds. The delays are staggered so
        /// that the minions of a failed master do not all arrive at once.
        slot_ms: u64,
    },
    /// A request to switch to another master. The minion must connect to the new master before it
    /// leaves its current one.
    Move {
        /// The master to switch to, or `None` to let the minion choose. On a standby session, this
        /// is the session's own master.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        to: Option<MasterId>,
        /// The reason for the move.
        reason: MoveReason,
        /// The time allowed for the move, in milliseconds. After that, the minion stays with its
        /// current master.
        within_ms: u64,
    },
    /// A notice that the master is still receiving a long message from the minion. The minion's
    /// pings are queued behind that message, so this notice serves as a sign of life instead of
    /// pongs.
    Receiving,
    /// A request for a page of a job's live output. The minion responds with exactly one
    /// [`ToMaster::Output`], and the master sends no further request before that.
    ReadOutput(crate::live::OutputRequest),
    /// The response to a [`ToMaster::Probe`].
    Probed(ProbeResponse),
}

impl Encoded for ToMinion {
    const KIND: u8 = 31;
}

/// The status of a minion's key in the replicated state, as reported to the minion.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyStatus {
    /// The key is waiting for an operator's decision. The session stays open, and the minion is
    /// notified of the decision.
    Pending,
    /// The key is accepted, so the minion may run jobs.
    Accepted {
        /// The minion's ordinal (its sequential number in the cluster).
        ordinal: Ordinal,
    },
    /// The key was rejected, and stays on record as rejected.
    Rejected,
    /// The minion id belongs to another key.
    Denied,
    /// Two minion processes used this key at the same time. Neither may run jobs until an operator
    /// intervenes.
    Cloned,
    /// The key was deleted. The minion must enrol again.
    Deleted,
}

/// The credentials that a minion needs to subscribe to a master's fan-out (its broadcast channel).
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct FanoutGrant {
    /// The address of the fan-out as the master sees it. A minion uses only the port, together with
    /// the host of its session, because the master cannot know its own address in the minion's
    /// network.
    pub address: Address,
    /// The single-use token for subscribing.
    pub capability: Capability,
    /// The key that decrypts the broadcast frames.
    pub key: FanoutKey,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::enrolment::{EnrolmentSecret, PROOFS_MAX};
    use crate::limits::STRANGER_MESSAGE_BYTES_MAX;
    use crate::{LogicalTime, decode, encode};

    /// Returns the longest report that an agent sends.
    fn longest_report() -> AgentReport {
        let text = "𝄞".repeat(10_000);
        let jid = JobId::mint(LogicalTime::from_unix_micros(1_795_392_390_000_000), 7);
        let mut report = AgentReport {
            number: u64::MAX,
            others: vec![u64::MAX; 100],
            trouble: Some(text.clone()),
            congestion_refusal: Some(text.clone()),
            progress: Some((jid, text.clone())),
            reboot: Some((jid, u64::MAX)),
            fanout_error: Some(text.clone()),
            ..AgentReport::default()
        };
        report.transport.fallback = Some(text);
        report.problems.invalid_entries = u32::MAX;
        report.bounded()
    }

    #[test]
    fn a_stranger_can_send_everything_that_a_pending_minion_needs() {
        let role = SessionRole::Standby { primary: MasterId(1), preferred: true };
        let secret = EnrolmentSecret::from_random([1; 32]);
        let proof = secret.prove(&"web-1".parse().unwrap(), &secret.public_key());
        let attach = Attach {
            version: "10.10.10-rc.10".into(),
            incarnation: u64::MAX,
            master_list: Some((u64::MAX, u64::MAX)),
            facts_digest: [0xff; 32],
            credit: true,
            role,
            level: u32::MAX,
            agent: longest_report(),
            ping_interval_ms: Some(u64::MAX),
            token_proof: Some(proof),
        };

        for message in [
            ToMaster::Attach(attach),
            ToMaster::Ping { sequence: 1, round_trip_us: None },
            ToMaster::Role(role),
            ToMaster::Report(longest_report()),
            ToMaster::Enrol(vec![proof; PROOFS_MAX]),
            ToMaster::AskNewest { nonce: Nonce::default() },
            ToMaster::Probe(ProbeRequest::new(Some(MasterId(u64::MAX)))),
        ] {
            let bytes = encode(&message);
            assert!(bytes.len() <= STRANGER_MESSAGE_BYTES_MAX, "{}", bytes.len());
            assert_eq!(decode::<StrangerMessage>(&bytes).map(ToMaster::from), Ok(message));
        }

        let measured = ToMaster::Ping { sequence: 1, round_trip_us: Some(5) };
        assert_eq!(decode(&encode(&measured)), Ok(StrangerMessage::Ping { sequence: 1 }));
    }

    #[test]
    fn a_stranger_cannot_make_a_call() {
        let call = ToMaster::Call { sequence: 1, deadline_ms: 1, call: Call::Facts(Map::new()) };
        assert!(decode::<StrangerMessage>(&encode(&call)).is_err());
    }
}

#[cfg(test)]
saltern_formats::fixtures!(
    crate::codec,
    "wire-to-master" => ToMaster,
    "wire-to-minion" => ToMinion,
);
