//! Files and pillar trees as operators push and read them.

use crate::environment::{FileRevision, SourceKind};
use crate::files::{Environment, ObjectId, TreeKind};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// An environment with its current revision.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EnvironmentView {
    /// Files or pillar.
    pub tree: TreeKind,
    /// Its name.
    pub name: Environment,
    /// The revision that new jobs get.
    pub current: FileRevision,
    /// The masters that answer and have that revision on disk.
    pub masters: Vec<String>,
}

/// A file or directory of a revision.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FileView {
    /// Its path, as behind `salt://`.
    pub path: String,
    /// Its size in bytes; null for a directory.
    pub size: Option<u64>,
    /// Its permission bits, in octal.
    pub mode: String,
    /// Git's id of its content.
    pub id: ObjectId,
}

/// A file that differs between two revisions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FileChange {
    /// Its path.
    pub path: String,
    /// What it was; null if it was added.
    pub old: Option<FileView>,
    /// What it is; null if it was removed.
    pub new: Option<FileView>,
    /// A unified diff; null if it is no text, or if it or the whole change is too large.
    pub diff: Option<String>,
}

/// Asks what a master needs for the push of a directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PushOffer {
    /// Files or pillar.
    pub tree: TreeKind,
    /// Where it will go.
    pub environment: Environment,
    /// Objects of the directory.
    pub ids: Vec<ObjectId>,
}

/// The answer to a [`PushOffer`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PushNeeds {
    /// The offered objects that this master lacks.
    pub missing: Vec<ObjectId>,
    /// The layer of the directory that was pushed last. The push names it, and is refused if
    /// another one came in between.
    pub replaces: Option<ObjectId>,
}

/// Takes sources out of an environment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RemoveSources {
    /// Files or pillar.
    pub tree: TreeKind,
    /// Which environment. It ends with its last source.
    pub environment: Environment,
    /// Which kind of source; null for all.
    pub source: Option<SourceKind>,
}

/// What a push or a removal came to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Pushed {
    /// Files or pillar.
    pub tree: TreeKind,
    /// Which environment.
    pub environment: Environment,
    /// Its revision now; null if it was removed.
    pub commit: Option<ObjectId>,
    /// False if it was like this before.
    pub changed: bool,
    /// What was left out, is hidden by another source, or does not render.
    pub warnings: Vec<String>,
}

impl std::fmt::Display for Pushed {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "{}/{} is ", self.tree, self.environment)?;
        match self.commit {
            Some(commit) if self.changed => write!(out, "now at revision {}", commit.short()),
            Some(commit) => write!(out, "unchanged at revision {}", commit.short()),
            None => write!(out, "removed"),
        }
    }
}
