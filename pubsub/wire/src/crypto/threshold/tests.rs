//! Tests of resharing a threshold key, and of which sets of shares can sign.

use super::*;
use std::sync::atomic::{AtomicU64, Ordering};

/// A deterministic source of entropy that hashes a counter, so that it never repeats.
struct Counter(AtomicU64);

impl Entropy for Counter {
    fn fill(&self, out: &mut [u8]) {
        for chunk in out.chunks_mut(32) {
            let drawn = blake3::hash(&self.0.fetch_add(1, Ordering::Relaxed).to_be_bytes());
            chunk.copy_from_slice(&drawn.as_bytes()[..chunk.len()]);
        }
    }
}

fn counter() -> Counter {
    Counter(AtomicU64::new(0))
}

fn ids(ids: &[u64]) -> Vec<MasterId> {
    ids.iter().copied().map(MasterId).collect()
}

/// A threshold key under test, with the secret shares of all its holders.
struct SharedKey {
    key: PublicKey,
    holders: Holders,
    shares: BTreeMap<MasterId, Share>,
}

impl SharedKey {
    /// Creates a key that master 1 holds alone.
    fn unshared() -> Self {
        let share = Share::from_seed(&Zeroizing::new([5; 32]));
        let only = MasterId(1);
        let key = share.public_key();
        Self { key, holders: Holders::single(1, only, key), shares: [(only, share)].into() }
    }

    /// Redistributes the key from `dealers`, who hold shares now, to the masters `holders`. A
    /// majority of `holders` is then needed to sign.
    fn reshare(&self, dealers: &[u64], holders: &[u64]) -> Self {
        let threshold = u16::try_from(holders.len() / 2 + 1).expect("few");
        let number = self.holders.number + 1;
        let sharing = Sharing { number, dealers: ids(dealers), holders: ids(holders), threshold };
        let add_up = |holder: &MasterId| {
            let parts = sharing
                .dealers
                .iter()
                .map(|dealer| self.shares[dealer].part_for(*dealer, *holder, &sharing));
            (*holder, Share::add_up(&parts.collect::<Vec<_>>()))
        };

        let shares: BTreeMap<_, _> = sharing.holders.iter().map(add_up).collect();
        let public = shares.iter().map(|(holder, share)| (*holder, share.public_key())).collect();
        Self { key: self.key, holders: Holders { number, threshold, shares: public }, shares }
    }

    /// Runs both rounds of FROST and returns the signature. Each signer is a master's id with the
    /// share to use, which need not be that master's real share.
    fn sign(&self, signers: &[(u64, &Share)], message: &[u8]) -> Result<Signature, ThresholdError> {
        // Round one: every signer commits to its nonces.
        let entropy = counter();
        let mut nonces = BTreeMap::new();
        let mut commitments = BTreeMap::new();
        for (signer, share) in signers {
            let (secret, public) = commit(share, &entropy)?;
            nonces.insert(MasterId(*signer), secret);
            commitments.insert(MasterId(*signer), public);
        }

        // Round two: every signer makes its partial signature.
        let round = SigningRound {
            key: &self.key,
            holders: &self.holders,
            commitments: &commitments,
            message,
        };
        let mut parts = BTreeMap::new();
        for (signer, share) in signers {
            let signer = MasterId(*signer);
            parts.insert(
                signer,
                round.sign(share, signer, nonces.remove(&signer).expect("committed"))?,
            );
        }

        round.aggregate(&parts)
    }

    /// Returns whether the masters `signers` can make a valid signature with their shares.
    fn can_sign(&self, signers: &[u64]) -> bool {
        let signers: Vec<_> =
            signers.iter().map(|signer| (*signer, &self.shares[&MasterId(*signer)])).collect();
        // `verify` prefixes the message with its context. An empty context is one zero byte.
        self.sign(&signers, b"\0hello")
            .is_ok_and(|signature| self.key.verify("", b"hello", &signature).is_ok())
    }
}

#[test]
fn a_majority_of_holders_can_sign_and_a_minority_cannot() {
    let alone = SharedKey::unshared();
    let signature = alone.shares[&MasterId(1)].sign_alone(b"\0hello");
    assert_eq!(alone.key.verify("", b"hello", &signature), Ok(()));
    assert!(alone.can_sign(&[1]), "FROST also works with a single holder");

    // Reshare the key to three masters, and from those to five.
    let three = alone.reshare(&[1], &[1, 2, 3]);
    let five = three.reshare(&[3, 2], &[2, 3, 4, 5, 1_000_007]);
    for shared_key in [&three, &five] {
        shared_key.holders.check_shares_of(&shared_key.key).expect("shares of one key");
    }

    assert!(three.can_sign(&[1, 2]) && three.can_sign(&[2, 3]) && three.can_sign(&[1, 2, 3]));
    assert!(!three.can_sign(&[1]) && !three.can_sign(&[3]));
    assert!(five.can_sign(&[2, 4, 1_000_007]) && !five.can_sign(&[2, 4]));

    let combined = |ids: &[u64]| {
        let shares: Vec<_> =
            ids.iter().map(|id| (MasterId(*id), five.shares[&MasterId(*id)].clone())).collect();
        Share::combine(&shares).public_key()
    };
    assert_eq!(combined(&[2, 3, 5]), five.key, "a majority of shares reconstructs the key");
    assert_ne!(combined(&[2, 3]), five.key);
}

#[test]
fn shares_from_before_and_after_a_resharing_cannot_sign_together() {
    let before = SharedKey::unshared().reshare(&[1], &[1, 2, 3]);
    let after = before.reshare(&[1, 2], &[1, 2]);
    after.holders.check_shares_of(&after.key).expect("shares of one key");
    let stolen = &before.shares[&MasterId(3)];
    let stolen_later = &after.shares[&MasterId(1)];
    for shared_key in [&before, &after] {
        let forged = shared_key.sign(&[(3, stolen), (1, stolen_later)], b"\0hello");
        let is_valid =
            forged.is_ok_and(|signature| shared_key.key.verify("", b"hello", &signature).is_ok());
        assert!(!is_valid, "an old share and a new share signed together");
    }
}

#[test]
fn shares_of_another_key_or_sharing_are_detected() {
    let three = SharedKey::unshared().reshare(&[1], &[1, 2, 3]);
    let again = three.reshare(&[1, 2], &[1, 2, 3]);
    let mut mixed = three.holders.clone();
    mixed.shares[2] = again.holders.shares[2];
    assert!(mixed.check_shares_of(&three.key).is_err());
    assert!(three.holders.check_shares_of(&three.shares[&MasterId(1)].public_key()).is_err());

    let few = Holders { shares: three.holders.shares[..1].to_vec(), ..three.holders.clone() };
    assert!(few.check_shares_of(&three.key).is_err());
}

#[test]
fn parts_are_deterministic_and_differ_between_sharings() {
    let shared_key = SharedKey::unshared();
    let share = &shared_key.shares[&MasterId(1)];
    let sharing = Sharing { number: 2, dealers: ids(&[1]), holders: ids(&[1, 2]), threshold: 2 };
    let part = share.part_for(MasterId(1), MasterId(2), &sharing);
    assert_eq!(part, share.part_for(MasterId(1), MasterId(2), &sharing));
    let other = Sharing { holders: ids(&[1, 2, 3]), ..sharing };
    assert_ne!(part, share.part_for(MasterId(1), MasterId(2), &other));
}

#[test]
fn invalid_share_bytes_are_rejected_and_debug_hides_the_secret() {
    for bytes in [[0; 32], [0xff; 32]] {
        assert_eq!(
            Share::from_bytes(&Zeroizing::new(bytes)),
            Err(ThresholdError::Malformed("a key share"))
        );
    }

    let share = Share::from_seed(&Zeroizing::new([5; 32]));
    assert_eq!(Share::from_bytes(&share.to_bytes()), Ok(share.clone()));
    let shown = format!("{share:?}");
    assert!(!shown.contains(&hex::encode(share.to_bytes().as_slice())), "{shown}");
}

#[test]
fn commitments_accept_the_right_parts_and_predict_the_new_shares() {
    let before = SharedKey::unshared().reshare(&[1], &[1, 2, 3]);
    let after = before.reshare(&[3, 1], &[1, 2, 4, 5, 6]);
    let sharing = Sharing::new(after.holders.number, ids(&[3, 1]), ids(&[1, 2, 4, 5, 6]));

    let mut commitments = Vec::new();
    for dealer in sharing.dealers.iter().copied() {
        let share = &before.shares[&dealer];
        let commitment = DealerCommitment::new(share, dealer, &sharing);
        assert!(commitment.matches_share(dealer, &before.holders, &sharing));
        for holder in sharing.holders.iter().copied() {
            assert!(commitment.matches_part(holder, &share.part_for(dealer, holder, &sharing)));
        }
        commitments.push(commitment);
    }

    for (holder, share) in &after.shares {
        assert_eq!(public_share(&commitments, *holder), Ok(share.public_key()));
    }
}

#[test]
fn commitments_expose_a_wrong_part_a_wrong_share_and_a_wrong_degree() {
    let shared_key = SharedKey::unshared().reshare(&[1], &[1, 2, 3]);
    let dealer = MasterId(1);
    let share = &shared_key.shares[&dealer];
    let sharing = Sharing::new(3, ids(&[1, 2]), ids(&[1, 2, 3]));

    let commitment = DealerCommitment::new(share, dealer, &sharing);
    assert!(!commitment.matches_part(MasterId(2), &share.part_for(dealer, MasterId(3), &sharing)));

    let of_another_share =
        DealerCommitment::new(&shared_key.shares[&MasterId(3)], dealer, &sharing);
    assert!(!of_another_share.matches_share(dealer, &shared_key.holders, &sharing));

    let of_higher_degree =
        DealerCommitment::new(share, dealer, &Sharing { threshold: 3, ..sharing.clone() });
    assert!(!of_higher_degree.matches_share(dealer, &shared_key.holders, &sharing));
}
