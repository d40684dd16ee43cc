//! Threshold signatures with the CA's key (FROST, RFC 9591). Any master can coordinate a signature,
//! which takes two rounds of requests to the masters that hold shares of the key.
//!
//! ```text
//!   1. BeginSignature ─▶ all holders   The first to respond become the signers.
//!                                      A holder that failed before is contacted later.
//!   2. FinishSignature ─▶ the signers  Each derives the message from its own tables,
//!                                      and returns a partial signature.
//!   3. The coordinator combines the partial signatures and verifies the result.
//! ```
//!
//! A signer uses its nonces for only one partial signature. It removes them from memory before it
//! signs.

use super::CaSigningError;
use crate::handle::Consensus;
use crate::mesh::message::{Channel, Request, Response};
use crate::pki::signer::{
    BeginSignatureReply, CaError, FinishSignatureRequest, Signable, ca_public_key,
};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use saltern_wire::MasterId;
use saltern_wire::crypto::threshold::{
    Custody, Holders, PartialSignature, SigningRound, ThresholdError, commit,
};
use saltern_wire::crypto::{PublicKey, Signature};
use std::collections::BTreeMap;
use std::time::Duration;

/// The total time allowed for obtaining a CA signature, including retries and leader elections.
const SIGN_TIMEOUT: Duration = Duration::from_secs(5);

/// The timeout for one signing request to another master.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// The timeout for a signer to catch up with every write that the cluster has acknowledged.
const CONFIRM_TIMEOUT: Duration = Duration::from_millis(1500);

/// The pause between two attempts to obtain a CA signature.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// The extra delay before a master is asked to help sign with the CA's key, for each earlier
/// attempt that it has caused to fail.
///
/// It exceeds the longest round trip between masters, so that other shareholders respond first. The
/// master is still asked, because its fault may be temporary and the others may be offline.
const DELAY_PER_FAILURE: Duration = Duration::from_millis(300);

/// Returns the replicated record of which masters hold shares of the CA's key.
///
/// Fails with `NoCluster` if the cluster is not bootstrapped, or if the tables cannot be read.
pub fn custody(consensus: &Consensus) -> Result<Custody, CaError> {
    let held = consensus.tables().ca_custody()?;
    held.ok_or(CaError::NoCluster)
}

/// Performs this master's first round of a threshold signature with the CA's key, which the master
/// `requester` coordinates. Generates and stores one-time nonces, and returns the commitment to
/// them.
///
/// Fails if the cluster is not bootstrapped or this master has no usable share of the CA key.
pub fn begin_signature(
    consensus: &Consensus,
    requester: MasterId,
) -> Result<BeginSignatureReply, CaError> {
    let share = consensus.signer().share(custody(consensus)?.holders.number)?;
    let (nonces, commitment) = commit(&share, &**consensus.entropy())?;
    let number = consensus.signer().store_nonces(requester, nonces);
    Ok(BeginSignatureReply { number, commitment })
}

/// Performs this master's second round of a threshold signature with the CA's key, which the master
/// `requester` coordinates. Returns the partial signature. The message to sign is derived from this
/// master's own tables, after catching up with the log.
///
/// Fails with `Rejected` if `requester` did not begin this signature here. Also fails if there is
/// no quorum, if the tables do not justify the signature, or if this master has no usable share.
pub async fn finish_signature(
    consensus: &Consensus,
    requester: MasterId,
    finish: &FinishSignatureRequest,
) -> Result<PartialSignature, CaError> {
    let Some(nonces) = consensus.signer().take_nonces(requester, finish.number) else {
        return Err(CaError::Rejected(
            "refused to finish a CA signature that this master has not started, or has forgotten \
             after a restart; try again"
                .into(),
        ));
    };

    consensus.confirm(CONFIRM_TIMEOUT).await?;
    let message = finish.wanted.message(consensus.tables())?;
    let custody = custody(consensus)?;
    let key = ca_public_key(consensus.tables())?;
    let share = consensus.signer().share(custody.holders.number)?;
    let FinishSignatureRequest { commitments, .. } = finish;
    let round =
        SigningRound { key: &key, holders: &custody.holders, commitments, message: &message };
    Ok(round.sign(&share, consensus.id(), nonces)?)
}

/// Obtains a CA signature for `subject` from a majority of the masters, retrying for up to five
/// seconds.
///
/// Fails if no attempt succeeds in that time. Fails at once if this master's tables do not justify
/// such a signature.
pub async fn sign(consensus: &Consensus, subject: &Signable) -> Result<Signature, CaSigningError> {
    let deadline = consensus.clock().monotonic() + SIGN_TIMEOUT;
    let mut coordinator = Coordinator { rounds: consensus, subject, failures: BTreeMap::new() };
    loop {
        // Catch up with the log first, since the message is derived from the tables.
        let reason = match consensus.confirm(CONFIRM_TIMEOUT).await {
            Err(error) => CaSigningError::Unconfirmed(error.to_string()),
            Ok(_) => {
                let message = subject.message(consensus.tables())?;
                let custody = custody(consensus)?;
                let key = ca_public_key(consensus.tables())?;
                match coordinator.attempt(&key, &custody.holders, &message).await {
                    Ok(signature) => return Ok(signature),
                    Err(reason) => CaSigningError::TooFewShares(reason),
                }
            }
        };

        if consensus.clock().monotonic() >= deadline {
            return Err(reason);
        }

        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// The two requests of the threshold signing protocol, sent to a master that holds a share of the
/// CA key. Tests implement this trait without a network.
#[async_trait::async_trait]
trait SigningRounds: Sync {
    /// Requests a commitment to fresh nonces from `holder` (round one).
    async fn begin(&self, holder: MasterId) -> Result<BeginSignatureReply, String>;
    /// Requests a partial signature from `signer` (round two).
    async fn finish(
        &self,
        signer: MasterId,
        finish: FinishSignatureRequest,
    ) -> Result<PartialSignature, String>;
}

/// The coordinator of one CA signature. It tracks failed signers across attempts.
struct Coordinator<'a> {
    rounds: &'a dyn SigningRounds,
    subject: &'a Signable,
    /// The number of attempts that each signer has caused to fail.
    failures: BTreeMap<MasterId, u32>,
}

impl Coordinator<'_> {
    /// Runs both rounds of the threshold signing protocol once, and returns the CA's signature of
    /// `message`. `key` is the CA's public key.
    ///
    /// Fails with a description of the problem. A signer that fails in round two is recorded, so
    /// that the next attempt prefers others.
    async fn attempt(
        &mut self,
        key: &PublicKey,
        holders: &Holders,
        message: &[u8],
    ) -> Result<Signature, String> {
        // Round one: choose signers among the `holders` of shares of the CA key, and collect their
        // nonce commitments.
        let signers = self.choose_signers(holders).await?;
        let commitments: BTreeMap<_, _> =
            signers.iter().map(|(signer, reply)| (*signer, reply.commitment)).collect();

        // Round two: request a partial signature from every signer, passing along the commitments
        // of all of them.
        let requests = signers.iter().map(|(signer, reply)| {
            let finish = FinishSignatureRequest {
                number: reply.number,
                wanted: self.subject.clone(),
                commitments: commitments.clone(),
            };
            self.rounds.finish(*signer, finish)
        });

        let results = futures::future::join_all(requests).await;
        let mut parts = BTreeMap::new();
        let mut errors = Vec::new();
        for (signer, result) in signers.keys().zip(results) {
            match result {
                Ok(part) => _ = parts.insert(*signer, part),
                Err(reason) => {
                    *self.failures.entry(*signer).or_default() += 1;
                    errors.push(format!("master {signer}: {reason}"));
                }
            }
        }

        if !errors.is_empty() {
            return Err(errors.join("; "));
        }

        // Combine the partial signatures. This also identifies a signer whose part is wrong.
        let signed =
            SigningRound { key, holders, commitments: &commitments, message }.aggregate(&parts);
        if let Err(error @ ThresholdError::WrongPart(signer)) = &signed {
            tracing::warn!(%error, "a master returned an invalid part of a CA signature; retrying \
                                    with other masters; if this repeats, check that master with \
                                    `saltern doctor`");
            *self.failures.entry(*signer).or_default() += 1;
        }

        signed.map_err(|error| error.to_string())
    }

    /// Requests a nonce commitment from all holders of the CA key, and returns the first valid
    /// responses, as many as the signing threshold.
    ///
    /// Fails with the holders' errors if too few respond.
    async fn choose_signers(
        &self,
        holders: &Holders,
    ) -> Result<BTreeMap<MasterId, BeginSignatureReply>, String> {
        let threshold = usize::from(holders.threshold);
        let mut responses: FuturesUnordered<_> =
            holders.shares.iter().map(|(holder, _)| self.begin(*holder)).collect();
        let mut signers = BTreeMap::new();
        let mut errors = Vec::new();
        while let Some((holder, response)) = responses.next().await {
            match response {
                Ok(response) if response.commitment.is_well_formed() => {
                    _ = signers.insert(holder, response)
                }
                Ok(_) => errors.push(format!(
                    "master {holder}: it sent a malformed response to the signing request"
                )),
                Err(cause) => errors.push(format!("master {holder}: {cause}")),
            }

            if signers.len() == threshold {
                return Ok(signers);
            }
        }

        let responded = signers.len();
        let total = holders.shares.len();
        let reasons = errors.join("; ");
        Err(format!(
            "only {responded} of {total} masters with a share of the CA key responded, need \
             {threshold} ({reasons}); check `saltern cluster status`"
        ))
    }

    /// Starts the first round of a threshold signature on `holder`, and returns its nonce
    /// commitment. The request is delayed if `holder` caused earlier attempts to fail, so that
    /// others respond first.
    async fn begin(&self, holder: MasterId) -> (MasterId, Result<BeginSignatureReply, String>) {
        if let Some(failures) = self.failures.get(&holder) {
            tokio::time::sleep(DELAY_PER_FAILURE * *failures).await;
        }
        (holder, self.rounds.begin(holder).await)
    }
}

#[async_trait::async_trait]
impl SigningRounds for Consensus {
    async fn begin(&self, holder: MasterId) -> Result<BeginSignatureReply, String> {
        if holder == self.id() {
            return begin_signature(self, holder).map_err(|error| error.to_string());
        }
        match self
            .mesh()
            .call(holder, Channel::Work, &Request::BeginSignature, REQUEST_TIMEOUT)
            .await
        {
            Ok(Response::SignatureBegun(began)) => Ok(began),
            other => Err(describe_bad_response(other)),
        }
    }

    async fn finish(
        &self,
        signer: MasterId,
        finish: FinishSignatureRequest,
    ) -> Result<PartialSignature, String> {
        if signer == self.id() {
            return finish_signature(self, signer, &finish)
                .await
                .map_err(|error| error.to_string());
        }

        let request = Request::FinishSignature(Box::new(finish));
        match self.mesh().call(signer, Channel::Work, &request, REQUEST_TIMEOUT).await {
            Ok(Response::SignaturePart(part)) => Ok(part),
            other => Err(describe_bad_response(other)),
        }
    }
}

/// Returns an error message for a peer's `response` that was not the expected one, or for the
/// failure to get a response.
pub(super) fn describe_bad_response(response: Result<Response, crate::mesh::MeshError>) -> String {
    match response {
        Ok(Response::Failed(cause)) => cause,
        Ok(_) => "unexpected response; check that all masters run the same version".into(),
        Err(error) => error.to_string(),
    }
}

#[cfg(test)]
mod tests;
