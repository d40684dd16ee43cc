//! Decides whether a minion may open a job on other minions (`publish.publish`).
//!
//! The master that receives a call makes the same checks first, so that a refused call writes
//! nothing. This check is the one that counts: it sees the permissions and the labels at the job's
//! position in the log.

use super::{ApplyError, Transaction};
use crate::error::StoreError;
use crate::index::Index;
use crate::table::overlay::Read;
use crate::table::pillar;
use saltern_model::automation::peers::{Callees, PEERS, PeerDenied, Peers};
use saltern_model::automation::{AutomationId, DefinitionKind};
use saltern_model::key::KeyState;
use saltern_model::refusal::JobRefusal;
use saltern_wire::job::Job;
use saltern_wire::peer::OPEN_JOBS_MAX;
use saltern_wire::pillar::set_labels;
use saltern_wire::target::Budget;
use saltern_wire::{Map, MinionId, Ordinal};

/// Checks that `caller` may open `job` now.
///
/// Fails with `Denied` unless `peer` allows every call of the job on each of its minions, and with
/// `Limit` if the caller has no free slot.
pub(super) fn authorize(
    tx: &Transaction<'_>,
    caller: &MinionId,
    job: &Job,
) -> Result<(), ApplyError> {
    // A minion whose key is no longer accepted has no permissions.
    let is_accepted = tx.index.keys.get(caller).is_some_and(|key| key.state == KeyState::Accepted);
    let peers = if is_accepted { permissions(tx.index)? } else { Peers::default() };

    let mut budget = Budget::full();
    let callees = peers.callees(caller, &job.calls(), &mut budget)?;
    if !callees.is_everyone() {
        for ordinal in job.targets.iter().map(Ordinal) {
            let is_allowed = is_callee(&tx.overlay, tx.index, &callees, ordinal, &mut budget)?;
            if !is_allowed? {
                return Err(PeerDenied::Target(caller.clone()).into());
            }
        }
    }

    Ok(check_slot(tx.index, caller)?)
}

/// Returns the current permissions of peers. They are empty if none are defined.
///
/// Fails if peer calls are paused or frozen.
pub(crate) fn permissions(index: &Index) -> Result<Peers, PeerDenied> {
    let Some(row) = index.automations.rows.get(&AutomationId(PEERS.into())) else {
        return Ok(Peers::default());
    };
    let DefinitionKind::Peers(peers) = &row.automation.definition.kind else {
        return Ok(Peers::default());
    };

    if super::automation::is_frozen(index, &row.automation.definition) {
        return Err(PeerDenied::Frozen);
    }
    if row.automation.paused.is_some() { Err(PeerDenied::Paused) } else { Ok(peers.clone()) }
}

/// Returns whether `callees` include the minion `ordinal`. The inner result fails if `budget` runs
/// out, and the outer one if the tables cannot be read.
pub(crate) fn is_callee(
    read: &impl Read,
    index: &Index,
    callees: &Callees,
    ordinal: Ordinal,
    budget: &mut Budget,
) -> Result<Result<bool, PeerDenied>, StoreError> {
    let Some(id) = index.names.get(&ordinal) else { return Ok(Ok(false)) };

    let mut grains = Map::new();
    if callees.needs_labels() {
        grains.insert("id".into(), id.as_str().into());
        set_labels(&mut grains, &pillar::labels(read, ordinal)?);
    }
    Ok(callees.contains(id, &grains, budget).map_err(PeerDenied::Cost))
}

/// Checks that `caller` may have one more open job. All callers together share a quarter of
/// `open_jobs_max`, and never take a slot from the last quarter, which is left to operators.
///
/// Fails if the caller, or all peers together, have too many open jobs.
pub(crate) fn check_slot(index: &Index, caller: &MinionId) -> Result<(), JobRefusal> {
    if index.open_jobs_by_peer.held_by(caller) >= OPEN_JOBS_MAX {
        return Err(JobRefusal::TooManyOfPeer { minion: caller.clone() });
    }

    let max = index.settings.open_jobs_max;
    let is_nearly_full = index.open.len() as u64 >= u64::from(max - max / 4);
    if is_nearly_full || index.open_jobs_by_peer.check(Some(caller), max.div_ceil(4)).is_err() {
        return Err(JobRefusal::PeerShareUsed { max });
    }
    Ok(())
}
