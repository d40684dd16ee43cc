//! Which revisions a job uses, and how a minion reads their files over its session.
//!
//! **Invariants.** A minion asks by revision and path, and checks what it gets by object id. It
//! cannot ask by id: a repository also holds what no revision serves, such as history and the
//! directories beside a remote's `root`. A master keeps nothing about a transfer, so any other one
//! can continue it.

use crate::Value;
use crate::catalog;
use crate::files::{Environment, ObjectId, TreeKind};
use crate::function::Invocation;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// One revision of each environment.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Revisions {
    /// Of the state tree.
    #[serde(default)]
    pub files: BTreeMap<Environment, ObjectId>,
    /// Of the pillar tree.
    #[serde(default)]
    pub pillar: BTreeMap<Environment, ObjectId>,
}

impl Revisions {
    /// Those of one tree.
    pub fn of(&self, tree: TreeKind) -> &BTreeMap<Environment, ObjectId> {
        match tree {
            TreeKind::Files => &self.files,
            TreeKind::Pillar => &self.pillar,
        }
    }

    /// Whether a job of this call names revisions. Any other call that comes to need files asks for
    /// the current ones, once.
    pub fn are_named_for(call: &Invocation) -> bool {
        let mut texts =
            call.arguments.iter().chain(call.keywords.values()).filter_map(Value::as_str);
        catalog::needs_revisions(&call.function) || texts.any(|text| text.starts_with("salt://"))
    }
}

/// A minion's question about files.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FileCall {
    /// Which revisions are the current ones? Replied by [`FileAnswer::Revisions`].
    Revisions,
    /// Replied by [`FileAnswer::Parts`].
    Read(Read),
    /// A part of a file for `cp.push`. Replied by [`FileAnswer::Received`].
    Push(Push),
}

/// Asks for objects of one revision of the state tree.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Read {
    /// The revision.
    pub revision: ObjectId,
    /// At most [`crate::limits::OBJECTS_PER_READ_MAX`].
    pub objects: Vec<ObjectName>,
    /// Where to begin in the first of them, in bytes.
    pub offset: u64,
    /// Most bytes of the answer; no more than [`crate::limits::FETCH_PART_BYTES_MAX`] are sent. 0
    /// asks for sizes only.
    pub length: usize,
}

/// An object by its place in a revision.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ObjectName {
    /// The revision's commit.
    Commit,
    /// The commit's tree.
    Root,
    /// The list of modes.
    Modes,
    /// A file or directory; the empty path is the topmost directory.
    Path(String),
}

/// A part of a file that a minion sends to its master.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Push {
    /// Where it is kept, below the minion's own directory.
    pub path: String,
    /// The id of the whole content as a blob: parts of two files never mix.
    pub id: ObjectId,
    /// Where the part begins, in bytes.
    pub offset: u64,
    /// The part.
    pub part: Part,
}

/// Some bytes of an object.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Part {
    /// Bytes of the whole object.
    pub size: u64,
    /// The bytes of this part.
    #[serde(with = "serde_bytes")]
    pub body: Vec<u8>,
}

/// The answer to a [`FileCall`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FileAnswer {
    /// The current revisions.
    Revisions(Revisions),
    /// The objects in the order of the call, until its length is used up: at least one, and the
    /// last may be cut short.
    Parts(Vec<Part>),
    /// How much of the file a master has. The minion goes on there.
    Received {
        /// The master's name.
        master: String,
        /// Bytes from the beginning.
        bytes: u64,
    },
}
