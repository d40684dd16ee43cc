//! Enrolment tokens and `autosign_grains`: secrets that accept a pending key.
//!
//! **Invariants.** A use is counted in the entry that accepts the key, so one use lets one minion
//! in, at however many masters it is tried. No secret takes an id from another key, or undoes a
//! rejection.

use super::access::TTL_MS_MAX;
use super::{Stop, Tx, key};
use crate::command::CommandError;
use crate::error::StoreError;
use crate::table::enrolment as table;
use crate::table::timeline::{self, Due};
use saltern_wire::MinionId;
use saltern_wire::access::TokenId;
use saltern_wire::enrolment::{
    Enrolment, EnrolmentCommand, EnrolmentRequest, Proof, SECRETS_PER_REQUEST_MAX, id_of,
};
use saltern_wire::key::{KeyRecord, KeyState};
use saltern_wire::limits::{MINION_ID_BYTES_MAX, NAME_BYTES_MAX};
use std::time::Duration;

/// Most secrets at a time: their list is one answer.
const ENROLMENTS_MAX: usize = 10_000;

/// The key that was accepted, if any.
pub(super) fn apply(
    tx: &mut Tx<'_>,
    command: &EnrolmentCommand,
) -> Result<Option<KeyRecord>, Stop> {
    match command {
        EnrolmentCommand::Allow(request) => allow(tx, request).map(|()| None),
        EnrolmentCommand::Redeem(minion, proof) => redeem(tx, minion, proof),
        EnrolmentCommand::Revoke(id) => {
            let gone = || {
                format!(
                    "there is no enrolment {id}: `saltern enrolment list` shows those there are"
                )
            };
            forget(tx, *id)?.ok_or_else(|| CommandError::NotFound(gone()))?;
            Ok(None)
        }
    }
}

/// Action and target for the audit log. It names no id of a grain's value, against which a reader
/// could check guesses.
pub(super) fn describe(command: &EnrolmentCommand) -> (&'static str, String) {
    match command {
        EnrolmentCommand::Allow(EnrolmentRequest { keys, grain, minions, .. }) => {
            let what = match grain {
                Some(grain) => format!("{} values of the grain {grain}", keys.len()),
                None => keys
                    .iter()
                    .map(|key| format!("token {}", id_of(key)))
                    .collect::<Vec<_>>()
                    .join(", "),
            };
            ("enrolment.allow", format!("for {minions}: {what}"))
        }
        EnrolmentCommand::Revoke(id) => ("enrolment.revoke", id.to_string()),
        EnrolmentCommand::Redeem(minion, _) => ("key.enrol", minion.to_string()),
    }
}

/// Removes one, and gives it.
pub(super) fn forget(tx: &mut Tx<'_>, id: TokenId) -> Result<Option<Enrolment>, StoreError> {
    let Some(held) = table::get(&tx.over, id)? else { return Ok(None) };
    table::delete(&mut tx.over, id);
    if let Some(expires) = held.expires {
        timeline::delete(&mut tx.over, Due::Enrolment, expires, &id.0);
    }
    Ok(Some(held))
}

/// Ends all of them: a restored or recovered truth may have missed their use or their revocation.
pub(super) fn forget_all(tx: &mut Tx<'_>) -> Result<(), StoreError> {
    table::all(&tx.over)?.iter().try_for_each(|held| forget(tx, held.id).map(drop))
}

fn allow(tx: &mut Tx<'_>, request: &EnrolmentRequest) -> Result<(), Stop> {
    let EnrolmentRequest { keys, grain, minions, uses, ttl_ms } = request;
    let bounds = [
        ("secrets", keys.len() as u64, SECRETS_PER_REQUEST_MAX as u64),
        (
            "secrets with those before it",
            (table::all(&tx.over)?.len() + keys.len()) as u64,
            ENROLMENTS_MAX as u64,
        ),
        ("bytes in its glob of minions", minions.len() as u64, MINION_ID_BYTES_MAX as u64),
        (
            "bytes in its grain's name",
            grain.as_ref().map_or(1, String::len) as u64,
            NAME_BYTES_MAX as u64,
        ),
        ("uses", uses.unwrap_or(1).into(), u32::MAX.into()),
        ("ms to live", ttl_ms.unwrap_or(1), TTL_MS_MAX),
    ];

    if let Some((what, count, max)) =
        bounds.into_iter().find(|(_, count, max)| !(1..=*max).contains(count))
    {
        return Err(CommandError::Invalid(format!(
            "the enrolment has {count} {what}: give it 1 to {max}"
        ))
        .into());
    }

    let expires = ttl_ms.map(|ttl_ms| tx.time.plus(Duration::from_millis(ttl_ms)));
    for key in keys {
        let id = id_of(key);
        let grain = grain.clone();
        let minions = minions.clone();
        forget(tx, id)?;
        table::put(&mut tx.over, Enrolment { id, key: *key, grain, minions, uses: *uses, expires });
        if let Some(expires) = expires {
            timeline::put(&mut tx.over, Due::Enrolment, expires, &id.0);
        }
    }

    Ok(())
}

fn redeem(tx: &mut Tx<'_>, minion: &MinionId, proof: &Proof) -> Result<Option<KeyRecord>, Stop> {
    let pending = tx
        .index
        .keys
        .get(minion)
        .filter(|held| held.state == KeyState::Pending)
        .map(|held| held.public_key);

    let found = table::get(&tx.over, proof.id)?.zip(pending);
    let Some((held, key)) = found.filter(|(held, key)| held.admits(minion, key, proof, tx.time))
    else {
        return Err(CommandError::Token(format!(
            "{minion} has no pending key that this secret lets in"
        ))
        .into());
    };

    let by = match &held.grain {
        Some(grain) => format!("autosign_grains {grain}"),
        None => format!("enrolment token {}", held.id),
    };
    match held.uses {
        Some(..=1) => drop(forget(tx, held.id)?),
        Some(uses) => table::put(&mut tx.over, Enrolment { uses: Some(uses - 1), ..held }),
        None => {}
    }

    Ok(key::accept(tx, minion, &key.fingerprint(), &by)?)
}
