//! Commitments that make a sharing verifiable (Feldman, "A practical scheme for non-interactive
//! verifiable secret sharing", 1987).
//!
//! A dealer publishes each coefficient of its polynomial multiplied by the curve's base point. That
//! reveals no coefficient, but lets any master compute the public half of every part. So a holder
//! can tell a wrong part from a right one, and knows who dealt it.

use super::{Holders, Share, Sharing, ThresholdError, place, point, weight};
use crate::crypto::identity::PublicKey;
use crate::id::MasterId;
use curve25519_dalek::edwards::EdwardsPoint;
use curve25519_dalek::scalar::Scalar;
use curve25519_dalek::traits::Identity as _;
use serde::{Deserialize, Serialize};

/// A dealer's commitment to its polynomial: the public half of each coefficient, lowest degree
/// first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DealerCommitment(Vec<PublicKey>);

/// A report that a dealer's commitment does not fit its share, or that its part does not fit its
/// commitment.
///
/// Parts are secret, so other masters cannot check the report. One of the two masters is faulty.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Accusation {
    /// The master that dealt.
    pub dealer: MasterId,
    /// The master that found the fault.
    pub witness: MasterId,
}

impl DealerCommitment {
    /// Commits to the polynomial from which `dealer`, who holds `share`, deals its parts of
    /// `sharing`.
    pub fn new(share: &Share, dealer: MasterId, sharing: &Sharing) -> Self {
        let coefficients = share.polynomial(dealer, sharing);
        Self(coefficients.iter().map(|coefficient| Share::of(*coefficient).public_key()).collect())
    }

    /// Checks that the polynomial hides the share that `dealer` has in `held`, and that its degree
    /// suits `sharing`.
    pub fn fits_share(&self, dealer: MasterId, held: &Holders, sharing: &Sharing) -> bool {
        if self.0.len() > usize::from(sharing.threshold) {
            return false;
        }
        let Some(Ok(share)) = held.share_of(dealer).as_ref().map(point) else { return false };

        let weighted_share = share * weight(&sharing.dealers, dealer, Scalar::ZERO);
        self.value_at(Scalar::ZERO) == Ok(weighted_share)
    }

    /// Checks that `part` is what the dealer has to give to `holder`.
    pub fn fits_part(&self, holder: MasterId, part: &Share) -> bool {
        self.value_at(place(holder)) == Ok(EdwardsPoint::mul_base(&part.scalar()))
    }

    /// Evaluates the polynomial on the public halves, by Horner's rule.
    fn value_at(&self, at: Scalar) -> Result<EdwardsPoint, ThresholdError> {
        let mut value = EdwardsPoint::identity();
        for coefficient in self.0.iter().rev() {
            value = value * at + point(coefficient)?;
        }
        Ok(value)
    }
}

/// Computes the public half of the share that `holder` gets from the dealers with these
/// `commitments`.
///
/// Fails if a commitment holds bytes that are not a point of the curve.
pub fn public_share(
    commitments: &[DealerCommitment],
    holder: MasterId,
) -> Result<PublicKey, ThresholdError> {
    let mut sum = EdwardsPoint::identity();
    for commitment in commitments {
        sum += commitment.value_at(place(holder))?;
    }
    Ok(PublicKey(sum.compress().to_bytes()))
}
