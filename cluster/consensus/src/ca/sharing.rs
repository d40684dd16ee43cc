//! Deals shares of the CA's key to the voters.
//!
//! ```text
//!   leader ─ Share { dealers, holders } is committed
//!          ─ FormShare ─▶ each new holder ─ DealPart ─▶ each dealer      its part, over mutual TLS
//!                                         ─ adds up, keeps its share on disk ─▶ its public half
//!          ─ Shared { holders } is committed ─▶ every master erases older shares
//! ```
//!
//! **Invariants.** Who deals to whom is read in the log, not in a message. Before a sharing is in force, as many of its holders as
//! sign together have their shares on disk. Cut short at any step, the shares in force are the ones of before, and the leader's
//! next sweep begins another sharing. A dealer gives parts only if the holders are the voters, as it knows them itself.

use super::signing::{custody, told};
use crate::mesh::message::{Channel, Request, Response};
use crate::pki::ring::{Hidden, Keyring};
use crate::pki::signer::in_place;
use crate::truth::{Lane, Truth};
use saltern_store::command::{Command, SecretCommand};
use saltern_wire::MasterId;
use saltern_wire::crypto::PublicKey;
use saltern_wire::crypto::threshold::{Custody, Holders, Share, Sharing};
use saltern_wire::master::{Role, majority};
use saltern_wire::planted::{self, Planted};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use zeroize::Zeroizing;

/// How long a holder may take to gather its parts.
const FORM_WITHIN: Duration = Duration::from_secs(5);

/// How long a dealer may take to give one.
const DEAL_WITHIN: Duration = Duration::from_secs(3);

/// How long it may take to make sure of what was decided.
const CONFIRM_WITHIN: Duration = Duration::from_secs(2);

/// Whether the key is to be shared out anew: a holder is not `wanted`, a wanted master answers and has no share (or has `lost`
/// it), or more masters have to sign than a majority of the wanted ones.
fn is_due(
    holders: &Holders,
    wanted: &BTreeSet<MasterId>,
    reachable: &BTreeSet<MasterId>,
    lost: &BTreeSet<MasterId>,
) -> bool {
    let surplus = holders.shares.iter().any(|(holder, _)| !wanted.contains(holder));
    let lacking = wanted.intersection(reachable).any(|id| !holders.contains(*id) || lost.contains(id));
    !wanted.is_empty() && (surplus || lacking || usize::from(holders.threshold) > majority(wanted.len()))
}

/// Whether `holders` are the `voters` of the group, give or take changes toward the voters that the directory has `listed`.
fn is_called_for(holders: &[MasterId], voters: &BTreeSet<MasterId>, listed: &BTreeSet<MasterId>) -> bool {
    voters.intersection(listed).all(|voter| holders.contains(voter))
        && holders.iter().all(|holder| voters.contains(holder) || listed.contains(holder))
}

/// Has exactly those of `voters` hold shares that are in the directory, as far as they answer. Call it at the leader.
pub async fn share_among(truth: &Truth, voters: &BTreeSet<MasterId>) -> Result<(), String> {
    let (reachable, directory) = (truth.reachable(), in_place(truth.tables())?);
    let wanted: BTreeSet<MasterId> = voters.iter().copied().filter(|id| directory.master(*id).is_some()).collect();
    let lost = |held: &Holders| -> BTreeSet<MasterId> {
        reachable.iter().copied().filter(|id| truth.signer().lost_share(*id) == Some(held.number)).collect()
    };
    let held = custody(truth)?.holders;
    if !is_due(&held, &wanted, &reachable, &lost(&held)) {
        return Ok(());
    }
    truth.confirm(CONFIRM_WITHIN).await.map_err(|error| error.to_string())?;
    let held = custody(truth)?.holders;
    let lost = lost(&held);
    if !is_due(&held, &wanted, &reachable, &lost) {
        return Ok(());
    }
    let need = usize::from(held.threshold);
    let mut dealers: Vec<MasterId> = held.shares.iter().map(|(holder, _)| *holder).collect();
    dealers.retain(|holder| reachable.contains(holder) && !lost.contains(holder));
    // Prefer dealers that stay: a leaving master may be gone in a moment.
    dealers.sort_by_key(|dealer| (!wanted.contains(dealer), *dealer));
    dealers.truncate(need);
    if dealers.len() < need {
        return Err(format!("{} holders of the CA's key answer and {need} are needed", dealers.len()));
    }
    let holders: Vec<MasterId> = wanted.iter().copied().collect();
    let under_way = || -> Result<Option<Sharing>, String> {
        let sharing = custody(truth)?.sharing;
        Ok(sharing.filter(|sharing| sharing.dealers == dealers && sharing.holders == holders))
    };
    // An interrupted sharing is resumed: a holder that already has its share gives the same answer.
    if under_way()?.is_none() {
        propose(truth, SecretCommand::Share { dealers: dealers.clone(), holders: holders.clone() }).await?;
    }
    let Some(Sharing { number, threshold, .. }) = under_way()? else {
        return Err("the CA's key is being shared out by another leader".into());
    };
    let formed = holders.iter().map(async |holder| (*holder, form_at(truth, *holder, number).await));
    let (mut shares, mut failed) = (Vec::new(), Vec::new());
    for (holder, answer) in futures::future::join_all(formed).await {
        match answer {
            Ok(public) => shares.push((holder, public)),
            Err(cause) => failed.push(format!("master {holder}: {cause}")),
        }
    }
    if shares.len() < usize::from(threshold) {
        let (have, all, why) = (shares.len(), holders.len(), failed.join("; "));
        return Err(format!(
            "{have} of {all} masters hold their new share of the CA's key, {threshold} are needed ({why})"
        ));
    }
    let masters = shares.len();
    propose(truth, SecretCommand::Shared { holders: Holders { number, threshold, shares } }).await?;
    tracing::info!(number, masters, threshold, "the CA's key is shared out anew");
    Ok(())
}

async fn propose(truth: &Truth, command: SecretCommand) -> Result<(), String> {
    let committed = truth.propose(Lane::Control, Command::Secret(command), None).await;
    committed.map_err(|error| error.to_string())?.applied.map(drop).map_err(|refused| refused.to_string())
}

async fn form_at(truth: &Truth, holder: MasterId, number: u64) -> Result<PublicKey, String> {
    if holder == truth.id() {
        return form_here(truth, number).await;
    }
    match truth.mesh().ask(holder, Channel::Work, &Request::FormShare { number }, FORM_WITHIN).await {
        Ok(Response::ShareFormed(public)) => Ok(public),
        other => Err(told(other)),
    }
}

/// Gathers this master's share of the sharing `number`, and answers its public half once it is on disk.
pub async fn form_here(truth: &Truth, number: u64) -> Result<PublicKey, String> {
    if let Ok(held) = truth.signer().share(number) {
        return Ok(held.public_key());
    }
    let sharing = under_way(truth, number).await?;
    let parts = sharing.dealers.iter().map(async |dealer| {
        if *dealer == truth.id() {
            return deal_here(truth, *dealer, number).await;
        }
        match truth.mesh().ask(*dealer, Channel::Work, &Request::DealPart { number }, DEAL_WITHIN).await {
            Ok(Response::Part(Hidden(part))) => Share::from_bytes(&part).map_err(|error| error.to_string()),
            other => Err(told(other)),
        }
    });
    let share = Share::add_up(&futures::future::try_join_all(parts).await?);
    let (shares, bytes) = (Arc::clone(truth.signer().shares()), share.to_bytes());
    let in_force = custody(truth)?.holders.number;
    let keep = move || keep_share(&shares, in_force, number, &bytes);
    let kept = truth.group().machine().disk_work().run(keep).await;
    kept.and_then(|kept| kept).map_err(|error| format!("a share of the CA's key cannot be kept on disk: {error}"))?;
    Ok(share.public_key())
}

/// Keeps the share of the sharing `number`, and erases those of sharings that were given up before it. A later one may have been
/// formed meanwhile, and stays.
fn keep_share(shares: &Keyring, in_force: u64, number: u64, share: &Zeroizing<[u8; 32]>) -> std::io::Result<()> {
    shares.retain(&|held| held <= in_force || held >= number)?;
    shares.keep(number, share)
}

/// What `holder` is given of this master's share.
pub async fn deal_here(truth: &Truth, holder: MasterId, number: u64) -> Result<Share, String> {
    let sharing = under_way(truth, number).await?;
    let held = custody(truth)?.holders;
    if !sharing.dealers.contains(&truth.id()) || !sharing.holders.contains(&holder) {
        return Err(format!("the sharing {number} is not between this master and {holder}"));
    }
    let masters = in_place(truth.tables())?.masters;
    let listed = masters.iter().filter(|record| record.role == Role::Voter).map(|record| record.id).collect();
    if !is_called_for(&sharing.holders, &truth.group().leader_state().voters, &listed) {
        return Err(format!("the holders of the sharing {number} are not the voters that this master knows"));
    }
    let share = truth.signer().share(held.number)?;
    if planted::is(Planted::WholeKeyEach) {
        // Every holder gets all of what this master has.
        let alone = Sharing { threshold: 1, ..sharing };
        return Ok(share.part_for(truth.id(), holder, &alone));
    }
    Ok(share.part_for(truth.id(), holder, &sharing))
}

async fn under_way(truth: &Truth, number: u64) -> Result<Sharing, String> {
    truth.confirm(CONFIRM_WITHIN).await.map_err(|error| error.to_string())?;
    let sharing = custody(truth)?.sharing.filter(|sharing| sharing.number == number);
    sharing.ok_or_else(|| format!("the sharing {number} of the CA's key is over, or was replaced by another one"))
}

/// Notes whether this master has lost its share. The leader reads that in its next probe, and shares the key out anew.
pub fn check_own_share(truth: &Truth) {
    let Ok(Custody { holders, .. }) = custody(truth) else { return };
    let held = truth.signer().share(holders.number).ok().map(|share| share.public_key());
    let is_lost = holders.share_of(truth.id()).is_some_and(|public| held != Some(public));
    truth.signer().handle_lost_share(truth.id(), is_lost.then_some(holders.number));
}

/// Erases shares that are in force no more.
pub async fn forget_old(truth: &Truth) {
    let Ok(custody) = custody(truth) else { return };
    let (shares, number) = (Arc::clone(truth.signer().shares()), custody.holders.number);
    let forgotten = truth.group().machine().disk_work().run(move || shares.retain(&|held| held >= number)).await;
    if let Err(error) = forgotten.and_then(|forgotten| forgotten) {
        tracing::warn!(%error, "an old share of the CA's key is still on the disk; trying again");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(ids: &[u64]) -> BTreeSet<MasterId> {
        ids.iter().copied().map(MasterId).collect()
    }

    #[test]
    fn shares_follow_the_voters_and_wait_for_no_absent_master() {
        let shares = [1, 2].map(|id| (MasterId(id), PublicKey([0; 32]))).to_vec();
        let held = Holders { number: 1, threshold: 2, shares };
        for (wanted, reachable, due) in [
            (&[1, 2][..], &[1, 2][..], false),
            (&[1, 2], &[1], false),
            (&[1, 2, 3], &[1, 2], false),
            (&[1, 2, 3], &[1, 2, 3], true),
            (&[1], &[1, 2], true),
            (&[], &[1, 2], false),
        ] {
            assert_eq!(is_due(&held, &ids(wanted), &ids(reachable), &ids(&[])), due, "{wanted:?} of {reachable:?}");
        }
    }

    #[test]
    fn a_lost_share_and_a_threshold_above_the_majority_call_for_a_new_sharing() {
        let shares = [1, 2, 3].map(|id| (MasterId(id), PublicKey([0; 32]))).to_vec();
        for (threshold, wanted, lost, due) in [
            (3, &[1, 2, 3, 5][..], &[][..], false),
            (3, &[1, 2, 3], &[], true),
            (2, &[1, 2, 3], &[], false),
            (2, &[1, 2, 3], &[2], true),
        ] {
            let held = Holders { number: 1, threshold, shares: shares.clone() };
            assert_eq!(is_due(&held, &ids(wanted), &ids(&[1, 2, 3]), &ids(lost)), due, "{threshold} of {wanted:?}");
        }
    }

    #[test]
    fn a_dealer_deals_to_the_voters_and_follows_only_changes_that_the_directory_wants() {
        for (holders, listed, deals) in [
            (&[1, 2, 3][..], &[1, 2, 3][..], true),
            (&[3], &[1, 2, 3], false),
            (&[1, 3], &[1, 2, 3], false),
            (&[1, 2, 3, 4], &[1, 2, 3], false),
            (&[1, 3], &[1, 3], true),
            (&[1, 3, 4], &[1, 3, 4], true),
            (&[1, 2, 3], &[1, 2, 3, 4], true),
        ] {
            let holders = Vec::from_iter(ids(holders));
            assert_eq!(is_called_for(&holders, &ids(&[1, 2, 3]), &ids(listed)), deals, "{holders:?} of {listed:?}");
        }
    }

    #[test]
    fn a_share_that_is_formed_late_leaves_a_newer_one_alone() {
        let shares = Keyring::of_shares(None);
        for number in [1, 2, 4, 3] {
            keep_share(&shares, 1, number, &Zeroizing::new([7; 32])).expect("kept");
        }
        assert_eq!([1, 2, 4].map(|number| shares.candidate(number).is_some()), [true, false, true]);
    }
}
