//! The rows of file and pillar environments. Each environment has one row, which lists the
//! revisions that jobs may still use.

use crate::error::StoreError;
use crate::kv::{Direction, Key, KeyRange, Table};
use crate::table::overlay::{Overlay, Read};
use saltern_model::access::Actor;
use saltern_model::environment::{FileRevision, FileWarning, HiddenFile, current_of};
use saltern_wire::LogicalTime;
use saltern_wire::codec::Encoded;
use saltern_wire::files::{Environment, ObjectId, TreeKind};
use saltern_wire::stale::StaleSource;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The in-memory copy of all environment rows, keyed by tree (files or pillar) and name.
pub(crate) type Environments = BTreeMap<(TreeKind, Environment), EnvironmentRow>;

/// A Salt file or pillar environment, with the revisions (git commits) that jobs may still use.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EnvironmentRow {
    pub(crate) tree: TreeKind,
    pub(crate) name: Environment,
    /// Whether the environment was removed or never published. Its row stays while an open job uses
    /// one of its revisions, or while a source is missing.
    pub(crate) removed: bool,
    /// Whether a new revision is only staged, until it is promoted (ADR 129).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) protected: bool,
    /// The name of the API token that added the environment, or `None` if an admin or a master
    /// added it. Each token may add only a limited number of environments.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) creator: Option<String>,
    /// The usable revisions, newest first. Only a row with a missing source may have none.
    pub(crate) revisions: Vec<FileRevision>,
    /// The sources whose changes are not being published.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) stale: Vec<StaleSource>,
    /// Up to 20 files that are not served because another source has the same path.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) hidden: Vec<HiddenFile>,
    /// Up to 20 files that were left out, or that were published although they are broken.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) warnings: Vec<FileWarning>,
    /// The version of each rollback by an operator, with that operator, whose permissions decide
    /// which waiting runs it stops.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) rollback_actors: Vec<(u64, Actor)>,
}

impl Encoded for EnvironmentRow {
    const KIND: u8 = 100;
}

impl EnvironmentRow {
    /// Returns the environment's current revision, or `None` if the environment was removed.
    pub(crate) fn current(&self) -> Option<&FileRevision> {
        current_of(&self.revisions).filter(|_| !self.removed)
    }

    /// Returns the revision on which the next push is based, or `None` if the environment was
    /// removed. It is the current one unless a newer one is staged.
    pub(crate) fn newest(&self) -> Option<&FileRevision> {
        self.revisions.first().filter(|_| !self.removed)
    }

    /// Returns the staged revisions that are newer than the current one, newest first.
    pub(crate) fn staged(&self) -> impl Iterator<Item = &FileRevision> {
        self.revisions.iter().take_while(move |revision| revision.is_staged && !self.removed)
    }

    /// Returns the newest revision with the files `commit` that has been current, or else the
    /// newest staged one. Staging the same files again must not change the age of a revision.
    pub(crate) fn revision_of(&self, commit: ObjectId) -> Option<&FileRevision> {
        let matching = self.revisions.iter().filter(|revision| revision.commit == commit);
        matching.min_by_key(|revision| revision.is_staged)
    }

    /// Notes that the current revision, if there is one, is about to be replaced at `time`.
    pub(crate) fn retire_current(&mut self, time: LogicalTime) {
        let current = self.revisions.iter_mut().find(|revision| !revision.is_staged);
        if let Some(current) = current.filter(|_| !self.removed) {
            current.replaced = Some(time);
        }
    }

    pub(crate) fn key(&self) -> Key {
        super::key(&[self.tree.as_str().as_bytes(), &[0], self.name.as_str().as_bytes()])
    }
}

/// Stores an environment's row in both the table and `all`, its in-memory copy. A row without
/// revisions and without missing sources is deleted from both instead.
pub(crate) fn put(overlay: &mut Overlay, all: &mut Environments, row: EnvironmentRow) {
    if row.revisions.is_empty() && row.stale.iter().all(|stale| stale.missing.is_none()) {
        overlay.delete(Table::Environments, row.key());
        all.remove(&(row.tree, row.name));
    } else {
        overlay.put(Table::Environments, row.key(), saltern_wire::encode(&row));
        all.insert((row.tree, row.name.clone()), row);
    }
}

/// Loads all environments.
///
/// Fails if a row cannot be read or decoded.
pub(crate) fn all(read: &impl Read) -> Result<Environments, StoreError> {
    let mut all = Environments::new();
    for (row_key, row) in
        read.scan(Table::Environments, &KeyRange::all(), Direction::Forward, usize::MAX)?
    {
        let row: EnvironmentRow = super::decode(Table::Environments, &row_key, &row)?;
        all.insert((row.tree, row.name.clone()), row);
    }
    Ok(all)
}

#[cfg(test)]
saltern_formats::fixtures!(saltern_wire::codec, "store-environment-row" => EnvironmentRow);
