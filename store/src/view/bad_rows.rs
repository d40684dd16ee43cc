//! Reads what this replica knows about bad rows.

use crate::bad_row::{BadRow, RowId};
use crate::error::StoreError;
use crate::index::Index;
use crate::kv::Table;
use crate::repair::RepairCommand;
use crate::table::{self, freeze};
use crate::tables::Tables;
use saltern_wire::freeze::{Blocks, Freeze, FreezeOwner};

impl Tables {
    /// Returns the bad rows that this replica has come across since it started, and that have not
    /// changed since. Never waits while entries are applied.
    pub fn bad_rows(&self) -> Vec<BadRow> {
        self.health().bad_rows()
    }

    /// Returns the bad row of an environment, if there is one. The lists of environments and of
    /// their revisions are then incomplete.
    pub fn bad_environment(&self) -> Option<BadRow> {
        self.live().index.bad_rows().find(|bad| bad.row.table == Table::Environments.name())
    }

    /// Returns the command that discards `row`, or `None` if `row` is not a bad row.
    ///
    /// Fails if the tables cannot be read.
    pub fn discard_command(&self, row: &RowId) -> Result<Option<RepairCommand>, StoreError> {
        let Some(table) = table::by_name(&row.table) else { return Ok(None) };
        let key = table::key(&[&row.subject]);
        let value = self.read_checked(|live| live.kv.get(table, &key))?;

        // Another master may have found the row, so this one checks it too.
        let checked = value.as_ref().map(|value| table::check(table, &key, value));
        let is_bad = matches!(checked, Some(Err(StoreError::BadRow(_))))
            || self.bad_rows().iter().any(|bad| bad.row == *row);

        let digest = value.map(|value| *blake3::hash(&value).as_bytes());
        Ok(is_bad.then(|| RepairCommand::DiscardRow { row: row.clone(), digest }))
    }
}

/// Returns a freeze for all minions if the index lacks a freeze or an environment, because the
/// master cannot tell then which state runs are safe.
pub(super) fn precautionary_freeze(index: &Index) -> Option<Freeze> {
    let decides_state_runs = |row: &&RowId| {
        row.table == Table::Environments.name()
            || (row.table == Table::Pillar.name() && freeze::is_subject(&row.subject))
    };
    let row = index.left_out.keys().find(decides_state_runs)?;

    Some(Freeze {
        id: 0,
        owner: FreezeOwner::Operator("the cluster".into()),
        blocks: Blocks::AllRuns,
        reason: format!("the stored row {row} cannot be used; run `saltern doctor`"),
        since: index.time,
        until: None,
    })
}
