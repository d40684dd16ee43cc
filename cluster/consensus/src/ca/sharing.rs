//! Redistributes the shares of the CA's key when the voters change.
//!
//! One numbered round of this protocol is a *sharing*. The *dealers* are enough of the current
//! shareholders to sign. Each dealer splits its share into one *part* for each new *holder*, and
//! publishes a *commitment* against which these parts can be verified. A holder adds up its parts
//! to form its new share.
//!
//! ```text
//!   1. The leader sends CommitToSharing to each dealer, which returns its commitment.
//!   2. Share { dealers, holders, commitments } is committed to the log.
//!   3. The leader sends FormShare to each new holder. The holder
//!        - fetches a part from each dealer with DealPart, over mutual TLS,
//!        - verifies the parts, adds them up, and stores the share on disk,
//!        - returns the share's public key.
//!   4. Shared { holders } is committed, and every master erases its older shares.
//! ```
//!
//! The dealers and holders are read from the log, never from a message. A dealer hands out parts
//! only if the holders match the voters that it knows itself. A holder stores a share only if every
//! part matches its dealer's commitment in the log.
//!
//! A sharing takes effect only after enough holders to sign have their shares on disk. If it is
//! interrupted at any step, the previous shares stay in effect, and the leader tries again on its
//! next check. A dealer that fails is skipped if there are enough other dealers. A dealer that
//! sends a wrong part is also reported to operators (ADR 53).

use super::signing::{custody, describe_bad_response};
use crate::handle::{Consensus, ProposeRequest};
use crate::mesh::message::{Channel, DealerFault, Request, Response};
use crate::pki::keyring::{Keyring, SecretBytes};
use crate::pki::signer::{CaError, current_master_list};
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

/// The timeout for a master to form its new share of the CA key, from the parts that it fetches
/// from the current shareholders.
const FORM_SHARE_TIMEOUT: Duration = Duration::from_secs(5);

/// The timeout for a current holder of a CA key share to respond during a redistribution of the
/// key, with either its public commitment or its part of a new share.
const DEAL_TIMEOUT: Duration = Duration::from_secs(3);

/// The timeout for catching up with the leader's commit index before acting on the log.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);

/// The reason why a master could not form its new share of the CA key.
#[derive(Debug)]
pub enum FormShareError {
    /// These dealers (current shareholders) did not supply a valid part of the new share.
    Dealers(Vec<(MasterId, DealerFault)>),
    /// The receiving master itself failed, for the given reason.
    Holder(String),
}

/// The record of misbehaviour that the leader uses to choose dealers, the masters that hand out
/// parts of new CA key shares.
#[derive(Debug, Default)]
struct SuspectDealers {
    /// The dealers that are reported in the log for sending a wrong part or commitment.
    accused: BTreeSet<MasterId>,
    /// The number of failures of each dealer (a master that hands out parts of new CA key shares)
    /// since the key was last redistributed successfully.
    failures: BTreeMap<MasterId, u32>,
}

impl SuspectDealers {
    /// Collects the evidence against unreliable holders of CA key shares: the accusations in the
    /// replicated tables, and the failure counts in this master's memory.
    fn read(consensus: &Consensus) -> Result<Self, CaError> {
        let accused = accusations(consensus)?.iter().map(|accusation| accusation.dealer).collect();
        Ok(Self { accused, failures: consensus.signer().dealer_failures().clone() })
    }

    fn contains(&self, dealer: MasterId) -> bool {
        self.accused.contains(&dealer) || self.failures.contains_key(&dealer)
    }

    /// Chooses the `threshold` most reliable `candidates` as dealers, the masters that hand out new
    /// CA key shares. Returns them sorted by id.
    ///
    /// Masters accused of sending wrong data rank last, and then fewer failures rank higher. Among
    /// equals, the masters `staying` in the cluster are preferred, because a leaving master may
    /// disappear at any moment.
    fn choose_dealers(
        &self,
        candidates: &[MasterId],
        staying: &BTreeSet<MasterId>,
        threshold: usize,
    ) -> Vec<MasterId> {
        let mut dealers = candidates.to_vec();
        dealers.sort_by_key(|dealer| {
            let failures = self.failures.get(dealer).copied().unwrap_or(0);
            (self.accused.contains(dealer), failures, !staying.contains(dealer), *dealer)
        });
        dealers.truncate(threshold);

        // Sort by id, because the same dealers in another order would count as a different sharing.
        dealers.sort_unstable();
        dealers
    }
}

/// Returns the logged reports that a master sent a wrong part of a CA key share. Reports by masters
/// that have since left the cluster are omitted.
///
/// Fails if the cluster is not bootstrapped or the tables cannot be read.
pub fn accusations(consensus: &Consensus) -> Result<Vec<Accusation>, CaError> {
    let master_list = current_master_list(consensus.tables())?;
    let mut accusations = custody(consensus)?.accusations;
    accusations.retain(|accusation| master_list.master(accusation.witness).is_some());
    Ok(accusations)
}

/// Returns whether the shares of the CA key must be redistributed among the `desired` masters.
///
/// That is the case if a current holder is not desired, if a reachable desired master has no share
/// or has `lost` it, or if the signing threshold exceeds a majority of the desired masters. Returns
/// `false` if `desired` is empty.
fn needs_resharing(
    holders: &Holders,
    desired: &BTreeSet<MasterId>,
    reachable: &BTreeSet<MasterId>,
    lost: &BTreeSet<MasterId>,
) -> bool {
    let has_surplus_holder = holders.shares.iter().any(|(holder, _)| !desired.contains(holder));
    let is_share_missing =
        desired.intersection(reachable).any(|id| !holders.contains(*id) || lost.contains(id));
    let threshold_too_high = usize::from(holders.threshold) > majority(desired.len());
    !desired.is_empty() && (has_surplus_holder || is_share_missing || threshold_too_high)
}

/// Returns whether the proposed `holders` of CA key shares match the voters.
///
/// `voters` are the current Raft voters, and `listed` are the voters according to the master list.
/// The two differ during a membership change. The holders must include every master that is in both
/// sets, and no master that is in neither.
fn holders_match_voters(
    holders: &[MasterId],
    voters: &BTreeSet<MasterId>,
    listed: &BTreeSet<MasterId>,
) -> bool {
    voters.intersection(listed).all(|voter| holders.contains(voter))
        && holders.iter().all(|holder| voters.contains(holder) || listed.contains(holder))
}

/// Redistributes the shares of the CA key, if necessary, so that the holders are those `voters`
/// that are in the master list. Unreachable voters get no share. Call this on the leader.
///
/// A missing share of a master in `postponed` is no reason to redistribute. The reachable voters
/// that this call has tried to give a share in vain are added to `left_out`, even if it then fails.
///
/// Fails with `Unavailable` if there is no quorum, if too few current holders are reachable, if too
/// few masters stored their new share, or if a dealer failed that others can replace. Fails with
/// `Rejected` if the state machine refuses the sharing. The previous shares then stay in effect,
/// and the caller may try again.
pub async fn reshare_among(
    consensus: &Consensus,
    voters: &BTreeSet<MasterId>,
    postponed: &BTreeSet<MasterId>,
    left_out: &mut BTreeSet<MasterId>,
) -> Result<(), CaError> {
    // No master has the whole CA key. Each holder has a share, and `threshold` of them can sign
    // together. A "sharing" is one numbered distribution of shares, and the "custody" is the
    // replicated record of who holds them.
    let reachable = consensus.reachable();
    let master_list = current_master_list(consensus.tables())?;
    let desired: BTreeSet<MasterId> =
        voters.iter().copied().filter(|id| master_list.master(*id).is_some()).collect();

    // Finds the reachable masters that reported the loss of their current share.
    let lost = |current: &Holders| -> BTreeSet<MasterId> {
        reachable
            .iter()
            .copied()
            .filter(|id| consensus.signer().lost_share(*id) == Some(current.number))
            .collect()
    };

    // Check the local tables first, which is cheap, and check again after catching up with the log.
    let due = &reachable - postponed;
    let current = custody(consensus)?.holders;
    if !needs_resharing(&current, &desired, &due, &lost(&current)) {
        return Ok(());
    }

    consensus.confirm(CONFIRM_TIMEOUT).await?;
    let current = custody(consensus)?.holders;
    let lost = lost(&current);
    if !needs_resharing(&current, &desired, &due, &lost) {
        return Ok(());
    }

    // Choose the dealers (which hand out the new shares) among the current holders that can still
    // use their share, and commit the plan to the log.
    let dealers_needed = usize::from(current.threshold);
    let mut candidates: Vec<MasterId> = current.shares.iter().map(|(holder, _)| *holder).collect();
    candidates.retain(|holder| reachable.contains(holder) && !lost.contains(holder));

    if candidates.len() < dealers_needed {
        return Err(CaError::Unavailable(format!(
            "cannot redistribute the CA key: too few of the masters that hold a share of it \
             responded ({}, need {dealers_needed}); check `saltern cluster status`",
            candidates.len()
        )));
    }

    let dealers =
        SuspectDealers::read(consensus)?.choose_dealers(&candidates, &desired, dealers_needed);
    let (sharing, commitments) =
        begin_sharing(consensus, dealers, desired.iter().copied().collect()).await?;

    // Have all new holders form their shares. Accept a share only if its public key follows from
    // the dealers' commitments.
    let requests = sharing.holders.iter().map(async |holder| {
        (*holder, request_form_share(consensus, *holder, sharing.number).await)
    });

    let mut shares = Vec::new();
    let mut errors = Vec::new();
    let mut has_dealer_failed = false;
    for (holder, result) in futures::future::join_all(requests).await {
        match result {
            Ok(public) if public_share(&commitments, holder) == Ok(public) => {
                shares.push((holder, public))
            }
            Ok(_) => errors
                .push(format!("master {holder}: its new share of the CA key failed verification")),
            Err(FormShareError::Holder(reason)) => {
                errors.push(format!("master {holder}: {reason}"))
            }

            // The holder (the witness) reports the dealers from which it got no valid part.
            Err(FormShareError::Dealers(faults)) => {
                for dealer in &sharing.dealers {
                    let Some((_, fault)) = faults.iter().find(|(named, _)| named == dealer) else {
                        continue;
                    };

                    let accusation = Accusation { dealer: *dealer, witness: holder };
                    errors.push(record_dealer_fault(consensus, accusation, fault).await);
                    has_dealer_failed = true;
                }
            }
        }
    }

    // Abandon this attempt if a dealer failed and enough trustworthy dealers remain. Otherwise a
    // faulty dealer could decide which masters get no share.
    let suspects = SuspectDealers::read(consensus)?;
    if has_dealer_failed
        && candidates.iter().filter(|dealer| !suspects.contains(**dealer)).count() >= dealers_needed
    {
        return Err(CaError::Unavailable(format!(
            "cannot redistribute the CA key from the chosen masters ({}); the next attempt will \
             use others",
            errors.join("; ")
        )));
    }

    let served: BTreeSet<MasterId> = shares.iter().map(|(holder, _)| *holder).collect();
    left_out.extend(desired.intersection(&reachable).filter(|id| !served.contains(*id)).copied());

    // The new shares may take effect only if there are enough of them to sign.
    let Sharing { number, threshold, .. } = sharing;
    if shares.len() < usize::from(threshold) {
        let formed_count = shares.len();
        let desired_count = desired.len();
        let reasons = errors.join("; ");
        return Err(CaError::Unavailable(format!(
            "cannot redistribute the CA key: only {formed_count} of {desired_count} masters \
             stored their new share, need {threshold} ({reasons}); check those masters with \
             `saltern cluster status`"
        )));
    }

    let masters = shares.len();
    propose(consensus, SecretCommand::Shared { holders: Holders { number, threshold, shares } })
        .await?;
    consensus.signer().dealer_failures().clear();
    tracing::info!(
        number,
        masters,
        threshold,
        "redistributed the shares of the CA key among the voters"
    );
    if !left_out.is_empty() {
        tracing::warn!(
            cause = errors.join("; "),
            "a reachable voter has received no share of the CA key; retrying, check its log and \
             its disk"
        );
    }
    Ok(())
}

/// Commits to the log that `dealers` will hand out new shares of the CA key to `holders`, unless
/// the same redistribution is already in progress.
///
/// Returns the redistribution (a `Sharing`), and the dealers' public commitments against which the
/// new shares are verified.
async fn begin_sharing(
    consensus: &Consensus,
    dealers: Vec<MasterId>,
    holders: Vec<MasterId>,
) -> Result<(Sharing, Vec<DealerCommitment>), CaError> {
    let custody = custody(consensus)?;

    // Resume an interrupted sharing. This is safe because a holder that already has its share
    // returns the same public key. The commitments are collected again, because a former leader may
    // have logged commitments that the dealers never made.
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

/// Requests a commitment from each dealer of `sharing`, a planned redistribution of the CA key. A
/// dealer is a current shareholder, and its commitment is public data that fixes how it will split
/// its share. Each commitment is verified against the dealer's public share in `current`.
///
/// Fails if any dealer is unavailable or sends a wrong commitment. Each such fault is recorded.
async fn collect_commitments(
    consensus: &Consensus,
    current: &Holders,
    sharing: &Sharing,
) -> Result<Vec<DealerCommitment>, CaError> {
    let requests = sharing.dealers.iter().map(async |dealer| {
        (*dealer, request_commitment(consensus, *dealer, current.number, sharing).await)
    });

    let mut commitments = Vec::new();
    let mut errors = Vec::new();
    for (dealer, result) in futures::future::join_all(requests).await {
        let fault = match result {
            Ok(commitment) if commitment.matches_share(dealer, current, sharing) => {
                commitments.push(commitment);
                continue;
            }
            Ok(_) => DealerFault::Wrong,
            Err(cause) => DealerFault::Unavailable(cause),
        };

        errors.push(
            record_dealer_fault(consensus, Accusation { dealer, witness: consensus.id() }, &fault)
                .await,
        );
    }

    if errors.is_empty() { Ok(commitments) } else { Err(CaError::Unavailable(errors.join("; "))) }
}

/// Counts a failure against a master that was to hand out parts of new CA key shares (a dealer). If
/// it sent wrong data, also commits `accusation` to the log, unless it is accused already. Returns
/// a description of the failure.
async fn record_dealer_fault(
    consensus: &Consensus,
    accusation: Accusation,
    fault: &DealerFault,
) -> String {
    let Accusation { dealer, witness } = accusation;
    *consensus.signer().dealer_failures().entry(dealer).or_default() += 1;

    match fault {
        DealerFault::Unavailable(cause) => {
            format!(
                "master {witness} did not receive its part of the CA key from master {dealer}: \
                 {cause}"
            )
        }
        DealerFault::Wrong => {
            if SuspectDealers::read(consensus)
                .is_ok_and(|suspects| !suspects.accused.contains(&dealer))
            {
                tracing::warn!(
                    %dealer,
                    %witness,
                    "a master sent an invalid part of the CA key and may be faulty or \
                     compromised; run `saltern doctor`"
                );
                if let Err(error) = propose(consensus, SecretCommand::Accuse(accusation)).await {
                    let cause = error.to_string();
                    tracing::warn!(
                        %dealer,
                        cause,
                        "cannot record in the audit log that a master sent an invalid part of the \
                         CA key; check that master with `saltern doctor`"
                    );
                }
            }
            format!("master {witness} received an invalid part of the CA key from master {dealer}")
        }
    }
}

/// Requests that `dealer`, which may be this master, commits to how it will split its CA key share
/// in the planned redistribution `sharing`. `from` is the number of the distribution that is
/// currently in effect.
async fn request_commitment(
    consensus: &Consensus,
    dealer: MasterId,
    from: u64,
    sharing: &Sharing,
) -> Result<DealerCommitment, String> {
    if dealer == consensus.id() {
        return make_dealer_commitment(consensus, from, sharing)
            .await
            .map_err(|error| error.to_string());
    }

    let request = Request::CommitToSharing { from, sharing: sharing.clone() };
    match consensus.mesh().call(dealer, Channel::Work, &request, DEAL_TIMEOUT).await {
        Ok(Response::DealerCommitment(commitment)) => Ok(commitment),
        other => Err(describe_bad_response(other)),
    }
}

/// Returns this master's commitment for `sharing`, a planned redistribution of the CA key.
///
/// The commitment fixes the polynomial with which this master would split its current share, which
/// stems from distribution number `from`. It reveals no secret, so any master may request it.
///
/// Fails if `sharing` involves too many masters, if there is no quorum, if sharing `from` is not in
/// effect, or if this master's share is lost or damaged.
pub async fn make_dealer_commitment(
    consensus: &Consensus,
    from: u64,
    sharing: &Sharing,
) -> Result<DealerCommitment, CaError> {
    if sharing.dealers.len().max(sharing.holders.len()).max(usize::from(sharing.threshold))
        > MASTERS_MAX
    {
        return Err(CaError::Rejected(format!(
            "refused to split the CA key among more than {MASTERS_MAX} masters, the limit for a \
             cluster; the leader should never request this, so run `saltern doctor`"
        )));
    }

    consensus.confirm(CONFIRM_TIMEOUT).await?;
    let current = custody(consensus)?.holders;
    if current.number != from {
        return Err(CaError::Rejected(format!(
            "refused an outdated request to redistribute the CA key: the current key distribution \
             is number {}, not {from}; no action is needed unless this repeats",
            current.number
        )));
    }

    Ok(DealerCommitment::new(
        &own_share(consensus, &current)?,
        consensus.id(),
        &with_planted_bug(sharing),
    ))
}

/// Returns this master's share of the CA key, after checking it against its public key in
/// `current`.
///
/// Fails if the share is missing or damaged. Dealing from a damaged share would make this master
/// look malicious.
fn own_share(consensus: &Consensus, current: &Holders) -> Result<Share, CaError> {
    let share = consensus.signer().share(current.number)?;
    if current.share_of(consensus.id()) != Some(share.public_key()) {
        return Err(CaError::Share(format!(
            "this master's share of the CA key (distribution {}) is corrupt; run `saltern doctor`",
            current.number
        )));
    }
    Ok(share)
}

/// Returns a copy of `sharing`, a redistribution of the CA key. If a test has enabled the
/// deliberate bug `WholeKeyEach` to prove that it would be detected, the copy has a threshold of 1,
/// so that every holder gets the complete key.
fn with_planted_bug(sharing: &Sharing) -> Sharing {
    let threshold = if planted::is(Planted::WholeKeyEach) { 1 } else { sharing.threshold };
    Sharing { threshold, ..sharing.clone() }
}

/// Commits `command` to the log. Fails if it cannot be committed or the state machine rejects it.
async fn propose(consensus: &Consensus, command: SecretCommand) -> Result<(), CaError> {
    let committed = consensus.propose(ProposeRequest::control(Command::Secret(command))).await;
    committed?.applied.map(drop).map_err(|refused| CaError::Rejected(refused.to_string()))
}

/// Requests that `holder`, which may be this master, forms its new CA key share in redistribution
/// `number`. Returns the public key of the new share.
async fn request_form_share(
    consensus: &Consensus,
    holder: MasterId,
    number: u64,
) -> Result<PublicKey, FormShareError> {
    if holder == consensus.id() {
        return form_own_share(consensus, number).await;
    }

    match consensus
        .mesh()
        .call(holder, Channel::Work, &Request::FormShare { number }, FORM_SHARE_TIMEOUT)
        .await
    {
        Ok(Response::ShareFormed(public)) => Ok(public),
        Ok(Response::DealersFailed(faults)) => Err(FormShareError::Dealers(faults)),
        other => Err(FormShareError::Holder(describe_bad_response(other))),
    }
}

/// Forms this master's new share of the CA key in redistribution (sharing) `number`. Fetches a part
/// from each dealer (a current shareholder chosen by the leader), and adds up the parts.
///
/// Returns the share's public key once the share is on disk. Calling it again returns the same key.
///
/// Fails with `Dealers` if any dealer supplies no valid part. Fails with `Holder` if the sharing is
/// not in progress or the share cannot be stored.
pub async fn form_own_share(
    consensus: &Consensus,
    number: u64,
) -> Result<PublicKey, FormShareError> {
    if let Ok(existing) = consensus.signer().share(number) {
        return Ok(existing.public_key());
    }

    let (sharing, custody) = sharing_in_progress(consensus, number)
        .await
        .map_err(|error| FormShareError::Holder(error.to_string()))?;

    // Fetch and verify a part from every dealer, concurrently.
    let dealers = sharing.dealers.iter().zip(&custody.commitments);
    let requests =
        dealers.map(|(dealer, commitment)| fetch_part(consensus, *dealer, number, commitment));
    let mut parts = Vec::new();
    let mut faults = Vec::new();
    for (dealer, result) in sharing.dealers.iter().zip(futures::future::join_all(requests).await) {
        match result {
            Ok(part) => parts.push(part),
            Err(fault) => faults.push((*dealer, fault)),
        }
    }

    if !faults.is_empty() {
        return Err(FormShareError::Dealers(faults));
    }

    // Store the share before reporting success.
    let share = Share::add_up(&parts);
    let shares = Arc::clone(consensus.signer().shares());
    let bytes = share.to_bytes();
    let current_number = custody.holders.number;
    let store = move || store_share(&shares, current_number, number, &bytes);
    let stored = consensus.group().machine().disk_work().run(store).await;

    // `stored` is nested: the disk task can fail to run, and the write itself can fail.
    stored.and_then(|stored| stored).map_err(|error| {
        FormShareError::Holder(format!(
            "cannot write this master's share of the CA key to disk: {error}; check the free \
             space and permissions of its data directory"
        ))
    })?;
    Ok(share.public_key())
}

/// Fetches one part of this master's new CA key share from the current shareholder `dealer`, for
/// redistribution `number`. Verifies the part against the `commitment` that the dealer published
/// beforehand.
async fn fetch_part(
    consensus: &Consensus,
    dealer: MasterId,
    number: u64,
    commitment: &DealerCommitment,
) -> Result<Share, DealerFault> {
    let part = if dealer == consensus.id() {
        deal_part(consensus, dealer, number)
            .await
            .map_err(|error| DealerFault::Unavailable(error.to_string()))?
    } else {
        match consensus
            .mesh()
            .call(dealer, Channel::Work, &Request::DealPart { number }, DEAL_TIMEOUT)
            .await
        {
            Ok(Response::Part(SecretBytes(part))) => {
                Share::from_bytes(&part).map_err(|_| DealerFault::Wrong)?
            }
            other => return Err(DealerFault::Unavailable(describe_bad_response(other))),
        }
    };
    if commitment.matches_part(consensus.id(), &part) { Ok(part) } else { Err(DealerFault::Wrong) }
}

/// Stores `share` as this master's CA key share from redistribution `number`.
///
/// Also erases the shares of abandoned redistributions, whose numbers lie between `current_number`
/// (the one in effect) and `number`. A share with a higher number may have been formed in the
/// meantime, and is retained.
fn store_share(
    shares: &Keyring,
    current_number: u64,
    number: u64,
    share: &Zeroizing<[u8; 32]>,
) -> std::io::Result<()> {
    shares.retain(&|stored| stored <= current_number || stored >= number)?;
    shares.add(number, share)
}

/// Splits this master's share of the CA key for redistribution (sharing) `number`, and returns the
/// part that goes into the new share of `holder`. A master that does this is called a dealer.
///
/// Fails with `Rejected` if that sharing is not in progress, if it does not name this master as a
/// dealer and `holder` as a holder, or if its holders do not match the voters. Also fails without a
/// quorum, or if this master's share is lost or damaged.
pub async fn deal_part(
    consensus: &Consensus,
    holder: MasterId,
    number: u64,
) -> Result<Share, CaError> {
    let (sharing, custody) = sharing_in_progress(consensus, number).await?;
    if !sharing.dealers.contains(&consensus.id()) || !sharing.holders.contains(&holder) {
        return Err(CaError::Rejected(format!(
            "refused to send a part of the CA key to master {holder}: key distribution {number} \
             does not include both masters; if this repeats, run `saltern doctor`"
        )));
    }

    // Refuse holders other than the voters, so that a compromised leader cannot collect the key.
    let masters = current_master_list(consensus.tables())?.masters;
    let listed = masters
        .iter()
        .filter(|record| record.role == Role::Voter)
        .map(|record| record.id)
        .collect();
    if !holders_match_voters(&sharing.holders, &consensus.group().leader_state().voters, &listed) {
        return Err(CaError::Rejected(format!(
            "refused to send a part of the CA key: the recipients of key distribution {number} \
             are not the voters that this master knows; this can happen while the voters change, \
             but if it repeats, run `saltern doctor`"
        )));
    }

    // Outside of builds that plant a bug to test the checkers, `with_planted_bug` leaves the
    // sharing unchanged.
    Ok(own_share(consensus, &custody.holders)?.part_for(
        consensus.id(),
        holder,
        &with_planted_bug(&sharing),
    ))
}

/// Catches up with the log and returns redistribution `number` of the CA key, with the record of
/// the key's holders from the same point in the log.
///
/// Fails if there is no quorum, or if that redistribution is not the one in progress.
async fn sharing_in_progress(
    consensus: &Consensus,
    number: u64,
) -> Result<(Sharing, Custody), CaError> {
    consensus.confirm(CONFIRM_TIMEOUT).await?;
    let custody = custody(consensus)?;
    match custody.sharing.clone() {
        Some(sharing) if sharing.number == number => Ok((sharing, custody)),
        Some(_) | None => Err(CaError::Rejected(format!(
            "distribution {number} of the CA key has already finished or was replaced by a newer \
             one; no action is needed"
        ))),
    }
}

/// Checks whether this master's share of the CA key is missing or damaged, and records the result.
/// The leader learns of a lost share from its next probe and redistributes the shares.
pub fn check_own_share(consensus: &Consensus) {
    let Ok(Custody { holders, .. }) = custody(consensus) else { return };
    let stored_key = consensus.signer().share(holders.number).ok().map(|share| share.public_key());
    let is_lost = holders
        .share_of(consensus.id())
        .is_some_and(|expected_key| stored_key != Some(expected_key));
    consensus.signer().handle_lost_share(consensus.id(), is_lost.then_some(holders.number));
}

/// Erases this master's CA key shares that a later redistribution of the key has replaced. A
/// failure is only logged, so that a later call can retry.
pub async fn erase_old_shares(consensus: &Consensus) {
    let Ok(custody) = custody(consensus) else { return };
    let shares = Arc::clone(consensus.signer().shares());
    let number = custody.holders.number;
    let erased = consensus
        .group()
        .machine()
        .disk_work()
        .run(move || shares.retain(&|stored| stored >= number))
        .await;
    if let Err(error) = erased.and_then(|erased| erased) {
        tracing::warn!(%error, "cannot delete an old share of the CA key from disk; retrying, but \
                                if this repeats, check the disk of the data directory");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(ids: &[u64]) -> BTreeSet<MasterId> {
        ids.iter().copied().map(MasterId).collect()
    }

    #[test]
    fn resharing_is_needed_for_a_removed_holder_or_a_reachable_new_voter() {
        let shares = [1, 2].map(|id| (MasterId(id), PublicKey([0; 32]))).to_vec();
        let current = Holders { number: 1, threshold: 2, shares };

        // Each case lists the desired holders, the reachable masters, and whether to reshare.
        for (desired, reachable, expected) in [
            (&[1, 2][..], &[1, 2][..], false),
            (&[1, 2], &[1], false),
            (&[1, 2, 3], &[1, 2], false),
            (&[1, 2, 3], &[1, 2, 3], true),
            (&[1], &[1, 2], true),
            (&[], &[1, 2], false),
        ] {
            assert_eq!(
                needs_resharing(&current, &ids(desired), &ids(reachable), &ids(&[])),
                expected,
                "{desired:?} of {reachable:?}"
            );
        }
    }

    #[test]
    fn resharing_is_needed_for_a_lost_share_or_a_threshold_above_the_majority() {
        let shares = [1, 2, 3].map(|id| (MasterId(id), PublicKey([0; 32]))).to_vec();
        for (threshold, desired, lost, expected) in [
            (3, &[1, 2, 3, 5][..], &[][..], false),
            (3, &[1, 2, 3], &[], true),
            (2, &[1, 2, 3], &[], false),
            (2, &[1, 2, 3], &[2], true),
        ] {
            let current = Holders { number: 1, threshold, shares: shares.clone() };
            assert_eq!(
                needs_resharing(&current, &ids(desired), &ids(&[1, 2, 3]), &ids(lost)),
                expected,
                "{threshold} of {desired:?}"
            );
        }
    }

    #[test]
    fn holders_may_differ_from_the_voters_only_as_the_master_list_does() {
        for (holders, listed, expected) in [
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
                holders_match_voters(&holders, &ids(&[1, 2, 3]), &ids(listed)),
                expected,
                "{holders:?} of {listed:?}"
            );
        }
    }

    #[test]
    fn accused_and_failing_dealers_are_chosen_only_if_no_others_exist() {
        let candidates = Vec::from_iter(ids(&[1, 2, 3, 4]));
        let staying = ids(&[1, 2, 4]);
        let choose = |suspects: &SuspectDealers, need| {
            BTreeSet::from_iter(suspects.choose_dealers(&candidates, &staying, need))
        };
        assert_eq!(choose(&SuspectDealers::default(), 3), ids(&[1, 2, 4]));

        let suspects = SuspectDealers { accused: ids(&[1]), failures: [(MasterId(2), 5)].into() };
        assert_eq!(choose(&suspects, 2), ids(&[3, 4]));
        assert_eq!(choose(&suspects, 3), ids(&[2, 3, 4]));
        assert_eq!(choose(&suspects, 4), ids(&[1, 2, 3, 4]));
    }

    #[test]
    fn storing_a_share_late_does_not_erase_a_newer_one() {
        let shares = Keyring::of_shares(None);
        for number in [1, 2, 4, 3] {
            store_share(&shares, 1, number, &Zeroizing::new([7; 32])).expect("the share is stored");
        }
        assert_eq!(
            [1, 2, 4].map(|number| shares.find_by_epoch(number).is_some()),
            [true, false, true]
        );
    }
}
