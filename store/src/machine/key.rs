//! The life cycle of minion keys, which are submitted, accepted, rejected and deleted.
//!
//! ```text
//!             ┌──────── delete ◀──── any state
//!   submit ─▶ pending ─ accept ─▶ accepted ─ reject ─▶ rejected ─ accept ─▶ accepted
//!      │                                                                 (same ordinal)
//!      └────▶ denied (another key has the id) ─ accept ─▶ accepted (the other key is denied)
//! ```
//!
//! # Invariants
//!
//! - A minion id has at most one key that is not denied.
//! - The key of a stock minion never displaces that of a native minion.
//! - No two accepted minions have ids that differ only in case. Grain targets ignore case, so such
//!   a minion could get the jobs and the pillar that `G@id:…` gives to the other one.
//! - A key gets an *ordinal*, the minion's number, when it is first accepted. Ordinals count up
//!   from 1 without gaps and are never reused.
//! - When a minion's key stops being accepted, the same log entry marks the minion as unreachable
//!   in all jobs that wait for it.

use super::{ApplyError, Transaction, gateway, job};
use crate::command::{CommandError, Effect, KeyCommand, Reply};
use crate::error::StoreError;
use crate::fair_limit::FairLimitError;
use crate::index::Index;
use crate::table::minion::MinionRow;
use crate::table::timeline::{self, TimerKind};
use crate::table::{facts, key, meta, mine, minion};
use saltern_model::key::{KeyRecord, KeyState};
use saltern_model::refusal::KeyRefusal;
use saltern_wire::crypto::{Fingerprint, PublicKey};
use saltern_wire::id::MASTER_ID;
use saltern_wire::limits::DENIED_KEYS_PER_ID_MAX;
use saltern_wire::{LogicalTime, MinionId, Ordinal};
use std::collections::{BTreeMap, BTreeSet};

/// The name under which a minion key's acceptance is recorded, in place of a user's name, if the
/// `auto_accept` setting accepted it.
const AUTO_ACCEPT: &str = "auto_accept";

/// Applies a command on minion keys. The reply lists the keys that changed.
///
/// Fails if there are too many pending or denied keys, if an enrolment command is rejected, if ids
/// differ only in case, if a key to reject or delete has been replaced, or on a storage error.
pub(super) fn apply(tx: &mut Transaction<'_>, command: &KeyCommand) -> Result<Reply, ApplyError> {
    let mut changed = Vec::new();
    match command {
        KeyCommand::Submit { minion, public_key, source } => {
            let record = KeyRecord::pending(minion.clone(), *public_key, tx.time);
            changed.extend(submit(tx, KeyRecord { source: source.clone(), ..record })?);
        }
        KeyCommand::Cloned { minion, public_key } => {
            changed.extend(mark_cloned(tx, minion, public_key))
        }
        KeyCommand::Enrolment(command) => changed.extend(super::enrolment::apply(tx, command)?),
        KeyCommand::Accept { keys, by } => {
            check_spellings(tx.index, keys.iter().map(|(minion, _)| minion))?;
            check_replacements(tx, keys)?;
            for (minion, fingerprint) in keys {
                changed.extend(accept(tx, minion, fingerprint, by)?);
            }
        }
        KeyCommand::Reject { keys, by } => {
            check_not_replaced(tx.index, keys)?;
            for (minion, fingerprint) in keys {
                changed.extend(reject(tx, minion, fingerprint, by)?);
            }
        }
        KeyCommand::Delete { keys, by: _, whole_minions } => {
            if *whole_minions {
                check_not_replaced(tx.index, keys)?;
            }
            for (minion, fingerprint) in keys {
                changed.extend(delete(tx, minion, fingerprint)?);
            }
        }
    }

    Ok(Reply::Keys(changed))
}

/// Registers the key in `record`, which a minion has presented.
///
/// The key becomes pending, or accepted if `auto_accept` is set, or denied if another key has the
/// minion id. Returns the new record, or `None` if the key was already known. Fails if there are
/// too many pending or denied keys.
pub(super) fn submit(
    tx: &mut Transaction<'_>,
    mut record: KeyRecord,
) -> Result<Option<KeyRecord>, ApplyError> {
    let minion = &record.minion.clone();
    match tx.index.keys.get(minion) {
        Some(existing) if existing.public_key == record.public_key => return Ok(None),
        Some(existing) if existing.has_parked(&record.public_key) => return Ok(None),
        Some(_) => return deny(tx, record),
        None => {}
    }

    if super::automation::cloud::was_just_destroyed(tx, minion)? {
        return Err(KeyRefusal::MachineDestroyed { minion: minion.clone() }.into());
    }

    // On both paths, `take_denied` removes an earlier denied record of this key, if there is one.
    if tx.index.settings.auto_accept && check_spellings(tx.index, [minion]).is_ok() {
        take_denied(tx, minion, &record.fingerprint())?;
        set_key_state(tx, &mut record, KeyState::Accepted, AUTO_ACCEPT)?;
        return Ok(Some(record));
    }

    check_pending(tx.index, record.source.as_ref())?;
    take_denied(tx, minion, &record.fingerprint())?;
    put(tx, &record);
    tx.effects.push(Effect::Key { record: Box::new(record.clone()), deleted: false });
    Ok(Some(record))
}

/// Checks that the `minions` can be accepted together. Fails if an id differs only in case from
/// that of an accepted minion, or from another one in `minions`, or if it is the id of the masters.
pub(super) fn check_spellings<'a>(
    index: &'a Index,
    minions: impl IntoIterator<Item = &'a MinionId>,
) -> Result<(), CommandError> {
    let mut new_spellings = BTreeMap::new();
    for minion in minions {
        let lowercase = minion.as_str().to_ascii_lowercase();
        if lowercase == MASTER_ID || lowercase.eq_ignore_ascii_case(&index.settings.salt_master_id)
        {
            return Err(KeyRefusal::ReservedId { minion: minion.clone() }.into());
        }

        let other = match index.accepted_spellings.get(&lowercase) {
            Some(accepted) => accepted,
            None => *new_spellings.entry(lowercase).or_insert(minion),
        };

        if other != minion {
            return Err(
                KeyRefusal::DiffersInCase { minion: minion.clone(), other: other.clone() }.into()
            );
        }
    }
    Ok(())
}

/// Checks that `keys` lists the present key of each of its minions that has one. Otherwise that key
/// has replaced a listed one since the selection, and would survive a revocation of its minion.
pub(super) fn check_not_replaced(
    index: &Index,
    keys: &[(MinionId, Fingerprint)],
) -> Result<(), CommandError> {
    let listed: BTreeSet<_> = keys.iter().map(|(minion, key)| (minion, *key)).collect();
    for (minion, _) in keys {
        if let Some(present) = index.keys.get(minion)
            && !listed.contains(&(minion, present.fingerprint()))
        {
            return Err(KeyRefusal::Replaced { minion: minion.clone() }.into());
        }
    }
    Ok(())
}

/// Checks that accepting `keys` would put no stock key in the place of a native minion's key. That
/// would move the host to a weaker protocol. Fails with `Conflict` otherwise.
fn check_replacements(
    tx: &Transaction<'_>,
    keys: &[(MinionId, Fingerprint)],
) -> Result<(), ApplyError> {
    for (minion, fingerprint) in keys {
        if would_replace_native(tx, minion, fingerprint)? {
            return Err(KeyRefusal::ReplacesNative { minion: minion.clone() }.into());
        }
    }
    Ok(())
}

/// Returns whether `fingerprint` is that of a denied stock key whose id has a native key.
fn would_replace_native(
    tx: &Transaction<'_>,
    minion: &MinionId,
    fingerprint: &Fingerprint,
) -> Result<bool, StoreError> {
    if !tx.index.keys.get(minion).is_some_and(is_claimed_by_native) {
        return Ok(false);
    }
    Ok(key::denied(&tx.overlay, minion, fingerprint)?.is_some_and(|denied| denied.stock.is_some()))
}

/// Returns whether `record` gives its id to a native minion. Anyone can submit a key, so one that
/// was never accepted has no claim to its id.
pub(super) fn is_claimed_by_native(record: &KeyRecord) -> bool {
    record.stock.is_none() && record.ordinal.is_some()
}

/// Checks that there is capacity for one more pending minion key from the address `source`.
///
/// Fails with `Limit` if `pending_keys_max` is reached or the address has used up its share of it.
pub(crate) fn check_pending(index: &Index, source: Option<&String>) -> Result<(), CommandError> {
    let max = index.settings.pending_keys_max;
    index.pending.check(source, max).map_err(|full| match full {
        FairLimitError::AllTaken => KeyRefusal::TooManyPending { max }.into(),
        FairLimitError::ShareExhausted(pending) => {
            KeyRefusal::AddressShareUsed { pending, max }.into()
        }
    })
}

/// Stores `record` as a denied key, because its minion id belongs to another key. Returns `None` if
/// the key is already denied. Fails if the id has too many denied keys.
fn deny(tx: &mut Transaction<'_>, mut record: KeyRecord) -> Result<Option<KeyRecord>, ApplyError> {
    let existing = key::denied_of(&tx.overlay, &record.minion)?;
    if existing.iter().any(|denied| denied.public_key == record.public_key) {
        return Ok(None);
    }

    if existing.len() >= DENIED_KEYS_PER_ID_MAX {
        return Err(KeyRefusal::TooManyDenied {
            count: existing.len(),
            minion: record.minion.clone(),
        }
        .into());
    }

    record.state = KeyState::Denied;
    put_denied(tx, &record);
    tx.effects.push(Effect::Key { record: Box::new(record.clone()), deleted: false });
    Ok(Some(record))
}

/// Flags an accepted key as being used by more than one machine. The key stays accepted, so that
/// jobs still target its minion and wait for it.
///
/// Returns the updated record, or `None` if the key is not accepted or is already flagged.
fn mark_cloned(
    tx: &mut Transaction<'_>,
    minion: &MinionId,
    public_key: &PublicKey,
) -> Option<KeyRecord> {
    let existing = tx.index.keys.get(minion)?;
    if existing.public_key != *public_key
        || existing.state != KeyState::Accepted
        || existing.cloned.is_some()
    {
        return None;
    }

    let record = KeyRecord { cloned: Some(tx.time), ..existing.clone() };
    put(tx, &record);
    tx.effects.push(Effect::Key { record: Box::new(record.clone()), deleted: false });
    Some(record)
}

/// Accepts the key of `minion` that has this `fingerprint`, on behalf of `by`. Accepting an
/// accepted key again clears its cloned flag.
///
/// If the key was denied, it takes over the minion id, and the id's previous key becomes denied.
/// Returns the accepted key, or `None` if there is no such key or nothing changed.
///
/// Fails on a storage error or if the numbers for accepted minions have run out.
pub(super) fn accept(
    tx: &mut Transaction<'_>,
    minion: &MinionId,
    fingerprint: &Fingerprint,
    by: &str,
) -> Result<Option<KeyRecord>, StoreError> {
    let existing = tx.index.keys.get(minion).cloned();
    if let Some(mut record) =
        existing.clone().filter(|existing| existing.fingerprint() == *fingerprint)
    {
        if record.state == KeyState::Accepted && record.cloned.is_none() {
            return Ok(None);
        }
        set_key_state(tx, &mut record, KeyState::Accepted, by)?;
        return Ok(Some(record));
    }

    if would_replace_native(tx, minion, fingerprint)? {
        return Ok(None);
    }

    // The key is not the id's current key, so it can only be a denied one. The current key is then
    // denied in its place, and its minion's data is deleted.
    let Some(mut record) = take_denied(tx, minion, fingerprint)? else { return Ok(None) };

    // An ordinal is the number under which an accepted minion's data is stored.
    if let Some(mut displaced) = existing {
        remove(tx, &displaced);
        gateway::handle_revocation(tx, &displaced)?;
        displaced.parked = None;
        let ordinal = displaced.ordinal.take();
        displaced.state = KeyState::Denied;
        displaced.cloned = None;
        displaced.decided = Some(tx.time);
        displaced.decided_by = Some(by.into());
        put_denied(tx, &displaced);
        tx.effects.push(Effect::Key { record: Box::new(displaced.clone()), deleted: false });
        delete_minion_data(tx, ordinal)?;
    }

    set_key_state(tx, &mut record, KeyState::Accepted, by)?;
    Ok(Some(record))
}

/// Rejects the pending or accepted key of `minion` that has this `fingerprint`. Open jobs stop
/// waiting for the minion. Returns the rejected key, or `None` if nothing changed.
fn reject(
    tx: &mut Transaction<'_>,
    minion: &MinionId,
    fingerprint: &Fingerprint,
    by: &str,
) -> Result<Option<KeyRecord>, StoreError> {
    let existing =
        tx.index.keys.get(minion).filter(|existing| existing.fingerprint() == *fingerprint);
    let Some(mut record) =
        existing.filter(|existing| existing.state != KeyState::Rejected).cloned()
    else {
        return Ok(None);
    };

    set_key_state(tx, &mut record, KeyState::Rejected, by)?;
    gateway::handle_revocation(tx, &record)?;
    if let Some(ordinal) = record.ordinal {
        job::mark_unreachable(tx, ordinal)?;
    }
    Ok(Some(record))
}

/// Deletes the key of `minion` that has this `fingerprint`, in any state, along with the minion's
/// data. Returns the deleted key, or `None` if there is no such key.
fn delete(
    tx: &mut Transaction<'_>,
    minion: &MinionId,
    fingerprint: &Fingerprint,
) -> Result<Option<KeyRecord>, StoreError> {
    let existing = tx
        .index
        .keys
        .get(minion)
        .filter(|existing| existing.fingerprint() == *fingerprint)
        .cloned();
    let record = match existing {
        Some(record) => {
            remove(tx, &record);
            record
        }
        None => match take_denied(tx, minion, fingerprint)? {
            Some(record) => record,
            None => return Ok(None),
        },
    };

    tx.effects.push(Effect::Key { record: Box::new(record.clone()), deleted: true });
    gateway::handle_revocation(tx, &record)?;
    delete_minion_data(tx, record.ordinal)?;
    Ok(Some(record))
}

/// Deletes each key of `minion` whose state `is_selected` accepts, along with the minion's data.
///
/// Fails only on a storage error.
pub(super) fn delete_keys_of(
    tx: &mut Transaction<'_>,
    minion: &MinionId,
    is_selected: impl Fn(KeyState) -> bool,
) -> Result<(), StoreError> {
    let mut records = key::denied_of(&tx.overlay, minion)?;
    records.extend(tx.index.keys.get(minion).cloned());
    for record in records.iter().filter(|record| is_selected(record.state)) {
        delete(tx, minion, &record.fingerprint())?;
    }
    Ok(())
}

/// Deletes a pending minion key whose expiry timer has fired. `subject` is the encoded minion id.
pub(super) fn expire_pending(tx: &mut Transaction<'_>, subject: &[u8]) {
    let minion = String::from_utf8_lossy(subject).parse::<MinionId>().ok();
    let existing = minion.and_then(|minion| tx.index.keys.get(&minion).cloned());
    let Some(record) = existing.filter(|existing| existing.state == KeyState::Pending) else {
        return;
    };
    remove(tx, &record);
    tx.effects.push(Effect::Key { record: Box::new(record), deleted: true });
}

/// Deletes a denied minion key whose expiry timer has fired. `subject` encodes the minion id and
/// the key's fingerprint.
///
/// Fails if the key's row cannot be read.
pub(super) fn expire_denied(tx: &mut Transaction<'_>, subject: &[u8]) -> Result<(), StoreError> {
    let Some(record) = key::denied_at(&tx.overlay, subject)? else { return Ok(()) };
    take_denied(tx, &record.minion, &record.fingerprint())?;
    tx.effects.push(Effect::Key { record: Box::new(record), deleted: true });
    Ok(())
}

/// Changes a minion key to `state` on behalf of `by`, stores it and notifies the rest of the
/// master. If the key is accepted for the first time, its minion gets an ordinal (a permanent
/// number).
pub(super) fn set_key_state(
    tx: &mut Transaction<'_>,
    record: &mut KeyRecord,
    state: KeyState,
    by: &str,
) -> Result<(), StoreError> {
    if state == KeyState::Accepted && record.ordinal.is_none() {
        record.ordinal = Some(assign_ordinal(tx, &record.minion)?);
    }

    // A key that is no longer pending does not expire.
    if record.state == KeyState::Pending {
        timeline::delete(
            &mut tx.overlay,
            TimerKind::PendingKey,
            record.submitted,
            record.minion.as_str().as_bytes(),
        );
    }

    record.state = state;
    record.cloned = None;
    record.decided = Some(tx.time);
    record.decided_by = Some(by.into());
    put(tx, record);
    tx.effects.push(Effect::Key { record: Box::new(record.clone()), deleted: false });

    if state == KeyState::Accepted {
        super::automation::cloud::handle_accepted_key(tx, &record.minion)?;
    }
    Ok(())
}

/// Assigns the next unused ordinal, a number that identifies an accepted minion, to `minion`
/// permanently.
fn assign_ordinal(tx: &mut Transaction<'_>, minion: &MinionId) -> Result<Ordinal, StoreError> {
    let ordinal = Ordinal(tx.index.next_ordinal);

    // Four billion accepted keys will never be reached, but the counter must not wrap around
    // either.
    let next = tx.index.next_ordinal.checked_add(1);
    tx.index.next_ordinal =
        next.ok_or_else(|| meta::bad_row(meta::NEXT_ORDINAL, "it has reached its maximum"))?;
    meta::put_number(&mut tx.overlay, meta::NEXT_ORDINAL, u64::from(tx.index.next_ordinal));
    minion::put(&mut tx.overlay, ordinal, &MinionRow { minion: minion.clone(), assigned: tx.time });
    tx.index.names.insert(ordinal, minion.clone());
    Ok(ordinal)
}

/// Stores a minion key that is not denied, in the table and in the in-memory index. Schedules its
/// expiry if it is pending.
pub(super) fn put(tx: &mut Transaction<'_>, record: &KeyRecord) {
    key::put(&mut tx.overlay, record);
    if record.state == KeyState::Pending {
        timeline::put(
            &mut tx.overlay,
            TimerKind::PendingKey,
            record.submitted,
            record.minion.as_str().as_bytes(),
        );
    }
    tx.index.put_key(record.clone());
}

/// Removes a minion key that is not denied from the table and the in-memory index, along with its
/// expiry timer.
fn remove(tx: &mut Transaction<'_>, record: &KeyRecord) {
    key::delete(&mut tx.overlay, &record.minion);
    if record.state == KeyState::Pending {
        timeline::delete(
            &mut tx.overlay,
            TimerKind::PendingKey,
            record.submitted,
            record.minion.as_str().as_bytes(),
        );
    }
    tx.index.remove_key(&record.minion);
}

/// Returns the time at which the key in `record` was denied: when another key displaced it, or else
/// when it was submitted.
fn denied_since(record: &KeyRecord) -> LogicalTime {
    record.decided.unwrap_or(record.submitted)
}

/// Stores a denied minion key and schedules its expiry.
fn put_denied(tx: &mut Transaction<'_>, record: &KeyRecord) {
    key::put_denied(&mut tx.overlay, record);
    let subject = key::denied_subject(&record.minion, &record.fingerprint());
    timeline::put(&mut tx.overlay, TimerKind::DeniedKey, denied_since(record), &subject);
}

/// Removes a denied minion key and its expiry timer. Returns the key, or `None` if there is no such
/// key.
pub(super) fn take_denied(
    tx: &mut Transaction<'_>,
    minion: &MinionId,
    fingerprint: &Fingerprint,
) -> Result<Option<KeyRecord>, StoreError> {
    let Some(record) = key::denied(&tx.overlay, minion, fingerprint)? else { return Ok(None) };
    key::delete_denied(&mut tx.overlay, minion, fingerprint);
    let subject = key::denied_subject(minion, fingerprint);
    timeline::delete(&mut tx.overlay, TimerKind::DeniedKey, denied_since(&record), &subject);
    Ok(Some(record))
}

/// Deletes the grains, labels, freezes and mine data of a minion whose key was deleted or replaced.
/// Open jobs stop waiting for the minion.
///
/// `ordinal` is the minion's number. Does nothing if it is `None`, which means that the key was
/// never accepted.
fn delete_minion_data(
    tx: &mut Transaction<'_>,
    ordinal: Option<Ordinal>,
) -> Result<(), StoreError> {
    let Some(ordinal) = ordinal else { return Ok(()) };

    // The minion's whole charge is released below, so no other account may be credited.
    super::quota::without_meter(tx, |tx| {
        facts::delete(&mut tx.overlay, ordinal);
        crate::table::minion_events::delete(&mut tx.overlay, ordinal);
        crate::table::scheduled_runs::delete(&mut tx.overlay, ordinal);
        crate::table::template_answers::delete(&mut tx.overlay, ordinal)?;
        crate::table::last_good::delete(&mut tx.overlay, &mut tx.index.hosts_by_revision, ordinal)?;
        super::packages::forget_minion(tx, ordinal)?;
        crate::table::health::delete(&mut tx.overlay, ordinal)
    })?;
    crate::table::pillar::delete_labels(&mut tx.overlay, ordinal);
    super::freeze::forget_minion(tx, ordinal);
    mine::delete(&mut tx.overlay, ordinal);
    super::quota::forget_minion(tx, ordinal)?;
    job::mark_unreachable(tx, ordinal)
}
