//! What masters say to each other about revisions of files and pillar.

use saltern_wire::LogicalTime;
use saltern_wire::files::{ObjectId, TreeKind};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// A question about the repository of one tree.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FilesRequest {
    /// Which repository.
    pub tree: TreeKind,
    /// The question.
    pub call: FilesCall,
}

/// What is asked of a repository.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FilesCall {
    /// Which revisions are on your disk? Replied by [`FilesReply::Inventory`].
    Inventory,
    /// Fetch this revision: it is about to be proposed. Replied by [`FilesReply::Held`] or
    /// [`FilesReply::Working`].
    Offer {
        /// The revision.
        commit: ObjectId,
        /// Keep it until the log has passed this time, even if no entry names it.
        until: LogicalTime,
    },
    /// Make a pack, in the place of my last one. Replied as a [`FilesCall::Read`] at offset 0 is;
    /// harmless to repeat.
    Pack {
        /// Drawn by the asker: two packs of the same revisions may differ.
        transfer: u64,
        /// The revisions that the asker lacks.
        want: Vec<ObjectId>,
        /// Those that it holds.
        have: Vec<ObjectId>,
    },
    /// A part of that pack. Replied by [`FilesReply::Part`] or [`FilesReply::Working`].
    Read {
        /// Which pack.
        transfer: u64,
        /// Where the part begins, in bytes.
        offset: u64,
    },
}

/// The reply.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FilesReply {
    /// What is on its disk.
    Inventory(Inventory),
    /// The revision is whole and synced.
    Held,
    /// Under way: ask again.
    Working,
    /// A part of a pack.
    Part {
        /// The size of the whole pack, in bytes.
        size: u64,
        /// The part.
        #[serde(with = "serde_bytes")]
        data: Vec<u8>,
    },
}

/// What one repository holds.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inventory {
    /// Whole and synced revisions; none of a corrupt repository.
    pub held: BTreeSet<ObjectId>,
    /// What keeps it from holding more.
    pub trouble: Option<String>,
    /// What keeps it from following its directories and remotes.
    pub problems: Vec<String>,
    /// A digest of the remotes in its configuration, if it has any.
    pub remotes: Option<ObjectId>,
}
