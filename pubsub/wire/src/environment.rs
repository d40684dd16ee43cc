//! Environments as the truth holds them: their usable revisions, and the sources that each was made
//! of. No file content.

use crate::files::{Environment, ObjectId, TreeKind};
use crate::{LogicalTime, MasterId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The newest revisions of an environment that stay usable, beside those that open work names.
pub const REVISIONS_KEPT: usize = 20;

/// Most environments of one tree: all stand in memory, and a job names the revision of each.
pub const ENVIRONMENTS_MAX: usize = 256;

/// Most sources of an environment: each of its revisions lists them.
pub const SOURCES_MAX: usize = 128;

/// Longest name of a source, in bytes.
pub const SOURCE_NAME_BYTES_MAX: usize = 512;

/// An environment of one tree.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EnvironmentRecord {
    /// Files or pillar.
    pub tree: TreeKind,
    /// Its name.
    pub name: Environment,
    /// The revision that new jobs get.
    pub current: FileRevision,
    /// The earlier revisions that are still usable, newest first.
    pub earlier: Vec<FileRevision>,
}

impl EnvironmentRecord {
    /// Every usable revision, newest first.
    pub fn revisions(&self) -> impl Iterator<Item = &FileRevision> {
        std::iter::once(&self.current).chain(&self.earlier)
    }
}

/// One revision of an environment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FileRevision {
    /// Its id. The same files give the same id, so it may occur more than once.
    pub commit: ObjectId,
    /// The index of the log entry that made it current.
    pub version: u64,
    /// When that was.
    pub time: LogicalTime,
    /// The operator who pushed it, or the master that noticed a change.
    pub by: String,
    /// What changed, in one line.
    pub subject: String,
    /// Whether it rewrote the history of a source.
    pub forced: bool,
    /// What it is the overlay of; the first source that has a file wins.
    pub sources: Vec<Source>,
}

/// Where files of an environment come from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Source {
    /// How they arrive.
    pub kind: SourceKind,
    /// The branch, directory or remote.
    pub name: String,
    /// Its place in the overlay: lower ranks win.
    pub rank: u32,
    /// Its files, as a commit of the shape of a revision.
    pub layer: ObjectId,
    /// The commit of the operator's own repository, if it has one.
    pub commit: Option<ObjectId>,
    /// The name of the master that watches it, if it is a watched directory.
    pub master: Option<String>,
}

/// How the files of a source arrive.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum SourceKind {
    /// By `git push`.
    Push,
    /// By `saltern files push`.
    #[serde(alias = "folder")]
    Directory,
    /// From `file_roots` or `pillar_roots`.
    Roots,
    /// From `gitfs_remotes` or `git_pillar`.
    Remote,
}

impl SourceKind {
    /// Its name in the API.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Push => "push",
            Self::Directory => "directory",
            Self::Roots => "roots",
            Self::Remote => "remote",
        }
    }

    /// Whether `master.yaml` names such a source, as it does every source in Salt.
    pub fn is_configured(self) -> bool {
        matches!(self, Self::Roots | Self::Remote)
    }
}

/// A new current revision for an environment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Advance {
    /// Files or pillar.
    pub tree: TreeKind,
    /// Which environment.
    pub environment: Environment,
    /// [`FileRevision::version`] of the revision that it follows; `None` creates the environment.
    pub previous: Option<u64>,
    /// The revision.
    pub commit: ObjectId,
    /// All of its sources, in the order of the overlay.
    pub sources: Vec<Source>,
    /// What changed, in one line.
    pub subject: String,
    /// Whether it rewrites the history of a source.
    pub forced: bool,
}

/// A change of environments in the replicated log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FilesCommand {
    /// Makes a revision current. Refused if another one came in between, or if the promise of its
    /// holders no longer counts.
    Advance {
        /// The revision.
        advance: Advance,
        /// The majority of the voters that has it on disk.
        holders: Vec<MasterId>,
        /// Until when they promised to keep it without this command.
        held_until: LogicalTime,
    },
    /// Removes an environment. Its revisions stay usable while open work names them.
    Remove {
        /// Files or pillar.
        tree: TreeKind,
        /// Which environment.
        environment: Environment,
        /// [`FileRevision::version`] of its current revision.
        previous: u64,
    },
    /// Drops revisions that a restored or recovered master lacks. Each environment falls back to
    /// its newest remaining one.
    Forget {
        /// The revisions.
        lost: Vec<(TreeKind, ObjectId)>,
    },
}

/// How a master stands with the usable revisions of files and pillar.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FilesStatus {
    /// How many are not on its disk.
    pub missing: u64,
    /// How many of those no master that answers has either.
    pub lost: u64,
    /// What keeps it from having them, if it knows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// What keeps it from following its directories and remotes, each with a remedy.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub problems: Vec<String>,
}

impl fmt::Display for FilesStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.missing {
            0 => f.write_str("has every revision")?,
            1 => f.write_str("lacks 1 revision")?,
            lacking => write!(f, "lacks {lacking} revisions")?,
        }
        self.error.as_ref().map_or(Ok(()), |trouble| write!(f, ": {trouble}"))
    }
}
