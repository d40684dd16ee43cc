//! Deployments are jobs that bring their minions to a given revision of files, and that wait for
//! minions that are offline.
//!
//! ```text
//!   queued ── the minion has no older deployment pending ──▶ waiting ──▶ accepted ──▶ …
//!     └──────────── a newer deployment of the same scope ───────┴──▶ superseded
//! ```
//!
//! # Invariants
//!
//! - A minion is offered its deployments one at a time, in log order, so an older revision never
//!   follows a newer one. Only a deployment that a jump of the clocks has suspended is passed over.
//! - Of the deployments that a minion has not accepted, only the newest of each scope stays
//!   pending.

use super::{Transaction, job};
use crate::command::Effect;
use crate::error::StoreError;
use roaring::RoaringBitmap;
use saltern_wire::job::Progress;
use saltern_wire::{JobId, Ordinal};

/// Lets the newly opened deployment `newest` replace older deployments of the same scope, for each
/// of its minions that has not accepted them yet.
///
/// A deployment is a job that applies a revision of the state files and waits for offline minions.
/// Its scope identifies what it applies. Does nothing if the job is not a deployment.
///
/// Fails only on a storage error.
pub(super) fn supersede(tx: &mut Transaction<'_>, newest: JobId) -> Result<(), StoreError> {
    let Some(new) = tx.index.open.get(&newest).filter(|new| new.scope.is_some()) else {
        return Ok(());
    };

    let older =
        tx.index.open.iter().filter(|(jid, open)| **jid != newest && open.scope == new.scope);
    let older: Vec<JobId> = older.map(|(jid, _)| *jid).collect();
    job::supersede(tx, &older, newest)?;

    offer_next_deployments(tx);
    Ok(())
}

/// Offers each minion its oldest unfinished deployment (a job that applies states and waits for
/// offline minions), unless that was already offered. Writes one progress row for each offer.
pub(super) fn offer_next_deployments(tx: &mut Transaction<'_>) {
    let clock = &tx.index.clock;
    let mut deployments: Vec<_> =
        tx.index.open.iter_mut().filter(|(_, open)| open.scope.is_some()).collect();
    deployments.sort_by_key(|(_, open)| open.opened);

    // Going from oldest to newest, a minion is busy once an older deployment is pending for it.
    let mut busy = RoaringBitmap::new();
    let mut released = Vec::new();
    for (jid, open) in deployments {
        // No minion starts a suspended deployment, so it would hold up all later ones.
        if clock.suspends(open.opened, open.expires, tx.time) {
            busy |= &open.accepted;
            continue;
        }

        let free = &open.queued - &busy;
        busy |= &open.queued | &open.waiting | &open.accepted;
        if !free.is_empty() && !open.is_killed() {
            open.queued -= &free;
            open.waiting |= &free;
            released.push((*jid, free));
        }
    }

    for (jid, ordinals) in released {
        for number in &ordinals {
            job::put_progress(tx, jid, Ordinal(number), Progress::Waiting);
        }
        tx.effects.push(Effect::Released { jid, ordinals });
    }
}
