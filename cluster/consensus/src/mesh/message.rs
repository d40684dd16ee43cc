//! The messages that masters exchange. Raft's own messages are carried as opaque bytes, encoded by
//! [`crate::raft::types::pack`], so this module does not depend on their types.

use crate::mesh::latency::Latency;
use crate::mesh::presence::DispatchOutcome;
use crate::pki::keyring::SecretBytes;
use crate::pki::signer::{BeginSignatureReply, FinishSignatureRequest};
use crate::space::DiskSpace;
use bytes::Bytes;
use saltern_api_types::{ApiError, JoinGrant, Joiner};
use saltern_model::profile::Profile;
use saltern_store::command::{Applied, Proposal};
use saltern_wire::codec::{CodecError, Encoded, encode};
use saltern_wire::crypto::threshold::{DealerCommitment, PartialSignature, Sharing};
use saltern_wire::crypto::{Identity, PublicKey, Signature, SignatureError, Signed};
use saltern_wire::live::{OutputPage, OutputRequest};
use saltern_wire::master::MasterList;
use saltern_wire::opaque::Opaque;
use saltern_wire::{LogIndex, LogicalTime, MasterId, Ordinal};
use serde::{Deserialize, Serialize};
use std::fmt;

/// The purpose of a connection between two masters. It is announced in the connection's first
/// message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Channel {
    /// Streams of Raft log entries.
    Replicate = 1,
    /// Raft heartbeats, votes and leadership transfers.
    Control = 2,
    /// Raft snapshots, and git packs of files or pillar.
    Snapshot = 3,
    /// Urgent proposals, reports of which minions are connected, and periodic status requests
    /// (probes).
    Work = 4,
    /// Bulk proposals, such as job returns. Their own connection keeps them from delaying urgent
    /// commands such as a key revocation.
    Bulk = 5,
    /// The live output of jobs. Its own connection keeps it from delaying anything else.
    Output = 6,
    /// The statistics of hosts. Their own connection keeps a copy of the history from delaying
    /// returns, and a request that hangs from closing their connection.
    Statistics = 7,
}

impl Channel {
    /// Returns the first message of a connection, which holds the protocol version and this
    /// channel.
    pub fn hello(self) -> Bytes {
        Bytes::copy_from_slice(&[HELLO_VERSION, self as u8])
    }

    /// Parses the first message of a connection. Returns `None` if its protocol version or channel
    /// is unknown.
    pub fn from_hello(message: &[u8]) -> Option<Self> {
        match message {
            [HELLO_VERSION, 1] => Some(Self::Replicate),
            [HELLO_VERSION, 2] => Some(Self::Control),
            [HELLO_VERSION, 3] => Some(Self::Snapshot),
            [HELLO_VERSION, 4] => Some(Self::Work),
            [HELLO_VERSION, 5] => Some(Self::Bulk),
            [HELLO_VERSION, 6] => Some(Self::Output),
            [HELLO_VERSION, 7] => Some(Self::Statistics),
            _ => None,
        }
    }
}

/// The version of the framing protocol between masters.
const HELLO_VERSION: u8 = 1;

/// The envelope of a request or response between masters. A response carries the number of its
/// request.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Numbered<T> {
    /// The request's number, which is unique within the connection.
    pub number: u64,
    /// The requester's timeout, in milliseconds. The receiver drops a request that stays queued for
    /// longer. Absent in responses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deadline_ms: Option<u64>,
    /// The request or response.
    pub body: T,
}

impl Encoded for Numbered<Request> {
    const KIND: u8 = 81;
}

impl Encoded for Numbered<Response> {
    const KIND: u8 = 82;
}

/// A request from one master to another.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Request {
    /// A Raft protocol message.
    Raft(RaftCall),
    /// Forwards a proposal to the leader. The response is [`Response::Proposed`].
    Propose {
        /// The proposal. The leader replaces its timestamp. It is encoded separately, so that the
        /// leader can refuse one that does not decode, and keep the connection.
        proposal: Opaque<Proposal>,
        /// Whether the proposal carries bulk data such as job returns, and so may wait behind
        /// urgent commands.
        bulk: bool,
        /// The requester's timeout, in milliseconds.
        deadline_ms: u64,
    },
    /// Requests a Raft read index from the leader. The response is [`Response::ReadIndex`].
    ReadIndex,
    /// Checks that the peer is alive and requests its status, such as its clock and session count.
    /// The response is [`Response::Probe`].
    Probe,
    /// Reports which minions are connected to the sending master.
    Presence(crate::mesh::presence::PresenceUpdate),
    /// Reports that the sending master has stopped because its data is corrupt. The text describes
    /// the corruption for operators.
    Quarantined(String),
    /// Requests that the sending master, which lost its data, may rejoin under a fresh id.
    Rejoin(Box<RejoinRequest>),
    /// Checks whether the cluster assumes that a master already has data. It does if the leader has
    /// sent that master entries, or if the master has finished joining.
    ///
    /// A master with an empty data directory sends this before it takes part in Raft. The request
    /// is forwarded to the leader, and the response is [`Response::Known`].
    Known {
        /// The master to check.
        master: MasterId,
    },
    /// Requests that the leader transfer its leadership. The response is [`Response::HandingOver`].
    HandOver {
        /// The new leader, or `None` to let the current leader choose.
        to: Option<MasterId>,
    },
    /// Requests that the peer store a new state secret (the key that the masters share), which is
    /// about to take effect. The leader sends this, and the response is [`Response::Done`] once the
    /// secret is on disk. The peer refuses any secret other than the one announced in the log.
    KeepSecret {
        /// The sequence number of the secret.
        epoch: u64,
        /// The new state secret.
        secret: SecretBytes,
    },
    /// Requests the current state secret (the key that the masters share), for a master that missed
    /// its distribution. The response is [`Response::StateSecret`].
    StateSecret,
    /// Starts the first round of a threshold signature with the CA's key. The response is
    /// [`Response::SignatureBegun`].
    BeginSignature,
    /// Requests the peer's partial signature, after a [`Request::BeginSignature`] from the same
    /// sender. The response is [`Response::SignaturePart`].
    FinishSignature(Box<FinishSignatureRequest>),
    /// Requests a current shareholder's commitment for a redistribution (sharing) of the CA's key
    /// that the leader is about to propose. The response is [`Response::DealerCommitment`].
    CommitToSharing {
        /// The number of the current distribution of the CA's key, whose shares will be split.
        from: u64,
        /// The proposed new sharing.
        sharing: Sharing,
    },
    /// Requests that the peer form its new share of the CA's key from the parts that current
    /// shareholders hand out. The leader sends this. The response is [`Response::ShareFormed`] or
    /// [`Response::DealersFailed`].
    FormShare {
        /// The number of the sharing (the round of redistribution).
        number: u64,
    },
    /// Requests the peer's contribution to the sender's new share of the CA's key. The response is
    /// [`Response::Part`].
    DealPart {
        /// The number of the sharing (the round of redistribution).
        number: u64,
    },
    /// A request about git revisions of files or pillar. The response is [`Response::Files`].
    Files(crate::mesh::files::FilesRequest),
    /// Requests a digest of the peer's pillar rendering settings. The response is
    /// [`Response::PillarSettings`].
    PillarSettings,
    /// Requests that the peer direct some of its connected minions to move to another master. The
    /// response is [`Response::Dispatched`].
    Dispatch {
        /// The ordinals (numeric ids) of the minions to move.
        minions: Vec<Ordinal>,
        /// The master to move to, or `None` to let each minion choose.
        to: Option<MasterId>,
    },
    /// Passes on a stock minion's answer to a query that the receiver's gateway has published. The
    /// response is [`Response::Done`].
    StockAnswer(Box<saltern_model::stock::QueryAnswer>),
    /// Requests a page of live output from one of the peer's minions. The response is
    /// [`Response::Output`].
    ReadOutput {
        /// The ordinal of the minion.
        minion: Ordinal,
        /// The job, and the offset in its output.
        request: OutputRequest,
    },
    /// Reads the peer's statistics of hosts. The response is [`Response::Statistics`].
    Statistics(crate::mesh::statistics::StatisticsRequest),
}

/// The request of a master that lost its data to rejoin under a fresh id.
///
/// The TLS connection proves the master's former identity. The signature proves that the master
/// owns the fresh key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RejoinRequest {
    /// The description of the rejoining master, with its fresh public key.
    pub joiner: Joiner,
    /// The fresh key's signature over the master's former id and `joiner`.
    pub signature: Signature,
}

impl RejoinRequest {
    /// Creates the rejoin request of the master that had the id `former_id`, and signs it with the
    /// fresh `identity`. `joiner` must contain that identity's public key.
    pub fn new(former_id: MasterId, joiner: Joiner, identity: &Identity) -> Self {
        let signature = identity.sign(REJOIN_CONTEXT, &Self::statement(former_id, &joiner));
        Self { joiner, signature }
    }

    /// Checks that the request was signed with the key in `joiner`, on behalf of the master that
    /// had the id `former_id`. Returns the joiner.
    ///
    /// Fails if the signature does not match.
    pub fn verify(&self, former_id: MasterId) -> Result<&Joiner, SignatureError> {
        let statement = Self::statement(former_id, &self.joiner);
        self.joiner.public_key.verify(REJOIN_CONTEXT, &statement, &self.signature)?;
        Ok(&self.joiner)
    }

    /// Returns the bytes that are signed: the former id (8 bytes, big-endian), followed by the
    /// encoded joiner.
    fn statement(former_id: MasterId, joiner: &Joiner) -> Vec<u8> {
        [former_id.0.to_be_bytes().as_slice(), &encode(joiner)].concat()
    }
}

/// The signature context of a rejoin request, which keeps the signature from being valid for any
/// other purpose.
const REJOIN_CONTEXT: &str = "saltern rejoin";

/// The credentials that the cluster grants to a rejoining master. The `Debug` output omits them,
/// because they contain the masters' shared secret.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Granted(pub Box<JoinGrant>);

impl fmt::Debug for Granted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Granted(to master {})", self.0.master)
    }
}

/// A Raft protocol message, whose payload is already encoded.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RaftCall {
    /// A single AppendEntries request, used as a heartbeat.
    Append(#[serde(with = "serde_bytes")] Vec<u8>),
    /// A request for a vote.
    Vote(#[serde(with = "serde_bytes")] Vec<u8>),
    /// A pre-vote request, which checks whether the peer would grant its vote.
    PreVote(#[serde(with = "serde_bytes")] Vec<u8>),
    /// A request that the peer take over as the leader.
    TransferLeader(#[serde(with = "serde_bytes")] Vec<u8>),
    /// The start of a snapshot transfer, with the encoded manifest. The response is
    /// [`Response::SnapshotMissing`].
    SnapshotBegin(#[serde(with = "serde_bytes")] Vec<u8>),
    /// A chunk of a snapshot file.
    SnapshotChunk {
        /// The file's name in the manifest.
        file: String,
        /// The offset of the chunk in the file, in bytes.
        offset: u64,
        /// The bytes of the chunk.
        #[serde(with = "serde_bytes")]
        data: Vec<u8>,
    },
    /// The end of a snapshot transfer, after which the peer installs the snapshot.
    SnapshotFinish {
        /// The leader's encoded Raft vote.
        #[serde(with = "serde_bytes")]
        vote: Vec<u8>,
        /// The encoded Raft metadata of the snapshot.
        #[serde(with = "serde_bytes")]
        meta: Vec<u8>,
    },
}

/// A master's response to a [`Request`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Response {
    /// An encoded response to a Raft protocol message.
    Raft(#[serde(with = "serde_bytes")] Vec<u8>),
    /// The files of the announced snapshot that are still incomplete, each with the byte offset at
    /// which to resume.
    SnapshotMissing(Vec<(String, u64)>),
    /// The request succeeded and has no result.
    Done,
    /// The outcome of a forwarded proposal.
    Proposed(Result<Proposed, ProposeRefusal>),
    /// The log index that must be applied before a read is linearizable, or `None` if the peer
    /// could not confirm that it is the leader.
    ReadIndex(Option<LogIndex>),
    /// The status of the responding master.
    Probe {
        /// The master's wall clock, in microseconds since the Unix epoch.
        wall_unix_micros: u64,
        /// The number of the master's minion sessions.
        sessions: u64,
        /// The master's software version.
        version: String,
        /// The index of the newest log entry that the master has applied.
        applied: LogIndex,
        /// The logical (cluster-wide) time, if the master is the leader.
        time: Option<LogicalTime>,
        /// The free space on the master's disk.
        disk_space: Option<Box<DiskSpace>>,
        /// The highest feature level that the master's build supports.
        level: u32,
        /// The `(log index, hash of the tables)` pairs for some of the master's newest entries,
        /// oldest first.
        state_hashes: Vec<(u64, u64)>,
        /// The latencies that the master measured to the other masters.
        latencies: Vec<Latency>,
        /// The master's Raft timing profile, or `None` if it uses a custom timing.
        profile: Option<Profile>,
        /// The epoch of the current state secret, if the master holds that secret.
        secret: Option<u64>,
        /// The number of the current distribution of the CA's key, if the master has lost its share
        /// from it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        lost_share: Option<u64>,
        /// The cluster settings that the master's configuration file specifies.
        configured: saltern_model::settings::ConfiguredSettings,
        /// The bad rows that the master has found.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        bad_rows: Vec<saltern_store::bad_row::BadRow>,
        /// The status of remote write, if the master uses it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        remote_write: Option<Box<saltern_model::remote_write::RemoteWriteStatus>>,
        /// The status of the ports for stock minions, if the master has them.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        gateway: Option<Box<saltern_api_types::GatewayPorts>>,
    },
    /// The acknowledgement of a report about which minions are connected to the requester.
    Presence(crate::mesh::presence::PresenceAck),
    /// The outcome of a request to rejoin.
    Rejoined(Result<Granted, ApiError>),
    /// Whether the cluster relies on the data of the master in question, or `None` if there is no
    /// leader to decide that.
    Known(Option<bool>),
    /// The master that will become the leader, or the reason why no other master can.
    HandingOver(Result<MasterId, String>),
    /// The epoch and value of the current state secret, or `None` if the responding master does not
    /// hold it.
    StateSecret(Option<(u64, SecretBytes)>),
    /// The responding master's nonce commitment for a threshold signature.
    SignatureBegun(BeginSignatureReply),
    /// The responding master's partial signature.
    SignaturePart(PartialSignature),
    /// The public key of the responding master's new share of the CA's key. The share is on its
    /// disk.
    ShareFormed(PublicKey),
    /// The current shareholders (dealers) that sent the responding master no valid part, so that it
    /// could not form its new share of the CA's key.
    DealersFailed(Vec<(MasterId, DealerFault)>),
    /// The responding master's commitment to the polynomial with which it will split its share of
    /// the CA's key.
    DealerCommitment(DealerCommitment),
    /// The responding master's contribution to the requester's new share of the CA's key.
    Part(SecretBytes),
    /// The outcome of asking minions to move to another master, for each minion's ordinal (numeric
    /// id).
    Dispatched(Vec<(Ordinal, DispatchOutcome)>),
    /// A page of live output, or `None` if the minion cannot send one now.
    Output(Option<OutputPage>),
    /// The response to a request about git revisions of files or pillar.
    Files(crate::mesh::files::FilesReply),
    /// A digest of the settings with which the responding master renders pillar.
    PillarSettings(String),
    /// The response to a request for statistics of hosts.
    Statistics(crate::mesh::statistics::StatisticsReply),
    /// The requester has been removed from the cluster. The proof is this signed master list, which
    /// omits it.
    Expelled(Box<Signed<MasterList>>),
    /// The request could not be served, for the given reason.
    Failed(String),
}

/// The way in which a dealer (a current shareholder) failed during a redistribution of the CA's
/// key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DealerFault {
    /// The dealer refused or did not respond, for the given reason.
    Unavailable(String),
    /// The dealer's commitment does not match its share, or the part that it sent does not match
    /// its commitment.
    Wrong,
}

/// The result of a proposal that is committed and applied on the leader.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Proposed {
    /// The log index of the proposal's entry.
    pub revision: LogIndex,
    /// The logical (cluster-wide) time of the entry.
    pub time: LogicalTime,
    /// The state machine's result for the command, which may be a rejection.
    pub applied: Applied,
}

/// The reason why one attempt to propose on a master did not commit, or is not known to have
/// committed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProposeRefusal {
    /// The master is not the leader. The value is the leader's id, if known.
    NotLeader(Option<MasterId>),
    /// The master is the leader but has lost its quorum. Nothing was written.
    NoQuorum,
    /// The proposal may or may not have been written.
    Unknown,
    /// Too many proposals are already waiting. Nothing was written.
    Busy,
    /// The given disk is too full for the command. Nothing was written.
    NoRoom(Box<DiskSpace>),
    /// The proposal cannot be decoded. Nothing was written.
    Unreadable(UnreadableProposal),
}

/// The error for a proposal that the masters could not decode from the log. It holds the decoder's
/// message.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error(
    "the masters could not read this write back from the log ({0}); nothing was written, so send \
     smaller or less deeply nested data"
)]
pub struct UnreadableProposal(String);

impl From<CodecError> for UnreadableProposal {
    fn from(error: CodecError) -> Self {
        Self(error.to_string())
    }
}

#[cfg(test)]
saltern_formats::fixtures!(
    saltern_wire::codec,
    "mesh-request" => Numbered<Request>,
    "mesh-response" => Numbered<Response>,
);
