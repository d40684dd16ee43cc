//! Reads the last good revisions of hosts (ADR 127).

use crate::error::StoreError;
use crate::table::last_good;
use crate::tables::Tables;
use saltern_wire::files::{Environment, ObjectId, TreeKind};
use saltern_wire::last_good::LastGood;
use saltern_wire::{MinionId, Ordinal};

impl Tables {
    /// Returns the last good runs of the minion `ordinal`. The record is empty if it has none.
    ///
    /// Fails if the tables cannot be read.
    pub fn last_good(&self, ordinal: Ordinal) -> Result<LastGood, StoreError> {
        Ok(self.last_good_with_version(ordinal)?.0)
    }

    /// Returns the record like [`Self::last_good`], with the version that a report must name in
    /// order to replace it.
    pub fn last_good_with_version(&self, ordinal: Ordinal) -> Result<(LastGood, u64), StoreError> {
        let row = self.read_checked(|live| last_good::get(&live.kv, ordinal))?;
        Ok((row.record, row.version))
    }

    /// Returns the ids of the hosts that have a last good run at `commit` of an environment.
    pub fn hosts_on(
        &self,
        tree: TreeKind,
        environment: &Environment,
        commit: ObjectId,
    ) -> Vec<MinionId> {
        let live = self.live();
        let hosts = live.index.hosts_by_revision.get(tree, environment, commit);
        hosts.map(|hosts| live.index.sorted_names(hosts)).unwrap_or_default()
    }
}
