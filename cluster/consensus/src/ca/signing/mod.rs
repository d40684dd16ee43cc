//! One signature with the CA's key, by as many masters as it takes (FROST, RFC 9591).
//!
//! ```text
//!   any master ─ BeginSignature ─▶ the holders      the first who answer are the signers; one that failed is asked later
//!              ─ FinishSignature ─▶ the signers     each judges by its own truth, and answers its part
//!              ─ adds the parts up, and checks the result
//! ```
//!
//! **Invariant.** What a signer committed to is good for one answer: it is taken out before the
//! answer is made.

use super::Unsigned;
use crate::handle::Consensus;
use crate::mesh::message::{Channel, Request, Response};
use crate::pki::signer::{Began, CaError, Finish, Signable, ca_of};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use saltern_wire::MasterId;
use saltern_wire::crypto::threshold::{
    Ceremony, Custody, Holders, PartialSignature, ThresholdError, commit,
};
use saltern_wire::crypto::{PublicKey, Signature};
use std::collections::BTreeMap;
use std::time::Duration;

/// How long a majority may take to sign, elections included.
const SIGN_WITHIN: Duration = Duration::from_secs(5);

/// How long one master may take to answer.
const ASK_WITHIN: Duration = Duration::from_secs(2);

/// How long a signer may take to make sure that it knows everything that was acknowledged.
const CONFIRM_WITHIN: Duration = Duration::from_millis(1500);

/// Pause before the masters are asked again.
const AGAIN_AFTER: Duration = Duration::from_millis(50);

/// How much later a signer is asked for each attempt that it spoilt: above the longest round trip
/// between masters. It is still asked, because the fault may pass and the other holders may be
/// away.
const DELAY_PER_FAILURE: Duration = Duration::from_millis(300);

/// Who holds the CA's key.
pub fn custody(consensus: &Consensus) -> Result<Custody, CaError> {
    let held = consensus.tables().ca_custody()?;
    held.ok_or(CaError::NoCluster)
}

/// Begins a signature for the master `asker`.
pub fn begin_here(consensus: &Consensus, asker: MasterId) -> Result<Began, CaError> {
    let share = consensus.signer().share(custody(consensus)?.holders.number)?;
    let (nonces, commitment) = commit(&share, &**consensus.entropy())?;
    let number = consensus.signer().keep_nonces(asker, nonces);
    Ok(Began { number, commitment })
}

/// This master's part of a signature that `asker` began with it.
pub async fn finish_here(
    consensus: &Consensus,
    asker: MasterId,
    finish: &Finish,
) -> Result<PartialSignature, CaError> {
    let Some(nonces) = consensus.signer().take_nonces(asker, finish.number) else {
        return Err(CaError::Rejected("no such signature was begun here".into()));
    };

    consensus.confirm(CONFIRM_WITHIN).await?;
    let message = finish.wanted.message(consensus.tables())?;
    let custody = custody(consensus)?;
    let key = ca_of(consensus.tables())?;
    let share = consensus.signer().share(custody.holders.number)?;
    let Finish { commitments, .. } = finish;
    let ceremony =
        Ceremony { key: &key, holders: &custody.holders, commitments, message: &message };
    Ok(ceremony.sign(&share, consensus.id(), nonces)?)
}

/// Has a majority sign. Tried again until it does, for a while; an error at once if this master's
/// truth wants no such signature.
pub async fn sign(consensus: &Consensus, wanted: &Signable) -> Result<Signature, Unsigned> {
    let deadline = consensus.clock().monotonic() + SIGN_WITHIN;
    let mut coordinator = Coordinator { rounds: consensus, wanted, failures: BTreeMap::new() };
    loop {
        let mut cause = match consensus.confirm(CONFIRM_WITHIN).await {
            Ok(_) => None,
            Err(error) => Some(error.to_string()),
        };

        if cause.is_none() {
            let message = wanted.message(consensus.tables())?;
            let custody = custody(consensus)?;
            let key = ca_of(consensus.tables())?;
            match coordinator.attempt(&key, &custody.holders, &message).await {
                Ok(signature) => return Ok(signature),
                Err(failed) => cause = Some(failed),
            }
        }

        if let Some(cause) = cause.filter(|_| consensus.clock().monotonic() >= deadline) {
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
    wanted: &'a Signable,
    /// How many attempts each signer has spoilt.
    failures: BTreeMap<MasterId, u32>,
}

impl Coordinator<'_> {
    async fn attempt(
        &mut self,
        key: &PublicKey,
        holders: &Holders,
        message: &[u8],
    ) -> Result<Signature, String> {
        let began = self.choose_signers(holders).await?;
        let commitments: BTreeMap<_, _> =
            began.iter().map(|(signer, began)| (*signer, began.commitment)).collect();
        let asked = began.iter().map(|(signer, began)| {
            let finish = Finish {
                number: began.number,
                wanted: self.wanted.clone(),
                commitments: commitments.clone(),
            };
            self.rounds.finish(*signer, finish)
        });

        let answers = futures::future::join_all(asked).await;
        let mut parts = BTreeMap::new();
        let mut failed = Vec::new();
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

        let signed =
            Ceremony { key, holders, commitments: &commitments, message }.aggregate(&parts);
        if let Err(error @ ThresholdError::WrongPart(signer)) = &signed {
            tracing::warn!(%error, "asking other signers");
            *self.failures.entry(*signer).or_default() += 1;
        }

        signed.map_err(|error| error.to_string())
    }

    /// The first holders that answer, as many as sign together.
    async fn choose_signers(&self, holders: &Holders) -> Result<BTreeMap<MasterId, Began>, String> {
        let threshold = usize::from(holders.threshold);
        let mut answers: FuturesUnordered<_> =
            holders.shares.iter().map(|(holder, _)| self.begin(*holder)).collect();
        let mut began = BTreeMap::new();
        let mut failed = Vec::new();
        while let Some((holder, answer)) = answers.next().await {
            match answer {
                Ok(answer) if answer.commitment.is_well_formed() => {
                    _ = began.insert(holder, answer)
                }
                Ok(_) => failed.push(format!("master {holder}: its commitment is malformed")),
                Err(cause) => failed.push(format!("master {holder}: {cause}")),
            }

            if began.len() == threshold {
                return Ok(began);
            }
        }

        let answer = began.len();
        let held = holders.shares.len();
        let why = failed.join("; ");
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
impl Rounds for Consensus {
    async fn begin(&self, holder: MasterId) -> Result<Began, String> {
        if holder == self.id() {
            return begin_here(self, holder).map_err(|error| error.to_string());
        }
        match self.mesh().ask(holder, Channel::Work, &Request::BeginSignature, ASK_WITHIN).await {
            Ok(Response::SignatureBegun(began)) => Ok(began),
            other => Err(told(other)),
        }
    }

    async fn finish(&self, signer: MasterId, finish: Finish) -> Result<PartialSignature, String> {
        if signer == self.id() {
            return finish_here(self, signer, &finish).await.map_err(|error| error.to_string());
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
