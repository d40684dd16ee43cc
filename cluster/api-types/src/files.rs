//! The API types for pushing and reading the state tree and the pillar tree.

use saltern_model::environment::{FileRevision, HiddenFile};
use saltern_wire::files::{Environment, ObjectId, SourceKind, TreeKind};
use saltern_wire::stale::StaleSource;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A Salt environment with its current revision.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EnvironmentView {
    /// The tree that the environment belongs to: files, pillar or reactor.
    pub tree: TreeKind,
    /// The name of the environment.
    pub name: Environment,
    /// The revision that new jobs use.
    pub current: FileRevision,
    /// The names of the reachable masters that have the current revision on disk.
    pub masters: Vec<String>,
    /// The sources whose changes are not being published.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stale: Vec<StaleSource>,
    /// Up to 20 files that are not served because another source has the same path.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub hidden: Vec<HiddenFile>,
    /// Whether the environment was rolled back, and ignores its sources until it is resumed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub held: bool,
}

/// A file or directory in a revision of an environment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FileView {
    /// The path, as it would follow `salt://`.
    pub path: String,
    /// The size in bytes. Null for a directory.
    pub size: Option<u64>,
    /// The permission bits, in octal.
    pub mode: String,
    /// The git object id of the content.
    pub id: ObjectId,
    /// The target, if the path was published as a symbolic link. The other fields then describe the
    /// file or directory that the link leads to. Broken links are not listed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub link: Option<String>,
}

/// A file that differs between two revisions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FileChange {
    /// The path of the file.
    pub path: String,
    /// The file in the old revision. Null if the file was added.
    pub old: Option<FileView>,
    /// The file in the new revision. Null if the file was removed.
    pub new: Option<FileView>,
    /// A unified diff. Null if the file is not text, or if the file or the change as a whole is too
    /// large.
    pub diff: Option<String>,
}

/// The first step of pushing a directory: the client lists the directory's git objects, to learn
/// which of them the master needs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PushOffer {
    /// The tree to push to: files, pillar or reactor.
    pub tree: TreeKind,
    /// The environment to push to.
    pub environment: Environment,
    /// The git object ids of the directory's contents.
    pub ids: Vec<ObjectId>,
}

/// A master's response to the first step of a push, listing the objects that the client must
/// upload.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PushNeeds {
    /// The ids of the offered objects that this master does not have.
    pub missing: Vec<ObjectId>,
    /// The commit id of the previously pushed directory, if any. The client must include it in the
    /// push, which is rejected if another push has happened in the meantime.
    pub replaces: Option<ObjectId>,
}

/// A request to remove file sources from an environment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RemoveSources {
    /// The tree that the environment belongs to: files, pillar or reactor.
    pub tree: TreeKind,
    /// The environment to change. Removing its last source removes the environment.
    pub environment: Environment,
    /// The kind of sources to remove. Null removes all sources.
    pub source: Option<SourceKind>,
}

/// A request to make an earlier revision of an environment current again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RollbackRequest {
    /// The tree that the environment belongs to: files, pillar or reactor.
    pub tree: TreeKind,
    /// The environment to roll back.
    pub environment: Environment,
    /// The number (`version`) of the revision to restore, or a prefix of its commit id. Defaults to
    /// the previous revision with other files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
    /// The number (`version`) of the current revision. If it is given, the request fails when the
    /// environment has changed since.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaces: Option<u64>,
}

/// A request to let an environment follow its sources again after a rollback.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ResumeRequest {
    /// The tree that the environment belongs to: files, pillar or reactor.
    pub tree: TreeKind,
    /// The environment to resume.
    pub environment: Environment,
}

/// The result of pushing files to an environment, or of removing its sources.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PushResult {
    /// The tree that the environment belongs to: files, pillar or reactor.
    pub tree: TreeKind,
    /// The affected environment.
    pub environment: Environment,
    /// The environment's current revision. Null if the environment was removed.
    pub commit: Option<ObjectId>,
    /// Whether the environment changed.
    pub changed: bool,
    /// Warnings about files that were skipped, are hidden by another source, or fail to render.
    pub warnings: Vec<String>,
}

impl std::fmt::Display for PushResult {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "{}/{} is ", self.tree, self.environment)?;
        match self.commit {
            Some(commit) if self.changed => write!(out, "now at revision {}", commit.short()),
            Some(commit) => write!(out, "unchanged at revision {}", commit.short()),
            None => write!(out, "removed"),
        }
    }
}
