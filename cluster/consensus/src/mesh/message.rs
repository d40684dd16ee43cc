//! What masters say to each other. Raft's messages travel packed by [`crate::raft::types::pack`]:
//! this file need not know them.

use crate::mesh::latency::Latency;
use crate::mesh::presence::Dispatch;
use crate::pki::ring::Hidden;
use crate::pki::signer::{Began, Finish};
use crate::space::DiskSpace;
use bytes::Bytes;
use saltern_store::command::{Applied, Proposal};
use saltern_wire::api::{ApiError, JoinGrant, Joiner};
use saltern_wire::codec::{Encoded, encode};
use saltern_wire::crypto::threshold::{DealerCommitment, PartialSignature, Sharing};
use saltern_wire::crypto::{Identity, PublicKey, Signature, SignatureError, Signed};
use saltern_wire::master::MasterList;
use saltern_wire::profile::Profile;
use saltern_wire::{LogIndex, LogicalTime, MasterId, Ordinal};
use serde::{Deserialize, Serialize};
use std::fmt;

/// A connection's purpose; the first byte that is sent on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Channel {
    /// Append streams.
    Replicate = 1,
    /// Heartbeats, votes, leader transfer.
    Control = 2,
    /// Snapshots, and packs of files.
    Snapshot = 3,
    /// Proposals of the control lane, presence, probes.
    Work = 4,
    /// Proposals of the bulk lane: a revocation never stands behind them on a connection.
    Bulk = 5,
}

impl Channel {
    /// The first message of a connection.
    pub fn hello(self) -> Bytes {
        Bytes::copy_from_slice(&[HELLO_VERSION, self as u8])
    }

    /// Reads the first message of a connection.
    pub fn from_hello(message: &[u8]) -> Option<Self> {
        match message {
            [HELLO_VERSION, 1] => Some(Self::Replicate),
            [HELLO_VERSION, 2] => Some(Self::Control),
            [HELLO_VERSION, 3] => Some(Self::Snapshot),
            [HELLO_VERSION, 4] => Some(Self::Work),
            [HELLO_VERSION, 5] => Some(Self::Bulk),
            _ => None,
        }
    }
}

/// Version of the mesh's framing.
const HELLO_VERSION: u8 = 1;

/// A question with a number; replies carry the same number.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Numbered<T> {
    /// Unique within the connection.
    pub number: u64,
    /// How long the asker waits, in milliseconds: a question that waited longer for its turn is
    /// dropped. Absent in replies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deadline_ms: Option<u64>,
    /// The question or reply.
    pub body: T,
}

impl Encoded for Numbered<Request> {
    const KIND: u8 = 81;
}

impl Encoded for Numbered<Response> {
    const KIND: u8 = 82;
}

/// A question to another master.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Request {
    /// A message of Raft.
    Raft(RaftCall),
    /// Asks the leader to propose.
    Propose {
        /// What; the leader stamps it anew.
        proposal: Box<Proposal>,
        /// Whether it may wait behind control proposals.
        bulk: bool,
        /// How long the asker waits, in milliseconds.
        deadline_ms: u64,
    },
    /// Asks the leader for an index that is safe to read at.
    ReadIndex,
    /// Are you there, what time is it, how many sessions have you?
    Probe,
    /// Sessions of the asking master.
    Presence(crate::mesh::presence::PresenceUpdate),
    /// The asking master's data cannot be trusted: it takes part no more. What was found, for
    /// people.
    Quarantined(String),
    /// The asking master lost its data and wants to come back under a fresh id.
    Rejoin(Box<RejoinRequest>),
    /// Has the leader ever sent entries to this master, or is it more than a joiner? Asked by a
    /// master whose data directory holds nothing, before it takes any part. Passed on to the
    /// leader; replied by [`Response::Known`].
    Known {
        /// Which master.
        master: MasterId,
    },
    /// Asks the leader to hand leadership over. Replied by [`Response::HandingOver`].
    HandOver {
        /// To whom; the leader chooses if no master is named.
        to: Option<MasterId>,
    },
    /// Keep this state secret: it is about to be in force. Asked by the leader; replied by
    /// [`Response::Done`] once on disk. Refused unless it is the secret that the log has committed
    /// to.
    KeepSecret {
        /// Its number.
        epoch: u64,
        /// The secret.
        secret: Hidden,
    },
    /// Gives the state secret in force to a master that missed it. Replied by
    /// [`Response::StateSecret`].
    StateSecret,
    /// Begins a signature with the CA's key. Replied by [`Response::SignatureBegun`].
    BeginSignature,
    /// The asked master's part of a signature that the asker began with it. Replied by
    /// [`Response::SignaturePart`].
    FinishSignature(Box<Finish>),
    /// Asks a dealer for its commitment to a sharing that the leader is about to propose. Replied
    /// by [`Response::DealerCommitment`].
    CommitToSharing {
        /// The number of the sharing in force, whose shares are to be dealt.
        from: u64,
        /// The new sharing.
        sharing: Sharing,
    },
    /// Gather your share of this sharing of the CA's key. Asked by the leader; replied by
    /// [`Response::ShareFormed`] or [`Response::DealersFailed`].
    FormShare {
        /// Which sharing.
        number: u64,
    },
    /// What the asked master deals to the asking one in this sharing of the CA's key. Replied by
    /// [`Response::Part`].
    DealPart {
        /// Which sharing.
        number: u64,
    },
    /// About revisions of files or pillar. Replied by [`Response::Files`].
    Files(crate::mesh::files::FilesRequest),
    /// Replied by [`Response::PillarSettings`].
    PillarSettings,
    /// Asks minions that are attached to the asked master to move. Replied by
    /// [`Response::Dispatched`].
    Dispatch {
        /// Which, by their numbers.
        minions: Vec<Ordinal>,
        /// To which master; each chooses if none is named.
        to: Option<MasterId>,
    },
}

/// How a master that lost its data wants to come back. Who it was is what its connection proved;
/// that its fresh key is its own is what the signature proves.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RejoinRequest {
    /// The master, with its fresh key.
    pub joiner: Joiner,
    /// Made with the fresh key, over its former id and the joiner.
    pub signature: Signature,
}

impl RejoinRequest {
    /// Of the master that was `gone`, signed with its fresh `identity`, whose public half `joiner`
    /// names.
    pub fn new(gone: MasterId, joiner: Joiner, identity: &Identity) -> Self {
        let signature = identity.sign(REJOIN_CONTEXT, &Self::statement(gone, &joiner));
        Self { joiner, signature }
    }

    /// The joiner, if it holds the key that it names and asks as the successor of `gone`.
    pub fn verify(&self, gone: MasterId) -> Result<&Joiner, SignatureError> {
        let statement = Self::statement(gone, &self.joiner);
        self.joiner.public_key.verify(REJOIN_CONTEXT, &statement, &self.signature)?;
        Ok(&self.joiner)
    }

    /// What is signed: the former id (8 bytes, big-endian), then the joiner.
    fn statement(gone: MasterId, joiner: &Joiner) -> Vec<u8> {
        [gone.0.to_be_bytes().as_slice(), &encode(joiner)].concat()
    }
}

/// The sort of statement that a master signs to come back.
const REJOIN_CONTEXT: &str = "saltern rejoin";

/// A grant on its way. Holds the state secret: it is never printed.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Granted(pub Box<JoinGrant>);

impl fmt::Debug for Granted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Granted(to master {})", self.0.master)
    }
}

/// A message of Raft, packed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RaftCall {
    /// A single append: a heartbeat.
    Append(#[serde(with = "serde_bytes")] Vec<u8>),
    /// A request for a vote.
    Vote(#[serde(with = "serde_bytes")] Vec<u8>),
    /// Would you vote for me?
    PreVote(#[serde(with = "serde_bytes")] Vec<u8>),
    /// Lead from now on.
    TransferLeader(#[serde(with = "serde_bytes")] Vec<u8>),
    /// A snapshot is coming: its encoded manifest. Replied by what is missing.
    SnapshotBegin(#[serde(with = "serde_bytes")] Vec<u8>),
    /// A piece of a snapshot file.
    SnapshotChunk {
        /// The file's name in the manifest.
        file: String,
        /// Where the piece belongs, in bytes.
        offset: u64,
        /// The piece.
        #[serde(with = "serde_bytes")]
        data: Vec<u8>,
    },
    /// All pieces are there: install it. Packed vote and snapshot meta.
    SnapshotFinish {
        /// The leader's vote.
        #[serde(with = "serde_bytes")]
        vote: Vec<u8>,
        /// Raft's description.
        #[serde(with = "serde_bytes")]
        meta: Vec<u8>,
    },
}

/// A reply.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Response {
    /// A reply of Raft, packed.
    Raft(#[serde(with = "serde_bytes")] Vec<u8>),
    /// Which pieces of the announced snapshot are missing: file and offset to go on from.
    SnapshotMissing(Vec<(String, u64)>),
    /// Done.
    Done,
    /// What a proposal brought.
    Proposed(Result<Proposed, ProposeRefusal>),
    /// An index that is safe to read at once it is applied.
    ReadIndex(Option<LogIndex>),
    /// Answer to a probe.
    Probe {
        /// The answering master's wall clock, microseconds since the epoch.
        wall_unix_micros: u64,
        /// Sessions it holds.
        sessions: u64,
        /// Its program version.
        version: String,
        /// Its newest applied entry.
        applied: LogIndex,
        /// The truth's time, if it leads.
        time: Option<LogicalTime>,
        /// The room on its disk.
        #[serde(default)]
        room: Option<Box<DiskSpace>>,
        /// The newest feature level that its build knows.
        level: u32,
        /// The hash of its state at some of its newest entries: entry and hash, oldest first.
        #[serde(default)]
        checks: Vec<(u64, u64)>,
        /// What it measured of its links to the other masters.
        #[serde(default)]
        latencies: Vec<Latency>,
        /// The profile that it runs with; absent if it has a timing of its own.
        #[serde(default)]
        runs: Option<Profile>,
        /// The number of the state secret in force, if it holds that one.
        #[serde(default)]
        secret: Option<u64>,
        /// The number of the sharing of the CA's key in force, if it should hold a share of that
        /// and does not.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        lost_share: Option<u64>,
        /// The cluster settings that its configuration sets.
        #[serde(default)]
        configured: saltern_wire::settings::ConfiguredSettings,
    },
    /// Answer to presence.
    Presence(crate::mesh::presence::Heard),
    /// Answer to a wish to rejoin.
    Rejoined(Result<Granted, ApiError>),
    /// Whether the cluster counts on what the master in question holds; `None` if there is no
    /// leader to say so.
    Known(Option<bool>),
    /// Who is going to lead, or why no other master can.
    HandingOver(Result<MasterId, String>),
    /// The state secret in force and its number; `None` if the answering master does not hold it.
    StateSecret(Option<(u64, Hidden)>),
    /// What the answering master committed to for a signature.
    SignatureBegun(Began),
    /// Its part of the signature.
    SignaturePart(PartialSignature),
    /// The public half of its share of the CA's key, which is on its disk.
    ShareFormed(PublicKey),
    /// The dealers from which the answering master got no valid part, so that it has no share.
    DealersFailed(Vec<(MasterId, DealerFault)>),
    /// The answering master's commitment to its polynomial.
    DealerCommitment(DealerCommitment),
    /// A part of the asking master's share of the CA's key.
    Part(Hidden),
    /// What became of the wish that minions move, by their numbers.
    Dispatched(Vec<(Ordinal, Dispatch)>),
    /// About revisions of files or pillar.
    Files(crate::mesh::files::FilesReply),
    /// A digest of the settings by which it renders pillar.
    PillarSettings(String),
    /// The asking master is no member of the cluster any more: this master list does not name it.
    Expelled(Box<Signed<MasterList>>),
    /// The question could not be served.
    Failed(String),
}

/// How a dealer failed in a sharing of the CA's key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DealerFault {
    /// The dealer refused or did not answer, for this reason.
    Unavailable(String),
    /// The dealer's commitment does not fit its share, or its part does not fit its commitment.
    Wrong,
}

/// A proposal that is in the log and applied at the leader.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Proposed {
    /// The entry's index.
    pub revision: LogIndex,
    /// The truth's time at the entry.
    pub time: LogicalTime,
    /// What apply answered.
    pub applied: Applied,
}

/// Why a master did not carry a proposal into the log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProposeRefusal {
    /// It is not the leader; this one may be.
    NotLeader(Option<MasterId>),
    /// It leads but has lost its quorum. Nothing was written.
    NoQuorum,
    /// It may or may not be written.
    Unknown,
    /// Too much waits already. Nothing was written.
    Busy,
    /// This disk is short of room. Nothing was written.
    NoRoom(Box<DiskSpace>),
}
