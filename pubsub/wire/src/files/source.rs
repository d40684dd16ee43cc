//! The kinds of sources that a revision is made from.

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
    #[serde(rename = "folder", alias = "directory")]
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
