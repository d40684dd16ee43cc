//! Rotates the state secret, and tracks which masters hold shares of the CA's key.
//!
//! The *state secret* is a secret that all masters share, and its successive versions are numbered
//! by *epoch*. The replicated state holds only these numbers and encrypted data, never a secret
//! itself. While a rotation is due or in progress, the `wanted` epoch is higher than the current
//! `epoch`. A rotation has two steps. The log first commits to the next secret ([`DrawnSecret`]),
//! and a later command activates it.
//!
//! Removing a master always raises `wanted` by one, even during a rotation. A secret that was
//! distributed earlier, and may have reached the removed master, thus never becomes active.
//!
//! The CA's key is split among the voters ([`saltern_wire::crypto::threshold`]). In a *sharing*,
//! some current holders (the *dealers*) distribute new shares. The log decides who deals which
//! shares to whom, so that a dealer never hands out anything else.

use super::{ApplyError, Transaction};
use crate::command::{Reply, SecretCommand};
use crate::error::StoreError;
use crate::secret::DrawnSecret;
use crate::table::meta;
use saltern_model::refusal::{MasterRefusal, SecretRefusal};
use saltern_wire::MasterId;
use saltern_wire::crypto::PublicKey;
use saltern_wire::crypto::threshold::{
    Accusation, Custody, DealerCommitment, Holders, Sharing, public_share,
};
use saltern_wire::master::Role;
use std::collections::BTreeSet;

/// The maximum size, in bytes, of the check value with which a master verifies its copy of the
/// state secret (the secret that all masters share).
///
/// The check value is data encrypted with that secret. It has a few bytes, a nonce and a tag, and
/// at worst one former encryption key with its name for each pillar secret.
const CHECK_BYTES_MAX: usize = 1024 + 64 * saltern_wire::limits::SECRETS_MAX;

/// Applies one step of rotating the state secret (the secret that all masters share), or of
/// splitting the CA's private key among masters again.
///
/// Fails if the step is invalid or does not match the rotation or split that is in progress.
pub(super) fn apply(
    tx: &mut Transaction<'_>,
    command: &SecretCommand,
) -> Result<Reply, ApplyError> {
    let secrets = meta::secrets(&tx.overlay)?;
    match command {
        SecretCommand::Want { epoch } => {
            // Ignore the request if it is outdated or a rotation is already due.
            if *epoch == secrets.epoch && secrets.wanted <= secrets.epoch {
                meta::put_secrets(
                    &mut tx.overlay,
                    meta::SecretsRow { wanted: secrets.epoch + 1, ..secrets },
                );
            }
            Ok(Reply::Done)
        }
        SecretCommand::Draw(drawn) => commit_to_next_secret(tx, secrets, drawn),
        SecretCommand::Rotate { epoch, secret_check } => rotate(tx, secrets, *epoch, secret_check),
        SecretCommand::Share { dealers, holders, number, commitments } => {
            begin_sharing(tx, Sharing::new(*number, dealers.clone(), holders.clone()), commitments)
        }
        SecretCommand::Accuse(accusation) => record_accusation(tx, *accusation),
        SecretCommand::Shared { holders } => complete_sharing(tx, holders),
    }
}

/// Records a commitment to `drawn`, a newly generated version of the secret that all masters share,
/// without activating it.
///
/// Fails unless a rotation is due, `drawn` has the next version number (epoch), its check value has
/// a valid size, and a master in the current master list has signed it.
fn commit_to_next_secret(
    tx: &mut Transaction<'_>,
    secrets: meta::SecretsRow,
    drawn: &DrawnSecret,
) -> Result<Reply, ApplyError> {
    let epoch = drawn.epoch;
    if epoch != secrets.epoch + 1 || epoch > secrets.wanted {
        return Err(SecretRefusal::KeyNotRequested { current: secrets.epoch, epoch }.into());
    }

    if drawn.secret_check.is_empty() || drawn.secret_check.len() > CHECK_BYTES_MAX {
        return Err(SecretRefusal::InvalidKeyCheck {
            bytes: drawn.secret_check.len(),
            max: CHECK_BYTES_MAX,
        }
        .into());
    }

    if !drawn.is_signed_for(&super::master::current_master_list(tx)?) {
        return Err(SecretRefusal::KeyNotSigned { epoch }.into());
    }

    meta::put_secrets(&mut tx.overlay, meta::SecretsRow { drawn: Some(drawn.clone()), ..secrets });
    Ok(Reply::Done)
}

/// Activates version `epoch` of the secret that all masters share, and deletes all join tokens
/// because they derive from the old secret.
///
/// `secret_check` is the value with which masters verify their copy of the secret. Fails with
/// `Conflict` unless an earlier command announced exactly this `epoch` and `secret_check`.
fn rotate(
    tx: &mut Transaction<'_>,
    secrets: meta::SecretsRow,
    epoch: u64,
    secret_check: &[u8],
) -> Result<Reply, ApplyError> {
    let Some(drawn) =
        secrets.drawn.filter(|drawn| drawn.epoch == epoch && drawn.secret_check == secret_check)
    else {
        return Err(SecretRefusal::KeyNotAnnounced { epoch }.into());
    };

    let mut ca = tx.index.ca.clone().ok_or_else(super::master::not_bootstrapped)?;
    ca.secret_check = drawn.secret_check;
    meta::put_ca(&mut tx.overlay, &ca);
    tx.index.ca = Some(ca);

    meta::put_secrets(
        &mut tx.overlay,
        meta::SecretsRow { epoch, wanted: secrets.wanted, drawn: None },
    );

    // Join tokens are derived from the secret, so a removed master could compute them.
    super::master::delete_all_join_tokens(tx)?;
    Ok(Reply::Done)
}

/// Cancels the announced next version of the secret that all masters share, because a master that
/// is no longer trusted may know that version.
///
/// Fails if the row of secrets cannot be read.
pub(super) fn discard_next_secret(tx: &mut Transaction<'_>) -> Result<(), StoreError> {
    let secrets = meta::secrets(&tx.overlay)?;
    if secrets.drawn.is_some() {
        meta::put_secrets(&mut tx.overlay, meta::SecretsRow { drawn: None, ..secrets });
    }
    Ok(())
}

/// Records that the master `holder` alone holds the entire key of the CA `ca`. This is the case
/// after bootstrapping a cluster or forcing a new one.
///
/// Fails if the current record of holders cannot be read.
pub(super) fn set_sole_ca_holder(
    tx: &mut Transaction<'_>,
    holder: MasterId,
    ca: PublicKey,
) -> Result<(), StoreError> {
    let number = meta::ca_custody(&tx.overlay)?.map_or(1, |custody| custody.next_number());
    let row = Custody::new(Holders::single(number, holder, ca));
    meta::put_ca_custody(&mut tx.overlay, &row);
    Ok(())
}

/// Returns the record of which masters hold the CA's key. Fails if there is no cluster yet.
fn ca_custody(tx: &Transaction<'_>) -> Result<Custody, ApplyError> {
    Ok(meta::ca_custody(&tx.overlay)?.ok_or(MasterRefusal::NotInitialised)?)
}

/// Starts splitting the CA's private key among a new set of masters, as `sharing` describes. Some
/// current holders (the dealers) distribute shares to the new holders.
///
/// `commitments` has one cryptographic commitment per dealer, in the order of the dealers. Fails if
/// the dealers, holders, threshold, sequence number or commitments are not acceptable.
fn begin_sharing(
    tx: &mut Transaction<'_>,
    sharing: Sharing,
    commitments: &[DealerCommitment],
) -> Result<Reply, ApplyError> {
    let custody = ca_custody(tx)?;
    let Sharing { number, dealers, holders, threshold } = &sharing;
    let distinct_dealers: BTreeSet<_> = dealers.iter().collect();
    let distinct_holders: BTreeSet<_> = holders.iter().collect();

    // The dealers must be distinct current holders, exactly as many as the threshold requires.
    let dealers_are_holders = distinct_dealers.len() == dealers.len()
        && distinct_dealers.iter().all(|dealer| custody.holders.contains(**dealer));
    if !dealers_are_holders || dealers.len() != usize::from(custody.holders.threshold) {
        return Err(SecretRefusal::WrongDealers { threshold: custody.holders.threshold }.into());
    }

    // The new holders must be distinct masters from the master list.
    let master_list = super::master::current_master_list(tx)?;
    let holders_are_listed = distinct_holders.len() == holders.len()
        && distinct_holders.iter().all(|holder| master_list.master(**holder).is_some());
    if !holders_are_listed || holders.is_empty() {
        return Err(SecretRefusal::WrongHolders.into());
    }

    // The new threshold must exceed half of the current holders that are still voters. The leader
    // alone thus cannot sideline holders. That takes a new master list, which a majority signs and
    // the audit log shows.
    let is_voter = |holder: MasterId| {
        master_list.master(holder).is_some_and(|record| record.role == Role::Voter)
    };
    let voting_holders =
        custody.holders.shares.iter().filter(|(holder, _)| is_voter(*holder)).count();
    if usize::from(*threshold) <= voting_holders / 2 {
        return Err(SecretRefusal::ThresholdTooLow {
            threshold: *threshold,
            voters: voting_holders,
        }
        .into());
    }

    if *number != custody.next_number() {
        return Err(
            SecretRefusal::WrongRound { round: *number, next: custody.next_number() }.into()
        );
    }

    // Each dealer must have committed to dealing its own share.
    for (position, dealer) in dealers.iter().enumerate() {
        if !commitments
            .get(position)
            .is_some_and(|commitment| commitment.matches_share(*dealer, &custody.holders, &sharing))
        {
            return Err(SecretRefusal::InvalidProof { master: *dealer }.into());
        }
    }

    let commitments = commitments[..dealers.len()].to_vec();
    meta::put_ca_custody(
        &mut tx.overlay,
        &Custody { sharing: Some(sharing), commitments, ..custody },
    );
    Ok(Reply::Done)
}

/// Records a master's report that another master (the dealer) sent it a wrong part of a new share
/// of the CA's private key. Fails with `Conflict` if the accused master holds no share.
fn record_accusation(
    tx: &mut Transaction<'_>,
    accusation: Accusation,
) -> Result<Reply, ApplyError> {
    let mut custody = ca_custody(tx)?;
    if !custody.holders.contains(accusation.dealer) {
        return Err(SecretRefusal::AccusedHoldsNoShare { master: accusation.dealer }.into());
    }

    // Keep only the latest report per current holder, so that the row stays bounded.
    custody.accusations.retain(|earlier| {
        earlier.dealer != accusation.dealer && custody.holders.contains(earlier.dealer)
    });
    custody.accusations.push(accusation);
    meta::put_ca_custody(&mut tx.overlay, &custody);
    Ok(Reply::Done)
}

/// Completes the redistribution of the shares of the CA's private key, and records `holders` as the
/// masters that now hold them.
///
/// Fails if that redistribution is no longer in progress, or if the shares do not match what was
/// planned.
fn complete_sharing(tx: &mut Transaction<'_>, holders: &Holders) -> Result<Reply, ApplyError> {
    let custody = ca_custody(tx)?;
    let Some(sharing) = custody.sharing.filter(|sharing| sharing.number == holders.number) else {
        return Err(SecretRefusal::RoundOver { round: holders.number }.into());
    };

    // The holders must be distinct and planned for this sharing. Their shares must combine to the
    // CA's key and match the dealers' commitments.
    let ids: BTreeSet<_> = holders.shares.iter().map(|(holder, _)| *holder).collect();
    let holders_are_planned = ids.len() == holders.shares.len()
        && ids.iter().all(|holder| sharing.holders.contains(holder));
    let ca = tx.index.ca.as_ref().map(|ca| ca.public_key);
    let combine_to_ca = ca.is_some_and(|ca| holders.check_shares_of(&ca).is_ok());

    let match_commitments = || {
        holders
            .shares
            .iter()
            .all(|(holder, public)| public_share(&custody.commitments, *holder) == Ok(*public))
    };

    if !holders_are_planned
        || holders.threshold != sharing.threshold
        || !combine_to_ca
        || !match_commitments()
    {
        return Err(SecretRefusal::WrongShares.into());
    }

    meta::put_ca_custody(
        &mut tx.overlay,
        &Custody { accusations: custody.accusations, ..Custody::new(holders.clone()) },
    );
    Ok(Reply::Done)
}

/// Requests a rotation of the secret that all masters share, because a master was removed. Also
/// discards the next version of the secret, which that master may already have received.
///
/// Fails if the row of secrets cannot be read.
pub(super) fn request_rotation(tx: &mut Transaction<'_>) -> Result<(), ApplyError> {
    let secrets = meta::secrets(&tx.overlay)?;
    meta::put_secrets(
        &mut tx.overlay,
        meta::SecretsRow { wanted: secrets.wanted.max(secrets.epoch) + 1, drawn: None, ..secrets },
    );
    Ok(())
}
