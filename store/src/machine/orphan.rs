//! Stores *orphans*, which are returns for jobs that are not, or no longer, in the tables.
//!
//! An orphan is stored under its jid for as long as job results are retained. If the total exceeds
//! [`ORPHANS_BYTES_MAX`], the oldest orphans are deleted first. A minion may delete its copy of a
//! return once it learns that the return is an orphan.
//!
//! One minion may not use more space than it leaves free for the others (the rule of
//! [`crate::fair_limit`]). Its further orphans are dropped.

use super::Transaction;
use crate::error::StoreError;
use crate::kv::Table;
use crate::table::meta;
use crate::table::returns::{self, ReturnRow};
use crate::table::timeline::{self, TimerKind};
use saltern_wire::job::{ReturnPart, ReturnVerdict};
use saltern_wire::{LogicalTime, Ordinal};

/// The maximum total size of stored orphans (returns for unknown jobs), in bytes.
///
/// Real orphans are rare. They come from minions that were offline for longer than results are
/// retained. But a minion can also fabricate them, and they take disk space on every master.
const ORPHANS_BYTES_MAX: u64 = 128 * 1024 * 1024;

/// Stores one part of an orphan, which is a return whose job is not in the tables. `ordinal` is the
/// number of the minion that sent it.
///
/// Returns `Untargeted` for an unknown minion. Otherwise returns `Orphan`, even if the part was
/// dropped as a duplicate or because the minion has used up its share of the space.
///
/// Fails if the stored orphans cannot be read.
pub(super) fn store_orphan(
    tx: &mut Transaction<'_>,
    ordinal: Ordinal,
    part: &ReturnPart,
) -> Result<ReturnVerdict, StoreError> {
    if tx.minion_id(ordinal).is_none() {
        return Ok(ReturnVerdict::Untargeted);
    }

    // `subject` is the part's row key. A part that is already stored is a duplicate.
    let subject = returns::piece_subject(part.jid, ordinal, &part.digest, part.part);
    if returns::piece_bytes(&tx.overlay, Table::Orphans, &subject)?.is_some() {
        return Ok(ReturnVerdict::Orphan);
    }

    // Drop the part if this minion already uses more space than is still free.
    let minion_bytes = tx.index.orphans_bytes_by.get(&ordinal).copied().unwrap_or(0);
    if minion_bytes > ORPHANS_BYTES_MAX.saturating_sub(tx.index.orphans_bytes) {
        return Ok(ReturnVerdict::Orphan);
    }

    let row = ReturnRow::of_part(part, tx.proposer, tx.time);
    returns::put_piece(&mut tx.overlay, Table::Orphans, &subject, &row);
    timeline::put(&mut tx.overlay, TimerKind::Orphan, tx.time, &subject);
    let cost = returns::orphan_cost(&tx.overlay, &subject)?;
    tx.index.orphans_bytes += cost;
    tx.index.orphans_bytes_by.insert(ordinal, minion_bytes + cost);

    // Delete the oldest orphans until the total is within the limit.
    while tx.index.orphans_bytes > ORPHANS_BYTES_MAX {
        let oldest =
            timeline::first(&tx.overlay, &tx.overlay.horizons, TimerKind::Orphan, 1)?.pop();
        let Some((time, oldest)) = oldest else { break };
        delete_orphan(tx, time, &oldest)?;

        // No older timer remains, so later scans can start here.
        tx.overlay.horizons.set_lower_bound(TimerKind::Orphan, time);
    }

    meta::put_number(&mut tx.overlay, meta::ORPHANS_BYTES, tx.index.orphans_bytes);
    Ok(ReturnVerdict::Orphan)
}

/// Deletes one stored part of a return whose job is unknown, and updates the byte counts.
/// `recorded` is the time when the part was stored, and `subject` is its row key without the shard
/// prefix. The periodic `Tick` command also calls this for expired parts.
///
/// Fails if the part cannot be read or `subject` is malformed.
pub(super) fn delete_orphan(
    tx: &mut Transaction<'_>,
    recorded: LogicalTime,
    subject: &[u8],
) -> Result<(), StoreError> {
    let cost = returns::orphan_cost(&tx.overlay, subject)?;
    let ordinal = returns::orphan_sender(subject)?;
    tx.index.orphans_bytes = tx.index.orphans_bytes.saturating_sub(cost);
    if let Some(minion_bytes) =
        tx.index.orphans_bytes_by.remove(&ordinal).filter(|minion_bytes| *minion_bytes > cost)
    {
        tx.index.orphans_bytes_by.insert(ordinal, minion_bytes - cost);
    }

    returns::delete_piece(&mut tx.overlay, Table::Orphans, subject);
    timeline::delete(&mut tx.overlay, TimerKind::Orphan, recorded, subject);
    meta::put_number(&mut tx.overlay, meta::ORPHANS_BYTES, tx.index.orphans_bytes);
    Ok(())
}
