//! Environments of files and pillar: one row each, with its usable revisions.

use crate::error::StoreError;
use crate::kv::{Direction, Key, Span, Table};
use crate::table::overlay::{Overlay, Read};
use saltern_wire::codec::Encoded;
use saltern_wire::environment::FileRevision;
use saltern_wire::files::{Environment, TreeKind};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Every row, by tree and name.
pub(crate) type Environments = BTreeMap<(TreeKind, Environment), EnvironmentRow>;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EnvironmentRow {
    pub(crate) tree: TreeKind,
    pub(crate) name: Environment,
    /// The environment is gone; the row stays while open work names one of its revisions.
    pub(crate) removed: bool,
    /// The name of the token that added it, unless that was an admin's. It counts toward that
    /// token's share.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) creator: Option<String>,
    /// Newest first. Never empty in the table.
    pub(crate) revisions: Vec<FileRevision>,
}

impl Encoded for EnvironmentRow {
    const KIND: u8 = 100;
}

impl EnvironmentRow {
    pub(crate) fn current(&self) -> Option<&FileRevision> {
        self.revisions.first().filter(|_| !self.removed)
    }

    pub(crate) fn key(&self) -> Key {
        super::key(&[self.tree.as_str().as_bytes(), &[0], self.name.as_str().as_bytes()])
    }
}

/// Writes a row to the table and to its copy in memory, or deletes it if it has no revision left.
pub(crate) fn put(over: &mut Overlay, all: &mut Environments, row: EnvironmentRow) {
    if row.revisions.is_empty() {
        over.delete(Table::Environments, row.key());
        all.remove(&(row.tree, row.name));
    } else {
        over.put(Table::Environments, row.key(), saltern_wire::encode(&row));
        all.insert((row.tree, row.name.clone()), row);
    }
}

pub(crate) fn all(read: &impl Read) -> Result<Environments, StoreError> {
    let mut all = Environments::new();
    for (_, row) in read.scan(Table::Environments, &Span::all(), Direction::Forward, usize::MAX)? {
        let row: EnvironmentRow = super::decode(Table::Environments, &row)?;
        all.insert((row.tree, row.name.clone()), row);
    }
    Ok(all)
}
