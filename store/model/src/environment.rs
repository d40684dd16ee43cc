//! The replicated records of Salt environments.
//!
//! Each record lists the usable revisions of an environment (git commits that hold all of its
//! files) and the sources that each revision was built from. The records contain no file content.

use saltern_wire::fetch::RevisionAge;
use saltern_wire::files::{Environment, ObjectId, Source, SourceKind, TreeKind};
use saltern_wire::stale::{MissingSource, StaleSource};
use saltern_wire::{LogicalTime, MasterId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// The number of recent revisions (git commits) of a Salt environment that jobs can still use.
/// Older revisions stay usable only while unfinished work, such as an open job, refers to them, or
/// while a host is on them. Staged revisions do not displace those that have been current.
pub const REVISIONS_KEPT: usize = 20;

/// The maximum number of environments in the state tree or in the pillar tree. It is limited
/// because all are held in memory, and a job records a revision for each.
pub const ENVIRONMENTS_MAX: usize = 256;

/// The maximum number of file sources (pushed branches, directories and git remotes) of a Salt
/// environment. It is limited because every revision of the environment lists them all.
pub const SOURCES_MAX: usize = 128;

/// The maximum length of the name of a file source, in bytes.
pub const SOURCE_NAME_BYTES_MAX: usize = 512;

/// The maximum number of hidden files that the record of an environment lists.
pub const HIDDEN_FILES_MAX: usize = 20;

/// The maximum number of warnings about files that the record of an environment lists.
pub const FILE_WARNINGS_MAX: usize = 20;

/// A Salt environment of the state tree or the pillar tree, with its usable revisions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EnvironmentRecord {
    /// The tree that the environment belongs to: files, pillar or reactor.
    pub tree: TreeKind,
    /// The name of the environment.
    pub name: Environment,
    /// Whether a new revision is only staged, until it is promoted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub protected: bool,
    /// The staged revisions that are newer than the current one, newest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub staged: Vec<FileRevision>,
    /// The revision that new jobs use.
    pub current: FileRevision,
    /// The earlier revisions that are still usable, newest first.
    pub earlier: Vec<FileRevision>,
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

impl EnvironmentRecord {
    /// Returns all usable revisions of the environment, newest first.
    pub fn revisions(&self) -> impl Iterator<Item = &FileRevision> {
        self.staged.iter().chain([&self.current]).chain(&self.earlier)
    }

    /// Returns the revision that has the latest files of the sources, and on which the next push
    /// is based. It is the current one unless a newer one is staged.
    pub fn newest(&self) -> &FileRevision {
        self.staged.first().unwrap_or(&self.current)
    }
}

/// Returns the current one of an environment's `revisions`, which are sorted newest first.
pub fn current_of(revisions: &[FileRevision]) -> Option<&FileRevision> {
    revisions.iter().find(|revision| !revision.is_staged)
}

/// A revision of an environment: a git commit that holds all of the environment's files.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FileRevision {
    /// The commit id. Identical files give the same id, so several revisions may share it.
    pub commit: ObjectId,
    /// The index of the Raft log entry that published this revision.
    pub version: u64,
    /// The generation of the cluster in which this revision was published.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub generation: u64,
    /// The cluster time at which this revision was published.
    pub time: LogicalTime,
    /// The operator who pushed the revision, or the master that detected the change.
    pub by: String,
    /// A one-line summary of the change.
    pub subject: String,
    /// Whether the change rewrote the history of a source, as a force push does.
    pub forced: bool,
    /// Whether the revision was published in a protected environment, and has not been promoted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_staged: bool,
    /// The `version` of the earlier revision that this one restores, if it is a rollback.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restores: Option<u64>,
    /// The cluster time at which the revision became current, if it was staged until then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub promoted: Option<LogicalTime>,
    /// The cluster time at which the revision stopped being current.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaced: Option<LogicalTime>,
    /// The sources that were merged into this revision. If several contain the same file, the first
    /// source wins.
    pub sources: Vec<Source>,
}

impl FileRevision {
    /// Returns the revision's place in the history of the cluster.
    pub fn age(&self) -> RevisionAge {
        RevisionAge::new(self.generation, self.version)
    }
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// A file of one source that is not served, because another source has the same path.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HiddenFile {
    /// The path of the file.
    pub path: String,
    /// The name of the source whose file is not served.
    pub source: String,
    /// The name of the source with the higher priority.
    pub by: String,
}

impl fmt::Display for HiddenFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {} is hidden by {}", self.path, self.source, self.by)
    }
}

/// A file that was left out of a revision, or that was published although it is broken.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FileWarning {
    /// The path of the file or directory.
    pub path: String,
    /// The problem, which names the file. It quotes nothing from a pillar or reaction file.
    pub message: String,
}

/// A proposal to publish a new revision (a commit with all files) in an environment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Advance {
    /// The tree that the environment belongs to: files, pillar or reactor.
    pub tree: TreeKind,
    /// The environment to update.
    pub environment: Environment,
    /// The [`FileRevision::version`] of the environment's newest revision, or `None` to create the
    /// environment.
    pub previous: Option<u64>,
    /// The commit id of the new revision.
    pub commit: ObjectId,
    /// All sources of the new revision. If several contain the same file, the first source wins.
    pub sources: Vec<Source>,
    /// A one-line summary of the change.
    pub subject: String,
    /// Whether the change rewrites the history of a source, as a force push does.
    pub forced: bool,
    /// The files that one of the sources hides from another.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub hidden: Vec<HiddenFile>,
    /// Up to 20 files that were left out, or that were published although they are broken.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<FileWarning>,
    /// The `version` of the earlier revision that this one restores, if it is a rollback.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restores: Option<u64>,
    /// The `version` of the current revision against which a rollback was checked. A promotion
    /// changes the current revision, but not the newest one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaces: Option<u64>,
}

/// A Raft command that changes the environments of the state tree or the pillar tree.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FilesCommand {
    /// Makes a revision current, or stages it if the environment is protected. The command is
    /// rejected if another revision has been published in the meantime, or if the promise of the
    /// `holders` to retain the revision is no longer valid.
    Advance {
        /// The new revision and its environment.
        advance: Advance,
        /// The masters that have the revision on disk. They must be a majority of the voters.
        holders: Vec<MasterId>,
        /// The time until which the `holders` promised to retain the revision even if this command
        /// is not committed.
        held_until: LogicalTime,
    },
    /// Removes an environment. Its revisions stay usable while unfinished work, such as an open
    /// job, refers to them.
    Remove {
        /// The tree that the environment belongs to: files, pillar or reactor.
        tree: TreeKind,
        /// The environment to remove.
        environment: Environment,
        /// The [`FileRevision::version`] of the environment's newest revision.
        previous: u64,
    },
    /// Protects an environment, or ends its protection and promotes its newest staged revision.
    /// A repetition changes nothing.
    Protect {
        /// The tree that the environment belongs to: files or pillar.
        tree: TreeKind,
        /// The environment to change.
        environment: Environment,
        /// Whether the environment is protected afterwards.
        protected: bool,
        /// The [`FileRevision::version`] that the newest revision must have, if any.
        newest: Option<u64>,
    },
    /// Makes a staged revision current.
    Promote {
        /// The tree that the environment belongs to: files or pillar.
        tree: TreeKind,
        /// The environment to change.
        environment: Environment,
        /// The [`FileRevision::version`] of the revision, or `None` for the newest one.
        version: Option<u64>,
    },
    /// Replaces an environment's stale sources of one kind. A source that was already stale keeps
    /// its time, so a repetition changes nothing. An environment that does not exist records only
    /// the `missing` sources.
    SetStale {
        /// The tree that the environment belongs to: files, pillar or reactor.
        tree: TreeKind,
        /// The environment to update.
        environment: Environment,
        /// The kind of the sources.
        kind: SourceKind,
        /// The reason why each source is stale, by the source's name.
        reasons: BTreeMap<String, String>,
        /// The sources among `reasons` that the pillar lacks, because they were never published.
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        missing: BTreeMap<String, MissingSource>,
    },
    /// Drops revisions that a restored or recovered master does not have. Each environment falls
    /// back to its newest remaining revision.
    Forget {
        /// The tree and commit id of each revision to drop.
        lost: Vec<(TreeKind, ObjectId)>,
    },
    /// Freezes an environment against new revisions. This replaces its earlier freeze.
    Freeze {
        /// The tree that the environment belongs to: files, pillar or reactor.
        tree: TreeKind,
        /// The environment to freeze.
        environment: Environment,
        /// The reason, as one line.
        reason: String,
    },
    /// Lifts the freeze of an environment. Its files stay as they are until a source next changes
    /// them.
    Unfreeze {
        /// The tree that the environment belongs to: files, pillar or reactor.
        tree: TreeKind,
        /// The environment to unfreeze.
        environment: Environment,
    },
}

/// A master's status in storing the usable revisions of the state tree and the pillar tree.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FilesStatus {
    /// The number of usable revisions that are not on this master's disk.
    pub missing: u64,
    /// The number of missing revisions that no reachable master has either.
    pub lost: u64,
    /// The reason why this master cannot get the missing revisions, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// Problems that prevent this master from tracking its configured directories and git remotes,
    /// each with a suggested fix.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub problems: Vec<String>,
}

impl fmt::Display for FilesStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.missing {
            0 => f.write_str("has every revision")?,
            1 => f.write_str("is missing 1 revision")?,
            missing => write!(f, "is missing {missing} revisions")?,
        }
        self.error.as_ref().map_or(Ok(()), |error| write!(f, ": {error}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn source_kinds_are_stored_under_their_displayed_names() {
        for kind in [SourceKind::Push, SourceKind::Directory, SourceKind::Roots, SourceKind::Remote]
        {
            assert_eq!(serde_json::to_value(kind).unwrap(), kind.as_str());
        }
    }
}
