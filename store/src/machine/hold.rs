//! Takes and releases the holds of rollouts, which keep automatic state runs off minions (ADR 85).
//!
//! # Invariants
//!
//! - A minion has at most one hold, so there are never more holds than minions.
//! - A hold has no timer, and outlasts a restore. It ends only if its rollout succeeds or is
//!   dismissed, or with the key of its last minion.
//! - Holds and freezes never change each other.

use super::Transaction;
use crate::command::CommandError;
use crate::index::Index;
use crate::table::hold::{self, HoldRow};
use roaring::RoaringBitmap;
use saltern_model::audit::truncate_audit_text;
use saltern_model::freeze::NAMED_MAX;
use saltern_model::refusal::RolloutRefusal;
use saltern_wire::hold::Hold;
use saltern_wire::{JobId, Ordinal};

/// Checks that no rollout holds any of `minions`.
///
/// Fails with `Conflict`, and names the oldest such rollout and the minions that it shares.
pub(super) fn check_free(index: &Index, minions: &RoaringBitmap) -> Result<(), CommandError> {
    let Some(row) = index.holds.values().find(|row| !row.minions.is_disjoint(minions)) else {
        return Ok(());
    };

    let shared = index.sorted_names(&(&row.minions & minions));
    let count = shared.len();
    let named = shared.into_iter().take(NAMED_MAX).collect();
    Err(RolloutRefusal::MinionsHeld { hold: row.hold.clone(), named, count }.into())
}

/// Holds `minions` for `rollout`, which the operator `by` has started. The caller has called
/// [`check_free`].
pub(super) fn take(tx: &mut Transaction<'_>, rollout: JobId, by: &str, minions: &RoaringBitmap) {
    let hold = Hold { rollout, by: truncate_audit_text(by), since: tx.time };
    let minions = minions & &tx.index.accepted;
    hold::put(&mut tx.overlay, &mut tx.index.holds, HoldRow { hold, minions });
}

/// Releases the hold of `rollout`. Returns whether it had one.
pub(super) fn release(tx: &mut Transaction<'_>, rollout: JobId) -> bool {
    let Some(mut row) = tx.index.holds.remove(&rollout) else { return false };
    row.minions.clear();
    hold::put(&mut tx.overlay, &mut tx.index.holds, row);
    true
}

/// Returns whether `rollout` holds any minion.
pub(super) fn exists(index: &Index, rollout: JobId) -> bool {
    index.holds.contains_key(&rollout)
}

/// Removes a minion whose key is gone from its hold.
pub(super) fn forget_minion(tx: &mut Transaction<'_>, ordinal: Ordinal) {
    let held = tx.index.holds.values().find(|row| row.minions.contains(ordinal.0));
    if let Some(mut row) = held.cloned() {
        row.minions.remove(ordinal.0);
        hold::put(&mut tx.overlay, &mut tx.index.holds, row);
    }
}
