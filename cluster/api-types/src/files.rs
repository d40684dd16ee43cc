//! The API types for pushing and reading the state tree and the pillar tree.

use saltern_model::environment::{FileRevision, FileWarning, HiddenFile};
use saltern_model::freeze::FreezeView;
use saltern_model::open_work::OpenWorkList;
use saltern_model::rollback::{RollbackRule, files_command};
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
    /// Whether a new revision is only staged, until it is promoted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub protected: bool,
    /// The newest staged revision, if it is newer than the current one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub staged: Option<FileRevision>,
    /// The time since the first revision after the current one was staged, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub staged_for_ms: Option<u64>,
    /// The names of the reachable masters that have the current revision on disk.
    pub masters: Vec<String>,
    /// The sources whose changes are not being published.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stale: Vec<StaleSource>,
    /// Up to 20 files that are not served because another source has the same path.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub hidden: Vec<HiddenFile>,
    /// Up to 20 files that were left out, or that were published although they are broken.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<FileWarning>,
    /// The freeze that keeps the environment from following its sources, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub freeze: Option<saltern_wire::freeze::Freeze>,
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

/// A request to protect an environment, or to end its protection.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ProtectRequest {
    /// The tree that the environment belongs to: files or pillar.
    pub tree: TreeKind,
    /// The environment to change.
    pub environment: Environment,
    /// Whether new revisions are only staged from now on. False also promotes the newest staged
    /// revision.
    pub protected: bool,
    /// The number (`version`) of the newest revision. If it is given, the request fails when
    /// another revision has been published since.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub newest: Option<u64>,
}

/// A request to make a staged revision of a protected environment current.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PromoteRequest {
    /// The tree that the environment belongs to: files or pillar.
    pub tree: TreeKind,
    /// The environment to change.
    pub environment: Environment,
    /// The number (`version`) of the staged revision. Defaults to the newest one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<u64>,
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
    /// the newest earlier revision that is last good on a minion, or else to the previous revision
    /// with other files. It is required if that last good revision is not the previous one, and
    /// has no more minions than the current one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
    /// The number (`version`) of the current revision. If it is given, the request fails when the
    /// environment has changed since.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaces: Option<u64>,
    /// Whether to restore a revision of the pillar even if it has encrypted values that the current
    /// revision lacks.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub with_old_secrets: bool,
}

/// What a rollback of an environment would do now.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RollbackPreview {
    /// The revision that the rollback would restore.
    pub restored: FileRevision,
    /// The rule that has chosen that revision.
    pub rule: RollbackRule,
    /// The work that could start minions with another revision of the environment.
    pub open_work: OpenWorkList,
}

/// The result of rolling an environment back.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RollbackResult {
    /// The environment and its restored revision.
    #[serde(flatten)]
    pub published: PushResult,
    /// The work that had another revision of the environment. All but waiting jobs are paused.
    pub open_work: OpenWorkList,
}

/// The result of freezing an environment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FreezeFilesResult {
    /// The freeze of the environment. The list is empty if it has been lifted since.
    pub freezes: Vec<FreezeView>,
    /// The work that had a revision of the environment. All but waiting jobs are paused.
    pub open_work: OpenWorkList,
}

/// A request to freeze an environment against new revisions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct FreezeFilesRequest {
    /// The tree that the environment belongs to: files, pillar or reactor.
    pub tree: TreeKind,
    /// The environment to freeze.
    pub environment: Environment,
    /// The reason, as one line of at most 256 bytes.
    pub reason: String,
}

/// A request to let a frozen environment follow its sources again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct UnfreezeFilesRequest {
    /// The tree that the environment belongs to: files, pillar or reactor.
    pub tree: TreeKind,
    /// The environment to unfreeze.
    pub environment: Environment,
}

/// The result of pushing files to an environment, or of removing its sources.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PushResult {
    /// The tree that the environment belongs to: files, pillar or reactor.
    pub tree: TreeKind,
    /// The affected environment.
    pub environment: Environment,
    /// The resulting revision. Null if the environment was removed.
    pub commit: Option<ObjectId>,
    /// Whether that revision is only staged, because the environment is protected.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_staged: bool,
    /// Whether the environment changed.
    pub changed: bool,
    /// Warnings about files that were skipped, are hidden by another source, or fail to render.
    pub warnings: Vec<String>,
}

impl std::fmt::Display for PushResult {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "{}/{} is ", self.tree, self.environment)?;
        match self.commit {
            Some(commit) if self.is_staged => write!(
                out,
                "protected, so revision {} is {} staged; roll it out, or run `{}`",
                commit.short(),
                if self.changed { "only" } else { "still" },
                files_command("promote", self.tree, &self.environment)
            ),
            Some(commit) if self.changed => write!(out, "now at revision {}", commit.short()),
            Some(commit) => write!(out, "unchanged at revision {}", commit.short()),
            None => write!(out, "removed"),
        }
    }
}
