//! Environments of files and pillar, and their usable revisions.

use crate::table::environment::EnvironmentRow;
use crate::tables::Tables;
use saltern_wire::environment::EnvironmentRecord;
use saltern_wire::fetch::Revisions;
use saltern_wire::files::{Environment, ObjectId, TreeKind};
use std::collections::BTreeSet;

impl Tables {
    /// Every environment, by tree and name.
    pub fn environments(&self) -> Vec<EnvironmentRecord> {
        self.live().index.environments.values().filter_map(record).collect()
    }

    /// One environment, if it exists.
    pub fn environment(&self, tree: TreeKind, name: &Environment) -> Option<EnvironmentRecord> {
        self.live().index.environments.get(&(tree, name.clone())).and_then(record)
    }

    /// The current revision of every environment.
    pub fn revisions(&self) -> Revisions {
        let live = self.live();
        let of = |tree: TreeKind| {
            let rows = live.index.environments.values().filter(|row| row.tree == tree);
            rows.filter_map(|row| Some((row.name.clone(), row.current()?.commit))).collect()
        };
        Revisions { files: of(TreeKind::Files), pillar: of(TreeKind::Pillar) }
    }

    /// The revisions that open jobs name, of both trees.
    pub fn revisions_of_open_jobs(&self) -> BTreeSet<ObjectId> {
        self.live().index.open.values().flat_map(|open| &open.revisions).copied().collect()
    }

    /// The revisions of a tree that every master has to hold.
    pub fn usable(&self, tree: TreeKind) -> BTreeSet<ObjectId> {
        self.live().index.usable(tree).collect()
    }

    /// Whether `commit` is one of them.
    pub fn is_usable(&self, tree: TreeKind, commit: ObjectId) -> bool {
        self.live().index.usable(tree).any(|usable| usable == commit)
    }
}

fn record(row: &EnvironmentRow) -> Option<EnvironmentRecord> {
    let current = row.current()?.clone();
    let earlier = row.revisions.iter().skip(1).cloned().collect();
    Some(EnvironmentRecord { tree: row.tree, name: row.name.clone(), current, earlier })
}
