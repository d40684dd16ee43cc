//! Enrolment secrets, with which a minion gets its pending key accepted automatically. A secret is
//! either an enrolment token or a value of `autosign_grains`.
//!
//! A use is counted in the same log entry that accepts the key. One use therefore admits one
//! minion, no matter at how many masters it is tried. A secret can neither take a minion id away
//! from an accepted key nor undo a rejection. Anyone can submit a key, so a pending one gives way
//! to a token for exactly its id.

use super::access::TTL_MS_MAX;
use super::{ApplyError, Transaction, key, names};
use crate::clock::ClusterClock;
use crate::error::StoreError;
use crate::table::enrolment as table;
use crate::table::timeline::{self, TimerKind};
use crate::table::usable::UsableRows;
use saltern_model::audit::AuditTarget;
use saltern_model::enrolment::{
    Enrolment, EnrolmentCommand, EnrolmentRequest, SECRETS_PER_REQUEST_MAX,
};
use saltern_model::key::{KeyRecord, KeyState};
use saltern_model::refusal::{EnrolmentQuantity, KeyRefusal};
use saltern_wire::MinionId;
use saltern_wire::crypto::PublicKey;
use saltern_wire::enrolment::{EnrolmentProof, secret_id_of};
use saltern_wire::id::TokenId;
use saltern_wire::limits::{MINION_ID_BYTES_MAX, NAME_BYTES_MAX};
use std::time::Duration;

/// The maximum number of enrolment secrets, which get a minion's key accepted automatically. The
/// complete list must fit into one response.
const ENROLMENTS_MAX: usize = 10_000;

/// Applies a command that adds, redeems or revokes an enrolment secret, which gets a minion's key
/// accepted automatically. Returns the minion key that was accepted as a result, if any.
///
/// Fails if a new secret exceeds a limit, if a redeemed secret does not admit the minion, or if the
/// secret to revoke does not exist.
pub(super) fn apply(
    tx: &mut Transaction<'_>,
    command: &EnrolmentCommand,
) -> Result<Option<KeyRecord>, ApplyError> {
    match command {
        EnrolmentCommand::Allow(request) => add_enrolments(tx, request).map(|()| None),
        EnrolmentCommand::Redeem(minion, public_key, proof) => {
            redeem(tx, minion, public_key, proof)
        }
        EnrolmentCommand::Revoke(id) => {
            delete_enrolment(tx, *id)?.ok_or(KeyRefusal::EnrolmentNotFound { id: *id })?;
            Ok(None)
        }
    }
}

/// Returns the action and the target of `command` for the audit log. The ids of grain values are
/// left out, because a reader could use them to check guesses of the values.
pub(super) fn describe(command: &EnrolmentCommand) -> (&'static str, AuditTarget) {
    match command {
        EnrolmentCommand::Allow(EnrolmentRequest { keys, grain, minions, .. }) => {
            let minions = minions.clone();
            let target = match grain.clone() {
                Some(grain) => AuditTarget::EnrolmentGrain { minions, grain, count: keys.len() },
                None => AuditTarget::EnrolmentTokens {
                    minions,
                    ids: keys.iter().map(secret_id_of).collect(),
                },
            };
            ("enrolment.allow", target)
        }
        EnrolmentCommand::Revoke(id) => ("enrolment.revoke", AuditTarget::name(id)),
        EnrolmentCommand::Redeem(minion, ..) => ("key.enrol", AuditTarget::name(minion)),
    }
}

/// Stores an enrolment secret and its expiry timer, in the place of any secret with the same id.
///
/// Fails if the row of that secret cannot be read.
pub(super) fn put_enrolment(
    tx: &mut Transaction<'_>,
    enrolment: Enrolment,
) -> Result<(), StoreError> {
    delete_enrolment(tx, enrolment.id)?;
    if let Some(expires) = enrolment.expires {
        timeline::put(&mut tx.overlay, TimerKind::Enrolment, expires, &enrolment.id.0);
    }
    table::put(&mut tx.overlay, enrolment);
    Ok(())
}

/// Moves the expiry of each enrolment secret by the size that the jump in `clock` had when the
/// secret was created.
///
/// Fails if the secrets cannot be read.
pub(super) fn postpone_expiries(
    tx: &mut Transaction<'_>,
    clock: &ClusterClock,
) -> Result<(), StoreError> {
    for enrolment in table::all(&tx.overlay)? {
        let delay = clock.jump_at(enrolment.created);
        let expires = enrolment.expires.map(|expires| expires.plus(delay));
        if expires != enrolment.expires {
            put_enrolment(tx, Enrolment { expires, ..enrolment })?;
        }
    }
    Ok(())
}

/// Deletes an enrolment secret and its expiry timer. Returns the secret, or `None` if it did not
/// exist.
///
/// Fails if the secret's row cannot be read.
pub(super) fn delete_enrolment(
    tx: &mut Transaction<'_>,
    id: TokenId,
) -> Result<Option<Enrolment>, StoreError> {
    let Some(enrolment) = table::get(&tx.overlay, id)? else { return Ok(None) };
    table::delete(&mut tx.overlay, id);
    if let Some(expires) = enrolment.expires {
        timeline::delete(&mut tx.overlay, TimerKind::Enrolment, expires, &id.0);
    }
    Ok(Some(enrolment))
}

/// Deletes all enrolment secrets. A restored or recovered cluster needs this, because its state may
/// have missed their use or revocation.
///
/// Fails if the secrets cannot be read.
pub(super) fn delete_all_enrolments(tx: &mut Transaction<'_>) -> Result<(), StoreError> {
    for enrolment in table::all(&UsableRows::new(&tx.overlay))? {
        delete_enrolment(tx, enrolment.id)?;
    }
    Ok(())
}

/// Stores the enrolment secrets in `request`, replacing existing secrets with the same ids. A
/// minion that proves such a secret has its key accepted automatically. `keys` holds the secrets'
/// public keys.
///
/// Fails if the request exceeds a limit.
fn add_enrolments(tx: &mut Transaction<'_>, request: &EnrolmentRequest) -> Result<(), ApplyError> {
    let EnrolmentRequest { keys, grain, minions, uses, ttl_ms } = request;

    // Each row is a description, a value and a maximum. The value must be from 1 to the maximum. An
    // absent option counts as 1, so that it passes.
    let bounds = [
        (EnrolmentQuantity::Secrets, keys.len() as u64, SECRETS_PER_REQUEST_MAX as u64),
        (
            EnrolmentQuantity::AllSecrets,
            (table::all(&tx.overlay)?.len() + keys.len()) as u64,
            ENROLMENTS_MAX as u64,
        ),
        (EnrolmentQuantity::GlobBytes, minions.len() as u64, MINION_ID_BYTES_MAX as u64),
        (
            EnrolmentQuantity::GrainBytes,
            grain.as_ref().map_or(1, String::len) as u64,
            NAME_BYTES_MAX as u64,
        ),
        (EnrolmentQuantity::Uses, uses.unwrap_or(1).into(), u32::MAX.into()),
        (EnrolmentQuantity::LifetimeMs, ttl_ms.unwrap_or(1), TTL_MS_MAX),
    ];

    if let Some((quantity, count, max)) =
        bounds.into_iter().find(|(_, count, max)| !(1..=*max).contains(count))
    {
        return Err(KeyRefusal::InvalidEnrolment { quantity, count, max }.into());
    }

    let expires = ttl_ms.map(|ttl_ms| tx.time.plus(Duration::from_millis(ttl_ms)));
    for key in keys {
        let id = secret_id_of(key);
        let grain = grain.clone();
        let minions = minions.clone();
        put_enrolment(
            tx,
            Enrolment { id, key: *key, grain, minions, uses: *uses, created: tx.time, expires },
        )?;
    }

    Ok(())
}

/// Accepts `public_key` for `minion` if `proof` shows that the minion has a valid enrolment secret,
/// and counts one use of that secret. A token for exactly this id also admits a key that is not
/// pending, and deletes the pending one.
///
/// Fails if the secret does not admit the key, or if the id has an accepted or rejected key.
fn redeem(
    tx: &mut Transaction<'_>,
    minion: &MinionId,
    public_key: &PublicKey,
    proof: &EnrolmentProof,
) -> Result<Option<KeyRecord>, ApplyError> {
    let current = tx.index.keys.get(minion);
    let is_undecided = current.is_none_or(|record| record.state == KeyState::Pending);
    let is_current = current.is_some_and(|record| record.public_key == *public_key);

    // The key need not be among the denied ones, because a stranger can fill that list.
    let Some(enrolment) = table::get(&tx.overlay, proof.id)?.filter(|enrolment| {
        let time = tx.index.clock.time_for(enrolment.created, tx.time);
        is_undecided
            && (is_current || enrolment.is_token_for(minion))
            && enrolment.admits(minion, public_key, proof, time)
    }) else {
        return Err(KeyRefusal::NotEnrolled { minion: minion.clone() }.into());
    };

    key::check_spellings(tx.index, [minion])?;
    if !is_current && super::automation::cloud::was_just_destroyed(tx, minion)? {
        return Err(KeyRefusal::MachineDestroyed { minion: minion.clone() }.into());
    }

    let accepted_by = match &enrolment.grain {
        Some(grain) => names::autosign_grain(grain),
        None => names::enrolment_token(enrolment.id),
    };

    // The last use deletes the secret. A secret without a count has unlimited uses.
    match enrolment.uses {
        Some(..=1) => drop(delete_enrolment(tx, enrolment.id)?),
        Some(uses) => table::put(&mut tx.overlay, Enrolment { uses: Some(uses - 1), ..enrolment }),
        None => {}
    }

    if is_current {
        return Ok(key::accept(tx, minion, &public_key.fingerprint(), &accepted_by)?);
    }

    let mut record = KeyRecord::pending(minion.clone(), *public_key, tx.time);
    key::delete_keys_of(tx, minion, |state| state == KeyState::Pending)?;
    key::take_denied(tx, minion, &record.fingerprint())?;
    key::set_key_state(tx, &mut record, KeyState::Accepted, &accepted_by)?;
    Ok(Some(record))
}
