//! Reads the rows of the replicated state in a cycle, a few per tick, and feeds them into the chain
//! hash ([`crate::table::chain`]) that replicas compare. The hash thus also covers rows that no
//! command reads, and a row that differs on one replica is detected within one round.
//!
//! The choice of rows depends only on the replicated state, which includes the scrub's position.
//! Every replica therefore reads the same rows at the same log entry. Rows that are created in the
//! part already scrubbed are read in the next round.

use super::Transaction;
use crate::error::StoreError;
use crate::kv::{Direction, KeyRange, Table};
use crate::table::meta;
use crate::table::overlay::Read;
use std::ops::ControlFlow;

/// The maximum number of rows that one periodic `Tick` command reads into the hash that replicas
/// compare. This takes a fraction of a millisecond if the rows are in memory, and a few
/// milliseconds otherwise.
const ROWS_PER_TICK_MAX: usize = 256;

/// The number of bytes after which one periodic `Tick` command stops reading rows into the hash
/// that replicas compare.
const BYTES_PER_TICK_MAX: usize = 256 * 1024;

/// The tables that the scrub reads, in order. The scrub hashes all their rows, a few at a time, to
/// detect replicas that differ.
///
/// This list is frozen, because all replicas must read the same rows whatever their build. A new
/// table may only be appended together with a cluster feature level that enables it.
///
/// The `Meta` table is left out because some of its rows do not belong to any log entry.
const SCRUBBED_TABLES: [Table; 23] = [
    Table::Keys,
    Table::Denied,
    Table::Minions,
    Table::Facts,
    Table::Jobs,
    Table::JobEnds,
    Table::Progress,
    Table::Returns,
    Table::Parts,
    Table::Conflicts,
    Table::Orphans,
    Table::Mine,
    Table::Masters,
    Table::Tokens,
    Table::Requests,
    Table::Timeline,
    Table::Pillar,
    Table::Events,
    Table::Webhooks,
    Table::Automations,
    Table::Accounts,
    Table::OpenJobs,
    Table::Environments,
];

/// Continues the scrub, a cyclic pass over the rows of the replicated state. Reads the next few
/// rows and feeds them into the hash that replicas compare.
///
/// Fails if a table cannot be read.
pub(super) fn scrub_next_rows(tx: &mut Transaction<'_>) -> Result<(), StoreError> {
    let (mut table_index, mut start) = position(tx)?;
    let mut row_count = 0;
    let mut bytes = 0;
    let mut rows_read = Vec::new();

    // Read table after table until this tick's budget is used up.
    while let Some(table) = SCRUBBED_TABLES.get(table_index).copied() {
        let range = KeyRange { start: start.clone(), end: None };
        let mut next_key = None;
        tx.overlay.visit(table, &range, Direction::Forward, &mut |key, value| {
            if row_count >= ROWS_PER_TICK_MAX || bytes >= BYTES_PER_TICK_MAX {
                next_key = Some(key.to_vec());
                return ControlFlow::Break(());
            }

            row_count += 1;
            bytes += key.len() + value.len();
            rows_read.push((table, key.to_vec(), value.to_vec()));
            ControlFlow::Continue(())
        })?;

        if let Some(key) = next_key {
            start = key;
            break;
        }

        table_index += 1;
        start = Vec::new();
    }

    // After the last table, the next tick starts a new round.
    if table_index >= SCRUBBED_TABLES.len() {
        table_index = 0;
        start = Vec::new();
    }

    for (table, key, value) in rows_read {
        tx.overlay.trace.read(table, &key, &value);
    }

    // Store the position as the table's index in one byte, followed by the next key.
    let table_index = u8::try_from(table_index).unwrap_or(0);
    meta::put_bytes(&mut tx.overlay, meta::SCRUB, &[&[table_index], start.as_slice()].concat());
    Ok(())
}

/// Returns where the cyclic pass over all rows continues: an index into [`SCRUBBED_TABLES`] and the
/// first row key to read there.
fn position(tx: &Transaction<'_>) -> Result<(usize, Vec<u8>), StoreError> {
    let row = meta::bytes(&tx.overlay, meta::SCRUB)?.unwrap_or_default();
    Ok(match row.split_first() {
        Some((table_index, key)) if usize::from(*table_index) < SCRUBBED_TABLES.len() => {
            (usize::from(*table_index), key.to_vec())
        }
        Some(_) | None => (0, Vec::new()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_scrub_leaves_out_only_the_meta_table() {
        let left_out = Table::OF_STATE.into_iter().filter(|table| !SCRUBBED_TABLES.contains(table));
        assert_eq!(left_out.collect::<Vec<_>>(), [Table::Meta]);
    }
}
