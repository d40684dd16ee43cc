//! Commitments that make a sharing verifiable (Feldman, "A practical scheme for non-interactive
//! verifiable secret sharing", 1987).
//!
//! A dealer publishes each coefficient of its polynomial multiplied by the curve's base point. This
//! reveals no coefficient, but lets any master compute the public key of every part that the dealer
//! hands out. So a new holder can detect a wrong part and identify the dealer that sent it.

use super::{
    Holders, Share, Sharing, ThresholdError, decompress_point, lagrange_weight, x_coordinate,
};
use crate::crypto::identity::PublicKey;
use crate::id::MasterId;
use curve25519_dalek::edwards::EdwardsPoint;
use curve25519_dalek::scalar::Scalar;
use curve25519_dalek::traits::Identity as _;
use serde::{Deserialize, Serialize};

/// A public (Feldman) commitment to the polynomial with which a dealer, a master that redistributes
/// its share of a signing key, splits that share. It holds the public key of each coefficient,
/// lowest degree first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DealerCommitment(Vec<PublicKey>);

/// A report that a dealer (a master that splits its share of a signing key among new holders)
/// cheated or failed. Either its public commitment does not match its share, or a secret value that
/// it sent to a holder does not match its commitment.
///
/// Other masters cannot check the report, because the value is secret. It only shows that one of
/// the two masters is faulty.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Accusation {
    /// The accused master.
    pub dealer: MasterId,
    /// The master that found the fault.
    pub witness: MasterId,
}

impl DealerCommitment {
    /// Creates the public commitment to the polynomial with which the master `dealer` splits its
    /// key `share` under the redistribution plan `sharing`.
    pub fn new(share: &Share, dealer: MasterId, sharing: &Sharing) -> Self {
        let coefficients = share.polynomial(dealer, sharing);
        Self(
            coefficients
                .iter()
                .map(|coefficient| Share::from_scalar(*coefficient).public_key())
                .collect(),
        )
    }

    /// Returns whether the committed polynomial hides the key share that the master `dealer` has
    /// according to `current`, and whether its degree is low enough for the signing threshold of
    /// the redistribution plan `sharing`.
    pub fn matches_share(&self, dealer: MasterId, current: &Holders, sharing: &Sharing) -> bool {
        if self.0.len() > usize::from(sharing.threshold) {
            return false;
        }
        let Some(Ok(share)) = current.share_of(dealer).as_ref().map(decompress_point) else {
            return false;
        };

        let weighted_share = share * lagrange_weight(&sharing.dealers, dealer, Scalar::ZERO);
        self.value_at(Scalar::ZERO) == Ok(weighted_share)
    }

    /// Returns whether `part`, the secret value that `holder` received from the master that made
    /// this commitment, lies on the committed polynomial.
    pub fn matches_part(&self, holder: MasterId, part: &Share) -> bool {
        self.value_at(x_coordinate(holder)) == Ok(EdwardsPoint::mul_base(&part.scalar()))
    }

    /// Returns the public key of the polynomial's value at `at`, computed by Horner's rule.
    fn value_at(&self, at: Scalar) -> Result<EdwardsPoint, ThresholdError> {
        let mut value = EdwardsPoint::identity();
        for coefficient in self.0.iter().rev() {
            value = value * at + decompress_point(coefficient)?;
        }
        Ok(value)
    }
}

/// Computes the public key of the new key share that `holder` gets when a signing key is
/// redistributed. `commitments` has one entry from each master that contributes to the new shares.
///
/// Fails if a commitment holds bytes that are not a point of the curve.
pub fn public_share(
    commitments: &[DealerCommitment],
    holder: MasterId,
) -> Result<PublicKey, ThresholdError> {
    let mut sum = EdwardsPoint::identity();
    for commitment in commitments {
        sum += commitment.value_at(x_coordinate(holder))?;
    }
    Ok(PublicKey(sum.compress().to_bytes()))
}
