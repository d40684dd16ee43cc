//! Whether the master list that this minion holds is known to be the newest one. Pure: time comes
//! in.
//!
//! A minion that was off does not know which masters were removed meanwhile, and a removed master
//! still has its certificate and a master list that lists it. So a starting minion asks which
//! master list is the newest, and does not trust an older one. A majority of the masters signs the
//! answer ([`saltern_wire::freshness`]), so any master may relay it.

use saltern_wire::crypto::PublicKey;
use saltern_wire::freshness::{FreshnessError, FreshnessProof, Newest, Nonce};
use std::time::Duration;

/// An answer counts at least so long, whatever `auth_max_stale_seconds` says: there has to be time
/// to ask again several times.
const COUNTS_FOR_MIN: Duration = Duration::from_secs(300);

/// How often the minion asks within the time that an answer counts, so that a majority may be away
/// for most of it.
const RENEWALS: u32 = 4;

/// Pause before an unanswered question is repeated.
const ASK_EVERY: Duration = Duration::from_secs(30);

/// What a majority of the masters said last.
#[derive(Debug, Default)]
pub struct Freshness {
    /// The open question, and when it was drawn.
    nonce: Option<(Nonce, Duration)>,
    asked: Option<Duration>,
    newest: Option<Answer>,
}

/// A proof that was verified.
#[derive(Debug, Clone, Copy)]
struct Answer {
    nonce: Nonce,
    master_list: (u64, u64),
    /// Its age counts from the drawing of the nonce: a master may hold a proof back until it has
    /// been removed.
    drawn: Duration,
    counts_for: Duration,
}

impl Freshness {
    /// What to ask the master of a session that begins, or of one that stands, if it is time to.
    /// `draw` gives random bytes.
    pub fn question(
        &mut self,
        begins: bool,
        now: Duration,
        draw: impl FnOnce() -> Nonce,
    ) -> Option<Nonce> {
        let is_known = self
            .newest
            .is_some_and(|answer| now.saturating_sub(answer.drawn) < answer.counts_for / RENEWALS);
        let is_asked = self.asked.is_some_and(|at| now.saturating_sub(at) < ASK_EVERY);
        if is_known || (is_asked && !begins) {
            return None;
        }

        self.asked = Some(now);
        Some(self.nonce.get_or_insert_with(|| (draw(), now)).0)
    }

    /// Takes an answer in.
    pub fn handle_proof(
        &mut self,
        ca: &PublicKey,
        proof: &FreshnessProof,
    ) -> Result<(), FreshnessError> {
        // A question may be answered twice: the second proof adds nothing, and is not an error.
        let Some((nonce, drawn)) = self.nonce else { return Ok(()) };
        if self.newest.is_some_and(|answer| proof.verify(ca, &answer.nonce).is_ok()) {
            return Ok(());
        }

        let Newest { master_list, age_seconds_max, .. } = proof.verify(ca, &nonce)?;
        let counts_for = Duration::from_secs(age_seconds_max).max(COUNTS_FOR_MIN);
        *self = Self {
            nonce: None,
            asked: None,
            newest: Some(Answer { nonce, master_list, drawn, counts_for }),
        };
        Ok(())
    }

    /// Whether `held`, a master list's generation and version, is known to be the newest, or was
    /// until lately.
    pub fn is_newest(&self, held: (u64, u64), now: Duration) -> bool {
        self.newest.is_some_and(|answer| {
            held >= answer.master_list && now.saturating_sub(answer.drawn) < answer.counts_for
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

    fn proof(nonce: Nonce, master_list: (u64, u64), ca: &Identity) -> FreshnessProof {
        proof_for(24 * 3600, nonce, master_list, ca)
    }

    fn proof_for(
        age_seconds_max: u64,
        nonce: Nonce,
        master_list: (u64, u64),
        ca: &Identity,
    ) -> FreshnessProof {
        let nonces = NonceTree::new(&[nonce]).root();
        let newest = Newest {
            cluster: ClusterId::from_bytes([7; 16]),
            master_list,
            nonces,
            age_seconds_max,
        };
        FreshnessProof { newest: Signed::new(&newest, ca), leaf: 0, beside: Vec::new() }
    }

    #[test]
    fn a_master_list_needs_a_proof_from_a_majority_and_the_proof_expires() {
        let ca = Identity::from_seed([1; 32]);
        let mut freshness = Freshness::default();
        assert!(!freshness.is_newest((1, 3), HOUR));

        let nonce = freshness.question(true, HOUR, || [9; 32]).expect("it has just started");
        assert_eq!(freshness.question(false, HOUR, || [8; 32]), None, "it was asked a moment ago");
        assert_eq!(
            freshness.question(true, HOUR, || [8; 32]),
            Some(nonce),
            "another master is asked the same"
        );

        let recorded = proof([5; 32], (1, 3), &ca);
        assert_eq!(freshness.handle_proof(&ca.public_key(), &recorded), Err(FreshnessError::Nonce));
        freshness.handle_proof(&ca.public_key(), &proof(nonce, (1, 3), &ca)).expect("genuine");
        assert!(freshness.is_newest((1, 3), HOUR) && freshness.is_newest((2, 1), HOUR));
        assert!(!freshness.is_newest((1, 2), HOUR), "it lists a removed master");
        assert_eq!(freshness.question(true, HOUR * 2, || [7; 32]), None);
        assert_eq!(
            freshness.question(false, HOUR * 8, || [7; 32]),
            Some([7; 32]),
            "a fresh one, in good time"
        );
        assert!(freshness.is_newest((1, 3), HOUR * 24) && !freshness.is_newest((1, 3), HOUR * 26));
    }

    #[test]
    fn a_proof_counts_from_the_drawing_of_its_nonce_for_as_long_as_the_majority_says() {
        let ca = Identity::from_seed([1; 32]);
        for (setting, counts_for) in [(3600, HOUR), (72 * 3600, HOUR * 72), (0, COUNTS_FOR_MIN)] {
            let mut freshness = Freshness::default();
            let end = HOUR + counts_for;
            let nonce = freshness.question(true, HOUR, || [9; 32]).expect("it has just started");
            let held_back = proof_for(setting, nonce, (1, 3), &ca);
            let late = end - Duration::from_secs(1);
            assert_eq!(freshness.question(true, late, || [8; 32]), Some(nonce));

            freshness.handle_proof(&ca.public_key(), &held_back).expect("genuine");
            assert_eq!(
                freshness.question(false, late, || [8; 32]),
                Some([8; 32]),
                "an old answer is renewed at once"
            );

            freshness.handle_proof(&ca.public_key(), &held_back).expect("a repetition");
            assert!(
                freshness.is_newest((1, 3), late) && !freshness.is_newest((1, 3), end),
                "{setting}"
            );
        }
    }
}
