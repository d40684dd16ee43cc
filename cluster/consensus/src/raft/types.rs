//! The types with which openraft is instantiated, and their binary encoding.
//!
//! **Invariant.** The leader decodes each proposal before it writes it, and refuses one that does
//! not decode.

use crate::mesh::message::UnreadableProposal;
use crate::raft::group::GroupError;
use crate::raft::runtime::Runtime;
use openraft::alias::{EntryOf, LogIdOf, SnapshotMetaOf, StoredMembershipOf, VoteOf};
use saltern_store::LogEntry;
use saltern_store::command::{Applied, Proposal};
use saltern_store::log::MalformedEntry;
use saltern_system::lock::Mutex;
use saltern_wire::codec::{CodecError, Encoded, decode_bounded};
use saltern_wire::limits::PROPOSAL_BYTES_MAX;
use saltern_wire::{LogIndex, LogicalTime};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::sync::Arc;
use tokio::sync::oneshot;

openraft::declare_raft_types!(
    /// Saltern's type configuration for openraft.
    pub Types:
        D = EncodedProposal,
        R = Written,
        NodeId = u64,
        Node = openraft::impls::BasicNode,
        AsyncRuntime = Runtime,
);

/// The id of a log entry: its index and the leader that wrote it.
pub type LogId = LogIdOf<Types>;
/// A Raft vote: a term and the candidate or leader of that term.
pub type Vote = VoteOf<Types>;
/// A Raft log entry.
pub type Entry = EntryOf<Types>;
/// A Raft membership, with the id of the log entry that established it.
pub type Membership = StoredMembershipOf<Types>;
/// The metadata of a snapshot: its last log id and its membership.
pub type SnapshotMeta = SnapshotMetaOf<Types>;
/// A handle to the running openraft core.
pub type Raft = openraft::Raft<Types, crate::raft::machine::RaftMachine>;

/// A proposal in the encoded form in which the Raft log stores it.
///
/// The leader encodes a proposal once. It is then copied as bytes, and each replica decodes it
/// once.
#[derive(Clone)]
pub struct EncodedProposal(Arc<EncodedProposalInner>);

/// The channel on which the writer of a proposal waits for its result.
pub(super) type WriteReplySender = oneshot::Sender<Result<Written, GroupError>>;

#[derive(Default)]
struct EncodedProposalInner {
    bytes: Vec<u8>,
    /// The decoded proposal, which the leader retains until it is applied, to decode it only once.
    /// The log caches entries much longer than that, but needs only their bytes.
    proposal: Mutex<Option<Arc<Proposal>>>,
    /// The sender to notify when the entry is on this master's disk, if a caller requested that.
    synced: Mutex<Option<oneshot::Sender<()>>>,
    /// The reply channel of a writer that is still waiting. The state machine replies when it
    /// applies the entry, and the proposal batcher replies if the entry is not applied.
    writer: Mutex<Option<WriteReplySender>>,
}

impl EncodedProposal {
    /// Encodes `proposal`, and decodes it again. Every proposal enters the log through this
    /// function, because one that does not decode would stop all masters, again at every start.
    ///
    /// Fails if the encoded proposal cannot be decoded, or is too large to be replicated.
    pub fn new(proposal: &Proposal) -> Result<Self, UnreadableProposal> {
        let bytes = saltern_wire::encode(proposal);

        // The leader applies the decoded copy, as the other masters do.
        let decoded = decode_bounded(&bytes, PROPOSAL_BYTES_MAX)?;
        Ok(Self(Arc::new(EncodedProposalInner {
            bytes,
            proposal: Mutex::new(Some(Arc::new(decoded))),
            ..EncodedProposalInner::default()
        })))
    }

    pub(super) fn from_bytes(bytes: Vec<u8>) -> Self {
        Self(Arc::new(EncodedProposalInner { bytes, ..EncodedProposalInner::default() }))
    }

    /// Returns the decoded proposal. On the leader, the first call takes the retained copy
    /// instead of decoding it again.
    ///
    /// Fails if the entry was written by a newer version, or if the log is corrupt.
    pub fn proposal(&self) -> Result<Arc<Proposal>, CodecError> {
        let original = self.0.proposal.lock().take();
        original.map_or_else(|| saltern_wire::decode(&self.0.bytes).map(Arc::new), Ok)
    }

    /// Returns a receiver that completes when this entry is on this master's disk. The receiver
    /// gets an error if the entry is dropped first, or if this method is called again.
    pub(super) fn on_flushed(&self) -> oneshot::Receiver<()> {
        let (sender, receiver) = oneshot::channel();
        *self.0.synced.lock() = Some(sender);
        receiver
    }

    /// Takes the sender that must be notified when this entry is on disk, if a caller is waiting
    /// for that.
    pub(super) fn take_flush_signal(&self) -> Option<oneshot::Sender<()>> {
        self.0.synced.lock().take()
    }

    /// Attaches the channel on which the proposal's writer waits for the result.
    pub(super) fn with_writer(self, writer: WriteReplySender) -> Self {
        *self.0.writer.lock() = Some(writer);
        self
    }

    /// Takes the reply channel of the proposal's writer. Returns `None` if no writer waits on this
    /// master, or if it already has its reply.
    pub(super) fn take_writer(&self) -> Option<WriteReplySender> {
        self.0.writer.lock().take()
    }

    /// Sends `outcome` to the proposal's writer, if one is still waiting for a reply.
    pub(super) fn reply(&self, outcome: Result<Written, GroupError>) {
        if let Some(writer) = self.take_writer() {
            // The send fails if the writer has given up.
            let _ = writer.send(outcome);
        }
    }

    /// Returns the encoded proposal.
    pub(super) fn bytes(&self) -> &[u8] {
        &self.0.bytes
    }

    /// Returns the length of the encoded proposal in bytes.
    pub fn len(&self) -> usize {
        self.0.bytes.len()
    }

    /// Returns whether the encoding is empty, which is never true for the result of
    /// [`EncodedProposal::new`].
    pub fn is_empty(&self) -> bool {
        self.0.bytes.is_empty()
    }
}

impl fmt::Debug for EncodedProposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Logged({} bytes)", self.len())
    }
}

impl fmt::Display for EncodedProposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

impl PartialEq for EncodedProposal {
    fn eq(&self, other: &Self) -> bool {
        self.0.bytes == other.0.bytes
    }
}

impl Serialize for EncodedProposal {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0.bytes)
    }
}

impl<'de> Deserialize<'de> for EncodedProposal {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        serde_bytes::ByteBuf::deserialize(deserializer)
            .map(|bytes| Self::from_bytes(bytes.into_vec()))
    }
}

/// The result of a log entry that was committed and applied.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Written {
    /// The log index of the entry.
    pub revision: LogIndex,
    /// The cluster's logical time at the entry.
    pub time: LogicalTime,
    /// The result of applying the entry's command. It is `None` if the entry holds no proposal, or
    /// if the result was already sent directly to the writer.
    pub applied: Option<Applied>,
}

/// A Raft entry in the form that `saltern_store::Log` can store.
#[derive(Debug, Clone)]
pub struct LogRecord(pub Entry);

impl LogEntry for LogRecord {
    fn index(&self) -> u64 {
        self.0.log_id.index()
    }
    fn encode(&self) -> Vec<u8> {
        pack(&self.0)
    }
    fn newer_format(bytes: &[u8]) -> Option<(u8, u8)> {
        let known = <Packed<Entry> as Encoded>::VERSION;
        bytes.first().filter(|version| **version > known).map(|version| (*version, known))
    }
    fn decode(bytes: &[u8]) -> Result<Self, MalformedEntry> {
        unpack(bytes).map(LogRecord).map_err(MalformedEntry)
    }
}

/// A wrapper that gives an openraft value Saltern's encoding header (kind and version).
#[derive(Serialize, Deserialize)]
#[serde(transparent)]
struct Packed<T>(T);

impl<T: Serialize + DeserializeOwned> Encoded for Packed<T> {
    const KIND: u8 = 80;
}

/// Encodes an openraft value with Saltern's encoding header, for the disk or the network.
pub fn pack<T: Serialize + DeserializeOwned>(value: &T) -> Vec<u8> {
    saltern_wire::codec::encode_as::<Packed<T>>(value)
}

/// Decodes a value that [`pack`] encoded.
///
/// Fails with a description of the problem if the bytes are malformed or come from a newer version.
pub(crate) fn unpack<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    saltern_wire::decode::<Packed<T>>(bytes)
        .map(|packed| packed.0)
        .map_err(|error| error.to_string())
}

#[cfg(test)]
saltern_formats::fixtures!(
    saltern_wire::codec,
    "raft-entry" => Packed<Entry>,
    "raft-log-id" => Packed<LogId>,
    "raft-membership" => Packed<Membership>,
    "raft-snapshot-meta" => Packed<SnapshotMeta>,
    "raft-vote" => Packed<Vote>,
    "raft-append-entries-request" => Packed<openraft::raft::AppendEntriesRequest<Types>>,
    "raft-stream-append-result" => Packed<openraft::raft::StreamAppendResult<Types>>,
    "raft-transfer-leader-request" => Packed<openraft::raft::TransferLeaderRequest<Types>>,
    "raft-transfer-leader-response" => Packed<openraft::raft::TransferLeaderResponse<Types>>,
    "raft-vote-request" => Packed<openraft::raft::VoteRequest<Types>>,
    "raft-vote-response" => Packed<openraft::raft::VoteResponse<Types>>,
);

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_store::command::{Command, EventCommand};
    use saltern_wire::MasterId;
    use saltern_wire::limits::PEER_MESSAGE_BYTES_MAX;
    use saltern_wire::opaque::Opaque;

    #[test]
    fn a_proposal_that_fits_into_no_message_between_masters_is_refused() {
        let encode = |bytes| {
            let data = Opaque::from_bytes(vec![0; bytes]);
            let command = Command::Event(EventCommand::Send { tag: "a".into(), data });
            let stamp = LogicalTime::ZERO;
            let proposal = Proposal {
                request: None,
                by: MasterId(1),
                stamp,
                command,
                actor: None,
                api_response: None,
            };
            EncodedProposal::new(&proposal)
        };

        assert!(encode(PEER_MESSAGE_BYTES_MAX / 2).is_ok());
        assert!(encode(PEER_MESSAGE_BYTES_MAX).is_err());
    }
}
