//! The sources that a revision is made from.

use super::ObjectId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The rule for when the top file of a `git_pillar` repository applies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum TopFileRule {
    /// The entry names a branch. It applies unless `pillarenv` selects another environment.
    Always,
    /// The entry has the branch `__env__`. It applies only in the environment that `pillarenv`
    /// selects, or else in `base`.
    WhenSelected,
    /// The entry has a mountpoint. It only provides files for the other repositories.
    Never,
}

/// The way in which the files of a source reach the cluster.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum SourceKind {
    /// Pushed with `git push`.
    Push,
    /// A directory that was uploaded with `saltern files push`.
    Directory,
    /// Read from `file_roots` or `pillar_roots`.
    Roots,
    /// Fetched from `gitfs_remotes` or `git_pillar`.
    Remote,
}

impl SourceKind {
    /// Returns the name of this kind of source as commands and pages spell it.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Push => "push",
            Self::Directory => "directory",
            Self::Roots => "roots",
            Self::Remote => "remote",
        }
    }

    /// Returns whether sources of this kind are configured in `master.yaml` (like all sources in
    /// Salt) rather than pushed.
    pub fn is_configured(self) -> bool {
        matches!(self, Self::Roots | Self::Remote)
    }
}

/// A source of an environment's files, such as a pushed branch, a directory or a git remote.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Source {
    /// The way in which the files reach the cluster.
    pub kind: SourceKind,
    /// The name of the branch, directory or remote.
    pub name: String,
    /// The priority of the source. If several sources contain the same file, the lowest rank wins.
    pub rank: u32,
    /// The id of a commit that holds only this source's files, in the same layout as a revision.
    pub layer: ObjectId,
    /// The commit in the operator's own git repository, if the source has one.
    pub commit: Option<ObjectId>,
    /// The name of the master that watches the source, if the source is a watched directory.
    pub master: Option<String>,
    /// The rule for the top file, if the source is a repository of `git_pillar`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub top_file: Option<TopFileRule>,
}
