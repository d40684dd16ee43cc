//! One signature with the CA's key, by as many masters as it takes (FROST, RFC 9591).
//!
//! ```text
//!   any master ─ BeginSignature ─▶ the holders      the first who answer are the signers; one that failed is asked later
//!              ─ FinishSignature ─▶ the signers     each judges by its own truth, and answers its part
//!              ─ adds the parts up, and checks the result
//! ```
//!
//! **Invariant.** What a signer committed to is good for one answer: it is taken out before the answer is made.

use super::{Unsigned, Wanted, ca_of};
use crate::mesh::message::{Channel, Request, Response};
use crate::pki::ring::Keyring;
use crate::truth::Truth;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use saltern_wire::MasterId;
use saltern_wire::crypto::threshold::{
    Ceremony, Commitment, Custody, Holders, Nonces, PartialSignature, Share, ThresholdError, commit,
};
use saltern_wire::crypto::{PublicKey, Signature};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// How long a majority may take to sign, elections included.
const SIGN_WITHIN: Duration = Duration::from_secs(5);

/// How long one master may take to answer.
const ASK_WITHIN: Duration = Duration::from_secs(2);

/// How long a signer may take to make sure that it knows everything that was acknowledged.
const CONFIRM_WITHIN: Duration = Duration::from_millis(1500);

/// Pause before the masters are asked again.
const AGAIN_AFTER: Duration = Duration::from_millis(50);

/// How much later a signer is asked for each attempt that it spoilt: above the longest round trip between masters. It is still
/// asked, because the fault may pass and the other holders may be away.
const DELAY_PER_FAILURE: Duration = Duration::from_millis(300);

/// Signatures that one master has begun here and not finished. If it begins more, it loses its own oldest.
const BEGUN_MAX: usize = 256;

/// This master's part in signatures.
pub(crate) struct Signer {
    shares: Arc<Keyring>,
    begun: Mutex<Begun>,
    /// Masters that have lost their share, this one included, with the number of its sharing.
    lost: Mutex<BTreeMap<MasterId, u64>>,
}

/// What was committed to, by asking master and number.
#[derive(Default)]
struct Begun {
    next: u64,
    open: BTreeMap<MasterId, BTreeMap<u64, Nonces>>,
}

/// A signer is ready.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Began {
    /// What to name when the signature is finished.
    pub number: u64,
    /// What the signer committed to.
    pub commitment: Commitment,
}

/// Asks a signer for its part.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finish {
    /// What the signer called it.
    pub number: u64,
    /// What to sign.
    pub wanted: Wanted,
    /// All signers, with what they committed to.
    pub commitments: BTreeMap<MasterId, Commitment>,
}

impl Signer {
    /// With the shares that this master holds.
    pub(crate) fn new(shares: Arc<Keyring>) -> Self {
        Self { shares, begun: Mutex::default(), lost: Mutex::default() }
    }

    /// The sharing whose share `master` has lost, as it said last.
    pub(crate) fn lost_share(&self, master: MasterId) -> Option<u64> {
        self.lost.lock().unwrap_or_else(PoisonError::into_inner).get(&master).copied()
    }

    /// Takes in what `master` says of its share.
    pub(crate) fn handle_lost_share(&self, master: MasterId, sharing: Option<u64>) {
        let mut lost = self.lost.lock().unwrap_or_else(PoisonError::into_inner);
        match sharing {
            Some(number) => lost.insert(master, number),
            None => lost.remove(&master),
        };
    }

    /// The shares that this master holds.
    pub(crate) fn shares(&self) -> &Arc<Keyring> {
        &self.shares
    }

    /// This master's share of the sharing `number`.
    pub(crate) fn share(&self, number: u64) -> Result<Share, String> {
        let held = self.shares.candidate(number);
        let held = held.ok_or_else(|| format!("this master holds no share of the sharing {number}"))?;
        Share::from_bytes(&held).map_err(|error| error.to_string())
    }

    fn take_nonces(&self, asker: MasterId, number: u64) -> Option<Nonces> {
        self.begun.lock().unwrap_or_else(PoisonError::into_inner).open.get_mut(&asker)?.remove(&number)
    }
}

/// Who holds the CA's key.
pub(crate) fn custody(truth: &Truth) -> Result<Custody, String> {
    let held = truth.state().ca_custody().map_err(|error| error.to_string())?;
    held.ok_or_else(|| "there is no cluster yet".into())
}

/// Begins a signature for the master `asker`.
pub(crate) fn begin_here(truth: &Truth, asker: MasterId) -> Result<Began, String> {
    let share = truth.signer().share(custody(truth)?.holders.number)?;
    let (nonces, commitment) = commit(&share, &**truth.entropy()).map_err(|error| error.to_string())?;
    let mut begun = truth.signer().begun.lock().unwrap_or_else(PoisonError::into_inner);
    begun.next += 1;
    let number = begun.next;
    let open = begun.open.entry(asker).or_default();
    open.insert(number, nonces);
    if open.len() > BEGUN_MAX {
        open.pop_first();
    }
    Ok(Began { number, commitment })
}

/// This master's part of a signature that `asker` began with it.
pub(crate) async fn finish_here(truth: &Truth, asker: MasterId, finish: &Finish) -> Result<PartialSignature, String> {
    let nonces = truth.signer().take_nonces(asker, finish.number).ok_or("no such signature was begun here")?;
    truth.confirm(CONFIRM_WITHIN).await.map_err(|error| error.to_string())?;
    let message = finish.wanted.message(truth.state())?;
    let (custody, key) = (custody(truth)?, ca_of(truth.state())?);
    let share = truth.signer().share(custody.holders.number)?;
    let Finish { commitments, .. } = finish;
    let ceremony = Ceremony { key: &key, holders: &custody.holders, commitments, message: &message };
    ceremony.sign(&share, truth.id(), nonces).map_err(|error| error.to_string())
}

/// Has a majority sign. Tried again until it does, for a while; an error at once if this master's truth wants no such signature.
pub(crate) async fn sign(truth: &Truth, wanted: &Wanted) -> Result<Signature, Unsigned> {
    let deadline = truth.clock().monotonic() + SIGN_WITHIN;
    let mut coordinator = Coordinator { rounds: truth, wanted, failures: BTreeMap::new() };
    loop {
        let mut cause = match truth.confirm(CONFIRM_WITHIN).await {
            Ok(_) => None,
            Err(error) => Some(error.to_string()),
        };
        if cause.is_none() {
            let message = wanted.message(truth.state()).map_err(Unsigned)?;
            let (custody, key) = (custody(truth).map_err(Unsigned)?, ca_of(truth.state()).map_err(Unsigned)?);
            match coordinator.attempt(&key, &custody.holders, &message).await {
                Ok(signature) => return Ok(signature),
                Err(failed) => cause = Some(failed),
            }
        }
        if let Some(cause) = cause.filter(|_| truth.clock().monotonic() >= deadline) {
            return Err(Unsigned(cause));
        }
        tokio::time::sleep(AGAIN_AFTER).await;
    }
}

/// The two questions of one signature, to any holder.
#[async_trait::async_trait]
trait Rounds: Sync {
    async fn begin(&self, holder: MasterId) -> Result<Began, String>;
    async fn finish(&self, signer: MasterId, finish: Finish) -> Result<PartialSignature, String>;
}

/// Collects one signature, over as many attempts as it takes.
struct Coordinator<'a> {
    rounds: &'a dyn Rounds,
    wanted: &'a Wanted,
    /// How many attempts each signer has spoilt.
    failures: BTreeMap<MasterId, u32>,
}

impl Coordinator<'_> {
    async fn attempt(&mut self, key: &PublicKey, holders: &Holders, message: &[u8]) -> Result<Signature, String> {
        let began = self.choose_signers(holders).await?;
        let commitments: BTreeMap<_, _> = began.iter().map(|(signer, began)| (*signer, began.commitment)).collect();
        let asked = began.iter().map(|(signer, began)| {
            let finish = Finish { number: began.number, wanted: self.wanted.clone(), commitments: commitments.clone() };
            self.rounds.finish(*signer, finish)
        });
        let answers = futures::future::join_all(asked).await;
        let (mut parts, mut failed) = (BTreeMap::new(), Vec::new());
        for (signer, answer) in began.keys().zip(answers) {
            match answer {
                Ok(part) => _ = parts.insert(*signer, part),
                Err(cause) => {
                    *self.failures.entry(*signer).or_default() += 1;
                    failed.push(format!("master {signer}: {cause}"));
                }
            }
        }
        if !failed.is_empty() {
            return Err(failed.join("; "));
        }
        let signed = Ceremony { key, holders, commitments: &commitments, message }.aggregate(&parts);
        if let Err(error @ ThresholdError::WrongPart(signer)) = &signed {
            tracing::warn!(%error, "asking other signers");
            *self.failures.entry(*signer).or_default() += 1;
        }
        signed.map_err(|error| error.to_string())
    }

    /// The first holders that answer, as many as sign together.
    async fn choose_signers(&self, holders: &Holders) -> Result<BTreeMap<MasterId, Began>, String> {
        let threshold = usize::from(holders.threshold);
        let mut answers: FuturesUnordered<_> = holders.shares.iter().map(|(holder, _)| self.begin(*holder)).collect();
        let (mut began, mut failed) = (BTreeMap::new(), Vec::new());
        while let Some((holder, answer)) = answers.next().await {
            match answer {
                Ok(answer) if answer.commitment.is_well_formed() => _ = began.insert(holder, answer),
                Ok(_) => failed.push(format!("master {holder}: its commitment is malformed")),
                Err(cause) => failed.push(format!("master {holder}: {cause}")),
            }
            if began.len() == threshold {
                return Ok(began);
            }
        }
        let (answer, held, why) = (began.len(), holders.shares.len(), failed.join("; "));
        Err(format!("{answer} of {held} holders answer and {threshold} are needed ({why})"))
    }

    async fn begin(&self, holder: MasterId) -> (MasterId, Result<Began, String>) {
        if let Some(failures) = self.failures.get(&holder) {
            tokio::time::sleep(DELAY_PER_FAILURE * *failures).await;
        }
        (holder, self.rounds.begin(holder).await)
    }
}

#[async_trait::async_trait]
impl Rounds for Truth {
    async fn begin(&self, holder: MasterId) -> Result<Began, String> {
        if holder == self.id() {
            return begin_here(self, holder);
        }
        match self.mesh().ask(holder, Channel::Work, &Request::BeginSignature, ASK_WITHIN).await {
            Ok(Response::SignatureBegun(began)) => Ok(began),
            other => Err(told(other)),
        }
    }

    async fn finish(&self, signer: MasterId, finish: Finish) -> Result<PartialSignature, String> {
        if signer == self.id() {
            return finish_here(self, signer, &finish).await;
        }
        let request = Request::FinishSignature(Box::new(finish));
        match self.mesh().ask(signer, Channel::Work, &request, ASK_WITHIN).await {
            Ok(Response::SignaturePart(part)) => Ok(part),
            other => Err(told(other)),
        }
    }
}

/// What a master answered instead of what was asked for.
pub(super) fn told(answer: Result<Response, crate::mesh::MeshError>) -> String {
    match answer {
        Ok(Response::Failed(cause)) => cause,
        Ok(_) => "it answered with something else; do all masters run one version?".into(),
        Err(error) => error.to_string(),
    }
}

#[cfg(test)]
mod tests;
