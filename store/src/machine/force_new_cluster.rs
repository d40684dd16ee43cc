//! Lets a single master continue the replicated state on its own, after a restore from a backup or
//! after the permanent loss of the other masters.
//!
//! The cluster's generation increases, and minions then reject whatever the former masters signed.
//! Work that only those masters could continue is therefore ended: open jobs are cancelled and join
//! tokens are deleted. The data that minions and operators rely on is unchanged.
//!
//! Hosts may be ahead of this copy of the state, so all automatic work is frozen until an operator
//! releases it (ADR 130).
//!
//! The cost depends on the amount of open work, not on the amount of stored data. It is paid once
//! per generation.

use super::{ApplyError, Transaction, job, master as masters};
use crate::error::StoreError;
use crate::table::master::{self, MasterRow};
use crate::table::meta::{self, CaRow};
use crate::table::usable::UsableRows;
use saltern_model::refusal::MasterRefusal;
use saltern_wire::crypto::Signed;
use saltern_wire::job::Progress;
use saltern_wire::master::MasterList;
use saltern_wire::{ClusterId, JobId, MasterId, Ordinal};

/// The number of master ids to skip when a single master continues alone, after a restore or the
/// loss of the others.
///
/// The former masters may have assigned ids that this copy of the replicated state does not
/// contain. The number exceeds what a cluster uses in a lifetime of replacing masters. It is a
/// multiple of the number of values that a jid has for identifying its master.
const IDS_SKIPPED: u64 = 1000;

/// Replaces all masters with the single master in `master_list`, and ends the work that depended on
/// the former masters.
///
/// `cluster` is the cluster id from now on. `ca` holds the CA to use from now on, but still has the
/// former cluster id.
///
/// Fails unless the list is signed by that CA, has a higher generation number than the current list
/// and has exactly one master. If the cluster id changes, the list must also name the former
/// cluster as its predecessor.
pub(super) fn apply(
    tx: &mut Transaction<'_>,
    cluster: ClusterId,
    ca: CaRow,
    master_list: &Signed<MasterList>,
) -> Result<(), ApplyError> {
    let current = masters::current_master_list(tx)?;
    let next = masters::verify_master_list(master_list, &ca.public_key, cluster)?;
    if next.generation <= current.generation {
        return Err(MasterRefusal::GenerationTooLow {
            generation: next.generation,
            current: current.generation,
        }
        .into());
    }

    if cluster != ca.cluster && !next.succeeds.contains(&ca.cluster) {
        return Err(MasterRefusal::PredecessorMissing { cluster: ca.cluster }.into());
    }

    let [first_master] = next.masters.as_slice() else {
        return Err(MasterRefusal::RestoredWithOthers { count: next.masters.len() }.into());
    };

    // Cancel the open jobs, freeze all automatic work, and delete the secrets with which masters
    // and minions could join.
    super::automation::rollout::cancel_all(tx)?;
    cancel_jobs(tx)?;
    super::automation::stop_all(tx)?;
    super::freeze::freeze_cluster(tx);
    masters::delete_all_join_tokens(tx)?;
    super::enrolment::delete_all_enrolments(tx)?;
    if cluster != ca.cluster {
        // The backup may be older than a token's revocation, so the operator must issue new API
        // tokens.
        super::access::delete_all_tokens(tx);

        // The former cluster's time may have been ahead of this one's. Serial numbers follow that
        // time, so stock minions would ignore all publications under the former key.
        tx.part(super::gateway::renew_publication_key)?;
        super::clock::reset(tx);
    }

    // Replace all masters with the new one. A bad row grants nothing, so it need not stop a
    // restore.
    for (id, _) in master::all(&UsableRows::new(&tx.overlay))? {
        master::delete(&mut tx.overlay, id);
    }

    let row = MasterRow {
        name: first_master.name.clone(),
        public_key: first_master.public_key,
        joined: tx.time,
        replaces: None,
        token: None,
    };

    master::put(&mut tx.overlay, first_master.id, &row);

    // Skip a range of ids, which a lost master may have assigned without this one knowing.
    let next_id =
        tx.index.next_master.max(first_master.id.0.saturating_add(1)).saturating_add(IDS_SKIPPED);
    masters::put_next_master(tx, next_id);

    // The new master alone holds the CA's key.
    super::secret::set_sole_ca_holder(tx, first_master.id, ca.public_key)?;
    super::secret::discard_next_secret(tx)?;
    let row = CaRow { cluster, ..ca };
    meta::put_ca(&mut tx.overlay, &row);
    tx.index.ca = Some(row);
    masters::put_master_list(tx, master_list);
    Ok(())
}

/// Returns the id for the master of a restored cluster. It is far above `next_master`, the next
/// unassigned id according to the backup, because masters may have joined since.
pub(crate) fn fresh_id(next_master: u64) -> MasterId {
    MasterId(next_master.saturating_add(IDS_SKIPPED))
}

/// Cancels all open jobs, because no master will offer them any more. A return that is already on
/// its way is still recorded when it arrives.
fn cancel_jobs(tx: &mut Transaction<'_>) -> Result<(), StoreError> {
    let open: Vec<JobId> = tx.index.open.keys().copied().collect();
    for jid in open {
        super::automation::effect::count_cancellation(tx, jid)?;
        let outstanding = tx
            .index
            .open
            .get(&jid)
            .map(|open| &(&open.waiting | &open.accepted) | &open.queued)
            .unwrap_or_default();
        for ordinal in &outstanding {
            job::settle(tx, jid, Ordinal(ordinal), Progress::Cancelled)?;
        }
        job::close_if_done(tx, jid)?;
    }

    Ok(())
}
