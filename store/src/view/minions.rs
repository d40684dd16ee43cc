//! Grains and mine data.

use crate::error::StoreError;
use crate::table::overlay::Read;
use crate::table::{facts, mine, pillar};
use crate::tables::Tables;
use roaring::RoaringBitmap;
use saltern_wire::mine::{MineEntry, MineStamp};
use saltern_wire::pillar::set_labels;
use saltern_wire::{LogicalTime, Map, MinionId, Ordinal, Value};

/// What an accepted minion last said about itself.
#[derive(Debug, Clone, PartialEq)]
pub struct FactsRecord {
    /// Its incarnation: another one means a reinstalled machine.
    pub incarnation: u64,
    /// From when on jobs may be offered to this incarnation: only those opened at that time or
    /// later. For a minion's first incarnation it is the acceptance of its key.
    pub enrolled: LogicalTime,
    /// When it said so.
    pub reported: LogicalTime,
    /// Its program version.
    pub version: String,
    /// Its grains, with its labels.
    pub facts: Map,
}

/// The one place where grains are read, so that no reader sees labels that a minion made up.
fn labelled(read: &impl Read, ordinal: Ordinal) -> Result<Option<FactsRecord>, StoreError> {
    let Some(row) = facts::get(read, ordinal)? else { return Ok(None) };
    let facts::FactsRow { incarnation, enrolled, reported, version, mut facts, history: _ } = row;
    set_labels(&mut facts, &pillar::labels(read, ordinal)?);
    Ok(Some(FactsRecord { incarnation, enrolled, reported, version, facts }))
}

impl Tables {
    /// What an accepted minion last said about itself; `None` if it is not accepted or has said
    /// nothing yet.
    pub fn facts(&self, minion: &MinionId) -> Result<Option<FactsRecord>, StoreError> {
        let Some(ordinal) = self.ordinal_of(minion) else { return Ok(None) };
        self.reading(|live| labelled(&live.kv, ordinal))
    }

    /// The newest values that `of` (those of them that are accepted) have reported under
    /// `function`, by minion id.
    pub fn mine(&self, of: &RoaringBitmap, function: &str) -> Result<Vec<MineEntry>, StoreError> {
        self.reading(|live| {
            let mut entries = Vec::new();
            for number in of & &live.index.accepted {
                let Some(minion) = live.index.names.get(&Ordinal(number)) else { continue };
                let Some(row) = mine::get(&live.kv, Ordinal(number), function)? else { continue };
                if let Some(value) = row.value {
                    entries.push(entry(minion, function.into(), value, row.stamp));
                }
            }

            entries.sort_unstable_by(|a, b| a.minion.cmp(&b.minion));
            Ok(entries)
        })
    }

    /// Everything that one accepted minion has reported, by function.
    pub fn mine_of(&self, minion: &MinionId) -> Result<Vec<MineEntry>, StoreError> {
        let Some(ordinal) = self.ordinal_of(minion) else { return Ok(Vec::new()) };
        let rows = self.reading(|live| mine::of(&live.kv, ordinal))?;
        let entry = |(function, row): (String, mine::MineRow)| {
            Some(entry(minion, function, row.value?, row.stamp))
        };
        Ok(rows.into_iter().filter_map(entry).collect())
    }
}

fn entry(minion: &MinionId, function: String, held: Value, stamp: MineStamp) -> MineEntry {
    let (value, readers) = saltern_wire::mine::open(held);
    MineEntry { minion: minion.clone(), function, value, stamp, readers }
}
