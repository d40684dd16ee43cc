//! Reads rows in the form in which another master gets them.

use super::{Database, HostRecord, damaged, decode_record, keys};
use saltern_consensus::mesh::statistics::{CopyPosition, CopyStage, HostRow};
use saltern_store::StoreError;
use saltern_store::kv::{Direction, KeyRange, Table};
use saltern_wire::Ordinal;

impl Database {
    /// Returns the encoded `row` of the host `ordinal` with what another master needs to store it,
    /// or `None` if the host has been deleted.
    pub(crate) fn host_row(
        &self,
        ordinal: Ordinal,
        row: Vec<u8>,
    ) -> Result<Option<HostRow>, StoreError> {
        let Some(host) = self.host(ordinal)? else { return Ok(None) };
        let problems = if host.row == row { host.problems } else { Vec::new() };
        Ok(Some(HostRow {
            ordinal,
            minion: host.minion,
            row,
            interval_ms: host.interval_ms,
            problems,
        }))
    }

    /// Returns up to `limit` rows of the whole history from `position` on, and the position at
    /// which to continue. That is `None` after the last row.
    ///
    /// Each table is read backward, so that a new master gets the recent periods first.
    pub(crate) fn copy_page(
        &self,
        position: CopyPosition,
        limit: usize,
    ) -> Result<(Vec<HostRow>, Option<CopyPosition>), StoreError> {
        let CopyPosition { stage, before } = position;
        let (table, next_stage) = match stage {
            CopyStage::Newest => (Table::StatisticsHosts, Some(CopyStage::Fine)),
            CopyStage::Fine => (Table::StatisticsFine, Some(CopyStage::Coarse)),
            CopyStage::Coarse => (Table::StatisticsCoarse, None),
        };

        let range = KeyRange { start: Vec::new(), end: (!before.is_empty()).then_some(before) };
        let stored = self.kv.scan(table, &range, Direction::Backward, limit)?;
        let next = match stored.last() {
            Some((key, _)) if stored.len() == limit => {
                Some(CopyPosition { stage, before: key.clone() })
            }
            Some(_) | None => next_stage.map(|stage| CopyPosition { stage, before: Vec::new() }),
        };

        // Within a page, the oldest row comes first, so that each coarse slot is written once.
        let mut rows = Vec::new();
        for (key, value) in stored.into_iter().rev() {
            let (ordinal, row) = match stage {
                CopyStage::Newest => {
                    (keys::parse_host(&key), decode_record::<HostRecord>(&value)?.row)
                }
                CopyStage::Fine | CopyStage::Coarse => {
                    (keys::parse_row(&key).map(|(_, ordinal)| ordinal), value)
                }
            };
            rows.extend(self.host_row(ordinal.ok_or_else(|| damaged("a key"))?, row)?);
        }
        Ok((rows, next))
    }
}
