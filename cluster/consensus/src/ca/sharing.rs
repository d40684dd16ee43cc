//! Deals shares of the CA's key to the voters.
//!
//! ```text
//!   leader ─ CommitToSharing ─▶ each dealer                              its commitment
//!          ─ Share { dealers, holders, commitments } is committed
//!          ─ FormShare ─▶ each new holder ─ DealPart ─▶ each dealer      its part, over mutual TLS
//!                                         ─ checks each part, adds up, keeps its share on disk ─▶ its public half
//!          ─ Shared { holders } is committed ─▶ every master erases older shares
//! ```
//!
//! **Invariants.** Who deals to whom is read in the log, not in a message. Before a sharing is in
//! force, as many of its holders as sign together have their shares on disk. Cut short at any step,
//! the shares in force are the ones of before, and the leader's next sweep begins another sharing.
//! A dealer gives parts only if the holders are the voters, as it knows them itself. A holder keeps
//! a share only if every part fits its dealer's commitment in the log. A dealer that fails is
//! passed over where enough other dealers exist, and one that deals wrongly is also reported to
//! operators (ADR 53).

use super::signing::{custody, told};
use crate::handle::{Consensus, ProposeRequest};
use crate::mesh::message::{Channel, DealerFault, Request, Response};
use crate::pki::ring::{Hidden, Keyring};
use crate::pki::signer::{CaError, in_place};
use saltern_store::command::{Command, SecretCommand};
use saltern_wire::MasterId;
use saltern_wire::crypto::PublicKey;
use saltern_wire::crypto::threshold::{
    Accusation, Custody, DealerCommitment, Holders, Share, Sharing, public_share,
};
use saltern_wire::limits::MASTERS_MAX;
use saltern_wire::master::{Role, majority};
use saltern_wire::testing::planted::{self, Planted};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use zeroize::Zeroizing;

/// How long a holder may take to gather its parts.
const FORM_WITHIN: Duration = Duration::from_secs(5);

/// How long a dealer may take to give one.
const DEAL_WITHIN: Duration = Duration::from_secs(3);

/// How long it may take to make sure of what was decided.
const CONFIRM_WITHIN: Duration = Duration::from_secs(2);

/// Why a holder has no share.
#[derive(Debug)]
pub enum FormError {
    /// These dealers gave no valid part.
    Dealers(Vec<(MasterId, DealerFault)>),
    /// The holder itself failed, for this reason.
    Holder(String),
}

/// What the leader knows against the dealers.
#[derive(Debug, Default)]
struct Suspects {
    /// Dealers that the log reports for dealing wrongly.
    accused: BTreeSet<MasterId>,
    /// How many attempts each dealer has spoilt.
    failures: BTreeMap<MasterId, u32>,
}

impl Suspects {
    fn read(consensus: &Consensus) -> Result<Self, CaError> {
        let accused = accusations(consensus)?.iter().map(|accusation| accusation.dealer).collect();
        Ok(Self { accused, failures: consensus.signer().dealer_failures().clone() })
    }

    fn contains(&self, dealer: MasterId) -> bool {
        self.accused.contains(&dealer) || self.failures.contains_key(&dealer)
    }

    /// Returns the `need` most reliable of the `candidates`. Among equals it prefers those that are
    /// `staying`: a leaving master may be gone in a moment.
    fn choose_dealers(
        &self,
        candidates: &[MasterId],
        staying: &BTreeSet<MasterId>,
        need: usize,
    ) -> Vec<MasterId> {
        let mut dealers = candidates.to_vec();
        dealers.sort_by_key(|dealer| {
            let failures = self.failures.get(dealer).copied().unwrap_or(0);
            (self.accused.contains(dealer), failures, !staying.contains(dealer), *dealer)
        });
        dealers.truncate(need);

        // The same dealers in another order would be another sharing.
        dealers.sort_unstable();
        dealers
    }
}

/// Returns the reports of wrong dealing that still count: those of witnesses that have not been
/// removed.
pub fn accusations(consensus: &Consensus) -> Result<Vec<Accusation>, CaError> {
    let master_list = in_place(consensus.tables())?;
    let mut accusations = custody(consensus)?.accusations;
    accusations.retain(|accusation| master_list.master(accusation.witness).is_some());
    Ok(accusations)
}

/// Whether the key is to be shared out anew: a holder is not `wanted`, a wanted master answers and
/// has no share (or has `lost` it), or more masters have to sign than a majority of the wanted
/// ones.
fn is_due(
    holders: &Holders,
    wanted: &BTreeSet<MasterId>,
    reachable: &BTreeSet<MasterId>,
    lost: &BTreeSet<MasterId>,
) -> bool {
    let surplus = holders.shares.iter().any(|(holder, _)| !wanted.contains(holder));
    let lacking =
        wanted.intersection(reachable).any(|id| !holders.contains(*id) || lost.contains(id));
    !wanted.is_empty()
        && (surplus || lacking || usize::from(holders.threshold) > majority(wanted.len()))
}

/// Whether `holders` are the `voters` of the group, give or take changes toward the voters that the
/// master list has `listed`.
fn is_called_for(
    holders: &[MasterId],
    voters: &BTreeSet<MasterId>,
    listed: &BTreeSet<MasterId>,
) -> bool {
    voters.intersection(listed).all(|voter| holders.contains(voter))
        && holders.iter().all(|holder| voters.contains(holder) || listed.contains(holder))
}

/// Has exactly those of `voters` hold shares that are in the master list, as far as they answer.
/// Call it at the leader.
pub async fn share_among(
    consensus: &Consensus,
    voters: &BTreeSet<MasterId>,
) -> Result<(), CaError> {
    let reachable = consensus.reachable();
    let master_list = in_place(consensus.tables())?;
    let wanted: BTreeSet<MasterId> =
        voters.iter().copied().filter(|id| master_list.master(*id).is_some()).collect();

    let lost = |held: &Holders| -> BTreeSet<MasterId> {
        reachable
            .iter()
            .copied()
            .filter(|id| consensus.signer().lost_share(*id) == Some(held.number))
            .collect()
    };

    let held = custody(consensus)?.holders;
    if !is_due(&held, &wanted, &reachable, &lost(&held)) {
        return Ok(());
    }

    consensus.confirm(CONFIRM_WITHIN).await?;
    let held = custody(consensus)?.holders;
    let lost = lost(&held);
    if !is_due(&held, &wanted, &reachable, &lost) {
        return Ok(());
    }

    let need = usize::from(held.threshold);
    let mut candidates: Vec<MasterId> = held.shares.iter().map(|(holder, _)| *holder).collect();
    candidates.retain(|holder| reachable.contains(holder) && !lost.contains(holder));

    if candidates.len() < need {
        return Err(CaError::Unavailable(format!(
            "{} holders of the CA's key answer and {need} are needed",
            candidates.len()
        )));
    }

    let dealers = Suspects::read(consensus)?.choose_dealers(&candidates, &wanted, need);
    let (sharing, commitments) =
        begin(consensus, dealers, wanted.iter().copied().collect()).await?;

    let formed = sharing
        .holders
        .iter()
        .map(async |holder| (*holder, form_at(consensus, *holder, sharing.number).await));

    let mut shares = Vec::new();
    let mut failed = Vec::new();
    let mut has_dealer_failed = false;
    for (holder, answer) in futures::future::join_all(formed).await {
        match answer {
            Ok(public) if public_share(&commitments, holder) == Ok(public) => {
                shares.push((holder, public))
            }
            Ok(_) => failed
                .push(format!("master {holder}: its share does not fit the dealers' commitments")),
            Err(FormError::Holder(cause)) => failed.push(format!("master {holder}: {cause}")),
            Err(FormError::Dealers(faults)) => {
                for dealer in &sharing.dealers {
                    let Some((_, fault)) = faults.iter().find(|(named, _)| named == dealer) else {
                        continue;
                    };

                    failed.push(
                        note_fault(
                            consensus,
                            Accusation { dealer: *dealer, witness: holder },
                            fault,
                        )
                        .await,
                    );
                    has_dealer_failed = true;
                }
            }
        }
    }

    // A dealer must not decide who goes without a share, as long as others can deal in its place.
    let suspects = Suspects::read(consensus)?;
    if has_dealer_failed
        && candidates.iter().filter(|dealer| !suspects.contains(**dealer)).count() >= need
    {
        return Err(CaError::Unavailable(format!(
            "the CA's key has to be dealt by other masters ({})",
            failed.join("; ")
        )));
    }

    let Sharing { number, threshold, .. } = sharing;
    if shares.len() < usize::from(threshold) {
        let have = shares.len();
        let all = wanted.len();
        let why = failed.join("; ");
        return Err(CaError::Unavailable(format!(
            "{have} of {all} masters hold their new share of the CA's key, \
             {threshold} are needed ({why})"
        )));
    }

    let masters = shares.len();
    propose(consensus, SecretCommand::Shared { holders: Holders { number, threshold, shares } })
        .await?;
    consensus.signer().dealer_failures().clear();
    tracing::info!(number, masters, threshold, "the CA's key is shared out anew");
    Ok(())
}

/// Commits a sharing from `dealers` to `holders` to the log, unless it is there already. Returns it
/// with the dealers' commitments.
async fn begin(
    consensus: &Consensus,
    dealers: Vec<MasterId>,
    holders: Vec<MasterId>,
) -> Result<(Sharing, Vec<DealerCommitment>), CaError> {
    let custody = custody(consensus)?;

    // An interrupted sharing is resumed: a holder that already has its share gives the same answer.
    // The dealers are asked again, because a former leader may have logged commitments that they
    // never made.
    if let Some(sharing) = &custody.sharing
        && sharing.dealers == dealers
        && sharing.holders == holders
        && collect_commitments(consensus, &custody.holders, sharing).await? == custody.commitments
    {
        return Ok((sharing.clone(), custody.commitments));
    }

    let number = custody.next_number();
    let sharing = Sharing::new(number, dealers.clone(), holders.clone());
    let commitments = collect_commitments(consensus, &custody.holders, &sharing).await?;
    propose(
        consensus,
        SecretCommand::Share { dealers, holders, number, commitments: commitments.clone() },
    )
    .await?;
    Ok((sharing, commitments))
}

/// Asks each dealer of `sharing` for its commitment, and checks that against the dealer's share in
/// `held`.
async fn collect_commitments(
    consensus: &Consensus,
    held: &Holders,
    sharing: &Sharing,
) -> Result<Vec<DealerCommitment>, CaError> {
    let asked = sharing
        .dealers
        .iter()
        .map(async |dealer| (*dealer, commit_at(consensus, *dealer, held.number, sharing).await));

    let mut commitments = Vec::new();
    let mut failed = Vec::new();
    for (dealer, answer) in futures::future::join_all(asked).await {
        let fault = match answer {
            Ok(commitment) if commitment.fits_share(dealer, held, sharing) => {
                commitments.push(commitment);
                continue;
            }
            Ok(_) => DealerFault::Wrong,
            Err(cause) => DealerFault::Unavailable(cause),
        };

        failed.push(
            note_fault(consensus, Accusation { dealer, witness: consensus.id() }, &fault).await,
        );
    }

    if failed.is_empty() { Ok(commitments) } else { Err(CaError::Unavailable(failed.join("; "))) }
}

/// Counts a failure against a dealer, and reports the dealer in the log if it dealt wrongly.
/// Returns the failure in words.
async fn note_fault(consensus: &Consensus, accusation: Accusation, fault: &DealerFault) -> String {
    let Accusation { dealer, witness } = accusation;
    *consensus.signer().dealer_failures().entry(dealer).or_default() += 1;

    match fault {
        DealerFault::Unavailable(cause) => {
            format!("master {witness} got nothing from the dealer {dealer}: {cause}")
        }
        DealerFault::Wrong => {
            if Suspects::read(consensus).is_ok_and(|suspects| !suspects.accused.contains(&dealer)) {
                tracing::warn!(%dealer, %witness, "a master dealt a wrong part of the CA's key: see `saltern doctor`");
                if let Err(error) = propose(consensus, SecretCommand::Accuse(accusation)).await {
                    let cause = error.to_string();
                    tracing::warn!(%dealer, cause, "the report of a wrong part is not in the audit log");
                }
            }
            format!("master {witness} got a wrong part from the dealer {dealer}")
        }
    }
}

async fn commit_at(
    consensus: &Consensus,
    dealer: MasterId,
    from: u64,
    sharing: &Sharing,
) -> Result<DealerCommitment, String> {
    if dealer == consensus.id() {
        return commit_here(consensus, from, sharing).await.map_err(|error| error.to_string());
    }

    let request = Request::CommitToSharing { from, sharing: sharing.clone() };
    match consensus.mesh().ask(dealer, Channel::Work, &request, DEAL_WITHIN).await {
        Ok(Response::DealerCommitment(commitment)) => Ok(commitment),
        other => Err(told(other)),
    }
}

/// Commits to the polynomial from which this master would deal its share of the sharing `from` in
/// `sharing`.
///
/// A commitment reveals no secret, so any master may ask. Fails if `from` is not in force, or if
/// this master has lost its share.
pub async fn commit_here(
    consensus: &Consensus,
    from: u64,
    sharing: &Sharing,
) -> Result<DealerCommitment, CaError> {
    if sharing.dealers.len().max(sharing.holders.len()).max(usize::from(sharing.threshold))
        > MASTERS_MAX
    {
        return Err(CaError::Rejected(format!(
            "a sharing of the CA's key is among at most {MASTERS_MAX} masters"
        )));
    }

    consensus.confirm(CONFIRM_WITHIN).await?;
    let held = custody(consensus)?.holders;
    if held.number != from {
        return Err(CaError::Rejected(format!(
            "the sharing {} of the CA's key is in force, not {from}",
            held.number
        )));
    }

    Ok(DealerCommitment::new(&own_share(consensus, &held)?, consensus.id(), &as_dealt(sharing)))
}

/// Returns this master's share, unless it is damaged: a damaged share must not make its holder look
/// hostile.
fn own_share(consensus: &Consensus, held: &Holders) -> Result<Share, CaError> {
    let share = consensus.signer().share(held.number)?;
    if held.share_of(consensus.id()) != Some(share.public_key()) {
        return Err(CaError::Share(format!(
            "this master's share of the sharing {} is damaged",
            held.number
        )));
    }
    Ok(share)
}

/// Returns `sharing`, unless the planted bug gives every holder all of what a dealer has.
fn as_dealt(sharing: &Sharing) -> Sharing {
    let threshold = if planted::is(Planted::WholeKeyEach) { 1 } else { sharing.threshold };
    Sharing { threshold, ..sharing.clone() }
}

async fn propose(consensus: &Consensus, command: SecretCommand) -> Result<(), CaError> {
    let committed = consensus.propose(ProposeRequest::control(Command::Secret(command))).await;
    committed?.applied.map(drop).map_err(|refused| CaError::Rejected(refused.to_string()))
}

async fn form_at(
    consensus: &Consensus,
    holder: MasterId,
    number: u64,
) -> Result<PublicKey, FormError> {
    if holder == consensus.id() {
        return form_here(consensus, number).await;
    }

    match consensus
        .mesh()
        .ask(holder, Channel::Work, &Request::FormShare { number }, FORM_WITHIN)
        .await
    {
        Ok(Response::ShareFormed(public)) => Ok(public),
        Ok(Response::DealersFailed(faults)) => Err(FormError::Dealers(faults)),
        other => Err(FormError::Holder(told(other))),
    }
}

/// Gathers this master's share of the sharing `number`, and answers its public half once it is on
/// disk.
pub async fn form_here(consensus: &Consensus, number: u64) -> Result<PublicKey, FormError> {
    if let Ok(held) = consensus.signer().share(number) {
        return Ok(held.public_key());
    }

    let (sharing, custody) =
        under_way(consensus, number).await.map_err(|error| FormError::Holder(error.to_string()))?;

    let dealers = sharing.dealers.iter().zip(&custody.commitments);
    let asked =
        dealers.map(|(dealer, commitment)| fetch_part(consensus, *dealer, number, commitment));
    let mut parts = Vec::new();
    let mut faults = Vec::new();
    for (dealer, answer) in sharing.dealers.iter().zip(futures::future::join_all(asked).await) {
        match answer {
            Ok(part) => parts.push(part),
            Err(fault) => faults.push((*dealer, fault)),
        }
    }

    if !faults.is_empty() {
        return Err(FormError::Dealers(faults));
    }

    let share = Share::add_up(&parts);
    let shares = Arc::clone(consensus.signer().shares());
    let bytes = share.to_bytes();
    let in_force = custody.holders.number;
    let keep = move || keep_share(&shares, in_force, number, &bytes);
    let kept = consensus.group().machine().disk_work().run(keep).await;
    kept.and_then(|kept| kept).map_err(|error| {
        FormError::Holder(format!("a share of the CA's key cannot be kept on disk: {error}"))
    })?;
    Ok(share.public_key())
}

/// Asks `dealer` for this master's part of the sharing `number`, and checks the part against the
/// dealer's `commitment`.
async fn fetch_part(
    consensus: &Consensus,
    dealer: MasterId,
    number: u64,
    commitment: &DealerCommitment,
) -> Result<Share, DealerFault> {
    let part = if dealer == consensus.id() {
        deal_here(consensus, dealer, number)
            .await
            .map_err(|error| DealerFault::Unavailable(error.to_string()))?
    } else {
        match consensus
            .mesh()
            .ask(dealer, Channel::Work, &Request::DealPart { number }, DEAL_WITHIN)
            .await
        {
            Ok(Response::Part(Hidden(part))) => {
                Share::from_bytes(&part).map_err(|_| DealerFault::Wrong)?
            }
            other => return Err(DealerFault::Unavailable(told(other))),
        }
    };
    if commitment.fits_part(consensus.id(), &part) { Ok(part) } else { Err(DealerFault::Wrong) }
}

/// Keeps the share of the sharing `number`, and erases those of sharings that were given up before
/// it. A later one may have been formed meanwhile, and stays.
fn keep_share(
    shares: &Keyring,
    in_force: u64,
    number: u64,
    share: &Zeroizing<[u8; 32]>,
) -> std::io::Result<()> {
    shares.retain(&|held| held <= in_force || held >= number)?;
    shares.keep(number, share)
}

/// What `holder` is given of this master's share.
pub async fn deal_here(
    consensus: &Consensus,
    holder: MasterId,
    number: u64,
) -> Result<Share, CaError> {
    let (sharing, custody) = under_way(consensus, number).await?;
    if !sharing.dealers.contains(&consensus.id()) || !sharing.holders.contains(&holder) {
        return Err(CaError::Rejected(format!(
            "the sharing {number} is not between this master and {holder}"
        )));
    }

    let masters = in_place(consensus.tables())?.masters;
    let listed = masters
        .iter()
        .filter(|record| record.role == Role::Voter)
        .map(|record| record.id)
        .collect();
    if !is_called_for(&sharing.holders, &consensus.group().leader_state().voters, &listed) {
        return Err(CaError::Rejected(format!(
            "the holders of the sharing {number} are not the voters that this master knows"
        )));
    }

    Ok(own_share(consensus, &custody.holders)?.part_for(
        consensus.id(),
        holder,
        &as_dealt(&sharing),
    ))
}

/// Returns the sharing `number` if it is under way, with the custody as it was at the same point of
/// the log.
async fn under_way(consensus: &Consensus, number: u64) -> Result<(Sharing, Custody), CaError> {
    consensus.confirm(CONFIRM_WITHIN).await?;
    let custody = custody(consensus)?;
    match custody.sharing.clone() {
        Some(sharing) if sharing.number == number => Ok((sharing, custody)),
        Some(_) | None => Err(CaError::Rejected(format!(
            "the sharing {number} of the CA's key is over, or was replaced by another one"
        ))),
    }
}

/// Notes whether this master has lost its share. The leader reads that in its next probe, and
/// shares the key out anew.
pub fn check_own_share(consensus: &Consensus) {
    let Ok(Custody { holders, .. }) = custody(consensus) else { return };
    let held = consensus.signer().share(holders.number).ok().map(|share| share.public_key());
    let is_lost = holders.share_of(consensus.id()).is_some_and(|public| held != Some(public));
    consensus.signer().handle_lost_share(consensus.id(), is_lost.then_some(holders.number));
}

/// Erases shares that are in force no more.
pub async fn forget_old(consensus: &Consensus) {
    let Ok(custody) = custody(consensus) else { return };
    let shares = Arc::clone(consensus.signer().shares());
    let number = custody.holders.number;
    let forgotten = consensus
        .group()
        .machine()
        .disk_work()
        .run(move || shares.retain(&|held| held >= number))
        .await;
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
            assert_eq!(
                is_due(&held, &ids(wanted), &ids(reachable), &ids(&[])),
                due,
                "{wanted:?} of {reachable:?}"
            );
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
            assert_eq!(
                is_due(&held, &ids(wanted), &ids(&[1, 2, 3]), &ids(lost)),
                due,
                "{threshold} of {wanted:?}"
            );
        }
    }

    #[test]
    fn a_dealer_deals_to_the_voters_and_follows_only_changes_that_the_master_list_wants() {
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
            assert_eq!(
                is_called_for(&holders, &ids(&[1, 2, 3]), &ids(listed)),
                deals,
                "{holders:?} of {listed:?}"
            );
        }
    }

    #[test]
    fn accused_and_failing_dealers_are_chosen_only_if_no_others_exist() {
        let candidates = Vec::from_iter(ids(&[1, 2, 3, 4]));
        let staying = ids(&[1, 2, 4]);
        let choose = |suspects: &Suspects, need| {
            BTreeSet::from_iter(suspects.choose_dealers(&candidates, &staying, need))
        };
        assert_eq!(choose(&Suspects::default(), 3), ids(&[1, 2, 4]));

        let suspects = Suspects { accused: ids(&[1]), failures: [(MasterId(2), 5)].into() };
        assert_eq!(choose(&suspects, 2), ids(&[3, 4]));
        assert_eq!(choose(&suspects, 3), ids(&[2, 3, 4]));
        assert_eq!(choose(&suspects, 4), ids(&[1, 2, 3, 4]));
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
