//! Rotation of the state secret, and which masters hold the CA's key.
//!
//! The truth holds numbers and what is sealed, never a secret. `wanted` is above `epoch` while a
//! rotation is due or under way. A master that leaves raises `wanted` by one, whatever it is: a
//! secret that was handed out before, and may have reached the one that left, never comes into
//! force. The next secret is first committed to ([`DrawnSecret`]), and then put in force.
//!
//! The CA's key is shared among the voters ([`saltern_wire::crypto::threshold`]). Which shares are
//! to be dealt, by whom and to whom, is decided here, so that a dealer gives parts of nothing else.

use super::{Stop, Tx};
use crate::command::{CommandError, Reply, SecretCommand};
use crate::error::StoreError;
use crate::secret::DrawnSecret;
use crate::table::{master, meta};
use saltern_wire::MasterId;
use saltern_wire::crypto::PublicKey;
use saltern_wire::crypto::threshold::{
    Accusation, Custody, DealerCommitment, Holders, Sharing, public_share,
};
use saltern_wire::master::Role;
use std::collections::BTreeSet;

/// Longest check of a state secret: a few bytes, a nonce, a tag, and at worst a former key with its
/// name for each secret.
const CHECK_BYTES_MAX: usize = 1024 + 64 * saltern_wire::limits::SECRETS_MAX;

pub(super) fn apply(tx: &mut Tx<'_>, command: &SecretCommand) -> Result<Reply, Stop> {
    let held = meta::secrets(&tx.over)?;
    match command {
        SecretCommand::Want { epoch } => {
            if *epoch == held.epoch && held.wanted <= held.epoch {
                meta::put_secrets(
                    &mut tx.over,
                    meta::SecretsRow { wanted: held.epoch + 1, ..held },
                );
            }
            Ok(Reply::Done)
        }
        SecretCommand::Draw(drawn) => draw(tx, held, drawn),
        SecretCommand::Rotate { epoch, secret_check } => rotate(tx, held, *epoch, secret_check),
        SecretCommand::Share { dealers, holders, number, commitments } => {
            share(tx, Sharing::new(*number, dealers.clone(), holders.clone()), commitments)
        }
        SecretCommand::Accuse(accusation) => accuse(tx, *accusation),
        SecretCommand::Shared { holders } => shared(tx, holders),
    }
}

fn draw(tx: &mut Tx<'_>, held: meta::SecretsRow, drawn: &DrawnSecret) -> Result<Reply, Stop> {
    let epoch = drawn.epoch;
    if epoch != held.epoch + 1 || epoch > held.wanted {
        let cause = format!(
            "the state secret {} is in force, and {epoch} is not wanted as its successor",
            held.epoch
        );
        return Err(CommandError::Conflict(cause).into());
    }

    if drawn.secret_check.is_empty() || drawn.secret_check.len() > CHECK_BYTES_MAX {
        let found = drawn.secret_check.len();
        let cause = format!(
            "the check of a state secret has 1 to {CHECK_BYTES_MAX} bytes, this one {found}"
        );
        return Err(CommandError::Invalid(cause).into());
    }

    if !drawn.is_signed_for(&super::master::held(tx)?) {
        let cause = format!(
            "the state secret {epoch} is not signed by a master of the current master list: \
             draw it again"
        );
        return Err(CommandError::Conflict(cause).into());
    }

    meta::put_secrets(&mut tx.over, meta::SecretsRow { drawn: Some(drawn.clone()), ..held });
    Ok(Reply::Done)
}

fn rotate(
    tx: &mut Tx<'_>,
    held: meta::SecretsRow,
    epoch: u64,
    secret_check: &[u8],
) -> Result<Reply, Stop> {
    let Some(drawn) =
        held.drawn.filter(|drawn| drawn.epoch == epoch && drawn.secret_check == secret_check)
    else {
        let cause = format!(
            "this state secret {epoch} is not the one that the log has committed to: draw it again"
        );
        return Err(CommandError::Conflict(cause).into());
    };

    let mut ca = tx.index.ca.clone().ok_or_else(super::master::not_bootstrapped)?;
    ca.secret_check = drawn.secret_check;
    meta::put_ca(&mut tx.over, &ca);
    tx.index.ca = Some(ca);

    meta::put_secrets(&mut tx.over, meta::SecretsRow { epoch, wanted: held.wanted, drawn: None });
    end_tokens(tx)?;
    Ok(Reply::Done)
}

/// Drops the commitment to the next secret, because a master that is no longer trusted may know
/// that secret.
pub(super) fn forget_drawn(tx: &mut Tx<'_>) -> Result<(), StoreError> {
    let held = meta::secrets(&tx.over)?;
    if held.drawn.is_some() {
        meta::put_secrets(&mut tx.over, meta::SecretsRow { drawn: None, ..held });
    }
    Ok(())
}

/// All of the CA's key is with one master: the first master, or the one that carries the truth on
/// alone.
pub(super) fn hold_alone(
    tx: &mut Tx<'_>,
    holder: MasterId,
    ca: PublicKey,
) -> Result<(), StoreError> {
    let number = meta::ca_custody(&tx.over)?.map_or(1, |held| held.next_number());
    let row = Custody::of(Holders::alone(number, holder, ca));
    meta::put_ca_custody(&mut tx.over, &row);
    Ok(())
}

fn ca_custody(tx: &Tx<'_>) -> Result<Custody, Stop> {
    let missing =
        || CommandError::NotFound("there is no cluster yet; run `saltern-master init`".into());
    Ok(meta::ca_custody(&tx.over)?.ok_or_else(missing)?)
}

fn share(
    tx: &mut Tx<'_>,
    sharing: Sharing,
    commitments: &[DealerCommitment],
) -> Result<Reply, Stop> {
    let held = ca_custody(tx)?;
    let Sharing { number, dealers, holders, threshold } = &sharing;
    let dealing: BTreeSet<_> = dealers.iter().collect();
    let holding: BTreeSet<_> = holders.iter().collect();

    let fit = dealing.len() == dealers.len()
        && dealing.iter().all(|dealer| held.holders.contains(**dealer));
    if !fit || dealers.len() != usize::from(held.holders.threshold) {
        let cause = format!(
            "the CA's key is held by others now: {} of them deal it out",
            held.holders.threshold
        );
        return Err(CommandError::Conflict(cause).into());
    }

    let master_list = super::master::held(tx)?;
    let listed = holding.len() == holders.len()
        && holding.iter().all(|holder| master_list.master(**holder).is_some());
    if !listed || holders.is_empty() {
        return Err(CommandError::Invalid(
            "the CA's key is held by masters of the master list only, each once".into(),
        )
        .into());
    }

    // Holders leave by a master list, which a majority signs and the audit log shows, and not on
    // the leader's word alone.
    let stays = |holder: MasterId| {
        master_list.master(holder).is_some_and(|record| record.role == Role::Voter)
    };
    let staying = held.holders.shares.iter().filter(|(holder, _)| stays(*holder)).count();
    if usize::from(*threshold) <= staying / 2 {
        let cause = format!(
            "{threshold} masters would sign with the CA's key while the master list lists \
             {staying} of its holders as voters: remove or demote masters first"
        );
        return Err(CommandError::Conflict(cause).into());
    }

    if *number != held.next_number() {
        let cause = format!(
            "the next sharing of the CA's key has the number {}, not {number}",
            held.next_number()
        );
        return Err(CommandError::Conflict(cause).into());
    }

    for (at, dealer) in dealers.iter().enumerate() {
        if !commitments
            .get(at)
            .is_some_and(|commitment| commitment.fits_share(*dealer, &held.holders, &sharing))
        {
            let cause =
                format!("the sharing has no commitment that fits the share of the dealer {dealer}");
            return Err(CommandError::Invalid(cause).into());
        }
    }

    let commitments = commitments[..dealers.len()].to_vec();
    meta::put_ca_custody(&mut tx.over, &Custody { sharing: Some(sharing), commitments, ..held });
    Ok(Reply::Done)
}

fn accuse(tx: &mut Tx<'_>, accusation: Accusation) -> Result<Reply, Stop> {
    let mut held = ca_custody(tx)?;
    if !held.holders.contains(accusation.dealer) {
        let cause = format!(
            "master {} holds no share of the CA's key, so it has not dealt",
            accusation.dealer
        );
        return Err(CommandError::Conflict(cause).into());
    }

    // One report for each holder bounds the row.
    held.accusations.retain(|earlier| {
        earlier.dealer != accusation.dealer && held.holders.contains(earlier.dealer)
    });
    held.accusations.push(accusation);
    meta::put_ca_custody(&mut tx.over, &held);
    Ok(Reply::Done)
}

fn shared(tx: &mut Tx<'_>, holders: &Holders) -> Result<Reply, Stop> {
    let held = ca_custody(tx)?;
    let Some(sharing) = held.sharing.filter(|sharing| sharing.number == holders.number) else {
        let cause = format!(
            "the sharing {} of the CA's key is over, or was replaced by another one",
            holders.number
        );
        return Err(CommandError::Conflict(cause).into());
    };

    let ids: BTreeSet<_> = holders.shares.iter().map(|(holder, _)| *holder).collect();
    let fit = ids.len() == holders.shares.len()
        && ids.iter().all(|holder| sharing.holders.contains(holder));
    let ca = tx.index.ca.as_ref().map(|ca| ca.public_key);
    let made_up = ca.is_some_and(|ca| holders.fit(&ca).is_ok());

    let as_committed = || {
        holders
            .shares
            .iter()
            .all(|(holder, public)| public_share(&held.commitments, *holder) == Ok(*public))
    };

    if !fit || holders.threshold != sharing.threshold || !made_up || !as_committed() {
        return Err(CommandError::Invalid(
            "these are not the shares of the CA's key that were to be dealt".into(),
        )
        .into());
    }

    meta::put_ca_custody(
        &mut tx.over,
        &Custody { accusations: held.accusations, ..Custody::of(holders.clone()) },
    );
    Ok(Reply::Done)
}

/// A master has left: the secret that it knows is to go, and so is one that it may have been
/// handed.
pub(super) fn want_anew(tx: &mut Tx<'_>) -> Result<(), Stop> {
    let held = meta::secrets(&tx.over)?;
    meta::put_secrets(
        &mut tx.over,
        meta::SecretsRow { wanted: held.wanted.max(held.epoch) + 1, drawn: None, ..held },
    );
    Ok(())
}

/// The secrets of join tokens are derived from the state secret: a master that left could work out
/// those that are still good.
fn end_tokens(tx: &mut Tx<'_>) -> Result<(), Stop> {
    for (secret_hash, expires) in master::all_tokens(&tx.over)? {
        super::master::forget_token(tx, expires, &secret_hash);
    }
    Ok(())
}
