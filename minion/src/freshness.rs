//! Tracks whether the minion's master list is proven to be the newest one. This module does no I/O
//! and takes the time as an argument.
//!
//! A minion that was offline has missed any removal of masters. A removed master still has its
//! certificate, and an old master list that includes it. So a starting minion sends a nonce to
//! request the version of the newest master list, and does not trust an older list. A majority of
//! the masters backs the signed response ([`saltern_wire::freshness`]), so any master may relay it.

use saltern_wire::crypto::PublicKey;
use saltern_wire::freshness::{FreshnessError, FreshnessProof, FreshnessStatement, Nonce};
use std::time::Duration;

/// The minimum time for which the masters' proof that a master list is the newest stays valid, even
/// if `auth_max_stale_seconds` is lower. It leaves time for several attempts to renew the proof.
const PROOF_VALIDITY_MIN: Duration = Duration::from_secs(300);

/// The number of times per validity period that the minion renews the proof that its master list is
/// the newest. Renewing early lets the majority of masters be unavailable for most of the period.
const RENEWALS: u32 = 4;

/// The pause before the minion repeats an unanswered request for proof that its master list is the
/// newest.
const REQUEST_RETRY_PAUSE: Duration = Duration::from_secs(30);

/// The masters' latest proof of which master list is the newest, and the pending request for the
/// next proof.
#[derive(Debug, Default)]
pub struct Freshness {
    /// The nonce of the pending request, and the time at which it was generated.
    nonce: Option<(Nonce, Duration)>,
    /// The time at which the pending request was last sent.
    requested_at: Option<Duration>,
    newest: Option<VerifiedProof>,
}

/// The contents of a verified proof of which master list is the newest.
#[derive(Debug, Clone, Copy)]
struct VerifiedProof {
    nonce: Nonce,
    /// The generation and version of the newest master list.
    master_list: (u64, u64),
    /// The time at which the minion generated the nonce. The proof's age counts from then, not from
    /// its arrival, because a master could withhold a proof until after its own removal.
    nonce_created_at: Duration,
    valid_for: Duration,
}

impl Freshness {
    /// Returns the nonce to send to the master if it is time to request proof of which master list
    /// is the newest.
    ///
    /// Returns `None` if the last proof is still recent, or if a request was sent a short time ago.
    /// A session that has just begun (`is_new_session`) repeats the request without waiting.
    /// `new_nonce` generates a random nonce.
    pub fn next_request(
        &mut self,
        is_new_session: bool,
        now: Duration,
        new_nonce: impl FnOnce() -> Nonce,
    ) -> Option<Nonce> {
        let has_recent_proof = self.newest.is_some_and(|proof| {
            now.saturating_sub(proof.nonce_created_at) < proof.valid_for / RENEWALS
        });
        let was_just_requested =
            self.requested_at.is_some_and(|at| now.saturating_sub(at) < REQUEST_RETRY_PAUSE);
        if has_recent_proof || (was_just_requested && !is_new_session) {
            return None;
        }

        self.requested_at = Some(now);
        Some(self.nonce.get_or_insert_with(|| (new_nonce(), now)).0)
    }

    /// Verifies and records the masters' proof of which master list is the newest. Ignores the
    /// proof if no request is pending or if it repeats the previous proof.
    ///
    /// Fails if the proof is not signed by `ca` or does not cover the nonce of the pending request.
    pub fn handle_proof(
        &mut self,
        ca: &PublicKey,
        proof: &FreshnessProof,
    ) -> Result<(), FreshnessError> {
        // A request may be answered twice. The second proof adds nothing, and is not an error.
        let Some((nonce, nonce_created_at)) = self.nonce else { return Ok(()) };
        if self.newest.is_some_and(|previous| proof.verify(ca, &previous.nonce).is_ok()) {
            return Ok(());
        }

        let FreshnessStatement { master_list, age_seconds_max, .. } = proof.verify(ca, &nonce)?;
        let valid_for = Duration::from_secs(age_seconds_max).max(PROOF_VALIDITY_MIN);
        *self = Self {
            nonce: None,
            requested_at: None,
            newest: Some(VerifiedProof { nonce, master_list, nonce_created_at, valid_for }),
        };
        Ok(())
    }

    /// Returns whether an unexpired proof shows that the master list `held`, given as generation
    /// and version, is the newest one.
    pub fn is_newest(&self, held: (u64, u64), now: Duration) -> bool {
        self.newest.is_some_and(|proof| {
            held >= proof.master_list
                && now.saturating_sub(proof.nonce_created_at) < proof.valid_for
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::ClusterId;
    use saltern_wire::crypto::{Identity, Signed};
    use saltern_wire::freshness::NonceTree;

    const HOUR: Duration = Duration::from_secs(3600);

    /// Returns a proof, valid for 24 hours, that `master_list` is the newest one.
    fn proof(nonce: Nonce, master_list: (u64, u64), ca: &Identity) -> FreshnessProof {
        proof_valid_for(24 * 3600, nonce, master_list, ca)
    }

    fn proof_valid_for(
        age_seconds_max: u64,
        nonce: Nonce,
        master_list: (u64, u64),
        ca: &Identity,
    ) -> FreshnessProof {
        let nonces = NonceTree::new(&[nonce]).root();
        let newest = FreshnessStatement {
            cluster: ClusterId::from_bytes([7; 16]),
            master_list,
            nonces,
            age_seconds_max,
        };
        FreshnessProof { newest: Signed::new(&newest, ca), leaf: 0, beside: Vec::new() }
    }

    /// A minion must not trust an outdated list of masters. It therefore sends a nonce, and gets
    /// back a signed proof that names the newest list.
    #[test]
    fn a_master_list_needs_a_proof_from_a_majority_and_the_proof_expires() {
        let ca = Identity::from_seed([1; 32]);
        let mut freshness = Freshness::default();

        // Master lists are given as (generation, version). The first argument of `next_request` is
        // whether the session is new.
        assert!(!freshness.is_newest((1, 3), HOUR));

        // A new minion requests a proof, and uses the same nonce until it gets one.
        let nonce =
            freshness.next_request(true, HOUR, || [9; 32]).expect("a new minion requests a proof");
        assert_eq!(
            freshness.next_request(false, HOUR, || [8; 32]),
            None,
            "a request was just sent"
        );
        assert_eq!(
            freshness.next_request(true, HOUR, || [8; 32]),
            Some(nonce),
            "a new session repeats the same nonce"
        );

        // Only a proof for that nonce is accepted.
        let replayed = proof([5; 32], (1, 3), &ca);
        assert_eq!(freshness.handle_proof(&ca.public_key(), &replayed), Err(FreshnessError::Nonce));
        freshness
            .handle_proof(&ca.public_key(), &proof(nonce, (1, 3), &ca))
            .expect("the proof is valid");
        assert!(freshness.is_newest((1, 3), HOUR) && freshness.is_newest((2, 1), HOUR));
        assert!(!freshness.is_newest((1, 2), HOUR), "it lists a removed master");

        // The proof is renewed after a quarter of its 24 hours, and expires after all of them.
        assert_eq!(freshness.next_request(true, HOUR * 2, || [7; 32]), None);
        assert_eq!(
            freshness.next_request(false, HOUR * 8, || [7; 32]),
            Some([7; 32]),
            "the proof is renewed before it expires"
        );
        assert!(freshness.is_newest((1, 3), HOUR * 24) && !freshness.is_newest((1, 3), HOUR * 26));
    }

    #[test]
    fn a_proof_is_valid_for_its_stated_time_from_the_creation_of_its_nonce() {
        let ca = Identity::from_seed([1; 32]);
        for (setting, valid_for) in [(3600, HOUR), (72 * 3600, HOUR * 72), (0, PROOF_VALIDITY_MIN)]
        {
            let mut freshness = Freshness::default();
            let expiry = HOUR + valid_for;
            let nonce = freshness
                .next_request(true, HOUR, || [9; 32])
                .expect("a new minion requests a proof");
            let held_back = proof_valid_for(setting, nonce, (1, 3), &ca);
            let late = expiry - Duration::from_secs(1);
            assert_eq!(freshness.next_request(true, late, || [8; 32]), Some(nonce));

            // The proof arrives one second before it expires.
            freshness.handle_proof(&ca.public_key(), &held_back).expect("the proof is valid");
            assert_eq!(
                freshness.next_request(false, late, || [8; 32]),
                Some([8; 32]),
                "a delayed proof is renewed at once"
            );

            freshness.handle_proof(&ca.public_key(), &held_back).expect("a repetition");
            assert!(
                freshness.is_newest((1, 3), late) && !freshness.is_newest((1, 3), expiry),
                "{setting}"
            );
        }
    }
}
