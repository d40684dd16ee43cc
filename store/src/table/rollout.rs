//! The records of rollouts. They are in the table of automations, under their own tag byte.

use super::job;
use crate::error::StoreError;
use crate::kv::{Direction, Key, KeyRange, Table};
use crate::table::overlay::{Overlay, Read};
use saltern_model::rollout::Rollout;
use saltern_wire::JobId;
use saltern_wire::codec::Encoded;
use saltern_wire::job::Progress;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

const TABLE: Table = Table::Automations;

/// The byte that follows the shard prefix in the row key of a rollout.
pub(super) const KEY_TAG: u8 = b'w';

/// The in-memory copy of all rollouts, from the oldest to the newest.
pub(crate) type Rollouts = BTreeMap<JobId, Rollout>;

#[derive(Serialize, Deserialize)]
struct RolloutRow(Rollout);

impl Encoded for RolloutRow {
    const KIND: u8 = 195;
}

/// Stores `rollout` in both the table and `all`, its in-memory copy.
pub(crate) fn put(overlay: &mut Overlay, all: &mut Rollouts, rollout: Rollout) {
    let id = rollout.spec.id;
    overlay.put(TABLE, key(id), saltern_wire::codec::encode_as::<RolloutRow>(&rollout));
    all.insert(id, rollout);
}

/// Deletes the rollout `id` from both the table and `all`, its in-memory copy.
pub(crate) fn delete(overlay: &mut Overlay, all: &mut Rollouts, id: JobId) {
    overlay.delete(TABLE, key(id));
    all.remove(&id);
}

/// Loads all rollouts.
///
/// Fails if a row cannot be read or decoded.
pub(crate) fn all(read: &impl Read) -> Result<Rollouts, StoreError> {
    let range = KeyRange::prefix(super::key(&[&[KEY_TAG]]));
    let mut all = Rollouts::new();
    for (row_key, row) in read.scan(TABLE, &range, Direction::Forward, usize::MAX)? {
        let RolloutRow(rollout) = super::decode(TABLE, &row_key, &row)?;
        all.insert(rollout.spec.id, rollout);
    }
    Ok(all)
}

/// Returns whether `row` is the rollout whose encoded id is `id`.
///
/// Fails if the row cannot be decoded.
pub(super) fn is_row_of(id: &[u8], row: &[u8]) -> Result<bool, StoreError> {
    let RolloutRow(rollout) = super::decode_value(TABLE, row)?;
    Ok(rollout.spec.id.to_bytes().as_slice() == id)
}

/// Copies the stored progress of the newest job of `rollout` into it.
///
/// Fails if the job's rows cannot be read.
pub(crate) fn absorb(read: &impl Read, rollout: &mut Rollout) -> Result<(), StoreError> {
    let Some(newest) = rollout.jobs.last() else { return Ok(()) };
    let expires = newest.expires;
    let rows = job::progress_of(read, newest.jid)?;

    // A job expires for all its minions after a week of closed windows or pauses. They have not
    // missed a turn, so another job follows.
    let rows = rows
        .into_iter()
        .filter(|(_, row)| row.progress != Progress::Expired || row.since < expires);
    rollout.absorb(rows.map(|(ordinal, row)| (ordinal.0, row.progress)));
    Ok(())
}

fn key(id: JobId) -> Key {
    super::key(&[&[KEY_TAG], &id.to_bytes()])
}

#[cfg(test)]
saltern_formats::fixtures!(saltern_wire::codec, "store-rollout-row" => RolloutRow);
