//! Threshold signatures: one ed25519 key that is split into shares among several masters. A
//! threshold of them can sign together, and fewer can do nothing with their shares.
//!
//! ```text
//!   creation:   a new key is generated in one piece, as the share of its only holder
//!   resharing:  each dealer splits its share ─▶ one part per new holder ─▶ each adds up its parts
//!   signing:    commit ─▶ sign ─▶ aggregate ─▶ an ordinary ed25519 signature (FROST, RFC 9591)
//! ```
//!
//! Shares are points on a polynomial whose value at zero is the key (Shamir's secret sharing). A
//! master's id is its x coordinate.
//!
//! When the set of holders changes, a threshold of the current holders act as dealers. Each dealer
//! hides its weighted share in a polynomial of its own, and gives one value of it, called a part,
//! to each new holder. A new holder adds up its parts to get its new share. So the key is never
//! assembled, the public key stays the same, and old shares cannot be combined with new ones. Each
//! dealer publishes a [`DealerCommitment`], against which the holders check its parts.
//!
//! A dealer that deals twice for the same [`Sharing`] produces the same parts, because its
//! polynomial is derived from its share and from all fields of the sharing. The caller must decide
//! which master may request a part, and for which sharing.

mod feldman;

pub use feldman::{Accusation, DealerCommitment, public_share};

use super::identity::{PublicKey, Signature};
use crate::cast;
use crate::codec::{Encoded, encode};
use crate::id::MasterId;
use crate::io::{Entropy, draw};
use curve25519_dalek::constants::ED25519_BASEPOINT_POINT;
use curve25519_dalek::edwards::{CompressedEdwardsY, EdwardsPoint};
use curve25519_dalek::scalar::Scalar;
use curve25519_dalek::traits::Identity as _;
use frost_ed25519 as frost;
use frost_ed25519::{Ciphersuite as _, rand_core};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use zeroize::Zeroizing;

/// The reason why an operation on a threshold key failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ThresholdError {
    /// The named input is not a valid scalar or point of the curve.
    #[error("corrupt cryptographic data: {0} is not a valid Ed25519 value")]
    Malformed(&'static str),
    /// The protocol failed, for example because there were too few signers or a signer sent an
    /// invalid reply.
    #[error("the masters cannot jointly sign with the cluster's CA key: {0}")]
    Protocol(String),
    /// The partial signature of this master does not match its share.
    #[error(
        "master {0} sent an invalid partial signature; if this repeats, remove that master with \
         `saltern cluster remove`"
    )]
    WrongPart(MasterId),
}

/// One master's secret share of a signing key that is split among several masters, or the whole key
/// if that master is the only holder. It is wiped from memory when dropped.
#[derive(Clone, PartialEq, Eq)]
pub struct Share(Zeroizing<[u8; 32]>);

impl fmt::Debug for Share {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Share(of {})", self.public_key().fingerprint())
    }
}

/// The masters that hold shares of a signing key that is split among them, with the public key of
/// each share.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holders {
    /// The number of the [`Sharing`] that produced these shares. It rises each time the key is
    /// reshared.
    pub number: u64,
    /// The number of holders that must sign together.
    pub threshold: u16,
    /// Each holder, with the public key of its share.
    pub shares: Vec<(MasterId, PublicKey)>,
}

/// A plan to redistribute the shares of a signing key from some of its current holders (the
/// dealers) to a new set of holders. No master has the whole key at any point.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sharing {
    /// The sequence number, which is higher than that of every earlier sharing of this key.
    pub number: u64,
    /// The current holders that split their shares for the new ones. There are exactly as many as
    /// the current threshold.
    pub dealers: Vec<MasterId>,
    /// The masters that will hold the new shares.
    pub holders: Vec<MasterId>,
    /// The number of new holders that will have to sign together.
    pub threshold: u16,
}

impl Sharing {
    /// Creates a plan in which the `dealers`, who hold shares of a signing key now, give new shares
    /// to `holders`. A majority of `holders` will be needed to sign. `number` is the plan's
    /// sequence number.
    pub fn new(number: u64, dealers: Vec<MasterId>, holders: Vec<MasterId>) -> Self {
        let threshold = cast::saturating::<u16>(holders.len() / 2 + 1);
        Self { number, dealers, holders, threshold }
    }
}

impl Encoded for Sharing {
    const KIND: u8 = 22;
}

/// The masters that currently hold shares of a signing key, and the progress of any redistribution
/// of the shares (resharing).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Custody {
    /// The masters that hold valid shares now.
    pub holders: Holders,
    /// The resharing that is in progress, if any.
    pub sharing: Option<Sharing>,
    /// The commitments of the dealers of `sharing`, in the order of `sharing.dealers`. Empty while
    /// no resharing is in progress.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub commitments: Vec<DealerCommitment>,
    /// Reports of holders that dealt invalid parts or commitments, with at most one report for each
    /// holder.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub accusations: Vec<Accusation>,
}

impl Encoded for Custody {
    const KIND: u8 = 24;
}

impl Custody {
    /// Creates the record of a signing key whose shares `holders` hold, with no redistribution in
    /// progress and no reports of faulty holders.
    pub fn new(holders: Holders) -> Self {
        Self { holders, sharing: None, commitments: Vec::new(), accusations: Vec::new() }
    }

    /// Returns the sequence number for the next redistribution of this signing key's shares, which
    /// is higher than any used so far.
    pub fn next_number(&self) -> u64 {
        self.sharing.as_ref().map_or(0, |sharing| sharing.number).max(self.holders.number) + 1
    }
}

impl Share {
    /// Derives a new, unshared key from 32 random bytes.
    pub fn from_seed(seed: &Zeroizing<[u8; 32]>) -> Self {
        Self::from_scalar(scalar_from_hash(
            blake3::Hasher::new_keyed(seed).update(b"saltern whole key"),
        ))
    }

    fn from_scalar(scalar: Scalar) -> Self {
        Self(Zeroizing::new(scalar.to_bytes()))
    }

    /// Restores a share from the output of [`Share::to_bytes`].
    ///
    /// Fails with `Malformed` if the bytes are zero or not a canonical scalar.
    pub fn from_bytes(bytes: &Zeroizing<[u8; 32]>) -> Result<Self, ThresholdError> {
        let scalar: Option<Scalar> = Scalar::from_canonical_bytes(**bytes).into();
        scalar
            .filter(|scalar| *scalar != Scalar::ZERO)
            .map(Self::from_scalar)
            .ok_or(ThresholdError::Malformed("a key share"))
    }

    /// Returns the secret bytes, to be stored on disk.
    pub fn to_bytes(&self) -> Zeroizing<[u8; 32]> {
        self.0.clone()
    }

    fn scalar(&self) -> Scalar {
        Scalar::from_bytes_mod_order(*self.0)
    }

    /// Returns the public key of this share. For an unshared key, this is the key that verifies its
    /// signatures.
    pub fn public_key(&self) -> PublicKey {
        PublicKey((ED25519_BASEPOINT_POINT * self.scalar()).compress().to_bytes())
    }

    /// Derives a shared secret by Diffie-Hellman. Both sides must use unshared keys. The owner of
    /// `other` derives the same bytes from this key's public key.
    ///
    /// Fails with `Malformed` if `other` is not a point of the curve.
    pub fn diffie_hellman(&self, other: &PublicKey) -> Result<Zeroizing<[u8; 32]>, ThresholdError> {
        let shared = (decompress_point(other)?.mul_by_cofactor() * self.scalar()).compress();
        Ok(Zeroizing::new(blake3::derive_key("saltern 2026 agreed key", shared.as_bytes())))
    }

    /// Computes the contribution (part) that `dealer`, the master that owns this key share, makes
    /// to the new share of `holder` under the redistribution plan `sharing`. The part is the value
    /// of the dealer's Shamir polynomial at the holder's id.
    pub fn part_for(&self, dealer: MasterId, holder: MasterId, sharing: &Sharing) -> Self {
        let at = x_coordinate(holder);
        let coefficients = self.polynomial(dealer, sharing);
        Self::from_scalar(
            coefficients
                .iter()
                .rev()
                .fold(Scalar::ZERO, |value, coefficient| value * at + coefficient),
        )
    }

    /// Returns the coefficients, lowest degree first, of the Shamir polynomial with which `dealer`,
    /// the master that owns this key share, splits it among new holders.
    ///
    /// The first is the share times its Lagrange weight. The others are derived from the share and
    /// from the redistribution plan `sharing`, so that repeating the split gives the same result.
    fn polynomial(&self, dealer: MasterId, sharing: &Sharing) -> Zeroizing<Vec<Scalar>> {
        let mut coefficients = Zeroizing::new(Vec::with_capacity(usize::from(sharing.threshold)));
        coefficients.push(lagrange_weight(&sharing.dealers, dealer, Scalar::ZERO) * self.scalar());

        let encoded_sharing = encode(sharing);
        for degree in 1..sharing.threshold {
            let mut hasher = blake3::Hasher::new_keyed(&self.0);
            coefficients.push(scalar_from_hash(
                hasher
                    .update(b"saltern sharing")
                    .update(&degree.to_be_bytes())
                    .update(&encoded_sharing),
            ));
        }
        coefficients
    }

    /// Computes a master's new key share by adding up `parts`: one contribution from each current
    /// holder that takes part in redistributing the key.
    pub fn add_up(parts: &[Self]) -> Self {
        Self::from_scalar(parts.iter().map(Self::scalar).sum())
    }

    /// Reconstructs the whole signing key from enough of its Shamir shares, each with the master
    /// that holds it. All shares must come from the same distribution of the key.
    ///
    /// Any other input silently gives a wrong key, so the caller must compare the result's public
    /// key with the expected one.
    pub fn combine(shares: &[(MasterId, Self)]) -> Self {
        let ids: Vec<MasterId> = shares.iter().map(|(holder, _)| *holder).collect();
        Self::from_scalar(
            shares
                .iter()
                .map(|(holder, share)| {
                    lagrange_weight(&ids, *holder, Scalar::ZERO) * share.scalar()
                })
                .sum(),
        )
    }

    /// Signs `message` with an unshared key, following RFC 8032 (section 5.1.6) from the point
    /// where the secret scalar is known. The signature is deterministic.
    pub fn sign_alone(&self, message: &[u8]) -> Signature {
        let nonce = scalar_from_hash(
            blake3::Hasher::new_keyed(&self.0).update(b"saltern nonce").update(message),
        );
        let commitment = (ED25519_BASEPOINT_POINT * nonce).compress().to_bytes();
        let challenge = frost::Ed25519Sha512::H2(
            &[commitment.as_slice(), &self.public_key().0, message].concat(),
        );

        let mut signature = [0; 64];
        signature[..32].copy_from_slice(&commitment);
        signature[32..].copy_from_slice((nonce + challenge * self.scalar()).as_bytes());
        Signature(signature)
    }
}

/// Derives a scalar by reducing 64 bytes of the hasher's output modulo the group order.
fn scalar_from_hash(hasher: &blake3::Hasher) -> Scalar {
    let mut wide = Zeroizing::new([0; 64]);
    hasher.finalize_xof().fill(wide.as_mut_slice());
    Scalar::from_bytes_mod_order_wide(&wide)
}

/// Returns the x coordinate of a master's key share on the Shamir polynomial, which is the master's
/// id. Ids begin at 1, so no share is the value at zero, which is the whole key.
fn x_coordinate(master: MasterId) -> Scalar {
    Scalar::from(master.0)
}

/// Returns the Lagrange coefficient of the share of `master`, for interpolating the polynomial's
/// value at `at` from the shares of `points`.
fn lagrange_weight(points: &[MasterId], master: MasterId, at: Scalar) -> Scalar {
    let others =
        || points.iter().filter(|other| **other != master).map(|other| x_coordinate(*other));
    let numerator: Scalar = others().map(|other| at - other).product();
    let denominator: Scalar = others().map(|other| x_coordinate(master) - other).product();
    numerator * denominator.invert()
}

impl Holders {
    /// Describes a signing key that is not split, because `holder` has all of it. `key` is its
    /// public key, and `number` is the sequence number of this distribution of the key.
    pub fn single(number: u64, holder: MasterId, key: PublicKey) -> Self {
        Self { number, threshold: 1, shares: vec![(holder, key)] }
    }

    /// Returns whether `master` holds a share.
    pub fn contains(&self, master: MasterId) -> bool {
        self.share_of(master).is_some()
    }

    /// Returns the public key of the share of `master`, or `None` if it holds no share.
    pub fn share_of(&self, master: MasterId) -> Option<PublicKey> {
        self.shares.iter().find(|(holder, _)| *holder == master).map(|(_, public)| *public)
    }

    /// Checks that these are shares of the key with the public key `key`, so that any `threshold`
    /// of them can sign.
    ///
    /// Fails with `Malformed` if a public key is not a point of the curve, and with `Protocol` if
    /// there are too few shares or they do not belong to `key`.
    pub fn check_shares_of(&self, key: &PublicKey) -> Result<(), ThresholdError> {
        let threshold = usize::from(self.threshold);
        let mismatch =
            || ThresholdError::Protocol("their key shares do not belong to the same key".into());
        if threshold == 0 || self.shares.len() < threshold {
            return Err(mismatch());
        }

        let points =
            self.shares.iter().map(|(holder, public)| Ok((*holder, decompress_point(public)?)));
        let points = points.collect::<Result<Vec<_>, _>>()?;

        // The first `threshold` shares define the polynomial.
        let (first, others) = points.split_at(threshold);
        let ids: Vec<MasterId> = first.iter().map(|(holder, _)| *holder).collect();
        let value_at = |at: Scalar| {
            let weighted =
                first.iter().map(|(holder, point)| point * lagrange_weight(&ids, *holder, at));
            weighted.fold(EdwardsPoint::identity(), |sum, point| sum + point)
        };

        // The polynomial must pass through the key at zero, and through all other shares.
        let is_consistent = value_at(Scalar::ZERO) == decompress_point(key)?
            && others.iter().all(|(holder, point)| value_at(x_coordinate(*holder)) == *point);
        if is_consistent { Ok(()) } else { Err(mismatch()) }
    }
}

/// Decodes a public key as a point of the curve.
fn decompress_point(key: &PublicKey) -> Result<EdwardsPoint, ThresholdError> {
    CompressedEdwardsY(key.0).decompress().ok_or(ThresholdError::Malformed("a public key"))
}

/// A signer's public commitment to its nonces, sent in the first round of FROST. It may be used for
/// only one signature.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Commitment {
    hiding: [u8; 32],
    binding: [u8; 32],
}

impl Commitment {
    /// Returns whether both values are valid nonce commitments. A malformed commitment would make
    /// every other signer fail.
    pub fn is_well_formed(&self) -> bool {
        [self.hiding, self.binding]
            .iter()
            .all(|bytes| frost::round1::NonceCommitment::deserialize(bytes).is_ok())
    }
}

/// The secret nonces behind a [`Commitment`]. Signing consumes them, because a second signature
/// with the same nonces would reveal the share.
pub struct Nonces(frost::round1::SigningNonces);

/// One signer's contribution to a threshold signature, sent in the second round of FROST.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartialSignature([u8; 32]);

/// The public inputs that all signers of one threshold signature have in common.
#[derive(Debug, Clone, Copy)]
pub struct SigningRound<'a> {
    /// The public key under which the signature will verify.
    pub key: &'a PublicKey,
    /// The masters that hold shares of the key.
    pub holders: &'a Holders,
    /// The masters that take part in this signature, each with its nonce commitment.
    pub commitments: &'a BTreeMap<MasterId, Commitment>,
    /// The bytes to sign.
    pub message: &'a [u8],
}

/// Runs the first round of FROST for one signer. Returns the secret nonces, which the signer keeps,
/// and the commitment to send to the coordinating master.
///
/// Fails if the FROST library cannot decode the share or encode the commitment.
pub fn commit(
    share: &Share,
    entropy: &dyn Entropy,
) -> Result<(Nonces, Commitment), ThresholdError> {
    let signing =
        frost::keys::SigningShare::deserialize(share.0.as_slice()).map_err(protocol_error)?;
    let (nonces, commitments) = frost::round1::commit(&signing, &mut EntropyRng(entropy));

    let to_array = |nonce: &frost::round1::NonceCommitment| {
        let bytes: [u8; 32] = nonce
            .serialize()
            .map_err(protocol_error)?
            .try_into()
            .map_err(|_| malformed_commitment())?;
        Ok::<_, ThresholdError>(bytes)
    };
    let commitment = Commitment {
        hiding: to_array(commitments.hiding())?,
        binding: to_array(commitments.binding())?,
    };
    Ok((Nonces(nonces), commitment))
}

fn malformed_commitment() -> ThresholdError {
    ThresholdError::Malformed("a signing commitment")
}

impl SigningRound<'_> {
    /// Converts the commitments and the message to the FROST library's format.
    fn package(&self) -> Result<frost::SigningPackage, ThresholdError> {
        let decode = |bytes: &[u8; 32]| {
            frost::round1::NonceCommitment::deserialize(bytes).map_err(|_| malformed_commitment())
        };
        let mut commitments = BTreeMap::new();
        for (master, Commitment { hiding, binding }) in self.commitments {
            let commitment =
                frost::round1::SigningCommitments::new(decode(hiding)?, decode(binding)?);
            commitments.insert(identifier(*master)?, commitment);
        }
        Ok(frost::SigningPackage::new(commitments, self.message))
    }

    fn verifying_key(&self) -> Result<frost::VerifyingKey, ThresholdError> {
        frost::VerifyingKey::deserialize(&self.key.0).map_err(protocol_error)
    }

    /// Computes the partial signature of `signer`, from its share and the `nonces` that it
    /// committed to in the first round.
    ///
    /// Fails if the key or a commitment is malformed, if there are too few commitments, or if they
    /// do not include the one for `nonces`.
    pub fn sign(
        &self,
        share: &Share,
        signer: MasterId,
        nonces: Nonces,
    ) -> Result<PartialSignature, ThresholdError> {
        let signing =
            frost::keys::SigningShare::deserialize(share.0.as_slice()).map_err(protocol_error)?;
        let verifying = frost::keys::VerifyingShare::from(signing);
        let threshold = self.holders.threshold;
        let key = frost::keys::KeyPackage::new(
            identifier(signer)?,
            signing,
            verifying,
            self.verifying_key()?,
            threshold,
        );

        let part = frost::round2::sign(&self.package()?, &nonces.0, &key)
            .map_err(protocol_error)?
            .serialize();
        part.try_into()
            .map(PartialSignature)
            .map_err(|_| ThresholdError::Malformed("a partial signature"))
    }

    /// Combines the partial signatures of all signers into an ordinary ed25519 signature.
    ///
    /// Fails with `WrongPart`, which names the master, if a partial signature is invalid. Fails
    /// with `Protocol` or `Malformed` for other invalid input, such as a missing signer.
    pub fn aggregate(
        &self,
        parts: &BTreeMap<MasterId, PartialSignature>,
    ) -> Result<Signature, ThresholdError> {
        // Convert the partial signatures and the holders' public keys to the library's types.
        let mut signature_shares = BTreeMap::new();
        for (master, part) in parts {
            let part = frost::round2::SignatureShare::deserialize(&part.0);
            signature_shares.insert(
                identifier(*master)?,
                part.map_err(|_| ThresholdError::WrongPart(*master))?,
            );
        }

        let mut verifying_shares = BTreeMap::new();
        for (master, public) in &self.holders.shares {
            let share =
                frost::keys::VerifyingShare::deserialize(&public.0).map_err(protocol_error)?;
            verifying_shares.insert(identifier(*master)?, share);
        }

        let threshold = Some(self.holders.threshold);
        let keys =
            frost::keys::PublicKeyPackage::new(verifying_shares, self.verifying_key()?, threshold);

        // If aggregation fails, name the master that is at fault where the library can tell.
        let blame = |error: frost::Error| {
            let culprits = error.culprits();
            let culprit = parts
                .keys()
                .find(|master| identifier(**master).is_ok_and(|id| culprits.contains(&id)));
            culprit
                .map_or_else(|| protocol_error(error), |master| ThresholdError::WrongPart(*master))
        };

        from_frost_signature(
            &frost::aggregate(&self.package()?, &signature_shares, &keys).map_err(blame)?,
        )
    }
}

/// Returns the FROST participant identifier of `master`.
fn identifier(master: MasterId) -> Result<frost::Identifier, ThresholdError> {
    frost::Identifier::deserialize(&x_coordinate(master).to_bytes()).map_err(protocol_error)
}

/// Converts a signature of the FROST library to this crate's type.
fn from_frost_signature(signature: &frost::Signature) -> Result<Signature, ThresholdError> {
    let bytes = signature.serialize().map_err(protocol_error)?;
    bytes.try_into().map(Signature).map_err(|_| ThresholdError::Malformed("a signature"))
}

fn protocol_error(error: frost::Error) -> ThresholdError {
    ThresholdError::Protocol(error.to_string())
}

/// An adapter that presents an [`Entropy`] as the random number generator that the FROST library
/// needs.
struct EntropyRng<'a>(&'a dyn Entropy);

impl rand_core::RngCore for EntropyRng<'_> {
    fn next_u32(&mut self) -> u32 {
        u32::from_be_bytes(draw(self.0))
    }

    fn next_u64(&mut self) -> u64 {
        u64::from_be_bytes(draw(self.0))
    }

    fn fill_bytes(&mut self, bytes: &mut [u8]) {
        self.0.fill(bytes);
    }

    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), rand_core::Error> {
        self.0.fill(bytes);
        Ok(())
    }
}

impl rand_core::CryptoRng for EntropyRng<'_> {}

#[cfg(test)]
mod tests;

#[cfg(test)]
saltern_formats::fixtures!(crate::codec, "wire-sharing" => Sharing, "wire-custody" => Custody);
