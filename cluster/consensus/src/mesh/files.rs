//! The messages with which masters replicate git revisions of files and pillar to each other.

use saltern_wire::files::{Environment, ObjectId, TreeKind};
use saltern_wire::{LogIndex, LogicalTime};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// A request to another master about its git repository of files or of pillar.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FilesRequest {
    /// The repository that the request is about.
    pub tree: TreeKind,
    /// The operation to perform.
    pub call: FilesCall,
}

/// An operation that one master requests on another master's repository of files or pillar.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FilesCall {
    /// Lists the revisions on the peer's disk. The response is [`FilesReply::Inventory`].
    Inventory,
    /// Requests that the peer fetch a revision that is about to be proposed. The response is
    /// [`FilesReply::Held`] or [`FilesReply::Working`].
    Offer {
        /// The git commit of the revision.
        commit: ObjectId,
        /// The logical time until which the peer must retain the revision, even if no log entry
        /// refers to it.
        until: LogicalTime,
    },
    /// Requests a git pack, which replaces the requester's previous one. The response is the same
    /// as for [`FilesCall::Read`] at offset 0. Safe to repeat.
    Pack {
        /// A random id that the requester chooses for this transfer. It is needed because two packs
        /// of the same revisions may differ.
        transfer: u64,
        /// The revisions that the requester lacks.
        want: Vec<ObjectId>,
        /// The revisions that the requester already has.
        have: Vec<ObjectId>,
    },
    /// Reads a chunk of the pack that [`FilesCall::Pack`] requested. The response is
    /// [`FilesReply::Part`] or [`FilesReply::Working`].
    Read {
        /// The id of the transfer that created the pack.
        transfer: u64,
        /// The offset of the chunk in the pack, in bytes.
        offset: u64,
    },
    /// Requests that the peer scan its watched directories now, and publish any change. The
    /// response is [`FilesReply::Scanned`].
    Scan {
        /// The log entry that the peer must have applied before it scans.
        after: LogIndex,
        /// Whether an operator is waiting, so that the watchers do not rest first.
        is_urgent: bool,
        /// The time after which the peer replies with the environments that are done, in
        /// milliseconds.
        within_ms: u64,
    },
}

/// A master's response to a request about its repository of files or pillar.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FilesReply {
    /// The revisions on the master's disk.
    Inventory(Inventory),
    /// The offered revision is complete and synced to disk.
    Held,
    /// The operation is still in progress, and the request should be repeated.
    Working,
    /// A chunk of a git pack.
    Part {
        /// The size of the entire pack, in bytes.
        size: u64,
        /// The bytes of the chunk.
        #[serde(with = "serde_bytes")]
        data: Vec<u8>,
    },
    /// The result of a scan that began after the request had arrived.
    Scanned {
        /// The environments whose directories are published, or recorded as stale.
        environments: BTreeSet<Environment>,
        /// The index of a log entry by which that has happened.
        index: LogIndex,
    },
}

/// The contents and health of one master's repository of files or pillar.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inventory {
    /// The revisions that are complete and synced to disk. Empty if the repository is corrupt.
    pub held: BTreeSet<ObjectId>,
    /// The problem that prevents the repository from storing more revisions, if any.
    pub trouble: Option<String>,
    /// The problems that prevent the master from importing changes from its configured local
    /// directories and git remotes.
    pub problems: Vec<String>,
    /// A digest of the git remotes in the master's configuration, if it has any.
    pub remotes: Option<ObjectId>,
}
