//! Deployments: jobs that say which revision their minions are to have, and wait for the absent
//! ones.
//!
//! ```text
//!   held ── the minion owes no older deployment ──▶ waiting ──▶ accepted ──▶ …
//!     └──────────── a newer one of the same scope ─────┴──▶ superseded
//! ```
//!
//! **Invariants.** A minion is offered its deployments one at a time, in the order of the log, so
//! an older revision never follows a newer one. Of those that it has not accepted it owes one for
//! each scope: the newest.

use super::{Tx, job};
use crate::command::Effect;
use crate::error::StoreError;
use roaring::RoaringBitmap;
use saltern_wire::job::Progress;
use saltern_wire::{JobId, Ordinal};

/// Puts a job that was just opened in the place of older ones, if it is a deployment.
pub(super) fn supersede(tx: &mut Tx<'_>, newest: JobId) -> Result<(), StoreError> {
    let Some(new) = tx.index.open.get(&newest).filter(|new| new.scope.is_some()) else {
        return Ok(());
    };

    let older =
        tx.index.open.iter().filter(|(jid, open)| **jid != newest && open.scope == new.scope);
    let older: Vec<_> =
        older.map(|(jid, open)| (*jid, (&open.held | &open.waiting) & &new.expected)).collect();
    for (jid, ordinals) in &older {
        ordinals
            .iter()
            .try_for_each(|number| job::settle(tx, *jid, Ordinal(number), Progress::Superseded))?;
    }

    for (jid, _) in older.iter().filter(|(_, ordinals)| !ordinals.is_empty()) {
        job::close_if_done(tx, *jid)?;
    }

    release(tx);
    Ok(())
}

/// Lets each minion have the oldest deployment that it owes. Writes one row for each that it
/// releases.
pub(super) fn release(tx: &mut Tx<'_>) {
    let mut deployments: Vec<_> =
        tx.index.open.iter_mut().filter(|(_, open)| open.scope.is_some()).collect();
    deployments.sort_by_key(|(_, open)| open.opened);

    let mut busy = RoaringBitmap::new();
    let mut released = Vec::new();
    for (jid, open) in deployments {
        let free = &open.held - &busy;
        busy |= &open.held | &open.waiting | &open.accepted;
        if !free.is_empty() && !open.is_killed() {
            open.held -= &free;
            open.waiting |= &free;
            released.push((*jid, free));
        }
    }

    for (jid, ordinals) in released {
        ordinals
            .iter()
            .for_each(|number| job::put_progress(tx, jid, Ordinal(number), Progress::Waiting));
        tx.effects.push(Effect::Released { jid, ordinals });
    }
}
