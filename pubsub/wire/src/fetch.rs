//! The revisions (git commits) that a job uses, and the messages with which a minion reads their
//! files over its session.
//!
//! A minion requests an object by revision and path, and verifies the response against the object
//! id. It cannot request an object by id, because a repository also holds data that no revision
//! serves, such as history and the directories outside a remote's `root`.
//!
//! A master stores no state about a download, so any other master can continue it.

use crate::catalog;
use crate::files::{Environment, ObjectId, TreeKind};
use crate::function::Invocation;
use crate::stale::Staleness;
use crate::target::NodeGroups;
use crate::{ClusterId, JobId, LogicalTime, Value};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The revision (git commit id) to use for each environment, and the node groups and options
/// that those revisions are read with.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Revisions {
    /// The revision of each environment of the state tree.
    #[serde(default)]
    pub files: BTreeMap<Environment, ObjectId>,
    /// The revision of each environment of the pillar tree.
    #[serde(default)]
    pub pillar: BTreeMap<Environment, ObjectId>,
    /// The revision that holds the minion binary of an upgrade, by the binary's SHA-256.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub binaries: BTreeMap<Environment, ObjectId>,
    /// The environments that were stale when the revisions were chosen.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stale: Vec<Staleness>,
    /// The cluster's node groups, for the state tree. Pillar is rendered with the current groups.
    #[serde(default, skip_serializing_if = "NodeGroups::is_empty")]
    pub nodegroups: NodeGroups,
    /// The cluster's settings for rendering states and pillar that differ from their defaults.
    #[serde(default, skip_serializing_if = "crate::Map::is_empty")]
    pub options: crate::Map,
    /// The cluster time at which these revisions were current, if they were chosen before their job
    /// was opened. A minion cannot match their pillar with grains that it has reported since.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub chosen: Option<LogicalTime>,
    /// The ages of the revisions, with which a minion refuses a run that would take it backwards.
    /// Files that do not come from a cluster have none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ages: Option<Box<RevisionAges>>,
}

/// The place of a revision in its cluster's history: the generation in which it was published,
/// and the index of that log entry. A later revision compares as greater.
// Every job carries one for each environment, so the numbers are encoded without names.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[schemars(with = "Vec<u64>")]
pub struct RevisionAge(u64, u64);

impl RevisionAge {
    /// Returns the age of the revision that the log entry `version` published in `generation`.
    pub fn new(generation: u64, version: u64) -> Self {
        Self(generation, version)
    }
}

/// The ages of the revisions of a run, and the circumstances in which they were chosen.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RevisionAges {
    /// The id that the cluster had before its first restore. Ages can be compared only if this id
    /// is the same.
    pub founding_cluster: ClusterId,
    /// The generation of the cluster in which the revisions were chosen.
    pub generation: u64,
    /// The last log entry before the revisions were chosen. An environment that they lack, and that
    /// had a revision by then, had been removed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub chosen_after: Option<RevisionAge>,
    /// The age of the revision of each environment of the state tree.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub files: BTreeMap<Environment, RevisionAge>,
    /// The age of the revision of each environment of the pillar tree.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub pillar: BTreeMap<Environment, RevisionAge>,
    /// The age of the newest revision that the run may undo, if an operator or a rollout has chosen
    /// earlier revisions on purpose.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub undoes: Option<RevisionAge>,
    /// The environments that have been rolled back or are frozen. Only the answer to a minion's
    /// request for the current revisions lists them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stops: Vec<EnvironmentStop>,
}

/// The latest rollback, or freeze that still lasts, of an environment. An automatic run that has
/// waited on its host must not start if its revisions were chosen before that.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EnvironmentStop {
    /// The tree of the environment.
    pub tree: TreeKind,
    /// The name of the environment.
    pub environment: Environment,
    /// The place of the rollback or the freeze in the log.
    pub age: RevisionAge,
    /// The minion's running jobs that the masters let continue, as they would a job that has not
    /// started.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub spared: Vec<JobId>,
}

impl EnvironmentStop {
    /// Returns whether this stops a run of the job `jid` with older revisions. `selected` is the
    /// run's `saltenv` or `pillarenv`, which may come from the minion's own configuration.
    pub fn stops_run(&self, jid: Option<JobId>, selected: &Value) -> bool {
        let is_spared = jid.is_some_and(|jid| self.spared.contains(&jid));
        !is_spared && names_environment(selected, &self.environment) != Some(false)
    }
}

/// Returns the parameter with which a call selects an environment of `tree`.
pub fn environment_parameter(tree: TreeKind) -> &'static str {
    if tree == TreeKind::Pillar { "pillarenv" } else { "saltenv" }
}

/// Returns whether `selected`, the value of `saltenv` or `pillarenv`, names `environment`. Returns
/// `None` if it names no environment.
pub fn names_environment(selected: &Value, environment: &Environment) -> Option<bool> {
    let names = selected.as_str().filter(|names| !names.is_empty())?;
    Some(names.split(',').any(|name| name.trim() == environment.as_str()))
}

impl RevisionAges {
    /// Returns the greatest age that a revision can have had when these were chosen.
    pub fn newest(&self) -> Option<RevisionAge> {
        let own = self.files.values().chain(self.pillar.values());
        own.chain(&self.undoes).chain(&self.chosen_after).copied().max()
    }

    /// Returns the age of the revision of `environment` in `tree`, if it has one.
    pub fn of(&self, tree: TreeKind, environment: &Environment) -> Option<RevisionAge> {
        match tree {
            TreeKind::Files => self.files.get(environment).copied(),
            TreeKind::Pillar => self.pillar.get(environment).copied(),
            TreeKind::Reactor | TreeKind::Binaries => None,
        }
    }
}

impl Revisions {
    /// Returns the revision of each environment of `tree`. Jobs never use the reactor tree, so it
    /// has none.
    pub fn for_tree(&self, tree: TreeKind) -> &BTreeMap<Environment, ObjectId> {
        static NONE: BTreeMap<Environment, ObjectId> = BTreeMap::new();
        match tree {
            TreeKind::Files => &self.files,
            TreeKind::Pillar => &self.pillar,
            TreeKind::Reactor => &NONE,
            TreeKind::Binaries => &self.binaries,
        }
    }

    /// Returns whether a job that runs `call` must record which file revisions it uses. This is the
    /// case if the catalog marks the function as needing them, or if an argument is a `salt://`
    /// URL.
    ///
    /// If any other call turns out to need files, the minion requests the current revisions once.
    pub fn are_needed_by(call: &Invocation) -> bool {
        let mut texts =
            call.arguments.iter().chain(call.keywords.values()).filter_map(Value::as_str);
        catalog::needs_revisions(&call.function) || texts.any(|text| text.starts_with("salt://"))
    }
}

/// A minion's request to its master's file server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FileRequest {
    /// Requests the current revision of each environment. The response is
    /// [`FileResponse::Revisions`].
    Revisions,
    /// Requests the contents of objects. The response is [`FileResponse::Parts`].
    Read(ObjectReadRequest),
    /// Uploads a part of a file for `cp.push`. The response is [`FileResponse::Received`].
    Push(FileUploadPart),
}

/// A minion's request for git objects of one revision of the state tree or of a minion binary.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectReadRequest {
    /// The commit id of the revision.
    pub revision: ObjectId,
    /// The objects to read, at most [`crate::limits::OBJECTS_PER_READ_MAX`].
    pub objects: Vec<ObjectName>,
    /// The byte offset at which to start reading the first object.
    pub offset: u64,
    /// The maximum number of bytes to return. The master never sends more than
    /// [`crate::limits::FETCH_PART_BYTES_MAX`]. With 0, it returns only the sizes of the objects.
    pub length: usize,
}

/// A git object, identified by its location in a revision instead of by its id.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ObjectName {
    /// The revision's commit.
    Commit,
    /// The commit's tree.
    Root,
    /// The list of file modes.
    Modes,
    /// A file or directory; the empty path is the topmost directory.
    Path(String),
}

/// A part of a file that a minion uploads to its master with `cp.push`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileUploadPart {
    /// The destination path on the master, relative to the directory for this minion's uploads.
    pub path: String,
    /// The git blob id of the complete file. It prevents parts of different files from being mixed.
    /// It is `None` for the upload of a stock minion, which sends no hash.
    pub id: Option<ObjectId>,
    /// The byte offset of this part in the file.
    pub offset: u64,
    /// The bytes of this part and the size of the complete file.
    pub part: ObjectPart,
}

/// A range of bytes from a git object or an uploaded file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectPart {
    /// The size of the complete object, in bytes.
    pub size: u64,
    /// The bytes of this part.
    #[serde(with = "serde_bytes")]
    pub body: Vec<u8>,
}

/// A master's response to a minion's [`FileRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FileResponse {
    /// The current revision of each environment.
    Revisions(Revisions),
    /// The requested objects, in order, until the requested length is used up. There is at least
    /// one part, and the last part may be incomplete.
    Parts(Vec<ObjectPart>),
    /// The progress of a `cp.push` upload. The minion continues at the offset `bytes`.
    Received {
        /// The name of the master that received the upload.
        master: String,
        /// The number of bytes that the master has, counted from the start of the file.
        bytes: u64,
    },
}
