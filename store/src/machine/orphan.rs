//! Returns for jobs that the truth does not hold (any more): kept under their jid for as long as
//! results are kept, and no more than [`ORPHANS_BYTES_MAX`] of them, the oldest going first. A
//! minion may forget what it was told is an orphan.
//!
//! A minion keeps no more than it leaves free for the others (the rule of [`crate::shares`]); its
//! further orphans are dropped.

use super::Tx;
use crate::error::StoreError;
use crate::kv::Table;
use crate::table::meta;
use crate::table::returns::{self, ReturnRow};
use crate::table::timeline::{self, Due};
use saltern_wire::job::{Recorded, ReturnPart};
use saltern_wire::{LogicalTime, Ordinal};

/// Most bytes of pieces kept. Orphans come from outboxes that were away for longer than results are
/// kept: rare, but a minion can make them up, and what it makes up is on the disk of every master.
const ORPHANS_BYTES_MAX: u64 = 128 * 1024 * 1024;

pub(super) fn keep(
    tx: &mut Tx<'_>,
    ordinal: Ordinal,
    part: &ReturnPart,
) -> Result<Recorded, StoreError> {
    if tx.name(ordinal).is_none() {
        return Ok(Recorded::Untargeted);
    }

    let subject = returns::piece_subject(part.jid, ordinal, &part.digest, part.part);
    if returns::piece_bytes(&tx.over, Table::Orphans, &subject)?.is_some() {
        return Ok(Recorded::Orphan);
    }

    let own = tx.index.orphans_bytes_by.get(&ordinal).copied().unwrap_or(0);
    if own > ORPHANS_BYTES_MAX.saturating_sub(tx.index.orphans_bytes) {
        return Ok(Recorded::Orphan);
    }

    let row = ReturnRow {
        digest: part.digest,
        parts: part.parts,
        body: part.body.clone(),
        via: tx.by,
        recorded: tx.time,
    };

    returns::put_piece(&mut tx.over, Table::Orphans, &subject, &row);
    timeline::put(&mut tx.over, Due::Orphan, tx.time, &subject);
    let cost = returns::orphan_cost(&tx.over, &subject)?;
    tx.index.orphans_bytes += cost;
    tx.index.orphans_bytes_by.insert(ordinal, own + cost);

    while tx.index.orphans_bytes > ORPHANS_BYTES_MAX {
        let oldest = timeline::first(&tx.over, &tx.over.horizons, Due::Orphan, 1)?.pop();
        let Some((time, oldest)) = oldest else { break };
        forget(tx, time, &oldest)?;
        tx.over.horizons.found(Due::Orphan, time);
    }

    meta::put_number(&mut tx.over, meta::ORPHANS_BYTES, tx.index.orphans_bytes);
    Ok(Recorded::Orphan)
}

/// Removes one piece. Used by ticks, too.
pub(super) fn forget(
    tx: &mut Tx<'_>,
    recorded: LogicalTime,
    subject: &[u8],
) -> Result<(), StoreError> {
    let cost = returns::orphan_cost(&tx.over, subject)?;
    let ordinal = returns::orphan_sender(subject)?;
    tx.index.orphans_bytes = tx.index.orphans_bytes.saturating_sub(cost);
    if let Some(own) = tx.index.orphans_bytes_by.remove(&ordinal).filter(|own| *own > cost) {
        tx.index.orphans_bytes_by.insert(ordinal, own - cost);
    }

    returns::delete_piece(&mut tx.over, Table::Orphans, subject);
    timeline::delete(&mut tx.over, Due::Orphan, recorded, subject);
    meta::put_number(&mut tx.over, meta::ORPHANS_BYTES, tx.index.orphans_bytes);
    Ok(())
}
